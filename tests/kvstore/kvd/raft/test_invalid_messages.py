"""Invalid messages from faulty peers, which must not corrupt or stop a node."""

from typing import Any, get_args

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from kvstore.kvd._generated import raft
from kvstore.kvd.raft.core import Raft
from kvstore.kvd.raft.errors import InvariantError, MalformedMessageError
from kvstore.kvd.raft.messages import MAX_INDEX, MAX_TERM_GAP, Message, unwrap, wrap
from tests.kvstore.kvd.raft.cores import core_of, elect, settle
from tests.kvstore.kvd.raft.internals import role_of, state_of
from tests.kvstore.kvd.records import entry, members, message

pytestmark = pytest.mark.core

MEMBERS = members(1, 2, 3)
SMALL_INT = st.integers(0, 5)
# Most numbers are small. Otherwise, the first check would reject nearly all messages.
NUMBER = st.one_of(
    SMALL_INT,
    SMALL_INT,
    SMALL_INT,
    st.sampled_from([MAX_INDEX, MAX_INDEX + 1, (1 << 64) - 1]),
    st.integers(0, 99),
)
PEERS = st.integers(0, 4)
ENTRY = st.builds(
    raft.entry,
    term=NUMBER,
    index=NUMBER,
    type=st.integers(0, 3),
    command_version=st.just(0),
    data=st.binary(max_size=3),
)


@st.composite
def consecutive_entries(draw: st.DrawFn) -> tuple[raft.entry, ...]:
    """Draw consecutive entries, one of which may be out of place."""
    first, term = draw(SMALL_INT), draw(SMALL_INT)
    entries = [
        raft.entry(term, first + offset, raft.ENTRY_NORMAL, 0, b"")
        for offset in range(draw(SMALL_INT))
    ]
    if entries and draw(st.booleans()):
        entries[draw(st.integers(0, len(entries) - 1))] = draw(ENTRY)
    return tuple(entries)


ENTRIES = st.one_of(st.lists(ENTRY, max_size=6).map(tuple), consecutive_entries())
NODES = st.lists(PEERS, max_size=3).map(tuple)
SNAPSHOTS = st.builds(
    raft.snapshot_metadata,
    NUMBER,
    NUMBER,
    st.one_of(
        st.just(MEMBERS), st.builds(raft.conf_state, NODES, NODES, NODES, NODES, st.booleans())
    ),
)
FIELDS: dict[str, st.SearchStrategy[Any]] = {
    "to": st.just(1), "from_": PEERS, "is_pre_vote": st.booleans(), "is_granted": st.booleans(),
    "cause": st.sampled_from(raft.election_cause), "read_id": st.binary(max_size=16),
    "snapshot": SNAPSHOTS, "entries": ENTRIES,
}  # fmt: skip
MESSAGES = st.one_of(
    [
        st.builds(kind, **{name: FIELDS.get(name, NUMBER) for name in kind.__struct_fields__})
        for kind in get_args(Message)
    ]
)


def member(**options: Any) -> Raft:
    """Return a follower in a group of three."""
    return core_of(1, 2, 3, term=1, **options)


def status(core: Raft) -> object:
    state = state_of(core)
    log = state.log.last_index, state.log.committed
    return role_of(core), state.term, state.vote, state.members, log, core.match_indices()


@pytest.mark.core(False)
@given(st.lists(MESSAGES, max_size=12), st.sampled_from(["follower", "candidate", "leader"]))
def test_random_messages_are_handled(messages: list[Message], role: str) -> None:
    # Invariants are not checked: well-formed but untrue messages, such as those from two leaders in
    # one term, would break them.
    core = member(kind=Raft, entries=map(entry, range(1, 4)))
    if role == "candidate":
        core.campaign()
    elif role == "leader":
        elect(core, 2)
    for peer_message in messages:
        check_output_encodes(core)
        before = status(core)
        try:
            core.receive(peer_message)
        except MalformedMessageError:
            assert status(core) == before
            assert core.take_output() is None
        except InvariantError:
            # The sender claims to have committed entries that this node lacks, or that differ from
            # this node's. The node cannot distinguish that from a damaged disk, so it stops.
            return
        core.tick()
    core.campaign()
    check_output_encodes(core)


def check_output_encodes(core: Raft) -> None:
    """Check that everything that a core sends and stores can be encoded."""
    while (output := core.take_output()) is not None:
        for sent in output.messages:
            envelope = wrap(sent)
            assert unwrap(envelope.from_xdr(envelope.to_xdr())) == sent
        if (write := output.write) is not None:
            for record in (write.hard_state, write.snapshot, *write.entries):
                assert record is None or record.to_xdr()
            core.written(write.number)


