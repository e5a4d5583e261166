"""The content of a directory that `kvctl sync` writes."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from kvstore.cli.synced_directory import Files

PRIVATE_DIR = ".kvctl-sync"


def read_tree(path: Path) -> Files:
    """Return the files under `path`. Empty directories appear with a trailing slash."""
    files = {}
    for parent, directories, names in os.walk(path):
        if PRIVATE_DIR in directories:
            directories.remove(PRIVATE_DIR)
        relative_path = Path(parent).relative_to(path)
        for name in names:
            with suppress(FileNotFoundError):  # kvctl has just deleted it
                files[os.fsencode(relative_path / name)] = Path(parent, name).read_bytes()
        if not directories and not names and parent != str(path):
            files[os.fsencode(relative_path) + b"/"] = b""
    return files
