"""Hash tables and segments in shared memory, also while processes are killed."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ipc_suite import DELETE
from ipc_suite.base.kernel_objects import is_unused_key
from ipc_suite.base.named_object import clean
from ipc_suite.errors import (
    ClosedError,
    DataTooLargeError,
    IpcError,
    ObjectExistsError,
    ObjectFullError,
    ObjectNotFoundError,
)
from ipc_suite.memory import hash_table
from ipc_suite.memory.hash_table import HashTable
from ipc_suite.memory.segment import SystemVSegment
from tests.ipc_suite.conftest import EACH_STEP
from tests.support.environment.ipc_packages import needs_sysv_ipc
from tests.support.processes.breakpoints import fork, killed_at_each_step, was_killed

pytestmark = pytest.mark.usefixtures("discard")

KEYS = st.binary(max_size=2)


@given(st.lists(st.tuples(KEYS, st.none() | st.binary(max_size=9)), max_size=60))
def test_table_behaves_like_dict(steps: list[tuple[bytes, bytes | None]]) -> None:
    """Set a key in each step, or delete it if the value is None."""
    expected: dict[bytes, bytes] = {}
    with HashTable(f"{os.getpid()}-model", capacity=5, item_size=9, persistent=False) as table:
        for key, value in steps:
            if value is None:
                assert table.pop(key, None) == expected.pop(key, None)
            elif len(key) + len(value) > 9:
                with pytest.raises(DataTooLargeError):
                    table[key] = value
            elif len(expected) == 5 and key not in expected:
                with pytest.raises(ObjectFullError):
                    table[key] = value
            else:
                table[key] = expected[key] = value
            assert table.get(key) == expected.get(key)
            assert dict(table.items()) == expected
            assert len(table) == len(expected)


def test_update_value_returns_new_value(name: str) -> None:
    with HashTable(name) as table:
        assert table.update_value("n", lambda old: str(int(old or 0) + 1)) == "1"
        assert table.setdefault("n", "2") == b"1"
        with pytest.raises(TypeError, match="returned None for a key that exists"):
            table.update_value("n", lambda _: None)
        assert "n" in table
        assert table.update_value("missing", lambda _: None) is None
        assert table.update_value("n", lambda _: DELETE) is DELETE
        assert table.setdefault("n", "2") == b"2"
        with pytest.raises(TypeError, match="expected str or bytes, not dict"):
            table["n"] = {"a": 1}


def test_assigning_none_is_rejected(name: str) -> None:
    with HashTable(name) as table:
        table["key"] = "value"
        with pytest.raises(TypeError, match="expected str or bytes, not NoneType"):
            table["key"] = None  # type: ignore[assignment]
        assert table["key"] == b"value"


def test_clear_survives_concurrent_delete(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Delete a key just after `clear` has listed the keys, which it must do only once."""
    with HashTable(name) as table, HashTable(name) as same_table:
        table.update({"a": "1", "b": "2", "c": "3"})
        copies = []

        def copy_then_delete() -> dict[bytes, bytes]:
            copies.append(same_table.copy())
            same_table.pop(next(iter(copies[-1]), b""), None)
            return copies[-1]

        monkeypatch.setattr(table, "copy", copy_then_delete)
        table.clear()
        assert same_table.copy() == {}
        assert len(copies) == 1


REOPEN_WITHOUT_CLOSING = """
import resource
from ipc_suite import DELETE, HashTable, SystemVSegment
resource.setrlimit(resource.RLIMIT_NOFILE, (100, 100))
def store():
    HashTable(NAME, persistent=False)["today"] = "1"
    SystemVSegment(NAME, 10, persistent=False).memory[:4] = b"here"
for _ in range(2000):
    store()
with HashTable(NAME, persistent=False), SystemVSegment(NAME, persistent=False):
    pass  # this closes no other objects
print(HashTable(NAME)["today"], bytes(SystemVSegment(NAME).memory[:4]))
"""


@pytest.mark.deep
@needs_sysv_ipc
def test_unclosed_table_keeps_its_data(name: str) -> None:
    """Open the objects 2,000 times without closing them, which must not use up descriptors."""
    argv = [sys.executable, "-c", REOPEN_WITHOUT_CLOSING.replace("NAME", repr(name))]
    assert subprocess.check_output(argv) == b"b'1' b'here'\n"


@EACH_STEP
def test_killed_writer_leaves_valid_table(name: str, kind: str) -> None:
    initial = {b"a": b"1", b"b": b"2", b"c": b"3"}

    with HashTable(name, capacity=4, item_size=8) as table:

        def write() -> None:
            table[b"a"] = b"new"
            table[b"d"] = b"4"
            del table[b"b"]

        stages = [
            initial,
            initial | {b"a": b"new"},
            initial | {b"a": b"new", b"d": b"4"},
            {b"a": b"new", b"c": b"3", b"d": b"4"},
        ]
        table.update(initial)
        reached_stages = []
        for _ in killed_at_each_step(write, code=hash_table.__file__, kind=kind):
            reached_stages.append(stages.index(table.copy()))
            table.clear()
            table.update({bytes([number]): b"full" for number in range(4)})  # no cell is lost
            table.clear()
            table.update(initial)
        assert reached_stages == sorted(reached_stages)
        assert {*reached_stages} == {0, 1, 2, 3}


