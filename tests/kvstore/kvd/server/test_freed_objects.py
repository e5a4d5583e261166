"""A node frees each connection, watch, lease and snapshot transfer as soon as it has ended.

A node rarely collects garbage, so whatever is in a reference cycle stays for hours. These nodes
never collect it. For calls that are rejected on an open connection, see `test_rejections.py`.
"""

import asyncio
import json
import re
import socket
import ssl
import struct
from collections import Counter
from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial, wraps
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.errors import CompactedError, KvError, LockTimeout
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.client import HEDGE_DELAY
from rpcgen_py import TlsOptions
from rpcgen_py.errors import ReplyTimeout
from rpcgen_py.runtime.tls.session import null_call
from tests.kvstore.cluster import Cluster, Kvd, run_in_threads, tls_flags, within
from tests.kvstore.kvd.api.etcd_compat.grpc_calls import (
    GRPC,
    Stream,
    frame,
    receive,
    send,
    start_call,
)
from tests.kvstore.kvd.api.etcd_compat.nodes import encode
from tests.kvstore.kvd.api.http.http2_client import Http2Client
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.garbage_counting_node import FULL, SEGMENT_SIZE, count_objects
from tests.kvstore.kvd.service.calls import arguments, header
from tests.rpcgen_py.runtime.transport.harness import in_thread
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports
from tests.support.processes.fork_server import FORKED_PYTHON

REPETITIONS = 4
LARGE_VALUE = bytes(300_000)

IMPORT_GARBAGE = {"type", "tuple", "dict", "getset_descriptor", "staticmethod"}
"""The garbage of a late import: a dataclass with slots replaces the original class."""

RESOURCES = re.compile(
    r"(Connection|Stream|Protocol|Transport|Handshake|TlsSession|socket|Request|Call|Watch|Poll"
    r"|Snapshot|Job|Task|Future|\.\w+)$"
)
"""The types and tables that must not pile up. The log, history and caches have limits."""


# ---------------------------------------------------------------------- nodes


def prepare(node: Kvd, directory: Path, *, has_tls: bool = False, **settings: float) -> None:
    """Make a node count its objects, and listen on a Unix socket and an HTTP port too."""
    node.program = [FORKED_PYTHON, "-m", "tests.kvstore.kvd.garbage_counting_node"]
    node.program.append(json.dumps(settings))
    if has_tls:
        node.tls = authority().client
        node.options += tuple(tls_flags(authority().server))
    node.options += (
        "--listen=localhost",
        f"--listen=unix://{directory}/{node.port}",
        f"--http-port={free_ports(1)[0]}",
    )


def unix_address(node: Kvd) -> str:
    return node.options[-2].removeprefix("--listen=")


def http_port(node: Kvd) -> int:
    return int(node.options[-1].removeprefix("--http-port="))


def connect(node: Kvd) -> kvstore.Store:
    return kvstore.connect(node.server, tls=node.tls, timeout=60)


def fill(node: Kvd) -> None:
    """Write so much that a snapshot takes several replies."""
    with connect(node) as store:
        for number in range(3):
            store.put(f"large/{number}", LARGE_VALUE)
        with suppress(CompactedError):
            store.compact(3)


