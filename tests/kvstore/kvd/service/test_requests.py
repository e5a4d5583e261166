"""The slow request log, and statistics on recent traffic."""

import json
import threading
import time
from pathlib import Path
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.kvd.access.policy import parse_policy
from kvstore.kvd.engine.histogram import BOUNDS
from kvstore.kvd.service import status
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.requests import RequestTracker
from kvstore.kvd.service.status import RecentRequests, quantile
from tests.kvstore.cluster import Cluster
from tests.kvstore.kvd.service.calls import arguments, header
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service, run


class Clock:
    now = 100.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(status, "monotonic", clock)
    return clock


def count_calls(requests: RequestTracker, name: str, calls: int, code: int = kv.KV_OK) -> None:
    """Count calls that took between 1 and 2.5 ms."""
    latencies = requests.latencies[name]
    latencies.buckets[BOUNDS.index(0.0025)] += calls
    latencies.codes[code] += calls


def test_traffic_covers_last_seconds_or_pause(clock: Clock) -> None:
    requests = RequestTracker(kv.KV_V1.procedures)
    recent = RecentRequests(requests)
    count_calls(requests, "KV_GET", 600)
    clock.now += 60
    traffic = recent.update()
    assert (traffic.seconds, traffic.total.per_second) == (60, 10)
    for _ in range(10):
        count_calls(requests, "KV_PUT", 4)
        count_calls(requests, "KV_PUT", 1, kv.KV_NOT_LEADER)  # the client then calls the leader
        count_calls(requests, "KV_PUT", 1, kv.KV_BUSY)
        count_calls(requests, "KV_WATCH", 50)
        clock.now += 1
        traffic = recent.update()
        assert traffic.seconds <= 6  # `WINDOW`, and up to a second between two samples
    assert traffic.total.per_second == traffic.procedures["put"].per_second == 6
    assert traffic.total.failures_per_second == 1
    assert traffic.procedures["get"].per_second == 0
    assert traffic.procedures["get"].median is None
    assert traffic.procedures["watch"].per_second == 50  # only the total excludes watches
    assert 0.001 < (traffic.total.median or 0) < (traffic.total.p99 or 0) < 0.0025


def test_recent_traffic_is_cached(clock: Clock) -> None:
    requests = RequestTracker(kv.KV_V1.procedures)
    recent = RecentRequests(requests)
    clock.now += 1
    traffic = recent.update()
    clock.now += 0.5
    assert recent.update() is traffic


def test_quantiles() -> None:
    empty = [0] * (len(BOUNDS) + 1)
    assert quantile(empty, 0.5) is None
    assert quantile([100, *empty[1:]], 0.5) == pytest.approx(BOUNDS[0] / 2)
    assert quantile([50, 50, *empty[2:]], 0.5) == BOUNDS[0]
    assert quantile([*empty[1:], 3], 0.5) == BOUNDS[-1]  # the last bucket has no upper bound


class SlowNode(FakeNode):
    """A node whose gets take 30 ms."""

    def start_get(self, *arguments: Any) -> None:
        time.sleep(0.03)
        super().start_get(*arguments)

    def longest_log_write(self, since: float) -> float:
        assert 0 < time.monotonic() - since < 10
        return 0.0


def test_time_without_leader_does_not_count(caplog: pytest.LogCaptureFixture) -> None:
    class NewFollower(SlowNode):
        def seconds_with_leader(self) -> float:
            return 0.01

    # The get takes 30 ms, but there has been a leader only for the last 10 ms.
    service = KvService(NewFollower(), slow_request=0.02)
    run(call_service(service, "KV_GET"))
    assert not caplog.records
    run(call_service(service, "KV_GET", head=header(consistency=kv.KV_SERIALIZABLE)))
    assert len(caplog.records) == 1


def test_log_omits_keys_under_a_policy(caplog: pytest.LogCaptureFixture) -> None:
    policy = parse_policy('[[allow]]\noperations = ["read"]\n')
    run(
        call_service(
            KvService(SlowNode(), policy=policy, slow_request=0.02), "KV_GET", key=b"secret"
        )
    )
    (line,) = caplog.messages
    assert line.startswith("slow request: KV_GET from tcp ")


@pytest.mark.deep
def test_put_that_waits_for_majority_is_logged(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--slow-request=200ms", "--log-format=json") as cluster:
        leader = cluster.nodes[cluster.leader()]
        followers = [cluster.nodes[follower] for follower in cluster.followers()]

        def resume() -> None:
            for follower in followers:
                follower.resume()

        with leader.calls() as client:
            assert client.KV_PUT(arguments("KV_PUT")).result.code == kv.KV_OK
            for follower in followers:
                follower.pause()
            threading.Timer(0.4, resume).start()
            assert client.KV_PUT(arguments("KV_PUT")).result.code == kv.KV_OK
        leader.process.terminate()
        stderr = leader.process.communicate(timeout=30)[1]
        lines = [json.loads(line) for line in stderr.splitlines()]
    line = next(line for line in reversed(lines) if line["logger"] == "kvstore.slow_requests")
    assert "slow request: KV_PUT of 'k' from" in line["message"]
    assert line["procedure"] == "KV_PUT"
    assert line["latency_ms"] >= 200
