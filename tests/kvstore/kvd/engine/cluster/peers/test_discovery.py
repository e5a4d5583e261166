"""Cluster bootstrap: decisions under any order of events, and discovery over real sockets."""

import asyncio
import itertools
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.addresses import parse_peers
from kvstore.kvd.engine.cluster.peers.connection import PeerCredentials
from kvstore.kvd.engine.cluster.peers.discovery import (
    AbortStart,
    Decision,
    FormCluster,
    JoinCluster,
    KeepWaiting,
    PeerReply,
    PeerStatus,
    StartupError,
    cluster_id_of,
    decide,
    discover_cluster,
)
from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.storage.directory import NO_DIRECTORY_ID
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    PeerNode,
    counting_bytes,
    info,
    rules,
    wait_until,
)

DiscoveryTask = asyncio.Task[FormCluster | JoinCluster]


class NewNode(PeerNode):
    """A node with an empty data directory."""

    def start_discovery(self, *peers: str) -> DiscoveryTask:
        self.messages: list[str] = []
        addresses = parse_peers(",".join(peers))
        return asyncio.create_task(
            discover_cluster(
                self.rules,
                PeerCredentials(self.key),
                addresses,
                self.messages.append,
            )
        )

    def join_decided_cluster(self, decision: FormCluster | JoinCluster) -> None:
        """Act on a decision and become a member, as a node does after writing its log."""
        members = {info.node: info for info in decision.members}
        self.rules.join_cluster(decision.cluster_id, lambda: members)

    @property
    def address(self) -> str:
        return f"localhost:{self.port}"


@pytest.fixture
@asynccontextmanager
async def nodes() -> AsyncIterator[list[NewNode]]:
    """Yield three nodes that listen on known ports."""
    new_nodes = [await NewNode(node).open() for node in (1, 2, 3)]
    try:
        yield new_nodes
    finally:
        for node in new_nodes:
            await node.close()


async def gather_results(*tasks: Coroutine[Any, Any, Any] | DiscoveryTask) -> list[Any]:
    return list(await asyncio.gather(*tasks))


async def test_node_can_restart_during_discovery(nodes: list[NewNode]) -> None:
    first, second, third = nodes
    tasks = [
        first.start_discovery(second.address, third.address),
        second.start_discovery(first.address, third.address),
    ]
    await wait_until(lambda: len(first.rules.initial_members) > 1)
    tasks[1].cancel()
    await second.close()
    await second.open()
    tasks = [
        tasks[0],
        second.start_discovery(first.address, third.address),
        third.start_discovery(first.address, second.address),
    ]
    decisions = await gather_results(*tasks)
    assert len(set(decisions)) == 1
    assert second.incarnation == 2


async def test_restarted_node_joins_the_cluster_of_its_peers(nodes: list[NewNode]) -> None:
    first, second, third = nodes
    tasks = [
        first.start_discovery(second.address, third.address),
        second.start_discovery(first.address, third.address),
    ]
    tasks.append(third.start_discovery(first.address, second.address))
    decisions = await gather_results(*tasks)
    first.join_decided_cluster(decisions[0])
    second.join_decided_cluster(decisions[1])
    await third.close()
    await third.open()
    # Now it does not matter that its own --peers names only one of them.
    assert await third.start_discovery(first.address) == decisions[0]
    # If the membership has changed, the node joins and fetches the log from its peers instead.
    members = {1: first.rules.members[1], 3: first.rules.members[3]}
    first.rules.join_cluster(decisions[0].cluster_id, lambda: members)
    decision = await third.start_discovery(first.address)
    assert isinstance(decision, JoinCluster)
    assert decision.cluster_id == decisions[0].cluster_id


async def test_other_cluster_or_key_prevents_start(nodes: list[NewNode]) -> None:
    first, second, third = nodes
    first.join_decided_cluster(await first.start_discovery())
    second.join_decided_cluster(await second.start_discovery())
    assert first.rules.cluster_id != second.rules.cluster_id
    first.replica.is_leader = second.replica.is_leader = True
    first.join(first.rules.cluster_id, first.rules.local_info)
    second.join(second.rules.cluster_id, second.rules.local_info)
    with pytest.raises(StartupError, match="kvctl member add localhost"):
        await third.start_discovery(first.address)
    with pytest.raises(StartupError, match=r"different clusters|kvctl member add"):
        await third.start_discovery(first.address, second.address)
    third.key = bytes(32)
    discovery = third.start_discovery(first.address)
    await wait_until(lambda: third.messages)
    await wait_until(lambda: "--cluster-key-file" in third.messages[-1])
    assert not discovery.done()
    discovery.cancel()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("localhost:9002,localhost:9003", {"localhost:9002": 0, "localhost:9003": 0}),
        (" 2@a:1 , 3@[::1]:2 ,", {"a:1": 2, "[::1]:2": 3}),
        ("", {}),
    ],
)
def test_peers_option_is_parsed(text: str, expected: dict[str, int]) -> None:
    assert parse_peers(text) == expected


