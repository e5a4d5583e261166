"""`cancel_on_loss`, which must get along with every other reason to cancel a task."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

import kvstore
from kvstore import AsyncHeldLock, AsyncStore, LockLostError
from tests.kvstore.client.fake_cluster import Cluster

pytestmark = pytest.mark.core


@pytest.fixture
@asynccontextmanager
async def store(cluster: Cluster) -> AsyncIterator[AsyncStore]:
    """Yield a store, and check that the test leaves no lease and no cancellation behind."""
    async with kvstore.connect_async(cluster.servers, timeout=60) as store:
        yield store
        assert asyncio.current_task().cancelling() == 0
        assert [lease async for lease in store.leases()] == []


def lock(store: AsyncStore, name: str = "job", **options: Any) -> kvstore.AsyncLock:
    return store.lock(name, ttl=600, cancel_on_loss=True, **options)


async def lose(store: AsyncStore, held: AsyncHeldLock) -> None:
    """Break a lock, and wait forever."""
    await store.lease_revoke((await store.get(held.key)).lease)
    await asyncio.Future()


async def test_loss_cancels_the_block_each_time(store: AsyncStore) -> None:
    for candidate in lock(store), store.election("e").campaign("me", ttl=600, cancel_on_loss=True):
        for _ in range(2):
            with pytest.raises(LockLostError, match="its block was cancelled") as caught:
                async with candidate as held:
                    await lose(store, held)
            assert isinstance(caught.value.__cause__, asyncio.CancelledError)


async def test_release_cancels_nothing(store: AsyncStore) -> None:
    async with lock(store):
        pass
    async with lock(store) as held:
        await held.release()
        assert await store.get(held.key) is None


@pytest.mark.parametrize("is_lost", [False, True])
async def test_outside_cancellation_is_kept(store: AsyncStore, is_lost: bool) -> None:
    async def hold() -> None:
        async with lock(store, on_lost=task.cancel) as held:
            if is_lost:
                await lose(store, held)
            task.cancel()
            await asyncio.Future()

    task = asyncio.create_task(hold())
    await asyncio.wait([task])
    assert task.cancelled()


async def test_outer_timeout_wins(store: AsyncStore) -> None:
    with pytest.raises(TimeoutError):  # noqa: PT012 (it is raised by leaving the blocks)
        async with asyncio.timeout(None) as timeout, lock(store) as held:
            try:
                await lose(store, held)
            finally:
                timeout.reschedule(0)
                await asyncio.Future()


async def test_loss_passes_inner_blocks(store: AsyncStore) -> None:
    with pytest.raises(LockLostError, match="'outer'"):
        async with (
            lock(store, "outer") as held,
            lock(store, "inner"),
            asyncio.timeout(600),
            asyncio.TaskGroup() as group,
        ):
            child = group.create_task(lose(store, held))
    assert child.cancelled()


async def test_error_of_a_cancelled_child_is_raised(store: AsyncStore) -> None:
    async def fail(held: AsyncHeldLock) -> None:
        try:
            await lose(store, held)
        finally:
            raise LookupError

    with pytest.raises(ExceptionGroup) as excinfo:
        async with lock(store) as held, asyncio.TaskGroup() as group:
            group.create_task(fail(held))
    assert [*map(type, excinfo.value.exceptions)] == [LookupError]


async def test_loss_fails_the_task_group(store: AsyncStore) -> None:
    async def hold() -> None:
        async with lock(store) as held:
            await lose(store, held)

    with pytest.raises(ExceptionGroup) as excinfo:
        async with asyncio.TaskGroup() as group:
            group.create_task(hold())
    assert [*map(type, excinfo.value.exceptions)] == [LockLostError]


async def test_swallowed_cancellation_still_raises(store: AsyncStore) -> None:
    with pytest.raises(LockLostError):  # noqa: PT012 (as above)
        async with lock(store) as held:
            with suppress(asyncio.CancelledError):
                await lose(store, held)


async def test_on_lost_runs_too(store: AsyncStore) -> None:
    counts = []

    async def on_lost() -> None:
        counts.append(await store.count(prefix="k"))

    with pytest.raises(LockLostError):
        async with lock(store, on_lost=on_lost) as held:
            await lose(store, held)
    assert counts == [0]


async def test_option_needs_a_block_and_a_task(store: AsyncStore, cluster: Cluster) -> None:
    with pytest.raises(RuntimeError, match="no block to cancel"):
        await lock(store).acquire()
    with kvstore.connect(cluster.servers) as blocking:
        for method in blocking.lock, blocking.election("e").campaign:
            with pytest.raises(TypeError, match="cancel_on_loss"):
                method("job", cancel_on_loss=True)
