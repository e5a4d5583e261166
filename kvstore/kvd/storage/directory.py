"""The small files of a data directory, next to its log and snapshots (see `layout`).

They identify the directory and its node, and record how much of the log must exist.

The process that uses the directory locks the empty file `lock`, and the directory itself.

`directory-id` identifies the directory. It holds 16 random bytes, chosen when the directory is
created, and the number of times that the node was started (8 bytes). Other members know the random
bytes. So they notice if the node loses its directory and restarts with a new one.

`member` names the node's cluster, and records how much of the log must exist (`ExpectedLog`). This
reveals if the directory has lost just its log, or the log's tail. Other members cannot detect that,
and still rely on the votes and entries that this node acknowledged:

    offset  bytes
       0      4    magic
       4      8    cluster id, 0 while there is no log
      12      8    newest segment with acknowledged data, 0 for none
      20      4    CRC-32 of the above

The file has two such slots, one sector each, which are overwritten in turn. This way, a crash
leaves at least one intact, and writing needs no free space. An append writes the log first, then
this file, and then returns. After a crash in between, the log is ahead, and this file is updated at
startup. While the segment is 0, nothing was acknowledged, and the log may be empty or missing.

The third sector has the number of the newest batch in the log (8 bytes) and a CRC-32 of it. It is
written when a batch is on disk, but not synced, as that would take as long as the batch itself. It
is exact after a stop or a `kill -9`, but may be some seconds old after a power failure.

`led` has the last term in which the node was leader (8 bytes) and its CRC-32. After a restart, a
node normally waits for an election timeout, because it may have promised another leader not to vote
(see `replica.first_election`). If it was the last leader itself, it made no such promise,
and starts an election at once. If the file is missing, damaged or stale, the node just waits.

`shared-memory` has the id of the shared memory in which the node published leases (8 bytes) and
its CRC-32. If the node restarts with different shared memory, as in a new container, it first waits
for the lease in the old memory to expire, because programs may still be reading from it.

All numbers are big-endian. Except as described above, files are replaced atomically, so a crash
leaves either the old or the new version.
"""

import os
import struct
import sys
from collections.abc import Callable
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from threading import Lock, RLock
from typing import Final, NamedTuple
from zlib import crc32

from _sunrpc_stdlib.closeable import Closeable
from _sunrpc_stdlib.guards.probes import exists
from kvstore.kvd._generated import raft
from kvstore.kvd.storage import layout
from kvstore.kvd.storage.errors import CorruptionError, DirectoryLockedError, is_disk_full
from kvstore.kvd.storage.vfs import File, Vfs


def _replace_file(vfs: Vfs, directory: Path, name: str, data: bytes) -> None:
    """Replace a file atomically and durably. Raises `OSError`."""
    new = layout.draft_name(name)
    if new in vfs.names(directory):
        vfs.remove(directory / new)
    with closing(vfs.create(directory / new)) as file:
        file.write(0, data)
        file.sync()
    vfs.rename(directory / new, directory / name)
    vfs.sync_directory(directory)


_NUMBER: Final = struct.Struct(">Q")
_CRC: Final = struct.Struct(">I")


def _with_crc(data: bytes) -> bytes:
    return data + _CRC.pack(crc32(data))


def _read_number(vfs: Vfs, directory: Path, name: str, offset: int) -> int:
    """Return a number that is stored with its checksum, or 0 if there is none."""
    if name not in vfs.names(directory):
        return 0
    with closing(vfs.open(directory / name)) as file:
        data = file.read(offset, _NUMBER.size + _CRC.size)
    number = data[: _NUMBER.size]
    return int(_NUMBER.unpack(number)[0]) if data == _with_crc(number) else 0


# ---------------------------------------------------------------------- the lock

# Record locks belong to the process, not to the file descriptor. The kernel would grant a second
# lock in the same process, and closing either descriptor would release both. So the process keeps a
# list of its locked files.
_locked_files: set[tuple[int, int]] = set()
"""The results of `_file_id` for the locked files."""
_locked_files_guard = Lock()

# struct flock of 64-bit Linux: type, whence, start, length, pid.
_FLOCK = struct.Struct("@hhqqi4x")


