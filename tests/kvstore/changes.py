"""Shorthand constructors for changes, commands and ranges. Omitted fields default to zero.

`put(b"k", b"v")` and `delete(prefix(b"k"))` return changes. `as_command` wraps one in a command.
"""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.log_commands import ANY_POLICY
from kvstore.kvd.service.in_process_calls import HEADER

Change = commands.command_change

# ---------------------------------------------------------------------- keys


def single(key: bytes) -> kv.kv_key_range:
    return kv.kv_key_range(kind=kv.KV_SINGLE, key=key, end=b"")


def prefix(key: bytes) -> kv.kv_key_range:
    return kv.kv_key_range(kind=kv.KV_PREFIX, key=key, end=b"")


def interval(key: bytes, end: bytes) -> kv.kv_key_range:
    return kv.kv_key_range(kind=kv.KV_INTERVAL, key=key, end=end)


EVERYTHING = prefix(b"")
PLAIN_RANGE = kv.kv_range_op(
    keys=EVERYTHING,
    revision=0,
    limit=0,
    want=kv.KV_WANT_ITEMS,
    sort=kv.KV_SORT_KEY,
    descending=False,
    min_create_revision=0,
    max_create_revision=0,
    min_mod_revision=0,
    max_mod_revision=0,
    page=kv.kv_page(revision=0, after=b""),
)


def range_op(keys: kv.kv_key_range = EVERYTHING, **fields: Any) -> kv.kv_range_op:
    """Return a range read of `keys`, by default at the current revision and sorted by key."""
    return msgspec.structs.replace(PLAIN_RANGE, keys=keys, **fields)


# ---------------------------------------------------------------------- key changes


def watch_args(
    *ranges: kv.kv_key_range, limit: int = 0, flags: int = 0, namespace: bytes = b""
) -> kv.kv_watch_args:
    """Return the arguments of a watch, for a node that gets the position separately."""
    header = msgspec.structs.replace(HEADER, name_space=namespace)
    return kv.kv_watch_args(header, ranges, kv.kv_watch_position(0, 0), limit, 0, flags)


def put_op(key: bytes, value: bytes = b"", lease: int = 0, flags: int = 0) -> kv.kv_put_op:
    return kv.kv_put_op(key=key, value=value, lease=lease, flags=flags)


def put(key: bytes, value: bytes = b"", lease: int = 0, flags: int = 0) -> Change:
    return commands.command_change_COMMAND_PUT(put=put_op(key, value, lease, flags))


def delete_op(keys: kv.kv_key_range = EVERYTHING, flags: int = 0) -> kv.kv_delete_op:
    return kv.kv_delete_op(keys=keys, flags=flags)


def delete(keys: kv.kv_key_range = EVERYTHING, flags: int = 0) -> Change:
    return commands.command_change_COMMAND_DELETE(deletion=delete_op(keys, flags))


def increment(key: bytes, by: int = 1) -> Change:
    return commands.command_change_COMMAND_INCREMENT(kv.kv_increment_op(key, by))


OPERATIONS: dict[type, Callable[..., kv.kv_operation]] = {
    kv.kv_put_op: kv.kv_operation_KV_OPERATION_PUT,
    kv.kv_delete_op: kv.kv_operation_KV_OPERATION_DELETE,
    kv.kv_range_op: kv.kv_operation_KV_OPERATION_RANGE,
}


def operation(op: Any) -> Any:
    """Wrap a put, delete or range as a transaction operation, unless it is already wrapped."""
    return OPERATIONS[type(op)](op) if type(op) in OPERATIONS else op


def txn_op(
    *success: Any, compares: Iterable[kv.kv_compare] = (), failure: Iterable[Any] = ()
) -> kv.kv_txn_op:
    return kv.kv_txn_op(
        compares=tuple(compares),
        success=tuple(map(operation, success)),
        failure=tuple(map(operation, failure)),
    )


def txn(*success: Any, **others: Any) -> Change:
    return commands.command_change_COMMAND_TXN(txn=txn_op(*success, **others))


def put_all(keys: Iterable[bytes], value: bytes = b"") -> Change:
    """Put several keys in one revision."""
    return txn(*(put_op(key, value) for key in keys))


def compare(
    keys: kv.kv_key_range, target: int, number: int = 0, value: bytes = b"", *, relation: int = 0
) -> kv.kv_compare:
    return kv.kv_compare(
        keys=keys, target=target, relation=relation or kv.KV_EQUAL, number=number, value=value
    )


def swap(key: bytes, expected: bytes | None, value: bytes, *more: Any) -> Change:
    """Compare and swap: if the key holds `expected` (None: absent), put `value` and run `more`."""
    target = kv.KV_TARGET_CREATE_REVISION if expected is None else kv.KV_TARGET_VALUE
    return txn(
        put_op(key, value), *more, compares=[compare(single(key), target, value=expected or b"")]
    )


def compact(revision: int) -> Change:
    return commands.command_change_COMMAND_COMPACT(revision=revision)


# ---------------------------------------------------------------------- leases and maintenance


def grant(lease: int, ttl_ms: int = 5000) -> Change:
    new_lease = commands.command_lease_grant(lease=lease, ttl_ms=ttl_ms)
    return commands.command_change_COMMAND_LEASE_GRANT(grant=new_lease)


def revoke(lease: int) -> Change:
    return commands.command_change_COMMAND_LEASE_REVOKE(revoked=lease)


def keepalive(lease: int) -> Change:
    return commands.command_change_COMMAND_LEASE_KEEPALIVE(kept=lease)


def expire(*leases: int, renewal: int = 0) -> Change:
    """Expire leases that have been renewed `renewal` times."""
    return expire_due(commands.command_expire(leases=leases, renewals=(renewal,) * len(leases)))


def expire_due(due: commands.command_expire) -> Change:
    """Expire the leases that a state machine has reported as due."""
    return commands.command_change_COMMAND_EXPIRE(expire=due)


def advance_lease_clock(elapsed_ms: int) -> Change:
    """Advance the lease clock."""
    return commands.command_change_COMMAND_CLOCK(elapsed_ms=elapsed_ms)


def alarm(
    node_id: int, kind: int = kv.KV_ALARM_NO_SPACE, *, raised: bool = True, message: str = ""
) -> Change:
    new_alarm = commands.command_alarm(kind=kind, node_id=node_id, raised=raised, message=message)
    return commands.command_change_COMMAND_ALARM(alarm=new_alarm)


def set_unix_time(second: int) -> Change:
    """Set the Unix time, which tells which sessions are abandoned."""
    return commands.command_change_COMMAND_TIME(second=second)


def feature_level(level: int) -> Change:
    return commands.command_change_COMMAND_FEATURE_LEVEL(level=level)


# ---------------------------------------------------------------------- commands


def as_command(
    change: Change,
    *,
    session: int = 0,
    session_opened: int = 1,
    sequence: int = 0,
    lowest_unanswered: int = 0,
    checksum: int = 0,
    policy: int = ANY_POLICY,
    caller: int = 0,
    namespace: bytes = b"",
    lease_rights: commands.command_rights | None = None,
) -> commands.command:
    """Return the command for a change. By default, it has no session and no policy applies."""
    origin = commands.command_origin(
        session=session,
        session_opened=session_opened if session else 0,
        sequence=sequence,
        lowest_unanswered=lowest_unanswered,
        checksum=checksum,
        policy=policy,
        caller=caller,
        name_space=namespace,
        lease_rights=lease_rights,
    )
    return commands.command(origin=origin, change=change)
