"""A server that stops loses no call: it names the last one, and clients resend the others."""

import asyncio
import contextlib
import socket
import threading
import time
from collections import Counter
from itertools import count
from unittest.mock import patch

import pytest

import rpcgen_py
from rpcgen_py.runtime.errors import ConnectError, ConnectionLostError, NotSentError
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.transport.server.listeners import Listener
from rpcgen_py.runtime.transport.server.stream import ServerStreamBase
from rpcgen_py.runtime.wire.goaway import (
    GOAWAY_SIZE,
    KEEPALIVE_XID,
    NO_CALL,
    is_requesting,
    pack_goaway,
    read_goaway,
)
from sunrpc_calc._generated.calc import CALC_V2, CALC_V2AsyncClient, operands
from tests.rpcgen_py.runtime.transport import callbacks, harness
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    TCP,
    TLS,
    begin_stop,
    fake_server,
    in_thread,
    invoke,
    is_refusing,
    listen_address,
    on_concurrent_servers,
    on_loops,
    raw_socket,
    receive_call,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import (
    ECHO,
    HOLD,
    PROGRAM,
    SILENT,
    VERSION,
    AsyncService,
    echo_of,
    request,
)
from tests.rpcgen_py.runtime.transport.signing import Signing, SigningServer
from tests.rpcgen_py.runtime.wire import messages

GAP = "one-way calls may not have run"


def read_to_end(sock):
    data = b""
    with contextlib.suppress(ConnectionResetError):
        while piece := sock.recv(65536):
            data += piece
    return data


def last_xid_in_goaway(sock):
    """Read until the connection ends, and return the xid that its GOAWAY names."""
    goaway = read_to_end(sock)[-GOAWAY_SIZE:]
    last_xid, _ = read_goaway(goaway, 0, len(goaway))
    return last_xid


@pytest.mark.parametrize(
    ("transport", "size"), [("tcp", 0), ("tcp", 200_000), ("tls", 0), ("unix", 0)]
)
def test_rolling_restart_runs_each_call_once(serving, connect, transport, size, tmp_path):
    def keep_calling():
        while not is_over.is_set():
            arguments = [b"%d " % next(numbers) + bytes(size) for _ in range(8)]
            futures = [client.submit(ECHO, argument) for argument in arguments]
            assert [future.result() for future in futures] == arguments
            answered.extend(arguments)

    def start(address):
        server, service, address = stack.enter_context(serving(address))
        services.append(service)
        return server, address

    numbers, answered, services, is_over = count(), [], [], threading.Event()
    with contextlib.ExitStack() as stack:
        (tmp_path / "b").mkdir()
        servers = [start(listen_address(transport, path)) for path in (tmp_path, tmp_path / "b")]
        client = stack.enter_context(connect(",".join(address for _, address in servers)))
        caller = in_thread(keep_calling)
        for server, address in servers:
            goal = len(answered) + 16
            wait_until(lambda goal=goal: len(answered) >= goal or caller.done())
            server.stop()
            start(address)
        is_over.set()
        caller.result(STEP_TIMEOUT)
    assert Counter(seen for service in services for seen in service.seen) == Counter(answered)


@pytest.mark.parametrize("at", [TCP, TLS])
@pytest.mark.parametrize("grace", [STEP_TIMEOUT, 0])
def test_calls_behind_a_slow_one_wait_for_the_next_server(serving, connect, at, grace):
    with (
        serving(at, max_queued=1) as (server, old, address),
        connect(address, wait_for_ready=True) as client,
    ):
        slow = client.submit(HOLD, b"slow")
        wait_until(lambda: old.held)
        later = [client.submit(ECHO, b"%d" % number) for number in range(3)]
        stopping = begin_stop(server, address, grace)
        if grace:
            old.release_all()
        stopping.result(STEP_TIMEOUT)
        with serving(address) as (_, new, _):
            assert [future.result() for future in later] == [b"0", b"1", b"2"]
            if grace:
                assert slow.result() == b"slow"
            else:
                with pytest.raises(ConnectionLostError):
                    slow.result()
    assert sorted(old.seen + new.seen) == [b"0", b"1", b"2", b"slow"]


