"""Faults that are triggered by an event, and hit the node on which it happens.

The dangerous moments of Raft last a few milliseconds, such as that between an election and its
first commit. Faults at random times seldom hit one, and hardly ever several in a row.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from kvstore._generated import raft
from kvstore.raft.ready import Ready
from kvstore.raft.state import Role
from tests.simulation.world import MS, World

_MAX_DELAY = 5 * MS
"""About the time in which an entry reaches the followers' disks, and their responses come back."""

_FREQUENT = 0.01
"""The factor for the share of those events that come with every write."""


class Triggers:
    """Watches the output of the cores for events, and injects a fault after some of them."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.rng
        self._last_leader = 0

    def on_ready(self, node: Any, ready: Ready) -> None:
        """Look at a node's next work, before any of it is done."""
        world, scenario = self._world, self._world.scenario
        if world.is_stopping or not world.events.count:  # nodes start before there are faults
            return
        if scenario.weak_leader_share and _is_elected(ready):
            self._weaken(node)
        if not scenario.trigger_share:
            return
        for event, target, factor in _events_of(node, ready):
            if self._rng.random() < scenario.trigger_share * factor:
                world.counts[f"faults after {event}"] += 1
                world.note(f"{event} triggers a fault of {target}")
                delay = self._rng.choice((0, self._rng.randrange(_MAX_DELAY)))
                world.faults.aim_at(world.nodes[target], delay)

    def _weaken(self, leader: Any) -> None:
        """Let a new leader soon reach only one node, so that its entries stay on a minority."""
        world, rng = self._world, self._rng
        world.counts["weak leaders"] += 1
        is_weak_at_once = rng.random() < world.scenario.weak_leader_share
        delay = 0 if is_weak_at_once else rng.randrange(2 * world.scenario.fault_duration)
        # Its predecessor has the most entries to lose.
        reached = self._last_leader if rng.random() < 0.5 else rng.choice(leader.members.voters)
        self._last_leader = leader.id
        world.run_activity(world.faults.confine_leader(leader, reached, delay))


def _is_elected(ready: Ready) -> bool:
    return ready.soft_state is not None and ready.soft_state.role is Role.LEADER


def _has_conf_change(entries: Any) -> bool:
    return any(entry.type != raft.ENTRY_NORMAL for entry in entries)


def _events_of(node: Any, ready: Ready) -> Iterator[tuple[str, int, float]]:
    """Yield each event of a `Ready`, with a node to hit and a factor for its share."""
    if _is_elected(ready):
        yield "an election", node.id, 1
    elif node.is_leader and _has_conf_change(ready.entries):
        yield "a proposed membership change", node.id, 1
    elif node.is_leader and ready.entries:
        yield "an append", node.id, _FREQUENT
    elif node.is_leader and ready.hard_state is not None:
        yield "a commit", node.id, _FREQUENT
    if _has_conf_change(ready.committed_entries):
        # Every member applies it, and does so again after a restart.
        yield "a committed membership change", node.id, 1 if node.is_leader else 0.1
    if ready.snapshot is not None:
        yield "a received snapshot", node.id, 1
    for message in ready.messages:
        if message.type == raft.MESSAGE_SNAPSHOT:
            yield "a sent snapshot", node.id, 0.5
            yield "a sent snapshot", message.to, 0.5
