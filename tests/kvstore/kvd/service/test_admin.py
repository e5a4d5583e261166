"""The admin program over real sockets, on a fake leader and follower that have no Raft log."""

import asyncio
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple, Self
from unittest.mock import AsyncMock

import pytest
from msgspec import structs

from kvstore import errors
from kvstore._generated import admin, kv
from kvstore.client.admin import Admin
from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.errors import no_quorum_error, unconfirmed_error
from kvstore.kvd.engine.interface import ReadCall
from kvstore.kvd.engine.results import MemberView
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.service.admin import AdminService, ClusterOperations
from kvstore.kvd.service.forwarding import LeaderForwarder
from kvstore.kvd.service.requests import Request
from rpcgen_py.runtime.errors import (
    AuthError,
    ConnectionLostError,
    NotSentError,
    ReplyTimeout,
    RpcError,
)
from rpcgen_py.runtime.programs.context import Peer, ProcessCredentials
from rpcgen_py.runtime.transport.client.connect import connect_async
from rpcgen_py.runtime.transport.server.aio.server import AsyncServer
from tests.kvstore.changes import put
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import KEY, info
from tests.kvstore.kvd.mvcc.state_machines import apply, next_entry
from tests.kvstore.kvd.service.calls import Calls, header
from tests.kvstore.kvd.service.fake_node import FakeMemberCalls, forwarded_results, outage_of

pytestmark = pytest.mark.core

COMMIT_INDEX = 3000


def filled_state(keys: int, size: int = 100) -> StateMachine:
    state_machine = StateMachine()
    for index in range(1, keys + 1):
        apply(state_machine, put(b"key-%d" % index, b"v" * size))
    return state_machine


def member_view(
    node: int, *, reachable: bool = True, match_index: int = COMMIT_INDEX
) -> MemberView:
    address = f"localhost:{9000 + node}"
    return MemberView(node, address, voter=True, reachable=reachable, match_index=match_index)


class FakeStatus(NamedTuple):
    commit_index: int


class FakeMember:
    """A node that applies membership changes immediately.

    Tests set `leader`, and put the state of each member in `views`.
    """

    is_leaderless = False

    def __init__(self, node_id: int, state_machine: StateMachine) -> None:
        self.config = NodeConfig(node_id=node_id, data_dir=Path("/nowhere"))
        self.cluster_id = 7
        self.node_id = node_id
        self.state_machine = state_machine
        self.leader: raft.member_info | None = info(1)
        self.views = {1: member_view(1)}
        self.add_voter(1)

    @property
    def term(self) -> int:
        """The term of the last applied entry, so that a leader can change members."""
        return self.state_machine.applied_term

    def add_voter(self, node: int, directory_id: bytes | None = None) -> None:
        state_machine = self.state_machine
        change = raft.conf_change(
            raft.CONF_CHANGE_ADD_NODE, node, context=info(node, directory_id).to_xdr()
        )
        voters = tuple(sorted({*state_machine.conf_state.voters, node}))
        members = structs.replace(state_machine.conf_state, voters=voters)
        state_machine.apply_members(
            next_entry(state_machine, raft.ENTRY_CONF_CHANGE), members, change
        )

    def seconds_with_leader(self) -> float:
        return 10.0

    @property
    def is_leader(self) -> bool:
        return self.leader is not None and self.leader.node == self.node_id

    def members(self) -> tuple[MemberView, ...]:
        return tuple(self.views.values())

    def status(self) -> FakeStatus:
        return FakeStatus(COMMIT_INDEX)

    async def wait_until_current(self, call: ReadCall) -> None:
        if self.leader is None:
            raise no_quorum_error([member_view(1, reachable=False)])
        call.age_ms = 0

    async def propose_conf_change(self, change: raft.conf_change, deadline: float) -> None:
        member = raft.member_info.from_xdr(change.context) if change.context else None
        if change.type == raft.CONF_CHANGE_REMOVE_NODE:
            del self.views[change.node]
            return
        assert member is not None
        voter = change.type == raft.CONF_CHANGE_ADD_NODE
        self.add_voter(change.node, member.directory_id)
        self.views[change.node] = MemberView(
            change.node, member.address, voter=voter, reachable=True, match_index=0
        )

    async def transfer_leadership(self, to: int, deadline: float) -> None:
        self.leader = info(to)


async def no_changes(_: object) -> admin.admin_changes_ok:
    return admin.admin_changes_ok(callers=(), keys=(), hidden_per_second=0.0)


