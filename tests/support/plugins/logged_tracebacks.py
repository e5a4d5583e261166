"""A test fails if it logs a traceback that it does not expect.

Servers log an exception and carry on, so the test could pass for the wrong reason. A test that
provokes one says so with regular expressions, one of which must match the exception's own line:

    @pytest.mark.logs_traceback("RuntimeError: on purpose")

This plugin sees the records of the test's process. Helpers that start another process pass its
output to `scan_output`. The log of a node that several tests share is read when it stops, so its
tracebacks fail the teardown of the last of them.
"""

import logging
import re
from collections.abc import Generator
from traceback import format_exception, format_exception_only
from typing import Any, NamedTuple

import pytest

from tests.support.plugins.reruns import FinalError

MESSAGE = "an unexpected traceback was logged"
"""The start of the failure's message."""

# The lines of an exception group start with "  | ". Of a chain, only the last exception counts.
_TRACEBACK = re.compile(
    r"Traceback \(most recent call last\):\r?\n(?:  .*\n)*?(?:  \| )?(\S.*)$"
    r"(?!\s+(?:During handling of the above|The above exception was))",
    re.MULTILINE,
)


class _Traceback(NamedTuple):
    exception: str
    text: str


_tracebacks: list[_Traceback] = []
"""Only text, because an exception would keep alive the objects that tests expect to be freed."""


def scan_output(output: str | bytes | None) -> None:
    """Record the tracebacks in the output of another process, which may be JSON lines."""
    text = output.decode(errors="replace") if isinstance(output, bytes) else output or ""
    for match in _TRACEBACK.finditer(text.replace("\\n", "\n")):
        start = max(0, match.start() - 1000)  # with the message, or the end of the cause
        _tracebacks.append(_Traceback(match[1], match.string[start : match.end()]))


def pytest_configure() -> None:
    make_record = logging.getLogRecordFactory()

    # Unlike a handler, a factory also sees the records that a rate limit drops.
    def make_and_scan(*arguments: Any, **options: Any) -> logging.LogRecord:
        record = make_record(*arguments, **options)
        if record.exc_info and (error := record.exc_info[1]) is not None:
            text = f"{record.name}: {record.msg}\n{''.join(format_exception(error))}"
            _tracebacks.append(_Traceback("".join(format_exception_only(error)), text))
        return record

    logging.setLogRecordFactory(make_and_scan)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    try:
        yield
    except Exception as error:
        if report := _take_unexpected(item):  # it may explain the failure
            raise FinalError(report) from error
        raise
    if report := _take_unexpected(item):
        raise FinalError(report, pytrace=False)


pytest_runtest_setup = pytest_runtest_teardown = pytest_runtest_call


def _take_unexpected(item: pytest.Item) -> str:
    """Forget the recorded tracebacks. Return a report of the unexpected ones, or ""."""
    patterns = [text for marker in item.iter_markers("logs_traceback") for text in marker.args]
    unexpected: dict[str, str] = {}
    while _tracebacks:
        exception, text = _tracebacks.pop()
        if not any(re.search(pattern, exception) for pattern in patterns):
            unexpected[exception.strip()] = text
    if not unexpected:
        return ""
    return f"{MESSAGE}: {'; '.join(unexpected)}\n\n" + "\n\n".join(unexpected.values())
