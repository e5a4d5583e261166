"""Validation of membership changes by the leader. No accepted change may cost the quorum."""

from collections.abc import Callable

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.peers import member_update_change
from kvstore.kvd.engine.cluster.replica.membership import (
    MAX_MISSING_ENTRIES,
    REMOVED_REASON,
    Membership,
)
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.results import MemberView
from kvstore.kvd.mvcc.members import snapshot_members
from kvstore.kvd.storage.directory import NO_DIRECTORY_ID
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import info
from tests.kvstore.kvd.engine.cluster.replica.group import SECOND, Group, Member
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import member_change, members

pytestmark = pytest.mark.core

COMMIT_INDEX = 5000


def view(node: int, state: str) -> MemberView:
    """Return a member in the state that a letter stands for.

    `V` is a voter and `L` a learner; `v` and `l` are unresponsive ones. `s` is a learner that is
    far behind, and `d` a learner that the leader cannot connect to. `r` is an unreachable
    learner that is known to run.
    """
    match_index = COMMIT_INDEX - MAX_MISSING_ENTRIES - 1 if state == "s" else COMMIT_INDEX - node
    return MemberView(
        id=node,
        address=f"localhost:{9000 + node}",
        voter=state in "Vv",
        reachable=state in "VLsd",
        match_index=match_index,
        problem="refused" if state in "ldr" else "",
        is_partitioned=state == "r",
    )


def membership(states: str) -> Membership:
    views = tuple(view(node, state) for node, state in enumerate(states, 1))
    infos = [info(member.id) for member in views]
    return Membership(views, infos, leader=1, commit_index=COMMIT_INDEX, highest=len(states))


Change = Callable[[Membership], raft.conf_change]


def add(node: int = 0, address: str = "new:1") -> Change:
    return lambda membership: membership.add(node, address)


def promote(node: int) -> Change:
    return lambda membership: membership.promote(node)


def remove(node: int, min_index: int = 0) -> Change:
    return lambda membership: membership.remove(node, min_index)


@pytest.mark.parametrize(
    ("states", "change", "kind", "node"),
    [
        ("V", add(), raft.CONF_CHANGE_ADD_LEARNER_NODE, 2),
        ("VVV", add(7), raft.CONF_CHANGE_ADD_LEARNER_NODE, 7),
        ("VVv", add(), raft.CONF_CHANGE_ADD_LEARNER_NODE, 4),
        ("VVLL", add(), raft.CONF_CHANGE_ADD_LEARNER_NODE, 5),
        ("VL", promote(2), raft.CONF_CHANGE_ADD_NODE, 2),
        ("VVvL", promote(4), raft.CONF_CHANGE_ADD_NODE, 4),
        ("VV", remove(2), raft.CONF_CHANGE_REMOVE_NODE, 2),
        ("VVv", remove(3), raft.CONF_CHANGE_REMOVE_NODE, 3),
        ("VVV", remove(3, COMMIT_INDEX - 2), raft.CONF_CHANGE_REMOVE_NODE, 3),
        ("VVVV", remove(3, COMMIT_INDEX - 2), raft.CONF_CHANGE_REMOVE_NODE, 3),
        ("VVV", remove(1), raft.CONF_CHANGE_REMOVE_NODE, 1),
        ("Vl", remove(2), raft.CONF_CHANGE_REMOVE_NODE, 2),
    ],
)
def test_safe_change_is_accepted(states: str, change: Change, kind: int, node: int) -> None:
    conf_change = change(membership(states))
    assert (conf_change.type, conf_change.node) == (kind, node)
    if kind == raft.CONF_CHANGE_ADD_LEARNER_NODE:
        assert raft.member_info.from_xdr(conf_change.context) == raft.member_info(
            node, "new:1", NO_DIRECTORY_ID
        )
    elif kind == raft.CONF_CHANGE_ADD_NODE:  # a promotion must not reset what the leader knows
        assert raft.member_info.from_xdr(conf_change.context) == info(node)


