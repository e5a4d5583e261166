"""The running nodes of local clusters, found by their command lines, whatever their files say."""

import os
import re
from contextlib import suppress
from pathlib import Path
from typing import Final

_KVD: Final = re.compile(r"\bkvd\0")
_DIRECTORY: Final = re.compile(r"\0--local-cluster=([^\0]+)")
_OWN_PORT: Final = re.compile(r"\0--id=(\d+)\0.*?--advertise=localhost:(\d+)", re.DOTALL)
_ALLOWED_USER: Final = re.compile(r"\0(--allow-user=[^\0]+)")
_PEER_PORT: Final = re.compile(r"(?:\0--peers=|,)(\d+)@localhost:(\d+)")


def running_clusters() -> dict[Path, dict[int, int]]:
    """Return the directories of the local clusters of which a node runs, without links.

    The values are the ports of all its nodes, by id. Nodes in other network namespaces are left
    out, and so are those of other users, unless we are root.
    """
    clusters = {}
    for command in _commands():
        directory = _DIRECTORY.search(command)
        if directory and (nodes := _OWN_PORT.findall(command) + _PEER_PORT.findall(command)):
            ports = sorted((int(node_id), int(port)) for node_id, port in nodes)
            clusters[Path(directory[1])] = dict(ports)
    return clusters


def allow_user_options(pid: int) -> list[str]:
    """Return the `--allow-user` options of a node, or none if it has ended."""
    with suppress(OSError):
        return _ALLOWED_USER.findall(_command(pid))
    return []


def is_kvd_running() -> bool:
    """Return whether any node runs, also one outside a local cluster."""
    return any(_KVD.search(command) for command in _commands())


def cluster_directory_of(pid: int) -> Path | None:
    """Return the directory in which a node was started. Raises `OSError` if it has ended."""
    directory = _DIRECTORY.search(_command(pid))
    return Path(directory[1]) if directory else None


def _commands() -> list[str]:
    """Return the command lines of the processes in our network namespace."""
    commands = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # it has ended, or belongs to another user
            if (process / "ns/net").samefile("/proc/self/ns/net"):
                commands.append(_command(int(process.name)))
    return commands


def _command(pid: int) -> str:
    return os.fsdecode(Path(f"/proc/{pid}/cmdline").read_bytes())
