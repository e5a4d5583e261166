"""An application with an `AsyncStore`, and the programs that it runs to read and write keys.

A program is a coroutine function that makes a few calls with random options, and compares their
results with the model. It uses only the client's public API. `watching_programs` and
`lease_programs` have more of them.
"""

from __future__ import annotations

import asyncio
import operator
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.client.async_store import AsyncStore
from tests.kvstore import changes as make
from tests.simulation.programs.ledger import tag_of
from tests.simulation.programs.virtual_rpc import LARGE_RANGE, ClientHost

if TYPE_CHECKING:
    from tests.simulation.programs.cluster import Programs

type Program = Callable[["Application"], Awaitable[None]]

KEYS = (b"k/a", b"k/b/1", b"k/b/2", b"k/b0", b"k/c", b"k/d/1")
"""The keys that all applications share. Other keys belong to one run of one program."""
SHARED = make.prefix(b"k/")

OUTAGE_ERRORS = (
    errors.DeadlineExceededError, errors.LeaseTimeout, errors.NodeBusyError, errors.NodeFailedError,
    errors.NodeUnreachableError, errors.NoQuorumError, errors.NoSpaceError, errors.NotLeaderError,
    errors.SessionExpiredError, errors.StaleNodeError, errors.StoreClosedError,
    errors.UnavailableError, errors.UnknownResultError,
)  # fmt: skip
"""The errors that faults may cause in any call. Each other error needs a reason in the model."""

_RELATIONS = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}


class Application:
    """A process with one store, which its programs share."""

    def __init__(self, world: Programs, host: ClientHost, store: AsyncStore) -> None:
        self.world = world
        self.host = host
        self.store = store
        self.rng = world.rng
        self.ledger = world.ledger
        self.close_count = 0
        self.own_revision = 1
        """The revision of the newest write that was acknowledged to this application."""

    async def repeat(self, program: Program) -> None:
        """Run a program again and again until the faults end, and sometimes cancel it."""
        world, rng = self.world, self.rng
        while True:
            await asyncio.sleep(2 * world.scenario.program_pause * rng.random())
            if world.is_stopping:
                return
            is_cancelled = rng.random() < world.scenario.cancel_share
            limit = rng.choice((0.005, 0.02, 1)) * rng.random() if is_cancelled else None
            try:
                async with asyncio.timeout(limit) as timeout:
                    await program(self)
            except OUTAGE_ERRORS as error:
                invites_retry = isinstance(error, TimeoutError | ConnectionError)
                self.ledger.require(
                    "errors", not (invites_retry and error.may_have_executed), error
                )
                world.counts[f"programs ended by {type(error).__name__}"] += 1
            except (errors.KvError, TimeoutError) as error:
                is_expected = timeout.expired() and not isinstance(error, errors.KvError)
                self.ledger.require("errors", is_expected, f"{error!r} in {program.__name__}")
                world.counts["programs cancelled"] += 1
            else:
                world.counts["programs completed"] += 1

    def chance(self, share: float = 0.5) -> bool:
        """Return True with this probability."""
        return self.rng.random() < share

    def record_write(self, revision: int) -> None:
        """Record that a write with this revision was acknowledged."""
        self.own_revision = max(self.own_revision, revision)
        self.ledger.record_revision(revision)

    def choose_range(self) -> tuple[dict[str, Any], kv.kv_key_range]:
        """Return some of the shared keys, as arguments for the client and for the model."""
        if self.chance(0.7):
            return {"prefix": SHARED.key}, SHARED
        start, end = sorted(self.rng.sample(KEYS, 2))
        return {"start": start, "end": end}, make.interval(start, end)

    def choose_freshness(self) -> tuple[dict[str, Any], int]:
        """Return options for a read that begins now, and the oldest revision that it may see."""
        known, max_age = self.ledger.known_revision(), self.rng.choice((0.05, 30))
        # A node measures the age with its own clock, which may be slow.
        aged = max(self.own_revision, self.ledger.known_revision(1.1 * max_age))
        choices: list[tuple[dict[str, Any], int]] = [
            ({}, known),
            ({"consistency": "lease"}, known),
            ({"consistency": "serializable"}, 1),
            ({"consistency": "serializable", "min_revision": known}, known),
            ({"max_age": max_age}, aged),
            ({"revision": max(1, known - self.rng.randrange(5))}, 0),
        ]
        options, oldest = self.rng.choice(choices)
        return options, options.get("revision", oldest)

    def check_read(
        self, result: object, read: Callable[[int], object], oldest: int, newest: int = 0
    ) -> None:
        """Check that `read` finds the same result in the model, at a revision from `oldest` on."""
        revisions = range(oldest, (newest or self.ledger.revision) + 1)
        is_right = any(read(revision) == result for revision in revisions)
        self.ledger.require("reads", is_right, is_right or f"{result} is not from {revisions}")

    @contextmanager
    def reading(self, oldest: int) -> Iterator[None]:
        """Judge the errors of a read that may see revision `oldest` or a later one."""
        try:
            yield
        except errors.CompactedError as error:
            self.world.counts["programs overtaken by a compaction"] += 1
            compacted = self.ledger.reference.compacted_revision
            self.ledger.require("errors", oldest < compacted, f"{error!r} for revision {oldest}")
        except errors.KvError as error:
            self.ledger.require("errors", not error.may_have_executed, f"{error!r} in a read")
            raise


