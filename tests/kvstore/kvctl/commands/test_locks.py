"""`kvctl lock` always releases the lock on exit, and kills its command if the lock is lost.

Any processes that the command has spawned are killed with it. The command can use the terminal.
"""

import json
import os
import pty
import re
import select
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.kvctl.base import child_command, child_watchdog
from kvstore.kvctl.base.exit_codes import interruptible
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run, started, within
from tests.kvstore.kvctl.scripted_server import ScriptedServer, commit, item, serving
from tests.support.environment.network_namespaces import command, first_line, forbidden_path
from tests.support.processes.fork_server import FORKED_PYTHON

LEASE = 0xABC
REVISION = 12


def free_lock_script() -> dict[str, Any]:
    """Return a script in which the lock is free: the lease's key is the first in the queue."""
    page = kv.kv_page(revision=0, after=b"")

    def first(arg: kv.kv_range_args) -> dict[str, Any]:
        key = arg.range.keys.key + b"%016x" % LEASE
        first_key = item(key, b"host 17", create_revision=REVISION, mod_revision=REVISION)
        return {"revision": 20, "items": (first_key,), "more": False, "next": page, "count": 0}

    def no_events(arg: kv.kv_watch_args) -> dict[str, Any]:
        time.sleep(0.05)  # a long poll, which the client repeats at once
        return {"events": (), "next": arg.position}

    results = (kv.kv_operation_result_KV_OPERATION_PUT(previous=None),)
    return {
        "LEASE_GRANT": {"lease": LEASE, "ttl_ms": 10000},
        "TXN": {
            "commit": commit(3, REVISION),
            "seen_revision": 6,
            "succeeded": True,
            "results": results,
        },
        "RANGE": first,
        "WATCH": no_events,
        "LEASE_KEEPALIVE": {"ttl_ms": 10000},
        "LEASE_REVOKE": {"commit": commit(3), "count": 1},
    }


@contextmanager
def running_kvctl(*arguments: str) -> Iterator[tuple[subprocess.Popen[bytes], ScriptedServer]]:
    """Run kvctl against a scripted server, and kill it when the block exits."""
    with (
        serving(free_lock_script()) as (server, scripted),
        started(command("kvctl"), f"--server={server}", *arguments, text=False) as process,
    ):
        yield process, scripted


def test_command_runs_while_lock_is_held() -> None:
    with serving(free_lock_script()) as (server, scripted):
        shell = 'echo "$KVCTL_LOCK_KEY at $KVCTL_LOCK_REVISION"; exit 7'
        result = kvctl("lock", "backups", "sh", "-c", shell, server=server)
    assert result.stdout == b"__lock/backups~0000000000000abc at 12\n"
    assert result.returncode == 7
    assert result.stderr == b""  # cron would mail it
    assert [arg.lease for arg in scripted.calls["LEASE_REVOKE"]] == [LEASE]
    (grant,) = scripted.calls["LEASE_GRANT"]
    assert grant.ttl_ms == 15000  # the default of --ttl


@pytest.mark.parametrize(
    ("wrapper", "code", "error"),
    [
        ("env --ignore-signal=CHLD", 7, ""),
        pytest.param(
            "unshare --pid --fork", 125, "mount a /proc", marks=pytest.mark.needs("namespaces")
        ),
    ],
)
def test_unusual_parent(wrapper: str, code: int, error: str) -> None:
    with serving(free_lock_script()) as (server, scripted):
        words = command("kvctl"), f"--server={server}", "lock", "backups", "sh", "-c", "exit 7"
        result = run(*wrapper.split(), *words)
    assert (result.returncode, bool(result.stderr)) == (code, bool(error))
    assert error in result.stderr
    assert scripted.calls["LEASE_REVOKE"]


def test_options_are_passed_to_command() -> None:
    with serving(free_lock_script()) as (server, _):
        result = kvctl(
            "lock", "--ttl=5", "--wait-for=0", "backups", "--", "echo", "--ttl", "-n", server=server
        )
    assert result.stdout == b"--ttl -n\n"


@pytest.mark.parametrize("name", ["/no/such/command", "nosuch-command", ""])
def test_missing_command(name: str, tmp_path: Path) -> None:
    with serving(free_lock_script()) as (server, scripted):
        result = kvctl("lock", "backups", name, server=server, PATH=forbidden_path(tmp_path))
    assert result.returncode == 127
    assert f"cannot run {name}: No such file".encode() in result.stderr
    assert len(scripted.calls["LEASE_REVOKE"]) == 1


