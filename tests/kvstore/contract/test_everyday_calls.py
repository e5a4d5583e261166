"""The short forms of transactions: `if_revision` and `get_many`."""

import random
from collections.abc import Iterator
from contextlib import nullcontext
from functools import partial
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore import ConflictError, InvalidRequestError, Store, connect
from kvstore._generated import kv
from kvstore.client.calls import changes
from kvstore.client.calls.batch_reads import BATCH_SIZE
from tests.kvstore.cluster import run_in_threads
from tests.kvstore.contract.conftest import Nodes


def test_conditional_writes_follow_model(store: Store, name: str) -> None:
    choose, revisions, old_revisions = random.Random(0).choice, {}, [0]  # noqa: S311 (must be repeatable)
    for number in range(60):
        key = name + choose("ab")
        actual = revisions.get(key, 0)
        expected, before = choose([actual, choose(old_revisions), 0]), store.get(key)
        conflict = pytest.raises(ConflictError, match="nothing was changed")
        with nullcontext() if expected == actual else conflict as raised:
            result: Any
            if choose([True, True, False]):
                result = store.put(key, str(number), if_revision=expected, previous=True)
                assert result.previous == before
                revisions[key] = result.revision
                old_revisions.append(result.revision)
            else:
                result = store.delete(key, if_revision=expected, previous=True)
                assert result.previous == ((before,) if before else ())
                assert result.deleted == bool(revisions.pop(key, 0))
        if raised is not None:
            assert (raised.value.mod_revision, raised.value.may_have_executed) == (actual, False)
        assert {i.key.decode(): i.mod_revision for i in store.range(prefix=name)} == revisions


def test_conflict_leaves_no_lease(store: Any, name: str) -> None:
    with store.lease(600) as lease:
        revision = store.put(name, "first", if_revision=0, lease=lease).revision
        assert store.get(name).lease == lease.id
        with pytest.raises(ConflictError, match=f"the key '{name}' exists"):
            store.put(name, "second", if_revision=0, ttl=4321)
        assert 4321 not in {info.granted_ttl for info in store.leases()}
        store.put(name, "third", if_revision=revision, ttl=4321)
    assert store.lease_ttl(store.get(name).lease).granted_ttl == 4321
    store.lease_revoke(store.get(name).lease)


def test_one_of_many_clients_creates_key(store: Store, name: str) -> None:
    winners = []

    def create(value: str) -> None:
        try:
            store.put(name, value, if_revision=0, ttl=600)
        except ConflictError:
            return
        winners.append(value)

    run_in_threads(*(partial(create, str(number)) for number in range(8)))
    assert [item.text for item in store.range(prefix=name)] == winners


def test_invalid_condition_writes_nothing(store: Any, name: str) -> None:
    store.put(name, "v")
    for write in partial(store.put, name, "w"), partial(store.delete, name):
        for revision in None, False, "0", store.get(name):  # None may come from a missing item
            with pytest.raises(TypeError, match="if_revision must be an int"):
                write(if_revision=revision)
    for keys in {"prefix": name}, {"start": name}, {"all": True}:
        with pytest.raises(InvalidRequestError, match="only one key"):
            store.delete(**keys, if_revision=1)
    assert store.get(name).value == b"v"


@pytest.mark.parametrize("count", [0, 1, BATCH_SIZE, 2 * BATCH_SIZE + 1])
def test_get_many_equals_gets(store: Store, name: str, count: int) -> None:
    for number in range(0, 10, 2):
        store.put(f"{name}{number}", str(number))
    items = {key: store.get(key) for key in (f"{name}{number}" for number in range(10))}
    keys = random.Random(count).choices([*items], k=count)  # noqa: S311 (must be repeatable)
    assert store.get_many(iter(keys)) == [items[key] for key in keys]


def test_get_many_exceeds_one_reply(
    store: Store, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The batches shrink for large values, and then grow again."""
    store.put(name, bytes(1 << 20))
    count = kv.KV_REPLY_MAX // (1 << 20) + 1
    monkeypatch.setattr(changes, "txn", make_call := Mock(wraps=changes.txn))
    items = store.get_many([name] * count + [f"{name}missing"] * 500)
    assert items == [store.get(name)] * count + [None] * 500
    assert make_call.call_count < 30


@pytest.fixture
def other_store(nodes: Nodes) -> Iterator[Store]:
    with connect(nodes.second.server, timeout=10.0) as store:
        yield store


@pytest.mark.parametrize("compacts", [False, True])
@pytest.mark.usefixtures("right_to_compact")
def test_get_many_reads_one_revision(
    store: Any, other_store: Store, name: str, compacts: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Write between two batches. After a compaction, only the new revision can be read."""
    store.put(name, "old")
    batches, make_call = [], changes.txn

    def write_before_second_batch(*arguments: Any) -> Any:
        batches.append(arguments)
        if len(batches) == 2:
            revision = other_store.put(name, "new").revision
            if compacts:
                other_store.compact(revision)
        return make_call(*arguments)

    monkeypatch.setattr(changes, "txn", write_before_second_batch)
    items = store.get_many([name] * (BATCH_SIZE + 1))
    assert [item.text for item in items] == ["new" if compacts else "old"] * (BATCH_SIZE + 1)


def test_committed_transaction_takes_no_more_writes(store: Store, name: str) -> None:
    txn = store.txn()
    txn.then.put(name, "old")
    txn.commit()
    for branch in txn.then, txn.otherwise:
        with pytest.raises(RuntimeError, match="already committed"):
            branch.put(f"{name}other", "v")


def test_watch_of_none_is_refused(store: Store) -> None:
    for watch in partial(store.watch, None), partial(store.watch, prefix=None):
        with pytest.raises(InvalidRequestError, match="pass either a key"):
            watch()


def test_event_has_key_and_value(store: Store, name: str) -> None:
    with store.watch(name) as events:
        store.put(name, "v")
        store.delete(name)
        changed = [(event.key.decode(), event.value) for event in (next(events), next(events))]
    assert changed == [(name, b"v"), (name, b"")]
