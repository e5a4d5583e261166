"""Listings of many leases, on a fake etcd that counts the calls."""

import asyncio
from collections import Counter
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from kvstore._generated import kv
from kvstore.client.calls import leases as lease_calls
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.lease_rights import LeaseRights
from kvstore.kvd.access.policy import Operation, parse_policy
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.leases import LIST_BATCH, EtcdLeases
from kvstore.kvd.service.in_process_calls import HEADER
from tests.kvstore.kvd.engine.etcd.fake_client import soon

POLICY = '[[allow]]\noperations = ["read", "lease"]\nprefixes = ["own/"]\n'
RIGHTS = LeaseRights(parse_policy(POLICY)).rights(bytes([1]), Operation.READ)
COUNT = 2500


class FakeEtcd:
    """Leases from 1 to `COUNT`. Each has a key outside of the policy, unless it is `own`."""

    def __init__(self, *own: int) -> None:
        self.keys = {
            n: b"/kv/%s/%d" % (b"own" if n in own else b"x", n) for n in range(1, COUNT + 1)
        }
        self.calls: Counter[str] = Counter()
        self.failing: object = None
        self.expired = self.in_flight = self.max_in_flight = 0

    async def call(self, _method: object, request: Any, _deadline: float) -> Any:
        self.calls[name := type(request).__name__] += 1
        self.in_flight += 1
        self.max_in_flight = max(self.max_in_flight, self.in_flight)
        await asyncio.sleep(0)
        self.in_flight -= 1
        if self.failing in {name, getattr(request, "ID", 0)}:
            raise NodeError(kv.KV_NO_QUORUM, "no leader")
        if isinstance(request, pb.LeaseLeasesRequest):
            return pb.LeaseLeasesResponse(leases=[{"ID": lease} for lease in self.keys])
        if isinstance(request, pb.RangeRequest):
            pairs = sorted((key, lease) for lease, key in self.keys.items() if key >= request.key)
            kvs = [pb.KeyValue(key=key, lease=lease) for key, lease in pairs[: request.limit]]
            return pb.RangeResponse(kvs=kvs, more=len(kvs) < len(pairs))
        lease = request.ID
        if lease == self.expired:
            return pb.LeaseTimeToLiveResponse(ID=lease, TTL=-1)
        return pb.LeaseTimeToLiveResponse(ID=lease, TTL=5, grantedTTL=9, keys=[self.keys[lease]])

    async def list_all(self, rights: Any = None, *, ids_only: bool = False) -> list[int]:
        """Read all pages, as a client does."""
        client = Mock(call=self.call, call_urgently=self.call)
        leases, ids = EtcdLeases(client, self.call, AsyncMock(), "/kv/"), [0]
        while True:
            arg = lease_calls.page(ids[-1], ids_only=ids_only).make_arguments(HEADER)
            call = Mock(wait_deadline=soon(), header=arg.header)
            page = await leases.list_after(call, arg.after, rights)
            assert len(page.leases) <= kv.KV_LEASES_MAX
            ids += [info.lease for info in page.leases]
            if not (page.more and page.leases):
                return ids[1:]


async def test_listing_has_long_pages_and_skips_expired_lease() -> None:
    etcd = FakeEtcd()
    etcd.expired = 1000
    assert await etcd.list_all() == [lease for lease in etcd.keys if lease != 1000]
    assert (etcd.calls["LeaseLeasesRequest"], etcd.max_in_flight) == (3, LIST_BATCH)


@pytest.mark.parametrize(("count", "pages"), [(0, 1), (1000, 1), (1001, 2), (COUNT, 3)])
async def test_listing_of_ids_takes_one_call_per_page(count: int, pages: int) -> None:
    etcd = FakeEtcd()
    etcd.keys = dict.fromkeys(range(count, 0, -1), b"")  # etcd sorts by expiry, not by id
    assert await etcd.list_all(ids_only=True) == sorted(etcd.keys)
    assert etcd.calls == {"LeaseLeasesRequest": pages}


async def test_listing_of_ids_obeys_policy() -> None:
    assert await FakeEtcd(7, COUNT).list_all(RIGHTS, ids_only=True) == [7, COUNT]


async def test_hidden_leases_are_not_read_one_by_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.leases.SCAN_PAGE", 1000)
    etcd = FakeEtcd(7, 2000, COUNT)
    assert await etcd.list_all(RIGHTS) == [7, 2000, COUNT]
    assert etcd.calls.total() < 3 * LIST_BATCH


async def test_failed_scan_hides_no_lease() -> None:
    etcd = FakeEtcd(7, COUNT)
    etcd.failing = "RangeRequest"
    assert await etcd.list_all(RIGHTS) == [7, COUNT]


@pytest.mark.parametrize("rights", [None, RIGHTS], ids=["no policy", "policy"])
async def test_failed_read_of_a_lease_fails_the_listing(rights: Any) -> None:
    etcd = FakeEtcd(77)
    etcd.failing = 77
    with pytest.raises(NodeError, match="no leader"):
        await etcd.list_all(rights)
