"""Publication of hot keys to readers on this host.

    committed ──► hide its keys, or close the gate ──► messages leave ──► applied ──► show
    a get served by this node ──► add the key, if all committed entries are applied

A changed key is hidden before any other process learns that the change is committed. After the
change is applied, the key is shown again only if it was read here since it was last shown.
Otherwise it stays hidden until the next get, which saves work for keys that are written more often
than read. If nobody has read the cache lately, no keys are added, so there is nothing to hide
either.

If a change does not name its keys, the *gate* is closed, which hides every key until the change is
applied. The state machine's history then shows which keys changed. No key is added before all
committed entries are applied.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from kvstore._generated import kv
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.kvd.cache_writer.writer import SegmentWriter

ALIVE_NS: Final = 2_000_000_000
"""How long readers keep using a segment after its node's last tick."""

WANTED_NS: Final = 10_000_000_000
"""How long the lease and the age stay published after the last read that needed them."""

_REPAIR_BATCH: Final = 64
"""Maximum number of slots to check on each tick."""

_REPAIR_BYTES: Final = 1 << 15
"""Bytes of slots to check on each tick. A cache of the default size takes about 1,000 ticks."""

_MAX_HIDDEN: Final = 4096
"""With more unapplied entries than this, all keys are hidden at once rather than one by one."""

_MAX_CHANGED: Final = 8192
"""If more keys than this changed while the gate was closed, the whole cache is cleared."""

_CLEAR_BATCH: Final = 4096
"""Slots to clear at a time. This takes a few milliseconds."""

_MAX_PREFIXES: Final = 1024
"""Maximum number of cached namespace prefixes. Clients can use any number of namespaces."""


_REVISION: Final = 0
_APPLIED_INDEX: Final = 2
"""Positions in `KeyPublisher._state`."""

type Touched = tuple[int, bytes, Iterable[bytes] | None]
"""The index of an entry, its namespace, and the keys that it may change, or None if unknown."""


class KeySource(Protocol):
    """The state machine whose keys are published."""

    @property
    def revision(self) -> int:
        """The newest revision."""

    @property
    def compacted_revision(self) -> int:
        """The oldest readable revision."""

    @property
    def applied_index(self) -> int:
        """The index of the last applied entry."""

    def get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        """Return the item of a key at a revision (0 for the newest), or None if there is none."""

    def changed_since(
        self, revision: int, max_changes: int
    ) -> Sequence[tuple[bytes, bytes]] | None:
        """Return namespace and key of everything that changed after `revision`.

        Return None if that is no longer known, or if there are more than about `max_changes`
        changes.
        """


class CacheStats(NamedTuple):
    """Statistics of the cache. `slots` and `entries` are gauges; the rest are counters.

    `fallbacks` are gets that readers sent to the node, `fills` are keys that got a slot, and
    `repairs` are damaged slots and replaced segments.
    """

    hits: int
    misses: int
    fallbacks: int
    evictions: int
    fills: int
    repairs: int
    slots: int
    entries: int


type _HiddenKey = tuple[bytes, bytes, int]
"""Namespace, key, and the index of the last entry that changes it."""


