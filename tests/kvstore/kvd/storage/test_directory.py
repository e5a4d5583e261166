"""The small files of a data directory, which reveal whether its log is missing or incomplete.

After any damage, a node either starts with all acknowledged data, or does not start.
"""

import errno
import fcntl
import os
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.recovery import (
    InitialCluster,
    Recovered,
    recover,
    rewrite_log,
)
from kvstore.kvd.storage.directory import (
    DirectoryLock,
    ExpectedLog,
    next_incarnation,
    read_expected_log,
    read_identity,
    read_last_led_term,
    read_shared_memory_id,
    remove_expected_log,
    write_expected_log,
    write_last_led_term,
    write_newest_segment,
    write_shared_memory_id,
)
from kvstore.kvd.storage.errors import (
    CorruptionError,
    DirectoryLockedError,
    DiskFullError,
    LogUnusableError,
    StorageError,
    directory_error_message,
)
from kvstore.kvd.storage.layout import LOG_DIRECTORY
from kvstore.kvd.storage.recovery import list_segments, read_log
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.vfs import OsVfs, Vfs
from kvstore.kvd.storage.wal import Wal
from tests.kvstore.cluster import python
from tests.kvstore.kvd import records
from tests.kvstore.kvd.storage.faulty_disk import Crash, FaultyDisk, FaultyFile

pytestmark = pytest.mark.core


def test_unfinished_new_file_is_ignored(tmp_path: Path) -> None:
    first = next_incarnation(OsVfs(), tmp_path, os.urandom)
    (tmp_path / "directory-id.new").write_bytes(b"half")
    assert next_incarnation(OsVfs(), tmp_path, os.urandom) == (first.directory_id, 2)
    assert [path.name for path in tmp_path.iterdir()] == ["directory-id"]


def test_directory_id_is_never_zero(tmp_path: Path) -> None:
    ids = iter((bytes(16), b"b" * 16))
    assert next_incarnation(OsVfs(), tmp_path, lambda _: next(ids)).directory_id == b"b" * 16


# A valid file has 24 bytes, and does not begin with 16 zeros.
@pytest.mark.parametrize("damaged", [b"", b"b" * 23, b"b" * 25, bytes(24)])
def test_damaged_identity_is_rejected(tmp_path: Path, damaged: bytes) -> None:
    (tmp_path / "directory-id").write_bytes(damaged)
    with pytest.raises(CorruptionError, match="directory-id"):
        next_incarnation(OsVfs(), tmp_path, os.urandom)


@pytest.mark.parametrize(
    ("error_number", "user", "advice"),
    [
        (
            errno.EACCES,
            4321,
            "Run the command as that user, or give it to user 4321: chown -R 4321",
        ),
        (errno.EACCES, os.geteuid(), "make it readable and writable: chmod -R u+rwX"),
        (errno.EIO, os.geteuid(), "check its file system"),
    ],
)
def test_error_does_not_suggest_another_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error_number: int, user: int, advice: str
) -> None:
    """The message must not suggest an empty directory, in which a node would forget its votes."""
    monkeypatch.setattr(os, "geteuid", lambda: user)
    (tmp_path / "wal").mkdir()
    error = OSError(error_number, os.strerror(error_number), str(tmp_path / "wal" / "file"))
    message = directory_error_message(error, tmp_path, "--data-dir")
    assert f"cannot use {tmp_path}/wal/file: {os.strerror(error_number)}; " in message
    assert advice in message
    assert "--data-dir" not in message


def test_unreadable_directory_may_hold_data(tmp_path: Path) -> None:
    error = PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(tmp_path))
    with patch.object(Path, "iterdir", side_effect=error):  # no mode would keep root out
        message = directory_error_message(error, tmp_path, "--data-dir")
    assert message.endswith(f"chmod -R u+rwX {tmp_path}")


def test_error_suggests_another_directory(tmp_path: Path) -> None:
    error = PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(tmp_path / "missing"))
    assert directory_error_message(error, tmp_path / "missing", "--data-dir").endswith(
        "; choose another directory with --data-dir"
    )


HOLD_LOCK = """
import sys, time
from pathlib import Path
from kvstore.kvd.storage.directory import DirectoryLock
with DirectoryLock(Path(sys.argv[1])):
    print("held", flush=True)
    sys.stdin.read()
"""


