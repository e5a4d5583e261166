"""Nodes that talk to each other over real sockets.

The fixtures are entered in the event loop of each test (`tests.support.plugins.asynchronous`).

Helpers in this directory:

- `fake_replicas.py`: the fixture `members` has members that talk without a replica.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    MemberPair,
    PeerNode,
    connected_members,
    listening_nodes,
)


@pytest.fixture
@asynccontextmanager
async def members() -> AsyncIterator[MemberPair]:
    """Yield two members that are connected to each other."""
    async with connected_members(1, 2) as (first, second):
        yield first, second


@pytest.fixture
@asynccontextmanager
async def third() -> AsyncIterator[PeerNode]:
    """Yield a node that listens, but that the two members do not know yet."""
    async with listening_nodes(3) as (node,):
        yield node
