"""The copy behind a view, read and written at every instruction of the other side."""

import sys
from collections.abc import Callable
from itertools import count
from types import FrameType
from typing import Any

import pytest

from kvstore import Event, Item
from kvstore.client.base.validation import key_range
from kvstore.client.calls.view_cursor import KeyCopy, ViewCursor

pytestmark = pytest.mark.core

STATES = ({b"a": 1, b"b": 1, b"c": 1}, {b"a": 2, b"c": 1, b"d": 2, b"e": 2}, {b"b": 3, b"d": 3})
"""The keys at revisions 1 to 3, with their `mod_revision`."""


def advance(copy: KeyCopy) -> None:
    """Apply the next revision."""
    revision = copy.version.revision + 1
    old, new = ({}, *STATES)[revision - 1 : revision + 1]
    events = [
        Event("put" if key in new else "delete", Item(key, b"", 0, revision, 0, 0), None)
        for key in sorted(old | new, reverse=True)
        if old.get(key) != new.get(key)
    ]
    copy.apply(events, revision)


def revisions(items: dict[bytes, Item]) -> dict[bytes, int]:
    assert list(items) == sorted(items)
    return {key: item.mod_revision for key, item in items.items()}


def interleave[R](function: Callable[[], R], interruption: Callable[[], object]) -> R:
    """Call `interruption` before each instruction of `function`, as another thread could."""

    def trace(frame: FrameType, event: str, _argument: object) -> Any:
        frame.f_trace_opcodes = True
        if event == "opcode":
            interruption()
        return trace

    previous = sys.gettrace()
    sys.settrace(trace)
    try:
        return function()
    finally:
        sys.settrace(previous)


def test_readers_and_forks_never_see_half_a_batch() -> None:
    cursor, seen = ViewCursor(key_range(prefix="")), []
    advance(cursor.copy)

    def read() -> None:
        for copy in cursor.copy, ViewCursor(key_range(prefix=""), parent=cursor).copy:
            state = STATES[copy.version.revision - 1]
            items = {key: item for key in (b"a", b"b", b"c", b"d", b"e") if (item := copy.get(key))}
            assert revisions(items) == revisions(copy.snapshot()) == state
            assert copy.version.size == len(state)
            assert {e.item.mod_revision for e in copy.version.unreported_events} == {
                copy.version.revision
            }
            seen.append(copy.version.revision)

    interleave(lambda: (advance(cursor.copy), advance(cursor.copy)), read)
    assert seen == sorted(seen)
    assert set(seen) == {1, 2, 3}


def snapshot_with_writes_at(step: int) -> tuple[dict[bytes, int], bool]:
    """Return a snapshot, and whether two revisions were applied at that instruction of it."""
    copy, steps = ViewCursor(key_range(prefix="")).copy, count()
    advance(copy)
    items = interleave(
        copy.snapshot, lambda: next(steps) == step and (advance(copy), advance(copy))
    )
    return revisions(items), copy.version.revision == 3


def test_snapshot_has_one_revision_whenever_the_writer_runs() -> None:
    snapshots = []
    for step in count():
        snapshot, has_written = snapshot_with_writes_at(step)
        if not has_written:
            break
        snapshots.append(snapshot)
    assert all(snapshot in STATES for snapshot in snapshots)
    assert (snapshots[0], snapshots[-1]) == (STATES[2], STATES[0])