@pytest.mark.parametrize("serving", ["threads deferred"], indirect=True)
def test_call_over_a_unix_socket_does_not_cost_an_earlier_reply(serving, connect, tmp_path):
    with (
        serving(f"unix://{tmp_path}/s") as (server, old, first),
        serving() as (_, new, second),
        connect(f"{first},{second}") as client,
    ):
        slow = client.submit(HOLD, b"slow")
        wait_until(lambda: old.held)
        stopping = begin_stop(server, first)
        later = [client.submit(ECHO, b"%d" % number) for number in range(20)]
        old.release_all()
        assert sorted(future.result() for future in [slow, *later]) == sorted(old.seen + new.seen)
        stopping.result(STEP_TIMEOUT)


@on_loops
def test_other_calls_move_on_while_a_slow_one_runs(serving, connect):
    with (
        serving() as (server, old, first),
        serving() as (_, new, second),
        connect(f"{first},{second}") as client,
    ):
        slow = client.submit(HOLD, b"slow")
        wait_until(lambda: old.held)
        stopping = begin_stop(server, first)
        wait_until(lambda: invoke(client, ECHO, b"quick") and new.seen)
        old.release_all()
        assert slow.result() == b"slow"
        stopping.result(STEP_TIMEOUT)


def refuse_second_call(sock):
    """Read three calls, answer the first, and say that the others won't run."""
    first, *_ = (receive_call(sock) for _ in range(3))
    sock.sendall(echo_of(first) + pack_goaway(first[:4], has_finished=True, is_final=True))
    sock.shutdown(socket.SHUT_WR)


@contextlib.contextmanager
def first_connection(serve):
    """Run a server that lets `serve` handle one connection, and echoes on all later ones."""

    def handle(sock):
        if next(connections) == 0:
            serve(sock)
        else:
            while True:
                call = receive_call(sock)
                seen.append(call[44:45])
                sock.sendall(echo_of(call))

    connections, seen = count(), []
    with fake_server(handle) as address:
        yield address, seen


def test_refused_calls_keep_their_order_even_if_nobody_waits_for_them():
    with (
        first_connection(refuse_second_call) as (address, seen),
        rpcgen_py.connect(address) as client,
    ):
        *_, last = [client.submit(ECHO, argument) for argument in (b"a", b"b", b"c")]
        assert last.result() == b"c"
    assert seen == [b"b", b"c"]


def test_call_that_has_failed_is_not_resent_later():
    with harness.serving() as (server, old, address), rpcgen_py.connect(address) as client:
        client.submit(HOLD, b"slow")
        wait_until(lambda: old.held)
        refused, _dropped = client.submit(ECHO, b"refused"), client.submit(ECHO, b"dropped")
        server.stop(0)
        with pytest.raises(ConnectError):
            refused.result()
        with harness.serving(address) as (_, new, _):
            invoke(client, ECHO, b"next")
            with pytest.raises(NotSentError):
                refused.result()
    assert new.seen == [b"next"]


def test_forgotten_call_is_not_resent_after_its_timeout():
    with (
        first_connection(refuse_second_call) as (address, seen),
        rpcgen_py.connect(address) as client,
    ):
        first = client.submit(ECHO, b"a")
        client.submit(ECHO, b"b").pending.deadline = time.monotonic()
        client.submit(ECHO, b"c")
        first.result()
        wait_until(lambda: not client._links.current.check())  # noqa: SLF001 (to read GOAWAY)
        invoke(client, ECHO, b"d")
    assert seen == [b"c", b"d"]


def test_call_is_resent_only_once(connect):
    def refuse(sock):
        calls.append(receive_call(sock))
        sock.sendall(pack_goaway(b"", has_finished=True, is_final=False))

    calls = []
    with fake_server(refuse) as address, connect(address) as client, pytest.raises(NotSentError):
        invoke(client, ECHO)
    assert len(calls) == 2


def crash(sock):
    for _ in range(3):
        receive_call(sock)
    sock.shutdown(socket.SHUT_WR)


@pytest.mark.parametrize("serve", [refuse_second_call, crash])
def test_batch_with_a_gap_is_not_confirmed(connect, serve):
    with first_connection(serve) as (address, seen), connect(address) as client:
        client.send(SILENT, b"a")
        client.send(SILENT, b"b")
        with pytest.raises(ConnectionLostError, match=GAP):
            invoke(client, ECHO, b"c")
        assert invoke(client, ECHO, b"d") == b"d"
    assert seen == [b"d"]


@pytest.mark.parametrize("serve", [refuse_second_call, crash])
def test_sender_of_only_one_way_calls_learns_of_a_gap(connect, serve):
    with first_connection(serve) as (address, seen), connect(address) as client:
        with pytest.raises(ConnectionLostError, match=GAP):
            wait_until(lambda: client.send(SILENT, b"a"))
        assert invoke(client, ECHO, b"d") == b"d"
    assert seen == [b"d"]


