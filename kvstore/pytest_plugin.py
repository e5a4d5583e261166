"""Fixtures for tests that need a store. Add these lines to your `pytest.ini`:

[pytest]
addopts = -p kvstore.pytest_plugin
"""

import gc
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from functools import partial
from typing import Final

import pytest

import kvstore
from kvstore.client.base.flow import LINEARIZABLE
from kvstore.client.base.validation import key_range
from kvstore.client.calls import reads
from kvstore.client.connect import parse_store_arguments
from kvstore.client.drivers.sync_driver import FlowDriver
from kvstore.errors import LeaseNotFoundError
from kvstore.testing import start_node

_ADDRESS: Final = pytest.StashKey[str]()


def pytest_plugin_registered(plugin: object) -> None:
    """Start the node before pytest imports a program that may keep a store in a global.

    pytest calls this hook as soon as it has loaded this module. `pytest_configure` would come only
    after it has imported `conftest.py`.
    """
    if not isinstance(plugin, pytest.Config):
        return
    store_types = (kvstore.Store, kvstore.AsyncStore)
    # `isinstance` would make lazy proxies, such as Django's settings, load their objects.
    if any(issubclass(type(value), store_types) for value in gc.get_objects()):
        raise pytest.UsageError(
            f"{__name__}: a store was created before this plugin was loaded, so tests could change "
            f'your own cluster; add "addopts = -p {__name__}" to pytest.ini'
        )
    stack = ExitStack()
    plugin.add_cleanup(stack.close)
    try:
        plugin.stash[_ADDRESS] = stack.enter_context(start_node())
    except RuntimeError as error:
        raise pytest.UsageError(str(error)) from None


@pytest.fixture(scope="session")
def kvstore_address(pytestconfig: pytest.Config) -> str:
    """Return the address of a node that runs for the whole test session."""
    return pytestconfig.stash[_ADDRESS]


@pytest.fixture
def kvstore_client(kvstore_address: str) -> Iterator[kvstore.Store]:
    """Yield a client of the shared node. Each test begins with an empty store."""
    with kvstore.connect(kvstore_address) as store:
        for lease in list(store.leases()):  # an earlier test may not have released its locks
            with suppress(LeaseNotFoundError):
                store.lease_revoke(lease.lease)
        store.delete(all=True)
        addresses, timeout, settings = parse_store_arguments(kvstore_address)
        with closing(FlowDriver(addresses, settings)) as driver:
            run = partial(driver.run, seconds=timeout)
            for namespace in list(reads.namespaces(run, key_range(prefix=""), 0, LINEARIZABLE)):
                with kvstore.connect(kvstore_address, namespace=namespace) as namespace_store:
                    namespace_store.delete(all=True)
        yield store
