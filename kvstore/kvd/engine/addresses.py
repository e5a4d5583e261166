"""The addresses of nodes: how they are written, and which of them other hosts can reach."""

import ipaddress
from functools import lru_cache

from kvstore._generated import kv
from rpcgen_py import Address, parse_address


def format_address(address: Address) -> str:
    """Format a TCP address as `HOST:PORT`. Leave a Unix socket's address unchanged."""
    return str(address).removeprefix("tcp://")


def member_address(text: str) -> str:
    """Return an address as HOST:PORT. Raises `ValueError` if other hosts cannot connect to it."""
    address = parse_address(text)
    if (
        address.transport != "tcp"
        or not (address.host and address.port)
        or len(text) > kv.KV_NAME_MAX
    ):
        raise ValueError(f"{text[:80]!r} is not HOST:PORT, at most {kv.KV_NAME_MAX} bytes")
    if is_unspecified(address.host):
        raise ValueError(
            f"{text!r}: other hosts cannot connect to this address; name an address of this host"
        )
    return format_address(address)


def is_unspecified(host: str) -> bool:
    """Return whether `host` is a wildcard address, such as 0.0.0.0."""
    try:
        return not host or ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return host in {"0", "0x0"}  # the C library reads these as 0.0.0.0


@lru_cache
def is_loopback(host: str) -> bool:
    """Return whether a host name or address is on the loopback interface."""
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
        return (getattr(address, "ipv4_mapped", None) or address).is_loopback
    except ValueError:
        # Any other name may belong to another host, such as localhost.example.com.
        return host in {"localhost", "localhost.localdomain"} or host.endswith(".localhost")


def parse_peers(text: str) -> dict[str, int]:
    """Parse a comma-separated list of peers into a map from address to node id (0 if omitted).

    Raises `ValueError`.
    """
    node_ids: dict[str, int] = {}
    for peer in filter(None, map(str.strip, text.split(","))):
        node_id, separator, location = peer.rpartition("@")
        if separator and not (
            node_id.isascii() and node_id.isdecimal() and 0 < int(node_id) < 1 << 63
        ):
            raise ValueError(f"{peer[:80]!r}: the node id must be a positive 63-bit integer")
        address = parse_address(location)
        if address.transport != "tcp" or not (address.host and address.port):
            raise ValueError(f"{peer[:80]!r} is not HOST:PORT or ID@HOST:PORT")
        host_port = format_address(address)
        if host_port in node_ids:
            raise ValueError(f"{host_port} is listed twice; each member needs its own address")
        node_ids[host_port] = int(node_id or 0)
    return node_ids
