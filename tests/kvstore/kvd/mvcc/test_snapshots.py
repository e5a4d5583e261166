"""Snapshots: their content, the members in them, and errors for malformed ones."""

import struct
from itertools import islice, pairwise

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.kvd._generated import raft, snapshot
from kvstore.kvd.mvcc import keyspace, snapshot_reader, snapshot_writer
from kvstore.kvd.mvcc.command_results import MaintenanceDone, items_in, to_record
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX
from kvstore.kvd.mvcc.snapshot_reader import MalformedSnapshotError
from kvstore.kvd.mvcc.snapshot_writer import PIECE_MAX
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore.changes import (
    alarm,
    compact,
    delete,
    put,
    single,
)
from tests.kvstore.kvd.mvcc.state_machines import apply, content, full_state_machine, next_entry
from tests.kvstore.kvd.records import entry, member_change, members

pytestmark = pytest.mark.core


CONTENT = content(full_state_machine())


def records() -> list[snapshot.snapshot_record]:
    parsed, offset = [], 0
    while offset < len(CONTENT):
        (length,) = struct.unpack_from(">I", CONTENT, offset)
        record, _ = snapshot.unpack_snapshot_record(
            CONTENT[offset + 4 : offset + 4 + length], 0, length
        )
        parsed.append(record)
        offset += 4 + length
    return parsed


def encode_records(ordered_records: list[snapshot.snapshot_record]) -> bytes:
    packed = [snapshot.pack_snapshot_record(record) for record in ordered_records]
    return b"".join(struct.pack(">I", len(data)) + data for data in packed)


def test_deleted_key_may_be_collected_between_two_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_writer, "KEYS_PER_STEP", 1)
    monkeypatch.setattr(keyspace, "MAX_RECENT_CHANGES", 0)  # so that scans include old deletions
    for steps in range(10):
        state_machine = StateMachine()
        for change in (put(b"a"), put(b"b"), delete(single(b"a")), put(b"c"), compact(5)):
            apply(state_machine, change)
        expected, pinned = content(state_machine), state_machine.pin()
        pieces = pinned.pieces()
        start = b"".join(islice(pieces, steps))
        while state_machine.collect(100):
            pass
        assert start + b"".join(pieces) == expected


def test_size_of_pieces_is_limited() -> None:
    state_machine = full_state_machine()
    apply(state_machine, put(b"large", bytes(kv.KV_VALUE_MAX)))
    pinned = state_machine.pin()
    pieces = list(pinned.pieces())
    assert max(map(len, pieces)) <= PIECE_MAX
    assert content(StateMachine.restore(pieces)) == b"".join(pieces)


@given(st.integers(0, len(CONTENT) - 1), st.integers(1, 255))
def test_corrupt_byte_raises_only_the_documented_error(position: int, change: int) -> None:
    """Corrupt one byte. Only `MalformedSnapshotError` may be raised."""
    damaged = bytearray(CONTENT)
    damaged[position] ^= change
    try:
        StateMachine.restore([bytes(damaged)])
    except MalformedSnapshotError:
        return


def test_incomplete_snapshot_is_rejected() -> None:
    original = records()
    for i in range(len(original)):
        with pytest.raises(MalformedSnapshotError):
            StateMachine.restore([encode_records(original[:i] + original[i + 1 :])])
    for data in (CONTENT[:-1], CONTENT + b"\0"):
        with pytest.raises(MalformedSnapshotError):
            StateMachine.restore([data])


def test_restored_state_is_complete() -> None:
    original = full_state_machine()
    restored = StateMachine.restore(bytes([byte]) for byte in CONTENT)
    assert (restored.head(), restored.data_bytes) == (original.head(), original.data_bytes)
    assert restored.lease_ttl(5, b"", keys=True, after=b"").keys == (kv.kv_lease_key(b"leased"),)
    assert content(restored) == CONTENT


def test_snapshot_without_members_has_no_placeholder() -> None:
    assert StateMachine().head().members == ()


