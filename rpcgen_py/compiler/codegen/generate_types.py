"""The generator for types: constants, enums, structs, arms of unions, and aliases."""

import builtins
import re
from collections.abc import Iterable
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.codegen.decoder_bodies import DecoderBodyWriter
from rpcgen_py.compiler.codegen.emitter import (
    MAX_CHAIN,
    Emitter,
    explain_pack_errors,
    explain_unpack_errors,
    format_tuple,
)
from rpcgen_py.compiler.codegen.encoder_bodies import EncoderBodyWriter, to_char_call
from rpcgen_py.compiler.codegen.module_context import ModuleContext

_BUILTINS: Final = frozenset(dir(builtins))
_TEXT_HINT: Final = "C may leave old bytes after a NUL. For the text, use rpcgen_py.text_of."
_TO_XDR: Final = "def to_xdr(self, limit: int = _rt.DEFAULT_LIMIT) -> bytes:"


class TypesGenerator:
    """The generator for the types and constants of one module."""

    def __init__(self, context: ModuleContext, out: Emitter) -> None:
        self._context = context
        self._out = out
        self._written_runs: set[int] = set()
        self._defined: set[str] = set()
        self._builtin_names = [pair for pair in context.names.types.items() if pair[1] in _BUILTINS]

    def write(self) -> None:
        """Write the constants, the enums, and then the other types, each in source order.

        A typedef is deferred until the types that it refers to have been written.
        """
        definitions = self._context.module.definitions
        for index, definition in enumerate(definitions):
            if isinstance(definition, ir.Const):
                self.pass_through(index)
                self._write_constant(definition)
        for index, definition in enumerate(definitions):
            if isinstance(definition, ir.Enum):
                self.pass_through(index)
                self._write_enum(definition)
                self._defined.add(definition.name)
        pending: list[ir.Typedef] = []
        for index, definition in enumerate(definitions):
            if isinstance(definition, ir.Struct):
                self.pass_through(index)
                self._write_struct(definition)
                self._defined.add(definition.name)
            elif isinstance(definition, ir.Union):
                self.pass_through(index)
                self._write_union(definition)
                self._defined.add(definition.name)
            elif isinstance(definition, ir.Typedef):
                self.pass_through(index)
                pending.append(definition)
            pending = self._write_ready(pending)
        for typedef in pending:
            self._write_typedef(typedef, quoted=True)

    def pass_through(self, index: int) -> None:
        """Write the `%` lines that precede the definition at `index`, unless already written."""
        for run in self._context.module.pass_through:
            if run.definition_index == index and id(run) not in self._written_runs:
                self._written_runs.add(id(run))
                self._out.separate()
                self._out.raw([f"# %{line}".rstrip() for line in run.lines])

    def _write_ready(self, pending: list[ir.Typedef]) -> list[ir.Typedef]:
        """Write the typedefs whose targets have been written, and return the rest."""
        while ready := [typedef for typedef in pending if self._has_defined_target(typedef)]:
            typedef = ready[0]
            self._write_typedef(typedef, quoted=self._context.is_in_import_cycle(typedef.type))
            self._defined.add(typedef.name)
            pending = [other for other in pending if other is not typedef]
        return pending

    def _has_defined_target(self, typedef: ir.Typedef) -> bool:
        module = self._context.module.name
        targets = ir.named_types(typedef)
        return all(ref.module != module or ref.name in self._defined for ref in targets)

    # ------------------------------------------------------------------ definitions

    def _write_text_hint(self, type_: ir.Type) -> None:
        if isinstance(self._context.layout.resolve(type_), ir.CharArray):
            self._out.comment(_TEXT_HINT)

    def _write_constant(self, constant: ir.Const) -> None:
        self._out.comment(constant.doc)
        kind = "str" if isinstance(constant.value, str) else "int"
        name = self._context.names.constants[constant.name]
        value = constant.value
        text = _string_literal(value) if isinstance(value, str) else repr(value)
        self._out.line(f"{name}: typing.Final[{kind}] = {text}")

    def _write_enum(self, enum: ir.Enum) -> None:
        members = self._context.names.members(enum)
        base = "_rt.OpenEnum" if enum.open else self._context.use("enum.IntEnum")
        name = self._context.names.types[enum.name]
        with self._out.definition(f"class {name}({base}):", enum.doc):
            for member in enum.members:
                self._out.comment(member.doc)
                self._out.line(f"{members[member.name]} = {member.value}")

    def _hidden_names(self, fields: Iterable[str]) -> frozenset[str]:
        """Return the type names that are shadowed inside a class with these fields.

        A field or method shadows the type of the same name. Also, if a type has the name of a
        builtin, mypy resolves that name to the builtin until the type has been defined.
        """
        undefined = (name for source, name in self._builtin_names if source not in self._defined)
        return frozenset([*fields, "to_xdr", "from_xdr", *undefined])

    def _class_header(self, name: str, *, recursive: bool, is_list: bool = False) -> str:
        """Return the header of the class for a struct or an arm."""
        # Only values of recursive types can form cycles, which need the garbage collector.
        options = "frozen=True" if recursive else "frozen=True, gc=False"
        base = "_rt.ListNode" if is_list else self._context.use("msgspec.Struct")
        return f"class {name}({base}, {options}):"

    def _write_struct(self, struct: ir.Struct) -> None:
        name = self._context.names.types[struct.name]
        fields = self._context.names.fields(struct)
        if user_class := self._context.user_class(struct):
            self._out.comment(struct.doc)
            self._out.line(f"{name}: typing.TypeAlias = {user_class}")
            names = format_tuple([f'"{field}"' for field in fields.values()])
            self._out.line(f"_rt.require_fields({name}, {names})")
            return
        hidden = self._hidden_names(fields.values())
        is_list = self._context.layout.is_list(struct)
        header = self._class_header(name, recursive=struct.recursive, is_list=is_list)
        with self._out.definition(header, struct.doc):
            # The link is None in the last node, and in nodes that `linked_list` has yet to link.
            last_default = " = None" if is_list else ""
            for field in struct.fields:
                self._out.comment(field.doc)
                self._write_text_hint(field.type)
                annotation = self._context.annotation(field.type, hidden)
                default = last_default if field is struct.fields[-1] else ""
                self._out.line(f"{fields[field.name]}: {annotation}{default}")
            types = {fields[field.name]: field.type for field in struct.fields}
            self._write_constructor(types, hidden, last_default)
            if struct.name in self._context.names.pack:  # with `--only`, some have no codecs
                self._write_to_xdr(struct, name)
                if self._context.has_from_xdr(struct):
                    self._write_from_xdr(struct, name, hidden)
            elif not struct.fields:
                self._out.line("pass")

    def _write_to_xdr(self, struct: ir.Struct, name: str) -> None:
        with self._out.definition(_TO_XDR), explain_pack_errors(self._out, name, value="self"):
            if self._context.layout.is_list(struct):
                # Encode the list, and remove the flag before the first node.
                depth = ", _rt.MAX_DEPTH" if self._context.layout.has_depth_limit(struct) else ""
                self._out.raise_if("self is None")  # from `pack_T(None)`, an empty list
                self._out.line("out: list[bytes] = []")
                function = self._context.private_name("_write", struct, "_list")
                self._out.line(f"{function}(self, out, limit{depth})")
                self._out.line('return b"".join(out)[4:]')
                return
            writer = EncoderBodyWriter(self._context, self._out, "_rt.MAX_DEPTH")
            ref = ir.Ref(self._context.module.name, struct.name)
            writer.write_returning(writer.steps(ref, "self"))

    def _from_xdr_method(self, name: str, hidden: frozenset[str]) -> AbstractContextManager[None]:
        annotation = self._context.alias(name) if name in hidden else name
        header = f"def from_xdr(cls, data: bytes, limit: int = _rt.DEFAULT_LIMIT) -> {annotation}:"
        return self._out.definition(header, decorator="@classmethod")

    def _write_from_xdr(self, struct: ir.Struct, name: str, hidden: frozenset[str]) -> None:
        with self._from_xdr_method(name, hidden):
            reader = DecoderBodyWriter(self._context, self._out, depth="")
            if not reader.is_short(struct):
                unpack = self._context.names.unpack[struct.name]
                self._out.line(f"return _rt.unpack_whole({unpack}, data, limit)")
                return
            with explain_unpack_errors(self._out, name):
                reader.write_whole(struct)

    def _write_union(self, union: ir.Union) -> None:
        for arm in union.all_arms:
            self._write_arm(union, arm)
        self._out.comment(union.doc)
        classes = [self._context.arm_class(union, arm) for arm in union.all_arms]
        name = self._context.names.types[union.name]
        if len(classes) > MAX_CHAIN:
            self._out.line(f"{name}: typing.TypeAlias = typing.Union[{', '.join(classes)}]")
        else:
            self._out.line(f"{name}: typing.TypeAlias = {' | '.join(classes)}")

    def _write_arm(self, union: ir.Union, arm: ir.Arm) -> None:
        name = self._context.arm_class(union, arm)
        discriminant, field = self._context.names.arm_fields(union, arm)
        hidden = self._hidden_names([discriminant, field])
        kind = self._context.annotation(union.discriminant.type, hidden)
        is_variable = len(arm.cases) != 1
        in_import_cycle = self._context.is_in_import_cycle(union.discriminant.type)
        with self._out.definition(self._class_header(name, recursive=union.recursive), arm.doc):
            if is_variable:
                self._out.line(f"{discriminant}: {kind}")
            elif not in_import_cycle:
                case = self._case_value(union, arm.cases[0])
                self._out.line(f"{discriminant}: typing.ClassVar[{kind}] = {case}")
            if arm.field is not None:
                self._out.comment(arm.field.doc)
                self._write_text_hint(arm.field.type)
                self._out.line(f"{field}: {self._context.annotation(arm.field.type, hidden)}")
            if not is_variable and in_import_cycle:
                header = f"def {discriminant}(self) -> {kind}:"
                with self._out.definition(header, decorator="@property"):
                    self._out.line(f"return {self._case_value(union, arm.cases[0])}")
            types = {discriminant: union.discriminant.type} if is_variable else {}
            if arm.field is not None:
                types[field] = arm.field.type
            invalid = self._invalid_condition(union, arm) if is_variable else ""
            self._write_constructor(types, hidden, invalid=invalid)
            if union.name not in self._context.names.pack or not self._context.has_from_xdr(union):
                return
            with self._out.definition(_TO_XDR):
                self._out.line(f"return {self._context.names.pack[union.name]}(self, limit)")
            with self._from_xdr_method(name, hidden):
                unpack = self._context.names.unpack[union.name]
                self._out.line(f"return _rt.unpack_arm(cls, {unpack}, data, limit)")

    def _case_value(self, union: ir.Union, case: ir.Case) -> str:
        """Return the expression for the discriminant of a case."""
        target = self._context.unit.follow_typedefs(union.discriminant.type)
        if isinstance(target, ir.Ref):  # an enum
            return self._context.member(target, case)
        return str(bool(case.value)) if isinstance(target, ir.Bool) else str(case.value)

    @staticmethod
    def _invalid_condition(union: ir.Union, arm: ir.Arm) -> str:
        """Return the comparison that is true if the discriminant belongs to another arm."""
        if arm.cases:
            return f"not in {format_tuple([str(case.value) for case in arm.cases])}"
        numbers = [str(case.value) for other in union.arms for case in other.cases]
        if not numbers:
            return ""
        return f"in {format_tuple(numbers)}" if len(numbers) > 1 else f"== {numbers[0]}"

    def _write_constructor(
        self,
        fields: dict[str, ir.Type],
        hidden: frozenset[str],
        last_default: str = "",
        invalid: str = "",
    ) -> None:
        """Write the signature of `__init__`, and the method that converts and checks its arguments.

        Each is omitted if not needed. `last_default` is the default of the last field. `invalid` is
        a comparison that is true if the first field has an invalid value.
        """
        conversions = {
            name: conversion
            for name, type_ in fields.items()
            if (conversion := self._conversion(type_, f"self.{name}"))
        }
        if conversions:
            self_name = "_self" if "self" in fields else "self"
            types = (self._context.input_annotation(type_, hidden) for type_ in fields.values())
            parameters = ", ".join([self_name, *map(": ".join, zip(fields, types, strict=True))])
            self._out.separate()
            with self._out.block("if typing.TYPE_CHECKING:"):
                self._out.separate()
                self._out.line(f"def __init__({parameters}{last_default}) -> None: ...")
        if not conversions and not invalid:
            return
        with self._out.definition("def __post_init__(self) -> None:"):
            for name, (test, convert) in conversions.items():
                with self._out.block(f"if {test}:") if test else nullcontext():
                    self._out.line(f'_rt.convert_field(self, "{name}", {convert})')
            if invalid:
                discriminant = next(iter(fields))
                with self._out.block(f"if self.{discriminant} {invalid}:"):
                    self._out.line(
                        f'raise _rt.XdrError(f"{{self.{discriminant}!r}} belongs to another arm", '
                        f'("{discriminant}",))'
                    )

    def _conversion(self, type_: ir.Type, value: str) -> tuple[str, str] | None:
        """Return the condition for converting a constructor argument, and the conversion function.

        For example, a list becomes a tuple. Decoders also call the constructor, so the condition
        must be fast. It is empty for rare types, which are always converted. Returns None if values
        need no conversion.
        """
        layout = self._context.layout
        match layout.resolve(type_):
            case ir.Integer(char=True) as char:
                return f"{value}.__class__ is not int", f"lambda text: {to_char_call(char, 'text')}"
            case ir.CharArray(size=size, encoding=encoding):
                test = f"{value}.__class__ is not bytes"
                if size is not None:
                    test += f" or len({value}) != {size}"
                argument = "" if encoding == "utf-8" else f', "{encoding}"'
                return test, f"lambda text: _rt.to_chars(text, {size or 0}{argument})"
            case ir.FixedArray(element=element) | ir.Array(element=element):
                inner = self._conversion(element, value)
                test = f"{value}.__class__ is not tuple"
                if inner is None:
                    return test, "_rt.to_tuple"
                _, convert = inner
                # One fast test is enough for arrays of arrays whose elements need no conversion.
                has_plain_arrays = inner == (test, "_rt.to_tuple")
                test = f"_rt.has_other_types({value}, tuple)" if has_plain_arrays else ""
                return test, f"lambda items: _rt.to_tuple(items, {convert})"
            case ir.Optional(element=element):
                # If the value can itself be None, it is wrapped in a 1-tuple.
                content = ir.FixedArray(element, 1) if layout.may_be_none(element) else element
                inner = self._conversion(content, value)
                if inner is not None:
                    test, convert = inner
                    test = f"{test} and {value} is not None" if convert == "_rt.to_tuple" else ""
                    return test, f"_rt.convert_optional({convert})"
        return None

    def _write_typedef(self, typedef: ir.Typedef, *, quoted: bool) -> None:
        self._out.comment(typedef.doc)
        self._write_text_hint(typedef.type)
        annotation = self._context.annotation(typedef.type)
        name = self._context.names.types[typedef.name]
        self._out.line(
            f"{name}: typing.TypeAlias = " + (f'"{annotation}"' if quoted else annotation)
        )


def _string_literal(value: str) -> str:
    """Return a string literal with the quotes that need fewer backslashes."""
    text = repr(value)
    if text.startswith("'") and '"' not in value:
        text = '"' + re.sub(r"\\'", "'", text[1:-1]) + '"'
    return text
