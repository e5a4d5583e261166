"""The directory of a local cluster, its processes, and its certificates.

DIR/cluster.json                  the nodes and their ports
DIR/lock                          held while the cluster is started, stopped or wiped
DIR/no-rpcbind                    exists once a node has seen another cluster in rpcbind
DIR/node-1/data/                  the node's data
DIR/node-1/kvd.log                the node's output
DIR/node-1/kvd.pid                the pid of the node's process, which keeps this file locked
DIR/node-1/pid-namespace          the PID namespace in which that pid is valid

In a cluster that `kvctl snapshot restore` or `repair` wrote, DIR/node-1 itself has the node's data.

If the cluster uses TLS, there are also certificates, created with `openssl`:

DIR/tls/ca.crt                    a new CA. Its key is deleted, so it signs nothing else
DIR/tls/node.crt, node.key        for the nodes, valid for localhost
DIR/tls/client.crt, client.key    for kvctl and other clients
DIR/tls/checksums                 tells these files from those that the user has put in their place
"""

import fcntl
import os
import re
import signal
import stat
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from hashlib import sha256
from math import inf
from pathlib import Path
from shlex import quote
from socket import socket
from typing import Final, Literal, NamedTuple

from _sunrpc_stdlib.cmdline.atomic_write import draft_directory
from _sunrpc_stdlib.directories import state_directory, sync_directory
from _sunrpc_stdlib.guards.probes import exists, is_dir, is_file
from kvstore.kvd.config import KVD_PREFIX
from kvstore.kvd.local_cluster.cluster_file import (
    CLUSTER_FILE,
    NO_RPCBIND_MARKER,
    read_ports,
    write_ports,
)
from kvstore.kvd.local_cluster.errors import ClusterError, ClusterMismatchError
from kvstore.kvd.local_cluster.processes import cluster_directory_of, running_clusters
from kvstore.kvd.storage import layout
from kvstore.kvd.storage.directory import DirectoryLock
from kvstore.kvd.storage.errors import DirectoryLockedError, directory_error_message
from kvstore.kvd.storage.segment_format import segment_number
from kvstore.kvd.storage.vfs import OsVfs
from rpcgen_py import TlsOptions

TLS_DIRECTORY: Final = "tls"
_CHECKSUMS: Final = "checksums"
_PID_NAMESPACE: Final = "pid-namespace"

_RESERVED_NAME: Final = re.compile(rf"node-\d+|{TLS_DIRECTORY}|{layout.IDENTITY}")
"""Matches the names that a cluster uses, and the file that marks a node's data directory."""

_KILL_TIMEOUT: Final = 60.0
"""Seconds for a killed process to end. It still needs a CPU, and its writes must finish."""


def default_directory() -> Path | None:
    """Return the default directory for a cluster; None for a user without a home directory."""
    directory = state_directory()
    return None if directory is None else directory / "cluster"


