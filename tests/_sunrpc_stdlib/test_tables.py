"""Tables: aligned columns, and a size that is proportional to the data."""

import pytest

from _sunrpc_stdlib.cmdline import table


@pytest.mark.parametrize("column", range(3))
def test_wide_cell_changes_only_its_own_row(column: int) -> None:
    rows = [["a", "bb", "c"]] * 100
    wide_row = ["x" * 10_000 if index == column else "y" for index in range(3)]
    *lines, last_line = table("KVN", [*rows, wide_row]).splitlines()
    assert lines == table("KVN", rows).splitlines()
    assert last_line.split() == wide_row


@pytest.mark.parametrize("widths", [[1] * 100 + [80], [300, 400, 500]])
def test_cells_of_usual_or_similar_widths_stay_aligned(widths: list[int]) -> None:
    lines = table("K|", [["x" * width, "|"] for width in widths]).splitlines()
    assert {line.index("|") for line in lines} == {max(widths) + 2}
