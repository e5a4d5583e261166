"""etcd's API over gRPC, for `etcdctl` and most libraries: framed messages over HTTP/2."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from typing import Any, Final
from urllib.parse import quote

from google.protobuf.message import DecodeError

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.callers import ApiAccess
from kvstore.kvd.api.etcd_compat.calls import CALLS
from kvstore.kvd.api.etcd_compat.refusals import refusal_for
from kvstore.kvd.api.etcd_compat.streams import ResponseStream
from kvstore.kvd.api.etcd_compat.translation import ApiError, GrpcCode, too_many_operations_error
from kvstore.kvd.api.http.messages import WINDOW, HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest

CONTENT_TYPE: Final = "application/grpc"

_PREFIX_SIZE: Final = 5
"""Bytes before each message: a flag for compression, and the message's length."""

_MAX_MESSAGE: Final = WINDOW // 2
"""Maximum size in bytes of a message in a stream. The longest ones name two keys."""

_MAX_TXN_FIELDS: Final = 4096
"""Maximum number of comparisons and operations that are parsed. A valid transaction has fewer."""

_MAX_PUSHED: Final = 1 << 14
"""Bytes that a stream may collect. No quota counts them until they reach the connection."""

_STATUS_OK: Final = ((b"grpc-status", b"0"),)

_CALLS_BY_PATH: Final = {
    name if name.startswith("/") else f"/etcdserverpb.{name}": call for name, call in CALLS.items()
}

STREAM_PATHS: Final = frozenset(path for path, call in _CALLS_BY_PATH.items() if call.stream_type)
"""The HTTP paths of the calls that return a stream."""


async def handle_request(access: ApiAccess, request: HttpRequest) -> HttpResponse:
    """Return the response to a call, or the end of its stream."""
    call = _CALLS_BY_PATH.get(request.path)
    if call is None:
        unknown = ApiError(GrpcCode.UNIMPLEMENTED, f"kvd: unknown method {request.path[:200]}")
        return error_response(refusal_for(request.path.removeprefix("/etcdserverpb.")) or unknown)
    try:
        # Python's `etcd3` sends each token twice.
        context = call.admit(access, request, request.headers.get("token", "").partition(",")[0])
        context.check_leader()
        if call.stream_type is not None:
            request.start_stream(CONTENT_TYPE)
            requests = _requests(request, call.request_type)
            await context.run_stream(call.handler(requests, _GrpcStream(request), context))
            return HttpResponse(CONTENT_TYPE, b"", trailers=_STATUS_OK)
        body = await call.read(request)
        context.size = len(body)
        response = await call.handler(_unpack(call.request_type, body), context)
        return HttpResponse(CONTENT_TYPE, _frame(response.SerializeToString()), trailers=_STATUS_OK)
    except ApiError as error:
        return error_response(error)


def error_response(error: ApiError) -> HttpResponse:
    """Return the response to a call that has failed."""
    message = quote(str(error), safe=" :,;/()").encode()
    trailers = (b"grpc-status", b"%d" % error.code), (b"grpc-message", message)
    return HttpResponse(CONTENT_TYPE, b"", trailers=trailers)


def _frame(packed: bytes) -> bytes:
    return len(packed).to_bytes(_PREFIX_SIZE) + packed  # the flag is 0


def _unpack(message_type: type[Any], frame: bytearray) -> Any:
    """Return the message in a frame, and empty the frame. Raises `ApiError` if it is invalid."""
    if len(frame) != _PREFIX_SIZE + int.from_bytes(frame[:_PREFIX_SIZE]):
        raise ApiError(GrpcCode.UNIMPLEMENTED, "expected exactly one uncompressed message")
    packed = bytes(frame[_PREFIX_SIZE:])
    frame.clear()
    if message_type is pb.TxnRequest and len(packed) > 2 * _MAX_TXN_FIELDS:
        _check_txn_size(packed)
    try:
        return message_type.FromString(packed)
    except DecodeError as error:
        raise ApiError(GrpcCode.INVALID_ARGUMENT, str(error)) from None


# ---------------------------------------------------------------------- transactions


def _check_txn_size(packed: bytes) -> None:
    """Raise `ApiError` if a transaction has far too many parts.

    The parser cannot be interrupted, and would make an object of 100 bytes out of every two.
    """
    count = 0
    unread: list[tuple[memoryview, Any]] = [(memoryview(packed), pb.TxnRequest.DESCRIPTOR)]
    while unread:
        data, descriptor = unread.pop()
        for number, content in _fields(data):
            count += 1
            if count > _MAX_TXN_FIELDS:
                raise too_many_operations_error()
            field = descriptor.fields_by_number.get(number)
            if field is not None and field.name in {"success", "failure", "request_txn"}:
                unread.append((content, field.message_type))


def _fields(data: memoryview) -> Iterator[tuple[int, memoryview]]:
    """Yield the number and content of each field in a message. Raises `ApiError`.

    All fields of a transaction and an operation are messages, so they have a length (wire type 2).
    """
    while data:
        tag, data = _split_varint(data)
        if tag & 0b111 != 0b010:
            raise ApiError(GrpcCode.INVALID_ARGUMENT, "kvd: the txn has an unknown field")
        size, data = _split_varint(data)
        yield tag >> 3, data[:size]
        data = data[size:]


def _split_varint(data: memoryview) -> tuple[int, memoryview]:
    """Return the number at the start of `data`, and the rest."""
    number = size = 0
    for size, byte in enumerate(data[:10], 1):
        number |= (byte & 0x7F) << 7 * (size - 1)
        if not byte & 0x80:
            break
    return number, data[size:]


# ---------------------------------------------------------------------- streams


class _GrpcStream(ResponseStream):
    """A stream of framed messages. It passes those of `push` to the connection together.

    No message may overtake them. A client that heard of progress before it had the events would
    skip them when it resumes its watch.
    """

    def __init__(self, request: HttpRequest) -> None:
        super().__init__(request)
        self._pushed = bytearray()

    def send(self, packed: bytes) -> None:
        self._flush()
        self._request.send(_frame(packed))

    def push(self, packed: bytes) -> None:
        if len(self._pushed) + len(packed) > _MAX_PUSHED:
            self.send(packed)
            return
        if not self._pushed:
            asyncio.get_running_loop().call_soon(self._flush)
        self._pushed += _frame(packed)

    def _flush(self) -> None:
        if self._pushed:
            self._request.send(bytes(self._pushed))
            self._pushed.clear()


async def _requests(request: HttpRequest, message_type: type[Any]) -> AsyncIterator[Any]:
    """Yield the messages in a client's stream. Raises `ApiError`."""
    while prefix := await request.read_exactly(_PREFIX_SIZE):
        size = int.from_bytes(prefix[1:])
        if size > _MAX_MESSAGE:
            raise ApiError(GrpcCode.RESOURCE_EXHAUSTED, "the message is too long")
        yield _unpack(message_type, prefix + await request.read_exactly(size))
        await asyncio.sleep(0)  # a long series of requests must not hold up the others