class DirectoryLock(Closeable):
    """Exclusive use of a data directory until `close`. Forked children do not inherit it.

    The directory must exist. Raises `DirectoryLockedError` if it is in use, and `OSError`. On
    Windows, where no node runs, it only prevents a second lock in the same process.
    """

    def __init__(self, directory: Path) -> None:
        """Acquire the lock without waiting."""
        self._path = directory / layout.LOCK
        self._relock_guard = RLock()
        self._file_resources = ExitStack()
        self._directory_resources = ExitStack()
        self._file_id = self._directory_id = (0, 0)
        try:
            self._acquire()
        except BaseException:
            self.close()
            raise

    def _acquire(self) -> None:
        """Lock the lock file, and also the directory unless it is already locked."""
        path = self._path
        with _locked_files_guard, ExitStack() as resources:
            # Check by name, since opening and closing the file would release this process's lock.
            with suppress(FileNotFoundError):
                if _file_id(path.stat()) in _locked_files:
                    raise DirectoryLockedError(path.parent, os.getpid())
            descriptor = os.open(path, os.O_RDWR | os.O_CREAT | getattr(os, "O_NOFOLLOW", 0), 0o600)
            resources.callback(os.close, descriptor)
            if sys.platform != "win32":
                import fcntl

                # The lock file may be deleted, so lock the directory itself, too. The file also
                # keeps other hosts out, and identifies the process that holds the lock.
                try:
                    if _file_id(path.parent.stat()) != self._directory_id:
                        self._acquire_directory()
                    fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except (BlockingIOError, PermissionError) as error:
                    if error.filename:  # the directory cannot be opened
                        raise
                    raise DirectoryLockedError(path.parent, _find_lock_holder(descriptor)) from None
            file_id = _file_id(os.fstat(descriptor))
            _locked_files.add(file_id)
            resources.callback(_locked_files.discard, file_id)
            self._file_resources.close()
            self._file_id, self._file_resources = file_id, resources.pop_all()

    def _acquire_directory(self) -> None:
        self._directory_resources.close()
        with ExitStack() as resources:
            descriptor = os.open(self._path.parent, os.O_RDONLY)
            resources.callback(os.close, descriptor)
            _lock_directory(descriptor, resources)
            self._directory_id, self._directory_resources = (
                _file_id(os.fstat(descriptor)),
                resources.pop_all(),
            )

    def relock(self) -> bool:
        """Lock the directory again if it or its lock file was deleted or replaced.

        Return False if the lock was still intact. Raises `DirectoryLockedError` if another process
        has locked the directory, and `OSError`.
        """
        with self._relock_guard:
            with suppress(FileNotFoundError):
                if _file_id(self._path.stat()) == self._file_id:
                    return False
            self._acquire()
            return True

    def check(self) -> None:
        """Lock the directory again if it was replaced, and raise `OSError` if that fails.

        Do nothing while the lock file is missing: the node's `DeletedFileDetector` calls `relock`.
        """
        if exists(self._path):
            try:
                self.relock()
            except DirectoryLockedError as error:
                raise OSError(str(error)) from None

    def close(self) -> None:
        """Release the directory. Further calls do nothing."""
        with _locked_files_guard:
            self._file_resources.close()
            self._directory_resources.close()


def _lock_directory(descriptor: int, resources: ExitStack) -> None:
    """Lock an open directory until `resources` is closed, if its file system supports that.

    Raises `BlockingIOError`.
    """
    if sys.platform == "win32":
        return
    import fcntl

    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise
    except OSError:  # some file systems can only lock files
        return
    # Closing is not enough: a forked child has the directory open, too.
    resources.callback(fcntl.flock, descriptor, fcntl.LOCK_UN)


def _file_id(status: os.stat_result) -> tuple[int, int]:
    return status.st_dev, status.st_ino


