"""HTTP/2 (RFC 9113): concurrent requests on one connection.

Only this module imports `ngh2`, the binding for libnghttp2, which handles framing and flow control
and closes connections that flood the server with useless frames.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import ngh2
from ngh2 import ErrorCode, NGH2Error

from kvstore.kvd.api.http.messages import (
    INPUT_STEP,
    MAX_HEADERS,
    OUTPUT_STEP,
    SMALL_WINDOW,
    WINDOW,
    HttpError,
    HttpResponse,
    parse_headers,
    split_output,
)
from kvstore.kvd.api.http.requests import HttpRequest, OpenRequests
from rpcgen_py import rate_limited_logger

log = rate_limited_logger(__name__)

MAX_STREAMS: Final = 25_000
"""Maximum number of concurrent streams. Some clients open one for every watch and lease.

A client blocks silently at this limit, so it is set above the node's limit on watches.
"""

_CONFIGURATION: Final = ngh2.Configuration(
    auto_window_update=False,
    # Burst size and rate per second. A client may legitimately cancel all its streams at once.
    stream_reset_rate_limit=(2 * MAX_STREAMS, 1000),
    max_inbound_header_count=MAX_HEADERS,
)

_CONNECTION_WINDOW: Final = (1 << 31) - 1
"""The maximum that HTTP/2 allows, so that streams with unread bodies can't block the others."""

WAITING_DIVISOR: Final = 16
"""A connection's queued bodies may use the free request memory divided by this number."""

_STATUS_OK: Final = (b":status", b"200")


