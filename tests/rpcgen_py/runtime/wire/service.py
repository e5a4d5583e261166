"""The service for the conformance tests: calc, with handlers that misbehave on request.

    ADD         adds, but raises an exception if the sum is `FAILING_SUM`
    SUBTRACT    is declared, but not implemented
    MULTIPLY    does not reply (batching)

Version 2 exists only so that there is more than one version.
"""

from typing import Any

from rpcgen_py.runtime.generated import NO_REPLY
from rpcgen_py.runtime.programs.context import Context, Identity
from rpcgen_py.runtime.programs.program import Procedure
from sunrpc_calc._generated.calc import (
    CALC_V1AsyncServer,
    CALC_V1Server,
    CALC_V2AsyncServer,
    CALC_V2Server,
    operands,
)

PROGRAM = 0x31230000
ADD, SUBTRACT, MULTIPLY = 1, 2, 3
FAILING_SUM = 666
UNWANTED = 9999
"""The uid that `policy` rejects."""


def policy(identity: Identity, procedure: Procedure[..., object]) -> bool:
    """Reject a single user."""
    assert procedure.number != 0, "procedure 0 is exempt from policy"
    return identity.uid != UNWANTED


def _add(arg: operands) -> int:
    if arg.a + arg.b == FAILING_SUM:
        raise LookupError("this sum fails on purpose")
    return arg.a + arg.b


class Sync1(CALC_V1Server):
    def ADD(self, arg: operands, context: Context) -> int:
        return _add(arg)

    def MULTIPLY(self, arg: operands, context: Context) -> Any:
        return NO_REPLY


class Sync2(CALC_V2Server):
    pass


class Async1(CALC_V1AsyncServer):
    async def ADD(self, arg: operands, context: Context) -> int:
        return _add(arg)

    async def MULTIPLY(self, arg: operands, context: Context) -> Any:
        return NO_REPLY


class Async2(CALC_V2AsyncServer):
    pass
