"""Reads of several keys at one revision, with transactions that only read."""

from typing import Any, Final

from kvstore._generated import kv
from kvstore.client.base import validation
from kvstore.client.base.flow import LINEARIZABLE, READ, Flow, success
from kvstore.client.calls import changes, reads
from kvstore.client.calls.call_queues import Deadline
from kvstore.client.calls.call_runner import CallRunner
from kvstore.errors import CompactedError, SizeLimitError
from kvstore.item import Item

BATCH_SIZE: Final = 100
"""The most keys to read in one transaction. Both engines allow that many operations."""


def get_many(runner: CallRunner, keys: list[bytes], deadline: Deadline) -> Flow[list[Item | None]]:
    """Return the item of each key, or None. The first batch chooses the revision for the others."""
    if len(keys) == 1:  # as in most updates; a get costs a node far less than a transaction
        return [(yield from runner.run_until(reads.get(keys[0], 0, LINEARIZABLE), deadline))]
    items: list[Item | None] = []
    revision, batch_size = 0, BATCH_SIZE
    while batch := keys[len(items) : len(items) + batch_size]:
        ranges = (reads.range_op(validation.key_range(key), revision=revision) for key in batch)
        txn = kv.kv_txn_op((), tuple(map(kv.kv_operation_KV_OPERATION_RANGE, ranges)), ())
        # As a read, the call needs no session, and can always be retried.
        call = changes.txn(txn, "quorum")._replace(kind=READ, parse_reply=lambda reply: reply)
        try:
            reply: Any = yield from runner.run_until(call, deadline)
        except CompactedError:
            items, revision = [], 0  # start again at a newer revision
        except SizeLimitError:  # the values don't fit into one reply
            if not (batch_size := len(batch) // 2):
                raise
        else:
            ok = success(reply.result)
            revision, batch_size = revision or ok.seen_revision, min(2 * batch_size, BATCH_SIZE)
            items += [next(iter(read.range.items), None) for read in ok.results]
    return items
