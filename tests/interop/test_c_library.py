"""Behaviour that is specific to the C library, under the sanitizers if this machine has them.

The rules that it shares with the other clients are in tests/kvstore/contract/clients.
"""

import errno
import re
import signal
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

import kvstore
from kvstore._generated import kv
from tests.docs.pages import TIMEOUT, run
from tests.interop.c_library import LIBRARY, CLibrary
from tests.interop.c_store import KV_BAD_REPLY, KV_CONFLICT, CStore, Result, build_driver, connect
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.contract.clients.proxy import Proxy
from tests.kvstore.kvctl.scripted_server import HEADER, item, range_result, serving, status_fields

HOUR_MS = 3_600_000


@pytest.fixture(scope="module")
def driver(library: CLibrary) -> Path:
    return build_driver(library)


@pytest.fixture
def client(driver: Path, cluster: Cluster) -> Iterator[CStore]:
    with connect(driver, cluster.servers) as client:
        yield client


@contextmanager
def listening(path: Path) -> Iterator[socket.socket]:
    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        listener.settimeout(TIMEOUT)
        yield listener


# ---------------------------------------------------------------------- calls


def test_read_has_the_revision(client: CStore, cluster: Cluster) -> None:
    revision = int(client.call("put", b"\0k", b"a\0b").output)
    assert client.call("read", b"\0k").items == [(b"\0k", b"a\0b", revision)]
    assert client.call("delete", b"\0k") == Result()
    missing = Result(code=kv.KV_NOT_FOUND, error=f"{cluster.nodes[0].address}: key not found")
    assert client.call("read", b"\0k") == client.call("get", b"\0k") == missing


def test_items_have_their_create_revision(client: CStore) -> None:
    client.call("watch-after", int(client.call("put", b"other", b"v").output))
    first, _ = (int(client.call("put", b"k", value).output) for value in (b"1", b"2"))
    for command in ("read", "list"):
        assert client.call(command, b"k").create_revisions == [first]
    client.call("delete", b"k")
    assert client.call("watch", b"k", 0, HOUR_MS).create_revisions == [first, first, 0]


def test_items_keep_the_layout_of_the_first_release(library: CLibrary, tmp_path: Path) -> None:
    """Programs that were compiled with that header use this library through the same soname."""
    fields = ("next", "key", "value", "key_size", "value_size", "revision")
    checks = (f"offsetof(struct old, {name}) == offsetof(kv_store_item, {name})" for name in fields)
    (source := tmp_path / "layout.c").write_text(f"""
        #include <kv_store.h>
        struct old {{ void *next, *key, *value; size_t key_size, value_size; uint64_t revision; }};
        _Static_assert({" && ".join(checks)}, "append new fields");
        int main(void) {{}}
        """)
    library.link("layout", source)


def test_watch_without_flags_is_for_one_key(client: CStore) -> None:
    client.call("watch-after", int(client.call("put", b"k", b"0").output))
    client.call("put", b"k2", b"1")
    revision = int(client.call("put", b"k", b"2").output)
    assert client.call("watch", b"k", 0, HOUR_MS).items == [(b"k", b"2", revision)]


def test_registration_follows_its_value_and_reports_a_conflict(client: CStore) -> None:
    for value in (b"starting", b"ready"):
        assert client.call("register", b"k", value, HOUR_MS) == Result()
        assert client.call("get", b"k").output == value.hex()
    client.call("put", b"k", b"other")
    assert client.call("register", b"k", b"ready", HOUR_MS).code == KV_CONFLICT


def test_renewal_keeps_trying_while_its_lease_lasts(client: CStore, cluster: Cluster) -> None:
    """A caller that pauses for a third of the TTL after an error has no other chance."""
    client.call("register", b"k", b"v", 6000)
    for node in cluster.nodes:
        node.faults += ["no_quorum"] * 1000
    start_time = time.monotonic()
    assert client.call("register", b"k", b"v", 6000).code == kv.KV_UNAVAILABLE
    assert time.monotonic() - start_time > 4 - 0.75  # the longest pause between rounds


@pytest.mark.parametrize(("late_puts", "code"), [(1, kv.KV_OK), (2, kv.KV_UNAVAILABLE)])
def test_ttl_that_ends_before_its_put_arrives(
    driver: Path, proxy: Proxy, witness: kvstore.Store, late_puts: int, code: int
) -> None:
    def end_lease() -> None:
        witness.lease_revoke(proxy.received("KV_LEASE_GRANT")[-1].arguments.lease)

    for _ in range(late_puts):
        proxy.intercept("KV_PUT", end_lease)
    with connect(driver, proxy.address) as client:
        result = client.call("put-ttl", b"k", b"v", HOUR_MS)
    assert result[1:3] == (code, False)
    assert (witness.get("k") is None) == ("use a longer ttl_ms" in result.error) == bool(code)


