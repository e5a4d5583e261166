"""The interfaces between the service and a node: `Engine` for requests, `StatusSource` for status.

Both extend `NodeView`, which is all that a reply's header or a health check needs.
"""

from __future__ import annotations

import asyncio
import secrets
from functools import partial
from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence

    from kvstore._generated import kv
    from kvstore.kvd._generated import command as commands
    from kvstore.kvd._generated import raft
    from kvstore.kvd.cache_writer.segment_lifecycle import SegmentKeeper
    from kvstore.kvd.config import EngineConfig
    from kvstore.kvd.engine.errors import NodeError
    from kvstore.kvd.engine.results import Commit, EngineStatus, MemberView
    from kvstore.kvd.mvcc.command_results import RequestError, TxnDone
    from kvstore.kvd.mvcc.state_machine import StateMachine


type ReadItem = Callable[[bytes, bytes, int], kv.kv_item | None]
"""A function that returns an item, given its namespace, key and revision (0: the newest)."""


class Caller(Protocol):
    """The origin of a call. The queues of an engine serve connections round-robin."""

    @property
    def peer(self) -> object:
        """The caller's address, which differs for each connection."""


class ReadCall(Caller, Protocol):
    """The part of a read call that an engine needs."""

    age_ms: int
    """Upper bound on the age of the state that the reply is read from. The engine sets it."""

    @property
    def header(self) -> kv.kv_request_header:
        """The request's header. It says how fresh the state must be, and names the namespace."""

    @property
    def wait_deadline(self) -> float:
        """The time at which the caller stops waiting."""

    def cancelled(self) -> bool:
        """Return whether the caller has stopped waiting."""

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the caller stops waiting."""


class StateSummary(Protocol):
    """Revisions and other numbers of the stored state, as far as this node knows them."""

    @property
    def revision(self) -> int: ...
    @property
    def compacted_revision(self) -> int: ...
    @property
    def applied_index(self) -> int: ...
    @property
    def feature_level(self) -> int | None: ...
    @property
    def clusters(self) -> Sequence[int]:
        """The ids of this cluster, and of the clusters that it has replaced."""


class LocalData(Protocol):
    """The keys of a node that stores them itself, for the calls that only such a node serves."""

    @property
    def state_machine(self) -> StateMachine: ...

    async def read_txn(self, call: ReadCall, command: commands.command) -> TxnDone:
        """Run a transaction without any put or delete, as a linearizable read."""


class ReadIndexBatch(Protocol):
    """Raft's ReadIndex for many reads at once: one round of messages confirms the newest state."""

    @property
    def next_round(self) -> int:
        """The number of the next round of messages. It increases when a round starts."""

    def read_now(
        self, header: kv.kv_request_header, key: bytes
    ) -> tuple[kv.kv_item | None, int] | None:
        """Return this node's item and the age of its state in ms, or None if the get has to wait.

        This applies the consistency and the maximum age in `header`, as `Engine.start_get` does.
        """

    def share_read(self, deadline: float, callback: Callable[[ReadItem | NodeError], None]) -> None:
        """Let gets read once the next round confirms that the state is the newest.

        `callback` receives the read function, or the error. If there are no other members, it
        is called before this returns. The caller may add more gets until the round starts.
        """


class NodeView(Protocol):
    """A node, and its cluster as it sees it."""

    @property
    def cluster_id(self) -> int: ...
    @property
    def node_id(self) -> int: ...
    @property
    def term(self) -> int: ...
    @property
    def is_leader(self) -> bool: ...
    @property
    def leader(self) -> raft.member_info | None: ...
    @property
    def is_leaderless(self) -> bool:
        """True if there has been no leader for so long that callers should stop waiting for one."""

    @property
    def stall_reason(self) -> str:
        """The problem that has kept this node behind the others for some seconds, or ""."""

    def members(self) -> Sequence[MemberView]: ...
    @property
    def state_machine(self) -> StateSummary:
        """The stored state. Receiving a snapshot replaces this object."""

    @property
    def segment(self) -> SegmentKeeper | None:
        """The node's shared memory for hot keys, if it has any."""

    def seconds_with_leader(self) -> float:
        """Return how long the node has known its leader, in seconds, or 0.0 if it has none."""


class StatusSource(NodeView, Protocol):
    """The numbers for a node's status, metrics and log."""

    @property
    def alarms(self) -> Iterable[kv.kv_alarm]:
        """The raised alarms."""

    @property
    def properties(self) -> Mapping[str, str]:
        """Names and values of other properties, which the node's status shows."""

    def status(self) -> EngineStatus: ...
    def longest_log_write(self, since: float, /) -> float:
        """Return the slowest log write since `since`, in seconds, or 0.0 if none was slow."""


