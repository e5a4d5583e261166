"""The queues of sizing.md, filled to their real limits. Callers wait, and others still get in."""

import math

import pytest

from kvstore._generated import kv
from tests.kvstore import changes
from tests.kvstore.kvd.engine.cluster.replica.group import SECOND, Group, put
from tests.kvstore.kvd.limits.crowd import LARGE_PUT, Connect, LimitedNode
from tests.kvstore.kvd.limits.page import documented
from tests.kvstore.kvd.service.calls import ZERO_HEADER

OK = {kv.KV_OK}
(PER_CONNECTION,) = documented("calls_per_connection")


def test_calls_of_a_connection_wait(node: LimitedNode, connect: Connect) -> None:
    busy = connect(node)
    with node.hanging_disk():
        busy.send("KV_PUT", PER_CONNECTION)
        node.wait_for_calls(PER_CONNECTION)
        assert node.reached_limits() == set()
        busy.send("KV_PUT")
        node.wait_for_limit("calls_per_connection")
        node.wait_for_calls(PER_CONNECTION)
        assert connect(node).call("KV_GET").code == kv.KV_NOT_FOUND
    assert busy.codes("KV_PUT", PER_CONNECTION + 1) == OK
    assert node.logged_limits() == ["calls_per_connection"]


@pytest.mark.deep
def test_calls_of_all_connections_wait(node: LimitedNode, connect: Connect) -> None:
    """Fill the node with puts, and with deletions of ranges, which have a queue of their own."""
    (limit,) = documented("calls")
    count = PER_CONNECTION // 2
    crowd = {connect(node): ("KV_DELETE" if i % 8 else "KV_PUT") for i in range(limit // count)}
    fields = {"KV_PUT": {}, "KV_DELETE": {"deletion": changes.delete_op(changes.prefix(b"none/"))}}
    newcomer = connect(node)
    with node.hanging_disk():
        for client, procedure in crowd.items():
            client.send(procedure, count, **fields[procedure])
        node.wait_for_calls(limit)
        assert node.reached_limits() == set()
        newcomer.send("KV_PUT", 2)
        node.wait_for_limit("calls")
        node.wait_for_calls(limit + 1)
        assert connect(node).call("KV_GET").code == kv.KV_NOT_FOUND
    assert newcomer.codes("KV_PUT", 2) == OK
    for client, procedure in crowd.items():
        assert client.codes(procedure, count) == OK
    assert node.logged_limits() == ["calls"]


@pytest.mark.deep
def test_large_calls_wait(node: LimitedNode, connect: Connect) -> None:
    (limit,) = documented("call_bytes")
    count = math.ceil(limit / kv.KV_VALUE_MAX)
    busy, large, small = connect(node), connect(node), connect(node)
    with node.hanging_disk():
        busy.send("KV_PUT", count, put=LARGE_PUT)
        node.wait_for_calls(count)
        assert node.reached_limits() == set()
        large.send_in_thread("KV_PUT", put=LARGE_PUT)
        node.wait_for_limit("call_bytes")
        small.send("KV_PUT", put=changes.put_op(b"k", bytes(63 << 10)))
        node.wait_for_calls(count + 1)
    assert large.codes("KV_PUT") == small.codes("KV_PUT") == busy.codes("KV_PUT", count) == OK
    assert node.logged_limits() == ["call_bytes"]


@pytest.mark.parametrize("value_size", [1, (1 << 20) - 1000], ids=["count", "bytes"])
def test_changes_wait_for_room_in_the_log(value_size: int) -> None:
    max_count, max_bytes = documented("writes in the log")
    limit = min(max_count, max_bytes // value_size)
    group, leader = Group.settled(3)
    group.hold_disks(*group.followers())
    command = put(b"k", bytes(value_size))
    responses = [group.propose(leader, command, seconds=60) for _ in range(limit + 1)]
    group.run(SECOND // 2)
    # The leader's timestamp is a change, too, but a small one.
    assert len(leader.replica.proposals.pending) == 1 + (limit == max_count)
    assert not any(responses)
    group.release_disks()
    revisions = {group.wait_for(response).result.revision for response in responses}
    assert len(revisions) == limit + 1


def test_expired_changes_leave_the_queue() -> None:
    group, leader = Group.settled(1)
    group.hold_disks()
    group.propose(leader, put(b"first"), seconds=60)
    group.run(SECOND // 10)
    patient = group.propose(leader, put(b"patient"), seconds=60)
    assert group.change(leader, put(b"late"), seconds=0.1).code == kv.KV_DEADLINE
    (change,) = leader.replica.proposals.pending
    assert leader.replica.proposals.pending_bytes == len(change.data)
    group.release_disks()
    assert group.wait_for(patient).result.revision == 3


def test_call_without_a_deadline_ends(node: LimitedNode, connect: Connect) -> None:
    (seconds,) = documented("a call without a deadline")
    with node.hanging_disk():
        assert connect(node).call("KV_PUT", head=ZERO_HEADER).code == kv.KV_DEADLINE
    assert seconds - 0.1 < node.metric('request_seconds_sum{procedure="KV_PUT"}') < 2 * seconds
