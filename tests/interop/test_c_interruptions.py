"""Watches of the C library that end early, after a signal or `kv_store_interrupt`."""

import os
import signal
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv
from tests.docs.pages import TIMEOUT
from tests.interop.c_library import CLibrary
from tests.interop.c_store import CStore, Result, build_driver, connect
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import Kvd, within
from tests.kvstore.contract.clients.engines import restored
from tests.kvstore.contract.clients.proxy import Call, Proxy
from tests.support.environment.ports import free_ports

HOUR_MS = 3_600_000
Changes = list[tuple[bytes, bytes | None, int]]


@pytest.fixture(scope="module")
def driver(library: CLibrary) -> Path:
    return build_driver(library)


@pytest.fixture
def client(driver: Path, proxy: Proxy) -> Iterator[CStore]:
    """Yield a store that has a revision to watch from. Its calls would retry for an hour."""
    with connect(driver, proxy.address, timeout_ms=HOUR_MS) as client:
        assert watch(client, wait_ms=0) == Result()
        proxy.calls.clear()
        yield client


def watch(client: CStore, key: bytes = b"k", wait_ms: int = HOUR_MS) -> Result:
    return client.call("watch", key, 0, wait_ms)


def next_changes(client: CStore) -> Changes:
    return within(TIMEOUT, lambda: watch(client).items)


def put(witness: kvstore.Store, key: bytes = b"k") -> Changes:
    return [(key, b"v", witness.put(key, "v").revision)]


def long_polls(proxy: Proxy) -> list[Call]:
    return [call for call in proxy.calls if call.is_long_poll]


def max_polls_since(start_time: float) -> int:
    """Return how many polls a watch without signals would have needed."""
    return 1 + int((time.monotonic() - start_time) / 10)


# ---------------------------------------------------------------------- signals


