"""Workloads whose client program fails."""

from collections.abc import Iterator
from contextlib import contextmanager

from benchmarks.workloads.run import Rates, measure_all

PROGRAM = """
[ "$0 $1" != "30 lease" ] || { printf "Traceback\\ntoo many requests\\n" >&2; exit 1; }
echo $0
"""


def test_failed_row_has_reason_and_later_rows_get_new_clusters() -> None:
    rates = iter([30, 60])

    @contextmanager
    def run_servers() -> Iterator[dict[str, int]]:
        yield {"kvd": next(rates), "etcd": 20}

    results = measure_all(lambda _, rate: ["sh", "-c", PROGRAM, str(rate)], run_servers, quick=True)
    rows = {workload.row: result for workload, result in results.items()}
    assert rows["swap"] == Rates(30, 20, 1.5)
    assert str(rows["lease"]) == "with kvd: too many requests"
    assert rows["page"] == rows["idle"] == Rates(60, 20, 3)
