"""A bounded model checker, which runs real cores through every order of events.

A `Scene` is a prepared group, and a few actions such as timeouts and crashes. Each action happens
at most once, at any moment. In between, slow nodes finish writes and apply entries, and any message
that was ever sent may arrive. That covers loss, delay, duplication and reordering. Clocks are not
modelled, so this says nothing about leases or progress.

A state consists of the nodes, the remaining actions, and a *history*: one bit for each message and
each `Claim` so far. Two things make the search fast. A core runs only once for each pair of its own
state and an event. And a state is skipped if it has been seen with a larger history. A message is
forgotten once its receiver has ignored it with a later term on disk.
"""

# ruff: noqa: SLF001 (equal states are merged by tidying private fields)

import pickle
from collections import deque
from collections.abc import Hashable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.errors import ProposalDroppedError
from kvstore.kvd.raft.members import changed_members
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.options import RaftOptions
from tests.kvstore.kvd.raft.cores import MemoryDisk
from tests.kvstore.kvd.raft.internals import role_of, state_of

type Ids = Sequence[int]
type Event = tuple[Any, ...]
"""The id of a node, the name of a method of `Node`, and its arguments."""

_LIMITS = {"attempt": 1, "round": 2}
"""Bounds for the fields of messages that duplicates could raise without end."""


class Claim(NamedTuple):
    """A node's statement in `term`: it "commits" an entry, or "leads" with a log."""

    verb: str
    term: int
    entries: tuple[raft.entry, ...]
    process: tuple[int, int] | None = None

    def contradicts(self, other: Claim) -> bool:
        """Return True for two leaders of a term, or if a committed entry is replaced or lost."""
        if self.verb == "leads":
            return other.verb == "leads" and self.term == other.term and self != other
        entry, first = self.entries[0], other.entries[0].index
        if other.verb == "commits":
            return entry.index == first and entry not in other.entries
        return other.term > self.term and entry.index >= first and entry not in other.entries


class Node:
    """A core, its disk and its driver. Unless it `is_slow`, it writes and applies at once."""

    def __init__(self, node_id: int, members: raft.conf_state) -> None:
        self.id, self.starts, self.is_slow = node_id, 0, False
        self.disk = MemoryDisk()
        self.disk.restore(raft.snapshot_metadata(1, 1, members))
        self.disk.hard_state = raft.hard_state(1, 0, 1)
        self.restart()

    def restart(self) -> None:
        self.starts += 1
        self.applied = point = self.disk.snapshot_point
        self.to_apply: list[raft.entry] = []
        self.core = Raft(
            RaftOptions(node_id=self.id, election_ticks=2, heartbeat_ticks=1, max_message_size=0),
            self.disk.read(),
            hard_state=self.disk.hard_state,
            members=point.members,
            random_below=bool,  # always 1, so that loyalty ends one tick before the timeout
            applied=point.index,
        )

    def receive(self, message: Message) -> None:
        if isinstance(message, raft.vote_request) and message.term >= self.core.term:
            # To ignore the request would be the same as to lose it.
            while getattr(role_of(self.core), "is_loyal", False):
                self.core.tick()
        self.core.receive(message)

    def call(self, method: str, *arguments: object) -> None:
        with suppress(ProposalDroppedError):
            getattr(self.core, method)(*arguments)

    def stand(self) -> None:
        """Time out, and skip the pre-vote. Safety must not depend on it, and it is costly here."""
        state = state_of(self.core)
        self.core.campaign()
        state.outbox.clear()
        for voter in {*state.members.voters} - {self.id}:
            self.core.receive(raft.vote_reply(self.id, voter, state.term, True, True, 0, 0))

    def read(self, committed: int) -> None:
        self.core.request_read(bytes([committed]))

    def write(self) -> None:
        if state_of(self.core).writes:
            write = state_of(self.core).writes[0]
            self.disk.write(write)
            self.applied = write.snapshot or self.applied
            self.core.written(write.number)

    def apply(self) -> None:
        if self.to_apply and (entry := self.to_apply.pop(0)).index > self.applied.index:
            members = self.applied.members
            if entry.type == raft.ENTRY_CONF_CHANGE:
                members = changed_members(members, raft.conf_change.from_xdr(entry.data))
                self.core.set_members(entry.index, members)
            self.applied = raft.snapshot_metadata(entry.index, entry.term, members)
            self.core.applied(entry.index)

    def compact(self) -> None:
        log, point = state_of(self.core).log, self.applied
        if point.index > log.base:
            self.disk.snapshot_point = point
            self.disk.compact(point.index)
            log.snapshot_made(point)
            log.compact(point.index)

    def run(self, method: str, *arguments: object) -> Iterator[Message | Claim]:
        """Handle an event, and yield what the node sends and claims."""
        role, committed = role_of(self.core), self.core.commit_index
        getattr(self, method)(*arguments)
        core, state, log = self.core, state_of(self.core), state_of(self.core).log
        while True:
            core.send_postponed()
            if output := core.take_output():
                self.to_apply += output.to_apply
                assert {*output.to_apply} <= {*self.disk.entries()}, "an unwritten entry is applied"
                assert all(p.index >= p.read_id[0] for p in output.permits), "a read is stale"
                yield from output.messages
            elif self.is_slow or not (state.writes or self.to_apply):
                break
            else:
                self.write() if state.writes else self.apply()
        if core.is_leader and role_of(core) is not role:
            entries = tuple(log.between(log.base, log.last_index))
            yield Claim("leads", state.term, entries, (self.id, self.starts))
        for entry in log.between(max(committed, log.base), log.committed):
            yield Claim("commits", state.term, (entry,))
        # Forget what would only tell equal states apart.
        core.take_fastest_followers()
        state._held = dict(sorted(state._held.items(), key=lambda pair: (pair[1], repr(pair[0]))))
        if state.is_durable:
            state._write_count = 0