@pytest.mark.parametrize("words", ["lock job", "watch --rev=6 --count=1 k --"])
def test_script_needs_no_interpreter_line(words: str, tmp_path: Path) -> None:
    """It also wins over a program of the same name later in PATH, here `true`."""
    (script := tmp_path / "true").write_text('echo "got $1"\n')
    script.chmod(0o755)
    event = kv.kv_event(kind=kv.KV_EVENT_PUT, item=item(b"k", mod_revision=6), previous=None)
    events = {"events": (event,), "next": kv.kv_watch_position(revision=7, offset=0)}
    replies = free_lock_script() if "lock" in words else {"WATCH": events}
    path = f"{tmp_path}:{os.environ['PATH']}"
    for name in (str(script), script.name):
        with serving(replies) as (server, _):
            result = kvctl(*words.split(), name, "a b", server=server, PATH=path)
        assert (result.returncode, result.stderr) == (0, b"")
        assert result.stdout.endswith(b"got a b\n")


def test_exit_codes_of_kvctl_and_command(kvd: Kvd, tmp_path: Path) -> None:
    (tmp_path / "data").touch()
    with kvstore.connect(kvd.server) as store, store.lock("taken"):
        down = "localhost:1"
        # Each row is (exit code, server, arguments, final argument with any spaces). kvctl uses
        # the codes of timeout(1): 124 if the lock is taken, 125 if kvctl fails, 126 and 127 if it
        # cannot run the command.
        rows = [
            (3, kvd.server, "lock free sh -c", "exit 3"),
            (124, kvd.server, "lock --wait-for=0 taken", "true"),
            (124, kvd.server, "lock --wait-for=0.1 taken", "true"),
            (125, down, "--timeout=1 lock --wait-for=0 taken", "true"),
            (125, kvd.server, "lock --no-such-option taken", "true"),
            (125, kvd.server, "lock", ""),
            (126, kvd.server, "lock free", str(tmp_path / "data")),
            (127, kvd.server, "lock free", str(tmp_path / "missing")),
            (125, kvd.server, "watch --no-such-option k --", "true"),
            # With no command to run, the usual exit codes are unambiguous.
            (1, kvd.server, "elect --wait-for=0 taken", "me"),
            (3, down, "--timeout=1 elect --wait-for=0 taken", "me"),
        ]
        for code, server, words, last in rows:
            result = kvctl(*words.split(), last, server=server)
            assert result.returncode == code, (words, result)


@pytest.mark.parametrize("zero", ["0s", "0.0"])
def test_wait_for_accepts_any_form_of_zero(kvd: Kvd, zero: str) -> None:
    with kvstore.connect(kvd.server) as store, store.lock("taken"):
        result = kvctl("lock", f"--wait-for={zero}", "taken", "true", server=kvd.server)
    assert result.returncode == 124, result


def test_command_ends_before_lock_is_released(tmp_path: Path) -> None:
    end_marker = tmp_path / "ended"
    script = """trap 'echo SIGTERM; : > "$0"; exit 0' TERM; echo up; while :; do sleep 0.05; done"""
    had_ended_at_revoke: list[bool] = []

    def revoke(_: object) -> Any:
        had_ended_at_revoke.append(end_marker.exists())
        return free_lock_script()["LEASE_REVOKE"]

    arguments = "lock", "backups", "sh", "-c", script, str(end_marker)
    with running_kvctl(*arguments) as (process, scripted):
        scripted.script["LEASE_REVOKE"] = revoke
        assert process.stdout is not None
        assert process.stdout.readline() == b"up\n"
        assert scripted.calls["LEASE_REVOKE"] == []
        process.send_signal(signal.SIGTERM)
        assert process.communicate(timeout=60)[0] == b"SIGTERM\n"
        assert process.returncode == 128 + signal.SIGTERM
        assert had_ended_at_revoke == [True]


def test_elect_prints_proposal() -> None:
    with running_kvctl("elect", "chief", "host 17") as (process, scripted):
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(3)]
        assert lines == [b"__lock/chief~0000000000000abc\n", b"host 17\n", b"revision: 12\n"]
        (put,) = scripted.calls["TXN"][0].txn.success
        assert put.put.value == b"host 17"
        os.kill(process.pid, signal.SIGTERM)
        process.wait(20)