def test_every_code_has_its_name(client: CStore) -> None:
    interface = (LIBRARY.parent / "interfaces" / "kv.x").read_text()
    codes = re.findall(r"const (\w+) = (\d+)", interface.split("- codes */")[1].split("Reasons")[0])
    header = (LIBRARY / "include" / "kv_store.h").read_text()
    codes += re.findall(r"#define (KV_\w+) \((-\d+)\)", header)
    assert len(codes) > 25
    for name, code in codes:
        assert client.call("strerror", int(code)).output.startswith(f"{name}: ")
    assert client.call("strerror", 1000).output == "unknown code"


def test_other_procedures(client: CStore, witness: kvstore.Store) -> None:
    revision = int(client.call("put", b"k", b"v").output)
    assert client.call("txn", b"k") == Result("reply")
    assert client.call("poll", revision) == Result("2")  # the put, and the transaction's delete
    assert client.call("poll", 0) == Result("0")  # returns at once, with a position
    witness.compact(revision + 1)
    assert client.call("poll", revision)[:3] == (str(revision + 1), kv.KV_COMPACTED, False)


@pytest.mark.parametrize("is_write", [False, True])
def test_only_transaction_that_writes_is_a_write(
    driver: Path, cluster: Cluster, proxy: Proxy, *, is_write: bool
) -> None:
    def deny_all() -> None:
        for node in cluster.nodes:
            node.faults.append("denied")

    proxy.intercept("KV_TXN", deny_all, lose="reply")
    with connect(driver, proxy.address) as client:
        assert client.call("txn", b"k" * is_write)[:3] == ("reply", kv.KV_DENIED, is_write)
    assert [header.sequence for header in cluster.headers("KV_TXN")] == [is_write] * 2


def test_option_names_the_only_acceptable_cluster(driver: Path, cluster: Cluster) -> None:
    for cluster_id, code in ((7, kv.KV_OK), (8, kv.KV_WRONG_CLUSTER)):
        with connect(driver, cluster.servers, cluster_id=cluster_id) as client:
            assert client.call("put", b"k")[1:3] == (code, False)


# ---------------------------------------------------------------------- mistakes


def test_bad_arguments_leave_the_store_usable(client: CStore) -> None:
    assert client.call("misuse").output == ""
    assert client.call("list", b"") == Result()


def test_header_may_repeat_the_namespace(driver: Path, cluster: Cluster) -> None:
    with connect(driver, cluster.servers, name_space="shop") as client:
        assert client.call("status") == Result()


def test_null_store_fails_with_the_reason(driver: Path) -> None:
    with connect(driver, "a b") as client:
        assert client.call("misuse").output == client.call("interrupt").output == ""
        for command in ("get", "read", "list", "watch", "put", "delete", "register", "txn"):
            result = client.call(command, b"k", 0, 1000)
            assert result[1:3] == (kv.KV_INVALID, False)
            assert result.error.startswith('"a b" is not an address; write HOST:PORT')


def open_error(driver: Path, servers: str | None, **settings: str) -> str:
    """Return why `kv_store_open` fails, or "". Settings in upper case are variables."""
    variables = {name: value for name, value in settings.items() if name.isupper()}
    options = {name: value for name, value in settings.items() if name.islower()}
    with connect(driver, servers, variables, timeout_ms=0, **options) as client:
        result = client.call("errno")
    assert int(result.output) == (errno.EINVAL if result.error else 0)
    return result.error


@pytest.mark.parametrize(
    "servers", ["", ",", "h:0", "h:65536", "h:1x", "a b", "[::1", "h" * 300, "/" * 108, "h," * 65]
)
def test_invalid_servers(driver: Path, servers: str) -> None:
    assert open_error(driver, servers)


def test_valid_servers(driver: Path) -> None:
    servers = "h, h:65535 ,[::1],[::1]:1,tcp://h:1,unix:///s," + "/" * 107 + ",h" * 57 + ","
    assert open_error(driver, servers) == ""


@pytest.mark.parametrize(
    ("name", "value", "problem"),
    [
        ("KVCTL_SERVER", "h:0", "is not an address"),
        ("KVCTL_TIMEOUT", "1.2.3", "KVCTL_TIMEOUT=1.2.3: write a time"),
        ("KVCTL_TLS", "maybe", "KVCTL_TLS=maybe: use true or false"),
        ("KVCTL_AUTH", "kerberos", "has no Kerberos"),
        ("KVCTL_USER", "app", "needs a user and a password"),
        ("KVCTL_NAMESPACE", "n" * 256, "name_space is too long"),
        ("KVCTL_OVERRIDDEN_SERVER", "", "does not inherit --server.*set KVCTL_SERVER"),
        ("KVCTL_OVERRIDDEN_NAMESPACE", "", "does not inherit --namespace.*set KVCTL_NAMESPACE"),
        ("password", "secret", "needs a user and a password"),
        ("tls_ca", "/missing", "/missing: No such file|TLS"),
    ],
    ids=lambda text: text[:20],
)
def test_invalid_settings(driver: Path, name: str, value: str, problem: str) -> None:
    assert re.search(problem, open_error(driver, None, **{name: value}))


