"""Handlers for the tests of the HTTP server."""

import asyncio

from kvstore.kvd.api.http.messages import MAX_BODY, HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from tests.kvstore.cluster import eventually


async def echo(request: HttpRequest) -> HttpResponse:
    """Return the method, path and body of a request. Admit it, unless its query is `untrusted`."""
    if request.query != "untrusted":
        request.quota.admit()
    body = bytes(await request.read(MAX_BODY))
    return HttpResponse("text/plain", f"{request.method} {request.path} ".encode() + body)


class Gate:
    """Echoes requests. Those for `/wait` are calls, which wait for `open` even if cancelled."""

    def __init__(self) -> None:
        self.call_count = 0
        self._is_open = asyncio.Event()

    async def handle(self, request: HttpRequest) -> HttpResponse:
        response = await echo(request)
        if request.path == "/wait":
            await request.quota.start_call()
            self.call_count += 1
            try:
                await self._is_open.wait()
            finally:
                await self._is_open.wait()
        return response

    async def wait_for(self, call_count: int) -> None:
        await eventually(lambda: self.call_count >= call_count)

    def open(self) -> None:
        self._is_open.set()


class Endless:
    """Sends some parts as a stream that never ends. `sent_count` counts those that had room."""

    def __init__(self, *parts: bytes) -> None:
        self.has_ended = asyncio.Event()
        self.sent_count = 0
        self._parts = parts

    async def handle(self, request: HttpRequest) -> HttpResponse:
        if request.path == "/echo":
            return await echo(request)
        request.quota.admit()
        request.start_stream("text/plain")
        try:
            for part in self._parts:
                await request.drain()
                request.send(part)
                self.sent_count += 1
            await asyncio.Event().wait()
        finally:
            self.has_ended.set()
        raise AssertionError
