"""`rpcgen-py trace` between real programs: forwarding, output and exit codes."""

import json
import os
import resource
import select
import signal
import socket
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from _sunrpc_stdlib.socket_owners import NO_OWNER, RELAY_HOST
from rpcgen_py import RpcError
from rpcgen_py.runtime.transport.sockets.system import peer_of
from sunrpc_calc._generated import calc
from tests.calc.servers import running
from tests.kvstore.cluster import freeze, within
from tests.rpcgen_py.capture.calc import CALC, call, reply
from tests.rpcgen_py.runtime.wire.messages import record
from tests.support.environment.network_namespaces import (
    READY_WITHIN,
    PrivateHost,
    command,
    first_line,
    stop,
)
from tests.support.environment.other_users import stranger
from tests.support.processes import fork_server


class Trace:
    """A running `rpcgen-py trace`, which listens on `port`."""

    def __init__(self, process: subprocess.Popen[str], directory: Path) -> None:
        assert process.stderr is not None
        line = process.stderr.readline()
        assert line.startswith("Listening at "), line + process.stderr.read()
        self.process = process
        self.address = line.split()[2]  # after "Listening at"
        self.port = int(self.address.rpartition(":")[2]) if "unix" not in self.address else 0
        self._file = directory / "calls.jsonl"

    def stop(self, number: int = signal.SIGTERM) -> tuple[int, str, str]:
        """Send a signal to the trace. Return the exit code, stdout and stderr."""
        self.process.send_signal(number)
        out, err = self.process.communicate(timeout=READY_WITHIN)
        return self.process.returncode, out, err

    def exchanges(self) -> list[dict[str, Any]]:
        """Return the calls in the output file."""
        return [json.loads(line) for line in self._file.read_text().splitlines()]


