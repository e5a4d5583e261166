"""The interfaces to everything outside a replica: clock, disk, network, members and cache.

A server implements them with threads and sockets, a test with lists and a counter. Nothing here
depends on an event loop. All calls and callbacks are made in one thread.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple, Protocol

import msgspec

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from kvstore._generated import kv
    from kvstore.kvd._generated import command as commands
    from kvstore.kvd._generated import raft
    from kvstore.kvd.cache_writer.key_publisher import Touched
    from kvstore.kvd.engine.errors import NodeError
    from kvstore.kvd.mvcc.state_machine import StateMachine
    from kvstore.kvd.raft.messages import Message
    from kvstore.kvd.raft.output import Write


class ReadWaiter(Protocol):
    """A client that is waiting for a read."""

    @property
    def peer(self) -> object:
        """The client's address, which is unique per connection."""

    def cancelled(self) -> bool:
        """Return True if the client has stopped waiting."""


class Clock(Protocol):
    """The boot clock, which keeps running while the host is suspended."""

    def now(self) -> int:
        """Return a monotonic time in nanoseconds."""


class Scheduler(Protocol):
    """The event loop's scheduler, with which a replica splits long work into short callbacks."""

    def call_soon(self, callback: Callable[[], None], /) -> object:
        """Call `callback` in this thread, in the next iteration of the event loop."""

    def call_after_batch_delay(self, callback: Callable[[], None], /) -> object:
        """Call `callback` in this thread in a few milliseconds, so that I/O is handled first."""


class LogPort(Protocol):
    """The log on disk."""

    def append(self, write: Write, callback: Callable[[Exception | None], None]) -> None:
        """Carry out `write` after all earlier ones, and call `callback` when it is durable.

        `callback` gets an error if the write has failed. In that case, the contents of the disk are
        uncertain, and the replica stops.
        """


class NetworkPort(Protocol):
    """The connections to the other members."""

    def send(self, message: Message) -> None:
        """Send a message after all earlier ones. Report losses to `report_unreachable`."""

    def last_active(self, node_id: int) -> int | None:
        """Return the time on the `Clock` when a channel last worked both ways, or else None."""

    def problem(self, node_id: int) -> str:
        """Return why a member cannot be reached, or "" if no problem is known."""

    def is_partitioned(self, node_id: int) -> bool:
        """Return True if a member is known to run although its channels do not work."""


class SnapshotPort(Protocol):
    """The creation and transfer of snapshots."""

    def send(self, message: raft.install_snapshot) -> None:
        """Send the message with the snapshot's content; then call `Replica.report_snapshot`."""

    def load(self, point: raft.snapshot_metadata, callback: Callable[[StateMachine], None]) -> None:
        """Restore the received snapshot `point`; pass the state machine to `callback` later.

        The snapshot was durable before its message was passed to `Replica.step`.
        """

    def on_applied(self) -> None:
        """Save a snapshot of the replica's state machine if one is due."""


class DiskSpaceCheck(Protocol):
    """The check for free disk space."""

    def check_command(self, command: commands.command, size: int) -> NodeError | None:
        """Return an error (KV_NO_SPACE) if a command of `size` bytes does not fit, else None.

        If it fits, count its bytes, because they are not on the disk yet.
        """

    def accepts(self, message: raft.append) -> bool:
        """Return True if a leader's entries fit on the disk. If not, the leader resends them.

        If they fit, count their bytes, as `check_command` does.
        """


