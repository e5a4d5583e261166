"""Automatic maintenance on real nodes: consistency checks, compaction, disk space and memory."""

import json
import os
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore.errors import NoSpaceError
from tests.kvstore.cluster import (
    Cluster,
    Kvd,
    kvctl,
    limited_memory,
    resident_memory,
    small_disk,
    within,
)
from tests.kvstore.kvd.corrupting_node import CORRUPTED_KEY
from tests.support.processes.fork_server import FORKED_PYTHON

CORRUPTING_NODE = [FORKED_PYTHON, "-m", "tests.kvstore.kvd.corrupting_node"]


def alarms(node: Kvd) -> list[tuple[str, int]]:
    """Return the alarms that `kvctl status` shows, except those that a busy disk can raise."""
    result = kvctl("-o", "json", "status", server=node.server)
    assert result.returncode == 0, result
    (status,) = json.loads(result.stdout)
    shown = [(alarm["kind"], alarm["node_id"]) for alarm in status["alarms"]]
    return [(kind, node_id) for kind, node_id in shown if kind != "slow disk"]


# ---------------------------------------------------------------------- consistency checks


@pytest.mark.deep
def test_alarm_names_corrupt_node(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, audit_interval=1)  # seconds between comparisons of the nodes' data
    broken = cluster.nodes[2]
    *_, settings = broken.program
    broken.program = [*CORRUPTING_NODE, settings]
    with cluster:
        with kvstore.connect(cluster.servers) as store:
            for number in range(20):
                store.put(f"k{number}", "v")
        assert not within(4, lambda: alarms(cluster.nodes[1]))
        cluster.nodes[1].ctl("put", "--durable=all", CORRUPTED_KEY.decode(), "value")
        for node in cluster.nodes.values():
            assert within(60, lambda node=node: alarms(node) == [("corrupt", 2)])
        health = kvctl("health", server=cluster.nodes[1].server)
        assert (health.returncode, b"corrupt" in health.stdout) == (1, True)


# ---------------------------------------------------------------------- past revisions


@pytest.mark.deep
def test_automatic_compaction(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--auto-compaction=20") as cluster:
        node = cluster.nodes[1]
        with kvstore.connect(cluster.servers) as store:
            for number in range(50):
                store.put("k", str(number))

        def compacted_revision() -> int:
            return int(status(node)["compacted_revision"])

        assert within(60, lambda: compacted_revision() > 1)
        assert 20 <= int(status(node)["revision"]) - compacted_revision() <= 50
        assert kvctl("get", "k", "--rev=1", server=node.server).returncode != 0
        oldest_revision = int(status(node)["revision"]) - 19
        # The first put, at revision 2, wrote "0".
        assert node.ctl("get", "k", f"--rev={oldest_revision}") == b"%d\n" % (oldest_revision - 2)
        assert node.ctl("get", "k") == b"49\n"
        for kvd in cluster.nodes.values():
            # Fewer than 45 versions remain. Each has the key, and a value of up to two digits.
            assert within(60, lambda kvd=kvd: status(kvd)["data_bytes"] < 45 * 3)


def status(node: Kvd) -> dict[str, Any]:
    (node_status,) = json.loads(node.ctl("-o", "json", "status"))
    return node_status


# ---------------------------------------------------------------------- disk space


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path) as directory:
        yield directory


@pytest.fixture
def large_disk(tmp_path: Path) -> Iterator[Path]:
    with small_disk(tmp_path, size=48 << 20) as directory:
        yield directory


def free_bytes(disk: Path) -> int:
    free = os.statvfs(disk)
    return free.f_bavail * free.f_frsize


def fill(disk: Path, free: int) -> Path:
    """Fill a disk until `free` bytes are free; return the filler file."""
    file = disk / "others"
    file.write_bytes(bytes(free_bytes(disk) - free))
    return file


SEGMENT = 65536


def test_full_disk_raises_alarm(disk: Path) -> None:
    with Kvd(disk / "node", segment_size=SEGMENT) as node:
        node.ctl("put", "k", "v" * 20_000)
        node.ctl("put", "k2", "v")
        filler = fill(disk, free=SEGMENT + 8192)  # enough for deletes, but not for puts
        assert within(60, lambda: alarms(node) == [("no space", 1)])
        result = kvctl("put", "k", "w", server=node.server)
        assert result.returncode != 0
        assert re.search(rb"disk is full: .*; nothing was changed", result.stderr)
        assert node.ctl("get", "k2") == b"v\n"
        assert node.ctl("del", "k2") == b"1\n"
        filler.unlink()
        assert within(60, lambda: kvctl("put", "k", "w", server=node.server).returncode == 0)
        assert within(60, lambda: alarms(node) == [])


@pytest.mark.deep
def test_deletes_free_full_disk(disk: Path) -> None:
    with Kvd(disk / "node", segment_size=SEGMENT) as node:
        for number in range(100):
            put = kvctl("put", f"k/{number}", "v" * 20_000, server=node.server)
            # The disk may have space again as soon as a snapshot has replaced the log.
            if put.returncode and within(2, lambda: alarms(node) == [("no space", 1)]):
                break
        else:
            pytest.fail("the disk stored twice its size")
        assert b"disk is full" in put.stderr
        node.ctl("del", "--prefix", "k/1")
        assert within(60, lambda: kvctl("put", "k", "w", server=node.server).returncode == 0)
        assert within(60, lambda: alarms(node) == [])
        node.stop()
        node.start()
        assert node.ctl("get", "k") == b"w\n"


