"""Python clients and servers for torture.x, which run in the test's process."""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from rpcgen_py.runtime.auth.flavor import AuthSys
from rpcgen_py.runtime.transport.client.connect import connect, connect_async
from rpcgen_py.runtime.wire.address import Address
from tests.interop.c_programs import Endpoint
from tests.interop.torture import Calls, Torture
from tests.rpcgen_py.runtime.transport.harness import new_server


def call_blocking(torture: Torture, address: str, calls: Calls, auth: AuthSys | None) -> list[Any]:
    """Make all calls with the generated blocking clients, and return the results."""
    with connect(address, auth=auth) as connection:

        def call(name: str, arguments: tuple[Any, ...]) -> Any:
            client = getattr(torture.module, f"{torture.version_of(name)}Client")(connection)
            return getattr(client, name)(*arguments)

        return [call(name, arguments) for name, arguments in calls]


def call_asyncio(torture: Torture, address: str, calls: Calls, auth: AuthSys | None) -> list[Any]:
    """Make all calls with the generated asyncio clients, and return the results."""

    async def call_all() -> list[Any]:
        async with await connect_async(address, auth=auth) as connection:

            async def call(name: str, arguments: tuple[Any, ...]) -> Any:
                client_class = getattr(torture.module, f"{torture.version_of(name)}AsyncClient")
                return await getattr(client_class(connection), name)(*arguments)

            return [await call(name, arguments) for name, arguments in calls]

    return asyncio.run(call_all())


CLIENTS = {"blocking": call_blocking, "asyncio": call_asyncio}

SERVER_KINDS = ["threads", "asyncio"]


class ServerAddresses:
    """The addresses of a Python server."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self.addresses = addresses

    def endpoint(self, transport: str, *, auth: str = "none", buffer: int = 0) -> Endpoint:
        """Return the server's address for a transport, in the form that a C client needs."""
        if transport == "local":
            path = next(address.path for address in self.addresses if address.transport == "unix")
            return Endpoint(transport, path, port=0, auth=auth, buffer=buffer)
        is_ipv6 = transport.endswith("6")
        for address in self.addresses:
            if (
                address.transport == transport.removesuffix("6")
                and (":" in address.host) == is_ipv6
            ):
                return Endpoint(transport, address.host, address.port, auth, buffer)
        raise LookupError(transport)


@contextmanager
def running_server(kind: str, handlers: Sequence[Any], path: Path) -> Iterator[ServerAddresses]:
    """Serve over all transports until the block ends. `kind` is "threads" or "asyncio"."""
    with new_server(kind) as server:
        for handler in handlers:
            server.add(handler)
        for address in ("tcp://localhost:0", "udp://localhost:0", f"unix://{path}"):
            server.listen(address)
        server.start()
        yield ServerAddresses(server.addresses)


GREETING = "hello from Python"

VERSIONS = ("TORTURE_V1", "TORTURE_V2", "TORTURE_OTHER_V7")


def create_handlers(module: Any, kind: str) -> list[Any]:
    """Return a handler for each version of both programs. `kind` is "threads" or "asyncio"."""
    base = "Server" if kind == "threads" else "AsyncServer"
    return [_create_handler(module, getattr(module, version + base), kind) for version in VERSIONS]


def _create_handler(module: Any, base: Any, kind: str) -> Any:
    methods = {}
    for procedure, name in base.procedure_methods:
        methods[name] = _create_method(module, procedure.name, kind)
    return type(f"Echoing{base.__name__}", (base,), methods)()


def _create_method(module: Any, procedure: str, kind: str) -> Any:
    def method(_self: object, *arguments: Any) -> Any:
        return _compute_result(module, procedure, *arguments)

    async def async_method(_self: object, *arguments: Any) -> Any:
        return _compute_result(module, procedure, *arguments)

    return method if kind == "threads" else async_method


def _compute_result(module: Any, procedure: str, *arguments: Any) -> Any:
    *values, context = arguments
    match procedure:
        case "NOTHING" | "SWALLOW":
            return None
        case "NEGATE":
            return -values[0]
        case "GREET":
            return GREETING
        case "WHO_AM_I":
            caller = context.identity
            return module.caller_identity(
                caller.flavor, caller.machine_name, caller.uid or 0, caller.gid or 0, caller.gids
            )
    return values[-1]
