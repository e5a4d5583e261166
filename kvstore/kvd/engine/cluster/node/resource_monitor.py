"""The disk space and memory that a node keeps in reserve, so that keys can be deleted.

    free bytes                accepted
    ──────────┬───────────────────────────────────────────────────────────────
              │ everything
      reserve ┼───────────────────────────────────────────────────────────────
              │ deletes, compaction, sessions, members, votes; no puts and no new leases
      segment ┼───────────────────────────────────────────────────────────────
              │ votes only; no client changes, and no entries from the leader

The reserve has room for two segments of the log and a snapshot. The snapshot makes it possible to
shorten the log. To return to a better level, a node needs a little more free space than when it
left that level. This hysteresis prevents flapping. To accept puts again, it also needs room for the
largest change that it has rejected.

The disk is checked only periodically. In between, accepted changes count twice, since they
will be in the log and in the next snapshot. This way, a burst of changes cannot use up the reserve.

If a file system has no free inodes, it has no room for new files, so its free bytes count as 0.

Other programs may fill the disk, too. Then the node uses the spare segment of its log. It accepts
deletes until a quarter of that segment is left, and keeps the quarter for votes.

Memory has the same levels. Its reserve is smaller, because a snapshot needs little memory. The
lowest level begins at a quarter of the reserve.
"""

import sys
from collections.abc import Callable
from enum import IntEnum
from typing import Final

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.errors import NodeError, no_space_error
from kvstore.kvd.engine.memory import Memory, Share, available_memory
from kvstore.kvd.mvcc import log_commands
from kvstore.kvd.raft.messages import payload_size


class ResourceLevel(IntEnum):
    """The levels in the diagram above, from top to bottom. A higher number is worse."""

    ENOUGH = 0
    RESERVE = 1
    NONE = 2


_ENTRY_OVERHEAD: Final = 128
"""Maximum number of bytes that a change needs in the log in addition to its data."""

_SNAPSHOT_MARGIN: Final = 5 / 4
"""Factor by which a snapshot may be larger than expected."""

_MIN_FREE_FILES: Final = 16
"""Number of files that a node must be able to create: segments, a snapshot, and small files."""

_COPIES_IN_MEMORY: Final = 2
"""Copies of a change in memory: one in the log, and one in the data."""

_DISK_SHARE_OF_HISTORY: Final = 8
"""Old versions may take an eighth of the free disk space.

They need it up to three times: in the newest snapshot, in the log after it, and in the next one.
"""

MIN_HISTORY: Final = 8 << 20
"""The lowest `max_history` in bytes.

The leader follows the smallest member. Without this minimum, one full disk would take the history
from the watches on all nodes.
"""


