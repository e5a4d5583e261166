"""Puts and gets to three nodes of kvd, and then to three of etcd, on the same machine and disk.

Clients use one key with a value of 256 bytes, and make one call at a time on each connection, to
the leader. With a single client, all processes of a system share a core, since the time to wake up
another core would dominate the result. With more clients, they share the machine.

Puts are also measured on a simulated slower disk. There, each fdatasync returns a millisecond
later. strace(1) delays only this system call (`--seccomp-bpf`), and only the thread that made it.
Other threads continue, as with a real disk.
"""

import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.interleave import median_round
from benchmarks.peers import find_versions, require_programs
from benchmarks.report import Figures, Row, Section
from benchmarks.store.etcd_peer import Etcd, get_body, put_body
from benchmarks.store.load_run import LoadRun, record, run_etcd, run_load
from benchmarks.store.our_cluster import Cluster, Cpu, cpu_time
from kvstore._generated import kv
from kvstore.kvd.service.in_process_calls import HEADER

ROUNDS = 5
SECONDS = 1
CORE = str((os.cpu_count() or 1) - 1)
KEY, VALUE = b"key", bytes(256)
CLIENTS = (1, 16, 100)

CORES_AND_CLIENTS = ((CORE, CLIENTS[:1]), ("", CLIENTS[1:]))
"""The cores to use ("" means all), and the numbers of clients."""

SLOW_ROUNDS = 3

GET_REPLY_SIZE = 384
"""Bytes of the reply to a get of `VALUE`."""


@dataclass(frozen=True)
class Pair:
    """The results of both systems in one round, and the CPU time of kvd for a call."""

    ours: LoadRun
    etcd: LoadRun
    cpu: Cpu

    @property
    def rate_ratio(self) -> float:
        """Our rate as a multiple of etcd's."""
        return self.ours.rate / self.etcd.rate

    def row(self, name: str) -> Row:
        """Return the pair as a row."""
        cells = {}
        for system, load_run in (("ours", self.ours), ("etcd", self.etcd)):
            cells[f"{system}, calls/s"] = f"{load_run.rate:,.0f}"
            cells[f"{system}, median ms"] = f"{load_run.median / 1e3:.2f}"
            cells[f"{system}, p95 ms"] = f"{load_run.p95 / 1e3:.2f}"
        cells["ours ÷ etcd"] = f"{self.rate_ratio:.2f}"
        leader, kernel, follower = self.cpu
        cells["leader's CPU, us/call"] = f"{leader:.0f}"
        cells["in the kernel"] = f"{kernel:.0f}"
        cells["a follower's CPU, us/call"] = f"{follower:.0f}"
        return Row(name, cells)

    def figures(self, call: str, clients: int) -> Figures:
        """Return the ratio, our rate, and the leader's microseconds of CPU for a call."""
        return {
            f"{call}.{clients}": self.rate_ratio,
            f"{call}-rate.{clients}": self.ours.rate,
            f"{call}-cpu.{clients}": self.cpu.leader,
        }


def run(*, quick: bool) -> Section:
    """Run all loads."""
    require_programs("etcd", "etcdctl", "h2load")
    rounds, seconds = (1, 1) if quick else (ROUNDS, SECONDS)
    rows: list[Row] = []
    figures: Figures = {}
    # In the current directory and not in /tmp, which may be in memory.
    directory = Path(tempfile.mkdtemp(prefix="bench-store-", dir=Path.cwd()))
    try:
        build(directory)
        for pin, clients in CORES_AND_CLIENTS:
            # On the machine's own disk. `_measure_slow_disk` simulates a slower one.
            with _run_clusters(directory / f"own-{pin}", pin, wrapper=()) as (
                kvd_cluster,
                etcd_cluster,
            ):
                for count in clients:
                    for name, method in (("put", "Put"), ("get", "Range")):
                        pair = _load_clusters(
                            directory,
                            kvd_cluster,
                            etcd_cluster,
                            (name, method),
                            count,
                            rounds,
                            seconds,
                        )
                        rows.append(pair.row(f"{name}, {count} clients"))
                        figures |= pair.figures(name, count)
        slow_rows, slow_figures = _measure_slow_disk(directory, min(rounds, SLOW_ROUNDS))
        rows += slow_rows
        figures |= slow_figures
        rows += [_ceiling_row(directory, count, seconds) for count in CLIENTS]
        rows += [_bare_server_row(directory, count, seconds) for count in CLIENTS]
        figures["sync"] = _sync_ms(directory)
        rows.append(Row("fdatasync of 4 KiB", {"ours, median ms": f"{figures['sync']:.3f}"}))
    finally:
        shutil.rmtree(directory)
    title = "One key on three nodes, compared with etcd, with load generators in C"
    return Section(title, rows, figures, find_versions("etcd"))


