"""/metrics, /livez and /readyz over real sockets."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import pytest
from prometheus_client.openmetrics import parser as openmetrics
from prometheus_client.parser import text_string_to_metric_families

from kvstore.kvd.api.monitoring.prometheus import NodeMetrics, serve_metrics
from kvstore.kvd.api.monitoring.routes import HttpPages
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.kvd.api.http.client import exchange, serving
from tests.kvstore.kvd.service.calls import header
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service

pytestmark = pytest.mark.core


@asynccontextmanager
async def endpoint(health: ProcessHealth, metrics: NodeMetrics | None = None) -> AsyncIterator[int]:
    pages = HttpPages(health, {"/metrics": partial(serve_metrics, metrics=metrics)})
    async with serving(pages.handle) as port:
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
    async with endpoint(ProcessHealth(), NodeMetrics(node, service)) as port:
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


@pytest.mark.parametrize("is_starting", [False, True])
async def test_metrics_honour_accept(*, is_starting: bool) -> None:
    node = FakeNode()
    service = KvService(node)
    await call_service(service, "KV_GET")
    classic, modern = "text/plain; version=0.0.4", "application/openmetrics-text; version=1.0.0"
    metrics = None if is_starting else NodeMetrics(node, service)
    async with endpoint(ProcessHealth(), metrics) as port:
        for accept, content_type, parse in (
            ("*/*", classic, text_string_to_metric_families),
            (f"{classic};q=0.5,*/*;q=0.1", classic, text_string_to_metric_families),
            (f"{modern},{classic};q=0.5", modern, openmetrics.text_string_to_metric_families),
        ):
            head = "GET /metrics HTTP/1.1", f"Accept: {accept}", "Connection: close"
            response = await exchange(port, *head)
            assert f"Content-Type: {content_type};" in response.head
            families = parse(response.body.decode())
            names = {sample.name for family in families for sample in family.samples}
            assert ("kvd_requests_total" in names) is not is_starting
