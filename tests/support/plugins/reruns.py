"""The failures that pytest-rerunfailures must not retry.

A failed test runs once more, so that a busy machine doesn't decide the result. It runs in the same
process, where it fails again if an earlier test has left the state that broke it. pyproject.toml
has the delay and the limit.
"""

from collections.abc import Generator

import pytest
import pytest_rerunfailures

# A test that crashes its worker is never retried. To track such tests, the plugin would start a
# server thread, even with -n0, and Python warns of every fork while another thread runs.
pytest_rerunfailures.HAS_PYTEST_HANDLECRASHITEM = False


class FinalError(pytest.fail.Exception):
    """A failure that load can't explain. `rerun_except` in pyproject.toml names this class."""


def pytest_itemcollected(item: pytest.Item) -> None:
    if item.get_closest_marker("never_retried"):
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
