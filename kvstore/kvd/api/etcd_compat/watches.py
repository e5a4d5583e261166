"""etcd's service Watch: the watches that a client has on one stream, over gRPC or JSON.

The node's `EventFeed` pushes events to the watches that are current. A watch falls behind if its
client does not read, or if its events are large. It then holds nothing but its revision, and the
stream reads the history for it as fast as the client takes it. Clients rely on these rules:

- A response has whole revisions, because a client resumes after the last event that it has got.
  Only a client that has asked for fragments gets them, and no other response comes between them.
- The revision in a header promises that the watch has got all events up to it, and no later ones.
- A problem of one watch cancels only that watch. A problem of the node ends the stream with
  UNAVAILABLE, and the client resumes at another node.
- A time without a leader is a problem only if the client has sent `hasleader`.
"""

import asyncio
from collections import OrderedDict, deque
from collections.abc import AsyncIterator
from itertools import count
from time import monotonic
from typing import Any, Final

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.access.policy import Operation, proven_name
from kvstore.kvd.api.etcd_compat.callers import ApiRequestContext
from kvstore.kvd.api.etcd_compat.event_packing import (
    first_revisions,
    pack_response,
    pack_small,
    split_events,
    total_size,
)
from kvstore.kvd.api.etcd_compat.streams import ResponseStream
from kvstore.kvd.api.etcd_compat.translation import (
    MAX_RESPONSE,
    ApiError,
    denied_error,
    error_for_code,
    header,
    key_range,
)
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service.event_feed import EventBatch, Subscription, revision_of
from kvstore.kvd.service.requests import reply_header

PROGRESS_INTERVAL: Final = 60.0
"""Seconds without events after which a watch with `progress_notify` gets an empty response."""

_TURN: Final = 0.002
"""Seconds for which a stream works before other work gets a turn."""

_MAX_READ_AHEAD: Final = 1 << 14
"""Bytes of requests that a stream reads ahead, so that they share one round to the leader."""

_REQUEST_OVERHEAD: Final = 256
"""Bytes that a request counts in addition to its length."""

_MAX_ENDED_IDS: Final = 1000
"""Maximum number of watches that a stream remembers after the node has cancelled them."""

_NO_WATCH: Final = -1
"""The id in a response that belongs to no watch, or to all."""

_FILTERS: Final = {
    pb.WatchCreateRequest.NOPUT: kv.KV_WATCH_NO_PUTS,
    pb.WatchCreateRequest.NODELETE: kv.KV_WATCH_NO_DELETES,
}


async def watch(
    requests: AsyncIterator[pb.WatchRequest], responses: ResponseStream, context: ApiRequestContext
) -> None:
    """Serve a stream until its requests and all its watches have ended. Raises `ApiError`."""
    await _WatchStream(responses, context).run(requests)


class _WatchCancelledError(Exception):
    """The end of one watch: either a `reason`, or the revision up to which events are compacted."""

    def __init__(self, reason: str = "", compact_revision: int = 0) -> None:
        super().__init__(reason)
        self.compact_revision = compact_revision


class _Watch(Subscription):
    """One watch of a stream."""

    def __init__(
        self, stream: _WatchStream, request: pb.WatchCreateRequest, state: kv.kv_reply_header
    ) -> None:
        """Start at the revision that `state` has. Raises `_WatchCancelledError`."""
        key, end = request.key or b"\0", request.range_end
        if request.start_revision < 0:
            raise _WatchCancelledError(str(error_for_code(kv.KV_COMPACTED)))
        if b"\0" < end <= key:  # an end of b"\0" means that the range is unbounded
            raise _WatchCancelledError("mvcc: watcher range is empty")
        try:
            keys = key_range(key, end)
        except ApiError as error:
            raise _WatchCancelledError(str(error)) from None
        super().__init__(keys, (request.start_revision or state.revision + 1) - 1)
        self._stream = stream
        self.id = 0
        self.packed_id = b""
        """The field `watch_id`. Protobuf lets it follow the fields that all watches share."""
        self.flags = sum({_FILTERS.get(number, 0) for number in request.filters})
        self.flags |= request.prev_kv * kv.KV_PREVIOUS
        self.start_revision = request.start_revision
        self.may_fragment = request.fragment
        self.wants_progress = request.progress_notify
        self.is_quiet = True
        """True if the watch has got no events in this `PROGRESS_INTERVAL`."""
        self.compacted_revision = state.compacted_revision

    def push(self, batch: EventBatch) -> bool:
        stream = self._stream
        if not stream.is_ready:
            return False
        if self.flags not in batch.packed:
            batch.packed[self.flags] = pack_small(
                stream.header(batch.revision), batch.events, self.flags
            )
        packed = batch.packed[self.flags]
        if packed:
            self.is_quiet = False
            stream.responses.push(packed + self.packed_id)
        return packed is not None

    def on_behind(self) -> None:
        self._stream.add_behind(self)


