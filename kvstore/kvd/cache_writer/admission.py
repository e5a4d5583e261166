"""The cache policy: which keys to admit, and which to evict to make room.

It has two parts of fixed size:

- *Ghosts* are fingerprints of missed keys. A key is admitted if its fingerprint is still there,
  which means that the key also missed recently. A scan of many keys only replaces ghosts and
  admits nothing. Each fingerprint has two possible places, and a new ghost takes a random one. With
  any fixed rule, some keys requested alternately would replace each other's ghosts forever.
- Each bucket has a *clock*, as in the CLOCK algorithm for page replacement, and each slot has a
  score from 0 to 3. The clock's hand moves over the slots and clears their hit bytes. The score
  rises if the slot was hit since the last visit, and falls if not. The first slot that has score 0
  and no hit is evicted. For a hit, a reader only sets one byte. Each reader keeps its own copies of
  the hottest keys (its *memo*), and sets their hit bytes only once in 64 hits. The score carries
  these keys through a round or two in which they look cold.

`python -m benchmarks zipf` compares policies (s = 0.99, 10**6 keys, room for 10**4 of them). The
numbers are percentage points of hit ratio below an ideal LFU, with every hit visible / with one in
64 hits of the hottest 1,000 keys visible:

                                            buckets of 16    of 8
    these two parts                         1.5 / 2.4        1.9 / 2.7
    without scores                          2.2 / 2.9        2.7 / 3.4
    without scores and ghosts: a clock      9.2 / 11.8
    admission by counts, as in TinyLFU      1.0 / 1.6        1.4 / 1.7
    over the whole cache, every hit visible SIEVE 2.2, LRU 9.8

A scan of 10**6 keys does not lower the hit ratio, and only 2 % of its gets fill a slot (SIEVE and
LRU: 36 and 43 %). Counts are better while the access pattern is constant. But they need more memory
and code, and take up to twice as long to adapt when key popularity is reshuffled. After such a
change, this policy is 3 points below the ratio of an LRU after 5 gets per slot, and equal to
it after 10. It is 2 points below its own final ratio after 40 gets, and half a point after 80.

If memos serve all cached keys, so that only one in 64 hits of any key is visible, the ratio is 4
points lower. Counts are no better then, since the hit bytes do not show which keys are borderline.
"""

from array import array
from typing import Final

MAX_SCORE: Final = 3
"""The maximum score. A higher one would keep keys that are no longer hot."""


class Admission:
    """The policy for `slots` slots in buckets of `ways` slots, as in a CPU's cache.

    It does not know which slots are free, so the caller fills those before it calls `victim`.
    The random numbers are deterministic: the same calls return the same results. The two methods
    share no mutable state, so they may run in different threads.
    """

    __slots__ = ("_ghosts", "_hands", "_random_state", "_scores", "_ways")

    def __init__(self, slots: int, ways: int) -> None:
        """Raise ValueError unless `ways` is 1 to 255 and `slots` is a positive multiple of it."""
        if not 1 <= ways <= 255 or slots < ways or slots % ways:
            raise ValueError(f"{slots} slots do not divide into buckets of {ways}")
        self._ways = ways
        self._random_state = 1
        self._ghosts = array("Q", bytes(8 * slots))
        self._scores = bytearray(slots)
        self._hands = bytearray(slots // ways)

    def should_admit(self, fingerprint: int) -> bool:
        """Return True if a missed key should enter the cache. `fingerprint` has 64 bits.

        Do not call this for values that are too large for a slot, since they would be admitted
        again and again. Do not call it for puts either: only reads make a key hot.
        """
        index = fingerprint % len(self._ghosts)
        ghosts = self._ghosts
        # A fingerprint is at this index or the previous one. Index -1 wraps around to the end.
        if ghosts[index] == fingerprint or ghosts[index - 1] == fingerprint:
            return True
        # A linear congruential generator (Knuth and Lewis). Its high bits are the most random.
        self._random_state = random_state = (self._random_state * 1664525 + 1013904223) & 0xFFFFFFFF
        ghosts[index - (random_state >> 31)] = fingerprint
        return False

    def victim(self, bucket: int, hits: bytearray | memoryview) -> int:
        """Return the way (the slot's index in `bucket`) to evict, and reset its score.

        `hits` has one byte per slot of the whole cache, nonzero if the slot was hit. The hand
        clears the bytes that it passes. Other processes may set them at any rate, so the number of
        steps is bounded.
        """
        ways, scores = self._ways, self._scores
        first = bucket * ways
        way = slot = 0
        hand = self._hands[bucket]
        # Without new hits it takes one round for the hit bytes, `MAX_SCORE` rounds for the scores,
        # and one more step.
        for _ in range(ways * (MAX_SCORE + 2)):
            way = hand
            hand = way + 1 if way + 1 < ways else 0
            slot = first + way
            if hits[slot]:
                hits[slot] = 0
                if scores[slot] < MAX_SCORE:
                    scores[slot] += 1
            elif scores[slot]:
                scores[slot] -= 1
            else:
                break
        self._hands[bucket] = hand
        scores[slot] = 0
        return way
