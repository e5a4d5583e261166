"""The uses of the store's clients: ours beside etcd's, and etcd's on both stores.

A client has a method for each operation that it supports, which takes a `Job`. The programs
worker.c and worker.go have the same operations, and read their jobs from standard input.
"""

import asyncio
import inspect
import subprocess
from collections.abc import AsyncIterable, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, redirect_stdout
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple, cast

import kvstore
from benchmarks.everyday.measure import Cost, Side, Use, measure
from benchmarks.everyday.stores import TTL, TXN_SIZE, Store, encode
from examples.store import worker
from rpcgen_py import TlsOptions

INCREMENTS = 10
"""The increments of each client that contends for a key. The workers have this number, too."""


class Job(NamedTuple):
    """An operation on a key or a prefix. `size` counts the value's bytes, keys or clients."""

    operation: str
    key: str
    size: int
    label: str
    is_wait: bool = False


Client = Callable[[Job], Side | None]
"""A function that returns the side for a job, or None if the client lacks the operation."""


def pair_up(interface: str, peer: str, ours: Client, theirs: Client, job: Job) -> Iterator[Use]:
    """Yield the use for a job, if both clients can do it."""
    if (our_side := ours(job)) and (their_side := theirs(job)):
        yield Use(interface, job.operation, job.label, peer, our_side, their_side, job.is_wait)


@dataclass
class Clients:
    """A factory for clients, which `stack` closes.

    They take each value from the beginning of the file `values`. `keys` has the keys by prefix.
    """

    stack: ExitStack
    runner: asyncio.Runner
    values: Path
    keys: Mapping[str, Sequence[str]]

    def ours(self, store: Store, *, is_blocking: bool) -> Client:
        """Return one of our Python clients."""
        methods = (_OursBlocking if is_blocking else _OursAsync)(store, self.values, self.keys)
        self.runner.run(methods.open(kvstore.connect if is_blocking else kvstore.connect_async))
        self.stack.callback(lambda: self.runner.run(methods.close()))
        return self._in_python(methods)

    def aetcd(self, store: Store) -> Client:
        """Return etcd's client for asyncio."""
        methods = _Aetcd(store, self.values, self.keys)
        self.runner.run(methods.open())
        self.stack.callback(lambda: self.runner.run(methods.close()))
        return self._in_python(methods)

    def json(self, store: Store) -> Client:
        """Return the client for etcd's JSON API."""
        return self._in_python(_Json(store, self.values, self.keys))

    def _in_python(self, methods: _Methods) -> Client:
        async def repeat(job: Job, count: int) -> None:
            method = getattr(methods, job.operation)
            for _ in range(count):
                await method(job)

        def side(job: Job, count: int) -> Cost:
            return measure(lambda: self.runner.run(repeat(job, count)), methods.store.pids)

        return lambda job: partial(side, job) if hasattr(methods, job.operation) else None

    def worker(self, program: Path, server: str, store: Store) -> Client:
        """Start a compiled worker that calls `server`."""
        command, pipe = [program, server, self.values], subprocess.PIPE
        process = self.stack.enter_context(
            subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        )
        assert process.stdout is not None
        read_line = process.stdout.readline
        operations = read_line().split()
        assert operations, f"{program.name} has not started"

        def run(job: Job, count: int) -> None:
            revision = store.first_revisions.get(job.key, 0)
            print(job.operation, job.key, job.size, revision, count, file=process.stdin, flush=True)
            if not read_line():
                raise RuntimeError(f"{program.name}: {job.operation} has failed")

        def side(job: Job, count: int) -> Cost:
            return measure(partial(run, job, count), [process.pid, *store.pids])

        return lambda job: partial(side, job) if job.operation in operations else None


class _Methods:
    """What all clients in Python need."""

    def __init__(self, store: Store, values: Path, keys: Mapping[str, Sequence[str]]) -> None:
        self.store = store
        self._values = values.read_bytes()
        self._keys = keys
        self._clients: list[Any] = []

    def _value(self, job: Job) -> bytes:
        return self._values[: job.size]


async def _result(call: Any) -> Any:
    return await call if inspect.isawaitable(call) else call


async def _take(count: int, items: Any) -> None:
    """Read `count` items from a blocking or an asynchronous iterator."""
    if isinstance(items, AsyncIterable):
        iterator = aiter(items)
        for _ in range(count):
            await anext(iterator)
    else:
        assert sum(1 for _ in zip(range(count), items, strict=False)) == count


