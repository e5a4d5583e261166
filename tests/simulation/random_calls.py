"""Clients that make all kinds of changes, reads and watches, whose results `model` knows.

Each client runs as an `Activity`, a generator. To wait, it yields a delay. To call a node, it
yields a function that sends the request, and `yield` returns the response.
"""

from __future__ import annotations

from collections.abc import Callable, Generator
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import command as commands
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.events import WATCH_FLAGS
from kvstore.kvd.mvcc.log_commands import replace_policy
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.lock_keys import lock_key, lock_key_prefix
from tests.kvstore import changes as make
from tests.kvstore.kvd.mvcc.reference_store import SORT_FIELDS, is_ambiguous, items_in, outcome_of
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
_VALUES = (b"", b"1", b"2", b"3", bytes(300), bytes(600))
_AMOUNTS = (1, 1, -1, 0, (1 << 63) - 2, -(1 << 63))
# Lease ids of three kinds: ordinary, ending with their last key, and negative as signed integers.
_LEASE_OFFSETS = (0, 0, 0, LEASE_OF_KEYS, LEASE_OF_KEYS, 1 << 63)
_RELATIONS = (kv.KV_EQUAL, kv.KV_NOT_EQUAL, kv.KV_LESS, kv.KV_GREATER)


class RandomCalls:
    """Writers, readers and watchers. Each run has its own keys and its own mix of changes."""

    def __init__(self, world: Nodes) -> None:
        self._world, self._rng, self._model = world, world.rng, world.model
        rng = world.rng
        self._keys = rng.sample(_KEYS, rng.randint(2, len(_KEYS)))
        self._namespaces = [b"", b"x", b"y"][: rng.choice((1, 2, 2, 3))]
        self._leases = [1]
        kinds: dict[Callable[[], make.Change], float] = {
            lambda: commands.command_change_COMMAND_PUT(self._put()): 6,
            lambda: commands.command_change_COMMAND_DELETE(self._delete()): 1,
            self._txn: 6,
            lambda: make.increment(rng.choice(self._keys), rng.choice(_AMOUNTS)): 2,
            self._grant: 1,
            lambda: make.revoke(self._lease()): 0.5,
            lambda: make.keepalive(self._lease()): 0.5,
            lambda: make.compact(self._revision()): 0.2,
        }
        self._kinds = {kind: weight * rng.choice((0.01, 1, 1, 3)) for kind, weight in kinds.items()}
        self._policy_share = rng.choice((0, 0.01, 0.05))
        self._rights_share = rng.choice((0, 0.2, 0.6))
        writers = world.scenario.random_writers
        for step in [self._write, self._watch] * writers + [self._read, self._watch] * 2:
            world.run_activity(self._repeat(step))
        if writers:
            world.guarantees.on_progress = self._read_at_once

    def _repeat(self, step: Callable[[], Activity]) -> Activity:
        while not self._world.is_stopping:
            yield self._rng.randrange(20 * MS)
            yield from step()

    def _pause(self) -> int:
        return self._rng.randrange(2 * self._world.scenario.think_time)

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
        """Return a recent lease. It usually exists."""
        existing = [lease for lease in self._leases if lease in self._model.reference.leases]
        return self._rng.choice(((self._rng.random() < 0.8 and existing) or self._leases)[-3:])

    def _span(self) -> kv.kv_key_range:
        key, end = self._rng.choices(self._keys, k=2)
        if self._rng.random() < 0.5:
            return make.single(key)
        return self._rng.choice(
            (make.prefix(key), make.interval(key, end), make.interval(b"", end))
        )

    def _put(self) -> kv.kv_put_op:
        rng, lease = self._rng, self._lease()
        key, value = rng.choice(self._keys), rng.choice(_VALUES)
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
        op = make.range_op(
            keys,
            revision=self._revision(),
            limit=rng.choice((0, 1, 3)),
            want=rng.choice((kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT)),
            sort=rng.choice((usual_sort, rng.randrange(len(SORT_FIELDS)))),
            descending=rng.random() < 0.3,
            **{name: self._revision() for name in _FILTERS if rng.random() < 0.2},
        )
        if op.sort == kv.KV_SORT_KEY and op.want != kv.KV_WANT_COUNT and rng.random() < 0.2:
            return replace(op, page=kv.kv_page(op.revision, after=rng.choice(self._keys)))
        return op

    def _compare(self) -> kv.kv_compare:
        target, number = self._rng.choice((
            (kv.KV_TARGET_VALUE, 0), (kv.KV_TARGET_KEY_VERSION, 1),
            (kv.KV_TARGET_LEASE, self._lease()), (kv.KV_TARGET_MOD_REVISION, self._revision()),
            (kv.KV_TARGET_CREATE_REVISION, self._revision()),
        ))  # fmt: skip
        number = int.from_bytes(number.to_bytes(8), signed=True)
        return kv.kv_compare(self._span(), target, self._rng.choice(_RELATIONS), number, b"2")

    def _lease_rights(self) -> commands.command_rights | None:
        """Return some rules, each with some ranges of keys, or None for an unrestricted caller."""
        rng, bounds = self._rng, (b"", *self._keys)
        if rng.random() >= self._rights_share:
            return None

        def draw_rule() -> commands.command_rule:
            namespaces = rng.sample(self._namespaces, rng.randint(0, len(self._namespaces)))
            spans = [commands.command_span(*rng.choices(bounds, k=2)) for _ in "ab"]
            return commands.command_rule(tuple(sorted(namespaces)), tuple(spans))

        return commands.command_rights(tuple(draw_rule() for _ in range(rng.randrange(3))))

    def _txn(self) -> make.Change:
        rng, kinds = self._rng, (self._put, self._put, self._delete, self._range)
        success, failure = ([rng.choice(kinds)() for _ in range(rng.randrange(4))] for _ in "ab")
        compares = [self._compare() for _ in range(rng.randrange(3))]
        return make.txn(*success, compares=compares, failure=failure)

    def _grant(self) -> make.Change:
        """Return a grant, and plan a renewal for about the moment at which the lease expires."""
        world, rng = self._world, self._rng
        lease = len(self._leases) + 1 + rng.choice(_LEASE_OFFSETS)
        if rng.random() < 0.25:
            lease = rng.choice(self._leases)
        self._leases.append(lease)
        world.run_activity(self._renew_late(lease))
        return make.grant(
            lease, rng.choice((1, _TTL_MS, _TTL_MS + 300))
        )  # 1 is extended to the minimum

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
        opened, unconfirmed = world.guarantees.checker.committed, rng.choice((0, 2, 5))
        sent: list[commands.command] = []
        for sequence in count(1):
            yield self._pause() // 2
            policy = world.any_node().policy
            policy_revision = 0 if policy is None else policy.mod_revision
            if rng.random() < self._policy_share:
                yield from self._send(replace_policy("", policy_revision))
            (kind,) = rng.choices(list(self._kinds), list(self._kinds.values()))
            command = make.as_command(
                kind(), session=session, session_opened=opened, sequence=sequence,
                lowest_unanswered=max(sequence - unconfirmed, 0), checksum=rng.getrandbits(64),
                policy=policy_revision, caller=caller, namespace=rng.choice(self._namespaces),
                lease_rights=self._lease_rights(),
            )  # fmt: skip
            sent.append(command)
            outcome = yield from self._send(command)
            if outcome in (None, kv.KV_SESSION_UNKNOWN) or rng.random() < 0.03:
                return
            if outcome == kv.KV_BUSY:  # the session may be full
                unconfirmed = rng.choice((0, unconfirmed))
            if rng.random() < 0.1:  # a late duplicate, or a forked client that reuses its number
                old = rng.choice(sent[-6:])
                checksum = rng.choice((old.origin.checksum, 1))
                yield from self._send(replace(old, origin=replace(old.origin, checksum=checksum)))

    def _send(self, command: commands.command) -> Generator[Any, Any, Any]:
        """Send a change until it has a result, which `outcomes` checks. Some replies are lost."""
        world, change = self._world, command.change
        is_invalid = isinstance(change, commands.command_change_COMMAND_TXN) and (
            is_ambiguous(change.txn.success) or is_ambiguous(change.txn.failure)
        )
        while not world.is_stopping:
            node = world.leader() or world.any_node()
            result = yield self._call(node.change, command)
            is_rejected = isinstance(result, RequestError) and result.code == kv.KV_INVALID
            if is_rejected or isinstance(result, Commit):
                self._model.expect(node, "invalid changes", is_rejected, is_invalid)
            if isinstance(result, Commit) and self._rng.random() >= world.request_loss:
                return outcome_of(result.result)
            if is_rejected:
                return kv.KV_INVALID
            yield self._rng.randrange(80 * MS)
        return None

    def _read(self) -> Activity:
        """Read a key, the leases, and a range in steps. Each page comes from another node."""
        rng, model = self._rng, self._model
        namespace, op = rng.choice(self._namespaces), self._range()
        if rng.random() < 0.2:
            op = replace(op, keys=make.EVERYTHING, limit=20)
        while (node := self._world.any_node()).up and not node.paused:
            state_machine = node.replica.state_machine
            for key in rng.choices(self._keys, k=4):  # often enough to make them hot
                node.get(key, namespace)
            self._read_leases(node, namespace)
            self._read_namespaces(node)
            revision = op.page.revision or op.revision or state_machine.revision
            error = _error_of_read(state_machine, revision)
            self._read_key(node, namespace, revision)
            try:
                range_read = state_machine.range(namespace, op)
                model.expect(node, "errors", 0, error)
                while not error and not range_read.step(rng.choice((1, 3, 20))):
                    yield rng.randrange(5 * MS)
            except RequestError as failure:
                self._world.counts["revisions compacted away"] += failure.code == kv.KV_COMPACTED
                model.expect(node, "errors", failure.code, _error_of_read(state_machine, revision))
                return
            if error:
                return
            page, store = range_read.result(), model.reference.store
            model.expect(node, "pages", page, store.read(namespace, op, revision))
            if not page.next.revision:
                return
            op = replace(op, page=page.next)

    def _read_key(self, node: NodeMember, namespace: bytes, revision: int) -> None:
        """Get a key at a revision, which may be compacted or lie in the future."""
        state_machine, key = node.replica.state_machine, self._rng.choice(self._keys)
        actual: kv.kv_item | int | None
        try:
            actual = state_machine.get(namespace, key, revision)
        except RequestError as error:
            actual = error.code
        code, states = _error_of_read(state_machine, revision), self._model.states
        self._model.expect(node, "items", actual, code or states[revision].get((namespace, key)))

    def _read_at_once(self, node: NodeMember) -> None:
        """Sometimes read before a node has applied all of a new commit, which takes no time."""
        rng, namespace = self._rng, self._rng.choice(self._namespaces)

        def read(_: object) -> None:
            node.get(rng.choice(self._keys), namespace)

        for _ in range(rng.choice((1, 3)) if rng.random() < 0.1 else 0):
            consistency = rng.choice((kv.KV_LINEARIZABLE, kv.KV_LEASE, kv.KV_SERIALIZABLE))
            node.later(0, node.read, consistency, 0, _TIMEOUT, read, lambda _: None)

    def _read_leases(self, node: NodeMember, namespace: bytes) -> None:
        """List the leases after a random one, and read that one with its keys."""
        state_machine, model, number = node.replica.state_machine, self._model, self._lease()
        summary = model.summaries[state_machine.applied_index]
        leases = {
            lease_id: kv.kv_lease_info(lease_id, lease.ttl, lease.time_left(summary.clock_ms))
            for lease_id, lease in sorted(summary.leases.items())
        }
        later = tuple(info for lease_id, info in leases.items() if lease_id > number)
        model.expect(node, "leases", state_machine.lease_list(number).leases, later)
        if info := leases.get(number):
            after = self._rng.choice((b"", *self._keys))
            reply = state_machine.lease_ttl(number, namespace, keys=True, after=after)
            items = items_in(model.states[summary.revision], namespace, make.EVERYTHING)
            keys = [kv.kv_lease_key(i.key) for i in items if i.lease == number and i.key > after]
            actual = reply.granted_ttl_ms, reply.ttl_ms, list(reply.keys)
            model.expect(node, "leased keys", actual, (info.granted_ttl_ms, info.ttl_ms, keys))

    def _read_namespaces(self, node: NodeMember) -> None:
        """List the namespaces. One that has lost its last key may still be among them."""
        store = node.replica.state_machine.store
        names = [item.key for item in store.namespaces(make.PLAIN_RANGE).items]
        used = {space for space, _ in self._model.states[store.revision]}
        expected = [name for name in self._namespaces[1:] if name in used or name in names]
        self._model.expect(node, "namespaces", names, expected)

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
                self._model.expect(
                    node, "limits of events", result.events[: limit or None], result.events
                )
                expected = reference.events_since(namespace, ranges, first, flags)
                due = sum(event.item.mod_revision < position.revision for event in expected)
                self._model.expect(node, "events", events, expected[: max(due, len(events))])
                first, events = position.revision, events[due:]
            elif result and result.code == kv.KV_COMPACTED:
                world.counts["watches compacted away"] += 1
                if position.revision >= reference.compacted_revision:
                    world.report_violation(f"{node.id} reports {position} as compacted")
                return
            yield self._pause()


def _error_of_read(state_machine: StateMachine, revision: int) -> int:
    """Return the code with which a node must reject a read of `revision`, or 0."""
    if revision > state_machine.revision:
        return kv.KV_FUTURE_REVISION
    return kv.KV_COMPACTED if revision < state_machine.compacted_revision else 0
