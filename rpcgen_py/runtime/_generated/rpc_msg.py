"""rpc_msg.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

ONC RPC messages, version 2 (RFC 5531 §8.2, §9, Appendix A).

This file differs from the RFC in three ways. Inline unions and structs are named, because the C
rpcgen requires it. Arguments and results are not part of the messages. auth_flavor and auth_stat
fields are integers, so that new values can be decoded.
"""

from __future__ import annotations

import enum
import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

_rt.require_api(1)

RPC_MSG_VERSION: typing.Final[int] = 2
MAX_AUTH_BYTES: typing.Final[int] = 400
MAX_MACHINE_NAME: typing.Final[int] = 255
MAX_AUTH_SYS_GIDS: typing.Final[int] = 16


class auth_flavor(enum.IntEnum):
    AUTH_NONE = 0
    AUTH_SYS = 1
    AUTH_SHORT = 2
    AUTH_DH = 3
    RPCSEC_GSS = 6


class msg_type(enum.IntEnum):
    CALL = 0
    REPLY = 1


class reply_stat(enum.IntEnum):
    MSG_ACCEPTED = 0
    MSG_DENIED = 1


class accept_stat(enum.IntEnum):
    SUCCESS = 0
    PROG_UNAVAIL = 1
    PROG_MISMATCH = 2
    PROC_UNAVAIL = 3
    GARBAGE_ARGS = 4
    SYSTEM_ERR = 5


class reject_stat(enum.IntEnum):
    RPC_MISMATCH = 0
    AUTH_ERROR = 1


class auth_stat(enum.IntEnum):
    AUTH_OK = 0
    AUTH_BADCRED = 1
    AUTH_REJECTEDCRED = 2
    AUTH_BADVERF = 3
    AUTH_REJECTEDVERF = 4
    AUTH_TOOWEAK = 5
    AUTH_INVALIDRESP = 6
    AUTH_FAILED = 7
    AUTH_KERB_GENERIC = 8
    AUTH_TIMEEXPIRE = 9
    AUTH_TKT_FILE = 10
    AUTH_DECODE = 11
    AUTH_NET_ADDR = 12
    RPCSEC_GSS_CREDPROBLEM = 13
    RPCSEC_GSS_CTXPROBLEM = 14


class opaque_auth(msgspec.Struct, frozen=True, gc=False):
    flavor: int
    body: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            body = self.body
            body_length = len(body)
            return _pack_2I_ns_400[body_length](self.flavor, body_length, body)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "opaque_auth", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> opaque_auth:
        try:
            end = len(data)
            flavor, body_length = _unpack_2I(data, 0)
            if body_length > 400:
                raise ValueError
            at = 8
            body = b"" + data[at : at + body_length]
            at += (body_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(flavor, body)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "opaque_auth", data, 0, len(data), limit, fault
            ) from None


