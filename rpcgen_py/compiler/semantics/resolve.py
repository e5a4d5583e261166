"""The resolver, which checks the definitions of a module and resolves the names in them."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.semantics.constants import Constants
from rpcgen_py.compiler.semantics.scope import ExternalName, Scope, TypeMeaning
from rpcgen_py.compiler.semantics.symbols import ADVICE_TO_SCOPE, Symbol, Table
from rpcgen_py.compiler.syntax import ast
from rpcgen_py.compiler.syntax.modules import ModuleSource

type _NamedPart = ast.Declaration | ast.Version | ast.Procedure


class ResolvedModule:
    """The resolved definitions of a module, and the modules that it uses.

    Definitions with errors are omitted. Those errors have already been reported.
    """

    def __init__(self, table: Table) -> None:
        self.table = table
        self.definitions: list[ir.Definition] = []
        self.pass_through: list[ir.PassThrough] = []
        self.uses: list[Table] = []

    @property
    def source(self) -> ModuleSource:
        """The parsed `.x` file."""
        return self.table.module

    def mark_open_enums(self, *, mark_all: bool) -> None:
        """Mark enums as accepting unknown values: all, or those with a non-member union case."""
        self.definitions = [
            replace(definition, open=True)
            if isinstance(definition, ir.Enum)
            and (mark_all or definition.name in self.table.open_enums)
            else definition
            for definition in self.definitions
        ]


class ModuleResolver:
    """The translation of one module's definitions to their resolved form."""

    def __init__(self, table: Table, scope: Scope, constants: Constants) -> None:
        self.table = table
        self.constants = constants
        self.report = scope.report
        self.types = _Types(table, scope, constants)
        self.unions = _Unions(table, self.types, constants, scope)

    def run(self) -> ResolvedModule:
        """Resolve all definitions of one module, and report errors."""
        resolved = ResolvedModule(self.table)
        sort_keys: list[tuple[int, int]] = []
        duplicates = self._find_duplicates()
        # `outer` is the definition in the source that contains `node`, or `node` itself.
        for node, outer in self.table.lifted:
            definition = None if node in duplicates else self._resolve_definition(node)
            if definition is not None:
                resolved.definitions.append(definition)
                sort_keys.append(self.table.module.sort_key(outer.position))
        self._check_shared_members()
        self.constants.check_c_macros(self.table)
        for external in self.types.externals.values():
            resolved.definitions.insert(0, external)
            sort_keys.insert(0, (-1, 0))  # before everything in the source
        resolved.pass_through = self._pass_through(sort_keys)
        resolved.uses = list(self.types.used.values())
        return resolved

    def _resolve_definition(self, node: ast.Definition) -> ir.Definition | None:
        """Resolve one definition. Returns None if it has no resolved form."""
        name = self.table.ir_names[node]
        match node:
            case ast.Const():
                return self._resolve_const(node, name)
            case ast.Enum():
                return self._resolve_enum(node, name)
            case ast.Struct():
                return self._resolve_struct(node, name)
            case ast.Union():
                return self.unions.resolve_union(node, name)
            case ast.Typedef():
                type_ = self.types.declared_type(node.declaration, node.namespace)
                return None if type_ is None else ir.Typedef(name, type_, doc=node.doc)
            case ast.Program():
                return self._resolve_program(node, name)

    # ------------------------------------------------------------------ constants and types

    def _resolve_const(self, node: ast.Const, name: str) -> ir.Const | None:
        symbol = self.table.symbols[*node.namespace, node.name]
        if symbol.node is not node:  # an earlier definition has the name
            return None
        value = (
            node.value if isinstance(node.value, str) else self.constants.evaluate_symbol(symbol)
        )
        return None if value is None else ir.Const(name, value, node.doc)

    def _resolve_enum(self, node: ast.Enum, name: str) -> ir.Enum:
        members: list[ir.EnumMember] = []
        for member, symbol in zip(node.members, self.table.members[node], strict=True):
            value = self.constants.evaluate_symbol(symbol)
            if value is not None:
                members.append(ir.EnumMember(member.name, value, member.doc))
        return ir.Enum(name, tuple(members), node.doc)

    def _find_duplicates(self) -> set[ast.Definition]:
        """Return the typedefs and constants that are equal to an earlier one of the same name."""
        duplicates: set[ast.Definition] = set()
        for first, second in self.table.possible_duplicates:
            meaning = self._meaning(first.node)
            if meaning is None or meaning != self._meaning(second.node):
                self.table.report_duplicate(first, second)
                continue
            duplicates.add(second.node)
            line = first.position.line
            message = f"duplicate definition of '{second.name}', same as in line {line}; remove one"
            self.report.warn(second.position, message)
        return duplicates

    def _meaning(self, node: ast.Definition) -> ir.Type | int | str | None:
        """Return the type of a typedef or the value of a constant."""
        if isinstance(node, ast.Typedef):
            return self.types.declared_type(node.declaration, node.namespace)
        if not isinstance(node, ast.Const):
            return None
        if isinstance(node.value, str):
            return node.value
        return self.constants.evaluate(node.value, node.namespace, self.table)

    def _check_shared_members(self) -> None:
        """Report members of different enums that have the same name, but not the same value."""
        for first, second in self.table.shared_members:
            first_value = self.constants.evaluate_symbol(first)
            second_value = self.constants.evaluate_symbol(second)
            if first_value is None or second_value is None:
                continue
            if first_value != second_value:
                message = (
                    f"duplicate name '{second.name}': it is {second_value} here, "
                    f"but {first_value} in line {first.position.line}{ADVICE_TO_SCOPE}"
                )
                self.report.add(second.position, message)

    def _check_unique(self, kind: str, parts: Sequence[_NamedPart]) -> None:
        """Report the parts that have the name of an earlier one."""
        lines: dict[str, int] = {}
        for part in parts:
            if part.name in lines:
                message = f"duplicate {kind} '{part.name}': the first is in line {lines[part.name]}"
                self.report.add(part.position, message)
            lines.setdefault(part.name, part.position.line)

    def _resolve_struct(self, node: ast.Struct, name: str) -> ir.Struct | None:
        fields: list[ir.Field] = []
        self._check_unique("field", node.fields)
        for field in node.fields:
            type_ = self.types.declared_type(field, node.namespace)
            if type_ is not None:
                fields.append(ir.Field(field.name, type_, field.doc))
        return ir.Struct(name, tuple(fields), doc=node.doc)

    # ------------------------------------------------------------------ programs, RFC 5531 §12.3

    def _resolve_program(self, node: ast.Program, name: str) -> ir.Program | None:
        number = self.types.evaluate_number(node.number, node.namespace)
        versions = tuple(
            ir.Version(
                version.name, value, self._resolve_procedures(version, node.namespace), version.doc
            )
            for version, value in self._resolve_numbers("version", node.versions, node.namespace)
        )
        return None if number is None else ir.Program(name, number, versions, node.doc)

    def _resolve_procedures(
        self, version: ast.Version, namespace: tuple[str, ...]
    ) -> tuple[ir.Procedure, ...]:
        procedures: list[ir.Procedure] = []
        for procedure, number in self._resolve_numbers("procedure", version.procedures, namespace):
            result = self.types.declared_type(procedure.result, namespace)
            parameters: list[ir.Parameter] = []
            names: set[str] = set()
            for argument in procedure.arguments:
                if argument.name in names:
                    self.report.add(argument.position, f"duplicate argument '{argument.name}'")
                names.update(filter(None, [argument.name]))
                type_ = self.types.declared_type(argument, namespace)
                if type_ is not None:
                    parameters.append(ir.Parameter(argument.name or None, type_))
            if result is not None:
                procedures.append(
                    ir.Procedure(procedure.name, number, tuple(parameters), result, procedure.doc)
                )
        return tuple(procedures)

    def _resolve_numbers[NumberedT: (ast.Version, ast.Procedure)](
        self, kind: str, parts: Sequence[NumberedT], namespace: tuple[str, ...]
    ) -> list[tuple[NumberedT, int]]:
        """Return each part with its number. Reports duplicate names and numbers."""
        self._check_unique(kind, parts)
        numbers: dict[int, str] = {}
        numbered_parts: list[tuple[NumberedT, int]] = []
        for part in parts:
            number = self.types.evaluate_number(part.number, namespace)
            if number in numbers:
                message = f"duplicate {kind} number {number}: '{numbers[number]}' already has it"
                self.report.add(part.number.position, message)
            elif number is not None:
                numbers[number] = part.name
                numbered_parts.append((part, number))
        return numbered_parts

    # ------------------------------------------------------------------ % lines

    def _pass_through(self, sort_keys: list[tuple[int, int]]) -> list[ir.PassThrough]:
        """Return the runs of adjacent `%` lines. `sort_keys` locate the definitions."""
        runs: list[tuple[int, list[str]]] = []
        next_line = None
        for percent in self.table.module.percent:
            source, line = percent.position.source, percent.position.line
            sort_key = self.table.module.sort_key(percent.position)
            definition_index = sum(1 for definition_key in sort_keys if definition_key < sort_key)
            last_index, last_lines = runs[-1] if runs else (-1, [])
            if (source, line) == next_line and last_index == definition_index:
                last_lines.extend(percent.lines)
            else:
                runs.append((definition_index, list(percent.lines)))
            next_line = (source, line + len(percent.lines))
        return [ir.PassThrough(tuple(lines), index) for index, lines in runs]


