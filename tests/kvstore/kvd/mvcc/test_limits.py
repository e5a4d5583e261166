"""The limits of the state machine, and the errors for exceeding them."""

import pytest

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd.mvcc import leases, sessions
from kvstore.kvd.mvcc.command_results import (
    LEASE_KEYS_MAX,
    LEASE_TTL_MAX_MS,
    TTL_MIN_MS,
    CommandResult,
    ErrorResult,
    LeaseGranted,
    PutDone,
    rejection_result,
)
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX, UnknownCommandError
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore.changes import (
    advance_lease_clock,
    alarm,
    delete,
    expire_due,
    feature_level,
    grant,
    put,
    put_op,
    single,
    txn,
)
from tests.kvstore.kvd.mvcc.state_machines import apply, content, next_entry
from tests.kvstore.kvd.records import entry

pytestmark = pytest.mark.core


def code(result: CommandResult) -> int:
    assert isinstance(result, ErrorResult), result
    return result.code


def test_number_of_leases_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "LEASES_MAX", 2)
    state_machine = StateMachine()
    assert apply(state_machine, grant(1, ttl_ms=5000)) == LeaseGranted(1, 5000)
    assert code(apply(state_machine, grant(1))) == kv.KV_LEASE_EXISTS
    assert code(apply(state_machine, grant(0))) == kv.KV_INVALID
    assert code(apply(state_machine, grant(2, LEASE_TTL_MAX_MS + 1))) == kv.KV_INVALID
    assert apply(state_machine, grant(2, ttl_ms=0)) == LeaseGranted(2, TTL_MIN_MS)
    assert code(apply(state_machine, grant(3))) == kv.KV_TOO_LARGE


def test_keys_of_a_lease_are_limited() -> None:
    state_machine = StateMachine()
    apply(state_machine, grant(1))
    for number in range(LEASE_KEYS_MAX):
        apply(state_machine, put(b"%d" % number, lease=1))
    assert code(apply(state_machine, put(b"one more", lease=1))) == kv.KV_TOO_LARGE
    assert isinstance(apply(state_machine, put(b"0", b"again", lease=1)), PutDone)
    lease = state_machine.lease_ttl(1, b"", keys=True, after=b"")
    assert (len(lease.keys), lease.more) == (LEASE_KEYS_MAX, False)
    assert isinstance(apply(state_machine, put(b"0")), PutDone)  # removes the key from the lease
    assert isinstance(apply(state_machine, put(b"one more", lease=1)), PutDone)


def test_key_lease_ends_with_its_last_key() -> None:
    state_machine = StateMachine()
    first = LEASE_OF_KEYS  # leases with this id or higher end with their last key

    def exists(lease: int) -> bool:
        return lease in {info.lease for info in state_machine.lease_list(after=0).leases}

    for lease in (1, first, first + 1):
        apply(state_machine, grant(lease))
    apply(state_machine, put(b"a", lease=1))
    apply(state_machine, put(b"a", lease=first))
    apply(state_machine, put(b"b", lease=first))
    assert exists(1), "an ordinary lease ended with its last key"
    assert exists(first + 1), "a lease ended before it had a key"
    apply(state_machine, put(b"a", lease=first + 1))
    assert exists(first)
    invalid_txn = txn(put_op(b"b"), put_op(b"c", lease=first + 1), put_op(b"d", lease=9))
    assert code(apply(state_machine, invalid_txn)) == kv.KV_LEASE_UNKNOWN
    assert exists(first)
    apply(state_machine, delete(single(b"b")))
    assert not exists(first)
    apply(state_machine, put(b"a"))
    assert not exists(first + 1)


