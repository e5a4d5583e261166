"""Conversion between `kv.x` and the messages of etcd: operations, results and errors."""

from collections.abc import Collection, Iterable, Sequence
from enum import IntEnum
from operator import eq, gt, lt, ne
from typing import Any, Final, NamedTuple, assert_never

from google.protobuf.internal.containers import RepeatedCompositeFieldContainer

from _sunrpc_stdlib.pickling import PicklableError
from kvstore._generated import kv
from kvstore.item import to_int64
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.mvcc.command_results import items_size
from kvstore.kvd.mvcc.ranges import FIRST_PAGE, count_op
from rpcgen_py import Identity

MAX_RESPONSE: Final = 64 << 20
"""Maximum number of bytes of the items in a response, which may span many pages or polls."""

ITEM_OVERHEAD: Final = 32
"""Bytes that an item in a response counts for its numbers, in addition to its key and value."""

# ---------------------------------------------------------------------- errors


class GrpcCode(IntEnum):
    """The status codes of gRPC that this API uses."""

    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class ApiError(PicklableError):
    """An error with a gRPC code, and a message that clients match on."""

    def __init__(self, code: GrpcCode, message: str) -> None:
        super().__init__(message)
        self.code = code


_ERRORS: Final = {
    kv.KV_NOT_FOUND: (GrpcCode.INVALID_ARGUMENT, "key not found"),
    kv.KV_INVALID: (GrpcCode.INVALID_ARGUMENT, ""),
    kv.KV_TOO_LARGE: (GrpcCode.INVALID_ARGUMENT, "request is too large"),
    kv.KV_COMPACTED: (GrpcCode.OUT_OF_RANGE, "mvcc: required revision has been compacted"),
    kv.KV_FUTURE_REVISION: (GrpcCode.OUT_OF_RANGE, "mvcc: required revision is a future revision"),
    kv.KV_DENIED: (GrpcCode.PERMISSION_DENIED, "permission denied"),
    kv.KV_BUSY: (GrpcCode.RESOURCE_EXHAUSTED, "too many requests"),
    kv.KV_DEADLINE: (GrpcCode.UNAVAILABLE, "request timed out"),
    kv.KV_NO_QUORUM: (GrpcCode.UNAVAILABLE, "no leader"),
    kv.KV_NOT_LEADER: (GrpcCode.UNAVAILABLE, "leader changed"),
    kv.KV_LEASE_UNKNOWN: (GrpcCode.NOT_FOUND, "requested lease not found"),
    kv.KV_LEASE_EXISTS: (GrpcCode.FAILED_PRECONDITION, "lease already exists"),
    kv.KV_NO_SPACE: (GrpcCode.RESOURCE_EXHAUSTED, "mvcc: database space exceeded"),
}
"""The gRPC code and etcd's message for each code of kv.x. "" stands for the store's own message."""


def error_for_code(code: int, message: str = "") -> ApiError:
    """Return the error for a code of kv.x. `message` is the store's own error text."""
    # For all other codes, UNAVAILABLE makes the client call another node.
    grpc, text = _ERRORS.get(code, (GrpcCode.UNAVAILABLE, ""))
    if code == kv.KV_TOO_LARGE and message:  # a limit that etcd does not have
        text += f": {message}"
    return ApiError(grpc, f"etcdserver: {text or message}")


def node_stopping_error() -> ApiError:
    """Return the error that ends all streams when the node stops."""
    return ApiError(GrpcCode.UNAVAILABLE, "etcdserver: server stopped")


def too_many_operations_error() -> ApiError:
    """Return the error for a transaction that is too long, or nested too deeply."""
    return ApiError(GrpcCode.INVALID_ARGUMENT, "etcdserver: too many operations in txn request")


def denied_error(identity: Identity) -> ApiError:
    """Return the error for a caller who lacks a right."""
    if identity.principal or identity.peer.certificate:
        return error_for_code(kv.KV_DENIED)
    # Clients recognize this text and respond by logging in.
    return ApiError(GrpcCode.INVALID_ARGUMENT, "etcdserver: user name is empty")


def error_for_result(result: Any, identity: Identity) -> ApiError:
    """Return the error for a result of `KvService`."""
    if result.code == kv.KV_DENIED:
        return denied_error(identity)
    if result.error.executed == kv.KV_EXECUTED_NO:
        return error_for_code(result.code, result.error.message)
    if result.code == kv.KV_NO_QUORUM:
        # etcd's "no leader" error would imply that nothing was changed.
        text = "etcdserver: request timed out, possibly due to previous leader failure"
        return ApiError(GrpcCode.UNAVAILABLE, text)
    return error_for_code(result.code, f"{result.error.message}; the change may still happen")


# ---------------------------------------------------------------------- requests

_UINT64_MAX: Final = (1 << 64) - 1

_FIELDS: Final = ("version", "create_revision", "mod_revision", "value", "lease")
"""The fields of a key, indexed by etcd's `CompareTarget`."""

