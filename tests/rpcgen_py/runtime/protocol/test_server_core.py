"""A server's checks and their order, the handlers that it accepts, and robustness."""

from __future__ import annotations

import logging
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rpcgen_py import AsyncServer, AuthNone, AuthSys, Server, connect, connect_async
from rpcgen_py.errors import ProgramUnavailableError
from rpcgen_py.runtime.errors import AuthError, AuthStat
from rpcgen_py.runtime.programs.context import Identity, Peer
from rpcgen_py.runtime.programs.program import Procedure, null_procedure
from rpcgen_py.runtime.protocol.server_core import Call, ServerConnection, ServerCore
from sunrpc_calc._generated.calc import CALC_V2, CALC_V1Server, CALC_V2Server, operands
from tests.rpcgen_py.conftest import CompileText
from tests.rpcgen_py.runtime.transport.harness import hosting, new_server
from tests.rpcgen_py.runtime.wire.messages import (
    AUTH_ERROR,
    BADCRED,
    GARBAGE_ARGS,
    PROC_UNAVAIL,
    PROG_MISMATCH,
    PROG_UNAVAIL,
    RPC_MISMATCH,
    SUCCESS,
    SYSTEM_ERR,
    TOOWEAK,
    accepted,
    auth,
    call,
    denied,
    record,
    sys_body,
    words,
)
from tests.rpcgen_py.runtime.wire.service import PROGRAM, UNWANTED, Sync1, Sync2, policy

if TYPE_CHECKING:
    from types import ModuleType


PEER = Peer("tcp", "192.0.2.1", 1000)
SUM = words(5, 3)


def new_core(**options: Any) -> ServerCore:
    core = ServerCore(**{"policy": policy, **options})
    core.add(Sync1())
    core.add(Sync2())
    return core


def accept(core: ServerCore, data: bytes, connection: ServerConnection | None = None) -> Any:
    return core.accept(data, 0, len(data), connection or ServerConnection(PEER))


def reply_to(core: ServerCore, data: bytes) -> Any:
    """Return the reply, and run the handler if the call is accepted."""
    reply = accept(core, data)
    if isinstance(reply, Call):
        return reply.reply(reply.method(*reply.args, reply))
    return reply


DEFECTS = {
    "rpc version": denied(RPC_MISMATCH, 2, 2),
    "credential": denied(AUTH_ERROR, BADCRED),
    "program": accepted(PROG_UNAVAIL),
    "version": accepted(PROG_MISMATCH, words(1, 2)),
    "procedure": accepted(PROC_UNAVAIL),
    "policy": denied(AUTH_ERROR, TOOWEAK),
    "arguments": accepted(GARBAGE_ARGS),
}
"""Defects in the order in which a server checks for them (RFC 5531 §9), and its reply to each."""


@given(st.sets(st.sampled_from(list(DEFECTS))))
def test_first_defect_is_reported(defects: set[str]) -> None:
    """Combine defects in every way. The server must report the first one (rule 12)."""
    body = sys_body(uid=UNWANTED if "policy" in defects else 1000)
    data = call(
        PROGRAM + ("program" in defects),
        3 if "version" in defects else 1,
        77 if "procedure" in defects else 1,
        b"" if "arguments" in defects else SUM,
        rpc=4 if "rpc version" in defects else 2,
        credential=auth(1, body[:-1] if "credential" in defects else body),
    )
    first = next((name for name in DEFECTS if name in defects), None)
    expected = accepted(SUCCESS, words(8)) if first is None else DEFECTS[first]
    assert reply_to(new_core(), data) == record(expected)


