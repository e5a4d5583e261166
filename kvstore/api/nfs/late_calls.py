"""Protection of files from calls that a node executes after their client has moved on.

A call may wait in the network, in a socket, or at a slow or frozen node. Meanwhile its client may
repeat the call on another connection, and save new data. The old call must not destroy that data.
No clock can tell how old a call is, so the store decides, when it applies the change:

1. A *fence* is the empty internal key `fence/CLIENT/NODE`. A client changes files at the node that
   has its newest fence. The node puts it before the first change of a connection, and whenever the
   client comes from another node. Programs of libnfs put none (see `is_libnfs`).
2. A client may come from another node only on a connection that it has used since.
3. A node remembers which connections of a client have replaced which (see `_Reconnections`).
4. Each transaction of a call succeeds only if no fence is newer than the check of rules 2 and 3.

A call that breaks rule 2 or 3 gets NFS3ERR_JUKEBOX. If its client is still there, it waits, and
repeats the call with a new xid (RFC 1813). That shows that it has used the connection since that
reply. FSINFO on a new connection shows the same, because a client that mounts waits for its reply.
"""

from __future__ import annotations

from collections import deque
from functools import lru_cache
from time import monotonic
from typing import TYPE_CHECKING, Final, NamedTuple, TypeAlias

from kvstore._generated import kv
from kvstore.api.nfs import names
from kvstore.api.nfs.store import InProcessCall, compare, put, range_between
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import prefix_end

if TYPE_CHECKING:
    from kvstore.api.nfs.store import Caller, VolumeStore
    from rpcgen_py import Context

_FENCES: Final = names.VOLUME_PREFIX + b"fence/"

_MAX_FENCES: Final = 10_000
"""Number of fences that are kept. Nodes delete the oldest ones beyond it."""

_MAX_DEFERRED_CALLS: Final = 256
_DEFERRAL_TIMEOUT: Final = 60.0
"""Number of calls that a connection remembers until they are repeated, and for how many seconds."""

MIN_REPEAT_DELAY: Final = 1.0
"""Seconds after NFS3ERR_JUKEBOX from which an equal call is a repetition. Linux waits for 5.

An earlier one may have waited behind the first, as when a hanging program is killed and run again.
"""

_MAX_CLIENTS: Final = 10_000
_MAX_CONNECTIONS: Final = 64
"""Numbers of clients, and of connections of each, that a node remembers."""

_XID_DISTANCE: Final = 1 << 15
"""Calls whose xids are closer than this are taken to come from the same mount or program."""

_STATE_KEY: Final = "nfs"
"""The key in a connection's state for its `ClientConnection`."""

Client: TypeAlias = "tuple[str, str]"
"""The address and the name of a host that has mounted the volume."""


def client_host(caller: Caller) -> Client:
    """Return the host that makes a call."""
    return caller.peer.host, caller.identity.machine_name


def is_libnfs(caller: Caller) -> bool:
    """Return whether a call comes from libnfs, which gives this name for every host.

    All its programs on a host look like one client, so the fence of one would stop the others. They
    give up at NFS3ERR_JUKEBOX, ignore the result of COMMIT, and never send data again.
    """
    return caller.identity.machine_name == "libnfs"


@lru_cache
def _hash_client(client: Client) -> bytes:
    return names.hash_of(repr(client).encode()).hex().encode()


def client_id(caller: Caller) -> bytes:
    """Return the id of the client's host in the volume's internal keys."""
    return _hash_client(client_host(caller))


def outdated_error() -> RequestError:
    """Return the error for a change that its client may have made on another connection."""
    return RequestError(kv.KV_STALE, "the client may have continued on another connection")


class _DeferredCall(NamedTuple):
    """A call that got NFS3ERR_JUKEBOX: its first xid, the xid of that reply, and when it came."""

    first_xid: int
    reply_xid: int
    revision: int
    time: float