def test_elect_listen_prints_leader() -> None:
    with running_kvctl("elect", "--listen", "chief") as (process, _):
        assert process.stdout is not None
        lines = [process.stdout.readline() for _ in range(3)]
        assert lines == [b"__lock/chief~0000000000000abc\n", b"host 17\n", b"revision: 12\n"]


TIMEOUT = 60.0
"""Generous timeout in seconds for steps that usually take milliseconds."""

IGNORES_SIGNALS = """
sh -c 'trap "" TERM INT; echo at work; while :; do sleep 0.05; done' &
wait
"""
"""A command whose background process ignores signals."""

REPORTS_SIGNALS = """
sh -c 'trap "echo SIGTERM" TERM; echo at work; while :; do sleep 0.05; done' &
wait
"""
"""A command whose background process prints a line for each SIGTERM."""

KVCTL_WITH_GRACE_PERIOD = """
from kvstore.kvctl import entry_point
from kvstore.kvctl.base import child_command
child_command.GRACE_PERIOD = {}
raise SystemExit(entry_point.kvctl())
"""
"""Template for a kvctl with a custom grace period, in seconds."""


def list_lock_keys(kvd: Kvd, name: str) -> list[str]:
    result = kvctl("get", "--prefix", "--keys-only", f"__lock/{name}~", server=kvd.server)
    return result.stdout.decode().split()


def revoke_lock(kvd: Kvd, name: str) -> None:
    """Revoke the lease on a lock's only key. The lease id is the key's suffix."""
    (key,) = list_lock_keys(kvd, name)
    lease_id = key.rpartition("~")[2]
    assert kvctl("lease", "revoke", lease_id, server=kvd.server).returncode == 0


@contextmanager
def running_under_lock(
    kvd: Kvd, name: str, script: str, *, program: Sequence[str] = (command("kvctl"),)
) -> Iterator[subprocess.Popen[str]]:
    """Run a script under `kvctl lock` and wait for its first line.

    `communicate` returns only after all its processes have exited, since they all hold stdout open.
    """
    words = (f"--server={kvd.server}", "lock", "--ttl=300", name, "sh", "-c", script)
    with started(*program, *words, stdin=subprocess.PIPE) as process:
        assert first_line(process.stdout) == "at work"
        yield process


COMMAND_SCRIPTS = {
    "single process": "echo at work; exec sleep 300",
    "child process": "sh -c 'echo at work; exec sleep 300' & wait",
    "process group": "timeout 300 sh -c 'echo at work; exec sleep 300' & wait",
    "session": "setsid sh -c 'echo at work; exec sleep 300' & wait",
    "orphan": "(setsid sh -c 'echo at work; exec sleep 300' &); exec sleep 300",
}


@pytest.mark.parametrize(
    "script",
    [*COMMAND_SCRIPTS.values(), IGNORES_SIGNALS],
    ids=[*COMMAND_SCRIPTS, "ignored signals"],
)
def test_command_ends_if_kvctl_is_killed(kvd: Kvd, script: str) -> None:
    # Each case needs its own lock, since a killed kvctl's lock is held until its TTL expires.
    with running_under_lock(kvd, f"killed {hash(script)}", script) as process:
        process.kill()
        process.communicate(timeout=TIMEOUT)


@contextmanager
def freezable_kvctl(kvd: Kvd, alive: Path, ttl: float) -> Iterator[subprocess.Popen[str]]:
    """Run a kvctl that holds the lock `frozen`, and that the test can freeze.

    The command's processes hold the FIFO `alive` open until they exit.
    """
    os.mkfifo(alive)
    script = f"exec 3> {alive}; echo at work; setsid sleep 300 & wait"
    words = (f"--server={kvd.server}", "lock", f"--ttl={ttl:g}", "frozen", "sh", "-c", script)
    with started(command("kvctl"), *words) as process:
        try:
            yield process
        finally:
            process.send_signal(signal.SIGCONT)


def test_command_ends_while_kvctl_is_frozen(kvd: Kvd, tmp_path: Path) -> None:
    with freezable_kvctl(kvd, tmp_path / "alive", ttl=1) as process:
        with (tmp_path / "alive").open() as alive:
            assert first_line(process.stdout) == "at work"
            process.send_signal(signal.SIGSTOP)
            assert alive.read() == ""  # blocks until all of the command's processes have exited
        process.send_signal(signal.SIGCONT)
        assert "the lock was lost" in process.communicate(timeout=TIMEOUT)[1]
        assert process.returncode == 125


