"""A client that watches all keys during faults, and checks that it has missed nothing."""

import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Self

import kvstore
from kvstore import Event, Item
from kvstore.errors import NodeUnreachableError
from tests.faults.clients import TIMEOUT, Worker
from tests.kvstore.cluster import within
from tests.linearizability.checker import Call, Read, Swap, Write

POLL_TIMEOUT = 0.5
"""Seconds for which a node waits for events. This is short, so that the watch often changes
nodes."""


class Watcher(Worker):
    """A watch of all keys during a `with Watcher(servers) as watcher:` block."""

    def __init__(self, servers: str) -> None:
        super().__init__(servers)
        self._ready = threading.Event()
        self.events: list[Event] = []

    def __enter__(self) -> Self:
        super().__enter__()
        assert self._ready.wait(TIMEOUT), self.failures
        return self

    def work(self) -> None:
        with kvstore.connect(self._servers, timeout=TIMEOUT) as store, store.watch() as watch:
            self._ready.set()
            while not self._stopped.is_set():
                with suppress(NodeUnreachableError):  # no node is running
                    self.events.extend(watch.poll(POLL_TIMEOUT))

    def wait_for_revision(self, revision: int) -> bool:
        """Wait for an event of this revision or a later one. Return False after a timeout."""
        return within(
            TIMEOUT,
            lambda: bool(
                self.failures or (self.events and self.events[-1].item.mod_revision >= revision)
            ),
        )

    def verify(self, calls: Iterable[Call]) -> None:
        """Raise `AssertionError` if an event is missing, duplicated or out of order.

        Every value that the `calls` have put or found must have exactly one event. Clients never
        put the same value again, so a second event means that a retried call was executed twice.
        The keys of locks are exempt, because their puts are safe to repeat.
        """
        assert self.failures == []
        revision = 0
        current_items: dict[bytes, Item] = {}
        for kind, item, _ in self.events:
            assert item.mod_revision >= revision, f"{item} came after revision {revision}"
            revision = item.mod_revision
            before = current_items.pop(item.key, None)
            if kind == "delete":
                assert before is not None, f"{item} was deleted, but never put"
                continue
            expected = 1 if before is None else before.key_version + 1
            assert item.key_version == expected, f"{item} came after {before}"
            current_items[item.key] = item
        puts = Counter(
            item.value
            for kind, item, _ in self.events
            if kind == "put" and not item.key.startswith(b"__lock/")
        )
        repeated = [value for value, times in puts.items() if times > 1]
        assert not repeated, f"these were put more than once: {repeated}"
        missing = {value for call in calls for value in _values(call)} - puts.keys()
        assert not missing, f"there were no events of {missing}"


def _values(call: Call) -> Iterator[bytes]:
    """Yield the value that the key certainly had at some moment of the call."""
    match call.action:
        case Read(value=bytes(value)):
            yield value
        case Write(value=bytes(value)) if call.has_result:
            yield value
        case Swap(value=value, swapped=True) if call.has_result:
            yield value