class ClusterDirectory:
    """The directory of a cluster. It need not exist."""

    def __init__(self, path: Path) -> None:
        """Store the path without accessing the file system."""
        self.path = path.absolute()
        self.certificates = self.path / TLS_DIRECTORY
        self._cluster_file = self.path / CLUSTER_FILE

    @contextmanager
    def locked(self, report: Callable[[str], None], timeout: float | None = None) -> Iterator[None]:
        """Keep others from starting or stopping the cluster. Raises `ClusterError`.

        If another kvctl does so, tell `report`, and wait for it, at most `timeout` seconds.
        """
        deadline = time.monotonic() + (timeout or inf)
        is_reported = False
        while True:
            with self._convert_errors():  # each time, because `remove` deletes both
                OsVfs().make_directory(self.path)
                self._check_private()
                file = (self.path / "lock").open("ab")
            with file:
                if _try_lock(file.fileno()):
                    yield
                    return
            if time.monotonic() > deadline:
                raise ClusterError(
                    f"{self.path}: in use by another kvctl; try again when that has finished"
                )
            if not is_reported:
                report(f"{self.path}: waiting for another kvctl, which starts or stops the cluster")
                is_reported = True
            time.sleep(0.05)

    @contextmanager
    def _convert_errors(self) -> Iterator[None]:
        """Convert the errors of accessing the cluster's files to `ClusterError`."""
        try:
            yield
        except DirectoryLockedError as error:
            raise ClusterError(str(error)) from None
        except OSError as error:
            raise ClusterError(directory_error_message(error, self.path, "--dir")) from None

    def _check_private(self) -> None:
        """Raise `ClusterError` if another user could plant links, ports or pids here.

        Raises `OSError` if the directory is missing, because anyone might create it next.
        """
        _check_path(self.path)
        # Others may have left these while the directory was still open to them.
        for path in self.path.iterdir():
            if _RESERVED_NAME.fullmatch(path.name) or path.name in {CLUSTER_FILE, "lock"}:
                with suppress(FileNotFoundError):  # another kvctl is wiping the cluster
                    _check_path(path)

    def exists(self) -> bool:
        """Return whether there is a cluster. Raises `ClusterError` if that is unknown."""
        with self._convert_errors():
            return exists(self._cluster_file)

    def orphans(self) -> list[LocalNode]:
        """Return the nodes of a cluster that still runs although it was deleted or moved."""
        ports = {} if self.exists() else running_clusters().get(self.path.resolve(), {})
        return [self._node(node_id, port) for node_id, port in ports.items()]

    def nodes(self) -> list[LocalNode]:
        """Return the nodes of the cluster, also orphans.

        Raises `ClusterError` if there is none, or if it was moved here and still runs.
        """
        try:
            self._check_private()
            nodes = [self._node(node_id, port) for node_id, port in read_ports(self.path).items()]
        except FileNotFoundError:
            if orphans := self.orphans():
                return orphans
            raise ClusterError(
                f"{self.path}: no cluster there; create one with kvctl cluster start"
            ) from None
        except OSError as error:
            raise ClusterError(directory_error_message(error, self.path, "--dir")) from None
        except ValueError, KeyError, TypeError:
            raise ClusterError(
                f"{self._cluster_file}: damaged, or not written by kvctl. If this is a local "
                "cluster, its data is intact; write the file again, with an entry for each "
                "directory node-ID: "
                '{"nodes": [{"id": 1, "port": 9001}, ...]}'
            ) from None
        for node in nodes:
            with suppress(OSError, ValueError):  # the node does not run
                origin = cluster_directory_of(int(node.pid_file.read_bytes()))
                if origin is not None and not exists(origin / CLUSTER_FILE):
                    raise ClusterError(
                        f"{self.path}: was moved while its nodes ran, and they keep their newest "
                        f"data in {origin}; run kvctl cluster stop --dir={quote(str(origin))}, "
                        "and then replace each node-*/data here with the one from there"
                    )
        return nodes

    def check_unused(self) -> None:
        """Raise `ClusterMismatchError` if a new cluster would take over or hide existing data."""
        if self.orphans():
            raise ClusterMismatchError(
                f"{self.path}: was deleted or moved, but its nodes still run; end them with kvctl "
                f"cluster wipe --dir={quote(str(self.path))}, or with stop to keep their data"
            )
        for name in sorted(path.name for path in self.path.iterdir()):
            if _RESERVED_NAME.fullmatch(name):
                raise ClusterMismatchError(
                    f"{self.path}: contains {name}, which is not part of a local cluster; move it "
                    "away, choose another --dir, or start existing nodes with kvd --data-dir"
                )

    def create(self, ports: Sequence[int]) -> list[LocalNode]:
        """Create a cluster with a node for each port, and return the nodes."""
        nodes = [self._node(node_id, port) for node_id, port in enumerate(ports, 1)]
        self.save(nodes)
        for node in nodes:
            OsVfs().make_directory(node.directory)
        return nodes

    def save(self, nodes: Sequence[LocalNode]) -> None:
        """Write the list of the nodes and their ports."""
        write_ports(self.path, {node.id: node.port for node in nodes})

    def replace(self, old_node: LocalNode, node_id: int) -> LocalNode:
        """Delete a node's files, and give its port to a new node. Raises `ClusterError`."""
        new_node = self._node(node_id, old_node.port)
        if not old_node.is_restored:
            self._remove_nodes([old_node])
        self.save([new_node if node == old_node else node for node in self.nodes()])
        return new_node

    def _remove_nodes(self, nodes: Sequence[LocalNode]) -> None:
        with self._convert_errors():
            _remove_data([node.data for node in nodes if exists(node.data)])
            for node in nodes:
                _remove_files(node.directory, (node.log.name, node.pid_file.name, _PID_NAMESPACE))

    def remove(self) -> list[Path]:
        """Delete everything that the cluster created, and then the directory if it is empty.

        Return the cluster's subdirectories that remain, because they have other files.
        """
        nodes = self.nodes()
        self._remove_nodes(nodes)
        with self._convert_errors():
            _remove_certificates(self.certificates)
            own_files = [  # ours are empty
                path.name
                for path in (self.path / NO_RPCBIND_MARKER, self.path / "lock")
                if is_file(path) and not path.stat().st_size
            ]
            _remove_files(self.path, (CLUSTER_FILE, *own_files))
        subdirectories = (*(node.directory for node in nodes), self.certificates)
        return [directory for directory in subdirectories if exists(directory)]

    def _node(self, node_id: int, port: int) -> LocalNode:
        if not (isinstance(node_id, int) and isinstance(port, int)):
            raise TypeError(node_id, port)
        return LocalNode(node_id, port, self.path / f"node-{node_id}")


