"""The snapshots of a node. Only complete files get a snapshot's name, and only the newest is used.

A snapshot is one file, named `INDEX-TERM.snapshot` (16 hexadecimal digits each). It holds the state
after all log entries up to that index. Nothing in it depends on the node that made it, so it is
sent to other nodes unchanged. This is version 1 of the format. All numbers are big-endian, as in
XDR.

    header
      0  "KVSTATES"                  16  u64 cluster id
      8  u32 format version          24  `snapshot_metadata` of raft.x, XDR
     12  u32 length of that XDR      ..  u32 CRC of all bytes before

    block: one piece of the content       end: an empty block
    0        4     8                      0    4     8                16
    | length | CRC | `length` bytes |     | 0  | CRC | content's size |
    | u32    | u32 |                |     |    | u32 | u64            |

The CRC is zlib's. A block's CRC covers its length and data; the end marker's covers the zero and
the size. The CRCs are chained, starting from the header's, so missing, repeated or foreign blocks
are detected like damaged ones. Nothing follows the end marker. This module does not interpret the
content. The header keeps its layout in all future versions.
"""

import re
from collections.abc import Callable, Collection, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple, Protocol
from zlib import crc32

from kvstore.kvd._generated import raft
from kvstore.kvd.storage.errors import (
    CorruptionError,
    DiskFullError,
    UnsupportedFormatError,
    WrongOwnerError,
    is_disk_full,
)
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.vfs import File, Vfs

FORMAT_VERSION: Final = 1
MAX_BLOCK: Final = 1 << 20
"""The maximum size of a block's data in bytes."""
_MAGIC = b"KVSTATES"
_HEADER = Struct(">8sIIQ")
_CRC = Struct(">I")
_BLOCK = Struct(">II")
_SIZE = Struct(">Q")
# The maximum size of the metadata. The number of members is limited, so this leaves room for fields
# that later versions may add.
_MAX_METADATA = 64 << 10
MAX_HEADER: Final = _HEADER.size + _MAX_METADATA + _CRC.size
_MADE = "made.tmp"
_RECEIVED = "received.tmp"
"""The names of unfinished snapshots."""
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.snapshot", re.ASCII)


class SnapshotStore:
    """The snapshots of one node. The caller must hold the `DirectoryLock` of the data directory.

    A snapshot's `point` is its position in the log: the index and term of the last entry in it, and
    the members at that entry. Use the store, and the objects that it returns, from one thread at a
    time. One snapshot may be written while another is being received.
    """

    def __init__(self, vfs: Vfs, directory: Path, identity: LogOwner) -> None:
        """Create the directory, and delete unfinished files left by earlier processes.

        Raises `OSError`.
        """
        self._vfs = vfs
        self._directory = directory
        self._cluster_id = identity.cluster_id
        vfs.make_directory(directory)
        # An earlier process may have died between creating the directory and syncing its parent.
        vfs.sync_directory(directory.parent)
        for name in vfs.names(directory):
            if name in {_MADE, _RECEIVED}:
                vfs.remove(directory / name)
        # An earlier process may have died before it synced a new snapshot's name.
        vfs.sync_directory(directory)

    def newest(self) -> SnapshotFile | None:
        """Return the newest snapshot, or None. Only its header is checked.

        Raises `CorruptionError`, `UnsupportedFormatError`, `WrongOwnerError`, `OSError`.
        """
        snapshots = _list_snapshots(self._vfs, self._directory)
        if not snapshots:
            return None
        _, newest_name = snapshots[-1]
        return self._read_snapshot(newest_name)

    def get(self, point: raft.snapshot_metadata) -> SnapshotFile:
        """Return the snapshot at `point`.

        Raises the errors of `newest`, and `OSError` if it is missing.
        """
        return self._read_snapshot(snapshot_name(point))

    def _read_snapshot(self, name: str) -> SnapshotFile:
        path = self._directory / name
        with closing(self._vfs.open(path)) as file:
            point = read_header(file, path, self._cluster_id).point
            size = file.size()
        if snapshot_name(point) != name:
            raise CorruptionError(
                path,
                offset=0,
                problem=f"contains another snapshot (index {point.index}, term {point.term})",
            )
        return SnapshotFile(self._vfs, path, self._cluster_id, point, size)

    def create(self, point: raft.snapshot_metadata) -> SnapshotWriter:
        """Start writing a snapshot of this node. The caller must first abort an unfinished one.

        Raises `DiskFullError`, `OSError`.
        """
        return SnapshotWriter(self._vfs, self._directory, self._cluster_id, point)

    def receive(
        self, point: raft.snapshot_metadata, total: int, on_piece: Callable[[bytes], None]
    ) -> ReceivedSnapshotFile:
        """Start receiving a snapshot from another node, `total` bytes long.

        The caller must first abort an unfinished one. `on_piece` is called with each piece of the
        content as soon as it has arrived and is checked. Raises `DiskFullError`, `OSError`.
        """
        return ReceivedSnapshotFile(
            self._vfs, self._directory, self._cluster_id, point, total, on_piece
        )

    def remove_old(self, retained: Collection[raft.snapshot_metadata] = ()) -> None:
        """Delete all snapshots except the newest and those in `retained`.

        The log must not need the deleted ones. Raises `OSError`.
        """
        names = {snapshot_name(point) for point in retained}
        old = [
            name
            for _, name in _list_snapshots(self._vfs, self._directory)[:-1]
            if name not in names
        ]
        for name in old:
            self._vfs.remove(self._directory / name)
        if old:
            self._vfs.sync_directory(self._directory)


