"""The saved results, and runs in which a section fails."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

from benchmarks.report import Row, Section, create_result, save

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