@pytest.fixture(scope="module")
def plain(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    """Yield a single node without TLS."""
    directory = tmp_path_factory.mktemp("plain")
    node = Kvd(directory / "data")
    prepare(node, directory, segment_size=SEGMENT_SIZE)
    with node.launched():
        node.wait_until_ready()
        fill(node)
        yield node


@pytest.fixture(scope="module")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield a cluster of three nodes with TLS."""
    directory = tmp_path_factory.mktemp("tls")
    cluster = Cluster(directory)
    for node in cluster.nodes.values():
        prepare(node, directory, has_tls=True, segment_size=SEGMENT_SIZE, min_log_size=1 << 18)
    with cluster:
        fill(cluster.nodes[1])
        yield cluster


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdKvd]:
    """Yield a node with TLS that keeps its data in etcd."""
    directory = tmp_path_factory.mktemp("etcd")
    with EtcdCluster(directory) as members:
        # A second address of the member, at which the node repeats a slow read.
        (address,) = members.endpoints
        addresses = f"{address},localhost:{address.rpartition(':')[2]}"
        node = EtcdKvd(members, f"--engine=etcd://{addresses}")
        prepare(node, directory, has_tls=True)
        with node.launched():
            node.wait_until_ready()
            fill(node)
            yield node


def assert_freed(nodes: Collection[Kvd], use: Callable[[], object]) -> None:
    """Assert that `use` leaves no garbage at the nodes, and no object that stays reachable."""
    use()  # the first use imports modules, and fills caches
    baselines = [count_objects(node).alive for node in nodes]
    for _ in range(REPETITIONS):
        use()
    for node, baseline in zip(nodes, baselines, strict=True):
        assert_returns_to(baseline, node)


def live_objects(node: Kvd) -> Counter[str]:
    """Return a node's objects by type. Assert that it has no garbage."""
    garbage, alive = count_objects(node)
    assert set(+garbage) <= IMPORT_GARBAGE, garbage
    return alive


def assert_returns_to(baseline: Counter[str], node: Kvd) -> None:
    """Wait until a node has freed the objects that each repetition has added."""

    def leaks() -> dict[str, int]:
        # The baseline may include the objects of the first use, so a leak can be one short.
        return {
            name: count
            for name, count in (live_objects(node) - baseline).items()
            if count >= REPETITIONS - 1 and RESOURCES.search(name)
        }

    assert within(60, lambda: not leaks()), leaks()


# ---------------------------------------------------------------------- sockets


def client_context(options: TlsOptions, protocol: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=options.ca)
    context.load_cert_chain(options.cert, options.key)
    context.set_alpn_protocols([protocol])
    return context


def before_handshake(node: Kvd, *, is_http: bool) -> socket.socket:
    """Return a connection on which the TLS handshake comes next, if the node has TLS."""
    sock = socket.create_connection(("localhost", http_port(node) if is_http else node.port), 60)
    if node.tls and not is_http:
        sock.sendall(null_call(bytes(4), kv.KV_V1, probe=True))
        sock.recv(4096)
    return sock


def open_socket(node: Kvd, *, is_http: bool) -> socket.socket:
    sock = before_handshake(node, is_http=is_http)
    if node.tls is None:
        return sock
    context = client_context(node.tls, "http/1.1" if is_http else "sunrpc")
    return context.wrap_socket(sock, server_hostname="localhost")


def served_socket(node: Kvd, *, is_http: bool) -> socket.socket:
    """Return a connection on which the node has answered a call."""
    sock = open_socket(node, is_http=is_http)
    if is_http:
        sock.sendall(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
        with closing(HTTPResponse(sock)) as response:
            response.begin()
            response.read()
    else:
        sock.sendall(null_call(bytes(4), kv.KV_V1, probe=False))
        assert sock.recv(4096)
    return sock


def wait_until_closed(sock: socket.socket) -> None:
    with suppress(ConnectionError, ssl.SSLError):
        while sock.recv(1 << 16):
            pass


def reset_on_close(sock: Any) -> None:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))


def silent(node: Kvd, *, is_http: bool) -> None:
    before_handshake(node, is_http=is_http).close()
    served_socket(node, is_http=is_http).close()  # by now, the node has accepted the first


def reset(node: Kvd, *, is_http: bool) -> None:
    with served_socket(node, is_http=is_http) as sock:
        reset_on_close(sock)


def incomplete(node: Kvd, *, is_http: bool) -> None:
    head = b"POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nContent-Length: 99999\r\n\r\n"
    with served_socket(node, is_http=is_http) as sock:
        sock.sendall((head if is_http else (0x80000000 | 99999).to_bytes(4)) + bytes(50_000))


def malformed(node: Kvd, *, is_http: bool) -> None:
    with served_socket(node, is_http=is_http) as sock:
        sock.sendall(b"\xff" * 100 + b"\r\n\r\n")
        wait_until_closed(sock)


def malformed_handshake(node: Kvd, *, is_http: bool) -> None:
    with before_handshake(node, is_http=is_http) as sock:
        sock.sendall(b"\xff" * 100 + b"\r\n\r\n")
        wait_until_closed(sock)


