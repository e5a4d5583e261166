"""The real service and the real asyncio client in a simulation. Only their connections are fake.

Each process has its own event loop, whose callbacks are events of the simulation.
"""

# ruff: noqa: SLF001 (asyncio has no public way to run a handle)

from __future__ import annotations

import asyncio
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from inspect import iscoroutine
from math import ceil
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from kvstore.client.calls import read_modify_write
from kvstore.client.calls.call_runner import CallRunner
from kvstore.client.drivers import async_driver
from kvstore.config import NodeConfig
from kvstore.engine.cluster.node.deadlines import BootClock
from kvstore.engine.cluster.node.node import Node
from kvstore.engine.cluster.node.reader import Reader
from kvstore.engine.cluster.node.space_waiters import SpaceWaiters
from kvstore.engine.queues import Slots
from kvstore.service.forwarding import LeaderForwarder, execute_forwarded_call
from kvstore.service.in_process_calls import pass_result
from kvstore.service.kv_service import KvService
from rpcgen_py import DeferredReply, Identity, Peer
from rpcgen_py.errors import ConnectError, ReplyError, ReplyTimeout
from tests.simulation.nodes import NodeMember
from tests.simulation.world import MS, SECOND, once


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop in virtual time. `later` runs its callbacks."""

    def __init__(self, world: Any, later: Callable[..., None], clock: Any = None) -> None:
        super().__init__()
        self._world, self._later, self.clock = world, later, clock

    def __del__(self) -> None:
        """Do nothing, since there is nothing to close."""

    def time(self) -> float:
        return float(self._world.events.now / SECOND)

    def call_at(self, when: float, callback: Any, *args: Any, context: Any = None) -> Any:
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        delay = max(ceil((when - self.time()) * SECOND), 0) + 1000
        self._later(delay, self.run, lambda: handle.cancelled() or handle._run())
        return handle

    def call_soon(self, callback: Any, *args: Any, context: Any = None) -> Any:
        return self.call_at(0, callback, *args, context=context)

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if "handle" in context:
            raise context["exception"]

    def run(self, callback: Callable[..., Any], *arguments: Any) -> Any:
        previous = asyncio._get_running_loop()
        asyncio._set_running_loop(self)
        try:
            return callback(*arguments)
        finally:
            asyncio._set_running_loop(previous)


class VirtualNode(Node):
    """The engine around a simulated replica."""

    def __init__(self, member: ServingMember) -> None:
        replica = member.replica
        Reader.__init__(self, member.loop, replica, None, scan_step=3)
        self.config = NodeConfig(node_id=member.id, data_dir=Path())
        self.cluster_id, self.node_id, self._clock = 1, member.id, member.loop.clock
        self._scan_slots = Slots(2, "")
        self._space_waiters = SpaceWaiters(0, lambda: False)
        self.members, self.start_watch = replica.cluster_view.members, replica.start_watch
        self.watch_policy = lambda _: None


class ServingMember(NodeMember):
    """A node with its service."""

    def start(self) -> None:
        process = partial(super().now_or_later, self.start_count + 1)
        after = self.world.events.after
        self.loop = VirtualLoop(self.world, lambda t, *call: after(t, process, *call), self.clock)
        super().start()
        if self.up:
            engine = self.loop.run(VirtualNode, self)
            self.service = KvService(engine, LeaderForwarder(engine, self))  # type: ignore[arg-type]

    def now_or_later(self, start_count: int, *call: Any) -> None:  # type: ignore[override]
        if self.up:
            super().now_or_later(start_count, self.loop.run, *call)

    def forward(
        self, to: int, _: int, number: int, arguments: bytes, seconds: float, callback: Any
    ) -> Callable[[], bool]:
        """Implement `MemberCalls.forward`."""
        waiting, start_count = [callback], self.start_count

        def on_reply(reply: Any) -> None:
            if waiting:
                waiting.pop()(getattr(reply, "results", reply))

        self.world.nodes[to].call(
            lambda service: execute_forwarded_call(service, number, arguments, int(seconds * 1000)),
            partial(self.now_or_later, start_count, on_reply),
        )
        return lambda: bool(waiting.pop())

    def call(self, execute: Callable[[KvService], Any], callback: Callable[[Any], None]) -> None:
        """Send a request. It or its reply may be late or lost, and the connection may break."""
        world, rng, callback = self.world, self.world.rng, once(callback)

        def transmit(*call: Any) -> None:
            if rng.random() < world.request_loss:
                world.events.after(MS, callback, ReplyError("the connection was lost"))
            if rng.random() >= world.request_loss:
                is_late = rng.random() < world.request_loss
                world.events.after(rng.randrange(3 * SECOND if is_late else 2 * MS), *call)

        def serve() -> None:
            result = execute(self.service)
            if isinstance(result, DeferredReply):
                pass_result(result, partial(transmit, callback))
            elif iscoroutine(result):
                task = self.loop.create_task(result)
                task.add_done_callback(lambda _: transmit(callback, task.result()))
            else:
                transmit(callback, result)

        def check_process(start_count: int) -> None:
            if self.up and self.start_count == start_count:
                return
            callback(ReplyError("the connection was lost"))

        if not (self.up and self.is_ready):
            raise ConnectError("connection refused")
        transmit(self.now_or_later, self.start_count, serve)
        world.events.after(SECOND // 2, check_process, self.start_count)


class VirtualConnection:
    """A client's connection to a node."""

    stall_timeout = 0.0

    def __init__(self, member: ServingMember) -> None:
        self._member = member

    async def call(self, procedure: Any, arguments: bytes, seconds: float) -> Any:
        (arg,), _ = procedure.unpack_args(arguments, 0, len(arguments), len(arguments))
        context = SimpleNamespace(
            xid=0, size=len(arguments), identity=Identity(flavor=0, peer=Peer("tcp")), state={},
            peer=Peer("tcp"), deadline=None, cancelled=lambda: False, on_cancel=lambda _: None,
        )  # fmt: skip
        future = asyncio.get_running_loop().create_future()
        self._member.call(lambda s: getattr(s, procedure.name)(arg, context), future.set_result)
        await asyncio.wait([future], timeout=min(seconds, self.stall_timeout))
        reply = future.result() if future.done() else ReplyTimeout("no reply")
        if isinstance(reply, Exception):
            raise reply
        packed = procedure.pack_result(reply)
        return procedure.unpack_result(packed, 0, len(packed), len(packed))[0]

    async def close(self) -> None:
        """Do nothing."""


@contextmanager
def virtual_environment(world: Any) -> Iterator[None]:
    """Replace the clocks, random numbers and connections of the service and of the client."""
    rng, now = world.rng, world.loop.time

    async def connect(address: str, **_: Any) -> VirtualConnection:
        return VirtualConnection(world.nodes[int(address.removeprefix("tcp://node")[0])])

    runner = partial(CallRunner, clock=now, random=rng.random)
    with (
        patch.multiple(async_driver, connect_async=connect, CallRunner=runner),
        patch.object(read_modify_write, "unseeded_random", rng.random),
        patch.object(BootClock, "now", lambda: asyncio.get_running_loop().clock.now()),  # type: ignore[attr-defined]  # noqa: PLW0108
        patch("os.urandom", rng.randbytes),
        patch("secrets.randbits", rng.getrandbits),
        ExitStack() as stack,
    ):
        for name, module in list(sys.modules.items()):
            is_ours = name.startswith(("kvstore.", "rpcgen_py."))
            if is_ours and vars(module).get("monotonic") is time.monotonic:
                stack.enter_context(patch.object(module, "monotonic", now))
        yield
