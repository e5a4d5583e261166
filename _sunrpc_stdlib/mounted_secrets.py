"""Files with keys that Docker or Kubernetes provides, whose permissions a program cannot choose."""

import os
import sys
from contextlib import suppress
from pathlib import Path


def is_world_readable(file: Path) -> bool:
    """Return whether the modes of a file and its directories certainly let every user read it."""
    with suppress(OSError):  # whoever reads the file reports this
        file = file.resolve()
        is_reachable = all(directory.stat().st_mode & 0o001 for directory in file.parents)
        return is_reachable and file.is_file() and bool(file.stat().st_mode & 0o004)
    return False


def is_mounted_secret(file: Path) -> bool:
    """Return whether a file is root's and read-only, as Docker and Kubernetes mount secrets.

    A program cannot make such a file private, and reads it through its group, or as everybody does.
    """
    if sys.platform == "win32":
        return False
    status = file.stat()
    # By default, Kubernetes sets the owner's write bit, but mounts the file read-only.
    write_bits = 0o022 if os.statvfs(file).f_flag & os.ST_RDONLY else 0o222
    return status.st_uid == 0 and not status.st_mode & write_bits
