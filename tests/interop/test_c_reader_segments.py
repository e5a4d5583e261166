"""The C reader with a fake node, whose segment is stale, changing, damaged or forged."""

import os
import platform
import random
import shutil
import struct
import subprocess
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.hotcache import layout
from kvstore.hotcache.segments import boot_clock, segment_proof, stats_name
from tests.interop.c_reader import (
    FROM_NODE,
    GEOMETRY,
    CReader,
    FakeNode,
    c_reader,
    fake_node,
)
from tests.kvstore.hotcache.real_segments import memory_file
from tests.kvstore.kvctl.scripted_server import error, item
from tests.support.plugins.machine import NOBODY

pytestmark = pytest.mark.needs("hot keys")


@pytest.fixture
def node() -> Iterator[FakeNode]:
    with fake_node() as node:
        yield node


@pytest.fixture
def reader(driver: Path, node: FakeNode) -> Iterator[CReader]:
    with c_reader(driver, node.address) as reader:
        yield reader


def test_random_keys_and_values_hit(node: FakeNode, reader: CReader) -> None:
    rng = random.Random(1)  # noqa: S311 (test data)
    for _ in range(300):
        key = rng.randbytes(rng.randrange(1, GEOMETRY.room))
        value = rng.choice([None, rng.randbytes(rng.randrange(GEOMETRY.room - len(key)))])
        node.put(key, value)
        assert reader.get(key).value == reader.get(key).value == value
    node.writer.reader_stats.update()
    assert (node.writer.reader_stats.hits, node.server.calls["GET"]) == (600, [])
    assert node.writer.invalidate(b"\0" + key), "the node must know that the key was read"


MISSES: dict[str, Callable[[FakeNode], object]] = {
    "older than the maximum age": lambda node: node.set_age(6),
    "older": lambda node: node.writer.published.set_known_current_at(0),
    "not updating": lambda node: node.writer.published.set_alive(boot_clock()),
    "just changed": lambda node: node.writer.invalidate(b"\0k"),
    "changed": lambda node: node.writer.close_gate(),
    "not cached": lambda node: node.writer.clear(),
    "required revision": lambda node: node.writer.published.set_state((6, 0, 9, 2)),
}


@pytest.mark.parametrize("reason", MISSES)
def test_miss_passes_the_bounds_to_the_node(node: FakeNode, reader: CReader, reason: str) -> None:
    reader.run("require", 7)
    assert reader.get(b"k").is_hit
    node.set_age(0)
    MISSES[reason](node)
    result = reader.get(b"k", 5000)
    assert (result.value, result.is_hit) == (FROM_NODE, False)
    assert reason in result.miss_reason
    (header,) = (call.header for call in node.server.calls["GET"])
    assert (header.max_age_ms, header.min_revision) == (5000, 7)
    assert header.cluster_id == node.server.header.cluster_id


@pytest.mark.parametrize(
    ("engine", "age_ms", "is_hit"), [("", 1000, True), ("etcd", 1000, False), ("etcd", 100, True)]
)
def test_revision_of_etcd_counts_only_in_recent_segment(
    node: FakeNode, reader: CReader, engine: str, age_ms: int, is_hit: bool
) -> None:
    node.announce(engine=engine)
    start_time = boot_clock()
    reader.run("require", 7)
    known_at = (boot_clock() if is_hit else start_time) - age_ms * 1_000_000
    node.writer.published.set_known_current_at(known_at)
    assert reader.get(b"k").is_hit == is_hit


def test_age_of_zero_is_linearizable(node: FakeNode, reader: CReader) -> None:
    assert reader.get(b"k").is_hit
    assert reader.get(b"k", 0).value == FROM_NODE
    assert node.server.calls["GET"][0].header.consistency == kv.KV_LINEARIZABLE


@pytest.mark.parametrize("code", [kv.KV_STALE, kv.KV_FUTURE_REVISION])
def test_only_a_restore_lowers_the_revision(node: FakeNode, reader: CReader, code: int) -> None:
    node.server.script["GET"] = [error(code, "no"), item(b"k", FROM_NODE)]
    reader.run("require", 100)
    assert reader.get(b"k").value == FROM_NODE
    is_linearizable = node.server.calls["GET"][1].header.consistency == kv.KV_LINEARIZABLE
    assert is_linearizable == reader.get(b"k").is_hit == (code == kv.KV_FUTURE_REVISION)


@pytest.mark.parametrize("has_copy", [False, True])
@pytest.mark.parametrize("change", ["put", "gate", "eviction"])
@pytest.mark.parametrize("bound", ["age", "revision"])
def test_node_catches_up_before_each_load(
    node: FakeNode, reader: CReader, bound: str, change: str, has_copy: bool
) -> None:
    published, loads_left = node.writer.published, 0

    def catch_up(_index: int) -> None:
        nonlocal loads_left
        loads_left -= 1
        if loads_left:
            return
        if change == "gate":
            node.writer.close_gate()
        elif change == "put":
            node.put(b"k", b"new" * 9)
        else:
            node.writer.clear()
            node.put(b"x", b"another key")
        node.set_age(0)
        published.set_state((7, 0, 9, 2))

    reader.run("require", 7)
    for step in count(1):
        node.writer.clear()
        node.writer.open_gate()
        node.put(b"k", b"old" * 9)
        if has_copy:
            assert reader.get(b"k").is_hit
        if bound == "age":
            node.set_age(6)
        else:
            published.set_state((6, 0, 8, 2))
        loads_left = step
        result = reader.get(b"k", 5000, catch_up)
        assert result.value in {b"new" * 9, FROM_NODE}, step
        assert "damaged" not in result.miss_reason
        if loads_left > 0:
            break
    assert step > 5


