"""The writer and its readers, checked against a dict under random calls and random corruption."""

from typing import NamedTuple

import hypothesis.strategies as st
import pytest
from hypothesis import given
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from kvstore._generated.kv import kv_item
from kvstore.hotcache.layout import HEADER_BYTES, CacheHeader, Hit
from kvstore.hotcache.reader import SegmentReader
from tests.kvstore.hotcache.in_memory_cache import (
    FAR,
    SMALL,
    InMemoryCache,
    drop,
    hide,
    holds,
    item,
)

pytestmark = pytest.mark.core

STORED_KEYS = [b"key/%d" % number for number in range(20)]
REVISION = 77
ALL_SLOTS = SMALL.slots


class Damage(NamedTuple):
    """Bytes that overwrite a part of DATA or STATS.

    The bytes are `noise` or, if `copied_from` is set, `len(noise)` words copied from that position.
    Positions are fractions of the size.
    """

    stats: bool
    position: float
    noise: bytes
    copied_from: float | None

    def apply(self, cache: InMemoryCache) -> None:
        memory = cache.memory.stats if self.stats else cache.memory.data
        offset = int(self.position * len(memory))
        noise = self.noise[: len(memory) - offset]
        if self.copied_from is not None:
            begin = int(self.copied_from * len(memory)) // 8 * 8
            offset = offset // 8 * 8
            noise = memory[begin : begin + 8 * len(noise)][: len(memory) - offset]
        memory[offset : offset + len(noise)] = noise


# Favor the first 120 of about 1,100 words, which hold everything except the slots.
positions = st.floats(0, 1, exclude_max=True) | st.integers(0, 120).map(lambda word: word / 1150)

noises = st.binary(min_size=1, max_size=700) | st.builds(
    lambda byte, times: bytes([byte]) * times, st.sampled_from([0, 1, 255]), st.integers(1, 9000)
)

damages = st.lists(
    st.builds(Damage, st.booleans(), positions, noises, st.none() | positions),
    min_size=1,
    max_size=4,
)


def value_of(key: bytes, revision: int) -> Hit:
    return Hit(None if key.endswith(b"3") else item(key, key * (revision + 1), revision))


def create_filled_cache() -> tuple[InMemoryCache, list[SegmentReader]]:
    cache = InMemoryCache()
    for key in STORED_KEYS:
        cache.writer.put(key, value_of(key, 1).item)
    cache.writer.published.set_lease(FAR)
    cache.writer.published.set_alive(FAR)
    cache.writer.published.set_known_current_at(cache.now)
    cache.writer.published.set_state((REVISION, 1, 1, 1))
    readers = [cache.reader(), cache.reader(memo_keys=100), cache.reader(memo_keys=0)]
    for key in STORED_KEYS:
        readers[1].read_under_lease(key)
    return cache, readers


def read_all_keys(readers: list[SegmentReader], revision: int) -> int:
    """Look up every key with every reader. Return the number of hits."""
    hits = 0
    for reader in readers:
        assert reader.applied_revision() in {0, REVISION}
        reader.is_alive()
        for key in STORED_KEYS:
            for hit in (
                reader.read_under_lease(key),
                reader.read_serializable(key),
                reader.read_serializable(key, 5),
            ):
                assert hit is None or hit == value_of(key, revision)
                hits += hit is not None
        assert reader.read_under_lease(b"unknown") is None
    return hits


@given(damages)
def test_damage_causes_misses_and_is_repaired(all_damage: list[Damage]) -> None:
    cache, readers = create_filled_cache()
    before = read_all_keys(readers, 1)
    for damage in all_damage:
        damage.apply(cache)
    assert read_all_keys(readers, 1) <= before
    cache.writer.repair(ALL_SLOTS)
    assert read_all_keys(readers, 1) <= before
    # The damage is gone. Keys can be put and found again.
    for key in STORED_KEYS:
        cache.writer.put(key, value_of(key, 2).item)
    assert read_all_keys(readers, 2) == before
    repairs = cache.writer.counters["repairs"]
    cache.writer.repair(ALL_SLOTS)
    cache.writer.repair(ALL_SLOTS)
    assert cache.writer.counters["repairs"] == repairs


@given(st.integers(0, HEADER_BYTES - 1), st.integers(1, 255))
def test_damaged_header_is_rejected(offset: int, flip: int) -> None:
    header = InMemoryCache().header
    words = bytearray(header.pack())
    assert CacheHeader.unpack(bytes(words)) == header
    assert CacheHeader.unpack(bytes(words[:-1])) is None
    words[offset] ^= flip
    assert CacheHeader.unpack(bytes(words)) is None


def test_reported_damage_is_repaired_first() -> None:
    cache, (reader, *_) = create_filled_cache()
    key = STORED_KEYS[-1]
    offset = cache.memory.data.find(key * 3)  # the key, followed by the value, which repeats it
    cache.memory.data[offset] ^= 1
    cache.writer.repair(0)
    assert cache.writer.counters["repairs"] == 0
    assert reader.read_under_lease(key) is None
    cache.writer.repair(0)
    assert cache.writer.counters["repairs"] == 1
    assert not holds(cache.writer, key)


def test_closings_of_gate_are_counted() -> None:
    writer = InMemoryCache().writer
    for _ in range(2):
        writer.close_gate()
        writer.open_gate()
    assert writer.counters["gates"] == 2