_WORD_MAX: Final = (1 << 32) - 1


class _Types:
    """The resolver of one module's declarations. It records the modules that they refer to."""

    def __init__(self, table: Table, scope: Scope, constants: Constants) -> None:
        self._table = table
        self._scope = scope
        self._constants = constants
        self._report = scope.report
        self.used: dict[int, Table] = {}
        self.externals: dict[str, ir.External] = {}

    def declared_type(
        self, declaration: ast.Declaration, namespace: tuple[str, ...]
    ) -> ir.Type | None:
        """Return the type of a declaration. Reports an error and returns None if it is invalid."""
        size = None
        if declaration.size is not None:
            size = self.evaluate_number(declaration.size, namespace, "a size")
            if size is None:
                return None
        specifier = declaration.specifier
        if isinstance(specifier, ast.Bytes):
            if declaration.shape == "fixed":
                return ir.FixedOpaque(size or 0)
            return ir.String(size) if specifier.keyword == "string" else ir.Opaque(size)
        element = self._specifier_type(specifier, namespace)
        return None if element is None else _apply_shape(element, declaration.shape, size)

    def evaluate_number(
        self, expression: ast.Expression, namespace: tuple[str, ...], kind: str = "a number"
    ) -> int | None:
        """Return the number of a program, version or procedure, or the size of an array.

        Reports an error and returns None if it is invalid.
        """
        value = self._constants.evaluate(expression, namespace, self._table)
        if value is not None and not 0 <= value <= _WORD_MAX:
            message = f"expected {kind} from 0 to {_WORD_MAX}, not {value}"
            self._report.add(expression.position, message)
            return None
        return value

    def _specifier_type(
        self, specifier: ast.Specifier, namespace: tuple[str, ...]
    ) -> ir.Type | None:
        if isinstance(specifier, ast.BuiltinType):
            return specifier.type
        if not isinstance(specifier, ast.Name):
            raise TypeError(f"a declaration still has a nested type: {specifier}")
        meaning = self._scope.find_type(specifier, namespace, self._table)
        if isinstance(meaning, Symbol):
            self.used.setdefault(id(meaning.table), meaning.table)
            return meaning.ref
        if isinstance(meaning, ExternalName):
            module, _, type_name = self._scope.externals[meaning.name].rpartition(".")
            self.externals[meaning.name] = ir.External(meaning.name, module, type_name)
            return ir.Ref(self._table.module.name, meaning.name)
        return meaning

    # ------------------------------------------------------------------ discriminants

    def resolve_discriminant(
        self, declaration: ast.Declaration, namespace: tuple[str, ...]
    ) -> ir.Integer | ir.Bool | Symbol | None:
        """Return the type of a discriminant: the symbol of an enum, an integer or a bool.

        Typedefs are followed. Reports an error and returns None for any other type.
        """
        table = self._table
        seen: set[Symbol] = set()
        meaning: ast.Specifier | TypeMeaning | None = declaration.specifier
        while isinstance(meaning, ast.Name):
            meaning = self._scope.find_type(meaning, namespace, table)
            match meaning:
                case None | Symbol(node=ast.Enum()):
                    return meaning
                case Symbol(node=ast.Typedef(target)) if target.shape == "plain":
                    if meaning not in seen:
                        seen.add(meaning)
                        table, namespace = meaning.table, meaning.namespace
                        meaning = target.specifier
        type_ = meaning.type if isinstance(meaning, ast.BuiltinType) else meaning
        if isinstance(type_, ir.Integer | ir.Bool):
            return type_
        message = "expected an integer, an enum or a bool to switch on"
        self._report.add(declaration.position, message)
        return None


