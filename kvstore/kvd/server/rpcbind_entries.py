"""A node's entries in rpcbind, through which C programs find it.

rpcbind has room for one server of each program, and a host may run several nodes. So each node
checks the entries every second, and takes them over if they are missing or their server is gone.
Any member of a cluster can serve its clients, so a member also replaces another that does not
reply. Clients must stay with their cluster, so a node that has seen another cluster's entry leaves
the place to that cluster, even while it is down.

A local cluster (`kvctl cluster`) is a trial, and must not get the clients of a real one. So it
stays out for good once it has seen another cluster's entry, and other nodes replace its entries.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import partial
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from kvstore._generated import admin, kv
from kvstore.kvd.engine.interface import NodeView, start_background_task
from kvstore.kvd.local_cluster.cluster_file import NO_RPCBIND_MARKER
from kvstore.kvd.local_cluster.processes import running_clusters
from kvstore.kvd.server.logs import StatusOutput
from kvstore.kvd.server.options import KvdOptions
from rpcgen_py import Address, Service, TlsOptions, connect, parse_address
from rpcgen_py.errors import RpcError
from rpcgen_py.lowlevel import RegisteredServer, SharedRegistration

log = logging.getLogger(__name__)

_STAYS_OUT: Final = "another cluster was registered, and may return; a restart registers this node"

_TIMEOUT: Final = 2.0
"""Seconds to wait for another node to name its cluster."""


def create_entries(
    addresses: Sequence[Address], advertised: str, options: KvdOptions
) -> RpcbindEntries:
    """Return the entries of a node that listens at `addresses`."""
    if options.local_cluster is not None:
        return _LocalClusterEntries(addresses, options.local_cluster, options.peers)
    if (tls := options.tls) is None or not (tls.required and advertised):
        return RpcbindEntries(addresses)
    # Another node of this host has a certificate for the same name, or even the same certificate.
    name = parse_address(advertised).host
    return RpcbindEntries(
        addresses, TlsOptions(ca=tls.ca or tls.cert, cert=tls.cert, key=tls.key, server_name=name)
    )


class RpcbindEntries:
    """The store's entries. A node also serves without them.

    If a server outside the cluster has one of them, the node leaves them to that server even after
    it has exited, because it may be restarting. That ends once a member of this cluster is
    registered, which takes a restart of that member.
    """

    def __init__(self, addresses: Iterable[Address], tls: TlsOptions | None = None) -> None:
        self._tls = tls
        self._registration = SharedRegistration(kv.KV_V1, addresses)
        self._cluster_id = 0
        self._stays_out = False
        self._members: set[RegisteredServer] = set()  # a removed one has its entry until it exits
        self._problem = ""  # that of the last check, which was reported already
        self._real_server: RegisteredServer | None = None  # saves reading /proc in each check

    @asynccontextmanager
    async def kept(self, engine: NodeView, output: StatusOutput) -> AsyncIterator[None]:
        """Make sure that a node of this host is registered, until the end of the block."""
        await self._check(engine, output.info, output.warn)
        stopped = asyncio.Event()
        task = start_background_task(self._keep(engine, stopped))
        try:
            yield
        finally:
            stopped.set()
            await task  # if it were cancelled, its thread could register after `remove`
            await self.remove()

    async def remove(self) -> None:
        """Remove the entries that have this node's address."""
        try:
            await asyncio.to_thread(self._registration.withdraw)
        except (RpcError, OSError) as error:
            log.warning("cannot remove this node from rpcbind: %s", error)

    async def _keep(self, engine: NodeView, stopped: asyncio.Event) -> None:
        while not stopped.is_set():
            try:
                await asyncio.wait_for(stopped.wait(), SharedRegistration.CHECK_INTERVAL)
            except TimeoutError:
                await self._check(engine, partial(log.info, "%s"), partial(log.warning, "%s"))

    async def _check(
        self, engine: NodeView, inform: Callable[[str], None], warn: Callable[[str], None]
    ) -> None:
        """Take over the entries that no other server has, and report what has changed."""
        self._cluster_id = engine.cluster_id
        peers = [member.address for member in engine.members() if member.id != engine.node_id]
        try:
            has_registered = await asyncio.to_thread(self._take_over, peers)
        except (RpcError, OSError) as error:
            previous_problem, self._problem = self._problem, str(error)
            if self._problem == previous_problem:
                return
            if not isinstance(error, SharedRegistration.STOPPING_ERRORS):
                warn(f"not registered with rpcbind: {error}; clients must name the port")
            else:  # most hosts do not run rpcbind, and kvctl does not need it
                log.info("not registered with rpcbind: %s", error)
            return
        self._problem = ""
        if has_registered:
            version = kv.KV_V1
            name = "a private portmapper" if self._registration.is_private else "rpcbind"
            program = f"program {version.program:#x}, version {version.number}"
            inform(f"registered with {name}: {program}")

    def _take_over(self, peers: Collection[str]) -> bool:
        """Register where no other server is. Return whether anything was registered.

        `peers` are the addresses of the other members. Raises `AlreadyRegisteredError` if a server
        outside the cluster has an entry, and another `RpcError` if it had one, or if rpcbind fails.
        """
        return self._registration.take_over(partial(self._find_vacancies, peers))

    def _find_vacancies(
        self, peers: Collection[str], missing: Mapping[Service, RegisteredServer | None]
    ) -> list[Service]:
        """Return the missing services that this node may register."""
        vacancies = []
        states: dict[str | int, str] = {}  # by port, since a server has an entry for each transport
        self._members.intersection_update(missing.values())
        for service, server in missing.items():
            if server is None:
                vacancies.append(service)
                continue
            port = server.address.path or server.address.port
            state = states[port] = states.get(port) or server.probe()
            is_member = self._is_member(server, peers, is_alive=state == "alive")
            if is_member:
                self._members.add(server)
            if is_member and state == "alive":
                self._stays_out = False
            elif is_member or self._may_replace(server, is_gone=state == "gone"):
                vacancies.append(service)
            elif not server.address.path:  # a path does not tell whether it is a member's
                self._stays_out = True
                raise server.conflict_error("that server is not a member of this cluster")
        if vacancies and self._stays_out:
            raise RpcError(_STAYS_OUT)
        return vacancies

    def _is_member(self, server: RegisteredServer, peers: Iterable[str], *, is_alive: bool) -> bool:
        """Return whether a server is known to belong to this cluster, or says so when asked."""
        if server in self._members or any(_may_be(server.address, peer) for peer in peers):
            return True
        if is_alive and server != self._real_server and not server.address.path:
            # Nodes that keep their data in one etcd don't know each other's addresses.
            with (
                suppress(RpcError, ValueError),
                connect(server.address, timeout=_TIMEOUT, tls=self._tls) as node,
            ):
                return node.call(admin.ADMIN_V1.ADMIN_CHALLENGE, b"").cluster_id == self._cluster_id
        return False

    def _may_replace(self, server: RegisteredServer, /, *, is_gone: bool) -> bool:
        """Return whether to replace the entry of a server outside the cluster."""
        if is_gone or server == self._real_server or server.address.path:
            return is_gone
        for ports in running_clusters().values():
            if any(_may_be(server.address, f"localhost:{port}") for port in ports.values()):
                return True
        self._real_server = server
        return False


