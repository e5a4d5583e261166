"""Automatic maintenance in a group of replicas, with simulated time."""

import dataclasses
from collections.abc import Callable, Iterator

import pytest
from msgspec.structs import force_setattr

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica import maintenance
from kvstore.kvd.engine.cluster.replica.compaction import Retention
from kvstore.kvd.engine.cluster.replica.corruption import SLICE_NS, ContentHasher, CorruptionReport
from kvstore.kvd.engine.cluster.replica.interfaces import HashedRange
from kvstore.kvd.engine.cluster.replica.maintenance import (
    CONFIRM_NS,
    STALL_NS,
    TRANSFER_NS,
    Maintenance,
    MaintenanceOptions,
    next_feature_level,
)
from kvstore.kvd.engine.cluster.replica.membership import transfer_candidates
from kvstore.kvd.engine.errors import no_space_error
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX, KINDS
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore import changes
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, TICK, Group, Member, put
from tests.simulation.nodes import persisted_commit_index

SLOW_SYNC = 2500 * MS


class MaintainedGroup(Group):
    """Members with maintenance.

    `full`, `slow`, `hung` and `damaged` hold the nodes with each kind of disk problem. `away` holds
    the unreachable nodes.
    """

    def __init__(self, retention: Retention | None = None, *, seed: int = 1, size: int = 3) -> None:
        super().__init__(size, seed=seed)
        self.retention = retention or Retention()
        self.away: set[int] = set()
        self.full: dict[int, str] = {}
        self.slow: dict[int, str] = {}
        self.hung: dict[int, str] = {}
        self.damaged: set[int] = set()
        self.max_history: dict[int, int] = {}
        self.duplicates: dict[int, str] = {}
        self.mismatches: dict[int, str] = {}
        self.conflicts: dict[int, str] = {}
        self.maintenance: dict[int, Maintenance] = {}
        for node in self.nodes:
            self.start_maintenance(node)
        self.events.after(TICK, self._tick)

    def start_maintenance(self, node: int) -> None:
        options = MaintenanceOptions(
            node_id=node, retention=self.retention, hash_check_ns=10 * SECOND
        )
        member = self[node]
        self.maintenance[node] = Maintenance(
            options,
            member.clock,
            member.replica,
            FakeOtherMembers(self, node),
            lambda: self.full.get(node, ""),
            lambda: self.hung.get(node) or self.slow.get(node, ""),
            lambda: node in self.hung,
            lambda: node in self.damaged,
            lambda: self.max_history.get(node, 1 << 30),
        )

    def _tick(self) -> None:
        self.events.after(TICK, self._tick)
        for node, member in self.nodes.items():
            if member.up:
                self.maintenance[node].tick()

    def alarms(self) -> list[set[tuple[int, int]]]:
        return [
            {(alarm.kind, alarm.node_id) for alarm in state_machine(member).alarms}
            for member in self.nodes.values()
        ]


class FakeOtherMembers:
    def __init__(self, group: MaintainedGroup, node: int) -> None:
        self._group = group
        self._node = node

    def feature_level(self, node: int) -> int | None:
        return None if node in self._group.away else StateMachine.feature_level_max

    def commit_index(self) -> int:
        return persisted_commit_index(self._group.nodes.values())

    def duplicate_members(self) -> dict[int, str]:
        return self._group.duplicates

    def cluster_id_mismatches(self) -> dict[int, str]:
        return self._group.mismatches

    def diverged_members(self) -> dict[int, str]:
        return self._group.conflicts

    def check(
        self,
        to: int,
        hashed_range: HashedRange,
        callback: Callable[[raft.health_report | None], None],
    ) -> None:
        group = self._group

        def deliver() -> None:
            is_away = to in group.away or not group.nodes[to].up
            report = None if is_away else group.maintenance[to].health_check(hashed_range)
            group.events.after(MS, lambda: callback(report))

        group.events.after(MS, deliver)


def state_machine(member: Member) -> StateMachine:
    return member.replica.state_machine


def levels(group: Group) -> list[int]:
    return [state_machine(member).feature_level for member in group.nodes.values()]


def test_feature_level_rises_once_all_members_support_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StateMachine, "feature_level_max", 2)
    group = MaintainedGroup()
    group.settle()
    group.away = {1, 2, 3}
    group.run(5 * SECOND)
    assert levels(group) == [1, 1, 1]
    group.away = set()
    group.run(5 * SECOND)
    assert levels(group) == [2, 2, 2]
    indices = [state_machine(member).applied_index for member in group.nodes.values()]
    group.run(60 * SECOND)
    # The leader proposes the level only once.
    assert [state_machine(m).applied_index for m in group.nodes.values()] == indices


