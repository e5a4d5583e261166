"""System V queues between processes that cannot see each other."""

import subprocess
import sys

import pytest

from ipc_suite import listen
from tests.support.environment.ipc_packages import needs_sysv_ipc

pytestmark = [needs_sysv_ipc, pytest.mark.needs("namespaces")]

FILL_QUEUE = """
import os, sys
from ipc_suite import IpcTimeout, connect

with connect("sysv-queue", sys.argv[1]) as channel:
    os.seteuid(int(sys.argv[2]))
    for count in range(100):
        try:
            channel.send(bytes([count]) * 8000, timeout=0.05)
        except IpcTimeout:
            break
    os.seteuid(0)
print(count)
"""


def fill_queue(name: str, user: int, *unshare_options: str) -> subprocess.CompletedProcess[str]:
    """Send messages from a process whose /proc hides those of other users."""
    script = 'mount -t proc -o hidepid=2,gid=4321 proc /proc && exec "$@"'
    unshare = ["unshare", "--mount", *unshare_options, "sh", "-c", script, "-"]
    words = [*unshare, sys.executable, "-c", FILL_QUEUE, name, str(user)]
    return subprocess.run(words, capture_output=True, text=True, check=False)


@pytest.mark.needs("other users")
def test_messages_for_hidden_server_are_kept(name: str) -> None:
    with listen("sysv-queue", name, mode=0o666) as server:
        result = fill_queue(name, 1234)
        assert result.returncode == 0, result.stderr
        assert int(result.stdout) > 0
        for number in range(int(result.stdout)):
            assert server.receive(30)[1][0] == number


def test_client_in_other_pid_namespace_is_refused(name: str) -> None:
    with listen("sysv-queue", name):
        assert "the same PID namespace" in fill_queue(name, 0, "--pid", "--fork").stderr
