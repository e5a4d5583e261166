"""The memory that this process uses, and how much more is available. Linux only.

The kernel kills processes when the host runs out of memory. It also kills processes in a control
group (cgroups(7)) that reaches its limit, such as a container, pod or service. Cached files count
as free memory, because the kernel can drop them at any time. Shared memory does not.
"""

import os
import sys
from collections.abc import Iterator
from enum import IntEnum
from functools import cache
from pathlib import Path
from typing import Final, NamedTuple

_PAGE_SIZE: Final = os.sysconf("SC_PAGE_SIZE")
_CGROUP_ROOT: Final = Path("/sys/fs/cgroup")
_MEMINFO: Final = Path("/proc/meminfo")
_CGROUP_VERSIONS: Final = (
    ("memory.usage_in_bytes", ("memory.limit_in_bytes",), "total_"),
    ("memory.current", ("memory.max", "memory.high"), ""),
)
"""For each version of control groups: the file with the memory in use, the files with its limits,
and the prefix of the statistics that include child groups."""


class Memory(NamedTuple):
    """The free bytes of the host or a control group, and its limit."""

    free: int
    limit: int

    @property
    def reserve(self) -> int:
        """Bytes that a node keeps free for pending requests, deletes, snapshots and restarts."""
        return min(self.limit // 4, 64 << 20)


class Share(IntEnum):
    """The parts of a node that may take a share of its memory limit: 16 means a sixteenth.

    Most parts also have a fixed maximum, which applies with 4 GiB of memory or more.
    """

    HISTORY = 16
    """Old versions of keys. A snapshot or an audit in progress can hold up to as much again."""
    CALLS = 32
    """Calls in progress. Until a change is applied, a node has up to four copies of it."""
    BATCH = 128
    """The changes that are written to the log at once. A compaction waits behind two batches."""
    LOG = 32
    """The newest entries of the log. The leader keeps more while a follower needs them."""
    UNAPPLIED_LOG = 8
    """The log of a follower that applies entries more slowly than it receives them."""
    HOT_KEYS = 32
    """The shared memory, unless the operator has chosen its size."""
    FREED = 32
    """Freed memory that the allocator keeps."""
    BUFFERS = 8
    """Incomplete calls, and unread replies. They are rarely large, and come out of the reserve."""

    def size(self, maximum: int) -> int:
        """Return this share of the process's memory limit in bytes, but at most `maximum`."""
        return min(memory_limit() // self, maximum)


def memory_limit() -> int:
    """Return the bytes of memory that this process can have, or `sys.maxsize` if unknown."""
    try:
        return available_memory().limit
    except OSError:
        return sys.maxsize


def available_memory() -> Memory:
    """Return the least free memory, and the lowest limit, of the host and the control groups.

    Raises `OSError`.
    """
    limit = os.sysconf("SC_PHYS_PAGES") * _PAGE_SIZE
    host = Memory(_parse_statistic(_MEMINFO.read_bytes(), "MemAvailable:") * 1024, limit)
    free, limits = zip(host, *_read_group_memory(limit), strict=True)
    return Memory(min(free), min(limits))


def resident_bytes() -> int:
    """Return the resident memory of this process, or 0 if it is unknown."""
    try:
        # The second field is the number of resident pages (proc(5)).
        return int(Path("/proc/self/statm").read_bytes().split()[1]) * _PAGE_SIZE
    except OSError, IndexError:
        return 0


def _read_group_memory(host_limit: int) -> Iterator[Memory]:
    """Yield the memory of each control group whose limit is lower than the host's memory."""
    for group in read_cgroups():
        limit = min(map(_read_number, group.limits))
        if limit < host_limit:
            text = group.statistics.read_bytes()
            cached = sum(_parse_statistic(text, name) for name in group.cached)
            yield Memory(max(limit - _read_number(group.used) + cached, 0), limit)


class _Group(NamedTuple):
    """The files of a control group."""

    limits: tuple[Path, ...]
    used: Path
    statistics: Path
    cached: tuple[str, str]
    """The names of the statistics that count cached files."""


@cache
def read_cgroups() -> tuple[_Group, ...]:
    """Return this process's control group and its ancestors.

    In a container, the directories listed in `/proc/self/cgroup` may be missing. The group's files
    are then in the top directory.
    """
    directories: list[Path] = []
    cgroup_file = Path("/proc/self/cgroup")
    for line in cgroup_file.read_text("utf-8").splitlines() if cgroup_file.exists() else ():
        _, controllers, path = line.split(":", 2)
        if controllers in {"", "memory"}:  # "" for version 2
            top = _CGROUP_ROOT / controllers
            group = top / path.lstrip("/")
            directories += (d for d in (group, *group.parents) if d.is_relative_to(top))
    return tuple(
        _Group(
            limits,
            directory / used,
            directory / "memory.stat",
            (f"\n{prefix}inactive_file", f"\n{prefix}active_file"),
        )
        for directory in directories
        for used, names, prefix in _CGROUP_VERSIONS
        if (limits := tuple(filter(Path.exists, (directory / name for name in names))))
    )


def _read_number(file: Path) -> int:
    text = file.read_bytes().strip()
    return sys.maxsize if text == b"max" else int(text)


def _parse_statistic(text: bytes, name: str) -> int:
    _, _, rest = text.partition(name.encode())
    return int(rest.split(None, 1)[0])