class authsys_parms(msgspec.Struct, frozen=True, gc=False):
    """The body of an AUTH_SYS credential."""

    stamp: int
    machinename: str
    uid: int
    gid: int
    gids: tuple[int, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self, stamp: int, machinename: str, uid: int, gid: int, gids: typing.Collection[int]
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.gids.__class__ is not tuple:
            _rt.convert_field(self, "gids", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            try:
                machinename = str.encode(self.machinename)
            except UnicodeEncodeError:
                machinename = self.machinename.encode("utf-8", "surrogateescape")
            machinename_length = len(machinename)
            gids = self.gids
            if gids.__class__ is not tuple:
                gids = _rt.to_tuple(gids)
            gids_count = len(gids)
            head = _pack_2I_ns_3I_255[machinename_length](
                self.stamp, machinename_length, machinename, self.uid, self.gid, gids_count
            )
            return head + _pack_nI_16[gids_count](*gids)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "authsys_parms", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> authsys_parms:
        try:
            end = len(data)
            unpack = _unpack_2I_text_3I[data[7]]
            stamp, machinename_length, machinename, uid, gid, gids_count = unpack(data, 0)
            at = (machinename_length + 23) & -4
            if machinename_length > 255:
                raise ValueError
            if gids_count > 16:
                raise ValueError
            if gids_count * 4 > end - at:
                raise EOFError
            try:
                machinename = machinename.decode()
            except UnicodeDecodeError:
                machinename = machinename.decode("utf-8", "surrogateescape")
            gids = _unpack_nI[gids_count](data, at)
            at += gids_count * 4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(stamp, machinename, uid, gid, gids)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "authsys_parms", data, 0, len(data), limit, fault
            ) from None


class call_body(msgspec.Struct, frozen=True, gc=False):
    """The procedure's arguments follow."""

    rpcvers: int
    prog: int
    vers: int
    proc: int
    cred: opaque_auth
    verf: opaque_auth


class mismatch_info(msgspec.Struct, frozen=True, gc=False):
    """The lowest and highest versions that the server supports."""

    low: int
    high: int


class accepted_data_PROG_MISMATCH(msgspec.Struct, frozen=True, gc=False):
    stat: typing.ClassVar[accept_stat] = accept_stat.PROG_MISMATCH
    mismatch: mismatch_info


class accepted_data_default(msgspec.Struct, frozen=True, gc=False):
    stat: accept_stat

    def __post_init__(self) -> None:
        if self.stat == 2:
            raise _rt.XdrError(f"{self.stat!r} belongs to another arm", ("stat",))


# The procedure's result follows SUCCESS.
accepted_data: typing.TypeAlias = accepted_data_PROG_MISMATCH | accepted_data_default


class accepted_reply(msgspec.Struct, frozen=True, gc=False):
    verf: opaque_auth
    data: accepted_data


class rejected_reply_RPC_MISMATCH(msgspec.Struct, frozen=True, gc=False):
    stat: typing.ClassVar[reject_stat] = reject_stat.RPC_MISMATCH
    mismatch: mismatch_info


class rejected_reply_AUTH_ERROR(msgspec.Struct, frozen=True, gc=False):
    stat: typing.ClassVar[reject_stat] = reject_stat.AUTH_ERROR
    reason: int


rejected_reply: typing.TypeAlias = rejected_reply_RPC_MISMATCH | rejected_reply_AUTH_ERROR


class reply_body_MSG_ACCEPTED(msgspec.Struct, frozen=True, gc=False):
    stat: typing.ClassVar[reply_stat] = reply_stat.MSG_ACCEPTED
    areply: accepted_reply


class reply_body_MSG_DENIED(msgspec.Struct, frozen=True, gc=False):
    stat: typing.ClassVar[reply_stat] = reply_stat.MSG_DENIED
    rreply: rejected_reply


reply_body: typing.TypeAlias = reply_body_MSG_ACCEPTED | reply_body_MSG_DENIED


class msg_body_CALL(msgspec.Struct, frozen=True, gc=False):
    mtype: typing.ClassVar[msg_type] = msg_type.CALL
    cbody: call_body

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_msg_body(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> msg_body_CALL:
        return _rt.unpack_arm(cls, unpack_msg_body, data, limit)


class msg_body_REPLY(msgspec.Struct, frozen=True, gc=False):
    mtype: typing.ClassVar[msg_type] = msg_type.REPLY
    rbody: reply_body

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_msg_body(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> msg_body_REPLY:
        return _rt.unpack_arm(cls, unpack_msg_body, data, limit)


msg_body: typing.TypeAlias = msg_body_CALL | msg_body_REPLY


class rpc_msg(msgspec.Struct, frozen=True, gc=False):
    xid: int
    body: msg_body

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            arm: typing.Any = self.body
            kind = arm.__class__
            if kind is msg_body_CALL:
                cbody = arm.cbody
                cred = cbody.cred
                body = cred.body
                body_length = len(body)
                verf = cbody.verf
                body2 = verf.body
                body2_length = len(body2)
                head = _pack_Ii6I_ns_2I_400[body_length](
                    self.xid,
                    0,
                    cbody.rpcvers,
                    cbody.prog,
                    cbody.vers,
                    cbody.proc,
                    cred.flavor,
                    body_length,
                    body,
                    verf.flavor,
                    body2_length,
                )
                return head + _pack_ns_400[body2_length](body2)
            if kind is msg_body_REPLY:
                arm2: typing.Any = arm.rbody
                kind2 = arm2.__class__
                if kind2 is reply_body_MSG_ACCEPTED:
                    areply = arm2.areply
                    verf2 = areply.verf
                    body3 = verf2.body
                    body3_length = len(body3)
                    arm3: typing.Any = areply.data
                    kind3 = arm3.__class__
                    if kind3 is accepted_data_PROG_MISMATCH:
                        mismatch = arm3.mismatch
                        return _pack_I2i2I_ns_i2I_400[body3_length](
                            self.xid,
                            1,
                            0,
                            verf2.flavor,
                            body3_length,
                            body3,
                            2,
                            mismatch.low,
                            mismatch.high,
                        )
                    if kind3 is accepted_data_default:
                        return _pack_I2i2I_ns_i_400[body3_length](
                            self.xid,
                            1,
                            0,
                            verf2.flavor,
                            body3_length,
                            body3,
                            _accept_stat_of[arm3.stat.__index__()],
                        )
                    raise ValueError
                if kind2 is reply_body_MSG_DENIED:
                    arm4: typing.Any = arm2.rreply
                    kind4 = arm4.__class__
                    if kind4 is rejected_reply_RPC_MISMATCH:
                        mismatch2 = arm4.mismatch
                        return _pack_I3i2I(self.xid, 1, 1, 0, mismatch2.low, mismatch2.high)
                    if kind4 is rejected_reply_AUTH_ERROR:
                        return _pack_I3iI(self.xid, 1, 1, 1, arm4.reason)
                    raise ValueError
                raise ValueError
            raise ValueError
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "rpc_msg", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> rpc_msg:
        return _rt.unpack_whole(unpack_rpc_msg, data, limit)


# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_accept_stat_of = {member.value: member for member in accept_stat}
_msg_type_of = {member.value: member for member in msg_type}
_pack_2I_ns_3I_255 = _rt.short_packers("2I", "3I", 2, 255)
_pack_2I_ns_400 = _rt.Packers("2I", "s", "", 400)
_pack_2i2I_ns_i2I_400 = _rt.Packers("2i2I", "s", "i2I", 400)
_pack_2i2I_ns_i_400 = _rt.Packers("2i2I", "s", "i", 400)
_pack_3i2I = struct.Struct(">3i2I").pack
_pack_3iI = struct.Struct(">3iI").pack
_pack_I2i2I_ns_i2I_400 = _rt.Packers("I2i2I", "s", "i2I", 400)
_pack_I2i2I_ns_i_400 = _rt.Packers("I2i2I", "s", "i", 400)
_pack_I3i2I = struct.Struct(">I3i2I").pack
_pack_I3iI = struct.Struct(">I3iI").pack
_pack_Ii6I_ns_2I_400 = _rt.Packers("Ii6I", "s", "2I", 400)
_pack_i6I_ns_2I_400 = _rt.Packers("i6I", "s", "2I", 400)
_pack_nI_16 = _rt.Packers("", "I", "", 16)
_pack_ns_400 = _rt.Packers("", "s", "", 400)
_reject_stat_of = {member.value: member for member in reject_stat}
_reply_stat_of = {member.value: member for member in reply_stat}
_unpack_2I = struct.Struct(">2I").unpack_from
_unpack_2I_text_3I = _rt.text_unpackers("2I{}3I")
_unpack_6I = struct.Struct(">6I").unpack_from
_unpack_I = struct.Struct(">I").unpack_from
_unpack_Ii = struct.Struct(">Ii").unpack_from
_unpack_i = struct.Struct(">i").unpack_from
_unpack_nI = _rt.Unpackers("I")

pack_opaque_auth = opaque_auth.to_xdr
pack_authsys_parms = authsys_parms.to_xdr
pack_rpc_msg = rpc_msg.to_xdr


def unpack_opaque_auth(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[opaque_auth, int]:
    at = offset
    try:
        flavor, body_length = _unpack_2I(data, at)
        if body_length > 400:
            raise ValueError
        at += 8
        body = b"" + data[at : at + body_length]
        at += (body_length + 3) & -4
        if at > end:
            raise EOFError
        return opaque_auth(flavor, body), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "opaque_auth", data, offset, end, limit, fault, unpack_opaque_auth
        ) from None


def unpack_authsys_parms(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[authsys_parms, int]:
    at = offset
    try:
        unpack = _unpack_2I_text_3I[data[at + 7]]
        stamp, machinename_length, machinename, uid, gid, gids_count = unpack(data, at)
        at += (machinename_length + 23) & -4
        if machinename_length > 255:
            raise ValueError
        if gids_count > 16:
            raise ValueError
        if gids_count * 4 > end - at:
            raise EOFError
        try:
            machinename = machinename.decode()
        except UnicodeDecodeError:
            machinename = machinename.decode("utf-8", "surrogateescape")
        gids = _unpack_nI[gids_count](data, at)
        at += gids_count * 4
        if at > end:
            raise EOFError
        return authsys_parms(stamp, machinename, uid, gid, gids), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "authsys_parms", data, offset, end, limit, fault, unpack_authsys_parms
        ) from None


def pack_msg_body(value: msg_body, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        if kind is msg_body_CALL:
            cbody = arm.cbody
            cred = cbody.cred
            body = cred.body
            body_length = len(body)
            verf = cbody.verf
            body2 = verf.body
            body2_length = len(body2)
            head = _pack_i6I_ns_2I_400[body_length](
                0,
                cbody.rpcvers,
                cbody.prog,
                cbody.vers,
                cbody.proc,
                cred.flavor,
                body_length,
                body,
                verf.flavor,
                body2_length,
            )
            return head + _pack_ns_400[body2_length](body2)
        if kind is msg_body_REPLY:
            arm2: typing.Any = arm.rbody
            kind2 = arm2.__class__
            if kind2 is reply_body_MSG_ACCEPTED:
                areply = arm2.areply
                verf2 = areply.verf
                body3 = verf2.body
                body3_length = len(body3)
                arm3: typing.Any = areply.data
                kind3 = arm3.__class__
                if kind3 is accepted_data_PROG_MISMATCH:
                    mismatch = arm3.mismatch
                    return _pack_2i2I_ns_i2I_400[body3_length](
                        1, 0, verf2.flavor, body3_length, body3, 2, mismatch.low, mismatch.high
                    )
                if kind3 is accepted_data_default:
                    return _pack_2i2I_ns_i_400[body3_length](
                        1,
                        0,
                        verf2.flavor,
                        body3_length,
                        body3,
                        _accept_stat_of[arm3.stat.__index__()],
                    )
                raise ValueError
            if kind2 is reply_body_MSG_DENIED:
                arm4: typing.Any = arm2.rreply
                kind4 = arm4.__class__
                if kind4 is rejected_reply_RPC_MISMATCH:
                    mismatch2 = arm4.mismatch
                    return _pack_3i2I(1, 1, 0, mismatch2.low, mismatch2.high)
                if kind4 is rejected_reply_AUTH_ERROR:
                    return _pack_3iI(1, 1, 1, arm4.reason)
                raise ValueError
            raise ValueError
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "msg_body", value, limit, fault) from None


def unpack_msg_body(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[msg_body, int]:
    at = offset
    try:
        (mtype,) = _unpack_i(data, at)
        result: msg_body
        if mtype == 0:
            rpcvers, prog, vers, proc, flavor, body_length = _unpack_6I(data, at + 4)
            if body_length > 400:
                raise ValueError
            at += 28
            body = b"" + data[at : at + body_length]
            at += (body_length + 3) & -4
            flavor2, body_length2 = _unpack_2I(data, at)
            if body_length2 > 400:
                raise ValueError
            at += 8
            body2 = b"" + data[at : at + body_length2]
            at += (body_length2 + 3) & -4
            result = msg_body_CALL(
                call_body(
                    rpcvers,
                    prog,
                    vers,
                    proc,
                    opaque_auth(flavor, body),
                    opaque_auth(flavor2, body2),
                )
            )
        elif mtype == 1:
            (stat,) = _unpack_i(data, at + 4)
            rbody: reply_body
            if stat == 0:
                flavor3, body_length3 = _unpack_2I(data, at + 8)
                if body_length3 > 400:
                    raise ValueError
                at += 16
                body3 = b"" + data[at : at + body_length3]
                at += (body_length3 + 3) & -4
                (stat2,) = _unpack_i(data, at)
                data2: accepted_data
                if stat2 == 2:
                    low, high = _unpack_2I(data, at + 4)
                    data2 = accepted_data_PROG_MISMATCH(mismatch_info(low, high))
                    at += 12
                else:
                    data2 = accepted_data_default(_accept_stat_of[stat2])
                    at += 4
                rbody = reply_body_MSG_ACCEPTED(accepted_reply(opaque_auth(flavor3, body3), data2))
            elif stat == 1:
                (stat3,) = _unpack_i(data, at + 8)
                rreply: rejected_reply
                if stat3 == 0:
                    low2, high2 = _unpack_2I(data, at + 12)
                    rreply = rejected_reply_RPC_MISMATCH(mismatch_info(low2, high2))
                    at += 20
                elif stat3 == 1:
                    (reason,) = _unpack_I(data, at + 12)
                    rreply = rejected_reply_AUTH_ERROR(reason)
                    at += 16
                else:
                    raise ValueError
                rbody = reply_body_MSG_DENIED(rreply)
            else:
                raise ValueError
            result = msg_body_REPLY(rbody)
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "msg_body", data, offset, end, limit, fault, unpack_msg_body
        ) from None


def unpack_rpc_msg(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[rpc_msg, int]:
    at = offset
    try:
        xid, mtype = _unpack_Ii(data, at)
        body: msg_body
        if mtype == 0:
            rpcvers, prog, vers, proc, flavor, body_length = _unpack_6I(data, at + 8)
            if body_length > 400:
                raise ValueError
            at += 32
            body2 = b"" + data[at : at + body_length]
            at += (body_length + 3) & -4
            flavor2, body_length2 = _unpack_2I(data, at)
            if body_length2 > 400:
                raise ValueError
            at += 8
            body3 = b"" + data[at : at + body_length2]
            at += (body_length2 + 3) & -4
            body = msg_body_CALL(
                call_body(
                    rpcvers,
                    prog,
                    vers,
                    proc,
                    opaque_auth(flavor, body2),
                    opaque_auth(flavor2, body3),
                )
            )
        elif mtype == 1:
            (stat,) = _unpack_i(data, at + 8)
            rbody: reply_body
            if stat == 0:
                flavor3, body_length3 = _unpack_2I(data, at + 12)
                if body_length3 > 400:
                    raise ValueError
                at += 20
                body4 = b"" + data[at : at + body_length3]
                at += (body_length3 + 3) & -4
                (stat2,) = _unpack_i(data, at)
                data2: accepted_data
                if stat2 == 2:
                    low, high = _unpack_2I(data, at + 4)
                    data2 = accepted_data_PROG_MISMATCH(mismatch_info(low, high))
                    at += 12
                else:
                    data2 = accepted_data_default(_accept_stat_of[stat2])
                    at += 4
                rbody = reply_body_MSG_ACCEPTED(accepted_reply(opaque_auth(flavor3, body4), data2))
            elif stat == 1:
                (stat3,) = _unpack_i(data, at + 12)
                rreply: rejected_reply
                if stat3 == 0:
                    low2, high2 = _unpack_2I(data, at + 16)
                    rreply = rejected_reply_RPC_MISMATCH(mismatch_info(low2, high2))
                    at += 24
                elif stat3 == 1:
                    (reason,) = _unpack_I(data, at + 16)
                    rreply = rejected_reply_AUTH_ERROR(reason)
                    at += 20
                else:
                    raise ValueError
                rbody = reply_body_MSG_DENIED(rreply)
            else:
                raise ValueError
            body = msg_body_REPLY(rbody)
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return rpc_msg(xid, body), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "rpc_msg", data, offset, end, limit, fault, unpack_rpc_msg
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.Enum(
            "auth_flavor",
            (
                _t.EnumMember("AUTH_NONE", 0),
                _t.EnumMember("AUTH_SYS", 1),
                _t.EnumMember("AUTH_SHORT", 2),
                _t.EnumMember("AUTH_DH", 3),
                _t.EnumMember("RPCSEC_GSS", 6),
            ),
        ),
        _t.struct("opaque_auth", flavor=_t.UINT, body=_t.Opaque(400)),
        _t.struct(
            "authsys_parms",
            stamp=_t.UINT,
            machinename=_t.String(255),
            uid=_t.UINT,
            gid=_t.UINT,
            gids=_t.Array(_t.UINT, 16),
        ),
        _t.Enum("msg_type", (_t.EnumMember("CALL", 0), _t.EnumMember("REPLY", 1))),
        _t.Enum("reply_stat", (_t.EnumMember("MSG_ACCEPTED", 0), _t.EnumMember("MSG_DENIED", 1))),
        _t.Enum(
            "accept_stat",
            (
                _t.EnumMember("SUCCESS", 0),
                _t.EnumMember("PROG_UNAVAIL", 1),
                _t.EnumMember("PROG_MISMATCH", 2),
                _t.EnumMember("PROC_UNAVAIL", 3),
                _t.EnumMember("GARBAGE_ARGS", 4),
                _t.EnumMember("SYSTEM_ERR", 5),
            ),
        ),
        _t.Enum("reject_stat", (_t.EnumMember("RPC_MISMATCH", 0), _t.EnumMember("AUTH_ERROR", 1))),
        _t.Enum(
            "auth_stat",
            (
                _t.EnumMember("AUTH_OK", 0),
                _t.EnumMember("AUTH_BADCRED", 1),
                _t.EnumMember("AUTH_REJECTEDCRED", 2),
                _t.EnumMember("AUTH_BADVERF", 3),
                _t.EnumMember("AUTH_REJECTEDVERF", 4),
                _t.EnumMember("AUTH_TOOWEAK", 5),
                _t.EnumMember("AUTH_INVALIDRESP", 6),
                _t.EnumMember("AUTH_FAILED", 7),
                _t.EnumMember("AUTH_KERB_GENERIC", 8),
                _t.EnumMember("AUTH_TIMEEXPIRE", 9),
                _t.EnumMember("AUTH_TKT_FILE", 10),
                _t.EnumMember("AUTH_DECODE", 11),
                _t.EnumMember("AUTH_NET_ADDR", 12),
                _t.EnumMember("RPCSEC_GSS_CREDPROBLEM", 13),
                _t.EnumMember("RPCSEC_GSS_CTXPROBLEM", 14),
            ),
        ),
        _t.struct(
            "call_body",
            rpcvers=_t.UINT,
            prog=_t.UINT,
            vers=_t.UINT,
            proc=_t.UINT,
            cred=_t.Ref("rpc_msg", "opaque_auth"),
            verf=_t.Ref("rpc_msg", "opaque_auth"),
        ),
        _t.struct("mismatch_info", low=_t.UINT, high=_t.UINT),
        _t.union(
            "accepted_data",
            _t.Field("stat", _t.Ref("rpc_msg", "accept_stat")),
            _t.arm(2, mismatch=_t.Ref("rpc_msg", "mismatch_info")),
            _t.arm(),
        ),
        _t.struct(
            "accepted_reply",
            verf=_t.Ref("rpc_msg", "opaque_auth"),
            data=_t.Ref("rpc_msg", "accepted_data"),
        ),
        _t.union(
            "rejected_reply",
            _t.Field("stat", _t.Ref("rpc_msg", "reject_stat")),
            _t.arm(0, mismatch=_t.Ref("rpc_msg", "mismatch_info")),
            _t.arm(1, reason=_t.UINT),
        ),
        _t.union(
            "reply_body",
            _t.Field("stat", _t.Ref("rpc_msg", "reply_stat")),
            _t.arm(0, areply=_t.Ref("rpc_msg", "accepted_reply")),
            _t.arm(1, rreply=_t.Ref("rpc_msg", "rejected_reply")),
        ),
        _t.union(
            "msg_body",
            _t.Field("mtype", _t.Ref("rpc_msg", "msg_type")),
            _t.arm(0, cbody=_t.Ref("rpc_msg", "call_body")),
            _t.arm(1, rbody=_t.Ref("rpc_msg", "reply_body")),
        ),
        _t.struct("rpc_msg", xid=_t.UINT, body=_t.Ref("rpc_msg", "msg_body")),
    )
    return "rpc_msg", types, ()


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
