"""Liveness and readiness of a node, and the outages in which it rejects all calls.

A node is alive unless it needs a restart. It is ready if it is serving, knows a leader, has caught
up since it started, and can apply changes. So a node that is waiting for its peers, a leader or its
disk is alive, but not ready.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, NoReturn

from kvstore._generated import kv
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError, broken_link_message
from kvstore.kvd.engine.interface import NodeView


class ProcessHealth:
    """The health of a node, which its process updates. A check returns its problem, or ""."""

    def __init__(self) -> None:
        self.not_serving_reason = "opening its ports"
        """The reason why the node is not serving, or "" if it is."""
        self.is_catching_up = False
        """True until a member of a cluster has the writes that it missed while it was down."""
        self._engine: NodeView | None = None
        self._failure = ""

    def set_waiting(self, reason: str) -> None:
        """Record why the node is not serving, for instance that it is waiting for other nodes."""
        self.not_serving_reason = reason

    def set_serving(self, engine: NodeView) -> None:
        """Record that `engine` is now serving."""
        self._engine = engine
        self.not_serving_reason = ""

    def set_failed(self, reason: str) -> None:
        """Record that the node cannot continue."""
        self._failure = reason

    def liveness_problem(self) -> str:
        """Return why the process needs a restart."""
        return f"failed: {self._failure}" if self._failure else ""

    def serving_problem(self) -> str:
        """Return why the node cannot even answer reads that need no leader."""
        return self.liveness_problem() or self.not_serving_reason

    def readiness_problem(self) -> str:
        """Return why the node cannot answer all calls."""
        if (problem := self.serving_problem()) or self._engine is None:
            return problem
        if (leader := self._engine.leader) is None:
            silent = [str(member.id) for member in self._engine.members() if not member.reachable]
            detail = f"; cannot reach node {', '.join(silent)}" if silent else ""
            return f"no leader{detail}"
        if reason := self._engine.stall_reason:
            return f"behind the other nodes: {reason}"
        for member in self._engine.members():
            # The leader may go on sending entries, but writes and reads need a way back.
            if member.id == leader.node and member.is_partitioned and not member.reachable:
                return broken_link_message(member)
        return "behind the other nodes: catching up after its start" if self.is_catching_up else ""


RETRY_AFTER_MS: Final = 25
"""Milliseconds after which the caller of a starting node should retry.

Most starts are short. If one is not, clients lengthen their pauses by themselves.
"""


def still_starting_error(config: EngineConfig, reason: str) -> NodeError:
    """Return the error of a node that is not serving yet. `reason` says why."""
    return NodeError(
        kv.KV_UNAVAILABLE,
        f"node {config.node_id} is still starting: {reason}",
        kv.KV_REASON_STARTING,
        retry_after_ms=RETRY_AFTER_MS,
    )


class Outage(NamedTuple):
    """A time in which a service rejects its calls, because the node is starting or was removed."""

    config: EngineConfig
    make_error: Callable[[], NodeError]

    def reject(self) -> NoReturn:
        """Raise the `NodeError` that says why the node is not serving."""
        raise self.make_error()

    def reply_header(self, age_ms: int) -> kv.kv_reply_header:
        """Return the header of a node that belongs to no cluster, and has an empty store."""
        return kv.kv_reply_header(
            cluster_id=0,
            node_id=self.config.node_id,
            term=0,
            revision=1,
            compacted_revision=0,
            applied_index=0,
            age_ms=age_ms,
            extensions=(),
        )
