"""The properties of types that determine their codecs, such as size and recursion.

There are two kinds of types that contain themselves. A struct whose last field is an optional of
itself is a linked list. Its nodes are encoded one after the other, and read in a loop (RFC 4506
§4.19), so a list can have any length. The other kind is read recursively, up to a maximum depth.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from rpcgen_py.compiler import ir

MAX_UNROLLED: Final = 8
"""Maximum length of a fixed array of scalars that is unrolled into one variable per element."""

_MAX_INLINED_WEIGHT: Final = 3
"""Maximum weight of a struct or union that is always inlined in the codecs of other types.

The weight estimates the number of statements in a codec.
"""

_MAX_WEIGHT_OF_COPIES: Final = 24
"""Maximum combined weight of all inlined copies of a struct or union."""

_MAX_ELEMENT_WEIGHT: Final = 16
"""Maximum weight of a struct that is inlined in the loops that decode its arrays."""

_INFINITE_SIZE: Final = 1 << 40
"""The minimum size assigned to a type that always contains itself, and so has no finite value."""

type Composite = ir.Struct | ir.Union

type ResolvedType = ir.UnnamedType | ir.CharArray | ir.Enum | Composite | ir.External
"""A type that is neither a typedef nor a reference to another type."""


@dataclass(frozen=True, slots=True)
class Scalar:
    """The `struct` format codes for packing and unpacking a scalar, and its size in bytes."""

    pack: str
    unpack: str
    size: int


class Layout:
    """The layouts of one module's types."""

    def __init__(self, unit: ir.Unit, module: str) -> None:
        self.unit = unit
        self.module = module
        self._min_sizes: dict[int, int] = {}
        self._recursive: dict[str, bool] = {}
        self._weights: dict[str, int] = {}
        self._uses = self._count_uses()
        self.has_empty_elements = any(
            isinstance(type_, ir.Array | ir.FixedArray) and not self.min_size(type_.element)
            for module in unit.modules.values()
            for definition in module.definitions
            for type_ in ir.types_in(definition)
        )
        """True if a decoder may come to an array of zero-size elements, even in another module."""

    # ------------------------------------------------------------------ references

    def resolve(self, type_: ir.Type) -> ResolvedType:
        """Follow typedefs and references to the definition of a type."""
        type_ = self.unit.follow_typedefs(type_)
        if isinstance(type_, ir.FixedArray | ir.Array):
            return ir.char_array(type_, self.unit.follow_typedefs(type_.element)) or type_
        if not isinstance(type_, ir.Ref):
            return type_
        definition = self.unit.lookup(type_)
        if isinstance(definition, ir.Const | ir.Program | ir.Typedef):
            raise TypeError(f"{type_.name} is not a type")
        return definition

    def reference(self, type_: ir.Type) -> ir.Ref:
        """Follow typedefs to the name of a type that must have one."""
        target = self.unit.follow_typedefs(type_)
        if not isinstance(target, ir.Ref):
            raise TypeError(f"{target} has no name")
        return target

    def scalar(self, type_: ir.Type) -> Scalar | None:
        """Return the format of an integer, bool, float or enum, or None for any other type."""
        match self.resolve(type_):
            case ir.Integer(bits=bits, signed=signed):
                code = "i" if signed else "I"
                if bits == 64:
                    return Scalar("q" if signed else "Q", "q" if signed else "Q", 8)
                return Scalar(code, code, 4) if bits == 32 else Scalar("i", "i", 4)
            case ir.Bool():
                return Scalar("3x?", "I", 4)  # `?` would read any byte but 0 as True
            case ir.Float(bits=bits):
                code = "f" if bits == 32 else "d"
                return Scalar(code, code, bits // 8)
            case ir.Enum():
                return Scalar("i", "i", 4)
            case _:
                return None

    # ------------------------------------------------------------------ integers below 32 bits

    def narrow_integer(self, type_: ir.Type) -> ir.Integer | None:
        """Return the resolved type if it is an integer narrower than 32 bits, or else None."""
        integer = self.resolve(type_)
        return integer if isinstance(integer, ir.Integer) and integer.bits < 32 else None

    def out_of_range_condition(self, type_: ir.Type, low: str, high: str) -> str | None:
        """Return a condition that is true if `low` or `high` is out of range, or None if unneeded.

        As in C, both signed and unsigned numbers of the same width fit.
        """
        if (integer := self.narrow_integer(type_)) is None:
            return None
        middle = low if low == high else f"{low} <= {high}"
        return f"not {-1 << integer.bits - 1} <= {middle} < {1 << integer.bits}"

    def wrap_around(self, type_: ir.Type, number: str) -> str:
        """Return an expression that wraps `number` into the type's range, like a C cast.

        For a signed integer with 8 bits, 255 becomes -1.
        """
        if (integer := self.narrow_integer(type_)) is None:
            return number
        if integer.signed:
            return f"{number} - {1 << integer.bits} * ({number} >= {1 << integer.bits - 1})"
        return f"{number} + {1 << integer.bits} * ({number} < 0)"

    # ------------------------------------------------------------------ sizes

    def min_size(self, type_: ir.Type) -> int:  # noqa: PLR0911 (one result for each kind)
        """Return the size of the type's smallest value in bytes."""
        if scalar := self.scalar(type_):
            return scalar.size
        match self.resolve(type_):
            case ir.Void() | ir.External():
                return 0
            case ir.Quadruple():
                return 16
            case ir.FixedOpaque(size=size):
                return size + 3 & -4  # padded to a multiple of 4
            case ir.CharArray(size=int(size)):
                return 4 * size
            case ir.FixedArray(element=element, size=size):
                return self.min_size(element) * size
            case ir.Struct() | ir.Union() as definition:
                key = id(definition)  # modules may have types of the same name
                if key not in self._min_sizes:
                    self._min_sizes[key] = _INFINITE_SIZE  # in case it contains itself
                    self._min_sizes[key] = self._composite_min_size(definition)
                return self._min_sizes[key]
            case _:
                return 4  # a count, a length or a flag

    def _composite_min_size(self, definition: Composite) -> int:
        if isinstance(definition, ir.Struct):
            return min(
                _INFINITE_SIZE, sum(self.min_size(field.type) for field in definition.fields)
            )
        arms = definition.all_arms
        smallest_arm = min(self.min_size(arm.field.type) if arm.field else 0 for arm in arms)
        return self.min_size(definition.discriminant.type) + smallest_arm

    # ------------------------------------------------------------------ recursion

    def local_composite(self, type_: ir.Type) -> Composite | None:
        """Return the struct or union that a type names, or None unless this module defines it."""
        target = self.unit.follow_typedefs(type_)
        if isinstance(target, ir.Ref) and target.module == self.module:
            definition = self.unit.lookup(target)
            if isinstance(definition, ir.Struct | ir.Union):
                return definition
        return None

    def is_list(self, struct: ir.Struct) -> bool:
        """Return whether the struct is the node of a linked list."""
        tail = self.unit.follow_typedefs(struct.fields[-1].type) if struct.fields else None
        return isinstance(tail, ir.Optional) and self.local_composite(tail.element) is struct

    def list_node(self, type_: ir.Type) -> ir.Struct | None:
        """Return the node struct if `type_` is a linked list, or else None."""
        target = self.unit.follow_typedefs(type_)
        if isinstance(target, ir.Optional):
            node = self.local_composite(target.element)
            if isinstance(node, ir.Struct) and self.is_list(node):
                return node
        return None

    def may_be_none(self, type_: ir.Type) -> bool:
        """Return whether a value of the type can be None.

        An optional of such a type wraps its value in a tuple, to distinguish None from "absent".
        """
        return isinstance(self.resolve(type_), ir.Optional | ir.Void)

    def has_depth_limit(self, definition: Composite) -> bool:
        """Return whether a type contains itself other than as the next node of a linked list."""
        name = definition.name
        if name not in self._recursive:
            descendants = ir.walk(self._children(name), self._children)
            self._recursive[name] = definition.recursive and name in descendants
        return self._recursive[name]

    def _children(self, name: str) -> Iterator[str]:
        """Name the structs and unions that a type contains, except the next node of a list."""
        definition = self.unit.index[self.module, name]
        types = [*ir.types_in(definition)]
        is_list = isinstance(definition, ir.Struct) and self.is_list(definition)
        return self._composites_in(types[:-1] if is_list else types)

    def _composites_in(self, types: Iterable[ir.Type]) -> Iterator[str]:
        """Yield the names of this module's structs and unions among `types` and their elements."""
        for type_ in types:
            element = self.unit.follow_typedefs(type_)
            while isinstance(element, ir.Array | ir.FixedArray | ir.Optional):
                element = self.unit.follow_typedefs(element.element)
            if (composite := self.local_composite(element)) is not None:
                yield composite.name

    # ------------------------------------------------------------------ inlining

    def is_inlined(self, type_: ir.Type) -> bool:
        """Return whether `type_` is a struct or union whose codec is inlined in other codecs."""
        definition = self.local_composite(type_)
        if definition is None or definition.recursive:
            return False
        weight, uses = self._weight(definition) / 8, self._uses[definition.name]
        return weight <= _MAX_INLINED_WEIGHT or uses == 1 or weight * uses <= _MAX_WEIGHT_OF_COPIES

    def inlined_element(self, type_: ir.Type) -> ir.Struct | None:
        """Return the struct that `type_` names if loops decode it without a call, or None."""
        definition = self.local_composite(type_)
        if not isinstance(definition, ir.Struct) or definition.recursive:
            return None
        return definition if self._weight(definition) / 8 <= _MAX_ELEMENT_WEIGHT else None

    def _count_uses(self) -> Counter[str]:
        """Count how often each struct and union of the module is part of another type."""
        return Counter(
            name
            for definition in self.unit.modules[self.module].definitions
            if not isinstance(definition, ir.Program)
            for name in self._composites_in(ir.types_in(definition))
        )

    def _type_weight(self, type_: ir.Type) -> int:
        """Estimate the number of statements in the codec of a type, in eighths.

        A scalar counts as one eighth, since one statement reads several scalars.
        """
        match self.resolve(type_):
            case ir.String() | ir.Opaque() | ir.CharArray():
                return 32
            case ir.FixedOpaque() | ir.Quadruple():
                return 12
            case ir.Array(element=element) | ir.Optional(element=element):
                return 32 + self._type_weight(element)
            case ir.FixedArray(element=element, size=size):
                return 24 + min(size, MAX_UNROLLED) + self._type_weight(element)
            case ir.Struct() | ir.Union():
                definition = self.local_composite(type_) if self.is_inlined(type_) else None
                return 8 if definition is None else self._weight(definition)
            case _:
                return 1

    def _weight(self, definition: Composite) -> int:
        """Return the weight of an inlined struct or union, in eighths of a statement."""
        if definition.name not in self._weights:
            if isinstance(definition, ir.Struct):
                weight = 2 + sum(self._type_weight(field.type) for field in definition.fields)
            else:
                arms = definition.all_arms
                weight = 24 + sum(
                    16 + (self._type_weight(arm.field.type) if arm.field else 0) for arm in arms
                )
            self._weights[definition.name] = weight
        return self._weights[definition.name]
