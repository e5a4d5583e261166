"""The data directory of a node: its lock, its start counter, and its cluster membership."""

import os
from pathlib import Path
from typing import NamedTuple

from _sunrpc_stdlib.guards.probes import exists
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.node.recovery import read_owner
from kvstore.kvd.engine.cluster.peers.discovery import MemberRefusedError, StartupError
from kvstore.kvd.storage import layout
from kvstore.kvd.storage.directory import (
    DirectoryIdentity,
    DirectoryLock,
    ExpectedLog,
    next_incarnation,
    was_started,
    write_expected_log,
)
from kvstore.kvd.storage.errors import CorruptionError, StorageError
from kvstore.kvd.storage.recovery import read_log, stored_identity
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.vfs import OsVfs, Vfs


class Directory(NamedTuple):
    """A locked data directory.

    `cluster_id` is 0 if the node belongs to no cluster yet. `is_new` is true if this process
    created the directory.
    """

    lock: DirectoryLock
    vfs: Vfs
    path: Path
    identity: DirectoryIdentity
    cluster_id: int
    is_new: bool


def open_directory(config: NodeConfig) -> Directory:
    """Lock the node's directory, creating it if necessary, and increment its start counter.

    This blocks for a few fsyncs. Raises `StorageError`, for instance if the directory has lost its
    log, `MemberRefusedError` if the node was removed from its cluster, `StartupError` if it
    only contains the directories of nodes, and `OSError`.
    """
    vfs = OsVfs()
    is_new = not exists(config.data_dir)
    vfs.make_directory(config.data_dir)
    lock = DirectoryLock(config.data_dir)
    try:
        _check_not_removed(config, vfs)
        expected_log, log_owner = read_owner(config, vfs)
        if not was_started(vfs, config.data_dir):
            _check_is_complete(config, log_owner)
            _check_no_node_inside(config.data_dir)
            # Write this before the directory's id, because a directory that has an id but not this
            # record is treated as having lost its log.
            write_expected_log(vfs, config.data_dir, expected_log)
        identity = next_incarnation(vfs, config.data_dir, os.urandom)
        cluster_id = _read_cluster_id(config, vfs, expected_log, log_owner)
    except BaseException:
        lock.close()
        raise
    # From now on, each file access first checks that no other process is using the directory.
    return Directory(lock, OsVfs(lock.check), config.data_dir, identity, cluster_id, is_new)


def remove_if_new(directory: Directory) -> None:
    """Remove the directory if this process created it. Raises `OSError`.

    Call this only before the node has contacted other nodes.
    """
    if not directory.is_new:
        return
    for name in directory.vfs.names(directory.path):
        directory.vfs.remove(directory.path / name)
    directory.path.rmdir()


def _check_not_removed(config: NodeConfig, vfs: Vfs) -> None:
    """Obey the markers, which describe the node that wrote the log, whatever `--id` says now."""
    names = vfs.names(config.data_dir)
    if layout.REMOVED_MARKER in names:
        if (owner_id := _read_owner_id(config, vfs)) == config.node_id:
            raise MemberRefusedError(removed_message(config, is_running=False))
        owner = f"node {owner_id}, which" if owner_id else "a node that"
        raise MemberRefusedError(
            f"{config.data_dir}: belongs to {owner} was removed from its cluster; keep it until "
            "you know that no data is missing, and give the new member an empty --data-dir"
        )
    # Under another id, the node fails when it opens the log, and that error names both nodes.
    if layout.CLAIMED_MARKER in names and _read_owner_id(config, vfs) in {None, config.node_id}:
        raise MemberRefusedError(address_claimed_message(config))


def _read_owner_id(config: NodeConfig, vfs: Vfs) -> int | None:
    """Return the id of the node that wrote the log, or None if the log is missing or damaged."""
    try:
        owner = stored_identity(vfs, config.data_dir / layout.LOG_DIRECTORY)
    except StorageError:
        return None
    return None if owner is None else owner.node_id


def _check_is_complete(config: NodeConfig, log_owner: LogOwner | None) -> None:
    """Reject a directory that has a log but no id, which indicates a partial copy."""
    if log_owner is not None:
        path = config.data_dir / layout.IDENTITY
        raise CorruptionError(path, offset=0, problem="the file is missing")


def _check_no_node_inside(directory: Path) -> None:
    """Do not start empty beside the directories that a restore or a local cluster has made."""
    for node_directory in sorted(directory.glob("node-*")):
        if exists(node_directory / layout.IDENTITY):
            raise StartupError(
                f"{directory} has no data of its own, but contains {node_directory.name}; to start "
                f"that node, use --data-dir={node_directory}, or else choose an empty directory"
            )


def _read_cluster_id(
    config: NodeConfig, vfs: Vfs, expected_log: ExpectedLog, log_owner: LogOwner | None
) -> int:
    """Return the id of the cluster that the node belongs to or is joining, or 0 for none.

    It is also 0 for an initial member that stopped before it wrote its first entries. Such a node
    must contact its peers again. Otherwise it would form a cluster of its own with the same id.
    """
    if log_owner is None:
        return 0
    # A segment's number is recorded only once the segment holds acknowledged data.
    if expected_log.segment or layout.JOINING_MARKER in vfs.names(config.data_dir):
        return log_owner.cluster_id
    is_unused = read_log(vfs, config.data_dir / layout.LOG_DIRECTORY, log_owner).log.is_unused
    return 0 if is_unused else log_owner.cluster_id


def create_marker(directory: Directory, marker: str) -> None:
    """Create an empty file that tells the next start about this node, such as `REMOVED_MARKER`."""
    if marker not in directory.vfs.names(directory.path):
        directory.vfs.create(directory.path / marker).close()
        directory.vfs.sync_directory(directory.path)


def is_joining(directory: Directory) -> bool:
    """Return whether the node was joining a cluster when it last ran."""
    return layout.JOINING_MARKER in directory.vfs.names(directory.path)


def mark_joined(directory: Directory) -> None:
    """Record that the node has a log, and so belongs to its cluster."""
    if is_joining(directory):
        directory.vfs.remove(directory.path / layout.JOINING_MARKER)
        directory.vfs.sync_directory(directory.path)


def removed_message(config: NodeConfig, *, is_running: bool) -> str:
    """Return the message for the operator of a node that was removed from its cluster."""
    first = "stop it, and " if is_running else ""
    return (
        f"node {config.node_id} was removed from its cluster: "
        f"{first}keep its data directory {config.data_dir} until you know that no data is missing; "
        "`kvctl member add HOST:PORT` adds it again, with a new id and a new directory"
    )


def address_claimed_message(config: NodeConfig) -> str:
    """Return the message for the operator of a node whose address another cluster has claimed."""
    marker = config.data_dir / layout.CLAIMED_MARKER
    return (
        f"node {config.node_id} is a cluster of its own, but another running cluster has a member "
        "at its address: run only one of them, and keep the directories of both. To use the other "
        "cluster, replace that member, with a new --data-dir. To use this one, stop the nodes of "
        f"the other one, delete the file {marker}, and start this node again"
    )