@pytest.mark.parametrize(
    "text",
    ["a", "0@a:1", "x@a:1", "unix:///a", "a:0", ":9001", "udp://a:1", "a:1,a:1", "1@a:1,2@a:1"],
)
def test_invalid_peer_is_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"\S"):
        parse_peers(text)


CLUSTER = 77


def status_of(peer: HandshakeRules, node: HandshakeRules, *, is_leader: bool = False) -> PeerStatus:
    """Return the current reply of `peer` to a hello from `node`."""
    return PeerStatus(
        PeerReply(*peer.check_hello(node.hello(), is_leader=is_leader), peer.hello()), problem=""
    )


def rules_with_peers(node: int, *peers: HandshakeRules, expected: int = 0) -> HandshakeRules:
    """Return the rules of a node that has found `peers`."""
    local_rules = rules(node)
    members = tuple(
        sorted(
            (local_rules.local_info, *(other.local_info for other in peers)),
            key=lambda member: member.node,
        )
    )
    local_rules.announce(members, expected or len(members))
    return local_rules


def member_rules(node: int, members: dict[int, raft.member_info]) -> HandshakeRules:
    local_rules = rules(node)
    local_rules.join_cluster(CLUSTER, lambda: members)
    return local_rules


def member_infos(*nodes: int) -> dict[int, raft.member_info]:
    return {node: info(node) for node in nodes}


@pytest.mark.parametrize("addresses", list(itertools.permutations(["a:1", "b:1", "c:1", "d:1"])))
def test_cluster_forms_for_any_order_of_addresses(addresses: tuple[str, ...]) -> None:
    first, second, third = (rules(node) for node in (1, 2, 3))
    peers = (
        rules_with_peers(2, first, third),
        rules_with_peers(3, first, second),
        first,
        rules_with_peers(2, first, third),
    )
    statuses = {
        address: status_of(node, first) for address, node in zip(addresses, peers, strict=True)
    }
    assert isinstance(decide(first, statuses), FormCluster)


def test_silence_at_own_address_is_ignored_only_with_other_nodes() -> None:
    first = rules(1)
    own = {first.local_info.address: PeerStatus()}
    second = status_of(rules_with_peers(2, first), first)
    assert isinstance(decide(first, {**own, "a:1": second}), FormCluster)
    # Here --advertise may be the other node's address, and "a:1" is this node's real one.
    decision = decide(first, {**own, "a:1": status_of(first, first)})
    assert isinstance(decision, KeepWaiting)
    assert "--advertise" in decision.reasons[0]
    # Two nodes with the same options must not leave out the one that has this address.
    twin = HandshakeRules(replace(info(2), address=first.local_info.address), 1, counting_bytes())
    twin.announce((first.local_info, twin.local_info), 2)
    assert isinstance(decide(first, {**own, "a:1": status_of(twin, first)}), KeepWaiting)


def test_two_peers_with_the_same_id_form_no_cluster() -> None:
    first = rules(1)
    second, twin = rules_with_peers(2, first), rules(2, directory_id=b"t" * 16)
    decision = decide(first, {"a:1": status_of(second, first), "b:1": status_of(twin, first)})
    assert isinstance(decision, KeepWaiting)
    assert "b:1: another node has the same id, 2" in decision.reasons


def test_late_node_forms_the_same_cluster() -> None:
    first, second = rules(1), rules(2)
    members = (first.local_info, second.local_info)
    second.join_cluster(cluster_id_of(members), lambda: member_infos(1, 2))
    assert decide(first, {"a:1": status_of(second, first)}) == FormCluster(
        members, second.cluster_id
    )
    # This also works if another node in --peers does not reply.
    assert decide(first, {"a:1": status_of(second, first), "b:1": PeerStatus()}) == FormCluster(
        members, second.cluster_id
    )


def test_new_member_waits_for_log_entry() -> None:
    new_node = rules(4)
    members = member_infos(1, 2, 3)
    follower = member_rules(2, members)
    decision = decide(new_node, {"a:1": status_of(follower, new_node)})
    assert isinstance(decision, KeepWaiting)
    assert "kvctl member add localhost:9004" in decision.reasons[0]
    members[4] = info(4, NO_DIRECTORY_ID)
    for is_leader in (False, True):
        assert isinstance(
            decide(new_node, {"a:1": status_of(follower, new_node, is_leader=is_leader)}),
            KeepWaiting,
        )
    members[4] = new_node.local_info
    assert isinstance(decide(new_node, {"a:1": status_of(follower, new_node)}), JoinCluster)


