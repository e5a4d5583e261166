"""command.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

The commands in the replicated log: the `data` of an ENTRY_NORMAL entry, at command version 1.

Applying a command must be deterministic, so that all nodes reach the same state. It may depend
only on the command and the current state, never on a clock, a random number or a node's
settings. Never change these encodings, because later releases must still read them.
"""

from __future__ import annotations

import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

from . import kv as _kv

_rt.require_api(1)

# %#include "kv.h"
COMMAND_VERSION: typing.Final[int] = 1
# Kinds of commands. A new kind takes the next free number.
COMMAND_PUT: typing.Final[int] = 1
COMMAND_DELETE: typing.Final[int] = 2
COMMAND_TXN: typing.Final[int] = 3
COMMAND_COMPACT: typing.Final[int] = 4
COMMAND_LEASE_GRANT: typing.Final[int] = 5
COMMAND_LEASE_REVOKE: typing.Final[int] = 6
COMMAND_LEASE_KEEPALIVE: typing.Final[int] = 7
# The next five are proposed by the leader itself and have no origin.
COMMAND_EXPIRE: typing.Final[int] = 8
COMMAND_CLOCK: typing.Final[int] = 9
COMMAND_ALARM: typing.Final[int] = 10
COMMAND_FEATURE_LEVEL: typing.Final[int] = 11
COMMAND_TIME: typing.Final[int] = 12
# Feature level 2.
COMMAND_INCREMENT: typing.Final[int] = 13
COMMAND_EXPIRIES_MAX: typing.Final[int] = 4096
# The command was rejected.
RESULT_REFUSED: typing.Final[int] = 0


class command_span(msgspec.Struct, frozen=True, gc=False):
    """The keys from `start` up to `stop`. An empty `stop` means no upper bound."""

    start: bytes
    stop: bytes


command_name: typing.TypeAlias = bytes


