"""Addresses: `tcp://host:port`, `udp://host:port`, `unix:///path`, `unix://@name`.

`host:port` alone means TCP. IPv6 addresses need brackets: `[::1]:9001`. A link-local address also
names the interface: `[fe80::1%eth0]:9001`, or `%25eth0` as in a URL (RFC 6874).

`@name` instead of a path is an abstract Unix socket, which has no file (unix(7)).

A client also takes several addresses, as a list or with commas (`split_addresses`).
"""

import re
import sys
from collections.abc import Callable, Sequence
from typing import Final, Literal, NamedTuple, Self, cast

from msgspec import Struct
from msgspec.structs import replace

Transport = Literal["tcp", "udp", "unix"]

MAX_UNIX_PATH: Final = 107 if sys.platform == "linux" else 103
"""Maximum length of a Unix socket's path in bytes, without the final NUL (unix(7))."""

MAX_SERVERS: Final = 32
"""Maximum number of addresses for one client."""

_LISTED: Final = r"(?s)unix://.*?(?=\s*,\s*\w+://|\Z)|[^,\s]+"
"""One address of a list. A Unix path may contain commas, so it ends only before another URL."""


class Address(Struct, frozen=True):
    """An address to connect to, or to listen on.

    `str()` returns the form that `parse_address` accepts.

    `host` is a name or an IP address without brackets, and "" stands for all addresses of this
    host; `port` 0 lets the system choose. A Unix socket has a `path` instead. `inherited` holds the
    file descriptors of listening sockets that the process was started with.
    """

    transport: Transport
    host: str = ""
    port: int = 0
    path: str = ""
    inherited: tuple[int, ...] = ()

    def __str__(self) -> str:
        if self.transport == "unix":
            return f"unix://{self.path}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"{self.transport}://{host}:{self.port}"

    def with_endpoint(self, host: str, port: int) -> Address:
        """Return a copy of the address with a different host and port."""
        return replace(self, host=host, port=port, inherited=())


class FoundAddress(str):
    """An address string that was obtained from the rpcbind of `asked_host`.

    `locate_again(timeout=...)` asks rpcbind again, in case the server has moved. Pickling turns it
    into a plain string, without that method. Port 0 means that rpcbind has not been asked yet.
    """

    __slots__ = ("asked_host", "locate_again")

    asked_host: str
    locate_again: Callable[..., str]

    def __new__(cls, address: Address, asked_host: str, locate_again: Callable[..., str]) -> Self:
        """Create the string from `address`."""
        text = super().__new__(cls, address)
        text.asked_host = asked_host
        text.locate_again = locate_again
        return text

    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


def split_addresses(addresses: object) -> list[Address | str]:
    """Return the addresses or hosts in a sequence, or in a string with commas.

    Raises TypeError and ValueError.
    """
    is_list = isinstance(addresses, Sequence) and not isinstance(addresses, str)
    parts: list[Address | str] = []
    for item in cast("Sequence[object]", addresses) if is_list else [addresses]:
        if not isinstance(item, str | Address):
            raise TypeError(f'expected a host, such as "host:4000", or a list: {addresses!r:.60}')
        parts += re.findall(_LISTED, item) if isinstance(item, str) and "," in item else [item]
    if not 0 < len(parts) <= MAX_SERVERS:
        raise ValueError(f"{len(parts)} addresses: pass at least 1, and at most {MAX_SERVERS}")
    if len(parts) > 1 and (port := next(filter(str.isdecimal, map(str, parts)), None)):
        raise ValueError(f"{port!r}: the host is missing; write each address as HOST:PORT")
    return parts


