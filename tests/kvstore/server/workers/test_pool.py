"""Workers that exit at once, and the channel that carries messages and descriptors to a worker."""

from __future__ import annotations

import os
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest
from msgspec.json import Decoder

from kvstore.server.options import parse
from kvstore.server.workers import pool
from kvstore.server.workers.channel import (
    AssignConnection,
    Configure,
    Heartbeat,
    OpenRelay,
    ToNode,
    ToWorker,
    WorkerChannel,
    close_all,
    create_socket_pair,
)
from kvstore.server.workers.pool import WorkerPool
from kvstore.service.kv_service import KvService
from rpcgen_py.runtime.context import Peer
from rpcgen_py.runtime.transport.aio.server import AsyncServer
from tests.kvstore.cluster import eventually
from tests.kvstore.service.fake_node import FakeNode


async def test_no_worker_starts_after_stop(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """Check that stopping does not wait out the backoff before the next restart."""
    hour = 3600.0  # longer than a test may run
    monkeypatch.setattr(pool, "START_TIMEOUT", 0.01)
    monkeypatch.setattr(pool, "FIRST_PAUSE", hour)
    monkeypatch.setattr(pool, "MODULE", "__future__")  # a program that exits at once
    options = parse(["--workers=1", f"--data-dir={tmp_path}"])
    node = FakeNode()
    async with AsyncServer() as server:
        workers = WorkerPool(options, KvService(node), server, max_connections=1)
        await workers.start(node)
        await eventually(lambda: workers.totals().restarts)
        await workers.stop(grace=hour)
    assert workers.totals().restarts == 1


def configuration(policy: str) -> Configure:
    return Configure(
        cluster_id=7,
        node_id=1,
        segment="",
        policy=policy,
        tls=None,
        max_connections=1,
        max_record=1,
    )


class ChannelEnd:
    """One end of the channel, and what it has received."""

    def __init__(self, sock: socket.socket, kind: Any) -> None:
        self.messages: list[Any] = []
        self.descriptors: list[int] = []
        self.disconnects = 0
        self.channel: WorkerChannel[Any] = WorkerChannel(
            sock, Decoder(kind), self._on_message, self._on_disconnect
        )

    def _on_message(self, message: object, descriptors: Sequence[int]) -> None:
        self.messages.append(message)
        self.descriptors += descriptors

    def _on_disconnect(self) -> None:
        self.disconnects += 1


async def test_message_carries_descriptor() -> None:
    node, worker = (
        ChannelEnd(*end) for end in zip(create_socket_pair(), (ToNode, ToWorker), strict=True)
    )
    local_end, other_end = socket.socketpair()
    relay = OpenRelay(Peer("tcp", "192.0.2.7", 1023, "192.0.2.1"))
    assert worker.channel.send(relay, other_end.detach())
    assert node.channel.send(configuration("x" * (1 << 20)))
    await eventually(lambda: node.messages and worker.messages)
    assert (node.messages, worker.messages) == ([relay], [configuration("x" * (1 << 20))])
    (connection,) = node.descriptors
    with local_end, socket.socket(fileno=connection) as passed_socket:
        local_end.sendall(b"through")
        assert passed_socket.recv(10) == b"through"
    node.channel.close()
    await eventually(lambda: worker.disconnects)
    assert not worker.channel.send(Heartbeat(connections=0, hits=0, forwarded=0))
    assert (node.disconnects, worker.disconnects) == (0, 1)


async def test_unread_messages_are_bounded() -> None:
    node_end, other_end = create_socket_pair()
    end = ChannelEnd(node_end, ToWorker)
    sent = 0
    while end.channel.send(configuration("x" * 60_000)):
        sent += 1
        assert sent < 5000
    assert end.channel.is_congested
    read, write = os.pipe()
    assert not end.channel.send(AssignConnection(), write)
    assert os.read(read, 1) == b""  # the failed send closed the write end
    os.close(read)
    slow = ChannelEnd(other_end, ToWorker)
    await eventually(lambda: len(slow.messages) == sent)
    assert not end.channel.is_congested
    end.channel.close()
    slow.channel.close()


@pytest.mark.parametrize(
    "invalid_message", [b"{}", b"\xff", b'{"type":"UnknownMessage"}', b"x" * 5000]
)
async def test_invalid_message_closes_channel(
    invalid_message: bytes, caplog: pytest.LogCaptureFixture
) -> None:
    node_end, other_end = create_socket_pair()
    read, write = os.pipe()
    end = ChannelEnd(node_end, ToNode)
    with other_end:
        socket.send_fds(other_end, [invalid_message], [write])
        os.close(write)
        await eventually(lambda: end.disconnects)
    assert os.read(read, 1) == b""  # the descriptors that came with it are closed
    os.close(read)
    assert "invalid data" in caplog.text


def test_close_all_ignores_closed_descriptors() -> None:
    read, write = os.pipe()
    close_all((read, write))
    close_all((read, write))
