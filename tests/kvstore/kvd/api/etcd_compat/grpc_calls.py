"""gRPC calls of etcd's API, sent frame by frame over HTTP/2."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from h2.events import DataReceived

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.http.http2_client import Http2Client, connect_http2

if TYPE_CHECKING:
    from google.protobuf.message import Message

GRPC = {"content-type": "application/grpc", "te": "trailers"}

PREFIX_SIZE = 5
"""Size in bytes of each message's prefix: a compression flag and the message length."""


def frame(message: Message) -> bytes:
    """Return a message with gRPC's prefix."""
    packed = message.SerializeToString()
    return b"\0" + len(packed).to_bytes(4) + packed


def start_call(client: Http2Client, call: str, body: bytes | None) -> int:
    """Start a call, and return its stream id. If `body` is None, the stream stays open."""
    return client.request(f"/etcdserverpb.{call}", body, **GRPC)


def send(client: Http2Client, stream_id: int, message: Message) -> None:
    client.http.send_data(stream_id, frame(message))
    client.flush()


async def receive(client: Http2Client, stream_id: int, message_type: type[Any]) -> Any:
    size = int.from_bytes(await client.read(stream_id, PREFIX_SIZE))
    return message_type.FromString(await client.read(stream_id, size))


class Stream:
    """A gRPC stream of watches."""

    def __init__(self, client: Http2Client, **metadata: str) -> None:
        self._client = client
        self._id = client.request("/etcdserverpb.Watch/Watch", None, **GRPC, **metadata)
        self._received = bytearray()

    def send(self, **fields: Any) -> None:
        send(self._client, self._id, pb.WatchRequest(**fields))

    def stop_sending(self) -> None:
        self._client.http.end_stream(self._id)
        self._client.flush()

    async def create(self, **fields: Any) -> pb.WatchResponse:
        self.send(create_request=fields)
        return await self.receive()

    async def receive(self) -> pb.WatchResponse:
        data = self._received
        while len(data) < (end := PREFIX_SIZE + int.from_bytes(data[1:PREFIX_SIZE])):
            part = await self._client.wait_for(DataReceived, self._id)
            self._client.http.acknowledge_received_data(part.flow_controlled_length, self._id)
            self._client.flush()
            data += part.data
        self._received = data[end:]
        return pb.WatchResponse.FromString(bytes(data[PREFIX_SIZE:end]))

    async def error(self) -> tuple[int, str]:
        """Wait for the end of the stream, and return its status."""
        _, _, trailers = await self._client.response(self._id)
        return int(trailers["grpc-status"]), trailers["grpc-message"]


@asynccontextmanager
async def grpc_stream(port: int, **metadata: str) -> AsyncIterator[Stream]:
    async with connect_http2(port) as client:
        yield Stream(client, **metadata)