def _apply_shape(element: ir.Type, shape: ast.Shape, size: int | None) -> ir.Type:
    match shape:
        case "plain":
            return element
        case "optional":
            return ir.Optional(element)
        case "fixed":
            return ir.FixedArray(element, size or 0)
        case "variable":
            return ir.Array(element, size)


type _Switch = ir.Integer | ir.Bool | Symbol
"""The type of a discriminant after following typedefs. An enum is represented by its symbol."""

_WORD_BITS: Final = 32


class _Unions:
    """The resolver of one module's unions."""

    def __init__(self, table: Table, types: _Types, constants: Constants, scope: Scope) -> None:
        self._table = table
        self._types = types
        self._constants = constants
        self._scope = scope
        self._report = scope.report
        self._members: dict[Symbol, dict[str, Symbol]] = {}
        self._member_values: dict[Symbol, set[int | None]] = {}

    def resolve_union(self, node: ast.Union, name: str) -> ir.Union | None:
        """Resolve a union. Reports an error and returns None if its discriminant is wrong."""
        switch = self._types.resolve_discriminant(node.discriminant, node.namespace)
        discriminant = self._types.declared_type(node.discriminant, node.namespace)
        arms: list[ir.Arm] = []
        default: ir.Arm | None = None
        seen: dict[int, ast.Case] = {}
        if not node.arms:
            self._report.add(node.position, f"expected at least one case in union '{node.name}'")
        for arm in node.arms:
            cases = self._resolve_cases(arm, node, switch, seen) if switch is not None else ()
            field = self._resolve_field(arm.declaration, node.namespace)
            defaults = [case for case in arm.cases if case.value is None]
            for duplicate in defaults if default is not None else defaults[1:]:
                self._report.add(duplicate.position, "duplicate default: a union can have one")
            if defaults:
                # `case 3: default:` means the same as `default:` alone.
                default = default or ir.Arm((), field, arm.declaration.doc)
            elif cases:
                arms.append(ir.Arm(cases, field, arm.declaration.doc))
        if switch is None or discriminant is None:
            return None
        if isinstance(switch, ir.Bool) and default is not None and len(seen) == 1:
            # A bool has only one other value, so turn the default into that case. This is not done
            # for enums, which may gain members later.
            other_value = 1 if 0 in seen else 0
            remaining = ir.Case(other_value, "default")
            arms.append(ir.Arm((remaining,), default.field, default.doc))
            default = None
        discriminant_field = ir.Field(node.discriminant.name, discriminant)
        return ir.Union(name, discriminant_field, tuple(arms), default, doc=node.doc)

    def _resolve_field(
        self, declaration: ast.Declaration, namespace: tuple[str, ...]
    ) -> ir.Field | None:
        type_ = self._types.declared_type(declaration, namespace)
        if type_ is None or isinstance(type_, ir.Void):
            return None
        return ir.Field(declaration.name, type_, declaration.doc)

    def _resolve_cases(
        self, arm: ast.Arm, node: ast.Union, switch: _Switch, seen: dict[int, ast.Case]
    ) -> tuple[ir.Case, ...]:
        cases: list[ir.Case] = []
        for case in arm.cases:
            if case.value is None:
                continue
            number = self._case_number(case.value, node, switch)
            if number is None:
                continue
            first = seen.setdefault(number, case)
            if first is case:
                cases.append(ir.Case(number, case.spelling))
            else:
                line = first.position.line
                message = f"duplicate case {case.spelling}: the first is in line {line}"
                if case.spelling != first.spelling:
                    message += f", as {first.spelling}"
                self._report.add(case.position, message)
        return tuple(cases)

    def _case_number(self, value: ast.Expression, node: ast.Union, switch: _Switch) -> int | None:
        """Return the number of a case. Reports an error and returns None if it is invalid."""
        if isinstance(switch, Symbol):
            return self._enum_case_number(value, node, switch)
        number = self._constants.evaluate(value, node.namespace, self._table)
        if number is None:
            return None
        if isinstance(switch, ir.Bool):
            if number not in {0, 1}:
                self._report.add(value.position, f"expected TRUE or FALSE, not {number}")
                return None
            return number
        low = -(1 << (switch.bits - 1)) if switch.signed else 0
        high = low + (1 << switch.bits) - 1
        if not low <= number <= high and switch.bits == _WORD_BITS:
            # C converts the value, so an int can have the case 0xFFFFFFFF, and an unsigned int -1.
            wrapped = (number - low) % (1 << _WORD_BITS) + low
            number = wrapped if -(1 << 31) <= number < 1 << 32 else number
        if not low <= number <= high:
            self._report.add(value.position, f"expected a case from {low} to {high}, not {number}")
            return None
        return number

    def _enum_case_number(self, value: ast.Expression, node: ast.Union, enum: Symbol) -> int | None:
        """Return the number of an enum case, given as either a member's name or its value."""
        if enum not in self._members:
            self._members[enum] = {member.name: member for member in enum.table.members[enum.node]}
        members = self._members[enum]
        if isinstance(value, ast.Name) and value.parts[-1] in members:
            return self._constants.evaluate_symbol(members[value.parts[-1]])
        number = self._constants.evaluate(value, node.namespace, self._table)
        if enum not in self._member_values:
            self._member_values[enum] = {
                self._constants.evaluate_symbol(member) for member in members.values()
            }
        if number is None or number in self._member_values[enum]:
            return number
        if self._scope.is_builtin(enum.table.module) or not -(1 << 31) <= number < 1 << 31:
            message = f"expected a member of enum '{enum.name}', but none has the value {number}"
            self._report.add(value.position, message)
            return None
        message = (
            f"enum '{enum.name}' has no member with value {number}, so it will accept any number; "
            "add a member"
        )
        self._report.warn(value.position, message)
        enum.table.open_enums.add(enum.ref.name)
        return number