class ResourceMonitor:
    """The free disk space and memory of a node. Call `check` regularly, and if `is_stale`."""

    def __init__(
        self,
        node_id: int,
        segment_size: int,
        free_bytes: Callable[[], int],
        ready_bytes: Callable[[], int] = lambda: 0,
        available_memory: Callable[[], Memory] = available_memory,
        free_files: Callable[[], int] = lambda: sys.maxsize,
        *,
        keeps_all_history: bool = False,
    ) -> None:
        """`free_bytes` and `free_files` query the `Vfs`; `ready_bytes` queries the `Wal`."""
        self._remedy = _COMPACT if keeps_all_history else "delete keys"
        self.free = sys.maxsize  # until the first check
        self._memory = Memory(free=sys.maxsize, limit=sys.maxsize)
        self.level = ResourceLevel.ENOUGH
        self._node_id = node_id
        self._segment_size = segment_size
        self._free_bytes = free_bytes
        self._ready_bytes = ready_bytes
        self._free_files = free_files
        self._lacks_files = False
        self._available_memory = available_memory
        self._ready_segment_bytes = 0
        """Bytes that fit into the log even if the disk is full."""
        self._largest_rejected = 0
        """Size of the largest change that was rejected since there was last enough space."""
        self._snapshot_size = 0
        self._unwritten = 0
        """Bytes that were accepted before the last check, and were not in the log by then."""
        self._accepted = 0
        """Bytes that were accepted since the last check."""
        self._quick_room = 0
        """Bytes that can be accepted without recomputing the level."""

    @property
    def reserve(self) -> int:
        """Bytes that are kept free for deletes and compaction."""
        return self._reserve(0)

    def _reserve(self, extra: int) -> int:
        snapshot = self._snapshot_size + self._unwritten + self._accepted + extra
        return 2 * self._segment_size + int(snapshot * _SNAPSHOT_MARGIN)

    @property
    def max_history(self) -> int:
        """Bytes of old versions that the node has room for, in its memory and on its disk."""
        share = min(self._memory.limit // Share.HISTORY, self.free // _DISK_SHARE_OF_HISTORY)
        return max(share, MIN_HISTORY)

    @property
    def spare_disk(self) -> int:
        """Bytes that can be written to the disk before the reserve is reached."""
        return self.free - self._unwritten - self._accepted - self.reserve

    @property
    def spare_memory(self) -> int:
        """Bytes of memory that were free at the last check, beyond the reserve."""
        return self._memory.free - self._memory.reserve

    @property
    def is_stale(self) -> bool:
        """True if the disk should be checked again, because many bytes were accepted."""
        return self._accepted >= min(self._segment_size, self._memory.reserve // 8)

    def check(self, snapshot_size: int, unwritten: int = 0) -> ResourceLevel:
        """Check the disk and the memory. Raises `OSError`.

        `snapshot_size` is the expected size of a snapshot. `unwritten` is the size of the accepted
        changes that are not in the log yet.
        """
        # Do this first. If the check fails, the accepted bytes still count, and the check is not
        # repeated at once.
        self._unwritten, self._accepted = self._unwritten + self._accepted, 0
        self._memory = self._available_memory()
        # Hysteresis: recovery needs twice as many free inodes.
        min_free_files = 2 * _MIN_FREE_FILES if self._lacks_files else _MIN_FREE_FILES
        self._lacks_files = self._free_files() < min_free_files
        self.free = 0 if self._lacks_files else self._free_bytes()
        self._ready_segment_bytes = self._ready_bytes()
        self._snapshot_size = snapshot_size
        self._unwritten = unwritten
        self.level = self._level_with(0)
        if (
            self.level is ResourceLevel.ENOUGH
            and self._level_with(self._largest_rejected) is not ResourceLevel.ENOUGH
        ):
            self.level = ResourceLevel.RESERVE
        if self.level is ResourceLevel.ENOUGH:
            self._largest_rejected = 0
            self._quick_room = min(
                # Each byte also makes the next snapshot, and with it the reserve, larger.
                int(self.spare_disk / (1 + _SNAPSHOT_MARGIN)),
                self.spare_memory // _COPIES_IN_MEMORY - unwritten,
                self._segment_size,
            )
        else:
            self._quick_room = 0
        return self.level

    def _level_with(self, extra: int) -> ResourceLevel:
        """Return the level after accepting `extra` bytes."""
        return max(self._disk_level(extra), self._memory_level(extra))

    def _memory_level(self, extra: int) -> ResourceLevel:
        free = self._memory.free - _COPIES_IN_MEMORY * (self._unwritten + self._accepted + extra)
        reserve = self._memory.reserve
        # Hysteresis: returning to a better level needs some extra free memory.
        slack = reserve // 8
        if free < reserve // 4 + (slack if self.level >= ResourceLevel.NONE else 0):
            return ResourceLevel.NONE
        if free < reserve + (slack if self.level >= ResourceLevel.RESERVE else 0):
            return ResourceLevel.RESERVE
        return ResourceLevel.ENOUGH

    def _disk_level(self, extra: int) -> ResourceLevel:
        unwritten = self._unwritten + self._accepted + extra
        free = self.free - unwritten
        # Hysteresis: returning to a better level needs some extra free space.
        slack = self._segment_size // 8
        is_none = free < self._segment_size + (slack if self.level >= ResourceLevel.NONE else 0)
        if is_none and self._ready_segment_bytes - unwritten < self._segment_size // 4:
            return ResourceLevel.NONE
        if is_none or free < self._reserve(extra) + (
            slack if self.level >= ResourceLevel.RESERVE else 0
        ):
            return ResourceLevel.RESERVE
        return ResourceLevel.ENOUGH

    def _accept(self, size: int, worst_level: ResourceLevel) -> bool:
        """Accept `size` bytes, unless that would make the level worse than `worst_level`."""
        # Until the next check, space can only shrink.
        level = max(self.level, self._level_with(size))
        self._quick_room = 0  # from now on, calculate the level each time
        if level <= worst_level:
            self._accepted += size
            self.level = level
            return True
        # If a change does not fit, start to free space at once.
        self.level = max(self.level, min(level, ResourceLevel.RESERVE))
        if worst_level is ResourceLevel.ENOUGH:
            self._largest_rejected = max(self._largest_rejected, size)
        return False

    @property
    def is_short(self) -> bool:
        """True if the node should free space."""
        return self.level is not ResourceLevel.ENOUGH

    def has_room(self, size: int) -> bool:
        """Return True if a received snapshot of `size` bytes may be written and loaded."""
        memory = self._memory
        return self.free - size >= self._segment_size and memory.free - size >= memory.reserve // 4

    def try_accept(self, size: int, entries: int = 1) -> bool:
        """Accept entries with `size` bytes of data if they certainly fit, or return False."""
        size += entries * _ENTRY_OVERHEAD
        if size >= self._quick_room:
            return False
        self._quick_room -= size
        self._accepted += size
        return True

    def check_command(self, command: commands.command, size: int) -> NodeError | None:
        """Return the reason to reject a client's command of `size` bytes, or None.

        If the result is None, the command is counted as accepted.
        """
        size += _ENTRY_OVERHEAD
        takes_space = log_commands.takes_space(command.change)
        worst_level = ResourceLevel.ENOUGH if takes_space else ResourceLevel.RESERVE
        if self._accept(size, worst_level):
            return None
        free, reserve, resource = self.free, self.reserve, "disk"
        if self._memory_level(size) > worst_level:
            free, reserve, resource = self._memory.free, self._memory.reserve, "memory"
        elif self._lacks_files:
            return no_space_error(_NO_INODES)
        return no_space_error(
            f"{free} bytes are free, and {reserve} are kept for deletes", resource, self._remedy
        )

    def accepts(self, message: raft.append) -> bool:
        """Return True if a leader's entries fit. Otherwise the leader sends them again later.

        If they fit, they are counted as accepted.
        """
        entries = message.entries
        if not entries:
            return True
        size, count = payload_size(entries), len(entries)
        return self.try_accept(size, count) or self._accept(
            size + count * _ENTRY_OVERHEAD, ResourceLevel.RESERVE
        )

    def alarm_message(self) -> str:
        """Return the text for an alarm, or "" if there is enough space."""
        if not self.is_short:
            return ""
        if self._memory_level(self._largest_rejected) is not ResourceLevel.ENOUGH:
            return f"{self._memory.free} bytes of memory are free for node {self._node_id}"
        if self._lacks_files:
            return f"the disk of node {self._node_id}: {_NO_INODES}"
        return f"{self.free} bytes are free on the disk of node {self._node_id}"


_COMPACT: Final = "--auto-compaction is off, so run 'kvctl compact' with the newest revision,"
_NO_INODES: Final = "its file system has no free inodes, so other files have to be deleted"
