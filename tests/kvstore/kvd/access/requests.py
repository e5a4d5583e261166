"""Random requests near the edges of a policy, and the rights that they need.

Requests are written in the terms of kv.x. For etcd's API, a transaction may also contain others.
"""

from collections.abc import Callable, Iterator
from random import Random
from typing import Any, NamedTuple

from kvstore._generated import kv
from tests.kvstore.changes import compare, delete_op, interval, prefix, put_op, range_op, single
from tests.kvstore.kvd.access.model import (
    LOCKS,
    Caller,
    ModelPolicy,
    Span,
    key_span,
    prefix_span,
    random_word,
    span_of,
)

LEASES = (11, 12, 13, 14)

WEIGHTS = {
    "KV_GET": 12,
    "KV_RANGE": 10,
    "KV_PUT": 15,
    "KV_DELETE": 7,
    "KV_INCREMENT": 4,
    "KV_TXN": 25,
    "KV_WATCH": 6,
    "KV_LEASE_GRANT": 4,
    "KV_LEASE_REVOKE": 3,
    "KV_LEASE_KEEPALIVE": 3,
    "KV_LEASE_TTL": 4,
    "KV_LEASE_LIST": 3,
    "KV_COMPACT": 1,
    "KV_STATUS": 1,
    "KV_SESSION_OPEN": 0,  # everyone may call it
}
"""How often each procedure of kv.x is called. A weight of 0 needs a reason."""

_MAX_DEPTH = 2


class Txn(NamedTuple):
    """A transaction. Its operations are puts, deletes, ranges and other transactions."""

    compares: list[kv.kv_compare]
    success: list[Any]
    failure: list[Any]


class Request(NamedTuple):
    """A procedure of kv.x, and the fields of its arguments."""

    procedure: str
    fields: dict[str, Any]


class RandomRequests:
    """The requests of one caller, in a store whose newest revision is `revision`."""

    def __init__(
        self, random: Random, policy: ModelPolicy, caller: Caller, namespace: bytes, revision: int
    ) -> None:
        self._random = random
        self._is_rpc = caller.protocol == "rpc"
        self._revision = revision
        self._own_prefixes = [
            start
            for operation in ("read", "write")
            for start, _ in policy.spans(caller, operation, namespace)
            if start
        ]
        self._edges = [
            edge
            for rule in policy.rules
            for name in (*rule.get("prefixes", ()), *rule.get("keys", ()))
            for edge in (*prefix_span(name), *key_span(name), name + random_word(random))
            if edge
        ]

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def request(self) -> Request:
        random = self._random
        (procedure,) = random.choices(list(WEIGHTS), list(WEIGHTS.values()))
        lease = random.choice(LEASES)
        fields: dict[str, dict[str, Any]] = {
            "KV_GET": {"key": self.key()},
            "KV_RANGE": {"range": self._range()},
            "KV_PUT": {"put": self._put()},
            "KV_DELETE": {"deletion": self._delete()},
            "KV_INCREMENT": {"increment": kv.kv_increment_op(self.key(), 1)},
            "KV_TXN": {"txn": self._txn(depth=0)},
            "KV_WATCH": {
                "ranges": tuple(self._keys() for _ in range(random.randint(1, 1 + self._is_rpc))),
                "position": kv.kv_watch_position(max(self._revision - 30, 1), offset=0),
                "flags": kv.KV_WATCH_NO_WAIT | random.choice((0, kv.KV_PREVIOUS)),
            },
            "KV_LEASE_GRANT": {"lease": lease, "ttl_ms": 3_600_000},
            "KV_LEASE_REVOKE": {"lease": lease},
            "KV_LEASE_KEEPALIVE": {"lease": lease},
            "KV_LEASE_TTL": {"lease": lease, "keys": self._chance(0.7)},
            "KV_COMPACT": {"revision": max(self._revision - 60, 1)},
        }
        return Request(procedure, fields.get(procedure, {}))

    def key(self) -> bytes:
        random = self._random
        if self._own_prefixes and self._chance(0.75):
            return random.choice(self._own_prefixes) + random_word(random)[: random.randint(0, 2)]
        if self._edges and self._chance(0.6):
            return random.choice(self._edges)
        return random_word(random)

    def _keys(self) -> kv.kv_key_range:
        key = self.key()
        lock = LOCKS + key
        if self._chance(0.12):
            ends = (LOCKS + self.key(), b"__lock0", lock + b"\x7f", lock + b"\x80")
            choices = [prefix(lock), *(interval(lock + b"~", end) for end in ends)]
        else:
            choices = [single(key), prefix(key)] * 4
            choices += prefix(b""), *(interval(key, end) for end in (self.key(), key, b""))
        keys = self._random.choice(choices)
        # In etcd's API, a NUL has a special meaning at both ends of a range.
        start, stop = span_of(keys)
        return single(key) if stop == b"\0" or (start, stop) == (b"\0", None) else keys

    def _put(self) -> kv.kv_put_op:
        key, random = self.key(), self._random
        lease = random.choice(LEASES) if self._chance(0.3) else 0
        if lease and b"~" not in key and self._chance(0.5):
            key = b"%b%b~%016x" % (LOCKS, key, lease)
        flags = kv.KV_PREVIOUS * self._chance(0.3)
        if not lease and self._chance(0.1):
            flags |= kv.KV_KEEP_LEASE
        if self._chance(0.1):
            return put_op(key, b"", lease, flags | kv.KV_KEEP_VALUE)
        return put_op(key, random.randbytes(4), lease, flags)

    def _delete(self) -> kv.kv_delete_op:
        return delete_op(self._keys(), kv.KV_PREVIOUS * self._chance(0.4))

    def _range(self) -> kv.kv_range_op:
        random = self._random
        sort = random.choice((kv.KV_SORT_KEY,) * 3 + (kv.KV_SORT_MOD_REVISION, kv.KV_SORT_VALUE))
        has_page = self._is_rpc and sort == kv.KV_SORT_KEY and self._chance(0.2)
        return range_op(
            self._keys(),
            revision=max(self._revision - 3, 1) * self._chance(0.15),
            want=random.choice((kv.KV_WANT_ITEMS,) * 3 + (kv.KV_WANT_KEYS, kv.KV_WANT_COUNT)),
            sort=sort,
            descending=self._chance(0.3),
            page=kv.kv_page(revision=0, after=self.key() if has_page else b""),
        )

    def _txn(self, depth: int) -> Txn:
        random = self._random
        makers: list[Callable[[], object]] = [self._range, self._put, self._put, self._delete]
        if depth < _MAX_DEPTH and not self._is_rpc:
            makers += [lambda: self._txn(depth + 1)] * 2
        compares = [
            compare(
                self._keys() if self._chance(0.2) else single(self.key()),
                kv.KV_TARGET_KEY_VERSION,
                relation=random.choice((kv.KV_EQUAL, kv.KV_GREATER)),
            )
            for _ in range(random.choice((0, 0, 1, 2)))
        ]
        success = [random.choice(makers)() for _ in range(random.randint(0, 2))]
        failure = [random.choice(makers)() for _ in range(random.randint(0, 1))]
        return Txn(compares, success, failure)


