"""The rpcbind entries and the shared memory that killed nodes leave behind.

Once the cluster has moved to other ports, its nodes would take the entries for another cluster's.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from kvstore._generated import kv
from kvstore.hotcache.node_segment import sweep
from kvstore.local_cluster.cluster_file import NO_RPCBIND_MARKER
from kvstore.local_cluster.processes import is_kvd_running
from kvstore.storage.directory import read_expected_log
from kvstore.storage.errors import CorruptionError
from kvstore.storage.vfs import OsVfs
from rpcgen_py.errors import RpcError
from rpcgen_py.guards.probes import exists
from rpcgen_py.lowlevel import format_universal_address, local_rpcbind, probe, remove_stale_entry

if TYPE_CHECKING:
    from collections.abc import Iterable

    from kvstore.local_cluster.directory import LocalNode


def clean_up_after(nodes: Iterable[LocalNode]) -> None:
    """Remove the pid files of nodes that have ended, and whatever else these nodes have left."""
    ended = [node for node in nodes if exists(node.pid_file) and node.pid() is None]
    # Once the cluster has given way to another one, an entry with its port may be the other's.
    if ended and not exists(ended[0].directory.with_name(NO_RPCBIND_MARKER)):
        _remove_entries(ended)
    for node in ended:
        with suppress(OSError, CorruptionError):  # its data is gone or damaged
            sweep(read_expected_log(OsVfs(), node.data).cluster_id)
        node.pid_file.unlink(missing_ok=True)


def _remove_entries(nodes: Iterable[LocalNode]) -> None:
    addresses = {f"{host}:{node.port}" for node in nodes for host in ("127.0.0.1", "[::1]")}
    with suppress(RpcError), local_rpcbind(start=False, timeout=2.0) as rpcbind:
        for entry in rpcbind.dump():
            is_store = entry.program == kv.KV_V1.program
            if is_store and format_universal_address(entry.address) in addresses:
                state = probe(entry)
                # A silent server has taken the port. It may be a frozen node of another cluster.
                if state == "gone" or (state == "silent" and not is_kvd_running()):
                    remove_stale_entry(rpcbind, entry)
