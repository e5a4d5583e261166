"""The store, compared with a reference implementation on random histories, and compaction."""

import random
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc import garbage_collector, keyspace
from kvstore.kvd.mvcc.command_results import ErrorResult, RequestError, TxnDone
from kvstore.kvd.mvcc.events import events
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from kvstore.lock_keys import lock_key
from tests.kvstore.changes import (
    EVERYTHING,
    as_command,
    compact,
    compare,
    delete,
    delete_op,
    grant,
    interval,
    prefix,
    put,
    put_all,
    put_op,
    range_op,
    single,
    txn,
)
from tests.kvstore.kvd import records
from tests.kvstore.kvd.mvcc.reference_store import ReferenceStore, outcome_of
from tests.kvstore.kvd.mvcc.state_machines import (
    SPACES,
    all_commands,
    apply,
    content,
    ranges,
    valid_commands,
)

pytestmark = pytest.mark.core

HISTORIES = st.lists(valid_commands, max_size=12)


def crowded(space: bytes) -> list[commands.command]:
    """Return a history that leaves more keys than fit on a page, and changes some twice."""
    keys = [b"a%d" % number for number in range(8)] + [b"b%d" % number for number in range(8)]
    changes = [put(key, b"1") for key in keys + keys[::3]] + [delete(single(b"a1"))]
    return [as_command(change, namespace=space) for change in changes]


def build(history: list[commands.command]) -> tuple[VersionedStore, ReferenceStore]:
    store, reference = VersionedStore(), ReferenceStore()
    for command in history:
        assert outcome_of(store.apply(command)) == reference.apply(command)
        assert store.revision == reference.revision
    return store, reference


