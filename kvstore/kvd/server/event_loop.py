"""Setup for a node's process: event loop, garbage collector and file descriptor limit."""

import asyncio
import gc
import resource
from collections.abc import Coroutine
from typing import Any, Final

from rpcgen_py.lowlevel import BACKLOG

_GC_THRESHOLDS: Final = (50_000, 20, 100)
"""Thresholds of Python's garbage collector.

Reference counting frees nearly all objects of a node. With Python's default of 700 objects,
the collector would run every few dozen calls, and take longer the more keys there are.
"""

MAX_CONNECTIONS: Final = 4096

RESERVED_DESCRIPTORS: Final = 1280 + 2 * BACKLOG
"""File descriptors reserved for everything other than clients.

They cover the log, snapshots, other members, TLS handshakes, and connections about to be rejected:
the event loop accepts a listener's whole backlog at once.
"""


def run_in_loop[T](work: Coroutine[Any, Any, T]) -> T:
    """Run `work` as the main task of this process, and return its result."""
    gc.freeze()  # the collector then skips the imported modules, which are never freed
    gc.enable()  # `kvd.entry_point` has disabled it
    gc.set_threshold(*_GC_THRESHOLDS)
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        return runner.run(work)


def loop_factory() -> type[asyncio.AbstractEventLoop] | None:
    """Return uvloop's event loop, or None for asyncio's own if uvloop is not installed."""
    try:
        import uvloop
    except ImportError:
        return None
    return uvloop.Loop


def raise_connection_limit(descriptors: int = 1) -> int:
    """Return the number of connections to accept, so that enough descriptors are left for the log.

    Each connection needs `descriptors` file descriptors. First raise the soft RLIMIT_NOFILE
    (usually 1024) as far as needed, up to the hard limit.
    """
    limit, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    required = descriptors * MAX_CONNECTIONS + RESERVED_DESCRIPTORS
    if limit != resource.RLIM_INFINITY and limit < required:
        limit = required if hard_limit == resource.RLIM_INFINITY else min(required, hard_limit)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard_limit))
    if limit == resource.RLIM_INFINITY:
        return MAX_CONNECTIONS
    # If the limit is too low for both, connections still get a quarter of it.
    return min(MAX_CONNECTIONS, max(limit - RESERVED_DESCRIPTORS, limit // 4) // descriptors)
