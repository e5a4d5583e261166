"""Running a child command in kvctl's process group, as flock(1) does.

This way, the command shares the terminal with a pager or a calling script, and the kernel does all
job control. Because the group may include such processes, kvctl never signals it as a whole.

- Ctrl-C reaches the command directly, so kvctl lets the command decide whether to exit.
- If kvctl is terminated or loses the lock, the command and its descendants get SIGTERM, then
  SIGKILL after a delay.
- If kvctl is killed, or frozen for too long, the watchdog kills them (`child_watchdog`).
"""

import os
import signal
import socket
import struct
import sys
import time
from contextlib import closing, contextmanager, suppress
from math import inf
from typing import Any, Final

from _sunrpc_stdlib.requirements import exit_unsupported_system
from kvstore.errors import InvalidRequestError
from kvstore.kvctl.base.exit_codes import ExitCode, SignalInterrupt, print_failure

if sys.platform == "win32":
    exit_unsupported_system("kvctl", "Linux or macOS", "running a command")

import termios
from collections.abc import Callable, Iterator, Mapping, Sequence

from kvstore.kvctl.base import child_watchdog
from kvstore.kvctl.base.child_watchdog import DETACH, job_processes, running_processes, send_signal
from kvstore.kvctl.base.exit_codes import StopSignal

GRACE_PERIOD: Final = 5.0
"""Maximum seconds between SIGTERM and SIGKILL."""

CHECK_INTERVAL: Final = 0.05
"""Maximum seconds between checks on the command."""

_KEYBOARD_SIGNALS: Final = (signal.SIGINT, signal.SIGQUIT)


def run(
    command: Sequence[str],
    variables: Mapping[str, str],
    stop_signal: StopSignal,
    should_stop: Callable[[], bool] = lambda: False,
    time_left: Callable[[], float] = lambda: inf,
    *,
    is_last: bool = False,
    witness: Witness | None = None,
) -> int | None:
    """Run a command, and return its exit code as a shell reports it.

    `variables` are added to its environment. If `should_stop` returns True, stop the command and
    return None. `time_left` returns how many more seconds the command may run. Raises
    `SignalInterrupt` after stopping the command, and `InvalidRequestError` without a usable /proc.

    If the command survives Ctrl-C, `SignalInterrupt` is raised once it has exited, unless `is_last`
    says that kvctl is about to exit with the command's code anyway. To run many commands, pass the
    same `witness` for each, which saves starting Python every time.
    """
    if sys.platform == "linux" and os.path.realpath("/proc/self") != f"/proc/{os.getpid()}":
        raise InvalidRequestError(
            "/proc: does not list kvctl's processes, so it could not stop the command; mount a "
            "/proc for this PID namespace"
        )
    # A signal at the wrong moment would lose the command's status.
    with stop_signal.delay(), closing(Witness()) as own_witness:
        job = _Job(command, variables, time_left, witness or own_witness)
        with job.supervise(stop_signal):
            code = job.wait(stop_signal, should_stop)
        if job.keyboard_signal and (not is_last or code == 128 + job.keyboard_signal):
            raise SignalInterrupt(job.keyboard_signal)
        return code


