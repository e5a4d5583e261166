"""Calls that wait out an outage, up to the caller's timeout, in both clients and in kvctl."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from math import inf
from typing import Any

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.settings import Settings
from kvstore.client.calls.leases import LeaseKeeper
from kvstore.client.calls.locks import TIME_TO_STOP, Candidate
from kvstore.client.drivers.sync_driver import FlowDriver
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.fake_driver import ERROR_REPLIES, FakeDriver
from tests.kvstore.cluster import started, within
from tests.support.environment.network_namespaces import command

pytestmark = pytest.mark.core


def stop_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        cluster.stop(node)


def start_all(cluster: Cluster) -> None:
    for node in cluster.nodes:
        cluster.start(node)


def lock(store: Any) -> None:
    with store.lock("jobs") as held_lock:
        held_lock.check()


def campaign(store: Any) -> None:
    with store.election("jobs").campaign("b") as leadership:
        leadership.check()


def observe(store: Any) -> None:
    while next(store.election("jobs").observe()).value != b"a":
        pass


def watch(store: Any) -> None:
    next(store.watch("k"))


def follow(store: Any) -> None:
    while next(store.follow("k")).kind != "put":
        pass


def register(store: Any) -> None:
    with store.register("me", "here"):
        assert store.get("me").text == "here"


WAITING_CALLS: list[Callable[[Any], None]] = [lock, campaign, observe, watch, follow, register]


@pytest.mark.timed
@pytest.mark.parametrize("wait", WAITING_CALLS)
def test_program_may_start_before_its_cluster(
    cluster: Cluster, connect: Any, caplog: pytest.LogCaptureFixture, wait: Callable[[Any], None]
) -> None:
    stop_all(cluster)
    with connect(cluster.servers, timeout=0.5) as store, ThreadPoolExecutor() as pool:
        pending = pool.submit(wait, store)
        assert within(60, lambda: caplog.records)
        assert "waiting for the cluster: " in caplog.text
        start_all(cluster)
        with kvstore.connect(cluster.servers) as other:
            while not pending.done():
                other.put("k", "v")
                with other.election("jobs").campaign("a"):
                    time.sleep(0.1)
        pending.result()


@pytest.mark.timed
@pytest.mark.parametrize("wait", [lock, campaign, watch])
def test_waiting_continues_after_outage(
    cluster: Cluster,
    connect: Any,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    wait: Callable[[Any], None],
) -> None:
    for module in ("calls.locks", "async_txn_and_watch", "_generated.txn_and_watch"):
        monkeypatch.setattr(f"kvstore.client.{module}.POLL_SECONDS", 0.1)  # make polls fail fast
    with (
        kvstore.connect(cluster.servers) as other,
        connect(cluster.servers, timeout=0.5) as store,
        ThreadPoolExecutor() as pool,
    ):
        with other.lock("jobs", ttl=600.0):
            pending = pool.submit(wait, store)
            min_polls = 2 if wait is watch else 3  # by then, the call is waiting for an event
            assert within(60, lambda: len(cluster.headers("KV_WATCH")) >= min_polls)
            stop_all(cluster)
            assert within(60, lambda: caplog.records)
            start_all(cluster)
            other.put("k", "v")
        pending.result(60)


def test_holder_with_long_ttl_watches_again_after_an_error(
    connect: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.calls.locks.POLL_SECONDS", 0.05)
    with (
        Cluster(size=1) as cluster,
        connect(cluster.servers, timeout=60) as store,
        store.lock("jobs", ttl=90 * 86400) as held_lock,
    ):
        cluster.nodes[0].faults.append("denied")
        assert within(60, lambda: not cluster.nodes[0].faults)
        store.lease_revoke(held_lock.keeper.id)
        assert within(60, lambda: held_lock.lost)


def test_poll_waits_longer_than_a_node_does(connect: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for module in ("async_txn_and_watch", "_generated.txn_and_watch"):
        monkeypatch.setattr(f"kvstore.client.{module}.POLL_SECONDS", 0.02)
    monkeypatch.setattr("kvstore.kvd.service.watches.Watches._wait_time", lambda *_: 0.02)
    with Cluster(size=1) as cluster, connect(cluster.servers, timeout=60) as store:
        watch, start = store.watch("k"), time.monotonic()
        assert watch.poll(wait=0.2) == ()
        assert time.monotonic() - start > 0.15


@pytest.mark.timed
def test_timeout_applies_during_outage(cluster: Cluster, connect: Any) -> None:
    stop_all(cluster)
    with connect(cluster.servers, timeout=0.2) as store:
        for call in (
            lambda: store.watch("k", timeout=0.1),
            store.lock("jobs", wait=0.1).__enter__,
            store.election("jobs").campaign("me", wait=0).__enter__,
            store.lease(10.0).__enter__,
        ):
            with pytest.raises(errors.NodeUnreachableError):
                call()


def test_client_queues_again_after_lost_lease(cluster: Cluster, connect: Any) -> None:
    """Revoke the lease in the cluster, as if only this client had been cut off."""
    with (
        kvstore.connect(cluster.servers) as other,
        connect(cluster.servers) as store,
        ThreadPoolExecutor() as pool,
    ):
        with other.lock("jobs", ttl=600.0) as held_lock:
            pending = pool.submit(lock, store)
            read_queue = partial(other.range, prefix="__lock/jobs~")
            assert within(60, lambda: len(list(read_queue())) == 2)
            (queued,) = (item for item in read_queue() if item.key != held_lock.key)
            other.lease_revoke(queued.lease)
            assert within(60, lambda: len(list(read_queue())) == 2)
            assert queued.key not in {item.key for item in read_queue()}
        pending.result(60)


def test_place_in_queue_survives_outage(cluster: Cluster) -> None:
    """Advance only the client's clock by an hour, since the cluster's stops during an outage."""
    driver = FlowDriver([cluster.servers.split(",")[0]], Settings())
    runner = driver.runner
    hours = 0.0
    runner.clock = lambda: time.monotonic() + 3600 * hours
    candidate = Candidate("jobs", value="", keeper=LeaseKeeper(600.0, time_to_stop=TIME_TO_STOP))
    with kvstore.connect(cluster.servers) as other:
        with other.lock("jobs", ttl=600.0):
            driver.drive(candidate.keeper.grant(runner, runner.deadline_in(60.0)))
            assert not driver.drive(
                candidate.acquire(runner, timeout=60.0, deadline=runner.clock())
            )
            revision = candidate.revision
            hours = 1.0
            # A waiting candidate assumes that its lease still exists.
            assert candidate.keeper.remaining(runner.clock())
        assert driver.drive(candidate.acquire(runner, timeout=60.0, deadline=runner.clock()))
        assert candidate.revision == revision
        assert candidate.keeper.remaining(runner.clock()) > 300.0
        hours = 2.0  # once the lock is held, the lease counts down
        assert not candidate.keeper.remaining(runner.clock())
    driver.close()


@pytest.mark.parametrize("ttl", [9.0, 15.0, 60.0, 600.0])
def test_loss_of_lock_is_reported_in_time_after_compaction(
    ttl: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The holder reads the queue again after a compaction, and the cluster no longer replies."""
    monkeypatch.setitem(ERROR_REPLIES, "compacted", (kv.KV_COMPACTED, 0))
    driver = FakeDriver(["ok", "compacted"], last_outcome="timed_out")
    runner, keeper = driver.runner(nodes=3), LeaseKeeper(ttl, time_to_stop=TIME_TO_STOP)
    candidate = Candidate("jobs", value="", keeper=keeper)
    driver.drive(keeper.grant(runner, runner.deadline_in(5.0)), deadline=inf)
    keeper.checks_expiry = True  # as for the holder
    expiry = driver.now + keeper.time_to_expiry(driver.now)
    driver.drive(candidate.wait_until_lost(runner, timeout=10.0), deadline=inf)
    assert driver.sent[2].procedure == "KV_RANGE"
    assert expiry - driver.now == pytest.approx(keeper.time_to_stop, abs=0.1)


