"""snapshot.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

The snapshot format: the entire state machine at one log index.

A snapshot is a stream of records, each prefixed with its length as a 4-byte big-endian integer.
Equal states produce byte-identical streams. There are no checksums, because the files and
messages that carry the stream have their own. A node rejects a snapshot with an unknown version.

Records are ordered by kind, with two exceptions: each SNAPSHOT_STORED_RESULT follows its
session, and items are grouped by namespace. Namespaces appear in byte order, each with its
SNAPSHOT_BASE records followed by its SNAPSHOT_CHANGES records.
"""

from __future__ import annotations

import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

from . import command as _command
from . import kv as _kv
from . import raft as _raft

_rt.require_api(1)

# %#include "kv.h"
# %#include "raft.h"
# %#include "command.h"
SNAPSHOT_VERSION: typing.Final[int] = 1
# Maximum record size in bytes: the largest result of a write, plus headers.
SNAPSHOT_RECORD_MAX: typing.Final[int] = 8388608
# Kinds of records.
SNAPSHOT_HEAD: typing.Final[int] = 1
SNAPSHOT_LEASES: typing.Final[int] = 2
SNAPSHOT_SESSION: typing.Final[int] = 3
SNAPSHOT_STORED_RESULT: typing.Final[int] = 4
# The items that predate the oldest readable revision, sorted by key.
SNAPSHOT_BASE: typing.Final[int] = 5
# The items of every write since then, including deletes, in the order they were written.
SNAPSHOT_CHANGES: typing.Final[int] = 6
SNAPSHOT_END: typing.Final[int] = 7
# Maximum number of cluster ids to keep. A client that knows only an older id has to start over.
SNAPSHOT_CLUSTERS_MAX: typing.Final[int] = 16
SNAPSHOT_LEASES_MAX: typing.Final[int] = 1024
SNAPSHOT_ITEMS_MAX: typing.Final[int] = 65536


