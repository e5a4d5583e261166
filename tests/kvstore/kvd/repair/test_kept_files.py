"""A backup or an export never replaces one that may have data that it lacks."""

import errno
import io
import os
import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from kvstore.kvctl.base.data_files import json_lines
from kvstore.kvctl.commands.export import open_output
from kvstore.kvd.engine.etcd import STORE_ID_PREFIX
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.repair.etcd_snapshot import read_members_and_revision, read_store_ids
from kvstore.kvd.repair.saved_snapshot import MAGIC, save
from tests.kvstore.cluster import Kvd, Server, kvctl
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd


def write_snapshot(path: Path, clusters: tuple[int, ...], revision: int) -> bytes:
    state = StateMachine()
    state.clusters = clusters
    state.store.skip_to(revision)
    save(path, state.pin().pieces(), print)
    return path.read_bytes()


def write_export(path: Path, clusters: tuple[int, ...], revision: int) -> bytes:
    with open_output(str(path)) as write:
        write(b"".join(json_lines([], {"cluster_id": str(clusters[0]), "revision": revision})))
    return path.read_bytes()


def read_files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


@pytest.mark.parametrize("kind", ["snapshot", "export"])
@pytest.mark.parametrize(
    ("clusters", "revision", "reason"),
    [
        ((1,), 10, ""),
        ((1,), 11, ""),
        ((1,), 9, "its revision 10 is above 9"),
        ((2,), 11, "it is from another cluster"),
        ((2, 1), 11, "it is from another cluster"),  # restored, perhaps from an older backup
    ],
)
def test_file_is_kept_unless_superseded(
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    kind: str,
    clusters: tuple[int, ...],
    revision: int,
    reason: str,
) -> None:
    write = write_snapshot if kind == "snapshot" else write_export
    old = write(path := tmp_path / "file", (1,), 10)
    new = write(path, clusters, revision)
    assert read_files(tmp_path) == {"file": new} | ({"file.kept-1": old} if reason else {})
    message = f"kept the old {path} as {path}.kept-1, because {reason}\n" if reason else ""
    assert "".join(capsys.readouterr()).removeprefix("kvctl: ") == message


@pytest.mark.parametrize(
    ("old", "new", "is_kept"),
    [
        ({}, {"prefix": "a/"}, True),
        ({}, {"key": "a"}, True),
        ({}, {"only_namespace": b"\xff"}, True),
        ({}, {"only_namespace": b""}, True),
        ({"prefix": "a"}, {"key": "a"}, True),
        ({"prefix": "a/"}, {"only_namespace": b"shop"}, True),
        ({"only_namespace": b"shop"}, {"prefix": "a/"}, True),
        ({"only_namespace": b"shop"}, {"only_namespace": b"shop"}, False),
        ({"only_namespace": b"shop"}, {"only_namespace": b"shop2"}, False),
        ({"only_namespace": b"shop", "prefix": "a/"}, {}, False),
        ({"prefix": "log/1/"}, {"prefix": "log/2/"}, False),
        ({"key": "a"}, {"key": "ab"}, False),
        ({"store_id": "1"}, {"store_id": "1"}, False),
        ({"store_id": "1"}, {"store_id": "2"}, True),
        ({"store_id": "1"}, {}, True),
        ({}, {"store_id": "1"}, True),
    ],
)
def test_export_is_kept_if_new_one_lacks_its_keys(
    tmp_path: Path, old: dict[str, Any], new: dict[str, Any], is_kept: bool
) -> None:
    def export(only_namespace: bytes | None = None, store_id: str = "", **keys: str) -> None:
        header = {"cluster_id": "1", "revision": 10} | (keys or {"prefix": ""})
        with open_output(str(tmp_path / "file")) as write:
            write(b"".join(json_lines([], header, only_namespace, store_id)))

    export(**old)
    export(**new)
    assert (tmp_path / "file.kept-1").exists() == is_kept


@pytest.mark.parametrize("offset", [0, 1, 20, 47, 48])
def test_store_id_is_found_across_pieces(offset: int) -> None:
    data = bytes((1 << 20) - offset) + STORE_ID_PREFIX + b"ab" * 16
    assert read_store_ids(io.BytesIO(data)) == {b"ab" * 16}


def test_kept_files_are_never_overwritten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(os, "link")  # as on FAT, and on many network mounts
    (tmp_path / "file.kept-2").write_bytes(b"mine")
    first, second, third = (write_snapshot(tmp_path / "file", (n,), 10) for n in (1, 2, 3))
    kept = {"file.kept-1": first, "file.kept-2": b"mine", "file.kept-3": second}
    assert read_files(tmp_path) == {"file": third} | kept


