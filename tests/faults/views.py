"""A client that writes transactions, and checks what a view of their keys shows."""

import itertools
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
from msgspec.structs import replace

import kvstore
from kvstore import Item
from kvstore._generated import kv
from kvstore.client.calls import watch_cursor
from kvstore.errors import KvError
from tests.faults.clients import TIMEOUT, SteppingWorker
from tests.kvstore.cluster import rotate_servers, within

KEY_COUNT = 4
"""Each transaction deletes one of this many keys, and puts the others."""

EVENTS_PER_REPLY = 3
"""Fewer events than a transaction has, so that it spans two replies, and a fault can come between
them. Without this limit, a node splits a transaction only after megabytes of events."""

WRITE_INTERVAL = 0.1
"""Seconds between two transactions."""


class ViewClient(SteppingWorker):
    """A writer and a view of the keys under `NAME/`, which begin at different nodes.

    The view is read after each write, and in `on_change`, which misses none of its states. Once
    stopped, the client waits until the view equals the store.
    """

    def __init__(self, servers: str, name: str) -> None:
        super().__init__(servers, name)
        self._prefix = f"{name}/".encode()
        self._states: list[tuple[int, dict[bytes, Item]]] = []
        self._states_lock = threading.Lock()
        self._has_split_transaction = False

    def work(self) -> None:
        with (
            self._short_replies(),
            kvstore.connect(self._servers, timeout=TIMEOUT) as writer,
            kvstore.connect(rotate_servers(1, self._servers), timeout=TIMEOUT) as reader,
        ):
            view = reader.view(prefix=self._prefix, on_change=lambda _: record_state())

            def record_state() -> None:
                with self._states_lock:  # keeps the states in the order of their reads
                    self._states.append((view.revision, dict(view.items())))

            def read_store() -> dict[bytes, Item]:
                return {item.key: item for item in writer.range(prefix=self._prefix)}

            with view:
                for number in itertools.count():
                    self._write(writer, number)
                    record_state()
                    if self._stopped.wait(WRITE_INTERVAL):
                        break
                assert within(TIMEOUT, lambda: dict(view.items()) == read_store()), (
                    f"the view ends with {dict(view.items())}, but the store has {read_store()}"
                )

    def verify(self) -> int:
        """Raise `AssertionError` if the view showed half a transaction, or went back.

        Return the number of reads that were checked.
        """
        for _, items in self._states:
            values = {key: item.value for key, item in items.items()}
            numbers = {int(value.split()[0]) for value in values.values()}
            assert all(values == self._values(number) for number in numbers), (
                f"the view showed part of a transaction: {values}"
            )
        revisions = [
            (revision, max((item.mod_revision for item in items.values()), default=0))
            for revision, items in self._states
        ]
        for old, new in itertools.pairwise(revisions):
            assert old[0] <= new[0], f"the view went back from revision {old[0]} to {new[0]}"
            assert old[1] <= new[1], f"the keys went back from revision {old[1]} to {new[1]}"
        assert self._has_split_transaction, "no transaction spanned two replies"
        return len(self._states)

    def _keys(self) -> list[bytes]:
        return [b"%s%d" % (self._prefix, index) for index in range(KEY_COUNT)]

    def _values(self, number: int) -> dict[bytes, bytes]:
        """Return the values after transaction `number`. No two puts have the same value."""
        keys = self._keys()
        del keys[number % KEY_COUNT]
        return {key: b"%d %s" % (number, key) for key in keys}

    def _write(self, store: kvstore.Store, number: int) -> None:
        txn, values = store.txn(), self._values(number)
        for key in self._keys():
            if key in values:
                txn.then.put(key, values[key])
            else:
                txn.then.delete(key)
        try:
            txn.commit()
        except KvError as error:
            self.errors.append(error)
        else:
            self.steps += 1

    @contextmanager
    def _short_replies(self) -> Iterator[None]:
        """Set the `limit` in the polls of this view, for which the client has no option."""
        store_call = watch_cursor.store_call

        def limited_call(procedure: Any, make_arguments: Callable[..., Any], *rest: Any) -> Any:
            return store_call(procedure, lambda header: self._limit(make_arguments(header)), *rest)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(watch_cursor, "store_call", limited_call)
            yield

    def _limit(self, poll: kv.kv_watch_args) -> kv.kv_watch_args:
        if [keys.key for keys in poll.ranges] != [self._prefix]:
            return poll
        self._has_split_transaction |= poll.position.offset > 0
        return replace(poll, limit=EVENTS_PER_REPLY)
