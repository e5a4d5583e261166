"""`make test` gives each worker a share of the files. No test may get lost, or run twice."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.deep

PROJECT = Path(__file__).parents[2]

CASES = """
import pytest

@pytest.mark.parametrize("number", range({count}))
def test_case(number):
    with open("done", "a") as file:
        print({count}, number, file=file)
"""

COUNTS = (1, 25, 60)
"""The number of tests in each file. Workers get them in batches of 25."""


def run_tests(directory: Path, extra_file: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run the files of `COUNTS` and one more in two workers."""
    (directory / "conftest.py").write_text(
        'def pytest_addoption(parser): parser.addoption("--quick", action="store_true")'
    )
    for count in COUNTS:
        (directory / f"test_{count}.py").write_text(CASES.format(count=count))
    (directory / "test_0.py").write_text(extra_file)
    plugins = ("-pxdist.plugin", "-ptests.support.plugins.worker_scheduling")
    return subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "--quick", "-n2", *options, "."],
        cwd=directory,
        env=os.environ | {"PYTHONPATH": str(PROJECT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )


def test_each_test_runs_once(tmp_path: Path) -> None:
    result = run_tests(tmp_path, "open('imports', 'a').write('x')")
    assert result.returncode == 0, result.stdout
    expected = [f"{count} {number}" for count in COUNTS for number in range(count)]
    assert sorted((tmp_path / "done").read_text().splitlines()) == sorted(expected)
    assert (tmp_path / "imports").read_text() == "x"


@pytest.mark.parametrize(
    ("text", "options"),
    [
        ("import os, time; time.sleep(2); os._exit(0)", ()),
        ("def test_crash(): import os; os._exit(0)", ()),
        ("import no_such_module", ()),
        ("def test_failure(): assert False", ("-x",)),
    ],
    ids=["crash in collection", "crash in test", "import error", "first failure"],
)
def test_trouble_in_one_share_fails_the_run(
    tmp_path: Path, text: str, options: tuple[str, ...]
) -> None:
    result = run_tests(tmp_path, text, *options)
    assert result.returncode in {pytest.ExitCode.TESTS_FAILED, pytest.ExitCode.INTERRUPTED}
    assert "INTERNALERROR" not in result.stdout