def _mod_revision(item: kv.kv_item | None) -> int:
    return 0 if item is None else item.mod_revision


def _value(item: kv.kv_item | None) -> bytes | None:
    return None if item is None else item.value


# ---------------------------------------------------------------------- writes


async def put(app: Application) -> None:
    """Put a shared key, perhaps on a condition, and read the write back from any node."""
    ledger, key, oldest = app.ledger, app.rng.choice(KEYS), app.ledger.known_revision()
    options: dict[str, Any] = {"previous": app.chance()}
    if app.chance(0.2):
        options["durable"] = "all"
    if app.chance(0.4):
        options["if_revision"] = _mod_revision(ledger.item(key, max(1, oldest - 2)))
    try:
        with ledger.write("put") as tag:
            result = await app.store.put(key, tag, **options)
    except errors.ConflictError as error:
        ledger.require("conflicts", error.mod_revision != options["if_revision"], error)
        app.check_read(error.mod_revision, lambda r: _mod_revision(ledger.item(key, r)), oldest)
        return
    app.record_write(result.revision)
    previous = ledger.item(key, result.revision - 1)
    ledger.expect("puts", ledger.changes(result.revision), {key: tag})
    ledger.expect("puts", result.previous, previous if options["previous"] else None)
    if "if_revision" in options:
        ledger.expect("conditions", _mod_revision(previous), options["if_revision"])
    if app.chance(0.4):
        item = await app.store.get(key, max_age=30)
        app.check_read(item, lambda revision: ledger.item(key, revision), result.revision)


async def put_many(app: Application) -> None:
    """Make several writes at once, so that they fill the store's queues and its session."""
    tasks = [asyncio.create_task(app.rng.choice((put, update))(app)) for _ in range(5)]
    for result in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(result, Exception) and not isinstance(result, OUTAGE_ERRORS):
            raise result
    await asyncio.sleep(app.rng.random())


async def make_many_calls(app: Application) -> None:
    """Make more calls at once than the store's queues admit. A healthy cluster answers them all."""
    store, start_time = app.store, app.world.loop.time()
    calls: list[Awaitable[object]] = []
    for _ in range(8):
        calls += [store.put(KEYS[0], b""), store.get(KEYS[0]), store.update(KEYS[1], lambda _: b"")]
    await asyncio.gather(*calls)
    duration = app.world.loop.time() - start_time
    app.ledger.require("timeouts", duration < 1, f"{len(calls)} calls took {duration} s")


async def fail_over(app: Application) -> None:
    """Lose the link to one node of a healthy cluster. Calls must succeed through the others."""
    world = app.world
    # Renew the session, because the cluster may have evicted it in favor of another one.
    await app.store.put(KEYS[0], b"")
    app.host.unreachable_nodes = {app.rng.choice((world.leader().id, app.host.last_called_node))}
    if app.chance():
        await app.store.get(KEYS[0], timeout=25)
    with app.ledger.write("put") as tag:
        result = await app.store.put(KEYS[0], tag, durable="all", timeout=25)
    app.ledger.expect("failovers", result.durable_nodes, world.scenario.nodes)


