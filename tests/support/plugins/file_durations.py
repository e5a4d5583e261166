"""The option --file-durations, with which `.ci/run` finds the slowest files of all its runs."""

from collections import defaultdict
from pathlib import Path

import pytest


class FileDurations:
    """A pytest plugin that adds up the time of each file's tests, including their fixtures."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._seconds: defaultdict[str, float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._seconds[report.fspath] += report.duration

    def pytest_sessionfinish(self) -> None:
        with self._path.open("a") as file:
            file.writelines(f"{seconds:.2f} {name}\n" for name, seconds in self._seconds.items())


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("sunrpc-kv").addoption(
        "--file-durations",
        type=Path,
        metavar="PATH",
        help="append a line with the seconds and the name of each test file to PATH",
    )


def pytest_configure(config: pytest.Config) -> None:
    path: Path | None = config.getoption("file_durations")
    if path is not None and not hasattr(config, "workerinput"):
        config.pluginmanager.register(FileDurations(path))