class AdminCluster:
    """A leader and a follower that serve the admin program within an `async with` block.

    The leader comes first in `addresses`, `servers` and `services`.
    """

    def __init__(
        self, directory: Path, state_machine: StateMachine | None = None, idle_timeout: float = 60
    ) -> None:
        state_machine = state_machine or StateMachine()
        self.leader, self.follower = FakeMember(1, state_machine), FakeMember(2, state_machine)
        self.member_calls = FakeMemberCalls({}, admin.ADMIN_V1.program)
        nodes = self.leader, self.follower
        self.operations = [
            ClusterOperations(node, LeaderForwarder(node, self.member_calls)) for node in nodes
        ]
        self.services = [
            AdminService(outage_of(node), KEY, no_changes, log_in=AsyncMock()) for node in nodes
        ]
        for service, node, operations in zip(self.services, nodes, self.operations, strict=True):
            service.serve(node, operations)
        self.member_calls.services[1] = self.services[0]
        self.servers = [AsyncServer(idle_timeout=idle_timeout) for _ in self.services]
        self.unix = f"unix://{directory}/admin"

    async def __aenter__(self) -> Self:
        for service, server in zip(self.services, self.servers, strict=True):
            server.add(service)
        self.addresses = [str(await server.listen("tcp://localhost:0")) for server in self.servers]
        await self.servers[0].listen(self.unix)
        return self

    async def __aexit__(self, *_: object) -> None:
        for operations, server in zip(self.operations, self.servers, strict=True):
            operations.stop()
            await server.stop(0)


