"""The file that lists the nodes of a local cluster and their ports.

`kvctl snapshot restore` writes it, too. So this module works on all systems, unlike `directory`.
"""

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from _sunrpc_stdlib.cmdline import replace_atomically
from _sunrpc_stdlib.directories import sync_directory

CLUSTER_FILE: Final = "cluster.json"

NO_RPCBIND_MARKER: Final = "no-rpcbind"
"""The file that keeps a cluster out of rpcbind. A node creates it if it sees another one there."""


def write_ports(directory: Path, ports: Mapping[int, int]) -> None:
    """Write the port of each node, by id, and wait until it is on disk. Raises `OSError`."""
    # Whatever the umask and the old mode, others must not be able to redirect clients.
    with replace_atomically(directory / CLUSTER_FILE, 0o644, max_mode=0o755) as file:
        file.write(json.dumps(_content(ports), indent=2).encode() + b"\n")
        file.flush()
        os.fsync(file.fileno())
    sync_directory(directory)


def read_ports(directory: Path) -> dict[int, int]:
    """Return the port of each node, by id.

    Raises `OSError`, and `ValueError`, `KeyError` or `TypeError` if the file is damaged.
    """
    cluster = json.loads((directory / CLUSTER_FILE).read_text(encoding="utf-8"))
    ports = {node["id"]: node["port"] for node in cluster["nodes"]}
    if cluster != _content(ports):
        raise ValueError("unknown fields")  # another program's file may have this name, too
    return ports


def _content(ports: Mapping[int, int]) -> object:
    return {"nodes": [{"id": node_id, "port": port} for node_id, port in ports.items()]}
