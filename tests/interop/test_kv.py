"""C clients generated from kv.x: with all-zero headers, and on a follower whose leader stops."""

import random
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Self

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.interop.c_programs import CBuilder, Endpoint, call
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.environment.network_namespaces import PrivateHost, command, first_line, stop

LARGE = random.Random(31).randbytes(kv.KV_VALUE_MAX)  # noqa: S311 (noise, not a secret)
"""The longest allowed value. libtirpc sends it in many fragments."""

VALUES = [b"Hello World", b"", b"\0", b"\0\xff\n binary \0", bytes(range(256)), LARGE]


@pytest.fixture(scope="module", params=["alone", "on etcd"])
def node(tmp_path_factory: pytest.TempPathFactory, request: pytest.FixtureRequest) -> Iterator[Kvd]:
    directory = tmp_path_factory.mktemp("kvd")
    with ExitStack() as stack:
        if request.param == "on etcd":
            # By default, etcd has no room for a key beside the largest value.
            etcd = EtcdCluster(directory, f"--max-request-bytes={kv.KV_REQUEST_MAX}")
            yield stack.enter_context(EtcdKvd(stack.enter_context(etcd)))
        else:
            yield stack.enter_context(Kvd(directory))


def endpoint_of(node: Kvd, *, buffer: int = 0) -> Endpoint:
    return Endpoint("tcp", "127.0.0.1", node.port, buffer=buffer)


def to_hex(value: bytes) -> str:
    """Return a value in the form that kv_client reads and prints."""
    return value.hex() or "."


@pytest.mark.parametrize("buffer", [0, 4_000])  # 0 is libtirpc's default size
def test_values_put_by_c_client(c_builder: CBuilder, node: Kvd, buffer: int) -> None:
    client = c_builder.client("kv")
    # All variants of this test use the same node, so each needs its own keys.
    keys = [f"{c_builder.rpcgen_style}/{buffer}/{number}" for number in range(len(VALUES))]
    lines = [
        line
        for key, value in zip(keys, VALUES, strict=True)
        for line in (
            f"put {to_hex(key.encode())} {to_hex(value)}",
            f"get {to_hex(key.encode())}",
        )
    ]
    replies = call(client, endpoint_of(node, buffer=buffer), lines)
    with kvstore.connect(node.server) as store:
        for index, (key, value) in enumerate(zip(keys, VALUES, strict=True)):
            status, revision = replies[2 * index].split()
            assert status == "put"
            assert replies[2 * index + 1] == f"got {to_hex(value)} {revision} 1"
            assert store.get(key).value == value


def test_value_put_by_kvctl(c_builder: CBuilder, node: Kvd) -> None:
    key = f"by kvctl {c_builder.rpcgen_style}"
    assert node.ctl("put", key, "Hello World").startswith(b"OK (replicated ")
    (reply,) = call(c_builder.client("kv"), endpoint_of(node), [f"get {key.encode().hex()}"])
    assert reply.split()[:2] == ["got", b"Hello World".hex()]


def test_versions_deletions_and_errors(c_builder: CBuilder, node: Kvd) -> None:
    key = f"counted {c_builder.rpcgen_style}".encode().hex()
    calls = [f"put {key} 01", f"put {key} 02", f"get {key}", f"delete {key}", f"get {key}"]
    first_put, second_put, get, delete, last_get = call(
        c_builder.client("kv"), endpoint_of(node), calls
    )
    revision = int(second_put.split()[1])
    assert revision == int(first_put.split()[1]) + 1
    assert get == f"got 02 {revision} 2"
    assert delete == "deleted 1"
    assert last_get == f"code {kv.KV_NOT_FOUND}"
    (empty_key,) = call(c_builder.client("kv"), endpoint_of(node), ["get ."])
    assert empty_key.startswith(f"code {kv.KV_INVALID} ")


def test_lock_shared_with_kvctl(c_builder: CBuilder, node: Kvd) -> None:
    client, name = c_builder.client("kv"), f"shared {c_builder.rpcgen_style}"
    lock_command = ["lock", "--wait-for=0.2", name, "true"]
    (first,) = call(client, endpoint_of(node), [f"lock {name.encode().hex()}"])
    state, lease = first.split()
    assert state == "locked"
    assert kvctl(*lock_command, server=node.server).returncode == ExitCode.LOCK_TAKEN
    second, reserved_key, unlock = call(
        client,
        endpoint_of(node),
        [f"lock {name.encode().hex()}", f"put {b'__lock/x'.hex()} 01", f"unlock {lease}"],
    )
    assert second.startswith("waiting ")
    assert reserved_key.startswith(
        f"code {kv.KV_INVALID} keys that begin with __lock/ are reserved"
    )
    assert unlock == "unlocked"
    call(client, endpoint_of(node), [f"unlock {second.split()[1]}"])
    node.ctl(*lock_command)


def test_values_survive_kill(c_builder: CBuilder, tmp_path: Path) -> None:
    client = c_builder.client("kv")
    with Kvd(tmp_path) as node:
        puts = call(
            client, endpoint_of(node), [f"put {number:04x} {number:08x}" for number in range(50)]
        )
        node.kill()
    with Kvd(tmp_path) as node:
        gets = call(client, endpoint_of(node), [f"get {number:04x}" for number in range(50)])
    revisions = [put.split()[1] for put in puts]
    assert gets == [f"got {number:08x} {revisions[number]} 1" for number in range(50)]


def test_c_client_uses_rpcbind(c_builder: CBuilder, tmp_path: Path) -> None:
    with PrivateHost(rpcbind=True) as host:
        node = host.start(command("kvd"), "--id=1", "--port=9001", f"--data-dir={tmp_path}")
        while "ready" not in (line := first_line(node.stdout)):
            assert line, node.communicate()
        endpoint = Endpoint("tcp", "localhost", port="-")  # the client asks rpcbind
        calls = ["put 6b 76", "get 6b"]  # "k" and "v" in hexadecimal
        put, get = call(c_builder.client("kv"), endpoint, calls, inside=host.inside())
        assert get == f"got 76 {put.split()[1]} 1"


