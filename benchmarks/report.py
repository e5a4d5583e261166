"""The results of the benchmarks, as tables and as JSON under benchmarks/results."""

import json
import os
import platform
import re
import sys
import sysconfig
import time
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import TypedDict

RESULTS = Path(__file__).with_name("results")

_INTRODUCTION = """\
`make bench` writes this page. Clients and servers share a machine.

The machine's speed drifts, so both sides alternate for several rounds. Unless a section says
otherwise, a row shows the round with the median ratio, so that its figures divide.
For that reason, the figure for the same load can differ from row to row."""

Figures = dict[str, float | None]
"""The numbers that pages can quote, by name; see `benchmarks.figures`. None means "failed"."""


@dataclass(frozen=True)
class Row:
    """One line of a section's table: its cells by column."""

    name: str
    cells: dict[str, str]


@dataclass(frozen=True)
class Section:
    """One benchmark. `peers` has the versions of the software that it compares with."""

    title: str
    rows: list[Row]
    figures: Figures = field(default_factory=dict)
    peers: dict[str, str] = field(default_factory=dict)
    note: str = ""


class Result(TypedDict):
    """A section as results.json has it, with the conditions of its run."""

    title: str
    note: str
    date: str
    cores: int
    machine: str
    python: str
    peers: dict[str, str]
    rows: dict[str, dict[str, str]]
    figures: Figures


def create_result(section: Section) -> Result:
    """Return the result of a section that has just run on this machine."""
    cpu = re.search(r"^model name\s*: (.*)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    name = f"{platform.python_implementation()} {platform.python_version()}"
    return Result(
        title=section.title,
        note=section.note,
        date=time.strftime("%Y-%m-%d", time.gmtime()),
        cores=len(os.sched_getaffinity(0)),
        machine=f"{cpu[1] if cpu else platform.machine()}, {platform.system()}",
        python=f"{name}, built {'with' if optimised() else 'without'} optimisations",
        peers=section.peers,
        rows={row.name: row.cells for row in section.rows},
        figures={name: value and float(f"{value:.5g}") for name, value in section.figures.items()},
    )


def optimised() -> bool:
    """Return whether this interpreter was built with profile-guided optimisation.

    Distributions build it that way, though some do not record it in the configuration.
    """
    configured = sysconfig.get_config_var("CONFIG_ARGS") or ""
    return "--enable-optimizations" in configured or sys.base_prefix == "/usr"


def _conditions(result: Result) -> dict[str, list[str]]:
    return {
        "Date": [result["date"]],
        "Machine": [f"{result['cores']} cores of {result['machine']}"],
        "Python": [result["python"]],
        "Peers": [f"{peer} {version}" for peer, version in result["peers"].items()],
    }


def markdown(name: str, result: Result) -> str:
    """Return a section as Markdown. The columns are the union of the rows' cells."""
    rows = result["rows"]
    columns = list(dict.fromkeys(column for cells in rows.values() for column in cells))
    lines = [["", *columns], ["---"] * (len(columns) + 1)]
    lines += [[row, *(cells.get(column, "") for column in columns)] for row, cells in rows.items()]
    conditions = "; ".join(", ".join(texts) for texts in _conditions(result).values() if texts)
    parts = [
        f"## {result['title']}",
        f"`make bench BENCH_ARGS={name}`: {conditions}.",
        result["note"],
        "\n".join("| " + " | ".join(line) + " |" for line in lines),
    ]
    return "\n\n".join(filter(None, parts)) + "\n"


def _head(results: Iterable[Result]) -> str:
    """Return the title, and the conditions of all sections together."""
    conditions = [_conditions(result) for result in results]
    lines = [
        "# Results",
        "",
        _INTRODUCTION,
        "",
    ]
    for kind in conditions[0]:
        texts = {text for section in conditions for text in section[kind]}
        lines.append(f"- {kind}: {'; '.join(sorted(texts, key=str.lower))}")
    return "\n".join(lines) + "\n"


def save(name: str, result: Result, order: Iterable[str], directory: Path = RESULTS) -> None:
    """Replace one section in results.json and results.md. `order` names all sections."""
    path = directory / "results.json"
    saved = json.loads(path.read_text(encoding="utf-8")) if path.exists() else {}
    saved[name] = result
    results = {section: saved[section] for section in order if section in saved}
    path.write_text(json.dumps(results, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
    parts = [_head(results.values()), *(markdown(*section) for section in results.items())]
    (directory / "results.md").write_text("\n".join(parts), encoding="utf-8")
