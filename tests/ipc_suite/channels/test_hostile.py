"""Stray data and misbehaving clients, which must not disturb a server's other clients."""

import asyncio
import os
import select
import socket
import stat
import struct
import threading
from contextlib import ExitStack, suppress
from pathlib import Path
from select import PIPE_BUF
from unittest.mock import Mock

import pytest

from ipc_suite import send_async
from ipc_suite.base.named_object import DIRECTORY, HEADER_SIZE, NamedObject, ReadOnlyNamedObject
from ipc_suite.channels.interface import MessageServer
from ipc_suite.channels.transports import connect, listen
from ipc_suite.errors import ClosedError, IpcTimeout
from tests.support.environment.ipc_packages import needs_posix_ipc, needs_sysv_ipc


def send_raw(transport: str, name: str, data: bytes) -> None:
    """Send data to a server without using a channel."""
    path = DIRECTORY / f"ipc.{os.getuid()}.{transport}.{name}"
    if transport == "fifo":
        path.write_bytes(data)
    else:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.sendto(data, str(path))


def source(number: int) -> bytes:
    """Return the header that identifies this process's channel number `number`."""
    return struct.pack("<III", os.getuid(), os.getpid(), number)


def fifo_part(number: int, length: int, content: bytes) -> bytes:
    """Return the first part of a message of `length` bytes, in the format of the FIFO."""
    return struct.pack("<4sII", b"IPC\1", length, 0) + source(number) + content


@pytest.mark.parametrize("transport", ["fifo", "datagram"])
@pytest.mark.parametrize("address", ["a file", "nothing", "\xff"])
def test_reply_to_forged_mailbox_is_rejected(
    transport: str, address: str, name: str, tmp_path: Path
) -> None:
    victim = tmp_path / "precious"
    victim.write_text("do not overwrite")
    content = str(victim).encode() if address == "a file" else address.encode("latin-1")
    kind, mailbox = f"{transport}-client", f"{name}.{os.getpid()}.00000007"  # of channel 7
    with listen(transport, name) as server:
        with NamedObject.opening(kind, mailbox, 256) as shared:
            shared.memory[: len(content)] = content
        message = fifo_part(7, 2, b"hi") if transport == "fifo" else source(7) + b"hi"
        send_raw(transport, name, message)
        client, message_content = server.receive(timeout=5)
        assert message_content == b"hi"
        with pytest.raises(ClosedError):
            client.send(message_content, timeout=5)
        assert not client.is_connected()
        shared.close()
    assert victim.read_text() == "do not overwrite"


def check_reply_is_rejected(kind: str, name: str, address: str) -> None:
    """Send a message from a channel whose mailbox has a forged address, and try to reply."""
    with listen(kind, name) as server, connect(kind, name) as channel:
        (path,) = DIRECTORY.glob(f"ipc_suite.*.{kind}-client.{name}.*")
        with path.open("r+b") as file:
            file.seek(HEADER_SIZE)
            file.write(address.encode().ljust(256, b"\0"))
        channel.send(b"hi", timeout=5)
        client, _ = server.receive(timeout=5)
        with pytest.raises(ClosedError):
            client.send(b"hi", timeout=5)


@needs_sysv_ipc
@pytest.mark.parametrize("message_type", [0, -1, 1 << 31])
def test_reply_to_forged_message_type_is_rejected(name: str, message_type: int) -> None:
    check_reply_is_rejected("sysv-queue", name, f"1:{message_type}")


@needs_posix_ipc
def test_reply_to_small_queue_is_rejected(name: str) -> None:
    import posix_ipc

    queue = posix_ipc.MessageQueue(None, posix_ipc.O_CREX, max_message_size=1)
    try:
        check_reply_is_rejected("posix-queue", name, queue.name)
    finally:
        queue.close()
        queue.unlink()


@needs_posix_ipc
def test_send_on_closed_posix_queue_is_rejected(name: str) -> None:
    with listen("posix-queue", name):
        channel = connect("posix-queue", name)
        channel.close()
        with pytest.raises(ClosedError):
            channel.send(b"hi", timeout=5)


def receive_messages(server: MessageServer, count: int) -> list[bytes]:
    return [server.receive(timeout=5)[1] for _ in range(count)]


@pytest.mark.parametrize("garbage", [b"hi\n", b"x" * 100, b"IPC\1" * 30, b"y" * 40 + b"IPC"])
def test_stray_data_in_fifo_is_skipped(name: str, garbage: bytes) -> None:
    with listen("fifo", name) as server, connect("fifo", name) as channel:
        channel.send(b"before", timeout=5)
        send_raw("fifo", name, garbage)
        channel.send(b"after", timeout=5)
        assert receive_messages(server, 2) == [b"before", b"after"]
        send_raw("fifo", name, garbage)
        channel.send(b"later", timeout=5)
        assert receive_messages(server, 1) == [b"later"]


