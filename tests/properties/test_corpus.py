"""Whole `.x` files, whose generated codecs must agree with the interpreter, `rpcgen_py.dynamic`.

The corpus is our own files in `interfaces`, plus real ones from `--corpus=DIR` and Debian packages.
`make soak` draws more values.
"""

from __future__ import annotations

import re
import sys
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rpcgen_py.compiler.diagnostics import CompileError
from rpcgen_py.compiler.frontend import load
from tests.properties.codec_agreement import (
    CompiledUnit,
    assert_strictly_typed,
    check_agreement,
    compile_and_import,
)
from tests.rpcgen_py.compiler.compiling import assert_tidy

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from rpcgen_py.compiler import ir

OWN_INTERFACES = Path(__file__).parent / "interfaces"
INSTALLED = {
    "rpcsvc-proto and libnsl-dev": Path("/usr/include/rpcsvc"),
    "libtirpc-dev": Path("/usr/include/tirpc"),
}

# For each rejected file, the name that our error must contain. The comment above it says why the
# file is not valid: it quotes the file's own tool, or gcc's error for the output of stock rpcgen.
REJECTED = {
    # gcc on rpcgen's header: unknown type name 'proc_req_arg_t'. RFC 2203 never defines it.
    "pynfs/gss.x": "'proc_req_arg_t'",
    # gcc on rpcgen's header: unknown type name 'FSINFO3args'; the file has FSINFOargs.
    "pynfs/nfs3.x": "'FSINFO3args'",
    # gcc on rpcgen's header: field 'next' has incomplete type; RFC 1833 has a pointer there.
    "pynfs/portmap.x": "'pmaplist'",
    # xdrpp: Stellar-contract.x and two files that it includes are not in the corpus.
    "stellar/Stellar-ledger-entries.x": "'SCAddress'",
}

EXAMPLES = max(5, settings().max_examples // 20)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Create a test for each file, with the fixture `accepted` or `rejected`."""
    corpus = metafunc.config.getoption("corpus")
    corpus_directory = Path(corpus).resolve() if corpus else None
    directories = {"interfaces": OWN_INTERFACES, "--corpus=DIR": corpus_directory, **INSTALLED}
    for fixture in {"accepted", "rejected"} & {*metafunc.fixturenames}:
        sources: list[Any] = []
        for name, directory in directories.items():
            paths = sorted(directory.rglob("*.x")) if directory is not None else []
            sources += [
                pytest.param(path, id=file_key(path))
                for path in paths
                if (file_key(path) in REJECTED) == (fixture == "rejected")
            ]
            if not paths:
                skip = pytest.mark.skip(reason=f"needs {name}")
                sources.append(pytest.param(None, id=name, marks=skip))
        metafunc.parametrize(fixture, sources)


def file_key(source: Path) -> str:
    """Return the file's name with its directory, because the name alone is not unique."""
    return f"{source.parent.name}/{source.name}"


@pytest.fixture(scope="module")
def root(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Yield the directory for generated packages, which is on the import path."""
    directory = tmp_path_factory.mktemp("corpus")
    sys.path.insert(0, str(directory))
    yield directory
    sys.path.remove(str(directory))


@pytest.fixture(scope="module")
def compile_source(root: Path) -> Callable[[Path], CompiledUnit]:
    """Return a function that compiles each file once."""

    @cache
    def compile_once(source: Path) -> CompiledUnit:
        package = "of_" + re.sub(r"\W", "_", file_key(source))
        return compile_and_import([source], root, package, include_dirs=[source.parent])

    return compile_once


def test_invalid_file_is_rejected(rejected: Path) -> None:
    with pytest.raises(CompileError) as error:
        load([rejected], include_dirs=[rejected.parent])
    assert REJECTED[file_key(rejected)] in str(error.value)


@pytest.mark.deep
def test_codecs_agree_with_dynamic(
    accepted: Path, compile_source: Callable[[Path], CompiledUnit]
) -> None:
    unit = compile_source(accepted)

    @settings(max_examples=EXAMPLES, database=None)
    @given(st.data())
    def agree(type_: ir.Ref, data: st.DataObject) -> None:
        check_agreement(unit, type_, data)

    for type_ in unit.types():
        agree(type_)


@pytest.mark.deep
def test_generated_modules_pass_ruff_and_mypy(
    request: pytest.FixtureRequest, root: Path, compile_source: Callable[[Path], CompiledUnit]
) -> None:
    sources = [
        path
        for directory in (OWN_INTERFACES, request.config.getoption("corpus"), *INSTALLED.values())
        if directory is not None
        for path in sorted(Path(directory).resolve().rglob("*.x"))
        if file_key(path) not in REJECTED
    ]
    for path in sources:
        compile_source(path)
    assert_tidy(root)
    assert_strictly_typed(root)
