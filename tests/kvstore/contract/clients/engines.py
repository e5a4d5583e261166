"""The three engines that scenarios run on. Each starts a node only when a scenario needs it."""

import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from pathlib import Path
from typing import Any

from tests.kvstore.client import fake_cluster
from tests.kvstore.cluster import Cluster, Kvd, kvctl
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, EtcdNodes


@contextmanager
def ticking(cluster: fake_cluster.Cluster) -> Iterator[fake_cluster.Cluster]:
    """Run an in-memory cluster, with a thread that advances its clock."""
    is_stopped = threading.Event()

    def advance_clock() -> None:
        while not is_stopped.wait(0.1):
            cluster.advance(0.1)

    with cluster:
        thread = threading.Thread(target=advance_clock)
        thread.start()
        try:
            yield cluster
        finally:
            is_stopped.set()
            thread.join()


class RealEngine(ExitStack):
    """The processes of the engine "raft" or "etcd", which the scenarios of one file share."""

    def __init__(self, name: str, directory: Path) -> None:
        super().__init__()
        self.name, self.directory = name, directory
        self._resources: dict[str, Any] = {}
        self._lock = threading.RLock()

    def shared[Resource](
        self, name: str, start: Callable[[Path], AbstractContextManager[Resource]]
    ) -> Resource:
        """Return the resource with this name. The first caller starts it in a new directory."""
        with self._lock:
            if name not in self._resources:
                (directory := self.directory / name).mkdir(exist_ok=True)
                self._resources[name] = self.enter_context(start(directory))
            resource: Resource = self._resources[name]
        return resource

    @property
    def etcd(self) -> EtcdCluster:
        return self.shared("etcd", lambda directory: EtcdCluster(directory, *QUICK_ELECTION))

    @property
    def cluster(self) -> Cluster:
        if self.name == "etcd":
            return self.shared("cluster", lambda _: EtcdNodes(self.etcd))
        return self.shared("cluster", Cluster)

    def lone_node(self, name: str, *options: str) -> Kvd:
        """Return a node that is a cluster of its own."""

        def start(directory: Path) -> AbstractContextManager[Kvd]:
            if self.name == "etcd":
                return killed_at_end(EtcdKvd(self.etcd, f"--prefix={name}/", *options))
            return killed_at_end(Kvd(directory, *options))

        return self.shared(name, start)

    @property
    def guarded_node(self) -> Kvd:
        """A lone node with the rules of `POLICY`."""
        with self._lock:
            if not (file := self.directory / "policy.toml").exists():
                file.write_text(POLICY)
        return self.lone_node("guarded", f"--initial-policy={file}")


POLICY = """
[[allow]]
operations = ["read", "write", "lease"]
prefixes = ["all/"]

[[allow]]
operations = ["read", "lease"]
prefixes = ["read/"]

[[allow]]
operations = ["write", "lease"]
prefixes = ["write/"]
"""

QUICK_ELECTION = ("--heartbeat-interval=20", "--election-timeout=100")
"""Flags with which etcd's only member elects itself soon after its start."""


@contextmanager
def killed_at_end(node: Kvd) -> Iterator[Kvd]:
    """Run a node whose warnings don't matter, because its clients misbehave on purpose."""
    with node.launched():
        node.wait_until_ready()
        yield node


def restored(node: Kvd, snapshot: Path) -> AbstractContextManager[Kvd]:
    """Run a node with a snapshot's data, at the address of a lone node that has stopped."""
    directory = snapshot.with_name("restored")
    options = f"--dir={directory}", f"--members=1@{node.server}"
    result = kvctl("snapshot", "restore", str(snapshot), *options)
    assert result.returncode == 0, result
    return killed_at_end(Kvd(directory / "node-1", "--id=1", port=node.port))
