"""The node's metrics, in the formats of Prometheus.

Each scrape reads the current values from the node and its service.
"""

from collections.abc import Iterator
from contextlib import suppress
from itertools import accumulate
from typing import Final

from prometheus_client import CollectorRegistry, PlatformCollector, ProcessCollector
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.exposition import choose_encoder
from prometheus_client.registry import Collector

from kvstore.kvd.api.http.messages import HttpResponse
from kvstore.kvd.api.http.requests import HttpRequest
from kvstore.kvd.engine.histogram import BOUNDS, Histogram
from kvstore.kvd.engine.interface import StatusSource
from kvstore.kvd.engine.memory import available_memory
from kvstore.kvd.engine.results import ReplicaStatus
from kvstore.kvd.service.json_fields import ALARMS
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.limits import Limit, reached_counts

_UPPER_BOUNDS: Final = (*map(str, BOUNDS), "+Inf")
"""The upper bounds of a histogram's buckets, as Prometheus names them."""


class NodeMetrics(Collector):
    """A collector for the metrics of a node and its service."""

    def __init__(self, engine: StatusSource, service: KvService) -> None:
        """Collect metrics from `engine` and `service`. Call the methods only in the event loop."""
        self._engine = engine
        self._service = service
        self.registry = CollectorRegistry(auto_describe=False)  # so `register` collects nothing
        self.registry.register(self)
        ProcessCollector(registry=self.registry)
        PlatformCollector(registry=self.registry)

    def collect(self) -> Iterator[Metric]:
        """Yield every metric with its current value."""
        yield from self._requests()
        yield self._limits()
        status = self._engine.status()
        replica = status if isinstance(status, ReplicaStatus) else None
        yield from self._members(replica)
        with suppress(OSError):
            yield from self._memory()
        report = self._service.report
        for name, description, value in report.totals():
            yield CounterMetricFamily(f"kvd_{name}", description, value=value)
        is_serving = self._service.outage is None
        for name, description, value in report.gauges(is_serving=is_serving):
            yield GaugeMetricFamily(f"kvd_{name}", description, value=value)
        if is_serving and replica is not None:
            writes = HistogramMetricFamily(
                "kvd_log_write_seconds", "Time to write to the log and sync it to the disk."
            )
            writes.add_metric((), _buckets(replica.log_writes), replica.log_writes.seconds)
            yield writes

    def _requests(self) -> Iterator[Metric]:
        requests = self._service.requests
        replies = CounterMetricFamily(
            "kvd_requests", "Calls answered, by procedure and code.", labels=("procedure", "code")
        )
        for procedure, code, calls in requests.reply_counts():
            replies.add_metric((procedure, code), calls)
        yield replies
        seconds = HistogramMetricFamily(
            "kvd_request_seconds",
            "Time from the arrival of a call to its reply, without a watch's wait for events.",
            labels=("procedure",),
        )
        for procedure, latencies in requests.latencies.items():
            seconds.add_metric((procedure,), _buckets(latencies), latencies.seconds)
        yield seconds

    def _limits(self) -> Metric:
        reached = CounterMetricFamily(
            "kvd_limit_reached",
            "Times that a limit has delayed, rejected or evicted a caller.",
            labels=("limit",),
        )
        for limit in Limit:
            reached.add_metric((limit.label,), reached_counts[limit])
        return reached

    def _members(self, replica: ReplicaStatus | None) -> Iterator[Metric]:
        kinds = ", ".join(f"{number} {name}" for number, name in ALARMS.items())
        alarms = GaugeMetricFamily("kvd_alarm", f"Raised alarms: {kinds}.", labels=("node", "kind"))
        # A series may appear only once, and the alarms of all etcd members have the same node id.
        for node_id, kind in sorted({(alarm.node_id, alarm.kind) for alarm in self._engine.alarms}):
            alarms.add_metric((str(node_id), str(kind)), 1)
        yield alarms
        reachable = GaugeMetricFamily(
            "kvd_member_reachable",
            "1 if messages have recently flowed to and from the member.",
            labels=("node",),
        )
        voters = GaugeMetricFamily(
            "kvd_member_voter", "1 if the member has a vote, 0 for a learner.", labels=("node",)
        )
        lag = GaugeMetricFamily(
            "kvd_member_behind_entries",
            "Committed entries that the member does not have on disk yet, from the leader only.",
            labels=("node",),
        )
        members = () if replica is None else self._engine.members()  # etcd has its own
        for member in members:
            reachable.add_metric((str(member.id),), member.reachable)
            voters.add_metric((str(member.id),), member.voter)
        yield reachable
        yield voters
        if replica is not None and self._engine.is_leader:
            for member in members:
                if member.match_index:  # or else the lag is unknown, and has no sample
                    entries = max(replica.commit_index - member.match_index, 0)
                    lag.add_metric((str(member.id),), entries)
            yield lag

    def _memory(self) -> Iterator[Metric]:
        memory = available_memory()
        for name, description, value in (
            ("limit", "Memory of the host or, if less is free, of the container.", memory.limit),
            ("free", "Free memory of the host or, if less, of the container.", memory.free),
            ("reserve", "Free memory below which new data is rejected.", memory.reserve),
        ):
            yield GaugeMetricFamily(f"kvd_memory_{name}_bytes", description, value=value)


async def serve_metrics(request: HttpRequest, metrics: NodeMetrics | None) -> HttpResponse:
    """Return `metrics` in a format that the request accepts. A starting node has none."""
    encode, content_type = choose_encoder(request.headers.get("accept", ""))
    return HttpResponse(content_type, encode(metrics.registry if metrics else CollectorRegistry()))


def _buckets(times: Histogram) -> list[tuple[str, float]]:
    return list(zip(_UPPER_BOUNDS, accumulate(times.buckets), strict=True))
