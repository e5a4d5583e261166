"""Benchmark rows for competing libraries that are not installed. They have no ratio."""

from benchmarks.interleave import Timing
from benchmarks.ipc.comparison import CPU, compare


def test_missing_peer_is_reported_in_row() -> None:
    times = {"ours": Timing((1e-6,)), "fasteners": Timing((50e-6,))}
    installed, missing_peer = compare("mutex", CPU, times, peers=["fasteners", "filelock"])
    assert installed.row.cells["theirs ÷ ours"] == "50.00"
    assert missing_peer.row.cells["theirs"] == "n/a: needs filelock; install the extra 'bench'"
    assert missing_peer.ratio is None