@pytest.mark.deep
def test_only_a_differing_member_raises_an_alarm() -> None:
    group, leader = MaintainedGroup.settled()
    for number in range(50):
        group.change(leader, put(b"%d" % number))
    group.run(60 * SECOND)
    assert group.alarms() == [set(), set(), set()]
    broken = group.followers()[0]
    store = state_machine(broken).store
    item = store.get(b"", b"7", revision=0)
    assert item is not None
    force_setattr(item, "value", b"valu\x00")  # simulate a flipped bit
    group.change(leader, compact(state_machine(leader).revision))
    group.run(30 * SECOND)
    assert group.alarms() == [{(kv.KV_ALARM_CORRUPT, broken.id)}] * 3
    force_setattr(item, "value", b"value")
    group.run(30 * SECOND)
    assert group.alarms() == [set(), set(), set()]


def test_lagging_member_is_logged_without_an_alarm(caplog: pytest.LogCaptureFixture) -> None:
    group, leader = MaintainedGroup.settled()
    group.run(SECOND)
    behind = frozenset({group.followers()[0].id})
    compared = frozenset(group.nodes) - behind
    report = CorruptionReport(HashedRange(7, 0), compared, frozenset(), behind, agreed=False)
    group.maintenance[leader.id].update_alarms(report, group.nodes.keys())
    group.run(SECOND)
    assert f"node {min(behind)} was not compared: it is behind" in caplog.text
    assert group.alarms() == [set()] * 3


def test_hashing_takes_a_small_share_of_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    """The data keeps changing and is compacted, and a hash takes 100 slices."""
    slices = 0

    def slow_hash(_state_machine: StateMachine, _revision: int) -> Iterator[bytes | None]:
        nonlocal slices
        for _ in range(100):
            slices += 1
            yield None
        yield bytes(raft.CONTENT_HASH_SIZE)

    class SlowClock:
        """A clock by which each step of a hash takes a whole slice."""

        def now(self) -> int:
            return slices * SLICE_NS

    monkeypatch.setattr(StateMachine, "hash", slow_hash)
    monkeypatch.setattr(maintenance, "ContentHasher", lambda _: ContentHasher(SlowClock()))
    group, leader = MaintainedGroup.settled()
    for _ in range(10):
        group.change(leader, put(b"key"))
        group.change(leader, compact(state_machine(leader).revision))
        group.run(9 * SECOND)
    assert slices == 2 * 100 * len(group.nodes)  # each round is followed by a pause of 40 s


def compact(revision: int) -> commands.command:
    return changes.as_command(changes.compact(revision))


def test_each_leader_reports_full_disks() -> None:
    group, leader = MaintainedGroup.settled()
    other = group.followers()[0]
    group.full = {leader.id: "full", other.id: "also full"}
    raised = {(kv.KV_ALARM_NO_SPACE, leader.id), (kv.KV_ALARM_NO_SPACE, other.id)}
    group.run(5 * SECOND)
    assert group.alarms() == [raised] * 3
    leader.crash()
    group.settle()
    group.full = {leader.id: "full"}
    group.run(5 * SECOND)
    # The stopped member cannot be checked, so its alarm stays raised.
    for member in group.nodes.values():
        if member.up:
            assert [alarm.node_id for alarm in state_machine(member).alarms] == [leader.id]


def make_unhealthy(group: MaintainedGroup, kind: str, *nodes: int) -> None:
    getattr(group, kind).update(dict.fromkeys(nodes, "disk problem"))


FOR_EACH_DISK_PROBLEM = pytest.mark.parametrize(
    ("kind", "alarm"), [("full", kv.KV_ALARM_NO_SPACE), ("slow", kv.KV_ALARM_SLOW_DISK)]
)


@FOR_EACH_DISK_PROBLEM
@pytest.mark.parametrize("seed", range(5))
def test_unhealthy_leader_transfers_leadership(
    kind: str, alarm: int, seed: int, caplog: pytest.LogCaptureFixture
) -> None:
    group, unhealthy = MaintainedGroup.settled(seed=seed)
    group.run(10 * SECOND)
    make_unhealthy(group, kind, unhealthy.id)
    leader = group.wait_for_successor(unhealthy)
    assert "this node should not lead now: disk problem" in caplog.text
    group.run(5 * SECOND)
    assert group.leader() is leader
    assert group.alarms() == [{(alarm, unhealthy.id)}] * 3
    # The unhealthy node does not win an election either, and is not a transfer candidate.
    leader.crash()
    third = group.settle()
    assert third is not unhealthy
    leader.start()
    group.start_maintenance(leader.id)
    group.run(5 * SECOND)
    members = third.replica.cluster_view.members()
    assert [member.id for member in transfer_candidates(members, third.id)] == [leader.id]
    # An operator can still make it the leader.
    third.replica.transfer_leadership(unhealthy.id)
    group.wait_until(lambda: unhealthy.is_leader)


