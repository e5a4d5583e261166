"""A host for tests that create segments."""

from collections.abc import Iterator

import pytest

from tests.kvstore.hotcache.real_segments import Host, clean_host


@pytest.fixture
def host() -> Iterator[Host]:
    """Yield a host, and check that the test leaves nothing on it."""
    with clean_host() as host:
        yield host
