"""The duplicate request cache, compared with a simple model, and its limits."""

import random
from collections import Counter
from collections.abc import Callable

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from rpcgen_py.runtime.protocol.duplicate_request_cache import (
    DROP,
    ENTRY_SIZE,
    RUN,
    DuplicateRequestCache,
    Key,
    call_key,
)
from tests.rpcgen_py.runtime.wire.messages import call, words

pytestmark = pytest.mark.core

MAX_CALLS, MAX_BYTES, MAX_AGE = 3, 8 * ENTRY_SIZE, 10

keys = st.tuples(st.tuples(st.integers(0, 1), st.integers(0, 2)), st.just(b""), st.integers(0, 3))
replies = st.none() | st.sampled_from([1, 30, ENTRY_SIZE, 5 * ENTRY_SIZE]).map(bytes)


class Calls(RuleBasedStateMachine):
    """Random calls, compared with two dicts of running and finished calls, oldest first."""

    def __init__(self) -> None:
        super().__init__()
        self.cache = DuplicateRequestCache(MAX_CALLS, MAX_BYTES, MAX_AGE)
        self.now = 0
        self.running: dict[Key, int] = {}
        self.finished: dict[Key, tuple[int, bytes | None]] = {}

    @rule(key=keys)
    def begin(self, key: Key) -> None:
        oldest = self.now - MAX_AGE
        self.finished = {k: (end, v) for k, (end, v) in self.finished.items() if end > oldest}
        action = self.cache.begin(key, self.now)
        is_full = len(self.running) == MAX_CALLS
        if key in self.finished:
            _, reply = self.finished[key]
            assert action == (DROP if reply is None else reply)
        elif key in self.running or (is_full and min(self.running.values()) > oldest):
            assert action is DROP
        else:
            assert action is RUN
            if is_full:
                del self.running[next(iter(self.running))]
            self.running[key] = self.now

    @rule(key=keys, reply=replies)
    def finish(self, key: Key, reply: bytes | None) -> None:
        self.cache.finish(key, reply, self.now)
        if self.running.pop(key, None) is None:
            return
        self.finished[key] = self.now, reply
        evicted = self.finished.keys() - self.cache._finished.keys()  # noqa: SLF001
        assert bool(evicted) == (self.sizes()[()] > MAX_BYTES)
        for address in {address for address, _, _ in evicted}:
            is_kept = [k not in evicted for k in self.finished if k[0] == address]
            assert is_kept == sorted(is_kept), "a socket loses its oldest replies"
        self.finished = {k: v for k, v in self.finished.items() if k not in evicted}

    @rule(key=keys, reply=replies)
    def run(self, key: Key, reply: bytes | None) -> None:
        self.begin(key)
        self.finish(key, reply)

    @rule(key=keys)
    def abandon(self, key: Key) -> None:
        self.cache.abandon(key)
        self.running.pop(key, None)

    @rule(seconds=st.integers(0, MAX_AGE))
    def time_passes(self, seconds: int) -> None:
        self.now += seconds

    def sizes(self) -> Counter[tuple[object, ...]]:
        """Return the sizes of the cache, each host and each socket, by their addresses."""
        sizes: Counter[tuple[object, ...]] = Counter()
        for (address, _, _), (_, reply) in self.finished.items():
            for length in range(3):
                sizes[address[:length]] += ENTRY_SIZE + len(reply or b"")
        return sizes

    @invariant()
    def holds_nothing_else(self) -> None:
        hosts, sizes = self.cache._hosts, self.sizes()  # noqa: SLF001
        assert hosts.size == sizes.pop((), 0) <= MAX_BYTES
        for parent in (hosts, *hosts.members.values()):
            ranked = {(rank, member) for rank, row in parent.ranks.items() for member in row}
            assert ranked == {(m.rank, m) for m in parent.members.values() if m.rank}
            for name, member in parent.members.items():
                prefix = (name,) if parent is hosts else name
                assert member.size == sizes.pop(prefix)
                held = [key for key in self.finished if key[0][: len(prefix)] == prefix]
                assert list(member.replies.values()) == held
                assert member.rank == (len(held) * member.size * 8 // MAX_BYTES).bit_length()
        assert not sizes


TestCalls = Calls.TestCase


def complete(cache: DuplicateRequestCache, key: Key, reply: bytes) -> None:
    assert cache.begin(key, 0) is RUN
    cache.finish(key, reply, 0)


@pytest.mark.parametrize("size", [32, 8800])
@pytest.mark.parametrize(
    "busy_address",
    [
        lambda _: ("here", 2),
        lambda n: ("here", 2 + n % 8),
        lambda n: ("there", n),
        lambda n: (n % 8, n),
    ],
    ids=["one socket", "several sockets", "another host", "several hosts"],
)
def test_busy_caller_evicts_only_its_own_replies(
    busy_address: Callable[[int], tuple[object, int]], size: int
) -> None:
    cache = DuplicateRequestCache(max_bytes=2000 * ENTRY_SIZE)
    quiet_keys = [(("here", 1), b"", n) for n in range(10)]
    for number in range(5000):
        if number == 2500:  # the cache is full by now
            for key in quiet_keys:
                complete(cache, key, b"paid")
        busy_key = busy_address(number), b"", number
        complete(cache, busy_key, bytes(size))
        assert cache.begin(busy_key, 0) == bytes(size)
    assert [cache.begin(key, 0) for key in quiet_keys] == [b"paid"] * 10


def test_few_huge_replies_do_not_evict_small_ones() -> None:
    cache, quiet_keys = DuplicateRequestCache(), [(("here", 1), b"", n) for n in range(100)]
    for key in quiet_keys:
        complete(cache, key, b"paid")
    for number, size in enumerate([1 << 20] * 40 + [1 << 25]):
        complete(cache, (("here", 2), b"", number), bytes(size))
    assert {cache.begin(key, 0) for key in quiet_keys} == {b"paid"}


@pytest.mark.parametrize(
    "address", [lambda n: ("here", n), lambda n: (n, 1)], ids=["sockets", "hosts"]
)
def test_quiet_callers_lose_the_oldest_replies(
    address: Callable[[int], tuple[object, int]],
) -> None:
    """Neither a larger reply, nor a few of them, nor a reused port changes the order."""
    rng = random.Random(1)  # noqa: S311 (not for security)
    cache = DuplicateRequestCache(max_bytes=2000 * ENTRY_SIZE)
    history = [(address(rng.randrange(4000)), b"", number) for number in range(5000)]
    for key in history:
        complete(cache, key, bytes(rng.choices([32, 8000], [50, 1])[0]))
    is_kept = [cache.begin(key, 0) is not RUN for key in history]
    assert is_kept == sorted(is_kept)
    assert 1500 < sum(is_kept) < 2000


def test_default_size_has_room_for_every_ephemeral_port() -> None:
    cache = DuplicateRequestCache()
    port_keys = [(("here", port), b"", 0) for port in range(32768, 61000)]
    for key in port_keys:
        cache.begin(key, 0)
        cache.finish(key, bytes(100), 0)
    assert cache.begin(port_keys[0], 0) == bytes(100)


def test_long_call_is_not_run_again() -> None:
    cache, key = DuplicateRequestCache(), (("here", 1), b"", 0)
    assert [cache.begin(key, now) for now in (0, 3600)] == [RUN, DROP]


CLIENT = ("192.0.2.1", 1000)
DATA = call(1, 2, 3, words(4), xid=5)


@pytest.mark.parametrize(
    ("address", "data"),
    [
        (("192.0.2.1", 1001), DATA),
        (("192.0.2.2", 1000), DATA),
        (CLIENT, call(1, 2, 3, words(4), xid=6)),
        (CLIENT, call(9, 2, 3, words(4), xid=5)),
        (CLIENT, call(1, 9, 3, words(4), xid=5)),
        (CLIENT, call(1, 2, 9, words(4), xid=5)),
        (CLIENT, call(1, 2, 3, words(9), xid=5)),
        (CLIENT, DATA + b"more"),
    ],
)
def test_different_calls_have_different_keys(address: tuple[str, int], data: bytes) -> None:
    """Change one of the fields that identify a call (rule 26 of docs/rpc/wire.md)."""
    assert call_key(address, data) != call_key(CLIENT, DATA)


def test_equal_calls_have_equal_keys() -> None:
    assert call_key(CLIENT, DATA) == call_key(tuple(CLIENT), bytes(bytearray(DATA)))
