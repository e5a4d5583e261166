"""A node with a million keys of 256 bytes: their memory, and their effect on speed.

There is only one node, so that replication does not matter. A second node without these keys gets
the same load in turn, for comparison. The Python client in this process reads ranges.
"""

import asyncio
import os
import shutil
import statistics
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import kvstore
from benchmarks.interleave import median_round
from benchmarks.report import Figures, Row, Section
from benchmarks.store.load_run import run_load
from benchmarks.store.our_cluster import Cluster, Cpu
from benchmarks.store.run import build
from kvstore.client.connect import connect_async
from kvstore.errors import KvError

KEYS = 1_000_000
FEW_KEYS = 40_000
VALUE = bytes(256)
MAX_BATCH = 128
"""Maximum number of puts in a transaction (KV_TXN_MAX)."""
FILL_TASKS = 4
CLIENTS = 16
RANGE_SIZE = 10_000
IDLE_USAGE = 0.2
"""Maximum share of a core that an idle node uses."""
ROUNDS = 5
SECONDS = 1


def run(*, quick: bool) -> Section:
    """Fill a node, measure it, and restart it. Needs gcc."""
    keys, rounds, seconds = (FEW_KEYS, 1, 1) if quick else (KEYS, ROUNDS, SECONDS)
    directory = Path(tempfile.mkdtemp(prefix="bench-keys-", dir=Path.cwd()))
    try:
        build(directory)
        with ExitStack() as stack:
            full, empty = (
                stack.enter_context(_create_node(directory / name)) for name in ("full", "empty")
            )
            size_before_fill = _resident(full)
            fill_time = _fill(full.port, keys)
            _wait_until_idle(full)
            bytes_per_key = (_resident(full) - size_before_fill) / keys - len(VALUE)
            puts = [
                tuple(_measure_puts(node, directory, seconds) for node in (full, empty))
                for _ in range(rounds)
            ]
            full_run, empty_run = median_round(puts, lambda pair: pair[0].rate / pair[1].rate)
            ratio = full_run.rate / empty_run.rate
            range_rate = statistics.median(_range_rate(full.port) for _ in range(max(rounds, 3)))
            full.stop()
            start = time.perf_counter()
            full.start()
            _wait_for(full.port, _key(keys - 1))
            restart_time = time.perf_counter() - start
            bytes_per_key_after_restart = (_resident(full) - size_before_fill) / keys - len(VALUE)
    finally:
        shutil.rmtree(directory)
    rows = [
        Row("filled, keys/s", {"": f"{keys / fill_time:,.0f}"}),
        Row("bytes a key above its value", {"": f"{bytes_per_key:.0f}"}),
        Row(
            "bytes a key above its value, after a restart",
            {"": f"{bytes_per_key_after_restart:.0f}"},
        ),
        Row("start to first answer, s", {"": f"{restart_time:.1f}"}),
        *_put_rows("full", full_run),
        *_put_rows("empty", empty_run),
        Row("puts/s, full ÷ empty", {"": f"{ratio:.2f}"}),
        Row(f"range of {RANGE_SIZE:,} keys, keys/s", {"": f"{range_rate:,.0f}"}),
    ]
    figures: Figures = {
        "bytes": bytes_per_key,
        "bytes-after-restart": bytes_per_key_after_restart,
        "restart": restart_time,
        "puts": ratio,
    }
    return Section(f"A node with {keys:,} keys", rows, figures)


class _Puts(NamedTuple):
    """Puts per second, and microseconds of CPU for each."""

    rate: float
    cpu: float


def _measure_puts(node: Cluster, directory: Path, seconds: int) -> _Puts:
    old_cpu = Cpu.of(node)
    load_run = run_load(directory / "load", node.port, CLIENTS, seconds, directory / "put")
    cpu = Cpu.of(node).since(old_cpu, calls=load_run.rate * seconds)
    return _Puts(load_run.rate, cpu.leader)  # a single node is its own leader


def _put_rows(name: str, puts: _Puts) -> list[Row]:
    return [
        Row(f"puts/s, {name}", {"": f"{puts.rate:,.0f}"}),
        Row(f"CPU a put, us, {name}", {"": f"{puts.cpu:.0f}"}),
    ]


def _create_node(directory: Path) -> Cluster:
    return Cluster(directory, nodes=1)


def _key(number: int) -> bytes:
    return b"key-%012d" % number


def _fill(port: int, keys: int) -> float:
    """Put all keys, many in each transaction. Return the seconds that this took."""

    async def fill() -> None:
        numbers = iter(range(0, keys, MAX_BATCH))

        async def work() -> None:
            async with connect_async(f"localhost:{port}", timeout=30) as store:
                for first in numbers:
                    transaction = store.txn()
                    for number in range(first, min(first + MAX_BATCH, keys)):
                        transaction.then.put(_key(number), VALUE)
                    await transaction.commit()

        await asyncio.gather(*(work() for _ in range(FILL_TASKS)))

    start = time.perf_counter()
    asyncio.run(fill())
    return time.perf_counter() - start


def _range_rate(port: int) -> float:
    """Read one range with the client library. Return the number of keys per second."""
    with kvstore.connect(f"localhost:{port}", timeout=30) as store:
        store.get(_key(0))
        start = time.perf_counter()
        count = sum(1 for _ in store.range(prefix="key-", limit=RANGE_SIZE))
        duration = time.perf_counter() - start
    if count != RANGE_SIZE:
        raise RuntimeError(f"{count} keys instead of {RANGE_SIZE}")
    return count / duration


def _wait_for(port: int, key: bytes) -> None:
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        try:
            with kvstore.connect(f"localhost:{port}", timeout=1) as store:
                if store.get(key) is not None:
                    return
        except KvError:
            time.sleep(0.02)
    raise RuntimeError("the node does not serve its keys after the restart")


def _wait_until_idle(node: Cluster) -> None:
    """Wait until a node is idle, since it writes a snapshot after the puts."""
    clock = os.sysconf("SC_CLK_TCK")
    stat = Path(f"/proc/{node.leader.pid()}/stat")
    cpu_time, usage = 0.0, 1.0
    while usage > IDLE_USAGE:
        time.sleep(1)
        # utime and stime, counted from the end of the name, which can contain anything (proc(5))
        fields = stat.read_text().rpartition(")")[2].split()
        old_cpu_time, cpu_time = cpu_time, sum(map(int, fields[11:13])) / clock
        usage = cpu_time - old_cpu_time


def _resident(node: Cluster) -> int:
    """Return the resident set of a node in bytes (proc(5))."""
    for line in Path(f"/proc/{node.leader.pid()}/status").read_text().splitlines():
        if line.startswith("VmRSS:"):
            return int(line.split()[1]) * 1024
    raise AssertionError("no VmRSS")