class command_rule(msgspec.Struct, frozen=True, gc=False):
    """Key ranges in each of `namespaces`, or in all namespaces if that list is empty."""

    namespaces: tuple[command_name, ...]
    spans: tuple[command_span, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            namespaces: typing.Collection[command_name],
            spans: typing.Collection[command_span],
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.namespaces.__class__ is not tuple:
            _rt.convert_field(self, "namespaces", _rt.to_tuple)
        if self.spans.__class__ is not tuple:
            _rt.convert_field(self, "spans", _rt.to_tuple)


class command_rights(msgspec.Struct, frozen=True, gc=False):
    """The keys that the access policy lets a caller use. The policy's size limit bounds these lists."""

    rules: tuple[command_rule, ...]

    if typing.TYPE_CHECKING:

        def __init__(self, rules: typing.Collection[command_rule]) -> None: ...

    def __post_init__(self) -> None:
        if self.rules.__class__ is not tuple:
            _rt.convert_field(self, "rules", _rt.to_tuple)


class command_origin(msgspec.Struct, frozen=True, gc=False):
    """The client that sent the write."""

    # As in `kv_request_header`.
    session: int
    session_opened: int
    sequence: int
    lowest_unanswered: int
    # Hash of the namespace and the write as the client sent it, which distinguishes a retry from a
    # different write with the same sequence number. 0: no session.
    checksum: int
    # Revision of the access policy that allowed the write, or 0 if there was none. The write is
    # rejected if a newer policy has taken effect since. All bits set: allowed under any policy.
    policy: int
    # Hash of the caller's authenticated name, such as its account or host, used to give callers
    # equal shares of the sessions. 0: no session, or a node's own session.
    caller: int
    name_space: bytes
    # The write is rejected if it refers to a lease with keys outside this set. Absent if it refers
    # to no lease, or if the policy does not restrict the caller.
    lease_rights: command_rights | None

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            name_space = self.name_space
            name_space_length = len(name_space)
            lease_rights = self.lease_rights
            if lease_rights is None:
                return _pack_7QI_ns_I_255[name_space_length](
                    self.session,
                    self.session_opened,
                    self.sequence,
                    self.lowest_unanswered,
                    self.checksum,
                    self.policy,
                    self.caller,
                    name_space_length,
                    name_space,
                    0,
                )
            rules = lease_rights.rules
            if rules.__class__ is not tuple:
                rules = _rt.to_tuple(rules)
            rules_count = len(rules)
            if rules_count > limit:
                raise ValueError
            out: list[bytes] = [
                _pack_7QI_ns_2I_255[name_space_length](
                    self.session,
                    self.session_opened,
                    self.sequence,
                    self.lowest_unanswered,
                    self.checksum,
                    self.policy,
                    self.caller,
                    name_space_length,
                    name_space,
                    1,
                    rules_count,
                )
            ]
            for rules_item in rules:
                namespaces = rules_item.namespaces
                if namespaces.__class__ is not tuple:
                    namespaces = _rt.to_tuple(namespaces)
                namespaces_count = len(namespaces)
                if namespaces_count > limit:
                    raise ValueError
                out.append(_pack_I(namespaces_count))
                for namespaces_item in namespaces:
                    namespaces_item_length = len(namespaces_item)
                    out.append(
                        _pack_I_ns_8192[namespaces_item_length](
                            namespaces_item_length, namespaces_item
                        )
                    )
                spans = rules_item.spans
                if spans.__class__ is not tuple:
                    spans = _rt.to_tuple(spans)
                spans_count = len(spans)
                if spans_count > limit:
                    raise ValueError
                out.append(_pack_I(spans_count))
                for spans_item in spans:
                    start = spans_item.start
                    start_length = len(start)
                    if start_length > limit:
                        raise ValueError
                    stop = spans_item.stop
                    stop_length = len(stop)
                    if stop_length > limit:
                        raise ValueError
                    out.append(_pack_I_ns_I[start_length](start_length, start, stop_length))
                    out.append(_pack_ns[stop_length](stop))
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "command_origin", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> command_origin:
        return _rt.unpack_whole(unpack_command_origin, data, limit)


class command_lease_grant(msgspec.Struct, frozen=True, gc=False):
    # Chosen by the proposing node, and never 0. The command is rejected if the lease exists.
    lease: int
    ttl_ms: int


class command_expire(msgspec.Struct, frozen=True, gc=False):
    """Expired leases, each with its renewal count. A lease that has been renewed since is skipped."""

    leases: tuple[int, ...]
    renewals: tuple[int, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self, leases: typing.Collection[int], renewals: typing.Collection[int]
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.leases.__class__ is not tuple:
            _rt.convert_field(self, "leases", _rt.to_tuple)
        if self.renewals.__class__ is not tuple:
            _rt.convert_field(self, "renewals", _rt.to_tuple)


class command_alarm(msgspec.Struct, frozen=True, gc=False):
    """Raise or clear an alarm."""

    # KV_ALARM_...
    kind: int
    node_id: int
    raised: bool
    message: str

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            raised: typing.Any = self.raised
            if raised is not False and raised is not True:
                raised = _rt.to_bool(raised)
            try:
                message = str.encode(self.message)
            except UnicodeEncodeError:
                message = self.message.encode("utf-8", "surrogateescape")
            message_length = len(message)
            return _pack_iQ3xbI_ns_1024[message_length](
                self.kind, self.node_id, raised, message_length, message
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "command_alarm", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> command_alarm:
        try:
            end = len(data)
            kind, node_id, raised, message_length = _unpack_iQ2I(data, 0)
            if message_length > 1024:
                raise ValueError
            at = 20
            message = str(data[at : at + message_length], "utf-8", "surrogateescape")
            at += (message_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(kind, node_id, _rt.BOOLS[raised], message)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "command_alarm", data, 0, len(data), limit, fault
            ) from None


class command_change_COMMAND_PUT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 1
    put: _kv.kv_put_op


class command_change_COMMAND_DELETE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 2
    deletion: _kv.kv_delete_op


class command_change_COMMAND_TXN(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 3
    txn: _kv.kv_txn_op


class command_change_COMMAND_COMPACT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 4
    revision: int


class command_change_COMMAND_LEASE_GRANT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 5
    grant: command_lease_grant


class command_change_COMMAND_LEASE_REVOKE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 6
    revoked: int


class command_change_COMMAND_LEASE_KEEPALIVE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 7
    kept: int


class command_change_COMMAND_EXPIRE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 8
    expire: command_expire


class command_change_COMMAND_CLOCK(msgspec.Struct, frozen=True, gc=False):
    """Milliseconds elapsed on the leader's boot clock since its previous COMMAND_CLOCK or its
    election, up to a limit.
    """

    kind: typing.ClassVar[int] = 9
    # Milliseconds elapsed on the leader's boot clock since its previous COMMAND_CLOCK or its
    # election, up to a limit.
    elapsed_ms: int


class command_change_COMMAND_ALARM(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 10
    alarm: command_alarm


class command_change_COMMAND_FEATURE_LEVEL(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 11
    level: int


class command_change_COMMAND_TIME(msgspec.Struct, frozen=True, gc=False):
    """Unix time in seconds on the leader's clock, used to detect abandoned sessions."""

    kind: typing.ClassVar[int] = 12
    # Unix time in seconds on the leader's clock, used to detect abandoned sessions.
    second: int


class command_change_COMMAND_INCREMENT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 13
    increment: _kv.kv_increment_op


command_change: typing.TypeAlias = (
    command_change_COMMAND_PUT
    | command_change_COMMAND_DELETE
    | command_change_COMMAND_TXN
    | command_change_COMMAND_COMPACT
    | command_change_COMMAND_LEASE_GRANT
    | command_change_COMMAND_LEASE_REVOKE
    | command_change_COMMAND_LEASE_KEEPALIVE
    | command_change_COMMAND_EXPIRE
    | command_change_COMMAND_CLOCK
    | command_change_COMMAND_ALARM
    | command_change_COMMAND_FEATURE_LEVEL
    | command_change_COMMAND_TIME
    | command_change_COMMAND_INCREMENT
)


class command(msgspec.Struct, frozen=True, gc=False):
    origin: command_origin
    change: command_change

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            origin = self.origin
            name_space = origin.name_space
            name_space_length = len(name_space)
            lease_rights = origin.lease_rights
            out: list[bytes] = []
            arm: typing.Any = self.change
            kind = arm.__class__
            if lease_rights is None:
                out.append(
                    _pack_7QI_ns_Ii_255[name_space_length](
                        origin.session,
                        origin.session_opened,
                        origin.sequence,
                        origin.lowest_unanswered,
                        origin.checksum,
                        origin.policy,
                        origin.caller,
                        name_space_length,
                        name_space,
                        0,
                        arm.kind,
                    )
                )
            else:
                rules = lease_rights.rules
                if rules.__class__ is not tuple:
                    rules = _rt.to_tuple(rules)
                rules_count = len(rules)
                if rules_count > limit:
                    raise ValueError
                out.append(
                    _pack_7QI_ns_2I_255[name_space_length](
                        origin.session,
                        origin.session_opened,
                        origin.sequence,
                        origin.lowest_unanswered,
                        origin.checksum,
                        origin.policy,
                        origin.caller,
                        name_space_length,
                        name_space,
                        1,
                        rules_count,
                    )
                )
                for rules_item in rules:
                    namespaces = rules_item.namespaces
                    if namespaces.__class__ is not tuple:
                        namespaces = _rt.to_tuple(namespaces)
                    namespaces_count = len(namespaces)
                    if namespaces_count > limit:
                        raise ValueError
                    out.append(_pack_I(namespaces_count))
                    for namespaces_item in namespaces:
                        namespaces_item_length = len(namespaces_item)
                        out.append(
                            _pack_I_ns_8192[namespaces_item_length](
                                namespaces_item_length, namespaces_item
                            )
                        )
                    spans = rules_item.spans
                    if spans.__class__ is not tuple:
                        spans = _rt.to_tuple(spans)
                    spans_count = len(spans)
                    if spans_count > limit:
                        raise ValueError
                    out.append(_pack_I(spans_count))
                    for spans_item in spans:
                        start = spans_item.start
                        start_length = len(start)
                        if start_length > limit:
                            raise ValueError
                        stop = spans_item.stop
                        stop_length = len(stop)
                        if stop_length > limit:
                            raise ValueError
                        out.append(_pack_I_ns_I[start_length](start_length, start, stop_length))
                        out.append(_pack_ns[stop_length](stop))
                out.append(_pack_i(arm.kind))
            if kind is command_change_COMMAND_PUT:
                out.append(_kv.pack_kv_put_op(arm.put, limit))
            elif kind is command_change_COMMAND_DELETE:
                out.append(_kv.pack_kv_delete_op(arm.deletion, limit))
            elif kind is command_change_COMMAND_TXN:
                out.append(_kv.pack_kv_txn_op(arm.txn, limit))
            elif kind is command_change_COMMAND_COMPACT:
                out.append(_pack_Q(arm.revision))
            elif kind is command_change_COMMAND_LEASE_GRANT:
                grant = arm.grant
                out.append(_pack_2Q(grant.lease, grant.ttl_ms))
            elif kind is command_change_COMMAND_LEASE_REVOKE:
                out.append(_pack_Q(arm.revoked))
            elif kind is command_change_COMMAND_LEASE_KEEPALIVE:
                out.append(_pack_Q(arm.kept))
            elif kind is command_change_COMMAND_EXPIRE:
                expire = arm.expire
                leases = expire.leases
                if leases.__class__ is not tuple:
                    leases = _rt.to_tuple(leases)
                leases_count = len(leases)
                out.append(_pack_I(leases_count))
                out.append(_pack_nQ_4096[leases_count](*leases))
                renewals = expire.renewals
                if renewals.__class__ is not tuple:
                    renewals = _rt.to_tuple(renewals)
                renewals_count = len(renewals)
                out.append(_pack_I(renewals_count))
                out.append(_pack_nQ_4096[renewals_count](*renewals))
            elif kind is command_change_COMMAND_CLOCK:
                out.append(_pack_I(arm.elapsed_ms))
            elif kind is command_change_COMMAND_ALARM:
                alarm = arm.alarm
                raised: typing.Any = alarm.raised
                if raised is not False and raised is not True:
                    raised = _rt.to_bool(raised)
                try:
                    message = str.encode(alarm.message)
                except UnicodeEncodeError:
                    message = alarm.message.encode("utf-8", "surrogateescape")
                message_length = len(message)
                out.append(
                    _pack_iQ3xbI_ns_1024[message_length](
                        alarm.kind, alarm.node_id, raised, message_length, message
                    )
                )
            elif kind is command_change_COMMAND_FEATURE_LEVEL:
                out.append(_pack_I(arm.level))
            elif kind is command_change_COMMAND_TIME:
                out.append(_pack_I(arm.second))
            elif kind is command_change_COMMAND_INCREMENT:
                out.append(_kv.pack_kv_increment_op(arm.increment, limit))
            else:
                raise ValueError
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "command", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> command:
        return _rt.unpack_whole(unpack_command, data, limit)


class command_put_done(msgspec.Struct, frozen=True, gc=False):
    revision: int
    previous: _kv.kv_item | None


class command_delete_done(msgspec.Struct, frozen=True, gc=False):
    revision: int
    seen_revision: int
    deleted: _kv.kv_deleted


class command_txn_done(msgspec.Struct, frozen=True, gc=False):
    revision: int
    seen_revision: int
    succeeded: bool
    results: tuple[_kv.kv_operation_result, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            revision: int,
            seen_revision: int,
            succeeded: bool,
            results: typing.Collection[_kv.kv_operation_result],
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.results.__class__ is not tuple:
            _rt.convert_field(self, "results", _rt.to_tuple)


class command_increment_done(msgspec.Struct, frozen=True, gc=False):
    revision: int
    value: int


class command_lease_revoked(msgspec.Struct, frozen=True, gc=False):
    revision: int
    count: int


class command_lease_granted(msgspec.Struct, frozen=True, gc=False):
    lease: int
    ttl_ms: int


class command_lease_kept(msgspec.Struct, frozen=True, gc=False):
    ttl_ms: int


class command_refused(msgspec.Struct, frozen=True, gc=False):
    """The code of a rejected command, and the fields of its `kv_error`."""

    code: int
    message: str
    reason: int
    lease: int


class command_result_RESULT_REFUSED(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 0
    refused: command_refused


class command_result_COMMAND_PUT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 1
    put: command_put_done


class command_result_COMMAND_DELETE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 2
    deletion: command_delete_done


class command_result_COMMAND_TXN(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 3
    txn: command_txn_done


class command_result_COMMAND_COMPACT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 4


class command_result_COMMAND_LEASE_GRANT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 5
    granted: command_lease_granted


class command_result_COMMAND_LEASE_REVOKE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 6
    revoked: command_lease_revoked


class command_result_COMMAND_LEASE_KEEPALIVE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 7
    kept: command_lease_kept


class command_result_COMMAND_INCREMENT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 13
    increment: command_increment_done


# The result of a client's command, tagged with the command's kind.
command_result: typing.TypeAlias = (
    command_result_RESULT_REFUSED
    | command_result_COMMAND_PUT
    | command_result_COMMAND_DELETE
    | command_result_COMMAND_TXN
    | command_result_COMMAND_COMPACT
    | command_result_COMMAND_LEASE_GRANT
    | command_result_COMMAND_LEASE_REVOKE
    | command_result_COMMAND_LEASE_KEEPALIVE
    | command_result_COMMAND_INCREMENT
)

# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_pack_2Q = struct.Struct(">2Q").pack
_pack_2Q3xbI = struct.Struct(">2Q3x?I").pack
_pack_7QI_ns_2I_255 = _rt.short_packers("7QI", "2I", 8, 255)
_pack_7QI_ns_I_255 = _rt.short_packers("7QI", "I", 8, 255)
_pack_7QI_ns_Ii_255 = _rt.short_packers("7QI", "Ii", 8, 255)
_pack_I = struct.Struct(">I").pack
_pack_I_ns_8192 = _rt.Packers("I", "s", "", 8192)
_pack_I_ns_I = _rt.Packers("I", "s", "I")
_pack_Q = struct.Struct(">Q").pack
_pack_QI = struct.Struct(">QI").pack
_pack_Qq = struct.Struct(">Qq").pack
_pack_i = struct.Struct(">i").pack
_pack_iI_ns_iQ_1024 = _rt.Packers("iI", "s", "iQ", 1024)
_pack_iQ3xbI_ns_1024 = _rt.Packers("iQ3x?I", "s", "", 1024)
_pack_nQ_4096 = _rt.Packers("", "Q", "", 4096)
_pack_ns = _rt.Packers("", "s", "")
_unpack_2Q = struct.Struct(">2Q").unpack_from
_unpack_2Q2I = struct.Struct(">2Q2I").unpack_from
_unpack_7QI_text_I = _rt.text_unpackers("7QI{}I")
_unpack_I = struct.Struct(">I").unpack_from
_unpack_Q = struct.Struct(">Q").unpack_from
_unpack_QI = struct.Struct(">QI").unpack_from
_unpack_Qq = struct.Struct(">Qq").unpack_from
_unpack_i = struct.Struct(">i").unpack_from
_unpack_iI = struct.Struct(">iI").unpack_from
_unpack_iQ = struct.Struct(">iQ").unpack_from
_unpack_iQ2I = struct.Struct(">iQ2I").unpack_from
_unpack_nQ = _rt.Unpackers("Q")

pack_command_origin = command_origin.to_xdr
pack_command_alarm = command_alarm.to_xdr
pack_command = command.to_xdr


def unpack_command_origin(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[command_origin, int]:
    at = offset
    try:
        unpack = _unpack_7QI_text_I[data[at + 59]]
        (
            session,
            session_opened,
            sequence,
            lowest_unanswered,
            checksum,
            policy,
            caller,
            name_space_length,
            name_space,
            lease_rights_flag,
        ) = unpack(data, at)
        at += (name_space_length + 67) & -4
        if name_space_length > 255:
            raise ValueError
        lease_rights: command_rights | None
        if lease_rights_flag == 1:
            (rules_count,) = _unpack_I(data, at)
            at += 4
            rules: tuple[command_rule, ...] = ()
            if rules_count:
                if rules_count > limit:
                    raise ValueError
                if rules_count * 8 > end - at:
                    raise EOFError
                rules_items: list[command_rule] = []
                for _ in range(rules_count):
                    (namespaces_count,) = _unpack_I(data, at)
                    at += 4
                    namespaces: tuple[command_name, ...] = ()
                    if namespaces_count:
                        if namespaces_count > limit:
                            raise ValueError
                        if namespaces_count * 4 > end - at:
                            raise EOFError
                        namespaces_items: list[command_name] = []
                        for _ in range(namespaces_count):
                            (namespaces_item_length,) = _unpack_I(data, at)
                            if namespaces_item_length > 8192:
                                raise ValueError
                            at += 4
                            namespaces_item = b"" + data[at : at + namespaces_item_length]
                            at += (namespaces_item_length + 3) & -4
                            namespaces_items.append(namespaces_item)
                        namespaces = tuple(namespaces_items)
                    (spans_count,) = _unpack_I(data, at)
                    at += 4
                    spans: tuple[command_span, ...] = ()
                    if spans_count:
                        if spans_count > limit:
                            raise ValueError
                        if spans_count * 8 > end - at:
                            raise EOFError
                        spans_items: list[command_span] = []
                        for _ in range(spans_count):
                            (start_length,) = _unpack_I(data, at)
                            if start_length > limit:
                                raise ValueError
                            at += 4
                            start = b"" + data[at : at + start_length]
                            at += (start_length + 3) & -4
                            (stop_length,) = _unpack_I(data, at)
                            if stop_length > limit:
                                raise ValueError
                            at += 4
                            stop = b"" + data[at : at + stop_length]
                            at += (stop_length + 3) & -4
                            spans_items.append(command_span(start, stop))
                        spans = tuple(spans_items)
                    rules_items.append(command_rule(namespaces, spans))
                rules = tuple(rules_items)
            lease_rights = command_rights(rules)
        elif lease_rights_flag == 0:
            lease_rights = None
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return (
            command_origin(
                session,
                session_opened,
                sequence,
                lowest_unanswered,
                checksum,
                policy,
                caller,
                name_space,
                lease_rights,
            ),
            at,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "command_origin", data, offset, end, limit, fault, unpack_command_origin
        ) from None


def unpack_command_alarm(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[command_alarm, int]:
    at = offset
    try:
        kind, node_id, raised, message_length = _unpack_iQ2I(data, at)
        if message_length > 1024:
            raise ValueError
        at += 20
        message = str(data[at : at + message_length], "utf-8", "surrogateescape")
        at += (message_length + 3) & -4
        if at > end:
            raise EOFError
        return command_alarm(kind, node_id, _rt.BOOLS[raised], message), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "command_alarm", data, offset, end, limit, fault, unpack_command_alarm
        ) from None


def unpack_command(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[command, int]:
    at = offset
    try:
        unpack = _unpack_7QI_text_I[data[at + 59]]
        (
            session,
            session_opened,
            sequence,
            lowest_unanswered,
            checksum,
            policy,
            caller,
            name_space_length,
            name_space,
            lease_rights_flag,
        ) = unpack(data, at)
        at += (name_space_length + 67) & -4
        if name_space_length > 255:
            raise ValueError
        lease_rights: command_rights | None
        if lease_rights_flag == 1:
            (rules_count,) = _unpack_I(data, at)
            at += 4
            rules: tuple[command_rule, ...] = ()
            if rules_count:
                if rules_count > limit:
                    raise ValueError
                if rules_count * 8 > end - at:
                    raise EOFError
                rules_items: list[command_rule] = []
                for _ in range(rules_count):
                    (namespaces_count,) = _unpack_I(data, at)
                    at += 4
                    namespaces: tuple[command_name, ...] = ()
                    if namespaces_count:
                        if namespaces_count > limit:
                            raise ValueError
                        if namespaces_count * 4 > end - at:
                            raise EOFError
                        namespaces_items: list[command_name] = []
                        for _ in range(namespaces_count):
                            (namespaces_item_length,) = _unpack_I(data, at)
                            if namespaces_item_length > 8192:
                                raise ValueError
                            at += 4
                            namespaces_item = b"" + data[at : at + namespaces_item_length]
                            at += (namespaces_item_length + 3) & -4
                            namespaces_items.append(namespaces_item)
                        namespaces = tuple(namespaces_items)
                    (spans_count,) = _unpack_I(data, at)
                    at += 4
                    spans: tuple[command_span, ...] = ()
                    if spans_count:
                        if spans_count > limit:
                            raise ValueError
                        if spans_count * 8 > end - at:
                            raise EOFError
                        spans_items: list[command_span] = []
                        for _ in range(spans_count):
                            (start_length,) = _unpack_I(data, at)
                            if start_length > limit:
                                raise ValueError
                            at += 4
                            start = b"" + data[at : at + start_length]
                            at += (start_length + 3) & -4
                            (stop_length,) = _unpack_I(data, at)
                            if stop_length > limit:
                                raise ValueError
                            at += 4
                            stop = b"" + data[at : at + stop_length]
                            at += (stop_length + 3) & -4
                            spans_items.append(command_span(start, stop))
                        spans = tuple(spans_items)
                    rules_items.append(command_rule(namespaces, spans))
                rules = tuple(rules_items)
            (kind,) = _unpack_i(data, at)
            lease_rights = command_rights(rules)
            at += 4
        elif lease_rights_flag == 0:
            (kind,) = _unpack_i(data, at)
            lease_rights = None
            at += 4
        else:
            raise ValueError
        change: command_change
        if kind == 1:
            put, at = _kv.unpack_kv_put_op(data, at, end, limit)
            change = command_change_COMMAND_PUT(put)
        elif kind == 2:
            deletion, at = _kv.unpack_kv_delete_op(data, at, end, limit)
            change = command_change_COMMAND_DELETE(deletion)
        elif kind == 3:
            txn, at = _kv.unpack_kv_txn_op(data, at, end, limit)
            change = command_change_COMMAND_TXN(txn)
        elif kind == 4:
            (revision,) = _unpack_Q(data, at)
            change = command_change_COMMAND_COMPACT(revision)
            at += 8
        elif kind == 5:
            lease, ttl_ms = _unpack_2Q(data, at)
            change = command_change_COMMAND_LEASE_GRANT(command_lease_grant(lease, ttl_ms))
            at += 16
        elif kind == 6:
            (revoked,) = _unpack_Q(data, at)
            change = command_change_COMMAND_LEASE_REVOKE(revoked)
            at += 8
        elif kind == 7:
            (kept,) = _unpack_Q(data, at)
            change = command_change_COMMAND_LEASE_KEEPALIVE(kept)
            at += 8
        elif kind == 8:
            (leases_count,) = _unpack_I(data, at)
            if leases_count > 4096:
                raise ValueError
            if leases_count * 8 > end - at - 4:
                raise EOFError
            leases = _unpack_nQ[leases_count](data, at + 4)
            at += 4 + leases_count * 8
            (renewals_count,) = _unpack_I(data, at)
            if renewals_count > 4096:
                raise ValueError
            if renewals_count * 8 > end - at - 4:
                raise EOFError
            renewals = _unpack_nQ[renewals_count](data, at + 4)
            at += 4 + renewals_count * 8
            change = command_change_COMMAND_EXPIRE(command_expire(leases, renewals))
        elif kind == 9:
            (elapsed_ms,) = _unpack_I(data, at)
            change = command_change_COMMAND_CLOCK(elapsed_ms)
            at += 4
        elif kind == 10:
            kind2, node_id, raised, message_length = _unpack_iQ2I(data, at)
            if message_length > 1024:
                raise ValueError
            at += 20
            message = str(data[at : at + message_length], "utf-8", "surrogateescape")
            at += (message_length + 3) & -4
            change = command_change_COMMAND_ALARM(
                command_alarm(kind2, node_id, _rt.BOOLS[raised], message)
            )
        elif kind == 11:
            (level,) = _unpack_I(data, at)
            change = command_change_COMMAND_FEATURE_LEVEL(level)
            at += 4
        elif kind == 12:
            (second,) = _unpack_I(data, at)
            change = command_change_COMMAND_TIME(second)
            at += 4
        elif kind == 13:
            increment, at = _kv.unpack_kv_increment_op(data, at, end, limit)
            change = command_change_COMMAND_INCREMENT(increment)
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return (
            command(
                command_origin(
                    session,
                    session_opened,
                    sequence,
                    lowest_unanswered,
                    checksum,
                    policy,
                    caller,
                    name_space,
                    lease_rights,
                ),
                change,
            ),
            at,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "command", data, offset, end, limit, fault, unpack_command
        ) from None


def pack_command_result(value: command_result, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        head = _pack_i(arm.kind)
        if kind is command_result_RESULT_REFUSED:
            refused = arm.refused
            try:
                message = str.encode(refused.message)
            except UnicodeEncodeError:
                message = refused.message.encode("utf-8", "surrogateescape")
            message_length = len(message)
            return head + _pack_iI_ns_iQ_1024[message_length](
                refused.code, message_length, message, refused.reason, refused.lease
            )
        if kind is command_result_COMMAND_PUT:
            put = arm.put
            previous = put.previous
            if previous is None:
                return head + _pack_QI(put.revision, 0)
            return b"".join((head, _pack_QI(put.revision, 1), _kv.pack_kv_item(previous, limit)))
        if kind is command_result_COMMAND_DELETE:
            deletion = arm.deletion
            return b"".join(
                (
                    head,
                    _pack_2Q(deletion.revision, deletion.seen_revision),
                    _kv.pack_kv_deleted(deletion.deleted, limit),
                )
            )
        if kind is command_result_COMMAND_TXN:
            txn = arm.txn
            succeeded: typing.Any = txn.succeeded
            if succeeded is not False and succeeded is not True:
                succeeded = _rt.to_bool(succeeded)
            results = txn.results
            if results.__class__ is not tuple:
                results = _rt.to_tuple(results)
            results_count = len(results)
            if results_count > 128:
                raise ValueError
            out: list[bytes] = [
                head,
                _pack_2Q3xbI(txn.revision, txn.seen_revision, succeeded, results_count),
            ]
            out += [_kv.pack_kv_operation_result(results_item, limit) for results_item in results]
            return b"".join(out)
        if kind is command_result_COMMAND_COMPACT:
            return head
        if kind is command_result_COMMAND_LEASE_GRANT:
            granted = arm.granted
            return head + _pack_2Q(granted.lease, granted.ttl_ms)
        if kind is command_result_COMMAND_LEASE_REVOKE:
            revoked = arm.revoked
            return head + _pack_2Q(revoked.revision, revoked.count)
        if kind is command_result_COMMAND_LEASE_KEEPALIVE:
            kept = arm.kept
            return head + _pack_Q(kept.ttl_ms)
        if kind is command_result_COMMAND_INCREMENT:
            increment = arm.increment
            return head + _pack_Qq(increment.revision, increment.value)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "command_result", value, limit, fault) from None


def unpack_command_result(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[command_result, int]:
    at = offset
    try:
        (kind,) = _unpack_i(data, at)
        result: command_result
        if kind == 0:
            code, message_length = _unpack_iI(data, at + 4)
            if message_length > 1024:
                raise ValueError
            at += 12
            message = str(data[at : at + message_length], "utf-8", "surrogateescape")
            at += (message_length + 3) & -4
            reason, lease = _unpack_iQ(data, at)
            result = command_result_RESULT_REFUSED(command_refused(code, message, reason, lease))
            at += 12
        elif kind == 1:
            revision, previous_flag = _unpack_QI(data, at + 4)
            previous: _kv.kv_item | None
            if previous_flag == 1:
                previous2, at = _kv.unpack_kv_item(data, at + 16, end, limit)
                previous = previous2
            elif previous_flag == 0:
                previous = None
                at += 16
            else:
                raise ValueError
            result = command_result_COMMAND_PUT(command_put_done(revision, previous))
        elif kind == 2:
            revision2, seen_revision = _unpack_2Q(data, at + 4)
            deleted, at = _kv.unpack_kv_deleted(data, at + 20, end, limit)
            result = command_result_COMMAND_DELETE(
                command_delete_done(revision2, seen_revision, deleted)
            )
        elif kind == 3:
            revision3, seen_revision2, succeeded, results_count = _unpack_2Q2I(data, at + 4)
            at += 28
            results: tuple[_kv.kv_operation_result, ...] = ()
            if results_count:
                if results_count > 128:
                    raise ValueError
                if results_count * 4 > end - at:
                    raise EOFError
                results_items: list[_kv.kv_operation_result] = []
                for _ in range(results_count):
                    results_item, at = _kv.unpack_kv_operation_result(data, at, end, limit)
                    results_items.append(results_item)
                results = tuple(results_items)
            result = command_result_COMMAND_TXN(
                command_txn_done(revision3, seen_revision2, _rt.BOOLS[succeeded], results)
            )
        elif kind == 4:
            result = command_result_COMMAND_COMPACT()
            at += 4
        elif kind == 5:
            lease2, ttl_ms = _unpack_2Q(data, at + 4)
            result = command_result_COMMAND_LEASE_GRANT(command_lease_granted(lease2, ttl_ms))
            at += 20
        elif kind == 6:
            revision4, count = _unpack_2Q(data, at + 4)
            result = command_result_COMMAND_LEASE_REVOKE(command_lease_revoked(revision4, count))
            at += 20
        elif kind == 7:
            (ttl_ms2,) = _unpack_Q(data, at + 4)
            result = command_result_COMMAND_LEASE_KEEPALIVE(command_lease_kept(ttl_ms2))
            at += 12
        elif kind == 13:
            revision5, value2 = _unpack_Qq(data, at + 4)
            result = command_result_COMMAND_INCREMENT(command_increment_done(revision5, value2))
            at += 20
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "command_result", data, offset, end, limit, fault, unpack_command_result
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.struct("command_span", start=_t.Opaque(None), stop=_t.Opaque(None)),
        _t.struct(
            "command_rule",
            namespaces=_t.Array(_t.Opaque(8192), None),
            spans=_t.Array(_t.Ref("command", "command_span"), None),
        ),
        _t.struct("command_rights", rules=_t.Array(_t.Ref("command", "command_rule"), None)),
        _t.struct(
            "command_origin",
            session=_t.UHYPER,
            session_opened=_t.UHYPER,
            sequence=_t.UHYPER,
            lowest_unanswered=_t.UHYPER,
            checksum=_t.UHYPER,
            policy=_t.UHYPER,
            caller=_t.UHYPER,
            name_space=_t.Opaque(255),
            lease_rights=_t.Optional(_t.Ref("command", "command_rights")),
        ),
        _t.struct("command_lease_grant", lease=_t.UHYPER, ttl_ms=_t.UHYPER),
        _t.struct(
            "command_expire", leases=_t.Array(_t.UHYPER, 4096), renewals=_t.Array(_t.UHYPER, 4096)
        ),
        _t.struct(
            "command_alarm",
            kind=_t.INT,
            node_id=_t.UHYPER,
            raised=_t.Bool(),
            message=_t.String(1024),
        ),
        _t.union(
            "command_change",
            _t.Field("kind", _t.INT),
            _t.arm(1, put=_t.Ref("kv", "kv_put_op")),
            _t.arm(2, deletion=_t.Ref("kv", "kv_delete_op")),
            _t.arm(3, txn=_t.Ref("kv", "kv_txn_op")),
            _t.arm(4, revision=_t.UHYPER),
            _t.arm(5, grant=_t.Ref("command", "command_lease_grant")),
            _t.arm(6, revoked=_t.UHYPER),
            _t.arm(7, kept=_t.UHYPER),
            _t.arm(8, expire=_t.Ref("command", "command_expire")),
            _t.arm(9, elapsed_ms=_t.UINT),
            _t.arm(10, alarm=_t.Ref("command", "command_alarm")),
            _t.arm(11, level=_t.UINT),
            _t.arm(12, second=_t.UINT),
            _t.arm(13, increment=_t.Ref("kv", "kv_increment_op")),
        ),
        _t.struct(
            "command",
            origin=_t.Ref("command", "command_origin"),
            change=_t.Ref("command", "command_change"),
        ),
        _t.struct(
            "command_put_done", revision=_t.UHYPER, previous=_t.Optional(_t.Ref("kv", "kv_item"))
        ),
        _t.struct(
            "command_delete_done",
            revision=_t.UHYPER,
            seen_revision=_t.UHYPER,
            deleted=_t.Ref("kv", "kv_deleted"),
        ),
        _t.struct(
            "command_txn_done",
            revision=_t.UHYPER,
            seen_revision=_t.UHYPER,
            succeeded=_t.Bool(),
            results=_t.Array(_t.Ref("kv", "kv_operation_result"), 128),
        ),
        _t.struct("command_increment_done", revision=_t.UHYPER, value=_t.HYPER),
        _t.struct("command_lease_revoked", revision=_t.UHYPER, count=_t.UHYPER),
        _t.struct("command_lease_granted", lease=_t.UHYPER, ttl_ms=_t.UHYPER),
        _t.struct("command_lease_kept", ttl_ms=_t.UHYPER),
        _t.struct(
            "command_refused", code=_t.INT, message=_t.String(1024), reason=_t.INT, lease=_t.UHYPER
        ),
        _t.union(
            "command_result",
            _t.Field("kind", _t.INT),
            _t.arm(0, refused=_t.Ref("command", "command_refused")),
            _t.arm(1, put=_t.Ref("command", "command_put_done")),
            _t.arm(2, deletion=_t.Ref("command", "command_delete_done")),
            _t.arm(3, txn=_t.Ref("command", "command_txn_done")),
            _t.arm(4),
            _t.arm(5, granted=_t.Ref("command", "command_lease_granted")),
            _t.arm(6, revoked=_t.Ref("command", "command_lease_revoked")),
            _t.arm(7, kept=_t.Ref("command", "command_lease_kept")),
            _t.arm(13, increment=_t.Ref("command", "command_increment_done")),
        ),
    )
    return "command", types, (_kv._types,)


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
