"""Private hosts that run rpcbind or our portmapper, and that a test can reach from outside.

A socket belongs to the network namespace in which it was created. To use the host's network, a
thread only has to enter the host's namespace while it connects. A test therefore needs no helper
process on the host.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Literal, Self

from rpcgen_py.runtime.rpcbind.client import Rpcbind
from rpcgen_py.runtime.transport.client.connect import connect
from rpcgen_py.runtime.transport.connection import Connection
from tests.support.environment.network_namespaces import PrivateHost, command, first_line

Kind = Literal["rpcbind", "portmapper"]
Netid = Literal["local", "tcp", "udp", "tcp6", "udp6"]

IP_NETIDS: tuple[Netid, ...] = ("tcp", "udp", "tcp6", "udp6")
NETIDS: tuple[Netid, ...] = ("local", *IP_NETIDS)

RPCBIND_ADDRESSES = ("tcp://:111", "udp://:111")
"""The addresses of the documented command that replaces rpcbind."""

TIMEOUT = 5.0


@contextmanager
def network_of(private_host: PrivateHost) -> Iterator[None]:
    """Create this thread's sockets on a private host while the block runs."""
    with ExitStack() as stack:
        original, private = (
            os.open(path, os.O_RDONLY | os.O_CLOEXEC)
            for path in (Path("/proc/thread-self/ns/net"), private_host.root.parent / "ns" / "net")
        )
        stack.callback(os.close, original)
        stack.callback(os.close, private)
        os.setns(private, os.CLONE_NEWNET)
        stack.callback(os.setns, original, os.CLONE_NEWNET)
        yield


@contextmanager
def as_user(uid: int) -> Iterator[None]:
    """Connect to Unix sockets as another user while the block runs."""
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


class Host:
    """A private host with rpcbind, or our portmapper, at all the usual addresses."""

    def __init__(self, kind: Kind) -> None:
        self.kind = kind
        self.private_host = PrivateHost(rpcbind=kind == "rpcbind")
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        self._stack.enter_context(self.private_host)
        if self.kind == "portmapper":
            start_portmapper(self.private_host, *RPCBIND_ADDRESSES)
        # Reach the socket through a descriptor, so that non-root users can connect, too.
        run = os.open(self.private_host.root / "run", os.O_PATH | os.O_CLOEXEC)
        self._stack.callback(os.close, run)
        self.addresses: dict[Netid, str] = {
            "local": f"unix:///proc/self/fd/{run}/rpcbind.sock",
            "tcp": "tcp://127.0.0.1:111",
            "udp": "udp://127.0.0.1:111",
            "tcp6": "tcp://[::1]:111",
            "udp6": "udp://[::1]:111",
        }
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def rpcbind(self, via: Netid, version: int, uid: int) -> Rpcbind:
        """Return a client of rpcbind that connects as the given user."""
        with network_of(self.private_host), as_user(uid):
            return Rpcbind(self.addresses[via], timeout=TIMEOUT, versions=(version,))

    def connect(self, via: Netid) -> Connection:
        with network_of(self.private_host):
            return connect(self.addresses[via], timeout=TIMEOUT)


def start_portmapper(private_host: PrivateHost, *addresses: str) -> None:
    """Start our portmapper on a private host and wait until it is listening."""
    options = [f"--listen={address}" for address in addresses]
    process = private_host.start(command("rpcgen-py"), "portmapper", *options)
    assert first_line(process.stdout).startswith("portmapper listens at "), process.communicate()


def portmappers(private_host: PrivateHost) -> list[int]:
    """Return the process ids of the portmappers on a private host."""
    namespace = (private_host.root.parent / "ns" / "net").readlink()
    process_ids = []
    for process in Path("/proc").iterdir():
        if process.name.isdecimal():
            try:
                words = (process / "cmdline").read_bytes().split(b"\0")
                if b"portmapper" in words and (process / "ns" / "net").readlink() == namespace:
                    process_ids.append(int(process.name))
            except OSError:  # the process has exited in the meantime
                continue
    return process_ids