async def transact(app: Application) -> None:
    """Run a transaction in which both branches write."""
    ledger, rng = app.ledger, app.rng
    compared, written, deleted, fallback = rng.sample(KEYS, 4)
    field = rng.choice(("mod_revision", "create_revision", "key_version"))
    relation, operand = rng.choice(list(_RELATIONS)), getattr(ledger.item(compared), field, 0)
    condition: dict[str, Any] = {field: (relation, operand)}
    with ledger.write("txn") as tag:
        txn = app.store.txn().when(compared, **condition)
        txn.then.put(written, tag).delete(deleted, previous=True)
        txn.otherwise.put(fallback, tag).get(prefix=SHARED.key)
        result = await txn.commit()
    app.record_write(result.revision)
    before = result.revision - 1
    holds = _RELATIONS[relation](getattr(ledger.item(compared, before), field, 0), operand)
    ledger.expect("conditions", result.succeeded, holds)
    changes: dict[bytes, bytes | None] = {fallback: tag}
    items = ledger.items(SHARED, result.revision)
    last_result: object = (tuple(items), False, len(items))
    if holds:
        items = ledger.items(make.single(deleted), before)
        changes = {written: tag, **{item.key: None for item in items}}
        last_result = (len(items), tuple(items))
    ledger.expect("transactions", ledger.changes(result.revision), changes)
    ledger.expect("transactions", result.results, ((None,), last_result))


async def update(app: Application) -> None:
    """Update shared keys. Each new value names the old ones, which shows a lost update."""
    ledger, keys = app.ledger, app.rng.sample(KEYS[:4], app.rng.choice((1, 1, 2, 3)))
    ttl, deletes_last = app.rng.choice((None, None, None, 1)), len(keys) > 1 and app.chance()

    def compute(*old_values: bytes | None) -> list[Any]:
        value = b" ".join((tag, *map(tag_of, old_values)))
        return [kvstore.DELETE if deletes_last and key == keys[-1] else value for key in keys]

    def check(revision: int) -> list[Any]:
        old_items = [ledger.item(key, revision - 1) for key in keys]
        values = compute(*map(_value, old_items))
        for key, old_item, value in zip(keys, old_items, values, strict=True):
            item = ledger.item(key, revision)
            ledger.expect("updates", _value(item), None if value is kvstore.DELETE else value)
            if item is not None:
                keeps_lease = item.lease == (old_item.lease if old_item else 0)
                ledger.require("updates", keeps_lease == (ttl is None), f"the lease of {item}")
        return values

    allowed_errors = [errors.LeaseNotFoundError] if ttl else []  # if the calls took that long
    with suppress(*allowed_errors):
        with ledger.write("update") as tag:
            if len(keys) == 1:
                result = [await app.store.update(keys[0], lambda old: compute(old)[0], ttl=ttl)]
            else:
                result = await app.store.update(keys, compute, ttl=ttl)
        for revision in ledger.revisions_of(tag):
            app.record_write(revision)
            ledger.expect("updates", result, check(revision))


async def increment(app: Application) -> None:
    """Count the executions in a key that nobody else uses: downwards, since tags count upwards."""
    ledger = app.ledger
    key, total = b"own/" + ledger.new_tag(), 0
    for _ in range(2):
        with ledger.write("increment", lambda old=total: int(_value(ledger.item(key)) or 0) < old):
            total = await app.store.increment(key, -1)
        item = ledger.item(key)
        ledger.expect("increments", (b"%d" % total, -total), (item.value, item.key_version))
    ledger.expect("increments", total, -2)


async def recreate(app: Application) -> None:
    """Delete a shared key and put it again, which an update must notice although it looks new."""
    key = app.rng.choice(KEYS[:2])
    await app.store.delete(key)
    with app.ledger.write("put") as tag:
        app.record_write((await app.store.put(key, tag)).revision)


async def delete(app: Application) -> None:
    """Put keys that nobody else uses, and delete them. A second execution would find none."""
    ledger, store = app.ledger, app.store
    is_large = app.chance()
    prefix = (LARGE_RANGE if is_large else b"own/") + ledger.new_tag() + b"/"
    keys = [prefix + b"%d" % i for i in range(4 if is_large else 1)]
    with ledger.write("txn") as tag:
        txn = store.txn()
        for key in keys:
            txn.then.put(key, tag)
        revision = (await txn.commit()).revision
    items = ledger.items(make.prefix(prefix))
    choices: list[dict[str, Any]] = [
        {"prefix": prefix},
        {"key": keys[0], "previous": True},
        {"key": keys[0], "if_revision": revision},
    ]
    options = choices[0] if is_large else app.rng.choice(choices)
    with ledger.write("delete", lambda: not all(map(ledger.item, keys))):
        result = await store.delete(**options)
    app.record_write(result.revision)
    app.world.counts["ranges deleted in steps"] += is_large
    previous = tuple(items) if "previous" in options else ()
    ledger.expect("deletes", (result.deleted, result.previous), (len(keys), previous))
    ledger.expect("deletes", ledger.items(make.prefix(prefix), result.revision), [])


