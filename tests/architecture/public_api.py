"""The classes and functions of the public API, found by introspection, and examples of each."""

import importlib
import inspect
import os
import re
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import Mock

import pytest
from prometheus_client import CollectorRegistry

import ipc_suite
import kvstore
import rpcgen_py
from ipc_suite.base.lock_context import FairLockContext, LockContext
from ipc_suite.base.named_object import clean
from ipc_suite.channels.interface import MessageChannel, MessageClient, MessageServer
from kvstore.client.calls.changes import TxnBranch
from kvstore.testing import start_node
from rpcgen_py.runtime.transport.connection import CallFuture
from rpcgen_py.testing import connect_to
from sunrpc_calc._generated import calc
from tests.support.environment.ipc_packages import needs_sysv_ipc

_PAGE = (Path(__file__).parents[2] / "docs/api.md").read_text()
MODULES = sorted(re.findall(r"^\| `([\w.]+)` \|", _PAGE, re.MULTILINE))
INTERNAL_MODULES = {"_sunrpc_stdlib.cmdline", "rpcgen_py.lowlevel"}
"""The modules that have `__all__`, but only for our own packages."""

RETURNED_CLASSES = (
    *(CallFuture, TxnBranch, LockContext, FairLockContext),
    *(MessageChannel, MessageClient, MessageServer),
)
"""Classes that no module exports, but whose objects users get from public functions."""


class Function(NamedTuple):
    """A function, a constructor, or the method `method` of the class `owner`."""

    name: str
    owner: Any
    method: str = ""

    @property
    def parameters(self) -> dict[str, inspect.Parameter]:
        target = getattr(self.owner, self.method) if self.method else self.owner
        return {n: p for n, p in inspect.signature(target).parameters.items() if n != "self"}


def _public_values() -> Iterator[tuple[str, Any]]:
    for module in map(importlib.import_module, MODULES):
        for name in module.__all__:
            value = getattr(module, name)
            if getattr(value, "__module__", "").startswith((*MODULES, "_sunrpc_stdlib")):
                is_function = inspect.isfunction(value)
                yield f"{module.__name__}.{name}" if is_function else name, value
    yield from ((cls.__name__, cls) for cls in RETURNED_CLASSES)


VALUES = dict(_public_values())
CLASSES = {
    name: value
    for name, value in VALUES.items()
    if inspect.isclass(value) and not issubclass(value, BaseException | int)
}


def functions() -> Iterator[Function]:
    """Yield all that users can call."""
    yield from (Function(n, value) for n, value in VALUES.items() if inspect.isfunction(value))
    for name, cls in CLASSES.items():
        # Users don't construct the store's classes, nor results and the details of a call.
        if not (cls.__module__.startswith("kvstore") or cls in RETURNED_CLASSES):
            yield Function(name, cls)
        for method, _ in inspect.getmembers(cls, inspect.isfunction):
            if not method.startswith("_"):
                yield Function(f"{name}.{method}", cls, method)


def has_reason(name: str, reasons: dict[str, str]) -> bool:
    return any(re.fullmatch(pattern, name) for pattern in reasons)


def assert_reasons_are_needed(reasons: dict[str, str], names: Any) -> None:
    assert not [p for p in reasons if not any(re.fullmatch(p, name) for name in names)]


def marks(name: str) -> list[pytest.MarkDecorator]:
    return [needs_sysv_ipc] if name.startswith("SystemVSegment") else []


async def result_of(value: Any) -> Any:
    """Return a value, after awaiting it if it is a coroutine."""
    return await value if inspect.iscoroutine(value) else value


