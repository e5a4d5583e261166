"""Workloads on three nodes of kvd and three of etcd, in turn.

There are two comparisons. In Python, our asyncio client calls kvd, and aetcd calls etcd. In Go,
etcd's own client calls both. `python_load.py` and `go/main.go` are the client programs. They take
the arguments ADDRESS WORKLOAD CALLERS SECONDS and print a rate, or fail with a reason.
"""

import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from benchmarks.interleave import median_round
from benchmarks.peers import find_versions, require_module, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd
from benchmarks.store.our_cluster import Cluster

ROUNDS = 3
SECONDS = 1.0
TIMEOUT = 60.0
"""Seconds after which a client program counts as failed."""

GO_LIBRARIES = Path("/usr/share/gocode")
GO_ETCD = GO_LIBRARIES / "src/go.etcd.io/etcd"

NOTE = """\
Each side has three nodes, and 20,000 keys with values of 256 bytes. Callers choose keys at random.
In Python, our asyncio client calls kvd and aetcd calls etcd; each is given the leader, and only the
leader. In Go, etcd's own client calls both, and spreads its calls over all three nodes. Both sides
alternate for three rounds."""


class Workload(NamedTuple):
    """A row: its name, the workload's name in the client programs, and the number of callers."""

    row: str
    name: str
    callers: int
    description: str


WORKLOADS = (
    Workload("put1", "put", 1, "put a key"),
    Workload("get1", "get", 1, "get a key"),
    Workload("put", "put", 64, "put a key"),
    Workload("get", "get", 64, "get a key"),
    Workload("swap", "swap", 64, "compare and put in a transaction"),
    Workload("lease", "lease", 64, "grant and revoke a lease"),
    Workload("page", "page", 4, "read 500 keys of a longer range"),
    Workload("prefix", "prefix", 8, "read a prefix with 100 keys"),
    Workload("list", "list", 1, "read all keys"),
    Workload("fanout", "fanout", 1, "put a key, and wait until 1,000 watchers have it"),
    Workload("idle", "idle", 64, "put a key, while 1,000 watchers wait for other keys"),
)

Servers = dict[str, Cluster | Etcd]
"""The clusters of "kvd" and "etcd"."""

Client = Callable[[str, Cluster | Etcd], list[str]]
"""A function that returns the command for a server, up to the address."""


class LoadError(Exception):
    """The error for a client program that failed."""


class Rates(NamedTuple):
    """Calls a second of both sides, and their ratio."""

    kvd: float
    etcd: float
    ratio: float


def run(*, quick: bool) -> Section:
    """Run all workloads with both kinds of client."""
    require_programs("etcd", "etcdctl", "go")
    require_module("aetcd")
    rows: list[Row] = []
    figures: Figures = {}
    with tempfile.TemporaryDirectory() as scratch:
        go_client = build_go_client(Path(scratch))
        run_servers = partial(_run_servers, go_client)
        for language, client in (("python", python_client), ("go", go_client)):
            for workload, result in measure_all(client, run_servers, quick=quick).items():
                rows.append(_row(language, workload, result))
                rate, etcd_rate, ratio = result if isinstance(result, Rates) else (None,) * 3
                figures[f"{language}.{workload.row}"] = ratio
                figures[f"{language}-rate.{workload.row}"] = rate
                figures[f"{language}-etcd-rate.{workload.row}"] = etcd_rate
    peers = find_versions("etcd", "aetcd", "grpcio") | {"clientv3": find_go_client_version()}
    return Section("Workloads, compared with etcd", rows, figures, peers, NOTE)


def _row(language: str, workload: Workload, result: Rates | LoadError) -> Row:
    cells = {"workload": workload.description, "callers": str(workload.callers)}
    if isinstance(result, Rates):
        cells["kvd, calls/s"] = f"{result.kvd:,.1f}"
        cells["etcd, calls/s"] = f"{result.etcd:,.1f}"
        cells["kvd ÷ etcd"] = f"{result.ratio:.2f}"
    else:
        cells["kvd ÷ etcd"] = f"fails {result}"
    return Row(f"{language.title()}, {workload.row}", cells)


