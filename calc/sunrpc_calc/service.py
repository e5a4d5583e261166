"""The calculator's procedures.

Version 1 returns an `int`. If the result does not fit, the call fails with SYSTEM_ERR, because a
wrong number would be worse. Version 2 returns a union, which can say why there is no result.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from rpcgen_py.errors import RemoteSystemError

from ._generated.calc import (
    CALC_V1Server,
    CALC_V2Server,
    answer_CALC_DIVISION_BY_ZERO,
    answer_CALC_OK,
    answer_CALC_OVERFLOW,
)

if TYPE_CHECKING:
    from rpcgen_py import Context

    from ._generated.calc import answer, operands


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


def _to_answer(number: int) -> answer:
    """Return a version 2 result, or an overflow if it does not fit in an `int`."""
    return answer_CALC_OK(number) if _fits_int(number) else answer_CALC_OVERFLOW()


class Calculator1(CALC_V1Server):
    """Version 1."""

    def ADD(self, arg: operands, context: Context) -> int:
        return _check_int(arg.a + arg.b)

    def SUBTRACT(self, arg: operands, context: Context) -> int:
        return _check_int(arg.a - arg.b)

    def MULTIPLY(self, arg: operands, context: Context) -> int:
        return _check_int(arg.a * arg.b)


class Calculator2(CALC_V2Server):
    """Version 2."""

    def ADD(self, arg: operands, context: Context) -> answer:
        return _to_answer(arg.a + arg.b)

    def SUBTRACT(self, arg: operands, context: Context) -> answer:
        return _to_answer(arg.a - arg.b)

    def MULTIPLY(self, arg: operands, context: Context) -> answer:
        return _to_answer(arg.a * arg.b)

    def DIVIDE(self, arg: operands, context: Context) -> answer:  # rounds towards zero, as in C
        if arg.b == 0:
            return answer_CALC_DIVISION_BY_ZERO()
        quotient = abs(arg.a) // abs(arg.b)
        return _to_answer(quotient if (arg.a < 0) == (arg.b < 0) else -quotient)
