"""Accounts at the RPC port: `kvctl --user`, and `connect(user=, password=)`."""

import json
import os
import shlex
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from select import select
from typing import Any
from unittest.mock import Mock

import pytest

import kvstore
from kvstore.client.connect import parse_store_arguments
from kvstore.errors import InvalidRequestError, PermissionDeniedError
from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.access.accounts import hash_password
from tests.kvstore.cluster import Cluster, Kvd, kvctl, started
from tests.support.environment.network_namespaces import command, first_line

LOGIN: dict[str, Any] = {"user": "app", "password": "a:secret", "timeout": 60}
PUBLIC_STATUS = '[[allow]]\noperations = ["status"]\n'


@cache
def policy(password: str = "a:secret", salt: int = 0) -> str:  # noqa: S107
    """Return a policy that allows only the account "app" anything."""
    return f"""
[[account]]
name = "app"
password = "{hash_password(password, bytes([salt]) * 16)}"

[[allow]]
accounts = ["app"]
operations = ["read", "write", "lease", "status"]
prefixes = ["app/"]
"""


@pytest.fixture(scope="module")
def plain_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")) as node:
        yield node


@pytest.fixture
def node(plain_node: Kvd) -> Kvd:
    plain_node.set_policy(policy())
    return plain_node


def test_store_has_the_rights_of_its_account(node: Kvd) -> None:
    with kvstore.connect(node.server, **LOGIN) as store:
        store.put("app/a", "1")
        for _ in range(3):  # later gets take the fast path
            assert store.get("app/a") is not None
        with pytest.raises(PermissionDeniedError, match="does not let app from"):
            store.get("other")


def test_account_does_not_read_shared_memory(node: Kvd) -> None:
    with kvstore.connect(node.server, local_cache=True, **LOGIN) as store:
        store.get("app/a", consistency="serializable")
        assert (store.cache.reader, store.cache.reason) == (
            None,
            "accounts do not use shared memory",
        )


def test_kvctl_takes_password_from_options_or_environment(node: Kvd) -> None:
    def principal(*words: str, **variables: Any) -> Any:
        result = kvctl("whoami", "-o", "json", *words, server=node.server, **variables)
        return json.loads(result.stdout)["principal"]

    assert principal("--user=app:a:secret") == "app"
    assert principal("--user=app", "--password=a:secret") == "app"
    assert principal(KVCTL_USER="app", KVCTL_PASSWORD=LOGIN["password"]) == "app"


def test_kvctl_asks_for_password_once(node: Kvd, monkeypatch: pytest.MonkeyPatch) -> None:
    getpass = Mock(return_value=LOGIN["password"])
    monkeypatch.setattr("getpass.getpass", getpass)
    monkeypatch.setattr("sys.stdin", Mock(isatty=lambda: True))
    servers = f"--server={node.server},127.0.0.1:{node.port}"
    assert PROGRAM.run([servers, "--user=app", "status"]) == ExitCode.SUCCESS
    getpass.assert_called_once_with("Password for app: ")


def test_kvctl_asks_at_terminal_if_input_is_a_pipe(node: Kvd) -> None:
    user, terminal = os.openpty()
    words = (command("kvctl"), f"--server={node.server}", "--timeout=60", "--user=app")
    script = f"echo v | {shlex.join(map(str, words))} put app/piped"
    try:
        with started(
            "setsid", "--ctty", "--wait", "sh", "-c", script, stdin=terminal, stderr=terminal
        ) as process:
            assert select([user], [], [], 60)[0]
            assert os.read(user, 100).startswith(b"Password for app:")
            os.write(user, b"a:secret\n")
            assert process.wait(60) == ExitCode.SUCCESS
    finally:
        os.close(terminal)
        os.close(user)


def test_whoami_shows_account(node: Kvd, capfd: pytest.CaptureFixture[str]) -> None:
    PROGRAM.run([f"--server={node.server}", "--timeout=60", "--user=app:a:secret", "whoami"])
    words = capfd.readouterr().out.split()
    assert words[:2] == ["account:", "app"]
    assert "verified:" not in words


def test_policy_test_suggests_account(capfd: pytest.CaptureFixture[str]) -> None:
    assert PROGRAM.run(["policy", "test", "no-such-user", "read", "k"]) == ExitCode.USAGE
    assert "account:no-such-user" in capfd.readouterr().err


def test_short_password_is_not_repeated(monkeypatch: pytest.MonkeyPatch) -> None:
    getpass = Mock(return_value="short")
    monkeypatch.setattr("getpass.getpass", getpass)
    monkeypatch.setattr("sys.stdin", Mock(isatty=lambda: True))
    assert PROGRAM.run(["policy", "password"]) == ExitCode.USAGE
    getpass.assert_called_once()


