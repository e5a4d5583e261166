"""The real service on simulated nodes, and simulated connections to it for the real client.

Arguments and results are encoded and decoded, but there are no sockets and no RPC headers.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from inspect import iscoroutine
from pathlib import Path
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from _sunrpc_stdlib.cleanup import run_cleanup
from kvstore._generated import kv
from kvstore.client.calls import read_modify_write
from kvstore.client.calls.call_runner import CallRunner
from kvstore.client.drivers import async_driver
from kvstore.kvd._generated import command as commands
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.deadlines import Deadlines
from kvstore.kvd.engine.cluster.node.node import Node
from kvstore.kvd.engine.cluster.node.space_waiters import SpaceWaiters
from kvstore.kvd.engine.queues import Slots
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.log_commands import FEATURE_LEVEL_MAX
from kvstore.kvd.service.forwarding import LeaderForwarder, execute_forwarded_call
from kvstore.kvd.service.in_process_calls import pass_result
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import DeferredReply, Identity, Peer
from rpcgen_py.errors import ConnectError, NotSentError, ReplyError, ReplyTimeout
from tests.simulation.nodes import NodeMember
from tests.simulation.programs.virtual_loop import VirtualLoop
from tests.simulation.world import MS, SECOND, Activity

if TYPE_CHECKING:
    from tests.simulation.programs.cluster import Programs

LARGE_RANGE = b"large/"
"""Nodes treat prefixes that begin with this as if they had too many keys for one delete."""

_MAX_DELAY = 2 * MS
_MAX_LATE_DELAY = 3 * SECOND
_REFUSAL_SHARE = 0.08
"""The share of broken connections after which a client can't reconnect for a while. A call then
ends with attempts that were certainly not executed, after one that may have been."""
_SETBACKS = (kv.KV_COMPACTED, kv.KV_LEASE_UNKNOWN)
"""Errors from which the client recovers with further calls. Some outages aim at those calls."""
_MODULES_WITH_CLOCKS = (
    "kvstore.kvd.access.",
    "kvstore.kvd.service.",
    "kvstore.kvd.engine.queues",
    async_driver.__name__,
    run_cleanup.__module__,
)

# ---------------------------------------------------------------------- nodes


class _VirtualDeadlines(Deadlines):
    """Deadlines on the clock of a simulated host."""

    def __init__(self, member: ServingMember) -> None:
        super().__init__(member.loop, member.replica)
        self._clock = member.clock

    def boot_time(self, deadline: float) -> int:
        return self._clock.now() + int((deadline - self._loop.time()) * SECOND)


class VirtualNode(Node):
    """The real engine around a simulated replica, without the parts that need a disk or threads."""

    def __init__(self, member: ServingMember) -> None:
        replica, self._world = member.replica, member.world
        super(Node, self).__init__(member.loop, replica, None, scan_step=3)
        self.config = NodeConfig(node_id=member.id, data_dir=Path())
        self.cluster_id, self.node_id = 1, member.id
        self._clock = member.clock
        self._deadlines = _VirtualDeadlines(member)
        self._scan_slots = Slots(2, "the write was queued behind other range writes")
        self._space_waiters = SpaceWaiters(0, lambda: False)
        self.members, self.start_watch = replica.cluster_view.members, replica.start_watch
        self.watch_policy = lambda on_policy: None

    def start_change(self, command: commands.command, *args: Any, **options: Any) -> None:
        """Propose a change, unless it deletes a `LARGE_RANGE` at once, or is rejected at random.

        Real rejections are too rare to hit the retry of a write that was executed.
        """
        world, origin = self._world, command.origin
        was_executed = (origin.session, origin.sequence) in world.model.index_by_change
        if world.rng.random() < world.request_loss * (4 if was_executed else 0.25):
            code = world.rng.choice((kv.KV_NO_SPACE, kv.KV_BUSY))
            raise RequestError(code, "the node has no room for the write")
        if isinstance(command.change, commands.command_change_COMMAND_DELETE):
            keys = command.change.deletion.keys
            if keys.kind == kv.KV_PREFIX and keys.key.startswith(LARGE_RANGE):
                raise RequestError(kv.KV_TOO_LARGE, "the range has too many keys")
        super().start_change(command, *args, **options)


class ServingMember(NodeMember):
    """A node with the real service and forwarder. Each of its processes has its own event loop."""

    world: Programs

    def start(self) -> None:
        events = self.world.events
        in_process = partial(super().now_or_later, self.start_count + 1)
        self.loop = VirtualLoop(events, lambda delay, *call: events.after(delay, in_process, *call))
        self.world.node_loops.append(self.loop)
        self._service: KvService | None = None
        self.open_calls: dict[VirtualCall, None] = {}
        """The calls of clients that wait for this process."""
        super().start()

    def stop(self) -> None:
        """Kill the process. Its clients notice that at once, or when they next probe the host."""
        if self.up:
            for call in self.open_calls:
                delay = self.world.rng.choice((MS, MS, SECOND))
                self.world.events.after(delay, call.break_connection)
        super().stop()

    def now_or_later(
        self, start_count: int, callback: Callable[..., object], *arguments: Any
    ) -> None:
        if self.up:
            super().now_or_later(start_count, self.loop.run, callback, *arguments)

    def serve(self, execute: Callable[[KvService], Any], send_reply: Callable[[Any], None]) -> None:
        """Execute a call, and send its reply as soon as there is one."""

        def on_result(result: Any) -> None:
            if isinstance(result, Exception):
                self.world.report_violation(f"the service of {self.id} has failed: {result!r}")
            else:
                send_reply(result)

        if self._service is None:
            engine = VirtualNode(self)
            self._service = KvService(engine, LeaderForwarder(engine, self))
        result = execute(self._service)
        if isinstance(result, DeferredReply):
            pass_result(result, on_result)
        elif iscoroutine(result):
            task = self.loop.create_task(result)
            task.add_done_callback(lambda _: None if task.cancelled() else on_result(task.result()))
        else:
            on_result(result)

    def feature_level(self, _node_id: int) -> int:
        """Return the level of the simulated release. Implements `MemberCalls.feature_level`."""
        return FEATURE_LEVEL_MAX + 1

    def forward(
        self,
        to: int,
        _program: int,
        procedure: int,
        arguments: bytes,
        seconds: float,
        callback: Callable[[Any], None],
    ) -> Callable[[], bool]:
        """Forward a call over the nodes' network. Implements `MemberCalls.forward`."""
        world, is_abandoned = self.world, False
        if not (world.nodes[to].up and world.nodes[to].is_ready):
            raise NotSentError(f"node {to} cannot be reached")

        def execute(service: KvService) -> Any:
            world.counts["forwarded calls"] += 1
            return execute_forwarded_call(service, procedure, arguments, int(seconds * 1000))

        def on_reply(reply: Any) -> None:
            if not is_abandoned:
                callback(ReplyError("the connection was lost") if reply is None else reply.results)

        def abandon() -> bool:
            nonlocal is_abandoned
            is_abandoned = True
            return True

        # The timeout stands for a connection that breaks, sometimes while the leader is at work.
        timeout = MS if world.rng.random() < world.request_loss else SECOND
        world.network.ask(self, to, lambda node, send: node.serve(execute, send), on_reply, timeout)
        return abandon


