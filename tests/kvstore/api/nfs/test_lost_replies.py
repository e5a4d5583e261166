"""Changes whose reply is lost. Like a kernel, the client retransmits the call to another node."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

import kvstore
from kvstore._generated import nfs3
from tests.fork_server import FORKED_PYTHON
from tests.kvstore.api.nfs.interrupting_relay import InterruptingRelay
from tests.kvstore.api.nfs.mounted import (
    NO_ATTRIBUTES,
    MountedVolume,
    Status,
    StatusError,
    credentials,
    keys,
    mount,
)
from tests.kvstore.api.nfs.raw_calls import HOST, Call
from tests.kvstore.cluster import Cluster, Kvd, run_in_threads, small_disk, within

pytestmark = pytest.mark.never_retried


def exclusive_file(volume: MountedVolume) -> nfs3.CREATE3args:
    return nfs3.CREATE3args(volume.name_args("lock"), nfs3.createhow3_EXCLUSIVE(b"verifier"))


def guarded_file(volume: MountedVolume) -> nfs3.CREATE3args:
    how = nfs3.createhow3_UNCHECKED(nfs3.createmode3.GUARDED, NO_ATTRIBUTES)
    return nfs3.CREATE3args(volume.name_args("lock"), how)


KEYS: Final = {"file": "1", "empty/": "", "dir/a": "2"}
"""The keys before each call."""


class Case(NamedTuple):
    """A call, and the keys that it puts, or deletes if the value is None.

    The first reply is lost, so the client retransmits the call. In between, another client applies
    `change_after` if the first call was executed, or `change_before` if it was not. `change_before`
    makes the call fail with `status`.
    """

    name: str
    arg: Callable[[MountedVolume], Any]
    change: dict[str, str | None]
    change_after: dict[str, str | None]
    change_before: dict[str, str | None]
    status: nfs3.nfsstat3


CASES: Final = [
    Case(
        "CREATE",
        exclusive_file,
        change={"lock": ""},
        change_after={"lock": None},
        change_before={"lock": "theirs"},
        status=Status.NFS3ERR_EXIST,
    ),
    Case(
        "CREATE",
        guarded_file,
        change={"lock": ""},
        change_after={"lock": "x"},
        change_before={"lock": "x"},
        status=Status.NFS3ERR_EXIST,
    ),
    Case(
        "MKDIR",
        lambda volume: nfs3.MKDIR3args(volume.name_args("new"), NO_ATTRIBUTES),
        change={"new/": ""},
        change_after={"new/": None},
        change_before={"new/": ""},
        status=Status.NFS3ERR_EXIST,
    ),
    Case(
        "REMOVE",
        lambda volume: volume.name_args("file"),
        change={"file": None},
        change_after={"file": "theirs"},
        change_before={"file": None},
        status=Status.NFS3ERR_NOENT,
    ),
    Case(
        "RMDIR",
        lambda volume: volume.name_args("empty"),
        change={"empty/": None},
        change_after={"empty/": ""},
        change_before={"empty/a": ""},
        status=Status.NFS3ERR_NOTEMPTY,
    ),
    Case(
        "RENAME",
        lambda volume: nfs3.RENAME3args(volume.name_args("file"), volume.name_args("moved")),
        change={"file": None, "moved": "1"},
        change_after={"file": "theirs", "moved": "changed"},
        change_before={"file": None},
        status=Status.NFS3ERR_NOENT,
    ),
    Case(
        "RENAME",
        lambda volume: nfs3.RENAME3args(volume.name_args("dir"), volume.name_args("moved")),
        change={"dir/a": None, "moved/a": "2"},
        change_after={"dir/a": "theirs"},
        change_before={"dir/a": None},
        status=Status.NFS3ERR_NOENT,
    ),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster"), "--nfs") as cluster:
        yield cluster


@pytest.fixture
def store(cluster: Cluster) -> Iterator[kvstore.Store]:
    with kvstore.connect(cluster.servers, timeout=30.0) as store:
        store.delete(all=True)
        put(store, KEYS)
        yield store


def put(store: kvstore.Store, keys: Any) -> None:
    for key, value in keys.items():
        store.delete(key) if value is None else store.put(key, value)


def keys_after(*changes: dict[str, str | None]) -> dict[str, str]:
    """Return the keys that exist after some changes."""
    keys: dict[str, str | None] = {**KEYS}
    for change in changes:
        keys |= change
    return {key: value for key, value in keys.items() if value is not None}


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
@pytest.mark.parametrize("is_executed", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("is_changed", [False, True], ids=["alone", "changed"])
@pytest.mark.slow_repetitions
def test_retransmitted_change_is_applied_once(
    cluster: Cluster, store: kvstore.Store, case: Case, is_executed: bool, is_changed: bool
) -> None:
    """The first node fails before or after the change, and another client may change the keys."""
    first_node, second_node, _ = cluster.nodes.values()
    other_changes = (case.change_after if is_executed else case.change_before) if is_changed else {}
    with (
        InterruptingRelay(first_node.port) as relay,
        mount(f"{HOST}:{first_node.port}", auth=credentials(name="")) as volume,
    ):
        volume.commit(volume.root)  # now the client of a `Call` is at the first node
        call = Call(case.name, case.arg(volume))

        def fail_over() -> None:
            relay.target = second_node.port
            put(store, other_changes)

        interrupted = relay.interrupt_call(
            call.procedure.number, fail_over, is_executed=is_executed
        )
        result = call.get_result(relay.port)
    assert interrupted.is_set()
    if is_changed and not is_executed:
        assert (result.status, keys(store)) == (case.status, keys_after(other_changes))
    else:
        assert (result.status, keys(store)) == (
            Status.NFS3_OK,
            keys_after(case.change, other_changes),
        )


def test_retransmitted_create_returns_first_file(cluster: Cluster, store: kvstore.Store) -> None:
    """The client gets the file that it created, not the one that has replaced it."""
    first_port, second_port, _ = (node.port for node in cluster.nodes.values())
    with mount(f"localhost:{second_port}") as volume:
        call = Call("CREATE", exclusive_file(volume))
        results = [call.get_result(first_port)]
        store.delete("lock")
        store.put("lock", "theirs")
        results.append(call.get_result(second_port))
        assert results[0] == results[1]
        with pytest.raises(StatusError, match="STALE"):
            volume.write(results[1].resok.obj.handle, b"mine")
    assert keys(store)["lock"] == "theirs"


def test_follower_replies_with_time_of_change(cluster: Cluster, store: kvstore.Store) -> None:
    """The leader's reply can arrive before the follower has applied the change, and its time."""
    follower = cluster.nodes[cluster.followers()[0]]
    with mount(follower.server) as volume:
        call = Call("CREATE", exclusive_file(volume))
    time.sleep(1 - time.time() % 1)  # so that the last change was in an earlier second
    start = int(time.time())
    result = call.get_result(follower.port)
    assert result.resok.obj_attributes.attributes.mtime.seconds >= start


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.name)
def test_concurrent_copies_of_call_run_once(
    cluster: Cluster, store: kvstore.Store, case: Case
) -> None:
    with mount(cluster.nodes[1].server) as volume:
        call = Call(case.name, case.arg(volume))
    statuses: list[Any] = []
    ports = [node.port for node in cluster.nodes.values()] * 2
    run_in_threads(
        *(lambda port=port: statuses.append(call.get_result(port).status) for port in ports)
    )
    assert statuses == [Status.NFS3_OK] * 6
    assert keys(store) == keys_after(case.change)


