"""The CPU time that watchers cost a node: for each event, and for puts of other keys."""

import asyncio
import statistics
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import uvloop

import kvstore
from benchmarks.interleave import median_pair
from benchmarks.report import Figures, Row, Section
from benchmarks.store.our_cluster import Cluster, cpu_time
from kvstore._generated import kv
from kvstore.kvd.config import MAX_WATCHES
from kvstore.kvd.server.event_loop import raise_connection_limit
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.watch_quota import KEEP_TIME
from rpcgen_py import connect_async
from rpcgen_py.runtime.transport.connection import AsyncConnection

VALUE = b"v" * 256
WAIT_MS = 55_000
POLLS_PER_CONNECTION = 500

NOTE = """\
One node. Each watcher is a series of calls of KV_WATCH for a prefix, as a client in C makes them.
In the first row, each has its own connection, as in a fleet of programs, and all get the same
events. In the others, 64 tasks put values of 256 bytes under other prefixes."""

Poll = Callable[[int], Awaitable[Any]]
"""A function that waits for the events from a revision on."""


def run(*, quick: bool) -> Section:
    """Measure a node with watchers that get events, and with idle ones."""
    raise_connection_limit()
    # In the current directory and not in /tmp, which may be in memory.
    with (
        tempfile.TemporaryDirectory(prefix="bench-watchers-", dir=Path.cwd()) as directory,
        Cluster(Path(directory), nodes=1) as cluster,
    ):
        return uvloop.run(_measure(cluster, quick=quick))


async def _measure(cluster: Cluster, *, quick: bool) -> Section:
    rounds, fleet, events, puts = (1, 200, 5, 2000) if quick else (5, 1000, 20, 20_000)
    counts = (0, 500) if quick else (0, 4000, MAX_WATCHES)
    async with kvstore.connect_async(cluster.leader.address) as store:
        node = MeasuredNode(cluster, store)
        event = statistics.median([await node.event_cost(fleet, events) for _ in range(rounds)])
        await asyncio.sleep(2 * KEEP_TIME + 0.5)  # these watches keep their places that long
        samples = [[await node.put_cost(count, puts) for count in counts] for _ in range(rounds)]
    rows = [Row(f"an event, for each of {fleet:,} connections", {"node's CPU, µs": f"{event:.0f}"})]
    figures: Figures = {"event": event}
    costs_without, *other_costs = zip(*samples, strict=True)
    for count, costs in zip(counts[1:], other_costs, strict=True):
        cost, baseline = median_pair(costs, costs_without)
        figures[f"idle.{count}"] = ratio = cost / baseline
        cells = {"node's CPU, µs": f"{cost:.0f}", "without watchers": f"{baseline:.0f}"}
        rows.append(Row(f"a put, with {count:,} idle watchers", cells | {"ratio": f"{ratio:.2f}"}))
    return Section("What watchers cost", rows, figures, note=NOTE)


class MeasuredNode:
    """A node whose CPU time is measured, in microseconds."""

    def __init__(self, cluster: Cluster, store: kvstore.AsyncStore) -> None:
        self._address = f"tcp://{cluster.leader.address}"
        self._pid = cluster.leader.pid()
        self._store = store

    async def event_cost(self, watchers: int, events: int) -> float:
        """Return the time for one event and one watcher, including its next poll."""
        async with self._watchers([b"/flag"] * watchers, per_connection=1) as polls:
            revision = (await self._store.put("/flag", VALUE)).revision
            start, _ = cpu_time(self._pid)
            for _ in range(events):
                replies = asyncio.gather(*(poll(revision + 1) for poll in polls))
                await self._wait_for_watches(watchers)
                revision = (await self._store.put("/flag", VALUE)).revision
                assert all(reply.result.ok.events for reply in await replies)
            return (cpu_time(self._pid)[0] - start) / watchers / events

    async def put_cost(self, watchers: int, puts: int) -> float:
        """Return the time for one put, while watchers wait for other keys."""

        async def put_some(task: int) -> None:
            for number in range(task, puts, 64):
                await self._store.put(b"/app/%d" % number, VALUE)

        prefixes = [b"/idle/%d/" % number for number in range(watchers)]
        async with self._watchers(prefixes, POLLS_PER_CONNECTION) as polls:
            revision = (await self._store.put("/flag", VALUE)).revision
            replies = asyncio.gather(*(poll(revision + 1) for poll in polls))
            await self._wait_for_watches(watchers)
            start, _ = cpu_time(self._pid)
            await asyncio.gather(*map(put_some, range(64)))
            cost = (cpu_time(self._pid)[0] - start) / puts
            replies.cancel()
            await asyncio.gather(replies, return_exceptions=True)
        return cost

    @asynccontextmanager
    async def _watchers(
        self, prefixes: list[bytes], per_connection: int
    ) -> AsyncIterator[list[Poll]]:
        async with AsyncExitStack() as stack:
            polls = []
            for number, prefix in enumerate(prefixes):
                if number % per_connection == 0:
                    connection = await connect_async(self._address, timeout=WAIT_MS / 1000)
                    stack.push_async_callback(connection.close)
                polls.append(_poll_function(connection, prefix))
            yield polls

    async def _wait_for_watches(self, count: int) -> None:
        async with await connect_async(self._address) as connection:
            status = kv.kv_status_args(HEADER).to_xdr()
            while True:
                await asyncio.sleep(0.05)
                reply: Any = await connection.call(kv.KV_V1.KV_STATUS, status)
                if kv.kv_counter("watches", count) in reply.result.ok.counters:
                    return


def _poll_function(connection: AsyncConnection, prefix: bytes) -> Poll:
    ranges = (kv.kv_key_range(kv.KV_PREFIX, prefix, b""),)

    def poll(revision: int) -> Awaitable[Any]:
        watch = kv.kv_watch_args(HEADER, ranges, kv.kv_watch_position(revision, 0), 0, WAIT_MS, 0)
        return connection.call(kv.KV_V1.KV_WATCH, watch.to_xdr())

    return poll
