"""Durable writes: a change is acknowledged only when it can no longer be lost.

Retrying a change adds no log entry, whether the original is still in flight or already applied.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.results import Commit, ReadIndexResult
from kvstore.kvd.mvcc.command_results import POLICY_CHANGED, ErrorResult, PutDone
from kvstore.kvd.mvcc.keyspace import Keyspace, newest_of
from kvstore.kvd.mvcc.log_commands import decode, replace_policy
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.messages import Message
from tests.kvstore.changes import as_command, prefix, put_op, range_op, txn, watch_args
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, Group, Member, delete, put
from tests.kvstore.kvd.raft.internals import state_of
from tests.kvstore.kvd.records import member_change
from tests.simulation.invariants import broken_invariants

pytestmark = pytest.mark.core


def value(group: Group, node: int, key: bytes) -> bytes | None:
    item = group[node].replica.state_machine.get(b"", key, revision=0)
    return None if item is None else item.value


def test_wait_all_waits_for_reachable_members() -> None:
    group, leader = Group.settled(3)
    slow, quick = group.followers()
    slow.sync_factor = 200
    on_all_members = group.propose(leader, put(b"a"), wait=kv.KV_WAIT_ALL)
    on_quorum = group.propose(leader, put(b"b"))
    assert group.wait_for(on_quorum).durable_nodes == 2
    assert not on_all_members
    assert group.wait_for(on_all_members).durable_nodes == 3
    # The leader stops waiting for a member that has been silent for an election timeout.
    slow.crash()
    start = group.now
    assert group.change(leader, put(b"c"), wait=kv.KV_WAIT_ALL).durable_nodes == 2
    assert group.now - start < 1.2 * SECOND
    start = group.now
    assert group.change(leader, put(b"d"), wait=kv.KV_WAIT_ALL).durable_nodes == 2
    assert group.now - start < 20 * MS
    # If a member is alive but its disk is stalled, the leader waits for it until the deadline.
    quick.disk.held = True
    slow.start()
    slow.sync_factor = 1
    group.run(2 * SECOND)
    start = group.now
    responses = group.propose(leader, put(b"e"), seconds=2, wait=kv.KV_WAIT_ALL)
    assert group.wait_for(responses).durable_nodes == 2
    assert SECOND < group.now - start < 2 * SECOND


def test_follower_returns_the_leaders_address() -> None:
    group, leader = Group.settled(3)
    (error,) = group.propose(group.followers()[0], put(b"k"))
    assert (error.code, error.executed) == (kv.KV_NOT_LEADER, kv.KV_EXECUTED_NO)
    assert error.leader_address == f"host{leader.id}:9000"


def test_change_waits_for_a_new_leader() -> None:
    group, leader = Group.settled(3)
    follower, other = group.followers()
    leader.crash()
    group.wait_until(lambda: not follower.replica.raft.leader)
    responses = group.propose(follower, put(b"k"))
    response = group.wait_for(responses)
    if follower.replica.raft.is_leader:
        assert isinstance(response, Commit)
    else:
        assert response.code == kv.KV_NOT_LEADER
        assert response.leader_address == f"host{other.id}:9000"


def test_no_quorum_error_names_missing_members() -> None:
    group, leader = Group.settled(3)
    missing = group.followers()
    for member in missing:
        member.crash()
    in_log = group.propose(leader, put(b"k"), seconds=3)
    error = group.wait_for(in_log)
    assert (error.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_UNKNOWN)
    assert {node.address for node in error.unreachable} == {
        f"host{member.id}:9000" for member in missing
    }
    error = group.change(leader, put(b"k"), seconds=1)
    assert (error.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO)
    assert error.message.startswith("no quorum; ")
    assert {node.id for node in error.unreachable} == {member.id for member in missing}
    for member in missing:
        member.start()
    group.settle()
    assert isinstance(group.change(group.settle(), put(b"k")), Commit)


def test_overwritten_change_is_rejected_as_not_executed() -> None:
    group, old = Group.settled(3)
    group.cut_off(old.id)
    lost_change = group.propose(old, put(b"lost"), seconds=20)
    new = group.wait_for_successor(old)
    assert isinstance(group.change(new, put(b"kept")), Commit)
    assert not lost_change
    group.heal()
    error = group.wait_for(lost_change)
    assert (error.code, error.executed) == (kv.KV_NOT_LEADER, kv.KV_EXECUTED_NO)
    assert error.leader_address == f"host{new.id}:9000"
    group.run(SECOND)
    assert [value(group, node, b"lost") for node in group.nodes] == [None] * 3
    assert [value(group, node, b"kept") for node in group.nodes] == [b"value"] * 3


def test_overwritten_change_may_be_committed_by_another_leader() -> None:
    """Replay figure 8 of the Raft paper: only a committed entry rules out another at its index."""
    group, old = Group.settled(5)
    follower = group.followers()[0]
    group.cut_off(old.id, follower.id)
    group.propose(old, put(b"first"))
    responses = group.propose(old, put(b"k"))
    group.run(100 * MS)

    def send(node: Member, to: int, messages: Sequence[Message]) -> None:
        if to == old.id or not node.is_leader:  # from now on, leaders reach only the old one
            group.send(node, to, messages)

    group.network.send = send  # type: ignore[method-assign]
    successor = group.wait_for_successor(old)
    group.heal()
    group.cut_off(follower.id)
    group.wait_until(lambda: old.replica.raft.leader == successor.id)
    group.run(100 * MS)
    successor.crash()
    group.wait_until(lambda: old.is_leader)
    group.propose(old, put(b"other"))
    group.run(100 * MS)
    (error,) = responses
    old.crash()
    group.network.send = group.send  # type: ignore[method-assign]
    group.heal()
    assert group.settle().get(b"k") is not None
    assert error.executed == kv.KV_EXECUTED_UNKNOWN


def test_disk_failure_stops_the_node() -> None:
    group, leader = Group.settled(3)
    leader.fail_next_sync = True
    in_log = group.propose(leader, put(b"k"))
    error = group.wait_for(in_log)
    assert (error.code, error.executed) == (kv.KV_FAILED, kv.KV_EXECUTED_UNKNOWN)
    assert "the disk has failed" in leader.failure_reason
    (error,) = group.propose(leader, put(b"k"))
    assert (error.code, error.executed) == (kv.KV_FAILED, kv.KV_EXECUTED_NO)
    sent = len([m for m in group.sent if m.from_ == leader.id])
    group.run(5 * SECOND)
    assert len([m for m in group.sent if m.from_ == leader.id]) == sent
    assert group.leader() is not None


def test_new_member_catches_up_and_counts() -> None:
    group, leader = Group.settled(1)
    for number in range(50):
        group.change(leader, put(b"%d" % number))
    group.add(2).start()
    info = raft.member_info(2, "host2:9000", bytes(raft.DIRECTORY_ID_SIZE))
    change = member_change(raft.CONF_CHANGE_ADD_NODE, 2, info.to_xdr())
    responses = group.propose_members(leader, change)
    with pytest.raises(NodeError) as error:
        group.propose_members(leader, change)
    assert error.value.code == kv.KV_BUSY
    assert group.wait_for(responses) is None
    commit = group.change(leader, put(b"k"), wait=kv.KV_WAIT_ALL)
    assert commit.durable_nodes == 2
    group.run(SECOND)
    assert value(group, 2, b"49") == b"value"
    _, new_member = leader.replica.cluster_view.members()
    assert (new_member.id, new_member.address) == (2, "host2:9000")
    assert new_member.reachable


def test_change_under_stale_policy_can_be_retried() -> None:
    group, leader = Group.settled(3)
    change = commands.command_change_COMMAND_PUT(put_op(b"k"))
    session = {"session": 7, "sequence": 1}
    leader.disk.held = True  # so that both are in the log before the policy takes effect
    policy_response = group.propose(leader, replace_policy("rules", replaces=0))
    change_response = group.propose(leader, as_command(change, **session, policy=0))
    leader.disk.held = False
    revision = group.wait_for(policy_response).result.revision
    assert group.wait_for(change_response).result == POLICY_CHANGED
    group.run(SECOND)
    assert {value(group, node, b"k") for node in group.nodes} == {None}
    allowed = as_command(change, **session, policy=revision)
    assert group.change(leader, allowed).result == PutDone(revision + 1, None)
    unconditional = as_command(change)
    assert group.change(leader, unconditional).result == PutDone(revision + 2, None)


def test_policy_is_restored_from_a_snapshot() -> None:
    group, leader = Group.settled(3)
    lagging, _ = group.followers()
    lagging.crash()
    assert group.change(leader, replace_policy("first", replaces=0)).result.succeeded
    assert not group.change(leader, replace_policy("lost", replaces=0)).result.succeeded
    point = leader.compact()
    lagging.start()
    policies: list[tuple[int, bytes]] = []
    lagging.replica.watch_policy(lambda item: policies.append((item.mod_revision, item.value)))
    group.wait_until(lambda: lagging.replica.state_machine.applied_index >= point.index)
    assert lagging.disk.image.first_index() > point.index
    assert policies == [(2, b"first")]
    group.change(leader, replace_policy("second", replaces=2))
    group.wait_until(lambda: len(policies) > 1)
    assert policies[1:] == [(3, b"second")]


def test_reads_wait_while_a_snapshot_is_loaded() -> None:
    group = Group(3)
    leader = group.settle()
    lagging, other = group.followers()
    lagging.crash()
    for number in range(50):
        group.wait_for(group.propose(leader, put(b"%d" % number)))
    leader.compact()
    loading: list[Any] = []
    load, lagging.snapshots.load = (
        lagging.snapshots.load,
        lambda *arguments: loading.append(arguments),
    )
    lagging.start()
    group.wait_until(lambda: loading)
    other.crash()
    assert isinstance(group.wait_for(group.propose(leader, put(b"more"))), Commit)
    levels = (kv.KV_LINEARIZABLE, kv.KV_LEASE, kv.KV_SERIALIZABLE)
    reads = [group.read(lagging, level) for level in levels]
    group.run(SECOND)
    assert reads == [[], [], []]
    load(*loading[0])
    for read in reads:
        assert isinstance(group.wait_for(read), ReadIndexResult)
    assert value(group, lagging.id, b"more") == b"value"


def test_snapshot_that_loads_after_a_newer_one_is_ignored() -> None:
    group, leader = Group.settled(3)
    lagging, loading = group.followers()[0], list[Any]()
    load, lagging.snapshots.load = lagging.snapshots.load, lambda *call: loading.append(call)
    for count, text in enumerate((b"old", b"new"), 1):
        group.cut_off(lagging.id)
        for _ in range(50):
            group.change(leader, put(b"k", text))
        leader.compact()
        group.heal()
        group.wait_until(lambda count=count: len(loading) == count)
        group.run(100 * MS)
    (old_point, on_old_loaded), newer = loading
    old_state = StateMachine.restore([lagging.disk.contents[old_point.index]])
    load(*newer)
    group.run(SECOND)
    on_old_loaded(old_state)
    assert (lagging.failure_reason, value(group, lagging.id, b"k")) == ("", b"new")


def test_queued_change_of_disconnected_caller_is_dropped() -> None:
    group, leader = Group.settled(3)
    leader.replica.proposals.enqueue(put(b"abandoned"), group.now + SECOND, pytest.fail).cancel()
    assert group.change(leader, put(b"k")).result == PutDone(2, None)
    assert leader.find(b"abandoned") is None


def test_rounds_do_not_nest() -> None:
    group, leader = Group.settled(3)
    replica, last_index = leader.replica, leader.core.last_index

    def propose() -> None:
        group.propose(leader, put(b"k"))
        replica.run()
        assert leader.core.last_index == last_index

    replica.run(propose)
    assert not leader.failure_reason
    assert leader.core.last_index > last_index


def test_log_size_is_limited_while_applying_slowly() -> None:
    """Throttle a member to applying 50 changes a second while the leader commits hundreds."""
    limits = dict.fromkeys(("max_applying_bytes", "max_message_size", "max_inflight_bytes"), 10_000)
    group, leader = Group.settled(3, max_log_bytes=50_000, apply_slice_ns=0, **limits)
    slow, _ = group.followers()
    slow.call_soon = lambda callback: slow.later(20 * MS, callback)
    max_size = 0
    for number in range(1000):
        group.change(leader, put(b"%d" % number, bytes(1000)))
        slow.compact()
        log = state_of(slow.core).log
        max_size = max(max_size, log.size_in_memory())
    assert 50_000 < max_size < 80_000
    assert slow.replica.raft.leader == leader.id
    del slow.call_soon
    group.wait_until(lambda: value(group, slow.id, b"999"))


def test_entries_are_sent_to_a_majority_first(monkeypatch: pytest.MonkeyPatch) -> None:
    group, leader = Group.settled(5)
    group.change(leader, put(b"k"))  # the first write of a term may go to all followers at once
    group.run(SECOND)
    sent: dict[int, int] = {}
    send = group.network.send

    def record_send(member: Member, to: int, messages: Sequence[Message]) -> None:
        if any(isinstance(message, raft.append) and message.entries for message in messages):
            sent.setdefault(to, group.now - start)
        send(member, to, messages)

    monkeypatch.setattr(group.network, "send", record_send)
    start = group.now
    responses = group.propose(leader, put(b"k"))
    group.run(0)  # process due events without advancing the clock
    first = set(sent)
    assert len(first) == 2
    assert group.wait_for(responses).durable_nodes == 3
    group.run(10 * MS)
    assert len(sent) == 4
    assert all((delay == 0) == (node in first) for node, delay in sent.items())

    # The nearest members may be down. Then the others must complete the majority just as quickly.
    for node in first:
        group[node].crash()
    start = group.now
    assert group.change(leader, put(b"k")).durable_nodes == 3
    assert group.now - start < 20 * MS


@pytest.mark.parametrize("seed", range(5))
def test_single_change_reaches_all_members_at_once(seed: int) -> None:
    group, leader = Group.settled(3, seed=seed)
    for _ in range(5):
        group.run(100 * MS)
        group.change(leader, put(b"k"))
        group.run(2 * MS)  # time for one message and one disk write
        revisions = {member.replica.state_machine.revision for member in group.nodes.values()}
        assert revisions == {leader.replica.state_machine.revision}


def test_consecutive_changes_are_sent_in_batches() -> None:
    """Watch on both followers, so that only the leader defers work (here by up to 10 ms)."""
    group, leader = Group.settled(3)
    committed_at: dict[int, int] = {}
    delays: list[int] = []

    def watch(member: Member, result: Any = None) -> None:
        revision = member.replica.state_machine.revision
        if result is not None:
            delays.append(group.now - committed_at.get(revision, group.now))
        position = kv.kv_watch_position(revision + 1, offset=0)
        member.replica.start_watch(watch_args(), position, partial(watch, member))

    for member in group.followers():
        watch(member)
    group.sent.clear()
    for _ in range(200):
        committed_at[group.change(leader, put(b"k")).result.revision] = group.now
    appends = sum(isinstance(message, raft.append) for message in group.sent)
    group.run(50 * MS)
    assert len(delays) > 50
    # The leader defers a change for up to 10 ms. Each message and each write adds about 1 ms.
    assert max(delays) <= 14 * MS
    assert 200 < appends < 500


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("departure", ["removal", "transfer", "transfer during a change"])
def test_departing_leader_sends_the_commit_index_first(seed: int, departure: str) -> None:
    group, leader = Group.settled(3, seed=seed)
    group.run(SECOND)
    followers = group.followers()
    successor = followers[0]
    if departure == "removal":
        group.propose_members(leader, member_change(raft.CONF_CHANGE_REMOVE_NODE, leader.id))
        group.propose(leader, put(b"k"))
    else:
        responses = group.propose(leader, put(b"k"))
        group.run(0)
        if departure == "transfer":
            group.wait_for(responses)
        leader.replica.transfer_leadership(successor.id)
    group.wait_until(lambda: not leader.is_leader or successor.term > leader.term)
    committed = leader.core.commit_index
    group.run(MS)  # too short for an election
    assert group.leader() in {None, leader}
    assert [follower.core.commit_index for follower in followers] == [committed] * 2


@pytest.mark.parametrize("seed", range(5))
def test_leadership_transfer_after_membership_change(seed: int) -> None:
    group, leader = Group.settled(3, seed=seed)
    successor, _ = group.followers()
    added = member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 4)
    assert group.wait_for(group.propose_members(leader, added)) is None
    leader.replica.transfer_leadership(successor.id)
    group.run(10 * MS)
    assert successor.is_leader


def test_isolated_learner_notices_that_it_has_no_leader() -> None:
    group, leader = Group.settled(3)
    added = member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 4)
    assert group.wait_for(group.propose_members(leader, added)) is None
    learner = group.add(4)
    learner.start(fresh=True)
    group.run(5 * SECOND)
    assert learner.replica.raft.leader == leader.id
    group.cut_off(learner.id)
    group.run(4 * SECOND)
    assert learner.replica.cluster_view.is_leaderless(learner.clock.now())
    group.heal()
    group.run(SECOND)
    assert learner.replica.raft.leader == leader.id


def test_isolated_leader_rejects_changes_before_their_deadline() -> None:
    """Check that a node fails fast, before the deadline, once no leader can be elected."""
    group, old = Group.settled(3)
    group.cut_off(old.id)
    start = group.now
    in_log = group.propose(old, put(b"in the log"), seconds=60)
    error = group.wait_for(in_log)
    assert (error.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_UNKNOWN)
    assert 4 * SECOND < group.now - start < 6 * SECOND
    rejected_at = group.now
    error = group.change(old, put(b"k"), seconds=60)
    assert (error.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO)
    assert len(error.unreachable) == 2
    assert error.retry_after_ms
    assert group.now == rejected_at
    group.heal()
    assert isinstance(group.change(group.settle(), put(b"k")), Commit)


def test_change_waits_longer_while_an_election_is_possible() -> None:
    """Drop all votes. The members keep retrying the election, so the change keeps waiting."""
    group, leader = Group.settled(3)
    follower, other = group.followers()
    leader.crash()
    group.wait_until(lambda: not follower.replica.raft.leader)
    start = group.now
    for member, peer in ((follower, other), (other, follower)):
        # Members still hear from each other when there is no leader.
        member.last_active = lambda node, peer_id=peer.id: group.now if node == peer_id else None
        step = member.replica.step
        member.replica.step = lambda message, step=step: (
            isinstance(message, raft.vote_reply) or step(message)
        )
    responses = group.propose(follower, put(b"k"), seconds=60)
    group.run(2 * SECOND)
    assert not responses
    error = group.wait_for(responses)
    assert (error.code, error.executed) == (kv.KV_NO_QUORUM, kv.KV_EXECUTED_NO)
    assert group.now - start < 4 * SECOND


def test_new_voters_do_not_count_for_earlier_changes() -> None:
    """Check that a former leader counts only the nodes that were needed to commit the change."""
    group, leader = Group.settled(3)
    silent, successor = group.followers()
    group.cut_off(silent.id)
    responses = group.propose(leader, put(b"k"), wait=kv.KV_WAIT_ALL)
    group.run(50 * MS)
    change = raft.conf_change(raft.CONF_CHANGE_ADD_NODE, 4, b"")
    leader.replica.proposals.propose_conf_change(change, group.now + SECOND, lambda _error: None)
    group.run(50 * MS)
    assert not responses
    leader.replica.transfer_leadership(successor.id)
    group.wait_until(lambda: not leader.replica.raft.is_leader)
    assert group.wait_for(responses).durable_nodes == 2


def test_compacted_versions_are_removed_before_a_past_read(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that compacted versions are removed first, in time slices, so no scan visits them."""
    keys = 3000
    group, leader = Group.settled(1, apply_slice_ns=MS)
    for make_command in (put, delete):
        for number in range(keys):
            group.propose(leader, make_command(b"dead/%d" % number))
        group.wait_until(lambda: leader.replica.proposals.is_idle)
    state_machine = leader.replica.state_machine
    assert isinstance(state_machine, StateMachine)
    state_machine.store.compact(state_machine.revision)
    index = state_machine.store.space(b"")
    scanned_keys: list[bytes] = []
    turns: list[int] = []
    scan, after = Keyspace.scan, group.events.after

    def record_scan(space: Keyspace, *span: Any, **options: Any) -> Iterator[Any]:
        for versions in scan(space, *span, **options):
            scanned_keys.append(newest_of(versions).key)
            yield versions

    def advance_clock() -> int:  # each call takes a quarter of a slice
        group.events.now += MS // 4
        return group.now

    def record_turn(delay: int, *callback: Any) -> None:
        if not delay:
            turns.append(len(index.history))
        after(delay, *callback)

    monkeypatch.setattr(Keyspace, "scan", record_scan)
    monkeypatch.setattr(leader.clock, "now", advance_clock)
    monkeypatch.setattr(group.events, "after", record_turn)
    read_past = range_op(prefix(b"dead/"), revision=state_machine.revision)
    responses = group.propose(leader, as_command(txn(put_op(b"alive"), read_past)))
    assert isinstance(group.wait_for(responses), Commit)
    # Only the version of the newest revision remains, because it is still readable.
    assert len(scanned_keys) <= 1
    assert len(set(turns)) > 2, "all versions were removed in a single turn"
    assert not list(broken_invariants(leader.replica))


