"""The long polls of watches: each waits for the next events in its key ranges.

    start ──► read events from the position on ──► some, or the poll has ended ──► respond
                 ▲                      │ none up to the newest revision
                 │                      ▼
                due ◄── a key in its ranges changes, or it ends ── sleeping

The store reports each change, and an index finds the sleeping polls that watch its keys. So a
change takes no longer if there are many watches of other keys. The due polls read their events in
time slices, so that thousands of them do not hold up heartbeats and other calls.
"""

from __future__ import annotations

from bisect import insort
from collections import Counter, deque
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, Generic, TypeVar

import msgspec

from kvstore._generated import kv
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import bounds, covers, prefix_end

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence

    from kvstore.mvcc.keyspace import Bounds
    from kvstore.mvcc.state_machine import StateMachine
    from kvstore.replica.interfaces import Clock, Scheduler

Value = TypeVar("Value")

_SLICE_NS: Final = 5_000_000
"""Time for which due polls may read and respond before other work gets a turn."""

_ALL_KEYS: Final = (b"", None)


class Poll(msgspec.Struct, eq=False):
    """A call that waits for events in `spans`, from `position` on.

    While it sleeps, it has no events up to the newest revision. Once it `has_ended`, it responds
    even without events.
    """

    watch: kv.kv_watch_args
    spans: set[Bounds]
    position: kv.kv_watch_position
    callback: Callable[[kv.kv_watch_ok | RequestError], None]
    has_ended: bool
    is_sleeping: bool = False


