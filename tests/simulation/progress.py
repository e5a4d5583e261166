"""Faults that do not heal, and the progress that a cluster must make despite them.

A cluster that recovers once every fault has healed may still be unable to elect a leader while its
disks are slow. So when the random faults end, a run with `LastingFaults` goes on with these, and
each step of `ProgressChecker.run` has to succeed within `progress_bound`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.members import members_of
from tests.kvstore.kvd.raft.internals import state_of
from tests.simulation.world import MS, NoProgress, World

if TYPE_CHECKING:
    from tests.simulation.scenario import LastingFaults

_ROUNDS = 30
# About the time that writes and messages take in a healed world.
_NORMAL_DELAY = 5 * MS


def progress_bound(election_timeout: int, sync_time: int, round_trip: int) -> int:
    """Return the time allowed for an election, for a commit, or for a new member to catch up.

    A round of an election takes up to two timeouts until a node campaigns, a round trip each for
    the pre-vote and the vote, and an fsync each at the candidate and the voter. Votes may split, so
    no number of rounds is certain to be enough, but each further one is much less likely. A commit
    or a snapshot of a few chunks takes fewer steps, but may have to wait for another election.
    """
    return _ROUNDS * 2 * (election_timeout + sync_time + round_trip)


def agreed_voters(world: World) -> tuple[int, ...]:
    """Return the newest voters if all of them know it and no change is pending, else ()."""
    states = {node.id: state_of(node.core) for node in world.nodes.values() if node.up}
    if not states:
        return ()
    members = max(states.values(), key=lambda state: state.members_known_to).members
    is_agreed = all(
        state is not None
        and state.members == members
        and not state.log.member_changes(state.members_known_to, state.log.last_index)
        for state in map(states.get, members.voters)
    )
    return tuple(members.voters) if is_agreed else ()


def require(
    world: World,
    what: str,
    condition: Callable[[], object],
    request: Callable[[Any], object],
    bound: int,
    interval: int,
) -> None:
    """Wait up to `bound` for a condition, and send the leader a request every `interval`."""
    events = world.events
    start = next_request = events.now

    def is_met() -> bool:
        nonlocal next_request
        if events.now >= next_request and (leader := world.leader()) is not None:
            next_request = events.now + interval
            with suppress(RequestError):
                request(leader)
        return bool(condition())

    try:
        world.wait_until(is_met, bound)
    except NoProgress:
        raise NoProgress(f"no {what}, within {bound // MS} ms") from None
    world.note(f"{what}, after {(events.now - start) / bound:.0%} of the bound")


class ProgressChecker:
    """The last phase of a run with lasting faults. All other faults have healed."""

    def __init__(self, world: World, faults: LastingFaults) -> None:
        self._world = world
        self._faults = faults
        self._timeout = world.scenario.tick * world.scenario.election_ticks
        self._bound = progress_bound(
            self._timeout, faults.sync_time + _NORMAL_DELAY, faults.round_trip + _NORMAL_DELAY
        )

    def run(self) -> None:
        """Stop the leader, and require a new one, a commit, and a new member that catches up."""
        world, faults = self._world, self._faults
        new_member = world.create_member()
        self._slow_down()
        if faults.has_dead_minority:
            # Until then, a minority of one configuration may be a majority of another.
            self._require("agreement on the members", partial(agreed_voters, world))
            self._kill_minority()
        if (leader := world.leader()) is not None:
            leader.stop()
            world.start_soon(leader.id)
        self._require("leader", world.leader)
        commits: list[object] = []
        write = partial(world.operators.write, timeout=self._bound, on_commit=commits.append)
        self._require("commit", lambda: commits, write)
        self._add_member(new_member)
        self._heal()

    def _slow_down(self) -> None:
        world, faults = self._world, self._faults
        world.note(f"these faults last: {faults}")
        for node in world.nodes.values():
            if world.rng.random() < faults.slow_disk_share:
                node.extra_sync_time = faults.sync_time
        world.network.delay += faults.round_trip // 2
        world.counts["runs with lasting slow disks"] = int(faults.sync_time > 0)
        world.counts["runs with lasting slow links"] = int(faults.round_trip > 0)

    def _kill_minority(self) -> None:
        """Stop as many voters as the cluster can tolerate, starting with the leader."""
        world, voters = self._world, list(agreed_voters(self._world))
        world.rng.shuffle(voters)
        voters.sort(key=lambda node: not world.nodes[node].is_leader)
        for node in voters[: (len(voters) - 1) // 2]:
            world.note(f"{node} dies")
            world.counts["runs with a dead minority"] = 1
            world.dead_nodes.add(node)
            world.nodes[node].stop()

    def _add_member(self, member: Any) -> None:
        world = self._world

        def request(leader: Any) -> None:
            if member.id not in members_of(leader.members):
                world.operators.request_change(leader, raft.CONF_CHANGE_ADD_LEARNER_NODE, member.id)
            else:
                world.start(member.id)

        def has_caught_up() -> bool:
            return bool(member.up and member.core.status().applied >= index)

        self._require("new member", lambda: member.up, request)
        index = max(node.core.commit_index for node in world.nodes.values() if node.up)
        self._require("new member that has caught up", has_caught_up)

    def _require(
        self,
        what: str,
        condition: Callable[[], object],
        request: Callable[[Any], object] = lambda _: None,
    ) -> None:
        interval = self._timeout + self._faults.sync_time
        require(
            self._world, f"{what} despite {self._faults}", condition, request, self._bound, interval
        )

    def _heal(self) -> None:
        world = self._world
        world.note("the lasting faults end")
        world.network.delay = world.scenario.delay
        world.dead_nodes.clear()
        for node in world.nodes.values():
            node.extra_sync_time = 0
        world.faults.heal()
