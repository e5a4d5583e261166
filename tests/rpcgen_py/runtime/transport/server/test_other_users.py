"""Listening sockets on a host with other users."""

import socket
import stat
from contextlib import suppress
from pathlib import Path

import pytest

from rpcgen_py import Server
from tests.rpcgen_py.runtime.rpcbind_hosts import as_user
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import NOBODY


@pytest.mark.needs("other users")
@pytest.mark.parametrize("host", ["localhost", "0.0.0.0"])
def test_udp_port_is_not_shared_with_other_user(host: str) -> None:
    (port,) = free_ports(1)
    with as_user(NOBODY):
        stranger = socket.socket(type=socket.SOCK_DGRAM)
    with stranger:
        for option in (socket.SO_REUSEADDR, socket.SO_REUSEPORT):
            stranger.setsockopt(socket.SOL_SOCKET, option, 1)
        with Server() as server:
            server.listen(f"udp://{host}:{port}")
            with pytest.raises(OSError, match="in use"):
                stranger.bind(("127.0.0.1", port))
        stranger.bind(("127.0.0.1", port))
        with Server() as server, pytest.raises(OSError, match="in use"):
            server.listen(f"udp://{host}:{port}")


def test_mode_is_set_before_listening(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path, modes = tmp_path / "socket", []
    with Server() as server:
        monkeypatch.setattr(socket.socket, "listen", lambda *_: modes.append(path.stat().st_mode))
        server.listen(f"unix://{path}", mode=0o620)
    assert modes == [stat.S_IFSOCK | 0o620]


def test_every_mode_is_accepted(tmp_path: Path) -> None:
    for mode in range(0o1000):
        path = tmp_path / f"{mode:o}"
        with Server() as server:
            server.listen(f"unix://{path}", mode=mode)
            assert stat.S_IMODE(path.stat().st_mode) == mode


def test_mode_does_not_follow_planted_link(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    secret = tmp_path / "secret"
    secret.touch(0o600)
    with Server() as server, suppress(OSError):
        monkeypatch.setattr(socket.socket, "bind", lambda _, path: Path(path).symlink_to(secret))
        server.listen(f"unix://{tmp_path}/socket", mode=0o666)
    assert stat.S_IMODE(secret.stat().st_mode) == 0o600