def select_nodes(nodes: Sequence[LocalNode], node_ids: Sequence[int]) -> list[LocalNode]:
    """Return the nodes with these ids, or all if there are none. Raises `ClusterMismatchError`."""
    if unknown_ids := set(node_ids) - {node.id for node in nodes}:
        raise ClusterMismatchError(
            f"node {min(unknown_ids)} does not exist; kvctl cluster status lists the nodes"
        )
    return [node for node in nodes if not node_ids or node.id in node_ids]


def _check_path(path: Path) -> None:
    """Raise `ClusterError` if another user can redirect an absolute path, or add files to it.

    We trust root, our own groups, and the owner and mode of a mount point, such as a container's
    volume, because an administrator has chosen them. A sticky directory such as /tmp is safe as a
    parent, where others cannot replace our files.
    """
    users, groups = {0, os.geteuid()}, {os.getegid(), *os.getgroups()}
    for part in (*reversed(path.parents), path):
        status = part.lstat()
        if os.path.ismount(part):
            users.add(status.st_uid)
        if status.st_uid not in users:
            raise ClusterError(f"{part}: belongs to user {status.st_uid}; choose another --dir")
        if stat.S_ISLNK(status.st_mode):
            part.stat()  # fails for a loop of links
            return _check_path(part.parent / part.readlink() / path.relative_to(part))
        is_writable = status.st_mode & (0o002 if status.st_gid in groups else 0o022)
        may_be_writable = part != path if status.st_mode & stat.S_ISVTX else os.path.ismount(part)
        if is_dir(part) and is_writable and not may_be_writable:
            raise ClusterError(f"{part}: others can write to it; use chmod go-w, or another --dir")
        if status.st_mode & stat.S_ISVTX:  # in a user namespace, strangers have the uid of /
            users = {0, os.geteuid()}
    return None


def _try_lock(descriptor: int) -> bool:
    """Lock a file. Return False if another process has locked it, or has deleted it meanwhile."""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return os.fstat(descriptor).st_nlink > 0


def _remove_data(directories: Sequence[Path]) -> None:
    """Delete the nodes' data, or nothing if a node that was started by hand uses some of it."""
    for directory in directories:
        DirectoryLock(directory).close()
    for directory in directories:
        for name, is_own in layout.SUBDIRECTORIES.items():
            if is_dir(directory / name) and not (directory / name).is_symlink():
                names = [path.name for path in (directory / name).iterdir() if is_own(path.name)]
                _remove_files(directory / name, names)
        _remove_files(directory, layout.FILES)


def _remove_certificates(directory: Path) -> None:
    """Delete the files that `create_certificates` has written, unless they were replaced."""
    if not is_file(directory / _CHECKSUMS):
        return
    lines = (directory / _CHECKSUMS).read_bytes().splitlines(keepends=True)
    files = filter(is_file, directory.iterdir())
    if names := [file.name for file in files if _checksum_line(file) in lines]:
        _remove_files(directory, (*names, _CHECKSUMS))


def _checksum_line(file: Path) -> bytes:
    return os.fsencode(f"{file.name} {sha256(file.read_bytes()).hexdigest()}\n")


def _remove_files(directory: Path, names: Sequence[str]) -> None:
    """Delete some files of a directory, and then the directory if it is empty."""
    for name in names:
        (directory / name).unlink(missing_ok=True)
    with suppress(OSError):  # there are other files in it
        directory.rmdir()


