"""Protection of files from calls that a node executes after their client has moved on.

A call may wait at a node for seconds, for example during an election. Meanwhile its client may fail
over, repeat the call on another node, and write new data. The old call must not destroy that data.
So a node rejects a change if the client has disconnected. It cannot always notice that, so it also
rejects a change that has waited long, if what it replaces is newer than the call. A client that is
still there sends the call again.
"""

from __future__ import annotations

from time import monotonic
from typing import TYPE_CHECKING, Final

from kvstore._generated import kv
from kvstore.api.nfs.store import InProcessCall
from kvstore.mvcc.command_results import RequestError

if TYPE_CHECKING:
    from rpcgen_py import Context

FAILOVER_TIME: Final = 1.0
"""Seconds that a client is assumed to wait for a reply before it silently moves to another node."""


def outdated_error() -> RequestError:
    """Return the error for a change that its client may have made on another node."""
    return RequestError(kv.KV_STALE, "the client may have continued on another node")


class ArrivedCall(InProcessCall, eq=False, kw_only=True):
    """A client's call, with the time and the node's revision at its arrival."""

    context: Context
    arrival_time: float
    arrival_revision: int

    def check_is_current(self, revision: int) -> None:
        """Raise `outdated_error` unless the call may replace data of this revision (0: no data)."""
        is_late = monotonic() - self.arrival_time >= FAILOVER_TIME
        if (is_late and revision > self.arrival_revision) or self.context.cancelled():
            raise outdated_error()
