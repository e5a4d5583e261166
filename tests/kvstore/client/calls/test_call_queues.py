"""The order in which one client sends a crowd's calls, and their timeouts. No sockets or clocks."""

import itertools
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Any
from weakref import ref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.flow import LINEARIZABLE, Flow, Send, Sleep, StoreCall
from kvstore.client.calls import changes, read_modify_write, reads
from kvstore.client.calls.call_queues import (
    MAX_CONCURRENT_CHANGES,
    MAX_CONCURRENT_PAGES,
    MAX_CONCURRENT_READS,
    MAX_CONCURRENT_URGENT_CALLS,
)
from kvstore.client.calls.leases import LeaseKeeper
from kvstore.client.calls.registration import ServiceRegistration
from kvstore.kvd.server.rpc_server import MAX_BYTES
from tests.kvstore.changes import EVERYTHING
from tests.kvstore.client.fake_driver import TIMEOUT, FakeDriver, get, keepalive, put, run_call

CROWD = 400


class Crowd:
    """Flows that share a runner. One node replies to their calls in order, one per `step_cost`."""

    def __init__(self, step_cost: float = 0.001, *, is_threaded: bool = False) -> None:
        self.driver = FakeDriver([])
        self.runner = self.driver.runner(1)
        if not is_threaded:
            self.runner.queues.shares_timers = True
        run_call(self.driver, self.runner, put())  # opens the session
        self.driver.sent.clear()
        self.driver.step_cost = step_cost
        self.in_flight: deque[tuple[Flow[Any], Send]] = deque()
        self.sleeping: dict[Flow[Any], tuple[float, Sleep]] = {}
        self.errors: list[errors.KvError] = []

    def start_calls(self, make_call: Callable[[], StoreCall[Any]], count: int) -> None:
        for _ in range(count):
            self.resume(self.runner.run(make_call(), TIMEOUT))

    def resume(self, flow: Flow[Any], reply: object = None) -> None:
        """Start or continue a flow, until its next step."""
        try:
            step = flow.send(reply)
        except StopIteration:
            return
        except errors.KvError as error:
            self.errors.append(error)
            return
        if isinstance(step, Sleep):
            self.sleeping[flow] = self.driver.now + step.seconds, step
        else:
            assert isinstance(step, Send)
            self.in_flight.append((flow, step))

    def wake_sleepers(self) -> None:
        for flow, (end_time, sleep) in list(self.sleeping.items()):
            if end_time <= self.driver.now or (sleep.event and sleep.event.is_set()):
                del self.sleeping[flow]
                self.resume(flow)

    def reply_to_all(self) -> list[str]:
        """Reply until no call is left. Return the procedures in the order of the replies."""
        while self.in_flight:
            flow, step = self.in_flight.popleft()
            self.resume(flow, self.driver.perform(step))
            self.wake_sleepers()
        assert not self.sleeping
        return [call.procedure for call in self.driver.sent]


def page() -> StoreCall[Any]:
    return reads.page(reads.range_op(EVERYTHING), LINEARIZABLE)


LIMITS = {
    page: MAX_CONCURRENT_PAGES,
    get: MAX_CONCURRENT_READS,
    put: MAX_CONCURRENT_CHANGES,
    keepalive: MAX_CONCURRENT_URGENT_CALLS,
}


@pytest.mark.parametrize("make_call", LIMITS)
def test_call_waits_while_others_get_replies(make_call: Callable[[], StoreCall[Any]]) -> None:
    crowd = Crowd(step_cost=TIMEOUT / 50)
    crowd.start_calls(make_call, CROWD)
    assert len(crowd.in_flight) == LIMITS[make_call]
    assert len(crowd.reply_to_all()) == CROWD
    assert not crowd.errors


@pytest.mark.parametrize("make_call", LIMITS)
def test_waiting_call_times_out_without_replies(make_call: Callable[[], StoreCall[Any]]) -> None:
    crowd = Crowd()
    crowd.start_calls(make_call, LIMITS[make_call] + 1)
    crowd.driver.now += TIMEOUT
    crowd.wake_sleepers()
    (error,) = crowd.errors
    assert isinstance(error, errors.DeadlineExceededError)
    assert not error.may_have_executed


def test_waiting_crowd_does_not_wake_up_together() -> None:
    crowd = Crowd()
    crowd.start_calls(put, CROWD)
    crowd.driver.now += TIMEOUT
    assert sum(end_time <= crowd.driver.now for end_time, _ in crowd.sleeping.values()) == 1
    crowd.wake_sleepers()
    assert len(crowd.errors) == CROWD - MAX_CONCURRENT_CHANGES


