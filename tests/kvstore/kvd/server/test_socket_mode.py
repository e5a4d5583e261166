"""The permissions of a node's Unix socket."""

import errno
import socket
import stat
from pathlib import Path
from unittest.mock import Mock

import pytest

import kvstore
from kvstore.errors import KvError
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.server.options import parse
from tests.kvstore.cluster import Kvd
from tests.support.environment.network_namespaces import command, run_in_process


@pytest.mark.deep
@pytest.mark.parametrize(
    ("setup", "mode"),
    [
        ("umask 0", 0o600),
        ("umask 77; export KVD_SOCKET_MODE=660", 0o660),
        ("export KVD_SOCKET_MODE=620", 0o620),
    ],
)
def test_mode_does_not_depend_on_umask(tmp_path: Path, setup: str, mode: int) -> None:
    node = Kvd(tmp_path / "data", "--listen=localhost", f"--listen=unix://{tmp_path}/socket")
    node.program = ["sh", "-c", f'{setup}; exec "$0" "$@"', command("kvd")]
    with node.launched():
        node.wait_until_ready()
        assert stat.S_IMODE((tmp_path / "socket").stat().st_mode) == mode


@pytest.mark.parametrize(
    ("mode", "address", "message"),
    [
        *((mode, "unix:///s", "three octal digits") for mode in ("", "66", "888", "4755", "a+w")),
        *(("600", address, "no socket file") for address in ("localhost", "unix://@s")),
    ],
)
def test_wrong_mode_is_rejected(
    capsys: pytest.CaptureFixture[str], mode: str, address: str, message: str
) -> None:
    with pytest.raises(SystemExit):
        parse([f"--socket-mode={mode}", f"--listen={address}"])
    assert message in capsys.readouterr().err


def test_permission_denied_names_option(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket.socket, "connect", Mock(side_effect=OSError(errno.EACCES, "")))
    message = "Permission denied; check kvd's --socket-mode"
    with pytest.raises(KvError, match=message), kvstore.connect("unix:///s", timeout=0.5) as store:
        store.get("k")
    for words in (["get", "k"], ["member", "list"]):
        result = run_in_process(PROGRAM.run, "--server=unix:///s", "--timeout=0.5", *words)
        assert message in result.stderr
