"""The volume's access to the store.

Changes are made by calling `KvService` in the same process. They are forwarded to the leader,
limited, counted and logged like the calls of other clients. Reads go directly to the engine, which
takes half the time.

The volume has internal keys, which start with `names.VOLUME_PREFIX`. They are in the namespace
`FILES_NAMESPACE`, so that clients cannot see them. One transaction can change both internal keys
and client keys, so the volume itself checks the policy.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from time import monotonic, time
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import msgspec
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.engine.cluster.peers.addresses import is_loopback
from kvstore.engine.errors import NodeError
from kvstore.mvcc.command_results import RequestError
from kvstore.mvcc.keyspace import FILES_NAMESPACE
from kvstore.mvcc.leases import leases_of_puts
from kvstore.service import procedures
from kvstore.service.forwarding import AUTHORISED, policy_extension
from kvstore.service.in_process_calls import HEADER, wait_for_reply
from kvstore.service.policy import Policy
from kvstore.service.procedures import single_key_range
from kvstore.service.requests import AuthorisedIdentity
from rpcgen_py import Context, Identity, Peer

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from kvstore.engine.interface import Engine
    from kvstore.service.kv_service import KvService
    from kvstore.service.policy import Operation

_HEADERS: Final = {
    (is_internal, is_confirmed): replace(HEADER, name_space=namespace, consistency=consistency)
    for is_internal, namespace in ((False, b""), (True, FILES_NAMESPACE))
    for is_confirmed, consistency in ((False, kv.KV_LINEARIZABLE), (True, kv.KV_SERIALIZABLE))
}
"""Request headers for client keys and for internal keys (see `VolumeStore.get`)."""

_READ_TIMEOUT: Final = 5.0
"""Seconds that a read may take. After that, the client must retry."""

_CHANGE_TIMEOUT: Final = 30.0
"""Seconds to keep retrying a change whose outcome is unknown."""

_RETRY_PAUSE: Final = 0.1
"""Seconds between retries of a change."""

_TEMPORARY_ERRORS: Final = {
    kv.KV_BUSY,
    kv.KV_DEADLINE,
    kv.KV_NO_QUORUM,
    kv.KV_NO_SPACE,
    kv.KV_NOT_LEADER,
    kv.KV_UNAVAILABLE,
}
"""Error codes that a retry can get even though an earlier attempt succeeded."""

_DELETE_BATCH_SIZE: Final = 100
"""Maximum number of items that one transaction deletes."""

_DENY_ALL: Final = Policy(())
"""The policy for callers on other hosts while the cluster has no policy. It allows nothing."""

_FIRST_PAGE: Final = kv.kv_page(revision=0, after=b"")


class InProcessCall(msgspec.Struct, eq=False):
    """The context of a call to the store on a client's behalf."""

    peer: Peer = Peer("channel")
    xid: int = 0
    deadline: float | None = None
    identity: Identity = AUTHORISED
    """By default, the volume calls on its own behalf and needs no permission."""
    size: int = 0
    state: dict[str, Any] = msgspec.field(default_factory=dict)
    header: kv.kv_request_header = HEADER
    wait_deadline: float = 0.0
    age_ms: int = 0

    def cancelled(self) -> bool:
        """Return False, because the call continues even if the client disconnects."""
        return False

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Do nothing, because the call continues even if the client disconnects."""

    def conditions(self) -> tuple[kv.kv_compare, ...]:
        """Return the conditions for each change of this call."""
        return ()

    async def check_conditions(self) -> None:
        """Raise `RequestError` if these conditions are false."""


Caller: TypeAlias = Context | InProcessCall


class VolumeStore:
    """Reads and changes keys of the default namespace, and the volume's internal keys.

    All methods raise `RequestError`.
    """

    def __init__(self, service: KvService, *, needs_policy: bool = False) -> None:
        """With `needs_policy`, reject callers on other hosts until there is a policy."""
        self._service = service
        self._needs_policy = needs_policy
        self._session: kv.kv_session_open_ok | None = None
        self._last_number = 0
        """The sequence number of the last change in the session."""
        self._unanswered: dict[int, None] = {}
        """The sequence numbers of pending changes, in order."""

    @property
    def engine(self) -> Engine:
        """The engine that stores the keys. Nodes backed by etcd do not serve files."""
        return self._service.engine

    def _policy_for(self, caller: Caller) -> Policy:
        policy = self._service.policy
        if policy.revision or not self._needs_policy:
            return policy
        host = caller.peer.host
        return policy if not host or is_loopback(host) else _DENY_ALL

    def is_open(self, caller: Caller) -> bool:
        """Return whether the caller is unrestricted by any policy."""
        return self._policy_for(caller).is_open

    def time_of(self, revision: int) -> int:
        """Return the Unix time of a revision in seconds."""
        return self.engine.local_data().state_machine.time_of(revision)

    def age_of(self, item: kv.kv_item) -> float:
        """Return an item's age in seconds. It is never negative, even with clock skew."""
        return abs(time() - self.time_of(item.mod_revision))

    def shown_time(self, revision: int) -> tuple[int, int]:
        """Return the time of a revision in seconds and nanoseconds, as programs see it.

        The nanoseconds distinguish changes in the same second.
        """
        return self.time_of(revision), revision % 10**9

    def authorise(self, caller: Caller, operation: Operation, keys: kv.kv_key_range) -> None:
        """Check that the policy allows the caller this operation for all of `keys`."""
        self._policy_for(caller).enforce(caller.identity, operation, namespace=b"", keys=keys)

    def may_reach(self, caller: Caller, operation: Operation, keys: kv.kv_key_range) -> bool:
        """Return whether the policy allows the caller this operation for any of `keys`."""
        return self._policy_for(caller).reaches(caller.identity, operation, keys)

    async def get(
        self, key: bytes, revision: int = 0, *, is_confirmed: bool = False
    ) -> kv.kv_item | None:
        """Return an item at a revision (0: the newest), or None if there is none.

        Pass `is_confirmed` if an earlier read has confirmed that this node is up to date. This read
        then need not wait for the leader.
        """
        return await self.engine.get_later(_call(key, is_confirmed=is_confirmed), key, revision)

    async def get_all(self, *keys: bytes) -> list[kv.kv_item | None]:
        """Return the newest items of several keys. This takes as long as reading one key."""
        return await self.engine.local_data().get_all(_call(FILES_NAMESPACE), *keys)

    async def range(
        self,
        start: bytes,
        end: bytes | None,
        limit: int,
        *,
        revision: int = 0,
        want: int = kv.KV_WANT_KEYS,
        sort: int = kv.KV_SORT_KEY,
        is_confirmed: bool = False,
    ) -> kv.kv_range_ok:
        """Return the first `limit` items from `start` up to `end`. For `is_confirmed` see `get`."""
        op = kv.kv_range_op(
            keys=range_between(start, end),
            revision=revision,
            limit=limit,
            want=want,
            sort=sort,
            descending=False,
            min_create_revision=0,
            max_create_revision=0,
            min_mod_revision=0,
            max_mod_revision=0,
            page=_FIRST_PAGE,
        )
        return await self.engine.range(_call(start, is_confirmed=is_confirmed), op)

    def events(self, position: kv.kv_watch_position) -> kv.kv_watch_ok:
        """Return some of the events of all users' keys from a position on, without waiting."""
        return self.engine.local_data().state_machine.events(b"", (), position, limit=0, flags=0)

    async def change(
        self,
        caller: Caller,
        *success: kv.kv_operation,
        compares: Iterable[kv.kv_compare] = (),
    ) -> int:
        """Run a transaction. Return its revision, or 0 if a comparison failed.

        If the leader fails, retry the transaction. The session ensures that it runs at most once.
        All changes of the volume pass through here, and get the conditions of their call.
        """
        call = caller if isinstance(caller, InProcessCall) else InProcessCall()
        op = kv.kv_txn_op((*compares, *call.conditions()), success, failure=())
        # The call may wait a long time for a leader. If the policy changes meanwhile, it is checked
        # again.
        policy, rule_set = self._service.policy, b""
        if not policy.is_open and leases_of_puts(success):  # a renamed key keeps its lease
            rule_set = self._service.lease_rights.rule_set(caller.identity)
        extensions = (policy_extension(policy.revision, rule_set),)
        self._last_number = number = self._last_number + 1
        self._unanswered[number] = None
        deadline, is_retry, session = monotonic() + _CHANGE_TIMEOUT, False, self._session
        try:
            while True:
                if session is None:
                    session = await self.engine.open_session(InProcessCall(wait_deadline=deadline))
                    self._session = session
                lowest = next(iter(self._unanswered))
                header = replace(
                    HEADER,
                    name_space=FILES_NAMESPACE,
                    session=session.session,
                    session_opened=session.session_opened,
                    sequence=number,
                    lowest_unanswered=lowest,
                    extensions=extensions,
                )
                arg = kv.kv_txn_args(header, kv.KV_WAIT_QUORUM, op)
                try:
                    result = await _transact(self._service, arg, caller)
                except NodeError as error:
                    if error.code == kv.KV_SESSION_UNKNOWN:
                        self._session = session = None
                        if not is_retry:  # the change was not applied, so a retry is safe
                            continue
                        raise
                    is_final = error.executed == kv.KV_EXECUTED_NO and not (
                        is_retry and error.code in _TEMPORARY_ERRORS
                    )
                    if is_final or monotonic() > deadline:
                        raise
                    is_retry = True
                    await asyncio.sleep(_RETRY_PAUSE)
                else:
                    break
        finally:
            del self._unanswered[number]
        if not result.succeeded:
            await call.check_conditions()
            return 0
        revision: int = result.commit.revision
        await self._wait_until_applied(revision)
        return revision

    async def _wait_until_applied(self, revision: int) -> None:
        """Wait until this node has a revision. Before that, a follower does not know its time."""
        if self.engine.local_data().state_machine.revision < revision:
            call = InProcessCall(wait_deadline=monotonic() + _READ_TIMEOUT)
            with suppress(RequestError):  # the change has succeeded, even if the leader is gone
                await self.engine.wait_until_current(call, revision)

    async def discard(self, items: Sequence[kv.kv_item]) -> None:
        """Delete items in batches. A batch is skipped if any of its items has changed."""
        for start in range(0, len(items), _DELETE_BATCH_SIZE):
            batch = items[start : start + _DELETE_BATCH_SIZE]
            await self.change(
                InProcessCall(),
                *(delete(single_key_range(item.key)) for item in batch),
                compares=[compare(single_key_range(item.key), item.mod_revision) for item in batch],
            )


