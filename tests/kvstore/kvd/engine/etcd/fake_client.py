"""A client of etcd with scripted watches, and methods and deadlines for calls."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any

from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.client import EtcdMethod

DELETE_RANGE = EtcdMethod("KV/DeleteRange", pb.DeleteRangeResponse)


def soon(seconds: float = 60.0) -> float:
    """Return a deadline."""
    return asyncio.get_running_loop().time() + seconds


class FakeClient:
    """A client whose watches receive some `responses`."""

    def __init__(self, *responses: pb.WatchResponse) -> None:
        self.responses = responses
        self.open_streams = self.progress_requests = 0
        self.requests: list[pb.WatchCreateRequest] = []

    async def call(self, *_: object) -> pb.RangeResponse:
        return pb.RangeResponse()

    async def stream(
        self,
        _: object,
        request: pb.WatchRequest,
        more: Callable[[], AsyncIterator[pb.WatchRequest]] | None = None,
    ) -> AsyncIterator[pb.WatchResponse]:
        requests = None if more is None else more()
        self.requests.append((await anext(requests) if requests else request).create_request)
        self.open_streams += 1
        try:
            for response in self.responses:
                yield response
            if requests is not None:
                async for _request in requests:
                    self.progress_requests += 1
            await asyncio.Event().wait()
        finally:
            self.open_streams -= 1


def response(revision: int, *events: pb.Event, **fields: Any) -> pb.WatchResponse:
    return pb.WatchResponse(header=pb.ResponseHeader(revision=revision), events=events, **fields)
