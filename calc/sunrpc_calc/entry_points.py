"""Console entry points. Ctrl-C exits without a traceback, even during imports."""

from __future__ import annotations

import signal


def server() -> int:
    """Run `calc-server`; return its exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    from .server import main

    return main()


def client() -> int:
    """Run `calc-client`; return its exit code."""
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    from .client import main

    return main()
