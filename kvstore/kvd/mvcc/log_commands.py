"""Commands in log entries: the table of their kinds, decoding, and checks that need no state.

The node that proposes a command checks it first. This keeps invalid commands out of the log, and
gives the client an early error. The state machine does not rely on these checks.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from struct import Struct
from typing import Any, Final, Literal, assert_never

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.compares import check_compare
from kvstore.kvd.mvcc.keyspace import CLUSTER, POLICY, bounds, positions_in
from kvstore.kvd.mvcc.leases import check_ttl, leases_of_puts
from kvstore.lock_keys import PREFIX, belongs_to_lease, lock_names

PUT_FLAGS: Final = kv.KV_PREVIOUS | kv.KV_KEEP_VALUE | kv.KV_KEEP_LEASE
DELETE_FLAGS: Final = kv.KV_PREVIOUS

ANY_POLICY: Final = (1 << 64) - 1
"""The `policy` in the origin of changes that every access policy allows.

For other changes, it is the revision of the policy that authorized them.
"""

_CLUSTER_ORIGIN: Final = commands.command_origin(
    session=0,
    session_opened=0,
    sequence=0,
    lowest_unanswered=0,
    checksum=0,
    policy=ANY_POLICY,
    caller=0,
    name_space=b"",
    lease_rights=None,
)
"""The origin of the cluster's own commands, which belong to no session."""


_ORIGIN: Final = Struct(">7Q")
"""All fields of `command_origin` up to the namespace."""
_PLAIN_PUT: Final = commands.COMMAND_PUT.to_bytes(12)
"""The bytes after `_ORIGIN` in most puts: the default namespace, no lease rights, and the kind."""
_PLAIN_PUT_END: Final = _ORIGIN.size + len(_PLAIN_PUT)


class UnknownCommandError(Exception):
    """A log entry with a command that this release does not know. The node must stop."""


def decode(entry: raft.entry) -> commands.command | None:
    """Decode the command in a normal entry. Return None for the first entry of a term.

    Raises `UnknownCommandError` for an unknown command version, and `XdrError` for invalid data.
    """
    if not entry.command_version:
        return None
    if entry.command_version != commands.COMMAND_VERSION:
        raise UnknownCommandError(
            f"it has command version {entry.command_version}, but only version "
            f"{commands.COMMAND_VERSION} is known"
        )
    data = entry.data
    if data.startswith(_PLAIN_PUT, _ORIGIN.size):
        # Fast path for the most common command, because every follower decodes every entry.
        size = len(data)
        put, end = kv.unpack_kv_put_op(data, _PLAIN_PUT_END, size)
        if end == size:
            session, opened, sequence, lowest, checksum, policy, caller = _ORIGIN.unpack_from(data)
            origin = commands.command_origin(
                session, opened, sequence, lowest, checksum, policy, caller, b"", None
            )
            return commands.command(origin, commands.command_change_COMMAND_PUT(put))
    return commands.command.from_xdr(data)


def cluster_command(change: commands.command_change) -> commands.command:
    """Return a command issued by the cluster itself rather than by a client."""
    return commands.command(origin=_CLUSTER_ORIGIN, change=change)


NOTHING: Final = cluster_command(commands.command_change_COMMAND_TXN(kv.kv_txn_op((), (), ())))
"""The command that changes nothing."""


def replace_policy(text: str, replaces: int) -> commands.command:
    """Return the command that replaces the access policy of revision `replaces` (0: there is none).

    It changes nothing if another policy is in force.
    """
    keys = kv.kv_key_range(kind=kv.KV_SINGLE, key=POLICY, end=b"")
    unchanged = kv.kv_compare(
        keys, target=kv.KV_TARGET_MOD_REVISION, relation=kv.KV_EQUAL, number=replaces, value=b""
    )
    put = kv.kv_put_op(key=POLICY, value=text.encode(), lease=0, flags=0)
    txn = kv.kv_txn_op(
        compares=(unchanged,), success=(kv.kv_operation_KV_OPERATION_PUT(put),), failure=()
    )
    change = commands.command_change_COMMAND_TXN(txn)
    return commands.command(replace(_CLUSTER_ORIGIN, name_space=CLUSTER), change)


