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
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

__all__ = ["start_node"]


@contextmanager
def start_node() -> Iterator[str]:
    """Start a node with an empty store, on any free port, and yield its address.

    In the block, KVCTL_SERVER names this node, and the other variables that configure clients are
    unset. The node stops when the block or this process exits. Raises `RuntimeError` if startup
    fails.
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