def test_records_out_of_order_are_rejected() -> None:
    original = records()
    assert encode_records(original) == CONTENT
    for first, second in pairwise(range(len(original))):
        swapped = list(original)
        swapped[first], swapped[second] = original[second], original[first]
        with pytest.raises(MalformedSnapshotError):
            StateMachine.restore([encode_records(swapped)])


@pytest.mark.parametrize(
    "changed",
    [
        {"format_version": 2},  # this release supports only version 1
        {"feature_level": FEATURE_LEVEL_MAX + 1},
        {"compacted_revision": 99},  # above the newest revision
        {"compacted_revision": 1},  # older than some items in SNAPSHOT_BASE
        {"revision": 4},  # older than some changes
        {"clock_ms": 0},  # earlier than a lease grant
        {"members": ()},  # does not match the configuration
    ],
)
def test_inconsistent_head_is_rejected(changed: dict[str, object]) -> None:
    head, *rest = records()
    assert isinstance(head, snapshot.snapshot_record_SNAPSHOT_HEAD)
    other = snapshot.snapshot_record_SNAPSHOT_HEAD(
        head=msgspec.structs.replace(head.head, **changed)
    )
    with pytest.raises(MalformedSnapshotError):
        StateMachine.restore([encode_records([other, *rest])])


@pytest.mark.parametrize(
    ("name", "changed", "error"),
    [
        ("session", {"session": 0}, "session 0 is a duplicate"),
        ("session", {"opened": 18}, "opened in the future"),
        ("session", {"lowest_unanswered": 2}, "change 1 is misplaced"),
        ("base", {"key_versions": (0,)}, "did not exist below"),
        ("base", {"key_sizes": (0,), "keys": b""}, "not in order"),
        ("base", {"key_sizes": ()}, "a record without items"),
        ("base", {"leases": ()}, "different lengths"),
        ("base", {"keys": b"long"}, "do not match their sizes"),
        ("base", {"values": b""}, "do not match their sizes"),
        ("base", {"name_space": b"z"}, "namespaces are not in order"),
        ("changes", {"key_sizes": (0,) * 7, "keys": b""}, "a change has no key"),
        ("changes", {"mod_revisions": (3, 5, 4, 6, 6, 7, 8)}, "out of place"),
        ("changes", {"key_versions": (0, 1, 2, 2, 0, 0, 1)}, "a deleted key did not exist"),
        ("changes", {"leases": (9, 0, 0, 0, 0, 0, 0)}, "lease 9, which does not exist"),
    ],
)
def test_inconsistent_record_is_rejected(name: str, changed: dict[str, object], error: str) -> None:
    damaged = [
        type(record)(msgspec.structs.replace(getattr(record, name), **changed))
        if hasattr(record, name)
        else record
        for record in records()
    ]
    with pytest.raises(MalformedSnapshotError, match=error):
        StateMachine.restore([encode_records(damaged)])


@pytest.mark.parametrize("kind", [snapshot.SNAPSHOT_LEASES, snapshot.SNAPSHOT_SESSION])
def test_duplicate_record_is_rejected(kind: int) -> None:
    damaged = [record for record in records() for _ in range(2 if record.kind == kind else 1)]
    with pytest.raises(MalformedSnapshotError, match=r"lease 5 is out of order|7 is a duplicate"):
        StateMachine.restore([encode_records(damaged)])


@pytest.mark.parametrize("limit", ["LEASES_MAX", "SESSIONS_MAX", "SESSION_RESULTS_MAX"])
def test_snapshot_beyond_limit_is_rejected(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshot_reader, limit, 0)
    with pytest.raises(MalformedSnapshotError, match="too many"):
        StateMachine.restore([CONTENT])


def test_snapshot_without_head_is_rejected() -> None:
    for headless in (records()[1:], [snapshot.snapshot_record_SNAPSHOT_END(records=0)]):
        with pytest.raises(MalformedSnapshotError, match="the head is missing"):
            StateMachine.restore([encode_records(headless)])


def test_result_of_internal_command_is_never_stored() -> None:
    with pytest.raises(TypeError, match="internal commands"):
        to_record(MaintenanceDone())


