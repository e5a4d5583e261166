"""rpcsec_gss.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

RPCSEC_GSS, version 1 (RFC 2203 §5).

This file differs from the RFC in three ways. The credential is a struct, because version 1 is
the only version. Its service is an integer, because servers ignore it during context creation.
Arguments and results are opaque, because their types depend on the procedure.
"""

from __future__ import annotations

import enum
import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

_rt.require_api(1)

RPCSEC_GSS_VERS_1: typing.Final[int] = 1
RPCSEC_GSS_MAXSEQ: typing.Final[int] = 2147483648


class rpc_gss_proc(enum.IntEnum):
    RPCSEC_GSS_DATA = 0
    RPCSEC_GSS_INIT = 1
    RPCSEC_GSS_CONTINUE_INIT = 2
    RPCSEC_GSS_DESTROY = 3


class rpc_gss_service(enum.IntEnum):
    rpc_gss_svc_none = 1
    rpc_gss_svc_integrity = 2
    rpc_gss_svc_privacy = 3


class rpc_gss_cred(msgspec.Struct, frozen=True, gc=False):
    """The body of a credential."""

    vers: int
    proc: int
    seq_num: int
    service: int
    handle: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            handle = self.handle
            handle_length = len(handle)
            if handle_length > limit:
                raise ValueError
            return _pack_5I_ns[handle_length](
                self.vers, self.proc, self.seq_num, self.service, handle_length, handle
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "rpc_gss_cred", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> rpc_gss_cred:
        try:
            end = len(data)
            vers, proc, seq_num, service, handle_length = _unpack_5I(data, 0)
            if handle_length > limit:
                raise ValueError
            at = 20
            handle = b"" + data[at : at + handle_length]
            at += (handle_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(vers, proc, seq_num, service, handle)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "rpc_gss_cred", data, 0, len(data), limit, fault
            ) from None


class rpc_gss_init_arg(msgspec.Struct, frozen=True, gc=False):
    """The arguments and the result of RPCSEC_GSS_INIT and RPCSEC_GSS_CONTINUE_INIT."""

    gss_token: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            gss_token = self.gss_token
            gss_token_length = len(gss_token)
            if gss_token_length > limit:
                raise ValueError
            return _pack_I_ns[gss_token_length](gss_token_length, gss_token)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "rpc_gss_init_arg", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> rpc_gss_init_arg:
        try:
            end = len(data)
            (gss_token_length,) = _unpack_I(data, 0)
            if gss_token_length > limit:
                raise ValueError
            at = 4
            gss_token = b"" + data[at : at + gss_token_length]
            at += (gss_token_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(gss_token)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "rpc_gss_init_arg", data, 0, len(data), limit, fault
            ) from None


class rpc_gss_init_res(msgspec.Struct, frozen=True, gc=False):
    handle: bytes
    gss_major: int
    gss_minor: int
    seq_window: int
    gss_token: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            handle = self.handle
            handle_length = len(handle)
            if handle_length > limit:
                raise ValueError
            gss_token = self.gss_token
            gss_token_length = len(gss_token)
            if gss_token_length > limit:
                raise ValueError
            head = _pack_I_ns_4I[handle_length](
                handle_length,
                handle,
                self.gss_major,
                self.gss_minor,
                self.seq_window,
                gss_token_length,
            )
            return head + _pack_ns[gss_token_length](gss_token)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "rpc_gss_init_res", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> rpc_gss_init_res:
        try:
            end = len(data)
            (handle_length,) = _unpack_I(data, 0)
            if handle_length > limit:
                raise ValueError
            at = 4
            handle = b"" + data[at : at + handle_length]
            at += (handle_length + 3) & -4
            gss_major, gss_minor, seq_window, gss_token_length = _unpack_4I(data, at)
            if gss_token_length > limit:
                raise ValueError
            at += 16
            gss_token = b"" + data[at : at + gss_token_length]
            at += (gss_token_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(handle, gss_major, gss_minor, seq_window, gss_token)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "rpc_gss_init_res", data, 0, len(data), limit, fault
            ) from None


class rpc_gss_integ_data(msgspec.Struct, frozen=True, gc=False):
    """Integrity-protected arguments or results. Both fields also cover a sequence number."""

    databody_integ: bytes
    checksum: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            databody_integ = self.databody_integ
            databody_integ_length = len(databody_integ)
            if databody_integ_length > limit:
                raise ValueError
            checksum = self.checksum
            checksum_length = len(checksum)
            if checksum_length > limit:
                raise ValueError
            head = _pack_I_ns_I[databody_integ_length](
                databody_integ_length, databody_integ, checksum_length
            )
            return head + _pack_ns[checksum_length](checksum)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "rpc_gss_integ_data", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> rpc_gss_integ_data:
        try:
            end = len(data)
            (databody_integ_length,) = _unpack_I(data, 0)
            if databody_integ_length > limit:
                raise ValueError
            at = 4
            databody_integ = b"" + data[at : at + databody_integ_length]
            at += (databody_integ_length + 3) & -4
            (checksum_length,) = _unpack_I(data, at)
            if checksum_length > limit:
                raise ValueError
            at += 4
            checksum = b"" + data[at : at + checksum_length]
            at += (checksum_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(databody_integ, checksum)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "rpc_gss_integ_data", data, 0, len(data), limit, fault
            ) from None


# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_pack_5I_ns = _rt.Packers("5I", "s", "")
_pack_I_ns = _rt.Packers("I", "s", "")
_pack_I_ns_4I = _rt.Packers("I", "s", "4I")
_pack_I_ns_I = _rt.Packers("I", "s", "I")
_pack_ns = _rt.Packers("", "s", "")
_unpack_4I = struct.Struct(">4I").unpack_from
_unpack_5I = struct.Struct(">5I").unpack_from
_unpack_I = struct.Struct(">I").unpack_from

pack_rpc_gss_cred = rpc_gss_cred.to_xdr
pack_rpc_gss_init_arg = rpc_gss_init_arg.to_xdr
pack_rpc_gss_init_res = rpc_gss_init_res.to_xdr
pack_rpc_gss_integ_data = rpc_gss_integ_data.to_xdr


def unpack_rpc_gss_cred(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[rpc_gss_cred, int]:
    at = offset
    try:
        vers, proc, seq_num, service, handle_length = _unpack_5I(data, at)
        if handle_length > limit:
            raise ValueError
        at += 20
        handle = b"" + data[at : at + handle_length]
        at += (handle_length + 3) & -4
        if at > end:
            raise EOFError
        return rpc_gss_cred(vers, proc, seq_num, service, handle), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "rpc_gss_cred", data, offset, end, limit, fault, unpack_rpc_gss_cred
        ) from None


def unpack_rpc_gss_init_arg(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[rpc_gss_init_arg, int]:
    at = offset
    try:
        (gss_token_length,) = _unpack_I(data, at)
        if gss_token_length > limit:
            raise ValueError
        at += 4
        gss_token = b"" + data[at : at + gss_token_length]
        at += (gss_token_length + 3) & -4
        if at > end:
            raise EOFError
        return rpc_gss_init_arg(gss_token), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "rpc_gss_init_arg", data, offset, end, limit, fault, unpack_rpc_gss_init_arg
        ) from None


def unpack_rpc_gss_init_res(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[rpc_gss_init_res, int]:
    at = offset
    try:
        (handle_length,) = _unpack_I(data, at)
        if handle_length > limit:
            raise ValueError
        at += 4
        handle = b"" + data[at : at + handle_length]
        at += (handle_length + 3) & -4
        gss_major, gss_minor, seq_window, gss_token_length = _unpack_4I(data, at)
        if gss_token_length > limit:
            raise ValueError
        at += 16
        gss_token = b"" + data[at : at + gss_token_length]
        at += (gss_token_length + 3) & -4
        if at > end:
            raise EOFError
        return rpc_gss_init_res(handle, gss_major, gss_minor, seq_window, gss_token), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "rpc_gss_init_res", data, offset, end, limit, fault, unpack_rpc_gss_init_res
        ) from None


def unpack_rpc_gss_integ_data(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[rpc_gss_integ_data, int]:
    at = offset
    try:
        (databody_integ_length,) = _unpack_I(data, at)
        if databody_integ_length > limit:
            raise ValueError
        at += 4
        databody_integ = b"" + data[at : at + databody_integ_length]
        at += (databody_integ_length + 3) & -4
        (checksum_length,) = _unpack_I(data, at)
        if checksum_length > limit:
            raise ValueError
        at += 4
        checksum = b"" + data[at : at + checksum_length]
        at += (checksum_length + 3) & -4
        if at > end:
            raise EOFError
        return rpc_gss_integ_data(databody_integ, checksum), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "rpc_gss_integ_data", data, offset, end, limit, fault, unpack_rpc_gss_integ_data
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.Enum(
            "rpc_gss_proc",
            (
                _t.EnumMember("RPCSEC_GSS_DATA", 0),
                _t.EnumMember("RPCSEC_GSS_INIT", 1),
                _t.EnumMember("RPCSEC_GSS_CONTINUE_INIT", 2),
                _t.EnumMember("RPCSEC_GSS_DESTROY", 3),
            ),
        ),
        _t.Enum(
            "rpc_gss_service",
            (
                _t.EnumMember("rpc_gss_svc_none", 1),
                _t.EnumMember("rpc_gss_svc_integrity", 2),
                _t.EnumMember("rpc_gss_svc_privacy", 3),
            ),
        ),
        _t.struct(
            "rpc_gss_cred",
            vers=_t.UINT,
            proc=_t.UINT,
            seq_num=_t.UINT,
            service=_t.UINT,
            handle=_t.Opaque(None),
        ),
        _t.struct("rpc_gss_init_arg", gss_token=_t.Opaque(None)),
        _t.struct(
            "rpc_gss_init_res",
            handle=_t.Opaque(None),
            gss_major=_t.UINT,
            gss_minor=_t.UINT,
            seq_window=_t.UINT,
            gss_token=_t.Opaque(None),
        ),
        _t.struct("rpc_gss_integ_data", databody_integ=_t.Opaque(None), checksum=_t.Opaque(None)),
    )
    return "rpcsec_gss", types, ()


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
