"""Decoding of recorded messages into calls and replies, using the definitions in `.x` files."""

from collections import OrderedDict
from collections.abc import Callable
from typing import Any, Final, NamedTuple, cast

from rpcgen_py.compiler import ir
from rpcgen_py.dynamic.json_values import to_json
from rpcgen_py.dynamic.names import QualifiedProcedure, procedures
from rpcgen_py.dynamic.procedures import arguments_struct
from rpcgen_py.runtime._generated.auth_dh import authdh_cred_ADN_FULLNAME, unpack_authdh_cred
from rpcgen_py.runtime._generated.rpc_msg import (
    auth_flavor,
    msg_body_CALL,
    opaque_auth,
    unpack_authsys_parms,
    unpack_msg_body,
)
from rpcgen_py.runtime._generated.rpcsec_gss import (
    rpc_gss_cred,
    rpc_gss_proc,
    rpc_gss_service,
    unpack_rpc_gss_cred,
    unpack_rpc_gss_integ_data,
)
from rpcgen_py.runtime.errors import STATUS_NAMES, BadReplyError, RpcError, XdrError
from rpcgen_py.runtime.wire.message import read_reply
from rpcgen_py.runtime.wire.precomputed_headers import AUTH_TLS, is_reply
from rpcgen_py.runtime.xdr.interpreter.codec import decode_at


class TrafficFlow(NamedTuple):
    """One direction of a connection, or of the datagrams between two addresses.

    `connection` is a serial number that distinguishes successive connections with the same
    addresses. Unknown fields are empty.
    """

    transport: str = ""
    sender: str = ""
    receiver: str = ""
    connection: int = 0

    def __str__(self) -> str:
        return f"{self.transport} {self.sender} to {self.receiver}"

    def reverse(self) -> TrafficFlow:
        """Return the opposite direction."""
        return self._replace(sender=self.receiver, receiver=self.sender)


class RecordedMessage(NamedTuple):
    """An RPC message without record marks. `time` is a Unix timestamp, or None if unknown."""

    flow: TrafficFlow
    data: bytes
    time: float | None = None


class DecodingProblem(NamedTuple):
    """An error message about data that cannot be decoded."""

    text: str


type Event = RecordedMessage | DecodingProblem


class Names(NamedTuple):
    """The names of a program, version and procedure, or their numbers if no `.x` file has them."""

    program: str | int
    version: str | int
    procedure: str | int

    def __str__(self) -> str:
        return ".".join(map(str, self))


class Programs:
    """An index of the procedures in `unit`, the compiled `.x` files.

    With `int64_as_string`, 64-bit integers in their arguments and results become JSON strings.
    """

    def __init__(self, unit: ir.Unit, *, int64_as_string: bool = False) -> None:
        self.unit = unit
        self.int64_as_string = int64_as_string
        self._procedures: dict[tuple[int, int, int], QualifiedProcedure] = {}
        self._versions: dict[tuple[int, int], str] = {}
        self._programs: dict[int, str] = {}
        for declaration in procedures(unit):
            program, version, procedure = (part.number for part in declaration.parts())
            self._procedures[program, version, procedure] = declaration
            self._versions[program, version] = declaration.version.name
            self._programs[program] = declaration.program.name

    def find(self, program: int, version: int, procedure: int) -> QualifiedProcedure | None:
        """Return the procedure, or None if no file declares it."""
        return self._procedures.get((program, version, procedure))

    def names(self, program: int, version: int, procedure: int) -> Names:
        """Return the names, falling back to numbers (NULL for procedure 0) for undeclared ones."""
        declaration = self.find(program, version, procedure)
        return Names(
            self._programs.get(program, program),
            self._versions.get((program, version), version),
            declaration.procedure.name if declaration else procedure or "NULL",
        )


_XID_SIZE: Final = 4

_CALL: Final = bytes(4)
"""The message type of calls (RFC 5531 §9)."""

_MAX_PENDING_CALLS: Final = 1 << 16
"""Maximum number of unanswered calls to keep in memory."""

_MAX_PENDING_BYTES: Final = 1 << 28
"""Maximum total size of the unanswered calls in memory."""

_FLAVORS: Final = {flavor.value: flavor.name for flavor in auth_flavor} | {AUTH_TLS: "AUTH_TLS"}

_GSS_SERVICES: Final = {1: "krb5", 2: "krb5i", 3: "krb5p"}
"""The names that NFS and `rpcgen-py call --auth` use for the services of RPCSEC_GSS."""

_SEQUENCE_NUMBER_SIZE: Final = 4