def failed_handshake(node: Kvd, *, is_http: bool) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # it trusts no authority
    with before_handshake(node, is_http=is_http) as sock, pytest.raises(ssl.SSLError):
        context.wrap_socket(sock, server_hostname="localhost")


def damaged_record(node: Kvd, *, is_http: bool) -> None:
    with served_socket(node, is_http=is_http) as sock:
        socket.socket.sendall(sock, b"\x17\x03\x03\x00\x20" + bytes(32))
        wait_until_closed(sock)


# ---------------------------------------------------------------------- the store's client


def calls(node: Kvd) -> None:
    with connect(node) as store:
        store.put("k", "v")
        store.get("large/0")
        assert len(list(store.range(prefix="large/"))) == 3


def unix_calls(node: Kvd) -> None:
    with kvstore.connect(unix_address(node), timeout=60) as store:
        store.put("k", "v")
        store.get("k")


def watch(node: Kvd) -> None:
    with connect(node) as store, store.watch(prefix="w/") as events:
        store.put("w/1", "v")
        next(events)


def abandoned_watch(node: Kvd) -> None:
    with node.calls() as client, pytest.raises(ReplyTimeout):
        client.KV_WATCH(arguments("KV_WATCH", flags=0, wait_ms=50_000), timeout=0.05)


def lease(node: Kvd) -> None:
    with connect(node) as store:
        with store.lease(ttl=60) as held:
            store.put("leased", "v", lease=held)
            store.lease_keepalive(held.id)
        with pytest.raises(KvError):
            store.lease_keepalive(held.id)


def expired_lease(node: Kvd) -> None:
    with connect(node) as store:
        store.lease_grant(1)


def lock(node: Kvd) -> None:
    with (
        connect(node) as store,
        store.lock("lock", ttl=60),
        pytest.raises(LockTimeout),
        store.lock("lock", ttl=60, wait=0.05),
    ):
        pass


def backup(node: Kvd) -> None:
    with node.operator(timeout=60) as operator:
        assert sum(map(len, operator.snapshot())) > len(LARGE_VALUE)


def abandoned_backup(node: Kvd) -> None:
    with node.operator(timeout=60) as operator, closing(operator.snapshot()) as chunks:
        next(chunks)


# ---------------------------------------------------------------------- HTTP and gRPC


@contextmanager
def http(node: Kvd, path: str, **fields: Any) -> Iterator[HTTPResponse]:
    """Yield the response to a GET, or to a POST of `fields`."""
    with closing(HTTPConnection("localhost")) as client:
        client.sock = open_socket(node, is_http=True)
        client.request("POST" if fields else "GET", path, encode(fields) if fields else None)
        with closing(client.getresponse()) as response:
            yield response


def pages(node: Kvd) -> None:
    for path in ("/readyz", "/metrics", "/", "/missing"):
        with http(node, path) as response:
            response.read()


def json_calls(node: Kvd) -> None:
    with http(node, "/v3/kv/put", key=b"k", lease=7) as response:
        assert response.status == 404
    with http(node, "/v3/auth/authenticate", name="nobody") as response:
        assert response.status >= 400
    with http(node, "/v3/kv/range", key=b"large/", range_end=b"large0") as response:
        assert response.status == 200  # and the body stays unread


def json_watch(node: Kvd) -> None:
    with http(node, "/v3/watch", create_request={"key": b"k"}) as response:
        assert b"created" in response.readline()


def over_grpc(use: Callable[[Http2Client], Any]) -> Callable[[Kvd], None]:
    async def talk(node: Kvd) -> None:
        context = node.tls and client_context(node.tls, "h2")
        reader, writer = await asyncio.open_connection("localhost", http_port(node), ssl=context)
        try:
            async with asyncio.timeout(60):
                await use(Http2Client(reader, writer))
        finally:
            writer.transport.abort()

    return wraps(use)(lambda node: asyncio.run(talk(node)))


async def call(client: Http2Client, name: str, request: Any) -> int:
    """Make a call, and return its gRPC status."""
    _, _, trailers = await client.response(start_call(client, name, frame(request)))
    return int(trailers["grpc-status"])


