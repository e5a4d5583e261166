"""A fake node with scripted results, and a service that exposes it to real clients."""

import asyncio
import math
import secrets
import time
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from inspect import isawaitable
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.cache_writer.key_publisher import CacheStats
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.peers.calls import MemberCalls
from kvstore.kvd.engine.cluster.replica.watch_polls import WatchPolls
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.histogram import Histogram
from kvstore.kvd.engine.interface import ReadCall, ReadItem, random_id
from kvstore.kvd.engine.results import Commit, MemberView, ReplicaStatus
from kvstore.kvd.mvcc.command_results import CommandResult, ErrorResult, RequestError, TxnDone
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX, check_change
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.versioned_store import VersionedStore
from kvstore.kvd.service.forwarding import execute_forwarded_call
from kvstore.kvd.service.health import Outage
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import AsyncServer, RpcError, connect_async
from rpcgen_py.runtime.transport.server.aio.handlers import DeferredReply
from tests.kvstore.kvd.service.calls import Calls, arguments

TERM = 3
CLUSTER = 0xC1
FORMER_CLUSTER = CLUSTER - 1
"""The cluster from whose data this one was restored."""
ITEM = kv.kv_item(key=b"k", value=b"v", create_revision=4, mod_revision=5, key_version=2, lease=6)


class FakeMachine:
    """A state machine with one item and a history of events. Its revision is 9."""

    revision = 9
    compacted_revision = 2
    applied_index = 12
    feature_level = 1
    clusters = (CLUSTER, FORMER_CLUSTER)
    alarms = (kv.kv_alarm(kind=kv.KV_ALARM_NO_SPACE, node_id=2, message="full"),)

    def __init__(self) -> None:
        self.store = VersionedStore()  # for transactions that read, and for its `on_change`
        self.item: kv.kv_item | None = ITEM
        self.history: dict[int, tuple[kv.kv_event, ...]] = {}

    def get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        return self.item

    def events(
        self,
        namespace: bytes,
        ranges: tuple[kv.kv_key_range, ...],
        position: kv.kv_watch_position,
        limit: int,
        flags: int,
    ) -> kv.kv_watch_ok:
        """Return one revision at a time, so that a watch has to call again."""
        if position.revision > self.revision:
            return kv.kv_watch_ok(events=(), next=position)
        next_position = kv.kv_watch_position(revision=position.revision + 1, offset=0)
        return kv.kv_watch_ok(events=self.history.get(position.revision, ()), next=next_position)

    def lease_ttl(
        self, lease: int, namespace: bytes, *, keys: bool, after: bytes
    ) -> kv.kv_lease_ttl_ok:
        """Return a result that depends on all arguments, so that a test can check them."""
        lease_keys = (kv.kv_lease_key(key=b"under " + after),) if keys else ()
        return kv.kv_lease_ttl_ok(
            granted_ttl_ms=lease, ttl_ms=len(namespace), keys=lease_keys, more=False
        )

    def lease_list(self, after: int) -> kv.kv_lease_list_ok:
        lease = kv.kv_lease_info(lease=after + 1, granted_ttl_ms=2, ttl_ms=1)
        return kv.kv_lease_list_ok(leases=(lease,), more=True)


def watch_polls(state_machine: Any, loop: Any) -> WatchPolls:
    """Return the long polls of a state machine, with an event loop as their scheduler."""
    clock = SimpleNamespace(now=time.monotonic_ns)
    interfaces: Any = SimpleNamespace(clock=clock, scheduler=loop, random_below=secrets.randbelow)
    return WatchPolls(state_machine, interfaces)


