"""The routes of a node's HTTP port: health checks, and handlers from other modules."""

from collections.abc import Mapping

from kvstore.kvd.api.http.messages import HttpError, HttpResponse, text_response
from kvstore.kvd.api.http.requests import Handler, HttpRequest
from kvstore.kvd.service.health import ProcessHealth


class HttpPages:
    """The handler of all requests: health checks, and `pages`, which maps paths to handlers."""

    def __init__(self, health: ProcessHealth, pages: Mapping[str, Handler]) -> None:
        self.api: Handler | None = None
        """The handler for all requests that are not GET or HEAD, or None if the data is in etcd."""
        self._health = health
        self._pages = {**pages, "/livez": self._live, "/readyz": self._ready}

    async def handle(self, request: HttpRequest) -> HttpResponse:
        """Return the response to a request. Raises `HttpError`."""
        if request.method not in {"GET", "HEAD"}:
            if "origin" in request.headers:
                # Otherwise any web site could change the keys of a developer's node at localhost.
                raise HttpError(403, "requests from web pages (Origin header) are not allowed")
            if self.api is None:
                raise HttpError(405, "this node keeps its data in etcd; call etcd's API there")
            return await self.api(request)
        page = self._pages.get(request.path)
        if page is None:
            *paths, last_path = self._pages
            raise HttpError(404, f"no such page; there are {', '.join(paths)} and {last_path}")
        return await page(request)

    async def _live(self, _: HttpRequest) -> HttpResponse:
        return _check_response(self._health.liveness_problem())

    async def _ready(self, _: HttpRequest) -> HttpResponse:
        return _check_response(self._health.readiness_problem())


def _check_response(problem: str) -> HttpResponse:
    return text_response(503, problem) if problem else text_response(200, "ok")
