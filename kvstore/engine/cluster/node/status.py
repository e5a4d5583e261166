"""The status of a node: its role, and the sizes of its log and its data."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore._generated import kv
from kvstore.raft.state import Role

if TYPE_CHECKING:
    from kvstore.engine.cluster.replica.replica import Replica

_ROLES: Final = {
    Role.FOLLOWER: kv.KV_FOLLOWER,
    Role.PRE_CANDIDATE: kv.KV_CANDIDATE,
    Role.CANDIDATE: kv.KV_CANDIDATE,
    Role.LEADER: kv.KV_LEADER,
}


class LocalStatus(NamedTuple):
    """The status of a node. Sizes are in bytes, and `uptime` is in seconds.

    `role` is a constant from kv.x, such as KV_LEADER.
    """

    role: int
    term: int
    first_index: int
    last_index: int
    commit_index: int
    keys: int
    leases: int
    data_bytes: int
    log_bytes: int
    uptime: float
    pending_proposals: int


def status_of(replica: Replica, log_bytes: int, uptime: float) -> LocalStatus:
    """Return the status of a replica's node."""
    raft_status, state_machine = replica.raft.status(), replica.state_machine
    is_learner = raft_status.node_id in state_machine.conf_state.learners
    return LocalStatus(
        role=kv.KV_LEARNER if is_learner else _ROLES[raft_status.role],
        term=raft_status.term,
        first_index=replica.raft.state.log.first,
        last_index=raft_status.last_index,
        commit_index=raft_status.committed,
        keys=state_machine.keys,
        leases=len(state_machine.store.leases),
        data_bytes=state_machine.data_bytes,
        log_bytes=log_bytes,
        uptime=uptime,
        pending_proposals=len(replica.proposals.pending),
    )
