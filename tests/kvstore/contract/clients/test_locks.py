"""Rules for locks and elections: one queue, one fencing token and one safety margin for all."""

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from math import inf

import pytest

import kvstore
from kvstore import errors, lock_keys
from kvstore._generated import kv
from kvstore.client.calls.call_runner import clock
from kvstore.client.calls.leases import CLOCK_DIFFERENCE
from kvstore.client.calls.locks import TIME_TO_STOP
from tests.kvstore.cluster import kvctl
from tests.kvstore.contract.clients.adapters import PATIENCE, Client, Entry, Held
from tests.kvstore.contract.clients.proxy import Loss
from tests.kvstore.contract.clients.scenes import (
    ETCD,
    MEMORY,
    OUTAGE,
    RAFT,
    REAL,
    Scene,
    fails,
    scenario,
    wait_until,
)


def queue(scene: Scene) -> list[kvstore.Item]:
    items = scene.witness.range(prefix=lock_keys.lock_key_prefix(scene.key.encode()))
    return sorted(items, key=lambda item: item.create_revision)


def acquire(client: Client, name: str, value: str = "", *, ttl: float = 600) -> Held:
    held = client.acquire(name, value, ttl=ttl)
    assert held is not None
    return held


def in_background[Result](scene: Scene, function: Callable[[], Result]) -> Future[Result]:
    return scene.enter_context(ThreadPoolExecutor(1)).submit(function)


def start_waiting(scene: Scene, client: Client, *, ttl: float = 600) -> Future[Held]:
    """Let a client join the queue, and return once it watches the key ahead."""

    def is_watching() -> bool:  # a holder watches only its own key
        return any(len(call.arguments.ranges) == 2 for call in scene.received("KV_WATCH"))

    waiter = in_background(scene, partial(acquire, client, scene.key, ttl=ttl))
    wait_until(lambda: is_watching() or waiter.done())
    assert not waiter.done()
    return waiter


# ---------------------------------------------------------------------- the queue


@scenario("lock")
def test_holder_has_its_value_and_a_growing_token(scene: Scene) -> None:
    """The leader and the followers give the same answers, and a longer name is another lock."""
    last_revision = scene.enter_context(scene.witness.lock(scene.key + "below", ttl=600)).revision
    for proxy in scene.proxies:
        client = scene.connect(proxy.address)
        assert client.holder(scene.key) is None
        held = client.acquire(scene.key, "a\0\xff", wait=0)
        assert held is not None
        assert held.revision > last_revision
        assert client.holder(scene.key) == Entry(held.key, "a\0\xff", held.revision)
        assert scene.witness.txn().when(held.key, create_revision=held.revision).commit().succeeded
        assert held.keep()
        held.release()
        assert queue(scene) == []
        last_revision = held.revision


@scenario("lock")
def test_waiters_get_the_lock_in_order(scene: Scene) -> None:
    """A waiter that leaves does not let the one behind it pass the holder."""
    first = scene.witness.lock(scene.key, value="first", ttl=600).acquire()
    leaver = scene.witness.lease_grant(600).lease
    scene.witness.put(lock_keys.lock_key(scene.key.encode(), leaver), "", lease=leaver)
    second = start_waiting(scene, scene.connect())
    third = in_background(scene, scene.witness.lock(scene.key, ttl=600).acquire)
    wait_until(lambda: len(queue(scene)) == 4)
    read_count = len(scene.received("KV_RANGE"))
    scene.witness.lease_revoke(leaver)
    wait_until(lambda: len(scene.received("KV_RANGE")) > read_count)
    assert scene.connect().holder(scene.key) == Entry(first.key.decode(), "first", first.revision)
    assert not second.done()
    first.release()
    held = second.result(PATIENCE)
    assert not third.done()
    held.release()
    assert first.revision < held.revision < third.result(PATIENCE).revision
    third.result().release()


