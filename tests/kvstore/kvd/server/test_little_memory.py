"""Nodes with little memory or disk space, under loads that leave much history and few keys."""

import asyncio
import os
import random
from contextlib import AsyncExitStack, closing, suppress
from pathlib import Path

import pytest

import kvstore
from benchmarks.store.load_run import record
from kvstore.errors import NoSpaceError
from tests.kvstore.changes import put_op
from tests.kvstore.cluster import Cluster, Kvd, limited_memory, resident_memory, small_disk, within
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments

MIB = 1 << 20
DATA = os.urandom(1_000_000)
SIZES = (100, 1000, 10_000, 100_000, 1_000_000)
TASKS = 64
STORES = 16
KEYS = 16
PUTS_PER_ROUND = 16
"""For each task. A round writes about 230 MB, so no node can keep the history of two."""


async def overwrite(servers: str, rng: random.Random) -> None:
    """Overwrite a few keys from many tasks. Raises the first error."""

    async def work(store: kvstore.AsyncStore) -> None:
        for _ in range(PUTS_PER_ROUND):
            await store.put(f"key/{rng.randrange(KEYS)}", DATA[: rng.choice(SIZES)])

    async with AsyncExitStack() as stack:
        stores = [
            await stack.enter_async_context(kvstore.connect_async(servers, timeout=60))
            for _ in range(STORES)
        ]
        await asyncio.gather(*(work(stores[i % STORES]) for i in range(TASKS)))


@pytest.mark.deep
def test_memory_levels_off_under_overwrites(tmp_path: Path) -> None:
    cluster, rng = Cluster(tmp_path), random.Random(1)  # noqa: S311 (test data)
    nodes = cluster.nodes.values()
    with limited_memory(nodes, size=256 * MIB), cluster:
        sizes = []
        for _ in range(5):
            asyncio.run(overwrite(cluster.servers, rng))
            assert [node.process.poll() for node in nodes] == [None] * len(nodes)
            sizes.append(max(resident_memory(node.process.pid) for node in nodes))
        # Single samples vary by about 50 MiB, whereas a leak would raise every later one.
        assert min(sizes[3:]) < max(sizes[:2]) + 48 * MIB, sizes
        assert max(sizes) < 224 * MIB, sizes
        for node in nodes:
            node.kill()
        cluster.start(*cluster.nodes)
        cluster.nodes[1].ctl("put", "k", "v")


@pytest.mark.deep
async def test_many_connections_cannot_kill_a_node(tmp_path: Path) -> None:
    """Each call is small by the limits of a large node."""
    call = record(PROCEDURES["KV_PUT"], arguments("KV_PUT", put=put_op(b"k", DATA[:60_000])))

    async def put(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):  # the node closes some connections
            for _ in range(2):
                writer.write(call)
                await reader.read(4096)

    node = Kvd(tmp_path)
    with limited_memory([node], size=160 * MIB), node.launched():
        node.wait_until_ready()
        streams = [await asyncio.open_connection("localhost", node.port) for _ in range(900)]
        await asyncio.gather(*(put(*stream) for stream in streams))
        node.ctl("put", "k", "v")


def catches_up(node: Kvd, revision: int) -> bool:
    return within(30, lambda: node.status_reply().header.revision >= revision)


@pytest.mark.deep
def test_leader_keeps_only_the_history_that_a_follower_has_room_for(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    small = cluster.nodes[3]
    with limited_memory([small], size=160 * MIB), cluster:
        cluster.nodes[1].ctl("move-leader", "1")
        with kvstore.connect(cluster.nodes[1].server, timeout=60) as store:
            for _ in range(120):
                result = store.put("k", DATA, durable="all")
                # The leader doesn't wait for a follower that stalls, but it must catch up.
                assert result.durable_nodes == 3 or catches_up(small, result.revision)
        assert small.status().data_bytes < 64 * MIB


@pytest.mark.deep
@pytest.mark.parametrize("options", [(), ("--auto-compaction=1h",)], ids=["default", "1h"])
def test_history_fits_on_a_small_disk(tmp_path: Path, options: tuple[str, ...]) -> None:
    with small_disk(tmp_path, size=128 * MIB) as disk:
        node = Kvd(disk / "node", *options)
        with node.launched():
            node.wait_until_ready()
            with kvstore.connect(node.server, timeout=60) as store:
                for _ in range(150):
                    store.put("k", DATA)
            warnings = node.stop()
    assert ("less history than --auto-compaction asks for" in warnings) is bool(options)


def test_history_stays_if_compaction_is_off(tmp_path: Path) -> None:
    with small_disk(tmp_path, size=128 * MIB) as disk:
        node = Kvd(disk / "node", "--auto-compaction=off", space_wait=0.5)
        with node.launched():
            node.wait_until_ready()
            with kvstore.connect(node.server, timeout=60) as store:
                first = store.put("k", "first").revision
                with pytest.raises(NoSpaceError, match="kvctl compact"):  # noqa: PT012
                    for _ in range(300):
                        store.put("k", DATA)
                assert store.get("k", revision=first).value == b"first"


def test_too_little_memory_is_refused(tmp_path: Path) -> None:
    node = Kvd(tmp_path)
    with limited_memory([node], size=64 * MIB):
        code, errors = node.run_to_exit()
    assert (code, "limited to 64 MiB, but a node needs 96 MiB" in errors) == (1, True), errors
