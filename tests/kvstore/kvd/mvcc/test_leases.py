"""When leases expire, and who may use them."""

import pytest

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc import leases
from kvstore.kvd.mvcc.command_results import CLOCK_STEP_MAX_MS, ErrorResult, PutDone
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.versioned_store import VersionedStore, WriteBatch
from tests.kvstore.changes import (
    Change,
    advance_lease_clock,
    as_command,
    expire,
    expire_due,
    grant,
    keepalive,
    put,
    put_op,
    revoke,
    txn,
)
from tests.kvstore.kvd.mvcc.state_machines import apply, content, next_entry

pytestmark = pytest.mark.core


@pytest.fixture
def state_machine() -> StateMachine:
    """Return a state machine whose lease 1 has the key "b" in two namespaces, and lasts 2 s."""
    state_machine = StateMachine()
    apply(state_machine, grant(1, ttl_ms=2000))
    for namespace in (b"", b"team"):
        command = as_command(put(b"b", lease=1), namespace=namespace)
        state_machine.apply(next_entry(state_machine), command)
    return state_machine


@pytest.mark.parametrize("is_restored", [False, True])
def test_lease_expires_exactly_one_ttl_after_renewal(
    state_machine: StateMachine, is_restored: bool
) -> None:
    for change in (advance_lease_clock(500), keepalive(1), advance_lease_clock(1999)):
        apply(state_machine, change)
    if is_restored:
        state_machine = StateMachine.restore([content(state_machine)])
    assert state_machine.expired_leases() is None
    apply(state_machine, expire(1, renewal=1))
    assert state_machine.keys == 2
    apply(state_machine, advance_lease_clock(1))
    assert state_machine.expired_leases(grace_ms=1) is None
    apply(state_machine, expire(1, renewal=0))  # proposed before the renewal
    assert state_machine.keys == 2
    apply(state_machine, expire_due(state_machine.expired_leases()))
    assert (state_machine.keys, state_machine.revision) == (0, 4)


def test_step_of_lease_clock_is_limited(state_machine: StateMachine) -> None:
    apply(state_machine, advance_lease_clock(CLOCK_STEP_MAX_MS + 1))
    assert state_machine.clock_ms == CLOCK_STEP_MAX_MS


@pytest.mark.parametrize("change", [put(b"b"), put(b"b", lease=2), txn(put_op(b"b"))])
def test_overwritten_key_outlives_former_lease(state_machine: StateMachine, change: Change) -> None:
    for step in (grant(2), change, revoke(1)):
        apply(state_machine, step)
    assert state_machine.get(b"", b"b", 0) is not None
    assert state_machine.get(b"team", b"b", 0) is None


def test_rejected_transaction_leaves_keys_with_their_lease(state_machine: StateMachine) -> None:
    result = apply(state_machine, txn(put_op(b"b"), put_op(b"new", lease=1), put_op(b"c", lease=9)))
    assert isinstance(result, ErrorResult)
    leased_keys = state_machine.lease_ttl(1, b"", keys=True, after=b"").keys
    assert [leased.key for leased in leased_keys] == [b"b"]


def test_keys_of_revoked_lease_stay_in_history(state_machine: StateMachine) -> None:
    item = state_machine.get(b"", b"b", 0)
    apply(state_machine, revoke(1))
    assert state_machine.get(b"", b"b", 3) == item


