"""Recovery of a node's log, snapshot and state machine from its data directory at startup."""

import logging
import os
import sys
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.config import NodeConfig
from kvstore.kvd.engine.cluster.replica.interfaces import unknown_format_error
from kvstore.kvd.engine.cluster.replica.options import THIS_RELEASE, SoftwareRelease
from kvstore.kvd.engine.memory import Share, available_memory
from kvstore.kvd.mvcc.keyspace import CLUSTER
from kvstore.kvd.mvcc.log_commands import UnknownCommandError, replace_policy
from kvstore.kvd.mvcc.members import members_of, new_member
from kvstore.kvd.mvcc.snapshot_reader import MalformedSnapshotError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.members import changed_members, conf_change_of
from kvstore.kvd.raft.messages import ENTRY_OVERHEAD
from kvstore.kvd.raft.options import SavedLog
from kvstore.kvd.storage.directory import (
    NO_LOG_EXPECTED,
    ExpectedLog,
    NewestBatch,
    read_expected_log,
    read_last_led_term,
    remove_expected_log,
    write_expected_log,
    write_newest_segment,
)
from kvstore.kvd.storage.errors import CorruptionError, DiskFullError, is_disk_full
from kvstore.kvd.storage.layout import LOG_DIRECTORY, SNAPSHOT_DIRECTORY
from kvstore.kvd.storage.recovery import list_segments, read_log, stored_identity
from kvstore.kvd.storage.segment_format import LogOwner
from kvstore.kvd.storage.snapshots import SnapshotFile, SnapshotStore, cluster_of_snapshots
from kvstore.kvd.storage.stored_log import SnapshotPoint, StoredLog
from kvstore.kvd.storage.vfs import OsVfs, Vfs, repeat_if_deleted
from kvstore.kvd.storage.wal import Wal, random_salt
from rpcgen_py.errors import XdrError

logger = logging.getLogger(__name__)

KEPT_SIZE: Final = 32 << 20
"""Size in bytes of the newest entries, which stay in memory for followers that are a little
behind."""


class Recovered(NamedTuple):
    """The log of a node, and its state machine with all known committed entries applied.

    `saved_log` is for the Raft core. `log_size` is the size of the entries that were applied
    after the newest snapshot. `is_new` is True if the log was just created. `led_term` is the
    newest term that the node is known to have led, or 0. `policy_position` is the term and index
    of the newest unapplied entry that may contain an access policy, or (0, 0).
    """

    wal: Wal
    cluster_id: int
    saved_log: SavedLog
    log_size: int
    snapshots: SnapshotStore
    newest: SnapshotFile | None
    state_machine: StateMachine
    is_new: bool
    led_term: int
    policy_position: tuple[int, int]


class InitialCluster(NamedTuple):
    """The cluster and the initial members of a node whose log is empty.

    `initial_members` includes this node. It is empty for a node that joins an existing cluster and
    gets its log from the leader. `policy` is the text of the first access policy, or None.
    """

    cluster_id: int
    initial_members: tuple[raft.member_info, ...]
    policy: str | None = None


