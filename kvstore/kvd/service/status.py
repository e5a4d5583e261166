"""The reply to KV_STATUS, and the values of the node's metrics.

Recent traffic is the difference of two counter samples. Each status request takes a
sample, and compares it with an earlier one. So the first request after a pause covers the whole
pause, as in `vmstat`.
"""

from __future__ import annotations

import os
from collections import Counter, deque
from functools import cache
from itertools import starmap
from operator import sub
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore._generated import kv
from kvstore.hotcache.segments import unsupported_reason
from kvstore.kvd.engine.histogram import BOUNDS
from kvstore.kvd.engine.memory import resident_bytes
from kvstore.kvd.engine.results import ReplicaStatus

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping, Sequence

    from kvstore.kvd.cache_writer.key_publisher import CacheStats
    from kvstore.kvd.engine.interface import StatusSource
    from kvstore.kvd.service.forwarding import LeaderForwarder
    from kvstore.kvd.service.requests import Latencies, RequestTracker
    from kvstore.kvd.service.watches import Watches
    from rpcgen_py.lowlevel import TlsContexts

STATUS_PAGE: Final = "status_page"
"""The name of the property with the address of the node's status page."""


WINDOW: Final = 5.0
"""Seconds that the recent traffic covers while the status is requested frequently."""

CACHE_SECONDS: Final = 0.9
"""Seconds for which a result is cached, so that many viewers cost no more than one."""

NOT_COUNTED: Final = frozenset({kv.KV_V1.KV_WATCH.name, kv.KV_V1.KV_STATUS.name})
"""Procedures left out of the totals, which idle watchers and viewers call all the time."""

_NO_FAILURES: Final = frozenset({kv.KV_OK, kv.KV_NOT_FOUND, kv.KV_NOT_LEADER})
"""Result codes that are not failures. With KV_NOT_LEADER, the client calls the leader."""


type MetricValue = tuple[str, str, float]
"""The name of a metric, its help text and its value."""

_CACHE_COUNTERS: Final = {
    "hits": "Reads from shared memory that found their key, as reported by the readers.",
    "misses": "Reads from shared memory that did not find their key.",
    "fallbacks": "Gets that readers of the shared memory sent to the node.",
    "fills": "Keys added to shared memory.",
    "evictions": "Keys removed from shared memory to make room for others.",
    "repairs": "Damaged slots in shared memory that were repaired.",
}

_STATUS_FIELDS: Final = {
    *kv.kv_reply_header.__struct_fields__,
    *kv.kv_status_ok.__struct_fields__,
    "is_leader",
    "has_leader",
    "uptime_seconds",
}
"""Metrics that have their own field in KV_STATUS, so its list of counters leaves them out."""


