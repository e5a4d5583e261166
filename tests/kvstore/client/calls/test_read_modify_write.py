"""`Store.update`: new values that depend on the old ones, with many concurrent callers."""

import asyncio
import gc
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import kvstore
from kvstore import errors
from kvstore.client.base.flow import Sleep
from kvstore.client.calls import read_modify_write
from kvstore.client.calls.read_modify_write import KeyLock
from tests.kvstore import cluster as processes
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import python, run_in_threads, within

Connect = Callable[..., Any]


class Counter:
    """An `update` callback that increments the value, and counts its calls."""

    def __init__(self) -> None:
        self.calls = 0

    def __call__(self, old: bytes | None) -> str:
        self.calls += 1
        return str(int(old or 0) + 1)


def swap(first: bytes | None, second: bytes | None) -> tuple[Any, Any]:
    return second or kvstore.DELETE, first or kvstore.DELETE


def test_update_returns_result_of_function(store: Any) -> None:
    assert store.update("n", Counter()) == "1"
    assert store.update("n", Counter()) == "2"
    assert store.update(["n", "m"], swap) == (kvstore.DELETE, b"2")
    assert (store.get("n"), store.get("m").value) == (None, b"2")
    assert store.update("m", lambda _: kvstore.DELETE) is kvstore.DELETE
    assert store.count(prefix="") == 0


@pytest.mark.parametrize("ttl", [None, 60])
def test_none_never_deletes(store: Any, ttl: float | None) -> None:
    revision = store.put("job", "done").revision
    for key, result in ("job", None), (["new", "job"], ["v", None]):
        with pytest.raises(TypeError, match="returned None for a key that exists"):
            store.update(key, lambda *_, result=result: result, ttl=ttl)
    assert store.update("missing", lambda _: None, ttl=ttl) is None
    assert store.update("missing", lambda _: kvstore.DELETE, ttl=ttl) is kvstore.DELETE
    assert store.status().revision == revision
    assert not list(store.leases())
    store.update(["missing", "job"], lambda *_: (None, "queued"))
    assert [item.key for item in store.range(prefix="")] == [b"job"]


def test_update_keeps_lease_and_equal_values(store: Any) -> None:
    store.put("leased", "1", ttl=60)
    store.put("same", "v")
    before = store.get("leased").lease, store.get("same")
    store.update(("leased", "same"), lambda leased, same: [leased + b"0", same])
    store.update("same", lambda old: old.decode())
    assert (store.get("leased").lease, store.get("same")) == before
    assert store.get("leased").value == b"10"


def test_update_with_ttl_grants_new_lease(store: Any) -> None:
    store.put("n", "1")
    for expected in "2", "3":
        assert store.update("n", Counter(), ttl=60) == expected
    store.update("n", lambda old: old, ttl=600)  # the same value with a longer TTL
    lease = store.get("n").lease
    assert store.lease_ttl(lease).granted_ttl == 600
    assert store.update("n", Counter()) == "4"
    assert store.get("n").lease == lease
    store.update(["n", "m"], lambda *_: (kvstore.DELETE, "5"), ttl=60)
    assert store.lease_ttl(store.get("m").lease, keys=True).keys == (b"m",)
    store.update("m", lambda _: kvstore.DELETE, ttl=60)
    assert not list(store.leases())


