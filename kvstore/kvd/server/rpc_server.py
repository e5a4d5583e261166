"""The RPC server of a node, with its limits.

These limits also bound the queues in which calls wait for the log, the leader or their turn. While
one is reached, the server stops reading further calls. So callers wait, and get no error.
"""

from collections.abc import Callable
from typing import Any, Final

from kvstore.kvd.config import MAX_WATCHES
from kvstore.kvd.engine.memory import Share
from kvstore.kvd.service.limits import Limit, record_reached
from rpcgen_py.lowlevel import TunableServer

MAX_CALLS: Final = 8192
"""Maximum number of calls in progress, other than watches. A new change may wait behind all of
them, so a node must be able to finish them in about a second."""

MAX_CALLS_PER_CONNECTION: Final = 1024

MAX_BYTES: Final = 128 << 20
"""Maximum size of the calls in progress, of incomplete calls, and of unread replies.

A node with little memory has lower limits; see `Share`.
"""


def create_server(count_watches: Callable[[], int], **options: Any) -> TunableServer:
    """Return a server that counts each limit that is reached.

    `count_watches` returns the number of watches in progress. `options` are further arguments of
    `AsyncServer`.
    """
    return TunableServer(
        max_queued=MAX_CALLS_PER_CONNECTION,
        max_queued_total=MAX_CALLS,
        # Polls that do not wait have no limit of their own.
        count_long_polls=lambda: min(count_watches(), MAX_WATCHES),
        max_queued_bytes=Share.CALLS.size(MAX_BYTES),
        max_buffered=Share.BUFFERS.size(MAX_BYTES),
        evict_active=True,  # or else watchers could shut out health checks and other members
        on_limit=lambda name: record_reached(Limit[name.upper()]),
        **options,
    )
