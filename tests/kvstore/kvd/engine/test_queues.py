"""The queues for slots and for turns of the event loop, compared with plain lists."""

import asyncio
import random
from functools import partial
from time import monotonic

import pytest

from kvstore._generated import kv
from kvstore.kvd.engine.queues import Callback, IterationBudget, Slots
from kvstore.kvd.mvcc.command_results import RequestError
from tests.kvstore.cluster import eventually

pytestmark = pytest.mark.core

PEERS = "abcd"


def later() -> float:
    return monotonic() + 600


def reject(_finish: Callback) -> None:
    raise RequestError(kv.KV_INVALID, "rejected")


@pytest.mark.parametrize("seed", range(20))
async def test_slots_match_model(seed: int) -> None:
    rng = random.Random(seed)  # noqa: S311 (must be repeatable)
    max_calls, max_per_peer = rng.randint(1, 6), rng.randint(1, 3)
    slots = Slots(max_calls, "it waited", max_per_peer)
    started: dict[tuple[str, int], Callback] = {}
    outcomes: list[object] = []
    holders: list[tuple[str, int]] = []
    waiting: dict[str, list[int]] = {}

    def has_room(peer: str) -> bool:
        own_count = sum(holder == peer for holder, _ in holders)
        return len(holders) < max_calls and own_count < max_per_peer

    for number in range(300):
        if not holders or rng.random() < 0.5:
            peer = rng.choice(PEERS)
            start = partial(started.__setitem__, (peer, number))
            assert slots.run(peer, later(), start, outcomes.append) == has_room(peer)
            if has_room(peer):
                holders.append((peer, number))
            else:
                waiting.setdefault(peer, []).append(number)
        else:
            started.pop(holders.pop(rng.randrange(len(holders))))(number)
            assert outcomes.pop() == number
            if next_peer := next(filter(has_room, waiting), ""):
                first, *others = waiting.pop(next_peer)
                holders.append((next_peer, first))
                if others:
                    waiting[next_peer] = others
        await asyncio.sleep(0)
        assert (list(started), slots.count, outcomes) == (holders, len(holders), [])


async def test_newcomer_does_not_take_the_slot_of_a_waiting_call() -> None:
    slots = Slots(1, "it waited")
    started: list[Callback] = []
    for _ in range(2):
        slots.run("a", later(), started.append, lambda _: None)
    started.pop()(None)
    assert not slots.run("b", later(), started.append, lambda _: None)


async def test_expired_call_never_starts() -> None:
    slots = Slots(1, "it waited")
    started: list[Callback] = []
    errors: list[RequestError] = []
    slots.run("a", monotonic(), started.append, lambda _: None)
    slots.run("a", monotonic(), started.append, errors.append)
    await eventually(lambda: bool(errors))
    started.pop()(None)
    await asyncio.sleep(0)
    assert (started, slots.count) == ([], 0)
    assert (errors[0].code, errors[0].executed) == (kv.KV_DEADLINE, kv.KV_EXECUTED_NO)
    assert "while it waited" in errors[0].message


async def test_rejected_calls_free_their_slots() -> None:
    slots = Slots(1, "it waited")
    started: list[Callback] = []
    errors: list[RequestError] = []
    with pytest.raises(RequestError):
        slots.run("a", later(), reject, errors.append)
    assert slots.run("a", later(), started.append, lambda _: None)
    for _ in range(2000):  # more than the stack has room for
        slots.run("a", later(), reject, errors.append)
    started.pop()(None)
    await eventually(lambda: len(errors) == 2000)
    assert slots.count == 0


@pytest.mark.parametrize("is_finished", [False, True])
def test_bug_frees_the_slot_once(is_finished: bool) -> None:
    def fail(_: object) -> None:
        raise ZeroDivisionError

    slots = Slots(1, "it waited")
    with pytest.raises(ZeroDivisionError):
        slots.run("a", later(), (lambda finish: finish(None)) if is_finished else fail, fail)
    assert slots.count == 0


@pytest.mark.parametrize("seed", range(20))
async def test_budget_matches_model(seed: int) -> None:
    rng = random.Random(seed)  # noqa: S311 (must be repeatable)
    size = 10
    min_spent = rng.choice([1, size])
    budget = IterationBudget(size, min_spent)
    steps: list[tuple[str, int]] = []
    waiting: dict[str, list[list[int]]] = {}

    def step(peer: str, costs: list[int]) -> bool:
        steps.append((peer, costs[0]))
        budget.spend(costs.pop(0))
        return bool(costs)

    budget.spend(1)
    for peer in rng.choices(PEERS, k=30):
        costs = [rng.randint(0, 12) for _ in range(rng.randint(1, 3))]
        waiting.setdefault(peer, []).append(costs)
        budget.wait(peer, partial(step, peer, costs.copy()))
    while waiting:
        expected: list[tuple[str, int]] = []
        while (spent := sum(cost for _, cost in expected)) < min_spent and waiting:
            works = waiting.pop(peer := next(iter(waiting)))
            expected.append((peer, works[0].pop(0)))
            if works := [costs for costs in works if costs]:
                waiting[peer] = works
        await asyncio.sleep(0)
        assert (steps, budget.remaining) == (expected, max(size - spent, 0))
        steps.clear()
    await asyncio.sleep(0)
    assert (steps, budget.remaining) == ([], size)


async def test_failing_step_is_not_repeated() -> None:
    budget = IterationBudget(1, min_spent=1)
    problems: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, problem: problems.append(problem))

    def fail() -> None:
        budget.spend(1)
        raise ZeroDivisionError

    is_done = asyncio.Event()
    budget.spend(1)
    budget.wait("a", fail)
    budget.wait("a", is_done.set)
    await eventually(is_done.is_set)
    assert len(problems) == 1