# More keys than three buckets of eight slots can hold.
KEYS = [b"key/%d" % number for number in range(40)] + [b"\0", b"\0\0", b"long" * 20]
keys = st.sampled_from(KEYS)
values = st.binary(max_size=90)


class CacheMachine(RuleBasedStateMachine):
    """Random calls to a writer and its readers. `expected` holds the readable keys.

    While the gate is closed, no key can be read, but the keys keep their slots.
    """

    def __init__(self) -> None:
        super().__init__()
        self.restart(0)

    def restart(self, seed: int) -> None:
        self.cache = InMemoryCache(seed)
        self.writer = self.cache.writer
        self.readers = [self.cache.reader(memo_keys=count) for count in (0, 3, 100)]
        self.expected: dict[bytes, kv_item | None] = {}
        self.is_gate_open = True
        self.lease_until = self.alive_until = self.known_at = 0
        self.revision = 0

    @rule(seed=st.integers(1, 1000))
    def restart_node(self, seed: int) -> None:
        old = self.readers
        self.writer.close()
        self.restart(seed)
        for reader in old:
            for key in KEYS:
                assert reader.read_under_lease(key) is None
                assert reader.read_serializable(key) is None
            assert not reader.is_alive()
            assert reader.applied_revision() == 0

    @rule(key=keys, value=st.none() | values)
    def put(self, key: bytes, value: bytes | None) -> None:
        self.revision += 1
        new_item = None if value is None else item(key, value, self.revision)
        evictions = self.writer.counters["evictions"]
        is_stored = self.writer.put(key, new_item)
        fits = len(key) + len(value or b"") <= SMALL.room
        assert is_stored == holds(self.writer, key) == fits
        self.expected.pop(key, None)
        if is_stored:
            self.expected[key] = new_item
        if self.writer.counters["evictions"] > evictions:
            evicted = [other for other in self.expected if not holds(self.writer, other)]
            assert len(evicted) <= 1  # none if the evicted key was hidden
            for other in evicted:
                del self.expected[other]

    @rule(chosen_keys=st.lists(keys, max_size=4))
    def hide(self, chosen_keys: list[bytes]) -> None:
        hidden = hide(self.writer, chosen_keys)
        assert (
            {key for key in chosen_keys if key in self.expected} <= set(hidden) <= set(chosen_keys)
        )
        for key in chosen_keys:
            self.expected.pop(key, None)

    @rule(key=keys)
    def forget(self, key: bytes) -> None:
        drop(self.writer, key)
        self.expected.pop(key, None)

    @rule()
    def clear(self) -> None:
        self.writer.clear()
        self.expected.clear()
        assert not self.writer.slots

    @rule(is_open=st.booleans())
    def gate(self, *, is_open: bool) -> None:
        self.is_gate_open = is_open
        if is_open:
            self.writer.open_gate()
        else:
            self.writer.close_gate()

    @rule(step=st.integers(0, 50))
    def time_passes(self, step: int) -> None:
        self.cache.now += step

    @rule(length=st.integers(0, 100))
    def lease(self, length: int) -> None:
        self.lease_until = self.cache.now + length
        self.writer.published.set_lease(self.lease_until)

    @rule()
    def withdraw_lease(self) -> None:
        self.lease_until = 0
        self.writer.published.set_lease(0)

    @rule(length=st.integers(0, 100))
    def alive(self, length: int) -> None:
        self.alive_until = self.cache.now + length
        self.writer.published.set_alive(self.alive_until)

    @rule()
    def mark_current(self) -> None:
        self.known_at = self.cache.now
        self.writer.published.set_known_current_at(self.known_at)

    @rule(slots=st.integers(0, 30))
    def repair(self, slots: int) -> None:
        before = self.writer.counters["repairs"]
        self.writer.repair(slots)
        assert self.writer.counters["repairs"] == before

    @rule()
    def publish_revision(self) -> None:
        self.writer.published.set_state((self.revision, 0, 0, 1))
        for reader in self.readers:
            assert reader.applied_revision() == self.revision

    def expected_hit(self, key: bytes, *, allowed: bool) -> Hit | None:
        if allowed and self.is_gate_open and key in self.expected:
            return Hit(self.expected[key])
        return None

    @rule(key=keys)
    def read_by_lease(self, key: bytes) -> None:
        allowed = self.cache.now < self.lease_until
        for reader in self.readers:
            hits, misses = reader.hits, reader.misses
            hit = reader.read_under_lease(key)
            assert hit == self.expected_hit(key, allowed=allowed)
            assert (reader.hits, reader.misses) == (
                hits + (hit is not None),
                misses + (hit is None),
            )

    @rule(key=keys, max_age=st.none() | st.integers(0, 100))
    def read_serializable(self, key: bytes, max_age: int | None) -> None:
        now = self.cache.now
        allowed = now < self.alive_until and (max_age is None or now - self.known_at <= max_age)
        for reader in self.readers:
            assert reader.read_serializable(key, max_age) == self.expected_hit(key, allowed=allowed)
            assert reader.is_alive() == (now < self.alive_until)

    @invariant()
    def writer_matches_model(self) -> None:
        assert {key for key in KEYS if holds(self.writer, key)} == set(self.expected)
        assert self.writer.slots.keys() >= self.expected.keys()


TestCache = CacheMachine.TestCase
