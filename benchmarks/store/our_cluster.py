"""Nodes of kvd on loopback, as `kvctl cluster` starts them, and their CPU time for each call."""

import os
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple, Self
from urllib.parse import urlsplit

from kvstore._generated import kv
from kvstore.client.admin import Admin
from kvstore.cluster_key import read_key
from kvstore.kvd.local_cluster import cluster
from kvstore.kvd.local_cluster.directory import ClusterDirectory, LocalNode
from kvstore.kvd.service.status import STATUS_PAGE
from rpcgen_py import TlsOptions

JOIN_TIMEOUT = 100.0
START_TIMEOUT = 100.0
"""Seconds, enough for a node with a million keys."""


class Cluster:
    """Nodes of kvd that run during `with Cluster(directory) as cluster:`.

    `port` is the leader's port. `pin` has the cores to use, or "" for all. `wrapper` is a command
    that runs the nodes, such as strace. `options` are further options of kvd.
    """

    def __init__(
        self,
        directory: Path,
        *,
        nodes: int = 3,
        pin: str = "",
        wrapper: Sequence[str] = (),
        options: Sequence[str] = (),
        tls: bool = False,
    ) -> None:
        self._directory = directory
        self._key = directory / "cluster.key"
        self._options = cluster.StartOptions(
            nodes,
            port=0,
            tls=tls,
            kvd=[f"--cluster-key-file={self._key}", *options],
            timeout=START_TIMEOUT,
            # `under` is a command that runs each node.
            under=[*(["taskset", "-c", pin] if pin else []), *wrapper],
        )

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> None:
        """Start all nodes, and wait for a leader."""
        directory = ClusterDirectory(self._directory)
        self.nodes = cluster.start(directory, self._options, report=lambda _: None)
        self.leader = self._find_leader()
        self.port = self.leader.port

    def restart(self) -> None:
        """Stop all nodes, start them again, and wait for a leader."""
        self.stop()
        self.start()

    def find_leader_port(self) -> int:
        """Return the port of the node that leads now."""
        return self._find_leader().port

    def _find_leader(self) -> LocalNode:
        return next(
            state.node
            for state in cluster.node_states(self.nodes, timeout=10)
            if state.reply and state.reply.status.role == kv.KV_LEADER
        )

    def find_endpoints(self, nodes: Sequence[LocalNode] = ()) -> str:
        """Return the addresses of etcd's API, separated by commas. The default is all nodes."""
        return ",".join(
            urlsplit(entry.value).netloc
            for state in cluster.node_states(nodes or self.nodes, timeout=10)
            if state.reply
            for entry in state.reply.status.properties
            if entry.name == STATUS_PAGE
        )

    def stop(self) -> None:
        """Stop all nodes. Their data stays."""
        _stop(self.nodes)

    @property
    def tls(self) -> TlsOptions | None:
        """The options for clients of a cluster with TLS."""
        return self.leader.tls("client")

    def join(self) -> None:
        """Add another node, start it, and return when it has a vote."""
        with self._admin() as admin, cluster.listen([0]) as ports:  # 0 means any free port
            ((port, sockets),) = ports.items()
            number = max(member.node_id for member in admin.add_member(f"localhost:{port}").members)
            node = LocalNode(number, port, self._directory / f"node-{number}")
            cluster.launch(node, sockets, self.nodes, self._options)
            self.nodes.append(node)
            admin.promote_member(number)

    def leave(self) -> None:
        """Remove the node that joined last, and its directory."""
        node = self.nodes.pop()
        with self._admin() as admin:
            admin.remove_member(node.id)
        _stop([node])
        shutil.rmtree(node.directory)

    def _admin(self) -> Admin:
        return Admin(self.leader.address, key=read_key(self._key), timeout=JOIN_TIMEOUT)


def _stop(nodes: Sequence[LocalNode]) -> None:
    for node in nodes:
        node.send_signal(signal.SIGTERM)
    for node in nodes:
        node.wait_or_kill(cluster.GRACE)


class Cpu(NamedTuple):
    """CPU time in microseconds: the leader's, its part in the kernel, and a follower's."""

    leader: float
    kernel: float
    follower: float

    @classmethod
    def of(cls, cluster: Cluster) -> Self:
        """Return the CPU time of the nodes since they started."""
        leader, kernel = cpu_time(cluster.leader.pid())
        follower_pids = [node.pid() for node in cluster.nodes if node != cluster.leader]
        follower_times = [total for total, _kernel_part in map(cpu_time, follower_pids)]
        return cls(leader, kernel, sum(follower_times) / max(len(follower_times), 1))

    def since(self, before: Self, calls: float) -> Cpu:
        """Return the CPU time since `before` for each of `calls`."""
        return Cpu(
            *(
                (new_time - old_time) / calls
                for new_time, old_time in zip(self, before, strict=True)
            )
        )


def cpu_time(pid: int) -> tuple[float, float]:
    """Return the microseconds of CPU that a process has used, and the part in the kernel."""
    # utime and stime, counted from the end of the name, which can contain anything (proc(5))
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    tick = 1e6 / os.sysconf("SC_CLK_TCK")
    user, kernel = int(fields[11]) * tick, int(fields[12]) * tick
    return user + kernel, kernel
