"""Rules for nodes with which TLS fails: a client uses the others, and says so if there are none.

Proxies can't read TLS, so these clients call the in-memory nodes directly.
"""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from msgspec.structs import replace

from kvstore import errors
from rpcgen_py import TlsOptions
from tests.kvstore.bad_certificates import REASONS, node_certificates
from tests.kvstore.client import fake_cluster
from tests.kvstore.cluster import run_in_threads
from tests.kvstore.contract.clients.adapters import PATIENCE, Client, Entry
from tests.kvstore.contract.clients.scenes import MEMORY, OUTAGE, Scene, fails, scenario, wait_until
from tests.support.environment.certificates import authority
from tests.support.environment.host_names import HOSTS

EACH_FORM = pytest.mark.parametrize("has_one_name", [False, True], ids=["addresses", "one name"])


@pytest.fixture(autouse=True)
def _certificates() -> None:
    """Issue the certificates before the clients' threads ask for them."""
    node_certificates()


def restart(scene: Scene, *faults: str) -> list[fake_cluster.Node]:
    """Restart each node with a key of `node_certificates`, at the same port of its own host."""
    nodes = scene.memory.nodes
    port = nodes[0].address.rpartition(":")[2]
    for node, host, fault in zip(nodes, HOSTS, faults, strict=False):
        scene.memory.stop(node)
        node.address = node.advertised_address = f"{host}:{port}"
        node.tls = node_certificates()[fault]
        scene.memory.start(node)
    return nodes


def connect(scene: Scene, *, has_one_name: bool = False, timeout: float | None = None) -> Client:
    port = scene.memory.nodes[0].address.rpartition(":")[2]
    servers = f"{scene.name_for(*HOSTS)}:{port}" if has_one_name else scene.memory.servers
    return scene.connect(servers, tls=client_tls(), timeout=timeout)


def client_tls() -> TlsOptions:
    return replace(authority().client, server_name="localhost")


def count_puts(scene: Scene) -> int:
    return len(scene.memory.headers("KV_PUT"))


@scenario("tls", on=MEMORY)
@EACH_FORM
@pytest.mark.parametrize("fault", REASONS)
def test_one_good_node_is_enough(scene: Scene, fault: str, *, has_one_name: bool) -> None:
    """It names the leader, whose TLS fails, and then has to forward the write."""
    leader, follower, _ = restart(scene, fault, fault, "good")
    client = connect(scene, has_one_name=has_one_name)
    client.put(scene.key, "v")
    assert client.get(scene.key) == "v"
    assert leader.received == follower.received == []


@scenario("tls", on=MEMORY)
def test_every_address_of_every_name_is_tried(scene: Scene) -> None:
    """The failures at one name must not count against the other."""
    port = restart(scene, "expired", "expired", "good")[0].address.rpartition(":")[2]
    names = scene.name_for(*HOSTS[:2], domain="a.test"), scene.name_for(*HOSTS[1:])
    client = scene.connect(",".join(f"{name}:{port}" for name in names), tls=client_tls())
    assert client.get(scene.key) is None


@scenario("tls", on=MEMORY)
@EACH_FORM
@pytest.mark.parametrize("fault", REASONS)
def test_call_ends_once_tls_has_failed_everywhere(
    scene: Scene, fault: str, *, has_one_name: bool
) -> None:
    nodes = restart(scene, fault, fault, fault)
    deadline = time.monotonic() + PATIENCE
    with fails(errors.TlsHandshakeError, REASONS[fault]):
        connect(scene, has_one_name=has_one_name, timeout=2 * PATIENCE).put(scene.key, "v")
    assert time.monotonic() < deadline
    assert [node.received for node in nodes] == [[], [], []]


@scenario("tls", on=MEMORY)
@pytest.mark.timed
@pytest.mark.parametrize("position", [0, 2])
def test_tls_error_outranks_nodes_that_are_down(scene: Scene, position: int) -> None:
    """Python raises the TLS error itself, and C returns its one code for all timeouts."""
    nodes = restart(scene, "expired", "expired", "expired")
    for node in nodes[:position] + nodes[position + 1 :]:
        scene.memory.stop(node)
    with fails((errors.TlsHandshakeError, *OUTAGE), "expired"):
        connect(scene, timeout=1.5).put(scene.key, "v")


@scenario("tls", on=MEMORY)
@pytest.mark.parametrize("others", ["good", "expired"])
def test_write_whose_reply_is_lost_before_tls_fails(scene: Scene, others: str) -> None:
    """The write happens once, and a client that can't learn that says that it may have."""
    leader, *_ = restart(scene, "good", others, others)
    leader.faults.extend(["pass", *["lose_reply"] * 99])  # the first call opens the session
    client = connect(scene)

    def expire() -> None:
        wait_until(partial(count_puts, scene))
        restart(scene, "expired")

    def put() -> None:
        if others == "good":
            client.put(scene.key, "v")
            return
        with fails(errors.TlsHandshakeError, "expired", may_have_happened=True):
            client.put(scene.key, "v")

    run_in_threads(expire, put)
    restart(scene, "no TLS", "no TLS", "no TLS")  # for the witness
    leader.faults.clear()
    assert scene.count_writes() == 1


@scenario("tls", "watch", on=MEMORY)
def test_watch_leaves_a_node_whose_certificate_has_expired(scene: Scene) -> None:
    restart(scene, "good", "good", "good")
    writer = connect(scene)
    poll = connect(scene).watch(scene.key, after=writer.put(scene.key, "old"))
    assert poll(0) == []
    restart(scene, "expired")
    revision = writer.put(scene.key, "new")
    assert poll(PATIENCE) == [Entry(scene.key, "new", revision)]


@scenario("tls", "handle", on=MEMORY)
def test_members_are_tried_before_a_tls_error_ends_the_call(scene: Scene) -> None:
    first, *_ = restart(scene, "good", "good", "good")
    client = scene.connect(first.address, tls=client_tls(), timeout=2 * PATIENCE)

    def has_asked_twice() -> bool:
        """By its second request for the members, the client has the reply to the first."""
        client.get(scene.key)
        return len(scene.memory.headers("KV_STATUS")) >= 2

    wait_until(has_asked_twice, pause=0.2)
    restart(scene, "expired", "expired")
    client.put(scene.key, "v")
    restart(scene, "expired", "expired", "expired")
    deadline = time.monotonic() + PATIENCE
    with fails(errors.TlsHandshakeError, "expired"):
        client.get(scene.key)
    assert time.monotonic() < deadline


@scenario("tls", "lock", on=MEMORY)
def test_waiter_outlasts_expired_certificates(scene: Scene) -> None:
    def count_writes() -> int:
        return count_puts(scene) + len(scene.memory.headers("KV_TXN"))

    restart(scene, "good", "good", "good")
    held = connect(scene).acquire(scene.key, ttl=600)
    holder_writes = count_writes()
    with ThreadPoolExecutor(1) as pool:
        waiter = pool.submit(connect(scene).acquire, scene.key, ttl=600)
        wait_until(lambda: count_writes() > holder_writes)
        restart(scene, "expired", "expired", "expired")
        with pytest.raises(TimeoutError):
            waiter.result(1.2)
        restart(scene, "good", "good", "good")
        held.release()
        assert waiter.result(PATIENCE).revision > held.revision
