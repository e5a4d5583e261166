"""Rules for choosing a node: when a client leaves one, where it goes next, and how often."""

import select
import socket
import time
from contextlib import suppress
from itertools import pairwise

import pytest

from kvstore import errors
from tests.kvstore.contract.clients.adapters import PATIENCE, ClientError, Entry
from tests.kvstore.contract.clients.proxy import Call, Proxy
from tests.kvstore.contract.clients.scenes import (
    MEMORY,
    OUTAGE,
    RAFT,
    REAL,
    Scene,
    fails,
    scenario,
    wait_until,
)
from tests.support.environment.host_names import HOSTS
from tests.support.environment.ports import unconnectable_address

RENEWAL = "KV_LEASE_KEEPALIVE"


def is_left_early(hung: Proxy) -> bool:
    """Return whether the client has pinged a hung node, or has given it only a few seconds."""
    unanswered = (call for call in hung.calls if not call.is_answered)
    return any(call.name == "NULL" or call.header.deadline_ms < 3000 for call in unanswered)


# ---------------------------------------------------------------------- dead and hung nodes


@scenario()
def test_followers_are_enough(scene: Scene) -> None:
    """They name the leader, but the client cannot reach it."""
    leader, *followers = scene.proxies
    leader.stop()
    for servers in (followers[:1], followers, [leader, *followers]):
        client = scene.connect(",".join(proxy.address for proxy in servers))
        client.put(scene.key, "v")
        assert client.get(scene.key) == "v"
    assert scene.count_writes() == 3


@scenario(on=REAL)
def test_write_leaves_a_node_that_hangs(scene: Scene) -> None:
    first = scene.proxies[0]
    has_hung = first.intercept("KV_PUT", first.hang, lose="reply")
    scene.connect().put(scene.key, "v")
    assert has_hung.wait(PATIENCE)
    assert is_left_early(first)
    assert scene.count_writes() == 1


@scenario(on=MEMORY)
@pytest.mark.timed
@pytest.mark.parametrize("fault", ["hangs", "drops packets"])
def test_short_timeout_leaves_time_for_a_second_node(scene: Scene, fault: str) -> None:
    """The timeout is less than a node gets in a call with time to spare."""
    scene.witness.put(scene.key, "v")
    first, second, _ = scene.proxies
    first.hang()
    address = first.address if fault == "hangs" else scene.enter_context(unconnectable_address())
    assert scene.connect(f"{address},{second.address}", timeout=1.2).get(scene.key) == "v"


@scenario("handle", on=MEMORY)
@pytest.mark.timed
def test_large_put_leaves_time_for_a_second_node(scene: Scene) -> None:
    first = scene.proxies[0]
    first.intercept("KV_PUT", first.hang)
    scene.connect(timeout=1.6).put(scene.key, "v" * 5000)


@scenario("watch", on=MEMORY)
@pytest.mark.timed
def test_short_watch_leaves_time_for_a_second_node(scene: Scene) -> None:
    first = scene.proxies[0]
    is_hung = first.intercept(is_long_poll, first.hang)
    poll = scene.connect(timeout=0.9).watch(scene.key)
    while not is_hung.is_set():  # on a busy machine, a poll may end before it gets to wait
        assert poll(0.1) == []


@scenario(on=MEMORY)
def test_slow_cluster_gets_more_time_in_each_round(scene: Scene) -> None:
    scene.proxies[2].stop()
    scene.proxies[1].stop()
    scene.proxies[0].delays["KV_GET"] = 1.6
    client = scene.connect()
    assert client.get(scene.key) is None
    assert (attempts := len(scene.received("KV_GET"))) <= 3
    if scene.has("handle"):  # the next call knows that the cluster is slow
        assert client.get(scene.key) is None
        assert len(scene.received("KV_GET")) == attempts + 1


@scenario("large", on=MEMORY)
@pytest.mark.timed
def test_client_waits_while_a_large_call_is_still_leaving(scene: Scene) -> None:
    """Sending takes longer than a node gets for an attempt."""
    scene.proxies[0].bytes_per_second = 500_000
    scene.connect().put(scene.key, "v" * 1_000_000)
    assert [len(proxy.received("KV_PUT")) for proxy in scene.proxies] == [1, 0, 0]


@scenario("handle", on=MEMORY)
def test_next_call_begins_with_the_node_that_replied(scene: Scene) -> None:
    first = scene.proxies[0]
    client = scene.connect()
    first.intercept("KV_GET", lose="call")
    for _ in range(3):
        client.get(scene.key)
    assert len(first.received("KV_GET")) == 1


# ---------------------------------------------------------------------- errors


