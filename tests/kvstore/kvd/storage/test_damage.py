"""Damage to a stored log. An unfinished batch is dropped, and all other damage is an error."""

from collections.abc import Callable
from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import cast
from zlib import crc32

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.errors import (
    CorruptionError,
    LogNotFoundError,
    UnsupportedFormatError,
    WrongOwnerError,
)
from kvstore.kvd.storage.recovery import read_log
from kvstore.kvd.storage.segment_format import (
    CONTINUED_SIZE,
    MAX_SEGMENT_SIZE,
    MIN_SEGMENT_SIZE,
    SECTOR,
    TERM,
    LogOwner,
    RecordKind,
    all_zero,
    pack_batch,
    pack_segment_header,
    unpack_segment_header,
)
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.kvd.storage.faulty_disk import FaultyDisk
from tests.kvstore.kvd.storage.reference_log import (
    DIRECTORY,
    EMPTY,
    OWNER,
    LogContent,
    content_of,
    entry,
    open_or_create,
)

pytestmark = pytest.mark.core

NOISE = bytes(range(1, 252)) * 20


class SampleLog:
    """A log on a simulated disk. Its newest batch spans `start` to `end` in `last_segment`.

    `log` is the content of the log, and `before` the content without the newest batch.
    """

    def __init__(self, *sizes: list[int], data: bytes = NOISE, seed: int = 1) -> None:
        """Append one batch for each list of entry sizes. By default, the data contains no zeros."""
        self.disk = FaultyDisk(seed)
        self.before = self.log = EMPTY
        with open_or_create(self.disk) as wal:
            for entries in sizes:
                self.before = self.log
                previous_files = self.disk.files()
                self.append(wal, entries, data)
        files = self.disk.files()
        self.last_segment = max(files)
        old_content, new_content = (
            previous_files.get(self.last_segment, bytes(4096)),
            files[self.last_segment],
        )
        changed_offsets = [
            offset for offset in range(SECTOR, 4096) if old_content[offset] != new_content[offset]
        ]
        self.start, self.end = changed_offsets[0], changed_offsets[-1] + 1

    def append(self, wal: Wal, sizes: list[int], data: bytes) -> None:
        first = self.log.last_index + 1
        entries = [entry(5, first + i, data[:size]) for i, size in enumerate(sizes)]
        state = raft.hard_state(term=5, vote=3, commit=first)
        wal.append(entries, state)
        self.log = self.log.append(entries, state)

    def overwrite(self, path: Path, offset: int, data: bytes) -> FaultyDisk:
        disk = self.disk.copy()
        content = bytearray(disk.files()[path])
        content[offset : offset + len(data)] = data
        disk.put(path, bytes(content))
        return disk

    def remove(self, path: Path) -> FaultyDisk:
        disk = self.disk.copy()
        disk.forget(path)
        return disk


def read_log_content(disk: FaultyDisk) -> LogContent:
    reader = read_log(disk, DIRECTORY, OWNER)
    Wal(reader).close()
    return content_of(reader)


def expect_corruption(disk: FaultyDisk) -> CorruptionError:
    with pytest.raises(CorruptionError) as error_info:
        read_log_content(disk)
    return error_info.value


THREE_SEGMENTS = ([40, 30], [900], [2000, 300], [200], [700, 600, 800], [50, 350])


@pytest.mark.deep
@pytest.mark.parametrize("mask", [0x01, 0xFF])
def test_changed_byte_is_detected(mask: int) -> None:
    """No acknowledged batch is lost or changed without an error, not even the newest one."""
    sample = SampleLog(*THREE_SEGMENTS)
    files = sample.disk.files()
    assert len(files) == 3
    error_count = 0
    for path, content in files.items():
        used = len(content.rstrip(b"\0"))
        for offset in [*range(used), *range(used, len(content), 97)]:
            disk = sample.overwrite(path, offset, bytes([content[offset] ^ mask]))
            try:
                content_read = read_log_content(disk)
            except CorruptionError, UnsupportedFormatError, WrongOwnerError:
                error_count += 1
            else:
                assert content_read == sample.log
                # The *continued* record at the end is read only if the next segment is missing.
                assert offset >= used - CONTINUED_SIZE, "damage to a batch was not detected"
    assert error_count > 6000


