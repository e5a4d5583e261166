"""The fast path for gets of the newest value, which are the most frequent calls.

    record ──► begins like an accepted get? ──► key ──► may the caller read it? ──┐
                   │ no                          │ unusual     │ no               ▼
                   ▼                             ▼             ▼         wait with other gets
               the slow path: decode, check, authorize, ...              for one permission
                   ▲                                                              │
                   └────────── rejected, late, or another policy ◄────────────────┴──► replies

**Idea.** All gets of a client begin with the same bytes: the RPC header with its credential, and
the request header. The slow path decodes and checks the first get, and `learn` stores a
`GetFastPath` on the connection. Each later call with the same prefix goes to that object. The
prefix has already been checked, so only the key is decoded. `FastPathGets` then waits until
the node may read, as Raft's ReadIndex requires.

A `serializable` get needs no round, and neither does a `lease` get on the leader. If the node may
read at once, it replies at once. Otherwise, the get takes the slow path.

**Conditions.** These gets come over a stream of Sun RPC, and have no `revision` or `min_revision`.
Their server has no hooks, and their authentication flavor does not sign or encrypt each call. The
policy's rules for the caller are selected once, and each key is checked against them. A get takes
the slow path if it is unusual, rejected or late, if it has to be logged, if too many gets are
pending, or if replies are large.

**The rule.** The slow path alone defines the replies. Each of its checks must either depend only on
the prefix, or be repeated here. Whatever else can change its outcome must end the fast path: a new
policy or an outage sets `has_ended`, and a login clears the connection's `fast_path`. Otherwise a
connection would keep rights that its caller has lost. So if you add a check for gets, exclude its
cases in `learn`, or repeat it in `take`. A test compares the replies of both paths. The check of
`LocalUsers` depends only on the connection: like an open file, it stays with a user who leaves a
group.

**Why a get stays linearizable.** Its reply must include all changes that were acknowledged before
it arrived. So the node must contact the other members after the get has arrived. All pending gets
wait for one round of messages. A get can join them only while that round is still `next_round`,
that is, before it has started. A round that is under way could confirm a leader that has been
replaced since, and the get would return an old value.
"""

from collections.abc import Callable
from functools import partial
from struct import Struct
from time import monotonic
from typing import Any, Final

import msgspec

from kvstore._generated import kv
from kvstore.kvd.access.allowed_ranges import AllowedRanges
from kvstore.kvd.access.policy import PROVED, Operation, Policy
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.interface import NodeView, ReadIndexBatch, ReadItem
from kvstore.kvd.mvcc.log_commands import ANY_POLICY
from kvstore.kvd.service.procedures import GET
from kvstore.kvd.service.requests import Request, RequestTracker, reply_header
from rpcgen_py.lowlevel import LAST, PLAIN_SUCCESS, Call, ServerStream

MAX_WAIT: Final = 0.5
"""Seconds after which gets take the slow path. A round normally takes one network round trip."""

MIN_DEADLINE_MS: Final = 1000
"""Gets with shorter deadlines take the slow path, since `MAX_WAIT` would be too long for them."""

MAX_PENDING: Final = 512
"""Maximum number of pending gets. Replying to all of them takes two or three milliseconds."""

MAX_REPLY_BYTES: Final = 4 << 20
"""Size of the replies of a round after which its other gets take the slow path, and take turns."""

MAX_RECORD: Final = 1024
"""Maximum size of a record in bytes. Longer ones take the slow path, which limits their memory."""

_XID_END: Final = 8
_XID: Final = slice(4, _XID_END)
"""The transaction id in a record, after the record mark."""
_NEWEST: Final = bytes(8)
"""The last argument of a get for the newest value: revision 0."""
_FOUND_CODE: Final = kv.KV_OK.to_bytes(4)
_NOT_FOUND_CODE: Final = kv.KV_NOT_FOUND.to_bytes(4)
_MARK_OF_XID: Final = LAST | 4
"""The mark of a record with only a transaction id. Add the size of the rest."""
_OK, _NOT_FOUND = kv.KV_OK, kv.KV_NOT_FOUND
_LINEARIZABLE, _LEASE = kv.KV_LINEARIZABLE, kv.KV_LEASE
_pack = kv.pack_kv_item
_pack_mark_and_xid = Struct(">I4s").pack  # mark, xid