@scenario(on=MEMORY)
def test_retry_after_is_obeyed(scene: Scene) -> None:
    """The node asks for 400 ms, and clients add jitter to that."""
    proxy, node = scene.proxies[0], scene.memory.nodes[0]
    proxy.intercept("KV_PUT", lambda: node.faults.append("overloaded"))
    scene.connect(proxy.address).put(scene.key, "v")
    rejected, repeated = proxy.received("KV_PUT")[:2]
    assert repeated.arrival_time - rejected.arrival_time >= 0.4


@scenario(on=MEMORY)
def test_pauses_grow_in_an_outage(scene: Scene) -> None:
    """From 10 ms, they double with a jitter of 50%."""
    proxy, node = scene.proxies[0], scene.memory.nodes[0]
    for follower in scene.proxies[1:]:
        follower.stop()
    node.faults.extend(["unavailable"] * 7)
    assert scene.connect(proxy.address).get(scene.key) is None
    times = [call.arrival_time for call in proxy.received("KV_GET")]
    assert max(later - earlier for earlier, later in pairwise(times)) >= 0.1


@scenario(on=MEMORY)
@pytest.mark.timed
def test_node_gives_up_first_and_its_reason_is_reported(scene: Scene) -> None:
    """The reason is worth more than the later news that the other nodes are dead."""
    _, *others = scene.proxies
    for proxy in others:
        proxy.stop()
    scene.memory.nodes[0].faults.extend(["no_quorum"] * 1000)
    with fails(OUTAGE, "no quorum"):
        scene.connect(timeout=2).get(scene.key)
    assert all(0 < call.header.deadline_ms < 1000 for call in scene.received("KV_GET"))


@scenario(on=MEMORY)
@pytest.mark.parametrize("has_one_name", [False, True], ids=["addresses", "one name"])
def test_call_ends_once_every_node_has_failed(scene: Scene, *, has_one_name: bool) -> None:
    for node in scene.memory.nodes:
        node.faults.extend(["failed"] * 1000)
    with fails(errors.NodeFailedError):
        scene.connect(scene.one_name() if has_one_name else scene.servers).get(scene.key)
    assert all(1 <= len(proxy.received("KV_GET")) <= 2 for proxy in scene.proxies)


# ---------------------------------------------------------------------- members and names


@scenario("handle", on=RAFT)
def test_members_are_learned_and_used_last(scene: Scene) -> None:
    """Nodes in front of etcd don't know each other."""
    first, second, third = scene.proxies
    client = scene.connect(first.address)
    client.put(scene.key, "1")
    third.stop()
    moved = scene.add_proxy(third.target)  # a member that did not exist at the first call
    scene.wait_for_members(client, first)
    client.put(scene.key, "2")
    assert second.calls == moved.calls == []
    first.stop()
    second.stop()
    client.put(scene.key, "3")
    assert scene.count_writes() == 3


@scenario("handle", on=RAFT)
def test_client_of_a_unix_socket_never_moves_to_tcp(scene: Scene) -> None:
    """Over TCP, it would have other rights. The socket is a follower's, which names the leader."""
    local = scene.add_proxy(scene.proxies[1].target, f"unix://{scene.directory}/{scene.kind}")
    client = scene.connect(local.address)
    scene.wait_for_members(client, local)
    for _ in range(4):  # a client with members would try one in each round
        local.intercept("KV_PUT", lose="call")
    client.put(scene.key, "v")
    assert [proxy.calls for proxy in scene.proxies] == [[], [], []]


@scenario("handle", on=MEMORY)
def test_client_of_a_tunnel_never_moves_to_the_network(scene: Scene) -> None:
    """A loopback address may be a tunnel. The members have a name, as if on other hosts."""
    first, *others = scene.proxies
    for node in scene.memory.nodes[1:]:
        node.advertised_address = scene.one_name(*HOSTS[1:])
    client = scene.connect(first.address)
    scene.wait_for_members(client, first)
    for _ in range(4):
        first.intercept("KV_PUT", lose="call")
    client.put(scene.key, "v")
    assert [proxy.calls for proxy in others] == [[], []]


@scenario("handle", on=MEMORY)
def test_plain_password_goes_only_to_listed_nodes(scene: Scene) -> None:
    """All nodes have a name, as in containers. The listed one is a follower."""
    first, *others = scene.proxies
    scene.memory.accept_logins()
    scene.memory.leader = scene.memory.nodes[2]
    port = first.address.rpartition(":")[2]
    for node, host in zip(scene.memory.nodes, HOSTS, strict=True):
        node.advertised_address = f"{scene.name_for(host, domain=f'{node.number}.test')}:{port}"
    listed = scene.memory.nodes[0].advertised_address
    client = scene.connect(listed, user="+default", password=scene.key)
    scene.wait_for_members(client, first)
    for _ in range(4):
        first.intercept("KV_PUT", lose="call")
    client.put(scene.key, "v")
    assert [proxy.calls for proxy in others] == [[], []]


