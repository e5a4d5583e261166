"""The C library in examples/c/kv_store.h, under AddressSanitizer if this machine has it."""

from __future__ import annotations

import errno
import re
import shutil
import signal
import socket
import struct
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import kvstore
from kvstore._generated import kv
from kvstore.errors import NoSpaceError
from tests.docs.pages import TIMEOUT, run
from tests.interop.c_programs import HEADERS, SOURCES, STRICT_WARNINGS, copy_examples
from tests.kvstore.cli.scripted_server import commit, error, serving
from tests.kvstore.cluster import Cluster, Kvd
from tests.kvstore.engine.etcd.cluster import EtcdCluster, EtcdNodes
from tests.kvstore.interrupting_relay import InterruptingRelay
from tests.support.environment.host_names import HOSTS, NAME
from tests.support.environment.ports import free_ports

# With a position-independent program, older sanitizers crash at random on newer kernels.
SANITIZERS = ("-no-pie", "-fsanitize=address,undefined", "-fno-sanitize-recover=all")

PUT = kv.KV_V1.KV_PUT.number
STORED = {"commit": commit(1), "previous": None}
NO_EVENTS = {"events": (), "next": kv.kv_watch_position(revision=8, offset=0)}
LATE = error(kv.KV_DEADLINE, "late", executed=kv.KV_EXECUTED_UNKNOWN)
EVICTED = error(kv.KV_SESSION_UNKNOWN, "evicted", executed=kv.KV_EXECUTED_NO)
NO_RECEIPT = error(
    kv.KV_UNSUPPORTED, "full", reason=kv.KV_REASON_NO_RECEIPT, executed=kv.KV_EXECUTED_NO
)


class Result(NamedTuple):
    output: str = ""
    code: int = kv.KV_OK
    may_have_happened: bool = False
    error: str = ""


class Client:
    """One `kv_store`, in a process of c/store_driver.c."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def send(self, command: str, first: bytes | int = b"", second: bytes | int = b"") -> None:
        words = (word.hex() if isinstance(word, bytes) else word for word in (first, second))
        print(command, *words, file=self.process.stdin, flush=True)

    def read_line(self) -> str:
        assert self.process.stdout is not None
        assert self.process.stderr is not None
        line: str = self.process.stdout.readline()
        assert line, (self.process.stderr.read(), self.process.wait())
        return line.removesuffix("\n")

    def receive(self) -> Result:
        output, code, may_have_happened, text = self.read_line().split("\t")
        return Result(output, int(code), may_have_happened == "1", text)

    def call(self, command: str, first: bytes | int = b"", second: bytes | int = b"") -> Result:
        self.send(command, first, second)
        return self.receive()


@contextmanager
def connect(driver: Path, servers: object, retry_seconds: int = 60) -> Iterator[Client]:
    """Start a client. In the end, it must have printed nothing of its own, and leaked nothing."""
    words, pipe = (driver, str(servers), str(retry_seconds)), subprocess.PIPE
    with subprocess.Popen(words, stdin=pipe, stdout=pipe, stderr=pipe, text=True) as process:
        try:
            yield Client(process)
            assert (*process.communicate(timeout=TIMEOUT), process.returncode) == ("", "", 0)
        finally:
            process.kill()


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return copy_examples(tmp_path_factory.mktemp("library"))


@pytest.fixture(scope="module")
def has_sanitizer(directory: Path) -> bool:
    probe = directory.parent / "probe"
    build = run("gcc", *SANITIZERS, "-xc", "-", "-o", probe, input="int main(void) {}")
    return build.returncode == 0 and subprocess.run(probe, check=False).returncode == 0


@pytest.fixture(scope="module")
def driver(directory: Path, *, has_sanitizer: bool) -> Path:
    """Build the driver. It waits a minute for a reply, so that a busy machine causes no retries."""
    shutil.copy(SOURCES / "store_driver.c", directory)
    source = directory / "kv_store.c"
    before, after = source.read_text().split("MARGIN_MS = 1000,")
    source.write_text(f"{before}MARGIN_MS = 60000,{after}")
    flags = " ".join(("-g", *STRICT_WARNINGS, *(SANITIZERS if has_sanitizer else ())))
    resolver = f"LDFLAGS=-Wl,--wrap=getaddrinfo '{SOURCES}/several_addresses.c'"
    build = run("make", "-C", directory, "store_driver", f"CFLAGS={flags}", resolver)
    assert (build.returncode, build.stderr) == (0, ""), build.stderr
    return directory / "store_driver"


@contextmanager
def listening(path: Path) -> Iterator[socket.socket]:
    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        listener.settimeout(TIMEOUT)
        yield listener


# ---------------------------------------------------------------------- calls


def test_name_leads_to_its_other_addresses(driver: Path) -> None:
    """The first node has no result, nothing listens at the second address, and the third works."""
    (port,) = free_ports(1)
    with (
        serving({"PUT": [LATE, STORED]}, at=f"{HOSTS[0]}:{port}") as (_, first),
        serving({"PUT": [STORED, STORED, LATE]}, at=f"{HOSTS[2]}:{port}") as (_, third),
        connect(driver, f"{NAME}:{port}") as client,
    ):
        for _ in range(3):
            assert client.call("put", b"k", b"v").code == kv.KV_OK
    assert [put.header.sequence for put in first.calls["PUT"]] == [1, 3]
    assert [put.header.sequence for put in third.calls["PUT"]] == [1, 2, 3]
    assert not third.calls["SESSION_OPEN"]


@pytest.mark.needs("::1")
def test_name_stays_with_preferred_family(driver: Path) -> None:
    """A policy may deny the node's other family."""
    (port,) = free_ports(1)
    with (
        serving({"PUT": [LATE, STORED]}, at=f"{HOSTS[0]}:{port}"),
        serving({"PUT": error(kv.KV_DENIED, "denied")}, at=f"[::1]:{port}"),
        connect(driver, f"{NAME}:{port}") as client,
    ):
        assert client.call("put", b"k", b"v").code == kv.KV_OK


