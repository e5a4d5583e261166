"""The format of log segments, version 1. All numbers are big-endian, as in XDR.

A log is a sequence of segment files, named `NUMBER-NEXTINDEX.wal` (16 hexadecimal digits each). A
segment is filled with zeros to its full size before it gets its name, and is never reused. So all
bytes outside batches are zero.

    segment header: 512 bytes, a sector of its own
      0  "KVLOGSEG"                  40  u64 first sequence
      8  u32 format version          48  u64 next index
     12  u32 salt                    56  u64 size of the file
     16  u64 cluster id              64  u32 salt of the segment before; 0: none
     24  u64 node id                 68  zeros
     32  u64 number                 508  u32 CRC of all bytes before

    batch: written by one append and made durable by one fdatasync
    0        4            12       16      20     24                     end-4    end
    | "BTCH" | sequence   | length | count | CRC  | `count` records      | "DONE" |
    |        | u64        | u32    | u32   | u32  | of `length` bytes    |        |

    record: the payload is XDR, so its length is a multiple of four
    0     4        8      12          20
    | CRC | length | kind | index     | payload   |
    | u32 | u32    | u32  | u64       | `length`  |

| kind           | index                      | payload                       |
|----------------|----------------------------|-------------------------------|
| 1 entry        | index in the Raft log      | `entry` of raft.x             |
| 2 hard state   | 0                          | `hard_state` of raft.x        |
| 3 compacted    | newest index compacted     | u64 term of that entry        |
| 4 restored     | last index in the snapshot | u64 term of that entry        |
| 5 continued    | number of the next segment | none                          |

No batch contains a whole sector of zeros, so a sector of zeros was never written (see `recovery`).
If an entry has that many zeros in a row, its payload is *spaced*: a spacer of four bytes 0xFF
precedes every 496 bytes. `length` counts the spacers, and 256 is added to the record's kind.
Programs that do not know this kind reject the log.

An entry replaces all earlier entries with the same or a higher index. *Compacted* means that the
entries up to its index may have been deleted with their segments. *Restored* means that a snapshot
replaced the whole log, and the next entry follows its index. The first batch of a segment repeats
the hard state and the compaction point, so that older segments can be deleted.

`first sequence` is the number of the segment's first batch. Batches with this number or a higher
one in the previous segment were never acknowledged, and are ignored. `next index` is the index of
the next entry when the segment was created. These two and the previous segment's salt identify the
previous segment, so that segments of two logs cannot be mixed.

*Continued* is written at the end of a full segment once the next one exists. It is alone in its
batch, which has the same number as the first batch of the next segment. It is read only if the next
segment is missing, and proves that there was one.

The CRC is zlib's. It covers its whole structure except itself, and starts from `salt`. The salt is
random for each segment, so data that a client stores, such as a copied segment, is never mistaken
for part of the log. Magic, version and CRC of the segment header keep their places in all future
versions.

A segment has at most 64 MiB, and each batch fits in one segment. The format assumes that
overwriting part of a 512-byte sector does not damage its other bytes, even if the power fails.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

import msgspec

from _sunrpc_stdlib.pickling import PicklableError

FORMAT_VERSION = 1
SECTOR = 512
SEGMENT_HEADER_SIZE = SECTOR
MIN_SEGMENT_SIZE = 4096
MAX_SEGMENT_SIZE = 64 << 20

_SEGMENT_MAGIC = b"KVLOGSEG"
_SEGMENT_HEADER = Struct(">8sIIQQQQQQI440xI")
_SEGMENT_CRC = Struct(">I")

_BATCH_MAGIC = b"BTCH"
_BATCH_TRAILER = b"DONE"
_BATCH_START = Struct(">4sQII")
_BATCH_HEADER = Struct(">4sQIII")
_pack_start = _BATCH_START.pack
_pack_crc = Struct(">I").pack
_pack_record_header_end = Struct(">IIQ").pack  # all but the CRC
_RECORD_HEADER = Struct(">IIIQ")
RECORD_HEADER_SIZE = _RECORD_HEADER.size
BATCH_HEADER_SIZE = _BATCH_HEADER.size
BATCH_OVERHEAD = BATCH_HEADER_SIZE + len(_BATCH_TRAILER)
_ZEROS = bytes(1 << 12)
CONTINUED_SIZE = BATCH_OVERHEAD + RECORD_HEADER_SIZE
"""Space kept free at the end of each segment for a *continued* record."""

TERM = Struct(">Q")
"""Payload of *compacted* and *restored* records."""

SPACED: Final = 1 << 8
"""Added to the kind of a record whose payload is spaced."""
_SPACER: Final = b"\xff" * 4
_PERIOD: Final = 500
"""Number of bytes from the start of one spacer to the next."""
_EMPTY_SECTOR: Final = bytes(SECTOR)
_SAMPLED_BYTES: Final = slice(SECTOR - 1, None, SECTOR)
"""Every 512th byte. Only if one of them is 0 can there be a whole sector of zeros."""
_ZERO_RUN: Final = bytes(SECTOR - RECORD_HEADER_SIZE)
"""A payload without such a run cannot fill a sector with zeros.