class _Ours(_Methods):
    """The operations with `kvstore.connect` or `kvstore.connect_async`."""

    async def open(self, connect: Callable[..., Any]) -> None:
        # The section `cache` measures shared memory, which a key that is read so often would reach.
        address, tls = self.store.address, self.store.tls
        self._connect = partial(connect, address, tls=tls, timeout=60, local_cache=False)
        self._client = await _result(self._connect())

    async def close(self) -> None:
        for client in self._client, *self._clients:
            await _result(client.close())

    async def connect(self, job: Job) -> None:
        client = await _result(self._connect())
        await _result(client.get(job.key))
        await _result(client.close())

    async def put(self, job: Job) -> None:
        await _result(self._client.put(job.key, self._value(job)))

    async def get(self, job: Job) -> None:
        assert len((await _result(self._client.get(job.key))).value) == job.size

    async def put_ttl(self, job: Job) -> None:
        await _result(self._client.put(job.key, self._value(job), ttl=TTL))

    async def update(self, job: Job) -> None:
        await _result(self._client.update(job.key, lambda value: value[::-1]))

    async def put_delete(self, job: Job) -> None:
        await self.put(job)
        await _result(self._client.delete(job.key))

    async def list(self, job: Job) -> None:
        await _take(job.size, self._client.range(prefix=job.key))

    async def ls(self, job: Job) -> None:
        await _take(job.size, self._client.ls(job.key))

    async def get_many(self, job: Job) -> None:
        assert all(await _result(self._client.get_many(self._keys[job.key])))

    async def watch(self, job: Job) -> None:
        watch = self._client.watch(prefix=job.key, revision=self.store.first_revisions[job.key])
        await _take(job.size, watch)
        watch.close()

    async def txn(self, job: Job) -> None:
        transaction = self._client.txn()
        for number in range(job.size):
            transaction.then.put(f"{job.key}{number}", self._values[:100])
        await _result(transaction.commit())

    async def lease(self, job: Job) -> None:
        grant = await _result(self._client.lease_grant(TTL))
        await _result(self._client.lease_revoke(grant.lease))

    async def increment(self, job: Job) -> None:
        await _result(self._client.increment(job.key))


class _OursBlocking(_Ours):
    """The operations that differ with `kvstore.connect`."""

    _lease = 0

    async def lock(self, job: Job) -> None:
        with self._client.lock(job.key):
            pass

    async def view(self, job: Job) -> None:
        with self._client.view(prefix=job.key) as view:
            assert len(view) == job.size

    async def contend(self, job: Job) -> None:
        def count(client: kvstore.Store) -> None:
            for _ in range(INCREMENTS):
                client.increment(job.key)

        self._clients = self._clients or [self._connect() for _ in range(job.size)]
        with ThreadPoolExecutor(job.size) as pool:
            list(pool.map(count, self._clients))

    async def queue(self, job: Job) -> None:
        self._lease = self._lease or self._client.lease_grant(TTL).lease
        value = self._value(job)
        revision = self._client.put(job.key, value).revision
        item = kvstore.Item(job.key.encode(), value, revision, revision, 1, 0)
        with redirect_stdout(None):
            worker.try_job(self._client, cast("kvstore.Lease", self._lease), item)


class _OursAsync(_Ours):
    """The operations that differ with `kvstore.connect_async`."""

    async def lock(self, job: Job) -> None:
        async with self._client.lock(job.key):
            pass

    async def cancel_on_loss(self, job: Job) -> None:
        async with self._client.lock(job.key, cancel_on_loss=True):
            pass

    async def view(self, job: Job) -> None:
        async with self._client.view(prefix=job.key) as view:
            assert len(view) == job.size


def _channel_factory(tls: TlsOptions | None) -> Any:
    import grpc

    if tls is None:
        return grpc.aio.insecure_channel
    files = (Path(path).read_bytes() for path in (tls.ca, tls.key, tls.cert))
    return partial(grpc.aio.secure_channel, credentials=grpc.ssl_channel_credentials(*files))


