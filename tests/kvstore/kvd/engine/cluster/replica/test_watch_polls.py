"""The long polls of a replica: a change wakes those that watch its keys, and costs no others."""

import gc
import sys
from collections import Counter
from collections.abc import Callable
from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.kvd.engine.cluster.replica.watch_polls import Poll, WatchPolls
from kvstore.kvd.mvcc import events
from kvstore.kvd.mvcc.keyspace import covers
from kvstore.kvd.mvcc.range_index import RangeIndex
from kvstore.kvd.mvcc.state_machine import StateMachine
from tests.kvstore import changes
from tests.kvstore.changes import interval, prefix, single, watch_args
from tests.kvstore.kvd.engine.cluster.replica.group import MS, Group, put
from tests.kvstore.kvd.mvcc.state_machines import apply

KEYS = st.lists(st.sampled_from(b"\0ab\xff"), max_size=3).map(bytes)


SPANS = st.tuples(KEYS, st.none() | KEYS.filter(bool))


@given(st.lists(st.sets(SPANS, min_size=1, max_size=3), min_size=8), st.sets(KEYS), st.randoms())
def test_index_finds_a_covering_range(watches: list[Any], keys: set[bytes], rng: Random) -> None:
    index: RangeIndex[int] = RangeIndex(rng.randrange)
    for number, spans in enumerate(watches):
        index.add(spans, number)
    for first, removed in enumerate(watches):
        for key in keys:
            assert index.find(key) in (
                [
                    number
                    for number, spans in enumerate(watches)
                    if number >= first and any(covers(span, key) for span in spans)
                ]
                or [None]
            )
            all_spans = set().union(*watches[first:])
            assert Counter(index.find_spans(key)) == {s: 1 for s in all_spans if covers(s, key)}
        index.remove(removed, first)
    assert index.is_empty


class WatchedStore:
    """A state machine with polls. Its clock advances by a millisecond each time that it is read."""

    def __init__(self) -> None:
        self.state_machine = StateMachine()
        self.scheduled: list[Callable[[], None]] = []
        self.responses: list[Any] = []
        self.clock = SimpleNamespace(now=count(step=MS).__next__)
        interfaces: Any = SimpleNamespace(
            clock=self.clock,
            scheduler=SimpleNamespace(call_soon=self.scheduled.append),
            random_below=Random(0).randrange,  # noqa: S311 (repeatable)
        )
        self.polls = WatchPolls(self.state_machine, interfaces)

    def watch(self, *ranges: kv.kv_key_range, revision: int = 0, **fields: Any) -> Any:
        position = kv.kv_watch_position(revision or self.state_machine.revision + 1, offset=0)
        return self.polls.start(watch_args(*ranges, **fields), position, self.responses.append)

    def put(self, key: bytes) -> None:
        apply(self.state_machine, changes.put(key))
        self.run_scheduled()

    def run_scheduled(self) -> None:
        while self.scheduled:
            self.scheduled.pop()()


def count_lines(work: Callable[[], object]) -> int:
    """Return the number of lines of Python that `work` runs."""
    lines = count()

    def trace(*_: object) -> Any:
        next(lines)
        return trace

    previous = sys.gettrace()
    gc.disable()  # finalizers would count, too
    sys.settrace(trace)
    try:
        work()
    finally:
        sys.settrace(previous)
        gc.enable()
    return next(lines)


@pytest.mark.parametrize(
    "watch",
    [
        lambda store, name: store.watch(single(name)),
        lambda store, name: store.watch(prefix(name + b"/")),
        lambda store, name: store.watch(interval(name + b"/a", name + b"/z")),
        lambda store, name: store.watch(prefix(b"key"), namespace=name),
        lambda store, name: store.watch(interval(b"x" + name, b"y")),
        lambda store, name: store.watch(interval(b"a", name)),
        lambda store, name: store.watch(prefix(b"key/" + bytes(int(name[4:])) + b"/")),
    ],
    ids=["keys", "prefixes", "intervals", "namespaces", "nested above", "nested below", "lengths"],
)
def test_put_costs_hardly_more_with_more_watchers(watch: Any) -> None:
    def cost(watchers: int) -> int:
        store = WatchedStore()
        store.watch(single(b"key/watched"))
        for number in range(watchers):
            watch(store, b"key/%04d" % number)
        lines = count_lines(lambda: store.put(b"key/watched"))
        assert [len(ok.events) for ok in store.responses] == [1]
        return lines

    assert cost(2000) <= cost(2) + 100  # a few lines for each level of the tree