# The values of kv.x, indexed by etcd's `CompareTarget`, `CompareResult`, `SortOrder` and
# `SortTarget`.
_TARGETS: Final = (
    kv.KV_TARGET_KEY_VERSION,
    kv.KV_TARGET_CREATE_REVISION,
    kv.KV_TARGET_MOD_REVISION,
    kv.KV_TARGET_VALUE,
    kv.KV_TARGET_LEASE,
)
_RELATIONS: Final = (kv.KV_EQUAL, kv.KV_GREATER, kv.KV_LESS, kv.KV_NOT_EQUAL)
_DESCENDS: Final = (False, False, True)
_SORTS: Final = (
    kv.KV_SORT_KEY,
    kv.KV_SORT_KEY_VERSION,
    kv.KV_SORT_CREATE_REVISION,
    kv.KV_SORT_MOD_REVISION,
    kv.KV_SORT_VALUE,
)


def _entry[T](table: Sequence[T], number: int) -> T:
    """Return the entry for an enum value. Raises `ApiError` if etcd has no such value."""
    if not 0 <= number < len(table):
        raise ApiError(GrpcCode.INVALID_ARGUMENT, f"etcdserver: unknown enum value {number}")
    return table[number]


def lease_id(signed: int) -> int:
    """Convert etcd's signed lease id to the store's unsigned one."""
    return signed & _UINT64_MAX


def header(reply: kv.kv_reply_header, revision: int = 0) -> pb.ResponseHeader:
    """Return the header of a response. A nonzero `revision` overrides the node's newest one."""
    response_header = pb.ResponseHeader()
    fill_header(response_header, reply, revision)
    return response_header


def fill_header(target: pb.ResponseHeader, reply: kv.kv_reply_header, revision: int = 0) -> None:
    """Do as `header` does, but in place. That is faster, since a constructor copies messages."""
    target.cluster_id = reply.cluster_id
    target.member_id = reply.node_id
    target.revision = revision or reply.revision
    target.raft_term = reply.term


def fill_item(target: pb.KeyValue, item: kv.kv_item) -> None:
    """Convert an item in place."""
    target.key = item.key
    target.create_revision = item.create_revision
    target.mod_revision = item.mod_revision
    target.version = item.key_version
    target.value = item.value
    if item.lease:
        target.lease = to_int64(item.lease)


def add_items(
    field: RepeatedCompositeFieldContainer[pb.KeyValue], items: Iterable[kv.kv_item]
) -> None:
    """Convert items, and append them to a field of a message."""
    add = field.add
    # A copy of `fill_item`, whose calls would take a fifth of the time. Both must set the same
    # fields, or a range and an event would show different items.
    for item in items:
        target = add()
        target.key = item.key
        target.create_revision = item.create_revision
        target.mod_revision = item.mod_revision
        target.version = item.key_version
        target.value = item.value
        if item.lease:
            target.lease = to_int64(item.lease)


def packed_size(items: Collection[kv.kv_item]) -> int:
    """Return about the number of bytes that items have in a response."""
    return items_size(items) + len(items) * ITEM_OVERHEAD


class PackedMessage(NamedTuple):
    """A large response in serialized `parts`, which protobuf merges into one `message_type`.

    It takes less memory than a message, and no long step to serialize.
    """

    message_type: Any
    parts: list[bytes]

    def SerializeToString(self) -> bytes:  # noqa: N802 (as for a message)
        """Return the bytes of the whole message."""
        return b"".join(self.parts)


def key_range(key: bytes, end: bytes) -> kv.kv_key_range:
    """Convert the keys of a request. Raises `ApiError` if they are invalid."""
    if not key:
        raise ApiError(GrpcCode.INVALID_ARGUMENT, "etcdserver: key is not provided")
    if max(len(key), len(end)) > kv.KV_KEY_MAX:
        raise error_for_code(kv.KV_TOO_LARGE)
    if not end:
        return kv.kv_key_range(kv.KV_SINGLE, key, b"")
    if end == b"\0":  # as an end, b"\0" means unbounded; as a start, the first key
        return kv.kv_key_range(kv.KV_INTERVAL, b"" if key == b"\0" else key, b"")
    # As in etcd, a range whose end comes before its start is empty.
    return kv.kv_key_range(kv.KV_INTERVAL, key, max(end, key))


def range_op(request: pb.RangeRequest) -> kv.kv_range_op:
    """Convert a request for a range. Raises `ApiError` if it is invalid."""
    keys, revision = key_range(request.key, request.range_end), max(request.revision, 0)
    sort, descending = _entry(_SORTS, request.sort_target), _entry(_DESCENDS, request.sort_order)
    if request.count_only:  # etcd counts the whole range
        return count_op(keys, revision)
    matches_nothing = min(request.max_create_revision, request.max_mod_revision) < 0
    return kv.kv_range_op(
        keys=keys,
        revision=revision,
        limit=min(max(request.limit, 0), kv.KV_ITEMS_MAX),
        want=kv.KV_WANT_KEYS if request.keys_only else kv.KV_WANT_ITEMS,
        sort=sort,
        descending=descending,
        min_create_revision=max(request.min_create_revision, 0),
        max_create_revision=max(request.max_create_revision, 0),
        min_mod_revision=_UINT64_MAX if matches_nothing else max(request.min_mod_revision, 0),
        max_mod_revision=max(request.max_mod_revision, 0),
        page=FIRST_PAGE,
    )