def test_unhealthy_leader_transfers_only_over_a_working_link() -> None:
    group, leader = MaintainedGroup.settled()
    leader.problem = lambda _node: "the connection was lost"
    make_unhealthy(group, "slow", leader.id)
    group.run(TRANSFER_NS + CONFIRM_NS)
    assert group.leader() is leader
    del leader.problem
    group.run(SECOND)
    assert group.leader() in set(group.nodes.values()) - {leader}


def test_stopping_leader_does_not_transfer_leadership() -> None:
    group, leader = MaintainedGroup.settled()
    make_unhealthy(group, "slow", leader.id)
    leader.replica.stop()
    group.run(7 * SECOND)
    assert leader.is_leader


def test_full_leader_is_unavailable_if_others_have_space() -> None:
    group, leader = MaintainedGroup.settled()
    group.run(2 * SECOND)
    leader.space_error = no_space_error("0 bytes are free")
    assert group.change(leader, put(b"k")).code == kv.KV_UNAVAILABLE
    make_unhealthy(group, "full", *(member.id for member in group.followers()))
    group.run(2 * SECOND)
    assert group.change(leader, put(b"k")).code == kv.KV_NO_SPACE


@pytest.mark.parametrize("size", [1, 2, 3])
def test_full_leader_does_not_count_its_own_old_health(size: int) -> None:
    """With the leader, a majority was healthy at the last check. Without it, none is."""
    group, leader = MaintainedGroup.settled(size=size)
    make_unhealthy(group, "full", *(member.id for member in group.followers()[1:]))
    group.run(2 * SECOND)
    leader.space_error = no_space_error("0 bytes are free")
    assert group.change(leader, put(b"k")).code == kv.KV_NO_SPACE


@FOR_EACH_DISK_PROBLEM
def test_restarted_unhealthy_leader_is_not_elected(kind: str, alarm: int) -> None:
    group, unhealthy = MaintainedGroup.settled()
    make_unhealthy(group, kind, unhealthy.id)
    term = unhealthy.term
    unhealthy.crash()
    unhealthy.start(led_term=term)
    group.start_maintenance(unhealthy.id)
    assert group.settle() is not unhealthy


@FOR_EACH_DISK_PROBLEM
def test_leader_stays_while_most_nodes_are_unhealthy(kind: str, alarm: int) -> None:
    group, leader = MaintainedGroup.settled()
    other, term = group.followers()[0], leader.term
    make_unhealthy(group, kind, leader.id, other.id)
    group.run(30 * SECOND)
    make_unhealthy(group, kind, *group.nodes)
    group.run(30 * SECOND)
    assert (group.leader(), leader.term) == (leader, term)
    assert group.alarms() == [{(alarm, node) for node in group.nodes}] * 3
    leader.crash()
    group.settle()  # an unhealthy leader is better than none


@pytest.mark.parametrize("slow_count", [1, 2])
def test_hung_leader_transfers_although_followers_were_slow(slow_count: int) -> None:
    group, hung = MaintainedGroup.settled()
    followers = group.followers()
    make_unhealthy(group, "slow", *(member.id for member in followers[:slow_count]))
    group.run(TRANSFER_NS)
    group.hold_disks(hung)
    group.propose(hung, put(b"k"))
    make_unhealthy(group, "hung", hung.id)
    group.run(CONFIRM_NS + SECOND)
    leader = group.leader()
    assert leader in (followers[slow_count:] or followers)
    term = leader.term
    group.run(2 * TRANSFER_NS)
    group.release_disks()
    group.slow[hung.id] = group.hung.pop(hung.id)
    group.run(2 * TRANSFER_NS)
    assert (group.leader(), leader.term) == (leader, term)


def test_hung_leader_stays_while_a_follower_hangs_too() -> None:
    group, leader = MaintainedGroup.settled()
    term = leader.term
    make_unhealthy(group, "hung", leader.id, group.followers()[0].id)
    group.run(3 * TRANSFER_NS)
    assert (group.leader(), leader.term) == (leader, term)


