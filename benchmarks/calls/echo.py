"""Large calls: `echo KIND` serves, and `echo KIND PORT CALLS SIZE` prints the seconds of its calls.

KIND is `threads`, `asyncio` or `grpcio`. grpcio gets bare bytes, which spares it protobuf's copies.
The threaded server also accepts Kerberos if KRB5_KTNAME names its keytab.
"""

import asyncio
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import uvloop

import rpcgen_py
from rpcgen_py.runtime.auth.flavor import default_flavors

INTERFACE = Path(__file__).with_name("echo.x")


def _echo(data: bytes, context: object) -> bytes:
    return data


def _handler(base: type) -> Any:
    return type("Echo", (base,), {"ECHO": staticmethod(_echo)})()


def _announce(port: int | None) -> None:
    print(f"tcp {port}\nready", flush=True)


def _serve_threads() -> None:
    kerberos = [rpcgen_py.KerberosServer()] if "KRB5_KTNAME" in os.environ else []
    with rpcgen_py.Server(flavors=[*default_flavors(), *kerberos]) as server:
        server.add(_handler(rpcgen_py.load(INTERFACE).ECHO_V1Server))
        _announce(server.listen("tcp://127.0.0.1:0").port)
        server.serve_forever()


async def _serve_asyncio() -> None:
    async with rpcgen_py.AsyncServer() as server:
        server.add(_handler(rpcgen_py.load(INTERFACE).ECHO_V1AsyncServer))
        _announce((await server.listen("tcp://127.0.0.1:0")).port)
        await asyncio.Event().wait()


def _serve_grpcio() -> None:
    import grpc

    server = grpc.server(ThreadPoolExecutor(4))
    methods = {"ECHO": grpc.unary_unary_rpc_method_handler(_echo)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("echo", methods),))
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    _announce(port)
    server.wait_for_termination()


def _time_calls(echo: Callable[[bytes], bytes], calls: int, data: bytes) -> float:
    assert echo(data) == data
    start = time.perf_counter()
    for _ in range(calls):
        echo(data)
    return time.perf_counter() - start


def _call_threads(port: str, calls: int, data: bytes) -> float:
    connection = rpcgen_py.connect(f"tcp://127.0.0.1:{port}")
    with rpcgen_py.load(INTERFACE).ECHO_V1Client(connection) as client:
        return _time_calls(client.ECHO, calls, data)


async def _call_asyncio(port: str, calls: int, data: bytes) -> float:
    connection = await rpcgen_py.connect_async(f"tcp://127.0.0.1:{port}")
    async with rpcgen_py.load(INTERFACE).ECHO_V1AsyncClient(connection) as client:
        assert await client.ECHO(data) == data
        start = time.perf_counter()
        for _ in range(calls):
            await client.ECHO(data)
        return time.perf_counter() - start


def _call_grpcio(port: str, calls: int, data: bytes) -> float:
    import grpc

    with grpc.insecure_channel(f"127.0.0.1:{port}") as channel:
        return _time_calls(channel.unary_unary("/echo/ECHO"), calls, data)


def main() -> None:
    """Serve until killed, or print how long the calls took."""
    match sys.argv[1:]:
        case ["threads"]:
            _serve_threads()
        case ["asyncio"]:
            uvloop.run(_serve_asyncio())
        case ["grpcio"]:
            _serve_grpcio()
        case ["threads", port, calls, size]:
            print(_call_threads(port, int(calls), b"x" * int(size)))
        case ["asyncio", port, calls, size]:
            print(uvloop.run(_call_asyncio(port, int(calls), b"x" * int(size))))
        case ["grpcio", port, calls, size]:
            print(_call_grpcio(port, int(calls), b"x" * int(size)))


if __name__ == "__main__":
    main()
