"""Sessions: a change and its receipt are one transaction of etcd, so every node finds a repetition.

    if the session was forgotten:                    refuse
    elif its head is past this change:               read the head
    elif the change's slot has it, or a later one:   read the slot
    else:                                            make the change, and put its receipt

A receipt has the sequence number, the checksum of the change, and which branch ran or the error.
Its revision is that of the change, so the result can be read from etcd's history. The receipt of an
increment has the value that it found instead, and an attempt that meets a conflict leaves none.

The head is a key with the session's lowest unanswered number. It keeps out changes that the client
has given up. It also holds the receipt of that lowest change, so a client that makes one change at
a time has only this key. Other receipts are in one of `SLOTS` keys below it.

Opening a session writes nothing: `session_opened` is etcd's revision, and begins the names of its
keys. If there are too many keys, the oldest sessions are forgotten. No clock is needed.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import RANGE, READ_TXN, TXN
from kvstore.kvd.engine.etcd.errors import FULL
from kvstore.kvd.engine.etcd.health import RetryLog
from kvstore.kvd.engine.etcd.key_space import internal_root
from kvstore.kvd.mvcc.command_results import SEQUENCE_REUSED, RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from kvstore.kvd._generated import command as commands

    Send = Callable[[pb.TxnRequest], Awaitable[pb.TxnResponse]]

SLOTS: Final = 512
"""Maximum distance between a change and the lowest unanswered one of its session."""

MAX_RECEIPTS: Final = 100_000
"""The number of keys of all sessions above which the oldest sessions are forgotten."""

SWEEP_AFTER: Final = 2000
"""The number of changes after which a node counts those keys again."""

SWEEP_TIMEOUT: Final = 30.0
"""Seconds that etcd has to count and delete them."""

_SUCCESS, _FAILURE, _ERROR, _NOTE = b"+", b"-", b"!", b"="
"""Outcomes, which follow the checksum in a receipt. After `_ERROR` come a code and a message, and
after `_NOTE` comes the note of `try_once`."""

_FINAL_ERRORS: Final = {kv.KV_NOT_FOUND, kv.KV_LEASE_UNKNOWN, kv.KV_FUTURE_REVISION}
"""Errors that tell the client that nothing was changed, although a later copy could succeed."""


class Noted(NamedTuple):
    """The revision at which a change was made, and the note in its receipt."""

    revision: int
    note: bytes


class EtcdSessions:
    """The sessions of all nodes. `call` sends a request. All methods may raise `RequestError`."""

    def __init__(self, call: Callable[..., Awaitable[Any]], prefix: str) -> None:
        self._call = call
        self._root = internal_root(prefix) + b"sessions/"
        self._forgotten = internal_root(prefix) + b"forgotten/"
        """The prefix of a key whose name has the highest `session_opened` that is forgotten."""
        self._changes = 0
        self._needs_sweep = asyncio.Event()

    async def run_once(
        self, origin: commands.command_origin, txn: pb.TxnRequest, send: Send, deadline: float
    ) -> pb.TxnResponse:
        """Return etcd's reply to the first execution of `txn`, through any node."""
        self._admit(origin)
        try:
            reply = await send(self._request(origin, txn))
        except RequestError as error:
            if error.code == kv.KV_NO_SPACE:
                adds_data = any(op.HasField("request_put") for op in (*txn.success, *txn.failure))
                receipt = await self._find_when_full(origin, error, deadline, adds_data=adds_data)
                return await self._recall(origin, receipt, txn, deadline)
            if error.code not in _FINAL_ERRORS:
                raise
            outcome = _ERROR + f"{error.code} {error.message}".encode()
            reply = await send(self._request(origin, pb.TxnRequest(), outcome))
            if not _last_check(reply).succeeded:
                raise
        check = _last_check(reply)
        if check.succeeded:
            receipt = check.responses[0].response_range.kvs[0]
            return await self._recall(origin, receipt, txn, deadline)
        result = check.responses[0].response_txn
        del result.responses[-1]
        result.header.CopyFrom(reply.header)
        return result

    async def try_once(
        self,
        origin: commands.command_origin,
        txn: pb.TxnRequest,
        note: bytes,
        send: Send,
        deadline: float,
    ) -> pb.TxnResponse | Noted:
        """Return etcd's reply to `txn`, or the note of an earlier attempt that has succeeded.

        If the comparisons fail, there is no receipt, so the change can try another transaction.
        """
        self._admit(origin)
        try:
            reply = await send(self._request(origin, txn, _NOTE + note))
        except RequestError as error:
            if error.code != kv.KV_NO_SPACE:
                raise
            receipt = await self._find_when_full(origin, error, deadline, adds_data=True)
        else:
            check = _last_check(reply)
            if not check.succeeded:
                result = check.responses[0].response_txn
                result.header.CopyFrom(reply.header)
                return result
            receipt = check.responses[0].response_range.kvs[0]
        return Noted(receipt.mod_revision, _outcome(origin, receipt).removeprefix(_NOTE))

    def _admit(self, origin: commands.command_origin) -> None:
        """Count a change, or raise `RequestError` if its session has no slot for it."""
        if origin.sequence - max(origin.lowest_unanswered, 1) >= SLOTS:
            raise RequestError(kv.KV_BUSY, "the session is full")
        if origin.sequence < origin.lowest_unanswered:
            raise _unknown_result(f"the client already acknowledged write {origin.sequence}")
        if self._changes % SWEEP_AFTER == 0:
            self._needs_sweep.set()
        self._changes += 1

    async def _find_when_full(
        self, origin: commands.command_origin, error: Exception, deadline: float, *, adds_data: bool
    ) -> pb.KeyValue:
        """Return the receipt of a change that etcd has made although it is full, or else raise."""
        reads = [pb.RequestOp(request_range={"key": key}) for key in self._keys(origin)]
        try:
            reply: pb.TxnResponse = await self._call(
                READ_TXN, pb.TxnRequest(success=reads), deadline
            )
        except RequestError:
            raise error from None
        for response in reply.responses:
            for receipt in response.response_range.kvs:
                if receipt.value > b"%016x" % origin.sequence:
                    return receipt
        if adds_data:
            raise NodeError(kv.KV_NO_SPACE, FULL)
        text = "etcd is too full to record a result for retries; send this delete without a session"
        raise NodeError(kv.KV_UNSUPPORTED, text, kv.KV_REASON_NO_RECEIPT)

    def _keys(self, origin: commands.command_origin) -> tuple[bytes, bytes]:
        """Return the head of the session, and the slot of the change."""
        head = self._root + b"%016x/%x" % (origin.session_opened, origin.session)
        return head, head + b"/%x" % (origin.sequence % SLOTS)

    def _request(
        self, origin: commands.command_origin, txn: pb.TxnRequest, outcome: bytes = _SUCCESS
    ) -> pb.TxnRequest:
        """Return the transaction that the module's docstring shows."""
        (head, slot), number = self._keys(origin), b"%016x" % origin.sequence
        lowest = b"%016x" % max(origin.lowest_unanswered, 1)
        request = pb.TxnRequest()
        start = self._forgotten + b"%016x" % origin.session_opened
        end = prefix_end(self._forgotten)
        request.compare.add(key=start, range_end=end, target=pb.Compare.CREATE, create_revision=0)
        # Older versions check their quota only for puts that are not nested, in either branch.
        request.failure.add(request_put={"key": self._forgotten})
        operations = request.success
        for key in head, slot:
            check = _add_if_above(operations.add(), key, number)
            check.success.add(request_range={"key": key})
            operations = check.failure
        change = operations.add(request_txn=txn).request_txn
        key = head if number == lowest else slot
        identity = number + b"%016x" % origin.checksum
        change.success.add(request_put={"key": key, "value": identity + outcome})
        if not outcome.startswith(_NOTE):
            change.failure.add(request_put={"key": key, "value": identity + _FAILURE})
        if key is slot:
            check = _add_if_above(operations.add(), head, lowest)
            check.failure.add(request_put={"key": head, "value": lowest})
        return request

    async def _recall(
        self,
        origin: commands.command_origin,
        receipt: pb.KeyValue,
        txn: pb.TxnRequest,
        deadline: float,
    ) -> pb.TxnResponse:
        """Return the reply that was lost, from the states before and after the change."""
        outcome = _outcome(origin, receipt)
        if outcome.startswith(_ERROR):
            code, _, message = outcome[1:].decode().partition(" ")
            raise RequestError(int(code), message)
        revision, succeeded = receipt.mod_revision, outcome == _SUCCESS
        reply = pb.TxnResponse(header={"revision": revision}, succeeded=succeeded)
        operations = txn.success if succeeded else txn.failure
        branch = [op for op in operations if not op.HasField("request_txn")]  # not the client's
        reads = {
            position: pb.RequestOp(request_range=_read_for(branch, position, revision))
            for position, op in enumerate(branch)
            if not op.HasField("request_put") or op.request_put.prev_kv
        }
        method, history = READ_TXN._replace(is_limited=True), pb.TxnResponse()
        try:
            if reads:  # a lagging member would answer an empty transaction with an old revision
                history = await self._call(method, pb.TxnRequest(success=reads.values()), deadline)
        except RequestError as error:
            text = f"the result of this write cannot be read: {error.message}"
            error_code = kv.KV_OUTCOME_FORGOTTEN if error.code == kv.KV_COMPACTED else error.code
            raise NodeError(error_code, text, executed=kv.KV_EXECUTED_YES) from None
        results, has_changed = dict(zip(reads, history.responses, strict=True)), False
        for position, op in enumerate(branch):
            read = results.get(position, pb.ResponseOp()).response_range
            if op.HasField("request_range"):
                read.header.revision = revision if has_changed else revision - 1
                reply.responses.add(response_range=read)
            elif op.HasField("request_put"):
                reply.responses.add(response_put={"prev_kv": next(iter(read.kvs), None)})
                has_changed = True
            else:
                reply.responses.add(
                    response_delete_range={"deleted": read.count, "prev_kvs": read.kvs}
                )
                has_changed |= read.count > 0
        return reply

    async def sweep(self) -> None:
        """Forget the oldest sessions whenever there are too many receipts."""
        retry_log = RetryLog("forget old sessions")
        while await self._needs_sweep.wait():
            self._needs_sweep.clear()
            try:
                await self._forget_oldest(asyncio.get_running_loop().time() + SWEEP_TIMEOUT)
            except RequestError as error:  # later changes cause another attempt
                retry_log.record(error)

    async def _forget_oldest(self, deadline: float) -> None:
        request = pb.RangeRequest(key=self._root, range_end=prefix_end(self._root), count_only=True)
        if (await self._call(RANGE, request, deadline)).count <= MAX_RECEIPTS:
            return
        request.count_only, request.keys_only, request.limit = False, True, 2 * SWEEP_AFTER
        for last in (await self._call(RANGE, request, deadline)).kvs[-1:]:
            opened = last.key.removeprefix(self._root).partition(b"/")[0]
            txn, mark = pb.TxnRequest(), self._forgotten + opened
            for start, end in (self._root, self._root + opened + b"0"), (self._forgotten, mark):
                txn.success.add(request_delete_range={"key": start, "range_end": end})
            txn.success.add(request_put={"key": mark})
            await self._call(TXN, txn, deadline)
            self._needs_sweep.set()


