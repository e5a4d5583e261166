"""Passwords and private keys in files that every user can read."""

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.kvd.server.options import parse

ETCD = "--engine=etcd://localhost", "--etcd-login=login"
ACCOUNT = "user = 'kvd'\npassword = 'secret'"


@pytest.fixture(autouse=True)
def directory(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Work in a directory that every user can enter, with the world-readable file `public`."""
    with tempfile.TemporaryDirectory(dir="/tmp") as name:
        monkeypatch.chdir(name)
        Path().chmod(0o755)
        write("public", "", 0o644)
        write("private", "", 0o600)
        yield Path(name)


def write(name: str, text: str, mode: int) -> None:
    Path(name).write_text(text)
    Path(name).chmod(mode)


@pytest.mark.parametrize(
    ("options", "login", "file"),
    [
        (ETCD, ACCOUNT, "login"),
        (ETCD, "tls-ca = 'public'\ntls-cert = 'private'\ntls-key = 'public'", "public"),
        (ETCD, "tls-ca = 'private'\ntls-cert = 'public'", "public"),
        (("--tls-cert=private", "--tls-key=public"), "", "public"),
        (("--tls-cert=public",), "", "public"),
        (("--keytab=public",), "", "public"),
    ],
)
def test_world_readable_secret_is_refused(
    capsys: pytest.CaptureFixture[str], options: tuple[str, ...], login: str, file: str
) -> None:
    write("login", login, 0o644)
    with pytest.raises(SystemExit):
        parse(options)
    assert f"; run: chmod 600 {file}" in capsys.readouterr().err
    Path(file).chmod(0o640)
    assert not parse(options).warnings


def test_certificates_may_be_public() -> None:
    write("login", "tls-ca = 'public'\ntls-cert = 'public'\ntls-key = 'private'", 0o644)
    assert not parse([*ETCD, "--tls-cert=public", "--tls-key=private", "--tls-ca=public"]).warnings


def test_private_directory_protects_a_secret(directory: Path) -> None:
    write("login", ACCOUNT, 0o644)
    directory.chmod(0o700)
    assert not parse(ETCD).warnings


def test_read_only_root_file_system_is_no_mounted_secret(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """Make the file look like one in /etc under systemd's ProtectSystem."""
    write("login", ACCOUNT, 0o644)
    real_stat, own = Path.stat, Path().stat()
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_flag=os.ST_RDONLY))
    monkeypatch.setattr(
        Path,
        "stat",
        lambda path, **options: own if path == Path("/") else real_stat(path, **options),
    )
    with pytest.raises(SystemExit):
        parse([*ETCD, "--cache-size=0"])
    assert "run: chmod 600 login" in capsys.readouterr().err


@pytest.mark.needs("other users")
@pytest.mark.parametrize(("owner", "mode"), [(0, 0o444), (4242, 0o644)])
def test_mounted_secret_gets_a_warning(owner: int, mode: int) -> None:
    write("login", ACCOUNT, mode)
    os.chown("login", owner, 0)
    (warning,) = parse(ETCD).warnings
    assert warning.startswith("login: every user can read etcd's password")