def test_concurrent_updates_are_not_lost(name: str) -> None:
    with HashTable(name) as table:

        def count() -> None:
            with HashTable(name) as same_table:
                for number in range(2000):
                    key = b"%d" % (number % 7)
                    same_table.update_value(key, lambda old: b"%d" % (int(old or 0) + 1))

        children = [fork(count) for _ in range(4)]
        assert not any(map(was_killed, children))
        assert sum(map(int, table.values())) == 8000


def test_failed_update_changes_nothing(name: str) -> None:
    with HashTable(name) as table:
        table[b"key"] = b"value"
        with pytest.raises(ZeroDivisionError):
            table.update_value(b"key", lambda _: b"%d" % (1 // 0))
        with pytest.raises(KeyError):
            del table[b"missing"]
        assert table.copy() == {b"key": b"value"}
    with pytest.raises(ValueError, match="cannot have capacity=0"):
        HashTable(name, 0)


def test_table_limits_must_match(name: str) -> None:
    """Open a table with other limits, which happen to need the same amount of memory."""
    with (
        HashTable(name, 19, 24),
        pytest.raises(ObjectExistsError, match="capacity=19 and item_size=24, not 9 and 64"),
    ):
        HashTable(name, 9, 64)


def test_limit_errors_advise_recreating_table(name: str) -> None:
    advice = f"discard its data with `ipc_suite clean --persistent {name}`"
    with HashTable(name, capacity=1, item_size=2) as table:
        table["a"] = "1"
        with pytest.raises(DataTooLargeError, match=advice):
            table["a"] = "12"
        with pytest.raises(ObjectFullError, match=advice):
            table["b"] = "1"
    with pytest.raises(ObjectExistsError, match=advice):
        HashTable(name, capacity=2, item_size=3)
    clean(name, persistent=True)
    with HashTable(name, capacity=2, item_size=3) as table:
        table.update({"a": "12", "b": "1"})


CREATE_SEGMENT_AND_DIE = """
import os, signal, sys
from ipc_suite.memory.segment import SystemVSegment
segment = SystemVSegment(sys.argv[1], 10, persistent=False)
segment.memory[:4] = b"here"
print(segment.key)
sys.stdout.flush()
os.kill(os.getpid(), signal.SIGKILL)
"""


@needs_sysv_ipc
def test_temporary_segment_is_removed_with_last_user(name: str) -> None:
    with (
        SystemVSegment(name, 10, persistent=False) as first,
        SystemVSegment(name, persistent=False) as second,
    ):
        first.memory[:5] = b"hello"
        assert bytes(second.memory) == b"hello" + bytes(5)
        with pytest.raises(ObjectExistsError, match="different size"):
            SystemVSegment(name, 11)
    first.close()
    assert is_unused_key("sysv-memory", first.key)
    with pytest.raises(ObjectNotFoundError):
        SystemVSegment(name)
    with pytest.raises(IpcError, match="no room"):
        SystemVSegment(name, 1 << 60)


@needs_sysv_ipc
def test_closed_segment_stays_attached_for_views(name: str) -> None:
    with SystemVSegment(name, 10, persistent=False) as segment:
        view = segment.memory[:5]
        view[:] = b"hello"
    assert bytes(view) == b"hello"
    mapping = f"/SYSV{segment.key:08x}"
    assert mapping in Path("/proc/self/maps").read_text()
    del view
    assert mapping not in Path("/proc/self/maps").read_text()


@needs_sysv_ipc
def test_temporary_segment_of_killed_process_is_replaced(name: str) -> None:
    argv = [sys.executable, "-c", CREATE_SEGMENT_AND_DIE, name]
    key = int(subprocess.run(argv, stdout=subprocess.PIPE, check=False).stdout)
    assert not is_unused_key("sysv-memory", key)
    with SystemVSegment(name, 10) as segment:
        assert bytes(segment.memory) == bytes(10)
        assert is_unused_key("sysv-memory", key)


@needs_sysv_ipc
def test_untouched_segment_takes_no_memory(name: str) -> None:
    with SystemVSegment(name, 1 << 20) as segment:
        titles, *rows = map(str.split, Path("/proc/sysvipc/shm").read_text().splitlines())
        (row,) = (row for row in rows if row[0] == str(segment.key))
        assert row[titles.index("rss")] == "0"


@needs_sysv_ipc
def test_removed_segment_is_reported(name: str) -> None:
    import sysv_ipc

    with SystemVSegment(name, 10) as segment:
        memory = sysv_ipc.SharedMemory(segment.key)
        memory.detach()
        memory.remove()
        with pytest.raises(ClosedError, match="set RemoveIPC=no"):
            SystemVSegment(name)
