"""The set-up that all commands share: Ctrl-C, closed streams, and the duties of process 1.

An entry point calls `prepare_process` before it imports the rest of its program. This module itself
imports almost nothing, because `kvctl get` loads it too.
"""

import os
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    import signal
    from collections.abc import Callable
else:  # `signal` only adds enums, which are slow to import
    import _signal as signal


def prepare_process(
    *, may_ignore_ctrl_c: bool = False, after_fork: Callable[[], None] = lambda: None
) -> None:
    """Let Ctrl-C kill the process, instead of printing a traceback, and leave process 1.

    A shell makes the background jobs of a script ignore Ctrl-C. That stays so only with
    `may_ignore_ctrl_c`, since a script may stop a server with `kill -INT`.
    """
    if not (may_ignore_ctrl_c and signal.getsignal(signal.SIGINT) == signal.SIG_IGN):
        signal.signal(signal.SIGINT, signal.SIG_DFL)
    leave_process_1(after_fork)


def leave_process_1(after_fork: Callable[[], None] = lambda: None) -> None:
    """If this is process 1, continue in a child. Call it first, before you start any thread.

    The kernel sends a container's first process only the signals that it has a handler for, and
    makes it the parent of all orphans. So it does what `docker run --init` would: it calls
    `after_fork`, forwards signals to the child, reaps orphans, and exits with the child's code.
    """
    if sys.platform != "linux" or os.getpid() != 1:
        return
    old_mask = signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if it is ignored, exit codes are lost
    if child := os.fork():
        after_fork()
        os._exit(_wait_for(child))
    if os.environ.get("LISTEN_PID") == "1":  # the child takes the sockets of socket activation
        os.environ["LISTEN_PID"] = str(os.getpid())
    signal.pthread_sigmask(signal.SIG_SETMASK, old_mask)


def _wait_for(child: int) -> int:
    """Forward signals and reap orphans until `child` exits. Return its code as a shell would."""
    if sys.platform != "linux":  # for type checkers
        raise NotImplementedError
    while True:
        info = signal.sigwaitinfo(signal.valid_signals())
        if info.si_signo == signal.SIGCHLD:
            while (result := os.waitpid(-1, os.WNOHANG))[0]:
                if result[0] == child:
                    code = os.waitstatus_to_exitcode(result[1])
                    return code if code >= 0 else 128 - code
            continue
        # The terminal (a positive code) and the child signal the whole process group. A second
        # Ctrl-C would cut the child's cleanup short. A hangup reaches only the session's leader.
        is_for_group = info.si_code > 0 or info.si_pid == child
        if not is_for_group or info.si_signo == signal.SIGHUP:
            os.kill(child, info.si_signo)


def replace_closed_streams() -> None:
    """Open /dev/null for the standard streams that the caller has closed, as with `>&-`.

    Otherwise, new files and sockets would get their descriptors, and uvloop would abort the process
    when it closes one of them. Each stream takes the lowest free descriptor, which is its own.
    """
    for name in ("stdin", "stdout", "stderr"):
        if getattr(sys, name) is None:
            mode = "r" if name == "stdin" else "w"
            setattr(sys, name, os.fdopen(os.open(os.devnull, os.O_RDWR), mode, closefd=False))
