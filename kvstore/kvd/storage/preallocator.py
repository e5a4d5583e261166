"""Preallocation of log segments, which are zero-filled and synced before use.

Reserving the space with `fallocate` would be faster than writing zeros. But then appends would take
longer, because the first write to each block would also wait for the file system's journal.

The next segment can be created in advance, in any thread. This *spare* segment also serves as a
reserve when the disk is full.
"""

from contextlib import suppress
from pathlib import Path
from threading import Lock

from kvstore.kvd.storage.errors import DiskFullError, is_disk_full
from kvstore.kvd.storage.segment_format import SegmentHeader, pack_segment_header
from kvstore.kvd.storage.vfs import File, Vfs, repeat_if_deleted

SPARE_NAME = "spare.tmp"

_ZEROS = bytes(1 << 20)


class Preallocator:
    """Creates segments of `size` bytes in `directory`, and keeps up to one spare. Thread-safe."""

    def __init__(self, vfs: Vfs, directory: Path, size: int) -> None:
        """Create nothing yet. The first new segment replaces any spare left by an earlier run."""
        self.size = size
        self._vfs = vfs
        self._directory = directory
        self._path = directory / SPARE_NAME
        self._lock = Lock()
        self.spare: File | None = None
        """The spare segment, or None."""

    def prepare(self) -> None:
        """Create a spare segment if there is none. Raises `DiskFullError`, `OSError`."""
        # If the directory is deleted meanwhile, the log must stay usable, and it needs no spare.
        with self._lock, suppress(FileNotFoundError):
            if self.spare is None:
                self.spare = self._create_file(self.size, is_spare=True)

    def start_segment(self, header: SegmentHeader) -> tuple[Path, File]:
        """Turn the spare segment, or a new one, into the one described by `header`.

        A spare that is too small or was deleted is not used. If the file or its directory is
        deleted during this call, both are created again.

        Raises `DiskFullError`, after which nothing has changed, and `OSError`, after which the
        state of the directory is unknown.
        """
        return repeat_if_deleted(lambda: self._start_segment(header))

    def _start_segment(self, header: SegmentHeader) -> tuple[Path, File]:
        path = self._directory / header.name
        with self._lock:
            file, self.spare = self.spare, None
            if file is not None and (header.size > self.size or not file.is_at(self._path)):
                file.close()
                file = None
            file = file or self._create_file(header.size, is_spare=False)
            try:
                file.write(0, pack_segment_header(header))
                file.sync()
                self._vfs.rename(self._path, path)
            except OSError as error:
                raise self._discard(file, error) from error
            try:
                self._vfs.sync_directory(self._directory)
            except BaseException:
                file.close()
                raise
            return path, file

    def close(self) -> None:
        """Close the spare. Its file stays until the next one is created."""
        with self._lock:
            if self.spare is not None:
                self.spare.close()
                self.spare = None

    def _create_file(self, size: int, *, is_spare: bool) -> File:
        """Create a file of zeros.

        A spare is synced after each write, since one large sync would delay the appends that go on
        meanwhile. Otherwise the log is waiting for the file, and the caller syncs it once.
        """
        self._vfs.make_directory(self._directory)  # it may have been deleted
        if SPARE_NAME in self._vfs.names(self._directory):
            self._vfs.remove(self._path)
        try:
            file = self._vfs.create(self._path)
        except OSError as error:
            raise self._translate_disk_full(error) from error
        try:
            for offset in range(0, size, len(_ZEROS)):
                file.write(offset, _ZEROS[: size - offset])
                if is_spare:
                    file.sync()
        except OSError as error:
            raise self._discard(file, error) from error
        return file

    def _discard(self, file: File, error: OSError) -> OSError | DiskFullError:
        """Delete an unfinished segment after `error`, and return the exception to raise."""
        file.close()
        with suppress(OSError):
            self._vfs.remove(self._path)
        return self._translate_disk_full(error)

    def _translate_disk_full(self, error: OSError) -> OSError | DiskFullError:
        if not is_disk_full(error):
            return error
        return DiskFullError(f"{self._directory}: no space for a log segment of {self.size} bytes")
