"""Changes sent to a cluster that loses replies, redirects calls, and forgets sessions."""

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from typing import Any

import pytest

from kvstore import errors
from kvstore._generated import kv
from tests.kvstore.changes import as_command, delete
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import run_in_threads

Connect = Callable[..., Any]


def test_all_changes_have_sequence_numbers(cluster: Cluster, store: Any) -> None:
    store.put("k", "v")
    store.delete("k")
    store.txn().commit()
    store.lease_revoke(store.lease_grant(5.0).lease)
    procedures = ["KV_PUT", "KV_DELETE", "KV_TXN", "KV_LEASE_GRANT", "KV_LEASE_REVOKE"]
    headers = [header for procedure in procedures for header in cluster.headers(procedure)]
    # Each reply arrives before the next change is sent.
    lowest_numbers = {h.sequence: h.lowest_unanswered for h in headers}
    assert lowest_numbers == {number: number for number in range(1, 6)}


def test_unknown_write_is_no_timeout_error(cluster: Cluster, connect: Connect) -> None:
    faults = cluster.nodes[0].faults
    with connect(cluster.nodes[0].address, timeout=60.0, exactly_once=False) as store:
        txn = store.txn()
        txn.then.put("k", "v")
        for write, earlier_calls in (
            (partial(store.put, "k", "v"), 0),
            (partial(store.put, "k", "v", if_revision=0), 0),
            (partial(store.put, "k", "v", ttl=60), 1),
            (partial(store.update, "k", lambda _: "w"), 1),
            (partial(store.delete, prefix="k"), 0),
            (txn.commit, 0),
            (partial(store.lease_grant, 60, lease=7), 0),
            (partial(store.lease_revoke, 7), 0),
        ):
            faults.extend(["pass"] * earlier_calls + ["unknown_result"])
            with pytest.raises(errors.DeadlineExceededError) as excinfo:
                write()
            assert excinfo.value.may_have_executed
            assert not isinstance(excinfo.value, OSError)
        faults.append("unknown_result")
        with pytest.raises(TimeoutError) as timeout:  # a candidate's writes expire
            store.lock("k", wait=0).__enter__()
        assert not vars(timeout.value)["may_have_executed"]


def test_acknowledged_results_are_dropped(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster.servers) as store:
        for number in range(20):
            store.put("k", str(number))
    session = cluster.headers("KV_PUT")[0].session
    results = [
        cluster.state_machine.known_result(as_command(delete(), session=session, sequence=sequence))
        for sequence in range(1, 21)
    ]
    codes = [getattr(result, "code", 0) for result in results]
    # Only the last result is kept, which shows that this delete is no retry.
    assert codes == [kv.KV_OUTCOME_FORGOTTEN] * 19 + [kv.KV_INVALID]


def test_threads_share_one_session(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster.servers, timeout=10.0) as store:
        run_in_threads(*(partial(store.put, f"k{n}", "v") for n in range(16)))
        assert store.count(prefix="k") == 16
    assert len(cluster.headers("KV_SESSION_OPEN")) == 1
    assert sorted({h.sequence for h in cluster.headers("KV_PUT")}) == list(range(1, 17))


@pytest.mark.parametrize("leader_address", ["reachable", "unreachable", "malformed"])
def test_change_reaches_leader_with_any_address(
    cluster: Cluster, connect: Connect, leader_address: str
) -> None:
    first, second, leader = cluster.nodes
    cluster.leader = leader
    addresses = {"reachable": leader.address, "unreachable": "127.0.0.1:1", "malformed": "?"}
    leader.advertised_address = addresses[leader_address]
    with connect(f"{first.address},{second.address}", timeout=4.0) as store:
        store.put("k", "1")
        earlier_calls = len(leader.received)
        store.put("k", "2")
        assert store.get("k").key_version == 2
    if leader_address == "reachable":
        assert len(leader.received) > earlier_calls  # the client has learned the address
    else:
        # With `hops` 0, the client lets a follower forward the call.
        assert 0 in {h.hops for h in cluster.headers("KV_PUT")}


def test_calls_are_forwarded_if_client_knows_one_node(cluster: Cluster, connect: Connect) -> None:
    cluster.leader = cluster.nodes[2]
    with connect(cluster.nodes[0].address) as store:
        store.put("k", "v")
    assert [h.hops for h in cluster.headers("KV_PUT")] == [0]


def test_quorum_error_names_unreachable_nodes(cluster: Cluster, connect: Connect) -> None:
    def put_error(store: Any) -> errors.NoQuorumError:
        with pytest.raises(errors.NoQuorumError) as excinfo:
            store.put("k", "v")
        return excinfo.value

    cluster.leader = None
    with connect(cluster.servers, timeout=2.0) as store:
        # On a busy machine, a reply can be late, and then the result is unknown.
        error = next(e for e in (put_error(store) for _ in range(5)) if not e.may_have_executed)
        assert error.unreachable == ("lost:9009",)  # as the nodes of the fake cluster say


def test_silent_cluster_raises_deadline_error(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster.servers, timeout=0.6) as store:
        store.put("k", "0")
        for node in cluster.nodes:
            node.faults += ["drop_call"] * 99
        with pytest.raises(errors.DeadlineExceededError, match="may still happen") as excinfo:
            store.put("k", "1")
        assert excinfo.value.may_have_executed
        for node in cluster.nodes:
            node.faults.clear()


@pytest.mark.parametrize(
    ("keys", "kept"),
    [
        ({"key": "b"}, "a b b1 c"),
        ({"prefix": "b"}, "a c"),
        ({"start": "b", "end": "b1"}, "a b1 c"),
        ({"start": "b1"}, "a b"),
    ],
)
def test_delete_in_steps_stays_in_its_range(
    cluster: Cluster, connect: Connect, keys: dict[str, str], kept: str
) -> None:
    with connect(cluster.servers) as store:
        for key in ("a", "b", "b1", "c"):
            store.put(key, "v")
        cluster.nodes[0].faults.append("too_large")
        with pytest.raises(errors.SizeLimitError) if "key" in keys else nullcontext():
            store.delete(**keys)  # a single key can't be split
        assert not cluster.nodes[0].faults
        assert [item.key.decode() for item in store.range(prefix="")] == kept.split()


def test_change_without_session_is_not_retried(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster.servers, exactly_once=False) as store:
        cluster.nodes[0].faults += ["unknown_result"]
        with pytest.raises(errors.DeadlineExceededError) as excinfo:
            store.put("k", "v")
        assert excinfo.value.may_have_executed
        assert [h.session for h in cluster.headers("KV_PUT")] == [0]
        cluster.nodes[0].faults += ["busy"]
        store.put("k", "v")  # a rejected change was not executed, so the client may retry it
    assert not cluster.headers("KV_SESSION_OPEN")
