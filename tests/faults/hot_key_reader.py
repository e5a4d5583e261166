"""A program that reads the shared memory of a node on this host until stdin is closed.

Run it as `python -m tests.faults.hot_key_reader SERVERS FILE SEED KEY...`. It reads in short
bursts, in every read mode. Some gets fall back to the node for keys that are not in shared memory.
Others read only the memory, so they return at once even if the node is paused. Both kinds run with
and without the memo, a reader's cache of the slots it has copied.

The program itself compares revisions to check that a node's shared memory never reverts to an older
value. For all other checks, it records the gets that `GetSampler` selects.
"""

from __future__ import annotations

import logging
import os
import random
import sys
import threading
import time
from typing import TYPE_CHECKING, Final, NamedTuple

import kvstore
from kvstore.client.base import members
from kvstore.client.base.validation import Consistency
from kvstore.errors import KvError
from tests.faults.sampled_gets import NEWEST, UNBOUNDED, GetSampler, to_line

if TYPE_CHECKING:
    from kvstore.client._generated.store import CachedStore
    from kvstore.hotcache.reader import SegmentReader

AGES: Final = (NEWEST, NEWEST, NEWEST, 0.15, 0.5, UNBOUNDED)
BURST: Final = 0.0004
"""The duration of a burst, in seconds."""
BURST_INTERVAL: Final = 0.002
"""Seconds between two bursts. The nodes need CPU time too."""
NODE_TIMEOUT: Final = 0.15
"""Seconds to wait for a node's reply. While a node is paused, its memory can still be read."""
FLUSH_INTERVAL: Final = 0.02
"""Seconds after which the last of a run of identical gets is recorded, even if more may follow."""


class GetResult(NamedTuple):
    """The result of a get. `epoch` is that of the shared memory, or 0 if the node replied."""

    item: kvstore.Item | None
    epoch: int


class StaleValueError(Exception):
    """A node's shared memory has reverted to an older value."""


class LocalReader:
    """A reader of one store that checks that its reads are monotonic."""

    def __init__(self, store: CachedStore, sampler: GetSampler, seed: str, keys: list[str]) -> None:
        self._store = store
        self._sampler = sampler
        self._random = random.Random(seed)  # noqa: S311 (must be repeatable)
        self._keys = keys
        # Maps (epoch, key) to the newest revision seen, and whether the key was deleted since.
        self._newest: dict[tuple[int, str], tuple[int, bool]] = {}
        self._next_flush = 0.0

    def read_burst(self) -> None:
        """Read one key repeatedly, with the same options."""
        key = self._random.choice(self._keys)
        age = self._random.choice(AGES)
        only_memory = self._random.random() < 0.7
        use_memo = self._random.random() < 0.5
        clock = time.monotonic
        now = clock()
        end = now + BURST
        while now < end:
            cache = self._store.cache
            if not use_memo and cache.reader is not None:
                cache.reader.memo.clear()
            start = clock()
            result = (
                self._read_memory(cache.reader, key, age) if only_memory else self._get(key, age)
            )
            now = clock()
            if result is None:
                break
            item, epoch = result
            if epoch:
                self._check_order(key, epoch, item)
            self._sampler.record(
                key,
                None if item is None else item.value,
                age,
                start,
                now,
                cache.node,
                is_hit=epoch != 0,
                is_copied=epoch != 0 and not use_memo,
            )
            if item is None or not epoch:
                break
        if now > self._next_flush:
            self._sampler.flush()
            self._next_flush = now + FLUSH_INTERVAL

    def _read_memory(self, reader: SegmentReader | None, key: str, age: float) -> GetResult | None:
        if reader is None:
            return None
        if age == NEWEST:
            hit = reader.read_under_lease(key.encode())
        else:
            hit = reader.read_serializable(
                key.encode(), None if age == UNBOUNDED else int(age * 1e9)
            )
        return None if hit is None else GetResult(hit.item, reader.header.epoch)

    def _get(self, key: str, age: float) -> GetResult | None:
        cache = self._store.cache
        reader, fallbacks = cache.reader, cache.fallbacks
        try:
            if age == NEWEST:
                consistency: Consistency | None = self._random.choice(("lease", None))
                item = self._store.get(key, consistency=consistency)
            else:  # for `get`, a maximum age of 0 means no limit
                item = self._store.get(
                    key, consistency="serializable", max_age=0.0 if age == UNBOUNDED else age
                )
        except KvError:  # a failed get says nothing about the key
            return None
        # `fallbacks` counts the gets that shared memory could not serve.
        if reader is None or cache.reader is not reader or cache.fallbacks != fallbacks:
            return GetResult(item, 0)
        return GetResult(item, reader.header.epoch)

    def _check_order(self, key: str, epoch: int, item: kvstore.Item | None) -> None:
        newest, was_deleted = self._newest.get((epoch, key), (0, False))
        if item is None:
            if not was_deleted:
                self._newest[epoch, key] = newest, True
            return
        revision = item.mod_revision
        if revision < newest or (was_deleted and revision == newest):
            raise StaleValueError(
                f"{key} had revision {newest}, deleted: {was_deleted}; now {item}"
            )
        if revision > newest:
            self._newest[epoch, key] = revision, False


def main(servers: str, path: str, seed: str, *keys: str) -> None:
    # Faults make gets miss for long, but any other warning fails the test.
    logging.getLogger("kvstore.client").addFilter(lambda record: "gets miss" not in record.msg)
    stopped = threading.Event()

    def wait() -> None:
        sys.stdin.read()
        stopped.set()

    threading.Thread(target=wait, daemon=True).start()
    # In seconds, so that this reader sticks to the given node.
    members.FIRST_PAUSE = 1e6
    out = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    with kvstore.connect(servers, timeout=NODE_TIMEOUT, local_cache=True) as store:
        sampler = GetSampler(lambda sample: os.write(out, to_line(sample)))
        reader = LocalReader(store, sampler, seed, list(keys))
        while not stopped.wait(BURST_INTERVAL):
            reader.read_burst()
        sampler.flush()
    os.close(out)


if __name__ == "__main__":
    main(*sys.argv[1:])
