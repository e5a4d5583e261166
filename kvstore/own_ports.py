"""A check that the ports of the user's local cluster still belong to that user.

While the cluster is stopped, any user of the host may listen there, for example with a cluster of
their own. Other ports aren't checked, because a node often runs as another user than its clients.

The shortcut of `kvctl` uses this module too, so each step imports only what it needs.
"""

import os
import sys

_LOOPBACK = {"localhost": ("127.0.0.1", "::1"), "127.0.0.1": ("127.0.0.1",), "::1": ("::1",)}
"""The addresses that a client tries for each name, in this order."""

_FIRST_ORDINARY_USER = 1000
"""Only root can start a service under a lower id (UID_MIN in login.defs)."""

_UNMAPPED_USER = 65534
"""The id that root has when it is seen from a user namespace."""


def check_port(host: str, port: int) -> None:
    """Raise `ValueError` if another user listens at a TCP port of this user's local cluster."""
    if sys.platform != "linux" or host not in _LOOPBACK:
        return
    # `default_directory` and `CLUSTER_FILE` have these names too, but belong to kvd.
    state = os.environ.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")  # noqa: PTH111 (pathlib is slow to import)
    for directory in os.environ.get("KVCTL_CLUSTER_DIR"), f"{state}/sunrpc-kv/cluster":
        if directory and os.access(path := f"{directory}/cluster.json", os.R_OK):
            user = _other_listener(host, port)
            if user is not None and _is_taken(path, port, user):
                raise ValueError(
                    f"user {user} listens at port {port} of your cluster in {directory}; move "
                    "yours with kvctl cluster start --port=PORT, and then you can use either"
                )


def _other_listener(host: str, port: int) -> int | None:
    """Return the user who listens at a port, unless that is this user or a system service."""
    from _sunrpc_stdlib.socket_owners import listener_owner

    for address in _LOOPBACK[host]:
        if (user := listener_owner((address, port))) is not None:
            is_own = user == os.geteuid() or str(user) == os.environ.get("SUDO_UID")
            is_system = user < _FIRST_ORDINARY_USER or user == _UNMAPPED_USER
            return None if is_own or is_system else user
    return None


def _is_taken(path: str, port: int, user: int) -> bool:
    """Return whether the file of a cluster lists the port, and belongs to somebody else."""
    import json

    try:
        with open(path, "rb") as file:  # noqa: PTH123 (as above)
            ports = [node["port"] for node in json.load(file)["nodes"]]
            return port in ports and os.fstat(file.fileno()).st_uid != user
    except FileNotFoundError, ValueError, LookupError, TypeError:  # wiped, or not a cluster's
        return False
