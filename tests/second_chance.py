"""The option --second-chance: if only a few tests have failed, they run once more, alone.

So a busy machine does not decide whether `make test` and CI pass. A test that needs its second
chance is still a bug, of the test or of the product, and the run names it UNSTEADY.
"""

from __future__ import annotations

import json
import subprocess
import sys
import tempfile
from collections.abc import Generator
from pathlib import Path

import pytest

from tests import hanging_tests

MAX_FAILURES = 5
"""If more tests than this fail, a busy machine is not the cause."""


class FirstRun:
    """A pytest plugin that records the failed tests, and decides whether they may run again."""

    def __init__(self) -> None:
        self.failed_tests: list[str] = []
        self.is_final = False
        """True if a second run must not make this one pass."""
        self._causes: set[str] = set()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self.is_final |= report.failed

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if not report.failed:
            return
        self.failed_tests.append(report.nodeid)
        # A fixture that fails takes the other tests of its file with it.
        self._causes.add(report.fspath if report.when == "setup" else report.nodeid)
        self.is_final |= (
            report.when not in {"setup", "call"}  # a teardown may belong to an earlier test
            or "never_retried" in report.keywords
            or hanging_tests.MESSAGE in report.longreprtext
            or len(self._causes) > MAX_FAILURES
        )

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, error: object) -> None:
        self.is_final |= bool(error)  # the other tests of a crashed worker may not have run

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        self.is_final |= bool(session.shouldfail or session.shouldstop)  # as with -x


class SecondRun:
    """A pytest plugin that runs only the listed tests, and fails unless all of them pass."""

    def __init__(self, tests: list[str]) -> None:
        self._remaining = set(tests)
        self._files = {test.partition("::")[0] for test in tests}

    def pytest_ignore_collect(self, collection_path: Path, config: pytest.Config) -> bool | None:
        return (
            collection_path.match("test_*.py")
            and collection_path not in {config.rootpath / file for file in self._files}
        ) or None

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid in self._remaining]

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.when == "call" and report.passed:
            self._remaining.discard(report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._remaining:  # even if they were only skipped
            session.exitstatus = pytest.ExitCode.TESTS_FAILED


def forbid(config: pytest.Config) -> None:
    """Deny the second chance, because the run fails for another reason than its failed tests."""
    if first_run := config.pluginmanager.get_plugin("first-run"):
        first_run.is_final = True


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sunrpc-kv")
    group.addoption(
        "--second-chance",
        action="store_true",
        help=f"if at most {MAX_FAILURES} tests fail, run them once more, alone",
    )
    group.addoption("--second-run", type=Path, help="JSON list of the tests to run once more")


@pytest.hookimpl(wrapper=True)
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    if path := config.getoption("second_run"):
        config.pluginmanager.register(SecondRun(json.loads(path.read_text())))
        return (yield)
    if not config.getoption("second_chance") or hasattr(config, "workerinput"):
        return (yield)
    config.pluginmanager.register(first_run := FirstRun(), "first-run")
    code = yield
    if code != pytest.ExitCode.TESTS_FAILED or first_run.is_final or not first_run.failed_tests:
        return code
    return _run_again(config, first_run.failed_tests)


def _run_again(config: pytest.Config, tests: list[str]) -> int:
    print("\n== These run once more, alone, since a busy machine may be the cause.", flush=True)
    with tempfile.NamedTemporaryFile("w") as file:
        json.dump(tests, file)
        file.flush()
        options = (*config.invocation_params.args, "--numprocesses=0", f"--second-run={file.name}")
        result = subprocess.run([sys.executable, "-m", "pytest", *options], check=False)
    if result.returncode:
        return pytest.ExitCode.TESTS_FAILED
    print("\n== UNSTEADY: these tests failed, and then passed alone. Mend or report them.")
    print(*(f"UNSTEADY {test}" for test in tests), sep="\n")
    return pytest.ExitCode.OK
