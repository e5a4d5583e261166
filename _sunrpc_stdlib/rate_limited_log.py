"""Rate-limited loggers, so that a peer cannot fill the disk by triggering messages.

A process logs each warning or error up to `BURST` times in a row, and then once every `PAUSE`
seconds, with a count of the suppressed ones. Messages with one format string share a limit.
Lower levels are not limited, since they are only logged on request.
"""

import logging
from collections.abc import Callable
from time import monotonic
from typing import Final

BURST: Final = 10
PAUSE: Final = 10.0


def rate_limited_logger(name: str) -> logging.Logger:
    """Return the logger of a module that logs what peers do."""
    log = logging.getLogger(name)
    log.addFilter(RateLimitFilter())
    return log


class _MessageState:
    """The token bucket of one message, and the number of suppressed lines."""

    __slots__ = ("suppressed", "tokens", "updated_at")

    def __init__(self, now: float) -> None:
        self.updated_at = now
        self.tokens = float(BURST)
        self.suppressed = 0


class RateLimitFilter(logging.Filter):
    """The filter of these loggers. It remembers every format string, so use only a few."""

    def __init__(self, clock: Callable[[], float] = monotonic) -> None:
        super().__init__()
        self._clock = clock
        self._states: dict[str, _MessageState] = {}

    def filter(self, record: logging.LogRecord) -> bool:
        # A record may pass two filters: its logger's and its handler's. Only the first one counts.
        if record.levelno < logging.WARNING or hasattr(record, "is_counted"):
            return True
        record.is_counted = True
        now = self._clock()
        # There is no lock, as a forked process or a signal handler could wait for it forever.
        # Without one, threads may miscount a little.
        state = self._states.get(record.msg)
        if state is None:
            state = self._states[record.msg] = _MessageState(now)
        state.tokens = min(state.tokens + (now - state.updated_at) / PAUSE, BURST)
        state.updated_at = now
        if state.tokens < 1:
            state.suppressed += 1
            return False
        state.tokens -= 1
        suppressed, state.suppressed = state.suppressed, 0
        if suppressed:
            record.msg = f"{record.getMessage()} ({suppressed} more like this were not logged)"
            record.args = None
        return True
