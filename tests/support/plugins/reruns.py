"""The failures that pytest-rerunfailures may retry.

A test runs once more if it is marked `timed`, because a busy machine can explain its failure. Any
other failure may be a race, and any timeout a hang, which a rerun would hide. Only the core retries
those too, outside CI and except for `_GUARANTEES`, since it must pass on a newcomer's busy machine.

The rerun is in the same process, where it fails again if an earlier test has left the state that
broke it. pyproject.toml has the delay and the limit.
"""

import os
import re
from collections.abc import Generator

import pytest
import pytest_rerunfailures

_GUARANTEES = re.compile(
    r"/(contract|locks|raft|replica|simulation|storage)/|/test_(recovery|three_nodes)\.py"
    r"|(?<![a-z])(hang|lock|lose|loss|lost|once|twice)|deadlock"
)
"""The places and names of the tests that look for two lock holders, a lost write or a hang."""

# A test that crashes its worker is never retried. To track such tests, the plugin would start a
# server thread, even with -n0, and Python warns of every fork while another thread runs.
pytest_rerunfailures.HAS_PYTEST_HANDLECRASHITEM = False


class FinalError(pytest.fail.Exception):
    """A failure that load can't explain. `rerun_except` in pyproject.toml names this class."""


def pytest_itemcollected(item: pytest.Item) -> None:
    option = item.config.option
    is_newcomer = option.core and not os.environ.get("CI")
    is_excused = is_newcomer and not _GUARANTEES.search(item.nodeid)
    if option.reruns and not (is_excused or item.get_closest_marker("timed")):
        item.add_marker(pytest.mark.flaky(reruns=0))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail a rerun that skips or xfails, because only a pass shows that the test works."""
    report = yield
    if report.skipped and getattr(item, "execution_count", 1) > 1:
        vars(report).pop("wasxfail", None)
        report.outcome, report.longrepr = "failed", "the test failed, and its rerun did not pass"
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown() -> Generator[None]:
    """Make a failed teardown final, because an earlier test may have broken a shared fixture."""
    try:
        yield
    except (Exception, pytest.fail.Exception) as error:
        raise FinalError(f"the teardown failed: {error}") from error
