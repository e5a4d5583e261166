"""Random calls of kv.x. They use few keys, so that they affect each other. Some are invalid."""

from collections.abc import Callable
from random import Random
from typing import Any, NamedTuple

from kvstore._generated import kv
from tests.kvstore.changes import operation, range_op, single
from tests.kvstore.kvd.service.calls import header

_KEYS = b"a a\0 a/ a/b a/c a0 b b\xff \0 \xff \xff\xff c ~ /".split()
_NAMESPACES = b"", b"", b"", b"", b"n", b"n/", b"n-", b"\xff", b"%"
_VALUES = b"", b"x", b"y", b"zz", b"7", b"-1\n"
_AMOUNTS = 1, 1, -3, 0, (1 << 63) - 1
_LEASES = 1, 2, 3
WEIGHTS = {
    "KV_PUT": 30,
    "KV_GET": 8,
    "KV_DELETE": 6,
    "KV_INCREMENT": 8,
    "KV_RANGE": 18,
    "KV_TXN": 22,
    "KV_WATCH": 2,  # etcd needs some tenths of a second for old events
    "KV_COMPACT": 1,
    "KV_LEASE_GRANT": 3,
    "KV_LEASE_REVOKE": 1,
    "KV_LEASE_TTL": 2,
    "KV_LEASE_KEEPALIVE": 1,
    "KV_LEASE_LIST": 0,  # its remaining TTLs depend on the clock
    "KV_SESSION_OPEN": 0,  # its result is random
    "KV_STATUS": 0,  # it describes the engine
}
"""How often each procedure of kv.x is called. A weight of 0 needs a reason."""


class Call(NamedTuple):
    """The name of a procedure, and its arguments."""

    name: str
    arg: Any


class RandomCalls(Random):
    """A source of calls. Keep `revision` current, because they name revisions near it."""

    revision = 1

    def next_call(self) -> Call:
        (name,) = self.choices([*WEIGHTS], [*WEIGHTS.values()])
        fields: dict[str, Any] = {"name_space": self.choice(_NAMESPACES)}
        if name in {"KV_GET", "KV_RANGE"}:
            fields["consistency"] = self.choice((0, 0, 1, 2))
            fields["min_revision"] = min(self._revision(0.03), self.revision)
        struct = getattr(kv, f"{name.lower()}_args")
        return Call(name, struct(header(**fields), *self._arguments(name)))

    def _arguments(self, name: str) -> tuple[object, ...]:
        lease = self.choice(_LEASES)
        makers: dict[str, Callable[[], tuple[object, ...]]] = {
            "KV_PUT": lambda: (0, self._put()),
            "KV_GET": lambda: (self._key(), self._revision(0.3)),
            "KV_DELETE": lambda: (0, self._delete()),
            "KV_INCREMENT": lambda: (0, kv.kv_increment_op(self._key(), self.choice(_AMOUNTS))),
            "KV_RANGE": lambda: (self._range(in_txn=False),),
            "KV_TXN": lambda: (0, self._txn()),
            "KV_WATCH": self._watch,
            "KV_COMPACT": lambda: (self._revision(0.8),),
            "KV_LEASE_GRANT": lambda: (3_600_000, lease),
            "KV_LEASE_REVOKE": lambda: (lease,),
            "KV_LEASE_KEEPALIVE": lambda: (lease,),
            "KV_LEASE_TTL": lambda: (lease, self._chance(0.7), self.choice((b"", self._key()))),
        }
        return makers[name]()

    def _chance(self, probability: float) -> bool:
        return self.random() < probability

    def _key(self) -> bytes:
        return self.choice(_KEYS) if self._chance(0.99) else b""

    def _keys(self) -> kv.kv_key_range:
        kind = self.choice((kv.KV_SINGLE, kv.KV_SINGLE, kv.KV_PREFIX, kv.KV_INTERVAL))
        start = self._key() if kind == kv.KV_SINGLE or self._chance(0.8) else b""
        end = self._key() if kind == kv.KV_INTERVAL and self._chance(0.5) else b""
        return kv.kv_key_range(kind, start, end)

    def _revision(self, probability: float) -> int:
        """Return a recent revision or the next one with this probability, and otherwise 0."""
        return max(self.revision + self.randint(-12, 1), 1) if self._chance(probability) else 0

    def _put(self) -> kv.kv_put_op:
        flags = self.choice((0, kv.KV_PREVIOUS))
        flags |= sum(flag for flag in (kv.KV_KEEP_VALUE, kv.KV_KEEP_LEASE) if self._chance(0.15))
        value = b"" if flags & kv.KV_KEEP_VALUE else self.choice(_VALUES)
        lease = 0 if flags & kv.KV_KEEP_LEASE or self._chance(0.75) else self.choice(_LEASES)
        return kv.kv_put_op(self._key(), value, lease, flags)

    def _delete(self) -> kv.kv_delete_op:
        keys = self._keys() if self._chance(0.4) else single(self._key())
        return kv.kv_delete_op(keys, self.choice((0, kv.KV_PREVIOUS)))

    def _range(self, *, in_txn: bool = True) -> kv.kv_range_op:
        if self._chance(0.01 if in_txn else 0.05):  # all at once, because their order differs
            return range_op(want=kv.KV_WANT_NAMESPACES, revision=self._revision(0.15))
        is_continued = self._chance(0.03 if in_txn else 0.15)
        want = self.choice((kv.KV_WANT_ITEMS, kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT))
        return kv.kv_range_op(
            keys=self._keys(),
            revision=self._revision(0.15),
            limit=self.choice((0, 0, 1, 2, 5)),
            want=want,
            sort=kv.KV_SORT_KEY if is_continued or self._chance(0.3) else self.randrange(5),
            descending=self._chance(0.3),
            min_create_revision=self._revision(0.07),
            max_create_revision=self._revision(0.07),
            min_mod_revision=self._revision(0.07),
            max_mod_revision=self._revision(0.07),
            page=kv.kv_page(self._revision(1), self._key()) if is_continued else kv.kv_page(0, b""),
        )

    def _compare(self) -> kv.kv_compare:
        numbers = {
            kv.KV_TARGET_KEY_VERSION: self.randint(-1, 3),
            kv.KV_TARGET_CREATE_REVISION: self._revision(0.6),
            kv.KV_TARGET_MOD_REVISION: self._revision(0.6),
            kv.KV_TARGET_LEASE: self.randint(0, 3),
            kv.KV_TARGET_VALUE: 0,
        }
        target = self.choice([*numbers])
        value = self.choice(_VALUES) if target == kv.KV_TARGET_VALUE else b""
        return kv.kv_compare(self._keys(), target, self.randrange(4), numbers[target], value)

    def _branch(self) -> tuple[kv.kv_operation, ...]:
        makers = self.choices((self._put, self._delete, self._range), k=self.randrange(4))
        return tuple(operation(make()) for make in makers)

    def _txn(self) -> kv.kv_txn_op:
        compares = tuple(self._compare() for _ in range(self.randrange(3)))
        return kv.kv_txn_op(compares, self._branch(), self._branch())

    def _watch(self) -> tuple[object, ...]:
        ranges = tuple(self._keys() for _ in range(self.randrange(3)))
        position = kv.kv_watch_position(self._revision(1), offset=0)
        flags = self.choice((0, 0, kv.KV_PREVIOUS, kv.KV_WATCH_NO_PUTS, kv.KV_WATCH_NO_DELETES))
        return ranges, position, self.choice((0, 1, 3)), 0, flags | kv.KV_WATCH_NO_WAIT
