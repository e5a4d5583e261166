"""The time limit for a node's shutdown."""

from __future__ import annotations

import logging
import os
import threading
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from kvstore.server.logs import BackgroundLogHandler

log = logging.getLogger(__name__)

STOP_LIMIT: Final = 25.0
"""Shutdown timeout in seconds.

All steps together take less, unless the disk hangs. systemd waits for 30 s (`TimeoutStopSec` in
deploy/systemd/kvd.service), and would then kill the process with no explanation in its log.
"""

STOP_TIMED_OUT: Final = 1
"""Exit code of a node that did not stop in time."""


class StopTimer(threading.Timer):
    """Terminates the process `STOP_LIMIT` seconds after `start`, unless `cancel` is called.

    It has a thread of its own, because the event loop may hang, too.
    """

    def __init__(self, log_handler: BackgroundLogHandler) -> None:
        self._log_handler = log_handler
        super().__init__(STOP_LIMIT, self._end_process)
        self.daemon = True

    def start(self) -> None:
        """Start the timer unless it has already started. Call this from the main thread."""
        if self.ident is None:
            super().start()

    def _end_process(self) -> None:
        log.error(
            "the node has not stopped within %g s, so it exits now; no data is lost", STOP_LIMIT
        )
        self._log_handler.close()
        os._exit(STOP_TIMED_OUT)  # `sys.exit` would wait for threads, which may be what hangs
