"""Configurations of voters and learners, and the rules for changing them (§4).

A simple change affects at most one voter, so any majority before it and any majority after it share
a node (§4.1). Other changes go through a joint configuration, in which the incoming and the
outgoing voters both have to agree (§4.3). `simple`, `enter_joint` and `leave_joint` return the new
configuration or raise `InvalidConfChangeError`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from kvstore._generated import raft
from kvstore.raft.errors import InvalidConfChangeError

if TYPE_CHECKING:
    from collections.abc import Iterable

_NO_NODES: frozenset[int] = frozenset()


class Configuration(msgspec.Struct, frozen=True):
    """The membership as of one log entry.

    `outgoing` is empty unless the configuration is joint. `learners_next` holds the nodes that vote
    in `outgoing` now and become learners when the joint configuration ends. If `auto_leave` is
    True, the leader leaves the joint configuration as soon as it has applied it.
    """

    incoming: frozenset[int] = _NO_NODES
    outgoing: frozenset[int] = _NO_NODES
    learners: frozenset[int] = _NO_NODES
    learners_next: frozenset[int] = _NO_NODES
    auto_leave: bool = False

    @property
    def joint(self) -> bool:
        """True if two sets of voters have to agree."""
        return bool(self.outgoing)

    @property
    def voters(self) -> frozenset[int]:
        """All nodes with a vote in either set."""
        return self.incoming | self.outgoing

    @property
    def members(self) -> frozenset[int]:
        """All nodes that receive the log."""
        return self.incoming | self.outgoing | self.learners

    def conf_state(self) -> raft.conf_state:
        """Return the configuration in the form used in snapshots."""
        return raft.conf_state(
            voters=tuple(sorted(self.incoming)),
            voters_outgoing=tuple(sorted(self.outgoing)),
            learners=tuple(sorted(self.learners)),
            learners_next=tuple(sorted(self.learners_next)),
            auto_leave=self.auto_leave,
        )


class ConfigurationChange(msgspec.Struct, frozen=True):
    """A new configuration, and the members that it adds."""

    configuration: Configuration
    new_members: frozenset[int]


def from_conf_state(state: raft.conf_state) -> Configuration:
    """Return the configuration from a snapshot."""
    configuration = Configuration(
        frozenset(state.voters),
        frozenset(state.voters_outgoing),
        frozenset(state.learners),
        frozenset(state.learners_next),
        state.auto_leave,
    )
    check(configuration)
    return configuration


def check(configuration: Configuration) -> None:
    """Raise `InvalidConfChangeError` for a configuration that no valid change leads to."""
    if configuration.learners & configuration.voters:
        raise InvalidConfChangeError("a member cannot be both a learner and a voter")
    if not configuration.learners_next <= configuration.outgoing:
        raise InvalidConfChangeError("only an outgoing voter can be in learners_next")
    if configuration.learners_next & configuration.incoming:
        raise InvalidConfChangeError(
            "a member cannot be both an incoming voter and in learners_next"
        )
    if not configuration.joint and configuration.auto_leave:
        raise InvalidConfChangeError("auto_leave needs a joint configuration")


def simple(
    configuration: Configuration, changes: Iterable[raft.conf_change_single]
) -> ConfigurationChange:
    """Change at most one voter, and any number of learners (§4.1)."""
    if configuration.joint:
        raise InvalidConfChangeError("can't apply simple config change in joint config")
    change = _apply(configuration, configuration.outgoing, changes, auto_leave=False)
    if len(configuration.incoming ^ change.configuration.incoming) > 1:
        raise InvalidConfChangeError("more than one voter changed without entering joint config")
    return change


def enter_joint(
    configuration: Configuration,
    changes: Iterable[raft.conf_change_single],
    *,
    auto_leave: bool,
) -> ConfigurationChange:
    """Keep the current voters as the outgoing half, and change the incoming one (§4.3)."""
    if configuration.joint:
        raise InvalidConfChangeError("config is already joint")
    if not configuration.incoming:
        # The first voters are added by simple changes, since there is no voter yet that could
        # agree.
        raise InvalidConfChangeError("can't make a zero-voter config joint")
    return _apply(configuration, configuration.incoming, changes, auto_leave=auto_leave)


def leave_joint(configuration: Configuration) -> ConfigurationChange:
    """Drop the outgoing voters, and turn those in `learners_next` into learners (§4.3)."""
    if not configuration.joint:
        raise InvalidConfChangeError("can't leave a non-joint config")
    learners = configuration.learners | configuration.learners_next
    return ConfigurationChange(
        Configuration(incoming=configuration.incoming, learners=learners), _NO_NODES
    )


def apply_conf_change(
    configuration: Configuration, change: raft.conf_change_v2
) -> ConfigurationChange:
    """Return the configuration after a change, made in one step or through a joint configuration.

    A change of at most one member is made in one step unless it requests a joint transition. Larger
    changes always use joint consensus. Some would be safe in one step, but that depends on the
    configuration to which they are applied.
    """
    if leaves_joint(change):
        return leave_joint(configuration)
    if change.transition == raft.TRANSITION_AUTO and len(change.changes) <= 1:
        return simple(configuration, change.changes)
    auto_leave = change.transition != raft.TRANSITION_JOINT_EXPLICIT
    return enter_joint(configuration, change.changes, auto_leave=auto_leave)


def leaves_joint(change: raft.conf_change_v2) -> bool:
    """Return True if the change does nothing but leave the joint configuration."""
    return not change.changes and change.transition == raft.TRANSITION_AUTO


def conf_change_of(entry: raft.entry) -> raft.conf_change_v2 | None:
    """Return the membership change in an entry, or None.

    Raises `XdrError` if it cannot be decoded.
    """
    if entry.type == raft.ENTRY_CONF_CHANGE:
        change = raft.conf_change.from_xdr(entry.data)
        return as_v2(change)
    if entry.type == raft.ENTRY_CONF_CHANGE_V2:
        if not entry.data:  # the leader's own proposal to leave a joint configuration
            return raft.conf_change_v2(transition=raft.TRANSITION_AUTO, changes=(), context=b"")
        return raft.conf_change_v2.from_xdr(entry.data)
    return None


def as_v2(change: raft.conf_change) -> raft.conf_change_v2:
    """Convert a change of one member to the format that can hold several."""
    return raft.conf_change_v2(
        transition=raft.TRANSITION_AUTO,
        changes=(raft.conf_change_single(change.type, change.node),),
        context=change.context,
    )


class _Draft:
    """A mutable configuration to which changes are applied one by one."""

    def __init__(self, base: Configuration, outgoing: frozenset[int]) -> None:
        self.incoming = set(base.incoming)
        self.outgoing = outgoing
        self.learners = set(base.learners)
        self.learners_next = set(base.learners_next)
        self.members = set(base.members)
        self.new_members: set[int] = set()

    def add_voter(self, node_id: int) -> None:
        self._add_member(node_id)
        self.incoming.add(node_id)
        self.learners.discard(node_id)
        self.learners_next.discard(node_id)

    def add_learner(self, node_id: int) -> None:
        self._add_member(node_id)
        self.incoming.discard(node_id)
        if node_id in self.outgoing:
            # It still votes in the outgoing set, and cannot be a voter and a learner at once.
            self.learners_next.add(node_id)
        else:
            self.learners.add(node_id)

    def remove(self, node_id: int) -> None:
        self.incoming.discard(node_id)
        self.learners.discard(node_id)
        self.learners_next.discard(node_id)
        if node_id not in self.outgoing:
            self.members.discard(node_id)
            self.new_members.discard(node_id)

    def _add_member(self, node_id: int) -> None:
        if node_id not in self.members:
            self.members.add(node_id)
            self.new_members.add(node_id)


def _apply(
    configuration: Configuration,
    outgoing: frozenset[int],
    changes: Iterable[raft.conf_change_single],
    *,
    auto_leave: bool,
) -> ConfigurationChange:
    draft = _Draft(configuration, outgoing)
    for change in changes:
        if change.node == 0:
            # The driver cancels a change by setting its node to 0.
            continue
        if change.type == raft.CONF_CHANGE_ADD_NODE:
            draft.add_voter(change.node)
        elif change.type == raft.CONF_CHANGE_ADD_LEARNER_NODE:
            draft.add_learner(change.node)
        elif change.type == raft.CONF_CHANGE_REMOVE_NODE:
            draft.remove(change.node)
        elif change.type != raft.CONF_CHANGE_UPDATE_NODE:
            raise InvalidConfChangeError(f"unexpected conf type {change.type}")
    if not draft.incoming:
        raise InvalidConfChangeError("removed all voters")
    if len(draft.members) > raft.MEMBERS_MAX:
        raise InvalidConfChangeError(f"more than {raft.MEMBERS_MAX} members")
    result = Configuration(
        frozenset(draft.incoming),
        outgoing,
        frozenset(draft.learners),
        frozenset(draft.learners_next),
        auto_leave,
    )
    check(result)
    return ConfigurationChange(result, frozenset(draft.new_members))
