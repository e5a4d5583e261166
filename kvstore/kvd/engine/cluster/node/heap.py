"""The process's heap: returning freed memory, and short pauses of Python's garbage collector."""

import ctypes
import gc
from functools import partial
from typing import Final

from kvstore.kvd.engine.cluster.replica.interfaces import DiskExecutor
from kvstore.kvd.engine.memory import Share
from kvstore.kvd.mvcc.state_machine import StateMachine

TRIM_INTERVAL_NS: Final = 1_000_000_000
"""Minimum time between calls of malloc_trim(3)."""
MIN_TRIMMED_BYTES: Final = 16 << 20
"""Bytes that must be written or removed before it is worthwhile to return memory."""
# Parameters of mallopt(3), numbered as in glibc's malloc.h, and the values to set.
_M_MMAP_THRESHOLD: Final = -3
_MIN_MAPPED_BYTES: Final = 8 << 20
"""Blocks of at least this size get their own pages, which glibc returns as soon as they are freed.
Without a fixed value, glibc raises this limit over time."""
_M_TRIM_THRESHOLD: Final = -1
_MAX_FREE_BYTES: Final = 64 << 20
"""Free bytes that glibc keeps until the next trim. If it returned them earlier, a node with
large values would spend half of its CPU time on getting the same pages back from the kernel."""


class MallocTrimmer:
    """Returns freed memory to the operating system. Does nothing without glibc.

    A busy node allocates and frees hundreds of megabytes. glibc keeps most of what is freed, so the
    process would stay at its peak size. To prevent this, memory is returned after many bytes were
    written or removed, and again a second later.
    """

    def __init__(self, worker: DiskExecutor) -> None:
        """Configure the allocator of this process. `worker` trims outside the event loop."""
        self._worker = worker
        library = ctypes.CDLL(None)
        self._trim = getattr(library, "malloc_trim", None)
        if self._trim is not None:
            library.mallopt(_M_MMAP_THRESHOLD, _MIN_MAPPED_BYTES)
            library.mallopt(_M_TRIM_THRESHOLD, Share.FREED.size(_MAX_FREE_BYTES))
        self._checked_at = 0
        self._processed_bytes = 0
        self._must_repeat = False
        """True if the next check returns memory even if little was written since the last one."""

    def tick(self, now: int, state_machine: StateMachine, *, is_short: bool) -> None:
        """Return free memory if that is worthwhile. `now` is in nanoseconds.

        If `is_short`, memory is low, so all freed memory is returned: the kernel counts it as used.
        """
        if self._trim is None or now - self._checked_at < TRIM_INTERVAL_NS:
            return
        self._checked_at = now
        # Everything that was written and is no longer in the data was removed.
        removed_bytes = state_machine.written_bytes - state_machine.data_bytes
        processed_bytes = state_machine.written_bytes + removed_bytes
        # The count can decrease when a snapshot replaces the state.
        has_large_changes = abs(processed_bytes - self._processed_bytes) >= MIN_TRIMMED_BYTES
        if has_large_changes or self._must_repeat or is_short:
            self._processed_bytes, self._must_repeat = processed_bytes, has_large_changes
            # This blocks allocation in other threads for up to 1 ms per MB.
            self._worker.run(partial(self._trim, 0), lambda *_: None)


MAX_YOUNG_KEYS: Final = 20_000
"""Number of new keys that Python's garbage collector may visit in one pause."""
_COUNT_INTERVAL_NS: Final = 250_000_000
"""Time between counts of the keys. A count visits every namespace."""


class KeyPromoter:
    """Moves the index of the keys to the oldest generation of Python's garbage collector.

    The collector runs when there are many new containers. Keys and items are not tracked, so the
    index can grow very large while it is young. On its way to the oldest generation, it would then
    be visited twice, in pauses of 0.2 s for a million keys.
    """

    def __init__(self) -> None:
        self._state_machine: StateMachine | None = None
        self._old_keys = 0
        self._counted_at = 0

    def tick(self, now: int, state_machine: StateMachine) -> None:
        """Call `promote` several times a second. `now` is in nanoseconds."""
        if now - self._counted_at >= _COUNT_INTERVAL_NS:
            self._counted_at = now
            self.promote(state_machine)

    def promote(self, state_machine: StateMachine) -> None:
        """Promote the keys if many are new."""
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