def test_excess_expired_leases_remain_due(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that leases beyond one command's work limit are expired by the next command."""
    monkeypatch.setattr(leases, "WORK_MAX", 3)  # enough for one lease with two keys
    state_machine = StateMachine()
    for lease in range(1, 4):
        apply(state_machine, grant(lease, 1000))
        for number in range(2):
            apply(state_machine, put(b"%d %d" % (lease, number), lease=lease))
    apply(state_machine, advance_lease_clock(1000))
    remaining_keys = []
    while (due := state_machine.expired_leases()) is not None:
        apply(state_machine, expire_due(due))
        remaining_keys.append(state_machine.keys)
    assert remaining_keys == [4, 2, 0]
    assert not state_machine.needs_time


def test_expiry_commands_are_limited_in_size(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leases, "_PROPOSED_WORK_MAX", 1000)
    state_machine = StateMachine()
    for lease in range(1, 1001):
        apply(state_machine, grant(lease, 1000))
    for number in range(1000):
        apply(state_machine, put(b"%d" % number, lease=500))
    apply(state_machine, advance_lease_clock(1000))
    expired_counts = []
    while (due := state_machine.expired_leases()) is not None:
        expired_counts.append(len(due.leases))
        apply(state_machine, expire_due(due))
    # The keys of lease 500 alone exceed the limit, so it gets a command of its own.
    assert expired_counts == [499, 1, 500]


@pytest.mark.parametrize(
    ("limit", "value"), [("SESSION_RESULTS_MAX", 3), ("SESSION_RESULT_BYTES_MAX", 3000)]
)
def test_results_of_a_session_are_limited(
    limit: str, value: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, limit, value)
    state_machine = StateMachine()
    apply(state_machine, put(b"k", bytes(1000)))
    large_put = put(b"k", bytes(1000), flags=kv.KV_PREVIOUS)
    for sequence in range(1, 4):
        assert isinstance(apply(state_machine, large_put, session=1, sequence=sequence), PutDone)
    before = state_machine.revision
    error = apply(state_machine, large_put, session=1, sequence=4)
    assert isinstance(error, ErrorResult)
    assert (error.code, error.reason) == (kv.KV_BUSY, kv.KV_REASON_SESSION_FULL)
    # A retried change returns its stored result.
    assert isinstance(apply(state_machine, large_put, session=1, sequence=3), PutDone)
    assert state_machine.revision == before
    state_machine = StateMachine.restore([content(state_machine)])
    assert code(apply(state_machine, large_put, session=1, sequence=4)) == kv.KV_BUSY
    result = apply(state_machine, large_put, session=1, sequence=4, lowest_unanswered=3)
    assert isinstance(result, PutDone)
    assert state_machine.revision == before + 1


@pytest.mark.parametrize(
    ("limit", "value"), [("SESSION_RESULTS_MAX", 3), ("SESSION_RESULT_BYTES_MAX", 2000)]
)
def test_full_session_accepts_its_oldest_change(
    limit: str, value: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Let later changes overtake the first one. If it were rejected, none could ever continue."""
    monkeypatch.setattr(sessions, limit, value)
    state_machine = StateMachine()
    apply(state_machine, put(b"k", bytes(1000)))
    large_put = put(b"k", bytes(1000), flags=kv.KV_PREVIOUS)
    results = [apply(state_machine, large_put, session=1, sequence=n) for n in (2, 3, 4, 1)]
    assert [isinstance(result, PutDone) for result in results] == [True, True, False, True]


def test_results_of_all_sessions_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that the oldest sessions are evicted when the stored results grow too large."""
    monkeypatch.setattr(sessions, "RESULT_BYTES_MAX", 3000)
    state_machine = StateMachine()
    apply(state_machine, put(b"k", bytes(1000)))
    large_put = put(b"k", bytes(1000), flags=kv.KV_PREVIOUS)
    for session in range(1, 5):
        session_opened = state_machine.applied_index
        result = apply(
            state_machine, large_put, session=session, sequence=1, session_opened=session_opened
        )
        assert isinstance(result, PutDone)
    assert code(apply(state_machine, large_put, session=1, sequence=2)) == kv.KV_SESSION_UNKNOWN
    assert isinstance(apply(state_machine, large_put, session=4, sequence=2), PutDone)


def test_number_of_alarms_is_limited() -> None:
    state_machine = StateMachine()
    for node_id in range(kv.KV_ALARMS_MAX):
        apply(state_machine, alarm(node_id))
    assert code(apply(state_machine, alarm(kv.KV_ALARMS_MAX))) == kv.KV_TOO_LARGE
    assert len(state_machine.alarms) == kv.KV_ALARMS_MAX


def test_unknown_feature_level_raises() -> None:
    state_machine = StateMachine()
    with pytest.raises(UnknownCommandError):
        apply(state_machine, feature_level(FEATURE_LEVEL_MAX + 1))
    assert state_machine.applied_index == 0


@pytest.mark.parametrize("index", [0, 2])
def test_entries_are_applied_in_order(index: int) -> None:
    state_machine = StateMachine()
    with pytest.raises(ValueError, match="cannot follow"):
        state_machine.apply(entry(index), None)
    assert state_machine.apply(next_entry(state_machine), None) is None
    assert state_machine.applied_index == 1


def test_size_of_stored_error_does_not_depend_on_its_wording() -> None:
    """Otherwise nodes of two releases could disagree on whether a session is full."""
    errors = (rejection_result(kv.KV_NOT_FOUND, message) for message in ("no", "no such key"))
    assert len(set(map(sessions._size_of, errors))) == 1  # noqa: SLF001