@given(st.lists(st.integers(0, 200), min_size=1, max_size=300), st.integers(0, 3))
def test_cached_headers_keep_users_apart(users: list[int], extra: int) -> None:
    """Send calls from many users over one connection. Each call must keep its own identity."""
    core = new_core(policy=None)
    connection = ServerConnection(PEER)
    for user in users:
        data = call(PROGRAM, 1, 1, SUM, credential=auth(1, sys_body(uid=user)))
        accepted_call = core.accept(b"x" * extra + data, extra, extra + len(data), connection)
        assert isinstance(accepted_call, Call)
        assert accepted_call.identity == Identity(1, PEER, uid=user, gid=100, machine_name="host")
        assert accepted_call.args == (operands(5, 3),)
    assert len(connection.decoded_headers) <= 64  # the size of the cache


def test_truncated_header_does_not_match_cache() -> None:
    """Truncate a record inside its header, while the buffer still holds the complete call."""
    core = new_core()
    connection = ServerConnection(PEER)
    message = call(PROGRAM, 1, 1, SUM)
    assert isinstance(accept(core, message, connection), Call)
    # The credential begins after 24 bytes, and the arguments after 40.
    assert core.accept(message, 0, 30, connection) == record(denied(AUTH_ERROR, BADCRED))
    assert core.accept(message, 0, 20, connection) is None
    assert core.accept(message, 0, 40, connection) == record(accepted(GARBAGE_ARGS))


@given(st.binary(max_size=120), st.integers(0, 8), st.booleans(), st.booleans())
def test_random_bytes_raise_no_error(data: bytes, offset: int, header: bool, strict: bool) -> None:
    """Send random bytes, with and without a valid header before them. Nothing may be raised."""
    if header:
        data = bytes(offset) + call(PROGRAM, 1, 1, data, credential=b"", verifier=b"")
    reply = new_core(strict=strict).accept(
        data, min(offset, len(data)), len(data), ServerConnection(PEER)
    )
    assert reply is None or isinstance(reply, bytes | Call)


def test_policy_runs_for_each_call() -> None:
    """Change the policy's decision between identical calls. A cached header must not matter."""
    decisions = iter([True, False, True])
    core = new_core(policy=lambda _identity, _procedure: next(decisions))
    connection = ServerConnection(PEER)
    types = [type(accept(core, call(PROGRAM, 1, 1, SUM), connection)) for _ in range(3)]
    assert types == [Call, bytes, Call]


@pytest.mark.logs_traceback("LookupError")
def test_failed_policy_rejects_calls(caplog: pytest.LogCaptureFixture) -> None:
    def fail(identity: Identity, procedure: Procedure[..., Any]) -> int:
        raise LookupError("no such file")

    core = new_core(policy=fail)
    expected = record(denied(AUTH_ERROR, AuthStat.AUTH_FAILED))
    assert accept(core, call(PROGRAM, 1, 1, SUM)) == expected
    assert "no such file" in caplog.text


def test_duplicate_version_is_rejected() -> None:
    core = new_core()
    with pytest.raises(ValueError, match="CALC_V1"):
        core.add(CALC_V1Server())


@pytest.mark.parametrize("strict", [False, True])
def test_only_strict_server_rejects_nonzero_padding(strict: bool) -> None:
    """Send nonzero padding, as C clients may (rule 1). Only a strict server rejects it."""
    from rpcgen_py.runtime._generated.rpcbind import RPCBVERSServer

    core = ServerCore(strict=strict)
    core.add(RPCBVERSServer())
    strings = [words(1) + b"x???", words(0), words(0)]
    get_address = call(100000, 3, 3, words(1, 2) + b"".join(strings))  # RPCBPROC_GETADDR
    reply = accept(core, get_address)
    assert isinstance(reply, Call) is not strict


@pytest.mark.logs_traceback("XdrError")
def test_length_limit_applies_to_arguments_and_results() -> None:
    from rpcgen_py.runtime._generated.rpcbind import RPCBVERSServer

    core = ServerCore(limit=3)
    core.add(RPCBVERSServer())

    def look_up(name: bytes) -> Any:
        padded = name + bytes(-len(name) % 4)
        args = words(1, 2, len(name)) + padded + words(0, 0)
        return accept(core, call(100000, 3, 3, args))  # RPCBPROC_GETADDR

    assert look_up(b"four") == record(accepted(GARBAGE_ARGS))
    accepted_call = look_up(b"tcp")
    assert accepted_call.reply("yes") == record(accepted(SUCCESS, words(3) + b"yes\0"))
    assert accepted_call.reply("four") == record(accepted(SYSTEM_ERR))


