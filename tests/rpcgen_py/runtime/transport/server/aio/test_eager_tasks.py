"""Coroutine handlers, which take their first step at once and in a task of their own."""

import asyncio

import pytest

from rpcgen_py import connect
from rpcgen_py.runtime.programs.context import Context
from tests.rpcgen_py.runtime.transport.harness import LOOPS, invoke, raw_socket, serving, wait_until
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, AsyncService, request

pytestmark = pytest.mark.parametrize("loop", LOOPS)


def test_coroutine_starts_before_later_plain_method(loop: str) -> None:
    with serving(kind=loop) as (_, service, address), raw_socket(address) as sock:
        service.defer_replies()  # which makes HOLD a plain method
        sock.sendall(request(ECHO, b"coroutine", xid=1) + request(HOLD, b"plain", xid=2))
        wait_until(lambda: len(service.seen) == 2)
        service.release_all()
        assert service.seen == [b"coroutine", b"plain"]


def test_timeout_works_in_first_step(loop: str) -> None:
    class Impatient(AsyncService):
        async def ECHO(self, arg: bytes, context: Context) -> bytes:
            try:
                async with asyncio.timeout(0):
                    await asyncio.Event().wait()
            except TimeoutError:
                return b"timed out"
            return arg

    with serving(kind=loop, service=Impatient()) as (_, _, address), connect(address) as client:
        assert invoke(client, ECHO) == b"timed out"
