"""Attacks by another user of a node's host, which SECURITY.md says must fail."""

import os
import select
import socket
import struct
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
from msgspec import structs

import kvstore
from kvstore._generated import admin, kv
from kvstore.client.admin import prove_cluster_key
from kvstore.cluster_key import make_key
from kvstore.kvd._generated import raft
from kvstore.kvd.access.accounts import hash_password
from rpcgen_py import AuthSys, Server, TlsOptions, connect
from rpcgen_py.errors import AuthError
from tests.kvstore.cluster import (
    KEY_FILE,
    Cluster,
    Kvd,
    kvctl,
    run_until_exit_code,
    tls_flags,
    within,
)
from tests.kvstore.kvd.api.etcd_compat.nodes import encode, post
from tests.kvstore.kvd.node_log import client_commands
from tests.kvstore.kvd.server.other_user import operator_calls
from tests.kvstore.kvd.service.calls import Calls, arguments, header
from tests.support.environment.certificates import Authority, authority
from tests.support.environment.other_users import stranger
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import NOBODY

pytestmark = pytest.mark.needs("other users")

PASSWORD = "a long test password"  # noqa: S105 (of a test)
POLICY = f"""
[[account]]
name = "app"
password = "{hash_password(PASSWORD)}"

[[allow]]
accounts = ["app"]
users = [0]
operations = ["read", "write", "lease", "status"]
prefixes = ["app/"]
"""


