"""The asyncio client over UDP. It waits for the replies to what its `DatagramLink` sends."""

import asyncio
from collections import OrderedDict
from functools import partial
from itertools import islice
from time import monotonic
from typing import Any, Final, cast
from weakref import ref

from _sunrpc_stdlib.forks import notice_fork
from rpcgen_py.runtime.errors import ConnectError
from rpcgen_py.runtime.programs.program import Procedure
from rpcgen_py.runtime.transport.client.aio.sharing import LoopBinding, join_dialing, sleep, wake
from rpcgen_py.runtime.transport.client.datagram_link import RECEIVE_SIZE, DatagramLink, call_again
from rpcgen_py.runtime.transport.client.dialer import Dialer
from rpcgen_py.runtime.transport.client.options import ClientSettings
from rpcgen_py.runtime.transport.connection import (
    AsyncConnection,
    close_unreferenced,
    pack_arguments,
)
from rpcgen_py.runtime.transport.sockets.datagram import DatagramSocket
from rpcgen_py.runtime.transport.sockets.waiting import AsyncWaiter, clamp_delay

_MAX_READS: Final = 64
"""Maximum number of datagrams to read before other sockets get their turn."""


class AsyncDatagramConnection(AsyncConnection):
    """A UDP client for one server. It accepts replies from that server only.

    A call raises `NotSentError` if it does not fit into one datagram, or if its time ends while it
    waits for room in the window.
    """

    def __init__(self, settings: ClientSettings) -> None:
        self._core = settings.core
        self._dialer = Dialer(settings, AsyncWaiter, AsyncDatagramConnection)
        self._reader = _Reader()
        self._server = self._dialer.server
        self._link = DatagramLink(settings, self._server, self._reader.start, self._reader.stop)
        self._reader.link = ref(self._link)
        self._binding = LoopBinding(self._leave_loop)
        # The calls that wait to be sent, each with the future that wakes it
        self._queue: OrderedDict[object, asyncio.Future[None]] = OrderedDict()
        self._set_options(settings.core.limit, settings.timeout, settings.auth)
        super().__init__()

    async def open(self, deadline: float) -> None:
        """Find the server, unless that is done. Raises `NotSentError`."""
        self._binding.enter()
        if self._server.addrinfo is None:
            await self._join_dialing(deadline)

    async def _join_dialing(self, deadline: float) -> None:
        await join_dialing(self._binding, self._dialer, self._connect, deadline)

    async def _connect(self, deadline: float) -> None:
        """Run the dialer. Its task keeps `self` alive, so that `__del__` sees the new socket."""
        deadline = max(deadline, monotonic() + self.timeout)
        await self._dialer.connect(self._link.open, deadline, self.timeout)

    async def _follow_server(self, procedure: Procedure[..., Any], deadline: float) -> None:
        self._core.check_open()
        follow = partial(self._link.follow_server, procedure, monotonic() + self.timeout)
        await self._binding.join(follow, deadline)

    async def call[R](
        self,
        procedure: Procedure[..., R],
        args: bytes,
        timeout: float | None = None,  # noqa: ASYNC109 (see `AsyncConnection.call`)
    ) -> R:
        self._binding.enter()
        deadline = monotonic() + (self.timeout if timeout is None else timeout)
        if self._binding.task is not None and self._dialer.settings.wait_for_ready:
            await self._join_dialing(deadline)  # a call that is sent now would be lost
        try:
            return await self._call_once(procedure, args, deadline)
        except ConnectError as error:
            call = partial(self._call_once, procedure, args, deadline)
            follow = partial(self._follow_server, procedure, deadline)
            reconnect = partial(self._join_dialing, deadline)
            return cast("R", await call_again(self._dialer, error, call, reconnect, follow))

    async def _call_once[R](self, procedure: Procedure[..., R], args: bytes, deadline: float) -> R:
        core, link, loop = self._core, self._link, asyncio.get_running_loop()
        if core.pending or self._queue or core.may_have_moved or monotonic() >= deadline:
            await self._wait_for_turn(procedure, deadline)
        pending = link.start_call(procedure, args)
        try:
            while not pending.done:
                if (now := monotonic()) >= deadline:
                    raise link.time_out(pending)
                seconds = min(link.retransmit_if_due(pending, now), deadline) - now
                woken = loop.create_future()
                pending.notify = partial(wake, woken)
                await sleep(woken, seconds)
            return pending.get_result()
        except asyncio.CancelledError:
            # If the reply was overdue at the last check, the server may have moved.
            core.may_have_moved |= now - pending.retransmission.sent_at > link.retransmit_after
            raise
        finally:
            core.forget(pending)
            self._wake_first()

    async def _wait_for_turn(self, procedure: Procedure[..., Any], deadline: float) -> None:
        """Wait until a call can be sent, behind those that came earlier. Raises `NotSentError`.

        Only the first call in the queue looks for the server, and watches the window.
        """
        queue, ticket = self._queue, object()
        try:
            while True:
                queue[ticket] = woken = asyncio.get_running_loop().create_future()
                is_first = next(iter(queue)) is ticket
                if is_first and self._core.may_have_moved and monotonic() < deadline:
                    await self._follow_server(procedure, deadline)
                self._core.check_can_send(now := monotonic(), deadline)
                wake_time = min(self._link.opening_time(now), deadline) if is_first else deadline
                if wake_time <= now:
                    return
                await sleep(woken, clamp_delay(wake_time - now))
        finally:
            queue.pop(ticket, None)
            self._wake_first()

    def _wake_first(self) -> None:
        if self._queue:
            # Each is first by the time it runs, so all that fit start in one turn of the loop.
            for future in islice(self._queue.values(), max(self._link.room(), 1)):
                wake(future)

    async def send[**P, R](
        self, procedure: Procedure[P, R], *args: P.args, **kwargs: P.kwargs
    ) -> None:
        self._binding.enter()
        packed = pack_arguments(procedure, self.limit, args, kwargs)
        if self._core.may_have_moved:
            await self._follow_server(procedure, monotonic() + self.timeout)
        _, message = self._core.encode(procedure, packed)
        self._link.transmit(message)

    async def close(self) -> None:
        self._binding.enter()
        self._core.closed = True
        tasks = [task for task in (self._reader.task, self._binding.task) if task is not None]
        self._link.disconnect()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def __del__(self) -> None:
        notice_fork()
        if not (self._link.socket is None or self._core.closed):
            close_unreferenced(self, self._server.current, self._close_soon)

    def _close_soon(self) -> None:
        """Close the socket in the loop's thread."""
        if self._reader.loop is None or self._reader.loop.is_closed():
            self._leave_loop()
        else:
            self._reader.loop.call_soon_threadsafe(self._link.disconnect)

    def _leave_loop(self) -> None:
        self._reader.loop = self._reader.task = None
        self._core.pending.clear()  # without waking the tasks of that loop
        self._queue.clear()
        self._link.disconnect()

    def after_fork(self) -> None:
        """Leave the event loop and the socket to the parent process."""
        self._binding.leave()
        self._core.after_fork()


