"""Certificates and keys are loaded as soon as whatever prevented it is over."""

import errno
import os
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

from rpcgen_py import TlsOptions
from rpcgen_py.lowlevel import TlsContexts
from rpcgen_py.runtime import reloaded_files
from rpcgen_py.runtime.auth.dh.keys import DhKeys, add_new_key
from rpcgen_py.runtime.reloaded_files import ReloadedFiles
from tests.support.environment.certificates import authority
from tests.support.environment.other_users import stranger
from tests.support.plugins.machine import NOBODY


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a key file in a directory that all may enter. Stop the clock of the retries."""
    monkeypatch.setattr(reloaded_files, "monotonic", lambda: 0.0, raising=False)
    monkeypatch.chdir(tmp_path)
    tmp_path.chmod(0o755)
    add_new_key("keys", "old")
    return Path("keys")


@pytest.mark.needs("other users")
def test_file_is_loaded_right_after_late_chown(file: Path) -> None:
    keys = ReloadedFiles([file], lambda: DhKeys.read(file).public, "keys")
    add_new_key(file, "new")
    with stranger():
        assert "new" not in keys.current()
    assert keys.error == "keys: Permission denied; check its owner and mode"
    time.sleep(0.02)  # the times of files advance in ticks
    os.chown(file, NOBODY, NOBODY)
    with stranger():
        assert "new" in keys.current()
    assert not keys.error


@pytest.mark.parametrize("error", [ValueError("invalid"), OSError(errno.EMFILE, "no descriptor")])
def test_failed_load_is_retried_after_a_pause(
    file: Path, error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = ReloadedFiles([file], Mock(side_effect=["old", error, "new"]), "keys")
    add_new_key(file, "new")
    assert [keys.current(), keys.current()] == ["old", "old"]
    for now in (60.0, 120.0):
        monkeypatch.setattr(reloaded_files, "monotonic", Mock(return_value=now))
        assert keys.current() == "new"


def test_interrupted_load_is_repeated(file: Path) -> None:
    keys = ReloadedFiles([file], Mock(side_effect=["old", KeyboardInterrupt, "new"]), "keys")
    add_new_key(file, "new")
    with pytest.raises(KeyboardInterrupt):
        keys.current()
    assert keys.current() == "new"


def test_text_between_certificates_is_ignored(tmp_path: Path) -> None:
    (file := tmp_path / "ca").write_text(Path(authority().file).read_text())
    contexts = TlsContexts(TlsOptions(ca=str(file)), server_side=False)
    status = contexts.status()
    file.write_text(f"# -----BEGIN CERTIFICATE-----\nMIIBx\n-----END\n{file.read_text()}")
    assert contexts.status() == status
