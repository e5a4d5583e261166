"""As long as a node of a host serves and rpcbind runs, clients find a node through rpcbind."""

import os
import random
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from kvstore.kvd.local_cluster.directory import ClusterDirectory
from tests.faults.network import thread_on
from tests.kvstore.cluster import KEY_FILE, READY_WITHIN, tls_flags, within
from tests.kvstore.kvd.engine.etcd.cluster import program
from tests.kvstore.kvd.registered_kvd import PROGRAM, RegisteredKvd, registrations
from tests.support.environment.certificates import authority
from tests.support.environment.network_namespaces import PrivateHost, command, first_line, stop

pytestmark = pytest.mark.deep

PORTS = (9001, 9002, 9003)


@pytest.fixture
def host() -> Iterator[PrivateHost]:
    """Yield a host on which rpcbind does not run yet."""
    with PrivateHost(rpcbind=True):  # skips the test if rpcbind is not installed
        pass
    with PrivateHost(rpcbind=False) as host:
        host.run("install", "--directory", "--owner=_rpc", "/run/rpcbind")
        yield host


def start_rpcbind(host: PrivateHost) -> subprocess.Popen[str]:
    rpcbind = host.start("rpcbind", "-f")
    assert within(READY_WITHIN, lambda: host.run("rpcinfo", "-p").returncode == 0)
    return rpcbind


@contextmanager
def members(host: PrivateHost, directory: Path) -> Iterator[dict[int, RegisteredKvd]]:
    """Start the members of a cluster, and yield them by port."""
    with ExitStack() as stack:
        nodes = {}
        for number, port in enumerate(PORTS, 1):
            peers = ",".join(f"localhost:{other}" for other in PORTS if other != port)
            options = (f"--id={number}", f"--peers={peers}")
            node = RegisteredKvd(host, directory / str(port), *options, port=port)
            nodes[port] = stack.enter_context(node.launched())
        for node in nodes.values():
            node.wait_until_ready()
        yield nodes


def registered_port(host: PrivateHost, program: str = PROGRAM) -> int:
    return next((int(port) for _, _, port in registrations(host, program)), 0)


def await_registration(host: PrivateHost, ports: set[int]) -> int:
    """Wait until one of these ports is registered, and libtirpc reaches it. Return the port."""

    def reached_port() -> int:
        port = registered_port(host)
        ping = ("rpcinfo", "-T", "tcp", "localhost", PROGRAM, "1")
        return port if port in ports and host.run(*ping).returncode == 0 else 0

    port = within(READY_WITHIN, reached_port)
    assert port, host.run("rpcinfo").stdout
    return port


def test_entry_follows_the_nodes_that_serve(host: PrivateHost, tmp_path: Path) -> None:
    faults = ["stop", "kill", "pause", "restart of rpcbind"]
    random.shuffle(faults)
    with members(host, tmp_path) as nodes:
        rpcbind = start_rpcbind(host)
        for fault in faults:
            port = await_registration(host, set(PORTS))
            node, others = nodes[port], set(PORTS) - {port}
            if fault == "restart of rpcbind":
                stop(rpcbind)
                rpcbind = start_rpcbind(host)
            elif fault == "pause":
                with node.paused():
                    await_registration(host, others)
            else:
                node.kill() if fault == "kill" else node.stop()
                await_registration(host, others)
                node.start()
        await_registration(host, set(PORTS))
        for node in nodes.values():
            assert "rpcbind" not in node.stop()
        assert registrations(host) == []


@pytest.mark.parametrize("fault", ["stop", "kill"])
def test_other_cluster_gets_entry_only_by_restart(
    host: PrivateHost, tmp_path: Path, fault: str
) -> None:
    start_rpcbind(host)
    with (
        members(host, tmp_path) as nodes,
        RegisteredKvd(host, tmp_path / "other", port=9005) as other,
    ):
        while len(nodes) > 1:
            nodes.pop(await_registration(host, set(nodes))).kill()
        last = nodes[await_registration(host, set(nodes))]
        last.kill() if fault == "kill" else last.stop()
        assert other.process.stderr is not None
        assert "not a member of this cluster; clients must" in first_line(other.process.stderr)
        assert any("a restart registers this node" in line for line in other.process.stderr)
        assert registered_port(host) == (last.port if fault == "kill" else 0)
        other.stop()
        other.start()
        assert registered_port(host) == other.port


