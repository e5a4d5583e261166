"""The examples and parameters in the docstrings of the names that users meet first."""

import ast
import inspect
import re
from collections.abc import Iterator
from pkgutil import resolve_name
from textwrap import dedent

import pytest

import kvstore
import rpcgen_py
from kvstore.testing import start_node
from rpcgen_py.testing import connect_to
from sunrpc_calc._generated import calc
from tests.rpcgen_py.runtime.transport.harness import hosting

RPC_NAMES = """connect connect_async load Server Server.add Server.listen require_auth_sys AuthSys
verify_auth_sys     Context Identity Hook TlsOptions RpcError XdrError testing.connect_to"""
STORE_NAMES = "connect connect_async Store AsyncStore Item KvError"
METHODS = "get range count watch follow put delete update txn lease register lock election"
NAMES = [
    *(f"rpcgen_py.{name}" for name in RPC_NAMES.split()),
    *(f"kvstore.{name}" for name in STORE_NAMES.split()),
    *(f"kvstore.{cls}.{name}" for cls in ("Store", "AsyncStore") for name in METHODS.split()),
]
RPCBIND_NAMES = [
    f"rpcgen_py.{name}" for name in ("serve", "find", "Registration", "GeneratedClient.__init__")
]
"""Names whose examples are not run, because they would use this host's rpcbind."""


class Calculator(calc.CALC_V1Server):
    def ADD(self, arg: calc.operands, context: object) -> int:
        return arg.a + arg.b


@pytest.fixture(scope="module")
def addresses() -> Iterator[tuple[str, str]]:
    with start_node() as node, hosting(Calculator()) as calculator:
        yield node, str(calculator)


@pytest.mark.parametrize("name", NAMES)
async def test_example_runs(name: str, addresses: tuple[str, str]) -> None:
    node, calculator = addresses
    match = re.search(r"\n\n((?:    .*\n|\n)+)", inspect.getdoc(resolve_name(name)) or "")
    assert match, "no example"
    text = dedent(match[1]).replace("localhost:9001", node).replace("timeout=2", "timeout=30")
    text = text.replace("tcp://localhost:4000", calculator).replace("serve_forever", "start")
    with (
        kvstore.connect(node, timeout=30) as store,
        calc.CALC_V1Client(connect_to(Calculator())) as client,
        rpcgen_py.Server() as server,
    ):
        async with kvstore.connect_async(node, timeout=30) as async_store:
            names = vars(calc) | dict(inspect.getmembers(rpcgen_py)) | globals()
            names.update(
                client=client, server=server, store=async_store if "Async" in name else store
            )
            code = compile(text, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
            if coroutine := eval(code, names):  # noqa: S307 (our own docstrings)
                await coroutine


@pytest.mark.parametrize(
    "name", [name for name in NAMES + RPCBIND_NAMES if not name.endswith("_async")]
)
def test_options_are_documented_with_their_defaults(name: str) -> None:
    value = resolve_name(name)
    text = " ".join(value.__doc__.split())
    for option, parameter in inspect.signature(value).parameters.items():
        if parameter.kind is parameter.KEYWORD_ONLY:
            assert f"`{option}`" in text
        stated = re.search(rf"- `{option}`:(?:(?! - `).)*?default: (\d[\d,.]*|True|False)", text)
        if stated and parameter.default is not None:
            assert ast.literal_eval(stated[1].replace(",", "")) == parameter.default, option
