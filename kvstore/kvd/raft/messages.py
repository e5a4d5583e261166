"""The messages of raft.x: their envelope on the wire, their size, and the checks of their form.

A peer may be faulty even if it knows the cluster key. The checks keep it from corrupting the log's
structure or exhausting a counter. They cannot expose a plausible lie, such as a second vote.
"""

from collections.abc import Callable, Sequence
from operator import attrgetter
from typing import Any, Final, get_args

from msgspec.structs import astuple

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.errors import MalformedMessageError
from kvstore.kvd.raft.members import NOBODY, is_valid_group

FromLeader = raft.append | raft.heartbeat | raft.read_reply | raft.install_snapshot | raft.take_over
ToLeader = raft.append_accepted | raft.heartbeat_reply | raft.append_rejected | raft.read_request
_Notice = raft.term_notice | raft.commit_notice
Message = FromLeader | ToLeader | raft.vote_request | raft.vote_reply | _Notice

CLAIMS_LEADERSHIP: Final = (raft.append, raft.heartbeat, raft.install_snapshot)
"""The messages that make their receiver follow the sender."""

MAX_INDEX: Final = (1 << 62) - 1
"""The highest term or index that a peer may introduce. Counting on from it cannot overflow."""
MAX_TERM_GAP: Final = 1 << 32
"""How far one message may advance the term, except on a new node."""

ENTRY_OVERHEAD: Final = 32
"""The bytes that an entry counts for, on top of its data."""

_data_of: Final = attrgetter("data")

# Each arm of the union has one field, which is named after its type.
_ENVELOPES: Final[dict[type, Callable[[Any], raft.envelope]]] = {
    getattr(raft, arm.__struct_fields__[0]): arm for arm in get_args(raft.envelope)
}

_POSITION_SUFFIXES: Final = "term", "index", "commit"
# For each kind of message, a function that returns its terms and indices as a tuple.
_POSITIONS: Final[dict[type, Callable[[Message], tuple[int, ...]]]] = {
    kind: attrgetter(
        "term", *[name for name in kind.__struct_fields__ if name.endswith(_POSITION_SUFFIXES)]
    )
    for kind in get_args(Message)
}


def wrap(message: Message) -> raft.envelope:
    """Return the envelope for any message but `install_snapshot`."""
    return _ENVELOPES[type(message)](message)


def unwrap(envelope: raft.envelope) -> Message:
    """Return the message in an envelope."""
    message: Message = astuple(envelope)[0]
    return message


def payload_size(entries: Sequence[raft.entry]) -> int:
    """Return the total size of the entries' data."""
    return sum(map(len, map(_data_of, entries)))


def check_form(message: Message, own_id: int, own_term: int) -> None:
    """Raise `MalformedMessageError` for a message that no correct node sends."""
    if message.to != own_id or message.from_ in (NOBODY, own_id):
        raise MalformedMessageError(f"it is from node {message.from_} to node {message.to}")
    if max(_POSITIONS[type(message)](message)) > MAX_INDEX:
        raise MalformedMessageError(f"it has a term or an index above {MAX_INDEX}")
    if message.term > own_term + MAX_TERM_GAP and own_term:
        raise MalformedMessageError(f"term {message.term} is too far ahead of {own_term}")
    if not message.term and isinstance(message, CLAIMS_LEADERSHIP):
        raise MalformedMessageError("term 0 has no leader")
    if isinstance(message, raft.append):
        _check_entries(message)
    elif isinstance(message, raft.install_snapshot):
        point = message.snapshot
        is_in_range = 0 < point.index <= MAX_INDEX and 0 < point.term <= message.term
        if not (is_in_range and is_valid_group(point.members)):
            raise MalformedMessageError(f"impossible snapshot: {point}")


def _check_entries(append: raft.append) -> None:
    """Check that indices are consecutive, and that terms rise from 1 to at most the sender's."""
    if (append.previous_index == 0) != (append.previous_term == 0):
        raise MalformedMessageError("only the start of the log has term 0")
    index, term = append.previous_index, append.previous_term or 1
    for entry in append.entries:
        index += 1
        if entry.index != index or entry.term < term:
            raise MalformedMessageError(f"entry {entry.index} of term {entry.term} is out of order")
        term = entry.term
    if term > append.term:
        raise MalformedMessageError(f"an append of term {append.term} names term {term}")