@pytest.mark.deep
def test_frozen_kvctl_never_shares_lock(kvd: Kvd, tmp_path: Path) -> None:
    with (
        freezable_kvctl(kvd, tmp_path / "alive", ttl=10) as process,
        (tmp_path / "alive").open() as alive,
        kvstore.connect(kvd.server) as store,
    ):
        assert first_line(process.stdout) == "at work"
        time.sleep(4)  # the lock is renewed meanwhile
        process.send_signal(signal.SIGSTOP)
        with store.lock("frozen"):
            os.set_blocking(alive.fileno(), False)
            assert os.read(alive.fileno(), 1) == b""  # raises `BlockingIOError` if any is alive


def test_watch_command_ends_if_kvctl_is_killed(kvd: Kvd) -> None:
    result = json.loads(kvctl("-o", "json", "put", "k", "v", server=kvd.server).stdout)
    words = ("watch", "k", f"--rev={result['revision']}", "--", "sh", "-c")
    script = COMMAND_SCRIPTS["child process"]
    with started(command("kvctl"), f"--server={kvd.server}", *words, script) as process:
        assert first_line(process.stdout) == "at work"
        process.kill()
        process.communicate(timeout=TIMEOUT)


def descendant(pid: int, depth: int) -> int:
    """Follow a chain of only children. Below kvctl are the witness and then the watchdog."""
    for _ in range(depth):
        pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
    return pid


def test_kvctl_exits_even_if_watchdog_is_stopped(kvd: Kvd) -> None:
    with running_under_lock(kvd, "stopped", COMMAND_SCRIPTS["child process"]) as process:
        for depth in (1, 2):
            os.kill(descendant(process.pid, depth), signal.SIGSTOP)
        process.terminate()
        assert process.wait(TIMEOUT) == 128 + signal.SIGTERM
        assert list_lock_keys(kvd, "stopped") == []


@pytest.mark.parametrize("depth", [1, 2], ids=["witness", "watchdog"])
def test_command_ends_if_watchdog_is_killed(kvd: Kvd, depth: int) -> None:
    with running_under_lock(kvd, "unguarded", COMMAND_SCRIPTS["orphan"]) as process:
        os.kill(descendant(process.pid, depth), signal.SIGKILL)
        process.communicate(timeout=TIMEOUT)
        assert process.returncode == 128 + signal.SIGKILL
        assert list_lock_keys(kvd, "unguarded") == []


def test_command_ends_if_process_group_is_killed(kvd: Kvd) -> None:
    with running_under_lock(kvd, "group", COMMAND_SCRIPTS["orphan"]) as process:
        os.killpg(process.pid, signal.SIGKILL)
        process.communicate(timeout=TIMEOUT)


def test_command_gets_one_sigterm_and_may_signal_its_group(kvd: Kvd) -> None:
    script = (
        "trap 'echo SIGTERM' TERM; echo at work; read _; kill 0; "
        "sleep 0.3; kill 0; sleep 0.3; echo cleaned up"
    )
    program = [FORKED_PYTHON, "-c", KVCTL_WITH_GRACE_PERIOD.format(TIMEOUT)]
    with running_under_lock(kvd, "kill 0", script, program=program) as process:
        assert process.communicate("\n", timeout=TIMEOUT)[0] == "SIGTERM\nSIGTERM\ncleaned up\n"
        assert process.returncode == 128 + signal.SIGTERM
        assert list_lock_keys(kvd, "kill 0") == []


def test_background_jobs_outlive_finished_command(kvd: Kvd) -> None:
    script = "exec 3<&0; echo at work; (read end <&3; echo $end) &"
    with running_under_lock(kvd, "left", script) as process:
        assert within(TIMEOUT, lambda: process.poll() == 0)
        assert process.communicate("go on\n", timeout=TIMEOUT)[0] == "go on\n"


@pytest.mark.parametrize("script", COMMAND_SCRIPTS.values(), ids=COMMAND_SCRIPTS)
def test_lost_lock_ends_all_processes(kvd: Kvd, script: str) -> None:
    with running_under_lock(kvd, "lost", script) as process:
        revoke_lock(kvd, "lost")
        errors = process.communicate(timeout=TIMEOUT)[1]
        assert process.returncode == 125
        assert "the lock was lost" in errors


