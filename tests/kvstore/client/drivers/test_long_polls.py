"""The long polls of an asyncio store on a real node: their connections, and sharing them."""

import asyncio
from contextlib import suppress
from unittest.mock import Mock

import pytest

import kvstore
from kvstore import errors
from kvstore.client.base.error_mapping import map_rpc_error
from kvstore.client.base.flow import Share
from kvstore.client.drivers import long_polls
from rpcgen_py.errors import RpcError
from tests.kvstore.cluster import Kvd, eventually


@pytest.fixture(autouse=True)
def long_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let no poll end by itself during a test."""
    monkeypatch.setattr("kvstore.client.async_txn_and_watch.POLL_SECONDS", 55.0)


async def wait_for_polls(kvd: Kvd, count: int) -> None:
    async with asyncio.timeout(30):
        # In a thread, because a blocked event loop could let the store's next connect time out.
        while (await asyncio.to_thread(kvd.counters))["watches"] != count:  # noqa: ASYNC110
            await asyncio.sleep(0.002)


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_many_watches_do_not_block_other_calls(
    kvd: Kvd, is_cancelled: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    failures: list[RpcError] = []

    def record(failure: RpcError, address: str, *, is_write: bool) -> errors.KvError:
        failures.append(failure)
        return map_rpc_error(failure, address, is_write=is_write)

    await wait_for_polls(kvd, 0)
    monkeypatch.setattr("kvstore.client.drivers.async_driver.map_rpc_error", record)
    monkeypatch.setattr(long_polls, "LINGER", 60.0)
    monkeypatch.setattr("kvstore.client.calls.retry.FIRST_ROUND", 20.0)  # a slow disk is no failure
    async with kvstore.connect_async(kvd.server, timeout=50.0) as store:
        revision = (await store.put("many", "v")).revision + 1
        polls = []
        for number in range(1100):
            watch = store.watch(f"many/{number}", revision=revision)
            polls.append(asyncio.create_task(watch.poll(wait=55.0)))
            if number % 100 == 99:
                await wait_for_polls(kvd, len(polls))
                for poll in polls[-100:] if is_cancelled else ():
                    poll.cancel()
        await store.put("many/1099", "v")
        assert is_cancelled or await polls[-1]
        assert not failures  # no call had to be repeated on a new connection
    await asyncio.gather(*polls, return_exceptions=True)


async def test_closed_watches_leave_nothing_behind(kvd: Kvd) -> None:
    async with kvstore.connect_async(kvd.server) as store:
        tasks_before = asyncio.all_tasks()
        watches = [await store.watch(f"closed/{number}") for number in range(20)]
        waiting = asyncio.gather(*(anext(watch, None) for watch in watches))
        await wait_for_polls(kvd, 20)
        for watch in watches:
            watch.close()
        await waiting
        await wait_for_polls(kvd, 0)
        await eventually(lambda: asyncio.all_tasks() == tasks_before)
        async with store.watch("closed/again") as watch:
            await store.put("closed/again", "v")
            assert (await anext(watch)).item.value == b"v"


async def test_watch_continues_its_poll_after_timeouts(
    kvd: Kvd, monkeypatch: pytest.MonkeyPatch
) -> None:
    await wait_for_polls(kvd, 0)
    monkeypatch.setattr(long_polls, "LINGER", 60.0)
    async with kvstore.connect_async(kvd.server) as store, store.watch("timeouts") as watch:
        for _ in range(10):
            with suppress(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
        await wait_for_polls(kvd, 1)
        await store.put("timeouts", "v")  # nobody waits for this reply
        await wait_for_polls(kvd, 0)
        assert (await anext(watch)).item.value == b"v"


async def test_equal_watches_share_a_poll_but_end_separately(kvd: Kvd) -> None:
    await wait_for_polls(kvd, 0)
    async with kvstore.connect_async(kvd.server) as store:
        watches = [await store.watch("shared") for _ in range(4)]
        other = await store.watch("shared", previous=True)
        closed, cancelled, *tasks = (asyncio.ensure_future(anext(w, None)) for w in watches)
        await wait_for_polls(kvd, 1)
        watches[0].close()
        cancelled.cancel()
        assert await closed is None
        revisions = [(await store.put("shared", value)).revision for value in "ab"]
        assert [(await task).item.mod_revision for task in tasks] == revisions[:1] * 2
        for watch in watches[1], other:  # nobody has missed an event
            assert [(await anext(watch)).item.mod_revision for _ in "ab"] == revisions


async def test_waiter_cancelled_as_poll_ends_does_not_affect_others() -> None:
    async def run(_flow: object) -> str:
        asyncio.get_running_loop().call_soon(cancelled.cancel)
        return "events"

    polls = long_polls.SharedPolls(run)
    cancelled, other = (asyncio.create_task(polls.join(Share("key", Mock()))) for _ in range(2))
    assert await other == "events"
    await asyncio.wait([cancelled])
    assert cancelled.cancelled()
