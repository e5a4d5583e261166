"""Scenes in which the order of events matters. The explorer tries all orders."""

from collections.abc import Callable

import pytest

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import LogConflictError
from tests.kvstore.kvd.raft.explorer import Event, Scene
from tests.kvstore.kvd.records import members
from tests.simulation.mutants import MUTANTS

ADD, REMOVE = raft.CONF_CHANGE_ADD_NODE, raft.CONF_CHANGE_REMOVE_NODE
SCENES: list[Callable[[], int]] = []


def explored(explore: Callable[[], int]) -> Callable[[], int]:
    SCENES.append(explore)
    return explore


def timeout(node: int) -> Event:
    return node, "stand"


def heartbeat(node: int) -> Event:
    return node, "call", "tick"


def put(node: int) -> Event:
    return node, "call", "propose", (b"x",)


def change(node: int, kind: int, member: int) -> Event:
    return node, "call", "propose_conf_change", raft.conf_change(kind, member, b"")


def group(*voters: int, learners: tuple[int, ...] = (), leader: int = 1) -> Scene:
    scene = Scene(members(*voters, learners=learners))
    if leader:
        scene.play(timeout(leader), reach=voters + learners)
    return scene


@explored
def voter_restarts_between_two_candidates() -> int:
    actions = timeout(1), timeout(3), (3, "call", "campaign"), (2, "restart")
    return group(1, 2, 3, leader=0).explore(*actions, slow=[1, 2, 3], apart=(1, 3))


@explored
def voter_knows_the_term_already() -> int:
    scene = group(1, 2, 3, leader=0)
    scene.play((2, "receive", raft.term_notice(2, 3, term=2)))
    return scene.explore(timeout(1), timeout(3), (2, "restart"), slow=[1, 2, 3], apart=(1, 3))


@explored
def candidate_restarts() -> int:
    scene = group(1, 2, 3, leader=0)
    with_pre_vote = 1, "call", "campaign"
    return scene.explore(with_pre_vote, (1, "restart"), with_pre_vote, slow=[1, 2], down=[3])


@explored
def only_voter_restarts() -> int:
    scene = group(1, learners=(2,), leader=0)
    return scene.explore(timeout(1), put(1), (1, "restart"), timeout(1), (1, "read"), slow=[1])


@explored
def follower_restarts_during_a_write() -> int:
    actions = put(1), put(1), (2, "restart"), timeout(3)
    return group(1, 2, 3).explore(*actions, slow=[2], apart=(1, 3))


@explored
def leader_restarts_during_a_write() -> int:
    return group(1, 2, 3).explore(put(1), (1, "restart"), timeout(3), slow=[1], apart=(2, 3))


@explored
def entry_of_an_earlier_term_reaches_a_majority() -> int:
    scene = group(1, 2, 3)
    scene.play(put(1))
    scene.play(timeout(3), reach=[2, 3], lose=(raft.append,))
    scene.play(heartbeat(1), reach=[1, 2])
    return scene.explore(timeout(1), timeout(3))


@explored
def deposed_leader_reads() -> int:
    actions = heartbeat(1), timeout(3), (1, "read"), (1, "read"), (2, "read")
    return group(1, 2, 3).explore(*actions, apart=(1, 3))


@explored
def new_leader_reads() -> int:
    scene = group(1, 2, 3)
    scene.play(put(1), reach=[1, 2], lose=(raft.commit_notice,))
    return scene.explore(timeout(2), (2, "read"), (3, "read"), slow=[2], down=[1])


@explored
def snapshot_meets_unwritten_entries() -> int:
    scene = group(1, 2, 3)
    scene.nodes[1].is_slow = True
    scene.play(put(1))
    scene.play(put(1))
    scene.play(timeout(2), reach=[2, 3])
    return scene.explore(
        heartbeat(2), (2, "compact"), put(2), (1, "restart"), timeout(1), slow=[1], down=[3]
    )


@explored
def snapshot_arrives_after_later_entries() -> int:
    return group(1, learners=(2,)).explore(put(1), put(1), (1, "compact"), heartbeat(1), slow=[1])


@explored
def deposed_leader_meets_a_snapshot() -> int:
    """Node 1 commits its old entry in a new term, while node 3 has another in its place."""
    scene = group(1, 2, 3, learners=(4,))
    scene.play(put(1), reach=[4])
    scene.play(timeout(3), reach=[2, 3], lose=(raft.append,))
    scene.play(heartbeat(1), reach=[1, 2])
    scene.play(timeout(1), reach=[1, 2])
    actions = heartbeat(1), heartbeat(3), (4, "compact"), (4, "restart")
    return scene.explore(*actions, slow=[4], down=[2], apart=(1, 3))


@explored
def last_voter_restarts() -> int:
    scene = group(1, 2)
    scene.play(change(1, REMOVE, 1), reach=[1, 2], lose=(raft.commit_notice,))
    return scene.explore(timeout(2), (2, "restart"), timeout(2), (2, "read"), slow=[2])


@explored
def two_voters_leave() -> int:
    changes = change(1, REMOVE, 2), change(1, REMOVE, 3)
    return group(1, 2, 3).explore(*changes, put(1), timeout(2), apart=(1, 3))


@explored
def candidate_is_two_changes_behind() -> int:
    scene = group(1, 2, 3)
    scene.play(change(1, REMOVE, 2), reach=[1, 3])
    return scene.explore(change(1, REMOVE, 3), put(1), (3, "restart"), timeout(3), slow=[3])


@explored
def two_leaders_change_members() -> int:
    scene = group(1, 2, 3, 4)
    scene.play(change(1, REMOVE, 4))
    scene.play(timeout(2), reach=[2, 3, 4], lose=(raft.append,))
    scene.play(heartbeat(1), reach=[1, 4])
    return scene.explore(change(2, REMOVE, 1), heartbeat(2), timeout(1), apart=(1, 2))


@explored
def leader_leaves() -> int:
    actions = change(1, REMOVE, 1), put(1), (1, "read"), timeout(2)
    return group(1, 2).explore(*actions, slow=[1])


@explored
def leader_hands_over_to_a_new_voter() -> int:
    actions = change(1, ADD, 3), (1, "call", "transfer_leadership", 3), (1, "read")
    return group(1, 2, learners=(3,)).explore(*actions, slow=[3])


@explored
def learner_has_the_best_log_and_misses_its_promotion() -> int:
    scene = group(1, 2, learners=(3,))
    scene.play(change(1, ADD, 3), reach=[2, 3])
    scene.play(put(1), reach=[3])
    scene.play((1, "receive", raft.append_accepted(1, 2, term=2, index=3)))
    scene.play((2, "receive", raft.commit_notice(2, 1, term=2, commit=3, commit_term=2)))
    return scene.explore(timeout(2), timeout(3), (3, "restart"), slow=[3], down=[1])


@pytest.mark.deep
@pytest.mark.parametrize("explore", SCENES)
def test_every_order_is_safe(explore: Callable[[], int]) -> None:
    assert explore() > 100


@pytest.mark.parametrize(
    ("mutants", "explore", "error"),
    [
        (["forget vote on restart"], voter_knows_the_term_already, "claims contradict"),
        (["confirm reads by earlier round"], deposed_leader_reads, "a read is stale"),
        (
            ["apply before term is stored", "reject before fsync"],
            deposed_leader_meets_a_snapshot,
            "has lost changes",
        ),
    ],
)
def test_mutant_is_detected(
    mutants: list[str], explore: Callable[[], int], error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for mutant in mutants:
        MUTANTS[mutant].apply(monkeypatch)
    with pytest.raises((AssertionError, LogConflictError), match=error):
        explore()
