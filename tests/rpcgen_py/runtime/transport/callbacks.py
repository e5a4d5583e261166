"""Servers that call their clients back, and the programs that these clients serve."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from rpcgen_py.runtime.wire.address import Address
from sunrpc_calc._generated.calc import (
    CALC_V1AsyncClient,
    CALC_V1AsyncServer,
    CALC_V2AsyncServer,
    answer_CALC_OK,
    operands,
)
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT, Background, new_server

CALLBACK_PROGRAM = 0x40000007
"""The program number of the callback service that clients provide."""


class AsyncDoubling(CALC_V1AsyncServer):
    """A program served by a client, which doubles the first operand."""

    async def ADD(self, arg: operands, context: Any) -> int:
        await asyncio.sleep(0)
        return 2 * arg.a


class AsyncCallingBack(CALC_V2AsyncServer):
    """A handler whose ADD calls its client. SUBTRACT saves the backchannel for `Service.push`."""

    def __init__(self) -> None:
        self.backchannels: list[Any] = []
        self.disconnects = threading.Semaphore(0)

    async def ADD(self, arg: operands, context: Any) -> Any:
        stub = CALC_V1AsyncClient(context.backchannel, program=CALLBACK_PROGRAM)
        return answer_CALC_OK(await stub.ADD(arg, timeout=10))

    async def SUBTRACT(self, arg: operands, context: Any) -> Any:
        self.backchannels.append(context.backchannel)
        context.on_disconnect(self.disconnects.release)
        return answer_CALC_OK(0)


class Service:
    """An asyncio server in another thread, and its handler."""

    def __init__(self, loop: Background, address: Address, handler: AsyncCallingBack) -> None:
        self.address = address
        self.handler = handler
        self._loop = loop

    def push(self, value: int, timeout: float = 10) -> int:
        """Call the last client that called SUBTRACT, from outside any handler."""
        stub = CALC_V1AsyncClient(self.handler.backchannels[-1], program=CALLBACK_PROGRAM)
        return self._loop.run(stub.ADD(operands(value, 0), timeout=timeout))


@contextmanager
def serving(**options: Any) -> Iterator[Service]:
    with new_server("asyncio", **options) as server:
        server.add(handler := AsyncCallingBack())
        yield Service(server.loop, server.listen("tcp://127.0.0.1:0"), handler)


class Publisher(CALC_V2AsyncServer):
    """A server that calls back its subscribers."""

    def __init__(self, loop: Background) -> None:
        self.calls: list[str] = []
        self.subscribers: list[Any] = []
        self._loop = loop

    async def SUBTRACT(self, arg: operands, context: Any) -> Any:
        self.calls.append("subscribe")
        self.subscribers.append(context.backchannel)
        return answer_CALC_OK(0)

    async def ADD(self, arg: operands, context: Any) -> Any:
        self.calls.append("ping")
        return answer_CALC_OK(0)

    def publish(self, number: int) -> None:
        for subscriber in self.subscribers:
            stub = CALC_V1AsyncClient(subscriber)
            self._loop.run(stub.ADD(operands(number, 0), timeout=STEP_TIMEOUT))


@contextmanager
def publishing(address: str) -> Iterator[Publisher]:
    with new_server("asyncio") as server:
        server.add(publisher := Publisher(server.loop))
        server.listen(address)
        yield publisher
