"""A real node without peers, which runs in the test's event loop."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.node import Node, PeerPorts
from kvstore.kvd.engine.cluster.node.recovery import InitialCluster
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.storage.directory import DirectoryLock
from kvstore.kvd.storage.vfs import OsVfs, Vfs
from tests.kvstore.kvd.engine.cluster.replica.group import put
from tests.kvstore.kvd.storage.faulty_disk import GatedVfs

SOON = 10.0
"""A timeout in seconds that no call reaches unless something is wrong."""


def soon(seconds: float = SOON) -> float:
    return asyncio.get_running_loop().time() + seconds


def config(directory: Path, **settings: Any) -> NodeConfig:
    return NodeConfig(node_id=1, data_dir=directory, segment_size=1 << 16, **settings)


class NoPeers:
    """All ports of a node that reaches no other member."""

    def _ignore(self, *_: object) -> None:
        """Do nothing."""

    send = last_active = feature_level = check = _ignore
    commit_index = int
    duplicate_members = cluster_id_mismatches = diverged_members = dict

    def problem(self, node_id: int) -> str:
        return ""

    def is_partitioned(self, node_id: int) -> bool:
        return False


@asynccontextmanager
async def started(
    config: NodeConfig, vfs: Vfs | None = None, initial_cluster: InitialCluster | None = None
) -> AsyncIterator[Node]:
    """Lock the directory and run a node without peers in it. The node may not be ready yet."""
    (vfs or OsVfs()).make_directory(config.data_dir)
    ports = PeerPorts(NoPeers(), NoPeers(), NoPeers())
    with closing(DirectoryLock(config.data_dir)) as lock:
        vfs = vfs or OsVfs(lock.check)
        node = await Node.open(config, vfs, lock, b"", initial_cluster, ports)
        node.start()
        try:
            yield node
        finally:
            await node.stop()


@asynccontextmanager
async def serving(
    directory: Path,
    vfs: GatedVfs | None = None,
    initial_cluster: InitialCluster | None = None,
    **settings: Any,
) -> AsyncIterator[Node]:
    if vfs is not None:
        settings["quick_sync"] = 0.0  # otherwise the event loop would block at the gate
    async with started(config(directory, **settings), vfs, initial_cluster) as node:
        await node.ready
        try:
            yield node
        finally:
            if vfs is not None:
                vfs.gate.set()


async def wait_until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(20):
        while not condition():  # noqa: ASYNC110 (there is no event to wait for)
            await asyncio.sleep(0.02)


def change(
    node: Node, key: bytes, value: bytes = b"value", seconds: float = SOON
) -> asyncio.Task[Commit]:
    return asyncio.create_task(node.propose(put(key, value), soon(seconds)))


async def error_codes(operation: Awaitable[object]) -> tuple[int, int]:
    """Await an operation that must fail. Return the error's `code` and `executed` fields."""
    with pytest.raises(RequestError) as raised:
        await operation
    return raised.value.code, getattr(raised.value, "executed", kv.KV_EXECUTED_NO)
