"""The two processes between kvctl and its command, which kill it if kvctl is killed or frozen.

They run without the rest of the package, to start quickly:

    kvctl ──► witness ──► watchdog ──► command ──► other processes

All are in kvctl's process group except the watchdog, so a signal that freezes or kills the group
spares it. The witness stays there to tell kvctl whether a signal was sent to the whole group, as
Ctrl-C is, which a signal handler in Python cannot find out.

Both adopt orphans, so every process that the command starts remains their descendant. If either
of them or kvctl is killed, the survivors kill these processes. On macOS, nobody can adopt orphans,
so they are found only if there is no terminal, and the command can be in a separate group.

Each command gets a new watchdog, because one that has left kvctl's session cannot start a process
in it. The witness serves one command after another, which saves starting Python for each.

The watchdog's socket: it reads a length (4 bytes), and then additional variables and the command's
arguments, with one NUL between words and two between the lists. Deadlines follow (8 bytes each).
Each is the time at which the lock may expire, and replaces the previous one. If it passes, for
example because kvctl is frozen, the watchdog kills the command, so the lock never has two holders.
It writes 4-byte integers: its own process id, and then the command's status (see `os.waitpid`), or
the negated errno if the command cannot be started.

The witness's socket: a byte that carries a watchdog's socket starts a command. The witness then
reads a signal number (1 byte), and replies whether it has received that signal since the last
question. When the socket is closed, the command's processes are killed, unless the last byte was
`DETACH`. The witness echoes that byte, or exits if it has adopted any process.
"""

from __future__ import annotations

import _socket
import ctypes
import os
import struct
import sys
import time
from contextlib import suppress

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
    from collections.abc import Iterable, Iterator
    from typing import NoReturn
else:  # `signal` only adds enums, which would make each fork copy many more pages
    import _signal as signal

if sys.platform == "win32":
    sys.exit("needs Linux or macOS")

DETACH = b"\0"
"""The request to finish with a command without killing anything that it has left running."""

STOP_SIGNALS = {signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP}
"""The signals that kvctl handles while a command runs, and asks the witness about."""

_KILL_REQUEST = signal.SIGUSR2
"""The signal that makes the watchdog kill the command. It also arrives if the witness is killed."""

_CHECK_INTERVAL = 0.1
"""Maximum seconds between checks of the deadline and, on macOS, of whether the witness is alive."""

_SET_DEATH_SIGNAL = 1
_SET_SUBREAPER = 36
"""PR_SET_PDEATHSIG and PR_SET_CHILD_SUBREAPER of prctl(2)."""

_libc = ctypes.CDLL(None, use_errno=True)


def clock() -> float:
    """Return the time in seconds, on the same clock as `kvstore.client.calls.call_runner.clock`."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


def running_processes() -> list[tuple[int, int, int]]:
    """Return the id, parent and group of each process, except zombies."""
    return [
        (int(pid), int(parent), int(group))
        for pid, state, parent, group in _list_processes()
        if state not in b"ZX"
    ]


def _list_processes() -> Iterator[tuple[str | bytes, bytes, bytes, bytes]]:
    """Yield the id, state, parent and group of each process."""
    if sys.platform == "darwin":
        import subprocess

        # Use one -o per column, because BSD ps takes everything after `=` as the column header.
        columns = ("-opid=", "-ostat=", "-oppid=", "-opgid=")
        table = subprocess.check_output(["/bin/ps", "-A", *columns])  # noqa: S603 (no input)
        for line in table.splitlines():
            pid, state, parent, group = line.split()
            yield pid, state[:1], parent, group
        return
    for name in filter(str.isdecimal, os.listdir("/proc")):  # noqa: PTH208 (pathlib is slow to load)
        with suppress(OSError), open(f"/proc/{name}/stat", "rb") as file:  # noqa: PTH123 (ditto)
            state, parent, group = file.read().rpartition(b")")[2].split()[:3]
            yield name, state, parent, group


def job_processes(witness: int, watchdog: int) -> dict[int, int]:
    """Return the group of each running process of the command by the process id, parents first.

    In this order, a signal reaches a script before it can notice that its child has died.
    """
    processes = [row for row in running_processes() if row[0] not in {witness, watchdog}]
    job: dict[int, int] = {}
    parents = {witness, watchdog}
    while children := {pid: group for pid, parent, group in processes if parent in parents}:
        job |= children
        parents = set(children)
    return job | {pid: group for pid, _, group in processes if group == witness}  # only on macOS


def send_signal(pids: Iterable[int], number: int) -> list[int]:
    """Send a signal to processes, and return those that got it."""
    receivers = []
    for pid in pids:
        with suppress(OSError):  # the process has exited, or belongs to another user
            os.kill(pid, number)
            receivers.append(pid)
    return receivers


def run_witness(socket: int) -> None:
    """Serve commands until kvctl closes the socket. All signals must be blocked."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    _prctl(_SET_SUBREAPER, 1)
    if sys.platform == "darwin":
        try:
            os.close(os.open("/dev/tty", os.O_RDONLY))
        except OSError:
            os.setpgid(0, 0)
    receiver = _socket.socket(fileno=socket)
    with suppress(ConnectionError):  # kvctl was killed
        while ancillary_data := receiver.recvmsg(1, _socket.CMSG_LEN(4))[1]:
            _serve_command(socket, int.from_bytes(ancillary_data[0][2], sys.byteorder))
            with suppress(ChildProcessError):
                os.waitpid(-1, os.WNOHANG)
                return  # what the command has left running would be killed along with a later one
            os.write(socket, DETACH)


