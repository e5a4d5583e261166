"""The errors that a node returns, with advice for the caller."""

from collections.abc import Sequence

from kvstore._generated import kv
from kvstore.kvd.engine.results import MemberView, spare_voters
from kvstore.kvd.mvcc.command_results import RequestError


class NodeError(RequestError):
    """An error that says when to retry, and whether the change may still happen.

    `executed` is one of KV_EXECUTED_... in kv.x. `leader_address` is the node to call instead, or
    "". `unreachable` lists the nodes that were needed but did not reply.
    """

    def __init__(
        self,
        code: int,
        message: str,
        reason: int = kv.KV_REASON_NONE,
        *,
        retry_after_ms: int = 0,
        executed: int = kv.KV_EXECUTED_NO,
        leader_address: str = "",
        unreachable: Sequence[kv.kv_node] = (),
    ) -> None:
        super().__init__(code, message, reason)
        self.retry_after_ms = retry_after_ms
        self.executed = executed
        self.leader_address = leader_address
        self.unreachable = tuple(unreachable)


class SpaceShortageError(NodeError):
    """The error for a change that does not fit on this node's disk, or into its memory."""


def busy_error(kind: str, retry_after_ms: int) -> NodeError:
    """Return the error for too many pending requests. `kind` names them, such as "hashes"."""
    return NodeError(
        kv.KV_BUSY,
        f"too many {kind} are queued on this node; try again in {retry_after_ms} ms",
        retry_after_ms=retry_after_ms,
    )


def deadline_error(activity: str, *, executed: int = kv.KV_EXECUTED_NO) -> NodeError:
    """Return the error for an expired deadline. `activity` is what the node was doing."""
    return NodeError(kv.KV_DEADLINE, f"the deadline passed while {activity}", executed=executed)


def disconnect_error() -> NodeError:
    """Return the error for a client that has disconnected."""
    return NodeError(kv.KV_DEADLINE, "the client has disconnected")


def stopping_error(*, executed: int = kv.KV_EXECUTED_NO) -> NodeError:
    """Return the error of a node that is starting or stopping."""
    return NodeError(
        kv.KV_UNAVAILABLE,
        "this node is starting or stopping; try again",
        retry_after_ms=200,
        executed=executed,
    )


def no_space_error(reason: str, resource: str = "disk", remedy: str = "delete keys") -> NodeError:
    """Return the error for a full disk, or another full `resource`."""
    return SpaceShortageError(
        kv.KV_NO_SPACE,
        f"the node's {resource} is full: {reason}; {remedy} or make room, then try again",
        retry_after_ms=1000,
    )


def leadership_moving_error() -> NodeError:
    """Return the error of a leader that has no space, while another node can take over."""
    return SpaceShortageError(
        kv.KV_UNAVAILABLE,
        "this node has no space, and another one is about to lead; try again",
        retry_after_ms=200,
    )


def feature_level_error(required_level: int, cluster_level: int, *, may_rise: bool) -> NodeError:
    """Return the error for a change that older members do not support.

    If the level `may_rise`, because no running member is known to be older, clients retry.
    """
    return NodeError(
        kv.KV_BUSY if may_rise else kv.KV_UNSUPPORTED,
        f"this change needs feature level {required_level}, but the cluster uses {cluster_level}; "
        "upgrade and start all members first",
    )


def not_leader_error(leader: int, address: str) -> NodeError:
    """Return the error for a change that only the leader accepts. It names the leader."""
    return NodeError(
        kv.KV_NOT_LEADER,
        f"node {leader} at {address or 'an unknown address'} is the leader, not this one",
        leader_address=address,
    )


def entry_replaced_error(leader: int, address: str) -> NodeError:
    """Return the error for a change whose log entry was replaced by a new leader."""
    return NodeError(
        kv.KV_NOT_LEADER,
        f"this node lost its leadership before the write was committed; node {leader} at "
        f"{address or 'an unknown address'} leads now",
        leader_address=address,
    )