@pytest.mark.parametrize(
    ("servers", "is_local"),
    [
        ("localhost:1,127.0.0.1:1,127.9.9.9:1,[::1]:1,/socket", True),
        ("192.0.2.127:1", False),
        ("[2001:db8::1]:1", False),
        ("localhost.test:1", False),
        ("127.0.0.1.test:1", False),
        ("localhost:1,node.test:1", False),
    ],
)
def test_plain_password_needs_local_servers(driver: Path, servers: str, is_local: bool) -> None:
    """Opening a store makes no connection, so nothing leaves this host if the rule is broken."""
    error = open_error(driver, servers, user="app", password="secret")  # noqa: S106
    assert error == "" if is_local else "a password needs TLS" in error
    assert open_error(driver, servers, user="+default", password="secret") == ""  # noqa: S106


TLS_VARIABLES = ("TLS", "TLS_CA", "TLS_CERT", "TLS_KEY", "TLS_SERVER_NAME")


@pytest.mark.parametrize(
    "name", ["SERVER", "TIMEOUT", "AUTH", "NAMESPACE", "USER", "PASSWORD", *TLS_VARIABLES]
)
def test_variable_with_windows_line_end_is_refused(driver: Path, name: str) -> None:
    error = open_error(driver, None, **{"KVCTL_USER": "app", f"KVCTL_{name}": "app:secret\r"})
    assert error.startswith(f"KVCTL_{name} contains a carriage return; save the file")
    assert "secret" not in error


def test_unused_variable_may_have_windows_line_end(driver: Path) -> None:
    for settings in (
        {"KVCTL_PASSWORD": "x\r", "KVCTL_WATCH_VALUE": "x\r"},
        {"KVCTL_NAMESPACE": "x\r", "name_space": "chosen"},
        {"KVCTL_USER": "x\r", "KVCTL_PASSWORD": "x\r", "user": "app", "password": "x"},
    ):
        assert open_error(driver, None, **settings) == ""


def test_program_under_kvctl_may_name_its_own_target(driver: Path) -> None:
    marks = {"KVCTL_OVERRIDDEN_SERVER": "h:1", "KVCTL_OVERRIDDEN_NAMESPACE": ""}
    assert open_error(driver, "h:1", KVCTL_SERVER="h:1", **marks) == ""
    assert open_error(driver, None, KVCTL_SERVER="h:2", name_space="own", **marks) == ""


def test_variables_apply_only_without_servers(driver: Path) -> None:
    assert open_error(driver, "h:1", KVCTL_TIMEOUT="bad", KVCTL_USER="app") == ""


# ---------------------------------------------------------------------- malformed replies


@pytest.mark.parametrize(
    ("words", "code", "problem"),
    [
        ((1, 0, 0, 0, 1), KV_BAD_REPLY, "not a node of the store"),
        ((1, 0, 0, 0, 3), kv.KV_UNSUPPORTED, "does not know this call"),
        ((1, 1, 1, 1), kv.KV_DENIED, "credential"),
        ((1, 0, 0, 0, 0, *[0] * 13, 1, 0, 0, 2**31), KV_BAD_REPLY, "malformed"),
        ((1, 0, 0, 2**31), KV_BAD_REPLY, "malformed"),
    ],
    ids=["other program", "other procedure", "credential", "huge extension", "huge verifier"],
)
def test_unusable_reply(
    driver: Path, tmp_path: Path, words: tuple[int, ...], code: int, problem: str
) -> None:
    path, body = tmp_path / "socket", struct.pack(f">{len(words)}I", *words)
    with listening(path) as listener, connect(driver, path) as client:
        for _ in range(2):  # the store stays usable
            client.send("get", b"k")
            with listener.accept()[0] as connection:
                xid = connection.recv(1000)[4:8]
                connection.sendall(struct.pack(">I", 2**31 + 4 + len(body)) + xid + body)
                result = client.receive()
            assert result.code == code
            assert problem in result.error


def events(revision: int, offset: int, *kinds: int) -> dict[str, object]:
    changes = tuple(kv.kv_event(kind=kind, item=item(b"k"), previous=None) for kind in kinds)
    return {"events": changes, "next": kv.kv_watch_position(revision=revision, offset=offset)}


