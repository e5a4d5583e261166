"""Hot key readers on the hosts of a Raft group, during changes, elections and snapshots.

A node shares a key after the second get. While the segment's *gate* is closed, no key is readable.

This file is long because all its tests use the same group.
"""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.hotcache import layout
from kvstore.hotcache.layout import GATE, Hit
from kvstore.kvd._generated import command as commands
from kvstore.kvd.cache_writer.key_publisher import WANTED_NS
from kvstore.kvd.engine.results import Commit
from tests.kvstore import changes
from tests.kvstore.changes import as_command, prefix, revoke
from tests.kvstore.hotcache.in_memory_cache import PREFIX, LocalReader, drop, item
from tests.kvstore.kvd.engine.cluster.replica.group import (
    MS,
    SECOND,
    TICK,
    Group,
    Member,
    delete,
    put,
)

pytestmark = pytest.mark.core

ELECTION_TIME = 20 * TICK


def published_state(reader: LocalReader) -> tuple[int, ...] | None:
    """Return the segment's revision, compacted revision, applied index and term."""
    return layout.unpack_state(bytes(reader.data[layout.STATE_BYTES]), reader.header.epoch)


def warm(group: Group, member: Member, *keys: bytes) -> LocalReader:
    """Request keys until they are cached and a reader can read them under the leader lease."""
    reader = member.reader()
    for _ in range(3):
        for key in keys:
            member.get(key)
            reader.read_under_lease(key)
        group.run(2 * TICK)
    return reader


def create_leased_key(size: int, **options: Any) -> tuple[Group, Member, LocalReader]:
    """Return a group whose leader shares `k1`, which has a lease, and `k2`, which has none."""
    group, leader = Group.settled(size, **options)
    change(group, leader, changes.grant(5, 60_000))
    change(group, leader, changes.put(b"k1", b"old", lease=5))
    change(group, leader, changes.put(b"k2", b"other"))
    reader = warm(group, leader, b"k1", b"k2")
    assert (value_of(reader.read_under_lease(b"k1")), value_of(reader.read_under_lease(b"k2"))) == (
        b"old",
        b"other",
    )
    return group, leader, reader


def record_slices(member: Member, check: Callable[[], Any]) -> list[Any]:
    """Call `check` after each applied slice of entries. Return a list that collects the results."""
    publisher, results = member.segment.publisher, []
    publish = publisher.publish

    def publish_and_check(state_machine: Any, term: int) -> None:
        publish(state_machine, term)
        results.append(check())

    publisher.publish = publish_and_check
    return results


def call_before_send(
    monkeypatch: pytest.MonkeyPatch, group: Group, check: Callable[[Member], Any]
) -> None:
    """Call `check` whenever a member sends messages, before they leave."""
    send = group.network.send

    def check_and_send(sender: Member, to: int, messages: Any) -> None:
        check(sender)
        send(sender, to, messages)

    monkeypatch.setattr(group.network, "send", check_and_send)


def change(group: Group, member: Member, kind: commands.command_change) -> None:
    commit = group.change(member, as_command(kind))
    assert isinstance(commit, Commit)


def value_of(hit: Hit | None) -> bytes | None:
    """Return the value that was found, b"" if there is no such key, or None for a miss."""
    if hit is None:
        return None
    return b"" if hit.item is None else hit.item.value


CHANGES: dict[str, Callable[[], commands.command_change]] = {
    "a put": lambda: changes.put(b"k1", b"new"),
    "a transaction": lambda: changes.swap(b"k1", b"old", b"new"),
    "a deleted range": lambda: changes.delete(prefix(b"k1")),
    "a lease that is revoked": lambda: revoke(5),
    "nothing": lambda: changes.compact(1),
}
CHANGES_OF_UNKNOWN_KEYS = {"a deleted range", "a lease that is revoked"}
"""Changes for which only the state machine knows which keys are affected."""


