"""The state of a node and its cluster, as JSON (docs/operations/status-page.md).

Only the leader knows the progress of all members, the newest revision and the address of its own
page. A follower requests them from it.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from time import monotonic
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import admin, kv
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.engine.interface import StatusSource
from kvstore.kvd.engine.memory import resident_bytes
from kvstore.kvd.engine.results import MemberView, ReplicaStatus, spare_voters
from kvstore.kvd.service.forwarding import LeaderForwarder, ask_member
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.json_fields import ALARMS, ROLES
from kvstore.kvd.service.kv_service import KvService
from kvstore.kvd.service.procedures import MEMBER_LIST, STATUS, AnySpec
from kvstore.kvd.service.status import (
    CACHE_SECONDS,
    STATUS_PAGE,
    WINDOW,
    RecentRequests,
    Traffic,
    package_version,
)
from rpcgen_py import parse_address

LEADER_TIMEOUT: Final = 0.5
"""Seconds to wait for the leader's reply."""

LEADER_PAGE_CACHE_SECONDS: Final = 10.0
"""Seconds for which the address of the leader's page is cached."""

_HEADER: Final = replace(HEADER, deadline_ms=int(LEADER_TIMEOUT * 1000), hops=1)
"""With `hops=1`, a receiver that is no longer the leader does not forward the call."""


# fmt: off
_COPIED_GAUGES: Final = (
    "term", "revision", "compacted_revision", "keys", "data_bytes", "log_bytes",
    "first_index", "last_index", "commit_index", "applied_index",
)
# fmt: on
"""Gauges copied unchanged from `StatusReport`. With etcd, most are unknown."""


def not_serving(reason: str) -> dict[str, Any]:
    """Return the data for a node that is not serving. `reason` says why."""
    problem = Problem(
        "error", "not_serving", node_id=None, message=f"This node is not ready: {reason}."
    )
    return {"version": package_version(), "state": reason, "problems": [problem._asdict()]}


class Overview:
    """The statistics of a running node."""

    def __init__(self, engine: StatusSource, service: KvService) -> None:
        self._engine = engine
        self._service = service
        self._leader = LeaderView(engine, service.forwarder)
        self._progress = MemberProgress()
        self._write_rate = WriteRate()
        self._history = History(engine, service)

    async def update(self) -> dict[str, Any]:
        """Return the current statistics."""
        engine, report = self._engine, self._service.report
        members, newest_revision = await self._leader.progress()
        writes_per_second = self._write_rate.update(newest_revision)
        leader_page = await self._leader.page()
        lags = self._progress.update(members)
        gauges = {name: value for name, _, value in report.gauges()}
        cache, status = report.cache_stats(), engine.status()
        replica = status if isinstance(status, ReplicaStatus) else None
        addresses = {member.node.id: member.node.address for member in report.members()}
        leader, endpoints = engine.leader, engine.properties.get("etcd_endpoints", "")
        role = ROLES[replica.role] if replica else ""  # with etcd, nodes have no roles
        return {
            "version": package_version(),
            "state": "",
            "engine": engine.properties.get("engine", "raft"),
            "etcd_endpoints": endpoints.split(",") if endpoints else [],
            "cluster_id": f"{engine.cluster_id:016x}",
            "node_id": engine.node_id,
            "address": addresses.get(engine.node_id, ""),
            "page": report.page,
            "role": role,
            "leader": {
                "node_id": leader.node,
                "address": addresses.get(leader.node, leader.address),
                "page": leader_page,
            }
            if leader is not None and replica is not None
            else None,
            **{name: gauges.get(name) for name in _COPIED_GAUGES},
            "writes_per_second": writes_per_second,
            "memory_bytes": resident_bytes(),
            "disk": None
            if replica is None
            else {"free_bytes": replica.free_bytes, "reserve_bytes": replica.reserve_bytes},
            "uptime_seconds": round(status.uptime, 1),
            "requests": self._requests(),
            "history": self._history.points(),
            "members": [
                self._member(member, addresses.get(member.id, member.address), lags, role)
                for member in members
            ],
            "problems": [problem._asdict() for problem in problems(engine, members, lags, replica)],
            "cache": None if cache is None else cache._asdict(),
        }

    def _requests(self) -> dict[str, Any]:
        recent = self._service.report.recent.update()
        return {
            "seconds": round(recent.seconds, 1),
            **_traffic(recent.total),
            "under_way": self._service.requests.under_way,
            "watches": self._service.watches.count,
            "procedures": {name: _traffic(traffic) for name, traffic in recent.procedures.items()},
        }

    def _member(
        self, member: MemberView, address: str, lags: Mapping[int, Lag], local_role: str
    ) -> dict[str, Any]:
        lag, leader = lags.get(member.id, _UNKNOWN_LAG), self._engine.leader
        role = local_role
        if member.id != self._engine.node_id:
            is_leader = leader is not None and leader.node == member.id
            role = "leader" if is_leader else "follower" if member.voter else "learner"
        return {
            "node_id": member.id,
            "address": address,
            "role": role,
            "reachable": member.reachable,
            "lag_entries": lag.entries,
            "lag_seconds": None if lag.entries is None else lag.seconds and round(lag.seconds, 1),
        }


