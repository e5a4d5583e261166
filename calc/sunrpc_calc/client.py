"""A client for the calculator. To run it: `python -m sunrpc_calc.client localhost add 5 3`."""

import sys
from typing import Any

from rpcgen_py import AuthSys
from rpcgen_py.errors import NotSentError, ProgramMismatchError

from ._generated import calc


class NoResultError(Exception):
    """The server replied that there is no result."""


def calculate(host: str, operation: str, a: int, b: int, **options: Any) -> int:
    """Add, subtract, multiply or divide on `host`, whose rpcbind knows the server's port.

    `options` are those of a generated client, such as `auth`, `port` and `timeout`. Raises
    `NoResultError` for an overflow or a division by zero, and `RpcError` if the call fails.
    """
    arguments = calc.operands(a, b)
    try:
        with calc.CALC_V2Client(host, **options) as client:
            procedures = {
                "add": client.ADD,
                "subtract": client.SUBTRACT,
                "multiply": client.MULTIPLY,
                "divide": client.DIVIDE,
            }
            answer = procedures[operation](arguments)
    except NotSentError, ProgramMismatchError:
        # The call was not executed, so try version 1. That also helps if version 2 is unreachable,
        # because a server that has crashed leaves its entry in rpcbind.
        if operation not in {"add", "subtract", "multiply"}:  # all that version 1 has
            raise
        with calc.CALC_V1Client(host, **options) as old:
            old_procedures = {"add": old.ADD, "subtract": old.SUBTRACT, "multiply": old.MULTIPLY}
            return old_procedures[operation](arguments)
    match answer:
        case calc.answer_CALC_OK(value=value):
            return value
        case calc.answer_CALC_OVERFLOW():
            raise NoResultError("overflow: the result does not fit in 32 bits")
        case calc.answer_CALC_DIVISION_BY_ZERO():
            raise NoResultError(f"division by zero: {a} / 0 has no result")
        case calc.answer_default(status=status, message=message):  # from a newer server
            raise NoResultError(f"the server returned status {status}: {message}")


if __name__ == "__main__":
    host, operation, a, b = sys.argv[1:]
    print(calculate(host, operation, int(a), int(b), auth=AuthSys.of_process()))
