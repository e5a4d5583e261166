"""The comparisons of a transaction, as in etcd."""

import operator
from collections.abc import Callable
from typing import Final

from kvstore._generated import kv
from kvstore.item import to_int64
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.mvcc.keyspace import Bounds, bounds

_RELATIONS: Final[dict[int, Callable[[int | bytes, int | bytes], bool]]] = {
    kv.KV_EQUAL: operator.eq,
    kv.KV_NOT_EQUAL: operator.ne,
    kv.KV_LESS: operator.lt,
    kv.KV_GREATER: operator.gt,
}

_NUMBER_FIELDS: Final = {
    kv.KV_TARGET_KEY_VERSION: "key_version",
    kv.KV_TARGET_CREATE_REVISION: "create_revision",
    kv.KV_TARGET_MOD_REVISION: "mod_revision",
    kv.KV_TARGET_LEASE: "lease",
}


def check_compare(compare: kv.kv_compare) -> Bounds:
    """Return the keys to which a comparison applies. Raises `RequestError` (KV_INVALID)."""
    if compare.relation not in _RELATIONS:
        raise RequestError(kv.KV_INVALID, f"unknown relation {compare.relation}; see KV_EQUAL")
    if compare.target != kv.KV_TARGET_VALUE and compare.target not in _NUMBER_FIELDS:
        raise RequestError(kv.KV_INVALID, f"unknown target {compare.target}; see kv_compare")
    return bounds(compare.keys)


def holds_for(compare: kv.kv_compare, item: kv.kv_item | None) -> bool:
    """Return True if a valid comparison holds for an item, or for a missing key (None)."""
    relation = _RELATIONS[compare.relation]
    if compare.target == kv.KV_TARGET_VALUE:
        return item is not None and relation(item.value, compare.value)
    number = 0 if item is None else getattr(item, _NUMBER_FIELDS[compare.target])
    return relation(to_int64(number), compare.number)