def test_waiting_crowd_gives_up_together() -> None:
    """If each call woke only the next one, each would cost an iteration of a busy event loop."""
    crowd = Crowd()
    crowd.start_calls(put, CROWD)
    crowd.driver.now += TIMEOUT
    first = next(iter(crowd.sleeping))
    del crowd.sleeping[first]
    crowd.resume(first)
    assert all(sleep.event and sleep.event.is_set() for _, sleep in crowd.sleeping.values())


def test_thread_times_out_behind_an_interrupted_call() -> None:
    """A signal handler may make a call while its thread waits in the same queue."""
    crowd = Crowd(is_threaded=True)
    crowd.start_calls(put, MAX_CONCURRENT_CHANGES)
    interrupted = crowd.runner.run(put(), TIMEOUT)
    next(interrupted)
    crowd.start_calls(put, 1)
    crowd.driver.now += TIMEOUT
    crowd.wake_sleepers()
    assert len(crowd.errors) == 1


@given(st.lists(st.tuples(st.sampled_from([1, 2, 5]), st.booleans()), max_size=10))
def test_each_waiting_call_keeps_its_own_timeout(calls: list[tuple[int, bool]]) -> None:
    """Each call has a timeout, and may be abandoned."""
    crowd = Crowd()
    crowd.driver.now = 1000.0
    crowd.start_calls(put, MAX_CONCURRENT_CHANGES)
    flows = [crowd.runner.run(put(), timeout) for timeout, _ in calls]
    for flow in flows:
        crowd.resume(flow)
    for flow, (_, is_abandoned) in zip(flows, calls, strict=True):
        if is_abandoned:
            del crowd.sleeping[flow]
            flow.close()
    for second in range(1, 6):
        crowd.driver.now += 1
        for _ in calls:
            crowd.wake_sleepers()
        late_calls = [t for t, is_abandoned in calls if t <= second and not is_abandoned]
        assert len(crowd.errors) == len(late_calls)


def test_replies_of_one_store_fit_into_the_limit_of_a_node() -> None:
    size = MAX_CONCURRENT_PAGES * kv.KV_REPLY_MAX + MAX_CONCURRENT_READS * kv.KV_VALUE_MAX
    assert size < MAX_BYTES


def test_replies_to_reads_do_not_postpone_the_timeout_of_changes() -> None:
    crowd = Crowd(step_cost=TIMEOUT / CROWD * 2)
    crowd.start_calls(put, MAX_CONCURRENT_CHANGES + 1)
    stuck_changes = list(crowd.in_flight)
    crowd.in_flight.clear()
    crowd.start_calls(get, CROWD)
    crowd.reply_to_all()
    assert (len(crowd.errors), len(stuck_changes)) == (1, MAX_CONCURRENT_CHANGES)


def test_turn_at_the_deadline_blames_the_calls_ahead() -> None:
    crowd = Crowd()
    crowd.start_calls(put, MAX_CONCURRENT_CHANGES + 1)
    crowd.driver.now += TIMEOUT
    crowd.in_flight[0][0].close()
    crowd.wake_sleepers()
    assert ["timed out behind earlier calls" in str(error) for error in crowd.errors] == [True]


def test_full_queue_does_not_delay_other_kinds() -> None:
    crowd = Crowd()
    for make_call in LIMITS:
        crowd.start_calls(make_call, CROWD)
    assert len(crowd.in_flight) == sum(LIMITS.values())


def test_abandoned_calls_leave_their_slots() -> None:
    crowd = Crowd()
    crowd.start_calls(put, CROWD)
    for flow in [*dict(crowd.in_flight), *crowd.sleeping]:
        flow.close()
    crowd.in_flight.clear()
    crowd.start_calls(put, CROWD)
    assert len(crowd.in_flight) == MAX_CONCURRENT_CHANGES


def put_with_ttl(crowd: Crowd) -> Flow[Any]:
    operation = changes.put_op("leased", "v")
    return changes.put_with_lease(LeaseKeeper(9.0), crowd.runner, operation, "quorum", TIMEOUT)


def update_with_ttl(crowd: Crowd) -> Flow[Any]:
    runner, keeper = crowd.runner, LeaseKeeper(9.0)
    key_locks = read_modify_write.KeyLockQueue(runner.queues, current_caller=object)
    return read_modify_write.update(
        runner, key_locks, "leased", lambda _: "v", "quorum", TIMEOUT, keeper
    )


def register(crowd: Crowd) -> Flow[Any]:
    return ServiceRegistration("leased", "v", 9.0).start(crowd.runner, TIMEOUT)