@pytest.mark.parametrize("kind", CHANGES)
def test_changed_keys_are_hidden_before_messages_leave(
    kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Slow down the leader's disk, so that it is the last to persist the change."""
    group, leader, reader = create_leased_key(3)
    results: list[bytes | None] = []

    def check(sender: Member) -> None:
        if sender is leader and leader.replica.raft.commit_index > start:
            results.append(value_of(reader.read_under_lease(b"k1")))

    start = leader.replica.raft.last_index
    call_before_send(monkeypatch, group, check)
    leader.sync_factor = 30  # its disk is slower than those of the followers
    commits = group.propose(leader, as_command(CHANGES[kind]()))
    group.run(20 * MS)
    assert leader.replica.raft.commit_index > start
    assert not commits
    expected: bytes | None = b"old" if kind == "nothing" else None
    assert set(results) == {expected}
    assert value_of(reader.read_under_lease(b"k2")) == (
        None if kind in CHANGES_OF_UNKNOWN_KEYS else b"other"
    )
    group.wait_for(commits)
    after = {"a put": b"new", "a transaction": b"new", "nothing": b"old"}.get(kind, b"")
    assert (value_of(reader.read_under_lease(b"k1")), value_of(reader.read_under_lease(b"k2"))) == (
        after,
        b"other",
    )


@pytest.mark.parametrize("kind", CHANGES)
def test_segment_is_replaced_during_change(kind: str) -> None:
    """Replace a damaged segment while a change is committed but not yet applied."""
    group, leader, before = create_leased_key(3)
    before.record_fallback()  # the statistics must survive, too
    group.run(2 * TICK)
    start = leader.replica.raft.last_index
    leader.sync_factor = 30  # its disk is slower than those of the followers
    commits = group.propose(leader, as_command(CHANGES[kind]()))
    group.run(20 * MS)
    assert leader.replica.raft.commit_index > start
    assert not commits
    segment = leader.segment
    old_stats, state = segment.publisher.stats(), published_state(before)
    is_open = before.words[GATE] != 0
    leader.segment = segment.moved(group.rng.randrange)
    reader = leader.reader()
    assert published_state(reader) == state
    assert (reader.words[GATE] != 0) == is_open
    assert is_open != (kind in CHANGES_OF_UNKNOWN_KEYS)
    assert (
        value_of(before.read_under_lease(b"k1")) is value_of(before.read_under_lease(b"k2")) is None
    )
    after = {"a put": b"new", "a transaction": b"new", "nothing": b"old"}.get(kind, b"")
    while not commits:
        assert value_of(reader.read_under_lease(b"k1")) is None
        leader.get(b"k1")
        leader.get(b"k1")
        group.run(MS)
    assert value_of(reader.read_under_lease(b"k1")) in {None, after}
    reader = warm(group, leader, b"k1", b"k2")
    assert (value_of(reader.read_under_lease(b"k1")), value_of(reader.read_under_lease(b"k2"))) == (
        after,
        b"other",
    )
    state_machine = leader.replica.state_machine
    assert reader.applied_revision() == state_machine.revision
    state = published_state(reader)
    assert state == (
        state_machine.revision,
        state_machine.compacted_revision,
        state_machine.applied_index,
        leader.replica.raft.term,
    )
    new_stats = segment.publisher.stats()
    assert new_stats.repairs == old_stats.repairs + 1
    assert new_stats.hits >= old_stats.hits
    assert new_stats.fallbacks == old_stats.fallbacks == 1
    assert new_stats.fills > old_stats.fills


def test_key_is_hidden_until_its_entry_is_applied() -> None:
    group, leader = Group.settled(1, apply_slice_ns=0)
    group.change(leader, put(b"k", b"0"))
    group.change(leader, put(b"other", b"0"))
    reader = warm(group, leader, b"k", b"other")
    commits = [group.propose(leader, put(b"k", b"%d" % n)) for n in (1, 2, 3)]
    commits.append(group.propose(leader, put(b"other", b"1")))
    results = record_slices(
        leader,
        lambda: (
            value_of(reader.read_under_lease(b"k")),
            value_of(reader.read_under_lease(b"other")),
        ),
    )
    group.wait_until(lambda: all(commits))
    assert results == [(None, None), (None, None), (b"3", None), (b"3", b"1")]


def test_late_hit_does_not_show_a_key_before_its_last_change() -> None:
    """Report a hit after the key was hidden, as a reader does that was still copying it."""
    group, leader = Group.settled(1, apply_slice_ns=0)
    reader = warm(group, leader, b"k")
    group.change(leader, put(b"k", b"old"))
    slot = leader.segment.publisher.cache.slots[PREFIX + b"k"]
    batch = put(b"a"), put(b"b"), as_command(changes.delete(prefix(b"k"))), put(b"k", b"new")
    commits = [group.propose(leader, command) for command in batch]
    group.wait_until(lambda: leader.segment.publisher.has_invalidated)
    reader.report_hits(slot)
    group.wait_until(lambda: all(commits))
    assert value_of(reader.read_under_lease(b"k")) in {None, b"new"}


@pytest.mark.parametrize("seed", range(3))
def test_hints_never_change_a_result(seed: int) -> None:
    """Apply random batches entry by entry, with more keys than slots, while hints change."""
    group, leader = Group.settled(1, seed=seed, apply_slice_ns=0)
    group.scenario = group.scenario.but(hint_share=1.0)
    rng, keys = group.rng, [b"%02d" % number for number in range(20)]
    reader = warm(group, leader, *keys)

    def count_hits() -> int:
        hits = {key: hit for key in keys if (hit := reader.read_serializable(key)) is not None}
        for key, hit in hits.items():
            item = leader.find(key)
            assert value_of(hit) == (item.value if item else b"")
        return len(hits)

    hit_counts = record_slices(leader, count_hits)
    for _ in range(60):
        commits = []
        for key in rng.choices(keys, k=8):
            range_delete = as_command(changes.delete(prefix(key[:1])))
            write = put(key, rng.randbytes(rng.choice((4, 4, 4, 600))))
            command = rng.choice([delete(key), range_delete, *[write] * 4])
            commits.append(group.propose(leader, command))
        group.wait_for(commits[-1])
        for key in rng.choices(keys, k=20):
            leader.get(key)
    assert sum(hit_counts) > 500


@pytest.mark.parametrize("other_keys", [(), (b"x",)])
@pytest.mark.parametrize("by_snapshot", [False, True])
def test_hidden_key_without_slot_waits_for_later_change(
    other_keys: tuple[bytes, ...], *, by_snapshot: bool
) -> None:
    """Drop the key's slot while it is hidden, as happens after corruption."""
    group, leader = Group.settled(1)
    group.change(leader, put(b"k", b"old"))
    reader = warm(group, leader, b"k", *other_keys)
    publisher = leader.segment.publisher
    state_machine = leader.replica.state_machine
    first = state_machine.applied_index + 1
    # Entry `first` is committed, and changes `k` in the default namespace.
    publisher.invalidate(first, first, lambda: [(first, b"", (b"k",))])
    drop(publisher.cache, PREFIX + b"k")
    if by_snapshot:
        publisher.invalidate_all()
    else:
        publisher.invalidate(first + 1, first + 1, lambda: [(first + 1, b"", (b"k",))])
    state_machine.applied_index = first  # as if a slice ended there
    publisher.publish(state_machine, term=1)
    assert reader.read_under_lease(b"k") is None


@pytest.mark.parametrize(("is_settled", "may_share"), [(True, True), (False, True), (True, False)])
def test_key_is_added_only_if_settled_and_allowed(is_settled: bool, may_share: bool) -> None:
    _, leader, reader = create_leased_key(1)
    publisher = leader.segment.publisher
    publisher.restrict_shared_keys(lambda *_: may_share)
    for _ in range(2):
        publisher.record_read(b"", b"new", item(b"new", b"v"), is_settled=is_settled)
    assert (reader.read_under_lease(b"new") is not None) == (is_settled and may_share)


def test_hidden_key_stays_hidden_under_new_policy() -> None:
    _, leader, reader = create_leased_key(1)
    publisher, state_machine = leader.segment.publisher, leader.replica.state_machine
    index = state_machine.applied_index
    publisher.invalidate(index, index, lambda: [(index, b"", (b"k1",))])
    assert publisher.has_invalidated
    publisher.restrict_shared_keys(lambda *_: False)
    publisher.publish(state_machine, term=1)
    assert reader.read_under_lease(b"k1") is None


def test_keys_are_unreadable_until_all_are_cleared(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.cache_writer.key_publisher._CLEAR_BATCH", 1)
    _, leader, reader = create_leased_key(1)
    leader.segment.publisher.invalidate_all()
    leader.segment.publisher.publish(leader.replica.state_machine, term=1)
    assert reader.read_under_lease(b"k1") is reader.read_under_lease(b"k2") is None


def test_key_is_hidden_in_its_own_namespace() -> None:
    _, leader, reader = create_leased_key(1)
    publisher, index = leader.segment.publisher, leader.replica.state_machine.applied_index + 1
    cache_key = layout.cache_key_prefix(b"team") + b"k1"
    publisher.cache.put(cache_key, None)
    publisher.invalidate(index, index, lambda: [(index, b"team", (b"k1",))])
    assert publisher.cache.is_readable(cache_key) is False
    assert value_of(reader.read_under_lease(b"k1")) == b"old"


def test_lease_lookup_misses_on_deposed_leader() -> None:
    group, old = Group.settled(3)
    group.change(old, put(b"k", b"old"))
    reader = warm(group, old, b"k")
    assert value_of(reader.read_under_lease(b"k")) == b"old"
    group.cut_off(old.id)
    majority = [member for member in group.nodes.values() if member is not old]
    group.run(ELECTION_TIME)
    assert reader.read_under_lease(b"k") is None
    group.wait_until(lambda: group.leader() is not old)
    new = group.settle_among(*majority)
    assert isinstance(group.change(new, put(b"k", b"new")), Commit)
    assert reader.read_under_lease(b"k") is None
    assert value_of(reader.read_serializable(b"k")) == b"old"
    assert reader.read_serializable(b"k", 500 * MS) is None
    group.heal()
    newest = new.replica.state_machine.revision
    group.wait_until(lambda: old.replica.state_machine.revision == newest)
    assert value_of(reader.read_serializable(b"k")) == b"new"


@pytest.mark.parametrize("size", [1, 3])
def test_lease_and_age_are_renewed_while_read(size: int) -> None:
    group, leader = Group.settled(size)
    followers = group.followers()
    readers = [warm(group, member, b"k") for member in (leader, *followers)]
    sent = len(group.sent)
    for _ in range(100):
        assert readers[0].read_under_lease(b"k") is not None
        for reader in readers[1:]:
            reader.read_serializable(b"k", 200 * MS)
        group.run(TICK)
    for reader in readers[1:]:
        assert reader.read_serializable(b"k", 200 * MS) is not None
    messages_while_read = len(group.sent) - sent
    group.run(WANTED_NS + SECOND)
    sent = len(group.sent)
    group.run(100 * TICK)
    assert readers[0].read_under_lease(b"k") is None
    # A single node needs no messages to renew its lease.
    assert messages_while_read > (len(group.sent) - sent) * 1.2 or size == 1


def test_installed_snapshot_clears_cache() -> None:
    group, leader = Group.settled(3)
    lagging = group.followers()[0]
    group.change(leader, put(b"k", b"old"))
    reader = warm(group, lagging, b"k")
    assert value_of(reader.read_serializable(b"k")) == b"old"
    group.cut_off(lagging.id)
    group.change(leader, put(b"k", b"new"))
    for number in range(20):
        group.change(leader, put(b"%d" % number))
    leader.compact()
    state_machine = lagging.replica.state_machine
    group.heal()
    group.run(2 * SECOND)
    assert lagging.replica.state_machine is not state_machine
    assert reader.read_serializable(b"k") is None
    assert value_of(warm(group, lagging, b"k").read_serializable(b"k")) == b"new"


def test_too_many_changes_clear_cache() -> None:
    group, leader = Group.settled(1)
    group.change(leader, put(b"k", b"1"))
    group.change(leader, put(b"k", b"2"))
    reader = warm(group, leader, b"k")
    publisher = leader.segment.publisher
    later = leader.replica.state_machine.applied_index + 5000  # more than `_MAX_HIDDEN`
    publisher.invalidate(1, later, lambda: pytest.fail("the keys were read one by one"))
    assert reader.read_under_lease(b"k") is None
    publisher.publish(
        SimpleNamespace(
            applied_index=later, revision=3, compacted_revision=1, changed_since=lambda *_: None
        ),
        term=1,
    )
    assert reader.read_under_lease(b"k") is None
    assert publisher.stats().entries == 0


def test_cache_is_cleared_in_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("kvstore.kvd.cache_writer.key_publisher._CLEAR_BATCH", 2)
    monkeypatch.setattr("kvstore.kvd.cache_writer.key_publisher._MAX_CHANGED", 0)
    group, leader = Group.settled(1)
    names = [b"k%d" % number for number in range(7)]
    for name in names:
        group.change(leader, put(name, b"old"))
    reader = warm(group, leader, *names)
    publisher = leader.segment.publisher
    change(group, leader, CHANGES["a deleted range"]())
    assert 0 < publisher.stats().entries < 7
    assert [reader.read_under_lease(name) for name in names] == [None] * 7
    group.change(leader, put(b"k5", b"new"))
    leader.get(b"k5")
    leader.get(b"k5")
    # No key is added until the whole cache has been cleared.
    assert reader.read_under_lease(b"k5") is None
    group.run(5 * TICK)
    assert publisher.stats().entries == 0
    for name in names:  # one by one, since keys may replace each other's ghosts
        leader.get(name)
        leader.get(name)
    assert [value_of(reader.read_under_lease(name)) for name in names] == [
        {b"k1": b"", b"k5": b"new"}.get(name, b"old") for name in names
    ]


@pytest.mark.parametrize("memo_keys", [0, 8])
def test_readers_report_hits_and_misses(memo_keys: int) -> None:
    group, leader = Group.settled(1)
    warm(group, leader, b"k")
    reader = leader.reader(memo_keys=memo_keys)
    before = leader.segment.publisher.stats()
    for _ in range(1000):
        assert reader.read_under_lease(b"k") is not None
        reader.read_under_lease(b"not cached")
    group.run(2 * TICK)
    after = leader.segment.publisher.stats()
    # Readers report hits in batches, and misses at once.
    assert after.hits - before.hits == pytest.approx(1000, abs=70)
    assert after.misses - before.misses == pytest.approx(1000, abs=5)


@pytest.mark.parametrize("size", [1, 3])
def test_hit_matches_published_state(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check hits against the published state throughout, even mid-write and before each send."""
    group, leader = Group.settled(size)
    group.change(leader, put(b"k", b"0"))
    reader = warm(group, leader, b"k", b"absent")
    replica = leader.replica
    revisions: list[int] = []

    def check() -> None:
        state = published_state(reader)
        assert state is not None
        for key in (b"k", b"absent"):
            hit = reader.read_under_lease(key)
            if hit is not None:
                revisions.append(state[0])
                item = replica.state_machine.get(b"", key, state[0])
                assert value_of(hit) == (b"" if item is None else item.value)

    pack = layout.pack_record

    def watched_pack(*record: Any) -> bytes:
        check()  # between two writes
        return pack(*record)

    monkeypatch.setattr(layout, "pack_record", watched_pack)
    call_before_send(monkeypatch, group, lambda _: check())
    for number in range(10):
        for key in (b"k", b"absent", b"another"):
            group.change(leader, put(key, b"%d" % number))
            check()
        group.change(leader, delete(b"absent"))
        check()
    assert len(set(revisions)) > 20
    state_machine, raft = replica.state_machine, replica.raft
    group.run(2 * TICK)
    state = (
        state_machine.revision,
        state_machine.compacted_revision,
        state_machine.applied_index,
        raft.term,
    )
    assert published_state(reader) == state
