"""A parser and evaluator for constant expressions.

RFC 4506 only allows single numbers and names. But rpcgen passes expanded macros on to C, so this
module supports C's arithmetic, with integers of up to `MAX_BITS`.

The docstrings of parsing functions are rules of the grammar, as in the module `parser`.
"""

import operator
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from _sunrpc_stdlib.pickling import PicklableError
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.lexer import Cursor, ParseError, Token

MAX_BITS: Final = 512
MAX_OPERATORS: Final = 64
"""Maximum number of operators and parentheses in one expression."""

_PRECEDENCE: Final = {
    op: precedence
    for precedence, ops in enumerate(
        (("|",), ("^",), ("&",), ("<<", ">>"), ("+", "-"), ("*", "/", "%"))
    )
    for op in ops
}
"""The precedence of operators, as in C. `*` has the highest."""

ARITHMETIC: Final[dict[str, Callable[[int, int], int]]] = {
    "|": operator.or_,
    "^": operator.xor,
    "&": operator.and_,
    "<<": operator.lshift,
    ">>": operator.rshift,
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": lambda a, b: abs(a) // abs(b) * (1 if (a < 0) == (b < 0) else -1),
    "%": lambda a, b: abs(a) % abs(b) * (1 if a >= 0 else -1),
}
"""The binary operators. As in C, division truncates towards zero."""

_C_INTEGERS: Final = tuple(
    range(start, start + 2**bits) for bits in (32, 64) for start in (-(2 ** (bits - 1)), 0)
)
"""int, unsigned, long and unsigned long. C converts two operands to the later of their types."""

_ESCAPE: Final = re.compile(r"""\\([abfnrtv\\'"?]|[0-7]{1,3}|x[0-9a-fA-F]{1,2})?""")
_ESCAPES: Final = dict(zip("abfnrtv\\'\"?", "\a\b\f\n\r\t\v\\'\"?", strict=True))


class EvaluationError(PicklableError):
    """An expression cannot be evaluated. `depends_on_c` is true if a C compiler might succeed."""

    def __init__(
        self, expression: ast.Expression, message: str, *, depends_on_c: bool = False
    ) -> None:
        super().__init__(message)
        self.position = expression.position
        self.message = message
        self.depends_on_c = depends_on_c


# --------------------------------------------------------------------------- parsing


def parse_expression(cursor: Cursor, expected: str) -> ast.Expression:
    """expression = operand { operator operand }

    operator = "|" | "^" | "&" | "<<" | ">>" | "+" | "-" | "*" | "/" | "%"

    `expected` describes the expression, for the error message in case there is none.
    """
    return _Parser(cursor, expected).parse_binary(0)


def parse_name(cursor: Cursor, expected: str) -> ast.Name:
    """name = [ "::" ] identifier { "::" identifier }"""
    position = cursor.current.position
    absolute = cursor.accept("::")
    parts = [cursor.expect_name(expected).text]
    while cursor.accept("::"):
        parts.append(cursor.expect_name("a name after '::'").text)
    return ast.Name(tuple(parts), position, absolute)


class _Parser:
    def __init__(self, cursor: Cursor, expected: str) -> None:
        self.cursor = cursor
        self.expected = expected
        self.operators = 0

    def _count_operator(self, token: Token) -> None:
        self.operators += 1
        if self.operators > MAX_OPERATORS:
            message = f"expected an expression of at most {MAX_OPERATORS} operators"
            raise ParseError(token.position, message)

    def parse_binary(self, min_precedence: int) -> ast.Expression:
        """Parse operands joined by operators of at least `min_precedence`."""
        expression = self.parse_operand()
        while self.cursor.current.kind == "punctuator":
            token = self.cursor.current
            precedence = _PRECEDENCE.get(token.text, -1)
            if precedence < min_precedence:
                break
            self.cursor.advance()
            self._count_operator(token)
            right = self.parse_binary(precedence + 1)
            expression = ast.Binary(token.text, expression, right, token.position)
        return expression

    def parse_operand(self) -> ast.Expression:
        """operand = number | character | sizeof | name | unary operand | "(" expression ")"

        unary = "-" | "+" | "~"
        """
        cursor = self.cursor
        token = cursor.current
        if token.kind == "number":
            cursor.advance()
            return _parse_number(token)
        if token.kind == "character":
            cursor.advance()
            return ast.Number(_parse_character(token), token.position)
        if token.kind == "sizeof":
            cursor.advance()
            return ast.SizeOf(token.text, token.position)
        if cursor.is_at("-", "+", "~"):
            self._count_operator(cursor.advance())
            return ast.Unary(token.text, self.parse_operand(), token.position)
        if cursor.is_at("("):
            self._count_operator(cursor.advance())
            expression = self.parse_binary(0)
            cursor.expect(")", "')' after the expression")
            return expression
        return parse_name(cursor, self.expected)


def _parse_number(token: Token) -> ast.Number:
    digits = token.text.lower().rstrip("ul")
    base = 16 if digits.startswith("0x") else 8 if digits.startswith("0") and digits != "0" else 10
    suffix = token.text[len(digits) :].lower()
    return ast.Number(int(digits, base), token.position, is_bit_pattern=base != 10, suffix=suffix)