@pytest.mark.core(False)
@pytest.mark.parametrize(("max_recent_changes", "max_bytes"), [(0, 1000), (2, 4), (1000, 1000)])
@given(HISTORIES, st.lists(valid_commands, max_size=3), SPACES, ranges, st.data())
def test_pages_add_up_to_the_range(
    max_recent_changes: int,
    max_bytes: int,
    history: list[commands.command],
    later: list[commands.command],
    space: bytes,
    op: kv.kv_range_op,
    data: st.DataObject,
) -> None:
    """Check paging under several limits on the search for recently deleted keys, and on replies."""
    store, reference = build(crowded(space) + history)
    op = msgspec.structs.replace(
        op,
        keys=data.draw(st.sampled_from([EVERYTHING, op.keys])),
        sort=data.draw(st.sampled_from([kv.KV_SORT_KEY, op.sort])),
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(keyspace, "MAX_RECENT_CHANGES", max_recent_changes)
        if op.sort == kv.KV_SORT_KEY:
            patch.setattr(kv, "KV_REPLY_MAX", max_bytes)
        check_pages(store, reference, later, space, op, data)


def check_pages(
    store: VersionedStore,
    reference: ReferenceStore,
    later: list[commands.command],
    space: bytes,
    op: kv.kv_range_op,
    data: st.DataObject,
) -> None:
    age = data.draw(st.integers(0, reference.revision))
    op = msgspec.structs.replace(op, revision=reference.revision - age)
    revision = op.revision or reference.revision
    expected = [
        item
        for item in reference.items(space, op.keys, revision)
        if item.create_revision >= op.min_create_revision
        and item.mod_revision >= op.min_mod_revision
        and (not op.max_create_revision or item.create_revision <= op.max_create_revision)
        and (not op.max_mod_revision or item.mod_revision <= op.max_mod_revision)
    ]
    sort_key = {
        kv.KV_SORT_KEY: lambda item: item.key,
        kv.KV_SORT_KEY_VERSION: lambda item: item.key_version,
        kv.KV_SORT_CREATE_REVISION: lambda item: item.create_revision,
        kv.KV_SORT_MOD_REVISION: lambda item: item.mod_revision,
        kv.KV_SORT_VALUE: lambda item: item.value,
    }[op.sort]
    expected.sort(key=sort_key, reverse=op.descending)

    items: list[kv.kv_item] = []
    while True:
        read = store.range(space, op)
        while not read.step(data.draw(st.integers(1, 3))):
            # The read must not see changes that are committed meanwhile.
            if later:
                store.apply(later.pop())
        page = read.result()
        assert len(page.items) <= (op.limit or len(expected))
        items += page.items
        if not page.more or op.sort != kv.KV_SORT_KEY:
            break
        op = msgspec.structs.replace(op, page=page.next)

    if op.want == kv.KV_WANT_COUNT:
        assert (items, page.count) == ([], len(expected))
        return
    if op.sort != kv.KV_SORT_KEY and op.limit:
        assert page.more == (len(expected) > op.limit)
        expected = expected[: op.limit]
    if op.want == kv.KV_WANT_KEYS:
        expected = [msgspec.structs.replace(item, value=b"") for item in expected]
    assert items == expected


@pytest.mark.core(False)
@given(HISTORIES, all_commands)
def test_rejected_command_changes_nothing(
    history: list[commands.command], last: commands.command
) -> None:
    """Include invalid commands, which the proposing node should have kept out of the log."""
    store, reference = build(history)
    before = (store.revision, store.keys, store.data_bytes)
    if isinstance(store.apply(last), ErrorResult):
        assert (store.revision, store.keys, store.data_bytes) == before
        for (space, key), item in reference.states[-1].items():
            assert store.get(space, key, revision=0) == item


@pytest.fixture
def store() -> VersionedStore:
    """Return a store at revision 6 with the keys a (created 2, changed 5), b (3) and d (4)."""
    changes = (put(b"a"), put(b"b", b"1"), put_all([b"c", b"d"], b"2"), put(b"a", b"3"))
    return build([*map(as_command, (*changes, delete(single(b"c"))))])[0]


def read_keys(store: VersionedStore, op: kv.kv_range_op) -> bytes:
    """Return the keys of all pages, joined."""
    read = store.range(b"", op)
    while not read.step(2):
        pass
    page = read.result()
    keys = b"".join(item.key for item in page.items)
    if page.next.after:
        return keys + b"|" + read_keys(store, msgspec.structs.replace(op, page=page.next))
    return keys


@pytest.mark.parametrize(
    ("op", "expected"),
    [
        (range_op(interval(b"b", b"d")), b"b"),
        (range_op(interval(b"d", b"b")), b""),
        (range_op(limit=2), b"ab|d"),
        (range_op(limit=3), b"abd"),
        (range_op(limit=2, descending=True), b"db|a"),
        (range_op(limit=3, revision=5), b"abc|d"),
        (range_op(limit=1, revision=5, descending=True), b"d|c|b|a"),
        (range_op(interval(b"b", b"d"), limit=1, revision=4, descending=True), b"c|b"),
        (range_op(revision=3), b"ab"),
        (range_op(sort=kv.KV_SORT_VALUE), b"bda"),
        (range_op(sort=kv.KV_SORT_MOD_REVISION, limit=2, descending=True), b"ad"),
        (range_op(min_mod_revision=4, max_mod_revision=4), b"d"),
        (range_op(min_create_revision=3, max_create_revision=3), b"b"),
        (range_op(min_mod_revision=4, limit=1), b"a|d"),
    ],
)
def test_range_returns_its_keys(store: VersionedStore, op: kv.kv_range_op, expected: bytes) -> None:
    assert read_keys(store, op) == expected


def test_size_of_page_is_limited(store: VersionedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    for max_bytes, expected in ((1, b"a|b|d"), (4, b"ab|d")):
        monkeypatch.setattr(kv, "KV_REPLY_MAX", max_bytes)
        assert read_keys(store, range_op()) == expected


@pytest.mark.parametrize(
    ("fields", "count"),
    [({}, 3), ({"limit": 1}, 3), ({"min_mod_revision": 5}, 3), ({"limit": 1, "revision": 5}, 4)],
)
def test_range_in_transaction_counts_all_keys(
    store: VersionedStore, fields: dict[str, int], count: int
) -> None:
    (result,) = store.apply(as_command(txn(range_op(**fields)))).results
    assert result.range.count == count


@pytest.mark.parametrize(
    ("target", "number"),
    [
        (kv.KV_TARGET_KEY_VERSION, 2),
        (kv.KV_TARGET_CREATE_REVISION, 2),
        (kv.KV_TARGET_MOD_REVISION, 5),
        (kv.KV_TARGET_LEASE, 0),
    ],
)
def test_numbers_are_compared(store: VersionedStore, target: int, number: int) -> None:
    for relation, expected in (
        (kv.KV_EQUAL, [False, True, False]),
        (kv.KV_NOT_EQUAL, [True, False, True]),
        (kv.KV_LESS, [False, False, True]),
        (kv.KV_GREATER, [True, False, False]),
    ):
        compares = [
            compare(single(b"a"), target, number + i, relation=relation) for i in (-1, 0, 1)
        ]
        assert [succeeds(store, comparison) for comparison in compares] == expected


def succeeds(store: VersionedStore, *compares: kv.kv_compare) -> bool:
    return store.apply(as_command(txn(compares=compares))).succeeded


@pytest.mark.parametrize("keys", [single(b"c"), prefix(b"c")])
def test_missing_key_has_zeros_and_no_value(store: VersionedStore, keys: kv.kv_key_range) -> None:
    assert succeeds(store, compare(keys, kv.KV_TARGET_MOD_REVISION, 0))
    assert not succeeds(store, compare(keys, kv.KV_TARGET_MOD_REVISION, 6))
    for relation in (kv.KV_EQUAL, kv.KV_NOT_EQUAL):
        assert not succeeds(store, compare(keys, kv.KV_TARGET_VALUE, relation=relation))


def test_all_comparisons_must_hold_for_all_keys(store: VersionedStore) -> None:
    true, false = (
        compare(EVERYTHING, kv.KV_TARGET_VALUE, value=value, relation=kv.KV_GREATER)
        for value in (b"0", b"1")
    )
    assert succeeds(store, true, true)
    assert not succeeds(store, true, false)


@pytest.mark.parametrize(("revision", "code"), [(3, kv.KV_COMPACTED), (7, kv.KV_FUTURE_REVISION)])
def test_unreadable_revision_is_rejected(store: VersionedStore, revision: int, code: int) -> None:
    store.compact(4)
    store.compact(2)  # does nothing
    assert store.get(b"", b"a", 4).mod_revision == 2
    with pytest.raises(RequestError) as raised:
        store.get(b"", b"a", revision)
    assert raised.value.code == code
    assert store.apply(as_command(txn(put_op(b"new"), range_op(revision=revision)))).code == code
    assert (store.revision, read_keys(store, range_op())) == (6, b"abd")


def test_compaction_ends_at_newest_revision(store: VersionedStore) -> None:
    with pytest.raises(RequestError, match="does not exist yet"):
        store.compact(7)
    store.compact(0)
    assert (store.revision, store.compacted_revision) == (7, 7)
    store.skip_to(100)
    assert (store.revision, store.compacted_revision) == (100, 100)
    assert not store.can_skip_compacted(b"", (single(b"x"),), first=99)


def test_watch_skips_only_known_changes_of_other_keys(
    store: VersionedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(garbage_collector, "MAX_CHANGES_BYTES", 700)  # three changes
    store.compact(6)
    assert not store.can_skip_compacted(b"", (single(b"a"),), first=5)
    store.collect(100)
    assert not store.can_skip_compacted(b"", (single(b"a"),), first=5)
    assert not store.can_skip_compacted(b"", (single(b"b"),), first=3)
    assert store.can_skip_compacted(b"", (single(b"b"),), first=4)


def test_delete_of_range_keeps_lock_keys() -> None:
    state_machine, key = StateMachine(), lock_key(b"k", 5)
    for change in (grant(5), put(key, lease=5), put_all([b"A", b"a"]), delete()):
        apply(state_machine, change)
    assert read_keys(state_machine.store, range_op()) == key


def test_only_namespaces_of_clients_are_listed() -> None:
    store, _ = build(
        [as_command(put(b"k"), namespace=name) for name in (b"c", b"", b"\0own", b"b")]
    )
    page = store.namespaces(range_op(limit=1))
    last_page = store.namespaces(range_op(limit=1, page=page.next))
    assert [item.key for item in page.items + last_page.items] == [b"b", b"c"]
    assert (page.more, last_page.more, store.keys) == (True, False, 3)


def test_previous_items_must_fit_into_reply(
    store: VersionedStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kv, "KV_ITEMS_MAX", 2)
    assert store.apply(as_command(delete(flags=kv.KV_PREVIOUS))).code == kv.KV_TOO_LARGE
    assert store.apply(as_command(txn(range_op()))).code == kv.KV_TOO_LARGE
    assert store.apply(as_command(delete(interval(b"a", b"c"), kv.KV_PREVIOUS))).deleted.count == 2
    monkeypatch.setattr(kv, "KV_REPLY_MAX", 1)
    assert store.apply(as_command(delete(flags=kv.KV_PREVIOUS))).code == kv.KV_TOO_LARGE
    assert store.apply(as_command(txn(range_op()))).code == kv.KV_TOO_LARGE


def test_only_policy_of_cluster_counts(store: VersionedStore) -> None:
    for namespace, key in ((b"", POLICY), (b"team", POLICY), (CLUSTER, b"other")):
        store.apply(as_command(put(key), namespace=namespace))
    assert (store.policy, store.policy_revision) == (None, 0)


def test_next_page_is_read_at_revision_of_first(store: VersionedStore) -> None:
    read = store.range(b"", range_op(limit=1))
    assert read.step(100)
    store.apply(as_command(delete()))
    assert read_keys(store, range_op(page=read.result().next)) == b"bd"


@pytest.mark.parametrize(
    "fields",
    [
        {"want": 99},
        {"sort": 99},
        {"sort": kv.KV_SORT_VALUE, "page": kv.kv_page(5, b"a")},
        {"revision": 4, "page": kv.kv_page(5, b"a")},
    ],
)
def test_invalid_range_is_rejected(store: VersionedStore, fields: dict[str, Any]) -> None:
    assert store.apply(as_command(txn(range_op(**fields)))).code == kv.KV_INVALID


def watch(
    store: VersionedStore, first: int, *keys: kv.kv_key_range, limit: int = 0, flags: int = 0
) -> list[bytes]:
    """Watch from revision `first`, and return the concatenated event keys of each reply."""
    position, replies = kv.kv_watch_position(first, 0), []
    while position.revision <= store.revision:
        reply = events(store.space(b""), store.revision, 0, keys, position, limit, flags)
        replies.append(b"".join(event.item.key for event in reply.events))
        position = reply.next
    return replies


def test_watch_gets_each_event_once(store: VersionedStore, monkeypatch: pytest.MonkeyPatch) -> None:
    assert watch(store, 0) == [b""]
    assert watch(store, 3, limit=2) == [b"bc", b"da", b"c"]
    assert watch(store, 2, single(b"a"), interval(b"d", b"")) == [b"ada"]
    assert watch(store, 2, flags=kv.KV_WATCH_NO_PUTS) == [b"c"]
    assert watch(store, 4, flags=kv.KV_WATCH_NO_DELETES) == [b"cda"]
    monkeypatch.setattr(kv, "KV_REPLY_MAX", 2)
    assert watch(store, 4, flags=kv.KV_PREVIOUS) == [b"c", b"d", b"a", b"c"]


def test_watch_of_future_revision_keeps_its_position(store: VersionedStore) -> None:
    position = kv.kv_watch_position(revision=9, offset=0)
    assert events(store.space(b""), 6, 0, (), position, limit=0, flags=0).next == position


@pytest.mark.parametrize("revision", range(2, 7))
def test_collection_keeps_compacted_revision_and_its_events(
    store: VersionedStore, revision: int
) -> None:
    def read() -> object:
        position = kv.kv_watch_position(revision, 0)
        return events(store.space(b""), 6, revision, (), position, 0, kv.KV_PREVIOUS), [
            store.get(b"", key, revision) for key in (b"a", b"b", b"c", b"d")
        ]

    expected = read()
    store.compact(revision)
    while store.collect(1):
        pass
    assert read() == expected


def test_collection_of_long_history_keeps_later_events() -> None:
    store = VersionedStore()
    for _ in range(1100):
        store.apply(as_command(put_all([b"a", b"b"])))
    for count in (40, 2):
        store.compact(store.revision + 1 - count)
        while store.collect(7):
            pass
        assert watch(store, store.compacted_revision) == [b"ab" * count]


def test_writes_pay_for_collection() -> None:
    store, _ = build([as_command(put(b"k", b"v"))] * 40)
    store.compact(0)
    store.collect_for_changes()
    assert store.data_bytes == 2


def test_hash_covers_values() -> None:
    digests = []
    for value in (b"1", b"1", b"2"):
        state_machine = StateMachine()
        apply(state_machine, put(b"k", value))
        digests.append([*state_machine.hash(0)][-1])
    assert digests[0] == digests[1] != digests[2]


KEY_COUNT = 5


def state_machine_with_old_versions() -> StateMachine:
    """Return a state machine whose keys were each put three times. One is then deleted."""
    state_machine = StateMachine()
    for round_ in range(3):
        for number in range(KEY_COUNT):
            apply(state_machine, put(b"%d" % number, b"%d" % round_))
    apply(state_machine, delete(prefix(b"1")))
    return state_machine


def collect_all(state_machine: StateMachine) -> None:
    while state_machine.collect(3):
        pass


@pytest.mark.parametrize("pieces_before", [0, 1, 2])
def test_pinned_state_survives_compaction(pieces_before: int) -> None:
    state_machine = state_machine_with_old_versions()
    apply(state_machine, compact(KEY_COUNT + 1))
    expected = content(state_machine)
    pin = state_machine.pin()
    pieces = pin.pieces()
    read = b"".join(next(pieces) for _ in range(pieces_before))
    apply(state_machine, delete())
    apply(state_machine, compact(state_machine.revision))
    collect_all(state_machine)
    assert state_machine.data_bytes > 3 * (KEY_COUNT - 1)  # the pin keeps the old versions
    assert read + b"".join(pieces) == expected
    pin.release()
    collect_all(state_machine)
    # Only the versions deleted last (2 bytes each) and their tombstones (1 byte each) remain.
    assert state_machine.data_bytes == 3 * (KEY_COUNT - 1)
    restored = StateMachine.restore([expected])
    assert content(restored) == expected


def test_released_pin_does_not_end_another() -> None:
    state_machine = state_machine_with_old_versions()
    expected, pin = content(state_machine), state_machine.pin()
    state_machine.pin().release()
    apply(state_machine, compact(0))
    collect_all(state_machine)
    assert b"".join(pin.pieces()) == expected


def test_released_state_cannot_be_read() -> None:
    state_machine = state_machine_with_old_versions()
    pin = state_machine.pin()
    pieces = pin.pieces()
    pin.release()
    pin.release()
    with pytest.raises(ValueError, match="released"):
        list(pieces)


def test_range_overtaken_by_compaction_is_rejected() -> None:
    state_machine = state_machine_with_old_versions()
    read = state_machine.range(b"", range_op(EVERYTHING, revision=KEY_COUNT))
    assert not read.step(2)
    apply(state_machine, compact(state_machine.revision))
    collect_all(state_machine)
    with pytest.raises(RequestError) as error:
        read.step(2)
    assert error.value.code == kv.KV_COMPACTED


@pytest.mark.parametrize("collected", [False, True])
@pytest.mark.parametrize("revisions_above", [0, 1])
def test_deleted_key_counts_until_it_is_compacted(collected: bool, revisions_above: int) -> None:
    """Read deleted keys at an old revision, in a transaction that may read only a few keys.

    Deleted keys count toward the limit as long as a watch may still return their deletion. The
    store is compacted to `revisions_above` revisions past the deletion.
    """
    state_machine = StateMachine()
    for number in range(KEY_COUNT):
        apply(state_machine, put(b"%d" % number))
    apply(state_machine, delete())
    deleted_at = state_machine.revision
    apply(state_machine, put(b"other"))
    apply(state_machine, compact(deleted_at + revisions_above))
    if collected:
        collect_all(state_machine)
    state_machine.store.change_keys_max = KEY_COUNT
    past = range_op(EVERYTHING, revision=state_machine.revision)
    result = apply(state_machine, txn(delete_op(prefix(b"other")), past))
    if revisions_above:
        assert isinstance(result, TxnDone)
        _, range_result = result.results
        assert isinstance(range_result, kv.kv_operation_result_KV_OPERATION_RANGE)
        assert [item.key for item in range_result.range.items] == [b"other"]
    else:
        assert isinstance(result, ErrorResult)
        assert result.code == kv.KV_TOO_LARGE


def test_empty_namespaces_are_removed() -> None:
    state_machine = StateMachine()
    for namespace in (b"a", b"b"):
        for change in (put(b"k"), delete()):
            state_machine.store.apply(as_command(change, namespace=namespace))
    apply(state_machine, put(b"k"))
    apply(state_machine, compact(state_machine.revision))
    collect_all(state_machine)
    assert list(state_machine.store.spaces) == [b""]


KEYS = [b"%d" % number for number in range(12)]


class RandomChanges:
    """Random changes to a few keys."""

    def __init__(self, seed: int) -> None:
        self._rng = random.Random(seed)  # noqa: S311 (not cryptography)

    def chance(self, probability: float) -> bool:
        return self._rng.random() < probability

    def keys(self) -> kv.kv_key_range:
        if self.chance(0.5):
            return single(self._rng.choice(KEYS))
        start, end = sorted(self._rng.sample(KEYS, 2))
        return interval(start, end) if self.chance(0.5) else EVERYTHING

    def operation(self, revision: int) -> Any:
        if self.chance(0.3):
            return put_op(self._rng.choice(KEYS), b"v")
        if self.chance(0.2):
            return delete_op(self.keys())
        return range_op(
            self.keys(),
            revision=max(revision - self._rng.randrange(9), 0),
            limit=self._rng.randrange(3),
            descending=self.chance(0.3),
        )

    def change(self, revision: int) -> commands.command_change:
        if self.chance(0.5):
            return put(self._rng.choice(KEYS), b"v")
        if self.chance(0.2):
            return delete(self.keys())
        if self.chance(0.2):
            compacted_revision = max(revision - self._rng.randrange(9), 0)
            return compact(compacted_revision)
        return txn(*(self.operation(revision) for _ in range(3)))


@pytest.mark.core(False)
@pytest.mark.parametrize("seed", range(20))
def test_garbage_collection_changes_no_result(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyspace, "MAX_RECENT_CHANGES", 3)
    random_changes = RandomChanges(seed)
    # `never_gc` never removes compacted versions, and `eager_gc` removes them all at once.
    # `lazy_gc` removes a few at a time, and is occasionally restored from its snapshot.
    never_gc, eager_gc, lazy_gc = state_machines = [StateMachine() for _ in range(3)]
    for index in range(1, 250):
        command = as_command(random_changes.change(never_gc.revision))
        entry = records.entry(index)
        results = []
        for state_machine in state_machines:
            state_machine.store.change_keys_max = 6
            results.append(state_machine.apply(entry, command))
        assert results[0] == results[1] == results[2], command
        while eager_gc.collect(100):
            pass
        lazy_gc.collect(2)
        if random_changes.chance(0.05):
            state_machines[2] = lazy_gc = StateMachine.restore(lazy_gc.pin().pieces())