class LocalNode(NamedTuple):
    """A node of a local cluster, with its own subdirectory of the cluster's directory."""

    id: int
    port: int
    directory: Path

    @property
    def address(self) -> str:
        """The address for clients."""
        return f"localhost:{self.port}"

    @property
    def data(self) -> Path:
        """The data directory."""
        return self.directory if self.is_restored else self.directory / "data"

    @property
    def is_restored(self) -> bool:
        """True if the node's directory is itself a data directory, as after a restore."""
        own_identity = self.directory / "data" / layout.IDENTITY
        return exists(self.directory / layout.IDENTITY) and not exists(own_identity)

    @property
    def log(self) -> Path:
        """The file with the node's output."""
        return self.directory / "kvd.log"

    @property
    def pid_file(self) -> Path:
        """The file that identifies the node's process."""
        return self.directory / "kvd.pid"

    @property
    def is_removed(self) -> bool:
        """True if the node knows that it was removed from its cluster."""
        return exists(self.data / layout.REMOVED_MARKER)

    @property
    def has_log(self) -> bool:
        """True if the node has been part of a cluster, and still has its write-ahead log."""
        files = self.data.glob(f"{layout.LOG_DIRECTORY}/*")
        return any(segment_number(file.name) is not None for file in files)

    def tls(self, holder: Literal["node", "client"]) -> TlsOptions | None:
        """Return the TLS options for a node or a client, or None if the cluster has no TLS."""
        directory = self.directory.parent / TLS_DIRECTORY
        if not exists(directory):
            return None
        prefix = str(directory / holder)
        return TlsOptions(ca=str(directory / "ca.crt"), cert=f"{prefix}.crt", key=f"{prefix}.key")

    def read_log(self, offset: int) -> tuple[bytes, int]:
        """Return the log from `offset`, which counts from the end if negative, and its size."""
        try:
            with self.log.open("rb") as log:
                log.seek(offset if offset >= 0 else max(0, log.seek(0, os.SEEK_END) + offset))
                return log.read(), log.tell()
        except FileNotFoundError:
            return b"", 0

    def pid(self) -> int | None:
        """Return the id of the node's process, or None if it is not running."""
        with suppress(FileNotFoundError), self.pid_file.open(encoding="ascii") as pid_file:
            try:
                fcntl.flock(pid_file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                return int(pid_file.read() or 0) or None  # empty while `launch` starts the process
        return self._find_process()

    def _find_process(self) -> int | None:
        """Return the id of a process that `launch` started, if `pid_file` was deleted or moved."""
        directory = self.directory.parent.resolve()
        option = f"\0--advertise={self.address}\0".encode()
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has ended, or belongs to another user
                is_node = option in (process / "cmdline").read_bytes()
                if is_node and cluster_directory_of(int(process.name)) == directory:
                    for descriptor in (process / "fd").iterdir():
                        with suppress(OSError):  # it was closed meanwhile
                            # " (deleted)" may follow the name; see proc_pid_fd(5).
                            if descriptor.readlink().name.startswith(self.pid_file.name):
                                return int(process.name)
        return None

    def is_runnable(self) -> bool:
        """Return True if a thread of the node is running, or waiting for a CPU (proc(5))."""
        with suppress(OSError):  # the process or a thread has ended
            for thread in Path(f"/proc/{self.pid()}/task").iterdir():
                if (thread / "stat").read_bytes().rpartition(b") ")[2].startswith(b"R"):
                    return True
        return False

    def disk_bytes(self) -> int:
        """Return how many bytes the node has read from and written to disks, or 0 if unknown."""
        try:
            counters = Path(f"/proc/{self.pid()}/io").read_bytes()
        except OSError:
            return 0
        return sum(map(int, re.findall(rb"^(?:read|write)_bytes: (\d+)", counters, re.MULTILINE)))

    def launch(self, command: Sequence[str], sockets: Sequence[socket] = ()) -> None:
        """Start the node's process in its own session. Raises `OSError` if that is impossible.

        The process takes over `sockets`. It inherits a lock on `pid_file`, which the kernel
        releases when the process ends, even by SIGKILL. It inherits no variables of `kvd`, which
        are meant for another node.
        """
        environment = {k: v for k, v in os.environ.items() if not k.startswith(KVD_PREFIX)}
        with self.log.open("ab") as output, self.pid_file.open("w", encoding="ascii") as pid_file:
            fcntl.flock(pid_file, fcntl.LOCK_EX)
            (self.directory / _PID_NAMESPACE).write_text(_own_pid_namespace())
            child = subprocess.Popen(  # noqa: S603 (a command of this project, no shell)
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=environment,
                start_new_session=True,
                pass_fds=[pid_file.fileno(), *(listener.fileno() for listener in sockets)],
            )
            pid_file.write(f"{child.pid}\n")
        for listener in sockets:
            listener.close()
        child.returncode = 0  # keeps Popen from waiting for the process, which outlives this one

    def send_signal(self, number: int) -> None:
        """Send a signal to the process, if it runs.

        Raises `ClusterError` if this user may not, or if its pid may be another process's here.
        """
        # Not every build of Python has `os.pidfd_open`. But while the lock on `pid_file` is held,
        # the pid cannot have been reused.
        pid, file = self.pid(), self.directory / _PID_NAMESPACE
        if pid is None:
            return
        if exists(file) and file.read_text() != _own_pid_namespace():
            raise ClusterError(f"node {self.id}: was started in another container; stop it there")
        try:
            with suppress(ProcessLookupError):
                os.kill(pid, number)
                os.kill(pid, signal.SIGCONT)  # a suspended process would not handle SIGTERM
        except PermissionError:
            raise ClusterError(f"node {self.id} is run by another user") from None

    def wait_or_kill(self, grace: float) -> bool:
        """Wait until the process has exited, and kill it after `grace` seconds.

        Return False if it had to be killed. Raises `ClusterError` if it does not end.
        """
        if self._exits_within(grace):
            return True
        self.send_signal(signal.SIGKILL)
        if not self._exits_within(_KILL_TIMEOUT):
            raise ClusterError(
                f"node {self.id}: process {self.pid()} was killed, but has not ended in "
                f"{_KILL_TIMEOUT:g} s; check whether its disk hangs"
            )
        return False

    def _exits_within(self, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while (pid := self.pid()) and time.monotonic() < deadline:
            time.sleep(0.01)
        return pid is None


def _own_pid_namespace() -> str:
    """Return a name such as `pid:[4026531836]` (namespaces(7))."""
    return Path("/proc/self/ns/pid").resolve().name


_OPENSSL_CONFIG: Final = b"""\
[req]
distinguished_name = subject
prompt = no
[subject]
commonName = replaced by -subj
[authority]
basicConstraints = critical, CA:true
keyUsage = critical, keyCertSign
subjectKeyIdentifier = hash
[holder]
basicConstraints = critical, CA:false
subjectAltName = DNS:localhost, IP:127.0.0.1, IP:::1
subjectKeyIdentifier = hash
authorityKeyIdentifier = keyid
"""

_VALID_DAYS: Final = 3650


def create_certificates(directory: Path) -> None:
    """Create the directory `tls` of a cluster. Raises `ClusterError`, `OSError`."""
    with draft_directory(directory.parent) as path:
        _create_certificate(path, "ca", "authority")
        _create_certificate(path, "node", "holder", "-CA", "ca.crt", "-CAkey", "ca.key")
        _create_certificate(path, "client", "holder", "-CA", "ca.crt", "-CAkey", "ca.key")
        (path / "ca.key").unlink()
        (path / _CHECKSUMS).write_bytes(b"".join(map(_checksum_line, path.iterdir())))
        # After a power cut, the directory is either missing or complete.
        for file in path.iterdir():
            with file.open("rb") as content:
                os.fsync(content.fileno())
        sync_directory(path)
        path.rename(directory)
    sync_directory(directory.parent)


def _create_certificate(directory: Path, name: str, extensions: str, *signer: str) -> None:
    """Create `name`.crt and `name`.key.

    `extensions` is a section of `_OPENSSL_CONFIG`. `signer` holds the openssl options that name the
    CA. Without them, the certificate is self-signed.
    """
    command = (
        *("openssl", "req", "-x509", "-config", "/dev/stdin", "-extensions", extensions),
        *("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"),
        *("-subj", f"/CN={name}", "-days", str(_VALID_DAYS)),
        *("-keyout", f"{name}.key", "-out", f"{name}.crt", *signer),
    )
    try:
        subprocess.run(  # noqa: S603 (a fixed command, no shell)
            command, cwd=directory, input=_OPENSSL_CONFIG, capture_output=True, check=True
        )
    except FileNotFoundError, PermissionError:  # the latter if a directory in PATH is private
        raise ClusterError(
            "--tls needs the program openssl, which is missing; install the package openssl"
        ) from None
    except subprocess.CalledProcessError as error:
        reason = error.stderr.decode(errors="replace").strip().splitlines()[-1:]
        raise ClusterError(
            f"openssl cannot create a certificate, which needs version 3: {''.join(reason)}"
        ) from None