class FakeReadIndex:
    """A `ReadIndexBatch` whose rounds a test starts and finishes.

    If `is_single_node` is true, reads are permitted immediately.
    """

    is_single_node = False

    def __init__(self, read: ReadItem) -> None:
        self.read = read
        self.next_round = 0
        self._pending: list[Callable[[ReadItem | NodeError], None]] = []
        self._current_round: list[Callable[[ReadItem | NodeError], None]] = []
        self.request_count = 0
        self.error: NodeError | None = None

    def read_now(
        self, header: kv.kv_request_header, key: bytes
    ) -> tuple[kv.kv_item | None, int] | None:
        return (self.read(header.name_space, key, 0), 0) if self.is_single_node else None

    def share_read(self, deadline: float, callback: Callable[[ReadItem | NodeError], None]) -> None:
        if self.error is not None:
            raise self.error
        self.request_count += 1
        if self.is_single_node:
            callback(self.read)
        else:
            self._pending.append(callback)

    def start_round(self) -> None:
        """Start a round for all pending reads."""
        self.next_round += 1
        self._current_round, self._pending = self._pending, []

    def finish_round(self, error: NodeError | None = None) -> None:
        """Permit the reads of the current round, or reject them with `error`."""
        for callback in self._current_round:
            callback(error or self.read)
        self._current_round = []


def fake_segment(name: str = "") -> SimpleNamespace:
    """Return the shared memory of a `FakeNode`. The values of its statistics do not matter."""
    stats = CacheStats(*range(len(CacheStats._fields)))
    publisher = SimpleNamespace(stats=lambda: stats)
    return SimpleNamespace(name=name, proof="", lock_error="", publisher=publisher)


class FakeLocalData:
    """The keys of a `FakeNode`."""

    def __init__(self, node: FakeNode) -> None:
        self._node = node

    @property
    def state_machine(self) -> StateMachine:
        return cast("StateMachine", self._node.state_machine)  # it has the part that tests use

    async def read_txn(self, call: ReadCall, command: commands.command) -> TxnDone:
        await self._node.wait_until_current(call)
        check_change(command.change)
        result = self.state_machine.store.apply(command)
        if isinstance(result, ErrorResult):
            raise RequestError(result.code, result.message, result.reason, result.lease)
        assert isinstance(result, TxnDone)
        return result