def entry_overwritten_error() -> NodeError:
    """Return the error for a change whose log entry was overwritten, but not by a committed one.

    Another member may still have the entry, be elected, and commit it (Raft paper, figure 8).
    """
    return NodeError(
        kv.KV_NO_QUORUM,
        "this node lost its leadership before the write was committed",
        executed=kv.KV_EXECUTED_UNKNOWN,
    )


def unconfirmed_error() -> NodeError:
    """Return the error for a membership change whose leader was deposed before it confirmed it."""
    return NodeError(
        kv.KV_NO_QUORUM,
        "this node stopped leading before a majority had confirmed the membership change; see "
        "kvctl member list",
        executed=kv.KV_EXECUTED_UNKNOWN,
    )


def no_quorum_error(
    members: Sequence[MemberView], *, executed: int = kv.KV_EXECUTED_NO
) -> NodeError:
    """Return the error for a lack of quorum among `members`."""
    unreachable = _unreachable_voters(members)
    silent_voters = [member for member in members if member.voter and not member.reachable]
    running = [member for member in silent_voters if member.is_partitioned]
    missing = f"; cannot reach {_node_names(unreachable)}" if unreachable else ""
    reason = kv.KV_REASON_NONE
    if running:  # the advice to start or repair it would do harm
        text = f"; {broken_link_message(running[0])}{missing}"
    elif unreachable and spare_voters(members) < 0:
        # From here, a node behind a broken network looks like one that is down.
        text, reason = f"{missing}; check that they are running", kv.KV_REASON_NO_MAJORITY
    else:  # a majority is running, so there is nothing to repair
        text = f"; no leader has been elected yet{missing}"
    return NodeError(
        kv.KV_NO_QUORUM,
        f"no quorum{text}",
        reason,
        retry_after_ms=500,
        executed=executed,
        unreachable=unreachable,
    )


def broken_link_message(member: MemberView) -> str:
    """Return the problem of a member that is running, but cannot be reached."""
    name = f"node {member.id} at {member.address}"
    return f"{name} is running, but the link to it is down: {member.problem}"


def no_leader_error(node_id: int, members: Sequence[MemberView], problem: str) -> NodeError:
    """Return the error for a call that was not executed because it reached no leader.

    `problem` says why a known leader was not reached, or is "" if no leader is known.
    """
    if not problem:
        return no_quorum_error(members)
    unreachable = _unreachable_voters(members)
    detail = f"; it cannot reach {_node_names(unreachable)}" if unreachable else ""
    return NodeError(
        kv.KV_NO_QUORUM,
        f"node {node_id} {problem}{detail}",
        retry_after_ms=500,
        unreachable=unreachable,
    )


def stalled_error(node_id: int, reason: str) -> NodeError:
    """Return the error of a node that has stopped applying committed changes."""
    return NodeError(
        kv.KV_UNAVAILABLE,
        f"node {node_id} is behind the others: {reason}; try another node",
        retry_after_ms=500,
    )


def _unreachable_voters(members: Sequence[MemberView]) -> list[kv.kv_node]:
    return [
        kv.kv_node(member.id, member.address)
        for member in members
        if member.voter and not (member.reachable or member.is_partitioned)
    ]


def _node_names(nodes: Sequence[kv.kv_node]) -> str:
    return ", ".join(f"node {node.id} at {node.address or 'unknown'}" for node in nodes)


def stale_error(message: str) -> NodeError:
    """Return the error for a read from a state that is older than the caller allows."""
    return NodeError(kv.KV_STALE, message)


def node_failed_error(reason: str, *, executed: int = kv.KV_EXECUTED_NO) -> NodeError:
    """Return the error of a node that has stopped because of a failure."""
    return NodeError(kv.KV_FAILED, f"the node has stopped: {reason}", executed=executed)
