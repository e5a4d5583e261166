"""A server on uvloop that only reads a record and writes a reply.

    python -m benchmarks.store.bare_loop REPLY

A call only needs the kernel, the event loop, and two Python functions, so no server of this project
can be faster. The program prints its port on loopback. The reply is the content of the file REPLY
with the call's xid, as in the C program `null_server`.
"""

import asyncio
import socket
import sys
from pathlib import Path
from typing import cast

import uvloop


class Echo(asyncio.BufferedProtocol):
    """A connection that takes any received data for one record, as the load generator sends it."""

    def __init__(self, buffer: memoryview, reply: bytes) -> None:
        self._buffer = buffer
        self._mark, self._rest = reply[:4], reply[8:]  # the xid is between them

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)

    def get_buffer(self, sizehint: int) -> memoryview:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        data = bytes(self._buffer[:nbytes])
        self._transport.write(self._mark + data[4:8] + self._rest)


async def main(reply: bytes) -> None:
    buffer = memoryview(bytearray(65536))
    listener = socket.socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    listener.bind(("127.0.0.1", 0))
    loop = asyncio.get_running_loop()
    server = await loop.create_server(lambda: Echo(buffer, reply), sock=listener, backlog=256)
    sys.stdout.write(f"{listener.getsockname()[1]}\n")
    sys.stdout.flush()
    await server.serve_forever()


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(main(Path(sys.argv[1]).read_bytes()))
