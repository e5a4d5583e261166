"""One member of a Raft group: its interface, the rules for terms, and every change of role (§3.3).

    Follower ──timeout──► Candidate (pre-vote) ──majority──► Candidate ──majority──► Leader
        └─────────────────────────take_over──────────────────────┘

A candidate that times out begins again with a pre-vote, during which late votes can still elect it.
Any role gives way to a new `Follower` when it meets a leader or a later term, or stops being a
voter. So does a leader without a majority. Each role object lives for at most one term, so nothing
is ever reset.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.election import Candidate, answer_candidate
from kvstore.kvd.raft.errors import MalformedMessageError, ProposalDroppedError
from kvstore.kvd.raft.follower import Follower
from kvstore.kvd.raft.leader import Leader
from kvstore.kvd.raft.log import Log
from kvstore.kvd.raft.members import NOBODY
from kvstore.kvd.raft.messages import CLAIMS_LEADERSHIP, Message, check_form
from kvstore.kvd.raft.options import Observer, RaftOptions, SavedLog
from kvstore.kvd.raft.output import Output, Status
from kvstore.kvd.raft.replicator import Replicator
from kvstore.kvd.raft.state import State


class Raft:
    """A member of the group. Use it from one thread; no call blocks."""

    def __init__(
        self,
        options: RaftOptions,
        saved_log: SavedLog,
        *,
        hard_state: raft.hard_state,
        members: raft.conf_state,
        random_below: Callable[[int], int],
        applied: int = 0,
        led_term: int = 0,
        first_entry_data: Callable[[], bytes] = bytes,
        observer: Observer | None = None,
    ) -> None:
        """Resume as a follower, from the log and the `hard_state` on disk.

        The state machine has the entries up to `applied`, which lead to `members`. `led_term` is a
        term that this node led before it restarted. `random_below(n)` returns a number from 0 to
        n - 1, and `first_entry_data` the payload of the entry with which a leader opens its term.
        """
        self._log = log = Log(saved_log.base, saved_log.base_term, saved_log.entries)
        log.snapshot_made(saved_log.snapshot)
        self._state = State(options, log, hard_state, members, applied)
        self._random_below = random_below
        self._led_term = led_term
        self._first_entry_data = first_entry_data
        self._observer = observer or Observer()
        self._role: Follower | Candidate | Leader = Follower(self._state, self._timeout(), NOBODY)
        self._leader = NOBODY
        self.defers_applying = False
        """The driver sets this to get no entries to apply for now, and a larger batch later."""
        self.defers_elections = False
        """The driver sets this to let all other nodes start an election first."""
        self._has_new_role = False
        self._reported_commit = log.committed

    # ------------------------------------------------------------------ state

    @property
    def term(self) -> int:
        """The newest term that this node knows of."""
        return self._state.term

    @property
    def leader(self) -> int:
        """The leader of this term, or `NOBODY` if it is unknown or has been silent for too long."""
        return self._leader

    @property
    def is_leader(self) -> bool:
        """True if this node is the leader."""
        return self._leader == self._state.id

    @property
    def commit_index(self) -> int:
        """The last entry that this node knows to be committed."""
        return self._log.committed

    @property
    def last_index(self) -> int:
        """The last entry of the log."""
        return self._log.last_index

    def status(self) -> Status:
        """Return a copy of what is needed less often than the properties."""
        log = self._log
        return Status(
            is_candidate=isinstance(self._role, Candidate),
            base=log.base,
            base_term=log.term(log.base),
            last_term=log.last_term,
            handed_out=log.handed_out,
            durable=log.durable,
            applied=log.applied,
            total_size=log.size(),
            size_in_memory=log.size_in_memory(),
            wants_snapshot=log.wants_snapshot,
            is_installing_snapshot=log.snapshot is not None,
        )

    # ------------------------------------------------------------------ roles

    def _become(self, role: Follower | Candidate | Leader, leader: int = NOBODY) -> None:
        self._role, self._leader = role, leader
        self._has_new_role = True

    def _follow(self, leader: int) -> None:
        self._become(Follower(self._state, self._timeout(), leader), leader)

    def _timeout(self) -> int:
        """Draw an election timeout. It is random so that candidates seldom collide (§3.4)."""
        ticks = self._state.options.election_ticks
        return ticks + self._random_below(ticks)

    def shorten_first_timeout(self) -> None:
        """Wait only for the random part of the timeout. This is for a node with a new log."""
        timeout = self._timeout() - self._state.options.election_ticks + 1
        self._role = Follower(self._state, timeout, NOBODY)

    def tick(self) -> None:
        """Advance the clock by one tick."""
        role = self._role
        role.tick()
        if isinstance(role, Leader):
            if role.has_lost_quorum:
                self._observer.on_quorum_lost()
                self._follow(NOBODY)
        elif role.elapsed >= role.timeout:
            delay = self._state.options.election_ticks if self.defers_elections else 0
            if role.elapsed >= role.timeout + delay:
                self.campaign()
            if self._role is role and self._leader != NOBODY:
                # Even a node that does not campaign must stop sending clients to a silent leader.
                self._become(Follower(self._state, timeout=0, leader=NOBODY))

    def campaign(self) -> None:
        """Start an election now if this node may. That breaks its promise to a live leader."""
        if not self.is_leader and self._state.may_campaign():
            causes = raft.election_cause
            has_led = 0 < self._led_term == self._state.term
            self._start_election(causes.ELECTION_RESTART if has_led else causes.ELECTION_TIMEOUT)

    def _start_election(self, cause: raft.election_cause) -> None:
        state = self._state
        self._observer.on_election(state.term + 1)
        is_pre_vote = cause is not raft.election_cause.ELECTION_TRANSFER
        votes = self._role.votes if isinstance(self._role, Candidate) else None
        self._become(Candidate(state, self._timeout(), cause, is_pre_vote=is_pre_vote, votes=votes))
        self._advance_election()

    def _advance_election(self) -> None:
        """Take the next step towards leadership, if the current role has what it waits for."""
        state, role = self._state, self._role
        if isinstance(role, Follower):
            if role.take_over_ticks and state.may_campaign():
                self._observer.on_transfer(state.id)
                self._start_election(raft.election_cause.ELECTION_TRANSFER)
        elif isinstance(role, Candidate):
            if role.is_elected:
                self._become(Leader(state, self._first_entry_data()), state.id)
            elif role.may_start_term:
                self._become(Candidate(state, self._timeout(), role.cause, is_pre_vote=False))

    @property
    def is_taking_over(self) -> bool:
        """True if the leader has asked this node to campaign, but it has to apply entries first."""
        return isinstance(self._role, Follower) and self._role.take_over_ticks > 0

    # ------------------------------------------------------------------ messages

    def receive(self, message: Message) -> None:
        """Handle a message from another node.

        Raises `MalformedMessageError`, and `InvariantError` if it contradicts the committed log.
        """
        state = self._state
        check_form(message, state.id, state.term)
        if message.term != state.term and not self._agree_on_term(message):
            return
        if isinstance(message, raft.vote_request):
            if not self._is_disruptive(message) and answer_candidate(state, message):
                self._follow(NOBODY)  # with a new timeout, to give the candidate time
            return
        if message.from_ != self._leader and isinstance(message, CLAIMS_LEADERSHIP):
            if self.is_leader:
                raise MalformedMessageError(f"it claims term {state.term}, which this node leads")
            self._follow(message.from_)
        self._role.receive(message)
        if isinstance(message, (raft.vote_reply, raft.take_over)):
            self._advance_election()

    def _agree_on_term(self, message: Message) -> bool:
        """Help whichever node is in the earlier term. Return True if this one has caught up."""
        state = self._state
        if message.term < state.term:
            if isinstance(message, raft.vote_request):
                # This promises nothing. If it waited for a slow disk, a rival would start the same
                # term meanwhile, and the two could split the votes again and again.
                state.outbox.append(raft.term_notice(message.from_, state.id, state.term))
            elif isinstance(message, CLAIMS_LEADERSHIP):
                # A leader should serve until this node can take part in an election.
                state.send_when_durable(raft.term_notice(message.from_, state.id, state.term))
            return False
        if self._is_disruptive(message):
            return False
        self._observer.on_later_term(message)
        state.enter_term(message.term)
        self._follow(NOBODY)
        return True

    def _is_disruptive(self, message: Message) -> bool:
        """Return True if a vote request or a later term must not disturb a live leader (§4.2.3).

        A loyal follower ignores even a late reply from a later term. It would have no leader in
        that term, and be free to vote while the read lease still relies on it. A member that is
        ahead can rejoin nevertheless: its `term_notice` makes the leader itself step down.
        """
        if isinstance(message, CLAIMS_LEADERSHIP):
            return False
        is_loyal = isinstance(self._role, Follower) and self._role.is_loyal
        if isinstance(message, raft.vote_request):
            return (is_loyal or self.is_leader) and not self.has_leaders_consent(message)
        return is_loyal or (self.is_leader and message.from_ not in self._replicators)

    def has_leaders_consent(self, request: raft.vote_request) -> bool:
        """Return True if a leader of this node's term, or a later one, wants this election."""
        previous_term = request.term if request.is_pre_vote else request.term - 1
        is_wanted = request.cause is not raft.election_cause.ELECTION_TIMEOUT
        return is_wanted and previous_term >= self._state.term

    # ------------------------------------------------------------------ requests

    def propose(self, commands: Sequence[bytes], command_version: int = 0) -> None:
        """Append all commands to the leader's log, or raise `ProposalDroppedError`.

        Raises `ValueError` if there are none, or if one does not fit into an entry.
        """
        if max(map(len, commands)) > raft.ENTRY_DATA_MAX:
            raise ValueError(f"a command has more than {raft.ENTRY_DATA_MAX} bytes")
        self._require_leader().propose(commands, command_version)

    def propose_conf_change(self, change: raft.conf_change) -> None:
        """Append a membership change to the leader's log, or raise `ProposalDroppedError`."""
        self._require_leader().propose_conf_change(change)

    def _require_leader(self) -> Leader:
        if not isinstance(self._role, Leader):
            raise ProposalDroppedError("this node is not the leader")
        return self._role

    def request_read(self, read_id: bytes) -> None:
        """Ask for a `ReadPermit`. If none comes, ask again with a new id of up to 64 bytes."""
        if isinstance(self._role, Leader):
            self._role.request_read(read_id, self._state.id)
        elif isinstance(self._role, Follower):
            self._role.request_read(read_id)

    def transfer_leadership(self, to: int) -> None:
        """Try to hand over to another voter, if this node leads. No lease holds after that."""
        if isinstance(self._role, Leader) and self._role.transfer_to(to):
            self._observer.on_transfer(to)

    # ------------------------------------------------------------------ output, and its results

    def take_output(self) -> Output | None:
        """Return the work that the driver has to do now, or None if there is none."""
        state, log = self._state, self._log
        is_behind = log.applying < log.committed and not self.defers_applying
        to_apply = self._take_committed() if is_behind and self.can_apply() else ()
        has_new_commit = log.committed > self._reported_commit
        has_work = state.outbox or state.needs_write or to_apply or state.permits
        if not (has_work or has_new_commit or self._has_new_role):
            return None
        write = state.begin_write() if state.needs_write else None
        output = Output(
            has_new_commit, self._has_new_role, state.outbox, write, to_apply, state.permits
        )
        state.outbox, state.permits = [], []
        self._reported_commit, self._has_new_role = log.committed, False
        return output

    def _take_committed(self) -> Sequence[raft.entry]:
        log = self._log
        entries = log.between(log.applying, min(log.committed, log.durable), self._room_to_apply())
        log.applying += len(entries)
        return entries

    def can_apply(self) -> bool:
        """Return True if there are entries for `Output.to_apply`, unless the driver defers them."""
        log = self._log
        return (
            log.applying < log.committed
            and log.applying < log.durable
            # A snapshot of these entries must not reach the disk before the term (see `state`).
            and self._state.stored.term == self._state.term
            and self._room_to_apply() > 0
        )

    def is_overloaded(self, max_size: int) -> bool:
        """Return True if the log exceeds `max_size` bytes while the driver is slow to apply it."""
        return self._log.size_in_memory() > max_size and not self._room_to_apply()

    def _room_to_apply(self) -> int:
        """Return how many more bytes the driver may be given to apply; at least 1 if it is idle."""
        log, limit = self._log, self._state.options.max_applying_bytes
        if log.applied == log.applying:
            return limit or 1
        return max(limit - (log.offset(log.applying) - log.offset(log.applied)), 0)

    @property
    def is_writing(self) -> bool:
        """True if the driver has a `Write` that it has not reported as `written`."""
        return bool(self._state.writes)

    def written(self, number: int) -> None:
        """Record that the `Write` with this number is durable, and so are all earlier ones."""
        self._state.end_writes(number)
        if isinstance(self._role, Leader):
            self._role.advance_commit()
        else:
            self._advance_election()

    def save_commit(self) -> None:
        """Write the commit index now. Otherwise it waits for the next entry, to save a sync."""
        self._state.save_commit()

    def applied(self, index: int) -> None:
        """Record that the state machine has applied the entries up to `index`."""
        log = self._log
        log.applied = max(log.applied, index)  # a snapshot may have overtaken them

    def set_members(self, index: int, members: raft.conf_state) -> None:
        """Adopt the `changed_members` that result from applying the entry at `index`."""
        state = self._state
        if index <= state.members_index:
            return  # a snapshot has overtaken the entry
        self.send_postponed()  # the last chance, if the leader or a follower is leaving
        state.members, state.members_index = members, index
        if state.id not in members.voters and not isinstance(self._role, Follower):
            self._follow(NOBODY)  # §4.2.2
        elif isinstance(self._role, Leader):
            self._role.on_members_changed()
        else:
            self._advance_election()

    # ------------------------------------------------------------------ the log

    def entries(self, after: int, last: int, max_size: int | None = None) -> Sequence[raft.entry]:
        """Return entries `after` + 1 to `last`: those that fit in `max_size`, but at least one."""
        return self._log.between(after, last, max_size)

    def durable_size_after(self, index: int) -> int:
        """Return the size of the entries after `index` that are both in memory and on disk."""
        log = self._log
        return log.offset(log.durable) - log.offset(min(index, log.durable))

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which must be applied, from memory."""
        self._log.compact(index)

    def offer_snapshot(self, snapshot: raft.snapshot_metadata | None) -> None:
        """Name the newest durable snapshot, which followers may be sent. None withdraws it."""
        self._log.snapshot_made(snapshot)

    # ------------------------------------------------------------------ a leader's followers

    @property
    def _replicators(self) -> Mapping[int, Replicator]:
        return self._role.replicators if isinstance(self._role, Leader) else {}

    def set_preferred_followers(self, nodes: Iterable[int]) -> None:
        """Choose the followers that get entries and reads at once: enough for a majority."""
        self._state.preferred_followers = frozenset(nodes)

    def take_fastest_followers(self) -> Sequence[int]:
        """Return the followers in the newest majority since the last call, if there was one."""
        return self._role.take_fastest_followers() if isinstance(self._role, Leader) else ()

    @property
    def has_postponed(self) -> bool:
        """True if `send_postponed` may have something to send."""
        return self._state.has_postponed

    def send_postponed(self) -> None:
        """Send what would wait for the next heartbeat. Call it soon after `has_postponed`."""
        self._state.has_postponed = False
        if isinstance(self._role, Leader):
            self._role.send_postponed()

    def report_unreachable(self, node_id: int) -> None:
        """Record that messages to a node were probably lost."""
        if node_id in self._replicators:
            self._replicators[node_id].pause()

    def report_snapshot(self, node_id: int, *, failed: bool) -> None:
        """Record that a snapshot is no longer on its way. A retry waits for the next heartbeat."""
        if (replicator := self._replicators.get(node_id)) is not None:
            replicator.is_sending_snapshot = False
            if not failed:
                replicator.probe_if_stuck()

    def match_indices(self) -> dict[int, int]:
        """Return the last entry that each member is known to have on disk."""
        indices = {node: r.accepted for node, r in self._replicators.items()}
        indices[self._state.id] = self._log.durable
        return indices

    def last_unneeded_index(self, max_silence: int) -> int:
        """Return the index up to which no follower needs this node's log.

        Those that have been silent for more than `max_silence` election timeouts do not count.
        """
        ticks = max_silence * self._state.options.election_ticks
        replicators = [r for r in self._replicators.values() if r.silent_ticks <= ticks]
        return min([self._log.last_index, *[r.last_unneeded_index() for r in replicators]])
