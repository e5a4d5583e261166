"""Arguments of the wrong type. Every method rejects them by name before doing anything."""

import re
from array import array
from collections.abc import Callable
from typing import Any

import pytest

import kvstore
from kvstore import errors
from tests.kvstore.client.fake_cluster import Cluster

pytestmark = pytest.mark.core

Connect = Callable[..., Any]
Use = Callable[[Any, Any], Any]

NOT_TEXT = [5, 0, True, 1.5, ["a"], [1, 2], (), {}, object(), array("b", b"a")]
"""Objects that are neither text nor bytes, even though `bytes()` accepts some of them."""

NOT_NUMBERS = ["5", b"5", 1.5, [1]]
NOT_TIMES = ["5", b"5", [1]]

TEXTS: list[tuple[str, Use]] = [
    ("key", lambda store, wrong: store.put(wrong, "v")),
    ("value", lambda store, wrong: store.put("k", wrong)),
    ("key", lambda store, wrong: store.get(wrong)),
    ("prefix", lambda store, wrong: store.range(prefix=wrong)),
    ("start", lambda store, wrong: store.range(start=wrong, end="z")),
    ("end", lambda store, wrong: store.range(start="a", end=wrong)),
    ("after", lambda store, wrong: store.range(prefix="k", after=wrong)),
    ("prefix", lambda store, wrong: store.count(prefix=wrong)),
    ("key", lambda store, wrong: store.delete(wrong)),
    ("prefix", lambda store, wrong: store.delete(prefix=wrong)),
    ("start", lambda store, wrong: store.delete(start=wrong)),
    ("end", lambda store, wrong: store.delete(end=wrong)),
    ("key", lambda store, wrong: store.watch(wrong)),
    ("prefix", lambda store, wrong: store.watch(prefix=wrong)),
    ("prefix", lambda store, wrong: store.follow(prefix=wrong)),
    ("key", lambda store, wrong: store.txn().then.put(wrong, "v")),
    ("value", lambda store, wrong: store.txn().then.put("k", wrong)),
    ("key", lambda store, wrong: store.txn().then.get(wrong)),
    ("prefix", lambda store, wrong: store.txn().otherwise.delete(prefix=wrong)),
    ("key", lambda store, wrong: store.txn().when(wrong, key_version=1)),
    ("prefix", lambda store, wrong: store.txn().when(prefix=wrong, key_version=1)),
    ("value", lambda store, wrong: store.txn().when("k", value=("==", wrong))),
    ("name", lambda store, wrong: store.lock(wrong)),
    ("value", lambda store, wrong: store.lock("lock", value=wrong)),
    ("name", lambda store, wrong: store.election(wrong)),
    ("value", lambda store, wrong: store.election("election").campaign(wrong)),
]

NUMBERS: list[tuple[str, Use]] = [
    ("lease", lambda store, wrong: store.put("k", "v", lease=wrong)),
    ("revision", lambda store, wrong: store.get("k", revision=wrong)),
    ("min_revision", lambda store, wrong: store.get("k", min_revision=wrong)),
    ("revision", lambda store, wrong: store.range(prefix="k", revision=wrong)),
    ("page_size", lambda store, wrong: store.range(prefix="k", page_size=wrong)),
    ("revision", lambda store, wrong: store.count(prefix="k", revision=wrong)),
    ("revision", lambda store, wrong: store.watch("k", revision=wrong)),
    ("revision", lambda store, wrong: store.compact(wrong)),
    ("lease", lambda store, wrong: store.lease(5.0, lease=wrong)),
    ("lease", lambda store, wrong: store.lease_grant(5.0, lease=wrong)),
    ("lease", lambda store, wrong: store.lease_keepalive(wrong)),
    ("lease", lambda store, wrong: store.lease_revoke(wrong)),
    ("lease", lambda store, wrong: store.lease_ttl(wrong)),
    ("limit", lambda store, wrong: store.txn().then.get("k", limit=wrong)),
    ("key_version", lambda store, wrong: store.txn().when("k", key_version=wrong)),
    ("lease", lambda store, wrong: store.txn().when("k", lease=wrong)),
]

TIMES: list[tuple[str, Use]] = [
    ("timeout", lambda store, wrong: store.put("k", "v", timeout=wrong)),
    ("timeout", lambda store, wrong: store.get("k", timeout=wrong)),
    ("timeout", lambda store, wrong: store.watch("k", timeout=wrong)),
    ("timeout", lambda store, wrong: store.range(prefix="k", timeout=wrong)),
    ("timeout", lambda store, wrong: store.leases(timeout=wrong)),
    ("timeout", lambda store, wrong: store.status(timeout=wrong)),
    ("max_age", lambda store, wrong: store.get("k", consistency="serializable", max_age=wrong)),
    ("wait", lambda store, wrong: store.watch("k", revision=1).poll(wait=wrong)),
    ("ttl", lambda store, wrong: store.lease(wrong)),
    ("ttl", lambda store, wrong: store.lease_grant(wrong)),
    ("ttl", lambda store, wrong: store.lock("lock", ttl=wrong)),
    ("wait", lambda store, wrong: store.lock("lock", wait=wrong)),
    ("ttl", lambda store, wrong: store.election("election").campaign("me", ttl=wrong)),
]