@contextmanager
def public_directory() -> Iterator[Path]:
    """Yield a directory that all users can enter, and a umask that protects nothing."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        Path(name).chmod(0o755)
        umask = os.umask(0)
        try:
            yield Path(name)
        finally:
            os.umask(umask)


def assert_no_operator_rights(server: str) -> None:
    """Try the calls of operators and members, claiming to be root."""
    with stranger(), connect(f"tcp://{server}", auth=AuthSys(uid=0, gid=0)) as connection:
        for call in operator_calls(connection).values():
            with pytest.raises(AuthError):
                call()


@pytest.mark.needs("hot keys")
def test_default_node_protects_its_files_and_operator_commands() -> None:
    with (
        public_directory() as directory,
        Kvd(
            directory / "data",
            f"--cluster-key-file={directory}/key",
            f"--listen=unix://{directory}/socket",
            "--listen=localhost",
        ) as node,
    ):
        segments = list(Path("/dev/shm").glob(node.properties()["cache_segment"][1:] + "*"))  # noqa: S108
        files = [path for path in directory.rglob("*") if path.is_file()]
        assert len(segments) == 2
        assert len(files) > 2
        with stranger():
            assert (directory / "key").exists()
            for path in (*files, *segments):
                for flags in (os.O_RDONLY, os.O_WRONLY):
                    with pytest.raises(PermissionError):
                        os.open(path, flags)
                with pytest.raises(PermissionError):
                    path.unlink()
            with socket.socket(socket.AF_UNIX) as sock, pytest.raises(PermissionError):
                sock.connect(f"{directory}/socket")
        assert_no_operator_rights(node.server)
        assert (
            kvctl("status", "--cluster", "-v", server=f"unix://{directory}/socket").returncode == 0
        )


def test_node_distrusts_planted_files(tmp_path: Path) -> None:
    data, key, victim = (tmp_path / name for name in ("data", "key", "victim"))
    data.mkdir()
    make_key(key)
    for path in (data, key):
        os.chown(path, NOBODY, NOBODY)
    with Kvd(data, f"--cluster-key-file={key}") as node:
        assert node.stop().count(f"belongs to user {NOBODY}") == 2
    victim.write_text("precious")
    (data / "shared-memory").unlink(missing_ok=True)
    (data / "shared-memory").symlink_to(victim)
    with node.launched(), suppress(AssertionError):  # it may refuse to start
        node.wait_until_ready()
    assert victim.read_text() == "precious"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Kvd, int, int]]:
    """Yield a node with a policy, its HTTP port, and the lease of the key `secret`."""
    (port,) = free_ports(1)
    with Kvd(tmp_path_factory.mktemp("guarded") / "data", f"--http-port={port}") as node:
        lease = post(port, "lease/grant", encode({"TTL": 3600})).value["ID"]
        assert post(port, "kv/put", encode({"key": b"secret", "lease": lease})).status == 200
        node.set_policy(POLICY)
        yield node, port, lease


def test_stranger_cannot_use_keys_or_the_log(guarded: tuple[Kvd, int, int]) -> None:
    node, port, lease = guarded
    index = node.status_reply().header.applied_index
    assert client_commands(node.directory, 1)  # those of the fixture
    with stranger(), connect(f"tcp://{node.server}", auth=AuthSys(uid=0, gid=0)) as connection:
        client = Calls(kv.KV_V1, connection)
        for procedure in kv.KV_V1.procedures[1:]:
            reply = getattr(client, procedure.name)(arguments(procedure.name))
            assert reply.result.code == kv.KV_DENIED or "SESSION" in procedure.name, reply
        for path in ("kv/range", "kv/put", "kv/deleterange"):
            assert "user name is empty" in str(post(port, path, encode({"key": b"secret"})))
        assert post(port, "lease/revoke", encode({"ID": lease})).status != 200
    assert client_commands(node.directory, index) == []
    assert_no_operator_rights(node.server)


def test_account_cannot_use_other_keys(guarded: tuple[Kvd, int, int]) -> None:
    node, port, lease = guarded
    with stranger():
        login = post(port, "auth/authenticate", encode({"name": "app", "password": PASSWORD}))
        for path, fields, status in (
            ("kv/put", {"key": b"app/k"}, 200),
            ("kv/range", {"key": b"secret"}, 403),
            ("kv/put", {"key": b"secret"}, 403),
            ("lease/revoke", {"ID": lease}, 403),
            ("lease/timetolive", {"ID": lease, "keys": True}, 403),
        ):
            response = post(port, path, encode(fields), Authorization=login.value["token"])
            assert response.status == status, path
    with kvstore.connect(node.server, user="app", password=PASSWORD) as store:
        store.put("app/k", "imports what the client needs")
    with stranger(), kvstore.connect(node.server, user="app", password=PASSWORD) as store:
        with pytest.raises(kvstore.PermissionDeniedError):
            store.get("secret")
        with pytest.raises(kvstore.PermissionDeniedError):
            store.put("secret", "v")


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@pytest.mark.deep
def test_slow_calls_leave_time_for_heartbeats(guarded: tuple[Kvd, int, int]) -> None:
    """An election starts after a second of silence. CPU time does not depend on the load."""
    node, _, _ = guarded
    entries = [raft.entry(0, 0, 0, 0, b"")] * raft.APPEND_ENTRIES_MAX
    message = raft.envelope_APPEND(raft.append(0, 0, 0, 0, 0, 0, 0, entries)).to_xdr()
    call = raw_call(raft.RAFT_V2.program, raft.RAFT_V2.RAFT_MESSAGE.number, message)
    with ExitStack() as stack:
        with stranger():
            pinger, *waiting = (stack.enter_context(socket.socket()) for _ in range(41))
        for sock in (pinger, *waiting):
            sock.connect(("127.0.0.1", node.port))

        def ping() -> float:
            start = cpu_seconds(node.process.pid)
            pinger.sendall(raw_call(kv.KV_V1.program, 0, b""))
            assert pinger.recv(100)
            return cpu_seconds(node.process.pid) - start

        for sock in waiting:
            sock.sendall(call[:-1])
        for _ in range(100):  # the node reads a piece of each call in between
            ping()
        with node.paused():
            for sock in waiting:
                sock.sendall(call[-1:])
        stalls = [ping()]
        while len(select.select(waiting, [], [], 0)[0]) < len(waiting):
            stalls.append(ping())
    assert max(stalls) < sum(stalls) / 2


# ---------------------------------------------------------------------- the port of a stopped node


def raw_call(program: int, procedure: int, packed: bytes) -> bytes:
    version = 2 if program == raft.RAFT_V2.program else 1
    call = struct.pack(">10I", 1, 0, 2, program, version, procedure, 0, 0, 0, 0) + packed
    return (1 << 31 | len(call)).to_bytes(4) + call


class PortThief:
    """A stranger who relays a stopped node's port to a running node, and keeps the connections.

    `loot` is what it has gained, and `connection_count` counts the connections that it has tried.
    """

    def __init__(self, port: int, target: int) -> None:
        self.loot: set[str] = set()
        self.connection_count = 0
        self._target = target
        self._threads: list[threading.Thread] = []
        with stranger():
            self._listener = socket.create_server(("127.0.0.1", port))
        assert os.fstat(self._listener.fileno()).st_uid == NOBODY
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def close(self) -> None:
        """Free the port, and wait until each connection has been tried."""
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()
        for thread in self._threads:
            thread.join()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                thread = threading.Thread(target=self._relay, args=self._listener.accept()[:1])
                self._threads.append(thread)
                thread.start()

    def _relay(self, victim: socket.socket) -> None:
        with stranger(), victim, socket.socket() as node, suppress(OSError):
            node.settimeout(30)
            node.connect(("127.0.0.1", self._target))
            sent = b""
            while self._listener.fileno() >= 0:
                for sender in select.select([victim, node], [], [], 0.1)[0]:
                    if not (data := sender.recv(65536)):
                        self._exploit(node, sent)
                        return
                    sent += data
                    (node if sender is victim else victim).sendall(data)
            self._exploit(node, sent)

    def _exploit(self, node: socket.socket, sent: bytes) -> None:
        if PASSWORD.encode() in sent:
            self.loot.add("password")
        self.connection_count += 1
        for name, call in PRIVILEGED_CALLS.items():
            node.sendall(call)
            if node.recv(65536)[4:16] == struct.pack(">3I", 1, 1, 0):  # MSG_ACCEPTED
                self.loot.add(name)


PRIVILEGED_CALLS = {
    "operator": raw_call(
        admin.ADMIN_V1.program, admin.ADMIN_V1.ADMIN_MEMBER_LIST.number, header().to_xdr()
    ),
    "member": raw_call(raft.RAFT_V2.program, raft.RAFT_V2.RAFT_MEMBERSHIP.number, b""),
}


@contextmanager
def one_node_stopped(directory: Path, *, has_tls: bool) -> Iterator[tuple[Kvd, Kvd]]:
    """Yield a stopped and a running follower. Each node has a socket next to its directory."""
    cluster = Cluster(directory, *tls_flags(authority().server if has_tls else None))
    for node in cluster.nodes.values():
        node.tls = authority().client if has_tls else None
        node.options += (f"--listen=unix://{node.directory}.socket", "--listen=localhost")
    with cluster:
        stopped, running = (cluster.nodes[node_id] for node_id in cluster.followers())
        running.set_policy(POLICY)
        stopped.kill()
        yield stopped, running


def run_commands(server: str, *options: str) -> list[int]:
    """Run commands of an application and an operator. Return their exit codes."""
    login = f"--user=app:{PASSWORD}"
    return [
        kvctl(*options, *words, server=server).returncode
        for words in (
            ("--timeout=60", login, "put", "app/k", "v"),
            ("--timeout=60", "member", "list"),
            (login, "status", "--cluster", "-v"),
            (login, "hash"),
        )
    ]


@pytest.mark.deep
def test_port_thief_gains_only_what_tcp_clients_send(tmp_path: Path) -> None:
    with one_node_stopped(tmp_path, has_tls=False) as (stopped, running):
        with closing(PortThief(stopped.port, running.port)) as thief:
            sockets = f"unix://{stopped.directory}.socket,unix://{running.directory}.socket"
            codes = run_commands(sockets)
            assert within(60, lambda: thief.connection_count >= 16)  # links and seed searches
        assert not thief.loot
        assert codes == [0, 0, 2, 3]

        # This is the limit that SECURITY.md describes. It also shows that the thief works.
        with closing(PortThief(stopped.port, running.port)) as thief:
            run_commands(f"{stopped.server},{running.server}")
        assert thief.loot == {"password", "operator"}


def test_proof_from_plain_port_is_useless_with_tls_and_on_sockets(tmp_path: Path) -> None:
    """An operator who forgets --server calls the default port, where anyone may listen."""
    options = *tls_flags(authority().server), "--tls-anonymous", "--listen=localhost"
    with Kvd(tmp_path / "data", f"--listen=unix://{tmp_path}/socket", *options) as node:
        key, tls = make_key(KEY_FILE), TlsOptions(ca=authority().file)
        for server, channel in (node.server, "tls"), (f"unix://{tmp_path}/socket", "unix"):
            with connect(server, tls=tls, program=admin.ADMIN_V1) as connection:
                assert not prove_cluster_key(key, connection, "tcp", 60)
                assert prove_cluster_key(key, connection, channel, 60)
        assert "does not hold the cluster key" in node.stop()


@pytest.mark.deep
def test_hash_works_over_sockets(tmp_path: Path) -> None:
    with one_node_stopped(tmp_path, has_tls=False) as (stopped, _):
        stopped.start()
        sockets = ",".join(f"unix://{path}" for path in tmp_path.glob("*.socket"))
        result = run_until_exit_code(0, lambda: kvctl("hash", server=sockets))
        assert (result.returncode, result.stdout.count(b"unix://")) == (0, 3), result


@pytest.mark.deep
def test_tls_stops_port_thief(tmp_path: Path) -> None:
    flags = tls_flags(authority().client)
    with one_node_stopped(tmp_path, has_tls=True) as (stopped, running):
        with closing(PortThief(stopped.port, running.port)) as thief:
            assert run_commands(f"{stopped.server},{running.server}", *flags)[:2] == [0, 0]
        assert thief.connection_count
        assert not thief.loot

        # The thief answers itself: without TLS, with its own authority, or as one of the clients.
        for tls, complaint in (
            (None, b"TLS"),
            (Authority(tmp_path).server, b"certificate"),
            (authority().client, b"certificate"),
        ):
            with Server(tls=tls and structs.replace(tls, ca=None)) as server:
                with stranger():
                    listener = socket.create_server(("127.0.0.1", stopped.port))
                with listener:
                    server.listen(listener)
                server.start()
                result = kvctl(*flags, "--timeout=2", "member", "list", server=stopped.server)
                assert complaint in result.stderr

        with stranger(), connect(f"tcp://{running.server}") as connection, pytest.raises(AuthError):
            Calls(kv.KV_V1, connection).KV_GET(arguments("KV_GET"))
        assert_no_operator_rights(running.server)
