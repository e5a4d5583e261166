"""Fixtures for the tests of the HTTP server.

Helpers in this directory:

- `client.py`: `LoopbackServer` runs the HTTP server in the test's own process.
"""

from collections.abc import Iterator

import pytest

from tests.kvstore.kvd.api.http.invariants import checked_requests


@pytest.fixture(autouse=True)
def check_invariants() -> Iterator[None]:
    with checked_requests():
        yield