class _Reader:
    """The reader of a link's current socket. It passes on datagrams and errors.

    `loop` is None if it must not be touched: `remove_reader` would affect a parent's loop, too.
    """

    link: ref[DatagramLink]  # the event loop must not keep the user's options alive
    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[None] | None = None  # on Windows

    def start(self, sock: DatagramSocket) -> None:
        """Begin to read a socket in the running event loop."""
        loop = self.loop = asyncio.get_running_loop()
        sock.socket.setblocking(False)
        try:
            loop.add_reader(sock.socket, self._read, loop, sock)
        except NotImplementedError:  # as in the default event loop of Windows
            self.task = loop.create_task(self._read_all(loop, sock))
            self.task.add_done_callback(lambda _: sock.close())

    def stop(self, sock: DatagramSocket) -> None:
        """Stop reading a socket, and close it."""
        if self.task is not None:
            self.task.cancel()  # its callback closes the socket
            self.task = None
            return
        if self.loop is not None:
            self.loop.remove_reader(sock.socket)
        sock.close()

    def _read(self, loop: asyncio.AbstractEventLoop, sock: DatagramSocket) -> None:
        """Handle the datagrams that have already arrived."""
        if (link := self.link()) is None:
            return
        for _ in range(_MAX_READS):
            try:
                data = sock.recv(RECEIVE_SIZE)
            except BlockingIOError:
                return
            except OSError as error:
                link.handle(error)
                if sock is link.socket:  # uvloop stops watching a socket that has an error
                    loop.remove_reader(sock.socket)
                    loop.add_reader(sock.socket, self._read, loop, sock)
                return
            link.handle(data)

    async def _read_all(self, loop: asyncio.AbstractEventLoop, sock: DatagramSocket) -> None:
        """Receive datagrams forever, for event loops that lack `add_reader`."""
        while True:
            received: bytes | OSError
            try:
                data, source = await loop.sock_recvfrom(sock.socket, RECEIVE_SIZE)
                received = sock.filter_by_source(data, source)
                if source is None:  # Windows' loop reports a closed port like this
                    received = ConnectionResetError()
            except OSError as error:
                received = error
            if (link := self.link()) is not None:
                link.handle(received)
            del link  # so that it can be garbage-collected
