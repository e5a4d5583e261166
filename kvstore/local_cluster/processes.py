"""The running nodes of local clusters, found by their command lines, whatever their files say."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

_DIRECTORY: Final = re.compile(r"\0--local-cluster=([^\0]+)")
_OWN_PORT: Final = re.compile(r"\0--id=(\d+)\0.*?--advertise=localhost:(\d+)", re.DOTALL)
_PEER_PORT: Final = re.compile(r"(?:\0--peers=|,)(\d+)@localhost:(\d+)")


def running_clusters() -> dict[Path, dict[int, int]]:
    """Return the directories of the local clusters of which a node runs, without links.

    The values are the ports of all its nodes, by id. Nodes in other network namespaces are left
    out, and so are those of other users, unless we are root.
    """
    clusters = {}
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            command = os.fsdecode((process / "cmdline").read_bytes())
            directory = _DIRECTORY.search(command)
            if directory and (process / "ns/net").samefile("/proc/self/ns/net"):
                nodes = _OWN_PORT.findall(command) + _PEER_PORT.findall(command)
                if nodes:
                    ports = sorted((int(node_id), int(port)) for node_id, port in nodes)
                    clusters[Path(directory[1])] = dict(ports)
    return clusters
