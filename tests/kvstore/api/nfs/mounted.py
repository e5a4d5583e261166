"""A mounted volume, whose methods make the same calls as Linux."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from time import monotonic, sleep
from typing import Any

from msgspec.structs import replace

import kvstore
from kvstore._generated import nfs3
from rpcgen_py import AuthSys, TlsOptions, nodes
from rpcgen_py.runtime.transport.client import connect
from tests.kvstore.service.calls import Calls

Status = nfs3.nfsstat3
_UNCHANGED = nfs3.set_uint32_default()
_UNCHANGED_TIME = nfs3.set_time_default(nfs3.time_how.DONT_CHANGE)
NO_ATTRIBUTES = nfs3.sattr3(
    _UNCHANGED, _UNCHANGED, _UNCHANGED, nfs3.set_size3_default(), _UNCHANGED_TIME, _UNCHANGED_TIME
)
"""Attributes that change nothing."""


REMOVED_NAME = f".nfs{0:024x}"
"""The name that Linux gives to a file that is removed while open (a "silly rename")."""


def size_attributes(size: int) -> nfs3.sattr3:
    return replace(NO_ATTRIBUTES, size=nfs3.set_size3_TRUE(size))


def time_attributes(time: nfs3.nfstime3 | None = None) -> nfs3.sattr3:
    """Return attributes that set the mtime. The default is the current time, as with `touch`."""
    now = nfs3.set_time_default(nfs3.time_how.SET_TO_SERVER_TIME)
    return replace(
        NO_ATTRIBUTES, mtime=now if time is None else nfs3.set_time_SET_TO_CLIENT_TIME(time)
    )


def mode_attributes(mode: int, other_attributes: nfs3.sattr3 = NO_ATTRIBUTES) -> nfs3.sattr3:
    return replace(other_attributes, mode=nfs3.set_uint32_TRUE(mode))


class StatusError(Exception):
    """A reply whose status is not NFS3_OK."""

    def __init__(self, status: Any) -> None:
        super().__init__(status.name)
        self.status = status


def check_status(result: Any) -> Any:
    if result.status != Status.NFS3_OK:
        raise StatusError(result.status)
    return result


def _is_directory(attributes: nfs3.post_op_attr) -> bool:
    assert isinstance(attributes, nfs3.post_op_attr_TRUE)
    return attributes.attributes.type == nfs3.ftype3.NF3DIR


def _handle_of(created: nfs3.post_op_fh3) -> nfs3.nfs_fh3:
    assert isinstance(created, nfs3.post_op_fh3_TRUE)
    return created.handle


class PatientCalls(Calls):
    """Calls that are repeated for a while if the node replies "try again later", as on Linux."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        call_once = super().__getattr__(name)

        def call(*arguments: Any, **options: Any) -> Any:
            deadline = monotonic() + 30
            while True:
                result = call_once(*arguments, **options)
                is_final = getattr(result, "status", None) != Status.NFS3ERR_JUKEBOX
                if is_final or monotonic() > deadline:
                    return result
                sleep(0.1)

        return call


