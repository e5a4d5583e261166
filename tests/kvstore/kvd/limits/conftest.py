"""Nodes and clients for the tests of limits.

Helpers in this directory:

- `crowd.py`: `RawClient` and `LimitedNode` make thousands of calls or connections.
- `page.py`: `documented` returns the numbers of `sizing.md`. A new numeric field or option needs a
  row in `test_values.py`.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.limits.crowd import LimitedNode, RawClient


@pytest.fixture
def node(tmp_path: Path) -> Iterator[LimitedNode]:
    """Yield a single node that has not reached any limit yet."""
    with LimitedNode(tmp_path / "node").launched() as running_node:
        running_node.wait_until_ready()
        yield running_node


@pytest.fixture
def connect() -> Iterator[Callable[[Kvd], RawClient]]:
    """Yield a function that connects to a node until the test ends."""
    with ExitStack() as stack:
        yield lambda node: stack.enter_context(RawClient(node))
