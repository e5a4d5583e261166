"""Rules for writes: each is applied at most once, and a failure says whether it may have been."""

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from tests.kvstore.contract.clients.adapters import OPERATIONS, PATIENCE, ClientError, decode
from tests.kvstore.contract.clients.engines import QUICK_ELECTION
from tests.kvstore.contract.clients.proxy import Call, Loss
from tests.kvstore.contract.clients.scenes import (
    ETCD,
    MEMORY,
    OUTAGE,
    REAL,
    Scene,
    fails,
    scenario,
    wait_until,
)
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdNodes


def numbers(calls: list[Call]) -> set[tuple[int, int]]:
    return {(call.header.session, call.header.sequence) for call in calls}


def lose_everywhere(scene: Scene, procedure: str, loss: Loss) -> None:
    """Lose the next call or reply of a procedure at each node."""
    for proxy in scene.proxies:
        proxy.intercept(procedure, lose=loss)


# ---------------------------------------------------------------------- sessions


@scenario()
@pytest.mark.parametrize("loss", ["call", "reply"])
def test_write_is_retried_with_the_same_number(scene: Scene, loss: Loss) -> None:
    lose_everywhere(scene, "KV_SESSION_OPEN", loss)
    lose_everywhere(scene, "KV_PUT", loss)
    scene.connect().put(scene.key, "v")
    puts = scene.received("KV_PUT")
    assert (scene.count_writes(), len(numbers(puts))) == (1, 1)
    assert len(puts) > 1


@scenario(on=MEMORY)
def test_transient_errors_and_failed_nodes_are_retried_elsewhere(scene: Scene) -> None:
    faults = ["unknown_result", "busy", "unavailable", "no_quorum", "failed"]
    for count, fault in enumerate(faults, 1):
        leader = scene.memory.nodes[0]
        scene.proxies[0].intercept("KV_PUT", partial(leader.faults.append, fault))
        scene.connect().put(scene.key, fault)
        assert not leader.faults
        assert (scene.count_writes(), len(numbers(scene.received("KV_PUT")))) == (count, count)


@scenario("conditions")
def test_retried_write_gets_the_result_of_its_first_attempt(scene: Scene) -> None:
    client = scene.connect()
    for ttl in (0, 600):
        for procedure in ("KV_TXN", "KV_LEASE_GRANT"):
            lose_everywhere(scene, procedure, "reply")
        revision = client.put(scene.key, "v", if_revision=0, ttl=ttl)
        lose_everywhere(scene, "KV_TXN", "reply")
        assert client.delete(scene.key, if_revision=revision)
    client.put(scene.key, "v")
    lose_everywhere(scene, "KV_DELETE", "reply")
    assert client.delete(scene.key)


@scenario("handle", on=MEMORY)
def test_first_write_opens_one_session_for_all(scene: Scene) -> None:
    client = scene.connect(scene.proxies[0].address)
    client.get(scene.key)
    assert not scene.received("KV_SESSION_OPEN")
    for _ in range(3):
        client.put(scene.key, "v")
    headers = [call.header for call in scene.received("KV_PUT")]
    assert len({header.session for header in headers}) == 1
    # The second number lets the cluster drop the results that the client has seen.
    assert {(h.sequence, h.lowest_unanswered) for h in headers} == {(1, 1), (2, 2), (3, 3)}


@scenario(on=MEMORY)
def test_evicted_session_is_replaced(scene: Scene) -> None:
    """The node cannot know that this was the first attempt, so it calls the result unknown."""
    client = scene.connect()
    client.put(scene.key, "before")
    scene.intercept("KV_PUT", scene.evict_sessions)
    client.put(scene.key, "after")
    *_, rejected, repeated = scene.received("KV_PUT")
    assert rejected.header.session != repeated.header.session
    assert scene.count_writes() == 2


@scenario(on=MEMORY)
def test_doubtful_write_is_not_repeated_in_a_new_session(scene: Scene) -> None:
    scene.evict_sessions_after("KV_PUT")
    client = scene.connect()
    with fails(errors.SessionExpiredError, may_have_happened=True):
        client.put(scene.key, "once")
    assert scene.count_writes() == 1
    client.put(scene.key, "another write, which may open a new session")
    assert scene.count_writes() == 2


# ---------------------------------------------------------------------- failures


@scenario(on=MEMORY)
@pytest.mark.parametrize("faults", ["denied", "busy denied", "unknown_result denied"])
def test_denial_is_returned_at_once_with_the_outcome(scene: Scene, faults: str) -> None:
    proxy, node = scene.proxies[0], scene.memory.nodes[0]
    proxy.intercept("KV_PUT", lambda: node.faults.extend(faults.split()))
    for follower in scene.proxies[1:]:
        follower.stop()
    is_executed = "unknown_result" in faults
    with fails(errors.PermissionDeniedError, "this user may not", may_have_happened=is_executed):
        scene.connect(proxy.address).put(scene.key, "v")
    assert (len(proxy.received("KV_PUT")), scene.count_writes()) == (
        len(faults.split()),
        is_executed,
    )


