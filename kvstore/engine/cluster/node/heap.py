"""The process's heap: returning freed memory, and short pauses of Python's garbage collector."""

from __future__ import annotations

import ctypes
import gc
from typing import TYPE_CHECKING, Final

from kvstore.memory import Share

if TYPE_CHECKING:
    from kvstore.mvcc.state_machine import StateMachine

TRIM_INTERVAL_NS: Final = 1_000_000_000
"""Minimum time between calls to `MallocTrimmer.release`."""
MIN_TRIMMED_BYTES: Final = 16 << 20
"""Bytes that must be written or removed before it is worthwhile to return memory."""
# Parameters of mallopt(3), numbered as in glibc's malloc.h, and the values to set.
_M_MMAP_THRESHOLD: Final = -3
_MIN_MAPPED_BYTES: Final = 8 << 20
"""Blocks of at least this size get their own pages, which glibc returns as soon as they are freed.
Without a fixed value, glibc raises this limit over time."""
_M_TRIM_THRESHOLD: Final = -1
_MAX_FREE_BYTES: Final = 64 << 20
"""Free bytes that glibc keeps until `release` is called. If it returned them earlier, a node with
large values would spend half of its CPU time on getting the same pages back from the kernel."""


class MallocTrimmer:
    """Returns freed memory to the operating system. Does nothing without glibc.

    A busy node allocates and frees hundreds of megabytes. glibc keeps most of what is freed, so the
    process would stay at its peak size. To prevent this, memory is returned after many bytes were
    written or removed, and again a second later.
    """

    def __init__(self) -> None:
        """Configure the allocator of this process."""
        library = ctypes.CDLL(None)
        self._trim = getattr(library, "malloc_trim", None)
        if self._trim is not None:
            library.mallopt(_M_MMAP_THRESHOLD, _MIN_MAPPED_BYTES)
            library.mallopt(_M_TRIM_THRESHOLD, Share.FREED.size(_MAX_FREE_BYTES))
        self._checked_at = 0
        self._processed_bytes = 0
        self._must_repeat = False
        """True if the next check returns memory even if little was written since the last one."""

    def is_due(self, now: int, processed_bytes: int, *, is_short: bool) -> bool:
        """Return whether to call `release`. `now` is in nanoseconds.

        `processed_bytes` is the number of bytes written and removed so far. If `is_short`, memory
        is low, so all freed memory should be returned: the kernel counts it as used.
        """
        if self._trim is None or now - self._checked_at < TRIM_INTERVAL_NS:
            return False
        self._checked_at = now
        # The count can decrease when a snapshot replaces the state.
        has_large_changes = abs(processed_bytes - self._processed_bytes) >= MIN_TRIMMED_BYTES
        is_due = has_large_changes or self._must_repeat or is_short
        if is_due:
            self._processed_bytes, self._must_repeat = processed_bytes, has_large_changes
        return is_due

    def release(self) -> None:
        """Return free memory. This blocks allocation in other threads for up to 1 ms per MB."""
        if self._trim is not None:
            self._trim(0)


MAX_YOUNG_KEYS: Final = 20_000
"""Number of new keys that Python's garbage collector may visit in one pause."""


class KeyPromoter:
    """Moves the index of the keys to the oldest generation of Python's garbage collector.

    The collector runs when there are many new containers. Keys and items are not tracked, so the
    index can grow very large while it is young. On its way to the oldest generation, it would then
    be visited twice, in pauses of 0.2 s for a million keys.
    """

    def __init__(self) -> None:
        self._state_machine: StateMachine | None = None
        self._old_keys = 0

    def promote(self, state_machine: StateMachine) -> None:
        """Promote the keys if many are new. Call this several times a second."""
        keys = state_machine.keys
        is_loaded = state_machine is not self._state_machine
        self._state_machine = state_machine
        self._old_keys = 0 if is_loaded else min(self._old_keys, keys)
        if keys - self._old_keys < MAX_YOUNG_KEYS:
            return
        self._old_keys = keys
        if is_loaded:
            # Together, these move all objects without visiting them. Garbage is moved, too, and
            # then stays for long. So this is only for a state that was loaded in one go.
            gc.freeze()
            gc.unfreeze()
        else:
            gc.collect(1)
