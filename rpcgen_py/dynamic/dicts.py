"""Conversion between instances of generated classes and `dict`s in the format of docs/rpc/json.md.

Generated modules describe their types, so this needs no `.x` file.
"""

from functools import cache
from importlib import import_module
from types import UnionType
from typing import Any, Protocol, Self, get_args, overload

from rpcgen_py import xdr_types as xdr
from rpcgen_py.dynamic.json_values import from_json, to_json
from rpcgen_py.runtime.xdr.interpreter.codec import decode, encode
from rpcgen_py.runtime.xdr.interpreter.explain import described_types
from rpcgen_py.runtime.xdr.interpreter.types import Types


class GeneratedValue(Protocol):
    """A value of a struct, or of an arm of a union."""

    def to_xdr(self) -> bytes:
        """Return the value as XDR data."""

    @classmethod
    def from_xdr(cls, data: bytes) -> Self:
        """Decode a value from XDR data."""


def to_dict(value: GeneratedValue) -> dict[str, Any]:
    """Convert an instance of a generated class to a JSON-serializable `dict`.

    Enum members become their names. A union becomes a `dict` with the discriminant and the field of
    the arm. Raises `XdrError` if the value does not fit its type, and TypeError for other classes.
    """
    types, type_ = _describe_class(type(value))
    json_object: dict[str, Any] = to_json(types, type_, decode(types, type_, value.to_xdr()))
    return json_object


@overload
def from_dict[T: GeneratedValue](kind: type[T], form: dict[str, Any]) -> T: ...
@overload
def from_dict(kind: UnionType, form: dict[str, Any]) -> Any: ...


def from_dict(kind: Any, form: dict[str, Any]) -> Any:
    """Convert a `dict` in the format of `to_dict` to an instance of the class or union `kind`.

    Raises `XdrError`, which names the field, and TypeError for types that are not generated.
    """
    if not isinstance(kind, type | UnionType):
        raise TypeError(f"expected a class that rpcgen-py compile has written, not {kind!r:.40}")
    arm: Any = get_args(kind)[0] if isinstance(kind, UnionType) else kind
    types, type_ = _describe_class(arm)
    data = encode(types, type_, from_json(types, type_, form))
    if not isinstance(kind, UnionType):
        return arm.from_xdr(data)
    # A union has no class with `from_xdr`, so call its decoder.
    value, _ = getattr(import_module(arm.__module__), f"unpack_{type_.name}")(data, 0, len(data))
    return value


@cache
def _describe_class(kind: type) -> tuple[Types, xdr.Ref]:
    """Return the types of the class's module, and a reference to the class's struct or union."""
    module = import_module(kind.__module__) if hasattr(kind, "from_xdr") else None
    describe = getattr(module, "_types", None)
    definitions: tuple[xdr.Definition, ...] = ()
    if describe:
        _, definitions, _ = describe()  # a `primitives.Description`
    for definition in definitions:
        if not isinstance(definition, xdr.Struct | xdr.Union):
            continue
        generated = getattr(module, definition.name, None)  # a class, or a union of arms
        if generated is kind or kind in get_args(generated):
            types = described_types(describe)
            return types, xdr.Ref(types.module, definition.name)
    raise TypeError(f"{kind.__qualname__} is not a class that rpcgen-py compile has written")
