"""Increments, which etcd does not have: read the key, then write the sum if it is unchanged.

The increments of one key take turns on a node, and each begins with the value that the one before
has written. So they conflict only with other nodes and programs, and then try again.

A node that is farther from etcd would lose every such race against a busy one. So after a few
conflicts it claims the next turn, with an internal key that its write deletes again. No other node
writes the counter meanwhile, unless the claim is so old that its owner must have given up.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from time import monotonic
from typing import Any, Final
from weakref import WeakValueDictionary

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import RANGE, TXN
from kvstore.kvd.engine.etcd.key_space import KeySpace, internal_root
from kvstore.kvd.engine.etcd.sessions import EtcdSessions, Noted
from kvstore.kvd.mvcc.command_results import IncrementDone, RequestError
from kvstore.kvd.mvcc.counters import MAX_COUNTER_BYTES, incremented

MAX_CONFLICTS: Final = 2
"""Conflicts after which an increment claims the next turn. A claim holds up the other nodes."""

CLAIM_TIMEOUT: Final = 0.5
"""Seconds for which a node respects the claim of another. Its owner needs one round trip."""

CLAIM_PAUSE: Final = 0.002
"""Seconds between attempts while another node has the claim."""


class _Counter:
    """A key that has increments in progress, and what this node last saw of it and of its claim."""

    def __init__(self, key: bytes, claim_key: bytes) -> None:
        self.key = key
        self.claim_key = claim_key
        self.turn = asyncio.Lock()
        self.value = b""
        self.mod_revision: int | None = None
        """0 if the key is missing, and None until it has been read."""
        self.claim_revision = 0
        self.claim_end = 0.0
        """The time until which this node respects the claim."""

    def update(self, reply: pb.RangeResponse) -> None:
        """Remember the state of the key in a reply."""
        pair = reply.kvs[0] if reply.kvs else pb.KeyValue(value=b"0")
        # One more byte is enough to show that the value is too long.
        self.value, self.mod_revision = pair.value[: MAX_COUNTER_BYTES + 1], pair.mod_revision

    def update_claim(self, reply: pb.RangeResponse, node: bytes) -> None:
        """Remember the claim in a reply. `node` is the value of this node's own claims."""
        claim = reply.kvs[0] if reply.kvs else pb.KeyValue(value=node)
        if claim.mod_revision != self.claim_revision:
            self.claim_revision = claim.mod_revision
            self.claim_end = 0.0 if claim.value == node else monotonic() + CLAIM_TIMEOUT


class EtcdCounters:
    """The increments of one node. `call` sends a request."""

    def __init__(
        self, call: Callable[..., Awaitable[Any]], sessions: EtcdSessions, prefix: str
    ) -> None:
        self._call = call
        self._sessions = sessions
        self._claims_root = internal_root(prefix) + b"claims/"
        self._node = os.urandom(8)  # several nodes may have the same id
        self._counters: WeakValueDictionary[bytes, _Counter] = WeakValueDictionary()

    async def increment(
        self,
        origin: commands.command_origin,
        keys: KeySpace,
        op: kv.kv_increment_op,
        deadline: float,
    ) -> IncrementDone:
        """Add to a counter, unless this is a retry within a session. Raises `RequestError`."""
        key = keys.root + op.key
        counter = self._counters.setdefault(key, _Counter(key, self._claims_root + key))
        try:
            async with asyncio.timeout_at(deadline):
                await counter.turn.acquire()
        except TimeoutError:
            text = "the increment was queued behind others of the same key"
            raise NodeError(kv.KV_BUSY, text) from None
        try:
            if counter.mod_revision is None:
                counter.update(await self._call(RANGE, pb.RangeRequest(key=key), deadline))
            conflicts = 0
            while (done := await self._attempt(origin, counter, op, conflicts, deadline)) is None:
                conflicts += 1
                if monotonic() < counter.claim_end:
                    await asyncio.sleep(CLAIM_PAUSE)
        finally:
            counter.turn.release()
        return IncrementDone(done.revision, incremented(op, done.note))

    async def _attempt(
        self,
        origin: commands.command_origin,
        counter: _Counter,
        op: kv.kv_increment_op,
        conflicts: int,
        deadline: float,
    ) -> Noted | None:
        """Return the increment's revision and the value before it, or None after a conflict."""
        txn, new_value = self._guarded_txn(counter, conflicts), b""
        # Even a refusal takes a transaction: the value may be stale, or the call may be a retry.
        with suppress(RequestError):
            new_value = b"%d" % incremented(op, counter.value)
            exists = bool(counter.mod_revision)
            put = pb.PutRequest(key=counter.key, value=new_value, ignore_lease=exists)
            txn.success.add(request_put=put)
        send = partial(self._call, TXN, deadline=deadline)
        if origin.session:
            reply = await self._sessions.try_once(origin, txn, counter.value, send, deadline)
        else:
            reply = await send(txn)
        if isinstance(reply, Noted):
            return reply
        if not reply.succeeded:
            counter.update(reply.responses[-2].response_range)
            counter.update_claim(reply.responses[-1].response_range, self._node)
            return None
        done = Noted(reply.header.revision, counter.value)
        counter.claim_revision, counter.claim_end = 0, 0.0
        if new_value:
            counter.value, counter.mod_revision = new_value, done.revision
        return done

    def _guarded_txn(self, counter: _Counter, conflicts: int) -> pb.TxnRequest:
        """Return a transaction that succeeds if the key is unchanged and it is this node's turn.

        Otherwise it ends by reading the key and its claim.
        """
        txn, claim_key = pb.TxnRequest(), counter.claim_key
        claim_revision = 0 if monotonic() < counter.claim_end else counter.claim_revision
        txn.compare.add(key=counter.key, target=pb.Compare.MOD, mod_revision=counter.mod_revision)
        txn.compare.add(key=claim_key, target=pb.Compare.MOD, mod_revision=claim_revision)
        if claim_revision:
            txn.success.add(request_delete_range={"key": claim_key})
        if conflicts >= MAX_CONFLICTS:
            claim = txn.failure.add().request_txn
            claim.compare.add(key=claim_key, target=pb.Compare.MOD, mod_revision=claim_revision)
            claim.success.add(request_put={"key": claim_key, "value": self._node})
        for key in counter.key, claim_key:
            txn.failure.add(request_range={"key": key})
        return txn
