"""Voters and learners, which change one at a time (§4.1).

Majorities before and after such a change always share a node. Those that are two changes apart may
not. The dissertation lets a change take effect when it is appended. Here it does when it is
*applied*, so it is never undone, and the core agrees with the state machine. In exchange, three
rules have to keep a leader or candidate within one change of the newest one in its log:

- A leader appends a change only when it has applied the one before (`Leader.propose_conf_change`).
- Hence every change in a log is committed, except perhaps the last. An append says so, and a node
  that restarts concludes it (`State.__init__`).
- A node starts no election until it has applied all committed changes (`State.may_campaign`).

Two more keep elections possible while nodes disagree about the members: a node votes even if it
does not think of itself as a voter, and it and the candidate tell each other what is committed
(`election`).
"""

from collections.abc import Iterable
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import InvalidConfChangeError

NOBODY: Final = 0


def group_of(voters: Iterable[int], learners: Iterable[int] = ()) -> raft.conf_state:
    """Return the record of these members."""
    return raft.conf_state(sorted(voters), (), sorted(learners), (), unused_3=False)


def conf_change_of(entry: raft.entry) -> raft.conf_change | None:
    """Return the change of one member in an entry, or None. Raises `XdrError`."""
    if entry.type == raft.ENTRY_CONF_CHANGE:
        return raft.conf_change.from_xdr(entry.data)
    if entry.type == raft.ENTRY_CONF_CHANGE_V2:
        old = raft.conf_change_v2.from_xdr(entry.data)
        if not old.unused and len(old.changes) == 1:
            return raft.conf_change(old.changes[0].type, old.changes[0].node, old.context)
    return None


def changed_members(members: raft.conf_state, change: raft.conf_change) -> raft.conf_state:
    """Return the members after a change. Raises `InvalidConfChangeError`."""
    if change.type == raft.CONF_CHANGE_UPDATE_NODE:
        return members
    voters, learners = {*members.voters} - {change.node}, {*members.learners} - {change.node}
    if change.type == raft.CONF_CHANGE_ADD_NODE:
        voters.add(change.node)
    elif change.type == raft.CONF_CHANGE_ADD_LEARNER_NODE:
        learners.add(change.node)
    elif change.type != raft.CONF_CHANGE_REMOVE_NODE:
        raise InvalidConfChangeError(f"unknown type of membership change: {change.type}")
    result = group_of(voters, learners)
    if not is_valid_group(result):
        raise InvalidConfChangeError(f"the change of node {change.node} leaves no valid group")
    return result


def is_valid_group(members: raft.conf_state) -> bool:
    """Return True if there is a voter, ids are distinct, and the unused fields are empty."""
    nodes = members.voters + members.learners
    return (
        bool(members.voters)
        and len({*nodes} - {NOBODY}) == len(nodes) <= raft.MEMBERS_MAX
        and not (members.unused_1 or members.unused_2 or members.unused_3)
    )
