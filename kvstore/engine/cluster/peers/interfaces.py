"""The interfaces that the connections to peers need from the node."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kvstore._generated import raft
    from kvstore.engine.cluster.replica.interfaces import HashedRange

ForwardedCallHandler = Callable[[int, bytes, int], object]
"""A function that executes a call forwarded by another node.

It takes the procedure number, the packed arguments and the remaining time in milliseconds. It
returns a `forwarded_reply`, or a coroutine or `DeferredReply` that yields one."""


class NodeInterface(Protocol):
    """The local node, as seen by its peer connections. No method may block."""

    @property
    def is_leader(self) -> bool:
        """True if this node is the leader."""

    @property
    def has_leader(self) -> bool:
        """True if this node knows the leader."""

    async def has_quorum(self, seconds: float) -> bool:
        """Return True if a leader confirms within `seconds` that a majority follows it."""

    def step(self, message: raft.message) -> None:
        """Process a message from another member."""

    def membership(self) -> raft.membership:
        """Return the members of the cluster."""

    def compare_membership(self, peer_membership: raft.membership) -> None:
        """Compare another member's list of members with this node's.

        This is how a node learns that it was removed.
        """

    def report_unreachable(self, node: int) -> None:
        """Record that messages for `node` could not be sent."""

    def health_check(self, hashed_range: HashedRange) -> raft.health_report:
        """Return this node's report for the leader's health check.

        The leader compares the members' hashes of the revisions in `hashed_range`.
        """

    def persisted_position(self) -> tuple[int, int]:
        """Return the term and the newest committed entry that are on this node's disk."""

    def check_persisted(self, term: int, index: int) -> None:
        """Stop the node if it has lost this term or entry, which it had persisted earlier."""

    def fail(self, reason: str) -> None:
        """Stop the node permanently."""

    async def propose_conf_change(self, change: raft.conf_change_v2, deadline: float) -> None:
        """Propose a membership change, and return once it is applied. Leader only.

        `deadline` is on the loop's clock. Raises `RequestError`.
        """


class ChunkReceiver(Protocol):
    """The receiver of snapshots that other members send."""

    def receive(
        self, chunk: raft.snapshot_chunk, callback: Callable[[raft.snapshot_progress], None]
    ) -> None:
        """Process a chunk. `callback` is called once with the reply, maybe later."""
