"""Histograms of durations, for `/metrics`."""

from typing import Final

BOUNDS: Final = (
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1,
    0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0,
)  # fmt: skip
"""Upper bounds of the buckets, in seconds."""


class Histogram:
    """The number of durations in each bucket of `BOUNDS`, and their sum in seconds.

    Code that runs for each request updates the attributes directly, to avoid a method call.
    """

    __slots__ = ("buckets", "seconds")

    def __init__(self) -> None:
        self.buckets = [0] * (len(BOUNDS) + 1)
        self.seconds = 0.0

    @property
    def count(self) -> int:
        """The total number of durations."""
        return sum(self.buckets)