class WatchPolls:
    """The pending polls of a replica."""

    def __init__(self, state_machine: StateMachine, clock: Clock, scheduler: Scheduler) -> None:
        self._state_machine = state_machine
        self._clock = clock
        self._scheduler = scheduler
        self.sleeping: dict[bytes, RangeIndex[Poll]] = {}
        """The sleeping polls of each namespace that has any."""
        self._due: deque[Poll] = deque()
        self._is_scheduled = False

    def start(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        """Start a poll, and return the function that ends it. Implements `Engine.start_watch`."""
        spans = set(map(bounds, watch.ranges)) or {_ALL_KEYS}
        poll = Poll(watch, spans, position, callback, bool(watch.flags & kv.KV_WATCH_NO_WAIT))
        if position.revision > self._state_machine.revision and not poll.has_ended:
            self._sleep(poll)  # the usual case: the client has seen everything
        else:
            self._read(poll)
        return partial(self._end, poll)

    def _end(self, poll: Poll) -> None:
        poll.has_ended = True
        if poll.is_sleeping:
            self._wake((poll,), self._state_machine.revision + 1)

    def replace_state(self, state_machine: StateMachine) -> None:
        """Continue with the state of a snapshot, which may have events for any poll."""
        self._wake(self._all_sleeping(), self._state_machine.revision + 1)
        self._state_machine = state_machine

    def reject_all(self, error: RequestError) -> None:
        """Respond to all polls with an error."""
        self._wake(self._all_sleeping(), revision=0)
        while self._due:
            self._due.popleft().callback(error)

    def _all_sleeping(self) -> list[Poll]:
        return [poll for index in self.sleeping.values() for poll in index]

    def _sleep(self, poll: Poll) -> None:
        namespace = poll.watch.header.name_space
        if namespace not in self.sleeping:
            self.sleeping[namespace] = RangeIndex()
            self._state_machine.store.on_change = self._on_change
        self.sleeping[namespace].add(poll.spans, poll)
        poll.is_sleeping = True

    def _on_change(self, namespace: bytes, items: Sequence[kv.kv_item]) -> None:
        index = self.sleeping.get(namespace)
        if index is not None and (polls := index.find(items)):
            self._wake(polls, items[0].mod_revision)

    def _wake(self, polls: Iterable[Poll], revision: int) -> None:
        """Make sleeping polls due. They have no events before `revision`."""
        position = kv.kv_watch_position(revision, offset=0)
        for poll in polls:
            if not poll.is_sleeping:  # it has several ranges
                continue
            poll.is_sleeping = False
            if poll.position.revision < revision:
                poll.position = position
            namespace = poll.watch.header.name_space
            index = self.sleeping[namespace]
            index.remove(poll.spans, poll)
            if index.is_empty:
                del self.sleeping[namespace]
            self._due.append(poll)
        if not self.sleeping:
            self._state_machine.store.on_change = None
        self._schedule()

    def _schedule(self) -> None:
        if self._due and not self._is_scheduled:
            self._is_scheduled = True
            self._scheduler.call_soon(self._read_due)

    def _read_due(self) -> None:
        now = self._clock.now
        deadline = now() + _SLICE_NS
        try:
            while self._due and now() < deadline:
                self._read(self._due.popleft())
        finally:
            self._is_scheduled = False
            self._schedule()

    def _read(self, poll: Poll) -> None:
        """Read a limited part of the history. Then respond, read on later, or sleep."""
        watch, state_machine = poll.watch, self._state_machine
        try:
            ok = state_machine.events(
                watch.header.name_space, watch.ranges, poll.position, watch.limit, watch.flags
            )
        except RequestError as error:
            poll.callback(error)
            return
        poll.position = ok.next
        if not ok.events and ok.next.revision <= state_machine.revision:
            self._due.append(poll)
            self._schedule()
        elif ok.events or poll.has_ended:
            poll.callback(ok)
        else:
            self._sleep(poll)


class RangeIndex(Generic[Value]):
    """Values that each belong to some key ranges, and can be found by any key in them.

    Each range is filed under the longest prefix that all its keys share. To find the ranges of a
    key, look up its prefixes, but only of those lengths that the index has.
    """

    def __init__(self) -> None:
        self._by_prefix: dict[bytes, dict[Bounds, dict[Value, None]]] = {}
        """The innermost dictionaries are sets that keep their order."""
        self._prefix_counts: Counter[int] = Counter()
        """The number of prefixes of each length."""
        self._lengths: list[int] = []
        """These lengths, in order."""
        self._prefixes: dict[Bounds, bytes] = {}
        """The prefix of each range, which is slow to compute."""

    @property
    def is_empty(self) -> bool:
        """True if all values were removed."""
        return not self._by_prefix

    def __iter__(self) -> Iterator[Value]:
        """Yield each value, once for each of its ranges."""
        for by_span in self._by_prefix.values():
            for values in by_span.values():
                yield from values

    def add(self, spans: set[Bounds], value: Value) -> None:
        """Add a value with its ranges."""
        for span in spans:
            prefix = self._prefixes.get(span)
            if prefix is None:
                prefix = self._add_span(span)
            self._by_prefix[prefix][span][value] = None

    def remove(self, spans: set[Bounds], value: Value) -> None:
        """Undo `add`."""
        for span in spans:
            values = self._by_prefix[self._prefixes[span]][span]
            del values[value]
            if not values:
                self._remove_span(span)

    def find(self, items: Iterable[kv.kv_item]) -> list[Value]:
        """Return the values with a range that has the key of an item, once for each such range."""
        matches: dict[Bounds, dict[Value, None]] = {}
        for item in items:
            key = item.key
            for length in self._lengths:
                if length > len(key):
                    break
                if by_span := self._by_prefix.get(key[:length]):
                    matches.update(entry for entry in by_span.items() if covers(entry[0], key))
        return [value for values in matches.values() for value in values]

    def _add_span(self, span: Bounds) -> bytes:
        prefix = self._prefixes[span] = _shared_prefix(span)
        if prefix not in self._by_prefix:
            self._by_prefix[prefix] = {}
            if not self._prefix_counts[len(prefix)]:
                insort(self._lengths, len(prefix))
            self._prefix_counts[len(prefix)] += 1
        self._by_prefix[prefix][span] = {}
        return prefix

    def _remove_span(self, span: Bounds) -> None:
        prefix = self._prefixes.pop(span)
        del self._by_prefix[prefix][span]
        if not self._by_prefix[prefix]:
            del self._by_prefix[prefix]
            self._prefix_counts[len(prefix)] -= 1
            if not self._prefix_counts[len(prefix)]:
                del self._prefix_counts[len(prefix)]
                self._lengths.remove(len(prefix))


def _shared_prefix(span: Bounds) -> bytes:
    """Return a prefix of all keys in a range."""
    start, stop = span
    if stop == start + b"\0" or stop == prefix_end(start):  # a single key, or a prefix
        return start
    pairs = zip(start, stop or b"", strict=False)
    return bytes(byte for byte, _ in takewhile(lambda pair: pair[0] == pair[1], pairs))