@pytest.mark.parametrize("ending", ["stop", "idle", "drop after a reply"])
def test_one_way_calls_that_have_run_raise_nothing(serving, connect, ending):
    options = {"idle_timeout": 0.2} if ending == "idle" else {}
    with serving(**options) as (server, old, address), connect(address) as client:
        client.send(SILENT, b"a")
        wait_until(lambda: old.seen)
        if ending == "drop after a reply":
            invoke(client, ECHO)
            server.stop(0)
        elif ending == "stop":
            server.stop()
        wait_until(lambda: not server.connections)
        with contextlib.nullcontext() if ending == "idle" else serving(address):
            assert invoke(client, ECHO, b"b") == b"b"


def test_one_way_call_that_was_cut_off_is_reported(serving, connect):
    with serving() as (server, old, address), connect(address) as client:
        client.send(HOLD, b"a")
        wait_until(lambda: old.held)
        server.stop(0)
        with serving(address) as (_, new, _), pytest.raises(ConnectionLostError, match=GAP):
            invoke(client, ECHO)
    assert not new.seen


def test_one_way_call_of_on_connect_needs_no_confirmation(connect):
    def hang_up(sock):
        receive_call(sock)
        sock.close()
        is_closed.set()

    is_closed = threading.Event()
    with (
        first_connection(hang_up) as (address, seen),
        connect(address, on_connect=lambda client: client.send(SILENT, b"s")) as client,
    ):
        assert is_closed.wait(STEP_TIMEOUT)
        assert invoke(client, ECHO, b"a") == b"a"
    assert seen == [b"s", b"a"]


@pytest.mark.parametrize(("at", "is_resent"), [(TCP, False), (TLS, True)])
def test_protected_calls_trust_goaway_only_with_tls(serving, connect, at, is_resent):
    with (
        serving(at, flavors=[SigningServer()], max_queued=1) as (server, old, address),
        connect(address, auth=Signing(), wait_for_ready=True) as client,
    ):
        slow = client.submit(HOLD, b"slow")
        wait_until(lambda: old.held)
        # Without GOAWAY, a reset can show that the last call was unread, but not the one before.
        later, last = client.submit(ECHO, b"later"), client.submit(ECHO, b"last")
        invoke_on_loop = getattr(client, "_loop", None)
        if invoke_on_loop is not None:
            invoke_on_loop.run(asyncio.sleep(0.01))  # so that both are sent
        server.stop(0)
        with serving(address, flavors=[SigningServer()]) as (_, new, _):
            for future in slow, later, last:
                with contextlib.suppress(ConnectionLostError):
                    future.result()
    assert (b"later" in new.seen) == is_resent


@pytest.mark.parametrize("first_xid", [0, 0x7FFFFFFE, 0xFFFFFFFE])
def test_order_of_calls_survives_wrapping_xids(first_xid):
    core = ClientCore(first_xid=first_xid)
    core.trusts_goaway = True
    calls = [core.start_call(ECHO, ECHO.pack_args(b"")) for _ in range(4)]
    goaway = pack_goaway(calls[1].xid.to_bytes(4), has_finished=False, is_final=False)
    core.receive(goaway, 4, len(goaway))
    assert [call.may_resend() for call in calls] == [False, False, True, True]


def test_resent_call_counts_as_later_than_those_sent_before_it():
    core = ClientCore(first_xid=1)
    core.trusts_goaway = True
    resent = core.start_call(ECHO, ECHO.pack_args(b""))
    core.disconnect("the server has gone")
    started = core.start_call(ECHO, ECHO.pack_args(b""))
    core.prepare_resend(resent)
    core.expect_reply(resent)
    goaway = pack_goaway(resent.message[4:8], has_finished=False, is_final=False)
    core.receive(goaway, 4, len(goaway))
    assert not started.may_resend()


@pytest.mark.parametrize("is_keepalive", [True, False])
def test_goaway_names_the_last_call_that_is_no_keepalive(serving, is_keepalive):
    """A client would resend every call whose xid seems to come after the one in GOAWAY.

    An ordinary call can have the xid of keepalive calls by chance.
    """
    xid = int.from_bytes(KEEPALIVE_XID)
    keepalive = messages.record(messages.call(PROGRAM, VERSION, 0, xid=xid))
    with serving() as (server, _, address), raw_socket(address) as peer:
        for call in request(ECHO, xid=0x6A7), keepalive if is_keepalive else request(ECHO, xid=xid):
            peer.sendall(call)
            receive_call(peer)
        server.stop()
        assert last_xid_in_goaway(peer) == (0x6A7 if is_keepalive else xid)