def _serve_command(socket: int, watchdog_socket: int) -> None:
    """Start a watchdog, and answer kvctl's questions."""
    for number in signal.sigpending() & STOP_SIGNALS:  # the new command has not received them
        signal.sigwait({number})
    witness = os.getpid()
    watchdog = os.fork()
    if not watchdog:
        os.close(socket)
        _run_watchdog(witness, watchdog_socket)
        os._exit(0)
    os.close(watchdog_socket)
    with suppress(OSError):  # kvctl was killed
        while request := os.read(socket, 1):
            if request == DETACH:
                os.kill(watchdog, signal.SIGKILL)
                os.waitpid(watchdog, 0)
                return
            is_pending = request[0] in signal.sigpending()
            if is_pending:
                signal.sigwait(request)
            os.write(socket, bytes([is_pending]))
    os.kill(watchdog, _KILL_REQUEST)
    os.kill(watchdog, signal.SIGCONT)  # another process may have stopped it
    if os.waitpid(watchdog, 0)[1]:  # it was killed before it could do its work
        _kill_job(witness, watchdog)


def _run_watchdog(witness: int, socket: int) -> None:
    """Run the command. Kill it and its descendants on request, or at the deadline."""
    os.set_inheritable(socket, False)
    _prctl(_SET_SUBREAPER, 1)
    _prctl(_SET_DEATH_SIGNAL, _KILL_REQUEST)
    # `os.fdopen` would import `io` in each new watchdog, which costs a fifth of a short command.
    with open(socket, "rb", closefd=False) as file:  # kvctl sends no more until our reply
        variables, _, command = file.read(int.from_bytes(file.read(4))).partition(b"\0\0")
    for variable in filter(None, variables.split(b"\0")):
        os.putenv(*variable.partition(b"=")[::2])
    watchdog = os.getpid()
    child = os.fork()
    if not child:
        _prctl(_SET_DEATH_SIGNAL, signal.SIGKILL)
        if os.getppid() == watchdog:  # if not, the watchdog died before `_prctl` took effect
            signal.sigwait({signal.SIGALRM})  # until the watchdog and kvctl are ready
            _exec_command(command.split(b"\0"), socket)
        os._exit(1)
    # A new group would not do. The kernel takes a parent in another group of the same session for
    # a shell, so it would let Ctrl-Z suspend kvctl even if there is no shell to resume it, and
    # would send SIGHUP to the group of a frozen kvctl when the command dies.
    os.setsid()
    _send_number(socket, watchdog)
    deadline = os.read(socket, 8)  # empty if kvctl was killed
    os.set_blocking(socket, False)
    if deadline:
        os.kill(child, signal.SIGALRM)
    while deadline and (remaining := struct.unpack("d", deadline)[0] - clock()) > 0:
        signal.setitimer(signal.ITIMER_REAL, min(remaining, _CHECK_INTERVAL))
        number = signal.sigwait({signal.SIGCHLD, signal.SIGALRM, _KILL_REQUEST})
        if number == _KILL_REQUEST or os.getppid() != witness:
            break
        with suppress(OSError):  # nothing new, or kvctl was killed
            deadline = os.read(socket, 1 << 16)[-8:]
        if (status := _reap_children().get(child)) is not None:
            _send_number(socket, status)
    _kill_job(witness, watchdog)
    with suppress(ChildProcessError):
        os.waitpid(child, 0)  # it is still running if it belongs to another user


def _kill_job(witness: int, watchdog: int) -> None:
    """Kill all processes of the command, except those of other users.

    They are stopped first, and killed once no new one appears, because each death would make room
    for another fork.
    """
    stopped: list[int] = []
    while True:
        has_reaped = bool(_reap_children())
        # A process that keeps forking and exiting is gone before a search of all processes ends.
        pids = send_signal(_list_children(), signal.SIGSTOP)
        pids += send_signal(job_processes(witness, watchdog), signal.SIGSTOP)
        if not pids and not has_reaped:
            return
        if set(pids) <= set(stopped):
            send_signal(pids, signal.SIGKILL)
            time.sleep(_CHECK_INTERVAL / 100)
        stopped = pids


def _list_children() -> list[int]:
    """Return the children of this process, newest first, if the kernel lists them."""
    with suppress(OSError), open("/proc/thread-self/children", "rb") as file:  # noqa: PTH123
        return [int(pid) for pid in reversed(file.read().split())]
    return []


def _prctl(option: int, value: int) -> None:
    """Call prctl(2), which only Linux has."""
    if sys.platform == "linux":
        _libc.prctl(option, value, 0, 0, 0)


def _exec_command(command: list[bytes], socket: int) -> NoReturn:
    """Run the command in this process."""
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # which Python ignores
        signal.signal(number, signal.SIG_DFL)
    if signal.getsignal(signal.SIGINT) != signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_SETMASK, ())
    # Unlike `os.execvp`, the C library passes a script without `#!` to the shell, as env(1) does.
    arguments = (ctypes.c_char_p * (len(command) + 1))(*command)  # the last one stays NULL
    _libc.execvp(command[0], arguments)
    _send_number(socket, -ctypes.get_errno())
    os._exit(127)


def _reap_children() -> dict[int, int]:
    """Return the statuses of the children that have exited, by their ids."""
    statuses = {}
    with suppress(ChildProcessError):
        while (result := os.waitpid(-1, os.WNOHANG))[0]:
            statuses[result[0]] = result[1]
    return statuses


def _send_number(socket: int, number: int) -> None:
    with suppress(OSError):  # kvctl was killed
        os.write(socket, number.to_bytes(4, signed=True))


if __name__ == "__main__":
    run_witness(int(sys.argv[1]))
    os._exit(0)  # saves some milliseconds