class ClientConnection:
    """A node's knowledge of one connection."""

    def __init__(self, connected_at: float) -> None:
        self.connected_at = connected_at
        self.revision = 0
        """A revision after which the client still used this connection, or 0 if none is known."""
        self.used_at = connected_at
        """A `monotonic` time at which the client still used this connection."""
        self.is_new = True
        """True until the first call that may change something."""
        self.is_mount = False
        """True if the client has mounted the volume on this connection."""
        self.fence_key = b""
        """The fence that was put for this connection."""
        self.first_xid = self.last_xid = 0
        """The xids of the first and the last call that were admitted."""
        self._deferred_calls: dict[bytes, _DeferredCall] = {}

    @classmethod
    def of(cls, context: Context) -> ClientConnection:
        """Return the connection on which a call has arrived."""
        connection: ClientConnection | None = context.state.get(_STATE_KEY)
        if connection is None:
            connection = context.state[_STATE_KEY] = cls(context.connected_at)
            # `_Reconnections` keeps the connection after it has closed.
            context.on_disconnect(connection._deferred_calls.clear)
        return connection

    def record_mount(self, revision: int) -> None:
        """Record that the client mounts the volume at this revision."""
        if self.is_new:  # otherwise, calls of an earlier mount may follow
            self.revision, self.used_at, self.is_mount = revision, monotonic(), True

    def record_deferral(self, call: ArrivedCall, arg: object, revision: int) -> None:
        """Record that the client is asked to repeat a call."""
        calls, digest, now = self._deferred_calls, _digest(call.context, arg), monotonic()
        while calls and calls[oldest := next(iter(calls))].time < now - _DEFERRAL_TIMEOUT:
            del calls[oldest]
        # Keep the oldest calls. Otherwise each would push out one that is about to be repeated.
        if len(calls) < _MAX_DEFERRED_CALLS:
            calls.setdefault(digest, _DeferredCall(call.xid, call.context.xid, revision, now))

    def record_arrival(self, context: Context, arg: object) -> int:
        """Record a call. Return its first xid, by which another node may have executed it."""
        calls = self._deferred_calls
        if not calls or (deferred_call := calls.get(digest := _digest(context, arg))) is None:
            return context.xid
        has_waited = monotonic() >= deferred_call.time + MIN_REPEAT_DELAY
        if has_waited and deferred_call.reply_xid != context.xid:  # it is not only retransmitted
            del calls[digest]
            self.revision = max(self.revision, deferred_call.revision)
            self.used_at = max(self.used_at, deferred_call.time)
        return deferred_call.first_xid

    def record_result(self, context: Context, arg: object) -> None:
        """Record that a call has got its final reply, so that an equal one is a new call."""
        if self._deferred_calls:
            self._deferred_calls.pop(_digest(context, arg), None)


def _digest(context: Context, arg: object) -> bytes:
    return names.hash_of(b"%d " % context.procedure.number + context.procedure.pack_args(arg))


class _Reconnections:
    """The order of one client's connections to this node.

    A client that connects again goes on counting its xids. So a connection replaces older ones only
    for calls with similar xids, and the client's other mounts and programs are not disturbed.
    """

    def __init__(self, replaced_before: float) -> None:
        self._replaced_before = replaced_before
        self._connections: deque[ClientConnection] = deque()

    @property
    def latest(self) -> float:
        """A time after which no connection was replaced."""
        return max((self._replaced_before, *(other.connected_at for other in self._connections)))

    def add(self, call: ArrivedCall) -> None:
        """Record the first change of a connection."""
        if call.connection not in self._connections:
            call.connection.first_xid = call.context.xid
            self._connections.append(call.connection)
        if len(self._connections) > _MAX_CONNECTIONS:
            self.replace_all(self._connections.popleft().connected_at)

    def replace_all(self, time: float) -> None:
        """Replace all connections that were last used before `time`."""
        self._replaced_before = max(self._replaced_before, time)

    def has_replaced(self, call: ArrivedCall) -> bool:
        """Return whether the client may have left the connection of a call."""
        connection, xid = call.connection, call.context.xid
        if connection.used_at < self._replaced_before:
            return True
        # A proxy may pass an old connection on after a new one. Only its xids show that.
        is_unknown = not connection.revision and connection not in self._connections
        return any(
            (connection.used_at < other.connected_at and _are_close(xid, other.first_xid))
            or (is_unknown and _precedes(xid, other.last_xid))
            for other in self._connections
        )


def _precedes(xid: int, other: int) -> bool:
    """Return whether an xid comes shortly before another. Linux counts in its own byte order."""
    xids = xid, other
    swapped = [int.from_bytes(number.to_bytes(4), "little") for number in xids]
    return any(0 < (second - first) % 2**32 < _XID_DISTANCE for first, second in (xids, swapped))


def _are_close(xid: int, other: int) -> bool:
    return xid == other or _precedes(xid, other) or _precedes(other, xid)


