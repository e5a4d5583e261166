"""A client connection, which does all its work in short time slices called turns.

    socket ──► input ──► framing.parse ──► jobs of requests ──► framing.output ──► socket
                         └──────────────── one turn, one write ─────────────┘

Connections take turns in round-robin order and share one time budget per iteration of the event
loop, so that clients can't starve each other or the rest of the node.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from math import inf
from time import monotonic
from typing import Final, cast

from kvstore.kvd.api.http.messages import OUTPUT_STEP
from kvstore.kvd.api.http.quotas import ConnectionQuota, ServerQuotas
from kvstore.kvd.api.http.requests import Framing, Handler, HttpRequest, OpenRequests
from rpcgen_py import Peer, rate_limited_logger
from rpcgen_py.lowlevel import (
    MIN_PROGRESS,
    TIME_SLICE,
    Receiver,
    receive_buffer,
    transport_peer,
    unacknowledged_bytes,
)

log = rate_limited_logger(__name__)

_RECEIVE_SIZE: Final = 32 << 10
"""Size of the receive buffer. Reading pauses while this many bytes are waiting to be parsed."""

_LONG_BACKLOG: Final = 256
"""Number of unsent responses above which scans of the backlog are throttled."""

_BACKLOG_PAUSE_FACTOR: Final = 8
"""The pause after a throttled scan, as a multiple of the time that the scan took."""


class HttpConnection(Receiver):
    """A client connection, which registers itself in `connections` while it is open.

    `choose_framing` detects the HTTP version from the first bytes, or returns None if it needs
    more. With TLS, `peer` and `initial_data` come from the handshake.
    """

    _transport: asyncio.Transport
    _requests: OpenRequests

    def __init__(
        self,
        handler: Handler,
        quotas: ServerQuotas,
        connections: set[HttpConnection],
        choose_framing: Callable[[bytearray, OpenRequests], Framing | None],
        peer: Peer | None = None,
        initial_data: bytes = b"",
    ) -> None:
        self.received = receive_buffer(quotas.turns.loop, _RECEIVE_SIZE)
        self._handler = handler
        self._quotas = quotas
        self._connections = connections
        self._choose_framing = choose_framing
        self._peer = peer
        self._input = bytearray(initial_data)
        self._framing: Framing | None = None
        self._is_queued = False
        self._is_reading_paused = False
        self._has_input_ended = False
        self._has_output_ended = False
        self._is_stopping = False
        self._is_backlog_throttled = False
        self._idle_since = monotonic()
        self._transferred_size = 0
        """Total bytes received or passed to the transport."""
        self._transferring_requests: list[HttpRequest] = []
        """The requests that were waiting for the client at the last progress check."""
        self._checked_at, self._checked_size = -inf, 0

    # ------------------------------------------------------------------ asyncio callbacks

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        peer = self._peer or transport_peer(transport, "tcp")
        if peer is None:
            self._transport.abort()
            return
        quota = ConnectionQuota(self._quotas, peer, self.drop)
        self._requests = OpenRequests(self._handler, peer, quota, self.wake)
        self._connections.add(self)
        if self._input:
            self.wake()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.received

    def buffer_updated(self, nbytes: int) -> None:
        if self._has_output_ended:
            return
        self._input += self.received[:nbytes]
        self._transferred_size += nbytes
        if len(self._input) >= _RECEIVE_SIZE and not self._is_reading_paused:
            self._is_reading_paused = True
            self._transport.pause_reading()
        self.wake()

    def eof_received(self) -> bool:
        """Keep the connection open for the responses, because the client may still read."""
        self._has_input_ended = True
        self.wake()
        return not self._has_output_ended

    def pause_writing(self) -> None:
        self._requests.is_writing_paused = True

    def resume_writing(self) -> None:
        self._requests.is_writing_paused = False
        self.wake()

    def connection_lost(self, exc: Exception | None) -> None:
        if self in self._connections:
            self._connections.remove(self)
            self._requests.quota.close()
            self._end_output()

    # ------------------------------------------------------------------ turns

    def wake(self) -> None:
        """Schedule a turn, unless one is already pending."""
        if not self._is_queued:
            self._is_queued = True
            self._wait_for_turn(self._take_turn)

    def defer_decryption(self, nbytes: int, callback: Callable[[], None]) -> bool:
        if is_out_of_time := not self._quotas.turns.check_time():
            self._wait_for_turn(callback)
        return is_out_of_time

    def _wait_for_turn(self, callback: Callable[[], None]) -> None:
        if self._requests.quota.is_untrusted:
            self._quotas.wait_for_untrusted_turn(callback)
        else:
            self._quotas.turns.wait_for_turn(callback)

    def _take_turn(self) -> None:
        deadline = monotonic() + TIME_SLICE
        requests, transport = self._requests, self._transport
        try:
            has_more = self._work(deadline)
            self._is_queued = False
            has_more |= self._write(deadline)
        except Exception:
            log.exception("serving %s failed", requests.peer)
            self._is_queued, has_more = False, True
            self.drop()
        if has_more or (requests.jobs and self._may_run_jobs()):
            self.wake()
        if transport.is_closing():
            if not (self._is_queued or requests.job_count or self in self._connections):
                self._release()
            return
        if self._is_reading_paused and len(self._input) < _RECEIVE_SIZE:
            self._is_reading_paused = False
            if not self._has_input_ended:
                transport.resume_reading()
        unsent_size = transport.get_write_buffer_size() if self._requests.is_writing_paused else 0
        requests.quota.update_sizes(
            len(self._input),
            unsent_size + requests.unsent_size,
            is_congested=requests.is_congested,
        )

    def _may_run_jobs(self) -> bool:
        return self._has_output_ended or not self._requests.is_congested

    def _work(self, deadline: float) -> bool:
        """Parse the input and run the jobs. Return True if the time slice ran out."""
        jobs = self._requests.jobs
        self._parse()  # even if jobs are left, so that resets and pings get through
        while monotonic() < deadline:
            if jobs and self._may_run_jobs():
                jobs.popleft().step()
            elif not self._parse():
                return False
        return True

    def _parse(self) -> bool:
        if self._requests.is_writing_paused or self._has_output_ended:
            return False
        if self._framing is None:
            self._framing = self._choose_framing(self._input, self._requests)
            if self._framing is None:
                if self._has_input_ended:
                    self._close()
                return False
            self._requests.framing = self._framing
        if self._framing.parse(self._input):
            return True
        if self._has_input_ended:
            self._framing.end_input()
        return False

    def _write(self, deadline: float) -> bool:
        """Write the output. Return True if the time slice ran out."""
        framing, transport = self._framing, self._transport
        if framing is None or self._has_output_ended or transport.is_closing():
            return False
        has_more = True
        while has_more and not self._requests.is_writing_paused:
            data = framing.output()
            has_more = len(data) >= OUTPUT_STEP
            if data:
                self._transferred_size += len(data)
                transport.write(data)
            if has_more and (monotonic() >= deadline or transport.is_closing()):
                break
        if self._requests.backlog and not self._is_backlog_throttled:
            self._update_backlog()
        if framing.is_finished and not has_more:
            self._linger()
        return has_more and not self._requests.is_writing_paused

    def _update_backlog(self) -> None:
        """Scan the unsent responses, and delay the next scan if there are many.

        Scanning a long backlog in every turn would leave little time to parse the input, which
        contains the window updates that those responses are waiting for.
        """
        start = monotonic()
        self._requests.update_backlog()
        if len(self._requests.backlog) > _LONG_BACKLOG:
            self._is_backlog_throttled = True
            pause = _BACKLOG_PAUSE_FACTOR * (monotonic() - start)
            self._quotas.turns.loop.call_later(pause, self._end_backlog_throttle)

    def _end_backlog_throttle(self) -> None:
        self._is_backlog_throttled = False
        self.wake()

    # ------------------------------------------------------------------ closing

    def _linger(self) -> None:
        """Stop sending, and discard the input until the client closes (RFC 9112 §9.6).

        Closing the connection while the client is still sending would reset it, and the last
        response could be lost.
        """
        if self._has_input_ended or self._is_stopping:
            self._close()
        else:
            self._end_output()
            with suppress(OSError):  # the client has already disconnected
                self._transport.write_eof()

    def _close(self) -> None:
        self._end_output()
        self._transport.close()

    def _end_output(self) -> None:
        if self._framing is not None and not self._has_output_ended:
            self._framing.close()
        self._has_output_ended = True
        self._input.clear()
        self.wake()  # jobs that were paused by congestion can now finish

    def _release(self) -> None:
        """Break the reference cycles of a lost connection, once its last job has ended."""
        self._is_queued = True  # so that it gets no further turn
        del self._requests.wake
        if self._framing is not None:
            del self._requests.framing

    def drop(self) -> None:
        """Abort the connection and discard its unsent output."""
        self._end_output()
        self._transport.abort()

    def stop(self, refused_paths: frozenset[str] = frozenset()) -> None:
        """Close the connection once its open requests have been answered."""
        self._is_stopping = True
        if self._framing is None or self._has_output_ended:
            self._close()
        else:
            self._framing.stop(refused_paths)
            self.wake()

    def tick(self, now: float) -> None:
        """Close the connection if it is idle, and abort requests whose transfer has stalled."""
        requests, limits = self._requests, self._quotas.limits
        if requests.by_id or requests.was_used:
            requests.was_used, self._idle_since = False, now
        elif now - self._idle_since >= limits.idle_timeout:
            if self._is_stopping:  # the graceful close has timed out too
                self.drop()
                return
            self._idle_since = now
            self.stop()
        if requests.by_id and now - self._checked_at >= limits.send_timeout:
            self._checked_at = now
            self._check_progress()

    def _check_progress(self) -> None:
        """Abort transfers that were pending at the last check, if the client is too slow."""
        requests, transport = self._requests, self._transport
        waiting = [request for request in requests.by_id.values() if request.is_transferring]
        if waiting:
            size = self._transferred_size - transport.get_write_buffer_size()
            size -= unacknowledged_bytes(transport.get_extra_info("socket"))
            stalled = [
                r for r in self._transferring_requests if r.is_transferring and not r.is_closed
            ]
            if stalled and size - self._checked_size < MIN_PROGRESS:
                log.info("%s sends or reads too slowly", requests.peer)
                if self._requests.is_writing_paused:
                    self.drop()
                    return
                for request in stalled:
                    requests.framing.abort(request)
                self.wake()
            self._checked_size = size
        self._transferring_requests = waiting
