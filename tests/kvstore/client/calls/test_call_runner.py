"""Properties of calls under any sequence of faults, without sockets or clocks."""

import threading
from collections.abc import Callable
from itertools import pairwise
from typing import Any
from unittest.mock import patch
from weakref import ref

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.flow import CHANGE, READ, Send, Sleep, StoreCall
from kvstore.client.base.validation import checked_freshness, key_range
from kvstore.client.calls import changes, reads
from kvstore.client.calls.call_runner import MAX_REDIRECTED_SIZE
from kvstore.client.calls.leases import CLOCK_DIFFERENCE, LeaseKeeper
from kvstore.client.calls.registration import ServiceRegistration
from kvstore.client.calls.retry import FIRST_ROUND
from kvstore.client.calls.watch_cursor import WatchCursor
from tests.kvstore.client.fake_driver import (
    COMMIT,
    CONNECTION_ERRORS,
    ERROR_REPLIES,
    HEADER,
    TIMEOUT,
    FakeDriver,
    get,
    header_of,
    keepalive,
    put,
    run_call,
)

pytestmark = pytest.mark.core


TRANSIENT = {
    "busy",
    "session_full",
    "no_quorum",
    "not_leader",
    "unavailable",
    "unreachable",
    "timed_out",
    "cut",
}

UNKNOWN_RESULT = {"timed_out", "cut", "deadline_unknown", "lost_leader", "forgotten"}

FINAL = {"invalid"}
"""Errors that every attempt would get, so no earlier attempt can have changed anything."""

any_outcome = st.sampled_from(["ok", *ERROR_REPLIES, *CONNECTION_ERRORS])

mostly_transient = st.sampled_from(sorted(TRANSIENT | UNKNOWN_RESULT)) | any_outcome


drivers = st.builds(
    FakeDriver,
    st.lists(mostly_transient, max_size=25),
    last_outcome=any_outcome,
    step_cost=st.floats(0.001, 1.0),
)

calls = st.lists(st.sampled_from([put, get, keepalive]), min_size=1, max_size=6)


@given(drivers, calls, st.integers(1, 4))
def test_retried_change_keeps_its_sequence_number(
    driver: FakeDriver, factories: list[Callable[[], StoreCall[Any]]], nodes: int
) -> None:
    runner = driver.runner(nodes)
    numbers: list[tuple[int, int]] = []
    lowest: dict[int, int] = {}
    for factory in factories:
        call = factory()
        sent, _ = run_call(driver, runner, call)
        if call.kind != CHANGE:
            assert {request.number for request in sent} <= {(0, 0)}
            continue
        # The session or number may change only if the earlier attempt was certainly not executed.
        for count, (earlier, later) in enumerate(pairwise(sent), 1):
            if earlier.number != later.number:
                assert earlier.outcome == "session_unknown"
                assert not any(request.outcome in UNKNOWN_RESULT for request in sent[:count])
        for request in sent:
            header = request.header
            assert header.session
            assert 0 < header.lowest_unanswered <= header.sequence
            assert header.lowest_unanswered >= lowest.get(header.session, 0)
            lowest[header.session] = header.lowest_unanswered
        numbers += {request.number for request in sent}
    assert len(numbers) == len(set(numbers))  # two changes never share a number


@given(drivers, st.integers(1, 4))
def test_unknown_result_without_session_is_not_retried(driver: FakeDriver, nodes: int) -> None:
    sent, result = run_call(driver, driver.runner(nodes, exactly_once=False), put())
    assert all(request.header.session == 0 for request in sent)
    assert not any(request.outcome in UNKNOWN_RESULT | {"ok"} for request in sent[:-1])
    if sent and sent[-1].outcome in UNKNOWN_RESULT:
        assert isinstance(result, errors.KvError)
        assert result.may_have_executed


