"""Retries for watches, locks, elections and registrations, which keep waiting through outages.

The calls of a flow fail after their timeout, as all calls do. `retry_after_outages` then runs the
flow again, until the caller's deadline.
"""

from __future__ import annotations

from math import inf
from typing import TYPE_CHECKING, Final

from kvstore.client.base.flow import Sleep
from kvstore.client.calls.retry import TRANSIENT
from kvstore.errors import (
    NodeFailedError,
    NoSpaceError,
    ProtocolError,
    SessionExpiredError,
    TlsHandshakeError,
)

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.client.base.flow import Flow
    from kvstore.client.calls.call_runner import CallRunner


OUTAGE_ERRORS: Final = (
    *TRANSIENT,
    NodeFailedError,
    NoSpaceError,
    ProtocolError,
    SessionExpiredError,
    TlsHandshakeError,
)
"""Errors that clear up once the nodes, their hosts and the network recover."""

NO_RETRY: Final = -inf
"""The deadline for a flow that must not be retried."""

_PAUSE: Final = 1.0
"""Seconds between runs of a flow. Each run tries all nodes."""


def retry_after_outages[R](
    runner: CallRunner, make_flow: Callable[[], Flow[R]], deadline: float = inf
) -> Flow[R]:
    """Run a flow, and return its result. After an outage, run it again, until `deadline`.

    The flow must be safe to retry.
    """
    while True:
        try:
            return (yield from make_flow())
        except OUTAGE_ERRORS as error:
            remaining = deadline - runner.clock()
            if remaining <= 0:
                raise
            runner.report_outage(error)
            yield Sleep(min(remaining, max(_PAUSE, error.retry_after)))
