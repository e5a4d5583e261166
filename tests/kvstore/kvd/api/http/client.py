"""An HTTP server for one handler, and a client that sends raw bytes."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any, NamedTuple, Self

from kvstore.kvd.api.http.messages import MAX_BODY
from kvstore.kvd.api.http.requests import Handler
from kvstore.kvd.api.http.server import HttpServer
from rpcgen_py.runtime.tls.session import TlsContexts
from rpcgen_py.runtime.transport.server.limits import Limits
from rpcgen_py.runtime.wire.address import parse_address

LIMITS = Limits(max_connections=100, max_queued=100, max_record=MAX_BODY, max_buffered=64 << 20)


class LoopbackServer(HttpServer):
    """A server on the loopback interface. `reached` counts the limits that it has reached."""

    port: int

    def __init__(self, handler: Handler, max_calls: int = 1000, **limits: Any) -> None:
        self.reached: Counter[str] = Counter()
        super().__init__(
            handler, replace(LIMITS, **limits), max_calls, lambda name: self.reached.update([name])
        )
        self.set_ready()

    async def __aenter__(self) -> Self:
        self.port = (await self.listen(parse_address("tcp://localhost:0"))).port
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()


@asynccontextmanager
async def serving(
    handler: Handler, tls: TlsContexts | None = None, **limits: Any
) -> AsyncIterator[int]:
    """Yield the port of a server on the loopback interface."""
    server = LoopbackServer(handler, **limits)
    try:
        yield (await server.listen(parse_address("tcp://localhost:0"), tls)).port
    finally:
        await server.stop()


def holds_nothing(server: HttpServer) -> bool:
    """Return whether a server has no connections, jobs or calls, and has charged no memory."""
    quotas = server.quotas
    memory = quotas.request_memory, quotas.response_memory, quotas.untrusted_memory
    sizes = quotas._call_count, quotas._call_size, *(quota._total for quota in memory)  # noqa: SLF001
    return not any((quotas.untrusted, quotas.idle, quotas.busy, quotas.job_count, *sizes))


class Response(NamedTuple):
    status: int
    head: str
    body: bytes


async def send(port: int, data: bytes) -> bytes:
    """Send bytes, and return everything received until the server closes the connection."""
    reader, writer = await asyncio.open_connection("localhost", port)
    try:
        writer.write(data)
        try:
            return await reader.read()
        except ConnectionResetError:
            return b""
    finally:
        writer.close()


async def exchange(port: int, *head: str, body: bytes = b"") -> Response:
    """Send a request, and return the response once the server has closed the connection."""
    lines = (*head, "Host: localhost", *([f"Content-Length: {len(body)}"] if body else []), "", "")
    data = await send(port, "\r\n".join(lines).encode() + body)
    response_head, _, response_body = data.partition(b"\r\n\r\n")
    return Response(int(response_head.split()[1]), response_head.decode(), response_body)