def build(directory: Path) -> None:
    """Compile `load` and `null_server` in a directory, and write the requests for them there."""
    require_programs("gcc")
    for program in ("load", "null_server"):
        source = Path(__file__).parent / "c" / f"{program}.c"
        subprocess.run(["gcc", "-O2", "-o", str(directory / program), str(source)], check=True)
    put = kv.kv_put_op(key=KEY, value=VALUE, lease=0, flags=0)
    put_args = kv.kv_put_args(header=HEADER, wait=kv.KV_WAIT_QUORUM, put=put)
    get_args = kv.kv_get_args(header=HEADER, key=KEY, revision=0)
    (directory / "put").write_bytes(record(kv.KV_V1.KV_PUT, put_args))
    (directory / "get").write_bytes(record(kv.KV_V1.KV_GET, get_args))
    (directory / "etcd-put").write_bytes(put_body(KEY, VALUE))
    (directory / "etcd-get").write_bytes(get_body(KEY))
    # Replies of a server that does nothing. After the xid and the message type REPLY, they have
    # only zeros, so the call was accepted and the result code is KV_OK. They are about as long as
    # the replies to a put and to a get.
    for name, length in (("reply", 120), ("get-reply", GET_REPLY_SIZE)):
        (directory / name).write_bytes(
            (0x80000000 | length).to_bytes(4, "big") + bytes(7) + b"\1" + bytes(length - 8)
        )


@contextmanager
def _run_clusters(
    directory: Path, pin: str, wrapper: Sequence[str]
) -> Iterator[tuple[Cluster, Etcd]]:
    """Run both systems in a new directory."""
    with ExitStack() as stack:
        etcd = stack.enter_context(Etcd(directory / "etcd", pin=pin, wrapper=wrapper))
        yield stack.enter_context(Cluster(directory / "ours", pin=pin, wrapper=wrapper)), etcd


def _load_clusters(
    directory: Path,
    kvd_cluster: Cluster,
    etcd_cluster: Etcd,
    call: tuple[str, str],
    count: int,
    rounds: int,
    seconds: int,
) -> Pair:
    """Put load on both systems in turn. `call` has the request's names in kvd and in etcd."""
    name, method = call
    pin = CORE if count == 1 else ""
    pairs = []
    for _ in range(rounds):
        old_cpu = Cpu.of(kvd_cluster)
        load_run = run_load(
            directory / "load", kvd_cluster.port, count, seconds, directory / name, pin=pin
        )
        cpu = Cpu.of(kvd_cluster).since(old_cpu, calls=load_run.rate * seconds)
        body = directory / f"etcd-{name}"
        etcd_run = run_etcd(etcd_cluster.port, method, body, count, seconds, pin=pin)
        pairs.append(Pair(load_run, etcd_run, cpu))
    return median_round(pairs, lambda pair: pair.rate_ratio)