# ---------------------------------------------------------------------- clients


class ClientHost:
    """The host of a client, whose links to the nodes are slow or cut from time to time."""

    def __init__(self, world: Programs, name: str) -> None:
        self.world = world
        self.name = name
        self.unreachable_nodes: set[int] = set()
        self.last_called_node = 0
        self.refused_until = 0
        """Until this time, attempts to reach any node fail at once."""
        self.reply_delay = 0
        """The extra delay of each reply, in nanoseconds."""
        self.renewal_times: dict[int, float] = {}
        """Lease → when this host sent the request from which the cluster guarantees the TTL."""
        self.written_revision = 0
        """The newest revision that was acknowledged to this host for a put."""
        if world.scenario.client_fault_interval:
            world.run_activity(self._inject_faults())

    def on_setback(self) -> None:
        """Perhaps cut this host off, just when its client has to recover from an error."""
        world = self.world
        if not world.is_stopping and world.rng.random() < world.scenario.setback_outage_share:
            world.counts["clients cut off after a setback"] += 1
            self.refused_until = world.events.now + world.rng.randrange(3 * SECOND)

    def _inject_faults(self) -> Activity:
        world, rng = self.world, self.world.rng
        while True:
            yield rng.randrange(2 * world.scenario.client_fault_interval)
            if world.is_stopping:
                return
            if rng.random() < 0.4:
                world.counts["clients with slow replies"] += 1
                self.reply_delay = rng.choice((30, 150, 700, 2000)) * MS
            else:
                world.counts["clients cut off"] += 1
                share = rng.choice((0.5, 1.0))
                self.unreachable_nodes = {node for node in world.nodes if rng.random() < share}
            world.note(f"{self.name}: delay {self.reply_delay}, cut {self.unreachable_nodes}")
            yield rng.randrange(2 * SECOND)
            self.unreachable_nodes, self.reply_delay = set(), 0


