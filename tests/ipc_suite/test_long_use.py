"""Soak test: creating, using and removing objects thousands of times leaks nothing."""

import gc
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from ipc_suite import (
    TRANSPORTS,
    Barrier,
    Condition,
    FairSemaphore,
    HashTable,
    MappedDatabase,
    Mutex,
    ReadWriteLock,
    RecordFile,
    RingReceiver,
    RingSender,
    SystemVSegment,
    connect,
    listen,
)
from ipc_suite.base.named_object import DIRECTORY, clean
from tests.support.environment.ipc_packages import needs_sysv_ipc, transport_marks

USES_PER_KILL = 50
"""Few repetitions end in SIGKILL, because each of those forks a new process."""

NAME = "months"
QUEUES = DIRECTORY / "queues"
Callback = Callable[[], object]


def segment(during_use: Callback) -> None:
    with SystemVSegment(NAME, 4096) as shared:
        shared.memory[0] = 1
        during_use()


def mutex(during_use: Callback, kind: type[Mutex] = Mutex) -> None:
    lock = kind(NAME)
    assert lock.acquire()
    during_use()
    lock.release()
    lock.close()


def condition(during_use: Callback) -> None:
    mutex(during_use, Condition)


def read_write_lock(during_use: Callback) -> None:
    lock = ReadWriteLock(NAME)
    with lock.read_lock():
        pass
    with lock.write_lock():
        during_use()
    lock.close()


def semaphore(during_use: Callback) -> None:
    pool = FairSemaphore(NAME, 2)
    with pool.permit():
        during_use()
    pool.close()


def barrier(during_use: Callback) -> None:
    point = Barrier(NAME, 1)
    point.wait()
    during_use()
    point.close()


def ring(during_use: Callback) -> None:
    with RingReceiver(NAME) as receiver, RingSender(NAME) as sender:
        sender.send("job")
        during_use()
        receiver.receive()


def hash_table(during_use: Callback) -> None:
    with HashTable(NAME) as table:
        table["key"] = "value"
        during_use()


def record_file(during_use: Callback) -> None:
    with RecordFile(DIRECTORY / "records", records=10) as file, file.locked(b"key") as record:
        record.set(b"value")
        during_use()
    file.path.unlink()


def mapped_database(during_use: Callback) -> None:
    with MappedDatabase(DIRECTORY / "database", size=4096) as database:
        database[b"key"] = b"value"
        during_use()
    database.path.unlink()


def channel(transport: str, during_use: Callback) -> None:
    with listen(transport, NAME) as server, connect(transport, NAME) as end:
        end.send("request")
        client, _ = server.receive()
        client.send("reply")
        during_use()
        end.receive()


KINDS: dict[str, Callable[[Callback], None]] = {
    use.__name__: use
    for use in (
        segment,
        mutex,
        condition,
        read_write_lock,
        semaphore,
        barrier,
        ring,
        hash_table,
        record_file,
        mapped_database,
    )
} | {transport: partial(channel, transport) for transport in TRANSPORTS}


def count_resources() -> dict[str, int]:
    """Count this process's resources, and the kernel objects in its namespace."""
    gc.collect()
    counts = {
        "blocks of Python memory": sys.getallocatedblocks(),
        "pages of memory": int(Path("/proc/self/statm").read_text().split()[1]),
        "mappings": len(Path("/proc/self/maps").read_text().splitlines()),
    }
    for directory in (DIRECTORY, QUEUES, Path("/proc/self/fd")):
        counts[str(directory)] = len([*directory.iterdir()])
    for kind in ("shm", "sem", "msg"):
        counts[kind] = len(Path(f"/proc/sysvipc/{kind}").read_text().splitlines())
    return counts


def print_growth(use: Callable[[Callback], None], repetitions: int) -> None:
    """Call `use` many times, and print how much each resource count grew."""

    def kill_process() -> None:
        os.kill(os.getpid(), signal.SIGKILL)

    def repeat(count: int) -> None:
        for _ in range(count // USES_PER_KILL):
            if not (child := os.fork()):
                use(kill_process)
            assert os.waitpid(child, 0)[1] == signal.SIGKILL
        for _ in range(count):
            use(int)  # `int()` does nothing
        clean()

    repeat(repetitions // 10)
    old_counts = count_resources()
    repeat(repetitions)
    for resource, number in count_resources().items():
        print(f"{number - old_counts[resource]} {resource}")


MOUNT_AND_RUN = f"""
mount -t tmpfs none {DIRECTORY} && mkdir {QUEUES} && mount -t mqueue none {QUEUES} && exec "$@"
"""


@pytest.mark.deep
@pytest.mark.needs("namespaces")
@pytest.mark.parametrize("repetitions", [1000, pytest.param(5000, marks=pytest.mark.deep)])
@pytest.mark.parametrize(
    "kind",
    [
        pytest.param(kind, marks=needs_sysv_ipc if kind == "segment" else transport_marks(kind))
        for kind in KINDS
    ],
)
def test_repeated_use_leaks_nothing(kind: str, repetitions: int) -> None:
    argv = ["unshare", "--ipc", "--mount", "sh", "-c", MOUNT_AND_RUN, "-", sys.executable]
    output = subprocess.check_output([*argv, __file__, kind, str(repetitions)], text=True)
    print(output)
    max_growth = {"blocks of Python memory": 500, "pages of memory": 250, "mappings": 5}
    for number, resource in (line.split(" ", 1) for line in output.splitlines()):
        assert int(number) <= max_growth.get(resource, 0), f"{number} more {resource}"


if __name__ == "__main__":
    print_growth(KINDS[sys.argv[1]], int(sys.argv[2]))
