"""Applying committed entries to the state machine of a replica."""

from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.interfaces import ReplicaInterfaces, unknown_format_error
from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
from kvstore.kvd.mvcc.log_commands import UnknownCommandError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.core import Raft
from rpcgen_py.errors import XdrError


class Applier:
    """Applies committed entries in time slices, and loads received snapshots."""

    def __init__(self, options: ReplicaOptions, interfaces: ReplicaInterfaces) -> None:
        self._slice_ns = options.apply_slice_ns
        self._clock = interfaces.clock
        self._snapshots = interfaces.snapshots
        self.pending: deque[Sequence[raft.entry]] = deque()
        """Batches of committed entries that are not completely applied, oldest first."""
        self.loading: raft.snapshot_metadata | None = None
        """The snapshot that is being loaded. Until that is done, nothing is applied."""

    def apply_some(
        self,
        core: Raft,
        state_machine: StateMachine,
        apply: Callable[[raft.entry], bool],
        change_members: Callable[[raft.entry], None],
    ) -> None:
        """Apply at least one entry, and continue until the time slice is used up.

        A change may read many keys. So the remaining entries wait for another iteration of the
        event loop, and reads and other calls can run in between. A single change is never
        interrupted, but `apply` may return False to be called again with the same entry. Raises
        `NodeUnavailableError`.
        """
        now, batches, normal = self._clock.now, self.pending, raft.ENTRY_NORMAL
        deadline = now() + self._slice_ns
        is_time_up = False
        while batches and not is_time_up:
            entries = batches[0]
            # An earlier slice may have applied the first ones, or a snapshot may include them.
            start = max(state_machine.applied_index + 1 - entries[0].index, 0)
            for entry in islice(entries, start, None):
                try:
                    if entry.type != normal:
                        change_members(entry)
                    else:
                        while not apply(entry):
                            if now() >= deadline:
                                return
                except (UnknownCommandError, XdrError) as error:
                    raise unknown_format_error(
                        f"entry {entry.index} cannot be applied", error
                    ) from None
                is_time_up = now() >= deadline
                # After the last entry of a batch, first report the batch to the core.
                if is_time_up and entry is not entries[-1]:
                    return
            core.applied(batches.popleft()[-1].index)

    def load(
        self, snapshot: raft.snapshot_metadata, callback: Callable[[StateMachine], None]
    ) -> None:
        """Load a received snapshot, and call `callback` unless a newer one arrives first."""
        self.loading = snapshot

        def on_loaded(state_machine: StateMachine) -> None:
            if self.loading is snapshot:
                self.loading = None
                callback(state_machine)

        self._snapshots.load(snapshot, on_loaded)
