"""The comparison of one of our objects with a peer, and measurements in several processes.

A peer is another library with an object for the same purpose.
"""

import importlib.util
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from multiprocessing.sharedctypes import RawArray

from benchmarks.interleave import Timing, median_pair
from benchmarks.report import Row
from ipc_suite.cli.child_processes import run_processes

WALL = "wall"
CPU = "CPU"
"""The clocks of measurements. The load of other programs hardly affects CPU time."""


@dataclass(frozen=True)
class Comparison:
    """Our time for some work and a peer's.

    `peer_timing` is None if the peer is not installed.
    """

    operation: str
    peer: str
    clock: str
    own_timing: Timing
    peer_timing: Timing | None

    @property
    def name(self) -> str:
        """The name of the row."""
        return f"{self.operation} / {self.peer}"

    @property
    def seconds(self) -> tuple[float, float | None]:
        """Our time and the peer's, in the round with the median ratio."""
        if self.peer_timing is None:
            return self.own_timing.median, None
        return median_pair(self.own_timing.rounds, self.peer_timing.rounds)

    @property
    def ratio(self) -> float | None:
        """Our speed as a multiple of the peer's, or None if the peer is missing."""
        ours, theirs = self.seconds
        return None if theirs is None else theirs / ours

    @property
    def row(self) -> Row:
        """The row with both times and their ratio, or with the reason why one is missing."""
        ours, theirs = self.seconds
        missing = f"n/a: needs {self.peer}; install the extra 'bench'"
        peer_time = missing if theirs is None else _duration(theirs)
        cells = {"ours": _duration(ours), "theirs": peer_time, "clock": self.clock}
        if self.ratio is not None:
            cells["theirs ÷ ours"] = f"{self.ratio:.2f}"
        return Row(self.name, cells)


def compare(
    operation: str, clock: str, times: dict[str, Timing], peers: Iterable[str]
) -> list[Comparison]:
    """Compare `times["ours"]` with the time of each peer."""
    return [Comparison(operation, peer, clock, times["ours"], times.get(peer)) for peer in peers]


def is_installed(module: str) -> bool:
    """Return whether a peer can be imported."""
    return importlib.util.find_spec(module) is not None


def run_together(tasks: Sequence[Callable[[], float]]) -> list[float]:
    """Run each of `tasks` in its own process. Return the times that they return."""
    times = RawArray("d", len(tasks))

    def work(number: int) -> None:
        times[number] = tasks[number]()

    codes = run_processes(
        [partial(work, number) for number in range(len(tasks))], stop_on_failure=True
    )
    if any(codes):
        raise RuntimeError(f"processes ended with the codes {codes}")
    return list(times)


def _duration(seconds: float) -> str:
    microseconds = seconds * 1e6
    if microseconds < 1000:
        return f"{microseconds:.2f} µs"
    return f"{microseconds / 1000:,.2f} ms"
