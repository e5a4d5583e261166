"""Concurrent clients, and a check of all their results.

`Load` reads and writes keys. `counter_view_and_lock` adds the features that are built on them.
"""

import itertools
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

import kvstore
from kvstore.errors import KvError
from tests.faults.clients import TIMEOUT, Recorder, wait_for_steps
from tests.faults.counters import CounterClient, check_counter, increment_with_lost_reply
from tests.faults.lock_holders import CHolder, LockHolder, PythonHolder, check_tenures
from tests.faults.views import ViewClient
from tests.kvstore.cluster import Cluster, Server, kvctl, rotate_servers, within
from tests.linearizability.checker import Call, check
from tests.support.plugins.operation_counts import operation_counts

KEY_COUNT = 3
"""The number of keys that all clients share. Each round has new ones, which keeps the checker's
histories short."""

LOAD_NUMBERS = itertools.count(1)
"""Each load has its own number, which is part of its keys."""


def has_equal_data(cluster: Cluster) -> bool:
    """Return True if `kvctl hash` reaches all nodes, and finds the same data on them."""
    return kvctl("hash", server=cluster.servers).returncode == 0


class Load:
    """Clients that run during a `with Load(servers) as load:` block.

    There are `clients` instances of `Recorder`, plus one of each class in `others`.
    `load.use_new_keys()` switches them all to fresh keys.
    """

    def __init__(
        self, servers: str, *, clients: int = 4, others: Sequence[type[Recorder]] = ()
    ) -> None:
        self._round = 0
        self._name = f"load-{next(LOAD_NUMBERS)}"
        self._recorders = [
            client_class(rotate_servers(number, servers), f"{self._name}/{number}", self.keys)
            for number, client_class in enumerate([Recorder] * clients + [*others])
        ]

    def __enter__(self) -> Self:
        for recorder in self._recorders:
            recorder.start()
        return self

    def __exit__(self, *_: object) -> None:
        for recorder in self._recorders:
            recorder.stop()

    def keys(self) -> list[str]:
        return [f"{self._name}/round-{self._round}/{key}" for key in range(KEY_COUNT)]

    def use_new_keys(self) -> None:
        self._round += 1

    def wait_for_progress(self) -> None:
        """Wait until each client has completed a new call. Calls in flight do not count."""
        before = [len(recorder.calls) for recorder in self._recorders]
        assert within(
            TIMEOUT,
            lambda: all(
                len(recorder.calls) > count + 1
                for recorder, count in zip(self._recorders, before, strict=True)
            ),
        ), self._errors()

    def _errors(self) -> list[object]:
        return [
            error
            for recorder in self._recorders
            for error in (*recorder.failures, *recorder.errors)
        ]

    @property
    def calls(self) -> list[Call]:
        """The history of all clients."""
        return [call for recorder in self._recorders for call in recorder.calls]

    def verify(
        self,
        store: kvstore.Store,
        *,
        other_calls: Iterable[Call] = (),
        accepted: tuple[type[BaseException], ...] = (),
    ) -> None:
        """Raise `AssertionError` if the history is not linearizable or acknowledged data is lost.

        `other_calls` are calls by other clients on the same keys, and are added to the history.
        No call may have failed, except with an `accepted` error, since the timeout leaves enough
        time to retry. Call this after the block, with a `store` that is connected to the cluster.
        """
        assert [error for error in self._errors() if not isinstance(error, accepted)] == []
        assert all(len(recorder.calls) > 3 for recorder in self._recorders)
        history = [*self.calls, *other_calls]
        check(history)
        operation_counts["calls in histories"] += len(history)
        values = {
            item.key.decode(): item.value for item in store.range(prefix=f"own/{self._name}/")
        }
        for recorder in self._recorders:
            for key, value in recorder.acknowledged.items():
                assert values.get(key) == value, key
        self._check_fast_path(store)

    def _check_fast_path(self, store: kvstore.Store) -> None:
        """Check that some gets have taken the fast path, and some have not.

        On the fast path, a node replies to several gets in one batch. About a third of all gets
        take it, and far fewer if the disk is busy. Restarts reset the counters, so the lower bound
        allows for just a few dozen gets, and the upper one for none.
        """
        counters = [Server(member).counters() for member in store.status().members]
        gets = sum(counter["calls_get"] for counter in counters)
        fast_gets = sum(counter["fast_gets"] for counter in counters)
        print(f"{fast_gets} of {gets} gets took the fast path")
        assert gets / 50 - 1 < fast_gets < max(gets, 1)


@contextmanager
def counter_view_and_lock(
    servers: str, c_driver: Path | None, *, accepted: tuple[type[KvError], ...] = ()
) -> Iterator[None]:
    """Increment a counter, follow a view and compete for a lock. Check the results after the block.

    One of the lock holders is in C, unless `c_driver` is None. All clients must make progress
    before and after the block, so repair the faults inside it. No increment or transaction may
    fail, except with an `accepted` error.
    """
    name = f"load-{next(LOAD_NUMBERS)}"
    key, lock = f"{name}/counter", f"{name}/lock"
    counters = [
        CounterClient(rotate_servers(number, servers), f"{key}/{number}", key) for number in (0, 1)
    ]
    holders: list[LockHolder] = [
        PythonHolder(rotate_servers(number, servers), f"{lock}/Python {number}", lock)
        for number in (1, 2)
    ]
    if c_driver is not None:
        holders.append(CHolder(c_driver, servers, f"{lock}/C", lock))
    view = ViewClient(servers, f"{name}/view")
    workers = [*holders, view, *counters]
    with ExitStack() as stack:
        for worker in workers:
            stack.enter_context(worker)
        counters.append(increment_with_lost_reply(servers.partition(",")[0], rival=counters[-1]))
        wait_for_steps(*workers)
        yield
        wait_for_steps(*workers)
    errors = [
        error
        for worker in (*holders, view, *counters)
        for error in (*worker.failures, *worker.errors)
    ]
    unexpected_errors = [error for error in errors if not isinstance(error, accepted)]
    assert not unexpected_errors, unexpected_errors
    with kvstore.connect(servers, timeout=TIMEOUT) as store:
        item = store.get(key)
    assert item is not None, "the counter is lost"
    check_counter(counters, int(item.value))
    operation_counts["increments on real nodes"] += int(item.value)
    operation_counts["reads of views on real nodes"] += view.verify()
    operation_counts["fencing tokens on real nodes"] += check_tenures(holders)
