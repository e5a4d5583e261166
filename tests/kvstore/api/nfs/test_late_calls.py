"""Calls that wait at a frozen node, while their client saves the file through another node."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from itertools import count
from time import sleep
from typing import Any, Literal, NamedTuple
from unittest import mock
from unittest.mock import ANY, AsyncMock, Mock

import pytest

import rpcgen_py
from kvstore._generated import kv, nfs3
from kvstore.api.nfs import late_calls
from kvstore.api.nfs.late_calls import MIN_REPEAT_DELAY, ArrivedCall, ClientConnection, Fences
from kvstore.mvcc.command_results import RequestError
from tests.fork_server import FORKED_PYTHON
from tests.kvstore.api.nfs.mounted import (
    NO_ATTRIBUTES,
    MountedVolume,
    Status,
    credentials,
    mode_attributes,
    mount,
    size_attributes,
    time_attributes,
)
from tests.kvstore.api.nfs.raw_calls import HOST, Call, connect
from tests.kvstore.cluster import Cluster, Kvd, within
from tests.kvstore.service.calls import Calls

pytestmark = [pytest.mark.never_retried, pytest.mark.slow]

UNSTABLE, FILE_SYNC = nfs3.stable_how.UNSTABLE, nfs3.stable_how.FILE_SYNC

DIRECTORY_NUMBERS = count()

FREEZING_NODE = """
import os, signal, sys, kvstore.entry_points
from kvstore.api.nfs import late_calls, store
transact = store._transact
async def freeze_and_call(service, arg, caller):
    if isinstance(caller, late_calls.ArrivedCall) and os.path.exists({flag!r}):
        os.remove({flag!r})
        os.kill(os.getpid(), signal.SIGSTOP)
    return await transact(service, arg, caller)
