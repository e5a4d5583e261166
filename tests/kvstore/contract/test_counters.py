"""Increments: their values, their errors, and retries that the cluster executes only once."""

from functools import partial

import pytest
from msgspec.structs import replace

from kvstore import errors
from kvstore._generated import kv
from tests.kvstore.cluster import run_in_threads
from tests.kvstore.kvd.service.calls import arguments, header

MAX, MIN = 2**63 - 1, -(2**63)


def test_counter_is_an_ordinary_key(store, name):
    with store.watch(name) as events:
        assert store.increment(name) == 1
        assert store.increment(name, -43) == -42
        assert store.update(name, lambda old: str(int(old or 0) + 1)) == "-41"
        assert store.increment(name, 0) == -41
        assert [next(events).item.text for _ in range(4)] == ["1", "-42", "-41", "-41"]
    assert store.get(name).key_version == 4


def test_counter_keeps_its_lease(store, name):
    lease = store.lease_grant(600).lease
    store.put(name, "5", lease=lease)
    assert (store.increment(name), store.get(name).lease) == (6, lease)
    store.lease_revoke(lease)
    assert (store.increment(name), store.get(name).lease) == (1, 0)


def test_counter_keeps_its_ttl(store, name):
    store.put(name, "5", ttl=600)
    lease = store.get(name).lease
    assert (store.increment(name), store.get(name).lease) == (6, lease)


def test_number_as_people_save_it_is_accepted(store, name):
    for value in "7\n", "7\r\n", " 7 ", "+7", "007", "7".zfill(64):
        store.put(name, value)
        assert (store.increment(name), store.get(name).value) == (8, b"8"), value


def test_whole_range_is_usable(store, name):
    assert [store.increment(name, by) for by in (MAX, MIN, MIN + 1)] == [MAX, -1, MIN]


def test_refused_value_stays_as_it_is(store, name):
    texts = "", "x", "1.0", "1e3", "0x10", "1_000", "1 2", "--1", "٣", "7\0", str(MAX + 1)
    cases = [(text, -1, kv.KV_REASON_NOT_A_NUMBER) for text in (*texts, "7".zfill(65), "9" * 9999)]
    cases += [(str(MAX), 1, kv.KV_REASON_OVERFLOW), ("-1", MIN, kv.KV_REASON_OVERFLOW)]
    for value, by, reason in cases:
        revision = store.put(name, value).revision
        with pytest.raises(errors.InvalidRequestError, match="signed 64-bit") as excinfo:
            store.increment(name, by)
        assert (excinfo.value.reason, excinfo.value.may_have_executed) == (reason, False)
        assert store.get(name).mod_revision == revision


def test_invalid_arguments_are_refused(store, name):
    for key, by in ("", 1), ("__lock/x", 1), (name, MAX + 1), (name, MIN - 1):
        with pytest.raises(errors.InvalidRequestError):
            store.increment(key, by)
    for by in True, 1.0, "1", None:
        with pytest.raises(TypeError, match="by"):
            store.increment(name, by)
    assert store.get(name) is None


@pytest.mark.parametrize("has_session", [True, False])
def test_contending_clients_get_each_number_once(nodes, name, has_session):
    key, numbers = f"{name}{has_session}", []

    def count(node):
        with node.calls() as client:
            session = client.KV_SESSION_OPEN(arguments("KV_SESSION_OPEN")).result.ok
            for sequence in range(1, 11):
                head = _header(session, sequence, sequence) if has_session else header()
                numbers.append(_increment(client, head, key).ok.value)

    run_in_threads(*(partial(count, nodes[i % 2]) for i in range(6)))
    assert sorted(numbers) == list(range(1, 61))


@pytest.mark.parametrize("lowest", [1, 2])  # on etcd, this decides where the receipt is
def test_retry_gets_the_first_result(nodes, store, name, lowest):
    key = f"{name}{lowest}"
    with nodes.first.calls() as first, nodes.second.calls() as second:
        session = first.KV_SESSION_OPEN(arguments("KV_SESSION_OPEN")).result.ok
        head = _header(session, 2, lowest)
        done = _increment(first, head, key).ok
        store.put(key, "no number")
        retry = _increment(second, head, key).ok
        assert (retry.value, retry.commit.revision) == (1, done.commit.revision)

        head = replace(head, sequence=3)
        refusal = _increment(first, head, key).error
        store.put(key, "10")
        assert _increment(second, head, key).error == refusal
    assert store.get(key).value == b"10"


def _header(session, sequence, lowest):
    return header(
        session=session.session,
        session_opened=session.session_opened,
        sequence=sequence,
        lowest_unanswered=lowest,
    )


def _increment(client, head, key):
    increment = kv.kv_increment_op(key.encode(), 1)
    return client.KV_INCREMENT(arguments("KV_INCREMENT", head=head, increment=increment)).result
