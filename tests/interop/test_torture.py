"""Every XDR construct, sent through every procedure of torture.x between C and Python."""

import socket
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

import pytest

from rpcgen_py.compiler import ir
from rpcgen_py.runtime.auth.flavor import AuthSys
from rpcgen_py.runtime.xdr.interpreter.types import select_arm
from tests.interop.c_programs import (
    RPC_CANTDECODEARGS,
    RPC_PROGUNAVAIL,
    RPC_PROGVERSMISMATCH,
    TRANSPORTS,
    CBuilder,
    DirectServer,
    Endpoint,
    call,
    python_address,
)
from tests.interop.python_programs import (
    CLIENTS,
    GREETING,
    SERVER_KINDS,
    ServerAddresses,
    call_blocking,
    create_handlers,
    running_server,
)
from tests.interop.torture import C_GREETING, MULTI_FRAGMENT, Calls, Torture, unions_in
from tests.support.plugins.operation_counts import operation_counts

SMALL_BUFFER = 1_000
"""A buffer size for libtirpc that splits a record of 300,000 bytes into hundreds of fragments."""

LAST_FRAGMENT = 1 << 31

AUTH_SYS = 1

STREAMS = ("tcp", "tcp6", "local")


# ------------------------------------------------------------------------ values that are sent


def test_every_type_is_echoed(torture: Torture) -> None:
    echoed = {
        parameter.type.name
        for program in torture.programs()
        for version in program.versions
        for procedure in version.procedures
        for parameter in procedure.parameters
        if isinstance(parameter.type, ir.Ref)
    }
    kinds = (ir.Struct, ir.Union, ir.Enum, ir.Typedef)
    declared = {
        definition.name for definition in torture.definitions() if isinstance(definition, kinds)
    }
    # The arrays and the node of the list are only sent inside other types, since plain rpcgen
    # cannot pass a bare array (see torture.x). The caller's identity is only sent in a reply.
    assert declared - echoed == {"row", "digest", "counter", "node", "caller_identity"}


def test_every_arm_of_every_union_is_sent(torture: Torture) -> None:
    unions = [
        definition for definition in torture.definitions() if isinstance(definition, ir.Union)
    ]
    arms = {(union.name, *arm.cases) for union in unions for arm in union.arms}
    arms |= {(union.name,) for union in unions if union.default}
    sent = set()
    for name, arguments in torture.calls(allows_several_arguments=True):
        for union, number in unions_in(torture.unit, torture.parameters(name), arguments):
            sent.add((union.name, *select_arm(union, number).cases))
    assert sent == arms


