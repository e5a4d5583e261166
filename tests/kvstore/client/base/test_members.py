"""Clients that keep working after all their configured nodes have been replaced."""

import asyncio
import gc
import random
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, nullcontext
from types import SimpleNamespace
from typing import Any
from weakref import WeakSet

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base import members
from kvstore.client.base.flow import Sleep
from kvstore.client.base.members import Members
from kvstore.client.calls.call_runner import CallRunner
from kvstore.client.calls.retry import NodeSelector, RetryPlan
from kvstore.client.connect import parse_store_arguments
from kvstore.errors import KvError
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import within

A, B, C, D = (f"tcp://{name}:1" for name in "abcd")
SOCKET, OTHER_SOCKET = "unix:///run/kvd/socket", "unix:///run/kvd-2/socket"


@pytest.fixture
def short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make clients refresh the member list every few milliseconds."""
    monkeypatch.setattr(members, "FIRST_PAUSE", 0.01)
    monkeypatch.setattr(members, "LONGEST_PAUSE", 0.01)


def status_with_members(*addresses: str) -> Any:
    """Return the status of a node with these members."""
    members = [SimpleNamespace(node=SimpleNamespace(address=address)) for address in addresses]
    header = SimpleNamespace(cluster_id=7)
    status = SimpleNamespace(members=members, leader=SimpleNamespace(id=1))
    return SimpleNamespace(header=header, status=status, properties={})


def tried_addresses(
    error: KvError,
    attempts: int,
    configured: Sequence[str] = (A, B),
    member_addresses: Sequence[str] = ("a:1", "c:1", "d:1"),
) -> list[str]:
    """Return the addresses that a client tries if all raise `error`."""
    nodes = NodeSelector(configured)
    nodes.members.update(status_with_members(*member_addresses))
    plan = RetryPlan(nodes, deadline=60.0, is_write=True, repeatable=True, random=lambda: 0.5)
    addresses: list[str] = []
    while len(addresses) < attempts:
        step = plan.next(0.0)
        if not isinstance(step, Sleep):
            addresses.append(step.address)
            plan.record_error(error, 0.0)
    return addresses


@pytest.mark.parametrize("error", [errors.NodeUnreachableError("x"), errors.NoQuorumError("x")])
def test_each_round_tries_another_member(error: KvError) -> None:
    assert tried_addresses(error, 9) == [A, B, C, A, B, D, A, B, C]


@pytest.mark.parametrize("tls", [None, "preferred", True])
@pytest.mark.parametrize(
    "login", [{}, {"user": "+default", "password": "secret"}], ids=["no login", "login"]
)
def test_plain_password_goes_only_to_configured_and_local_nodes(
    tls: Any, login: dict[str, Any]
) -> None:
    addresses, _, settings = parse_store_arguments(A, tls=tls, **login)
    known = CallRunner(addresses, settings, new_event=threading.Event).nodes.members
    is_plain = bool(login) and tls is not True
    known.update(status_with_members("a:1", "c:1"))
    assert known.addresses == (() if is_plain else (C,))
    leaders = [A, "tcp://127.0.0.1:2", "tcp://a:2", C, "tcp://192.0.2.1:1"]
    assert [*filter(known.usable_address, leaders)] == (leaders[:2] if is_plain else leaders)


def test_busy_error_does_not_try_other_members() -> None:
    assert tried_addresses(errors.NodeBusyError("busy", code=kv.KV_BUSY), 3) == [A, A, A]


@pytest.mark.parametrize("sockets", [[SOCKET], [SOCKET, OTHER_SOCKET]])
@pytest.mark.parametrize(
    "error",
    [
        errors.DeadlineExceededError("no reply"),
        errors.NotLeaderError("x", code=kv.KV_NOT_LEADER, leader_address="localhost:2"),
    ],
)
def test_client_of_unix_sockets_never_uses_tcp(error: KvError, sockets: list[str]) -> None:
    assert set(tried_addresses(error, 9, sockets, ["localhost:1", "localhost:2"])) == set(sockets)


def test_client_of_unix_sockets_lets_followers_forward() -> None:
    nodes = NodeSelector([SOCKET, OTHER_SOCKET])
    plan = RetryPlan(nodes, deadline=60.0, is_write=True, repeatable=True, random=lambda: 0.5)
    step = plan.next(0.0)
    assert not isinstance(step, Sleep)
    assert step.hops == 0


def test_client_of_both_transports_finds_the_leader() -> None:
    error = errors.NotLeaderError("x", code=kv.KV_NOT_LEADER, leader_address="b:1")
    assert tried_addresses(error, 3, [SOCKET, A]) == [SOCKET, A, B]


def test_node_cannot_send_its_client_to_a_unix_socket() -> None:
    error = errors.NotLeaderError("x", code=kv.KV_NOT_LEADER, leader_address=SOCKET)
    assert SOCKET not in tried_addresses(error, 9)


def test_node_without_a_leader_names_members_only_if_none_are_known() -> None:
    leaderless = status_with_members("a:1", "b:1")
    leaderless.status.leader.id = 0
    unconfirmed, members = Members([A]), Members([A], cluster_id=7)
    unconfirmed.update(leaderless)
    members.update(leaderless)
    assert (unconfirmed.addresses, members.addresses, members.cluster_id) == ((), (B,), 7)
    members.update(status_with_members("a:1", "c:1"))
    members.update(leaderless)
    assert members.addresses == (C,)


def test_members_are_tried_after_configured_nodes_fail() -> None:
    nodes = NodeSelector([A])
    nodes.members.update(status_with_members("b:1"))
    plan = RetryPlan(nodes, deadline=60.0, is_write=True, repeatable=True, random=lambda: 0.5)
    plan.next(0.0)
    plan.record_error(errors.NodeFailedError("a", code=kv.KV_FAILED), 0.0)
    step = plan.next(0.0)
    assert not isinstance(step, Sleep)
    assert step.address == B
    with pytest.raises(errors.NodeFailedError):
        plan.record_error(errors.NodeFailedError("b", code=kv.KV_FAILED), 0.0)


@pytest.mark.parametrize(
    ("configured", "accepted"),
    [
        ([A], {C, "tcp://[fd00::1]:1"}),
        ([A, "tcp://localhost:1"], {C, "tcp://[fd00::1]:1"}),
        (["tcp://localhost:1"], {"tcp://127.0.0.1:2"}),
        ([SOCKET], set()),
        ([SOCKET, "tcp://localhost:1"], {"tcp://127.0.0.1:2"}),
        ([SOCKET, A], {C, "tcp://[fd00::1]:1"}),
    ],
)
def test_client_accepts_only_usable_addresses(configured: list[str], accepted: set[str]) -> None:
    """Accept local addresses if all configured ones are local; otherwise only remote ones."""
    members = Members(configured)
    members.update(
        status_with_members("a:1", "c:1", "[fd00::1]:1", "localhost:1", "127.0.0.1:2", "", "c")
    )
    assert set(members.addresses) - {A} == accepted


@pytest.mark.usefixtures("short_pauses")
def test_idle_store_learns_of_replaced_nodes(cluster: Cluster, connect: Callable[..., Any]) -> None:
    first, second, third = cluster.nodes
    with connect(first.address) as store:
        wait_for_refresh(cluster)
        cluster.leader = second
        cluster.stop(first)
        store.put("k", "1")
        cluster.leader = third
        cluster.stop(second)
        store.put("k", "2")
        assert store.get("k").value == b"2"


def wait_for_refresh(cluster: Cluster) -> None:
    """Wait for two more status requests. The second shows that the first has been processed."""
    earlier_requests = len(cluster.headers("KV_STATUS"))
    assert within(60, lambda: len(cluster.headers("KV_STATUS")) > earlier_requests + 1)


@pytest.mark.usefixtures("short_pauses")
def test_store_ignores_nodes_of_another_cluster(
    cluster: Cluster, connect: Callable[..., Any]
) -> None:
    configured, *other_nodes = cluster.nodes
    with Cluster(size=1) as foreign_cluster, connect(configured.address, timeout=1.0) as store:
        (foreign_node,) = foreign_cluster.nodes
        foreign_node.engine.cluster_id = 8
        foreign_cluster.state_machine.clusters = (8,)
        for node in other_nodes:
            node.advertised_address = foreign_node.address
        store.put("k", "1")
        wait_for_refresh(cluster)
        cluster.stop(configured)
        with pytest.raises(KvError):
            store.put("k", "2")
        assert {header.cluster_id for header in foreign_cluster.headers("KV_PUT")} == {7}
        with connect(foreign_node.address) as foreign_store:
            assert foreign_store.get("k") is None


def test_serializable_reader_keeps_to_its_cluster(
    cluster: Cluster, connect: Callable[..., Any]
) -> None:
    first, second, _ = cluster.nodes
    first.engine.age_ms = kv.KV_AGE_UNKNOWN
    with connect(second.address) as writer:
        writer.put("k", "v")
    with (
        Cluster(size=1, cluster_id=8) as other,
        connect([first.address, other.servers, second.address]) as store,
    ):
        assert store.get("k", consistency="serializable") is not None
        cluster.stop(first)
        assert store.get("k", consistency="serializable") is not None


@pytest.mark.usefixtures("short_pauses")
@pytest.mark.parametrize("proof", [None, "write", "status"])
def test_reader_leaves_only_a_cluster_that_never_had_a_quorum(
    cluster: Cluster,
    connect: Callable[..., Any],
    monkeypatch: pytest.MonkeyPatch,
    proof: str | None,
) -> None:
    monkeypatch.setattr(members, "STEP_DOWN_TIME", 0.0 if proof == "status" else 3600.0)
    with Cluster(size=1, cluster_id=8) as first:
        first.nodes[0].engine.age_ms = kv.KV_AGE_UNKNOWN
        with connect(f"{first.servers},{cluster.servers}") as store:
            store.get("k", consistency="serializable")
            wait_for_refresh(first)
            if proof == "write":
                store.put("k", "first")
            first.leader = None
            with pytest.raises(KvError) if proof else nullcontext():
                store.put("k", "second", timeout=0.3 if proof else 30)
    assert cluster.state_machine.keys == (0 if proof else 1)


async def test_concurrent_first_calls_agree_on_a_cluster(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with kvstore.connect_async(node.address) as writer:
        await writer.put("k", "v")
    with Cluster(size=1, cluster_id=8) as other:
        node.faults += ["unavailable", "pass"] * 10  # half of the calls go on to the other cluster
        async with kvstore.connect_async([node.address, other.servers], timeout=30) as store:
            items = await asyncio.gather(*(store.get("k") for _ in range(20)))
    assert len(set(items)) == 1


def test_lasting_failure_to_refresh_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    def deny(*_: object) -> Any:
        raise errors.PermissionDeniedError("no right to the status")

    known_members = Members([A], fetch_status=deny)
    known_members.refresh()
    assert "no right" not in caplog.text
    for _ in range(100):
        known_members.refresh()
    assert caplog.text.count("will not find new nodes: no right to the status") == 1


@pytest.mark.usefixtures("short_pauses")
def test_global_random_state_is_unchanged(cluster: Cluster, connect: Callable[..., Any]) -> None:
    with connect(cluster.nodes[0].address) as store:
        state = random.getstate()
        store.put("k", "1")
        wait_for_refresh(cluster)
        assert random.getstate() == state


@pytest.mark.usefixtures("short_pauses")
def test_members_are_kept_in_next_event_loop(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes
    store = kvstore.connect_async(first.address)

    asyncio.run(store.put("k", "1"))
    wait_for_refresh(cluster)
    cluster.leader = second
    cluster.stop(first)
    asyncio.run(store.put("k", "2"))
    asyncio.run(store.close())


def test_forks_do_not_postpone_refresh(monkeypatch: pytest.MonkeyPatch) -> None:
    """Run the fork handlers twice, each time after less than a pause, on a fake clock."""
    now = 0.0
    refreshed = threading.Event()

    def fetch_status(*_: object) -> Any:
        refreshed.set()
        return status_with_members()

    monkeypatch.setattr(members, "monotonic", lambda: now)
    monkeypatch.setattr(members, "FIRST_PAUSE", 1000.0)
    monkeypatch.setattr(members, "_refreshing", WeakSet())  # ignore the stores of other tests
    with closing(Members([A], fetch_status=fetch_status)) as member_list:
        member_list.start()
        for _ in range(2):
            members._interrupt_all()  # noqa: SLF001 (the handler before a fork)
            now += 700
            members._restart_all()  # noqa: SLF001 (the handler after a fork)
        assert refreshed.wait(60)


def refresh_threads() -> list[str]:
    gc.collect()
    return [thread.name for thread in threading.enumerate() if thread.name == "kvstore members"]


@pytest.mark.usefixtures("short_pauses")
def test_only_open_stores_refresh_members(cluster: Cluster, connect: Callable[..., Any]) -> None:
    assert within(60, lambda: not refresh_threads())
    store = connect(cluster.servers)
    assert len(refresh_threads()) == 1
    with store:
        store.get("k")
    assert within(60, lambda: not refresh_threads())
    store.get("k")
    assert len(refresh_threads()) == 1
    store.close()
    unclosed = connect(cluster.servers)
    del unclosed
    assert within(60, lambda: not refresh_threads())


def test_short_program_does_not_refresh_members(
    cluster: Cluster, connect: Callable[..., Any]
) -> None:
    with connect(cluster.servers) as store:
        for _ in range(3):
            store.put("k", "v")
    assert cluster.headers("KV_STATUS") == []
