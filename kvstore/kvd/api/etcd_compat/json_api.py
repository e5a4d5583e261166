"""etcd's API as JSON over HTTP: paths, bodies and errors as in etcd's own gateway."""

import asyncio
import json
import re
from base64 import b64decode
from collections.abc import AsyncIterator, Iterator
from functools import lru_cache
from typing import Any, Final

import msgspec

from kvstore._generated import kv
from kvstore.kvd.api.etcd_compat.callers import ApiAccess, ApiRequestContext
from kvstore.kvd.api.etcd_compat.calls import CALLS, VERSION, ApiCall
from kvstore.kvd.api.etcd_compat.refusals import refusal_for
from kvstore.kvd.api.etcd_compat.streams import ResponseStream
from kvstore.kvd.api.etcd_compat.translation import (
    ApiError,
    GrpcCode,
    PackedMessage,
    error_for_code,
    too_many_operations_error,
)
from kvstore.kvd.api.http.messages import HttpError, HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest

_PREFIXES: Final = ("/v3/", "/v3beta/")

_CALLS_BY_PATH: Final = {call.json_path: call for call in CALLS.values() if call.json_path}

_ALIASES: Final = {f"kv/lease/{op}": f"lease/{op}" for op in ("revoke", "timetolive", "leases")}
"""Older paths that etcd still serves."""

_HTTP_STATUSES: Final = {
    GrpcCode.UNKNOWN: 500,
    GrpcCode.INVALID_ARGUMENT: 400,
    GrpcCode.NOT_FOUND: 404,
    GrpcCode.PERMISSION_DENIED: 403,
    GrpcCode.RESOURCE_EXHAUSTED: 429,
    GrpcCode.FAILED_PRECONDITION: 400,
    GrpcCode.OUT_OF_RANGE: 400,
    GrpcCode.UNIMPLEMENTED: 501,
    GrpcCode.UNAVAILABLE: 503,
    GrpcCode.UNAUTHENTICATED: 401,
}

_JSON: Final = "application/json"

_MAX_EXACT_FLOAT: Final = 1 << 53
"""From here on, a number such as 1e17 may have been rounded, so it is not taken as an integer."""

_MAX_VALUES: Final = 16_384
"""Maximum number of values in a body. The largest transaction has a few thousand."""

_MAX_DEPTH: Final = 80
"""Maximum number of levels of messages in a transaction. `protobuf` cannot handle 100."""

_SMALL_RESPONSE: Final = 1 << 14
"""Size in bytes up to which a response is encoded in one step."""

_ITEMS_PER_STEP: Final = 256

_SPACES: Final = re.compile(r"[ \t\r\n]*")


async def versions(_: HttpRequest) -> HttpResponse:
    """Answer `GET /version`. Clients use the result to choose a path prefix."""
    releases = {"etcdserver": VERSION, "etcdcluster": VERSION.rpartition(".")[0] + ".0"}
    return HttpResponse(_JSON, msgspec.json.encode(releases))


async def handle_request(access: ApiAccess, request: HttpRequest) -> HttpResponse:
    """Answer a POST request. Raises `HttpError` for an unknown path."""
    prefix = next((prefix for prefix in _PREFIXES if request.path.startswith(prefix)), None)
    if prefix is None:
        raise HttpError(404, "404 page not found")
    path = request.path.removeprefix(prefix)
    call = _CALLS_BY_PATH.get(_ALIASES.get(path, path))
    if call is None:
        if refusal := refusal_for(path):
            return error_response(refusal)
        raise HttpError(404, "Not Found")
    try:
        context = call.admit(access, request, request.headers.get("authorization", ""))
        messages = _messages(await call.read(request), call.request_type)
        if call.stream_type is not None:
            return await _run_stream(
                call, messages, _JsonStream(request, call.stream_type), context
            )
        context.check_leader()
        # An empty body is an empty message. Any text after the first message is ignored.
        message = next(messages, call.request_type())
        context.size = message.ByteSize()  # base64 does not count towards the limit of a request
        return HttpResponse(_JSON, await _encode(await call.handler(message, context), request))
    except ApiError as error:
        return error_response(error)


