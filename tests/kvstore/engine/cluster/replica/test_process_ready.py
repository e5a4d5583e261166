"""The order in which the parts of a `Ready` are processed."""

from __future__ import annotations

from collections.abc import Sequence

import pytest

from kvstore._generated import raft
from kvstore.engine.cluster.replica.process_ready import process_ready
from kvstore.raft.errors import InvariantError
from kvstore.raft.ready import Append, Ready, SoftState
from kvstore.raft.state import ReadState
from tests.kvstore import records

pytestmark = pytest.mark.core

SELF = 1


def message(kind: int, to: int = 2) -> raft.message:
    return records.message(kind, to, SELF, term=3)


VOTE = message(raft.MESSAGE_VOTE)
HEARTBEAT = message(raft.MESSAGE_HEARTBEAT, 3)


class Recorder:
    """A fake `ReadyHandler` that records the order of the calls."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, object]] = []

    def invalidate(self, ready: Ready) -> None:
        self.calls.append(("invalidate", ready.committed_entries))

    def on_leader_changed(self, soft_state: SoftState) -> None:
        self.calls.append(("on_leader_changed", soft_state.lead))

    def send(self, messages: Sequence[raft.message]) -> None:
        self.calls.append(("send", tuple(messages)))

    def append(self, append: Append, votes: Sequence[raft.message], *, must_sync: bool) -> None:
        self.calls.append(("append", (tuple(votes), must_sync)))

    def apply(self, entries: Sequence[raft.entry]) -> None:
        self.calls.append(("apply", entries))

    def permit_reads(self, read_states: Sequence[ReadState]) -> None:
        self.calls.append(("permit_reads", tuple(read_states)))

    def install_snapshot(self, snapshot: raft.snapshot_metadata) -> None:
        self.calls.append(("install_snapshot", snapshot))


EMPTY_APPEND = Append(entries=(), hard_state=None, snapshot=None, responses=(), stored=None)


def ready(*messages: raft.message, append: bool = False) -> Ready:
    return Ready(
        soft_state=None,
        hard_state=None,
        read_states=(),
        entries=(),
        snapshot=None,
        committed_entries=(),
        messages=messages,
        must_sync=True,
        append=EMPTY_APPEND if append else None,
    )


def test_votes_wait_for_the_durable_append() -> None:
    handler = Recorder()
    process_ready(ready(VOTE, HEARTBEAT, append=True), handler)
    assert handler.calls == [("send", (HEARTBEAT,)), ("append", ((VOTE,), True))]
    with pytest.raises(InvariantError):
        process_ready(ready(VOTE), Recorder())
