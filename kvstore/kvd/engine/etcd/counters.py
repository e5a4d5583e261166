"""Increments, which etcd does not have: read the key, then write the sum if it is unchanged.

The increments of one key take turns on a node, and each begins with the value that the one before
has written. So they conflict only with other nodes and programs, and then try again.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any
from weakref import WeakValueDictionary

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import RANGE, TXN
from kvstore.kvd.engine.etcd.key_space import KeySpace
from kvstore.kvd.engine.etcd.sessions import EtcdSessions, Noted
from kvstore.kvd.mvcc.command_results import IncrementDone, RequestError
from kvstore.kvd.mvcc.counters import MAX_COUNTER_BYTES, incremented


class _Counter:
    """A key that has increments in progress, and what this node last saw of it."""

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.turn = asyncio.Lock()
        self.value = b""
        self.mod_revision: int | None = None
        """0 if the key is missing, and None until it has been read."""

    def update(self, reply: pb.RangeResponse) -> None:
        """Remember the state of the key in a reply."""
        pair = reply.kvs[0] if reply.kvs else pb.KeyValue(value=b"0")
        # One more byte is enough to show that the value is too long.
        self.value, self.mod_revision = pair.value[: MAX_COUNTER_BYTES + 1], pair.mod_revision


class EtcdCounters:
    """The increments of one node. `call` sends a request."""

    def __init__(self, call: Callable[..., Awaitable[Any]], sessions: EtcdSessions) -> None:
        self._call = call
        self._sessions = sessions
        self._counters: WeakValueDictionary[bytes, _Counter] = WeakValueDictionary()

    async def increment(
        self,
        origin: commands.command_origin,
        keys: KeySpace,
        op: kv.kv_increment_op,
        deadline: float,
    ) -> IncrementDone:
        """Add to a counter, once for each change of a session. Raises `RequestError`."""
        key = keys.root + op.key
        counter = self._counters.setdefault(key, _Counter(key))
        try:
            async with asyncio.timeout_at(deadline):
                await counter.turn.acquire()
        except TimeoutError:
            text = "the increment was queued behind others of the same key"
            raise NodeError(kv.KV_BUSY, text) from None
        try:
            if counter.mod_revision is None:
                counter.update(await self._call(RANGE, pb.RangeRequest(key=key), deadline))
            while (done := await self._attempt(origin, counter, op, deadline)) is None:
                pass
        finally:
            counter.turn.release()
        return IncrementDone(done.revision, incremented(op, done.note))

    async def _attempt(
        self,
        origin: commands.command_origin,
        counter: _Counter,
        op: kv.kv_increment_op,
        deadline: float,
    ) -> Noted | None:
        """Return the increment's revision and the value before it, or None after a conflict."""
        key, mod_revision = counter.key, counter.mod_revision
        txn = pb.TxnRequest(failure=[pb.RequestOp(request_range={"key": key})])
        txn.compare.add(key=key, target=pb.Compare.MOD, mod_revision=mod_revision)
        new_value = b""
        # Even a refusal takes a transaction: the value may be stale, or the call may be a retry.
        with suppress(RequestError):
            new_value = b"%d" % incremented(op, counter.value)
            put = pb.PutRequest(key=key, value=new_value, ignore_lease=bool(mod_revision))
            txn.success.add(request_put=put)
        send = partial(self._call, TXN, deadline=deadline)
        if origin.session:
            reply = await self._sessions.try_once(origin, txn, counter.value, send, deadline)
        else:
            reply = await send(txn)
        if isinstance(reply, Noted):
            return reply
        if not reply.succeeded:
            counter.update(reply.responses[0].response_range)
            return None
        done = Noted(reply.header.revision, counter.value)
        if new_value:
            counter.value, counter.mod_revision = new_value, done.revision
        return done
