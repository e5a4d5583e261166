"""The client takes over from the shortcut of `kvctl put`, and the write happens at most once."""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from subprocess import CompletedProcess

import pytest

from kvstore._generated import kv
from kvstore.cli import sent_calls
from kvstore.cli.main import PROGRAM
from kvstore.cli.quick_call import quick_call
from kvstore.client.connect import connect
from tests.kvstore.cli.scripted_server import commit, error, serving
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.interrupting_relay import InterruptingRelay
from tests.support.environment.network_namespaces import run_in_process

OK = "OK (replicated to 3 nodes)\n"
PUT, SESSION_OPEN = kv.KV_V1.KV_PUT.number, kv.KV_V1.KV_SESSION_OPEN.number


@pytest.fixture(autouse=True)
def forget_sent_calls() -> Iterator[None]:
    yield
    sent_calls.clear()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


def put(servers: str, *, is_quick: bool = True, key: str = "k") -> CompletedProcess[str]:
    """Run the client, after a shortcut that has failed if `is_quick`."""
    words = [f"--server={servers}", "put", key, "v"]
    assert not is_quick or quick_call(words) is None
    return run_in_process(PROGRAM.run, *words)


def count_writes(cluster: Cluster) -> int:
    with connect(cluster.servers, timeout=60) as store:
        item = store.get("k")
    return item.key_version if item else 0


@pytest.mark.never_retried
@pytest.mark.parametrize(
    ("faults", "code", "text", "writes"),
    [
        ("unavailable", 0, "", 1),
        ("denied", 4, "nothing was changed", 0),
        ("pass busy", 0, "", 1),
        ("pass unknown_result", 0, "", 1),
        ("pass denied", 4, "nothing was changed", 0),
        ("pass unknown_result denied", 4, "may have happened", 1),
        ("pass unknown_result forget_sessions", 3, "may have happened", 1),
    ],
)
def test_errors_are_those_of_client(faults: str, code: int, text: str, writes: int) -> None:
    outputs = []
    for is_quick in (True, False):
        with Cluster() as cluster:
            cluster.nodes[0].faults.extend(faults.split())
            result = put(cluster.nodes[0].address, is_quick=is_quick)
            assert (result.returncode, count_writes(cluster)) == (code, writes)
        assert text in result.stderr
        outputs.append((result.stdout, re.sub(r"session \d+", "session", result.stderr)))
    assert outputs[0] == outputs[1]


@pytest.mark.never_retried
@pytest.mark.parametrize("procedure", [SESSION_OPEN, PUT])
@pytest.mark.parametrize("is_executed", [False, True])
def test_lost_connection_is_retried(cluster: Cluster, procedure: int, *, is_executed: bool) -> None:
    port = int(cluster.nodes[0].address.rpartition(":")[2])
    with InterruptingRelay(port, kv.KV_V1.program) as relay:
        interrupted = relay.interrupt_call(procedure, is_executed=is_executed)
        assert put(f"127.0.0.1:{relay.port}").stdout == OK
    assert interrupted.is_set()
    assert count_writes(cluster) == 1


@pytest.mark.never_retried
@pytest.mark.parametrize("fault", ["drop_call", "lose_reply"])
def test_unanswered_put_is_retried_at_next_node(cluster: Cluster, fault: str) -> None:
    cluster.leader = cluster.nodes[1]
    cluster.nodes[0].faults.extend(["pass", fault])
    assert put(cluster.servers).stdout == OK
    assert count_writes(cluster) == 1
    assert len({(header.session, header.sequence) for header in cluster.headers("KV_PUT")}) == 1


def test_slow_put_is_not_sent_again() -> None:
    def reply_after_handover(_: object) -> dict[str, object]:
        while not has_handed_over:
            time.sleep(0.01)
        return {"commit": commit(1), "previous": None}

    has_handed_over = False
    with serving({"PUT": reply_after_handover}) as (server, scripted):
        try:
            assert quick_call([f"--server={server}", "put", "k", "v"]) is None
        finally:
            has_handed_over = True
        assert put(server, is_quick=False).returncode == 0
    assert len(scripted.calls["PUT"]) == 1


def test_evicted_session_is_replaced() -> None:
    evicted = error(kv.KV_SESSION_UNKNOWN, "evicted", executed=kv.KV_EXECUTED_NO)
    script = {
        "SESSION_OPEN": [{"session": number, "session_opened": 1} for number in (5, 6)],
        "PUT": [evicted, {"commit": commit(1), "previous": None}],
    }
    with serving(script) as (server, scripted):
        assert put(server).returncode == 0
    assert [call.header.session for call in scripted.calls["PUT"]] == [5, 6]


def test_silent_node_gets_keepalive_call(cluster: Cluster) -> None:
    """This is how the client notices a dead node after a second, long before the call's timeout."""
    node = cluster.nodes[0]
    cluster.stop(node)
    host, _, port = node.address.rpartition(":")

    def read_calls_and_recover(listener: socket.socket, size: int) -> bytes:
        with listener, listener.accept()[0] as connection:
            calls = connection.recv(size, socket.MSG_WAITALL)
        cluster.start(node)
        return calls

    with socket.create_server((host, int(port))) as listener, ThreadPoolExecutor() as pool:
        assert quick_call([f"--server={node.address}", "put", "k", "v"]) is None
        _, record, *_ = sent_calls["KV_SESSION_OPEN"]
        calls = pool.submit(read_calls_and_recover, listener, len(record) + 28)
        result = run_in_process(PROGRAM.run, f"--server={node.address}", "put", "k", "v")
        assert calls.result().removeprefix(record)[24:] == bytes(4)  # procedure 0
    assert (result.stdout, count_writes(cluster)) == (OK, 1)


@pytest.mark.parametrize("key", ["", "k" * (kv.KV_KEY_MAX + 1)])
def test_invalid_key_is_not_sent(cluster: Cluster, key: str) -> None:
    assert put(cluster.servers, key=key).returncode == 2
    assert not cluster.nodes[0].received


@pytest.mark.parametrize("words", ["get k", "put k v"])
def test_reinstalled_node_is_skipped(cluster: Cluster, words: str) -> None:
    """A node that has just started alone rejects the first call of a client that knows several."""
    with connect(cluster.servers, timeout=60) as store:
        store.put("k", "old")
    with Cluster(size=1, cluster_id=8) as reinstalled:
        reinstalled.nodes[0].engine.seconds_with_leader = lambda: 0.0  # type: ignore[method-assign]
        line = [f"--server={reinstalled.servers},{cluster.servers}", *words.split()]
        assert quick_call(line) is None
        assert run_in_process(PROGRAM.run, *line).stdout == ("old\n" if "get" in line else OK)
        assert not reinstalled.headers("KV_PUT")
