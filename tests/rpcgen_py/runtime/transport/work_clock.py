"""A clock for asyncio servers that advances only with their slow steps, however busy the host."""

import asyncio
from types import ModuleType

import pytest

from rpcgen_py.runtime.tls.session import TlsSession
from rpcgen_py.runtime.transport.server.aio import server, turns
from rpcgen_py.runtime.transport.server.aio import stream as server_stream

STEP_TIME = 0.02
MAX_STALL = 0.25
"""Seconds that an iteration of the event loop may take."""


class WorkClock:
    """The clock of the RPC server, and of `modules`. Each of the `steps` takes `STEP_TIME`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *modules: ModuleType) -> None:
        self.steps = 0
        self._monkeypatch = monkeypatch
        for module in (server, server_stream, turns, *modules):
            monkeypatch.setattr(module, "monotonic", lambda: self.steps * STEP_TIME)

    def slow_down_decryption(self) -> None:
        """Count it as a step when a new connection decrypts data that contains "slow"."""
        decrypt = TlsSession.decrypt

        def decrypt_slowly(session: TlsSession, received: bytes) -> bytes:
            data = decrypt(session, received)
            self.steps += b"slow" in data
            return data

        self._monkeypatch.setattr(TlsSession, "decrypt", decrypt_slowly)

    async def longest_iteration(self, steps: int) -> float:
        """Wait until there have been that many steps. Return the loop's longest iteration."""
        longest = 0
        async with asyncio.timeout(30):
            while (before := self.steps) < steps:
                await asyncio.sleep(0)
                longest = max(longest, self.steps - before)
        return longest * STEP_TIME