def test_short_leadership_is_observed(cluster: Cluster, store: Any) -> None:
    leaders = store.election("jobs").observe()
    with kvstore.connect(cluster.servers) as other:
        for name in ("a", "b", "c"):
            with other.election("jobs").campaign(name):
                if name == "a":
                    assert next(leaders).value == b"a"
    assert [next(leaders).value for _ in range(2)] == [b"b", b"c"]


def test_observer_continues_with_current_leader_after_compaction(store: Any) -> None:
    election = store.election("jobs")
    leaders = election.observe()
    with election.campaign("a", ttl=3000):
        assert next(leaders).value == b"a"
    with election.campaign("b", ttl=3000):
        store.compact(store.put("other", "v").revision)
        assert next(leaders).value == b"b"


@pytest.mark.timed
def test_kvctl_waits_for_cluster_to_start(cluster: Cluster) -> None:
    stop_all(cluster)
    words = f"--server={cluster.servers}", "--timeout=0.5", "watch", "k", "--count=1"
    with started(command("kvctl"), *words) as process:
        assert process.stderr.readline().startswith("kvctl: waiting for the cluster: cannot reach")
        start_all(cluster)
        with kvstore.connect(cluster.servers) as store:
            while process.poll() is None:
                store.put("k", "v")
                time.sleep(0.01)
        assert process.returncode == 0
