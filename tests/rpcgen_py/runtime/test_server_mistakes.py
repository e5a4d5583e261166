"""Mistakes with servers and handlers are explained where they are made."""

from __future__ import annotations

import inspect
from typing import Any

import pytest

from rpcgen_py import AUTH_SYS, AsyncServer, AuthSys, Hook, Server


@pytest.mark.parametrize("server", [Server, AsyncServer])
def test_every_option_rejects_a_wrong_type(server: Any) -> None:
    for name, parameter in inspect.signature(server).parameters.items():
        server(**{name: parameter.default})
        for value in {"5", object(), -1, (AUTH_SYS,), (AuthSys(0, 0),), (Hook,), None}:
            if value is not parameter.default:
                with pytest.raises((TypeError, ValueError), match=f"^{name}[=:]"):
                    server(**{name: value})


@pytest.mark.parametrize(
    ("server", "name", "advice"),
    [
        (Server, "auth", "policy=require_auth_sys"),
        (AsyncServer, "auth", "policy=require_auth_sys"),
        (Server, "workers", "max_workers"),
        (Server, "max_queued_bytes", "max_queued"),
        (AsyncServer, "max_workers", "max_queued_total"),
    ],
)
def test_unknown_option_is_explained(server: Any, name: str, advice: str) -> None:
    with pytest.raises(TypeError, match=f"^{server.__name__} has no option '{name}'; .*{advice}"):
        server(**{name: 1})
