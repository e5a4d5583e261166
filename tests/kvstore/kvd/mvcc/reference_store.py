"""A reference implementation of the store's keys, as simple as possible.

It has no index, and each revision has its own copy of the state. It follows kv.x, and takes only
types and constants from the product.
"""

from collections.abc import Container, Iterable
from dataclasses import dataclass
from operator import attrgetter
from typing import assert_never

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.command_results import (
    CommandResult,
    DeleteDone,
    ErrorResult,
    IncrementDone,
    PutDone,
    RequestError,
    TxnDone,
)

State = dict[tuple[bytes, bytes], kv.kv_item]
"""The items by namespace and key."""

Outcome = CommandResult | int
"""The result of a command, or only the code of its error."""

KeyChange = (
    commands.command_change_COMMAND_PUT
    | commands.command_change_COMMAND_DELETE
    | commands.command_change_COMMAND_TXN
    | commands.command_change_COMMAND_INCREMENT
)

SORT_FIELDS = ("key", "key_version", "create_revision", "mod_revision", "value")
"""The fields of an item, in the order of the `KV_SORT_*` constants."""

_LOCK_PREFIX = b"__lock/"
_NO_ITEM = kv.kv_item(b"", b"", 0, 0, 0, 0)
"""The item that stands in for an empty range in a comparison."""


@dataclass(frozen=True)
class Limits:
    """The limits that affect results. A test that lowers one must also patch the product's."""

    reply_bytes: int = kv.KV_REPLY_MAX
    leases: int = 100_000
    keys_per_lease: int = 10_000
    results_per_session: int = kv.KV_SESSION_OUTCOMES_MAX
    bytes_per_session: int = 1 << 20
    bytes_of_all_sessions: int = 64 << 20
    bytes_after_compaction: int = 8 << 20
    abandoned_after: int = 600
    """The number of seconds after which an idle session is the first to be evicted."""


DEFAULT_LIMITS = Limits()


def outcome_of(result: CommandResult) -> Outcome:
    """Return a result in the form of the reference, which knows only the code of an error."""
    return result.code if isinstance(result, ErrorResult) else result


def matches(keys: kv.kv_key_range, key: bytes) -> bool:
    if keys.kind == kv.KV_SINGLE:
        return key == keys.key
    if keys.kind == kv.KV_PREFIX:
        return key.startswith(keys.key)
    return keys.key <= key and (not keys.end or key < keys.end)


def size_of(items: Iterable[kv.kv_item]) -> int:
    return sum(len(item.key) + len(item.value) for item in items)


def tombstone(key: bytes, revision: int) -> kv.kv_item:
    return kv.kv_item(
        key=key, value=b"", create_revision=0, mod_revision=revision, key_version=0, lease=0
    )


def returned_items(result: object) -> tuple[kv.kv_item, ...]:
    """Return the items in the result of a command, or of one operation of a transaction."""
    match result:
        case PutDone(previous=item) | kv.kv_operation_result_KV_OPERATION_PUT(previous=item):
            return () if item is None else (item,)
        case DeleteDone(deleted=done) | kv.kv_operation_result_KV_OPERATION_DELETE(deleted=done):
            return done.previous
        case kv.kv_operation_result_KV_OPERATION_RANGE(range=page):
            return page.items
        case TxnDone(results=replies):
            return tuple(item for reply in replies for item in returned_items(reply))
        case _:
            return ()


def puts_in(operations: Iterable[kv.kv_operation]) -> list[kv.kv_put_op]:
    return [op.put for op in operations if isinstance(op, kv.kv_operation_KV_OPERATION_PUT)]


def is_ambiguous(operations: tuple[kv.kv_operation, ...]) -> bool:
    """Return True if a branch of a transaction puts a key twice, or also deletes it."""
    keys = [put.key for put in puts_in(operations)]
    return len(set(keys)) < len(keys) or any(
        isinstance(operation, kv.kv_operation_KV_OPERATION_DELETE)
        and any(matches(operation.deletion.keys, key) for key in keys)
        for operation in operations
    )


def check_lease_rights(
    state: State, leases: Container[int], rights: commands.command_rights | None
) -> None:
    """Raise `RequestError` (KV_DENIED) if one of `leases` has a key that is not in `rights`."""
    if rights is None:
        return
    for (space, key), item in state.items():
        is_allowed = any(
            span.start <= key and (not span.stop or key < span.stop)
            for rule in rights.rules
            if not rule.namespaces or space in rule.namespaces
            for span in rule.spans
        )
        if item.lease and item.lease in leases and not is_allowed:
            raise RequestError(kv.KV_DENIED, "")


