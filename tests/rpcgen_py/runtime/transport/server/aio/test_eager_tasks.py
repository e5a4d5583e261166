"""Eagerly started coroutines, which behave as if in a task whether or not they suspend."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextvars import ContextVar
from typing import Any

import pytest

from rpcgen_py.runtime.transport.server.aio.eager_tasks import run_eagerly
from tests.rpcgen_py.runtime.transport.harness import LOOPS, run

pytestmark = pytest.mark.parametrize("loop", LOOPS)
number: ContextVar[int] = ContextVar("number")


async def outside_of_tasks(action: Callable[[], Any]) -> Any:
    """Run `action` in the event loop but outside any task, like a protocol callback."""
    loop = asyncio.get_running_loop()
    future = loop.create_future()

    def run_action() -> None:
        assert asyncio.current_task() is None
        try:
            future.set_result(action())
        except BaseException as error:  # noqa: BLE001 (the caller must receive cancellations, too)
            future.set_exception(error)

    loop.call_soon(run_action)
    return await future


async def start(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Start a coroutine; return its result, or a task if it has to wait."""
    loop = asyncio.get_running_loop()
    return await outside_of_tasks(lambda: run_eagerly(coroutine, loop))


async def finish(coroutine: Coroutine[Any, Any, Any]) -> Any:
    """Run a coroutine to completion; return the result, and whether it became a task."""
    result = await start(coroutine)
    if isinstance(result, asyncio.Task):
        return await result, True
    return result, False


async def yield_once() -> None:
    await asyncio.sleep(0)


async def in_task_group() -> None:
    async with asyncio.TaskGroup() as group:
        group.create_task(yield_once())
        group.create_task(asyncio.sleep(0.001))


async def with_timeout() -> None:
    async with asyncio.timeout(10):
        await asyncio.sleep(0.001)


async def through_a_future() -> None:
    future = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().call_later(0.001, future.set_result, None)
    await future


async def in_a_thread() -> None:
    await asyncio.to_thread(int)  # `int()` does nothing


WAITS: list[Callable[[], Awaitable[None]]] = [
    yield_once, in_task_group, with_timeout, through_a_future, in_a_thread,
]  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("wait", WAITS)
def test_waiting_coroutine_becomes_a_task(loop: str, wait: Callable[[], Awaitable[None]]) -> None:
    async def handler() -> str:
        await wait()
        await wait()
        return "done"

    assert run(loop, finish(handler())) == ("done", True)


def test_yielding_lets_scheduled_callbacks_run(loop: str) -> None:
    async def handler() -> bool:
        ran: list[bool] = []
        asyncio.get_running_loop().call_soon(ran.append, True)
        await asyncio.sleep(0)
        return bool(ran)

    assert run(loop, finish(handler())) == (True, True)


def test_handlers_can_await_the_same_future(loop: str) -> None:
    async def main() -> list[int]:
        running_loop = asyncio.get_running_loop()
        future = running_loop.create_future()

        async def handler() -> Any:
            return await future

        tasks = await outside_of_tasks(
            lambda: [run_eagerly(handler(), running_loop) for _ in range(2)]
        )
        running_loop.call_later(0.001, future.set_result, 7)
        return await asyncio.gather(*tasks)

    assert run(loop, main()) == [7, 7]


def test_task_group_in_first_step_cancels_parent(loop: str) -> None:
    async def fail() -> None:
        raise LookupError("child")

    async def handler() -> str:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fail())
                await asyncio.sleep(10)
        except* LookupError:
            pass
        return "handled"

    assert run(loop, finish(handler())) == ("handled", True)


def test_context_variables_are_kept_and_isolated(loop: str) -> None:
    async def handler(value: int, wait: bool) -> int:
        assert number.get() == 7  # the value outside the coroutine
        number.set(value)
        if wait:
            await asyncio.sleep(0.001)
        return number.get()

    async def main() -> list[Any]:
        number.set(7)
        return [await finish(handler(value, wait)) for value, wait in ((1, False), (2, True))]

    assert run(loop, main()) == [(1, False), (2, True)]


async def test_first_step_has_a_current_task(loop: str) -> None:
    async def handler(wait: bool) -> None:
        task = asyncio.current_task()
        assert isinstance(task, asyncio.Task)
        assert not task.done()
        if wait:
            await asyncio.sleep(0)
            assert asyncio.current_task() is task

    await finish(handler(False))
    await finish(handler(True))
    await asyncio.sleep(0)


async def ignore_cancellation(events: list[str]) -> str:
    try:
        await asyncio.sleep(10)
    except asyncio.CancelledError:
        events.append("cancelled")
        await asyncio.sleep(0.001)
        return "cleaned up"
    return "not cancelled"


@pytest.mark.parametrize("iterations", [0, 1, 3])
def test_early_cancellation_reaches_the_wait(loop: str, iterations: int) -> None:
    async def main() -> Any:
        events: list[str] = []
        event_loop = asyncio.get_running_loop()

        def start_and_cancel() -> asyncio.Task[str]:
            task = run_eagerly(ignore_cancellation(events), event_loop)
            assert isinstance(task, asyncio.Task)
            if not iterations:
                task.cancel()
            return task

        task = await outside_of_tasks(start_and_cancel)
        if iterations:
            for _ in range(iterations):
                await asyncio.sleep(0)
            task.cancel()
        return await task, events

    assert run(loop, main()) == ("cleaned up", ["cancelled"])


def test_early_cancellation_reaches_awaited_task(loop: str) -> None:
    async def main() -> bool:
        event_loop = asyncio.get_running_loop()
        child = event_loop.create_task(asyncio.sleep(10))

        async def handler() -> None:
            await child

        def start_and_cancel() -> asyncio.Task[None]:
            task = run_eagerly(handler(), event_loop)
            assert isinstance(task, asyncio.Task)
            task.cancel()
            return task

        task = await outside_of_tasks(start_and_cancel)
        with pytest.raises(asyncio.CancelledError):
            await task
        return child.cancelled()

    assert run(loop, main())


def test_cancelling_stale_task_does_not_affect_next_handler(loop: str) -> None:
    kept_tasks: list[asyncio.Task[Any] | None] = []

    async def keep() -> None:
        kept_tasks.append(asyncio.current_task())

    async def handler() -> str:
        await asyncio.sleep(0.001)
        return "done"

    async def main() -> Any:
        event_loop = asyncio.get_running_loop()

        def keep_start_and_cancel() -> asyncio.Task[str]:
            run_eagerly(keep(), event_loop)
            task = run_eagerly(handler(), event_loop)
            assert isinstance(task, asyncio.Task)
            assert kept_tasks[0] is not None
            kept_tasks[0].cancel()
            return task

        result = await (await outside_of_tasks(keep_start_and_cancel))
        await asyncio.sleep(0)  # so that the task can end
        return result

    assert run(loop, main()) == "done"


async def test_handler_can_cancel_itself(loop: str) -> None:
    async def handler() -> str:
        task = asyncio.current_task()
        assert task is not None
        task.cancel()
        await asyncio.sleep(10)
        return "not cancelled"

    task = await start(handler())
    with pytest.raises(asyncio.CancelledError):
        await task
