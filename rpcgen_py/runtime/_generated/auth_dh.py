"""auth_dh.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

The bodies of AUTH_DH credentials and verifiers (RFC 2695 §2.4).

The client's verifier has no discriminant, although the RFC prints it as a union. All
implementations send the 12 bytes without one.
"""

from __future__ import annotations

import enum
import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

_rt.require_api(1)

MAXNETNAMELEN: typing.Final[int] = 255


class authdh_namekind(enum.IntEnum):
    ADN_FULLNAME = 0
    ADN_NICKNAME = 1


des_block: typing.TypeAlias = bytes


class authdh_fullname(msgspec.Struct, frozen=True, gc=False):
    name: str
    # the conversation key, encrypted with the common key
    key: des_block
    w1: bytes


class authdh_cred_ADN_FULLNAME(msgspec.Struct, frozen=True, gc=False):
    namekind: typing.ClassVar[authdh_namekind] = authdh_namekind.ADN_FULLNAME
    fullname: authdh_fullname

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_authdh_cred(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> authdh_cred_ADN_FULLNAME:
        return _rt.unpack_arm(cls, unpack_authdh_cred, data, limit)


class authdh_cred_ADN_NICKNAME(msgspec.Struct, frozen=True, gc=False):
    namekind: typing.ClassVar[authdh_namekind] = authdh_namekind.ADN_NICKNAME
    nickname: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_authdh_cred(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> authdh_cred_ADN_NICKNAME:
        return _rt.unpack_arm(cls, unpack_authdh_cred, data, limit)


authdh_cred: typing.TypeAlias = authdh_cred_ADN_FULLNAME | authdh_cred_ADN_NICKNAME


class authdh_verf(msgspec.Struct, frozen=True, gc=False):
    timestamp: des_block
    # zero with a nickname
    w2: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if len(self.timestamp) != 8:
                raise ValueError
            if len(self.w2) != 4:
                raise ValueError
            return _pack_8s4s(self.timestamp, self.w2)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "authdh_verf", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> authdh_verf:
        try:
            return cls(*_whole_8s4s(data))
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "authdh_verf", data, 0, len(data), limit, fault
            ) from None


class authdh_server_verf(msgspec.Struct, frozen=True, gc=False):
    timestamp_verf: des_block
    nickname: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if len(self.timestamp_verf) != 8:
                raise ValueError
            return _pack_8sI(self.timestamp_verf, self.nickname)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "authdh_server_verf", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> authdh_server_verf:
        try:
            return cls(*_whole_8sI(data))
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "authdh_server_verf", data, 0, len(data), limit, fault
            ) from None


# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_authdh_namekind_of = {member.value: member for member in authdh_namekind}
_pack_8s4s = struct.Struct(">8s4s").pack
_pack_8sI = struct.Struct(">8sI").pack
_pack_iI = struct.Struct(">iI").pack
_pack_iI_ns_8s4s_255 = _rt.short_packers("iI", "8s4s", 2, 255)
_unpack_8s4s = struct.Struct(">8s4s").unpack_from
_unpack_8sI = struct.Struct(">8sI").unpack_from
_unpack_I = struct.Struct(">I").unpack_from
_unpack_I_text_8s4s = _rt.text_unpackers("I{}8s4s")
_unpack_i = struct.Struct(">i").unpack_from
_whole_8s4s = struct.Struct(">8s4s").unpack
_whole_8sI = struct.Struct(">8sI").unpack

pack_authdh_verf = authdh_verf.to_xdr
pack_authdh_server_verf = authdh_server_verf.to_xdr


def pack_authdh_cred(value: authdh_cred, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        if kind is authdh_cred_ADN_FULLNAME:
            fullname = arm.fullname
            try:
                name = str.encode(fullname.name)
            except UnicodeEncodeError:
                name = fullname.name.encode("utf-8", "surrogateescape")
            name_length = len(name)
            if len(fullname.key) != 8:
                raise ValueError
            if len(fullname.w1) != 4:
                raise ValueError
            return _pack_iI_ns_8s4s_255[name_length](
                0, name_length, name, fullname.key, fullname.w1
            )
        if kind is authdh_cred_ADN_NICKNAME:
            return _pack_iI(1, arm.nickname)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "authdh_cred", value, limit, fault) from None


def unpack_authdh_cred(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[authdh_cred, int]:
    at = offset
    try:
        (namekind,) = _unpack_i(data, at)
        result: authdh_cred
        if namekind == 0:
            unpack = _unpack_I_text_8s4s[data[at + 7]]
            name_length, name, key, w1 = unpack(data, at + 4)
            at += (name_length + 23) & -4
            if name_length > 255:
                raise ValueError
            try:
                name = name.decode()
            except UnicodeDecodeError:
                name = name.decode("utf-8", "surrogateescape")
            result = authdh_cred_ADN_FULLNAME(authdh_fullname(name, key, w1))
        elif namekind == 1:
            (nickname,) = _unpack_I(data, at + 4)
            result = authdh_cred_ADN_NICKNAME(nickname)
            at += 8
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "authdh_cred", data, offset, end, limit, fault, unpack_authdh_cred
        ) from None


def unpack_authdh_verf(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[authdh_verf, int]:
    at = offset
    try:
        if at + 12 > end:
            raise EOFError
        return authdh_verf(*_unpack_8s4s(data, at)), at + 12
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "authdh_verf", data, offset, end, limit, fault, unpack_authdh_verf
        ) from None


def unpack_authdh_server_verf(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[authdh_server_verf, int]:
    at = offset
    try:
        if at + 12 > end:
            raise EOFError
        return authdh_server_verf(*_unpack_8sI(data, at)), at + 12
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "authdh_server_verf", data, offset, end, limit, fault, unpack_authdh_server_verf
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.Enum(
            "authdh_namekind", (_t.EnumMember("ADN_FULLNAME", 0), _t.EnumMember("ADN_NICKNAME", 1))
        ),
        _t.struct(
            "authdh_fullname", name=_t.String(255), key=_t.FixedOpaque(8), w1=_t.FixedOpaque(4)
        ),
        _t.union(
            "authdh_cred",
            _t.Field("namekind", _t.Ref("auth_dh", "authdh_namekind")),
            _t.arm(0, fullname=_t.Ref("auth_dh", "authdh_fullname")),
            _t.arm(1, nickname=_t.UINT),
        ),
        _t.struct("authdh_verf", timestamp=_t.FixedOpaque(8), w2=_t.FixedOpaque(4)),
        _t.struct("authdh_server_verf", timestamp_verf=_t.FixedOpaque(8), nickname=_t.UINT),
    )
    return "auth_dh", types, ()


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
