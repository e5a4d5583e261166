"""Console entry points. Ctrl-C exits without a traceback, even during imports."""

import signal

from rpcgen_py.cmdline import leave_process_1


def server() -> int:
    """Run `calc-server`; return its exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    leave_process_1()
    from .server_command import main

    return main()


def client() -> int:
    """Run `calc-client`; return its exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    leave_process_1()
    from .client_command import main

    return main()
