"""Jobs behave like tasks."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from kvstore.kvd.api.http.jobs import Job, JobFuture


def start(coroutine: Coroutine[Any, Any, Any]) -> tuple[Job, asyncio.Future[Any]]:
    """Return a job, and the future of its result or exception."""
    loop = asyncio.get_running_loop()
    outcome = loop.create_future()

    def schedule(job: Job) -> None:
        loop.call_soon(job.step)

    return Job(coroutine, schedule, lambda _, result: outcome.set_result(result)), outcome


async def wait_for(future: asyncio.Future[int]) -> int:
    return await future


async def test_jobs_can_await_the_same_future() -> None:
    future = asyncio.get_running_loop().create_future()
    outcomes = [start(wait_for(future))[1] for _ in range(2)]
    await asyncio.sleep(0)
    future.set_result(7)
    assert await asyncio.gather(*outcomes) == [7, 7]


@pytest.mark.parametrize("moment", ["new", "waiting", "woken"])
async def test_job_can_be_cancelled(moment: str) -> None:
    future = asyncio.get_running_loop().create_future()
    job, outcome = start(wait_for(future))
    if moment != "new":
        await asyncio.sleep(0)
    if moment == "woken":
        future.set_result(7)
    job.cancel()
    assert isinstance(await outcome, asyncio.CancelledError)
    assert future.cancelled() == (moment == "waiting")


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_job_future_schedules_its_job_at_once(is_cancelled: bool) -> None:
    future = JobFuture()
    scheduled: list[Job] = []
    outcomes: list[object] = []
    job = Job(wait_for(future), scheduled.append, lambda _, outcome: outcomes.append(outcome))
    scheduled.pop().step()
    future.set_result(7)
    future.wake()
    assert (scheduled, outcomes) == ([job], [])
    if is_cancelled:
        job.cancel()
    future.wake()
    await asyncio.sleep(0)
    assert scheduled == [job]  # a second step would resume a coroutine that has ended
    job.step()
    assert [type(outcome) for outcome in outcomes] == [
        asyncio.CancelledError if is_cancelled else int
    ]
