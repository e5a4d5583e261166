"""Results of commands, and the limits that affect them. Both are the same on every node.

Snapshots store results for retried changes, so results are structs from interfaces/command.x.

The limits must not become settings: with different limits, nodes would compute different states. To
change one, add a command version.
"""

from collections.abc import Iterable
from itertools import chain
from typing import Final, assert_never

import msgspec

from _sunrpc_stdlib.pickling import PicklableError
from kvstore._generated import kv
from kvstore.kvd._generated import command as commands


class RequestError(PicklableError):
    """The rejection of a command or read. Nothing was changed.

    `code` is an error code of kv.x, and the other attributes are the fields of `kv_error`. Only
    people read `message`, which names neither the lease nor the outcome, since clients add those.
    """

    # `NodeError` overrides these per instance.
    retry_after_ms = 0
    executed = kv.KV_EXECUTED_NO
    leader_address = ""
    unreachable: tuple[kv.kv_node, ...] = ()

    def __init__(self, code: int, message: str, reason: int = 0, lease: int = 0) -> None:
        super().__init__(message)
        self.code = code
        self.message = message
        self.reason = reason
        self.lease = lease

    def to_result(self) -> ErrorResult:
        """Return the error as the result of a command."""
        return ErrorResult(self.code, self.message, self.reason, self.lease)


ErrorResult = commands.command_refused
"""A `RequestError` as a value."""


def rejection_result(code: int, message: str, reason: int = kv.KV_REASON_NONE) -> ErrorResult:
    """Return the result of a rejected command that concerns no lease."""
    return ErrorResult(code, message, reason, lease=0)


POLICY_CHANGED: Final = rejection_result(
    kv.KV_BUSY, "the access policy has changed since the call was checked; try again"
)
"""The result of a change that was authorized under an outdated access policy."""

SEQUENCE_REUSED: Final = rejection_result(
    kv.KV_INVALID,
    "the session has already used this sequence number for a different write; give each write its "
    "own number, and open a new session after a fork",
)
"""The result of a change whose checksum differs from the one stored for its sequence number."""

PutDone = commands.command_put_done
"""The result of a put. `previous` is set if it was requested and the key existed."""

DeleteDone = commands.command_delete_done
"""The result of a delete. `revision` is 0 if no key was deleted."""

TxnDone = commands.command_txn_done
"""The result of a transaction. `revision` is 0 if nothing was changed."""

IncrementDone = commands.command_increment_done
"""The result of an increment, with the new value."""

LeaseGranted = commands.command_lease_granted
"""The result of a lease grant. `ttl_ms` may be longer than requested."""

LeaseRevoked = commands.command_lease_revoked
"""The result of a lease revocation. `revision` is 0 if the lease had no keys."""

LeaseKept = commands.command_lease_kept
"""The result of a lease renewal. `ttl_ms` counts from the renewal, on the replicated clock."""

CompactDone = commands.command_result_COMMAND_COMPACT
"""The result of a compaction. The compacted revision is now the requested one, or a later one."""


class MaintenanceDone(msgspec.Struct, frozen=True, gc=False):
    """The result of the cluster's own commands: time, expiry, alarms and feature level."""


CommandResult = (
    PutDone
    | DeleteDone
    | TxnDone
    | IncrementDone
    | ErrorResult
    | CompactDone
    | LeaseGranted
    | LeaseRevoked
    | LeaseKept
    | MaintenanceDone
)


def to_record(result: CommandResult) -> commands.command_result:  # noqa: C901, RUF100 (one case for each kind)
    """Return the form in which a snapshot stores the result of a client's command."""
    record: commands.command_result
    match result:
        case PutDone():
            record = commands.command_result_COMMAND_PUT(result)
        case DeleteDone():
            record = commands.command_result_COMMAND_DELETE(result)
        case TxnDone():
            record = commands.command_result_COMMAND_TXN(result)
        case IncrementDone():
            record = commands.command_result_COMMAND_INCREMENT(result)
        case ErrorResult():
            record = commands.command_result_RESULT_REFUSED(result)
        case CompactDone():
            record = result
        case LeaseGranted():
            record = commands.command_result_COMMAND_LEASE_GRANT(result)
        case LeaseRevoked():
            record = commands.command_result_COMMAND_LEASE_REVOKE(result)
        case LeaseKept():
            record = commands.command_result_COMMAND_LEASE_KEEPALIVE(result)
        case MaintenanceDone():
            raise TypeError("internal commands cannot be sent in a session")
        case _:
            assert_never(result)
    return record


def from_record(record: commands.command_result) -> CommandResult:
    """Return the result that `to_record` has converted."""
    if isinstance(record, CompactDone):
        return record
    result: CommandResult = msgspec.structs.astuple(record)[0]  # an arm of a union has one field
    return result


def items_in(result: kv.kv_operation_result) -> tuple[kv.kv_item, ...]:
    """Return the items that one operation of a transaction returned."""
    match result:
        case kv.kv_operation_result_KV_OPERATION_PUT(previous=previous):
            return () if previous is None else (previous,)
        case kv.kv_operation_result_KV_OPERATION_DELETE(deleted=deleted):
            return deleted.previous
        case kv.kv_operation_result_KV_OPERATION_RANGE(range=reply):
            return reply.items
        case kv.kv_operation_result_default():
            return ()
        case _:
            assert_never(result)


def items_of(result: CommandResult) -> Iterable[kv.kv_item]:
    """Return the items that a command returned. The limits of sessions and replies count them."""
    match result:
        case PutDone(previous=previous):
            return () if previous is None else (previous,)
        case DeleteDone(deleted=deleted):
            return deleted.previous
        case TxnDone(results=results):
            return chain.from_iterable(map(items_in, results))
        case (
            IncrementDone()
            | ErrorResult()
            | CompactDone()
            | LeaseGranted()
            | LeaseRevoked()
            | LeaseKept()
            | MaintenanceDone()
        ):
            return ()
        case _:
            assert_never(result)


def items_size(items: Iterable[kv.kv_item]) -> int:
    """Return the bytes of keys and values, which count towards the limit of a reply."""
    return sum([len(item.key) + len(item.value) for item in items])


CLOCK_STEP_MAX_MS: Final = 10_000
"""Maximum time that one command adds to the replicated clock, which may lag but never be ahead."""

TTL_MIN_MS: Final = 1000
"""Shorter times to live are extended to this."""

LEASE_TTL_MAX_MS: Final = 9_000_000_000_000
"""The maximum time to live, the same as in etcd."""

LEASES_MAX: Final = 100_000

LEASE_KEYS_MAX: Final = 10_000
"""Maximum number of keys attached to one lease. They are all deleted in one change."""

SESSIONS_MAX: Final = kv.KV_SESSIONS_MAX

SESSION_RESULTS_MAX: Final = kv.KV_SESSION_OUTCOMES_MAX

SESSION_RESULT_BYTES_MAX: Final = 1 << 20
"""A session whose results reach this size accepts only its oldest unanswered change."""

RESULT_BYTES_MAX: Final = 64 << 20
"""If the results of all sessions exceed this size, some sessions are evicted."""

COMPACTED_RESULT_BYTES_MAX: Final = 8 << 20
"""Above this size, large results last only as long as the history, which fits every member."""

RESULT_OVERHEAD: Final = 128
"""Bytes charged for each result in addition to its keys, values and messages."""
