"""Context variables, which must never pass from one call to another."""

import asyncio
import subprocess
import sys
from contextvars import ContextVar
from typing import Any

import pytest

from rpcgen_py import Context, DeferredReply, Hook
from rpcgen_py.testing import connect_async_to, connect_to
from tests.rpcgen_py.runtime.transport.harness import (
    LOOPS,
    SERVERS,
    TCP,
    UDP,
    connecting,
    hosting,
    invoke,
    raw_socket,
    receive_call,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, SILENT, Service, request

TRAIL: ContextVar[bytes] = ContextVar("trail", default=b"")


def mark(step: bytes) -> bytes:
    TRAIL.set(TRAIL.get() + step)
    return TRAIL.get()


def policy(*_: object) -> bool:
    mark(b"policy ")
    return True


class MarkingHook(Hook):
    def before(self, call: object) -> None:
        mark(b"hook ")


class PlainService(Service):
    def ECHO(self, arg: bytes, context: Context) -> Any:
        return mark(b"handler")


class CoroutineService(Service):
    async def ECHO(self, arg: bytes, context: Context) -> Any:
        return mark(b"handler")


@pytest.mark.parametrize("at", [TCP, UDP])
@pytest.mark.parametrize("hook_count", [0, 1])
@pytest.mark.parametrize(
    ("kind", "service"),
    [*((kind, PlainService) for kind in SERVERS), *((kind, CoroutineService) for kind in LOOPS)],
)
def test_call_sees_only_own_variables(
    kind: str, service: type[Service], at: str, hook_count: int
) -> None:
    hooks = [MarkingHook()] * hook_count
    with (
        hosting(service(), at=at, kind=kind, policy=policy, hooks=hooks) as address,
        connecting("blocking", address) as client,
    ):
        trails = {invoke(client, ECHO) for _ in range(20)}
        calls = [client.submit(ECHO, b"") for _ in range(20)]
        trails.update(call.result() for call in calls)
    assert trails == {b"policy " + b"hook " * hook_count + b"handler"}


@pytest.mark.parametrize("kind", LOOPS)
def test_held_call_inherits_nothing_from_call_that_frees_it(kind: str) -> None:
    class FreeingService(CoroutineService):
        def HOLD(self, arg: bytes, context: Context) -> DeferredReply:
            self.record_call(arg, context)
            return reply

        async def SILENT(self, arg: bytes, context: Context) -> bytes:
            reply.set_result(mark(b"root "))
            return arg

    reply, service = DeferredReply(), FreeingService()
    with hosting(service, kind=kind, max_queued=1) as address, raw_socket(str(address)) as guest:
        guest.sendall(request(HOLD, xid=1) + request(ECHO, xid=2))
        wait_until(lambda: service.seen)
        with connecting("blocking", address) as root:
            invoke(root, SILENT)
        receive_call(guest)
        assert b"root" not in receive_call(guest)


@pytest.mark.parametrize("kind", LOOPS)
@pytest.mark.parametrize("service", [PlainService, CoroutineService])
def test_callback_sees_only_own_variables(kind: str, service: type[Service]) -> None:
    class CallingService(Service):
        async def ECHO(self, arg: bytes, context: Context) -> Any:
            calls = [context.backchannel.submit(ECHO, b"") for _ in range(20)]
            return b"".join(set(await asyncio.gather(*calls)))

    with hosting(CallingService(), kind=kind) as address, connecting(kind, address) as client:
        client.serve(service())
        assert invoke(client, ECHO) == b"handler"


@pytest.mark.parametrize("kind", SERVERS)
def test_on_disconnect_sees_variables_of_its_call(kind: str) -> None:
    class WatchingService(Service):
        def ECHO(self, arg: bytes, context: Context) -> bytes:
            mark(arg)
            context.on_disconnect(lambda: self.seen.append(TRAIL.get()))
            return arg

    service = WatchingService()
    with hosting(service, kind=kind) as address, connecting("blocking", address) as client:
        invoke(client, ECHO, b"root")
        invoke(client, ECHO, b"guest")
    assert sorted(service.seen) == [b"guest", b"root"]


def test_channel_call_sees_only_own_variables() -> None:
    with connect_to(PlainService(), policy=policy) as client:
        assert invoke(client, ECHO) == invoke(client, ECHO) == b"policy handler"


async def test_call_without_network_sees_only_own_variables() -> None:
    async with connect_async_to(CoroutineService(), policy=policy) as client:
        await client.send(ECHO, b"")
        for _ in range(2):
            assert await client.call(ECHO, ECHO.pack_args(b"")) == b"policy handler"


IMPORT_HOOKS_IN_A_REQUEST = """
import contextvars, weakref

def handle():
    contextvars.ContextVar("request").set(request := set())
    from rpcgen_py import Hook
    return weakref.ref(request)

assert contextvars.Context().run(handle)() is None
"""


def test_first_use_of_hooks_keeps_no_variables() -> None:
    subprocess.run([sys.executable, "-c", IMPORT_HOOKS_IN_A_REQUEST], check=True)
