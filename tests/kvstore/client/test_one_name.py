"""One host name for all nodes, in Python. For the rules of all clients, see contract/clients."""

import asyncio
import select
import socket
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from msgspec.structs import replace

import kvstore
from kvstore._generated import admin, kv
from kvstore.client.admin import Admin
from kvstore.errors import InvalidRequestError, NodeFailedError, NodeUnreachableError
from kvstore.kvctl.main import PROGRAM
from rpcgen_py import Server
from rpcgen_py.runtime.programs.program import GeneratedServer
from rpcgen_py.runtime.transport.client import dialer
from rpcgen_py.runtime.wire.address import Address, FoundAddress
from tests.kvstore.bad_certificates import node_certificates
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.kvctl.scripted_server import HEADER, ScriptedServer, error, item, serving
from tests.support.environment.certificates import authority
from tests.support.environment.host_names import HOSTS, NAME, resolver
from tests.support.environment.network_namespaces import run_in_process
from tests.support.environment.ports import free_ports

Connect = Callable[..., Any]


@pytest.fixture
def port(monkeypatch: pytest.MonkeyPatch) -> int:
    monkeypatch.setattr("_socket.getaddrinfo", resolver())
    return free_ports(1)[0]


@pytest.fixture
def cluster(port: int) -> Iterator[Cluster]:
    """Yield a cluster with one node at each address of the name."""
    cluster = Cluster()
    for node, host in zip(cluster.nodes, HOSTS, strict=True):
        node.address = f"{host}:{port}"
    with cluster:
        yield cluster


@pytest.fixture
def reinstalled(cluster: Cluster, port: int) -> Iterator[Cluster]:
    """Yield a cluster of one node that has just started at the first address. The old one has k."""
    with kvstore.connect(cluster.servers, timeout=30) as store:
        store.put("k", "old")
    cluster.stop(cluster.nodes[0])
    cluster.leader = cluster.nodes[1]
    stray = Cluster(size=1, cluster_id=8)
    (node,) = stray.nodes
    node.address = f"{HOSTS[0]}:{port}"
    node.engine.seconds_with_leader = lambda: 0.0  # type: ignore[method-assign]
    with stray:
        yield stray


def test_write_without_a_session_leaves_reinstalled_node(
    reinstalled: Cluster, port: int, connect: Connect
) -> None:
    with connect(f"{NAME}:{port}", timeout=30, exactly_once=False) as store:
        store.put("k", "new")
        assert store.get("k").key_version == 2


