"""A driver without sockets for the client's calls, whose outcomes a test scripts."""

import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from kvstore import errors
from kvstore._generated import kv
from kvstore.client.base.flow import LINEARIZABLE, Flow, Send, Sleep, StoreCall
from kvstore.client.base.settings import Settings
from kvstore.client.calls import changes, leases, reads
from kvstore.client.calls.call_runner import CallRunner

TIMEOUT = 5.0

HEADER = kv.kv_reply_header(
    cluster_id=7,
    node_id=1,
    term=1,
    revision=1,
    compacted_revision=0,
    applied_index=1,
    age_ms=0,
    extensions=(),
)

COMMIT = kv.kv_commit(revision=1, durable_nodes=1)

SUCCESSFUL_RESULTS: dict[str, Callable[[], Any]] = {
    "KV_PUT": lambda: kv.kv_put_result_KV_OK(ok=kv.kv_put_ok(commit=COMMIT, previous=None)),
    "KV_TXN": lambda: kv.kv_txn_result_KV_OK(
        ok=kv.kv_txn_ok(commit=COMMIT, seen_revision=1, succeeded=True, results=())
    ),
    "KV_RANGE": lambda: kv.kv_range_result_KV_OK(
        ok=kv.kv_range_ok(items=(), revision=1, count=0, more=False, next=reads.FIRST_PAGE)
    ),
    "KV_GET": kv.kv_get_result_KV_NOT_FOUND,
    "KV_LEASE_KEEPALIVE": lambda: kv.kv_lease_keepalive_result_KV_OK(
        ok=kv.kv_lease_keepalive_ok(ttl_ms=9000)
    ),
    "KV_LEASE_GRANT": lambda: kv.kv_lease_grant_result_KV_OK(
        ok=kv.kv_lease_grant_ok(lease=5, ttl_ms=9000)
    ),
}


def header_of(step: Send) -> kv.kv_request_header:
    """Return the header of the call that a flow is about to send."""
    return kv.unpack_kv_request_header(step.arguments, 0, len(step.arguments))[0]


ERROR_REPLIES = {  # the code, and `executed` (0: no, 1: unknown)
    "busy": (kv.KV_BUSY, 0),
    "session_full": (kv.KV_BUSY, 0),
    "no_quorum": (kv.KV_NO_QUORUM, 0),
    "not_leader": (kv.KV_NOT_LEADER, 0),
    "unavailable": (kv.KV_UNAVAILABLE, 0),
    "deadline_unknown": (kv.KV_DEADLINE, 1),
    "lost_leader": (kv.KV_NOT_LEADER, 1),
    "session_unknown": (kv.KV_SESSION_UNKNOWN, 1),
    "forgotten": (kv.KV_OUTCOME_FORGOTTEN, 1),
    "denied": (kv.KV_DENIED, 0),
    "no_space": (kv.KV_NO_SPACE, 0),
    "invalid": (kv.KV_INVALID, 0),
}

CONNECTION_ERRORS: dict[str, Callable[[bool], errors.KvError]] = {
    "unreachable": lambda is_write: errors.NodeUnreachableError("no connection"),
    "timed_out": lambda is_write: errors.DeadlineExceededError(
        "no reply", may_have_executed=is_write
    ),
    "cut": lambda is_write: errors.UnknownResultError("cut off", may_have_executed=is_write),
}


@dataclass
class SentCall:
    procedure: str
    header: kv.kv_request_header
    outcome: str
    arguments: bytes

    @property
    def number(self) -> tuple[int, int]:
        return self.header.session, self.header.sequence


@dataclass
class FakeDriver:
    """A driver without sockets. `outcomes` scripts the results of the first calls.

    All later calls get `last_outcome`.
    """

    outcomes: list[str]
    last_outcome: str = "ok"
    now: float = 100.0
    step_cost: float = 0.01
    sent: list[SentCall] = field(default_factory=list)
    session: int = 0

    def runner(self, nodes: int, *, exactly_once: bool = True) -> CallRunner:
        return CallRunner(
            [f"tcp://n{number}:1" for number in range(nodes)],
            Settings(exactly_once=exactly_once),
            clock=lambda: self.now,
            random=lambda: 0.5,
            new_event=threading.Event,
        )

    def drive(self, flow: Flow[Any], deadline: float) -> Any:
        try:
            step = next(flow)
            while True:
                assert isinstance(step, Send | Sleep)
                assert 0 < step.seconds <= deadline - self.now + 1e-9, step
                try:
                    result = self.perform(step)
                except errors.KvError as error:
                    step = flow.throw(error)
                else:
                    step = flow.send(result)
        except StopIteration as end:
            return end.value

    def perform(self, step: Send | Sleep) -> Any:
        if isinstance(step, Sleep):
            self.now += step.seconds
            return None
        assert step.connect_timeout <= step.stall_timeout <= step.seconds
        name = step.procedure.name
        header = header_of(step)
        assert header.deadline_ms <= max(1.0, step.stall_timeout * 1000)
        if name == "KV_SESSION_OPEN":
            self.session += 1
            self.now += min(self.step_cost, step.stall_timeout)
            ok = kv.kv_session_open_ok(session=self.session, session_opened=1)
            return kv.kv_session_open_reply(
                header=HEADER, result=kv.kv_session_open_result_KV_OK(ok=ok)
            )
        outcome = self.outcomes.pop(0) if self.outcomes else self.last_outcome
        self.sent.append(SentCall(name, header, outcome, step.arguments))
        self.now += (
            step.stall_timeout
            if outcome == "timed_out"
            else min(self.step_cost, step.stall_timeout)
        )
        if outcome in CONNECTION_ERRORS:
            raise CONNECTION_ERRORS[outcome](step.is_write)
        result = (
            SUCCESSFUL_RESULTS[name]() if outcome == "ok" else self._error_result(name, outcome)
        )
        return getattr(kv, f"{name.lower()}_reply")(header=HEADER, result=result)

    @staticmethod
    def _error_result(name: str, outcome: str) -> Any:
        code, executed = ERROR_REPLIES[outcome]
        error = kv.kv_error(
            message=outcome,
            reason=kv.KV_REASON_SESSION_FULL if outcome == "session_full" else kv.KV_REASON_NONE,
            lease=0,
            retry_after_ms=30 if outcome == "busy" else 0,
            leader_address="n1:1" if "leader" in outcome else "",
            executed=executed,
            unreachable=(),
        )
        return getattr(kv, f"{name.lower()}_result_default")(code=code, error=error)


def put() -> StoreCall[Any]:
    return changes.put(changes.put_op("k", "v"), durable="quorum")


def get() -> StoreCall[Any]:
    return reads.get("k", revision=0, freshness=LINEARIZABLE)


def keepalive() -> StoreCall[Any]:
    return leases.keepalive(5)


def run_call(
    driver: FakeDriver, runner: CallRunner, call: StoreCall[Any]
) -> tuple[list[SentCall], Any]:
    """Run a call. Return the requests that it sent, and its result or error."""
    first_new = len(driver.sent)
    deadline = driver.now + TIMEOUT
    try:
        result = driver.drive(runner.run(call, TIMEOUT), deadline)
    except errors.KvError as error:
        result = error
    assert driver.now <= deadline + 1e-6
    return driver.sent[first_new:], result