def cluster_of_snapshots(vfs: Vfs, directory: Path) -> int:
    """Return the cluster id of the newest snapshot in `directory`, or 0 if there is none.

    Raises `CorruptionError`, `UnsupportedFormatError`, `OSError`.
    """
    snapshots = _list_snapshots(vfs, directory)
    if not snapshots:
        return 0
    _, newest_name = snapshots[-1]
    path = directory / newest_name
    with closing(vfs.open(path)) as file:
        return read_header(file, path, cluster_id=None).cluster_id


def is_snapshot_file(name: str) -> bool:
    """Return whether a file has the name of a snapshot, or of an unfinished one."""
    return name in {_MADE, _RECEIVED} or index_and_term(name) is not None


def _list_snapshots(vfs: Vfs, directory: Path) -> list[tuple[tuple[int, int], str]]:
    """Return the points and names of the snapshots in `directory`, oldest first."""
    names = vfs.names(directory)
    return sorted((point, name) for name in names if (point := index_and_term(name)) is not None)


class SnapshotFile(NamedTuple):
    """A complete snapshot on disk. `size` is the file's size in bytes."""

    vfs: Vfs
    path: Path
    cluster_id: int
    point: raft.snapshot_metadata
    size: int

    def pieces(self) -> Iterator[bytes]:
        """Yield the content in pieces. Each piece is checked first.

        The content is complete only if the iterator ends without an error. Raises
        `CorruptionError`, `OSError`.
        """
        with closing(self.vfs.open(self.path)) as file:
            yield from read_blocks(file, self.path, read_header(file, self.path, self.cluster_id))

    def open(self) -> CheckedFile:
        """Open the file for sending. It stays readable after a newer snapshot replaces it."""
        return CheckedFile(self.vfs.open(self.path), self.path, self.cluster_id)