def _call(key: bytes, *, is_confirmed: bool = False) -> InProcessCall:
    """Return a call for a key, or for a range starting at it. For `is_confirmed` see `get`."""
    header = _HEADERS[key.startswith(FILES_NAMESPACE), is_confirmed]
    return InProcessCall(header=header, wait_deadline=monotonic() + _READ_TIMEOUT)


async def _transact(service: KvService, arg: kv.kv_txn_args, caller: Caller) -> kv.kv_txn_ok:
    """Run a transaction through the service. Raises `NodeError`."""
    # The volume has checked the policy, so the service must not check it again.
    identity = AuthorisedIdentity(*msgspec.structs.astuple(caller.identity))
    call = InProcessCall(caller.peer, caller.xid, caller.deadline, identity)
    result = (await wait_for_reply(service.call(procedures.TXN, arg, call))).result
    if isinstance(result, kv.kv_txn_result_default):
        raise NodeError(result.code, result.error.message, executed=result.error.executed)
    return result.ok


# ---------------------------------------------------------------------- parts of transactions


def range_between(start: bytes, end: bytes | None) -> kv.kv_key_range:
    """Return the range of all keys from `start` up to `end` (None: no upper bound)."""
    return kv.kv_key_range(kv.KV_INTERVAL, start, end or b"")


