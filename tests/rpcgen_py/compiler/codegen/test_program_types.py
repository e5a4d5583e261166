"""The static types of a generated module's procedures and asyncio servers."""

from pathlib import Path

import pytest

from tests.rpcgen_py.compiler.compiling import CHECKERS, check_types

SOURCE = """
program LAB {
    version LAB_1 { int COUNT(string) = 1; void RESET(void) = 2; } = 1;
} = 0x20000001;
"""

PROGRAM = """
import asyncio
import concurrent.futures
from typing import assert_type

from lab.source import LAB_1, LAB_1AsyncServer
from rpcgen_py import NO_REPLY, Connection, Context, DeferredReply


def call(connection: Connection) -> None:
    assert_type(connection.submit(LAB_1.COUNT, "text").result(), int)
    connection.submit(LAB_1.COUNT, 5)  # wrong
    connection.submit(LAB_1.RESET, "text")  # wrong


class Coroutines(LAB_1AsyncServer):
    async def COUNT(self, text: str, context: Context) -> int:
        await LAB_1AsyncServer.RESET(self, context)
        return await super().COUNT(text, context)


class Derived(Coroutines):
    async def COUNT(self, text: str, context: Context) -> int:
        await self.RESET(context)
        await self.RESET(text)  # wrong
        return 1 + await super().COUNT(text, context)


class Plain(LAB_1AsyncServer):
    def COUNT(self, text: str, context: Context) -> int:
        return len(text) or NO_REPLY

    def RESET(self, context: Context) -> None:
        assert_type(self.COUNT("", context), int)


class Deferred(LAB_1AsyncServer):
    def COUNT(self, text: str, context: Context) -> int | DeferredReply:
        return len(text) or DeferredReply()


class Futures(LAB_1AsyncServer):
    def COUNT(self, text: str, context: Context) -> asyncio.Future[int]:
        return asyncio.Future()

    def RESET(self, context: Context) -> concurrent.futures.Future[None]:
        return concurrent.futures.Future()


class WrongResults(LAB_1AsyncServer):
    async def COUNT(self, text: str, context: Context) -> str:  # wrong
        return text

    def RESET(self, context: Context) -> int | DeferredReply:  # wrong
        return 0


class WrongLateResults(LAB_1AsyncServer):
    def COUNT(self, text: str, context: Context) -> asyncio.Future[str]:  # wrong
        return asyncio.Future()

    async def RESET(self, context: Context) -> DeferredReply:  # wrong
        return DeferredReply()


class WrongArguments(LAB_1AsyncServer):
    def COUNT(self, text: bytes, context: Context) -> int:  # wrong
        return 0

    async def RESET(self) -> None:  # wrong
        pass


async def use(handler: LAB_1AsyncServer, context: Context) -> str:
    return await handler.COUNT("text", context)  # wrong
"""


@pytest.mark.deep
@pytest.mark.needs("dev extra")
@pytest.mark.parametrize("checker", CHECKERS)
def test_calls_and_handlers_are_checked(tmp_path: Path, checker: str) -> None:
    check_types(tmp_path, checker, SOURCE, PROGRAM)
