"""Hints for users who try names from redis-py, etcd3 or kazoo."""

from typing import TYPE_CHECKING, Final, NoReturn

from _sunrpc_stdlib.guards.unentered import Unentered

_ADVICE: Final = {
    "connect with kvstore.connect('HOST:PORT')": "Client Etcd3Client KazooClient Redis StrictRedis",
    "write put(key, value), with ttl= to let it expire, or if_revision=0 for nx=True": (
        "expire set setex"
    ),
    "write increment(key, by=1), where by may be negative": "Counter decr decrby incr incrby",
    "write put(key, value, if_revision=0), which raises ConflictError if the key exists": (
        "create put_if_not_exists setnx"
    ),
    "write put(key, value, if_revision=item.mod_revision)": "cas compare_and_swap replace",
    "write get_many(keys)": "get_multi mget",
    "write txn(), or update([key1, key2], function)": "mset pipeline transaction transactions",
    "write range(prefix=...)": "get_all get_children get_prefix keys scan scan_iter",
    "write get(key), which returns None if there is no such key": "exists",
    "write delete(prefix=...)": "delete_prefix",
    "write delete(all=True)": "flushall flushdb",
    "write follow(key) or follow(prefix=...)": (
        "ChildrenWatch DataWatch add_watch_callback add_watch_prefix_callback pubsub subscribe "
        "watch_prefix"
    ),
    "write 'with store.lock(name):'": "Lock",
    "to see who holds it, write store.election(name).leader()": "Lock.locked Lock.owned",
    "write 'with store.election(name).campaign(value):'": "Election campaign elect",
    "to lead, write 'with election.campaign(value) as held:', and check held.lost": (
        "Election.acquire Election.is_leader Election.run Lock.is_leader"
    ),
    "to stop leading, leave the 'with' block of campaign(value)": "Election.cancel Election.resign",
    "put a key for each job, and lock it": "LockingQueue Queue blpop lpop lpush rpush",
    "write put(key, json.dumps(...)), and get(key).json()": "hget hgetall hset",
    "keep the transaction in a variable, and write txn.commit()": "TxnBranch.commit",
    "connect with local_cache=True": "cache",
    "write status()": "info ping",
    "not needed, because the first call connects": "start",
    "write close()": "stop",
    "the client renews a lease while you are in its 'with' block": "Lease.refresh",
    "to end a lease, leave its 'with' block": "Lease.revoke",
}
"""Maps each hint to the names that trigger it. Some names are qualified with their class."""


def suggest_name(name: str) -> str:
    """Return a suggestion for `name` to append to an error message, or an empty string."""
    return next((f"; {text}" for text, names in _ADVICE.items() if name in names.split()), "")


class ClientObject:
    """Base class of the store and its objects, whose errors for unknown names have a hint."""

    def _hint(self, name: str) -> str:
        """Return the end of the error for an unknown attribute, or an empty string."""
        kind = type(self).__name__.removeprefix("Async")
        return suggest_name(name if kind.endswith("Store") else f"{kind}.{name}")

    if not TYPE_CHECKING:  # or type checkers would accept any attribute

        def __getattr__(self, name: str) -> NoReturn:
            if (hint := self._hint(name)) and isinstance(self, Unentered):
                self._mark_used()  # a warning would only repeat the hint
            message = f"{type(self).__name__!r} object has no attribute {name!r}{hint}"
            raise AttributeError(message, name=name, obj=self)
