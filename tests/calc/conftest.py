"""Fixtures that run calc-server until the test ends."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.calc.servers import RunningServer, StartServer, running


@pytest.fixture
def start_server() -> Iterator[StartServer]:
    """Yield a function that starts calc-server as `running` does, until the test ends."""
    with ExitStack() as stack:

        def start(*options: str, path: Path | None = None) -> RunningServer:
            return stack.enter_context(running(*options, path=path))

        yield start


@pytest.fixture(scope="module")
def server() -> Iterator[RunningServer]:
    """Run a server that the tests of a module share."""
    with running() as running_server:
        yield running_server
