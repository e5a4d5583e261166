"""The rule that Ctrl-C cannot leave a thread lock held."""

import ast
from collections.abc import Iterator

import pytest

from tests.support.environment.source_tree import PACKAGES, PROJECT

pytestmark = pytest.mark.core

UNSAFE = {
    *("_thread.RLock", "_thread.allocate_lock", "threading.Lock", "threading.RLock"),
    *("threading.Barrier", "threading.Condition", "threading.Event", "queue.Queue"),
    *("threading.BoundedSemaphore", "threading.Semaphore"),
}

EXCEPTIONS = {
    # These are never used in a `with` statement.
    "_sunrpc_stdlib/threads.py": ["lock", "self._gate"],
    "ipc_suite/base/memory_order.py": ["lock"],
    "ipc_suite/channels/interface.py": ["self._lock"],
    "ipc_suite/storage/byte_locks.py": ["self._turn"],
    "kvstore/kvctl/quick_call.py": ["finished"],
    "rpcgen_py/runtime/auth/kerberos/server.py": ["self.lock"],
    "rpcgen_py/runtime/transport/client/blocking/sharing.py": ["self._lock"],
    "rpcgen_py/runtime/transport/server/limits.py": ["gate"],
    # Only a server's own threads enter these, and they do so for every call.
    "rpcgen_py/runtime/transport/server/blocking/stream.py": ["self._send_lock"],
    "rpcgen_py/runtime/transport/server/datagram.py": ["self._lock"],
    # Inside this one, multiprocessing enters a plain lock of its own.
    "kvstore/testing.py": ["lock"],
}


def find_plain_locks(source: str) -> Iterator[str]:
    """Yield the variable, or else the expression, of each lock that `signal_safe` doesn't wrap."""
    nodes = list(ast.walk(ast.parse(source)))
    imports = {
        alias.asname or alias.name: f"{node.module}.{alias.name}"
        for node in nodes
        if isinstance(node, ast.ImportFrom)
        for alias in node.names
    }
    for parent in nodes:
        for node in ast.iter_child_nodes(parent):
            if isinstance(node, ast.Call):
                name = ast.unparse(node.func).partition("[")[0]
                if imports.get(name, name) in UNSAFE:
                    match parent:
                        case ast.Call(func=ast.Name("signal_safe")):
                            pass
                        case ast.Assign(targets=[target]):
                            yield ast.unparse(target)
                        case _:
                            yield ast.unparse(node)


def test_locks_are_signal_safe() -> None:
    """Use `signal_safe`, `SignalSafeCondition`, `SignalSafeEvent` or `SimpleQueue`.

    kvd is exempt, because its signal handlers raise no exceptions.
    """
    locks = {
        path.relative_to(PROJECT).as_posix(): sorted(find_plain_locks(source))
        for package in PACKAGES.values()
        for path in package.rglob("*.py")
        if not path.is_relative_to(PROJECT / "kvstore" / "kvd")
        and any(word in (source := path.read_text("utf-8")) for word in ("thread", "queue"))
    }
    assert {path: names for path, names in locks.items() if names} == EXCEPTIONS
