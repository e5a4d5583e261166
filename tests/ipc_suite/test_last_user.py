"""The state that each kind of object keeps when its last user exits or is killed."""

import asyncio
import ctypes
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Any

import pytest

from ipc_suite import (
    ClosedError,
    Condition,
    FairSemaphore,
    HashTable,
    IpcTimeout,
    Mutex,
    ObjectExistsError,
    ReadWriteLock,
    RingReceiver,
    RingSender,
    SystemVSegment,
    connect,
    listen,
)
from ipc_suite.base.named_object import DIRECTORY, clean, list_objects
from ipc_suite.cli.child_processes import scratch_name
from tests.support.environment.ipc_packages import TRANSPORT_CASES, needs_sysv_ipc
from tests.support.processes.breakpoints import fork, was_killed

pytestmark = pytest.mark.core

CLONE_NEWPID = 0x20000000

each_lock = pytest.mark.parametrize(
    "kind", [Mutex, Condition, ReadWriteLock, partial(FairSemaphore, size=1)]
)
each_end = pytest.mark.parametrize("is_killed", [False, True], ids=["closes", "killed"])


def die() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


def holding(lock: Any) -> Any:
    return lock.write_lock() if isinstance(lock, ReadWriteLock) else lock


def kill_holder(open_lock: Callable[[], Any]) -> None:
    def hold() -> None:
        with holding(open_lock()):
            die()

    assert was_killed(fork(hold))


def sees_death(lock: Any) -> bool:
    with closing(lock), holding(lock) as held:
        return bool(held.owner_died)


def use_in_child(open_object: Callable[[], Any], use: Callable[[Any], object], kill: bool) -> None:
    def work() -> None:
        with open_object() as shared:
            use(shared)
            if kill:
                die()

    assert was_killed(fork(work)) == kill


def assert_is_kept(name: str) -> None:
    assert clean(name) == []
    assert [info.persistent for info in list_objects() if info.name == name] == [True]


@each_lock
@pytest.mark.parametrize("persistent", [False, True])
def test_death_of_only_holder_is_reported_once(name: str, kind: Any, persistent: bool) -> None:
    kill_holder(partial(kind, name, persistent=persistent))
    kind(name).close()
    assert was_killed(fork(lambda: (kind(name), die())))
    assert_is_kept(name)
    with pytest.raises(ZeroDivisionError), closing(kind(name)) as lock, holding(lock):
        print(1 / 0)  # a repair that fails
    assert [sees_death(kind(name)) for _ in range(2)] == [True, False]
    assert len(clean(name, persistent=True)) == persistent


@each_lock
def test_death_of_task_is_reported(name: str, kind: Any) -> None:
    async def hold() -> None:
        async with holding(kind(name)):
            die()

    assert was_killed(fork(lambda: asyncio.run(hold())))
    assert sees_death(kind(name))


@each_lock
def test_report_outlives_bystander(name: str, kind: Any) -> None:
    with closing(kind(name)):
        kill_holder(partial(kind, name))
    assert sees_death(kind(name))


@each_lock
def test_clean_removes_lock_without_report(name: str, kind: Any) -> None:
    def use() -> None:
        with holding(lock := kind(name)):
            pass
        with lock.read_lock() if kind is ReadWriteLock else closing(kind(name)):
            die()

    assert was_killed(fork(use))
    assert len(clean(name)) == 1


EXIT_WHILE_HELD = """
import sys, threading, time
from ipc_suite import Mutex
mutex, is_held = Mutex(sys.argv[1]), threading.Event()
def hold(seconds):
    mutex.acquire()
    is_held.set()
    time.sleep(seconds)
if sys.argv[2] == "daemon":
    threading.Thread(target=hold, args=[60], daemon=True).start()
else:
    hold(0)
is_held.wait()
"""


@pytest.mark.parametrize("thread", ["main", "daemon"])
def test_normal_exit_kills_only_daemon_threads(name: str, thread: str) -> None:
    subprocess.run([sys.executable, "-c", EXIT_WHILE_HELD, name, thread], check=True)
    assert sees_death(Mutex(name)) == (thread == "daemon")


def test_readers_leave_report_for_writer(name: str) -> None:
    kill_holder(partial(ReadWriteLock, name))
    for _ in range(2):
        with closing(ReadWriteLock(name)) as lock, lock.read_lock():
            assert lock.owner_died
    assert sees_death(ReadWriteLock(name))


def test_waiting_does_not_clear_report(name: str) -> None:
    kill_holder(partial(Condition, name))
    with closing(Condition(name)) as condition:
        with condition:
            condition.wait(timeout=0)
            assert condition.owner_died
        with pytest.raises(RuntimeError, match="does not hold it"):
            condition.wait(timeout=0)


@pytest.mark.parametrize("new_size", [2, 3, 4])
def test_semaphore_reports_death_for_its_permit(name: str, new_size: int) -> None:
    def hold_second() -> None:
        pool = FairSemaphore(name, 3)
        first = pool.permit()
        first.__enter__()
        with pool:
            first.__exit__(None, None, None)
            die()

    assert was_killed(fork(hold_second))
    assert not sees_death(FairSemaphore(name, new_size))
    with closing(FairSemaphore(name, new_size)) as pool, pool as first, pool as second:
        assert (first.owner_died, second.owner_died) == (False, True)


