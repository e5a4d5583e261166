"""HTTP/1.1 (RFC 9112): sequential requests on a persistent connection."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, contextmanager
from typing import TYPE_CHECKING, Final

import h11

from kvstore.http_server import limits
from kvstore.http_server.connection import ClientConnection, response_headers
from kvstore.http_server.messages import HttpError, HttpResponse, text_response

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Iterator

MAX_HEAD: Final = 8192
"""Maximum size in bytes of a request line and its headers."""


class Http1:
    """An HTTP/1.1 connection."""

    def __init__(self, client: ClientConnection) -> None:
        self._client = client
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD)

    async def serve(self, data: bytes) -> None:
        """Answer requests until either side closes the connection. `data` was already received."""
        self._http.receive_data(data)
        idle_timeout = limits.READ_TIMEOUT
        while await self._exchange(idle_timeout) and not self._client.is_stopping:
            self._http.start_next_cycle()
            idle_timeout = limits.IDLE_TIMEOUT

    async def _exchange(self, idle_timeout: float) -> bool:
        """Answer the next request, and return whether another one may follow."""
        client = self._client
        try:
            head = await self._next_event(idle_timeout)
            if not isinstance(head, h11.Request):
                return False
            target = head.target.decode("latin-1")
            method, headers = head.method.decode(), _request_headers(head)
            request = client.open_request(method, target, headers, self._read_body())
            request.cancel_on_disconnect = self._cancel_on_disconnect
            try:
                response = await client.handle(request)
                if self._http.their_state is h11.ERROR:
                    await self._reject(response)
                else:
                    await request.skip()
                    await self._send(response, is_head=head.method == b"HEAD")
            finally:
                client.close_request(request)
        except h11.RemoteProtocolError as error:
            await self._reject(text_response(error.error_status_hint, str(error)))
        except HttpError as error:
            await self._reject(text_response(error.status, str(error)))
        return self._http.our_state is h11.DONE and self._http.their_state is h11.DONE

    async def _next_event(self, idle_timeout: float) -> object:
        """Return the next part of a request. `idle_timeout` limits the wait for its first data."""
        while (event := self._http.next_event()) is h11.NEED_DATA:
            if self._http.they_are_waiting_for_100_continue:
                continue_response = h11.InformationalResponse(status_code=100, headers=[])
                await self._client.send(self._http.send(continue_response) or b"")
            async with asyncio.timeout(idle_timeout):
                self._http.receive_data(await self._client.reader.read(limits.CHUNK_SIZE))
            idle_timeout = limits.READ_TIMEOUT
        return event

    async def _read_body(self) -> AsyncGenerator[bytes, None]:
        try:
            while isinstance(part := await self._next_event(limits.READ_TIMEOUT), h11.Data):
                yield bytes(part.data)
        except h11.RemoteProtocolError as error:
            raise HttpError(error.error_status_hint, str(error)) from None

    async def _reject(self, response: HttpResponse) -> None:
        """Answer a request that cannot be read to its end, and close the connection."""
        if self._http.our_state in {h11.IDLE, h11.SEND_RESPONSE}:
            await self._send(response._replace(headers={"Connection": "close"}))
            await self._client.linger()

    async def _send(self, response: HttpResponse, *, is_head: bool = False) -> None:
        http, body = self._http, response.body
        headers = response_headers(response)
        if not isinstance(body, bytes) or self._client.is_stopping:
            headers["Connection"] = "close"
        start = h11.Response(status_code=response.status, headers=[*headers.items()])
        data = http.send(start) or b""
        if isinstance(body, bytes):
            if not is_head:
                data += http.send(h11.Data(data=body)) or b""
        else:
            with self._cancel_on_disconnect():
                async with aclosing(body):
                    async for part in body:  # some clients need each part in a chunk of its own
                        await self._client.send(data + (http.send(h11.Data(data=part)) or b""))
                        data = b""
        await self._client.send(data + (http.send(h11.EndOfMessage()) or b""))

    @contextmanager
    def _cancel_on_disconnect(self) -> Iterator[None]:
        """Cancel the current task if the client disconnects, and ignore anything it sends."""
        self._client.is_stopping = True  # its next request may be among the ignored data
        task = asyncio.current_task()

        def cancel(monitor: asyncio.Task[None]) -> None:
            if task is not None and not monitor.cancelled():
                monitor.exception()  # otherwise asyncio would log it as never retrieved
                task.cancel()

        monitor = asyncio.create_task(self._client.wait_disconnected())
        monitor.add_done_callback(cancel)
        try:
            yield
        finally:
            monitor.remove_done_callback(cancel)
            monitor.cancel()


def _request_headers(head: h11.Request) -> dict[str, str]:
    """Return the headers of a request. Raises `HttpError` if its length is ambiguous."""
    headers: dict[str, str] = {}
    for name, value in ((name.decode(), value.decode("latin-1")) for name, value in head.headers):
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    if {"content-length", "transfer-encoding"} <= headers.keys():
        # A proxy could disagree with this server about the end of the request (RFC 9112 §6.1).
        raise HttpError(400, "send either Content-Length or Transfer-Encoding")
    return headers