class Scene:
    """A group that a test leads to an interesting state."""

    def __init__(self, members: raft.conf_state) -> None:
        self.nodes = {node: Node(node, members) for node in members.voters + members.learners}
        self.history: list[Message | Claim] = []

    def play(self, event: Event, reach: Ids = (), lose: tuple[type, ...] = ()) -> None:
        """Run an event, and deliver messages to the nodes in `reach`, but no kinds in `lose`."""
        events = deque([event])
        while events:
            node, *call = events.popleft()
            for item in self.nodes[node].run(*call):
                if isinstance(item, Claim):
                    self.history.append(item)
                elif item.to in reach and not isinstance(item, lose):
                    events.append((item.to, "receive", item))

    def explore(self, *actions: Event, slow: Ids = (), down: Ids = (), apart: Ids = ()) -> int:
        """Return the number of states. Two nodes that are `apart` cannot reach each other.

        An error has a note with the events that lead to it, except those that change no node.
        """
        for node in self.nodes.values():
            node.is_slow = node.id in slow
        nodes = [node for node in self.nodes.values() if node.id not in down]
        return _Search(nodes, actions, apart).run(self.history)


def _fingerprint(value: Any) -> Hashable:
    if isinstance(value, list | deque):
        return tuple(map(_fingerprint, value))
    if isinstance(value, dict):
        # The core and its parts all refer to one state, which `_freeze` adds.
        return tuple(_fingerprint(value[key]) for key in value if key not in {"_state", "_log"})
    if isinstance(value, int) or not hasattr(value, "__dict__") or callable(value):
        return frozenset(value) if isinstance(value, set) else repr(value)
    return type(value).__name__, _fingerprint(vars(value))


