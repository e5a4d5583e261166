"""Console entry points. Ctrl-C exits without a traceback, even during imports."""

import signal


def _prepare_process() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    from _sunrpc_stdlib.cmdline import leave_process_1

    leave_process_1()


def server() -> int:
    """Run `calc-server`; return its exit code."""
    _prepare_process()
    from .server_command import main

    return main()


def client() -> int:
    """Run `calc-client`; return its exit code."""
    _prepare_process()
    from .client_command import main

    return main()