class Examples:
    """Valid arguments and objects. Nothing listens at their addresses, so calls fail quickly."""

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        self._stack = stack
        self._directory = directory
        self._name = f"{os.getpid()}-{os.urandom(4).hex()}"
        stack.callback(clean, self._name, persistent=True)

    def arguments(self, function: Function) -> dict[str, Any]:
        """Return the arguments that a function needs."""
        values = {
            "address": "tcp://127.0.0.1:0",
            "channel": Mock(),
            "command": ["true"],
            "file": "calc.x",
            "function": lambda *_: "v",
            "host": "127.0.0.1",
            "key": "k",
            "keys": ["k"],
            "lease": 1,
            "message": "m",
            "name": self._name,
            "parties": 1,
            "path": self._directory / "file",
            "port": 1,
            "predicate": lambda: True,
            "prefix": "k",
            "procedure": calc.CALC_V1.ADD,
            "revision": 1,
            "transport": "unix",
            "ttl": 5,
            "value": "v",
            "version": calc.CALC_V1,
        }
        arguments: dict[str, Any] = {
            name: values.get(name, 1)
            for name, parameter in function.parameters.items()
            if parameter.default is parameter.empty and parameter.kind.name[:3] != "VAR"
        }
        match function.method or function.name:
            case "delete" | "get":
                arguments["key"] = "k"
            case "put":
                arguments["value"] = "v"
            case "range" | "count":
                arguments["prefix"] = "k"
            case "CommandPipe":
                arguments["command"] = "true"
            case "PrometheusMetrics":
                arguments["registry"] = CollectorRegistry()
            case "RecordFile":
                arguments["records"] = 10
            case "FairSemaphore" | "MappedDatabase" | "SystemVSegment":
                arguments["size"] = 1
            case "GeneratedClient" | "GeneratedAsyncClient":
                arguments["host"] = "udp://127.0.0.1:1"
            case "AuthDh" | "DhServer":
                arguments["keys"] = rpcgen_py.DhKeys("unix.1@lab", 3, {"unix.1@lab": 27})
        return arguments

    async def callable(self, function: Function) -> Callable[..., Any]:
        """Return a function, bound to a new object if it is a method."""
        if function.method:
            return getattr(await self.instance(function.owner.__name__), function.method)
        generated = {
            rpcgen_py.GeneratedClient: calc.CALC_V1Client,
            rpcgen_py.GeneratedAsyncClient: calc.CALC_V1AsyncClient,
        }
        return generated.get(function.owner, function.owner)

    async def instance(self, name: str) -> Any:
        """Return an object of a class, which is closed after the test."""
        if CLASSES[name].__module__.startswith("kvstore"):
            return await self._store_object(name)
        makers: dict[str, Callable[[], Any]] = {
            "AsyncConnection": lambda: rpcgen_py.connect_async("udp://127.0.0.1:1").__aenter__(),
            "Connection": lambda: rpcgen_py.connect("udp://127.0.0.1:1"),
            "ChannelConnection": connect_to,
            "MessageServer": lambda: ipc_suite.listen("unix", self._name),
        }
        if name.startswith(("Registration", "Kerberos")):  # constructors need rpcbind or gssapi
            return object.__new__(CLASSES[name])
        if CLASSES[name] in RETURNED_CLASSES and name not in makers:
            return await self._returned_object(name)
        if name in makers:
            return self.closing(await result_of(makers[name]()))
        constructor = Function(name, CLASSES[name])
        return self.closing((await self.callable(constructor))(**self.arguments(constructor)))

    def closing(self, instance: Any) -> Any:
        """Return an object, and close it after the test."""
        close = getattr(instance, "close", getattr(instance, "stop", lambda: None))
        self._stack.push_async_callback(lambda: result_of(close()))
        return instance

    async def _returned_object(self, name: str) -> Any:
        if name == "CallFuture":
            return (await self.instance("Connection")).submit(calc.CALC_V1.ADD, calc.operands(5, 3))
        if name == "LockContext":
            return (await self.instance("RecordFile")).locked("k")
        if name == "FairLockContext":
            return (await self.instance("ReadWriteLock")).read_lock()
        server = await self.instance("MessageServer")
        channel = self.closing(ipc_suite.connect("unix", self._name))
        channel.send(b"m")
        client, _ = server.receive(60)
        return {"MessageChannel": channel, "MessageClient": client}[name]

    async def _store_object(self, name: str) -> Any:
        connect: Any = kvstore.connect_async if name.startswith("Async") else kvstore.connect
        if name.endswith("HeldLock"):
            store = self.closing(connect(self._stack.enter_context(start_node()), timeout=60))
            held = await result_of(store.lock("l", ttl=60).acquire())
            self._stack.push_async_callback(lambda: result_of(held.release()))
            return held
        if name.endswith("View"):
            store = self.closing(connect(self._stack.enter_context(start_node()), timeout=60))
            return await result_of(store.view(prefix="").start())
        store = self.closing(connect("127.0.0.1:1", timeout=0.01, local_cache="Cached" in name))
        makers: dict[str, Callable[[], Any]] = {
            "Election": lambda: store.election("e"),
            "Lease": lambda: store.lease(5),
            "Lock": lambda: store.lock("l", wait=0),
            "Txn": store.txn,
            "TxnBranch": lambda: store.txn().then,
            "Watch": lambda: store.follow("k"),
        }
        return store if name.endswith("Store") else makers[name.removeprefix("Async")]()
