"""Nodes that were killed or cannot start: what they leave behind, and how to replace them.

A node that has lost its data may have forgotten its votes, so it must not come back under its id.
"""

from __future__ import annotations

import re
from contextlib import contextmanager, suppress
from shlex import join
from typing import TYPE_CHECKING, Final

from _sunrpc_stdlib.guards.probes import exists
from kvstore._generated import kv
from kvstore.client.admin import Admin
from kvstore.cluster_key import ClusterKeyError, default_key_file, read_key
from kvstore.errors import KvError
from kvstore.kvd.cache_writer.node_segment import sweep
from kvstore.kvd.local_cluster.cluster_file import NO_RPCBIND_MARKER
from kvstore.kvd.local_cluster.errors import ClusterError, ClusterMismatchError
from kvstore.kvd.local_cluster.processes import is_kvd_running
from kvstore.kvd.storage.directory import read_expected_log
from kvstore.kvd.storage.errors import CorruptionError
from kvstore.kvd.storage.layout import REMOVED_MARKER
from kvstore.kvd.storage.vfs import OsVfs
from rpcgen_py.errors import RpcError
from rpcgen_py.lowlevel import SharedRegistration

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence
    from pathlib import Path

    from kvstore.client.results import StatusReply
    from kvstore.kvd.local_cluster.directory import ClusterDirectory, LocalNode
    from rpcgen_py.lowlevel import RegisteredServer

_TIMEOUT: Final = 60.0
"""Seconds for each change of the members. A promotion waits until the new node has caught up."""


def clean_up_after(nodes: Iterable[LocalNode]) -> None:
    """Remove the pid files of nodes that have ended, and whatever else these nodes have left.

    Once the cluster has moved to other ports, its nodes would take their old rpcbind entries for
    another cluster's.
    """
    ended = [node for node in nodes if exists(node.pid_file) and node.pid() is None]
    # Once the cluster has given way to another one, an entry with its port may be the other's.
    if ended and not exists(ended[0].directory.with_name(NO_RPCBIND_MARKER)):
        _remove_entries(ended)
    for node in ended:
        with suppress(OSError, CorruptionError):  # its data is gone or damaged
            sweep(read_expected_log(OsVfs(), node.data).cluster_id)
        node.pid_file.unlink(missing_ok=True)


def _remove_entries(nodes: Iterable[LocalNode]) -> None:
    endpoints = {(host, node.port) for node in nodes for host in ("127.0.0.1", "::1")}

    def is_stale(server: RegisteredServer) -> bool:
        if (server.address.host, server.address.port) not in endpoints:
            return False
        state = server.probe()
        # A silent server has taken the port. It may be a frozen node of another cluster.
        return state == "gone" or (state == "silent" and not is_kvd_running())

    with suppress(RpcError):
        SharedRegistration(kv.KV_V1).remove_stale(is_stale)


def _exit_message(node: LocalNode) -> str:
    """Return why a node has exited, which is the last line of its log."""
    lines = node.read_log(-4096)[0].decode(errors="replace").split("\n")
    last_line = next((line for line in reversed(lines) if line.strip()), "no output")
    reason = re.sub(r"^\S+ (?=kvd: )", "", last_line)  # without its time
    return f"node {node.id} exited: {reason}; see {node.log}"


def degraded_message(node: LocalNode, running: Sequence[LocalNode], options: list[str]) -> str:
    """Return what to do if a node has exited, but a majority is running."""
    return (
        f"{_exit_message(node)}\nThe other nodes keep running at "
        f"{','.join(peer.address for peer in running)}. If the data of node {node.id} is lost or "
        "damaged, this command replaces the node:\n  kvctl cluster start "
    ) + join([f"--dir={node.directory.parent}", f"--replace={node.id}", *options])


def failure_message(node: LocalNode, members: Sequence[LocalNode], options: list[str]) -> str:
    """Return what to do if a node has exited, and the others cannot go on without it."""
    survivors = [str(member.data) for member in members if member.has_log]
    if not 0 < len(survivors) <= len(members) / 2:
        return _exit_message(node)
    target, addresses = f"--dir={node.directory.parent}-repaired", (m.address for m in members)
    return (
        f"{_exit_message(node)}\nNo majority has its data. If that is lost, stop the cluster and "
        f"make a new one:\n  kvctl repair {join(survivors)} --members={','.join(addresses)} "
        f"{join([target])} &&\n  kvctl cluster start "
    ) + join([target, *(["--tls"] if node.tls("node") else []), *options])


def settle_members(nodes: Sequence[LocalNode], leader: StatusReply, key_file: Path | None) -> None:
    """Give the vote to new nodes, and mark the removed ones that have no log to learn it from.

    Each start does this, so that it completes a replacement that was interrupted.
    """
    is_voter = {member.node.id: member.voter for member in leader.status.members}
    for node in nodes:
        if node.id not in is_voter and not node.has_log and exists(node.data):
            (node.data / REMOVED_MARKER).touch()
        elif not is_voter.get(node.id, True) and node.pid() is not None:
            with _connect_as_operator(nodes, key_file) as admin:
                admin.promote_member(node.id)


def node_to_replace(nodes: Sequence[LocalNode], node_id: int) -> LocalNode:
    """Return the node with this id. Raises `ClusterMismatchError` if it cannot be replaced."""
    node = next((node for node in nodes if node.id == node_id), None)
    # The log of a removed node is out of date, and that node is not started.
    members = [peer for peer in nodes if not peer.is_removed]
    if node is None:
        problem = "there is no such node; if it was already replaced, omit this option"
    elif node.pid() is not None:
        problem = "this node is running; to delete its data anyway, run kvctl cluster stop first"
    elif sum(peer.has_log for peer in members if peer != node) <= len(members) / 2:
        problem = "too few other nodes have their data; use kvctl repair"
    else:
        return node
    raise ClusterMismatchError(f"--replace={node_id}: {problem}")


def replace_node(
    directory: ClusterDirectory, node: LocalNode, peers: Sequence[LocalNode], key_file: Path | None
) -> LocalNode:
    """Remove and delete a node, and return a learner at its address. Raises `ClusterError`.

    Steps that were already taken, by hand or by an interrupted call, are skipped.
    """
    with _connect_as_operator(peers, key_file) as admin:
        members = admin.members().members
        if any(member.node_id == node.id for member in members):
            members = admin.remove_member(node.id).members
        if all(member.address != node.address for member in members):
            members = admin.add_member(node.address).members
        return directory.replace(node, {m.address: m.node_id for m in members}[node.address])


@contextmanager
def _connect_as_operator(nodes: Sequence[LocalNode], key_file: Path | None) -> Iterator[Admin]:
    """Yield a client that has the cluster key. Its errors become `ClusterError`."""
    try:
        key_file = key_file or default_key_file()
        key = read_key(key_file) if key_file else None
        servers = [node.address for node in nodes]
        with Admin(servers, key=key, timeout=_TIMEOUT, tls=nodes[0].tls("client")) as admin:
            yield admin
    except (ClusterKeyError, KvError, OSError) as error:
        raise ClusterError(f"cannot finish replacing a node: {error}") from None
