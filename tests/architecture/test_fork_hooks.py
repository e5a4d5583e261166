"""The rule that only `_sunrpc_stdlib.forks` resets a forked child."""

import pytest

from tests.support.environment.source_tree import PACKAGES, PROJECT

pytestmark = pytest.mark.core


def test_only_forks_has_a_hook_for_the_child() -> None:
    """A fork in C runs no such hook. Use `on_fork` or `ForkAware`, and call `notice_fork`."""
    paths = [path for package in PACKAGES.values() for path in package.rglob("*.py")]
    users = [path for path in paths if b"after_in_child" in path.read_bytes()]
    # This hook unblocks the signals that its partner has blocked, and a fork in C runs neither.
    users.remove(PROJECT / "_sunrpc_stdlib" / "stop_signals.py")
    assert users == [PROJECT / "_sunrpc_stdlib" / "forks.py"]
