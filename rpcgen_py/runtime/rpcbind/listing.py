"""The services that are registered on a host, and their addresses."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from time import monotonic

from rpcgen_py.runtime.errors import (
    CallRejectedError,
    ConnectError,
    ProcedureUnavailableError,
    RpcError,
)
from rpcgen_py.runtime.rpcbind.client import NETIDS, Rpcbind, Service, user_rpcbind_address
from rpcgen_py.runtime.rpcbind.locate import (
    MIN_TIMEOUT,
    QUERY_TIMEOUT,
    RPCBIND_PORT,
    SYSTEM_RPCBINDS,
    no_reply_error,
    parse_registered_address,
    split_host,
)
from rpcgen_py.runtime.transport.sockets.resolver import host_of, resolve
from rpcgen_py.runtime.wire.address import Address, is_this_host


def list_services(host: str, *, timeout: float = 5.0) -> list[Service]:
    """Ask the rpcbind of a host for all services, sorted by program and version.

    `host` can also be the address of an rpcbind, as for `find`.

    For the local host, the result includes the services of the user's own portmapper. Raises
    UnknownHostError, and another RpcError if no rpcbind replies within `timeout` seconds.
    """
    deadline = monotonic() + timeout
    replies: list[list[Service]] = []
    problems: list[tuple[Address, RpcError]] = []
    addresses = list(_rpcbind_addresses(host, timeout))
    for index, address in enumerate(addresses):
        remaining = max(deadline - monotonic(), MIN_TIMEOUT)
        try:
            replies.append(
                _list_rpcbind(address, min(remaining / (len(addresses) - index), QUERY_TIMEOUT))
            )
            break
        except RpcError as error:
            problems.append((address, error))
    if is_this_host(host):
        with suppress(RpcError):
            replies.append(_list_rpcbind(user_rpcbind_address(), QUERY_TIMEOUT))
    if replies:
        return list(dict.fromkeys(service for services in replies for service in services))
    for _, problem in problems:
        if isinstance(problem, CallRejectedError | ProcedureUnavailableError):
            raise problem
    raise no_reply_error(host, problems)


def _rpcbind_addresses(host: str, seconds: float) -> Iterator[Address]:
    """Yield the addresses of a host's rpcbind, best first. Resolve names within `seconds`."""
    if is_this_host(host):
        yield from (address for address in SYSTEM_RPCBINDS if address.transport == "unix")
    _, rpcbind = split_host(host)
    if rpcbind is not None and rpcbind.transport == "unix":
        yield rpcbind
        return
    rpcbind = rpcbind or Address("tcp", host, RPCBIND_PORT)
    ips = [host_of(address) for _, address in resolve(rpcbind, seconds=seconds)]
    yield from (Address("tcp", ip, rpcbind.port) for ip in ips)
    yield from (Address("udp", ip, rpcbind.port) for ip in ips)


def _list_rpcbind(rpcbind: Address, timeout: float) -> list[Service]:
    """Return the services of one rpcbind. Some portmappers answer only version 2 calls."""
    deadline = monotonic() + timeout
    try:
        return _dump(rpcbind, (4, 3, 2), timeout / 2)
    except ConnectError:
        raise
    except RpcError:
        return _dump(rpcbind, (2,), max(deadline - monotonic(), MIN_TIMEOUT))


def _dump(address: Address, versions: tuple[int, ...], timeout: float) -> list[Service]:
    with Rpcbind(address, timeout=timeout, versions=versions) as rpcbind:
        return sorted(rpcbind.dump(), key=lambda service: (service.program, service.version))


def addresses_on(host: str, service: Service) -> tuple[Address, str]:
    """Return the registered address of a service, and the IP address of `host`.

    `host` can also be the address of its rpcbind. The two hosts differ if the server has
    registered only one of its addresses, which other hosts may not be able to reach. Raises
    ConnectError if this client cannot use the transport, and BadReplyError for an invalid address.
    """
    host, _ = split_host(host)
    if service.netid == "local":
        if not is_this_host(host):
            raise ConnectError("Unix sockets can only be reached on their own host")
        return parse_registered_address(service.address, "local", host), ""
    if service.netid not in NETIDS:
        raise ConnectError(f"this client does not have the transport {service.netid}")
    family = socket.AF_INET6 if service.netid.endswith("6") else socket.AF_INET
    for host_family, host_address in resolve(Address("tcp", host, RPCBIND_PORT)):
        if host_family == family:
            ip = host_of(host_address)
            return parse_registered_address(service.address, service.netid, ip), ip
    raise ConnectError(f"{host} has no address for {service.netid}")