TEMPORARY_ERRORS = {f"code {code}" for code in (kv.KV_NO_QUORUM, kv.KV_NOT_LEADER, kv.KV_DEADLINE)}
"""Errors after which a C program retries its call. Executing these calls twice does no harm."""


class CClient:
    """A process of kv_client, which reads one call per line and prints one line for each reply."""

    def __init__(self, program: Path, port: int) -> None:
        self._command = [str(program), *Endpoint("tcp", "127.0.0.1", port).arguments()]

    def __enter__(self) -> Self:
        self._process = subprocess.Popen(
            self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        return self

    def __exit__(self, *_: object) -> None:
        stop(self._process)

    def try_call(self, *words: object) -> str:
        """Make a call, and return the line of the reply."""
        assert self._process.stdout is not None
        self._process.stdin.write(" ".join(map(str, words)) + "\n")
        self._process.stdin.flush()
        line = self._process.stdout.readline()
        assert line, "the C client ended"
        return line.rstrip("\n")

    def call(self, *words: object) -> list[str]:
        """Make a call, retrying on transient errors. Return the words of the reply."""
        deadline = time.monotonic() + 30.0
        while (reply := self.try_call(*words)).startswith("code"):
            error = reply.split()
            if error == ["code", str(kv.KV_NOT_FOUND)]:
                break
            assert " ".join(error[:2]) in TEMPORARY_ERRORS, reply
            assert time.monotonic() < deadline, reply
            time.sleep(0.05)
        return reply.split()


class Worker(threading.Thread):
    """A thread that repeats the same work with its own C client until it is stopped."""

    def __init__(self, client: CClient, work: Callable[[CClient, int], None]) -> None:
        super().__init__()
        self._client = client
        self._work = work
        self._stopped = threading.Event()
        self.count = 0
        self.error: BaseException | None = None

    def run(self) -> None:
        try:
            with self._client as client:
                while not self._stopped.wait(0.02):
                    self._work(client, self.count)
                    self.count += 1
        except BaseException as error:  # noqa: BLE001 (reported by the test's thread)
            self.error = error

    def request_stop(self) -> None:
        self._stopped.set()

    def stop(self) -> None:
        self.request_stop()
        self.join(60)
        assert not self.is_alive(), "a C client hangs"


def text_to_hex(string: str) -> str:
    return string.encode().hex()


def change_keys(client: CClient, number: int) -> None:
    """Put, get, list and delete keys. Each step checks the result of the one before."""
    key, empty_key = text_to_hex(f"c/{number}/a"), text_to_hex(f"c/{number}/b")
    assert client.call("put", key, text_to_hex(f"{number}"))[0] == "put"
    assert client.call("put", empty_key, ".")[0] == "put"
    assert client.call("get", key)[:2] == ["got", text_to_hex(f"{number}")]
    _ranged, _revision, *items = client.call("range", text_to_hex(f"c/{number}/"))
    assert items == [f"{key}={text_to_hex(str(number))}", f"{empty_key}=."]
    # 0 if a first attempt has deleted the key, but its reply was lost.
    assert client.call("delete", empty_key)[1] in {"0", "1"}
    assert client.call("get", empty_key) == ["code", str(kv.KV_NOT_FOUND)]


class Watcher:
    """The events of a watch, and the position to continue from."""

    def __init__(self, revision: int) -> None:
        self.position: tuple[object, object] = (revision, 0)
        self.events: list[str] = []

    def __call__(self, client: CClient, _number: int) -> None:
        _, revision, offset, *events = client.call("watch", text_to_hex("c/"), *self.position)
        self.position = (revision, offset)
        self.events += events


@pytest.mark.deep
@pytest.mark.parametrize("end", ["killed", "stopped"])
def test_c_clients_survive_change_of_leader(c_builder: CBuilder, tmp_path: Path, end: str) -> None:
    program = c_builder.client("kv")
    with Cluster(tmp_path) as cluster:
        leader_id = cluster.leader()
        port = cluster.nodes[cluster.others(leader_id)[0]].port
        watcher = Watcher(revision=1)
        changes = Worker(CClient(program, port), change_keys)
        watch = Worker(CClient(program, port), watcher)
        changes.start()
        watch.start()
        try:
            assert within(60, lambda: changes.count > 3 or changes.error is not None)
            if end == "killed":
                cluster.nodes[leader_id].kill()
            else:
                errors = cluster.nodes[leader_id].stop()
                assert errors == ""
            old_count = changes.count
            assert within(60, lambda: changes.count > old_count + 3 or changes.error is not None)
        finally:
            changes.stop()
            # The long poll returns on the next change or when it times out.
            with CClient(program, port) as client:
                watch.request_stop()
                client.call("put", text_to_hex("c/last"), text_to_hex("x"))
            watch.stop()
        assert (changes.error, watch.error) == (None, None)
        with CClient(program, port) as client:
            while watcher.events[-1] != f"put:{text_to_hex('c/last')}={text_to_hex('x')}":
                watcher(client, 0)
            _ranged, _revision, *items = client.call("range", text_to_hex("c/"))
    # Applying all events in order must give the content of the store.
    content: dict[str, str] = {}
    for event in watcher.events:
        kind, _, item = event.partition(":")
        if kind == "put":
            key, _, value = item.partition("=")
            content[key] = value
        else:
            content.pop(item)
    assert sorted(f"{key}={value}" for key, value in content.items()) == items
    assert len(items) > changes.count