def test_binary_keys_and_values(driver: Path, tmp_path: Path) -> None:
    key, largest = b"\0k\xff", bytes(range(256)) * (kv.KV_VALUE_MAX // 256)
    with Kvd(tmp_path) as node, connect(driver, node.server) as client:
        for revision, value in enumerate((b"", b"a\0b", largest), 2):
            assert client.call("put", key, value) == Result(str(revision))
            assert client.call("get", key) == Result(value.hex())
        assert client.call("put", key, largest + b"x")[:3] == ("0", kv.KV_TOO_LARGE, False)
        assert client.call("put", b"", b"v")[:3] == ("0", kv.KV_INVALID, False)
        assert client.call("delete", key) == Result()
        missing = Result(code=kv.KV_NOT_FOUND, error=f"{node.server}: key not found")
        assert client.call("get", key) == client.call("delete", key) == missing


def test_other_procedures(driver: Path, tmp_path: Path) -> None:
    with Kvd(tmp_path) as node, connect(driver, f"{tmp_path}/dead,{node.server}") as client:
        client.call("put", b"k", b"v")
        assert client.call("txn", b"k") == Result()
        assert client.call("watch", 2) == Result("2")  # the put, and the transaction's delete
        assert client.call("watch", 2, 1).code == kv.KV_WRONG_CLUSTER
        node.ctl("compact", "3")
        assert client.call("watch", 2)[:3] == ("3", kv.KV_COMPACTED, False)


def test_only_transaction_that_writes_is_a_write(driver: Path) -> None:
    denied = error(kv.KV_DENIED, "no", executed=kv.KV_EXECUTED_NO)
    with serving({"TXN": [LATE, denied] * 2}) as (server, node), connect(driver, server) as client:
        assert client.call("txn", b"k")[:3] == (str(kv.KV_EXECUTED_UNKNOWN), kv.KV_DENIED, True)
        assert client.call("txn")[:3] == (str(kv.KV_EXECUTED_NO), kv.KV_DENIED, False)
    assert [call.header.sequence for call in node.calls["TXN"]] == [1, 1, 0, 0]


@pytest.mark.parametrize(
    "servers", ["", ",", "h:0", "h:65536", "h:1x", "a b", "[::1", "h" * 300, "/" * 108, "h," * 65]
)
def test_invalid_servers(driver: Path, servers: str) -> None:
    assert run(driver, servers, "0", input="").returncode == errno.EINVAL


def test_valid_servers(driver: Path) -> None:
    servers = "h, h:65535,[::1],[::1]:1,tcp://h:1,unix:///s," + "/" * 107 + ",h" * 57 + ","
    assert run(driver, servers, "0", input="").returncode == 0


# ---------------------------------------------------------------------- failures


def test_store_works_again_after_an_outage(driver: Path, tmp_path: Path) -> None:
    path = tmp_path / "socket"
    node = Kvd(tmp_path / "data", "--listen=localhost", f"--listen=unix://{path}")
    with connect(driver, path, retry_seconds=0) as client:
        problem = f"{path}: cannot connect: No such file or directory"
        assert client.call("put", b"k") == Result("0", kv.KV_UNAVAILABLE, error=problem)
        with node:
            assert any(client.call("put", b"k").code == kv.KV_OK for _ in range(20))
            node.kill()
        # The node closed the connection while it was idle, so this put was never sent.
        assert client.call("put", b"k")[1:3] == (kv.KV_UNAVAILABLE, False)


def test_lost_reply_means_that_write_may_have_happened(driver: Path) -> None:
    with (
        serving({"PUT": STORED}) as (server, _),
        InterruptingRelay(int(server.rpartition(":")[2]), kv.KV_V1.program) as relay,
        connect(driver, f"127.0.0.1:{relay.port}", retry_seconds=0) as client,
    ):
        relay.interrupt_call(PUT, is_executed=True)
        assert client.call("put", b"k")[1:3] == (kv.KV_UNAVAILABLE, True)
        assert client.call("put", b"k") == Result("7")


def test_error_of_node_outranks_dead_node(driver: Path, tmp_path: Path) -> None:
    with (
        serving({"GET": error(kv.KV_NO_QUORUM, "no leader")}) as (server, _),
        connect(driver, f"{server},{tmp_path}/a,{tmp_path}/b", retry_seconds=1) as client,
    ):
        assert client.call("get", b"k").error == f"{server}: no leader"


@pytest.mark.parametrize(
    ("replies", "sessions", "code", "may_have_happened"),
    [
        ([LATE, STORED], [1, 1], kv.KV_OK, False),
        ([EVICTED, STORED], [1, 2], kv.KV_OK, False),
        ([LATE, EVICTED, STORED], [1, 1], kv.KV_SESSION_UNKNOWN, True),
        ([NO_RECEIPT, STORED], [1, 0], kv.KV_OK, False),
        ([NO_RECEIPT, LATE, STORED], [1, 0], kv.KV_UNAVAILABLE, True),
        ([LATE, NO_RECEIPT, STORED], [1, 1], kv.KV_UNSUPPORTED, True),
    ],
)
def test_write_leaves_its_session_only_if_it_had_no_effect(
    driver: Path, replies: list[Any], sessions: list[int], code: int, *, may_have_happened: bool
) -> None:
    opened = [{"session": session, "session_opened": 1} for session in (1, 2)]
    with (
        serving({"PUT": replies, "SESSION_OPEN": opened}) as (server, node),
        connect(driver, server) as client,
    ):
        assert client.call("put", b"k")[1:3] == (code, may_have_happened)
    numbers = [(call.header.session, call.header.sequence) for call in node.calls["PUT"]]
    assert numbers == [(session, min(session, 1)) for session in sessions]


@pytest.mark.parametrize(
    ("words", "code", "problem"),
    [
        ((1, 0, 0, 0, 1), kv.KV_UNAVAILABLE, "not a node of the store"),
        ((1, 0, 0, 0, 3), kv.KV_UNSUPPORTED, "Procedure unavailable"),
        ((1, 1, 1, 1), kv.KV_DENIED, "Authentication error"),
        ((1, 0, 0, 0, 0, *[0] * 13, 1, 0, 0, 2**31), kv.KV_UNAVAILABLE, "Can't decode"),
        ((1, 0, 0, 2**31), kv.KV_UNAVAILABLE, "Can't decode"),
    ],
    ids=["other program", "other procedure", "credential", "huge extension", "huge verifier"],
)
def test_unusable_reply(
    driver: Path, tmp_path: Path, words: tuple[int, ...], code: int, problem: str
) -> None:
    path, body = tmp_path / "socket", struct.pack(f">{len(words)}I", *words)
    with listening(path) as listener, connect(driver, path, retry_seconds=0) as client:
        client.send("get", b"k")
        with listener.accept()[0] as connection:
            xid = connection.recv(1000)[4:8]
            connection.sendall(struct.pack(">I", 2**31 + 4 + len(body)) + xid + body)
            result = client.receive()
    assert result.code == code
    assert problem in result.error


@pytest.mark.slow
def test_delete_works_on_full_etcd(driver: Path, tmp_path: Path) -> None:
    with (
        EtcdCluster(tmp_path, f"--quota-backend-bytes={4 << 20}") as etcd,
        EtcdNodes(etcd, count=1) as nodes,
        kvstore.connect(nodes.servers, timeout=TIMEOUT) as store,
        connect(driver, nodes.servers) as client,
    ):
        store.put("k", "v")
        with pytest.raises(NoSpaceError):
            [store.put("large", bytes(1 << 20)) for _ in range(50)]
        assert client.call("put", b"k").code == kv.KV_NO_SPACE
        assert client.call("delete", b"k") == Result()
        assert client.call("get", b"k").code == kv.KV_NOT_FOUND


@pytest.mark.slow
@pytest.mark.never_retried
def test_each_write_counts_once_while_leaders_are_killed(
    driver: Path, tmp_path: Path, *, has_sanitizer: bool
) -> None:
    if not has_sanitizer:
        pytest.skip("needs AddressSanitizer")
    kills, puts_each = 3, 20
    with Cluster(tmp_path) as cluster:
        for _ in range(kills):
            leader = cluster.leader()
            with (
                InterruptingRelay(cluster.nodes[leader].port, kv.KV_V1.program) as relay,
                connect(driver, f"127.0.0.1:{relay.port},{cluster.servers}", 120) as client,
            ):
                assert client.call("put", b"counter").code == kv.KV_OK
                # The leader executes a put, and dies before its writer has the reply.
                is_killed = relay.interrupt_call(PUT, cluster.nodes[leader].kill, is_executed=True)
                assert client.call("concurrent", puts_each) == Result()
            assert is_killed.wait(TIMEOUT)
            cluster.start(leader)
        with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
            assert store.get("counter").key_version == kills * (1 + 5 * puts_each)


# ---------------------------------------------------------------------- the host process


@pytest.mark.parametrize("is_pid_reused", [False, True])
def test_threads_and_children_lose_no_write(
    driver: Path, tmp_path: Path, *, is_pid_reused: bool
) -> None:
    with Kvd(tmp_path) as node, connect(driver, node.server) as client:
        if is_pid_reused:
            client.call("fix-pid")
        client.call("put", b"counter")
        assert client.call("concurrent", 10) == Result()
        with kvstore.connect(node.server, timeout=TIMEOUT) as store:
            assert store.get("counter").key_version == 1 + 5 * 10


@pytest.mark.parametrize("is_pending", [False, True])
def test_dead_node_neither_raises_nor_swallows_sigpipe(
    driver: Path, tmp_path: Path, *, is_pending: bool
) -> None:
    path = tmp_path / "socket"
    with listening(path) as listener, connect(driver, path, retry_seconds=0) as client:
        if is_pending:
            client.call("raise-sigpipe")
        client.send("txn")  # which is too large for the socket's buffer
        with listener.accept()[0] as connection:
            connection.shutdown(socket.SHUT_RDWR)
            assert client.receive().code == kv.KV_UNAVAILABLE
        assert client.call("has-sigpipe").output == str(int(is_pending))


def test_signal_handlers_run_during_a_call_that_continues(driver: Path) -> None:
    def interrupt(_: object) -> object:
        for _ in range(20):
            client.process.send_signal(signal.SIGUSR1)
            assert client.read_line() == "signal"
        is_done.set()
        return NO_EVENTS

    is_done = threading.Event()
    with serving({"WATCH": interrupt}) as (server, node), connect(driver, server) as client:
        client.send("watch", 1)
        assert is_done.wait(TIMEOUT)
        assert client.receive() == Result("0")
    (call,) = node.calls["WATCH"]
    assert call.header.deadline_ms > call.wait_ms


def test_library_imports_nothing_that_affects_the_process(driver: Path) -> None:
    """The clients of libtirpc are among those, because they take global locks and block signals."""
    objects = [driver.parent / "build" / f"kv_{name}.o" for name in ("store", "connection")]
    names = set(re.findall(r" U (\w+)", run("nm", *objects).stdout))
    assert "xdr_callmsg" in names
    pattern = (
        r"std(out|err)|_*v?[fd]?printf.*|puts|perror|warnx?|_?exit|abort|__assert.*|.*sig.*|clnt.*"
    )
    assert {name for name in names if re.fullmatch(pattern, name)} == {"clnt_sperrno"}


# ---------------------------------------------------------------------- the header


def header_example(directory: Path) -> str:
    """Return a program with the example of `KV_STORE_CALL`, which includes the header twice."""
    header = (directory / "kv_store.h").read_text()
    lines = re.findall(r"(?m)^ \* {5}(.*\n)", header.partition("Call any procedure")[2])
    includes = '#include "kv_store.h"\n#include "kv_cache.h"\n' * 2
    return f"""{includes}
int main(int argc, char **argv) {{
    kv_store *store = kv_store_open(argv[argc - 1], 60);
    uint64_t lease = 0;
    {"".join(lines)}
    kv_store_close(store);
    return lease == 0;
}}
"""


@pytest.mark.slow
def test_example_and_command_of_header(tmp_path: Path) -> None:
    directory = copy_examples(tmp_path)
    (directory / "myprog.c").write_text(header_example(directory))
    shutil.copy(tmp_path / "interfaces" / "kv.x", directory)
    (command,) = re.findall("rpcgen kv.x && .*", (directory / "kv_store.h").read_text())
    build = run("sh", "-c", command, cwd=directory)
    assert (build.returncode, build.stderr) == (0, "")
    with serving({"LEASE_GRANT": {"lease": 3, "ttl_ms": 10_000}}) as (server, _):
        assert run(directory / "a.out", server).returncode == 0


@pytest.mark.slow
def test_header_works_in_cxx(driver: Path, tmp_path: Path, *, has_sanitizer: bool) -> None:
    if not shutil.which("g++"):
        pytest.skip("needs g++")
    directory = driver.parent
    source = header_example(directory).replace("{.ttl_ms = 10000}", "{}")
    flags = (f"-I{directory}", f"-I{directory}/build", f"-I{HEADERS}", *STRICT_WARNINGS)
    objects = [directory / "build" / f"kv_{name}.o" for name in ("store", "connection", "xdr")]
    libraries = ("-ltirpc", *(SANITIZERS if has_sanitizer else ()))
    words = ("g++", *flags, *objects, "-xc++", "-", *libraries, "-o", tmp_path / "program")
    assert run(*words, input=source).stderr == ""
    wrong_type = source.replace("kv_lease_grant_reply reply", "kv_put_reply reply")
    assert "distinct pointer types" in run(*words, input=wrong_type).stderr
