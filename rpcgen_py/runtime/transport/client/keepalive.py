"""When a link checks on a silent server, and when it gives up. No I/O."""

import math
from typing import Final

LARGE_TRANSFER: Final = 4096
"""Number of undelivered bytes above which a partial delivery counts as progress.

Fewer bytes arrive quickly even on a slow link.
"""

CHECK_AFTER: Final = 0.01
"""Seconds without a call after which the client checks a link before the next one.

Servers close idle connections. If the client sent calls over a closed one, it could not always tell
whether they were executed.
"""

RESET_TIMEOUT: Final = 1.0
"""Seconds to wait after EOF for the reset that shows a call to be unread. It takes a round trip."""

_MAX_INTERVAL_FACTOR: Final = 4
"""Longest time between keepalive calls, as a multiple of `keepalive`."""


class Keepalive:
    """The schedule for calling procedure 0 of a silent server, and for giving up on it.

    The first keepalive call is due after `seconds` of silence. During long calls, such as long
    polls, the intervals grow. All times are on the same clock. `last_received` is when data last
    arrived, or when the client started waiting for it.

    On a slow link, a keepalive call queues behind earlier calls. The server is not considered dead
    while it is still receiving those.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._max_silence = seconds  # until the next keepalive call
        self._probed_at = -math.inf  # the time of the last keepalive call
        self._sent = 0  # bytes sent before the last keepalive call
        self._delivered = 0  # bytes that had reached the server's host at the last check

    def reset(self) -> None:
        """Return to the shortest interval, because a new call was sent."""
        self._max_silence = self.seconds

    def next_check(self, last_received: float) -> float:
        """Return when to call `check`, if nothing arrives in the meantime."""
        if self._probed_at > last_received:
            return self._probed_at + self.seconds
        return last_received + self._max_silence

    def check(self, last_received: float, now: float, sent: int = 0, undelivered: int = 0) -> bool:
        """Return True to make a keepalive call now, or False if the server is presumed dead.

        `sent` counts the bytes of all calls. The last `undelivered` ones have not reached the
        server's host yet.
        """
        delivered = sent - undelivered
        # The last keepalive call got no reply. But if this check is late, this program was busy,
        # and may not have read the reply yet. In that case, probe again.
        if (
            self._probed_at > last_received
            and now < self.next_check(last_received) + self.seconds / 2
        ):
            # The server is dead unless it has received more of the bytes sent before that call.
            if min(delivered, self._sent) <= self._delivered:
                return False
        else:
            self._sent = sent
        self._delivered = delivered
        self._probed_at = now
        self._max_silence = min(2 * self._max_silence, _MAX_INTERVAL_FACTOR * self.seconds)
        return True

    def failure(self) -> str:
        """Return the reason for closing a link after `check` has given up."""
        return f"no reply to a keepalive call for {self.seconds:g} s"
