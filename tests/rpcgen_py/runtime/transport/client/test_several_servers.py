"""Clients with a list of servers, some of which are down, hung or unsuitable."""

import asyncio
import os
import signal
import socket
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from math import inf
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

import rpcgen_py
from rpcgen_py import Address, Hook, Kerberos, KerberosServer, TlsOptions, connect_async
from rpcgen_py.errors import (
    ConnectError,
    ConnectionClosedError,
    ConnectionLostError,
    NotSentError,
    ProgramUnavailableError,
    ReplyTimeout,
    TlsError,
)
from rpcgen_py.runtime.transport.client.dialer import Dialer
from rpcgen_py.runtime.wire.address import MAX_SERVERS, FoundAddress, parse_address, split_addresses
from sunrpc_calc._generated.calc import CALC_V1, CALC_V1AsyncClient, operands
from sunrpc_calc.service import Calculator1
from tests.calc.servers import RunningServer, running
from tests.rpcgen_py.runtime.transport import harness
from tests.rpcgen_py.runtime.transport.harness import (
    Connecting,
    fake_server,
    hosting,
    in_thread,
    invoke,
    is_reachable,
    receive_call,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD, TEST_V1, Service, echo_of
from tests.rpcgen_py.runtime.wire.messages import PROG_UNAVAIL, accepted, record
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports, unconnectable_address

SHORT_TIMEOUT = 0.2


@pytest.fixture
def closed() -> str:
    """Return an address that refuses connections."""
    return f"tcp://127.0.0.1:{free_ports(1)[0]}"


@contextmanager
def silent_address() -> Iterator[str]:
    """Yield an address where the kernel accepts connections, and nobody reads them."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"tcp://127.0.0.1:{listener.getsockname()[1]}"


@contextmanager
def paused(server: RunningServer) -> Iterator[None]:
    server.process.send_signal(signal.SIGSTOP)
    try:
        state = Path(f"/proc/{server.process.pid}/task")
        wait_until(lambda: all(") T " in (task / "stat").read_text() for task in state.iterdir()))
        yield
    finally:
        server.process.send_signal(signal.SIGCONT)


def answering(reply_to: Callable[[bytes], bytes]) -> Any:
    """Return a `fake_server` that sends `reply_to(call)` for each call."""

    def serve(sock: socket.socket) -> None:
        while True:
            sock.sendall(reply_to(receive_call(sock)))

    return fake_server(serve)


def number_of(call: bytes) -> int:
    return int.from_bytes(call[20:24])


def echo_slowly(call: bytes) -> bytes:
    """Reply after more than half of `SHORT_TIMEOUT`, and never to HOLD."""
    time.sleep(0.55 * SHORT_TIMEOUT)
    return b"" if number_of(call) == HOLD.number else echo_of(call)


def recovers(client: Any) -> bool:
    """Return whether one of several calls succeeds within `SHORT_TIMEOUT`."""
    for _ in range(20):
        with suppress(NotSentError, ReplyTimeout):
            return invoke(client, ECHO, b"x", SHORT_TIMEOUT) == b"x"
    return False


def address_of(server: RunningServer) -> str:
    return f"tcp://127.0.0.1:{server.port_of('tcp', '127.')}"


def add(client: Any, timeout: float | None = None) -> int:
    return client.call(CALC_V1.ADD, CALC_V1.ADD.pack_args(operands(5, 3)), timeout)


class Peers(Hook):
    """A hook that records the server of each call, before it and after it has succeeded."""

    def __init__(self) -> None:
        self.planned: list[str] = []
        self.seen: list[str] = []

    def before(self, call: Any) -> None:
        self.planned.append(str(call.peer))

    def after(self, call: Any, result: object) -> None:
        self.seen.append(str(call.peer))


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        ("a:1,b:2", ["a:1", "b:2"]),
        (" a:1 , [::1]:2, c,", ["a:1", "[::1]:2", "c"]),
        (("a:1", "b:2,c:3", "a:1"), ["a:1", "b:2", "c:3", "a:1"]),
        ("unix:///run/a,b:1, c ", ["unix:///run/a,b:1, c "]),
        ("a:1, unix://@x,y, unix:///z,tcp://b", ["a:1", "unix://@x,y", "unix:///z", "tcp://b"]),
        ([Address("unix", path="/a,tcp://b")], [Address("unix", path="/a,tcp://b")]),
    ],
)
def test_list_is_split(addresses: Any, expected: list[Any]) -> None:
    assert split_addresses(addresses) == expected


@pytest.mark.parametrize("function", [rpcgen_py.connect, connect_async])
@pytest.mark.parametrize(
    ("addresses", "message"),
    [
        ([], "0 addresses: pass at least 1"),
        (" , ", "0 addresses"),
        ([f"localhost:{port}" for port in range(MAX_SERVERS + 1)], "33 addresses: .* at most 32"),
        (("localhost", 1), "expected a host"),
        ("localhost:1,2", "'2': the host is missing"),
        ("localhost:1,localhost", "a port is missing"),
        ("localhost:1,udp://localhost:2", "UDP can't fail over"),
    ],
)
def test_invalid_list_is_explained(function: Any, addresses: Any, message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        function(addresses)


def test_one_udp_server_may_be_listed(connect: Connecting) -> None:
    with hosting(Service(), at=harness.UDP) as address, connect([address, str(address)]) as client:
        assert is_reachable(client)


def test_last_server_of_longest_list_is_reached(connect: Connecting, tmp_path: Path) -> None:
    missing = [f"unix://{tmp_path}/{number}" for number in range(MAX_SERVERS - 1)]
    with (
        hosting(Service(), at=f"unix://{tmp_path}/a,b") as address,
        connect(", ".join([*missing, str(address)])) as client,
    ):
        assert is_reachable(client)


def test_client_reconnects_to_its_restarted_server(connect: Connecting, closed: str) -> None:
    spare = Service()
    with (
        hosting(spare) as second,
        harness.serving(closed) as (server, _, first),
        connect([first, second]) as client,
    ):
        server.stop(0)
        with hosting(Service(), at=first):
            wait_until(lambda: is_reachable(client))
    assert spare.seen == []


@pytest.mark.parametrize("hung", [silent_address, unconnectable_address])
@pytest.mark.parametrize("timeout", [3, inf])
def test_hung_server_is_skipped(connect: Connecting, hung: Any, timeout: float) -> None:
    with (
        hung() as first,
        hosting(Service()) as second,
        connect([first, second], timeout=timeout) as client,
    ):
        assert is_reachable(client)


def test_unsuitable_servers_are_skipped(connect: Connecting, closed: str) -> None:
    newer = Service()
    newer.version = replace(TEST_V1, number=2)
    with (
        hosting(Calculator1()) as other_program,
        hosting(newer) as other_version,
        fake_server(lambda sock: sock.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")) as web,
        hosting(Service()) as good,
    ):
        bad = ["no..name:1", closed, other_program, other_version, web]
        with connect([*bad, good], program=TEST_V1) as client:
            assert is_reachable(client)
        with pytest.raises(ConnectError) as caught, connect(bad, program=TEST_V1):
            pass
    for problem in (
        "host 'no..name' could not be resolved",
        f"{closed}: Connection refused",
        f"{other_program}: the server does not have this program",
        f"{other_version}: the server only has version 2",
        f"{web}: ",
        "the server sent 'HTTP'",  # perhaps even before the call, which changes the beginning
    ):
        assert problem in str(caught.value)


def test_error_names_server_that_hangs_until_timeout(connect: Connecting, closed: str) -> None:
    with (
        silent_address() as hung,
        pytest.raises(ConnectError, match=f"{closed}: .*{hung}: "),
        connect([closed, hung], timeout=1),
    ):
        pass


def test_slow_server_gets_another_turn(connect: Connecting, closed: str) -> None:
    probes = []

    def ignore_first_probe(sock: socket.socket) -> None:
        probes.append(call := receive_call(sock))
        if len(probes) > 1:
            sock.sendall(echo_of(call))

    with fake_server(ignore_first_probe) as slow, connect([slow, closed]) as client:
        assert is_reachable(client)


def test_without_program_next_call_leaves_server_that_lacks_it(connect: Connecting) -> None:
    with (
        hosting(Calculator1()) as first,
        hosting(Service()) as second,
        connect([first, second]) as client,
    ):
        with pytest.raises(ProgramUnavailableError, match=str(first)):
            invoke(client, ECHO)
        assert is_reachable(client)


def test_call_of_another_program_does_not_leave_server(connect: Connecting) -> None:
    service = Service()
    with (
        hosting(service) as first,
        hosting(Service()) as second,
        connect([first, second], program=TEST_V1) as client,
    ):
        with pytest.raises(ProgramUnavailableError):
            add(client)
        invoke(client, ECHO, b"1")
    assert service.seen == [b"1"]


def test_killed_servers_take_turns(connect: Connecting) -> None:
    peers, logins = Peers(), []
    with running() as first, running() as second:
        one, two = address_of(first), address_of(second)
        with connect([one, two], hooks=[peers], on_connect=logins.append) as client:
            assert add(client) == 8
            first.process.kill()
            first.process.wait()
            assert add(client) == 8
            with hosting(Calculator1(), at=one):
                assert add(client) == 8  # it does not return to the first without a reason
                second.process.kill()
                second.process.wait()
                assert add(client) == 8
    assert peers.seen == [one, two, two, one]
    assert peers.planned[2] == two
    assert len(logins) == 3


@pytest.mark.parametrize(
    ("options", "timeout", "error"),
    [({}, 0.3, ReplyTimeout), ({"keepalive": 0.5}, None, ConnectionLostError)],
)
def test_paused_server_fails_one_call(
    connect: Connecting, options: Any, timeout: float | None, error: type[Exception]
) -> None:
    with running() as first, hosting(Calculator1()) as second:
        one = address_of(first)
        with connect([one, second], **options) as client, paused(first):
            with pytest.raises(error, match=one):
                add(client, timeout)
            assert add(client) == 8


async def test_cancelled_call_leaves_paused_server() -> None:
    with running() as first, hosting(Calculator1()) as second:
        async with CALC_V1AsyncClient([address_of(first), second]) as client:
            with paused(first):
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(client.ADD(operands(1, 1)), 0.3)
                calls = [client.ADD(operands(n, 1)) for n in range(20)]
                assert await asyncio.gather(*calls) == [*range(1, 21)]


async def test_calls_that_are_cancelled_early_leave_paused_server() -> None:
    with running() as first, hosting(Calculator1()) as second:
        async with CALC_V1AsyncClient([address_of(first), second]) as client:
            with paused(first):
                for _ in range(10):
                    with suppress(TimeoutError):
                        await asyncio.wait_for(client.ADD(operands(1, 1)), 0.05)
                assert await client.ADD(operands(1, 1)) == 2


async def test_calls_that_have_queued_leave_a_silent_server() -> None:
    """Each call waits for the slot of the one before, and the server has replied meanwhile."""
    spare = Service()

    def reply_once(sock: socket.socket) -> None:
        sock.sendall(echo_slowly(receive_call(sock)))  # to the probe, or to the first call
        while True:
            receive_call(sock)

    async def call() -> None:
        with suppress(NotSentError, ReplyTimeout):
            await client.call(ECHO, ECHO.pack_args(b"x"), 0.5)

    with fake_server(reply_once) as first, hosting(spare) as second:
        async with (
            connect_async([first, second], max_pending=1) as client,
            asyncio.TaskGroup() as calls,
        ):
            for _ in range(100):
                calls.create_task(call())
                await asyncio.sleep(0.1)
                if spare.seen:
                    return
    pytest.fail("the client has stayed with the silent server")


async def test_reply_ends_the_silence_of_cancelled_calls() -> None:
    logins: list[object] = []
    with harness.serving(kind="asyncio") as (_, _, first), hosting(Service()) as second:
        async with connect_async([first, second], on_connect=logins.append) as client:
            for _ in range(3):
                call = asyncio.create_task(client.call(HOLD, HOLD.pack_args(b"")))
                await asyncio.sleep(0)
                call.cancel()
                await asyncio.sleep(0.15)
                await client.call(ECHO, ECHO.pack_args(b""))
    assert len(logins) == 1


@pytest.mark.parametrize(
    ("method", "options"), [("send", {}), ("submit", {}), ("submit", {"max_pending": 2})]
)
def test_server_without_room_for_calls_is_left(method: str, options: Any, tmp_path: Path) -> None:
    """Over a Unix socket, a small call is sent whole or not at all."""
    spare, first = Service(), f"unix://{tmp_path}/s"
    with hosting(spare) as second, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"{tmp_path}/s")
        listener.listen()

        def answer_probe() -> None:
            with listener.accept()[0] as sock:
                sock.sendall(echo_of(receive_call(sock)))

        in_thread(answer_probe)
        with rpcgen_py.connect([first, second], **options) as client:
            client.timeout, futures = SHORT_TIMEOUT, []
            with pytest.raises(NotSentError, match=r"no more calls|already in progress"):
                futures.extend(getattr(client, method)(ECHO, b"lost") for _ in range(100_000))
            if method == "send":
                with pytest.raises(ConnectionLostError, match="one-way calls may not have run"):
                    invoke(client, ECHO, b"unsent", timeout=10)
            invoke(client, ECHO, b"next", timeout=10)
    assert spare.seen == [b"next"]


def test_server_that_has_made_room_again_is_kept() -> None:
    with (
        harness.serving() as (_, service, first),
        hosting(Service()) as second,
        rpcgen_py.connect([first, second], max_pending=1) as client,
    ):
        future = client.submit(HOLD, b"held")
        with pytest.raises(NotSentError):
            invoke(client, ECHO, timeout=0.05)
        service.release_all()
        future.result()
        invoke(client, ECHO, b"next")
    assert service.seen == [b"held", b"next"]


@pytest.mark.parametrize("case", ["plain", "rpcbind", "on_connect", "hung"])
def test_calls_with_little_time_to_spare_recover(connect: Connecting, case: str) -> None:
    """No call has the time for two replies, such as the probe's and its own."""

    def found(address: str) -> FoundAddress:
        return FoundAddress(parse_address(address), "127.0.0.1", lambda **_: address)

    def log_in(connection: Any) -> Any:
        return connection.call(ECHO, ECHO.pack_args(b""))

    with (
        answering(echo_slowly) as first,
        answering(echo_slowly) as second,
        silent_address() as hung,
    ):
        servers = [first, hung if case == "hung" else second]
        with connect(
            [*map(found, servers)] if case == "rpcbind" else servers,
            on_connect=log_in if case == "on_connect" else None,
        ) as client:
            with pytest.raises(ReplyTimeout):
                invoke(client, HOLD, timeout=SHORT_TIMEOUT)
            assert recovers(client)


@pytest.mark.parametrize("fault", ["hangs", "closes"])
def test_server_that_fails_on_connect_is_skipped(connect: Connecting, fault: str) -> None:
    def serve_only_probes(sock: socket.socket) -> None:
        if number_of(call := receive_call(sock)) == 0:
            sock.sendall(echo_of(call))
        elif fault == "closes":
            sock.close()

    def log_in(connection: Any) -> Any:
        return connection.call(ECHO, ECHO.pack_args(b"login"))

    spare = Service()
    with (
        fake_server(serve_only_probes) as first,
        hosting(spare) as second,
        connect([first, second], on_connect=log_in, timeout=2),
    ):
        assert spare.seen == [b"login"]


def test_own_error_of_on_connect_is_final(connect: Connecting) -> None:
    with (
        hosting(Service()) as first,
        hosting(Calculator1()) as second,
        pytest.raises(ProgramUnavailableError, match=str(first)),
        connect([first, second], on_connect=add),
    ):
        pass


def test_server_that_withdraws_the_program_is_left(connect: Connecting) -> None:
    def withdraw_after_probe(call: bytes) -> bytes:
        unavailable = record(accepted(PROG_UNAVAIL, xid=int.from_bytes(call[:4])))
        return unavailable if number_of(call) else echo_of(call)

    with (
        answering(withdraw_after_probe) as first,
        hosting(Service()) as second,
        connect([first, second], program=TEST_V1) as client,
    ):
        with pytest.raises(ProgramUnavailableError):
            invoke(client, ECHO)
        assert is_reachable(client)


def test_error_names_procedure_0(connect: Connecting, closed: str) -> None:
    with (
        fake_server(lambda sock: (receive_call(sock), sock.close())) as first,
        pytest.raises(ConnectError, match=f"{first}: no reply to procedure 0"),
        connect([first, closed]),
    ):
        pass


def test_turns_of_a_hung_server_double(closed: str, monkeypatch: pytest.MonkeyPatch) -> None:
    turns: list[int] = []

    async def hang(self: Dialer, *arguments: Any) -> None:
        end = arguments[-1]
        if str(self.server.current) != closed:
            turns.append(round(end - clock[0]))
            clock[0] = end
        if len(turns) < 5:
            raise ConnectError("timed out")

    clock = [time.monotonic()]
    monkeypatch.setattr(f"{Dialer.__module__}.monotonic", lambda: clock[0])
    monkeypatch.setattr(Dialer, "_find_and_open", hang)
    rpcgen_py.connect(["127.0.0.1:1", closed], wait_for_ready=True, timeout=600).close()
    assert turns == [2, 4, 8, 16, 16]


@pytest.mark.parametrize("function", [rpcgen_py.connect, connect_async])
def test_socket_is_refused_with_several_addresses(function: Any, closed: str) -> None:
    with socket.socket() as sock, pytest.raises(ValueError, match=r"sock: .* one server"):
        function(["unix:///missing", closed], sock=sock, tls=True)


def test_socket_may_come_with_a_list_of_one_server(connect: Connecting) -> None:
    with hosting(Service()) as address:
        sock = socket.create_connection((address.host, address.port))
        with connect([address, str(address)], sock=sock) as client:
            assert is_reachable(client)


def test_lost_call_is_not_resent(connect: Connecting) -> None:
    spare = Service()
    with (
        hosting(spare) as second,
        harness.serving() as (server, service, first),
        connect([first, second]) as client,
    ):
        call = in_thread(lambda: invoke(client, HOLD, b"once"))
        wait_until(lambda: service.held)
        server.stop(0)
        with pytest.raises(ConnectionLostError, match=first):
            call.result()
        invoke(client, ECHO, b"next")
    assert (service.seen, spare.seen) == ([b"once"], [b"next"])


def test_slow_call_does_not_cost_the_only_healthy_server(connect: Connecting, closed: str) -> None:
    with harness.serving() as (_, service, address), connect([address, closed]) as client:
        with pytest.raises(ReplyTimeout):
            invoke(client, HOLD, b"slow", timeout=0.1)
        invoke(client, ECHO, b"next")
        wait_until(lambda: sorted(service.seen) == [b"next", b"slow"])


def test_each_certificate_must_name_its_own_server(connect: Connecting, tmp_path: Path) -> None:
    for_name = replace(authority().issue("name", "/CN=name", "DNS:localhost"), ca="")
    for_address = replace(authority().issue("address", "/CN=address", "IP:127.0.0.1"), ca="")
    tls, peers = TlsOptions(ca=authority().file), Peers()
    with (
        hosting(Service(), tls=for_name) as first,
        hosting(Service(), tls=for_address) as second,
        hosting(Service(), at=f"unix://{tmp_path}/s") as local,
    ):
        wrong = [first, f"localhost:{second.port}"]
        for good in (f"tcp://localhost:{first.port}", str(second), str(local)):
            with connect([*wrong, good], tls=tls, hooks=[peers]) as client:
                assert is_reachable(client)
                assert peers.seen[-1] == good
        message = "not for '127.0.0.1'.*not for 'localhost'"
        with pytest.raises(TlsError, match=message), connect([f"{local}x", *wrong], tls=tls):
            pass
        with pytest.raises(TlsError), connect(wrong, tls=tls, wait_for_ready=True, timeout=inf):
            pass


def test_wait_for_ready_outlasts_one_tls_error(connect: Connecting, closed: str) -> None:
    def call() -> bool:
        tls = TlsOptions(ca=authority().file)
        with connect([first, closed], tls=tls, wait_for_ready=True) as client:
            return is_reachable(client)

    attempts = []

    def refuse_tls(sock: socket.socket) -> None:
        attempts.append(call := receive_call(sock))
        sock.sendall(echo_of(call))

    with fake_server(refuse_tls) as first:
        result = in_thread(call)
        wait_until(lambda: len(attempts) > 1 or result.done())
        with hosting(Service(), at=closed, tls=harness.server_only()):
            assert result.result()


def test_close_ends_the_search(connect: Connecting) -> None:
    sockets = []
    with (
        fake_server(sockets.append) as hung,
        harness.serving() as (_, _, first),
        connect([first, hung], timeout=inf) as client,
    ):
        with pytest.raises(ReplyTimeout):
            invoke(client, HOLD, timeout=0.1)
        call = in_thread(lambda: invoke(client, ECHO))
        wait_until(lambda: sockets)
        client.close()
        with pytest.raises(ConnectionClosedError):
            call.result(harness.STEP_TIMEOUT)


@pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")
def test_forked_child_fails_over_alone() -> None:
    first, second = Service(), Service()
    with hosting(first) as one, hosting(second) as two, rpcgen_py.connect([one, two]) as client:
        if not (child := os.fork()):
            try:
                invoke(client, ECHO, b"child")
                with pytest.raises(ReplyTimeout):
                    invoke(client, HOLD, b"slow", timeout=0.1)
                invoke(client, ECHO, b"moved")
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        invoke(client, ECHO, b"parent")
        first.release_all()
    assert ({b"child", b"parent"} - {*first.seen}, second.seen) == (set(), [b"moved"])


@pytest.mark.usefixtures("realm")
def test_kerberos_logs_in_at_next_server(connect: Connecting) -> None:
    with (
        harness.serving(flavors=[KerberosServer()]) as (server, _, first),
        harness.serving(flavors=[KerberosServer()]) as (_, spare, second),
        connect([first, second], auth=Kerberos("calc@localhost")) as client,
    ):
        assert is_reachable(client)
        server.stop(0)
        wait_until(lambda: is_reachable(client))
        assert spare.contexts[0].identity.principal
