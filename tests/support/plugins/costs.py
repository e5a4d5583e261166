"""The option --costs, which measures the tests, and names those whose marker contradicts that.

A test's cost is the CPU time of pytest's process and all its descendants, such as nodes and
compilers. Fixtures that several tests share count only toward their file, but a cheap test may be
deep because they are costly. Tests of the core, and deep ones with a reason, may cost anything.
"""

import os
from collections import Counter, defaultdict
from collections.abc import Generator
from contextlib import suppress
from operator import add, sub
from pathlib import Path
from statistics import mean
from time import monotonic
from typing import NamedTuple

import pytest

from tests.support.plugins.selection import is_in_core

MAX_CPU_SECONDS = 0.5
"""A test is deep if its cases cost more than this on average."""

MAX_SECONDS = 10
"""It's also deep if they wait this long, because they hold up a worker."""

TOLERANCE = 3
"""The factor by which a cost must miss its limit to be reported. Machines differ that much."""

_MAX_LINES = 15


def cpu_seconds(pid: int) -> float:
    """Return the CPU time of a process and of its living and reaped descendants (proc(5))."""
    seconds, directory = 0.0, Path(f"/proc/{pid}")
    with suppress(OSError):  # it has exited
        fields = (directory / "stat").read_bytes().rpartition(b")")[2].split()
        seconds = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
        for thread in (directory / "task").iterdir():
            with suppress(OSError):
                children = (thread / "children").read_text().split()
                seconds += sum(cpu_seconds(int(child)) for child in children)
    return seconds


class Cost(NamedTuple):
    cpu_seconds: float
    seconds: float

    @property
    def share_of_limit(self) -> float:
        return max(self.cpu_seconds / MAX_CPU_SECONDS, self.seconds / MAX_SECONDS)


class CostMeter:
    """A pytest plugin that adds a test's cost to the report of its teardown."""

    def __init__(self) -> None:
        self._start = self._shared = Cost(0, 0)
        self._is_in_shared_fixture = False

    def _since(self, start: Cost) -> Cost:
        return Cost(cpu_seconds(os.getpid()) - start.cpu_seconds, monotonic() - start.seconds)

    def pytest_collection_finish(self) -> None:
        self._start = self._since(Cost(0, 0))

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(
        self, fixturedef: pytest.FixtureDef
    ) -> Generator[None, object, object]:
        if fixturedef.scope == "function" or self._is_in_shared_fixture:
            return (yield)
        self._is_in_shared_fixture, start = True, self._since(self._shared)
        try:
            return (yield)
        finally:
            self._is_in_shared_fixture, self._shared = False, self._since(start)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            total, marker = self._since(self._start), item.get_closest_marker("deep")
            vars(report).update(
                cpu_seconds=total.cpu_seconds,
                own_cost=list(map(sub, total, self._shared, strict=True)),
                is_deep=marker is not None,
                is_exempt=is_in_core(item) or bool(marker and marker.args),
            )
            # The next test starts here, which saves half of the measurements.
            self._start = Cost(*map(add, self._start, total, strict=True))
            self._shared = Cost(0, 0)
        return report


class CostReport:
    """A pytest plugin that prints the costliest files, and the tests to mark or unmark."""

    def __init__(self) -> None:
        self._files: Counter[str] = Counter()
        self._shared: Counter[str] = Counter()
        self._functions: defaultdict[tuple[str, bool], list[Cost]] = defaultdict(list)
        self._incomplete: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.passed:
            self._incomplete.add(report.nodeid)
        elif report.when == "teardown":
            self._files[report.fspath] += report.cpu_seconds
            self._shared[report.fspath] += report.cpu_seconds - report.own_cost[0]
            if not (report.is_exempt or report.nodeid in self._incomplete):
                function = report.nodeid.partition("[")[0]
                self._functions[function, report.is_deep].append(Cost(*report.own_cost))

    def _shares_costly_fixture(self, function: str) -> bool:
        return self._shared[function.partition("::")[0]] > TOLERANCE * MAX_CPU_SECONDS

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        lines = [f"{cpu:6.1f} s  {file}" for file, cpu in self._files.most_common()]
        sections = {f"the costliest files, of {self._files.total():.0f} s of CPU": lines}
        too_costly = sections["costly tests that aren't marked deep"] = []
        too_cheap = sections["cheap tests that are marked deep"] = []
        # The gate tries fewer inputs, so only a quick run shows what a test costs there.
        is_quick = terminalreporter.config.getoption("quick")
        for (function, is_deep), costs in sorted(self._functions.items()):
            cost = Cost(*map(mean, zip(*costs, strict=True)))
            line = f"{cost.cpu_seconds:6.1f} s of CPU in {cost.seconds:5.1f} s  {function}"
            if (
                is_deep
                and cost.share_of_limit < 1 / TOLERANCE
                and not self._shares_costly_fixture(function)
            ):
                too_cheap.append(line)
            elif is_quick and not is_deep and cost.share_of_limit > TOLERANCE:
                too_costly.append(line)
        for title, lines in sections.items():
            if lines:
                terminalreporter.section(f"{title} ({min(len(lines), _MAX_LINES)} of {len(lines)})")
                terminalreporter.write_line("\n".join(lines[:_MAX_LINES]))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("sunrpc-kv").addoption(
        "--costs",
        action="store_true",
        help="print the costliest files, and the tests whose cost contradicts their marker",
    )


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("costs"):
        config.pluginmanager.register(CostMeter())
        config.pluginmanager.register(CostReport())
