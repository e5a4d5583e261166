"""Programs with the real client, service and forwarder, on a simulated cluster.

`test_simulation` checks that they detect the `client_mutants`.
"""

import logging
import os
import random
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.simulation import client_mutants
from tests.simulation.mutants import MUTANTS
from tests.simulation.programs import lease_programs
from tests.simulation.programs.cluster import THEMES, Programs, ProgramScenario
from tests.simulation.world import SECOND, Violation

# Few random scenarios lose a lease while a program holds it, so this one aims at that.
CONTESTED_LOCKS = ProgramScenario(
    programs=(lease_programs.hold_lock, lease_programs.hold_lock, *[lease_programs.hold_lease] * 3),
    nodes=1, applications=3, client_fault_interval=SECOND, cancel_share=0.0, duration=8 * SECOND,
)  # fmt: skip
EXPECTED_EVENTS = """
    elections; forwarded calls; sessions forgotten; leases expired;
    clients cut off; clients with slow replies; programs cancelled; watches interrupted;
    writes reported as unknown; writes reported as not executed; ranges deleted in steps;
    programs overtaken by a compaction; copies completed after a compaction;
    leases lost by programs; locks that were not free; programs ended by StoreClosedError
"""
EXPECTED_CHECKS = """
    executions; outcomes; puts; conflicts; transactions; updates; deletes; reads; events; copies;
    leaders; leases; TTLs; holders; expiries; fencing tokens; registrations; handovers
"""


@pytest.fixture(autouse=True)
def _disable_logging() -> Iterator[None]:
    """Turn off logging, because nodes and clients would log every fault."""
    logging.disable()
    yield
    logging.disable(logging.NOTSET)


def names_in(text: str) -> list[str]:
    return " ".join(text.split()).split("; ")


@pytest.mark.core
@pytest.mark.parametrize("theme", THEMES)
def test_short_run_has_no_violations(theme: str) -> None:
    counts = Programs.play(0, ProgramScenario(programs=THEMES[theme], duration=2 * SECOND))
    assert counts["programs completed"]


@pytest.mark.core
def test_run_is_repeatable_with_trace() -> None:
    programs = tuple(program for theme in THEMES.values() for program in theme[-4:])
    scenario = ProgramScenario(programs=programs, applications=1, duration=SECOND)
    traces: list[list[str]] = [[], []]
    first, second = (Programs.play(1, scenario, trace=lines.append) for lines in traces)
    assert traces[0] == traces[1] != []
    assert first == second


@pytest.mark.deep
def test_seeds_have_no_violations() -> None:
    total: Counter[str] = Counter()
    for seed, programs in enumerate([*THEMES.values()] * 5):
        scenario = ProgramScenario.draw(random.Random(seed))  # noqa: S311
        total.update(Programs.play(seed, scenario.but(programs=programs)))
    for seed in range(3):
        total.update(Programs.play(seed, CONTESTED_LOCKS))
    checks = [f"{subject} checked in programs" for subject in names_in(EXPECTED_CHECKS)]
    assert not [name for name in (*names_in(EXPECTED_EVENTS), *checks) if not total[name]]


@pytest.mark.deep
def test_run_is_independent_of_hash_seed() -> None:
    first, second = (
        subprocess.check_output(
            [sys.executable, "-m", "tests.simulation", "programs", "9"],
            cwd=Path(__file__).resolve().parents[2],
            env=os.environ | {"PYTHONHASHSEED": seed},
            timeout=120,
        )
        for seed in "12"
    )
    assert first == second
    assert first.count(b"\n") > 500


def test_failed_run_leaves_no_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    MUTANTS["count ttl from reply to renewal"].apply(monkeypatch)
    world = Programs(0, client_mutants.LEASES)
    with pytest.raises(Violation, match="wrong expiries"):
        world.run_to_end()
    assert not any(loop.tasks for loop in (world.loop, *world.node_loops))


@pytest.mark.deep
def test_mutant_scenarios_pass_without_mutants() -> None:
    for scenario in {mutant.scenario for mutant in MUTANTS.values()}:
        if isinstance(scenario, ProgramScenario):
            Programs.play(0, scenario)
