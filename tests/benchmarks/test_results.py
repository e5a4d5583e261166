"""The saved results, and runs in which a section fails."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from benchmarks.calls.run import RATIOS
from benchmarks.figures import read_figures
from benchmarks.interleave import median_pair
from benchmarks.report import Row, Section, create_result, save
from benchmarks.workloads.run import WORKLOADS

PROJECT = Path(__file__).resolve().parents[2]


def test_section_replaces_only_its_own_results(tmp_path: Path) -> None:
    for name, rate, version in (("b", 1.0, "3.4"), ("a", 2.0, "3.4"), ("b", 3.0, "3.5")):
        rows = [Row(f"put {name}", {"calls/s": str(rate)})]
        result = create_result(Section(name, rows, {"put": rate}, {"etcd": version}))
        save(name, result, order=["a", "b", "c"], directory=tmp_path)
    results = json.loads((tmp_path / "results.json").read_text())
    assert [(result["figures"]["put"], result["peers"]["etcd"]) for result in results.values()] == [
        (2.0, "3.4"),
        (3.0, "3.5"),
    ]
    lines = (tmp_path / "results.md").read_text().splitlines()
    assert "- Peers: etcd 3.4; etcd 3.5" in lines
    assert [line for line in lines if "| put" in line] == ["| put a | 2.0 |", "| put b | 3.0 |"]


def test_section_without_its_tools_does_not_stop_the_next(tmp_path: Path) -> None:
    process = subprocess.run(
        [sys.executable, "-m", "benchmarks", "--quick", "workloads", "raft"],
        cwd=PROJECT,
        env={"PATH": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert process.returncode == 1
    assert "etcd: command not found; on Debian, install etcd-server\n" in process.stderr
    assert process.stderr.splitlines()[-1].startswith("workloads: failed")
    assert "| log of 1,000 entries |" in process.stdout


def test_published_ratios_are_quotients_of_their_rates() -> None:
    figures: Any = read_figures()
    rates = {
        "cache.redis.again": ("cache.rate.again", "cache.rate.redis"),
        **{f"calls.{name}": (f"calls.ours.{name}", f"calls.theirs.{name}") for name in RATIOS},
        **{
            f"workloads.{language}.{row}": tuple(
                f"workloads.{language}-{side}.{row}" for side in ("rate", "etcd-rate")
            )
            for language in ("python", "go")
            for row, *_ in WORKLOADS
        },
    }
    for name, (ours, theirs) in rates.items():
        assert figures[name] == pytest.approx(figures[ours] / figures[theirs], rel=1e-3), name


def test_median_pair_comes_from_one_round() -> None:
    """The median of each side would be 8 and 5, whose quotient no round had."""
    assert median_pair([10, 8, 6], [10, 4, 5]) == (6, 5)