def measure_all(
    client: Client, run_servers: Callable[[], AbstractContextManager[Servers]], *, quick: bool
) -> dict[Workload, Rates | LoadError]:
    """Measure each workload. A failure may leave a node stuck, so new clusters follow it."""
    results: dict[Workload, Rates | LoadError] = {}
    while remaining := WORKLOADS[len(results) :]:
        with run_servers() as servers:
            for workload in remaining:
                try:
                    results[workload] = _measure(client, servers, workload, quick=quick)
                except LoadError as error:
                    results[workload] = error
                    break
    return results


def _measure(client: Client, servers: Servers, workload: Workload, *, quick: bool) -> Rates:
    rounds, seconds = (1, 0.2) if quick else (ROUNDS, SECONDS)
    arguments = [workload.name, str(workload.callers), str(seconds)]
    rates = []
    for i in range(rounds):
        # The order alternates, since a server may still be busy when the other one's turn begins.
        rate = {
            name: float(_run_load(name, [*client(name, servers[name]), *arguments]))
            for name in (("kvd", "etcd") if i % 2 else ("etcd", "kvd"))
        }
        rates.append(Rates(rate["kvd"], rate["etcd"], rate["kvd"] / rate["etcd"]))
    return median_round(rates, lambda both: both.ratio)


def _run_load(server: str, command: list[str]) -> str:
    """Run a client program, and return its output. Raises `LoadError`."""
    try:
        return subprocess.run(
            command, check=True, capture_output=True, text=True, timeout=TIMEOUT
        ).stdout
    except subprocess.TimeoutExpired:
        raise LoadError(f"with {server}: no result after {TIMEOUT:g} s") from None
    except subprocess.CalledProcessError as error:
        reason = error.stderr.strip().rpartition("\n")[2] or f"exit status {error.returncode}"
        raise LoadError(f"with {server}: {reason}") from None


@contextmanager
def _run_servers(go_client: Client) -> Iterator[Servers]:
    """Run new clusters, and fill them with the keys."""
    # In the current directory and not in /tmp, which may be in memory.
    with (
        tempfile.TemporaryDirectory(prefix="bench-workloads-", dir=Path.cwd()) as directory,
        Cluster(Path(directory, "kvd")) as kvd,
        Etcd(Path(directory, "etcd")) as etcd,
    ):
        servers: Servers = {"kvd": kvd, "etcd": etcd}
        for name, server in servers.items():
            _run_load(name, [*go_client(name, server), "fill"])
        yield servers


def python_client(name: str, server: Cluster | Etcd) -> list[str]:
    """Return the command of python_load.py for the leader of "kvd" or "etcd"."""
    address = f"{name}://127.0.0.1:{server.find_leader_port()}"
    return [sys.executable, "-m", "benchmarks.workloads.python_load", address]


def build_go(source: Path, directory: Path) -> Path:
    """Build a program in `directory`, and return it. Exits if etcd's client library is missing."""
    if not (GO_ETCD / "clientv3").exists():
        sys.exit(f"{GO_ETCD}: no client for Go there; on Debian, install golang-etcd-server-dev")
    program = directory / f"{source.stem}-go"
    subprocess.run(
        ["go", "build", "-o", program, source],
        env=os.environ | {"GO111MODULE": "off", "GOPATH": str(GO_LIBRARIES)},
        check=True,
    )
    return program


def build_go_client(directory: Path) -> Client:
    """Build go/main.go in `directory`."""
    program = str(build_go(Path(__file__).with_name("go") / "main.go", directory))
    return lambda _name, server: [program, server.find_endpoints()]


def find_go_client_version() -> str:
    """Return the version of etcd's client library for Go."""
    versions: list[str] = re.findall(
        r'\bVersion += "(.*)"', (GO_ETCD / "version/version.go").read_text()
    )
    return versions[0]
