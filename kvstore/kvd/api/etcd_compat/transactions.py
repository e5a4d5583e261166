"""Transactions, including those that contain other transactions.

The store does not support nested transactions. This module reads the keys that they compare,
decides which operations run, and runs them on condition that the keys have not changed. So a nested
transaction is atomic, too.
"""

from bisect import bisect_left
from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from typing import Final, NamedTuple, cast

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.policy import Operation
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.translation import (
    ApiError,
    GrpcCode,
    compare,
    delete_op,
    error_for_code,
    error_for_result,
    fill_header,
    fill_result,
    holds,
    operation,
    too_many_operations_error,
)
from kvstore.kvd.engine.interface import LocalData
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import bounds, positions_in
from kvstore.kvd.mvcc.leases import leases_of_puts
from kvstore.kvd.service import procedures
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.procedures import txn_rights
from kvstore.kvd.service.requests import to_kv_error

type _Part = kv.kv_compare | kv.kv_operation

_ATTEMPTS: Final = 100
"""Maximum attempts at a nested transaction if other clients keep changing the compared keys."""

_MAX_NESTED_PARTS: Final = 512
"""Maximum number of comparisons and operations in a nested transaction, at all levels together."""

_MAX_DEPTH: Final = 32
"""Maximum number of levels of inner transactions. `protobuf` cannot copy more than about 48."""


async def txn(request: pb.TxnRequest, context: ApiRequestContext) -> pb.TxnResponse:
    """Run a transaction."""
    _remaining_length(request, kv.KV_TXN_MAX)  # first, because a list may have a million parts
    if not any(op.HasField("request_txn") for op in chain(request.success, request.failure)):
        return await _run_flat(request, context)
    if any(islice(_all_parts(request), _MAX_NESTED_PARTS, None)):
        raise too_many_operations_error()
    parts = list(_convert_parts(request, kv.KV_TXN_MAX))
    _check_duplicates(request)
    await _authorize(parts, context)
    return await _run_nested(request, context)


def _remaining_length(request: pb.TxnRequest, max_length: int) -> int:
    """Return how long the lists of inner transactions may be. Raises `ApiError`."""
    length = max(len(request.compare), len(request.success), len(request.failure))
    if length > max_length:
        raise too_many_operations_error()
    return max_length - length


def _convert_parts(request: pb.TxnRequest, max_length: int, depth: int = 0) -> Iterator[_Part]:
    """Yield the parts of all levels and branches. Raises `ApiError` if one is invalid."""
    if depth > _MAX_DEPTH:
        raise too_many_operations_error()
    remaining_length = _remaining_length(request, max_length)
    yield from map(compare, request.compare)
    for op in chain(request.success, request.failure):
        if op.HasField("request_txn"):
            yield from _convert_parts(op.request_txn, remaining_length, depth + 1)
        else:
            yield operation(op)


async def _authorize(parts: Sequence[_Part], context: ApiRequestContext) -> None:
    """Raise `ApiError` unless the policy allows all parts. The service sees only those that run."""
    service, identity = context.service, context.identity
    if service.policy.is_open:
        return
    compares = tuple(part for part in parts if isinstance(part, kv.kv_compare))
    operations = tuple(part for part in parts if not isinstance(part, kv.kv_compare))
    arg = kv.kv_txn_args(HEADER, kv.KV_WAIT_QUORUM, kv.kv_txn_op(compares, operations, ()))
    try:
        for right, keys in txn_rights(arg):
            service.policy.enforce(identity, right, HEADER.name_space, keys)
        if leases := leases_of_puts(operations):
            await context.catch_up()
            rule_set = service.lease_rights.rule_set(identity)
            rights = service.lease_rights.rights(rule_set, Operation.WRITE)
            local_data = cast("LocalData", service.engine.local_data)  # or there would be no API
            local_data.state_machine.store.leases.authorize(leases, rights)
    except RequestError as error:
        result = kv.kv_txn_result_default(error.code, to_kv_error(error))
        raise error_for_result(result, identity) from None


def _check_duplicates(request: pb.TxnRequest) -> None:
    """Raise `ApiError` if a transaction could put a key twice, or put and delete it."""
    operations = (part for part in _all_parts(request) if isinstance(part, pb.RequestOp))
    keys = sorted({op.request_put.key for op in operations if op.HasField("request_put")})
    if keys:
        _txn_changes(request, keys)


class _Changes(NamedTuple):
    """The keys that some operations may put, and those that they may delete.

    Each has one bit for each key that the whole transaction may put, in the order of the keys. So
    no operation needs to be compared with each of the others.
    """

    puts: int = 0
    deletes: int = 0

    def union(self, other: _Changes) -> _Changes:
        """Return these changes together with others."""
        return _Changes(self.puts | other.puts, self.deletes | other.deletes)