@scenario(on=MEMORY)
def test_write_that_was_never_sent_has_not_happened(scene: Scene) -> None:
    client = scene.connect(timeout=0.3)

    def is_written() -> bool:
        with suppress(ClientError):
            client.put(scene.key, "v")
            return True
        return False

    scene.stop_all()
    with fails(OUTAGE, "127.0.0"):
        client.put(scene.key, "v")
    scene.start_all()
    wait_until(is_written)
    scene.stop_all()  # this also closes the idle connection
    time.sleep(0.1)  # a connection that has just had a reply counts as open
    with fails(OUTAGE):
        client.put(scene.key, "v")


@scenario(on=MEMORY)
@pytest.mark.parametrize("outage", ["dead", "hung", "no quorum"])
def test_write_without_a_reply_may_have_happened(scene: Scene, outage: str) -> None:
    def begin_outage() -> None:
        for proxy, node in zip(scene.proxies, scene.memory.nodes, strict=True):
            if outage == "no quorum":
                node.faults.extend(["no_quorum"] * 1000)
            else:
                (proxy.stop if outage == "dead" else proxy.hang)()

    # At every node, because a retry can arrive before the outage has reached them all.
    losses = [proxy.intercept("KV_PUT", begin_outage, lose="reply") for proxy in scene.proxies]
    for timeout in (0.7, 10):  # on a busy machine, the first may end before the put is sent
        client = scene.connect(timeout=timeout)
        with pytest.raises(ClientError) as excinfo:
            client.put(scene.key, "v")
        if scene.received("KV_PUT"):
            break
    wait_until(lambda: any(loss.is_set() for loss in losses))
    with fails(OUTAGE, may_have_happened=True):
        raise excinfo.value


@scenario("handle", on=MEMORY)
def test_next_write_cancels_one_that_timed_out(scene: Scene) -> None:
    """Otherwise, the first might arrive late and overwrite the second."""
    proxy = scene.proxies[0]
    client = scene.connect(proxy.address, timeout=1)

    def is_written(value: str) -> bool:  # on a busy machine, a put may end before it is sent
        with suppress(ClientError):
            client.put(scene.key, value)
            return True
        return False

    is_lost = proxy.intercept("KV_PUT", scene.stop_all, lose="call")
    wait_until(lambda: not is_written("late") and is_lost.is_set())
    scene.start_all()
    wait_until(lambda: is_written("new"))
    late, *_, new = (call.header for call in scene.received("KV_PUT"))
    assert new.session == late.session
    assert new.lowest_unanswered == new.sequence > late.sequence


@pytest.mark.deep
@scenario(on=REAL)
def test_each_write_counts_once_while_leaders_are_killed(scene: Scene) -> None:
    """A node executes a put of each client, and dies before any of them has the reply."""
    cluster, rounds = scene.engine.cluster, 2
    proxies = {proxy.target: proxy for proxy in scene.proxies}
    for count in range(1, rounds + 1):
        number = cluster.leader() if scene.engine.name == "raft" else count
        first = proxies[cluster.nodes[number].server]
        kill = partial(scene.together, cluster.nodes[number].kill)
        is_killed = first.intercept("KV_PUT", kill, lose="reply")
        client = scene.connect(f"{first.address},{scene.servers}")
        client.put(scene.key, "v")
        assert is_killed.wait(PATIENCE)
        client.put(scene.key, "v")
        scene.together(partial(cluster.start, number))
        assert scene.count_writes() == 2 * count


# ---------------------------------------------------------------------- deletes


@scenario("delete")
def test_delete_tells_whether_the_key_existed(scene: Scene) -> None:
    """The leader and the followers give the same answers, and keys below the key stay."""
    scene.witness.put(scene.key + "below", "v")
    for proxy in scene.proxies:
        scene.witness.put(scene.key, "v")
        client = scene.connect(proxy.address)
        assert (client.delete(scene.key), client.delete(scene.key)) == (True, False)
    assert scene.witness.count(prefix=scene.key) == 1


@scenario("delete")
@pytest.mark.parametrize("loss", ["call", "reply"])
def test_delete_is_retried_with_the_same_number(scene: Scene, loss: Loss) -> None:
    scene.witness.put(scene.key, "v")
    lose_everywhere(scene, "KV_DELETE", loss)
    assert scene.connect().delete(scene.key)
    deletes = scene.received("KV_DELETE")
    assert (scene.count_writes(), len(numbers(deletes))) == (0, 1)
    assert len(deletes) > 1


@scenario("delete")
@pytest.mark.parametrize("fault", ["closes", "hangs"])
def test_retried_delete_spares_a_newer_value(scene: Scene, fault: str) -> None:
    first = scene.proxies[0]

    def put_again() -> None:
        scene.witness.put(scene.key, "newer")
        if fault == "hangs":
            first.hang()

    scene.witness.put(scene.key, "v")
    has_put = first.intercept("KV_DELETE", put_again, lose="reply")
    assert scene.connect().delete(scene.key)
    assert has_put.wait(PATIENCE)
    assert scene.count_writes() == 1


