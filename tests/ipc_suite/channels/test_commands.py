"""The commands built on channels, as a user runs them."""

import fcntl
import json
import signal
import subprocess
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ipc_suite.channels.interface import MessageClient
from ipc_suite.cli.demos.jobs import OLDEST_JOB_INTERVAL, JobQueue, ShellJob
from tests.ipc_suite.channels.clients import read_line
from tests.ipc_suite.conftest import run
from tests.rpcgen_py.runtime.transport.harness import wait_until
from tests.support.environment.ipc_packages import needs_posix_ipc, needs_sysv_ipc
from tests.support.environment.network_namespaces import command
from tests.support.processes import fork_server


@contextmanager
def running(*arguments: str, setting: str = "") -> Iterator[subprocess.Popen[str]]:
    """Run a server command, and stop it with Ctrl-C. `setting` is Python code to run first."""
    argv = [command("ipc_suite"), *arguments]
    if setting:
        imports = "from ipc_suite.cli import main; from ipc_suite.cli.demos import jobs"
        program = f"{imports}; {setting}; main.PROGRAM.run()"
        argv[:1] = [fork_server.FORKED_PYTHON, "-c", program]
    pipe = subprocess.PIPE
    with fork_server.start(argv, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            read_line(process)
            yield process
        finally:
            process.send_signal(signal.SIGINT)
            process.communicate(timeout=60)
    # The process must die from the signal, so that a shell loop around it ends, too. Some tests
    # kill it themselves.
    assert process.returncode in {-signal.SIGINT, -signal.SIGKILL}


@needs_sysv_ipc
def test_sysv_server_replies_to_clients(name: str) -> None:
    option = f"--name={name}"
    with running("sysv-server", option) as server:
        assert run("sysv-client", "hello", option).stdout == "HELLO\n"
        assert json.loads(run("sysv-client", "-o", "json", "you", option).stdout) == {
            "reply": "YOU"
        }
        assert read_line(server).endswith(": hello")
        assert run("sysv-server", option).returncode == 1  # the name is in use
    without_server = run("sysv-client", "hello", option)
    assert without_server.returncode == 3
    assert "start one: ipc_suite sysv-server" in without_server.stderr


@needs_posix_ipc
def test_dispatcher_runs_jobs_by_priority(name: str, tmp_path: Path) -> None:
    option = f"--name={name}"
    start_file = tmp_path / "start"
    with running("dispatcher", option) as dispatcher:
        first = run("submit", option, f"--cmd=until [ -e {start_file} ]; do sleep 0.1; done")
        assert (first.returncode, first.stderr) == (0, "")
        for priority in (1, 0, 31, 2):
            run("submit", option, f"--priority={priority}", f"--cmd=echo job {priority}")
        assert run("submit", option, "--priority=32", "--cmd=true").returncode == 2
        start_file.touch()
        assert run("submit", option, "--wait", "--cmd=exit 7").returncode == 7
        lines = [read_line(dispatcher) for _ in range(9)]
        # After the first job, a line with each command comes before the command's own output. Every
        # fourth job is the one that has waited longest, whatever its priority.
        assert lines[2::2] == ["job 31", "job 2", "job 1", "job 0"]
    assert run("submit", option, "--cmd=true").returncode == 3


@needs_posix_ipc
def test_killed_job_runs_again(name: str) -> None:
    option = f"--name={name}"
    with running("dispatcher", option) as dispatcher:
        assert run("submit", option, "--wait", "--cmd=kill -9 $$").returncode == 137
        # At each attempt, the dispatcher prints the priority and the command.
        assert [read_line(dispatcher) for _ in range(3)] == ["[0] kill -9 $$"] * 3


@needs_posix_ipc
def test_command_with_invalid_utf8_is_printed(name: str) -> None:
    option = f"--name={name}"
    with running("dispatcher", option) as dispatcher:
        assert run("submit", option, "--wait", "--cmd=exit 3 # caf\udce9").returncode == 3
        assert run("submit", option, "--wait", "--cmd=exit 4").returncode == 4
        assert read_line(dispatcher) == r"[0] exit 3 # caf\udce9"


@needs_posix_ipc
def test_submit_times_out_on_full_queue(name: str) -> None:
    option = f"--name={name}"
    with running("dispatcher", option, setting="jobs.MAX_PENDING = 1"):
        codes = [
            run("submit", option, "--cmd=sleep 1000", "--timeout=1s").returncode for _ in range(4)
        ]
        assert codes[:2] == [0, 0]  # one job runs, and one waits
        assert codes[-1] == 3


def test_chat_reports_unreadable_input(name: str) -> None:
    with Path("/dev/null").open("w") as unreadable:
        words = [command("ipc_suite"), "chat", "ann", f"--room={name}"]
        result = fork_server.run(words, stdin=unreadable, text=True)
    assert result.stderr == "ipc_suite chat: cannot read standard input: Bad file descriptor\n"
    assert result.returncode == 2


def test_chat_refuses_endless_line(name: str) -> None:
    with Path("/dev/zero").open() as endless:
        words = [command("ipc_suite"), "chat", "ann", f"--room={name}"]
        result = fork_server.run(words, stdin=endless, text=True)
    assert "a line is longer than 16777216 characters" in result.stderr
    assert result.returncode == 2


def wait_until_reading(process: subprocess.Popen[str]) -> None:
    """Send an empty line to a process, and wait until it has read it."""
    stdin = process.stdin
    assert stdin is not None
    print(file=stdin, flush=True)
    wait_until(lambda: not any(fcntl.ioctl(stdin, termios.FIONREAD, bytes(4))))


def test_chat_users_see_each_other(name: str) -> None:
    room = f"--room={name}"
    with running("chat", "ann", room) as ann, running("chat", "ann", room) as second:
        assert read_line(ann) == "ann-2 has joined"
        assert second.stdin is not None
        second.stdin.write("hello\n")
        second.stdin.flush()
        assert read_line(ann) == "ann-2: hello"
        second.send_signal(signal.SIGKILL)
        second.wait()
        with running("chat", "bob", room) as bob:
            assert read_line(ann) == "bob has joined"
            # Python drops a Ctrl-C that arrives in a finalizer, and some run after each message.
            wait_until_reading(bob)
        assert read_line(ann) == "bob has left"


def job(priority: int, command: str = "") -> ShellJob:
    return ShellJob(command, priority, Mock(spec=MessageClient))


def test_oldest_job_of_highest_priority_is_next() -> None:
    jobs = JobQueue(10)
    for number, priority in enumerate((1, 31, 1, 31)):
        jobs.add(job(priority, str(number)))
    assert [jobs.pop().command for _ in range(4)] == ["1", "3", "0", "2"]


@given(st.integers(0, 20))
def test_low_priority_job_does_not_starve(older_jobs: int) -> None:
    jobs = JobQueue(100)
    for _ in range(older_jobs):
        jobs.add(job(31))
    jobs.add(job(0, "low"))
    for _ in range((older_jobs + 1) * OLDEST_JOB_INTERVAL):
        jobs.add(job(31))
        if jobs.pop().command == "low":
            return
    pytest.fail("the job waits forever")


def test_requeued_job_counts_as_oldest() -> None:
    jobs = JobQueue(1)
    jobs.add(job(5, "new"))
    jobs.requeue(job(5, "again"))
    assert jobs.is_full()
    next_job = jobs.pop()
    assert (next_job.command, next_job.attempt) == ("again", 2)