@over_grpc
async def grpc_calls(client: Http2Client) -> None:
    assert await call(client, "KV/Put", pb.PutRequest(key=b"k")) == 0
    assert await call(client, "KV/Put", pb.PutRequest()) != 0
    await client.response(start_call(client, "KV/Put", b"\0\0\0\0\1\xff"))
    start_call(client, "KV/Range", frame(pb.RangeRequest(key=b"large/0")))
    start_call(client, "KV/Put", None)
    await client.ping()


@over_grpc
async def grpc_watches(client: Http2Client) -> None:
    stream = Stream(client)
    first = await stream.create(key=b"k")
    await stream.create(key=b"other")
    stream.send(cancel_request={"watch_id": first.watch_id})
    assert (await stream.receive()).canceled
    await client.response(start_call(client, "Watch/Watch", b"\0\0\0\0\1\xff"))
    cancelled = start_call(client, "Watch/Watch", None)
    send(client, cancelled, pb.WatchRequest(create_request={"key": b"k"}))
    await receive(client, cancelled, pb.WatchResponse)
    client.http.reset_stream(cancelled)
    await stream.create(key=b"k", start_revision=1)
    assert (await stream.receive()).compact_revision
    await stream.create(key=b"large/", range_end=b"large0", start_revision=3)


@over_grpc
async def grpc_leases_and_locks(client: Http2Client) -> None:
    for lease_id in (1, 2):
        assert (
            await call(client, "Lease/LeaseGrant", pb.LeaseGrantRequest(ID=lease_id, TTL=60)) == 0
        )
    renewals = start_call(client, "Lease/LeaseKeepAlive", None)
    for lease_id in (1, 3):
        send(client, renewals, pb.LeaseKeepAliveRequest(ID=lease_id))
        await receive(client, renewals, pb.LeaseKeepAliveResponse)

    def start_lock(lease_id: int) -> int:
        request = frame(pb.LockRequest(name=b"grpc", lease=lease_id))
        return client.request("/v3lockpb.Lock/Lock", request, **GRPC)

    await client.response(start_lock(3))  # there is no such lease
    await client.response(start_lock(1))
    cancelled = start_lock(2)
    assert await call(client, "KV/Put", pb.PutRequest(key=b"k")) == 0
    client.http.reset_stream(cancelled)
    for lease_id in (2, 1):
        assert await call(client, "Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=lease_id)) == 0


def malformed_http2(node: Kvd) -> None:
    with open_socket(node, is_http=True) as sock:
        sock.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 100)
        wait_until_closed(sock)


# ---------------------------------------------------------------------- tests


def on_both_ports(*uses: Callable[..., None]) -> dict[str, Callable[[Kvd], None]]:
    return {
        f"{port}_{use.__name__}": partial(use, is_http=port == "http")
        for use in uses
        for port in ("rpc", "http")
    }


def by_name(*uses: Callable[[Kvd], None]) -> dict[str, Callable[[Kvd], None]]:
    return {use.__name__: use for use in uses}


SOCKET_USES = on_both_ports(silent, reset, incomplete, malformed) | by_name(malformed_http2)
TLS_USES = on_both_ports(malformed_handshake, failed_handshake, damaged_record)
API_USES = by_name(json_calls, json_watch, grpc_calls, grpc_watches, grpc_leases_and_locks)
STORE_USES = by_name(calls, unix_calls, watch, abandoned_watch, lease, expired_lease, lock)
STORE_USES |= by_name(backup, abandoned_backup, pages)
USES = SOCKET_USES | TLS_USES | API_USES | STORE_USES


@pytest.mark.deep
@pytest.mark.parametrize("use", SOCKET_USES | API_USES | by_name(calls))
def test_node_without_tls_frees(plain: Kvd, use: str) -> None:
    assert_freed([plain], partial(USES[use], plain))


@pytest.mark.parametrize("use", SOCKET_USES | TLS_USES)
def test_node_with_tls_frees(tls: Cluster, use: str) -> None:
    assert_freed([tls.nodes[1]], partial(USES[use], tls.nodes[1]))


@pytest.mark.deep
@pytest.mark.parametrize("use", API_USES | STORE_USES)
def test_follower_and_leader_free(tls: Cluster, use: str) -> None:
    leader = tls.leader()
    follower = tls.nodes[tls.others(leader)[0]]
    assert_freed([follower, tls.nodes[leader]], partial(USES[use], follower))


