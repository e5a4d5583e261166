"""The long polls of watches: each waits for the next events in its key ranges.

    start ──► read events from the position on ──► some, or the poll has ended ──► respond
                 ▲       ▲        │ none so far     │ none up to the newest revision
                 │       │        ▼                 ▼
                 │       └───── behind           sleeping
                 │                                  │
                due ◄── a key in its ranges has changed, or it has ended

The store reports each change, and an index finds the sleeping polls that watch its keys. So a
change takes hardly longer if there are many watches of other keys. All this work is done in time
slices, so that thousands of polls do not hold up heartbeats and other calls.
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import repeat
from typing import Final

import msgspec

from kvstore._generated import kv
from kvstore.kvd.engine.cluster.replica.interfaces import ReplicaInterfaces
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import Bounds, bounds
from kvstore.kvd.mvcc.range_index import RangeIndex
from kvstore.kvd.mvcc.state_machine import StateMachine

_SLICE_NS: Final = 5_000_000
"""Time for which polls may be woken and read before other work gets a turn."""

_MAX_RECENT_REVISIONS: Final = 1000
"""A new poll that has more revisions to read waits among those that are behind."""

_ALL_KEYS: Final = (b"", None)


class Poll(msgspec.Struct, eq=False):
    """A call that waits for events in `spans`, from `position` on.

    Once it `has_ended`, it responds even without events.
    """

    watch: kv.kv_watch_args
    spans: Collection[Bounds]
    position: kv.kv_watch_position
    callback: Callable[[kv.kv_watch_ok | RequestError], None]
    has_ended: bool = False
    is_sleeping: bool = False


class WatchPolls:
    """The pending polls of a replica."""

    def __init__(self, state_machine: StateMachine, interfaces: ReplicaInterfaces) -> None:
        self._state_machine = state_machine
        self._interfaces = interfaces
        self.sleeping: dict[bytes, RangeIndex[Poll]] = {}
        """The sleeping polls of each namespace that has any."""
        self._changes: deque[tuple[bytes, kv.kv_item]] = deque()
        """The changes, with their namespaces, that may still have to wake sleeping polls."""
        self._due: deque[Poll] = deque()
        self._behind: deque[Poll] = deque()
        """Polls with much history to read. They take turns, and delay the due ones very little."""
        self._is_scheduled = False

    def start(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        """Start a poll, and return the function that ends it. Implements `Engine.start_watch`."""
        spans = dict.fromkeys(map(bounds, watch.ranges)) or (_ALL_KEYS,)  # without duplicates
        poll = Poll(watch, spans, position, callback)
        unread_revisions = self._state_machine.revision + 1 - position.revision
        if unread_revisions <= 0 and not watch.flags & kv.KV_WATCH_NO_WAIT:
            self._sleep(poll)  # the usual case: the client has seen everything
        elif unread_revisions <= _MAX_RECENT_REVISIONS:
            self._read(poll)
        else:
            self._behind.append(poll)
            self._schedule()
        return partial(self._end, poll)

    def _end(self, poll: Poll) -> None:
        poll.has_ended = True
        if poll.is_sleeping:
            self._wake(poll)
            self._schedule()

    def replace_state(self, state_machine: StateMachine) -> None:
        """Continue with the state of a snapshot, which may have events for any poll."""
        self._wake_all()
        self._state_machine = state_machine
        self._schedule()

    def reject_all(self, error: RequestError) -> None:
        """Respond to all polls with an error."""
        self._wake_all()
        for polls in (self._due, self._behind):
            while polls:
                polls.popleft().callback(error)

    # ------------------------------------------------------------------ sleeping and waking

    def _sleep(self, poll: Poll) -> None:
        namespace = poll.watch.header.name_space
        if namespace not in self.sleeping:
            self.sleeping[namespace] = RangeIndex(self._interfaces.random_below)
            self._state_machine.store.on_change = self._on_change
        self.sleeping[namespace].add(poll.spans, poll)
        poll.is_sleeping = True

    def _on_change(self, namespace: bytes, items: Sequence[kv.kv_item]) -> None:
        if namespace in self.sleeping:
            self._changes.extend(zip(repeat(namespace), items))
            self._schedule()

    def _wake_next(self) -> None:
        """Wake a poll that watches the oldest of the changes. If there is none, drop the change."""
        namespace, item = self._changes[0]
        index = self.sleeping.get(namespace)
        poll = None if index is None else index.find(item.key)
        if poll is None:
            self._changes.popleft()
        else:
            self._wake(poll)

    def _wake_all(self) -> None:
        for poll in [poll for index in self.sleeping.values() for poll in index]:
            if poll.is_sleeping:  # else it has several ranges
                self._wake(poll)
        self._changes.clear()

    def _wake(self, poll: Poll) -> None:
        """Make a sleeping poll due. It skips the revisions whose changes have not woken it."""
        changes = self._changes
        revision = changes[0][1].mod_revision if changes else self._state_machine.revision + 1
        if poll.position.revision < revision:
            poll.position = kv.kv_watch_position(revision, offset=0)
        poll.is_sleeping = False
        self._due.append(poll)
        namespace = poll.watch.header.name_space
        index = self.sleeping[namespace]
        index.remove(poll.spans, poll)
        if index.is_empty:
            del self.sleeping[namespace]
            if not self.sleeping:
                self._state_machine.store.on_change = None

    # ------------------------------------------------------------------ reading

    def _schedule(self) -> None:
        if not self._is_scheduled and (self._changes or self._due or self._behind):
            self._is_scheduled = True
            self._interfaces.scheduler.call_soon(self._run_slice)

    def _run_slice(self) -> None:
        now = self._interfaces.clock.now
        deadline = now() + _SLICE_NS
        try:
            while self._changes and now() < deadline:
                self._wake_next()
            self._read_due(deadline)
            while self._behind:  # at least one, so that they cannot starve
                poll = self._behind.popleft()
                if poll.has_ended:
                    poll.callback(kv.kv_watch_ok((), poll.position))
                else:
                    self._read(poll)
                if now() >= deadline:
                    break
        finally:
            self._is_scheduled = False
            self._schedule()

    def _read_due(self, deadline: int) -> None:
        """Let due polls read until the deadline. Equal ones, as of a fleet, share their events."""
        now = self._interfaces.clock.now
        last_query, last_ok = None, None
        while self._due and now() < deadline:
            poll = self._due.popleft()
            watch = poll.watch
            query = watch.header.name_space, watch.ranges, poll.position, watch.limit, watch.flags
            if query == last_query and last_ok is not None and last_ok.events:
                poll.callback(last_ok)
            else:
                last_query, last_ok = query, self._read(poll)

    def _read(self, poll: Poll) -> kv.kv_watch_ok | None:
        """Read a limited part of the history. Then respond, read on later, or sleep.

        Return what was read, or None after an error.
        """
        watch, state_machine = poll.watch, self._state_machine
        try:
            ok = state_machine.events(
                watch.header.name_space, watch.ranges, poll.position, watch.limit, watch.flags
            )
        except RequestError as error:
            poll.callback(error)
            return None
        poll.position = ok.next
        if ok.events or poll.has_ended:
            poll.callback(ok)
        elif ok.next.revision <= state_machine.revision:
            self._behind.append(poll)
            self._schedule()
        elif watch.flags & kv.KV_WATCH_NO_WAIT:
            poll.callback(ok)
        else:
            self._sleep(poll)
        return ok
