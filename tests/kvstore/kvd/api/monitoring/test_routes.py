"""/metrics, /livez and /readyz over real sockets."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from prometheus_client.parser import text_string_to_metric_families

from kvstore.kvd.api.http.messages import HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.api.monitoring.prometheus import NodeMetrics
from kvstore.kvd.api.monitoring.routes import HttpPages
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.kvd.api.http.client import exchange, serving
from tests.kvstore.kvd.service.calls import header
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service

pytestmark = pytest.mark.core


@asynccontextmanager
async def endpoint(health: ProcessHealth, text: bytes = b"") -> AsyncIterator[int]:
    async def metrics(_: HttpRequest) -> HttpResponse:
        return HttpResponse("text/plain", text)

    async with serving(HttpPages(health, {"/metrics": metrics}).handle) as port:
        yield port


async def get(port: int, path: str) -> tuple[int, str]:
    response = await exchange(port, f"GET {path} HTTP/1.1", "Connection: close")
    return response.status, response.body.decode()


async def test_livez_and_readyz_differ() -> None:
    health = ProcessHealth()
    node = FakeNode()
    async with endpoint(health) as port:
        health.set_waiting("waiting for node 2")
        assert await get(port, "/livez") == (200, "ok\n")
        assert await get(port, "/readyz") == (503, "waiting for node 2\n")
        health.set_serving(node)
        assert await get(port, "/readyz?verbose") == (200, "ok\n")
        health.is_catching_up = True
        assert await get(port, "/livez") == (200, "ok\n")
        reason = "behind the other nodes: catching up after its start\n"
        assert await get(port, "/readyz") == (503, reason)
        node.leader_id, node.unreachable = None, {2, 3}
        assert await get(port, "/livez") == (200, "ok\n")
        assert await get(port, "/readyz") == (503, "no leader; cannot reach node 2, 3\n")
        node.leader_id, node.stall_reason = 1, "no space"
        assert await get(port, "/livez") == (200, "ok\n")
        assert await get(port, "/readyz") == (503, "behind the other nodes: no space\n")
        health.set_waiting("stopping")
        assert await get(port, "/livez") == (200, "ok\n")
        assert await get(port, "/readyz") == (503, "stopping\n")
        health.set_failed("the disk is gone")
        assert await get(port, "/livez") == (503, "failed: the disk is gone\n")
        assert await get(port, "/readyz") == (503, "failed: the disk is gone\n")


async def test_metrics_have_the_prometheus_format() -> None:
    node = FakeNode(node_id=2, leader=1)
    node.unreachable = {3}
    node.state_machine.alarms *= 3  # as when all members of etcd are full
    service = KvService(node)
    await call_service(service, "KV_GET")
    await call_service(service, "KV_GET", head=header(cluster_id=1))
    async with endpoint(ProcessHealth(), await NodeMetrics(node, service).text()) as port:
        status, text = await get(port, "/metrics")
    assert status == 200
    samples = {
        (sample.name, *sorted(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }
    assert len(samples) == sum(not line.startswith("#") for line in text.splitlines())
    get_label = ("procedure", "KV_GET")
    assert samples["kvd_requests_total", ("code", "ok"), get_label] == 1
    assert samples["kvd_requests_total", ("code", "wrong_cluster"), get_label] == 1
    assert samples["kvd_request_seconds_count", get_label] == 2
    assert samples["kvd_request_seconds_bucket", ("le", "+Inf"), get_label] == 2
    assert 0 < samples["kvd_request_seconds_sum", get_label] < 5
    assert samples["kvd_is_leader",] == 0
    assert samples["kvd_has_leader",] == 1
    assert samples["kvd_revision",] == 9
    assert samples["kvd_member_reachable", ("node", "3")] == 0
    assert samples["kvd_alarm", ("kind", "1"), ("node", "2")] == 1
    assert samples["process_open_fds",] > 0