class Witness:
    """The witness process (see `child_watchdog`), which starts when a command needs it."""

    pid = 0
    channel: socket.socket

    def start_watchdog(self, request: bytes) -> tuple[socket.socket, int]:
        """Return the socket and the process id of a new watchdog, which has read `request`."""
        if is_new := not self.pid:
            self.channel, witness_end = socket.socketpair()
            with witness_end:
                witness_end.set_inheritable(True)
                script = [child_watchdog.__file__, str(witness_end.fileno())]
                arguments, signals = [sys.executable, "-I", "-S", *script], signal.valid_signals()
                self.pid = os.posix_spawn(sys.executable, arguments, os.environ, setsigmask=signals)
        own_end, watchdog_end = socket.socketpair()
        with suppress(ConnectionError):  # the witness or the watchdog was killed
            with watchdog_end:
                socket.send_fds(self.channel, [b"\1"], [watchdog_end.fileno()])
            send_signal([self.pid], signal.SIGCONT)  # another process may have stopped it
            own_end.sendall(len(request).to_bytes(4) + request)
        if (watchdog := int.from_bytes(_receive(own_end))) or is_new:
            return own_end, watchdog or self.pid
        # It was killed while idle. The command has not run, because that needs a deadline.
        own_end.close()
        self.close()
        return self.start_watchdog(request)

    def ask(self, request: bytes) -> bytes:
        """Send a byte, and return the reply, or b"" if the witness has exited."""
        send_signal([self.pid], signal.SIGCONT)
        with suppress(OSError):
            self.channel.sendall(request)
            return self.channel.recv(1)
        return b""

    def close(self) -> None:
        """Wait for the witness to exit. It first kills a command that was not detached."""
        if self.pid:
            pid, self.pid = self.pid, 0
            self.channel.close()
            send_signal([pid], signal.SIGCONT)
            with suppress(ChildProcessError):  # kvctl was started with SIGCHLD ignored
                os.waitpid(pid, 0)


