"""Named objects: the first user creates one, and it is removed however the last user exits."""

import errno
import json
import os
import pickle
import signal
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from copy import copy
from functools import partial
from importlib.util import find_spec
from operator import setitem
from pathlib import Path
from typing import Any

import pytest

import ipc_suite
from ipc_suite import (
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
    listen,
)
from ipc_suite.base import named_object
from ipc_suite.base.kernel_objects import SemaphoreSet, _Status, is_unused_key, unused_key
from ipc_suite.base.named_object import (
    DIRECTORY,
    HEADER_SIZE,
    NamedObject,
    ReadOnlyNamedObject,
    clean,
    list_objects,
    object_path,
)
from ipc_suite.base.ofd_locks import acquire_open_lock
from ipc_suite.cli.main import PROGRAM
from ipc_suite.errors import ClosedError, IpcError, ObjectExistsError, ObjectNotFoundError
from tests.ipc_suite.conftest import killed_at_each_step
from tests.support.environment.ipc_packages import TRANSPORT_CASES, needs_sysv_ipc, transport_marks
from tests.support.environment.network_namespaces import (
    PrivateHost,
    command,
    first_line,
    run_in_process,
)
from tests.support.plugins.machine import NOBODY, require
from tests.support.processes import fork_server
from tests.support.processes.breakpoints import fork

KIND = "test"


def share(name: str, size: int | None = 16, *, mode: int = 0o600) -> NamedObject:
    """Open an object. If it is new, set its first byte to 1.

    No other process can open it during the `with` block. It then stays open until `close`.
    """
    with NamedObject.opening(KIND, name, size, mode=mode) as shared:
        if shared.is_new:
            shared.memory[0] = 1
    return shared


HOLDER_PROGRAM = """
import sys
from ipc_suite.base.named_object import NamedObject
with NamedObject.opening("test", sys.argv[1], 16) as shared:
    shared.memory[0] += 1
print(shared.memory[0], flush=True)
sys.stdin.read()
shared.close()
"""