@pytest.mark.deep
@pytest.mark.parametrize("use", STORE_USES)
def test_node_on_etcd_frees(etcd: EtcdKvd, use: str) -> None:
    assert_freed([etcd], partial(USES[use], etcd))


def failing_calls(node: Kvd, deadline_ms: int) -> None:
    """Make several calls at once, which fail because the node has no quorum."""

    def fail(name: str) -> None:
        with node.calls() as client:
            reply = getattr(client, name)(arguments(name, head=header(deadline_ms=deadline_ms)))
        assert reply.result.code != kv.KV_OK

    names = "PUT", "GET", "RANGE", "WATCH", "LEASE_GRANT", "LEASE_KEEPALIVE", "LEASE_TTL"
    run_in_threads(*(partial(fail, f"KV_{name}") for name in names))


@pytest.mark.deep
def test_node_frees_calls_to_lost_etcd(etcd: EtcdKvd) -> None:
    with connect(etcd) as store, store.watch("k") as events:
        with etcd.etcd.frozen(0):
            assert_freed([etcd], partial(failing_calls, etcd, int(1400 * HEDGE_DELAY)))
        etcd.etcd.kill(0)
        try:
            assert_freed([etcd], partial(failing_calls, etcd, 100))
        finally:
            etcd.etcd.restart(0)
        store.put("k", "v")
        next(events)
    live_objects(etcd)


@pytest.mark.deep
def test_node_frees_calls_without_quorum(tls: Cluster) -> None:
    leader = tls.leader()
    node, (first, second) = tls.nodes[leader], (tls.nodes[other] for other in tls.others(leader))
    baseline = count_objects(node).alive
    with first.paused(), second.paused():
        failing_calls(node, 100)
        assert within(60, lambda: not node.status().leader.id)
        for _ in range(REPETITIONS):
            failing_calls(node, 100)
    calls(node)
    assert_returns_to(baseline, node)


@pytest.mark.deep
def test_peer_connections_and_snapshot_transfers_are_freed(tls: Cluster) -> None:
    expected = {"PeerConnection": 4, "StateMachine": 1, "SnapshotSender": 0, "_Transfer": 0}
    follower, other = (tls.nodes[number] for number in tls.followers())
    for node in tls.nodes.values():
        count_objects(node)
    follower.kill()
    with socket.create_server(("127.0.0.1", follower.port)) as listener:
        listener.settimeout(60)
        for _ in range(REPETITIONS):  # the others fail to start TLS
            listener.accept()[0].close()
    others = [node for node in tls.nodes.values() if node is not follower]
    newest = max(node.status().last_index for node in others)
    for _ in range(3):
        fill(other)
    # The leader keeps its log for a follower that has only just fallen silent.
    assert within(60, lambda: all(node.status().first_index > newest + 1 for node in others))
    (follower.directory / FULL).touch()
    follower.launch()
    assert follower.process.stderr is not None
    lines = follower.process.stderr
    assert in_thread(lambda: any("no space for a snapshot" in line for line in lines)).result(60)
    (follower.directory / FULL).unlink()
    follower.wait_until_ready()
    revision = other.status_reply().header.revision
    assert within(60, lambda: follower.status_reply().header.revision >= revision)

    def counts(node: Kvd) -> dict[str, int]:
        alive = live_objects(node)
        return {name: alive[name] for name in expected}

    assert within(60, lambda: all(counts(node) == expected for node in tls.nodes.values()))


@pytest.mark.parametrize("engine", ["raft", "etcd"])
def test_abandoned_backups_make_room(engine: str, request: pytest.FixtureRequest) -> None:
    fixture = request.getfixturevalue
    node = fixture("tls").nodes[1] if engine == "raft" else fixture("etcd")
    with ExitStack() as stack:
        first, second, third = (stack.enter_context(node.operator(timeout=30)) for _ in range(3))
        slow, failed = (stack.enter_context(closing(o.snapshot())) for o in (first, second))
        next(slow), next(failed)
        with pytest.raises(KvError, match=r"2 snapshots .* idle for 60 s"):
            next(stack.enter_context(node.operator(timeout=4)).snapshot())
        second.close()
        assert list(third.snapshot())
        assert list(slow)
