"""Real segments under a cluster id that no other test uses, and checks for leaks."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ipc_suite.base.named_object import DIRECTORY, object_path
from kvstore._generated.kv import kv_item
from kvstore.hotcache.layout import Geometry
from kvstore.hotcache.segments import no_semaphore_reason, semaphore_key
from kvstore.kvd.cache_writer.node_segment import CacheSegment, sweep
from kvstore.kvd.cache_writer.writer import SegmentWriter
from tests.kvstore.hotcache.in_memory_cache import RoundRobinEviction
from tests.support.plugins.machine import require

GEOMETRY = Geometry(buckets=2, ways=64, slot_bytes=512)
"""Holds any 64 keys without an eviction, even if the random hash puts them all in one bucket."""

SEMAPHORES_PER_SEGMENT = 0 if no_semaphore_reason() else 1


def semaphores(*segments: str) -> int:
    """Return how many of these segments have a semaphore."""
    rows = Path("/proc/sysvipc/sem").read_text().splitlines()[1:]
    return len(
        {int(row.split()[0]) for row in rows} & {semaphore_key(segment) for segment in segments}
    )


class Host:
    """The shared memory of one cluster on this host."""

    def __init__(self) -> None:
        self.cluster = secrets.randbits(64)
        self._seen: set[str] = set()

    def segments(self) -> list[str]:
        """Return the file names of all existing segments."""
        names = sorted(path.name for path in DIRECTORY.glob(f"sunrpc-kv-{self.cluster:016x}-*"))
        self._seen.update(name for name in names if not name.endswith("-side"))
        return names

    def semaphores(self) -> int:
        """Return how many of the segments seen so far still have a semaphore."""
        self.segments()
        return semaphores(*self._seen)

    def sweep(self) -> int:
        """Remove the segments left behind by dead processes, and return the count."""
        self.segments()
        return len(sweep(self.cluster))


def memory_file(name: str) -> Path:
    """Return the file behind the shared memory object `name`, which begins with a slash."""
    return DIRECTORY / name[1:]


def lock_file(name: str) -> Path:
    """Return the lock file that a segment's users hold."""
    return object_path("hot-keys", name[1:])


@contextmanager
def clean_host() -> Iterator[Host]:
    """Yield a host, and check at the end that nothing is left on it. Clean up in any case."""
    require("hot keys")
    host = Host()
    try:
        yield host
        assert not list(DIRECTORY.glob(f"*{host.cluster:016x}*"))
        assert not host.semaphores()
    finally:
        host.sweep()


@contextmanager
def writing(
    host: Host, geometry: Geometry = GEOMETRY, *, node: int = 1
) -> Iterator[tuple[CacheSegment, SegmentWriter]]:
    """Yield a new segment and its writer, both in this process."""
    segment = CacheSegment(host.cluster, node, geometry)
    host.segments()
    try:
        yield segment, writer_of(segment)
    finally:
        segment.close()


def writer_of(segment: CacheSegment) -> SegmentWriter:
    return SegmentWriter(
        segment.memory,
        segment.header,
        RoundRobinEviction(segment.header.geometry.ways),
    )


def stored_item(key: bytes, revision: int) -> kv_item:
    """Return a key's item at `revision`. Everything but the key differs between revisions."""
    value = (key + b"=%d;" % revision) * (revision * 7 % 23 + 1)
    return kv_item(key, value, revision, revision, revision, revision)
