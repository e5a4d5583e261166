"""A core that checks its own invariants after every call.

The simulator's checker checks invariants across nodes. Section numbers (§) refer to the Raft
dissertation.
"""

# ruff: noqa: SLF001 (some invariants are about private state)

from collections.abc import Callable
from typing import Any

from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.election import Candidate
from kvstore.kvd.raft.errors import InvariantError
from kvstore.kvd.raft.follower import Follower
from kvstore.kvd.raft.leader import Leader
from kvstore.kvd.raft.members import NOBODY, is_valid_group


class Invariants:
    """A checker that compares the core's state with its state at the previous check."""

    def __init__(self, core: Raft) -> None:
        self._core = core
        self._state = state = core._state
        self._term = state.term
        self._vote = state.vote
        self._committed = state.log.committed
        self._applied = state.log.applied
        self._lead = NOBODY

    def check(self) -> None:
        """Raise `InvariantError` for the first violated rule."""
        self._check_term()
        self._check_log()
        self._check_members()
        self._check_messages()
        if isinstance(self._core._role, Leader):
            self._check_leader(self._core._role)

    def _check_term(self) -> None:
        r, role, leader = self._state, self._core._role, self._core.leader
        _require(r.term >= self._term, "the term decreased")
        if r.term == self._term:
            _require(self._vote in {NOBODY, r.vote}, "the vote changed within a term (§3.4)")
            _require(
                NOBODY in {self._lead, leader} or self._lead == leader,
                "two leaders in one term (§3.2)",
            )
            self._lead = leader or self._lead
        else:
            self._lead = leader
        self._term, self._vote = r.term, r.vote
        if isinstance(role, Candidate):
            _require(role.is_pre_vote or r.vote == r.id, "a candidate did not vote for itself")
            _require(leader == NOBODY, "a candidate has a leader")
        if isinstance(role, Follower):
            _require(role.leader == leader != r.id, "a follower is confused about its leader")
        else:
            _require(r.id in r.members.voters, "a non-voter is campaigning or leading")

    def _check_log(self) -> None:
        log = self._state.log
        _require(log.committed >= self._committed, "the commit index decreased")
        _require(log.applied >= self._applied, "the applied index decreased")
        self._committed, self._applied = log.committed, log.applied
        _require(
            log.applied <= log.applying <= log.committed <= log.last_index,
            "applied, applying, committed and last index are out of order",
        )
        end = log.last_index
        _require(
            log.durable <= log.handed_out <= end,
            "an entry is on disk and was never handed out, or is not in the log",
        )
        _require(log.base <= log.durable or log.snapshot is not None, "unwritten entries are gone")
        _require(log.handed_out == end or self._state.needs_write, "entries will not be written")
        _require(log.durable == end or not self._state.is_durable, "written entries do not count")
        start = max(log.durable, log.base)
        if start < end:
            # Check only the first and last entry. Checking all would be too slow for long logs.
            (first,), (last,) = log.between(start, start + 1), log.between(end - 1, end)
            _require(
                (first.index, last.index) == (start + 1, end),
                "unwritten entries are not consecutive",
            )
            _require(log.term(start) <= first.term <= last.term, "terms decrease along the log")
        _require(log.last_term <= self._state.term, "an entry has a future term")

    def _check_members(self) -> None:
        r = self._state
        _require(not r.members.voters or is_valid_group(r.members), "the members are invalid")
        if not isinstance(self._core._role, Follower):
            changes = r.log.member_changes(r.members_known_to, r.log.last_index)
            _require(len(changes) <= 1, "a leader or candidate is two changes behind (§4.1)")

    def _check_messages(self) -> None:
        r = self._state
        for message in r.outbox:
            _require(message.to not in {NOBODY, r.id}, "a message is not for another node")
            _require(message.term <= r.term, "a message has a future term")

    def _check_leader(self, leader: Leader) -> None:
        r = self._state
        _require(self._core.leader == r.id, "a leader does not know that it leads")
        _require(
            list(leader.replicators) == sorted({*r.members.voters, *r.members.learners} - {r.id}),
            "the replicators are not those of the other members, in order",
        )
        for replicator in leader.replicators.values():
            _require(
                replicator.accepted <= replicator._sent <= r.log.last_index,
                "accepted, sent and last index are out of order",
            )
            _require(len(replicator._window) <= r.options.max_inflight, "a window is overfull")
            _require(
                not (replicator.is_sending_snapshot and replicator._window),
                "entries follow a snapshot",
            )


def _require(condition: bool, failure: str) -> None:
    if not condition:
        raise InvariantError(failure)


class CheckedRaft(Raft):
    """A core that raises `InvariantError` after a call that breaks an invariant."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.invariants: Invariants | None = Invariants(self)
        """The checks, or None to disable them."""


def _with_check(name: str) -> Callable[..., Any]:
    def checked_call(core: CheckedRaft, *args: Any, **kwargs: Any) -> Any:
        result = getattr(super(CheckedRaft, core), name)(*args, **kwargs)
        if core.invariants is not None:
            core.invariants.check()
        return result

    return checked_call


for _name in (
    "applied",
    "campaign",
    "propose",
    "propose_conf_change",
    "receive",
    "report_unreachable",
    "request_read",
    "send_postponed",
    "set_members",
    "report_snapshot",
    "tick",
    "transfer_leadership",
    "written",
):
    setattr(CheckedRaft, _name, _with_check(_name))
