"""The entry point of `kvd`, which handles signals before it imports the node.

Otherwise, SIGHUP would kill a node that has not installed its handler yet.
"""

import gc
import signal
import sys

from _sunrpc_stdlib.entry_points import prepare_process


def kvd() -> int:
    """Run `kvd`; return its exit code."""
    if sys.platform != "linux":
        from _sunrpc_stdlib.requirements import exit_unsupported_system

        exit_unsupported_system("kvd", "Linux")
    for signal_number in (signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(signal_number, signal.SIG_IGN)
    prepare_process()
    gc.disable()  # saves a tenth of the startup time; `main` enables it again
    try:
        from kvstore.kvd.server.main import main

        return main()
    except ModuleNotFoundError as error:
        from _sunrpc_stdlib.requirements import report_missing_package

        return report_missing_package("kvd", error)