def test_lock_error_names_other_process(tmp_path: Path) -> None:
    command = [sys.executable, "-c", HOLD_LOCK, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout.readline() == b"held\n"
        for _ in range(2):
            with pytest.raises(
                DirectoryLockedError, match=f"in use by process {holder.pid}"
            ) as error_info:
                DirectoryLock(tmp_path)
            assert error_info.value.pid == holder.pid
        holder.kill()
        holder.wait()
        DirectoryLock(tmp_path).close()


def test_lock_holder_is_unknown_on_macos(tmp_path: Path) -> None:
    """Its `struct flock` has another layout, so the answer would be a wrong process id."""
    with (
        patch("kvstore.kvd.storage.directory.sys", SimpleNamespace(platform="darwin")),
        patch.object(fcntl, "lockf", side_effect=BlockingIOError),
        patch.object(fcntl, "fcntl", side_effect=AssertionError),
        pytest.raises(DirectoryLockedError, match="in use by another process"),
    ):
        DirectoryLock(tmp_path)


@pytest.mark.logs_traceback("DirectoryLockedError")
def test_second_lock_in_process_is_rejected(tmp_path: Path) -> None:
    """The failed attempt must not release the lock, as closing a second descriptor would."""
    with DirectoryLock(tmp_path):
        with pytest.raises(DirectoryLockedError) as error_info:
            DirectoryLock(tmp_path)
        assert error_info.value.pid == os.getpid()
        output = python(HOLD_LOCK, tmp_path)
        assert f"in use by process {os.getpid()}" in output.stderr
    lock = DirectoryLock(tmp_path)
    lock.close()
    lock.close()


@pytest.mark.parametrize("lose", [Path.unlink, lambda lock: lock.rename(lock.with_name("old"))])
@pytest.mark.logs_traceback("DirectoryLockedError")
def test_directory_stays_locked_without_lock_file(
    tmp_path: Path, lose: Callable[[Path], object]
) -> None:
    with DirectoryLock(tmp_path) as lock:
        lose(tmp_path / "lock")
        assert "in use by another process" in python(HOLD_LOCK, tmp_path).stderr
        assert lock.relock()
        assert not lock.relock()
        assert f"in use by process {os.getpid()}" in python(HOLD_LOCK, tmp_path).stderr


@pytest.mark.logs_traceback("DirectoryLockedError")
def test_directory_stays_locked_during_relock(tmp_path: Path) -> None:
    def open_file(*arguments: Any) -> int:
        assert "in use by another process" in python(HOLD_LOCK, tmp_path).stderr
        return os_open(*arguments)

    os_open = os.open
    with DirectoryLock(tmp_path) as lock:
        (tmp_path / "lock").unlink()
        with patch.object(os, "open", open_file):
            assert lock.relock()


@pytest.mark.core(False)
@pytest.mark.parametrize("number", [errno.ENOTSUP, errno.ENOLCK, errno.EINVAL, errno.EACCES])
@pytest.mark.logs_traceback("DirectoryLockedError")
def test_lock_without_directory_locks(tmp_path: Path, number: int) -> None:
    with (
        patch.object(fcntl, "flock", side_effect=OSError(number, os.strerror(number))),
        DirectoryLock(tmp_path),
    ):
        assert f"in use by process {os.getpid()}" in python(HOLD_LOCK, tmp_path).stderr


def test_forked_child_does_not_hold_lock(tmp_path: Path) -> None:
    lock = DirectoryLock(tmp_path)
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        os.close(writer)
        os.read(reader, 1)  # block until the parent closes the pipe
        os._exit(0)
    try:
        lock.close()
        DirectoryLock(tmp_path).close()
    finally:
        os.close(writer)
        os.close(reader)
        os.waitpid(child, 0)


def test_write_fails_after_directory_is_replaced(tmp_path: Path) -> None:
    directory = tmp_path / "node"
    directory.mkdir()
    with DirectoryLock(directory) as lock:
        vfs = OsVfs(lock.check)
        vfs.create(directory / "ours").close()
        directory.rename(tmp_path / "old")
        directory.mkdir()
        command = [sys.executable, "-c", HOLD_LOCK, str(directory)]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
            assert holder.stdout.readline() == b"held\n"
            (directory / "theirs").touch()
            for change in (
                lambda: vfs.create(directory / "ours"),
                lambda: vfs.open(directory / "theirs"),
                lambda: vfs.remove(directory / "theirs"),
                lambda: vfs.rename(directory / "theirs", directory / "ours"),
            ):
                with pytest.raises(OSError, match=f"in use by process {holder.pid}"):
                    change()


def test_last_led_term_is_read_back(tmp_path: Path) -> None:
    vfs = OsVfs()
    assert read_last_led_term(vfs, tmp_path) == 0
    for term in (3, 7):
        write_last_led_term(vfs, tmp_path, term)
        assert read_last_led_term(vfs, tmp_path) == term


def test_last_led_term_survives_interrupted_write(tmp_path: Path) -> None:
    vfs = OsVfs()
    (tmp_path / "led.new").write_bytes(b"half")
    write_last_led_term(vfs, tmp_path, 7)
    assert read_last_led_term(vfs, tmp_path) == 7


DIRECTORY = Path("/data")
CONFIG = NodeConfig(node_id=1, data_dir=DIRECTORY, segment_size=4096)
LOG = CONFIG.data_dir / LOG_DIRECTORY
FOUNDING = InitialCluster(77, (raft.member_info(1, "one:1", b"b" * raft.DIRECTORY_ID_SIZE),))
JOINING = InitialCluster(77, ())
"""The two kinds of first start: founding cluster 77, and joining it."""
VOTE = raft.hard_state(term=5, vote=2, commit=0)


def entry(index: int, size: int = 10) -> raft.entry:
    return records.entry(index, bytes(size), term=5)


def recover_node(disk: FaultyDisk, initial_cluster: InitialCluster | None = None) -> Recovered:
    return recover(CONFIG, disk, initial_cluster, new_salt=lambda: disk.random.getrandbits(32))


def expected_log(disk: Vfs) -> ExpectedLog:
    return read_expected_log(disk, DIRECTORY)


def remove_log(disk: FaultyDisk, kept_segments: int = 0) -> None:
    for segment in list_segments(disk, LOG)[kept_segments:]:
        disk.forget(segment.path)


def new_disk(seed: int = 1) -> FaultyDisk:
    disk = FaultyDisk(seed)
    disk.make_directory(DIRECTORY)
    disk.sync_directory(DIRECTORY.parent)
    return disk


def fill_log(disk: FaultyDisk) -> None:
    """Write a log of three segments."""
    with recover_node(disk, FOUNDING).wal as wal:
        for index in range(2, 5):
            wal.append([entry(index, 2500)], VOTE)
        assert wal.newest_segment == 3


@pytest.mark.parametrize("seed", range(6))
def test_small_files_survive_power_loss(seed: int) -> None:
    disk = new_disk(seed)
    for number in (1, 2):
        write_expected_log(disk, DIRECTORY, ExpectedLog(number, 0))
        disk.lose_power()
        write_newest_segment(disk, DIRECTORY, ExpectedLog(number, 1))
        write_shared_memory_id(disk, DIRECTORY, number)
        assert not disk.has_unsynced_writes
        disk.lose_power()
        assert expected_log(disk) == ExpectedLog(number, 1)
        assert read_shared_memory_id(disk, DIRECTORY) == number


def test_start_is_counted_on_full_disk() -> None:
    disk = new_disk()
    directory_id, _ = next_incarnation(disk, DIRECTORY, os.urandom)
    disk.capacity = disk.used
    assert next_incarnation(disk, DIRECTORY, os.urandom) == (directory_id, 2)
    assert not disk.has_unsynced_writes
    assert read_identity(disk, DIRECTORY) == (directory_id, 2)


def test_first_start_fails_on_full_disk() -> None:
    disk = new_disk()
    disk.capacity = 0
    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        next_incarnation(disk, DIRECTORY, os.urandom)


def test_start_fails_if_it_cannot_be_synced() -> None:
    disk = new_disk()
    identity = next_incarnation(disk, DIRECTORY, os.urandom)
    disk.sync_fails_in = 0
    with pytest.raises(OSError, match=os.strerror(errno.EIO)):
        next_incarnation(disk, DIRECTORY, os.urandom)
    assert read_identity(disk, DIRECTORY) == identity


def test_damaged_last_led_term_is_ignored() -> None:
    disk = new_disk()
    write_last_led_term(disk, DIRECTORY, 7)
    disk.put(DIRECTORY / "led", b"\1" + disk.files()[DIRECTORY / "led"][1:])
    assert read_last_led_term(disk, DIRECTORY) == 0


@pytest.mark.parametrize("seed", range(4))
def test_used_directory_without_expected_log_is_rejected(seed: int) -> None:
    disk = new_disk(seed)
    write_expected_log(disk, DIRECTORY, ExpectedLog(77, 4))
    if seed % 2:
        write_last_led_term(disk, DIRECTORY, 7)
    else:
        next_incarnation(disk, DIRECTORY, os.urandom)
    remove_expected_log(disk, DIRECTORY)
    disk.lose_power()
    with pytest.raises(CorruptionError, match="the file is missing"):
        expected_log(disk)


def test_each_new_segment_is_recorded() -> None:
    disk = new_disk()
    fill_log(disk)
    assert expected_log(disk) == ExpectedLog(77, segment=3)


@pytest.mark.parametrize("kept_segments", [0, 1, 2])
def test_missing_segments_are_rejected(kept_segments: int) -> None:
    disk = new_disk()
    fill_log(disk)
    remove_log(disk, kept_segments)
    for _ in range(2):
        with pytest.raises(CorruptionError, match="under a new id"):
            recover_node(disk, FOUNDING)


@pytest.mark.parametrize("is_older", [True, False])
def test_missing_newest_batch_is_rejected(*, is_older: bool) -> None:
    """The newest segment is an older copy, or its last sector reads as zeros."""
    disk = new_disk()
    fill_log(disk)
    newest = list_segments(disk, LOG)[-1].path
    data = disk.files()[newest]
    with recover_node(disk).wal as wal:
        wal.append([entry(5, 600)], VOTE)
        assert wal.newest_segment == 3
    disk.put(newest, data if is_older else disk.files()[newest][:-512] + bytes(512))
    with pytest.raises(CorruptionError, match="batch 5 is missing"):
        recover_node(disk)


@pytest.mark.parametrize("cluster_id", [77, 78])
def test_replaced_log_is_rejected(cluster_id: int) -> None:
    disk = new_disk()
    fill_log(disk)
    remove_log(disk)
    Wal.create(LOG, LogOwner(cluster_id, 1), segment_size=4096, vfs=disk).close()
    for initial_cluster in (None, FOUNDING, JOINING):
        with pytest.raises(CorruptionError):
            recover_node(disk, initial_cluster)


@pytest.mark.parametrize(
    ("entries", "state"), [([], VOTE), ([entry(1)], raft.hard_state(term=5, vote=0, commit=0))]
)
def test_joining_node_may_lose_empty_log(entries: list[raft.entry], state: raft.hard_state) -> None:
    disk = new_disk()
    for _ in range(2):
        recover_node(disk, JOINING).wal.close()
        assert expected_log(disk) == ExpectedLog(cluster_id=77, segment=0)
    remove_log(disk)
    with recover_node(disk, JOINING).wal as wal:
        wal.append(entries, state)
    assert expected_log(disk) == ExpectedLog(77, 1)
    recover_node(disk, JOINING).wal.close()
    remove_log(disk)
    with pytest.raises(CorruptionError):
        recover_node(disk, JOINING)


def test_interrupted_start_may_form_another_cluster() -> None:
    disk = new_disk()
    recover_node(disk, JOINING).wal.close()
    other = FOUNDING._replace(cluster_id=79)
    with recover_node(disk, other).wal as wal:
        assert wal.last_index == 1
    assert expected_log(disk) == ExpectedLog(79, 1)
    with recover_node(disk, FOUNDING).wal as wal:  # ignored, since the log has an entry
        assert wal.last_index == 1
    assert expected_log(disk) == ExpectedLog(79, 1)


@pytest.mark.core(False)
@pytest.mark.parametrize("is_power_lost", [True, False])
@pytest.mark.parametrize("initial_cluster", [FOUNDING, JOINING])
def test_start_succeeds_after_any_crash(
    initial_cluster: InitialCluster, *, is_power_lost: bool
) -> None:
    """Crash the process at each disk call in turn, starting with the creation of the log."""
    for steps in count():
        disk = new_disk(steps)
        disk.crash_in = steps
        acknowledged_index = 0
        try:
            wal = recover_node(disk, initial_cluster).wal
            acknowledged_index = wal.last_index
            for index in range(acknowledged_index + 1, acknowledged_index + 4):
                wal.append([entry(index, 2500)], VOTE)
                acknowledged_index = index
            wal.close()
            is_complete = True
        except Crash:
            is_complete = False
        disk.lose_power() if is_power_lost else disk.kill()
        with recover_node(disk, initial_cluster).wal as wal:
            assert wal.last_index >= acknowledged_index
            segment = wal.newest_segment
        disk.lose_power()
        if acknowledged_index:
            segments = list_segments(disk, LOG)
            assert len(segments) == segment
            remove_log(disk)
            with pytest.raises(CorruptionError):
                recover_node(disk, initial_cluster)
        if is_complete:
            break


@pytest.mark.core(False)
@pytest.mark.parametrize("is_power_lost", [True, False])
@pytest.mark.parametrize("lost_segment", [0, 1, 2])
def test_interrupted_rewrite_is_detected(lost_segment: int, *, is_power_lost: bool) -> None:
    """Crash the process at each disk call in turn."""
    for steps in count():
        disk = new_disk(steps)
        recovered = recover_node(disk, FOUNDING)
        next_incarnation(disk, DIRECTORY, lambda size: b"f" * size)
        wal, entries = recovered.wal, [entry(index, 2500) for index in range(2, 5)]
        for log_entry in entries:
            wal.append([log_entry], VOTE)
        path = list_segments(disk, LOG)[lost_segment].path
        assert not wal.missing_files()
        disk.forget(path)
        assert wal.missing_files() == {path}
        disk.crash_in = steps
        try:
            entries = [recovered.saved_log.entries[0], *entries]
            rewrite_log(CONFIG, disk, wal, FOUNDING.cluster_id, SnapshotPoint(0, 0), entries)
            is_complete = True
        except Crash:
            is_complete = False
        disk.lose_power() if is_power_lost else disk.kill()
        try:
            wal = recover_node(disk).wal
        except CorruptionError:
            assert not is_complete
        else:
            assert (wal.last_index, wal.hard_state.term, wal.hard_state.vote) == (4, 5, 2)
            assert not wal.missing_files()
        if is_complete:
            break
    assert steps > 20


def test_append_fails_without_space_for_record() -> None:
    disk = new_disk()
    with recover_node(disk, JOINING).wal as wal:
        wal.prepare_segment()
        segments: list[int] = []

        def record_segment(number: int) -> None:
            segments.append(number)
            if len(segments) == 1:
                raise OSError(errno.ENOSPC, "No space left on device")

        wal.record_segments(newest_segment=0, callback=record_segment)
        with pytest.raises(DiskFullError):
            wal.append([entry(1)], VOTE)
        wal.append([entry(1)], VOTE)
        wal.append([entry(2)], VOTE)
        assert segments == [1, 1]
        assert wal.last_index == 2


def test_log_is_unusable_if_segment_cannot_be_recorded() -> None:
    def record_segment(_: int) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with recover_node(new_disk(), JOINING).wal as wal:
        wal.record_segments(newest_segment=0, callback=record_segment)
        for _ in range(2):
            with pytest.raises(LogUnusableError, match="could not record a new segment"):
                wal.append([entry(1)], VOTE)


def test_append_succeeds_if_its_batch_cannot_be_recorded() -> None:
    disk, write = new_disk(), FaultyFile.write

    def write_only_the_log(file: FaultyFile, offset: int, data: bytes) -> None:
        if file.is_at(DIRECTORY / "member"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        write(file, offset, data)

    wal = recover_node(disk, FOUNDING).wal
    with patch.object(FaultyFile, "write", write_only_the_log):
        wal.append([entry(2)], VOTE)
    disk.lose_power()
    assert recover_node(disk).wal.last_index == 2


@pytest.mark.parametrize("slot", [0, 1])
def test_one_damaged_slot_is_tolerated(slot: int) -> None:
    disk = new_disk()
    write_expected_log(disk, DIRECTORY, ExpectedLog(77, 4))
    write_newest_segment(disk, DIRECTORY, ExpectedLog(77, 5))
    data = bytearray(disk.files()[DIRECTORY / "member"])
    data[slot * 512 + 9] ^= 1
    disk.put(DIRECTORY / "member", bytes(data))
    # Slot 1 has the newer record.
    assert expected_log(disk) == ExpectedLog(77, 5 if slot == 0 else 4)
    for damaged in (b"", bytes(1024)):
        disk.put(DIRECTORY / "member", damaged)
        with pytest.raises(CorruptionError, match="member"):
            expected_log(disk)


VALUES = st.lists(
    st.lists(
        st.tuples(st.sampled_from([b"\0", b"\xff", b"v"]), st.integers(0, 1000)), max_size=3
    ).map(lambda runs: b"".join(byte * size for byte, size in runs)),
    min_size=1,
    max_size=5,
)
"""Values with long runs of one byte. At least one fits in a segment."""

Damage = Callable[[bytes, bytes, Random], bytes | None]
"""A function from a file's current and earlier content to damaged content, or None to delete it."""


def flip(data: bytes, _: bytes, random: Random) -> bytes:
    offset = random.randrange(len(data.rstrip(b"\0")) or len(data))
    return data[:offset] + bytes([data[offset] ^ 1 << random.randrange(8)]) + data[offset + 1 :]


def cut(data: bytes, _: bytes, random: Random) -> bytes:
    return data[: random.randrange(len(data))]


def remove(*_: object) -> None:
    return None


def replace_by_older(_: bytes, earlier: bytes, __: Random) -> bytes:
    return earlier


def zero(data: bytes, _: bytes, random: Random) -> bytes:
    start = random.randrange(len(data)) // 512 * 512
    end = min(start + 512 * random.randint(1, 4), len(data))
    return data[:start] + bytes(end - start) + data[end:]


def read_entries(disk: FaultyDisk) -> list[raft.entry]:
    """Return the entries that the next process would read."""
    return read_log(disk, LOG, LogOwner(FOUNDING.cluster_id, 1)).log.entries


def append_and_kill(disk: FaultyDisk, values: list[bytes]) -> list[raft.entry]:
    """Append values, then kill the simulated process. Return all entries of the log."""
    wal = recover_node(disk, FOUNDING).wal
    for value in values:
        wal.append([records.entry(wal.last_index + 1, value, term=5)], VOTE)
    log = read_entries(disk)
    disk.kill()
    return log


@pytest.mark.core(False)
@pytest.mark.parametrize(
    ("damage", "power_fails"),
    [(damage, False) for damage in (flip, cut, remove, replace_by_older, zero)]
    + [(damage, True) for damage in (flip, cut, remove)],
)
@given(first=VALUES, second=VALUES, random=st.randoms(use_true_random=False))
def test_damage_loses_no_data_silently(
    damage: Damage, first: list[bytes], second: list[bytes], random: Random, *, power_fails: bool
) -> None:
    disk = new_disk(random.getrandbits(32))
    append_and_kill(disk, first)
    earlier = disk.files()
    log = append_and_kill(disk, second)
    if power_fails:
        disk.lose_power()
    path, data = random.choice(sorted(disk.files().items()))
    damaged_data = damage(data, earlier.get(path, data), random)
    disk.forget(path)
    if damaged_data is not None:
        disk.put(path, damaged_data)
    with suppress(StorageError):
        wal = recover_node(disk, FOUNDING).wal
        assert read_entries(disk) == log
        assert wal.hard_state == VOTE


@pytest.mark.core(False)
@pytest.mark.parametrize("end", [FaultyDisk.kill, FaultyDisk.lose_power])
@given(first=VALUES, second=VALUES, random=st.randoms(use_true_random=False))
def test_torn_write_is_not_corruption(
    end: Callable[[FaultyDisk], None], first: list[bytes], second: list[bytes], random: Random
) -> None:
    disk = new_disk(random.getrandbits(32))
    log = append_and_kill(disk, first)
    wal = recover_node(disk, FOUNDING).wal
    disk.crash_in = random.randrange(3 * len(second))  # an append takes at least 3 calls
    with suppress(Crash):
        for value in second:
            wal.append([records.entry(wal.last_index + 1, value, term=5)], VOTE)
            log.append(records.entry(len(log) + 1, value, term=5))
    end(disk)
    recover_node(disk, FOUNDING)
    assert read_entries(disk)[: len(log)] == log
