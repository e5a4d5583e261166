"""A kvd with a faulty disk. A file next to the data directory names the current fault."""

from __future__ import annotations

import errno
import json
import os
import sys
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from kvstore.kvd.storage.vfs import OsFile, OsVfs
from tests.kvstore.kvd.kvd_with_settings import main

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.kvstore.cluster import Cluster, Kvd

FAULT_SUFFIX = ".fault"
"""The suffix of the fault file. If the file exists, it contains one of the faults below."""
HANGS, SLOW, NO_BYTES, NO_INODES = "hangs", "slow", "no bytes", "no inodes"
_SLOW_SYNC = 2.5
"""Seconds that a slow sync takes."""


def use_failing_disks(cluster: Cluster, **settings: float) -> None:
    """Make the nodes run this program when they start. `settings` are fields of `NodeConfig`."""
    for node in cluster.nodes.values():
        node.program = [sys.executable, "-m", __name__, json.dumps(settings)]


@contextmanager
def disk_fault(fault: str, *nodes: Kvd) -> Iterator[None]:
    """Give the disks of these nodes a fault during the block."""
    files = [node.directory.with_suffix(FAULT_SUFFIX) for node in nodes]
    for file in files:
        file.write_text(fault, "utf-8")
    try:
        yield
    finally:
        for file in files:
            file.unlink()


def inject_faults(file: Path) -> None:
    """Patch this process's disk access to show whichever fault `file` currently names."""
    sync, create = OsFile.sync, OsVfs.create
    free_bytes, free_files = OsVfs.free_bytes, OsVfs.free_files

    def current_fault() -> str:
        with suppress(FileNotFoundError):
            return file.read_text("utf-8")
        return ""

    def faulty_sync(self: OsFile) -> None:
        if current_fault() == SLOW:
            time.sleep(_SLOW_SYNC)
        while current_fault() == HANGS:
            time.sleep(0.05)
        sync(self)

    def faulty_create(self: OsVfs, path: Path) -> OsFile:
        if current_fault() in {NO_BYTES, NO_INODES}:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(path))
        return create(self, path)

    OsFile.sync = faulty_sync
    OsVfs.create = faulty_create
    OsVfs.free_bytes = lambda *path: 0 if current_fault() == NO_BYTES else free_bytes(*path)
    OsVfs.free_files = lambda *path: 0 if current_fault() == NO_INODES else free_files(*path)


if __name__ == "__main__":
    (directory,) = (word.split("=")[1] for word in sys.argv if word.startswith("--data-dir="))
    inject_faults(Path(directory).with_suffix(FAULT_SUFFIX))
    sys.exit(main())
