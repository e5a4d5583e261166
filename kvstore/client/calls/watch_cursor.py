"""Cursors for `Store.watch` and `Store.follow`, which can resume on any node."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.client.base.flow import LINEARIZABLE, READ, Share, store_call, success
from kvstore.client.base.validation import flag, number, seconds
from kvstore.client.calls import reads
from kvstore.client.calls.outages import OUTAGE_ERRORS, retry_after_outages
from kvstore.client.results import Event
from kvstore.errors import CompactedError, FutureRevisionError, ProtocolError

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence

    from kvstore.client.base.flow import Flow, Freshness
    from kvstore.client.calls.call_queues import Deadline
    from kvstore.client.calls.call_runner import CallRunner
    from kvstore.item import Item

POLL_SECONDS: Final = 10.0
"""Seconds that a node waits for an event before it replies that there is none."""


class WatchCursor:
    """The position of a watch. Only a reply advances it, so a watch can resume after any error."""

    def __init__(
        self,
        ranges: Sequence[kv.kv_key_range],
        *,
        revision: int = 0,
        previous: bool = False,
        puts: bool = True,
        deletes: bool = True,
        freshness: Freshness = LINEARIZABLE,
    ) -> None:
        """Start at `revision`, or at the next change if `revision` is 0."""
        self._ranges = tuple(ranges)
        self._flags = (
            (kv.KV_PREVIOUS if flag("previous", previous) else 0)
            | (0 if flag("puts", puts) else kv.KV_WATCH_NO_PUTS)
            | (0 if flag("deletes", deletes) else kv.KV_WATCH_NO_DELETES)
        )
        self._freshness = freshness
        self._position = kv.kv_watch_position(revision=number("revision", revision), offset=0)

    @property
    def revision(self) -> int:
        """The next revision to fetch, or 0 before `start`."""
        return self._position.revision

    def start(self, runner: CallRunner, timeout: float) -> Flow[None]:
        """Begin the watch with the next change, unless it already has a position."""
        if self._position.revision == 0:
            yield from self.poll(runner, wait=0.0, timeout=timeout)

    def poll(
        self, runner: CallRunner, wait: float, timeout: float, *, may_share: bool = False
    ) -> Flow[tuple[Event, ...]]:
        """Return the next events, or none if nothing happens for about `wait` seconds.

        `timeout` is the additional time to find a node that replies. With `may_share`, equal
        watches at the same position make one call together. It ends when the first one's wait does.
        """
        wait = seconds("wait", wait)
        if wait > 0:
            # Without a position, an error during the wait would skip changes.
            yield from self.start(runner, timeout)
        fetch = partial(self._fetch, runner, self._position, wait, timeout)
        events: tuple[Event, ...]
        if may_share and wait > 0:
            key = self._ranges, self._flags, self._freshness, self._position, timeout
            events, self._position = yield Share(key, fetch)
        else:
            events, self._position = yield from fetch()
        return events

    def _fetch(
        self, runner: CallRunner, position: kv.kv_watch_position, wait: float, timeout: float
    ) -> Flow[tuple[tuple[Event, ...], kv.kv_watch_position]]:
        """Return the events from `position` on, and the position after them."""
        flags = self._flags | (0 if wait > 0 else kv.KV_WATCH_NO_WAIT)

        def make_arguments(header: kv.kv_request_header) -> kv.kv_watch_args:
            # Even a reply without events must arrive before the deadline.
            wait_ms = min(int(wait * 1000), header.deadline_ms * 9 // 10)
            return kv.kv_watch_args(
                header=header,
                ranges=self._ranges,
                position=position,
                limit=0,
                wait_ms=max(1, wait_ms) if wait > 0 else 0,
                flags=flags,
            )

        call = store_call(
            kv.KV_V1.KV_WATCH,
            make_arguments,
            lambda reply: success(reply.result),
            READ,
            self._freshness,
        )._replace(max_node_wait=wait)
        reply = yield from runner.run(call, wait + timeout)
        return tuple(map(_parse_event, reply.events)), reply.next


class FollowCursor(WatchCursor):
    """The position of `Store.follow`, which reads the keys and then watches them.

    A "complete" event follows the current values, and the changes of each later revision.

    If the cursor may have missed changes, it rereads the keys and returns the differences. To
    do this, it remembers each key with a hash of its item, but no values.
    """

    def __init__(self, keys: kv.kv_key_range, known_items: Iterable[Item] = ()) -> None:
        """Begin with the current values, as far as they differ from `known_items`."""
        super().__init__((keys,))
        self._first_page = self._next_page = reads.range_op(keys)
        self._item_hashes = {item.key: hash(item) for item in known_items}
        self._unread_keys = set(self._item_hashes)
        self._open_revision = 0
        """The revision whose "complete" event is still pending, or 0."""
        self._cluster_id = 0

    def start(self, _runner: CallRunner, _timeout: float) -> Flow[None]:
        """Do nothing, because `poll` begins with the current values."""
        yield from ()

    def poll(
        self, runner: CallRunner, wait: float, timeout: float, *, may_share: bool = False
    ) -> Flow[tuple[Event, ...]]:
        """Return the next events, or none if nothing happens for about `wait` seconds.

        If no node replies for `timeout` seconds, report the outage and continue.
        """
        deadline = runner.clock() + seconds("wait", wait)
        while True:
            remaining = max(0.0, deadline - runner.clock())
            events: tuple[Event, ...] = ()
            poll_once = partial(self._poll_once, runner, remaining, timeout, may_share=may_share)
            try:
                events = yield from retry_after_outages(runner, poll_once, deadline)
            except CompactedError, FutureRevisionError:
                self._restart_reading()
            except OUTAGE_ERRORS as error:
                runner.report_outage(error)
            if events or runner.clock() >= deadline:
                return events

    def _poll_once(
        self, runner: CallRunner, wait: float, timeout: float, *, may_share: bool
    ) -> Flow[tuple[Event, ...]]:
        if not self.revision:
            return (yield from self._read(runner, runner.deadline_in(timeout)))
        # The rest of the open revision may affect only other keys, in which case no event would
        # come. So do not wait for one before reporting that the revision is complete.
        wait = 0.0 if self._open_revision else wait
        events = yield from super().poll(runner, wait, timeout, may_share=may_share)
        if runner.cluster_id != self._cluster_id:
            self._restart_reading()  # the cluster was restored, and may have reused revisions
            return ()
        self._remember(events)
        return tuple(self._add_completions(events))

    def _add_completions(self, events: Sequence[Event]) -> Iterator[Event]:
        """Yield the events of a watch, with "complete" after each revision that has ended."""
        for event in events:
            if self._open_revision not in {0, event.item.mod_revision}:
                yield _completion_event(self._open_revision)
            self._open_revision = event.item.mod_revision
            yield event
        if 0 < self._open_revision < self.revision:
            yield _completion_event(self._open_revision)
            self._open_revision = 0

    def _restart_reading(self) -> None:
        self._open_revision = 0
        self._position = kv.kv_watch_position(revision=0, offset=0)
        self._next_page = self._first_page
        self._unread_keys = set(self._item_hashes)

    def _read(self, runner: CallRunner, deadline: Deadline) -> Flow[tuple[Event, ...]]:
        """Read a page of the keys, and return events for what differs from the last report."""
        page = yield from runner.run_until(reads.page(self._next_page, LINEARIZABLE), deadline)
        if self._next_page is self._first_page:
            self._cluster_id = runner.cluster_id
        elif runner.cluster_id != self._cluster_id:
            self._restart_reading()  # the earlier pages are from before a restore
            return ()
        self._unread_keys.difference_update(item.key for item in page.items)
        events = [
            Event("put", item, previous=None)
            for item in page.items
            if self._item_hashes.get(item.key) != hash(item)
        ]
        if page.more:
            self._next_page = replace(self._next_page, page=page.next)
        else:
            events += [
                Event("delete", _empty_item(key, page.revision), previous=None)
                for key in sorted(self._unread_keys)
            ]
            events.append(_completion_event(page.revision))
            self._position = kv.kv_watch_position(revision=page.revision + 1, offset=0)
        self._remember(events)
        return tuple(events)

    def _remember(self, events: Sequence[Event]) -> None:
        for event in events:
            if event.kind == "put":
                self._item_hashes[event.item.key] = hash(event.item)
            else:
                self._item_hashes.pop(event.item.key, None)


def _completion_event(revision: int) -> Event:
    return Event("complete", _empty_item(b"", revision), previous=None)


def _empty_item(key: bytes, revision: int) -> kv.kv_item:
    return kv.kv_item(
        key=key, value=b"", create_revision=0, mod_revision=revision, key_version=0, lease=0
    )


def _parse_event(event: kv.kv_event) -> Event:
    if event.kind == kv.KV_EVENT_PUT:
        return Event("put", event.item, event.previous)
    if event.kind == kv.KV_EVENT_DELETE:
        return Event("delete", event.item, event.previous)
    raise ProtocolError(f"the node sent an event of unknown kind {event.kind}")
