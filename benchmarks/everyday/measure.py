"""A use, and the comparison of its cost with that of its peer."""

import resource
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from benchmarks.interleave import median_round

SECONDS = 0.06
"""How long a side should work in each round. Short jobs are repeated."""
ROUNDS = 3
LONG_JOB = 0.2
"""Seconds from which a job needs no warm-up, so that its calibration counts as a round."""


class Cost(NamedTuple):
    """Seconds of CPU time in all processes that do a job, and seconds on the clock."""

    cpu: float
    elapsed: float


Side = Callable[[int], Cost]
"""A function that does a job so many times, and returns the cost of them all."""


class Use(NamedTuple):
    """A row. If it is a wait, the elapsed time is compared instead of the CPU time."""

    interface: str
    feature: str
    size: str
    peer: str
    ours: Side
    theirs: Side
    is_wait: bool = False


class Comparison(NamedTuple):
    """The cost of one job on each side."""

    use: Use
    ours: Cost
    theirs: Cost

    @property
    def seconds(self) -> tuple[float, float]:
        """The times that the ratio divides."""
        if self.use.is_wait:
            return self.ours.elapsed, self.theirs.elapsed
        return self.ours.cpu, self.theirs.cpu

    @property
    def ratio(self) -> float:
        """Our time divided by the peer's."""
        ours, theirs = self.seconds
        return ours / theirs


def compare(use: Use, *, quick: bool) -> Comparison:
    """Let both sides take turns, and return the round with the median ratio."""
    if quick:
        return Comparison(use, use.ours(1), use.theirs(1))
    (our_count, our_cost), (their_count, their_cost) = _calibrate(use.ours), _calibrate(use.theirs)
    is_long = max(our_cost.elapsed, their_cost.elapsed) > LONG_JOB
    rounds = [Comparison(use, our_cost, their_cost)] if is_long else []
    rounds += [
        Comparison(use, _cost_of_one(use.ours, our_count), _cost_of_one(use.theirs, their_count))
        for _ in range(ROUNDS - len(rounds))
    ]
    return median_round(rounds, lambda comparison: comparison.ratio)


def _cost_of_one(side: Side, count: int) -> Cost:
    cpu, elapsed = side(count)
    return Cost(cpu / count, elapsed / count)


def _calibrate(side: Side) -> tuple[int, Cost]:
    """Return the number of jobs that take about `SECONDS`, and the cost of one."""
    count = 1
    while (cost := _cost_of_one(side, count)).elapsed * count < SECONDS / 4:
        count *= 4
    return max(1, round(SECONDS / cost.elapsed)), cost


def measure(job: Callable[[], object], pids: Sequence[int] = ()) -> Cost:
    """Return the cost of `job` in this process, in children that exit, and in `pids`."""
    cpu, start = _cpu_time(pids), time.perf_counter()
    job()
    elapsed = time.perf_counter() - start
    return Cost(_cpu_time(pids) - cpu, elapsed)


def repeated(
    job: Callable[[], object], pids: Sequence[int] = (), prepare: Callable[[], object] | None = None
) -> Side:
    """Return the side that repeats `job`. `prepare` runs before each one, and is not counted."""

    def run_all(count: int) -> None:
        for _ in range(count):
            job()

    def side(count: int) -> Cost:
        if prepare is None:
            return measure(lambda: run_all(count), pids)
        costs = []
        for _ in range(count):
            prepare()
            costs.append(measure(job, pids))
        return Cost(*map(sum, zip(*costs, strict=True)))

    return side


def _cpu_time(pids: Sequence[int]) -> float:
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    # This is the clock that clock_getcpuclockid(3) returns. /proc counts only in steps of 10 ms.
    others = sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)
    return time.process_time() + children.ru_utime + children.ru_stime + others