def test_signals_end_watches_but_not_their_poll(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    start_time = time.monotonic()
    client.call("timer", 2)
    for _ in range(50):
        assert watch(client) == Result()
    assert put(witness) == next_changes(client)
    assert len(long_polls(proxy)) <= max_polls_since(start_time)
    assert watch(client) == Result()


def test_slow_poll_outlasts_signals_and_other_calls(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    """The node takes long to reply, as it does if it has many revisions to search."""
    proxy.delays["KV_WATCH"] = 0.3
    changes = put(witness)
    client.call("timer", 5)
    assert within(TIMEOUT, lambda: client.call("read", b"k") and watch(client).items) == changes
    assert len(long_polls(proxy)) == 1


def test_wait_for_a_fixed_time_continues_the_poll(client: CStore, proxy: Proxy) -> None:
    client.call("timer", 2)
    end = time.monotonic() + 9
    for _ in range(20):
        assert watch(client, wait_ms=int((end - time.monotonic()) * 1000)) == Result()
    assert len(long_polls(proxy)) < 10  # a busy machine can delay a command, and so move the end


def test_shorter_wait_is_not_prolonged_by_a_suspended_poll(client: CStore, proxy: Proxy) -> None:
    client.call("timer", 2)
    assert watch(client) == Result()
    client.call("timer", 0)
    (suspended_poll,) = within(TIMEOUT, lambda: long_polls(proxy))
    assert watch(client, wait_ms=1) == Result()
    assert not suspended_poll.is_answered


def test_watch_without_a_wait_sees_all_earlier_changes(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    proxy.delays["KV_WATCH"] = 0.1
    client.call("timer", 2)
    assert watch(client) == Result()
    assert put(witness) == watch(client, wait_ms=0).items
    assert put(witness) == next_changes(client)  # and not the first one again


def test_watch_after_a_long_gap_sees_all_earlier_changes(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    client.call("timer", 2)
    assert watch(client) == Result()
    assert within(TIMEOUT, lambda: long_polls(proxy))
    changes = put(witness)
    assert within(TIMEOUT, lambda: long_polls(proxy)[0].is_answered)
    changes += put(witness)
    client.call("pause-at", 1)
    assert next_changes(client) == changes


def test_no_other_call_takes_the_reply_of_a_suspended_poll(
    driver: Path, cluster: Cluster, witness: kvstore.Store
) -> None:
    """The process is stopped beyond its timeout, at each step of the call that resumes the poll."""
    for step in range(1, 16):
        with connect(driver, cluster.servers) as client:
            client.call("watch-after", put(witness)[0][2])
            client.call("timer", 2)
            assert watch(client) == Result()
            client.call("timer", 0)
            changes, other_changes = put(witness), put(witness, b"other")
            client.call("pause-at", step)
            assert watch(client).items in ([], changes)
            client.call("pause-at", 0)
            client.call("watch-after", changes[0][2] - 1)
            assert watch(client, b"other").items == other_changes


def test_watches_that_take_turns_get_only_their_own_changes(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    proxy.delays["KV_WATCH"] = 0.02
    expected = {key: put(witness, key) for key in (b"a", b"b")}
    received: dict[bytes, Changes] = {}
    client.call("timer", 2)

    def has_both() -> bool:
        for key in expected:
            client.call("watch-after", expected[b"a"][0][2] - 1)
            if changes := watch(client, key).items:
                received[key] = changes
        return len(received) == 2

    within(TIMEOUT, has_both)
    assert received == expected


def test_frequent_signals_do_not_hide_a_hung_node(
    driver: Path, cluster: Cluster, proxy: Proxy, witness: kvstore.Store
) -> None:
    with connect(driver, f"{proxy.address},{cluster.nodes[1].address}") as client:
        watch(client, wait_ms=0)
        client.call("timer", 5)
        proxy.hang()
        proxy.calls.clear()
        assert put(witness) == next_changes(client)
    assert len(proxy.received("KV_WATCH")) <= 1


@pytest.mark.parametrize("revision", [0, 1])
def test_signal_ends_a_watch_in_an_outage(
    driver: Path, cluster: Cluster, proxy: Proxy, revision: int
) -> None:
    """The pauses between rounds still grow, although each call is short."""
    for node in cluster.nodes:
        node.faults += ["no_quorum"] * 1000
    with connect(driver, proxy.address, timeout_ms=HOUR_MS) as client:
        client.call("watch-after", revision)
        client.call("timer", 2)
        start_time = time.monotonic()
        assert within(TIMEOUT, lambda: watch(client).code) == kv.KV_UNAVAILABLE
        results = [watch(client) for _ in range(100)]
        # Only while a poll is on its way to a node can it seem that nothing has changed.
        failures = [result for result in results if result != Result()]
        assert {result.code for result in failures} <= {kv.KV_UNAVAILABLE}
        assert all("no quorum" in result.error for result in failures)
        assert len(proxy.received("KV_WATCH")) <= 8 + 4 * (time.monotonic() - start_time)


@pytest.mark.parametrize("revision", [0, 1])
def test_signals_never_make_an_outage_look_healthy(driver: Path, revision: int) -> None:
    with connect(driver, f"127.0.0.1:{free_ports(1)[0]}", timeout_ms=HOUR_MS) as client:
        client.call("watch-after", revision)
        client.call("timer", 2)
        (result,) = {watch(client) for _ in range(50)}
    assert result.code == kv.KV_UNAVAILABLE
    assert "Connection refused" in result.error


def test_signals_keep_attempts_short_in_a_long_outage(driver: Path, proxy: Proxy) -> None:
    """Each round would otherwise double the time that a hung node gets."""
    proxy.stop()
    with connect(driver, proxy.address, timeout_ms=HOUR_MS) as client:
        client.call("timer", 2)
        for _ in range(8):
            client.call("pause-at", 1)  # which skips the pause before the next round
            assert watch(client).code == kv.KV_UNAVAILABLE
        proxy.start()
        assert within(TIMEOUT, lambda: watch(client) == Result())
    assert proxy.received("KV_STATUS")[0].header.deadline_ms <= 3000


def test_restore_is_reported_despite_signals(driver: Path, tmp_path: Path) -> None:
    with Kvd(tmp_path / "old") as node, connect(driver, node.server) as client:
        node.ctl("snapshot", "save", str(tmp_path / "backup"))
        client.call("watch-after", int(client.call("put", b"k").output))
        client.call("timer", 2)
        assert watch(client) == Result()
        node.stop()
        with restored(node, tmp_path / "backup"):
            assert within(TIMEOUT, lambda: watch(client).code == kv.KV_COMPACTED)


# ---------------------------------------------------------------------- kv_store_interrupt


def interrupt_watch(client: CStore, pid: int = 0) -> Result:
    """Interrupt a watch that was sent. See `on_signal` and `interrupt_on_signal` in the driver."""
    os.kill(pid or client.process.pid, signal.SIGUSR2)
    return client.receive()


@pytest.mark.parametrize("caller", ["handler", "thread"])
def test_interrupt_ends_the_current_watch_and_loses_nothing(
    client: CStore, proxy: Proxy, witness: kvstore.Store, caller: str
) -> None:
    if caller == "thread":
        client.call("start-interrupter")
    client.send("watch", b"k", 0, HOUR_MS)
    assert within(TIMEOUT, lambda: long_polls(proxy))
    assert interrupt_watch(client) == Result()
    assert put(witness) == watch(client).items


def test_interrupt_ends_only_the_next_watch(client: CStore, witness: kvstore.Store) -> None:
    changes = put(witness)
    client.call("interrupt")
    client.call("interrupt")
    assert client.call("list", b"k").items == changes
    assert watch(client) == Result()
    assert watch(client).items == changes
    client.call("interrupt")
    assert client.call("poll", changes[0][2]) == Result("0")
    assert client.call("poll", changes[0][2]) == Result("1")


@pytest.mark.parametrize("revision", [0, 1])
@pytest.mark.parametrize("fault", ["refuses", "hangs", "drops packets", "stops within a reply"])
def test_interrupt_ends_a_watch_in_an_outage(driver: Path, fault: str, revision: int) -> None:
    """Trying each node once would take longer than the driver may live."""
    with ExitStack() as stack:
        server = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        server.settimeout(TIMEOUT)
        address = server.getsockname()
        if fault == "refuses":
            server.close()
        elif fault == "drops packets":  # because its backlog is full
            stack.enter_context(socket.create_connection(address))
        servers = ",".join([f"127.0.0.1:{address[1]}"] * 64)
        client = stack.enter_context(connect(driver, servers, timeout_ms=HOUR_MS))
        client.call("start-interrupter")
        client.call("watch-after", revision)
        client.send("watch", b"k", 0, HOUR_MS)
        if fault == "stops within a reply":
            stack.enter_context(server.accept()[0]).sendall(b"\x80\0\1\0")
        time.sleep(0.05)  # only so that the watch has usually begun
        assert interrupt_watch(client) == Result()


def test_regular_interrupts_do_not_keep_a_watch_at_a_hung_node(
    driver: Path, cluster: Cluster, proxy: Proxy, witness: kvstore.Store
) -> None:
    def watch_briefly() -> Changes:
        client.send("watch", b"k", 0, HOUR_MS)
        time.sleep(0.2)
        return interrupt_watch(client).items

    proxy.hang()
    changes = put(witness)
    with connect(driver, f"{proxy.address},{cluster.nodes[1].address}") as client:
        client.call("watch-after", changes[0][2] - 1)
        assert within(TIMEOUT, watch_briefly) == changes


def test_parent_and_child_have_their_own_watches_and_interrupts(
    client: CStore, proxy: Proxy, witness: kvstore.Store
) -> None:
    client.send("watch", b"k", 0, HOUR_MS)
    assert within(TIMEOUT, lambda: long_polls(proxy))
    assert interrupt_watch(client) == Result()
    child = int(client.call("fork").output)
    client.call("start-interrupter")
    client.send("watch", b"k", 0, HOUR_MS)
    assert within(TIMEOUT, lambda: len(long_polls(proxy)) > 1)
    assert interrupt_watch(client, child) == Result()
    changes = put(witness)
    assert watch(client).items == changes
    client.call("interrupt")
    client.call("end-child")
    assert watch(client).items == changes
