"""Replies to gets from the node's shared memory, identical to those of the node.

    record ── seen before? ──► request ──► state ─► item ─► state, still the same? ──► reply
                │ no              ▲
                └─► decode, allowed? ┘     in all other cases: None, and the call is forwarded

The same clients read the same keys again and again. So whole records are cached, except for their
transaction ids, and need not be decoded again.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final

import msgspec
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.hotcache.layout import cache_key_prefix, split_cache_key
from kvstore.mvcc.command_results import RequestError
from kvstore.service.policy import Operation
from kvstore.service.procedures import single_key_range
from rpcgen_py.lowlevel import LAST, PLAIN_SUCCESS, Call, ServerConnection, ServerCore

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.hotcache.layout import Hit
    from kvstore.hotcache.reader import PublishedState, SegmentReader
    from kvstore.service.policy import Policy
    from rpcgen_py import Peer

_unpack_call = Struct(">IIIII").unpack_from
_GET_CALL: Final = (0, 2, kv.KV_V1.program, kv.KV_V1.number, 2)
"""Kind of message, RPC version, program, version and procedure: the words after the xid."""
_MIN_GET_BYTES: Final = 24
"""Size of the xid and these words."""

_pack_header = Struct(">6QII").pack  # `kv_reply_header`, without extensions
_pack_mark = Struct(">I").pack

MAX_RECORD_BYTES: Final = 1024
_MAX_RECORDS: Final = 8192
"""Maximum size of a cached record in bytes, and maximum number of cached records."""

MAX_REPLY_BYTES: Final = 1 << 24
"""Maximum size of all items in the cached replies, in bytes.

The reader's own cache of items, its `memo`, adds at most as much.
"""

_REOPEN_INTERVAL: Final = 1_000_000_000
"""Nanoseconds between attempts to open the shared memory."""

_NS_PER_MS: Final = 1_000_000
_NO_TRACE: Final = bytes(16)
_MAX_ATTEMPTS: Final = 2


class _CachedRequest(msgspec.Struct, eq=False):
    """A decoded request and its last reply, which is valid as long as `hit` and `state` are."""

    key: bytes
    """The key in shared memory, which includes the namespace."""
    uses_lease: bool
    """True for a get with KV_LEASE, False for KV_SERIALIZABLE."""
    min_revision: int
    max_age_ms: int
    hit: Hit | None = None
    result: bytes = b""
    """The encoded result for `hit`, without the reply's header."""
    state: PublishedState | None = None
    age_ms: int = 0
    mark: bytes = b""
    reply: bytes = b""