SHORT_RETENTION: Final = """
import sys, kvstore.api.nfs.duplicate_requests, kvstore.entry_points
kvstore.api.nfs.duplicate_requests._RETENTION = 3.0
sys.exit(kvstore.entry_points.kvd())
"""


@pytest.mark.slow
def test_old_calls_are_forgotten(tmp_path: Path) -> None:
    node = Kvd(tmp_path, "--nfs")
    node.program = [FORKED_PYTHON, "-c", SHORT_RETENTION]
    with node, mount(node.server) as volume:
        call = Call("MKDIR", nfs3.MKDIR3args(volume.name_args("new"), NO_ATTRIBUTES))
        time.sleep(1)  # so that the node's cleanup, after 3 s, runs during the calls below
        for _ in range(6):
            assert call.get_result(node.port).status == Status.NFS3_OK
            time.sleep(0.4)
        assert within(30, lambda: call.get_result(node.port).status == Status.NFS3ERR_EXIST)


SEGMENT_SIZE: Final = 65536


@pytest.mark.slow
def test_files_can_be_removed_from_full_disk(tmp_path: Path) -> None:
    with (
        small_disk(tmp_path) as disk,
        Kvd(disk / "node", "--nfs", segment_size=SEGMENT_SIZE) as node,
        mount(node.server) as volume,
    ):
        volume.save("file", bytes(20_000))
        node.ctl("put", "directory/last", "1")
        space = os.statvfs(disk)
        remaining_bytes = SEGMENT_SIZE + 8192  # a little more than a segment of the log
        (disk / "others").write_bytes(bytes(space.f_bavail * space.f_frsize - remaining_bytes))
        assert within(60, lambda: b"no space" in node.ctl("status"))
        with pytest.raises(StatusError, match="NOSPC"):
            volume.mkdir("new")
        volume.remove("directory/last")
        volume.remove("file")
        assert volume.ls() == []
