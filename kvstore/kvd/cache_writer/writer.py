"""The writer of a segment. Only the thread that applies the node's log uses it."""

import sys
from collections.abc import Collection
from itertools import starmap
from mmap import mmap
from typing import Final
from zlib import crc32

from kvstore._generated.kv import kv_item
from kvstore.hotcache import layout
from kvstore.hotcache.interfaces import SegmentMemory, Words
from kvstore.hotcache.layout import (
    ALIVE_UNTIL,
    COUNTER_NAMES,
    COUNTERS,
    DAMAGED_SLOT,
    FINGERPRINTS,
    GATE,
    HEADER_BYTES,
    KNOWN_AT,
    LEASE_UNTIL,
    RECORD_OFFSET,
    STATE_BYTES,
    STATE_WORDS,
    UNREADABLE,
    WORD,
    CacheHeader,
    fingerprinter,
    word_checksum,
)
from kvstore.hotcache.statistics import ReaderStats
from kvstore.kvd.cache_writer.admission import Admission

_NO_STATE: Final = (0,) * STATE_WORDS


class SegmentWriter:
    """The only writer of a segment. No call blocks or fails, whatever the memory contains.

    For each batch of committed changes, call in this order: `invalidate` for each key (or
    `close_gate`), before any other process learns about the commit; apply the changes; `put` for
    the hidden keys with their new values; `open_gate`. Do not `put` these keys in between, and do
    not `put` values that were read before another thread or task ran.

    Times are in nanoseconds on the boot clock.
    """

    def __init__(self, memory: SegmentMemory, header: CacheHeader, admission: Admission) -> None:
        """Start empty. `memory` must be all zeros."""
        self.geometry = geometry = header.geometry
        self._epoch = header.epoch
        self.admission = admission
        self._constants = header.pack()
        self._data = memory.data
        self._words = memory.words()
        stats = memoryview(memory.stats)
        self._stats = stats[: layout.STATS_HITS].cast("Q")
        self._hits = stats[layout.STATS_HITS : geometry.stats_bytes]
        self.reader_stats = ReaderStats(self._stats)
        """The statistics that readers report."""
        self._lock = self._usable_lock = memory.lock
        # Precomputed, since deriving them from the geometry takes longer than the rest of a put.
        self._max_record_bytes = geometry.slot_bytes - RECORD_OFFSET
        self._slots_offset, self._slot_bytes = geometry.slots_offset, geometry.slot_bytes
        self._first_word = geometry.slots_offset // WORD
        self._slot_words = geometry.slot_bytes // WORD
        self.slots: dict[bytes, int] = {}
        """The slots of all keys, readable or not."""
        self._keys: list[bytes | None] = [None] * geometry.slots
        """The key in each slot."""
        self._version = 0  # the newest, always even
        self._cursor = 0
        """The slot that `repair` checks next."""
        self.fingerprint = fingerprinter(header.prime, header.factor)
        """Returns the 64-bit fingerprint of a key, which is constant within a segment."""
        self.published = PublishedValues(self._data, self._words, header.epoch)
        """The deadlines for readers, and the state that the segment shows."""
        self.counters = self.published.counters
        """The counts of operations, named as in `layout.COUNTER_NAMES`."""
        self.repair(0)  # writes the header

    # ------------------------------------------------------------------ keys

    def is_readable(self, key: bytes) -> bool | None:
        """Return True if readers can find the key, and None if it has no slot."""
        slot = self.slots.get(key)
        if slot is None:
            return None
        return not self._words[self._first_word + slot * self._slot_words] & 1

    def invalidate(self, key: bytes) -> bool | None:
        """Make a key unreadable. Return True if it was read since the last `put`.

        Return None if it has no slot. A key that was not read need not be put again until the next
        get. To distinguish new reads, the hit byte changes to `HIT_BEFORE`, which still counts as
        a hit for the eviction policy.
        """
        slot = self.slots.get(key)
        if slot is None:
            return None
        # The slot keeps its version, made odd, so that readers can complete their copies.
        self._words[self._first_word + slot * self._slot_words] |= 1
        hits = self._hits
        if hits[slot] not in (1, layout.HIT_SEEN):
            return False
        hits[slot] = layout.HIT_BEFORE
        return True

    def close_gate(self) -> None:
        """Make everything unreadable, for changes whose keys are unknown."""
        self.published.set_gate(is_open=False)
        self.counters["gates"] += 1

    def open_gate(self) -> None:
        """Make everything readable again, except keys that were hidden or dropped meanwhile."""
        self.published.set_gate(is_open=True)

    def put(self, key: bytes, item: kv_item | None) -> bool:
        """Publish an item, or None if the key does not exist.

        Return False, and hide the key, if it is too large, or if a reader holds the semaphore.
        """
        return self.put_many(((key, item),))

    def put_many(self, items: Collection[tuple[bytes, kv_item | None]]) -> bool:
        """`put` several keys and their items. Return True if all of them are readable now.

        This takes the semaphore only once, because `sysv_ipc` releases the GIL in each call.
        """
        lock = self._usable_lock if items else None
        if lock is not None and not lock.acquire():
            for key, _ in items:
                self.invalidate(key)
            return False
        try:
            return sum(starmap(self._write_slot, items)) == len(items)
        finally:
            if lock is not None:
                lock.release()

    def _write_slot(self, key: bytes, item: kv_item | None) -> bool:
        slot = self.slots.get(key)
        record = layout.pack_record(key, item)
        if len(record) > self._max_record_bytes:
            if slot is not None:
                self._clear_slot(slot)
            return False
        if slot is None:
            slot = self._allocate_slot(key)
        else:
            self.counters["updates"] += 1
        offset = self._slots_offset + slot * self._slot_bytes
        words, word = self._words, offset // WORD
        words[word] = UNREADABLE
        record_offset = offset + RECORD_OFFSET
        self._data[record_offset : record_offset + len(record)] = record
        self._version = version = self._version + 2
        words[word + 1] = crc32(record) ^ version ^ offset ^ self._epoch
        words[word] = version
        return True

    def clear(self, max_keys: int = sys.maxsize) -> bool:
        """Drop all keys, or at most `max_keys`. Return True if any are left."""
        while self.slots and max_keys > 0:
            _, slot = self.slots.popitem()
            self._clear_slot(slot)
            max_keys -= 1
        return bool(self.slots)

    # ------------------------------------------------------------------ maintenance

    def continue_from(self, previous: SegmentWriter, repairs: int) -> None:
        """Carry over the counts from the segment that this one replaces, and add `repairs`."""
        self.counters.update(previous.counters)
        self.counters["repairs"] += repairs
        self.reader_stats.continue_from(previous.reader_stats)

    def repair(self, slots: int) -> None:
        """Rewrite the header pages, and check the next `slots` slots.

        Called on each tick, this covers all slots over time. A slot that a reader has reported
        comes first.
        """
        stats, count = self._stats, len(self._keys)
        self._data[:HEADER_BYTES] = self._constants
        stats[0], stats[layout.STATS_EPOCH] = layout.STATS_MAGIC, self._epoch
        # A reader that holds the semaphore now may be stopped. Do without it until the next tick.
        self._usable_lock = self._lock if self._lock and self._lock.is_free() else None
        reported, stats[DAMAGED_SLOT] = stats[DAMAGED_SLOT], 0
        if 0 < reported <= count:
            self._repair_slot(reported - 1)
        for _ in range(min(slots, count)):
            self._repair_slot(self._cursor)
            self._cursor = (self._cursor + 1) % count
        self.published.restore()

    def close(self) -> None:
        """Make everything unreadable for good, and release the memory. Call nothing after this."""
        self.published.end()
        self._words[layout.EPOCH] = 0
        self._words.release()
        self._stats.release()
        self._hits.release()

    # ------------------------------------------------------------------ slots

    def _allocate_slot(self, key: bytes) -> int:
        """Return an unreadable slot for a new key, evicting another one if necessary."""
        fingerprint = self.fingerprint(key)
        ways = self.geometry.ways
        # The upper half of the fingerprint, scaled to the number of buckets.
        bucket = (fingerprint >> 32) * self.geometry.buckets >> 32
        first = bucket * ways
        bucket_keys = self._keys[first : first + ways]
        if None in bucket_keys:
            slot = first + bucket_keys.index(None)
            self._words[self._first_word + slot * self._slot_words] = UNREADABLE
        else:
            slot = first + self.admission.victim(bucket, self._hits)
            self._clear_slot(slot)
            self.counters["evictions"] += 1
        self._words[FINGERPRINTS + slot] = fingerprint
        self._keys[slot] = key
        self.slots[key] = slot
        self.counters["fills"] += 1
        return slot

    def _clear_slot(self, slot: int) -> None:
        self._words[self._first_word + slot * self._slot_words] = UNREADABLE
        self._words[FINGERPRINTS + slot] = 0
        key, self._keys[slot] = self._keys[slot], None
        if key is not None:
            self.slots.pop(key, None)

    def _repair_slot(self, slot: int) -> None:
        """Drop a slot if it is damaged."""
        key, words = self._keys[slot], self._words
        if words[FINGERPRINTS + slot] == (0 if key is None else self.fingerprint(key)):
            if key is None or words[self._first_word + slot * self._slot_words] & 1:
                return
            offset = self._slots_offset + slot * self._slot_bytes
            if layout.checked_record(self._data, offset, self.geometry, self._epoch) is not None:
                return
        self._clear_slot(slot)
        self.counters["repairs"] += 1