def test_leases_beyond_work_limit_remain_due(
    state_machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(leases, "WORK_MAX", 2)  # just enough for lease 1
    for change in (grant(2, ttl_ms=2000), advance_lease_clock(2000), expire(1, 2)):
        apply(state_machine, change)
    assert (state_machine.keys, state_machine.expired_leases().leases) == (0, (2,))


def test_leases_beyond_size_of_command_expire_next(
    state_machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(commands, "COMMAND_EXPIRIES_MAX", 1)
    for change in (grant(2, ttl_ms=2000), advance_lease_clock(2000)):
        apply(state_machine, change)
    batches = []
    while due := state_machine.expired_leases():
        batches.append(due.leases)
        apply(state_machine, expire_due(due))
    assert sorted(batches) == [(1,), (2,)]


def test_leases_expire_after_many_others_were_revoked(
    state_machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Revoked leases must not fill the queue, of which one call checks only a part."""
    monkeypatch.setattr(leases, "_MAX_OUTDATED", 0)
    monkeypatch.setattr(leases, "_MAX_CHECKED", 6)
    for lease in range(2, 50):
        apply(state_machine, grant(lease, ttl_ms=1000))
        apply(state_machine, revoke(lease))
    for change in (grant(50, ttl_ms=1000), advance_lease_clock(2000)):
        apply(state_machine, change)
    assert sorted(state_machine.expired_leases().leases) == [1, 50]


@pytest.mark.parametrize("limit", ["KV_ITEMS_MAX", "KV_REPLY_MAX"])
def test_keys_of_lease_come_in_pages(
    state_machine: StateMachine, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    for key in (b"c", b"a"):
        apply(state_machine, put(key, lease=1))
    monkeypatch.setattr(kv, limit, 2)
    pages = [state_machine.lease_ttl(1, b"", keys=True, after=after) for after in (b"", b"b")]
    assert [([leased.key for leased in page.keys], page.more) for page in pages] == [
        ([b"a", b"b"], True),
        ([b"c"], False),
    ]


def rule(start: bytes, stop: bytes, *namespaces: bytes) -> commands.command_rule:
    return commands.command_rule(namespaces, (commands.command_span(start, stop),))


def is_denied(state_machine: StateMachine, change: Change, *rules: commands.command_rule) -> bool:
    command = as_command(change, lease_rights=commands.command_rights(rules))
    result = state_machine.apply(next_entry(state_machine), command)
    return isinstance(result, ErrorResult) and result.code == kv.KV_DENIED


@pytest.mark.parametrize(
    "change", [revoke(1), keepalive(1), put(b"a", lease=1), txn(failure=[put_op(b"a", lease=1)])]
)
def test_lease_with_foreign_keys_is_denied(state_machine: StateMachine, change: Change) -> None:
    assert is_denied(state_machine, change, rule(b"a", b"b"))
    assert not is_denied(state_machine, change, rule(b"a", b"c"))


@pytest.mark.parametrize("foreign", [2, 3, 4])
def test_each_lease_of_a_transaction_is_checked(foreign: int) -> None:
    state_machine, lease_ids = StateMachine(), (2, 3, 4)
    for lease in lease_ids:
        apply(state_machine, grant(lease))
    apply(state_machine, put(b"b", lease=foreign))
    change = txn(*(put_op(b"a%d" % lease, lease=lease) for lease in lease_ids))
    assert is_denied(state_machine, change, rule(b"a", b"b"))
    assert not is_denied(state_machine, change, rule(b"a", b"c"))


def test_inherited_lease_with_foreign_keys_is_denied(
    state_machine: StateMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A new kind of command may attach a key to a lease that it does not name."""

    def copy_key(_store: VersionedStore, _change: Change, batch: WriteBatch) -> PutDone:
        source = batch.space.newest(b"b")
        assert source is not None
        batch.put(put_op(b"a", source.value, lease=source.lease))
        return PutDone(batch.revision, None)

    monkeypatch.setattr(VersionedStore, "_write", copy_key)
    assert is_denied(state_machine, txn(), rule(b"a", b"c", b""))  # lacks the namespace "team"
    assert state_machine.get(b"", b"a", 0) is None
    assert state_machine.store.leases.count(1) == 2
    assert not is_denied(state_machine, txn(), rule(b"a", b"c"))
    assert state_machine.store.leases.count(1) == 3


@pytest.mark.parametrize("change", [put(b"b", flags=kv.KV_KEEP_LEASE), put(b"b")])
def test_keeping_or_leaving_a_lease_needs_no_rights(
    state_machine: StateMachine, change: Change
) -> None:
    assert not is_denied(state_machine, change)


@pytest.mark.parametrize(
    ("rules", "denied"),
    [
        ([], True),
        ([rule(b"b", b"")], False),
        ([rule(b"b\0", b"")], True),
        ([rule(b"", b"", b"team")], True),
        ([rule(b"", b"", b"team"), rule(b"b", b"c", b"")], False),
        ([rule(b"", b""), rule(b"x", b"y")], False),
    ],
)
def test_rights_must_cover_all_keys_of_lease(
    state_machine: StateMachine, rules: list[commands.command_rule], denied: bool
) -> None:
    assert is_denied(state_machine, keepalive(1), *rules) == denied
