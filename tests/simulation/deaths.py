"""Nodes that die during a membership change, and the progress that the survivors must make.

A node that restarts brings back what only it knew, such as the commit of the change. That can hide
a cluster that would never recover without it. So when the random faults end, a run with
`death_rounds` changes its members that many times, while messages are lost. Somewhere along each
change, as many nodes die as the old voters and the new ones can both spare. They stay dead until
the others have elected a leader and applied a write.
"""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.members import members_of
from kvstore.kvd.raft.members import changed_members
from tests.kvstore.kvd.raft.internals import state_of
from tests.simulation.progress import agreed_voters, require
from tests.simulation.world import MAX_POSTPONEMENT, MS, RECOVERY_TIMEOUT, World

_STEP_TIME = 4 * MS
"""About the time that a message or an fsync takes."""

_FAULT_ID = 0  # those of `Faults` begin at 1

_CHANGE_NAMES = {
    raft.CONF_CHANGE_ADD_LEARNER_NODE: "an addition",
    raft.CONF_CHANGE_ADD_NODE: "a promotion",
    raft.CONF_CHANGE_REMOVE_NODE: "a removal",
}


class DeathChecker:
    """A phase of a run in which all other faults have healed."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng
        self._timeout = world.scenario.tick * world.scenario.election_ticks

    def run(self) -> None:
        """Play all rounds. Raises `NoProgress`."""
        world = self._world
        for _ in range(world.scenario.death_rounds):
            leader = self._settle()
            old = leader.members
            change = self._choose_change(old)
            self._begin_change(leader, change)
            if self._kill(leader, [old.voters, changed_members(old, change).voters]):
                world.counts[f"deaths during {_CHANGE_NAMES[change.type]}"] += 1
            world.faults.heal()
            self._require_progress()
            world.dead_nodes.clear()
            world.faults.heal()

    def _settle(self) -> Any:
        """Wait until no restart can take a member back to earlier voters. Return the leader."""
        world = self._world
        may_lag = self._rng.random() < 0.2

        def is_settled() -> bool:
            leader = world.leader()
            return (
                leader is not None
                and all(
                    node.up and node.log.hard_state.commit >= state_of(leader.core).members_index
                    for node in self._members(leader)
                )
                and (may_lag or {*leader.core.match_indices().values()} == {leader.core.last_index})
                and agreed_voters(world) == leader.members.voters
            )

        self._require("agreement on the members", is_settled, lambda _: None)
        leader = world.leader()
        for node in world.nodes.values():
            if node.up and node.id not in members_of(leader.members):
                node.retire()
        return leader

    def _members(self, leader: Any) -> list[Any]:
        """Return the members that are not dead."""
        world = self._world
        return [world.nodes[node] for node in sorted(members_of(leader.members) - world.dead_nodes)]

    def _choose_change(self, members: raft.conf_state) -> raft.conf_change:
        """Return the next step of an operator who keeps replacing voters."""
        if members.learners and len(members.voters) < 5:
            return raft.conf_change(raft.CONF_CHANGE_ADD_NODE, members.learners[0], b"")
        if len(members.voters) > self._rng.choice((3, 3, 4)):
            node = self._rng.choice(members.voters)
            return raft.conf_change(raft.CONF_CHANGE_REMOVE_NODE, node, b"")
        node = self._world.create_member().id
        return raft.conf_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, node, b"")

    def _begin_change(self, leader: Any, change: raft.conf_change) -> None:
        """Propose a change and then a write, and run until a random moment of the change."""
        world, rng = self._world, self._rng
        world.note(f"{leader.id} is asked for {change}, during which nodes will die")
        log, events = state_of(leader.core).log, world.events
        index = log.last_index + 1
        # The survivors disagree most if one of them gets other messages than the rest.
        everybody = sorted(members_of(leader.members))
        outsider = {rng.choice((change.node, change.node, rng.choice(everybody)))}
        rest = {*everybody} - outsider

        def cut_off_one_of(*choices: Iterable[int]) -> None:
            events.run(pause)  # the leader sends what it was asked for so far
            world.network.cut(_FAULT_ID, [(leader.id, node) for node in rng.choice(choices)])

        def random_half() -> list[int]:
            return [node for node in everybody if rng.random() < 0.5]

        # Only if the disks are slower can the messages that a leader postpones arrive in time.
        pause = rng.choice((0, MAX_POSTPONEMENT))
        for node in world.nodes.values():
            node.extra_sync_time = 0 if node is leader else 2 * pause
        world.network.jitter = rng.choice((0, 0, _STEP_TIME))
        cut_off_one_of((), (), (), random_half())
        with suppress(RequestError):
            world.operators.request_change(leader, change.type, change.node)
        cut_off_one_of(rest, rest, outsider, random_half())
        self._write(leader, lambda _: None)
        cut_off_one_of(outsider, outsider, rest, random_half())
        if rng.random() < 0.8:
            deadline = events.now + self._timeout // 2
            world.wait_until(lambda: log.committed >= index or events.now > deadline)
        events.run(rng.randrange(rng.choice((1, _STEP_TIME, 4 * _STEP_TIME))))
        for node in world.nodes.values():
            node.extra_sync_time = 0

    def _kill(self, leader: Any, groups: Sequence[Sequence[int]]) -> bool:
        """Kill a minority of each group, usually with the leader. Return True if anybody died."""
        world, rng = self._world, self._rng
        nodes = [node for node in world.nodes.values() if node.up]
        rng.shuffle(nodes)
        if rng.random() < 0.9:
            nodes.sort(key=lambda node: node is not leader)
        for node in nodes:
            dead = world.dead_nodes | {node.id}
            is_voter = any(node.id in group for group in groups)
            if is_voter and all(2 * len(dead.intersection(group)) < len(group) for group in groups):
                world.note(f"{node.id} dies")
                world.dead_nodes.add(node.id)
                node.stop()
            elif rng.random() < 0.1:
                world.faults.power_loss(node)  # it may forget what is committed
        return bool(world.dead_nodes)

    def _require_progress(self) -> None:
        world, commits = self._world, list[object]()
        what = f"commit after the death of {sorted(world.dead_nodes)}"
        self._require(what, lambda: commits, commits.append)
        index = world.leader().core.commit_index if world.leader() else 0

        def has_everybody_applied() -> bool:
            leader = world.leader()
            return leader is not None and all(
                node.up and node.core.status().applied >= index for node in self._members(leader)
            )

        self._require(f"applied {what}", has_everybody_applied, lambda _: None)

    def _require(
        self, what: str, condition: Callable[[], object], on_commit: Callable[[Any], None]
    ) -> None:
        """Wait for a condition, while a client writes and the operator starts new members."""

        def request(leader: Any) -> None:
            for node in self._members(leader):
                self._world.start(node.id)
            self._write(leader, on_commit)

        require(self._world, what, condition, request, RECOVERY_TIMEOUT, self._timeout // 4)

    def _write(self, leader: Any, on_commit: Callable[[Any], None]) -> None:
        self._world.operators.write(leader, self._timeout, on_commit)