def _traffic(traffic: Traffic) -> dict[str, float | None]:
    return {
        "per_second": round(traffic.per_second, 1),
        "failures_per_second": round(traffic.failures_per_second, 1),
        "median_ms": _milliseconds(traffic.median),
        "p99_ms": _milliseconds(traffic.p99),
    }


def _milliseconds(seconds: float | None) -> float | None:
    return None if seconds is None else round(seconds * 1000, 3)


class LeaderView:
    """The data that only the leader has, whether it is this node or another."""

    def __init__(self, engine: StatusSource, forwarder: LeaderForwarder | None) -> None:
        self._engine = engine
        self._forwarder = forwarder
        self._page = ""
        self._last_request: tuple[int, float] = (0, 0.0)
        """The leader whose page was last requested, and the time of the request."""

    async def progress(self) -> tuple[Sequence[MemberView], int | None]:
        """Return the members with their progress, and the cluster's newest revision.

        Without word from a leader, return this node's own list, and None. Its own revision would
        stand still while it is cut off, and leap while it catches up.
        """
        engine = self._engine
        reply = await self._call(MEMBER_LIST, admin.admin_call(header=_HEADER))
        if reply is None:
            # With etcd, each node counts as a leader, but has none while etcd is down.
            is_current = engine.is_leader and engine.leader is not None
            return engine.members(), engine.state_machine.revision if is_current else None
        members = [
            MemberView(
                member.node_id, member.address, member.voter, member.reachable, member.match_index
            )
            for member in reply.result.ok.members
        ]
        return members, reply.header.revision

    async def page(self) -> str:
        """Return the address of the leader's page, or "" if it is this one or out of reach."""
        leader = self._engine.leader
        if leader is None:
            return ""
        node_id, request_time = self._last_request
        if node_id != leader.node or monotonic() - request_time > LEADER_PAGE_CACHE_SECONDS:
            self._last_request = leader.node, monotonic()
            self._page = ""
            if reply := await self._call(STATUS, kv.kv_status_args(header=_HEADER)):
                properties = {field.name: field.value for field in reply.result.ok.properties}
                self._page = _usable_address(properties.get(STATUS_PAGE, ""), leader.address)
        return self._page

    async def _call(self, spec: AnySpec, arg: Any) -> Any:
        """Call the leader. Return its reply, or None if the call fails or this node leads."""
        leader = self._engine.leader
        if leader is None or self._engine.is_leader:
            return None
        return await ask_member(self._forwarder, leader.node, spec, arg, LEADER_TIMEOUT)


