"""A node's hot keys in shared memory, as users of its host see them."""

import json
import os
import resource
import stat
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.reader import SegmentReader
from kvstore.hotcache.segments import open_reader
from kvstore.kvd.server.options import parse
from rpcgen_py.runtime.transport.client.connect import connect
from tests.kvstore.cluster import (
    KVD_WITHOUT_SYSV_IPC,
    SEGMENT,
    Cluster,
    Kvd,
    fetch,
    kvctl,
    python,
    within,
)
from tests.kvstore.hotcache.real_segments import SEMAPHORES_PER_SEGMENT, semaphores
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.service.calls import Calls, arguments
from tests.support.environment.ipc_packages import needs_sysv_ipc
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import require

pytestmark = pytest.mark.needs("hot keys")

SHARED = Path("/dev/shm")  # noqa: S108 (where Linux keeps shared memory; it is only read)
"""The directory that holds the segments. A segment's name is a slash followed by its file name."""

FILE_LIMIT = 6 << 20
"""A file size limit that a node's log stays below, but not its shared memory."""


def node_above_file_limit(directory: Path) -> Kvd:
    return Kvd(directory, f"--cache-size={7 << 20}", segment_size=5 << 20)


def node_properties(server: str) -> dict[str, str]:
    with connect(server, timeout=5.0) as connection:
        reply = Calls(kv.KV_V1, connection).KV_STATUS(arguments("KV_STATUS"))
    return {entry.name: entry.value for entry in reply.result.ok.properties}


def test_segment_is_readable_by_own_user(tmp_path: Path) -> None:
    socket = f"unix://{tmp_path}/socket"
    (port,) = free_ports(1)
    options = (f"--listen={socket}", f"--listen=localhost:{port}")
    with Kvd(tmp_path / "node", *options) as node:
        node.port = port
        name = node_properties(socket)["cache_segment"]
        assert node_properties(f"tcp://localhost:{port}")["cache_segment"] == name
        assert node_properties(socket)["cache_owner"] == str(os.geteuid())
        data_file, stats_file = SHARED / name[1:], SHARED / f"{name[1:]}-side"
        assert {stat.S_IMODE(file.stat().st_mode) for file in (data_file, stats_file)} == {0o600}
        assert data_file.stat().st_size <= 32 << 20
        reader = open_reader(name)
        with kvstore.connect(node.server) as store:
            store.put("k", "v")
            for _ in range(3):
                store.get("k")
            assert node.counters()["cache_entries"] == 0  # nobody has read the shared memory yet
            for _ in range(2):
                assert reader.read_serializable(cache_key_prefix(b"") + b"k") is None
                store.get("k")
        hit = reader.read_serializable(cache_key_prefix(b"") + b"k")
        reader.close()
        assert hit.item.value == b"v"
        assert semaphores(name) == SEMAPHORES_PER_SEGMENT
    assert semaphores(name) == 0
    assert not data_file.exists()
    assert not stats_file.exists()


@pytest.mark.core
def test_hits_are_never_stale_while_key_changes(tmp_path: Path) -> None:
    acknowledged = [0]
    values_hit: set[int] = set()
    is_done = False

    def write(store: kvstore.Store) -> None:
        while not is_done:
            store.put("k", str(acknowledged[-1] + 1))
            acknowledged.append(acknowledged[-1] + 1)

    def read_many(store: kvstore.CachedStore) -> bool:
        for _ in range(1000):
            oldest_allowed = acknowledged[-1]
            value = int(store.get("k").text)
            assert value >= oldest_allowed
            if not store.cache.reason:
                values_hit.add(value)
        return len(values_hit) >= 50 or writing.done()

    with (
        Kvd(tmp_path / "node") as node,
        kvstore.connect(node.server, timeout=60) as writer,
        kvstore.connect(node.server, timeout=60, local_cache=True) as reader,
        ThreadPoolExecutor(1) as pool,
    ):
        writer.put("k", "0")
        writing = pool.submit(write, writer)
        try:
            assert within(100, lambda: read_many(reader))
        finally:
            is_done = True
        writing.result()