class HotGets:
    """Replies from the shared memory of one node.

    `open_reader` returns a reader for the keys of all namespaces, or None without shared memory.
    `clock` returns nanoseconds. If `policy` is None, this worker cannot read the policy, and all
    calls are forwarded. `hits` counts the replies.
    """

    def __init__(
        self,
        cluster_id: int,
        node_id: int,
        open_reader: Callable[[], SegmentReader | None],
        clock: Callable[[], int],
        policy: Policy | None,
    ) -> None:
        self._ids = cluster_id, node_id
        self._open_reader = open_reader
        self._clock = clock
        self._reader: SegmentReader | None = None
        self._next_open_at = 0
        self._requests: dict[bytes, _CachedRequest] = {}
        self._decoded_count = 0
        """Records decoded since the cache was last cleared."""
        self._server_core = ServerCore()
        self._server_core.add(kv.KV_V1AsyncServer())
        self._policy = policy
        self.hits = 0

    @property
    def cached_records(self) -> int:
        """Number of records whose replies are cached."""
        return len(self._requests)

    def set_policy(self, policy: Policy | None) -> None:
        """Switch to a new policy."""
        self._policy = policy
        self._clear_cache()

    def replace_reader(self, open_reader: Callable[[], SegmentReader | None]) -> None:
        """Switch to another shared memory segment."""
        self._clear_cache()
        if self._reader is not None:
            self._reader.close()
            self._reader = None
        self._open_reader = open_reader
        self._next_open_at = 0

    def close(self) -> None:
        """Release the shared memory. All further calls are forwarded."""
        self._policy = None
        self.replace_reader(lambda: None)

    def find_reply(self, data: bytes, start: int, end: int, peer: Peer) -> bytes | None:
        """Return the reply to the record `data[start:end]`, or None to forward it to the node.

        The reply begins with its record mark.
        """
        policy = self._policy
        if policy is None:
            return None
        reader = self._reader or self._open()
        if reader is None:
            return None
        record = data[start + 4 : end]  # without the transaction id, which differs in each call
        # Unless the policy is open, the caller's address and certificate matter, too.
        record_key = record
        if not policy.is_open:
            caller = f"{peer.host} {peer.certificate}"
            record_key = f"{len(caller)} {caller}".encode() + record
        request = self._requests.get(record_key)
        if request is None:
            if end - start < _MIN_GET_BYTES or _unpack_call(data, start + 4) != _GET_CALL:
                return None
            request = self._decode(data, start, end, peer, policy)
            if request is None:
                reader.record_fallback()
                return None
            self._cache_request(record_key, request, reader.header.geometry.slot_bytes)
        refresh = self._refresh_with_lease if request.uses_lease else self._refresh_serializable
        for _ in range(_MAX_ATTEMPTS):  # the state may change in between
            if refresh(reader, request):
                self.hits += 1
                return request.mark + data[start : start + 4] + request.reply
        reader.record_fallback()
        return None

    def _cache_request(self, record: bytes, request: _CachedRequest, slot_bytes: int) -> None:
        # Each new record adds to the reader's memo, whether it is cached itself or not.
        if self._decoded_count >= min(_MAX_RECORDS, MAX_REPLY_BYTES // slot_bytes):
            self._clear_cache()
        self._decoded_count += 1
        if len(record) <= MAX_RECORD_BYTES:
            self._requests[record] = request

    def _clear_cache(self) -> None:
        self._decoded_count = 0
        self._requests.clear()
        if self._reader is not None:
            self._reader.memo.clear()

    # ------------------------------------------------------------------ replies

    def _refresh_with_lease(self, reader: SegmentReader, request: _CachedRequest) -> bool:
        """Update the reply from the cluster's newest state. Return False if that is unknown."""
        state = reader.state()
        hit = reader.read_under_lease(request.key)
        if hit is None or state is None or reader.state() is not state:
            return False
        if state is request.state and hit is request.hit:
            return True
        return self._encode_reply(request, state, hit, 0)  # the newest state has age 0

    def _refresh_serializable(self, reader: SegmentReader, request: _CachedRequest) -> bool:
        """Update the reply from the node's state. Return False if that is too stale.

        Use the age of the node's own state even if the node has a lease, because a lease depends on
        the clocks of other nodes. If the age is unknown here, the node may still know it.
        """
        state = reader.state()
        start_time, age = self._clock(), reader.age()
        hit = reader.read_serializable(request.key)
        if hit is None or state is None or age is None or reader.state() is not state:
            return False
        age_ms = min((self._clock() - start_time + age) // _NS_PER_MS + 1, kv.KV_AGE_UNKNOWN - 1)
        if request.max_age_ms and age_ms > request.max_age_ms:
            return False
        if state is request.state and hit is request.hit and age_ms == request.age_ms:
            return True
        return self._encode_reply(request, state, hit, age_ms)

    def _encode_reply(
        self, request: _CachedRequest, state: PublishedState, hit: Hit, age_ms: int
    ) -> bool:
        if request.min_revision > state.revision:
            return False
        if hit is not request.hit:
            item = hit.item
            if item is not None:
                _, key = split_cache_key(item.key)
                item = replace(item, key=key)
            request.result = kv.pack_kv_get_result(
                kv.kv_get_result_KV_NOT_FOUND() if item is None else kv.kv_get_result_KV_OK(item)
            )
            request.hit = hit
        cluster_id, node_id = self._ids
        revision, compacted, applied, term = state
        header = _pack_header(cluster_id, node_id, term, revision, compacted, applied, age_ms, 0)
        request.reply = PLAIN_SUCCESS + header + request.result
        request.mark = _pack_mark(LAST | 4 + len(request.reply))  # 4: the transaction id
        request.state = state
        request.age_ms = age_ms
        return True

    # ------------------------------------------------------------------ requests

    def _decode(
        self, data: bytes, start: int, end: int, peer: Peer, policy: Policy
    ) -> _CachedRequest | None:
        """Return the decoded request, None if the node must handle it."""
        call = self._server_core.accept(data, start, end, ServerConnection(peer))
        if not isinstance(call, Call) or call.size > kv.KV_REQUEST_MAX:
            return None
        arg: kv.kv_get_args = call.args[0]
        header = arg.header
        cluster_id, _ = self._ids
        if (
            not arg.key
            or arg.revision
            or header.consistency not in {kv.KV_LEASE, kv.KV_SERIALIZABLE}
            or header.cluster_id not in {0, cluster_id}
            or header.extensions
            or header.trace_id != _NO_TRACE
        ):
            return None
        try:
            policy.authorise(
                call.identity, Operation.READ, header.name_space, single_key_range(arg.key)
            )
        except RequestError:
            return None
        return _CachedRequest(
            cache_key_prefix(header.name_space) + arg.key,
            header.consistency == kv.KV_LEASE,
            header.min_revision,
            header.max_age_ms,
        )

    def _open(self) -> SegmentReader | None:
        if self._clock() >= self._next_open_at:
            self._reader = self._open_reader()
            self._next_open_at = self._clock() + _REOPEN_INTERVAL
        return self._reader


def open_segment_reader(segment: str) -> SegmentReader | None:
    """Return a reader of the node's hot keys, None if there are none."""
    if not segment:
        return None
    from kvstore.hotcache.interfaces import SegmentError
    from kvstore.hotcache.segments import open_reader

    try:
        return open_reader(segment)
    except SegmentError:
        return None