class PublishedValues:
    """The published values, and the writer's own copy of them. `words` is a view of `data`.

    Times are in nanoseconds on the boot clock.
    """

    def __init__(self, data: mmap, words: Words, epoch: int) -> None:
        """Start with an open gate and no valid values."""
        self._data = data
        self._words = words
        self._epoch = epoch
        self._gate = epoch
        self._values = dict.fromkeys((LEASE_UNTIL, KNOWN_AT, ALIVE_UNTIL), 0)
        self._state = layout.pack_state(_NO_STATE, epoch)
        self.counters = dict.fromkeys(COUNTER_NAMES, 0)

    def set_lease(self, deadline: int) -> None:
        """Allow `lease` reads until this time, as long as the gate is open. 0 ends the lease.

        Call this only while all committed changes are hidden or applied here. End the lease before
        this node sends a message that lets another node become leader.
        """
        self._set(LEASE_UNTIL, deadline)

    def set_known_current_at(self, time: int) -> None:
        """Publish that everything committed before `time` is applied here."""
        self._set(KNOWN_AT, time)

    def set_alive(self, deadline: int) -> None:
        """Allow readers to use the segment until this time. Call this regularly."""
        self._set(ALIVE_UNTIL, deadline)

    def _set(self, index: int, value: int) -> None:
        self._values[index] = value
        self._write_word(index)

    def set_state(self, state: tuple[int, ...]) -> None:
        """Publish revision, compacted revision, applied index and term of the state shown.

        Call this after hiding the changed keys and before putting them. Then a reader that finds
        the same values before and after a lookup has seen exactly that state.
        """
        self._data[STATE_BYTES] = self._state = layout.pack_state(state, self._epoch)

    def set_gate(self, *, is_open: bool) -> None:
        """Make everything readable or unreadable at once.

        While the gate is closed, the published lease is 0. So readers only need to check the lease.
        """
        self._gate = self._epoch if is_open else 0
        if is_open:
            self._words[GATE] = self._gate
            self._write_word(LEASE_UNTIL)
        else:
            self._write_word(LEASE_UNTIL)
            self._words[GATE] = self._gate

    def restore(self) -> None:
        """Write the counters, and rewrite all other values in case they were damaged."""
        for index, count in enumerate(self.counters.values(), COUNTERS):
            self._words[index] = count
        for index in self._values:
            self._write_word(index)
        self._words[GATE] = self._gate
        self._data[STATE_BYTES] = self._state

    def end(self) -> None:
        """Invalidate everything permanently."""
        self.set_gate(is_open=False)
        for index in self._values:
            self._set(index, 0)
        self.set_state(_NO_STATE)

    def _write_word(self, index: int) -> None:
        value = 0 if index == LEASE_UNTIL and not self._gate else self._values[index]
        words = self._words
        # Write the value first, so that a withdrawn deadline is gone at once.
        words[index] = value
        words[index + 1] = word_checksum(value, index, self._epoch)