class VirtualCall:
    """A request and its reply, either of which may be late or lost. Implements `CallContext`."""

    xid = 0
    deadline = None

    def __init__(self, host: ClientHost, member: ServingMember, size: int) -> None:
        self._world, self._host, self._member = host.world, host, member
        self.size = size
        self.peer = Peer("tcp", host.name)
        self.identity = Identity(flavor=0, peer=self.peer)
        self.state: dict[str, Any] = {}
        self.reply: asyncio.Future[Any] = host.world.loop.create_future()
        """The reply, or the `RpcError` that the client gets instead."""
        self._start_count = member.start_count
        self._is_cancelled = False
        self._cancel_callbacks: list[Callable[[], object]] = []

    def cancelled(self) -> bool:
        return self._is_cancelled

    def on_cancel(self, callback: Callable[[], object], /) -> None:
        self._cancel_callbacks.append(callback)

    def send(self, procedure: str, argument: Any) -> None:
        """Send the request."""

        def execute(service: KvService) -> Any:
            return getattr(service, procedure)(argument, self)

        def send_reply(reply: Any) -> None:
            self._cancel_callbacks.clear()
            self._transmit(self._host.reply_delay, self.finish, reply)

        member = self._member
        self._transmit(0, member.now_or_later, self._start_count, member.serve, execute, send_reply)

    def _transmit(self, delay: int, *delivery: Any) -> None:
        world, rng = self._world, self._world.rng
        if self._member.id in self._host.unreachable_nodes:
            return
        if rng.random() < world.request_loss:
            world.events.after(rng.randrange(2 * _MAX_DELAY), self.break_connection)
            if rng.random() < _REFUSAL_SHARE:
                self._host.refused_until = world.events.now + rng.choice((50, 600, 600)) * MS
            if rng.random() < 0.5:
                return
        is_late = rng.random() < world.request_loss / 4
        delay += rng.randrange(_MAX_LATE_DELAY if is_late else _MAX_DELAY)
        world.events.after(delay, *delivery)

    def finish(self, reply: Any) -> None:
        """Give the client a reply or an error, unless it already has one."""
        if not self.reply.done():
            self.reply.set_result(reply)

    def break_connection(self) -> None:
        """Tell the client, and a little later the node, that the connection is lost."""
        self.finish(ReplyError("the connection was lost"))
        member = self._member
        self._world.events.after(_MAX_DELAY, member.now_or_later, self._start_count, self._cancel)

    def _cancel(self) -> None:
        self._is_cancelled = True
        while self._cancel_callbacks:
            self._cancel_callbacks.pop()()


