"""The client takes over from the shortcut of `kvctl put`, and the write happens at most once."""

from __future__ import annotations

import re
import socket
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from subprocess import CompletedProcess

import pytest

from kvstore.cli import sent_calls
from kvstore.cli.main import PROGRAM
from kvstore.cli.quick_call import quick_call
from kvstore.client.connect import connect
from tests.kvstore.cli.scripted_server import commit, serving
from tests.kvstore.client.fake_cluster import Cluster
from tests.support.environment.network_namespaces import run_in_process

OK = "OK (replicated to 3 nodes)\n"


@pytest.fixture(autouse=True)
def forget_sent_calls() -> Iterator[None]:
    yield
    sent_calls.clear()


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


def put(servers: str, *, is_quick: bool = True) -> CompletedProcess[str]:
    """Run the client, after a shortcut that has failed if `is_quick`."""
    words = [f"--server={servers}", "put", "k", "v"]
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