def _txn_changes(request: pb.TxnRequest, keys: Sequence[bytes]) -> _Changes:
    """Return which of `keys` a transaction may change. Raises `ApiError` for a duplicate."""
    all_changes = _Changes()
    for branch in (request.success, request.failure):
        earlier = _Changes()
        for op in branch:
            changes = _changes(op, keys)
            if changes.puts & (earlier.puts | earlier.deletes) or changes.deletes & earlier.puts:
                text = "etcdserver: duplicate key given in txn request"
                raise ApiError(GrpcCode.INVALID_ARGUMENT, text)
            earlier = earlier.union(changes)
        all_changes = all_changes.union(earlier)
    return all_changes


def _changes(op: pb.RequestOp, keys: Sequence[bytes]) -> _Changes:
    match op.WhichOneof("request"):
        case "request_put":
            return _Changes(puts=1 << bisect_left(keys, op.request_put.key))
        case "request_delete_range":
            positions = positions_in(keys, bounds(delete_op(op.request_delete_range).keys))
            return _Changes(deletes=(1 << len(positions)) - 1 << positions.start)
        case "request_txn":
            return _txn_changes(op.request_txn, keys)
    return _Changes()


async def _run_flat(request: pb.TxnRequest, context: ApiRequestContext) -> pb.TxnResponse:
    _remaining_length(request, kv.KV_TXN_MAX)
    op = kv.kv_txn_op(
        tuple(map(compare, request.compare)),
        tuple(map(operation, request.success)),
        tuple(map(operation, request.failure)),
    )
    if len(op.success) > 1 or len(op.failure) > 1:  # a duplicate needs two operations in a branch
        _check_duplicates(request)
    arg = kv.kv_txn_args(HEADER, kv.KV_WAIT_QUORUM, op)
    reply = await context.call(procedures.TXN, arg)
    ok = reply.result.ok
    # A client may start a watch after this revision, and must not miss a change.
    revision = ok.seen_revision
    response = pb.TxnResponse(succeeded=ok.succeeded)
    for result in ok.results:
        is_deletion = result.kind == kv.KV_OPERATION_DELETE and result.deleted.count
        if is_deletion or result.kind == kv.KV_OPERATION_PUT:
            revision = ok.commit.revision
        fill_result(response.responses.add(), result, revision)
    fill_header(response.header, reply.header, revision)
    return response


async def _run_nested(request: pb.TxnRequest, context: ApiRequestContext) -> pb.TxnResponse:
    compares = [part for part in _all_parts(request) if isinstance(part, pb.Compare)]
    if any(compare.range_end for compare in compares):
        text = (
            "kvd: a txn that contains another one can compare only single keys; compare the range "
            "in a txn without inner ones"
        )
        raise ApiError(GrpcCode.UNIMPLEMENTED, text)
    needs_values = any(compare.target == pb.Compare.VALUE for compare in compares)
    keys = list(dict.fromkeys(compare.key for compare in compares))
    ranges = (pb.RangeRequest(key=key, keys_only=not needs_values) for key in keys)
    read_items = pb.TxnRequest(
        success=[pb.RequestOp(request_range=key_range) for key_range in ranges]
    )
    for _ in range(_ATTEMPTS):
        current = await _run_flat(read_items, context) if keys else pb.TxnResponse()
        items = {
            key: next(iter(range_response.response_range.kvs), None)
            for key, range_response in zip(keys, current.responses, strict=True)
        }
        operations: list[pb.RequestOp] = []
        response = _choose_operations(request, items, operations)
        unchanged = [
            pb.Compare(
                key=key,
                target=pb.Compare.MOD,
                mod_revision=0 if item is None else item.mod_revision,
            )
            for key, item in items.items()
        ]
        result = await _run_flat(pb.TxnRequest(compare=unchanged, success=operations), context)
        if result.succeeded:
            _fill_placeholders(response, iter(result.responses))
            response.header.CopyFrom(result.header)
            return response
    raise error_for_code(kv.KV_DEADLINE)


def _all_parts(request: pb.TxnRequest) -> Iterator[pb.Compare | pb.RequestOp]:
    yield from request.compare
    for op in chain(request.success, request.failure):
        yield op
        if op.HasField("request_txn"):
            yield from _all_parts(op.request_txn)


def _choose_operations(
    request: pb.TxnRequest,
    items: Mapping[bytes, pb.KeyValue | None],
    operations: list[pb.RequestOp],
) -> pb.TxnResponse:
    """Collect the operations that run. Return the response, with placeholders for results."""
    succeeded = all(holds(compare, items[compare.key]) for compare in request.compare)
    responses: list[pb.ResponseOp] = []
    for op in request.success if succeeded else request.failure:
        if op.HasField("request_txn"):
            inner = _choose_operations(op.request_txn, items, operations)
            responses.append(pb.ResponseOp(response_txn=inner))
        else:
            operations.append(op)
            responses.append(pb.ResponseOp())
    return pb.TxnResponse(header=pb.ResponseHeader(), succeeded=succeeded, responses=responses)


def _fill_placeholders(txn_response: pb.TxnResponse, results: Iterator[pb.ResponseOp]) -> None:
    """Replace the placeholders with the results of the operations."""
    for response in txn_response.responses:
        if response.HasField("response_txn"):
            _fill_placeholders(response.response_txn, results)
        else:
            response.CopyFrom(next(results))
