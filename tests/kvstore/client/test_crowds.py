"""Every call of both clients, from many tasks or threads that share one store. None may fail.

Each case is the work of one caller. `test_call_queues` checks the order of the calls.
"""

import asyncio
import threading
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

import pytest

import kvstore
from tests.kvstore.client import fake_cluster
from tests.kvstore.cluster import Cluster

TIMEOUT = 20.0
"""Long enough for an election, which other tests can cause by keeping the machine busy."""

SHORT_TTL = 10.0
LONG_TTL = 120.0
"""For leases that thousands of callers hold at once. A busy machine cannot renew them faster."""


class Caller(NamedTuple):
    """One of the crowd. All share `name`; `key` is this caller's own."""

    store: Any
    barrier: Any
    name: str
    key: str


Work = Callable[[Caller], Coroutine[Any, Any, None]]


def add_one(old: bytes | None) -> str:
    return str(int(old or 0) + 1)


async def put_get_delete(caller: Caller) -> None:
    store, _, _, key = caller
    revision = (await store.put(key, "v")).revision
    assert await store.get(key)
    assert await store.get(key, consistency="lease")
    assert await store.get(key, consistency="serializable", min_revision=revision)
    assert await store.delete(key, durable="all")


async def previous_values(caller: Caller) -> None:
    """Fill the session, which keeps 1 MiB of results."""
    store, _, name, _ = caller
    await store.put(name, bytes(20_000), previous=True)


async def ranges(caller: Caller) -> None:
    store, _, _, key = caller
    txn = store.txn().when(prefix=f"{key}/", create_revision=0)
    txn.then.put(f"{key}/a", "v").put(f"{key}/b", "v").get(prefix=f"{key}/")
    assert await txn.commit()
    assert await store.count(prefix=f"{key}/") == 2
    assert len([item async for item in store.range(prefix=f"{key}/", page_size=1)]) == 2
    assert [name async for name in store.ls(f"{key}/")] == ["a", "b"]
    assert len((await store.delete(prefix=f"{key}/", previous=True)).previous) == 2


async def status_and_compact(caller: Caller) -> None:
    status = await caller.store.status()
    await caller.store.compact(max(status.compacted_revision, 1))


async def keys_with_ttl(caller: Caller) -> None:
    store, _, _, key = caller
    await store.put(key, "1", ttl=SHORT_TTL)
    await store.update([key, f"{key}/other"], lambda *old: [*map(add_one, old)], ttl=SHORT_TTL)


async def update_one_key(caller: Caller) -> None:
    await caller.store.update(caller.name, add_one)


async def lease_calls(caller: Caller) -> None:
    store, _, _, key = caller
    lease = (await store.lease_grant(SHORT_TTL)).lease
    await store.put(key, "v", lease=lease)
    await store.lease_keepalive(lease)
    assert (await store.lease_ttl(lease, keys=True)).keys == (key.encode(),)
    await store.lease_revoke(lease)
    await caller.barrier.wait()
    assert lease not in [info.lease async for info in store.leases()]


async def lease_blocks(caller: Caller) -> None:
    store, _, _, key = caller
    async with store.lease(SHORT_TTL) as lease:
        await store.put(key, "v", lease=lease.id)
    async with store.register(key, "v", ttl=SHORT_TTL):
        assert await store.get(key)


async def locks_held_together(caller: Caller) -> None:
    async with caller.store.lock(caller.key, ttl=LONG_TTL) as held:
        await caller.barrier.wait()
        await caller.store.put(caller.key, "v")
        held.check()


async def one_lock(caller: Caller) -> None:
    async with caller.store.lock(caller.name, ttl=LONG_TTL):
        pass


async def elections(caller: Caller) -> None:
    election = caller.store.election(caller.key)
    # `proclaim` fails once a renewal is late, so give renewals as much time as other calls.
    async with election.campaign("first", ttl=2 * TIMEOUT) as held:
        await held.proclaim("second")
        assert (await election.leader()).value == b"second"
        assert (await anext(election.observe())).value == b"second"


async def watches(caller: Caller) -> None:
    store, barrier, _, key = caller
    async with store.watch(key) as changes, store.follow(key) as values:
        assert (await anext(values)).kind == "complete"
        await barrier.wait()
        await store.put(key, "v")
        assert (await anext(changes)).kind == (await anext(values)).kind == "put"