@pytest.mark.parametrize("make_flow", [put_with_ttl, update_with_ttl, register])
def test_change_follows_its_grant(make_flow: Callable[[Crowd], Flow[Any]]) -> None:
    """Let the flow wait for longer than its timeout, in a queue that stays long."""

    def keep_putting() -> Flow[None]:
        for _ in range(4):
            yield from crowd.runner.run(put(), TIMEOUT)

    crowd = Crowd(step_cost=TIMEOUT / CROWD * 2)
    for _ in range(CROWD):
        crowd.resume(keep_putting())
    crowd.resume(make_flow(crowd))
    granted = crowd.reply_to_all().index("KV_LEASE_GRANT")
    assert not crowd.errors
    changes_after = crowd.driver.sent[granted : granted + MAX_CONCURRENT_CHANGES + 2]
    assert any(b"leased" in call.arguments for call in changes_after)


def test_holders_of_leases_wait_for_few_grants() -> None:
    def grant_and_put() -> Flow[None]:
        yield from LeaseKeeper(9.0).grant(crowd.runner, crowd.runner.deadline_in(TIMEOUT))
        yield from crowd.runner.run(put(), TIMEOUT)

    crowd = Crowd()
    for _ in range(CROWD):
        crowd.resume(grant_and_put())
    assert crowd.reply_to_all().index("KV_PUT") <= 2 * MAX_CONCURRENT_CHANGES


def test_lease_is_lost_in_time_behind_other_renewals() -> None:
    crowd = Crowd(step_cost=1.0)
    keeper = LeaseKeeper(9.0)
    crowd.resume(keeper.grant(crowd.runner, crowd.runner.deadline_in(TIMEOUT)))
    crowd.reply_to_all()
    crowd.start_calls(keepalive, CROWD)
    crowd.resume(keeper.keep_alive(crowd.runner, ref(keeper)))
    assert crowd.reply_to_all().count("KV_LEASE_KEEPALIVE") == CROWD  # none from the keeper


def test_changes_of_a_full_session_wait_until_oldest() -> None:
    crowd = Crowd(step_cost=TIMEOUT / MAX_CONCURRENT_CHANGES * 0.75)
    crowd.driver.outcomes = ["ok", *["session_full"] * (MAX_CONCURRENT_CHANGES - 1)]
    crowd.start_calls(put, MAX_CONCURRENT_CHANGES)
    crowd.reply_to_all()
    assert not crowd.errors
    repeated = [call.header for call in crowd.driver.sent[MAX_CONCURRENT_CHANGES:]]
    assert len(repeated) == MAX_CONCURRENT_CHANGES - 1
    assert all(header.sequence == header.lowest_unanswered for header in repeated)


def test_full_session_gets_fewer_changes_for_a_while() -> None:
    crowd = Crowd()
    crowd.driver.outcomes = [*["ok"] * 20, "session_full"]
    crowd.start_calls(put, 21)
    crowd.reply_to_all()
    counts = []
    for _ in range(8):
        crowd.start_calls(put, CROWD)
        counts.append(len(crowd.in_flight))
        crowd.reply_to_all()
    assert counts == sorted(counts)
    assert (counts[0], counts[-1]) == (1, MAX_CONCURRENT_CHANGES)


def test_slow_cluster_is_not_flooded_with_retries() -> None:
    """The leader works through its calls in order, even those that the client has abandoned."""
    timeout, cost, count = 20.0, 0.01, 2000
    driver = FakeDriver([], step_cost=0.0)
    runner = driver.runner(3)
    steps: list[tuple[float, int, Flow[Any], Any, bool]] = []  # a heap, by the time of their end
    sleeping: dict[Flow[Any], Sleep] = {}
    numbers = itertools.count()
    busy_until, attempts = driver.now, 0

    def resume(flow: Flow[Any], step: Any = None, *, is_late: bool = False) -> None:
        nonlocal busy_until, attempts
        try:
            if is_late:
                step = flow.throw(errors.DeadlineExceededError("late", may_have_executed=True))
            else:
                step = flow.send(driver.perform(step) if isinstance(step, Send) else None)
        except StopIteration:
            return
        if isinstance(step, Send):
            attempts += 1
            busy_until = max(busy_until, driver.now) + cost
            end_time = min(busy_until, driver.now + step.stall_timeout)
            heappush(steps, (end_time, next(numbers), flow, step, end_time < busy_until))
        elif step.event is None:
            heappush(steps, (driver.now + step.seconds, next(numbers), flow, None, False))
        else:
            sleeping[flow] = step

    for _ in range(count):
        resume(runner.run(keepalive(), timeout))
    while steps:
        driver.now, _, flow, step, is_late = heappop(steps)
        resume(flow, step, is_late=is_late)
        while sleeping and sleeping[flow := next(iter(sleeping))].event.is_set():
            del sleeping[flow]
            resume(flow)
            if flow in sleeping:  # keep the order of the queue
                sleeping = {flow: sleeping.pop(flow)} | sleeping
    assert not sleeping
    assert attempts < 1.2 * count
