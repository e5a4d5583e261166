"""The base class of the writers that generate encoder and decoder bodies."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from rpcgen_py.compiler import ir
from rpcgen_py.compiler.codegen.emitter import Emitter, constant_name
from rpcgen_py.compiler.codegen.module_context import (
    LOCAL_RESERVED,
    ModuleContext,
    NameAllocator,
    local_name,
)

MAX_COPIES: Final = 4
"""Maximum number of branches a union can have for the scalars next to it to be copied into each."""


@dataclass(frozen=True, slots=True)
class Check:
    """Reject the input if `condition` is true, or if a decoder lacks `following` more bytes."""

    condition: str
    following: str = ""


class BodyWriter:
    """A writer for the body of one encoder or decoder.

    `depth` is the expression for the remaining nesting depth.
    `parameters` are the names of the function's own parameters.
    """

    def __init__(
        self, context: ModuleContext, out: Emitter, depth: str, parameters: Iterable[str] = ()
    ) -> None:
        self._context = context
        self._layout = context.layout
        self._out = out
        self._depth = depth
        self._locals = NameAllocator(LOCAL_RESERVED.union(parameters))

    def new_variable(self, hint: str) -> str:
        """Return a new variable name, based on `hint`, that shadows no module-level name."""
        return self._locals.allocate_numbered(local_name(hint), self._context.names.scope)

    def _range_checks(self, type_: ir.Type, low: str, high: str) -> list[Check]:
        """Return the range check for an integer narrower than 32 bits, which `struct` omits."""
        condition = self._layout.out_of_range_condition(type_, low, high)
        return [Check(condition)] if condition else []

    def _array_checks(self, element: ir.Type, name: str) -> list[Check]:
        return [
            Check(f"{name} and {check.condition}")
            for check in self._range_checks(element, f"min({name})", f"max({name})")
        ]

    def _depth_argument(self, target: ir.Struct | ir.Union) -> str:
        return f", {self._depth}" if self._layout.has_depth_limit(target) else ""

    def _struct_method(self, method: str, code: str, prefix: str) -> str:
        """Return the module's constant for a method of the `Struct` with the format `code`."""
        value = f'{self._context.use("struct.Struct")}(">{code}").{method}'
        return self._context.add_constant(constant_name(prefix, code), value)
