"""The health of etcd: its leader, version, size, quota and alarms.

etcd's status lacks the quota, and newer versions show it only to root. All users can read /metrics.
"""

import asyncio
import logging
from typing import Final

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import ALARM, CHECK_TIMEOUT, EtcdClient

log = logging.getLogger(__name__)

METRICS_INTERVAL: Final = 5.0
"""Seconds between two reads of /metrics. Each costs etcd some milliseconds."""

WARNING_SHARE: Final = 0.8
"""The share of its quota from which etcd counts as nearly full."""


class RetryLog:
    """The log of background work that is retried forever. It warns at most once a minute."""

    def __init__(self, work: str) -> None:
        self._work, self._quiet_until = work, 0.0

    def record(self, error: Exception) -> None:
        """Report a failed attempt."""
        if (now := asyncio.get_running_loop().time()) >= self._quiet_until:
            self._quiet_until = now + 60
            log.warning("cannot %s: %s; retrying", self._work, error)


class EtcdMonitor:
    """The newest numbers of the member in use. `size` is in bytes, and `warning` is about that."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self._now = asyncio.get_running_loop().time
        self.version, self.size, self.warning = "of unknown version", 0, ""
        self.problem = ""
        """Why etcd cannot be used, or "" while it has a leader."""
        self.alarms: tuple[kv.kv_alarm, ...] = ()
        self._retry_log = RetryLog("read etcd's alarms")
        self._leader_time = self._now()

    def seconds_unchanged(self) -> float:
        """Return the seconds since this node learned of the leader, or lost it."""
        return self._now() - self._leader_time

    def record(self, status: pb.StatusResponse | str) -> None:
        """Take the numbers from a status. A text says why no member has answered."""
        problem = (
            status if isinstance(status, str) else "" if status.leader else "etcd has no leader"
        )
        if bool(problem) != bool(self.problem):
            self._leader_time = self._now()
            log.warning("%s", problem or "etcd works again")
        self.problem = problem
        if not isinstance(status, str) and not self._client.is_status_denied:
            self.version, self.size = status.version, status.dbSize
            self._set_alarms([text.strip() for text in status.errors if "alarm" in text])

    def _set_alarms(self, texts: list[str]) -> None:
        self.alarms = tuple(
            kv.kv_alarm(
                kv.KV_ALARM_NO_SPACE if "NOSPACE" in text else kv.KV_ALARM_CORRUPT,
                node_id=0,
                message=f"etcd: {text}; see: etcdctl alarm list",
            )
            for text in texts
        )

    async def follow_metrics(self) -> None:
        """Read the metrics again and again."""
        while True:
            await asyncio.sleep(METRICS_INTERVAL)
            await self.read_metrics()

    async def read_metrics(self) -> None:
        """Read what the status lacks. If etcd does not answer, keep the numbers, and warn."""
        deadline = self._now() + CHECK_TIMEOUT
        metrics = await self._client.metrics(deadline)
        self.version = metrics.get("server_version", self.version)
        self.size = int(float(metrics.get("mvcc_db_total_size_in_bytes", self.size)))
        quota = int(float(metrics.get("server_quota_backend_bytes", 0)))  # below 0: it has none
        warning = "" if metrics else "cannot tell how full etcd is: its /metrics does not answer"
        if 0 < quota * WARNING_SHARE <= self.size:
            warning = (
                f"etcd has used over {WARNING_SHARE:.0%} of its quota of {quota >> 20:,} MiB; "
                "compact and defragment it, or raise its --quota-backend-bytes"
            )
            if warning != self.warning:
                log.warning("%s", warning)
        self.warning = warning
        if self._client.is_status_denied:
            try:
                reply = await self._client.call(ALARM, pb.AlarmRequest(), deadline)
                names = {f"alarm:{pb.AlarmType.Name(member.alarm)}" for member in reply.alarms}
                self._set_alarms(sorted(names))
            except NodeError as error:
                self._retry_log.record(error)
