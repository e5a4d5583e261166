"""The table of the procedures of the kv and admin programs.

A row has the types of a procedure, says which rights a call needs, and whether members may forward
it to each other. The row of a change also converts the arguments to a log command, and the
command's result to the reply. `KvService` needs no handler for it.
"""

from collections.abc import Callable
from dataclasses import dataclass
from hashlib import blake2b
from typing import Any, Final, Protocol, assert_never

from msgspec import Struct, msgpack

from kvstore._generated import admin, kv
from kvstore._generated.admin import ADMIN_V1
from kvstore.kvd._generated import command as commands
from kvstore.kvd.access.policy import ALL_KEYS, Operation, Rights
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.interface import random_id
from kvstore.kvd.mvcc.command_results import (
    CommandResult,
    CompactDone,
    DeleteDone,
    ErrorResult,
    IncrementDone,
    LeaseGranted,
    LeaseKept,
    LeaseRevoked,
    PutDone,
    RequestError,
    TxnDone,
)
from kvstore.kvd.service.limits import Limit, record_reached
from rpcgen_py import Procedure


class Arguments(Protocol):
    """The arguments of any procedure in the table."""

    @property
    def header(self) -> kv.kv_request_header: ...


class Outcome(Protocol):
    """The `result` in the reply of any procedure in the table."""

    @property
    def code(self) -> int: ...


@dataclass(frozen=True, slots=True)
class ChangeSpec[Args: Arguments, Done: CommandResult, Result: Outcome]:
    """The conversions between a write call and its log command.

    `command` creates the log command from the call's arguments. `result` creates the call's result
    from the command's, and from the number of nodes that have the change on disk. A change is
    `replay_safe` if a late duplicate does no harm, so that it needs no session over UDP.
    """

    command: Callable[[Args], commands.command_change]
    result: Callable[[Done, int], Result]
    replay_safe: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class ProcedureSpec[Args: Arguments, Reply: Struct]:
    """One procedure.

    `procedure` has its name and number, and packs its arguments and replies. `reply` creates the
    reply from a header and a result. `error_result` creates the result for a code and an error.
    `rights` returns what the policy must allow; if it is None, the caller must be an operator.
    A member takes a call from another member only if it `is_forwarded`.
    """

    procedure: Procedure[[Args], Reply]
    reply: Callable[[kv.kv_reply_header, Any], Reply]
    error_result: Callable[[int, kv.kv_error], Outcome]
    rights: Callable[[Args], Rights] | None
    is_forwarded: bool
    change: ChangeSpec[Args, Any, Any] | None


type AnySpec = ProcedureSpec[Any, Any]
"""Any row, for code that treats all procedures alike."""

type AnyChange = ChangeSpec[Any, Any, Any]
"""The `change` of any row that has one."""


def write_checksum(arg: Arguments, change: commands.command_change) -> int:
    """Return the `checksum` of `command_origin` for a call, whose command has this `change`.

    A retry may reach a node of another release, so the result must never change. It depends on the
    names of the fields, because MessagePack is encoded in C, at a fraction of the cost of XDR.
    """
    # If the client lets the node choose a lease's id, each attempt gets another one.
    write = (arg.lease, arg.ttl_ms) if isinstance(arg, kv.kv_lease_grant_args) else change
    data = msgpack.encode((arg.header.name_space, write))
    return int.from_bytes(blake2b(data, digest_size=8).digest())


def rejection_error(result: ErrorResult) -> RequestError:
    """Return the error for a command that the state machine has rejected."""
    # Not in the state machine, where every node would count it, and again after each restart.
    if result.reason == kv.KV_REASON_TOO_MANY_LEASES:
        record_reached(Limit.LEASES)
    elif result.code == kv.KV_SESSION_UNKNOWN:
        record_reached(Limit.SESSIONS)
    if result.code in {kv.KV_SESSION_UNKNOWN, kv.KV_OUTCOME_FORGOTTEN}:
        # This call changed nothing, but an earlier attempt may have.
        return NodeError(result.code, result.message, executed=kv.KV_EXECUTED_UNKNOWN)
    return RequestError(result.code, result.message, result.reason, result.lease)


# ---------------------------------------------------------------------- the rights that calls need

_STATUS_RIGHTS: Final = ((Operation.STATUS, None),)
_LEASE_RIGHTS: Final = ((Operation.LEASE, None),)
_COMPACT_RIGHTS: Final = ((Operation.COMPACT, None),)