class Cache(Protocol):
    """The copies of items in shared memory, which other processes on this host read."""

    lease_wanted: bool
    """True if other processes recently read under the leader's lease, so it should be renewed."""
    age_wanted: bool
    """True if other processes recently made serializable reads, so they need the state's age."""

    @property
    def has_invalidated(self) -> bool:
        """True if any key is invalidated and waiting for more entries to be applied."""

    def invalidate(
        self, first: int, last: int, touched_keys: Callable[[], Iterable[Touched]]
    ) -> None:
        """Invalidate the keys that entries `first` to `last` may change.

        `publish` can make them readable again. The entries were just committed, and follow those of
        the previous call. No other node or client knows yet that they are committed. `touched_keys`
        returns the keys.
        """

    def invalidate_all(self) -> None:
        """Make all keys unreadable, because a snapshot will replace the state."""

    def publish(self, state_machine: StateMachine, term: int) -> None:
        """Publish the state. Then make invalid keys readable again if their changes are applied."""

    def publish_state(self, state_machine: StateMachine, term: int) -> None:
        """Publish only the state's revisions and index, and the term, which may be new."""

    def record_read(
        self, namespace: bytes, key: bytes, item: kv.kv_item | None, *, is_settled: bool
    ) -> None:
        """Record that a key was read. `item` is its current item, or None if it does not exist.

        `is_settled` is True if all entries known to be committed are applied, so that the item may
        be published.
        """

    def publish_lease(self, expires_at: int) -> None:
        """Let readers treat the cache as current until `expires_at`; 0 revokes the lease."""

    def publish_fresh_time(self, fresh_at: int) -> None:
        """Publish the last time at which the applied state was known to be current."""

    def tick(self, now: int) -> None:
        """Advance time."""


class ReplicaInterfaces(msgspec.Struct, frozen=True, kw_only=True):
    """All interfaces of a replica.

    `unix_ns` returns the Unix time in nanoseconds, which may jump. `random_below(n)` returns a
    random number from 0 to n - 1.
    """

    clock: Clock
    unix_ns: Callable[[], int]
    scheduler: Scheduler
    log: LogPort
    network: NetworkPort
    snapshots: SnapshotPort
    space: DiskSpaceCheck
    cache: Cache
    random_below: Callable[[int], int]


# Snapshots.


class DiskExecutor(Scheduler, Protocol):
    """A worker thread for blocking disk I/O, combined with the event loop's scheduler."""

    def run[Result](
        self,
        job: Callable[[], Result],
        callback: Callable[[Result | None, Exception | None], None],
    ) -> None:
        """Run `job` in the worker after all earlier jobs, then `callback` in the loop's thread.

        `callback` gets the job's result, or its exception.
        """

    def stop(self) -> None:
        """Wait for the current job, and drop the others."""


class ChunkPort(Protocol):
    """The connections to other members for snapshots. Raft messages use separate connections."""

    def send(
        self,
        to: int,
        chunk: raft.snapshot_chunk,
        callback: Callable[[raft.snapshot_progress | None], None],
    ) -> None:
        """Send a chunk after all earlier ones, and call `callback` with the reply.

        `callback` gets None if the connection failed or the reply took too long.
        """


# Maintenance.


class HashedRange(NamedTuple):
    """The revisions that a hash covers: `compacted_revision` to `revision`, or 0 to 0 for none."""

    revision: int
    compacted_revision: int


NO_CONTENT = HashedRange(0, 0)


class OtherMembers(Protocol):
    """The other members as maintenance sees them: features, known problems and health checks."""

    def feature_level(self, node_id: int) -> int | None:
        """Return the highest feature level that a member supports; None while disconnected."""

    def commit_index(self) -> int:
        """Return the newest committed entry that another member is known to have on its disk."""

    def duplicate_members(self) -> Mapping[int, str]:
        """Return a message for each member whose data directory has a copy in use."""

    def cluster_id_mismatches(self) -> Mapping[int, str]:
        """Return a message for each member whose address another cluster uses or claims."""

    def diverged_members(self) -> Mapping[int, str]:
        """Return a message for each member whose history contradicts this node's."""

    def check(
        self,
        to: int,
        hashed_range: HashedRange,
        callback: Callable[[raft.health_report | None], None],
    ) -> None:
        """Send a health check to a member; `callback` later gets its report, or None."""


# Errors.


class NodeUnavailableError(Exception):
    """A node that cannot run on its data directory; the message says why."""


def unknown_format_error(problem: str, error: Exception) -> NodeUnavailableError:
    """Return the error for data that this release cannot read.

    `problem` is followed by "by this release", so phrase it like "entry 7 cannot be applied".
    """
    return NodeUnavailableError(
        f"{problem} by this release: {error}; start the release that wrote this directory"
    )
