"""The `cluster.json` of a local cluster that `make record` writes."""

from pathlib import Path

from kvstore.kvd.local_cluster.cluster_file import write_ports

PORTS = {1: 9001, 4: 9002, 3: 9003}
"""The port of each node, after node 4 has replaced node 2."""


def write_files(directory: Path) -> None:
    (directory / "local_cluster").mkdir()
    write_ports(directory / "local_cluster", PORTS)
