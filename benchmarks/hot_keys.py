"""Hit ratios on Zipf-distributed gets (s = 0.99), with room for 1 % of the keys.

Hits are not counted. A cache's hit ratio is the total popularity of the keys in it, so it hardly
depends on chance. An ideal LFU cache holds the most popular keys from the start. The table shows
how many percentage points a cache is below that, on average over the last third of a warm-up of 300
gets per slot.

Each client has its own copies of hot keys, called a memo, and reports only one in 64 of the hits
there to the cache. In the table, "1 in 64" is the result if the memos hold the hottest keys, a
tenth as many as the cache has slots. "of all" is the result if they hold all cached keys.

A scan gets each of a million new keys once. A shift gives each key the popularity of another one.
"""

import itertools
import random
import statistics
from array import array
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable
from typing import Protocol

from benchmarks.report import Row, Section
from kvstore.kvd.cache_writer.admission import Admission

WARM_UP = 300
MEASURE_EVERY = 25
GETS_AFTER_SHIFT = (5, 10, 20, 40, 80)
"""These three settings are numbers of gets per slot."""


class Cache(Protocol):
    """A simulated cache. `fills` counts the keys that have entered it."""

    fills: int

    @property
    def keys(self) -> Collection[int]: ...

    def get(self, key: int) -> None: ...


class Workload:
    """The gets that each cache has to serve, and the resulting hit ratios."""

    def __init__(self, keys: int) -> None:
        self.slots = keys // 100
        self._zipf = Zipf(keys)
        self._gets = self._zipf.gets(self.slots * WARM_UP)
        self._new_keys = self._zipf.shift()
        self._old_keys = [0] * keys
        for old, new in enumerate(self._new_keys):
            self._old_keys[new] = old
        self.ideal = 100 * self._zipf.ratio(range(self.slots))

    def _ratio(self, cache: Cache) -> float:
        return 100 * self._zipf.ratio(cache.keys)

    def warm(self, cache: Cache) -> float:
        """Return the hit ratio in percent after the warm-up."""
        ratios = []
        for number, key in enumerate(self._gets, 1):
            cache.get(key)
            if number % (MEASURE_EVERY * self.slots) == 0 and number > len(self._gets) * 2 // 3:
                ratios.append(self._ratio(cache))
        return statistics.mean(ratios)

    def scan(self, cache: Cache) -> float:
        """Return by how many percentage points a scan lowers the hit ratio."""
        old_ratio = self._ratio(cache)
        for key in range(self._zipf.keys, 2 * self._zipf.keys):
            cache.get(key)
        return old_ratio - self._ratio(cache)

    def shift(self, cache: Cache) -> list[float]:
        """Return the hit ratios in percent after a shift, once for each of `GETS_AFTER_SHIFT`."""
        ratios = []
        for number, key in enumerate(self._gets[: GETS_AFTER_SHIFT[-1] * self.slots], 1):
            cache.get(self._new_keys[key])
            if number in [gets * self.slots for gets in GETS_AFTER_SHIFT]:
                ranks = (self._old_keys[key] for key in cache.keys if key < self._zipf.keys)
                ratios.append(100 * self._zipf.ratio(ranks))
        return ratios


