"""Validating membership changes before they are appended, and applying them (§4)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore._generated import raft
from kvstore.raft import trace
from kvstore.raft.configuration import (
    ConfigurationChange,
    apply_conf_change,
    as_v2,
    conf_change_of,
    from_conf_state,
)
from kvstore.raft.election import become_follower
from kvstore.raft.errors import InvalidConfChangeError
from kvstore.raft.replication import commit_by_quorum, send_append
from kvstore.raft.state import NOBODY, Role

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore.raft.state import RaftState

_EMPTY = raft.entry(term=0, index=0, type=raft.ENTRY_NORMAL, command_version=0, data=b"")


def validate_conf_changes(r: RaftState, entries: Sequence[raft.entry]) -> Sequence[raft.entry]:
    """Replace membership changes that are not allowed at the moment with empty entries.

    Only one change may be in progress, since each is checked against the configuration after the
    previous one (§4.1). Raises `XdrError` if a change cannot be decoded.
    """
    if all(entry.type == raft.ENTRY_NORMAL for entry in entries):
        return entries
    valid_entries = list(entries)
    next_index = r.log.last_index + 1
    for position, entry in enumerate(entries):
        change = conf_change_of(entry)
        if change is None:
            continue
        reason = _rejection_reason(r, change)
        if reason is None or not r.options.validate_conf_changes:
            r.pending_conf_index = next_index + position
            continue
        proposed_change = raft.conf_change.from_xdr(entry.data) if _is_v1(entry) else change
        r.trace(trace.ConfChangeIgnored(proposed_change, r.tracker.configuration, reason))
        valid_entries[position] = _EMPTY
    return valid_entries


def apply_change(
    r: RaftState, index: int, change: raft.conf_change | raft.conf_change_v2
) -> raft.conf_state:
    """Apply the committed membership change at `index`. Raises `InvalidConfChangeError`.

    Ignore the change if a snapshot already includes it. Entries that were handed out before the
    snapshot arrived may be applied after it.
    """
    if index <= r.members_index:
        return r.tracker.configuration.conf_state()
    r.members_index = index
    if isinstance(change, raft.conf_change):
        change = as_v2(change)
    configuration_change = apply_conf_change(r.tracker.configuration, change)
    if (
        configuration_change.new_members
        and r.role is Role.LEADER
        and r.log.first > 1
        and r.log.sendable is None
    ):
        # A new member will need a snapshot. Request it now, so that it is ready when the node
        # starts.
        r.log.wants_snapshot = True
    return switch_configuration(r, configuration_change)


def switch_configuration(r: RaftState, change: ConfigurationChange) -> raft.conf_state:
    """Adopt a configuration, and update this node's role and the replication."""
    r.tracker.switch(change, r.log.last_index)
    configuration = change.configuration
    r.trace(trace.ConfigurationSwitched(configuration))
    state = configuration.conf_state()
    local_progress = r.tracker.progress.get(r.node_id)
    if r.role is not Role.LEADER:
        if (local_progress is None or local_progress.learner) and r.role is not Role.FOLLOWER:
            # This candidate is no longer a voter. It can learn that from a rejection, if
            # `tell_committed` is set. If elected, it would lead a group without belonging to it.
            become_follower(r, r.term, NOBODY)
        return state
    if local_progress is None or local_progress.learner:
        # "A leader that is removed steps down once the change is committed" (§4.2.2).
        if r.options.step_down_on_removal:
            become_follower(r, r.term, NOBODY)
        return state
    # A smaller quorum may commit more entries.
    if not commit_by_quorum(r):
        # Send to new members now instead of waiting for the next heartbeat.
        for node_id, progress in r.tracker.progress.items():
            if node_id != r.node_id:
                send_append(r, node_id, progress, even_empty=False)
    if r.transferee not in configuration.voters:
        r.transferee = NOBODY
    return state


def restore_members(r: RaftState, index: int, state: raft.conf_state) -> None:
    """Adopt the configuration of the snapshot at `index`, and reset every member's progress."""
    r.members_index = index
    configuration = from_conf_state(state)
    switch_configuration(r, ConfigurationChange(configuration, configuration.members))


def _rejection_reason(r: RaftState, change: raft.conf_change_v2) -> str | None:
    applied = r.log.applied
    joint = r.tracker.configuration.joint
    wants_leave_joint = not change.changes
    if r.pending_conf_index > applied:
        return (
            f"possible unapplied conf change at index {r.pending_conf_index} (applied to {applied})"
        )
    if joint and not wants_leave_joint:
        return "must transition out of joint config first"
    if not joint and wants_leave_joint:
        return "not in joint state; refusing empty conf change"
    try:
        # No other change can come in between, so this check predicts the result. If the change
        # failed only when it is applied, it would stop every node.
        apply_conf_change(r.tracker.configuration, change)
    except InvalidConfChangeError as error:
        return str(error)
    return None


def _is_v1(entry: raft.entry) -> bool:
    return entry.type == raft.ENTRY_CONF_CHANGE