def test_no_grace_period_after_revoked_lease(kvd: Kvd) -> None:
    # The grace period is longer than this test waits.
    program = [FORKED_PYTHON, "-c", KVCTL_WITH_GRACE_PERIOD.format(10 * TIMEOUT)]
    with running_under_lock(kvd, "taken", IGNORES_SIGNALS, program=program) as process:
        revoke_lock(kvd, "taken")
        process.communicate(timeout=TIMEOUT)
        assert process.returncode == 125


FORKING_PROGRAM = """
import os, time
print("at work", flush=True)
end = time.monotonic() + 45
for _ in range(300):
    if not os.fork():
        time.sleep(60)
        os._exit(0)
    if os.fork():
        os._exit(0)
while time.monotonic() < end and not os.fork():
    pass
os._exit(0)
"""
"""A program that keeps forking, and moves to a new process id each time."""


def test_lost_lock_ends_forking_program(kvd: Kvd) -> None:
    script = f"{shlex.quote(sys.executable)} -S -c '{FORKING_PROGRAM}' & exec sleep 300"
    with running_under_lock(kvd, "forking", script) as process:
        revoke_lock(kvd, "forking")
        process.communicate(timeout=TIMEOUT / 2)


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere, listing processes needs an import")
def test_watchdog_imports_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    source, start = Path(child_watchdog.__file__).read_text(), "run_witness(int("
    assert start in source
    (tmp_path / "watchdog.py").write_text(source.replace(start, f"sys.meta_path.clear(); {start}"))
    monkeypatch.setattr(child_watchdog, "__file__", str(tmp_path / "watchdog.py"))
    with interruptible() as stop_signal:
        assert child_command.run(["sh", "-c", "exit $CODE"], {"CODE": "3"}, stop_signal) == 3


PRIVILEGED_COMMAND = """
from kvstore.kvctl.base import child_command, child_watchdog
from kvstore.kvctl.base.exit_codes import interruptible

with open("watchdog.py", "w") as copy, open(child_watchdog.__file__) as original:
    copy.write(original.read().replace("in pids:", "in ():"))  # `send_signal` reaches nobody
child_watchdog.__file__ = "watchdog.py"
child_command.send_signal = lambda pids, number: []
child_command.GRACE_PERIOD = 0.1
with interruptible() as stop_signal:
    command = ["sh", "-c", "sleep 0.5; echo done"]
    # `run` returns None for a command that it had to stop.
    print(child_command.run(command, {}, stop_signal, should_stop=lambda: True))
"""
"""A program that has to stop a command but is not permitted to signal it."""


def test_kvctl_waits_for_privileged_command(tmp_path: Path) -> None:
    words = [sys.executable, "-c", PRIVILEGED_COMMAND]
    result = subprocess.run(words, capture_output=True, timeout=TIMEOUT, check=False, cwd=tmp_path)
    assert (result.returncode, result.stdout, result.stderr) == (0, b"done\nNone\n", b"")


def test_short_ttl_shortens_grace_period() -> None:
    with serving(free_lock_script()) as (server, _):
        result = kvctl("lock", "--ttl=6", "backups", "true", server=server)
    assert b"--ttl=6 is short" in result.stderr
    assert b"only 2.0 s to end" in result.stderr
    assert b"with --ttl=15 it has 5 s" in result.stderr
    assert result.returncode == 0


@pytest.mark.parametrize("signal_number", [signal.SIGINT, signal.SIGTERM])
def test_signal_ends_whole_process_group(kvd: Kvd, signal_number: signal.Signals) -> None:
    program = [FORKED_PYTHON, "-c", KVCTL_WITH_GRACE_PERIOD.format(0.3)]
    with running_under_lock(kvd, "signal", IGNORES_SIGNALS, program=program) as process:
        process.send_signal(signal_number)
        process.communicate(timeout=TIMEOUT)
        assert process.returncode == (
            128 + signal_number if signal_number is signal.SIGTERM else -signal_number
        )
        assert list_lock_keys(kvd, "signal") == []


def test_nohup_keeps_lock_without_terminal(kvd: Kvd) -> None:
    script = "echo at work; read end; echo done"
    with running_under_lock(kvd, "nohup", script, program=["nohup", command("kvctl")]) as process:
        os.killpg(process.pid, signal.SIGHUP)
        assert process.communicate("end\n", timeout=TIMEOUT)[0] == "done\n"
        assert process.returncode == 0


