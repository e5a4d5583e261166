"""Disks that fail: a simulated one in memory, and a wrapper of the real one.

`FaultyDisk` separates what programs see (the page cache) from what is durable (the platter). A
power failure keeps an arbitrary part of the unsynced writes: either a random subset of their
512-byte sectors, or everything up to a random byte, in write order. File names are durable once
their directory is synced. Until then, any change to them may be lost.

A failed sync drops the data that it could not write, but marks it as clean, as Linux does. Programs
still read this data until the cache evicts it, and no later sync writes it.
"""

from __future__ import annotations

import copy
import errno
import os
import threading
from collections.abc import Callable
from itertools import count
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Literal

from kvstore.kvd.storage.vfs import OsVfs

if TYPE_CHECKING:
    from kvstore.kvd.storage.vfs import File


SECTOR = 512
PAGE = 4096


class Crash(BaseException):
    """A simulated process crash during a disk call. Not an `Exception`, so nothing catches it."""


class Content:
    """The content of one file, in the cache and on the platter."""

    def __init__(self) -> None:
        self.cache = bytearray()
        self.platter = bytearray()
        self.unsynced: list[tuple[int, bytes]] = []
        self.is_unreadable = False

    def write(self, offset: int, data: bytes) -> None:
        _overwrite(self.cache, offset, data)
        self.unsynced.append((offset, data))

    def flush(self) -> None:
        for offset, data in self.unsynced:
            _overwrite(self.platter, offset, data)
        self.unsynced.clear()

    def flush_randomly(self, random: Random) -> None:
        """Write a random part of the unsynced data to the platter, and drop the rest."""
        if random.random() < 0.5:
            self._flush_up_to_random_byte(random)
        else:
            self.flush_random_sectors(random)

    def _flush_up_to_random_byte(self, random: Random) -> None:
        room = random.randint(0, sum(len(data) for _, data in self.unsynced))
        for offset, data in self.unsynced:
            _overwrite(self.platter, offset, data[:room])
            room -= min(room, len(data))
        self.unsynced.clear()

    def flush_random_sectors(self, random: Random) -> None:
        """Write random sectors of the unsynced data to the platter, and drop the rest."""
        share = random.choice((0.1, 0.5, 0.9))
        for offset, data in self.unsynced:
            start = offset
            while start < offset + len(data):
                end = min(start - start % SECTOR + SECTOR, offset + len(data))
                if random.random() < share:
                    _overwrite(self.platter, start, data[start - offset : end - offset])
                start = end
        self.unsynced.clear()

    def evict(self, random: Random) -> None:
        """Evict random clean pages from the cache, so that they are read from the platter again."""
        dirty = {
            page
            for offset, data in self.unsynced
            for page in range(offset // PAGE, (offset + len(data) - 1) // PAGE + 1)
        }
        for page in range(-(-len(self.cache) // PAGE)):
            if page not in dirty and random.random() < 0.5:
                start, end = page * PAGE, min((page + 1) * PAGE, len(self.cache))
                self.cache[start:end] = self.platter[start:end].ljust(end - start, b"\0")


def _overwrite(target: bytearray, offset: int, data: bytes) -> None:
    if not data:
        return
    if len(target) < offset:
        target.extend(bytes(offset - len(target)))
    target[offset : offset + len(data)] = data


class FaultyDisk:
    """A simulated `Vfs`. Tests set these attributes to cause faults.

    crash_in       number of calls that succeed before the process crashes
    sync_fails_in  number of syncs that succeed before one fails with EIO
    capacity       maximum size of all files together, in bytes
    copy_on_write  True if overwriting also fails on a full disk
    """

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)  # noqa: S311 (must be repeatable)
        self.crash_in: int | None = None
        self.sync_fails_in: int | None = None
        self.sync_count = 0
        self.capacity: int | None = None
        self.copy_on_write = False
        self.open_files = 0
        self._generation = 0
        """The number of processes that have ended."""
        self._names: dict[Path, Content] = {}
        self._durable_names: dict[Path, Content] = {}
        self._unsynced_names: list[dict[Path, Content | None]] = []
        self._directories = {Path("/")}
        self._durable_directories = {Path("/")}

    def copy(self) -> FaultyDisk:
        # `deepcopy` would spend most of its time on the immutable paths and the generator's state.
        paths = (*self._names, *self._durable_names, *self._directories, *self._durable_directories)
        copies: dict[int, object] = {id(path): path for path in paths}
        copies[id(self.random)] = copy.copy(self.random)
        return copy.deepcopy(self, copies)

    # Events between one process and the next.

    def kill(self) -> None:
        """End the process. Its writes stay in the cache until they are evicted."""
        self._generation += 1
        self.open_files = 0
        self.crash_in = None
        self.sync_fails_in = None
        for content in self._names.values():
            content.evict(self.random)

    @property
    def has_unsynced_writes(self) -> bool:
        return any(content.unsynced for content in self._names.values())

    def lose_power(self) -> None:
        """End the process and clear the cache. Any part of the unsynced writes may be lost."""
        self.kill()
        for change in self._unsynced_names:
            if self.random.random() < 0.5:
                _rename(self._durable_names, change)
        self._unsynced_names.clear()
        self._directories = set(self._durable_directories)
        self._names = {
            path: content
            for path, content in self._durable_names.items()
            if path.parent in self._directories
        }
        self._durable_names = dict(self._names)
        for content in self._names.values():
            content.flush_randomly(self.random)
            content.cache = bytearray(content.platter)

    def files(self) -> dict[Path, bytes]:
        return {path: bytes(content.cache) for path, content in self._names.items()}

    def put(self, path: Path, data: bytes) -> None:
        """Replace the content of a file durably."""
        content = self._names[path] = self._durable_names[path] = Content()
        self._directories.add(path.parent)
        self._durable_directories.add(path.parent)
        content.write(0, data)
        content.flush()

    def make_unreadable(self, path: Path) -> None:
        """Make all reads of a file fail with EIO."""
        self._names[path].is_unreadable = True

    def forget(self, path: Path) -> None:
        del self._names[path], self._durable_names[path]

    @property
    def used(self) -> int:
        return sum(len(content.cache) for content in self._names.values())

    # The methods of `Vfs`.

    def make_directory(self, directory: Path) -> None:
        self.step()
        self._directories.add(directory)

    def names(self, directory: Path) -> list[str]:
        self.step()
        return [path.name for path in self._names if path.parent == directory]

    def create(self, path: Path) -> FaultyFile:
        self.step()
        if path in self._names:
            raise FileExistsError(errno.EEXIST, "exists", str(path))
        if path.parent not in self._directories:
            raise FileNotFoundError(errno.ENOENT, "no such directory", str(path.parent))
        if self.capacity is not None and self.used >= self.capacity:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        content = Content()
        self._change_names({path: content})
        return self._open_file(content)

    def open(self, path: Path) -> FaultyFile:
        self.step()
        if path not in self._names:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(path))
        return self._open_file(self._names[path])

    def rename(self, old: Path, new: Path) -> None:
        self.step()
        if old not in self._names:
            raise FileNotFoundError(errno.ENOENT, "no such file", str(old))
        self._change_names({old: None, new: self._names[old]})

    def remove(self, path: Path) -> None:
        self.step()
        self._change_names({path: None})

    def sync_directory(self, directory: Path) -> None:
        self.step()
        self.fail_sync_if_due()
        changes, self._unsynced_names = self._unsynced_names, []
        for change in changes:
            if any(path.parent == directory for path in change):
                _rename(self._durable_names, change)
            else:
                self._unsynced_names.append(change)
        self._durable_directories |= {
            child for child in self._directories if child.parent == directory
        }

    def is_named(self, path: Path, content: Content) -> bool:
        return self._names.get(path) is content

    def free_bytes(self, directory: Path) -> int:
        self.step()
        assert directory in self._directories
        return 1 << 40 if self.capacity is None else max(self.capacity - self.used, 0)

    def free_files(self, directory: Path) -> int:
        return 1 << 40

    def step(self) -> None:
        """Raise `Crash` if the process is due to crash in this call."""
        if self.crash_in is not None:
            self.crash_in -= 1
            if self.crash_in < 0:
                raise Crash

    def fail_sync_if_due(self) -> None:
        self.sync_count += 1
        if self.sync_fails_in is not None:
            self.sync_fails_in -= 1
            if self.sync_fails_in < 0:
                self.sync_fails_in = None
                raise OSError(errno.EIO, os.strerror(errno.EIO))

    def accepted_part(self, offset: int, data: bytes, length: int) -> bytes | None:
        """Return the part of a write that a full disk accepts, or None if the disk is not full.

        `length` is the length of the file.
        """
        if self.capacity is None:
            return None
        growth = max(offset + len(data) - length, 0)
        if self.used + growth > self.capacity:
            return data[: max(self.capacity - self.used + len(data) - growth, 0)]
        if self.copy_on_write:
            return data[: self.random.randint(0, len(data))]
        return None

    def _open_file(self, content: Content) -> FaultyFile:
        self.open_files += 1
        return FaultyFile(self, content, self._generation)

    def _change_names(self, change: dict[Path, Content | None]) -> None:
        _rename(self._names, change)
        self._unsynced_names.append(change)

    def is_alive(self, generation: int) -> bool:
        return generation == self._generation


def _rename(names: dict[Path, Content], change: dict[Path, Content | None]) -> None:
    for path, content in change.items():
        if content is None:
            names.pop(path, None)
        else:
            names[path] = content


class FaultyFile:
    """A `File` on a `FaultyDisk`."""

    def __init__(self, disk: FaultyDisk, content: Content, generation: int) -> None:
        self._disk = disk
        self._content = content
        self._generation = generation
        self._open = True

    def _use(self) -> None:
        assert self._open, "used after close"
        assert self._disk.is_alive(self._generation), "used by a dead process"

    def read(self, offset: int, length: int) -> bytes:
        self._use()
        self._disk.step()
        if self._content.is_unreadable:
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return bytes(self._content.cache[offset : offset + length])

    def size(self) -> int:
        self._use()
        self._disk.step()
        return len(self._content.cache)

    def write(self, offset: int, data: bytes) -> None:
        self._use()
        try:
            self._disk.step()
        except Crash:
            self._content.write(offset, data[: self._disk.random.randint(0, len(data))])
            raise
        part = self._disk.accepted_part(offset, data, len(self._content.cache))
        if part is not None:
            self._content.write(offset, part)
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        self._content.write(offset, data)

    def start_sync(self, offset: int, length: int) -> None:
        """Do nothing: `lose_power` may write any part of the file anyway."""
        self._use()

    def sync(self) -> None:
        self._use()
        try:
            self._disk.step()
            self._disk.fail_sync_if_due()
        except OSError:
            # Write whole sectors only, since the process that writes them is still alive.
            self._content.flush_random_sectors(self._disk.random)
            raise
        self._content.flush()

    def is_at(self, path: Path) -> bool:
        self._use()
        self._disk.step()
        return self._disk.is_named(path, self._content)

    def close(self) -> None:
        if self._open and self._disk.is_alive(self._generation):
            self._disk.open_files -= 1
        self._open = False


Fault = Literal["crash_in", "sync_fails_in"]

type Scenario[T] = Callable[[FaultyDisk, list[T]], object]
"""A workload. It keeps the list up to date with the states that a crash could leave on disk."""

type Verify[T] = Callable[[FaultyDisk, list[T]], None]
"""A check that the disk is in one of the possible states, and is still usable."""


def fail_at_each_call[T](
    run: Scenario[T],
    initial: T,
    verify: Verify[T],
    *,
    fault: Fault,
    error: type[BaseException],
    end: Callable[[FaultyDisk], None],
    seed: int,
) -> int:
    """Run the scenario once for each call to the disk, or each sync, and make that call fail.

    The failure ends the scenario with `error`. Return the number of calls.
    """
    for steps in count():
        disk, possible = FaultyDisk(seed), [initial]
        setattr(disk, fault, steps)
        try:
            run(disk, possible)
        except error:
            end(disk)
            verify(disk, possible)
        else:
            break
    return steps


class GatedVfs(OsVfs):
    """The real file system, with errors and delays. Syncs of the log wait while `gate` is clear.

    `syncs` counts the completed syncs, and `synced_by` is the thread name of the most recent one.
    `blocked_syncs` counts those that have found the gate closed.

    `write_error` and `sync_error` are errno numbers, or 0 for no error. Segments can still be
    preallocated, unless `prevents_new_segments` is True.
    """

    def __init__(self) -> None:
        super().__init__()
        self.gate = threading.Event()
        self.gate.set()
        self.syncs = self.blocked_syncs = 0
        self.synced_by = ""
        self.write_error = 0
        self.prevents_new_segments = False
        self.sync_error = 0

    def create(self, path: Path) -> File:
        return _GatedFile(self, super().create(path), path)

    def open(self, path: Path) -> File:
        return _GatedFile(self, super().open(path), path)


class _GatedFile:
    def __init__(self, vfs: GatedVfs, file: File, path: Path) -> None:
        self._vfs = vfs
        self._file = file
        self._path = path
        self.read = file.read
        self.size = file.size
        self.is_at = file.is_at
        self.start_sync = file.start_sync
        self.close = file.close

    def write(self, offset: int, data: bytes) -> None:
        if self._vfs.write_error and (
            self._vfs.prevents_new_segments or self._path.suffix == ".wal"
        ):
            raise OSError(self._vfs.write_error, os.strerror(self._vfs.write_error))
        self._file.write(offset, data)

    def sync(self) -> None:
        if self._path.suffix == ".wal":
            self._vfs.blocked_syncs += not self._vfs.gate.is_set()
            self._vfs.gate.wait()
            if self._vfs.sync_error:
                raise OSError(self._vfs.sync_error, os.strerror(self._vfs.sync_error))
            self._vfs.syncs += 1
            self._vfs.synced_by = threading.current_thread().name
        self._file.sync()
