"""The deadlines of the calls that wait in a replica, and the clock that they are on."""

import asyncio
import time
from functools import partial
from typing import Final

from kvstore.kvd.engine.cluster.replica.replica import Replica

SWEEP_INTERVAL: Final = 0.02
"""Seconds between sweeps, which reject expired calls, and drop reads whose client is gone."""


class BootClock:
    """`CLOCK_BOOTTIME`: a monotonic clock that keeps running while the host is suspended."""

    # Each RPC reads the clock many times, so avoid the cost of a Python wrapper.
    now = staticmethod(partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME))


class Deadlines:
    """The timer that lets a replica reject its expired calls."""

    def __init__(self, loop: asyncio.AbstractEventLoop, replica: Replica) -> None:
        self._loop = loop
        self._replica = replica
        self.sweep_timer: asyncio.TimerHandle | None = None
        """The timer for the next sweep, or None."""

    def boot_time(self, deadline: float) -> int:
        """Convert a time on the event loop's clock to one on the boot clock."""
        return BootClock.now() + int((deadline - self._loop.time()) * 1e9)

    def schedule_sweep(self) -> None:
        """Schedule a sweep of the pending calls. Sweeps repeat until none are left."""
        if self.sweep_timer is None:
            self.sweep_timer = self._loop.call_later(SWEEP_INTERVAL, self._sweep)

    def _sweep(self) -> None:
        self.sweep_timer = None
        self._replica.reject_expired()
        if self._replica.has_pending_requests:
            self.schedule_sweep()

    def stop(self) -> None:
        """Cancel the next sweep."""
        if self.sweep_timer is not None:
            self.sweep_timer.cancel()
