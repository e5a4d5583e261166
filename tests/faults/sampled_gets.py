"""Sampling of a shared-memory reader's gets, which are logged one per line.

If consecutive gets of a key find the same value, only the first, the last and some in between are
recorded. The others cannot affect linearizability. Each value is put only once, so if two gets
return it in a valid linearization, the key holds that value throughout the interval between them.
An omitted get began after the first ended and ended before the last began, so it fits into that
interval. The same holds for stale reads, since all gets of a run allow the same age.

An absent key is different, because a key can be absent several times. So each get that finds no key
is recorded.
"""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

NEWEST: Final = 0.0
"""The `age` of gets that need the newest state."""

UNBOUNDED: Final = 1e6
"""The `age`, in seconds, of gets that may find a state of any age."""


class GetSample(msgspec.Struct, frozen=True, array_like=True):
    """One get of a key, with a count of the identical unrecorded gets just before it.

    `value` is None if the key did not exist, and may be up to `age` seconds old. `start` and
    `end` are times on the clock that all processes share. `node` is the node whose memory was
    open, or 0 if none was.
    """

    key: str
    value: str | None
    age: float
    start: float
    end: float
    node: int
    reads: int
    """The number of gets that this one stands for, including itself."""
    hits: int
    """The number of these gets that shared memory could serve."""
    copied_hits: int
    """The number of these hits that were copied from shared memory and not served from the memo."""


def to_line(sample: GetSample) -> bytes:
    return msgspec.json.encode(sample) + b"\n"


def from_file(path: Path) -> list[GetSample]:
    """Read the gets in a file. A killed process may have left an incomplete line at the end."""
    complete_lines = path.read_bytes().rpartition(b"\n")[0]
    decoder = msgspec.json.Decoder(GetSample)
    return [decoder.decode(line) for line in complete_lines.splitlines()]


@dataclass
class _Run:
    """Consecutive gets of one key that allow the same age and find the same value."""

    value: bytes | None
    node: int
    start: float = 0.0
    end: float = 0.0
    reads: int = 0
    hits: int = 0
    copied_hits: int = 0


class GetSampler:
    """A filter for the gets of one program. It passes some of them to `callback`."""

    def __init__(self, callback: Callable[[GetSample], object]) -> None:
        self._callback = callback
        self._runs: dict[tuple[str, float], _Run] = {}

    def record(
        self,
        key: str,
        value: bytes | None,
        age: float,
        start: float,
        end: float,
        node: int,
        *,
        is_hit: bool,
        is_copied: bool,
    ) -> None:
        """Record one get. `is_copied` is True for a hit that did not come from the memo."""
        run = self._runs.get((key, age))
        is_first = run is None or run.value != value or value is None or run.node != node
        if is_first:
            if run is not None:
                self._emit(key, age, run)
            run = self._runs[key, age] = _Run(value, node)
        assert run is not None
        run.start, run.end = start, end
        run.reads += 1
        run.hits += is_hit
        run.copied_hits += is_copied
        if is_first:
            self._emit(key, age, run)

    def flush(self) -> None:
        """Emit the last get of each run. Unflushed gets are lost if the process is killed."""
        for (key, age), run in self._runs.items():
            self._emit(key, age, run)

    def _emit(self, key: str, age: float, run: _Run) -> None:
        if not run.reads:
            return
        value = None if run.value is None else run.value.decode()
        self._callback(
            GetSample(
                key, value, age, run.start, run.end, run.node, run.reads, run.hits, run.copied_hits
            )
        )
        run.reads = run.hits = run.copied_hits = 0
