"""The duplicate request cache, compared with a simple model, and its limits."""

from __future__ import annotations

import pytest
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, rule

from rpcgen_py.runtime.protocol.duplicate_request_cache import (
    DROP,
    RUN,
    DuplicateRequestCache,
    Key,
    call_key,
)
from tests.rpcgen_py.runtime.wire.messages import call, words

pytestmark = pytest.mark.core

MAX_CALLS, MAX_BYTES, MAX_AGE = 3, 20, 10

keys = st.integers(0, 7).map(lambda address: (address, b"", 0))
replies = st.none() | st.binary(max_size=12)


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
        self.running = {k: start for k, start in self.running.items() if start > oldest}
        self.finished = {k: (end, v) for k, (end, v) in self.finished.items() if end > oldest}
        action = self.cache.begin(key, self.now)
        if key in self.finished:
            _, reply = self.finished[key]
            assert action == (DROP if reply is None else reply)
        elif key in self.running or len(self.running) == MAX_CALLS:
            assert action is DROP
        else:
            assert action is RUN
            self.running[key] = self.now

    @rule(key=keys, reply=replies)
    def finish(self, key: Key, reply: bytes | None) -> None:
        self.cache.finish(key, reply, self.now)
        if self.running.pop(key, None) is None:
            return
        self.finished[key] = self.now, reply
        while len(self.finished) > MAX_CALLS or self.reply_size() > MAX_BYTES:
            del self.finished[next(iter(self.finished))]

    @rule(key=keys)
    def abandon(self, key: Key) -> None:
        self.cache.abandon(key)
        self.running.pop(key, None)

    @rule(seconds=st.integers(0, MAX_AGE))
    def time_passes(self, seconds: int) -> None:
        self.now += seconds

    def reply_size(self) -> int:
        return sum(len(reply or b"") for _, reply in self.finished.values())

    @invariant()
    def respects_limits(self) -> None:
        assert len(self.cache) == len(self.running) + len(self.finished) <= 2 * MAX_CALLS
        assert self.cache._bytes == self.reply_size() <= MAX_BYTES  # noqa: SLF001


TestCalls = Calls.TestCase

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
def test_different_calls_have_different_keys(address: object, data: bytes) -> None:
    """Change one of the fields that identify a call (rule 26 of docs/rpc/wire.md)."""
    assert call_key(address, data) != call_key(CLIENT, DATA)


def test_equal_calls_have_equal_keys() -> None:
    assert call_key(CLIENT, DATA) == call_key(tuple(CLIENT), bytes(bytearray(DATA)))