class Engine(NodeView, Protocol):
    """The store that the service reads and changes.

    Deadlines use the event loop's clock. All methods may raise `RequestError`.
    """

    @property
    def config(self) -> EngineConfig: ...
    @property
    def local_data(self) -> LocalData | None:
        """The keys, or None if other processes store them."""

    def watch_policy(self, on_policy: Callable[[kv.kv_item], object]) -> None:
        """Call `on_policy` with the access policy, if there is one, and again after each change."""

    async def propose(self, command: commands.command, deadline: float, wait: int) -> Commit: ...

    def start_change(
        self,
        command: commands.command,
        deadline: float,
        wait: int,
        callback: Callable[[Commit | RequestError], None],
        caller: Caller,
    ) -> None:
        """Propose a change; `callback` gets the result or the error later.

        `wait` says which nodes must have the change first: KV_WAIT_QUORUM or KV_WAIT_ALL.
        A change that is rejected at once, as on a follower, raises `RequestError` instead.
        """

    async def wait_until_current(self, call: ReadCall, revision: int = 0) -> None:
        """Wait until the state has `revision`, and is as fresh as `call` requires."""

    def start_get(
        self,
        call: ReadCall,
        key: bytes,
        revision: int,
        callback: Callable[[kv.kv_item | RequestError | None], None],
    ) -> None:
        """Read a key at a revision that the state already has (0: the newest).

        `callback` gets the item, None if the key does not exist, or the error. It may be called
        before this returns.
        """

    @property
    def shared_reads(self) -> ReadIndexBatch | None:
        """The batched ReadIndex, or None if this engine has none."""

    async def get_later(self, call: ReadCall, key: bytes, revision: int) -> kv.kv_item | None:
        """Read a key at a revision that the state may not have yet."""

    async def range(self, call: ReadCall, op: kv.kv_range_op) -> kv.kv_range_ok: ...

    def start_watch(
        self,
        watch: kv.kv_watch_args,
        position: kv.kv_watch_position,
        callback: Callable[[kv.kv_watch_ok | RequestError], None],
    ) -> Callable[[], None]:
        """Start a long poll for the events from `position` on. Return the function that ends it.

        `callback` gets the next events and the position after them, or the error. It may be called
        before this returns. If there are no events, the poll waits for some until you end it, but
        not with KV_WATCH_NO_WAIT.
        """

    async def lease_ttl(
        self, call: ReadCall, arg: kv.kv_lease_ttl_args, rights: commands.command_rights | None
    ) -> kv.kv_lease_ttl_ok:
        """Return the remaining time of a lease. `rights`, if any, must include all its keys."""

    async def lease_list(
        self, call: ReadCall, after: int, rights: commands.command_rights | None
    ) -> kv.kv_lease_list_ok:
        """Return leases with ids above `after`, except those with keys outside of `rights`."""

    async def open_session(self, call: ReadCall) -> kv.kv_session_open_ok:
        """Open a session."""


class MonitoredEngine(Engine, StatusSource, Protocol):
    """Both interfaces, as `Node` and `EtcdEngine` implement them."""


def random_id() -> int:
    """Return a random 63-bit id for a lease or session.

    It is below `LEASE_OF_KEYS`, because leases with higher ids end with their last key.
    """
    return secrets.randbits(61) | 1 << 62


def complete(future: asyncio.Future[Any], result: object) -> None:
    """Give a future its result or exception, unless it has been cancelled."""
    if future.done():
        return
    if isinstance(result, BaseException):
        future.set_exception(result)
    else:
        future.set_result(result)


def future_callback[Result](
    future: asyncio.Future[Result],
) -> Callable[[Result | RequestError], None]:
    """Return a callback that resolves `future` with a result or an exception."""
    return partial(complete, future)


async def cancel_tasks(*tasks: asyncio.Task[None]) -> None:
    """Cancel tasks, and wait until they have ended."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


def start_background_task(work: Coroutine[object, object, None]) -> asyncio.Task[None]:
    """Start a task that nobody awaits. If it crashes, the event loop logs the error at once.

    On its own, asyncio logs it only when the last reference to the task is gone.
    """
    task = asyncio.create_task(work)
    task.add_done_callback(lambda _: task.cancelled() or task.result())
    return task
