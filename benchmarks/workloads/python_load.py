"""One workload from one asyncio program: with our client on kvd, or with aetcd on etcd.

    python -m benchmarks.workloads.python_load kvd|etcd://HOST:PORT WORKLOAD CALLERS SECONDS
    python -m benchmarks.workloads.python_load kvd|etcd://HOST:PORT latency KEYS RATE SECONDS

The first form prints the calls per second, and the second one the milliseconds of each get.
go/main.go has the same workloads, and puts the keys.
"""

import asyncio
import gc
import os
import random
import sys
import time
from collections.abc import AsyncIterable, Awaitable, Callable
from typing import NoReturn
from urllib.parse import urlsplit

import uvloop

KEYS = 20_000
VALUE = b"v" * 256
PREFIX, END = b"/app/", b"/app0"
PAGE = 500
WATCHERS = 1000
LEASE_TTL = 30

Call = Callable[[], Awaitable[object]]


class OurClient:
    """The calls of the workloads, with our client. Reads return the number of keys."""

    async def connect(self, host: str, port: int) -> None:
        import kvstore

        self._store = await kvstore.connect_async(f"{host}:{port}")
        self.put, self.get = self._store.put, self._store.get

    async def swap(self, key: bytes) -> bool:
        transaction = self._store.txn().when(key, mod_revision=(">", 0))
        transaction.then.put(key, VALUE)
        transaction.otherwise.get(key)
        return (await transaction.commit()).succeeded

    async def grant_and_revoke(self) -> None:
        await self._store.lease_revoke((await self._store.lease_grant(LEASE_TTL)).lease)

    async def read_page(self, start: bytes) -> int:
        return len([item async for item in self._store.range(start=start, end=END, limit=PAGE)])

    async def read_prefix(self, prefix: bytes) -> int:
        return len([item async for item in self._store.range(prefix=prefix)])

    async def watch_prefix(self, prefix: bytes) -> AsyncIterable[object]:
        return await self._store.watch(prefix=prefix)


class EtcdClient:
    """The same calls with aetcd. Both clients create an object for each key that they read."""

    async def connect(self, host: str, port: int) -> None:
        import aetcd

        self._aetcd = aetcd
        options = {"grpc.max_receive_message_length": 1 << 30}
        self._client = aetcd.Client(host, port, options=options)
        await self._client.connect()
        self.put, self.get = self._client.put, self._client.get
        self.watch_prefix = self._client.watch_prefix

    async def swap(self, key: bytes) -> bool:
        build = self._client.transactions
        succeeded, _ = await self._client.transaction(
            [build.mod(key) > 0], [build.put(key, VALUE)], [build.get(key)]
        )
        return bool(succeeded)

    async def grant_and_revoke(self) -> None:
        await (await self._client.lease(LEASE_TTL)).revoke()

    async def read_page(self, start: bytes) -> int:
        # These are the steps of aetcd's `get_range`, which takes no limit.
        request = self._aetcd.rpc.RangeRequest(key=start, range_end=END, limit=PAGE)
        reply = await self._client.kvstub.Range(request)
        return len([self._aetcd.rtypes.KeyValue(item) for item in reply.kvs])

    async def read_prefix(self, prefix: bytes) -> int:
        return len(list(await self._client.get_prefix(prefix)))


Client = OurClient | EtcdClient


def choose_key(count: int = KEYS) -> bytes:
    """Return one of the first `count` keys."""
    return b"%b%08d" % (PREFIX, random.randrange(count))


async def create_call(client: Client, workload: str, tasks: asyncio.TaskGroup) -> Call:
    """Start the workload's watchers in `tasks`, if it has any. Return the call to repeat."""
    events = 0
    all_notified = asyncio.Event()

    async def count_events(watch: AsyncIterable[object]) -> None:
        nonlocal events
        async for _ in watch:
            events += 1
            if events % WATCHERS == 0:
                all_notified.set()

    async def put_and_wait() -> None:
        all_notified.clear()
        await client.put(b"/flag", VALUE)
        await all_notified.wait()

    async def get() -> None:
        assert await client.get(choose_key()) is not None, "a key is missing"

    async def expect(call: Awaitable[int], expected: int) -> None:
        result = await call
        assert result == expected, f"the result is {result} instead of {expected}"

    if workload in {"fanout", "idle"}:
        for number in range(WATCHERS):
            prefix = b"/flag" if workload == "fanout" else b"/idle/%d/" % number
            tasks.create_task(count_events(await client.watch_prefix(prefix)))
        await asyncio.sleep(0.3)  # until all watchers wait at the server
    calls: dict[str, Call] = {
        "put": lambda: client.put(choose_key(), VALUE),
        "get": get,
        "swap": lambda: expect(client.swap(choose_key()), True),
        "lease": client.grant_and_revoke,
        "page": lambda: expect(client.read_page(choose_key(KEYS - PAGE)), PAGE),
        "prefix": lambda: expect(client.read_prefix(choose_key()[:-2]), 100),
        "list": lambda: expect(client.read_prefix(PREFIX), KEYS),
        "fanout": put_and_wait,
    }
    return calls["put" if workload == "idle" else workload]


async def measure_rate(call: Call, callers: int, seconds: float) -> float:
    """Return the calls per second of tasks that each make one call at a time."""
    await call()  # the first call may connect, or import modules
    count = 0
    start = time.perf_counter()

    async def repeat() -> None:
        nonlocal count
        while time.perf_counter() - start < seconds:
            await call()
            count += 1

    await asyncio.gather(*(repeat() for _ in range(callers)))
    return count / (time.perf_counter() - start)


async def measure_latencies(call: Call, rate: int, seconds: int) -> list[float]:
    """Make calls at a fixed rate, also while earlier ones wait. Return their milliseconds."""
    await call()
    latencies: list[float] = []

    async def timed_call() -> None:
        called = time.perf_counter()
        await call()
        latencies.append((time.perf_counter() - called) * 1000)

    start = time.perf_counter()
    async with asyncio.TaskGroup() as calls:
        for number in range(rate * seconds):
            await asyncio.sleep(start + number / rate - time.perf_counter())
            calls.create_task(timed_call())
    return latencies


async def print_latencies(client: Client, keys: int, rate: int, seconds: int) -> None:
    """Print the milliseconds of `rate` gets a second, beside as many puts."""
    gc.freeze()  # or else the client's own collector would pause it
    latencies, _ = await asyncio.gather(
        measure_latencies(lambda: client.get(choose_key(keys)), rate, seconds),
        measure_latencies(lambda: client.put(choose_key(keys), VALUE), rate, seconds),
    )
    print(*latencies, flush=True)


async def main(address: str, workload: str, *numbers: str) -> NoReturn:
    """Print the result or the first error, and exit without waiting for watchers and callers."""
    url = urlsplit(address)
    client = OurClient() if url.scheme == "kvd" else EtcdClient()
    await client.connect(str(url.hostname), int(url.port or 0))
    try:
        async with asyncio.TaskGroup() as tasks:
            if workload == "latency":
                await print_latencies(client, *map(int, numbers))
            else:
                callers, seconds = numbers
                call = await create_call(client, workload, tasks)
                print(await measure_rate(call, int(callers), float(seconds)), flush=True)
            os._exit(0)
    except ExceptionGroup as errors:
        error = errors.exceptions[0]
        print(f"{type(error).__name__}: {error}", file=sys.stderr, flush=True)
    os._exit(1)


if __name__ == "__main__":
    uvloop.run(main(*sys.argv[1:]))
