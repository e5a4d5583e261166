"""Every public object survives what programs and their tools do to ordinary objects.

This is the counterpart of test_guards.py, over the same introspected API. Frozen values are exempt,
and any other exception is listed with its reason.
"""

import inspect
import weakref
from collections.abc import Sized
from typing import Any
from unittest.mock import create_autospec, patch

import pytest

from tests.architecture.public_api import (
    CLASSES,
    Examples,
    Function,
    assert_reasons_are_needed,
    functions,
    has_reason,
    marks,
)

PROTOCOLS = {r"(Client|Server|Protecting|ProtectingServer)Auth|Context": "it is only a type"}

SLOTTED = {
    r"CallDetails|CallFuture|DeferredReply": "like `asyncio.Handle`, it is made for each call",
}
"""Patterns of classes whose objects have no `__dict__`."""

NOT_CONSTRUCTED = {
    r"(Async)?(Connection|Election|HeldLock|Lease|Lock|Txn|View|Watch)|.*Store|TxnBranch"
    r"|CallFuture|.*LockContext|Message.*": "users get it from a function, and never construct it",
    r"Registration|Kerberos.*": "its constructor needs rpcbind or gssapi",
}
"""Patterns of classes whose example is turned into an object of a subclass, instead of built."""

RAISING_PROPERTIES = {r"(Async)?Lease": "outside its block it has no `id`, and says so"}
"""Patterns of classes for which `create_autospec` needs the class, as it reads all properties."""

OPEN_SIGNATURES = {
    r"rpcgen_py\.serve(_async)?|Generated(Async)?Client": "it passes on a `TypedDict` of options",
    r".*Connection\.(send|submit)": "it takes the arguments of any procedure",
    r"HashTable\.update": "like `dict.update`, it takes keys",
} | PROTOCOLS
"""Patterns of functions with `**`, for which `create_autospec` cannot catch a misspelled option."""


def is_frozen(cls: type) -> bool:
    options = getattr(cls, "__struct_config__", None) or getattr(cls, "__dataclass_params__", None)
    return issubclass(cls, tuple) or getattr(options, "frozen", False)


def for_each_class(exceptions: dict[str, str] | None = None) -> pytest.MarkDecorator:
    reasons = PROTOCOLS | (exceptions or {})
    names = [n for n, cls in CLASSES.items() if not is_frozen(cls) and not has_reason(n, reasons)]
    return pytest.mark.parametrize("name", [pytest.param(n, marks=marks(n)) for n in names])


def writable_names(instance: object) -> list[str]:
    """Return an object's public methods and attributes, except for read-only properties."""
    return [
        name
        for name in dir(instance)
        if not name.startswith("_") and getattr(getattr(type(instance), name, None), "fset", True)
    ]


@for_each_class()
async def test_object_can_be_tested_and_printed(name: str, examples: Examples) -> None:
    instance = await examples.instance(name)
    assert bool(instance) == (not isinstance(instance, Sized) or len(instance) > 0)
    assert type(instance).__name__ in repr(instance)
    assert not hasattr(instance, "unknown")


@for_each_class(SLOTTED)
async def test_object_takes_attributes_and_patches(name: str, examples: Examples) -> None:
    instance = await examples.instance(name)
    assert weakref.ref(instance)() is instance
    instance.app = "mine"
    for attribute in writable_names(instance):
        original = getattr(instance, attribute)
        with patch.object(instance, attribute, 7):
            assert getattr(instance, attribute) == 7
        assert getattr(instance, attribute) == original
    del instance.app
    with patch.object(instance, "app", 7, create=True):
        assert instance.app == 7
    assert not hasattr(instance, "app")


@for_each_class(SLOTTED)
async def test_factory_of_subclass_can_set_attributes(name: str, examples: Examples) -> None:
    constructor = Function(name, CLASSES[name])
    example = await examples.instance(name) if has_reason(name, NOT_CONSTRUCTED) else None
    base: Any = await examples.callable(constructor) if example is None else type(example)

    class Labelled:
        label = "from a mixin"

    class Subclass(base, Labelled):
        @classmethod
        def from_config(cls) -> Any:
            if (instance := example) is None:
                instance = examples.closing(cls(**examples.arguments(constructor)))
            else:
                instance.__class__ = cls
            instance.config, instance.strict, instance.mode = "config", True, "fast"
            return instance

    instance = Subclass.from_config()
    assert (instance.config, instance.mode, instance.label) == ("config", "fast", "from a mixin")


@for_each_class()
async def test_autospec_has_all_methods(name: str, examples: Examples) -> None:
    mocks = [create_autospec(CLASSES[name], instance=True)]
    if not has_reason(name, RAISING_PROPERTIES):
        mocks.append(create_autospec(await examples.instance(name)))
    methods = [function.method for function in functions() if function.name.startswith(f"{name}.")]
    for mock in mocks:
        assert isinstance(mock, CLASSES[name])
        assert all(callable(getattr(mock, method)) for method in methods)


def test_signatures_are_true() -> None:
    open_signatures = [
        function.name
        for function in functions()
        if any(p.kind is inspect.Parameter.VAR_KEYWORD for p in function.parameters.values())
    ]
    assert [name for name in open_signatures if not has_reason(name, OPEN_SIGNATURES)] == []
    assert_reasons_are_needed(OPEN_SIGNATURES, open_signatures)


def test_every_reason_is_needed() -> None:
    assert_reasons_are_needed(PROTOCOLS | SLOTTED | NOT_CONSTRUCTED | RAISING_PROPERTIES, CLASSES)
    assert not [n for n, cls in CLASSES.items() if has_reason(n, SLOTTED) and cls.__dictoffset__]
