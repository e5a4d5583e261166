"""etcd's service Watch: the watches that a client has on one stream, over gRPC or JSON.

Each watch is a series of long polls. Clients rely on these rules:

- A response has whole revisions, because a client resumes after the last event that it has got.
  Only a client that has asked for fragments gets them, and no other response comes between them.
- The revision in a header promises that the watch has got all events up to it, and no later ones.
- A problem of one watch cancels only that watch. A problem of the node ends the stream with
  UNAVAILABLE, and the client resumes at another node.
- A time without a leader is a problem only if the client has sent `hasleader`.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, bisect_right
from collections import deque
from contextlib import aclosing
from functools import partial
from itertools import count, groupby
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import etcd_pb2 as pb
from kvstore._generated import kv
from kvstore.etcd_api.translation import (
    MAX_RESPONSE,
    ApiError,
    error_for_code,
    error_for_result,
    event,
    header,
    key_range,
    node_stopping_error,
)
from kvstore.mvcc.command_results import items_size
from kvstore.service.in_process_calls import HEADER
from kvstore.service.requests import reply_header

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence

    from kvstore.etcd_api.callers import ApiRequestContext

_POLL_MS: Final = 60_000
"""Milliseconds that a poll waits. A watch with `progress_notify` then gets an empty response."""

_MAX_PENDING: Final = 16
"""Maximum number of responses queued for the client to read."""

_MAX_ENDED_IDS: Final = 1000
"""Maximum number of watches that a stream remembers after the node has cancelled them."""

_FRAGMENT_SIZE: Final = 1 << 20
"""Maximum number of bytes of keys and values in a fragment with several events."""

_NO_WATCH: Final = -1
"""The id in a response that belongs to no watch, or to all."""

_FILTERS: Final = {
    pb.WatchCreateRequest.NOPUT: kv.KV_WATCH_NO_PUTS,
    pb.WatchCreateRequest.NODELETE: kv.KV_WATCH_NO_DELETES,
}


class _WatchCancelledError(Exception):
    """The end of one watch: either a `reason`, or the revision up to which events are compacted."""

    def __init__(self, reason: str = "", compact_revision: int = 0) -> None:
        super().__init__(reason)
        self.reason = reason
        self.compact_revision = compact_revision


class _Watch:
    """One watch, which reads whole revisions. Its methods raise `_WatchCancelledError`.

    They raise `ApiError` if the client should resume at another node.
    """

    def __init__(self, request: pb.WatchCreateRequest, context: ApiRequestContext) -> None:
        self.request = request
        self._context = context
        key, end = request.key or b"\0", request.range_end
        if request.start_revision < 0:
            raise _WatchCancelledError(str(error_for_code(kv.KV_COMPACTED)))
        if b"\0" < end <= key:  # an end of b"\0" means that the range is unbounded
            raise _WatchCancelledError("mvcc: watcher range is empty")
        try:
            self._keys = (key_range(key, end),)
        except ApiError as error:
            raise _WatchCancelledError(str(error)) from None
        self._flags = sum({_FILTERS.get(number, 0) for number in request.filters})
        self._flags |= request.prev_kv * kv.KV_PREVIOUS
        self._flags |= 0 if context.needs_leader else kv.KV_WATCH_WITHOUT_LEADER
        state = context.service.node.state_machine
        self.created_revision = state.revision
        self._compacted_revision = state.compacted_revision
        self._position = kv.kv_watch_position(state.revision + 1, offset=0)
        self._unfinished: list[kv.kv_event] = []
        """The events so far of a revision that takes several polls."""

    @property
    def revision(self) -> int:
        """The revision up to which `read` has returned all events."""
        return self._position.revision - 1

    async def start(self) -> None:
        """Check that the client may read the keys, and go to the first revision that it wants."""
        await self._poll(waits=False)
        # For a revision in the future, `read` leaves out the events before it.
        first_revision = self.request.start_revision or self.created_revision + 1
        self._position = kv.kv_watch_position(min(first_revision, self.created_revision + 1), 0)

    async def read(self, *, waits: bool) -> list[kv.kv_event]:
        """Return the events of the next revisions, which may be none."""
        # The store would let a watch start there if the compacted changes are to other keys.
        if self._position.revision < self._compacted_revision:
            raise _WatchCancelledError(compact_revision=self._compacted_revision)
        ok = await self._poll(waits=waits and not self._position.offset)
        events = self._unfinished + [
            self._without_compacted(kv_event)
            for kv_event in ok.events
            if _revision(kv_event) >= self.request.start_revision
        ]
        if self._unfinished and not self.request.fragment:
            self._check_size(events)
        self._position = ok.next
        end = bisect_left(events, ok.next.revision, key=_revision)
        self._unfinished = events[end:]
        return events[:end]

    def stop_waiting(self) -> None:
        """Let a `read` that waits for events return soon."""
        self._context.interrupt()

    async def _poll(self, *, waits: bool) -> kv.kv_watch_ok:
        context = self._context
        if context.service.watches.stopping.is_set():
            raise node_stopping_error()
        flags = self._flags if waits else self._flags | kv.KV_WATCH_NO_WAIT
        arg = kv.kv_watch_args(HEADER, self._keys, self._position, 0, _POLL_MS, flags)
        codes = kv.KV_COMPACTED, kv.KV_DENIED, kv.KV_BUSY
        reply = await context.call(context.service.KV_WATCH, arg, *codes)
        if reply.result.code == kv.KV_COMPACTED:
            raise _WatchCancelledError(compact_revision=reply.header.compacted_revision)
        if reply.result.code == kv.KV_DENIED:
            error = error_for_result(reply.result, context.identity)
            raise _WatchCancelledError(f"rpc error: code = PermissionDenied desc = {error}")
        if reply.result.code == kv.KV_BUSY:
            raise _WatchCancelledError(f"kvd: {reply.result.error.message}")
        ok: kv.kv_watch_ok = reply.result.ok
        return ok

    def _without_compacted(self, kv_event: kv.kv_event) -> kv.kv_event:
        """Return an event without a previous item that etcd would no longer have."""
        is_oldest = _revision(kv_event) == self._compacted_revision
        return replace(kv_event, previous=None) if is_oldest else kv_event

    def _check_size(self, events: Sequence[kv.kv_event]) -> None:
        """Cancel the watch if the first revision of `events` does not fit into a response."""
        revision, first_events = next(groupby(events, _revision))
        if sum(map(_size, first_events)) > MAX_RESPONSE:
            raise _WatchCancelledError(
                f"kvd: the events of revision {revision} have more than {MAX_RESPONSE} bytes; ask "
                "for fragments, or watch without previous values"
            )


class _Response(NamedTuple):
    """A queued response. Its `events` refer to the store's items, so they take little memory."""

    message: pb.WatchResponse
    events: Sequence[kv.kv_event] = ()
    may_fragment: bool = False

    def messages(self) -> Iterator[pb.WatchResponse]:
        """Yield the message with its events, or its fragments."""
        message, size = self.message, 0
        for kv_event in self.events:
            if self.may_fragment and size and size + _size(kv_event) > _FRAGMENT_SIZE:
                message.fragment = True
                yield message
                message = pb.WatchResponse(header=message.header, watch_id=message.watch_id)
                size = 0
            message.events.append(event(kv_event))
            size += _size(kv_event)
        yield message


