"""Requests, from their headers to the last byte of their response.

Two things end a request, and either may come first. Its handler ends when it returns the response,
or after it has been cancelled. The request is closed when the response has been sent, or the client
has left.
"""

from __future__ import annotations

import asyncio
from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from kvstore.api.http.jobs import Job
from kvstore.api.http.messages import (
    WINDOW,
    HttpError,
    HttpResponse,
    text_response,
)
from rpcgen_py import rate_limited_logger
from rpcgen_py.lowlevel import SMALL_CALL

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine

    from kvstore.api.http.quotas import ConnectionQuota
    from rpcgen_py import Peer

log = rate_limited_logger(__name__)

MAX_BACKLOG: Final = 8 << 20
"""Unsent bytes at which a connection's handlers wait, so that they build no more responses.

The largest response does not count. So one stream that the client does not read blocks no other.
"""

MAX_BURST: Final = 1 << 20
"""Bytes that a stream may queue between two writes."""

_REQUEST_SIZE: Final = 4096
"""Bytes that are charged for the objects of each request."""

_FREE_HEADERS: Final = 16
_HEADER_SIZE: Final = 160
"""Bytes that are charged for the objects of each header beyond the usual number."""

_STREAM_SIZE: Final = 8192
"""Bytes that are charged for the jobs of a stream that `admit` has not been called for.

Admitted streams are free, because a client may have one for each watch of the node.
"""

Handler: TypeAlias = "Callable[[HttpRequest], Coroutine[Any, Any, HttpResponse]]"


class Framing(Protocol):
    """A version of HTTP, which converts between the bytes and the requests of one connection."""

    is_finished: bool
    """True if the connection should be closed once `output` has returned everything."""

    def parse(self, data: bytearray) -> bool:
        """Parse and remove a small part of `data`. Return False if it cannot continue yet."""

    def end_input(self) -> None:
        """Finish after everything has been parsed, unless the client may expect a response."""

    def output(self) -> bytes:
        """Return the next bytes to send. Fewer than `OUTPUT_STEP` means that nothing is left."""

    def stop(self, refused_paths: frozenset[str]) -> None:
        """Finish after the open requests. Reject new ones for `refused_paths` at once."""

    def acknowledge(self, request: HttpRequest, size: int) -> None:
        """Let the client send `size` more bytes, to replace those that were read or discarded."""

    def widen(self, request: HttpRequest) -> None:
        """Let the client send `request.window` bytes."""

    def start_stream(self, request: HttpRequest, content_type: str) -> None:
        """Send the headers of a response whose body comes in parts."""

    def send(self, request: HttpRequest, data: bytes) -> None:
        """Send a part of a stream."""

    def respond(self, request: HttpRequest, response: HttpResponse) -> None:
        """Send a response, or the end of a stream, and close the request afterwards."""

    def unsent_size(self, request: HttpRequest) -> int:
        """Return the bytes of a response that `output` has not returned yet."""

    def abort(self, request: HttpRequest) -> None:
        """Close a request without the rest of its response."""

    def close(self) -> None:
        """Close all requests, and free the output now instead of at the next garbage collection."""


