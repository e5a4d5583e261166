"""Locks of the C library with signals, forks and pauses.

The rules that they share with Python's are in tests/kvstore/contract/clients.
"""

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from tests.docs.pages import TIMEOUT
from tests.interop.c_library import CLibrary
from tests.interop.c_store import (
    KV_LOCK_LOST,
    KV_LOCK_TIMEOUT,
    CStore,
    Result,
    build_driver,
    connect,
)
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import within
from tests.kvstore.contract.clients.proxy import Proxy

HOUR_MS, NO_LIMIT = 3_600_000, 2**64 - 1
ACQUIRE = "acquire", b"k", b"v", HOUR_MS, NO_LIMIT
INTERRUPTED = Result(
    code=KV_LOCK_TIMEOUT, error="kv_store_interrupt has ended the wait for the lock"
)


@pytest.fixture(scope="module")
def driver(library: CLibrary) -> Path:
    return build_driver(library)


@pytest.fixture
def client(driver: Path, proxy: Proxy) -> Iterator[CStore]:
    """Yield a store whose calls would retry for an hour."""
    with connect(driver, proxy.address, timeout_ms=HOUR_MS) as client:
        assert client.call("status") == Result()
        yield client


def queue_length(witness: kvstore.Store) -> int:
    return witness.count(prefix="__lock/k~")


def remaining_ms(client: CStore) -> int:
    return int(client.call("remaining").output)


def revoke_last_lease(witness: kvstore.Store, proxy: Proxy) -> None:
    witness.lease_revoke(proxy.received("KV_LEASE_GRANT")[-1].arguments.lease)


# ---------------------------------------------------------------------- waiting


@pytest.mark.parametrize("caller", ["handler", "thread"])
def test_interrupt_ends_the_wait_and_leaves_the_queue(
    client: CStore, proxy: Proxy, witness: kvstore.Store, caller: str
) -> None:
    if caller == "thread":
        client.call("start-interrupter")
    with witness.lock("k", ttl=600):
        client.send(*ACQUIRE)
        assert within(TIMEOUT, lambda: proxy.received("KV_WATCH"))
        client.process.send_signal(signal.SIGUSR2)
        assert client.receive() == INTERRUPTED
        assert within(TIMEOUT, lambda: queue_length(witness) == 1)
    assert client.call(*ACQUIRE).code == kv.KV_OK


@pytest.mark.parametrize("procedure", ["KV_SESSION_OPEN", "KV_LEASE_GRANT", "KV_PUT", "KV_RANGE"])
def test_interrupt_ends_each_step(
    client: CStore, proxy: Proxy, witness: kvstore.Store, procedure: str
) -> None:
    """The node executes the call, but its reply never arrives."""

    def interrupt() -> None:
        client.process.send_signal(signal.SIGUSR2)
        results.append(client.receive())

    results: list[Result] = []
    is_done = proxy.intercept(procedure, interrupt, lose="reply")
    client.send(*ACQUIRE)
    assert is_done.wait(TIMEOUT)
    assert results == [INTERRUPTED]
    assert within(TIMEOUT, lambda: queue_length(witness) == 0)


def test_interrupt_ends_the_wait_in_an_outage(
    client: CStore, cluster: Cluster, proxy: Proxy
) -> None:
    def stop_nodes() -> None:
        for node in reversed(cluster.nodes):  # or the client could flee to the second
            cluster.stop(node)

    is_stopped = proxy.intercept("KV_RANGE", stop_nodes, lose="call")
    client.send(*ACQUIRE)
    assert is_stopped.wait(TIMEOUT)
    client.process.send_signal(signal.SIGUSR2)
    assert client.receive() == INTERRUPTED


def test_early_interrupt_ends_only_the_next_wait(client: CStore, proxy: Proxy) -> None:
    client.call("interrupt")
    assert client.call(*ACQUIRE) == INTERRUPTED
    assert not proxy.received("KV_LEASE_GRANT")
    assert client.call(*ACQUIRE).code == kv.KV_OK
    client.call("interrupt")
    assert client.call("renew") == client.call("release") == Result()