def unescape(token: Token) -> str:
    """Return the text of a string or character constant, with its escape sequences decoded.

    An escaped byte beyond ASCII becomes a surrogate, as in `os.fsdecode`.
    """

    def replace(match: re.Match[str]) -> str:
        code = match[1]
        if code is None:
            raise ParseError(token.position, "expected a C escape sequence after '\\'")
        if code in _ESCAPES:
            return _ESCAPES[code]
        byte = int(code[1:], 16) if code[0] == "x" else int(code, 8) & 0xFF  # as gcc truncates it
        return bytes([byte]).decode("ascii", "surrogateescape")

    return _ESCAPE.sub(replace, token.text)


def _parse_character(token: Token) -> int:
    text = unescape(token)
    if len(text) != 1:
        raise ParseError(token.position, "expected one character between the quotes")
    return ord(text) - 0xDC00 if "\udc80" <= text <= "\udcff" else ord(text)  # see `unescape`


def parse_constant(tokens: Sequence[Token]) -> ast.Expression | str | None:
    """Parse the tokens of a macro as an expression or a string. Return None for anything else."""
    cursor = Cursor(tokens)
    try:
        if cursor.current.kind == "string":
            value: ast.Expression | str = unescape(cursor.advance())
        else:
            value = parse_expression(cursor, "a value")
    except ParseError:
        return None
    return value if cursor.current.kind == "end" else None


# --------------------------------------------------------------------------- evaluation


def names_in(expression: ast.Expression) -> Iterator[ast.Name]:
    """Yield the names that an expression uses, from left to right."""
    match expression:
        case ast.Name():
            yield expression
        case ast.Unary(operand=operand):
            yield from names_in(operand)
        case ast.Binary(left=left, right=right):
            yield from names_in(left)
            yield from names_in(right)


def evaluate(expression: ast.Expression, lookup: Callable[[ast.Name | ast.SizeOf], int]) -> int:
    """Evaluate an expression, calling `lookup` to resolve names and `sizeof`.

    Raises `EvaluationError`. Exceptions from `lookup` propagate.
    """
    match expression:
        case ast.Name() | ast.SizeOf():
            return lookup(expression)
        case ast.Number(value=value):
            return value
        case ast.Unary(op=op, operand=operand):
            value = evaluate(operand, lookup)
            return {"-": -value, "+": value, "~": ~value}[op]
        case ast.Binary(left=left, right=right):
            return _compute(expression, evaluate(left, lookup), evaluate(right, lookup))


def _compute(expression: ast.Binary, left: int, right: int) -> int:
    op = expression.op
    if op in {"/", "%"} and right == 0:
        raise EvaluationError(expression, "division by zero")
    if op in {"<<", ">>"} and not 0 <= right <= MAX_BITS:
        message = f"expected a shift by 0 to {MAX_BITS} bits, not by {right}"
        raise EvaluationError(expression, message)
    value = ARITHMETIC[op](left, right)
    if value.bit_length() > MAX_BITS:
        raise EvaluationError(expression, f"the value has more than {MAX_BITS} bits")
    return value


def evaluate_in_c(
    expression: ast.Expression, lookup: Callable[[ast.Name | ast.SizeOf], int]
) -> int:
    """Evaluate an expression like `evaluate`, but with C's integers of 32 and 64 bits."""

    def compute(node: ast.Expression) -> tuple[int, int]:
        """Return the value, and the index of its type in `_C_INTEGERS`."""
        match node:
            case ast.Number():
                return node.value, _rank_of(node)
            case ast.SizeOf():
                return lookup(node), 3
            case ast.Name():
                value = lookup(node)
                if node is not expression and value not in _C_INTEGERS[0]:
                    message = f"'{node}' does not fit in an int, so its type in C is unknown"
                    raise EvaluationError(node, message, depends_on_c=True)
                return value, 0
            case ast.Unary():
                value, rank = compute(node.operand)
                return _wrap({"-": -value, "+": value, "~": ~value}[node.op], rank), rank
            case ast.Binary():
                (left, rank), (right, right_rank) = compute(node.left), compute(node.right)
                if node.op not in {"<<", ">>"}:
                    rank = max(rank, right_rank)
                elif not 0 <= right < (64 if rank > 1 else 32):
                    raise EvaluationError(node, f"C does not define a shift by {right} bits here")
                return _wrap(_compute(node, _wrap(left, rank), _wrap(right, rank)), rank), rank

    return compute(expression)[0]


def _rank_of(number: ast.Number) -> int:
    """Return the index of a number's type in `_C_INTEGERS`."""
    for rank in (1, 3) if "u" in number.suffix else range(4) if number.is_bit_pattern else (0, 2):
        if number.value in _C_INTEGERS[rank] and (rank > 1 or "l" not in number.suffix):
            return rank
    raise EvaluationError(number, f"{number.value} is too large for C")


def _wrap(value: int, rank: int) -> int:
    values = _C_INTEGERS[rank]
    return (value - values.start) % (values.stop - values.start) + values.start
