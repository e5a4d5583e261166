"""A server's messages, whose loss must neither stop it nor change its exit code.

They often go to a log file, whose disk may be full, or to a pipe whose reader has exited.
"""

import atexit
import os
import sys
from contextlib import suppress
from typing import TextIO


def print_status(text: str) -> None:
    """Print a server's message, such as its address, or drop it if it cannot be written.

    Log lines that standard error has not taken by the time of the exit are dropped, too.
    """
    try:
        print(text, flush=True)
    except OSError:
        _flush_or_discard(sys.stdout)
    atexit.register(lambda: _flush_or_discard(sys.stderr))


def _flush_or_discard(stream: TextIO) -> None:
    """Empty the buffer of a stream. Python would try it again at exit, and then exit with 120."""
    with suppress(AttributeError, OSError, ValueError):  # the stream is None, or closed
        try:
            stream.flush()
        except OSError:
            # Only a successful write empties the buffer, so point it at /dev/null for a moment.
            with open(os.devnull, "wb") as null, open(os.dup(stream.fileno()), "wb") as original:  # noqa: PTH123 (pathlib is slow to load)
                os.dup2(null.fileno(), stream.fileno())
                stream.flush()
                os.dup2(original.fileno(), stream.fileno())
