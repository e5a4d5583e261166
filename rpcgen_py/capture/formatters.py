"""Decoded messages as text and as JSON, and the reader for the JSON of `rpcgen-py trace`."""

import base64
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, Final

from rpcgen_py.capture.decoder import (
    NOTHING,
    DecodedCall,
    DecodedReply,
    DecodingProblem,
    Event,
    Message,
    RecordedMessage,
    TrafficFlow,
    Value,
)
from rpcgen_py.dynamic.json_values import dumps, loads


def message_to_text(message: Message) -> str:
    """Format a call or a reply as a heading, and one line for each part."""
    recorded = message.recorded
    heading = []
    if recorded.time is not None:
        heading.append(_format_local_time(recorded.time))
    if recorded.flow.transport:
        flow = recorded.flow
        heading.append(f"{flow.transport} {flow.sender} > {flow.receiver}")
    if isinstance(message, DecodedCall):
        heading += [f"call {message.xid:#010x}", str(message.names)]
        parts = [f"credential: {_format_credential(message.credential.json)}"]
        parts.append(f"arguments: {_format_value(message.arguments)}")
    else:
        heading.append(f"reply {message.xid:#010x}")
        if message.call is not None:
            heading.append(str(message.call.names))
        if message.duration is not None:
            heading.append(f"after {_format_duration(message.duration)}")
        result = f"result: {_format_value(message.result)}"
        parts = [f"error: {_format_error(message)}" if message.error else result]
    return "\n".join(["  ".join(heading), *(f"    {part}" for part in parts)])


def exchange_to_text(call: DecodedCall, reply: DecodedReply | None) -> str:
    """Format a call and its reply as one line, truncating long values."""
    if reply is None:
        return f"{_format_call(call)} = no reply"
    result = _format_error(reply) if reply.error else _shorten_value(reply.result)
    duration = "" if reply.duration is None else f"  <{_format_duration(reply.duration)}>"
    return f"{_format_call(call)} = {result}{duration}"


def _format_call(call: DecodedCall) -> str:
    """Format the time, the client and the call as one line, truncating long values."""
    recorded, credential = call.recorded, call.credential.json
    client = recorded.flow.sender or recorded.flow.transport
    if "uid" in credential:
        client += f" uid={credential['uid']}"
    arguments = "" if call.arguments == NOTHING else _shorten_value(call.arguments)
    time = "" if recorded.time is None else _format_local_time(recorded.time)
    return "  ".join(filter(None, (time, client, f"{call.names}({arguments})")))


_MAX_VALUE_LENGTH: Final = 300
"""Maximum number of characters of the arguments or the result in `exchange_to_text`."""


def _format_local_time(seconds: float) -> str:
    """Format the local time as tcpdump does."""
    return datetime.fromtimestamp(seconds).strftime("%H:%M:%S.%f")  # noqa: DTZ006 (meant to be local)


def _format_duration(seconds: float) -> str:
    return f"{seconds * 1000:.3g} ms" if seconds < 1 else f"{seconds:.3g} s"


def _format_credential(fields: dict[str, Any]) -> str:
    other_fields = (f"{name}={dumps(value)}" for name, value in fields.items() if name != "flavor")
    return " ".join([str(fields["flavor"]), *other_fields])


def _format_error(reply: DecodedReply) -> str:
    return f"{reply.status}: {reply.error}"


def _format_value(value: Value) -> str:
    """Format a value, or its bytes (`raw`) if they cannot be decoded. Its `note` says why."""
    if value.raw is not None:
        return f"{len(value.raw)} bytes ({value.note}): {value.raw.hex()}"
    text = dumps(value.json)
    return f"{text} ({value.note})" if value.note else text


def _shorten_value(value: Value) -> str:
    if value.raw is not None:
        return f"<{len(value.raw)} bytes: {value.note}>"
    text = _format_value(value)
    return text if len(text) <= _MAX_VALUE_LENGTH else f"{text[:_MAX_VALUE_LENGTH]}…"


