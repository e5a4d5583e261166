"""Responses, header parsing and size limits, shared by HTTP/1.1 and HTTP/2."""

from collections.abc import Mapping, Sequence
from itertools import chain
from typing import Final, NamedTuple

from _sunrpc_stdlib.pickling import PicklableError

MAX_HEAD: Final = 16 << 10
"""Maximum size in bytes of a request's headers."""

MAX_HEADERS: Final = 128
"""Maximum number of headers in a request, since each costs far more memory than its length."""

MAX_BODY: Final = 6 << 20
"""Maximum size of a request body in bytes: the longest request of `kv.x` in base64."""

WINDOW: Final = 65_535
"""Bytes of a body that a client may send before the handler reads them: HTTP/2's default."""

SMALL_WINDOW: Final = 256
"""The window while many bodies are queued, which saves memory but still fits a small call."""

INPUT_STEP: Final = 4096
"""Bytes to parse between two checks of the time slice: up to 200 small requests."""

OUTPUT_STEP: Final = 256 << 10
"""Maximum number of bytes in one write."""

PLAIN_TEXT: Final = "text/plain; charset=utf-8"

_COMMON_HEADERS: Final = ((b"cache-control", b"no-store"), (b"x-content-type-options", b"nosniff"))

Fields = tuple[tuple[bytes, bytes], ...]
"""The names and values of headers or trailers. The names are lowercase."""


class HttpError(PicklableError):
    """An error that rejects a request with an HTTP status and a one-line message."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status

    def response(self) -> HttpResponse:
        """Return the response that reports this error."""
        return text_response(self.status, str(self))


class HttpResponse(NamedTuple):
    """A response. `headers` does not include Content-Type and Content-Length.

    Only HTTP/2 sends `trailers`.
    """

    content_type: str
    body: bytes
    headers: Mapping[str, str] = {}
    status: int = 200
    trailers: Fields = ()

    def fields(self, *, is_stream: bool = False) -> list[tuple[bytes, bytes]]:
        """Return the encoded headers, including Content-Length unless the response is a stream."""
        fields = [(b"content-type", self.content_type.encode()), *_COMMON_HEADERS]
        fields += ((name.lower().encode(), value.encode()) for name, value in self.headers.items())
        if not is_stream:
            fields.append((b"content-length", b"%d" % len(self.body)))
        return fields


def text_response(status: int, text: str) -> HttpResponse:
    """Return a response with one line of text."""
    return HttpResponse(PLAIN_TEXT, f"{text}\n".encode(), status=status)


def split_output(data: bytes) -> Sequence[bytes]:
    """Split data into chunks, so that memory is freed as they are sent, as the quota assumes."""
    if len(data) <= OUTPUT_STEP:
        return (data,)
    return [data[start : start + OUTPUT_STEP] for start in range(0, len(data), OUTPUT_STEP)]


def parse_headers(fields: Sequence[tuple[bytes, bytes]]) -> tuple[dict[str, str], int]:
    """Return the headers as a dict, and their size. Raises `HttpError` if they are too long."""
    text = b"\n".join(chain.from_iterable(fields))  # both parsers reject this byte in a header
    if len(text) > MAX_HEAD:
        raise HttpError(431, f"the headers are too long; at most {MAX_HEAD} bytes are allowed")
    words = text.decode("latin-1").split("\n")
    headers = dict(zip(words[::2], words[1::2], strict=False))
    if len(headers) < len(fields):
        headers = {}
        for name, value in zip(words[::2], words[1::2], strict=True):
            headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers, len(text)
