"""The part of `Dialer` that both asyncio clients share: one task connects for all calls.

A call waits for that task until its own deadline. The task goes on if the call gives up, so callers
with short timeouts do not keep a slow connection from ever opening.
"""

from __future__ import annotations

import asyncio
from copy import copy
from time import monotonic

from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.transport.connection import AsyncConnection, clamp_delay
from rpcgen_py.runtime.transport.dialer import Dialer, is_temporary
from rpcgen_py.runtime.transport.waiting import AsyncWaiter


class AsyncDialer(Dialer, AsyncConnection):
    """Base class of the asyncio clients for streams and for UDP."""

    waiter_class = AsyncWaiter

    def _start_connecting(self, deadline: float = 0) -> asyncio.Task[None]:
        return self._share_task(lambda: self._connect(max(deadline, monotonic() + self.timeout)))

    async def _await_connection(self, deadline: float) -> None:
        """Connect, or wait for the task that does. Raises `NotSentError`."""
        self._core.check_open()
        while True:
            task = self._start_connecting(deadline)
            await asyncio.wait([task], timeout=clamp_delay(deadline - monotonic()))
            self._core.check_open()
            if task.done():
                if task.cancelled() or (error := task.exception()) is None:
                    return
                if not isinstance(error, ConnectError):
                    raise error
                if not (self._settings.wait_for_ready and is_temporary(error)):
                    raise copy(error) from error  # each call raises its own copy
            if not task.done() or monotonic() >= deadline:
                raise copy(
                    self._failure or ConnectError("timed out", server=self._settings.address)
                )
