"""Our calculator for the benchmark: `our_server threaded|asyncio PATH`.

It listens on TCP, on UDP, and on a Unix socket at PATH. For each, it prints a line with the
transport and its port or path, and then "ready". The threaded server also accepts Kerberos, if
KRB5_KTNAME names its keytab.
"""

import asyncio
import os
import sys
import threading

from rpcgen_py.runtime.generated import Context
from sunrpc_calc._generated.calc import CALC_V1AsyncServer, CALC_V1Server, operands

MAX_CONNECTIONS = 2000
"""More than the 1,000 idle connections of the benchmark `memory`."""


class Threaded(CALC_V1Server):
    """The calculator of the threaded server."""

    def ADD(self, arg: operands, context: Context) -> int:
        return arg.a + arg.b


class Asyncio(CALC_V1AsyncServer):
    """The calculator of the asyncio server."""

    async def ADD(self, arg: operands, context: Context) -> int:
        return arg.a + arg.b


def _announce(addresses: list[str]) -> None:
    for address in addresses:
        transport, _, rest = address.partition("://")
        print(transport, rest.rpartition(":")[2])
    print("ready", flush=True)


def _threaded(path: str) -> None:
    from rpcgen_py.runtime.auth.flavor import default_flavors
    from rpcgen_py.runtime.auth.kerberos import KerberosServer
    from rpcgen_py.runtime.transport.server.blocking.server import Server

    kerberos = [KerberosServer()] if "KRB5_KTNAME" in os.environ else []
    with Server(flavors=[*default_flavors(), *kerberos], max_connections=MAX_CONNECTIONS) as server:
        server.add(Threaded())
        addresses = ("tcp://127.0.0.1:0", "udp://127.0.0.1:0", f"unix://{path}")
        _announce([str(server.listen(address)) for address in addresses])
        server.start()
        threading.Event().wait()


async def _asyncio(path: str) -> None:
    from rpcgen_py.runtime.transport.server.aio.server import AsyncServer

    async with AsyncServer(max_connections=MAX_CONNECTIONS) as server:
        server.add(Asyncio())
        addresses = ("tcp://127.0.0.1:0", "udp://127.0.0.1:0", f"unix://{path}")
        _announce([str(await server.listen(address)) for address in addresses])
        await asyncio.Event().wait()


def main() -> None:
    """Serve until killed."""
    kind, path = sys.argv[1:]
    if kind == "threaded":
        _threaded(path)
    else:
        import uvloop

        uvloop.run(_asyncio(path))


if __name__ == "__main__":
    main()
