"""Clients of a user whose local cluster is stopped, while another user listens at its port."""

import asyncio
import json
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import kvstore
from kvstore.errors import WrongClusterError
from kvstore.kvd.local_cluster.cluster_file import CLUSTER_FILE
from kvstore.kvd.local_cluster.directory import default_directory
from kvstore.own_ports import check_port
from tests.kvstore.cluster import Kvd, kvctl
from tests.support.environment.other_users import stranger

pytestmark = pytest.mark.needs("other users", "socket owners")

COLLEAGUE = 61002


def listen_as(user: int, host: str = "127.0.0.1") -> socket.socket:
    with stranger(user):
        return socket.create_server(
            (host, 0), family=socket.AF_INET6 if ":" in host else socket.AF_INET
        )


def record_cluster(directory: Path, *ports: int) -> None:
    directory.mkdir(parents=True, exist_ok=True)
    (directory / CLUSTER_FILE).write_text(json.dumps({"nodes": [{"port": port} for port in ports]}))


@pytest.fixture(autouse=True)
def _own_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


@pytest.fixture
def taken_address() -> Iterator[str]:
    """Yield an address of the user's cluster that a colleague holds, and who must get no call."""
    with listen_as(COLLEAGUE) as listener:
        port = listener.getsockname()[1]
        record_cluster(default_directory(), port)
        yield f"localhost:{port}"
        listener.setblocking(False)
        with suppress(BlockingIOError):
            pytest.fail(f"a client has connected from {listener.accept()[1]}")


def test_python_clients_refuse(taken_address: str) -> None:
    async def put() -> None:
        async with kvstore.connect_async(taken_address) as store:
            await store.put("secret", "x")

    problem = f"user {COLLEAGUE} listens at port"
    with kvstore.connect(taken_address) as store, pytest.raises(WrongClusterError, match=problem):
        store.put("secret", "x")
    with pytest.raises(WrongClusterError, match=problem):
        asyncio.run(put())


@pytest.mark.parametrize("line", ["get key", "--timeout=30 put key secret", "status"])
def test_kvctl_refuses(taken_address: str, tmp_path: Path, line: str) -> None:
    result = kvctl(*line.split(), server=taken_address, XDG_STATE_HOME=str(tmp_path))
    assert result.returncode
    assert b"kvctl cluster start --port" in result.stderr


def test_other_nodes_are_still_used(taken_address: str, kvd: Kvd) -> None:
    with kvstore.connect([taken_address, kvd.server], timeout=30) as store:
        assert store.put("key", "value").revision


@pytest.mark.needs("::1")
def test_localhost_includes_its_second_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVCTL_CLUSTER_DIR", str(tmp_path / "second"))
    with listen_as(COLLEAGUE, "::1") as listener:
        port = listener.getsockname()[1]
        record_cluster(tmp_path / "second", port)
        with pytest.raises(ValueError, match="second"):
            check_port("localhost", port)


@pytest.mark.parametrize(
    ("user", "is_listed", "sudo_user"),
    [
        (0, True, ""),
        (987, True, ""),
        (65534, True, ""),
        (COLLEAGUE, False, ""),
        (1000, True, "1000"),
    ],
    ids=["own", "service", "root in a sandbox", "another port", "sudo"],
)
def test_other_listeners_are_accepted(
    monkeypatch: pytest.MonkeyPatch, user: int, is_listed: bool, sudo_user: str
) -> None:
    monkeypatch.setenv("SUDO_UID", sudo_user)
    with listen_as(user) as listener:
        port = listener.getsockname()[1]
        record_cluster(default_directory(), port if is_listed else 1)
        assert check_port("localhost", port) is None
