"""TCP and UDP ports for the servers that tests start."""

import itertools
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from tests.support.plugins.machine import has

_FIRST, _LAST = 20_000, 32_000
"""This range is below the kernel's ephemeral ports (ip(7), ip_local_port_range).
Otherwise, a client's connection could take the port of a server that is about to restart.
"""
_MAX_WORKERS = 16
"""The number of processes that can run tests in parallel. Each has its own share of the ports."""


def _worker_ports() -> range:
    size = (_LAST - _FIRST) // _MAX_WORKERS
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % _MAX_WORKERS
    return range(_FIRST + worker * size, _FIRST + (worker + 1) * size)


def _cycle_ports() -> itertools.cycle[int]:
    ports = _worker_ports()
    # Start at a different port in each test run, whether runs are sequential or concurrent. Their
    # process ids may be consecutive, so multiply by 7 to spread them out.
    start = os.getpid() * 7 % len(ports)
    return itertools.cycle([*ports[start:], *ports[:start]])


_PORTS = _cycle_ports()


def free_ports(count: int) -> list[int]:
    """Return consecutive ports that are free for both TCP and UDP, over IPv4 and IPv6."""
    ports: list[int] = []
    while len(ports) < count:
        port = next(_PORTS)
        if ports and ports[-1] != port - 1:
            ports.clear()
        if _is_free(port):
            ports.append(port)
    return ports


def _is_free(port: int) -> bool:
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET6 if has("::1") else socket.AF_INET, kind) as probe:
            if kind is socket.SOCK_STREAM:
                probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if has("::1"):
                probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            try:
                probe.bind(("", port))
            except OSError:
                return False
    return True


@contextmanager
def unconnectable_address() -> Iterator[str]:
    """Yield an address that never accepts connections, because the listen backlog is full."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        listener.listen(0)
        clients = [socket.socket() for _ in range(3)]
        for client in clients:
            client.setblocking(False)
            client.connect_ex(listener.getsockname())
        yield f"127.0.0.1:{listener.getsockname()[1]}"
        for client in clients:
            client.close()
