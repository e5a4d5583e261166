"""The values of constants.

A constant can use others that are defined later. Dependencies are resolved without recursion, since
their chain can have any length.

A `%#define` can also contain C's `sizeof`. Its value is not computed for types with a pointer, a
`long` or a `quadruple`, whose sizes depend on the machine.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.diagnostics import Report
from rpcgen_py.compiler.semantics.scope import Scope
from rpcgen_py.compiler.semantics.symbols import Symbol, Table
from rpcgen_py.compiler.source import Position
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.expressions import EvaluationError, evaluate, evaluate_in_c, names_in
from rpcgen_py.compiler.syntax.passthrough import parse_c_type

MAX_NESTING: Final = 40
"""Maximum depth of types whose size is computed."""

_INT_MIN: Final = -(1 << 31)
_INT_MAX: Final = (1 << 31) - 1
_WORD_RANGE: Final = 1 << 32


class _NoValueError(Exception):
    """A name without a value. If that is an error, it has been reported."""


class Constants:
    """The values of symbols, computed on demand.

    The names in an expression are resolved in the scope where it appears: `namespace`, in the
    module whose symbols are in `table`.
    """

    def __init__(self, scope: Scope, report: Report) -> None:
        self._scope = scope
        self._report = report
        self._values: dict[Symbol, int | None] = {}
        self._sizes = _Sizes(scope, self)

    def evaluate(
        self, expression: ast.Expression, namespace: tuple[str, ...], table: Table
    ) -> int | None:
        """Return the value of an expression. Reports an error and returns None if it has none."""
        for name in names_in(expression):
            for meaning in self._scope.find_constants(name, namespace, table):
                if isinstance(meaning, Symbol):
                    self.evaluate_symbol(meaning)
        return self._compute_expression(expression, namespace, table)

    def evaluate_symbol(self, symbol: Symbol) -> int | None:
        """Return the value of a constant, an enum member, or the number of a program.

        Reports an error and returns None if it has no value.
        """
        stack = [symbol]
        active: set[Symbol] = set()
        while stack:
            current = stack[-1]
            if current in self._values:
                active.discard(stack.pop())
                continue
            pending = [used for used in self._dependencies(current) if used not in self._values]
            if not pending:
                self._values[current] = self._compute_symbol(current)
            elif not active.isdisjoint([current, *pending]):
                message = f"the value of '{current.name}' depends on itself"
                self._report.add(current.position, message)
                self._values[current] = None
            else:
                active.add(current)
                stack.extend(pending)
        return self._values[symbol]

    def evaluate_c_macro(self, name: str, table: Table) -> int | None:
        """Return the value of a name in C, or None if it has none. That is no error."""
        if (value := self._scope.c_definitions(table).values.get(name)) is not None:
            return value
        meaning = self._scope.find_c_macro(name, table)
        if not isinstance(meaning, Symbol):
            return meaning
        node = ast.Const(name, "", meaning.position, is_define=True)
        return self.evaluate_symbol(replace(meaning, node=node))

    def check_c_macros(self, table: Table) -> None:
        """Report each constant or enum member to which a macro of C may give another value."""
        has_header = self._scope.has_c_header(table.module)
        for symbol in table.symbols.values():
            name = symbol.name
            if symbol.kind != "constant" or not (has_header or name in table.c_defines):
                continue
            definitions = self._scope.c_definitions(table)
            is_own = name in table.c_defines and (
                name in definitions.macros or name in definitions.redefined
            )
            if not (is_own or name in definitions.late) or definitions.macros.get(name) == name:
                continue
            value, c_value = self.evaluate_symbol(symbol), self.evaluate_c_macro(name, table)
            if value not in {None, c_value}:
                other = "may have another value" if c_value is None else c_value
                place = "a %#define" if name in table.c_defines else "a C header"
                message = f"'{name}' is {value} here, but {other} in {place}; remove one"
                self._report.add(symbol.position, message)

    def _dependencies(self, symbol: Symbol) -> list[Symbol]:
        """Return the symbols that the value of `symbol` depends on."""
        if symbol.expression is None:
            previous = _previous(symbol)
            return [previous] if previous else []
        symbols: list[Symbol] = []
        for name in names_in(symbol.expression):
            quiet = symbol.is_define
            meanings = self._scope.find_constants(name, symbol.namespace, symbol.table, quiet=quiet)
            symbols += [meaning for meaning in meanings if isinstance(meaning, Symbol)]
        return symbols

    def _compute_symbol(self, symbol: Symbol) -> int | None:
        """Return the value of a symbol whose dependencies have been computed."""
        if symbol.expression is None:
            # A constant without an expression is a string.
            return self._next_member_value(symbol) if symbol.is_enum_member else None
        value = self._compute_expression(symbol.expression, symbol.namespace, symbol.table, symbol)
        if value is None or not symbol.is_enum_member:
            return value
        return self._to_signed(symbol, symbol.expression, value)

    def _next_member_value(self, symbol: Symbol) -> int | None:
        """Return the value of an enum member without an expression: the previous one plus one."""
        previous = _previous(symbol)
        if previous is None:
            return 0
        value = self._values[previous]
        if value == _INT_MAX:
            self._report_overflow(symbol, symbol.position, value + 1)
            return None
        return None if value is None else value + 1

    def _to_signed(self, symbol: Symbol, expression: ast.Expression, value: int) -> int | None:
        """Return the value of an enum member as a signed 32-bit integer.

        A number such as 0x80000000 stands for its bits, so it becomes negative.
        """
        if _INT_MIN <= value <= _INT_MAX:
            return value
        plain_number = isinstance(expression, ast.Number) and not expression.is_bit_pattern
        if 0 <= value < _WORD_RANGE and not plain_number:
            return value - _WORD_RANGE
        self._report_overflow(symbol, expression.position, value)
        return None

    def _report_overflow(self, symbol: Symbol, position: Position, value: int) -> None:
        message = f"the enum value {value} of '{symbol.name}' does not fit in 32 signed bits"
        self._report.add(position, message)

    def _compute_expression(
        self,
        expression: ast.Expression,
        namespace: tuple[str, ...],
        table: Table,
        owner: Symbol | None = None,
    ) -> int | None:
        quiet = owner is not None and owner.is_define

        def lookup(name: ast.Name | ast.SizeOf) -> int:
            if isinstance(name, ast.SizeOf):
                return self._sizes.size_of(name, namespace, table)
            meanings = self._scope.find_constants(name, namespace, table, quiet=quiet)
            values = {
                meaning if isinstance(meaning, int) else self._values.get(meaning)
                for meaning in meanings
            }
            value = values.pop() if len(values) == 1 else None
            if value is None:
                if not quiet:
                    symbols = [meaning for meaning in meanings if isinstance(meaning, Symbol)]
                    self._report_no_value(name, symbols)
                raise _NoValueError
            return value

        try:
            return (evaluate_in_c if owner and owner.is_c_macro else evaluate)(expression, lookup)
        except EvaluationError as error:
            advice = f"; set it with -D {owner.name}=VALUE" if owner and error.depends_on_c else ""
            if not quiet:
                self._report.add(error.position, f"{error.message}{advice}")
        except _NoValueError:
            pass
        return None

    def _report_no_value(self, name: ast.Name, symbols: Sequence[Symbol]) -> None:
        """Report that `name` is a string, or matches enum members with different values.

        Any other reason has already been reported.
        """
        values = {
            f"{symbol.node.name}::{symbol.name}": self._values.get(symbol) for symbol in symbols
        }
        node = symbols[0].node if symbols else None
        if isinstance(node, ast.Const) and isinstance(node.value, str):
            self._report.add(name.position, f"expected a number, but '{name}' is a string")
        elif len(values) > 1 and None not in values.values():
            meanings = ", ".join(f"{member} is {value}" for member, value in values.items())
            self._report.add(
                name.position, f"'{name}' is ambiguous: {meanings}; write one of these"
            )


def _previous(symbol: Symbol) -> Symbol | None:
    """Return the enum member before `symbol`, or None if it is the first."""
    if symbol.member_index <= 0:
        return None
    return symbol.table.members[symbol.node][symbol.member_index - 1]


class _Layout(NamedTuple):
    """The size and alignment of a type in C, in bytes."""

    size: int
    alignment: int

    @staticmethod
    def of_struct(fields: Iterable[_Layout]) -> _Layout:
        """Return the layout of these fields, one after the other."""
        end, alignment = 0, 1
        for field in fields:
            end += -end % field.alignment + field.size  # `-end % n` is the padding to a multiple
            alignment = max(alignment, field.alignment)
        return _Layout(end + -end % alignment, alignment)

    @staticmethod
    def of_union(fields: Sequence[_Layout]) -> _Layout:
        """Return the layout of these fields, all at the same offset."""
        alignment = max((field.alignment for field in fields), default=1)
        size = max((field.size for field in fields), default=0)
        return _Layout(size + -size % alignment, alignment)


class _UnknownSizeError(Exception):
    """The size of a type depends on the machine, or is unknown. The message is the reason."""


_INT_LAYOUT: Final = _Layout(4, 4)


class _Sizes:
    """The sizes of C types, as the header that rpcgen writes declares them."""

    def __init__(self, scope: Scope, constants: Constants) -> None:
        self._scope = scope
        self._constants = constants
        self._layouts: dict[Symbol, _Layout] = {}
        self._active: set[Symbol] = set()

    def size_of(self, expression: ast.SizeOf, namespace: tuple[str, ...], table: Table) -> int:
        """Return the value of a `sizeof`. Raises `EvaluationError` if it is unknown."""
        name = ast.Name((expression.type,), expression.position)
        type_ = parse_c_type(expression.type, expression.position) or name
        try:
            return self._specifier_layout(type_, namespace, table).size
        except _UnknownSizeError as reason:
            message = f"sizeof({expression.type}) is unknown: {reason}"
            raise EvaluationError(expression, message, depends_on_c=True) from None

    def _specifier_layout(
        self, specifier: ast.Specifier, namespace: tuple[str, ...], table: Table
    ) -> _Layout:
        builtin = specifier
        if isinstance(specifier, ast.Name):
            meaning = self._scope.find_known_type(specifier, namespace, table)
            if isinstance(meaning, Symbol):
                return self._symbol_layout(meaning)
            if not isinstance(meaning, ast.BuiltinType):
                raise _UnknownSizeError(f"'{specifier}' is not defined here")
            builtin = meaning
        match builtin:
            case ast.BuiltinType(is_long=True):
                raise _UnknownSizeError("a long has 4 or 8 bytes, depending on the machine")
            case ast.BuiltinType(type=ir.Integer(bits=bits) | ir.Float(bits=bits)):
                return _Layout(bits // 8, bits // 8)
            case ast.BuiltinType(type=ir.Bool()):
                return _INT_LAYOUT
            case _:
                raise _UnknownSizeError("the size of a quadruple depends on the machine")

    def _symbol_layout(self, symbol: Symbol) -> _Layout:
        if symbol in self._active or len(self._active) > MAX_NESTING:
            raise _UnknownSizeError(f"'{symbol.name}' contains itself, or is nested too deeply")
        if symbol not in self._layouts:
            self._active.add(symbol)
            try:
                self._layouts[symbol] = self._compute_layout(symbol)
            finally:
                self._active.remove(symbol)
        return self._layouts[symbol]

    def _compute_layout(self, symbol: Symbol) -> _Layout:
        def layout(declaration: ast.Declaration) -> _Layout:
            return self._declaration_layout(declaration, symbol)

        match symbol.node:
            case ast.Struct(fields=fields):
                return _Layout.of_struct(map(layout, fields))
            case ast.Union(discriminant=discriminant, arms=arms):
                arm_fields = [arm.declaration for arm in arms if arm.declaration.name]
                content = _Layout.of_union([layout(field) for field in arm_fields])
                return _Layout.of_struct([layout(discriminant), content])
            case ast.Typedef(declaration=declaration):
                return layout(declaration)
            case _:
                return _INT_LAYOUT  # an enum

    def _declaration_layout(self, declaration: ast.Declaration, owner: Symbol) -> _Layout:
        if declaration.shape in {"optional", "variable"}:
            raise _UnknownSizeError(
                f"'{owner.name}' has a pointer, whose size depends on the machine"
            )
        count = 1
        if declaration.size is not None:
            value = self._constants.evaluate(declaration.size, owner.namespace, owner.table)
            if value is None:
                raise _UnknownSizeError(f"the length of '{declaration.name}' is unknown")
            count = value
        if isinstance(declaration.specifier, ast.Bytes):
            return _Layout(count, 1)
        element = self._specifier_layout(declaration.specifier, owner.namespace, owner.table)
        return element._replace(size=element.size * count)
