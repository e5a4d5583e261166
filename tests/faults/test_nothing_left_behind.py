"""Leftovers of a node on its host. After the node stops, only its data may remain."""

import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore.kvd.storage.preallocator import SPARE_NAME
from tests.kvstore.cluster import BUSY_WARNINGS, READY_WITHIN
from tests.kvstore.kvd.registered_kvd import RegisteredKvd
from tests.support.environment.network_namespaces import PrivateHost, command, first_line

pytestmark = pytest.mark.deep

SOCKET = "/run/kvd.sock"


@pytest.fixture
def host() -> Iterator[PrivateHost]:
    with PrivateHost(rpcbind=True) as private_host:
        yield private_host


def host_state(host: PrivateHost) -> dict[str, Any]:
    """Return everything that a node could leave on its host outside its data directory."""
    return {
        "processes": len(host.process_ids()),
        "files in /run": sorted(str(path) for path in (host.root / "run").rglob("*")),
        "shared memory": sorted(path.name for path in (host.root / "dev/shm").iterdir()),
        "System V": [
            host.run("cat", f"/proc/sysvipc/{kind}").stdout.splitlines()[1:]
            for kind in ("shm", "sem", "msg")
        ],
        "registrations": sorted(
            tuple(line.split()) for line in host.run("rpcinfo", "-p").stdout.splitlines()
        ),
        "listening": sorted(
            tuple(line.split()[:5]) for line in host.run("ss", "-Hltxun").stdout.splitlines()
        ),
    }


def start(host: PrivateHost, directory: Path) -> RegisteredKvd:
    options = ("--listen=localhost", f"--listen=unix://{SOCKET}", "--http-port=9100")
    node = RegisteredKvd(
        host, directory / "node", f"--cluster-key-file={directory / 'key'}", *options
    )
    node.start()
    return node


def use(host: PrivateHost, directory: Path) -> None:
    """Make the node open every kind of resource: connections, a snapshot, and a watch."""
    kvctl = (
        command("kvctl"),
        f"--cluster-key-file={directory / 'key'}",
        f"--server=unix://{SOCKET}",
    )
    watch = host.start(*kvctl, "watch", "--prefix", "k", "--rev=1")
    for words in (
        ("put", "k", "v"),
        ("lease", "grant", "60"),
        ("snapshot", "save", str(directory / "saved")),
        ("hash",),
    ):
        result = host.run(*kvctl, *words)
        assert result.returncode == 0, result
    (directory / "saved").unlink()
    assert first_line(watch.stdout) == "PUT"
    watch.kill()
    watch.communicate()


@pytest.mark.parametrize("end", ["SIGTERM", "SIGINT", "SIGKILL, and started again"])
def test_stopped_node_leaves_only_its_data(host: PrivateHost, tmp_path: Path, end: str) -> None:
    key = tmp_path / "key"
    key.write_text("0" * 64)
    key.chmod(0o600)
    before = host_state(host)
    node = start(host, tmp_path)
    assert host_state(host) != before
    use(host, tmp_path)
    if end.startswith("SIGKILL"):
        node.kill()
        node = start(host, tmp_path)
        use(host, tmp_path)
    node.process.send_signal(signal.SIGINT if end == "SIGINT" else signal.SIGTERM)
    _, errors = node.process.communicate(timeout=READY_WITHIN)
    assert (node.process.returncode, BUSY_WARNINGS.sub("", errors)) == (0, "")
    assert host_state(host) == before
    # One spare segment stays in the data directory.
    assert {path.name for path in (tmp_path / "node").rglob("*.tmp")} <= {SPARE_NAME}
