"""A client of etcd with scripted watches, and deadlines for calls."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from kvstore._generated import etcd_pb2 as pb


def soon(seconds: float = 60.0) -> float:
    """Return a deadline."""
    return asyncio.get_running_loop().time() + seconds


class FakeClient:
    """A client whose watches receive some `responses`."""

    def __init__(self, *responses: pb.WatchResponse) -> None:
        self.responses = responses
        self.connection_number = 0
        self.requests: list[pb.WatchCreateRequest] = []

    def stream(self, _: object, request: pb.WatchRequest) -> AsyncIterator[pb.WatchResponse]:
        self.requests.append(request.create_request)
        return self._respond()

    async def _respond(self) -> AsyncIterator[pb.WatchResponse]:
        for response in self.responses:
            yield response
        await asyncio.Event().wait()


def response(revision: int, *events: pb.Event, **fields: Any) -> pb.WatchResponse:
    return pb.WatchResponse(header=pb.ResponseHeader(revision=revision), events=events, **fields)