def test_stored_result_of_unknown_operation_has_no_items() -> None:
    assert items_in(kv.kv_operation_result_default(kind=99)) == ()


def test_snapshot_keeps_start_of_each_term() -> None:
    state_machine = StateMachine()
    for index, term in enumerate((1, 1, 3), 1):
        state_machine.apply(entry(index, term=term), None)
    terms = StateMachine.restore([content(state_machine)]).history.terms
    assert [(start.term, start.index) for start in terms] == [(1, 1), (3, 3)]


@pytest.mark.parametrize("wrong_entry", [entry(3, term=2), entry(2, term=1)], ids=["index", "term"])
def test_entry_that_does_not_follow_is_rejected(wrong_entry: raft.entry) -> None:
    state_machine, change = StateMachine(), member_change(raft.CONF_CHANGE_ADD_NODE, 1)
    state_machine.apply(entry(1, term=2), None)
    with pytest.raises(ValueError, match="cannot follow"):
        state_machine.apply(wrong_entry, None)
    with pytest.raises(ValueError, match="cannot follow"):
        state_machine.apply_members(wrong_entry, members(1), change)


ZERO_DIRECTORY_ID = bytes(raft.DIRECTORY_ID_SIZE)


def info(node: int, address: str = "", directory_id: bytes = ZERO_DIRECTORY_ID) -> raft.member_info:
    return raft.member_info(node=node, address=address, directory_id=directory_id)


def test_members_follow_membership_changes() -> None:
    state_machine = StateMachine()

    def step(change: raft.conf_change, conf_state: raft.conf_state) -> dict[int, raft.member_info]:
        state_machine.apply_members(
            next_entry(state_machine, raft.ENTRY_CONF_CHANGE), conf_state, change
        )
        return dict(state_machine.members)

    founding = raft.conf_change(type=raft.CONF_CHANGE_ADD_NODE, node=1, context=b"")
    assert step(founding, members(1)) == {1: info(1)}

    added_info = info(2, "b:1")
    added = member_change(raft.CONF_CHANGE_ADD_LEARNER_NODE, 2, added_info.to_xdr())
    assert step(added, members(1, learners=(2,))) == {1: info(1), 2: added_info}

    updated_info = info(2, "b:2", bytes(range(16)))
    updated = member_change(raft.CONF_CHANGE_UPDATE_NODE, 2, updated_info.to_xdr())
    assert step(updated, members(1, learners=(2,))) == {1: info(1), 2: updated_info}

    promoted = member_change(raft.CONF_CHANGE_ADD_NODE, 2)
    assert step(promoted, members(1, 2))[2] == updated_info

    # Member info is ignored if it describes a different node than the change does.
    mismatched = member_change(raft.CONF_CHANGE_UPDATE_NODE, 1, info(2, "evil").to_xdr())
    assert step(mismatched, members(1, 2))[2] == updated_info
    assert (
        step(member_change(raft.CONF_CHANGE_UPDATE_NODE, 2, b"?"), members(1, 2))[2] == updated_info
    )

    apply(state_machine, alarm(2))
    assert [raised.node_id for raised in state_machine.alarms] == [2]
    restored = StateMachine.restore([content(state_machine)])
    assert dict(restored.members) == dict(state_machine.members)
    assert restored.conf_state == state_machine.conf_state

    # A change that the core has rejected adds no member. Removing a node clears its alarms.
    replaced = member_change(raft.CONF_CHANGE_ADD_NODE, 3, info(3).to_xdr())
    assert step(replaced, members(1, 2)).keys() == {1, 2}
    assert step(member_change(raft.CONF_CHANGE_REMOVE_NODE, 2), members(1)) == {1: info(1)}
    assert state_machine.alarms == ()

    # The removed node's id is remembered, even after restoring a snapshot.
    restored = StateMachine.restore([content(state_machine)])
    for machine in (state_machine, restored):
        assert dict(machine.members) == {1: info(1)}
        assert machine.highest_member == 2
    assert content(restored) == content(state_machine)
    with pytest.raises(TypeError):
        state_machine.members[1] = updated_info