@pytest.mark.parametrize(
    ("command", "script"),
    [
        ("list", {"RANGE": replace(range_result(item(b"k")), more=True)}),
        ("watch", {"WATCH": events(5, 1, kv.KV_EVENT_PUT)}),
        ("watch", {"WATCH": events(4, 0)}),
        ("watch", {"WATCH": events(6, 0, 99)}),
    ],
    ids=["endless pages", "endless revision", "watch goes back", "unknown event"],
)
def test_senseless_reply(driver: Path, command: str, script: dict[str, object]) -> None:
    with (
        serving({"STATUS": status_fields()} | script) as (server, _),
        connect(driver, server) as client,
    ):
        client.call("watch-after", 4)
        assert client.call(command, b"k", 0, HOUR_MS)[:2] == ("", KV_BAD_REPLY)


# ---------------------------------------------------------------------- the host process


@pytest.mark.parametrize("is_pid_reused", [False, True])
def test_threads_and_children_lose_no_write(
    client: CStore, witness: kvstore.Store, *, is_pid_reused: bool
) -> None:
    if is_pid_reused:
        client.call("fix-pid")
    client.call("put", b"counter")
    assert client.call("concurrent", 10) == Result()
    assert witness.get("counter").key_version == 1 + 5 * 10


@pytest.mark.parametrize("is_pending", [False, True])
def test_dead_node_neither_raises_nor_swallows_sigpipe(
    driver: Path, cluster: Cluster, tmp_path: Path, *, is_pending: bool
) -> None:
    """The first node can no longer receive, so sending to it fails with EPIPE."""
    path = tmp_path / "socket"
    with listening(path) as listener, connect(driver, f"{path},{cluster.servers}") as client:
        if is_pending:
            client.call("raise-sigpipe")
        client.send("get", b"k")
        with listener.accept()[0] as connection:
            xid = connection.recv(1000)[4:8]
            connection.shutdown(socket.SHUT_RD)
            status = kv.kv_status_result_KV_OK(kv.kv_status_ok(**status_fields()))
            reply = kv.kv_status_reply(replace(HEADER, cluster_id=7), status)
            body = (
                xid + struct.pack(">5I", 1, 0, 0, 0, 0) + kv.KV_V1.KV_STATUS.pack_result(reply, 0)
            )
            connection.sendall(struct.pack(">I", 2**31 + len(body)) + body)
            assert client.receive().code == kv.KV_NOT_FOUND
        assert client.call("has-sigpipe").output == str(int(is_pending))


def test_signal_handlers_run_during_a_call_that_continues(driver: Path, proxy: Proxy) -> None:
    def interrupt() -> None:
        for _ in range(20):
            client.process.send_signal(signal.SIGUSR1)
            lines.append(client.read_line())

    lines: list[str] = []
    is_done = proxy.intercept("KV_PUT", interrupt)
    with connect(driver, proxy.address) as client:
        client.send("put", b"k")
        assert is_done.wait(TIMEOUT)
        assert (lines, client.receive().code) == (["signal"] * 20, kv.KV_OK)


def test_library_imports_nothing_that_affects_the_process(library: CLibrary) -> None:
    """The clients of libtirpc are among those, because they take global locks and block signals."""
    symbols = run("nm", library.directory / "libsunrpc-kv.a").stdout
    names = set(re.findall(r" U (\w+)", symbols))
    assert "xdr_callmsg" in names
    pattern = (
        r"std(out|err)|_*v?[fd]?printf.*|puts|perror|warnx?|_?exit|abort|__assert.*|clnt.*"
        r"|(pthread_)?sig.*|raise|alarm|setitimer|pthread_create|fork|(set|put)env|setlocale|s?rand.*"
    )
    assert {name for name in names if re.fullmatch(pattern, name)} == set()


# ---------------------------------------------------------------------- the header


def test_example_of_the_call_header(library: CLibrary, cluster: Cluster, tmp_path: Path) -> None:
    header = (LIBRARY / "include" / "kv_store_call.h").read_text()
    example = "".join(re.findall(r"(?m)^ \* {5}(.*\n)", header))
    program = f"""
#include "kv_store_call.h"
#include "kv_store_call.h"
int main(int argc, char **argv) {{
    kv_store *store = kv_store_open(argv[argc - 1], &(kv_store_options) {{.timeout_ms = 60000}});
    uint64_t lease = 0;
    {example}
    kv_store_close(store);
    return lease == 0;
}}
"""
    (source := tmp_path / "example.c").write_text(program)
    assert run(library.link("call_example", source), cluster.servers).returncode == 0
    source.write_text(program.replace("kv_lease_grant_reply *", "kv_put_reply *"))
    with pytest.raises(AssertionError, match="incompatible pointer type"):
        library.link("wrong_call_example", source)