# 464 zeros cannot fill a sector. For the larger sizes, the log inserts nonzero spacers.
@pytest.mark.parametrize("size", [464, 1500, 2000])
def test_damage_in_batch_of_zeros_is_detected(size: int) -> None:
    """A sector of zeros in the data must not look like one that never reached the disk."""
    sample = SampleLog([10], [size, 0], data=bytes(2000))
    assert read_log_content(sample.disk) == sample.log
    content = sample.disk.files()[sample.last_segment]
    for offset in range(sample.start, sample.end, 61):
        expect_corruption(
            sample.overwrite(sample.last_segment, offset, bytes([content[offset] ^ 0x10]))
        )


def test_damage_in_each_field_of_newest_batch_is_detected() -> None:
    sample = SampleLog([10], [8])
    content = sample.disk.files()[sample.last_segment]
    for offset in (*range(0, 72, 8), *range(sample.start, sample.end, 4), sample.end - 1):
        expect_corruption(
            sample.overwrite(sample.last_segment, offset, bytes([content[offset] ^ 0x10]))
        )


def test_repeated_batch_is_rejected() -> None:
    sample = SampleLog([10], [8])
    batch = sample.disk.files()[sample.last_segment][sample.start : sample.end]
    error = expect_corruption(sample.overwrite(sample.last_segment, sample.end, batch))
    assert error.problem == "found batch 2 instead of batch 3"


@pytest.mark.parametrize(
    ("field_offset", "value", "problem"),
    [(12, 4096, "batch 2 extends beyond the end"), (16, 3, "record 3 of 3 in batch 2")],
    ids=["length", "count"],
)
def test_impossible_batch_header_is_rejected(field_offset: int, value: int, problem: str) -> None:
    """Its checksum is right, so it is not an unfinished write."""
    sample = SampleLog([10], [8])
    content = sample.disk.files()[sample.last_segment]
    header = bytearray(content[sample.start : sample.start + 20])
    header[field_offset : field_offset + 4] = value.to_bytes(4)
    header += crc32(header, unpack_segment_header(content).salt).to_bytes(4)
    error = expect_corruption(sample.overwrite(sample.last_segment, sample.start, bytes(header)))
    assert error.problem.startswith(problem)


@pytest.mark.parametrize("size", [MIN_SEGMENT_SIZE - 1, MAX_SEGMENT_SIZE + 1])
def test_impossible_segment_size_is_rejected(size: int) -> None:
    sample = SampleLog([10])
    header = unpack_segment_header(sample.disk.files()[sample.last_segment])
    disk = sample.overwrite(sample.last_segment, 0, pack_segment_header(replace(header, size=size)))
    assert expect_corruption(disk).problem == f"invalid segment size {size}"


def test_batch_magic_at_end_of_segment_is_not_a_batch() -> None:
    sample = SampleLog([10])
    disk = sample.overwrite(sample.last_segment, MIN_SEGMENT_SIZE - 4, b"BTCH")
    assert read_log_content(disk) == sample.log


@pytest.mark.parametrize(("start", "end"), [(SECTOR + 300, 4096), (2 * SECTOR, 3 * SECTOR)])
def test_rest_of_torn_batch_is_not_overwritten(start: int, end: int) -> None:
    """It would follow the next, shorter batch, and look like damage."""
    sample = SampleLog([10], [2000])
    disk = sample.overwrite(sample.last_segment, start, bytes(end - start))
    with open_or_create(disk) as wal:
        wal.append([entry(6, 2, b"on")])
    assert read_log_content(disk) == sample.before.append([entry(6, 2, b"on")])


FIRST_SIZES = [0, *range(280, 384, 4)]
"""Sizes of the first entry, so that the next batch begins at each offset around a sector's end."""


@pytest.mark.core(False)
@pytest.mark.parametrize("first_size", FIRST_SIZES)
@pytest.mark.parametrize("last_sizes", [[0], [1], [900, 3]])
def test_torn_newest_batch_is_dropped(first_size: int, last_sizes: list[int]) -> None:
    sample = SampleLog([first_size], last_sizes)
    for cut in range(sample.start, sample.end, 1 if sum(last_sizes) < 100 else 31):
        disk = sample.overwrite(sample.last_segment, cut, bytes(sample.end - cut))
        assert read_log_content(disk) == sample.before
        with open_or_create(disk) as wal:
            expected = sample.before.append([entry(6, wal.last_index + 1, b"on")])
            wal.append(expected.entries[-1:])
        assert read_log_content(disk) == expected


def test_truncated_file_is_rejected(caplog: pytest.LogCaptureFixture) -> None:
    """No crash truncates a file. The missing part may have been acknowledged."""
    sample = SampleLog([0], [900])
    for path, content in sample.disk.files().items():
        for size in (0, 100, SECTOR, sample.start, sample.end - 4, sample.end, len(content) - 1):
            disk = sample.disk.copy()
            disk.put(path, content[:size])
            error = expect_corruption(disk)
            assert (error.path, error.offset) == (path, size)
    assert not caplog.messages