def test_leader_stays_if_all_slow_disks_hang_together() -> None:
    group, leader = MaintainedGroup.settled()
    term = leader.term
    make_unhealthy(group, "slow", *group.nodes)
    group.run(TRANSFER_NS)
    # The leader's disk is the first to hang, and the last to recover.
    for nodes, duration in (([leader.id], SECOND), (group.nodes, TRANSFER_NS)) * 2:
        group.hung.clear()
        make_unhealthy(group, "hung", *nodes)
        group.run(duration)
    assert (group.leader(), leader.term) == (leader, term)


@pytest.mark.parametrize("kind", ["full", "slow", "hung"])
def test_leader_stays_if_all_disks_fail_and_recover_together(kind: str) -> None:
    group, leader = MaintainedGroup.settled()
    term = leader.term
    group.run(TRANSFER_NS)
    # The leader is the first to notice the problem, and the last to recover.
    make_unhealthy(group, kind, leader.id)
    group.run(SECOND)
    make_unhealthy(group, kind, *group.nodes)
    group.run(TRANSFER_NS)
    getattr(group, kind).clear()
    make_unhealthy(group, kind, leader.id)
    group.run(2 * SECOND)
    getattr(group, kind).clear()
    group.run(TRANSFER_NS)
    assert (group.leader(), leader.term) == (leader, term)


@pytest.mark.parametrize("seed", range(3))
def test_leader_is_elected_although_all_disks_are_slow(seed: int) -> None:
    group, leader = MaintainedGroup.settled(seed=seed)
    make_unhealthy(group, "slow", *group.nodes)
    for member in group.nodes.values():
        member.disk_delay = lambda: SLOW_SYNC
    group.cut_off(leader.id)
    group.wait_until(lambda: not leader.is_leader)
    group.heal()
    # A rival may depose the first leader, and each election takes about six fsyncs.
    group.settle_among(*group.nodes.values(), patience=40 * SLOW_SYNC)


def stalled_nodes(group: Group) -> set[int]:
    return {node for node in group.nodes if group[node].replica.cluster_view.stall_reason}


@pytest.mark.parametrize("kind", ["full", "slow"])
def test_follower_stalls_while_its_disk_keeps_it_behind(kind: str) -> None:
    group, leader = MaintainedGroup.settled()
    follower = group.followers()[0]
    group.run(SECOND)
    if kind == "full":  # it drops new entries, so its own commit index stays, too
        follower.space_error = no_space_error("0 bytes are free")
    else:
        group.hold_disks(follower)
    make_unhealthy(group, kind, follower.id)
    group.change(leader, put(b"k"))
    read = group.read(follower, seconds=60)
    group.run(STALL_NS - 2 * TICK)
    assert (stalled_nodes(group), read) == (set(), [])
    group.run(4 * TICK)
    assert stalled_nodes(group) == {follower.id}
    assert group.wait_for(read).code == kv.KV_UNAVAILABLE
    follower.space_error = None
    group.release_disks()
    group.run(SECOND)
    assert stalled_nodes(group) == set()


def test_follower_stalls_while_it_gets_no_entries() -> None:
    group, leader = MaintainedGroup.settled()
    follower = group.followers()[0]
    group.cut_off(follower.id)
    group.change(leader, put(b"k"))
    group.run(2 * STALL_NS)
    assert stalled_nodes(group) == {follower.id}
    # The node has no leader either, which tells an operator more.
    assert group.wait_for(group.read(follower, seconds=60)).code == kv.KV_NO_QUORUM
    group.heal()
    group.run(SECOND)
    assert stalled_nodes(group) == set()


