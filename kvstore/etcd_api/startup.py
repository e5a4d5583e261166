"""Calls that arrive while the node starts.

They wait until the node serves, because etcd's client for Go never repeats a change.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvstore._generated import kv
from kvstore.etcd_api.translation import ApiError, GrpcCode, error_for_code, node_stopping_error

if TYPE_CHECKING:
    from kvstore.etcd_api.callers import ApiAccess
    from kvstore.service.health import Health

MAX_HELD_CALLS: Final = 512
"""Maximum number of calls that wait. They must leave connections for health checks."""

HOLD_TIMEOUT: Final = 30.0
"""Seconds after which a call that waits is rejected."""


class StartupGate:
    """Holds calls until `open` or `close` is called."""

    def __init__(self, health: Health) -> None:
        self._health = health
        self._access: ApiAccess | None = None
        self._released = asyncio.Event()
        self._held_count = 0

    def open(self, access: ApiAccess) -> None:
        """Let all calls continue with `access`."""
        self._access = access
        self._released.set()

    def close(self) -> None:
        """Reject all calls, unless the gate is already open."""
        self._released.set()

    async def wait(self, *, needs_leader: bool) -> ApiAccess:
        """Wait until the node serves, and return its access rules. Raises `ApiError`."""
        if self._access is None:
            if needs_leader:
                raise error_for_code(kv.KV_NO_QUORUM)
            await self._hold()
        if self._access is not None:
            return self._access
        if self._released.is_set():
            raise node_stopping_error()
        reason = self._health.not_serving_reason
        text = f"kvd: this node is still starting ({reason}); try another node"
        raise ApiError(GrpcCode.UNAVAILABLE, text)

    async def _hold(self) -> None:
        if self._held_count >= MAX_HELD_CALLS:
            return
        self._held_count += 1
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(HOLD_TIMEOUT):
                    await self._released.wait()
        finally:
            self._held_count -= 1
