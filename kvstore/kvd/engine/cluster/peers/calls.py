"""Calls to other members: snapshots, health checks and forwarded calls.

They use the connection for bulk data, so that they never delay a Raft message.
"""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.channels import MemberChannel
from kvstore.kvd.engine.cluster.replica.interfaces import HashedRange
from kvstore.kvd.engine.interface import cancel_tasks
from kvstore.kvd.engine.memory import Share
from rpcgen_py import Procedure
from rpcgen_py.errors import NotSentError, RpcError, XdrError
from rpcgen_py.lowlevel import PendingCall

log = logging.getLogger(__name__)

_FORWARD: Final = raft.RAFT_V2.RAFT_FORWARD

_REPLY_TIMEOUT: Final = 3.0
"""Seconds to wait for the reply to a call that the other node answers immediately."""
_SNAPSHOT_REPLY_TIMEOUT: Final = 60.0
"""Seconds to wait for the reply to a chunk. The last reply comes after all data is written."""
_CONNECT_TIMEOUT: Final = 0.1
"""Seconds that a query waits for a connection.

This is short, as another node may have become the leader.
"""
_REPLY_MARGIN: Final = 0.05
"""Seconds of a forwarded call's time that are reserved for sending the reply back."""
_MAX_UNSENT_BYTES: Final = 128 << 20
"""Unsent bytes from which no large call is forwarded.

A call that was given up stays in the send buffer, but no longer counts as a call in progress.
"""
_MIN_LARGE_CALL: Final = 16 << 10


class MemberCalls:
    """Calls to other members. `channel` returns a member's channel for bulk data.

    Each `callback` gets the reply in a later iteration of the event loop, or None if there was
    none. Implements `ChunkPort`.
    """

    def __init__(self, channel: Callable[[int], MemberChannel | None]) -> None:
        self._channel = channel
        self._max_unsent = Share.CALLS.size(_MAX_UNSENT_BYTES)
        self._tasks: set[asyncio.Task[None]] = set()

    def send(
        self,
        to: int,
        chunk: raft.snapshot_chunk,
        callback: Callable[[raft.snapshot_progress | None], None],
    ) -> None:
        """Send a chunk of a snapshot, after all earlier chunks."""
        self._start_call(to, raft.RAFT_V2.RAFT_SNAPSHOT, _SNAPSHOT_REPLY_TIMEOUT, callback, chunk)

    def check(
        self,
        to: int,
        hashed_range: HashedRange,
        callback: Callable[[raft.health_report | None], None],
    ) -> None:
        """Send the leader's health check to a member."""
        request = raft.health_check(
            revision=hashed_range.revision, compacted_revision=hashed_range.compacted_revision
        )
        self._start_call(to, raft.RAFT_V2.RAFT_HEALTH_CHECK, _REPLY_TIMEOUT, callback, request)

    def request_membership(
        self, to: int, callback: Callable[[raft.membership | None], None]
    ) -> None:
        """Request the list of the cluster's members from a member."""
        self._start_call(to, raft.RAFT_V2.RAFT_MEMBERSHIP, _REPLY_TIMEOUT, callback)

    async def query(
        self, to: int, program_number: int, procedure_number: int, arguments: bytes, seconds: float
    ) -> bytes:
        """Call a procedure of a member, as if forwarded, and return the packed result.

        Raises `NotSentError` if the call was not executed. Another `RpcError` means that it may
        have been executed, or may still be in progress.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + seconds
        connection = await self._require_channel(to).ready(min(seconds, _CONNECT_TIMEOUT))
        remaining = max(deadline - loop.time(), 0.0)
        call = _forwarded_call(program_number, procedure_number, arguments, remaining)
        reply = await connection.call(_FORWARD, remaining, call)
        if not reply.taken:
            raise _not_taken_error(to)
        return reply.results

    def forward(
        self,
        to: int,
        program_number: int,
        procedure_number: int,
        arguments: bytes,
        seconds: float,
        callback: Callable[[bytes | RpcError], None],
    ) -> Callable[[], bool]:
        """Forward a client's call, which has `seconds` left, to the leader `to`.

        `callback` later gets what `query` would return or raise, but there is no timeout. Return a
        function that abandons the call, and returns whether it may have been sent. Raises
        `NotSentError` if there is no connection, or if the leader has not read the earlier calls.
        """
        channel = self._require_channel(to)
        connection = channel.connection
        if connection is None:
            raise NotSentError(f"node {to} cannot be reached: {channel.problem}")
        if len(arguments) >= _MIN_LARGE_CALL and connection.unsent > self._max_unsent:
            raise NotSentError(f"node {to} is not keeping up with calls")
        call = _forwarded_call(program_number, procedure_number, arguments, seconds)
        pending = connection.start_call(
            _FORWARD, call.to_xdr(), partial(_pass_results, to, callback)
        )
        return partial(connection.abandon, pending)

    def feature_level(self, node_id: int) -> int | None:
        """Return the highest feature level of a member, or None while it is disconnected."""
        channel = self._channel(node_id)
        return None if channel is None or channel.connection is None else channel.feature_level

    def _require_channel(self, to: int) -> MemberChannel:
        channel = self._channel(to)
        if channel is None:
            raise NotSentError(f"node {to} is not a member")
        return channel

    async def stop(self) -> None:
        """Cancel all pending calls, except forwarded ones. Their callbacks are not called."""
        await cancel_tasks(*self._tasks)

    def _start_call[**P, Result](
        self,
        to: int,
        procedure: Procedure[P, Result],
        seconds: float,
        callback: Callable[[Result | None], None],
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> None:
        channel, loop = self._channel(to), asyncio.get_running_loop()
        if channel is None or (connection := channel.connection) is None:
            loop.call_soon(callback, None)
            return

        async def call() -> None:
            reply = None
            try:
                reply = await connection.call(procedure, seconds, *args, **kwargs)
            except (RpcError, XdrError) as error:
                log.info("%s at node %d: %s", procedure, to, error)
            callback(reply)

        task = loop.create_task(call())
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


def _forwarded_call(
    program_number: int, procedure_number: int, arguments: bytes, seconds: float
) -> raft.forwarded_call:
    deadline_ms = max(1, int((seconds - _REPLY_MARGIN) * 1000))
    return raft.forwarded_call(program_number, procedure_number, deadline_ms, arguments)


def _pass_results(
    node_id: int,
    callback: Callable[[bytes | RpcError], None],
    call: PendingCall[raft.forwarded_reply],
) -> None:
    if call.error is not None:
        callback(call.error)
    else:
        callback(call.result.results if call.result.taken else _not_taken_error(node_id))


def _not_taken_error(node_id: int) -> NotSentError:
    return NotSentError(f"node {node_id} does not accept calls now")