def single_key_range(key: bytes) -> kv.kv_key_range:
    """Return the range of one key. An empty key is rejected later."""
    return kv.kv_key_range(kind=kv.KV_SINGLE, key=key, end=b"")


def txn_rights(arg: kv.kv_txn_args) -> Rights:
    """Return the rights that both branches of a transaction and its compares need."""
    op = arg.txn
    if not (op.compares or op.success or op.failure):  # it still shows the revision
        yield Operation.READ, None
    for compare in op.compares:
        yield Operation.READ, compare.keys
    for operation in (*op.success, *op.failure):
        match operation:
            case kv.kv_operation_KV_OPERATION_PUT(put=put_op):
                yield from _put_rights(put_op)
            case kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion):
                yield from _delete_rights(deletion)
            case kv.kv_operation_KV_OPERATION_RANGE(range=op_range):
                yield Operation.READ, op_range.keys
            case kv.kv_operation_default():
                pass  # it is rejected when it is proposed
            case _:
                assert_never(operation)


def _put_rights(op: kv.kv_put_op) -> Rights:
    if not op.key:  # rejected later
        return
    yield Operation.WRITE, single_key_range(op.key)
    if op.flags & kv.KV_PREVIOUS:
        yield Operation.READ, single_key_range(op.key)
    if op.lease:
        yield Operation.LEASE, None


def _delete_rights(op: kv.kv_delete_op) -> Rights:
    yield Operation.WRITE, op.keys
    if op.flags & kv.KV_PREVIOUS:
        yield Operation.READ, op.keys


def _increment_rights(arg: kv.kv_increment_args) -> Rights:
    if key := arg.increment.key:  # an empty one is rejected later
        yield Operation.WRITE, single_key_range(key)
        yield Operation.READ, single_key_range(key)


# ---------------------------------------------------------------------- the results of changes


def _put_result(result: PutDone, nodes: int) -> kv.kv_put_result:
    return kv.kv_put_result_KV_OK(
        kv.kv_put_ok(kv.kv_commit(result.revision, nodes), result.previous)
    )


def _delete_result(result: DeleteDone, nodes: int) -> kv.kv_delete_result:
    commit = kv.kv_commit(result.revision, nodes)
    return kv.kv_delete_result_KV_OK(kv.kv_delete_ok(commit, result.seen_revision, result.deleted))


def txn_result(result: TxnDone, nodes: int) -> kv.kv_txn_result:
    """Return the result of a transaction that `nodes` nodes have on disk."""
    commit = kv.kv_commit(result.revision, nodes)
    ok = kv.kv_txn_ok(commit, result.seen_revision, result.succeeded, result.results)
    return kv.kv_txn_result_KV_OK(ok)


def _increment_result(result: IncrementDone, nodes: int) -> kv.kv_increment_result:
    commit = kv.kv_commit(result.revision, nodes)
    return kv.kv_increment_result_KV_OK(kv.kv_increment_ok(commit, result.value))


def _compact_result(_result: CompactDone, _nodes: int) -> kv.kv_compact_result:
    return kv.kv_compact_result_KV_OK()


def _revoke_result(result: LeaseRevoked, nodes: int) -> kv.kv_lease_revoke_result:
    commit = kv.kv_commit(result.revision, nodes)
    return kv.kv_lease_revoke_result_KV_OK(kv.kv_lease_revoke_ok(commit, result.count))


def _grant_result(result: LeaseGranted, _: int) -> kv.kv_lease_grant_result:
    return kv.kv_lease_grant_result_KV_OK(kv.kv_lease_grant_ok(result.lease, result.ttl_ms))


def _keepalive_result(result: LeaseKept, _: int) -> kv.kv_lease_keepalive_result:
    return kv.kv_lease_keepalive_result_KV_OK(kv.kv_lease_keepalive_ok(result.ttl_ms))


def _grant(arg: kv.kv_lease_grant_args) -> commands.command_change:
    # The random id is chosen here, because a command must have the same result on every node.
    grant = commands.command_lease_grant(lease=arg.lease or random_id(), ttl_ms=arg.ttl_ms)
    return commands.command_change_COMMAND_LEASE_GRANT(grant=grant)


# ---------------------------------------------------------------------- the table


TABLE: Final[list[AnySpec]] = []
"""All rows. Each is a statement of its own below, so that mypy checks it."""


class _Procedure[Args, Reply](Protocol):
    """A `Procedure`, in a form from which mypy can infer the type of its argument."""

    def pack_args(self, arg: Args, /) -> bytes: ...
    def pack_result(self, reply: Reply, limit: int, /) -> bytes: ...


