"""The report of skipped tests, and the option --accepted-skips."""

from collections import Counter
from pathlib import Path

import pytest

MAX_REASONS = 8
"""The maximum number of reasons in the report. The most frequent ones come first."""


class SkipReport:
    """A pytest plugin that counts and reports the skipped tests.

    CI passes a list of accepted reasons. If a test is skipped for another reason, the run fails.
    Otherwise nobody might notice that the test no longer runs.
    """

    def __init__(self, accepted: frozenset[str] | None) -> None:
        self.accepted = accepted
        self.reasons: Counter[str] = Counter()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._count(report)

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._count(report)

    def _count(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.skipped and isinstance(report.longrepr, tuple):
            self.reasons[report.longrepr[2].removeprefix("Skipped: ")] += 1

    def _unlisted_reasons(self) -> list[str]:
        if self.accepted is None:
            return []
        return [reason for reason in sorted(self.reasons) if reason not in self.accepted]

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._unlisted_reasons() and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        reasons = self.reasons.most_common()
        for reason, count in reasons[:MAX_REASONS]:
            terminalreporter.write_line(f"skipped {count}: {reason}")
        if other_reasons := reasons[MAX_REASONS:]:
            count = sum(count for _, count in other_reasons)
            terminalreporter.write_line(
                f"skipped {count} for {len(other_reasons)} other reasons: -rs lists all"
            )
        for reason in self._unlisted_reasons():
            terminalreporter.write_line(f"FAILED: this skip is not listed: {reason}", red=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("sunrpc-kv").addoption(
        "--accepted-skips",
        type=Path,
        metavar="PATH",
        help="file of allowed skip reasons (one per line, # comments); other skips fail the run",
    )


def pytest_configure(config: pytest.Config) -> None:
    path: Path | None = config.getoption("accepted_skips")
    accepted = None
    if path is not None:
        lines = (line.strip() for line in path.read_text().splitlines())
        accepted = frozenset(line for line in lines if line and not line.startswith("#"))
    config.pluginmanager.register(SkipReport(accepted), "skip-report")
