"""etcd's API in the test's own process, for a service on a fake node."""

from typing import Any

from kvstore.kvd.api.etcd_compat.callers import ApiAccess
from kvstore.kvd.api.etcd_compat.startup import StartupGate
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.kvd.api.http.client import LoopbackServer


def access_to(service: KvService) -> ApiAccess:
    return ApiAccess(service, frozenset(["127.0.0.1"]), needs_certificate=False)


def serving_api(service: KvService, **limits: Any) -> LoopbackServer:
    """Return a server to use with `async with`."""
    gate = StartupGate(ProcessHealth())
    gate.open(access_to(service))
    return LoopbackServer(gate.handle_request, **{"max_queued": 1000} | limits)