@pytest.mark.parametrize(
    ("states", "change", "code", "message"),
    [
        ("VVV", add(2), kv.KV_INVALID, "node 2 is already a member"),
        ("VVV", add(0, "localhost:9003"), kv.KV_INVALID, "node 3 is already at localhost:9003"),
        ("Vvv", add(), kv.KV_NO_QUORUM, "node 2 at localhost:9002, node 3"),
        ("V" * raft.MEMBERS_MAX, add(), kv.KV_INVALID, "at most 64 members"),
        ("VVV", promote(2), kv.KV_INVALID, "is already a voter"),
        ("VVV", promote(9), kv.KV_INVALID, "node 9 is not a member"),
        ("Vl", promote(2), kv.KV_BUSY, "start it first (the leader cannot reach it: refused)"),
        ("Vd", promote(2), kv.KV_BUSY, "cannot reach node 2 at localhost:9002: refused"),
        (
            "Vs",
            promote(2),
            kv.KV_BUSY,
            f"lacks {MAX_MISSING_ENTRIES + 1} of {COMMIT_INDEX} entries",
        ),
        (
            "VVLs",
            add(),
            kv.KV_BUSY,
            f"node 4 has not caught up: it lacks {MAX_MISSING_ENTRIES + 1}",
        ),
        (
            "VlV",
            add(),
            kv.KV_BUSY,
            "node 2 at localhost:9002 has not connected yet: start it first",
        ),
        ("VlV", add(), kv.KV_BUSY, "remove it (kvctl member remove 2)"),
        ("V", remove(1), kv.KV_INVALID, "only voter"),
        ("VL", remove(1), kv.KV_INVALID, "only voter"),
        ("VVV", remove(9), kv.KV_INVALID, "node 9 is not a member"),
        # Two voters would remain, and both would be needed for a quorum.
        ("VVv", remove(2), kv.KV_NO_QUORUM, "needs 2 of 2 voters, but node 3"),
        ("Vv", remove(2), kv.KV_NO_QUORUM, "needs 2 of 2 voters"),
        ("VVV", remove(2, COMMIT_INDEX - 2), kv.KV_BUSY, "would depend on node 3"),
        ("VvVV", remove(3, COMMIT_INDEX - 2), kv.KV_BUSY, "would depend on node 4"),
        ("Vr", promote(2), kv.KV_BUSY, "is running, but the link to it is down: refused"),
    ],
)
def test_unsafe_change_is_rejected(states: str, change: Change, code: int, message: str) -> None:
    with pytest.raises(NodeError) as error:
        change(membership(states))
    assert error.value.code == code
    assert message in error.value.message
    assert error.value.executed == kv.KV_EXECUTED_NO


def test_node_ids_are_not_reused() -> None:
    views = (view(1, "V"),)
    membership = Membership(views, [info(1)], leader=1, commit_index=9, highest=5)
    assert membership.add(0, "new:1").node == 6
    with pytest.raises(NodeError, match="use 6"):
        membership.add(3, "new:1")
    with pytest.raises(NodeError, match="too high"):  # it would use up all ids
        membership.add(1 << 63, "new:1")


def test_second_change_is_rejected_as_busy() -> None:
    group, leader = Group.settled(3)
    group.propose_members(leader, member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 4))
    with pytest.raises(NodeError) as error:
        group.propose_members(leader, member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 5))
    assert error.value.code == kv.KV_BUSY
    assert error.value.retry_after_ms


@pytest.mark.parametrize(
    ("states", "requested", "successor"),
    [("VVV", 0, 2), ("VvV", 0, 3), ("VLV", 0, 3), ("VVV", 3, 3), ("VVV", 1, 1)],
)
def test_successor_is_the_best_voter(states: str, requested: int, successor: int) -> None:
    assert membership(states).successor(requested) == successor


@pytest.mark.parametrize(
    ("states", "requested", "code"),
    [
        ("V", 0, kv.KV_INVALID),
        ("VL", 0, kv.KV_INVALID),
        ("VL", 2, kv.KV_INVALID),
        ("V", 7, kv.KV_INVALID),
        ("Vv", 0, kv.KV_BUSY),  # the same request may succeed later
        ("Vv", 2, kv.KV_BUSY),
    ],
)
def test_impossible_successor_is_rejected(states: str, requested: int, code: int) -> None:
    with pytest.raises(NodeError) as error:
        membership(states).successor(requested)
    assert error.value.code == code


DIRECTORY_ID = bytes(range(16))
OTHER_DIRECTORY_ID = bytes(16 * [7])


def change(group: Group, conf_change: raft.conf_change) -> None:
    assert group.wait_for(group.propose_members(group.settle_among(), conf_change)) is None


def settled_group(*, logged_id: bytes = DIRECTORY_ID) -> tuple[Group, Member]:
    """Return a group of three, and its node 3. The log has `logged_id` as node 3's directory id."""
    group, leader = Group.settled(3, directory_id=DIRECTORY_ID)
    if leader.id == 3:
        leader.replica.transfer_leadership(1)
        group.wait_until(lambda: group[1].replica.raft.is_leader)
        group.settle()
    change(group, member_update_change(raft.member_info(3, "host3:9000", logged_id)))
    group.run(SECOND)
    return group, group[3]


