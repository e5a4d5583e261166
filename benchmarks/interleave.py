"""Fair timing of several operations, which take turns in each round.

The machine's speed changes over time, but hardly within a round. So ratios are computed for each
round, and the result is the round with the median ratio.
"""

import statistics
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial

ROUNDS = 5
SECONDS = 0.05

Clock = Callable[[], float]


def median_round[Round](rounds: Iterable[Round], ratio: Callable[[Round], float]) -> Round:
    """Return the round with the median ratio. Publish its figures, so that they divide."""
    ordered = sorted(rounds, key=ratio)
    return ordered[len(ordered) // 2]


def median_pair(values: Iterable[float], other_values: Iterable[float]) -> tuple[float, float]:
    """Return the values of both sides in the round whose quotient is the median."""
    return median_round(zip(values, other_values, strict=True), lambda pair: pair[0] / pair[1])


@dataclass(frozen=True)
class Timing:
    """Seconds per operation, one value for each round."""

    rounds: tuple[float, ...]

    @property
    def median(self) -> float:
        """Median seconds per operation."""
        return statistics.median(self.rounds)


def measure_time(operation: Callable[[], object], count: int, clock: Clock) -> float:
    """Repeat an operation `count` times. Return the seconds that each took."""
    start = clock()
    for _ in range(count):
        operation()
    return (clock() - start) / count


def _calibrate(operation: Callable[[], object], seconds: float, clock: Clock) -> int:
    """Return the number of operations that take about `seconds`."""
    count = 1
    while True:
        duration = measure_time(operation, count, clock)
        if duration * count > seconds / 4:  # long enough to estimate the number
            return max(1, int(seconds / duration))
        count *= 2


def interleave(
    operations: dict[str, Callable[[], object]], *, quick: bool, clock: Clock = time.perf_counter
) -> dict[str, Timing]:
    """Time each operation in turn: `ROUNDS` times for about `SECONDS`, or once if `quick`.

    With `time.process_time` as `clock`, the load of other programs hardly matters.
    """
    seconds = SECONDS / 50 if quick else SECONDS
    counts = {name: _calibrate(operation, seconds, clock) for name, operation in operations.items()}
    return take_turns(
        {
            name: partial(measure_time, operation, counts[name], clock)
            for name, operation in operations.items()
        },
        quick=quick,
    )


def take_turns(measurements: dict[str, Callable[[], float]], *, quick: bool) -> dict[str, Timing]:
    """Run each measurement once per round. Each returns the seconds that an operation took."""
    rounds = [
        {name: measure() for name, measure in measurements.items()}
        for _ in range(1 if quick else ROUNDS)
    ]
    return {name: Timing(tuple(times[name] for times in rounds)) for name in measurements}
