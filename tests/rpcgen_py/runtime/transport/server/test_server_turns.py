"""Calls that are slow to decode must not stall the event loop, however they arrive."""

import select
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
from msgspec.structs import replace

from rpcgen_py.runtime.errors import XdrError
from rpcgen_py.runtime.programs.context import Context
from rpcgen_py.runtime.tls.session import ALPN, null_call
from rpcgen_py.runtime.transport.server.limits import URGENT
from tests.rpcgen_py.runtime.transport.harness import (
    SECURE_HOST,
    Serving,
    listen_address,
    on_loops,
    raw_socket,
    receive_call,
    receive_xids,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, AsyncService, request
from tests.rpcgen_py.runtime.transport.work_clock import MAX_STALL, STEP_TIME, WorkClock

PEERS = 30
SMALL, LARGE = request(ECHO, b"slow"), request(ECHO, b"slow" + bytes(70_000))
SHAPES = {
    "small": (b"", SMALL),
    "medium": (b"", request(ECHO, b"slow" + bytes(10_000))),
    "large": (LARGE[:-1], LARGE[-1:]),
    "pipelined": (b"", SMALL * 20),
    "fragments": (bytes(40), bytes(40) + SMALL),
    "undecodable": (b"", request(ECHO, b"slow garbage")),
}
"""The bytes that a peer sends in advance, and those sent at the same moment as the others."""


class SlowDecoding(AsyncService):
    """A service whose decoder takes a step of the clock for arguments that begin with "slow"."""

    def __init__(self, clock: WorkClock) -> None:
        super().__init__()

        def unpack(data: bytes, offset: int, end: int, limit: int) -> Any:
            (arg,), end = ECHO.unpack_args(data, offset, end, limit)
            clock.steps += arg.startswith(b"slow")
            if arg.endswith(b"garbage"):
                raise XdrError("garbage")
            return (arg[:6],), end

        vars(self)["procedure_methods"] = ((replace(ECHO, unpack_args=unpack), "ECHO"),)

    async def ECHO(self, arg: bytes, context: Context) -> bytes:
        if arg == b"urgent":
            context.state[URGENT] = True
        return await super().ECHO(arg, context)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> WorkClock:
    return WorkClock(monkeypatch)


@contextmanager
def connected(address: str, count: int = PEERS) -> Iterator[list[socket.socket]]:
    """Yield sockets that have made a call, with TLS if the server has it."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.set_alpn_protocols([ALPN])
    with ExitStack() as stack:
        peers = []
        for _ in range(count):
            peer = stack.enter_context(raw_socket(address))
            if SECURE_HOST in address:
                peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                peer.sendall(null_call(bytes(4), None, probe=True))
                receive_call(peer)
                peer = stack.enter_context(context.wrap_socket(peer))
            peer.sendall(request(ECHO))
            receive_call(peer)
            peers.append(peer)
        yield peers


async def send_together(clock: WorkClock, data: dict[socket.socket, bytes], steps: int) -> float:
    """Send within one iteration of the server's loop. Return its longest iteration after that."""
    for peer, calls in data.items():
        peer.sendall(calls)
    return await clock.longest_iteration(steps)


@on_loops
@pytest.mark.parametrize(
    ("shape", "transport"), [*((shape, "unix") for shape in [*SHAPES, "mixed"]), ("mixed", "tls")]
)
def test_slow_decoding_does_not_stall_loop(
    serving: Serving, clock: WorkClock, shape: str, transport: str, tmp_path: Path
) -> None:
    random = Random(0)  # noqa: S311 (a reproducible mix)
    at = listen_address(transport, tmp_path)
    with (
        serving(at, service=SlowDecoding(clock)) as (server, _, address),
        connected(address) as peers,
    ):
        data, counts = {}, {}
        for peer in peers:
            start, data[peer] = SHAPES.get(shape) or random.choice([*SHAPES.values()])
            counts[peer] = (start + data[peer]).count(b"slow")
            peer.sendall(start)
            # The rest is sent from the server's own loop, which must not have to wait for room.
            poller = select.poll()
            poller.register(peer, select.POLLOUT)
            assert poller.poll(60_000)
        assert server.loop.run(send_together(clock, data, sum(counts.values()))) <= MAX_STALL
        for peer, count in counts.items():
            peer.sendall(request(ECHO, xid=2))
            assert receive_xids(peer, count + 1) == [1] * count + [2]


@on_loops
def test_slow_datagrams_do_not_stall_loop(serving: Serving, clock: WorkClock) -> None:
    with (
        serving("udp://127.0.0.1:0", service=SlowDecoding(clock)) as (server, _, address),
        ExitStack() as stack,
    ):
        data = {stack.enter_context(raw_socket(address)): SMALL[4:] for _ in range(PEERS)}
        assert server.loop.run(send_together(clock, data, PEERS)) <= MAX_STALL


@on_loops
def test_slow_decryption_does_not_stall_loop(serving: Serving, clock: WorkClock) -> None:
    clock.slow_down_decryption()
    with serving(f"tcp://{SECURE_HOST}:0") as (server, _, address), connected(address) as peers:
        data = dict.fromkeys(peers, SMALL[:4] + b"slow")  # no call is complete
        assert server.loop.run(send_together(clock, data, PEERS)) <= MAX_STALL
        for peer in peers:
            peer.sendall(SMALL[8:])
            assert receive_call(peer).startswith(b"slow")


@on_loops
@pytest.mark.parametrize("transport", ["unix", "tls"])
def test_small_and_urgent_calls_overtake_slow_ones(
    serving: Serving, clock: WorkClock, transport: str, tmp_path: Path
) -> None:
    at = listen_address(transport, tmp_path)
    with (
        serving(at, service=SlowDecoding(clock)) as (server, service, address),
        connected(address, PEERS + 2) as (urgent, small, *peers),
    ):
        urgent.sendall(request(ECHO, b"urgent"))
        receive_call(urgent)
        service.seen.clear()
        data = dict.fromkeys(peers, SHAPES["medium"][1])
        data[urgent] = request(ECHO, b"urgent" + bytes(10_000))
        data[small] = request(ECHO, b"small")
        server.loop.run(send_together(clock, data, PEERS))
        for arg in b"urgent", b"small":
            assert service.seen.index(arg) * STEP_TIME <= MAX_STALL


@pytest.mark.parametrize("serving", ["asyncio"], indirect=True)
def test_round_continues_only_some_large_calls(
    serving: Serving, clock: WorkClock, tmp_path: Path
) -> None:
    """Let 100 large calls queue. They would exceed the quota if they all continued together."""
    call = request(ECHO, bytes(150_000))
    options = {"service": SlowDecoding(clock), "max_buffered": 4 << 20}
    with (
        serving(listen_address("unix", tmp_path), **options) as (server, _, address),
        connected(address, 110) as peers,
    ):
        data = dict.fromkeys(peers[:10], SMALL) | dict.fromkeys(peers[10:], call)
        server.loop.run(send_together(clock, data, 10))
        for peer in peers:
            assert receive_xids(peer, 1) == [1]