def _row[Args: Arguments, Reply: Struct, Result: Outcome, Done: CommandResult](
    procedure: _Procedure[Args, Reply],
    reply: Callable[[kv.kv_reply_header, Result], Reply],
    error_result: Callable[[int, kv.kv_error], Result],
    *,
    rights: Callable[[Args], Rights] | None,
    command: Callable[[Args], commands.command_change] | None = None,
    result: Callable[[Done, int], Result] | None = None,
    replay_safe: bool = False,
    is_forwarded: bool = False,
) -> ProcedureSpec[Args, Reply]:
    """Add a row. One with a `command` and a `result` is a change, which goes to the leader."""
    change = ChangeSpec(command, result, replay_safe) if command and result else None
    is_forwarded |= change is not None
    spec = ProcedureSpec(procedure, reply, error_result, rights, is_forwarded, change)  # type: ignore[arg-type]  # it is a `Procedure`
    TABLE.append(spec)
    return spec


def _no_rights(_: Arguments) -> Rights:
    return ()


# Members forward it to learn the leader's term, and the address of its status page.
STATUS: Final = _row(
    kv.KV_V1.KV_STATUS,
    kv.kv_status_reply,
    kv.kv_status_result_default,
    rights=lambda _: _STATUS_RIGHTS,
    is_forwarded=True,
)
GET: Final = _row(
    kv.KV_V1.KV_GET,
    kv.kv_get_reply,
    kv.kv_get_result_default,
    rights=lambda arg: ((Operation.READ, single_key_range(arg.key)),) if arg.key else (),
)
RANGE: Final = _row(
    kv.KV_V1.KV_RANGE,
    kv.kv_range_reply,
    kv.kv_range_result_default,
    rights=lambda arg: ((Operation.READ, arg.range.keys),),
)
WATCH: Final = _row(
    kv.KV_V1.KV_WATCH,
    kv.kv_watch_reply,
    kv.kv_watch_result_default,
    rights=lambda arg: [(Operation.READ, keys) for keys in arg.ranges or (ALL_KEYS,)],
)
LEASE_TTL: Final = _row(
    kv.KV_V1.KV_LEASE_TTL,
    kv.kv_lease_ttl_reply,
    kv.kv_lease_ttl_result_default,
    rights=lambda _: _LEASE_RIGHTS,
)
LEASE_LIST: Final = _row(
    kv.KV_V1.KV_LEASE_LIST,
    kv.kv_lease_list_reply,
    kv.kv_lease_list_result_default,
    rights=lambda _: _LEASE_RIGHTS,
)
SESSION_OPEN: Final = _row(
    kv.KV_V1.KV_SESSION_OPEN,
    kv.kv_session_open_reply,
    kv.kv_session_open_result_default,
    rights=_no_rights,
)

PUT: Final = _row(
    kv.KV_V1.KV_PUT,
    kv.kv_put_reply,
    kv.kv_put_result_default,
    rights=lambda arg: _put_rights(arg.put),
    command=lambda arg: commands.command_change_COMMAND_PUT(arg.put),
    result=_put_result,
)
DELETE: Final = _row(
    kv.KV_V1.KV_DELETE,
    kv.kv_delete_reply,
    kv.kv_delete_result_default,
    rights=lambda arg: _delete_rights(arg.deletion),
    command=lambda arg: commands.command_change_COMMAND_DELETE(arg.deletion),
    result=_delete_result,
)
TXN: Final = _row(
    kv.KV_V1.KV_TXN,
    kv.kv_txn_reply,
    kv.kv_txn_result_default,
    rights=txn_rights,
    command=lambda arg: commands.command_change_COMMAND_TXN(arg.txn),
    result=txn_result,
)
INCREMENT: Final = _row(
    kv.KV_V1.KV_INCREMENT,
    kv.kv_increment_reply,
    kv.kv_increment_result_default,
    rights=_increment_rights,
    command=lambda arg: commands.command_change_COMMAND_INCREMENT(arg.increment),
    result=_increment_result,
)
COMPACT: Final = _row(
    kv.KV_V1.KV_COMPACT,
    kv.kv_compact_reply,
    kv.kv_compact_result_default,
    rights=lambda _: _COMPACT_RIGHTS,
    command=lambda arg: commands.command_change_COMMAND_COMPACT(arg.revision),
    result=_compact_result,
)
LEASE_GRANT: Final = _row(
    kv.KV_V1.KV_LEASE_GRANT,
    kv.kv_lease_grant_reply,
    kv.kv_lease_grant_result_default,
    rights=lambda _: _LEASE_RIGHTS,
    command=_grant,
    result=_grant_result,
)
LEASE_REVOKE: Final = _row(
    kv.KV_V1.KV_LEASE_REVOKE,
    kv.kv_lease_revoke_reply,
    kv.kv_lease_revoke_result_default,
    rights=lambda _: _LEASE_RIGHTS,
    command=lambda arg: commands.command_change_COMMAND_LEASE_REVOKE(arg.lease),
    result=_revoke_result,
)
LEASE_KEEPALIVE: Final = _row(
    kv.KV_V1.KV_LEASE_KEEPALIVE,
    kv.kv_lease_keepalive_reply,
    kv.kv_lease_keepalive_result_default,
    rights=lambda _: _LEASE_RIGHTS,
    command=lambda arg: commands.command_change_COMMAND_LEASE_KEEPALIVE(arg.lease),
    result=_keepalive_result,
    replay_safe=True,
)