@pytest.mark.deep
def test_fast_writes_leave_room_for_deletes(large_disk: Path) -> None:
    """Write several times the size of the reserve in the 250 ms between two free-space checks."""
    value = bytes(500_000)

    def put_until_refused(server: str, name: int) -> int:
        with kvstore.connect(server, timeout=30.0) as store:
            for number in range(1000):
                try:
                    store.put(f"{name}/{number}", value)
                except NoSpaceError:
                    return number
        return pytest.fail("the disk stored more than its size")

    with Kvd(large_disk / "node", segment_size=1048576) as node:
        counts: list[int] = []

        def is_full(attempt: int) -> bool:
            names = range(8 * attempt, 8 * attempt + 8)
            with ThreadPoolExecutor(8) as clients:
                counts.extend(clients.map(put_until_refused, [node.server] * 8, names))
            # An empty disk accepts many values at once. After deletes, space is freed gradually.
            assert sum(counts) > 10
            assert free_bytes(large_disk) > 1 << 20
            # The disk is not full yet if a snapshot replaces the log and frees some space.
            return within(2, lambda: alarms(node) == [("no space", 1)])

        for _ in range(2):
            assert any(map(is_full, range(10)))
            node.ctl("del", "--all")
            assert within(60, lambda: kvctl("put", "k", "w", server=node.server).returncode == 0)
            assert within(60, lambda: alarms(node) == [])


def test_deletes_make_room_for_large_values(disk: Path) -> None:
    with Kvd(disk / "node", segment_size=SEGMENT) as node:
        with kvstore.connect(node.server) as store:

            def try_put(key: str, size: int) -> bool:
                try:
                    store.put(key, bytes(size))
                except NoSpaceError:
                    return False
                return True

            assert not all(try_put(f"k{number}", 20_000) for number in range(100))
            assert store.delete(all=True).deleted > 5
            assert within(60, lambda: try_put("k", 40_000))
        assert within(60, lambda: alarms(node) == [])


@pytest.mark.deep
def test_deletes_work_without_free_space(disk: Path) -> None:
    with Kvd(disk / "node", segment_size=SEGMENT) as node:
        for number in range(20):
            node.ctl("put", f"k{number}", "v")
        filler = fill(disk, free=0)
        assert within(60, lambda: alarms(node) == [("no space", 1)])
        for number in range(20):
            node.ctl("del", f"k{number}")
        result = kvctl("put", "k", "w", server=node.server)
        assert re.search(rb"disk is full: .*; nothing was changed", result.stderr)
        node.stop()
        node.start()  # a single node elects itself
        assert node.ctl("get", "--prefix", "k", "--keys-only") == b""
        filler.unlink()
        assert within(60, lambda: kvctl("put", "k", "w", server=node.server).returncode == 0)


@pytest.mark.deep
def test_other_nodes_show_follower_alarm(tmp_path: Path, disk: Path) -> None:
    cluster = Cluster(tmp_path, segment_size=SEGMENT)
    full = cluster.nodes[2]
    full.directory = disk / "node-2"
    with cluster:
        cluster.nodes[1].ctl("put", "--durable=all", "k", "v")
        cluster.nodes[1].ctl("move-leader", "1")
        filler = fill(disk, free=4096)
        for node in cluster.nodes.values():
            if node is not full:
                assert within(60, lambda node=node: alarms(node) == [("no space", 2)])
        cluster.nodes[1].ctl("put", "k", "while one is full")
        filler.unlink()
        for node in cluster.nodes.values():
            assert within(60, lambda node=node: alarms(node) == [])
        assert full.ctl("get", "k") == b"while one is full\n"


# ---------------------------------------------------------------------- memory


@pytest.mark.deep
def test_writes_are_rejected_when_memory_is_full(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, "--cache-size=0")
    nodes = cluster.nodes.values()
    with limited_memory(nodes, size=150 << 20), cluster:
        with kvstore.connect(cluster.servers, timeout=30.0) as store:
            store.put("k", "v")
            numbers = count()

            def fill() -> None:
                while True:
                    store.put(f"large/{next(numbers)}", os.urandom(1_000_000))

            def is_full() -> bool:
                # The alarm may clear again if the node frees some memory.
                with pytest.raises(NoSpaceError, match=r"memory is full: .*; nothing was changed"):
                    fill()
                if ("no space", cluster.leader()) not in alarms(cluster.nodes[1]):
                    return False
                health = kvctl("health", server=cluster.nodes[1].server)
                return (health.returncode, b"no space" in health.stdout) == (1, True)

            assert within(60, is_full)
            assert cluster.nodes[1].ctl("get", "k") == b"v\n"
            # The data must still fit in memory after a restart.
            for node in nodes:
                node.kill()
            cluster.start(*cluster.nodes)
            assert store.delete(prefix="large/").deleted > 5
            cluster.nodes[1].ctl("compact", str(store.put("k", "w").revision))
        assert within(60, lambda: alarms(cluster.nodes[1]) == [])
        assert all(node.process.poll() is None for node in nodes)


VALUE_SIZE = 100_000
VALUE_COUNT = 800


@pytest.mark.deep
def test_deletes_free_memory(tmp_path: Path) -> None:
    """Interleave small and large values, so that trimming the top of the heap is not enough."""
    with (
        Kvd(tmp_path, "--auto-compaction=10", "--cache-size=0") as node,
        kvstore.connect(node.server, timeout=30) as store,
    ):
        for number in range(VALUE_COUNT):
            store.put(f"large/{number}", os.urandom(VALUE_SIZE))
            store.put(f"small/{number}", bytes(1000))
        full = resident_memory(node.process.pid)
        assert full > VALUE_SIZE * VALUE_COUNT
        store.delete(prefix="large/")
        for _ in range(20):
            store.put("more", "x")  # advance the revision until the delete is compacted
        assert within(
            60, lambda: resident_memory(node.process.pid) < full - VALUE_SIZE * VALUE_COUNT * 3 // 4
        )