def run(*, quick: bool) -> Section:
    """Run the workload once for each cache. Its results hardly depend on chance."""
    workload = Workload(100_000 if quick else 1_000_000)
    slots = workload.slots

    def create_bucketed(
        policy_class: type[Admission | CountingPolicy | PlainClock], ways: int, memo: int
    ) -> Bucketed:
        used_slots = slots - slots % ways
        # `200 * slots`: there are 100 keys for each slot, and a scan gets as many new ones.
        return Bucketed(policy_class(used_slots, ways), used_slots, ways, 200 * slots, memo)

    caches: dict[str, Callable[[int], Cache]] = {
        "ours, buckets of 16": lambda memo: create_bucketed(Admission, 16, memo),
        "ours, buckets of 8": lambda memo: create_bucketed(Admission, 8, memo),
        "counted, buckets of 16": lambda memo: create_bucketed(CountingPolicy, 16, memo),
        "counted, buckets of 8": lambda memo: create_bucketed(CountingPolicy, 8, memo),
        "ours without scores, buckets of 16": lambda memo: create_bucketed(
            SelectiveClock, 16, memo
        ),
        "ours without scores, buckets of 8": lambda memo: create_bucketed(SelectiveClock, 8, memo),
        "clock, buckets of 16": lambda memo: create_bucketed(PlainClock, 16, memo),
        "SIEVE, whole": lambda _memo: Sieve(slots),
        "LRU, whole": lambda _memo: Lru(slots),
    }
    rows = [Row("ideal LFU", {"hit ratio, %": f"{workload.ideal:.1f}"})]
    for name, create_cache in caches.items():
        cache = create_cache(0)
        ratio = workload.warm(cache)
        cells = {
            "hit ratio, %": f"{ratio:.1f}",
            "below ideal": f"{workload.ideal - ratio:.1f}",
            "fills per 1,000 gets": f"{1000 * cache.fills / (WARM_UP * slots):.0f}",
        }
        if "whole" not in name:
            below_ideal_with_memo = workload.ideal - workload.warm(create_cache(slots // 10))
            below_ideal_with_full_memo = workload.ideal - workload.warm(create_cache(200 * slots))
            cells["below ideal, 1 in 64"] = f"{below_ideal_with_memo:.1f}"
            cells["the same, of all"] = f"{below_ideal_with_full_memo:.1f}"
        lost_by_scan = workload.scan(cache)
        cells["lost by a scan"] = f"{lost_by_scan:.1f}"
        for gets, ratio_after_shift in zip(GETS_AFTER_SHIFT, workload.shift(cache), strict=True):
            cells[f"{gets} gets a slot after a shift, %"] = f"{ratio_after_shift:.1f}"
        rows.append(Row(name, cells))
    return Section("Which keys are hot: Zipf, s = 0.99, room for 1 %", rows)


class Zipf:
    """Keys 0 to `keys` - 1. The popularity of the key with rank r is proportional to r ** -`s`."""

    def __init__(self, keys: int, s: float = 0.99, seed: int = 1) -> None:
        self.keys = keys
        self._rng = random.Random(seed)
        self._sums = list(itertools.accumulate((rank + 1) ** -s for rank in range(keys)))
        self._share = [(rank + 1) ** -s / self._sums[-1] for rank in range(keys)]

    def gets(self, count: int) -> list[int]:
        """Return the next `count` keys to get. Each is its own rank, counted from 0."""
        return self._rng.choices(range(self.keys), cum_weights=self._sums, k=count)

    def shift(self) -> list[int]:
        """Return the key that has each rank after a shift, as a random permutation of all keys."""
        return self._rng.sample(range(self.keys), self.keys)

    def ratio(self, ranks: Iterable[int]) -> float:
        """Return the share of gets for keys of these ranks. Ranks beyond `keys` have none."""
        return sum(self._share[rank] for rank in ranks if rank < self.keys)


MEMO_HITS = 64
"""The cache sees one in this many hits of a key in a client's memo."""


class Policy(Protocol):
    """The admission policy: `Admission`, or another one to compare with it.

    `victim` returns the slot for the new key, as an index in the bucket, or None to reject the key.
    """

    def should_admit(self, fingerprint: int) -> bool: ...

    def victim(self, bucket: int, hits: bytearray) -> int | None: ...


class Bucketed:
    """A cache with its slots in buckets of `ways`.

    Keys below `memo` are in the clients' memos, so it sees only one in `MEMO_HITS` of their hits.
    """

    def __init__(self, policy: Policy, slots: int, ways: int, keys: int, memo: int = 0) -> None:
        rng = random.Random(2)
        self._fingerprints = array("Q", (rng.getrandbits(63) for _ in range(keys)))
        self._policy = policy
        self._ways = ways
        self._buckets = slots // ways
        self._memo = memo
        self._memo_hits = 0
        self._hits = bytearray(slots)
        self._slots: list[int | None] = [None] * slots
        self._slot_of_key: dict[int, int] = {}
        self.fills = 0

    @property
    def keys(self) -> Collection[int]:
        return self._slot_of_key.keys()

    def get(self, key: int) -> None:
        slot = self._slot_of_key.get(key)
        if slot is None:
            fingerprint = self._fingerprints[key]
            if self._policy.should_admit(fingerprint):
                self._insert(key, fingerprint % self._buckets)
            return
        if key < self._memo:
            self._memo_hits += 1
            if self._memo_hits % MEMO_HITS:
                return
        self._hits[slot] = 1

    def _insert(self, key: int, bucket: int) -> None:
        first = bucket * self._ways
        try:
            slot = self._slots.index(None, first, first + self._ways)
        except ValueError:
            way = self._policy.victim(bucket, self._hits)
            if way is None:
                return
            slot = first + way
            evicted_key = self._slots[slot]
            assert evicted_key is not None
            del self._slot_of_key[evicted_key]
        self.fills += 1
        self._hits[slot] = 0
        self._slots[slot] = key
        self._slot_of_key[key] = slot


class PlainClock:
    """The CLOCK algorithm, which admits all keys.

    The clock's hand resets the marks of hits, and evicts the first unmarked key.
    """

    def __init__(self, slots: int, ways: int) -> None:
        self._ways = ways
        self._hands = [0] * (slots // ways)

    def should_admit(self, _fingerprint: int) -> bool:
        return True

    def victim(self, bucket: int, hits: bytearray) -> int:
        way = self._hands[bucket]
        while hits[bucket * self._ways + way]:
            hits[bucket * self._ways + way] = 0
            way = (way + 1) % self._ways
        self._hands[bucket] = (way + 1) % self._ways
        return way


class SelectiveClock(PlainClock):
    """CLOCK, but only for the keys that `Admission` admits."""

    def __init__(self, slots: int, ways: int) -> None:
        super().__init__(slots, ways)
        self._admission = Admission(slots, ways)

    def should_admit(self, fingerprint: int) -> bool:
        return self._admission.should_admit(fingerprint)


class CountingPolicy:
    """A policy like TinyLFU (Einziger et al., 2017), which counts misses of new keys.

    Each cached key has a score. When a new key needs a slot in a full bucket, the keys that were
    hit since the last time get a point. Every `CHECKS` times, the scores are halved. The new key
    replaces the one with the lowest score if it has more misses than that.

    Misses are counted in a table. If two keys share an index, each restarts the other's count.
    """

    MAX_COUNT = 7
    CHECKS = 16

    def __init__(self, slots: int, ways: int) -> None:
        self._ways = ways
        self._ghosts = array("Q", bytes(8 * slots))
        self._misses = bytearray(slots)
        self._scores = bytearray(slots)
        self._checks = bytearray(slots // ways)
        self._candidate = 0

    def should_admit(self, fingerprint: int) -> bool:
        index = fingerprint % len(self._ghosts)
        if self._ghosts[index] != fingerprint:
            self._ghosts[index] = fingerprint
            self._misses[index] = 1
            return False
        self._candidate = self._misses[index] = min(self._misses[index] + 1, self.MAX_COUNT)
        return True

    def victim(self, bucket: int, hits: bytearray) -> int | None:
        first = bucket * self._ways
        scores = self._scores
        self._checks[bucket] = (self._checks[bucket] + 1) % self.CHECKS
        for slot in range(first, first + self._ways):
            if hits[slot]:
                hits[slot] = 0
                scores[slot] = min(scores[slot] + 1, self.MAX_COUNT)
            if not self._checks[bucket]:
                scores[slot] >>= 1
        least = min(range(first, first + self._ways), key=scores.__getitem__)
        if self._candidate <= scores[least]:
            return None
        scores[least] = self._candidate
        return least - first


class Lru:
    """A cache that evicts the least recently used key."""

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._keys: OrderedDict[int, None] = OrderedDict()
        self.fills = 0

    @property
    def keys(self) -> Collection[int]:
        return self._keys.keys()

    def get(self, key: int) -> None:
        if key in self._keys:
            self._keys.move_to_end(key)
            return
        self.fills += 1
        self._keys[key] = None
        if len(self._keys) > self._slots:
            self._keys.popitem(last=False)


class Sieve:
    """SIEVE (Zhang et al., NSDI 2024).

    A hand moves through the keys, from the oldest to the newest. It resets the marks of keys that
    were hit, and evicts the first unmarked key.
    """

    def __init__(self, slots: int) -> None:
        self._slots = slots
        self._hit: dict[int, bool] = {}
        # neighbours in the order of arrival; None stands for both ends
        self._older: dict[int | None, int | None] = {None: None}
        self._newer: dict[int | None, int | None] = {None: None}
        self._hand: int | None = None
        self.fills = 0

    @property
    def keys(self) -> Collection[int]:
        return self._hit.keys()

    def get(self, key: int) -> None:
        if key in self._hit:
            self._hit[key] = True
            return
        self.fills += 1
        if len(self._hit) == self._slots:
            self._evict()
        newest = self._older[None]
        self._older[key], self._newer[key] = newest, None
        self._newer[newest] = self._older[None] = key
        self._hit[key] = False

    def _evict(self) -> None:
        key = self._hand
        while key is None or self._hit[key]:
            if key is not None:
                self._hit[key] = False
            key = self._newer[key]
        older, newer = self._older.pop(key), self._newer.pop(key)
        self._newer[older], self._older[newer] = newer, older
        self._hand = newer
        del self._hit[key]