class PendingGet(msgspec.Struct):
    """A get that waits for permission to read. `arrival_time` comes from `monotonic`."""

    stream: ServerStream
    record: bytes
    arrival_time: float
    namespace: bytes
    key: bytes


class GetFastPath(msgspec.Struct, eq=False):
    """The `FastPath` of one connection: the prefix of its gets, which has already been checked.

    It passes the gets to `gets`, which all connections share. `readable_ranges` has the keys that
    the caller may read, or is None for all. `is_used` is True if a get has begun with the prefix
    since the last get that took the slow path.
    """

    prefix: bytes
    key_offset: int  # in a record, after the prefix and the key's length
    header: kv.kv_request_header
    readable_ranges: AllowedRanges | None
    gets: FastPathGets
    is_used: bool = False

    def take(self, record: bytes, stream: ServerStream) -> bool:
        """Handle a get. Return False if it has to take the slow path."""
        self.is_used = True
        offset = self.key_offset
        size = int.from_bytes(record[offset - 4 : offset])
        # XDR pads the key to a multiple of 4 bytes.
        if record[offset + (size + 3 & -4) :] != _NEWEST or not size or len(record) > MAX_RECORD:
            return False
        key = record[offset : offset + size]
        ranges = self.readable_ranges
        if ranges is not None and not ranges.includes(key, key + b"\0"):
            return False
        header = self.header
        if header.consistency != _LINEARIZABLE:
            return self.gets.reply_now(stream, record, header, key)
        return self.gets.add(PendingGet(stream, record, monotonic(), header.name_space, key))