@contextmanager
def serving(*args: Any, **options: Any) -> Iterator[AdminCluster]:
    """Yield an `AdminCluster` whose event loop runs in another thread, for synchronous tests."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    cluster = AdminCluster(*args, **options)
    try:
        asyncio.run_coroutine_threadsafe(cluster.__aenter__(), loop).result(10)
        yield cluster
    finally:
        asyncio.run_coroutine_threadsafe(cluster.__aexit__(), loop).result(10)
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()


@pytest.mark.timed
def test_own_user_is_operator_on_unix_socket(tmp_path: Path) -> None:
    with serving(tmp_path) as cluster, Admin(cluster.unix) as operator:
        assert operator.members().leader == 1


async def test_other_user_on_unix_socket_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with AdminCluster(tmp_path) as cluster:
        other_user = Peer("unix", process=ProcessCredentials(pid=1, uid=12345, gid=0))
        monkeypatch.setattr(
            "rpcgen_py.runtime.transport.sockets.aio.streams.peer_of", lambda *_: other_user
        )
        async with await connect_async(cluster.unix) as connection:
            with pytest.raises(AuthError):
                await Calls(admin.ADMIN_V1, connection).ADMIN_MEMBER_LIST(
                    admin.admin_call(kv_header())
                )


def kv_header(**fields: Any) -> kv.kv_request_header:
    return header(**{"deadline_ms": 4500} | fields)


def every_call(client: Calls) -> list[Any]:
    header = kv_header()
    return [
        client.ADMIN_MEMBER_LIST(admin.admin_call(header)),
        client.ADMIN_MEMBER_ADD(admin.admin_member_add_args(header, node_id=0, address="a:1")),
        client.ADMIN_MEMBER_PROMOTE(admin.admin_member_args(header, node_id=1)),
        client.ADMIN_MEMBER_REMOVE(admin.admin_member_args(header, node_id=1)),
        client.ADMIN_MOVE_LEADER(admin.admin_move_leader_args(header, node_id=1)),
        client.ADMIN_SNAPSHOT(admin.admin_snapshot_args(header, snapshot_id=0, offset=0)),
        client.ADMIN_HASH(admin.admin_hash_args(header, revision=0)),
    ]


@pytest.mark.core(False)
async def test_calls_without_proof_are_rejected(tmp_path: Path) -> None:
    async with AdminCluster(tmp_path) as cluster:
        async with await connect_async(cluster.addresses[0]) as connection:
            client = Calls(admin.ADMIN_V1, connection)
            for call in every_call(client):
                with pytest.raises(AuthError):
                    await call
            # Send a proof without a challenge, then a wrong one, and then the right one.
            assert not await client.ADMIN_PROVE(admin.admin_proof(bytes(32), bytes(32)))
            challenge = await client.ADMIN_CHALLENGE()
            assert not await client.ADMIN_PROVE(admin.admin_proof(bytes(32), bytes(32)))
            from kvstore.cluster_key import admin_proof as compute_proof

            old_proof = admin.admin_proof(
                b"n" * 32, compute_proof(KEY, challenge, b"n" * 32, "tcp")
            )
            assert not await client.ADMIN_PROVE(old_proof)  # a challenge allows only one attempt
            await client.ADMIN_CHALLENGE()
            assert not await client.ADMIN_PROVE(old_proof)  # a proof is bound to its challenge
            challenge = await client.ADMIN_CHALLENGE()
            proof = compute_proof(KEY, challenge, b"n" * 32, "tcp")
            assert await client.ADMIN_PROVE(admin.admin_proof(b"n" * 32, proof))
            for call in every_call(client):
                await call
            # The proof is not valid on another connection.
            async with await connect_async(cluster.addresses[0]) as other_connection:
                other_client = Calls(admin.ADMIN_V1, other_connection)
                await other_client.ADMIN_CHALLENGE()
                assert not await other_client.ADMIN_PROVE(admin.admin_proof(b"n" * 32, proof))
        service = cluster.services[0]
        context: Any = SimpleNamespace(state={})
        nonces = {(await service.ADMIN_CHALLENGE(context)).nonce for _ in range(50)}
        assert len(nonces) == 50, "a nonce was used twice"


@pytest.mark.core(False)
@pytest.mark.parametrize("node_index", [0, 1], ids=["leader", "follower"])
def test_members_are_added_promoted_and_removed(tmp_path: Path, node_index: int) -> None:
    with serving(tmp_path) as cluster, Admin(cluster.addresses[node_index], key=KEY) as operator:
        added = operator.add_member("localhost:9002")
        assert [(m.node_id, m.address, m.voter) for m in added.members] == [
            (1, "localhost:9001", True),
            (2, "localhost:9002", False),
        ]
        operator.timeout = 0.7
        with pytest.raises(errors.NodeBusyError, match="start it first"):
            operator.promote_member(2)
        cluster.leader.add_voter(2)
        with pytest.raises(errors.NodeBusyError, match="not caught up"):
            operator.promote_member(2)
        operator.timeout = 5
        cluster.leader.views[2] = cluster.leader.views[2]._replace(match_index=COMMIT_INDEX)
        assert operator.promote_member(2).members[1].voter
        cluster.leader.views[2] = cluster.leader.views[2]._replace(reachable=False)
        with pytest.raises(errors.NoQuorumError) as raised:
            operator.add_member("localhost:9003")
        assert raised.value.unreachable == ("localhost:9002",)
        cluster.leader.views[2] = cluster.leader.views[2]._replace(reachable=True)
        assert [m.node_id for m in operator.remove_member(2).members] == [1]
        with pytest.raises(errors.InvalidRequestError, match="only voter"):
            operator.remove_member(1)


@pytest.mark.core(False)
def test_waiting_promotion_leaves_time_for_its_reply(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seconds_left = []
    ask_leader = ClusterOperations.ask_leader

    def record_attempt(operations: ClusterOperations, request: Request) -> Any:
        if request.header.hops:  # on the leader
            seconds_left.append(request.wait_deadline - request.now())
        return ask_leader(operations, request)

    with serving(tmp_path) as cluster, Admin(cluster.addresses[1], key=KEY) as operator:
        operator.add_member("localhost:9002")
        monkeypatch.setattr(ClusterOperations, "ask_leader", record_attempt)
        operator.timeout = 0.7
        with pytest.raises(errors.KvError):
            operator.promote_member(2)
    # A busy host can delay the last attempt, but then no other follows.
    assert all(seconds > seconds_left[0] / 3 for seconds in seconds_left[:-1])


@pytest.mark.timed
def test_promotion_waits_until_learner_has_caught_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    promote_member = ClusterOperations.promote_member

    def count_call(operations: ClusterOperations, request: Request) -> Any:
        calls.append(request)
        return promote_member(operations, request)

    monkeypatch.setattr(ClusterOperations, "promote_member", count_call)
    with serving(tmp_path) as cluster, Admin(cluster.addresses[0], key=KEY) as operator:
        operator.add_member("localhost:9002")
        cluster.leader.add_voter(2)
        caught_up = cluster.leader.views[2]._replace(match_index=COMMIT_INDEX)
        timer = threading.Timer(0.3, cluster.leader.views.__setitem__, (2, caught_up))
        timer.start()
        assert operator.promote_member(2).members[1].voter
        timer.join()
    assert len(calls) == 1


@pytest.mark.timed
def test_waiting_promotion_is_passed_on_to_next_leader(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    called_operations: list[ClusterOperations] = []
    promote_member = ClusterOperations.promote_member

    def record_call(operations: ClusterOperations, request: Request) -> Any:
        called_operations.append(operations)
        return promote_member(operations, request)

    monkeypatch.setattr(ClusterOperations, "promote_member", record_call)
    with serving(tmp_path) as cluster, Admin(cluster.addresses[0], key=KEY) as operator:
        cluster.member_calls.services[2] = cluster.services[1]
        cluster.leader.add_voter(3)
        learner = member_view(3)._replace(voter=False)
        cluster.leader.views[3] = learner._replace(match_index=0)
        cluster.follower.views[3] = learner

        def change_leader() -> None:
            cluster.follower.leader = cluster.leader.leader = info(2)

        timer = threading.Timer(0.3, change_leader)
        timer.start()
        assert operator.promote_member(3).leader == 2
        timer.join()
    assert called_operations == cluster.operations


def test_unconfirmed_removal_says_to_keep_the_node(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        FakeMember, "propose_conf_change", AsyncMock(side_effect=unconfirmed_error())
    )
    with serving(tmp_path) as cluster, Admin(cluster.addresses[0], key=KEY, timeout=60) as operator:
        cluster.leader.views[2] = member_view(2)
        with pytest.raises(errors.NoQuorumError, match=r"keep node 2.*may have happened") as raised:
            operator.remove_member(2)
        assert raised.value.may_have_executed


@pytest.mark.core(False)
@pytest.mark.parametrize(
    "address",
    ["", "host", "host:0", ":9002", "host:70000", "::1:9002", "unix:///socket", f"{'h' * 300}:1"],
)
def test_invalid_member_address_is_rejected(tmp_path: Path, address: str) -> None:
    with serving(tmp_path) as cluster, Admin(cluster.addresses[0], key=KEY) as operator:
        # The last address is too long for the protocol, so the client does not even send it.
        with pytest.raises((errors.InvalidRequestError, errors.SizeLimitError)):
            operator.add_member(address)
        assert [m.node_id for m in operator.members().members] == [1]
        added = operator.add_member("tcp://[::1]:9002")
        assert [m.address for m in added.members] == ["localhost:9001", "[::1]:9002"]


@pytest.mark.timed
def test_leadership_is_transferred(tmp_path: Path) -> None:
    with serving(tmp_path) as cluster:
        for node in (2, 3):
            cluster.leader.views[node] = member_view(node, match_index=COMMIT_INDEX - node)
        with Admin(cluster.addresses[1], key=KEY) as operator:
            assert operator.move_leader() == 2
            cluster.leader.leader = info(1)
            assert operator.move_leader(3) == 3
            cluster.leader.leader = info(1)
            assert operator.move_leader(1) == 1


@pytest.mark.timed
def test_change_that_cannot_be_forwarded_has_not_happened(tmp_path: Path) -> None:
    with serving(tmp_path) as cluster:
        cluster.member_calls.error = NotSentError("no")
        with Admin(cluster.addresses[1], key=KEY, timeout=0.5) as operator:
            with pytest.raises(errors.NoQuorumError) as raised:
                operator.add_member("localhost:9002")
            assert not raised.value.may_have_executed
            cluster.follower.leader = None
            with pytest.raises(errors.NoQuorumError, match="nothing was changed"):
                operator.remove_member(2)


@pytest.mark.parametrize(
    ("failure", "error"),
    [
        (ConnectionLostError("reset"), errors.NoQuorumError),
        (ReplyTimeout("late"), errors.DeadlineExceededError),
    ],
)
def test_change_that_may_have_happened_goes_to_no_other_node(
    tmp_path: Path, failure: RpcError, error: type[errors.KvError]
) -> None:
    with serving(tmp_path) as cluster:
        cluster.member_calls.error = failure
        servers = f"{cluster.addresses[1]},{cluster.addresses[0]}"
        with Admin(servers, key=KEY, timeout=60) as operator, pytest.raises(error) as raised:
            operator.add_member("localhost:9002")
        assert raised.value.may_have_executed
        assert len(cluster.leader.views) == 1


@pytest.mark.timed
def test_client_tries_next_server_without_quorum(tmp_path: Path) -> None:
    with serving(tmp_path) as cluster:
        cluster.follower.leader = None
        servers = f"{cluster.addresses[1]},localhost:1,{cluster.addresses[0]}"
        with Admin(servers, key=KEY, timeout=2) as operator:
            members = operator.add_member("localhost:9002").members
            assert [member.node_id for member in members] == [1, 2]
            assert operator.move_leader(1) == 1
        without_leader = f"localhost:1,{cluster.addresses[1]}"
        with (
            Admin(without_leader, key=KEY, timeout=1) as operator,
            pytest.raises(errors.NoQuorumError, match="nothing was changed"),
        ):
            operator.remove_member(2)


@pytest.mark.timed
def test_error_names_all_unreachable_servers() -> None:
    with Admin("localhost:1,localhost:2", timeout=0.5) as operator:
        with pytest.raises(errors.NodeUnreachableError) as raised:
            operator.members()
        assert raised.value.unreachable == ("localhost:1", "localhost:2")


async def test_forwarded_change_is_not_forwarded_again(tmp_path: Path) -> None:
    async with AdminCluster(tmp_path) as cluster:
        cluster.leader.leader = info(3)  # it is no longer the leader
        arg = admin.admin_member_args(kv_header(hops=0), 1)
        procedure = next(p for p in admin.ADMIN_V1.procedures if p.name == "ADMIN_MEMBER_REMOVE")
        packed = await forwarded_results(
            cluster.services[0], procedure.number, procedure.pack_args(arg), 1000
        )
        assert packed is not None
        reply, _ = procedure.unpack_result(packed, 0, len(packed), 1 << 20)
        assert reply.result.code == kv.KV_NOT_LEADER
        assert reply.result.error.leader_address == "localhost:9003"
        # Procedures that are not forwarded, one without its arguments, and one that does not exist.
        for number in (1, 2, 3, 8, 9, 77):
            assert await forwarded_results(cluster.services[0], number, b"", 1000) is None
        invalid_call = forwarded_results(cluster.services[0], procedure.number, b"rubbish", 1000)
        assert await invalid_call is None


@pytest.mark.timed
def test_snapshot_needs_a_quorum(tmp_path: Path) -> None:
    with serving(tmp_path, filled_state(3)) as cluster:
        cluster.follower.leader = None
        with Admin(
            f"{cluster.addresses[1]},{cluster.addresses[0]}", key=KEY, timeout=2
        ) as operator:
            assert StateMachine.restore(operator.snapshot()).keys == 3
        with (
            Admin(cluster.addresses[1], key=KEY, timeout=1) as operator,
            pytest.raises(errors.NoQuorumError, match="see kvctl health"),
        ):
            next(operator.snapshot())


@pytest.mark.timed
def test_nodes_return_equal_hashes(tmp_path: Path) -> None:
    with (
        serving(tmp_path, filled_state(499)) as cluster,
        Admin(cluster.addresses[0], key=KEY) as leader,
        Admin(cluster.addresses[1], key=KEY) as follower,
    ):
        first, second = leader.content_hash(), follower.content_hash(500)
        assert (first.node_id, first.revision, second.revision) == (1, 500, 500)
        assert first.hash == second.hash
        assert leader.content_hash(499).hash != first.hash
        with pytest.raises(errors.FutureRevisionError):
            leader.content_hash(501)


@pytest.mark.timed
def test_client_reconnects_and_proves_its_key_again(tmp_path: Path) -> None:
    with serving(tmp_path, idle_timeout=0.1) as cluster:
        with Admin(cluster.addresses[0], key=KEY) as operator:
            operator.members()
            while cluster.servers[0].connections:  # idle connections are closed
                time.sleep(0.05)
            assert operator.members().leader == 1
        with Admin(f"localhost:1,{cluster.addresses[0]}", key=KEY) as second:
            assert second.members().leader == 1
        with Admin("localhost:1", key=KEY) as third, pytest.raises(errors.NodeUnreachableError):
            third.members()


@pytest.mark.timed
def test_call_for_another_cluster_is_rejected(tmp_path: Path) -> None:
    with (
        serving(tmp_path) as cluster,
        Admin(cluster.unix, cluster_id=8) as operator,
        pytest.raises(errors.WrongClusterError),
    ):
        operator.members()


@pytest.mark.parametrize("servers", ["", ",", "9001", "a:b"])
def test_invalid_server_list_is_rejected(servers: str) -> None:
    with pytest.raises(errors.InvalidRequestError):
        Admin(servers)
