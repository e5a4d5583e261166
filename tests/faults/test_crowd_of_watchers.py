"""Thousands of watches of the asyncio client, while nodes are killed and disks hang."""

import asyncio
from collections.abc import Iterable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

import kvstore
from kvstore import AsyncStore
from tests.kvstore.cluster import Cluster, rotate_servers
from tests.kvstore.kvd.failing_disk_node import HANGS, disk_fault, use_failing_disks
from tests.support.plugins.operation_counts import operation_counts

pytestmark = pytest.mark.deep

WATCHERS, GROUPS, KEYS_PER_GROUP = 2000, 20, 60
HOT_KEY = "crowd/hot"
KEYS = [f"crowd/{group}/{number:02}" for number in range(KEYS_PER_GROUP) for group in range(GROUPS)]

PATIENCE = 25.0
"""Seconds in which all watchers must have their events, even though a fault lasts."""


class Change(NamedTuple):
    revision: int
    key: str


class Crowd:
    """The watchers, each with the key or prefix that it watches, and the changes so far."""

    def __init__(self, writer: AsyncStore) -> None:
        self._writer = writer
        self._changes: list[Change] = []
        self._watchers: list[tuple[str, list[Change]]] = []
        self.tasks: list[asyncio.Task[None]] = []

    async def add_watcher(self, store: AsyncStore, number: int) -> None:
        """Watch a key of its own, the same key as many others, a group, or everything."""
        if number < len(KEYS):
            name = KEYS[number]
        elif number < WATCHERS - 10:
            name = HOT_KEY if number % 2 else f"crowd/{number // 2 % GROUPS}/"
        else:
            name = "crowd/"
        watch = await (store.watch(prefix=name) if name.endswith("/") else store.watch(name))
        received: list[Change] = []

        async def receive() -> None:
            async for event in watch:
                received.append(Change(event.item.mod_revision, event.item.key.decode()))  # noqa: PERF401 (others read the list meanwhile)

        self._watchers.append((name, received))
        self.tasks.append(asyncio.create_task(receive()))

    async def change_keys(self) -> None:
        """Change some keys one by one, and some in one revision."""
        keys = [KEYS[(len(self._changes) + i) * 7 % len(KEYS)] for i in range(100)]
        for key in (HOT_KEY, *keys[:20], HOT_KEY):
            result = await self._writer.put(key, "value")
            self._changes.append(Change(result.revision, key))
        transaction = self._writer.txn()
        for key in keys[20:]:
            transaction.then.put(key, "value")
        revision = (await transaction.commit()).revision
        self._changes += [Change(revision, key) for key in keys[20:]]

    async def verify(self) -> None:
        """Wait until each watcher has enough events. Then check that they are the right ones."""
        deadline = asyncio.get_running_loop().time() + PATIENCE
        for name, received in self._watchers:
            expected = [change for change in self._changes if change.key.startswith(name)]
            while len(received) < len(expected) and asyncio.get_running_loop().time() < deadline:  # noqa: ASYNC110 (there is no event)
                await asyncio.sleep(0.02)
            assert received == expected, (name, [task for task in self.tasks if task.done()][:1])

    @property
    def event_count(self) -> int:
        return sum(len(received) for _, received in self._watchers)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    # With a `quick_sync` of 0, a thread writes the log. So a node still replies if its disk hangs.
    use_failing_disks(cluster, quick_sync=0, segment_size=1 << 20)
    with cluster:
        yield cluster


def busiest_of(cluster: Cluster, nodes: Iterable[int]) -> int:
    """Return the one of these nodes that has the most watches."""
    return max(nodes, key=lambda node: cluster.nodes[node].counters()["watches"])


async def test_crowd_sees_every_event_in_order(cluster: Cluster) -> None:
    async with AsyncExitStack() as stack:
        writer, *stores = [
            await stack.enter_async_context(
                kvstore.connect_async(rotate_servers(number, cluster.servers), timeout=30)
            )
            for number in range(1 + len(cluster.nodes))
        ]
        crowd = Crowd(writer)
        stack.callback(lambda: [task.cancel() for task in crowd.tasks])
        await asyncio.gather(
            *(crowd.add_watcher(stores[number % len(stores)], number) for number in range(WATCHERS))
        )
        for choose_node in (cluster.leader, lambda: busiest_of(cluster, cluster.followers())):
            with disk_fault(HANGS, cluster.nodes[choose_node()]):
                await crowd.change_keys()
                await crowd.verify()
        # Kill the node with the most watchers while they get events. Then restart it.
        busiest = cluster.nodes[busiest_of(cluster, cluster.nodes)]
        for action in (busiest.kill, busiest.start):
            await asyncio.gather(crowd.change_keys(), asyncio.to_thread(action))
            await crowd.change_keys()
            await crowd.verify()
        operation_counts["faults of real nodes"] += 3
        operation_counts["events watched"] += crowd.event_count