def session_put(sequence: int, value: bytes = b"v", *, opened: int = 1) -> commands.command:
    return as_command(put(b"k", value).change, session=5, session_opened=opened, sequence=sequence)


def count_client_changes(leader: Member) -> int:
    """Count the committed changes that came from client sessions."""
    decoded = [
        decode(entry) for entry in leader.committed_entries if entry.type == raft.ENTRY_NORMAL
    ]
    return sum(command is not None and command.origin.session != 0 for command in decoded)


def test_retry_of_in_flight_change_is_not_proposed_again() -> None:
    group, leader = Group.settled(3)
    before = count_client_changes(leader)
    group.hold_disks(*group.followers())
    responses = [group.propose(leader, session_put(1))]
    for _ in range(5):
        group.run(300 * MS)
        # Although this command differs, the log keeps the first one with the same sequence number.
        responses.append(group.propose(leader, session_put(1, b"other")))
    group.run(300 * MS)
    assert not any(responses)
    group.release_disks()
    assert [group.wait_for(response).result for response in responses] == [PutDone(2, None)] * 6
    assert count_client_changes(leader) == before + 1
    group.run(SECOND)
    for member in group.nodes.values():
        item = member.replica.state_machine.get(b"", b"k", revision=0)
        assert (item.value, item.key_version) == (b"v", 1)