@scenario("lock", on=RAFT)
def test_kvctl_shares_the_queue(scene: Scene) -> None:
    options = f"--server={scene.nodes[0]}", "--timeout=60"
    words = *options, "lock", "--wait-for=0", scene.key, "true"
    held = acquire(scene.connect(), scene.key)
    assert kvctl(*words).returncode == 124
    held.release()
    assert kvctl(*words).returncode == 0


@scenario("lock")
@pytest.mark.parametrize("wait", [0, 0.05])
def test_wait_that_ends_leaves_the_queue(scene: Scene, wait: float) -> None:
    with scene.witness.lock(scene.key, ttl=600) as held:
        assert scene.connect().acquire(scene.key, wait=wait) is None
        assert [item.key for item in queue(scene)] == [held.key]


@scenario("lock", on=MEMORY)
def test_invalid_name_or_value_calls_nobody(scene: Scene) -> None:
    client, longest = scene.connect(), "n" * (kv.KV_KEY_MAX - len(lock_keys.lock_key(b"", 0)))
    for function in (client.acquire, client.holder):
        for name in ("", "a~b"):
            with fails(errors.InvalidRequestError, "must not be empty or contain ~"):
                function(name)
        with fails(errors.SizeLimitError):
            function(longest + "n")
    with fails(errors.SizeLimitError):
        client.acquire(scene.key, "v" * (kv.KV_VALUE_MAX + 1))
    assert not scene.received("KV_LEASE_GRANT")
    held = acquire(client, longest)
    assert client.holder(longest) == Entry(held.key, "", held.revision)


@scenario("lock", on=REAL)
def test_lock_needs_all_three_rights(scene: Scene) -> None:
    client = scene.connect(scene.engine.guarded_node.server)
    for prefix in ("read/", "write/", "other/"):
        with fails(errors.PermissionDeniedError):
            client.acquire(prefix + scene.key)
    assert client.holder(f"read/{scene.key}") is None
    held = acquire(client, f"all/{scene.key}")
    assert held.keep()
    held.release()
    assert client.holder(f"all/{scene.key}") is None


# ---------------------------------------------------------------------- the lease


@scenario("lock")
@pytest.mark.parametrize("ttl", [9, 600])
def test_safety_margin(scene: Scene, ttl: float) -> None:
    client, start_time = scene.connect(), clock()
    remaining = acquire(client, scene.key, ttl=ttl).remaining()
    most = ttl * (1 - CLOCK_DIFFERENCE) - min(TIME_TO_STOP, ttl / 3)
    assert most - (clock() - start_time) - 0.001 <= remaining <= most


@pytest.mark.timed
@scenario("lock", on=RAFT)
def test_waiter_and_holder_outlive_their_ttl(scene: Scene) -> None:
    ttl = 3
    with scene.witness.lock(scene.key, ttl=600):
        waiter = start_waiting(scene, scene.connect(), ttl=ttl)
        place = queue(scene)[1]
        scene.witness.put(scene.key, "a clock", ttl=ttl)
        wait_until(lambda: scene.witness.get(scene.key) is None)
    held = waiter.result(PATIENCE)
    assert held.revision == place.create_revision
    scene.witness.put(scene.key, "a clock", ttl=ttl)
    wait_until(lambda: not held.keep() or scene.witness.get(scene.key) is None, pause=0.3)
    assert held.keep()
    assert len(scene.received("KV_RANGE")) == 2, "a renewal is no reason to read the queue"


@scenario("lock", on=REAL)
def test_holder_that_is_cut_off_stops_before_its_successor_starts(scene: Scene) -> None:
    """The clock is read before the holder's claim and after the successor's start.

    A stall therefore only widens the gap between the two, which must hold the time to stop.
    """
    ttl, claimed_until = 2, -inf
    held = acquire(scene.connect(), scene.key, ttl=ttl)
    successor = scene.witness.lock(scene.key, ttl=600, wait=PATIENCE)

    def take_over() -> float:
        with successor:
            return clock()

    def is_lost() -> bool:
        nonlocal claimed_until
        now, remaining = clock(), held.remaining()
        is_kept = held.keep()
        if remaining or is_kept:
            claimed_until = max(claimed_until, now + remaining)
        return not is_kept

    start_time = in_background(scene, take_over)
    for proxy in scene.proxies:
        proxy.hang()
    wait_until(is_lost)
    assert claimed_until + ttl / 3 <= start_time.result(PATIENCE)
    scene.start_all()
    assert (held.keep(), held.remaining()) == (False, 0)


