"""The encoder and the decoder: plain Python values ↔ XDR bytes.

`xdrlib3` reads and writes the numbers and the padding, so generated codecs are tested against it.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from math import inf
from struct import calcsize, unpack
from typing import Any, Final

from xdrlib3 import ConversionError, Packer, Unpacker

from rpcgen_py import xdr_types as xdr
from rpcgen_py.runtime.errors import IncompleteDataError, XdrError, describe_leftover
from rpcgen_py.runtime.xdr.conversion import pack_chars, unencodable, unpack_chars
from rpcgen_py.runtime.xdr.interpreter.types import (
    Encodable,
    Path,
    Recursion,
    Step,
    Types,
    Walk,
    arm_key,
    check_count,
    check_length,
    enum_has,
    list_node,
    load_external,
    may_be_none,
    minimum_size,
    mismatch,
    problem,
    resolve,
    run_walk,
    select_arm,
    to_integer,
)
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT, count_empty, counting_limit

_INTEGERS: Final = {
    (32, True): (Unpacker.unpack_int, Packer.pack_int, "i"),
    (32, False): (Unpacker.unpack_uint, Packer.pack_uint, "I"),
    (64, True): (Unpacker.unpack_hyper, Packer.pack_hyper, "q"),
    (64, False): (Unpacker.unpack_uhyper, Packer.pack_uhyper, "Q"),
}
"""By width and signedness, the methods of `xdrlib3` and the code of `struct`.

