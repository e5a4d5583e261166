"""Callbacks that return a coroutine, which must be awaited or refused, but never dropped."""

import asyncio
from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest

from rpcgen_py import Hook, Server, connect, serve, serve_async
from rpcgen_py.errors import NotSentError, RemoteSystemError
from rpcgen_py.testing import connect_to
from sunrpc_calc._generated.calc import (
    CALC_V1AsyncServer,
    CALC_V1Client,
    CALC_V1Server,
    operands,
)
from tests.rpcgen_py.runtime.transport.harness import new_server, wait_until

pytestmark = pytest.mark.core

REFUSAL = "nothing would await a coroutine"


async def clean_up(*_: object) -> None:
    """Do nothing, in a way that needs `await`."""


class AsyncCallable:
    async def __call__(self) -> None:
        """Do nothing, like `clean_up`."""


@pytest.mark.logs_traceback(f"TypeError: on_.*{REFUSAL}")
@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@pytest.mark.parametrize("method", ["on_cancel", "on_disconnect"])
def test_context_refuses_async_def(kind: str, method: str) -> None:
    callbacks = clean_up, partial(clean_up, 1), AsyncCallable()

    class Service(CALC_V1Server):
        def ADD(self, arg: operands, context: Any) -> int:
            getattr(context, method)(callbacks[arg.a])
            return 0

    with new_server(kind) as server:
        server.add(Service())
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with CALC_V1Client(address) as client:
            for number in range(len(callbacks)):
                with pytest.raises(RemoteSystemError):
                    client.ADD(operands(number, 0))


@pytest.mark.logs_traceback(f"TypeError: on_disconnect: {REFUSAL}")
def test_coroutine_of_lambda_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    class Service(CALC_V1Server):
        def ADD(self, arg: operands, context: Any) -> int:
            context.on_disconnect(lambda: clean_up(arg))
            return 0

    with Server() as server:
        server.add(Service())
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with CALC_V1Client(address) as client:
            client.ADD(operands(0, 0))
        wait_until(lambda: REFUSAL in caplog.text)


@pytest.mark.logs_traceback(f"TypeError: .*{REFUSAL}")
@pytest.mark.parametrize("method", ["before", "after", "error"])
def test_hook_cannot_return_coroutine(method: str, caplog: pytest.LogCaptureFixture) -> None:
    class Service(CALC_V1Server):
        def ADD(self, arg: operands, context: Any) -> int:
            if method == "error":
                raise RemoteSystemError("on purpose")
            return 0

    hook = type("Audit", (Hook,), {method: clean_up})()
    for create in Server, partial(connect, "udp://127.0.0.1:1"):
        with pytest.raises(TypeError, match="without async methods"):
            create(hooks=[hook])
    hook = type("Audit", (Hook,), {method: lambda *_: clean_up()})()
    failures = {"before": NotSentError, "error": RemoteSystemError}
    outcome = pytest.raises(failures[method]) if method in failures else nullcontext()
    with connect_to(Service()).with_hooks([hook]) as connection, outcome:
        CALC_V1Client(connection).ADD(operands(0, 0))
    assert f"{method}: {REFUSAL}" in caplog.text


@pytest.mark.parametrize("on_ready", [clean_up, lambda *_: clean_up()])
def test_blocking_server_refuses_async_on_ready(on_ready: Any) -> None:
    with pytest.raises(TypeError, match=f"on_ready: {REFUSAL}"):
        serve(CALC_V1Server(), register=False, on_ready=on_ready)


async def test_async_on_ready_runs_until_server_stops() -> None:
    called, cancelled = asyncio.Event(), asyncio.Event()

    async def on_ready(*_: object) -> None:
        called.set()
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.sleep(0.1)
            cancelled.set()

    serving = asyncio.create_task(
        serve_async(CALC_V1AsyncServer(), register=False, on_ready=on_ready)
    )
    await called.wait()
    serving.cancel()
    await asyncio.wait({serving})
    assert cancelled.is_set()


async def test_error_of_async_on_ready_stops_server() -> None:
    async def on_ready(*_: object) -> None:
        await asyncio.sleep(0)
        raise LookupError

    with pytest.raises(LookupError):
        await serve_async(CALC_V1AsyncServer(), register=False, on_ready=on_ready)