class ArrivedCall(InProcessCall, eq=False, kw_only=True):
    """A client's call that may change something. `VolumeStore.change` adds its conditions."""

    context: Context
    connection: ClientConnection
    fences: Fences
    revision: int = 0
    """The revision of the client's newest fence when the call was admitted."""

    def conditions(self) -> tuple[kv.kv_compare, ...]:
        """Return the condition that the client has no newer fence.

        Raises `outdated_error` if it has closed or replaced the connection.
        """
        if self.context.cancelled():
            raise outdated_error()
        self.fences.check_connection(self)
        prefix = _fences_prefix(self)
        fences = range_between(prefix, prefix_end(prefix))
        return (compare(fences, self.revision + 1, relation=kv.KV_LESS),)

    async def check_conditions(self) -> None:
        """Raise KV_BUSY if the client has a newer fence. The retry then admits the call again."""
        if self.revision < max(await self.fences.newest(self)):
            raise RequestError(kv.KV_BUSY, "the client has used another connection")


class _NewestFences(NamedTuple):
    """The revisions of a client's newest fences at this node and at any other, or 0."""

    here: int
    elsewhere: int


class Fences:
    """The fences of all clients."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store
        self._clients: dict[Client, _Reconnections] = {}
        self._forgotten_before = 0.0

    def _own_key(self, caller: Caller) -> bytes:
        return _fences_prefix(caller) + b"%d" % self._store.engine.node_id

    async def newest(self, caller: Caller, *, is_confirmed: bool = False) -> _NewestFences:
        """Return a client's newest fences. For `is_confirmed` see `VolumeStore.get`."""
        prefix = _fences_prefix(caller)
        page = await self._store.range(
            prefix, prefix_end(prefix), kv.KV_ITEMS_MAX, is_confirmed=is_confirmed
        )
        revisions = {item.key: item.mod_revision for item in page.items}
        here = revisions.pop(self._own_key(caller), 0)
        return _NewestFences(here, max(revisions.values(), default=0))

    def _reconnections(self, caller: Caller) -> _Reconnections:
        client, clients = client_host(caller), self._clients
        known = clients.pop(client, None) or _Reconnections(self._forgotten_before)
        clients[client] = known  # now it is the last to be forgotten
        if len(clients) > _MAX_CLIENTS:
            forgotten = clients.pop(next(iter(clients)))
            self._forgotten_before = max(self._forgotten_before, forgotten.latest)
        return known

    def check_connection(self, call: ArrivedCall) -> None:
        """Raise `outdated_error` if another connection to this node has replaced the call's."""
        if self._reconnections(call).has_replaced(call):
            raise outdated_error()

    async def admit(self, call: ArrivedCall) -> None:
        """Stop the calls that a client has left on other connections. Raises `outdated_error`.

        This comes before a call is executed, because even one that changes nothing here could still
        change something there.
        """
        connection, key = call.connection, self._own_key(call)
        connection.is_new = False
        here, elsewhere = await self.newest(call, is_confirmed=True)
        comes_from_elsewhere = here < elsewhere
        if comes_from_elsewhere and connection.revision < elsewhere:
            raise outdated_error()
        self.check_connection(call)
        call.revision = max(here, elsewhere)
        connection.last_xid = call.context.xid
        is_first = connection.fence_key != key
        if is_libnfs(call) or not (is_first or comes_from_elsewhere):
            return
        # As soon as the fence exists, only this record keeps older connections out.
        reconnections = self._reconnections(call)
        if is_first:
            reconnections.add(call)
        if comes_from_elsewhere or connection.is_mount:
            reconnections.replace_all(connection.used_at)
        try:
            call.revision = await self._store.change(call, put(key, b""))
            connection.fence_key = key
        except RequestError as error:
            if error.code != kv.KV_NO_SPACE:  # clients must be able to remove files
                raise

    async def delete_oldest(self) -> None:
        """Delete fences if there are too many."""
        end = prefix_end(_FENCES)
        count = (await self._store.range(_FENCES, end, limit=0, want=kv.KV_WANT_COUNT)).count
        if count > _MAX_FENCES:
            limit = min(count - _MAX_FENCES, kv.KV_ITEMS_MAX)
            page = await self._store.range(_FENCES, end, limit, sort=kv.KV_SORT_MOD_REVISION)
            await self._store.discard(page.items)


def _fences_prefix(caller: Caller) -> bytes:
    return _FENCES + client_id(caller) + b"/"