def _measure_slow_disk(directory: Path, rounds: int) -> tuple[list[Row], Figures]:
    """Measure puts with a slower disk: each sync takes a millisecond longer, for both systems."""
    name = f"put, {{}} clients, syncs {SYNC_DELAY_US / 1e3:g} ms longer"
    reason = reason_for_no_slow_disk()
    if reason is not None:
        return [Row(name.format("any"), {"ours, calls/s": f"skipped: {reason}"})], {}
    rows = []
    figures: Figures = {}
    for pin, clients in CORES_AND_CLIENTS:
        with _run_clusters(directory / f"slow-{pin}", pin, SLOW_DISK) as (
            kvd_cluster,
            etcd_cluster,
        ):
            for count in clients:
                call = ("put", "Put")
                pair = _load_clusters(
                    directory, kvd_cluster, etcd_cluster, call, count, rounds, seconds=1
                )
                rows.append(pair.row(name.format(count)))
                figures |= pair.figures("slow-put", count)
    return rows, figures


def _ceiling_row(directory: Path, count: int, seconds: int) -> Row:
    """Measure the load generator against a server that does nothing."""
    server = [str(directory / "null_server"), str(directory / "reply")]
    load_run, _ = _load_server(server, directory, "put", count, seconds)
    return Row(
        f"our generator's ceiling, {count} clients", {"ours, calls/s": f"{load_run.rate:,.0f}"}
    )


def _bare_server_row(directory: Path, count: int, seconds: int) -> Row:
    """Measure a server that does nothing, on the same event loop as kvd."""
    server = [sys.executable, "-m", "benchmarks.store.bare_loop", str(directory / "get-reply")]
    load_run, (cpu, kernel_cpu) = _load_server(server, directory, "get", count, seconds)
    cells = {
        "ours, calls/s": f"{load_run.rate:,.0f}",
        "leader's CPU, us/call": f"{cpu:.1f}",
        "in the kernel": f"{kernel_cpu:.1f}",
    }
    return Row(f"a bare server on uvloop, {count} clients", cells)


def _load_server(
    server: list[str], directory: Path, request: str, count: int, seconds: int
) -> tuple[LoadRun, tuple[float, float]]:
    """Run the load against a server that prints its port.

    Return the result, and the server's CPU time per call: all of it, and the part in the kernel.
    """
    pin = CORE if count == 1 else ""
    command = ["taskset", "-c", pin] if pin else []
    with subprocess.Popen([*command, *server], stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        try:
            port = int(process.stdout.readline())
            old_cpu = cpu_time(process.pid)
            load_run = run_load(
                directory / "load", port, count, seconds, directory / request, pin=pin
            )
            calls = load_run.rate * seconds
            new_cpu = cpu_time(process.pid)
        finally:
            process.kill()
    total, kernel_part = ((new - old) / calls for old, new in zip(old_cpu, new_cpu, strict=True))
    return load_run, (total, kernel_part)


def _sync_ms(directory: Path) -> float:
    """Return the median time of an fdatasync of 4 KiB of a preallocated file, in milliseconds."""
    path = directory / "sync"
    path.write_bytes(bytes(1 << 20))
    durations = []
    descriptor = os.open(path, os.O_RDWR)
    try:
        for page in range(200):
            os.pwrite(descriptor, b"x" * 4096, page * 4096)
            start = time.perf_counter()
            os.fdatasync(descriptor)
            durations.append(time.perf_counter() - start)
    finally:
        os.close(descriptor)
    return statistics.median(durations) * 1e3


SYNC_DELAY_US = 1000

SLOW_DISK = [
    "strace",
    "-D",  # strace runs in the background, so the traced program is our child and we can stop it
    "-f",
    "-qq",
    "--seccomp-bpf",
    "--trace=fdatasync",
    f"--inject=fdatasync:delay_exit={SYNC_DELAY_US}",
    "--output=/dev/null",
]
"""The beginning of a command that runs a program with a slower disk."""


def reason_for_no_slow_disk() -> str | None:
    """Return why a slower disk cannot be simulated here, or None if it can."""
    try:
        process = subprocess.run([*SLOW_DISK, "true"], check=False, capture_output=True, text=True)
    except FileNotFoundError:
        return "strace is not installed"
    return None if process.returncode == 0 else f"strace cannot be used: {process.stderr.strip()}"
