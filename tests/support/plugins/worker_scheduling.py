"""Distribution of the tests among worker processes.

With pytest-xdist, each worker collects all tests, and gets the next file when it is idle. That
suits long tests. For cheap ones, collecting eight times over would take a sixth of the run. So
there, each worker collects and runs only its own share of the files.
"""

import gc
from collections.abc import Generator, Iterator
from contextlib import suppress
from importlib import import_module
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
from xdist.scheduler import EachScheduling, LoadFileScheduling

from tests.support.plugins.machine import usable_cores

_LONGEST = (
    "tests/containers/",
    "tests/simulation/",
    "tests/benchmarks/",
    "tests/properties/",
    "tests/faults/",
    "tests/docs/",
    "tests/kvstore/kvd/api/etcd_compat/",
    "tests/kvstore/client/drivers/test_interruptions.py",
    "tests/kvstore/kvd/server/",
    "tests/kvstore/kvd/local_cluster/",
    "tests/kvstore/hotcache/",
    "tests/kvstore/kvd/cache_writer/",
    "tests/kvstore/kvctl/",
    "tests/interop/",
    "tests/ipc_suite/",
    "tests/rpcgen_py/runtime/transport/",
)
"""Tests to run first, longest first, so that no long test is left running alone at the end."""

_NEVER_WAITING = (
    "tests/architecture/",
    "tests/kvstore/kvd/engine/cluster/replica/",
    "tests/kvstore/kvd/mvcc/",
    "tests/kvstore/kvd/raft/",
    "tests/kvstore/kvd/storage/",
    "tests/rpcgen_py/compiler/",
)
"""Tests to run last in a share. They only compute, so the last few workers keep all cores busy."""

_PARALLEL = (
    "tests/simulation/",
    "tests/properties/",
    "tests/kvstore/client/drivers/test_interruptions.py::test_store_works_after_exception_at_any_moment",
    "tests/kvstore/hotcache/test_interleavings.py",
    "tests/ipc_suite/test_long_use.py",
)
"""Long tests that share no costly fixtures. They may run in parallel even within one file."""

_GC_THRESHOLD = 50_000
"""Allocations between collections. Frequent ones slow down the simulations."""

_OTHER_SHARES = pytest.StashKey[frozenset[Path]]()
"""The files that a worker leaves to the others."""


class _FileScheduling(LoadFileScheduling):
    """All tests of a file run in one process, since they share fixtures, except for `_PARALLEL`."""

    def _split_scope(self, nodeid: str) -> str:
        if nodeid.startswith("tests/containers/"):
            return "tests/containers/"  # they build the same image
        return nodeid if nodeid.startswith(_PARALLEL) else super()._split_scope(nodeid)


class _ShareScheduling(EachScheduling):
    """Each worker runs the tests that it has collected. It gets them in batches, so `-x` works."""

    BATCH = 25

    def __init__(self, config: pytest.Config, log: Any) -> None:
        super().__init__(config, log)
        self._unsent: dict[Any, Iterator[int]] = {}

    def schedule(self) -> None:
        session: Any = self.config.pluginmanager.get_plugin("session")
        session.testscollected = sum(map(len, self.node2collection.values()))
        for node, tests in self.node2collection.items():
            self._unsent[node] = iter(range(len(tests)))
            self._send_batch(node)

    def mark_test_complete(self, node: Any, item_index: int, duration: float = 0) -> None:
        super().mark_test_complete(node, item_index, duration)
        # A worker starts a test only when it knows the next one.
        if len(self.node2pending[node]) <= 2 and not node.shutting_down:
            self._send_batch(node)

    def _send_batch(self, node: Any) -> None:
        indices = list(islice(self._unsent[node], self.BATCH))
        self.node2pending[node] += indices
        node.send_runtest_some(indices)
        if len(indices) < self.BATCH:
            node.shutdown()


def _uses_shares(config: pytest.Config) -> bool:
    """Return whether each worker collects only its share.

    pytest would ignore that for files on the command line. With `--last-failed`, it would run all
    of a share that has no failed test.
    """
    return (
        config.getoption("quick")
        and not config.getoption("lf", default=False)
        and all(Path(argument).is_dir() for argument in config.args)
    )


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    if _uses_shares(config):
        return _ShareScheduling(config, log)
    config.option.loadscopereorder = False
    return _FileScheduling(config, log)


def pytest_configure(config: pytest.Config) -> None:
    """Let tests fork in worker processes, although pytest-xdist runs a second thread there.

    With `-n0`, tests fail if they fork while other threads run.
    """
    if hasattr(config, "workerinput"):
        ignored = "ignore:This process .* is multi-threaded:DeprecationWarning"
        config.addinivalue_line("filterwarnings", ignored)
    elif _uses_shares(config):
        config.option.maxworkerrestart = "0"  # a new worker would not have the same share


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any, error: object) -> None:
    """Fail the run if a worker has crashed, even outside a test: its share has not run."""
    if error and _uses_shares(node.config):
        node.config.pluginmanager.get_plugin("session").testsfailed += 1


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Return the number of worker processes."""
    if config.getoption("core"):
        workers_per_cpu = 2  # these tests seldom wait, and each worker costs seconds of imports
    elif config.getoption("quick"):
        workers_per_cpu = 4  # most tests wait for other processes or clocks
    else:
        workers_per_cpu = 3  # many deep tests keep several processes busy
    return min(workers_per_cpu * usable_cores(), 16)


@pytest.hookimpl(wrapper=True)
def pytest_collection(session: pytest.Session) -> Generator[None, object, object]:
    """Disable the garbage collector while tests are collected.

    It would scan thousands of new objects over and over. Afterwards, `gc.freeze` exempts them from
    future scans, so that forks of this process copy less memory.
    """
    gc.disable()
    try:
        _prepare_share(session.config)
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(_GC_THRESHOLD)
        gc.enable()


def _prepare_share(config: pytest.Config) -> None:
    """Leave the other shares to the other workers, or at least import this one first.

    Most of the time of a first import is spent on rewriting asserts. pytest caches the results on
    disk, so each worker rewrites only its share, and loads the rest from the cache.
    """
    worker = getattr(config, "workerinput", None)
    if worker is None:
        return
    paths = {path for folder in config.args for path in Path(folder).resolve().rglob("test_*.py")}
    files = sorted(
        path
        for path in paths
        if not config.hook.pytest_ignore_collect(collection_path=path, config=config)
    )
    share = files[int(worker["workerid"][2:]) :: worker["workercount"]]
    if _uses_shares(config):
        config.stash[_OTHER_SHARES] = frozenset(files) - frozenset(share)
        return
    for file in share:
        with suppress(Exception, pytest.skip.Exception):  # pytest reports the error later
            import_module(".".join(file.relative_to(config.rootpath).with_suffix("").parts))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    return collection_path in config.stash.get(_OTHER_SHARES, ()) or None


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Sort the tests by directory, slowest directories first."""
    items.sort(key=_position)
    if _uses_shares(config):
        items.sort(key=lambda item: item.nodeid.startswith(_NEVER_WAITING))


def _position(item: pytest.Item) -> int:
    return next(
        (i for i, directory in enumerate(_LONGEST) if item.nodeid.startswith(directory)), 99
    )
