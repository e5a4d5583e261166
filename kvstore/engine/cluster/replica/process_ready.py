"""The order in which the parts of a `Ready` are processed. Safety depends on this order.

    invalidate ──► leader changed ──► send ∥ append ──► (durable) ──► votes, responses ──► stored
                                               └──────► apply ──► publish ──► respond

This module depends only on the Raft core, so that the core's simulator can use it, too.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from kvstore._generated import raft
from kvstore.raft.errors import InvariantError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore.raft.core import Raft
    from kvstore.raft.ready import Append, Ready, SoftState
    from kvstore.raft.state import ReadState


class ReadyHandler(Protocol):
    """The actions that `process_ready` needs."""

    def invalidate(self, ready: Ready) -> None:
        """Invalidate the cached copies of the keys that newly committed entries change."""

    def on_leader_changed(self, soft_state: SoftState) -> None:
        """Handle a change of leader. A deposed leader gives up its lease at once."""

    def send(self, messages: Sequence[raft.message]) -> None:
        """Send messages to other nodes, in order."""

    def append(self, append: Append, votes: Sequence[raft.message], *, must_sync: bool) -> None:
        """Write to the log; call `finish_append` with the same arguments when that is durable."""

    def apply(self, entries: Sequence[raft.entry]) -> None:
        """Apply entries, after all earlier ones, and pass them to `Raft.applied`."""

    def permit_reads(self, read_states: Sequence[ReadState]) -> None:
        """Process the results of `Raft.read_index`."""

    def install_snapshot(self, snapshot: raft.snapshot_metadata) -> None:
        """Replace the state machine with a durable snapshot."""


def process_ready(ready: Ready, handler: ReadyHandler) -> None:
    """Process a `Ready` of a core with asynchronous storage writes."""
    if ready.hard_state is not None or ready.snapshot is not None:
        # The commit index in the hard state may be new. Some of the entries up to it may not be on
        # this node's disk yet, so it cannot apply them. Other nodes can, as soon as the messages
        # below tell them that the entries are committed.
        handler.invalidate(ready)
    if ready.soft_state is not None:
        handler.on_leader_changed(ready.soft_state)
    votes: Sequence[raft.message] = ()
    messages = ready.messages
    if messages:
        # The new term and this node's own vote must be durable before it requests other votes.
        votes = [message for message in messages if message.type == raft.MESSAGE_VOTE]
        if votes:
            messages = [message for message in messages if message.type != raft.MESSAGE_VOTE]
        handler.send(messages)
    if ready.append is not None:
        handler.append(ready.append, votes, must_sync=ready.must_sync)
    elif votes:
        raise InvariantError("vote requests without a new term to write")
    if ready.committed_entries:
        handler.apply(ready.committed_entries)
    if ready.read_states:
        handler.permit_reads(ready.read_states)


def finish_append(
    append: Append, votes: Sequence[raft.message], core: Raft, handler: ReadyHandler, node_id: int
) -> None:
    """Send the messages held back until an append was durable. `node_id` is this node's id."""
    if append.snapshot is not None:
        handler.install_snapshot(append.snapshot)
    messages = [*votes]
    for message in append.responses:
        if message.to == node_id:
            core.step_own(message)
        else:
            messages.append(message)
    if messages:
        handler.send(messages)
    if append.stored is not None:
        core.stored(append.stored)
