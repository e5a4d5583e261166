"""The calls in progress of an asyncio server, over all its connections and UDP sockets.

A coroutine starts eagerly, so a handler that never waits gets its reply sent at once. Ordinary
tasks would all start in the next iteration of the event loop: outside their connection's turn,
after later calls to plain methods, and even if the client has stopped reading their replies.

For replies that are sent later, a handler can return a future. But the future's callback runs in
the next iteration of the event loop, and the reply is sent in the one after that. If nearly every
call waits for the same event, this costs more than the calls themselves. `DeferredReply` avoids
that.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import inspect
from collections.abc import Callable
from contextvars import copy_context
from enum import Enum
from functools import partial
from types import CoroutineType, GeneratorType
from typing import TYPE_CHECKING, Any, Final, NamedTuple, NoReturn

import msgspec

from rpcgen_py.runtime.protocol.server_call import Call, reraise_exit
from rpcgen_py.runtime.transport.server.aio.turns import TurnScheduler

if TYPE_CHECKING:
    from collections.abc import Awaitable, Iterable

    from rpcgen_py.runtime.protocol.server_core import ServerCore
    from rpcgen_py.runtime.transport.server.limits import Limits


class DeferredReply(msgspec.Struct, eq=False, kw_only=True):
    """A result that comes later. A plain method of an asyncio handler can return it.

    Call `set_result` or `set_exception` in the event loop's thread, at any time; this sends the
    reply. They do nothing if the call already has a result, or if the server has abandoned the
    call.
    """

    done: bool = False
    """True if the call has ended, or was abandoned."""
    early_result: object = None
    """The result or error, if it is known before the handler returns."""
    pending_call: tuple[Call, Callable[[Call, bytes | None], None]] | None = None
    """The call, and the function `send_reply(call, reply)` that ends it.

    The server sets this once the handler has returned.
    """

    def __reduce__(self) -> NoReturn:
        raise TypeError(
            "DeferredReply: cannot be passed to another process; let that process return the "
            "result, and call set_result here"
        )

    def set_result(self, result: object) -> None:
        """Send `result` as the result of the call."""
        if self.done:
            return
        self.done = True
        if self.pending_call is None:
            self.early_result = result
        else:
            call, send_reply = self.pending_call
            send_reply(call, call.reply(result))

    def set_exception(self, error: BaseException) -> None:
        """Reply as if the handler had raised `error`."""
        if self.done:
            return
        self.done = True
        if self.pending_call is None:
            self.early_result = error
        else:
            call, send_reply = self.pending_call
            send_reply(call, call.fail(error))

    def reply_to(self, call: Call) -> bytes | None:
        """Return the reply to a call whose result was set before its handler returned."""
        result = self.early_result
        return call.fail(result) if isinstance(result, BaseException) else call.reply(result)

    def abandon(self) -> None:
        """End the call without a reply, because its connection is closing."""
        self.done = True
        if self.pending_call is not None:
            call, send_reply = self.pending_call
            call.abandon()
            send_reply(call, None)


class _HandlerExit(NamedTuple):
    """The result of a task whose handler has raised SystemExit or KeyboardInterrupt.

    If the exception propagated out of the task, it would stop the event loop of a server's thread.
    """

    error: BaseException


async def _catch_exit[T](handler: Awaitable[T]) -> T | _HandlerExit:
    """Await a handler and return its result, or a `_HandlerExit` if it tries to exit."""
    try:
        return await handler
    except (SystemExit, KeyboardInterrupt) as error:
        reraise_exit(error)
        return _HandlerExit(error)


def _reply_to(call: Call, result: object) -> bytes | None:
    """Return the reply for a result of `_catch_exit`."""
    return call.fail(result.error) if type(result) is _HandlerExit else call.reply(result)


class DeferredMarker(Enum):
    """The type of `DEFERRED`, the result of a call whose handler waits."""

    DEFERRED = "the handler waits for something"


DEFERRED: Final = DeferredMarker.DEFERRED


MAX_CALLBACKS: Final = 1 << 16
"""Maximum number of callbacks in progress on one connection, at either end.