# The types of the reply and of its error, where several procedures share them.
_MEMBERS: Final = admin.admin_members_reply, admin.admin_members_result_default
_POLICY: Final = admin.admin_policy_reply, admin.admin_policy_result_default
_CALLER: Final = admin.admin_whoami_reply, admin.admin_whoami_result_default

MEMBER_LIST: Final = _row(ADMIN_V1.ADMIN_MEMBER_LIST, *_MEMBERS, rights=None, is_forwarded=True)
MEMBER_ADD: Final = _row(ADMIN_V1.ADMIN_MEMBER_ADD, *_MEMBERS, rights=None, is_forwarded=True)
MEMBER_PROMOTE: Final = _row(
    ADMIN_V1.ADMIN_MEMBER_PROMOTE, *_MEMBERS, rights=None, is_forwarded=True
)
MEMBER_REMOVE: Final = _row(ADMIN_V1.ADMIN_MEMBER_REMOVE, *_MEMBERS, rights=None, is_forwarded=True)
MOVE_LEADER: Final = _row(
    ADMIN_V1.ADMIN_MOVE_LEADER,
    admin.admin_move_leader_reply,
    admin.admin_move_leader_result_default,
    rights=None,
    is_forwarded=True,
)
SNAPSHOT: Final = _row(
    ADMIN_V1.ADMIN_SNAPSHOT,
    admin.admin_snapshot_reply,
    admin.admin_snapshot_result_default,
    rights=None,
)
HASH: Final = _row(
    ADMIN_V1.ADMIN_HASH, admin.admin_hash_reply, admin.admin_hash_result_default, rights=None
)
POLICY_GET: Final = _row(ADMIN_V1.ADMIN_POLICY_GET, *_POLICY, rights=None, is_forwarded=True)
POLICY_SET: Final = _row(ADMIN_V1.ADMIN_POLICY_SET, *_POLICY, rights=None, is_forwarded=True)
WHOAMI: Final = _row(ADMIN_V1.ADMIN_WHOAMI, *_CALLER, rights=_no_rights)
CHANGES: Final = _row(
    ADMIN_V1.ADMIN_CHANGES,
    admin.admin_changes_reply,
    admin.admin_changes_result_default,
    rights=_no_rights,
)
LOGIN: Final = _row(ADMIN_V1.ADMIN_LOGIN, *_CALLER, rights=_no_rights)

FORWARDED: Final = {
    (spec.procedure.program, spec.procedure.number): spec for spec in TABLE if spec.is_forwarded
}
"""The procedures that members forward to each other, by program and number."""

# fmt: off
_CODES: Final = (
    "OK", "NOT_FOUND", "INVALID", "TOO_LARGE", "COMPACTED", "FUTURE_REVISION", "UNSUPPORTED",
    "UNKNOWN_EXTENSION", "WRONG_CLUSTER", "DENIED", "BUSY", "DEADLINE", "NO_QUORUM",
    "NOT_LEADER", "SESSION_UNKNOWN", "SESSION_REQUIRED", "OUTCOME_FORGOTTEN", "LEASE_UNKNOWN",
    "LEASE_EXISTS", "NO_SPACE", "STALE", "UNAVAILABLE", "FAILED",
)
# fmt: on

CODE_NAMES: Final[dict[int, str]] = {getattr(kv, f"KV_{name}"): name.lower() for name in _CODES}
"""The names of the result codes for logs and metrics: `KV_NOT_FOUND` is "not_found"."""
