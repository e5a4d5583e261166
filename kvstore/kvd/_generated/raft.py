"""raft.x, compiled by rpcgen-py. Edit that file, not this one.

It needs the package sunrpc-kv at run time.

The peer protocol: program 0x31230011, version 2. This file also defines the on-disk log records.

Never change `entry`, `hard_state` or `conf_change`, because nodes must be able to read existing
logs. Add a new entry type or command version instead.
"""

from __future__ import annotations

import enum
import struct
import typing

import msgspec

from rpcgen_py.runtime import generated as _rt

_rt.require_api(1)

# Maximum size of an entry's data in bytes: a 4 MiB client request plus headers.
ENTRY_DATA_MAX: typing.Final[int] = 5242880
# `data` is a command (command.x). In the first entry of a leader's term, `command_version` is 0
# and `data` is the time of the election: an `unsigned hyper`, in microseconds since the Unix
# epoch.
ENTRY_NORMAL: typing.Final[int] = 0
# `data` is a `conf_change`.
ENTRY_CONF_CHANGE: typing.Final[int] = 1
# `data` is a `conf_change_v2`. Nodes read this type, but no longer write it.
ENTRY_CONF_CHANGE_V2: typing.Final[int] = 2
# Membership change types (`conf_change.type`, `conf_change_single.type`).
CONF_CHANGE_ADD_NODE: typing.Final[int] = 0
CONF_CHANGE_REMOVE_NODE: typing.Final[int] = 1
# Updates only `context`.
CONF_CHANGE_UPDATE_NODE: typing.Final[int] = 2
# A learner replicates the log but does not vote.
CONF_CHANGE_ADD_LEARNER_NODE: typing.Final[int] = 3
# Maximum number of members in a configuration, including learners.
MEMBERS_MAX: typing.Final[int] = 64
# Maximum number of terms in a node's term history.
TERMS_MAX: typing.Final[int] = 256
APPEND_ENTRIES_MAX: typing.Final[int] = 65536
READ_ID_MAX: typing.Final[int] = 64
# Size of a data directory's random id, which all members know. A node that returns with the same
# node id but a different directory id has lost its data and its votes.
DIRECTORY_ID_SIZE: typing.Final[int] = 16
NONCE_SIZE: typing.Final[int] = 32
HMAC_SIZE: typing.Final[int] = 32
# Status codes in a `hello_answer`.
HELLO_OK: typing.Final[int] = 0
# The caller belongs to a different cluster or has a different cluster key.
HELLO_WRONG_CLUSTER: typing.Final[int] = 1
# The caller has a member's id but a different directory id, so it has lost its data.
HELLO_LOST_DIRECTORY: typing.Final[int] = 2
# The caller is not a member, or has been removed.
HELLO_NOT_A_MEMBER: typing.Final[int] = 3
# The two nodes have no feature level in common.
HELLO_NO_COMMON_LEVEL: typing.Final[int] = 4
# The caller has the same id as the receiver.
HELLO_SAME_NUMBER: typing.Final[int] = 5
# The caller is a new member, and the leader must first record its directory id in the log. Retry,
# with the other members too. If `cluster_id` is 0, the receiver is still reading its log.
HELLO_WAIT: typing.Final[int] = 6
# The caller is on another host but advertises a loopback address.
HELLO_UNREACHABLE: typing.Final[int] = 7
# Another process is running on a copy of the caller's data directory.
HELLO_COPY: typing.Final[int] = 8
# The two nodes have conflicting committed entries.
HELLO_CONFLICT: typing.Final[int] = 9
SNAPSHOT_CHUNK_MAX: typing.Final[int] = 1048576
FORWARDED_MAX: typing.Final[int] = 5242880
# Id of the header extension in a forwarded call. It holds the revision of the policy that allowed
# the call, and the caller, as in `command_origin`. If the call uses leases and the policy
# restricts the caller, a big-endian bitmask follows, in which bit N is set if rule N of the policy
# applies to the caller.
POLICY_EXTENSION: typing.Final[int] = 1
CONTENT_HASH_SIZE: typing.Final[int] = 32
# States of a hash request (`health_report.state`).
HASH_NOT_ASKED: typing.Final[int] = 0
HASH_UNDER_WAY: typing.Final[int] = 1
HASH_DONE: typing.Final[int] = 2
# The member has already compacted these revisions.
HASH_TOO_LATE: typing.Final[int] = 3
# Like HASH_NOT_ASKED, but the member has also found damaged files on its disk.
HASH_NOT_ASKED_DISK_DAMAGED: typing.Final[int] = 4


class election_cause(enum.IntEnum):
    """Why a node wants to lead. Except after a timeout, the previous leader has given up its lease."""

    ELECTION_TIMEOUT = 0
    # The leader has sent it a `take_over`.
    ELECTION_TRANSFER = 1
    # It was the leader, and has restarted.
    ELECTION_RESTART = 2


class message_kind(enum.IntEnum):
    APPEND = 1
    APPEND_ACCEPTED = 2
    HEARTBEAT = 3
    HEARTBEAT_REPLY = 4
    COMMIT_NOTICE = 5
    READ_REQUEST = 6
    READ_REPLY = 7
    APPEND_REJECTED = 8
    VOTE_REQUEST = 9
    VOTE_REPLY = 10
    TERM_NOTICE = 11
    TAKE_OVER = 12


# A member id. 0 means no node.
node_id: typing.TypeAlias = int