# ------------------------------------------------------------------------ C client, Python server
@pytest.fixture(scope="module", params=SERVER_KINDS)
def python_server(
    request: pytest.FixtureRequest, torture: Torture, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[ServerAddresses]:
    """Run a Python server for torture.x."""
    path = tmp_path_factory.mktemp("python") / "socket"
    with running_server(
        request.param, create_handlers(torture.module, request.param), path
    ) as addresses:
        yield addresses


def torture_client(c_builder: CBuilder) -> Path:
    return c_builder.client("torture", "torture_describe.c")


def find_differences(
    torture: Torture, calls: Calls, replies: list[str]
) -> list[tuple[str, str, str]]:
    """Return the name, actual and expected reply of each call with an unexpected reply."""
    operation_counts["calls between Python and C"] += len(calls)
    names = [name for name, _ in calls]
    expected_replies = torture.expected_lines(calls, GREETING)
    return [
        (name, reply[:400], expected[:400])
        for name, reply, expected in zip(names, replies, expected_replies, strict=True)
        if reply != expected
    ]


@pytest.mark.deep
@pytest.mark.parametrize("transport", TRANSPORTS)
def test_c_client_with_python_server(
    torture: Torture, c_builder: CBuilder, python_server: ServerAddresses, transport: str
) -> None:
    calls = torture.calls(c_builder.allows_several_arguments)
    lines = [torture.line(name, arguments) for name, arguments in calls]
    replies = call(torture_client(c_builder), python_server.endpoint(transport), lines)
    assert find_differences(torture, calls, replies) == []


@pytest.mark.parametrize("buffer", [0, SMALL_BUFFER])
@pytest.mark.parametrize("transport", STREAMS)
def test_c_client_sends_many_fragments(
    torture: Torture,
    c_builder: CBuilder,
    python_server: ServerAddresses,
    transport: str,
    buffer: int,
) -> None:
    calls = torture.calls(c_builder.allows_several_arguments, large=True)
    lines = [torture.line(name, arguments) for name, arguments in calls]
    replies = call(
        torture_client(c_builder), python_server.endpoint(transport, buffer=buffer), lines
    )
    assert find_differences(torture, calls, replies) == []


def test_small_buffer_causes_many_fragments(
    torture: Torture, c_builder: CBuilder, c_server: DirectServer
) -> None:
    """Check that libtirpc splits its records, as the tests with many fragments assume."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        listener.settimeout(10)
        lines = [torture.line("ECHO_BLOB", (MULTI_FRAGMENT,))]
        endpoint = Endpoint("tcp", "127.0.0.1", port, buffer=SMALL_BUFFER)
        command = [str(torture_client(c_builder)), *endpoint.arguments()]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as client:
            client.stdin.write("\n".join(lines).encode())
            client.stdin.close()
            connection, _ = listener.accept()
            with connection, connection.makefile("rb") as stream:
                call_fragments = list(fragments(stream))
    assert len(call_fragments) > 300
    endpoint = c_server.endpoint("tcp")
    with socket.create_connection((endpoint.host, int(endpoint.port)), 10) as connection:
        record = b"".join(call_fragments)
        connection.sendall(struct.pack(">I", LAST_FRAGMENT | len(record)) + record)
        with connection.makefile("rb") as stream:
            reply_fragments = list(fragments(stream))
    assert b"".join(reply_fragments).endswith(record[-len(MULTI_FRAGMENT) :])
    assert len(reply_fragments) > (300 if c_server.buffer else 1)


def fragments(stream: BinaryIO) -> Iterator[bytes]:
    """Yield the fragments of one record (RFC 5531 §11)."""
    last = 0
    while not last:
        (mark,) = struct.unpack(">I", stream.read(4))
        last = mark & LAST_FRAGMENT
        yield stream.read(mark & ~LAST_FRAGMENT)


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("gids", [(), (4,), tuple(range(100, 116))])
def test_python_server_identifies_c_client(
    torture: Torture,
    c_builder: CBuilder,
    python_server: ServerAddresses,
    transport: str,
    gids: tuple[int, ...],
) -> None:
    credential = f"sys:1234:{2**32 - 1}:some.host:{','.join(map(str, gids))}".rstrip(":")
    replies = call(
        torture_client(c_builder),
        python_server.endpoint(transport, auth=credential),
        ["WHO_AM_I .", "NOTHING ."],
    )
    identity = torture.module.caller_identity(AUTH_SYS, "some.host", 1234, 2**32 - 1, gids)
    assert replies == [
        torture.reply_line("WHO_AM_I", identity),
        torture.reply_line("NOTHING", None),
    ]


def test_python_server_rejects_unknown_enum_value(
    torture: Torture, c_builder: CBuilder, python_server: ServerAddresses
) -> None:
    """Send an undeclared enum value, which C allows. The connection must stay open."""
    lines = [f"ECHO_COLOUR {number:08x}" for number in (4, 5)]  # 5 is GREEN
    replies = call(torture_client(c_builder), python_server.endpoint("tcp"), lines)
    assert replies == [RPC_CANTDECODEARGS, "ok 00000005 5"]


@pytest.mark.parametrize("kind", SERVER_KINDS)
def test_c_client_gets_error_for_missing_program(
    torture: Torture, c_builder: CBuilder, tmp_path: Path, kind: str
) -> None:
    first_version = [
        handler
        for handler in create_handlers(torture.module, kind)
        if handler.version is torture.module.TORTURE_V1
    ]
    # NEGATE belongs to version 2, and GREET to another program.
    lines = ["NEGATE 00000001", "GREET .", "ECHO_INT 00000001"]
    with running_server(kind, first_version, tmp_path / "socket") as addresses:
        for transport in TRANSPORTS:
            replies = call(torture_client(c_builder), addresses.endpoint(transport), lines)
            assert replies == [RPC_PROGVERSMISMATCH, RPC_PROGUNAVAIL, "ok 00000001 1"]


# ------------------------------------------------------------------------ Python client, C server
@pytest.fixture(scope="module", params=[0, SMALL_BUFFER], ids=["default buffer", "small buffer"])
def c_server(
    request: pytest.FixtureRequest, c_builder: CBuilder, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[DirectServer]:
    """Run the C server of torture.x."""
    path = tmp_path_factory.mktemp("c") / "socket"
    program = c_builder.direct_server("torture")
    with DirectServer(program, path, buffer=request.param) as server:
        yield server


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_python_client_with_c_server(
    torture: Torture, c_builder: CBuilder, c_server: DirectServer, client: str, transport: str
) -> None:
    calls = torture.calls(c_builder.allows_several_arguments)
    if transport in STREAMS:
        calls += torture.calls(c_builder.allows_several_arguments, large=True)
    address = python_address(c_server.endpoint(transport))
    results = CLIENTS[client](torture, address, calls, auth=None)
    assert torture.reply_lines(calls, results) == torture.expected_lines(calls, C_GREETING)
    operation_counts["calls between Python and C"] += len(calls)


@pytest.mark.parametrize("transport", TRANSPORTS)
@pytest.mark.parametrize("client", CLIENTS)
@pytest.mark.parametrize("gids", [(), tuple(range(100, 116))])
def test_c_server_identifies_python_client(
    torture: Torture, c_server: DirectServer, client: str, transport: str, gids: tuple[int, ...]
) -> None:
    auth = AuthSys(1234, 2**32 - 1, gids, machine_name="some.host")
    address = python_address(c_server.endpoint(transport))
    (identity,) = CLIENTS[client](torture, address, [("WHO_AM_I", ())], auth)
    assert identity == torture.module.caller_identity(AUTH_SYS, "some.host", 1234, 2**32 - 1, gids)


def test_c_truncates_string_at_nul(torture: Torture, c_server: DirectServer) -> None:
    """Send a string with a NUL. XDR allows that (RFC 4506 §4.11), but a C string ends there."""
    address = python_address(c_server.endpoint("tcp"))
    results = call_blocking(torture, address, [("ECHO_STRING", ("a\0b",))], auth=None)
    assert results == ["a"]
