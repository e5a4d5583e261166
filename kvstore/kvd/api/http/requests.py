"""The lifecycle of a request, from its headers to the last byte of its response."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, Final, Protocol

from kvstore.kvd.api.http.jobs import Job
from kvstore.kvd.api.http.messages import WINDOW, HttpError, HttpResponse, text_response
from kvstore.kvd.api.http.quotas import ConnectionQuota, RequestQuota
from rpcgen_py import Peer, rate_limited_logger
from rpcgen_py.lowlevel import SMALL_CALL

log = rate_limited_logger(__name__)

MAX_BACKLOG: Final = 8 << 20
"""Unsent bytes at which a connection pauses its handlers, so that they stop building responses.

The largest response is excluded, so that a single unread stream can't block the others.
"""

MAX_BURST: Final = 1 << 20
"""Bytes that a stream may queue between two writes."""

_REQUEST_SIZE: Final = 4096
"""Estimated memory overhead of a request, in bytes."""

_FREE_HEADERS: Final = 16
_HEADER_SIZE: Final = 160
"""Estimated overhead in bytes of each header beyond `_FREE_HEADERS`."""

_STREAM_SIZE: Final = 8192
"""Estimated overhead in bytes of a stream's jobs, charged only if the stream wasn't admitted.

Admitted streams are exempt, because a client may legitimately open one for every watch.
"""

type Handler = Callable[[HttpRequest], Coroutine[Any, Any, HttpResponse]]


class Framing(Protocol):
    """The wire format of one HTTP version, which parses requests and serializes responses."""

    is_finished: bool
    """True if the connection should be closed once `output` has returned everything."""

    def parse(self, data: bytearray) -> bool:
        """Consume a small part of `data`. Return False if no progress is possible yet."""

    def end_input(self) -> None:
        """Handle EOF after parsing all input: finish, unless the client may await a response."""

    def output(self) -> bytes:
        """Return the next bytes to send. Fewer than `OUTPUT_STEP` means that nothing is left."""

    def stop(self, refused_paths: frozenset[str]) -> None:
        """Finish once the open requests are done, and refuse new ones for `refused_paths`."""

    def acknowledge(self, request_id: int, size: int) -> None:
        """Return `size` bytes of flow-control credit for data that was read or discarded."""

    def widen(self, request: HttpRequest) -> None:
        """Grow the request's flow-control window to `request.window` bytes."""

    def start_stream(self, request: HttpRequest, content_type: str) -> None:
        """Send the headers of a streaming response."""

    def send(self, request: HttpRequest, data: bytes) -> None:
        """Send a chunk of a streaming response."""

    def respond(self, request: HttpRequest, response: HttpResponse) -> None:
        """Send a response, or the end of a stream, and close the request afterwards."""

    def unsent_size(self, request: HttpRequest) -> int:
        """Return how many bytes of the response are still queued for `output`."""

    def abort(self, request: HttpRequest) -> None:
        """Close a request and discard the rest of its response."""

    def close(self) -> None:
        """Close all requests, and free the output now instead of at the next garbage collection."""


