"""Stopped nodes whose committed changes contradict each other, and a way to merge them.

This happens if a node has lost acknowledged changes, and a majority has continued without them.
Then there are two histories with the same beginning. The newer one is kept, and the older one's
changes are merged into it, except for keys that both have changed since they diverged.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.keyspace import CLUSTER, newest_of
from kvstore.kvd.mvcc.log_commands import cluster_command
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import TermHistory
from kvstore.kvd.repair.restore import RecoverySource, read_state


def group_by_history(sources: Sequence[RecoverySource]) -> list[list[RecoverySource]]:
    """Group sources by their history, and return the newest history first.

    A source that ends before the histories diverge is in each group. Raises the errors of
    `read_state`.
    """
    if len(sources) == 1:
        return [list(sources)]
    histories = [(source, _committed_history(source)) for source in sources]
    groups: list[tuple[int, list[RecoverySource]]] = []  # each after the time of its last term
    remaining = histories
    while remaining:
        _, newest = remaining[0]
        group = [source for source, history in histories if not newest.divergence(history)]
        groups.append((newest.terms[-1].time if newest.terms else 0, group))
        remaining = [
            (source, history) for source, history in remaining if newest.divergence(history)
        ]
    return [group for _, group in sorted(groups, key=lambda pair: pair[0], reverse=True)]


def _committed_history(source: RecoverySource) -> TermHistory:
    """Return the history up to the last entry that is known to be committed."""
    last = max((part.log.committed for part in source.logs), default=source.last_index)
    terms = read_state(source).history.terms
    return TermHistory(tuple(start for start in terms if start.index <= last), last)


class MissingChanges(NamedTuple):
    """The changes that a newer history lacks, each with its namespace.

    `revision` is the last one that both histories share. `changed` has the items to put, and
    `deleted` the keys to delete. `replaced` has the keys that both histories have changed since
    `revision`. They keep their values in the newer history. `uncertain` has the keys of `changed`
    that may have been deleted, in a third history or in compacted revisions of the newer one.
    """

    revision: int
    changed: list[tuple[bytes, kv.kv_item]]
    deleted: list[tuple[bytes, bytes]]
    replaced: list[tuple[bytes, bytes]]
    uncertain: list[tuple[bytes, bytes]]


def find_missing(newer: StateMachine, older: StateMachine, histories: int) -> MissingChanges:
    """Compare two states whose histories contradict each other, out of `histories` in all."""
    fork = newer.history.divergence(older.history)
    since = 0 if fork is None else fork.revision
    missing = MissingChanges(since, changed=[], deleted=[], replaced=[], uncertain=[])
    for namespace, item in _items(older):
        if item.mod_revision <= since:
            continue
        newer_item = newer.store.space(namespace).newest(item.key)
        if newer_item is None and not _has_deleted(newer, namespace, item, since):
            missing.changed.append((namespace, item))
            if (histories > 2 or newer.compacted_revision > since) and namespace != CLUSTER:
                missing.uncertain.append((namespace, item.key))
        elif newer_item and newer_item.mod_revision <= since:
            missing.changed.append((namespace, item))
        elif newer_item is None or newer_item.value != item.value:
            missing.replaced.append((namespace, item.key))
    for namespace, item in _items(newer):
        older_item = older.store.space(namespace).newest(item.key)
        if older_item is None and _has_deleted(older, namespace, item, since):
            keys = missing.deleted if item.mod_revision <= since else missing.replaced
            keys.append((namespace, item.key))
    return missing


def _has_deleted(state: StateMachine, namespace: bytes, item: kv.kv_item, since: int) -> bool:
    """Return whether a state that lacks the other history's item is known to have deleted it.

    Either the key existed when they diverged, at `since`, or the state remembers a later write.
    """
    span = item.key, item.key + b"\0"
    # One step visits the key, so any later version exceeds the limit and gives None.
    writes = state.store.space(namespace).changed_revisions([span], since + 1, max_steps=1)
    return item.create_revision <= since or writes != []


def _items(state_machine: StateMachine) -> Iterator[tuple[bytes, kv.kv_item]]:
    for namespace, space in state_machine.store.spaces.items():
        for versions in space.scan((b"", None), state_machine.revision):
            yield namespace, newest_of(versions)


def merge_missing(newer: StateMachine, older: StateMachine, histories: int) -> MissingChanges:
    """Apply to `newer` the changes that only `older` has, and return them."""
    missing = find_missing(newer, older, histories)
    leases = newer.store.leases
    for namespace, item in missing.changed:
        if item.lease and item.lease not in leases:
            ttl_ms = older.store.leases.get(item.lease).ttl_ms
            leases.grant(item.lease, ttl_ms, newer.clock_ms)
        put = kv.kv_put_op(key=item.key, value=item.value, lease=item.lease, flags=0)
        _apply(newer, namespace, commands.command_change_COMMAND_PUT(put))
    for namespace, key in missing.deleted:
        keys = kv.kv_key_range(kind=kv.KV_SINGLE, key=key, end=b"")
        deletion = kv.kv_delete_op(keys=keys, flags=0)
        _apply(newer, namespace, commands.command_change_COMMAND_DELETE(deletion))
    return missing


def _apply(state_machine: StateMachine, namespace: bytes, change: commands.command_change) -> None:
    command = cluster_command(change)
    state_machine.store.apply(
        replace(command, origin=replace(command.origin, name_space=namespace))
    )