class FastPathGets:
    """The pending gets of all connections that are on the fast path.

    All gets of a round get their replies together. A new policy replaces this object.
    """

    def __init__(
        self,
        engine: NodeView,
        reads: ReadIndexBatch,
        policy: Policy,
        requests: RequestTracker,
        slow_get: Callable[..., Any],
    ) -> None:
        """Read from `engine`. `requests` counts the gets. `slow_get` is the slow path's handler."""
        self._engine = engine
        self._reads = reads
        self._policy = policy
        self._requests = requests
        self._count_call = requests.latencies[GET.procedure.name].count_call
        self._slow_get = slow_get
        self.has_ended = False
        """True if the policy has been replaced, or the node has left its cluster."""
        self._round = -1
        """The round that `_pending` waits for, or -1 if no get may join."""
        self._pending: list[PendingGet] = []
        self._pending_count = 0
        """The number of pending gets in all rounds."""
        self._header = reply_header(engine, 0)
        self._packed_header = PLAIN_SUCCESS + self._header.to_xdr()
        """The beginning of the last reply of `reply_now`, which ends with `_header`."""

    def learn(self, request: Request) -> None:
        """Let later gets with the same prefix as this one take the fast path, if possible.

        Call this only after the request has been checked and authorized, as later ones are not.
        """
        call, header = request.context, request.header
        if (
            type(call) is not Call  # it came over another protocol, such as etcd's API
            or header.min_revision
            or 0 < header.deadline_ms < MIN_DEADLINE_MS
            or request.arg.revision
            or call.peer.transport == "udp"
            or self._requests.log_after < MAX_WAIT
        ):
            return
        connection = call.connection
        fast_path = connection.fast_path
        if (
            isinstance(fast_path, GetFastPath)
            and fast_path.gets is self
            and (fast_path.is_used or fast_path.header == header)
        ):
            # Keep the prefix after one mismatch. Replace it after two in a row.
            fast_path.is_used = False
            return
        rpc_header = connection.header_of(call)
        if rpc_header is not None:
            # `ANY_POLICY` marks the calls of operators, who may read everything. Those who proved
            # that they have the cluster key (`PROVED`) can lose that status, so do not store it.
            is_operator = request.policy_revision == ANY_POLICY and PROVED not in call.state
            ranges = None
            if not (is_operator or self._policy.is_open):
                ranges = self._policy.allowed_ranges(
                    call.identity, Operation.READ, header.name_space
                )
            prefix = rpc_header + header.to_xdr()
            connection.fast_path = GetFastPath(
                prefix,
                _XID_END + len(prefix) + 4,
                header,
                ranges,
                self,
            )

    def add(self, get: PendingGet) -> bool:
        """Answer a get once the node may read. Return False if it has to take the slow path."""
        if self.has_ended or self._pending_count >= MAX_PENDING:
            return False
        self._pending_count += 1
        self._requests.call_count += 1
        reads = self._reads
        try:
            if reads.next_round == self._round:
                self._pending.append(get)
            else:
                self._round, self._pending = reads.next_round, [get]
                callback = partial(self._reply_to_all, self._pending)
                reads.share_read(get.arrival_time + MAX_WAIT, callback)
        except NodeError:
            self._round = -1
            self._pending_count -= 1
            self._requests.call_count -= 1
            return False
        return True

    def reply_now(
        self, stream: ServerStream, record: bytes, header: kv.kv_request_header, key: bytes
    ) -> bool:
        """Answer a `lease` or `serializable` get. Return False if it has to take the slow path."""
        if self.has_ended:
            return False
        arrival_time = monotonic()
        try:  # ask for each get: a lease can end, and the state can become too old, at any time
            item_and_age = self._reads.read_now(header, key)
        except Exception:  # noqa: BLE001 (the slow path reports it, and keeps the connection)
            return False
        if item_and_age is None:
            # Only the leader has a lease. On other nodes, such a get is a linearizable one.
            return (
                header.consistency == _LEASE
                and not self._engine.is_leader
                and self.add(PendingGet(stream, record, arrival_time, header.name_space, key))
            )
        item, age_ms = item_and_age
        new_header = reply_header(self._engine, age_ms)
        if new_header != self._header:
            self._header, self._packed_header = new_header, PLAIN_SUCCESS + new_header.to_xdr()
        result = _NOT_FOUND_CODE if item is None else _FOUND_CODE + _pack(item)
        reply = self._packed_header + result
        stream.finish(_pack_mark_and_xid(_MARK_OF_XID + len(reply), record[_XID]) + reply)
        self._requests.call_count += 1
        self._requests.fast_gets += 1
        self._count_call(monotonic() - arrival_time, _NOT_FOUND if item is None else _OK)
        return True

    def _reply_to_all(self, gets: list[PendingGet], read: ReadItem | NodeError) -> None:
        if gets is self._pending:
            self._round = -1
        self._pending_count -= len(gets)
        requests = self._requests
        if (
            isinstance(read, NodeError)
            or self.has_ended
            or monotonic() - gets[0].arrival_time >= requests.log_after
        ):
            for get in gets:
                self._run_slow_path(get)
            return
        headers = PLAIN_SUCCESS + reply_header(self._engine, 0).to_xdr()  # age 0: the newest state
        room = MAX_REPLY_BYTES
        for get in gets:
            if room < 0:
                self._run_slow_path(get)
                continue
            try:
                item = read(get.namespace, get.key, 0)  # revision 0: the newest
                reply = headers + (_NOT_FOUND_CODE if item is None else _FOUND_CODE + _pack(item))
            except Exception:  # noqa: BLE001 (the slow path reports it; it must not stop the node)
                self._run_slow_path(get)
                continue
            size = len(reply)
            room -= size
            get.stream.finish(_pack_mark_and_xid(_MARK_OF_XID + size, get.record[_XID]) + reply)
            requests.fast_gets += 1
            self._count_call(monotonic() - get.arrival_time, _NOT_FOUND if item is None else _OK)

    def _run_slow_path(self, get: PendingGet) -> None:
        """Pass a get to the slow path, with its original arrival time."""
        self._requests.call_count -= 1  # the slow path counts it again
        get.stream.run_slow_path(get.record, partial(self._slow_get, arrival_time=get.arrival_time))
