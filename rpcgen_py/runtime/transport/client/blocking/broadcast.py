"""Broadcast calls to all hosts of a network."""

from __future__ import annotations

import contextlib
import socket
import struct
import sys
from array import array
from ipaddress import ip_address, ip_network
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.guards.options import check_integer, check_timeout
from rpcgen_py.runtime.errors import ConnectError, RpcError
from rpcgen_py.runtime.protocol.client_core import ClientCore, PendingCall
from rpcgen_py.runtime.protocol.send_window import Retransmission
from rpcgen_py.runtime.transport.client.datagram_link import RECEIVE_SIZE, to_datagram
from rpcgen_py.runtime.transport.client.options import RETRANSMIT_AFTER
from rpcgen_py.runtime.transport.sockets.resolver import host_of, resolve
from rpcgen_py.runtime.transport.sockets.system import set_operation_timeout
from rpcgen_py.runtime.wire.address import Address

if TYPE_CHECKING:
    from collections.abc import Generator

    from rpcgen_py.runtime.auth.flavor import ClientAuth
    from rpcgen_py.runtime.programs.program import Procedure
    from rpcgen_py.runtime.transport.sockets.system import AddrInfo, SocketAddress


MAX_REPLIES: Final = 1024
"""Default limit for the number of replies to one broadcast."""

_IFREQ_SIZE: Final = struct.calcsize("16sLLHBBB0L")
_SIOCGIFCONF: Final = 0x8912
_SIOCGIFNETMASK: Final = 0x891B
"""ioctl requests for all IPv4 addresses, and for the netmask of one (netdevice(7))."""


def broadcast[R](
    procedure: Procedure[..., R],
    *args: Any,
    port: int,
    to: str = "",
    timeout: float = 2.0,
    auth: ClientAuth | None = None,
    max_replies: int = MAX_REPLIES,
) -> Generator[tuple[Address, R]]:
    """Call a procedure on all hosts over UDP, and yield the address and result of each reply.

    The call goes to `port` on every IPv4 network of this host. To send it elsewhere, set `to` to a
    broadcast address, or to an IPv6 multicast address such as `ff02::1%eth0`. The call is
    retransmitted until `timeout` seconds have passed, or `max_replies` hosts have replied. Errors
    that servers return are ignored (RFC 5531 §8.4.2).

    Raises XdrError if an argument cannot be packed, UnknownHostError, and ConnectError if the call
    cannot be sent.
    """
    check_integer("port", port)
    check_timeout(timeout)
    check_integer("max_replies", max_replies, minimum=1)
    core = ClientCore(auth)
    xid, message = core.encode(procedure, procedure.pack_args(*args, limit=core.limit))
    datagram = to_datagram(message)
    addrinfos = (
        resolve(Address("udp", to, port), seconds=timeout) if to else _broadcast_addresses(port)
    )
    family, _ = addrinfos[0]  # one socket can only send to one family
    targets = [sockaddr for address_family, sockaddr in addrinfos if address_family == family]
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        _send(sock, datagram, targets)
    except BaseException:
        sock.close()
        raise

    # A separate generator, so that errors are raised by `broadcast`, not by the first `next`.
    def receive_replies() -> Generator[tuple[Address, R]]:
        now = monotonic()
        deadline = now + timeout
        retransmission = Retransmission(now, RETRANSMIT_AFTER, xid)
        sources: set[SocketAddress] = set()
        with sock:
            while len(sources) < max_replies and (now := monotonic()) < deadline:
                if now >= retransmission.due_time:
                    with contextlib.suppress(ConnectError):
                        _send(sock, datagram, targets)
                    retransmission.record_resend(now)
                set_operation_timeout(sock, min(deadline, retransmission.due_time) - now)
                try:
                    data, sockaddr = sock.recvfrom(RECEIVE_SIZE)
                except OSError:  # the timeout, or an error for one of the hosts
                    continue
                if sockaddr in sources:
                    continue
                # Each reply completes the call, so register the same xid again for the next one.
                core.expect_reply(call := PendingCall(xid, procedure, message, deadline=None))
                core.receive(data, 0, len(data))
                core.forget(call)
                if call.done:
                    sources.add(sockaddr)
                    _, source_port, *_ = sockaddr
                    with contextlib.suppress(RpcError):
                        result = call.get_result()
                        yield Address("udp", host_of(sockaddr), source_port), result

    return receive_replies()


def _send(sock: socket.socket, datagram: memoryview, targets: list[SocketAddress]) -> None:
    """Send to every network that can be reached. Raises ConnectError if there is none."""
    errors: list[OSError] = []
    for target in targets:
        try:
            sock.sendto(datagram, target)
        except OSError as error:
            errors.append(error)
    if len(errors) == len(targets):
        raise ConnectError(f"cannot broadcast: {errors[-1]}") from errors[-1]


def _broadcast_addresses(port: int) -> list[AddrInfo]:
    """Return the IPv4 broadcast address of each of this host's networks."""
    addresses: set[str] = set()
    if sys.platform == "linux":
        import fcntl

        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            # One `struct ifreq` for each address: the interface's name in 16 bytes, and a
            # `struct sockaddr_in`, which has the address in its bytes 4 to 7
            table = array("B", bytes(_IFREQ_SIZE * 1024))
            ifconf = struct.pack("iP", len(table), table.buffer_info()[0])
            length, _ = struct.unpack("iP", fcntl.ioctl(probe.fileno(), _SIOCGIFCONF, ifconf))
            for start in range(0, length, _IFREQ_SIZE):
                ifreq = table[start : start + _IFREQ_SIZE].tobytes()
                with contextlib.suppress(OSError):  # the address is gone
                    address = ip_address(ifreq[20:24])
                    mask = ip_address(fcntl.ioctl(probe.fileno(), _SIOCGIFNETMASK, ifreq)[20:24])
                    network = ip_network(f"{address}/{mask}", strict=False)
                    # A network of one or two hosts has no broadcast address (RFC 3021).
                    if not address.is_loopback and network.num_addresses > 2:
                        addresses.add(str(network.broadcast_address))
    return [(socket.AF_INET, (host, port)) for host in sorted(addresses) or ["255.255.255.255"]]
