"""Calls that wait at a slow node, while their client saves the file through another node."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

import pytest

from kvstore._generated import nfs3
from kvstore.nfs.late_calls import FAILOVER_TIME
from tests.kvstore.cluster import Cluster, Kvd, within
from tests.kvstore.failing_disk_node import HANGS, disk_fault, use_failing_disks
from tests.kvstore.nfs.mounted import MountedVolume, Status, mount, size_attributes
from tests.kvstore.nfs.raw_calls import Call

pytestmark = [pytest.mark.never_retried, pytest.mark.slow]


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


def leader_and_follower(cluster: Cluster) -> tuple[Kvd, Kvd]:
    leader = cluster.leader()
    return cluster.nodes[leader], cluster.nodes[cluster.others(leader)[0]]


@each_call
def test_call_of_disconnected_client_keeps_newer_data(
    cluster: Cluster, make_call: MakeCall
) -> None:
    path = f"disconnected-{make_call.__name__}"
    leader, follower = leader_and_follower(cluster)
    with mount(leader.server) as volume:
        volume.save(path, b"old")
        with follower.paused():  # so that the call seems to be new when the node reads it
            make_call(volume, path).send(follower.port).close()
            volume.save(path, b"saved")
        follower.ctl("get", path)
        assert not within(1, lambda: volume.read(path) != b"saved")


@each_call
def test_late_call_keeps_newer_data(cluster: Cluster, make_call: MakeCall) -> None:
    """If a virtual IP address moves, the old node does not notice that its client is gone."""
    path = f"late-{make_call.__name__}"
    leader, follower = leader_and_follower(cluster)
    with mount(leader.server) as volume:
        volume.save(path, b"old")
        call = make_call(volume, path)
        with disk_fault(HANGS, follower):
            # The follower's reads have to wait for this change.
            leader.ctl("put", "--durable=quorum", "other", "value")
            connection = call.send(follower.port)
            follower.status()  # now the call has arrived
            time.sleep(FAILOVER_TIME)
            volume.save(path, b"saved")
        assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX
        volume.write(path, b" twice", offset=5)
        assert volume.read(path) == b"saved twice"
        # A client that is still waiting sends the call again.
        assert within(60, lambda: call.get_result(follower.port).status == Status.NFS3_OK)