class _Search:
    """A search in which a node is the pickle of its state, and a history is a bit mask."""

    def __init__(self, nodes: list[Node], actions: Sequence[Event], apart: Ids) -> None:
        self._apart = {*apart}
        self._ids = [node.id for node in nodes]
        self._pickles: dict[Hashable, bytes] = {}
        self._terms: dict[bytes, int] = {}
        self._seen: dict[Hashable, list[int]] = {}
        self._start = tuple(map(self._freeze, nodes)), tuple(actions)
        self._bits: dict[Message | Claim, int] = {}
        self._inboxes = dict.fromkeys(self._ids, 0)
        self._claims = self._count = 0
        self._step, self._moves = cache(self._run_core), cache(self._find_moves)
        self._committed = cache(self._check_claims)

    def _freeze(self, node: Node) -> bytes:
        fingerprint = _fingerprint([node, state_of(node.core)])
        frozen = self._pickles.setdefault(fingerprint, pickle.dumps(node))
        self._terms[frozen] = node.disk.hard_state.term
        return frozen

    def _mask(self, items: Sequence[Message | Claim]) -> int:
        mask = 0
        for item in items:
            bit = self._bits.setdefault(item, 1 << len(self._bits))
            if isinstance(item, Claim):
                self._claims |= bit
            elif item.to in self._inboxes and {item.to, item.from_} != self._apart:
                self._inboxes[item.to] |= bit
            else:
                continue
            mask |= bit
        return mask

    def _items(self, mask: int) -> list[Any]:
        return [item for item, bit in self._bits.items() if mask & bit]

    def _check_claims(self, mask: int) -> int:
        """Check that the claims agree, and return the highest index that was committed."""
        claims = self._items(mask)
        conflicts = [(a, b) for a in claims for b in claims if a.contradicts(b)]
        assert not conflicts, f"claims contradict each other: {conflicts[0]}"
        return max((c.entries[0].index for c in claims if c.verb == "commits"), default=0)

    def _run_core(self, frozen: bytes, event: Event) -> tuple[bytes, int]:
        node = pickle.loads(frozen)  # noqa: S301
        try:
            news = list(node.run(*event[1:]))
        except Exception as error:
            error.add_note(f"in {event}")
            raise
        if any(getattr(item, name, 0) > limit for item in news for name, limit in _LIMITS.items()):
            return frozen, 0
        return self._freeze(node), self._mask(news)

    def _find_moves(self, node: int, frozen: bytes, inbox: int) -> tuple[int, int, list[Any]]:
        """Return what a node can reply without changing, its obsolete messages, and its moves."""
        events: list[Event] = [(node, "receive", message) for message in self._items(inbox)]
        replies, obsolete, moves = 0, 0, []
        for event in [*events, (node, "write"), (node, "apply")]:
            after, news = self._step(frozen, event)
            if after is not frozen:
                moves.append((event, after, news))
                continue
            replies |= news
            if event[1] == "receive" and event[2].term < self._terms[frozen]:
                obsolete |= self._bits[event[2]]
        return replies, obsolete, moves

    def _settle(self, nodes: Sequence[bytes], history: int) -> tuple[int, list[Any]]:
        """Deliver all messages that change no node. Return the new history, and the other moves."""
        before = None
        while history != before:
            before, dropped, moves = history, 0, []
            for node, frozen in zip(self._ids, nodes, strict=True):
                replies, obsolete, own = self._moves(node, frozen, history & self._inboxes[node])
                history |= replies
                dropped |= obsolete
                moves += own
        return history & ~dropped, moves

    def _visit(self, nodes: Any, actions: Any, history: int) -> Iterator[tuple[Any, ...]]:
        """Check a state. If it is new, yield each possible event with the state after it."""
        history, moves = self._settle(nodes, history)
        known = self._seen.setdefault((nodes, actions), [])
        if not all(history & ~old for old in known):
            return
        known[:] = [*(old for old in known if old & ~history), history]
        self._count += 1
        committed = self._committed(history & self._claims)
        moves = [(*move, actions) for move in moves]
        for i, action in enumerate(actions):
            event = (*action, committed) if action[1] == "read" else action
            step = self._step(nodes[self._ids.index(event[0])], event)
            moves.append((event, *step, actions[:i] + actions[i + 1 :]))
        for event, after, news, rest in moves:
            i = self._ids.index(event[0])
            yield event, ((*nodes[:i], after, *nodes[i + 1 :]), rest, history | news)

    def run(self, past: Sequence[Message | Claim]) -> int:
        queue: list[Any] = [((), (*self._start, self._mask(past)))]
        while queue:
            path, state = queue.pop()
            try:
                queue += reversed([((*path, event), new) for event, new in self._visit(*state)])
            except Exception as error:
                error.add_note("\n".join(["after", *map(str, path)]))
                raise
        return self._count
