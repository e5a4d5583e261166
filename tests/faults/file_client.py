"""A fault-test client that reads and changes keys over NFS."""

from __future__ import annotations

import time
from typing import Any, cast

from kvstore._generated import nfs3
from kvstore.api.nfs.handles import Handles
from kvstore.api.nfs.late_calls import MIN_REPEAT_DELAY
from rpcgen_py import AuthSys, expect
from rpcgen_py.errors import RpcError
from rpcgen_py.runtime.transport.client import connect
from tests.faults.clients import CALL_INTERVAL, ERROR_PAUSE, TIMEOUT, Recorder
from tests.kvstore.service.calls import Calls
from tests.linearizability.checker import NEVER, Action, Read, Truncate, Write

REPLY_TIMEOUT = 3.0
"""Seconds after which the client tries the next node."""

SIZE = 60
"""The size of every value, in bytes. To save a file, a client first truncates it, and then writes
it. If another client saves the file in between, the later write overwrites all of it, since both
values have the same size."""

ROOT = nfs3.nfs_fh3(Handles(cast("Any", None)).mount_handle(b""))
"""The handle of the root directory. It is the same on all nodes, and needs no store."""

MISSING = (nfs3.nfsstat3.NFS3ERR_NOENT, nfs3.nfsstat3.NFS3ERR_STALE)

TEMPORARY = (nfs3.nfsstat3.NFS3ERR_JUKEBOX, nfs3.nfsstat3.NFS3ERR_NOSPC)
"""JUKEBOX means "try again later". A leader has no space only until a healthier one takes over."""


def attributes(size: int | None = None) -> nfs3.sattr3:
    """Return new attributes that change nothing, or only the size."""
    unchanged = nfs3.set_uint32_default()
    unchanged_time = nfs3.set_time_default(nfs3.time_how.DONT_CHANGE)
    new_size = nfs3.set_size3_default() if size is None else nfs3.set_size3_TRUE(size)
    return nfs3.sattr3(unchanged, unchanged, unchanged, new_size, unchanged_time, unchanged_time)


class FileClient(Recorder):
    """A client that retries each call until it succeeds, as the kernel does for a hard mount.

    File handles are the same on all nodes, so the client fails over if a node does not reply.
    """

    def work(self) -> None:
        self._remaining_servers: list[str] = []
        self._node: Any = None
        try:
            while not self._stopped.wait(CALL_INTERVAL):
                self._use_file()
        finally:
            self._disconnect()

    def _use_file(self) -> None:
        key = self._random.choice(self._keys())
        self._sent += 1
        value = f"{self.name}/{self._sent}".encode().ljust(SIZE, b".")
        kind = self._random.random()
        if kind < 0.5:
            self._read_file(key)
        elif kind < 0.8:
            self._save(key, value)
        elif kind < 0.9:
            self._remove(key)
        else:
            own_key = f"own/{self.name}/{self._sent}"
            self._save(own_key, value)
            self.acknowledged[own_key] = value

    def _read_file(self, key: str) -> None:
        start = time.monotonic()
        content = None
        if file := self._find(key):
            reply = self._call("READ", nfs3.READ3args(file, offset=0, count=1 << 16))
            if reply.status not in MISSING:
                content = expect(reply, nfs3.READ3res_NFS3_OK).resok.data
        self._add(key, Read(content), start, time.monotonic())

    def _save(self, key: str, value: bytes) -> None:
        start = time.monotonic()
        while True:
            file = self._truncate(key)
            write = nfs3.WRITE3args(file, 0, len(value), nfs3.stable_how.FILE_SYNC, value)
            sent = time.monotonic()
            reply = self._call("WRITE", write, change=(key, Write(value)))
            if reply.status not in MISSING:  # otherwise another client has removed the file
                break
        assert expect(reply, nfs3.WRITE3res_NFS3_OK).resok.count == len(value)
        end = time.monotonic()
        self._add(key, Write(value), sent, end)
        self._add(key, Truncate(value), start, end)

    def _truncate(self, key: str) -> nfs3.nfs_fh3:
        """Truncate a file, or create an empty one. Return its handle."""
        if file := self._find(key):
            arguments = nfs3.SETATTR3args(file, attributes(size=0), nfs3.sattrguard3_FALSE())
            if self._call("SETATTR", arguments).status not in MISSING:
                return file
        how = nfs3.createhow3_UNCHECKED(nfs3.createmode3.UNCHECKED, attributes(size=0))
        while True:
            reply = self._call("CREATE", nfs3.CREATE3args(self._location(key), how))
            if reply.status not in MISSING:  # otherwise another client removed the directory
                created = expect(reply, nfs3.CREATE3res_NFS3_OK).resok.obj
                assert isinstance(created, nfs3.post_op_fh3_TRUE)
                return created.handle

    def _remove(self, key: str) -> None:
        start = time.monotonic()
        reply = self._call("REMOVE", self._location(key), change=(key, Write(None)))
        action = Read(None) if reply.status in MISSING else Write(None)
        self._add(key, action, start, time.monotonic())

    def _location(self, key: str) -> nfs3.diropargs3:
        """Return the directory and name of a file. Create missing directories."""
        *directories, name = key.split("/")
        parent = ROOT
        for directory in directories:
            location = nfs3.diropargs3(parent, directory)
            reply = self._call("LOOKUP", location)
            if reply.status in MISSING:
                self._call("MKDIR", nfs3.MKDIR3args(location, attributes()))
                return self._location(key)
            parent = reply.resok.object
        return nfs3.diropargs3(parent, name)

    def _find(self, key: str) -> nfs3.nfs_fh3 | None:
        """Return the handle of a file, or None if there is none."""
        reply = self._call("LOOKUP", self._location(key))
        return None if reply.status in MISSING else reply.resok.object

    def _call(self, name: str, argument: Any, change: tuple[str, Action] | None = None) -> Any:
        """Retry until a node replies definitively. Record failed attempts as possible changes."""
        end, is_repeated = time.monotonic() + TIMEOUT, False
        while (start := time.monotonic()) < end:
            try:
                reply = getattr(self._connection(), f"NFSPROC3_{name}")(argument)
                if reply.status not in TEMPORARY:
                    return reply
                is_repeated = not is_repeated  # after a failover, a node asks for one repetition
            except RpcError:
                is_repeated = False
            if not is_repeated:
                self._disconnect()
            if change is not None:
                self._add(*change, start, NEVER)
            time.sleep(MIN_REPEAT_DELAY if is_repeated else ERROR_PAUSE)
        raise AssertionError(f"no node replies to {name}")

    def _connection(self) -> Calls:
        if self._node is None:
            self._remaining_servers = self._remaining_servers[1:] or self._servers.split(",")
            address = f"tcp://{self._remaining_servers[0]}"
            # A node tracks unfinished writes per machine name.
            auth = AuthSys(uid=0, gid=0, machine_name=self.name)
            self._node = connect(address, timeout=REPLY_TIMEOUT, auth=auth)
        return Calls(nfs3.NFS_V3, self._node)

    def _disconnect(self) -> None:
        if self._node is not None:
            self._node.close()
            self._node = None