@pytest.mark.parametrize(
    ("ahead", "reported", "logged_id", "removed"),
    [
        (1, members(1, 2), DIRECTORY_ID, True),
        (1, members(1, 2, learners=(4,)), DIRECTORY_ID, True),
        # The reported membership is no newer than this node's own.
        (0, members(1, 2), DIRECTORY_ID, False),
        (-2, members(1, 2), DIRECTORY_ID, False),
        # The node is still a member, in one role or another.
        (1, members(1, 2, 3), DIRECTORY_ID, False),
        (1, members(1, 2, learners=(3,)), DIRECTORY_ID, False),
        # The log links this node id to another directory, or to none.
        (1, members(1, 2), OTHER_DIRECTORY_ID, False),
        (1, members(1, 2), bytes(16), False),
    ],
)
def test_only_a_newer_membership_removes_the_node(
    ahead: int, reported: raft.conf_state, logged_id: bytes, *, removed: bool
) -> None:
    _, node = settled_group(logged_id=logged_id)
    index = node.replica.state_machine.applied_index
    node.replica.local_membership.compare(raft.membership(index + ahead, reported, ()))
    assert node.replica.local_membership.removed is removed
    assert node.failure_reason == (REMOVED_REASON if removed else "")


@pytest.mark.parametrize("highest", [3, 4, 5])
def test_new_node_is_removed_only_by_members_that_know_its_id(highest: int) -> None:
    group, _ = settled_group()
    new_node = group.add(4, directory_id=DIRECTORY_ID)
    new_node.start()
    infos = snapshot_members({node: info(node) for node in (1, 2, 3)}, highest)
    new_node.replica.local_membership.compare(raft.membership(100, members(1, 2, 3), infos))
    assert new_node.replica.local_membership.removed is (highest >= 4)


def test_removed_node_stays_until_the_leader_confirms() -> None:
    group, node = settled_group()
    leader = group.settle()
    (follower,) = (other for other in group.followers() if other is not node)
    membership = node.replica.local_membership
    responses = group.propose_members(leader, member_change(raft.CONF_CHANGE_REMOVE_NODE, 3))
    group.wait_until(lambda: 3 not in leader.replica.state_machine.members)
    group.hold_disks(follower)
    group.run(SECOND // 2)
    assert membership.is_in_doubt
    for other in leader, follower:
        membership.compare(other.replica.local_membership.describe())
    assert not responses
    assert not membership.removed
    group.release_disks()
    assert group.wait_for(responses) is None
    membership.compare(leader.replica.local_membership.describe())
    assert node.failure_reason == REMOVED_REASON


@pytest.mark.parametrize("is_disk_hung", [False, True])
def test_outcome_of_unconfirmed_change_is_unknown(*, is_disk_hung: bool) -> None:
    group, node = settled_group()
    leader = group.settle()
    (follower,) = (other for other in group.followers() if other is not node)
    responses = group.propose_members(leader, member_change(raft.CONF_CHANGE_REMOVE_NODE, 3))
    group.wait_until(lambda: 3 not in leader.replica.state_machine.members)
    if is_disk_hung:
        group.hold_disks(follower)
    else:
        group.cut_off(follower.id)
    assert group.wait_for(responses).executed == kv.KV_EXECUTED_UNKNOWN
    group.release_disks()
    group.heal()
    group.run(5 * SECOND)
    assert group.settle_among().replica.proposals.is_membership_confirmed()


def test_change_does_not_wait_for_a_node_that_is_down() -> None:
    group, leader = Group.settled(5)
    down, removed, *_ = group.followers()
    down.crash()
    start = group.now
    change(group, member_change(raft.CONF_CHANGE_REMOVE_NODE, removed.id))
    assert group.now - start < SECOND // 10
    assert removed.id not in leader.replica.state_machine.members


@pytest.mark.parametrize(("term", "index", "lacks"), [(0, 0, False), (1, 0, True), (0, 1, True)])
def test_node_with_truncated_log_stops(term: int, index: int, *, lacks: bool) -> None:
    """Tell the node that its log once had `term` more terms and `index` more entries."""
    _, node = settled_group()
    state = state_of(node.replica.raft)
    node.replica.check_log(state.term + term, state.log.last_index + index)
    assert ("kvctl member remove 3" in node.failure_reason) is lacks
