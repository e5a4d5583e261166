"""Programs that use `AsyncStore` on a simulated cluster. The model judges what they are told."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from contextlib import suppress
from operator import attrgetter
from typing import Any
from unittest.mock import Mock, patch

from kvstore.client.async_store import AsyncStore
from kvstore.client.base.settings import Settings
from kvstore.errors import CompactedError, KvError
from tests.kvstore import changes as make
from tests.simulation import store as store_module
from tests.simulation.scenario import SAFE_CLOCK_DRIFT, NodeScenario
from tests.simulation.store import Nodes
from tests.simulation.virtual_rpc import ServingMember, VirtualLoop, virtual_environment
from tests.simulation.world import MS, RECOVERY_TIMEOUT, SECOND

_KEYS = (b"p/a", b"p/b", b"p/c")
_ALL = make.prefix(b"p/")


def _draw(rng: random.Random) -> NodeScenario:
    """Return a scenario that is about as slow as a real cluster, as the client's pauses assume."""
    fast = NodeScenario.draw(rng)
    return fast.but(
        clients=0, read_only_clients=0, local_clients=0, lease_holders=0, tick=50 * MS,
        duration=20 * SECOND, fault_interval=10 * fast.fault_interval, downtime=500 * MS,
        fault_duration=5 * fast.fault_duration, clock_drift=SAFE_CLOCK_DRIFT, hint_share=0.0,
        check_invariants=False, max_sessions=rng.choice((2, 10)),
    )  # fmt: skip


