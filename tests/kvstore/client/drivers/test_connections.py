"""Tests of waiting for a shared connection, and of logging in after a denied call."""

import asyncio
from contextlib import closing, nullcontext
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.flow import Flow
from kvstore.client.base.settings import Settings
from kvstore.client.drivers import async_driver
from kvstore.client.drivers.sync_driver import FlowDriver
from rpcgen_py import connect_async
from tests.kvstore.client.both_clients import STEP_TIMEOUT
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.fake_driver import get


@pytest.mark.parametrize(
    ("is_gained", "denials", "calls"), [(True, 1, 2), (True, 2, 2), (False, 1, 1)]
)
def test_denied_call_is_retried_once_after_login(
    cluster: Cluster, is_gained: bool, denials: int, calls: int
) -> None:
    node, log_in = cluster.nodes[0], Mock(return_value=is_gained)
    node.faults += ["denied"] * denials
    with (
        closing(FlowDriver([f"tcp://{node.address}"], Settings(gain_permission=log_in))) as driver,
        nullcontext() if calls > denials else pytest.raises(errors.PermissionDeniedError),
    ):
        driver.run(get(), STEP_TIMEOUT)
    assert (log_in.call_count, len(cluster.headers("KV_GET"))) == (1, calls)


async def test_task_uses_connection_that_opens_as_its_wait_ends(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    driver = async_driver.AsyncFlowDriver([f"tcp://{cluster.nodes[0].address}"], Settings())
    late_calls: list[asyncio.Task[Any]] = []

    def send_once(connect_timeout: float) -> Flow[Any]:
        with closing(driver.runner.run(get(), STEP_TIMEOUT)) as flow:
            step = replace(next(flow), stall_timeout=STEP_TIMEOUT, connect_timeout=connect_timeout)
            return (yield step)

    async def connect_with_waiter(target: str, **options: Any) -> Any:
        connection = await connect_async(target, **options)
        late_calls.append(asyncio.create_task(driver.drive(send_once(0.0))))
        await asyncio.sleep(0)  # the task begins to wait
        return connection

    monkeypatch.setattr(async_driver, "connect_async", connect_with_waiter)
    try:
        await driver.drive(send_once(STEP_TIMEOUT))
        assert [(await call).result.code for call in late_calls] == [kv.KV_NOT_FOUND]
    finally:
        await driver.close()