@pytest.mark.logs_traceback("ZeroDivisionError")
def test_failed_codec_is_a_system_error(caplog: pytest.LogCaptureFixture) -> None:
    def fail(data: bytes, offset: int, end: int, limit: int) -> Any:
        raise ZeroDivisionError("a bug")

    add = CALC_V2.ADD
    broken = Procedure(
        PROGRAM, 2, 1, "ADD", add.pack_args, unpack_args=fail,
        pack_result=add.pack_result, unpack_result=fail,
    )  # fmt: skip

    class Broken(CALC_V2Server):
        procedure_methods = ((broken, "ADD"),)

    core = ServerCore()
    core.add(Broken())
    assert accept(core, call(PROGRAM, 2, 1, SUM)) == record(accepted(SYSTEM_ERR))
    assert "a bug" in caplog.text


@pytest.mark.logs_traceback("ZeroDivisionError", "LookupError")
def test_cancel_notifies_running_calls_once(caplog: pytest.LogCaptureFixture) -> None:
    core, connection = new_core(), ServerConnection(PEER)
    xids = count()
    notified: list[str] = []

    def begin() -> Call:
        accepted_call = accept(core, call(PROGRAM, 1, 1, SUM, xid=next(xids)), connection)
        assert isinstance(accepted_call, Call)
        return accepted_call

    running, finished, failed = begin(), begin(), begin()
    running.on_cancel(lambda: notified.append("running"))
    running.on_cancel(lambda: notified.append("second callback"))
    running.on_cancel(lambda: 1 / 0)
    finished.on_cancel(lambda: notified.append("finished"))
    failed.on_cancel(lambda: notified.append("failed"))
    finished.reply(8)
    failed.fail(LookupError())
    assert not running.cancelled()
    connection.cancel()
    connection.cancel()
    assert running.cancelled()
    assert notified == ["running", "second callback"]
    assert "ZeroDivisionError" in caplog.text
    begin().on_cancel(lambda: notified.append("late"))
    assert notified[-1] == "late"


def test_callback_registered_during_cancel_runs() -> None:
    connection = ServerConnection(PEER)

    class CancellingDict(dict[Any, Any]):
        def setdefault(self, key: Any, default: Any = None) -> Any:
            value = super().setdefault(key, default)
            connection.cancel()  # as another thread might
            return value

    connection._callbacks = CancellingDict()  # noqa: SLF001 (forces the race)
    notified: list[None] = []
    connection.add_cancel_callback(1, lambda: notified.append(None))
    assert len(notified) == 1


def test_threads_share_one_backchannel() -> None:
    def open_slowly() -> object:
        time.sleep(0.05)
        return object()

    connection = ServerConnection(PEER)
    connection.open_backchannel = open_slowly
    with ThreadPoolExecutor(2) as pool:
        first, second = pool.map(lambda _: connection.backchannel, range(2))
    assert first is second


def test_invalid_arguments_are_logged_as_info(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO):
        accept(new_core(), call(PROGRAM, 1, 1, words(5)))
    assert "ADD" in caplog.text
    assert "192.0.2.1" in caplog.text


def test_state_belongs_to_one_connection() -> None:
    core = new_core()
    connection, other_connection = ServerConnection(PEER), ServerConnection(PEER)
    first, second = (accept(core, call(PROGRAM, 1, 1, SUM), connection) for _ in range(2))
    first.state["seen"] = 1
    assert second.state == {"seen": 1}
    assert accept(core, call(PROGRAM, 1, 1, SUM), other_connection).state == {}


