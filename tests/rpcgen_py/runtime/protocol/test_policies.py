"""Policies fail closed: only True allows a call, on every kind of server."""

import os
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from rpcgen_py import (
    AUTH_DH,
    AUTH_NONE,
    AUTH_SYS,
    RPCSEC_GSS,
    AsyncServer,
    AuthNone,
    AuthSys,
    Hook,
    Identity,
    Peer,
    ProcessCredentials,
    Server,
    connect,
    require_auth_sys,
    verify_auth_sys,
)
from rpcgen_py.errors import AuthError, AuthStat, RemoteSystemError
from rpcgen_py.runtime._generated.rpc_msg import auth_stat
from rpcgen_py.testing import connect_to
from sunrpc_calc._generated.calc import (
    CALC_PROG,
    CALC_V1,
    CALC_V2,
    CALC_V1Client,
    CALC_V1Server,
    operands,
)
from tests.rpcgen_py.runtime.transport.harness import hosting

MISTAKES = [1, 0, 1.0, 5, 1 << 40, auth_stat.AUTH_OK, "yes", "", [True], AuthError(1), object()]
DENIALS = [
    *((verdict, AuthStat.AUTH_TOOWEAK) for verdict in (None, False)),
    *((verdict, verdict) for verdict in AuthStat),  # AUTH_BADCRED equals True
    *((verdict, AuthStat.AUTH_FAILED) for verdict in MISTAKES),
]


class Adder(CALC_V1Server):
    calls = 0

    def ADD(self, arg: operands, context: object) -> int:
        self.calls += 1
        return arg.a + arg.b


@pytest.mark.logs_traceback("TypeError: the policy returned")
@pytest.mark.parametrize("kind", ["threads", "asyncio"])
@pytest.mark.parametrize(
    "options",
    [{}, {"at": "udp://127.0.0.1:0"}, {"hooks": [Hook()]}, {"replay_across_connections": True}],
)
def test_only_true_allows(kind: str, options: dict[str, Any]) -> None:
    adder, verdicts = Adder(), []
    with (
        hosting(adder, kind=kind, policy=lambda *_: verdicts.pop(), **options) as address,
        CALC_V1Client(connect(address)) as client,
    ):
        for verdict, stat in DENIALS:
            verdicts += [verdict, True]
            assert client.ADD(operands(5, 3)) == 8
            with pytest.raises(AuthError) as raised:
                client.ADD(operands(5, 3))
            assert raised.value.stat == stat, verdict
    assert adder.calls == len(DENIALS)


@pytest.mark.logs_traceback("TypeError: the policy returned")
def test_wrong_result_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    with (
        CALC_V1Client(connect_to(Adder(), policy=lambda *_: 1)) as client,
        pytest.raises(AuthError),
    ):
        client.ADD(operands(5, 3))
    assert "the policy returned 1; return True, False or an AuthStat" in caplog.text


ADD = CALC_V1.ADD

IS_ADD = {
    "name": lambda procedure: procedure == "ADD",
    "number": lambda procedure: procedure == ADD.number,
    "negation": lambda procedure: not procedure != "ADD",  # noqa: SIM202
    "list": lambda procedure: procedure in ["ADD", "DIVIDE"],
    "text": lambda procedure: str(procedure) == "ADD",
    "copy": lambda procedure: procedure == ADD.with_multiple_results(),
    "other program": lambda procedure: procedure == CALC_V1.with_program(7).ADD,
    "method": lambda procedure: procedure == Adder.ADD,
    "as in C": lambda procedure: (
        procedure.program in {CALC_PROG, 1}
        and not procedure.version != CALC_V1  # noqa: SIM202
        and procedure.number == ADD
    ),
}


@pytest.mark.parametrize("comparison", IS_ADD)
def test_policy_can_compare_a_procedure(comparison: str) -> None:
    is_add = IS_ADD[comparison]
    connection = connect_to(Adder(), policy=lambda _, procedure: not is_add(procedure))
    with CALC_V1Client(connection) as client, pytest.raises(AuthError, match="AUTH_TOOWEAK"):
        client.ADD(operands(5, 3))
    assert not is_add(CALC_V1.MULTIPLY)


def test_procedures_of_two_versions_differ() -> None:
    assert ADD != CALC_V2.ADD
    assert CALC_V1 != CALC_V2


@pytest.mark.logs_traceback("use procedure.name|only in case")
@pytest.mark.parametrize("protected", [{"ADD"}, {ADD.number}, {"ADD": 0}, ["add"]])
def test_lookup_of_a_procedure_admits_nobody(protected: Any) -> None:
    connection = connect_to(Adder(), policy=lambda _, procedure: procedure not in protected)
    with CALC_V1Client(connection) as client, pytest.raises(AuthError, match="AUTH_FAILED"):
        client.ADD(operands(5, 3))


