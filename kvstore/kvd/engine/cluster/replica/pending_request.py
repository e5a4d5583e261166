"""Requests that wait for a response until their deadline."""

from collections.abc import Callable, Iterable
from typing import Any, Final

import msgspec

from kvstore.kvd.engine.errors import NodeError

NEVER: Final = 1 << 63
"""The deadline of the cluster's own commands, which have no caller."""


class PendingRequest[Result](msgspec.Struct, eq=False):
    """A request that gets one response. `deadline` is on the node's clock.

    `callback` gets the response. It is None after that, or if the caller has disconnected.
    """

    deadline: int
    callback: Callable[[Result | NodeError], None] | None

    def respond(self, result: Result | NodeError) -> None:
        """Send the response if the caller is still waiting."""
        callback = self.callback
        if callback is not None:
            self.callback = None
            callback(result)

    def cancel(self) -> None:
        """Record that the caller has disconnected."""
        self.callback = None


def find_expired[RequestT: PendingRequest[Any]](
    requests: Iterable[RequestT], now: int
) -> list[RequestT]:
    """Return the requests that are still waiting past their deadline."""
    return [request for request in requests if request.deadline <= now and request.callback]