# ---------------------------------------------------------------------- rights


class Need(NamedTuple):
    """An operation that must be allowed: on `span`, on the keys of `lease`, or else at all."""

    operation: str
    span: Span | None = None
    lease: int = 0


def needs_of(request: Request) -> Iterator[Need]:
    """Yield all that the policy must allow for a request."""
    procedure, fields = request
    if procedure.startswith("KV_LEASE"):
        yield Need("lease")
    match procedure:
        case "KV_GET":
            yield Need("read", key_span(fields["key"]))
        case "KV_RANGE" | "KV_PUT" | "KV_DELETE" | "KV_TXN":
            (operation,) = fields.values()
            yield from _needs_of_operation(operation)
            if isinstance(operation, Txn) and _is_empty(operation):
                yield Need("read")
        case "KV_INCREMENT":
            yield from (Need(name, key_span(fields["increment"].key)) for name in ("read", "write"))
        case "KV_WATCH":
            yield from (Need("read", span_of(keys)) for keys in fields["ranges"])
        case "KV_LEASE_REVOKE" | "KV_LEASE_KEEPALIVE":
            yield Need("write", lease=fields["lease"])
        case "KV_LEASE_TTL" if fields["keys"]:
            yield Need("read", lease=fields["lease"])
        case "KV_COMPACT" | "KV_STATUS":
            yield Need(procedure.removeprefix("KV_").lower())
        case _:
            assert procedure.startswith("KV_LEASE"), f"add the rights of {procedure} to needs_of"


def _needs_of_operation(operation: Any) -> Iterator[Need]:
    if isinstance(operation, Txn):
        yield from (Need("read", span_of(part.keys)) for part in operation.compares)
        for inner in (*operation.success, *operation.failure):
            yield from _needs_of_operation(inner)
    elif isinstance(operation, kv.kv_range_op):
        yield Need("read", span_of(operation.keys))
    else:
        is_put = isinstance(operation, kv.kv_put_op)
        span = key_span(operation.key) if is_put else span_of(operation.keys)
        yield Need("write", span)
        if operation.flags & kv.KV_PREVIOUS:
            yield Need("read", span)
        if is_put and operation.lease:
            yield from (Need("lease"), Need("write", lease=operation.lease))


def _is_empty(txn: Txn) -> bool:
    """Return whether the store gets no part of a transaction.

    Of a nested one, it gets only the comparisons and the operations that run.
    """
    if not any(isinstance(part, Txn) for part in (*txn.success, *txn.failure)):
        return not any(txn)
    return not (_has_compares(txn) or _runs_operations(txn))


def _has_compares(txn: Txn) -> bool:
    inner_txns = (part for part in (*txn.success, *txn.failure) if isinstance(part, Txn))
    return bool(txn.compares) or any(map(_has_compares, inner_txns))


def _runs_operations(txn: Txn) -> bool:
    return any(not isinstance(part, Txn) or _runs_operations(part) for part in txn.success)
