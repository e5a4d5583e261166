"""The list of hazards, in which every row must name a test that exists."""

import re

from tests.support.environment.source_tree import PROJECT


def test_every_hazard_has_a_test() -> None:
    sources = "".join(path.read_text() for path in PROJECT.glob("tests/kvstore/**/test_*.py"))
    tests = {f"`{name}`" for name in re.findall(r"def (test_\w+)", sources)}
    text = (PROJECT / "kvstore/kvd/raft/HAZARDS.md").read_text()
    rows = [line.strip("| ").split(" | ") for line in re.findall(r"(?m)^\| \d.*", text)]
    assert rows
    for expected_number, (number, _situation, _rule, names) in enumerate(rows, 1):
        assert int(number) == expected_number
        assert not set(names.split(", ")) - tests, f"row {number}"