It is also the most calls that a server admits beyond its limit because callbacks are waiting.
"""

_CHECK_INTERVAL: Final = 0.002
"""Seconds between checks for unfinished `DeferredReply`s during shutdown."""


class HandlerRunner(TurnScheduler):
    """The scheduler of one server's handlers. It limits how many can be suspended at once.

    The runner `is_full` while `max_total` calls are waiting. Even then, an idle connection can
    start one, so slow calls do not lock out other clients. While the runner `is_blocked`, that call
    must be small, because the arguments of the waiting calls take `limits.max_call_bytes` or
    more. Between `pause` and `resume`, the runner is blocked, too, and no call can start at all.
    It `is_exhausted` if the limits are exceeded by one such call for each possible connection. That
    happens if callers hang up while their calls wait. Only trusted connections are served then.

    Each callback that awaits its reply makes room for one more call, up to `MAX_CALLBACKS`, because
    that reply may come behind calls. The runner `is_overloaded` once callbacks can make no more
    room: calls have taken all of it, or their arguments take `limits.max_call_bytes`.

    Connections that have received many calls take turns. In its turn, a connection can start calls
    for `time_slice` seconds. Then it holds back the rest, and registers with `wait_for_turn` to
    continue later. A call that is small or arrives alone runs immediately, so clients that pipeline
    calls delay only each other. All work outside the rounds counts towards `arrivals`, so that no
    number of calls can stall the event loop.

    A call counts towards the limits until `release`. While a client is not reading its replies,
    its finished calls are not released.
    """

    def __init__(
        self,
        core: ServerCore,
        limits: Limits,
        max_total: int,
        loop: asyncio.AbstractEventLoop,
        count_long_polls: Callable[[], int] = lambda: 0,
    ) -> None:
        """`count_long_polls` returns the number of calls that do not count towards `max_total`."""
        super().__init__(loop)
        self.arrivals = TurnScheduler(loop, round_time=0.05)
        """The time for calls that start as they arrive, and the queue of small ones that find it
        used up. It is enough for a call from each of a thousand clients."""
        self._count_long_polls = count_long_polls
        self.new_context = copy_context().copy
        """Return the context for a call. The current one may be another call's, because the
        event loop's callbacks inherit it from whoever has scheduled them."""
        self.core = core
        self.limits = limits
        self.max_total = max_total
        self.is_blocked = self.is_exhausted = self.is_overloaded = False
        self.is_stopping = False
        self._max_calls = max_total  # 0 while no call may start
        self._calls: dict[Call, DeferredReply | None] = {}  # until they are released
        self._total_size = self._callback_count = 0
        self._max_size = limits.max_call_bytes
        self.small_call = limits.small_call
        self._tasks: set[asyncio.Future[Any]] = set()
        self._stoppers: set[object] = set()  # the handlers' tasks that have called `stop`

    def run(
        self, call: Call, send_reply: Callable[[Call, bytes | None], None]
    ) -> bytes | DeferredMarker | None:
        """Run the handler of a call. Return the reply with its record mark, or None.

        If the handler suspends, this returns DEFERRED. Once the handler has finished, the runner
        calls `send_reply(call, reply)`, which must `release` the call.
        """
        try:
            result = call.method(*call.args, call)
            if type(result) is CoroutineType:
                result = asyncio.Task(_catch_exit(result), loop=self.loop, eager_start=True)
                if result.done():
                    return _reply_to(call, result.result())
            elif isinstance(result, DeferredReply):
                if result.done:
                    return result.reply_to(call)
            elif isinstance(result, concurrent.futures.Future):
                result = asyncio.wrap_future(result, loop=self.loop)
            elif _is_awaitable(result):
                awaitable = result if asyncio.isfuture(result) else _catch_exit(result)
                result = asyncio.ensure_future(awaitable, loop=self.loop)
            else:
                return call.reply(result)
        except BaseException as error:  # noqa: BLE001 (a handler may raise anything)
            reraise_exit(error)
            return call.fail(error)
        if isinstance(result, DeferredReply):
            self._calls[call] = result
            result.pending_call = call, send_reply
        else:
            self._calls[call] = None
            self._tasks.add(result)
            result.add_done_callback(partial(self._on_handler_done, call, send_reply))
        self._total_size = size = self._total_size + call.size
        if len(self._calls) >= self._max_calls or size >= self._max_size:
            self._update_state()
        return DEFERRED

    def _on_handler_done(
        self,
        call: Call,
        send_reply: Callable[[Call, bytes | None], None],
        future: asyncio.Future[Any],
    ) -> None:
        self._tasks.discard(future)
        if not future.cancelled():
            error = future.exception()
            reply = _reply_to(call, future.result()) if error is None else call.fail(error)
        elif self.is_stopping or call.connection.closed:
            call.abandon()
            reply = None  # the client notices that the connection is closed
        else:
            reply = call.fail(asyncio.CancelledError(f"{call.procedure.name} was cancelled"))
        send_reply(call, reply)

    def release(self, calls: Iterable[Call]) -> None:
        """Stop counting finished calls towards the limits."""
        for call in calls:
            del self._calls[call]
            self._total_size -= call.size
        if self.is_full:
            self._update_state()
        if self._room_queue:
            self.schedule_round()

    @property
    def is_paused(self) -> bool:
        """True between `pause` and `resume`."""
        return not self._max_calls

    def pause(self) -> None:
        """Start no calls until `resume`."""
        self._max_calls = 0
        self._update_state()

    def resume(self) -> None:
        """Start calls again, if they were paused."""
        self._max_calls = self.max_total
        self._update_state()
        self.schedule_round()

    def count_callbacks(self, change: int) -> None:
        """Add to the number of callbacks that await their replies."""
        self._callback_count += change
        self._update_state()
        self.schedule_round()

    def _update_state(self) -> None:
        limits, size = self.limits, self._total_size
        count = len(self._calls) - self._count_long_polls()
        self.is_overloaded = count >= self.max_total + MAX_CALLBACKS or size >= self._max_size
        count -= min(self._callback_count, MAX_CALLBACKS)
        self.is_exhausted = (
            count >= self.max_total + limits.max_connections
            or size >= self._max_size + limits.max_connections * self.small_call
        )
        self.is_blocked = self.is_paused or self.is_exhausted or size >= self._max_size
        self.is_full = self.is_blocked or count >= self._max_calls

    async def wait(self) -> None:
        """Wait until all handlers have finished."""
        while self._tasks or self._deferred_replies():
            if self._tasks:
                await asyncio.wait(self._tasks)
            else:
                await asyncio.sleep(_CHECK_INTERVAL)

    async def wait_for_others(self) -> bool:
        """In a handler's task, wait for the handlers that do not call this. Else return False."""
        await asyncio.sleep(0)  # `run` learns of a task after its first step
        if asyncio.current_task() not in self._tasks:
            return False
        self._stoppers.add(asyncio.current_task())
        while self._tasks - self._stoppers or self._deferred_replies():  # noqa: ASYNC110 (as in `wait`)
            await asyncio.sleep(_CHECK_INTERVAL)
        return True

    def cancel(self) -> None:
        """Cancel all suspended handlers, except those that have called `stop`."""
        for task in self._tasks - self._stoppers:
            task.cancel()
        for reply in self._deferred_replies():
            reply.abandon()

    def _deferred_replies(self) -> list[DeferredReply]:
        """Return the deferred replies whose result is not known yet."""
        return [reply for reply in self._calls.values() if reply is not None and not reply.done]


def _is_awaitable(result: object) -> bool:
    """Return whether a result is awaitable. This is faster than `inspect.isawaitable`."""
    result_type = type(result)
    return hasattr(result_type, "__await__") or (
        result_type is GeneratorType and inspect.isawaitable(result)
    )
