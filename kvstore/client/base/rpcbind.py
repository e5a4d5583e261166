"""Addresses without a port, which stand for the node that is registered with the host's rpcbind."""

from collections.abc import Callable
from typing import Final, cast

import rpcgen_py
from kvstore._generated import kv
from kvstore.errors import KvError, NodeUnreachableError
from rpcgen_py import Address, parse_address
from rpcgen_py.errors import ConnectError, RpcError
from rpcgen_py.lowlevel import FoundAddress, RotatingAddress, resolve

_MAX_SECONDS: Final = 5.0
"""Timeout of one lookup. Nothing can interrupt its thread, for which `asyncio.run` waits."""


def needs_port(address: str) -> bool:
    """Return whether an address is only a host, such as `host1` or `[::1]`."""
    return "/" not in address and (address.endswith("]") or ":" not in address)


def parse_server(address: str) -> Address:
    """Parse an address, whose port is 0 if only rpcbind knows it. Raises `ValueError`."""
    return parse_address(f"{address}:0" if needs_port(address) else address)


def look_up_port(address: str, seconds: float, check: Callable[[str], None]) -> str:
    """Ask the host's rpcbind, and return the address to connect to. Raises `NodeUnreachableError`.

    A connection to that address asks again whenever it cannot connect, so it follows a node that
    restarts on another port. The exception is a name for several hosts: an rpcbind still names its
    node when that has failed, so the name gets the port, as a `RotatingAddress`.

    rpcbind may name any address, so each must pass `check`, which raises a `KvError`.
    """
    host, seconds = parse_server(address).host, min(seconds, _MAX_SECONDS)
    try:
        found = rpcgen_py.find(host, kv.KV_V1, timeout=seconds)
        named = Address("tcp", host, parse_address(found).port)
        families = [family for family, _ in set(resolve(named, seconds=seconds))]
    except RpcError as error:
        advice = "to connect without rpcbind, write HOST:PORT"
        unreachable = NodeUnreachableError(f"{error}; {advice}", unreachable=(address,))
        unreachable.server = address
        raise unreachable from error
    if len(set(families)) < len(families):  # one address of each family is still one host
        check(str(named))
        return RotatingAddress(str(named))
    check(found)

    def locate_again(**options: float) -> str:
        try:
            check(moved := cast("FoundAddress", found).locate_again(**options))
        except KvError as error:
            raise ConnectError(str(error)) from None
        return moved

    return FoundAddress(parse_address(found), host, locate_again)
