"""The work that a transaction of etcd's API causes before it reaches the store."""

import tracemalloc
from contextlib import suppress
from typing import Any

import pytest

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.transactions import txn
from kvstore.kvd.api.etcd_compat.translation import ApiError
from tests.support.processes.breakpoints import count_lines

pytestmark = pytest.mark.core


class StoreReachedError(Exception):
    """The transaction has passed all checks of its form."""


class UnusableContext:
    """A context that ends a transaction as soon as it is used."""

    def __getattr__(self, name: str) -> Any:
        raise StoreReachedError


def check(request: pb.TxnRequest) -> None:
    """Run a transaction until it needs the store. Raises `ApiError`."""
    context: Any = UnusableContext()
    with suppress(StoreReachedError):
        txn(request, context).send(None)


def test_long_list_is_rejected_before_it_is_read() -> None:
    request = pb.TxnRequest.FromString(b"\x12\x02\x22\x00" * 50_000)  # empty inner transactions
    tracemalloc.start()
    try:
        with pytest.raises(ApiError, match="too many operations"):
            check(request)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100_000


def puts_and_deletes(count: int) -> pb.TxnRequest:
    """Return four inner transactions, each with `count` puts and as many deletes."""
    request = pb.TxnRequest()
    for i in range(4):
        inner = request.success.add().request_txn
        for k in range(count):
            inner.success.add(request_put=pb.PutRequest(key=b"put/%d/%d" % (i, k)))
            inner.success.add(request_delete_range=pb.DeleteRangeRequest(key=b"a", range_end=b"b"))
    return request


def test_search_for_duplicates_is_linear() -> None:
    few, many = puts_and_deletes(6), puts_and_deletes(60)
    assert count_lines(lambda: check(many)) < 11 * count_lines(lambda: check(few))
