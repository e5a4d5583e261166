"""Clients that wait at a learner which is cut off from its leader, but not from them."""

import asyncio
from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import kvstore
from tests.faults.network import CLIENT_HOST, Network, RemoteKvd, address, thread_on
from tests.kvstore.cluster import eventually, within
from tests.kvstore.kvd.api.etcd_compat.nodes import encode

pytestmark = pytest.mark.needs("namespaces")

TIMEOUT = 30.0
HTTP_PORT = 9101


@pytest.fixture
def network() -> Iterator[Network]:
    with Network(CLIENT_HOST) as network, thread_on(network.hosts[CLIENT_HOST]):
        yield network


def connect_to_learner() -> closing[HTTPConnection]:
    return closing(HTTPConnection(address(2), HTTP_PORT, timeout=TIMEOUT))


def readiness() -> int:
    with connect_to_learner() as client:
        client.request("GET", "/readyz")
        with client.getresponse() as response:
            return response.status


@pytest.mark.deep
async def test_waiting_clients_leave_cut_off_learner(network: Network, tmp_path: Path) -> None:
    voter = RemoteKvd(network.hosts[1], address(1), tmp_path / "voter", "--id=1")
    options = "--id=2", f"--peers={voter.server}", f"--http-port={address(2)}:{HTTP_PORT}"
    learner = RemoteKvd(network.hosts[2], address(2), tmp_path / "learner", *options)
    with voter.launched():
        voter.wait_until_ready()
        with voter.operator(timeout=TIMEOUT) as operator:
            operator.add_member(learner.server)
        with learner.launched(), connect_to_learner() as etcd_client:
            learner.wait_until_ready()
            async with (
                kvstore.connect_async(voter.server, timeout=TIMEOUT) as writer,
                kvstore.connect_async(learner.server, timeout=TIMEOUT) as store,
                store.watch("key") as watch,
            ):
                held_lock = await writer.lock("lock", ttl=60).acquire()
                waiting = asyncio.gather(anext(watch), store.lock("lock", ttl=60).acquire())
                request = encode({"create_request": {"key": b"key"}})
                etcd_client.request(
                    "POST", "/v3/watch", request, {"Grpc-Metadata-hasleader": "true"}
                )
                etcd_watch = etcd_client.getresponse()
                await eventually(lambda: learner.counters()["watches"] >= 3)
                assert readiness() == 200

                network.split([1], [2])
                await writer.put("key", "value")
                await held_lock.release()
                event, awaited_lock = await asyncio.wait_for(waiting, TIMEOUT)
                assert event.item.value == b"value"
                assert b"no leader" in etcd_watch.read()
                assert readiness() == 503
                await awaited_lock.release()

            network.heal()
            assert within(TIMEOUT, lambda: readiness() == 200)