@contextmanager
def start_trace(directory: Path, to: str, *options: str, **popen_arguments: Any) -> Iterator[Trace]:
    words = ["trace", "--to", to, "--file", str(directory / "calls.jsonl"), str(CALC), *options]
    process = subprocess.Popen(
        [command("rpcgen-py"), *words],
        **{"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True} | popen_arguments,
    )
    try:
        yield Trace(process, directory)
    finally:
        stop(process)


@contextmanager
def server_socket(family: int = socket.AF_INET) -> Iterator[socket.socket]:
    """Yield a listening socket that stands in for a server."""
    with socket.create_server(("127.0.0.1", 0), family=family) as server:
        server.settimeout(READY_WITHIN)
        yield server


@contextmanager
def start_trace_to_socket(
    directory: Path, *options: str, **popen_arguments: Any
) -> Iterator[tuple[socket.socket, Trace]]:
    """Start a trace that forwards to a plain listening socket. Yield both."""
    with server_socket() as server:
        to = f"tcp://127.0.0.1:{server.getsockname()[1]}"
        with start_trace(directory, to, *options, **popen_arguments) as trace:
            yield server, trace


def connect(port: int) -> socket.socket:
    return socket.create_connection(("127.0.0.1", port), timeout=READY_WITHIN)


def read_to_end(sock: socket.socket) -> bytes:
    return b"".join(iter(lambda: sock.recv(65536), b""))


def test_calls_over_tcp_and_udp(tmp_path: Path) -> None:
    with running() as server:
        ports = [server.port_of("tcp", "127"), server.port_of("udp", "127")]
        for port, transport in zip(ports, ("tcp", "udp"), strict=True):
            with start_trace(tmp_path, f"{transport}://127.0.0.1:{port}") as trace:
                client = [command("calc-client"), f"--port={trace.port}", "--auth=sys"]
                client += ["--transport=udp"] if transport == "udp" else []
                for numbers in (["add", "5", "3"], ["divide", "1", "0"]):
                    fork_server.run([*client, "127.0.0.1", *numbers])
                code, out, err = trace.stop(signal.SIGINT)
            assert (code, err) == (0, "")
            exchanges = trace.exchanges()
            assert {exchange["transport"] for exchange in exchanges} == {transport}
            addition = next(exchange for exchange in exchanges if exchange["procedure"] == "ADD")
            assert (addition["arguments"], addition["result"]) == (
                {"a": 5, "b": 3},
                {"status": 0, "value": 8},
            )
            assert addition["credential"]["uid"] == os.geteuid()
            assert addition["server"] == f"127.0.0.1:{port}"
            assert 0 < addition["duration"] < READY_WITHIN
            assert 'CALC_PROG.CALC_V2.ADD({"a": 5, "b": 3}) = {"status": 0, "value": 8}  <' in out
            assert len(out.splitlines()) == len(exchanges)


def test_data_and_half_closes_are_forwarded(tmp_path: Path) -> None:
    """Send 5 MB of random data in each direction at the same time, and then half-close."""
    client_data, server_data = os.urandom(5_000_000), os.urandom(5_000_000)
    with start_trace_to_socket(tmp_path) as (server, trace):
        with connect(trace.port) as client:
            connection, _ = server.accept()
            connection.settimeout(READY_WITHIN)
            received_by_server = []
            with connection:
                server_reader = threading.Thread(
                    target=lambda: received_by_server.append(read_to_end(connection))
                )
                server_reader.start()
                server_writer = threading.Thread(target=connection.sendall, args=(server_data,))
                server_writer.start()
                client_writer = threading.Thread(target=client.sendall, args=(client_data,))
                client_writer.start()
                received_by_client = b""
                while len(received_by_client) < len(server_data):
                    received_by_client += client.recv(1 << 20)
                client_writer.join()
                client.shutdown(socket.SHUT_WR)
                server_reader.join()
                connection.sendall(b"after your end")
            assert read_to_end(client) == b"after your end"
        assert received_by_client == server_data
        assert received_by_server == [client_data]


def test_data_sent_before_server_connection_arrives(tmp_path: Path) -> None:
    with start_trace_to_socket(tmp_path) as (server, trace):
        for data in (b"", b"all at once", bytes(1_000_000)):
            with connect(trace.port) as client:
                client.sendall(data)
                client.shutdown(socket.SHUT_WR)
                connection, _ = server.accept()
                connection.settimeout(READY_WITHIN)
                with connection:
                    assert read_to_end(connection) == data


def test_reset_is_forwarded_in_both_directions(tmp_path: Path) -> None:
    linger = b"\1\0\0\0\0\0\0\0"  # SO_LINGER with timeout 0: close() resets the connection
    with start_trace_to_socket(tmp_path) as (server, trace):
        for client_resets in (True, False):
            client = connect(trace.port)
            connection, _ = server.accept()
            connection.settimeout(READY_WITHIN)
            client.sendall(record(call(1)))
            assert connection.recv(100) == record(call(1))
            sender, receiver = (client, connection) if client_resets else (connection, client)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
            sender.close()
            with receiver, pytest.raises(ConnectionResetError):
                receiver.recv(100)
        trace.stop()
        assert [exchange["status"] for exchange in trace.exchanges()] == ["no reply", "no reply"]


def test_many_connections(tmp_path: Path) -> None:
    with start_trace_to_socket(tmp_path) as (server, trace):
        clients = [connect(trace.port) for _ in range(100)]
        for number, client in enumerate(clients):
            client.sendall(record(call(7, number)))  # all calls have the same xid
        for _ in clients:
            connection, _ = server.accept()
            with connection:
                connection.settimeout(READY_WITHIN)
                received = connection.recv(100)
                first_argument = int.from_bytes(received[-8:-4])
                connection.sendall(record(reply(7, first_argument)))
        for number, client in enumerate(clients):
            with client:
                assert read_to_end(client) == record(reply(7, number))
        trace.stop()
        exchanges = trace.exchanges()
        assert len(exchanges) == 100
        assert all(exchange["arguments"]["a"] == exchange["result"] for exchange in exchanges)


def test_missing_server_resets_client(tmp_path: Path) -> None:
    with server_socket() as server:
        port = server.getsockname()[1]
    with start_trace(tmp_path, f"127.0.0.1:{port}") as trace:
        with pytest.raises(ConnectionResetError), connect(trace.port) as client:
            client.recv(100)
        code, _, err = trace.stop()
    assert code == 0
    assert f"not forwarded: tcp://127.0.0.1:{port}: Connection refused\n" in err


@pytest.mark.deep
def test_tcp_is_forwarded_to_unix_socket(tmp_path: Path) -> None:
    with running(path=tmp_path / "calc.sock") as server:
        assert server.addresses[-1].startswith("unix://")
        listen_address = f"unix://{tmp_path}/trace.sock"
        with start_trace(
            tmp_path, f"unix://{tmp_path}/calc.sock", "--listen", listen_address
        ) as trace:
            assert trace.address == listen_address
            arguments = (listen_address, CALC, "CALC_V1.ADD", '{"a": 1, "b": 2}')
            result = subprocess.run(
                [command("rpcgen-py"), "call", *arguments],
                capture_output=True, text=True, check=False,
            )  # fmt: skip
            assert (result.stdout, result.stderr) == ("3\n", "")
            trace.stop()
            assert trace.exchanges()[0]["client"].startswith("pid ")
            assert not Path(f"{tmp_path}/trace.sock").exists()
        with (
            start_trace(tmp_path, f"unix://{tmp_path}/calc.sock") as trace,
            connect(trace.port) as client,
        ):
            client.sendall(record(call(1)))
            assert client.recv(100) == record(reply(1))


def exchange_calls(port: int, server: socket.socket, count: int) -> None:
    """Exchange calls over one connection as fast as possible."""
    with connect(port) as client:
        connection, _ = server.accept()
        connection.settimeout(READY_WITHIN)
        with connection:
            for number in range(count):
                client.sendall(record(call(number)))
                assert connection.recv(100) == record(call(number))
                connection.sendall(record(reply(number)))
                assert client.recv(100) == record(reply(number))


def test_connections_wait_for_free_descriptors(tmp_path: Path) -> None:
    def limit_descriptors() -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (40, 40))

    with start_trace_to_socket(tmp_path, preexec_fn=limit_descriptors) as (server, trace):
        clients = [socket.socket() for _ in range(40)]
        with select.epoll() as poller:
            for client in clients:
                with suppress(ConnectionResetError):  # it can come before `connect` returns
                    client.connect(("127.0.0.1", trace.port))
                poller.register(client, 0)  # an empty mask reports only errors and hangups
            assert poller.poll(READY_WITHIN)  # the trace has reset a connection
        for client in clients:
            client.close()
        server.settimeout(1)

        def is_forwarded() -> bool:
            with suppress(OSError), connect(trace.port) as client:
                client.sendall(record(call(1)))
                while True:  # the first connections may belong to the closed clients
                    connection, _ = server.accept()
                    with connection:
                        if connection.recv(100) == record(call(1)):
                            return True
            return False

        assert within(READY_WITHIN, is_forwarded)
        _, _, err = trace.stop()
    assert "cannot accept more clients: Too many open files; see ulimit -n\n" in err
    assert "Traceback" not in err