@scenario("delete", on=MEMORY)
def test_doubtful_delete_is_not_repeated_in_a_new_session(scene: Scene) -> None:
    scene.witness.put(scene.key, "v")
    scene.evict_sessions_after("KV_DELETE")
    with fails(errors.SessionExpiredError, may_have_happened=True):
        scene.connect().delete(scene.key)
    assert (scene.count_writes(), len(numbers(scene.received("KV_DELETE")))) == (0, 1)


@scenario("delete")
def test_lock_key_is_not_deleted(scene: Scene) -> None:
    with scene.witness.lock(scene.kind, ttl=600) as held_lock:
        with fails(errors.InvalidRequestError, "lock"):
            scene.connect().delete(decode(held_lock.key))
        assert scene.witness.get(held_lock.key) is not None


@scenario("delete", on=REAL)
def test_delete_finds_its_key_although_the_leader_is_killed(scene: Scene) -> None:
    cluster = scene.engine.cluster
    scene.witness.put(scene.key, "v")
    number = cluster.leader() if scene.engine.name == "raft" else 1
    first = {proxy.target: proxy for proxy in scene.proxies}[cluster.nodes[number].server]
    kill = partial(scene.together, cluster.nodes[number].kill)
    is_killed = first.intercept("KV_DELETE", kill, lose="reply")
    is_deleted = scene.connect(f"{first.address},{scene.servers}").delete(scene.key)
    assert is_killed.wait(PATIENCE)
    scene.together(partial(cluster.start, number))
    assert (is_deleted, scene.count_writes()) == (True, 0)


@contextmanager
def full_etcd(directory: Path) -> Iterator[EtcdNodes]:
    """Yield a node whose etcd has no space left. Each client has a key with its name."""
    with (
        EtcdCluster(directory, f"--quota-backend-bytes={4 << 20}", *QUICK_ELECTION) as etcd,
        EtcdNodes(etcd, count=1) as nodes,
        kvstore.connect(nodes.servers, timeout=PATIENCE) as store,
    ):
        for kind in OPERATIONS:
            store.put(kind, "v")
            store.put(f"{kind}/doubtful", "v")
        with pytest.raises(errors.NoSpaceError):
            [store.put("large", bytes(1 << 20)) for _ in range(50)]
        yield nodes


@scenario("delete", on=ETCD)
def test_delete_needs_no_session_if_etcd_is_full(scene: Scene) -> None:
    proxy = scene.add_proxy(scene.engine.shared("full", full_etcd).servers)
    client = scene.connect(proxy.address)
    with fails(errors.NoSpaceError):
        client.put(scene.kind, "new")
    assert client.delete(scene.kind)
    assert client.get(scene.kind) is None

    def has_no_session(call: Call) -> bool:
        return call.name == "KV_DELETE" and not call.header.session

    # Without a session, a retry could delete what somebody else has put meanwhile.
    proxy.calls.clear()
    proxy.intercept(has_no_session, lose="reply")
    with fails(OUTAGE, may_have_happened=True):
        client.delete(f"{scene.kind}/doubtful")
    assert sum(map(has_no_session, proxy.calls)) == 1

    # An attempt in the session may still be executed, so the client must not add one without.
    proxy.calls.clear()
    proxy.intercept("KV_DELETE", lose="call")
    with fails(errors.UnsupportedError, may_have_happened=True):
        client.delete(scene.kind)
    assert not any(map(has_no_session, proxy.calls))


# ---------------------------------------------------------------------- sizes


@scenario(on=MEMORY)
def test_sizes_are_checked_before_sending(scene: Scene) -> None:
    client = scene.connect()
    with fails(errors.InvalidRequestError):
        client.put("", "v")
    with fails(errors.SizeLimitError):
        client.put("k" * (kv.KV_KEY_MAX + 1), "v")
    if scene.has("large"):
        with fails(errors.SizeLimitError):
            client.put(scene.key, "v" * (kv.KV_VALUE_MAX + 1))
    assert not scene.received("KV_PUT")
    client.put("k" * kv.KV_KEY_MAX, "v")


@scenario("large", "list", on=MEMORY)
def test_largest_values_and_replies_are_accepted(scene: Scene) -> None:
    client, largest = scene.connect(), decode(bytes(range(256))) * (kv.KV_VALUE_MAX // 256)
    values = {"\0a\xff": largest, "\0b": largest, "\0c": largest[:1_000_000], "\0d": ""}
    for key, value in values.items():
        client.put(key, value)
    assert client.get("\0d") == ""
    is_equal = {entry.key: entry.value for entry in client.items("\0")} == values
    assert is_equal
    assert len({call.arguments.range.page for call in scene.received("KV_RANGE")}) == 1
