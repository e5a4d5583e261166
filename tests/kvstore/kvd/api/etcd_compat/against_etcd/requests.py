"""Random requests for etcd's API. The same seed gives the same ones.

Most requests use a dozen keys, so that they meet each other. In some episodes, the store also has
thousands of keys, or values of the largest size.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Any, NamedTuple

from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb

_MAX, _MIN = (1 << 63) - 1, -(1 << 63)
_EXTREMES = (-1, -2, _MIN, _MAX, _MAX - 1, 1 << 31, 1 << 32, (1 << 32) + 1)
_UNKNOWN_ENUMS = (-1, 5, 99)

_KEYS = (b"\0", b"a", b"a\0", b"a/1", b"a/2", b"a/3", b"a0", b"b", b"b/1", b"c", b"z", b"\xff\xff")
_LONGEST_KEY = b"b" * kv.KV_KEY_MAX
_ODD_KEYS = (b"", b"", b"\0\0", b"__lock/a", _LONGEST_KEY, _LONGEST_KEY[1:], _LONGEST_KEY + b"b")
_VALUES = (b"", b"\0", b"1", b"10", b"2", b"x", b"\xff")
_LEASES = (1, 2, -1, -5, _MIN, LEASE_OF_KEYS - 1)
_TTLS = (3600, 3601, 86_400, 1 << 32, 9_000_000_000, 9_000_000_001, _MAX)
"""Seconds. No lease may expire, because the stores would not notice it at the same time."""

_MAX_WATCHES = 6
_STREAMS = ("Watch/Watch", "Lease/LeaseKeepAlive")


class Request(NamedTuple):
    """A message for a gRPC method, such as "KV/Put"."""

    method: str
    message: Any
    is_json: bool = False


@dataclass
class StoreState:
    """The facts from earlier answers on which the next request depends."""

    revision: int = 1
    compacted_revision: int = 0
    watches: dict[int, pb.WatchCreateRequest] = field(default_factory=dict)


class RandomRequests:
    """An endless sequence of requests. The caller keeps `state` up to date."""

    def __init__(self, seed: int, state: StoreState) -> None:
        self._random = Random(seed)  # noqa: S311
        self._state = state
        self._episode_keys: Sequence[bytes] = ()

    def __iter__(self) -> Iterator[Request]:
        while True:
            yield from self._mixed(600)
            if self._chance(0.5):
                yield from self._episode(4, self._large_value)
            else:
                count = kv.KV_CHANGE_KEYS_MAX + 50 if self._chance(0.15) else 1100
                yield from self._episode(count, lambda: b"%d" % self._random.randrange(5000))

    def _episode(self, count: int, make_value: Callable[[], bytes]) -> Iterator[Request]:
        """Put `count` keys, send requests that meet them, and remove them again."""
        keys = [b"m/%05d" % i for i in range(count)]
        batch_size = kv.KV_TXN_MAX if count > kv.KV_TXN_MAX else 1
        lease = self._pick(0, 77)
        yield Request("Lease/LeaseGrant", pb.LeaseGrantRequest(ID=77, TTL=3600))
        for i in range(0, count, batch_size):
            puts = [
                pb.RequestOp(request_put=pb.PutRequest(key=key, value=make_value(), lease=lease))
                for key in keys[i : i + batch_size]
            ]
            yield Request("KV/Txn", pb.TxnRequest(success=puts))
        yield Request("Lease/LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=77, keys=True))
        self._episode_keys = (b"m/", b"m0", keys[0], keys[1], keys[count // 2], keys[-1])
        yield from self._mixed(40)
        self._episode_keys = ()
        yield Request("Lease/LeaseRevoke", pb.LeaseRevokeRequest(ID=77))
        for end in (keys[count // 2], b"m0"):
            delete = pb.DeleteRangeRequest(key=b"m/", range_end=end, prev_kv=self._chance(0.5))
            yield Request("KV/DeleteRange", delete)
        yield Request("KV/Put", pb.PutRequest(key=b"a"))
        yield Request("KV/Compact", pb.CompactionRequest(revision=self._state.revision))

    def _mixed(self, count: int) -> Iterator[Request]:
        kinds: dict[tuple[str, Callable[[], Any]], float] = {
            ("KV/Range", self._range): 25,
            ("KV/Put", self._put): 22,
            ("KV/DeleteRange", self._delete): 4,
            ("KV/Txn", self._txn): 30,
            ("KV/Compact", lambda: pb.CompactionRequest(revision=self._revision())): 0.7,
            ("Lease/LeaseGrant", self._grant): 4,
            ("Lease/LeaseRevoke", lambda: pb.LeaseRevokeRequest(ID=self._lease())): 1,
            ("Lease/LeaseKeepAlive", lambda: pb.LeaseKeepAliveRequest(ID=self._lease())): 1,
            ("Lease/LeaseTimeToLive", self._time_to_live): 2,
            ("Lease/LeaseLeases", pb.LeaseLeasesRequest): 1,
            ("Watch/Watch", self._watch): 4,
        }
        for method, make in self._random.choices(list(kinds), list(kinds.values()), k=count):
            # Python needs too long to parse the large responses of an episode from JSON.
            allows_json = not self._episode_keys and method not in _STREAMS
            yield Request(method, make(), is_json=allows_json and self._chance(0.1))

    # ------------------------------------------------------------------ fields

    def _chance(self, probability: float) -> bool:
        return self._random.random() < probability

    def _pick[T](self, *choices: T) -> T:
        return self._random.choice(choices)

    def _enum(self, count: int) -> Any:
        return self._pick(*_UNKNOWN_ENUMS) if self._chance(0.01) else self._random.randrange(count)

    def _key(self) -> bytes:
        if self._episode_keys and self._chance(0.5):
            return self._pick(*self._episode_keys)
        keys: Sequence[bytes] = _ODD_KEYS if self._chance(0.01) else _KEYS
        return self._pick(*keys)

    def _key_range(self, single_share: float) -> dict[str, Any]:
        """Return `key` and `range_end`. The range may be empty, reversed or unbounded."""
        key = self._key()
        if self._chance(single_share):
            return {"key": key}
        if self._chance(0.3):
            return {"key": self._pick(key, b"\0"), "range_end": b"\0"}
        key, end = sorted((key, self._key()), reverse=self._chance(0.1))
        return {"key": key, "range_end": end}

    def _value(self) -> bytes:
        if self._episode_keys and self._chance(0.02):
            return self._large_value() + self._pick(b"", b"+")
        return self._pick(*_VALUES)

    def _large_value(self) -> bytes:
        return self._random.randbytes(1) * (kv.KV_VALUE_MAX - self._pick(0, 0, 1, 1000))

    def _revision(self) -> int:
        """Return a revision near the newest or the compacted one, or an extreme number."""
        if self._chance(0.1):
            return self._pick(0, 1, *_EXTREMES)
        if self._chance(0.25):
            return self._state.compacted_revision + self._pick(-3, -1, 0, 0, 1)
        return self._state.revision + self._pick(-30, -10, -5, -3, -2, -1, 0, 0, 1, 2)

    def _lease(self) -> int:
        return self._pick(0, 404, _MAX) if self._chance(0.05) else self._pick(*_LEASES)

    # ------------------------------------------------------------------ keys

    def _range(self) -> pb.RangeRequest:
        request = pb.RangeRequest(
            **self._key_range(single_share=0.2),
            serializable=self._chance(0.2),
            keys_only=self._chance(0.2),
            count_only=self._chance(0.1),
        )
        if self._chance(0.5):
            limits = (999, 1000, 1001, 10_000, 10_001, *_EXTREMES)
            request.limit = self._pick(*limits) if self._chance(0.25) else self._pick(1, 2, 3, 5)
        if self._chance(0.5):
            request.sort_order, request.sort_target = self._enum(3), self._enum(5)
        if self._chance(0.2):
            request.revision = self._revision()
        for name in ("min_mod", "max_mod", "min_create", "max_create"):
            if self._chance(0.08):
                setattr(request, f"{name}_revision", self._revision())
        return request

    def _put(self) -> pb.PutRequest:
        ignore_value, ignore_lease = self._chance(0.06), self._chance(0.06)
        return pb.PutRequest(
            key=self._key(),
            value=b"" if ignore_value and self._chance(0.9) else self._value(),
            lease=self._lease() if self._chance(0.05 if ignore_lease else 0.35) else 0,
            prev_kv=self._chance(0.4),
            ignore_value=ignore_value,
            ignore_lease=ignore_lease,
        )

    def _delete(self) -> pb.DeleteRangeRequest:
        return pb.DeleteRangeRequest(**self._key_range(single_share=0.8), prev_kv=self._chance(0.5))

    def _compare(self, single_share: float) -> pb.Compare:
        compare = pb.Compare(
            **self._key_range(single_share), target=self._enum(5), result=self._enum(4)
        )
        operands: list[tuple[str, Any]] = [
            ("version", self._pick(*_EXTREMES) if self._chance(0.2) else self._pick(0, 0, 1, 2, 3)),
            ("create_revision", self._pick(0, self._revision())),
            ("mod_revision", self._pick(0, self._revision(), self._revision())),
            ("value", self._value()),
            ("lease", self._pick(0, self._lease())),
        ]
        if self._chance(0.95):  # otherwise there is no operand
            is_for_target = self._chance(0.95)
            setattr(compare, *operands[compare.target % 5 if is_for_target else self._enum(5) % 5])
        return compare

    def _txn(self) -> pb.TxnRequest:
        if self._chance(0.01):
            return self._long_txn()
        if self._chance(0.25):  # no error of an operation can hide the result of this comparison
            return pb.TxnRequest(compare=[self._compare(single_share=0.5)])
        if self._episode_keys and self._chance(0.03):  # near or above the limit of a request
            keys = _KEYS[: self._pick(2, 3, 5)]
            puts = (pb.PutRequest(key=key, value=self._large_value()) for key in keys)
            return pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts])
        return self._nested_txn(depth=self._pick(0, 0, 0, 1, 2))

    def _nested_txn(self, depth: int, single_share: float = 0.6) -> pb.TxnRequest:
        if depth:  # such a transaction is refused if it compares a range
            single_share = 0.97

        def make_operation() -> pb.RequestOp:
            if self._chance(0.005):
                return pb.RequestOp()
            if depth and self._chance(0.4):
                return pb.RequestOp(request_txn=self._nested_txn(depth - 1, single_share))
            if self._chance(0.4):
                return pb.RequestOp(request_range=self._range())
            if self._chance(0.7):
                return pb.RequestOp(request_put=self._put())
            return pb.RequestOp(request_delete_range=self._delete())

        return pb.TxnRequest(
            compare=[self._compare(single_share) for _ in range(self._pick(0, 1, 1, 1, 2))],
            success=[make_operation() for _ in range(self._pick(0, 1, 2, 3, 4))],
            failure=[make_operation() for _ in range(self._pick(0, 1, 1, 2, 3))],
        )

    def _long_txn(self) -> pb.TxnRequest:
        """Return a transaction with about as many operations or comparisons as are allowed."""
        count = kv.KV_TXN_MAX + self._pick(-2, -1, 0, 1)
        gets = [pb.RequestOp(request_range=pb.RangeRequest(key=b"a"))] * count
        request = self._pick(
            pb.TxnRequest(success=gets),
            pb.TxnRequest(failure=gets),
            pb.TxnRequest(compare=[pb.Compare(key=b"%d" % i) for i in range(count)]),
        )
        nested = [pb.RequestOp(request_txn=request)] * self._pick(0, 0, 1, 2)
        return pb.TxnRequest(success=nested) if nested else request

    # ------------------------------------------------------------------ leases and watches

    def _grant(self) -> pb.LeaseGrantRequest:
        return pb.LeaseGrantRequest(ID=self._lease(), TTL=self._pick(*_TTLS))

    def _time_to_live(self) -> pb.LeaseTimeToLiveRequest:
        return pb.LeaseTimeToLiveRequest(ID=self._lease(), keys=self._chance(0.7))

    def _watch(self) -> pb.WatchRequest:
        watch_ids = list(self._state.watches)
        if self._chance(0.2):
            return pb.WatchRequest(progress_request=pb.WatchProgressRequest())
        if len(watch_ids) >= _MAX_WATCHES or self._chance(0.05):
            cancel = pb.WatchCancelRequest(watch_id=self._pick(404, *watch_ids))
            return pb.WatchRequest(cancel_request=cancel)
        chosen_id = self._pick(1, 2, 7, -5, _MAX, _MIN, *watch_ids)
        create = pb.WatchCreateRequest(
            **self._key_range(single_share=0.3),
            start_revision=self._revision() if self._chance(0.6) else 0,
            filters=[self._enum(2) for _ in range(self._pick(0, 0, 0, 1, 1, 2))],
            prev_kv=self._chance(0.5),
            watch_id=chosen_id if self._chance(0.3) else 0,
            fragment=self._chance(0.3),
            progress_notify=self._chance(0.2),
        )
        return pb.WatchRequest(create_request=create)