def unknown_session() -> NodeError:
    """Return the error for a session that is forgotten, or was never opened."""
    text = "etcd no longer has this session, nor the result of its last changes; open another one"
    return NodeError(kv.KV_SESSION_UNKNOWN, text, executed=kv.KV_EXECUTED_UNKNOWN)


def _unknown_result(reason: str) -> NodeError:
    text = f"the result is no longer known, because {reason}"
    return NodeError(kv.KV_OUTCOME_FORGOTTEN, text, executed=kv.KV_EXECUTED_UNKNOWN)


def _outcome(origin: commands.command_origin, receipt: pb.KeyValue) -> bytes:
    """Return the outcome in a receipt. Raises `RequestError` if it belongs to another change."""
    number, checksum, outcome = receipt.value[:16], receipt.value[16:32], receipt.value[32:]
    if number != b"%016x" % origin.sequence:
        raise _unknown_result(f"the client already acknowledged write {origin.sequence}")
    if checksum != b"%016x" % origin.checksum:
        raise RequestError(SEQUENCE_REUSED.code, SEQUENCE_REUSED.message)
    return outcome


def _add_if_above(op: pb.RequestOp, key: bytes, value: bytes) -> pb.TxnRequest:
    """Make `op` a transaction whose comparison holds if a key exists, and has a higher value."""
    op.request_txn.compare.add(
        key=key, target=pb.Compare.VALUE, result=pb.Compare.GREATER, value=value
    )
    return op.request_txn


