"""Client processes for the tests of channels, and the messages that they send."""

import subprocess
from zlib import crc32

from tests.support.processes import fork_server

SIZES = (8, 9, 100, 1000, 4071, 4072, 4073, 8000)
"""Sizes of the messages that clients send in turn, in bytes, if the transport allows them.

A FIFO splits messages of more than 4072 bytes into parts.
"""

SENDER = """
import sys
from ipc_suite.channels.transports import connect
from tests.ipc_suite.channels.clients import numbered_message

transport, name, count = sys.argv[1], sys.argv[2], int(sys.argv[3])
with connect(transport, name) as channel:
    for number in range(count):
        message = numbered_message(number, channel.max_message_size)
        channel.send(message, timeout=30)
        if number % 7 == 0:
            assert channel.receive(timeout=30) == message[::-1]
    channel.send(b"done", timeout=30)
    assert channel.receive(timeout=30) == b"enod"
"""
"""Sends numbered messages. The server must reply to every seventh, with its bytes reversed."""

IDLE = """
import sys
from ipc_suite.channels.transports import connect

with connect(sys.argv[1], sys.argv[2]) as channel:
    channel.send(b"hello", timeout=30)
    print(channel.receive(timeout=30).decode(), flush=True)
    channel.receive()
"""
"""Sends one message, prints the reply, and then blocks."""

LISTENER = """
import sys
from ipc_suite.channels.transports import listen

with listen(sys.argv[1], sys.argv[2]) as server:
    print("ready", flush=True)
    while True:
        client, message = server.receive()
        client.send(message[::-1], timeout=30)
"""
"""A server that replies to each message with its bytes reversed."""

FORKING_LISTENER = """
import os
import sys
import time
from ipc_suite.channels.transports import listen

with listen(sys.argv[1], sys.argv[2]) as server:
    if not os.fork():
        print(os.getpid(), flush=True)
        time.sleep(60)
        os._exit(0)
    while True:
        client, message = server.receive()
        client.send(message[::-1], timeout=30)
"""
"""The same server, with a forked child that prints its process id and then sleeps."""


def numbered_message(number: int, max_size: int) -> bytes:
    """Return a message of up to `max_size` bytes with a number and a checksum."""
    size = min(SIZES[number % len(SIZES)], max_size)
    body = number.to_bytes(4) + bytes(i * number & 255 for i in range(size - 8))
    return crc32(body).to_bytes(4) + body


def check_message(message: bytes) -> int:
    """Check a message's checksum. Return its number."""
    assert crc32(message[4:]) == int.from_bytes(message[:4])
    return int.from_bytes(message[4:8])


def start(program: str, *arguments: object) -> subprocess.Popen[str]:
    """Start one of the programs above."""
    command = [fork_server.FORKED_PYTHON, "-c", program, *map(str, arguments)]
    return fork_server.start(command, stdout=subprocess.PIPE, text=True)


def read_line(process: subprocess.Popen[str]) -> str:
    """Return the next line of a process's output."""
    assert process.stdout is not None
    return process.stdout.readline().strip()


def wait_for_exit(process: subprocess.Popen[str]) -> int:
    """Wait for a process to exit. Return its exit code."""
    process.communicate(timeout=30)
    return process.returncode
