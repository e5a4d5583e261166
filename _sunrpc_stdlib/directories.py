"""The directory for a user's data, and the durability of the names in a directory."""

import os
import sys
from pathlib import Path


def state_directory() -> Path | None:
    """Return the directory for the user's data; None for a user without a home directory."""
    state = os.environ.get("XDG_STATE_HOME")
    if state:
        return Path(state) / "sunrpc-kv"
    try:
        return Path.home() / ".local" / "state" / "sunrpc-kv"
    except RuntimeError:
        return None


def sync_directory(directory: Path) -> None:
    """Wait until the names in `directory` are on the disk. On Windows, do nothing."""
    if sys.platform == "win32":
        return
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
