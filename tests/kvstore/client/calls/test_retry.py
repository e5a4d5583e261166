"""`RetryPlan`: which node to try next, how long to back off, and when to give up.

An `Attempt` is (address, reply timeout, connect timeout, hops). `hops` 0 asks a node to forward.
The last argument of `next` and `record_error` is the current time in seconds.
"""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore import errors
from kvstore.client.base.flow import Sleep
from kvstore.client.calls.retry import (
    FIRST_AVOIDANCE,
    SLOWNESS_MEMORY,
    Attempt,
    NodeSelector,
    RetryPlan,
)
from kvstore.errors import KvError
from kvstore.kvd.service.health import RETRY_AFTER_MS

A, B, C = "tcp://a:1", "tcp://b:1", "tcp://c:1"


def make_plan(nodes: NodeSelector, *, repeatable: bool, deadline: float = 5.0) -> RetryPlan:
    return RetryPlan(nodes, deadline, is_write=True, repeatable=repeatable, random=lambda: 0.5)


def next_address(plan: RetryPlan, now: float = 0.0) -> str:
    step = plan.next(now)
    assert isinstance(step, Attempt)
    return step.address


LOST = errors.UnknownResultError("lost", may_have_executed=True)

LOST_READ = errors.UnknownResultError("lost", may_have_executed=False)

NOT_SENT = errors.NodeUnreachableError("no connection")

BUSY = errors.NodeBusyError("busy", retry_after=0.2)

FINAL = [
    errors.InvalidRequestError("x"),
    errors.SizeLimitError("x"),
    errors.CompactedError("x"),
    errors.FutureRevisionError("x"),
    errors.UnsupportedError("x"),
    errors.PermissionDeniedError("x"),
    errors.SessionExpiredError("x", may_have_executed=True),
    errors.NoSpaceError("x"),
]


def test_next_call_avoids_node_that_lost_unrepeatable_write() -> None:
    nodes = NodeSelector([A, B])
    plan = make_plan(nodes, repeatable=False)
    assert next_address(plan) == A
    with pytest.raises(errors.UnknownResultError):
        plan.record_error(errors.UnknownResultError("lost", may_have_executed=True), 0.0)
    assert next_address(make_plan(nodes, repeatable=False)) == B


def test_write_stays_in_doubt_after_attempts_that_were_not_sent() -> None:
    plan = make_plan(NodeSelector([A, B, C]), repeatable=True)
    plan.record_error(errors.UnknownResultError("lost", may_have_executed=True), 0.0)
    plan.record_error(errors.NodeUnreachableError("no connection"), 0.0)
    with pytest.raises(errors.SessionExpiredError) as excinfo:
        plan.record_error(errors.SessionExpiredError("forgotten"), 0.0)
    assert excinfo.value.may_have_executed  # or else the write is sent in a new session


def test_invalid_reply_of_a_discovered_member_leaves_a_write_in_doubt() -> None:
    plan = RetryPlan(
        NodeSelector([A]), 5.0, is_write=True, repeatable=False, random=lambda: 0.5, first_address=B
    )
    assert next_address(plan) == B
    with pytest.raises(errors.UnknownResultError) as excinfo:
        plan.record_error(errors.ProtocolError("not a reply", may_have_executed=True), 0.0)
    assert excinfo.value.may_have_executed


@pytest.mark.parametrize(
    "kind",
    [
        errors.NodeFailedError,
        errors.ProtocolError,
        errors.TlsHandshakeError,
        errors.WrongClusterError,
    ],
)
def test_failed_nodes_are_tried_only_once(kind: type[KvError]) -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=True)
    assert next_address(plan) == A
    plan.record_error(kind("a"), 0.0)
    assert next_address(plan) == B
    plan.record_error(BUSY, 0.0)
    assert isinstance(plan.next(0.0), Sleep)
    assert next_address(plan) == B
    with pytest.raises(kind):
        plan.record_error(kind("b"), 0.0)


def test_attempt_without_time_to_connect_does_not_hide_the_cause() -> None:
    nodes = NodeSelector([A, B])
    plan = RetryPlan(nodes, 5.0, is_write=False, repeatable=True, random=lambda: 0.5)
    for now, text in (0.0, "not registered"), (4.999, "no connection in 0.001 s"):
        next_address(plan, now)
        plan.record_error(errors.NodeUnreachableError(text), now)
    with pytest.raises(errors.NodeUnreachableError, match="not registered"):
        plan.next(5.0)


