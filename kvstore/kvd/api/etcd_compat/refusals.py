"""The calls of etcd's API that the store does not offer, and what to use instead."""

from typing import Final

from kvstore.kvd.api.etcd_compat.translation import ApiError, GrpcCode

_REFUSALS: Final = {
    ("Auth/", "auth/"): "etcd's users and roles are not supported; use kvctl policy",
    ("Maintenance/Snapshot", "maintenance/snapshot"): (
        "etcd's snapshots are not supported; use kvctl snapshot save"
    ),
    ("Maintenance/Defragment", "maintenance/defragment"): (
        "defrag is not needed; to free the space of old revisions, use kvctl compact REVISION"
    ),
    ("Maintenance/Hash", "maintenance/hash"): "etcd's hashes are not supported; use kvctl hash",
    ("Maintenance/MoveLeader", "maintenance/transfer-leadership"): (
        "etcd's API cannot move the leader; use kvctl move-leader"
    ),
    ("Maintenance/Downgrade", "maintenance/downgrade"): (
        "etcd's downgrade is not supported; install the older release on one node after the other"
    ),
    ("Cluster/Member", "cluster/member/"): (
        "etcd's API cannot change members; use kvctl member, or kvd --advertise for a new address"
    ),
    ("/v3electionpb.Election/", "election/"): (
        "the election service is not supported; use the lock service, etcdctl elect or kvctl elect"
    ),
}
"""The advice for each group of calls, by the beginnings of their gRPC names and JSON paths."""


def refusal_for(call: str) -> ApiError | None:
    """Return the error for a gRPC name or JSON path without a handler, or None if it is unknown."""
    for prefixes, text in _REFUSALS.items():
        if call.startswith(prefixes):
            return ApiError(GrpcCode.UNIMPLEMENTED, f"kvd: {text}")
    return None
