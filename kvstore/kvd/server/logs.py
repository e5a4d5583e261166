"""A node's logging, and its startup and shutdown messages, which also go to systemd.

The log is either plain text or one JSON object per line. A background thread writes it, because a
suspended terminal or a full pipe would otherwise block the node. Its peers would then consider it
dead, and it could not exit.
"""

import json
import logging
import os
import socket
import stat
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime
from io import FileIO
from queue import Full, Queue
from select import select
from typing import Any, Final, TextIO

from _sunrpc_stdlib.rate_limited_log import RateLimitFilter

FIELDS: Final = (
    "node_id",
    "request_id",
    "procedure",
    "peer",
    "xid",
    "uid",
    "result",
    "latency_ms",
    "done",
)
"""Fields that a record may have besides its message. Operators rely on the names.

`done` says which node executed the call: "here" for this one, or "on the leader".
"""

MAX_PENDING: Final = 10_000
"""Maximum number of lines that are waiting to be written. More are dropped and counted."""

WRITE_TIMEOUT: Final = 2.0
"""Seconds to wait for the output to become writable.

This applies to each startup or shutdown message, and to the final flush of the log.
"""


def configure(level: str, log_format: str, node_id: int) -> BackgroundLogHandler:
    """Send the log to standard error until the returned handler is closed.

    Repeated warnings are rate-limited, so that a persistent problem does not fill the disk.
    """
    # Unbuffered: at exit, Python would wait for the buffer's lock if the thread is blocked.
    background = BackgroundLogHandler(FileIO(sys.stderr.fileno(), "w", closefd=False).write)
    text_lines = TextLines(with_time=_is_file(sys.stderr))
    background.setFormatter(JsonLines(node_id) if log_format == "json" else text_lines)
    background.addFilter(RateLimitFilter())
    logging.basicConfig(handlers=[background], level=level)
    return background


class BackgroundLogHandler(logging.Handler):
    """A handler that formats records and passes them to `write` in a background thread."""

    def __init__(self, write: Callable[[bytes], object]) -> None:
        super().__init__()
        self._write = write
        self._queue: Queue[logging.LogRecord | None] = Queue(MAX_PENDING)
        self._dropped_count = 0
        self._is_closed = False
        self._thread = threading.Thread(target=self._write_all, name="log", daemon=True)
        self._thread.start()

    def emit(self, record: logging.LogRecord) -> None:
        """Queue a record, or count it as lost."""
        try:
            self._queue.put_nowait(record)
        except Full:
            self._dropped_count += 1

    def _write_all(self) -> None:
        while (record := self._queue.get()) is not None:
            if not self._write_line(record):
                self._dropped_count += 1
            elif dropped_count := self._dropped_count:
                text = "%d lines of the log were lost"
                if self._write_line(_log_record(__name__, logging.WARNING, text, dropped_count)):
                    self._dropped_count -= dropped_count

    def _write_line(self, record: logging.LogRecord) -> bool:
        """Write a record. Return False if the output is full or closed."""
        try:
            self._write(f"{self.format(record)}\n".encode(errors="backslashreplace"))
        except OSError:
            return False
        except Exception:  # noqa: BLE001 (like the standard `logging` handlers)
            self.handleError(record)
        return True

    def close(self) -> None:
        """Flush the remaining lines. Give up if that blocks for `WRITE_TIMEOUT` seconds."""
        if not self._is_closed:  # `logging` closes it again at exit
            self._is_closed = True
            with suppress(Full):
                self._queue.put(None, timeout=WRITE_TIMEOUT)
                self._thread.join(WRITE_TIMEOUT)
        super().close()


def _log_record(logger: str, level: int, message: str, *arguments: object) -> logging.LogRecord:
    return logging.LogRecord(
        logger, level, pathname="", lineno=0, msg=message, args=arguments, exc_info=None
    )


