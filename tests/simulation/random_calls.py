"""Clients that make all kinds of changes, reads and watches, whose results `model` knows.

Each client runs as an `Activity`, a generator. To wait, it yields a delay. To call a node, it
yields a function that sends the request, and `yield` returns the response.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from kvstore._generated import command as commands
from kvstore._generated import kv
from kvstore.engine.results import Commit
from kvstore.item import LEASE_OF_KEYS
from kvstore.lock_keys import lock_key, lock_key_prefix
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.events import WATCH_FLAGS
from kvstore.mvcc.log_commands import replace_policy
from tests.kvstore import changes as make
from tests.kvstore.mvcc.reference_state_machine import SORT_FIELDS, outcome_of, read
from tests.simulation.nodes import NodeMember
from tests.simulation.world import MS, Activity

if TYPE_CHECKING:
    from tests.simulation.store import Nodes

_TIMEOUT = 150 * MS
_TTL_MS = 1000
# Lock keys lie between these keys, but those of the other clients do not.
_KEYS = (b"A", b"a", b"a\0", b"ab", b"b", b"b\xff")
_QUEUE = make.prefix(lock_key_prefix(b"x"))
_FILTERS = ("min_create_revision", "max_create_revision", "min_mod_revision", "max_mod_revision")
_RELATIONS = (kv.KV_EQUAL, kv.KV_NOT_EQUAL, kv.KV_LESS, kv.KV_GREATER)


class RandomCalls:
    """Writers, readers and watchers. Each run has its own keys and its own mix of changes."""

    def __init__(self, world: Nodes) -> None:
        self._world, self._rng, self._model = world, world.rng, world.model
        rng = world.rng
        self._keys = rng.sample(_KEYS, rng.randint(2, len(_KEYS)))
        self._namespaces = rng.choice(([b""], [b"", b"x"], [b"", b"x", b"y"]))
        self._leases = [1]
        kinds: dict[Callable[[], make.Change], float] = {
            lambda: commands.command_change_COMMAND_PUT(self._put()): 6,
            lambda: commands.command_change_COMMAND_DELETE(self._delete()): 1,
            self._txn: 6,
            self._grant: 1,
            lambda: make.revoke(self._lease()): 0.5,
            lambda: make.keepalive(self._lease()): 0.5,
            lambda: make.compact(self._revision()): 0.2,
        }
        self._kinds = {kind: weight * rng.choice((0.01, 1, 1, 3)) for kind, weight in kinds.items()}
        self._policy_share = rng.choice((0, 0.02, 0.1))
        writers = world.scenario.random_writers
        for step in [self._write, self._watch] * writers + [self._read, self._watch] * 2:
            world.run_activity(self._repeat(step))

    def _repeat(self, step: Callable[[], Activity]) -> Activity:
        while not self._world.is_stopping:
            yield self._pause()
            yield from step()

    def _pause(self) -> int:
        return self._rng.randrange(20 * MS)

    def _call(self, method: Callable[..., None], *arguments: Any) -> Callable[[Any], None]:
        """Return the request for a call of a node. Its response is None after a timeout."""

        def send(callback: Callable[[Any], None]) -> None:
            method(*arguments, _TIMEOUT, partial(self._world.events.after, MS, callback))
            self._world.events.after(2 * _TIMEOUT, callback, None)

        return send

    # ------------------------------------------------------------------ arguments

    def _revision(self) -> int:
        """Return 0, or a revision near the newest. It may be compacted, or not exist yet."""
        age = self._rng.choice((-1, 0, 1, 2, 3, 5, 10, 30))
        return self._rng.choice((0, max(self._model.reference.store.revision - age, 1)))

    def _lease(self) -> int:
        return self._rng.choice(self._leases[-3:])  # the older ones expire

    def _span(self) -> kv.kv_key_range:
        key, end = self._rng.choices(self._keys, k=2)
        return self._rng.choice(
            (*[make.single(key)] * 3, make.prefix(key), make.interval(key, end))
        )

    def _put(self) -> kv.kv_put_op:
        rng, lease = self._rng, self._lease()
        key, value = rng.choice(self._keys), rng.choice((b"", b"1", b"2", b"3", bytes(600)))
        flags = rng.choice((0, 0, kv.KV_PREVIOUS))
        return rng.choice((
            *[make.put_op(key, value, 0, flags), make.put_op(key, value, lease, flags)] * 2,
            make.put_op(key, b"", lease, flags | kv.KV_KEEP_VALUE),
            make.put_op(key, value, 0, flags | kv.KV_KEEP_LEASE),
            make.put_op(lock_key(b"x", lease), value, lease, flags),
        ))  # fmt: skip

    def _delete(self) -> kv.kv_delete_op:
        return make.delete_op(self._span(), self._rng.choice((0, kv.KV_PREVIOUS)))

    def _range(self) -> kv.kv_range_op:
        rng = self._rng
        keys = rng.choice((self._span(), _QUEUE, make.interval(b"", b"c")))
        usual_sort = kv.KV_SORT_CREATE_REVISION if keys is _QUEUE else kv.KV_SORT_KEY
        return make.range_op(
            keys,
            revision=self._revision(),
            limit=rng.choice((0, 1, 3)),
            want=rng.choice((kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT)),
            sort=rng.choice((usual_sort, rng.randrange(len(SORT_FIELDS)))),
            descending=rng.random() < 0.3,
            **{name: self._revision() for name in _FILTERS if rng.random() < 0.2},
        )

    def _compare(self) -> kv.kv_compare:
        target, number = self._rng.choice((
            (kv.KV_TARGET_VALUE, 0), (kv.KV_TARGET_KEY_VERSION, 1),
            (kv.KV_TARGET_LEASE, self._lease()), (kv.KV_TARGET_MOD_REVISION, self._revision()),
            (kv.KV_TARGET_CREATE_REVISION, self._revision()),
        ))  # fmt: skip
        return kv.kv_compare(self._span(), target, self._rng.choice(_RELATIONS), number, b"2")

    def _txn(self) -> make.Change:
        rng, kinds = self._rng, (self._put, self._put, self._delete, self._range)
        success, failure = ([rng.choice(kinds)() for _ in range(rng.randrange(4))] for _ in "ab")
        compares = [self._compare() for _ in range(rng.randrange(3))]
        return make.txn(*success, compares=compares, failure=failure)

    def _grant(self) -> make.Change:
        """Return a grant, and plan a renewal for about the moment at which the lease expires."""
        world, rng, new = self._world, self._rng, len(self._leases) + 1
        lease = rng.choice((new, new, new + LEASE_OF_KEYS, rng.choice(self._leases)))
        self._leases.append(lease)
        world.run_activity(self._renew_late(lease))
        return make.grant(lease, _TTL_MS)

    def _renew_late(self, lease: int) -> Activity:
        """Wait for the TTL, and then for a command with which the leader may end the lease."""
        yield _TTL_MS * MS
        while not self._world.is_stopping:
            leader = self._world.leader()
            if leader and leader.replica.proposals.lease_expiry.lease_clock.needs_recheck:
                yield from self._send(make.as_command(make.keepalive(lease)))
                return
            yield self._rng.randrange(6 * MS)

    # ------------------------------------------------------------------ clients

    def _write(self) -> Activity:
        """Make changes in one session. A random, possibly stale node authorizes each of them."""
        world, rng = self._world, self._rng
        session, caller = 1 + rng.getrandbits(60), rng.randrange(3)
        opened = world.guarantees.checker.committed
        for sequence in count(1):
            yield self._pause()
            policy = world.any_node().policy
            policy_revision = 0 if policy is None else policy.mod_revision
            if rng.random() < self._policy_share:
                yield from self._send(replace_policy("", policy_revision))
            (kind,) = rng.choices(list(self._kinds), list(self._kinds.values()))
            command = make.as_command(
                kind(), session=session, session_opened=opened, sequence=sequence,
                lowest_unanswered=max(sequence - 2, 0), checksum=rng.getrandbits(64),
                policy=policy_revision, caller=caller, namespace=rng.choice(self._namespaces),
            )  # fmt: skip
            if (yield from self._send(command)) in (None, kv.KV_SESSION_UNKNOWN):
                return

    def _send(self, command: commands.command) -> Generator[Any, Any, Any]:
        """Send a change until it has a result, which `outcomes` checks. Some replies are lost."""
        world = self._world
        while not world.is_stopping:
            result = yield self._call((world.leader() or world.any_node()).change, command)
            if isinstance(result, Commit) and self._rng.random() >= world.request_loss:
                return outcome_of(result.result)
            if isinstance(result, RequestError) and result.code == kv.KV_INVALID:
                return result.code
            yield 4 * self._pause()
        return None

    def _read(self) -> Activity:
        """Read a key, a lease's keys, and a range in steps. Each page comes from another node."""
        rng, model = self._rng, self._model
        namespace, op = rng.choice(self._namespaces), self._range()
        if rng.random() < 0.2:
            op = replace(op, keys=make.EVERYTHING, limit=20)
        while (node := self._world.any_node()).up and not node.paused:
            state_machine = node.replica.state_machine
            self._read_newest(node, namespace)
            revision = op.page.revision or op.revision or state_machine.revision
            try:
                key = rng.choice(self._keys + self._world.keys())
                item = state_machine.get(namespace, key, revision)
                model.expect(node, "items", item, model.states[revision].get((namespace, key)))
                range_read = state_machine.range(namespace, op)
                while not range_read.step(rng.choice((1, 3, 20))):
                    yield rng.randrange(5 * MS)
            except RequestError:
                self._world.counts["revisions compacted away"] += revision < state_machine.revision
                if state_machine.compacted_revision <= revision <= state_machine.revision:
                    raise
                return
            page = range_read.result()
            model.expect(node, "pages", page, read(model.states[revision], namespace, op, revision))
            if not page.next.revision:
                return
            op = replace(op, page=page.next)

    def _read_newest(self, node: NodeMember, namespace: bytes) -> None:
        state_machine, model = node.replica.state_machine, self._model
        state, lease = model.states[state_machine.revision], self._lease()
        key = self._rng.choice(self._keys)
        model.expect(node, "items", node.get(key, namespace), state.get((namespace, key)))
        with suppress(RequestError):  # `Model.check_state` checks which leases exist
            leased = state_machine.lease_ttl(lease, namespace, keys=True, after=b"").keys
            keys = [k for (n, k), item in state.items() if n == namespace and item.lease == lease]
            model.expect(node, "leased keys", [one.key for one in leased], sorted(keys))

    def _watch(self) -> Activity:
        """Watch some ranges for a while, on changing nodes."""
        world, rng, reference = self._world, self._rng, self._model.reference
        namespace = rng.choice(self._namespaces)
        limit, flags = rng.choice(((2, 0), (2, 0), (rng.randrange(3), rng.randint(0, WATCH_FLAGS))))
        ranges = tuple(self._span() for _ in range(rng.randrange(3)))
        watch = make.watch_args(*ranges, limit=limit, flags=flags, namespace=namespace)
        position = kv.kv_watch_position(self._revision() or reference.store.revision + 1, offset=0)
        first, events = position.revision, list[kv.kv_event]()
        while not world.is_stopping and rng.random() < 0.97:
            # Polls on one node may share their events.
            node = (rng.random() < 0.7 and world.leader()) or world.any_node()
            result = yield self._call(node.watch, watch, position)
            if isinstance(result, kv.kv_watch_ok):
                position = result.next
                events += result.events
                world.counts["events watched"] += len(result.events)
                expected = reference.events_since(namespace, ranges, first, flags)
                due = sum(event.item.mod_revision < position.revision for event in expected)
                self._model.expect(node, "events", events, expected[: max(due, len(events))])
                first, events = position.revision, events[due:]
            elif result and result.code == kv.KV_COMPACTED:
                world.counts["watches compacted away"] += 1
                if position.revision >= reference.compacted_revision:
                    raise result
                return
            yield self._pause()
