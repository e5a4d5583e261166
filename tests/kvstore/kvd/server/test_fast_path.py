"""A differential test: the same random calls to clusters with and without the get fast path."""

import random
import re
import socket
import urllib.request
from collections import defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from rpcgen_py.runtime._generated.rpc_msg import auth_flavor, authsys_parms
from rpcgen_py.runtime.wire.record_marking import RecordParser
from tests.kvstore.changes import EVERYTHING, put_op, range_op
from tests.kvstore.cluster import Cluster, within
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments, header
from tests.support.environment.ports import free_ports
from tests.support.processes.fork_server import FORKED_PYTHON

SLOW_PATH = """
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.entry_point import kvd
Node.shared_reads = None
kvd()
"""
"""A kvd without the fast path."""

STEPS = 30
CONNECTIONS = 12
KEYS = [
    *(b"a/1", b"a/2", b"a/missing", b"b/1", b"b/2", b"c/1", b"a/12345", b""),
    *(b"a/" + b"l" * size for size in (700, 1200)),
]

READS = '[[allow]]\noperations = ["read", "status"]\nprefixes = ["a/"]\n'
USER = '[[allow]]\noperations = ["read"]\nusers = [7]\nclaims = true\nkeys = ["b/1"]\n'
ALL = '[[allow]]\noperations = ["read", "write", "lease", "compact", "status"]\n'
STATUS = '[[allow]]\noperations = ["status"]\n'
POLICIES = [READS, READS + USER, ALL, f"{STATUS}{USER}prefixes = ['c/']\n"]

NO_CREDENTIAL = bytes(16)
"""No credential, and no verifier."""
_BODY = authsys_parms(stamp=0, machinename="host", uid=7, gid=7, gids=()).to_xdr()
USER_CREDENTIAL = auth_flavor.AUTH_SYS.to_bytes(4) + len(_BODY).to_bytes(4) + _BODY + bytes(8)
"""The credential of user 7, and no verifier."""

TYPICAL = header(deadline_ms=4899)
"""A header with a deadline, as most clients send it."""
USUAL_HEADERS = [
    *(TYPICAL, header(consistency=kv.KV_LEASE), header(consistency=kv.KV_SERIALIZABLE)),
    header(consistency=kv.KV_SERIALIZABLE, max_age_ms=600_000),
]
"""Each node has a connection for each of these, on which most gets have that header."""
HEADERS = [
    *(TYPICAL, header(), header(consistency=kv.KV_LEASE), header(consistency=kv.KV_SERIALIZABLE)),
    *(header(name_space=b"space"), header(hops=1), header(trace_id=b"t" * 16)),
    *(header(min_revision=1), header(consistency=9), header(cluster_id=1)),
    header(extensions=(kv.kv_extension(5, critical=True, value=b""),)),
]