def sorts_first_keys(request: pb.RangeRequest) -> bool:
    """Return whether etcd sorts only the first `limit` + 1 keys of a range, instead of all.

    It does so if the request has a target and a limit, but neither an order nor filters.
    """
    filters = (
        request.min_create_revision,
        request.max_create_revision,
        request.min_mod_revision,
        request.max_mod_revision,
    )
    has_target = request.sort_target != pb.RangeRequest.KEY and not request.count_only
    return has_target and request.limit > 0 and not (request.sort_order or any(filters))


def put_op(request: pb.PutRequest) -> kv.kv_put_op:
    """Convert a put. Raises `ApiError` if it is invalid."""
    key = key_range(request.key, b"").key
    if len(request.value) > kv.KV_VALUE_MAX:
        raise error_for_code(kv.KV_TOO_LARGE)
    if request.ignore_value and request.value:
        raise ApiError(GrpcCode.INVALID_ARGUMENT, "etcdserver: value is provided")
    if request.ignore_lease and request.lease:
        raise ApiError(GrpcCode.INVALID_ARGUMENT, "etcdserver: lease is provided")
    flags = request.prev_kv * kv.KV_PREVIOUS
    flags |= request.ignore_value * kv.KV_KEEP_VALUE | request.ignore_lease * kv.KV_KEEP_LEASE
    return kv.kv_put_op(key, request.value, lease_id(request.lease), flags)


def delete_op(request: pb.DeleteRangeRequest) -> kv.kv_delete_op:
    """Convert a delete. Raises `ApiError` if it is invalid."""
    keys = key_range(request.key, request.range_end)
    return kv.kv_delete_op(keys, request.prev_kv * kv.KV_PREVIOUS)


def operation(request: pb.RequestOp) -> kv.kv_operation:
    """Convert an operation of a transaction. Raises `ApiError` if it is invalid."""
    match request.WhichOneof("request"):
        case "request_range":
            op = range_op(request.request_range)
            if sorts_first_keys(request.request_range):
                text = "kvd: in a txn, a range with a sort target and a limit needs a sort order"
                raise ApiError(GrpcCode.INVALID_ARGUMENT, text)
            if request.request_range.revision < 0:  # etcd takes most of them as compacted
                text = "kvd: in a txn, a revision cannot be negative; use 0 for the newest"
                raise ApiError(GrpcCode.INVALID_ARGUMENT, text)
            return kv.kv_operation_KV_OPERATION_RANGE(op)
        case "request_put":
            return kv.kv_operation_KV_OPERATION_PUT(put_op(request.request_put))
        case "request_delete_range":
            return kv.kv_operation_KV_OPERATION_DELETE(delete_op(request.request_delete_range))
    raise error_for_code(kv.KV_NOT_FOUND)  # etcd's error for an empty operation


def compare(request: pb.Compare) -> kv.kv_compare:
    """Convert a comparison. Raises `ApiError` if it is invalid."""
    value = getattr(request, _entry(_FIELDS, request.target))
    is_value = request.target == pb.Compare.VALUE
    if is_value and len(value) > kv.KV_VALUE_MAX:
        raise error_for_code(kv.KV_TOO_LARGE)
    return kv.kv_compare(
        keys=key_range(request.key, request.range_end),
        target=_TARGETS[request.target],
        relation=_entry(_RELATIONS, request.result),
        number=0 if is_value else value,
        value=value if is_value else b"",
    )


def holds(request: pb.Compare, item: pb.KeyValue | None) -> bool:
    """Return whether a comparison of a single key holds. `item` is None for a missing key."""
    if item is None and request.target == pb.Compare.VALUE:
        return False
    name = _entry(_FIELDS, request.target)
    actual, expected = getattr(item or pb.KeyValue(), name), getattr(request, name)
    return bool(_entry((eq, gt, lt, ne), request.result)(actual, expected))


def fill_result(response: pb.ResponseOp, result: kv.kv_operation_result, revision: int) -> None:
    """Convert the result of an operation in a transaction, after which `revision` is the newest."""
    match result:
        case kv.kv_operation_result_KV_OPERATION_RANGE():
            page = response.response_range
            page.header.revision = revision
            page.more, page.count = result.range.more, result.range.count
            add_items(page.kvs, result.range.items)
        case kv.kv_operation_result_KV_OPERATION_PUT():
            response.response_put.header.revision = revision
            if result.previous is not None:
                fill_item(response.response_put.prev_kv, result.previous)
        case kv.kv_operation_result_KV_OPERATION_DELETE():
            deletion = response.response_delete_range
            deletion.header.revision = revision
            deletion.deleted = result.deleted.count
            add_items(deletion.prev_kvs, result.deleted.previous)
        case kv.kv_operation_result_default():
            raise TypeError(f"etcd has no operation of kind {result.kind}")
        case _:
            assert_never(result)
