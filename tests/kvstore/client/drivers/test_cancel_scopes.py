"""Blocks that are left in a cancelled scope of anyio, as when a browser leaves a FastAPI response.

anyio cancels every `await` in such a scope.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import kvstore
from tests.kvstore.client.fake_cluster import Cluster

anyio = pytest.importorskip("anyio", reason="needs anyio")

Block = Callable[[kvstore.AsyncStore], Any]

BLOCKS: dict[str, Block] = {
    "lock": lambda store: store.lock("name", ttl=600.0),
    "election": lambda store: store.election("name").campaign("me", ttl=600.0),
    "lease": lambda store: store.lease(600.0),
    "registration": lambda store: store.register("key", "value", ttl=600.0),
}

MAX_CANCELLATIONS = 5
"""anyio cancels a task in each iteration of the event loop, unless the task is shielded."""


def count_cancellations() -> int:
    task = asyncio.current_task()
    assert task is not None
    return task.cancelling()


def count_leases(cluster: Cluster) -> int:
    with kvstore.connect(cluster.servers, timeout=60.0) as store:
        return len(list(store.leases()))


@pytest.mark.parametrize("block", BLOCKS.values(), ids=BLOCKS)
async def test_block_is_released_with_few_calls(cluster: Cluster, block: Block) -> None:
    with anyio.CancelScope() as scope:
        try:
            async with kvstore.connect_async(cluster.servers, timeout=60.0) as store, block(store):
                scope.cancel()
                await asyncio.Event().wait()
        finally:
            assert count_cancellations() <= MAX_CANCELLATIONS
    assert scope.cancelled_caught
    assert count_leases(cluster) == 0
    assert len(cluster.headers("KV_LEASE_REVOKE")) <= len(cluster.nodes)  # a slow one is skipped


async def test_block_ends_while_cluster_is_down(cluster: Cluster) -> None:
    async with kvstore.connect_async(cluster.servers, timeout=0.3) as store:
        with anyio.CancelScope() as scope:
            try:
                async with BLOCKS["lock"](store):  # waits through timeouts
                    for node in cluster.nodes:
                        cluster.stop(node)
                    scope.cancel()
                    await asyncio.Event().wait()
            finally:
                assert count_cancellations() <= MAX_CANCELLATIONS


async def test_waiting_candidate_leaves_queue(cluster: Cluster) -> None:
    async def cancel_when_queued() -> None:
        while await store.count(prefix="__lock/name~") < 2:  # noqa: ASYNC110 (in another thread)
            await asyncio.sleep(0.001)
        scope.cancel()

    async with kvstore.connect_async(cluster.servers, timeout=60.0) as store, BLOCKS["lock"](store):
        with anyio.CancelScope() as scope:
            canceller = asyncio.create_task(cancel_when_queued())
            await BLOCKS["lock"](store).acquire()
        await canceller
        assert count_leases(cluster) == 1
