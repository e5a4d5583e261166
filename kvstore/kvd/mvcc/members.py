"""The cluster's members: their addresses, and the ids of their data directories."""

from collections.abc import Mapping
from contextlib import suppress

from kvstore.kvd._generated import raft
from rpcgen_py.errors import XdrError


def members_of(conf_state: raft.conf_state) -> frozenset[int]:
    """Return all nodes in a configuration."""
    return frozenset(conf_state.voters + conf_state.learners)


def members_after(
    infos: Mapping[int, raft.member_info],
    conf_state: raft.conf_state,
    change: raft.conf_change,
) -> dict[int, raft.member_info]:
    """Return the members' information after a change that led to `conf_state`.

    `infos` is the information before the change. The change may have new information about the node
    that it names. Members without any information get an empty address and a directory id of zeros.
    """
    new_info = None
    if change.context:
        # The change is already committed, so it cannot be rejected. All nodes ignore an invalid
        # context.
        with suppress(XdrError):
            new_info = raft.member_info.from_xdr(change.context)
    new_infos: dict[int, raft.member_info] = {}
    for node_id in sorted(members_of(conf_state)):
        if new_info is not None and new_info.node == node_id == change.node:
            new_infos[node_id] = new_info
        else:
            new_infos[node_id] = infos.get(node_id) or new_member(node_id)
    return new_infos


def snapshot_members(
    infos: Mapping[int, raft.member_info], highest_id: int
) -> tuple[raft.member_info, ...]:
    """Return the members to store in a snapshot.

    If the highest id ever used is no longer a member, append a placeholder for it, unless there
    are already `MEMBERS_MAX` members.
    """
    members = tuple(infos.values())
    if highest_id in infos or not highest_id or len(members) == raft.MEMBERS_MAX:
        return members
    return (*members, new_member(highest_id))


def members_match(infos: tuple[raft.member_info, ...], conf_state: raft.conf_state) -> bool:
    """Return True if members from `snapshot_members` match the snapshot's configuration."""
    members = members_of(conf_state)
    node_ids = [info.node for info in infos]
    if len(node_ids) > len(members) and infos[-1] == new_member(max(node_ids)):
        node_ids.pop()
    return set(node_ids) == members


def new_member(node_id: int, address: str = "") -> raft.member_info:
    """Return the record of a member whose data directory is not known."""
    return raft.member_info(node_id, address, directory_id=bytes(raft.DIRECTORY_ID_SIZE))
