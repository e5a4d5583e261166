"""The duties of process 1, for a command that is the first process of a container.

The kernel sends process 1 only the signals that it has a handler for, and makes it the parent of
all orphans. So the command moves to a child, and process 1 does what `docker run --init` would.
"""

from __future__ import annotations

import os
import signal
import sys

TYPE_CHECKING = False  # until the signals are blocked, each import is time in which they are lost
if TYPE_CHECKING:
    from collections.abc import Callable


def leave_process_1(after_fork: Callable[[], None] = lambda: None) -> None:
    """If this is process 1, continue in a child. Call it first, before you start any thread.

    Process 1 calls `after_fork`, forwards signals to the child, reaps orphans, and exits with the
    child's exit code.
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