def put(
    key: bytes, value: bytes, *, lease: int = 0, keeps_lease: bool = False
) -> kv.kv_operation_KV_OPERATION_PUT:
    """Return a put operation. With `keeps_lease`, the key must exist, and `lease` has no effect."""
    if keeps_lease:
        op = kv.kv_put_op(key, value, lease=0, flags=kv.KV_KEEP_LEASE)
    else:
        op = kv.kv_put_op(key, value, lease, flags=0)
    return kv.kv_operation_KV_OPERATION_PUT(op)


def delete(keys: kv.kv_key_range) -> kv.kv_operation:
    """Return an operation that deletes all `keys`."""
    return kv.kv_operation_KV_OPERATION_DELETE(kv.kv_delete_op(keys, flags=0))


def compare(
    keys: kv.kv_key_range, revision: int, *, created: bool = False, relation: int = kv.KV_EQUAL
) -> kv.kv_compare:
    """Return a condition that compares the mod revision of `keys` with `revision`.

    With `created`, compare the create revision instead. A key that does not exist has revision 0,
    and so has a range without keys.
    """
    target = kv.KV_TARGET_CREATE_REVISION if created else kv.KV_TARGET_MOD_REVISION
    return kv.kv_compare(keys, target, relation, number=revision, value=b"")
