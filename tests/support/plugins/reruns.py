"""The failures that pytest-rerunfailures may retry.

A test runs once more if it is marked `timed` or ran out of time, because a busy machine can explain
that. Any other failure may be a race, which a rerun would hide. Only the core, outside CI, retries
those too, since it must pass for a newcomer on any machine.

The rerun is in the same process, where it fails again if an earlier test has left the state that
broke it. pyproject.toml has the delay and the limit.
"""

import os
from collections.abc import Generator
from subprocess import TimeoutExpired

import pytest
import pytest_rerunfailures

from rpcgen_py.errors import ReplyTimeout

# A test that crashes its worker is never retried. To track such tests, the plugin would start a
# server thread, even with -n0, and Python warns of every fork while another thread runs.
pytest_rerunfailures.HAS_PYTEST_HANDLECRASHITEM = False


class FinalError(pytest.fail.Exception):
    """A failure that load can't explain. `rerun_except` in pyproject.toml names this class."""


def pytest_itemcollected(item: pytest.Item) -> None:
    option = item.config.option
    is_newcomer = option.core and not os.environ.get("CI")
    if option.reruns and not (is_newcomer or item.get_closest_marker("timed")):
        item.add_marker(pytest.mark.flaky(reruns=option.reruns, condition=_is_timeout))


def _is_timeout(error: BaseException | None) -> bool:
    """Judge the error alone. `only_rerun` would also accept an assertion in an `except` block."""
    return isinstance(error, TimeoutError | TimeoutExpired | ReplyTimeout)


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