class Http2:
    """The `Framing` of HTTP/2.

    The SETTINGS frame is held back until `is_ready()` is true or a request arrives. gRPC clients
    wait for that frame and use other servers meanwhile, whereas clients such as health checks send
    their request right away.
    """

    def __init__(self, requests: OpenRequests, is_ready: Callable[[], bool]) -> None:
        self.is_finished = False
        self._requests = requests
        self._is_ready = is_ready
        self._http = ngh2.Connection(ngh2.Role.SERVER, _CONFIGURATION)
        self._http.initiate_connection({ngh2.Setting.MAX_CONCURRENT_STREAMS: MAX_STREAMS})
        self._http.set_local_window_size(_CONNECTION_WINDOW)
        self._last_stream_id = 0
        """The last stream accepted. GOAWAY tells the client that later ones are safe to retry."""
        self._refused_paths: frozenset[str] | None = None
        """The paths to refuse during shutdown, or None before `stop` is called."""
        self._early_responses: list[HttpRequest] = []
        """Requests that were answered before their whole body had arrived."""
        self._unacknowledged_settings = 1

    # ------------------------------------------------------------------ requests

    def parse(self, data: bytearray) -> bool:
        if not data or self.is_finished:
            return False
        try:
            self._http.receive_data(data[:INPUT_STEP])
        except NGH2Error as error:
            self._fail(error)
            return False
        del data[:INPUT_STEP]
        self._handle_events()
        return True

    def _handle_events(self) -> None:
        requests = self._requests.by_id
        for event in self._http.events():
            if type(event) is ngh2.RequestReceived:
                self._open(event)
            elif type(event) is ngh2.DataReceived:
                if request := requests.get(event.stream_id):
                    request.receive(event.data, is_last=event.end_stream)
                else:
                    self.acknowledge(event.stream_id, len(event.data))
            elif type(event) is ngh2.StreamClosed and event.stream_id in requests:
                requests[event.stream_id].close()
            elif type(event) is ngh2.TrailersReceived and event.stream_id in requests:
                requests[event.stream_id].receive(b"", is_last=True)
            elif type(event) is ngh2.PingReceived:
                self._requests.was_used = True  # a keepalive resets the idle timeout
            elif type(event) is ngh2.SettingsAcknowledged:
                self._unacknowledged_settings -= 1
            elif type(event) is ngh2.ConnectionClosed:
                self._finish()

    def _open(self, event: ngh2.RequestReceived) -> None:
        stream_id = event.stream_id
        if self._refused_paths is not None:
            # Other new requests are rejected by the GOAWAY. After REFUSED_STREAM, a gRPC client
            # would retry only once, possibly on this same connection.
            if dict(event.headers).get(b":path", b"").decode("latin-1") in self._refused_paths:
                self._http.reset_stream(stream_id, ErrorCode.REFUSED_STREAM)
            return
        self._last_stream_id = stream_id
        try:
            headers, size = parse_headers(event.headers)
        except HttpError as error:
            request = self._requests.reject(stream_id, error.response())
        else:
            headers.setdefault("host", headers.get(":authority", ""))
            method, target = headers[":method"], headers.get(":path", "")
            request = self._requests.open(stream_id, method, target, headers, size)
        request.is_complete = event.end_stream

    def end_input(self) -> None:
        self._finish()

    def acknowledge(self, request_id: int, size: int) -> None:
        if size and not self.is_finished:
            self._http.acknowledge_received_data(size, request_id)

    def widen(self, request: HttpRequest) -> None:
        self._http.set_local_window_size(request.window, stream_id=request.id)

    def _adjust_windows(self) -> None:
        """Shrink all stream windows while too many bodies are queued, and restore them afterwards.

        This holds back all bodies except the few whose windows are widened. Shrinking the
        connection's window instead could deadlock, because partial bodies might fill it.
        """
        requests = self._requests
        max_size = requests.quota.server.request_memory.free_size // WAITING_DIVISOR
        if requests.initial_window == SMALL_WINDOW:
            max_size //= 2
        window = SMALL_WINDOW if requests.quota.waiting_size > max_size else WINDOW
        # One change at a time, as libnghttp2 stores each until the client acknowledges it.
        if window != requests.initial_window and not (
            self._unacknowledged_settings or self.is_finished
        ):
            self._unacknowledged_settings += 1
            self._http.update_settings({ngh2.Setting.INITIAL_WINDOW_SIZE: window})
            requests.set_initial_window(window)

    # ------------------------------------------------------------------ responses

    def start_stream(self, request: HttpRequest, content_type: str) -> None:
        fields = HttpResponse(content_type, b"").fields(is_stream=True)
        self._http.send_response(request.id, [_STATUS_OK, *fields])

    def send(self, request: HttpRequest, data: bytes) -> None:
        for piece in split_output(data):
            self._http.send_data(request.id, piece)

    def respond(self, request: HttpRequest, response: HttpResponse) -> None:
        http, stream_id = self._http, request.id
        body, trailers = b"" if request.method == "HEAD" else response.body, response.trailers
        if not request.is_complete:
            self._early_responses.append(request)
        if not request.is_stream:
            if trailers:  # gRPC has no use for other headers, and a length would confuse proxies
                fields = [_STATUS_OK, (b"content-type", response.content_type.encode())]
            else:
                fields = [(b":status", b"%d" % response.status), *response.fields()]
            if not body:  # gRPC calls this "Trailers-Only"
                http.send_response(stream_id, [*fields, *trailers], end_stream=True)
                return
            http.send_response(stream_id, fields)
        if body:
            self.send(request, body)
        if trailers:
            http.send_trailers(stream_id, trailers)
        else:
            http.end_stream(stream_id)

    def output(self) -> bytes:
        if not (self._last_stream_id or self._is_ready()):
            self.is_finished |= self._refused_paths is not None
            return b""
        self._adjust_windows()
        data = self._take_output(OUTPUT_STEP)
        if len(data) < OUTPUT_STEP and (self._early_responses or self._refused_paths is not None):
            self._end_streams()
            data += self._take_output(OUTPUT_STEP - len(data))
        return data

    def _take_output(self, max_size: int) -> bytes:
        try:
            data = self._http.data_to_send(max_size)
        except NGH2Error as error:
            self._fail(error)
            return b""
        self._handle_events()
        return data

    def _end_streams(self) -> None:
        """Queue the frames that must come after the responses."""
        requests, self._early_responses = self._early_responses, []
        for request in requests:
            if request.is_closed:
                continue
            if self.unsent_size(request):
                self._early_responses.append(request)
            else:  # the client need not send the rest (RFC 9113 §8.1)
                self._http.reset_stream(request.id, ErrorCode.NO_ERROR)
        if self._refused_paths is not None and not (self._requests.by_id or self.is_finished):
            self._http.terminate_connection(last_stream_id=self._last_stream_id)

    def unsent_size(self, request: HttpRequest) -> int:
        return self._http.queued_body_size(request.id)

    def abort(self, request: HttpRequest) -> None:
        request.close()
        with suppress(NGH2Error):
            self._http.reset_stream(request.id, ErrorCode.CANCEL)

    def stop(self, refused_paths: frozenset[str]) -> None:
        self._refused_paths = refused_paths

    def close(self) -> None:
        self._finish()
        del self._http

    def _fail(self, error: NGH2Error) -> None:
        if not self.is_finished:
            log.info("%s: %s", self._requests.peer, error)
            self._finish()

    def _finish(self) -> None:
        self.is_finished = True
        self._requests.close_all()
