"""New stores to compare, each in a process of its own."""

import os
import re
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from kvstore._generated import kv
from tests.kvstore.cluster import ROOT
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster
from tests.support.processes.fork_server import FORKED_PYTHON

NO_ETCD = "needs etcd 3.5: run `.ci/install_etcd build/etcd`, or set SUNRPC_KV_ETCD to the program"

_ETCD_FLAGS = (
    f"--max-request-bytes={2 * kv.KV_REQUEST_MAX}",  # so that only kvd's limits show
    "--heartbeat-interval=10",
    "--election-timeout=100",  # it starts sooner
)


def find_etcd() -> str | None:
    """Return the path of etcd 3.5 or later, or None."""
    path = os.environ.get("SUNRPC_KV_ETCD") or shutil.which(ROOT / "build/etcd/usr/bin/etcd")
    if path or not (path := shutil.which("etcd")):
        return path
    output = subprocess.run([path, "--version"], capture_output=True, text=True, check=False).stdout
    version = tuple(map(int, re.findall(r"\d+", output)[:2]))
    return path if version >= (3, 5) else None


def directory_in_memory() -> tempfile.TemporaryDirectory[str]:
    return tempfile.TemporaryDirectory(prefix="against-etcd-", dir="/dev/shm")


@contextmanager
def new_etcd(executable: str) -> Iterator[str]:
    """Run etcd, and yield its endpoint."""
    with (
        directory_in_memory() as directory,
        EtcdCluster(Path(directory), *_ETCD_FLAGS, executable=executable) as etcd,
    ):
        yield etcd.endpoints[0]


@contextmanager
def new_kvd(mutant: str | None) -> Iterator[str]:
    """Run kvd or one of its mutants, and yield its endpoint."""
    with directory_in_memory() as directory:
        node = ApiNode(Path(directory))
        if mutant:
            node.program = [FORKED_PYTHON, "-m", f"{__package__}.mutants", mutant]
        with node:
            yield f"127.0.0.1:{node.http_port}"
