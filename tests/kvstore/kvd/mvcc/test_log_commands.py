"""The keys that a command touches, and the limit on how many it may read."""

import hypothesis.strategies as st
import pytest
from hypothesis import given

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import DeleteDone, ErrorResult, RequestError, TxnDone
from kvstore.kvd.mvcc.keyspace import newest_of
from kvstore.kvd.mvcc.log_commands import (
    UnknownCommandError,
    check_change,
    decode,
    takes_space,
    touched_keys,
)
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from kvstore.lock_keys import lock_key
from rpcgen_py.errors import XdrError
from tests.kvstore.changes import (
    EVERYTHING,
    Change,
    advance_lease_clock,
    alarm,
    as_command,
    compact,
    compare,
    delete,
    delete_op,
    expire,
    feature_level,
    grant,
    interval,
    keepalive,
    prefix,
    put,
    put_op,
    range_op,
    revoke,
    single,
    txn,
)
from tests.kvstore.kvd.mvcc.state_machines import LEASES, SPACES, key_changes, next_entry

pytestmark = pytest.mark.core

Content = dict[tuple[bytes, bytes], kv.kv_item]

SMALL_IDS = st.integers(1, 2)

other_changes = st.one_of(
    st.integers(0, 20).map(compact),
    SMALL_IDS.map(lambda lease: grant(lease, 1000)),
    SMALL_IDS.map(revoke),
    SMALL_IDS.map(keepalive),
    st.lists(SMALL_IDS, max_size=2).map(lambda leases: expire(*leases)),
    st.just(advance_lease_clock(1000)),
    st.just(feature_level(1)),
    st.builds(alarm, SMALL_IDS, st.just(kv.KV_ALARM_NO_SPACE), raised=st.booleans()),
)

command_lists = st.lists(
    st.builds(
        as_command,
        st.one_of(key_changes(LEASES), key_changes(LEASES), other_changes),
        namespace=SPACES,
    ),
    max_size=30,
)


def content(state_machine: StateMachine) -> Content:
    return {
        (name, item.key): item
        for name, space in state_machine.store.spaces.items()
        for item in map(newest_of, space.scan((b"", None), state_machine.revision))
    }


def changed(before: Content, after: Content) -> set[tuple[bytes, bytes]]:
    return {key for key in before | after if before.get(key) != after.get(key)}


@given(command_lists)
def test_command_round_trip(command_list: list[commands.command]) -> None:
    for command in command_list:
        entry = raft.entry(
            index=1,
            term=1,
            type=raft.ENTRY_NORMAL,
            command_version=commands.COMMAND_VERSION,
            data=command.to_xdr(),
        )
        assert decode(entry) == command


@given(command_lists)
def test_changes_affect_only_touched_keys(command_list: list[commands.command]) -> None:
    state_machine = StateMachine()
    for command in command_list:
        before = content(state_machine)
        keys = touched_keys(command.change)
        state_machine.apply(next_entry(state_machine), command)
        if keys is not None:
            touched = {(command.origin.name_space, key) for key in keys}
            assert changed(before, content(state_machine)) <= touched


@given(command_lists, st.integers(0, 30), st.integers(0, 40), st.integers(0, 50))
def test_changed_since_is_complete_or_none(
    command_list: list[commands.command], split: int, max_count: int, steps: int
) -> None:
    state_machine = StateMachine()
    for command in command_list[:split]:
        state_machine.apply(next_entry(state_machine), command)
    before, revision = content(state_machine), state_machine.revision
    for command in command_list[split:]:
        state_machine.apply(next_entry(state_machine), command)
        state_machine.collect(steps)
    changes = state_machine.changed_since(revision, max_count)
    if changes is not None:
        assert changed(before, content(state_machine)) <= set(changes)
    elif state_machine.compacted_revision <= revision + 1:
        # There are too many changes, or too many namespaces to search.
        all_changes = state_machine.changed_since(revision, max_count=1 << 20) or ()
        assert max_count < max(len(all_changes), len(state_machine.store.spaces))


@pytest.mark.parametrize("leases", [(), (1,), (3, 1)])
def test_touched_keys_of_expiry_are_unknown(leases: tuple[int, ...]) -> None:
    """Check that an expiry reports unknown keys, since only the state maps leases to keys."""
    state_machine = StateMachine()
    for change in (grant(1, 1000), put(b"k", b"v", lease=1), advance_lease_clock(1000)):
        state_machine.apply(next_entry(state_machine), as_command(change))
    expiry = expire(*leases)
    assert touched_keys(expiry) is None
    state_machine.apply(next_entry(state_machine), as_command(expiry))
    assert (state_machine.get(b"", b"k", revision=0) is None) == bool(leases)