class CheckedFile:
    """An open snapshot file. It returns only data whose checksums were verified."""

    def __init__(self, file: File, path: Path, cluster_id: int) -> None:
        """Take ownership of `file`."""
        self._file = file
        self._path = path
        self._checked_size = 0
        self._checked_sizes = check_blocks(file, path, cluster_id)

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`. Raises `CorruptionError`, `OSError`."""
        end = offset + length
        while self._checked_size < end and (size := next(self._checked_sizes, None)) is not None:
            self._checked_size = size
        data = self._file.read(offset, length) if self._checked_size >= end else b""
        if len(data) < length:  # also after an earlier error, which ends the checks
            raise CorruptionError(self._path, offset, "the snapshot is incomplete")
        return data

    def close(self) -> None:
        """Close the file."""
        self._file.close()


class SnapshotWriter:
    """Writes a snapshot of this node piece by piece, from one thread at a time.

    Every method may raise `DiskFullError` or `OSError`; after these, call only `abort`.
    """

    def __init__(
        self, vfs: Vfs, directory: Path, cluster_id: int, point: raft.snapshot_metadata
    ) -> None:
        """Start the snapshot at `point`."""
        self.point = point
        self._path = directory / snapshot_name(point)
        self._content_size = 0
        self._file = AtomicFile(vfs, directory / _MADE)
        try:
            header, self._crc = pack_header(cluster_id, point)
            self._file.write(header)
        except BaseException:
            self._file.discard()
            raise

    def write(self, piece: bytes) -> None:
        """Add a piece of the content, which `SnapshotFile.pieces` returns unchanged.

        Raises `ValueError` if it is larger than 1 MiB.
        """
        if len(piece) > MAX_BLOCK:
            raise ValueError(f"piece of {len(piece)} bytes: at most {MAX_BLOCK} are allowed")
        if piece:
            block, self._crc = pack_block(piece, self._crc)
            self._file.write(block)
            self._content_size += len(piece)

    def finish(self) -> None:
        """Make the snapshot durable, and the newest one."""
        self._file.write(pack_end(self._content_size, self._crc))
        self._file.sync()
        self._file.rename(self._path)

    def abort(self) -> None:
        """Delete the unfinished snapshot."""
        self._file.discard()


class ReceivedSnapshotFile:
    """The file of a snapshot that another node sends, checked while it arrives.

    Pass all data to `write` and then to `check`, which may run in another thread. All other methods
    raise `DiskFullError` and `OSError`; after these, call only `abort`.
    """

    def __init__(
        self,
        vfs: Vfs,
        directory: Path,
        cluster_id: int,
        point: raft.snapshot_metadata,
        total: int,
        on_piece: Callable[[bytes], None],
    ) -> None:
        """Expect `total` bytes of the snapshot at `point`."""
        self.point = point
        self.total = total
        self._on_piece = on_piece
        self._cluster_id = cluster_id
        self._path = directory / snapshot_name(point)
        self._file = AtomicFile(vfs, directory / _RECEIVED)
        self._unchecked = _UncheckedBytes()
        self._blocks: Iterator[bytes] | None = None
        self._is_whole = False

    @property
    def offset(self) -> int:
        """The number of bytes received so far."""
        return self._file.size

    def write(self, offset: int, data: bytes) -> None:
        """Write the next bytes. Raises `ValueError` if `offset` is not the next one."""
        if offset != self.offset or offset + len(data) > self.total:
            raise ValueError(
                f"unexpected {len(data)} bytes at offset {offset}: received "
                f"{self.offset} of {self.total} bytes so far"
            )
        if data:
            self._file.write(data)

    def check(self, data: bytes) -> None:
        """Verify the blocks that are complete once `data` is added. This does no disk I/O.

        Raises `CorruptionError`, `UnsupportedFormatError` or `WrongOwnerError` if this is not the
        announced snapshot. Errors from `on_piece` propagate. After any of these, never call
        `finish`.
        """
        path, unchecked = self._file.path, self._unchecked
        unchecked.append(data)
        if self._blocks is None:
            if unchecked.end < min(self.total, MAX_HEADER):
                return  # the header may be incomplete
            header = read_header(unchecked, path, self._cluster_id)
            if header.point != self.point:
                raise CorruptionError(path, offset=0, problem="not the snapshot that was announced")
            self._blocks = read_blocks(unchecked, path, header, self._received_size)
        for piece in self._blocks:
            if not piece:
                return
            self._on_piece(piece)
        self._is_whole = True

    def _received_size(self) -> int | None:
        end = self._unchecked.end
        return None if end == self.total else end

    def finish(self) -> None:
        """Make the snapshot durable, and the newest one.

        Raises `ValueError` if it is incomplete.
        """
        if not self._is_whole:
            raise ValueError(f"received only {self._unchecked.end} of {self.total} bytes")
        self._file.sync()
        self._file.rename(self._path)

    def abort(self) -> None:
        """Delete the unfinished snapshot."""
        self._file.discard()


class _UncheckedBytes:
    """The tail of a received file, in memory, so that its blocks need not be read from disk."""

    def __init__(self) -> None:
        self._data = bytearray()
        self._start = 0
        """The offset of `_data` in the file."""
        self._last_read = 0

    @property
    def end(self) -> int:
        """The offset of the next bytes to add."""
        return self._start + len(self._data)

    def append(self, data: bytes) -> None:
        """Add the next bytes. Drop those before the last read, as blocks are read in order."""
        del self._data[: self._last_read - self._start]
        self._start = self._last_read
        self._data += data

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset` in the file, or fewer at the end."""
        self._last_read = offset
        start = offset - self._start
        return bytes(memoryview(self._data)[start : start + length])


WRITE_SIZE: Final = 1 << 20
"""The number of bytes after which writeback to the disk is started in the background."""

SYNC_SIZE: Final = 8 << 20
"""The number of bytes between syncs. One large sync at the end would delay syncs of the log."""


class AtomicFile:
    """A file that is written from start to end under a temporary name, and then renamed."""

    def __init__(self, vfs: Vfs, path: Path) -> None:
        """Create the file at `path`, replacing an earlier one.

        Raises `DiskFullError`, `OSError`.
        """
        self.path = path
        self.size = 0
        self._vfs = vfs
        # The offsets up to which writeback has been started, and completed.
        self._started_size = self._synced_size = 0
        vfs.make_directory(path.parent)  # it may have been deleted
        if path.name in vfs.names(path.parent):
            vfs.remove(path)
        with _translate_disk_full(path):
            self.file: File = vfs.create(path)

    def write(self, data: bytes) -> None:
        """Append `data`. Raises `DiskFullError`, `OSError`; after these, call `discard`."""
        with _translate_disk_full(self.path):
            self.file.write(self.size, data)
            self.size += len(data)
            if self.size - self._synced_size >= SYNC_SIZE:
                self.sync()
            elif (length := self.size - self._started_size) >= WRITE_SIZE:
                self.file.start_sync(self._started_size, length)
                self._started_size = self.size

    def sync(self) -> None:
        """Wait until all data is on disk. Raises `DiskFullError`, `OSError`."""
        with _translate_disk_full(self.path):
            self.file.sync()
        self._started_size = self._synced_size = self.size

    def rename(self, path: Path) -> None:
        """Rename the file to its final name, and wait until that is on disk. Raises `OSError`."""
        self.file.close()
        self._vfs.rename(self.path, path)
        self._vfs.sync_directory(path.parent)

    def discard(self) -> None:
        """Delete the file. If that fails, it is deleted at the next startup."""
        self.file.close()
        with suppress(OSError):
            self._vfs.remove(self.path)


@contextmanager
def _translate_disk_full(path: Path) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if not is_disk_full(error):
            raise
        raise DiskFullError(f"{path}: no space for a snapshot") from error


# ---------------------------------------------------------------------- the file format


class Readable(Protocol):
    """A file, or the part of it that is in memory."""

    def read(self, offset: int, length: int) -> bytes:
        """Return `length` bytes from `offset`, or fewer at the end of the file."""


class Header(NamedTuple):
    """The header of a snapshot. `size` is its own size; the first block's CRC starts from `crc`."""

    cluster_id: int
    point: raft.snapshot_metadata
    size: int
    crc: int