def _is_file(stream: TextIO) -> bool:
    """Return True for a regular file, whose lines need times. Journals add their own."""
    return stat.S_ISREG(os.fstat(stream.fileno()).st_mode)


def _format_time(record: logging.LogRecord) -> str:
    timestamp = datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")
    return timestamp.replace("+00:00", "Z")


class TextLines(logging.Formatter):
    """Lines such as `kvd: WARNING: message [request id]`, optionally after the time."""

    def __init__(self, *, with_time: bool = False) -> None:
        super().__init__("kvd: %(levelname)s: %(message)s")
        self._with_time = with_time

    def formatMessage(self, record: logging.LogRecord) -> str:  # noqa: N802 (logging's own name)
        """Return the line without a traceback."""
        line = super().formatMessage(record)
        if self._with_time:
            line = f"{_format_time(record)} {line}"
        request_id = getattr(record, "request_id", None)
        return line if request_id is None else f"{line} [{request_id}]"


class JsonLines(logging.Formatter):
    """JSON objects with `time` (UTC, RFC 3339), `level`, `logger`, `message`, `node_id`, and more.

    `exception` has the traceback. Fields that do not apply are left out.
    """

    def __init__(self, node_id: int) -> None:
        super().__init__()
        self._node_id = node_id

    def format(self, record: logging.LogRecord) -> str:
        """Return a record as one line."""
        line: dict[str, Any] = {
            "time": _format_time(record),
            "level": record.levelname,
            "logger": record.name,
            "message": record.getMessage(),
        }
        line["node_id"] = self._node_id
        for field in FIELDS:
            value = getattr(record, field, None)
            if value is not None:
                line[field] = value
        if record.exc_info:
            line["exception"] = self.formatException(record.exc_info)
        return json.dumps(line, ensure_ascii=False, default=str)


def sd_notify(*assignments: str) -> None:
    """Send systemd assignments such as `READY=1`. Do nothing if not running under systemd."""
    address = os.environ.get("NOTIFY_SOCKET", "")
    if not address.startswith(("/", "@")):
        return
    if address.startswith("@"):  # Linux's abstract sockets, which have no file
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender, suppress(OSError):
        sender.setblocking(False)
        sender.sendto("\n".join(assignments).encode(), address)


LOGGER: Final = "kvstore.kvd.server"


class StatusOutput:
    """A node's startup and shutdown messages (standard output) and its errors (standard error).

    `log_format` is "text" or "json". Container engines merge both streams with the log, so all of
    them use the same format. A line is dropped if its stream is full or closed, or blocks for
    `WRITE_TIMEOUT` seconds.
    """

    def __init__(self, log_format: str, node_id: int) -> None:
        self._json_formatter = JsonLines(node_id) if log_format == "json" else None

    def info(self, text: str) -> None:
        """Print a startup or shutdown message. `systemctl status` shows the last one."""
        sd_notify(f"STATUS={text}")
        self._write(sys.stdout, logging.INFO, text, text)

    def warn(self, text: str) -> None:
        """Print a problem that does not stop the node."""
        self._write(sys.stderr, logging.WARNING, text, f"warning: {text}")

    def fail(self, text: str) -> None:
        """Print the reason why the node is exiting."""
        self._write(sys.stderr, logging.ERROR, text, text)

    def _write(self, stream: TextIO, level: int, text: str, plain: str) -> None:
        _, writable, _ = select([], [stream], [], WRITE_TIMEOUT)
        if not writable:
            return
        record = _log_record(LOGGER, level, text)
        if self._json_formatter is not None:
            line = self._json_formatter.format(record)
        else:
            line = f"{_format_time(record)} kvd: {plain}" if _is_file(stream) else f"kvd: {plain}"
        # Unbuffered, because Python would try a buffered line again at exit, and exit with 120.
        with suppress(OSError):
            os.write(stream.fileno(), f"{line}\n".encode(errors="backslashreplace"))