class _WatchStream:
    """The watches of one stream. One coroutine does all work, except for pushing events."""

    def __init__(self, responses: ResponseStream, context: ApiRequestContext) -> None:
        self.responses = responses
        self._context = context
        self._service = service = context.service
        self._node_watches, self._feed = service.watches, service.watches.feed
        self._policy = service.policy
        """The policy against which all watches have been checked."""
        self._has_work = asyncio.Event()
        self._turn_end = 0.0
        self._requests: list[pb.WatchRequest] = []
        self._requests_size = 0
        self._requests_taken = asyncio.Event()
        self._has_all_requests = False
        self._watches: dict[int, _Watch] = {}
        self._behind: OrderedDict[_Watch, None] = OrderedDict()
        """The watches that take turns to read the history."""
        self._ended_ids: deque[int] = deque(maxlen=_MAX_ENDED_IDS)
        """Watches that this node has cancelled. As in etcd, the client cancels them, too."""
        self._free_ids = count()
        self._is_in_fragments = False
        self._charged_size = 0
        self._progress_revision = 0
        """The revision that the answer to a request for progress must reach, or 0."""
        self._timer = asyncio.get_running_loop().call_later(PROGRESS_INTERVAL, self._on_timer)
        self._is_progress_due = False

    @property
    def is_ready(self) -> bool:
        """True if events may be pushed now."""
        return (
            self._context.request.has_room
            and self._policy is self._service.policy
            and not self._is_in_fragments
        )

    def add_behind(self, watch: _Watch) -> None:
        """Read the history for a watch."""
        if watch.id in self._watches:  # or else the stream has ended
            self._behind[watch] = None
            self._has_work.set()

    def header(self, revision: int) -> pb.ResponseHeader:
        """Return the header of a response."""
        response_header = header(reply_header(self._service.engine, age_ms=0))
        response_header.revision = revision
        return response_header

    async def run(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        """Serve the stream. Raises `ApiError`."""
        self._context.spawn(self._read_requests(requests))
        self._node_watches.listeners.add(self._has_work.set)
        try:
            while self._watches or self._requests or not self._has_all_requests:
                if not self._behind:
                    await self._has_work.wait()
                self._has_work.clear()
                await self._work()
        except RequestError as error:
            raise error_for_code(error.code, error.message) from None
        finally:
            self._timer.cancel()
            self._feed.after_batch.discard(self._answer_progress)
            self._node_watches.listeners.discard(self._has_work.set)
            self._node_watches.unsubscribe_soon(self._watches.values())
            self._watches.clear()  # each watch refers to this stream
            self._behind.clear()

    async def _work(self) -> None:
        if error := self._node_watches.node_error(needs_leader=self._context.needs_leader):
            raise error
        if self._policy is not self._service.policy:
            await self._check_rights()
        if self._requests:
            await self._answer_requests()
        if self._behind:
            await self._pause()
            await self._catch_up(next(iter(self._behind)))
            if self._charged_size:
                self._charge(-self._charged_size)
        if self._is_progress_due:
            await self._notify_quiet_watches()
        self._answer_progress()

    async def _pause(self) -> None:
        """Let other work run if it is time, and wait until the client takes more responses."""
        if monotonic() > self._turn_end:
            await asyncio.sleep(0)
            self._turn_end = monotonic() + _TURN
        await self._context.request.drain()

    def _send(self, revision: int, watch_id: int, **fields: Any) -> None:
        response = pb.WatchResponse(header=self.header(revision), watch_id=watch_id, **fields)
        self.responses.send(response.SerializeToString())

    @property
    def _revision(self) -> int:
        return self._service.engine.state_machine.revision

    # ------------------------------------------------------------------ requests

    async def _read_requests(self, requests: AsyncIterator[pb.WatchRequest]) -> None:
        async for request in requests:
            self._requests.append(request)
            self._requests_size += request.ByteSize() + _REQUEST_OVERHEAD
            self._has_work.set()
            if self._requests_size > _MAX_READ_AHEAD:
                self._requests_taken.clear()
                await self._requests_taken.wait()
        self._has_all_requests = True
        self._has_work.set()

    async def _answer_requests(self) -> None:
        requests, self._requests, self._requests_size = self._requests, [], 0
        self._requests_taken.set()
        if all(request.HasField("cancel_request") for request in requests):
            await self._context.catch_up_with_forwarded()
        else:
            await self._context.catch_up()
        for request in requests:
            if request.HasField("create_request"):
                self._create(request.create_request)
            elif request.HasField("cancel_request"):
                self._cancel(request.cancel_request.watch_id)
            elif request.HasField("progress_request") and self._watches:
                self._progress_revision = self._progress_revision or self._revision
                self._answer_progress()
            await self._pause()

    def _create(self, request: pb.WatchCreateRequest) -> None:
        self._context.check_token()
        try:
            watch = _Watch(self, request, reply_header(self._service.engine, age_ms=0))
            self._authorize(watch)
            self._add(watch, request.watch_id)
        except _WatchCancelledError as error:
            self._send(
                self._revision, _NO_WATCH, created=True, canceled=True, cancel_reason=str(error)
            )
            return
        self._send(self._revision, watch.id, created=True)
        if watch.revision < self._revision or not self._feed.join(watch):
            self.add_behind(watch)

    def _add(self, watch: _Watch, watch_id: int) -> None:
        """Give a watch its id (0: any), and count it. Raises `_WatchCancelledError`."""
        if watch_id and self._is_taken(watch_id):
            raise _WatchCancelledError("mvcc: duplicate watch ID provided on the WatchStream")
        caller = None if self._service.policy.is_open else proven_name(self._context.identity)
        try:
            self._node_watches.subscribe(watch, caller)
        except RequestError as error:
            raise _WatchCancelledError(f"kvd: {error.message}") from None
        watch.id = watch_id or next(i for i in self._free_ids if not self._is_taken(i))
        watch.packed_id = pb.WatchResponse(watch_id=watch.id).SerializeToString()
        self._watches[watch.id] = watch

    def _is_taken(self, watch_id: int) -> bool:
        return watch_id in self._watches or watch_id in self._ended_ids

    def _cancel(self, watch_id: int) -> None:
        if watch_id in self._watches:
            self._remove(self._watches[watch_id])
        elif watch_id in self._ended_ids:
            self._ended_ids.remove(watch_id)
        else:
            return
        self._send(self._revision, watch_id, canceled=True)

    def _remove(self, watch: _Watch) -> None:
        del self._watches[watch.id]
        self._behind.pop(watch, None)
        self._node_watches.unsubscribe(watch)

    def _end(self, watch: _Watch, error: _WatchCancelledError) -> None:
        """Cancel a watch that the client has not asked to cancel."""
        self._remove(watch)
        self._ended_ids.append(watch.id)
        self._send(
            0 if error.compact_revision else self._revision,
            watch.id,
            canceled=True,
            compact_revision=error.compact_revision,
            cancel_reason=str(error),
        )

    # ------------------------------------------------------------------ rights

    def _authorize(self, watch: _Watch) -> None:
        """Raise `_WatchCancelledError` unless the client may read the keys of a watch."""
        identity = self._context.identity
        try:
            self._service.policy.enforce(identity, Operation.READ, b"", watch.keys)
        except RequestError:
            text = f"rpc error: code = PermissionDenied desc = {denied_error(identity)}"
            raise _WatchCancelledError(text) from None

    async def _check_rights(self) -> None:
        """Cancel the watches that a new policy does not allow."""
        policy = self._service.policy
        for watch in list(self._watches.values()):
            try:
                self._authorize(watch)
            except _WatchCancelledError as error:
                self._end(watch, error)
            await self._pause()
        self._policy = policy

    # ------------------------------------------------------------------ progress

    def _answer_progress(self) -> None:
        """Tell the client a revision up to which all its watches have got their events.

        Do so only if it has asked, and as soon as there is such a revision.
        """
        if not self._progress_revision or self._behind:
            return
        revision = self._feed.pushed_revision
        if self._watches and revision < max(self._progress_revision, self._feed.revision):
            self._feed.after_batch.add(self._answer_progress)
            self._feed.advance()
            return
        self._progress_revision = 0
        # A watch that starts later would resume too early. etcd does not answer then, either.
        starts = [max(watch.start_revision, watch.revision) for watch in self._watches.values()]
        if starts and max(starts) <= revision:
            self._send(revision, _NO_WATCH)

    def _on_timer(self) -> None:
        self._is_progress_due = True
        self._has_work.set()

    async def _notify_quiet_watches(self) -> None:
        for watch in [watch for watch in self._watches.values() if watch.wants_progress]:
            await self._pause()
            revision = self._feed.pushed_revision
            has_started = max(watch.start_revision, watch.revision) <= revision
            if watch.is_quiet and watch.is_current and has_started:
                self._send(revision, watch.id)
            watch.is_quiet = True
        self._is_progress_due = False
        self._timer = asyncio.get_running_loop().call_later(PROGRESS_INTERVAL, self._on_timer)

    # ------------------------------------------------------------------ history

    async def _catch_up(self, watch: _Watch) -> None:
        """Send the next events of a watch that is behind, and let it join the feed if it can."""
        try:
            events, revision = await self._read(watch)
        except _WatchCancelledError as error:
            self._end(watch, error)
            return
        if events:
            watch.is_quiet = False
            await self._write(watch, events, revision)
        watch.revision = revision
        if self._feed.join(watch):
            del self._behind[watch]
        else:
            self._behind.move_to_end(watch)

    async def _read(self, watch: _Watch) -> tuple[list[kv.kv_event], int]:
        """Return the events and the revision of a response. Raises `_WatchCancelledError`."""
        # The store would let a watch start there if the compacted changes are to other keys.
        if watch.revision + 1 < watch.compacted_revision:
            raise _WatchCancelledError(compact_revision=watch.compacted_revision)
        try:
            batch = await self._feed.read(watch, watch.flags, self._charge)
        except RequestError as error:
            error.__traceback__ = None  # it would form a cycle with the feed's future
            if error.code != kv.KV_COMPACTED:
                raise
            compacted_revision = self._service.engine.state_machine.compacted_revision
            raise _WatchCancelledError(compact_revision=compacted_revision) from None
        self._authorize(watch)  # the events may be newer than a policy that is not checked yet
        events, revision = first_revisions(batch)
        if events and revision_of(events[0]) == watch.compacted_revision:
            events = [  # etcd would no longer have the previous items of this revision
                replace(event, previous=None)
                if revision_of(event) == watch.compacted_revision
                else event
                for event in events
            ]
        if not watch.may_fragment and total_size(events) > MAX_RESPONSE:
            raise _WatchCancelledError(
                f"kvd: the events of revision {revision_of(events[0])} have more than "
                f"{MAX_RESPONSE} bytes; ask for fragments, or watch without previous values"
            )
        return events, revision

    async def _write(self, watch: _Watch, events: list[kv.kv_event], revision: int) -> None:
        """Send a response of any size, or its fragments."""
        response_header = self.header(revision)
        # Without a pause, the watch can join the feed even while keys change all the time.
        if packed := pack_small(response_header, events, watch.flags):
            self.responses.send(packed + watch.packed_id)
            return
        parts = split_events(events)
        self._is_in_fragments = watch.may_fragment
        packed_parts: list[bytes] = []
        for part in parts:
            await self._pause()
            size = total_size(part)
            await self._context.request.quota.reserve(size)
            self._charged_size += size
            is_last = part is parts[-1]
            if not (is_last or watch.may_fragment):  # protobuf merges the parts into one message
                packed_parts.append(pack_response(pb.WatchResponse(), part))
            else:
                response = pb.WatchResponse(
                    header=response_header, watch_id=watch.id, fragment=not is_last
                )
                await self.responses.write(b"".join((*packed_parts, pack_response(response, part))))
                self._charge(-size)
        self._is_in_fragments = False

    def _charge(self, size: int) -> None:
        """Charge memory to the node's quota while a response is built."""
        self._charged_size += size
        self._context.request.quota.hold(self._charged_size)
