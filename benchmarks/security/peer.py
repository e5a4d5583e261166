"""The echo service: `peer serve threads|asyncio CERT KEY` and `peer call ADDRESS CA SIZE CALLS`.

CERT and CA are "-" for plain calls. `call-together` makes 32 calls at a time. Both clients print
the seconds that the calls took.
"""

import asyncio
import sys
import threading
import time

from ipc_suite.benchmark._generated.echo import (
    ECHO_V1AsyncClient,
    ECHO_V1AsyncServer,
    ECHO_V1Client,
    ECHO_V1Server,
)
from rpcgen_py import AsyncServer, Context, Server, TlsOptions, connect, connect_async


class Threaded(ECHO_V1Server):
    def SEND(self, arg: bytes, context: Context) -> bytes:
        return arg


class Asyncio(ECHO_V1AsyncServer):
    async def SEND(self, arg: bytes, context: Context) -> bytes:
        return arg


def _serve_in_threads(tls: TlsOptions | None) -> None:
    with Server(tls=tls) as server:
        server.add(Threaded())
        print(server.listen("tcp://127.0.0.1:0"), flush=True)
        server.start()
        threading.Event().wait()


async def _serve_in_loop(tls: TlsOptions | None) -> None:
    async with AsyncServer(tls=tls) as server:
        server.add(Asyncio())
        print(await server.listen("tcp://127.0.0.1:0"), flush=True)
        await asyncio.Event().wait()


def _call(address: str, tls: TlsOptions | None, message: bytes, calls: int) -> float:
    with ECHO_V1Client(connect(address, tls=tls)) as client:
        assert client.SEND(message) == message
        start = time.perf_counter()
        for _ in range(calls):
            client.SEND(message)
        return time.perf_counter() - start


async def _call_together(address: str, tls: TlsOptions | None, message: bytes, calls: int) -> float:
    async with ECHO_V1AsyncClient(await connect_async(address, tls=tls)) as client:

        async def work(count: int) -> None:
            for _ in range(count):
                await client.SEND(message)

        await work(1)
        start = time.perf_counter()
        await asyncio.gather(*(work(calls // 32) for _ in range(32)))
        return time.perf_counter() - start


def main() -> None:
    """Serve until killed, or call."""
    import uvloop

    match sys.argv[1:]:
        case ["serve", kind, cert, key]:
            tls = None if cert == "-" else TlsOptions(cert=cert, key=key)
            if kind == "threads":
                _serve_in_threads(tls)
            else:
                uvloop.run(_serve_in_loop(tls))
        case [("call" | "call-together") as how, address, ca, size, calls]:
            tls = None if ca == "-" else TlsOptions(ca=ca)
            arguments = (address, tls, b"x" * int(size), int(calls))
            if how == "call":
                print(_call(*arguments))
            else:
                print(uvloop.run(_call_together(*arguments)))


if __name__ == "__main__":
    main()
