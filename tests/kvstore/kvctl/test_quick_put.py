"""The client takes over from the shortcut of `kvctl put` or `del`, and writes at most once."""

import re
import signal
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from subprocess import CompletedProcess

import pytest

from kvstore._generated import kv
from kvstore.client.connect import connect
from kvstore.kvctl import SentCalls
from kvstore.kvctl.main import PROGRAM
from kvstore.kvctl.quick_call import quick_call
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import started
from tests.kvstore.kvctl.scripted_server import commit, serving
from tests.support.environment.network_namespaces import command, run_in_process

OK = "OK (replicated to 3 nodes)\n"

DELETED = {"commit": commit(1), "seen_revision": 6, "deleted": kv.kv_deleted(1, ())}


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as cluster:
        yield cluster


def run_failing_shortcut(servers: str, line: str) -> SentCalls:
    sent_calls = quick_call([f"--server={servers}", *line.split()])
    assert isinstance(sent_calls, dict)
    return sent_calls


def run_client(servers: str, line: str, sent_calls: SentCalls) -> CompletedProcess[str]:
    run = partial(PROGRAM.run, sent_calls=sent_calls)
    return run_in_process(run, f"--server={servers}", *line.split())


def count_writes(cluster: Cluster) -> int:
    with connect(cluster.servers, timeout=60) as store:
        item = store.get("k")
    return item.key_version if item else 0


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
@pytest.mark.parametrize("line", ["put k v", "del k"])
def test_errors_are_those_of_client(
    line: str, faults: str, code: int, text: str, writes: int
) -> None:
    outputs = []
    for is_quick in (True, False):
        with Cluster() as cluster:
            with connect(cluster.servers, timeout=60) as store:
                store.put("k", "old")
            cluster.nodes[0].faults.extend(faults.split())
            server = cluster.nodes[0].address
            sent_calls = run_failing_shortcut(server, line) if is_quick else {}
            result = run_client(server, line, sent_calls)
            key_version = 1 - writes if line == "del k" else 1 + writes
            assert (result.returncode, count_writes(cluster)) == (code, key_version)
        assert text in result.stderr
        outputs.append((result.stdout, re.sub(r"session \d+", "session", result.stderr)))
    assert outputs[0] == outputs[1]


def test_write_is_in_doubt_if_client_fails_before_it_takes_over(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    node.faults.extend(["pass", "unknown_result"])
    sent_calls = run_failing_shortcut(node.address, "put k v")
    result = run_client(node.address, "--timeout=0.000001 put k v", sent_calls)
    assert (result.returncode, count_writes(cluster)) == (3, 1)
    assert "may have happened" in result.stderr


@pytest.mark.parametrize(
    ("line", "procedure", "reply", "output"),
    [
        ("put k v", "PUT", {"commit": commit(3), "previous": None}, OK),
        ("del k", "DELETE", DELETED, "1\n"),
    ],
)
def test_slow_write_is_not_sent_again(
    line: str, procedure: str, reply: dict[str, object], output: str
) -> None:
    def reply_after_handover(_: object) -> dict[str, object]:
        while not has_handed_over:
            time.sleep(0.01)
        return reply

    has_handed_over = False
    with serving({procedure: reply_after_handover}) as (server, scripted):
        try:
            sent_calls = run_failing_shortcut(server, line)
        finally:
            has_handed_over = True
        result = run_client(server, line, sent_calls)
    assert (result.returncode, result.stdout, len(scripted.calls[procedure])) == (0, output, 1)


def test_delete_of_missing_pattern_gives_hint(cluster: Cluster) -> None:
    result = run_client(cluster.servers, "del k*", run_failing_shortcut(cluster.servers, "del k*"))
    assert (result.returncode, result.stdout) == (0, "0\n")
    assert "* is not a wildcard" in result.stderr


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.parametrize("options", [[], ["--timeout=60"]], ids=["shortcut", "client"])
def test_interrupted_delete_reports_no_count(options: list[str], number: int) -> None:
    def interrupt(_: object) -> dict[str, object]:
        has_started.wait()
        process.send_signal(number)
        return DELETED

    has_started = threading.Event()
    with (
        serving({"DELETE": interrupt}) as (server, scripted),
        started(command("kvctl"), "--server", server, *options, "del", "k") as process,
    ):
        has_started.set()
        assert process.communicate(timeout=60) == ("", "")
    assert (process.returncode, len(scripted.calls["DELETE"])) == (-number, 1)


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
        sent_calls = run_failing_shortcut(node.address, "put k v")
        record = sent_calls["KV_SESSION_OPEN"].record
        calls = pool.submit(read_calls_and_recover, listener, len(record) + 28)
        result = run_client(node.address, "put k v", sent_calls)
        assert calls.result().removeprefix(record)[24:] == bytes(4)  # procedure 0
    assert (result.stdout, count_writes(cluster)) == (OK, 1)
