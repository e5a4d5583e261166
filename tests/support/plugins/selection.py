"""The tests that a command line selects, and the defaults that suit such a run.

pytest                  the core: tests that are marked `core`, but not `timed` or `deep`
pytest DIR, -k WORD     the gate's tests there, which are those not marked `deep`
pytest FILE             every test in that file
pytest --deep           every test
pytest --since COMMIT   only the deep tests that were added or changed since then
"""

import re
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from tests.support.plugins.changed_tests import changed_names

_DESELECTED_KEY = "left_out"
"""The key under which a worker process reports how many deep tests it left out in each file."""

_NAMED_FILES = pytest.StashKey[frozenset[Path]]()
"""The files on the command line. Their deep tests run too."""

_deep_counts: Counter[str] = Counter()
"""The number of deep tests that were left out, by file."""


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("sunrpc-kv")
    group.addoption("--deep", action="store_true", help="also run the tests marked deep")
    group.addoption(
        "--quick",
        action="store_true",
        help="try fewer inputs, and run deep tests only in named files (default for directories)",
    )
    group.addoption(
        "--core",
        action="store_true",
        help="run only the tests marked core, except timed ones (default without a path, -k or -m)",
    )
    group.addoption(
        "--since", metavar="COMMIT", help="run only the deep tests that differ from this commit"
    )


@pytest.hookimpl(wrapper=True)  # before pytest-xdist counts its workers
def pytest_cmdline_main(config: pytest.Config) -> Generator[None, int, int]:
    """Fill in the options that the command line leaves open. Each worker process does this too."""
    option = config.option
    paths = {Path(argument.partition("::")[0]).resolve() for argument in config.args}
    files = config.stash[_NAMED_FILES] = frozenset(path for path in paths if not path.is_dir())
    if files == paths:
        return (yield)
    if not (option.deep or option.quick or option.since or re.match(r"deep\b", option.markexpr)):
        option.quick = True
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


@pytest.hookimpl(trylast=True)  # after `-k` and `-m`
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    tests = list(filter(is_in_core, items)) if config.getoption("core") else items
    if commit := config.getoption("since"):
        tests = [
            test
            for test in tests
            if test.get_closest_marker("deep")
            and re.split(r"::|\[", test.nodeid)[1] in changed_names(test.path, commit)
        ]
    elif config.getoption("quick"):
        left_out = set(filter(_is_left_out, tests))
        tests = [test for test in tests if test not in left_out]
        _deep_counts.update(str(test.path) for test in left_out)
    config.hook.pytest_deselected(items=list(set(items) - set(tests)))
    items[:] = tests
    if hasattr(config, "workeroutput"):
        config.workeroutput[_DESELECTED_KEY] = dict(_deep_counts)


def _is_left_out(test: pytest.Item) -> bool:
    """Return True for a deep test, unless its file is named, or `--last-failed` asks for it."""
    config = test.config
    if not test.get_closest_marker("deep") or test.path in config.stash[_NAMED_FILES]:
        return False
    is_last_failed = config.getoption("lf", default=False)
    return not (is_last_failed and test.nodeid in config.cache.get("cache/lastfailed", {}))


def is_in_core(test: pytest.Item) -> bool:
    markers = list(test.iter_markers("core"))
    if not markers or any(marker.args == (False,) for marker in markers):
        return False
    return not (test.get_closest_marker("timed") or test.get_closest_marker("deep"))


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Take the counts from a worker process. Several may have collected the same file."""
    for file, count in getattr(node, "workeroutput", {}).get(_DESELECTED_KEY, {}).items():
        _deep_counts[file] = count


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    if terminalreporter.config.getoption("core"):
        terminalreporter.write_line(
            "ran only the core: `pytest DIR` runs more tests there, and `pytest --deep` every test"
        )
    elif count := _deep_counts.total():
        terminalreporter.write_line(f"left out {count} deep tests: --deep runs them too")
