"""Increments of one key through two engines in front of the same real etcd."""

import asyncio

from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.etcd.client import EtcdClient
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from tests.kvstore.changes import as_command, increment
from tests.kvstore.kvd.engine.etcd.fake_client import soon


class DistantClient(EtcdClient):
    async def call(self, *arguments, **options):
        await asyncio.sleep(0.05)
        return await super().call(*arguments, **options)


async def count(engine):
    return (await engine.propose(as_command(increment(b"k")), soon())).result.value


async def test_busy_node_does_not_starve_a_distant_one(etcd):
    near, far = (
        EtcdEngine(client(etcd.options), "/busy/", EngineConfig(node_id=1), address="")
        for client in (EtcdClient, DistantClient)
    )
    numbers, distant_call = [], asyncio.create_task(count(far))
    while not distant_call.done():
        numbers += await asyncio.gather(count(near), count(near))
    numbers.append(distant_call.result())
    assert sorted(numbers) == list(range(1, len(numbers) + 1))
    assert not etcd.ctl("get", "--prefix", "/busy~~/claims/").strip()


async def test_abandoned_claim_is_removed(etcd):
    etcd.ctl("put", "/left~~/claims//left/k", "a node that has crashed")
    engine = EtcdEngine(EtcdClient(etcd.options), "/left/", EngineConfig(node_id=1), address="")
    assert await count(engine) == 1
    assert not etcd.ctl("get", "--prefix", "/left~~/claims/").strip()
