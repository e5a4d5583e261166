"""Rules for a host without a port. Each client gets a private host, with its own rpcbind."""

from pathlib import Path

import pytest

from kvstore import errors
from tests.faults.network import thread_on
from tests.kvstore.cluster import tls_flags
from tests.kvstore.contract.clients.scenes import MEMORY, OUTAGE, RAFT, Scene, fails, scenario
from tests.kvstore.kvd.registered_kvd import RegisteredKvd
from tests.support.environment.certificates import Authority
from tests.support.environment.network_namespaces import PrivateHost

pytestmark = pytest.mark.needs("namespaces")


def enter_host(scene: Scene, *, rpcbind: bool = True) -> PrivateHost:
    host = scene.enter_context(PrivateHost(rpcbind=rpcbind))
    scene.enter_context(thread_on(host))
    return host


def data_of(scene: Scene) -> Path:
    return scene.directory / scene.kind


@pytest.mark.deep
@scenario(on=RAFT)
def test_client_finds_its_node_also_after_a_restart_on_another_port(scene: Scene) -> None:
    host = enter_host(scene)
    client = scene.connect_with({"KVCTL_SERVER": "localhost"})  # before anything is registered
    with RegisteredKvd(host, data_of(scene), port=9050):
        client.put("k", "v")
        for servers in ("127.0.0.1", scene.name_for("127.0.0.1"), "127.0.0.1:1,localhost"):
            assert scene.connect(servers).get("k") == "v"
    with RegisteredKvd(host, data_of(scene), port=9060):
        client.put("k", "w")
        assert client.get("k") == "w"


@pytest.mark.deep
@scenario("tls", on=RAFT)
def test_tls_verifies_the_name_and_not_what_rpcbind_says(scene: Scene) -> None:
    (directory := scene.directory / f"{scene.kind}-certificates").mkdir()
    authority, host = Authority(directory), enter_host(scene)
    tls = authority.issue("node", "/CN=node", "DNS:*.good.test")
    with RegisteredKvd(host, data_of(scene), *tls_flags(tls)).launched() as node:
        node.wait_until_ready()
        name = scene.name_for("127.0.0.1", domain="good.test")
        scene.connect(name, tls=authority.client).put("k", "v")
        with fails(errors.TlsHandshakeError, "certificate"):
            scene.connect(scene.name_for("127.0.0.1"), tls=authority.client).get("k")


@pytest.mark.parametrize("rpcbind", [False, True])
@scenario(on=MEMORY)
def test_failed_lookup_suggests_a_port(scene: Scene, rpcbind: bool) -> None:
    enter_host(scene, rpcbind=rpcbind)
    with fails(OUTAGE, "rpcbind.*HOST:PORT"):
        scene.connect("localhost", timeout=2).put("k", "v")
