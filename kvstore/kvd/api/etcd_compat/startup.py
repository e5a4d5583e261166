"""Calls that arrive while the node starts.

They wait until the node serves, because etcd's client for Go never repeats a change.
"""

import asyncio
from typing import Final

from kvstore._generated import kv
from kvstore.kvd.api.etcd_compat import grpc_api, json_api
from kvstore.kvd.api.etcd_compat.callers import ApiAccess, needs_leader
from kvstore.kvd.api.etcd_compat.translation import (
    ApiError,
    GrpcCode,
    error_for_code,
    node_stopping_error,
)
from kvstore.kvd.api.http.messages import HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.service.health import ProcessHealth

MAX_HELD_CALLS: Final = 512
"""Maximum number of calls that wait. They must leave memory for health checks."""

HOLD_TIMEOUT: Final = 30.0
"""Seconds after which a call that waits is rejected."""


class StartupGate:
    """Holds calls until `open` or `close` is called."""

    def __init__(self, health: ProcessHealth) -> None:
        self._health = health
        self._access: ApiAccess | None = None
        self._released = asyncio.get_running_loop().create_future()
        self._held_count = 0

    def open(self, access: ApiAccess) -> None:
        """Let all calls continue with `access`."""
        self._access = access
        self.close()

    def close(self) -> None:
        """Reject all calls, unless the gate is already open."""
        if not self._released.done():
            self._released.set_result(None)

    async def handle_request(self, request: HttpRequest) -> HttpResponse:
        """Serve a call of etcd's API once the node serves. Raises `HttpError`."""
        is_grpc = request.headers.get("content-type", "").startswith(grpc_api.CONTENT_TYPE)
        try:
            access = self._access or await self._wait(request)
        except ApiError as error:
            return grpc_api.error_response(error) if is_grpc else json_api.error_response(error)
        if is_grpc:
            return await grpc_api.handle_request(access, request)
        return await json_api.handle_request(access, request)

    async def _wait(self, request: HttpRequest) -> ApiAccess:
        """Wait until the node serves, and return its access rules. Raises `ApiError`."""
        if needs_leader(request.headers):
            raise error_for_code(kv.KV_NO_QUORUM)
        if self._held_count < MAX_HELD_CALLS:
            self._held_count += 1
            try:
                await asyncio.wait([self._released], timeout=HOLD_TIMEOUT)
            finally:
                self._held_count -= 1
        if self._access is not None:
            return self._access
        if self._released.done():
            raise node_stopping_error()
        reason = self._health.not_serving_reason
        text = f"kvd: this node is still starting ({reason}); try another node"
        raise ApiError(GrpcCode.UNAVAILABLE, text)