@pytest.mark.parametrize("is_first", [True, False])
def test_blocking_server_starts_no_call_that_goaway_has_refused(is_first, monkeypatch):
    """The grace ends while the policy checks a call, which may share the turn of an earlier one."""

    def policy(_identity, procedure):
        if procedure.number == HOLD.number:
            is_checking.set()
            may_go_on.wait(STEP_TIMEOUT)
        return True

    monkeypatch.setattr(
        "rpcgen_py.runtime.transport.server.blocking.stream._TURN_TIME", STEP_TIMEOUT
    )
    is_checking, may_go_on = threading.Event(), threading.Event()
    earlier_call = b"" if is_first else request(ECHO, b"earlier", xid=0x6A7)
    with harness.serving(policy=policy) as (server, service, address), raw_socket(address) as peer:
        peer.sendall(earlier_call + request(HOLD, b"refused", xid=0x6A7 if is_first else 0x6A8))
        assert is_checking.wait(STEP_TIMEOUT)
        stopping = in_thread(lambda: server.stop(0))
        last_xid = last_xid_in_goaway(peer)
        may_go_on.set()
        stopping.result(STEP_TIMEOUT)
        wait_until(lambda: not server.connections)
    assert (last_xid, service.seen) == ((NO_CALL, []) if is_first else (0x6A7, [b"earlier"]))


@on_concurrent_servers
def test_client_that_waits_for_each_reply_gets_no_other_record(serving):

    with serving() as (server, service, address), raw_socket(address) as peer:
        call = request(HOLD, b"x", xid=0x6A7)
        peer.sendall(call)
        wait_until(lambda: service.held)
        stopping = begin_stop(server, address)
        service.release_all()
        stopping.result(STEP_TIMEOUT)
        unfinished = bytes.fromhex("00000020 800006a7 00000001 00000000 00000000 00000000 00000005")
        assert read_to_end(peer) == echo_of(call[4:]) + unfinished + b"GOAWAY\1\1"


@pytest.mark.parametrize("ending", ["stop", "idle"])
@pytest.mark.parametrize("at", [TCP, TLS])
def test_client_of_0_1_0_finds_only_eof(serving, at, ending, monkeypatch):
    """Before a call, it reads once, and takes any data for a sign that the connection is open."""
    monkeypatch.setattr(ClientCore, "request_goaway", lambda core: setattr(core, "_xid", 0x6A5))
    monkeypatch.setattr("rpcgen_py.runtime.tls.session.requesting_xid", lambda _: 1)
    monkeypatch.setattr(ClientCore, "report_gap", lambda *_: None)
    monkeypatch.setattr("rpcgen_py.runtime.transport.client.blocking.link._MAX_DRAIN_READS", 1)
    monkeypatch.setattr("rpcgen_py.runtime.transport.client.blocking.link.CHECK_AFTER", -1)
    options = {"idle_timeout": 0.2} if ending == "idle" else {}
    with (
        serving(at, **options) as (server, old, address),
        harness.connecting("blocking", address) as client,
    ):
        client.send(SILENT, b"a")
        client.send(SILENT, b"b")  # only the first xid asks for GOAWAY, so this one doesn't
        wait_until(lambda: len(old.seen) == 2)
        if ending == "stop":
            server.stop()
        wait_until(lambda: not server.connections)
        server.stop()
        with serving(address) as (_, new, _):
            client.send(SILENT, b"c")
            wait_until(lambda: new.seen)


@pytest.mark.parametrize(("seconds", "size"), [(0, 0), (STEP_TIMEOUT, 4 + GOAWAY_SIZE)])
def test_connection_without_calls_gets_goaway_only_while_new(serving, seconds, size, monkeypatch):
    monkeypatch.setattr("rpcgen_py.runtime.transport.server.stream._FIRST_CALL_TIME", seconds)
    with serving() as (server, _, address), raw_socket(address) as peer:
        wait_until(lambda: server.connections)
        server.stop()
        assert len(read_to_end(peer)) == size


@pytest.mark.parametrize("first_xid", [0, 0x6A8, 0xFFFFFFFF])
def test_first_call_asks_for_goaway_even_after_a_keepalive(first_xid):
    core = ClientCore(first_xid=first_xid)
    core.request_goaway()
    core.keepalive(ECHO)
    assert is_requesting(core.encode(ECHO, b"")[1][4:8])