def test_read_with_max_age_waits_for_an_election() -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=True)
    for address in (A, B):
        assert next_address(plan) == address
        plan.record_error(errors.StaleNodeError("no leader"), 0.0)
    assert isinstance(plan.next(0.0), Sleep)
    assert next_address(plan) == A


@pytest.mark.parametrize("error", FINAL, ids=lambda error: type(error).__name__)
@pytest.mark.parametrize("repeatable", [True, False])
def test_final_errors_are_not_retried(error: KvError, repeatable: bool) -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=repeatable)
    plan.next(0.0)
    with pytest.raises(type(error)):
        plan.record_error(error, 0.0)


@pytest.mark.parametrize(("repeatable", "error"), [(True, LOST_READ), (False, NOT_SENT)])
def test_safe_call_moves_to_next_node(repeatable: bool, error: KvError) -> None:
    nodes = NodeSelector([A, B, C])
    plan = make_plan(nodes, repeatable=repeatable)
    addresses = []
    for _ in range(3):
        addresses.append(next_address(plan))
        plan.record_error(error, 0.0)
    assert addresses == [A, B, C]
    assert isinstance(plan.next(0.0), Sleep)
    assert next_address(plan) == A


def test_duplicate_address_is_ignored() -> None:
    plan = make_plan(NodeSelector([A, A, B]), repeatable=True)
    assert next_address(plan) == A
    plan.record_error(NOT_SENT, 0.0)
    assert next_address(plan) == B


def test_last_working_node_is_tried_first() -> None:
    nodes = NodeSelector([A, B])
    plan = make_plan(nodes, repeatable=True)
    plan.next(0.0)
    plan.record_error(NOT_SENT, 0.0)
    assert next_address(plan) == B
    plan.record_reply()
    assert next_address(make_plan(nodes, repeatable=True)) == B


def test_leader_hint_is_tried_next() -> None:
    plan = make_plan(NodeSelector([A, B, C]), repeatable=False)
    plan.next(0.0)
    plan.record_error(errors.NotLeaderError("c is the leader", leader_address=C), 0.0)
    assert next_address(plan) == C


def test_unknown_leader_is_tried_after_configured_nodes() -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=False)
    for node in (A, B):
        assert next_address(plan) == node
        plan.record_error(errors.NotLeaderError("c is the leader", leader_address=C), 0.0)
    assert next_address(plan) == C
    plan.record_error(errors.NotLeaderError("c is the leader", leader_address=C), 0.0)
    assert isinstance(plan.next(0.0), Sleep)
    assert next_address(plan) == A


def test_calls_to_unreachable_leader_are_forwarded() -> None:
    nodes = NodeSelector([A, B])
    plan = make_plan(nodes, repeatable=True)
    assert plan.next(0.0) == Attempt(A, 1.5, 0.5, 1)
    plan.record_error(errors.NotLeaderError("c is the leader", leader_address="c:1"), 0.0)
    assert plan.next(0.0) == Attempt(B, 1.5, 0.5, 1)
    plan.record_error(errors.NotLeaderError("c is the leader", leader_address="c:1"), 0.0)
    assert plan.next(0.0) == Attempt(C, 1.5, 0.5, 1)
    plan.record_error(NOT_SENT, 0.0)
    plan.next(0.0)
    step = plan.next(0.0)
    assert isinstance(step, Attempt)
    assert (step.address, step.hops) == (A, 1)
    plan.record_error(errors.NotLeaderError("c is the leader", leader_address=C), 0.0)
    assert plan.next(0.0) == Attempt(A, 2.5, 1.0, 0)
    later = make_plan(nodes, repeatable=True)
    later.next(1.0)
    later.record_error(errors.NotLeaderError("c is the leader", leader_address=C), 1.0)
    assert later.next(1.0) == Attempt(A, 1.5, 0.5, 0)
    assert nodes.usable_leader(C, now=FIRST_AVOIDANCE) == C  # by then, clients try it again


@pytest.mark.parametrize("error", [NOT_SENT, LOST, errors.DeadlineExceededError("no reply")])
@pytest.mark.parametrize("name", [A, "tcp://internal-name-of-a:1"])
def test_calls_to_silent_leader_are_forwarded(error: KvError, name: str) -> None:
    nodes = NodeSelector([A, B, C])
    plan = make_plan(nodes, repeatable=True)
    assert next_address(plan) == A
    plan.record_error(error, 0.0)
    assert next_address(plan) == B
    plan.record_error(errors.NotLeaderError("a is the leader", leader_address=name), 0.0)
    assert plan.next(0.0) == Attempt(B, 1.5, 0.5, 0)