class Credential(NamedTuple):
    """A credential as a JSON object. `gss` is set for RPCSEC_GSS."""

    json: dict[str, Any]
    gss: rpc_gss_cred | None = None


def read_credential(packed: opaque_auth) -> Credential:
    """Decode a credential. If it is invalid, return only its flavor and a `note`."""
    fields: dict[str, Any] = {"flavor": _FLAVORS.get(packed.flavor, packed.flavor)}
    body, end = packed.body, len(packed.body)
    try:
        if packed.flavor == auth_flavor.AUTH_SYS:
            user, _ = unpack_authsys_parms(body, 0, end)
            fields |= {"uid": user.uid, "gid": user.gid, "gids": list(user.gids)}
            fields["machine_name"] = user.machinename
        elif packed.flavor == auth_flavor.AUTH_DH:
            name, _ = unpack_authdh_cred(body, 0, end)
            if isinstance(name, authdh_cred_ADN_FULLNAME):
                fields["netname"] = name.fullname.name
        elif packed.flavor == auth_flavor.RPCSEC_GSS:
            gss, _ = unpack_rpc_gss_cred(body, 0, end)
            fields["protection"] = _GSS_SERVICES.get(gss.service, gss.service)
            return Credential(fields, gss)
    except XdrError as error:
        fields["note"] = f"invalid: {error}"
    return Credential(fields)


class ProtectedDataError(Exception):
    """The data cannot be decoded: it is encrypted, or part of an RPCSEC_GSS control message."""


def strip_protection(gss: rpc_gss_cred | None, data: bytes, start: int) -> tuple[bytes, int]:
    """Return the buffer that holds the arguments or result, and their offset in it.

    `start` is their offset in `data`. With krb5i, it is the offset of the `rpc_gss_integ_data` that
    wraps them. Raises `ProtectedDataError` if they are encrypted or belong to RPCSEC_GSS itself,
    and XdrError if the wrapper is malformed.
    """
    if gss is None:
        return data, start
    if gss.proc != rpc_gss_proc.RPCSEC_GSS_DATA:
        raise ProtectedDataError("sets up or ends a security context")
    if gss.service == rpc_gss_service.rpc_gss_svc_privacy:
        raise ProtectedDataError("encrypted by Kerberos (krb5p)")
    if gss.service == rpc_gss_service.rpc_gss_svc_integrity:
        signed, _ = unpack_rpc_gss_integ_data(data, start, len(data))
        return signed.databody_integ, _SEQUENCE_NUMBER_SIZE
    return data, start


class Value(NamedTuple):
    """Arguments or a result as JSON (docs/rpc/json.md).

    If they cannot be decoded, `raw` has their bytes, and `note` the reason. `is_wrong` is true if
    they do not match the `.x` file.
    """

    json: Any = None
    raw: bytes | None = None
    note: str = ""
    is_wrong: bool = False


NOTHING: Final = Value()
"""The value of a procedure without arguments or result."""


class DecodedCall(NamedTuple):
    """A decoded call. `declaration` is None if no `.x` file declares the procedure."""

    recorded: RecordedMessage
    xid: int
    names: Names
    credential: Credential
    arguments: Value
    declaration: QualifiedProcedure | None

    @property
    def is_wrong(self) -> bool:
        """True if the arguments do not match the `.x` file."""
        return self.arguments.is_wrong


class DecodedReply(NamedTuple):
    """A decoded reply, and its call if that was recorded.

    `status` is SUCCESS, or the RFC 5531 name of an error. For an error, `error` explains it and
    there is no result.
    """

    recorded: RecordedMessage
    xid: int
    call: DecodedCall | None
    status: str
    error: str = ""
    result: Value = NOTHING

    @property
    def is_wrong(self) -> bool:
        """True if the result does not match the `.x` file."""
        return self.result.is_wrong

    @property
    def duration(self) -> float | None:
        """The seconds since the call, if both times are known."""
        if self.call is None or self.recorded.time is None or self.call.recorded.time is None:
            return None
        return max(self.recorded.time - self.call.recorded.time, 0.0)


type Message = DecodedCall | DecodedReply