class MountedVolume:
    """A mounted directory, with a method for each common file operation."""

    def __init__(self, nfs: Calls, mounts: Calls, directory: str = "/") -> None:
        self.nfs = nfs
        reply = mounts.MOUNTPROC3_MNT(directory)
        if not isinstance(reply, nfs3.mountres3_MNT3_OK):
            raise StatusError(reply.fhs_status)
        self.root = nfs3.nfs_fh3(reply.mountinfo.fhandle)
        nfs.NFSPROC3_FSINFO(self.root)

    # ---------------------------------------------------------------------- lookup

    def find(self, file: str | nfs3.nfs_fh3) -> nfs3.nfs_fh3:
        """Return the handle of a path."""
        if isinstance(file, nfs3.nfs_fh3):
            return file
        handle = self.root
        for name in filter(None, file.split("/")):
            handle = check_status(
                self.nfs.NFSPROC3_LOOKUP(nfs3.diropargs3(handle, name))
            ).resok.object
        return handle

    def name_args(self, path: str) -> nfs3.diropargs3:
        directory, _, name = path.rpartition("/")
        return nfs3.diropargs3(self.find(directory), name)

    def stat(self, file: str | nfs3.nfs_fh3) -> nfs3.fattr3:
        result: nfs3.GETATTR3res_NFS3_OK = check_status(self.nfs.NFSPROC3_GETATTR(self.find(file)))
        return result.obj_attributes

    def entries(self, path: str = "", *, count: int = 1 << 16) -> Iterator[nfs3.entryplus3]:
        directory, cookie, verifier, eof = self.find(path), 0, bytes(8), False
        while not eof:
            arg = nfs3.READDIRPLUS3args(directory, cookie, verifier, count, count)
            page = check_status(self.nfs.NFSPROC3_READDIRPLUS(arg)).resok
            assert len(nfs3.pack_READDIRPLUS3res(nfs3.READDIRPLUS3res_NFS3_OK(page))) <= count
            for entry in nodes(page.reply.entries):
                cookie = entry.cookie
                yield entry
            verifier, eof = page.cookieverf, page.reply.eof

    def ls(self, path: str = "", *, count: int = 1 << 16) -> list[str]:
        """Return the names in a directory. Names of subdirectories end with a slash."""
        return [
            entry.name + "/" * _is_directory(entry.name_attributes)
            for entry in self.entries(path, count=count)
            if entry.name not in {".", ".."}
        ]

    # ---------------------------------------------------------------------- files

    def read(self, file: str | nfs3.nfs_fh3, size: int = 1 << 17) -> bytes:
        handle, data, eof = self.find(file), b"", False
        while not eof:
            part = check_status(
                self.nfs.NFSPROC3_READ(nfs3.READ3args(handle, len(data), size))
            ).resok
            data, eof = data + part.data, part.eof
        return data

    def set(self, file: str | nfs3.nfs_fh3, attributes: nfs3.sattr3) -> None:
        guard = nfs3.sattrguard3_FALSE()
        check_status(
            self.nfs.NFSPROC3_SETATTR(nfs3.SETATTR3args(self.find(file), attributes, guard))
        )

    def create(
        self,
        path: str,
        mode: nfs3.createmode3 = nfs3.createmode3.UNCHECKED,
        attributes: nfs3.sattr3 = NO_ATTRIBUTES,
    ) -> nfs3.nfs_fh3:
        how: nfs3.createhow3 = (
            nfs3.createhow3_EXCLUSIVE(b"verifier")
            if mode == nfs3.createmode3.EXCLUSIVE
            else nfs3.createhow3_UNCHECKED(mode, attributes)
        )
        arg = nfs3.CREATE3args(self.name_args(path), how)
        return _handle_of(check_status(self.nfs.NFSPROC3_CREATE(arg)).resok.obj)

    def write(
        self,
        file: str | nfs3.nfs_fh3,
        data: bytes,
        offset: int = 0,
        how: nfs3.stable_how = nfs3.stable_how.FILE_SYNC,
    ) -> nfs3.WRITE3resok:
        arg = nfs3.WRITE3args(self.find(file), offset, len(data), how, data)
        result: nfs3.WRITE3res_NFS3_OK = check_status(self.nfs.NFSPROC3_WRITE(arg))
        return result.resok

    def commit(self, file: str | nfs3.nfs_fh3) -> bytes:
        arg = nfs3.COMMIT3args(self.find(file), offset=0, count=0)
        result: nfs3.COMMIT3res_NFS3_OK = check_status(self.nfs.NFSPROC3_COMMIT(arg))
        return result.resok.verf

    def open(self, path: str) -> nfs3.nfs_fh3:
        """Open a file as `> path` does: create or truncate it.

        Like Linux, create it if it is deleted between the lookup and the truncation.
        """
        try:
            handle = self.find(path)
            self.set(handle, size_attributes(0))
        except StatusError as error:
            if error.status not in {Status.NFS3ERR_NOENT, Status.NFS3ERR_STALE}:
                raise
            return self.create(path)
        return handle

    def save(self, path: str, data: bytes) -> None:
        self.write(self.open(path), data)

    def remove(self, path: str) -> None:
        check_status(self.nfs.NFSPROC3_REMOVE(self.name_args(path)))

    def rename(self, old: str, new: str) -> None:
        check_status(
            self.nfs.NFSPROC3_RENAME(nfs3.RENAME3args(self.name_args(old), self.name_args(new)))
        )

    def mkdir(self, path: str) -> nfs3.nfs_fh3:
        arg = nfs3.MKDIR3args(self.name_args(path), NO_ATTRIBUTES)
        return _handle_of(check_status(self.nfs.NFSPROC3_MKDIR(arg)).resok.obj)

    def rmdir(self, path: str) -> None:
        check_status(self.nfs.NFSPROC3_RMDIR(self.name_args(path)))


def keys(store: kvstore.Store) -> dict[str, str]:
    """Return all keys and values."""
    return {item.key.decode(): item.value.decode() for item in store.range(prefix="")}


def credentials(name: str = "host", uid: int = 0) -> AuthSys:
    """Return the credentials of a user on a host."""
    return AuthSys(uid=uid, gid=uid, machine_name=name)


@contextmanager
def mount(
    server: str, directory: str = "/", *, auth: Any = None, tls: TlsOptions | None = None
) -> Iterator[MountedVolume]:
    """Mount a directory of a node. By default, calls come from the root user of "host"."""
    connect_to = partial(connect, f"tcp://{server}", timeout=30.0, tls=tls)
    with (
        connect_to(program=nfs3.NFS_V3, auth=auth or credentials()) as files,
        connect_to(program=nfs3.MOUNT_V3, auth=credentials()) as directories,
    ):
        yield MountedVolume(
            PatientCalls(nfs3.NFS_V3, files), Calls(nfs3.MOUNT_V3, directories), directory
        )