VALID_APPEND = message(raft.append, term=2, entries=(entry(1, term=2),))
VOTE_RESPONSE = message(raft.vote_reply, term=2)


def entries(*entry_ids: tuple[int, int]) -> raft.append:
    """Return an append message of term 2, with an entry for each pair of term and index."""
    return replace(
        VALID_APPEND, entries=tuple(entry(index, term=term) for term, index in entry_ids)
    )


def snapshot(voters: tuple[int, ...], *, index: int = 9, term: int = 2, **fields: Any) -> Message:
    """Return a snapshot message of term 2. `fields` are further fields of its members."""
    point = raft.snapshot_metadata(index, term, replace(members(*voters), **fields))
    return message(raft.install_snapshot, term=2, snapshot=point)


@pytest.mark.parametrize(
    "malformed",
    [
        replace(VALID_APPEND, from_=0),
        replace(VALID_APPEND, term=0),
        replace(VALID_APPEND, from_=1),
        replace(VALID_APPEND, to=3),
        replace(VALID_APPEND, previous_term=1),
        replace(VALID_APPEND, previous_index=1, previous_term=1),
        replace(VALID_APPEND, entries=(VALID_APPEND.entries[0], VALID_APPEND.entries[0])),
        replace(VALID_APPEND, term=1),
        entries((2, 1), (2, 99), (2, 3)),
        entries((1, 1), (2, 2), (1, 3)),
        entries((0, 1), (1, 2)),
        replace(entries((1, 2)), previous_index=1, previous_term=2),
        entries((1, 1), (3, 2)),
        replace(VOTE_RESPONSE, term=MAX_INDEX + 1),
        replace(VALID_APPEND, commit=MAX_INDEX + 1),
        message(raft.append_rejected, hint_index=MAX_INDEX + 1),
        message(raft.vote_request, last_index=MAX_INDEX + 1),
        message(raft.vote_request, last_term=MAX_INDEX + 1),
        message(raft.read_reply, index=MAX_INDEX + 1),
        message(raft.heartbeat, commit=MAX_INDEX + 1),
        snapshot((1, 2), index=0),
        snapshot((1, 2), index=MAX_INDEX + 1),
        snapshot((1, 2), term=0),
        snapshot((1, 2), term=3),
        snapshot((), learners=(1, 2)),
        snapshot((0, 1)),
        snapshot((1, 1)),
        snapshot((1, 2), learners=(1,)),
        snapshot((1, 2), unused_1=(3,)),
        snapshot((1, 2), unused_2=(3,)),
        snapshot((1, 2), unused_3=True),
        snapshot(
            tuple(range(1, 61)), learners=tuple(range(61, 66))
        ),  # one member more than allowed
    ],
)
def test_malformed_message_is_rejected(malformed: Message) -> None:
    core = member()
    before = status(core)
    with pytest.raises(MalformedMessageError):
        core.receive(malformed)
    assert status(core) == before
    core.receive(VALID_APPEND)
    assert core.last_index == 1


@pytest.mark.parametrize(
    "impossible",
    [
        message(raft.append_accepted, term=2, index=2),
        message(raft.append_accepted, term=2, index=MAX_INDEX + 1),
        message(raft.heartbeat_reply, term=2, round=1),
        message(raft.heartbeat, term=2),
    ],
)
def test_leader_rejects_impossible_message(impossible: Message) -> None:
    core = member()
    elect(core, 2)
    before = status(core)
    with pytest.raises(MalformedMessageError):
        core.receive(impossible)
    assert status(core) == before


def test_huge_hint_is_harmless() -> None:
    core = member()
    elect(core, 2)
    core.receive(message(raft.append_rejected, term=2, hint_index=MAX_INDEX, hint_term=MAX_INDEX))
    core.tick()
    check_output_encodes(core)


def test_follower_with_lost_entries_is_not_flooded() -> None:
    """Leader and follower must not exchange appends and rejections in a tight loop."""
    core = member()
    elect(core, 2)
    core.receive(message(raft.append_accepted, term=2, index=1))
    core.propose([b"x"])
    settle(core)
    for attempt in range(5):
        core.receive(message(raft.append_rejected, term=2, attempt=attempt))
        assert not settle(core)


def test_distant_term_is_rejected_by_members() -> None:
    core = member()
    for term in (core.term + MAX_TERM_GAP + 1, MAX_INDEX):
        with pytest.raises(MalformedMessageError):
            core.receive(replace(VOTE_RESPONSE, term=term))
    assert core.term == 1
    core.receive(replace(VOTE_RESPONSE, term=1 + MAX_TERM_GAP))
    assert core.term == 1 + MAX_TERM_GAP
    new = core_of(1, 2, 3)
    new.receive(replace(VOTE_RESPONSE, term=MAX_INDEX))
    assert new.term == MAX_INDEX