class snapshot_head(msgspec.Struct, frozen=True, gc=False):
    format_version: int
    # The last applied log entry.
    index: int
    term: int
    # The latest revision and the oldest readable one.
    revision: int
    compacted_revision: int
    # The lease clock, which the leader advances through the log.
    clock_ms: int
    # The time in the last COMMAND_TIME, or 0 if there has been none.
    unix_time: int
    # Highest `opened` of any evicted session.
    sessions_forgotten: int
    feature_level: int
    configuration: _raft.conf_state
    # Sorted by id. If the member with the highest id so far has been removed, it stays as the last
    # element, without an address, so that its id is never reused.
    members: tuple[_raft.member_info, ...]
    # Sorted by node, then by kind.
    alarms: tuple[_kv.kv_alarm, ...]
    # This cluster's id, followed by the ids of the clusters that it replaced, newest first.
    clusters: tuple[int, ...]
    # The most recent terms, oldest first.
    terms: tuple[_raft.term_start, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            format_version: int,
            index: int,
            term: int,
            revision: int,
            compacted_revision: int,
            clock_ms: int,
            unix_time: int,
            sessions_forgotten: int,
            feature_level: int,
            configuration: _raft.conf_state,
            members: typing.Collection[_raft.member_info],
            alarms: typing.Collection[_kv.kv_alarm],
            clusters: typing.Collection[int],
            terms: typing.Collection[_raft.term_start],
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.members.__class__ is not tuple:
            _rt.convert_field(self, "members", _rt.to_tuple)
        if self.alarms.__class__ is not tuple:
            _rt.convert_field(self, "alarms", _rt.to_tuple)
        if self.clusters.__class__ is not tuple:
            _rt.convert_field(self, "clusters", _rt.to_tuple)
        if self.terms.__class__ is not tuple:
            _rt.convert_field(self, "terms", _rt.to_tuple)


class snapshot_lease(msgspec.Struct, frozen=True, gc=False):
    id: int
    ttl_ms: int
    # Number of renewals, and the time of the last one.
    renewal: int
    renewed_ms: int


class snapshot_session(msgspec.Struct, frozen=True, gc=False):
    """A session. Sessions are stored least recently used first."""

    session: int
    opened: int
    lowest_unanswered: int
    # `caller` from the origin of the session's first write.
    caller: int
    # The time of the first COMMAND_TIME after its last write, or 0 if there has been none.
    idle_since: int


class snapshot_stored_result(msgspec.Struct, frozen=True, gc=False):
    # As in `command_origin`.
    sequence: int
    checksum: int
    result: _command.command_result


class snapshot_items(msgspec.Struct, frozen=True, gc=False):
    """A batch of items in columnar form, which decodes faster than an array of `kv_item`. All per-item
    arrays have the same length. `keys` and `values` hold all keys and all values, concatenated.
    """

    name_space: bytes
    key_sizes: tuple[int, ...]
    value_sizes: tuple[int, ...]
    create_revisions: tuple[int, ...]
    mod_revisions: tuple[int, ...]
    key_versions: tuple[int, ...]
    leases: tuple[int, ...]
    keys: bytes
    values: bytes

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            name_space: bytes,
            key_sizes: typing.Collection[int],
            value_sizes: typing.Collection[int],
            create_revisions: typing.Collection[int],
            mod_revisions: typing.Collection[int],
            key_versions: typing.Collection[int],
            leases: typing.Collection[int],
            keys: bytes,
            values: bytes,
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.key_sizes.__class__ is not tuple:
            _rt.convert_field(self, "key_sizes", _rt.to_tuple)
        if self.value_sizes.__class__ is not tuple:
            _rt.convert_field(self, "value_sizes", _rt.to_tuple)
        if self.create_revisions.__class__ is not tuple:
            _rt.convert_field(self, "create_revisions", _rt.to_tuple)
        if self.mod_revisions.__class__ is not tuple:
            _rt.convert_field(self, "mod_revisions", _rt.to_tuple)
        if self.key_versions.__class__ is not tuple:
            _rt.convert_field(self, "key_versions", _rt.to_tuple)
        if self.leases.__class__ is not tuple:
            _rt.convert_field(self, "leases", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            out: list[bytes] = []
            _write_snapshot_items(self, out, limit)
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "snapshot_items", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> snapshot_items:
        return _rt.unpack_whole(unpack_snapshot_items, data, limit)


class snapshot_record_SNAPSHOT_HEAD(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 1
    head: snapshot_head

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> snapshot_record_SNAPSHOT_HEAD:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_LEASES(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 2
    leases: tuple[snapshot_lease, ...]

    if typing.TYPE_CHECKING:

        def __init__(self, leases: typing.Collection[snapshot_lease]) -> None: ...

    def __post_init__(self) -> None:
        if self.leases.__class__ is not tuple:
            _rt.convert_field(self, "leases", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(
        cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT
    ) -> snapshot_record_SNAPSHOT_LEASES:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_SESSION(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 3
    session: snapshot_session

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(
        cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT
    ) -> snapshot_record_SNAPSHOT_SESSION:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_STORED_RESULT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 4
    stored: snapshot_stored_result

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(
        cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT
    ) -> snapshot_record_SNAPSHOT_STORED_RESULT:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_BASE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 5
    base: snapshot_items

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> snapshot_record_SNAPSHOT_BASE:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_CHANGES(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[int] = 6
    changes: snapshot_items

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(
        cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT
    ) -> snapshot_record_SNAPSHOT_CHANGES:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


class snapshot_record_SNAPSHOT_END(msgspec.Struct, frozen=True, gc=False):
    """Number of records before this one."""

    kind: typing.ClassVar[int] = 7
    # Number of records before this one.
    records: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_snapshot_record(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> snapshot_record_SNAPSHOT_END:
        return _rt.unpack_arm(cls, unpack_snapshot_record, data, limit)


snapshot_record: typing.TypeAlias = (
    snapshot_record_SNAPSHOT_HEAD
    | snapshot_record_SNAPSHOT_LEASES
    | snapshot_record_SNAPSHOT_SESSION
    | snapshot_record_SNAPSHOT_STORED_RESULT
    | snapshot_record_SNAPSHOT_BASE
    | snapshot_record_SNAPSHOT_CHANGES
    | snapshot_record_SNAPSHOT_END
)

# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_iter_4Q = struct.Struct(">4Q").iter_unpack
_pack_2Q = struct.Struct(">2Q").pack
_pack_4Q = struct.Struct(">4Q").pack
_pack_4QI = struct.Struct(">4QI").pack
_pack_I = struct.Struct(">I").pack
_pack_I5QIQI = struct.Struct(">I5QIQI").pack
_pack_I_ns_I_255 = _rt.short_packers("I", "I", 1, 255)
_pack_I_ns_I_8388608 = _rt.Packers("I", "s", "I", 8388608)
_pack_Q = struct.Struct(">Q").pack
_pack_i = struct.Struct(">i").pack
_pack_nI_65536 = _rt.Packers("", "I", "", 65536)
_pack_nQ_16 = _rt.Packers("", "Q", "", 16)
_pack_nQ_65536 = _rt.Packers("", "Q", "", 65536)
_pack_ns_8388608 = _rt.Packers("", "s", "", 8388608)
_unpack_2Q = struct.Struct(">2Q").unpack_from
_unpack_4QI = struct.Struct(">4QI").unpack_from
_unpack_I = struct.Struct(">I").unpack_from
_unpack_I5QIQI = struct.Struct(">I5QIQI").unpack_from
_unpack_I_text_I = _rt.text_unpackers("I{}I")
_unpack_Q = struct.Struct(">Q").unpack_from
_unpack_i = struct.Struct(">i").unpack_from
_unpack_nI = _rt.Unpackers("I")
_unpack_nQ = _rt.Unpackers("Q")

pack_snapshot_items = snapshot_items.to_xdr


def _write_snapshot_items(value: snapshot_items, out: list[bytes], limit: int) -> None:
    name_space = value.name_space
    name_space_length = len(name_space)
    key_sizes = value.key_sizes
    if key_sizes.__class__ is not tuple:
        key_sizes = _rt.to_tuple(key_sizes)
    key_sizes_count = len(key_sizes)
    out.append(_pack_I_ns_I_255[name_space_length](name_space_length, name_space, key_sizes_count))
    out.append(_pack_nI_65536[key_sizes_count](*key_sizes))
    value_sizes = value.value_sizes
    if value_sizes.__class__ is not tuple:
        value_sizes = _rt.to_tuple(value_sizes)
    value_sizes_count = len(value_sizes)
    out.append(_pack_I(value_sizes_count))
    out.append(_pack_nI_65536[value_sizes_count](*value_sizes))
    create_revisions = value.create_revisions
    if create_revisions.__class__ is not tuple:
        create_revisions = _rt.to_tuple(create_revisions)
    create_revisions_count = len(create_revisions)
    out.append(_pack_I(create_revisions_count))
    out.append(_pack_nQ_65536[create_revisions_count](*create_revisions))
    mod_revisions = value.mod_revisions
    if mod_revisions.__class__ is not tuple:
        mod_revisions = _rt.to_tuple(mod_revisions)
    mod_revisions_count = len(mod_revisions)
    out.append(_pack_I(mod_revisions_count))
    out.append(_pack_nQ_65536[mod_revisions_count](*mod_revisions))
    key_versions = value.key_versions
    if key_versions.__class__ is not tuple:
        key_versions = _rt.to_tuple(key_versions)
    key_versions_count = len(key_versions)
    out.append(_pack_I(key_versions_count))
    out.append(_pack_nQ_65536[key_versions_count](*key_versions))
    leases = value.leases
    if leases.__class__ is not tuple:
        leases = _rt.to_tuple(leases)
    leases_count = len(leases)
    out.append(_pack_I(leases_count))
    out.append(_pack_nQ_65536[leases_count](*leases))
    keys = value.keys
    keys_length = len(keys)
    values = value.values
    values_length = len(values)
    out.append(_pack_I_ns_I_8388608[keys_length](keys_length, keys, values_length))
    out.append(_pack_ns_8388608[values_length](values))


def _read_snapshot_items(data: bytes, at: int, end: int, limit: int) -> tuple[snapshot_items, int]:
    unpack = _unpack_I_text_I[data[at + 3]]
    name_space_length, name_space, key_sizes_count = unpack(data, at)
    at += (name_space_length + 11) & -4
    if name_space_length > 255:
        raise ValueError
    if key_sizes_count > 65536:
        raise ValueError
    if key_sizes_count * 4 > end - at:
        raise EOFError
    key_sizes = _unpack_nI[key_sizes_count](data, at)
    at += key_sizes_count * 4
    (value_sizes_count,) = _unpack_I(data, at)
    if value_sizes_count > 65536:
        raise ValueError
    if value_sizes_count * 4 > end - at - 4:
        raise EOFError
    value_sizes = _unpack_nI[value_sizes_count](data, at + 4)
    at += 4 + value_sizes_count * 4
    (create_revisions_count,) = _unpack_I(data, at)
    if create_revisions_count > 65536:
        raise ValueError
    if create_revisions_count * 8 > end - at - 4:
        raise EOFError
    create_revisions = _unpack_nQ[create_revisions_count](data, at + 4)
    at += 4 + create_revisions_count * 8
    (mod_revisions_count,) = _unpack_I(data, at)
    if mod_revisions_count > 65536:
        raise ValueError
    if mod_revisions_count * 8 > end - at - 4:
        raise EOFError
    mod_revisions = _unpack_nQ[mod_revisions_count](data, at + 4)
    at += 4 + mod_revisions_count * 8
    (key_versions_count,) = _unpack_I(data, at)
    if key_versions_count > 65536:
        raise ValueError
    if key_versions_count * 8 > end - at - 4:
        raise EOFError
    key_versions = _unpack_nQ[key_versions_count](data, at + 4)
    at += 4 + key_versions_count * 8
    (leases_count,) = _unpack_I(data, at)
    if leases_count > 65536:
        raise ValueError
    if leases_count * 8 > end - at - 4:
        raise EOFError
    leases = _unpack_nQ[leases_count](data, at + 4)
    at += 4 + leases_count * 8
    (keys_length,) = _unpack_I(data, at)
    if keys_length > 8388608:
        raise ValueError
    at += 4
    keys = b"" + data[at : at + keys_length]
    at += (keys_length + 3) & -4
    (values_length,) = _unpack_I(data, at)
    if values_length > 8388608:
        raise ValueError
    at += 4
    values = b"" + data[at : at + values_length]
    at += (values_length + 3) & -4
    return (
        snapshot_items(
            name_space,
            key_sizes,
            value_sizes,
            create_revisions,
            mod_revisions,
            key_versions,
            leases,
            keys,
            values,
        ),
        at,
    )


def unpack_snapshot_items(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[snapshot_items, int]:
    at = offset
    try:
        result, at = _read_snapshot_items(data, at, end, limit)
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "snapshot_items", data, offset, end, limit, fault, unpack_snapshot_items
        ) from None


def pack_snapshot_record(value: snapshot_record, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        head2 = _pack_i(arm.kind)
        if kind is snapshot_record_SNAPSHOT_HEAD:
            head = arm.head
            members = head.members
            if members.__class__ is not tuple:
                members = _rt.to_tuple(members)
            members_count = len(members)
            if members_count > 64:
                raise ValueError
            out: list[bytes] = [
                head2,
                _pack_I5QIQI(
                    head.format_version,
                    head.index,
                    head.term,
                    head.revision,
                    head.compacted_revision,
                    head.clock_ms,
                    head.unix_time,
                    head.sessions_forgotten,
                    head.feature_level,
                ),
                _raft.pack_conf_state(head.configuration, limit),
                _pack_I(members_count),
            ]
            out += [_raft.pack_member_info(members_item, limit) for members_item in members]
            alarms = head.alarms
            if alarms.__class__ is not tuple:
                alarms = _rt.to_tuple(alarms)
            alarms_count = len(alarms)
            if alarms_count > 64:
                raise ValueError
            out.append(_pack_I(alarms_count))
            out += [_kv.pack_kv_alarm(alarms_item, limit) for alarms_item in alarms]
            clusters = head.clusters
            if clusters.__class__ is not tuple:
                clusters = _rt.to_tuple(clusters)
            clusters_count = len(clusters)
            out.append(_pack_I(clusters_count))
            out.append(_pack_nQ_16[clusters_count](*clusters))
            terms = head.terms
            if terms.__class__ is not tuple:
                terms = _rt.to_tuple(terms)
            terms_count = len(terms)
            if terms_count > 256:
                raise ValueError
            out.append(_pack_I(terms_count))
            out += [_raft.pack_term_start(terms_item, limit) for terms_item in terms]
            return b"".join(out)
        if kind is snapshot_record_SNAPSHOT_LEASES:
            leases = arm.leases
            if leases.__class__ is not tuple:
                leases = _rt.to_tuple(leases)
            leases_count = len(leases)
            if leases_count > 1024:
                raise ValueError
            out = [head2, _pack_I(leases_count)]
            out += [
                _pack_4Q(
                    leases_item.id, leases_item.ttl_ms, leases_item.renewal, leases_item.renewed_ms
                )
                for leases_item in leases
            ]
            return b"".join(out)
        if kind is snapshot_record_SNAPSHOT_SESSION:
            session = arm.session
            return head2 + _pack_4QI(
                session.session,
                session.opened,
                session.lowest_unanswered,
                session.caller,
                session.idle_since,
            )
        if kind is snapshot_record_SNAPSHOT_STORED_RESULT:
            stored = arm.stored
            return b"".join(
                (
                    head2,
                    _pack_2Q(stored.sequence, stored.checksum),
                    _command.pack_command_result(stored.result, limit),
                )
            )
        if kind is snapshot_record_SNAPSHOT_BASE:
            out = [head2]
            _write_snapshot_items(arm.base, out, limit)
            return b"".join(out)
        if kind is snapshot_record_SNAPSHOT_CHANGES:
            out = [head2]
            _write_snapshot_items(arm.changes, out, limit)
            return b"".join(out)
        if kind is snapshot_record_SNAPSHOT_END:
            return head2 + _pack_Q(arm.records)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "snapshot_record", value, limit, fault) from None


def unpack_snapshot_record(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[snapshot_record, int]:
    at = offset
    try:
        (kind,) = _unpack_i(data, at)
        result: snapshot_record
        if kind == 1:
            (
                format_version,
                index,
                term,
                revision,
                compacted_revision,
                clock_ms,
                unix_time,
                sessions_forgotten,
                feature_level,
            ) = _unpack_I5QIQI(data, at + 4)
            configuration, at = _raft.unpack_conf_state(data, at + 64, end, limit)
            (members_count,) = _unpack_I(data, at)
            at += 4
            members: tuple[_raft.member_info, ...] = ()
            if members_count:
                if members_count > 64:
                    raise ValueError
                if members_count * 28 > end - at:
                    raise EOFError
                members_items: list[_raft.member_info] = []
                for _ in range(members_count):
                    members_item, at = _raft.unpack_member_info(data, at, end, limit)
                    members_items.append(members_item)
                members = tuple(members_items)
            (alarms_count,) = _unpack_I(data, at)
            at += 4
            alarms: tuple[_kv.kv_alarm, ...] = ()
            if alarms_count:
                if alarms_count > 64:
                    raise ValueError
                if alarms_count * 16 > end - at:
                    raise EOFError
                alarms_items: list[_kv.kv_alarm] = []
                for _ in range(alarms_count):
                    alarms_item, at = _kv.unpack_kv_alarm(data, at, end, limit)
                    alarms_items.append(alarms_item)
                alarms = tuple(alarms_items)
            (clusters_count,) = _unpack_I(data, at)
            if clusters_count > 16:
                raise ValueError
            if clusters_count * 8 > end - at - 4:
                raise EOFError
            clusters = _unpack_nQ[clusters_count](data, at + 4)
            at += 4 + clusters_count * 8
            (terms_count,) = _unpack_I(data, at)
            at += 4
            terms: tuple[_raft.term_start, ...] = ()
            if terms_count:
                if terms_count > 256:
                    raise ValueError
                if terms_count * 32 > end - at:
                    raise EOFError
                terms_items: list[_raft.term_start] = []
                for _ in range(terms_count):
                    terms_item, at = _raft.unpack_term_start(data, at, end, limit)
                    terms_items.append(terms_item)
                terms = tuple(terms_items)
            result = snapshot_record_SNAPSHOT_HEAD(
                snapshot_head(
                    format_version,
                    index,
                    term,
                    revision,
                    compacted_revision,
                    clock_ms,
                    unix_time,
                    sessions_forgotten,
                    feature_level,
                    configuration,
                    members,
                    alarms,
                    clusters,
                    terms,
                )
            )
        elif kind == 2:
            (leases_count,) = _unpack_I(data, at + 4)
            if leases_count > 1024:
                raise ValueError
            if leases_count * 32 > end - at - 8:
                raise EOFError
            at += 8
            leases = tuple(
                [snapshot_lease(*words) for words in _iter_4Q(data[at : at + leases_count * 32])]
            )
            at += leases_count * 32
            result = snapshot_record_SNAPSHOT_LEASES(leases)
        elif kind == 3:
            session, opened, lowest_unanswered, caller, idle_since = _unpack_4QI(data, at + 4)
            result = snapshot_record_SNAPSHOT_SESSION(
                snapshot_session(session, opened, lowest_unanswered, caller, idle_since)
            )
            at += 40
        elif kind == 4:
            sequence, checksum = _unpack_2Q(data, at + 4)
            result2, at = _command.unpack_command_result(data, at + 20, end, limit)
            result = snapshot_record_SNAPSHOT_STORED_RESULT(
                snapshot_stored_result(sequence, checksum, result2)
            )
        elif kind == 5:
            base, at = _read_snapshot_items(data, at + 4, end, limit)
            result = snapshot_record_SNAPSHOT_BASE(base)
        elif kind == 6:
            changes, at = _read_snapshot_items(data, at + 4, end, limit)
            result = snapshot_record_SNAPSHOT_CHANGES(changes)
        elif kind == 7:
            (records,) = _unpack_Q(data, at + 4)
            result = snapshot_record_SNAPSHOT_END(records)
            at += 12
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "snapshot_record", data, offset, end, limit, fault, unpack_snapshot_record
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.struct(
            "snapshot_head",
            format_version=_t.UINT,
            index=_t.UHYPER,
            term=_t.UHYPER,
            revision=_t.UHYPER,
            compacted_revision=_t.UHYPER,
            clock_ms=_t.UHYPER,
            unix_time=_t.UINT,
            sessions_forgotten=_t.UHYPER,
            feature_level=_t.UINT,
            configuration=_t.Ref("raft", "conf_state"),
            members=_t.Array(_t.Ref("raft", "member_info"), 64),
            alarms=_t.Array(_t.Ref("kv", "kv_alarm"), 64),
            clusters=_t.Array(_t.UHYPER, 16),
            terms=_t.Array(_t.Ref("raft", "term_start"), 256),
        ),
        _t.struct(
            "snapshot_lease",
            id=_t.UHYPER,
            ttl_ms=_t.UHYPER,
            renewal=_t.UHYPER,
            renewed_ms=_t.UHYPER,
        ),
        _t.struct(
            "snapshot_session",
            session=_t.UHYPER,
            opened=_t.UHYPER,
            lowest_unanswered=_t.UHYPER,
            caller=_t.UHYPER,
            idle_since=_t.UINT,
        ),
        _t.struct(
            "snapshot_stored_result",
            sequence=_t.UHYPER,
            checksum=_t.UHYPER,
            result=_t.Ref("command", "command_result"),
        ),
        _t.struct(
            "snapshot_items",
            name_space=_t.Opaque(255),
            key_sizes=_t.Array(_t.UINT, 65536),
            value_sizes=_t.Array(_t.UINT, 65536),
            create_revisions=_t.Array(_t.UHYPER, 65536),
            mod_revisions=_t.Array(_t.UHYPER, 65536),
            key_versions=_t.Array(_t.UHYPER, 65536),
            leases=_t.Array(_t.UHYPER, 65536),
            keys=_t.Opaque(8388608),
            values=_t.Opaque(8388608),
        ),
        _t.union(
            "snapshot_record",
            _t.Field("kind", _t.INT),
            _t.arm(1, head=_t.Ref("snapshot", "snapshot_head")),
            _t.arm(2, leases=_t.Array(_t.Ref("snapshot", "snapshot_lease"), 1024)),
            _t.arm(3, session=_t.Ref("snapshot", "snapshot_session")),
            _t.arm(4, stored=_t.Ref("snapshot", "snapshot_stored_result")),
            _t.arm(5, base=_t.Ref("snapshot", "snapshot_items")),
            _t.arm(6, changes=_t.Ref("snapshot", "snapshot_items")),
            _t.arm(7, records=_t.UHYPER),
        ),
    )
    return "snapshot", types, (_command._types, _kv._types, _raft._types)


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
