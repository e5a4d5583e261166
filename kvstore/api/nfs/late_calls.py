"""Protection of files from calls that a node executes after their client has moved on.

A call may wait in the network, in a socket, or at a slow or frozen node. Meanwhile its client may
fail over, repeat the call on another node, and save new data. The old call must not destroy that
data. No clock can tell how old a call is, so the store decides, when it applies the change:

1. Before the first change of a connection, the node puts a *fence*, the empty internal key
   `fence/CLIENT/NODE`. A program of libnfs that has just mounted puts none.
2. Each connection has a revision after which its client is known to have still used it.
3. Each transaction of a call succeeds only if the client has no newer fence at another node.

Otherwise the client gets NFS3ERR_JUKEBOX. If it is still there, it repeats the call with a new xid
(RFC 1813). That proves that it has read the reply, so its connection gets that reply's revision.

A new connection starts with the revision of its client's last fence at this node. If it begins with
FSINFO, it starts with the current revision, because a client waits for that reply when it mounts.
So only a client that fails over has to repeat a call.
"""

from __future__ import annotations

from functools import lru_cache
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
"""Number of calls that a connection remembers until its client repeats them."""

_LIBNFS: Final = "libnfs"
"""The name that libnfs gives for its host. Each of its programs mounts for itself, so a new one has
left no calls elsewhere. Its fence would fail the others, which ignore NFS3ERR_JUKEBOX at close."""

_STATE_KEY: Final = "nfs"
"""The key in a connection's state for its `ClientConnection`."""

Client: TypeAlias = "tuple[str, str]"
"""The address and the name of a host that has mounted the volume."""


def client_host(caller: Caller) -> Client:
    """Return the host that makes a call."""
    return caller.peer.host, caller.identity.machine_name


@lru_cache
def _hash_client(client: Client) -> bytes:
    return names.hash_of(repr(client).encode()).hex().encode()


def client_id(caller: Caller) -> bytes:
    """Return the id of the client's host in the volume's internal keys."""
    return _hash_client(client_host(caller))


def outdated_error() -> RequestError:
    """Return the error for a change that its client may have made on another node."""
    return RequestError(kv.KV_STALE, "the client may have continued on another node")


class _DeferredCall(NamedTuple):
    """A call that got NFS3ERR_JUKEBOX: its first and last xid, and the revision of that reply."""

    first_xid: int
    last_xid: int
    revision: int


class ClientConnection:
    """A node's knowledge of one connection."""

    def __init__(self) -> None:
        self.revision = 0
        """A revision after which the client still used this connection, or 0 if none is known."""
        self.is_new = True
        """True until the first call that may change something."""
        self.is_mount = False
        """True if the client has mounted the volume on this connection."""
        self.fence_key = b""
        """The fence that was put for this connection."""
        self._deferred_calls: dict[bytes, _DeferredCall] = {}

    @classmethod
    def of(cls, context: Context) -> ClientConnection:
        """Return the connection on which a call has arrived."""
        connection: ClientConnection | None = context.state.get(_STATE_KEY)
        if connection is None:
            connection = context.state[_STATE_KEY] = cls()
        return connection

    def record_mount(self, revision: int) -> None:
        """Record that the client mounts the volume at this revision."""
        if self.is_new:  # otherwise, calls of an earlier mount may follow
            self.revision, self.is_mount = revision, True

    def record_deferral(self, call: ArrivedCall, arg: object, revision: int) -> None:
        """Record that the client is asked to repeat a call."""
        calls = self._deferred_calls
        calls[_digest(call.context, arg)] = _DeferredCall(call.xid, call.context.xid, revision)
        if len(calls) > _MAX_DEFERRED_CALLS:
            del calls[next(iter(calls))]

    def record_arrival(self, context: Context, arg: object) -> int:
        """Record a call. Return its first xid, by which another node may have executed it."""
        calls = self._deferred_calls
        deferred_call = calls.pop(_digest(context, arg), None) if calls else None
        if deferred_call is None:
            return context.xid
        if deferred_call.last_xid != context.xid:  # it is not merely retransmitted
            self.revision = max(self.revision, deferred_call.revision)
        return deferred_call.first_xid


def _digest(context: Context, arg: object) -> bytes:
    return names.hash_of(b"%d " % context.procedure.number + context.procedure.pack_args(arg))


class ArrivedCall(InProcessCall, eq=False, kw_only=True):
    """A client's call that may change something. `VolumeStore.change` adds its conditions."""

    context: Context
    connection: ClientConnection
    fences: Fences
    revision: int = 0
    """The revision of the connection when the call was admitted."""

    def conditions(self) -> tuple[kv.kv_compare, ...]:
        """Return the conditions that the client has put no newer fence at another node.

        Raises `outdated_error` if it has disconnected, as it may be back at this node.
        """
        if self.context.cancelled():
            raise outdated_error()
        prefix, key = _fences_prefix(self), self.fences.own_key(self)
        return tuple(
            compare(keys, self.revision + 1, relation=kv.KV_LESS)
            for keys in (range_between(prefix, key), range_between(key + b"\0", prefix_end(prefix)))
        )

    async def check_conditions(self) -> None:
        """Raise `outdated_error` if the client has put a newer fence at another node."""
        if self.revision < await self.fences.last_elsewhere(self):
            raise outdated_error()


class Fences:
    """The fences of all clients."""

    def __init__(self, store: VolumeStore) -> None:
        self._store = store

    def own_key(self, caller: Caller) -> bytes:
        """Return the key of a client's fence at this node."""
        return _fences_prefix(caller) + b"%d" % self._store.engine.node_id

    async def last_elsewhere(self, caller: Caller, *, is_confirmed: bool = False) -> int:
        """Return the revision of a client's newest fence at another node, or 0."""
        prefix, key = _fences_prefix(caller), self.own_key(caller)
        page = await self._store.range(
            prefix, prefix_end(prefix), kv.KV_ITEMS_MAX, is_confirmed=is_confirmed
        )
        return max((item.mod_revision for item in page.items if item.key != key), default=0)

    async def admit(self, call: ArrivedCall) -> None:
        """Stop the calls that a client has left at other nodes. Raises `outdated_error`.

        This comes before a call is executed, because even one that changes nothing here could still
        change something there.
        """
        connection, key = call.connection, self.own_key(call)
        if connection.is_new:
            if fence := await self._store.get(key, is_confirmed=True):
                connection.revision = max(connection.revision, fence.mod_revision)
            connection.is_new = False
        call.revision = connection.revision
        if call.revision < await self.last_elsewhere(call, is_confirmed=True):
            raise outdated_error()
        is_new_program = connection.is_mount and call.identity.machine_name == _LIBNFS
        if connection.fence_key != key and not is_new_program:
            try:
                await self._store.change(call, put(key, b""))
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
