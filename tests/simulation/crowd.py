"""A simulated cluster with thousands of watchers, which must each see all of their events in order.

The polls run in the nodes' own `WatchPolls`. The service and the client library need an event loop,
so `CrowdWatcher` and `Crowd` imitate their parts: a node that is stalled or has no leader ends its
polls, and the watcher continues at another node.
"""

from collections import Counter
from collections.abc import Callable
from functools import cache, partial
from typing import Any
from unittest.mock import patch

from kvstore._generated import kv
from kvstore.kvd.engine.cluster.replica.compaction import Compactor
from kvstore.kvd.engine.cluster.replica.maintenance import STALL_NS
from tests.kvstore import changes as make
from tests.kvstore.kvd.mvcc.reference_store import matches
from tests.simulation.nodes import NodeMember
from tests.simulation.scenario import CrowdScenario
from tests.simulation.store import Nodes
from tests.simulation.world import MS, RECOVERY_TIMEOUT, SECOND, Activity, Violation

_GROUPS, _KEYS_PER_GROUP = 20, 25
_HOT_KEY = b"crowd/hot"
_CHANGE_INTERVAL = 20 * MS
_CHECK_INTERVAL = 250 * MS
_RETRY_DELAY = 50 * MS
_SHORT_WAIT = 300 * MS
# The share of polls with a short wait. All others wait forever, so no timer hides a lost wake-up.
_SHORT_WAIT_SHARE = 0.1


def _group_prefix(group: int) -> bytes:
    return b"crowd/%d/" % group


def _group_keys(group: int) -> list[bytes]:
    """Return the keys of a group. Some are prefixes of others."""
    return [_group_prefix(group) + b"%d" % number for number in range(_KEYS_PER_GROUP)]


def _turns_polls_away(node: NodeMember) -> bool:
    view = node.replica.cluster_view
    return bool(view.stall_reason) or view.is_leaderless(node.clock.now())


class CrowdWatcher:
    """A client that watches some ranges from the first revision on. It stays at one node."""

    def __init__(self, world: Crowd, ranges: tuple[kv.kv_key_range, ...]) -> None:
        self._world = world
        self.ranges = ranges
        self.items: list[kv.kv_item] = []
        self._watch = make.watch_args(*ranges, limit=world.rng.choice((0, 0, 3)))
        self._position = kv.kv_watch_position(revision=1, offset=0)
        self.node = world.any_node()
        self._start_count = 0
        self._end_poll: Callable[[], None] | None = None
        self._send_soon()

    def _send_soon(self) -> None:
        self._world.events.after(int(2 * MS * self._world.rng.random()), self._send)

    def _send(self) -> None:
        world, node = self._world, self.node
        if not (node.up and node.is_ready):
            self._move()
            return
        self._start_count = node.start_count
        # A reply takes time, even if the node has events at once.
        on_reply = partial(node.later, MS, self._on_reply)
        self._end_poll = node.replica.start_watch(self._watch, self._position, on_reply)
        if not world.is_stopping and world.rng.random() < _SHORT_WAIT_SHARE:
            node.later(_SHORT_WAIT, self._end_poll)

    def check_node(self) -> None:
        """Leave a node that was killed, and end the poll at one that gets no changes."""
        node = self.node
        if self._end_poll is None:
            return
        if not node.up or node.start_count != self._start_count:
            self._world.counts["watchers that left a killed node"] += 1
            self._end_poll = None
            self._move()
        elif _turns_polls_away(node):
            self._end_poll()

    def _on_reply(self, reply: kv.kv_watch_ok) -> None:
        world = self._world
        self._end_poll = None
        if not reply.events and _turns_polls_away(self.node):
            is_stalled = bool(self.node.replica.cluster_view.stall_reason)
            world.counts["watchers that left a stalled node"] += is_stalled
            self._move()
            return
        if world.rng.random() >= world.request_loss:
            world.counts["events watched"] += len(reply.events)
            self.items += [event.item for event in reply.events]
            self._position = reply.next
        self._send_soon()

    def _move(self) -> None:
        self.node = self._world.any_node()
        self._world.events.after(_RETRY_DELAY, self._send)


