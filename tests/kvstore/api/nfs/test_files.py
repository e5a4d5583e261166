"""Files over NFS, and the keys that back them."""

from __future__ import annotations

import json
import os
import shutil
import socket
import struct
import subprocess
import time
import timeit
from pathlib import Path

import pytest

import kvstore
from kvstore._generated import kv, nfs3, nlm4
from kvstore.api.nfs import names
from kvstore.errors import InvalidRequestError
from kvstore.lock_keys import lock_key
from rpcgen_py import nodes
from rpcgen_py.runtime.transport.client import connect
from tests.kvstore.api.nfs.interrupting_relay import LAST_FRAGMENT, NFS
from tests.kvstore.api.nfs.mounted import (
    NO_ATTRIBUTES,
    REMOVED_NAME,
    MountedVolume,
    StatusError,
    check_status,
    credentials,
    keys,
    mode_attributes,
    mount,
    size_attributes,
    time_attributes,
)
from tests.kvstore.cluster import Kvd, within
from tests.kvstore.service.calls import Calls


def test_keys_are_files(kvd: Kvd, store: kvstore.Store, volume: MountedVolume) -> None:
    for key, value in {"config/db/host": "db1", "hello": "Hello", "a": "1", "a/b": "2"}.items():
        store.put(key, value)
    assert volume.ls() == ["a%", "a/", "config/", "hello"]  # "%": a file named like a directory
    assert volume.ls("config") == ["db/"]
    assert volume.read("config/db/host") == b"db1"
    assert (volume.read("a%"), volume.read("a/b")) == (b"1", b"2")
    assert volume.stat("hello").size == 5
    with mount(kvd.server, "/config/db") as subdirectory:
        assert subdirectory.ls() == ["host"]
    with pytest.raises(StatusError, match="MNT3ERR_NOENT"), mount(kvd.server, "/config/missing"):
        pass
    with pytest.raises(StatusError, match="MNT3ERR_NOENT"), mount(kvd.server, "/config/.."):
        pass


