"""The check that no lease expires early in real time, whatever the replicated clock says."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import LeaseGranted, LeaseKept
from tests.kvstore.kvd.mvcc.reference_state_machine import ReferenceLease
from tests.simulation.world import MS

if TYPE_CHECKING:
    from tests.simulation.store import Nodes


class LeaseTimes:
    """For each lease, the time before which it must not expire, even by the fastest clock."""

    def __init__(self, world: Nodes) -> None:
        self._world = world
        # The `id` of a command's data → the data, which keeps the `id` in use, and its arrival
        self._arrivals: dict[int, tuple[bytes, int]] = {}
        self._earliest_expiries: dict[int, int] = {}

    def on_request(self, data: bytes) -> None:
        """Record that a client's command has just arrived at a node."""
        self._arrivals[id(data)] = data, self._world.events.now

    def on_applied(self, entry: raft.entry, old_leases: dict[int, ReferenceLease]) -> None:
        """Check the leases that the model has just ended, and record those that it has renewed."""
        world = self._world
        leases, change = world.model.reference.leases, world.model.commands[entry.index].change
        if isinstance(change, commands.command_change_COMMAND_EXPIRE):
            for lease in old_leases.keys() - leases.keys():
                world.counts["leases expired"] += 1
                if world.events.now < self._earliest_expiries.get(lease, 0):
                    world.report_violation(f"lease {lease} has expired early")
        elif isinstance(world.model.results[entry.index], LeaseGranted | LeaseKept):
            # The arrival is unknown if a node has read the entry from its disk.
            _, arrival = self._arrivals.get(id(entry.data), (b"", 0))
            for lease, new in leases.items():
                if new != old_leases.get(lease):
                    world.counts["leases renewed"] += bool(new.renewals)
                    ttl = int(new.ttl * MS * (1 - world.scenario.clock_drift))
                    self._earliest_expiries[lease] = arrival and arrival + ttl
