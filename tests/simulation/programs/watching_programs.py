"""Programs that watch keys or leaders. Once the faults have ended, they must catch up."""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import aclosing, suppress
from typing import Any

from kvstore._generated import kv
from kvstore.client.async_txn_and_watch import AsyncWatch
from kvstore.client.results import Event
from tests.kvstore import changes as make
from tests.simulation.programs.applications import KEYS, OUTAGE_ERRORS, Application

ELECTION = "election"


async def _next_events(app: Application, events: AsyncWatch) -> Sequence[Event]:
    """Poll or iterate, perhaps after a pause. Cancel a slow call, which must not lose an event."""
    rng = app.rng
    if app.chance(0.1) and not app.world.is_stopping:
        await asyncio.sleep(2 * rng.random())
    with suppress(TimeoutError, *OUTAGE_ERRORS):
        # A node that was removed may need some seconds to send its watchers elsewhere.
        async with asyncio.timeout(rng.choice((0.003, 0.1, 1, 5))):
            if app.chance(0.6):
                return [await anext(events)]
            return await events.poll(rng.choice((0, 0.3, 1)))
    app.world.counts["watches interrupted"] += 1
    return ()


async def watch(app: Application) -> None:
    """Watch keys, and expect exactly the model's events."""
    ledger, rng = app.ledger, app.rng
    options, keys = app.choose_range()
    if app.chance(0.15):
        key = rng.choice(KEYS)
        options, keys = {"key": key}, make.single(key)
    filters: list[tuple[dict[str, Any], int]] = [
        ({}, 0),
        ({"previous": True}, kv.KV_PREVIOUS),
        ({"puts": False}, kv.KV_WATCH_NO_PUTS),
        ({"deletes": False}, kv.KV_WATCH_NO_DELETES),
    ]
    # Equal watches share their polls, so make many of them equal.
    event_filter, flags = filters[0] if app.chance(0.4) else rng.choice(filters)
    known = ledger.known_revision()
    first = rng.choice((0, 0, max(1, known + rng.randint(-5, 1))))
    options |= event_filter | {"revision": first, "timeout": rng.choice((None, None, 1))}
    async with app.store.watch(**options) as events:
        starts = [first] if first else range(known + 1, ledger.revision + 2)
        ledger.expect("starts of watches", events.revision, *starts)
        unseen_revision, due = events.revision, deque[tuple[Any, ...]]()
        has_ended = False
        while not has_ended:
            has_ended = True  # if the revision was compacted
            with app.reading(events.revision):
                received = await _next_events(app, events)
                for event in ledger.events(keys, unseen_revision, flags):
                    kind = "put" if event.item.key_version else "delete"
                    due.append((kind, event.item, event.previous))
                unseen_revision = max(unseen_revision, ledger.revision + 1)
                for received_event in received:
                    ledger.expect("events", received_event, due.popleft() if due else None)
                    ledger.record_revision(received_event.item.mod_revision)
                has_ended = app.world.is_stopping and not due


async def follow(app: Application) -> None:
    """Keep a copy of some keys, which must equal the model's whenever a revision is complete."""
    ledger, (bounds, keys) = app.ledger, app.choose_range()
    copy: dict[bytes, kv.kv_item] = {}
    oldest, complete_revision, is_complete = ledger.known_revision(), 0, False

    def check_completion(revision: int) -> None:
        items = [copy[key] for key in sorted(copy)]
        ledger.expect("copies", items, ledger.items(keys, revision))
        ledger.require("completions", revision >= max(oldest, complete_revision), revision)
        if ledger.reference.compacted_revision > complete_revision + 1:
            app.world.counts["copies completed after a compaction"] += 1
        elif complete_revision:  # no change can have been missed, so each must be reported
            changes = ledger.events(keys, complete_revision + 1)[:1]
            ledger.expect("completions", revision, *(event.item.mod_revision for event in changes))

    async with app.store.follow(**bounds) as events:
        while not (app.world.is_stopping and is_complete) or (
            sorted(copy.values(), key=lambda item: item.key) != ledger.items(keys)
        ):
            for event in await _next_events(app, events):
                is_complete = event.kind == "complete"
                if is_complete:
                    check_completion(event.item.mod_revision)
                    complete_revision = event.item.mod_revision
                elif event.kind == "put":
                    ledger.require("copies", copy.get(event.key) != event.item, f"{event} again")
                    copy[event.key] = event.item
                else:
                    ledger.require("copies", copy.pop(event.key, None), f"{event} of no key")


async def observe(app: Application) -> None:
    """Observe an election, and expect each leader in turn unless a compaction hides some."""
    ledger, election = app.ledger, app.store.election(ELECTION)
    position = ledger.known_revision()
    app.check_read(await election.leader(), lambda r: ledger.lock_holder(ELECTION, r), position)
    previous: kv.kv_item | None = None
    with suppress(TimeoutError):
        async with asyncio.timeout(3), aclosing(election.observe()) as leaders:
            async for leader in leaders:
                # Each later leader → the first revision at which it leads
                successors: dict[kv.kv_item, int] = {}
                for revision in range(position, ledger.revision + 1):
                    item = ledger.lock_holder(ELECTION, revision)
                    if item is not None and item != previous:
                        successors.setdefault(item, revision)
                may_skip = previous is None or ledger.reference.compacted_revision > position
                ledger.expect("leaders", leader, *list(successors)[: None if may_skip else 1])
                previous, position = leader, successors.get(leader, position)
                await asyncio.sleep(app.rng.choice((0, 0, 0.5)))
