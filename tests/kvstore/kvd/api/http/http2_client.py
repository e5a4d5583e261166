"""An HTTP/2 client that lets a test wait for individual events."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

from h2.connection import H2Connection
from h2.events import (
    DataReceived,
    Event,
    PingAckReceived,
    ResponseReceived,
    StreamEnded,
    TrailersReceived,
)
from h2.exceptions import StreamClosedError


class Http2Client:
    """An HTTP/2 connection. `events` buffers the events received but not yet consumed."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.http = H2Connection()
        self.events: list[Event] = []
        self._reader, self._writer = reader, writer
        self._unread: dict[int, bytes] = {}
        self.http.initiate_connection()

    def request(
        self, path: str, body: bytes | None = b"", method: str = "POST", **headers: str
    ) -> int:
        """Send a request, and return its stream id. If the body is None, the request stays open."""
        stream_id = self.http.get_next_available_stream_id()
        fields = {":method": method, ":path": path, ":scheme": "http", ":authority": "x", **headers}
        self.http.send_headers(stream_id, [*fields.items()])
        if body is not None:
            self.http.send_data(stream_id, body, end_stream=True)
        self.flush()
        return stream_id

    def flush(self) -> None:
        self._writer.write(self.http.data_to_send())

    async def wait_for[E: Event](self, event_type: type[E], stream_id: int = 0) -> E:
        """Return the next event of this type, on stream `stream_id` (0 for any stream)."""
        while True:
            for event in self.events:
                if isinstance(event, event_type) and stream_id in {
                    0,
                    getattr(event, "stream_id", 0),
                }:
                    self.events.remove(event)
                    return event
            await self._receive()

    async def _receive(self) -> None:
        data = await self._reader.read(1 << 16)
        if not data:
            raise ConnectionError("the server has closed the connection")
        self.events += self.http.receive_data(data)
        self.flush()

    async def response(self, stream_id: int) -> tuple[str, bytes, dict[str, str]]:
        """Return the status, the body and the trailers of a response."""
        headers = dict((await self.wait_for(ResponseReceived, stream_id)).headers)
        await self.wait_for(StreamEnded, stream_id)
        events = [event for event in self.events if getattr(event, "stream_id", 0) == stream_id]
        body = b"".join(event.data for event in events if isinstance(event, DataReceived))
        trailers = [dict(event.headers) for event in events if isinstance(event, TrailersReceived)]
        only_trailers = {name: value for name, value in headers.items() if b"grpc-" in name}
        return text(headers)[":status"], body, text(only_trailers, *trailers)

    async def read(self, stream_id: int, size: int) -> bytes:
        """Return the next `size` bytes of a response, and let the server send as many more."""
        data = self._unread.pop(stream_id, b"")
        while len(data) < size:
            part = await self.wait_for(DataReceived, stream_id)
            self.http.acknowledge_received_data(part.flow_controlled_length, stream_id)
            self.flush()
            data += part.data
        self._unread[stream_id] = data[size:]
        return data[:size]

    async def upload(self, stream_id: int, data: bytes, *, is_last: bool = True) -> None:
        """Send a long part of a body as the windows allow, until the server resets the stream."""
        unsent = memoryview(data)
        with suppress(StreamClosedError):
            while unsent:
                size = min(self.http.local_flow_control_window(stream_id), 16384, len(unsent))
                self.http.send_data(
                    stream_id, bytes(unsent[:size]), is_last and size == len(unsent)
                )
                unsent = unsent[size:]
                self.flush()
                if not size:
                    await self._receive()

    async def ping(self) -> None:
        """Wait until the server has parsed everything that was sent."""
        self.http.ping(b"arrived?")
        self.flush()
        await self.wait_for(PingAckReceived)

    def close(self) -> None:
        self._writer.close()

    async def wait_closed(self) -> None:
        """Wait until the server closes the connection."""
        with suppress(ConnectionError):
            while await self._reader.read(1 << 16):
                pass


def text(*headers: dict[Any, Any]) -> dict[str, str]:
    return {k.decode(): v.decode() for fields in headers for k, v in fields.items()}


@asynccontextmanager
async def connect_http2(port: int) -> AsyncIterator[Http2Client]:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        yield Http2Client(reader, writer)
    finally:
        writer.close()
