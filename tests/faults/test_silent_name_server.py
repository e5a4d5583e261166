"""Clients and nodes on a host whose name server does not reply."""

import sys
import time
from collections.abc import Iterator

import pytest

from kvstore.kvctl.base.exit_codes import ExitCode
from tests.support.environment.network_namespaces import PrivateHost, command

UNRESOLVED = "kv1.example.net:9001"

SERVER = "127.0.0.9"

NETWORK_FILES = {
    "resolv.conf": f"nameserver {SERVER}\noptions timeout:60 attempts:1\n",
    "hosts": "127.0.0.1 localhost\n",
    "nsswitch.conf": "hosts: files dns\n",
}

SILENT_SERVER = f"""
import signal, socket
server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
server.bind(("{SERVER}", 53))
print("bound", flush=True)
signal.pause()
"""

TIME_LIMIT = 10.0
"""Time limit in seconds for operations that take less than one second on an idle machine."""


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[PrivateHost]:
    """Yield a host with one node, on port 9002."""
    directory = tmp_path_factory.mktemp("host")
    with PrivateHost(rpcbind=False) as private_host:
        for name, text in NETWORK_FILES.items():
            (directory / name).write_text(text)
            assert (
                private_host.run("mount", "--bind", directory / name, f"/etc/{name}").returncode
                == 0
            )
        wait_for(private_host, "bound", sys.executable, "-c", SILENT_SERVER)
        data_dir = f"--data-dir={directory / 'node'}"
        wait_for(private_host, "ready at", command("kvd"), "--port=9002", data_dir, "--no-rpcbind")
        yield private_host


def wait_for(host: PrivateHost, text: str, *words: str) -> None:
    """Start a command, and wait until it prints `text`."""
    output = host.start(*words).stdout
    assert output is not None
    assert any(text in line for line in output)


ASYNCIO = f"""
import asyncio, kvstore
async def main():
    async with kvstore.connect_async("{UNRESOLVED},localhost:9002") as store:
        print((await store.put("k", "v")).durable_nodes)
asyncio.run(main())
"""


@pytest.mark.parametrize(
    "words",
    [
        (command("kvctl"), f"--server={UNRESOLVED},localhost:9002", "put", "k", "v"),
        (command("kvctl"), f"--server={UNRESOLVED},localhost:9002", "get", "--count-only", "k"),
        (sys.executable, "-c", ASYNCIO),
    ],
)
def test_unresolved_node_is_skipped(host: PrivateHost, words: tuple[str, ...]) -> None:
    start = time.monotonic()
    result = host.run(*words)
    assert (result.returncode, result.stderr) == (0, "")
    assert time.monotonic() - start < TIME_LIMIT


def test_silent_name_server_is_reported(host: PrivateHost) -> None:
    start = time.monotonic()
    result = host.run(command("kvctl"), f"--server={UNRESOLVED}", "--timeout=1", "get", "k")
    assert result.returncode == ExitCode.UNAVAILABLE
    assert "no reply from the name server" in result.stderr
    assert time.monotonic() - start < TIME_LIMIT


def test_node_serves_despite_unresolved_member(host: PrivateHost) -> None:
    servers = "--server=localhost:9002"
    assert host.run(command("kvctl"), servers, "member", "add", UNRESOLVED).returncode == 0
    for _ in range(5):
        start = time.monotonic()
        assert host.run(command("kvctl"), servers, "put", "k", "v").returncode == 0
        assert time.monotonic() - start < TIME_LIMIT