class _Progress:
    """A request for progress: all watches send their events up to `revision`, and then wait."""

    def __init__(self, revision: int, watches: set[_Watch]) -> None:
        self.revision = revision
        self.behind = watches
        self.reached = asyncio.Event()
        self.answered = asyncio.Event()

    def remove(self, watch: _Watch) -> None:
        """Stop waiting for a watch, which has reached the revision or has ended."""
        self.behind.discard(watch)
        if not self.behind:
            self.reached.set()


class WatchStream:
    """The watches of one stream."""

    def __init__(self, context: ApiRequestContext) -> None:
        self._context = context
        self._responses: asyncio.Queue[_Response | Exception | None] = asyncio.Queue(_MAX_PENDING)
        self._watches: dict[int, tuple[_Watch, asyncio.Task[None]]] = {}
        self._ended_ids: deque[int] = deque(maxlen=_MAX_ENDED_IDS)
        """Watches that this node has cancelled. As in etcd, the client cancels them, too."""
        self._free_ids = count()
        self._progress = _Progress(0, set())

    async def responses(
        self, requests: AsyncGenerator[pb.WatchRequest, None]
    ) -> AsyncGenerator[pb.WatchResponse, None]:
        """Yield responses until the requests and all watches have ended. Raises `ApiError`."""
        reader = self._start_task(partial(self._read_requests, requests))
        try:
            while (response := await self._responses.get()) is not None:
                if isinstance(response, Exception):
                    raise response
                for message in response.messages():
                    yield message
        finally:
            reader.cancel()
            for _, task in self._watches.values():
                task.cancel()

    def _start_task(self, work: Callable[[], Awaitable[None]]) -> asyncio.Task[None]:
        """Run `work` in a task. An error ends the stream after the responses before it."""

        async def run() -> None:
            try:
                await work()
            except Exception as error:  # noqa: BLE001 (`responses` raises it)
                await self._responses.put(error)

        return asyncio.create_task(run())

    async def _send(self, revision: int, watch_id: int, **fields: Any) -> None:
        await self._responses.put(_Response(self._message(revision, watch_id, **fields)))

    def _message(self, revision: int, watch_id: int, **fields: Any) -> pb.WatchResponse:
        response_header = header(reply_header(self._context.service.node, age_ms=0))
        response_header.revision = revision
        return pb.WatchResponse(header=response_header, watch_id=watch_id, **fields)

    @property
    def _revision(self) -> int:
        return self._context.service.node.state_machine.revision

    # ------------------------------------------------------------------ requests

    async def _read_requests(self, requests: AsyncGenerator[pb.WatchRequest, None]) -> None:
        """Answer requests one by one, so that a client that does not read cannot send more."""
        async with aclosing(requests):
            async for request in requests:
                if request.HasField("create_request"):
                    await self._create(request.create_request)
                elif request.HasField("cancel_request"):
                    await self._cancel(request.cancel_request.watch_id)
                elif request.HasField("progress_request"):
                    await self._report_progress()
                await asyncio.sleep(0)  # a long series of requests must not hold up the node
        if self._watches:
            await asyncio.wait([task for _, task in self._watches.values()])
        await self._responses.put(None)

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        try:
            watch = await self._start_watch(request)
        except _WatchCancelledError as error:
            reason = error.reason or str(error_for_code(kv.KV_COMPACTED))
            await self._send(
                self._revision, _NO_WATCH, created=True, canceled=True, cancel_reason=reason
            )
            return
        watch_id = request.watch_id or next(i for i in self._free_ids if not self._is_taken(i))
        await self._send(watch.created_revision, watch_id, created=True)
        self._watches[watch_id] = watch, self._start_task(partial(self._follow, watch_id, watch))

    async def _start_watch(self, request: pb.WatchCreateRequest) -> _Watch:
        await self._context.catch_up()
        watch = _Watch(request, self._context.fork())
        await watch.start()
        if request.watch_id and self._is_taken(request.watch_id):
            raise _WatchCancelledError("mvcc: duplicate watch ID provided on the WatchStream")
        return watch

    def _is_taken(self, watch_id: int) -> bool:
        return watch_id in self._watches or watch_id in self._ended_ids

    async def _cancel(self, watch_id: int) -> None:
        if watch_id in self._watches:
            _, task = self._watches.pop(watch_id)
            task.cancel()
        elif watch_id in self._ended_ids:
            self._ended_ids.remove(watch_id)
        else:
            return
        await self._context.catch_up_with_forwarded()
        await self._send(self._revision, watch_id, canceled=True)

    async def _report_progress(self) -> None:
        """Tell the client a revision up to which all its watches have got their events."""
        await self._context.catch_up()
        revision, watches = self._revision, {watch for watch, _ in self._watches.values()}
        # A watch that starts later would resume too early. etcd does not answer then, either.
        if not watches or any(watch.request.start_revision > revision for watch in watches):
            return
        progress = self._progress = _Progress(revision, watches)
        for watch in watches:
            watch.stop_waiting()
        await progress.reached.wait()
        await self._send(revision, _NO_WATCH)
        progress.answered.set()

    # ------------------------------------------------------------------ events

    async def _follow(self, watch_id: int, watch: _Watch) -> None:
        """Send the events of a watch until it is cancelled."""
        try:
            while True:
                events = await watch.read(waits=watch not in self._progress.behind)
                progress = self._progress
                if watch not in progress.behind:
                    is_due = watch.revision >= watch.request.start_revision
                    if not events and watch.request.progress_notify and is_due:
                        await self._send(watch.revision, watch_id)
                elif watch.revision >= progress.revision:
                    end = bisect_right(events, progress.revision, key=_revision)
                    await self._send_events(watch_id, watch, events[:end], progress.revision)
                    events = events[end:]
                    progress.remove(watch)
                    await progress.answered.wait()
                await self._send_events(watch_id, watch, events, watch.revision)
        except _WatchCancelledError as error:
            await self._send(
                0 if error.compact_revision else self._revision,
                watch_id,
                canceled=True,
                compact_revision=error.compact_revision,
                cancel_reason=error.reason,
            )
            del self._watches[watch_id]
            self._ended_ids.append(watch_id)
            self._progress.remove(watch)

    async def _send_events(
        self, watch_id: int, watch: _Watch, events: Sequence[kv.kv_event], revision: int
    ) -> None:
        if events:
            message = self._message(revision, watch_id)
            await self._responses.put(_Response(message, events, watch.request.fragment))


def _revision(kv_event: kv.kv_event) -> int:
    return kv_event.item.mod_revision


def _size(kv_event: kv.kv_event) -> int:
    items = (kv_event.item,) if kv_event.previous is None else (kv_event.item, kv_event.previous)
    return items_size(items)


async def watch(requests: Any, responses: Any, context: ApiRequestContext) -> None:
    """Serve a stream of watches."""
    async with aclosing(WatchStream(context).responses(requests)) as messages:
        async for message in messages:
            await responses.write(message.SerializeToString())
            await responses.drain()
