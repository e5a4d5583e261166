"""HTTP/1.1 (RFC 9112): sequential requests on a persistent connection."""

from collections import deque

import h11

from kvstore.kvd.api.http.messages import (
    INPUT_STEP,
    MAX_HEAD,
    MAX_HEADERS,
    OUTPUT_STEP,
    HttpError,
    HttpResponse,
    parse_headers,
    split_output,
)
from kvstore.kvd.api.http.requests import HttpRequest, OpenRequests


class Http1:
    """The `Framing` of HTTP/1.1."""

    def __init__(self, requests: OpenRequests) -> None:
        self.is_finished = False
        self._requests = requests
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD)
        self._request: HttpRequest | None = None
        self._output: deque[bytes] = deque()
        self._output_size = 0
        self._is_last_request = False
        """True if no request may follow the current one."""
        self._is_head = False
        """True if the current request is a HEAD, whose response has no body even for an error."""

    # ------------------------------------------------------------------ requests

    def parse(self, data: bytearray) -> bool:
        request = self._request
        if self.is_finished or not (request is None or self._may_continue(request, data)):
            return False
        try:
            if not self._parse_event(data):
                return False
            # Parse a small body right away, so that the handler doesn't have to suspend for it.
            for _ in "body", "end":
                if self._http.their_state is h11.SEND_BODY:
                    self._parse_event(data)
        except h11.RemoteProtocolError as error:
            error.__traceback__ = None  # one of h11's frames refers to the error, in a cycle
            self._reject(HttpError(error.error_status_hint, str(error)))
        except HttpError as error:
            self._reject(error)
        return True

    def _may_continue(self, request: HttpRequest, data: bytearray) -> bool:
        """Return whether the input can be parsed while `request` is open."""
        if request.is_complete and request.is_long_poll and data:
            data.clear()  # keep reading, or a disconnect would go unnoticed
            self._is_last_request = True
        return _needs_body(request)

    def _parse_event(self, data: bytearray) -> bool:
        """Handle the next h11 event. Return False if more data is needed."""
        event = self._http.next_event()
        if event is h11.NEED_DATA:
            if not data:
                return False
            self._http.receive_data(bytes(data[:INPUT_STEP]))
            del data[:INPUT_STEP]
            event = self._http.next_event()
        if isinstance(event, h11.Request):
            self._open(event)
        elif isinstance(event, h11.Data) and self._request is not None:
            self._request.receive(event.data, is_last=False)
        elif isinstance(event, h11.EndOfMessage) and self._request is not None:
            self._request.receive(b"", is_last=True)
        return True

    def _open(self, head: h11.Request) -> None:
        self._is_head = head.method == b"HEAD"
        if not head.http_version.startswith(b"1."):
            raise HttpError(505, "use HTTP/1.1; HTTP/2 needs the package ngh2 on the node")
        if head.method == b"CONNECT":  # a 200 response would open a tunnel
            raise HttpError(501, "CONNECT: this server is not a proxy")
        if len(head.headers) > MAX_HEADERS:
            raise HttpError(431, f"there are too many headers; at most {MAX_HEADERS} are allowed")
        headers, size = parse_headers(head.headers)
        if {"content-length", "transfer-encoding"} <= headers.keys():
            # A proxy could disagree with this server about the end of the request (RFC 9112 §6.1).
            raise HttpError(400, "send either Content-Length or Transfer-Encoding")
        method, target = head.method.decode(), head.target.decode("latin-1")
        self._request = self._requests.open(0, method, target, headers, size + len(target))

    def _reject(self, error: HttpError) -> None:
        """Respond to a malformed or unsupported request, and close the connection."""
        self._is_last_request = self.is_finished = True
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            self._send_response(error.response())
        self._requests.close_all()

    def end_input(self) -> None:
        request = self._request
        if request is None:
            self.is_finished = True
        elif request.is_long_poll:
            self.abort(request)
        elif request.is_transferring and not request.is_answered and _needs_body(request):
            self.abort(request)  # the rest of its body will never come

    def acknowledge(self, request_id: int, size: int) -> None:
        """Do nothing, because `parse` resumes as soon as the request's buffer has room."""

    def widen(self, request: HttpRequest) -> None:
        """Do nothing, because `parse` reads `request.window` directly."""

    # ------------------------------------------------------------------ responses

    def start_stream(self, request: HttpRequest, content_type: str) -> None:
        self._is_last_request = True
        headers = {"X-Accel-Buffering": "no"}  # stops nginx from buffering the stream
        self._send_head(HttpResponse(content_type, b"", headers=headers), is_stream=True)

    def send(self, request: HttpRequest, data: bytes) -> None:
        self._send_event(h11.Data(data=data))  # some clients expect one message per chunk

    def respond(self, request: HttpRequest, response: HttpResponse) -> None:
        self._is_last_request |= not request.is_complete
        if request.is_stream:
            if response.body:
                self.send(request, response.body)
            self._send_event(h11.EndOfMessage())
        else:
            self._send_response(response)

    def _send_response(self, response: HttpResponse) -> None:
        self._send_head(response, is_stream=False)
        if not self._is_head:
            self._send_event(h11.Data(data=response.body))
        self._send_event(h11.EndOfMessage())

    def _send_head(self, response: HttpResponse, *, is_stream: bool) -> None:
        fields = response.fields(is_stream=is_stream)
        if self._is_last_request:
            fields.append((b"connection", b"close"))
        # Some clients expect title case, although header names are case-insensitive.
        headers = [(name.title(), value) for name, value in fields]
        self._send_event(h11.Response(status_code=response.status, headers=headers))

    def _send_event(self, event: h11.Event) -> None:
        for data in self._http.send_with_data_passthrough(event) or ():
            self._output += split_output(data)
            self._output_size += len(data)

    def output(self) -> bytes:
        http, request = self._http, self._request
        if request and request.is_transferring and http.they_are_waiting_for_100_continue:
            self._send_event(h11.InformationalResponse(status_code=100, headers=[]))
        parts, room = [], OUTPUT_STEP
        while self._output and room:
            part = self._output.popleft()
            if len(part) > room:
                self._output.appendleft(part[room:])
                part = part[:room]
            parts.append(part)
            room -= len(part)
        self._output_size -= OUTPUT_STEP - room
        if request is not None and request.is_answered and not self._output:
            self._finish(request)
        return b"".join(parts)

    def _finish(self, request: HttpRequest) -> None:
        """Close an answered request, and prepare for the next one if the connection is reusable."""
        request.close()
        self._request, self._is_head = None, False
        if self._is_last_request or not (
            self._http.our_state is self._http.their_state is h11.DONE
        ):
            self.is_finished = True
        else:
            self._http.start_next_cycle()
            self._requests.wake()

    def unsent_size(self, request: HttpRequest) -> int:
        return self._output_size

    def abort(self, request: HttpRequest) -> None:
        self._output.clear()
        self.is_finished = True
        request.close()

    def stop(self, refused_paths: frozenset[str]) -> None:
        self._is_last_request = True
        self.is_finished |= self._request is None

    def close(self) -> None:
        self._output.clear()
        self._requests.close_all()


def _needs_body(request: HttpRequest) -> bool:
    """Return whether more of the body is expected and the buffer has room for it."""
    return not request.is_complete and len(request.buffer) < request.window
