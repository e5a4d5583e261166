"""Checks that the codecs generated from `.x` files agree with `rpcgen_py.dynamic`.

The files are compiled and imported as a user would do it. Some values are invalid: one part is out
of range or too long.
"""

from __future__ import annotations

import importlib
import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple, cast

import msgspec
import pytest
from hypothesis import strategies as st

from rpcgen_py import from_dict, to_dict
from rpcgen_py.compiler import ir
from rpcgen_py.compiler.codegen.generate_module import generate
from rpcgen_py.compiler.frontend import load
from rpcgen_py.dynamic.dicts import GeneratedValue
from rpcgen_py.dynamic.json_values import dumps, from_json, loads, to_json
from rpcgen_py.runtime.errors import XdrError
from rpcgen_py.runtime.xdr.interpreter.codec import decode, encode
from rpcgen_py.runtime.xdr.interpreter.types import (
    Concrete,
    arm_key,
    integer_range,
    list_node,
    may_be_none,
    resolve,
    select_arm,
)
from rpcgen_py.runtime.xdr.primitives import DEFAULT_LIMIT
from tests.properties.generated_values import GeneratedValues
from tests.properties.strategies import TypeValues, exact
from tests.support.plugins.machine import require

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from types import ModuleType


MAX_OVERFLOW_LENGTH = 1000
"""Types with a larger maximum length get no over-long values, which would be slow to test."""


class Fault(NamedTuple):
    """An invalid value, and the path to the part of a valid value that it replaces."""

    path: tuple[str | int, ...]
    value: Any


def faults(
    unit: ir.Unit, type_: ir.Type, value: Any, path: tuple[str | int, ...] = ()
) -> Iterator[Fault]:
    """Yield every way in which this module can make `value` invalid."""
    concrete = resolve(unit, type_)
    for invalid in _invalid_values(concrete, value):
        yield Fault(path, invalid)
    match concrete:
        case ir.Array(element=element) | ir.FixedArray(element=element):
            for index, item in enumerate(value[:3]):
                yield from faults(unit, element, item, (*path, index))
        case ir.Optional() if value is not None:
            yield from _in_optional(unit, concrete, value, path)
        case ir.Struct(fields=fields):
            yield from _in_fields(unit, fields, value, path)
        case ir.Union():
            arm = select_arm(concrete, value[concrete.discriminant.name])
            if arm is not None and arm.field is not None:
                key = arm_key(concrete, arm.field)
                yield from faults(unit, arm.field.type, value[key], (*path, key))