def test_follower_forwards_first_write_for_a_name_of_its_own(
    cluster: Cluster, port: int, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader's address may be of no use to the client."""
    monkeypatch.setattr("_socket.getaddrinfo", resolver(HOSTS[1:2]))
    with connect(f"{NAME}:{port}", timeout=30, exactly_once=False) as store:
        store.put("k", "v")
    leader, follower, _ = cluster.nodes
    assert [header.hops for name, header in follower.received if name == "KV_PUT"] == [1, 0]
    assert "KV_PUT" not in dict(leader.received)


def test_each_failed_node_is_tried_once(
    cluster: Cluster, port: int, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    # However slow this machine is, a retry follows soon enough for the connection's fast path.
    monkeypatch.setattr("rpcgen_py.runtime.transport.client.blocking.link.CHECK_AFTER", 60)
    for node in cluster.nodes:
        node.faults.extend(["failed"] * 2)
    with connect(f"{NAME}:{port}", timeout=30) as store, pytest.raises(NodeFailedError):
        store.get("k")
    assert [len(node.faults) for node in cluster.nodes] == [1, 1, 1]


def test_waiting_tasks_do_not_repeat_a_failed_handshake(
    cluster: Cluster, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    for node, fault in zip(cluster.nodes, ("expired", "expired", "good"), strict=True):
        cluster.stop(node)
        node.tls = node_certificates()[fault]
        cluster.start(node)
    hosts, start_tls = [], dialer.start_tls

    def record_handshake(waiter: Any, sock: socket.socket, *arguments: Any) -> Any:
        if type(waiter).__name__ == "AsyncWaiter":  # not the thread that asks for the members
            hosts.append(sock.getpeername()[0])
        return start_tls(waiter, sock, *arguments)

    async def get_many() -> None:
        tls = replace(authority().client, server_name="localhost")
        async with kvstore.connect_async(f"{NAME}:{port}", tls=tls, timeout=30) as store:
            await asyncio.gather(*[store.get(f"k{number}") for number in range(30)])

    monkeypatch.setattr(dialer, "start_tls", record_handshake)
    asyncio.run(get_many())
    assert hosts == [*HOSTS]


def test_clients_leave_node_that_rpcbind_names(
    cluster: Cluster, port: int, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    def find(host: str, *_: object, **__: object) -> str:
        return FoundAddress(Address("tcp", HOSTS[0], port), host, find)

    monkeypatch.setattr("rpcgen_py.find", find)
    cluster.stop(cluster.nodes[0])
    result = run_in_process(PROGRAM.run, f"--server={NAME}", "put", "k", "v")
    assert (result.returncode, result.stderr) == (0, "")
    with connect(NAME, timeout=30) as store:
        assert store.get("k").text == "v"
    with Admin(NAME, timeout=30) as client:
        assert not client.has_plain_tcp()  # the status of any fake node


def test_further_connections_need_no_rpcbind(
    cluster: Cluster, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = [f"tcp://{HOSTS[0]}:{port}"]
    monkeypatch.setattr("rpcgen_py.find", lambda *_, **__: answers.pop())
    with kvstore.connect(HOSTS[0], timeout=30) as store, store.watch("k") as watch:
        in_thread = threading.Timer(0.1, store.put, ("k", "v"))
        in_thread.start()  # while the watch occupies a connection
        assert next(watch).key == b"k"
        in_thread.join()


@pytest.mark.parametrize("is_first_lookup", [True, False])
def test_password_does_not_follow_rpcbind_off_the_host(
    port: int, connect: Connect, is_first_lookup: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second of the addresses on loopback stands for another host."""
    here, elsewhere = (Address("tcp", host, port) for host in HOSTS[:2])
    found = FoundAddress(
        elsewhere if is_first_lookup else here, here.host, lambda **_: str(elsewhere)
    )
    monkeypatch.setattr("rpcgen_py.find", lambda *_, **__: found)
    monkeypatch.setattr("kvstore.client.base.account.is_local", lambda text: here.host in text)
    with (
        socket.create_server((elsewhere.host, port)) as stranger,
        connect(here.host, user="web", password="long password", timeout=0.5) as store,  # noqa: S106
    ):
        with pytest.raises(InvalidRequestError if is_first_lookup else NodeUnreachableError):
            store.get("k")
        assert not select.select([stranger], [], [], 0)[0]


async def test_lookup_does_not_block_the_event_loop(
    cluster: Cluster, port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()

    def find(*_: object, **__: object) -> str:
        asyncio.run_coroutine_threadsafe(asyncio.sleep(0), loop).result(10)
        return f"tcp://{HOSTS[0]}:{port}"

    monkeypatch.setattr("rpcgen_py.find", find)
    async with kvstore.connect_async(HOSTS[0], timeout=5) as store:
        assert await store.get("k") is None


def test_failed_address_is_used_again(cluster: Cluster, port: int, connect: Connect) -> None:
    first, *others = cluster.nodes
    first.faults.append("unavailable")
    for node in others:
        node.faults.extend(["unavailable"] * 1000)
    with connect(f"{NAME}:{port}", timeout=30) as store:
        assert store.get("k") is None


async def test_late_failure_does_not_move_client_again(cluster: Cluster, port: int) -> None:
    """A call stays in flight at the first node, and fails after the client has moved on."""
    first, _, third = cluster.nodes
    first.faults.extend(["drop_call", "unavailable"])
    async with kvstore.connect_async(f"{NAME}:{port}", timeout=30) as store:
        late = asyncio.ensure_future(store.get("late"))
        while len(first.faults) == 2:  # noqa: ASYNC110 (another thread changes it)
            await asyncio.sleep(0.01)
        await store.get("k")
        cluster.stop(first)
        await late
    assert "KV_GET" not in dict(third.received)


def test_snapshot_stays_with_node_that_began_it(port: int, monkeypatch: pytest.MonkeyPatch) -> None:
    # However short the pause before a retry is, the call must not take the old connection.
    monkeypatch.setattr("rpcgen_py.runtime.transport.client.blocking.link.CHECK_AFTER", 60.0)

    class Source(GeneratedServer):
        """A node that sends these chunks, and is unavailable in place of each None."""

        version = admin.ADMIN_V1
        procedure_methods = ((admin.ADMIN_V1.ADMIN_SNAPSHOT, "ADMIN_SNAPSHOT"),)

        def __init__(self, *chunks: bytes | None) -> None:
            self.chunks = [*chunks]

        def ADMIN_SNAPSHOT(self, arg: Any, context: object) -> admin.admin_snapshot_reply:
            if (data := self.chunks.pop(0)) is None:
                failure = admin.admin_snapshot_result_default(*error(kv.KV_UNAVAILABLE, "stalled"))
                return admin.admin_snapshot_reply(HEADER, failure)
            ok = admin.admin_snapshot_ok(1, arg.offset, data, last=not self.chunks)
            return admin.admin_snapshot_reply(HEADER, admin.admin_snapshot_result_KV_OK(ok))

    with (
        serving({}, Source(None, b"wrong"), at=f"{HOSTS[0]}:{port}"),
        serving({}, Source(b"one", None, b"two"), at=f"{HOSTS[1]}:{port}"),
        Admin(f"{NAME}:{port}", timeout=30) as client,
    ):
        assert [*client.snapshot()] == [b"one", b"two"]


def test_error_names_host_once(port: int, connect: Connect) -> None:
    with connect(f"{NAME}:{port}", timeout=0.2) as store:
        with pytest.raises(NodeUnreachableError) as failure:
            store.get("k")
        assert failure.value.unreachable == (f"tcp://{NAME}:{port}",)


@pytest.mark.needs("::1")
def test_localhost_stays_with_ipv4(port: int, connect: Connect) -> None:
    with (
        socket.create_server(("::1", port), family=socket.AF_INET6) as stranger,
        Server() as server,
    ):
        unavailable = error(kv.KV_UNAVAILABLE, "starting")
        server.add(ScriptedServer({"GET": [unavailable, unavailable, item(b"k", b"v")]}))
        server.listen(f"tcp://127.0.0.1:{port}")
        server.start()
        with connect(f"localhost:{port}", timeout=30) as store:
            assert store.get("k").value == b"v"
        assert not select.select([stranger], [], [], 0)[0]


async def test_concurrent_calls_wait_for_the_nodes_that_can_recover(
    cluster: Cluster, port: int
) -> None:
    """They share the rotation, so one call may meet the failed node several times in a row."""
    failed, *others = cluster.nodes
    cluster.leader = others[0]
    failed.faults += ["failed"] * 10_000
    for node in others:
        node.faults += ["no_quorum"] * 10_000
        asyncio.get_running_loop().call_later(1, node.faults.clear)
    async with kvstore.connect_async(f"{NAME}:{port}", timeout=60) as store:
        assert await asyncio.gather(*(store.get(f"k{i}") for i in range(60))) == [None] * 60
