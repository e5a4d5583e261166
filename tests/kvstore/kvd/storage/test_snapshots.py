"""Snapshots on a faulty disk: crashes, failed syncs, a full disk, and damage to stored files."""

import errno
import os
import sys
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path
from zlib import crc32

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.errors import (
    CorruptionError,
    DiskFullError,
    UnsupportedFormatError,
    WrongOwnerError,
)
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import (
    MAX_BLOCK,
    MAX_HEADER,
    SYNC_SIZE,
    ReceivedSnapshotFile,
    SnapshotStore,
    SnapshotWriter,
    snapshot_name,
)
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.kvd.storage.faulty_disk import Crash, Fault, FaultyDisk, fail_at_each_call
from tests.kvstore.kvd.storage.reference_log import OWNER
from tests.kvstore.kvd.storage.snapshot_stores import DIRECTORY, MEMBERS, open_store

pytestmark = pytest.mark.core

Content = tuple[raft.snapshot_metadata, tuple[bytes, ...]] | None


def point_at(index: int, term: int = 7) -> raft.snapshot_metadata:
    """Return a snapshot's metadata: its position in the log, and the members."""
    return raft.snapshot_metadata(index, term, MEMBERS)


def read_newest(store: SnapshotStore) -> Content:
    newest = store.newest()
    return None if newest is None else (newest.point, tuple(newest.pieces()))


def write_snapshot(store: SnapshotStore, index: int, pieces: Sequence[bytes]) -> None:
    writer = store.create(point_at(index))
    for piece in pieces:
        writer.write(piece)
    writer.finish()


def snapshot_bytes(index: int, pieces: Sequence[bytes]) -> bytes:
    """Return the content of a snapshot's file."""
    disk = FaultyDisk(0)
    write_snapshot(open_store(disk), index, pieces)
    (content,) = disk.files().values()
    return content


FIRST = (b"a" * 700, b"", b"b", bytes(900))
SECOND = (b"second" * 300,)
THIRD: tuple[bytes, ...] = (bytes(600), b"third" * 200)
THIRD_BYTES = snapshot_bytes(30, THIRD)
THIRD_PATH = DIRECTORY / snapshot_name(point_at(30))


def without_empty(*pieces: bytes) -> tuple[bytes, ...]:
    return tuple(piece for piece in pieces if piece)


def run_scenario(disk: FaultyDisk, possible: list[Content]) -> None:
    """Write two snapshots and receive a third.

    After a crash, the newest snapshot must be one of `possible`.
    """
    store = open_store(disk)
    steps: list[tuple[Content, Callable[[], None]]] = [
        ((point_at(10), without_empty(*FIRST)), lambda: write_snapshot(store, 10, FIRST)),
        ((point_at(20), without_empty(*SECOND)), lambda: write_snapshot(store, 20, SECOND)),
        ((point_at(20), without_empty(*SECOND)), store.remove_old),
        ((point_at(30), without_empty(*THIRD)), lambda: receive(store, 30, THIRD_BYTES)),
        ((point_at(30), without_empty(*THIRD)), store.remove_old),
    ]
    for expected, act in steps:
        possible.append(expected)
        act()
        del possible[:-1]


def receive(store: SnapshotStore, index: int, data: bytes, size: int = 500) -> None:
    pieces: list[bytes] = []
    receiver = store.receive(point_at(index), len(data), pieces.append)
    while receiver.offset < len(data):
        write_and_check(receiver, data[receiver.offset : receiver.offset + size])
    receiver.finish()
    assert pieces == list(store.get(point_at(index)).pieces())


def write_and_check(receiver: ReceivedSnapshotFile, data: bytes) -> None:
    receiver.write(receiver.offset, data)
    receiver.check(data)


def check_recovery(disk: FaultyDisk, possible: list[Content]) -> None:
    """Check that a new process reads one of the `possible` snapshots, and can write another."""
    store = open_store(disk)
    snapshot = read_newest(store)
    assert snapshot in possible
    assert not [path for path in disk.files() if path.suffix != ".snapshot"]
    if disk.random.random() < 0.5:
        disk.lose_power()
        store = open_store(disk)
        assert read_newest(store) == snapshot
    write_snapshot(store, 40, (b"next",))
    store.remove_old()
    disk.lose_power()
    assert read_newest(open_store(disk)) == (point_at(40), (b"next",))
    assert len(disk.files()) == 1
    assert disk.open_files == 0


def test_scenario_without_faults() -> None:
    disk, possible = FaultyDisk(0), [None]
    assert read_newest(open_store(disk)) is None
    run_scenario(disk, possible)
    assert [read_newest(open_store(disk))] == possible
    check_recovery(disk, possible)