`struct` reads arrays of numbers ten times as fast as `xdrlib3`.
"""

_FLOATS: Final = {
    32: (Unpacker.unpack_float, Packer.pack_float, "f"),
    64: (Unpacker.unpack_double, Packer.pack_double, "d"),
}


def decode(types: Types, type_: Encodable, data: bytes, limit: int = DEFAULT_LIMIT) -> Any:
    """Decode `data`, which must contain exactly one value of `type_`.

    Raises `XdrError`.
    """
    value, offset = decode_at(types, type_, data, 0, len(data), limit)
    if offset != len(data):
        raise XdrError(f"{describe_leftover(len(data) - offset)} after the value")
    return value


def decode_at(
    types: Types,
    type_: Encodable,
    data: bytes,
    offset: int,
    end: int,
    limit: int = DEFAULT_LIMIT,
    max_values: float = inf,
) -> tuple[Any, int]:
    """Return the value of `type_` that starts at `offset`, and the offset after it.

    Nothing at or after `end` is read. `limit` is the maximum length of a `<>` array, string or
    opaque data. `max_values` caps the total number of values decoded. Raises `XdrError`.
    """
    decoder = _Decoder(types, data[offset:end], limit, max_values)
    value = run_walk(decoder.read_value(type_, path=None, depth=0))
    return value, offset + decoder.unpacker.get_position()


class _Decoder:
    """The state of a walk that decodes one value."""

    def __init__(self, types: Types, data: bytes, limit: int, max_values: float) -> None:
        self.types = types
        self.data = data
        self.unpacker = Unpacker(data)
        self.limit = counting_limit(limit, len(data))
        self.values_left = max_values
        self.depth_inside = Recursion(types).depth_inside
        self.sizes: dict[int, int] = {}  # the cache of `minimum_size`

    def read_value(  # noqa: C901, PLR0912 (one branch for each kind of type, common ones first)
        self, type_: Encodable, path: Path, depth: int
    ) -> Step:
        """Read the next value. `depth` is the number of enclosing recursive values."""
        self.values_left -= 1
        if self.values_left < 0:  # this limit is only set for data known to be invalid
            raise problem("invalid data here or in a later field", path)
        concrete = resolve(self.types, type_)
        step: Step
        match concrete:
            case xdr.Integer():
                step = self._integer(concrete, path)
            case xdr.String():
                data = self._bytes(concrete.max_length, path)
                step = data.decode(concrete.encoding, "surrogateescape")
            case xdr.Struct():
                step = self._fields(concrete.fields, path, self.depth_inside(concrete, path, depth))
            case xdr.Bool():
                step = self._bool(path)
            case xdr.Enum():
                step = self._enum(concrete, path)
            case xdr.Float():
                step = self._read(_FLOATS[concrete.bits][0], path)
            case xdr.Opaque():
                step = self._bytes(concrete.max_length, path)
            case xdr.Union():
                step = self._union(concrete, path, self.depth_inside(concrete, path, depth))
            case xdr.Optional():
                step = self._optional(concrete, path, depth)
            case xdr.Array():
                step = self._elements(concrete.element, self._count(concrete, path), path, depth)
            case xdr.FixedArray():
                step = self._elements(concrete.element, concrete.size, path, depth)
            case xdr.FixedOpaque():
                step = self._fixed_bytes(concrete.size, path)
            case xdr.Quadruple():
                step = self._fixed_bytes(16, path)
            case xdr.CharArray():
                step = self._chars(concrete, path)
            case xdr.External():
                step = self._external(concrete, path)
            case xdr.Void():
                step = None
        return step

    def _read[T](self, method: Callable[[Unpacker], T], path: Path) -> T:
        try:
            return method(self.unpacker)
        except EOFError:
            raise self._incomplete(path) from None

    def _incomplete(self, path: Path) -> XdrError:
        detail = f"the data ends inside this value, at byte {len(self.data)}"
        return problem(detail, path, kind=IncompleteDataError)

    def _fixed_bytes(self, size: int, path: Path) -> bytes:
        """Read `size` bytes, and skip their padding."""
        try:
            return bytes(self.unpacker.unpack_fopaque(size))
        except EOFError:
            raise self._incomplete(path) from None

    def _integer(self, integer: xdr.Integer, path: Path) -> int:
        if integer.bits < 32:
            return to_integer(integer, self._read(Unpacker.unpack_int, path), path)
        return self._read(_INTEGERS[integer.bits, integer.signed][0], path)

    def _bool(self, path: Path) -> bool:
        value = self._read(Unpacker.unpack_uint, path)
        if value not in {0, 1}:
            raise problem(f"{value} is neither 0 (false) nor 1 (true)", path)
        return bool(value)

    def _enum(self, enum: xdr.Enum, path: Path) -> int:
        value: int = self._read(Unpacker.unpack_int, path)
        if not enum_has(enum, value):
            detail = f"{value} is not a value of enum {enum.name} (--open-enums keeps such values)"
            raise problem(detail, path)
        return value

    def _bytes(self, max_length: int | None, path: Path) -> bytes:
        length = self._read(Unpacker.unpack_uint, path)
        check_length(length, max_length, self.limit, path, "bytes")
        return self._fixed_bytes(length, path)

    def _chars(self, chars: xdr.CharArray, path: Path) -> bytes:
        count = chars.size
        if count is None:
            count = self._read(Unpacker.unpack_uint, path)
            check_length(count, chars.max_length, self.limit, path, "characters")
        words = self._fixed_bytes(4 * count, path)
        try:
            return unpack_chars(words)
        except ValueError:
            raise problem("some characters do not fit in a byte", path) from None

    def _count(self, array: xdr.Array, path: Path) -> int:
        count: int = self._read(Unpacker.unpack_uint, path)
        min_size = check_count(self.types, array, count, self.limit, path, self.sizes)
        available = len(self.data) - self.unpacker.get_position()
        if min_size > available:
            detail = f"{count} elements take at least {min_size} bytes, but {available} follow"
            raise problem(detail, path, kind=IncompleteDataError)
        return count

    def _elements(self, element: xdr.Type, count: int, path: Path, depth: int) -> Walk:
        concrete = resolve(self.types, element)
        if code := _struct_code(concrete):
            layout = f">{count}{code}"
            return list(unpack(layout, self._fixed_bytes(calcsize(layout), path)))
        if not minimum_size(self.types, element, self.sizes):
            count_empty(self.limit, count)
        elements = []
        for index in range(count):
            elements.append((yield self.read_value(concrete, (path, index), depth)))  # noqa: PERF401 (a comprehension cannot yield)
        return elements

    def _optional(self, optional: xdr.Optional, path: Path, depth: int) -> Walk:
        node = list_node(self.types, optional)
        if node is not None:
            return (yield self._list(node, path, depth))
        if not self._bool(path):
            return None
        value = yield self.read_value(optional.element, path, depth)
        # If the value can itself be None, wrap it in a list to show that it is present.
        return [value] if may_be_none(self.types, optional.element) else value

    def _list(self, node: xdr.Struct, path: Path, depth: int) -> Walk:
        nodes: list[dict[str, Any]] = []
        depth = self.depth_inside(node, path, depth)
        # Skip each node's last field, the link to the next node.
        while self._bool(node_path := (path, len(nodes))):
            nodes.append((yield self._fields(node.fields[:-1], node_path, depth)))
        return nodes

    def _fields(self, fields: tuple[xdr.Field, ...], path: Path, depth: int) -> Walk:
        value = {}
        for field in fields:
            value[field.name] = yield self.read_value(field.type, (path, field.name), depth)
        return value

    def _union(self, union: xdr.Union, path: Path, depth: int) -> Walk:
        name = union.discriminant.name
        discriminant = yield self.read_value(union.discriminant.type, (path, name), depth)
        arm = select_arm(union, discriminant)
        if arm is None:
            raise problem(f"{discriminant} selects no arm of union {union.name}", (path, name))
        value = {name: discriminant}
        if arm.field is not None:
            key = arm_key(union, arm.field)
            value[key] = yield self.read_value(arm.field.type, (path, key), depth)
        return value

    def _external(self, external: xdr.External, path: Path) -> bytes:
        data, start = self.data, self.unpacker.get_position()
        try:
            _, end = load_external(external).unpack(data, start, len(data), self.limit)
        except XdrError as error:
            raise problem(error.detail, path, error.path, type(error)) from None
        return self._fixed_bytes(end - start, path)


def _struct_code(type_: Encodable) -> str:
    """Return the code of `struct` for a number whose bit patterns are all valid, or else ""."""
    if isinstance(type_, xdr.Integer) and type_.bits >= 32:
        return _INTEGERS[type_.bits, type_.signed][2]
    return _FLOATS[type_.bits][2] if isinstance(type_, xdr.Float) else ""


def encode(types: Types, type_: Encodable, value: object, limit: int = DEFAULT_LIMIT) -> bytes:
    """Return the encoding of `value`.

    Raises `XdrError`, which names the field, if the value does not fit `type_`. `limit` is the
    maximum length of a `<>` array, string or opaque data, for which the `.x` file declares none.
    """
    encoder = _Encoder(types, limit)
    run_walk(encoder.append_value(type_, value, path=None, depth=0))
    return encoder.packer.get_buffer()


class _Encoder:
    """The state of a walk that encodes one value."""

    def __init__(self, types: Types, limit: int) -> None:
        self.types = types
        self.packer = Packer()
        self.limit = limit
        self.depth_inside = Recursion(types).depth_inside
        self.sizes: dict[int, int] = {}  # the cache of `minimum_size`

    def append_value(  # noqa: C901, PLR0912 (one branch for each kind of type, common ones first)
        self, type_: Encodable, value: object, path: Path, depth: int
    ) -> Step:
        """Append `value`. `depth` is the number of enclosing recursive values."""
        concrete = resolve(self.types, type_)
        step = None
        match concrete:
            case xdr.Integer():
                self._integer(concrete, value, path)
            case xdr.String():
                self._bytes(_text_bytes(value, concrete.encoding, path), concrete.max_length, path)
            case xdr.Struct(fields=fields):
                step = self._fields(fields, value, path, self.depth_inside(concrete, path, depth))
            case xdr.Bool():
                if not isinstance(value, bool):
                    raise mismatch("a bool", value, path)
                self.packer.pack_uint(value)
            case xdr.Enum():
                self._enum(concrete, value, path)
            case xdr.Float():
                self._float(concrete.bits, value, path)
            case xdr.Opaque():
                self._bytes(_opaque(value, path), concrete.max_length, path)
            case xdr.Union():
                step = self._union(concrete, value, path, self.depth_inside(concrete, path, depth))
            case xdr.Optional():
                step = self._optional(concrete, value, path, depth)
            case xdr.Array():
                items = _items(value, path)
                check_count(self.types, concrete, len(items), self.limit, path, self.sizes)
                self.packer.pack_uint(len(items))
                step = self._elements(concrete.element, items, path, depth)
            case xdr.FixedArray():
                items = _items(value, path)
                if len(items) != concrete.size:
                    raise problem(f"{len(items)} elements, not {concrete.size}", path)
                step = self._elements(concrete.element, items, path, depth)
            case xdr.FixedOpaque():
                self._fixed_bytes(_opaque(value, path), concrete.size, path)
            case xdr.Quadruple():
                self._fixed_bytes(_opaque(value, path), 16, path)
            case xdr.CharArray():
                self._chars(concrete, _opaque(value, path), path)
            case xdr.External():
                self._external(concrete, value, path)
            case xdr.Void():
                if value is not None:
                    raise mismatch("None", value, path)
        return step

    def _padded(self, data: bytes) -> None:
        self.packer.pack_fopaque(len(data), data)

    def _float(self, bits: int, value: object, path: Path) -> None:
        if isinstance(value, bool) or not isinstance(value, (float, int)):
            raise mismatch("a float", value, path)
        try:
            _FLOATS[bits][1](self.packer, value)
        except ConversionError, OverflowError:
            raise problem(f"{value} does not fit {bits} bits", path) from None

    def _integer(self, integer: xdr.Integer, value: object, path: Path) -> None:
        if isinstance(value, bool) or not isinstance(value, int):
            raise mismatch("an int", value, path)
        pack = Packer.pack_int if integer.bits < 32 else _INTEGERS[integer.bits, integer.signed][1]
        pack(self.packer, to_integer(integer, value, path))

    def _enum(self, enum: xdr.Enum, value: object, path: Path) -> None:
        if isinstance(value, bool) or not isinstance(value, int):
            raise mismatch("an int", value, path)
        if not enum_has(enum, value):
            raise problem(f"{value} is not a value of enum {enum.name}", path)
        self.packer.pack_int(value)

    def _bytes(self, data: bytes, max_length: int | None, path: Path) -> None:
        check_length(len(data), max_length, self.limit, path, "bytes")
        self.packer.pack_opaque(data)

    def _fixed_bytes(self, data: bytes, size: int, path: Path) -> None:
        if len(data) != size:
            raise problem(f"{len(data)} bytes, not {size}", path)
        self._padded(data)

    def _chars(self, chars: xdr.CharArray, data: bytes, path: Path) -> None:
        if chars.size is None:
            check_length(len(data), chars.max_length, self.limit, path, "characters")
            self.packer.pack_uint(len(data))
        elif len(data) > chars.size:
            raise problem(f"{len(data)} characters, at most {chars.size}", path)
        self._padded(pack_chars(data, signed=chars.signed, size=chars.size or 0))

    def _elements(self, element: xdr.Type, items: Sequence[Any], path: Path, depth: int) -> Walk:
        concrete = resolve(self.types, element)
        for index, item in enumerate(items):
            yield self.append_value(concrete, item, (path, index), depth)

    def _optional(self, optional: xdr.Optional, value: object, path: Path, depth: int) -> Walk:
        node = list_node(self.types, optional)
        if node is not None:
            yield self._list(node, _items(value, path), path, depth)
            return
        self.packer.pack_uint(value is not None)
        if value is None:
            return
        if may_be_none(self.types, optional.element):
            items = _items(value, path)
            if len(items) != 1:
                raise problem(f"{len(items)} elements around an optional's value, not 1", path)
            value = items[0]
        yield self.append_value(optional.element, value, path, depth)

    def _list(self, node: xdr.Struct, nodes: Sequence[Any], path: Path, depth: int) -> Walk:
        depth = self.depth_inside(node, path, depth)
        for index, value in enumerate(nodes):
            self.packer.pack_uint(1)
            yield self._fields(node.fields[:-1], value, (path, index), depth)
        self.packer.pack_uint(0)

    def _fields(self, fields: tuple[xdr.Field, ...], value: object, path: Path, depth: int) -> Walk:
        members = _members(value, {field.name: None for field in fields}, path)
        for field in fields:
            yield self.append_value(field.type, members[field.name], (path, field.name), depth)

    def _union(self, union: xdr.Union, value: object, path: Path, depth: int) -> Walk:
        name = union.discriminant.name
        if not isinstance(value, Mapping) or name not in value:
            raise mismatch(f"a dict with {name}", value, path)
        discriminant = value[name]
        yield self.append_value(union.discriminant.type, discriminant, (path, name), depth)
        arm = select_arm(union, discriminant)
        if arm is None:
            raise problem(f"{discriminant} selects no arm of union {union.name}", (path, name))
        if arm.field is None:
            _members(value, [name], path)
            return
        key = arm_key(union, arm.field)
        members = _members(value, [name, key], path)
        yield self.append_value(arm.field.type, members[key], (path, key), depth)

    def _external(self, external: xdr.External, value: object, path: Path) -> None:
        data = _opaque(value, path)
        try:
            _, end = load_external(external).unpack(data, 0, len(data), self.limit)
        except XdrError as error:
            raise problem(error.detail, path, error.path) from None
        if end != len(data):
            raise problem(f"{describe_leftover(len(data) - end)} after the value", path)
        self._padded(data)


def _items(value: object, path: Path) -> Sequence[Any]:
    if isinstance(value, list | tuple):
        return value
    raise mismatch("a list", value, path)


def _members(value: object, names: Collection[str], path: Path) -> Mapping[str, Any]:
    if not isinstance(value, (dict, Mapping)):  # the test for an abstract class is slow
        raise mismatch("a dict", value, path)
    for name in names:
        if name not in value:
            raise problem("missing", (path, name))
    for name in value:
        if name not in names:
            raise problem(
                f"unknown field; expected one of: {', '.join(names) or 'nothing'}", (path, name)
            )
    return value


def _opaque(value: object, path: Path) -> bytes:
    if isinstance(value, bytes):
        return value
    raise mismatch("bytes", value, path)


def _text_bytes(value: object, encoding: str, path: Path) -> bytes:
    if isinstance(value, bytes):
        return value
    if not isinstance(value, str):
        raise mismatch("a str", value, path)
    try:
        return value.encode(encoding, "surrogateescape")
    except UnicodeEncodeError as error:
        raise problem(unencodable(error, encoding), path) from None
