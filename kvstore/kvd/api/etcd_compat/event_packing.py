"""Events in the responses to watches: how many go into one response, and their bytes."""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from itertools import accumulate
from typing import Final

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.api.etcd_compat.translation import ITEM_OVERHEAD, fill_item
from kvstore.kvd.service.event_feed import EventBatch, revision_of

MAX_SMALL: Final = 1 << 16
"""Maximum size in bytes of a response that is pushed, or that has several revisions."""

_PART_SIZE: Final = 1 << 20
"""Maximum size in bytes of a part with several events."""

_FILTER_FLAGS: Final = {
    kv.KV_EVENT_PUT: kv.KV_WATCH_NO_PUTS,
    kv.KV_EVENT_DELETE: kv.KV_WATCH_NO_DELETES,
}


def _size(event: kv.kv_event) -> int:
    item, previous = event.item, event.previous
    size = len(item.key) + len(item.value) + ITEM_OVERHEAD
    if previous is not None:
        size += len(previous.key) + len(previous.value) + ITEM_OVERHEAD
    return size


def total_size(events: Iterable[kv.kv_event]) -> int:
    """Return about the number of bytes that events have in a response."""
    return sum(map(_size, events))


def first_revisions(batch: EventBatch) -> tuple[list[kv.kv_event], int]:
    """Return the events that fit into a small response, and its revision.

    They are those of whole revisions, and at least of one.
    """
    events = batch.events
    end = bisect_right(list(accumulate(map(_size, events))), MAX_SMALL)
    if end == len(events):
        return events, batch.revision
    revision = max(revision_of(events[end]) - 1, revision_of(events[0]))
    end = bisect_left(events, revision + 1, key=revision_of)
    return events[:end], batch.revision if end == len(events) else revision


def split_events(events: list[kv.kv_event]) -> list[list[kv.kv_event]]:
    """Return the parts of a large response. Each is packed in one step, and may be a fragment."""
    parts: list[list[kv.kv_event]] = [[]]
    size = 0
    for event in events:
        size += _size(event)
        if size > _PART_SIZE and parts[-1]:
            parts.append([])
            size = _size(event)
        parts[-1].append(event)
    return parts


def pack_small(header: pb.ResponseHeader, events: list[kv.kv_event], flags: int) -> bytes | None:
    """Return a small response without its watch id, or None if it would be too large.

    It has only what the `flags` of KV_WATCH ask for. Return b"" if that is nothing.
    """
    events = [
        event if flags & kv.KV_PREVIOUS else kv.kv_event(event.kind, event.item, None)
        for event in events
        if not flags & _FILTER_FLAGS[event.kind]
    ]
    if total_size(events) > MAX_SMALL:
        return None
    if not events:
        return b""
    return pack_response(pb.WatchResponse(header=header), events)


def pack_response(response: pb.WatchResponse, events: list[kv.kv_event]) -> bytes:
    """Add events to a response, and return its bytes."""
    for event in events:
        target = response.events.add()
        if event.kind == kv.KV_EVENT_DELETE:
            target.type = pb.Event.DELETE
        fill_item(target.kv, event.item)
        if event.previous is not None:
            fill_item(target.prev_kv, event.previous)
    return response.SerializeToString()