class _Aetcd(_Methods):
    """The operations with aetcd."""

    _lease = 0

    async def open(self) -> None:
        self._open_channel = _channel_factory(self.store.tls)
        self._client = await self._connect()

    async def _connect(self) -> Any:
        import aetcd

        aetcd.rpc.insecure_channel = self._open_channel  # aetcd has no option for TLS
        host, _, port = self.store.endpoint.rpartition(":")
        client = aetcd.Client(host, int(port), options={"grpc.max_receive_message_length": 1 << 30})
        await client.connect()
        return client

    async def close(self) -> None:
        for client in self._client, *self._clients:
            await client.close()

    async def connect(self, job: Job) -> None:
        client = await self._connect()
        await client.get(job.key.encode())
        await client.close()

    async def put(self, job: Job) -> None:
        await self._client.put(job.key.encode(), self._value(job))

    async def get(self, job: Job) -> None:
        assert len((await self._client.get(job.key.encode())).value) == job.size

    async def put_ttl(self, job: Job) -> None:
        await self._client.put(job.key.encode(), self._value(job), await self._client.lease(TTL))

    async def update(self, job: Job) -> None:
        key, build = job.key.encode(), self._client.transactions
        item = await self._client.get(key)
        unchanged = build.mod(key) == item.mod_revision
        put = build.put(key, item.value[::-1])
        assert (await self._client.transaction([unchanged], [put], []))[0]

    async def put_delete(self, job: Job) -> None:
        await self.put(job)
        await self._client.delete(job.key.encode())

    async def list(self, job: Job) -> None:
        await _take(job.size, await self._client.get_prefix(job.key.encode()))

    async def ls(self, job: Job) -> None:
        items = await self._client.get_prefix(job.key.encode(), keys_only=True)
        assert len({item.key[len(job.key) :].partition(b"/")[0] for item in items}) == job.size

    async def get_many(self, job: Job) -> None:
        gets = [self._client.transactions.get(key.encode()) for key in self._keys[job.key]]
        for start in range(0, len(gets), TXN_SIZE):
            assert all((await self._client.transaction([], gets[start : start + TXN_SIZE], []))[1])

    async def watch(self, job: Job) -> None:
        revision = self.store.first_revisions[job.key]
        watch = await self._client.watch_prefix(job.key.encode(), start_revision=revision)
        await _take(job.size, watch)
        await watch.cancel()

    async def txn(self, job: Job) -> None:
        put, value = self._client.transactions.put, self._values[:100]
        puts = [put(f"{job.key}{number}".encode(), value) for number in range(job.size)]
        await self._client.transaction([], puts, [])

    async def lease(self, job: Job) -> None:
        await (await self._client.lease(TTL)).revoke()

    async def lock(self, job: Job) -> None:
        async with self._client.lock(job.key.encode()):
            pass

    cancel_on_loss = lock  # aetcd doesn't notice a loss

    async def view(self, job: Job) -> None:
        items = await self._client.get_prefix(job.key.encode())
        assert len({item.key: item for item in items}) == job.size
        revision = items.header.revision + 1
        await (await self._client.watch_prefix(job.key.encode(), start_revision=revision)).cancel()

    async def increment(self, job: Job, client: Any = None) -> None:
        """Add 1 with compare-and-swap. A failed attempt returns the value for the next one."""
        key, client = job.key.encode(), client or self._client
        build, item, succeeded = client.transactions, await client.get(key), False
        value, revision = (item.value, item.mod_revision) if item else (b"0", 0)
        while not succeeded:
            unchanged, put = build.mod(key) == revision, build.put(key, b"%d" % (int(value) + 1))
            succeeded, (result,) = await client.transaction([unchanged], [put], [build.get(key)])
            if not succeeded:
                value, revision = result[0][0], result[0][1].mod_revision

    async def contend(self, job: Job) -> None:
        async def count(client: Any) -> None:
            for _ in range(INCREMENTS):
                await self.increment(job, client)

        self._clients = self._clients or [await self._connect() for _ in range(job.size)]
        await asyncio.gather(*map(count, self._clients))

    async def queue(self, job: Job) -> None:
        """Queue a job, claim it and complete it, as our example does."""
        self._lease = self._lease or (await self._client.lease(TTL)).id
        key, build = job.key.encode(), self._client.transactions
        claim, run = worker.claim_key(key), self._client.transaction
        revision = (await self._client.put(key, self._value(job))).header.revision
        unchanged, put = build.mod(key) == revision, build.put(claim, b"", self._lease)
        assert (await run([unchanged, build.create(claim) == 0], [put], []))[0]
        deletes = [build.delete(key), build.delete(claim)]
        assert (await run([unchanged, build.create(claim) == revision + 1], deletes, []))[0]


class _Json(_Methods):
    """The operations with etcd's JSON API."""

    async def put(self, job: Job) -> None:
        self.store.put(job.key, self._value(job).decode())

    async def get(self, job: Job) -> None:
        assert self.store.post("kv/range", key=encode(job.key))["kvs"]

    async def list(self, job: Job) -> None:
        end = job.key.removesuffix("/") + "0"  # the character after "/"
        reply = self.store.post("kv/range", key=encode(job.key), range_end=encode(end))
        assert len(reply["kvs"]) == job.size
