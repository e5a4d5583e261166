"""The same random calls get the same answers from both engines, except as etcd.md says.

`make soak` sets SUNRPC_KV_SOAK to its number of rounds. Every 10 rounds add one seed here. To begin
with another seed, set SUNRPC_KV_SEED.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import directory_in_memory, find_etcd
from tests.kvstore.kvd.engine.etcd.both_engines import mutant
from tests.kvstore.kvd.engine.etcd.both_engines.engines import DifferenceError, Engines
from tests.kvstore.kvd.engine.etcd.both_engines.excuses import (
    ADJUSTMENTS,
    EXCUSES,
    documented_differences,
)
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.plugins.machine import require
from tests.support.plugins.operation_counts import operation_counts
from tests.support.processes.fork_server import FORKED_PYTHON

SEED = int(os.environ.get("SUNRPC_KV_SEED") or 0)
SOAK = int(os.environ.get("SUNRPC_KV_SOAK") or 0)
CALLS = 800


@contextmanager
def new_engines(seed: int, *, has_bug: bool = False) -> Iterator[Engines]:
    """Run both stores. Even seeds use etcd 3.5 if it is there, and odd ones the installed etcd."""
    require("large /dev/shm")
    executable = "" if seed % 2 else find_etcd() or ""
    with ExitStack() as stack:
        directory = Path(stack.enter_context(directory_in_memory()))
        etcd = EtcdCluster(directory, "--election-timeout=500", executable=executable)
        stack.enter_context(etcd)
        nodes = [Kvd(directory / name, "--auto-compaction=off") for name in ("own", "archive")]
        nodes += EtcdKvd(etcd), EtcdKvd(etcd)
        if has_bug:
            nodes[-1].program = [FORKED_PYTHON, "-m", mutant.__name__]
        for node in nodes:
            stack.enter_context(node.launched())
        for node in nodes:
            node.wait_until_ready()
        own, archive, *on_etcd = (stack.enter_context(node.calls()) for node in nodes)
        yield Engines(own, archive, on_etcd, seed)


@pytest.mark.deep
@pytest.mark.parametrize("seed", range(SEED, SEED + 1 + SOAK // 10))
def test_answers_are_the_same(seed: int) -> None:
    with new_engines(seed) as engines:
        engines.open_session()
        engines.compare(CALLS)
    assert engines.excused.total() < CALLS // 5, engines.excused
    operation_counts["calls compared on both engines"] += CALLS


@pytest.mark.deep
def test_mutant_is_detected() -> None:
    complaint = r"differs in \['ok\.[\w.]*count'\]"
    with new_engines(1, has_bug=True) as engines, pytest.raises(DifferenceError, match=complaint):
        engines.compare(CALLS)


def test_page_lists_exactly_the_excuses() -> None:
    assert documented_differences() == [*EXCUSES, *ADJUSTMENTS]
