"""Calls that end early: the store is closed, a task is cancelled, or a signal handler raises.

Signal handlers raise on Ctrl-C, and when a job queue enforces a time limit.
"""

import asyncio
import gc
import signal
import threading
import time
from collections.abc import Callable, Coroutine, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from itertools import count
from typing import Any
from unittest.mock import Mock

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.flow import Sleep
from kvstore.client.base.settings import Settings
from kvstore.client.calls import leases
from kvstore.client.calls.call_runner import RequestSequence
from kvstore.client.calls.leases import ABANDON_WAIT
from kvstore.client.drivers import sync_driver
from kvstore.client.drivers.async_driver import AsyncFlowDriver
from rpcgen_py import Connection
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.client.fake_driver import put
from tests.kvstore.client.interruptions import CODE, IS_SOAK, ignore_dropped_interrupt, interrupt
from tests.kvstore.cluster import Kvd, eventually, within
from tests.kvstore.interrupting_relay import InterruptingRelay
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT, in_thread
from tests.support.environment.ports import unconnectable_address
from tests.support.processes.breakpoints import run_with_breakpoints
from tests.support.processes.interrupts import repeat_until_interrupted

Connect = Callable[..., Any]

SOON = 5.0
"""Time limit in seconds for a step that takes milliseconds on an idle machine.

It is shorter than a watch's long poll, and than every call timeout in these tests.
"""

WAITING_CALLS: dict[str, Callable[[Any], object]] = {
    "watch": lambda store: next(store.watch("silent")),
    "poll": lambda store: store.watch("silent").poll(60.0),
    "follow": lambda store: list(store.follow("silent")),
    "lock": lambda store: store.lock("taken").__enter__(),
    "campaign": lambda store: store.election("taken").campaign("me").__enter__(),
    "observe": lambda store: next(store.election("empty").observe()),
}


@pytest.fixture
def default_abandon_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    """Undo `wait_for_revocations`, for a test in which a revocation cannot succeed."""
    monkeypatch.setattr(leases, "ABANDON_WAIT", ABANDON_WAIT)


@pytest.mark.parametrize("wait", WAITING_CALLS.values(), ids=WAITING_CALLS)
def test_close_ends_waiting_calls(
    kvd: Kvd, connect: Connect, wait: Callable[[Any], object]
) -> None:
    def queue_length() -> int:
        count: int = observer.count(prefix="__lock/taken~")
        return count

    with (
        kvstore.connect(kvd.server) as observer,
        observer.lock("taken"),
        connect(kvd.server, timeout=60.0) as store,
        ThreadPoolExecutor() as pool,
    ):
        store.get("k")
        pending = pool.submit(wait, store)
        time.sleep(0.3)  # usually enough for the call to start waiting for an event
        start_time = time.monotonic()
        store.close()
        error = pending.exception(60.0)
        assert time.monotonic() - start_time < SOON
        assert isinstance(error, errors.StoreClosedError)
        assert "the store was closed" in str(error)
        assert within(SOON, lambda: queue_length() == 1)
        assert store.get("absent") is None  # later calls reconnect


@pytest.mark.parametrize("changes", [False, True])
def test_close_ends_pending_call(kvd: Kvd, connect: Connect, changes: bool) -> None:
    def hold_call() -> None:
        is_sent.set()
        is_over.wait(STEP_TIMEOUT)

    is_sent, is_over = threading.Event(), threading.Event()
    with (
        InterruptingRelay(int(kvd.server.rpartition(":")[2]), kv.KV_V1.program) as relay,
        connect(f"127.0.0.1:{relay.port}", timeout=60.0) as store,
    ):
        store.put("first", "v")
        relay.interrupt_call((kv.KV_V1.KV_PUT if changes else kv.KV_V1.KV_GET).number, hold_call)
        pending = in_thread(lambda: store.put("k", "v") if changes else store.get("k"))
        assert is_sent.wait(STEP_TIMEOUT)
        start_time = time.monotonic()
        store.close()
        error = pending.exception(60.0)
        is_over.set()
        assert time.monotonic() - start_time < SOON
    assert isinstance(error, errors.StoreClosedError)
    assert error.may_have_executed == changes
    assert isinstance(error, ConnectionError) != changes