def test_signals_neither_end_the_wait_nor_repeat_its_calls(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    with witness.lock("k", ttl=600):
        client.send(*ACQUIRE)
        assert within(TIMEOUT, lambda: proxy.received("KV_WATCH"))
        for _ in range(3):
            client.process.send_signal(signal.SIGUSR1)
            assert client.read_line() == "signal"
    assert client.receive().code == kv.KV_OK
    assert (len(proxy.received("KV_PUT")), len(proxy.received("KV_RANGE"))) == (1, 2)


@pytest.mark.parametrize(("late_puts", "code"), [(2, kv.KV_OK), (3, kv.KV_UNAVAILABLE)])
def test_ttl_that_keeps_ending_before_the_put(
    client: CStore, proxy: Proxy, witness: kvstore.Store, late_puts: int, code: int
) -> None:
    for _ in range(late_puts):
        proxy.intercept("KV_PUT", lambda: revoke_last_lease(witness, proxy))
    result = client.call(*ACQUIRE)
    assert result[1:3] == (code, False)
    assert (queue_length(witness) == 0) == ("use a longer ttl_ms" in result.error) == bool(code)


def test_denied_wait_leaves_the_queue(
    client: CStore, cluster: Cluster, proxy: Proxy, witness: kvstore.Store
) -> None:
    proxy.intercept("KV_RANGE", lambda: cluster.nodes[0].faults.append("denied"))
    assert client.call(*ACQUIRE)[1:3] == (kv.KV_DENIED, False)
    assert within(TIMEOUT, lambda: queue_length(witness) == 0)


# ---------------------------------------------------------------------- holding


def test_child_neither_holds_nor_releases_the_lock(client: CStore, witness: kvstore.Store) -> None:
    client.call(*ACQUIRE)
    client.call("fix-pid")
    client.call("fork")
    assert remaining_ms(client) == 0
    result = client.call("renew")
    assert (result.code, "parent process" in result.error) == (KV_LOCK_LOST, True)
    assert client.call("release") == Result()
    assert client.call("acquire", b"k", b"", HOUR_MS, 0).code == KV_LOCK_TIMEOUT
    client.call("end-child")
    assert (client.call("renew"), queue_length(witness)) == (Result(), 1)


def test_late_renewal_loses_the_lock_for_good(client: CStore, witness: kvstore.Store) -> None:
    """The lease still exists, so the release saves the next holder from waiting for it."""
    client.call(*ACQUIRE)
    client.call("pause-at", 1)
    assert remaining_ms(client) == 0
    assert client.call("renew").code == client.call("renew").code == KV_LOCK_LOST
    assert queue_length(witness) == 1
    assert client.call("release").code == KV_LOCK_LOST
    assert within(TIMEOUT, lambda: queue_length(witness) == 0)


def test_failed_renewal_leaves_the_remaining_time(
    client: CStore, cluster: Cluster, proxy: Proxy
) -> None:
    client.call(*ACQUIRE)
    before = remaining_ms(client)
    proxy.intercept("KV_LEASE_KEEPALIVE", lambda: cluster.nodes[0].faults.append("denied"))
    assert client.call("renew").code == kv.KV_DENIED
    assert 0 < remaining_ms(client) <= before
    assert client.call("renew") == Result()


def test_release_reports_only_a_real_loss(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    client.call(*ACQUIRE)
    revoke_last_lease(witness, proxy)
    assert client.call("release")[1:3] == (KV_LOCK_LOST, False)
    client.call(*ACQUIRE)
    proxy.intercept("KV_LEASE_REVOKE", lose="reply")
    assert client.call("release") == Result()
    assert (client.call("release"), remaining_ms(client)) == (Result(), 0)  # of NULL
