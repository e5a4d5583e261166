"""Shorthand constructors for the records in raft.x, with defaults for most fields."""

from collections.abc import Callable
from typing import Any

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.messages import Message

Nodes = tuple[int, ...]

_DEFAULTS = {
    "entries": (), "read_id": b"", "is_pre_vote": False, "is_granted": False,
    "cause": raft.election_cause.ELECTION_TIMEOUT,
}  # fmt: skip


def entry(index: int, data: bytes = b"", *, term: int = 1, kind: int = 0) -> raft.entry:
    return raft.entry(term=term, index=index, type=kind, command_version=1, data=data)


def members(*voters: int, learners: Nodes = ()) -> raft.conf_state:
    return raft.conf_state(voters, (), learners, (), unused_3=False)


def member_change(kind: int, node: int, context: bytes = b"") -> raft.conf_change:
    """Return a change of one member."""
    return raft.conf_change(kind, node, context)


def message[Kind: Message](
    kind: type[Kind], to: int = 1, from_: int = 2, *, term: int = 1, **fields: Any
) -> Kind:
    """Return a message whose other fields are 0, false or empty."""
    zeros = {name: _DEFAULTS.get(name, 0) for name in kind.__struct_fields__[3:]}
    create: Callable[..., Kind] = kind
    return create(to, from_, term, **zeros | fields)