# Half of the keys that one change may read.
HALF_LIMIT_RANGE = interval(b"", b"%08d" % (kv.KV_CHANGE_KEYS_MAX // 2))


def exists(keys: kv.kv_key_range) -> kv.kv_compare:
    return compare(keys, kv.KV_TARGET_CREATE_REVISION, relation=kv.KV_GREATER)


def count_range(keys: kv.kv_key_range) -> kv.kv_range_op:
    return range_op(keys, want=kv.KV_WANT_COUNT)


@pytest.fixture(scope="module")
def large_store() -> VersionedStore:
    """Return a store with more keys than a single change may read."""
    store = VersionedStore()
    for number in range(kv.KV_CHANGE_KEYS_MAX + 2000):
        store.apply(as_command(put(b"%08d" % number)))
    return store


@pytest.mark.parametrize(
    "change",
    [
        delete(EVERYTHING),
        txn(compares=[exists(EVERYTHING)]),
        txn(compares=[exists(HALF_LIMIT_RANGE)] * 3),
        txn(count_range(EVERYTHING)),
        txn(*[count_range(HALF_LIMIT_RANGE)] * 3),
    ],
)
def test_change_above_the_key_limit_is_rejected(
    large_store: VersionedStore, change: commands.command_change
) -> None:
    before = (large_store.revision, large_store.keys)
    result = large_store.apply(as_command(change))
    assert isinstance(result, ErrorResult)
    assert result.code == kv.KV_TOO_LARGE
    assert (large_store.revision, large_store.keys) == before


def test_change_at_the_key_limit_succeeds(large_store: VersionedStore) -> None:
    result = large_store.apply(
        as_command(txn(count_range(HALF_LIMIT_RANGE), compares=[exists(HALF_LIMIT_RANGE)]))
    )
    assert isinstance(result, TxnDone)
    assert result.succeeded
    deleted = large_store.apply(as_command(delete(HALF_LIMIT_RANGE)))
    assert isinstance(deleted, DeleteDone)
    assert deleted.deleted.count == kv.KV_CHANGE_KEYS_MAX // 2


def store_with_deleted_keys(keys: int, first_deleted: int = 0) -> VersionedStore:
    """Put `keys` keys, delete those numbered `first_deleted` and up, and return the store."""
    store = VersionedStore()
    for number in range(keys):
        store.apply(as_command(put(b"%08d" % number)))
    for number in range(first_deleted, keys):
        store.apply(as_command(delete(single(b"%08d" % number))))
    return store


@pytest.mark.parametrize("want", [kv.KV_WANT_ITEMS, kv.KV_WANT_COUNT])
def test_step_counts_keys_outside_the_result(want: int) -> None:
    """Check that a step is limited by the keys it reads, not only by those it returns."""
    store = store_with_deleted_keys(1500)
    read = store.range(b"", range_op(EVERYTHING, want=want, revision=2, max_mod_revision=2))
    steps = 0
    while not read.step(100):
        steps += 1
        assert read.keys_read == 100 * steps
    assert steps in {14, 15}  # of 1500 keys; the last step returns True
    result = read.result()
    # At revision 2, there was only the first key.
    assert (len(result.items), result.count) in {(1, 0), (0, 1)}


SCANNED_COUNT = range_op(EVERYTHING, want=kv.KV_WANT_COUNT, min_mod_revision=1)
"""A count with a filter, so that it has to read every key."""


@pytest.mark.parametrize(("revision", "count"), [(0, 1490), (1506, 1495), (1401, 1400)])
def test_count_reads_only_later_changes(revision: int, count: int) -> None:
    store = store_with_deleted_keys(1500, first_deleted=1490)
    read = store.range(b"", range_op(EVERYTHING, want=kv.KV_WANT_COUNT, revision=revision))
    assert read.step(1)
    assert (read.result().count, read.keys_read) == (count, revision and 1511 - revision)


def test_deleted_keys_do_not_count_for_the_newest_state() -> None:
    store = store_with_deleted_keys(kv.KV_CHANGE_KEYS_MAX + 1, first_deleted=3)
    for op in (
        range_op(EVERYTHING),
        SCANNED_COUNT,
        range_op(EVERYTHING, limit=1, sort=kv.KV_SORT_CREATE_REVISION),
    ):
        read = store.range(b"", op)
        assert read.step(10)
        assert read.keys_read == 3
    change = txn(count_range(EVERYTHING), compares=[exists(EVERYTHING)])
    assert isinstance(store.apply(as_command(change)), TxnDone)
    for count in (3, 0):
        result = store.apply(as_command(delete(EVERYTHING)))
        assert isinstance(result, DeleteDone)
        assert result.deleted.count == count


def test_long_read_visits_only_recently_deleted_keys() -> None:
    store = store_with_deleted_keys(5000, first_deleted=100)
    read = store.range(b"", SCANNED_COUNT)
    assert not read.step(10)
    for number in range(90, 100):
        store.apply(as_command(delete(single(b"%08d" % number))))
    assert read.step(1000)
    assert read.keys_read == read.result().count == 100


@pytest.mark.parametrize(
    ("change", "error"),
    [
        (put(b""), "the key is empty"),
        (put(b"k", flags=1 << 20), "unknown put flags"),
        (put(b"k", b"v", flags=kv.KV_KEEP_VALUE), "needs an empty value"),
        (put(b"k", lease=5, flags=kv.KV_KEEP_LEASE), "needs lease 0"),
        (put(lock_key(b"k", 5), lease=6), "reserved for locks"),
        (delete(single(lock_key(b"k", 5))), "reserved for locks"),
        (delete(single(b"")), "the key is empty"),
        (delete(flags=1 << 20), "unknown delete flags"),
        (delete(kv.kv_key_range(kv.KV_PREFIX, b"a", b"b")), "has an end only if"),
        (txn(failure=[put_op(b"k"), put_op(b"k")]), "the same key twice"),
        (txn(put_op(b"k"), delete_op(prefix(b"k"))), "also deletes"),
        (txn(range_op(single(b""))), "the key is empty"),
        (txn(compares=[compare(EVERYTHING, target=99)]), "unknown target"),
        (txn(compares=[compare(EVERYTHING, kv.KV_TARGET_VALUE, relation=99)]), "unknown relation"),
        (grant(0), "must be above 0"),
        (grant(1, ttl_ms=0), "must be above 0"),
        (grant(1, ttl_ms=1 << 63), "too long"),
    ],
)
def test_invalid_change_is_rejected(change: Change, error: str) -> None:
    with pytest.raises(RequestError, match=error):
        check_change(change)


def test_touched_keys_include_both_branches() -> None:
    change = txn(put_op(b"a"), range_op(), failure=[delete_op(single(b"b"))])
    assert touched_keys(change) == [b"a", b"b"]
    for change in (revoke(1), txn(failure=[delete_op(prefix(b"b"))])):
        assert touched_keys(change) is None


def test_unknown_operation_changes_nothing() -> None:
    operations = kv.kv_operation_KV_OPERATION_PUT(put_op(b"k")), kv.kv_operation_default(kind=99)
    change = commands.command_change_COMMAND_TXN(kv.kv_txn_op((), operations, ()))
    assert touched_keys(change) is None
    store = VersionedStore()
    assert store.apply(as_command(change)).code == kv.KV_INVALID
    assert store.get(b"", b"k", 0) is None


def test_store_rejects_command_without_keys() -> None:
    with pytest.raises(TypeError, match="names no keys"):
        VersionedStore().apply(as_command(grant(1)))


def test_changed_since_gives_up_after_max_count() -> None:
    store = VersionedStore()
    store.apply(as_command(txn(put_op(b"a"), put_op(b"b"))))
    assert store.changed_since(0, max_count=2) == [(b"", b"a"), (b"", b"b")]
    assert store.changed_since(0, max_count=1) is None


def test_only_puts_and_grants_take_space() -> None:
    assert all(map(takes_space, (put(b"k"), txn(failure=[put_op(b"k")]), grant(1))))
    assert not any(map(takes_space, (delete(), txn(delete_op()), revoke(1), compact(1))))


def test_unknown_command_version_is_rejected() -> None:
    data = as_command(put(b"k")).to_xdr()
    with pytest.raises(UnknownCommandError):
        decode(raft.entry(1, 1, raft.ENTRY_NORMAL, commands.COMMAND_VERSION + 1, data))


def test_command_with_trailing_bytes_is_rejected() -> None:
    data = as_command(put(b"k")).to_xdr() + bytes(4)
    with pytest.raises(XdrError):
        decode(raft.entry(1, 1, raft.ENTRY_NORMAL, commands.COMMAND_VERSION, data))
