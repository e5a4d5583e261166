"""The RPC programs NFS and MOUNT (RFC 1813), which serve the keys of the store as files."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from kvstore._generated import kv, nfs3, nlm4
from kvstore.api.nfs import names
from kvstore.api.nfs.error_handling import handle_change, handle_errors
from kvstore.api.nfs.file_cleaner import FileCleaner
from kvstore.api.nfs.handles import fileid_in
from kvstore.api.nfs.late_calls import ClientConnection, is_libnfs
from kvstore.api.nfs.store import VolumeStore
from kvstore.api.nfs.volume import Volume
from kvstore.api.nfs.write_back_cache import CachedFile, NfsError
from kvstore.service.policy import log_denial
from rpcgen_py import linked_list
from rpcgen_py.errors import AuthStat

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.api.nfs.directories import DirectoryEntry
    from kvstore.api.nfs.duplicate_requests import ChangeCall
    from kvstore.api.nfs.late_calls import ArrivedCall
    from kvstore.api.nfs.store import Caller
    from kvstore.service.kv_service import KvService
    from rpcgen_py import Context, Identity
    from rpcgen_py import Procedure as AnyProcedure

Status: Final = nfs3.nfsstat3

_AUTH_SYS: Final = 1
_KRB5, _KRB5I, _KRB5P = 390003, 390004, 390005
"""The authentication flavors for the mount options `sec=sys`, `krb5`, `krb5i` and `krb5p`.

See RFC 5531 and RFC 2623.
"""

_NO_ATTRIBUTES: Final = nfs3.post_op_attr_FALSE()
"""Replies may omit attributes. Clients then request them when they need them."""
_NO_WCC_DATA: Final = nfs3.wcc_data(nfs3.pre_op_attr_FALSE(), _NO_ATTRIBUTES)
"""Attributes before and after a change, for "weak cache consistency" (RFC 1813). Optional, too."""
_REMOVE_REPLY: Final = nfs3.REMOVE3res(Status.NFS3_OK, _NO_WCC_DATA)
_PLAINTEXT_PROGRAMS: Final = {nfs3.MOUNT_V3.program, nlm4.NLM_V4.program}
"""Programs that never need encryption, because they carry no file contents."""
_NO_DEVICE: Final = nfs3.specdata3(0, 0)

_DIRECTORY_BYTES: Final = 4096
"""The size of every directory, as programs see it."""
_LIST_BYTES: Final = 1 << 15
"""Number of bytes that clients should read from a directory in one call.

