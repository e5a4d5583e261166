"""Fixtures of the interoperability tests: a builder for C programs, and the compiled torture.x."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.interop.c_library import CLibrary, build_library
from tests.interop.c_operations import Operations
from tests.interop.c_programs import STYLES, CBuilder
from tests.interop.c_reader import build_driver
from tests.interop.torture import Torture


@pytest.fixture(scope="session", params=STYLES)
def c_builder(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> CBuilder:
    """Return a builder of C programs with `rpcgen` or with `rpcgen -N -M`."""
    return CBuilder(tmp_path_factory.mktemp("c"), request.param)


@pytest.fixture(scope="session")
def torture(tmp_path_factory: pytest.TempPathFactory) -> Torture:
    """Return torture.x, compiled by `rpcgen-py`."""
    return Torture(tmp_path_factory.mktemp("torture"))


@pytest.fixture(scope="session")
def library(tmp_path_factory: pytest.TempPathFactory) -> CLibrary:
    """Return the C library, built with the sanitizers."""
    return build_library(tmp_path_factory)


@pytest.fixture(scope="session")
def driver(library: CLibrary) -> Path:
    """Return the program that reads hot keys with the C library."""
    return build_driver(library)


@pytest.fixture(scope="session")
def operations(library: CLibrary) -> Operations:
    """Return the program that calls any public function of the C library."""
    return Operations(library)
