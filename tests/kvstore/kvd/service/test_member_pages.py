"""A node learns and remembers the HTTP addresses of the other members."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd.service import member_pages
from kvstore.kvd.service.member_pages import MemberPages
from kvstore.kvd.service.status import STATUS_PAGE
from rpcgen_py.runtime.errors import NotSentError
from tests.kvstore.cluster import eventually
from tests.kvstore.kvd.service.fake_node import FakeNode

pytestmark = pytest.mark.core


async def test_address_outlasts_its_member(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_pages, "_CHECK_INTERVAL", 0.0)
    node = FakeNode()
    node.unreachable = {3}
    pages = ["", "http://old/"]  # a member that has just started reports no address yet

    async def query_member(node_id: int, *_: object) -> object:
        if not pages or node_id in node.unreachable:
            raise NotSentError("it is down")
        ok: Any = SimpleNamespace(
            properties=[kv.kv_property(STATUS_PAGE, pages.pop(0))], uptime_ms=0
        )
        return SimpleNamespace(result=kv.kv_status_result_KV_OK(ok))

    forwarder: Any = SimpleNamespace(query_member=query_member)
    members = MemberPages(node, forwarder)
    task = asyncio.create_task(members.follow_members())
    await eventually(lambda: not pages)
    node.unreachable = {2, 3}
    assert [await members.look_up(node_id) for node_id in (2, 3)] == ["http://old/", ""]
    for _ in range(10):  # let the task notice that the member is down
        await asyncio.sleep(0)
    pages.append("http://new/")
    node.unreachable = {3}
    await eventually(lambda: not pages)
    assert await members.look_up(2) == "http://new/"
    task.cancel()