def test_full_disk_stops_trace(tmp_path: Path) -> None:
    def limit_file_size() -> None:
        signal.signal(signal.SIGXFSZ, signal.SIG_IGN)
        resource.setrlimit(resource.RLIMIT_FSIZE, (10_000, 10_000))

    with start_trace_to_socket(tmp_path, preexec_fn=limit_file_size) as (server, trace):
        with suppress(OSError):
            exchange_calls(trace.port, server, 100)
        _, err = trace.process.communicate(timeout=READY_WITHIN)
    assert err == f"rpcgen-py trace: {tmp_path}/calls.jsonl: File too large\n"
    assert trace.process.returncode == 2


def test_closed_output_stops_trace(tmp_path: Path) -> None:
    reader, writer = os.pipe()
    os.close(reader)  # at once, so that no child process inherits it
    with start_trace_to_socket(tmp_path, stdout=writer) as (server, trace):
        os.close(writer)
        exchange_calls(trace.port, server, 1)
        assert trace.process.wait(READY_WITHIN) == 128 + signal.SIGPIPE


@pytest.mark.parametrize(
    ("words", "code", "error"),
    [
        (["--to", "localhost"], 2, "--to: 'tcp://localhost': a port is missing"),
        (["--to", "host.invalid:1"], 3, "host 'host.invalid' could not be resolved"),
        (["--to", "udp://localhost:1", "--listen", "tcp://localhost:0"], 2, "--listen and --to: "),
        ([], 2, "the following arguments are required: --to"),
    ],
)
def test_wrong_usage(words: list[str], code: int, error: str) -> None:
    result = subprocess.run(
        [command("rpcgen-py"), "trace", CALC, *words],
        capture_output=True, text=True, timeout=READY_WITHIN, check=False,
    )  # fmt: skip
    assert (result.returncode, result.stdout) == (code, "")
    assert error in result.stderr
    assert result.stderr.count("\n") == 1


def test_used_port_is_reported(tmp_path: Path) -> None:
    with server_socket() as server:
        port = server.getsockname()[1]
        result = subprocess.run(
            [command("rpcgen-py"), "trace", "--to=localhost:1", f"--listen=127.0.0.1:{port}", CALC],
            capture_output=True, text=True, timeout=READY_WITHIN, check=False,
        )  # fmt: skip
    assert result.returncode == 2
    assert result.stderr == (
        f"rpcgen-py trace: cannot listen at tcp://127.0.0.1:{port}: Address already in use\n"
    )


