"""The limits that callers can reach, and how often they have. See docs/operations/sizing.md.

Like the log, the counts belong to the process.
"""

import logging
from collections import Counter
from enum import Enum
from math import inf
from time import monotonic
from typing import Final

log = logging.getLogger(__name__)

LOG_INTERVAL: Final = 60.0
"""Minimum number of seconds between two warnings about the same limit."""


class Limit(Enum):
    """A limit of a node. The value tells the operator what happens, and what to do."""

    CALLS = "each connection gets one call at a time; send fewer, or check the disks and the CPU"
    CALLS_PER_CONNECTION = "further calls of a connection wait; let its client send fewer at a time"
    CALL_BYTES = "large calls wait; send fewer, or check the disks and the network"
    FORWARDED_CALLS = "further changes wait on this follower; send them to the leader"
    CONNECTIONS = (
        "the idlest connection is closed for each new one; spread the clients over the nodes, and "
        "check ulimit -n"
    )
    INCOMPLETE_CALL_BYTES = (
        "the connection with the largest incomplete call is closed; send fewer large calls at once"
    )
    UNREAD_REPLY_BYTES = (
        "the connection with the most unread replies is closed; let its client read them sooner"
    )
    LEASES = "new leases are rejected; put several keys under one lease, or revoke some"
    SESSIONS = "a session was evicted while still in use; let clients reuse their connections"
    WATCHES = "new watches are rejected; close some, or watch prefixes"

    @property
    def label(self) -> str:
        """The name of the limit in the log, the metrics and the documentation."""
        return self.name.lower()


reached_counts: Final[Counter[Limit]] = Counter()
"""The number of times that each limit was reached."""

_logged_at: Final[dict[Limit, float]] = {}


def record_reached(limit: Limit, count: int = 1) -> None:
    """Count that a limit has delayed, rejected or evicted a caller, and warn the operator."""
    reached_counts[limit] += count
    now = monotonic()
    if now - _logged_at.get(limit, -inf) >= LOG_INTERVAL:
        _logged_at[limit] = now
        log.warning("limit reached: %s: %s", limit.label, limit.value)
