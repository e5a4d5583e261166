"""UDP clients with many calls at once: the window, lost datagrams, and servers that restart."""

import asyncio
import socket
from contextlib import suppress
from itertools import count
from typing import Any

import pytest

from rpcgen_py import connect, connect_async
from rpcgen_py.errors import ConnectionLostError, NotSentError, RpcError, SendTimeout
from rpcgen_py.runtime.protocol import send_window
from rpcgen_py.runtime.protocol.send_window import MIN_SLOTS
from rpcgen_py.runtime.wire.address import FoundAddress, parse_address
from tests.rpcgen_py.runtime.transport.client.udp_peer import echo_of, silent_server
from tests.rpcgen_py.runtime.transport.harness import (
    CLIENTS,
    STEP_TIMEOUT,
    UDP,
    Serving,
    connecting,
    in_thread,
    invoke,
    on_concurrent_servers,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import BIG, ECHO, HOLD, SILENT

NEVER = 10 * STEP_TIMEOUT
each_client = pytest.mark.parametrize("kind", CLIENTS)


@pytest.fixture
def patient_window(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let only replies open the window, so that a pause of the host changes nothing."""
    monkeypatch.setattr(send_window, "MAX_HOLD", NEVER)


def queued_datagrams(server: socket.socket) -> list[tuple[bytes, Any]]:
    datagrams = []
    server.setblocking(False)
    with suppress(BlockingIOError):
        while True:
            datagrams.append(server.recvfrom(65536))
    return datagrams


@each_client
@pytest.mark.usefixtures("patient_window")
@pytest.mark.parametrize("size", [8000, 60_000])
@pytest.mark.parametrize("large_part", ["call", "reply"])
def test_burst_needs_no_retransmission(kind: str, size: int, large_part: str) -> None:
    procedure, argument = (ECHO, bytes(size)) if large_part == "call" else (BIG, b"%d" % size)
    with (
        serving(UDP, kind="asyncio", max_datagram=65_000) as (_, service, address),
        connecting(kind, address, retransmit_after=NEVER, max_datagram=65_000) as client,
    ):
        futures = [client.submit(procedure, argument) for _ in range(300)]
        assert all(future.result() == bytes(size) for future in futures)
    assert len(service.seen) == 300


@on_concurrent_servers
@each_client
def test_slow_calls_do_not_keep_others_out(serving: Serving, kind: str) -> None:
    with serving(UDP) as (_, service, address), connecting(kind, address) as client:
        futures = [client.submit(HOLD, b"%d" % i) for i in range(200)]
        assert invoke(client, ECHO, b"fast") == b"fast"
        results = in_thread(lambda: [future.result() for future in futures])
        wait_until(lambda: service.held == 200)
        service.release_all()
        assert results.result(STEP_TIMEOUT) == [b"%d" % i for i in range(200)]
    assert len(service.seen) == 201


@each_client
def test_calls_wait_at_max_pending(kind: str) -> None:
    with serving(UDP) as (_, _, address), connecting(kind, address, max_pending=2) as client:
        futures = [client.submit(ECHO, b"x") for _ in range(50)]
        assert [future.result() for future in futures] == [b"x"] * 50


@each_client
def test_burst_survives_a_lossy_link(kind: str) -> None:
    def answer_two_of_three() -> None:
        for number in count():
            call, source = server.recvfrom(65536)
            if not call:
                return
            if number % 3:
                server.sendto(echo_of(call), source)

    with silent_server() as (server, address):
        answering = in_thread(answer_two_of_three)
        with connecting(kind, address, retransmit_after=0.002) as client:
            futures = [client.submit(ECHO, b"%d" % i) for i in range(60)]
            assert [future.result() for future in futures] == [b"%d" % i for i in range(60)]
        server.sendto(b"", server.getsockname())
        answering.result(STEP_TIMEOUT)


@pytest.mark.usefixtures("patient_window")
async def test_waiting_calls_that_end_are_never_sent() -> None:
    with silent_server() as (server, address):
        async with connect_async(address, retransmit_after=NEVER) as client:
            sent = [client.submit(ECHO, b"sent") for _ in range(1 + MIN_SLOTS)]
            cancelled, last = client.submit(ECHO, b"cancelled"), client.submit(ECHO, b"last")
            await asyncio.sleep(0)
            with pytest.raises(SendTimeout) as caught:
                await client.call(ECHO, ECHO.pack_args(b"timed out"), 0.01)
            assert caught.value.executed == "no"
            cancelled.cancel()
            for call, source in queued_datagrams(server):
                server.sendto(echo_of(call), source)
            assert await asyncio.gather(*sent) == [b"sent"] * len(sent)
            call = await asyncio.get_running_loop().sock_recv(server, 100)
            assert call.endswith(b"last")
        assert not queued_datagrams(server)
        with pytest.raises(ConnectionLostError):
            await last


@pytest.mark.usefixtures("patient_window")
async def test_close_fails_waiting_calls_as_not_sent() -> None:
    with silent_server() as (server, address):
        async with connect_async(address, retransmit_after=NEVER) as client:
            tasks = [client.submit(SILENT, b"") for _ in range(20)]
            await asyncio.sleep(0)
        errors = await asyncio.gather(*tasks, return_exceptions=True)
        sent_count = len(queued_datagrams(server))
    assert sent_count == 1 + MIN_SLOTS
    assert all(isinstance(error, ConnectionLostError) for error in errors[:sent_count])
    assert all(isinstance(error, NotSentError) for error in errors[sent_count:])


@pytest.mark.usefixtures("patient_window")
def test_submit_that_finds_no_room_is_never_sent() -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=NEVER) as client:
        for _ in range(1 + MIN_SLOTS):
            client.submit(ECHO, b"")
        client.timeout = 0.01
        with pytest.raises(SendTimeout):
            client.submit(ECHO, b"")
        assert len(queued_datagrams(server)) == 1 + MIN_SLOTS


def test_call_whose_reply_is_unread_is_not_retransmitted() -> None:
    with silent_server() as (server, address), connect(address, retransmit_after=0.001) as client:
        future = client.submit(ECHO, b"once")
        call, source = server.recvfrom(65536)
        server.sendto(echo_of(call), source)
        server.settimeout(0.01)
        with pytest.raises(TimeoutError):  # meanwhile, the call becomes due
            server.recv(1)
        assert future.result() == b"once"
        assert not queued_datagrams(server)


@each_client
def test_concurrent_calls_follow_a_restarted_server(kind: str) -> None:
    with silent_server() as (old_server, old_address), serving(UDP) as (_, service, new_address):
        address = FoundAddress(parse_address(old_address), "127.0.0.1", lambda **_: new_address)
        with connecting(kind, address, retransmit_after=0.05) as client:
            futures = [client.submit(ECHO, b"old") for _ in range(2)]
            received: set[bytes] = set()
            while len(received) < 2:
                received.add(old_server.recv(100))
            old_server.close()
            for future in futures:
                with pytest.raises(ConnectionLostError):
                    future.result()
            with socket.socket(type=socket.SOCK_DGRAM) as successor:  # it never replies
                successor.bind(("127.0.0.1", parse_address(old_address).port))
                futures = [client.submit(ECHO, b"new") for _ in range(20)]
                assert [future.result() for future in futures] == [b"new"] * 20
    assert service.seen == [b"new"] * 20


async def test_refusal_of_a_cancelled_call_does_not_resend_another() -> None:
    with silent_server() as (old_server, old_address), serving(UDP) as (_, service, new_address):
        address = FoundAddress(parse_address(old_address), "127.0.0.1", lambda **_: new_address)
        async with connect_async(address, retransmit_after=NEVER) as client:
            delivered = client.submit(ECHO, b"delivered")
            await asyncio.sleep(0)
            assert old_server.recv(100)
            old_server.close()
            refused = client.call(ECHO, ECHO.pack_args(b"refused"))
            refused.send(None)  # send it, and give up before the event loop reads the error
            refused.close()
            with pytest.raises(RpcError) as caught:
                await delivered
    assert (caught.value.executed, service.seen) == ("unknown", [])


@pytest.mark.usefixtures("patient_window")
async def test_all_calls_that_fit_start_in_one_turn() -> None:
    with silent_server() as (server, address):
        async with connect_async(address, retransmit_after=NEVER) as client:
            tasks = [client.submit(ECHO, b"") for _ in range(20)]
            await asyncio.sleep(0)
            for call, source in queued_datagrams(server):
                server.sendto(echo_of(call), source)
            await tasks[MIN_SLOTS]
            assert len(queued_datagrams(server)) >= MIN_SLOTS
        await asyncio.gather(*tasks, return_exceptions=True)


async def test_calls_that_wait_during_an_outage_are_not_sent() -> None:
    with silent_server() as (server, address):
        server.close()
        async with connect_async(address) as client:
            calls = (client.submit(ECHO, b"") for _ in range(200))
            errors = await asyncio.gather(*calls, return_exceptions=True)
    assert sum(error.executed == "no" for error in errors) >= 180


def test_submit_leaves_earlier_calls_to_wait_for_the_server() -> None:
    with serving(UDP) as (_, _, address):
        client = connect(address, wait_for_ready=True, retransmit_after=0.01)
    with client, socket.socket(type=socket.SOCK_DGRAM) as server:
        futures = [client.submit(ECHO, b"early") for _ in range(2)]
        server.bind(("127.0.0.1", parse_address(address).port))
        futures.append(client.submit(ECHO, b"late"))
        results = in_thread(lambda: [future.result() for future in futures])

        def answer() -> bool:
            for call, source in queued_datagrams(server):
                server.sendto(echo_of(call), source)
            return results.done()

        wait_until(answer)
        assert results.result() == [b"early", b"early", b"late"]