async def compact(app: Application) -> None:
    """Compact nearly all history, so that slow watches and ranges lose their revisions."""
    revision = max(1, app.ledger.known_revision() - app.rng.randrange(3))
    await app.store.compact(revision)
    compacted = app.ledger.reference.compacted_revision
    app.ledger.require("compactions", compacted >= revision, revision)
    await asyncio.sleep(app.rng.random())


async def close(app: Application) -> None:
    """Close the store while other programs use it. Their next calls reconnect."""
    await asyncio.sleep(2 * app.rng.random())
    app.close_count += 1
    await app.store.close()


# ---------------------------------------------------------------------- reads


async def get(app: Application) -> None:
    """Read one key, within the timeout."""
    ledger, key, clock = app.ledger, app.rng.choice(KEYS), app.world.loop.time
    options, oldest = app.choose_freshness()
    timeout = app.rng.choice((0.3, 3))
    deadline = clock() + timeout + 0.001
    try:
        with app.reading(oldest):
            item = await app.store.get(key, timeout=timeout, **options)
            app.check_read(item, lambda r: ledger.item(key, r), oldest, options.get("revision", 0))
            ledger.record_revision(_mod_revision(item))
    finally:
        if not app.world.scenario.has_short_queues:  # the wait in a queue would not count
            ledger.require("timeouts", clock() <= deadline, f"a get took over {timeout} s")


async def get_many(app: Application) -> None:
    """Read several keys at one revision."""
    ledger, keys = app.ledger, app.rng.choices(KEYS, k=app.rng.randint(1, 7))
    oldest = ledger.known_revision()
    items = await app.store.get_many(keys)
    app.check_read(items, lambda revision: [ledger.item(key, revision) for key in keys], oldest)


async def read_range(app: Application) -> None:
    """Read a range in small pages, so slowly that other programs write in between."""
    ledger, rng = app.ledger, app.rng
    (bounds, keys), (options, oldest) = app.choose_range(), app.choose_freshness()
    limit, after = rng.choice((None, None, 1, 3, 4)), rng.choice((None, None, rng.choice(KEYS)))
    descending, keys_only, pause = app.chance(0.3), app.chance(0.2), rng.choice((0, 0.1))

    def read(revision: int) -> list[kv.kv_item]:
        items = ledger.items(keys, revision)[:: -1 if descending else 1]
        if after is not None:
            items = [i for i in items if (i.key < after if descending else i.key > after)]
        return [replace(item, value=b"") if keys_only else item for item in items[:limit]]

    with app.reading(oldest):
        items = []
        async for item in app.store.range(
            **bounds, **options, after=after, limit=limit, descending=descending,
            keys_only=keys_only, page_size=rng.randrange(3),
        ):  # fmt: skip
            items.append(item)
            await asyncio.sleep(pause)
        app.check_read(items, read, oldest, options.get("revision", 0))


async def summarize(app: Application) -> None:
    """Count the keys of a range, or list the names below the shared prefix."""
    ledger = app.ledger

    def list_names(revision: int) -> list[str]:
        paths = [item.key.decode().split("/")[1:] for item in ledger.items(SHARED, revision)]
        return list(dict.fromkeys(path[0] + "/" * (len(path) > 1) for path in paths))

    if app.chance():
        with app.reading(oldest := ledger.known_revision()):
            names = []
            async for name in app.store.ls(SHARED.key):
                names.append(name)
                await asyncio.sleep(0.15)
            app.check_read(names, list_names, oldest)
        return
    (bounds, keys), (options, oldest) = app.choose_range(), app.choose_freshness()
    with app.reading(oldest):
        count = await app.store.count(**bounds, **options)
        newest = options.get("revision", 0)
        app.check_read(count, lambda revision: len(ledger.items(keys, revision)), oldest, newest)
