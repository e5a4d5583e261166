"""Counts of the operations that tests have checked. pytest prints them at the end of each run."""

import re
from collections import Counter
from collections.abc import Generator
from typing import Any

import pytest

operation_counts: Counter[str] = Counter()
"""Counts by name, such as "calls in histories". Tests and their helpers add to them."""


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None, object, object]:
    """Count the random inputs for which a test has passed, as Hypothesis reports them."""
    result = yield
    statistics = getattr(item, "hypothesis_statistics", "")
    operation_counts["random inputs"] += sum(map(int, re.findall(r"(\d+) passing", statistics)))
    return result


def pytest_sessionfinish(session: pytest.Session) -> None:
    if hasattr(session.config, "workeroutput"):  # only in a worker process of pytest-xdist
        session.config.workeroutput["operation_counts"] = dict(operation_counts)


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Add the counts of a worker process."""
    operation_counts.update(getattr(node, "workeroutput", {}).get("operation_counts", {}))


def pytest_terminal_summary(terminalreporter: Any) -> None:
    for name, count in sorted((+operation_counts).items()):  # unary `+` drops zero counts
        terminalreporter.write_line(f"{name}: {count:,}")