def test_handler_can_reject_caller(caplog: pytest.LogCaptureFixture) -> None:
    accepted_call = accept(new_core(), call(PROGRAM, 1, 1, SUM))
    assert accepted_call.fail(AuthError(TOOWEAK)) == record(denied(AUTH_ERROR, TOOWEAK))
    assert not caplog.records


SOURCE = """
program CLOCK {
    version CLOCK_V1 {
        void CLOCK_NULL(void) = 0;
        int CLOCK_TICK(int) = 1;
    } = 1;
} = 0x20000077;
"""

CHOSEN_PROGRAM = 0x40000123


@pytest.fixture(scope="module")
def clock(compile_text: CompileText) -> ModuleType:
    return compile_text(SOURCE)


def make_handler(clock: ModuleType, base: str) -> Any:
    return type("Clock", (getattr(clock, base),), {"CLOCK_TICK": lambda _, arg, __: arg + 1})()


def test_declared_procedure_0_needs_no_handler(clock: ModuleType) -> None:
    with (
        hosting(make_handler(clock, "CLOCK_V1Server")) as address,
        clock.CLOCK_V1Client(connect(address)) as client,
    ):
        assert client.CLOCK_NULL() is None
        assert client.CLOCK_TICK(1) == 2


async def test_declared_procedure_0_with_asyncio(clock: ModuleType) -> None:
    with hosting(make_handler(clock, "CLOCK_V1AsyncServer"), kind="asyncio") as address:
        async with clock.CLOCK_V1AsyncClient(await connect_async(address)) as client:
            assert await client.CLOCK_NULL() is None
            assert await client.CLOCK_TICK(1) == 2


@pytest.mark.parametrize("server_class", [Server, AsyncServer])
def test_handler_class_is_rejected(clock: ModuleType, server_class: Any) -> None:
    with pytest.raises(TypeError, match=r"CLOCK_V1Server is a class: add an instance of it"):
        server_class().add(clock.CLOCK_V1Server)
    with pytest.raises(TypeError, match="is not a handler"):
        server_class().add(object())


def test_procedures_are_attributes_of_version(clock: ModuleType) -> None:
    version = clock.CLOCK_V1
    assert version.CLOCK_TICK is version.procedures[1]
    assert {"CLOCK_NULL", "CLOCK_TICK", "number"} <= set(dir(version))
    with pytest.raises(AttributeError, match="CLOCK_V1 has no procedure 'TICK'"):
        _ = version.TICK


def test_program_number_chosen_at_run_time(clock: ModuleType) -> None:
    with new_server() as server:
        server.add(make_handler(clock, "CLOCK_V1Server"), program=CHOSEN_PROGRAM)
        address = server.listen("tcp://127.0.0.1:0")
        server.start()
        with connect(address) as connection:
            assert clock.CLOCK_V1Client(connection, program=CHOSEN_PROGRAM).CLOCK_TICK(1) == 2
            tick = clock.CLOCK_V1.with_program(CHOSEN_PROGRAM).CLOCK_TICK
            assert connection.submit(tick, 2).result() == 3
            assert connection.submit(null_procedure(CHOSEN_PROGRAM, 1)).result() is None
            with pytest.raises(ProgramUnavailableError):
                clock.CLOCK_V1Client(connection).CLOCK_TICK(1)


def test_stubs_share_connection_for_different_users(clock: ModuleType) -> None:
    class ReturnUid(clock.CLOCK_V1Server):  # type: ignore[name-defined, misc]  # created at run time
        def CLOCK_TICK(self, arg: int, context: Any) -> int:
            return -1 if context.identity.uid is None else int(context.identity.uid)

    with hosting(ReturnUid()) as address, connect(address, auth=AuthSys(7, 7)) as connection:
        users = [None, AuthSys(8, 8), AuthSys(9, 9), AuthNone()]
        stubs = [clock.CLOCK_V1Client(connection, auth=user) for user in users]
        assert [stub.CLOCK_TICK(0) for stub in stubs * 2] == [7, 8, 9, -1] * 2
