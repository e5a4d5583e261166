"""Hot keys while their node runs but its cluster is down, on both engines and for every reader."""

import json
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.hotcache.reader import SegmentReader
from kvstore.kvd.cache_writer.key_publisher import ALIVE_NS
from tests.interop.c_reader import c_reader
from tests.kvstore.client.both_clients import LIBRARIES
from tests.kvstore.cluster import Cluster, Kvd, run_in_threads, within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd

pytestmark = [pytest.mark.needs("hot keys"), pytest.mark.deep]

TIMEOUT = 60.0
HOUR = 3600.0
QUICK_START = "--heartbeat-interval=10", "--election-timeout=100"


class PythonReader:
    """A store with `local_cache`."""

    def __init__(self, stack: ExitStack, servers: str, library: str) -> None:
        connect = stack.enter_context(LIBRARIES[library]())
        self.store = stack.enter_context(connect(servers, local_cache=True, timeout=TIMEOUT / 2))

    def put(self, key: str, value: bytes, _writer: kvstore.Store) -> int:
        return int(self.store.put(key, value).revision)

    def get(self, key: str, max_age: float = HOUR) -> tuple[bytes | None, bool]:
        """Return the value, or None if no node could answer, and whether it was a hit."""
        hits = self.store.cache.hits
        try:
            item = self.store.get(key, max_age=max_age, timeout=None if max_age == HOUR else 0.3)
        except TimeoutError:
            return None, False
        return item.value, self.store.cache.hits > hits


class ReaderInC:
    """The C reader, whose application writes over another connection."""

    def __init__(self, stack: ExitStack, servers: str, driver: Path, timeout_ms: int) -> None:
        self._reader = stack.enter_context(c_reader(driver, servers, timeout_ms=timeout_ms))

    def put(self, key: str, value: bytes, writer: kvstore.Store) -> int:
        self._reader.run("require", revision := writer.put(key, value).revision)
        return revision

    def get(self, key: str, max_age: float = HOUR) -> tuple[bytes | None, bool]:
        result = self._reader.get(key.encode(), int(max_age * 1000))
        assert result.code in {kv.KV_OK, kv.KV_UNAVAILABLE}, result
        return result.value, result.is_hit


Reader = PythonReader | ReaderInC


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def start_readers(stack: ExitStack, servers: str, driver: Path, c_timeout_ms: int) -> list[Reader]:
    in_python = [PythonReader(stack, servers, library) for library in LIBRARIES]
    return [*in_python, ReaderInC(stack, servers, driver, c_timeout_ms)]


def wait_for_hit(reader: Reader, key: str, value: bytes) -> None:
    assert within(TIMEOUT, lambda: reader.get(key) == (value, True)), reader


def on_etcd(
    fault: Callable[[EtcdCluster, int], None], members: int, stack: ExitStack, directory: Path
) -> tuple[Kvd, Callable[[], object]]:
    flags = QUICK_START if members == 1 else ()  # or a busy machine would cause elections
    etcd = stack.enter_context(EtcdCluster(directory, *flags, members=members))
    node = stack.enter_context(EtcdKvd(etcd).launched())
    node.wait_until_ready()
    return node, partial(fault, etcd, members - 1)


def on_cluster(stack: ExitStack, directory: Path) -> tuple[Kvd, Callable[[], object]]:
    cluster = stack.enter_context(Cluster(directory, count=2))
    return cluster.nodes[cluster.followers()[0]], cluster.nodes[cluster.leader()].kill


OUTAGES: dict[str, Any] = {
    "no quorum": on_cluster,
    "etcd is killed": partial(on_etcd, EtcdCluster.kill, 1),
    "etcd is frozen": partial(on_etcd, EtcdCluster.freeze, 1),
    "etcd has no quorum": partial(on_etcd, EtcdCluster.kill, 2),
}