def test_second_signal_ends_grace_period(kvd: Kvd) -> None:
    # The grace period is longer than this test waits.
    program = [FORKED_PYTHON, "-c", KVCTL_WITH_GRACE_PERIOD.format(10 * TIMEOUT)]
    with running_under_lock(kvd, "twice", REPORTS_SIGNALS, program=program) as process:
        process.send_signal(signal.SIGTERM)
        assert first_line(process.stdout) == "SIGTERM"
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=TIMEOUT)
        assert process.returncode == 128 + signal.SIGTERM


SIGNAL_AFTER_COMMAND = """
import os, signal
from kvstore.kvctl.base import child_command
from kvstore.kvctl.base.exit_codes import SignalInterrupt, interruptible

original = child_command._Job._receive_status

def receive_status(job):
    status = original(job)
    if status is not None:
        os.kill(os.getpid(), signal.SIGTERM)
    return status

child_command._Job._receive_status = receive_status
with interruptible() as stop_signal:
    try:
        child_command.run(["true"], {}, stop_signal)
    except SignalInterrupt:
        print("interrupted")
"""
"""A program that gets SIGTERM just after its command has exited."""


def test_signal_when_command_has_ended() -> None:
    words = [sys.executable, "-c", SIGNAL_AFTER_COMMAND]
    result = subprocess.run(words, capture_output=True, timeout=TIMEOUT, check=False)
    assert (result.returncode, result.stdout, result.stderr) == (0, b"interrupted\n", b"")


class Terminal:
    """An interactive shell in its own terminal. `output` holds the text not yet consumed.

    The terminal echoes what a test types. Quotes in the typed text, as in wo''rk, keep
    `wait_for` from matching the echo instead of the command's output.
    """

    def __init__(self, kvd: Kvd) -> None:
        self.output = ""
        self.pid, self._file = pty.fork()
        if self.pid == 0:
            os.environ.clear()
            os.environ.update(
                ENVIRONMENT | {"KVCTL_SERVER": kvd.server, "PS1": "$ ", "TERM": "dumb"}
            )
            shell = ["bash", "--norc", "--noprofile", "--noediting", "-i"]
            os.execvp(shell[0], shell)  # noqa: S606 (the words need no quoting)

    def type(self, text: str) -> None:
        os.write(self._file, text.encode())

    def wait_for(self, pattern: str) -> str:
        """Wait for a pattern; consume and return the output up to the end of the match."""
        deadline = time.monotonic() + TIMEOUT
        while not (match := re.search(pattern, self.output)):
            timeout = max(0.0, deadline - time.monotonic())
            readable, _, _ = select.select([self._file], [], [], timeout)
            assert readable, f"no {pattern!r} in {self.output!r}"
            self.output += os.read(self._file, 4096).decode(errors="replace").replace("\r", "")
        output, self.output = self.output[: match.end()], self.output[match.end() :]
        return output

    def foreground_group(self) -> int:
        return os.tcgetpgrp(self._file)

    def close(self) -> None:
        with suppress(OSError):
            self.type("\x03\nexit\nexit\n")
        os.close(self._file)  # closing the terminal ends its processes
        os.waitpid(self.pid, 0)


@pytest.fixture
def terminal(kvd: Kvd) -> Iterator[Terminal]:
    shell = Terminal(kvd)
    try:
        shell.wait_for(r"\$ ")
        yield shell
    finally:
        shell.close()


KVCTL = shlex.quote(command("kvctl"))


def test_command_reads_terminal(terminal: Terminal) -> None:
    terminal.type(f"{KVCTL} lock tty sh -c 'echo na''me?; read name; echo hello $name'\n")
    terminal.wait_for("name\\?\n")
    terminal.type("world\n")
    terminal.wait_for("hello world\n")
    terminal.wait_for(r"\$ ")
    terminal.type("read again; echo back $again\n")
    terminal.type("again\n")
    terminal.wait_for("back again\n")


def test_ctrl_c_ends_background_processes(kvd: Kvd, terminal: Terminal) -> None:
    # A shell makes its background processes ignore Ctrl-C.
    script = 'sh -c "echo at wo""rk; exec sleep 300" & wait'
    terminal.type(f"{KVCTL} lock int sh -c '{script}' | cat; echo\n")
    terminal.wait_for("at work\n")
    terminal.type("\x03")
    terminal.wait_for(r"\$ ")  # `cat` exits once all writers have exited
    assert within(TIMEOUT, lambda: list_lock_keys(kvd, "int") == [])


