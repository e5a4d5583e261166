"""A simulated disk, and Raft cores that tests drive step by step.

The core is node 1, and the test plays all other nodes: it can `tell` the core something, and see
what was `sent` in return.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.messages import Message
from kvstore.kvd.raft.options import RaftOptions, SavedLog
from kvstore.kvd.raft.output import ReadPermit, Write
from tests.kvstore.kvd.raft.invariants import CheckedRaft
from tests.kvstore.kvd.records import entry, member_change, members, message

NO_MEMBERS = members()
TIMEOUT = 10
ADD_4 = member_change(raft.CONF_CHANGE_ADD_NODE, 4)


class MemoryDisk:
    """A simulated disk with a log, its hard state, and the last entry of its snapshot."""

    def __init__(self) -> None:
        self.hard_state = raft.hard_state(0, 0, 0)
        self.restore(raft.snapshot_metadata(0, 0, NO_MEMBERS))

    def restore(self, point: raft.snapshot_metadata) -> None:
        """Replace the whole log with a snapshot."""
        self.snapshot_point = point
        # By ascending index. As in `Log`, the first one only says where the log begins.
        self._entries = {point.index: entry(point.index, term=point.term)}

    def first_index(self) -> int:
        """Return the index of the oldest entry."""
        return next(iter(self._entries)) + 1

    def last_index(self) -> int:
        """Return the index of the newest entry."""
        return next(reversed(self._entries))

    def term(self, index: int) -> int | None:
        """Return the term of an entry, or None."""
        return self._entries[index].term if index in self._entries else None

    def entries(self) -> Sequence[raft.entry]:
        """Return all entries."""
        return tuple(self._entries.values())[1:]

    def read(self) -> SavedLog:
        """Return the log for a core that starts on this disk."""
        base, *entries = self._entries.values()
        return SavedLog(base.index, base.term, entries, self.snapshot_point)

    def append(self, entries: Iterable[raft.entry]) -> None:
        """Store entries as the write-ahead log does: each record becomes the end of the log."""
        for record in entries:
            assert record.index - 1 in self._entries, f"entry {record.index} has no predecessor"
            while record.index in self._entries:
                self._entries.popitem()
            self._entries[record.index] = record

    def write(self, append: Write) -> None:
        """Carry out a `Write` of the core: snapshot, entries and hard state."""
        if append.snapshot is not None:
            self.restore(append.snapshot)
        self.append(append.entries)
        if append.hard_state is not None:
            self.hard_state = append.hard_state

    def compact(self, index: int) -> None:
        """Let the log begin after `index`. Raises `KeyError` if it has no such entry."""
        later = {i: record for i, record in self._entries.items() if i > index}
        self._entries = {index: entry(index, term=self._entries[index].term)} | later


def core_of(
    *voters: int,
    conf_state: raft.conf_state | None = None,
    entries: Iterable[raft.entry] = (),
    term: int = 0,
    kind: type[Raft] = CheckedRaft,
    random_below: Callable[[int], int] = lambda _: 0,
    **options: Any,
) -> Raft:
    """Return the core of node 1 in a group of `voters`, with `entries` on its disk."""
    return kind(
        RaftOptions(node_id=1, election_ticks=TIMEOUT, heartbeat_ticks=1, **options),
        SavedLog(entries=list(entries)),
        hard_state=raft.hard_state(term, 0, 0),
        members=conf_state or members(*voters),
        random_below=random_below,
    )


def settle(core: Raft) -> list[Message]:
    """Finish all writes of a core, and return the messages that it sends. Apply nothing."""
    messages: list[Message] = []
    while (output := core.take_output()) is not None:
        messages += output.messages
        if output.write is not None:
            core.written(output.write.number)
    return messages


def elect(core: Raft, *voters: int) -> None:
    """Make a core the leader with the votes of `voters`."""
    core.campaign()
    for is_pre_vote in (True, False):
        settle(core)
        term = core.term
        for voter in voters:
            core.receive(
                message(
                    raft.vote_reply, 1, voter, term=term, is_pre_vote=is_pre_vote, is_granted=True
                )
            )
    assert core.is_leader


def log_of(*terms: int) -> list[raft.entry]:
    return [entry(index, term=term) for index, term in enumerate(terms, 1)]


def change_at(index: int) -> raft.entry:
    return entry(index, ADD_4.to_xdr(), kind=raft.ENTRY_CONF_CHANGE)


def tell(core: Raft, kind: type[Message], from_: int = 2, **fields: Any) -> None:
    core.receive(message(kind, 1, from_, **{"term": core.term} | fields))


def sent[Kind: Message](core: Raft, kind: type[Kind], to: int = 2) -> list[Kind]:
    return [item for item in settle(core) if isinstance(item, kind) and item.to == to]


def tick(core: Raft, count: int = 1) -> None:
    for _ in range(count):
        core.tick()


def begin_write(core: Raft) -> Write:
    """Return the next write, and check that no message overtakes it."""
    output = core.take_output()
    assert output is not None
    assert output.write is not None
    assert not output.messages
    return output.write


def permits(core: Raft) -> list[ReadPermit]:
    output = core.take_output()
    return [] if output is None else list(output.permits)


def leader_of(*voters: int, **options: Any) -> Raft:
    """Return a leader whose first entry is on all voters, and applied."""
    core = core_of(*voters, **options)
    elect(core, *voters[1:])
    for voter in voters[1:]:
        tell(core, raft.append_accepted, voter, index=core.last_index)
    settle(core)
    core.applied(core.last_index)
    return core


def restarted(disk: MemoryDisk, applied: int = 0, led_term: int = 0) -> Raft:
    """Return the core of node 1 in a group of three, started from a disk."""
    return CheckedRaft(
        RaftOptions(node_id=1, election_ticks=TIMEOUT, heartbeat_ticks=1),
        disk.read(),
        hard_state=disk.hard_state,
        members=members(1, 2, 3),
        random_below=lambda _: 0,
        applied=applied,
        led_term=led_term,
    )


def install(core: Raft, index: int, *voters: int, term: int = 1) -> None:
    """Pass a snapshot from node 2 to a core. Its last entry has `index` and `term`."""
    point = raft.snapshot_metadata(index, term, members(*voters))
    tell(core, raft.install_snapshot, snapshot=point)
