"""Starting and stopping kvd as a user does, on hosts with and without rpcbind."""

import contextlib
import json
import os
import shutil
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime
from pathlib import Path

import pytest

import kvstore
from kvstore import errors
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import (
    ENVIRONMENT,
    READY_WITHIN,
    Cluster,
    Kvd,
    kvctl,
    run,
    started,
    within,
    without_sandbox_warning,
)
from tests.kvstore.kvd.registered_kvd import RegisteredKvd, registrations
from tests.support.environment.network_namespaces import PrivateHost, command, first_line

pytestmark = pytest.mark.core


def run_kvd_to_exit(*options: str, **variables: str) -> tuple[int, str, str]:
    """Run a kvd that is expected to exit on its own. Return its exit code, stdout and stderr."""
    result = run(command("kvd"), "--no-rpcbind", *options, env=ENVIRONMENT | variables)
    return result.returncode, result.stdout, result.stderr


@pytest.mark.core(False)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_signal_stops_node(tmp_path: Path, number: signal.Signals) -> None:
    with Kvd(tmp_path, "--id=7") as node:
        assert node.output[0] == f"kvd: node 7, data in {tmp_path}"
        assert "new" in node.output[1]  # "cluster ID, new", and after a restart "revision 2, ..."
        kvctl("put", "k", "v", server=node.server)
        node.process.send_signal(number)
        out, err = node.process.communicate(timeout=READY_WITHIN)
        assert (out, err, node.process.returncode) == ("kvd: stopping\n", "", 0)
    with Kvd(tmp_path, "--id=7") as node:
        assert "revision 2, 1 key " in node.output[1]
        assert kvctl("get", "k", server=node.server).stdout == b"v\n"


def test_simultaneous_signals_count_once(tmp_path: Path) -> None:
    """Ctrl-C signals the whole process group, and a supervisor may forward the signal as well."""
    with Kvd(tmp_path) as node:
        node.pause()
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGCONT):
            node.process.send_signal(number)
        out, err = node.process.communicate(timeout=READY_WITHIN)
        err = without_sandbox_warning(err)
        assert (out, err, node.process.returncode) == ("kvd: stopping\n", "", 0)


