"""The long polls of an asyncio store, which may have thousands of watches and locks.

Sun RPC cannot cancel a call. If a task stops waiting, the node keeps the poll until its wait is
over, or until the connection closes. So polls have connections of their own, which are closed when
only such abandoned polls are left on them.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from copy import copy
from typing import Any, Final

from msgspec import Struct, field
from msgspec.structs import replace

from kvstore.client.base.flow import Flow, Send, Share

MAX_POLLS: Final = 500
"""Maximum number of polls on one connection. A node reads no further calls from a connection that
has 1024 in progress."""

LINGER: Final = 0.5
"""Seconds for which an abandoned poll or connection is kept, in case it is needed again."""

type Route = tuple[str, int]
"""The address of a node, and the number of a connection to it. Number 0 carries no long polls."""


class PollConnections:
    """The choice of a connection for each poll.

    `send` sends a step over a route, and `disconnect` closes the route's connection.
    """

    def __init__(
        self, send: Callable[[Send, Route], Awaitable[Any]], disconnect: Callable[[Route], None]
    ) -> None:
        self._send = send
        self._disconnect = disconnect
        self._waiting: Counter[Route] = Counter()
        self._abandoned: Counter[Route] = Counter()
        """The polls that nobody waits for, and that the node may still have."""
        self._timers: dict[Route, asyncio.TimerHandle] = {}
        """The timers that close connections with only abandoned polls."""

    async def send(self, step: Send) -> Any:
        """Send a poll over the first connection that has room for it, and return the reply."""
        waiting, abandoned = self._waiting, self._abandoned
        address, number = route = step.address, 1
        while waiting[route] + abandoned[route] >= MAX_POLLS:
            number += 1
            route = address, number
        if number > 1:  # hundreds of tasks are busy, so the event loop is slow to connect
            step = replace(step, connect_timeout=min(4 * step.connect_timeout, step.stall_timeout))
        if route in self._timers:
            self._timers.pop(route).cancel()
        loop = asyncio.get_running_loop()
        waiting[route] += 1
        try:
            return await self._send(step, route)
        except asyncio.CancelledError:
            abandoned[route] += 1
            loop.call_later(step.stall_timeout, abandoned.subtract, [route])
            raise
        finally:
            waiting[route] -= 1
            if abandoned[route] and not waiting[route]:
                self._timers[route] = loop.call_later(LINGER, self._disconnect, route)


class SharedPolls:
    """The running flows of `Share` steps, by their keys. `run` runs a flow.

    Equal watches wait for the same poll. So does a watch that continues after it was cancelled, as
    `asyncio.wait_for` does at each timeout.
    """

    def __init__(self, run: Callable[[Flow[Any]], Coroutine[Any, Any, Any]]) -> None:
        self._run = run
        self._polls: dict[Hashable, SharedPoll] = {}

    async def join(self, step: Share) -> Any:
        """Return the result of the running flow with this key, or start the step's flow."""
        loop = asyncio.get_running_loop()
        poll = self._polls.get(step.key)
        if poll is None or poll.task.done():
            task = loop.create_task(self._run(step.make_flow()), name="kvstore")
            poll = self._polls[step.key] = SharedPoll(task)
            task.add_done_callback(lambda _: self._pass_on(step.key, poll))
        elif poll.timer is not None:
            poll.timer.cancel()
        result = loop.create_future()
        poll.results[result] = None
        try:
            return await result
        finally:
            del poll.results[result]
            if not (poll.results or poll.task.done()):
                poll.timer = loop.call_later(LINGER, self._cancel, step.key, poll)

    def close(self) -> None:
        """Cancel all flows."""
        while self._polls:
            _, poll = self._polls.popitem()
            poll.task.cancel()

    def _cancel(self, key: Hashable, poll: SharedPoll) -> None:
        self._forget(key, poll)
        poll.task.cancel()

    def _forget(self, key: Hashable, poll: SharedPoll) -> None:
        if self._polls.get(key) is poll:
            del self._polls[key]

    def _pass_on(self, key: Hashable, poll: SharedPoll) -> None:
        """Give the result or the error of a finished flow to all who wait for it."""
        self._forget(key, poll)
        task = poll.task
        error = None if task.cancelled() else task.exception()
        for result in poll.results:
            if task.cancelled() or result.cancelled():
                result.cancel()
            elif error is None:
                result.set_result(task.result())
            else:  # each task adds to the traceback, so each needs its own error
                result.set_exception(copy(error).with_traceback(error.__traceback__))


class SharedPoll(Struct, eq=False):
    """A task, the futures that get its result, and the timer that ends it if there are none."""

    task: asyncio.Task[Any]
    results: dict[asyncio.Future[Any], None] = field(default_factory=dict)  # an ordered set
    timer: asyncio.TimerHandle | None = None