@scenario(on=MEMORY)
@pytest.mark.parametrize("fault", ["hangs", "has failed", "loses the result"])
def test_name_leads_to_its_other_addresses(scene: Scene, fault: str) -> None:
    """Only the third address works."""
    first, second, _ = scene.proxies
    nodes = scene.memory.nodes
    scene.memory.leader = nodes[2]
    if fault == "hangs":
        first.hang()
        second.stop()
    elif fault == "has failed":
        for node in nodes[:2]:
            node.faults.extend(["failed"] * 1000)
        nodes[2].faults.append("no_quorum")  # which must not make the name count as failed
    else:
        first.intercept("KV_PUT", lambda: nodes[0].faults.extend(["no_quorum"] * 99), lose="reply")
        nodes[1].faults.extend(["unavailable"] * 1000)
    scene.connect(scene.one_name()).put(scene.key, "v")
    assert is_left_early(first) or fault != "hangs"
    assert scene.count_writes() == 1


@scenario(on=MEMORY)
def test_name_is_looked_up_again(scene: Scene) -> None:
    first, second, third = scene.proxies
    for node in scene.memory.nodes:
        node.advertised_address = "127.0.0.1:1"  # so that only the name leads to a node

    def move_name() -> None:
        scene.one_name(HOSTS[1])
        first.stop()

    first.intercept("KV_PUT", move_name, lose="call")
    scene.connect(scene.one_name(HOSTS[0])).put(scene.key, "v")
    assert (bool(second.calls), bool(third.calls)) == (True, False)


@scenario(on=MEMORY)
@pytest.mark.needs("::1")
def test_name_stays_with_its_first_family(scene: Scene) -> None:
    """A policy may deny the node's other family."""
    first = scene.proxies[0]
    port = int(first.address.rpartition(":")[2])
    other = scene.enter_context(socket.create_server(("::1", port), family=socket.AF_INET6))
    scene.memory.nodes[0].faults.append("unavailable")
    assert scene.connect(scene.one_name(HOSTS[0], "::1", HOSTS[1])).get(scene.key) is None
    assert not select.select([other], [], [], 0)[0]


# ---------------------------------------------------------------------- watches and leases


def is_long_poll(call: Call) -> bool:
    return call.is_long_poll


@scenario("watch", on=REAL)
def test_watch_notices_a_hung_node_during_its_first_wait(scene: Scene) -> None:
    first = scene.proxies[0]
    revisions: list[int] = []

    def hang_and_change() -> None:
        first.hang()
        revisions.append(scene.witness.put(scene.key, "v").revision)

    first.intercept(is_long_poll, hang_and_change)
    changes = scene.connect().watch(scene.key)(PATIENCE)
    assert changes == [Entry(scene.key, "v", *revisions)]
    # Without a ping, the client would have learned nothing before the end of its poll.
    assert any(is_long_poll(call) and ping.name == "NULL" for call, ping in pairwise(first.calls))


@scenario("watch")
def test_watch_keeps_its_position_if_cut_off_during_its_first_wait(scene: Scene) -> None:
    poll = scene.connect(timeout=0.5).watch(scene.key)
    is_cut_off = scene.intercept(is_long_poll, scene.stop_all, lose="call")
    while not is_cut_off.is_set():  # on a busy machine, a poll may end before it gets to wait
        with suppress(ClientError):
            assert poll(0.2) == []
    revision = scene.witness.put(scene.key, "v").revision
    scene.start_all()
    changes: list[Entry] = []

    def has_changes() -> bool:
        with suppress(ClientError):
            changes.extend(poll(0.2))
        return bool(changes)

    wait_until(has_changes)
    assert changes == [Entry(scene.key, "v", revision)]


@scenario("watch")
def test_watch_has_no_gap_across_nodes(scene: Scene) -> None:
    poll = scene.connect().watch(scene.key, after=scene.witness.put(scene.key, "0").revision)
    for number, proxy in enumerate(scene.proxies):
        scene.start_all()
        for other in scene.proxies:
            if other is not proxy:
                other.stop()
        proxy.intercept("KV_WATCH", lose="reply")
        revision = scene.witness.put(scene.key, str(number)).revision
        assert poll(PATIENCE) == [Entry(scene.key, str(number), revision)]
    assert poll(0) == []


@scenario("register", on=REAL)
@pytest.mark.timed
def test_lease_is_renewed_at_another_node_while_one_hangs(scene: Scene) -> None:
    """The client's own timeout is much longer than the TTL."""
    first, *others = scene.proxies
    ttl = 2.0
    with scene.connect().register(scene.key, "v", ttl):
        item = scene.witness.get(scene.key)
        assert item is not None
        end_time = time.monotonic() + ttl
        first.hang()
        wait_until(lambda: any(c.is_answered for p in others for c in p.received(RENEWAL)))
        first.start()
        assert min(c.arrival_time for p in others for c in p.received(RENEWAL)) < end_time
        assert scene.witness.get(scene.key) == item