def _invalid_values(type_: Concrete, value: Any) -> list[Any]:
    """Return invalid values that can replace `value` as a whole."""
    invalid: list[Any] = []
    match type_:
        case ir.Integer(bits=bits) if bits < 32:
            invalid = [-(1 << bits - 1) - 1, 1 << bits]  # signed and unsigned values are accepted
        case ir.Integer():
            low, high = integer_range(type_)
            invalid = [low - 1, high + 1]
        case ir.Float(bits=32):
            invalid = [1e39]
        case ir.String(max_length=int(max_length)) if max_length < MAX_OVERFLOW_LENGTH:
            invalid = ["é" * (max_length // 2) + "xx"[: max_length % 2 + 1]]  # one byte too long
        case ir.Opaque(max_length=int(max_length)) | ir.CharArray(max_length=int(max_length)) if (
            max_length < MAX_OVERFLOW_LENGTH
        ):
            invalid = [bytes(max_length + 1)]
        case ir.CharArray(size=int()):
            invalid = [value + b"x"]
        case ir.FixedOpaque() | ir.Quadruple():
            invalid = [value + b"x", value[1:]] if value else [b"x"]
        case ir.Array(max_length=int(max_length)) if max_length < MAX_OVERFLOW_LENGTH and value:
            invalid = [value * (max_length + 1)]
        case ir.FixedArray() if value:
            invalid = [value[1:], [*value, value[0]]]
    return invalid


def _in_optional(
    unit: ir.Unit, optional: ir.Optional, value: Any, path: tuple[str | int, ...]
) -> Iterator[Fault]:
    node = list_node(unit, optional)
    if node is not None:  # a linked list, whose last field is the link
        for index, item in enumerate(value):
            yield from _in_fields(unit, node.fields[:-1], item, (*path, index))
    elif not may_be_none(unit, optional.element):
        yield from faults(unit, optional.element, value, path)


def _in_fields(
    unit: ir.Unit, fields: tuple[ir.Field, ...], value: Any, path: tuple[str | int, ...]
) -> Iterator[Fault]:
    for field in fields:
        yield from faults(unit, field.type, value[field.name], (*path, field.name))


def insert_fault(value: Any, fault: Fault) -> Any:
    """Return a copy of `value` with the fault."""
    if not fault.path:
        return fault.value
    key, *path = fault.path
    copy = value.copy()
    copy[key] = insert_fault(value[key], Fault(tuple(path), fault.value))
    return copy


@st.composite
def invalid_values(draw: st.DrawFn, unit: ir.Unit, type_: ir.Type, value: Any) -> Any:
    """Draw `value` with one fault, or unchanged if no fault is possible."""
    possible_faults = list(faults(unit, type_, value))
    if not possible_faults:
        return value
    return insert_fault(value, draw(st.sampled_from(possible_faults)))


PROJECT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class CompiledUnit:
    """A compiled unit: its generated modules by name, and strategies for their values."""

    package: str
    unit: ir.Unit
    modules: dict[str, ModuleType]
    generated: GeneratedValues
    strategies: TypeValues

    def types(self) -> Iterator[ir.Ref]:
        """Yield every type that the generated modules define."""
        for name in self.unit.modules:
            if not self.unit.modules[name].is_prebuilt:
                for definition in self.unit.modules[name].definitions:
                    if isinstance(definition, ir.Enum | ir.Struct | ir.Union | ir.Typedef):
                        yield ir.Ref(name, definition.name)

    def pack(self, type_: ir.Ref, value: object, limit: int = DEFAULT_LIMIT) -> bytes:
        """Encode a value of a generated class with the generated codec."""
        name = self.generated.names[type_.module].pack[type_.name]
        pack: Callable[[object, int], bytes] = getattr(self.modules[type_.module], name)
        return pack(value, limit)

    def unpack(self, type_: ir.Ref, data: bytes, limit: int = DEFAULT_LIMIT) -> Any:
        """Decode `data` completely with the generated codec. Raises XdrError."""
        name = self.generated.names[type_.module].unpack[type_.name]
        value, end = getattr(self.modules[type_.module], name)(data, 0, len(data), limit)
        if end != len(data):
            raise XdrError("bytes left over")
        return value


def compile_and_import(
    inputs: Sequence[Path], root: Path, package: str, include_dirs: Sequence[Path] = ()
) -> CompiledUnit:
    """Write the modules of a unit to `root/package` and import them. `root` must be in sys.path."""
    unit = load(inputs, include_dirs=include_dirs)
    directory = root / package
    directory.mkdir()
    (directory / "__init__.py").write_text("")
    for name, module in unit.modules.items():
        if not module.is_prebuilt:
            (directory / f"{name}.py").write_text(generate(unit, name))
    importlib.invalidate_caches()
    modules = {
        name: importlib.import_module(module.absolute or f"{package}.{name}")
        for name, module in unit.modules.items()
    }
    return CompiledUnit(package, unit, modules, GeneratedValues(unit, modules), TypeValues(unit))


def assert_strictly_typed(root: Path) -> None:
    """Run `mypy --strict` once on all packages under `root`."""
    require("dev extra")
    mypy = [sys.executable, "-m", "mypy", "--strict", "--config-file=", "--no-error-summary"]
    process = subprocess.run(
        [*mypy, "--cache-dir", str(root / ".cache"), "."],
        cwd=root, env={**os.environ, "MYPYPATH": str(PROJECT)},
        capture_output=True, text=True, check=False,
    )  # fmt: skip
    assert (process.returncode, process.stdout, process.stderr) == (0, "", "")


def unload(package: str) -> None:
    """Remove the modules of `package` from the interpreter."""
    for name in [name for name in sys.modules if name.partition(".")[0] == package]:
        del sys.modules[name]


def check_value(compiled: CompiledUnit, type_: ir.Ref, plain: Any) -> bytes:
    """Check that both codecs write the same bytes and read the same value, also through JSON."""
    unit = compiled.unit
    data = encode(unit, type_, plain)
    value, decoded = compiled.generated.from_plain(type_, plain), compiled.unpack(type_, data)
    assert compiled.pack(type_, value) == data
    assert exact(decode(unit, type_, data)) == exact(plain)
    assert exact(compiled.generated.to_plain(type_, decoded)) == exact(plain)
    if isinstance(value, msgspec.Struct):
        assert repr(value) == repr(decoded)
        assert "nan" in repr(value) or (value, hash(value)) == (decoded, hash(decoded))
        struct = cast("GeneratedValue", value)  # every generated struct is one
        json_value = loads(dumps(to_dict(struct)))
        if isinstance(unit.lookup(type_), ir.Struct | ir.Union):
            assert dumps(to_dict(struct)) == dumps(to_json(unit, type_, plain))
        assert from_dict(type(struct), json_value).to_xdr() == struct.to_xdr()
    text = dumps(to_json(unit, type_, plain))
    assert encode(unit, type_, from_json(unit, type_, loads(text))) == data
    return data


def check_bytes(
    compiled: CompiledUnit, type_: ir.Ref, data: bytes, limit: int = DEFAULT_LIMIT
) -> None:
    """Check that both codecs read the same value from any bytes, or both reject them."""
    dynamic_result = _result(lambda: decode(compiled.unit, type_, data, limit))
    generated_result = _result(
        lambda: compiled.generated.to_plain(type_, compiled.unpack(type_, data, limit))
    )
    if (generated_result, dynamic_result) == ("incomplete", "invalid"):
        return  # both errors apply: the generated codec reads several fields at once
    assert generated_result == dynamic_result, data.hex()


def check_limit(compiled: CompiledUnit, type_: ir.Ref, plain: Any, limit: int) -> None:
    """Check that both codecs apply a length limit to every `<>` part, in both directions."""
    value = compiled.generated.from_plain(type_, plain)
    dynamic_result = _result(lambda: encode(compiled.unit, type_, plain, limit))
    assert _result(lambda: compiled.pack(type_, value, limit)) == dynamic_result
    check_bytes(compiled, type_, encode(compiled.unit, type_, plain), limit)


def _result(function: Callable[[], Any]) -> Any:
    """Return the result in a form that can be compared, or "invalid", or "incomplete"."""
    try:
        return exact(function())
    except XdrError as error:
        assert "codable as" not in str(error)  # noqa: PT017 (that message would not say what is wrong)
        return "incomplete" if isinstance(error, EOFError) else "invalid"


def check_invalid_value(compiled: CompiledUnit, type_: ir.Ref, invalid: Any) -> None:
    """Check that both codecs reject an invalid value."""
    with pytest.raises(XdrError):
        encode(compiled.unit, type_, invalid)
    with pytest.raises(XdrError) as error:
        compiled.pack(type_, compiled.generated.from_plain(type_, invalid))
    assert "not encodable as" not in str(error.value)  # that message would not say what is wrong


WORDS = st.sampled_from([0, 1, 2, 3, 0xFF, 0x7FFFFFFF, 0x80000000, 0xFFFFFFFF]) | st.integers(
    0, 0xFFFFFFFF
)


@st.composite
def mutations(draw: st.DrawFn, data: bytes) -> bytes:
    """Draw `data` with one mutation: replace, remove or insert a word, truncate, or flip a bit."""
    offset = 4 * draw(st.integers(0, max(0, len(data) // 4 - 1)))
    word = draw(WORDS).to_bytes(4)
    kind = draw(st.sampled_from(["replace", "remove", "insert", "cut", "flip"]))
    if kind == "replace":
        return data[:offset] + word + data[offset + 4 :]
    if kind == "remove":
        return data[:offset] + data[offset + 4 :]
    if kind == "insert":
        return data[:offset] + word + data[offset:]
    if kind == "cut":
        return data[: draw(st.integers(0, len(data)))]
    mutation = bytearray(data)
    if mutation:
        mutation[draw(st.integers(0, len(data) - 1))] ^= 1 << draw(st.integers(0, 7))
    return bytes(mutation)


def check_agreement(compiled: CompiledUnit, type_: ir.Ref, data: st.DataObject) -> None:
    """Check that both codecs agree on a value, on mutated bytes, and on an invalid value."""
    plain = data.draw(compiled.strategies.values(type_))
    encoded = check_value(compiled, type_, plain)
    check_bytes(compiled, type_, data.draw(mutations(encoded)))
    check_limit(compiled, type_, plain, data.draw(st.integers(0, 12)))
    invalid = data.draw(invalid_values(compiled.unit, type_, plain))
    if invalid is not plain:
        check_invalid_value(compiled, type_, invalid)
