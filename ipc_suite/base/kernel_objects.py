"""The kernel's own IPC objects, which outlive the processes that use them.

System V objects (sysvipc(7)) are identified by key, and POSIX queues (mq_overview(7)) by name.
The packages `sysv_ipc` and `posix_ipc` open them. Only sets of semaphores are implemented here,
because `sysv_ipc` cannot change several semaphores at once, and its wheels have no timeouts. They
raise `OSError`, or its subclass `ClosedError` if somebody has removed the set.

A shared object lists its kernel objects in its header. All its users can write there, and one could
list somebody else's object. So `remove` only removes objects that the users could remove or change
anyway: files and queues named after the shared object, and System V objects that all its users can
change. It removes memory only if nobody but the owner can write to the shared object.
"""

from __future__ import annotations

import ctypes
import errno
import os
import re
from contextlib import suppress
from ctypes import c_char, c_int, c_short, c_size_t, c_uint, c_ushort, c_void_p
from pathlib import Path
from typing import TYPE_CHECKING, Final

from ipc_suite.base.futex import timespec
from ipc_suite.errors import ClosedError, IpcError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from sysv_ipc import MessageQueue, SharedMemory

REMOVED: Final = (
    "was removed, for example by systemd at logout; set RemoveIPC=no in logind.conf, and open the "
    "object again"
)
"""Suffix for the error message about an object that was removed while it was in use."""

_PAGE: Final = 4096
_CREATE_NEW: Final = 0o3000  # IPC_CREAT | IPC_EXCL
_REMOVE, _STATUS, _GET_VALUE = 0, 2, 12  # commands of semctl(2)
_CLOSE_ON_EXEC: Final = 1  # MFD_CLOEXEC
_TITLE: Final = "System V semaphore set"

_c: Final = ctypes.CDLL(None, use_errno=True)
_c.semctl.argtypes = c_int, c_int, c_int  # and one more, whose type depends on the command
_c.semtimedop.argtypes = c_int, c_void_p, c_size_t, c_void_p


