"""The user who owns a TCP or UDP socket on this host.

Unix sockets have SO_PEERCRED for this, but TCP and UDP have no such option. Instead, Linux
describes any socket in the network namespace if you know its two ends: see sock_diag(7). Other
systems don't, and neither do some sandboxes and emulators.

The shortcut of `kvctl` uses this module, so it avoids `socket` and `typing`, which load slowly.
"""

import _socket
import errno
import sys
from _struct import Struct

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Final, Literal

type End = tuple[str, int]
"""An IP address and a port."""

type _Protocol = Literal["tcp", "udp"]

NO_OWNER: Final = -1
"""The owner of a local socket that the kernel names nobody for, usually because it is closed."""

RELAY_HOST: Final = "127.255.255.254"
"""The address from which a proxy connects for another user, so as not to lend them its identity."""

SHORTAGE_ERRORS: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
"""The errors for a lack of descriptors or memory."""

_SOCK_DIAG: Final = 4  # the netlink protocol
_BY_FAMILY: Final = 20  # SOCK_DIAG_BY_FAMILY, the type of the request and the reply
_NLM_F_REQUEST: Final = 1
_ANY: Final = 0xFFFFFFFF  # any state, or any cookie
_TCP_LISTEN: Final = 10
_LOOPBACK: Final = 1  # this interface index also matches sockets that are bound to no interface

_REQUEST: Final = Struct("=IHH8xBB2xI2s2s16s16sIII")
"""`nlmsghdr` (length, type, flags) and `inet_diag_req_v2` (family, protocol, states, two ports, two
addresses, interface, cookie)."""

_REPLY: Final = Struct("=4xH10xxB62xII")
"""`nlmsghdr` (type) and `inet_diag_msg` (state, user id, inode)."""

_ROUTING: Final = 0  # the netlink protocol of rtnetlink(7)
_GET_ROUTE: Final = 26
_RTA_DST: Final = 1
_RTA_OIF: Final = 4
_LOCAL_ROUTE: Final = 24, 2  # RTM_NEWROUTE and RTN_LOCAL

_ROUTE_REQUEST: Final = Struct("=IHH8xB11xHHIHH")
"""`nlmsghdr`, `rtmsg` (family), an attribute with the interface, and the header of the address."""

_ROUTE_REPLY: Final = Struct("=4xH17xB")
"""The types in `nlmsghdr` and `rtmsg`."""


def peer_owner(protocol: _Protocol, peer: End, local: End, scope: int = 0) -> int | None:
    """Return the user id of the socket at `peer`, which has called our socket at `local`.

    Return None if the peer is on another host, or if this system cannot name owners. A peer cannot
    bring about None by closing its socket or by using up our descriptors: that gives `NO_OWNER`.
    `scope` is the index of the interface if either address is link-local.
    """
    # Linux drops packets from other hosts that have a loopback address, or the receiver's own.
    is_local = peer[0] == local[0] or _is_loopback(peer[0]) or _is_loopback(local[0])
    if not (is_local or _is_own_address(peer[0], scope)):
        return None
    try:
        state, user_id, inode = _describe(protocol, peer, local, scope)
        # A closed socket has no inode, and can look like root's. A listener is another socket.
        if inode and state != _TCP_LISTEN and peer[0] != RELAY_HOST:
            return user_id
        # A kernel without the module for this protocol finds no socket, not even ours.
        return NO_OWNER if state or _describe(protocol, local, peer, scope)[0] else None
    except OSError as error:
        return NO_OWNER if error.errno in SHORTAGE_ERRORS else None


def listener_owner(listener: End) -> int | None:
    """Return the user id of the TCP socket that listens at an address, or None if it is unknown."""
    try:
        state, user_id, _ = _describe("tcp", listener, (listener[0], 0))
    except OSError:
        return None
    return user_id if state else None


def _is_loopback(host: str) -> bool:
    return host == "::1" or host.startswith("127.")


def _is_own_address(host: str, scope: int) -> bool:
    """Return whether the kernel routes an address to this host; False if it cannot be asked."""
    family = _socket.AF_INET6 if ":" in host else _socket.AF_INET
    try:
        ip = _socket.inet_pton(family, host.partition("%")[0])
        header = _ROUTE_REQUEST.size + len(ip), _GET_ROUTE, _NLM_F_REQUEST
        request = _ROUTE_REQUEST.pack(*header, family, 8, _RTA_OIF, scope, 4 + len(ip), _RTA_DST)
        return _ask_kernel(_ROUTING, request + ip, _ROUTE_REPLY) == _LOCAL_ROUTE
    except OSError:
        return False


def _describe(protocol: _Protocol, own: End, remote: End, scope: int = 0) -> tuple[int, int, int]:
    """Return the state, user id and inode of the socket at `own` that receives from `remote`.

    All three are 0 if there is none. Raises `OSError` if the kernel cannot be asked.
    """
    family = _socket.AF_INET6 if ":" in own[0] else _socket.AF_INET
    # For UDP, Linux expects the two ends in the opposite order.
    ends = (own, remote) if protocol == "tcp" else (remote, own)
    ports = [port.to_bytes(2) for _, port in ends]
    ips = [_socket.inet_pton(family, host.partition("%")[0]) for host, _ in ends]
    header = _REQUEST.size, _BY_FAMILY, _NLM_F_REQUEST
    number = _socket.IPPROTO_TCP if protocol == "tcp" else _socket.IPPROTO_UDP
    interface = scope or _LOOPBACK
    request = _REQUEST.pack(*header, family, number, _ANY, *ports, *ips, interface, _ANY, _ANY)
    kind, state, user_id, inode = _ask_kernel(_SOCK_DIAG, request, _REPLY)
    return (state, user_id, inode) if kind == _BY_FAMILY else (0, 0, 0)


def _ask_kernel(protocol: int, request: bytes, layout: Struct) -> tuple[int, ...]:
    """Send a netlink request, and return the fields of the reply. Raises `OSError`."""
    if sys.platform != "linux":
        raise OSError(errno.EAFNOSUPPORT, "only Linux has netlink")
    kernel = _socket.socket(_socket.AF_NETLINK, _socket.SOCK_RAW, protocol)
    try:
        kernel.send(request)
        reply = kernel.recv(4096, _socket.MSG_DONTWAIT)  # it is ready when `send` returns
    finally:
        kernel.close()
    return layout.unpack_from(reply.ljust(layout.size))
