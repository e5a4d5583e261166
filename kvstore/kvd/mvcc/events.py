"""Watch events: the changes in a namespace, starting at a given position."""

from collections.abc import Iterable
from itertools import chain
from typing import Final, Protocol

from kvstore._generated import kv
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import Bounds, ChangeHistory, bounds, covers

WATCH_FLAGS: Final = (
    kv.KV_PREVIOUS
    | kv.KV_WATCH_NO_WAIT
    | kv.KV_WATCH_NO_PUTS
    | kv.KV_WATCH_NO_DELETES
    | kv.KV_WATCH_WITHOUT_LEADER
)
"""All flags that a watch can have."""

MAX_COMPARISONS: Final = 20_000
"""Maximum number of comparisons between changes and ranges for one reply."""

MAX_VERSION_STEPS: Final = 1000
"""Maximum number of keys and versions to visit instead of reading all changes."""


class EventHistory(Protocol):
    """The changes in a namespace, and the earlier versions of its items."""

    @property
    def history(self) -> ChangeHistory:
        """All changes."""

    def at(self, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of `key` at `revision`, or None if it did not exist."""

    def changed_revisions(
        self, spans: Iterable[Bounds], first: int, max_steps: int
    ) -> list[int] | None:
        """Return the revisions from `first` on that changed keys in `spans`, or None."""


def events(
    history_source: EventHistory,
    revision: int,
    compacted_revision: int,
    ranges: tuple[kv.kv_key_range, ...],
    position: kv.kv_watch_position,
    limit: int,
    flags: int,
) -> kv.kv_watch_ok:
    """Return events from `position` up to `revision` (the newest), doing bounded work.

    A reply may be empty even if more events remain. There are none left once `next.revision` is
    above `revision`. Raises `RequestError`: KV_INVALID, KV_COMPACTED.
    """
    spans = [bounds(keys) for keys in ranges]
    first = position.revision or revision + 1  # 0 means the next change
    if first < compacted_revision:
        raise RequestError(
            kv.KV_COMPACTED,
            f"the changes of revision {first} were compacted away; the oldest kept is "
            f"{compacted_revision}",
        )
    limit = min(limit or kv.KV_EVENTS_MAX, kv.KV_EVENTS_MAX)
    remaining_changes = MAX_COMPARISONS // max(len(spans), 1)
    matches: list[kv.kv_event] = []
    size = 0
    for change_revision, items in _changes(history_source, spans, first, revision):
        first_offset = position.offset if change_revision == first else 0
        for offset in range(first_offset, len(items)):
            event = _event(history_source, items[offset], spans, flags)
            if event is not None:
                size += len(event.item.key) + len(event.item.value)
                if event.previous is not None:
                    size += len(event.previous.key) + len(event.previous.value)
            # The first event always fits.
            is_full = matches and (len(matches) == limit or size > kv.KV_REPLY_MAX)
            if not remaining_changes or (event is not None and is_full):
                next_position = kv.kv_watch_position(revision=change_revision, offset=offset)
                return kv.kv_watch_ok(events=tuple(matches), next=next_position)
            remaining_changes -= 1
            if event is not None:
                matches.append(event)
    if first > revision:  # the watch starts in the future, so keep its position
        return kv.kv_watch_ok((), kv.kv_watch_position(first, position.offset))
    return kv.kv_watch_ok(tuple(matches), kv.kv_watch_position(revision + 1, offset=0))


def _changes(
    history_source: EventHistory, spans: list[Bounds], first: int, last: int
) -> Iterable[tuple[int, tuple[kv.kv_item, ...]]]:
    """Return the revisions from `first` to `last` that changed keys in `spans`, and maybe others.

    A watch that comes from another node, or whose program was busy, is far behind. If it has few
    keys, their versions show which revisions to read.
    """
    history, max_steps = history_source.history, min(last - first, MAX_VERSION_STEPS)
    if spans and max_steps > 1:
        revisions = history_source.changed_revisions(spans, first, max_steps)
        if revisions is not None:
            return chain.from_iterable(history.between(number, number) for number in revisions)
    return history.between(first, last)


def _event(
    history_source: EventHistory, item: kv.kv_item, spans: list[Bounds], flags: int
) -> kv.kv_event | None:
    """Return the event of a change, or None if the watch filters it out."""
    kind, filter_flag = kv.KV_EVENT_DELETE, kv.KV_WATCH_NO_DELETES
    if item.key_version:  # 0 for a deletion
        kind, filter_flag = kv.KV_EVENT_PUT, kv.KV_WATCH_NO_PUTS
    if flags & filter_flag or (spans and not any(covers(span, item.key) for span in spans)):
        return None
    previous = (
        history_source.at(item.key, item.mod_revision - 1) if flags & kv.KV_PREVIOUS else None
    )
    return kv.kv_event(kind=kind, item=item, previous=previous)
