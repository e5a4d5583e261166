"""The tests that a command line selects, and the defaults that suit such a run.

pytest                  the core: quick tests that are marked `core` and not `timed`
pytest DIR, -k WORD     the quick tests there, which are those not marked `slow`
pytest FILE             every test in that file
pytest --slow           every test
"""

import json
import re
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

_DESELECTED_KEY = "left_out"
"""The key under which a worker process reports how many slow tests it left out in each file."""

_NAMED_FILES = pytest.StashKey[frozenset[Path]]()
"""The files that are named next to a directory. Their slow tests run too."""

_slow_counts: Counter[str] = Counter()
"""The number of slow tests that were left out, by file."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sunrpc-kv")
    group.addoption("--slow", action="store_true", help="also run the tests marked slow")
    group.addoption(
        "--quick",
        action="store_true",
        help="leave out the tests marked slow, and try fewer inputs (default for directories)",
    )
    group.addoption(
        "--core",
        action="store_true",
        help="run only the tests marked core, except timed ones (default without a path, -k or -m)",
    )
    group.addoption(
        "--skipped",
        type=Path,
        metavar="PATH",
        help="JSON list of tests that an earlier run skipped: run only these, and the slow ones",
    )


@pytest.hookimpl(wrapper=True)  # before pytest-xdist counts its workers
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    """Fill in the options that the command line leaves open. Each worker process does this too."""
    option = config.option
    paths = {Path(argument.partition("::")[0]).resolve() for argument in config.args}
    files = frozenset(path for path in paths if not path.is_dir())
    if files == paths:
        return (yield)
    if not (option.slow or option.quick or re.match(r"(slow|exhaustive)\b", option.markexpr)):
        option.quick = True
        config.stash[_NAMED_FILES] = files
        has_filter = option.keyword or option.markexpr or getattr(option, "lf", False)
        option.core |= config.args_source is config.ArgsSource.TESTPATHS and not has_filter
    if option.reruns is None and not option.usepdb:
        option.reruns = 1
    is_interactive = option.capture == "no" or option.trace or getattr(option, "stepwise", False)
    is_worker = hasattr(config, "workerinput")
    if getattr(option, "numprocesses", 0) is None and not (is_interactive or is_worker):
        option.numprocesses = "auto"
    return (yield)


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """With --core, do not import the files that lack the marker. That would take seconds."""
    is_checked = config.getoption("core") and collection_path.match("test_*.py")
    return (is_checked and b"pytest.mark.core" not in collection_path.read_bytes()) or None


@pytest.hookimpl(tryfirst=True)  # before `-m` selects tests
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Mark as slow the exhaustive tests, and all but the first case of `slow_repetitions`."""
    seen_functions: set[str] = set()
    for item in items:
        function = item.nodeid.partition("[")[0]
        is_repetition = function in seen_functions and item.get_closest_marker("slow_repetitions")
        seen_functions.add(function)
        if is_repetition or item.get_closest_marker("exhaustive"):
            item.add_marker("slow")


@pytest.hookimpl(specname="pytest_collection_modifyitems", trylast=True)  # after `-k` and `-m`
def pytest_select_tests(config: pytest.Config, items: list[pytest.Item]) -> None:
    tests = list(filter(_is_in_core, items)) if config.getoption("core") else items
    if path := config.getoption("skipped"):
        tests = select_skipped(tests, json.loads(path.read_text()))
    if config.getoption("quick"):
        named_files = config.stash.get(_NAMED_FILES, ())
        is_last_failed = config.getoption("lf", default=False)
        failed_tests = config.cache.get("cache/lastfailed", {}) if is_last_failed else {}
        slow_tests = {
            test
            for test in tests
            if test.get_closest_marker("slow")
            and not (test.path in named_files or test.nodeid in failed_tests)
        }
        tests = [test for test in tests if test not in slow_tests]
        _slow_counts.update(str(test.path) for test in slow_tests)
    config.hook.pytest_deselected(items=list(set(items) - set(tests)))
    items[:] = tests
    if hasattr(config, "workeroutput"):
        config.workeroutput[_DESELECTED_KEY] = dict(_slow_counts)


def select_skipped(tests: list[pytest.Item], skipped: list[str]) -> list[pytest.Item]:
    """Return the slow tests, and those in the list `skipped`, which may contain whole files."""
    names = set(skipped)
    return [
        test
        for test in tests
        if test.get_closest_marker("slow")
        or not names.isdisjoint({test.nodeid, test.nodeid.partition("::")[0]})
    ]


def _is_in_core(test: pytest.Item) -> bool:
    return bool(test.get_closest_marker("core")) and not test.get_closest_marker("timed")


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Take the counts from a worker process. Several may have collected the same file."""
    for file, count in getattr(node, "workeroutput", {}).get(_DESELECTED_KEY, {}).items():
        _slow_counts[file] = count


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if terminalreporter.config.getoption("core"):
        terminalreporter.write_line(
            "ran only the core: `pytest DIR` runs the quick tests there, `pytest --slow` every test"
        )
    elif count := _slow_counts.total():
        terminalreporter.write_line(f"left out {count} slow tests: --slow runs them too")