def error_response(error: ApiError) -> HttpResponse:
    """Return the response to a call that has failed."""
    text = str(error)
    # etcd 3.6 sends no "error" field, but some clients read only that field.
    fields = {"error": text, "code": error.code, "message": text}
    return HttpResponse(_JSON, msgspec.json.encode(fields), status=_HTTP_STATUSES[error.code])


# ---------------------------------------------------------------------- streams


class _JsonStream(ResponseStream):
    """A stream with a line for each message of `message_type`."""

    def __init__(self, request: HttpRequest, message_type: type[Any]) -> None:
        super().__init__(request)
        self._message_type: Any = message_type

    def send(self, packed: bytes) -> None:
        self._request.send(_line(self._message_type, packed))

    async def write(self, packed: bytes) -> None:
        text = await _encode(self._message_type.FromString(packed), self._request)
        self._request.quota.hold(0)
        self._request.send(b'{"result":%b}\n' % text)


@lru_cache(maxsize=4)  # many clients get the same events
def _line(message_type: Any, packed: bytes) -> bytes:
    fields = _message_fields(message_type.FromString(packed))
    return msgspec.json.encode({"result": fields}) + b"\n"


async def _run_stream(
    call: ApiCall, messages: Iterator[Any], responses: _JsonStream, context: ApiRequestContext
) -> HttpResponse:
    """Send the lines of a stream, and return its end."""

    async def requests() -> AsyncIterator[Any]:
        for message in messages:
            yield message
            await asyncio.sleep(0)

    context.request.start_stream(_JSON)
    try:
        context.check_leader()
        await context.run_stream(call.handler(requests(), responses, context))
    except ApiError as error:
        status = _HTTP_STATUSES[error.code]
        fields = {"grpc_code": error.code, "http_code": status, "message": str(error)}
        return HttpResponse(_JSON, msgspec.json.encode({"error": fields}) + b"\n")
    return HttpResponse(_JSON, b"")


# ---------------------------------------------------------------------- requests


def _messages(body: bytearray, message_type: type[Any]) -> Iterator[Any]:
    """Yield the messages in a body. Raises `ApiError` if one is invalid."""
    # The parser cannot be interrupted. Keys and values are in base64, which has none of these.
    if len(body) > _MAX_VALUES and sum(map(body.count, b"{[,")) > _MAX_VALUES:
        raise error_for_code(kv.KV_TOO_LARGE, f"it has more than {_MAX_VALUES} JSON values")
    decoder = json.JSONDecoder()
    try:
        text, position = body.decode(), 0
        while (spaces := _SPACES.match(text, position)) and spaces.end() < len(text):
            value, position = decoder.raw_decode(text, spaces.end())
            yield _fill_message(message_type(), value)
    except (ValueError, RecursionError, TypeError) as error:
        raise ApiError(GrpcCode.INVALID_ARGUMENT, f"the body is not valid: {error}"[:200]) from None


def _fill_message(message: Any, fields: object, depth: int = 0) -> Any:
    """Fill a message from JSON. Raises `ValueError`, `TypeError` or `ApiError`.

    This does not use `json_format.ParseDict`, which ignores invalid base64 characters, so a typo
    could cause a write to the wrong key.
    """
    descriptor = message.DESCRIPTOR
    if not isinstance(fields, dict):
        raise TypeError(f"a {descriptor.name} must be an object")
    if depth > _MAX_DEPTH:
        raise too_many_operations_error()
    for name, value in fields.items():
        field = descriptor.fields_by_name.get(name)
        field = field or descriptor.fields_by_camelcase_name.get(name)
        if field is not None and value is not None:
            _fill_field(message, field, value, depth)
    return message


def _fill_field(message: Any, field: Any, value: Any, depth: int) -> None:
    if field.is_repeated and not isinstance(value, list):
        raise ValueError(f"{field.name} must be a list")
    if field.containing_oneof and (rival := message.WhichOneof(field.containing_oneof.name)):
        raise ValueError(f"{field.name} cannot be combined with {rival}")
    if field.message_type and field.is_repeated:
        for element in value:
            _fill_message(getattr(message, field.name).add(), element, depth + 1)
    elif field.message_type:
        submessage = getattr(message, field.name)
        submessage.SetInParent()
        _fill_message(submessage, value, depth + 1)
    elif field.is_repeated:
        getattr(message, field.name).extend(_parse_scalar(field, element) for element in value)
    else:
        setattr(message, field.name, _parse_scalar(field, value))