def test_save_is_one_change(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    for data in b"a long first value", b"second":
        volume.save("file", data)
        assert volume.read("file") == other_host.read("file") == data
    item = store.get("file")
    assert item is not None
    assert item.key_version == 2
    assert keys(store) == {"file": "second"}


@pytest.mark.timed
def test_mtime_is_time_of_last_change(store: kvstore.Store, volume: MountedVolume) -> None:
    for _ in range(2):
        start_time = int(time.time())
        store.put("file", "x")
        assert start_time <= volume.stat("file").mtime.seconds <= time.time()
        time.sleep(1)  # so that the next change gets a different mtime


@pytest.mark.timed
def test_times_follow_order_of_changes(store: kvstore.Store, volume: MountedVolume) -> None:
    """`make` relies on this order, even though the node defers storing new files."""
    for name in "stamp", "touched", "new", "touched":
        volume.set(volume.create(name), time_attributes())
    volume.create("last", nfs3.createmode3.EXCLUSIVE)
    for _ in range(2):
        mtimes = [volume.stat(name).mtime for name in ("stamp", "new", "touched", "last")]
        assert mtimes == sorted(mtimes, key=lambda mtime: (mtime.seconds, mtime.nseconds))
        assert within(10, lambda: all(map(store.get, ("stamp", "new", "touched"))))


@pytest.mark.timed
def test_unfinished_save_is_hidden_from_others(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    volume.save("file", b"old")
    file = volume.open("file")
    assert (volume.stat(file).size, other_host.stat("file").size) == (0, 3)
    volume.write(file, b"ne", how=nfs3.stable_how.UNSTABLE)
    volume.write(file, b"w", offset=2, how=nfs3.stable_how.UNSTABLE)
    assert (volume.read(file), other_host.read("file")) == (b"new", b"old")
    assert volume.commit(file) == volume.write(file, b"!", offset=3).verf
    assert other_host.read("file") == b"new!"


@pytest.mark.timed
def test_empty_file_is_visible_to_all(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    volume.save("old", b"data")
    volume.open("old")
    volume.open("new")
    assert volume.ls() == ["new", "old"]
    assert volume.stat("old").size == 0
    assert within(10, lambda: keys(store) == {"new": "", "old": ""})
    volume.open("newer")
    # The file is visible at once, because the other host may be waiting for it.
    assert other_host.stat("newer").size == 0


@pytest.mark.timed
@pytest.mark.parametrize("is_late", [False, True])
def test_last_save_replaces_whole_file(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume, is_late: bool
) -> None:
    volume.save("file", b"old value")
    own_file, other_file = volume.open("file"), other_host.open("file")
    if is_late:
        assert within(10, lambda: keys(store) == {"file": ""})
    store.put("file", "by kvctl")
    volume.write(own_file, b"one")
    assert keys(store) == {"file": "one"}
    other_host.write(other_file, b"2")
    assert keys(store) == {"file": "2"}


@pytest.mark.timed
def test_touch_keeps_other_clients_data(store: kvstore.Store, volume: MountedVolume) -> None:
    file = volume.open("file")
    assert within(10, lambda: keys(store) == {"file": ""})
    store.put("file", "theirs")
    volume.set(file, time_attributes())
    assert keys(store) == {"file": "theirs"}


@pytest.mark.timed
def test_write_to_deleted_file(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("file", b"1")
    file = volume.open("file")
    store.delete("file")
    volume.write(file, b"2")
    assert keys(store) == {"file": "2"}
    store.delete("file")
    with pytest.raises(StatusError, match="STALE"):
        volume.write(file, b"3")


def test_save_of_empty_file_replaces_other_save(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    store.put("file", "")
    file = volume.open("file")
    other_host.save("file", b"a long value")
    volume.write(file, b"new")
    assert keys(store) == {"file": "new"}


def test_partial_reads_and_writes(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("file", b"0123456789")
    volume.write("file", b"AB", offset=3)
    assert volume.read("file", size=4) == b"012AB56789"
    volume.set("file", size_attributes(3))
    volume.set("file", size_attributes(4))
    volume.write("file", b"x", offset=6)
    assert volume.read("file") == b"012\0\0\0x"
    assert volume.stat("file").size == 7
    largest = bytes(kv.KV_VALUE_MAX)
    volume.save("file", largest)
    assert volume.read("file") == largest
    with pytest.raises(StatusError, match="FBIG"):
        volume.write("file", b"x", offset=kv.KV_VALUE_MAX)


def test_file_may_have_gaps(store: kvstore.Store, volume: MountedVolume) -> None:
    file = volume.open("file")
    # After the first commit, the client has to send its data again, in case another node has the
    # missing parts.
    for _ in range(2):
        verifier = volume.write(file, b"x", offset=2, how=nfs3.stable_how.UNSTABLE).verf
        is_saved = volume.commit(file) == verifier
    assert is_saved
    assert keys(store) == {"file": "\0\0x"}


def test_file_is_read_at_one_revision(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("file", "aaaa")
    file = volume.find("file")
    store.put("file", "bbbbbbbb")
    first = volume.nfs.NFSPROC3_READ(nfs3.READ3args(file, 0, 2)).resok
    assert (first.data, first.eof) == (b"aa", False)
    store.put("file", "cccccccc")
    second = volume.nfs.NFSPROC3_READ(nfs3.READ3args(file, 2, 4)).resok
    assert (second.data, second.eof) == (b"aa", True)
    assert volume.read(file) == b"cccccccc"


@pytest.mark.timed
def test_emptied_file_stays_empty_for_client(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("file", b"old")
    file = volume.open("file")
    assert within(10, lambda: keys(store) == {"file": ""})
    assert volume.read(file) == b""


def test_file_keeps_its_lease(store: kvstore.Store, volume: MountedVolume) -> None:
    lease = store.lease_grant(60.0).lease
    store.put("session", "1", lease=lease)
    volume.save("session", b"2")
    volume.save("temporary", b"3")
    volume.rename("temporary", "session")
    volume.rename("session", "moved")
    item = store.get("moved")
    assert item is not None
    assert (keys(store), item.lease) == ({"moved": "3"}, lease)


def test_directories(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.mkdir("dir")
    volume.save("dir/file", b"1")
    assert keys(store) == {"dir/": "", "dir/file": "1"}
    assert (volume.ls(), volume.ls("dir")) == (["dir/"], ["file"])
    with pytest.raises(StatusError, match="NOTEMPTY"):
        volume.rmdir("dir")
    volume.remove("dir/file")
    assert volume.ls("dir") == []
    volume.rmdir("dir")
    assert keys(store) == {}


def test_directory_outlives_its_last_file(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("a/b/c", "1")
    volume.remove("a/b/c")
    assert keys(store) == {"a/b/": ""}
    volume.rmdir("a/b")
    assert keys(store) == {"a/": ""}
    volume.save("a/file", b"1")
    volume.rename("a/file", "file")
    assert keys(store) == {"a/": "", "file": "1"}


def test_rename(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("old", b"1")
    volume.save("new", b"2")
    volume.rename("old", "new")
    volume.mkdir("dir")
    volume.save("dir/a", b"3")
    volume.mkdir("empty")
    volume.rename("dir", "empty")
    assert keys(store) == {"empty/": "", "empty/a": "3", "new": "1"}
    for number in range(101):  # one more file than a directory rename can move
        store.put(f"large/{number}", "")
    for old, new, status in [
        ("missing", "new", "NOENT"),
        ("new", "empty", "ISDIR"),
        ("empty", "new", "NOTDIR"),
        ("empty", "empty/below", "INVAL"),
        ("empty", "large", "NOTEMPTY"),
        ("large", "larger", "XDEV"),
    ]:
        with pytest.raises(StatusError, match=status):
            volume.rename(old, new)


def test_open_files_survive_rename_and_removal(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("removed", b"1")
    store.put("dir/moved", "2")
    removed, directory, moved = map(volume.find, ["removed", "dir", "dir/moved"])
    numbers = [volume.stat(file).fileid for file in (removed, directory, moved)]
    volume.rename("removed", REMOVED_NAME)
    volume.rename("dir", "other")
    assert volume.ls() == ["other/"]
    assert [volume.stat(file).fileid for file in (removed, directory, moved)] == numbers
    assert (volume.read(removed), volume.read(moved)) == (b"1", b"2")
    volume.write(removed, b"x", offset=1)
    volume.write(moved, b"x", offset=1)
    assert volume.read(removed) == b"1x"
    volume.remove(REMOVED_NAME)
    with pytest.raises(StatusError, match="STALE"):
        volume.read(removed)
    assert keys(store) == {"other/moved": "2x"}


def test_new_file_differs_from_renamed_one(store: kvstore.Store, volume: MountedVolume) -> None:
    """Programs that write to a log continue to write to the old file after `mv log old`."""
    volume.save("log", b"1")
    log = volume.find("log")
    volume.rename("log", "old")
    volume.save("log", b"2")
    volume.write(log, b"x", offset=1)
    assert keys(store) == {"log": "2", "old": "1x"}
    volume.remove("old")
    volume.rename("log", REMOVED_NAME)
    volume.save("log", b"3")
    assert {entry.name: entry.fileid for entry in volume.entries()}["log"] == volume.stat(
        "log"
    ).fileid
    assert (volume.read("log"), keys(store)) == (b"3", {"log": "3"})


def test_repeated_renames(store: kvstore.Store, volume: MountedVolume) -> None:
    for number in range(6):
        volume.save("log", f"{number}".encode())
        volume.rename("log", f"log.{number}")
    assert keys(store) == {f"log.{number}": f"{number}" for number in range(6)}
    log = volume.create("log")
    volume.remove("log.5")
    volume.rename("log", "log.5")
    volume.create("log", nfs3.createmode3.GUARDED)
    volume.write(log, b"5")
    assert (keys(store)["log"], keys(store)["log.5"]) == ("", "5")
    for _ in range(6):
        file = volume.create("temporary")
        volume.rename("temporary", "log")
        volume.write(file, b"6")
        assert keys(store)["log"] == "6"


def test_new_file_at_path_of_renamed_one(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    store.put("dir/log", "old")
    old = volume.find("dir/log")
    volume.rename("dir/log", "dir/log.1")
    volume.rename("dir", "old")
    for path in "dir/log", "old/log":
        store.put(path, "new")
        other_host.write(volume.find(path), b"N")
    other_host.write(old, b"O")
    assert keys(store) == {"dir/log": "New", "old/log": "New", "old/log.1": "Old"}


def test_files_of_directories_with_same_old_name(
    store: kvstore.Store, volume: MountedVolume
) -> None:
    files = []
    for number in range(3):
        volume.mkdir("new")
        volume.save("new/file", f"{number}".encode())
        files.append(volume.find("new/file"))
        volume.rename("new", f"{number}")
    volume.mkdir("new")
    volume.save("new/file", b"last")
    assert [volume.read(file) for file in files] == [b"0", b"1", b"2"]
    assert len({volume.stat(file_or_path).fileid for file_or_path in (*files, "new/file")}) == 4
    file = volume.find("new/file")
    volume.remove("new/file")
    with pytest.raises(StatusError, match="STALE"):
        volume.write(file, b"gone")


def test_directories_with_same_old_name(store: kvstore.Store, volume: MountedVolume) -> None:
    directories = []
    for number in range(3):
        directories.append(volume.mkdir("new"))
        volume.rename("new", f"{number}")
    for number, directory in enumerate(directories):
        target, how = nfs3.diropargs3(directory, "file"), nfs3.createhow3_EXCLUSIVE(b"verifier")
        check_status(volume.nfs.NFSPROC3_CREATE(nfs3.CREATE3args(target, how)))
        assert f"{number}/file" in keys(store)


@pytest.mark.parametrize("directory", ["", "dir/"])
def test_write_to_file_renamed_by_other_host(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume, directory: str
) -> None:
    for name in "log", "saved":
        store.put(f"{directory}{name}", "a long old value")
    log, saved = volume.find(f"{directory}log"), volume.open(f"{directory}saved")
    verifier = volume.write(log, b"A", how=nfs3.stable_how.UNSTABLE).verf
    if directory:
        other_host.rename("dir", "new")
    else:
        other_host.rename("log", "new-log")
        other_host.rename("saved", "new-saved")
    if volume.commit(log) != verifier:
        volume.write(log, b"A")
    volume.write(saved, b"new")
    new = "new/" if directory else "new-"
    assert keys(store) == {f"{new}log": "A long old value", f"{new}saved": "new"}


def test_volume_keys_are_hidden(kvd: Kvd, store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("__nfs/file", "old")  # an ordinary name
    with store.watch(timeout=30.0) as changes:
        # This creates a mark (an internal key) that lasts until the data is committed.
        file = volume.open("__nfs/file")
        volume.write(file, b"new", how=nfs3.stable_how.UNSTABLE)
        assert keys(store) == {"__nfs/file": "old"}
        assert store.count(prefix="") == store.status().keys == 1
        export = kvd.ctl("export")
        assert export.count(b'"key"') == 1
        (status,) = json.loads(kvd.ctl("status", "-o", "json"))
        assert "files" not in str(status["changes"]["keys"])
        assert store.delete(all=True).deleted == 1
        volume.commit(file)
        assert keys(store) == {"__nfs/file": "new"}
        events = [next(changes) for _ in range(2)]
        assert [(event.kind, event.item.value) for event in events] == [
            ("delete", b""),
            ("put", b"new"),
        ]
    with (
        kvstore.connect(kvd.server, namespace=names.VOLUME_PREFIX) as spy,
        pytest.raises(InvalidRequestError, match="reserved"),
    ):
        spy.count(prefix="")
    volume.create("new", nfs3.createmode3.GUARDED)
    volume.set("new", mode_attributes(0o755))
    # This would be the path of the volume's internal keys, if they were in the default namespace.
    with (
        mount(kvd.server, "/%00files%%/file") as directory,
        pytest.raises(StatusError, match="NOENT"),
    ):
        directory.find("new")


def test_create(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.save("file", b"1")
    volume.create("file")
    assert volume.read("file") == b"1"
    volume.create("file", attributes=size_attributes(0))
    assert volume.read("file") == b""
    for mode in nfs3.createmode3.GUARDED, nfs3.createmode3.EXCLUSIVE:
        volume.create(mode.name, mode)
        assert keys(store)[mode.name] == ""  # stored at once, since it may be a lock file
        with pytest.raises(StatusError, match="EXIST"):
            volume.create(mode.name, mode)
    for path, status in {"50%": "INVAL", "n" * 256: "NAMETOOLONG"}.items():
        with pytest.raises(StatusError, match=status):
            volume.create(path)
    with pytest.raises(StatusError, match="INVAL"):
        volume.mkdir("__lock")  # the store itself rejects this at once
    with pytest.raises(StatusError, match="EXIST"):
        volume.mkdir("file")


def test_invalid_names_are_rejected(store: kvstore.Store, volume: MountedVolume) -> None:
    volume.mkdir("dir")
    volume.save("file", b"1")
    for name in "%%", "a/b", "b/":
        target = nfs3.diropargs3(volume.find("dir"), name)
        for mode in nfs3.createmode3.GUARDED, nfs3.createmode3.UNCHECKED:
            how = nfs3.createhow3_UNCHECKED(mode, NO_ATTRIBUTES)
            creation = volume.nfs.NFSPROC3_CREATE(nfs3.CREATE3args(target, how))
            assert creation.status == nfs3.nfsstat3.NFS3ERR_INVAL
        rename = volume.nfs.NFSPROC3_RENAME(nfs3.RENAME3args(volume.name_args("file"), target))
        assert rename.status == nfs3.nfsstat3.NFS3ERR_INVAL
    assert keys(store) == {"dir/": "", "file": "1"}


@pytest.mark.timed
def test_failed_creation_does_not_block_others(store: kvstore.Store, volume: MountedVolume) -> None:
    lease = store.lease_grant(60.0).lease
    lock = lock_key(b"lock", lease).decode()
    store.put(lock, "held", lease=lease)
    volume.open(lock)
    volume.create("new")
    expected = {lock: "held", "new": ""}
    assert within(10, lambda: keys(store) == expected), keys(store)
    store.lease_revoke(lease)


@pytest.mark.timed
def test_keys_in_thousands_of_directories(store: kvstore.Store, volume: MountedVolume) -> None:
    for number in range(100):
        store.put(f"{'n' * 47}{number}{'/' * 8000}", "")
    start_time = time.monotonic()
    assert len(volume.ls()) == 100
    # This handle makes the node search for a long path with this prefix and this hash.
    identity, path_start, path_hash = b"#nnnnnnn", b"n" * 40, bytes(16)
    with pytest.raises(StatusError, match="STALE"):
        volume.stat(nfs3.nfs_fh3(identity + path_start + path_hash))
    assert time.monotonic() - start_time < 15  # a quadratic algorithm takes 24 s


@pytest.mark.timed
def test_rename_with_thousands_of_subdirectories(
    store: kvstore.Store, volume: MountedVolume
) -> None:
    for number in range(90):
        store.put(f"old/{f'{number}/' * 1500}", "")
    start_time = time.monotonic()
    volume.rename("old", "new")
    assert time.monotonic() - start_time < 15  # a quadratic algorithm takes 24 s
    assert store.count(prefix="new/") == 90


def test_long_names(store: kvstore.Store, volume: MountedVolume) -> None:
    for name in "n" * 255, "m" * 100 + "/" + "n" * 100:
        if "/" in name:
            volume.mkdir(name.partition("/")[0])
        for data in b"new", b"old":
            volume.save(name, data)
            assert volume.read(name) == data
        volume.remove(name)


def test_volume_statistics(volume: MountedVolume) -> None:
    info, space, names = (
        getattr(volume.nfs, f"NFSPROC3_{name}")(volume.root).resok
        for name in ("FSINFO", "FSSTAT", "PATHCONF")
    )
    assert info.maxfilesize == info.wtmax == kv.KV_VALUE_MAX
    assert space.tbytes >= space.fbytes >= space.abytes > 0
    assert (names.name_max, names.case_preserving) == (255, True)


def test_locks_are_rejected(kvd: Kvd, volume: MountedVolume) -> None:
    lock = nlm4.nlm4_lock(
        caller_name="host", fh=volume.root.data, oh=b"owner", svid=1, l_offset=0, l_len=0
    )
    denied, granted = nlm4.nlm4_stats.NLM4_DENIED_NOLOCKS, nlm4.nlm4_stats.NLM4_GRANTED
    with connect(f"tcp://{kvd.server}", program=nlm4.NLM_V4, auth=credentials()) as connection:
        nlm = Calls(nlm4.NLM_V4, connection)
        assert [
            nlm.NLMPROC4_TEST(nlm4.nlm4_testargs(b"1", exclusive=True, alock=lock)),
            nlm.NLMPROC4_LOCK(
                nlm4.nlm4_lockargs(
                    b"2", block=True, exclusive=True, alock=lock, reclaim=False, state=0
                )
            ),
            nlm.NLMPROC4_CANCEL(nlm4.nlm4_cancargs(b"3", block=True, exclusive=True, alock=lock)),
            nlm.NLMPROC4_UNLOCK(nlm4.nlm4_unlockargs(b"4", lock)),
        ] == [
            nlm4.nlm4_res(b"1", denied),
            nlm4.nlm4_res(b"2", denied),
            nlm4.nlm4_res(b"3", granted),
            nlm4.nlm4_res(b"4", granted),
        ]


def test_unsupported_operations_are_rejected(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("dir/file", "1")
    nfs, directory, file = volume.nfs, volume.find("dir"), volume.find("dir/file")
    target = nfs3.diropargs3(directory, "new")
    fifo = nfs3.mknoddata3_NF3SOCK(nfs3.ftype3.NF3FIFO, NO_ATTRIBUTES)
    for result, status in (
        (nfs.NFSPROC3_SYMLINK(nfs3.SYMLINK3args(target, NO_ATTRIBUTES, "file")), "PERM"),
        (nfs.NFSPROC3_MKNOD(nfs3.MKNOD3args(target, fifo)), "PERM"),
        (nfs.NFSPROC3_LINK(nfs3.LINK3args(file, target)), "PERM"),
        (nfs.NFSPROC3_READLINK(file), "INVAL"),
        (nfs.NFSPROC3_READ(nfs3.READ3args(directory, 0, 10)), "ISDIR"),
        (
            nfs.NFSPROC3_WRITE(nfs3.WRITE3args(directory, 0, 1, nfs3.stable_how.FILE_SYNC, b"x")),
            "ISDIR",
        ),
        (nfs.NFSPROC3_LOOKUP(nfs3.diropargs3(file, "x")), "NOTDIR"),
        (nfs.NFSPROC3_READDIR(nfs3.READDIR3args(file, 0, bytes(8), 4096)), "NOTDIR"),
        (nfs.NFSPROC3_READDIR(nfs3.READDIR3args(directory, 0, bytes(8), 100)), "TOOSMALL"),
        (nfs.NFSPROC3_REMOVE(nfs3.diropargs3(volume.root, "dir")), "ISDIR"),
        (nfs.NFSPROC3_RMDIR(nfs3.diropargs3(directory, "file")), "NOTDIR"),
        *(
            (nfs.NFSPROC3_GETATTR(nfs3.nfs_fh3(invalid_handle)), "STALE")
            for invalid_handle in (b"", b"?", b"#", b"=x")
        ),
    ):
        assert result.status.name == f"NFS3ERR_{status}"
    listing = nfs.NFSPROC3_READDIR(nfs3.READDIR3args(directory, 0, bytes(8), 4096)).resok.reply
    assert ([node.name for node in nodes(listing.entries)], listing.eof) == (
        [".", "..", "file"],
        True,
    )


def test_retransmitted_call_runs_once(
    kvd: Kvd, volume: MountedVolume, store: kvstore.Store
) -> None:
    store.put("file", "1")
    arg = nfs3.RENAME3args(volume.name_args("file"), volume.name_args("new"))
    packed = nfs3.NFS_V3.NFSPROC3_RENAME.pack_args(arg, limit=1 << 20)
    # An RPC version 2 call to NFSv3 procedure 14 (RENAME), without credentials.
    call = struct.pack(">10I", 1, 0, 2, NFS, 3, 14, 0, 0, 0, 0) + packed
    replies = []
    for _ in range(2):  # retransmit, as after a dropped connection
        with socket.create_connection(("localhost", kvd.port)) as connection:
            connection.sendall((len(call) | LAST_FRAGMENT).to_bytes(4) + call)
            replies.append(connection.recv(1000))
    assert replies[0] == replies[1]
    assert replies[0][28:32] == bytes(4)  # NFS3_OK
    assert keys(store) == {"new": "1"}


def test_listing_fails_after_restore(volume: MountedVolume) -> None:
    # The verifier is the revision of the listing, which the restored store has not reached.
    verifier = (1 << 62).to_bytes(8)
    arg = nfs3.READDIR3args(volume.root, cookie=2, cookieverf=verifier, count=4096)
    assert volume.nfs.NFSPROC3_READDIR(arg).status == nfs3.nfsstat3.NFS3ERR_BAD_COOKIE


def test_large_directory_is_read_in_parts(
    kvd: Kvd, volume: MountedVolume, store: kvstore.Store
) -> None:
    """Each subdirectory is listed once, and every page is read at the same revision."""
    names = [f"file-{number:04}" for number in range(2500)]
    for start in range(0, 2500, 100):
        txn = store.txn()
        for name in names[start : start + 100]:
            txn.then.put(f"large/{name}", "")
        txn.commit()
    store.put("large/file-0100/below", "")
    expected = [f"{name}%" if name == "file-0100" else name for name in names]
    expected.insert(101, "file-0100")
    entries = volume.entries("large", count=4096)
    assert [next(entries).name for _ in range(2)] == [".", ".."]
    store.delete("large/file-0000")
    store.put("large/file-00000", "")
    assert [entry.name for entry in entries] == expected

    def measure_seconds(count: int, status: str) -> float:
        """Time the fastest of 20 requests for the next page, with a reply of `count` bytes."""
        arg = nfs3.READDIR3args(directory, cookie, page.cookieverf, count)
        assert volume.nfs.NFSPROC3_READDIR(arg).status.name == status
        return min(timeit.repeat(lambda: volume.nfs.NFSPROC3_READDIR(arg), repeat=20, number=1))

    directory = volume.find("large")
    page = check_status(
        volume.nfs.NFSPROC3_READDIR(nfs3.READDIR3args(directory, 0, bytes(8), 4096))
    ).resok
    cookie = [*nodes(page.reply.entries)][-1].cookie
    # The node does not read the directory if no entry fits into the reply.
    assert measure_seconds(0, "NFS3ERR_TOOSMALL") < measure_seconds(1 << 20, "NFS3_OK") / 10


def test_libnfs_tools(kvd: Kvd, store: kvstore.Store, tmp_path: Path) -> None:
    """The tools need neither root nor a mounted directory. `//` starts an absolute path."""

    def run(tool: str, *paths: str | Path) -> bytes:
        if shutil.which(tool) is None:
            pytest.skip(f"needs {tool}")
        return subprocess.run([tool, *paths], check=True, capture_output=True).stdout

    def url(path: str) -> str:
        return f"nfs://127.0.0.1//{path}?nfsport={kvd.port}&mountport={kvd.port}"

    store.put("config/host", "db1")
    assert run("nfs-cat", url("config/host")) == b"db1"
    data = os.urandom(300_000)
    (tmp_path / "file").write_bytes(data)
    run("nfs-cp", tmp_path / "file", url("config/data"))
    assert run("nfs-cat", url("config/data")) == data
    lines = run("nfs-ls", url("config")).decode().splitlines()
    assert sorted(line.split()[-2:] for line in lines) == [["3", "host"], ["300000", "data"]]
