"""The workers of a node: the processes that `--workers` adds, and the connections that they get.

start ──► configure ──► ready ──► heartbeats ... ──► ended, or silent: killed ──► pause ──► start
"""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import subprocess
import sys
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from msgspec.json import Decoder

from kvstore._generated import kv
from kvstore.engine.cluster.peers.connection import PEER_RECORD_MAX
from kvstore.limits import Limit, record_reached
from kvstore.server.listeners import accepted_flavors
from kvstore.server.rpc_server import create_server
from kvstore.server.workers.channel import (
    AssignConnection,
    Configure,
    Heartbeat,
    OpenRelay,
    ToNode,
    WorkerChannel,
    close_all,
    create_socket_pair,
)
from kvstore.service.status import WorkerTotals

if TYPE_CHECKING:
    from collections.abc import Coroutine, Sequence

    from kvstore.engine.interface import Engine
    from kvstore.server.options import KvdOptions
    from kvstore.service.kv_service import KvService
    from rpcgen_py import AsyncServer

log = logging.getLogger(__name__)

MODULE: Final = "kvstore.server.workers.worker"
"""The module that a worker process runs."""

HEARTBEAT_TIMEOUT: Final = 10.0
"""Seconds without a heartbeat after which a worker is considered hung."""
MAX_HEARTBEAT_AGE: Final = 3.0
"""Seconds without a heartbeat after which a worker gets no new connections."""
STABLE_TIME: Final = 10.0
"""Seconds that a worker must run for the restart backoff to be reset."""
FIRST_PAUSE: Final = 0.1
LONGEST_PAUSE: Final = 30.0
"""Bounds of the restart backoff in seconds. It doubles each time a worker exits early."""
START_TIMEOUT: Final = 30.0
"""Seconds that a worker may take to start on a busy machine before the node gives up on it."""
_EXIT_TIMEOUT: Final = 1.0
"""Seconds to wait for a worker to exit after its channel has closed."""
_FIRST_CALL_TIMEOUT: Final = 0.5
"""Seconds to wait for a new connection's first call. After that, it goes to a worker anyway."""
_MAX_NEW_CONNECTIONS: Final = 256
"""Maximum number of new connections that can be waiting for their first call at once."""
_PROGRAM: Final = slice(16, 20)
"""The position of the program number in a connection's first record."""

_NO_HEARTBEAT: Final = Heartbeat(connections=0, hits=0, forwarded=0)


class _WorkerSlot:
    """One slot in the pool, and the process that currently fills it."""

    def __init__(self) -> None:
        self.process: subprocess.Popen[bytes] | None = None
        self.channel: WorkerChannel[ToNode] | None = None
        self.is_ready = asyncio.Event()
        self.last_message_at = 0.0
        self.segment = ""
        """The segment of hot keys that the worker reads."""
        self.load = 0
        """The worker's number of connections, as far as the node knows."""
        self.heartbeat = _NO_HEARTBEAT


