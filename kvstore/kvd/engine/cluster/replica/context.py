"""The interface that `Replica` exposes to its components, so that they need not import it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from kvstore.kvd.engine.cluster.replica.applier import Applier
    from kvstore.kvd.mvcc.state_machine import StateMachine
    from kvstore.kvd.raft.core import Raft


class ReplicaContext(Protocol):
    """The replica as its parts see it. `Replica` implements this."""

    raft: Raft
    state_machine: StateMachine
    """The state machine. A received snapshot replaces it."""
    applier: Applier
    stopped: bool
    """True once the replica ignores all events."""

    @property
    def is_only_voter(self) -> bool:
        """True if this node is the only voter."""

    def check_serving(self) -> None:
        """Raise `NodeError` if this node accepts no more calls."""

    def wake(self) -> None:
        """Schedule a round, in which all calls of this iteration of the event loop are handled."""

    def fail(self, reason: str) -> None:
        """Stop for good, reject all calls, and report the reason."""
