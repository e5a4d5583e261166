"""The copy of the keys behind `Store.view`, and the cursor that keeps it current."""

from __future__ import annotations

from copy import copy
from math import inf
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from kvstore.client.base.flow import Sleep
from kvstore.client.calls.watch_cursor import FollowCursor
from kvstore.errors import CompactedError, FutureRevisionError, KvError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore._generated import kv
    from kvstore.client.base.flow import Flow
    from kvstore.client.calls.call_runner import CallRunner
    from kvstore.client.results import Event
    from kvstore.item import Item

VIEW_POLL_SECONDS: Final = 1.0
"""Seconds that a node waits for an event. Each reply confirms that the copy is current."""

MAX_SILENCE: Final = 3.0
"""Seconds without such a reply until a view counts as disconnected."""

type Changes = dict[bytes, Item | None]
"""The new item of each changed key, or None for a deleted one."""


class Version(Struct):
    """A revision of a `KeyCopy`, with its changes since the previous version."""

    revision: int
    size: int
    changes: Changes
    unreported_events: tuple[Event, ...]
    """The events of `changes`, until `on_change` has returned. A forked child reports them too."""
    next: Version | None = None


class KeyCopy:
    """Items that one thread writes, and that any thread or signal handler reads without a lock.

    The writer first publishes a `Version`, in one assignment, and only then writes its changes to
    the items. Readers look at those changes before the items, so they never see half a batch, even
    in a child that was forked in the middle of one.
    """

    def __init__(self, items: dict[bytes, Item], version: Version) -> None:
        self._items = items
        self.version = version

    def get(self, key: bytes) -> Item | None:
        """Return the item of a key, or None."""
        changes = self.version.changes
        return changes[key] if key in changes else self._items.get(key)

    def snapshot(self) -> dict[bytes, Item]:
        """Return the items of one revision in a new dictionary, in key order."""
        version: Version | None = self.version
        items = self._items.copy()
        newest = self.version
        while version is not None:  # the copy may have any part of these versions
            _write(items, version.changes)
            version = None if version is newest else version.next
        keys = sorted(items)
        return items if keys == list(items) else {key: items[key] for key in keys}

    def apply(self, events: Sequence[Event], revision: int) -> None:
        """Apply the events that lead to `revision`, all at once."""
        items, old = self._items, self.version
        changes = {event.key: event.item if event.kind == "put" else None for event in events}
        growth = sum((item is not None) - (key in items) for key, item in changes.items())
        old.next = Version(revision, old.size + growth, changes, tuple(events))
        self.version = old.next
        _write(items, changes)


def _write(items: dict[bytes, Item], changes: Changes) -> None:
    for key, item in changes.items():
        if item is None:
            items.pop(key, None)
        else:
            items[key] = item


class ViewCursor(FollowCursor):
    """A cursor that applies whole revisions to its `copy`. A poll returns the applied events."""

    def __init__(self, keys: kv.kv_key_range, parent: ViewCursor | None = None) -> None:
        """Begin without keys, or in a forked child with those of the `parent`.

        The fork may have interrupted the parent's cursor anywhere, so only its copy is reliable.
        This cursor reads the keys again, and returns the differences.
        """
        items, version = {}, Version(0, 0, {}, ())
        self.confirmation_time: float = -inf
        """When a reply last showed that the copy is current, by the clock of the call runner."""
        self.error: KvError | None = None
        """The error with which the cluster rejects the polls, if it does."""
        if parent is not None:
            items, version = parent.copy.snapshot(), copy(parent.copy.version)
            self.confirmation_time, self.error = parent.confirmation_time, parent.error
        super().__init__(keys, items.values())
        self.copy: KeyCopy = KeyCopy(items, version)
        self._incomplete_events: list[Event] = []

    def start(self, runner: CallRunner, timeout: float) -> Flow[None]:
        """Read all keys within `timeout` seconds, unless that is done. They count as no change."""
        deadline = runner.deadline_in(timeout)
        while not self.revision:
            try:
                self._apply(runner, (yield from self._read(runner, deadline)))
            except CompactedError, FutureRevisionError:
                self._restart_reading()
            self.copy.version.unreported_events = ()

    def poll(
        self, runner: CallRunner, wait: float, timeout: float, *, may_share: bool = False
    ) -> Flow[tuple[Event, ...]]:
        """Return the next batch, if any. Set `error` instead of raising it."""
        try:
            return (yield from super().poll(runner, wait, timeout, may_share=may_share))
        except KvError as error:
            self.error = copy(error)  # without the traceback, which refers to this cursor
            runner.report_outage(error)
        yield Sleep(wait)  # an operator may yet fix the cause, such as a wrong policy
        return ()

    def _poll_once(
        self, runner: CallRunner, wait: float, timeout: float, *, may_share: bool
    ) -> Flow[tuple[Event, ...]]:
        events = yield from super()._poll_once(runner, wait, timeout, may_share=may_share)
        return self._apply(runner, events)

    def _apply(self, runner: CallRunner, events: Sequence[Event]) -> tuple[Event, ...]:
        """Apply and return the events up to the last "complete", and keep the others for later."""
        batch: list[Event] = []
        for event in events:
            if event.kind == "complete":
                batch += self._incomplete_events
                self._incomplete_events.clear()
            else:
                self._incomplete_events.append(event)
        if self.revision:  # or else it is still reading the keys
            self.copy.apply(batch, self.revision - 1)
            self.confirmation_time, self.error = runner.clock(), None
        return tuple(batch)