def test_ttl_that_ends_before_the_write_arrives_is_named(
    cluster: Cluster, store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = cluster.nodes[0]
    handle = leader.handle

    def handle_late(name: str, *arguments: Any) -> Any:
        if name in {"KV_PUT", "KV_TXN"}:
            cluster.advance_in_loop(2)
        return handle(name, *arguments)

    monkeypatch.setattr(leader, "handle", handle_late)
    for write, value in ((store.put, "v"), (store.update, lambda _: "v")):
        with pytest.raises(errors.LeaseTimeout, match=r"ttl of 1 s .*; nothing was changed"):
            write("k", value, ttl=1)
        write("k", value, ttl=3)
        assert store.delete("k")


def test_update_with_ttl_passes_on_an_error_about_another_lease(store: Any) -> None:
    with pytest.raises(errors.LeaseNotFoundError):
        store.update("k", raise_lease_error, ttl=60)


def raise_lease_error(_old: object) -> None:
    raise errors.LeaseNotFoundError("the function's own lease is lost")


@pytest.mark.parametrize(
    ("keys", "function", "error"),
    [
        ("k", lambda old: old[9], IndexError),
        ("k", int, TypeError),
        ("k", lambda _: "v" * (1 << 21), errors.SizeLimitError),
        (["k", "l"], lambda *_: ["secret"], TypeError),
        (["k", "l"], lambda *_: "secret", TypeError),
        ("k", lambda _: ["secret"], TypeError),
        (["k", "k"], swap, errors.InvalidRequestError),
        ([], swap, errors.InvalidRequestError),
    ],
)
def test_failed_update_changes_nothing(
    store: Any, keys: Any, function: Any, error: type[Exception]
) -> None:
    before = store.put("k", "1").revision
    with pytest.raises(error) as excinfo:
        store.update(keys, function)
    assert "secret" not in str(excinfo.value)
    assert store.update("k", Counter(), timeout=60) == "2"  # not blocked by the failed update
    assert store.get("k").mod_revision == before + 1


def test_conflict_calls_function_again(cluster: Cluster, connect: Connect) -> None:
    arguments = []
    with connect(cluster.servers) as store, kvstore.connect(cluster.servers) as other:

        def append_mark(old: bytes, second: bytes | None) -> tuple[bytes, str]:
            arguments.append((old, second))
            if len(arguments) < 3:
                other.update(["k", "l"], lambda *_: [f"{len(arguments)}"] * 2)
            return old + b"!", "done"

        store.put("k", "0")
        assert store.update(["k", "l"], append_mark) == (b"2!", "done")
        assert arguments == [(b"0", None), (b"1", b"1"), (b"2", b"2")]
        with pytest.raises(errors.DeadlineExceededError, match="nothing was changed"):
            store.update("k", lambda _: threading.Event().wait(0.3) or "never", timeout=0.3)
        assert store.get("k").value == b"2!"


def test_pause_after_conflict_leaves_time_for_next_attempt(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The pause is a multiple of the attempt's duration, which is long on a busy machine."""
    pauses = []

    def skip_pause(seconds: float) -> Sleep:
        pauses.append(seconds)
        return Sleep(0)

    monkeypatch.setattr(read_modify_write, "unseeded_random", lambda: 1e9)
    monkeypatch.setattr(read_modify_write, "Sleep", skip_pause)
    with kvstore.connect(cluster.servers, timeout=60.0) as store:

        def conflict_once(old: bytes | None) -> str:
            if old is None:
                store.put("k", "other")
            return "mine"

        assert store.update("k", conflict_once) == "mine"
    assert len(pauses) == 1
    assert pauses[0] <= 15


@pytest.mark.parametrize("exactly_once", [True, False])
def test_lost_reply_is_not_a_conflict(
    cluster: Cluster, connect: Connect, exactly_once: bool
) -> None:
    """Without a session, the client cannot learn the outcome, so it raises an error."""
    add = Counter()
    with connect(cluster.servers, exactly_once=exactly_once) as store:
        store.put("n", "0")
        cluster.nodes[0].faults += ["pass", "lose_reply"]  # for the read and the transaction
        if exactly_once:
            store.update("n", add)
        else:
            with pytest.raises(errors.KvError) as excinfo:
                store.update("n", add, timeout=1.0)
            assert excinfo.value.may_have_executed
        assert (store.get("n").value, add.calls) == (b"1", 1)


def test_threads_do_not_conflict(cluster: Cluster) -> None:
    add = Counter()
    with kvstore.connect(cluster.servers, timeout=60.0) as store:

        def work() -> None:
            for _ in range(20):
                store.update("n", add)

        run_in_threads(*[work] * 20)
        assert store.get("n").value == b"400"
        assert add.calls < 420  # few of the 400 updates were retried


async def test_tasks_do_not_conflict_despite_cancellation(cluster: Cluster) -> None:
    add = Counter()
    async with kvstore.connect_async(cluster.servers, timeout=60.0) as store:
        await store.put("n", "0")
        cluster.nodes[0].faults.append("drop_call")  # stall the first update
        tasks = [asyncio.create_task(store.update("n", add)) for _ in range(200)]
        assert await asyncio.to_thread(within, 60, lambda: cluster.headers("KV_GET"))
        for task in tasks[::10]:
            task.cancel()
        results = await asyncio.gather(*tasks, return_exceptions=True)
        counts = [result for result in results if isinstance(result, str)]
        assert sorted(map(int, counts)) == [*range(1, 181)]  # 20 of 200 tasks were cancelled
        assert add.calls < 200
        del tasks, task, results
    gc.collect()
    assert not [lock for lock in gc.get_objects() if type(lock) is KeyLock]


def test_update_waits_only_for_same_keys(cluster: Cluster) -> None:
    """Block an update inside its function. Only updates of the same keys must wait for it."""
    has_entered, may_continue = threading.Event(), threading.Event()

    def slow(*old: bytes | None) -> list[str]:
        has_entered.set()
        assert may_continue.wait(60)
        return ["1"] * len(old)

    with kvstore.connect(cluster.servers, timeout=60.0) as store, ThreadPoolExecutor() as pool:
        first = pool.submit(store.update, ["a", "b"], slow)
        assert has_entered.wait(60)
        assert store.update("c", Counter()) == "1"
        with pytest.raises(errors.DeadlineExceededError, match="other threads or tasks"):
            store.update(["c", "b"], swap, timeout=0.1)
        assert store.update("c", Counter()) == "2"
        queued = [pool.submit(store.update, key, Counter()) for key in "abab"]
        may_continue.set()
        assert first.result(60) == ["1", "1"]
        assert sorted(update.result(60) for update in queued) == ["2", "2", "3", "3"]


def test_close_ends_queued_updates(cluster: Cluster) -> None:
    with kvstore.connect(cluster.servers, timeout=60.0) as store, ThreadPoolExecutor() as pool:
        store.put("n", "0")
        cluster.nodes[0].faults.append("drop_call")
        changes = [pool.submit(store.update, "n", Counter()) for _ in range(3)]
        assert within(60, lambda: cluster.headers("KV_GET"))
        store.close()
        assert all(isinstance(change.exception(60), errors.StoreClosedError) for change in changes)


PROGRAM = """
import sys, threading, kvstore

def add(up, down):
    return str(int(up or 0) + 1), str(int(down or 0) - 1)

def work():
    for _ in range(10):
        store.update(["count/up", "count/down"], add)

with kvstore.connect(sys.argv[1], timeout=60) as store:
    threads = [threading.Thread(target=work) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
"""


@pytest.mark.deep
def test_processes_update_same_keys(real_cluster: processes.Cluster) -> None:
    results: list[Any] = []
    run_in_threads(*[lambda: results.append(python(PROGRAM, real_cluster.servers))] * 4)
    assert [result.stderr for result in results] == [""] * 4
    with kvstore.connect(real_cluster.servers) as store:
        assert [item.value for item in store.range(prefix="count/")] == [b"-120", b"120"]