@pytest.mark.parametrize("outage", OUTAGES)
def test_hot_key_is_readable_within_max_age(
    outage: str, stack: ExitStack, driver: Path, tmp_path: Path
) -> None:
    node, start_outage = OUTAGES[outage](stack, tmp_path)
    writer = stack.enter_context(kvstore.connect(node.server, timeout=TIMEOUT))
    readers = start_readers(stack, node.server, driver, c_timeout_ms=1000)
    for reader in readers:
        reader.put("flag", b"on", writer)
    write_time = time.monotonic() + 0.1  # to allow for the drift that clients expect of clocks
    for reader in readers:
        wait_for_hit(reader, "flag", b"on")
    first = readers[0]
    assert isinstance(first, PythonReader)

    def is_confirmed_since_writes() -> bool:
        now = time.monotonic()
        return first.get("flag")[1] and now - (first.store.cache.age or HOUR) > write_time

    assert within(TIMEOUT, is_confirmed_since_writes)
    start_outage()
    start_time = time.monotonic()

    def has_node_noticed() -> bool:
        # If the machine stalls the node, its memory is not used until it continues.
        for reader in readers:
            assert within(1, lambda reader=reader: reader.get("flag") == (b"on", True)), reader  # type: ignore[misc]
        time.sleep(0.2)
        return time.monotonic() - start_time > 1.5 * ALIVE_NS / 1e9 and not node.status().leader.id

    assert within(TIMEOUT, has_node_noticed)
    with pytest.raises(kvstore.KvError):  # a failed write must not cost a store its hits
        first.store.put("other", "x", timeout=0.5)
    readers += start_readers(stack, node.server, driver, c_timeout_ms=1000)

    def check(reader: Reader) -> None:
        assert reader.get("flag")[0] == b"on"
        assert reader.get("flag", max_age=2) == (None, False)
        wait_for_hit(reader, "flag", b"on")

    run_in_threads(*(partial(check, reader) for reader in readers))
    item = writer.get("flag", max_age=HOUR)  # it has written, and has no `local_cache`
    assert item is not None
    assert item.value == b"on"
    assert node.ctl("get", "flag", "--max-age=1h") == b"on\n"


def restore(etcd: EtcdCluster, directory: Path) -> EtcdCluster:
    """Return a cluster with the same id at other ports, restored from a new snapshot."""
    directory.mkdir()
    (member,) = json.loads(etcd.ctl("member", "list", "-w", "json"))["members"]
    (url,) = member["peerURLs"]
    etcd.ctl("snapshot", "save", snapshot := str(directory / "snapshot"))
    peers = "--name=m0", f"--initial-cluster=m0={url}", f"--initial-advertise-peer-urls={url}"
    etcd.ctl("snapshot", "restore", snapshot, f"--data-dir={directory}/m0", *peers)
    return EtcdCluster(directory, *QUICK_START)


def test_own_write_is_seen_after_etcd_is_restored(
    stack: ExitStack, driver: Path, tmp_path: Path
) -> None:
    """The readers write through another node, while theirs still has the higher, lost revisions."""
    etcd = stack.enter_context(EtcdCluster(tmp_path, *QUICK_START))
    restored = stack.enter_context(restore(etcd, tmp_path / "restored"))
    local, remote = EtcdKvd(etcd), EtcdKvd(restored, "--cache-size=0")
    for node in (local, remote):
        stack.enter_context(node.launched()).wait_until_ready()
    servers = f"{remote.server},{local.server}"
    writer = stack.enter_context(kvstore.connect(remote.server, timeout=TIMEOUT))
    readers = dict(zip("abc", start_readers(stack, servers, driver, 20_000), strict=True))
    old = PythonReader(stack, local.server, "sync")
    plain = stack.enter_context(kvstore.connect(f"{local.server},{remote.server}", timeout=TIMEOUT))
    lost_revision = max(old.put(key, b"lost", writer) for key in "abcd" * 10)
    for key in "abcd":
        wait_for_hit(old, key, b"lost")
    for key, reader in readers.items():
        wait_for_hit(reader, key, b"lost")

    etcd.freeze(0)  # the node takes seconds to notice this
    time.sleep(SegmentReader.MIN_RESTORE_NS / 1e9)  # the restore itself was done in advance

    def check(key: str, reader: Reader) -> None:
        assert reader.put(key, b"new", writer) < lost_revision
        assert reader.get(key) == (b"new", False)
        assert within(TIMEOUT, lambda: not local.status().leader.id)
        assert reader.get(key) == (b"new", False)

    def check_call() -> None:
        """Pass a write's revision to the node, as stores without `local_cache` do."""
        revision = writer.put("d", "new").revision
        assert plain.get("d", max_age=HOUR, min_revision=revision).value == b"new"
        plain.put("d", "new")

    run_in_threads(check_call, *(partial(check, *pair) for pair in readers.items()))
    assert old.get("a") == (b"lost", True)  # within max_age, and none of its own writes is newer

    for cluster in (etcd, restored):
        cluster.kill(0)
    time.sleep(1)  # after which a store asks for its own write by age, instead of by revision
    with pytest.raises(kvstore.KvError):
        plain.get("d", max_age=HOUR, timeout=1)
    shutil.rmtree(tmp_path / "m0")
    (tmp_path / "restored/m0").rename(tmp_path / "m0")
    etcd.restart(0)
    for key, reader in (*readers.items(), ("d", old)):  # also with a revision that was lost
        wait_for_hit(reader, key, b"new")