@pytest.mark.parametrize(("first", "sessions"), [("unreachable", [1, 1, 0]), ("cut", [1, 1])])
def test_write_leaves_its_session_only_if_no_attempt_is_in_doubt(
    first: str, sessions: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A full etcd asks for a delete without a session, as it has no room for the receipt."""
    error = errors.UnsupportedError("etcd is full")
    error.reason = kv.KV_REASON_NO_RECEIPT
    monkeypatch.setitem(CONNECTION_ERRORS, "no_receipt", lambda _: error)
    driver = FakeDriver([first, "no_receipt"])
    sent, _ = run_call(driver, driver.runner(2), put())
    assert [request.header.session for request in sent] == sessions


def test_write_that_another_cluster_has_applied_is_not_retried() -> None:
    """A concurrent call chooses the client's cluster while the write is under way."""
    driver = FakeDriver([])
    runner = driver.runner(2, exactly_once=False)
    flow = runner.run(put(), TIMEOUT)
    reply = driver.perform(next(flow))
    run_call(driver, runner, get())
    with pytest.raises(errors.WrongClusterError) as excinfo:
        flow.send(replace(reply, header=replace(HEADER, cluster_id=HEADER.cluster_id + 1)))
    assert excinfo.value.may_have_executed


@given(drivers, st.sampled_from([put, keepalive]), st.integers(1, 4))
def test_error_says_if_change_may_have_happened(
    driver: FakeDriver, make_call: Callable[[], StoreCall[Any]], nodes: int
) -> None:
    sent, result = run_call(driver, driver.runner(nodes), make_call())
    if not isinstance(result, errors.KvError):
        assert sent[-1].outcome == "ok"
        return
    assert not any(request.outcome == "ok" for request in sent)
    is_unknown = any(request.outcome in UNKNOWN_RESULT for request in sent)
    if sent and sent[-1].outcome in FINAL:
        assert not result.may_have_executed
    else:
        assert result.may_have_executed == is_unknown


@given(drivers, st.integers(1, 4))
def test_read_is_retried_until_deadline(driver: FakeDriver, nodes: int) -> None:
    start_time = driver.now
    sent, result = run_call(driver, driver.runner(nodes), get())
    assert get().kind == READ
    if not isinstance(result, errors.KvError):
        return
    assert not result.may_have_executed
    transient = TRANSIENT | {"deadline_unknown", "lost_leader"}
    if all(request.outcome in transient for request in sent):
        longest_pause = 0.75
        assert driver.now - start_time >= TIMEOUT - longest_pause


@given(st.lists(st.sampled_from(sorted(TRANSIENT - {"timed_out"})), max_size=20))
def test_change_succeeds_after_transient_errors(outcomes: list[str]) -> None:
    driver = FakeDriver(outcomes.copy())
    timeout = 60.0  # enough for the longest pause after each error
    result = driver.drive(driver.runner(3).run(put(), timeout), driver.now + timeout)
    assert result.revision == COMMIT.revision
    assert [request.outcome for request in driver.sent] == [*outcomes, "ok"]


def test_attempt_continues_while_data_arrives() -> None:
    driver = FakeDriver([])
    step = next(driver.runner(3).run(get(), 60.0))
    assert isinstance(step, Send)
    assert (step.seconds, step.stall_timeout) == (60.0, FIRST_ROUND)


def test_large_change_is_forwarded() -> None:
    driver = FakeDriver([])
    runner = driver.runner(3)
    run_call(driver, runner, put())
    large = changes.put_op("k", bytes(MAX_REDIRECTED_SIZE))
    run_call(driver, runner, changes.put(large, durable="quorum"))
    # With `hops` 0, a follower forwards the call.
    assert [request.header.hops for request in driver.sent] == [1, 0]


def test_pending_change_keeps_its_session() -> None:
    driver = FakeDriver([])
    runner = driver.runner(2)
    run_call(driver, runner, put())
    slow = runner.run(put(), 1000.0)
    first = next(slow)
    assert isinstance(first, Send)
    driver.outcomes = ["session_unknown"]
    sent, result = run_call(driver, runner, put())
    assert [request.header.session for request in sent] == [1, 2]
    assert not isinstance(result, errors.KvError)
    second = slow.throw(errors.UnknownResultError("cut off", may_have_executed=True))
    assert isinstance(second, Send)
    headers = [header_of(first), header_of(second)]
    assert [(h.session, h.sequence) for h in headers] == [(1, 2), (1, 2)]
    slow.close()


@pytest.mark.parametrize(
    ("uses_etcd", "write_age", "min_revision", "max_age_ms"),
    [
        (False, 2.0, COMMIT.revision, 60_000),
        (True, 0.5, COMMIT.revision, 60_000),
        (True, 2.0, 0, 1998),
        (True, 100.0, 0, 60_000),
    ],
)
def test_read_from_etcd_is_younger_than_old_own_write(
    uses_etcd: bool, write_age: float, min_revision: int, max_age_ms: int
) -> None:
    driver = FakeDriver([], step_cost=0.0)
    runner = driver.runner(1)
    runner.nodes.members.uses_etcd = uses_etcd
    run_call(driver, runner, put())
    driver.now += write_age
    (read,), _ = run_call(driver, runner, reads.get("k", 0, checked_freshness(None, max_age=60)))
    assert (read.header.min_revision, read.header.max_age_ms) == (min_revision, max_age_ms)


def test_result_of_unknown_operation_is_an_error() -> None:
    ok = kv.kv_txn_ok(COMMIT, 1, succeeded=True, results=(kv.kv_operation_result_default(99),))
    flow = FakeDriver([]).runner(1, exactly_once=False).run(changes.Transaction().build_call(), 5.0)
    next(flow)
    with pytest.raises(errors.ProtocolError, match="unknown kind 99") as excinfo:
        flow.send(kv.kv_txn_reply(HEADER, kv.kv_txn_result_KV_OK(ok)))
    assert excinfo.value.may_have_executed


def test_event_of_unknown_kind_is_not_skipped() -> None:
    event = kv.kv_event(kind=99, item=kv.kv_item(b"k", b"", 5, 5, 1, 0), previous=None)
    ok = kv.kv_watch_ok((event,), next=kv.kv_watch_position(revision=6, offset=0))
    cursor = WatchCursor([key_range("k")], revision=5)
    flow = cursor.poll(FakeDriver([]).runner(1), wait=0.0, timeout=TIMEOUT)
    next(flow)
    with pytest.raises(errors.ProtocolError, match="unknown kind 99"):
        flow.send(kv.kv_watch_reply(HEADER, kv.kv_watch_result_KV_OK(ok)))
    assert cursor.revision == 5


def test_forked_child_cannot_grant_lease_of_parent_again() -> None:
    driver, keeper = FakeDriver([]), LeaseKeeper(9.0)
    runner = driver.runner(1)
    driver.drive(keeper.start(runner, TIMEOUT), driver.now + TIMEOUT)
    with (
        patch("os.getpid", return_value=-1),
        pytest.raises(errors.LeaseNotFoundError, match="belongs to the parent process"),
    ):
        next(keeper.grant(runner, runner.deadline_in(TIMEOUT)))


def test_registration_retries_its_grant_until_its_user_is_gone() -> None:
    driver, user = FakeDriver([]), threading.Event()
    runner = driver.runner(1, exactly_once=False)
    registration = ServiceRegistration("k", "v", ttl=9.0)
    driver.drive(registration.start(runner, TIMEOUT), driver.now + TIMEOUT)
    flow = registration.keep_alive(runner, ref(user))
    driver.perform(next(flow))
    assert flow.send(None).procedure.name == "KV_LEASE_KEEPALIVE"
    step = flow.throw(errors.LeaseNotFoundError("expired"))
    driver.sent.clear()
    driver.outcomes = ["no_space"]
    while len(driver.sent) < 4:
        step = flow.send(driver.perform(step))
    procedures = [request.procedure for request in driver.sent]
    assert procedures == ["KV_LEASE_GRANT", "KV_LEASE_GRANT", "KV_GET", "KV_TXN"]
    del user
    assert next(flow, None) is None


def test_lease_time_starts_when_renewal_is_sent() -> None:
    driver = FakeDriver([], step_cost=2.0)
    runner = driver.runner(1, exactly_once=False)
    keeper = LeaseKeeper(8.0)
    driver.drive(keeper.grant(runner, runner.deadline_in(TIMEOUT)), driver.now + TIMEOUT)
    assert (keeper.id, keeper.ttl) == (5, 9.0)  # as in the reply, not as requested
    safe_ttl = 9.0 * (1 - CLOCK_DIFFERENCE)
    assert keeper.remaining(driver.now) == pytest.approx(safe_ttl - 2.0)
    flow = keeper.keep_alive(runner, user=ref(keeper))
    pause = safe_ttl / 3 - 2.0
    assert next(flow) == Sleep(pytest.approx(pause))
    driver.now += pause
    renewal = flow.send(None)
    assert isinstance(renewal, Send)
    assert renewal.seconds <= keeper.remaining(driver.now)
    assert flow.send(driver.perform(renewal)) == Sleep(pytest.approx(pause))
    assert keeper.remaining(driver.now) == pytest.approx(safe_ttl - 2.0)
    driver.now += 7.0
    assert next(flow, None) is None  # the lease is lost, so there is nothing to renew
    assert not keeper.remaining(driver.now)


def test_lease_is_renewed_after_slow_grant() -> None:
    """The cluster may have granted the lease on the first attempt, so the TTL runs from then."""
    driver = FakeDriver(["timed_out"])
    runner = driver.runner(1)
    keeper = LeaseKeeper(9.0)
    driver.drive(keeper.start(runner, 60.0), driver.now + 120.0)
    grant, renewal = driver.sent[-2:]
    assert (grant.procedure, renewal.procedure) == ("KV_LEASE_GRANT", "KV_LEASE_KEEPALIVE")
    safe_ttl = 9.0 * (1 - CLOCK_DIFFERENCE)
    assert keeper.remaining(driver.now) == pytest.approx(safe_ttl - driver.step_cost)


def test_slowest_accepted_renewals_keep_the_lease() -> None:
    """An attempt gets half of the remaining time, so it must be sent when it is due."""
    driver = FakeDriver([])
    runner = driver.runner(3, exactly_once=False)
    keeper = LeaseKeeper(9.0, time_to_stop=5.0)
    driver.step_cost = keeper.interval * 0.99
    driver.drive(keeper.start(runner, 60.0), driver.now + 60.0)
    flow = keeper.keep_alive(runner, user=ref(keeper))
    step = next(flow)
    for _ in range(10):
        assert not isinstance(step, Send) or step.seconds / 2 > driver.step_cost
        step = flow.send(driver.perform(step))


@pytest.mark.parametrize(("requested_time", "time_to_stop"), [(0.0, 0.0), (1.0, 1.0), (5.0, 3.0)])
def test_holder_has_time_to_stop_before_expiry(requested_time: float, time_to_stop: float) -> None:
    driver = FakeDriver([], step_cost=0.5)
    runner = driver.runner(1, exactly_once=False)
    keeper = LeaseKeeper(9.0, time_to_stop=requested_time)
    sent_at = driver.now
    driver.drive(keeper.grant(runner, runner.deadline_in(TIMEOUT)), sent_at + TIMEOUT)
    lost_at = driver.now + keeper.remaining(driver.now)
    assert keeper.time_to_stop == time_to_stop
    assert keeper.time_to_expiry(lost_at) == pytest.approx(time_to_stop)
    slowest = 1 - 0.08  # the slowest clock that docs/store/consistency.md allows
    assert lost_at + time_to_stop - sent_at <= 9.0 * slowest + 1e-9
    pause = next(keeper.keep_alive(runner, user=ref(keeper)))
    assert pause.seconds <= (lost_at - sent_at) / 3 + 1e-9, "no time for two failures"