@pytest.mark.parametrize("end", [FaultyDisk.kill, FaultyDisk.lose_power])
@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize(
    ("fault", "error", "min_steps"),
    [
        pytest.param("crash_in", Crash, 40, marks=pytest.mark.core(False)),
        ("sync_fails_in", OSError, 9),
    ],
    ids=["crash", "failing sync"],
)
def test_failure_of_any_call(
    end: Callable[[FaultyDisk], None],
    seed: int,
    fault: Fault,
    error: type[Exception],
    min_steps: int,
) -> None:
    steps = fail_at_each_call(
        run_scenario, None, check_recovery, fault=fault, error=error, end=end, seed=seed
    )
    assert steps > min_steps, "the scenario used the disk too rarely"


@pytest.mark.parametrize("is_received", [False, True])
def test_full_disk_is_cleaned_up(*, is_received: bool) -> None:
    failures = 0
    for free_bytes in range(0, len(THIRD_BYTES) + 100, 50):
        disk = FaultyDisk(seed=free_bytes)
        store = open_store(disk)
        write_snapshot(store, 10, FIRST)
        used = disk.used
        disk.capacity = used + free_bytes
        is_done = try_third_snapshot(store, receive=is_received)
        assert is_done is (free_bytes >= len(THIRD_BYTES))
        assert is_done or disk.used == used
        failures += not is_done
        disk.capacity = None
        disk.lose_power()
        assert read_newest(open_store(disk)) == (
            (point_at(30), THIRD) if is_done else (point_at(10), without_empty(*FIRST))
        )
    assert failures > 20


def ignore_piece(_: bytes) -> None:
    """Do nothing with a received piece."""


def try_third_snapshot(store: SnapshotStore, *, receive: bool) -> bool:
    """Write or receive the third snapshot. Return False if there is no space for it."""
    file: SnapshotWriter | ReceivedSnapshotFile | None = None
    try:
        if receive:
            file = receiver = store.receive(point_at(30), len(THIRD_BYTES), ignore_piece)
            _write_and_finish(receiver, THIRD_BYTES)
        else:
            file = writer = store.create(point_at(30))
            for piece in THIRD:
                writer.write(piece)
            writer.finish()
    except DiskFullError:
        if file is not None:
            file.abort()
        return False
    return True


@pytest.mark.parametrize("seed", range(4))
def test_finished_snapshot_survives_power_loss(seed: int) -> None:
    disk = FaultyDisk(seed)
    receive(open_store(disk), 30, THIRD_BYTES)
    disk.lose_power()
    assert read_newest(open_store(disk)) == (point_at(30), THIRD)
    write_snapshot(open_store(disk), 40, SECOND)
    disk.lose_power()
    assert read_newest(open_store(disk)) == (point_at(40), SECOND)


def test_newest_and_retained_snapshots_are_kept() -> None:
    disk = FaultyDisk(1)
    store = open_store(disk)
    for index in (0x100, 9, 0x10, 0x20):
        write_snapshot(store, index, SECOND)
    store.remove_old(retained=[point_at(0x10)])
    assert store.newest().point == point_at(0x100)
    assert {path.name for path in disk.files()} == {
        snapshot_name(point_at(index)) for index in (0x10, 0x100)
    }


def test_damaged_block_is_not_sent() -> None:
    disk = FaultyDisk(1)
    disk.put(THIRD_PATH, THIRD_BYTES.replace(b"third", b"thirD", 1))
    file = open_store(disk).newest().open()
    start = THIRD_BYTES.index(THIRD[1]) - 8  # each block has a header of 8 bytes
    assert file.read(0, start) == THIRD_BYTES[:start]
    for _ in range(2):
        with pytest.raises(CorruptionError):
            file.read(start, 1)


def test_aborted_snapshot_leaves_no_file() -> None:
    disk = FaultyDisk(1)
    store = open_store(disk)
    writer = store.create(point_at(5))
    writer.write(b"x" * 100)
    writer.abort()
    receiver = store.receive(point_at(6), 1000, ignore_piece)
    receiver.write(0, b"y" * 100)
    receiver.abort()
    assert not disk.files()
    assert disk.open_files == 0


def test_leftover_of_unfinished_snapshot_is_replaced() -> None:
    store = open_store(FaultyDisk(1))
    store.create(point_at(5)).write(b"x" * 5000)
    write_snapshot(store, 20, SECOND)
    assert read_newest(store) == (point_at(20), SECOND)