class entry(msgspec.Struct, frozen=True, gc=False):
    """A log entry. Two entries with the same term and index are identical."""

    # Term of the leader that created the entry.
    term: int
    # Position in the log, starting at 1.
    index: int
    # ENTRY_NORMAL, ENTRY_CONF_CHANGE or ENTRY_CONF_CHANGE_V2.
    type: int
    # Version of the command in `data`, or 0 if there is none. A node stops when it reaches an
    # unknown version, because its state would otherwise diverge from its peers'.
    command_version: int
    data: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            data2 = self.data
            data2_length = len(data2)
            return _pack_2Qi2I_ns_5242880[data2_length](
                self.term, self.index, self.type, self.command_version, data2_length, data2
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "entry", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> entry:
        try:
            end = len(data)
            term, index, type2, command_version, data_length = _unpack_2Qi2I(data, 0)
            if data_length > 5242880:
                raise ValueError
            at = 28
            data2 = b"" + data[at : at + data_length]
            at += (data_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(term, index, type2, command_version, data2)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(_types, "entry", data, 0, len(data), limit, fault) from None


class hard_state(msgspec.Struct, frozen=True, gc=False):
    """The Raft state that must survive a crash. It is a single record so that term and vote are updated
    atomically.
    """

    term: int
    # The candidate that this node voted for in `term`, or 0.
    vote: node_id
    # Highest index known to be committed. It may lag behind the actual commit index.
    commit: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            return _pack_3Q(self.term, self.vote, self.commit)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "hard_state", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> hard_state:
        try:
            return cls(*_whole_3Q(data))
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "hard_state", data, 0, len(data), limit, fault
            ) from None


class conf_change(msgspec.Struct, frozen=True, gc=False):
    """A single-member configuration change. The first entry of a new log adds the first member."""

    type: int
    node: node_id
    # A `member_info`, or empty.
    context: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            context = self.context
            context_length = len(context)
            return _pack_iQI_ns_65536[context_length](self.type, self.node, context_length, context)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "conf_change", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> conf_change:
        try:
            end = len(data)
            type2, node, context_length = _unpack_iQI(data, 0)
            if context_length > 65536:
                raise ValueError
            at = 16
            context = b"" + data[at : at + context_length]
            at += (context_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(type2, node, context)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "conf_change", data, 0, len(data), limit, fault
            ) from None


class conf_change_single(msgspec.Struct, frozen=True, gc=False):
    type: int
    node: node_id


class conf_change_v2(msgspec.Struct, frozen=True, gc=False):
    """The encoding of a `conf_change` in older logs: `unused` is 0, and `changes` has one element."""

    unused: int
    changes: tuple[conf_change_single, ...]
    # A `member_info`, or empty.
    context: bytes

    if typing.TYPE_CHECKING:

        def __init__(
            self, unused: int, changes: typing.Collection[conf_change_single], context: bytes
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.changes.__class__ is not tuple:
            _rt.convert_field(self, "changes", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            changes = self.changes
            if changes.__class__ is not tuple:
                changes = _rt.to_tuple(changes)
            changes_count = len(changes)
            if changes_count > 64:
                raise ValueError
            out: list[bytes] = [_pack_iI(self.unused, changes_count)]
            out += [_pack_iQ(changes_item.type, changes_item.node) for changes_item in changes]
            context = self.context
            context_length = len(context)
            out.append(_pack_I_ns_65536[context_length](context_length, context))
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "conf_change_v2", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> conf_change_v2:
        try:
            end = len(data)
            unused, changes_count = _unpack_iI(data, 0)
            if changes_count > 64:
                raise ValueError
            if changes_count * 12 > end - 8:
                raise EOFError
            at = 8
            changes = tuple(
                [
                    conf_change_single(*words)
                    for words in _iter_iQ(data[at : at + changes_count * 12])
                ]
            )
            at += changes_count * 12
            (context_length,) = _unpack_I(data, at)
            if context_length > 65536:
                raise ValueError
            at += 4
            context = b"" + data[at : at + context_length]
            at += (context_length + 3) & -4
            if end != at:
                raise EOFError if end < at else ValueError
            return cls(unused, changes, context)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "conf_change_v2", data, 0, len(data), limit, fault
            ) from None


class conf_state(msgspec.Struct, frozen=True, gc=False):
    """The members at a given log index, in ascending order. The unused fields are empty or false, and
    only keep the layout of existing snapshots.
    """

    voters: tuple[node_id, ...]
    unused_1: tuple[node_id, ...]
    learners: tuple[node_id, ...]
    unused_2: tuple[node_id, ...]
    unused_3: bool

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            voters: typing.Collection[node_id],
            unused_1: typing.Collection[node_id],
            learners: typing.Collection[node_id],
            unused_2: typing.Collection[node_id],
            unused_3: bool,
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.voters.__class__ is not tuple:
            _rt.convert_field(self, "voters", _rt.to_tuple)
        if self.unused_1.__class__ is not tuple:
            _rt.convert_field(self, "unused_1", _rt.to_tuple)
        if self.learners.__class__ is not tuple:
            _rt.convert_field(self, "learners", _rt.to_tuple)
        if self.unused_2.__class__ is not tuple:
            _rt.convert_field(self, "unused_2", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            out: list[bytes] = []
            _write_conf_state(self, out, limit)
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "conf_state", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> conf_state:
        return _rt.unpack_whole(unpack_conf_state, data, limit)


class term_start(msgspec.Struct, frozen=True, gc=False):
    """The start of a leader's term. Members that share a `term_start` have the same committed entries
    up to that point.
    """

    term: int
    # Index and `data` (the election time) of the term's first entry. They distinguish two leaders
    # of the same term, which can exist if a node has lost its record of a vote.
    index: int
    time: int
    # The latest revision before that entry.
    revision: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            return _pack_4Q(self.term, self.index, self.time, self.revision)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "term_start", self, limit, fault) from None


class snapshot_metadata(msgspec.Struct, frozen=True, gc=False):
    """A snapshot's position in the log. Its content is sent separately, as `snapshot_chunk`s."""

    index: int
    term: int
    members: conf_state

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            out: list[bytes] = [_pack_2Q(self.index, self.term)]
            _write_conf_state(self.members, out, limit)
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "snapshot_metadata", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> snapshot_metadata:
        return _rt.unpack_whole(unpack_snapshot_metadata, data, limit)


class vote_request(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    # If true, this only asks whether the sender would get the vote in the next term.
    is_pre_vote: bool
    cause: election_cause
    # The sender's last entry.
    last_index: int
    last_term: int


class vote_reply(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    is_pre_vote: bool
    is_granted: bool
    # The sender's last committed entry.
    commit: int
    commit_term: int


class term_notice(msgspec.Struct, frozen=True, gc=False):
    """The reply to a leader or candidate whose term is over."""

    to: node_id
    from_: node_id
    term: int


class append(msgspec.Struct, frozen=True, gc=False):
    """Entries of the leader's log. Without any, it asks whether the receiver has the previous entry."""

    to: node_id
    from_: node_id
    term: int
    # Increases whenever the leader goes back in its log for this receiver.
    attempt: int
    # The entry before `entries`.
    previous_index: int
    previous_term: int
    # The leader's commit index.
    commit: int
    entries: tuple[entry, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            to: node_id,
            from_: node_id,
            term: int,
            attempt: int,
            previous_index: int,
            previous_term: int,
            commit: int,
            entries: typing.Collection[entry],
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.entries.__class__ is not tuple:
            _rt.convert_field(self, "entries", _rt.to_tuple)


class append_accepted(msgspec.Struct, frozen=True, gc=False):
    """The sender has the leader's log up to `index` on its disk."""

    to: node_id
    from_: node_id
    term: int
    index: int


class append_rejected(msgspec.Struct, frozen=True, gc=False):
    """The sender lacks the previous entry of an `append`."""

    to: node_id
    from_: node_id
    term: int
    attempt: int
    # The sender's last entry that the leader may have, too.
    hint_index: int
    hint_term: int


class commit_notice(msgspec.Struct, frozen=True, gc=False):
    """This entry is committed. A leader sends this, and so does a candidate whose `vote_request` was
    refused by a node that knows less. There is no reply.
    """

    to: node_id
    from_: node_id
    term: int
    commit: int
    commit_term: int


class heartbeat(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    # The last committed entry that the receiver has accepted.
    commit: int
    # The number of the leader's newest read. The reply confirms it, and all earlier ones.
    round: int


class heartbeat_reply(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    round: int


class read_request(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    read_id: bytes


class read_reply(msgspec.Struct, frozen=True, gc=False):
    to: node_id
    from_: node_id
    term: int
    # The read is linearizable once this entry is applied.
    index: int
    read_id: bytes


class take_over(msgspec.Struct, frozen=True, gc=False):
    """The leader asks the receiver to start an election at once."""

    to: node_id
    from_: node_id
    term: int


class install_snapshot(msgspec.Struct, frozen=True, gc=False):
    """A snapshot that replaces the receiver's log. It only travels inside a `snapshot_chunk`."""

    to: node_id
    from_: node_id
    term: int
    snapshot: snapshot_metadata


class envelope_APPEND(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.APPEND
    append: _type_append

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_APPEND:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_APPEND_ACCEPTED(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.APPEND_ACCEPTED
    append_accepted: _type_append_accepted

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_APPEND_ACCEPTED:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_HEARTBEAT(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.HEARTBEAT
    heartbeat: _type_heartbeat

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_HEARTBEAT:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_HEARTBEAT_REPLY(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.HEARTBEAT_REPLY
    heartbeat_reply: _type_heartbeat_reply

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_HEARTBEAT_REPLY:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_COMMIT_NOTICE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.COMMIT_NOTICE
    commit_notice: _type_commit_notice

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_COMMIT_NOTICE:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_READ_REQUEST(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.READ_REQUEST
    read_request: _type_read_request

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_READ_REQUEST:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_READ_REPLY(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.READ_REPLY
    read_reply: _type_read_reply

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_READ_REPLY:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_APPEND_REJECTED(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.APPEND_REJECTED
    append_rejected: _type_append_rejected

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_APPEND_REJECTED:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_VOTE_REQUEST(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.VOTE_REQUEST
    vote_request: _type_vote_request

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_VOTE_REQUEST:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_VOTE_REPLY(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.VOTE_REPLY
    vote_reply: _type_vote_reply

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_VOTE_REPLY:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_TERM_NOTICE(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.TERM_NOTICE
    term_notice: _type_term_notice

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_TERM_NOTICE:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


class envelope_TAKE_OVER(msgspec.Struct, frozen=True, gc=False):
    kind: typing.ClassVar[message_kind] = message_kind.TAKE_OVER
    take_over: _type_take_over

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        return pack_envelope(self, limit)

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> envelope_TAKE_OVER:
        return _rt.unpack_arm(cls, unpack_envelope, data, limit)


envelope: typing.TypeAlias = (
    envelope_APPEND
    | envelope_APPEND_ACCEPTED
    | envelope_HEARTBEAT
    | envelope_HEARTBEAT_REPLY
    | envelope_COMMIT_NOTICE
    | envelope_READ_REQUEST
    | envelope_READ_REPLY
    | envelope_APPEND_REJECTED
    | envelope_VOTE_REQUEST
    | envelope_VOTE_REPLY
    | envelope_TERM_NOTICE
    | envelope_TAKE_OVER
)


class member_info(msgspec.Struct, frozen=True, gc=False):
    """Member metadata, carried in the `context` of the configuration change that adds the member."""

    node: node_id
    # `HOST:PORT`, used by both peers and clients.
    address: str
    # All zero until a new member has joined.
    directory_id: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            try:
                address = str.encode(self.address)
            except UnicodeEncodeError:
                address = self.address.encode("utf-8", "surrogateescape")
            address_length = len(address)
            if len(self.directory_id) != 16:
                raise ValueError
            return _pack_QI_ns_16s_256[address_length](
                self.node, address_length, address, self.directory_id
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "member_info", self, limit, fault) from None

    @classmethod
    def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> member_info:
        try:
            end = len(data)
            node, address_length = _unpack_QI(data, 0)
            if address_length > 256:
                raise ValueError
            at = 12
            address = str(data[at : at + address_length], "utf-8", "surrogateescape")
            at += (address_length + 3) & -4
            (directory_id,) = _unpack_16s(data, at)
            if end != at + 16:
                raise EOFError if end < at + 16 else ValueError
            return cls(node, address, directory_id)
        except _rt.FAULTS as fault:
            raise _rt.explain_unpack(
                _types, "member_info", data, 0, len(data), limit, fault
            ) from None


class hello(msgspec.Struct, frozen=True, gc=False):
    """The first message on every connection, which identifies the two nodes for all later calls. The
    handshake's HMACs cover both nodes, both nonces and the cluster, so they cannot be replayed
    elsewhere.
    """

    # 0 until the node belongs to a cluster.
    cluster_id: int
    node: node_id
    directory_id: bytes
    # Increases every time the node starts. The lower half is random, so that two copies of a data
    # directory get different values.
    incarnation: int
    # `HOST:PORT` of the sender.
    address: str
    # The cluster's feature level, and the highest one that the sender supports.
    feature_low: int
    feature_high: int
    # Sorted by id. During bootstrap: the nodes that the sender has discovered, including itself;
    # the cluster forms once all nodes report the same list. Afterwards: the members that it knows
    # of.
    initial_members: tuple[member_info, ...]
    # During bootstrap: the number of nodes that the sender expects, including itself. Afterwards
    # 0.
    expected: int
    # During bootstrap: the first 8 bytes of the SHA-256 of the sender's initial policy, or 0 if it
    # has none. All initial members must agree on it. Afterwards 0.
    initial_policy: int
    # The sender's applied index, and its term history up to that index.
    applied: int
    terms: tuple[term_start, ...]
    # True if a majority of the sender's cluster follows a leader. In that case, if the receiver is
    # a single-node cluster at the address of one of the sender's members, it stops serving.
    has_quorum: bool
    nonce: bytes

    if typing.TYPE_CHECKING:

        def __init__(
            self,
            cluster_id: int,
            node: node_id,
            directory_id: bytes,
            incarnation: int,
            address: str,
            feature_low: int,
            feature_high: int,
            initial_members: typing.Collection[member_info],
            expected: int,
            initial_policy: int,
            applied: int,
            terms: typing.Collection[term_start],
            has_quorum: bool,
            nonce: bytes,
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.initial_members.__class__ is not tuple:
            _rt.convert_field(self, "initial_members", _rt.to_tuple)
        if self.terms.__class__ is not tuple:
            _rt.convert_field(self, "terms", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if len(self.directory_id) != 16:
                raise ValueError
            try:
                address = str.encode(self.address)
            except UnicodeEncodeError:
                address = self.address.encode("utf-8", "surrogateescape")
            address_length = len(address)
            initial_members = self.initial_members
            if initial_members.__class__ is not tuple:
                initial_members = _rt.to_tuple(initial_members)
            initial_members_count = len(initial_members)
            if initial_members_count > 64:
                raise ValueError
            out: list[bytes] = [
                _pack_2Q16sQI_ns_3I_256[address_length](
                    self.cluster_id,
                    self.node,
                    self.directory_id,
                    self.incarnation,
                    address_length,
                    address,
                    self.feature_low,
                    self.feature_high,
                    initial_members_count,
                )
            ]
            for initial_members_item in initial_members:
                try:
                    address2 = str.encode(initial_members_item.address)
                except UnicodeEncodeError:
                    address2 = initial_members_item.address.encode("utf-8", "surrogateescape")
                address2_length = len(address2)
                if len(initial_members_item.directory_id) != 16:
                    raise ValueError
                out.append(
                    _pack_QI_ns_16s_256[address2_length](
                        initial_members_item.node,
                        address2_length,
                        address2,
                        initial_members_item.directory_id,
                    )
                )
            terms = self.terms
            if terms.__class__ is not tuple:
                terms = _rt.to_tuple(terms)
            terms_count = len(terms)
            if terms_count > 256:
                raise ValueError
            out.append(_pack_I2QI(self.expected, self.initial_policy, self.applied, terms_count))
            out += [
                _pack_4Q(terms_item.term, terms_item.index, terms_item.time, terms_item.revision)
                for terms_item in terms
            ]
            has_quorum: typing.Any = self.has_quorum
            if has_quorum is not False and has_quorum is not True:
                has_quorum = _rt.to_bool(has_quorum)
            if len(self.nonce) != 32:
                raise ValueError
            out.append(_pack_3xb32s(has_quorum, self.nonce))
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "hello", self, limit, fault) from None


class hello_answer(msgspec.Struct, frozen=True, gc=False):
    code: int
    # A one-line explanation for the caller's operator.
    message: str
    # The receiver's hello, with its own nonce.
    hello: _type_hello
    # HMAC-SHA-256, keyed with the cluster key, over: "sunrpc-kv called" or, in the reply to a
    # proof, "sunrpc-kv judged"; the code (4 bytes); the caller's hello; the hello in the
    # receiver's first reply; and, in the reply to a proof, this hello and the bytes of
    # `message`.
    hmac: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            try:
                message = str.encode(self.message)
            except UnicodeEncodeError:
                message = self.message.encode("utf-8", "surrogateescape")
            message_length = len(message)
            hello2 = self.hello
            if len(hello2.directory_id) != 16:
                raise ValueError
            try:
                address = str.encode(hello2.address)
            except UnicodeEncodeError:
                address = hello2.address.encode("utf-8", "surrogateescape")
            address_length = len(address)
            initial_members = hello2.initial_members
            if initial_members.__class__ is not tuple:
                initial_members = _rt.to_tuple(initial_members)
            initial_members_count = len(initial_members)
            if initial_members_count > 64:
                raise ValueError
            out: list[bytes] = [
                _pack_iI_ns_2Q16sQI_1024[message_length](
                    self.code,
                    message_length,
                    message,
                    hello2.cluster_id,
                    hello2.node,
                    hello2.directory_id,
                    hello2.incarnation,
                    address_length,
                ),
                _pack_ns_3I_256[address_length](
                    address, hello2.feature_low, hello2.feature_high, initial_members_count
                ),
            ]
            for initial_members_item in initial_members:
                try:
                    address2 = str.encode(initial_members_item.address)
                except UnicodeEncodeError:
                    address2 = initial_members_item.address.encode("utf-8", "surrogateescape")
                address2_length = len(address2)
                if len(initial_members_item.directory_id) != 16:
                    raise ValueError
                out.append(
                    _pack_QI_ns_16s_256[address2_length](
                        initial_members_item.node,
                        address2_length,
                        address2,
                        initial_members_item.directory_id,
                    )
                )
            terms = hello2.terms
            if terms.__class__ is not tuple:
                terms = _rt.to_tuple(terms)
            terms_count = len(terms)
            if terms_count > 256:
                raise ValueError
            out.append(
                _pack_I2QI(hello2.expected, hello2.initial_policy, hello2.applied, terms_count)
            )
            out += [
                _pack_4Q(terms_item.term, terms_item.index, terms_item.time, terms_item.revision)
                for terms_item in terms
            ]
            has_quorum: typing.Any = hello2.has_quorum
            if has_quorum is not False and has_quorum is not True:
                has_quorum = _rt.to_bool(has_quorum)
            if len(hello2.nonce) != 32:
                raise ValueError
            if len(self.hmac) != 32:
                raise ValueError
            out.append(_pack_3xb32s32s(has_quorum, hello2.nonce, self.hmac))
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "hello_answer", self, limit, fault) from None


class hello_proof(msgspec.Struct, frozen=True, gc=False):
    """HMAC-SHA-256, keyed with the cluster key, over: "sunrpc-kv caller", the caller's hello and the
    receiver's hello. A proof is valid only once. After a HELLO_OK reply, the connection accepts all
    other calls. Another hello on the same connection restarts the handshake.

    Unless the receiver's incarnation had advertised this address before the connection was opened, a
    third party could be relaying the handshake. In that case the caller uses the label
    "sunrpc-kv prober" instead, which gets the same reply but authorizes no other calls.
    """

    hmac: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            if len(self.hmac) != 32:
                raise ValueError
            return _pack_32s(self.hmac)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "hello_proof", self, limit, fault) from None


class snapshot_chunk(msgspec.Struct, frozen=True, gc=False):
    """A chunk of a snapshot file. The file has its own checksums."""

    # The sending leader.
    from_: node_id
    # Repeated in every chunk.
    announced: install_snapshot
    # Chosen by the sender to tell snapshots apart.
    snapshot_id: int
    # Byte offset of `data` in the snapshot.
    offset: int
    # Total size of the snapshot in bytes.
    total: int
    data: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            announced = self.announced
            snapshot = announced.snapshot
            out: list[bytes] = [
                _pack_6Q(
                    self.from_,
                    announced.to,
                    announced.from_,
                    announced.term,
                    snapshot.index,
                    snapshot.term,
                )
            ]
            _write_conf_state(snapshot.members, out, limit)
            data2 = self.data
            data2_length = len(data2)
            out.append(
                _pack_3QI_ns_1048576[data2_length](
                    self.snapshot_id, self.offset, self.total, data2_length, data2
                )
            )
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "snapshot_chunk", self, limit, fault) from None


class snapshot_progress(msgspec.Struct, frozen=True, gc=False):
    """The offset at which to resume. If `offset` equals `total`, the receiver has applied the snapshot;
    if it is greater, the receiver does not want it.
    """

    snapshot_id: int
    offset: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            return _pack_2Q(self.snapshot_id, self.offset)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "snapshot_progress", self, limit, fault) from None


class forwarded_call(msgspec.Struct, frozen=True, gc=False):
    """A client's kv or admin call that a node has authorized and forwards to the leader. A call is
    forwarded at most once.
    """

    program_number: int
    procedure_number: int
    # Time remaining until the caller's deadline.
    deadline_ms: int
    arguments: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            arguments = self.arguments
            arguments_length = len(arguments)
            return _pack_4I_ns_5242880[arguments_length](
                self.program_number,
                self.procedure_number,
                self.deadline_ms,
                arguments_length,
                arguments,
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "forwarded_call", self, limit, fault) from None


class forwarded_reply(msgspec.Struct, frozen=True, gc=False):
    # False if the node did not execute the call.
    taken: bool
    results: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            taken: typing.Any = self.taken
            if taken is not False and taken is not True:
                taken = _rt.to_bool(taken)
            results = self.results
            results_length = len(results)
            return _pack_3xbI_ns_5242880[results_length](taken, results_length, results)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "forwarded_reply", self, limit, fault) from None


class health_check(msgspec.Struct, frozen=True, gc=False):
    """A request that the leader sends to each member periodically."""

    # The revision range to hash, as in ADMIN_HASH; a `revision` of 0 requests no hash. Hashing
    # takes time, so the leader repeats the request until the hash is ready.
    revision: int
    compacted_revision: int

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            return _pack_2Q(self.revision, self.compacted_revision)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "health_check", self, limit, fault) from None


class health_report(msgspec.Struct, frozen=True, gc=False):
    # Why the member is low on disk space or memory, or empty if it is not.
    no_space: str
    # A description of how slow the member's disk is, or empty if it is healthy.
    slow_disk: str
    # True while a disk write is hung, which is worse than a disk that has been slow.
    is_disk_hung: bool
    # How many bytes of history the member has room for. The leader retains no more than that.
    max_history: int
    # HASH_...
    state: int
    hash: bytes

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            try:
                no_space = str.encode(self.no_space)
            except UnicodeEncodeError:
                no_space = self.no_space.encode("utf-8", "surrogateescape")
            no_space_length = len(no_space)
            try:
                slow_disk = str.encode(self.slow_disk)
            except UnicodeEncodeError:
                slow_disk = self.slow_disk.encode("utf-8", "surrogateescape")
            slow_disk_length = len(slow_disk)
            is_disk_hung: typing.Any = self.is_disk_hung
            if is_disk_hung is not False and is_disk_hung is not True:
                is_disk_hung = _rt.to_bool(is_disk_hung)
            if len(self.hash) != 32:
                raise ValueError
            head = _pack_I_ns_I_1024[no_space_length](no_space_length, no_space, slow_disk_length)
            return head + _pack_ns_3xbQi32s_1024[slow_disk_length](
                slow_disk, is_disk_hung, self.max_history, self.state, self.hash
            )
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "health_report", self, limit, fault) from None


class membership(msgspec.Struct, frozen=True, gc=False):
    # The log index at which this list is valid. It is 0 unless the node is the leader and knows
    # that a majority of these voters has persisted the commit of this list. Until then, a removed
    # node keeps voting.
    index: int
    members: conf_state
    # The members' addresses, which the caller may not know. The last element may have no address,
    # in which case it records the highest id ever used and is no longer a member.
    infos: tuple[member_info, ...]

    if typing.TYPE_CHECKING:

        def __init__(
            self, index: int, members: conf_state, infos: typing.Collection[member_info]
        ) -> None: ...

    def __post_init__(self) -> None:
        if self.infos.__class__ is not tuple:
            _rt.convert_field(self, "infos", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            out: list[bytes] = [_pack_Q(self.index)]
            _write_conf_state(self.members, out, limit)
            infos = self.infos
            if infos.__class__ is not tuple:
                infos = _rt.to_tuple(infos)
            infos_count = len(infos)
            if infos_count > 64:
                raise ValueError
            out.append(_pack_I(infos_count))
            for infos_item in infos:
                try:
                    address = str.encode(infos_item.address)
                except UnicodeEncodeError:
                    address = infos_item.address.encode("utf-8", "surrogateescape")
                address_length = len(address)
                if len(infos_item.directory_id) != 16:
                    raise ValueError
                out.append(
                    _pack_QI_ns_16s_256[address_length](
                        infos_item.node, address_length, address, infos_item.directory_id
                    )
                )
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "membership", self, limit, fault) from None


class member_gossip(msgspec.Struct, frozen=True, gc=False):
    """What a node knows about a member."""

    node: node_id
    # The incarnation of the member that the node is connected to, from its hello, or 0.
    incarnation: int
    # The highest term and commit index that the member is known to have persisted.
    term: int
    index: int
    # Address of a process that the node rejects because it runs on a copy of the member's data
    # directory, or empty.
    copy: str


class gossip(msgspec.Struct, frozen=True, gc=False):
    members: tuple[member_gossip, ...]

    if typing.TYPE_CHECKING:

        def __init__(self, members: typing.Collection[member_gossip]) -> None: ...

    def __post_init__(self) -> None:
        if self.members.__class__ is not tuple:
            _rt.convert_field(self, "members", _rt.to_tuple)

    def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
        try:
            members = self.members
            if members.__class__ is not tuple:
                members = _rt.to_tuple(members)
            members_count = len(members)
            if members_count > 64:
                raise ValueError
            out: list[bytes] = [_pack_I(members_count)]
            for members_item in members:
                try:
                    copy = str.encode(members_item.copy)
                except UnicodeEncodeError:
                    copy = members_item.copy.encode("utf-8", "surrogateescape")
                copy_length = len(copy)
                out.append(
                    _pack_4QI_ns_256[copy_length](
                        members_item.node,
                        members_item.incarnation,
                        members_item.term,
                        members_item.index,
                        copy_length,
                        copy,
                    )
                )
            return b"".join(out)
        except _rt.FAULTS as fault:
            raise _rt.explain_pack(_types, "gossip", self, limit, fault) from None


# Types whose names mean something else inside of a class.
_type_append: typing.TypeAlias = append
_type_append_accepted: typing.TypeAlias = append_accepted
_type_append_rejected: typing.TypeAlias = append_rejected
_type_commit_notice: typing.TypeAlias = commit_notice
_type_heartbeat: typing.TypeAlias = heartbeat
_type_heartbeat_reply: typing.TypeAlias = heartbeat_reply
_type_hello: typing.TypeAlias = hello
_type_read_reply: typing.TypeAlias = read_reply
_type_read_request: typing.TypeAlias = read_request
_type_take_over: typing.TypeAlias = take_over
_type_term_notice: typing.TypeAlias = term_notice
_type_vote_reply: typing.TypeAlias = vote_reply
_type_vote_request: typing.TypeAlias = vote_request

# Runs of words that codecs handle at once, named after a `struct` format.
# Tables take a length: `_pack_iI_ns_255[n]` packs `iI` and n bytes (`ns`), where n <= 255.
# `_unpack_nI[n]` reads `I` n times, and `_unpack_I_text[n]` reads `I` and n bytes of text.
_election_cause_of = {member.value: member for member in election_cause}
_iter_4Q = struct.Struct(">4Q").iter_unpack
_iter_iQ = struct.Struct(">iQ").iter_unpack
_message_kind_of = {member.value: member for member in message_kind}
_pack_2Q = struct.Struct(">2Q").pack
_pack_2Q16sQI_ns_3I_256 = _rt.short_packers("2Q16sQI", "3I", 5, 256)
_pack_2Qi2I_ns_5242880 = _rt.Packers("2Qi2I", "s", "", 5242880)
_pack_32s = struct.Struct(">32s").pack
_pack_3Q = struct.Struct(">3Q").pack
_pack_3Q3xb3xb2Q = struct.Struct(">3Q3x?3x?2Q").pack
_pack_3Q3xbi2Q = struct.Struct(">3Q3x?i2Q").pack
_pack_3QI_ns_1048576 = _rt.Packers("3QI", "s", "", 1048576)
_pack_3QI_ns_64 = _rt.short_packers("3QI", "", 4, 64)
_pack_3xb = struct.Struct(">3x?").pack
_pack_3xb32s = struct.Struct(">3x?32s").pack
_pack_3xb32s32s = struct.Struct(">3x?32s32s").pack
_pack_3xbI_ns_5242880 = _rt.Packers("3x?I", "s", "", 5242880)
_pack_4I_ns_5242880 = _rt.Packers("4I", "s", "", 5242880)
_pack_4Q = struct.Struct(">4Q").pack
_pack_4QI_ns_256 = _rt.short_packers("4QI", "", 5, 256)
_pack_4QI_ns_64 = _rt.short_packers("4QI", "", 5, 64)
_pack_5Q = struct.Struct(">5Q").pack
_pack_6Q = struct.Struct(">6Q").pack
_pack_7QI = struct.Struct(">7QI").pack
_pack_I = struct.Struct(">I").pack
_pack_I2QI = struct.Struct(">I2QI").pack
_pack_I_ns_65536 = _rt.Packers("I", "s", "", 65536)
_pack_I_ns_I_1024 = _rt.Packers("I", "s", "I", 1024)
_pack_Q = struct.Struct(">Q").pack
_pack_QI_ns_16s_256 = _rt.short_packers("QI", "16s", 2, 256)
_pack_i = struct.Struct(">i").pack
_pack_iI = struct.Struct(">iI").pack
_pack_iI_ns_2Q16sQI_1024 = _rt.Packers("iI", "s", "2Q16sQI", 1024)
_pack_iQ = struct.Struct(">iQ").pack
_pack_iQI_ns_65536 = _rt.Packers("iQI", "s", "", 65536)
_pack_nQ_64 = _rt.Packers("", "Q", "", 64)
_pack_ns_3I_256 = _rt.short_packers("", "3I", 0, 256)
_pack_ns_3xbQi32s_1024 = _rt.Packers("", "s", "3x?Qi32s", 1024)
_unpack_16s = struct.Struct(">16s").unpack_from
_unpack_2I = struct.Struct(">2I").unpack_from
_unpack_2Q = struct.Struct(">2Q").unpack_from
_unpack_2Q16sQI = struct.Struct(">2Q16sQI").unpack_from
_unpack_2Qi2I = struct.Struct(">2Qi2I").unpack_from
_unpack_32s = struct.Struct(">32s").unpack_from
_unpack_3I = struct.Struct(">3I").unpack_from
_unpack_3Q = struct.Struct(">3Q").unpack_from
_unpack_3Q2I2Q = struct.Struct(">3Q2I2Q").unpack_from
_unpack_3QI = struct.Struct(">3QI").unpack_from
_unpack_3QI_text = _rt.text_unpackers("3QI{}")
_unpack_3QIi2Q = struct.Struct(">3QIi2Q").unpack_from
_unpack_4I = struct.Struct(">4I").unpack_from
_unpack_4Q = struct.Struct(">4Q").unpack_from
_unpack_4QI = struct.Struct(">4QI").unpack_from
_unpack_4QI_text = _rt.text_unpackers("4QI{}")
_unpack_5Q = struct.Struct(">5Q").unpack_from
_unpack_6Q = struct.Struct(">6Q").unpack_from
_unpack_7QI = struct.Struct(">7QI").unpack_from
_unpack_I = struct.Struct(">I").unpack_from
_unpack_I2QI = struct.Struct(">I2QI").unpack_from
_unpack_I32s = struct.Struct(">I32s").unpack_from
_unpack_I32s32s = struct.Struct(">I32s32s").unpack_from
_unpack_IQi32s = struct.Struct(">IQi32s").unpack_from
_unpack_Q = struct.Struct(">Q").unpack_from
_unpack_QI = struct.Struct(">QI").unpack_from
_unpack_i = struct.Struct(">i").unpack_from
_unpack_iI = struct.Struct(">iI").unpack_from
_unpack_iQI = struct.Struct(">iQI").unpack_from
_unpack_nQ = _rt.Unpackers("Q")
_whole_3Q = struct.Struct(">3Q").unpack

pack_entry = entry.to_xdr
pack_hard_state = hard_state.to_xdr
pack_conf_change = conf_change.to_xdr
pack_conf_change_v2 = conf_change_v2.to_xdr
pack_conf_state = conf_state.to_xdr
pack_term_start = term_start.to_xdr
pack_snapshot_metadata = snapshot_metadata.to_xdr
pack_member_info = member_info.to_xdr
pack_hello = hello.to_xdr
pack_hello_answer = hello_answer.to_xdr
pack_hello_proof = hello_proof.to_xdr
pack_snapshot_chunk = snapshot_chunk.to_xdr
pack_snapshot_progress = snapshot_progress.to_xdr
pack_forwarded_call = forwarded_call.to_xdr
pack_forwarded_reply = forwarded_reply.to_xdr
pack_health_check = health_check.to_xdr
pack_health_report = health_report.to_xdr
pack_membership = membership.to_xdr
pack_gossip = gossip.to_xdr


def unpack_entry(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[entry, int]:
    at = offset
    try:
        term, index, type2, command_version, data_length = _unpack_2Qi2I(data, at)
        if data_length > 5242880:
            raise ValueError
        at += 28
        data2 = b"" + data[at : at + data_length]
        at += (data_length + 3) & -4
        if at > end:
            raise EOFError
        return entry(term, index, type2, command_version, data2), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "entry", data, offset, end, limit, fault, unpack_entry
        ) from None


def unpack_hard_state(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[hard_state, int]:
    at = offset
    try:
        if at + 24 > end:
            raise EOFError
        return hard_state(*_unpack_3Q(data, at)), at + 24
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "hard_state", data, offset, end, limit, fault, unpack_hard_state
        ) from None


def unpack_conf_change(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[conf_change, int]:
    at = offset
    try:
        type2, node, context_length = _unpack_iQI(data, at)
        if context_length > 65536:
            raise ValueError
        at += 16
        context = b"" + data[at : at + context_length]
        at += (context_length + 3) & -4
        if at > end:
            raise EOFError
        return conf_change(type2, node, context), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "conf_change", data, offset, end, limit, fault, unpack_conf_change
        ) from None


def unpack_conf_change_v2(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[conf_change_v2, int]:
    at = offset
    try:
        unused, changes_count = _unpack_iI(data, at)
        if changes_count > 64:
            raise ValueError
        if changes_count * 12 > end - at - 8:
            raise EOFError
        at += 8
        changes = tuple(
            [conf_change_single(*words) for words in _iter_iQ(data[at : at + changes_count * 12])]
        )
        at += changes_count * 12
        (context_length,) = _unpack_I(data, at)
        if context_length > 65536:
            raise ValueError
        at += 4
        context = b"" + data[at : at + context_length]
        at += (context_length + 3) & -4
        if at > end:
            raise EOFError
        return conf_change_v2(unused, changes, context), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "conf_change_v2", data, offset, end, limit, fault, unpack_conf_change_v2
        ) from None


def _write_conf_state(value: conf_state, out: list[bytes], limit: int) -> None:
    voters = value.voters
    if voters.__class__ is not tuple:
        voters = _rt.to_tuple(voters)
    voters_count = len(voters)
    out.append(_pack_I(voters_count))
    out.append(_pack_nQ_64[voters_count](*voters))
    unused_1 = value.unused_1
    if unused_1.__class__ is not tuple:
        unused_1 = _rt.to_tuple(unused_1)
    unused_1_count = len(unused_1)
    out.append(_pack_I(unused_1_count))
    out.append(_pack_nQ_64[unused_1_count](*unused_1))
    learners = value.learners
    if learners.__class__ is not tuple:
        learners = _rt.to_tuple(learners)
    learners_count = len(learners)
    out.append(_pack_I(learners_count))
    out.append(_pack_nQ_64[learners_count](*learners))
    unused_2 = value.unused_2
    if unused_2.__class__ is not tuple:
        unused_2 = _rt.to_tuple(unused_2)
    unused_2_count = len(unused_2)
    out.append(_pack_I(unused_2_count))
    out.append(_pack_nQ_64[unused_2_count](*unused_2))
    unused_3: typing.Any = value.unused_3
    if unused_3 is not False and unused_3 is not True:
        unused_3 = _rt.to_bool(unused_3)
    out.append(_pack_3xb(unused_3))


def _read_conf_state(data: bytes, at: int, end: int, limit: int) -> tuple[conf_state, int]:
    (voters_count,) = _unpack_I(data, at)
    if voters_count > 64:
        raise ValueError
    if voters_count * 8 > end - at - 4:
        raise EOFError
    voters = _unpack_nQ[voters_count](data, at + 4)
    at += 4 + voters_count * 8
    (unused_1_count,) = _unpack_I(data, at)
    if unused_1_count > 64:
        raise ValueError
    if unused_1_count * 8 > end - at - 4:
        raise EOFError
    unused_1 = _unpack_nQ[unused_1_count](data, at + 4)
    at += 4 + unused_1_count * 8
    (learners_count,) = _unpack_I(data, at)
    if learners_count > 64:
        raise ValueError
    if learners_count * 8 > end - at - 4:
        raise EOFError
    learners = _unpack_nQ[learners_count](data, at + 4)
    at += 4 + learners_count * 8
    (unused_2_count,) = _unpack_I(data, at)
    if unused_2_count > 64:
        raise ValueError
    if unused_2_count * 8 > end - at - 4:
        raise EOFError
    unused_2 = _unpack_nQ[unused_2_count](data, at + 4)
    at += 4 + unused_2_count * 8
    (unused_3,) = _unpack_I(data, at)
    return conf_state(voters, unused_1, learners, unused_2, _rt.BOOLS[unused_3]), at + 4


def unpack_conf_state(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[conf_state, int]:
    at = offset
    try:
        result, at = _read_conf_state(data, at, end, limit)
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "conf_state", data, offset, end, limit, fault, unpack_conf_state
        ) from None


def unpack_term_start(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[term_start, int]:
    at = offset
    try:
        if at + 32 > end:
            raise EOFError
        return term_start(*_unpack_4Q(data, at)), at + 32
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "term_start", data, offset, end, limit, fault, unpack_term_start
        ) from None


def unpack_snapshot_metadata(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[snapshot_metadata, int]:
    at = offset
    try:
        index, term = _unpack_2Q(data, at)
        members, at = _read_conf_state(data, at + 16, end, limit)
        if at > end:
            raise EOFError
        return snapshot_metadata(index, term, members), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "snapshot_metadata", data, offset, end, limit, fault, unpack_snapshot_metadata
        ) from None


def pack_envelope(value: envelope, limit: int = _rt.DEFAULT_LIMIT) -> bytes:
    try:
        arm: typing.Any = value
        kind = arm.__class__
        head = _pack_i(_message_kind_of[arm.kind.__index__()])
        if kind is envelope_APPEND:
            append2 = arm.append
            entries = append2.entries
            if entries.__class__ is not tuple:
                entries = _rt.to_tuple(entries)
            entries_count = len(entries)
            if entries_count > 65536:
                raise ValueError
            out: list[bytes] = [
                head,
                _pack_7QI(
                    append2.to,
                    append2.from_,
                    append2.term,
                    append2.attempt,
                    append2.previous_index,
                    append2.previous_term,
                    append2.commit,
                    entries_count,
                ),
            ]
            for entries_item in entries:
                data2 = entries_item.data
                data2_length = len(data2)
                out.append(
                    _pack_2Qi2I_ns_5242880[data2_length](
                        entries_item.term,
                        entries_item.index,
                        entries_item.type,
                        entries_item.command_version,
                        data2_length,
                        data2,
                    )
                )
            return b"".join(out)
        if kind is envelope_APPEND_ACCEPTED:
            append_accepted2 = arm.append_accepted
            return head + _pack_4Q(
                append_accepted2.to,
                append_accepted2.from_,
                append_accepted2.term,
                append_accepted2.index,
            )
        if kind is envelope_HEARTBEAT:
            heartbeat2 = arm.heartbeat
            return head + _pack_5Q(
                heartbeat2.to,
                heartbeat2.from_,
                heartbeat2.term,
                heartbeat2.commit,
                heartbeat2.round,
            )
        if kind is envelope_HEARTBEAT_REPLY:
            heartbeat_reply2 = arm.heartbeat_reply
            return head + _pack_4Q(
                heartbeat_reply2.to,
                heartbeat_reply2.from_,
                heartbeat_reply2.term,
                heartbeat_reply2.round,
            )
        if kind is envelope_COMMIT_NOTICE:
            commit_notice2 = arm.commit_notice
            return head + _pack_5Q(
                commit_notice2.to,
                commit_notice2.from_,
                commit_notice2.term,
                commit_notice2.commit,
                commit_notice2.commit_term,
            )
        if kind is envelope_READ_REQUEST:
            read_request2 = arm.read_request
            read_id = read_request2.read_id
            read_id_length = len(read_id)
            return head + _pack_3QI_ns_64[read_id_length](
                read_request2.to, read_request2.from_, read_request2.term, read_id_length, read_id
            )
        if kind is envelope_READ_REPLY:
            read_reply2 = arm.read_reply
            read_id2 = read_reply2.read_id
            read_id2_length = len(read_id2)
            return head + _pack_4QI_ns_64[read_id2_length](
                read_reply2.to,
                read_reply2.from_,
                read_reply2.term,
                read_reply2.index,
                read_id2_length,
                read_id2,
            )
        if kind is envelope_APPEND_REJECTED:
            append_rejected2 = arm.append_rejected
            return head + _pack_6Q(
                append_rejected2.to,
                append_rejected2.from_,
                append_rejected2.term,
                append_rejected2.attempt,
                append_rejected2.hint_index,
                append_rejected2.hint_term,
            )
        if kind is envelope_VOTE_REQUEST:
            vote_request2 = arm.vote_request
            is_pre_vote: typing.Any = vote_request2.is_pre_vote
            if is_pre_vote is not False and is_pre_vote is not True:
                is_pre_vote = _rt.to_bool(is_pre_vote)
            return head + _pack_3Q3xbi2Q(
                vote_request2.to,
                vote_request2.from_,
                vote_request2.term,
                is_pre_vote,
                _election_cause_of[vote_request2.cause.__index__()],
                vote_request2.last_index,
                vote_request2.last_term,
            )
        if kind is envelope_VOTE_REPLY:
            vote_reply2 = arm.vote_reply
            is_pre_vote2: typing.Any = vote_reply2.is_pre_vote
            if is_pre_vote2 is not False and is_pre_vote2 is not True:
                is_pre_vote2 = _rt.to_bool(is_pre_vote2)
            is_granted: typing.Any = vote_reply2.is_granted
            if is_granted is not False and is_granted is not True:
                is_granted = _rt.to_bool(is_granted)
            return head + _pack_3Q3xb3xb2Q(
                vote_reply2.to,
                vote_reply2.from_,
                vote_reply2.term,
                is_pre_vote2,
                is_granted,
                vote_reply2.commit,
                vote_reply2.commit_term,
            )
        if kind is envelope_TERM_NOTICE:
            term_notice2 = arm.term_notice
            return head + _pack_3Q(term_notice2.to, term_notice2.from_, term_notice2.term)
        if kind is envelope_TAKE_OVER:
            take_over2 = arm.take_over
            return head + _pack_3Q(take_over2.to, take_over2.from_, take_over2.term)
        raise ValueError
    except _rt.FAULTS as fault:
        raise _rt.explain_pack(_types, "envelope", value, limit, fault) from None


def unpack_envelope(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[envelope, int]:
    at = offset
    try:
        (kind,) = _unpack_i(data, at)
        result: envelope
        if kind == 1:
            (
                to,
                from2,
                term,
                attempt,
                previous_index,
                previous_term,
                commit,
                entries_count,
            ) = _unpack_7QI(data, at + 4)
            at += 64
            entries: tuple[entry, ...] = ()
            if entries_count:
                if entries_count > 65536:
                    raise ValueError
                if entries_count * 28 > end - at:
                    raise EOFError
                entries_items: list[entry] = []
                for _ in range(entries_count):
                    term2, index, type2, command_version, data_length = _unpack_2Qi2I(data, at)
                    if data_length > 5242880:
                        raise ValueError
                    at += 28
                    data2 = b"" + data[at : at + data_length]
                    at += (data_length + 3) & -4
                    entries_items.append(entry(term2, index, type2, command_version, data2))
                entries = tuple(entries_items)
            result = envelope_APPEND(
                append(to, from2, term, attempt, previous_index, previous_term, commit, entries)
            )
        elif kind == 2:
            to2, from3, term3, index2 = _unpack_4Q(data, at + 4)
            result = envelope_APPEND_ACCEPTED(append_accepted(to2, from3, term3, index2))
            at += 36
        elif kind == 3:
            to3, from4, term4, commit2, round2 = _unpack_5Q(data, at + 4)
            result = envelope_HEARTBEAT(heartbeat(to3, from4, term4, commit2, round2))
            at += 44
        elif kind == 4:
            to4, from5, term5, round3 = _unpack_4Q(data, at + 4)
            result = envelope_HEARTBEAT_REPLY(heartbeat_reply(to4, from5, term5, round3))
            at += 36
        elif kind == 5:
            to5, from6, term6, commit3, commit_term = _unpack_5Q(data, at + 4)
            result = envelope_COMMIT_NOTICE(commit_notice(to5, from6, term6, commit3, commit_term))
            at += 44
        elif kind == 6:
            unpack = _unpack_3QI_text[data[at + 31]]
            to6, from7, term7, read_id_length, read_id = unpack(data, at + 4)
            at += (read_id_length + 35) & -4
            if read_id_length > 64:
                raise ValueError
            result = envelope_READ_REQUEST(read_request(to6, from7, term7, read_id))
        elif kind == 7:
            unpack = _unpack_4QI_text[data[at + 39]]
            to7, from8, term8, index3, read_id_length2, read_id2 = unpack(data, at + 4)
            at += (read_id_length2 + 43) & -4
            if read_id_length2 > 64:
                raise ValueError
            result = envelope_READ_REPLY(read_reply(to7, from8, term8, index3, read_id2))
        elif kind == 8:
            to8, from9, term9, attempt2, hint_index, hint_term = _unpack_6Q(data, at + 4)
            result = envelope_APPEND_REJECTED(
                append_rejected(to8, from9, term9, attempt2, hint_index, hint_term)
            )
            at += 52
        elif kind == 9:
            to9, from10, term10, is_pre_vote, cause, last_index, last_term = _unpack_3QIi2Q(
                data, at + 4
            )
            result = envelope_VOTE_REQUEST(
                vote_request(
                    to9,
                    from10,
                    term10,
                    _rt.BOOLS[is_pre_vote],
                    _election_cause_of[cause],
                    last_index,
                    last_term,
                )
            )
            at += 52
        elif kind == 10:
            to10, from11, term11, is_pre_vote2, is_granted, commit4, commit_term2 = _unpack_3Q2I2Q(
                data, at + 4
            )
            result = envelope_VOTE_REPLY(
                vote_reply(
                    to10,
                    from11,
                    term11,
                    _rt.BOOLS[is_pre_vote2],
                    _rt.BOOLS[is_granted],
                    commit4,
                    commit_term2,
                )
            )
            at += 52
        elif kind == 11:
            to11, from12, term12 = _unpack_3Q(data, at + 4)
            result = envelope_TERM_NOTICE(term_notice(to11, from12, term12))
            at += 28
        elif kind == 12:
            to12, from13, term13 = _unpack_3Q(data, at + 4)
            result = envelope_TAKE_OVER(take_over(to12, from13, term13))
            at += 28
        else:
            raise ValueError
        if at > end:
            raise EOFError
        return result, at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "envelope", data, offset, end, limit, fault, unpack_envelope
        ) from None


def unpack_member_info(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[member_info, int]:
    at = offset
    try:
        node, address_length = _unpack_QI(data, at)
        if address_length > 256:
            raise ValueError
        at += 12
        address = str(data[at : at + address_length], "utf-8", "surrogateescape")
        at += (address_length + 3) & -4
        (directory_id,) = _unpack_16s(data, at)
        if at + 16 > end:
            raise EOFError
        return member_info(node, address, directory_id), at + 16
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "member_info", data, offset, end, limit, fault, unpack_member_info
        ) from None


def unpack_hello(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[hello, int]:
    at = offset
    try:
        cluster_id, node, directory_id, incarnation, address_length = _unpack_2Q16sQI(data, at)
        if address_length > 256:
            raise ValueError
        at += 44
        address = str(data[at : at + address_length], "utf-8", "surrogateescape")
        at += (address_length + 3) & -4
        feature_low, feature_high, initial_members_count = _unpack_3I(data, at)
        at += 12
        initial_members: tuple[member_info, ...] = ()
        if initial_members_count:
            if initial_members_count > 64:
                raise ValueError
            if initial_members_count * 28 > end - at:
                raise EOFError
            initial_members_items: list[member_info] = []
            for _ in range(initial_members_count):
                node2, address_length2 = _unpack_QI(data, at)
                if address_length2 > 256:
                    raise ValueError
                at += 12
                address2 = str(data[at : at + address_length2], "utf-8", "surrogateescape")
                at += (address_length2 + 3) & -4
                (directory_id2,) = _unpack_16s(data, at)
                at += 16
                initial_members_items.append(member_info(node2, address2, directory_id2))
            initial_members = tuple(initial_members_items)
        expected, initial_policy, applied, terms_count = _unpack_I2QI(data, at)
        if terms_count > 256:
            raise ValueError
        if terms_count * 32 > end - at - 24:
            raise EOFError
        at += 24
        terms = tuple([term_start(*words) for words in _iter_4Q(data[at : at + terms_count * 32])])
        at += terms_count * 32
        has_quorum, nonce = _unpack_I32s(data, at)
        if at + 36 > end:
            raise EOFError
        return (
            hello(
                cluster_id,
                node,
                directory_id,
                incarnation,
                address,
                feature_low,
                feature_high,
                initial_members,
                expected,
                initial_policy,
                applied,
                terms,
                _rt.BOOLS[has_quorum],
                nonce,
            ),
            at + 36,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "hello", data, offset, end, limit, fault, unpack_hello
        ) from None


def unpack_hello_answer(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[hello_answer, int]:
    at = offset
    try:
        code, message_length = _unpack_iI(data, at)
        if message_length > 1024:
            raise ValueError
        at += 8
        message = str(data[at : at + message_length], "utf-8", "surrogateescape")
        at += (message_length + 3) & -4
        cluster_id, node, directory_id, incarnation, address_length = _unpack_2Q16sQI(data, at)
        if address_length > 256:
            raise ValueError
        at += 44
        address = str(data[at : at + address_length], "utf-8", "surrogateescape")
        at += (address_length + 3) & -4
        feature_low, feature_high, initial_members_count = _unpack_3I(data, at)
        at += 12
        initial_members: tuple[member_info, ...] = ()
        if initial_members_count:
            if initial_members_count > 64:
                raise ValueError
            if initial_members_count * 28 > end - at:
                raise EOFError
            initial_members_items: list[member_info] = []
            for _ in range(initial_members_count):
                node2, address_length2 = _unpack_QI(data, at)
                if address_length2 > 256:
                    raise ValueError
                at += 12
                address2 = str(data[at : at + address_length2], "utf-8", "surrogateescape")
                at += (address_length2 + 3) & -4
                (directory_id2,) = _unpack_16s(data, at)
                at += 16
                initial_members_items.append(member_info(node2, address2, directory_id2))
            initial_members = tuple(initial_members_items)
        expected, initial_policy, applied, terms_count = _unpack_I2QI(data, at)
        if terms_count > 256:
            raise ValueError
        if terms_count * 32 > end - at - 24:
            raise EOFError
        at += 24
        terms = tuple([term_start(*words) for words in _iter_4Q(data[at : at + terms_count * 32])])
        at += terms_count * 32
        has_quorum, nonce, hmac = _unpack_I32s32s(data, at)
        if at + 68 > end:
            raise EOFError
        return (
            hello_answer(
                code,
                message,
                hello(
                    cluster_id,
                    node,
                    directory_id,
                    incarnation,
                    address,
                    feature_low,
                    feature_high,
                    initial_members,
                    expected,
                    initial_policy,
                    applied,
                    terms,
                    _rt.BOOLS[has_quorum],
                    nonce,
                ),
                hmac,
            ),
            at + 68,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "hello_answer", data, offset, end, limit, fault, unpack_hello_answer
        ) from None


def unpack_hello_proof(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[hello_proof, int]:
    at = offset
    try:
        if at + 32 > end:
            raise EOFError
        return hello_proof(*_unpack_32s(data, at)), at + 32
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "hello_proof", data, offset, end, limit, fault, unpack_hello_proof
        ) from None


def unpack_snapshot_chunk(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[snapshot_chunk, int]:
    at = offset
    try:
        from2, to, from3, term, index, term2 = _unpack_6Q(data, at)
        members, at = _read_conf_state(data, at + 48, end, limit)
        snapshot_id, offset2, total, data_length = _unpack_3QI(data, at)
        if data_length > 1048576:
            raise ValueError
        at += 28
        data2 = b"" + data[at : at + data_length]
        at += (data_length + 3) & -4
        if at > end:
            raise EOFError
        return (
            snapshot_chunk(
                from2,
                install_snapshot(to, from3, term, snapshot_metadata(index, term2, members)),
                snapshot_id,
                offset2,
                total,
                data2,
            ),
            at,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "snapshot_chunk", data, offset, end, limit, fault, unpack_snapshot_chunk
        ) from None


def unpack_snapshot_progress(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[snapshot_progress, int]:
    at = offset
    try:
        if at + 16 > end:
            raise EOFError
        return snapshot_progress(*_unpack_2Q(data, at)), at + 16
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "snapshot_progress", data, offset, end, limit, fault, unpack_snapshot_progress
        ) from None


def unpack_forwarded_call(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[forwarded_call, int]:
    at = offset
    try:
        program_number, procedure_number, deadline_ms, arguments_length = _unpack_4I(data, at)
        if arguments_length > 5242880:
            raise ValueError
        at += 16
        arguments = b"" + data[at : at + arguments_length]
        at += (arguments_length + 3) & -4
        if at > end:
            raise EOFError
        return forwarded_call(program_number, procedure_number, deadline_ms, arguments), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "forwarded_call", data, offset, end, limit, fault, unpack_forwarded_call
        ) from None


def unpack_forwarded_reply(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[forwarded_reply, int]:
    at = offset
    try:
        taken, results_length = _unpack_2I(data, at)
        if results_length > 5242880:
            raise ValueError
        at += 8
        results = b"" + data[at : at + results_length]
        at += (results_length + 3) & -4
        if at > end:
            raise EOFError
        return forwarded_reply(_rt.BOOLS[taken], results), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "forwarded_reply", data, offset, end, limit, fault, unpack_forwarded_reply
        ) from None


def unpack_health_check(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[health_check, int]:
    at = offset
    try:
        if at + 16 > end:
            raise EOFError
        return health_check(*_unpack_2Q(data, at)), at + 16
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "health_check", data, offset, end, limit, fault, unpack_health_check
        ) from None


def unpack_health_report(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[health_report, int]:
    at = offset
    try:
        (no_space_length,) = _unpack_I(data, at)
        if no_space_length > 1024:
            raise ValueError
        at += 4
        no_space = str(data[at : at + no_space_length], "utf-8", "surrogateescape")
        at += (no_space_length + 3) & -4
        (slow_disk_length,) = _unpack_I(data, at)
        if slow_disk_length > 1024:
            raise ValueError
        at += 4
        slow_disk = str(data[at : at + slow_disk_length], "utf-8", "surrogateescape")
        at += (slow_disk_length + 3) & -4
        is_disk_hung, max_history, state, hash2 = _unpack_IQi32s(data, at)
        if at + 48 > end:
            raise EOFError
        return (
            health_report(no_space, slow_disk, _rt.BOOLS[is_disk_hung], max_history, state, hash2),
            at + 48,
        )
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "health_report", data, offset, end, limit, fault, unpack_health_report
        ) from None


def unpack_membership(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[membership, int]:
    at = offset
    try:
        (index,) = _unpack_Q(data, at)
        members, at = _read_conf_state(data, at + 8, end, limit)
        (infos_count,) = _unpack_I(data, at)
        at += 4
        infos: tuple[member_info, ...] = ()
        if infos_count:
            if infos_count > 64:
                raise ValueError
            if infos_count * 28 > end - at:
                raise EOFError
            infos_items: list[member_info] = []
            for _ in range(infos_count):
                node, address_length = _unpack_QI(data, at)
                if address_length > 256:
                    raise ValueError
                at += 12
                address = str(data[at : at + address_length], "utf-8", "surrogateescape")
                at += (address_length + 3) & -4
                (directory_id,) = _unpack_16s(data, at)
                at += 16
                infos_items.append(member_info(node, address, directory_id))
            infos = tuple(infos_items)
        if at > end:
            raise EOFError
        return membership(index, members, infos), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "membership", data, offset, end, limit, fault, unpack_membership
        ) from None


def unpack_gossip(
    data: bytes, offset: int, end: int, limit: int = _rt.DEFAULT_LIMIT
) -> tuple[gossip, int]:
    at = offset
    try:
        (members_count,) = _unpack_I(data, at)
        at += 4
        members: tuple[member_gossip, ...] = ()
        if members_count:
            if members_count > 64:
                raise ValueError
            if members_count * 36 > end - at:
                raise EOFError
            members_items: list[member_gossip] = []
            for _ in range(members_count):
                node, incarnation, term, index, copy_length = _unpack_4QI(data, at)
                if copy_length > 256:
                    raise ValueError
                at += 36
                copy = str(data[at : at + copy_length], "utf-8", "surrogateescape")
                at += (copy_length + 3) & -4
                members_items.append(member_gossip(node, incarnation, term, index, copy))
            members = tuple(members_items)
        if at > end:
            raise EOFError
        return gossip(members), at
    except _rt.FAULTS as fault:
        raise _rt.explain_unpack(
            _types, "gossip", data, offset, end, limit, fault, unpack_gossip
        ) from None


def _types() -> _rt.Description:
    """Return the types as data. They are read only to explain errors."""
    from rpcgen_py import xdr_types as _t

    types = (
        _t.struct(
            "entry",
            term=_t.UHYPER,
            index=_t.UHYPER,
            type=_t.INT,
            command_version=_t.UINT,
            data=_t.Opaque(5242880),
        ),
        _t.struct("hard_state", term=_t.UHYPER, vote=_t.UHYPER, commit=_t.UHYPER),
        _t.struct("conf_change", type=_t.INT, node=_t.UHYPER, context=_t.Opaque(65536)),
        _t.struct("conf_change_single", type=_t.INT, node=_t.UHYPER),
        _t.struct(
            "conf_change_v2",
            unused=_t.INT,
            changes=_t.Array(_t.Ref("raft", "conf_change_single"), 64),
            context=_t.Opaque(65536),
        ),
        _t.struct(
            "conf_state",
            voters=_t.Array(_t.UHYPER, 64),
            unused_1=_t.Array(_t.UHYPER, 64),
            learners=_t.Array(_t.UHYPER, 64),
            unused_2=_t.Array(_t.UHYPER, 64),
            unused_3=_t.Bool(),
        ),
        _t.struct(
            "term_start", term=_t.UHYPER, index=_t.UHYPER, time=_t.UHYPER, revision=_t.UHYPER
        ),
        _t.struct(
            "snapshot_metadata",
            index=_t.UHYPER,
            term=_t.UHYPER,
            members=_t.Ref("raft", "conf_state"),
        ),
        _t.Enum(
            "election_cause",
            (
                _t.EnumMember("ELECTION_TIMEOUT", 0),
                _t.EnumMember("ELECTION_TRANSFER", 1),
                _t.EnumMember("ELECTION_RESTART", 2),
            ),
        ),
        _t.struct(
            "vote_request",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            is_pre_vote=_t.Bool(),
            cause=_t.Ref("raft", "election_cause"),
            last_index=_t.UHYPER,
            last_term=_t.UHYPER,
        ),
        _t.struct(
            "vote_reply",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            is_pre_vote=_t.Bool(),
            is_granted=_t.Bool(),
            commit=_t.UHYPER,
            commit_term=_t.UHYPER,
        ),
        _t.struct(
            "term_notice",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
        ),
        _t.struct(
            "append",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            attempt=_t.UHYPER,
            previous_index=_t.UHYPER,
            previous_term=_t.UHYPER,
            commit=_t.UHYPER,
            entries=_t.Array(_t.Ref("raft", "entry"), 65536),
        ),
        _t.struct(
            "append_accepted",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            index=_t.UHYPER,
        ),
        _t.struct(
            "append_rejected",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            attempt=_t.UHYPER,
            hint_index=_t.UHYPER,
            hint_term=_t.UHYPER,
        ),
        _t.struct(
            "commit_notice",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            commit=_t.UHYPER,
            commit_term=_t.UHYPER,
        ),
        _t.struct(
            "heartbeat",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            commit=_t.UHYPER,
            round=_t.UHYPER,
        ),
        _t.struct(
            "heartbeat_reply",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            round=_t.UHYPER,
        ),
        _t.struct(
            "read_request",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            read_id=_t.Opaque(64),
        ),
        _t.struct(
            "read_reply",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            index=_t.UHYPER,
            read_id=_t.Opaque(64),
        ),
        _t.struct(
            "take_over",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
        ),
        _t.struct(
            "install_snapshot",
            to=_t.UHYPER,
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            term=_t.UHYPER,
            snapshot=_t.Ref("raft", "snapshot_metadata"),
        ),
        _t.Enum(
            "message_kind",
            (
                _t.EnumMember("APPEND", 1),
                _t.EnumMember("APPEND_ACCEPTED", 2),
                _t.EnumMember("HEARTBEAT", 3),
                _t.EnumMember("HEARTBEAT_REPLY", 4),
                _t.EnumMember("COMMIT_NOTICE", 5),
                _t.EnumMember("READ_REQUEST", 6),
                _t.EnumMember("READ_REPLY", 7),
                _t.EnumMember("APPEND_REJECTED", 8),
                _t.EnumMember("VOTE_REQUEST", 9),
                _t.EnumMember("VOTE_REPLY", 10),
                _t.EnumMember("TERM_NOTICE", 11),
                _t.EnumMember("TAKE_OVER", 12),
            ),
        ),
        _t.union(
            "envelope",
            _t.Field("kind", _t.Ref("raft", "message_kind")),
            _t.arm(1, append=_t.Ref("raft", "append")),
            _t.arm(2, append_accepted=_t.Ref("raft", "append_accepted")),
            _t.arm(3, heartbeat=_t.Ref("raft", "heartbeat")),
            _t.arm(4, heartbeat_reply=_t.Ref("raft", "heartbeat_reply")),
            _t.arm(5, commit_notice=_t.Ref("raft", "commit_notice")),
            _t.arm(6, read_request=_t.Ref("raft", "read_request")),
            _t.arm(7, read_reply=_t.Ref("raft", "read_reply")),
            _t.arm(8, append_rejected=_t.Ref("raft", "append_rejected")),
            _t.arm(9, vote_request=_t.Ref("raft", "vote_request")),
            _t.arm(10, vote_reply=_t.Ref("raft", "vote_reply")),
            _t.arm(11, term_notice=_t.Ref("raft", "term_notice")),
            _t.arm(12, take_over=_t.Ref("raft", "take_over")),
        ),
        _t.struct(
            "member_info", node=_t.UHYPER, address=_t.String(256), directory_id=_t.FixedOpaque(16)
        ),
        _t.struct(
            "hello",
            cluster_id=_t.UHYPER,
            node=_t.UHYPER,
            directory_id=_t.FixedOpaque(16),
            incarnation=_t.UHYPER,
            address=_t.String(256),
            feature_low=_t.UINT,
            feature_high=_t.UINT,
            initial_members=_t.Array(_t.Ref("raft", "member_info"), 64),
            expected=_t.UINT,
            initial_policy=_t.UHYPER,
            applied=_t.UHYPER,
            terms=_t.Array(_t.Ref("raft", "term_start"), 256),
            has_quorum=_t.Bool(),
            nonce=_t.FixedOpaque(32),
        ),
        _t.struct(
            "hello_answer",
            code=_t.INT,
            message=_t.String(1024),
            hello=_t.Ref("raft", "hello"),
            hmac=_t.FixedOpaque(32),
        ),
        _t.struct("hello_proof", hmac=_t.FixedOpaque(32)),
        _t.struct(
            "snapshot_chunk",
            from_=_t.Field("from", _t.UHYPER, "", "from_"),
            announced=_t.Ref("raft", "install_snapshot"),
            snapshot_id=_t.UHYPER,
            offset=_t.UHYPER,
            total=_t.UHYPER,
            data=_t.Opaque(1048576),
        ),
        _t.struct("snapshot_progress", snapshot_id=_t.UHYPER, offset=_t.UHYPER),
        _t.struct(
            "forwarded_call",
            program_number=_t.UINT,
            procedure_number=_t.UINT,
            deadline_ms=_t.UINT,
            arguments=_t.Opaque(5242880),
        ),
        _t.struct("forwarded_reply", taken=_t.Bool(), results=_t.Opaque(5242880)),
        _t.struct("health_check", revision=_t.UHYPER, compacted_revision=_t.UHYPER),
        _t.struct(
            "health_report",
            no_space=_t.String(1024),
            slow_disk=_t.String(1024),
            is_disk_hung=_t.Bool(),
            max_history=_t.UHYPER,
            state=_t.INT,
            hash=_t.FixedOpaque(32),
        ),
        _t.struct(
            "membership",
            index=_t.UHYPER,
            members=_t.Ref("raft", "conf_state"),
            infos=_t.Array(_t.Ref("raft", "member_info"), 64),
        ),
        _t.struct(
            "member_gossip",
            node=_t.UHYPER,
            incarnation=_t.UHYPER,
            term=_t.UHYPER,
            index=_t.UHYPER,
            copy=_t.String(256),
        ),
        _t.struct("gossip", members=_t.Array(_t.Ref("raft", "member_gossip"), 64)),
    )
    return "raft", types, ()


_RAFT_V2_RAFT_HELLO: _rt.Procedure[[hello], hello_answer] = _rt.procedure(
    "RAFT_HELLO",
    (0x31230011, 2, 1),
    (pack_hello, _rt.single(unpack_hello)),
    (pack_hello_answer, unpack_hello_answer),
)
_RAFT_V2_RAFT_PROVE: _rt.Procedure[[hello_proof], hello_answer] = _rt.procedure(
    "RAFT_PROVE",
    (0x31230011, 2, 2),
    (pack_hello_proof, _rt.single(unpack_hello_proof)),
    (pack_hello_answer, unpack_hello_answer),
)
_RAFT_V2_RAFT_MESSAGE: _rt.Procedure[[envelope], None] = _rt.procedure(
    "RAFT_MESSAGE",
    (0x31230011, 2, 3),
    (pack_envelope, _rt.single(unpack_envelope)),
    (_rt.pack_void, _rt.unpack_void),
)
_RAFT_V2_RAFT_SNAPSHOT: _rt.Procedure[[snapshot_chunk], snapshot_progress] = _rt.procedure(
    "RAFT_SNAPSHOT",
    (0x31230011, 2, 4),
    (pack_snapshot_chunk, _rt.single(unpack_snapshot_chunk)),
    (pack_snapshot_progress, unpack_snapshot_progress),
)
_RAFT_V2_RAFT_FORWARD: _rt.Procedure[[forwarded_call], forwarded_reply] = _rt.procedure(
    "RAFT_FORWARD",
    (0x31230011, 2, 5),
    (pack_forwarded_call, _rt.single(unpack_forwarded_call)),
    (pack_forwarded_reply, unpack_forwarded_reply),
)
_RAFT_V2_RAFT_HEALTH_CHECK: _rt.Procedure[[health_check], health_report] = _rt.procedure(
    "RAFT_HEALTH_CHECK",
    (0x31230011, 2, 6),
    (pack_health_check, _rt.single(unpack_health_check)),
    (pack_health_report, unpack_health_report),
)
_RAFT_V2_RAFT_MEMBERSHIP: _rt.Procedure[[], membership] = _rt.procedure(
    "RAFT_MEMBERSHIP",
    (0x31230011, 2, 7),
    (_rt.pack_void, _rt.unpack_no_arguments),
    (pack_membership, unpack_membership),
)
_RAFT_V2_RAFT_GOSSIP: _rt.Procedure[[gossip], gossip] = _rt.procedure(
    "RAFT_GOSSIP",
    (0x31230011, 2, 8),
    (pack_gossip, _rt.single(unpack_gossip)),
    (pack_gossip, unpack_gossip),
)
_RAFT_V2_RAFT_ALIVE: _rt.Procedure[[], None] = _rt.procedure(
    "RAFT_ALIVE",
    (0x31230011, 2, 9),
    (_rt.pack_void, _rt.unpack_no_arguments),
    (_rt.pack_void, _rt.unpack_void),
)


class _RAFT_V2(_rt.Version, frozen=True):
    """The procedures of RAFT_V2."""

    RAFT_HELLO = _RAFT_V2_RAFT_HELLO
    RAFT_PROVE = _RAFT_V2_RAFT_PROVE
    RAFT_MESSAGE = _RAFT_V2_RAFT_MESSAGE
    RAFT_SNAPSHOT = _RAFT_V2_RAFT_SNAPSHOT
    RAFT_FORWARD = _RAFT_V2_RAFT_FORWARD
    RAFT_HEALTH_CHECK = _RAFT_V2_RAFT_HEALTH_CHECK
    RAFT_MEMBERSHIP = _RAFT_V2_RAFT_MEMBERSHIP
    RAFT_GOSSIP = _RAFT_V2_RAFT_GOSSIP
    RAFT_ALIVE = _RAFT_V2_RAFT_ALIVE


RAFT_V2 = _RAFT_V2(
    "RAFT_V2",
    0x31230011,
    2,
    (
        _RAFT_V2_RAFT_HELLO,
        _RAFT_V2_RAFT_PROVE,
        _RAFT_V2_RAFT_MESSAGE,
        _RAFT_V2_RAFT_SNAPSHOT,
        _RAFT_V2_RAFT_FORWARD,
        _RAFT_V2_RAFT_HEALTH_CHECK,
        _RAFT_V2_RAFT_MEMBERSHIP,
        _RAFT_V2_RAFT_GOSSIP,
        _RAFT_V2_RAFT_ALIVE,
    ),
)
RAFT_PROGRAM = _rt.Program("RAFT_PROGRAM", 0x31230011, (RAFT_V2,))


class RAFT_V2AsyncServer(_rt.GeneratedAsyncServer):
    """Answers the procedures of RAFT_PROGRAM, version 2 (RAFT_V2)."""

    version = RAFT_V2
    procedure_methods = (
        (_RAFT_V2_RAFT_HELLO, "RAFT_HELLO"),
        (_RAFT_V2_RAFT_PROVE, "RAFT_PROVE"),
        (_RAFT_V2_RAFT_MESSAGE, "RAFT_MESSAGE"),
        (_RAFT_V2_RAFT_SNAPSHOT, "RAFT_SNAPSHOT"),
        (_RAFT_V2_RAFT_FORWARD, "RAFT_FORWARD"),
        (_RAFT_V2_RAFT_HEALTH_CHECK, "RAFT_HEALTH_CHECK"),
        (_RAFT_V2_RAFT_MEMBERSHIP, "RAFT_MEMBERSHIP"),
        (_RAFT_V2_RAFT_GOSSIP, "RAFT_GOSSIP"),
        (_RAFT_V2_RAFT_ALIVE, "RAFT_ALIVE"),
    )

    @_rt.overridable
    async def RAFT_HELLO(self, arg: hello, context: _rt.Context, /) -> hello_answer:
        """Start a handshake. The code in the reply is not meaningful yet."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_HELLO)

    @_rt.overridable
    async def RAFT_PROVE(self, arg: hello_proof, context: _rt.Context, /) -> hello_answer:
        """Prove that you have the cluster key. The code in the reply tells you whether the node
        accepts you.
        """
        raise _rt.unimplemented(_RAFT_V2_RAFT_PROVE)

    @_rt.overridable
    async def RAFT_MESSAGE(self, arg: envelope, context: _rt.Context, /) -> None:
        """Send a Raft message. There is no reply."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_MESSAGE)

    @_rt.overridable
    async def RAFT_SNAPSHOT(
        self, arg: snapshot_chunk, context: _rt.Context, /
    ) -> snapshot_progress:
        """Send a snapshot chunk."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_SNAPSHOT)

    @_rt.overridable
    async def RAFT_FORWARD(self, arg: forwarded_call, context: _rt.Context, /) -> forwarded_reply:
        """Forward a client's call to the leader."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_FORWARD)

    @_rt.overridable
    async def RAFT_HEALTH_CHECK(self, arg: health_check, context: _rt.Context, /) -> health_report:
        """Return a member's health."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_HEALTH_CHECK)

    @_rt.overridable
    async def RAFT_MEMBERSHIP(self, context: _rt.Context, /) -> membership:
        """Return the membership. A node that hears from no leader calls this to find out whether it
        has been removed, so non-members may call it too if they have the cluster key.
        """
        raise _rt.unimplemented(_RAFT_V2_RAFT_MEMBERSHIP)

    @_rt.overridable
    async def RAFT_GOSSIP(self, arg: gossip, context: _rt.Context, /) -> gossip:
        """Exchange what the two nodes know about each member."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_GOSSIP)

    @_rt.overridable
    async def RAFT_ALIVE(self, context: _rt.Context, /) -> None:
        """Tell a member that this node is alive. Sent periodically; there is no reply."""
        raise _rt.unimplemented(_RAFT_V2_RAFT_ALIVE)


if not typing.TYPE_CHECKING:
    __all__ = list(_rt.public_names(globals()))
