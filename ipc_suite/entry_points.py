"""Entry point of the command, which handles Ctrl-C before it imports anything else.

Otherwise Ctrl-C during an import would print a traceback.
"""

from __future__ import annotations

import signal
import sys
from typing import NoReturn

from _sunrpc_stdlib.cmdline import leave_process_1


def main() -> int:
    """Run `ipc_suite`; return its exit code."""
    if sys.platform != "linux":
        from _sunrpc_stdlib.requirements import exit_unsupported_system

        exit_unsupported_system("ipc_suite", "Linux")
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    leave_process_1()
    from ipc_suite.cli.main import PROGRAM
    from ipc_suite.errors import MissingPackageError, importing_for

    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, _exit)
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:  # respect nohup
        signal.signal(signal.SIGHUP, _exit)
    try:
        with importing_for("ipc_suite"):
            return PROGRAM.run()
    except MissingPackageError as error:
        sys.stderr.write(f"{error}\n")
        return 1
    except ModuleNotFoundError as error:
        if error.name != "PIL":
            raise
        from _sunrpc_stdlib.requirements import install_command

        command = install_command("pictures")
        sys.stderr.write(f"ipc_suite: the Python package {error.name} is missing; run: {command}\n")
        return 1


def _exit(number: int, _frame: object) -> NoReturn:
    """Exit by raising an exception, as Ctrl-C does, so that cleanup code runs."""
    raise SystemExit(128 + number)
