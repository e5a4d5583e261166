"""Calls that wait at a slow node, while their client saves the file through another node."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple

import pytest

from kvstore._generated import nfs3
from kvstore.api.nfs.late_calls import FAILOVER_TIME
from tests.kvstore.api.nfs.mounted import (
    NO_ATTRIBUTES,
    MountedVolume,
    Status,
    credentials,
    mount,
    size_attributes,
)
from tests.kvstore.api.nfs.raw_calls import HOST, Call
from tests.kvstore.cluster import Cluster, Kvd, within
from tests.kvstore.failing_disk_node import HANGS, disk_fault, use_failing_disks

pytestmark = [pytest.mark.never_retried, pytest.mark.slow]

UNSTABLE = nfs3.stable_how.UNSTABLE

FILE_NUMBERS = count()


def create(volume: MountedVolume, path: str) -> Call:
    how = nfs3.createhow3_UNCHECKED(nfs3.createmode3.UNCHECKED, size_attributes(0))
    return Call("CREATE", nfs3.CREATE3args(volume.name_args(path), how))


def truncate(volume: MountedVolume, path: str) -> Call:
    guard = nfs3.sattrguard3_FALSE()
    return Call("SETATTR", nfs3.SETATTR3args(volume.find(path), size_attributes(0), guard))


def write(volume: MountedVolume, path: str) -> Call:
    how = nfs3.stable_how.FILE_SYNC
    return Call("WRITE", nfs3.WRITE3args(volume.find(path), 0, 4, how, b"late"))


MakeCall = Callable[[MountedVolume, str], Call]

each_call = pytest.mark.parametrize("make_call", [create, truncate, write])


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), "--nfs")
    use_failing_disks(cluster, quick_sync=0.0)
    with cluster:
        yield cluster


class Failover(NamedTuple):
    """The mounts of one client at an old node and a new one, and a path that no other test uses."""

    old_node: Kvd
    new_node: Kvd
    old: MountedVolume
    new: MountedVolume
    path: str

    @contextmanager
    def abandoning(self, call: Call) -> Iterator[None]:
        """Send a call to the old node and disconnect. The node reads the call after the block."""
        with self.old_node.paused():
            call.send(self.old_node.port).close()
            yield
        self.old_node.ctl("put", "--durable=quorum", "other", "after the call")

    @contextmanager
    def delaying(self, call: Call) -> Iterator[None]:
        """Let a call wait at the old node during the block, and then wait for its reply.

        The connection stays open, as it does if a virtual IP address moves.
        """
        with disk_fault(HANGS, self.old_node):
            self.new_node.ctl("put", "--durable=quorum", "other", "the call must wait for this")
            connection = call.send(self.old_node.port)
            self.old_node.status()  # now the call has arrived
            time.sleep(FAILOVER_TIME)
            yield
        assert call.receive(connection).status in {Status.NFS3ERR_JUKEBOX, Status.NFS3_OK}


@pytest.fixture
def failover(cluster: Cluster) -> Iterator[Failover]:
    leader = cluster.leader()
    old_node, new_node = cluster.nodes[cluster.others(leader)[0]], cluster.nodes[leader]
    auth = credentials(name="")  # the same client as that of a `Call`
    with (
        mount(f"{HOST}:{old_node.port}", auth=auth) as old,
        mount(f"{HOST}:{new_node.port}", auth=auth) as new,
    ):
        yield Failover(old_node, new_node, old, new, f"file-{next(FILE_NUMBERS)}")


@each_call
def test_abandoned_call_keeps_newer_data(failover: Failover, make_call: MakeCall) -> None:
    volume, path = failover.new, failover.path
    volume.save(path, b"old")
    with failover.abandoning(make_call(volume, path)):
        volume.save(path, b"saved")
    assert not within(1, lambda: volume.read(path) != b"saved")


@each_call
def test_delayed_call_keeps_newer_data(failover: Failover, make_call: MakeCall) -> None:
    volume, path = failover.new, failover.path
    volume.save(path, b"old")
    call = make_call(volume, path)
    with failover.delaying(call):
        volume.save(path, b"saved")
    volume.write(path, b" twice", offset=5)
    assert volume.read(path) == b"saved twice"
    # A client that is still waiting sends the call again.
    assert within(60, lambda: call.get_result(failover.old_node.port).status == Status.NFS3_OK)


def test_delayed_removal_keeps_new_file_although_record_is_replaced(failover: Failover) -> None:
    volume, path, port = failover.new, failover.path, failover.new_node.port
    volume.save(path, b"old")
    removal = Call("REMOVE", volume.name_args(path))
    directory = nfs3.MKDIR3args(volume.name_args(f"{path}.d"), NO_ATTRIBUTES)
    with failover.delaying(removal):
        # Records are in 256 slots, by xid.
        for call in (removal, Call("MKDIR", directory, xid=removal.xid + 256)):
            assert within(60, lambda call=call: call.get_result(port).status == Status.NFS3_OK)
        volume.save(path, b"saved")
    assert volume.read(path) == b"saved"


def test_abandoned_commit_does_not_bring_back_renamed_file(failover: Failover) -> None:
    volume, path = failover.new, failover.path
    handle = failover.old.create(f"{path}.tmp")
    failover.old.write(handle, b"saved", how=UNSTABLE)
    with failover.abandoning(Call("COMMIT", nfs3.COMMIT3args(handle, offset=0, count=0))):
        volume.write(handle, b"saved")
        volume.rename(f"{path}.tmp", path)
    assert not within(1, lambda: f"{path}.tmp" in volume.ls())


def test_rejected_commit_leaves_no_draft(failover: Failover) -> None:
    volume, path = failover.new, failover.path
    volume.save(path, b"0")
    handle = volume.find(path)
    verifier = failover.old.write(handle, b"1", offset=1, how=UNSTABLE).verf
    with failover.abandoning(Call("COMMIT", nfs3.COMMIT3args(handle, offset=0, count=0))):
        volume.write(handle, b"123", offset=1)
    assert within(60, lambda: failover.old.read(handle) == b"0123")
    assert failover.old.commit(handle) != verifier


def test_client_appends_after_it_returns_to_node_that_emptied_file(failover: Failover) -> None:
    volume, path = failover.new, failover.path
    volume.save(path, b"old")
    handle = failover.old.open(path)
    volume.write(handle, b"saved")
    failover.old.write(handle, b" twice", offset=5)
    assert volume.read(path) == b"saved twice"
