"""File times and modes, as seen by clients of two different nodes."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count, pairwise

import pytest

import kvstore
from kvstore._generated import nfs3
from tests.kvstore.api.nfs.mounted import (
    MountedVolume,
    credentials,
    mode_attributes,
    mount,
    time_attributes,
)
from tests.kvstore.cluster import Cluster

OLD = nfs3.nfstime3(981173106, 123456789)
"""A time in 2001."""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Yield nodes that change nothing in the background, so that tests can count changes."""
    with Cluster(tmp_path_factory.mktemp("nodes"), "--nfs", nfs_cleaner=False) as nodes:
        yield nodes


@pytest.fixture
def store(cluster: Cluster) -> Iterator[kvstore.Store]:
    with kvstore.connect(cluster.servers, timeout=30.0) as store:
        store.delete(all=True)
        yield store


@pytest.fixture
def volume(cluster: Cluster, store: kvstore.Store) -> Iterator[MountedVolume]:
    with mount(cluster.nodes[1].server) as volume:
        yield volume


@pytest.fixture
def other_host(cluster: Cluster) -> Iterator[MountedVolume]:
    """Yield the same volume, mounted by another host from another node."""
    with mount(cluster.nodes[2].server, auth=credentials("other")) as volume:
        yield volume


def count_changes(store: kvstore.Store, work: Callable[[], object]) -> int:
    """Return the number of changes that `work` makes. A second run must make as many."""
    revisions = [store.status().revision]
    for _ in range(2):
        work()
        revisions.append(store.status().revision)
    (change_count,) = {after - before for before, after in pairwise(revisions)}
    return change_count


