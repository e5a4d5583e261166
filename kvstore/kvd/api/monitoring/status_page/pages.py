"""The HTTP resources `/` and `/status.json`."""

import asyncio
import re
from base64 import b64encode
from hashlib import sha256
from importlib.resources import files
from time import monotonic
from typing import Any, Final

import msgspec

from kvstore.kvd.api.http.messages import HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.api.monitoring.status_page.hot_keys import HottestKeys, changes_visible_to
from kvstore.kvd.api.monitoring.status_page.overview import Overview, not_serving
from kvstore.kvd.engine.interface import StatusSource
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService

CACHE_SECONDS: Final = 0.9
"""Seconds for which the statistics are cached, so that many open pages add little load."""


class StatusPages:
    """The status page and its data. Both are available as soon as the process starts."""

    def __init__(self, health: ProcessHealth) -> None:
        self._health = health
        self._page = _read_page()  # now, because no descriptor may be free later
        self._overview: Overview | None = None
        self._hot_keys: HottestKeys | None = None
        self._numbers: dict[str, Any] = {}
        self._updated_at = 0.0
        self._update_lock = asyncio.Lock()

    def attach_engine(self, engine: StatusSource, service: KvService) -> None:
        """Start showing the statistics of `engine`, which is now serving."""
        self._overview = Overview(engine, service)
        self._hot_keys = HottestKeys(service)

    async def page(self, _: HttpRequest) -> HttpResponse:
        """Return the page, which is the same for all viewers."""
        return self._page

    async def data(self, request: HttpRequest) -> HttpResponse:
        """Return the statistics, and the names of keys if the viewer may see them."""
        problem, overview, hot_keys = self._health.serving_problem(), self._overview, self._hot_keys
        if problem or overview is None or hot_keys is None:
            return _json(not_serving(problem))
        try:
            async with self._update_lock:
                if monotonic() - self._updated_at > CACHE_SECONDS:
                    # It has timeouts, which need a task.
                    self._numbers = await asyncio.create_task(overview.update())
                    self._updated_at = monotonic()
            names = {
                "hot_keys": await hot_keys.visible_to(request),
                "changes": await changes_visible_to(request, hot_keys.service),
            }
            return _json(self._numbers | names)
        except RequestError as error:  # the node is stopping, or has failed
            return _json(not_serving(str(error)))


def _json(value: dict[str, Any]) -> HttpResponse:
    # Other web sites cannot read this, since there is no CORS header that allows it.
    headers = {"Cross-Origin-Resource-Policy": "same-origin"}
    return HttpResponse("application/json", msgspec.json.encode(value), headers)


def _read_page() -> HttpResponse:
    """Read the page. Its Content-Security-Policy allows only its own script and style."""
    text = files(__package__).joinpath("page.html").read_bytes()
    policy = "; ".join(
        (
            "default-src 'none'",
            f"script-src {_hash(text, b'script')}",
            f"style-src {_hash(text, b'style')}",
            "connect-src 'self'",
            "img-src data:",
            "base-uri 'none'",
            "form-action 'none'",
            "frame-ancestors 'none'",
        )
    )
    headers = {
        "Content-Security-Policy": policy,
        "Cross-Origin-Opener-Policy": "same-origin",
        "Referrer-Policy": "no-referrer",
        "X-Frame-Options": "DENY",
    }
    return HttpResponse("text/html; charset=utf-8", text, headers)


def _hash(page: bytes, element: bytes) -> str:
    """Return the hash of the only `element` in the page, as a Content-Security-Policy source."""
    (content,) = re.findall(b"<%b>(.*?)</%b>" % (element, element), page, re.DOTALL)
    return f"'sha256-{b64encode(sha256(content).digest()).decode()}'"