def _parse_scalar(field: Any, value: Any) -> Any:
    if field.type == field.TYPE_BYTES:
        if not isinstance(value, str):
            raise TypeError(f"{field.name} must be a string in base64")
        # protobuf's JSON also allows the alphabet for URLs, and no padding.
        padding = "" if "=" in value else "=" * (-len(value) % 4)
        text = value.replace("-", "+").replace("_", "/") + padding
        return b64decode(text.encode(), validate=True)
    if field.type == field.TYPE_ENUM and isinstance(value, str):
        if value not in field.enum_type.values_by_name:
            raise ValueError(f"{value!r} is unknown for {field.name}")
        return field.enum_type.values_by_name[value].number
    if field.cpp_type in {field.CPPTYPE_INT64, field.CPPTYPE_UINT64} and isinstance(value, str):
        if not re.fullmatch(r"-?[0-9]+", value):  # `int` would also take "1_0"
            raise ValueError(f"{value[:40]!r} is not a number for {field.name}")
        return int(value)
    if field.type == field.TYPE_BOOL and not isinstance(value, bool):
        raise ValueError(f"{field.name} must be true or false")
    if isinstance(value, float) and value.is_integer() and abs(value) < _MAX_EXACT_FLOAT:
        return int(value)
    return value


# ---------------------------------------------------------------------- responses


async def _encode(message: Any, request: HttpRequest) -> bytes:
    """Return a message in JSON, without fields that have their default value."""
    if isinstance(message, PackedMessage):
        request.quota.hold(sum(map(len, message.parts)) * 3 // 2)
        return msgspec.json.encode(await _merged_fields(message))
    size = message.ByteSize()
    if size <= _SMALL_RESPONSE:
        return msgspec.json.encode(_message_fields(message))
    request.quota.hold(size * 3 // 2)
    return msgspec.json.encode(await _fields_in_steps(message))


async def _merged_fields(message: PackedMessage) -> dict[str, Any]:
    """Remove all parts from a message, and return their fields. Only lists may be in several."""
    fields: dict[str, Any] = {}
    while message.parts:
        part = message.message_type.FromString(message.parts.pop(0))
        for name, value in (await _fields_in_steps(part)).items():
            fields[name] = fields[name] + value if name in fields else value
    return fields


async def _fields_in_steps(message: Any) -> dict[str, Any]:
    """Do as `_message_fields` does, but give way to other requests in long lists."""
    fields: dict[str, Any] = {}
    for field, value in message.ListFields():
        if not field.is_repeated:
            is_message = field.message_type is not None
            part: Any = await _fields_in_steps(value) if is_message else _field_value(field, value)
        elif field.name == "responses":  # of a transaction: each may have a long list
            part = [await _fields_in_steps(element) for element in value]
        else:
            part = []
            for start in range(0, len(value), _ITEMS_PER_STEP):
                elements = [_field_value(field, e) for e in value[start : start + _ITEMS_PER_STEP]]
                part.append(msgspec.Raw(msgspec.json.encode(elements)[1:-1]))  # without brackets
                await asyncio.sleep(0)
        fields[field.name] = part
    return fields


def _message_fields(message: Any) -> dict[str, Any]:
    return {
        field.name: [_field_value(field, element) for element in value]
        if field.is_repeated
        else _field_value(field, value)
        for field, value in message.ListFields()
    }


def _field_value(field: Any, value: Any) -> Any:
    """Return a value for msgspec, which writes bytes in base64."""
    if field.message_type:
        return _message_fields(value)
    if field.cpp_type in {field.CPPTYPE_INT64, field.CPPTYPE_UINT64}:
        return str(value)
    if field.type == field.TYPE_ENUM:
        return field.enum_type.values_by_number[value].name
    return value
