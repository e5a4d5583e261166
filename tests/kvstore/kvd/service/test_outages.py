"""The replies and metrics of a node that is starting, or has left its cluster."""

import pytest
from prometheus_client import generate_latest

from kvstore._generated import admin, kv
from kvstore.kvd.api.monitoring.prometheus import NodeMetrics
from kvstore.kvd.service.admin import AdminService
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import Peer
from tests.kvstore.kvd.service.calls import PROCEDURES, header
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service, outage_of, policy_item
from tests.kvstore.kvd.service.plain_call import PlainCall

pytestmark = pytest.mark.core


@pytest.mark.parametrize("procedure", PROCEDURES)
@pytest.mark.parametrize("has_left", [False, True])
async def test_outage_rejects_every_call(procedure: str, has_left: bool) -> None:
    node = FakeNode(node_id=2)
    service = KvService(node if has_left else outage_of(node))
    if has_left:
        service.leave(outage_of(node))
    else:
        service.attach(node)
    reply = await call_service(service, procedure, head=header(cluster_id=1))
    assert reply.result.code == kv.KV_UNAVAILABLE
    assert (reply.header.cluster_id, reply.header.node_id) == (0, 2)
    assert not node.reads
    assert not node.proposals


async def test_policy_applies_once_the_service_starts() -> None:
    node = FakeNode()
    node.policy = policy_item("", revision=3)
    service = KvService(outage_of(node))
    service.follow_policy()  # SIGHUP may arrive before there is an engine
    service.attach(node)
    assert (await call_service(service, "KV_GET")).result.code == kv.KV_UNAVAILABLE
    service.start()
    assert (await call_service(service, "KV_GET")).result.code == kv.KV_DENIED


async def test_only_whoami_works_without_an_engine() -> None:
    outage = outage_of(FakeNode())
    service = KvService(outage)
    admin_service = AdminService(outage, b"", service.recent_changes, service.log_in)
    arg, call = admin.admin_call(header()), PlainCall(Peer("tcp", "127.0.0.1"))
    assert (await admin_service.ADMIN_WHOAMI(arg, call)).result.code == kv.KV_OK
    assert (await admin_service.ADMIN_CHANGES(arg, call)).result.code == kv.KV_UNAVAILABLE


async def test_removed_node_reports_no_leader() -> None:
    node = FakeNode()
    service = KvService(node)
    assert not service.is_leaderless
    service.leave(outage_of(node))
    assert service.is_leaderless  # which ends the streams that need a leader
    text = generate_latest(NodeMetrics(node, service).registry)
    assert b"kvd_has_leader 0.0" in text
    assert b"kvd_keys" not in text