# ---------------------------------------------------------------------- checks


def check_put(op: kv.kv_put_op) -> None:
    """Raise `RequestError` (KV_INVALID) if a put is invalid."""
    if not op.key:
        raise RequestError(kv.KV_INVALID, "the key is empty")
    if op.flags:
        _check_put_flags(op)
    if op.key.startswith(PREFIX) and not belongs_to_lease(op.key, op.lease):
        raise RequestError(
            kv.KV_INVALID,
            "keys that begin with __lock/ are reserved for locks and elections, which put "
            "__lock/NAME~LEASE under that lease; choose another key",
        )


def _check_put_flags(op: kv.kv_put_op) -> None:
    if op.flags & ~PUT_FLAGS:
        raise RequestError(kv.KV_INVALID, f"unknown put flags: {op.flags & ~PUT_FLAGS:#x}")
    if op.flags & kv.KV_KEEP_VALUE and op.value:
        raise RequestError(kv.KV_INVALID, "KV_KEEP_VALUE needs an empty value")
    if op.flags & kv.KV_KEEP_LEASE and op.lease:
        raise RequestError(kv.KV_INVALID, "KV_KEEP_LEASE needs lease 0")


def check_delete(op: kv.kv_delete_op) -> None:
    """Raise `RequestError` (KV_INVALID) if a delete is invalid."""
    # `lock_names` returns None if the range has ordinary keys too; such a delete skips lock keys.
    if lock_names(bounds(op.keys)) is not None:
        raise RequestError(
            kv.KV_INVALID,
            "keys that begin with __lock/ are reserved for locks and elections; to end one, revoke "
            "the lease that its key ends with",
        )
    if op.flags & ~DELETE_FLAGS:
        raise RequestError(kv.KV_INVALID, f"unknown delete flags: {op.flags & ~DELETE_FLAGS:#x}")


def _check_branch(operations: tuple[kv.kv_operation, ...]) -> None:
    put_keys: set[bytes] = set()
    deleted_ranges = []
    for operation in operations:
        match operation:
            case kv.kv_operation_KV_OPERATION_PUT(put=op):
                check_put(op)
                if op.key in put_keys:
                    raise RequestError(kv.KV_INVALID, "a transaction puts the same key twice")
                put_keys.add(op.key)
            case kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion):
                check_delete(deletion)
                deleted_ranges.append(bounds(deletion.keys))
            case kv.kv_operation_KV_OPERATION_RANGE(range=op_range):
                bounds(op_range.keys)  # raises `RequestError` if the range is invalid
            case kv.kv_operation_default():
                raise RequestError(kv.KV_INVALID, f"unknown kind of operation {operation.kind}")
            case _:
                assert_never(operation)
    keys = sorted(put_keys)
    if any(positions_in(keys, span) for span in deleted_ranges):
        raise RequestError(kv.KV_INVALID, "a transaction puts a key that it also deletes")


def _check_grant(change: commands.command_change_COMMAND_LEASE_GRANT) -> None:
    check_ttl(change.grant.ttl_ms)
    if not change.grant.lease or not change.grant.ttl_ms:
        raise RequestError(kv.KV_INVALID, "the ttl and the lease id must be above 0")


def only_reads(txn: kv.kv_txn_op) -> bool:
    """Return True if a transaction changes nothing, whichever branch runs."""
    return all(op.kind == kv.KV_OPERATION_RANGE for op in (*txn.success, *txn.failure))


def may_scan_history(txn: kv.kv_txn_op) -> bool:
    """Return True if a transaction reads a range of keys at an older revision.

    It may then have to skip many keys that were deleted before.
    """
    return any(
        isinstance(operation, kv.kv_operation_KV_OPERATION_RANGE)
        and operation.range.keys.kind != kv.KV_SINGLE
        and (operation.range.revision or operation.range.page.revision)
        for operation in (*txn.success, *txn.failure)
    )


# ---------------------------------------------------------------------- the kinds of commands