class _LocalClusterEntries(RpcbindEntries):
    """The store's entries, for a node of the local cluster in `directory`.

    A file there tells the other nodes, and later starts, that another cluster was registered.
    """

    def __init__(self, addresses: Iterable[Address], directory: Path, peers: Iterable[str]) -> None:
        super().__init__(addresses)
        self._marker = directory / NO_RPCBIND_MARKER
        self._peers = tuple(peers)  # the log may still have their old ports

    def _take_over(self, peers: Collection[str]) -> bool:
        if os.path.lexists(self._marker):
            self._registration.withdraw()  # the other cluster may not use all of our transports
            self._stays_out = False  # the file alone decides, so that the user can delete it
            return False
        return super()._take_over((*peers, *self._peers))

    def _may_replace(self, _server: RegisteredServer, /, *, is_gone: bool) -> bool:
        try:
            self._marker.touch()
        except OSError:  # at least this node stays out
            self._stays_out = True
        return False  # a server that is gone may be restarting


def _may_be(registered: Address, advertised: str) -> bool:
    """Return whether a registered address and a node's `HOST:PORT` may be those of one server.

    Host names are not resolved, since that can take long, so only their ports are compared.
    """
    try:
        other = parse_address(advertised)
    except ValueError:  # the member's address is not known
        return False
    if registered.port != other.port:
        return False
    try:
        ip = ip_address(registered.host)
        if ip.is_unspecified or other.host == "localhost":
            return ip.is_unspecified or str(ip) in {"127.0.0.1", "::1"}
        other_ip = ip_address(other.host)
    except ValueError:
        return True
    return ip == other_ip or ip.version != other_ip.version
