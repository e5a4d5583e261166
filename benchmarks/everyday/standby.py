"""The time until clients can tell that a server has crashed, and that another one serves now.

Our standby takes over the entry in a portmapper of its own. With etcd, a standby would wait for the
first server's lease to expire, so the peer waits for a lease with etcd's shortest TTL.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import rpcgen_py
from benchmarks.everyday.measure import Use, repeated
from benchmarks.everyday.stores import Store, encode
from rpcgen_py.runtime.rpcbind.client import Rpcbind
from rpcgen_py.runtime.rpcbind.portmapper import Portmapper
from rpcgen_py.runtime.rpcbind.registration import services_of

INTERFACE = Path(__file__).parents[1] / "calls" / "echo.x"
SHORTEST_TTL = 2
POLL_INTERVAL = 0.01
TIMEOUT = 60


def uses(etcd: Store, random: Random) -> Iterator[Use]:
    """Yield the use. Each crash comes at a random time after the last check or renewal."""
    handler = type("Echo", (rpcgen_py.load(INTERFACE).ECHO_V1Server,), {"ECHO": _echo})()
    with Portmapper() as portmapper, ExitStack() as pair:
        address = str(portmapper.listen("tcp://127.0.0.1:0"))
        portmapper.start()
        servers: list[rpcgen_py.Server] = []

        def start_pair() -> None:
            pair.close()
            servers[:] = (pair.enter_context(rpcgen_py.Server()) for _ in range(2))
            for server in servers:
                server.add(handler)
                server.listen("tcp://127.0.0.1:0")
                server.start()
            # Without a `Registration`, the first server leaves its entry behind, as after a crash.
            rpcbind.set(*services_of(servers[0].versions, servers[0].addresses))
            pair.enter_context(rpcgen_py.Registration(servers[1], rpcbind=address, standby=True))
            time.sleep(random.random())

        def take_over() -> None:
            servers[0].stop()
            (entry,) = services_of(servers[1].versions, servers[1].addresses)
            _wait_until(lambda: any(row.address == entry.address for row in rpcbind.dump()))

        def register() -> None:
            lease = etcd.post("lease/grant", TTL=SHORTEST_TTL)["ID"]
            etcd.post("kv/put", key=encode("server"), lease=lease)
            time.sleep(random.uniform(0, SHORTEST_TTL / 3))

        def expire() -> None:
            _wait_until(lambda: "kvs" not in etcd.post("kv/range", key=encode("server")))

        with Rpcbind(address) as rpcbind:
            sides = repeated(take_over, (), start_pair), repeated(expire, (), register)
            yield Use("generated code", "standby", "1 crash", "etcd's lease", *sides, True)


def _echo(_self: object, data: bytes, context: object) -> bytes:
    return data


def _wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError("nobody has taken over")
        time.sleep(POLL_INTERVAL)
