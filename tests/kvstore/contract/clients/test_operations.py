"""Rules for the operations that take a client several calls, or that it must put together."""

from contextlib import suppress

import pytest

import kvstore
from kvstore import errors
from tests.kvstore.contract.clients.adapters import PATIENCE, Entry
from tests.kvstore.contract.clients.proxy import Call
from tests.kvstore.contract.clients.scenes import MEMORY, Scene, fails, scenario, wait_until


def put_together(scene: Scene, count: int, value: str) -> list[Entry]:
    """Put some keys in one transaction, and return them."""
    keys, txn = [f"{scene.key}{number:02}" for number in range(count)], scene.witness.txn()
    for key in keys:
        txn.then.put(key, value)
    revision = txn.commit().revision
    return [Entry(key, value, revision) for key in keys]


def lease_of_key(scene: Scene) -> int:
    item = scene.witness.get(scene.key)
    return item.lease if item else 0


def value_of_key(scene: Scene) -> str | None:
    item = scene.witness.get(scene.key)
    return item.text if item else None


def latest_lease(scene: Scene) -> int:
    return int(scene.received("KV_LEASE_GRANT")[-1].arguments.lease)


def unused_leases(scene: Scene, used: int) -> set[int]:
    """Return the leases that this client has asked for and that still exist, except for `used`."""
    granted = {call.arguments.lease for call in scene.received("KV_LEASE_GRANT")}
    assert used in granted
    return granted & {info.lease for info in scene.witness.leases()} - {used}


# ---------------------------------------------------------------------- keys


@scenario()
def test_namespace_is_a_separate_set_of_keys(scene: Scene) -> None:
    scene.witness.put(scene.key, "default")
    client = scene.connect(namespace="other")
    assert client.get(scene.key) is None
    client.put(scene.key, "in other")
    assert value_of_key(scene) == "default"
    with kvstore.connect(scene.nodes, namespace="other", timeout=PATIENCE) as other:
        item = other.get(scene.key)
    assert item is not None
    entries = [Entry(scene.key, "in other", item.mod_revision)]
    if scene.has("list") and scene.has("watch"):
        assert client.items(scene.key) == entries
        assert client.watch(scene.key, after=item.mod_revision - 1)(PATIENCE) == entries


@scenario("conditions")
def test_conditional_write_needs_the_revision_of_its_key(scene: Scene) -> None:
    client = scene.connect()
    first = client.put(scene.key, "first", if_revision=0)
    second = client.put(scene.key, "second", if_revision=first)
    for stale in (0, first, second + 1):
        with fails(errors.ConflictError):
            client.put(scene.key, "stale", if_revision=stale)
    with fails(errors.ConflictError):
        client.delete(scene.key, if_revision=first)
    assert client.items(scene.key) == [Entry(scene.key, "second", second)]
    assert client.delete(scene.key, if_revision=second)
    with fails(errors.ConflictError):
        client.delete(scene.key, if_revision=second)
    with fails(errors.ConflictError):
        client.put(scene.key, "gone", if_revision=second)
    assert not client.delete(scene.key)


@scenario("max_age")
def test_read_with_max_age_sees_own_writes(scene: Scene) -> None:
    """A lagging node answers such a read unless it asks for the write's revision, or its age."""
    client = scene.connect(max_age=600)
    for key in (f"{scene.key}1", f"{scene.key}2"):  # a new key is not in shared memory
        revision = client.put(key, "v")
        assert client.get(key) == "v"
        header = scene.received("KV_GET")[-1].header
        assert header.max_age_ms > 0
        assert header.min_revision >= revision or header.max_age_ms < 1000 * PATIENCE
        scene.proxies[0].intercept("KV_PUT", lose="reply")


@scenario("list")
def test_all_pages_have_one_revision(scene: Scene) -> None:
    """Between the pages, the keys change, and the client has to move to another node."""
    assert scene.connect().items(scene.key) == []
    entries = put_together(scene, 7, "old")
    scene.witness.put(scene.key[:-1] + "0", "the first key after the prefix")

    def is_second_page(call: Call) -> bool:
        return call.name == "KV_RANGE" and bool(call.arguments.range.page.after)

    def change_keys() -> None:
        put_together(scene, 9, "new")
        scene.witness.delete(entries[-1].key)
        scene.proxies[0].stop()

    for proxy in scene.proxies:
        proxy.page_size = 3
    has_changed = scene.proxies[0].intercept(is_second_page, change_keys, lose="call")
    assert scene.connect().items(scene.key) == entries
    assert has_changed.is_set()