FLAGS: list[tuple[str, Use]] = [
    ("all", lambda store, wrong: store.delete(all=wrong)),
    ("all", lambda store, wrong: store.txn().then.delete(all=wrong)),
    ("previous", lambda store, wrong: store.delete("k", previous=wrong)),
    ("previous", lambda store, wrong: store.put("k", "v", previous=wrong)),
    ("keep_value", lambda store, wrong: store.put("k", keep_value=wrong)),
    ("keep_lease", lambda store, wrong: store.put("k", "v", keep_lease=wrong)),
    ("keys_only", lambda store, wrong: store.range(prefix="k", keys_only=wrong)),
    ("keys_only", lambda store, wrong: store.txn().then.get("k", keys_only=wrong)),
    ("descending", lambda store, wrong: store.range(prefix="k", descending=wrong)),
    ("previous", lambda store, wrong: store.watch("k", previous=wrong)),
    ("puts", lambda store, wrong: store.watch("k", puts=wrong)),
    ("deletes", lambda store, wrong: store.watch("k", deletes=wrong)),
    ("keys", lambda store, wrong: store.lease_ttl(1, keys=wrong)),
]

CHOICES: list[tuple[str, Use]] = [
    ("consistency", lambda store, wrong: store.get("k", consistency=wrong)),
    ("durable", lambda store, wrong: store.put("k", "v", durable=wrong)),
    ("relation", lambda store, wrong: store.txn().when("k", key_version=(wrong, 1))),
]


def test_wrong_type_is_named_and_changes_nothing(cluster: Cluster, connect: Connect) -> None:
    groups = [
        (TEXTS, NOT_TEXT),
        (NUMBERS, NOT_NUMBERS),
        (TIMES, NOT_TIMES),
        (FLAGS, ["false", "", None, 2, ["k"]]),
        (CHOICES, [5, False, ["a"]]),
    ]
    for local_cache in (False, True):
        with connect(cluster.servers, local_cache=local_cache) as store:
            before = store.put("k", "v").revision
            for uses, wrong_values in groups:
                for name, use in uses:
                    for wrong in wrong_values:
                        with pytest.raises(TypeError, match=rf"^(each of )?{name} must be"):
                            use(store, wrong)
            with pytest.raises(TypeError, match=r"^value must be str or bytes, not NoneType"):
                store.put("k", None)
            with pytest.raises(TypeError, match=r"not int; convert it with str or json\.dumps$"):
                store.put("k", 5)
            with pytest.raises(TypeError, match=r"^value must be str or bytes, not NoneType"):
                store.txn().when("k", value=None)
            assert store.put("end", "v").revision == before + 1


@pytest.mark.parametrize(
    ("name", "wrong"),
    [
        ("servers", [9001]),
        ("servers", b"localhost:9001"),
        ("timeout", "5"),
        ("cluster_id", "7"),
        ("namespace", 5),
        ("exactly_once", None),
        ("local_cache", "false"),
    ],
)
def test_connect_names_wrong_type(name: str, wrong: object) -> None:
    arguments = {"servers": "localhost:9001", name: wrong}
    for connect_function in (kvstore.connect, kvstore.connect_async):
        with pytest.raises(TypeError, match=f"^{name} must be"):
            connect_function(**arguments)  # type: ignore[call-overload]


@pytest.mark.parametrize(
    ("use", "advice"),
    [
        (lambda store: store.set("k", "v"), "; write put(key, value)"),
        (lambda store: store.setnx("k", "v"), "; write put(key, value, if_revision=0)"),
        (lambda store: store.mget("k"), "; write get_many(keys)"),
        (lambda store: store.campaign("k"), "; write 'with store.election(name).campaign("),
        (lambda store: store.incr("k"), "; write increment(key, "),
        (lambda store: store.get_prefix("k"), "; write range(prefix=...)"),
        (lambda store: store.lease(5).refresh(), "; the client renews a lease"),
        (lambda store: store.lock("job").locked(), "; to see who holds it, write store.election"),
        (
            lambda store: store.election("job").resign(),
            "; to stop leading, leave the 'with' block",
        ),
        (lambda store: store.txn().put("k", "v"), "; write txn.then.put(...)"),
        (lambda store: store.frobnicate, "no attribute 'frobnicate'"),
        (lambda _: kvstore.Redis(), "; connect with kvstore.connect("),
    ],
)
async def test_methods_from_other_libraries_get_suggestions(
    use: Callable[[Any], Any], advice: str
) -> None:
    with kvstore.connect("localhost:1") as blocking_store:
        async with kvstore.connect_async("localhost:1") as async_store:
            for store in blocking_store, async_store:
                with pytest.raises(AttributeError, match=re.escape(advice)):
                    use(store)


def test_lease_gets_no_suggestion_for_stores() -> None:
    no_suggestion = pytest.raises(AttributeError, match=r"no attribute 'stop'$")
    with kvstore.connect("localhost:1") as store, no_suggestion:  # stores have `close`
        store.lease(5).stop()  # type: ignore[attr-defined]


def test_bytes_like_values_are_stored(store: Any) -> None:
    for value in (
        "tea",
        b"tea",
        bytearray(b"tea"),
        memoryview(b"tea"),
        memoryview(b"aet")[::-1],
    ):
        store.put(bytearray(b"k"), value)
        assert store.get(memoryview(b"k")).value == b"tea"


def test_keep_value_preserves_value(store: Any) -> None:
    store.put("k", "v")
    lease = store.lease_grant(60.0).lease
    store.put("k", keep_value=True, lease=lease)
    assert (store.get("k").value, store.get("k").lease) == (b"v", lease)
    txn = store.txn()
    txn.then.put("k", keep_value=True)
    txn.commit()
    assert (store.get("k").value, store.get("k").lease) == (b"v", 0)
    with pytest.raises(errors.InvalidRequestError, match="not both"):
        store.put("k", "w", keep_value=True)


def test_infinite_timeout_is_accepted(cluster: Cluster, connect: Connect) -> None:
    with connect(cluster.nodes[0].address, timeout=float("inf")) as store:
        store.put("k", "v")
        assert store.get("k").value == b"v"
        with pytest.raises(errors.InvalidRequestError, match="nan"):
            store.get("k", timeout=float("nan"))
