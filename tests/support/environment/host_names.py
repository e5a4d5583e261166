"""A host name with several loopback addresses, for this process."""

import _socket
import socket
from collections.abc import Callable, Sequence
from typing import Any

NAME = "store.test"
HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.1")
"""The IPv4 addresses of `NAME`."""


def resolver(hosts: Sequence[str] = HOSTS) -> Callable[..., Any]:
    """Return a replacement for `_socket.getaddrinfo`, which kvctl's shortcut uses too."""
    original = _socket.getaddrinfo

    def getaddrinfo(host: Any, *args: Any) -> Any:
        flags = args[4] if len(args) > 4 else 0
        if host not in {NAME, NAME.encode()} or flags & socket.AI_NUMERICHOST:
            return original(host, *args)
        return [addrinfo for ip in hosts for addrinfo in original(ip, *args)]

    return getaddrinfo
