"""Servers that call their clients back, and the programs that these clients serve."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from rpcgen_py import Server
from rpcgen_py.runtime.wire.address import Address
from sunrpc_calc._generated.calc import (
    CALC_V1AsyncClient,
    CALC_V1AsyncServer,
    CALC_V1Client,
    CALC_V1Server,
    CALC_V2AsyncServer,
    CALC_V2Server,
    answer_CALC_OK,
    operands,
)
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT, Background, new_server

CALLBACK_PROGRAM = 0x40000007
"""The program number of the callback service that clients provide."""


class Doubling(CALC_V1Server):
    """A program served by a client, which doubles the first operand."""

    def ADD(self, arg: operands, context: Any) -> int:
        return 2 * arg.a


class AsyncDoubling(CALC_V1AsyncServer):
    async def ADD(self, arg: operands, context: Any) -> int:
        await asyncio.sleep(0)
        return 2 * arg.a


class CallingBack(CALC_V2Server):
    """A handler that calls back to its client.

    ADD calls from the handler's thread, and MULTIPLY from another thread. SUBTRACT only saves the
    backchannel for `Service.push`.
    """

    def __init__(self) -> None:
        self.pool = ThreadPoolExecutor(4)
        self.backchannels: list[Any] = []
        self.disconnects = threading.Semaphore(0)

    def ADD(self, arg: operands, context: Any) -> Any:
        stub = CALC_V1Client(context.backchannel, program=CALLBACK_PROGRAM)
        return answer_CALC_OK(stub.ADD(arg, timeout=10))

    def MULTIPLY(self, arg: operands, context: Any) -> Any:
        stub = CALC_V1Client(context.backchannel, program=CALLBACK_PROGRAM)
        return self.pool.submit(lambda: answer_CALC_OK(stub.ADD(arg, timeout=10)))

    def SUBTRACT(self, arg: operands, context: Any) -> Any:
        self.backchannels.append(context.backchannel)
        context.on_disconnect(self.disconnects.release)
        return answer_CALC_OK(0)


class AsyncCallingBack(CALC_V2AsyncServer):
    def __init__(self) -> None:
        self.backchannels: list[Any] = []
        self.disconnects = threading.Semaphore(0)

    async def ADD(self, arg: operands, context: Any) -> Any:
        stub = CALC_V1AsyncClient(context.backchannel, program=CALLBACK_PROGRAM)
        return answer_CALC_OK(await stub.ADD(arg, timeout=10))

    MULTIPLY = ADD

    async def SUBTRACT(self, arg: operands, context: Any) -> Any:
        self.backchannels.append(context.backchannel)
        context.on_disconnect(self.disconnects.release)
        return answer_CALC_OK(0)


class Service:
    """A server, threaded or asyncio, and its handler."""

    def __init__(self, server: Any, address: Address, handler: Any) -> None:
        self.server = server
        self.address = address
        self.handler = handler
        self._loop: Background | None = getattr(server, "loop", None)

    def push(self, value: int, timeout: float = 10) -> int:
        """Call the last client that called SUBTRACT, from outside any handler."""
        backchannel = self.handler.backchannels[-1]
        arg = operands(value, 0)
        if self._loop is None:
            return CALC_V1Client(backchannel, program=CALLBACK_PROGRAM).ADD(arg, timeout=timeout)
        return self._loop.run(
            CALC_V1AsyncClient(backchannel, program=CALLBACK_PROGRAM).ADD(arg, timeout=timeout)
        )


@contextmanager
def serving(kind: str, **options: Any) -> Iterator[Service]:
    handler: Any = CallingBack() if kind == "threads" else AsyncCallingBack()
    with new_server(kind, **options) as server:
        server.add(handler)
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        yield Service(server, address, handler)


class Publisher(CALC_V2Server):
    """A server that calls back its subscribers."""

    def __init__(self) -> None:
        self.calls: list[str] = []
        self.subscribers: list[Any] = []

    def SUBTRACT(self, arg: operands, context: Any) -> Any:
        self.calls.append("subscribe")
        self.subscribers.append(context.backchannel)
        return answer_CALC_OK(0)

    def ADD(self, arg: operands, context: Any) -> Any:
        self.calls.append("ping")
        return answer_CALC_OK(0)

    def publish(self, number: int) -> None:
        for subscriber in self.subscribers:
            CALC_V1Client(subscriber).ADD(operands(number, 0), timeout=STEP_TIMEOUT)


@contextmanager
def publishing(address: str) -> Iterator[Publisher]:
    publisher = Publisher()
    with Server() as server:
        server.add(publisher)
        server.listen(address)
        server.start()
        yield publisher