@pytest.mark.deep
def test_random_damage_gives_no_wrong_value(node: FakeNode, reader: CReader) -> None:
    rng, memory = random.Random(2), node.segment.memory  # noqa: S311 (test data)
    assert reader.get(b"k").is_hit
    node.writer.clear()
    values = {b"%d" % i: rng.randbytes(10 * i) for i in range(GEOMETRY.slots)}
    for key, value in values.items():
        node.put(key, value)
    reader.run("require", 7)
    intact = memory.data[:]
    offsets = [i for i in range(0, len(intact), 4) if any(intact[i : i + 4])]
    hits = damaged = 0
    for _ in range(400):
        for offset in rng.sample(offsets, rng.choice([1, 3, 10, 50])):
            flipped = struct.unpack_from("I", intact, offset)[0] ^ 1 << rng.randrange(32)
            numbers = [0, 2**32 - 1, rng.randrange(200), rng.getrandbits(32), flipped]
            struct.pack_into("I", memory.data, offset, rng.choice(numbers))
        memory.stats[:] = rng.randbytes(len(memory.stats))
        for key, value in values.items():
            result = reader.get(key)
            assert result[:3] == (kv.KV_OK, value if result.is_hit else FROM_NODE, 5)
            hits += result.is_hit
            if "damaged" in result.miss_reason:
                damaged += 1
                (slot,) = struct.unpack_from("Q", memory.stats, layout.DAMAGED_SLOT * 8)
                assert slot == node.writer.slots[b"\0" + key] + 1
        memory.data[:] = intact
    assert min(hits, damaged) > 200


def test_absurd_header_with_a_valid_proof_is_safe(driver: Path, node: FakeNode) -> None:
    data, file = node.segment.memory.data, memory_file(node.segment.name).stat()
    intact = data[:]
    for index in range(5, 9):  # buckets, ways, slot bytes and prime
        (original,) = struct.unpack_from("Q", intact, index * 8)
        for number in (0, original * 2, original + 2**61, 2**64 - 1):
            struct.pack_into("Q", data, index * 8, number)
            node.announce(cache_proof=segment_proof(data[: layout.HEADER_BYTES], file))
            with c_reader(driver, node.address) as reader:
                assert reader.get(b"k").value in {b"v", FROM_NODE}
        data[:] = intact


if platform.machine() == "x86_64":  # we test ARM64 in QEMU, where the sanitizers don't work

    @pytest.mark.parametrize("words", [0, 1 << 29])
    def test_sanitizer_sees_overrun_of_mapping(driver: Path, node: FakeNode, words: int) -> None:
        command = [str(driver), node.address, "", "0", "100000"]
        lines = b"get 1000 6b\noverrun %d\n" % words
        process = subprocess.run(command, input=lines, capture_output=True, check=False)
        assert b"ERROR: AddressSanitizer" in process.stderr


@pytest.mark.parametrize(
    ("forgery", "reason"),
    [
        ("copy", "not the segment that it announced"),
        ("fifo", "not the segment that it announced"),
        ("link", "symbolic links"),
        ("missing", "--ipc=host"),
        ("writable", "untrusted user"),
        pytest.param("owner", "untrusted user", marks=pytest.mark.needs("other users")),
        ("short stats", "wrong size"),
        ("cluster", "segment of another node"),
        ("no cache", "--cache-size"),
    ],
)
def test_wrong_file_is_not_used(node: FakeNode, reader: CReader, forgery: str, reason: str) -> None:
    data, stats = memory_file(node.segment.name), memory_file(stats_name(node.segment.name))
    original = data.rename(f"{data}-original")
    try:
        match forgery:
            case "copy":
                shutil.copy(original, data)
            case "fifo":
                os.mkfifo(data, 0o600)
            case "link":
                data.symlink_to(original)
            case "writable":
                original.chmod(0o660)
            case "owner":
                os.chown(original, NOBODY, -1)
                os.chown(stats, NOBODY, -1)
            case "short stats":
                os.truncate(stats, layout.PAGE)
            case "cluster":
                node.server.header = replace(node.server.header, cluster_id=1)
            case "no cache":
                node.announce(cache_segment="")
        if not data.exists() and forgery != "missing":
            data.hardlink_to(original)
        result = reader.get(b"k")
    finally:
        data.unlink(missing_ok=True)
        os.chown(original.rename(data), os.geteuid(), -1)
        os.chown(stats, os.geteuid(), -1)
    assert result.value == FROM_NODE
    assert reason in result.miss_reason


def test_local_node_is_preferred_unless_cut_off(driver: Path, node: FakeNode) -> None:
    with fake_node() as remote, c_reader(driver, f"{remote.address},{node.address}") as reader:
        remote.announce(cache_segment="/sunrpc-kv-elsewhere")
        remote.server.header = node.server.header
        remote.server.script["GET"] = item(b"k", b"remote")
        assert reader.get(b"cold").value == FROM_NODE
        node.set_age(6)
        node.server.script["GET"] = error(kv.KV_STALE, "cut off")
        assert {reader.get(b"k", 5000).value for _ in range(10)} == {b"remote"}
        assert len(node.server.calls["GET"]) == 2
        node.server.script["GET"] = item(b"k", FROM_NODE)
        node.set_age(-2)  # as it would be two seconds later
        assert reader.get(b"cold").value == FROM_NODE
