"""Both ends of calls from a server to its client, for threads.

The client's thread that reads the connection puts the calls into a queue, and another thread runs
them in order. That way, the reader can keep waiting for its own reply, which may depend on these
calls.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections import deque
from contextvars import copy_context
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, ParamSpec, TypeVar

from _sunrpc_stdlib.threads import daemon_thread
from rpcgen_py.runtime.protocol.server_call import late_reply, run_call
from rpcgen_py.runtime.protocol.server_core import Call, ServerConnection, ServerCore
from rpcgen_py.runtime.transport.connection import (
    DEFAULT_TIMEOUT,
    CallFuture,
    Connection,
    pack_arguments,
)
from rpcgen_py.runtime.transport.server.backchannel import SMALL_CALLS
from rpcgen_py.runtime.transport.sockets.system import (
    READABLE,
    await_events,
    connected_peer,
    send_all,
)
from rpcgen_py.runtime.wire.record_marking import RecordError

if TYPE_CHECKING:
    from collections.abc import Callable
    from concurrent.futures import Future

    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.protocol.client_core import PendingCall
    from rpcgen_py.runtime.transport.client.blocking.sharing import ConnectionLock
    from rpcgen_py.runtime.transport.server.backchannel import CallsToClient
    from rpcgen_py.runtime.wire.address import Transport

P = ParamSpec("P")
R = TypeVar("R")

_CALL_OVERHEAD: Final = 1024
"""Overhead in bytes charged for each queued call, since the message itself can be tiny."""


_CHECK_INTERVAL: Final = 1.0
"""Seconds between checks for a closed connection."""


class Backchannel(Connection):
    """The backchannel of a threaded server.

    `read(done, deadline)` waits until `done` is set, or until `deadline`. When called from the
    thread that serves the connection, it reads the replies itself.
    """

    def __init__(
        self, calls: CallsToClient, read: Callable[[threading.Event, float], None]
    ) -> None:
        self.limit, self.timeout = calls.core.limit, DEFAULT_TIMEOUT
        self._calls = calls
        self._read = read
        super().__init__()

    def after_fork(self) -> None:
        self._calls.after_fork()

    def call(self, procedure: Procedure[..., R], args: bytes, timeout: float | None = None) -> R:
        return self.wait(self._calls.start(procedure, args), timeout)

    def submit(
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> CallFuture[R]:
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        return CallFuture(self, self._calls.start(procedure, packed))

    def send(self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs) -> None:
        self._calls.send_one_way(procedure, pack_arguments(procedure, self.limit, args, kwargs))

    def wait(self, pending: PendingCall[R], timeout: float | None) -> R:
        done = threading.Event()
        pending.notify = lambda _: done.set()
        if not pending.done:  # it may have completed before `notify` was set
            self._read(done, monotonic() + (self.timeout if timeout is None else timeout))
        if not pending.done:
            raise self._calls.time_out(pending)
        return pending.get_result()

    def close(self) -> None:
        """Do nothing: the client owns the connection."""


class Callbacks:
    """Calls from the server over one connection.

    The queue holds about `max_size` bytes of calls, and always at least 1,024 small ones. Only
    `programs` can be called. Threads hold `send_lock` while they send.
    """

    def __init__(
        self,
        programs: ServerCore | None,
        sock: socket.socket,
        transport: Transport,
        send_lock: ConnectionLock,
        max_size: int,
    ) -> None:
        self._core = programs or ServerCore()
        self._socket = sock
        self._send_lock = send_lock
        self._max_size = max_size + SMALL_CALLS * _CALL_OVERHEAD
        self._connection = ServerConnection(connected_peer(sock, transport))
        self._lock = threading.Lock()  # guards the attributes below
        self._queue: deque[bytes] = deque()
        self._size = 0
        self._has_worker = False

    def put(self, record: bytes) -> None:
        """Queue a call for its handler. Raises `RecordError` if too many are waiting."""
        with self._lock:
            self._size += len(record) + _CALL_OVERHEAD
            if self._size > self._max_size:
                raise RecordError("more calls than this client can handle")
            self._queue.append(record)
            if not self._has_worker:
                self._has_worker = True
                daemon_thread(self._run_queued, "rpc-callbacks").start()

    def watch(self, read: Callable[[], bool], on_end: Callable[[], None], interval: float) -> None:
        """Call `read` for new data, and every `interval` seconds, until it returns False.

        Then call `on_end`.
        """
        descriptor = self._socket.fileno()

        def wait_and_read() -> None:
            # Once the socket is closed, another one may get the same descriptor.
            while not self._connection.closed:
                await_events(descriptor, READABLE, min(interval, _CHECK_INTERVAL))
                if not read():
                    break
            on_end()

        daemon_thread(wait_and_read, "rpc-callback-reader").start()

    def close(self) -> None:
        """Notify the handlers that the server has disconnected, and wake the thread of `watch`."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        self._connection.cancel()

    def _run_queued(self) -> None:
        while True:
            with self._lock:
                if not self._queue or self._connection.closed:
                    self._has_worker = False
                    return
                record = self._queue.popleft()
                self._size -= len(record) + _CALL_OVERHEAD
            copy_context().run(self._serve, record)

    def _serve(self, record: bytes) -> None:
        call = self._core.accept(record, 0, len(record), self._connection)
        self._send(run_call(call, self._defer) if isinstance(call, Call) else call)

    def _defer(self, call: Call, future: Future[Any]) -> None:
        future.add_done_callback(lambda future: self._send(late_reply(call, future)))

    def _send(self, reply: bytes | None) -> None:
        if reply is None:
            return
        try:  # wait for the lock without a deadline
            self._send_lock.run(inf, send_all, self._socket, reply, DEFAULT_TIMEOUT)
        except OSError:  # such as a timeout after a partial send
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RDWR)
