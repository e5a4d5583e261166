"""The segment that a node creates on its host.

It belongs to an `ipc_suite` `NamedObject`, which shows whether the node's process is alive, and
lists the files and the semaphore to remove once the process has died.
"""

import errno
import os
import secrets
from contextlib import suppress
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Final

from ipc_suite.base.kernel_objects import is_unused_key, no_room
from ipc_suite.base.named_object import DIRECTORY, NamedObject, clean
from ipc_suite.errors import IpcError
from kvstore.hotcache.interfaces import SegmentError, SegmentMemory
from kvstore.hotcache.layout import CacheHeader, Geometry
from kvstore.hotcache.segments import (
    SegmentLock,
    needed_barrier,
    no_semaphore_reason,
    segment_proof,
    semaphore_key,
    stats_name,
    unsupported_reason,
)

_KIND: Final = "hot-keys"
_SEMAPHORES: Final = "sysv-semaphores"


class CacheSegment:
    """An empty segment, readable by this user and the members of `group`.

    It exists until `close`, or until this process ends. Raises `SegmentError`. `lock_error` says
    why it has no semaphore ("" if it has one). With `proof`, readers recognize it.
    """

    def __init__(
        self, cluster: int, node_id: int, geometry: Geometry, *, group: int | None = None
    ) -> None:
        if reason := unsupported_reason():
            raise SegmentError(reason)
        self.name = name = _unused_name(cluster, node_id)
        data_mode, stats_mode, gid = (0o600, 0o600, -1) if group is None else (0o640, 0o660, group)
        try:
            # `NamedObject` takes the names without their leading slash.
            with NamedObject.opening(_KIND, name[1:], size=0) as self._shared:
                add = partial(self._shared.add_memory, group=gid)
                data = add(name[1:], geometry.data_bytes, mode=data_mode)
                stats = add(stats_name(name)[1:], geometry.stats_bytes, mode=stats_mode)
                self.lock_error = no_semaphore_reason() or self._add_semaphore()
                lock = None if self.lock_error else SegmentLock(name)
                self.memory = SegmentMemory(data, stats, lock, needed_barrier())
                self.header = CacheHeader.random(
                    cluster=cluster,
                    node_id=node_id,
                    geometry=geometry,
                    random_below=secrets.randbelow,
                )
                self.proof = segment_proof(self.header.pack(), (DIRECTORY / name[1:]).stat())
        except (IpcError, OSError, ValueError) as error:
            raise SegmentError(f"cannot create shared memory: {error}") from error

    def _add_semaphore(self) -> str:
        """Create the semaphore. Return the error message, or "".

        The cache's group gets no access, because the kernel walks through all waiters in each of
        the node's calls. With thousands of them, another user could stall the node for seconds.
        """
        import sysv_ipc

        key = semaphore_key(self.name)
        self._shared.add_kernel_object(_SEMAPHORES, key)
        try:
            sysv_ipc.Semaphore(key, sysv_ipc.IPC_CREX, 0o600, initial_value=1)
        except (sysv_ipc.Error, OSError, MemoryError) as error:
            is_full = isinstance(error, OSError) and error.errno == errno.ENOSPC
            return str(no_room("System V semaphore", {"kernel.sem": 0}) if is_full else error)
        return ""

    def find_missing_file(self) -> str:
        """Return the name of a file of the segment that somebody has removed, or ""."""
        for file in (self.name, stats_name(self.name), f"/{self._shared.path.name}"):
            if not (DIRECTORY / file[1:]).exists():
                return file
        return ""

    def close(self) -> None:
        """Remove the segment. Open readers keep their mapping. Safe to call more than once."""
        self._shared.close()


def sweep(cluster: int | None = None, *, min_age: float = 0.0) -> list[str]:
    """Make the segments of this user's dead nodes unreadable, and remove them. Return their names.

    `cluster` selects the nodes of one cluster. `min_age` is the minimum age of a segment in
    seconds.
    """
    names = "*" if cluster is None else f"*-{cluster:016x}-*"
    return [f"/{name}" for _, name in clean(names, kind=_KIND, min_age=min_age)]


def remove_own_segments(cluster: int, node_id: int) -> list[str]:
    """Make the segments of a node's earlier processes unreadable, and remove them.

    Call this only in the node's current process, when the earlier ones must be dead. It ignores
    their locks, because another cleanup might briefly hold them while readers still rely on an old
    lease.
    """
    names = f"*-{cluster:016x}-{node_id}-*"
    return [f"/{name}" for _, name in clean(names, kind=_KIND, by_force=True)]


def shared_memory_id() -> int:
    """Return an id for the shared memory that this process can clean up.

    It differs between containers, between users, and across reboots. It is 0 if
    there is no shared memory.
    """
    if not DIRECTORY.exists():
        return 0
    status = DIRECTORY.stat()
    boot = Path("/proc/sys/kernel/random/boot_id").read_bytes()
    directory_id = f"{status.st_dev} {status.st_ino} {os.geteuid()}".encode()
    return int.from_bytes(sha256(boot + directory_id).digest()[:8]) | 1


def _unused_name(cluster: int, node_id: int) -> str:
    """Return a random name whose semaphore does not exist yet."""
    while True:
        name = f"/sunrpc-kv-{cluster:016x}-{node_id}-{secrets.token_hex(6)}"
        with suppress(OSError):  # this host has no semaphores
            if not is_unused_key(_SEMAPHORES, semaphore_key(name)):
                continue
        return name
