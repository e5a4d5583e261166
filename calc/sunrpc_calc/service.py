"""The calculator's procedures.

Version 1 returns an `int`. If the result does not fit, the call fails with SYSTEM_ERR, because a
wrong number would be worse. Version 2 returns a union, which can say why there is no result.
"""

from rpcgen_py import Context
from rpcgen_py.errors import RemoteSystemError

from ._generated import calc


def _fits_int(number: int) -> bool:
    """Return whether a number fits in an XDR `int` (RFC 4506 §4.1)."""
    return -(2**31) <= number < 2**31


def _check_int(number: int) -> int:
    """Return a version 1 result. Raises `RemoteSystemError` if it does not fit in an `int`."""
    if not _fits_int(number):
        raise RemoteSystemError(
            f"{number} does not fit in an int; version 2 reports this to the client"
        )
    return number


def _to_answer(number: int) -> calc.answer:
    """Return a version 2 result, or an overflow if it does not fit in an `int`."""
    return calc.answer_CALC_OK(number) if _fits_int(number) else calc.answer_CALC_OVERFLOW()


class Calculator1(calc.CALC_V1Server):
    """Version 1."""

    def ADD(self, arg: calc.operands, context: Context) -> int:
        return _check_int(arg.a + arg.b)

    def SUBTRACT(self, arg: calc.operands, context: Context) -> int:
        return _check_int(arg.a - arg.b)

    def MULTIPLY(self, arg: calc.operands, context: Context) -> int:
        return _check_int(arg.a * arg.b)


class Calculator2(calc.CALC_V2Server):
    """Version 2."""

    def ADD(self, arg: calc.operands, context: Context) -> calc.answer:
        return _to_answer(arg.a + arg.b)

    def SUBTRACT(self, arg: calc.operands, context: Context) -> calc.answer:
        return _to_answer(arg.a - arg.b)

    def MULTIPLY(self, arg: calc.operands, context: Context) -> calc.answer:
        return _to_answer(arg.a * arg.b)

    def DIVIDE(self, arg: calc.operands, context: Context) -> calc.answer:
        if arg.b == 0:
            return calc.answer_CALC_DIVISION_BY_ZERO()
        quotient = abs(arg.a) // abs(arg.b)  # rounds towards zero, as in C
        return _to_answer(quotient if (arg.a < 0) == (arg.b < 0) else -quotient)