The record headers can add 19 zeros at most: 8 before the payload, which are the index, and 11 after
it, which are the CRC, the length and the first 3 bytes of the kind.
"""


class RecordKind(IntEnum):
    """The kinds of records. Numbers are never reused."""

    ENTRY = 1
    HARD_STATE = 2
    COMPACTED = 3
    RESTORED = 4
    CONTINUED = 5


class LogOwner(NamedTuple):
    """The cluster and node to which a log belongs."""

    cluster_id: int
    node_id: int


@dataclass(frozen=True, slots=True)
class SegmentHeader:
    """The first sector of a segment. `size` is the size of the whole file in bytes.

    `next_index` is the index after the last entry of the previous segment.
    """

    identity: LogOwner
    number: int
    first_sequence: int
    next_index: int
    size: int
    salt: int
    previous_salt: int

    @property
    def name(self) -> str:
        """The file name, which shows the segment's number and next index."""
        return f"{self.number:016x}-{self.next_index:016x}.wal"


type NewRecord = tuple[int, int, bytes]
"""Kind, index and payload of a record to be written."""


class SegmentRecord(msgspec.Struct, frozen=True, gc=False):
    """A record in a segment. It starts at `offset`, and its payload is `data[start:end]`."""

    kind: int
    index: int
    offset: int
    start: int
    end: int

    def payload(self, data: bytes) -> bytes:
        """Return the payload without its spacers."""
        if not self.kind & SPACED:
            return data[self.start : self.end]
        offsets = range(self.start, self.end, _PERIOD)
        return b"".join(
            [data[offset + len(_SPACER) : min(offset + _PERIOD, self.end)] for offset in offsets]
        )


@dataclass(frozen=True, slots=True)
class Batch:
    """A valid batch at `data[offset:end]`. `sequence` is its number."""

    sequence: int
    offset: int
    end: int
    records: list[SegmentRecord]


class DamagedDataError(PicklableError):
    """Invalid data at `data[start:end]`, in the batch at `batch_offset`."""

    def __init__(self, batch_offset: int, start: int, end: int, problem: str) -> None:
        """Store the three offsets, which count from the start of the segment."""
        super().__init__(problem)
        self.batch_offset = batch_offset
        self.start = start
        self.end = end
        self.problem = problem


class OtherFormatError(Exception):
    """The data is valid, but in a format that this version does not know."""


_NAME = re.compile(r"([0-9a-f]{16})-[0-9a-f]{16}\.wal", re.ASCII)


def segment_number(name: str) -> int | None:
    """Return the number in a segment's file name, or None if it is another file."""
    match = _NAME.fullmatch(name)
    return int(match[1], 16) if match else None


def pack_segment_header(header: SegmentHeader) -> bytes:
    """Return the sector with the header."""
    sector = _SEGMENT_HEADER.pack(
        _SEGMENT_MAGIC,
        FORMAT_VERSION,
        header.salt,
        *header.identity,
        header.number,
        header.first_sequence,
        header.next_index,
        header.size,
        header.previous_salt,
        0,
    )
    return sector[:-4] + _SEGMENT_CRC.pack(crc32(sector[:-4]))


def unpack_segment_header(sector: bytes) -> SegmentHeader:
    """Decode a segment's header. Raises `DamagedDataError` or `OtherFormatError`."""
    if len(sector) < SEGMENT_HEADER_SIZE:
        raise DamagedDataError(
            batch_offset=0,
            start=len(sector),
            end=SEGMENT_HEADER_SIZE,
            problem="the file ends within its header",
        )
    magic, version, salt, cluster, node_id, number, sequence, index, size, previous, crc = (
        _SEGMENT_HEADER.unpack_from(sector)
    )
    if crc32(sector[: SEGMENT_HEADER_SIZE - 4]) != crc:
        raise DamagedDataError(
            batch_offset=0,
            start=0,
            end=SEGMENT_HEADER_SIZE,
            problem="the segment's header has a wrong checksum",
        )
    if (magic, version) != (_SEGMENT_MAGIC, FORMAT_VERSION):
        raise OtherFormatError(
            f"format {magic.decode(errors='replace')} {version}; this program reads "
            f"{_SEGMENT_MAGIC.decode()} {FORMAT_VERSION}"
        )
    if not MIN_SEGMENT_SIZE <= size <= MAX_SEGMENT_SIZE:
        raise DamagedDataError(
            batch_offset=0,
            start=56,  # `size` is stored here
            end=64,
            problem=f"invalid segment size {size}",
        )
    return SegmentHeader(LogOwner(cluster, node_id), number, sequence, index, size, salt, previous)


def _insert_spacers(kind: int, index: int, payload: bytes) -> NewRecord:
    """Return a record whose payload cannot fill a sector with zeros."""
    if _ZERO_RUN not in payload:
        return kind, index, payload
    size = _PERIOD - len(_SPACER)
    parts = [payload[offset : offset + size] for offset in range(0, len(payload), size)]
    return kind | SPACED, index, _SPACER + _SPACER.join(parts)