@pytest.mark.parametrize("transport", ["tcp", "unix"])
def test_connections_in_the_listen_queue_are_served(serving, transport, tmp_path, monkeypatch):
    def connect_then_close(listener, **options):
        for xid in range(len(peers), 5):
            peers.append(stack.enter_context(raw_socket(address)))
            peers[-1].sendall(request(ECHO, b"x", xid=xid))
        return close(listener, **options)

    peers, close = [], Listener.close
    with (
        serving(listen_address(transport, tmp_path)) as (server, _, address),
        contextlib.ExitStack() as stack,
    ):
        monkeypatch.setattr(Listener, "close", connect_then_close)
        server.stop()
        assert harness.receive_xids(peers[0], 1) == [0]
        assert [receive_call(peer)[-4:] for peer in peers[1:]] == [b"x\0\0\0"] * 4


def test_connection_closes_without_waiting_for_acknowledgements(serving):
    """A client that knows no GOAWAY relies on the reset to learn that its next call was unread."""
    with serving() as (server, _, address), raw_socket(address) as peer:
        peer.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
        peer.sendall(request(ECHO, bytes(300)))
        receive_call(peer)
        lingered = []
        with patch.object(ServerStreamBase, "_must_linger", recording(lingered)):
            server.stop()
    assert lingered == [False]


def recording(answers, must_linger=ServerStreamBase._must_linger):  # noqa: SLF001
    def record(*args, **options):
        answers.append(must_linger(*args, **options))
        return answers[-1]

    return record


def test_large_reply_survives_a_later_call(serving):
    with serving(max_queued=1) as (server, service, address), raw_socket(address) as peer:
        peer.sendall(request(HOLD, bytes(2_000_000)))
        wait_until(lambda: service.held)
        peer.sendall(request(ECHO, xid=2))
        stopping = begin_stop(server, address)
        service.release_all()
        while len(reply := receive_call(peer)) == GOAWAY_SIZE:
            pass
        assert len(reply) > 2_000_000
        stopping.result(STEP_TIMEOUT)


def test_no_callback_follows_the_unfinished_record():
    async def publish():
        with contextlib.suppress(rpcgen_py.RpcError):
            while True:
                await handler.backchannels[0].send(ECHO, b"")
                await asyncio.sleep(0)

    with harness.new_server("uvloop" if "uvloop" in harness.LOOPS else "asyncio") as server:
        server.add(handler := callbacks.AsyncCallingBack())
        with raw_socket(str(server.listen(TCP))) as peer:
            peer.sendall(ClientCore(first_xid=0x6A7).encode(CALC_V2.SUBTRACT, bytes(16))[1])
            receive_call(peer)
            received, publishing = (
                in_thread(lambda: read_to_end(peer)),
                server.loop.submit(publish()),
            )
            server.stop()
            publishing.result(STEP_TIMEOUT)
            assert received.result(STEP_TIMEOUT)[-8:-2] == b"GOAWAY"


def test_callback_is_answered_during_a_stop():
    class Doubling(callbacks.AsyncDoubling):
        async def ADD(self, arg, context):
            stopping.append(asyncio.create_task(server.stop(STEP_TIMEOUT)))
            while not is_refusing(str(address)):  # noqa: ASYNC110 (the server sets no event)
                await asyncio.sleep(0.005)
            await asyncio.sleep(0.01)
            return await super().ADD(arg, context)

    async def main():
        nonlocal server, address
        async with rpcgen_py.AsyncServer() as server:
            server.add(callbacks.AsyncCallingBack())
            address = await server.listen(TCP)
            async with await rpcgen_py.connect_async(address) as connection:
                connection.serve(Doubling(), program=callbacks.CALLBACK_PROGRAM)
                answer = await CALC_V2AsyncClient(connection).ADD(operands(4, 0))
            await stopping[0]
        return answer

    server, address, stopping = None, None, []
    assert harness.run("asyncio", main()) == callbacks.answer_CALC_OK(8)


def test_next_event_loop_hears_of_no_gap():
    async def send(connection):
        await connection.send(SILENT, b"a")

    with harness.serving(kind="asyncio", service=AsyncService()) as (_, service, address):
        connection = asyncio.run(rpcgen_py.connect_async(address))
        for _ in range(2):
            asyncio.run(send(connection))
        asyncio.run(connection.close())
        wait_until(lambda: len(service.seen) == 2)
