"""Log rate limiting, which suppresses floods of similar messages."""

import logging
import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from _sunrpc_stdlib.rate_limited_log import BURST, PAUSE, RateLimitFilter
from tests.rpcgen_py.runtime.transport.harness import in_thread

pytestmark = pytest.mark.core

KINDS = ("%s does that", "%s does this")


def log_record(level: int, text: str) -> logging.LogRecord:
    return logging.LogRecord("of peers", level, __file__, 1, text, ("100% client",), None)


def count_suppressed(record: logging.LogRecord) -> int:
    """Return the number of suppressed messages that this record reports."""
    match = re.search(r"\((\d+) more like this", record.getMessage())
    return int(match[1]) if match else 0


@given(st.lists(st.tuples(st.floats(0, 3 * PAUSE), st.sampled_from(KINDS)), max_size=100))
def test_lines_are_logged_or_counted(
    steps: list[tuple[float, str]],
) -> None:
    now = 1000.0
    log_filter = RateLimitFilter(lambda: now)
    for kind in KINDS:
        line_count, suppressed, duration = 0, 0, 0.0
        for pause, other_kind in steps:
            now += pause
            duration += pause
            record = log_record(logging.WARNING, kind)
            if log_filter.filter(record):
                line_count += 1
                suppressed += count_suppressed(record)
            log_filter.filter(log_record(logging.WARNING, f"another: {other_kind}"))
        assert line_count <= BURST + duration / PAUSE + 1e-6
        now += PAUSE
        last = log_record(logging.ERROR, kind)
        assert log_filter.filter(last)
        assert last.getMessage().startswith("100% client does")
        assert line_count + suppressed + count_suppressed(last) == len(steps)
        assert log_filter.filter(log_record(logging.INFO, kind))  # INFO is not rate-limited


def test_second_filter_remembers_nothing() -> None:
    """Filter as kvd does. Lines with a count differ, so the second filter would keep each one."""
    now = 1000.0
    first, second = RateLimitFilter(lambda: now), RateLimitFilter(lambda: now)
    for _ in range(10 * BURST):
        now += PAUSE / 3
        record = log_record(logging.WARNING, KINDS[0])
        assert not first.filter(record) or second.filter(record)
    assert not vars(second)["_states"]


def test_signal_handler_can_interrupt_filter() -> None:
    class Interrupting(str):
        """A string whose `__hash__` re-enters the filter, as a signal handler might."""

        __slots__ = ()

        def __hash__(self) -> int:
            assert log_filter.filter(log_record(logging.WARNING, "the handler's"))
            return super().__hash__()

    log_filter = RateLimitFilter()
    record = log_record(logging.WARNING, Interrupting("%s"))
    assert in_thread(lambda: log_filter.filter(record)).result(20)
