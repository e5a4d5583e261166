"""Mutants of the client, the service and the forwarder, with scenarios that expose them.

They are detected by the programs of `programs`.
"""

from typing import Any

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.client.base.flow import CHANGE, IDEMPOTENT, Flow
from kvstore.errors import KvError
from tests.simulation.mutants import mutant, replaces
from tests.simulation.programs import applications, lease_programs, watching_programs
from tests.simulation.programs.cluster import WRITERS, ProgramScenario
from tests.simulation.world import SECOND

_CALLS = "kvstore.client.calls"

PLAIN = ProgramScenario(duration=4 * SECOND, fault_interval=2 * SECOND, sessionless_share=0.0)
LOST_REPLIES = PLAIN.but(request_loss=0.2, program_pause=0.05, client_fault_interval=SECOND)
FORWARDED = LOST_REPLIES.but(one_address_share=1.0, applications=3, client_fault_interval=0)
LEASES = PLAIN.but(programs=(lease_programs.hold_lease, lease_programs.hold_lock))
LOCKS_AND_COMPACTION = PLAIN.but(
    programs=(lease_programs.hold_lock, applications.put, *[applications.compact] * 3), nodes=1,
    request_loss=0.12, client_fault_interval=0, cancel_share=0.0, duration=15 * SECOND,
    fault_interval=15 * SECOND, setback_outage_share=1.0,
)  # fmt: skip
WATCHES = PLAIN.but(programs=(*WRITERS, watching_programs.watch, watching_programs.watch))
COPIES = PLAIN.but(programs=(*WRITERS, applications.compact, *[watching_programs.follow] * 2))
PAGES = PLAIN.but(programs=(*WRITERS, applications.read_range, applications.get_many))

# ---------------------------------------------------------------------- writes


@mutant(LOST_REPLIES, "wrong executions")
@replaces(f"{_CALLS}.call_runner.CallRunner.run_until")
def retry_writes_without_session(run: Any, self: Any, call: Any, *rest: Any) -> Any:
    return run(self, call._replace(kind=IDEMPOTENT) if call.kind == CHANGE else call, *rest)


@mutant(LOST_REPLIES, "wrong outcomes")
@replaces(f"{_CALLS}.retry.RetryPlan.record_error")
def report_outcome_of_last_attempt(record: Any, self: Any, *rest: Any) -> None:
    self._may_have_executed = False
    record(self, *rest)


@mutant(LOST_REPLIES.but(max_sessions=1), "wrong executions")
@replaces(f"{_CALLS}.retry.RetryPlan.record_error")
def retry_write_in_new_session(record: Any, self: Any, error: KvError, now: float) -> None:
    if error.code == kv.KV_SESSION_UNKNOWN:
        self._may_have_executed = False
    record(self, error, now)


@mutant(FORWARDED.but(sessionless_share=1.0), "wrong outcomes", "wrong executions")
@replaces("kvstore.kvd.service.forwarding._no_reply_error")
def report_forwarded_write_as_not_executed(create_error: Any, *arguments: Any) -> Any:
    error = create_error(*arguments)
    error.executed = kv.KV_EXECUTED_NO
    return error


@mutant(LOST_REPLIES, "wrong executions")
@replaces("kvstore.kvd.service.kv_service.KvService._command")
def drop_session_of_transaction(create_command: Any, self: Any, request: Any) -> Any:
    if isinstance(request.arg, kv.kv_txn_args):
        request.header = replace(request.header, session=0)
    return create_command(self, request)


@mutant(PLAIN.but(programs=(applications.update,) * 3, program_pause=0.02), "wrong updates")
@replaces(f"{_CALLS}.read_modify_write._build_transaction")
def compare_only_first_key_of_update(build: Any, *arguments: Any) -> Any:
    transaction = build(*arguments)
    del transaction._compares[1:]
    return transaction


# ---------------------------------------------------------------------- reads


@mutant(FORWARDED.but(programs=(applications.put,) * 3, loss=0.1), "wrong reads")
@replaces(f"{_CALLS}.call_runner.CallRunner._record_change")
def forget_own_writes(*_: Any) -> None:
    pass


@mutant(PAGES, "wrong reads")
@replaces(f"{_CALLS}.reads.RangeCursor.advance")
def read_each_page_at_newest_revision(advance: Any, self: Any, page: Any) -> Any:
    return advance(self, page._replace(next=replace(page.next, revision=0)))


# ---------------------------------------------------------------------- watches


@mutant(WATCHES, "wrong events")
@replaces(f"{_CALLS}.watch_cursor.WatchCursor._fetch")
def resume_watch_after_revision_of_last_event(fetch: Any, *arguments: Any) -> Flow[Any]:
    """Skip the rest of a revision that a reply has ended partway through."""
    events, position = yield from fetch(*arguments)
    if events:
        position = kv.kv_watch_position(events[-1].item.mod_revision + 1, offset=0)
    return events, position


@mutant(COPIES, "wrong copies")
@replaces(f"{_CALLS}.watch_cursor.FollowCursor._restart_reading")
def keep_deleted_keys_after_compaction(restart: Any, self: Any) -> None:
    restart(self)
    self._unread_keys = set()


# ---------------------------------------------------------------------- leases and locks


@mutant(LEASES, "wrong expiries")
@replaces(f"{_CALLS}.leases.LeaseKeeper._send_grant")
def count_ttl_from_reply_to_grant(grant: Any, self: Any, runner: Any, deadline: Any) -> Flow[None]:
    yield from grant(self, runner, deadline)
    self._extend(runner.clock(), self.ttl)


@mutant(LEASES, "wrong expiries")
@replaces(f"{_CALLS}.leases.LeaseKeeper.renew")
def count_ttl_from_reply_to_renewal(
    renew: Any, self: Any, runner: Any, deadline: Any
) -> Flow[None]:
    yield from renew(self, runner, deadline)
    self._extend(runner.clock(), self.ttl)


@mutant(LOCKS_AND_COMPACTION, "wrong reports of a loss")
@replaces(f"{_CALLS}.locks.Candidate._read_key_ahead")
def read_queue_beyond_loss_of_lock(read: Any, self: Any, runner: Any, _deadline: Any) -> Any:
    """Wait for the whole timeout, when the holder checks its key after a compaction."""
    return read(self, runner, runner.deadline_in(10.0))


@mutant(LEASES.but(programs=(lease_programs.hold_lock,) * 3), "wrong holders", "wrong fencing")
@replaces(f"{_CALLS}.locks.Candidate._read_key_ahead")
def take_lock_when_key_ahead_is_deleted(read: Any, self: Any, *rest: Any) -> Flow[bytes | None]:
    """Overlook that the candidate ahead may have given up, while another one holds the lock."""
    has_waited = bool(self._queue_revision)
    key_ahead = yield from read(self, *rest)
    return None if has_waited else key_ahead
