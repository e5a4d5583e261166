"""The HTTP server of `--http-port`. It starts serving before the node itself does."""

from __future__ import annotations

import asyncio
import json
import logging
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from _sunrpc_stdlib.requirements import install_advice
from kvstore.kvd.api.http.messages import MAX_BODY, HttpResponse, text_response
from kvstore.kvd.engine.addresses import format_address, is_unspecified
from kvstore.kvd.engine.interface import start_background_task
from kvstore.kvd.engine.memory import Share
from kvstore.kvd.server import rpc_server
from kvstore.kvd.server.listeners import ListenError, listen, needs_certificate
from kvstore.kvd.service.limits import Limit, record_reached
from rpcgen_py import parse_address
from rpcgen_py.lowlevel import Limits

if TYPE_CHECKING:
    from collections.abc import Sequence

    from kvstore.kvd.api.etcd_compat.startup import StartupGate
    from kvstore.kvd.api.http.requests import Handler, HttpRequest
    from kvstore.kvd.api.http.server import HttpServer
    from kvstore.kvd.api.monitoring.prometheus import NodeMetrics
    from kvstore.kvd.api.monitoring.status_page.pages import StatusPages
    from kvstore.kvd.engine.interface import StatusSource
    from kvstore.kvd.server.options import KvdOptions
    from kvstore.kvd.service.health import ProcessHealth
    from kvstore.kvd.service.kv_service import KvService
    from rpcgen_py import Address, TlsOptions
    from rpcgen_py.lowlevel import TlsContexts

log = logging.getLogger(__name__)

IDLE_TIMEOUT: Final = 75.0
"""Seconds that a connection may stay open without a complete request line and headers."""