def test_unhealthy_node_does_not_stall_while_idle_or_applying() -> None:
    group, leader = MaintainedGroup.settled()
    follower = group.followers()[0]
    make_unhealthy(group, "slow", follower.id)
    group.run(2 * STALL_NS)
    follower.disk_delay = lambda: SLOW_SYNC
    for _ in range(20):  # the follower is always behind
        group.change(leader, put(b"k"))
        group.run(SLOW_SYNC // 5)
        assert stalled_nodes(group) == set()


def test_damaged_files_alarm_stays_until_restart() -> None:
    group, leader = MaintainedGroup.settled()
    other = group.followers()[0]
    group.damaged = {leader.id, other.id}
    raised = {(kv.KV_ALARM_DAMAGED_FILES, node) for node in group.damaged}
    group.run(30 * SECOND)
    assert group.alarms() == [raised] * 3, "comparing the contents has cleared the alarm"
    group.damaged = set()
    group.run(5 * SECOND)
    assert group.alarms() == [set()] * 3


def test_conflict_alarm_stays_while_the_node_is_down() -> None:
    group, _ = MaintainedGroup.settled()
    node = group.followers()[0].id
    raised = [{(kv.KV_ALARM_CONFLICT, node)}] * 3
    group.away = {node}
    group.conflicts = {node: "other changes"}
    group.run(5 * SECOND)
    assert group.alarms() == raised
    group.conflicts = {}  # as for a new leader, which has not heard of the node
    group.run(5 * SECOND)
    assert group.alarms() == raised
    group.away = set()
    group.run(5 * SECOND)
    assert group.alarms() == [set()] * 3


def test_automatic_compaction_needs_few_log_entries() -> None:
    group, leader = MaintainedGroup.settled(Retention(revisions=100, written_bytes=None))
    for _ in range(10):
        for number in range(50):
            group.propose(leader, put(b"%d" % number))
        group.run(2 * SECOND)
    compacted_revisions = {
        state_machine(member).compacted_revision for member in group.nodes.values()
    }
    assert len(compacted_revisions) == 1
    assert 100 <= 501 - compacted_revisions.pop() <= 160
    assert state_machine(leader).applied_index < 500 + 25
    group.run(5 * SECOND)
    for member in group.nodes.values():
        # A key and its value total at most 7 bytes.
        assert state_machine(member).data_bytes < 200 * 8, "compacted versions remain"


@pytest.mark.parametrize(
    ("retention", "is_limited"),
    [(Retention(), True), (Retention(None, None, 3600.0), True), (Retention(None, None), False)],
    ids=["default", "an hour", "off"],
)
def test_history_fits_into_the_smallest_member(retention: Retention, is_limited: bool) -> None:
    group, leader = MaintainedGroup.settled(retention)
    group.max_history[group.followers()[0].id] = 20_000
    group.run(2 * SECOND)
    for _ in range(100):
        group.change(leader, put(b"k", bytes(1000)))
        group.run(TICK)
    group.run(2 * SECOND)
    size = state_machine(leader).data_bytes
    assert 15_000 < size < 25_000 if is_limited else size > 100_000


def test_removal_keeps_pace_without_ticks() -> None:
    """Write so much between two ticks that their time for the collector could not be enough."""
    group, leader = MaintainedGroup.settled(Retention(None, None))
    change = changes.as_command(changes.put_all((b"%03d" % n for n in range(100)), b"v"))
    for member in group.nodes.values():
        state_machine(member).collect = lambda _: False  # as the tick calls it
    for _ in range(30):
        group.change(leader, change)
        group.change(leader, changes.as_command(changes.compact(state_machine(leader).revision)))
    assert state_machine(leader).data_bytes <= 5 * 100 * len(b"000v")


def test_byte_limit_holds_after_leader_changes() -> None:
    """Check that a new leader knows the size of revisions written before its term."""
    size, max_bytes = 100, 10_000
    group = MaintainedGroup(Retention(revisions=None, written_bytes=max_bytes))
    for puts in (120, 40, 40):
        leader = group.settle()
        for number in range(puts):
            group.change(leader, put(b"%d" % (number % 2), bytes(size)))
            group.run(TICK)
        group.run(2 * SECOND)
        leading = state_machine(leader)
        # The compactor waits for an eighth of the limit, and compacts only up to a sample.
        assert (leading.revision - leading.compacted_revision) * size <= max_bytes * 1.25
        successor = group[(leader.id + 1) % 3 + 1]  # so that each member leads once
        leader.replica.transfer_leadership(successor.id)
        group.wait_until(lambda to=successor: to.replica.raft.is_leader)


@pytest.mark.parametrize(
    ("supported", "raised"),
    [([3, 2, 4], 2), ([2, 2], 2), ([1, 3], None), ([3, None, 3], None), ([], None)],
)
def test_feature_level_is_the_highest_common_one(
    supported: list[int | None], raised: int | None
) -> None:
    assert next_feature_level(1, supported) == raised


def test_change_of_a_later_level_is_refused_if_a_member_is_older(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    row = dataclasses.replace(KINDS[commands.COMMAND_PUT], level=FEATURE_LEVEL_MAX + 1)
    monkeypatch.setitem(KINDS, commands.COMMAND_PUT, row)
    group, leader = MaintainedGroup.settled()
    group.run(SECOND)
    assert group.change(leader, put(b"k")).code == kv.KV_UNSUPPORTED


def test_change_of_a_later_level_is_retried_while_members_are_missing() -> None:
    increment = changes.as_command(changes.increment(b"k"))
    group = MaintainedGroup()
    group.away = {1, 2, 3}
    leader = group.settle()
    group.run(5 * SECOND)
    assert group.change(leader, increment).code == kv.KV_BUSY
    group.away = set()
    group.run(SECOND)
    assert group.change(leader, increment).result.value == 1
