"""Fixtures of the interoperability tests: a builder for C programs, and the compiled torture.x."""

from __future__ import annotations

from pathlib import Path

import pytest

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
def driver(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the program that runs the C reader of hot keys."""
    return build_driver(tmp_path_factory.getbasetemp())