def test_silent_node_is_avoided_longer_each_time() -> None:
    nodes = NodeSelector([A, B])
    now = 0.0
    for seconds in (10.0, 20.0, 40.0, 80.0, 160.0, 160.0):
        nodes.record_failure(A, now)
        nodes.record_failure(A, now + 1.0)  # a concurrent call in another thread
        assert nodes.usable_leader(A, now + seconds - 0.1) is None
        now += seconds
        assert nodes.usable_leader(A, now) == A
    nodes.record_reply(A)
    nodes.record_failure(A, now)
    assert nodes.usable_leader(A, now + 10.0) == A


def test_failures_of_ever_new_addresses_are_forgotten() -> None:
    nodes = NodeSelector([A])
    addresses = [f"tcp://n{number}:1" for number in range(100)]
    for address in addresses:
        nodes.record_failure(address, 0.0)
    assert nodes.usable_leader(addresses[0], 0.0) == addresses[0]
    assert nodes.usable_leader(addresses[-1], 0.0) is None


def test_busy_node_gets_requested_pause() -> None:
    plan = make_plan(NodeSelector([A]), repeatable=False)
    plan.next(0.0)
    plan.record_error(BUSY, 0.0)
    step = plan.next(0.0)
    assert isinstance(step, Sleep)
    assert step.seconds >= 0.2  # as `BUSY` requests


def test_read_fails_over_from_busy_node() -> None:
    """This matters for watches: a node that is at its watch limit stays there for a long time."""
    plan = RetryPlan(NodeSelector([A, B]), 5.0, is_write=False, repeatable=True, random=lambda: 0.0)
    assert next_address(plan) == A
    plan.record_error(BUSY, 0.0)
    assert next_address(plan) == B
    plan.record_error(errors.UnavailableError("stopping"), 0.0)
    assert plan.next(0.0) == Sleep(BUSY.retry_after)


def test_last_error_is_raised_at_deadline() -> None:
    plan = make_plan(NodeSelector([A]), repeatable=True)
    plan.next(0.0)
    plan.record_error(BUSY, 0.0)
    with pytest.raises(errors.NodeBusyError):
        plan.next(4.9)
    with pytest.raises(errors.DeadlineExceededError):
        make_plan(NodeSelector([A]), repeatable=True).next(5.0)


def test_missing_reply_outranks_connection_error() -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=True)
    plan.next(0.0)
    plan.record_error(errors.DeadlineExceededError("no reply", may_have_executed=True), 1.5)
    assert next_address(plan, 1.5) == B
    plan.record_error(errors.NodeUnreachableError("no connection"), 4.9)
    with pytest.raises(errors.DeadlineExceededError, match="no reply"):
        plan.next(5.0)


def seconds_until_error(plan: RetryPlan, error: KvError) -> float:
    now = 0.0
    try:
        while True:
            step = plan.next(now)
            if isinstance(step, Sleep):
                now += step.seconds
            else:
                plan.record_error(error, 0.0)
    except KvError:
        return now


@pytest.mark.parametrize("error", [NOT_SENT, BUSY])
def test_calls_are_retried_until_deadline(error: KvError) -> None:
    """This includes unreachable nodes, because they may be restarting."""
    plan = make_plan(NodeSelector([A, B]), repeatable=True, deadline=60.0)
    assert seconds_until_error(plan, error) > 59.0


def test_repeatable_call_reserves_time_for_retry() -> None:
    assert make_plan(NodeSelector([A, B]), repeatable=True).next(1.0) == Attempt(A, 1.5, 0.5, 1)
    assert make_plan(NodeSelector([A, B]), repeatable=False).next(1.0) == Attempt(A, 4.0, 0.5, 1)
    assert make_plan(NodeSelector([A]), repeatable=True).next(1.0) == Attempt(A, 3.0, 3.0, 1)
    assert make_plan(NodeSelector([A]), repeatable=False).next(1.0) == Attempt(A, 4.0, 4.0, 1)


@pytest.mark.parametrize(
    ("address", "hops"),
    [
        (A, 1),
        ("tcp://10.0.0.1:1", 0),
        ("tcp://[::1]:1", 0),
        ("tcp://localhost:1", 0),
        ("unix:///a:b", 0),
    ],
)
def test_only_a_name_may_be_several_nodes(address: str, hops: int) -> None:
    nodes = NodeSelector([address])
    assert make_plan(nodes, repeatable=True).next(1.0) == Attempt(address, 3.0, 3.0, hops)
    nodes.members.adopt_cluster(7)
    assert make_plan(nodes, repeatable=True).next(1.0) == Attempt(address, 3.0, 3.0, 0)