class Programs(Nodes):
    """A cluster whose clients are real stores. Several tasks share each of them."""

    kind = "programs"
    draw = staticmethod(_draw)  # type: ignore[assignment]

    def begin(self) -> None:
        self.loop = VirtualLoop(self, self.events.after)
        with patch.multiple(
            store_module, NodeMember=ServingMember, RandomCalls=Mock(), BackgroundChanges=Mock()
        ):
            super().begin()
        self._truth = self.model.reference.store
        self._tasks: list[asyncio.Task[None]] = []
        # For each write, the numbers of times that it may have been executed
        self._executions: list[set[int]] = []
        self._own_revisions: Counter[AsyncStore] = Counter()

    def run_to_end(self) -> Counter[str]:
        rng = self.rng
        programs = [self._write, self._read, self._lock, self._follow, self._watch, self._compact]
        programs = [self._write, *rng.sample(programs, 4)]
        with virtual_environment(self):
            for _ in range(3):
                addresses = [f"tcp://{self.info(node).address}" for node in self.nodes]
                rng.shuffle(addresses)
                if rng.random() < 0.4 and not self.scenario.membership_change:
                    addresses = [min(addresses)]  # this node forwards the writes
                settings = Settings(follows_members=False, exactly_once=rng.random() < 0.8)
                store = AsyncStore(addresses, rng.choice((0.5, 2, 10)), settings)
                self._own_revisions[store] = 0
                self._tasks += [self.loop.create_task(self._repeat(p, store)) for p in programs]
            for task in self._tasks:
                task.add_done_callback(asyncio.Task.result)
            counts: Counter[str] = self.loop.run(super().run_to_end)
            return counts

    def finish(self) -> None:
        self.wait_until(lambda: all(task.done() for task in self._tasks), 2 * RECOVERY_TIMEOUT)
        closing = asyncio.gather(*(store.close() for store in self._own_revisions))
        self.wait_until(lambda: closing.done() and not asyncio.all_tasks(), RECOVERY_TIMEOUT)
        super().finish()
        puts = [event for event in self._events(1) if event.item.value]
        executions = Counter(int(event.item.value.split()[0]) for event in puts)
        for number, allowed in enumerate(self._executions):
            self._expect("executions", executions[number], allowed)
        for event in puts:
            old = event.previous.value.split()[0] if event.previous else b"-"
            self._expect("updates", event.item.value.split()[1:], ([], [old]))

    def _events(self, first: int) -> list[Any]:
        return self.model.reference.events_since(b"", (_ALL,), first, flags=1)

    def _expect(self, what: str, actual: object, allowed: Any) -> None:
        self.counts[f"{what} of programs"] += 1
        assert actual in allowed, f"wrong {what}: {actual!r} instead of one of {allowed!r}"

    async def _repeat(self, program: Any, store: AsyncStore) -> None:
        """Run a program again and again. Sometimes cancel it."""
        while not self.is_stopping:
            await asyncio.sleep(0.3 * self.rng.random())
            try:
                async with asyncio.timeout(self.rng.choice((*[None] * 8, 0.005, 0.5))):
                    await program(store)
            except (KvError, TimeoutError) as error:
                self.counts[f"{type(error).__name__} in {program.__name__}"] += 1

    async def _write(self, store: AsyncStore) -> None:
        rng, number, allowed = self.rng, len(self._executions), {0, 1}
        self._executions.append(allowed)
        key, ttl = rng.choice(_KEYS), rng.choice((None, None, 1))
        try:
            if rng.random() < 0.5:
                await store.update(key, lambda v: b"%d " % number + (v or b"-").split()[0], ttl=ttl)
            else:
                item = self._truth.states[-1].get((b"", key))
                condition: Any = rng.choice(({}, {"if_revision": item.mod_revision if item else 0}))
                revision = (await store.put(key, str(number), ttl=ttl, **condition)).revision
                self._expect("puts", int(self._truth.states[revision][b"", key].value), [number])
                self._own_revisions[store] = max(self._own_revisions[store], revision)
        except KvError as error:
            if not error.may_have_executed:
                allowed.remove(1)
            raise
        allowed.remove(0)

    async def _read(self, store: AsyncStore) -> None:
        options: Any = self.rng.choice(({}, {"consistency": "lease"}, {"max_age": 5}))
        own = self._own_revisions
        oldest = own[store] if "max_age" in options else max(own.values(), default=0)
        if self.rng.random() < 0.5:
            keys, items = _ALL, [i async for i in store.range(prefix="p/", page_size=1, **options)]
        else:
            item = await store.get(_KEYS[0], **options)
            keys, items = make.single(_KEYS[0]), [item] if item else []
        revisions = range(oldest, self._truth.revision + 1)
        self._expect("reads", items, [self._truth.items(b"", keys, r) for r in revisions])

    async def _lock(self, store: AsyncStore) -> None:
        rng = self.rng
        async with store.lock("x", ttl=rng.choice((1, 3)), wait=rng.choice((None, 1))) as held:
            for _ in range(rng.choice((1, 10, 60))):
                if held.keeper.time_to_expiry(self.loop.time()):
                    queue = self._truth.items(b"", make.prefix(b"__lock/"), -1)
                    queue.sort(key=attrgetter("create_revision"))
                    self._expect("locks", held.key, [item.key for item in queue[:1]])
                await asyncio.sleep(0.05)

    async def _follow(self, store: AsyncStore) -> None:
        copy: dict[bytes, Any] = {}
        async with store.follow(prefix="p/") as events:
            while not self.is_stopping:
                for event in await events.poll(1):
                    copy[event.key] = event.item if event.kind == "put" else None
                    if event.kind == "complete":
                        expected = self._truth.items(b"", _ALL, event.item.mod_revision)
                        self._expect("copies", [*filter(None, map(copy.get, _KEYS))], [expected])
                await asyncio.sleep(self.rng.random())

    async def _watch(self, store: AsyncStore) -> None:
        known = max(self._own_revisions.values(), default=0)
        async with store.watch(prefix="p/") as events:
            self._expect("starts", events.revision, range(known + 1, self._truth.revision + 2))
            while not self.is_stopping:
                first = events.revision
                items = [event.item for event in await events.poll(1)]
                due = [e.item for e in self._events(first) if e.item.mod_revision < events.revision]
                self._expect("events", items, [due])

    async def _compact(self, store: AsyncStore) -> None:
        await asyncio.sleep(3 * self.rng.random())
        with suppress(CompactedError):
            await store.compact(self._truth.revision)
