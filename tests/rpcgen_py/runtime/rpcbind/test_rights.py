"""Permissions to register and unregister with our portmapper."""

import os
import stat
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from rpcgen_py import Identity, Peer, ProcessCredentials
from rpcgen_py.runtime._generated import rpcbind as rpcb
from rpcgen_py.runtime.errors import AuthError, ConnectError
from rpcgen_py.runtime.rpcbind import portmapper
from rpcgen_py.runtime.rpcbind.client import Rpcbind, Service, user_rpcbind_address
from rpcgen_py.runtime.rpcbind.portmapper import (
    Portmapper,
    PortmapperVersion2,
    PortmapperVersion4,
    Registry,
    RegistryEntry,
    only_local_changes,
)

ROOT = Peer("unix", process=ProcessCredentials(pid=1, uid=0, gid=100))
ALICE = Peer("unix", process=ProcessCredentials(pid=2, uid=1000, gid=100))
BOB = Peer("unix", process=ProcessCredentials(pid=3, uid=1001, gid=0))
LOOPBACK = Peer("tcp", "127.0.0.1", 700)
CALLERS = {"root": ROOT, "alice": ALICE, "bob": BOB, "loopback": LOOPBACK}

MAPPING = rpcb.mapping(300, 1, 6, 1025)
ENTRY = rpcb.rpcb(300, 1, "tcp", "127.0.0.1.4.1", "superuser")
"""The owner in a request is only a claim."""


def change(registry: Registry, version: int, name: str, peer: Peer) -> Any:
    """Call SET or UNSET as `peer`."""
    if version == 2:
        return getattr(PortmapperVersion2(registry), f"PMAPPROC_{name}")(MAPPING, Mock(peer=peer))
    return getattr(PortmapperVersion4(registry), f"RPCBPROC_{name}")(ENTRY, Mock(peer=peer))


@pytest.mark.parametrize("version", [2, 4])
@pytest.mark.parametrize("owner", CALLERS)
def test_only_owner_and_root_can_unregister(owner: str, version: int) -> None:
    for caller, peer in CALLERS.items():
        registry, is_allowed = Registry(), caller in {owner, "root"}
        assert change(registry, version, "SET", CALLERS[owner])
        assert change(registry, version, "SET", peer)  # the same entry, which keeps its owner
        assert change(registry, version, "UNSET", peer) == is_allowed, caller
        assert len(list(registry)) == (not is_allowed), caller


def test_one_foreign_entry_keeps_all_transports() -> None:
    registry = Registry()
    registry.set(RegistryEntry(300, 1, "udp", "127.0.0.1.4.1"))
    assert change(registry, 2, "SET", ALICE)
    assert not change(registry, 2, "UNSET", ALICE)
    assert len(list(registry)) == 2


@pytest.mark.parametrize("version", [rpcb.PMAP_VERS, rpcb.RPCBVERS, rpcb.RPCBVERS4])
@pytest.mark.parametrize(
    ("peer", "is_local"),
    [
        (ALICE, True),
        (LOOPBACK, True),
        (Peer("udp", "::1"), True),
        (Peer("tcp", "192.0.2.1", local_host="192.0.2.2"), False),
        (Peer("udp", "192.0.2.2", local_host="192.0.2.2"), False),
        (Peer("udp", "2001:db8::1"), False),
    ],
)
def test_only_local_callers_can_make_changes(version: Any, peer: Peer, is_local: bool) -> None:
    for procedure in version.procedures:
        is_change = procedure.name.endswith(("_SET", "_UNSET"))
        assert only_local_changes(Identity(0, peer), procedure) == (is_local or not is_change)


def test_portmapper_rejects_remote_registration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Loopback stands for another host."""
    monkeypatch.setattr(portmapper, "is_this_host", lambda _: False)
    with Portmapper() as server:
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with Rpcbind(address) as rpcbind, pytest.raises(AuthError):
            rpcbind.set(Service(300, 1, "tcp", "127.0.0.1.4.1"))


def test_loopback_address_is_hidden_from_remote_callers() -> None:
    registry, remote = Registry(), Peer("tcp", "192.0.2.1", local_host="192.0.2.2")
    assert change(registry, 4, "SET", ALICE)
    look_up = PortmapperVersion4(registry).RPCBPROC_GETADDR
    assert [look_up(ENTRY, Mock(peer=peer)) for peer in (LOOPBACK, remote)] == [ENTRY.r_addr, ""]


@pytest.mark.parametrize(("private", "mode"), [(True, 0o600), (False, 0o666)])
def test_socket_of_private_portmapper_is_private(tmp_path: Path, private: bool, mode: int) -> None:
    with Portmapper(private=private) as server:
        server.listen(f"unix://{tmp_path}/socket")
        assert stat.S_IMODE((tmp_path / "socket").stat().st_mode) == mode


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")
@pytest.mark.parametrize("fault", ["group", "others", "link", "owner"])
def test_directory_of_private_portmapper_must_be_private(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.setattr("rpcgen_py.runtime.rpcbind.client.MAX_UNIX_PATH", 4096)
    (directory := tmp_path / "sunrpc").mkdir(0o700)
    assert Path(user_rpcbind_address().path).parent == directory
    if fault == "link":
        directory.symlink_to(directory.rename(tmp_path / "target"))
    elif fault == "owner":
        status = directory.lstat()
        foreign = os.stat_result((*status[:4], status.st_uid + 1, *status[5:]))
        monkeypatch.setattr(Path, "lstat", lambda _: foreign)
    else:
        directory.chmod(0o710 if fault == "group" else 0o701)
    with pytest.raises(ConnectError, match="must be a directory of yours"):
        user_rpcbind_address()