def snapshot_name(point: raft.snapshot_metadata) -> str:
    """Return the file name of a snapshot."""
    return f"{point.index:016x}-{point.term:016x}.snapshot"


def index_and_term(name: str) -> tuple[int, int] | None:
    """Return index and term from a file name, or None if it is not a snapshot's."""
    match = _NAME.fullmatch(name)
    return (int(match[1], 16), int(match[2], 16)) if match else None


def pack_header(cluster_id: int, point: raft.snapshot_metadata) -> tuple[bytes, int]:
    """Return the header, and its CRC, which seeds the first block's CRC."""
    metadata = point.to_xdr()
    data = _HEADER.pack(_MAGIC, FORMAT_VERSION, len(metadata), cluster_id) + metadata
    crc = crc32(data)
    return data + _CRC.pack(crc), crc


def pack_block(data: bytes, crc: int) -> tuple[bytes, int]:
    """Return a block and its CRC. `crc` is the previous block's CRC."""
    crc = crc32(data, crc32(_CRC.pack(len(data)), crc))
    return _BLOCK.pack(len(data), crc) + data, crc


def pack_end(size: int, crc: int) -> bytes:
    """Return the end marker for `size` bytes of content."""
    total = _SIZE.pack(size)
    return _BLOCK.pack(0, crc32(total, crc32(_CRC.pack(0), crc))) + total


