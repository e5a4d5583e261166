"""Servers that are stopped from within, while other calls run."""

import time
from contextlib import ExitStack

import pytest

from rpcgen_py import AsyncServer, Context, Server, connect
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    TCP,
    UDP,
    background,
    in_thread,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, AsyncService, Service

pytestmark = pytest.mark.parametrize("at", [TCP, UDP])


@pytest.mark.parametrize("main", ["serve_forever", "with"])
@pytest.mark.parametrize("stopper", ["thread", "handler", "two handlers"])
def test_main_thread_waits_for_stop(at: str, main: str, stopper: str) -> None:
    class StoppingService(Service):
        def ECHO(self, arg: bytes, context: Context) -> bytes:
            self.record_call(arg, context)
            wait_until(lambda: len(self.seen) == call_count)
            if stopper == "thread":
                in_thread(lambda: server.stop(STEP_TIMEOUT))
            else:
                server.stop(STEP_TIMEOUT)
            time.sleep(0.02)
            finished.append(arg)
            return arg

    def run_program() -> tuple[int, int]:
        if main == "with":
            with server:
                server.start()
                wait_until(lambda: len(service.seen) == call_count)
                time.sleep(0.02)
        else:
            server.serve_forever()
        return service.held, len(finished)

    call_count = 3 if stopper == "two handlers" else 2
    finished: list[bytes] = []
    server, service = Server(), StoppingService()
    server.add(service)
    address = server.listen(at)
    program = in_thread(run_program)
    with ExitStack() as stack:
        calls = [
            stack.enter_context(connect(address)).submit(procedure, b"x")
            for procedure in [HOLD, ECHO, ECHO][:call_count]
        ]
        wait_until(lambda: len(service.seen) == call_count)
        time.sleep(0.05)
        service.release_all()
        assert program.result(30) == (0, call_count - 1)
        assert [call.result() for call in calls] == [b"x"] * call_count


def test_coroutine_that_stops_server_outlasts_the_grace(at: str) -> None:
    class StoppingService(AsyncService):
        async def ECHO(self, arg: bytes, context: Context) -> bytes:
            await server.stop(0.01)
            return arg

    server, service = AsyncServer(), StoppingService()
    server.add(service)
    with background() as loop, connect(loop.run(server.listen(at))) as client:
        client.send(HOLD, b"x")
        assert client.submit(ECHO, b"x").result() == b"x"
        loop.run(server.serve_forever())


def test_coroutine_that_stops_server_replies_last(at: str) -> None:
    class StoppingService(AsyncService):
        async def ECHO(self, arg: bytes, context: Context) -> bytes:
            self.record_call(arg, context)
            await server.stop(10)
            return b"%d running" % self.held

    server, service = AsyncServer(), StoppingService()
    server.add(service)
    with background() as loop, connect(loop.run(server.listen(at))) as client:
        calls = [client.submit(procedure, b"x") for procedure in (HOLD, ECHO)]
        results = in_thread(lambda: [call.result() for call in calls])
        wait_until(lambda: len(service.seen) == 2)
        service.release_all()
        loop.run(server.serve_forever())
        assert results.result() == [b"x", b"0 running"]