class OpenRequests:
    """The open requests of one connection, with their jobs and unsent responses.

    `wake` schedules a turn, in which the connection runs `jobs` and writes their output.
    """

    framing: Framing

    def __init__(
        self,
        handler: Handler,
        peer: Peer,
        quota: ConnectionQuota,
        wake: Callable[[], None],
    ) -> None:
        self.handler = handler
        self.peer = peer
        self.quota = quota
        self.wake = wake
        self.by_id: dict[int, HttpRequest] = {}
        self.jobs: deque[Job] = deque()
        """The jobs that are ready to run."""
        self.job_count = 0
        """The number of jobs that have not ended, which may outlive their requests."""
        self.is_writing_paused = False
        self.was_used = False
        """True if a request or ping has arrived since the last check for idleness."""
        self.unsent_size = 0
        """Bytes of all responses that are queued in the framing."""
        self.initial_window = WINDOW
        """Bytes of each body that the client may send before it needs a window update."""
        self.backlog: set[HttpRequest] = set()
        """The requests that have unsent bytes or are waiting in `drain`."""
        self.largest_unsent_size = 0

    def open(
        self, request_id: int, method: str, target: str, headers: dict[str, str], size: int
    ) -> HttpRequest:
        """Start the handler for a new request, whose headers take `size` bytes."""
        request = self.by_id[request_id] = HttpRequest(self, request_id, method, target, headers)
        self.was_used = True
        if len(headers) > _FREE_HEADERS:
            size += (len(headers) - _FREE_HEADERS) * _HEADER_SIZE
        request.start(self.handler(request), _REQUEST_SIZE + size)
        return request

    def reject(self, request_id: int, response: HttpResponse) -> HttpRequest:
        """Answer a request whose headers are invalid."""

        async def respond() -> HttpResponse:
            return response

        request = self.by_id[request_id] = HttpRequest(self, request_id, "", "", {})
        request.start(respond(), _REQUEST_SIZE)
        return request

    def close_all(self) -> None:
        """Close all requests, because the connection has ended."""
        for request in tuple(self.by_id.values()):
            request.close()

    def set_initial_window(self, size: int) -> None:
        """Change `initial_window` and wake the readers, which may now need a wider window."""
        self.initial_window = size
        for request in self.by_id.values():
            request.wake_reader()

    def schedule(self, job: Job) -> None:
        """Queue a job's next step for the connection's turn."""
        self.jobs.append(job)
        self.wake()

    @property
    def is_congested(self) -> bool:
        """True if the jobs have to wait until the client has read more."""
        return self.is_writing_paused or self.unsent_size - self.largest_unsent_size >= MAX_BACKLOG

    def update_backlog(self) -> None:
        """Refresh the unsent sizes after a write, and resume the streams that have caught up."""
        sizes = [(request, self.framing.unsent_size(request)) for request in self.backlog]
        self.unsent_size = sum(size for _, size in sizes)
        self.largest_unsent_size = max((size for _, size in sizes), default=0)
        for request, size in sizes:
            request.update_unsent_size(size)