def read_header(file: Readable, path: Path, cluster_id: int | None) -> Header:
    """Read and check a header. If `cluster_id` is None, the snapshot may be from any cluster.

    Raises `CorruptionError`, `UnsupportedFormatError`, `WrongOwnerError`, `OSError`.
    """
    data = file.read(0, _HEADER.size)
    if len(data) < _HEADER.size:
        raise CorruptionError(path, offset=0, problem="not a snapshot")
    magic, version, length, cluster = _HEADER.unpack(data)
    size = _HEADER.size + min(length, _MAX_METADATA) + _CRC.size
    data = file.read(0, size)
    crc = crc32(data[:-4])
    if len(data) < size or data[-4:] != _CRC.pack(crc):
        raise CorruptionError(path, offset=0, problem="the snapshot's header has a wrong checksum")
    if (magic, version) != (_MAGIC, FORMAT_VERSION):
        raise UnsupportedFormatError(
            f"{path}: format {magic.decode(errors='replace')} {version}; this program reads "
            f"{_MAGIC.decode()} {FORMAT_VERSION}; run the version that wrote it"
        )
    try:
        point = raft.snapshot_metadata.from_xdr(data[_HEADER.size : -4])
    except ValueError as error:
        raise CorruptionError(path, _HEADER.size, f"invalid snapshot metadata: {error}") from None
    if cluster_id is not None and cluster != cluster_id:
        raise WrongOwnerError(
            f"{path}: written for cluster {cluster:016x}, opened as cluster {cluster_id:016x}; "
            "use a separate directory for each node"
        )
    return Header(cluster, point, size, crc)


def read_blocks(
    file: Readable,
    path: Path,
    header: Header,
    received_size: Callable[[], int | None] = lambda: None,
) -> Iterator[bytes]:
    """Yield the content in checked blocks. At the end, check that nothing is missing.

    `received_size` returns the number of bytes that have arrived, or None if the file is complete.
    An empty piece means that the next block has not arrived yet. Raises `CorruptionError`,
    `OSError`.
    """
    offset, crc, size = header.size, header.crc, 0
    while True:
        while (limit := received_size()) is not None and not _has_arrived(file, offset, limit):
            yield b""
        start = file.read(offset, _BLOCK.size)
        if len(start) < _BLOCK.size:
            raise CorruptionError(path, offset, "the snapshot is incomplete")
        length, stored_crc = _BLOCK.unpack(start)
        if length == 0:
            break
        data = file.read(offset + _BLOCK.size, min(length, MAX_BLOCK))
        crc = crc32(data, crc32(start[:4], crc))
        if len(data) != length or crc != stored_crc:
            raise CorruptionError(path, offset, "a block of the snapshot has a wrong checksum")
        yield data
        offset += _BLOCK.size + length
        size += length
    # Read one byte more than expected, to check that the file ends here.
    end = start + file.read(offset + _BLOCK.size, _SIZE.size + 1)
    if end != pack_end(size, crc):
        raise CorruptionError(path, offset, "the end of the snapshot is damaged")


def _has_arrived(file: Readable, offset: int, end: int) -> bool:
    """Return True if the block at `offset` ends before `end`, or if it is damaged.

    Return False for the end marker, which is checked when the whole file has arrived. A block that
    is too large, or an end marker with data after it, would otherwise keep the rest in memory.
    """
    if offset + _BLOCK.size > end:
        return False
    length: int = _BLOCK.unpack(file.read(offset, _BLOCK.size))[0]
    arrived = end - offset - _BLOCK.size
    return arrived > _SIZE.size if length == 0 else length > MAX_BLOCK or length <= arrived


def check_blocks(file: File, path: Path, cluster_id: int) -> Iterator[int]:
    """Check a file block by block, and yield the number of bytes checked so far.

    Raises the errors of `read_header` and `read_blocks`.
    """
    header = read_header(file, path, cluster_id)
    end = header.size
    yield end
    for piece in read_blocks(file, path, header):
        end += _BLOCK.size + len(piece)
        yield end
    yield end + _BLOCK.size + _SIZE.size
