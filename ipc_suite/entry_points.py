"""Entry point of the command, which handles Ctrl-C before it imports anything else.

Otherwise Ctrl-C during an import would print a traceback.
"""

import signal
import sys
from typing import NoReturn

from _sunrpc_stdlib.entry_points import prepare_process
from _sunrpc_stdlib.requirements import exit_unsupported_system, report_missing_package


def main() -> int:
    """Run `ipc_suite`; return its exit code."""
    if sys.platform != "linux":
        exit_unsupported_system("ipc_suite", "Linux")
    prepare_process()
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
        return report_missing_package("ipc_suite", error)


def _exit(number: int, _frame: object) -> NoReturn:
    """Exit by raising an exception, as Ctrl-C does, so that cleanup code runs."""
    raise SystemExit(128 + number)