def message_to_dict(message: Message) -> dict[str, Any]:
    """Return a call or a reply as a JSON object, omitting fields whose value is unknown."""
    recorded = message.recorded
    fields: dict[str, Any] = {"type": "call" if isinstance(message, DecodedCall) else "reply"}
    if recorded.time is not None:
        fields["time"] = _format_utc_time(recorded.time)
    if recorded.flow.transport:
        flow = recorded.flow
        fields |= {"transport": flow.transport, "from": flow.sender, "to": flow.receiver}
    fields["xid"] = message.xid
    if isinstance(message, DecodedCall):
        fields |= _call_fields(message)
    else:
        if message.call is not None:
            fields |= message.call.names._asdict()  # program, version and procedure
        fields |= _reply_fields(message)
    fields["size"] = len(recorded.data)
    return fields


def exchange_to_json_line(call: DecodedCall, reply: DecodedReply | None) -> str:
    """Format a call and its reply as a line of JSON, which `read_trace` can read."""
    recorded = call.recorded
    fields: dict[str, Any] = {}
    if recorded.time is not None:
        fields["time"] = _format_utc_time(recorded.time)
    fields |= {
        "transport": recorded.flow.transport,
        "client": recorded.flow.sender,
        "server": recorded.flow.receiver,
        "connection": recorded.flow.connection,
        "xid": call.xid,
    }
    fields |= _call_fields(call)
    fields |= {"status": "no reply"} if reply is None else _reply_fields(reply)
    fields["call_size"] = len(recorded.data)
    if reply is not None:
        fields["reply_size"] = len(reply.recorded.data)
    fields["call_message"] = base64.b64encode(recorded.data).decode()
    if reply is not None:
        fields["reply_message"] = base64.b64encode(reply.recorded.data).decode()
    return dumps(fields)


def _format_utc_time(seconds: float) -> str:
    """Format a time as an RFC 3339 timestamp in UTC, with microseconds."""
    return datetime.fromtimestamp(seconds, UTC).isoformat(timespec="microseconds")


def _call_fields(call: DecodedCall) -> dict[str, Any]:
    fields = call.names._asdict() | {"credential": call.credential.json}
    return fields | _value_fields("arguments", call.arguments)


def _reply_fields(reply: DecodedReply) -> dict[str, Any]:
    """Return the duration and status of a reply, and its result or error message."""
    fields: dict[str, Any] = {}
    if reply.duration is not None:
        fields["duration"] = round(reply.duration, 6)
    fields["status"] = reply.status
    if reply.error:
        return fields | {"error": reply.error}
    return fields | _value_fields("result", reply.result)


def _value_fields(name: str, value: Value) -> dict[str, Any]:
    """Return a field with the value, and another with its note if there is one."""
    json_value = value.json
    if value.raw is not None:
        json_value = {"base64": base64.b64encode(value.raw).decode()}
    return {name: json_value} | ({f"{name}_note": value.note} if value.note else {})


_ROUNDING_ERROR: Final = 2e-6
"""Maximum error in a reply's timestamp, in seconds, from rounding the call's time and duration."""


def read_trace(text: str) -> Iterator[Event]:
    """Read the output of `rpcgen-py trace`. Yield problems, then messages sorted by time."""
    messages: list[tuple[float, RecordedMessage]] = []
    for number, line in enumerate(text.split("\n"), 1):
        try:
            messages += list(_parse_trace_line(loads(line))) if line.strip() else ()
        except (KeyError, TypeError, ValueError) as error:
            reason = str(error) if isinstance(error, ValueError) else "not written by trace"
            yield DecodingProblem(f"line {number}: {reason}")
    messages.sort(key=lambda timed_message: timed_message[0])
    for _, message in messages:
        yield message


def _parse_trace_line(fields: Any) -> Iterator[tuple[float, RecordedMessage]]:
    """Yield the call and the reply in a line, each with a time to sort by."""
    flow = TrafficFlow(
        fields["transport"], fields["client"], fields["server"], fields["connection"]
    )
    time = datetime.fromisoformat(fields["time"]).timestamp()
    yield time, RecordedMessage(flow, base64.b64decode(fields["call_message"], validate=True), time)
    if "reply_message" in fields:
        reply = base64.b64decode(fields["reply_message"], validate=True)
        end = time + fields["duration"]
        # Without this, rounding could sort a reply after the next call.
        yield max(time, end - _ROUNDING_ERROR), RecordedMessage(flow.reverse(), reply, end)
