"""The warning about arguments that a server cannot decode, which any caller can trigger."""

from __future__ import annotations

import logging
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING
from unittest.mock import patch

import pytest

from _sunrpc_stdlib.rate_limited_log import BURST, RateLimitFilter
from rpcgen_py import connect, load
from rpcgen_py.runtime.errors import GarbageArgumentsError
from rpcgen_py.runtime.protocol import server_core
from rpcgen_py.runtime.xdr.interpreter import explain
from tests.rpcgen_py.runtime.transport.harness import hosting
from tests.rpcgen_py.runtime.wire.messages import opaque

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

INTERFACE = """
struct user { string name<>; };
struct request { int table; opaque start_key<>; };
program P { version V { int FIRST(request) = 1; int GREET(user) = 2; } = 1; } = 0x20000713;
"""


@dataclass
class User:
    """An application's class, whose error quotes what the caller has sent."""

    name: str

    def __post_init__(self) -> None:
        raise ValueError(f"unknown user {self.name}")


@contextmanager
def sending_garbage(directory: Path) -> Iterator[Callable[[str, bytes], None]]:
    """Yield a function that calls a procedure with invalid bytes. The log's clock stands still."""
    (directory / "tables.x").write_text(INTERFACE)
    module = load(directory / "tables.x", externals={"user": f"{__name__}.User"})
    with (
        patch.object(server_core.log, "filters", [RateLimitFilter(lambda: 0.0)]),
        hosting(module.VServer()) as address,
        connect(address) as connection,
    ):

        def send(name: str, arguments: bytes) -> None:
            with pytest.raises(GarbageArgumentsError):
                connection.call(getattr(module.V, name), arguments)

        yield send


def test_warning_is_rate_limited(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with (
        patch.object(explain, "explain_decoding", wraps=explain.explain_decoding) as explaining,
        sending_garbage(tmp_path) as send,
    ):
        for number in range(10 * BURST):  # other arguments and procedures share the limit
            send("FIRST", bytes(4) + (number + 1).to_bytes(4))
            send("GREET", (number + 1).to_bytes(4))
    assert [record.levelno for record in caplog.records] == [logging.WARNING] * BURST
    assert caplog.messages[0].startswith("FIRST of tcp ")
    assert "garbage arguments: start_key: " in caplog.messages[0]
    assert explaining.call_count == BURST  # a suppressed line costs no second decoding


def test_caller_cannot_forge_lines(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    with sending_garbage(tmp_path) as send:
        send("GREET", opaque("x\nERROR: %s \x1b[2J\u2028".encode() + b"\xff" + 50_000 * b"y"))
    (message,) = caplog.messages
    assert r"unknown user x\nERROR: %s" in message
    assert message.isprintable()
    assert len(message) < 1000