class RandomCalls:
    """A seeded generator of random calls."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)  # noqa: S311 (must be repeatable)
        self._xid = 0

    def record(self, connection: int) -> bytes:
        """Return a read-only call. Most are gets with the same credential and header as before."""
        choose = self.random.choice
        credential, head, key = (
            (NO_CREDENTIAL, USER_CREDENTIAL)[connection % 2],
            USUAL_HEADERS[connection // 3],
            choose(KEYS),
        )
        if self.random.random() < 0.8:
            return self._get(credential, arguments("KV_GET", head=head, key=key))
        credential, head = choose((NO_CREDENTIAL, USER_CREDENTIAL)), choose(HEADERS)
        match self.random.randrange(6):
            case 0:
                listing = arguments(
                    "KV_RANGE", head=replace(head, min_revision=0), range=range_op(EVERYTHING)
                )
                return self._pack("KV_RANGE", credential, listing.to_xdr())
            case 1:
                revision = choose((1, 2, 1 << 40))
                return self._get(
                    credential, arguments("KV_GET", head=head, key=key, revision=revision)
                )
            case 2:
                get = arguments("KV_GET", head=head, key=key).to_xdr()
                broken = choose(
                    (get[:-8], get[:40], get[:88], get + bytes(4), b"", get[:-4] + b"\1" * 4)
                )
                return self._pack("KV_GET", credential, broken)
        return self._get(credential, arguments("KV_GET", head=head, key=key))

    def _get(self, credential: bytes, args: Any) -> bytes:
        return self._pack("KV_GET", credential, args.to_xdr())

    def _pack(self, name: str, credential: bytes, args: bytes) -> bytes:
        self._xid += 1
        # 0 is the message type CALL, and 2 is the RPC version.
        numbers = (self._xid, 0, 2, kv.KV_V1.program, kv.KV_V1.number, PROCEDURES[name].number)
        call = b"".join(number.to_bytes(4) for number in numbers) + credential + args
        return (0x80000000 | len(call)).to_bytes(4) + call


class ConnectedCluster:
    """A cluster, and connections to its nodes."""

    def __init__(self, cluster: Cluster, http_ports: list[int], stack: ExitStack) -> None:
        self.cluster = cluster
        self._http_ports = http_ports
        nodes = [cluster.nodes[1 + number % 3] for number in range(CONNECTIONS)]
        self._connections = [
            stack.enter_context(socket.create_connection(("localhost", node.port), 30))
            for node in nodes
        ]

    def send(self, number: int, data: bytes) -> None:
        self._connections[number].sendall(data)

    def replies(self, number: int, count: int) -> dict[int, bytes]:
        """Return a connection's next replies by xid, minus the fields that depend on elections."""
        parser, replies_by_xid = RecordParser(), {}
        while len(replies_by_xid) < count:
            received = self._connections[number].recv(1 << 16)
            assert received, "the node has closed the connection"
            parser.feed(received)
            while record := parser.next_record():
                data, start, end = record
                reply = data[start:end]
                replies_by_xid[int.from_bytes(reply[:4])] = _comparable(reply)
        assert len(replies_by_xid) == count
        return replies_by_xid

    def put(self, key: bytes, value: bytes) -> None:
        """Put a key, and wait until every node has applied the change."""
        with self.cluster.nodes[1].calls() as client:
            assert (
                client.KV_PUT(arguments("KV_PUT", put=put_op(key, value))).result.code == kv.KV_OK
            )
        for kvd in self.cluster.nodes.values():
            with kvd.calls() as client:
                assert client.KV_GET(arguments("KV_GET", key=key)).result.code == kv.KV_OK

    def set_policy(self, text: str) -> None:
        self.cluster.nodes[1].set_policy(text)

    def move_leader(self, to: int) -> None:
        if self.cluster.leader() != to:
            with self.cluster.nodes[to].operator() as operator:
                operator.move_leader(to)

    def count_reads(self) -> dict[str, int]:
        """Return the number of reads by procedure and result code, summed over all nodes."""
        counts: defaultdict[str, int] = defaultdict(int)
        for port in self._http_ports:
            with urllib.request.urlopen(f"http://localhost:{port}/metrics") as response:
                text = response.read().decode()
            for name, count in re.findall(
                r'^(kvd_requests_total{.*"KV_(?:GET|RANGE)".*}|kvd_request_seconds_count{.*KV_GET.*}'
                r"|kvd_requests_under_way) ([\d.]+)$",
                text,
                re.MULTILINE,
            ):
                counts[name] += int(float(count))
        return counts

    def fast_gets(self) -> int:
        return sum(node.counters()["fast_gets"] for node in self.cluster.nodes.values())


def _comparable(reply: bytes) -> bytes:
    """Return a reply without its cluster id, node id, term, applied index and age.

    These fields occupy bytes 24 to 48 and 64 to 76. The revisions lie in between.
    """
    if len(reply) < 80:
        return reply
    return reply[:24] + reply[48:64] + re.sub(rb"0x[0-9a-f]{16}", b"", reply[76:])