def _find_lock_holder(descriptor: int) -> int | None:
    """Return the id of the process that holds the lock, or None if it is unknown.

    The process may have exited, or run in another container.
    """
    if sys.platform != "linux":
        return None
    import fcntl

    request = _FLOCK.pack(fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
    lock_type, _, _, _, pid = _FLOCK.unpack(fcntl.fcntl(descriptor, fcntl.F_GETLK, request))
    return pid if lock_type != fcntl.F_UNLCK and pid > 0 else None


# ---------------------------------------------------------------------- the directory's identity

NO_DIRECTORY_ID: Final = bytes(raft.DIRECTORY_ID_SIZE)
"""The placeholder for a member whose directory is still unknown."""


class DirectoryIdentity(NamedTuple):
    """A directory's random id, and the number of times that its node was started."""

    directory_id: bytes
    incarnation: int


def was_started(vfs: Vfs, directory: Path) -> bool:
    """Return True if a node was started on `directory` before. Raises `OSError`."""
    return layout.IDENTITY in vfs.names(directory)


def next_incarnation(
    vfs: Vfs, directory: Path, random_bytes: Callable[[int], bytes]
) -> DirectoryIdentity:
    """Record a start of the node on disk, and return the directory's identity.

    The caller must hold the directory's lock. Raises `CorruptionError`, `OSError`.
    """
    if was_started(vfs, directory):
        directory_id, previous_incarnation = read_identity(vfs, directory)
    else:
        directory_id, previous_incarnation = _new_directory_id(random_bytes), 0
    incarnation = previous_incarnation + 1
    try:
        write_identity(vfs, directory, DirectoryIdentity(directory_id, incarnation))
    except OSError as error:
        if not previous_incarnation or not is_disk_full(error):
            raise
        # A full disk has no room for a new file, so overwrite the number. It is in one sector, so a
        # crash leaves either the old or the new number.
        with closing(vfs.open(directory / layout.IDENTITY)) as file:
            file.write(raft.DIRECTORY_ID_SIZE, _NUMBER.pack(incarnation))
            file.sync()
    return DirectoryIdentity(directory_id, incarnation)


def _new_directory_id(random_bytes: Callable[[int], bytes]) -> bytes:
    while (directory_id := random_bytes(raft.DIRECTORY_ID_SIZE)) == NO_DIRECTORY_ID:
        pass
    return directory_id


def write_identity(vfs: Vfs, directory: Path, identity: DirectoryIdentity) -> None:
    """Replace the identity of a directory. Raises `OSError`."""
    _replace_file(
        vfs, directory, layout.IDENTITY, identity.directory_id + _NUMBER.pack(identity.incarnation)
    )


def read_identity(vfs: Vfs, directory: Path) -> DirectoryIdentity:
    """Return the identity of a directory that a node has used.

    Raises `CorruptionError`, `OSError`.
    """
    path = directory / layout.IDENTITY
    size = raft.DIRECTORY_ID_SIZE + _NUMBER.size
    with closing(vfs.open(path)) as file:
        data = file.read(0, size + 1)
    if len(data) != size or data.startswith(NO_DIRECTORY_ID):
        raise CorruptionError(
            path, offset=0, problem=f"not a valid directory identity ({len(data)} bytes)"
        )
    return DirectoryIdentity(
        data[: raft.DIRECTORY_ID_SIZE], int.from_bytes(data[raft.DIRECTORY_ID_SIZE :])
    )


# ---------------------------------------------------------------------- the expected log

_MAGIC: Final = b"kvmb"
_SLOT: Final = struct.Struct(">4sQQ")
_SLOT_SIZE: Final = 512
_BATCH_OFFSET: Final = 2 * _SLOT_SIZE


class ExpectedLog(NamedTuple):
    """The cluster id of the expected log, and its newest segment with acknowledged data."""

    cluster_id: int
    segment: int


NO_LOG_EXPECTED: Final = ExpectedLog(cluster_id=0, segment=0)
"""The expected log of a node that has never joined a cluster."""


def read_expected_log(vfs: Vfs, directory: Path) -> ExpectedLog:
    """Return the expected log of a data directory. Raises `CorruptionError`, `OSError`."""
    path = directory / layout.EXPECTED_LOG
    names = vfs.names(directory)
    if layout.EXPECTED_LOG not in names:
        if layout.IDENTITY in names or layout.LAST_LED_TERM in names:  # both are written later
            raise CorruptionError(path, offset=0, problem="the file is missing")
        return NO_LOG_EXPECTED
    with closing(vfs.open(path)) as file:
        data = file.read(0, 2 * _SLOT_SIZE)
    records = [
        expected
        for offset in (0, _SLOT_SIZE)
        if (expected := _unpack(data[offset : offset + _SLOT_SIZE]))
    ]
    if not records:
        raise CorruptionError(
            path, offset=0, problem=f"no valid record in this file of {len(data)} bytes"
        )
    return max(records, key=lambda expected: expected.segment)


def remove_expected_log(vfs: Vfs, directory: Path) -> None:
    """Remove the record, so that no node starts on the directory. Raises `OSError`."""
    if layout.EXPECTED_LOG in vfs.names(directory):
        vfs.remove(directory / layout.EXPECTED_LOG)
        vfs.sync_directory(directory)


def write_expected_log(vfs: Vfs, directory: Path, expected: ExpectedLog) -> None:
    """Replace the record of the expected log. Raises `OSError`."""
    # Write all three sectors now, so that later updates need no free space.
    _replace_file(vfs, directory, layout.EXPECTED_LOG, _pack(expected) * 2 + bytes(_SLOT_SIZE))


def write_newest_segment(vfs: Vfs, directory: Path, expected: ExpectedLog) -> None:
    """Record a newer segment of the same log. Raises `OSError`."""
    with closing(vfs.open(directory / layout.EXPECTED_LOG)) as file:
        # Segment numbers rise by one, so the two slots alternate.
        file.write(expected.segment % 2 * _SLOT_SIZE, _pack(expected))
        file.sync()


def read_newest_batch(vfs: Vfs, directory: Path) -> int:
    """Return the number of the newest recorded batch, or 0 if there is none. Raises `OSError`."""
    return _read_number(vfs, directory, layout.EXPECTED_LOG, _BATCH_OFFSET)


class NewestBatch:
    """An open file that records the number of the log's newest batch."""

    def __init__(self, vfs: Vfs, directory: Path) -> None:
        """Open the file, which must exist. Raises `OSError`."""
        self.path = directory / layout.EXPECTED_LOG
        self.file: File = vfs.open(self.path)

    def write(self, number: int) -> None:
        """Record a batch that is on disk. Ignore errors: an older number is safe."""
        try:
            self.file.write(_BATCH_OFFSET, _with_crc(_NUMBER.pack(number)))
        except OSError:
            return

    def close(self) -> None:
        """Sync and close the file."""
        with suppress(OSError):
            self.file.sync()
        self.file.close()


def _pack(expected: ExpectedLog) -> bytes:
    return _with_crc(_SLOT.pack(_MAGIC, *expected)).ljust(_SLOT_SIZE, b"\0")


def _unpack(slot: bytes) -> ExpectedLog | None:
    data = slot[: _SLOT.size]
    if len(data) < _SLOT.size or not slot.startswith(_with_crc(data)):
        return None
    magic, cluster_id, segment = _SLOT.unpack(data)
    return ExpectedLog(cluster_id, segment) if magic == _MAGIC else None


# ---------------------------------------------------------------------- the newest term led


def read_last_led_term(vfs: Vfs, directory: Path) -> int:
    """Return the last term in which the node was leader, or 0 if none. Raises `OSError`."""
    return _read_number(vfs, directory, layout.LAST_LED_TERM, offset=0)


def write_last_led_term(vfs: Vfs, directory: Path, term: int) -> None:
    """Record that the node is the leader in `term`. Raises `OSError`."""
    _replace_file(vfs, directory, layout.LAST_LED_TERM, _with_crc(_NUMBER.pack(term)))


# ---------------------------------------------------------------------- the shared memory


def read_shared_memory_id(vfs: Vfs, directory: Path) -> int:
    """Return the id of the shared memory used last, or 0 if there is none. Raises `OSError`."""
    return _read_number(vfs, directory, layout.SHARED_MEMORY, offset=0)


def write_shared_memory_id(vfs: Vfs, directory: Path, number: int) -> None:
    """Record the id of the shared memory that the node uses, or 0 for none. Raises `OSError`."""
    data = _with_crc(_NUMBER.pack(number))
    if layout.SHARED_MEMORY not in vfs.names(directory):
        _replace_file(vfs, directory, layout.SHARED_MEMORY, data)
        return
    # A full disk has no room for a new file. Overwriting is safe, since the data is in one sector.
    with closing(vfs.open(directory / layout.SHARED_MEMORY)) as file:
        file.write(0, data)
        file.sync()
