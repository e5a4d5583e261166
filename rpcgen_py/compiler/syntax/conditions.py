"""An evaluator for the conditions of `#if`, which computes as gcc does on x86-64.

It replaces the evaluator of pcpp, which differs from C in division, unsigned numbers, characters
and nested `?:`.
"""

import codecs
import operator
import re
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import pcpp

from rpcgen_py.compiler.syntax.expressions import ARITHMETIC

_BITS: Final = 64

_PRECEDENCE: Final = {
    op: precedence
    for precedence, ops in enumerate(
        (",", "?", "||", "&&", "|", "^", "&", "== !=", "< <= > >=", "<< >>", "+ -", "* / %")
    )
    for op in ops.split()
}

_COMPARISONS: Final = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}

_NUMBER: Final = re.compile(r"(?i)(?:0x(?P<hex>[\da-f]+)|(?P<octal>0[0-7]*)|([1-9]\d*))[ul]*")
_CHARACTER: Final = re.compile(r"""L?'([ -\[\]-~]|\\[abfnrtv\\'"]|\\[0-3]?[0-7]{1,2}|\\x\w\w)'""")


class _Integer(NamedTuple):
    """A number of 64 bits. `number` is None if C does not define it, as for `1 / 0`."""

    number: int | None
    is_unsigned: bool = False

    def value(self) -> int:
        """Return the number to pcpp. Raises ValueError if there is none."""
        if self.number is None:
            raise ValueError("the result is undefined in C")
        return self.number


def evaluate_condition(
    tokens: Sequence[pcpp.Token], *, identifiers: Mapping[str, int | str], **_: object
) -> _Integer:
    """Evaluate a condition whose macros are expanded. Raises an exception if that fails.

    `identifiers` has the values of the remaining names, or a string if a value is unknown.
    """
    words = deque(
        str(identifiers[token.value]) if token.type == "CPP_ID" else token.value
        for token in tokens
        if token.type not in {"CPP_WS", "CPP_LINECONT"}
    )
    result = _parse_binary(words, 0)
    if words:
        raise ValueError(f"unexpected '{words[0]}'")
    return result


def _parse_binary(words: deque[str], min_precedence: int) -> _Integer:
    left = _parse_operand(words)
    while words and (precedence := _PRECEDENCE.get(words[0], -1)) >= min_precedence:
        if (op := words.popleft()) == "?":
            first, second = _parse_until(words, ":"), _parse_binary(words, precedence)
            number = None if left.number is None else (first if left.number else second).number
            left = _wrap(number, is_unsigned=first.is_unsigned or second.is_unsigned)
        else:
            left = _compute(op, left, _parse_binary(words, precedence + 1))
    return left


def _parse_until(words: deque[str], end: str) -> _Integer:
    result = _parse_binary(words, 0)
    if words.popleft() != end:
        raise ValueError(f"expected '{end}'")
    return result


def _parse_operand(words: deque[str]) -> _Integer:
    word = words.popleft()
    if word == "(":
        return _parse_until(words, ")")
    if word in {"+", "-", "!", "~"}:
        op, left = {"!": ("==", 0), "~": ("^", -1)}.get(word, (word, 0))
        return _compute(op, _Integer(left), _parse_operand(words))
    if match := _CHARACTER.fullmatch(word):
        code = ord(codecs.decode(match[1], "unicode_escape"))
        return _Integer(code - 256 if code > 127 and word[0] != "L" else code)
    if match := _NUMBER.fullmatch(word):
        number = int(
            match[match.lastindex or 0], 16 if match["hex"] else 8 if match["octal"] else 10
        )
        if number.bit_length() <= _BITS:
            return _Integer(number, "u" in word.lower() or number.bit_length() == _BITS)
    raise ValueError(f"expected a number, not '{word}'")


def _compute(op: str, left: _Integer, right: _Integer) -> _Integer:
    if op in {"&&", "||"}:
        decisive = left if left.number is None or bool(left.number) == (op == "||") else right
        return _Integer(None if decisive.number is None else int(decisive.number != 0))
    is_shift = op in {"<<", ">>"}
    is_unsigned = left.is_unsigned or (right.is_unsigned and not is_shift)
    a, b = (_wrap(operand.number, is_unsigned=is_unsigned).number for operand in (left, right))
    if op == ",":
        return right._replace(number=None if a is None else right.number)
    if op in _COMPARISONS:
        return _Integer(None if a is None or b is None else int(_COMPARISONS[op](a, b)))
    if a is None or b is None or (op in {"/", "%"} and not b) or (is_shift and not 0 <= b < _BITS):
        return _Integer(None, is_unsigned)
    return _wrap(ARITHMETIC[op](a, b), is_unsigned=is_unsigned)


def _wrap(number: int | None, *, is_unsigned: bool) -> _Integer:
    start = 0 if is_unsigned else -(1 << (_BITS - 1))
    return _Integer(
        None if number is None else (number - start) % (1 << _BITS) + start, is_unsigned
    )
