"""Clients that try to flood a server's log."""

from pathlib import Path

import pytest

from _sunrpc_stdlib.rate_limited_log import BURST
from tests.rpcgen_py.runtime.transport.harness import (
    UDP,
    Serving,
    raw_socket,
    wait_until,
    wait_until_closed,
)
from tests.rpcgen_py.runtime.transport.service import BIG, FAIL, request

pytestmark = pytest.mark.core

FLOOD = 20 * BURST
MAX_LINES = 2 * BURST
"""The filter passes `BURST` lines of a flood, plus a few more if the test runs slowly."""


def count_lines(caplog: pytest.LogCaptureFixture, text: str) -> int:
    return sum(text in message for message in caplog.messages)


@pytest.mark.logs_traceback("LookupError")
def test_calls_cannot_flood_log(serving: Serving, caplog: pytest.LogCaptureFixture) -> None:
    """Make calls whose replies are too large for UDP, and calls whose handler fails."""
    with serving(UDP) as (_, _, address), raw_socket(address) as peer:
        for xid in range(FLOOD):
            for call in (request(BIG, b"60000", xid=2 * xid), request(FAIL, xid=2 * xid + 1)):
                peer.send(call[4:])
                assert peer.recv(1 << 16)[-4:] == b"\0\0\0\5"  # SYSTEM_ERR
    assert 1 <= count_lines(caplog, "too large for UDP") <= MAX_LINES
    assert 1 <= count_lines(caplog, "FAIL of") <= MAX_LINES


@pytest.mark.timed
def test_connections_cannot_flood_log(
    serving: Serving, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    """Send invalid data, and open too many connections."""
    listen_address = f"unix://{tmp_path}/socket"
    with serving(listen_address, max_connections=1, max_record=1000) as (server, _, address):
        for _ in range(FLOOD):
            with raw_socket(address) as peer:
                peer.sendall(b"\xff\xff\xff\xff")
                assert wait_until_closed(peer)
            wait_until(lambda: not server.connections)
        with raw_socket(address):
            wait_until(lambda: server.connections)
            for _ in range(FLOOD):
                with raw_socket(address) as excess:
                    assert wait_until_closed(excess)
    assert 1 <= count_lines(caplog, "at most 1000") <= MAX_LINES
    assert 1 <= count_lines(caplog, "connections") <= MAX_LINES