class KeyPublisher:
    """The cache of a node. Implements `Cache`. Keys are prefixed with their namespace."""

    def __init__(self, cache: SegmentWriter) -> None:
        self.cache = cache
        self._prefixes: dict[bytes, bytes] = {}
        self._hidden: dict[bytes, _HiddenKey] = {}
        """Changed keys to publish again once their entries are applied, by their cache keys."""
        self._gate = 0
        """The index of the last entry whose keys are unknown, or 0 if the gate is open."""
        self._gate_revision = 0
        """The revision that was shown when the gate was closed."""
        self._is_clearing = False
        """True while the slots are being cleared in batches. The gate stays closed meanwhile."""
        self._state = (0, 0, 0, 0)
        """The published revision, compacted revision, applied index and term."""
        self._unpublished_state: tuple[KeySource, int] | None = None
        """The state machine and term of the last applied state, if the cache was empty then."""
        self._may_share: Callable[[bytes, bytes], bool] = lambda _namespace, _key: True
        self._lease_until = self._age_until = 0
        """The times until which to publish the lease and the age of the state."""
        self.lease_wanted = False
        self.age_wanted = False

    def move_to(self, cache: SegmentWriter, *, repairs: int) -> None:
        """Switch to an empty segment, and add `repairs` to the statistics.

        Hidden keys appear in the new segment once their changes are applied.
        """
        cache.continue_from(self.cache, repairs)
        if self._gate or self._is_clearing:
            cache.close_gate()
        cache.published.set_state(self._state)
        self.cache = cache

    def restrict_shared_keys(self, may_share: Callable[[bytes, bytes], bool]) -> None:
        """Add only keys for which `may_share(namespace, key)` is true from now on.

        Hidden keys stay hidden until the next get.
        """
        self._may_share = may_share
        self._hidden.clear()

    # ------------------------------------------------------------------ changes

    @property
    def has_invalidated(self) -> bool:
        """True if keys are hidden by unapplied entries. Implements `Cache.has_invalidated`."""
        return bool(self._hidden or self._gate)

    def invalidate(
        self, first: int, last: int, touched_keys: Callable[[], Iterable[Touched]]
    ) -> None:
        """Hide the keys of committed entries, `first` to `last`. Implements `Cache.invalidate`."""
        hidden = self._hidden
        if not (self.cache.slots or hidden) or self._is_clearing:
            return
        if last - self._state[_APPLIED_INDEX] > _MAX_HIDDEN:
            self._close_gate(last)
            return
        invalidate, prefixes = self.cache.invalidate, self._prefixes
        for index, namespace, keys in touched_keys():
            if keys is None:
                self._close_gate(index)
                continue
            prefix = prefixes.get(namespace) or self._prefix(namespace)
            for key in keys:
                cache_key = prefix + key
                # `invalidate` returns True if readers have used the key. A key that is already
                # hidden must also wait for this entry, even if it has lost its slot.
                if invalidate(cache_key) or cache_key in hidden:
                    hidden[cache_key] = namespace, key, index

    def invalidate_all(self) -> None:
        """Drop all keys. Implements `Cache.invalidate_all`."""
        self.cache.close_gate()
        self._clear_next_slots()

    def publish(self, state_machine: KeySource, term: int) -> None:
        """Show the applied state. Implements `Cache.publish`."""
        if not (self.cache.slots or self._hidden or self._gate):
            # The cache is empty, so publishing the state can wait until `tick`.
            self._unpublished_state = state_machine, term
            return
        self.publish_state(state_machine, term)
        applied = self._state[_APPLIED_INDEX]
        if self._is_clearing or applied < self._gate:
            return
        if self._gate:
            self._hide_changed(state_machine, applied)
        if self._hidden:
            self._show_hidden(state_machine, applied)
        if self._gate and not self._is_clearing:
            self._gate = 0
            self.cache.open_gate()

    def _close_gate(self, index: int) -> None:
        if not self._gate:
            self._gate_revision = self._state[_REVISION]
            self.cache.close_gate()
        self._gate = index

    def _hide_changed(self, state_machine: KeySource, applied: int) -> None:
        """Hide the keys that changed while the gate was closed."""
        changed = state_machine.changed_since(self._gate_revision, _MAX_CHANGED)
        if changed is None:
            self._clear_next_slots()
        for namespace, key in changed or ():
            cache_key = self._prefix(namespace) + key
            # An unreadable key may be waiting for a later entry even if it is not in `_hidden`,
            # since a reader can report its hit at any time.
            if self.cache.is_readable(cache_key) and self.cache.invalidate(cache_key):
                self._hidden[cache_key] = namespace, key, applied

    def _clear_next_slots(self) -> None:
        """Clear the next slots while the gate is closed, and open it when the cache is empty."""
        self._hidden.clear()
        self._is_clearing = self.cache.clear(_CLEAR_BATCH)
        if not self._is_clearing:
            self._gate = 0
            self.cache.open_gate()

    def _show_hidden(self, state_machine: KeySource, applied: int) -> None:
        """Show the keys that no unapplied entry will change."""
        hidden, self._hidden, items = self._hidden, {}, []
        for cache_key, hidden_key in hidden.items():
            namespace, key, last_index = hidden_key
            if last_index <= applied:
                items.append((cache_key, state_machine.get(namespace, key, 0)))
            else:
                self._hidden[cache_key] = hidden_key
        self.cache.put_many(items)

    def _prefix(self, namespace: bytes) -> bytes:
        prefixes = self._prefixes
        prefix = prefixes.get(namespace)
        if prefix is None:
            if len(prefixes) >= _MAX_PREFIXES:
                prefixes.clear()
            prefix = prefixes[namespace] = cache_key_prefix(namespace)
        return prefix

    # ------------------------------------------------------------------ reads

    @property
    def has_recent_reads(self) -> bool:
        """True if other processes have read the cache recently."""
        return self.lease_wanted or self.age_wanted or self.cache.reader_stats.has_new_reads

    def record_read(
        self, namespace: bytes, key: bytes, item: kv.kv_item | None, *, is_settled: bool
    ) -> None:
        """Cache a key that was read, if it is hot. Implements `Cache.record_read`.

        `is_settled` is True if all committed entries are applied.
        """
        if not self.has_recent_reads:
            return
        cache = self.cache
        cache_key = self._prefix(namespace) + key
        if len(cache_key) + (0 if item is None else len(item.value)) > cache.geometry.room:
            return
        is_readable = cache.is_readable(cache_key)  # None if the key has no slot
        if is_readable is None and not cache.admission.should_admit(cache.fingerprint(cache_key)):
            return
        if is_readable or not is_settled or self._is_clearing:
            return
        if self._may_share(namespace, key):
            self._publish_unpublished()
            cache.put(cache_key, item)

    # ------------------------------------------------------------------ state, lease and age

    def publish_state(self, state_machine: KeySource, term: int) -> None:
        """Publish the state's revisions, index and term. Implements `Cache.publish_state`."""
        self._unpublished_state = None
        self._state = (
            state_machine.revision,
            state_machine.compacted_revision,
            state_machine.applied_index,
            term,
        )
        self.cache.published.set_state(self._state)

    def _publish_unpublished(self) -> None:
        if self._unpublished_state is not None:
            self.publish_state(*self._unpublished_state)

    def publish_lease(self, expires_at: int) -> None:
        """Publish the end of the read lease. Implements `Cache.publish_lease`."""
        self.cache.published.set_lease(expires_at)

    def publish_fresh_time(self, fresh_at: int) -> None:
        """Publish when all commits were last applied. Implements `Cache.publish_fresh_time`."""
        self.cache.published.set_known_current_at(fresh_at)

    def tick(self, now: int) -> None:
        """Run periodic maintenance. Implements `Cache.tick`."""
        cache = self.cache
        self._publish_unpublished()
        if self._is_clearing:
            self._clear_next_slots()
        cache.published.set_alive(now + ALIVE_NS)
        cache.repair(min(_REPAIR_BATCH, _REPAIR_BYTES // cache.geometry.slot_bytes + 1))
        stats = cache.reader_stats
        stats.update()
        if stats.had_lease_read:
            self._lease_until = now + WANTED_NS
        if stats.had_serializable_read:
            self._age_until = now + WANTED_NS
        self.lease_wanted = now < self._lease_until
        self.age_wanted = now < self._age_until

    def stats(self) -> CacheStats:
        """Return the statistics, including those that readers report."""
        cache = self.cache
        counters, stats = cache.counters, cache.reader_stats
        return CacheStats(
            hits=stats.hits,
            misses=stats.misses,
            fallbacks=stats.fallbacks,
            evictions=counters["evictions"],
            fills=counters["fills"],
            repairs=counters["repairs"],
            slots=cache.geometry.slots,
            entries=len(cache.slots),
        )