def test_incomplete_messages_are_dropped(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ipc_suite.channels.pipes.MAX_UNFINISHED", 40_000)
    part_size = PIPE_BUF - len(fifo_part(0, 0, b""))
    message = os.urandom(30_000)
    with listen("fifo", name) as server, connect("fifo", name) as channel:
        for number in range(91):  # far more than the server keeps
            send_raw("fifo", name, fifo_part(number, 10**6, bytes(part_size)))
            if number % 10 == 0:  # let the server read, as the FIFO has room for 16 parts
                with pytest.raises(IpcTimeout):
                    server.receive(timeout=0)
        channel.send(message, timeout=5)
        assert receive_messages(server, 1) == [message]


@needs_posix_ipc
def test_posix_queue_mode_ignores_umask(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    old_umask = os.umask(0o077)
    try:
        with monkeypatch.context() as patched:
            patched.setattr(os, "umask", lambda _: pytest.fail("the umask applies to all threads"))
            with listen("posix-queue", name, mode=0o660) as server:
                assert stat.S_IMODE(os.fstat(server.fileno()).st_mode) == 0o660
    finally:
        os.umask(old_umask)


@pytest.mark.parametrize("transport", ["unix", "tcp"])
def test_full_socket_buffer_keeps_connection_open(transport: str, name: str) -> None:
    message = bytes(1 << 14)  # the largest one that `send_async` sends without a thread
    with listen(transport, name) as server, connect(transport, name) as channel:
        channel.send(b"hello", timeout=5)
        client, _ = server.receive(timeout=5)
        count = 0
        with suppress(IpcTimeout):
            while True:
                client.send(message, timeout=0)
                count += 1
        assert client.is_connected()
        for _ in range(count):
            assert channel.receive(timeout=5) == message


def test_event_loop_ends_after_cancelled_send(name: str) -> None:
    async def cancel_send() -> None:
        task = asyncio.create_task(send_async(channel, message))
        await asyncio.sleep(0.01)
        assert task.cancel()

    message = bytes(1 << 20)  # more than a socket's buffer
    with listen("unix", name) as server, connect("unix", name) as channel:
        asyncio.run(cancel_send())
        assert server.receive(timeout=30)[1] == message
        for thread in threading.enumerate():
            if thread.name == "send_async":
                thread.join()


def test_copied_descriptor_of_closed_connection(name: str) -> None:
    """Keep a copy of a closed connection's descriptor, as a forked child does.

    Because of the copy, epoll still reports events of the connection. The server must ignore them.
    """
    with listen("unix", name) as server:
        with connect("unix", name) as closed_channel:
            closed_channel.send(b"hello")
            client, _ = server.receive(timeout=5)
            copy = os.dup(client.stream.fileno())
        with pytest.raises(IpcTimeout):
            server.receive(timeout=0.1)
        os.close(copy)


def test_unidentified_connections_do_not_block_clients(name: str) -> None:
    with listen("tcp", name) as server, ExitStack() as stack:
        observer = ReadOnlyNamedObject("tcp", name)
        address = observer.content[16:].rstrip(b"\0")  # after the secret
        port = int(address.rpartition(b":")[2])
        observer.close()
        connections = []
        for _ in range(150):  # the server keeps up to 100
            connection = socket.create_connection(("127.0.0.1", port), timeout=5)
            connections.append(stack.enter_context(connection))
            with pytest.raises(IpcTimeout):
                server.receive(timeout=0)
        assert connections[0].recv(1) == b""
        with connect("tcp", name) as channel:
            channel.send(b"hello", timeout=5)
            assert receive_messages(server, 1) == [b"hello"]


def test_client_closed_during_receive(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Close the connection in the sending thread just before the receiving thread reads from it."""
    epoll = select.epoll()
    events = Mock(wraps=epoll, poll=epoll.poll)
    monkeypatch.setattr(select, "epoll", lambda: events)
    with listen("unix", name) as server:
        channel = connect("unix", name)
        channel.send(b"hello", timeout=5)
        client, _ = server.receive(timeout=5)
        channel.close()

        def poll_late(seconds: float | None) -> list[tuple[int, int]]:
            ready = epoll.poll(seconds)
            with suppress(ClosedError):
                client.send(b"reply")
            return ready

        events.poll = poll_late
        with pytest.raises(IpcTimeout):
            server.receive(timeout=0.01)
        assert not client.is_connected()