class MessageDecoder:
    """A decoder for the messages of any number of connections, in chronological order.

    It keeps calls until their replies arrive. If too many are pending, it evicts the oldest and
    passes it to `on_dropped`.
    """

    def __init__(
        self, programs: Programs, on_dropped: Callable[[DecodedCall], object] = lambda _: None
    ) -> None:
        self._programs = programs
        self._on_dropped = on_dropped
        self._pending: OrderedDict[tuple[TrafficFlow, int], DecodedCall] = OrderedDict()
        self._pending_bytes = 0

    def decode(self, recorded: RecordedMessage) -> Message | DecodingProblem:
        """Decode a recorded message."""
        data = recorded.data
        xid = int.from_bytes(data[:_XID_SIZE])
        if is_reply(data, 0, len(data)):
            return self._decode_reply(
                recorded, xid, self._remove_pending((recorded.flow.reverse(), xid))
            )
        if data[_XID_SIZE : _XID_SIZE + len(_CALL)] != _CALL:
            return DecodingProblem(f"message {xid:#010x} is neither a call nor a reply")
        try:
            body, start = unpack_msg_body(data, _XID_SIZE, len(data))
        except XdrError as error:
            return DecodingProblem(f"message {xid:#010x} cannot be read: {error}")
        header = cast("msg_body_CALL", body).cbody
        credential = read_credential(header.cred)
        numbers = header.prog, header.vers, header.proc
        declaration, names = self._programs.find(*numbers), self._programs.names(*numbers)
        type_ = arguments_struct(declaration.procedure) if declaration else None
        arguments = _unwrap_single_argument(self._decode_value(type_, credential, data, start))
        call = DecodedCall(recorded, xid, names, credential, arguments, declaration)
        self._add_pending(call)
        return call

    def _add_pending(self, call: DecodedCall) -> None:
        """Keep a call until its reply arrives."""
        key, data = (call.recorded.flow, call.xid), call.recorded.data
        earlier_call = self._pending.get(key)
        if earlier_call is not None and earlier_call.recorded.data == data:
            return  # a retransmission, which is common over UDP
        self._remove_pending(key)
        self._pending[key] = call
        self._pending_bytes += len(data)
        while len(self._pending) > _MAX_PENDING_CALLS or self._pending_bytes > _MAX_PENDING_BYTES:
            key, oldest = next(iter(self._pending.items()))
            self._remove_pending(key)
            self._on_dropped(oldest)

    def _remove_pending(self, key: tuple[TrafficFlow, int]) -> DecodedCall | None:
        call = self._pending.pop(key, None)
        if call is not None:
            self._pending_bytes -= len(call.recorded.data)
        return call

    def pop_pending(self, flow: TrafficFlow) -> list[DecodedCall]:
        """Remove and return the unanswered calls of one connection."""
        flows = (flow, flow.reverse())
        keys = [(call_flow, xid) for call_flow, xid in self._pending if call_flow in flows]
        return [call for key in keys if (call := self._remove_pending(key)) is not None]

    def _decode_reply(
        self, recorded: RecordedMessage, xid: int, call: DecodedCall | None
    ) -> DecodedReply | DecodingProblem:
        try:
            start = read_reply(recorded.data, 0, len(recorded.data))
        except BadReplyError as error:
            return DecodingProblem(f"message {xid:#010x} cannot be read: {error}")
        except RpcError as error:
            return DecodedReply(recorded, xid, call, STATUS_NAMES[type(error)], str(error))
        if call is None:
            value = Value(raw=recorded.data[start:], note="the call was not recorded")
        else:
            type_ = call.declaration.procedure.result if call.declaration else None
            value = self._decode_value(type_, call.credential, recorded.data, start)
        return DecodedReply(recorded, xid, call, "SUCCESS", result=value)

    def _decode_value(
        self, type_: ir.Type | ir.Struct | None, credential: Credential, data: bytes, start: int
    ) -> Value:
        raw = data[start:]
        try:
            data, start = strip_protection(credential.gss, data, start)
            end = len(data)
            if type_ is None:
                if not raw:
                    return NOTHING
                return Value(raw=data[start:], note="no .x file describes them")
            unit, as_string = self._programs.unit, self._programs.int64_as_string
            value, value_end = decode_at(unit, type_, data, start, end)
            json_value = to_json(unit, type_, value, int64_as_string=as_string)
        except ProtectedDataError as error:
            return Value(raw=raw, note=str(error))
        except XdrError as error:
            return Value(raw=raw, note=f"does not match the .x file: {error}", is_wrong=True)
        if value_end < end:
            return Value(json_value, note=f"{end - value_end} more bytes follow", is_wrong=True)
        return Value(json_value)


def _unwrap_single_argument(arguments: Value) -> Value:
    """Return a single argument without its name, as `rpcgen-py call` expects it."""
    json_object = arguments.json
    if not isinstance(json_object, dict) or len(json_object) > 1:
        return arguments
    return arguments._replace(json=next(iter(json_object.values()), None))