def create_memory_file() -> int:
    """Return the descriptor of a new file in memory, which has no name. Raises `OSError`."""
    # Some builds of Python lack `os.memfd_create`.
    descriptor: int = _c.memfd_create(b"ipc_suite", _CLOSE_ON_EXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _check_result(result: int) -> bool:
    """Check the result of a C function, and raise an exception if it failed.

    Return False if the call would block, or if a signal interrupted it.
    """
    if result >= 0:
        return True
    code = ctypes.get_errno()
    if code in {errno.EAGAIN, errno.EINTR}:
        return False
    if code in {errno.EIDRM, errno.EINVAL, errno.ENOENT}:
        raise ClosedError(f"the {_TITLE} {REMOVED}")
    raise OSError(code, f"{_TITLE}: {os.strerror(code)}")


def no_room(title: str, required_limits: Mapping[str, int]) -> IpcError:
    """Return an error that says which kernel limits (sysctl(8)) to raise.

    `required_limits` maps each limit to the minimum value needed. 0 marks a system-wide quota,
    which is assumed to be exhausted if no other limit is too low.
    """
    too_low, used_up = [], []
    for name, required in required_limits.items():
        values = Path("/proc/sys", *name.split(".")).read_text().split()
        if int(values[0]) < required:
            too_low.append(f"{name} (now {values[0]}, needs {required})")
        elif not required:
            used_up.append(f"{name} (now {' '.join(values)})")
    names = " or ".join(too_low or used_up)
    return IpcError(f"no room for another {title}; raise a limit with 'sysctl -w': {names}")


class _Status(ctypes.Structure):
    """The beginning of `struct semid_ds`, and room for the rest."""

    _fields_ = (
        ("key_and_owners", c_uint * 5),
        ("mode_halves", c_ushort * 2),
        ("rest", c_char * 256),
    )

    @property
    def mode(self) -> int:
        """The permission bits. Linux on s390x has them in the second half, others in the first."""
        return int(self.mode_halves[0] | self.mode_halves[1])


class SemaphoreOperation(ctypes.Structure):
    """An operation on one semaphore: its index in the set, the amount to add, and flags.

    It blocks while the result would be negative. An amount of 0 blocks until the semaphore is 0.
    """

    _fields_ = (("number", c_ushort), ("amount", c_short), ("flags", c_short))

    NO_WAIT = 0o4000
    """Fail instead of waiting."""

    UNDO = 0x1000
    """Revert the change when this process exits, even if it is killed."""


class SemaphoreOperations:
    """A group of semaphore operations that is applied atomically."""

    def __init__(self, *changes: SemaphoreOperation) -> None:
        self.count = c_size_t(len(changes))
        self.pointer = ctypes.byref((SemaphoreOperation * len(changes))(*changes))


class SemaphoreSet:
    """A set of `size` semaphores, initially 0. Several can be changed atomically.

    If `mode` is given, the set is created with those permissions. That raises `IpcError` if the
    kernel has no room.
    """

    def __init__(self, key: int, size: int = 0, *, mode: int | None = None) -> None:
        self._id: int = _c.semget(key, size, 0 if mode is None else _CREATE_NEW | mode & 0o666)
        if self._id < 0 and mode is not None and ctypes.get_errno() != errno.EEXIST:
            raise no_room(_TITLE, {"kernel.sem": 0})
        _check_result(self._id)

    @property
    def mode(self) -> int:
        """The permission bits."""
        status = _Status()
        _check_result(_c.semctl(self._id, 0, _STATUS, ctypes.byref(status)))
        return status.mode

    def remove(self) -> None:
        """Remove the set."""
        _check_result(_c.semctl(self._id, 0, _REMOVE, None))

    def change(self, changes: SemaphoreOperations, seconds: float = 0) -> bool:
        """Apply changes. Return False if that is not possible within `seconds`.

        A signal can end the wait early.
        """
        limit = timespec(seconds)
        return _check_result(_c.semtimedop(self._id, changes.pointer, changes.count, limit))

    def value(self, number: int) -> int:
        """Return the value of a semaphore."""
        value: int = _c.semctl(self._id, number, _GET_VALUE)
        _check_result(value)
        return value


def _find(kind: str, key: int) -> SemaphoreSet | MessageQueue | SharedMemory | None:
    """Return the System V object of that kind, or None. Raises `OSError` without permission."""
    if kind == "sysv-semaphores":
        with suppress(ClosedError):
            return SemaphoreSet(key)
        return None
    import sysv_ipc

    try:
        if kind == "sysv-queue":
            return sysv_ipc.MessageQueue(key)
        memory = sysv_ipc.SharedMemory(key)
    except sysv_ipc.ExistentialError:
        return None
    except sysv_ipc.PermissionsError as error:
        raise PermissionError(str(error)) from None
    memory.detach()
    return memory


def unused_key(kind: str) -> int:
    """Return a key that no System V object of that kind has. `remove` lists the kinds."""
    while True:
        key = int.from_bytes(os.urandom(4)) >> 1 or 1  # a positive C int; 0 is IPC_PRIVATE
        if is_unused_key(kind, key):
            return key


def is_unused_key(kind: str, key: int) -> bool:
    """Return whether no System V object of that kind has the key."""
    with suppress(PermissionError):
        return _find(kind, key) is None
    return False


def remove(kind: str, name: str, shared_file: Path, mode: int) -> None:
    """Remove a kernel object that belongs to the shared object with the given file and mode.

    `kind` is "file", "memory" or "posix-queue", named by its path; or "sysv-queue",
    "sysv-semaphores" or "sysv-memory", named by its key. Does nothing if it does not exist or does
    not belong to the shared object.
    """
    file_name = name.rpartition("/")[2]
    with suppress(Exception):  # the packages may be missing, and each has its own base of errors
        if kind in {"sysv-queue", "sysv-semaphores", "sysv-memory"}:
            kernel_object = _find(kind, int(name))
            if kernel_object is None:
                return
            granted = kernel_object.mode | kernel_object.mode >> 16  # QEMU for s390x shifts it
            if granted & mode & 0o666 == mode & 0o666:
                kernel_object.remove()
        elif kind == "memory" and not mode & 0o022:
            _remove_memory(shared_file.with_name(file_name))
        elif kind == "file" and _is_named_after(shared_file, file_name):
            shared_file.with_name(file_name).unlink()
        elif kind == "posix-queue" and _is_named_after(shared_file, file_name):
            from posix_ipc import unlink_message_queue

            unlink_message_queue(f"/{file_name}")


def invalidate_shared_memory(descriptor: int) -> None:
    """Fill the first page of shared memory with zeros, so that its readers notice the removal."""
    os.pwrite(descriptor, bytes(_PAGE), 0)


def _remove_memory(path: Path) -> None:
    descriptor = os.open(path, os.O_RDWR | os.O_CLOEXEC | os.O_NOFOLLOW)
    try:
        invalidate_shared_memory(descriptor)
    finally:
        os.close(descriptor)
        path.unlink()


def _is_named_after(shared_file: Path, name: str) -> bool:
    """Return whether this is the name of the object's endpoint, or of a ring that belongs to it."""
    _, user, rest = shared_file.name.split(".", 2)
    start, _, suffix = name.rpartition(".")
    return name == f"ipc.{user}.{rest}" or (
        start == f"ipc_suite.{user}.ring.{rest}" and re.fullmatch("[0-9a-f]+", suffix) is not None
    )