def test_denied_lease_is_named_in_hex(node: Kvd, capfd: pytest.CaptureFixture[str]) -> None:
    node.set_policy('[[allow]]\noperations = ["write", "lease"]\n')
    lease = node.ctl("lease", "grant", "600").split()[1].decode()
    node.ctl("put", "other", "1", f"--lease={lease}")
    node.set_policy(policy())
    account = [f"--server={node.server}", "--timeout=60", "--user=app:a:secret"]
    PROGRAM.run([*account, "lease", "revoke", lease])
    assert f"lease {lease}: this lease has keys" in capfd.readouterr().err


@pytest.mark.parametrize(
    ("server", "account", "message"),
    [
        ("localhost:9001", {"user": "app:secret"}, "password="),
        ("localhost:9001", {"user": "app", "password": b"secret"}, "must be text"),
        ("app:secret@localhost:9001", {}, "user= and password="),
        ("app:secret,1@localhost", {}, "user= and password="),
    ],
)
def test_error_hides_password(server: str, account: dict[str, Any], message: str) -> None:
    with pytest.raises(InvalidRequestError, match=message) as error:
        kvstore.connect(server, **account)
    assert "secret" not in str(error.value)


def test_kvctl_hides_password_in_address(capfd: pytest.CaptureFixture[str]) -> None:
    assert PROGRAM.run(["--server=app:secret@localhost:9001", "status"]) == ExitCode.USAGE
    message = capfd.readouterr().err
    assert "--user=NAME" in message
    assert "secret" not in message


@pytest.mark.parametrize(
    "line",
    [
        "get k --usr=app:hunter2",
        "get k --user app --pasword=hunter2",
        "get k -uapp:hunter2",
        "get k -phunter2",
        "--user app hunter2 get k",
        "whoami --user=app hunter2",
        "policy password hunter2",
    ],
)
def test_usage_error_hides_password(line: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        PROGRAM.parser().parse_args(line.split())
    message = capsys.readouterr().err
    assert (message[:7], "hunter2" in message) == ("kvctl: ", False)


@pytest.mark.parametrize("login", ["--user=app:a:secret", "--user app --password a:secret"])
def test_ps_does_not_show_password(node: Kvd, login: str) -> None:
    words = (f"--server={node.server}", "--timeout=60", *login.split())
    # With `env`, it is a program of its own, and no child of the fork server.
    with started("env", command("kvctl"), *words, "lock", "app/ps") as process:
        assert first_line(process.stdout)
        arguments = Path(f"/proc/{process.pid}/cmdline").read_text().replace("\0", " ")
        process.terminate()
    assert login.replace("a:secret", "********") in arguments


def test_connect_reads_account_from_environment(node: Kvd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVCTL_SERVER", node.server)
    monkeypatch.setenv("KVCTL_USER", "app:a:secret")
    with kvstore.connect(timeout=60) as store:
        store.put("app/a", "1")
    with pytest.raises(InvalidRequestError, match="the password is missing"):
        kvstore.connect(user="other")


async def test_stores_log_in_again_after_new_password(node: Kvd) -> None:
    with kvstore.connect(node.server, **LOGIN) as store:
        async with kvstore.connect_async(node.server, **LOGIN) as async_store:
            for salt in (0, 1):  # the same password with another hash
                node.set_policy(policy(salt=salt))
                store.put("app/a", "1")
                await async_store.put("app/a", "2")
            node.set_policy(policy("another one"))
            with pytest.raises(PermissionDeniedError, match="wrong name or password"):
                store.get("app/a")
            with pytest.raises(PermissionDeniedError, match="wrong name or password"):
                await async_store.get("app/a")


@pytest.mark.parametrize("tls", [None, "preferred"])
def test_password_is_not_sent_without_tls(tls: Any) -> None:
    with pytest.raises(InvalidRequestError, match="a password needs TLS"):
        kvstore.connect("localhost:9001,192.0.2.1:9001", tls=tls, **LOGIN)
    _, _, settings = parse_store_arguments("localhost:9001", tls=tls, **LOGIN)
    with pytest.raises(InvalidRequestError, match="a password needs TLS"):
        settings.for_node("192.0.2.1:9001", seconds=1)  # a node has named it as the leader


@pytest.mark.deep
async def test_account_works_at_followers_and_after_failover(tmp_path: Path) -> None:
    (file := tmp_path / "policy.toml").write_text(policy() + PUBLIC_STATUS)
    with Cluster(tmp_path, f"--initial-policy={file}") as cluster:
        with kvstore.connect(cluster.nodes[cluster.followers()[0]].server, **LOGIN) as store:
            store.put("app/a", "1")
            with pytest.raises(PermissionDeniedError):
                store.put("other", "1")
        with kvstore.connect(cluster.servers, **LOGIN) as store:
            async with kvstore.connect_async(cluster.servers, **LOGIN) as async_store:
                store.put("app/a", "2")
                await async_store.put("app/a", "3")
                cluster.nodes[cluster.leader()].kill()
                store.put("app/a", "4")
                await async_store.put("app/a", "5")