@scenario("lock")
def test_holder_learns_of_a_revocation(scene: Scene) -> None:
    held = acquire(scene.connect(), scene.key)
    scene.witness.lease_revoke(queue(scene)[0].lease)
    wait_until(lambda: not held.keep())
    assert held.remaining() == 0
    with scene.witness.lock(scene.key, wait=0) as successor:
        held.release()
        assert [item.key for item in queue(scene)] == [successor.key]


@scenario("lock", on=ETCD)
def test_holder_learns_that_only_its_key_was_deleted(scene: Scene) -> None:
    held, etcd = acquire(scene.connect(), scene.key), scene.engine.etcd
    (key,) = (k for k in etcd.ctl("get", "--prefix", "--keys-only", "").split() if held.key in k)
    etcd.ctl("del", key)
    wait_until(lambda: not held.keep())


@scenario("lock")
def test_waiter_whose_lease_is_revoked_joins_again(scene: Scene) -> None:
    with scene.witness.lock(scene.key, ttl=600):
        waiter = start_waiting(scene, scene.connect())
        place = queue(scene)[1]
        scene.witness.lease_revoke(place.lease)
        wait_until(lambda: len(queue(scene)) == 2)
        assert not waiter.done()
    assert waiter.result(PATIENCE).revision > place.create_revision


# ---------------------------------------------------------------------- faults


@scenario("lock")
@pytest.mark.parametrize("loss", ["call", "reply"])
def test_lost_messages_leave_one_key_and_then_none(scene: Scene, loss: Loss) -> None:
    for procedure in ("KV_LEASE_GRANT", "KV_RANGE", "KV_LEASE_REVOKE"):
        scene.intercept(procedure, lose=loss)
    has_failed = scene.intercept(lambda call: call.name in {"KV_PUT", "KV_TXN"}, lose=loss)
    held = acquire(scene.connect(), scene.key)
    assert has_failed.is_set()
    assert [item.create_revision for item in queue(scene)] == [held.revision]
    held.release()
    assert queue(scene) == []


@scenario("lock", on=MEMORY)
def test_unreachable_cluster_is_not_taken_for_a_busy_lock(scene: Scene) -> None:
    client = scene.connect(timeout=0.1)
    scene.stop_all()
    with fails(OUTAGE):
        client.acquire(scene.key, wait=0)


@pytest.mark.timed
@scenario("lock", on=MEMORY)
def test_waiter_keeps_its_place_through_an_outage(scene: Scene) -> None:
    """The outage begins when the key is put, and outlasts the client's timeout."""
    is_cut_off = scene.intercept(
        lambda call: call.name in {"KV_PUT", "KV_TXN"}, scene.stop_all, lose="reply"
    )
    waiter = in_background(scene, partial(acquire, scene.connect(timeout=1), scene.key))
    assert is_cut_off.wait(PATIENCE)
    (place,) = queue(scene)
    with pytest.raises(TimeoutError):
        waiter.result(1.2)
    scene.start_all()
    assert waiter.result(PATIENCE).revision == place.create_revision


@scenario("lock", on=REAL)
def test_holder_and_waiter_survive_a_killed_node(scene: Scene) -> None:
    cluster = scene.engine.cluster
    held = acquire(scene.connect(), scene.key)
    waiter = start_waiting(scene, scene.connect())
    places = queue(scene)
    number = cluster.leader() if scene.engine.name == "raft" else 1
    scene.together(cluster.nodes[number].kill)
    assert held.keep()
    assert queue(scene) == places
    assert not waiter.done()
    held.release()
    assert waiter.result(PATIENCE).revision == places[1].create_revision
    scene.together(partial(cluster.start, number))
