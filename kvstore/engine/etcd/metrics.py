"""The version, size, quota and alarms of etcd, from sources that need no role root.

etcd's status lacks the quota, and newer versions show it only to root. All users can read /metrics.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from kvstore._generated import etcd_pb2 as pb
from kvstore.engine.errors import NodeError
from kvstore.engine.etcd.client import ALARM, CHECK_TIMEOUT

if TYPE_CHECKING:
    from kvstore.engine.etcd.client import EtcdClient

log = logging.getLogger(__name__)

READ_INTERVAL: Final = 5.0
"""Seconds between two reads. Each costs etcd some milliseconds."""

WARNING_SHARE: Final = 0.8
"""The share of its quota from which etcd counts as nearly full."""


class EtcdMetrics:
    """The newest numbers of the member in use. `status` has its version, size and alarms."""

    def __init__(self, client: EtcdClient) -> None:
        self._client = client
        self.status = pb.StatusResponse()
        self.warning = ""

    async def run(self) -> None:
        """Read the numbers again and again."""
        while True:
            await asyncio.sleep(READ_INTERVAL)
            await self.read()

    async def read(self) -> None:
        """Read the numbers. If etcd does not answer, keep the old ones, and set `warning`."""
        deadline = asyncio.get_running_loop().time() + CHECK_TIMEOUT
        metrics = await self._client.metrics(deadline)
        self.status.version = metrics.get("server_version", self.status.version)
        size = int(float(metrics.get("mvcc_db_total_size_in_bytes", self.status.dbSize)))
        quota = int(float(metrics.get("server_quota_backend_bytes", 0)))  # below 0: it has none
        self.status.dbSize, warning = size, ""
        if not metrics:
            warning = "cannot tell how full etcd is, because its /metrics does not answer"
        elif 0 < quota * WARNING_SHARE <= size:
            warning = (
                f"etcd has used over {WARNING_SHARE:.0%} of its quota of {quota >> 20:,} MiB; "
                "compact and defragment it, or raise its --quota-backend-bytes"
            )
            if warning != self.warning:
                log.warning("%s", warning)
        self.warning = warning
        if self._client.is_status_denied:
            with suppress(NodeError):
                reply = await self._client.call(ALARM, pb.AlarmRequest(), deadline)
                names = {pb.AlarmType.Name(member.alarm) for member in reply.alarms}
                self.status.errors[:] = [f"alarm:{name}" for name in sorted(names)]
