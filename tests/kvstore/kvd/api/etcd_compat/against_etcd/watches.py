"""A stream of watches, and the rules that its responses must follow however they are grouped."""

import threading
import time
from collections import defaultdict
from collections.abc import Callable
from queue import Empty, SimpleQueue
from typing import Any

import grpc

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.etcd_compat.against_etcd.answers import describe, normalize
from tests.kvstore.kvd.api.etcd_compat.against_etcd.clients import (
    TIMEOUT,
    ApiClient,
    DifferenceError,
)

_ALL_WATCHES = -1
"""The watch id in the answer to a progress request."""

_PROGRESS_INTERVAL = 0.02
"""Seconds between progress requests. etcd ignores them while a watch is behind."""


class WatchStream:
    """One stream to a store.

    `received` has the events of each watch id, between the responses that create and cancel it.
    """

    def __init__(self, client: ApiClient) -> None:
        self.received: defaultdict[int, list[Any]] = defaultdict(list)
        self._requests: SimpleQueue[bytes | None] = SimpleQueue()
        self._responses: SimpleQueue[bytes | grpc.RpcError | None] = SimpleQueue()
        self._watches: dict[int, pb.WatchCreateRequest] = {}
        self._complete_revisions: dict[int, int] = {}
        """For each watch, the revision up to which the store claims to have sent all events."""
        self._progress_revision = 0
        method = client.channel.stream_stream("/etcdserverpb.Watch/Watch")
        self._call = method(iter(self._requests.get, None))
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            for response in self._call:
                self._responses.put(response)
            self._responses.put(None)
        except grpc.RpcError as error:
            self._responses.put(error)

    def close(self) -> None:
        self._call.cancel()
        self._requests.put(None)

    def send(self, request: pb.WatchRequest) -> None:
        self._requests.put(request.SerializeToString())

    def create(self, request: pb.WatchCreateRequest) -> pb.WatchResponse:
        """Create a watch, and return the first response."""
        self.send(pb.WatchRequest(create_request=request))
        response = self._wait_for("the new watch", lambda response: response.created)
        if not response.canceled:
            self._watches[response.watch_id] = request
            self._complete_revisions[response.watch_id] = 0
        return response

    def cancel(self, watch_id: int) -> None:
        """Cancel a watch that exists, and wait for the response."""
        self.send(pb.WatchRequest(cancel_request=pb.WatchCancelRequest(watch_id=watch_id)))
        self._wait_for(
            f"the cancellation of watch {watch_id}",
            lambda response: response.canceled and response.watch_id == watch_id,
        )

    def wait_until_canceled(self, watch_id: int) -> None:
        """Wait until the store has canceled a watch of its own accord."""
        while watch_id in self._watches:
            self._wait_for(f"the end of watch {watch_id}", lambda response: response.canceled)

    def catch_up(self, revision: int) -> None:
        """Ask for progress until the store says that it has sent all events up to `revision`."""
        self._progress_revision = 0
        deadline = time.monotonic() + TIMEOUT
        while self._progress_revision < revision:
            if time.monotonic() > deadline:
                raise DifferenceError(f"no progress up to revision {revision}")
            self.send(pb.WatchRequest(progress_request=pb.WatchProgressRequest()))
            while self._progress_revision < revision and self._receive(_PROGRESS_INTERVAL):
                pass
        if self._progress_revision > revision:
            raise DifferenceError(f"progress to the future revision {self._progress_revision}")

    def _wait_for(
        self, subject: str, is_awaited: Callable[[pb.WatchResponse], bool]
    ) -> pb.WatchResponse:
        deadline = time.monotonic() + TIMEOUT
        while response := self._receive(max(deadline - time.monotonic(), 0)):
            if is_awaited(response):
                return response
        raise DifferenceError(f"no response for {subject}")

    def _receive(self, timeout: float) -> pb.WatchResponse | None:
        """Check, record and return the next response. Return None after the timeout."""
        try:
            packed = self._responses.get(timeout=timeout)
        except Empty:
            return None
        if not isinstance(packed, bytes):
            raise DifferenceError(f"the stream of watches has ended: {packed}")
        response = pb.WatchResponse.FromString(packed)
        watch_id = response.watch_id
        normalize(response)
        if response.canceled:
            self._watches.pop(watch_id, None)
        if response.created or response.canceled:
            if not response.created:  # the caller of `create` compares those
                self.received[watch_id].append(response)
        elif watch_id == _ALL_WATCHES:
            self._progress_revision = response.header.revision
            for watch_id in self._watches:
                self._mark_complete(watch_id, response.header.revision)
        else:
            if broken_rule := self._broken_rule(response):
                raise DifferenceError(f"{broken_rule}: {describe(response)}")
            self.received[watch_id] += response.events
            if not response.fragment:
                self._mark_complete(watch_id, response.header.revision)
        return response

    def _mark_complete(self, watch_id: int, revision: int) -> None:
        self._complete_revisions[watch_id] = max(self._complete_revisions[watch_id], revision)

    def _broken_rule(self, response: pb.WatchResponse) -> str:
        """Return what is wrong with a response that has events or reports progress, or ""."""
        request = self._watches.get(response.watch_id)
        if request is None:
            return "a response for no watch"
        if response.fragment and not request.fragment:
            return "a fragment that was not asked for"
        if not response.events:
            return "" if request.progress_notify else "progress that was not asked for"
        if response.events[0].kv.mod_revision <= self._complete_revisions[response.watch_id]:
            return "an event of a revision that an earlier header has reported as complete"
        if response.events[-1].kv.mod_revision > response.header.revision:
            return "an event that is newer than its header"
        return ""