class OpenRequests:
    """The requests of one connection, their jobs and their memory.

    `wake` asks for a turn of the connection, in which it runs `jobs` and sends the output.
    """

    framing: Framing

    def __init__(
        self,
        handler: Handler,
        peer: Peer,
        local_port: int,
        quota: ConnectionQuota,
        wake: Callable[[], None],
    ) -> None:
        self.handler = handler
        self.peer = peer
        self.local_port = local_port
        self.quota = quota
        self.wake = wake
        self.by_id: dict[int, HttpRequest] = {}
        self.jobs: deque[Job] = deque()
        """The jobs that can continue."""
        self.is_writing_paused = False
        self.was_used = False
        """Set by each new request."""
        self.request_size = self.unsent_size = 0
        self.waiting_size = 0
        """The bytes of bodies that have arrived, but whose calls have not started."""
        self.initial_window = WINDOW
        """Bytes of each body that the client may send without being asked."""
        self.backlog: set[HttpRequest] = set()
        """The requests that have unsent bytes, or wait for room."""
        self.largest_unsent_size = 0

    def open(
        self, request_id: int, method: str, target: str, headers: dict[str, str], size: int
    ) -> HttpRequest:
        """Start to handle a request whose headers have `size` bytes."""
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
        """Change `initial_window`, and let the handlers that read ask for more if they need it."""
        self.initial_window = size
        for request in self.by_id.values():
            request.wake_reader()

    def schedule(self, job: Job) -> None:
        """Run the next step of a job in a turn."""
        self.jobs.append(job)
        self.wake()

    @property
    def is_congested(self) -> bool:
        """True if the jobs have to wait until the client has read more."""
        return self.is_writing_paused or self.unsent_size - self.largest_unsent_size >= MAX_BACKLOG

    def update_backlog(self) -> None:
        """Look up how much of each response is left after a write, and resume the streams."""
        sizes = [(request, self.framing.unsent_size(request)) for request in self.backlog]
        self.unsent_size = sum(size for _, size in sizes)
        self.largest_unsent_size = max((size for _, size in sizes), default=0)
        for request, size in sizes:
            request.update_unsent_size(size)


