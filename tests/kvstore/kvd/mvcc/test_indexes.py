"""Reads that use an index: they return the same as a scan, and cost only what they return."""

import random
from collections.abc import Callable

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.item import prefix_end
from kvstore.kvd.mvcc.ranges import RangeRead
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.lock_keys import lock_key, lock_key_prefix
from tests.kvstore import changes
from tests.kvstore.changes import grant, prefix, put, put_op, range_op, revoke, txn
from tests.kvstore.kvd.mvcc.state_machines import apply, content
from tests.support.processes.breakpoints import count_lines

pytestmark = pytest.mark.core

NAMES = (b"a", b"a/b")
QUEUE = range_op(prefix(lock_key_prefix(b"a")), sort=kv.KV_SORT_CREATE_REVISION)


def finish(read: RangeRead) -> kv.kv_range_ok:
    while not read.step(1000):
        pass
    return read.result()


@pytest.mark.parametrize(
    ("start", "end"), [(b"a", b"b"), (b"a\xff\xff", b"b"), (b"\xff", None), (b"", None)]
)
def test_prefix_ends_at_first_other_key(start: bytes, end: bytes | None) -> None:
    assert prefix_end(start) == end


def random_change(rng: random.Random) -> changes.Change:
    """Return a change of lock keys. Keys are changed, created together, and created again."""
    leases = rng.sample(range(1, 30), 3)
    puts = [put_op(lock_key(rng.choice(NAMES), lease), lease=lease) for lease in leases]
    deletion = changes.delete_op(changes.single(lock_key(b"a", leases[2])))
    return rng.choice(
        (
            *map(grant, leases),
            revoke(leases[0]),
            txn(puts[0]),
            txn(*puts),
            txn(deletion, puts[0], puts[1]),  # it is undone if a lease is missing
            put(b"other"),
        )
    )


@pytest.mark.parametrize("seed", range(3))
def test_indexes_agree_with_scans(seed: int) -> None:
    rng = random.Random(seed)  # noqa: S311 (a run must be repeatable)
    state_machine = StateMachine()
    saved_reads = 0
    for number in range(600):
        apply(state_machine, random_change(rng))
        if number % 100 == 50:
            state_machine = StateMachine.restore([content(state_machine)])
        newest = state_machine.revision
        op = replace(
            QUEUE,
            revision=max(newest - rng.choice((0, 1, 3, 10)), 0),
            want=rng.choice((kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT)),
            limit=rng.randrange(4),
            descending=rng.random() < 0.5,
            min_create_revision=rng.choice((0, 0, rng.randint(0, newest))),
            max_create_revision=rng.choice((0, rng.randint(0, newest))),
        )
        read = state_machine.range(b"", op)
        scan = state_machine.range(b"", replace(op, min_mod_revision=1))
        assert finish(read) == finish(scan), op
        saved_reads += read.keys_read < scan.keys_read
    assert saved_reads > 100


def with_waiters(count: int) -> StateMachine:
    """Return a state machine with a lock that has `count` waiters, each with its own lease."""
    state_machine = StateMachine()
    for lease in range(count, 0, -1):
        apply(state_machine, grant(lease))
        apply(state_machine, put(lock_key(b"a", lease), lease=lease))
    return state_machine


def test_costs_do_not_grow_with_waiters_and_leases() -> None:
    def costs(state_machine: StateMachine) -> dict[str, int]:
        key_ahead = replace(QUEUE, limit=2, descending=True, max_create_revision=700)
        first_key = replace(QUEUE, limit=1, revision=state_machine.revision - 2)
        calls: dict[str, Callable[[], object]] = {
            "key ahead": lambda: finish(state_machine.range(b"", key_ahead)),
            "earlier holder": lambda: finish(state_machine.range(b"", first_key)),
            "page of leases": lambda: state_machine.lease_list(after=100),
            "release": lambda: apply(state_machine, revoke(100)),
            "grant": lambda: apply(state_machine, grant(100)),
            "join": lambda: apply(state_machine, put(lock_key(b"a", 100), lease=100)),
            "renewal": lambda: apply(state_machine, changes.keepalive(100)),
            "clock": lambda: apply(state_machine, changes.advance_lease_clock(100)),
        }
        return {name: count_lines(call) for name, call in calls.items()}

    few, many = costs(with_waiters(1200)), costs(with_waiters(4800))
    assert [name for name in few if many[name] > few[name] * 1.2] == []