def test_ctrl_z_and_fg(kvd: Kvd, terminal: Terminal) -> None:
    terminal.type(f"{KVCTL} lock --ttl=300 stop sh -c 'echo at wo''rk; read x; echo got $x'\n")
    terminal.wait_for("at work\n")
    terminal.type("\x1a")
    terminal.wait_for("Stopped")
    terminal.wait_for(r"\$ ")
    assert len(list_lock_keys(kvd, "stop")) == 1
    terminal.type("fg\n")
    terminal.wait_for("fg\n.*\n")
    terminal.type("it\n")
    terminal.wait_for("got it\n")
    terminal.wait_for(r"\$ ")
    assert within(TIMEOUT, lambda: list_lock_keys(kvd, "stop") == [])


def start_pipeline(terminal: Terminal, runner: str, script: str, typed: str = "") -> int:
    """Pipe a script into a reader of the terminal, as into a pager. Return the script's pid.

    The reader prints a line of the script, and then echoes one line from the terminal.
    """
    pager = """sh -c 'read a; echo "$a"; read b < /dev/tty; echo "pager got $b"; exec cat'"""
    terminal.type(f"{runner} sh -c '{script}' | {pager}\n{typed}")
    return int(terminal.wait_for(r"pid \d+\n").split()[-1])


def is_suspended(pid: int) -> bool:
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


@pytest.mark.parametrize(
    "runner",
    [
        f"{KVCTL} lock --ttl=300 pager",
        f"{KVCTL} watch --rev=1 pager --",
        f"{shlex.quote(command('ipc_suite'))} supervise --",
    ],
    ids=["lock", "watch", "supervise"],
)
def test_keys_reach_command_and_pager(
    kvd: Kvd, terminal: Terminal, tmp_path: Path, runner: str
) -> None:
    kvctl("put", "pager", "1", server=kvd.server)
    resized = tmp_path / "resized"
    script = f'trap "echo got SIG""INT >&2; kill \\$!; exit" INT; trap ": > {resized}" WINCH; '
    pid = start_pipeline(
        terminal, runner, script + "sleep 300 & echo pid $$; until wait; do :; done"
    )

    def notices_resize() -> bool:
        os.killpg(terminal.foreground_group(), signal.SIGWINCH)
        return resized.exists()

    assert within(TIMEOUT, notices_resize)
    terminal.type("space\n")
    terminal.wait_for("pager got space\n")
    for resume in ("fg", "bg"):
        terminal.type("\x1a")
        terminal.wait_for("Stopped")
        assert within(TIMEOUT, lambda: is_suspended(pid))
        terminal.type(f"{resume}\n")
        assert within(TIMEOUT, lambda: not is_suspended(pid))
    terminal.type("fg\n")
    assert within(TIMEOUT, lambda: terminal.foreground_group() != terminal.pid)
    terminal.type("\x03")
    terminal.wait_for("got SIGINT\n")
    terminal.wait_for(r"\$ ")
    assert list_lock_keys(kvd, "pager") == []


def test_command_and_pager_share_terminal(terminal: Terminal) -> None:
    """The command asks for a password before the pager reads a key.

    Like openssl and top, it would not be stopped if it did not have the terminal.
    """
    script = 'trap "" TTIN TTOU; read secret && echo $secret pid $$; exec sleep 300'
    start_pipeline(terminal, f"{KVCTL} lock outer {KVCTL} lock inner", script, typed="secret\n")
    terminal.type("space\n")
    terminal.wait_for("pager got space\n")


def test_command_survives_ctrl_c_but_not_kill(kvd: Kvd, terminal: Terminal) -> None:
    script = (
        'trap "" INT; sleep 300 & kill -STOP $!; trap "echo got SIG""INT" INT; '
        "echo pid $!; while :; do sleep 0.05; done"
    )
    terminal.type(f"{KVCTL} lock --ttl=300 keys sh -c '{script}'\n")
    stopped_child = int(terminal.wait_for(r"pid \d+\n").split()[-1])
    kvctl_pid = terminal.foreground_group()
    for _ in range(2):
        terminal.type("\x03")
        terminal.wait_for("got SIGINT\n")
    assert len(list_lock_keys(kvd, "keys")) == 1
    assert within(TIMEOUT, lambda: is_suspended(stopped_child))

    def stops_on_sigint() -> bool:
        with suppress(ProcessLookupError):
            os.kill(kvctl_pid, signal.SIGINT)  # may merge with the last Ctrl-C
        return terminal.foreground_group() == terminal.pid

    assert within(TIMEOUT, stops_on_sigint)
    assert not Path(f"/proc/{stopped_child}").exists()