class VirtualConnection:
    """A client's connection to a node, in place of `AsyncConnection`. It reconnects by itself."""

    stall_timeout = keepalive = 0.0

    def __init__(self, host: ClientHost, member: ServingMember) -> None:
        self._host = host
        self._member = member
        self._calls: dict[VirtualCall, None] = {}
        self._connect_time = host.world.events.now

    async def call(self, procedure: Any, arguments: bytes, seconds: float) -> Any:
        """Return the reply to a call. Raises `RpcError`."""
        host, member, world = self._host, self._member, self._host.world
        if not (member.up and member.is_ready) or world.events.now < host.refused_until:
            raise ConnectError("connection refused")
        (argument,), _ = procedure.unpack_args(arguments, 0, len(arguments), len(arguments))
        world.note(f"{host.name} calls {procedure.name} of {member.id}")
        send_time, host.last_called_node = world.loop.time(), member.id
        self._inspect_request(argument)
        reply = await self._exchange(procedure.name, argument, len(arguments), seconds)
        if isinstance(reply, Exception):
            world.note(f"{host.name} gets no reply to {procedure.name}: {reply}")
            raise reply
        world.note(f"{host.name} gets code {reply.result.code} for {procedure.name}")
        if reply.result.code == kv.KV_OK:
            self._inspect_success(argument, reply, send_time)
        elif reply.result.code in _SETBACKS:
            host.on_setback()
        packed = procedure.pack_result(reply)
        return procedure.unpack_result(packed, 0, len(packed), len(packed))[0]

    def _inspect_request(self, argument: Any) -> None:
        """Record a grant, and check that a read with `max_age` demands the host's own writes.

        Few reads reach a node that lacks just these writes, so the results would seldom show it.
        """
        host, world, header = self._host, self._host.world, argument.header
        if isinstance(argument, kv.kv_lease_grant_args):  # a retry may get this attempt's result
            host.renewal_times.setdefault(argument.lease, world.loop.time())
        # A request that has waited for the connection may be older than the last write.
        if header.max_age_ms and world.events.now > self._connect_time + MS:
            is_enough = header.min_revision >= host.written_revision
            world.ledger.require("reads of own writes", is_enough, header)

    def _inspect_success(self, argument: Any, reply: Any, send_time: float) -> None:
        host = self._host
        if isinstance(argument, kv.kv_lease_keepalive_args):
            last_time = host.renewal_times.get(argument.lease, 0.0)
            host.renewal_times[argument.lease] = max(last_time, send_time)
        elif isinstance(argument, kv.kv_put_args):
            host.written_revision = max(host.written_revision, reply.result.ok.commit.revision)

    async def _exchange(self, procedure: str, argument: Any, size: int, seconds: float) -> Any:
        world = self._host.world
        call, open_calls = VirtualCall(self._host, self._member, size), self._member.open_calls
        timeout = min(seconds, self.stall_timeout)
        timer = world.loop.call_later(timeout, call.finish, ReplyTimeout("no reply"))
        self._calls[call] = open_calls[call] = None
        if world.rng.random() < 2 * world.request_loss:
            # Break the connection during a long poll, or while the call waits for a leader.
            world.events.after(world.rng.randrange(SECOND), call.break_connection)
        try:
            call.send(procedure, argument)
            return await call.reply
        finally:
            timer.cancel()
            del self._calls[call], open_calls[call]

    async def close(self) -> None:
        """Fail the calls in flight."""
        for call in self._calls:
            call.break_connection()


class _OrderedSet(dict[Any, None]):
    """A set whose order does not depend on the addresses of its items."""

    def add(self, item: object) -> None:
        self[item] = None

    def discard(self, item: object) -> None:
        self.pop(item, None)


@contextmanager
def virtual_environment(world: Programs) -> Iterator[None]:
    """Replace the clocks, random numbers and connections of the service and of the client."""
    rng = world.rng

    async def connect(address: str, **options: Any) -> VirtualConnection:
        host = world.calling_host.get()
        member = world.members_by_address[address]
        if member.id in host.unreachable_nodes:
            await asyncio.sleep(options["timeout"])
            raise ConnectError("no answer")
        return VirtualConnection(host, member)

    runner = partial(CallRunner, clock=world.client_time, random=rng.random)
    with (
        patch.multiple(async_driver, connect_async=connect, CallRunner=runner),
        patch.object(async_driver, "set", _OrderedSet, create=True),
        patch.object(read_modify_write, "unseeded_random", rng.random),
        patch("os.urandom", rng.randbytes),
        patch("secrets.randbits", rng.getrandbits),
        ExitStack() as stack,
    ):
        for name, module in list(sys.modules.items()):
            if name.startswith(_MODULES_WITH_CLOCKS) and (
                vars(module).get("monotonic") is time.monotonic
            ):
                stack.enter_context(patch.object(module, "monotonic", world.loop.time))
        # The client uses weak references, and the collector's timing depends on earlier runs.
        if gc.isenabled():
            gc.disable()
            stack.callback(gc.enable)
        yield