def test_touch_updates_time(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    store.put("file", "1")
    volume.set("file", time_attributes(OLD))
    for _ in range(2):
        start_time, before = int(time.time()), volume.stat("file")
        assert count_changes(store, lambda: volume.set("file", time_attributes())) == 1
        attributes = volume.stat("file")
        assert start_time <= attributes.mtime.seconds <= time.time()
        assert attributes.mtime != before.mtime
        assert attributes.ctime != before.ctime
        assert other_host.stat("file").mtime.seconds >= start_time
    assert volume.read("file") == b"1"


def test_time_is_kept_until_content_changes(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    store.put("dir/file", "1")
    volume.set("dir/file", time_attributes(OLD))
    volume.set("dir/file", mode_attributes(0o755))
    volume.rename("dir/file", "dir/new")
    volume.rename("dir", "moved")
    assert volume.stat("moved/new").mode == 0o755
    volume.set("moved/new", mode_attributes(0o644))
    for client in volume, other_host:
        assert client.stat("moved/new").mtime == OLD
        assert client.stat("moved").mtime.seconds > OLD.seconds
        _, _, entry = client.entries("moved")  # after "." and ".."
        assert entry.name_attributes.attributes.mtime == OLD
    start_time = int(time.time())
    other_host.write("moved/new", b"2")
    assert start_time <= volume.stat("moved/new").mtime.seconds <= time.time()


def test_directory_time_is_kept_until_entries_change(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    store.put("dir/file", "1")
    volume.mkdir("empty")
    for path in "", "dir", "empty":
        volume.set(path, time_attributes(OLD))
        store.put("dir/file", "2")
        assert volume.stat(path).mtime == other_host.stat(path).mtime == OLD
        assert not count_changes(store, partial(volume.set, path, time_attributes(OLD)))
        store.put(f"{path}/new".removeprefix("/"), "1")
        assert volume.stat(path).mtime != OLD
        start_time = int(time.time())
        volume.set(path, time_attributes())
        assert start_time <= other_host.stat(path).mtime.seconds <= time.time()
    volume.set("dir", time_attributes(OLD))
    volume.rename("dir", "moved")
    assert other_host.stat("moved").mtime == OLD


def test_renamed_files_keep_their_time(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("dir/below/file", "1")
    volume.mkdir("dir/empty")
    paths = "dir", "dir/below", "dir/below/file", "dir/empty"
    before = [volume.stat(path) for path in paths]
    volume.rename("dir", "new")
    volume.rename("new", "newer")
    after = [volume.stat(path.replace("dir", "newer")) for path in paths]
    assert [attributes.mtime for attributes in after] == [attributes.mtime for attributes in before]
    for attributes, old_attributes in zip(after, before, strict=True):
        assert attributes.ctime != old_attributes.ctime


def test_new_file_does_not_inherit_attributes(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("file", "1")
    volume.set("file", mode_attributes(0o755))
    volume.set("file", time_attributes(OLD))
    store.put("file", "2")
    assert volume.stat("file").mode == 0o755
    store.delete("file")
    store.put("file", "3")
    attributes = volume.stat("file")
    assert (attributes.mode, attributes.mtime.seconds > OLD.seconds) == (0o644, True)


def test_each_change_updates_ctime(store: kvstore.Store, volume: MountedVolume) -> None:
    """Linux relies on a changed ctime to invalidate its cached copy of a file."""
    store.put("file", "1")
    ctimes = [volume.stat("file").ctime]
    for attributes in (
        time_attributes(OLD),
        mode_attributes(0o755),
        time_attributes(),
        mode_attributes(0o644),
        time_attributes(OLD),
    ):
        volume.set("file", attributes)
        ctimes.append(volume.stat("file").ctime)
    volume.write("file", b"2")
    ctimes.append(volume.stat("file").ctime)
    assert len({(ctime.seconds, ctime.nseconds) for ctime in ctimes}) == len(ctimes)


def test_unchanged_attributes_need_no_write(store: kvstore.Store, volume: MountedVolume) -> None:
    store.put("file", "1")
    volume.set("file", time_attributes(volume.stat("file").mtime))

    def keep_plain_file() -> None:
        for mode in 0o644, 0o600, 0o666, 0o654:
            volume.set("file", mode_attributes(mode))
        volume.set("file", time_attributes(volume.stat("file").mtime))
        volume.set("", mode_attributes(0o700))

    def make_executable() -> None:
        volume.set("file", mode_attributes(0o755))
        volume.set("file", time_attributes(OLD))

    assert count_changes(store, keep_plain_file) == 0
    make_executable()
    assert count_changes(store, make_executable) == 0


def test_copy_with_rsync(store: kvstore.Store, volume: MountedVolume) -> None:
    """`rsync -a` creates a temporary file, sets its time and its mode, and then renames it."""

    def copy(mode: int) -> None:
        file = volume.create(".temporary", nfs3.createmode3.EXCLUSIVE)
        volume.set(file, mode_attributes(0o600, time_attributes()))
        volume.write(file, b"#!/bin/sh\n")
        volume.set(file, time_attributes(OLD))
        volume.set(file, mode_attributes(mode))
        volume.rename(".temporary", "file")

    copy(0o644)  # the first change of a connection also puts a fence
    # Create the file, write it, set its time, and rename it. Setting the executable bit adds one.
    for mode, expected_changes in (0o644, 4), (0o755, 5):
        assert count_changes(store, partial(copy, mode)) == expected_changes
        attributes = volume.stat("file")
        assert (attributes.mode, attributes.mtime, attributes.size) == (mode, OLD, 10)


def test_executable_bit(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    def may_run(client: MountedVolume) -> bool:
        arg = nfs3.ACCESS3args(client.find("script"), nfs3.ACCESS3_EXECUTE)
        return client.nfs.NFSPROC3_ACCESS(arg).resok.access == nfs3.ACCESS3_EXECUTE

    store.put("script", "")
    for mode in 0o744, 0o655, 0o755, 0o644:
        volume.set("script", mode_attributes(mode))
        is_executable = bool(mode & 0o100)
        for client in volume, other_host:
            assert client.stat("script").mode == (0o755 if is_executable else 0o644)
            assert may_run(client) == is_executable


@pytest.mark.parametrize("how", [nfs3.createmode3.UNCHECKED, nfs3.createmode3.GUARDED])
def test_file_is_created_with_mode(
    store: kvstore.Store, volume: MountedVolume, how: nfs3.createmode3
) -> None:
    names = map("script{}".format, count())

    def save() -> None:
        file = volume.create(next(names), how, attributes=mode_attributes(0o755))
        volume.write(file, b"#!/bin/sh\n")

    save()  # the first change of a connection also puts a fence
    assert count_changes(store, save) == 2
    assert volume.stat("script0").mode == 0o755


def test_attributes_of_unsaved_file(
    store: kvstore.Store, volume: MountedVolume, other_host: MountedVolume
) -> None:
    for name in "new", "old":
        file = volume.open(name)
        volume.set(file, time_attributes())
        volume.write(file, b"1", how=nfs3.stable_how.UNSTABLE)
        volume.set(file, mode_attributes(0o755))
        volume.set(file, time_attributes(OLD))
        volume.commit(file)
        attributes = other_host.stat(name)
        assert (attributes.mode, attributes.mtime, attributes.size) == (0o755, OLD, 1)
