"""Situations that a simulation must reach, each with a scenario that aims at it.

Any change to the product's timing gives every seed another run, so no test may rely on a seed. Most
seeds of a scenario reach all of its events, and a test tries one after another until they have.
"""

import logging
import random
from collections import Counter
from typing import NamedTuple

import pytest

from kvstore._generated import kv
from tests.simulation.cores import Cores
from tests.simulation.limits import draw_limits
from tests.simulation.model_mutants import RANDOM_CALLS
from tests.simulation.mutants import DEATHS, OVERTAKEN_CHANGES, UNAWARE_LEADERS
from tests.simulation.scenario import (
    ELECTIONS_DURING_LEASES,
    ENTRY_REPLACED_TWICE,
    FAULT_KINDS,
    CoreScenario,
    LastingFaults,
    NodeScenario,
    Scenario,
)
from tests.simulation.store import Nodes
from tests.simulation.world import MS

MAX_SEEDS = 50


class Aim(NamedTuple):
    """A scenario, and the names of the counts that it must raise, separated by semicolons."""

    scenario: Scenario
    events: str

    @property
    def names(self) -> list[str]:
        return " ".join(self.events.split()).split("; ")


CORES = CoreScenario()
NODES = NodeScenario(duration=2_000 * MS, fault_interval=200 * MS)
FEW_CLIENTS = NODES.but(clients=2, read_only_clients=0, local_clients=0, lease_holders=0)
LOW_LIMITS = draw_limits(random.Random(), share=1.0)  # noqa: S311 (all of them)
LASTING_FAULTS = LastingFaults(sync_time=250 * MS, round_trip=20 * MS, has_dead_minority=True)
LASTING_EVENTS = """
    runs with lasting slow disks; runs with lasting slow links; runs with a dead minority
"""
DEATH_EVENTS = "deaths during an addition; deaths during a promotion; deaths during a removal"

