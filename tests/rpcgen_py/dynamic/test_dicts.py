"""`to_dict` and `from_dict` with values of generated classes."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from rpcgen_py import from_dict, linked_list, to_dict
from rpcgen_py.errors import XdrError
from tests.support.processes.breakpoints import count_lines

if TYPE_CHECKING:
    from types import ModuleType

    from tests.rpcgen_py.conftest import CompileText

pytestmark = pytest.mark.core

SOURCE = """
typedef item *chain;
enum status { OK = 0, BROKEN = 1 };
struct item { int id; item *next; };
union result switch (status status) {
case OK: item *items;
case BROKEN: string reason<>;
};
union only switch (int kind) { case 1: opaque data<>; };
struct report { result results<>; only from; char name[4]; };
"""


@pytest.fixture(scope="module")
def module(compile_text: CompileText) -> ModuleType:
    return compile_text(SOURCE)


def test_values_are_converted_to_dicts_and_back(module: ModuleType) -> None:
    results = [
        module.result_OK(linked_list([module.item(1), module.item(2)])),
        module.result_BROKEN("no disk"),
    ]
    result_dicts: list[dict[str, Any]] = [
        {"status": "OK", "items": [{"id": 1}, {"id": 2}]},
        {"status": "BROKEN", "reason": "no disk"},
    ]
    report = module.report(results, module.only_1(b"\xff"), "lab")
    chain = module.item(1, module.item(2))
    assert to_dict(chain) == {"id": 1, "next": [{"id": 2}]}
    assert from_dict(module.item, to_dict(chain)) == chain
    only = {"kind": 1, "data": {"base64": "/w=="}}
    expected = {"results": result_dicts, "from": only, "name": "lab"}
    for value, dict_ in zip(
        [*results, report, module.only_1(b"\xff")], [*result_dicts, expected, only], strict=True
    ):
        assert json.loads(json.dumps(to_dict(value))) == dict_
        assert from_dict(type(value), dict_) == value
    assert [from_dict(module.result, dict_) for dict_ in result_dicts] == results


def test_invalid_dict_or_class_is_rejected(module: ModuleType) -> None:
    with pytest.raises(XdrError, match=r"^status: expected a name or number of enum status$"):
        from_dict(module.result_OK, {"status": "FINE"})
    with pytest.raises(XdrError, match=r"^this is result_BROKEN, not result_OK$"):
        from_dict(module.result_OK, {"status": "BROKEN", "reason": ""})
    for class_ in (msgspec.Struct, int):
        with pytest.raises(TypeError, match=f"^{class_.__name__} is not a class that rpcgen-py "):
            from_dict(class_, {})  # type: ignore[type-var]  # the mistake under test
    for invalid_type in ({"id": 1}, int | str, tuple[module.item, ...]):
        with pytest.raises(TypeError, match="class that rpcgen-py compile has written"):
            from_dict(invalid_type, {})  # type: ignore[call-overload]  # the mistake under test


def test_cost_does_not_grow_with_the_interface(compile_text: CompileText) -> None:
    def cost(struct_count: int) -> int:
        source = "".join(f"struct s{i} {{ int id; }};" for i in range(struct_count))
        value = compile_text(source).s0(1)
        to_dict(value)
        return count_lines(lambda: from_dict(type(value), to_dict(value)))

    assert cost(100) < 2 * cost(1)


def test_keys_are_the_names_in_the_x_file(compile_text: CompileText) -> None:
    module = compile_text("""
        union pick switch (int class) { case 1: int bytes; case 2: int class; };
        struct move { int from; int from_; int to_; pick __picks<>; move *in; };
    """)
    value = module.move(1, 2, 3, [module.pick_1(4), module.pick_2(5)])
    picks = [{"class": 1, "bytes": 4}, {"class": 2, "class_": 5}]
    expected = {"from": 1, "from_": 2, "to_": 3, "__picks": picks, "in": []}
    assert to_dict(value) == expected
    assert from_dict(module.move, expected) == value
    with pytest.raises(XdrError) as raised:
        module.move(1, 2, 3, [module.pick_2(5)], module.move(1 << 40, 2, 3, [])).to_xdr()
    assert raised.value.path == ("in", 0, "from")


def test_enum_aliases_select_same_arm(compile_text: CompileText) -> None:
    module = compile_text("""
        enum code { FIRST = 1, ALIAS = 1, OTHER = 2 };
        union choice switch (code kind) { case ALIAS: int number; default: void; };
    """)
    for kind in "FIRST", "ALIAS", 1, 1.0:
        value = from_dict(module.choice, {"kind": kind, "number": 7})
        assert to_dict(value) == {"kind": "FIRST", "number": 7}
    assert to_dict(from_dict(module.choice, {"kind": 2})) == {"kind": "OTHER"}
    for wrong in True, "1", 3, 1.5, [1], None:
        with pytest.raises(XdrError, match="expected a name or number of enum code"):
            from_dict(module.choice, {"kind": wrong})
