"""The clients on Windows and macOS, as simulated by the `system` fixture."""

import asyncio
import os
import socket
from pathlib import Path

import pytest

from rpcgen_py import AuthSys, TlsOptions, connect, connect_async, expect, find
from rpcgen_py.errors import ConnectError, RpcError
from sunrpc_calc._generated.calc import CALC_V2, answer_CALC_OK, operands
from tests.platforms.other_systems import System
from tests.rpcgen_py.runtime.transport import harness
from tests.rpcgen_py.runtime.transport.callbacks import CALLBACK_PROGRAM, AsyncDoubling
from tests.rpcgen_py.runtime.transport.callbacks import serving as serving_with_callbacks
from tests.rpcgen_py.runtime.transport.service import BIG, ECHO, HOLD, TEST_V1
from tests.rpcgen_py.runtime.wire.messages import opaque
from tests.support.environment.certificates import authority

SIZE = 5000


def call(address: str, ca: str = "") -> list[bytes]:
    """Make calls of all kinds. Return their results, but only the size of the large one."""
    with connect(address, tls=TlsOptions(ca=ca) if ca else None, timeout=20) as client:
        echo = client.call(ECHO, opaque(b"x"))
        futures = [client.submit(ECHO, b"%d" % number) for number in range(3)]
        big = client.call(BIG, opaque(b"%d" % SIZE))
        return [echo, *(future.result() for future in futures), b"%d" % len(big)]


def call_async(address: str, ca: str = "") -> list[bytes]:
    async def main() -> list[bytes]:
        tls = TlsOptions(ca=ca) if ca else None
        async with connect_async(address, tls=tls, timeout=20) as client:
            echo = await client.call(ECHO, opaque(b"x"))
            calls = [client.submit(ECHO, b"%d" % number) for number in range(3)]
            big = await client.call(BIG, opaque(b"%d" % SIZE))
            return [echo, *(await asyncio.gather(*calls)), b"%d" % len(big)]

    return asyncio.run(main())


@pytest.mark.parametrize("transport", ["tcp", "udp", "tls"])
@pytest.mark.parametrize("make_calls", [call, call_async])
def test_calls(system: System, make_calls: object, transport: str, tmp_path: Path) -> None:
    trusted = [str(authority().file)] if transport == "tls" else []
    with harness.serving(harness.listen_address(transport, tmp_path)) as (_, _, address):
        # `localhost` also resolves to ::1, where nothing is listening.
        results = system(make_calls, address.replace("127.0.0.1", "localhost"), *trusted)
    assert results == [b"x", b"0", b"1", b"2", b"%d" % SIZE]


def collect_errors(address: str) -> list[str]:
    """Return the errors that both clients raise for a missing reply and for a closed port."""

    async def get_async_error(target: str, seconds: float) -> str:
        try:
            async with connect_async(target) as client:
                await client.call(HOLD, opaque(b"x"), seconds)
        except RpcError as error:
            return type(error).__name__
        return "a reply"

    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        closed_port = f"udp://127.0.0.1:{sock.getsockname()[1]}"
    targets = ((address, 0.2), (closed_port, 20))
    errors = [asyncio.run(get_async_error(target, timeout)) for target, timeout in targets]
    for target, timeout in targets:
        try:
            with connect(target) as client:
                client.call(HOLD, opaque(b"x"), timeout)
        except RpcError as error:
            errors.append(type(error).__name__)
    return errors


@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_errors(system: System, transport: str, tmp_path: Path) -> None:
    with harness.serving(harness.listen_address(transport, tmp_path)) as (_, service, address):
        assert system(collect_errors, address) == ["ReplyTimeout", "ConnectError"] * 2
        service.release_all()


def get_credentials_and_errors() -> tuple[bytes, list[str]]:
    """Return this process's credentials, and the errors for a missing rpcbind and Unix socket."""
    errors = []
    for attempt in (lambda: find("localhost:9", TEST_V1), lambda: connect("unix:///run/x.sock")):
        try:
            attempt()
        except ConnectError as error:
            errors.append(str(error))
    return AuthSys.of_process().header(), errors


def test_credentials_and_unix_sockets(system: System, request: pytest.FixtureRequest) -> None:
    header, (rpcbind_error, socket_error) = system(get_credentials_and_errors)
    # The uid and gid follow three words (flavor, size, stamp) and the host name.
    start = 12 + len(opaque(socket.gethostname().encode()))
    ids = header[start : start + 8]
    assert "no rpcbind replies on localhost:9" in rpcbind_error
    if request.node.callspec.params["system"].startswith("windows"):
        nobody = 65534
        assert ids == nobody.to_bytes(4) * 2
        assert socket_error == "unix:///run/x.sock: Python has no Unix sockets on Windows; use TCP"
    else:
        assert ids == os.geteuid().to_bytes(4) + os.getegid().to_bytes(4)
        assert "Windows" not in socket_error


def call_with_callback(address: str) -> int:
    """Make a call during which the server calls back."""

    async def main() -> answer_CALC_OK:
        async with connect_async(address) as client:
            client.serve(AsyncDoubling(), program=CALLBACK_PROGRAM)
            return await client.call(CALC_V2.ADD, CALC_V2.ADD.pack_args(operands(3, 0)))

    return expect(asyncio.run(main()), answer_CALC_OK).value


def test_calls_from_the_server(system: System) -> None:
    with serving_with_callbacks() as service:
        assert system(call_with_callback, str(service.address)) == 6