AIMS = {
    "cores with all faults": Aim(
        CORES.but(max_inflight_bytes=12, sync_jitter=20 * MS, power_loss=6),
        """
        elections; snapshots installed; torn tails; lost writes; fsync failures; transfers; reads;
        replaced tails; send windows at their byte limit; crashes; power losses; partitions; pauses
        """,
    ),
    "cores with triggered faults": Aim(
        CORES.with_only(crash=1, isolate=1).but(trigger_share=0.6, proposal_interval=2 * MS),
        "faults after an election; faults after an append; faults after a sent snapshot",
    ),
    "cores with stale tails": Aim(UNAWARE_LEADERS, "appends that end before a stale tail"),
    "cores with an entry that is replaced twice": Aim(
        ENTRY_REPLACED_TWICE, "writes replaced and restored"
    ),
    "cores with late outputs": Aim(
        CORES.with_only(campaign=1).but(
            immediate_output_share=0.0, pre_vote=False, check_quorum=False, fault_interval=20 * MS
        ),
        "commits that appeared in a later term",
    ),
    "cores with changing members": Aim(
        CORES.with_only(membership_change=1).but(nodes=2, min_voters=1, fault_interval=10 * MS),
        "leaders that were removed; groups of one voter",
    ),
    "cores with lasting faults": Aim(
        CORES.but(membership_change=0, lasting_faults=LASTING_FAULTS), LASTING_EVENTS
    ),
    "cores that die": Aim(DEATHS, DEATH_EVENTS),
    "cores with overtaken changes": Aim(OVERTAKEN_CHANGES, "changes overtaken by a snapshot"),
    "nodes with all clients": Aim(
        NODES.with_only(transfer=1, pause=1, partition=1, stall=1).but(
            duration=3_500 * MS, random_writers=2, hint_share=0.3, max_log_entries=40, kept_size=0
        ),
        """
        elections; transfers; snapshots; snapshots installed; compactions during a snapshot;
        partitions; pauses; messages delivered after a stall; leases expired; leases renewed; keys
        that expired with a lease; reads with consistency linearizable; reads with consistency
        lease; reads with consistency serializable; reads of known age; reads by lease; local reads
        by lease; local reads with consistency serializable; local reads of known age; local reads
        of leased keys; local misses; local readers paused; cached items checked; ranges deleted;
        events watched; watches compacted away; leases withdrawn; leases suspended; pages checked;
        revisions compacted away; content comparisons; feature levels raised; clock updates; random
        hints; counts of copies checked; watches across a snapshot
        """,
    ),
    "nodes with random calls at low limits": Aim(
        RANDOM_CALLS.with_only(new_segment=3, crash=1).but(
            limits=LOW_LIMITS, low_limit_share=1.0, damage_share=1.0, fault_interval=200 * MS
        ),
        f"""
        commands rejected with code {kv.KV_DENIED}; commands rejected with code {kv.KV_TOO_LARGE};
        commands rejected with code {kv.KV_BUSY}; stored results checked; leased keys checked;
        segments replaced; damaged files noticed; trial power losses; recovered logs checked
        """,
    ),
    "nodes with few sessions": Aim(
        FEW_CLIENTS.with_only(crash=1).but(
            clients=8, max_sessions=5, downtime=5 * MS, fault_interval=100 * MS, request_loss=0.15,
            give_up_share=0.2,
        ),
        """
        retries under a session; changes that needed several attempts; duplicate changes; changes
        reported as not executed; clients that gave up; sessions forgotten; sessions lost
        """,
    ),
    "nodes that restart": Aim(
        FEW_CLIENTS.with_only(crash=3, power_loss=2, failing_sync=1, shutdown=1).but(
            duration=4_000 * MS, fault_interval=60 * MS, downtime=20 * MS, max_log_entries=40
        ),
        """
        leaders that led again after a restart; starts from a snapshot; crashes; crashes during a
        write; crashes during a start; power losses; power losses with unsynced writes; fsync
        failures; shutdowns
        """,
    ),
    "nodes with bad disks": Aim(
        FEW_CLIENTS.with_only(full_disk=8, hanging_disk=1).but(
            fault_interval=100 * MS, fault_duration=400 * MS
        ),
        "full disks; writes to a full disk; hanging disks; alarms raised",
    ),
    "nodes with interrupted elections": Aim(
        FEW_CLIENTS.with_only(restart_followers=2, interrupted_transfer=1, stalled_election=1).but(
            duration=6_000 * MS, fault_interval=400 * MS, think_time=40 * MS
        ),
        """
        leaders cut off during a transfer; followers restarted during an election; stalled elections
        """,
    ),
    "nodes with changing members": Aim(
        FEW_CLIENTS.with_only(membership_change=1).but(nodes=5, fault_interval=40 * MS),
        "membership changes; members removed; blackouts after a membership change",
    ),
    "nodes with triggered faults": Aim(
        FEW_CLIENTS.with_only(membership_change=3, isolate=1).but(
            duration=3_000 * MS, trigger_share=0.6, max_log_entries=40, kept_size=0,
            blackout_share=0.0, fault_interval=100 * MS,
        ),
        """
        faults after an election; faults after an append; faults after a commit; faults after a sent
        snapshot; faults after a received snapshot; faults after a proposed membership change;
        faults after a committed membership change
        """,
    ),
    "nodes that die": Aim(FEW_CLIENTS.but(duration=0, death_rounds=4), DEATH_EVENTS),
    "nodes with overtaken changes": Aim(
        FEW_CLIENTS.with_only(membership_change=1).but(
            nodes=5, overtaking_share=1.0, max_log_entries=40, kept_size=0, blackout_share=0.0,
            duration=1_000 * MS, fault_interval=100 * MS,
        ),
        "changes overtaken by a snapshot",
    ),
    "nodes with elections during leases": Aim(
        ELECTIONS_DURING_LEASES.but(duration=1_000 * MS),
        """
        elections during a read lease; restarts during a read lease; late messages during a read
        lease
        """,
    ),
    "nodes with weak leaders": Aim(
        FEW_CLIENTS.but(nodes=5, weak_leader_share=0.4, filler_timeout=1000 * MS), "weak leaders"
    ),
    "nodes with reelected leaders": Aim(
        FEW_CLIENTS.with_only(reelect_old_leader=1).but(
            nodes=5, filler_timeout=1000 * MS, fault_interval=500 * MS, duration=3_000 * MS
        ),
        "leaders that lost entries and led again; entries reported as not executed",
    ),
    "nodes with replaced membership changes": Aim(
        FEW_CLIENTS.with_only(isolate_proposer=9, membership_change=1).but(fault_interval=300 * MS),
        "membership changes reported as not executed",
    ),
    "nodes with lasting faults": Aim(
        NODES.but(duration=1_000 * MS, membership_change=0, lasting_faults=LASTING_FAULTS),
        LASTING_EVENTS,
    ),
}  # fmt: skip


@pytest.mark.deep
@pytest.mark.parametrize("aim", AIMS.values(), ids=AIMS)
def test_events_are_reached_without_violations(aim: Aim, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.CRITICAL)  # nodes would log hundreds of faults
    world = Cores if isinstance(aim.scenario, CoreScenario) else Nodes
    counts: Counter[str] = Counter()
    for seed in range(MAX_SEEDS):
        counts += world.play(seed, aim.scenario)
        if all(counts[name] for name in aim.names):
            break
    assert not [name for name in aim.names if not counts[name]]


def test_random_scenarios_have_every_fault() -> None:
    rng = random.Random(0)  # noqa: S311 (must be repeatable)
    scenarios = [world.draw(rng) for world in (Cores, Nodes) for _ in range(500)]
    others = (
        "trigger_share",
        "weak_leader_share",
        "overtaking_share",
        "death_rounds",
        "lasting_faults",
    )
    for setting in (*FAULT_KINDS, *others):
        assert any(getattr(scenario, setting) for scenario in scenarios), setting