KeyChange = (
    commands.command_change_COMMAND_PUT
    | commands.command_change_COMMAND_DELETE
    | commands.command_change_COMMAND_TXN
    | commands.command_change_COMMAND_INCREMENT
)
"""The changes that name keys. `VersionedStore` applies them, and `StateMachine` all others."""


@dataclass(frozen=True, slots=True)
class KeyKind[K: KeyChange]:
    """A kind of `KeyChange`. Clients send it, so sessions protect it from being applied twice.

    `level` is the feature level that has introduced it. A node stops at a command that it does not
    know, so no leader proposes this one before all members support that level.

    `as_txn` returns a transaction that reads and writes every key, and uses every lease, that the
    change may. It is never run, so its values do not matter. The checks of reserved keys, of disk
    space and of leases look only at it. So does the shared memory, which would go on serving the
    old value of a key that is missing there. Only a lease that the change takes from the state may
    be missing: `WriteBatch` checks it, and the etcd engine must do the same.
    """

    arm: type[K]
    level: int
    as_txn: Callable[[K], kv.kv_txn_op]


@dataclass(frozen=True, slots=True)
class OtherKind[C: commands.command_change]:
    """A kind of command that names no keys. `level` is as in `KeyKind`.

    Sessions protect the commands of a `"client"` from being applied twice. One that `adds_data` is
    rejected when space is short. One that `ends_leases` deletes their keys. `lease` returns the
    existing lease that it uses, on whose keys the caller needs rights. `check` raises
    `RequestError` if it is invalid in every state.
    """

    arm: type[C]
    level: int
    sender: Literal["client", "leader"]
    adds_data: bool
    ends_leases: bool
    lease: Callable[[C], int] | None
    check: Callable[[C], None] | None


def _txn_of(*operations: kv.kv_operation) -> kv.kv_txn_op:
    return kv.kv_txn_op(compares=(), success=operations, failure=())


def _leader_kind[C: commands.command_change](
    arm: type[C], level: int, *, ends_leases: bool
) -> OtherKind[C]:
    return OtherKind(
        arm, level, "leader", adds_data=False, ends_leases=ends_leases, lease=None, check=None
    )


# Each row is a statement of its own, because mypy would not check the rows of a tuple of `Any`.
KINDS: Final[dict[int, KeyKind[Any] | OtherKind[Any]]] = {}
"""A row for each kind in command.x, by its number."""


def _add[K: KeyChange, C: commands.command_change](row: KeyKind[K] | OtherKind[C]) -> None:
    KINDS[row.arm.kind] = row


_add(
    KeyKind(
        commands.command_change_COMMAND_PUT,
        level=1,
        as_txn=lambda change: _txn_of(kv.kv_operation_KV_OPERATION_PUT(change.put)),
    )
)
_add(
    KeyKind(
        commands.command_change_COMMAND_DELETE,
        level=1,
        as_txn=lambda change: _txn_of(kv.kv_operation_KV_OPERATION_DELETE(change.deletion)),
    )
)
_add(KeyKind(commands.command_change_COMMAND_TXN, level=1, as_txn=lambda change: change.txn))
_add(
    KeyKind(
        commands.command_change_COMMAND_INCREMENT,
        level=2,
        as_txn=lambda change: _txn_of(
            kv.kv_operation_KV_OPERATION_PUT(kv.kv_put_op(change.increment.key, b"", 0, 0))
        ),
    )
)
_add(
    OtherKind(
        commands.command_change_COMMAND_COMPACT,
        level=1,
        sender="client",
        adds_data=False,
        ends_leases=False,
        lease=None,
        check=None,
    )
)
_add(
    OtherKind(
        commands.command_change_COMMAND_LEASE_GRANT,
        level=1,
        sender="client",
        adds_data=True,
        ends_leases=False,
        lease=None,
        check=_check_grant,
    )
)
_add(
    OtherKind(
        commands.command_change_COMMAND_LEASE_REVOKE,
        level=1,
        sender="client",
        adds_data=False,
        ends_leases=True,
        lease=lambda change: change.revoked,
        check=None,
    )
)
_add(
    OtherKind(
        commands.command_change_COMMAND_LEASE_KEEPALIVE,
        level=1,
        sender="client",
        adds_data=False,
        ends_leases=False,
        lease=lambda change: change.kept,
        check=None,
    )
)
_add(_leader_kind(commands.command_change_COMMAND_EXPIRE, level=1, ends_leases=True))
_add(_leader_kind(commands.command_change_COMMAND_CLOCK, level=1, ends_leases=False))
_add(_leader_kind(commands.command_change_COMMAND_ALARM, level=1, ends_leases=False))
_add(_leader_kind(commands.command_change_COMMAND_FEATURE_LEVEL, level=1, ends_leases=False))
_add(_leader_kind(commands.command_change_COMMAND_TIME, level=1, ends_leases=False))

