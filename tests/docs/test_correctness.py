"""docs/store/correctness.md, and `tests.prove` run with substitute attacks."""

import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.docs.pages import PROJECT, page, python
from tests.kvstore.cluster import within
from tests.prove import ATTACKS, PROMISES, STORE_MUTANT, Attack

PROVE = """
import sys
from tests import prove
from tests.prove import Attack
prove.ATTACKS = {attacks}
sys.exit(prove.main({arguments}))
"""


def start(attacks: str, *arguments: str, **options: Any) -> subprocess.Popen[str]:
    """Start `tests.prove` with `ATTACKS` replaced by the Python expression `attacks`."""
    program = PROVE.format(attacks=attacks, arguments=[*arguments])
    return subprocess.Popen(
        [sys.executable, "-c", program], cwd=PROJECT, stdout=subprocess.PIPE, text=True, **options
    )


def rows(columns: int) -> list[list[str]]:
    """Return the rows of the page's table that has `columns` columns, with markup stripped."""
    text = re.sub(r"\[(.+?)\]\(.+?\)", r"\1", page("correctness")).replace("`", "")
    cells = [line.strip("| ").split(" | ") for line in text.splitlines() if line.startswith("| ")]
    return [row for row in cells if len(row) == columns][1:]


def test_page_lists_promises_and_attacks() -> None:
    promises = [(promise.text, ", ".join(promise.attacks)) for promise in PROMISES]
    assert [(text, attacks) for text, attacks, _ in rows(3)] == promises
    attacks = {attack for promise in PROMISES for attack in promise.attacks}
    assert {attack for attack, _ in rows(2)} == attacks == {*ATTACKS} - {"mutants"}


@pytest.mark.deep
def test_attacks_name_existing_tests() -> None:
    tests = {word for attack in ATTACKS.values() for word in attack.command if ".py" in word}
    python(PROJECT, "-m", "pytest", "--collect-only", "-q", *sorted(tests))


def test_failed_check_leaves_promises_in_doubt() -> None:
    script = "echo 'power losses: 1,200'; echo 'seed 8: a change is lost'; exit 1"
    attack = (
        f'prove.Attack(("sh", "-c", "{script}"), failure=r"^seed (.+): (.+)$", '
        'repetition="repeat {check}", seconds=1)'
    )
    process = start(f'{{"simulated Raft": {attack}}}', "--minutes=0.02", "--seed=7")
    output, _ = process.communicate(timeout=60)
    assert process.returncode == 1
    assert (
        "IN DOUBT   An acknowledged write is never lost\n           1,200 power losses\n" in output
    )
    assert "not tried  A lease never expires early\n" in output
    assert "FAILED: a change is lost\n  To reproduce it: repeat 8\n" in output


def test_undetected_defect_leaves_promise_in_doubt() -> None:
    mutant = f"{STORE_MUTANT}[skip events]"
    fail = ("sh", "-c", 'echo "FAILED $0 - not detected"; exit 1', mutant)
    attacks = {
        "simulated nodes": Attack(
            ("echo", "events watched: 5"), failure="^$", repetition="", seconds=1
        ),
        "mutants": Attack(fail, ATTACKS["mutants"].failure, repetition="", seconds=1),
    }
    output, _ = start(repr(attacks)).communicate(timeout=60)
    assert "IN DOUBT   A watch delivers each change once and in order\n" in output
    assert "Guarantees: 13 not tried, 1 IN DOUBT." in output


def test_run_without_attacks_fails() -> None:
    process = start("prove.ATTACKS", "--minutes=0")
    output, _ = process.communicate(timeout=60)
    assert process.returncode == 1
    assert "Guarantees: 14 not tried." in output


def processes_with(text: str) -> list[str]:
    """Return the ids of the processes whose environment contains `text`."""
    processes = []
    for path in Path("/proc").glob("[0-9]*/environ"):
        try:
            if text in path.read_text(errors="replace"):
                processes.append(path.parent.name)
        except OSError:  # the process has exited, or belongs to another user
            continue
    return processes


@pytest.mark.deep
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_run_leaves_nothing_behind(tmp_path: Path, number: signal.Signals) -> None:
    attacks = '{"killed nodes": prove.ATTACKS["killed nodes"]}'
    process = start(attacks, env=os.environ | {"TMPDIR": str(tmp_path)})
    assert within(60, lambda: list(tmp_path.rglob("node-1/*")))
    process.send_signal(number)
    output, _ = process.communicate(timeout=60)
    assert process.returncode == 130
    assert "FAILED" not in output
    assert "  killed nodes: there was no time\n" in output
    assert list(tmp_path.iterdir()) == []
    assert processes_with(str(tmp_path)) == []
