"""A stopped benchmark leaves no server behind."""

import importlib.util
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kvstore.cluster import within

PROJECT = Path(__file__).resolve().parents[2]


def child_ids(pid: int) -> set[int]:
    """Return the ids of a single-threaded process's children (proc(5))."""
    return set(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))


@pytest.mark.deep
def test_sigterm_stops_all_servers() -> None:
    if importlib.util.find_spec("grpc") is None or not all(map(shutil.which, ("etcd", "etcdctl"))):
        pytest.skip("needs the bench extra, etcd-server and etcd-client")
    with subprocess.Popen(
        [sys.executable, "-m", "benchmarks", "--quick", "joining"], cwd=PROJECT
    ) as process:
        # These are the three nodes of kvd.
        assert within(60, lambda: len(child_ids(process.pid)) >= 3)
        servers = child_ids(process.pid)
        process.terminate()
        assert process.wait(60) == 128 + signal.SIGTERM
    assert within(60, lambda: not [pid for pid in servers if Path(f"/proc/{pid}").exists()])
