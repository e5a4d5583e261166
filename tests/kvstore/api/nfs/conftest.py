"""A node that serves files, and volumes mounted by two hosts."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import kvstore
from tests.kvstore.api.nfs.mounted import MountedVolume, credentials, mount
from tests.kvstore.cluster import Kvd


@pytest.fixture(scope="module")
def kvd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node"), "--nfs") as node:
        yield node


@pytest.fixture
def store(kvd: Kvd) -> Iterator[kvstore.Store]:
    """Yield a client of the node, after deleting all keys."""
    with kvstore.connect(kvd.server, timeout=30.0) as store:
        store.delete(all=True)
        yield store


@pytest.fixture
def volume(kvd: Kvd, store: kvstore.Store) -> Iterator[MountedVolume]:
    with mount(kvd.server) as volume:
        yield volume


@pytest.fixture
def other_host(kvd: Kvd) -> Iterator[MountedVolume]:
    """Yield the same volume, mounted by another host."""
    with mount(kvd.server, auth=credentials("other")) as volume:
        yield volume
