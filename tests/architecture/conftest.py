"""The fixture for the tests that go through the whole public API."""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.architecture.public_api import Examples


@pytest.fixture
def examples(tmp_path: Path) -> Any:
    @asynccontextmanager
    async def make_examples() -> AsyncIterator[Examples]:
        async with AsyncExitStack() as stack:
            yield Examples(tmp_path, stack)

    return make_examples()