def test_ctrl_z_gives_prompt_if_command_ignores_it(terminal: Terminal) -> None:
    script = 'trap "" TSTP; echo at wo""rk; exec sleep 300'
    terminal.type(f"{KVCTL} lock deaf sh -c '{script}' | cat\n")
    terminal.wait_for("at work\n")
    terminal.type("\x1a")
    terminal.wait_for("Stopped")


def test_ctrl_c_stops_command_in_another_group(kvd: Kvd, terminal: Terminal) -> None:
    terminal.type(f"{KVCTL} lock away timeout 300 sh -c 'echo at wo''rk; exec sleep 300'\n")
    terminal.wait_for("at work\n")
    terminal.type("\x03")
    terminal.wait_for(r"\$ ")
    assert list_lock_keys(kvd, "away") == []


def test_ctrl_c_spares_background_job_of_script(terminal: Terminal, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "run").write_text(
        f"trap '' INT; {KVCTL} lock spared sh -c 'echo at work; read _ < pipe; exit 7' &\n"
        "read _; echo > pipe; wait $!; echo ended with $?\n"
    )
    terminal.type(f"cd {tmp_path}; sh run\n")
    terminal.wait_for("at work\n")
    terminal.type("\x03\n")
    terminal.wait_for("ended with 7\n")


def test_ctrl_z_is_ignored_without_shell(terminal: Terminal) -> None:
    """As under `ssh -t HOST kvctl lock ...`, nobody could resume kvctl."""
    terminal.type(f"exec {KVCTL} lock leader sh -c 'echo at wo''rk; read x; echo got $x'\n")
    terminal.wait_for("at work\n")
    terminal.type("\x1ait\n")
    terminal.wait_for("got it\n")


def test_modes_are_restored_after_killed_command(terminal: Terminal) -> None:
    terminal.type(f"{KVCTL} lock modes sh -c 'stty -echo; kill -KILL $$'; stty -a\n")
    assert "-echo " not in terminal.wait_for(r"iexten -?echo ").rpartition("iexten")[2]


def test_script_reads_terminal_beside_command(terminal: Terminal, tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "ask").write_text(
        f"{KVCTL} lock ask sh -c 'echo > pipe; read answer < pipe; echo job got $answer' &\n"
        "read started < pipe; echo question; read answer; echo $answer > pipe; wait\n"
    )
    terminal.type(f"cd {tmp_path}; sh ask\n")
    terminal.wait_for("question\n")
    terminal.type("yes\n")
    terminal.wait_for("job got yes\n")


def test_command_reads_terminal_in_substitution(terminal: Terminal) -> None:
    terminal.type(f"echo hello $({KVCTL} lock substitution head -1)\nworld\n")
    terminal.wait_for("hello world\n")


def test_fg_after_lost_lock_ends_command(kvd: Kvd, terminal: Terminal) -> None:
    terminal.type(f"{KVCTL} lock --ttl=300 late sh -c 'echo at wo''rk; read x; echo got $x'\n")
    terminal.wait_for("at work\n")
    terminal.type("\x1a")
    terminal.wait_for("Stopped")
    revoke_lock(kvd, "late")
    terminal.type("fg; echo it ended with $?\n")
    terminal.wait_for("the lock was lost")
    terminal.wait_for("it ended with 125\n")


def test_terminal_shows_progress_while_waiting(terminal: Terminal, tmp_path: Path) -> None:
    release_file = tmp_path / "enough"
    terminal.type(f"{KVCTL} --server=localhost:1 --timeout=3 get k\n")
    terminal.wait_for("kvctl: waiting for localhost:1")
    terminal.wait_for("kvctl: cannot reach")
    script = f"echo at wo''rk; while [ ! -e {release_file} ]; do sleep 0.1; done"
    terminal.type(f"{KVCTL} lock busy sh -c '{script}' &\n")
    terminal.wait_for("at work\n")
    terminal.type(f"{KVCTL} lock busy echo mine\n")
    terminal.wait_for("kvctl: waiting for the lock busy")
    release_file.touch()
    terminal.wait_for("mine\n")