def _usable_address(page: str, leader: str) -> str:
    """Return the address of a page if it is valid, and not local to the leader's host."""
    if not page.startswith(("http://", "https://")):
        return ""
    host = parse_address(page.partition("://")[2].rstrip("/")).host
    is_local = is_loopback(host) and not is_loopback(parse_address(leader).host)
    return "" if is_local else page


class WriteRate:
    """The writes per second of the whole cluster, each of which raises the revision by one."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()

    def update(self, revision: int | None) -> float | None:
        """Return the rate over the last `WINDOW` seconds, or since the last update if longer.

        It is None without a revision, and for the first one.
        """
        if revision is None:
            return None
        now, samples = monotonic(), self._samples
        while len(samples) > 1 and now - samples[0][0] > WINDOW + CACHE_SECONDS:
            samples.popleft()
        samples.append((now, revision))
        start_time, start_revision = samples[0]
        writes = max(revision - start_revision, 0)  # a new leader may not have applied all yet
        return round(writes / (now - start_time), 1) if now > start_time else None


HISTORY_SECONDS: Final = 60
"""Seconds that the graphs cover when the page opens."""


class History:
    """The rates of the last `HISTORY_SECONDS`, recorded each second until the event loop ends.

    Nobody may ever look at them, so recording reads only this node's counters, and calls no leader.
    """

    def __init__(self, engine: StatusSource, service: KvService) -> None:
        self._engine = engine
        # These are not shared with `Overview`, whose rates cover the time since the last request.
        self._requests, self._write_rate = RecentRequests(service.requests), WriteRate()
        self._points: deque[tuple[float, dict[str, float | None]]] = deque(maxlen=HISTORY_SECONDS)
        asyncio.get_running_loop().call_later(1, self._record)

    def _record(self) -> None:
        # The revision stands still without a leader, and leaps while the node catches up with one.
        is_current = self._engine.seconds_with_leader() > NORMAL_LAG
        rate = self._write_rate.update(self._engine.state_machine.revision if is_current else None)
        traffic = _traffic(self._requests.update().total)
        self._points.append((monotonic(), {"writes_per_second": rate, **traffic}))
        asyncio.get_running_loop().call_later(1, self._record)

    def points(self) -> list[dict[str, float | None]]:
        """Return the points as JSON, oldest first."""
        return [{"age_seconds": round(monotonic() - at, 1), **rates} for at, rates in self._points]


NORMAL_LAG: Final = 3.0
"""Seconds of lag considered normal: replication takes time, and updates are a second apart."""


class Lag(NamedTuple):
    """The lag of a member.

    `entries` is None until the member has acknowledged an entry to the current leader. `seconds` is
    the time since an update has seen the member up to date, or None if none has.
    """

    entries: int | None
    seconds: float | None


_UNKNOWN_LAG: Final = Lag(entries=None, seconds=None)


class MemberProgress:
    """Computes the lag of members from their progress at each update.

    If a member now has all entries that existed at the previous update, it counts as up to date at
    the time of that update.
    """

    def __init__(self) -> None:
        self._last_index = 0
        self._last_update = 0.0
        self._up_to_date_at: dict[int, float] = {}

    def update(self, members: Sequence[MemberView]) -> dict[int, Lag]:
        """Return the lag of each member, or an empty dict if `members` is not from the leader."""
        last_index = max((member.match_index for member in members), default=0)
        if not last_index:
            return {}
        now = monotonic()
        lags: dict[int, Lag] = {}
        times: dict[int, float] = {}
        for member in members:
            entries = max(0, last_index - member.match_index)
            up_to_date_at = self._up_to_date_at.get(member.id)
            if not entries:
                up_to_date_at = now
            elif self._last_update and member.match_index >= self._last_index:
                up_to_date_at = self._last_update
            if up_to_date_at is not None:
                times[member.id] = up_to_date_at
            seconds = None if up_to_date_at is None else now - up_to_date_at
            if seconds is not None and seconds < NORMAL_LAG:
                seconds = 0.0
            lags[member.id] = Lag(entries if member.match_index else None, seconds)
        self._last_index, self._last_update, self._up_to_date_at = last_index, now, times
        return lags


LOW_SPACE_FACTOR: Final = 2
"""A problem is shown if the free disk space is less than this multiple of the reserve."""

_ADVICE: Final = {
    kv.KV_ALARM_NO_SPACE: "Delete keys, or add disk space or memory.",
    kv.KV_ALARM_CORRUPT: "Replace this member with a new one.",
    kv.KV_ALARM_DAMAGED_FILES: "The alarm ends when the node has restarted.",
    kv.KV_ALARM_SLOW_DISK: "Check the disk, and what else uses it.",
}
"""Advice for the alarms whose messages include none."""


class Problem(NamedTuple):
    """A problem. `severity` is "error", "warning" or "note"; `node_id` is None for the cluster."""

    severity: str
    kind: str
    node_id: int | None
    message: str


def problems(
    engine: StatusSource,
    members: Sequence[MemberView],
    lags: Mapping[int, Lag],
    replica: ReplicaStatus | None,
) -> Iterator[Problem]:
    """Yield the problems of a node and its cluster, the most severe first."""
    has_voters = any(member.voter for member in members)  # false with etcd
    if engine.leader is None:
        message = "There is no leader, so writes fail, and so do all reads but serializable ones."
        if not has_voters:
            message = "etcd has no quorum, or does not reply: writes and most reads fail."
        elif spare_voters(members) < 0 and not any(member.is_partitioned for member in members):
            message += (
                " Check that the unreachable members are running: it takes a majority. If they "
                "have stopped, run kvd on their hosts again, with the same options. For a local "
                "cluster, run: kvctl cluster start"
            )
        yield Problem("error", "no_leader", node_id=None, message=message)
    for alarm in engine.alarms:
        kind = ALARMS.get(alarm.kind, f"alarm {alarm.kind}").replace(" ", "_")
        message = f"{alarm.message}. {_ADVICE.get(alarm.kind, '')}".rstrip()
        yield Problem("error", kind, alarm.node_id or None, message)
    yield from _unreachable(members)
    for member in members:
        lag = lags.get(member.id, _UNKNOWN_LAG)
        if member.reachable and (lag.seconds or 0.0) > NORMAL_LAG:
            count = "an unknown number of" if lag.entries is None else f"{lag.entries:,}"
            entries = "1 entry" if lag.entries == 1 else f"{count} entries"
            message = f"Node {member.id} is {entries} behind the leader."
            yield Problem("warning", "behind", member.id, message)
    if replica is not None and replica.free_bytes < LOW_SPACE_FACTOR * replica.reserve_bytes:
        message = (
            f"Only {replica.free_bytes >> 20} MiB is free on the disk of this node. With less "
            f"than {replica.reserve_bytes >> 20} MiB, it rejects changes."
        )
        yield Problem("warning", "little_space", engine.node_id, message)
    for member in members:
        if has_voters and not member.voter:
            message = (
                f"Node {member.id} is a learner and has no vote. Once it has caught up, run: "
                f"kvctl member promote {member.id}"
            )
            yield Problem("note", "learner", member.id, message)


def _unreachable(members: Sequence[MemberView]) -> Iterator[Problem]:
    spare = spare_voters(members)
    for member in members:
        if member.reachable:
            continue
        message = f"Node {member.id} ({member.address}) cannot be reached."
        if member.is_partitioned:
            message = f"Node {member.id} is running, but the link to it is down: {member.problem}."
        if member.voter and spare == 0:
            message += " If another member fails, writes and most reads will fail."
        yield Problem("error" if spare < 0 else "warning", "unreachable", member.id, message)