`ls -l` reads the directory in pieces of this size, but of at least 32 KiB. The first piece should
be small: if Linux's cached attributes are stale, it refetches them one by one for every file in
that piece.
"""
_MAX_LIST_BYTES: Final = 1 << 20
"""Maximum size in bytes of a READDIR or READDIRPLUS reply."""
_LIST_OVERHEAD: Final = 120
"""Size in bytes of such a reply without its entries."""
_FREE_FILES: Final = 1 << 24
"""Number of free inodes that clients see. The store has no inodes."""

_MAX_CACHED_ATTRIBUTES: Final = 10_000
"""Maximum number of files whose attributes are cached."""


def check_encryption(
    identity: Identity, procedure: AnyProcedure[..., Any], *, needs_encryption: bool
) -> int | None:
    """Return the reason to reject a call to a node that requires TLS, or None to accept it.

    With `needs_encryption`, NFS needs TLS or Kerberos. Otherwise, it needs neither.
    """
    peer, program = identity.peer, procedure.program
    if peer.encrypted or peer.transport == "unix" or program in _PLAINTEXT_PROGRAMS:
        return None
    if program == nfs3.NFS_V3.program and (identity.principal or not needs_encryption):
        return None
    return AuthStat.AUTH_TOOWEAK


class MountService(nfs3.MOUNT_V3AsyncServer):
    """The MOUNT program, which returns file handles for directories. It keeps no mount list.

    With `needs_encryption`, only encrypted calls can read and change files.
    """

    def __init__(self, volume: Volume, *, needs_encryption: bool, has_kerberos: bool) -> None:
        self._volume = volume
        self._needs_encryption = needs_encryption
        self._kerberos: tuple[int, ...] = ()
        if has_kerberos:
            self._kerberos = (_KRB5P,) if needs_encryption else (_KRB5P, _KRB5I, _KRB5)

    @handle_errors(lambda status: nfs3.mountres3_default(_mount_status(status)))
    async def MOUNTPROC3_MNT(self, arg: str, context: Context) -> Any:
        """Return the file handle of a directory, and the flavors that clients may use.

        Only callers with access to a directory learn whether it exists.
        """
        path = b""
        for name in filter(None, arg.split("/")):
            # Reject invalid names, file names of the form `a%`, and shortened names (which do not
            # contain the whole path component).
            part, shares_name = names.key_part(name) or (b"", True)
            if shares_name or names.is_shortened(name):
                raise NfsError(Status.NFS3ERR_NOENT)
            path += part + b"/"
        handle = await self._volume.mount(context, path)
        plain = () if self._needs_encryption and not context.peer.encrypted else (_AUTH_SYS,)
        return nfs3.mountres3_MNT3_OK(nfs3.mountres3_ok(handle, plain + self._kerberos))

    async def MOUNTPROC3_DUMP(self, context: Context) -> None:
        return None

    async def MOUNTPROC3_UMNT(self, arg: str, context: Context) -> None:
        return None

    async def MOUNTPROC3_UMNTALL(self, context: Context) -> None:
        return None

    async def MOUNTPROC3_EXPORT(self, context: Context) -> Any:
        return nfs3.exportnode("/", None)


def _is_executable(mode: nfs3.set_uint32) -> bool | None:
    """Return whether the owner may execute a file with this mode, or None if no mode is set."""
    return bool(mode.value & 0o100) if isinstance(mode, nfs3.set_uint32_TRUE) else None


def _mount_status(status: nfs3.nfsstat3) -> nfs3.mountstat3:
    """Convert an NFS status to one for MOUNT, which has fewer values."""
    if status == Status.NFS3ERR_STALE:
        return nfs3.mountstat3.MNT3ERR_NOENT
    try:
        return nfs3.mountstat3(status)
    except ValueError:
        return nfs3.mountstat3.MNT3ERR_SERVERFAULT


class LockService(nlm4.NLM_V4AsyncServer):
    """The NLM program, which rejects all locks.

    If the files are mounted without `nolock`, Linux requests locks, and waits until it gets a
    reply.
    """

    async def NLMPROC4_LOCK(self, arg: Any, context: Context) -> nlm4.nlm4_res:
        return nlm4.nlm4_res(arg.cookie, nlm4.nlm4_stats.NLM4_DENIED_NOLOCKS)

    async def NLMPROC4_UNLOCK(self, arg: Any, context: Context) -> nlm4.nlm4_res:
        return nlm4.nlm4_res(arg.cookie, nlm4.nlm4_stats.NLM4_GRANTED)

    NLMPROC4_TEST = NLMPROC4_LOCK
    NLMPROC4_CANCEL = NLMPROC4_UNLOCK


class NfsService(nfs3.NFS_V3AsyncServer):
    """The NFS program, which reads and changes files."""

    def __init__(
        self,
        service: KvService,
        *,
        needs_encryption: bool = False,
        has_kerberos: bool = False,
        needs_policy: bool = False,
    ) -> None:
        """Serve the keys of `service`.

        For the other arguments see `MountService` and `VolumeStore`.
        """
        self._store = VolumeStore(service, needs_policy=needs_policy)
        self.volume = Volume(self._store)
        self._file_cleaner = FileCleaner(self._store, self.volume)
        self.mounts = MountService(
            self.volume, needs_encryption=needs_encryption, has_kerberos=has_kerberos
        )
        self.locks = LockService()
        self._cached_attributes: dict[bytes, tuple[Any, nfs3.post_op_attr_TRUE]] = {}
        """Attributes by handle, each with the file version it describes."""

    def start(self) -> None:
        """Start the background work."""
        self._file_cleaner.start()

    async def stop(self) -> None:
        """Stop the background work."""
        await self._file_cleaner.stop()

    # ------------------------------------------------------------------ attributes

    def _attributes(self, handle: bytes, file: CachedFile) -> nfs3.post_op_attr_TRUE:
        file_type, mode, size = nfs3.ftype3.NF3DIR, 0o755, _DIRECTORY_BYTES
        if file.value is not None:
            file_type, mode, size = nfs3.ftype3.NF3REG, 0o644, len(file.value)
            if file.attributes.is_executable:
                mode = 0o755
        version = file.revision, size, file.attributes
        cached_version, cached_attributes = self._cached_attributes.get(handle, (None, None))
        if cached_attributes is not None and cached_version == version:
            return cached_attributes
        time = nfs3.nfstime3(*self.volume.time_of(file))
        # Linux rereads a file only if its ctime has changed, so every change gets a new ctime.
        change_revision = max(file.revision, file.attributes.record_revision)
        change_time = nfs3.nfstime3(*self._store.shown_time(change_revision))
        attributes = nfs3.post_op_attr_TRUE(
            nfs3.fattr3(
                type=file_type,
                mode=mode,
                # With one link, vim would delete and recreate the key, losing its lease. With two,
                # it saves the file in place.
                nlink=2,
                uid=0,
                gid=0,
                size=size,
                used=size,
                rdev=_NO_DEVICE,
                fsid=1,
                fileid=fileid_in(handle),
                atime=time,
                mtime=time,
                ctime=change_time,
            )
        )
        if len(self._cached_attributes) >= _MAX_CACHED_ATTRIBUTES:
            self._cached_attributes.clear()
        self._cached_attributes[handle] = version, attributes
        return attributes

    def _show_attributes(
        self, context: Caller, handle: bytes, file: CachedFile
    ) -> nfs3.post_op_attr_TRUE:
        """Return a file's attributes, and record which version of the file the client has seen."""
        self.volume.record_seen(context, file)
        return self._attributes(handle, file)

    def _wcc_data(self, context: Caller, handle: bytes, file: CachedFile | None) -> nfs3.wcc_data:
        attributes = (
            _NO_ATTRIBUTES if file is None else self._show_attributes(context, handle, file)
        )
        return nfs3.wcc_data(nfs3.pre_op_attr_FALSE(), attributes)

    @handle_errors(nfs3.GETATTR3res_default)
    async def NFSPROC3_GETATTR(self, arg: nfs3.nfs_fh3, context: Context) -> Any:
        file = await self.volume.find(context, arg.data)
        return nfs3.GETATTR3res_NFS3_OK(self._show_attributes(context, arg.data, file).attributes)

    @handle_change(nfs3.SETATTR3res, _NO_WCC_DATA)
    async def NFSPROC3_SETATTR(self, arg: nfs3.SETATTR3args, context: ArrivedCall) -> Any:
        """Change the size, the modification time and the executable bit.

        Many programs also set the owner and other mode bits; these are silently ignored.
        """
        handle, guard, new = arg.object.data, arg.guard, arg.new_attributes
        size, mtime, is_executable = new.size, new.mtime, _is_executable(new.mode)
        file = await self.volume.find(context, handle)
        _, may_write = self.volume.rights(context, file.path)
        if not may_write:
            log_denial(context.identity, "change a file")
            raise NfsError(Status.NFS3ERR_ACCES)
        if isinstance(guard, nfs3.sattrguard3_TRUE) and (
            guard.obj_ctime != self._attributes(handle, file).attributes.ctime
        ):
            raise NfsError(Status.NFS3ERR_NOT_SYNC)
        # Programs such as `touch` set the current time. But if the client also sets the size or the
        # mode, it has just changed or created the file, so the time is already current.
        is_touched = mtime.set_it == nfs3.time_how.SET_TO_SERVER_TIME and is_executable is None
        if isinstance(size, nfs3.set_size3_TRUE):
            file, is_touched = await self.volume.resize(context, file, size.size), False
        time = None
        if isinstance(mtime, nfs3.set_time_SET_TO_CLIENT_TIME):
            time = mtime.time.seconds, mtime.time.nseconds
        file = await self.volume.set_attributes(
            context, file, time=time, is_touched=is_touched, is_executable=is_executable
        )
        return nfs3.SETATTR3res(Status.NFS3_OK, self._wcc_data(context, handle, file))

    @handle_errors(nfs3.ACCESS3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_ACCESS(self, arg: nfs3.ACCESS3args, context: Context) -> Any:
        file = await self.volume.find(context, arg.object.data)
        may_read, may_write = self.volume.rights(context, file.path)
        allowed = 0
        if may_read:
            allowed |= nfs3.ACCESS3_READ | nfs3.ACCESS3_LOOKUP
        if may_write:
            allowed |= nfs3.ACCESS3_MODIFY | nfs3.ACCESS3_EXTEND | nfs3.ACCESS3_DELETE
        if file.is_directory or (may_read and file.attributes.is_executable):
            allowed |= nfs3.ACCESS3_LOOKUP | nfs3.ACCESS3_EXECUTE
        attributes = self._show_attributes(context, arg.object.data, file)
        return nfs3.ACCESS3res_NFS3_OK(nfs3.ACCESS3resok(attributes, arg.access & allowed))

    # ------------------------------------------------------------------ files

    @handle_errors(nfs3.READ3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_READ(self, arg: nfs3.READ3args, context: Context) -> Any:
        handle, start, end = arg.file.data, arg.offset, arg.offset + arg.count
        file = await self.volume.read(context, handle, is_first_part=not start)
        value = file.value or b""
        data = value[start:end]
        return nfs3.READ3res_NFS3_OK(
            nfs3.READ3resok(self._attributes(handle, file), len(data), end >= len(value), data)
        )

    @handle_change(nfs3.WRITE3res_default, _NO_WCC_DATA)
    async def NFSPROC3_WRITE(self, arg: nfs3.WRITE3args, context: ArrivedCall) -> Any:
        handle, data, how = arg.file.data, arg.data[: arg.count], nfs3.stable_how
        file = await self.volume.find(context, handle)
        is_stable = arg.stable != how.UNSTABLE or is_libnfs(context)  # it would not notice a loss
        saved_file = await self.volume.write(context, file, arg.offset, data, stable=is_stable)
        return nfs3.WRITE3res_NFS3_OK(
            nfs3.WRITE3resok(
                self._wcc_data(context, handle, saved_file),
                len(data),
                how.UNSTABLE if saved_file is None else how.FILE_SYNC,
                self.volume.write_cache.verifier,
            )
        )

    @handle_change(nfs3.COMMIT3res_default, _NO_WCC_DATA)
    async def NFSPROC3_COMMIT(self, arg: nfs3.COMMIT3args, context: ArrivedCall) -> Any:
        handle, write_cache = arg.file.data, self.volume.write_cache
        file = await self.volume.find(context, handle)
        saved_file = await write_cache.commit(context, file.path)
        return nfs3.COMMIT3res_NFS3_OK(
            nfs3.COMMIT3resok(self._wcc_data(context, handle, saved_file), write_cache.verifier)
        )

    def _creation_reply(self, context: Context, file: CachedFile) -> Any:
        handle = self.volume.handles.handle_of(file)
        return nfs3.CREATE3res_NFS3_OK(
            nfs3.CREATE3resok(
                nfs3.post_op_fh3_TRUE(nfs3.nfs_fh3(handle)),
                self._show_attributes(context, handle, file),
                _NO_WCC_DATA,
            )
        )

    @handle_change(nfs3.CREATE3res_default, _NO_WCC_DATA, make_reply=_creation_reply)
    async def NFSPROC3_CREATE(self, arg: nfs3.CREATE3args, context: ChangeCall) -> Any:
        directory = await self.volume.find(context, arg.where.dir.data)
        how = arg.how
        new_attributes = how.obj_attributes if isinstance(how, nfs3.createhow3_UNCHECKED) else None
        return await self.volume.create(
            context,
            directory,
            arg.where.name,
            must_be_new=how.mode != nfs3.createmode3.UNCHECKED,
            truncates=new_attributes is not None and new_attributes.size == nfs3.set_size3_TRUE(0),
            is_executable=new_attributes is not None
            and _is_executable(new_attributes.mode) is True,
        )

    @handle_change(nfs3.REMOVE3res, _NO_WCC_DATA, make_reply=lambda *_: _REMOVE_REPLY)
    async def NFSPROC3_REMOVE(self, arg: nfs3.diropargs3, context: ChangeCall) -> Any:
        directory = await self.volume.find(context, arg.dir.data)
        await self.volume.remove(context, directory, arg.name)

    @handle_change(
        nfs3.RENAME3res,
        _NO_WCC_DATA,
        _NO_WCC_DATA,
        make_reply=lambda *_: nfs3.RENAME3res(Status.NFS3_OK, _NO_WCC_DATA, _NO_WCC_DATA),
    )
    async def NFSPROC3_RENAME(self, arg: nfs3.RENAME3args, context: ChangeCall) -> Any:
        old = await self.volume.find(context, arg.from_.dir.data)
        new = await self.volume.find(context, arg.to.dir.data)
        await self.volume.rename(context, old, arg.from_.name, new, arg.to.name)

    # ------------------------------------------------------------------ directories

    @handle_errors(nfs3.LOOKUP3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_LOOKUP(self, arg: nfs3.diropargs3, context: Context) -> Any:
        file = await self.volume.lookup_by_handle(context, arg.dir.data, arg.name)
        handle = self.volume.handles.handle_of(file)
        attributes = self._show_attributes(context, handle, file)
        return nfs3.LOOKUP3res_NFS3_OK(
            nfs3.LOOKUP3resok(nfs3.nfs_fh3(handle), attributes, _NO_ATTRIBUTES)
        )

    @handle_change(nfs3.CREATE3res_default, _NO_WCC_DATA, make_reply=_creation_reply)
    async def NFSPROC3_MKDIR(self, arg: nfs3.MKDIR3args, context: ChangeCall) -> Any:
        directory = await self.volume.find(context, arg.where.dir.data)
        return await self.volume.make_directory(context, directory, arg.where.name)

    @handle_change(nfs3.REMOVE3res, _NO_WCC_DATA, make_reply=lambda *_: _REMOVE_REPLY)
    async def NFSPROC3_RMDIR(self, arg: nfs3.diropargs3, context: ChangeCall) -> Any:
        directory = await self.volume.find(context, arg.dir.data)
        await self.volume.remove_directory(context, directory, arg.name)

    @handle_errors(nfs3.READDIR3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_READDIR(self, arg: nfs3.READDIR3args, context: Context) -> Any:
        def make_entry(number: int, entry: DirectoryEntry) -> nfs3.entry3:
            return nfs3.entry3(entry.file.attributes.identity, entry.name, number)

        # The name's padding and the other fields of `entry3` have at most 27 bytes.
        attributes, verifier, entries, eof = await self._list(
            context, arg, arg.count, make_entry, entry_size=27
        )
        return nfs3.READDIR3res_NFS3_OK(
            nfs3.READDIR3resok(attributes, verifier, nfs3.dirlist3(entries, eof))
        )

    @handle_errors(nfs3.READDIRPLUS3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_READDIRPLUS(self, arg: nfs3.READDIRPLUS3args, context: Context) -> Any:
        def make_entry(number: int, entry: DirectoryEntry) -> nfs3.entryplus3:
            handle = self.volume.handles.handle_of(entry.file)
            return nfs3.entryplus3(
                entry.file.attributes.identity,
                entry.name,
                number,
                self._attributes(handle, entry.file),
                nfs3.post_op_fh3_TRUE(nfs3.nfs_fh3(handle)),
            )

        # `entryplus3` also has the attributes (88 bytes) and a handle (at most 72).
        attributes, verifier, entries, eof = await self._list(
            context, arg, arg.maxcount, make_entry, entry_size=187
        )
        return nfs3.READDIRPLUS3res_NFS3_OK(
            nfs3.READDIRPLUS3resok(attributes, verifier, nfs3.dirlistplus3(entries, eof))
        )

    async def _list(
        self,
        context: Context,
        arg: nfs3.READDIR3args | nfs3.READDIRPLUS3args,
        remaining_bytes: int,
        make_entry: Callable[[int, DirectoryEntry], Any],
        entry_size: int,
    ) -> tuple[nfs3.post_op_attr_TRUE, bytes, Any, bool]:
        """Return a directory's attributes and revision, some entries, and an EOF flag.

        `make_entry` builds an entry, which takes at most `entry_size` bytes plus its name.
        `remaining_bytes` is the size of the largest reply that the client accepts.
        """
        directory = await self.volume.find(context, arg.dir.data)
        if not directory.is_directory:
            raise NfsError(Status.NFS3ERR_NOTDIR)
        if not any(self.volume.rights(context, directory.path)):
            log_denial(context.identity, "list a directory")
            raise NfsError(Status.NFS3ERR_ACCES)
        remaining_bytes = min(remaining_bytes, _MAX_LIST_BYTES) - _LIST_OVERHEAD
        entries: list[Any] = []

        def add_entry(number: int, entry: DirectoryEntry) -> bool:
            nonlocal remaining_bytes
            if any(self.volume.rights(context, entry.file.path)):
                remaining_bytes -= entry_size + len(entry.name.encode(errors="surrogateescape"))
                if remaining_bytes >= 0:
                    entries.append(make_entry(number, entry))
            return remaining_bytes >= 0

        revision = int.from_bytes(arg.cookieverf) if arg.cookie else 0
        if not revision:
            await self.volume.write_cache.finish_new_files(context, directory.path)
        revision, eof = await self.volume.directories.read(
            directory.path, revision, arg.cookie, add_entry, count=remaining_bytes // entry_size
        )
        if not (entries or eof):
            raise NfsError(Status.NFS3ERR_TOOSMALL)
        attributes = self._attributes(arg.dir.data, directory)
        return attributes, revision.to_bytes(8), linked_list(entries), eof

    # ------------------------------------------------------------------ properties of the volume

    @handle_errors(nfs3.FSSTAT3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_FSSTAT(self, arg: nfs3.nfs_fh3, context: Context) -> Any:
        file = await self.volume.find(context, arg.data)
        data = self._store.engine.local_data()
        state_machine, disk = data.state_machine, data.storage.disk_stats()
        free = max(0, disk.free_bytes - disk.reserve_bytes)
        return nfs3.FSSTAT3res_NFS3_OK(
            nfs3.FSSTAT3resok(
                self._attributes(arg.data, file),
                tbytes=state_machine.data_bytes + free,
                fbytes=free,
                abytes=free,
                tfiles=state_machine.keys + _FREE_FILES,
                ffiles=_FREE_FILES,
                afiles=_FREE_FILES,
                invarsec=0,
            )
        )

    @handle_errors(nfs3.FSINFO3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_FSINFO(self, arg: nfs3.nfs_fh3, context: Context) -> Any:
        file, max_size = await self.volume.find(context, arg.data), kv.KV_VALUE_MAX
        ClientConnection.of(context).record_mount(self.volume.revision)
        return nfs3.FSINFO3res_NFS3_OK(
            nfs3.FSINFO3resok(
                self._attributes(arg.data, file),
                # Clients can send a whole file in one call, so that each save is one change.
                rtmax=max_size,
                rtpref=max_size,
                rtmult=1,
                wtmax=max_size,
                wtpref=max_size,
                wtmult=1,
                dtpref=_LIST_BYTES,
                maxfilesize=max_size,
                time_delta=nfs3.nfstime3(0, 1),
                properties=nfs3.FSF3_HOMOGENEOUS | nfs3.FSF3_CANSETTIME,
            )
        )

    @handle_errors(nfs3.PATHCONF3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_PATHCONF(self, arg: nfs3.nfs_fh3, context: Context) -> Any:
        file = await self.volume.find(context, arg.data)
        return nfs3.PATHCONF3res_NFS3_OK(
            nfs3.PATHCONF3resok(
                self._attributes(arg.data, file),
                linkmax=1,
                name_max=names.NAME_MAX,
                no_trunc=True,
                chown_restricted=True,
                case_insensitive=False,
                case_preserving=True,
            )
        )

    # ------------------------------------------------------------------ unsupported procedures

    @handle_errors(nfs3.READLINK3res_default, _NO_ATTRIBUTES)
    async def NFSPROC3_READLINK(self, arg: nfs3.nfs_fh3, context: Context) -> Any:
        raise NfsError(Status.NFS3ERR_INVAL)

    @handle_errors(nfs3.CREATE3res_default, _NO_WCC_DATA)
    async def NFSPROC3_SYMLINK(self, arg: nfs3.SYMLINK3args, context: Context) -> Any:
        raise NfsError(Status.NFS3ERR_PERM)

    @handle_errors(nfs3.CREATE3res_default, _NO_WCC_DATA)
    async def NFSPROC3_MKNOD(self, arg: nfs3.MKNOD3args, context: Context) -> Any:
        raise NfsError(Status.NFS3ERR_PERM)

    @handle_errors(nfs3.LINK3res, _NO_ATTRIBUTES, _NO_WCC_DATA)
    async def NFSPROC3_LINK(self, arg: nfs3.LINK3args, context: Context) -> Any:
        raise NfsError(Status.NFS3ERR_PERM)
