"""Messages over pipes and FIFOs.

Writes of up to PIPE_BUF bytes are atomic (pipe(7)). A longer message is split into parts of that
size, so that concurrent senders cannot corrupt each other's parts. A part begins with:

    0    magic number: "IPC" followed by the byte 0x01
    4    length of the whole message in bytes
    8    offset of this part in the message
    12   source of the message (see `one_way`)
"""

import os
import select
from collections.abc import Iterator
from select import PIPE_BUF
from stat import S_ISFIFO
from struct import Struct
from typing import Final

from ipc_suite.base.named_object import NamedObject
from ipc_suite.channels.interface import Inbox, read_into
from ipc_suite.channels.one_way import (
    SOURCE_SIZE,
    MailboxReceiver,
    MailboxSender,
    OneWayTransport,
    checked_path,
    endpoint_path,
)

_header: Final = Struct("<4sII")
_MAGIC: Final = b"IPC\1"
_CONTENT_OFFSET: Final = _header.size + SOURCE_SIZE
_PART_SIZE: Final = PIPE_BUF - _CONTENT_OFFSET
_MAX_MESSAGE: Final = 1 << 24
_READ_SIZE: Final = 1 << 16
MAX_UNFINISHED: Final = 16 * _MAX_MESSAGE
"""Maximum total size of incomplete messages in bytes. Their senders may have died."""


class _FifoReceiver(MailboxReceiver):
    """The reading end.

    It is also open for writing. Otherwise, reads would return end-of-file while there is no client.
    """

    max_message_size = _MAX_MESSAGE

    def __init__(self, shared: NamedObject, mode: int, _server_address: str) -> None:
        self._open(shared, mode)
        self._poll = select.poll()
        self._poll.register(self._read_end, select.POLLIN)
        self._messages: Inbox[bytearray] = Inbox()
        self._rest = bytearray()
        self._unfinished: dict[bytes, bytearray] = {}  # by source, least recently updated first
        self._unfinished_bytes = 0

    def _open(self, shared: NamedObject, mode: int) -> None:
        path = endpoint_path(shared)
        self.address = str(path)
        shared.add_kernel_object("file", self.address)
        os.mkfifo(path, mode)
        path.chmod(mode)
        self._read_end = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)

    def receive(self, timeouts: Iterator[float | None]) -> bytes:
        """Return the next message, with its source."""
        try:
            while not self._messages:
                seconds = next(timeouts)
                if self._poll.poll(None if seconds is None else seconds * 1000):
                    read_into(self._rest, os.read, self._read_end, _READ_SIZE)
                    self._parse()
            return bytes(self._messages.take())
        except BaseException:  # finish what a signal handler may have interrupted
            self._parse()
            self._messages.update()
            raise

    def fileno(self) -> int:
        """Return the inbox's descriptor."""
        return self._messages.fileno(self._read_end)

    def close(self) -> None:
        """Close the FIFO."""
        self._messages.close()
        if self._read_end >= 0:
            os.close(self._read_end)
            self._read_end = -1

    def _parse(self) -> None:
        """Split the data into parts, and add the messages that are complete.

        No function is called between removing a part and storing it (see `read_into`).
        """
        data = self._rest
        while len(data) >= _CONTENT_OFFSET:
            magic, length, offset = _header.unpack_from(data)
            if magic != _MAGIC or length > _MAX_MESSAGE or offset > length:
                # Skip garbage, such as `echo` output. Keep the tail: it may begin a magic number.
                position = data.find(_MAGIC, 1)
                del data[: 1 - len(_MAGIC) if position < 0 else position]
                continue
            size = min(length - offset, _PART_SIZE)
            end = _CONTENT_OFFSET + size
            if end > len(data):
                break
            part = data[_header.size : end]
            if size == length:
                del data[:end]
                self._messages.append(part)
            else:
                self._move_part(part, length, offset)

    def _move_part(self, part: bytearray, length: int, offset: int) -> None:
        source = bytes(part[:SOURCE_SIZE])
        message = self._unfinished.setdefault(source, bytearray())
        old_size, new_size = len(message), offset + len(part)
        del self._rest[: _header.size + len(part)], self._unfinished[source]
        self._unfinished_bytes -= old_size
        if offset == 0:
            message = part
        elif old_size == SOURCE_SIZE + offset:
            message += part[SOURCE_SIZE:]
        else:
            return
        if new_size == SOURCE_SIZE + length:
            self._messages.append(message)
            return
        self._unfinished[source] = message
        self._unfinished_bytes += new_size
        while self._unfinished_bytes > MAX_UNFINISHED:  # the oldest one's sender has probably died
            self._unfinished_bytes -= len(self._unfinished.pop(next(iter(self._unfinished))))


class _PipeReceiver(_FifoReceiver):
    """The reading end of a pipe. Other processes open the writing end by its path in /proc."""

    def _open(self, _shared: NamedObject, _mode: int) -> None:
        self._read_end, self._write_end = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
        self.address = f"/proc/{os.getpid()}/fd/{self._write_end}"

    def close(self) -> None:
        """Close both ends."""
        if self._read_end >= 0:
            os.close(self._write_end)
        super().close()


class _FifoSender(MailboxSender):
    """The writing end."""

    def __init__(self, address: str, _own_mailbox: MailboxReceiver, owner: int) -> None:
        with checked_path(address, owner, S_ISFIFO) as path:
            self._write_end = os.open(path, os.O_WRONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        self._poll = select.poll()
        self._poll.register(self._write_end, select.POLLOUT)

    def send(self, message: bytes, timeouts: Iterator[float | None]) -> None:
        """Write a message, in parts if it is long."""
        length = len(message) - SOURCE_SIZE
        if length <= _PART_SIZE:
            self._write(_header.pack(_MAGIC, length, 0) + message, timeouts)
            return
        source = message[:SOURCE_SIZE]
        for offset in range(0, length, _PART_SIZE):
            start = SOURCE_SIZE + offset
            header = _header.pack(_MAGIC, length, offset) + source
            self._write(header + message[start : start + _PART_SIZE], timeouts)

    def _write(self, part: bytes, timeouts: Iterator[float | None]) -> None:
        while True:
            try:
                os.write(self._write_end, part)  # all or nothing
            except BlockingIOError:
                seconds = next(timeouts)
                self._poll.poll(None if seconds is None else seconds * 1000)
            else:
                return

    def close(self) -> None:
        """Close this end."""
        if self._write_end >= 0:
            os.close(self._write_end)
            self._write_end = -1


FIFO: Final = OneWayTransport("fifo", _FifoReceiver, _FifoSender)
PIPE: Final = OneWayTransport("pipe", _PipeReceiver, _FifoSender)