def test_registered_trace_replaces_server_in_rpcbind(tmp_path: Path) -> None:
    with PrivateHost(rpcbind=True) as host:
        server = host.start(command("calc-server"), "--no-register", "--port=4045")
        assert "4045" in first_line(server.stdout)
        trace = host.start(command("rpcgen-py"), "trace", "--to=localhost:4045", "--register", CALC)
        assert first_line(trace.stderr).startswith("Listening at ")
        result = host.run(command("calc-client"), "localhost", "add", "5", "3")
        assert (result.stdout, result.stderr) == ("Result: 8\n", "")
        trace.terminate()
        out, err = trace.communicate(timeout=READY_WITHIN)
        assert (trace.returncode, err) == (0, "")
        assert 'ADD({"a": 5, "b": 3}) = ' in out
        # 824377344 is the program number of calc.
        assert "824377344" not in host.run("rpcinfo", "-p").stdout
        other_server = host.start(command("calc-server"))
        assert first_line(other_server.stdout).startswith("Registered ")
        result = host.run(command("rpcgen-py"), "trace", "--to=localhost:4045", "--register", CALC)
        assert result.returncode == 3
        assert "; remove its entry with `rpcinfo -d 824377344 " in result.stderr


@pytest.mark.parametrize("exists", [False, True])
def test_file_is_private(tmp_path: Path, exists: bool) -> None:
    file = tmp_path / "calls.jsonl"
    if exists:
        file.touch(0o644)
    with start_trace_to_socket(tmp_path, umask=0):
        assert file.stat().st_mode & 0o777 == 0o600


@pytest.mark.needs("other users", "socket owners")
@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
def test_proxy_on_loopback_refuses_another_user(tmp_path: Path, transport: str) -> None:
    with running(path=tmp_path / "socket") as server:
        to = next(url for url in server.addresses if url.startswith(transport) and "[" not in url)
        with start_trace(tmp_path, to) as trace:
            with calc.CALC_V1Client(trace.address, timeout=60) as client:
                assert client.ADD(calc.operands(5, 3)) == 8
            with (
                stranger(),
                pytest.raises(RpcError),
                calc.CALC_V1Client(trace.address, timeout=1) as client,
            ):
                client.ADD(calc.operands(1, 1))
            assert "the client is another user's" in first_line(trace.process.stderr)
            trace.stop()
    additions = [exchange for exchange in trace.exchanges() if exchange["procedure"] == "ADD"]
    assert {addition["arguments"]["a"] for addition in additions} == {5}


@pytest.mark.needs("other users", "socket owners")
def test_another_user_reaches_a_third_users_server_without_our_identity(tmp_path: Path) -> None:
    with stranger(61003):
        server = socket.create_server(("127.0.0.1", 0))
    with server, start_trace(tmp_path, f"localhost:{server.getsockname()[1]}") as trace:
        for uid, owner in (0, 0), (61002, NO_OWNER):
            with stranger(uid), connect(trace.port):
                connection, source = server.accept()
                with connection:
                    assert peer_of(connection, "tcp", source).owner == owner


@pytest.mark.needs("socket owners")
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM])
def test_one_way_call_arrives_after_its_client_has_hung_up(tmp_path: Path, kind: int) -> None:
    transport = "tcp" if kind == socket.SOCK_STREAM else "udp"
    with socket.socket(type=kind) as server, ExitStack() as stack:
        server.bind(("127.0.0.1", 0))
        server.settimeout(READY_WITHIN)
        if transport == "tcp":
            server.listen()
        to = f"{transport}://127.0.0.1:{server.getsockname()[1]}"
        trace = stack.enter_context(start_trace(tmp_path, to))
        freeze(trace.process.pid)
        with socket.socket(type=kind) as client:
            client.connect(("127.0.0.1", trace.port))
            client.send(b"call")
        trace.process.send_signal(signal.SIGCONT)
        if transport == "tcp":
            connection, source = server.accept()
            data = stack.enter_context(connection).recv(4)
        else:
            data, source = server.recvfrom(4)
        assert (data, source[0]) == (b"call", RELAY_HOST)


def test_standard_output_keeps_its_mode(tmp_path: Path) -> None:
    with (tmp_path / "log").open("w") as log:
        os.fchmod(log.fileno(), 0o644)
        with start_trace_to_socket(tmp_path, "--file=/dev/stdout", stdout=log):
            assert os.fstat(log.fileno()).st_mode & 0o777 == 0o644
