"""Hot keys with the C library, against hiredis, with client and server on one core.

The library keeps a copy of the last hot value only, so with several keys it copies and checks each.
"""

import statistics
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import kvstore
from benchmarks.c_library import build
from benchmarks.cache.hits import CORE, ITEMS, KEYS, PIN_COMMAND, BareResp, redis_server
from benchmarks.peers import find_versions
from benchmarks.report import Figures, Row, Section
from benchmarks.store.our_cluster import Cluster

LOAD = Path(__file__).with_name("load.c")
ROUNDS = 11
REDIS_GETS = 5000
NOTE = "hiredis always calls Redis, over a Unix socket. Each time is the median of its rounds."


class Case(NamedTuple):
    title: str
    repetitions: int
    keys: list[bytes]


CASES = {
    "again": Case("a hit, the same key again", 500_000, KEYS[:1]),
    "first": Case(f"a hit, {len(KEYS)} keys in turn", 200_000, KEYS),
}


class Client(NamedTuple):
    program: Path
    server: str


def run(*, quick: bool) -> Section:
    """Measure each case with each client in turn. Needs gcc, make, rpcgen and taskset."""
    with ExitStack() as stack:
        # In the current directory and not in /tmp, which may be in memory.
        scratch = stack.enter_context(
            tempfile.TemporaryDirectory(prefix="bench-c-", dir=Path.cwd())
        )
        clients, skipped = _start_clients(stack, Path(scratch))
        rows = []
        figures: Figures = {}
        for name, case in CASES.items():
            times, misses = _take_turns(case, clients, rounds=1 if quick else ROUNDS)
            cells, case_figures = _summarise(times)
            rows.append(Row(case.title, cells | {"misses": str(misses)}))
            figures |= {f"{kind}.{name}": figure for kind, figure in case_figures.items()}
    rows += [Row(name, {"µs": f"skipped: {reason}"}) for name, reason in skipped.items()]
    peers = find_versions("redis-server")
    return Section("Hot keys with the C library, 256-byte values", rows, figures, peers, NOTE)


def _start_clients(stack: ExitStack, directory: Path) -> tuple[dict[str, Client], dict[str, str]]:
    """Build the programs and start the servers. Return the clients, and why others are missing."""
    programs = {"library": build.link_with_library(LOAD, directory)}
    skipped = {}
    try:
        programs["hiredis"] = build.link_with_hiredis(LOAD, directory)
    except build.BuildSkippedError as error:
        skipped["hiredis"] = str(error)
    node = stack.enter_context(Cluster(directory / "node", nodes=1, pin=str(CORE)))
    servers = dict.fromkeys(programs, f"localhost:{node.port}")
    with kvstore.connect(servers["library"]) as store:
        for key, value in ITEMS.items():
            store.put(key, value)
    if "hiredis" in programs:
        # The path of a socket must be short, and that of the project may not be.
        sockets = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        servers["hiredis"] = redis_server(stack, sockets, PIN_COMMAND)
        BareResp(stack, servers["hiredis"]).put_all(ITEMS)
    return {name: Client(programs[name], servers[name]) for name in programs}, skipped


def _take_turns(
    case: Case, clients: dict[str, Client], *, rounds: int
) -> tuple[dict[str, list[float]], int]:
    """Return each client's microseconds in each round, and the library's misses."""
    names = list(clients)
    times: dict[str, list[float]] = {name: [] for name in names}
    misses = 0
    for _ in range(rounds):
        for name in names:
            program, server = clients[name]
            count = REDIS_GETS if name == "hiredis" else case.repetitions
            arguments = (server, str(count), *case.keys)
            ns, new_misses = subprocess.check_output([*PIN_COMMAND, program, *arguments]).split()
            times[name].append(float(ns) / 1000)
            misses += int(new_misses) if name == "library" else 0
        names.reverse()  # so that no client always runs first
    return times, misses


def _summarise(times: dict[str, list[float]]) -> tuple[dict[str, str], Figures]:
    """Return the cells of a row, and its figures."""
    ours = statistics.median(times["library"])
    cells: dict[str, str] = {}
    figures: Figures = {}
    if "hiredis" in times:
        redis = statistics.median(times["hiredis"])
        cells |= {"a get with hiredis, µs": f"{redis:,.3f}", "÷ hiredis": f"{ours / redis:.3g}"}
        figures["redis-us"] = redis
    return {"µs": f"{ours:,.3f}", **cells}, {"us": ours, **figures}
