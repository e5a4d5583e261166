"""The interfaces that the connections to peers need from the node."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from kvstore.kvd._generated import raft
    from kvstore.kvd.engine.cluster.replica.maintenance import Maintenance
    from kvstore.kvd.engine.cluster.replica.replica import Replica
    from rpcgen_py import DeferredReply

type ForwardedReply = raft.forwarded_reply | Awaitable[raft.forwarded_reply] | DeferredReply
"""The reply to a forwarded call, or something that yields it later."""

type ForwardedCallHandler = Callable[[int, bytes, int], ForwardedReply]
"""A function that executes a call forwarded by another node.

It takes the procedure number, the packed arguments and the remaining time in milliseconds.
"""


class NodeInterface(Protocol):
    """The local node, as seen by its peer connections. No method may block."""

    replica: Replica
    maintenance: Maintenance

    @property
    def is_leader(self) -> bool:
        """True if this node is the leader."""

    async def has_quorum(self, seconds: float) -> bool:
        """Return True if a leader confirms within `seconds` that a majority follows it."""

    def persisted_position(self) -> tuple[int, int]:
        """Return the term and the newest committed entry that are on this node's disk."""

    async def propose_conf_change(self, change: raft.conf_change, deadline: float) -> None:
        """Propose a membership change, and return once it is confirmed. Leader only.

        `deadline` is on the loop's clock. Raises `RequestError`.
        """


class ChunkReceiver(Protocol):
    """The receiver of snapshots that other members send."""

    def receive(
        self, chunk: raft.snapshot_chunk, callback: Callable[[raft.snapshot_progress], None]
    ) -> None:
        """Process a chunk. `callback` is called once with the reply, maybe later."""