class ReferenceStore:
    """A store that keeps the complete state of each revision.

    `states[r]` is the state at revision `r`, and `events[r]` lists its changes in order. `leases`
    holds the ids of the leases that a put may use.
    """

    def __init__(self, leases: Container[int] = (), limits: Limits = DEFAULT_LIMITS) -> None:
        self.states: list[State] = [{}, {}]  # a new store is at revision 1
        self.events: list[list[tuple[bytes, kv.kv_item]]] = [[], []]
        self.leases = leases
        self.limits = limits
        self.compacted_revision = 0
        self._events: list[tuple[bytes, kv.kv_item]] = []

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def apply(self, command: commands.command) -> Outcome:
        """Apply a command. Return its result, or an error code if it is rejected."""
        old, origin = self.states[-1], command.origin
        state, self._events = dict(old), []
        assert isinstance(command.change, KeyChange)
        try:
            check_lease_rights(old, _named_leases(command.change), origin.lease_rights)
            result = self._write(state, origin.name_space, command.change)
            # This also holds for a kind of command that finds the lease in the state.
            check_lease_rights(old, self._attached_leases(old), origin.lease_rights)
        except RequestError as error:
            return error.code
        if self._events:
            self.states.append(state)
            self.events.append(self._events)
        return result

    def _attached_leases(self, old: State) -> set[int]:
        """Return the leases to which the current command has attached a key."""
        return {
            item.lease
            for space, item in self._events
            if (space, item.key) not in old or old[space, item.key].lease != item.lease
        }

    def _write(self, state: State, space: bytes, change: KeyChange) -> CommandResult:
        seen = self.revision
        match change:
            case commands.command_change_COMMAND_PUT(put=put):
                if put.lease and put.lease not in self.leases:
                    raise RequestError(kv.KV_LEASE_UNKNOWN, "")
                return PutDone(seen + 1, self._put(state, space, put))
            case commands.command_change_COMMAND_DELETE(deletion=deletion):
                deleted = self._delete(state, space, deletion)
                return DeleteDone(seen + 1 if self._events else 0, seen, deleted)
            case commands.command_change_COMMAND_TXN(txn=txn):
                holds = all(
                    _holds(item, compare)
                    for compare in txn.compares
                    for item in items_in(state, space, compare.keys) or [_NO_ITEM]
                )
                replies = self._transact(state, space, txn.success if holds else txn.failure)
                return TxnDone(seen + 1 if self._events else 0, seen, holds, replies)
            case commands.command_change_COMMAND_INCREMENT(increment=increment):
                return IncrementDone(seen + 1, self._increment(state, space, increment))
            case _:
                assert_never(change)

    def _put(self, state: State, space: bytes, op: kv.kv_put_op) -> kv.kv_item | None:
        revision = self.revision + 1
        old = state.get((space, op.key))
        if old is None and op.flags & (kv.KV_KEEP_VALUE | kv.KV_KEEP_LEASE):
            raise RequestError(kv.KV_NOT_FOUND, "")
        keeps_value = old is not None and op.flags & kv.KV_KEEP_VALUE
        lease = old.lease if old is not None and op.flags & kv.KV_KEEP_LEASE else op.lease
        if lease and lease not in self.leases:
            raise RequestError(kv.KV_LEASE_UNKNOWN, "")
        state[space, op.key] = kv.kv_item(
            key=op.key,
            value=old.value if old is not None and keeps_value else op.value,
            create_revision=revision if old is None else old.create_revision,
            mod_revision=revision,
            key_version=1 if old is None else old.key_version + 1,
            lease=lease,
        )
        if lease and sum(i.lease == lease for i in state.values()) > self.limits.keys_per_lease:
            raise RequestError(kv.KV_TOO_LARGE, "")
        self._events.append((space, state[space, op.key]))
        return old if op.flags & kv.KV_PREVIOUS else None

    def _increment(self, state: State, space: bytes, op: kv.kv_increment_op) -> int:
        old = state.get((space, op.key), replace(_NO_ITEM, value=b"0"))
        text = old.value.strip()
        digits = text[1:] if text[:1] in {b"-", b"+"} else text
        if len(old.value) > 64 or not digits.isdigit():
            raise RequestError(kv.KV_INVALID, "")
        total = int(text) + op.by
        if not all(-(2**63) <= number < 2**63 for number in (int(text), total)):
            raise RequestError(kv.KV_INVALID, "")
        self._put(state, space, kv.kv_put_op(op.key, str(total).encode(), old.lease, 0))
        return total

    def _delete(self, state: State, space: bytes, op: kv.kv_delete_op) -> kv.kv_deleted:
        items = [i for i in items_in(state, space, op.keys) if not i.key.startswith(_LOCK_PREFIX)]
        previous = tuple(items) if op.flags & kv.KV_PREVIOUS else ()
        if size_of(previous) > self.limits.reply_bytes:
            raise RequestError(kv.KV_TOO_LARGE, "")
        for item in items:
            del state[space, item.key]
            self._events.append((space, tombstone(item.key, self.revision + 1)))
        return kv.kv_deleted(len(items), previous)

    def _transact(
        self, state: State, space: bytes, operations: tuple[kv.kv_operation, ...]
    ) -> tuple[kv.kv_operation_result, ...]:
        replies: list[kv.kv_operation_result] = []
        read_errors = []  # errors of later puts come first
        for operation in operations:
            match operation:
                case kv.kv_operation_KV_OPERATION_PUT(put=put):
                    previous = self._put(state, space, put)
                    replies.append(kv.kv_operation_result_KV_OPERATION_PUT(previous))
                case kv.kv_operation_KV_OPERATION_DELETE(deletion=deletion):
                    deleted = self._delete(state, space, deletion)
                    replies.append(kv.kv_operation_result_KV_OPERATION_DELETE(deleted))
                case kv.kv_operation_KV_OPERATION_RANGE(range=op) if op.revision > self.revision:
                    read_errors.append(kv.KV_FUTURE_REVISION)
                case kv.kv_operation_KV_OPERATION_RANGE(range=op):
                    if 0 < (op.page.revision or op.revision) < self.compacted_revision:
                        read_errors.append(kv.KV_COMPACTED)
                    else:
                        page = self._read_in_txn(state, space, op)
                        replies.append(kv.kv_operation_result_KV_OPERATION_RANGE(page))
                case kv.kv_operation_default():
                    raise AssertionError(f"`check_change` rejects {operation}")
                case _:
                    assert_never(operation)
            if sum(size_of(returned_items(reply)) for reply in replies) > self.limits.reply_bytes:
                raise RequestError(kv.KV_TOO_LARGE, "")
        if read_errors:
            raise RequestError(read_errors[0], "")
        return tuple(replies)

    def _read_in_txn(self, state: State, space: bytes, op: kv.kv_range_op) -> kv.kv_range_ok:
        """Return a page with the number of all keys in its range. `state` is the newest."""
        if revision := op.page.revision or op.revision:
            state = self.states[revision]
        page = self._page(state, space, op, revision or self.revision + bool(self._events))
        if op.want == kv.KV_WANT_COUNT:
            return page
        if page.more and not op.limit:
            raise RequestError(kv.KV_TOO_LARGE, "")
        return replace(page, count=len(items_in(state, space, op.keys)))

    # ------------------------------------------------------------------ reads

    def items(self, space: bytes, keys: kv.kv_key_range, revision: int) -> list[kv.kv_item]:
        return items_in(self.states[revision], space, keys)

    def read(self, space: bytes, op: kv.kv_range_op, revision: int) -> kv.kv_range_ok:
        """Return a page of a range at a revision."""
        return self._page(self.states[revision], space, op, revision)

    def _page(
        self, state: State, space: bytes, op: kv.kv_range_op, revision: int
    ) -> kv.kv_range_ok:
        items = items_in(state, space, op.keys)
        if after := op.page.after:
            items = [i for i in items if (i.key < after if op.descending else i.key > after)]
        items.sort(key=attrgetter(SORT_FIELDS[op.sort]), reverse=op.descending)
        selected = [
            replace(item, value=b"") if op.want == kv.KV_WANT_KEYS else item
            for item in items
            if op.min_create_revision <= item.create_revision
            and item.create_revision <= (op.max_create_revision or revision)
            and op.min_mod_revision <= item.mod_revision <= (op.max_mod_revision or revision)
        ]
        next_page = kv.kv_page(0, b"")
        if op.want == kv.KV_WANT_COUNT:
            return kv.kv_range_ok(
                revision, more=False, next=next_page, count=len(selected), items=()
            )
        page = selected[: op.limit or None]
        while len(page) > 1 and size_of(page) > self.limits.reply_bytes:
            page.pop()
        has_more = len(page) < len(selected)
        if has_more and op.sort == kv.KV_SORT_KEY:
            keys = [item.key for item in items]
            next_page = kv.kv_page(revision, keys[keys.index(selected[len(page)].key) - 1])
        return kv.kv_range_ok(revision, has_more, next_page, 0, tuple(page))