def max_entry_size(size: int) -> int:
    """Return the size of the largest entry that fits into `size` bytes even if it is spaced.

    If there are several entries, each additional one may need a spacer of its own: four more bytes.
    """
    return (size - len(_SPACER)) * (_PERIOD - len(_SPACER)) // _PERIOD


def pack_batch(sequence: int, salt: int, records: Sequence[NewRecord]) -> bytes:
    """Encode a batch of records. The size of each payload must be a multiple of four."""
    parts: list[bytes] = []
    for kind, index, payload in records:
        header_end = _pack_record_header_end(len(payload), kind, index)
        parts += _pack_crc(crc32(payload, crc32(header_end, salt))), header_end, payload
    body = b"".join(parts)
    if 0 in body[_SAMPLED_BYTES] and _EMPTY_SECTOR in body:
        return pack_batch(sequence, salt, [_insert_spacers(*record) for record in records])
    start = _pack_start(_BATCH_MAGIC, sequence, len(body), len(records))
    return b"".join((start, _pack_crc(crc32(start, salt)), body, _BATCH_TRAILER))


def read_record(data: bytes, offset: int, limit: int, salt: int) -> SegmentRecord | None:
    """Return the record at `offset`, or None if it is invalid or ends after `limit`."""
    start = offset + RECORD_HEADER_SIZE
    if start > limit:
        return None
    crc, length, kind, index = _RECORD_HEADER.unpack_from(data, offset)
    end = start + length
    if end > limit or length % 4 or crc32(memoryview(data)[offset + 4 : end], salt) != crc:
        return None
    return SegmentRecord(kind, index, offset, start, end)


def record_extent(data: bytes, offset: int, limit: int) -> int:
    """Return the end of the record at `offset` according to its length field, valid or not."""
    start = offset + RECORD_HEADER_SIZE
    if start > limit:
        return limit
    _, length, _, _ = _RECORD_HEADER.unpack_from(data, offset)
    return min(start + int(length), limit)


def _batch_header(data: bytes, offset: int, salt: int) -> tuple[int, int, int] | None:
    """Return sequence, length and count of the batch at `offset`, or None for an invalid header."""
    if offset + BATCH_HEADER_SIZE > len(data):
        return None
    magic, sequence, length, count, crc = _BATCH_HEADER.unpack_from(data, offset)
    if magic != _BATCH_MAGIC or crc32(data[offset : offset + _BATCH_START.size], salt) != crc:
        return None
    return sequence, length, count


def read_batch(data: bytes, offset: int, sequence: int, salt: int) -> Batch | None:
    """Return the batch at `offset`, or None if only zeros follow.

    `data` is the whole segment, and `sequence` the expected number of the batch. Raises
    `DamagedDataError`.
    """
    body = offset + BATCH_HEADER_SIZE
    header = _batch_header(data, offset, salt)
    if header is None:
        if all_zero(data, offset, len(data)):
            return None
        end = min(body, len(data))
        raise DamagedDataError(offset, offset, end, f"the header of batch {sequence} is damaged")
    stored_sequence, length, count = header
    if stored_sequence != sequence:
        problem = f"found batch {stored_sequence} instead of batch {sequence}"
        raise DamagedDataError(offset, offset, body, problem)
    limit = body + length
    end = limit + len(_BATCH_TRAILER)
    if end > len(data):
        problem = f"batch {sequence} extends beyond the end of the segment"
        raise DamagedDataError(offset, offset, body, problem)
    records: list[SegmentRecord] = []
    position = body
    for _ in range(count):
        record = read_record(data, position, limit, salt)
        if record is None:
            problem = (
                f"record {len(records) + 1} of {count} in batch {sequence} has a wrong checksum"
            )
            raise DamagedDataError(offset, position, record_extent(data, position, limit), problem)
        records.append(record)
        position = record.end
    if position != limit or data[limit:end] != _BATCH_TRAILER:
        raise DamagedDataError(offset, position, end, f"the end of batch {sequence} is damaged")
    return Batch(sequence, offset, end, records)


def find_batch(data: bytes, offset: int, salt: int) -> int | None:
    """Return the offset of the first valid batch header from `offset` on, or None."""
    while (offset := data.find(_BATCH_MAGIC, offset)) >= 0:
        if _batch_header(data, offset, salt) is not None:
            return offset
        offset += 1
    return None


def all_zero(data: bytes, start: int, end: int) -> bool:
    """Return True if `data[start:end]` contains only zeros."""
    # Compare block by block without copying, since every startup checks megabytes of zeros.
    blocks_end = max(start, end - (end - start) % len(_ZEROS))
    blocks = range(start, blocks_end, len(_ZEROS))
    return all(data.startswith(_ZEROS, block) for block in blocks) and not any(data[blocks_end:end])
