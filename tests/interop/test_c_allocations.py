"""The C library while each allocation fails in turn. c/operation_driver.c has the checks."""

import re
from collections.abc import Iterator

import pytest

from kvstore.kvd.access.accounts import hash_password
from tests.interop.c_library import LIBRARY, CLibrary
from tests.interop.c_operations import Operations
from tests.interop.c_programs import SOURCES
from tests.kvstore.cluster import Kvd, tls_flags
from tests.support.environment.certificates import authority


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")) as node:
        yield node


def count_failures(
    operations: Operations, mode: str, name: str, node: Kvd, max_age_ms: int = 0
) -> int:
    return int(operations.drive(mode, name, node.server, max_age_ms, WITNESS=node.server))


def test_every_function_is_an_operation() -> None:
    header, calls = (LIBRARY / "include" / name for name in ("kv_store.h", "kv_store_call.h"))
    functions = re.findall(r"(?m)^int (kv_store_\w+)\(kv_store ", header.read_text())
    procedures = re.findall(r"X\((\w+), KV_", calls.read_text())
    source = (SOURCES / "operations.c").read_text()
    assert len(functions) >= 10
    assert set(functions) <= set(re.findall(r"\w+", source))
    assert set(procedures) == set(re.findall(r"(?:READ|CHANGE)\(call_(\w+)", source))


@pytest.mark.deep
def test_store_in_use(operations: Operations, node: Kvd) -> None:
    for name in operations.names():
        assert count_failures(operations, "warm", name, node) >= 6, name


@pytest.mark.parametrize("name", ["get", "put"])
def test_new_store(operations: Operations, node: Kvd, name: str) -> None:
    assert count_failures(operations, "cold", name, node) >= 20


@pytest.mark.needs("hot keys")
def test_hot_keys(operations: Operations, node: Kvd) -> None:
    for name in ("get", "read_key"):
        assert count_failures(operations, "warm", name, node, 60_000) >= 2
    plain = count_failures(operations, "cold", "get", node)
    assert count_failures(operations, "cold", "get", node, 60_000) > plain


@pytest.mark.deep
def test_tls_and_login(
    operations: Operations, library: CLibrary, tmp_path_factory: pytest.TempPathFactory
) -> None:
    if not library.has_tls:
        pytest.skip("needs OpenSSL's headers")
    directory, tls = tmp_path_factory.mktemp("tls"), authority()
    (directory / "policy").write_text(f"""
        [[account]]
        name = "app"
        password = "{hash_password("secret", bytes(16))}"

        [[allow]]
        accounts = ["app"]
        operations = ["read", "write", "lease", "status"]
        """)
    with Kvd(directory / "node", *tls_flags(tls.server)) as node:
        node.ctl("policy", "set", str(directory / "policy"), *tls_flags(tls.client))
        variables = {"KVCTL_USER": "app:secret", "KVCTL_TLS_CA": tls.file}
        variables |= {"KVCTL_TLS_CERT": str(tls.client.cert), "KVCTL_TLS_KEY": str(tls.client.key)}
        assert int(operations.drive("cold", "get", node.server, 0, **variables)) >= 40
