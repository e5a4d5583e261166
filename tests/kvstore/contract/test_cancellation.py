"""Random writes that are cancelled, interrupted or cut short at random moments.

Afterwards, the keys must all have their old values or all have their new ones. If the write
returned, or its error says that nothing was changed, only one of these is allowed.
"""

import asyncio
import gc
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Any

import pytest

import kvstore
from kvstore import KvError
from tests.kvstore.client.interruptions import CODE, IS_SOAK, ignore_dropped_interrupt, interrupt
from tests.kvstore.contract.conftest import Nodes
from tests.support.processes.breakpoints import run_with_breakpoints

ROUNDS = 200 if IS_SOAK else 8
TTL = 3600.0
OLD, NEW = b"old", b"new"

random = SystemRandom()  # a seed would not reproduce the timing


class Trial:
    """Two keys with the value `OLD`, the second under a lease, and each kind of write to them."""

    def __init__(self, observer: kvstore.Store, prefix: str) -> None:
        self.observer = observer
        self.prefix = prefix
        self.keys = f"{prefix}a", f"{prefix}b"
        self.lease = observer.lease_grant(TTL).lease
        observer.put(self.keys[0], OLD)
        observer.put(self.keys[1], OLD, lease=self.lease)

    def writes(self, store: Any) -> dict[str, Callable[..., Any]]:
        a, b = self.keys
        txn = store.txn()
        txn.then.put(a, NEW)
        txn.then.delete(b)
        return {
            "put": partial(store.put, a, NEW),
            "put with ttl": partial(store.put, a, NEW, ttl=TTL),
            "put with lease": partial(store.put, a, NEW, lease=self.lease),
            "touch": partial(store.put, b, keep_value=True, ttl=TTL),
            "update": partial(store.update, a, lambda _: NEW),
            "update with ttl": partial(store.update, self.keys, lambda *_: [NEW, NEW], ttl=TTL),
            "delete": partial(store.delete, a),
            "delete prefix": partial(store.delete, prefix=self.prefix),
            "txn": txn.commit,
            "grant of a used id": partial(store.lease_grant, TTL, lease=self.lease),
            "keepalive": partial(store.lease_keepalive, self.lease),
            "revoke": partial(store.lease_revoke, self.lease),
        }

    def check(self, kind: str, error: BaseException | None) -> None:
        """Check the keys after a write that raised `error`, and then remove them."""
        allowed = set() if error is None else {UNCHANGED}
        if not isinstance(error, KvError) or error.may_have_executed:
            allowed.add(RESULTS[kind])
        values = {item.key.decode(): item.value for item in self.observer.range(prefix=self.prefix)}
        assert tuple(map(values.get, self.keys)) in allowed, repr(error)
        self.observer.delete(prefix=self.prefix)
        with suppress(kvstore.LeaseNotFoundError):
            self.observer.lease_revoke(self.lease)


UNCHANGED: tuple[bytes | None, ...] = (OLD, OLD)
RESULTS = {
    "put": (NEW, OLD),
    "put with ttl": (NEW, OLD),
    "put with lease": (NEW, OLD),
    "touch": UNCHANGED,
    "update": (NEW, OLD),
    "update with ttl": (NEW, NEW),
    "delete": (None, OLD),
    "delete prefix": (None, None),
    "txn": (NEW, None),
    "grant of a used id": UNCHANGED,
    "keepalive": UNCHANGED,
    "revoke": (OLD, None),
}
"""The values of the two keys after each kind of write."""


def moments() -> list[float]:
    """Return random fractions of a write's duration that cover all of it."""
    return [(i + random.random()) / ROUNDS for i in range(ROUNDS)]


@pytest.mark.parametrize("kind", RESULTS)
async def test_cancelled_write_is_atomic(nodes: Nodes, store: Any, name: str, kind: str) -> None:
    async with kvstore.connect_async(nodes.second.server, timeout=30) as writer:
        for fraction in moments():
            trial = Trial(store, f"{name}{fraction}/")
            start_time = time.monotonic()
            await writer.put(name, "the duration of one call")
            delay = 3 * fraction * (time.monotonic() - start_time)
            ending = random.choice(["cancel", "cancel", "close", "timeout"])
            write = trial.writes(writer)[kind]
            task = asyncio.create_task(write(timeout=delay + 1e-3 if ending == "timeout" else None))
            end_time = time.monotonic() + delay
            while time.monotonic() < end_time:  # noqa: ASYNC110 (timers are too coarse)
                await asyncio.sleep(0)
            if ending == "cancel":
                task.cancel()
            elif ending == "close":
                await writer.close()
            try:
                await task
            except (KvError, asyncio.CancelledError) as error:
                trial.check(kind, error)
            else:
                trial.check(kind, None)


@pytest.mark.filterwarnings("ignore:unclosed")  # a socket or connection with no owner yet
@ignore_dropped_interrupt
@pytest.mark.parametrize("kind", RESULTS)
def test_interrupted_write_is_atomic(nodes: Nodes, store: Any, name: str, kind: str) -> None:
    def write_once() -> None:
        with suppress(kvstore.LeaseExistsError):
            write()

    with kvstore.connect(nodes.second.server, timeout=30) as writer:
        for attempt in range(2):  # the first one also imports modules, and connects
            write = Trial(store, f"{name}{kind}{attempt}/").writes(writer)[kind]
            _, steps = run_with_breakpoints(write_once, {}, code=CODE, kind="handler")
        for fraction in moments():
            trial = Trial(store, f"{name}{fraction}/")
            write = trial.writes(writer)[kind]
            writer.get(name)  # connects again
            actions = {int(steps * fraction): interrupt}
            try:
                run_with_breakpoints(write_once, actions, code=CODE, kind="handler")
            except KeyboardInterrupt as error:
                trial.check(kind, error)
            else:
                trial.check(kind, None)
    gc.collect()  # while the warnings are still ignored
