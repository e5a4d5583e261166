"""Claims on the names of objects, which outlast the removal of their files.

At logout, systemd removes a user's files from /dev/shm, even those in use. The next process would
then create a second object of the same name, with an empty table or a free mutex. So each user of
an object also locks a byte of the directory, which nobody removes. The high bits of its offset come
from the name, and the low bits from the file's inode.
"""

import os
from pathlib import Path
from typing import Final

from ipc_suite.base.ofd_locks import find_lock, lock_byte, unlock_all

_INODES: Final = 1 << 16
_NAMES: Final = (1 << 47) - 115
"""The largest prime for which all offsets fit in 63 bits."""


class NameClaim:
    """A process's claim that a name stands for one file. Forked children share it."""

    _directory = -1

    def acquire(self, path: Path, descriptor: int) -> bool:
        """Claim `path` for an open file. Return False if it is still claimed for another one."""
        try:
            self._directory = os.open(path.parent, os.O_RDONLY | os.O_CLOEXEC)
        except PermissionError:  # hardened hosts let users create files there, but not list them
            return True
        first = int.from_bytes(os.fsencode(path.name)) % _NAMES * _INODES
        byte = first + os.fstat(descriptor).st_ino % _INODES
        # Any user can lock the whole directory, so only a lock on a single byte is a claim.
        start, length = find_lock(self._directory, first, _INODES) or (byte, 1)
        if length == 1 and start != byte:
            return False
        lock_byte(self._directory, byte, shared=True)
        return True

    def release(self, *, for_children: bool = False) -> None:
        """Give up the claim of this process and, if `for_children`, that of its children."""
        directory, self._directory = self._directory, -1
        if directory >= 0:
            try:
                if for_children:
                    unlock_all(directory)
            finally:
                os.close(directory)