def test_received_blocks_are_checked_without_reading_the_file() -> None:
    disk = FaultyDisk(1)
    pieces: list[bytes] = []
    receiver = open_store(disk).receive(point_at(30), len(THIRD_BYTES), pieces.append)
    (path,) = disk.files()
    disk.make_unreadable(path)
    for offset in range(0, len(THIRD_BYTES), 100):
        write_and_check(receiver, THIRD_BYTES[offset : offset + 100])
    assert tuple(pieces) == THIRD
    receiver.abort()


def test_snapshot_is_intact_after_early_writeback(tmp_path: Path) -> None:
    pieces = [bytes([i]) * MAX_BLOCK for i in range(1 + SYNC_SIZE // MAX_BLOCK)]
    store = open_store(OsVfs(), tmp_path / "snapshots")
    write_snapshot(store, 30, pieces)
    newest = store.newest()
    assert all(map(bytes.__eq__, newest.pieces(), pieces, strict=True))
    assert newest.size > SYNC_SIZE


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux starts to write early")
def test_snapshot_is_written_without_early_writeback(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[tuple[int, ...]] = []

    def fail(*arguments: int) -> None:
        calls.append(arguments)
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr(os, "posix_fadvise", fail)
    store = open_store(OsVfs(), tmp_path / "snapshots")
    write_snapshot(store, 30, [bytes(MAX_BLOCK)])
    assert read_newest(store) == (point_at(30), (bytes(MAX_BLOCK),))
    assert calls


def test_long_snapshot_is_checked_while_it_arrives() -> None:
    content = (b"a" * MAX_HEADER, b"b" * 9000, b"c" * 9000)
    data, pieces = snapshot_bytes(30, content), []
    receiver = open_store(FaultyDisk(1)).receive(point_at(30), len(data), pieces.append)
    for offset in range(0, len(data) - 1, 1000):
        write_and_check(receiver, data[offset : min(offset + 1000, len(data) - 1)])
    assert tuple(pieces) == content
    with pytest.raises(ValueError, match="received only"):
        receiver.finish()
    _write_and_finish(receiver, data[-1:])


def test_bytes_out_of_order_are_rejected() -> None:
    store = open_store(FaultyDisk(1))
    receiver = store.receive(point_at(30), len(THIRD_BYTES), ignore_piece)
    write_and_check(receiver, THIRD_BYTES[:100])
    for offset, data in [
        (0, THIRD_BYTES[:100]),
        (200, THIRD_BYTES[200:300]),
        (100, THIRD_BYTES[100:] + b"x"),
    ]:
        with pytest.raises(ValueError, match="received 100 of"):
            receiver.write(offset, data)
    with pytest.raises(ValueError, match="100 of"):
        receiver.finish()
    write_and_check(receiver, THIRD_BYTES[100:])
    receiver.finish()
    assert read_newest(store) == (point_at(30), THIRD)


def test_snapshot_with_other_content_is_rejected() -> None:
    disk = FaultyDisk(1)
    store = open_store(disk)
    write_snapshot(store, 10, FIRST)
    for index, data in [
        (31, THIRD_BYTES),
        (30, THIRD_BYTES[:-1] + b"\1"),
        (30, THIRD_BYTES + bytes(4)),
        (30, b""),
    ]:
        receiver = store.receive(point_at(index), len(data), ignore_piece)
        with pytest.raises(CorruptionError):
            _write_and_finish(receiver, data)
        receiver.abort()
        assert read_newest(store) == (point_at(10), without_empty(*FIRST))
    other_store = SnapshotStore(disk, DIRECTORY, LogOwner(5, OWNER.node_id))
    with pytest.raises(WrongOwnerError):
        other_store.receive(point_at(30), len(THIRD_BYTES), ignore_piece).check(THIRD_BYTES)


@pytest.mark.parametrize("length", [0, MAX_BLOCK + 1, 0xFFFFFFFF])
def test_damaged_length_is_detected_before_rest_arrives(length: int) -> None:
    start = THIRD_BYTES.index(THIRD[0]) - 8  # the first block has a header of 8 bytes
    receiver = open_store(FaultyDisk(1)).receive(point_at(30), 1 << 40, ignore_piece)
    receiver.check(THIRD_BYTES[:start] + length.to_bytes(4, "big") + bytes(12))
    with pytest.raises(CorruptionError):
        receiver.check(bytes(MAX_HEADER))
    receiver.abort()


def _write_and_finish(receiver: ReceivedSnapshotFile, data: bytes) -> None:
    write_and_check(receiver, data)
    receiver.finish()


@pytest.mark.core(False)
@pytest.mark.parametrize("mask", [0x01, 0xFF])
def test_changed_byte_is_detected(mask: int) -> None:
    for offset in range(len(THIRD_BYTES)):
        disk = FaultyDisk(1)
        changed = bytearray(THIRD_BYTES)
        changed[offset] ^= mask
        disk.put(THIRD_PATH, bytes(changed))
        with pytest.raises(CorruptionError) as error_info:
            read_newest(open_store(disk))
        assert str(THIRD_PATH) in str(error_info.value)
        assert error_info.value.offset <= offset
        assert disk.open_files == 0


def test_truncated_snapshot_is_rejected() -> None:
    for end in range(len(THIRD_BYTES)):
        disk = FaultyDisk(1)
        disk.put(THIRD_PATH, THIRD_BYTES[:end])
        with pytest.raises(CorruptionError):
            read_newest(open_store(disk))


def test_wrong_sequence_of_blocks_is_rejected() -> None:
    """Each block is valid, but their sequence is not."""
    pieces = [bytes([65 + i]) * 50 for i in range(4)]
    data = snapshot_bytes(30, pieces)
    starts = [data.index(piece) - 8 for piece in pieces]  # each block has a header of 8 bytes
    blocks_end = starts[-1] + 8 + 50
    header_bytes, end = data[: starts[0]], data[blocks_end:]
    blocks = [data[low:high] for low, high in pairwise([*starts, blocks_end])]
    for order in ([1, 0, 2, 3], [0, 1, 3], [0, 1, 1, 2, 3], [], [0, 1, 2]):
        disk = FaultyDisk(1)
        disk.put(THIRD_PATH, header_bytes + b"".join(blocks[i] for i in order) + end)
        with pytest.raises(CorruptionError):
            read_newest(open_store(disk))


@pytest.mark.parametrize("file_format", [b"KVSTATES\0\0\0\2", b"KVSNAPSH\0\0\0\1"])
def test_other_format_is_rejected(file_format: bytes) -> None:
    # The metadata length is at offset 12 of the header.
    metadata = int.from_bytes(THIRD_BYTES[12:16], "big")
    header = bytearray(THIRD_BYTES[: 24 + metadata])
    header[:12] = file_format
    disk = FaultyDisk(1)
    rest = THIRD_BYTES[len(header) + 4 :]
    disk.put(THIRD_PATH, bytes(header) + crc32(header).to_bytes(4, "big") + rest)
    with pytest.raises(UnsupportedFormatError, match="run the version that wrote it"):
        open_store(disk).newest()


def test_invalid_metadata_is_rejected() -> None:
    header = THIRD_BYTES[:12] + bytes(4) + THIRD_BYTES[16:24]  # the metadata has a length of 0
    disk = FaultyDisk(1)
    disk.put(THIRD_PATH, header + crc32(header).to_bytes(4, "big"))
    with pytest.raises(CorruptionError, match="invalid snapshot metadata"):
        open_store(disk).newest()


def test_snapshot_of_another_cluster_is_rejected() -> None:
    disk = FaultyDisk(1)
    disk.put(THIRD_PATH, THIRD_BYTES)
    with pytest.raises(WrongOwnerError):
        SnapshotStore(disk, DIRECTORY, LogOwner(5, OWNER.node_id)).newest()


def test_renamed_snapshot_is_rejected() -> None:
    disk = FaultyDisk(1)
    disk.put(DIRECTORY / snapshot_name(point_at(31)), THIRD_BYTES)
    with pytest.raises(CorruptionError, match="another snapshot"):
        open_store(disk).newest()


def test_open_snapshot_survives_replacement(tmp_path: Path) -> None:
    """A slow follower receives its whole snapshot, even if newer ones are written meanwhile."""
    store = open_store(OsVfs(), tmp_path / "snapshots")
    write_snapshot(store, 30, THIRD)
    newest = store.newest()
    assert newest.size == len(THIRD_BYTES)
    file = newest.open()
    write_snapshot(store, 40, FIRST)
    store.remove_old()
    assert [path.stat().st_mode & 0o077 for path in (tmp_path / "snapshots").iterdir()] == [0]
    assert file.read(0, newest.size) == THIRD_BYTES
    file.close()


def test_too_large_piece_is_rejected() -> None:
    disk = FaultyDisk(1)
    writer = open_store(disk).create(point_at(1))
    writer.write(bytes(MAX_BLOCK))
    with pytest.raises(ValueError, match="at most 1048576"):
        writer.write(bytes(MAX_BLOCK + 1))
    writer.abort()