def test_close_ends_connection_attempt(connect: Connect) -> None:
    with (
        unconnectable_address() as address,
        connect(address, timeout=60.0) as store,
        ThreadPoolExecutor() as pool,
    ):
        pending = pool.submit(store.get, "k")
        time.sleep(0.1)  # give the call time to start connecting
        start_time = time.monotonic()
        store.close()
        assert isinstance(pending.exception(60.0), errors.StoreClosedError)
        assert time.monotonic() - start_time < SOON


def test_connection_that_opens_after_close_is_closed(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    connection = Mock(spec=Connection)

    def connect_after_close(*_: object, **__: object) -> Mock:
        store.close()
        assert has_failed.wait(STEP_TIMEOUT)
        return connection

    has_failed, store = threading.Event(), kvstore.connect(cluster.servers)
    monkeypatch.setattr(sync_driver, "connect", connect_after_close)
    with pytest.raises(errors.StoreClosedError):
        store.get("k")
    has_failed.set()
    assert within(STEP_TIMEOUT, lambda: connection.close.called)


def test_cancelled_flow_does_not_begin_to_sleep() -> None:
    """`cancel` could not set the event of this step, so nothing would end the wait."""
    canceller, event = sync_driver.Canceller(), Mock()
    canceller.cancel()
    canceller.sleep(Sleep(60.0, event))
    event.wait.assert_not_called()


async def test_close_between_flows_ends_the_operation(cluster: Cluster) -> None:
    driver = AsyncFlowDriver([f"tcp://{cluster.nodes[0].address}"], Settings())
    close_count = driver.close_count
    await driver.close()
    with pytest.raises(errors.StoreClosedError) as excinfo:
        await driver.drive(driver.runner.run(put(), STEP_TIMEOUT), close_count=close_count)
    assert not excinfo.value.may_have_executed
    assert not cluster.nodes[0].received


async def test_closing_watch_and_store_does_not_cancel_the_task(cluster: Cluster) -> None:
    async with kvstore.connect_async(cluster.servers, timeout=60.0) as store:
        watch = await store.watch("silent")
        waiting = asyncio.create_task(watch.poll(60.0))
        await eventually(lambda: len(cluster.headers("KV_WATCH")) >= 2)
        watch.close()
    await asyncio.wait([waiting])
    assert not waiting.cancelled()
    assert waiting.result() == ()


@pytest.mark.usefixtures("default_abandon_wait")
def test_close_ends_wait_for_lock_during_outage(kvd: Kvd, connect: Connect) -> None:
    with (
        kvstore.connect(kvd.server) as holder,
        holder.lock("outage", ttl=600.0),
        connect(kvd.server, timeout=60.0) as store,
    ):
        pending = in_thread(lambda: store.lock("outage", ttl=600.0).acquire())
        assert within(60.0, lambda: holder.count(prefix="__lock/outage~") == 2)
        with kvd.paused():
            store.close()
            assert isinstance(pending.exception(SOON), errors.StoreClosedError)
        assert within(60.0, lambda: holder.count(prefix="__lock/outage~") == 1)


def test_close_in_signal_handler_ends_wait_of_own_thread(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store:
        watch = store.watch("silent")
        previous = signal.signal(signal.SIGUSR1, lambda *_: store.close())
        timer = threading.Timer(0.3, signal.pthread_kill, (threading.get_ident(), signal.SIGUSR1))
        start_time = time.monotonic()
        timer.start()
        try:
            with pytest.raises(errors.StoreClosedError):
                next(watch)
        finally:
            timer.join()
            signal.signal(signal.SIGUSR1, previous)
        assert time.monotonic() - start_time < SOON


def test_closing_watch_ends_its_iteration(kvd: Kvd, connect: Connect) -> None:
    with connect(kvd.server) as store, ThreadPoolExecutor() as pool:
        for events in (store.watch("silent"), store.follow("silent"), store.follow("silent")):
            events.poll(0.1)
            pending = pool.submit(lambda events=events: list(events))
            time.sleep(0.1)  # give the iterator time to start waiting for events
            start_time = time.monotonic()
            events.close()
            assert pending.result(60.0) == []
            assert time.monotonic() - start_time < SOON
            assert store.get("absent") is None  # the store still works


ROUNDS = 8
"""Tasks are cancelled after 0 to 7 event loop iterations, to hit each step of the release."""

Leave = Callable[[], None]
"""A function that is called at the end of a block that holds a lock or lease."""

Hold = Callable[[Leave], Coroutine[Any, Any, None]]
"""A function that holds a lock or lease, calls `Leave`, and releases the lock or lease."""


async def run_rounds(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def cancel_directly(hold: Hold, rounds: int) -> None:
    leaving = asyncio.Event()
    task = asyncio.create_task(hold(leaving.set))
    await leaving.wait()
    await run_rounds(rounds)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


async def cancel_by_timeout(hold: Hold, rounds: int) -> None:
    now = asyncio.get_running_loop().time
    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            await hold(lambda: limit.reschedule(now() + rounds / 10_000))


async def cancel_by_task_group(hold: Hold, rounds: int) -> None:
    leaving = asyncio.Event()
    with suppress(ExceptionGroup):
        async with asyncio.TaskGroup() as group:
            group.create_task(hold(leaving.set))
            await leaving.wait()
            await run_rounds(rounds)
            raise OSError


@pytest.mark.parametrize("cancel", [cancel_directly, cancel_by_timeout, cancel_by_task_group])
def test_cancelled_task_completes_its_release(
    kvd: Kvd, cancel: Callable[[Hold, int], Coroutine[Any, Any, None]]
) -> None:
    name = cancel.__name__

    async def main() -> None:
        async with kvstore.connect_async(kvd.server, timeout=20.0) as store:

            async def lock(leave: Leave) -> None:
                async with store.lock(f"{name}/{rounds}", ttl=600.0):
                    leave()

            async def lead(leave: Leave) -> None:
                election = store.election(f"{name}/lead/{rounds}")
                async with election.campaign("me", ttl=600.0):
                    leave()

            async def lease(leave: Leave) -> None:
                async with store.lease(600.0):
                    leave()

            for rounds in range(ROUNDS):
                for hold in (lock, lead, lease):
                    await cancel(hold, rounds)
            assert [lease async for lease in store.leases()] == []

    asyncio.run(main())


async def test_release_ends_despite_repeated_cancellations(kvd: Kvd) -> None:
    async def hold() -> None:
        async with store.lease(600.0) as lease:
            entered.set_result(lease.id)
            await asyncio.Event().wait()

    entered: asyncio.Future[int] = asyncio.get_running_loop().create_future()
    async with kvstore.connect_async(kvd.server, timeout=60.0) as store:
        task = asyncio.create_task(hold())
        lease_id = await entered
        while task.cancel():  # noqa: ASYNC110 (in each iteration of the event loop, as anyio does)
            await asyncio.sleep(0)
        assert lease_id not in [info.lease async for info in store.leases()]


@pytest.mark.parametrize("rounds", range(ROUNDS))
def test_lock_is_released_when_program_ends(kvd: Kvd, rounds: int) -> None:
    async def main() -> None:
        leaving = asyncio.Event()

        async def hold() -> None:
            connection = kvstore.connect_async(kvd.server, timeout=20.0)
            async with connection as store, store.lock("at-the-end", ttl=600.0):
                leaving.set()

        task = asyncio.create_task(hold())  # the loop cancels it when the program ends
        await leaving.wait()
        await run_rounds(rounds)
        del task

    asyncio.run(main())
    with kvstore.connect(kvd.server) as store:
        assert list(store.leases()) == []


class CancelAtStep:
    """An awaitable that runs `work`, and cancels it at suspension number `step` (from 0).

    The task is cancelled `rounds` event loop iterations after that suspension begins.
    """

    def __init__(self, work: Coroutine[Any, Any, object], step: int, rounds: int) -> None:
        self._work = work
        self._step = step
        self._rounds = rounds

    def __await__(self) -> Generator[Any, Any]:
        task = asyncio.current_task()
        assert task is not None
        inner = self._work.__await__()
        with suppress(StopIteration):
            future = next(inner)
            for number in count():
                if number == self._step:
                    self._cancel_after(self._rounds, task)
                try:
                    yield future
                except BaseException as error:  # noqa: BLE001 (passed on to the coroutine)
                    future = inner.throw(error)
                else:
                    future = next(inner)

    def _cancel_after(self, rounds: int, task: asyncio.Task[Any]) -> None:
        if rounds:
            asyncio.get_running_loop().call_soon(self._cancel_after, rounds - 1, task)
        else:
            task.cancel()


async def hold_lock(store: kvstore.AsyncStore) -> None:
    async with store.lock("stepwise", ttl=600.0):
        pass


async def lead(store: kvstore.AsyncStore) -> None:
    async with store.election("stepwise").campaign("me", ttl=600.0):
        pass


async def keep_lease(store: kvstore.AsyncStore) -> None:
    async with store.lease(600.0):
        pass


async def register(store: kvstore.AsyncStore) -> None:
    async with store.register("stepwise", "me", ttl=600.0):
        pass


async def grant_lease(store: kvstore.AsyncStore) -> None:
    await store.lease_grant(600.0)
    await revoke_leases(store)


async def revoke_leases(store: kvstore.AsyncStore) -> None:
    """Revoke all leases, even if the task is cancelled meanwhile."""

    async def revoke() -> None:
        async for lease in store.leases():
            await store.lease_revoke(lease.lease)

    task = asyncio.create_task(revoke())
    while not task.done():
        with suppress(asyncio.CancelledError):
            await asyncio.wait([task])


@pytest.mark.parametrize("rounds", [0, 1, 2, 5])
@pytest.mark.parametrize("operation", [hold_lock, lead, keep_lease, register, grant_lease])
async def test_cancelled_task_leaves_no_lease(
    kvd: Kvd, operation: Callable[[kvstore.AsyncStore], Coroutine[Any, Any, None]], rounds: int
) -> None:
    async with kvstore.connect_async(kvd.server, timeout=20.0) as observer:
        for step in count():
            async with kvstore.connect_async(kvd.server, timeout=20.0) as store:

                async def work(step: int = step, store: kvstore.AsyncStore = store) -> None:
                    await CancelAtStep(operation(store), step, rounds)

                task = asyncio.create_task(work())
                await asyncio.wait([task])
            assert [lease async for lease in observer.leases()] == [], step
            if not task.cancelled():
                break
    assert step > 1, "the operation ended before it could be cancelled"


def test_store_works_in_successive_event_loops(kvd: Kvd) -> None:
    store = kvstore.connect_async(kvd.server)

    async def use(number: int) -> None:
        await asyncio.gather(*(store.put(f"loop/{number}/{i}", "v") for i in range(100)))
        async with store.lock("loop"):
            assert await store.count(prefix=f"loop/{number}/") == 100
        if number % 2:
            await store.close()

    for number in range(4):
        asyncio.run(use(number))


async def test_store_rejects_second_running_event_loop(kvd: Kvd) -> None:
    async with kvstore.connect_async(kvd.server) as store:
        await store.get("k")
        with pytest.raises(RuntimeError, match=r"call kvstore\.connect_async in each"):
            await asyncio.to_thread(asyncio.run, store.get("k"))
        await store.get("k")


def test_store_stays_with_loop_that_another_thread_has_not_closed(kvd: Kvd) -> None:
    """Flask's async views do this: each request has a thread, and `asyncio.run` in it."""
    store = kvstore.connect_async(kvd.server)
    with ThreadPoolExecutor(1) as thread:
        with asyncio.Runner() as runner:
            runner.run(store.get("k"))
            with pytest.raises(RuntimeError, match=r"use kvstore\.connect .* Flask"):
                thread.submit(asyncio.run, store.get("k")).result()
        thread.submit(asyncio.run, store.get("k")).result()


TTL = 1.0


def lock(store: kvstore.Store) -> None:
    with store.lock("name", ttl=TTL):
        pass


def lease(store: kvstore.Store) -> None:
    with store.lease(TTL) as held_lease:
        store.put("leased", "value", lease=held_lease.id)


OPERATIONS: dict[str, Callable[[kvstore.Store], object]] = {
    "get": lambda store: store.get("key"),
    "put": lambda store: store.put("key", "value"),
    "put with ttl": lambda store: store.put("key", "value", ttl=TTL),
    "update": lambda store: store.update("key", lambda old: (old or b"") + b"."),
    "watch": lambda store: store.watch("key").poll(0.01),
    "lock": lock,
    "lease": lease,
}


@pytest.mark.filterwarnings("ignore:unclosed")  # a socket or connection with no owner yet
@ignore_dropped_interrupt
@pytest.mark.usefixtures("default_abandon_wait")
# Python runs signal handlers when a function is called or returns. The test raises the exception at
# every `step_size`-th such point; the slow variants use smaller steps, and `make soak` tries all.
@pytest.mark.parametrize(
    ("operation", "step_size"),
    [
        *(
            (operation, 151 if operation in {"lock", "put with ttl", "update"} else 17)
            for operation in OPERATIONS
        ),
        *(
            pytest.param(
                operation,
                1 if IS_SOAK else 7 if operation in {"lock", "put with ttl", "update"} else 2,
                marks=pytest.mark.deep,
            )
            for operation in OPERATIONS
        ),
    ],
)
@pytest.mark.parametrize(
    "is_first",
    [pytest.param(True, marks=pytest.mark.deep), False],
    ids=["first call", "later call"],
)
def test_store_works_after_exception_at_any_moment(
    kvd: Kvd, operation: str, is_first: bool, step_size: int
) -> None:
    with kvstore.connect(kvd.server, timeout=30) as other:
        for step in count(step=step_size):
            with kvstore.connect(kvd.server, timeout=30) as store:
                if not is_first:
                    store.put("before", "value")
                # A stall can outlast the short TTL.
                with suppress(KeyboardInterrupt, errors.LeaseNotFoundError):
                    _, steps = run_with_breakpoints(
                        lambda store=store: OPERATIONS[operation](store),
                        {step: interrupt},
                        code=CODE,
                        kind="handler",
                    )
                    if step >= steps:
                        return
                    # Otherwise the exception was raised in a finalizer, and Python ignored it.
                in_thread(lambda store=store: store.put("thread", "value", timeout=30)).result()
                store.put("after", "value", timeout=30)
                if operation == "update":
                    in_thread(lambda store=store: OPERATIONS[operation](store)).result()
                if operation == "lock":
                    with other.lock("name", wait=30):
                        pass


def test_abandoned_change_does_not_block_session() -> None:
    """Check that `lowest_unanswered` advances, since the cluster keeps every later result."""
    session = RequestSequence(session_id=1, log_index=1)
    first = session.start_change()
    session.start_change()  # abandoned, because nothing refers to the result
    assert session.lowest_unanswered() == first.sequence
    session.finish_change(first)
    assert session.lowest_unanswered() == first.sequence + 2


@pytest.mark.deep
@pytest.mark.filterwarnings("ignore:unclosed")  # as above
@pytest.mark.parametrize("method", ["put", "update"])
def test_store_survives_real_signals(kvd: Kvd, method: str) -> None:
    with kvstore.connect(kvd.server, timeout=STEP_TIMEOUT) as store:
        calls: dict[str, Callable[[], object]] = {
            "put": lambda: store.put("signals", "put"),
            "update": lambda: store.update("signals", lambda _: "updated"),
        }
        for attempt in range(1500):
            repeat_until_interrupted(calls[method], (20 + attempt % 300) / 1e6)
            in_thread(calls[method]).result(STEP_TIMEOUT)
        in_thread(store.close).result(STEP_TIMEOUT)
    gc.collect()  # while the warning is ignored
