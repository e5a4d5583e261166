"""Checks of the invariants in the docstrings of `Replica` and `ProposalQueue`.

Unlike `guarantees`, they look at private state. They change nothing and read no clock, so they do
not affect a run. Call them between a replica's rounds, or once it has stopped.
"""

# ruff: noqa: SLF001 (the invariants are about private state)

from collections.abc import Iterator

from kvstore.kvd.engine.cluster.replica.proposals import ProposalQueue, ProposedChange, _request_id
from kvstore.kvd.engine.cluster.replica.replica import Replica


def broken_invariants(replica: Replica) -> Iterator[str]:
    """Yield a description of each invariant that does not hold."""
    lease = replica.read_coordinator.lease
    if (lease.expires_at or lease.published_expiry) and (
        replica.stopped or not replica.raft.is_leader
    ):
        yield "holds a read lease, but does not lead"
    if replica._failure_reason and replica.has_pending_requests:
        yield "has failed, but callers still wait"
    if replica.stopped:
        return
    applied_index = replica.state_machine.applied_index
    if not applied_index <= replica._invalidated_index == replica.raft.commit_index:
        yield "has not invalidated exactly the committed entries"
    if replica.applier.pending and not (replica._apply_queued or replica.applier.loading):
        yield "has entries to apply, but no slice is scheduled"
    yield from _broken_queue_invariants(replica.proposals, applied_index)


def _broken_queue_invariants(queue: ProposalQueue, applied_index: int) -> Iterator[str]:
    logged = {i: change for i, change in queue._in_log.items() if type(change) is ProposedChange}
    changes = [*queue.pending, *logged.values(), *[change for _, change, _, _ in queue.applied]]
    if len(set(changes)) != len(changes):
        yield "has a change in two places"
    if any(change.term for change in queue.pending):
        yield "has a pending change with an entry"
    if not all(change.term for change in logged.values()):
        yield "has a change in the log without a term"
    for request_id, index in queue._index_by_request.items():
        if index not in logged or _request_id(logged[index]) != request_id:
            yield f"expects a request at entry {index}, which does not have it"
    if any(index <= applied_index for index in (*logged, *queue._decoded)):
        yield "keeps the command of an applied entry"
    if queue.pending_bytes != sum(len(change.data) for change in queue.pending):
        yield "has miscounted its pending bytes"
