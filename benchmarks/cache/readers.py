"""Hits per second of one reader process, of two, and of two while another process writes."""

from contextlib import ExitStack
from pathlib import Path

import kvstore
from benchmarks.cache import hot
from benchmarks.cache.worker import Worker, WorkResult
from benchmarks.interleave import median_round
from benchmarks.report import Row
from benchmarks.store.our_cluster import Cluster

KEYS = 1000
CHANGES = 1000
"""Changes per second."""
PAUSE = 0.01
"""Seconds between the writer's turns. It changes ten keys in each turn."""
ROUNDS = 5
SECONDS = 0.5

ONE, TWO, BUSY = "one reader", "two readers", f"two readers, {CHANGES:,} changes/s"


class _Round:
    """The results of all readers, and of the writer."""

    def __init__(self, readers: list[WorkResult], writer: WorkResult | None) -> None:
        self.rate = sum(reader.rate for reader in readers)
        gets = sum(reader.operations for reader in readers)
        self.cpu = sum(reader.cpu for reader in readers) / gets * 1e9
        self.fallbacks = sum(reader.fallbacks for reader in readers)
        self.changes = writer.rate if writer else 0.0


def run(directory: Path, *, quick: bool) -> list[Row]:
    """Measure all cases in turn. `directory` is for the node's data."""
    rounds, seconds = (1, 0.1) if quick else (ROUNDS, SECONDS)
    rounds_by_case: dict[str, list[_Round]] = {ONE: [], TWO: [], BUSY: []}
    with ExitStack() as stack:
        node = stack.enter_context(Cluster(directory, nodes=1, options=[hot.LARGE_CACHE]))
        address = f"localhost:{node.port}"
        with kvstore.connect(address) as store:
            for key in hot.keys(KEYS):
                store.put(key, hot.value(key))
        workers = [Worker(stack, "read", address, KEYS, pause=0.0) for _ in range(2)]
        writer = Worker(stack, "change", address, KEYS, PAUSE).wait_until_ready()
        readers = [worker.wait_until_ready() for worker in workers]
        for number in range(rounds):
            # The two readers take turns as the single one.
            rounds_by_case[ONE].append(_run_round(readers[number % 2 :][:1], None, seconds))
            rounds_by_case[TWO].append(_run_round(readers, None, seconds))
            rounds_by_case[BUSY].append(_run_round(readers, writer, seconds))
    return [_row(name, results, rounds_by_case[ONE]) for name, results in rounds_by_case.items()]


def _run_round(readers: list[Worker], writer: Worker | None, seconds: float) -> _Round:
    workers = [*readers, writer] if writer else readers
    for worker in workers:
        worker.start(seconds)
    results = [worker.result() for worker in workers]
    return _Round(results[: len(readers)], results[-1] if writer else None)


def _row(name: str, rounds: list[_Round], baseline: list[_Round]) -> Row:
    pairs = zip(rounds, baseline, strict=True)
    result, alone = median_round(pairs, lambda pair: pair[0].rate / pair[1].rate)
    cells = {
        "gets/s": f"{result.rate:,.0f}",
        "one reader's gets/s": f"{alone.rate:,.0f}",
        "÷ one reader": f"{result.rate / alone.rate:.2f}",
        "ns of CPU a get": f"{result.cpu:,.0f}",
        "asked of the node": f"{result.fallbacks:,.0f}",
    }
    if name == BUSY:
        cells["changes/s"] = f"{result.changes:,.0f}"
    return Row(name, cells)