class FakeNode:
    """A node whose proposals return `result`, which can also be a function of the command.

    Reads report the age `age_ms`. If `error` is set, all calls raise it. The members are the voters
    1 and 2, and the learner 3.
    """

    cluster_id = CLUSTER
    term = TERM

    def __init__(self, node_id: int = 1, leader: int | None = 1, **config: Any) -> None:
        self.config = NodeConfig(node_id=node_id, data_dir=Path("/nowhere"), **config)
        self.node_id = node_id
        self.leader_id = leader
        self.is_leaderless = False
        """True if there has been no leader for a long time."""
        self.stall_reason = ""
        self.state_machine = FakeMachine()
        self.unreachable: set[int] = set()
        self.result: CommandResult | Callable[[commands.command], CommandResult] | None = None
        self.error: NodeError | None = None
        self.durable_nodes = 2
        self.age_ms = 0
        self.proposals: list[tuple[commands.command, int]] = []
        """The command and the `wait` level of each change."""
        self.reads: list[tuple[int, int, int]] = []
        """The `consistency`, `max_age_ms` and `min_revision` of each read."""
        self.policy: kv.kv_item | None = None
        self.shared_reads: FakeReadIndex | None = None
        self.segment: Any = None
        self._polls: WatchPolls | None = None

    @property
    def is_leader(self) -> bool:
        return self.leader_id == self.node_id

    @property
    def leader(self) -> raft.member_info | None:
        if self.leader_id is None:
            return None
        return raft.member_info(
            self.leader_id, address(self.leader_id), bytes(raft.DIRECTORY_ID_SIZE)
        )

    def members(self) -> tuple[MemberView, ...]:
        return tuple(
            MemberView(
                node,
                address(node),
                voter=node != 3,
                reachable=node not in self.unreachable,
                match_index=0,
            )
            for node in (1, 2, 3)
        )

    @property
    def alarms(self) -> tuple[kv.kv_alarm, ...]:
        return self.state_machine.alarms

    properties: Mapping[str, str] = {}

    def watch_policy(self, on_policy: Callable[[kv.kv_item], object]) -> None:
        if self.policy is not None:
            on_policy(self.policy)

    def longest_log_write(self, since: float) -> float:
        return 0.0

    def seconds_with_leader(self) -> float:
        return math.inf

    def status(self) -> ReplicaStatus:
        return ReplicaStatus(
            data_bytes=800,
            uptime=1.5,
            role=kv.KV_LEADER if self.is_leader else kv.KV_FOLLOWER,
            first_index=1,
            last_index=13,
            commit_index=12,
            keys=8,
            leases=0,
            pending_proposals=0,
            log_bytes=4096,
            free_bytes=1 << 40,
            reserve_bytes=1 << 20,
            log_writes=Histogram(),
        )

    async def propose(self, command: commands.command, deadline: float, wait: int) -> Commit:
        self.proposals.append((command, wait))
        if self.error is not None:
            raise self.error
        result = self.result(command) if callable(self.result) else self.result
        assert result is not None
        return Commit(result, self.durable_nodes)

    @property
    def local_data(self) -> FakeLocalData:
        return FakeLocalData(self)

    async def wait_until_current(self, call: ReadCall, revision: int = 0) -> None:
        header = call.header
        min_revision = max(header.min_revision, revision)
        self.reads.append((header.consistency, header.max_age_ms, min_revision))
        if self.error is not None:
            raise self.error
        call.age_ms = self.age_ms

    def start_change(
        self,
        command: commands.command,
        deadline: float,
        wait: int,
        callback: Callable[[Commit | NodeError], None],
        caller: object,
    ) -> None:
        self.proposals.append((command, wait))
        if self.error is not None:
            raise self.error
        result = self.result(command) if callable(self.result) else self.result
        assert result is not None
        commit = Commit(result, self.durable_nodes)
        asyncio.get_running_loop().call_soon(callback, commit)

    def start_get(
        self,
        call: ReadCall,
        key: bytes,
        revision: int,
        callback: Callable[[kv.kv_item | RequestError | None], None],
    ) -> None:
        self.reads.append((call.header.consistency, call.header.max_age_ms, 0))
        if self.error is not None:
            raise self.error
        call.age_ms = self.age_ms
        try:
            callback(self.state_machine.get(call.header.name_space, key, revision))
        except RequestError as error:
            callback(error)

    async def get_later(self, call: ReadCall, key: bytes, revision: int) -> kv.kv_item | None:
        await self.wait_until_current(call, revision)
        return self.state_machine.get(call.header.name_space, key, revision)

    async def range(self, call: ReadCall, op: kv.kv_range_op) -> kv.kv_range_ok:
        await self.wait_until_current(call, max(op.revision, op.page.revision))
        return kv.kv_range_ok(
            revision=9, items=(ITEM,), more=False, next=kv.kv_page(revision=0, after=b""), count=0
        )

    def start_watch(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        if self._polls is None:
            self._polls = watch_polls(self.state_machine, asyncio.get_running_loop())
        return self._polls.start(watch, position, callback)

    async def lease_ttl(
        self, call: ReadCall, arg: kv.kv_lease_ttl_args, _rights: object
    ) -> kv.kv_lease_ttl_ok:
        await self.wait_until_current(call)
        namespace = call.header.name_space
        return self.state_machine.lease_ttl(arg.lease, namespace, keys=arg.keys, after=arg.after)

    async def lease_list(self, call: ReadCall, after: int, _rights: object) -> kv.kv_lease_list_ok:
        await self.wait_until_current(call)
        return self.state_machine.lease_list(after)

    async def open_session(self, call: ReadCall) -> kv.kv_session_open_ok:
        await self.wait_until_current(call)
        return kv.kv_session_open_ok(random_id(), self.state_machine.applied_index)

    def change(self, *events: kv.kv_event) -> None:
        """Create a revision with these events."""
        state_machine = self.state_machine
        state_machine.revision = revision = state_machine.revision + 1
        state_machine.history[revision] = events
        if events and state_machine.store.on_change is not None:
            items = [replace(event.item, mod_revision=revision) for event in events]
            state_machine.store.on_change(b"", items)


class FakeMemberCalls(MemberCalls):
    """Fake calls from one node to the `services` of others. If `error` is set, they raise it.

    `calls` records the node, procedure number, arguments and `deadline_ms` of each call, and
    `on_call` runs on each call. If `results` is set, it replaces the real results.
    """

    def __init__(self, services: dict[int, Any], program: int = kv.KV_V1.program) -> None:
        super().__init__(channel=lambda _: None)
        self.services = services
        self.program = program
        self.error: RpcError | None = None
        self.calls: list[tuple[int, int, bytes, int]] = []
        self.on_call: Callable[[], object] = lambda: None
        self.results: bytes | None = None

    async def query(
        self, to: int, program_number: int, procedure_number: int, arguments: bytes, seconds: float
    ) -> bytes:
        assert program_number == self.program
        deadline_ms = int(seconds * 1000)
        self.calls.append((to, procedure_number, arguments, deadline_ms))
        self.on_call()
        if self.error is not None:
            raise self.error
        if self.results is not None:
            return self.results
        service = self.services[to]
        results = await forwarded_results(service, procedure_number, arguments, deadline_ms)
        assert results is not None
        return results

    def feature_level(self, _node_id: int) -> int:
        return FEATURE_LEVEL_MAX

    def forward(
        self,
        to: int,
        program_number: int,
        procedure_number: int,
        arguments: bytes,
        seconds: float,
        callback: Callable[[bytes | RpcError], None],
    ) -> Callable[[], bool]:
        async def run() -> None:
            try:
                results: bytes | RpcError = await self.query(
                    to, program_number, procedure_number, arguments, seconds
                )
            except RpcError as error:
                results = error
            callback(results)

        return asyncio.create_task(run()).cancel


async def forwarded_results(
    service: Any, procedure_number: int, arguments: bytes, deadline_ms: int
) -> bytes | None:
    """Execute a call from another member. Return its packed results, or None if it is not taken."""
    reply: Any = execute_forwarded_call(service, procedure_number, arguments, deadline_ms)
    if isinstance(reply, DeferredReply):
        future = asyncio.get_running_loop().create_future()
        call: Any = SimpleNamespace(reply=future.set_result, fail=future.set_exception)
        reply.pending_call = call, lambda *_: None
        reply = asyncio.shield(future)
    if isawaitable(reply):
        reply = await reply
    return reply.results if reply.taken else None


def outage_of(node: Any, code: int = kv.KV_UNAVAILABLE) -> Outage:
    """Return an outage in which a node rejects its calls with `code`."""
    return Outage(node.config, lambda: NodeError(code, "this node is not serving"))


def policy_item(text: str, revision: int) -> kv.kv_item:
    """Return an access policy as the cluster stores it."""
    return kv.kv_item(
        key=b"policy",
        value=text.encode(),
        create_revision=revision,
        mod_revision=revision,
        key_version=1,
        lease=0,
    )


def address(node: int) -> str:
    return f"host{node}:9001"


@asynccontextmanager
async def serving(service: KvService, *addresses: str) -> AsyncIterator[list[str]]:
    """Serve at `addresses`, by default over TCP, and yield the actual addresses."""
    server = AsyncServer()
    server.add(service)
    try:
        yield [str(await server.listen(address)) for address in addresses or ("tcp://127.0.0.1:0",)]
    finally:
        service.stop()
        await server.stop(1.0)


@asynccontextmanager
async def client_of(service: KvService, *addresses: str) -> AsyncIterator[Calls]:
    """Serve at the first of `addresses`, and yield a connected client."""
    async with (
        serving(service, *addresses) as (address,),
        await connect_async(address) as connection,
    ):
        yield Calls(kv.KV_V1, connection)


async def call_service(service: KvService, procedure: str, **fields: Any) -> Any:
    """Call a procedure over TCP, and return the reply. `fields` are passed to `arguments`."""
    async with client_of(service) as client:
        return await getattr(client, procedure)(arguments(procedure, **fields))


def run(
    test: Coroutine[Any, Any, None], loop: Callable[[], asyncio.AbstractEventLoop] | None = None
) -> None:
    """Run an asynchronous test with a time limit."""

    async def run_with_timeout() -> None:
        async with asyncio.timeout(30):
            await test

    with asyncio.Runner(loop_factory=loop) as runner:
        runner.run(run_with_timeout())