class Crowd(Nodes):
    """A cluster of whole nodes with a crowd of watchers. Nodes are killed, and disks hang."""

    kind = "watchers"
    draw = CrowdScenario.draw
    scenario: CrowdScenario

    def begin(self) -> None:
        super().begin()
        self._crowd = [
            CrowdWatcher(self, self._draw_ranges()) for _ in range(self.scenario.watchers)
        ]
        self.run_activity(self._change_keys())
        self.run_activity(self._check_nodes())

    def run_to_end(self) -> Counter[str]:
        # After a compaction, a watcher that is behind could rightly miss events.
        with patch.object(Compactor, "next_revision", return_value=None):
            return super().run_to_end()

    def _draw_ranges(self) -> tuple[kv.kv_key_range, ...]:
        group = self.rng.randrange(_GROUPS)
        key, other_key = sorted(self.rng.sample(_group_keys(group), 2))
        weights = {
            (make.single(key),): 120,
            (make.prefix(key),): 20,
            (make.single(_HOT_KEY),): 20,
            (make.prefix(_group_prefix(group)),): 20,
            (make.interval(key, other_key),): 10,
            (make.single(key), make.prefix(key), make.single(_HOT_KEY)): 9,
            (make.prefix(b"crowd/"),): 1,
        }
        return self.rng.choices(list(weights), list(weights.values()))[0]

    def _change_keys(self) -> Activity:
        rng = self.rng
        while not self.is_stopping:
            group = rng.randrange(_GROUPS)
            keys = rng.sample(_group_keys(group), 5)
            weights = {
                make.put(keys[0]): 5,
                make.put_all(keys): 2,
                make.put(_HOT_KEY): 1,
                make.delete(make.prefix(_group_prefix(group))): 1,
            }
            (change,) = rng.choices(list(weights), list(weights.values()))
            self._propose(change)
            yield int(2 * _CHANGE_INTERVAL * rng.random())

    def _propose(self, change: make.Change) -> list[Any]:
        """Send a change to the leader, if there is one. Return the list that gets the result."""
        results: list[Any] = []
        if (leader := self.leader()) is not None:
            leader.change(make.as_command(change), SECOND, results.append)
        return results

    def _check_nodes(self) -> Activity:
        while True:
            yield _CHECK_INTERVAL
            for watcher in self._crowd:
                watcher.check_node()

    def finish(self) -> None:
        """Check the cluster. Then let a follower's disk hang for good, and check the watchers."""
        super().finish()
        followers = Counter(watcher.node for watcher in self._crowd if not watcher.node.is_leader)
        for follower, _ in followers.most_common(1):
            follower.is_disk_hung = True
        results = self._propose(make.put_all([_HOT_KEY, *_group_keys(0)]))
        self.wait_until(lambda: results, RECOVERY_TIMEOUT)
        deadline = self.events.now + STALL_NS + 3 * SECOND
        self.wait_until(lambda: self.events.now > deadline)
        self._check_crowd()

    def _check_crowd(self) -> None:
        changes = [event.item for event in self.model.reference.events_since(b"", (), 1, flags=0)]
        changed_keys = {item.key for item in changes}

        @cache
        def changes_in(ranges: tuple[kv.kv_key_range, ...]) -> list[kv.kv_item]:
            keys = {key for key in changed_keys for span in ranges if matches(span, key)}
            return [item for item in changes if item.key in keys]

        for watcher in self._crowd:
            items, expected = watcher.items, changes_in(watcher.ranges)
            if items != expected:
                problem = "still waits" if items == expected[: len(items)] else "has wrong events"
                raise Violation(
                    f"a watcher of {watcher.ranges} {problem}: it has the revisions "
                    f"{[item.mod_revision for item in items]} instead of "
                    f"{[item.mod_revision for item in expected]}"
                )
