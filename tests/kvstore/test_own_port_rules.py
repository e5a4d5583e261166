"""The users who may listen at a port of the local cluster. They are faked, so no root is needed."""

import json
import os
import sys
from pathlib import Path

import pytest

from kvstore.own_ports import check_port

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

PORTS = 7001, 7002
OWN_USER, SUDO_USER, COLLEAGUE = 61001, 61002, 61003

type Listeners = dict[tuple[str, int], int]


@pytest.fixture
def listeners(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Listeners:
    """Record a cluster in a file of root. Return the owners of the host's listeners."""
    owners: Listeners = {}
    (tmp_path / "cluster.json").write_text(json.dumps({"nodes": [{"port": p} for p in PORTS]}))
    monkeypatch.setenv("KVCTL_CLUSTER_DIR", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("SUDO_UID", str(SUDO_USER))
    monkeypatch.setattr("os.geteuid", lambda: OWN_USER)
    monkeypatch.setattr("_sunrpc_stdlib.socket_owners.listener_owner", owners.get)
    set_file_owner(0, monkeypatch)
    return owners


def set_file_owner(user: int, monkeypatch: pytest.MonkeyPatch) -> None:
    def fstat(descriptor: int) -> os.stat_result:
        status = os.stat(descriptor)
        return os.stat_result((*status[:4], user, *status[5:]))

    monkeypatch.setattr("os.fstat", fstat)


@pytest.mark.parametrize("user", [1000, COLLEAGUE, 65533, 65535, 100_000])
def test_ordinary_user_is_rejected(listeners: Listeners, user: int) -> None:
    listeners["127.0.0.1", PORTS[0]] = user
    with pytest.raises(ValueError, match=f"user {user} listens"):
        check_port("localhost", PORTS[0])


@pytest.mark.parametrize("user", [OWN_USER, SUDO_USER, 0, 999, 65534])
def test_own_user_and_system_services_are_accepted(listeners: Listeners, user: int) -> None:
    listeners["127.0.0.1", PORTS[0]] = user
    check_port("localhost", PORTS[0])


@pytest.mark.parametrize("port", PORTS)
@pytest.mark.parametrize("ip", ["127.0.0.1", "::1"])
def test_each_address_of_each_node_is_checked(listeners: Listeners, ip: str, port: int) -> None:
    listeners[ip, port] = COLLEAGUE
    for host in ip, "localhost":
        with pytest.raises(ValueError, match=f"listens at port {port}"):
            check_port(host, port)


def test_owner_of_the_cluster_file_is_accepted(
    listeners: Listeners, monkeypatch: pytest.MonkeyPatch
) -> None:
    listeners["127.0.0.1", PORTS[0]] = COLLEAGUE
    set_file_owner(COLLEAGUE, monkeypatch)
    check_port("localhost", PORTS[0])