@pytest.mark.core(False)
@pytest.mark.parametrize("data", [NOISE, bytes(2000)])
@pytest.mark.parametrize("first_size", FIRST_SIZES)
def test_batch_with_missing_sectors_is_dropped(first_size: int, data: bytes) -> None:
    sample = SampleLog([first_size], [700, 900], data=data)
    sectors = range(sample.start // SECTOR, (sample.end - 1) // SECTOR + 1)
    content = sample.disk.files()[sample.last_segment]
    for written_sectors in product([True, False], repeat=len(sectors)):
        damaged_content = bytearray(content)
        for sector, is_written in zip(sectors, written_sectors, strict=True):
            start, end = max(sector * SECTOR, sample.start), (sector + 1) * SECTOR
            if not is_written:
                damaged_content[start:end] = bytes(end - start)
        disk = sample.overwrite(sample.last_segment, 0, bytes(damaged_content))
        assert read_log_content(disk) == (
            sample.log if damaged_content == content else sample.before
        )


@pytest.mark.parametrize("is_forged", [False, True])
def test_value_that_resembles_batch(*, is_forged: bool) -> None:
    """A client cannot make an unfinished batch look like damage without knowing the salt."""
    before = SampleLog([10])
    content = before.disk.files()[before.last_segment]
    salt = unpack_segment_header(content).salt if is_forged else 12345
    # Batch 9, whose only record is a hard state of zeros. Such a record has no index.
    batch = pack_batch(9, salt, [(RecordKind.HARD_STATE, 0, bytes(24))])
    disk = before.disk.copy()
    with open_or_create(disk) as wal:
        wal.append([entry(5, wal.last_index + 1, NOISE[:600] + batch)])
    torn = bytearray(disk.files()[before.last_segment])
    torn[before.end : 2 * SECTOR] = bytes(2 * SECTOR - before.end)
    disk.put(before.last_segment, bytes(torn))
    if is_forged:
        assert expect_corruption(disk).path == before.last_segment
    else:
        assert read_log_content(disk) == before.log


def test_hole_before_valid_batch_is_rejected() -> None:
    """An incomplete record is damage if a valid one follows it."""
    sample = SampleLog([2000], [100])
    for start in (SECTOR, 2 * SECTOR, 3 * SECTOR):
        error = expect_corruption(sample.overwrite(sample.last_segment, start, bytes(SECTOR)))
        assert error.path == sample.last_segment
        assert SECTOR <= error.offset <= start
        assert str(sample.last_segment) in str(error)
        assert f"offset {error.offset}" in str(error)
        assert "add it again under a new id" in str(error)


def test_damaged_end_of_earlier_segment_is_rejected() -> None:
    """The last batch of an earlier segment was acknowledged, since another segment follows."""
    sample = SampleLog([40], [2500], [2500])
    first = min(sample.disk.files())
    content = sample.disk.files()[first]
    for start in range(SECTOR, len(content.rstrip(b"\0")) - CONTINUED_SIZE, 100):
        assert (
            expect_corruption(sample.overwrite(first, start, bytes(len(content) - start))).path
            == first
        )
    disk = sample.disk.copy()
    disk.put(first, content[:1000])
    assert expect_corruption(disk).path == first


def test_missing_segment_is_rejected() -> None:
    sample = SampleLog(*THREE_SEGMENTS)
    first, second, third = sorted(sample.disk.files())
    assert "older segments are missing" in expect_corruption(sample.remove(first)).problem
    assert f"{2:016x}" in expect_corruption(sample.remove(second)).problem
    error = expect_corruption(sample.remove(third))
    assert (error.path, f"{3:016x}" in error.problem) == (second, True)
    with pytest.raises(LogNotFoundError):
        read_log(FaultyDisk(0), DIRECTORY, OWNER)


@pytest.mark.parametrize(
    "record",
    [
        (RecordKind.ENTRY, 5, entry(5, 5, b"").to_xdr()),
        (RecordKind.ENTRY, 2, entry(5, 2, b"").to_xdr()),
        (RecordKind.COMPACTED, 1, TERM.pack(5)),
        (RecordKind.COMPACTED, 4, TERM.pack(5)),
        (RecordKind.RESTORED, 2, TERM.pack(5)),
    ],
    ids=["gap", "compacted entry", "older compaction", "compaction beyond end", "older snapshot"],
)
def test_contradicting_record_is_rejected(record: tuple[int, int, bytes]) -> None:
    sample = SampleLog([1, 1, 1])
    salt = unpack_segment_header(sample.disk.files()[sample.last_segment]).salt
    batch = pack_batch(2, salt, [(RecordKind.COMPACTED, 2, TERM.pack(5)), record])
    error = expect_corruption(sample.overwrite(sample.last_segment, sample.end, batch))
    assert error.problem.startswith("cannot")


@pytest.mark.parametrize("kind", [RecordKind.COMPACTED, RecordKind.RESTORED])
def test_snapshot_point_without_term_is_rejected(kind: RecordKind) -> None:
    sample = SampleLog([1])
    salt = unpack_segment_header(sample.disk.files()[sample.last_segment]).salt
    disk = sample.overwrite(sample.last_segment, sample.end, pack_batch(2, salt, [(kind, 1, b"")]))
    assert "a term of 0 bytes" in expect_corruption(disk).problem


@pytest.mark.parametrize("offset", [1, 1 << 19, (1 << 20) + 9])
def test_single_byte_among_zeros_is_found(offset: int) -> None:
    data = bytearray((1 << 20) + 10)
    data[offset] = 1
    assert not all_zero(data, 1, len(data))
    assert all_zero(data, 0, offset)


def test_missing_first_entry_is_rejected() -> None:
    sample = SampleLog([2500], [2500])
    error = expect_corruption(sample.remove(min(sample.disk.files())))
    assert "begins with entry 2" in error.problem


def test_missing_segment_with_vote_is_rejected() -> None:
    """The remaining segment's header shows that no entry is missing, but a vote may be."""
    disk = FaultyDisk(1)
    with open_or_create(disk) as wal:
        for term in range(60):
            wal.append([], raft.hard_state(term=term, vote=3, commit=0))
    first, second = sorted(disk.files())
    disk.put(second, disk.files()[second][:SECTOR].ljust(4096, b"\0"))
    assert read_log_content(disk).hard_state.vote == 3
    disk.forget(first)
    assert "the node's vote" in expect_corruption(disk).problem


def test_segment_of_another_log_is_rejected() -> None:
    """Replace a segment with its counterpart from a log that differs only in its content."""
    sample, other = SampleLog(*THREE_SEGMENTS), SampleLog(*THREE_SEGMENTS, data=NOISE[1:], seed=2)
    files, other_files = sample.disk.files(), other.disk.files()
    assert sorted(files) == sorted(other_files)
    for path in files:
        assert (
            "does not continue"
            in expect_corruption(sample.overwrite(path, 0, other_files[path])).problem
        )


def test_renamed_segment_is_rejected() -> None:
    sample = SampleLog([1])
    disk = sample.remove(sample.last_segment)
    disk.put(DIRECTORY / f"{2:016x}-{1:016x}.wal", sample.disk.files()[sample.last_segment])
    assert sample.last_segment.name in expect_corruption(disk).problem


@pytest.mark.parametrize("identity", [LogOwner(OWNER.cluster_id, 4), LogOwner(5, OWNER.node_id)])
def test_log_of_another_node_is_rejected(identity: LogOwner) -> None:
    with pytest.raises(WrongOwnerError, match="separate directory"):
        read_log(SampleLog([1]).disk, DIRECTORY, identity)


def segment_of_other_format(sample: SampleLog, magic: bytes, version: int) -> FaultyDisk:
    header = bytearray(sample.disk.files()[sample.last_segment][: SECTOR - 4])
    header[:12] = magic + version.to_bytes(4, "big")
    return sample.overwrite(
        sample.last_segment, 0, bytes(header) + crc32(header).to_bytes(4, "big")
    )


def newer_segment(sample: SampleLog) -> FaultyDisk:
    return segment_of_other_format(sample, b"KVLOGSEG", 2)


def unreleased_segment(sample: SampleLog) -> FaultyDisk:
    return segment_of_other_format(sample, b"KVWALSEG", 1)


def newer_record(sample: SampleLog) -> FaultyDisk:
    salt = unpack_segment_header(sample.disk.files()[sample.last_segment]).salt
    record = (cast("RecordKind", 99), 0, b"")
    return sample.overwrite(sample.last_segment, sample.end, pack_batch(2, salt, [record]))


@pytest.mark.parametrize("make", [newer_segment, unreleased_segment, newer_record])
def test_other_format_is_rejected(make: Callable[[SampleLog], FaultyDisk]) -> None:
    with pytest.raises(UnsupportedFormatError, match="run the version that wrote it"):
        read_log_content(make(SampleLog([1])))