class StatusReport:
    """The status of a node, for `kvctl status`, the status page and the metrics.

    `address` is this node's `HOST:PORT`. It is used if the member list has no address for it.
    """

    def __init__(
        self,
        engine: StatusSource,
        requests: RequestTracker,
        watches: Watches,
        forwarder: LeaderForwarder | None,
        address: str = "",
    ) -> None:
        self._address = address
        self.page = ""
        """The address of the node's status page, or "" if it has none."""
        self.certificates: list[TlsContexts] = []
        """The certificates in use: for RPC, for HTTP, and for calls to other nodes."""
        self.is_ready = False
        """True from when the node has joined rpcbind and opened its status page, until it stops."""
        self.has_plain_tcp = False
        """True if the node accepts calls on TCP without TLS."""
        self.recent = RecentRequests(requests)
        self._engine = engine
        self._requests = requests
        self._watches = watches
        self._forwarder = forwarder

    def status(self, *, policy_revision: int = 0, is_private: bool = False) -> kv.kv_status_ok:
        """Return the status.

        `policy_revision` is the revision of the current policy, or 0 if there is none. The node
        `is_private` if its password protects it instead.
        """
        engine = self._engine
        status, leader = engine.status(), engine.leader
        replica = status if isinstance(status, ReplicaStatus) else None
        properties = self._properties(policy_revision, is_private=is_private)
        return kv.kv_status_ok(
            role=replica.role if replica else kv.KV_LEADER,  # with etcd, every node makes changes
            leader=self._node(leader.node, leader.address) if leader else kv.kv_node(0, address=""),
            commit_index=replica.commit_index if replica else 0,
            first_index=replica.first_index if replica else 0,
            last_index=replica.last_index if replica else 0,
            keys=replica.keys if replica else 0,
            data_bytes=status.data_bytes,
            log_bytes=replica.log_bytes if replica else 0,
            uptime_ms=int(status.uptime * 1000),
            members=tuple(self.members()),
            alarms=tuple(engine.alarms)[: kv.KV_ALARMS_MAX],
            counters=tuple(starmap(kv.kv_counter, self._counters()))[: kv.KV_COUNTERS_MAX],
            properties=tuple(starmap(kv.kv_property, properties)),
        )

    def _properties(self, policy_revision: int, *, is_private: bool) -> Iterator[tuple[str, str]]:
        engine = self._engine
        yield "release", package_version()
        yield "ready", "yes" if self.is_ready else "no"
        yield "policy_revision", str(policy_revision)
        if is_private:
            yield "private", "yes"
        yield "plain_tcp", "yes" if self.has_plain_tcp else "no"
        if engine.state_machine.feature_level is not None:
            yield "feature_level", str(engine.state_machine.feature_level)
        yield from engine.properties.items()
        if self.page:
            yield STATUS_PAGE, self.page
        if errors := [error for contexts in self.certificates if (error := contexts.status()[1])]:
            text = errors[0].encode(errors="replace")[: kv.KV_TEXT_MAX]
            yield "certificate_error", text.decode(errors="ignore")
        # A caller's address does not show whether it can open the memory, so all callers get this.
        if engine.segment is not None and engine.segment.name:
            yield "cache_segment", engine.segment.name
            yield "cache_proof", engine.segment.proof
            yield "cache_owner", str(os.geteuid())
            if engine.segment.lock_error:
                yield "cache_semaphore_error", engine.segment.lock_error
        elif reason := unsupported_reason():
            yield "cache_unsupported", reason

    def members(self) -> Iterator[kv.kv_member]:
        """Yield the members in the order of their ids."""
        for member in self._engine.members()[: kv.KV_NODES_MAX]:
            node = self._node(member.id, member.address)
            yield kv.kv_member(node, voter=member.voter, reachable=member.reachable)

    def _node(self, node_id: int, address: str) -> kv.kv_node:
        """Return a member, with this node's own address if the member list lacks it."""
        if node_id == self._engine.node_id:
            address = address or self._address
        return kv.kv_node(id=node_id, address=address)

    def totals(self) -> Iterator[MetricValue]:
        """Yield the counters, which only increase while the node runs."""
        yield "fast_gets", "Gets on the fast path, which are not decoded.", self._requests.fast_gets
        if self._forwarder is not None:
            yield "forwarded", "Calls forwarded to the leader.", self._forwarder.forwarded
        cache = self.cache_stats()
        if cache is not None:
            for name, description in _CACHE_COUNTERS.items():
                yield f"cache_{name}", description, getattr(cache, name)

    def gauges(self, *, is_serving: bool = True) -> Iterator[MetricValue]:
        """Yield the gauges, which can increase and decrease.

        A node that has left its cluster is not serving. It has no leader, and only a few gauges.
        """
        engine = self._engine
        yield "requests_under_way", "Calls without a reply yet.", self._requests.under_way
        yield "watches", "Watches that are waiting for events.", self._watches.count
        yield "term", "Term of the node.", engine.term
        has_leader = is_serving and engine.leader is not None
        yield "has_leader", "1 if the node knows a leader.", has_leader
        yield "revision", "Newest revision on the node.", engine.state_machine.revision
        oldest = engine.state_machine.compacted_revision
        yield "compacted_revision", "Oldest revision that can be read.", oldest
        if not is_serving:
            return
        if self._forwarder is not None:
            waiting = self._forwarder.pending
            yield "forwarded_waiting", "Forwarded calls without a reply yet.", waiting
        cache = self.cache_stats()
        if cache is not None:
            yield "cache_slots", "Entries that fit into the cache.", cache.slots
            yield "cache_entries", "Cached keys, present or absent.", cache.entries
        if self.certificates:
            yield (
                "certificate_expiration_timestamp_seconds",
                "Time at which the node's certificate expires, in seconds since 1970.",
                min(contexts.status()[0] for contexts in self.certificates),
            )
        status = engine.status()
        yield (
            "data_bytes",
            "Size of all keys and values, including past revisions.",
            status.data_bytes,
        )
        yield "uptime_seconds", "Seconds since the node began to serve.", status.uptime
        if isinstance(status, ReplicaStatus):
            yield from self._replica_gauges(status)

    def cache_stats(self) -> CacheStats | None:
        """Return the statistics of the shared memory, or None if there is none."""
        segment = self._engine.segment
        return None if segment is None else segment.publisher.stats()

    def _replica_gauges(self, status: ReplicaStatus) -> Iterator[MetricValue]:
        engine = self._engine
        yield "is_leader", "1 if the node is the leader.", engine.is_leader
        yield "disk_free_bytes", "Free space for the data directory.", status.free_bytes
        yield (
            "disk_reserve_bytes",
            "Free space below which changes that add data are rejected.",
            status.reserve_bytes,
        )
        applied = engine.state_machine.applied_index
        yield "applied_index", "Index of the last applied log entry.", applied
        committed = status.commit_index
        yield "commit_index", "Index of the newest log entry known to be committed.", committed
        yield "first_index", "Index of the first entry in the node's log.", status.first_index
        yield "last_index", "Index of the last entry in the node's log.", status.last_index
        yield "keys", "Number of keys.", status.keys
        yield "leases", "Number of leases. At 100,000, new ones are rejected.", status.leases
        yield "log_bytes", "Size of the log on disk.", status.log_bytes
        yield "proposals_waiting", "Changes that are not in a batch yet.", status.pending_proposals

    def _counters(self) -> Iterator[tuple[str, int]]:
        for name, _, value in (*self.totals(), *self.gauges()):
            if name not in _STATUS_FIELDS:
                yield name, int(value)
        total = self.recent.update().total
        yield "calls_per_second", round(total.per_second)
        if total.median is not None and total.p99 is not None:
            yield "latency_median_us", round(total.median * 1e6)
            yield "latency_p99_us", round(total.p99 * 1e6)
        yield "memory_bytes", resident_bytes()
        for procedure, latencies in self._requests.latencies.items():
            name = procedure.removeprefix("KV_").lower()
            yield f"calls_{name}", latencies.count
        codes = Counter[str]()
        for _, code, calls in self._requests.reply_counts():
            codes[code] += calls
        for code, count in sorted(codes.items()):
            yield f"answers_{code}", count