class HttpListener:
    """The HTTP endpoint: health checks at first, and all other pages once the node is serving."""

    def __init__(self, options: KvdOptions, health: ProcessHealth) -> None:
        self._options = options
        self._health = health
        self.addresses: Sequence[Address] = ()
        self._address: Address | None = None
        self._scheme = "http" if options.tls is None else "https"
        self._gate: StartupGate | None = None
        """The gate of etcd's API, or None if the node does not serve that API."""
        self._stream_paths: frozenset[str] = frozenset()
        self._member_task: asyncio.Task[None] | None = None
        self._metrics: NodeMetrics | None = None
        self._pages: StatusPages | None = None
        self._server: HttpServer | None = None
        self.tls_contexts: TlsContexts | None = None

    async def listen(self, max_connections: int) -> None:
        """Listen for HTTP requests if the options contain `--http-port`. Raises `ListenError`."""
        tls, addresses = self._options.tls, self._options.http
        if not addresses:
            return
        try:
            import prometheus_client  # noqa: F401 (only to see whether it is installed)

            from kvstore.kvd.api.etcd_compat import grpc_api, json_api
            from kvstore.kvd.api.http.server import HAS_HTTP2
        except ImportError as error:
            missing = f"{error.name} is missing; {install_advice('kv')}"
            raise ListenError(f"--http-port: {missing}") from None
        from kvstore.kvd.api.etcd_compat.startup import StartupGate
        from kvstore.kvd.api.monitoring.prometheus import serve_metrics
        from kvstore.kvd.api.monitoring.routes import HttpPages
        from kvstore.kvd.api.monitoring.status_page.pages import StatusPages

        if not HAS_HTTP2:
            log.warning(
                "--http-port: ngh2 is not installed, so there is no HTTP/2 and no gRPC; etcd's "
                "API works only as JSON over HTTP/1.1"
            )
        if tls is not None:
            self.tls_contexts = await asyncio.to_thread(_create_tls_contexts, tls)
        self._pages = pages = StatusPages(self._health)
        resources: dict[str, Handler] = {"/": pages.page, "/status.json": pages.data}
        resources["/metrics"] = lambda request: serve_metrics(request, self._metrics)
        # If the node stores its data in an etcd cluster, clients use the API of that cluster.
        has_api = self._options.etcd is None
        api_pages = {"/version": json_api.versions, "/health": self._serve_health}
        site = HttpPages(self._health, resources | api_pages if has_api else resources)
        if has_api:
            self._gate = StartupGate(self._health)
            self._stream_paths = grpc_api.STREAM_PATHS
            site.api = self._gate.handle_request
        self._server = server = _create_server(site.handle, max_connections)
        port = 0
        for address in addresses:  # with port 0, all share the first one's port
            bound_address = await listen(
                lambda listen_address: server.listen(listen_address, self.tls_contexts),
                address if address.port else address.with_endpoint(address.host, port),
                "--http-port",
            )
            port = bound_address.port
            self._address = self._address or bound_address
        self.addresses = server.addresses

    async def stop(self, grace: float = 0.0) -> None:
        """Stop accepting requests, and finish those in progress within `grace` seconds."""
        if self._gate is not None:
            self._gate.close()
        if self._member_task is not None:
            self._member_task.cancel()
        if self._server is not None:
            # gRPC for Python can hang forever in a stream that only a GOAWAY rejects.
            await self._server.stop(grace, refused_paths=self._stream_paths)

    def serve(
        self, engine: StatusSource, service: KvService, address: str, listening: Sequence[Address]
    ) -> None:
        """Serve `engine`, which accepts RPC on `listening` and advertises `address`."""
        self._health.set_serving(engine)
        if self._server is not None and self._address is not None and self._pages is not None:
            from kvstore.kvd.api.etcd_compat.callers import ApiAccess
            from kvstore.kvd.api.monitoring.prometheus import NodeMetrics

            hosts = frozenset(
                rpc_address.host for rpc_address in listening if rpc_address.transport == "tcp"
            )
            if self._gate is not None:
                self._gate.open(ApiAccess(service, hosts, needs_certificate(self._options.tls)))
                self._member_task = start_background_task(service.member_pages.follow_members())
            self._server.set_ready()
            self._metrics = NodeMetrics(engine, service)
            self._pages.attach_engine(engine, service)
            service.report.page = f"{self._scheme}://{self._page_address(self._address, address)}/"

    def _page_address(self, address: Address, advertised: str) -> str:
        """Return the `HOST:PORT` at which other hosts reach the status page.

        `address` is the HTTP server's bound address. `advertised` is the advertised RPC address.
        """
        http_address, rpc_addresses = self._options.http[0], self._options.listen
        # If the HTTP and RPC ports are bound to the same address, the same host name leads to both.
        # An inherited socket may be bound to another address.
        is_shared = not http_address.inherited and http_address.host in {
            rpc_address.host for rpc_address in rpc_addresses
        }
        if advertised and (is_shared or is_unspecified(address.host)):
            address = address.with_endpoint(parse_address(advertised).host, address.port)
        # A container cannot reserve ::1 on its host. With TLS, the certificate needs the name.
        if (self._scheme, address.host, http_address.host) == ("http", "localhost", "0.0.0.0"):  # noqa: S104
            return f"127.0.0.1:{address.port}"
        return format_address(address)

    async def _serve_health(self, request: HttpRequest) -> HttpResponse:
        health, is_serializable = self._health, "serializable=true" in request.query.split("&")
        problem = health.serving_problem() if is_serializable else health.readiness_problem()
        text = f'{{"health":"{str(not problem).lower()}","reason":{json.dumps(problem)}}}'
        return text_response(503 if problem else 200, text)


def _create_server(handler: Handler, max_connections: int) -> HttpServer:
    """Return a server with the limits of the RPC server. Each counts its own calls and bytes."""
    from kvstore.kvd.api.http.server import HttpServer

    limits = Limits(
        max_connections=max_connections,
        max_queued=rpc_server.MAX_CALLS_PER_CONNECTION,
        max_record=MAX_BODY,
        max_queued_bytes=Share.CALLS.size(rpc_server.MAX_BYTES),
        max_buffered=Share.BUFFERS.size(rpc_server.MAX_BYTES),
        idle_timeout=IDLE_TIMEOUT,
    )
    return HttpServer(
        handler, limits, rpc_server.MAX_CALLS, lambda name: record_reached(Limit[name.upper()])
    )


def _create_tls_contexts(tls: TlsOptions) -> TlsContexts:
    """Return the contexts for HTTPS. The status page and the metrics need no client certificate."""
    from kvstore.kvd.api.http.server import HAS_HTTP2
    from rpcgen_py.lowlevel import TlsContexts

    protocols = ("h2", "http/1.1") if HAS_HTTP2 else ("http/1.1",)
    return TlsContexts(replace(tls, anonymous=True), server_side=True, protocols=protocols)