def items_in(state: State, space: bytes, keys: kv.kv_key_range) -> list[kv.kv_item]:
    items = [item for (owner, key), item in state.items() if owner == space and matches(keys, key)]
    return sorted(items, key=attrgetter("key"))


def _named_leases(change: KeyChange) -> set[int]:
    """Return the leases of a change's puts, whichever branch they are in."""
    if isinstance(change, commands.command_change_COMMAND_TXN):
        return {put.lease for put in puts_in((*change.txn.success, *change.txn.failure))}
    return {change.put.lease} if isinstance(change, commands.command_change_COMMAND_PUT) else set()


def _holds(item: kv.kv_item, compare: kv.kv_compare) -> bool:
    if compare.target == kv.KV_TARGET_VALUE:
        if item is _NO_ITEM:
            return False
        sign = (item.value > compare.value) - (item.value < compare.value)
    else:
        actual = {
            kv.KV_TARGET_KEY_VERSION: item.key_version,
            kv.KV_TARGET_CREATE_REVISION: item.create_revision,
            kv.KV_TARGET_MOD_REVISION: item.mod_revision,
            kv.KV_TARGET_LEASE: int.from_bytes(item.lease.to_bytes(8), signed=True),  # as in etcd
        }[compare.target]
        sign = actual - compare.number
    return {
        kv.KV_EQUAL: sign == 0,
        kv.KV_NOT_EQUAL: sign != 0,
        kv.KV_LESS: sign < 0,
        kv.KV_GREATER: sign > 0,
    }[compare.relation]