def _last_check(reply: pb.TxnResponse) -> pb.TxnResponse:
    """Return the reply to the check that has found a receipt, or else has made the change."""
    if not reply.succeeded:
        raise unknown_session()
    head = reply.responses[0].response_txn
    return head if head.succeeded else head.responses[0].response_txn


def _read_for(branch: Sequence[pb.RequestOp], position: int, revision: int) -> pb.RangeRequest:
    """Return the read that shows what an operation of the change at `revision` has seen."""
    op, read = branch[position], pb.RangeRequest()
    if op.HasField("request_range"):
        read.CopyFrom(op.request_range)
        if read.revision:
            return read
    else:
        read.key, read.range_end = _span(op)
        read.count_only = not (op.request_put.prev_kv or op.request_delete_range.prev_kv)
    if not _changes(branch[:position], *_span(op)):
        read.revision = revision - 1
    elif not _changes(branch[position:], *_span(op)):
        read.revision = revision
    else:
        raise _unknown_result(
            "etcd applied the transaction, but does not keep its intermediate states"
        )
    return read


def _span(op: pb.RequestOp) -> tuple[bytes, bytes]:
    """Return the first key of an operation, and the end of its keys."""
    request = getattr(op, op.WhichOneof("request") or "")
    return request.key, getattr(request, "range_end", b"") or request.key + b"\0"


def _changes(operations: Sequence[pb.RequestOp], start: bytes, stop: bytes) -> bool:
    spans = (_span(op) for op in operations if not op.HasField("request_range"))
    return any(max(start, first) < min(stop, end) for first, end in spans)
