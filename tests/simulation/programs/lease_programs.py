"""Programs that use leases, locks, elections and registrations."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from kvstore import errors
from kvstore.client.async_leases import AsyncLease
from kvstore.client.async_locks import AsyncHeldLock
from tests.kvstore import changes as make
from tests.simulation.programs.applications import OUTAGE_ERRORS, Application
from tests.simulation.programs.watching_programs import ELECTION

_SLOWEST_CLOCK = 0.92
"""The lowest rate of a client's clock, relative to the leader's: see docs/store/consistency.md."""
_LONG_TTL = 600
_CHECK_INTERVAL = 0.1


async def _wait_until(condition: Callable[[], object]) -> None:
    """Wait for a change in the model. If there is none, the run fails for lack of progress."""
    while not condition():  # noqa: ASYNC110 (the model has no events)
        await asyncio.sleep(_CHECK_INTERVAL)


async def _hold(
    app: Application,
    holder: AsyncLease | AsyncHeldLock,
    lease: int,
    *,
    ttl: float,
    time_to_stop: float,
    is_held: Callable[[], bool],
    loss: asyncio.Event,
) -> None:
    """Keep a lease or lock for a while. Unless the holder calls it lost, the model must agree.

    Few leases expire at the earliest possible moment, so this also asks what the holder would
    believe at that moment, if it got no further reply.
    """
    ledger, world = app.ledger, app.world
    for _ in range(app.rng.choice((1, 1, 1, 3, 10, 25))):
        if holder.lost:
            world.counts["leases lost by programs"] += 1
            await asyncio.sleep(ttl / 5)
            ledger.require("reports of a loss", loss.is_set(), f"no `on_lost` for lease {lease}")
            return
        ledger.require("holders", is_held(), f"lease {lease} or its lock is not held")
        expiry = app.host.renewal_times[lease] + ttl * _SLOWEST_CLOCK
        with world.clients_at(expiry - time_to_stop + 1e-6):
            ledger.require("expiries", holder.lost, f"lease {lease} is trusted beyond {expiry} s")
        ledger.require("reports of a loss", not loss.is_set(), f"lease {lease} is not lost")
        if world.is_stopping:
            return
        await asyncio.sleep(_CHECK_INTERVAL)


async def hold_lease(app: Application) -> None:
    """Hold a lease that the client renews. Even after an outage, it must then be revoked."""
    ttl, loss = app.rng.choice((1, 2, _LONG_TTL)), asyncio.Event()
    leases, close_count = app.ledger.reference.leases, app.close_count
    with suppress(errors.LeaseNotFoundError):
        async with app.store.lease(ttl, on_lost=loss.set) as lease:
            lease_id = lease.id
            await _hold(
                app, lease, lease_id, ttl=ttl, time_to_stop=0, loss=loss,
                is_held=lambda: lease_id in leases,
            )  # fmt: skip
        await _wait_until(lambda: lease_id not in leases or app.close_count > close_count)


async def hold_lock(app: Application) -> None:
    """Hold a lock, or lead an election."""
    ledger, rng, clock = app.ledger, app.rng, app.world.loop.time
    ttl, wait, loss = rng.choice((1, 2)), rng.choice((None, None, 0, 1)), asyncio.Event()
    options: dict[str, Any] = {"ttl": ttl, "wait": wait, "on_lost": loss.set}
    name, value, start_time = rng.choice(("lock", ELECTION, ELECTION)), ledger.new_tag(), clock()
    if name == ELECTION:
        lock = app.store.election(name).campaign(value, **options)
    else:
        lock = app.store.lock(name, value=value, **options)

    def is_held() -> bool:
        item = ledger.lock_holder(name)
        expected = held.key, value, held.revision
        return item is not None and (item.key, item.value, item.create_revision) == expected

    try:
        async with lock as held:
            last_token = ledger.fencing_tokens.get(name, 0)
            ledger.require("fencing tokens", held.revision > last_token, held.revision)
            ledger.fencing_tokens[name] = held.revision
            ledger.require("holders", is_held() and not held.lost, f"{held.key!r} on entry")
            if app.chance(0.3):
                with suppress(errors.LeaseNotFoundError), ledger.write("proclaim") as value:
                    await held.proclaim(value)
            lease = int(held.key[-16:], 16)
            await _hold(app, held, lease, ttl=ttl, time_to_stop=ttl / 3, is_held=is_held, loss=loss)
    except errors.LockTimeout:
        app.world.counts["locks that were not free"] += 1
        is_due = wait is not None and clock() >= start_time + wait
        ledger.require("timeouts", is_due, f"a lock gave up before {wait} s")


async def manage_lease(app: Application) -> None:
    """Grant, use, inspect and revoke a lease that is too long to expire."""
    ledger, store, leases = app.ledger, app.store, app.ledger.reference.leases
    lease = int(ledger.new_tag())
    with ledger.write("grant", lambda: lease in leases):
        grant = await store.lease_grant(_LONG_TTL, lease=lease)
    ledger.expect("leases", grant, (lease, _LONG_TTL))
    key = b"own/%d" % lease
    with ledger.write("put") as tag:
        app.record_write((await store.put(key, tag, lease=lease)).revision)
    if app.chance(0.3):
        with ledger.write("put") as tag:
            await store.put(key, tag, keep_lease=True)
    if app.chance():
        ledger.expect("leases", await store.lease_keepalive(lease), _LONG_TTL)
        status = await store.lease_ttl(lease, keys=True)
        ledger.expect("leases", (status.granted_ttl, status.keys), (_LONG_TTL, (key,)))
    else:
        listed = [info.lease async for info in store.leases()]
        ledger.require("leases", lease in listed and listed == sorted(set(listed)), listed)
    with ledger.write("revoke", lambda: lease not in leases):
        result = await store.lease_revoke(lease)
    app.record_write(result.revision)
    ledger.expect("leases", (result.deleted, ledger.changes(result.revision)), (1, {key: None}))


async def put_with_ttl(app: Application) -> None:
    """Put a key with a TTL. Even if the call fails or is cancelled, it must not expire early."""
    ledger, ttl = app.ledger, app.rng.choice((1, 2))
    key = b"own/" + ledger.new_tag()

    def check_key() -> None:
        if ledger.revisions_of(tag):
            item = ledger.item(key)
            lease = item and ledger.reference.leases.get(item.lease)
            ledger.require("TTLs", lease and lease.ttl == 1000 * ttl, f"{key!r} is {item}")

    with suppress(errors.LeaseNotFoundError), ledger.write("put with a TTL") as tag:
        app.world.loop.call_later(ttl * _SLOWEST_CLOCK, check_key)
        if app.chance():
            await app.store.put(key, tag, ttl=ttl)
        else:
            await app.store.update(key, lambda _: tag, ttl=ttl)


async def register(app: Application) -> None:
    """Keep a key registered. After an outage, it must come back."""
    ledger, key = app.ledger, b"own/" + app.ledger.new_tag()
    with suppress(errors.LeaseNotFoundError):
        async with app.store.register(key, tag := ledger.new_tag(), ttl=1):
            ledger.require("registrations", ledger.revisions_of(tag), key)
            await asyncio.sleep(3 * app.rng.random())
            await _wait_until(lambda: ledger.item(key))
            app.world.counts["registrations restored"] += len(ledger.revisions_of(tag)) > 1


async def use_healthy_cluster(app: Application) -> None:
    """Check what the client guarantees only without faults: it keeps leases, and reacts at once."""
    ledger, store, leases = app.ledger, app.store, app.ledger.reference.leases
    loss, queue = asyncio.Event(), make.prefix(b"__lock/last~")
    async with (
        store.lease(1) as lease,
        store.register(b"own/last", b"", ttl=1),
        store.lock("last", ttl=1, on_lost=loss.set) as held,
    ):
        lease_id = lease.id
        await store.delete(b"own/last")
        successor = asyncio.create_task(store.lock("last", ttl=1).acquire())
        await _wait_until(lambda: len(ledger.items(queue)) == 2)
        (waiting,) = (item for item in ledger.items(queue) if item.key != held.key)
        await asyncio.sleep(_CHECK_INTERVAL)
        await store.lease_revoke(waiting.lease)  # the successor must join the queue again
        await asyncio.sleep(1.2)
        ledger.require("renewals", not (lease.lost or held.lost or successor.done()))
        ledger.require("registrations", ledger.item(b"own/last"), "the key has not come back")
        await store.lease_revoke(int(held.key[-16:], 16))
        await asyncio.sleep(_CHECK_INTERVAL)
        ledger.require("reports of a loss", held.lost and loss.is_set(), "after a revocation")
        ledger.require("handovers", successor.done(), "the next candidate still waits")
        await (await successor).release()
    is_released = lease_id not in leases and ledger.lock_holder("last") is None
    ledger.require("releases", is_released and ledger.item(b"own/last") is None)
    with suppress(errors.LockLostError):
        async with store.lock("last", ttl=1) as held:
            await store.lease_revoke(int(held.key[-16:], 16))
        ledger.require("reports of a loss", False, "the block has ended without an error")


async def wait_for_cluster(app: Application) -> None:
    """Write until that succeeds, which it never does if the store has leaked its slots."""
    while True:
        with suppress(*OUTAGE_ERRORS):
            await app.store.update(b"own/" + app.host.name.encode(), lambda _: b"")
            await app.store.put(b"own/" + app.host.name.encode(), b"")
            return
        await asyncio.sleep(_CHECK_INTERVAL)