def test_rejected_change_with_a_retry_is_never_proposed() -> None:
    """Transfers keep both requests in the queue, until the lack of a quorum rejects them."""
    group, leader = Group.settled(3)
    successor, other = group.followers()
    group.cut_off(leader.id)
    other.crash()
    group.propose(leader, put(b"other"))  # so that only this node can win an election
    group.run(10 * MS)
    leader.replica.transfer_leadership(successor.id)
    responses = [group.propose(leader, session_put(1), seconds=60) for _ in range(2)]
    while leader.is_leader:  # each transfer replaces the last one before that times out
        for follower in (other, successor):
            leader.replica.transfer_leadership(follower.id)
        group.run(100 * MS)
    assert [group.wait_for(response).executed for response in responses] == [kv.KV_EXECUTED_NO] * 2
    group.heal()
    assert group.settle() is leader
    group.run(SECOND)
    assert leader.find(b"k") is None


def test_repeated_changes_in_a_batch_are_proposed_once() -> None:
    group, leader = Group.settled(3)
    before = count_client_changes(leader)
    leader.disk.held = True  # let the entries pile up
    responses = [group.propose(leader, session_put(n // 2, b"%d" % n)) for n in range(2, 8)]
    group.run(100 * MS)
    leader.disk.held = False
    results = [group.wait_for(response).result for response in responses]
    assert results == [PutDone(n, None) for n in (2, 2, 3, 3, 4, 4)]
    assert count_client_changes(leader) == before + 3


def test_new_leader_reports_a_majority_for_a_repeated_change() -> None:
    group, old = Group.settled(3)
    first = group.change(old, session_put(1))
    group.run(500 * MS)
    old.crash()
    group.wait_until(lambda: not all(node.replica.raft.leader for node in group.followers()))
    candidate = next(node for node in group.followers() if not node.replica.raft.leader)
    repeated = group.change(candidate, session_put(1))
    assert (repeated.result, repeated.durable_nodes) == (first.result, 2)


def test_repeated_change_counts_its_copy_on_a_removed_member() -> None:
    group, leader = Group.settled(3)
    behind, removed = group.followers()
    behind.disk.held = True
    first = group.change(leader, session_put(1))
    group.propose_members(leader, member_change(raft.CONF_CHANGE_REMOVE_NODE, removed.id))
    group.wait_until(lambda: removed.id not in leader.members.voters)
    repeated = group.change(leader, session_put(1))
    assert (repeated.result, repeated.durable_nodes) == (first.result, 2)


def test_deposed_leader_reports_the_quorum_of_a_received_snapshot() -> None:
    group, old = Group.settled(5)
    node, _, *removed = group.followers()
    node.crash()
    for member in removed:
        change = member_change(raft.CONF_CHANGE_REMOVE_NODE, member.id)
        assert group.wait_for(group.propose_members(old, change)) is None
        member.crash()
    old.compact()
    node.start()
    group.run(2 * SECOND)
    old.replica.transfer_leadership(node.id)
    group.run(SECOND)
    old.crash()
    group.lose(lambda _, to: to == node.id)
    responses = group.propose(node, put(b"k"))
    group.wait_until(lambda: not node.is_leader)
    node.is_ticking = False  # so that the other node is elected
    group.heal()
    assert group.wait_for(responses).durable_nodes == 2


@pytest.mark.parametrize("wait", [kv.KV_WAIT_QUORUM, kv.KV_WAIT_ALL])
def test_repeated_applied_change_needs_no_log_entry(wait: int) -> None:
    group, leader = Group.settled(3)
    first = group.change(leader, session_put(1))
    group.run(SECOND)
    before = count_client_changes(leader)
    repeated = group.change(leader, session_put(1), wait=wait)
    assert (repeated.result, repeated.durable_nodes) == (first.result, 3)
    # A change that can never succeed is rejected without a log entry.
    unknown = as_command(put(b"k").change, session=6, session_opened=0, sequence=1)
    rejected = group.change(leader, unknown).result
    assert isinstance(rejected, ErrorResult)
    assert rejected.code == kv.KV_SESSION_UNKNOWN
    assert count_client_changes(leader) == before


@pytest.mark.parametrize("is_applying", [True, False])
def test_cache_hides_a_key_before_its_commit_is_revealed(
    monkeypatch: pytest.MonkeyPatch, *, is_applying: bool
) -> None:
    group, leader = Group.settled(3)
    group.change(leader, put(b"k", b"old"))
    reader = leader.reader()
    for _ in range(5):
        leader.get(b"k")
        reader.read_under_lease(b"k")
        group.run(100 * MS)
    assert reader.read_under_lease(b"k") is not None
    if not is_applying:
        monkeypatch.setattr(leader.core, "can_apply", lambda: False)
    group.hold_disks(*group.followers())
    group.propose(leader, put(b"k", b"new"))
    group.run(MS)
    index, hits = leader.core.last_index, []

    def read_and_send(member: Member, to: int, messages: Sequence[Message]) -> None:
        if member is leader and any(getattr(sent, "commit", 0) >= index for sent in messages):
            hits.append(reader.read_under_lease(b"k"))
        group.send(member, to, messages)

    monkeypatch.setattr(group.network, "send", read_and_send)
    # While a membership change is pending, the leader announces each commit in the same output.
    group.propose_members(leader, member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 4))
    group.add(4)
    group.release_disks()
    group.wait_until(lambda: hits)
    assert hits[0] is None


def test_unreadable_entry_may_touch_any_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """The cache must hide all keys until applying the entry stops the node."""
    group, leader = Group.settled(1)
    monkeypatch.setattr(leader.core, "can_apply", lambda: False)
    leader.replica.run(partial(leader.core.propose, [b"junk"], 1))
    group.run(100 * MS)
    index = leader.core.commit_index
    assert list(leader.replica.proposals.touched_keys(index, index)) == [(index, b"", None)]


def test_deposed_leader_hides_the_keys_of_entries_that_replace_its_own() -> None:
    group, old = Group.settled(3)
    group.change(old, put(b"hot", b"old"))
    reader = old.reader()

    def read_until_hot() -> bytes | None:
        for _ in range(5):
            old.get(b"hot")
            hit = reader.read_under_lease(b"hot")
            group.run(100 * MS)
        return hit.item.value if hit and hit.item else None

    assert read_until_hot() == b"old"
    group.cut_off(old.id)
    for _ in range(5):  # one of these gets the same index as the successor's write
        group.propose(old, put(b"other"), seconds=20)
    successor = group.wait_for_successor(old)
    group.change(successor, put(b"hot", b"new"))
    group.heal()
    group.run(2 * SECOND)
    successor.replica.transfer_leadership(old.id)
    group.run(SECOND)
    assert old.is_leader
    assert read_until_hot() == b"new"
