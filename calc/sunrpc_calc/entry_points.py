"""Console entry points. Ctrl-C exits without a traceback, even during imports."""

from _sunrpc_stdlib.entry_points import prepare_process


def server() -> int:
    """Run `calc-server`; return its exit code."""
    prepare_process()
    from .server_command import main

    return main()


def client() -> int:
    """Run `calc-client`; return its exit code."""
    prepare_process()
    from .client_command import main

    return main()