# ---------------------------------------------------------------------- watches


@scenario("watch")
def test_watch_resumes_in_the_middle_of_a_transaction(scene: Scene) -> None:
    """Replies end within transactions, but the caller gets only whole ones, and each once."""
    start = scene.witness.put(scene.key, "before").revision
    transactions = [put_together(scene, size, str(size)) for size in (1, 8, 2, 3)]
    transactions.append([Entry(scene.key, None, scene.witness.delete(scene.key).revision)])
    for proxy in scene.proxies:
        proxy.page_size = 3
    has_failed = scene.intercept(
        lambda call: call.name == "KV_WATCH" and call.arguments.position.offset > 0, lose="reply"
    )
    poll = scene.connect().watch(scene.key, after=start)
    while transactions:
        changes = poll(PATIENCE)
        assert changes
        while changes:
            expected = transactions.pop(0)
            assert changes[: len(expected)] == expected
            del changes[: len(expected)]
    assert has_failed.is_set()
    assert poll(0.05) == []


@scenario("watch", "list")
def test_watch_reports_compacted_changes(scene: Scene) -> None:
    client = scene.connect()
    first, _, third = (scene.witness.put(scene.key, value).revision for value in "123")

    def compact() -> None:
        scene.witness.compact(scene.witness.put(scene.key + "later", "v").revision)

    scene.together(compact)
    with fails(errors.CompactedError):
        client.watch(scene.key, after=first)(PATIENCE)
    assert client.items(scene.key)[0] == Entry(scene.key, "3", third)


# ---------------------------------------------------------------------- leases


@scenario("ttl", "conditions")
def test_puts_with_a_ttl_leave_one_lease(scene: Scene) -> None:
    client = scene.connect()
    for _ in range(3):
        revision = client.put(scene.key, "v", ttl=600)
    with fails(errors.ConflictError):
        client.put(scene.key, "rejected", if_revision=0, ttl=600)
    client.put(scene.key, "v", if_revision=revision, ttl=700)
    lease = lease_of_key(scene)
    assert scene.witness.lease_ttl(lease).granted_ttl == 700
    wait_until(lambda: not unused_leases(scene, lease))
    client.put(scene.key, "permanent")
    assert lease_of_key(scene) == 0


@scenario("ttl", on=MEMORY)
def test_lease_stays_if_its_put_may_have_happened(scene: Scene) -> None:
    """Revoking the lease would delete the key."""
    scene.evict_sessions_after("KV_PUT")
    client = scene.connect()
    with fails(errors.SessionExpiredError, may_have_happened=True):
        client.put(scene.key, "v", ttl=600)
    assert value_of_key(scene) == "v"
    scene.memory.advance(601)
    assert value_of_key(scene) is None


@scenario("register")
@pytest.mark.timed
def test_registration_is_put_again_unless_somebody_else_has(scene: Scene) -> None:
    witness, key = scene.witness, scene.key

    def wait_for_renewal() -> None:
        """Wait for two reads of the key. By the second, the client has acted on the first."""
        count = len(scene.received("KV_GET"))
        wait_until(lambda: len(scene.received("KV_GET")) >= count + 2)

    def is_renewed_without_a_put() -> bool:
        item = witness.get(key)
        wait_for_renewal()
        return item is not None and witness.get(key) == item

    def revoke(lease: int) -> None:
        with suppress(errors.LeaseNotFoundError):  # it may have ended with its key, or expired
            witness.lease_revoke(lease)

    with scene.connect().register(key, "me", ttl=0.75):
        revoke(latest_lease(scene))
        wait_until(lambda: value_of_key(scene) == "me")
        wait_until(is_renewed_without_a_put)
        witness.put(key, "successor")
        revoke(latest_lease(scene))
        wait_for_renewal()
        assert value_of_key(scene) == "successor"
        witness.delete(key)
        wait_until(lambda: value_of_key(scene) == "me")


@scenario("register")
def test_registration_replaces_a_predecessor_but_leaves_a_successor(scene: Scene) -> None:
    scene.witness.put(scene.key, "predecessor", ttl=600)
    with scene.connect().register(scene.key, "first", ttl=600):
        assert value_of_key(scene) == "first"
    assert value_of_key(scene) is None
    with scene.connect().register(scene.key, "second", ttl=600):
        scene.witness.put(scene.key, "successor")
    assert value_of_key(scene) == "successor"