@given(
    st.lists(st.sampled_from([NOT_SENT, BUSY, LOST_READ, errors.NoQuorumError("x")]), max_size=60),
    st.integers(1, 4),
    st.floats(0.001, 5),
)
def test_every_call_ends(failures: list[KvError], nodes: int, step_cost: float) -> None:
    """Check that a plan never waits past its deadline, and never sends a call too late."""
    plan = make_plan(
        NodeSelector([f"tcp://n{number}:1" for number in range(nodes)]), repeatable=True
    )
    now = 0.0
    try:
        for failure in failures:
            step = plan.next(now)
            assert 0 < step.seconds <= 5.0 - now
            if isinstance(step, Sleep):
                now += step.seconds
                step = plan.next(now)
                assert isinstance(step, Attempt)
            now += step_cost
            plan.record_error(failure, 0.0)
    except KvError:
        longest_pause = final_margin = 0.5
        assert now >= 5.0 - longest_pause - final_margin


@pytest.mark.parametrize("servers", [[A], [A, B, C]])
@pytest.mark.parametrize("timeout", [0.1, 2.0, 60.0])
@given(jitter=st.floats(0, 1))
def test_rejected_change_is_not_retried_too_late(
    servers: list[str], timeout: float, jitter: float
) -> None:
    nodes = NodeSelector(servers)
    plan = RetryPlan(nodes, timeout, is_write=True, repeatable=True, random=lambda: jitter)
    attempts = []
    now = 0.0
    try:
        while True:
            step = plan.next(now)
            if isinstance(step, Sleep):
                now += step.seconds
                continue
            attempts.append(step.seconds)
            now += timeout / 1000
            plan.record_error(errors.NoQuorumError("nothing was changed"), now)
    except errors.NoQuorumError:
        assert min(attempts) >= min(timeout / 20, 0.25)


def test_change_with_unknown_result_is_retried() -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=True)
    plan.next(0.0)
    plan.record_error(LOST, 4.99)
    assert next_address(plan, 4.99) == B


def test_hung_node_is_abandoned_early() -> None:
    plan = make_plan(NodeSelector([A, B]), repeatable=True, deadline=100.0)
    now = 0.0
    attempts = []
    while len(attempts) < 6:
        step = plan.next(now)
        if isinstance(step, Attempt):
            attempts.append((step.address, step.seconds))
            plan.record_error(LOST, now := now + step.seconds)
        else:
            now += step.seconds
    assert attempts == [(A, 1.5), (B, 1.5), (A, 3.0), (B, 3.0), (A, 6.0), (B, 6.0)]


def test_slow_reply_lengthens_attempts_for_a_while() -> None:
    nodes = NodeSelector([A, B])
    nodes.record_latency(1.0, now=0.0)
    for now, seconds in ((2.0, 4.0), (SLOWNESS_MEMORY, 1.5)):
        nodes.record_latency(0.001, now)
        step = make_plan(nodes, repeatable=True, deadline=100.0).next(now)
        assert isinstance(step, Attempt)
        assert step.seconds == seconds


def test_slow_reply_is_forgotten_without_further_replies() -> None:
    """An idle client, or one that only watches, must still notice a dead node quickly."""
    nodes = NodeSelector([A, B])
    nodes.record_latency(600.0, now=0.0)  # the process was suspended during the call
    step = make_plan(nodes, repeatable=True, deadline=100.0).next(60.0)
    assert isinstance(step, Attempt)
    assert step.seconds == 1.5


def test_unrepeatable_change_gets_whole_timeout() -> None:
    step = make_plan(NodeSelector([A, B]), repeatable=False, deadline=100.0).next(0.0)
    assert isinstance(step, Attempt)
    assert step.seconds == 100.0


def test_pauses_for_starting_node_begin_short_and_grow() -> None:
    """A long first pause would take as long as the rest of a cluster's restart."""
    error = errors.UnavailableError("starting")
    error.retry_after = RETRY_AFTER_MS / 1000
    plan = RetryPlan(NodeSelector([A]), 60.0, is_write=False, repeatable=True, random=lambda: 0.5)
    pauses = []
    while len(pauses) < 8:
        if isinstance(step := plan.next(0.0), Sleep):
            pauses.append(step.seconds)
        else:
            plan.record_error(error, 0.0)
    assert sum(pauses[:4]) < 0.25
    assert pauses[-1] == 0.5
