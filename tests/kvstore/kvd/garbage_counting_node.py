"""A kvd that collects no cyclic garbage until it gets SIGURG.

Then it prints a line with the types of all unreachable objects. While its data directory has a file
`FULL`, its disk has no free space beyond one segment of the log.
"""

import gc
import json
import signal
import sys
from collections import Counter
from pathlib import Path

from kvstore.kvd.config import DEFAULT_SEGMENT_SIZE
from kvstore.kvd.server import event_loop
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.kvd.kvd_with_settings import main

FULL = "full"
LARGE_BYTES = "bytes in large values"
PREFIX = "garbage: "


def reachable_from_garbage() -> list[object]:
    """Return the objects that the garbage refers to, and which the collector does not track."""
    untracked: dict[int, object] = {}
    parents: list[object] = gc.garbage
    while parents:
        children = {id(child): child for child in gc.get_referents(*parents)}
        parents = [c for i, c in children.items() if not gc.is_tracked(c) and i not in untracked]
        untracked.update((id(parent), parent) for parent in parents)
    return list(untracked.values())


def print_garbage(*_: object) -> None:
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    types = Counter(type(garbage).__name__ for garbage in gc.garbage)
    types[LARGE_BYTES] = sum(
        len(value)
        for value in reachable_from_garbage()
        if isinstance(value, bytes | bytearray | str) and len(value) > 10_000
    )
    gc.garbage.clear()
    gc.collect()
    print(PREFIX + json.dumps(types), flush=True)


def free_bytes(self: OsVfs, directory: Path) -> int:
    return DEFAULT_SEGMENT_SIZE // 2 if (directory / FULL).exists() else 1 << 40


if __name__ == "__main__":
    vars(event_loop)["_GC_THRESHOLDS"] = (0,)
    OsVfs.free_bytes = free_bytes
    signal.signal(signal.SIGURG, print_garbage)
    sys.exit(main())