@pytest.mark.parametrize("error", [OSError(errno.EIO, "failed"), KeyboardInterrupt()], ids=repr)
@pytest.mark.parametrize("failing_target", ["file.kept-1", "file"])
def test_failed_rename_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failing_target: str, error: BaseException
) -> None:
    def replace(source: Path, target: Path) -> Path:
        if target.name == failing_target:
            raise error
        return source.rename(target)

    old = write_snapshot(tmp_path / "file", (1,), 10)
    monkeypatch.setattr(Path, "replace", replace)
    with pytest.raises(type(error)):
        write_snapshot(tmp_path / "file", (2,), 10)
    assert old in read_files(tmp_path).values()


@pytest.mark.parametrize("old", [MAGIC + b"cut off", b"sunrpc-kv snapshot v9\n"])
def test_snapshot_of_unknown_cluster_is_kept(tmp_path: Path, old: bytes) -> None:
    (tmp_path / "file").write_bytes(old)
    write_snapshot(tmp_path / "file", (1,), 10)
    assert (tmp_path / "file.kept-1").read_bytes() == old


def back_up(node: Server, directory: Path) -> str:
    """Save a snapshot and an export, and return the messages."""
    directory.mkdir(exist_ok=True)
    results = [
        kvctl(*words, str(directory / words[0]), server=node.server)
        for words in (("snapshot", "save"), ("export", "--output"))
    ]
    assert [result.returncode for result in results] == [0, 0]
    return b"".join(result.stderr for result in results).decode()


def check_backups_are_kept(node: Server, directory: Path, reason: str) -> None:
    old = read_files(directory)
    assert back_up(node, directory).count(reason) == 2
    assert back_up(node, directory) == ""
    files = read_files(directory)
    assert {name: files.pop(f"{name}.kept-1") for name in old} == old
    assert files.keys() == old.keys()


@pytest.mark.deep
def test_node_that_lost_its_data_replaces_no_backup(tmp_path: Path) -> None:
    with Kvd(tmp_path / "lost") as node:
        assert back_up(node, tmp_path / "backups") == ""
        node.ctl("put", "k", "v")
    with node:
        assert back_up(node, tmp_path / "backups") == ""
    with Kvd(tmp_path / "empty", port=node.port) as node:
        for _ in range(2):
            node.ctl("put", "heartbeat", "")
        check_backups_are_kept(node, tmp_path / "backups", "it is from another cluster")


@pytest.mark.deep
def test_etcd_that_lost_its_data_replaces_no_backup(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    with EtcdCluster(tmp_path) as etcd, EtcdKvd(etcd) as node:
        for _ in range(2):
            node.ctl("put", "k", "v")
            assert back_up(node, backups) == ""
        etcd.kill(0)
        shutil.rmtree(tmp_path / "m0")
        etcd.restart(0)  # the same options give it the same ids
        for _ in range(5):
            etcd.ctl("put", "/kv/heartbeat", "")
        check_backups_are_kept(node, backups, "it is from another cluster")
        store_id = etcd.ctl("get", "--print-value-only", "/kv~~/id").strip()
        node.kill()  # it has warned of the outage
    (other := tmp_path / "other").mkdir()
    for path in backups.glob("*.kept-1"):
        path.unlink()
    with EtcdCluster(other) as etcd:
        etcd.ctl("put", "/kv~~/id", store_id)  # as after a restore
        with EtcdKvd(etcd) as node:
            node.ctl("put", "k", "v")
            check_backups_are_kept(node, backups, "it is from another cluster")


@pytest.mark.deep
def test_revision_of_etcd_snapshot_is_read(tmp_path: Path) -> None:
    def check() -> None:
        etcd.ctl("snapshot", "save", str(path))
        with path.open("rb") as file:
            assert read_members_and_revision(file) == (members, etcd.revision())

    path = tmp_path / "snapshot"
    with EtcdCluster(tmp_path) as etcd:
        members = {etcd.ctl("member", "list").partition(",")[0].encode()}
        check()
        for number in range(20):  # enough for a page that points to others
            etcd.ctl("put", f"k{number}", "v" * 3000)
        check()
        etcd.ctl("del", "--prefix", "k")
        etcd.ctl("compact", "--physical", str(etcd.revision()))
        check()
    content, rng = path.read_bytes(), random.Random(1)  # noqa: S311
    for _ in range(200):  # a damaged file must not prevent the next backup
        damaged = bytearray(content)
        for page in range(4096, len(content) - 4096, 4096):
            damaged[page + rng.randrange(256)] = rng.randrange(256)
        path.write_bytes(damaged)
        save(path, [content], lambda _: None)
        assert path.read_bytes() == content
        (tmp_path / "snapshot.kept-1").unlink(missing_ok=True)