# ---------------------------------------------------------------------- what follows from the table

FEATURE_LEVEL_MAX: Final = max(row.level for row in KINDS.values())
"""The highest feature level of this release. The node stops if the cluster enables a higher one."""

CLIENT_KINDS: Final = frozenset(
    kind for kind, row in KINDS.items() if isinstance(row, KeyKind) or row.sender == "client"
)
"""The kinds of commands that sessions protect."""

KEYLESS_KINDS: Final = frozenset(
    kind for kind, row in KINDS.items() if isinstance(row, OtherKind) and not row.ends_leases
)
"""The kinds of commands that change no keys."""


def check_change(change: commands.command_change) -> None:
    """Raise `RequestError` (KV_INVALID) if a change is invalid regardless of the state."""
    row = KINDS[change.kind]
    if isinstance(row, KeyKind):
        txn = row.as_txn(change)
        for compare in txn.compares:
            check_compare(compare)
        for branch in filter(None, (txn.success, txn.failure)):
            _check_branch(branch)
    elif row.check is not None:
        row.check(change)


def takes_space(change: commands.command_change) -> bool:
    """Return True if a change may add data, so that it is rejected when space is short."""
    if type(change) is commands.command_change_COMMAND_PUT:  # the same answer, but sooner
        return True
    row = KINDS[change.kind]
    if isinstance(row, OtherKind):
        return row.adds_data
    txn = row.as_txn(change)
    return any(op.kind == kv.KV_OPERATION_PUT for op in (*txn.success, *txn.failure))


def leases_of(change: commands.command_change) -> list[int]:
    """Return the leases that a change revokes or renews, or that it names for its keys."""
    row = KINDS[change.kind]
    if isinstance(row, OtherKind):
        return [] if row.lease is None else [row.lease(change)]
    txn = row.as_txn(change)
    return leases_of_puts((*txn.success, *txn.failure))


def may_scan_keys(change: commands.command_change) -> bool:
    """Return True if a change may have to read more keys than it names."""
    row = KINDS[change.kind]
    if isinstance(row, OtherKind):
        return row.ends_leases
    txn = row.as_txn(change)
    key_ranges = [compare.keys for compare in txn.compares]
    for operation in (*txn.success, *txn.failure):
        if isinstance(operation, kv.kv_operation_KV_OPERATION_DELETE):
            key_ranges.append(operation.deletion.keys)
        elif isinstance(operation, kv.kv_operation_KV_OPERATION_RANGE):
            key_ranges.append(operation.range.keys)
    return any(keys.kind != kv.KV_SINGLE for keys in key_ranges)


def touched_keys(change: commands.command_change) -> Iterable[bytes] | None:
    """Return all keys that a change may affect.

    Return None if the keys depend on the state, as for ranges and leases.
    """
    if type(change) is commands.command_change_COMMAND_PUT:  # the same answer, but sooner
        return (change.put.key,)
    row = KINDS[change.kind]
    if isinstance(row, OtherKind):
        return None if row.ends_leases else ()
    txn, keys = row.as_txn(change), []
    for operation in (*txn.success, *txn.failure):
        if isinstance(operation, kv.kv_operation_KV_OPERATION_PUT):
            keys.append(operation.put.key)
        elif isinstance(operation, kv.kv_operation_KV_OPERATION_DELETE):
            if operation.deletion.keys.kind != kv.KV_SINGLE:
                return None
            keys.append(operation.deletion.keys.key)
        elif not isinstance(operation, kv.kv_operation_KV_OPERATION_RANGE):
            return None
    return keys