@pytest.mark.logs_traceback("use procedure.name")
def test_lookup_of_a_procedure_in_a_hook_admits_nobody() -> None:
    class Guard(Hook):
        def before(self, call: Any) -> None:
            if call.procedure in {"ADD", "DIVIDE"}:
                raise AuthError

    with (
        hosting(Adder(), hooks=[Guard()]) as address,
        CALC_V1Client(address) as client,
        pytest.raises(RemoteSystemError),
    ):
        client.ADD(operands(5, 3))


def test_policy_can_raise_auth_error() -> None:
    def policy(*_: object) -> bool:
        raise AuthError("not yours")

    connection = connect_to(Adder(), policy=policy)
    with CALC_V1Client(connection) as client, pytest.raises(AuthError, match="AUTH_TOOWEAK"):
        client.ADD(operands(5, 3))


class AsyncPolicy:
    async def __call__(self, *_: object) -> bool:
        return True


@pytest.mark.parametrize("create", [Server, AsyncServer, partial(connect_to, Adder())])
def test_async_or_uncallable_policy_is_rejected(create: Any) -> None:
    function = AsyncPolicy.__call__
    for policy in (function, partial(function, 0), AsyncPolicy(), "sys", True, False, [print]):
        with pytest.raises(TypeError, match=r"policy=.*: pass a function"):
            create(policy=policy)


@pytest.mark.core
def test_require_auth_sys() -> None:
    connect_as = partial(connect_to, Adder(), policy=require_auth_sys)
    with CALC_V1Client(connect_as(auth=AuthSys(0, 0))) as client:
        assert client.ADD(operands(5, 3)) == 8
    with CALC_V1Client(connect_as()) as client, pytest.raises(AuthError, match="AUTH_TOOWEAK"):
        client.ADD(operands(5, 3))


@pytest.mark.core
@pytest.mark.needs("socket owners")
@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
def test_verify_auth_sys(transport: str, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    at = f"unix://{tmp_path}/s" if transport == "unix" else f"{transport}://127.0.0.1:0"
    with hosting(Adder(), kind="threads", policy=verify_auth_sys, at=at) as address:
        with CALC_V1Client(connect(address, auth=AuthSys.of_process())) as client:
            assert client.ADD(operands(5, 3)) == 8
        for auth, stat in (None, "TOOWEAK"), (AuthSys(os.geteuid() + 1, 0), "REJECTEDCRED"):
            with (
                CALC_V1Client(connect(address, auth=auth)) as client,
                pytest.raises(AuthError, match=stat),
            ):
                client.ADD(operands(5, 3))
    assert f"its socket belongs to uid {os.geteuid()}; to believe such callers" in caplog.text


UIDS = [0, 1, 1000, 65534, (1 << 32) - 1]


@pytest.mark.parametrize("transport", ["tcp", "unix"])
@pytest.mark.parametrize("owner", [*UIDS, pytest.param(-1, id="closed")])
def test_local_caller_may_claim_only_its_own_uid(transport: str, owner: int) -> None:
    peer = Peer("tcp", "127.0.0.1", tcp_owner=owner)
    if transport == "unix":
        peer = Peer("unix", process=ProcessCredentials(pid=1, uid=owner, gid=0))
    for uid, gid in product(UIDS, repeat=2):
        identity = Identity(AUTH_SYS, peer, uid, gid)
        if uid == owner:
            assert verify_auth_sys(identity, ADD) is True
        else:
            with pytest.raises(AuthError, match="AUTH_REJECTEDCRED"):
                verify_auth_sys(identity, ADD)


@pytest.mark.parametrize("policy", [require_auth_sys, verify_auth_sys])
def test_no_other_flavor_counts_as_auth_sys(policy: Any) -> None:
    for flavor, owner in product([AUTH_NONE, AUTH_DH, RPCSEC_GSS], [None, 0]):
        assert policy(Identity(flavor, Peer("tcp", tcp_owner=owner), uid=0), ADD) is False


def test_verify_auth_sys_believes_other_hosts() -> None:
    remote = Identity(AUTH_SYS, peer=Peer("tcp", "192.0.2.1", 700), uid=0)
    assert verify_auth_sys(remote, CALC_V1.ADD) is True


def test_only_a_caller_without_credentials_is_told_to_send_some() -> None:
    for auth, own_auth in product([None, AuthNone(), AuthSys(0, 0)], repeat=2):
        connection = connect_to(Adder(), auth=auth, policy=lambda *_: False)
        with CALC_V1Client(connection, auth=own_auth) as client, pytest.raises(AuthError) as raised:
            client.ADD(operands(5, 3))
        assert str(raised.value).startswith("ADD of program 0x31230000")
        has_advice = "auth=AuthSys.of_process()" in str(raised.value)
        assert has_advice != isinstance(own_auth or auth, AuthSys)
