"""The worker process. Only the node starts it.

The node configures the worker, then passes it connections. On SIGTERM, the worker finishes the
calls in flight and exits. If the node dies, so does the worker.
"""

from __future__ import annotations

import asyncio
import ctypes
import logging
import os
import signal
import socket
import sys
import time
from collections import Counter
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.json import Decoder

from kvstore.config import MAX_WATCHES
from kvstore.server.event_loop import raise_connection_limit, run_in_loop
from kvstore.server.logs import configure
from kvstore.server.rpc_server import create_server
from kvstore.server.workers.channel import (
    AssignConnection,
    Configure,
    Heartbeat,
    ToWorker,
    WorkerChannel,
)
from kvstore.server.workers.hot_gets import HotGets, open_segment_reader
from kvstore.server.workers.relay import Relays
from kvstore.service.policy import Policy, parse_policy

if TYPE_CHECKING:
    from collections.abc import Sequence

    from rpcgen_py import AsyncServer

log = logging.getLogger(__name__)

HEARTBEAT: Final = 1.0
"""Seconds between heartbeats."""
GRACE: Final = 4.0
"""Grace period in seconds for calls in flight when the worker stops."""

_PR_SET_PDEATHSIG: Final = 1


class Worker:
    """A worker process, controlled by its node."""

    def __init__(self, channel_socket: socket.socket, max_connections: int) -> None:
        """Talk to the node over `channel_socket`. Accept up to `max_connections` connections."""
        self._max_connections = max_connections
        decoder: Decoder[ToWorker] = Decoder(ToWorker)
        self._channel = WorkerChannel(channel_socket, decoder, self._receive, self._on_disconnect)
        self._stop = asyncio.Event()
        self._node_is_gone = False
        self._server: AsyncServer | None = None
        self._reached_limits: Counter[str] = Counter()
        self._adoptions: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        """Serve until the node is gone, or sends SIGTERM."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self._stop.set)
        heartbeats = asyncio.create_task(self._send_heartbeats())
        try:
            await self._stop.wait()
        finally:
            heartbeats.cancel()
            if self._server is not None:
                await self._server.stop(0.0 if self._node_is_gone else GRACE)
                await self._relays.close()
                self._hot_gets.close()
            await asyncio.gather(*self._adoptions, heartbeats, return_exceptions=True)
            self._channel.close()

    def _on_disconnect(self) -> None:
        self._node_is_gone = True
        self._stop.set()

    def _receive(self, message: ToWorker, descriptors: Sequence[int]) -> None:
        """Handle a message from the node. The first one is `Configure`."""
        match message:
            case Configure():
                try:
                    self._configure(message)
                except ValueError as error:  # the certificates may be in mid-rotation
                    log.error("cannot serve: %s", error)  # noqa: TRY400 (no traceback needed)
                    self._stop.set()
            case AssignConnection():
                for descriptor in descriptors:
                    task = asyncio.create_task(self._adopt(socket.socket(fileno=descriptor)))
                    self._adoptions.add(task)
                    task.add_done_callback(self._adoptions.discard)

    def _configure(self, message: Configure) -> None:
        """Start serving, or apply a new configuration.

        Raises `ValueError` if a certificate cannot be used.
        """
        open_reader = partial(open_segment_reader, message.segment)
        policy = _parse_policy(message.policy)
        if self._server is None:
            clock = partial(time.clock_gettime_ns, time.CLOCK_BOOTTIME)
            ids = message.cluster_id, message.node_id
            self._hot_gets = HotGets(*ids, open_reader, clock, policy)
            self._relays = Relays(self._hot_gets, self._channel.send)
            self._server = create_server(
                lambda: MAX_WATCHES,  # a worker cannot tell which calls are watches
                on_limit=lambda limit: self._reached_limits.update([limit.name]),
                dispatcher=self._relays,
                tls=message.tls,
                max_record=message.max_record,
                max_connections=min(message.max_connections, self._max_connections),
            )
        else:
            self._hot_gets.set_policy(policy)
            self._hot_gets.replace_reader(open_reader)
        self._send_heartbeat(self._server)

    async def _adopt(self, connection: socket.socket) -> None:
        if self._server is None or self._stop.is_set():
            connection.close()
            return
        try:
            await self._server.adopt(connection)
        except OSError as error:
            log.info("a connection has already closed: %s", error)

    async def _send_heartbeats(self) -> None:
        while True:
            await asyncio.sleep(HEARTBEAT)
            if self._server is not None:
                self._send_heartbeat(self._server)

    def _send_heartbeat(self, server: AsyncServer) -> None:
        hits, forwarded = self._hot_gets.hits, self._relays.forwarded
        self._channel.send(Heartbeat(server.connections, hits, forwarded, self._reached_limits))
        self._reached_limits.clear()


def _parse_policy(text: str | None) -> Policy | None:
    """Return the policy that the node sent, None if it cannot be read here."""
    if text is None:
        return Policy()
    try:
        return parse_policy(text)
    except (ValueError, RecursionError) as error:
        log.error("forwarding all calls, because this worker cannot read the policy: %s", error)  # noqa: TRY400
        return None


def main() -> int:
    """Run a worker until its node exits or stops it.

    The arguments are the node's pid, its node id, its `--log-level` and `--log-format`, and the
    file descriptor of the channel.
    """
    node_pid, node_id, log_level, log_format, channel = sys.argv[1:]
    _exit_with_node(int(node_pid))
    # A signal from the terminal reaches the workers, too, but the node has to stop first.
    for signal_number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(signal_number, signal.SIG_IGN)
    log_handler = configure(log_level, log_format, int(node_id))
    try:
        # Each connection may need a second descriptor, for its relay.
        run_in_loop(_run_worker(int(channel), raise_connection_limit(2)))
    finally:
        log_handler.close()
    return 0


async def _run_worker(channel: int, max_connections: int) -> None:
    await Worker(socket.socket(fileno=channel), max_connections).run()


def _exit_with_node(node_pid: int) -> None:
    """Have the kernel kill this process when its node exits, even if this one is suspended."""
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
    if os.getppid() != node_pid:  # the node has already exited
        sys.exit(1)


if __name__ == "__main__":
    sys.exit(main())