CASES: list[Work] = [
    put_get_delete,
    previous_values,
    ranges,
    status_and_compact,
    update_one_key,
    lease_calls,
    keys_with_ttl,
    lease_blocks,
    locks_held_together,
    one_lock,
    elections,
    watches,
]

MAX_CALLERS: dict[Work, int] = {previous_values: 500, update_one_key: 500, one_lock: 500}
"""The cases whose callers run one after the other. With 5,000, they take a minute together."""


class Awaitable:
    """A wrapper that lets a coroutine use a blocking object. It never suspends the coroutine."""

    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._inner, name)
        if not callable(value):
            return value
        return lambda *arguments, **keywords: Awaitable(value(*arguments, **keywords))

    def __await__(self) -> Generator[None, None, Any]:
        yield from ()
        return self._inner

    def __aiter__(self) -> Awaitable:
        return self

    async def __anext__(self) -> Any:
        for item in self._inner:
            return item
        raise StopAsyncIteration

    async def __aenter__(self) -> Any:
        return Awaitable(self._inner.__enter__())

    async def __aexit__(self, *error: object) -> None:
        self._inner.__exit__(*error)


def run_tasks(servers: str, work: Work, name: str, count: int) -> list[BaseException | None]:
    async def main() -> list[BaseException | None]:
        barrier = asyncio.Barrier(count)

        async def run(number: int) -> None:
            try:
                await work(Caller(store, barrier, name, f"{name}/{number}"))
            except Exception:
                await barrier.abort()
                raise

        async with kvstore.connect_async(servers, timeout=TIMEOUT) as store:
            return await asyncio.gather(*map(run, range(count)), return_exceptions=True)

    return asyncio.run(main())


def run_threads(servers: str, work: Work, name: str, count: int) -> list[BaseException | None]:
    barrier = threading.Barrier(count)

    def run(number: int) -> None:
        caller = Caller(Awaitable(store), Awaitable(barrier), name, f"{name}/{number}")
        barrier.wait()
        try:
            with suppress(StopIteration):
                work(caller).send(None)
        except Exception:
            barrier.abort()
            raise

    with kvstore.connect(servers, timeout=TIMEOUT) as store, ThreadPoolExecutor(count) as pool:
        return [call.exception() for call in [pool.submit(run, n) for n in range(count)]]


@pytest.mark.parametrize("work", CASES)
@pytest.mark.parametrize(
    ("run", "count"),
    [
        (run_tasks, 70),
        (run_threads, 8),
        pytest.param(run_tasks, 1000, marks=pytest.mark.deep),
        pytest.param(run_threads, 200, marks=pytest.mark.deep),
        pytest.param(run_tasks, 5000, marks=pytest.mark.deep),
    ],
)
def test_crowd_gets_no_error(
    real_cluster: Cluster, run: Callable[..., list[BaseException | None]], count: int, work: Work
) -> None:
    name = f"{work.__name__}/{count}"
    errors = run(real_cluster.servers, work, name, min(count, MAX_CALLERS.get(work, count)))
    assert not Counter(repr(error) for error in errors if error is not None)


@pytest.mark.parametrize("work", [put_get_delete, keys_with_ttl])
async def test_time_to_start_a_crowd_does_not_count(
    cluster: fake_cluster.Cluster, skip_time: Callable[[float], None], work: Work
) -> None:
    """The event loop needs longer than the timeout to start all tasks, and sends nothing before."""
    timeout = 600.0

    async def start_slowly(number: int) -> None:
        skip_time(timeout / 10)
        await work(Caller(store, None, "crowd", f"crowd/{number}"))

    cluster.nodes[0].faults.append("busy")  # the first call needs time for a second attempt
    async with kvstore.connect_async(cluster.servers, timeout=timeout) as store:
        await asyncio.gather(*map(start_slowly, range(70)))


def test_slow_node_is_not_taken_for_dead(
    cluster: fake_cluster.Cluster, connect: Callable[..., Any], skip_time: Callable[[float], None]
) -> None:
    """A node that works through a crowd's calls does not even reply to keepalive calls."""
    engine = cluster.nodes[0].engine
    apply = engine.result

    def apply_after(pause: Callable[[float], None], seconds: float, command: Any) -> Any:
        pause(seconds)
        return apply(command)

    with connect(cluster.servers, timeout=3000.0) as store:
        engine.result = partial(apply_after, skip_time, 100.0)
        store.put("k", "v")
        engine.result = partial(apply_after, time.sleep, 1.5)
        store.delete("k")
    assert len(cluster.headers("KV_DELETE")) == 1
