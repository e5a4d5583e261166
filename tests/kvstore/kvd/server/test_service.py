"""The packaged systemd unit: it must pass systemd's checks, and a node must run under it.

systemd is not running here, so one test emulates it. That test runs the command as another
user with the unit's environment, and receives the node's notifications.
"""

import os
import re
import shutil
import signal
import socket
import subprocess
from pathlib import Path

import pytest

from tests.docs.pages import PROJECT
from tests.kvstore.cluster import READY_WITHIN, kvctl, run, started
from tests.support.environment.network_namespaces import command
from tests.support.environment.other_users import as_user
from tests.support.environment.ports import free_ports

UID = 54321
SYSTEMD_FILES = PROJECT / "deploy/systemd"


def test_systemd_accepts_unit(tmp_path: Path) -> None:
    if not shutil.which("systemd-analyze"):
        pytest.skip("needs systemd-analyze (systemd)")
    unit = tmp_path / "kvd.service"
    text = (SYSTEMD_FILES / unit.name).read_text()
    unit.write_text(text.replace("/opt/sunrpc-kv/bin/kvd", f'"{command("kvd")}"'))
    for check in (("verify", "--man=no"), ("security", "--offline=true", "--threshold=30")):
        result = run("systemd-analyze", *check, unit)
        assert result.returncode == 0, result
        assert "kvd.service:" not in result.stderr, result.stderr


def test_kvd_accepts_shipped_options(tmp_path: Path) -> None:
    text = (SYSTEMD_FILES / "kvd.options").read_text()
    (with_examples := tmp_path / "options").write_text(
        re.sub(r"^#--", "--", text, flags=re.MULTILINE)
    )
    assert with_examples.read_text() != text
    for file in (SYSTEMD_FILES / "kvd.options", with_examples):
        result = run(command("kvd"), "--check", f"@{file}")
        assert result.returncode == 0, result.stderr


@pytest.mark.deep
@pytest.mark.needs("other users")
def test_service_runs_as_another_user(tmp_path: Path) -> None:
    as_service_user = as_user(UID)
    (port,) = free_ports(1)
    state = tmp_path / "sunrpc-kv"
    state.mkdir()
    os.chown(state, UID, UID)  # systemd does this for StateDirectory
    (options := tmp_path / "kvd.options").write_text(f"--port={port}\n--no-rpcbind\n")
    text = (SYSTEMD_FILES / "kvd.service").read_text()
    settings = dict(re.findall(r"^(\w+)=(.*)$", text, re.MULTILINE))
    assert settings["ExecStart"] == "/opt/sunrpc-kv/bin/kvd @/etc/sunrpc-kv/%N.options"
    line = (command("kvd"), f"@{options}")
    name, _, value = settings["Environment"].partition("=")
    assert f"{value}/{state.name}" == "/var/lib/sunrpc-kv"
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0sunrpc-kv-test-{port}")
        manager.settimeout(READY_WITHIN)
        environment = {name: str(state.parent), "NOTIFY_SOCKET": f"@sunrpc-kv-test-{port}"}
        with started(*as_service_user, *line, env=environment) as node:
            notifications = []
            while "READY=1" not in notifications:
                notifications.append(manager.recv(4096).decode())
            assert any(
                notification.startswith("STATUS=ready at ") for notification in notifications
            )
            assert kvctl("put", "k", "v", server=f"localhost:{port}").returncode == 0
            member_list = (f"--cluster-key-file={state}/cluster.key", "member", "list")
            assert kvctl(*member_list, server=f"localhost:{port}").returncode == 0
            node.send_signal(signal.SIGHUP)  # ExecReload
            node.send_signal(signal.SIGTERM)
            _, warnings = node.communicate(timeout=READY_WITHIN)
            assert (node.returncode, warnings) == (0, "")
    assert {path.stat().st_uid for path in state.rglob("*")} == {UID}


@pytest.mark.deep
def test_unit_allows_system_calls_of_node(tmp_path: Path) -> None:
    """Compare the system calls of a node with the unit's SystemCallFilter."""
    if not shutil.which("strace") or not shutil.which("systemd-analyze"):
        pytest.skip("needs strace, and systemd-analyze (systemd)")
    (port,) = free_ports(1)
    trace = tmp_path / "trace"
    words = ("strace", "-f", "-qq", "-o", trace, command("kvd"), "--no-rpcbind")
    with started(*words, f"--port={port}", f"--data-dir={tmp_path / 'node'}") as strace:
        assert strace.stdout is not None
        while "ready at" not in (line := strace.stdout.readline()):
            assert line, "kvd ended"
        assert kvctl("put", "k", "v", server=f"localhost:{port}").returncode == 0
        children = Path(f"/proc/{strace.pid}/task/{strace.pid}/children").read_text()
        os.kill(int(children.split()[0]), signal.SIGTERM)
        strace.communicate(timeout=READY_WITHIN)
    system_calls = set(
        re.findall(r"^\d+ +(\w+)\(", trace.read_text(errors="replace"), re.MULTILINE)
    )
    assert {"openat", "semget", "fdatasync"} <= system_calls
    assert system_calls - _system_calls("@system-service") == set()


def _system_calls(group: str) -> set[str]:
    """Return the system calls in one of systemd's groups, including nested groups."""
    result = subprocess.run(
        ["systemd-analyze", "syscall-filter", group], capture_output=True, text=True, check=True
    )
    names = [line.strip() for line in result.stdout.splitlines()[1:]]
    system_calls = {name for name in names if re.fullmatch(r"\w+", name)}
    return system_calls.union(*(_system_calls(name) for name in names if name.startswith("@")))
