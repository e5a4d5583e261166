"""A real three-node cluster: any node accepts any call, also while others are down or late."""

import threading
import time
from pathlib import Path

import pytest

from kvstore._generated import kv
from tests.kvstore.changes import put_op, range_op, single, txn_op
from tests.kvstore.cluster import Cluster, kvctl
from tests.kvstore.kvd.service.calls import Calls, arguments, header

pytestmark = pytest.mark.core


def put_args(key: bytes, value: bytes, wait: int = 0, **head: object) -> kv.kv_put_args:
    return arguments("KV_PUT", head=header(**head), wait=wait, put=put_op(key, value))


def open_session(client: Calls) -> dict[str, int]:
    """Open a session; return the header fields for its changes."""
    session = client.KV_SESSION_OPEN(arguments("KV_SESSION_OPEN")).result.ok
    return {"session": session.session, "session_opened": session.session_opened}


def test_transaction_that_only_reads_adds_nothing_to_log(cluster: Cluster) -> None:
    leader, follower = cluster.nodes[cluster.leader()], cluster.nodes[cluster.followers()[0]]
    read = txn_op(range_op(single(b"read")))
    with leader.calls() as writer, follower.calls() as reader:
        # Whatever the header says, a transaction sees the newest state.
        head = header(**open_session(reader), sequence=1, consistency=kv.KV_SERIALIZABLE)
        args = arguments("KV_TXN", head=head, txn=read)
        for value in (b"1", b"2", b"3"):
            writer.KV_PUT(put_args(b"read", value))
            assert reader.KV_TXN(args).result.ok.results[0].range.items[0].value == value
        last_index = leader.status().last_index
        for _ in range(50):
            assert reader.KV_TXN(arguments("KV_TXN", txn=read)).result.ok.succeeded
    assert leader.status().last_index < last_index + 50  # the leader has entries of its own


def test_any_node_accepts_any_call(cluster: Cluster) -> None:
    cluster.leader()  # on a busy machine the election may take longer than a call waits
    for node in (1, 2, 3):
        key = b"any/%d" % node
        with cluster.nodes[node].calls() as client:
            lease = client.KV_LEASE_GRANT(arguments("KV_LEASE_GRANT", ttl_ms=60_000)).result.ok
            head = open_session(client) | {"sequence": 1}
            args = put_args(key, b"v", kv.KV_WAIT_ALL, **head)
            first = client.KV_PUT(args)
            assert first.result.ok.commit.durable_nodes == 3
            assert first.header.node_id == cluster.leader()
            retry = client.KV_PUT(args)
            assert retry.result.ok.commit.revision == first.result.ok.commit.revision
            get_reply = client.KV_GET(arguments("KV_GET", key=key))
            assert (get_reply.header.node_id, get_reply.header.age_ms) == (node, 0)
            assert get_reply.result.item.key_version == 1
            keepalive = client.KV_LEASE_KEEPALIVE(
                arguments("KV_LEASE_KEEPALIVE", lease=lease.lease)
            )
            assert keepalive.result.ok.ttl_ms > 30_000
            lease_status = client.KV_LEASE_TTL(
                arguments("KV_LEASE_TTL", lease=lease.lease)
            ).result.ok
            assert lease_status.granted_ttl_ms == 60_000
            leases = client.KV_LEASE_LIST(arguments("KV_LEASE_LIST")).result.ok.leases
            assert lease.lease in [entry.lease for entry in leases]
            revoked = client.KV_LEASE_REVOKE(arguments("KV_LEASE_REVOKE", lease=lease.lease))
            assert revoked.result.ok.count == 0
            unknown_session = {"session": 1, "session_opened": 0, "sequence": 1}
            result = client.KV_PUT(put_args(key, b"w", **unknown_session)).result
            assert (result.code, result.error.executed) == (
                kv.KV_SESSION_UNKNOWN,
                kv.KV_EXECUTED_UNKNOWN,
            )
            assert client.KV_GET(arguments("KV_GET", key=key)).result.item.key_version == 1


@pytest.mark.parametrize("first", ["KV_PUT", "KV_DELETE", "KV_LEASE_GRANT"])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_sequence_number_belongs_to_one_procedure(cluster: Cluster, node: int, first: str) -> None:
    with cluster.nodes[node].calls() as client:
        head = header(**open_session(client), sequence=4)
        reply = getattr(client, first)(arguments(first, head=head))
        assert reply.result.code == kv.KV_OK
        for other in {"KV_PUT", "KV_DELETE", "KV_LEASE_GRANT"} - {first}:
            result = getattr(client, other)(arguments(other, head=head)).result
            assert (result.code, result.error.executed) == (kv.KV_INVALID, kv.KV_EXECUTED_NO)
            assert "used this sequence number for a different write" in result.error.message
        retry = getattr(client, first)(arguments(first, head=head))
        assert retry.result.code == kv.KV_OK