@pytest.mark.parametrize("has_tls", [False, True])
def test_only_a_node_of_the_same_store_in_etcd_takes_over(
    host: PrivateHost, tmp_path: Path, has_tls: bool
) -> None:
    start_rpcbind(host)
    host.start(
        program("etcd"), f"--data-dir={tmp_path}/etcd", "--log-outputs=/dev/null", "--logger=zap"
    )

    class NodeOnEtcd(RegisteredKvd):
        storage_option = "--engine=etcd://127.0.0.1:2379"
        own_options = tuple(tls_flags(authority().server if has_tls else None))

    with (
        NodeOnEtcd(host, tmp_path) as first,
        NodeOnEtcd(host, tmp_path, "--prefix=/other/", port=9002) as other,
        NodeOnEtcd(host, tmp_path, port=9003) as second,
    ):
        first.stop()
        assert within(READY_WITHIN, lambda: registered_port(host)) == second.port
        assert "not a member of this cluster" in other.stop()


def test_removed_member_is_replaced(host: PrivateHost, tmp_path: Path) -> None:
    start_rpcbind(host)
    with members(host, tmp_path) as nodes:
        port = await_registration(host, set(PORTS))
        others = set(PORTS) - {port}
        servers = ",".join(f"localhost:{other}" for other in others)
        node_id = str(PORTS.index(port) + 1)
        options = (f"--server={servers}", f"--cluster-key-file={KEY_FILE}")
        result = host.run(command("kvctl"), *options, "member", "remove", node_id)
        assert result.returncode == 0, result.stderr
        nodes[port].kill()
        await_registration(host, others)
        for other in others:
            assert "rpcbind" not in nodes[other].stop()


def test_other_cluster_at_same_port_is_no_member(host: PrivateHost, tmp_path: Path) -> None:
    start_rpcbind(host)
    with (
        RegisteredKvd(host, tmp_path / "first", "--listen=127.0.0.1"),
        RegisteredKvd(host, tmp_path / "second", "--listen=127.0.0.3") as second,
    ):
        assert "not a member of this cluster" in second.stop()


def test_node_that_does_not_serve_yet_removes_its_old_entry(
    host: PrivateHost, tmp_path: Path
) -> None:
    start_rpcbind(host)
    with RegisteredKvd(host, tmp_path / "old") as node:
        node.kill()
    assert registered_port(host) == node.port
    with RegisteredKvd(host, tmp_path / "new", "--id=1", "--peers=localhost:1").launched():
        assert within(READY_WITHIN, lambda: not registrations(host))


def test_local_cluster_says_whether_it_is_registered(host: PrivateHost, tmp_path: Path) -> None:
    def cluster(name: str, *words: str) -> str:
        return run_cluster(host, tmp_path / name, *words)

    assert "rpcbind" not in cluster("first", "start", "-n1")
    cluster("first", "stop")
    start_rpcbind(host)
    assert "rpcbind" not in cluster("first", "start", "--no-rpcbind")
    assert registrations(host) == []
    cluster("first", "stop")
    assert "kvctl: registered with rpcbind: " in cluster("first", "start")
    assert registered_port(host) == 9001
    message = "kvctl: not registered with rpcbind: another server is registered at port 9001; "
    assert message in cluster("second", "start", "-n1")


