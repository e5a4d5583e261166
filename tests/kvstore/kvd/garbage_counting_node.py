"""A kvd that collects no cyclic garbage until it gets SIGURG.

Then it prints a line with the types of all unreachable objects, and of those that are alive. While
its data directory has a file `FULL`, its disk has no free space beyond one segment of the log.
"""

import gc
import json
import re
import signal
import sys
from collections import Counter, deque
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from kvstore.kvd.server import event_loop
from kvstore.kvd.storage.vfs import OsVfs
from tests.kvstore.kvd.kvd_with_settings import main

if TYPE_CHECKING:
    from tests.kvstore.cluster import Kvd

FULL = "full"
SEGMENT_SIZE = 5 << 20
LARGE_BYTES = "bytes in large values"
PREFIX = "garbage: "

_TABLES = re.compile("Lease|LockQueue|Watch")


class ObjectCounts(NamedTuple):
    """The number of objects of each type.

    `alive` also has the sizes of the tables of leases, locks and watches, as "Class.attribute".
    """

    garbage: Counter[str]
    alive: Counter[str]


def count_objects(node: Kvd) -> ObjectCounts:
    """Return a node's objects. The garbage is that since the last call."""
    node.process.send_signal(signal.SIGURG)
    return ObjectCounts(*map(Counter, json.loads(node.wait_for(re.compile(f"{PREFIX}(.*)"))[1])))


def reachable_from_garbage() -> list[object]:
    """Return the objects that the garbage refers to, and which the collector does not track."""
    untracked: dict[int, object] = {}
    parents: list[object] = gc.garbage
    while parents:
        children = {id(child): child for child in gc.get_referents(*parents)}
        parents = [c for i, c in children.items() if not gc.is_tracked(c) and i not in untracked]
        untracked.update((id(parent), parent) for parent in parents)
    return list(untracked.values())


def count_alive() -> Counter[str]:
    objects, alive = gc.get_objects(), Counter[str]()
    counts = Counter(map(type, objects))
    for kind, count in counts.items():
        alive[kind.__name__] += count
    tables = {kind for kind in counts if _TABLES.search(kind.__name__)}
    for table in [table for table in objects if type(table) in tables]:
        for name, value in getattr(table, "__dict__", {}).items():
            if isinstance(value, dict | set | list | deque):
                alive[f"{type(table).__name__}.{name}"] += len(value)
    return alive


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
    if gc.garbage:
        gc.garbage.clear()
        gc.collect()
    print(PREFIX + json.dumps([types, count_alive()]), flush=True)


def free_bytes(self: OsVfs, directory: Path) -> int:
    return SEGMENT_SIZE + 1000 if (directory / FULL).exists() else 1 << 40


if __name__ == "__main__":
    vars(event_loop)["_GC_THRESHOLDS"] = (0,)
    OsVfs.free_bytes = free_bytes
    signal.signal(signal.SIGURG, print_garbage)
    sys.exit(main())