@pytest.mark.core
def test_kvctl_explains_first_get_and_counts_hits(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node:
        node.ctl("put", "k", "v")
        sources: list[bytes] = []

        def count_hits_after_get() -> int:
            sources.append(
                kvctl("get", "k", "--consistency=lease", "-v", server=node.server).stderr
            )
            return sum(b"from the shared memory" in source for source in sources)

        assert within(60, lambda: count_hits_after_get() == 2)
        assert within(60, lambda: json.loads(node.ctl("cache", "-o", "json"))[0]["hits"] == 2)
    assert not any(b"etcd" in source or b"lease" in source for source in sources)


def test_slot_size_from_reason_shares_large_value(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node, kvstore.connect(node.server, local_cache=True) as store:
        store.put("fits", "x" * 4035)
        store.put("large", "x" * 4547)
        assert within(10, lambda: store.get("fits") and not store.cache.reason)
        store.get("large")
        reason = store.cache.reason
    assert reason.endswith("a slot of 4096 bytes; start kvd with --cache-slot-size=4609 or more")
    with (
        Kvd(tmp_path / "node", "--cache-slot-size=4609") as node,
        kvstore.connect(node.server, local_cache=True) as store,
    ):
        assert within(10, lambda: store.get("large").text == "x" * 4547 and store.cache.hits)
        assert store.cache.reason == ""


def test_local_cluster_takes_slot_size(tmp_path: Path) -> None:
    directory = f"--dir={tmp_path / 'cluster'}"
    options = ("-n1", f"--port={free_ports(1)[0]}", "--no-rpcbind", "--cache-slot-size=8000")
    try:
        result = kvctl("-o", "json", "cluster", "start", directory, *options)
        assert result.returncode == 0, result
        with kvstore.connect(json.loads(result.stdout)["servers"], local_cache=True) as store:
            store.put("large", "x" * 7500)
            assert within(10, lambda: store.get("large") and store.cache.hits)
        result = kvctl("cluster", "start", directory, "--no-rpcbind", "--cache-slot-size=9000")
        assert b"--cache-slot-size=9000 does not affect running nodes" in result.stderr
    finally:
        kvctl("cluster", "stop", directory)


def test_node_must_be_in_cache_group() -> None:
    program = (
        "import os; from kvstore.kvd.server.options import parse\n"
        "os.geteuid = lambda: 1; parse(['--cache-group=54321'])"
    )
    assert "the node's user is not in group '54321'" in python(program).stderr


def test_cache_group_may_read(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node", f"--cache-group={os.getegid()}") as node:
        name = node.properties()["cache_segment"][1:]
        modes = [stat.S_IMODE((SHARED / file).stat().st_mode) for file in (name, f"{name}-side")]
        assert modes == [0o640, 0o660]


def test_cache_group_follows_policy(tmp_path: Path) -> None:
    rules = (
        '[[allow]]\noperations = ["read"]\ngroups = [%d]\nkeys = ["%s"]\n'
        '[[allow]]\noperations = ["read", "write", "status"]\nfrom = ["127.0.0.0/8", "::1"]\n'
    )
    group = os.getegid()
    with (
        Kvd(tmp_path / "node", f"--cache-group={group}") as node,
        kvstore.connect(node.server) as store,
    ):
        store.put("one", "1")
        store.put("two", "2")
        before = None
        for shared_key, hidden_key in (("one", "two"), ("two", "one")):
            node.set_policy(rules % (group, shared_key))
            if before is not None:  # `set_policy` returns only after all keys are evicted
                assert before.read_serializable(cache_key_prefix(b"") + hidden_key.encode()) is None
                before.close()
            assert within(60, lambda: "cache_segment" in node.properties())
            reader = open_reader(node.properties()["cache_segment"])

            def is_shared(key: str, reader: SegmentReader = reader) -> bool:
                store.get(key)
                return reader.read_serializable(cache_key_prefix(b"") + key.encode()) is not None

            assert within(60, lambda shared_key=shared_key: is_shared(shared_key))
            assert not any(is_shared(hidden_key) for _ in range(20))
            before = reader
        before.close()


def test_node_without_cache(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node", "--cache-size=0") as node:
        status = node.status()
        assert not any("cache" in entry.name for entry in (*status.properties, *status.counters))
        with kvstore.connect(node.server) as store:
            store.put("k", "v")
            assert store.get("k") is not None


def test_failed_segment_logs_one_warning(tmp_path: Path) -> None:
    node = node_above_file_limit(tmp_path / "node")
    node.program = ["prlimit", f"--fsize={FILE_LIMIT}", *node.program]
    with node:
        assert "cache_segment" not in node.properties()
        assert kvctl("put", "k", "v", server=node.server).returncode == 0
        warnings = node.stop()
    assert warnings.count("\n") == 1, warnings
    assert "hot keys are not shared" in warnings
    assert "--cache-size" in warnings


@pytest.mark.parametrize(
    ("total", "expected"),
    [
        (1 << 20, 128 << 10),
        (64 << 20, 4 << 20),  # as in Docker
        (2 << 30, 32 << 20),
        (64 << 30, 32 << 20),
        (0, 32 << 20),  # a tmpfs without a limit
        (None, 32 << 20),  # no /dev/shm
    ],
)
def test_default_size_adapts_to_dev_shm(
    monkeypatch: pytest.MonkeyPatch, total: int | None, expected: int
) -> None:
    def statvfs(path: str) -> SimpleNamespace:
        if total is None:
            raise FileNotFoundError(path)
        return SimpleNamespace(f_frsize=4096, f_blocks=total // 4096)

    monkeypatch.setattr(os, "statvfs", statvfs)
    assert parse([]).config.cache_size == expected
    assert parse([f"--cache-size={1 << 30}"]).config.cache_size == 1 << 30
    assert parse(["--cache-size=0"]).config.cache_size == 0


def with_own_dev_shm(size: str) -> list[str]:
    """Return a command that runs its arguments with a /dev/shm of this size, or skip the test."""
    mount = f'mount -t tmpfs -o size={size} tmpfs /dev/shm && exec "$@"'
    require("namespaces")
    return ["unshare", "--mount", "--ipc", "sh", "-c", mount, "sh"]


@pytest.mark.parametrize(("size", "slots"), [("256k", 16), ("64m", 1008)])
def test_node_shares_keys_in_small_dev_shm(tmp_path: Path, size: str, slots: int) -> None:
    node = Kvd(tmp_path / "node")
    node.program = [*with_own_dev_shm(size), *node.program]
    with node:
        assert node.counters()["cache_slots"] == slots


def test_node_serves_with_full_dev_shm(tmp_path: Path) -> None:
    node = Kvd(tmp_path / "node")
    node.program = [*with_own_dev_shm("32k"), *node.program]
    with node:
        node.ctl("put", "k", "v")
        assert node.ctl("get", "k") == b"v\n"
        assert "hot keys are not shared" in node.stop()


# The last number is the maximum number of semaphore sets (proc(5)).
NO_SEMAPHORES = 'echo "250 32000 32 0" > /proc/sys/kernel/sem && exec "$@"'


@pytest.mark.deep
@needs_sysv_ipc
@pytest.mark.needs("namespaces")
def test_host_without_semaphores(
    tmp_path: Path,
) -> None:
    node = Kvd(tmp_path / "node")
    node.program = ["unshare", "--ipc", "sh", "-c", NO_SEMAPHORES, "sh", *node.program]
    with node:
        with kvstore.connect(node.server, local_cache=True) as store:
            store.put("k", "v")
            assert within(10, lambda: store.get("k").value == b"v" and store.cache.hits)
        assert b"kernel.sem" in kvctl("cache", server=node.server).stderr
        warnings = node.stop()
    assert warnings.count("\n") == 1, warnings
    assert "hot keys are shared without a semaphore" in warnings
    assert "kernel.sem" in warnings


def test_node_without_sysv_ipc(tmp_path: Path) -> None:
    node = Kvd(tmp_path / "node")
    node.program = [*KVD_WITHOUT_SYSV_IPC]
    with node:  # which fails if the node warns
        with kvstore.connect(node.server, local_cache=True) as store:
            store.put("k", "v")
            assert within(10, lambda: store.get("k").value == b"v" and store.cache.hits)
        result = kvctl("cache", "-o", "json", server=node.server)
    error = json.loads(result.stdout)[0]["semaphore_error"]
    assert "run: pip install sysv_ipc" in error
    assert (result.returncode, result.stderr.decode()) == (
        0,
        f"kvctl: {node.server}: no semaphore, so large values may miss more often: {error}\n",
    )


def test_cache_metrics(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Kvd(tmp_path / "node", f"--http-port={port}", f"--cache-size={1 << 20}") as node:
        with kvstore.connect(node.server, local_cache=True) as store:
            store.put("k", "v")
            for _ in range(2):
                store.get("k")
        lines = fetch(port, "/metrics")[1].splitlines()
    numbers = dict(line.split() for line in lines if line.startswith("kvd_cache_"))
    assert numbers["kvd_cache_fills_total"] == numbers["kvd_cache_entries"] == "1.0"
    assert 240 <= float(numbers["kvd_cache_slots"]) <= 256  # a slot has 4,096 bytes
    assert set(numbers) >= {f"kvd_cache_{name}_total" for name in ("hits", "misses", "evictions")}


def test_fallbacks_are_reported(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    with Kvd(tmp_path / "node", f"--http-port={port}") as node:
        with kvstore.connect(node.server, local_cache=True) as store:
            past = store.put("k", "v").revision
            store.get("k")  # finds the segment, which is still empty
            for _ in range(10):
                store.get("k", revision=past)
            min_fallbacks = store.cache.fallbacks
            assert min_fallbacks == 11  # the first get, and ten of a past revision
            assert within(60, lambda: node.counters()["cache_fallbacks"] >= min_fallbacks)
        lines = fetch(port, "/metrics")[1].splitlines()
        numbers = dict(line.split() for line in lines if line.startswith("kvd_cache_"))
        assert float(numbers["kvd_cache_fallbacks_total"]) >= min_fallbacks
        (cache_status,) = json.loads(kvctl("cache", "-o", "json", server=node.server).stdout)
        assert cache_status["fallbacks"] >= min_fallbacks


def segment_files(segment: str) -> set[str]:
    """Return the files of a segment."""
    return {path.name for path in SHARED.iterdir() if segment[1:] in path.name}


def cluster_files(segment: str) -> set[str]:
    """Return the files of all segments of the same cluster."""
    (cluster_id,) = SEGMENT.findall(segment)
    return {path.name for path in SHARED.iterdir() if cluster_id in path.name}


def remove(segment: str, part: str) -> None:
    """Remove shared memory objects by hand, as a user who cleans up might do.

    `part` is the suffix of the object's name, or "both".
    """
    for end in ("", "-side"):
        if part in {"both", end}:
            (SHARED / f"{segment[1:]}{end}").unlink()


@pytest.mark.parametrize("part", ["", "-side", "both"])
def test_removed_segment_is_replaced(tmp_path: Path, part: str) -> None:
    node = Kvd(tmp_path / "node")
    node.start()
    try:
        with kvstore.connect(node.server, local_cache=True) as store:

            def is_hot() -> bool:
                before = store.cache.hits
                item = store.get("k", consistency="lease")
                assert item.value == b"v"
                return store.cache.hits > before

            store.put("k", "v")
            assert within(60, is_hot)
            before = node.properties()["cache_segment"]
            for _ in range(1000):  # readers report their hits only periodically
                store.get("k", consistency="lease")
            assert within(60, lambda: node.counters()["cache_hits"])
            numbers = node.counters()
            remove(before, part)
            assert within(60, lambda: node.properties()["cache_segment"] != before)
            after = node.properties()["cache_segment"]
            assert within(60, is_hot)
            assert node.counters()["cache_repairs"] == numbers["cache_repairs"] + 1
            assert node.counters()["cache_hits"] >= numbers["cache_hits"]
    finally:
        warnings = node.stop()
    assert warnings.count("\n") == 1, warnings
    assert "was removed: hot keys are now shared at" in warnings
    assert not cluster_files(after)


@pytest.mark.deep
def test_segment_replacement_is_retried(tmp_path: Path) -> None:
    """Check that a node without shared memory keeps serving, and logs the loss and recovery."""
    with node_above_file_limit(tmp_path / "node") as node:
        before = node.properties()["cache_segment"]
        assert kvctl("put", "k", "v", server=node.server).returncode == 0
        old_limits = resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE)
        _, hard_limit = old_limits
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, (FILE_LIMIT, hard_limit))
        remove(before, "both")
        assert within(60, lambda: "cache_segment" not in node.properties())
        for _ in range(3):
            assert kvctl("get", "k", "--consistency=lease", server=node.server).stdout == b"v\n"
        assert "cache_repairs" in node.counters()
        resource.prlimit(node.process.pid, resource.RLIMIT_FSIZE, old_limits)
        assert within(60, lambda: "cache_segment" in node.properties())
        assert node.counters()["cache_repairs"] == 1
        warnings = node.stop()
    first, second = warnings.splitlines()
    assert "was removed: hot keys are not shared now" in first
    assert "was removed: hot keys are now shared at" in second
    assert not cluster_files(before)


@pytest.mark.parametrize("part", ["", "-side"])
def test_next_start_removes_partial_segment(tmp_path: Path, part: str) -> None:
    node = Kvd(tmp_path / "node")
    node.start()
    before = node.properties()["cache_segment"]
    node.kill()
    remove(before, part)
    with Kvd(tmp_path / "node", port=node.port):
        assert not segment_files(before)


def test_killed_test_cluster_leaves_no_segment(tmp_path: Path) -> None:
    with Cluster(tmp_path, count=1) as cluster:
        segment = cluster.nodes[1].properties()["cache_segment"]
        assert segment_files(segment)
    assert not segment_files(segment)
    assert not semaphores(segment)


@pytest.mark.parametrize("engine", ["raft", pytest.param("etcd", marks=pytest.mark.core(False))])
def test_status_page_lists_slowly_read_key(tmp_path: Path, engine: str) -> None:
    """Read only while the page takes no samples, which is when most slow reads happen."""
    (http_port,) = free_ports(1)
    option = f"--http-port={http_port}"
    with ExitStack() as stack:
        etcd = stack.enter_context(EtcdCluster(tmp_path)) if engine == "etcd" else None
        node = stack.enter_context(EtcdKvd(etcd, option) if etcd else Kvd(tmp_path, option))
        store = stack.enter_context(kvstore.connect(node.server, namespace="app", local_cache=True))
        store.put("unread", "")
        store.put("flag", "on")
        assert within(60, lambda: store.get("flag", max_age=60) and store.cache.hits)
        keys = json.loads(fetch(http_port, "/status.json")[1])["hot_keys"]["keys"]
    assert [(key["namespace"], key["key"], key["heat"]) for key in keys] == [("app", "flag", 0)]