def test_local_cluster_gives_way_for_good(host: PrivateHost, tmp_path: Path) -> None:
    def kvctl(*words: str) -> str:
        return host.run("env", f"XDG_STATE_HOME={tmp_path}", command("kvctl"), *words).stderr

    start_rpcbind(host)
    assert 'run eval "$(kvctl cluster start)"' in kvctl("--timeout=0.2", "get", "k")
    stale = "KVCTL_SERVER=localhost:9001,localhost:9002"
    assert "kvctl cluster start" in host.run("env", stale, command("kvctl"), "get", "k").stderr
    assert "kvctl: registered with rpcbind" in kvctl("cluster", "start", "-n1", "--port=9500")
    assert "export KVCTL_SERVER=localhost:9500" in kvctl("--timeout=0.2", "status")
    with RegisteredKvd(host, tmp_path / "real", "--listen=127.0.0.1", port=7001):
        assert registered_port(host) == 7001
        assert within(READY_WITHIN, lambda: ".37.28" not in host.run("rpcinfo").stdout)  # 9500
    kvctl("cluster", "stop")
    assert "not registered with rpcbind: another server was registered; " in kvctl(
        "cluster", "start"
    )
    assert registrations(host) == []


def run_cluster(host: PrivateHost, directory: Path, *words: str) -> str:
    kvctl = ("env", f"XDG_STATE_HOME={directory}", command("kvctl"), "cluster")
    result = host.run(*kvctl, *words, f"--dir={directory / 'trial'}")
    assert result.returncode == 0, result.stderr
    return result.stderr


def start_and_kill_cluster(host: PrivateHost, directory: Path) -> None:
    run_cluster(host, directory, "start", "-n1")
    (node,) = ClusterDirectory(directory / "trial").nodes()
    os.kill(node.pid(), signal.SIGKILL)
    assert within(READY_WITHIN, lambda: node.pid() is None)
    assert registered_port(host) == 9001


@pytest.mark.parametrize("event", ["nothing", "stop", "port is taken"])
def test_killed_local_cluster_moves_its_entry(
    host: PrivateHost, tmp_path: Path, event: str
) -> None:
    start_rpcbind(host)
    start_and_kill_cluster(host, tmp_path)
    with ExitStack() as stack:
        if event == "stop":
            run_cluster(host, tmp_path, "stop")
            assert registrations(host) == []
        elif event == "port is taken":
            with thread_on(host):
                stack.enter_context(socket.create_server(("127.0.0.1", 9001)))
        assert "kvctl: registered with" in run_cluster(host, tmp_path, "start", "--port=9500")
    assert registered_port(host) == 9500
    run_cluster(host, tmp_path, "wipe", "--yes")
    assert registrations(host) == []


@pytest.mark.parametrize("state", ["running", "paused", "killed"])
def test_moved_local_cluster_leaves_entry_at_old_port_to_other_cluster(
    host: PrivateHost, tmp_path: Path, state: str
) -> None:
    start_rpcbind(host)
    start_and_kill_cluster(host, tmp_path)
    if state == "killed":  # otherwise, nothing would tell the two entries apart
        run_cluster(host, tmp_path, "stop")
    with ExitStack() as stack:
        real = stack.enter_context(RegisteredKvd(host, tmp_path / "real", "--listen=127.0.0.1"))
        if state == "killed":
            real.kill()
        elif state == "paused":
            stack.enter_context(real.paused())
        assert "another server is" in run_cluster(host, tmp_path, "start", "--port=9500")
        run_cluster(host, tmp_path, "wipe", "--yes")
        assert registered_port(host) == 9001


def test_local_cluster_that_gave_way_removes_no_entry(host: PrivateHost, tmp_path: Path) -> None:
    start_rpcbind(host)
    start_and_kill_cluster(host, tmp_path)
    (tmp_path / "trial" / "no-rpcbind").touch()
    run_cluster(host, tmp_path, "wipe", "--yes")
    assert registered_port(host) == 9001


def test_local_cluster_says_why_it_takes_other_ports(host: PrivateHost, tmp_path: Path) -> None:
    assert "in use" not in run_cluster(host, tmp_path / "first", "start", "-n1")
    assert "port 9001 is in use, so " in run_cluster(host, tmp_path / "second", "start", "-n1")
    for name in ("first", "second"):
        run_cluster(host, tmp_path / name, "stop")


def test_store_for_tests_is_not_registered(host: PrivateHost) -> None:
    start_rpcbind(host)
    assert first_line(host.start(sys.executable, "-m", "kvstore.testing").stdout)
    assert registrations(host) == []
