"""Detection of forks, with the kernel's flag and with its substitute."""

import subprocess
import sys

import pytest

PROGRAM = """
import ctypes, os, sys, threading, time

if sys.argv[1] == "pid":
    sys.platform = "darwin"
from _sunrpc_stdlib import forks
fork = os.fork if sys.argv[2] == "python" else ctypes.PyDLL(None).fork
steps = []

class Resource(forks.ForkAware):
    def after_fork(self):
        forks.notice_fork()  # must not start another reset
        time.sleep(0.02)  # lets the other threads arrive
        steps.append("object")

def use(results):
    forks.notice_fork()
    results.append(list(steps))

def check_child(generations):
    if child := fork():
        assert os.waitpid(child, 0)[1] == 0
        return
    results = []
    threads = [threading.Thread(target=use, args=(results,)) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert results == [["callback", "object"]] * 8, results
    steps.clear()
    while len(os.listdir("/proc/self/task")) > 1:
        time.sleep(0.001)
    if generations > 1:
        check_child(generations - 1)
    os._exit(0)

resource = Resource()
forks.on_fork(lambda: steps.append("callback"))
check_child(generations=2)

if not (child := fork()):
    resource = Resource()  # belongs to the child, so only the inherited one is reset
    forks.notice_fork()
    os._exit(steps != ["callback", "object"])
assert os.waitpid(child, 0)[1] == 0
forks.notice_fork()
assert not steps
"""


@pytest.mark.parametrize("fork", ["python", "c"])
@pytest.mark.parametrize("flag", ["kernel", "pid"])
def test_child_is_reset_once_before_any_use(flag: str, fork: str) -> None:
    command = [sys.executable, "-c", PROGRAM, flag, fork]
    process = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    assert (process.stderr, process.returncode) == ("", 0)