@contextmanager
def connect_cluster(
    directory: Path, program: list[str] | None = None
) -> Iterator[ConnectedCluster]:
    """Start three nodes, and connect to them."""
    http_ports = free_ports(3)
    cluster = Cluster(directory)
    for node, port in zip(cluster.nodes.values(), http_ports, strict=True):
        node.options = (*node.options, f"--http-port={port}")
        node.program = program or node.program
    with cluster, ExitStack() as stack:
        yield ConnectedCluster(cluster, http_ports, stack)


class Step(NamedTuple):
    """The records to send on each connection, in two parts, and the event that follows."""

    records: dict[int, list[bytes]]
    cuts: dict[int, int]
    """The size of the first part, for each connection."""
    leader: int
    """The node to make leader while the calls are in flight, or 0 for no change."""
    policy: str
    """The policy to set after the calls, or "" for no change."""
    key: bytes
    """The key to put after the calls, or b"" for none."""


def steps(calls: RandomCalls) -> Iterator[Step]:
    rng = calls.random
    for _ in range(STEPS):
        records = defaultdict[int, list[bytes]](list)
        for _ in range(rng.randrange(1, 120)):
            number = rng.randrange(CONNECTIONS)
            records[number].append(calls.record(number))
        cuts = {number: rng.randrange(len(b"".join(sent))) for number, sent in records.items()}
        # 0: transfer leadership, 1: change the policy, 2: allow writes and put a key.
        # 3 to 5: only send calls.
        event = rng.randrange(6)
        leader = rng.randint(1, 3) if event == 0 else 0
        any_policy = rng.choice(POLICIES)
        policy = {1: any_policy, 2: ALL}.get(event, "")
        key = rng.choice(KEYS[:6]) if event == 2 else b""
        yield Step(records, cuts, leader, policy, key)


def replies(cluster: ConnectedCluster, step: Step) -> list[dict[int, bytes]]:
    """Send the calls of a step, and return the replies of each connection."""
    for number, sent in step.records.items():
        data = b"".join(sent)
        cluster.send(number, data[: step.cuts[number]])
        cluster.send(number, data[step.cuts[number] :])
    if step.leader:
        cluster.move_leader(step.leader)
    replies_by_connection = [
        cluster.replies(number, len(sent)) for number, sent in step.records.items()
    ]
    if step.policy:
        cluster.set_policy(step.policy)
    if step.key:
        cluster.put(step.key, step.key * 2)
    return replies_by_connection


def check_gets_without_quorum(connected: ConnectedCluster) -> None:
    """Check that the fast path gives no value from an expired lease, or a state too old."""
    connected.set_policy(ALL)
    cluster, serializable = connected.cluster, header(consistency=kv.KV_SERIALIZABLE)
    lease = header(consistency=kv.KV_LEASE, deadline_ms=1000)
    heads = serializable, replace(serializable, max_age_ms=900, deadline_ms=1000), lease
    leader = cluster.nodes[cluster.leader()]
    with ExitStack() as stack:
        gets = [
            partial(stack.enter_context(leader.calls()).KV_GET, arguments("KV_GET", head=head))
            for head in heads
        ]
        for get in gets * 2:
            assert get().result.code == kv.KV_NOT_FOUND
        for follower in cluster.followers():
            cluster.nodes[follower].kill()
        assert within(30, lambda: gets[-1]().result.code != kv.KV_NOT_FOUND)
        assert [get().result.code for get in gets[:-1]] == [kv.KV_NOT_FOUND, kv.KV_STALE]


@pytest.mark.deep
def test_fast_path_gives_the_same_replies(tmp_path: Path) -> None:
    with (
        connect_cluster(tmp_path / "fast") as fast,
        connect_cluster(tmp_path / "slow", [FORKED_PYTHON, "-c", SLOW_PATH]) as slow,
    ):
        for step in steps(RandomCalls(seed=1)):
            assert replies(fast, step) == replies(slow, step)
        assert fast.count_reads() == slow.count_reads()
        assert fast.fast_gets() > 400  # otherwise the replies prove little
        assert slow.fast_gets() == 0
        check_gets_without_quorum(fast)
