"""A run of the same requests against two new stores."""

from collections import Counter, deque
from contextlib import ExitStack, closing
from itertools import islice
from typing import Any

from kvstore.kvd._generated import etcd_pb2 as pb
from tests.kvstore.kvd.api.etcd_compat.against_etcd.answers import (
    compare_answers,
    describe,
    require_equal,
)
from tests.kvstore.kvd.api.etcd_compat.against_etcd.clients import (
    ApiClient,
    DifferenceError,
    Failure,
)
from tests.kvstore.kvd.api.etcd_compat.against_etcd.refusals import listed_refusal
from tests.kvstore.kvd.api.etcd_compat.against_etcd.requests import (
    RandomRequests,
    Request,
    StoreState,
)
from tests.kvstore.kvd.api.etcd_compat.against_etcd.watches import WatchStream

_SHOWN_REQUESTS = 12

_COUNT_KEYS = Request("KV/Range", pb.RangeRequest(key=b"\0", range_end=b"\0", count_only=True))
_LIST_LEASES = Request("Lease/LeaseLeases", pb.LeaseLeasesRequest())


def compare_stores(kvd: str, etcd: str, seed: int, count: int, counts: Counter[str]) -> None:
    """Send `count` requests to both endpoints, and add to `counts`.

    Raises `DifferenceError`, with the latest requests as a note.
    """
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(ApiClient(endpoint))) for endpoint in (kvd, etcd)]
        streams = [stack.enter_context(closing(WatchStream(client))) for client in clients]
        pair = _StorePair(clients, streams, counts)
        latest: deque[tuple[int, Request]] = deque(maxlen=_SHOWN_REQUESTS)
        try:
            for number, request in enumerate(islice(RandomRequests(seed, pair.state), count), 1):
                latest.append((number, request))
                pair.send(request)
            pair.compare_events()
        except DifferenceError as error:
            error.add_note("The latest requests:")
            for number, (method, message, is_json) in latest:
                error.add_note(f"{number}. {method}{' as JSON' * is_json}: {describe(message)}")
            for watch_id, watch in pair.state.watches.items():
                error.add_note(f"Watch {watch_id}: {describe(watch)}")
            raise


class _StorePair:
    """kvd and etcd, which have got the same requests. Methods raise `DifferenceError`."""

    def __init__(
        self, clients: list[ApiClient], streams: list[WatchStream], counts: Counter[str]
    ) -> None:
        self.state = StoreState()
        self._kvd, self._etcd = clients
        self._kvd_stream, self._etcd_stream = self._streams = streams
        self._counts = counts
        self._compacted_watch_ids: set[int] = set()

    def send(self, request: Request) -> None:
        """Send a request to kvd and, unless kvd refuses it, to etcd. Compare the answers."""
        self._counts["requests compared with etcd"] += 1
        self._counts[request.method] += 1
        self._counts["requests as JSON"] += request.is_json
        if request.method == "Watch/Watch":
            self._send_to_streams(request.message)
            return
        if request.method == "KV/Compact":  # a watch that is behind would lose events
            self.compare_events()
        message, ours = request.message, self._kvd.ask(request)
        if isinstance(ours, Failure) and self._is_refused(ours.message, message):
            return
        if isinstance(ours, pb.LeaseGrantResponse) and not message.ID and ours.ID > 0:
            request = request._replace(message=pb.LeaseGrantRequest(ID=ours.ID, TTL=message.TTL))
        compare_answers(message, ours, self._etcd.ask(request))
        if isinstance(ours, Failure):
            self._counts["errors that etcd also gives"] += 1
            return
        self.state.revision = max(self.state.revision, ours.header.revision)
        if request.method == "KV/Compact":
            self.state.compacted_revision = message.revision

    def _is_refused(self, error_message: str, request: Any) -> bool:
        """Return True for a documented error, after a check that kvd has changed nothing."""
        refusal = listed_refusal(error_message, request, self._etcd.ask)
        if refusal:
            self._counts[f"refused with `{refusal}`"] += 1
            for probe in (_COUNT_KEYS, _LIST_LEASES):  # their headers have the revision
                compare_answers(probe.message, self._kvd.ask(probe), self._etcd.ask(probe))
        return bool(refusal)

    # ------------------------------------------------------------------ watches

    def _send_to_streams(self, request: pb.WatchRequest) -> None:
        if request.HasField("create_request"):
            self._create_watch(request.create_request)
        elif request.HasField("progress_request"):
            # Whether etcd answers depends on timing. The stream checks kvd's answer by its rules.
            self._kvd_stream.send(request)
        elif (watch_id := request.cancel_request.watch_id) in self.state.watches:
            self.compare_events()  # a cancellation drops the events that are still on their way
            if watch_id in self.state.watches:
                self._cancel_watch(watch_id)
        else:
            for stream in self._streams:
                stream.send(request)

    def _create_watch(self, request: pb.WatchCreateRequest) -> None:
        ours = self._kvd_stream.create(request)
        if ours.canceled and self._is_refused(ours.cancel_reason, request):
            return
        compare_answers(request, ours, self._etcd_stream.create(request))
        if not ours.canceled:
            self.state.watches[ours.watch_id] = request
            if 0 < request.start_revision < self.state.compacted_revision:
                for stream in self._streams:
                    stream.wait_until_canceled(ours.watch_id)
                self._compacted_watch_ids.add(ours.watch_id)

    def _cancel_watch(self, watch_id: int) -> None:
        for stream in self._streams:
            stream.cancel(watch_id)
        del self.state.watches[watch_id]

    def compare_events(self) -> None:
        """Wait until all watches have their events, and compare them."""
        for watch_id, request in list(self.state.watches.items()):
            # etcd reports no progress as long as the stream has such a watch.
            if (
                request.start_revision > self.state.revision
                or watch_id in self._compacted_watch_ids
            ):
                self._cancel_watch(watch_id)
        self._compacted_watch_ids.clear()
        if self.state.watches:
            for stream in self._streams:
                stream.catch_up(self.state.revision)
        ours, etcds = self._kvd_stream.received, self._etcd_stream.received
        for watch_id in sorted(ours.keys() | etcds.keys()):
            self._counts["watch events compared with etcd"] += len(ours[watch_id])
            require_equal(f"watch {watch_id} differs", ours.pop(watch_id), etcds.pop(watch_id, []))