store._transact = freeze_and_call
sys.exit(kvstore.entry_points.kvd())
"""
"""A node that freezes after all its checks of a change, if the file `flag` exists."""


def create(volume: MountedVolume, name: str = "file") -> Call:
    how = nfs3.createhow3_UNCHECKED(nfs3.createmode3.UNCHECKED, size_attributes(0))
    return Call("CREATE", nfs3.CREATE3args(volume.name_args(name), how))


def set_attributes(volume: MountedVolume, attributes: nfs3.sattr3) -> Call:
    guard = nfs3.sattrguard3_FALSE()
    return Call("SETATTR", nfs3.SETATTR3args(volume.find("file"), attributes, guard))


def write(volume: MountedVolume, how: nfs3.stable_how = FILE_SYNC) -> Call:
    return Call("WRITE", nfs3.WRITE3args(volume.find("file"), 0, 4, how, b"late"))


def commit(volume: MountedVolume) -> Call:
    return Call("COMMIT", nfs3.COMMIT3args(volume.find("file"), offset=0, count=0))


def mkdir(volume: MountedVolume) -> Call:
    return Call("MKDIR", nfs3.MKDIR3args(volume.name_args("new"), NO_ATTRIBUTES))


CALLS: dict[str, Callable[[MountedVolume], Call]] = {
    "create": create,
    "create_missing": lambda volume: create(volume, "new"),
    "truncate": lambda volume: set_attributes(volume, size_attributes(0)),
    "shorten": lambda volume: set_attributes(volume, size_attributes(1)),
    "chmod": lambda volume: set_attributes(volume, mode_attributes(0o755)),
    "utime": lambda volume: set_attributes(volume, time_attributes(nfs3.nfstime3(1, 0))),
    "write": write,
    "commit": commit,
    "remove": lambda volume: Call("REMOVE", volume.name_args("file")),
    "rename": lambda volume: Call(
        "RENAME", nfs3.RENAME3args(volume.name_args("file"), volume.name_args("new"))
    ),
    "mkdir": mkdir,
    "rmdir": lambda volume: Call("RMDIR", volume.name_args("empty")),
}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path_factory.mktemp("cluster"), "--nfs")
    for node in cluster.nodes.values():
        flag = str(node.directory.with_suffix(".freeze"))
        node.program = [FORKED_PYTHON, "-c", FREEZING_NODE.format(flag=flag)]
    with cluster:
        yield cluster


def mount_node(node: Kvd, directory: str = "/") -> AbstractContextManager[MountedVolume]:
    """Mount a directory over a new connection, as the same client as that of a `Call`."""
    return mount(f"{HOST}:{node.port}", directory, auth=credentials(name=""))


class Failover(NamedTuple):
    """Two nodes, and a directory with `file` and `empty/` that no other test uses.

    The client has made them through the old node, where it has a mount and another connection.
    """

    old_node: Kvd
    new_node: Kvd
    directory: str
    old: MountedVolume
    connection: socket.socket

    def move(self) -> AbstractContextManager[MountedVolume]:
        return mount_node(self.new_node, self.directory)

    @contextmanager
    def frozen_before_reading(self, call: Call) -> Iterator[None]:
        with self.old_node.paused():
            call.send(self.connection)
            yield

    @contextmanager
    def frozen_before_proposing(self, call: Call) -> Iterator[None]:
        flag = self.old_node.directory.with_suffix(".freeze")
        flag.touch()
        call.send(self.connection)
        assert within(60, lambda: not flag.exists())
        with self.old_node.paused():
            yield

    @contextmanager
    def delayed_in_network(self, call: Call) -> Iterator[None]:
        """Send a call after the block, when the old node is up to date."""
        yield
        self.old.ls()
        call.send(self.connection)


@pytest.fixture
def failover(cluster: Cluster) -> Iterator[Failover]:
    leader = cluster.leader()
    old_node, new_node = cluster.nodes[cluster.others(leader)[0]], cluster.nodes[leader]
    directory = f"test-{next(DIRECTORY_NUMBERS)}"
    with mount_node(old_node) as root:
        root.mkdir(directory)
    with mount_node(old_node, directory) as old, connect(old_node.port) as connection:
        old.mkdir("empty")
        old.save("file", b"old")
        assert commit(old).run(connection).status == Status.NFS3_OK
        yield Failover(old_node, new_node, directory, old, connection)


def state_of(volume: MountedVolume) -> tuple[Any, ...]:
    names = volume.ls()
    return (names, volume.read("file"), volume.stat("file")) if "file" in names else (names,)


DELAYS = (
    Failover.frozen_before_reading,
    Failover.frozen_before_proposing,
    Failover.delayed_in_network,
)


@pytest.mark.parametrize("name", CALLS)
@pytest.mark.parametrize("delay", DELAYS)
def test_late_call_changes_nothing(failover: Failover, name: str, delay: Any) -> None:
    """The old connection stays open, as it does if a virtual IP address moves."""
    call, connection = CALLS[name](failover.old), failover.connection
    if name == "commit":
        write(failover.old, UNSTABLE).run(connection)
    with delay(failover, call), failover.move() as volume:
        volume.save("file", b"saved")
        state = state_of(volume)
    # A COMMIT may also find that its data was dropped.
    assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX or name == "commit"
    assert state_of(failover.old) == state
    # A client that is still there gets its call done.
    assert call.with_new_xid().run(connection).status == Status.NFS3_OK
    assert name == "commit" or state_of(failover.old) != state


def test_retransmission_does_not_prove_that_client_is_there(failover: Failover) -> None:
    call = write(failover.old)
    with failover.move() as volume:
        volume.save("file", b"saved")
    for pause in (0, MIN_REPEAT_DELAY):
        sleep(pause)
        call.send(failover.connection)
        assert call.receive(failover.connection).status == Status.NFS3ERR_JUKEBOX


def test_equal_call_that_comes_at_once_is_no_repetition(monkeypatch: pytest.MonkeyPatch) -> None:
    """A program hangs, is killed, and runs again. Both its calls are late."""
    times = iter((0, 0.1, 5))
    monkeypatch.setattr(late_calls, "monotonic", lambda: next(times))
    connection = ClientConnection(connected_at=0)
    connection.record_deferral(Mock(context=context_with(xid=1)), b"call", revision=7)
    connection.record_arrival(context_with(xid=2), b"call")
    assert connection.revision == 0
    connection.record_arrival(context_with(xid=3), b"call")
    assert connection.revision == 7


def test_client_with_many_deferred_calls_gets_through(monkeypatch: pytest.MonkeyPatch) -> None:
    """Linux sends all parts of a file at once, and repeats them in the same order."""
    connection, parts = ClientConnection(connected_at=0), [b"%d" % n for n in range(1000)]
    # The calls of the first round are never repeated, and must not fill the table for ever.
    for now, args in ((0, [b"old" + part for part in parts]), (100, parts), (105, parts)):
        monkeypatch.setattr(late_calls, "monotonic", lambda now=now: now)
        context = context_with(xid=now)
        for arg in args:
            connection.record_arrival(context, arg)
            connection.record_deferral(Mock(context=context), arg, revision=7)
    assert connection.revision == 7


def test_closed_connection_keeps_no_deferred_calls() -> None:
    context = context_with(xid=1)
    context.state = {}
    connection = ClientConnection.of(context)
    connection.record_deferral(Mock(context=context, xid=1), b"call", revision=7)
    assert connection.record_arrival(context_with(xid=2), b"call") == 1
    (disconnect,) = context.on_disconnect.call_args.args
    disconnect()
    assert connection.record_arrival(context_with(xid=2), b"call") == 2


def context_with(xid: int) -> Any:
    return Mock(xid=xid, procedure=Mock(number=7, pack_args=bytes))


def test_late_call_on_new_connection_changes_nothing(failover: Failover) -> None:
    call = create(failover.old)
    with connect(failover.old_node.port) as connection:
        with failover.old_node.paused(), failover.move() as volume:
            call.send(connection)
            volume.rename("file", "new")
        assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX
    assert failover.old.ls() == ["empty/", "new"]


@pytest.mark.parametrize("delay", DELAYS)
def test_client_continues_on_mount_that_it_has_used_before(failover: Failover, delay: Any) -> None:
    call, connection = write(failover.old), failover.connection
    with failover.move() as volume:
        volume.save("file", b"first")
        assert write(failover.old).run(connection).status == Status.NFS3_OK
        with delay(failover, call):
            volume.save("file", b"saved")
        assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX
        assert volume.read("file") == b"saved"


@pytest.mark.parametrize("byte_order", ["big", "little"])
@pytest.mark.parametrize("is_first_call", [False, True])
def test_client_connects_to_same_node_again(
    failover: Failover, byte_order: Literal["big", "little"], *, is_first_call: bool
) -> None:
    """The old connection stays open, as it does behind a load balancer."""
    handle, port = failover.old.find("file"), failover.old_node.port
    numbers = count(0x5000_00FE + (next(DIRECTORY_NUMBERS) << 20))

    def new_write(data: bytes) -> Call:
        xid = int.from_bytes(next(numbers).to_bytes(4, byte_order))
        return Call("WRITE", nfs3.WRITE3args(handle, 0, len(data), FILE_SYNC, data), xid)

    with connect(port) as old, connect(port) as new:
        if not is_first_call:
            assert new_write(b"first").run(old).status == Status.NFS3_OK
        call = new_write(b"late")
        assert new_write(b"saved").run(new).status == Status.NFS3_OK
        call.send(old)
        assert call.receive(old).status == Status.NFS3ERR_JUKEBOX
    assert failover.old.read("file") == b"saved"


def test_old_connection_arrives_after_new_one(failover: Failover) -> None:
    late_call = write(failover.old)
    assert commit(failover.old).run(failover.connection).status == Status.NFS3_OK
    with connect(failover.old_node.port) as connection:
        late_call.send(connection)
        assert late_call.receive(connection).status == Status.NFS3ERR_JUKEBOX


def test_client_mounts_same_node_again(failover: Failover) -> None:
    call = write(failover.old)
    with mount_node(failover.old_node, failover.directory) as volume:
        volume.save("file", b"saved")
    call.send(failover.connection)
    assert call.receive(failover.connection).status == Status.NFS3ERR_JUKEBOX
    assert failover.old.read("file") == b"saved"


def test_first_call_is_delayed_until_client_is_back(failover: Failover) -> None:
    handle, port = failover.old.find("file"), failover.old_node.port
    call = Call("WRITE", nfs3.WRITE3args(handle, 0, 4, FILE_SYNC, b"late"), xid=0x3333_3333)
    saving = Call("WRITE", nfs3.WRITE3args(handle, 0, 5, FILE_SYNC, b"saved"))
    with connect(port) as connection:
        failover.old.ls()  # now the node has accepted the connection
        with failover.move() as volume:
            volume.save("file", b"moved")
        assert saving.get_result(port).status == Status.NFS3_OK
        call.send(connection)
        assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX
    assert failover.old.read("file") == b"saved"


def test_connections_with_other_xids_do_not_disturb_each_other(failover: Failover) -> None:
    """They belong to different mounts or programs of one host."""
    arg = nfs3.WRITE3args(failover.old.find("file"), 0, 4, FILE_SYNC, b"data")
    with connect(failover.old_node.port) as first, connect(failover.old_node.port) as second:
        for number in range(2):
            for connection, xid in ((first, 0x1111_1111), (second, 0x2222_2222)):
                call = Call("WRITE", arg, xid + number)
                call.send(connection)
                assert call.receive(connection).status == Status.NFS3_OK


@pytest.mark.parametrize("limit", ["_MAX_CLIENTS", "_MAX_CONNECTIONS"])
def test_node_rejects_old_connections_that_it_has_forgotten(
    limit: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(late_calls, limit, 2)
    store = Mock(range=AsyncMock(return_value=Mock(items=())), change=AsyncMock(return_value=1))
    store.engine.node_id = 1
    fences = Fences(store)

    def admit(number: int) -> None:
        context = Mock(connected_at=number, xid=number * 0x0101_0101)
        peer = rpcgen_py.Peer("tcp", f"192.0.2.{number if limit == '_MAX_CLIENTS' else 0}")
        connection = ClientConnection(context.connected_at)
        call = ArrivedCall(peer, context=context, connection=connection, fences=fences)
        asyncio.run(fences.admit(call))

    for number in (2, 3, 4):
        admit(number)
    with pytest.raises(RequestError, match="another connection"):
        admit(1)


def test_call_that_has_failed_elsewhere_changes_nothing(failover: Failover) -> None:
    """Otherwise a directory that serves as a lock would stay for ever."""
    call, node = mkdir(failover.old), failover.new_node
    with failover.frozen_before_reading(call):
        node.ctl("put", "--durable=quorum", f"{failover.directory}/new/", "")
        assert call.get_result(node.port).status == Status.NFS3ERR_EXIST
        node.ctl("del", "--durable=quorum", f"{failover.directory}/new/")
    assert call.receive(failover.connection).status == Status.NFS3ERR_JUKEBOX


def test_call_is_executed_while_client_waits_to_repeat_it(failover: Failover) -> None:
    """The repetition has a new xid, but must still get the result of the first call."""
    call = mkdir(failover.old)
    with connect(failover.new_node.port) as connection:
        call.send(connection)
        assert call.receive(connection).status == Status.NFS3ERR_JUKEBOX
        assert call.run(failover.connection).status == Status.NFS3_OK
        assert call.with_new_xid().run(connection).status == Status.NFS3_OK


def test_call_of_disconnected_client_changes_nothing(failover: Failover) -> None:
    state = state_of(failover.old)
    with failover.frozen_before_reading(CALLS["chmod"](failover.old)):
        failover.connection.close()
    assert not within(0.5, lambda: state_of(failover.old) != state)


def test_unflushed_data_is_dropped_when_client_returns(failover: Failover) -> None:
    handle = failover.old.find("file")
    verifier = failover.old.write(handle, b"1", offset=3, how=UNSTABLE).verf
    with failover.move() as volume:
        volume.write(handle, b"123", offset=3)
    with mount_node(failover.old_node, failover.directory) as volume:
        assert volume.read("file") == b"old123"
        volume.write(handle, b"4", offset=6, how=UNSTABLE)
        assert volume.commit(handle) != verifier
        assert volume.read("file") == b"old1234"


def test_client_appends_after_it_returns_to_node_that_emptied_file(failover: Failover) -> None:
    handle = failover.old.open("file")
    with failover.move() as volume:
        volume.write(handle, b"saved")
        failover.old.write(handle, b" twice", offset=5)
        assert volume.read("file") == b"saved twice"


def test_truncation_stays_visible_after_fence(failover: Failover) -> None:
    failover.old.open("file")
    with failover.move() as volume:
        volume.write(volume.open("other"), b"x")
        assert failover.old.read("file") == b""


def test_programs_of_libnfs_write_to_two_nodes_at_once(failover: Failover) -> None:
    with ExitStack() as stack:
        volumes = [
            stack.enter_context(mount(node.server, failover.directory, auth=credentials("libnfs")))
            for node in (failover.old_node, failover.new_node)
        ]
        first, second = volumes
        handle = first.open("first")
        first.nfs.NFSPROC3_WRITE(nfs3.WRITE3args(handle, 0, 4, UNSTABLE, b"data"))
        second.write(second.open("second"), b"x")
        first.nfs.NFSPROC3_COMMIT(nfs3.COMMIT3args(handle, offset=0, count=0))
        assert second.read("first") == b"data"


def test_program_of_libnfs_connects_again(failover: Failover) -> None:
    """The other programs go on, and none depends on a COMMIT, whose result libnfs ignores."""
    auth, old_server, new_server = credentials("libnfs"), failover.old_node, failover.new_node
    with (
        mount(old_server.server, failover.directory, auth=auth) as volume,
        rpcgen_py.connect(f"tcp://{new_server.server}", program=nfs3.NFS_V3, auth=auth) as link,
    ):
        arg = nfs3.WRITE3args(volume.open("first"), 0, 4, UNSTABLE, b"data")
        for client in (Calls(nfs3.NFS_V3, link), volume.nfs):
            assert client.NFSPROC3_WRITE(arg).resok.committed == FILE_SYNC


def test_only_a_failover_needs_a_repetition(failover: Failover) -> None:
    """Linux waits 5 seconds before it repeats a call, and the tools of libnfs give up."""
    mounting = Call("FSINFO", failover.old.root)
    for node, calls in (
        (failover.old_node, [write(failover.old)]),
        (failover.new_node, [mounting, write(failover.old)]),
    ):
        with connect(node.port) as connection:
            for call in calls:
                call.send(connection)
                assert call.receive(connection).status == Status.NFS3_OK


def test_oldest_fences_are_deleted() -> None:
    pages = [Mock(count=10_002), Mock(items=["oldest", "next"])]
    store = Mock(range=AsyncMock(side_effect=pages), discard=AsyncMock())
    asyncio.run(Fences(store).delete_oldest())
    assert store.range.call_args == mock.call(ANY, ANY, 2, sort=kv.KV_SORT_MOD_REVISION)
    store.discard.assert_awaited_once_with(["oldest", "next"])
