"""Three nodes started at a terminal, with no pause between the commands."""

import os
import signal
import subprocess
from contextlib import nullcontext, suppress
from pathlib import Path

import pytest

from tests.kvstore.cluster import ENVIRONMENT, TRANSCRIPT
from tests.support.environment.network_namespaces import PrivateHost, command
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import has

pytestmark = pytest.mark.deep

SHELL = 'set -m\nwhile read -r line; do printf \'$ %s\\n\' "$line"; eval "$line"; done'
"""A shell with job control, as at a terminal. It prints each line before it runs it."""


def port_replacements() -> dict[str, str]:
    """Return free ports to replace those of the transcript, unless it runs on a private host."""
    if has("namespaces"):
        return {}
    return dict(zip(("9001", "9002", "9003"), map(str, free_ports(3)), strict=True))


def end_session(session: int) -> None:
    """Kill the processes that a shell has left behind. Its jobs have their own process groups."""
    for path in Path("/proc").iterdir():
        if path.name.isdecimal():
            with suppress(ProcessLookupError):
                if os.getsid(int(path.name)) == session:
                    os.kill(int(path.name), signal.SIGKILL)


def test_terminal_prints_documented_transcript(tmp_path: Path) -> None:
    text = TRANSCRIPT
    for documented_port, free_port in port_replacements().items():
        text = text.replace(documented_port, free_port)
    commands = [line.removeprefix("$ ") for line in text.splitlines() if line.startswith("$ ")]
    environment = ENVIRONMENT | {
        "KVCTL_TIMEOUT": "60",  # the first put waits for three nodes to start
        "XDG_STATE_HOME": str(tmp_path),
        "XDG_RUNTIME_DIR": str(tmp_path),
        "PATH": f"{Path(command('kvd')).parent}:{os.environ['PATH']}",
    }
    with PrivateHost(rpcbind=False) if has("namespaces") else nullcontext() as host:
        shell = ["bash", "-c", SHELL]
        process = subprocess.Popen(
            shell if host is None else host.inside(*shell),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env=environment,
            text=True,
            start_new_session=True,
        )
        try:
            lines = "\n".join([*commands, "kill $(jobs -p)", "wait"])
            output, errors = process.communicate(lines + "\n", timeout=240)
        finally:
            end_session(process.pid)
            process.communicate()
    # The nodes print to the same terminal, at any time.
    transcript = [line for line in output.splitlines(keepends=True) if not line.startswith("kvd: ")]
    assert "".join(transcript).startswith(text), (output, errors)
