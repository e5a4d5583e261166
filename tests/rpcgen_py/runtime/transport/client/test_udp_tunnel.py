"""UDP calls along a path whose middle link has a small MTU, which only its routers know.

client --- router 1 === tunnel === router 2 --- server
"""

import sys
from contextlib import ExitStack

import pytest

from tests.rpcgen_py.runtime.transport.harness import CLIENTS
from tests.support.environment.network_namespaces import PrivateHost, first_line
from tests.support.environment.source_tree import PROJECT

pytestmark = pytest.mark.needs("::1")

CASES = 2 * len(CLIENTS)
"""The server has an address for each case, because the kernel remembers the MTU by address."""

_SERVE = """
import sys
from tests.rpcgen_py.runtime.transport.harness import serving

with serving("udp://0.0.0.0:4000"), serving("udp://[::]:4006"):
    print("ready", flush=True)
    sys.stdin.read()
"""

_CALL = """
from itertools import product
from tests.rpcgen_py.runtime.transport.harness import CLIENTS, connecting, invoke
from tests.rpcgen_py.runtime.transport.service import ECHO

for case, (kind, is_connected) in enumerate(product(CLIENTS, [False, True]), 2):
    for address in f"udp://10.0.3.{case}:4000", f"udp://[fd00:3::{case}]:4006":
        with connecting(kind, address, timeout=30, retransmit_after=0.05) as client:
            if is_connected:  # as the socket is after the first reply
                invoke(client, ECHO, b"small")
            assert invoke(client, ECHO, bytes(1300)) == bytes(1300)
"""


def configure(host: PrivateHost, script: str) -> None:
    result = host.run("sh", "-ec", script)
    assert result.returncode == 0, result.stderr


def add_address(link: int, number: int) -> str:
    """Return the commands that give a host this number on a link."""
    return f"""
        ip address add 10.0.{link}.{number}/24 dev link{link}
        ip address add fd00:{link}::{number}/64 dev link{link} nodad
    """


@pytest.mark.deep
def test_first_large_call_and_reply_arrive() -> None:
    with ExitStack() as stack:
        hosts = [stack.enter_context(PrivateHost(rpcbind=False)) for _ in range(4)]
        for host in hosts:
            configure(host, "echo 0 > /proc/sys/net/ipv6/conf/default/accept_dad")
        for link, mtu in (1, 1500), (2, 1280), (3, 1500):
            near, far = hosts[link - 1 : link + 1]
            end = f"name link{link} mtu {mtu}"
            configure(near, f"ip link add {end} type veth peer {end} netns {far.pid}")
            for number, host in enumerate((near, far), 1):
                configure(host, f"ip link set link{link} up {add_address(link, number)}")
        for host, (link, number) in zip(hosts, [(1, 2), (2, 2), (2, 1), (3, 1)], strict=True):
            script = f"""
                ip route add default via 10.0.{link}.{number}
                ip route add default via fd00:{link}::{number}
                echo 1 | tee /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv6/conf/all/forwarding
            """
            configure(host, script)
        client, *_, server = hosts
        configure(server, "".join(add_address(3, case) for case in range(3, 2 + CASES)))
        python = "env", f"--chdir={PROJECT}", sys.executable, "-c"
        assert first_line(server.start(*python, _SERVE).stdout) == "ready"
        result = client.run(*python, _CALL)
        assert result.returncode == 0, result.stderr
