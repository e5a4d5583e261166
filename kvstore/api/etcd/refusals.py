"""The calls of etcd's API that the store does not offer, and what to use instead."""

from __future__ import annotations

from typing import Final, NamedTuple

from kvstore.api.etcd.translation import ApiError, GrpcCode


class _Refusal(NamedTuple):
    """A group of calls, given by the beginnings of their gRPC names and their JSON paths."""

    names: tuple[str, ...]
    paths: tuple[str, ...]
    text: str


_REFUSALS: Final = (
    _Refusal(
        ("Auth/",),
        ("auth/",),
        "etcd's users and roles are not supported; use kvctl policy",
    ),
    _Refusal(
        ("Maintenance/Snapshot",),
        ("maintenance/snapshot",),
        "etcd's snapshots are not supported; use kvctl snapshot save",
    ),
    _Refusal(
        ("Maintenance/Defragment",),
        ("maintenance/defragment",),
        "defrag is not needed; to free the space of old revisions, use kvctl compact REVISION",
    ),
    _Refusal(
        ("Maintenance/Hash",),
        ("maintenance/hash",),
        "etcd's hashes are not supported; use kvctl hash",
    ),
    _Refusal(
        ("Maintenance/MoveLeader",),
        ("maintenance/transfer-leadership",),
        "etcd's API cannot move the leader; use kvctl move-leader",
    ),
    _Refusal(
        ("Maintenance/Downgrade",),
        ("maintenance/downgrade",),
        "etcd's downgrade is not supported; install the older release on one node after the other",
    ),
    _Refusal(
        ("Cluster/Member",),
        ("cluster/member/",),
        "etcd's API cannot change members; use kvctl member, or kvd --advertise for a new address",
    ),
    _Refusal(
        ("/v3electionpb.Election/",),
        ("election/",),
        "the election service is not supported; use the lock service, etcdctl elect or kvctl elect",
    ),
)


def refusal_for(call: str) -> ApiError | None:
    """Return the error for a gRPC name or JSON path without a handler, or None if it is unknown."""
    for refusal in _REFUSALS:
        if call.startswith(refusal.names + refusal.paths):
            return ApiError(GrpcCode.UNIMPLEMENTED, f"kvd: {refusal.text}")
    return None
