"""Handlers that wait in a thread while their client disconnects."""

import os
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

import ipc_suite
from rpcgen_py import NO_REPLY, ChannelConnection, ChannelServer, Context
from rpcgen_py.runtime.transport import channel
from rpcgen_py.testing import connect_to
from tests.rpcgen_py.runtime.transport.harness import (
    connecting,
    in_thread,
    listen_address,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import HOLD, SILENT, Service
from tests.support.environment.ipc_packages import TRANSPORT_CASES

TIMEOUT = 20


class WaitingService(Service):
    def __init__(self) -> None:
        super().__init__()
        self.has_left = threading.Event()

    def HOLD(self, arg: bytes, context: Context) -> Any:
        register = context.on_disconnect if arg == b"disconnect" else context.on_cancel
        register(self.has_left.set)
        self.record_call(arg, context)
        if arg == b"block":
            self.has_left.wait(TIMEOUT + 1)
        return Future() if arg == b"future" else NO_REPLY


@pytest.mark.parametrize("transport", ["tcp", "unix", "tls"])
def test_server_wakes_blocked_handler(transport: str, tmp_path: Path) -> None:
    at = listen_address(transport, tmp_path)
    with serving(at, service=WaitingService(), evict_after=0.1) as (_, service, address):
        with connecting("blocking", address) as client:
            client.send(HOLD, b"block")
            wait_until(lambda: service.seen)
            assert not service.has_left.wait(0.05)
        assert service.has_left.wait(TIMEOUT)


@pytest.mark.parametrize("transport", TRANSPORT_CASES)
@pytest.mark.parametrize("way", [b"block", b"future", b"disconnect"])
def test_channel_server_notices_departure(
    transport: str, way: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(channel, "_WATCH_INTERVAL", 0.005)
    name, service = f"departed-{os.getpid()}", WaitingService()
    with ipc_suite.listen(transport, name) as end:
        server = ChannelServer(end)
        server.add(service)
        served = in_thread(server.serve_next)
        with ChannelConnection(ipc_suite.connect(transport, name)) as client:
            client.send(HOLD, way)
            wait_until(lambda: service.seen)
            assert not service.has_left.wait(0.02)
            client.send(SILENT, b"last")
        if way == b"disconnect":  # its cleanup must follow the client's last call
            assert not service.has_left.wait(0.05)
        else:
            assert service.has_left.wait(TIMEOUT)
        served.result(TIMEOUT)
        server.serve_next(TIMEOUT)
        assert service.seen == [way, b"last"]
        with pytest.raises(TimeoutError):
            server.serve_next(0.01)
        assert service.has_left.is_set()


def test_closing_test_connection_cancels_calls() -> None:
    with connect_to(service := WaitingService()) as client:
        client.send(HOLD, b"future")
    assert service.has_left.wait(TIMEOUT)
