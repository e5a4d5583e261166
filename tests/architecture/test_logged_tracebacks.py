"""The plugin that fails a test for a logged traceback."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.plugins.logged_tracebacks import MESSAGE

TESTS = '''
import asyncio, logging, sys, traceback, pytest
from tests.support.processes.fork_server import FORKED_PYTHON
from tests.kvstore.cluster import Cluster, run, started
from tests.support.plugins.logged_tracebacks import scan_output

expects = pytest.mark.logs_traceback

def log(error):
    logging.getLogger("any").error("failed", exc_info=error)

@pytest.fixture
def logs_before(): log(OSError())

@pytest.fixture
def logs_after(): yield; log(OSError())

def test_bad_any_exception(): log(SystemExit())
def test_bad_with_caplog(caplog): log(OSError())
def test_bad_setup(logs_before): pass
def test_bad_teardown(logs_after): pass
def test_good_without_traceback(): log(None)

def test_bad_callback():
    async def main(): asyncio.get_running_loop().call_soon(int, "x")
    asyncio.run(main())

@expects("OSError: on purpose")
def test_good_expected(): log(OSError("on purpose"))

@expects("OSError: on purpose")
def test_bad_second_exception(): log(OSError("on purpose")); log(OSError("a bug"))

def print_chain(error):
    try:
        try: {}[0]
        finally: raise error
    except Exception: scan_output(traceback.format_exc())

@expects("^OSError$", "^ExceptionGroup: both")
def test_good_expected_output():
    print_chain(OSError()); print_chain(ExceptionGroup("both", [OSError()]))

@expects("KeyError")
def test_bad_error_while_handling_expected_one(): print_chain(OSError())

def test_bad_group(): print_chain(ExceptionGroup("both", [OSError()]))
def test_bad_command(): run(FORKED_PYTHON, "-c", "1 / 0")

def test_bad_background_command():
    with started(FORKED_PYTHON, "-c", "1 / 0") as process: process.wait()

NODE = """
import logging
from kvstore.kvd.server import logs
handler = logs.configure("INFO", "{}", 1)
try: 1 / 0
except Exception: logging.exception("failed")
handler.close()
print("ready at localhost:1")
"""

def kill_node(directory, log_format):
    cluster = Cluster(directory, count=1)
    cluster.nodes[1].program = [FORKED_PYTHON, "-c", NODE.format(log_format)]
    with cluster: pass

def test_bad_node(tmp_path): kill_node(tmp_path, "text")
def test_bad_node_with_json_log(tmp_path): kill_node(tmp_path, "json")
'''


@pytest.mark.deep
def test_only_unexpected_tracebacks_fail(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(TESTS)
    environment = {name: value for name, value in os.environ.items() if "PYTEST" not in name}
    environment |= {"PYTHONPATH": str(Path(__file__).parents[2]), "COLUMNS": "200"}
    options = (
        "--disable-plugin-autoload",
        "-ptests.support.plugins.logged_tracebacks",
        "--basetemp=temporary",
    )
    result = subprocess.run(
        [sys.executable, "-m", "pytest", *options],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )
    failures = dict(re.findall(r"^(?:FAILED|ERROR) \S+::(\w+)(.*)", result.stdout, re.MULTILINE))
    assert set(failures) == set(re.findall(r"test_bad_\w+", TESTS)), result.stdout
    assert all(MESSAGE in reason for reason in failures.values()), result.stdout