@cache
def package_version() -> str:
    """Return the version of this package."""
    # Imported late, because it is slow, and kvctl imports this module, too.
    from importlib.metadata import version

    return version("sunrpc-kv")


class Traffic(NamedTuple):
    """Calls and failures per second, and latencies in seconds (None if there were no calls)."""

    per_second: float
    failures_per_second: float
    median: float | None
    p99: float | None


class RecentTraffic(NamedTuple):
    """The traffic of the last `seconds`, in total and by procedure.

    `procedures` has every procedure called since startup. The key for KV_GET is "get".
    """

    seconds: float
    total: Traffic
    procedures: Mapping[str, Traffic]


class _Count(NamedTuple):
    buckets: tuple[int, ...]
    failures: int


class _Sample(NamedTuple):
    time: float
    counts: Mapping[str, _Count]


class RecentRequests:
    """The recent traffic of a node, from the counters in `requests`."""

    def __init__(self, requests: RequestTracker) -> None:
        self._requests = requests
        self._samples = deque([self._sample()])
        self._last: RecentTraffic | None = None

    def update(self) -> RecentTraffic:
        """Return the traffic of the last `WINDOW` seconds, or since the last update if longer."""
        now = monotonic()
        if self._last is not None and now - self._samples[-1].time < CACHE_SECONDS:
            return self._last
        samples = self._samples
        while len(samples) > 1 and now - samples[0].time > WINDOW + CACHE_SECONDS:
            samples.popleft()
        samples.append(self._sample())
        self._last = _traffic_between(samples[0], samples[-1])
        return self._last

    def _sample(self) -> _Sample:
        counts = {name: _count(latencies) for name, latencies in self._requests.latencies.items()}
        return _Sample(monotonic(), counts)


def _count(latencies: Latencies) -> _Count:
    failures = sum(calls for code, calls in latencies.codes.items() if code not in _NO_FAILURES)
    return _Count(tuple(latencies.buckets), failures)


def _traffic_between(first: _Sample, last: _Sample) -> RecentTraffic:
    seconds = max(last.time - first.time, 0.001)
    total = [0] * (len(BOUNDS) + 1)
    failures = 0
    procedures: dict[str, Traffic] = {}
    for name, count in last.counts.items():
        if not any(count.buckets):
            continue
        first_count = first.counts[name]
        buckets = list(map(sub, count.buckets, first_count.buckets, strict=True))
        new_failures = count.failures - first_count.failures
        procedures[name.removeprefix("KV_").lower()] = _traffic(buckets, new_failures, seconds)
        if name not in NOT_COUNTED:
            total = [sum(pair) for pair in zip(total, buckets, strict=True)]
            failures += new_failures
    return RecentTraffic(seconds, _traffic(total, failures, seconds), procedures)


def _traffic(buckets: Sequence[int], failures: int, seconds: float) -> Traffic:
    return Traffic(
        sum(buckets) / seconds, failures / seconds, quantile(buckets, 0.5), quantile(buckets, 0.99)
    )


def quantile(buckets: Sequence[int], share: float) -> float | None:
    """Return the latency that `share` of the calls did not exceed, or None without calls.

    The result is interpolated within its bucket, as in Prometheus.
    """
    rank = share * sum(buckets)
    if not rank:
        return None
    for index, (high, count) in enumerate(zip(BOUNDS, buckets, strict=False)):
        if count >= rank:
            low = BOUNDS[index - 1] if index else 0.0
            return low + (high - low) * rank / count
        rank -= count
    return BOUNDS[-1]  # the last bucket has no upper bound
