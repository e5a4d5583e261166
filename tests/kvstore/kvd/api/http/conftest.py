"""Fixtures for the tests of the HTTP server."""

from collections.abc import Iterator

import pytest

from tests.kvstore.kvd.api.http.invariants import checked_requests


@pytest.fixture(autouse=True)
def check_invariants() -> Iterator[None]:
    with checked_requests():
        yield