class WorkerPool:
    """A pool of `options.workers` processes, possibly zero, that serve the TCP clients of `server`.

    Together they have at most `max_connections` connections.
    """

    def __init__(
        self, options: KvdOptions, service: KvService, server: AsyncServer, max_connections: int
    ) -> None:
        self._service = service
        self._tls = options.tls
        self._server = server
        self._slots = [_WorkerSlot() for _ in range(options.workers)]
        self._connections_per_worker = max(max_connections // max(options.workers, 1), 1)
        self._relays = create_server(
            lambda: service.watches.count,
            max_record=PEER_RECORD_MAX,
            max_connections=self._connections_per_worker * max(options.workers, 1),
            flavors=accepted_flavors(options.keytab),
        )
        self.add = self._relays.add
        """Adds a service, for the calls that workers forward."""
        self._command = (
            *(sys.executable, "-P", "-m", MODULE),
            *(str(os.getpid()), str(options.config.node_id)),
            *(options.log_level, options.log_format),
        )
        self._supervisors: list[asyncio.Task[None]] = []
        self._tasks: set[asyncio.Task[None]] = set()
        self._stopping = asyncio.Event()
        self._past_totals = _NO_HEARTBEAT  # the totals of workers that have exited
        self._restarts = 0

    async def start(self, engine: Engine) -> None:
        """Start all workers, and wait until they are ready. Continue without any that time out."""
        if not self._slots or engine.storage is None:
            return
        self._engine, self._storage = engine, engine.storage
        if self._storage.cache_stats() is None:
            log.warning("no hot keys in shared memory: the workers forward all calls")
        self._supervisors = [asyncio.create_task(self._supervise(slot)) for slot in self._slots]
        waits = [slot.is_ready.wait() for slot in self._slots]
        try:
            async with asyncio.timeout(START_TIMEOUT):
                await asyncio.gather(*waits)
        except TimeoutError:
            log.warning("not all workers have begun to serve within %g s", START_TIMEOUT)
        self._service.on_policy = self.configure
        self._server.on_accept(self._accept)
        self._service.report.workers = self

    def configure(self) -> None:
        """Send the current policy and the name of the hot key segment to all workers."""
        for slot in self._slots:
            self._configure(slot)

    def totals(self) -> WorkerTotals:
        """Return the totals of all workers, including those that have exited."""
        heartbeats = [self._past_totals, *(slot.heartbeat for slot in self._slots)]
        return WorkerTotals(
            workers=sum(slot.is_ready.is_set() for slot in self._slots),
            hits=sum(heartbeat.hits for heartbeat in heartbeats),
            forwarded=sum(heartbeat.forwarded for heartbeat in heartbeats),
            restarts=self._restarts,
        )

    async def stop(self, grace: float) -> None:
        """Let the workers finish the calls in progress for up to `grace` seconds, and stop them.

        A second call does nothing.
        """
        if self._stopping.is_set():
            return
        self._stopping.set()
        try:
            self._server.on_accept(None)
            for slot in self._slots:
                if slot.process is not None and slot.process.poll() is None:
                    slot.process.terminate()
            if self._supervisors:
                await asyncio.wait(self._supervisors, timeout=grace)
            for supervisor in self._supervisors:
                supervisor.cancel()
            await asyncio.gather(*self._supervisors, *self._tasks, return_exceptions=True)
        finally:
            await self._relays.stop(grace=0.0)

    # ------------------------------------------------------------------ processes

    def _configure(self, slot: _WorkerSlot) -> None:
        """Send a worker its configuration. Kill the worker if it does not read it."""
        if slot.channel is None or slot.process is None:
            return
        engine, policy = self._engine, self._service.policy
        slot.segment = self._storage.cache_segment
        configuration = Configure(
            cluster_id=engine.cluster_id,
            node_id=engine.node_id,
            segment=slot.segment,
            policy=None if policy.is_open else policy.source,
            tls=self._tls,
            max_connections=self._connections_per_worker,
            max_record=PEER_RECORD_MAX,
        )
        if not slot.channel.send(configuration):
            slot.process.kill()  # otherwise it would keep applying the old policy

    async def _supervise(self, slot: _WorkerSlot) -> None:
        pause = FIRST_PAUSE
        while True:
            start_time = monotonic()
            try:
                await self._run(slot)
            except OSError as error:
                log.error("cannot start a worker: %s", error)  # noqa: TRY400 (no traceback needed)
            if self._stopping.is_set():
                return
            if monotonic() - start_time >= STABLE_TIME:
                pause = FIRST_PAUSE
            self._restarts += 1
            log.warning("a worker has ended; starting another one in %g s", pause)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._stopping.wait(), pause)
                return
            pause = min(2 * pause, LONGEST_PAUSE)

    async def _run(self, slot: _WorkerSlot) -> None:
        """Run a worker until it exits."""
        disconnected = asyncio.Event()
        node_end, worker_end = create_socket_pair()
        with worker_end:
            try:
                command = (*self._command, str(worker_end.fileno()))
                process = subprocess.Popen(  # noqa: ASYNC220, S603 (brief; the command is ours)
                    command, pass_fds=(worker_end.fileno(),)
                )
            except BaseException:
                node_end.close()
                raise
        slot.process = process
        decoder: Decoder[ToNode] = Decoder(ToNode)

        def receive(message: ToNode, descriptors: Sequence[int]) -> None:
            self._receive(slot, message, descriptors)

        slot.channel = channel = WorkerChannel(node_end, decoder, receive, disconnected.set)
        slot.last_message_at = monotonic()
        try:
            self._configure(slot)
            while not disconnected.is_set():
                with suppress(TimeoutError):
                    await asyncio.wait_for(
                        disconnected.wait(), min(_seconds_left(slot), HEARTBEAT_TIMEOUT)
                    )
                if not disconnected.is_set() and _seconds_left(slot) <= 0:
                    # If this process itself was suspended, heartbeats may be pending.
                    await asyncio.sleep(_EXIT_TIMEOUT)
                    if _seconds_left(slot) <= 0:
                        log.warning("a worker (pid %d) is silent: killing it", process.pid)
                        return
            with suppress(subprocess.TimeoutExpired):
                await asyncio.to_thread(process.wait, _EXIT_TIMEOUT)
        finally:
            slot.is_ready.clear()
            slot.channel = slot.process = None
            channel.close()
            past, last = self._past_totals, slot.heartbeat
            self._past_totals = Heartbeat(
                connections=0,
                hits=past.hits + last.hits,
                forwarded=past.forwarded + last.forwarded,
            )
            slot.heartbeat, slot.load = _NO_HEARTBEAT, 0
            process.kill()
            process.wait()  # returns promptly after SIGKILL

    def _receive(self, slot: _WorkerSlot, message: ToNode, descriptors: Sequence[int]) -> None:
        slot.last_message_at = monotonic()
        match message:
            case Heartbeat():
                slot.is_ready.set()
                slot.heartbeat, slot.load = message, message.connections
                for name, count in message.reached_limits.items():
                    record_reached(Limit[name], count)
                if slot.segment != self._storage.cache_segment:
                    self._configure(slot)
            case OpenRelay() if len(descriptors) == 1:
                relay = socket.socket(fileno=descriptors[0])
                self._start_task(self._relays.adopt(relay, peer=message.peer))
                return
        close_all(descriptors)

    # ------------------------------------------------------------------ connections

    def _accept(self, descriptor: int) -> bool:
        """Take over a connection that the node accepted. Return False if no worker is available."""
        if self._next_slot() is None:
            os.close(descriptor)
            return False
        self._start_task(self._assign(socket.socket(fileno=descriptor)))
        return True

    async def _assign(self, connection: socket.socket) -> None:
        """Assign a connection to a worker, or to the node if its first call is for another program.

        A worker could forward such calls, but that would add latency for other members.
        """
        if len(self._tasks) <= _MAX_NEW_CONNECTIONS:
            await _readable(connection, _FIRST_CALL_TIMEOUT)
        try:
            program = connection.recv(_PROGRAM.stop, socket.MSG_PEEK)[_PROGRAM]
        except BlockingIOError:
            program = b""
        except OSError:  # the connection is already closed
            connection.close()
            return
        slot = self._next_slot()
        if slot is None or slot.channel is None or program not in {b"", _KV}:
            await self._server.adopt(connection)
        else:
            slot.load += 1
            slot.channel.send(AssignConnection(), connection.detach())

    def _next_slot(self) -> _WorkerSlot | None:
        """Return the worker with the fewest connections, None if none can take one."""
        oldest = monotonic() - MAX_HEARTBEAT_AGE
        candidates = [
            slot
            for slot in self._slots
            if slot.is_ready.is_set()
            and slot.last_message_at > oldest
            and slot.channel is not None
            and not slot.channel.is_congested
        ]
        return min(candidates, key=lambda slot: slot.load, default=None)

    def _start_task(self, coroutine: Coroutine[object, object, None]) -> None:
        task = asyncio.create_task(_ignore_closed(coroutine))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)


_KV: Final = kv.KV_V1.program.to_bytes(4)  # as it appears in a call


async def _readable(connection: socket.socket, seconds: float) -> None:
    """Wait up to `seconds` for a connection to become readable or be closed."""
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(connection, readable.set)
    try:
        with suppress(TimeoutError):
            await asyncio.wait_for(readable.wait(), seconds)
    finally:
        loop.remove_reader(connection)


def _seconds_left(slot: _WorkerSlot) -> float:
    """Return the seconds left until a silent worker times out."""
    return (
        slot.last_message_at
        + (HEARTBEAT_TIMEOUT if slot.is_ready.is_set() else START_TIMEOUT)
        - monotonic()
    )


async def _ignore_closed(coroutine: Coroutine[object, object, None]) -> None:
    try:
        await coroutine
    except (OSError, RuntimeError) as error:
        log.info("a connection has already closed: %s", error)