class HttpRequest:
    """A request. Header names are lowercase, and `local_port` is the server's port.

    Its handler runs as a `Job`, which is cancelled if the client leaves.
    """

    # Most requests keep these defaults, and creating a request is faster without setting them.
    window = WINDOW
    """Bytes of the body that may be buffered."""
    is_complete = False
    """True if the whole body has arrived."""
    is_long_poll = False
    """True if the handler waits for an event, and should end as soon as the client has left."""
    is_stream = False
    """True if the response comes in parts."""
    is_answered = False
    """True if the handler has ended."""
    is_closed = False
    _is_reading = _is_admitted = _is_behind = False
    _has_wide_window = _has_large_body = _is_large = False
    _size = _waiting_size = _call_size = _reserved_size = _unsent_size = 0
    _data_event: asyncio.Event | None = None
    _room_event: asyncio.Event | None = None
    _handler: Job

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
        """The part of the body that has arrived, and has not been read."""
        self._requests = requests
        self._jobs: set[Job] = set()

    @property
    def local_port(self) -> int:
        """The server's port."""
        return self._requests.local_port

    # ------------------------------------------------------------------ for handlers: the body

    async def read(self, max_size: int) -> bytearray:
        """Return the whole body. Raises `HttpError` if it has more than `max_size` bytes."""
        while not self.is_complete and len(self.buffer) <= max_size:
            self._is_reading = True
            quota, size = self._requests.quota, len(self.buffer)
            if size > WINDOW // 2 and not self._has_large_body:
                await quota.large_bodies.acquire()
                self._has_large_body = True
                self._widen(max_size + WINDOW)
            elif size >= self._requests.initial_window and self.window == WINDOW:
                await quota.wide_windows.acquire()
                self._has_wide_window = True
                self._widen(2 * WINDOW)  # half of it is lost if the initial window shrinks later
            else:
                await self._wait_for_data()
        self._is_reading = False
        if len(self.buffer) > max_size:
            raise HttpError(413, f"the body is too long; at most {max_size} bytes are allowed")
        return self._take_buffer()

    async def read_exactly(self, size: int) -> bytearray:
        """Return the next `size` bytes of the body, or less at its end. There is no timeout."""
        data = bytearray()
        while len(data) < size and (self.buffer or not self.is_complete):
            if not self.buffer:
                await self._wait_for_data()
            part = self.buffer[: size - len(data)]
            del self.buffer[: len(part)]
            data += part
            self._add_waiting_size(-len(part))
            self._requests.framing.acknowledge(self, len(part))  # the window may be below `size`
        self._add_size(-len(data))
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
            self._requests.framing.acknowledge(self, len(data))
        return data

    # ------------------------------------------------------------------ for handlers: quotas

    def admit(self) -> None:
        """Mark the client as authorized, so that unauthorized ones cannot evict its connection."""
        self._is_admitted = True
        self._requests.quota.count_admitted(1)

    async def start_call(self) -> None:
        """Wait until the server has room for this call. It counts until the handler ends."""
        quota, size = self._requests.quota, self._size
        if not quota.try_start_call(size):
            await quota.wait_to_start_call(size)
        self._call_size = size
        self._stop_waiting()

    def _stop_waiting(self) -> None:
        self._add_waiting_size(-self._waiting_size)
        if self._has_wide_window:
            self._has_wide_window = False
            self._requests.quota.wide_windows.release()

    async def spawn_call(
        self, call: Callable[[], Coroutine[Any, Any, Any]], on_done: Callable[[Any], None]
    ) -> None:
        """Wait for room as `start_call` does, and then `spawn` one of the calls of a stream."""
        quota = self._requests.quota

        def end_call(outcome: Any) -> None:
            quota.end_call(0)
            on_done(outcome)

        if not quota.try_start_call(0):
            await quota.wait_to_start_call(0)
        self.spawn(call(), end_call)

    def start_long_poll(self) -> None:
        """Stop counting this call as in progress, because it may wait for a long time."""
        self.is_long_poll = True
        self._end_call()

    def _end_call(self) -> None:
        if self._has_large_body:
            self._has_large_body = False
            self._requests.quota.large_bodies.release()
        if self._call_size:
            self._requests.quota.end_call(self._call_size)
            self._call_size = 0

    async def reserve(self, size: int) -> None:
        """Wait until the handler may build `size` more bytes of its response, and charge them."""
        total_size = self._reserved_size + size
        if total_size > SMALL_CALL:
            await self._become_large()
            queue = self._requests.quota.server.memory_queue
            await queue.wait(self, size, partial(self.hold, total_size))
        else:
            self.hold(total_size)

    def hold(self, size: int) -> None:
        """Set the bytes that the handler holds for its response, without waiting for room."""
        if self.is_answered:
            return
        difference, self._reserved_size = size - self._reserved_size, size
        self._requests.quota.reserve(difference)
        if self._is_large and not size:
            self._is_large = False
            self._requests.quota.large_responses.release()
            self._requests.quota.server.memory_queue.release(self)

    async def _become_large(self) -> None:
        if not self._is_large:
            await self._requests.quota.large_responses.acquire()
            self._is_large = True

    def _add_size(self, size: int) -> None:
        self._size += size
        self._requests.request_size += size

    def _add_waiting_size(self, size: int) -> None:
        self._waiting_size += size
        self._requests.waiting_size += size

    # ------------------------------------------------------------------ for handlers: streams

    def start_stream(self, content_type: str) -> None:
        """Begin a response that comes in parts. The handler's result is the last part.

        A client may read a stream as slowly as it likes, so respect `has_room`.
        """
        self.is_stream = True
        if not self._is_admitted:
            self._add_size(_STREAM_SIZE)
        self.start_long_poll()
        if not self.is_closed:
            self._requests.framing.start_stream(self, content_type)

    def send(self, data: bytes) -> None:
        """Queue a part of the stream, unless that has ended."""
        if not (self.is_closed or self.is_answered):
            self._count_unsent(len(data))
            self._requests.framing.send(self, data)
            self._requests.wake()

    @property
    def has_room(self) -> bool:
        """True if the client has read enough of the responses for more to be sent."""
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

        `on_done` gets its result or its exception.
        """
        job = self._start_job(coroutine, partial(self._end_spawned_job, on_done))
        if self.is_answered:
            job.cancel()
        return job

    def _end_spawned_job(self, on_done: Callable[[Any], None], job: Job, outcome: Any) -> None:
        self._end_job(job)
        on_done(outcome)

    # ------------------------------------------------------------------ for the connection

    def start(self, handler: Coroutine[Any, Any, HttpResponse], size: int) -> None:
        """Run the handler, and charge `size` bytes."""
        self._add_size(size)
        self._handler = self._start_job(handler, self._end_handler)

    def receive(self, data: bytes | bytearray, *, is_last: bool) -> None:
        """Add a part of the body."""
        self.is_complete = is_last
        if self.is_answered:
            self._requests.framing.acknowledge(self, len(data))
            return
        self.buffer += data
        self._add_size(len(data))
        self._add_waiting_size(len(data))
        self.wake_reader()

    def wake_reader(self) -> None:
        """Resume the handler if it waits for the body."""
        if self._data_event is not None:
            self._data_event.set()

    @property
    def is_transferring(self) -> bool:
        """True while the client has to send the body, or to read the end of the response."""
        return self.is_answered or self._is_reading

    def update_unsent_size(self, size: int) -> None:
        """Note that `size` bytes of the response are left after a write."""
        self._unsent_size = size
        self._is_behind = size > SMALL_CALL
        if self.has_room:
            if not size:
                self._requests.backlog.discard(self)
            if self._room_event is not None:
                self._room_event.set()
                self._room_event = None

    def close(self) -> None:
        """End the request: its response has been sent, or can no longer be sent."""
        if self.is_closed:
            return
        self.is_closed = True
        requests = self._requests
        del requests.by_id[self.id]
        requests.backlog.discard(self)
        requests.unsent_size -= self._unsent_size
        if self._unsent_size == requests.largest_unsent_size:
            requests.largest_unsent_size = 0  # `update_backlog` follows
        if not self.is_answered:
            self._handler.cancel()
        else:
            self._add_size(-self._size)

    def _start_job(
        self, coroutine: Coroutine[Any, Any, Any], on_done: Callable[[Job, Any], None]
    ) -> Job:
        job = Job(coroutine, self._requests.schedule, on_done)
        self._jobs.add(job)
        self._requests.quota.server.job_count += 1
        return job

    def _end_job(self, job: Job) -> None:
        self._jobs.remove(job)
        self._requests.quota.server.job_count -= 1

    def _end_handler(self, job: Job, outcome: HttpResponse | BaseException) -> None:
        """Release what the handler has held, and send its response."""
        requests = self._requests
        if self._reserved_size or self._is_large:
            self.hold(0)
        self.is_answered = True
        del self._handler  # or else only the garbage collector could free the request
        self._end_job(job)
        for spawned_job in self._jobs:
            spawned_job.cancel()
        if self.buffer:
            self._take_buffer()
        if self._waiting_size:
            self._stop_waiting()
        self._end_call()
        if self._is_admitted:
            requests.quota.count_admitted(-1)
        if isinstance(outcome, BaseException):
            outcome = self._error_response(outcome)
        self._add_size((0 if self.is_closed else _REQUEST_SIZE) - self._size)
        if not self.is_closed:
            self._count_unsent(len(outcome.body))
            requests.framing.respond(self, outcome)

    def _error_response(self, error: BaseException) -> HttpResponse:
        if isinstance(error, HttpError):
            return text_response(error.status, str(error))
        if not (self.is_closed and isinstance(error, asyncio.CancelledError)):
            log.error("%s %s from %s failed", self.method, self.path, self.peer, exc_info=error)
        if self.is_stream and not self.is_closed:
            self._requests.framing.abort(self)
        return text_response(500, "internal error; see the node's log")

    def _count_unsent(self, size: int) -> None:
        """Charge bytes of the response. Each response passes through here."""
        requests = self._requests
        self._unsent_size += size
        requests.unsent_size += size
        requests.largest_unsent_size = max(requests.largest_unsent_size, self._unsent_size)
        requests.backlog.add(self)
