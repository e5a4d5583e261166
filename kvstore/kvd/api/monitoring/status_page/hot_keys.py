"""The most frequently read keys, and recent changes, for viewers who may see the names of keys.

Anyone who can connect may see numbers. Only two kinds of viewers may see the names of keys:

- The node's own user, and root, on this host. They can read the node's shared memory anyway. A
  client address on the loopback interface does not prove who they are. So requests are rejected if
  their process belongs to another user, or if a header shows that they come from elsewhere:

      X-Forwarded-For, Via, ...     a reverse proxy, which forwards the requests of other people
      Host: another name            a web site that uses DNS rebinding to reach this host

- Owners of a client certificate, if the policy lets them read the key.
"""

import asyncio
import os
import re
import time
from time import monotonic
from typing import Any, Final

from kvstore.cluster_key import DEFAULT_USER
from kvstore.hotcache.inspector import ROUND_SECONDS, HotKey, hottest
from kvstore.hotcache.segments import open_inspector, unsupported_reason
from kvstore.item import as_json
from kvstore.kvd.access.policy import is_own_uid
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.service.json_fields import write_rate_fields
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import Identity
from rpcgen_py.lowlevel import is_this_host

MAX_KEYS: Final = 10
"""Maximum number of keys to show."""

_MAX_MEASURED: Final = 100
"""Number of keys to measure. Some viewers are allowed to see only a few of them."""

_DURATION: Final = 0.5
"""Seconds that a measurement takes. It is short, because shutdown may have to wait for it."""

_MAX_AGE: Final = 10.0
"""Seconds after which a measurement is too old to be shown."""

_LISTED_SECONDS: Final = 30.0
"""Seconds for which a key stays listed. At ten reads a second, reports are up to 10 s apart."""


class HottestKeys:
    """The most frequently read keys. A thread measures them while somebody has the page open."""

    def __init__(self, service: KvService) -> None:
        self.service = service
        self._keys: list[HotKey] | None = None
        self._measurement: asyncio.Future[list[HotKey]] | None = None
        self._start_time = 0.0
        self._last_seen: dict[tuple[bytes, bytes], tuple[HotKey, float]] = {}

    async def visible_to(self, request: HttpRequest) -> dict[str, Any]:
        """Return the keys that this viewer may see, or an explanation, for JSON."""
        segment = self.service.engine.segment
        if segment is None or not segment.name:
            return {"keys": None, "why": unsupported_reason() or "This node shares no hot keys."}
        if is_own_user(request):
            keys = await self._read_keys(segment.name)
        elif request.peer.certificate:
            policy, viewer = self.service.policy, Identity(flavor=0, peer=request.peer)
            keys = [
                key
                for key in await self._read_keys(segment.name)
                if policy.may_read(viewer, key.namespace, key.key)
            ]
        else:
            return {"keys": None, "why": login_instructions(request, self.service)}
        return {"keys": [_key_fields(key) for key in keys[:MAX_KEYS]], "why": ""}

    async def _read_keys(self, segment: str) -> list[HotKey]:
        """Return the keys of the last measurement, and start the next one.

        All viewers share one measurement.
        """
        now = monotonic()
        if now - self._start_time > _MAX_AGE:
            self._keys = None
        if self._measurement is None or self._measurement.done():
            # Only the first viewer waits, so the first measurement is as short as possible.
            seconds = ROUND_SECONDS if self._keys is None else _DURATION
            work = asyncio.to_thread(self._update_keys, segment, seconds)
            self._measurement, self._start_time = asyncio.ensure_future(work), now
            self._measurement.add_done_callback(self._store_result)
        if self._keys is None:
            return await asyncio.shield(self._measurement)
        return self._keys

    def _update_keys(self, segment: str, seconds: float) -> list[HotKey]:
        """Return the keys of a new measurement, then those of recent ones with a heat of 0."""
        now = monotonic()
        last_seen = {(key.namespace, key.key): (key, now) for key in _measure(segment, seconds)}
        for name, (key, seen_at) in self._last_seen.items():
            if now - seen_at < _LISTED_SECONDS and len(last_seen) < _MAX_MEASURED:
                last_seen.setdefault(name, (key._replace(heat=0), seen_at))
        self._last_seen = last_seen
        return [key for key, _ in last_seen.values()]

    def _store_result(self, measurement: asyncio.Future[list[HotKey]]) -> None:
        if not measurement.cancelled():
            self._keys = measurement.result()


async def changes_visible_to(request: HttpRequest, service: KvService) -> dict[str, Any]:
    """Return the callers that make changes, and the keys that this viewer may see, for JSON."""
    is_operator = is_own_user(request)
    if not is_operator and not request.peer.certificate:
        return {"callers": None, "keys": None, "why": login_instructions(request, service)}
    viewer = None if is_operator else Identity(flavor=0, peer=request.peer)
    return write_rate_fields(await service.recent_changes(viewer), as_json) | {"why": ""}


def _measure(segment: str, seconds: float) -> list[HotKey]:
    from kvstore.hotcache.interfaces import SegmentError

    try:
        inspector = open_inspector(segment, owners=(os.geteuid(),))
    except SegmentError:  # the segment has just been removed, and will be replaced
        return []
    return hottest(inspector, time.sleep, seconds, _MAX_MEASURED)


def _key_fields(key: HotKey) -> dict[str, Any]:
    return key._asdict() | {"namespace": as_json(key.namespace), "key": as_json(key.key)}


INSTRUCTIONS: Final = (
    "Key names are shown only to the user that runs this node, on its own host, and to owners of a "
    "client certificate. To see them from elsewhere, log in as that user with "
    "ssh -L {port}:127.0.0.1:{port} HOST, and open http{s}://127.0.0.1:{port}/ here."
)
"""The text for viewers who may not see the names of keys."""

_CONTAINER_INSTRUCTIONS: Final = (
    "Key names are shown only inside this node's container, and to owners of a client certificate. "
    "To see them, run kvctl cache or kvctl status -v there, with docker exec."
)

_HOST: Final = re.compile(r"(?:\[([^\]]+)\]|([^:]+))(?::\d+)?")
"""The format of the Host header: a name or address, and a port."""

_PROXIED: Final = ("forwarded", "via", "x-real-ip")
"""Headers that proxies add, in addition to those that begin with x-forwarded-."""


def login_instructions(request: HttpRequest, service: KvService) -> str:
    """Return the instructions for a viewer who may not see the names of keys."""
    if DEFAULT_USER in service.policy.accounts:  # a tunnel would end outside of the container
        return _CONTAINER_INSTRUCTIONS
    peer = request.peer
    return INSTRUCTIONS.format(port=peer.local_port, s="s" if peer.encrypted else "")


def is_own_user(request: HttpRequest) -> bool:
    """Return whether the viewer is this process's user or root, on this host."""
    headers = request.headers
    if any(name in _PROXIED or name.startswith("x-forwarded-") for name in headers):
        return False
    host, peer = _HOST.fullmatch(headers.get("host", "").lower()), request.peer
    if host is None or not is_this_host(host[1] or host[2]) or not is_this_host(peer.host):
        return False
    return is_own_uid(peer.owner)