def start_holder(name: str) -> subprocess.Popen[str]:
    """Start a process that increments the first byte and keeps the object open until EOF."""
    process = fork_server.start(
        [fork_server.FORKED_PYTHON, "-c", HOLDER_PROGRAM, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    process.stdout.readline()
    return process


def finish(process: subprocess.Popen[str]) -> None:
    process.communicate(timeout=30)
    assert process.returncode == 0


def test_clean_removes_unused_objects() -> None:
    """Use a private host, because the command would also remove the objects of the user."""
    with PrivateHost(rpcbind=False) as host:
        dead, living = (host.start(sys.executable, "-c", HOLDER_PROGRAM, name) for name in "ab")
        for holder in dead, living:
            first_line(holder.stdout)
        dead.kill()
        dead.wait()
        entries = json.loads(host.run(command("ipc_suite"), "list", "-o", "json").stdout)
        assert {entry["name"]: entry["users"] for entry in entries} == {"a": [], "b": [living.pid]}
        assert host.run(command("ipc_suite"), "clean").stdout == f"removed {KIND} a\n"


@pytest.mark.needs("namespaces")
def test_list_shows_users_in_other_containers(name: str) -> None:
    shared = share(name)
    in_container = ["unshare", "--pid", "--fork", "--mount-proc", command("ipc_suite"), "list"]
    output = subprocess.check_output(in_container, text=True)
    assert f"{KIND} {name} {HEADER_SIZE + 16} another user or container" in " ".join(output.split())
    shared.close()


@pytest.mark.needs("namespaces")
def test_users_are_found_by_file_not_by_path(name: str, tmp_path: Path) -> None:
    """One container has its own object at the same path, and one has this object at another."""
    moved = tmp_path / object_path(KIND, name).name
    wait = "echo ready && read line"
    scripts = (
        f"mount -t tmpfs tmpfs {DIRECTORY} && exec 3>{object_path(KIND, name)} && {wait}",
        f"mount --bind {DIRECTORY} {tmp_path} && exec 3<{moved} && {wait}",
    )
    with closing(share(name)), ExitStack() as stack:
        pids = []
        for script in scripts:
            words = ["unshare", "--mount", "sh", "-c", script]
            process = subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert stack.enter_context(process).stdout.readline() == b"ready\n"
            pids.append(process.pid)
        (info,) = (info for info in list_objects() if info.name == name)
    assert set(info.users) == {os.getpid(), pids[1]}


def new_system_v_queue(key: int) -> Any:
    import sysv_ipc

    return sysv_ipc.MessageQueue(key, sysv_ipc.IPC_CREX)


@needs_sysv_ipc
def test_kernel_objects_are_removed_with_object(name: str) -> None:
    key = int.from_bytes(os.urandom(3)) + 1
    for end in ("close", "reuse"):
        with NamedObject.opening(KIND, name, 16) as shared:
            shared.add_kernel_object("sysv-queue", key)
            new_system_v_queue(key)
        if end == "reuse":
            # As if the process had died: its file is closed, but nothing is removed.
            os.close(shared.detach())
            shared = share(name)
        shared.close()
        assert is_unused_key("sysv-queue", key)


@needs_sysv_ipc
@pytest.mark.parametrize("kind", ["file", "posix-queue"])
def test_unrelated_files_and_queues_are_kept(name: str, tmp_path: Path, kind: str) -> None:
    unrelated = tmp_path / "unrelated"
    unrelated.touch()
    other = DIRECTORY / f"ipc.{os.getuid()}.{KIND}.{name}-2"
    other.touch()
    key = int.from_bytes(os.urandom(3)) + 1
    queue = new_system_v_queue(key)
    with NamedObject.opening(KIND, name, 16, mode=0o660) as shared:
        for path in (unrelated, other, f"{DIRECTORY}/x/../{other.name}", "", "\0"):
            shared.add_kernel_object(kind, str(path))
        for other_kind, other_key in (("sysv-queue", key), ("sysv-queue", "x"), ("bogus", key)):
            shared.add_kernel_object(other_kind, other_key)
    shared.close()
    assert unrelated.exists()
    other.unlink()
    queue.remove()


def become_nobody() -> None:
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)


def as_nobody(work: Callable[[], object]) -> None:
    """Run `work` in a child process as another user. Its tests need "other users"."""

    def work_as_nobody() -> None:
        become_nobody()
        work()

    assert os.waitpid(fork(work_as_nobody), 0)[1] == 0


@pytest.mark.needs("other users")
def test_file_of_other_user_is_rejected(name: str) -> None:
    path = object_path(KIND, name)

    def create_file() -> None:
        path.write_bytes(bytes(HEADER_SIZE + 16))
        path.chmod(0o666)

    as_nobody(create_file)
    with pytest.raises(ObjectExistsError, match="user 65534 already uses this name"):
        share(name)
    with pytest.raises(ObjectExistsError, match="user 65534 already uses this name"):
        ReadOnlyNamedObject(KIND, name)
    assert (KIND, name) not in clean(name)
    path.unlink()


@pytest.mark.needs("other users")
def test_clean_skips_private_file_of_other_user(name: str) -> None:
    path = object_path(KIND, name, owner=NOBODY)
    path.touch(0o600)

    def check_access() -> None:
        assert clean(name) == []
        with pytest.raises(ObjectNotFoundError):  # only its owner can create an object
            NamedObject.opening(KIND, name, 16, owner=0).__enter__()

    try:
        as_nobody(check_access)
    finally:
        path.unlink()


def test_clean_keeps_new_object_with_same_name(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    shared = [share(name)]

    def replace_object_first(descriptor: int, *, wait: bool) -> bool:
        monkeypatch.undo()
        shared.pop().close()
        shared.append(share(name))
        return acquire_open_lock(descriptor, wait=wait)

    monkeypatch.setattr(named_object, "acquire_open_lock", replace_object_first)
    assert clean(name) == []
    assert not share(name).is_new
    shared.pop().close()


@pytest.mark.parametrize(
    "step", ["acquire_open_lock", "try_lock_exclusive", "lock_shared", "release_open_lock"]
)
def test_ctrl_c_leaves_object_unlocked(
    name: str, step: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = share(name), share(name)
    original = getattr(named_object, step)

    def interrupted(*arguments: Any, **options: Any) -> None:
        original(*arguments, **options)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(named_object, step, interrupted)
        with pytest.raises(KeyboardInterrupt):
            share(name)
        with suppress(KeyboardInterrupt):
            first.close()
    successor = share(name)
    assert not successor.is_new
    successor.close()
    second.close()


def test_forked_child_keeps_object(name: str) -> None:
    shared = share(name)
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(writer)
        os.read(reader, 1)  # blocks until the parent closes the pipe
        still_exists = object_path(KIND, name).exists()
        shared.close()
        os._exit(0 if still_exists and not object_path(KIND, name).exists() else 1)
    shared.close()
    assert object_path(KIND, name).exists()
    os.close(reader)
    os.close(writer)
    assert os.waitpid(child, 0)[1] == 0


OPEN = """
import sys
from ipc_suite.base.named_object import NamedObject, object_path
with NamedObject.opening("test", sys.argv[1], 16) as shared:
    pass
if sys.argv[2] == "collected":
    del shared
    assert not object_path("test", sys.argv[1]).exists()
"""


@pytest.mark.parametrize("end", ["collected", "still open"])
def test_unclosed_object_is_removed_at_exit(name: str, end: str) -> None:
    subprocess.run([sys.executable, "-c", OPEN, name, end], check=True)


def test_persistent_table_outlives_its_users(name: str) -> None:
    with HashTable(name, persistent=True) as table:
        table["visits"] = "1"
        assert clean(name, persistent=True) == []
    assert clean(name) == []
    with pytest.raises(ObjectExistsError, match="its data with `ipc_suite clean --persistent"):
        HashTable(name, capacity=5, persistent=True)
    for _ in range(2):  # a user who opts out neither resets nor removes it
        with HashTable(name, persistent=False) as table:
            assert table["visits"] == b"1"
    assert clean(name, persistent=True) == [("hash-table", name)]


def test_persistent_table_rejects_narrower_mode(name: str) -> None:
    HashTable(name, mode=0o644, persistent=True).close()
    with pytest.raises(ObjectExistsError, match="wider mode"):
        HashTable(name, persistent=True)
    assert clean(name, persistent=True)


def test_removed_persistent_table_is_never_unpickled_empty(name: str) -> None:
    with HashTable(name, persistent=True) as table:
        pickled = pickle.dumps(table)
    assert clean(name, persistent=True)
    for _ in range(2):
        with pytest.raises(ObjectNotFoundError, match="its data is gone"):
            pickle.loads(pickled).get("k")  # noqa: S301 (from this test)


@pytest.mark.parametrize("size", [0, -1])
def test_empty_segment_is_rejected(name: str, size: int) -> None:
    with pytest.raises(ValueError, match=f"^size={size}: must be at least 1$"):
        SystemVSegment(name, size)


@needs_sysv_ipc
@pytest.mark.usefixtures("discard")
def test_persistent_segment_can_be_created_again_after_ipcrm(name: str) -> None:
    import sysv_ipc

    with SystemVSegment(name, 5, persistent=True) as segment:
        sysv_ipc.SharedMemory(segment.key).remove()
    with pytest.raises(ClosedError, match="open the object again"):
        SystemVSegment(name, 5)
    SystemVSegment(name, 5).close()


@needs_sysv_ipc
def test_persistent_segment_outlives_its_users(name: str) -> None:
    with SystemVSegment(name, 5, persistent=True) as segment:
        segment.memory[:] = b"hello"
    with SystemVSegment(name) as segment:
        assert segment.memory == b"hello"
    clean(name, persistent=True)
    assert is_unused_key("sysv-memory", segment.key)


def test_command_removes_persistent_object_on_request(name: str) -> None:
    def output_of(*words: str) -> str:
        return " ".join(run_in_process(PROGRAM.run, *words).stdout.split())

    for suffix in ("", "-other"):
        Mutex(name + suffix, persistent=True).close()
    assert f"{name} {HEADER_SIZE + 64} nobody yes" in output_of("list")
    assert run_in_process(PROGRAM.run, "clean", "--persistent").returncode == 2
    for words in ([name], ["--persistent", ""]):
        result = run_in_process(PROGRAM.run, "clean", *words)
        assert (result.returncode, result.stdout) == (1, "")
        assert "nothing was removed" in result.stderr
    for suffix in ("", "-other"):
        assert output_of("clean", "--persistent", name + suffix) == f"removed mutex {name}{suffix}"


def test_invalid_objects_are_rejected(name: str) -> None:
    with pytest.raises(ObjectNotFoundError, match=f"^{KIND} {name}: no such object$"):
        share(name, size=None)
    with pytest.raises(IpcError, match="no room for 1000000000000000 bytes"):
        share(name, 10**15)
    with pytest.raises(ValueError, match="letters, digits"):
        share("a/b")
    shared = share(name)
    with pytest.raises(ObjectExistsError, match="exists with another size"):
        share(name, 17)
    second = share(name, size=None)
    assert second.memory[0] == 1
    second.close()
    with object_path(KIND, name).open("r+b") as file:
        file.write(b"ipcobjs2")
    for size in (16, None):
        with pytest.raises(ObjectExistsError, match="in use by another version of ipc_suite"):
            share(name, size)
    with pytest.raises(ObjectExistsError, match="in use by another version of ipc_suite"):
        ReadOnlyNamedObject(KIND, name)
    shared.close()


def test_threading_names_suggest_alternatives() -> None:
    with pytest.raises(AttributeError, match="; use Mutex"):
        _ = ipc_suite.Lock


@pytest.mark.needs("other users")
@pytest.mark.parametrize(
    "open_object",
    [
        HashTable,
        pytest.param(partial(SystemVSegment, size=9), marks=needs_sysv_ipc),
        lambda name, mode=0o600, **_: RecordFile(DIRECTORY / name, mode=mode),
        lambda name, mode=0o600, **_: MappedDatabase(DIRECTORY / name, mode=mode),
    ],
)
@pytest.mark.usefixtures("discard")
def test_mode_gives_access_to_other_users(name: str, open_object: Callable[..., Mutex]) -> None:
    """Create an object with a strict umask, which must not affect the object's mode."""
    old_umask = os.umask(0o077)
    try:
        shared = open_object(name, mode=0o666)
        as_nobody(lambda: open_object(name, owner=0).close())
        shared.close()
    finally:
        os.umask(old_umask)
        (DIRECTORY / name).unlink(missing_ok=True)


def read_only_mount(path: Path) -> Iterator[Path]:
    """Yield a path to the same file on a read-only bind mount."""
    require("namespaces")
    mounted = path.with_suffix(".mounted")
    mounted.mkdir()
    subprocess.run(["mount", "--bind", path.parent, mounted], check=True)
    try:
        subprocess.run(["mount", "-o", "remount,bind,ro", mounted], check=True)
        yield mounted / path.name
    finally:
        subprocess.run(["umount", mounted], check=True)
        mounted.rmdir()


def read_only_file(path: Path) -> Iterator[Path]:
    """Remove write permission, which stops everyone except root from writing."""
    if os.getuid() == 0:
        require("other users")
    path.chmod(0o444)
    yield path


@pytest.mark.parametrize("kind", [RecordFile, MappedDatabase])
@pytest.mark.parametrize("make_read_only", [read_only_file, read_only_mount])
def test_read_only_file_shows_changes(
    kind: type[RecordFile | MappedDatabase], make_read_only: Callable[[Path], Iterator[Path]]
) -> None:
    """Write while another process reads. If the writer is root, the mapped database also grows."""
    last = 2000 if os.getuid() else 5000

    def read(path: Path) -> None:
        signal.alarm(60)  # do not hang if the writer fails
        if os.getuid() == 0 and make_read_only is read_only_file:
            become_nobody()
        with kind(path) as file:
            last_value = 0
            while last_value < last:
                value = int(file.get(b"n") or 0)
                assert value >= last_value
                last_value = value
            assert dict(file.items()) == {b"n": b"%0400d" % last_value}
            assert os.waitpid(fork(lambda: file.get(b"n") or os._exit(9)), 0)[1] == 0
            for change in (partial(setitem, file, b"n", b"0"), partial(file.pop, b"n", None)):
                with pytest.raises(OSError, match="you can only read this file") as error_info:
                    change()
                assert error_info.value.errno in {errno.EACCES, errno.EROFS}
        if make_read_only is read_only_mount:
            with pytest.raises(OSError, match="Read-only file system"):
                kind(path.with_name("new"))

    with (
        tempfile.TemporaryDirectory(dir=DIRECTORY) as directory,  # other users can reach it
        kind(Path(directory, "file"), mode=0o644) as file,
        contextmanager(make_read_only)(file.path) as path,
    ):
        Path(directory).chmod(0o755)
        reader = fork(partial(read, path))
        for number in range(1, last + 1):
            file[b"n"] = b"%0400d" % number
        assert os.waitpid(reader, 0)[1] == 0


@pytest.mark.parametrize(
    "open_object",
    [
        lambda name, _: HashTable(name),
        lambda name, directory: RecordFile(directory / name, records=10),
        lambda name, directory: MappedDatabase(directory / name),
    ],
)
@pytest.mark.usefixtures("discard")
def test_dictionaries_accept_text_and_return_bytes(
    name: str, tmp_path: Path, open_object: Callable[[str, Path], HashTable | RecordFile]
) -> None:
    with open_object(name, tmp_path) as shared:
        shared["Größe"] = "5 m²"
        value = "5 m²".encode()
        assert shared["Größe"] == shared.get("Größe") == shared["Größe".encode()] == value
        assert "Größe" in shared
        assert [*shared] == [*shared.keys()] == ["Größe".encode()]
        assert dict(shared) == dict(shared.items()) == {"Größe".encode(): value}
        assert shared.pop("Größe") == value
        assert shared.pop("Größe", None) is None
        assert shared.get("Größe", b"none") == b"none"
        for use in (shared.pop, shared.__getitem__, shared.__delitem__):
            with pytest.raises(KeyError, match="Größe"):
                use("Größe")


UNPICKLE = """
import pickle, sys
for shared in pickle.load(sys.stdin.buffer):
    print(type(shared).__name__)
    if hasattr(shared, "get"):
        assert shared.get(b"k") == b"v"
    shared.close()
"""


@pytest.mark.usefixtures("discard")
def test_pickled_objects_open_in_other_process(name: str, tmp_path: Path) -> None:
    """Pass objects to another process as `multiprocessing` does, which pickles the arguments."""
    table, records = HashTable(name, 9), RecordFile(tmp_path / "records")
    database = MappedDatabase(tmp_path / "database")
    table[b"k"] = b"v"
    records[b"k"] = b"v"
    database[b"k"] = b"v"
    locks = Mutex(name), Condition(name), ReadWriteLock(name), FairSemaphore(name, 2)
    objects = [table, records, database, *locks, Barrier(name, 1)]
    if find_spec("sysv_ipc"):
        objects.append(SystemVSegment(name, 9))
    process = subprocess.run(
        [sys.executable, "-c", UNPICKLE],
        input=pickle.dumps(objects),
        stdout=subprocess.PIPE,
        check=True,
    )
    assert process.stdout.decode().split() == [type(shared).__name__ for shared in objects]
    assert repr(table) == f"HashTable({name!r}, 9)"
    for shared in objects:
        shared.close()


@pytest.mark.parametrize("kind", [RecordFile, MappedDatabase])
def test_unpickling_does_not_create_removed_file(
    tmp_path: Path, kind: type[RecordFile | MappedDatabase]
) -> None:
    with kind(tmp_path / "file") as file:
        file.path.unlink()
        unpickled = copy(file)  # as `pickle` does
        with pytest.raises(FileNotFoundError):
            unpickled.get("k")


@pytest.mark.parametrize("use", [len, list, dict, copy, lambda table: table["k"]])
def test_unpickled_table_that_is_gone_fails_on_use(name: str, use: Callable[[Any], object]) -> None:
    """Expect no error from unpickling itself, because a process pool would then hang."""
    with HashTable(name, persistent=False) as table:
        pickled = pickle.dumps(table)
    unpickled = pickle.loads(pickled)  # noqa: S301 (our own bytes)
    assert callable(unpickled.get)  # which is how `pickle` restores a bound method
    with pytest.raises(ObjectNotFoundError, match="its data is gone"):
        use(unpickled)


def test_unpickled_table_that_is_gone_can_be_logged(name: str) -> None:
    with HashTable(name, persistent=False) as table:
        pickled = pickle.dumps(table)
    text = repr(pickle.loads(pickled))  # noqa: S301 (our own bytes)
    assert text.startswith("<not opened: ")
    assert name in text
    assert "its data is gone" in text


def test_shared_name_has_one_owner(name: str) -> None:
    """Check it without other users, since the owner is only a part of the name."""
    owner = os.getuid() + 1
    with Mutex(name, mode=0o666, owner=owner):
        assert Mutex(name, mode=0o666, owner=owner).locked()
        assert name in [info.name for info in list_objects()]
        with pytest.raises(ObjectExistsError, match=f"already shared with owner={owner}"):
            Mutex(name, mode=0o666)


def test_private_object_does_not_reuse_public_file(name: str) -> None:
    os.close(share(name, mode=0o666).detach())  # as if the process had died
    with object_path(KIND, name).open("rb") as old_file:
        private = share(name)
        private.memory[:6] = b"secret"
        assert b"secret" not in old_file.read()
    private.close()


@pytest.mark.needs("other users")
@pytest.mark.usefixtures("discard")
def test_pickled_object_opens_for_other_user(name: str) -> None:
    table = HashTable(name, 9, mode=0o666)
    table[b"k"] = b"v"

    def check_access() -> None:
        with copy(table) as same_table:  # as `pickle` does
            assert same_table[b"k"] == b"v"

    as_nobody(check_access)
    table.close()


@pytest.mark.needs("other users")
def test_only_owner_can_replace_dead_object(name: str) -> None:
    """Open a stale object as another user. Replacing it could lock the owner out."""
    killed = fork(lambda: (Barrier(name, 2, mode=0o666), os.kill(os.getpid(), signal.SIGKILL)))
    os.waitpid(killed, 0)

    def check_access() -> None:
        with pytest.raises(ObjectNotFoundError):
            Barrier(name, 2, owner=0)

    as_nobody(check_access)
    Barrier(name, 2).close()


@pytest.mark.parametrize("kind", [RingReceiver, RingSender, *TRANSPORT_CASES])
def test_channel_ends_cannot_be_pickled(name: str, kind: type[RingReceiver] | str) -> None:
    with (
        listen(kind, name) if isinstance(kind, str) else kind(name) as end,
        pytest.raises(TypeError, match="pass the name, and open it there"),
    ):
        pickle.dumps(end)


@pytest.mark.parametrize(
    ("open_object", "use"),
    [
        (Mutex, lambda lock: lock.acquire(timeout=30)),
        (Condition, lambda lock: lock.acquire(timeout=30)),
        (ReadWriteLock, lambda lock: lock.read_lock(timeout=30).__enter__()),
        (partial(FairSemaphore, size=1), lambda pool: pool.permit(timeout=30).__enter__()),
        (partial(Barrier, parties=2), lambda barrier: barrier.wait(timeout=30)),
        (HashTable, lambda table: table.get(b"k")),
        (RingReceiver, lambda ring: ring.receive(timeout=30)),
    ],
)
@pytest.mark.usefixtures("discard")
def test_removed_object_is_noticed(
    name: str, open_object: Callable[[str], Mutex], use: Callable[[Mutex], object]
) -> None:
    """Remove an object while it is in use, as systemd does when a user logs out."""
    shared = open_object(name)
    for path in DIRECTORY.glob(f"ipc_suite.*.{name}"):
        path.unlink()
    with pytest.raises(ObjectExistsError, match=r"still in use.*set RemoveIPC=no"):
        open_object(name)
    assert not list(DIRECTORY.glob(f"ipc_suite.*.{name}"))
    with pytest.raises(ClosedError, match="set RemoveIPC=no"):
        use(shared)
    open_object(name).close()  # as the error advises, even without closing the old one
    shared.close()


@pytest.mark.usefixtures("discard")
def test_removal_of_dropped_table_is_reported_once(name: str) -> None:
    def work() -> None:
        HashTable(name)["count"] = "41"
        object_path("hash-table", name).unlink()
        with pytest.raises(ObjectExistsError, match="still in use"):
            HashTable(name)
        assert not HashTable(name)

    assert os.waitpid(fork(work), 0)[1] == 0


def test_removed_object_blocks_its_name_until_last_user_ends(name: str) -> None:
    with closing(Mutex(name)), closing(Mutex(f"{name}-2")):
        user = fork(lambda: time.sleep(60))
    try:
        object_path("mutex", name).unlink()
        with pytest.raises(ObjectExistsError, match="still in use"):
            Mutex(name)
        Mutex(f"{name}-2").close()
    finally:
        os.kill(user, signal.SIGKILL)
        os.waitpid(user, 0)
    Mutex(name).close()
    Mutex(f"{name}-2").close()


def test_kernel_objects_of_deleted_file_are_removed(name: str) -> None:
    """Delete an object's file. Its kernel objects must be removed even if the name is reused."""
    key = unused_key("sysv-semaphores")
    removed = share(name)
    removed.add_memory(f"{name}-memory", 4096)
    removed.add_kernel_object("sysv-semaphores", key)
    SemaphoreSet(key, 1, mode=0o600)
    removed.path.unlink()
    with pytest.raises(ClosedError):
        removed.check()
    other = share(name)
    removed.close()
    assert is_unused_key("sysv-semaphores", key)
    assert not (DIRECTORY / f"{name}-memory").exists()
    assert other.path.exists()
    other.close()


@pytest.mark.parametrize("halves", [(0o640, 0), (0, 0o640)], ids=["x86", "s390x"])
def test_mode_of_semaphores_is_read_from_either_half(halves: tuple[int, int]) -> None:
    assert _Status.from_buffer_copy(struct.pack("=20x2H260x", *halves)).mode == 0o640


def test_waiting_process_notices_removed_mutex(name: str) -> None:
    mutex = Mutex(name)

    def wait() -> None:
        with pytest.raises(ClosedError, match="set RemoveIPC=no"):
            mutex.acquire(timeout=30)

    with mutex:
        waiting_process = fork(wait)
        time.sleep(0.2)  # give the child time to block on the mutex
        object_path("mutex", name).unlink()
    assert os.waitpid(waiting_process, 0)[1] == 0
    with pytest.raises(ClosedError, match="set RemoveIPC=no"):
        mutex.acquire()
    mutex.close()


LIMITS = {
    "fs.mqueue.msg_max": ("5", "listen('posix-queue', 'limits')"),
    "fs.mqueue.msgsize_max": ("1000", "listen('posix-queue', 'limits')"),
    "fs.mqueue.queues_max": ("0", "listen('posix-queue', 'limits')"),
    "kernel.msgmax": ("1000", "listen('sysv-queue', 'limits')"),
    "kernel.msgmnb": ("1000", "listen('sysv-queue', 'limits')"),
    "kernel.msgmni": ("0", "listen('sysv-queue', 'limits')"),
    "kernel.sem": ("250 32000 32 0", "Barrier('limits', 1)"),
    "kernel.shmmax": ("1000", "SystemVSegment('limits', 2000)"),
    "kernel.shmmni": ("0", "SystemVSegment('limits', 2000)"),
}
"""Maps each kernel limit to a value that is too low, and a call that then fails."""


@pytest.mark.needs("namespaces")
@pytest.mark.parametrize(
    "limit",
    [
        pytest.param(limit, marks=needs_sysv_ipc if "shm" in limit else transport_marks(use))
        for limit, (_, use) in LIMITS.items()
    ],
)
def test_exceeded_kernel_limit_is_reported(limit: str) -> None:
    value, use = LIMITS[limit]
    code = f"""
from pathlib import Path
from ipc_suite import *
Path("/proc/sys/{limit.replace(".", "/")}").write_text("{value}")
{use}"""
    argv = ["unshare", "--ipc", sys.executable, "-c", code]
    error = subprocess.run(
        argv, stderr=subprocess.PIPE, text=True, check=False
    ).stderr.splitlines()[-1]
    assert error.startswith("ipc_suite.errors.IpcError: no room for")
    assert f"{limit} (now {value}" in error


def test_concurrent_open_and_close_find_valid_object(name: str) -> None:
    program = """
import os, sys
from ipc_suite.base.named_object import NamedObject
for _ in range(300):
    with NamedObject.opening("test", sys.argv[1], 16) as shared:
        shared.memory[0] = 1
    assert shared.path.stat().st_ino == os.fstat(shared.descriptor).st_ino
    shared.close()
"""
    processes = [subprocess.Popen([sys.executable, "-c", program, name]) for _ in range(4)]
    assert [process.wait(timeout=60) for process in processes] == [0] * 4


def test_list_objects_reports_size_and_users(name: str) -> None:
    shared = share(name)
    (info,) = [info for info in list_objects() if info.name == name]
    assert (info.kind, info.size, info.users) == (KIND, HEADER_SIZE + 16, (os.getpid(),))
    shared.close()


@pytest.mark.deep
@pytest.mark.parametrize("other_users", [0, 1])
def test_killed_user_leaves_usable_object(name: str, other_users: int) -> None:
    others = [share(name) for _ in range(other_users)]
    for _ in killed_at_each_step(lambda: share(name).close(), kind="line"):
        successor = share(name)
        assert successor.is_new == (not other_users)
        assert successor.memory[0] == 1
        successor.close()
    for other in others:
        other.close()
