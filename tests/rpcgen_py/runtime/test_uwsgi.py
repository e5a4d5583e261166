"""A server in a uWSGI without threads. `test_web_servers.py` runs the real uWSGI."""

import sys
from types import SimpleNamespace

import pytest

from rpcgen_py import Server


def test_server_does_not_start_without_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(has_threads=0))
    with pytest.raises(RuntimeError, match="--enable-threads"):
        Server().start()
