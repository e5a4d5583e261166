"""A signal handler uses the blocking store, at any moment of another call in the same thread."""

from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from typing import Any

import pytest

import kvstore
from kvstore.client.calls.leases import LeaseKeeper
from kvstore.errors import DeadlineExceededError, StoreClosedError
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.interruptions import CODE, IS_SOAK
from tests.kvstore.client.shared_keys import SharedKeys
from tests.rpcgen_py.runtime.transport.harness import in_thread, wait_until
from tests.support.processes.breakpoints import run_with_breakpoint

Operation = Callable[[kvstore.Store], object]

CLIENT = tuple(path for path in CODE if path.endswith("kvstore"))

FOREVER = 600.0
"""A timeout or TTL in seconds that is longer than a test may take."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(size=1) as cluster:
        yield cluster


def interrupt_everywhere(
    cluster: Cluster,
    operation: Operation,
    handler: Operation,
    *,
    step_size: int,
    is_first: bool,
    **options: Any,
) -> None:
    """Run `operation` again and again, each time with `handler` at a later moment."""

    def run(store: kvstore.Store, step: int) -> bool:
        return run_with_breakpoint(
            lambda: operation(store),
            step,
            lambda: handler(store),
            code=CODE if IS_SOAK else CLIENT,
            kind="handler",
        )[1]

    connect = partial(kvstore.connect, cluster.servers, timeout=FOREVER, **options)
    with connect() as store:
        operation(store)  # imports all modules
        for step in count(step=1 if IS_SOAK else step_size):
            with connect() as new_store:
                used_store = new_store if is_first else store
                if not in_thread(lambda s=used_store, step=step: run(s, step)).result(30):
                    return


@pytest.mark.deep
def test_nested_put_gets_its_own_result(cluster: Cluster) -> None:
    revisions = []

    def put(store: kvstore.Store) -> None:
        revisions.append(store.put("key", "value").revision)
        assert store._driver.members.last_change_revision == max(revisions)  # noqa: SLF001

    interrupt_everywhere(cluster, put, put, step_size=1, is_first=False)
    assert sorted(revisions) == list(range(revisions[0], cluster.state_machine.revision + 1))


@pytest.mark.deep
def test_nested_update_of_same_key_counts(cluster: Cluster) -> None:
    counts = []

    def increment(store: kvstore.Store) -> None:
        counts.append(int(store.update("key", lambda old: str(int(old or 0) + 1))))

    interrupt_everywhere(cluster, increment, increment, step_size=3, is_first=False)
    assert sorted(counts) == list(range(1, len(counts) + 1))


def test_nested_put_times_out_behind_first_put(cluster: Cluster) -> None:
    """The first write of a store has the only slot, and cannot continue while a handler runs."""

    def send_after_handler(*arguments: Any) -> object:
        store._driver._send = send  # type: ignore[method-assign]  # noqa: SLF001
        with pytest.raises(DeadlineExceededError) as caught:
            store.put("nested", "value", timeout=0.05)
        assert not caught.value.may_have_executed
        return send(*arguments)

    with kvstore.connect(cluster.servers, timeout=FOREVER) as store:
        send = store._driver._send  # noqa: SLF001
        store._driver._send = send_after_handler  # type: ignore[method-assign, assignment]  # noqa: SLF001
        store.put("outer", "value")
        assert store.get("nested") is None


@pytest.mark.deep
def test_nested_lock_is_acquired_or_refused(cluster: Cluster) -> None:
    outcomes = set()

    def hold(store: kvstore.Store) -> None:
        with store.lock("name", ttl=FOREVER):
            pass

    def hold_if_possible(store: kvstore.Store) -> None:
        try:
            hold(store)
            outcomes.add("acquired")
        except RuntimeError:
            outcomes.add("refused")

    interrupt_everywhere(cluster, hold, hold_if_possible, step_size=7, is_first=False)
    assert outcomes == {"acquired", "refused"}


def test_nested_lease_is_revoked(cluster: Cluster) -> None:
    def keep_lease(store: kvstore.Store) -> None:
        with store.lease(FOREVER):
            pass

    interrupt_everywhere(cluster, keep_lease, keep_lease, step_size=7, is_first=False)
    with kvstore.connect(cluster.servers) as store:
        assert list(store.leases()) == []


@pytest.mark.deep
@pytest.mark.parametrize("closes", [False, True], ids=["get", "close"])
@pytest.mark.parametrize("is_first", [True, False], ids=["first call", "later call"])
def test_local_cache_returns_right_values(cluster: Cluster, is_first: bool, closes: bool) -> None:
    def get(store: kvstore.Store, key: bytes = b"outer") -> None:
        item = store.get(key)
        assert item is not None
        assert item.value == key

    def handle(store: kvstore.Store) -> None:
        if closes:
            store.close()
        else:
            get(store, b"nested")

    def get_unless_closed(store: kvstore.Store) -> None:
        # Outdate the reader's copies. The handler cannot do that, as the writer is not reentrant.
        for key in (b"nested", b"outer"):
            shared_keys.put(key, key)
        with suppress(StoreClosedError):
            get(store)

    with SharedKeys(cluster.nodes[0]) as shared_keys, kvstore.connect(cluster.servers) as writer:
        for key in (b"outer", b"nested"):
            writer.put(key, key)
        shared_keys.set_revision(100)
        interrupt_everywhere(
            cluster, get_unless_closed, handle, step_size=5, is_first=is_first, local_cache=True
        )


@pytest.mark.deep
def test_close_lets_put_succeed_or_fail(cluster: Cluster) -> None:
    def put(store: kvstore.Store) -> None:
        revision = cluster.state_machine.revision
        try:
            assert store.put("key", "value").revision > revision
        except StoreClosedError as error:
            assert error.may_have_executed or cluster.state_machine.revision == revision  # noqa: PT017
            store.put("key", "value")

    interrupt_everywhere(cluster, put, kvstore.Store.close, step_size=1, is_first=False)


def test_close_ends_call_that_waits_for_a_slot(cluster: Cluster) -> None:
    def on_send(*_arguments: object) -> None:
        """Close the store while a put waits for the first change, which has the only slot."""
        pending = in_thread(lambda: store.put("key", "value"))
        wait_until(lambda: store._driver.runner.queues.changes._waiters)  # noqa: SLF001
        store.close()
        assert isinstance(pending.exception(30), StoreClosedError)
        raise StoreClosedError("closed")

    with kvstore.connect(cluster.servers, timeout=FOREVER) as store:
        store._driver._send = on_send  # type: ignore[method-assign]  # noqa: SLF001
        with pytest.raises(StoreClosedError):
            store.put("key", "value")


def test_close_ends_wait_for_lock_between_its_calls(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    keep_alive = LeaseKeeper.keep_alive

    def close_after_grant(*arguments: Any) -> object:
        store.close()
        return keep_alive(*arguments)

    with kvstore.connect(cluster.servers) as store, store.lock("taken", ttl=FOREVER):
        monkeypatch.setattr(LeaseKeeper, "keep_alive", close_after_grant)
        with pytest.raises(StoreClosedError):
            store.lock("taken", wait=10).acquire()
        assert len(list(store.leases())) == 1