def abort_cases() -> dict[str, tuple[HandshakeRules, dict[str, PeerStatus], str]]:
    first = rules(1)
    wiped_node = rules(1, directory_id=b"w" * 16)
    newer_node = HandshakeRules(info(5), incarnation=1, random_bytes=bytes, feature_high=2)
    newer_state = StateMachine()
    newer_state.feature_level = 2
    newer_node.join_cluster(CLUSTER, lambda: member_infos(1, 5), lambda: newer_state)
    duplicate = rules(1, directory_id=b"t" * 16)
    other_member = rules(3)
    other_member.join_cluster(78, lambda: member_infos(1, 3))
    return {
        "lost directory": (
            wiped_node,
            {"a:1": status_of(member_rules(2, member_infos(1, 2, 3)), wiped_node)},
            "kvctl member remove 1",
        ),
        "not a member": (
            first,
            {"a:1": status_of(member_rules(2, member_infos(2, 3)), first, is_leader=True)},
            "kvctl member add localhost:9001",
        ),
        "same id": (first, {"a:1": status_of(duplicate, first)}, "give each node its own --id"),
        "release is too old": (
            first,
            {"a:1": status_of(newer_node, first)},
            "supports feature levels 2 to 2, the caller 1 to 1: update the older one",
        ),
        "two clusters": (
            first,
            {
                "a:1": status_of(member_rules(2, member_infos(1, 2)), first),
                "b:1": status_of(other_member, first),
            },
            "different clusters",
        ),
        "id differs from --peers": (
            first,
            {"a:1": status_of(rules(2), first)._replace(node_id=3)},
            "a:1 is node 2, but --peers says it is node 3",
        ),
        "too many peers": (
            first,
            {f"a:{port + 1}": PeerStatus() for port in range(raft.MEMBERS_MAX)},
            f"names {raft.MEMBERS_MAX + 1} nodes; a cluster has {raft.MEMBERS_MAX} at most",
        ),
    }


@pytest.mark.parametrize("case", abort_cases())
def test_fatal_problem_aborts_with_remedy(case: str) -> None:
    node, statuses, message = abort_cases()[case]
    decision = decide(node, statuses)
    assert isinstance(decision, AbortStart)
    assert message in decision.message


# ---------------------------------------------------------------------------- any order


class SimulatedCluster:
    """Simulated nodes that exchange hellos in any order, restart, and lose their directories."""

    def __init__(self, size: int) -> None:
        self.nodes = [rules(node) for node in range(1, size + 1)]
        self.statuses: list[dict[str, PeerStatus]] = [{} for _ in self.nodes]
        self.aborted: set[int] = set()
        self.directory_ids = itertools.count(100)
        for index in range(size):
            self.forget(index)

    def forget(self, index: int) -> None:
        """Discard all replies that a node has received, as a restart does."""
        self.statuses[index] = {
            f"{i}:1": PeerStatus() for i in range(len(self.nodes)) if i != index
        }

    def exchange_hello(self, index: int, peer_index: int) -> None:
        if index != peer_index and index not in self.aborted and peer_index not in self.aborted:
            self.statuses[index][f"{peer_index}:1"] = status_of(
                self.nodes[peer_index], self.nodes[index]
            )
            self.decide(index)

    def lose(self, index: int, peer_index: int) -> None:
        """Make a peer unreachable, so that its last reply no longer counts."""
        if index != peer_index:
            self.statuses[index][f"{peer_index}:1"] = PeerStatus()

    def restart(self, index: int, _peer_index: int) -> None:
        old_rules = self.nodes[index]
        self.nodes[index] = rules(index + 1, directory_id=old_rules.local_info.directory_id)
        if old_rules.cluster_id:
            self.nodes[index].join_cluster(old_rules.cluster_id, lambda: old_rules.members)
        self.forget(index)

    def wipe(self, index: int, _peer_index: int) -> None:
        self.aborted.discard(index)
        self.nodes[index] = rules(index + 1, directory_id=next(self.directory_ids).to_bytes(16))
        self.forget(index)

    def decide(self, index: int) -> None:
        node = self.nodes[index]
        if node.cluster_id:
            return
        decision: Decision = decide(node, self.statuses[index])
        if isinstance(decision, FormCluster | JoinCluster):
            members = {member.node: member for member in decision.members}
            node.join_cluster(decision.cluster_id, lambda: members)
        elif isinstance(decision, AbortStart):
            self.aborted.add(index)
        else:
            node.announce(decision.found_members, decision.expected)

    def clusters(self) -> set[int]:
        return {node.cluster_id for node in self.nodes if node.cluster_id}

    def settle(self) -> None:
        for _ in range(4):
            for index, peer_index in itertools.permutations(range(len(self.nodes)), 2):
                self.exchange_hello(index, peer_index)


def events(kinds: list[str]) -> st.SearchStrategy[list[tuple[str, int, int]]]:
    index = st.integers(0, 2)
    kind = st.sampled_from(["exchange_hello"] * 6 + kinds)
    return st.lists(st.tuples(kind, index, index), max_size=40)


@pytest.mark.deep
@settings(max_examples=200)
@given(events(["lose", "restart", "wipe"]))
def test_lost_directory_never_forms_second_cluster(steps: list[tuple[str, int, int]]) -> None:
    world = SimulatedCluster(3)
    for kind, index, peer_index in steps:
        getattr(world, kind)(index, peer_index)
        assert len(world.clusters()) <= 1
        for node in world.nodes:  # members know the current directory id of each node
            info = node.members.get(node.local_info.node)
            assert info is None or info.directory_id == node.local_info.directory_id
    world.settle()
    assert len(world.clusters()) <= 1
