"""The comparison of two answers. They must be equal in every field, except for these:

- the ids of the cluster and the member, and the term
- the time that a lease has left, and the order of leases and of their keys
- the order of ties in a long sorted range
- a full page with a limit, which may end early
"""

from collections.abc import Iterator
from difflib import unified_diff
from itertools import groupby, islice
from operator import attrgetter
from typing import Any

from google.protobuf import text_format

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.etcd_compat.against_etcd.clients import DifferenceError, Failure

_SORT_FIELDS = {
    pb.RangeRequest.VERSION: "version",
    pb.RangeRequest.CREATE: "create_revision",
    pb.RangeRequest.MOD: "mod_revision",
    pb.RangeRequest.VALUE: "value",
}

_MAX_STABLE_SORT = 12
"""Go's sort keeps the order of ties only up to this number of items."""

_MAX_LEASE_AGE = 1000
"""Seconds within which a pair of stores is replaced."""

_MIN_FULL_PAGE = 1 << 20
"""Bytes that a page must have before it may end early."""

_MAX_LINES, _MAX_COLUMNS = 40, 1000


def compare_answers(request: Any, ours: Any, etcds: Any) -> None:
    """Raise `DifferenceError` unless the answers to a request agree. This modifies them."""
    if isinstance(ours, Failure) or isinstance(etcds, Failure):
        if ours != etcds:
            raise DifferenceError(
                f"the answers differ\netcd: {describe(etcds)}\nkvd: {describe(ours)}"
            )
        return
    normalize(ours)
    normalize(etcds)
    for (range_request, our_page), (_, etcds_page) in zip(
        _ranges(request, ours), _ranges(request, etcds), strict=False
    ):
        if range_request.limit > 0:
            _end_page_early(our_page, etcds_page)
        _order_ties(range_request, our_page)
        _order_ties(range_request, etcds_page)
    require_equal("the answers differ", [ours], [etcds])


def require_equal(complaint: str, ours: list[Any], etcds: list[Any]) -> None:
    """Raise `DifferenceError` with the lines in which two lists of messages differ, if any."""
    if ours != etcds:
        lines = unified_diff(_lines(etcds), _lines(ours), "etcd", "kvd", n=6, lineterm="")
        raise DifferenceError("\n".join([complaint, *islice(lines, _MAX_LINES)]))


def describe(message: Any) -> str:
    """Return a message as one line of limited length."""
    if isinstance(message, Failure):
        return str(message)
    return " ".join(line.strip()[:60] for line in _lines([message]))[:_MAX_COLUMNS]


def _lines(messages: list[Any]) -> list[str]:
    texts = map(text_format.MessageToString, messages)
    return [line[:200] for text in texts for line in text.splitlines()]


def normalize(response: Any) -> None:
    """Remove from a response what differs between two runs of etcd, too."""
    for name in ("cluster_id", "member_id", "raft_term"):
        if getattr(response.header, name):  # it must be present in both, or in none
            setattr(response.header, name, 1)
    if isinstance(response, pb.LeaseLeasesResponse):
        response.leases.sort(key=attrgetter("ID"))
    if isinstance(response, pb.LeaseTimeToLiveResponse):
        response.keys.sort()
        if response.TTL > 0 and 0 <= response.grantedTTL - response.TTL < _MAX_LEASE_AGE:
            response.TTL = response.grantedTTL


def _ranges(request: Any, response: Any) -> Iterator[tuple[pb.RangeRequest, pb.RangeResponse]]:
    """Yield each range that has run, with its response."""
    if isinstance(request, pb.RangeRequest):
        yield request, response
    if isinstance(request, pb.TxnRequest):
        operations = request.success if response.succeeded else request.failure
        for op, result in zip(operations, response.responses, strict=False):
            if op.HasField("request_range") and result.HasField("response_range"):
                yield op.request_range, result.response_range
            if op.HasField("request_txn") and result.HasField("response_txn"):
                yield from _ranges(op.request_txn, result.response_txn)


def _end_page_early(ours: pb.RangeResponse, etcds: pb.RangeResponse) -> None:
    """Cut etcd's page where ours ends, if ours is full and says that there is more."""
    is_full = len(ours.kvs) >= kv.KV_ITEMS_MAX or ours.ByteSize() >= _MIN_FULL_PAGE
    if ours.more and is_full and len(ours.kvs) < len(etcds.kvs):
        del etcds.kvs[len(ours.kvs) :]
        etcds.more = True


def _order_ties(request: pb.RangeRequest, response: pb.RangeResponse) -> None:
    """Order ties by key. If the limit may have cut the last ones, keep only their sorted field."""
    if request.sort_target not in _SORT_FIELDS or response.count <= _MAX_STABLE_SORT:
        return
    name = _SORT_FIELDS[request.sort_target]
    ties = [
        sorted(items, key=attrgetter("key")) for _, items in groupby(response.kvs, attrgetter(name))
    ]
    if response.more and ties:
        ties[-1] = [pb.KeyValue(**{name: getattr(item, name)}) for item in ties[-1]]
    ordered = pb.RangeResponse(kvs=[item for items in ties for item in items])
    response.ClearField("kvs")
    response.MergeFrom(ordered)
