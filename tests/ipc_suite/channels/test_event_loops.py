"""The descriptors of channels, as a program that uses `selectors` sees them."""

from __future__ import annotations

import asyncio
import os
import select
import socket
from contextlib import suppress
from typing import TYPE_CHECKING, Any

import pytest

from ipc_suite.channels.asynchronous import receive_async
from ipc_suite.channels.interface import MessageChannel
from ipc_suite.channels.transports import connect, listen
from ipc_suite.errors import ClosedError, IpcTimeout
from tests.support.environment.ipc_packages import needs_posix_ipc

if TYPE_CHECKING:
    from ipc_suite.channels.interface import MessageServer

pytestmark = pytest.mark.core

WITH_DESCRIPTOR = ["unix", "tcp", "fifo", "pipe", "datagram"]


def is_readable(end: MessageServer | MessageChannel, seconds: float = 0) -> bool:
    poll = select.poll()
    poll.register(end, select.POLLIN)
    return bool(poll.poll(seconds * 1000))


def receive_when_readable(end: MessageServer | MessageChannel, count: int) -> list[Any]:
    """Receive `count` messages, and check that the descriptor does not stay readable."""
    received: list[Any] = []
    for _ in range(100):
        if not is_readable(end, 10 if len(received) < count else 0):
            assert len(received) == count
            return received
        with suppress(IpcTimeout):
            received.append(end.receive(0))
    pytest.fail("the descriptor stays readable")


@pytest.mark.parametrize(
    "transport", [*WITH_DESCRIPTOR, pytest.param("posix-queue", marks=needs_posix_ipc)]
)
def test_descriptor_is_readable_while_messages_wait(transport: str, name: str) -> None:
    with listen(transport, name) as server, connect(transport, name) as channel:
        with connect(transport, name) as other:
            for sender in (channel, other, channel, other, channel):
                sender.send(b"stays" if sender is channel else b"leaves")
        received = receive_when_readable(server, 5)
        client = next(client for client, message in received if message == b"stays")
        for _ in range(2):  # the first time, the reply is read before there is a descriptor
            client.send(b"1")
            client.send(b"2")
            assert channel.receive(10) == b"1"
            assert receive_when_readable(channel, 1) == [b"2"]


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_part_of_message_does_not_keep_descriptor_readable(transport: str, name: str) -> None:
    with listen(transport, name) as server, connect(transport, name) as channel:
        channel.send(b"hello")
        client: Any = server.receive(10)[0]
        with socket.socket(fileno=os.dup(client.stream.fileno())) as sock:
            sock.sendall(b"\1\0\0\0a" + b"\1\0\0\0b" + b"\2\0\0\0c")
            assert receive_when_readable(channel, 2) == [b"a", b"b"]
            sock.sendall(b"d")
            assert receive_when_readable(channel, 1) == [b"cd"]
        server.close()
        assert is_readable(channel, 10)
        with pytest.raises(ClosedError):
            channel.receive(0)
        assert not is_readable(channel)
    assert channel.fileno() == -1


async def test_own_channel_without_descriptor_is_polled() -> None:
    class Loopback(MessageChannel):
        def __init__(self) -> None:
            self.messages: list[Any] = []

        def send(self, message: str | bytes, timeout: float | None = None) -> None:
            self.messages.append(message)

        def receive(self, timeout: float | None = None) -> Any:
            if not self.messages:
                raise IpcTimeout("timed out")
            return self.messages.pop(0)

        def close(self) -> None:
            pass

    with Loopback() as channel:
        assert channel.fileno() == -1
        asyncio.get_running_loop().call_soon(channel.send, b"late")
        assert await receive_async(channel) == b"late"