class HttpRequest:
    """A request, as its handler sees it. Header names are lowercase.

    **States.** The handler's end sets `is_answered`, and `close` sets `is_closed`, in either order:

        running ─── the handler ends ───► answered
           │ the client disconnects          │ the response is sent, or the client disconnects
           ▼                                 ▼
        closed ─ the cancelled handler ends ─► done

    **Invariants**, which the tests check after every turn of a connection:

    1. A request is in `OpenRequests.by_id` until it is closed. After that it is not in the backlog
       and queues no output, because the framing has already discarded its stream.
    2. A call counts until its handler ends or starts a long poll, even if the request is closed.
       Otherwise a client could exceed the limit on calls by cancelling them.
    3. An answered request buffers no body, holds no slot, and is charged only for `_REQUEST_SIZE`
       and its unsent response, so a slow reader can't block other calls. Once done, it is free.
    4. The connection's totals are the sums over its requests. Any drift would accumulate until a
       long-lived connection stalled or was evicted.
    """

    # Class attributes serve as defaults, because setting them would slow down every request.
    window = WINDOW
    """Maximum number of bytes of the body to buffer. `read` raises it for a large body."""
    is_complete = False
    """True once the whole body has arrived, which may be after the request is answered."""
    is_long_poll = False
    """True if the handler may wait indefinitely, so the end of the client's input cancels it."""
    is_stream = False
    """True once the headers of a streaming response are queued. Every stream is a long poll."""
    is_answered = False
    """True once the handler has returned or raised."""
    is_closed = False
    """True once the response has been sent, or can no longer be sent."""
    _is_reading = False
    """True while `read` waits for the body, during which the client must keep sending."""
    _is_behind = False
    """True if the last write left more than `SMALL_CALL` bytes unsent, which pauses a stream."""
    _unsent_size = 0
    """Bytes of the response that the last write left unsent, plus those queued since."""
    _data_event: asyncio.Event | None = None
    """Wakes the job that is waiting for more of the body."""
    _room_event: asyncio.Event | None = None
    """Wakes the jobs that are waiting in `drain`."""
    _handler: Job
    """The handler's job, which exists from `start` until the request is answered."""

    def __init__(
        self,
        requests: OpenRequests,
        request_id: int,
        method: str,
        target: str,
        headers: dict[str, str],
    ) -> None:
        self.id = request_id
        self.peer = requests.peer
        self.method = method
        self.path, _, self.query = target.partition("?")
        self.headers = headers
        self.buffer = bytearray()
        """The part of the body that has arrived but hasn't been read yet."""
        self.quota = RequestQuota(requests.quota)
        self._requests = requests
        self._jobs: set[Job] = set()

    # ------------------------------------------------------------------ for handlers: the body

    async def read(self, max_size: int) -> bytearray:
        """Return the whole body. Raises `HttpError` if it has more than `max_size` bytes."""
        while not self.is_complete and len(self.buffer) <= max_size:
            self._is_reading = True
            connection, size = self._requests.quota, len(self.buffer)
            if size > WINDOW // 2 and connection.large_bodies not in self.quota.slots:
                await self.quota.acquire_slot(connection.large_bodies)
                self._widen(max_size + WINDOW)
            elif size >= self._requests.initial_window and self.window == WINDOW:
                await self.quota.acquire_slot(connection.wide_windows)
                self._widen(2 * WINDOW)  # shrinking the initial window later takes away half
            else:
                await self._wait_for_data()
        self._is_reading = False
        if len(self.buffer) > max_size:
            raise HttpError(413, f"the body is too long; at most {max_size} bytes are allowed")
        return self._take_buffer()

    async def read_exactly(self, size: int) -> bytearray:
        """Return the next `size` bytes of the body, or fewer if it ends. This never times out."""
        data = bytearray()
        while len(data) < size and (self.buffer or not self.is_complete):
            if not self.buffer:
                await self._wait_for_data()
            part = self.buffer[: size - len(data)]
            del self.buffer[: len(part)]
            data += part
            self.quota.add_waiting_size(-len(part))
            # Acknowledge each part, because `size` may exceed the window.
            self._requests.framing.acknowledge(self.id, len(part))
        self.quota.add_size(-len(data))
        return data

    def _widen(self, window: int) -> None:
        self.window = window
        self._requests.framing.widen(self)

    async def _wait_for_data(self) -> None:
        self._data_event = asyncio.Event()
        await self._data_event.wait()

    def _take_buffer(self) -> bytearray:
        data, self.buffer = self.buffer, bytearray()
        if data:
            self._requests.framing.acknowledge(self.id, len(data))
        return data

    # ------------------------------------------------------------------ for handlers: streams

    def start_long_poll(self) -> None:
        """Stop counting this call as in progress, because it may wait for a long time."""
        self.is_long_poll = True
        self.quota.end_call()

    def start_stream(self, content_type: str) -> None:
        """Start a streaming response, whose last chunk is the handler's result.

        The client may read arbitrarily slowly, so check `has_room` or call `drain` before sending.
        """
        self.is_stream = True
        if not self.quota.is_admitted:
            self.quota.add_size(_STREAM_SIZE)
        self.start_long_poll()
        if not self.is_closed:
            self._requests.framing.start_stream(self, content_type)

    def send(self, data: bytes) -> None:
        """Queue a chunk of the stream, or drop it if the stream has ended."""
        if not (self.is_closed or self.is_answered):
            self._count_unsent(len(data))
            self._requests.framing.send(self, data)
            self._requests.wake()

    @property
    def has_room(self) -> bool:
        """True if the client is keeping up, so the handler may send more."""
        return not (
            self._is_behind or self._unsent_size >= MAX_BURST or self._requests.is_congested
        )

    async def drain(self) -> None:
        """Wait until `has_room` is true."""
        while not (self.has_room or self.is_closed):
            self._requests.backlog.add(self)
            self._room_event = self._room_event or asyncio.Event()
            await self._room_event.wait()

    def spawn(self, coroutine: Coroutine[Any, Any, Any], on_done: Callable[[Any], None]) -> Job:
        """Run a coroutine concurrently with the handler, and cancel it when the handler ends.

        `on_done` is called with the coroutine's result or exception.
        """
        job = self._start_job(coroutine, partial(self._end_spawned_job, on_done))
        if self.is_answered:
            job.cancel()
        return job

    async def spawn_call(
        self, call: Callable[[], Coroutine[Any, Any, Any]], on_done: Callable[[Any], None]
    ) -> None:
        """Wait until the limits allow another call, then `spawn` it and count it until it ends."""

        def end_call(outcome: Any) -> None:
            self._requests.quota.end_call(0)
            on_done(outcome)

        await self._requests.quota.start_call(0)
        self.spawn(call(), end_call)

    def _end_spawned_job(self, on_done: Callable[[Any], None], job: Job, outcome: Any) -> None:
        self._end_job(job)
        on_done(outcome)

    # ------------------------------------------------------------------ for the connection

    def start(self, handler: Coroutine[Any, Any, HttpResponse], size: int) -> None:
        """Schedule the handler, and charge `size` bytes for the request."""
        self.quota.add_size(size)
        self._handler = self._start_job(handler, self._end_handler)

    def receive(self, data: bytes | bytearray, *, is_last: bool) -> None:
        """Buffer a chunk of the body, or discard it if the handler has ended."""
        self.is_complete = is_last
        if self.is_answered:
            self._requests.framing.acknowledge(self.id, len(data))
            return
        self.buffer += data
        self.quota.add_size(len(data))
        self.quota.add_waiting_size(len(data))
        self.wake_reader()

    def wake_reader(self) -> None:
        """Resume the handler if it is waiting for the body."""
        if self._data_event is not None:
            self._data_event.set()

    @property
    def is_transferring(self) -> bool:
        """True while the server is waiting for the client to send the body or read the response."""
        return self.is_answered or self._is_reading

    def update_unsent_size(self, size: int) -> None:
        """Record that a write left `size` bytes unsent, and wake `drain` if there is room."""
        self._unsent_size = size
        self._is_behind = size > SMALL_CALL
        if self.has_room:
            if not size:
                self._requests.backlog.discard(self)
            if self._room_event is not None:
                self._room_event.set()
                self._room_event = None

    def close(self) -> None:
        """Close the request, and cancel its handler if that is still running."""
        if self.is_closed:
            return
        self.is_closed = True
        requests = self._requests
        del requests.by_id[self.id]
        requests.backlog.discard(self)
        requests.unsent_size -= self._unsent_size
        if self._unsent_size == requests.largest_unsent_size:
            requests.largest_unsent_size = 0  # `update_backlog` recomputes it
        if not self.is_answered:
            self._handler.cancel()
        else:
            self.quota.add_size(-self.quota.size)

    def _start_job(
        self, coroutine: Coroutine[Any, Any, Any], on_done: Callable[[Job, Any], None]
    ) -> Job:
        job = Job(coroutine, self._requests.schedule, on_done)
        self._jobs.add(job)
        self._requests.job_count += 1
        self._requests.quota.server.job_count += 1
        return job

    def _end_job(self, job: Job) -> None:
        self._jobs.remove(job)
        self._requests.job_count -= 1
        self._requests.quota.server.job_count -= 1

    def _end_handler(self, job: Job, outcome: HttpResponse | BaseException) -> None:
        """Release the handler's resources and send its response."""
        self.quota.release()  # may evict the connection, and `close` then needs `_handler`
        self.is_answered = True
        del self._handler  # breaks a reference cycle, so the request is freed promptly
        self._end_job(job)
        for spawned_job in self._jobs:
            spawned_job.cancel()
        if self.buffer:
            self._take_buffer()
        if isinstance(outcome, BaseException):
            outcome = self._error_response(outcome)
        self.quota.add_size((0 if self.is_closed else _REQUEST_SIZE) - self.quota.size)
        if not self.is_closed:
            self._count_unsent(len(outcome.body))
            self._requests.framing.respond(self, outcome)

    def _error_response(self, error: BaseException) -> HttpResponse:
        if isinstance(error, HttpError):
            return error.response()
        if not (self.is_closed and isinstance(error, asyncio.CancelledError)):
            log.error("%s %s from %s failed", self.method, self.path, self.peer, exc_info=error)
        if self.is_stream and not self.is_closed:
            self._requests.framing.abort(self)
        return text_response(500, "internal error; see the node's log")

    def _count_unsent(self, size: int) -> None:
        """Charge `size` bytes of output. Anything queued without this would escape the quota."""
        requests = self._requests
        self._unsent_size += size
        requests.unsent_size += size
        requests.largest_unsent_size = max(requests.largest_unsent_size, self._unsent_size)
        requests.backlog.add(self)