def parse_address(text: str) -> Address:
    """Parse an address string. Raises ValueError."""
    transport, separator, rest = text.partition("://")
    if not separator:
        if "/" in text:
            raise ValueError(f"{text!r}: an address must begin with tcp://, udp:// or unix://")
        transport, rest = "tcp", text
    if transport == "unix":
        return _parse_unix(text, rest)
    if transport not in {"tcp", "udp"}:
        raise ValueError(
            f"{text!r}: the transport must be tcp, udp or unix, not {transport!r}; "
            f"for TCP, write tcp://{rest.rstrip('/')}"
        )
    host, separator, port = rest.rpartition(":")
    if not separator:
        scheme = text.removesuffix(rest)
        raise ValueError(f"{text!r}: a port is missing, as in {scheme}{rest or 'host'}:9001")
    if not (port.isascii() and port.isdecimal() and int(port) <= 0xFFFF):
        raise ValueError(f"{text!r}: the port must be a number from 0 to 65535, not {port!r}")
    if host.startswith("[") and host.endswith("]"):
        host, percent, zone = host[1:-1].partition("%")
        # `%25eth0` means `%eth0` (RFC 6874), but `%25` is the interface with number 25.
        host += percent + (zone.removeprefix("25") if len(zone) > 2 else zone)
    elif ":" in host:
        raise ValueError(f"{text!r}: an IPv6 address needs brackets: [{host}]:{port}")
    return Address(cast("Transport", transport), host, int(port))


def _parse_unix(text: str, path: str) -> Address:
    if not path.startswith(("/", "@")):
        raise ValueError(
            f"{text!r}: a Unix socket path must be absolute, as in unix:///run/x.sock; for an "
            "abstract socket, write unix://@x"
        )
    if "\0" in path or len(path.encode(errors="surrogateescape")) > MAX_UNIX_PATH:
        raise ValueError(f"{text!r}: the path must have at most {MAX_UNIX_PATH} bytes, and no NUL")
    return Address("unix", path=path)


class Host(NamedTuple):
    """A host, with its transport and port if the user gives them. A Unix socket has a `path`."""

    host: str
    port: int | None = None
    transport: Transport | None = None
    path: str = ""

    @property
    def address(self) -> Address | None:
        """The address to connect to, or None if only rpcbind knows the port."""
        if self.port is None:
            return None
        return Address(self.transport or "tcp", self.host, self.port, self.path)


def parse_host(
    host: object,
    port: int | None = None,
    transport: str | None = None,
    *,
    is_listening: bool = False,
) -> Host:
    """Parse `HOST`, `HOST:PORT`, `tcp://HOST` and so on, and add a separate port and transport.

    The name may be empty for a server (`is_listening`), and in the URL that such a server reports.
    Raises TypeError and ValueError.
    """
    if not isinstance(host, str | Address):
        raise TypeError(f'expected a host, such as "localhost" or "host:4000", not {host!r:.40}')
    if port is not None and not (isinstance(port, int) and 0 <= port <= 0xFFFF):
        advice = (
            f"transport={port!r}" if str(port) in {"tcp", "udp"} else "an integer from 0 to 65535"
        )
        raise ValueError(f"{port!r:.40} is not a port; pass {advice}")
    if transport not in (None, "tcp", "udp"):
        raise ValueError(f"transport={transport!r}: use 'tcp', 'udp', or the host unix:///path")
    text = str(host)
    scheme, _, rest = text.rpartition("://")
    has_port = "]:" in rest or rest.count(":") == 1
    is_complete = has_port or "/" in rest or scheme not in {"", "tcp", "udp"}
    # An IPv6 address may come without its brackets. `parse_address` accepts them around any host.
    address = parse_address(text if is_complete else f"[{rest.strip('[]')}]:0")
    if not (address.host or is_listening or (scheme and is_complete)):
        raise ValueError(f"{text!r}: the host name is missing")
    if is_complete:
        if port not in {None, address.port}:
            raise ValueError(f"{text!r} conflicts with port={port}; omit one of them")
        port = address.port
    if scheme and transport not in {None, scheme}:
        raise ValueError(f"{text!r} conflicts with transport={transport!r}; omit one of them")
    return Host(address.host, port, cast("Transport | None", scheme or transport), address.path)


def is_this_host(host: str) -> bool:
    """Return whether a host is "localhost" or a loopback address."""
    from ipaddress import ip_address

    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