def test_late_watch_does_not_read_changes_of_other_keys() -> None:
    """After a failover, each idle watch comes with a position that is some seconds old."""

    def cost(other_changes: int) -> int:
        store = WatchedStore()
        for key in (b"a/1", *(b"other",) * other_changes, b"a/2"):
            store.put(key)
        lines = count_lines(lambda: (store.watch(prefix(b"a/"), revision=1), store.run_scheduled()))
        assert [event.item.key for event in store.responses[0].events] == [b"a/1", b"a/2"]
        return lines

    assert cost(4000) == cost(2000)


def test_many_polls_respond_in_slices() -> None:
    store = WatchedStore()
    for _ in range(100):
        store.watch(single(b"key"), prefix(b"k"))
    apply(store.state_machine, changes.put(b"key"))
    while not store.responses:
        store.scheduled.pop()()
    assert 0 < len(store.responses) < 10
    store.run_scheduled()
    assert [len(ok.events) for ok in store.responses] == [1] * 100


def test_only_equal_polls_share_their_events() -> None:
    store = WatchedStore()
    store.put(b"key")
    for flags in (0, 0, kv.KV_PREVIOUS):
        store.watch(single(b"key"), flags=flags)
    store.clock.now = lambda: 0  # one slice is enough
    store.put(b"key")
    first, second, with_previous = store.responses
    assert first is second
    assert (first.events[0].previous, with_previous.events[0].previous.key) == (None, b"key")


def test_polls_that_are_far_behind_come_last_and_can_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "MAX_COMPARISONS", 10)
    store = WatchedStore()
    for _ in range(1100):
        store.put(b"old")
    ends = [store.watch(revision=1, flags=kv.KV_WATCH_NO_PUTS) for _ in range(50)]
    store.watch(single(b"new"))
    apply(store.state_machine, changes.put(b"new"))
    store.scheduled.pop()()
    assert [len(ok.events) for ok in store.responses] == [1]
    for end in ends:
        end()
    store.run_scheduled()
    assert [ok.next.revision < 100 for ok in store.responses] == [False] + [True] * 50


def test_ended_poll_returns_newest_position_and_is_freed() -> None:
    store = WatchedStore()
    ends = [store.watch(single(b"idle"), flags=kv.KV_WATCH_NO_PUTS) for _ in range(3)]
    store.put(b"idle")
    store.put(b"other")
    while ends:
        ends[-1]()
        ends.pop()()  # a second call does nothing
    store.run_scheduled()
    assert store.responses == [kv.kv_watch_ok((), kv.kv_watch_position(4, offset=0))] * 3
    assert not any(type(poll) is Poll and poll.callback == store.responses.append
                   for poll in gc.get_objects())  # fmt: skip
    assert (store.polls.sleeping, store.state_machine.store.on_change) == ({}, None)


def test_poll_that_ends_after_its_change_has_the_event() -> None:
    store = WatchedStore()
    end = store.watch(single(b"key"))
    apply(store.state_machine, changes.put(b"key"))
    end()
    store.run_scheduled()
    assert [len(ok.events) for ok in store.responses] == [1]


def test_polls_get_the_events_of_a_snapshot() -> None:
    group, leader = Group.settled(3)
    follower = group.followers()[0]
    responses: list[Any] = []
    position = kv.kv_watch_position(follower.replica.state_machine.revision + 1, offset=0)
    for key in (b"in the snapshot", b"later"):
        follower.replica.start_watch(watch_args(single(key)), position, responses.append)
    old_state = follower.replica.state_machine
    group.cut_off(follower.id)
    group.change(leader, put(b"in the snapshot"))
    leader.compact()
    group.heal()
    group.wait_until(lambda: responses)
    assert follower.replica.state_machine is not old_state
    group.change(leader, put(b"later"))
    group.wait_until(lambda: len(responses) == 2)
    assert [ok.events[0].item.key for ok in responses] == [b"in the snapshot", b"later"]


def test_stopping_replica_rejects_polls() -> None:
    _, leader = Group.settled(1)
    responses: list[Any] = []
    position = kv.kv_watch_position(leader.replica.state_machine.revision + 1, offset=0)
    leader.replica.start_watch(watch_args(single(b"a"), prefix(b"b")), position, responses.append)
    leader.replica.stop()
    assert [error.code for error in responses] == [kv.KV_UNAVAILABLE]