def recover(
    config: NodeConfig,
    vfs: Vfs | None = None,
    initial_cluster: InitialCluster | None = None,
    release: SoftwareRelease = THIS_RELEASE,
    *,
    new_salt: Callable[[], int] = random_salt,
) -> Recovered:
    """Open the log of a node, or create it, and restore its state.

    `initial_cluster` has the members of a new log. If it is None, the node forms a single-node
    cluster. `new_salt` returns a random number for each new segment. The caller holds the
    directory's lock.

    Raises `StorageError`, `NodeUnavailableError`, `OSError`.
    """
    directory = config.data_dir / LOG_DIRECTORY
    vfs = vfs or OsVfs()
    expected_log, old_owner = read_owner(config, vfs)
    segment_size = config.segment_size
    if (
        old_owner is not None
        and initial_cluster is not None
        and old_owner.node_id == config.node_id
        and old_owner.cluster_id != initial_cluster.cluster_id
        and not expected_log.segment
        and read_log(vfs, directory, old_owner).log.is_unused
    ):
        # The first start was interrupted, and the nodes have since agreed on a different
        # membership.
        _remove_unused(vfs, directory)
        old_owner = None
    if old_owner is None:
        cluster_id = new_cluster_id() if initial_cluster is None else initial_cluster.cluster_id
        owner = LogOwner(cluster_id, config.node_id)
        Wal.create(directory, owner, segment_size=segment_size, vfs=vfs, new_salt=new_salt).close()
    else:
        owner = LogOwner(old_owner.cluster_id, config.node_id)
    snapshots = SnapshotStore(vfs, config.data_dir / SNAPSHOT_DIRECTORY, owner)
    newest = snapshots.newest()
    state_machine = release.state_machine() if newest is None else _restore(newest, release)
    # The ids of this cluster and of those that it has replaced. Only snapshots contain them.
    state_machine.clusters = state_machine.clusters or (owner.cluster_id,)
    kept_segments = -(-Share.LOG.size(KEPT_SIZE) // segment_size)  # rounded up
    replay = Replay(state_machine, release, config.node_id, kept_segments)
    stored_log = read_log(vfs, directory, owner, replay.apply_committed)
    wal, log = Wal(stored_log, segment_size=segment_size, new_salt=new_salt), stored_log.log
    try:
        _check_expected_log(config, vfs, wal, expected_log, owner)
        point = None if newest is None else newest.point
        align_log(wal, log, point)
        # A node that joins a cluster may have voted before it has any entry.
        is_new = wal.is_unused
        if is_new:
            local_info = new_member(config.node_id)
            cluster = initial_cluster or InitialCluster(owner.cluster_id, (local_info,))
            if cluster.initial_members:
                entries, log.hard_state = initial_log(cluster.initial_members, cluster.policy)
                wal.append(entries, log.hard_state)
                log.entries.extend(entries)
                replay.apply_committed(log)
        return Recovered(
            wal,
            owner.cluster_id,
            SavedLog(log.first - 1, log.term_before, log.entries, point),
            replay.log_size,
            snapshots,
            newest,
            state_machine,
            is_new,
            read_last_led_term(vfs, config.data_dir),
            _find_policy_position(log, state_machine.applied_index),
        )
    except BaseException:
        wal.close()
        raise


def _find_policy_position(log: StoredLog, applied: int) -> tuple[int, int]:
    """Return term and index of the last unapplied entry that may have an access policy."""
    for entry in reversed(log.entries):
        # The policy is in the namespace `CLUSTER`. Another entry may contain these bytes by chance,
        # which is harmless.
        if entry.index > applied and CLUSTER in entry.data:
            return entry.term, entry.index
    return 0, 0


def read_owner(config: NodeConfig, vfs: Vfs) -> tuple[ExpectedLog, LogOwner | None]:
    """Return the record of the log that must exist, and the owner of the log that does exist.

    The owner is None if there is no log. The record's segment is 0 if no log is expected.

    Raises `UnsupportedFormatError`, `OSError`, and `CorruptionError`, for example if the expected
    log is missing or was replaced.
    """
    directory = config.data_dir / LOG_DIRECTORY
    owner = stored_identity(vfs, directory)
    expected_log = read_expected_log(vfs, config.data_dir)
    snapshots = config.data_dir / SNAPSHOT_DIRECTORY
    if owner is None and (cluster_id := cluster_of_snapshots(vfs, snapshots)):
        problem = f"is missing, but this node has a snapshot of cluster {cluster_id:016x}"
    elif expected_log.segment and owner is None:
        problem = f"is missing, but this node had one in cluster {expected_log.cluster_id:016x}"
    elif expected_log.segment and owner and owner.cluster_id != expected_log.cluster_id:
        problem = (
            f"belongs to cluster {owner.cluster_id:016x}, but this node belongs to "
            f"cluster {expected_log.cluster_id:016x}"
        )
    else:
        return expected_log, owner
    raise CorruptionError(directory, offset=0, problem=f"the log {problem}")


def _remove_unused(vfs: Vfs, directory: Path) -> None:
    for segment in list_segments(vfs, directory):
        vfs.remove(segment.path)
    vfs.sync_directory(directory)


def _check_expected_log(
    config: NodeConfig, vfs: Vfs, wal: Wal, expected_log: ExpectedLog, owner: LogOwner
) -> None:
    """Check that the log reaches as far as its record says, and keep the record up to date."""
    current_log = ExpectedLog(owner.cluster_id, 0 if wal.is_unused else wal.newest_segment)
    if current_log.segment < expected_log.segment:
        log_state = f"ends in segment {current_log.segment}" if current_log.segment else "is empty"
        raise CorruptionError(
            wal.directory,
            offset=0,
            problem=f"the log {log_state}, but it had reached segment {expected_log.segment}",
        )
    if not expected_log.segment or expected_log.cluster_id != current_log.cluster_id:
        write_expected_log(vfs, config.data_dir, current_log)
    # From now on, record the newest batch, too. The next start fails if the log has lost it.
    wal.record_batches(NewestBatch(vfs, config.data_dir))
    # Sync on every startup, because a crashed process may have left the record only in the page
    # cache. Write in place, because a full disk has no room for another file.
    write_newest_segment(vfs, config.data_dir, current_log)
    vfs.sync_directory(config.data_dir)

    def record_segment(segment: int) -> None:
        with suppress(FileNotFoundError):  # the record was deleted, so no node can start here
            write_newest_segment(vfs, config.data_dir, ExpectedLog(owner.cluster_id, segment))

    wal.record_segments(current_log.segment, record_segment)


def rewrite_log(
    config: NodeConfig,
    vfs: Vfs,
    wal: Wal,
    cluster_id: int,
    point: SnapshotPoint,
    entries: Sequence[raft.entry],
) -> None:
    """Rewrite the log of a running node with `Wal.rewrite`, and the record of the expected log.

    The record is removed until the whole log is on disk, so that no node can start from a partial
    log.
    """
    owner = LogOwner(cluster_id, config.node_id)

    def rewrite() -> None:
        remove_expected_log(vfs, config.data_dir)
        wal.rewrite(point, entries)
        _check_expected_log(config, vfs, wal, NO_LOG_EXPECTED, owner)

    try:
        repeat_if_deleted(rewrite)
    except OSError as error:
        if not is_disk_full(error):
            raise
        raise DiskFullError(f"{config.data_dir}: no space to rewrite the data") from error


def align_log(wal: Wal, log: StoredLog, snapshot: raft.snapshot_metadata | None) -> None:
    """Make sure that the log continues after the newest snapshot, and repair it after a crash.

    A received snapshot is made durable before the log is replaced. After a crash in between, the
    log ends before the snapshot or differs from it. Everything in a snapshot is committed, so such
    a log has no useful entries. It is emptied, except for term and vote.

    Raises `CorruptionError` if entries between the snapshot and the log are missing, and the errors
    of `Wal.append`.
    """
    snapshot_index = 0 if snapshot is None else snapshot.index
    point = wal.snapshot_point
    if snapshot_index < point.index:
        raise CorruptionError(
            wal.directory,
            offset=0,
            problem=f"the log begins after entry {point.index}, and the newest snapshot ends at "
            f"{snapshot_index}",
        )
    # If `log` begins later than the snapshot ends, the entries in between were applied, and then
    # dropped from memory.
    if (
        snapshot is None
        or snapshot.index < log.first - 1
        or log.term(snapshot_index) == snapshot.term
    ):
        return
    if snapshot.index == point.index:
        raise CorruptionError(
            wal.directory,
            offset=0,
            problem=f"entry {snapshot.index} is of term {point.term}, and in the snapshot of term "
            f"{snapshot.term}",
        )
    old_state = wal.hard_state
    is_newer = snapshot.term > old_state.term
    state = raft.hard_state(
        term=max(snapshot.term, old_state.term),
        vote=0 if is_newer else old_state.vote,
        commit=snapshot.index,
    )
    restored_point = SnapshotPoint(snapshot.index, snapshot.term)
    wal.append((), state, restored=restored_point)
    log.restore(restored_point)


class Replay:
    """Applies committed entries while the log is read.

    Only entries of the newest segments and unapplied entries stay in memory. So a long log needs no
    more memory than a short one.
    """

    def __init__(
        self,
        state_machine: StateMachine,
        release: SoftwareRelease,
        node_id: int,
        kept_segments: int,
    ) -> None:
        """Prepare to apply entries to `state_machine`."""
        self.log_size = 0
        """Size in bytes of the entries that were applied."""
        self._state_machine = state_machine
        self._release = release
        self._node_id = node_id
        self._last_indices = deque([0] * (kept_segments + 1), maxlen=kept_segments + 1)
        """The last indices of the newest segments, and of the segment before them."""
        self._is_member = True
        """False once an entry removes this node. That entry and later ones are left to Raft."""

    def apply_committed(self, log: StoredLog) -> None:
        """Apply committed entries, and drop old ones from memory.

        Raises `NodeUnavailableError`.
        """
        state_machine = self._state_machine
        for entry in log.committed_after(state_machine.applied_index):
            if not self._is_member:
                break
            try:
                self._is_member = _apply(state_machine, entry, self._release, self._node_id)
            except (UnknownCommandError, XdrError) as error:
                raise unknown_format_error(
                    f"entry {entry.index} cannot be applied", error
                ) from None
            self.log_size += ENTRY_OVERHEAD + len(entry.data)
        state_machine.collect(sys.maxsize)
        self._last_indices.append(log.last_index)
        log.drop(min(state_machine.applied_index, self._last_indices[0]))


def _apply(
    state_machine: StateMachine, entry: raft.entry, release: SoftwareRelease, node_id: int
) -> bool:
    """Apply a committed entry.

    If the entry removes this node, return False and leave it for the Raft core to apply.
    """
    if entry.type == raft.ENTRY_NORMAL:
        state_machine.apply(entry, release.decode(entry))
        return True
    change = conf_change_of(entry)
    if change is None:
        raise UnknownCommandError(f"it is of type {entry.type}")
    old_members = state_machine.conf_state
    new_members = changed_members(old_members, change)
    if node_id in members_of(old_members) - members_of(new_members):
        return False
    state_machine.apply_members(entry, new_members, change)
    return True


def _restore(snapshot: SnapshotFile, release: SoftwareRelease) -> StateMachine:
    with suppress(OSError):
        # Keys take more room in memory than in the file, and a killed process can't log why.
        if 2 * snapshot.size > available_memory().free:
            logger.warning(
                "the snapshot of %d MiB may not fit into memory; if the node is killed, add more",
                snapshot.size >> 20,
            )
    try:
        return release.state_machine.restore(snapshot.pieces())
    except MalformedSnapshotError as error:
        raise unknown_format_error(f"{snapshot.path}: cannot be read", error) from None


def new_cluster_id() -> int:
    """Return a random id for a new cluster. It is never 0."""
    return int.from_bytes(os.urandom(8), "big") | 1


def initial_log(
    initial_members: Sequence[raft.member_info], policy: str | None = None
) -> tuple[tuple[raft.entry, ...], raft.hard_state]:
    """Return the entries and the hard state of a new log. They are the same on all initial members.

    The entries count as committed from the start, because no member could vote on them yet.
    """
    entries = [
        raft.entry(
            term=1,
            index=index,
            type=raft.ENTRY_CONF_CHANGE,
            command_version=0,
            data=raft.conf_change(
                type=raft.CONF_CHANGE_ADD_NODE, node=member.node, context=member.to_xdr()
            ).to_xdr(),
        )
        for index, member in enumerate(sorted(initial_members, key=lambda info: info.node), 1)
    ]
    if policy is not None:
        entries.append(
            raft.entry(
                term=1,
                index=len(entries) + 1,
                type=raft.ENTRY_NORMAL,
                command_version=commands.COMMAND_VERSION,
                data=replace_policy(policy, replaces=0).to_xdr(),
            )
        )
    return tuple(entries), raft.hard_state(term=1, vote=0, commit=len(entries))