def test_forwarded_call_is_not_forwarded_again(cluster: Cluster) -> None:
    leader = cluster.leader()
    follower = cluster.others(leader)[0]
    with cluster.nodes[follower].calls() as client:
        result = client.KV_PUT(put_args(b"k", b"v", hops=1)).result
    assert result.code == kv.KV_NOT_LEADER
    assert result.error.executed == kv.KV_EXECUTED_NO
    assert result.error.leader_address.endswith(f":{cluster.nodes[leader].port}")


def test_status_lists_all_members(cluster: Cluster) -> None:
    leader = cluster.leader()
    for node in (1, 2, 3):
        status = cluster.nodes[node].status()
        assert status.role == (kv.KV_LEADER if node == leader else kv.KV_FOLLOWER)
        assert [(member.node.id, member.voter, member.reachable) for member in status.members] == [
            (number, True, True) for number in (1, 2, 3)
        ]
        assert [member.node.address.rpartition(":")[2] for member in status.members] == [
            str(kvd.port) for kvd in cluster.nodes.values()
        ]


@pytest.mark.deep
def test_put_without_quorum_names_missing_members(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.leader()
        kvctl("put", "k", "v", server=cluster.nodes[1].server)
        followers = cluster.others(leader)
        for node in followers:
            cluster.nodes[node].kill()
        with cluster.nodes[leader].calls() as client:
            start = time.monotonic()
            for _ in range(3):
                result = client.KV_PUT(put_args(b"k", b"w", deadline_ms=1500)).result
                assert result.code in {kv.KV_NO_QUORUM, kv.KV_DEADLINE}
            assert time.monotonic() - start < 30.0
            assert sorted(member.id for member in result.error.unreachable) == followers
            for node in followers:
                assert str(cluster.nodes[node].port) in result.error.message
            read = client.KV_GET(
                arguments("KV_GET", head=header(consistency=kv.KV_SERIALIZABLE), key=b"k")
            )
            assert read.result.code == kv.KV_OK
            assert read.header.age_ms > 0


@pytest.mark.deep
def test_put_waits_for_starting_nodes(tmp_path: Path) -> None:
    """Start the last node late, as on a busy host. The put must wait for it, without a warning."""
    cluster = Cluster(tmp_path)
    with cluster.killed_at_end():
        *early, late = cluster.nodes.values()
        for node in early:
            node.launch()
        timer = threading.Timer(3.5, late.launch)
        timer.start()
        result = kvctl("--timeout=60", "put", "k", "v", server=early[0].server)
        timer.join()
        assert (result.returncode, result.stderr) == (0, b"")
        assert result.stdout.startswith(b"OK (replicated to ")


@pytest.mark.deep
@pytest.mark.parametrize("hops", [0, 1])
def test_isolated_node_fails_calls_early(tmp_path: Path, hops: int) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.leader()
        isolated = cluster.others(leader)[0]
        for node in cluster.others(isolated):
            cluster.nodes[node].kill()
        with cluster.nodes[isolated].calls(timeout=40.0) as client:
            start = time.monotonic()
            while time.monotonic() - start < 60.0:
                # For a moment the node still names the former leader.
                call_start = time.monotonic()
                result = client.KV_PUT(put_args(b"k", b"w", deadline_ms=30_000, hops=hops)).result
                assert time.monotonic() - call_start < 25.0
                if result.code == kv.KV_NO_QUORUM and len(result.error.unreachable) == 2:
                    break
                time.sleep(0.1)
            assert result.code == kv.KV_NO_QUORUM
            assert len(result.error.unreachable) == 2
            assert result.error.executed == kv.KV_EXECUTED_NO
            call_start = time.monotonic()
            read = client.KV_GET(arguments("KV_GET", head=header(deadline_ms=30_000), key=b"k"))
            assert read.result.code == kv.KV_NO_QUORUM
            assert time.monotonic() - call_start < 25.0


@pytest.mark.deep
def test_client_of_follower_survives_leader_failure(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        leader = cluster.leader()
        follower = cluster.others(leader)[0]
        with cluster.nodes[follower].calls(timeout=20.0) as client:
            session = open_session(client)
            timer = threading.Timer(0.3, cluster.nodes[leader].kill)
            timer.start()
            end = time.monotonic() + 3.0
            sequence = 0
            while time.monotonic() < end or not sequence:
                sequence += 1
                head = session | {"sequence": sequence, "deadline_ms": 10_000}
                head["lowest_unanswered"] = sequence
                while True:
                    # Sending the same sequence number again must not repeat the change.
                    result = client.KV_PUT(put_args(b"n", b"%d" % sequence, **head)).result
                    if result.code == kv.KV_OK:
                        break
                    assert result.code in {kv.KV_NO_QUORUM, kv.KV_NOT_LEADER, kv.KV_DEADLINE}
            timer.join()
            item = client.KV_GET(arguments("KV_GET", key=b"n")).result.item
            assert (item.value, item.key_version) == (b"%d" % sequence, sequence)
