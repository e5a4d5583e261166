"""A store for tests, in a temporary directory.

    from kvstore.testing import start_node

    with start_node() as address, kvstore.connect(address) as store:
        store.put("mykey", "Hello World")

`kvstore.pytest_plugin` has fixtures for pytest.

    the tests ── standard input ──► python -m kvstore.testing ──► kvd

When the tests end, even if they are killed, the middle process gets EOF on its standard input.
It then stops the node and deletes the directory.
"""

import os
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

__all__ = ["start_node"]


@contextmanager
def start_node() -> Iterator[str]:
    """Start a node with an empty store, on any free port, and yield its address.

    In the block, KVCTL_SERVER names this node, and the other variables that configure clients are
    unset. That also holds for processes that start in the block, such as the workers of a new pool,
    but not for those that are already running. The node stops when the block or this process exits.
    Raises `RuntimeError` if startup fails.
    """
    with subprocess.Popen(  # noqa: S603 (this module)
        [sys.executable, "-P", "-m", __name__],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,  # so that Ctrl-C interrupts only the tests
    ) as process:
        assert process.stdout is not None  # noqa: S101 (for mypy)
        address = process.stdout.readline().rstrip()
        if not address:
            _, errors = process.communicate()
            raise RuntimeError(f"the store for tests did not start: {errors}")
        old_variables = _replace_variables({"KVCTL_SERVER": address})
        try:
            with _separate_fork_server():
                yield address
        finally:
            _replace_variables(old_variables)
            # Closing the pipe is not enough, because a forked process may keep it open.
            process.communicate("stop\n")


def _replace_variables(variables: dict[str, str]) -> dict[str, str]:
    """Replace all environment variables that configure clients. Return the old ones."""
    # Without KVCTL_CLUSTER_DIR, `kvctl cluster` would act on the user's default cluster.
    names = {name for name in os.environ if name.startswith("KVCTL_")} - {"KVCTL_CLUSTER_DIR"}
    old_variables = {name: os.environ.pop(name) for name in names}
    os.environ.update(variables)
    return old_variables


@contextmanager
def _separate_fork_server() -> Iterator[None]:
    """Give `multiprocessing` another fork server for the block, which starts when it is needed.

    Workers inherit the environment that their fork server started with, and the stores of the
    modules that it preloaded. The previous server keeps running, because its workers need it.
    """
    from multiprocessing import forkserver

    module: Any = forkserver  # the type stubs lack its private names
    server = module.ForkServer()
    lock = threading.RLock()  # a pool replaces its workers in another thread
    is_started = False

    def ensure_running() -> None:
        nonlocal is_started
        is_started = True
        settings = vars(module._forkserver).items()  # noqa: SLF001 (`set_forkserver_preload` has no getter)
        with lock:
            vars(server).update((k, v) for k, v in settings if k.startswith("_preload"))
            server.ensure_running()

    def connect_to_new_process(fds: Sequence[int]) -> Any:
        with lock:
            ensure_running()
            return server.connect_to_new_process(fds)

    previous = module.ensure_running, module.connect_to_new_process
    module.ensure_running, module.connect_to_new_process = ensure_running, connect_to_new_process
    try:
        yield
    finally:
        module.ensure_running, module.connect_to_new_process = previous
        with lock:
            stopping, server = server, module.ForkServer()
        if is_started and not sys.is_finalizing():
            threading.Thread(target=_stop_fork_server, args=[stopping], daemon=True).start()


def _stop_fork_server(server: Any) -> None:
    """Stop a fork server. This waits for its last worker, whose pool may outlive the block."""
    with suppress(FileNotFoundError):  # at exit, `multiprocessing` removes the server's socket
        server._stop()  # noqa: SLF001 (there is no public way)


def main() -> None:
    """Run a node until a line arrives on standard input, or the input ends."""
    if sys.platform != "linux":
        from _sunrpc_stdlib.requirements import exit_unsupported_system

        exit_unsupported_system("kvstore.testing", "Linux", feature="a node")
    from kvstore.kvd.local_cluster import cluster
    from kvstore.kvd.local_cluster.directory import ClusterDirectory
    from kvstore.kvd.local_cluster.errors import ClusterError

    with TemporaryDirectory(prefix="kvstore-") as path:
        directory = ClusterDirectory(Path(path) / "cluster")
        # By default, the node would use or create the cluster key in the user's home directory.
        key_option = f"--cluster-key-file={path}/cluster.key"
        options = cluster.StartOptions(nodes=1, port=0, kvd=[key_option])
        try:
            (node,) = cluster.start(directory, options, lambda _: None)
        except ClusterError as error:
            sys.exit(str(error))
        try:
            with suppress(BrokenPipeError):  # the tests have already ended
                # After a failed `print`, Python would try again at exit, and report an error.
                os.write(sys.stdout.fileno(), f"{node.address}\n".encode())
            sys.stdin.readline()
        finally:
            cluster.wipe(directory, lambda _: None)


if __name__ == "__main__":
    main()