class _Job:
    """The command and all processes that it has started. The command starts in `wait`."""

    def __init__(
        self,
        command: Sequence[str],
        variables: Mapping[str, str],
        time_left: Callable[[], float],
        witness: Witness,
    ) -> None:
        self._name = command[0]
        self._time_left = time_left
        self._deadline = 0.0
        self._has_exited = False
        self._new_signals: set[int] = set()
        self._stop_signals: dict[int, bool] = {}
        """The signals that stop kvctl, and whether each was sent to the whole group."""
        self.keyboard_signal = 0
        """The signal, such as that of Ctrl-C, that kvctl has left to the command."""
        self._witness = witness
        request = "\0".join(map("=".join, variables.items())) + "\0\0" + "\0".join(command)
        self._socket, self._watchdog = witness.start_watchdog(os.fsencode(request))

    @contextmanager
    def supervise(self, stop_signal: StopSignal) -> Iterator[None]:
        """Collect signals. At the end, stop the job unless the command has exited on its own."""
        modes = None
        # If the output is redirected, a pager may be in charge of the terminal's modes.
        with suppress(OSError, termios.error):
            modes = termios.tcgetattr(1) if os.tcgetpgrp(1) == os.getpgrp() else None
        old_handlers = {
            number: signal.signal(number, lambda number, _: self._new_signals.add(number))
            for number in child_watchdog.STOP_SIGNALS
            if signal.getsignal(number) is not signal.SIG_IGN
        }
        try:
            yield
        finally:
            if not self._has_exited:
                self._terminate()
            self._close()
            if modes and not self._has_exited:
                _restore_modes(modes)
            for number, handler in old_handlers.items():
                signal.signal(number, handler)
        if numbers := [*self._stop_signals, *self._new_signals]:
            stop_signal.handle_signal(numbers[0], None)
            stop_signal.check()  # even inside `delay`, or the caller would go on without a result

    def wait(self, stop_signal: StopSignal, should_stop: Callable[[], bool]) -> int | None:
        """Return the command's exit code, or None as soon as it has to be stopped."""
        while not should_stop() and not self._stop_signals:
            stop_signal.check()
            self._renew_deadline()
            status = self._receive_status()
            for number, is_for_group in self._take_signals().items():
                # Ctrl-C misses a command that has left kvctl's group, as `timeout` does.
                groups = job_processes(self._witness.pid, self._watchdog).values()
                has_left = bool(groups) and os.getpgrp() not in groups
                if is_for_group and number in _KEYBOARD_SIGNALS and not has_left:
                    self.keyboard_signal = number
                else:
                    self._stop_signals[number] = is_for_group
            if status is not None and not self._stop_signals:
                code = os.waitstatus_to_exitcode(status)
                self._has_exited = code >= 0
                if code < 0 and should_stop():
                    return None  # the watchdog killed it while kvctl was frozen
                return code if code >= 0 else 128 - code  # `code` is a negated signal number
        return None

    def _take_signals(self) -> dict[int, bool]:
        """Return the signals since the last call, and whether each was sent to the whole group."""
        signals = dict.fromkeys(self._new_signals.copy(), False)
        for number in signals:
            signals[number] = any(self._witness.ask(bytes([number])))
            # Forget it only now, because the witness counts two signals in a row as one.
            self._new_signals.remove(number)
        return signals

    def _renew_deadline(self) -> float:
        """Send the watchdog the deadline if it has been extended. Return the seconds left."""
        remaining = self._time_left()
        deadline = child_watchdog.clock() + remaining
        if deadline > self._deadline + CHECK_INTERVAL:
            self._deadline = deadline
            with suppress(OSError):  # the watchdog was killed
                self._socket.sendall(struct.pack("d", deadline))
        return remaining

    def _receive_status(self) -> int | None:
        """Return the command's status, as `os.waitpid` does, or None after a short wait.

        If the command cannot be started, print the reason, and return a status with the exit code
        that a shell would use.
        """
        self._socket.settimeout(CHECK_INTERVAL)
        try:
            data = _receive(self._socket)
        except TimeoutError:
            return None
        if not data:  # the watchdog has exited, so the command was killed
            return signal.SIGKILL
        status = int.from_bytes(data, signed=True)
        if status < 0:  # the negated errno
            from ipc_suite.processes.pipelines import start_error

            error = start_error(self._name, OSError(-status, os.strerror(-status)))
            is_missing = isinstance(error, FileNotFoundError)
            code = ExitCode.COMMAND_NOT_FOUND if is_missing else ExitCode.NOT_RUNNABLE
            # A wait status holds the exit code in its second byte.
            return print_failure(f"cannot run {self._name}: {error.strerror}", code) << 8
        return status

    def _terminate(self) -> None:
        """Send SIGTERM, and wait until the processes have exited or the grace period is over."""
        deadline = time.monotonic() + GRACE_PERIOD
        # After the deadline, another client may have the lock, so do not resume a stopped command,
        # not even to let it exit.
        if self._renew_deadline() <= 0:
            return
        groups = job_processes(self._witness.pid, self._watchdog)
        # Many programs take a second SIGTERM as the order to skip their cleanup.
        signalled_group = os.getpgrp() if self._stop_signals.get(signal.SIGTERM) else None
        send_signal((pid for pid in groups if groups[pid] != signalled_group), signal.SIGTERM)
        send_signal(groups, signal.SIGCONT)
        while groups and self._renew_deadline() > 0 and time.monotonic() < deadline:
            time.sleep(CHECK_INTERVAL / 5)
            for number, is_for_group in self._take_signals().items():
                # A second signal ends the grace period, but not the command's own `kill 0`.
                if not is_for_group or number in _KEYBOARD_SIGNALS:
                    return
            groups = job_processes(self._witness.pid, self._watchdog)

    def _close(self) -> None:
        """Wait for the watchdog to exit. It first kills the job, unless the command has exited."""
        # Only on Linux can the witness tell that the command has left nothing running.
        if not (self._has_exited and self._witness.ask(DETACH) and sys.platform == "linux"):
            self._witness.close()
        with self._socket:
            self._socket.settimeout(None)
            while _receive(self._socket):  # the watchdog may outlive a witness that was killed
                pass


def _receive(watchdog_socket: socket.socket) -> bytes:
    """Return 4 bytes from a watchdog, or b"" if it has exited."""
    with suppress(ConnectionResetError):  # it exited before it read everything
        return watchdog_socket.recv(4, socket.MSG_WAITALL)
    return b""


def _restore_modes(modes: list[Any]) -> None:
    """Restore the terminal's modes, such as echo, unless another job is using the terminal."""
    other_groups = {group for _, _, group in running_processes()} - {os.getpgrp()}
    # A killed shell leaves kvctl in the background, where SIGTTOU would suspend it.
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTTOU})
    with suppress(OSError, termios.error):  # the terminal was closed
        if os.tcgetpgrp(1) not in other_groups:
            termios.tcsetattr(1, termios.TCSANOW, modes)
    signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