@pytest.mark.needs("namespaces")
@pytest.mark.usefixtures("discard")
@each_lock
def test_restarted_container_finds_its_objects(name: str, kind: Any) -> None:
    def restart() -> None:
        assert sees_death(kind(name))
        with HashTable(name) as table:
            assert table["visits"] == b"1"

    def in_container() -> None:
        assert ctypes.CDLL(None).unshare(CLONE_NEWPID) == 0
        assert os.waitpid(fork(restart), 0)[1] == 0

    kill_holder(partial(kind, name))
    with HashTable(name) as table:
        table["visits"] = "1"
    assert os.waitpid(fork(in_container), 0)[1] == 0


def modes(name: str) -> list[int]:
    return [path.stat().st_mode & 0o777 for path in DIRECTORY.glob(f"ipc_suite.*.{name}")]


@each_lock
@pytest.mark.parametrize(("old_mode", "mode"), [(0o600, 0o666), (0o666, 0o600)])
def test_kept_lock_takes_new_mode(name: str, kind: Any, old_mode: int, mode: int) -> None:
    kill_holder(partial(kind, name, mode=old_mode))
    lock = kind(name, mode=mode)
    assert modes(name) == [mode]
    assert sees_death(lock)


@pytest.mark.usefixtures("discard")
def test_kept_table_can_be_shared_later(name: str) -> None:
    with HashTable(name) as table:
        table["visits"] = "1"
    with HashTable(name, mode=0o666) as table:
        assert (modes(name), table["visits"]) == ([0o666], b"1")


@needs_sysv_ipc
@pytest.mark.usefixtures("discard")
def test_kept_segment_can_be_shared_later(name: str) -> None:
    import sysv_ipc

    SystemVSegment(name, 5).close()
    with SystemVSegment(name, 5, mode=0o666) as segment:
        memory = sysv_ipc.SharedMemory(segment.key)
        memory.detach()
        assert (modes(name), memory.mode & 0o777) == ([0o666], 0o666)


@each_end
def test_table_keeps_its_keys(name: str, is_killed: bool) -> None:
    use_in_child(partial(HashTable, name), lambda table: table.update(visits="1"), is_killed)
    assert_is_kept(name)
    with HashTable(name) as table:
        assert table.copy() == {b"visits": b"1"}
    assert clean(name, persistent=True)


@needs_sysv_ipc
@each_end
def test_segment_keeps_its_bytes(name: str, is_killed: bool) -> None:
    def write(segment: SystemVSegment) -> None:
        segment.memory[:] = b"hello"

    use_in_child(partial(SystemVSegment, name, 5), write, is_killed)
    assert_is_kept(name)
    with SystemVSegment(name) as segment:
        assert segment.memory == b"hello"
    assert clean(name, persistent=True)


@each_end
def test_ring_keeps_messages_for_first_receiver(name: str, is_killed: bool) -> None:
    for message in ("one", "two"):
        use_in_child(partial(RingSender, name), lambda end, m=message: end.send(m), is_killed)  # type: ignore[misc]
    assert_is_kept(name)
    with pytest.raises(ObjectExistsError, match=r"another size.*clean --persistent"):
        RingReceiver(name, 4096)
    with RingReceiver(name) as receiver:
        assert [receiver.receive(0), receiver.receive(0)] == [b"one", b"two"]
        with pytest.raises(ClosedError):
            receiver.receive(0)


@each_end
@pytest.mark.parametrize("first_end", [RingSender, RingReceiver])
def test_ring_keeps_messages_for_next_pair(name: str, first_end: Any, is_killed: bool) -> None:
    """Whichever end starts first must wait for the other one, as in a new ring."""

    def leave_message(receiver: RingReceiver) -> None:
        with RingSender(name) as sender:
            sender.send("received")
            sender.send("left")
        receiver.receive()

    use_in_child(partial(RingReceiver, name), leave_message, is_killed)
    with first_end(name) as end:
        if first_end is RingSender:
            end.send("new")
            with RingReceiver(name) as receiver:
                assert [receiver.receive(0), receiver.receive(0)] == [b"left", b"new"]
        else:
            assert end.receive(0) == b"left"
            with pytest.raises(IpcTimeout):
                end.receive(0)


@each_end
@pytest.mark.parametrize("transport", TRANSPORT_CASES)
def test_channel_keeps_message_of_gone_client(name: str, transport: str, is_killed: bool) -> None:
    with listen(transport, name) as server:
        use_in_child(partial(connect, transport, name), lambda end: end.send("job"), is_killed)
        assert server.receive(timeout=30)[1] == b"job"


@pytest.mark.parametrize("transport", TRANSPORT_CASES)
def test_channel_ends_with_its_server(name: str, transport: str) -> None:
    """A channel is a connection: its client is told, and the next server gets no old requests."""
    with listen(transport, name) as server, connect(transport, name) as channel:
        channel.send("request")
        server.close()
        with pytest.raises(ClosedError):
            channel.receive(timeout=30)
    with listen(transport, name) as server, pytest.raises(IpcTimeout):
        server.receive(timeout=0)


def test_demo_removes_only_its_own_objects(name: str) -> None:
    HashTable(f"{name}-1").close()
    with scratch_name(name) as scratch:
        kill_holder(partial(Mutex, scratch))
    assert clean(f"*{name}*", persistent=True) == [("hash-table", f"{name}-1")]