@pytest.mark.core(False)
def test_data_directory_in_use_is_rejected(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        code, _, error = run_kvd_to_exit("--port=0", f"--data-dir={tmp_path}")
        assert code == 1
        assert f"in use by process {node.process.pid}" in error
        assert error.count("\n") == 1
    code, _, error = run_kvd_to_exit("--id=2", "--port=0", f"--data-dir={tmp_path}")
    assert code == 1
    assert "written by node 1" in error


def test_port_in_use_is_rejected(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        new_dir, existing_dir = tmp_path / "new", tmp_path / "existing"
        existing_dir.mkdir()
        code, _, error = run_kvd_to_exit(f"--port={port}", f"--data-dir={new_dir}")
        assert code == 1
        assert not new_dir.exists()
        assert f"localhost:{port}" in error
        assert error.endswith("in use; choose another with --port or --listen\n")
        assert "cannot use" not in error
        assert error.count("\n") == 1
        code, _, _ = run_kvd_to_exit(f"--port={port}", f"--data-dir={existing_dir}")
        assert code == 1
        assert existing_dir.exists()


def test_json_log_format(tmp_path: Path) -> None:
    with Kvd(tmp_path, "--log-format=json") as node:
        lines = [json.loads(line) for line in node.output]
    assert all((line["level"], line["node_id"]) == ("INFO", 1) for line in lines), lines
    assert lines[0]["message"] == f"node 1, data in {tmp_path}"
    code, _, error = run_kvd_to_exit(
        "--listen=256.1.1.1:0", f"--data-dir={tmp_path}", "--log-format=json"
    )
    assert (code, json.loads(error)["level"]) == (1, "ERROR")


def test_log_file_has_times(tmp_path: Path) -> None:
    path = tmp_path / "kvd.log"
    options = ("--no-rpcbind", "--port=0", f"--data-dir={tmp_path}/data", "--log-level=INFO")
    with (
        path.open("w") as log,
        started(command("kvd"), *options, stdout=log, stderr=log) as process,
    ):
        assert within(60, lambda: "ready at" in path.read_text())
        process.terminate()
        process.wait(60)
    lines = path.read_text().splitlines()
    assert any("kvd: INFO: " in line for line in lines)
    for line in lines:
        assert datetime.fromisoformat(line.partition(" kvd: ")[0]).tzinfo == UTC


def test_unwritable_key_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    key = tmp_path / "file" / "key"
    options = f"--data-dir={tmp_path / 'data'}", f"--cluster-key-file={key}"
    code, _, error = run_kvd_to_exit("--port=0", *options)
    assert (code, error.count("\n")) == (1, 1)
    assert str(key) in error
    assert "Not a directory" in error
    assert "--cluster-key-file" in error


def test_default_data_directory_contains_node_id(tmp_path: Path) -> None:
    home = ENVIRONMENT | {"XDG_STATE_HOME": str(tmp_path)}
    with started(command("kvd"), "--id=3", "--port=0", "--no-rpcbind", env=home) as process:
        first = process.stdout.readline()
    directory = tmp_path / "sunrpc-kv" / "node-3"
    assert first == f"kvd: node 3, data in {directory}\n"


@pytest.mark.core(False)
def test_default_address_is_loopback(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        ready = node.output[-1].partition(" ready at ")[2].split(", ")
        hosts = {address.rpartition(":")[0] for address in ready}
        assert hosts <= {"127.0.0.1", "[::1]"}
        for host in hosts:
            assert kvctl("status", server=f"{host}:{node.port}").returncode == 0


@pytest.mark.core(False)
def test_listen_options(tmp_path: Path) -> None:
    path = tmp_path / "kv.sock"
    options = ("--listen=127.0.0.2", f"--listen=unix://{path}", "--advertise=localhost:9001")
    with Kvd(tmp_path, *options) as node:
        tcp = f"127.0.0.2:{node.port}"
        assert f" ready at {tcp}, " in node.output[-1]
        assert kvctl("put", "k", "v", server=tcp).returncode == 0
        assert kvctl("get", "k", server=f"unix://{path}").stdout == b"v\n"
        status = kvctl("status", "-o", "json", server=tcp).stdout
        assert b'"leader_address": "localhost:9001"' in status
    assert not path.exists()


@pytest.mark.core(False)
@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--id=0"], "number from 1"),
        (["--data-dir="], "--data-dir: the path is empty"),
        (["--port=65536"], "port from 0 to 65535"),
        (["--listen=udp://localhost:1"], "use a TCP or Unix address"),
        (["--listen=unix://relative"], "must be absolute"),
        (["--peers="], "--peers is empty"),
        (["--peers=0@localhost:1"], "the node id must be a positive"),
        (["--peers=localhost"], "--peers: "),
        (["--http-port=x"], "--http-port: 'x' is not a port"),
        (["--tls-optional"], "--tls-optional needs --tls-cert"),
        (["--tls-cert=x", "--tls-ca="], "--tls-ca: the value is empty"),
        (["--cache-size=1000"], "--cache-size"),
        (["--cache-size=-1"], "--cache-size"),
        (["--cache-size=much"], "--cache-size"),
        (["--cache-size=1M"], "'1M' is not a number of bytes without a unit"),
        (["--cache-group=nobody-has-such-a-group"], "--cache-group"),
        (["--cache-slot-size=64"], "a size from 128"),
        (["--cache-slot-size=65536", "--cache-size=131072"], "set --cache-size=1052800 or more"),
        (["--cache-group=-1"], "--cache-group"),
        (["--workers=2"], "unknown option --workers"),
        (["--http-port=unix:///x:1"], "is not PORT or HOST:PORT"),
        (["--initial-policy="], "the path is empty"),
        (["--log-format=xml"], "--log-format"),
        (["--advertise=9001"], "port is missing"),
        (["--advertise=host:0"], "--advertise: 'host:0' is not HOST:PORT"),
        ([f"--advertise={'n' * 300}:1"], "at most 255 bytes"),
    ],
)
def test_invalid_option_is_rejected(tmp_path: Path, options: list[str], message: str) -> None:
    code, out, error = run_kvd_to_exit(f"--data-dir={tmp_path}", *options)
    assert (code, out) == (2, "")
    assert message in error
    assert error.startswith("kvd: ")
    assert error.endswith("; see kvd --help\n")
    assert error.count("\n") == 1


def test_damaged_log_is_rejected(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        for key in ("damaged", "later"):  # damage at the tail of the log would be ignored
            kvctl("put", key, "v" * 10_000, server=node.server)
    (segment,) = sorted((tmp_path / "wal").glob("*.wal"))
    with segment.open("r+b") as file:
        file.seek(3000)  # in the value of `damaged`
        (byte,) = file.read(1)
        file.seek(3000)
        file.write(bytes([byte ^ 1]))
    code, _, error = run_kvd_to_exit("--port=0", f"--data-dir={tmp_path}")
    assert code == 4
    assert str(segment) in error
    assert "offset" in error


def test_truncated_log_is_rejected(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        kvctl("put", "key", "value", server=node.server)
    (segment,) = (tmp_path / "wal").glob("*.wal")
    os.truncate(segment, segment.stat().st_size - 1)
    code, _, error = run_kvd_to_exit("--id=1", "--port=0", f"--data-dir={tmp_path}")
    assert code == 4
    assert error.count("\n") == 1
    assert f"{segment}: at offset " in error
    assert "kvctl member remove 1" in error


def test_unwritable_data_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    code, _, error = run_kvd_to_exit("--port=0", f"--data-dir={tmp_path / 'file' / 'node'}")
    assert code == 1
    assert str(tmp_path / "file") in error
    assert error.count("\n") == 1


def put_until_failure(server: str) -> tuple[int, bool]:
    """Return the number of puts before one failed, and whether that one may have executed."""
    with kvstore.connect(server) as store:
        for number in range(1000):
            try:
                store.put(f"{number}", "v")
            except errors.NodeFailedError as failure:
                return number, failure.may_have_executed
    raise AssertionError("the disk never failed")


@pytest.mark.deep
@pytest.mark.skipif(shutil.which("strace") is None, reason="needs strace")
def test_node_exits_after_disk_error(tmp_path: Path) -> None:
    node = Kvd(tmp_path / "node", segment_size=65536)
    # Startup needs fewer than 20 syncs.
    failing = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO:when=20+"]
    node.program = ["strace", "-f", "-qq", "-o", str(tmp_path / "trace"), *failing, *node.program]
    node.start()
    acknowledged, may_have_executed = put_until_failure(node.server)
    assert may_have_executed
    _, errors = node.process.communicate(timeout=READY_WITHIN)
    assert node.process.returncode == 1
    assert errors.startswith("kvd: cannot continue: ")
    assert "Input/output error" in errors
    with Kvd(tmp_path / "node") as node, kvstore.connect(node.server) as store:
        assert acknowledged <= store.count(prefix="") <= acknowledged + 1


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
def test_second_signal_ends_node_at_once(tmp_path: Path, number: signal.Signals) -> None:
    with Cluster(tmp_path) as cluster, kvstore.connect(cluster.servers) as store:
        store.put("k", "v")
        node = cluster.nodes[cluster.leader()]
        with ExitStack() as stack:  # so that no node can take over, and the leader waits
            for follower in cluster.followers():
                stack.enter_context(cluster.nodes[follower].paused())
            node.process.send_signal(number)
            assert node.process.stdout.readline() == "kvd: stopping\n"
            while node.process.poll() is None:  # simultaneous signals count as one
                node.process.send_signal(number)
                time.sleep(0.1)
            _, err = node.process.communicate(timeout=READY_WITHIN)
            assert node.process.returncode == -number
            assert "Traceback" not in err
        assert store.get("k") is not None


@pytest.mark.deep
@pytest.mark.parametrize("limits", ["-Sn 64", "-n 512"], ids=["soft", "hard"])
def test_connections_leave_descriptors_for_log(tmp_path: Path, limits: str) -> None:
    """Connect 600 clients, more than the hard limit of 512. kvd raises its own soft limit."""
    node = Kvd(tmp_path, "--id=1", segment_size=65536)
    node.program = ["sh", "-c", f'ulimit {limits}; exec "$@"', "sh", *node.program]
    with node:
        with contextlib.ExitStack() as stack, kvstore.connect(node.server) as store:
            store.put("before", "")
            for _ in range(3):
                for _ in range(200):
                    client = stack.enter_context(socket.socket())
                    client.setblocking(False)
                    client.connect_ex(("127.0.0.1", node.port))
                for number in range(30):
                    store.put(f"key-{number}", bytes(10_000))
            assert len(list((tmp_path / "wal").glob("*.wal"))) > 1
        errors = node.stop().splitlines()
        assert [error for error in errors if "limit reached: connections" not in error] == []
        assert node.process.returncode == 0


REGISTERED = "kvd: registered with rpcbind: program 0x31230010, version 1"


@pytest.fixture
def host() -> Iterator[PrivateHost]:
    with PrivateHost(rpcbind=True) as private_host:
        yield private_host


def test_private_portmapper_is_not_called_rpcbind(tmp_path: Path) -> None:
    with PrivateHost(rpcbind=False) as host:
        assert first_line(host.start(command("calc-server")).stdout)  # this starts the portmapper
        node = host.start(command("kvd"), f"--data-dir={tmp_path}")
        while "registered" not in (line := first_line(node.stdout)):
            assert line
            assert "ready" not in line
        assert line.endswith(REGISTERED.replace("rpcbind", "a private portmapper"))


def test_running_node_is_registered(host: PrivateHost, tmp_path: Path) -> None:
    with RegisteredKvd(host, tmp_path) as node:
        assert REGISTERED in node.output
        assert registrations(host) == [["1", "tcp", "9001"]]
    assert registrations(host) == []


@pytest.mark.deep
def test_registration_of_killed_node_is_replaced(host: PrivateHost, tmp_path: Path) -> None:
    with RegisteredKvd(host, tmp_path) as node:
        node.kill()
    with RegisteredKvd(host, tmp_path, port=9005) as node:
        assert REGISTERED in node.output
        assert registrations(host) == [["1", "tcp", "9005"]]


@pytest.mark.deep
def test_second_node_serves_unregistered(host: PrivateHost, tmp_path: Path) -> None:
    with RegisteredKvd(host, tmp_path / "one"):
        second = RegisteredKvd(host, tmp_path / "two", port=9002)
        second.start()
        put = host.run(command("kvctl"), "--server=localhost:9002", "put", "k", "v")
        errors = second.stop()
    assert put.returncode == 0
    assert errors.startswith("kvd: warning: not registered with rpcbind: ")
    assert errors.count("\n") == 1


@pytest.mark.deep
def test_members_on_one_host_share_registration(host: PrivateHost, tmp_path: Path) -> None:
    """rpcbind directs clients to one of the members, which forwards requests to the leader."""
    ports = (9001, 9002, 9003)
    nodes = [
        RegisteredKvd(
            host,
            tmp_path / str(port),
            f"--id={number}",
            "--peers=" + ",".join(f"localhost:{other}" for other in ports if other != port),
            port=port,
        )
        for number, port in enumerate(ports, 1)
    ]
    for node in nodes:
        node.launch()
    for node in nodes:
        node.wait_until_ready()
    assert host.run(command("kvctl"), "--server=localhost", "put", "k", "v").returncode == 0
    for node in nodes:
        assert "rpcbind" not in node.stop()
    assert any(REGISTERED in node.output for node in nodes)


@pytest.mark.deep
@pytest.mark.parametrize("level", ["INFO", "WARNING"])
def test_missing_rpcbind_is_logged_at_info_level(tmp_path: Path, level: str) -> None:
    with PrivateHost(rpcbind=False) as host:
        node = RegisteredKvd(host, tmp_path, f"--log-level={level}")
        node.start()
        assert host.run(command("kvctl"), "put", "k", "v").stdout == "OK (replicated to 1 node)\n"
        messages = [line for line in node.stop().splitlines() if "rpcbind" in line]
    assert len(messages) == (level == "INFO")
    assert all(line.startswith("kvd: INFO: not registered with rpcbind") for line in messages)
    assert node.process.returncode == 0


@pytest.mark.deep
def test_kvctl_finds_node_by_host_name(host: PrivateHost, tmp_path: Path) -> None:
    kvctl = command("kvctl")
    with RegisteredKvd(host, tmp_path, port=9007):
        assert host.run(kvctl, "--server=localhost", "put", "k", "v").returncode == 0
        assert host.run(kvctl, "--server=localhost:1,localhost", "get", "k").stdout == "v\n"
    unknown_host = host.run(kvctl, "--server=host.invalid", "get", "k")
    assert (unknown_host.returncode, unknown_host.stderr.count("\n")) == (ExitCode.UNAVAILABLE, 1)
    assert "write HOST:PORT" in unknown_host.stderr
