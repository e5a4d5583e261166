"""The clients of etcd's API: who may call it, and how their requests reach `KvService`."""

from __future__ import annotations

import asyncio
from time import monotonic
from types import CoroutineType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.cluster_key import DEFAULT_USER
from kvstore.kvd.access.policy import ALL_KEYS, AccountIdentity, Operation, log_denial
from kvstore.kvd.api.etcd_compat.translation import (
    ApiError,
    GrpcCode,
    denied_error,
    error_for_code,
    error_for_result,
    node_stopping_error,
)
from kvstore.kvd.api.http.jobs import JobFuture
from kvstore.kvd.config import HEALTH_KEY
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.engine.interface import complete
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.service import procedures
from kvstore.kvd.service.in_process_calls import HEADER, pass_result
from rpcgen_py import DeferredReply, Identity

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Mapping

    from kvstore.kvd.api.http.jobs import Job
    from kvstore.kvd.api.http.requests import HttpRequest
    from kvstore.kvd.service.kv_service import KvService
    from kvstore.kvd.service.procedures import Arguments, ProcedureSpec
    from rpcgen_py import Peer

LEADER_TIMEOUT: Final = 7.0
"""Seconds for which a call waits for a leader, as in etcd."""

_RETRY_DELAY: Final = 0.05
"""Seconds between checks whether there is a new leader."""

_LEADER_CODES: Final = frozenset({kv.KV_NO_QUORUM, kv.KV_NOT_LEADER})
"""The codes of calls that have failed because the leader is missing or has changed."""

_PROXY_HEADERS: Final = frozenset({"x-forwarded-for", "x-real-ip", "forwarded", "via"})
"""The headers by which a proxy says that a request is somebody else's."""

_UNKNOWN_HOST: Final = "0.0.0.0"  # noqa: S104
"""The address of callers behind a proxy on this host, so that they do not count as local."""

_INVALID_TOKEN: Final = "etcdserver: invalid auth token"  # noqa: S105


def needs_leader(headers: Mapping[str, str]) -> bool:
    """Return whether the client wants an error at once if the node has no leader."""
    return (headers.get("hasleader") or headers.get("grpc-metadata-hasleader")) == "true"


class ApiAccess(NamedTuple):
    """The access rules of the node's RPC port, which also apply to etcd's API.

    `hosts` is the set of addresses on which the RPC port listens.
    """

    service: KvService
    hosts: frozenset[str]
    needs_certificate: bool

    def admit(self, peer: Peer, headers: Mapping[str, str], token: str) -> ApiRequestContext:
        """Authenticate a client, and return the context in which its request runs.

        Call this before you read the body, so that clients without rights cost no memory. Raises
        `ApiError` if the client has no access, or if the policy allows it nothing.
        """
        self._check_connection(peer)
        service = self.service
        if not _PROXY_HEADERS.isdisjoint(headers):
            peer = _peer_behind_proxy(peer, token)
        identity = (
            service.authenticator.identify(token, peer, service.policy.accounts)
            if token
            else Identity(0, peer)  # 0: no RPC credential
        )
        if identity is None:
            log_denial(Identity(0, peer), "use etcd's API with an invalid or expired token")
            raise ApiError(GrpcCode.UNAUTHENTICATED, _INVALID_TOKEN)
        if not service.policy.allows_anything(identity):
            log_denial(identity, "use etcd's API without any permission")
            raise denied_error(identity)
        return ApiRequestContext(service, identity, needs_leader=needs_leader(headers))

    def check_user(self, peer: Peer) -> None:
        """Raise `ApiError` if the client is a user of this host who may not use all of the API."""
        try:
            if self.service.local_users is not None:
                self.service.local_users.check(peer, [(Operation.WRITE, ALL_KEYS)])
        except RequestError as error:
            raise _user_error(error) from None

    def admit_without_rights(self, peer: Peer, headers: Mapping[str, str]) -> ApiRequestContext:
        """Do as `admit` does for a login or gRPC's health check, which need no rights.

        The token is ignored, because some clients still send their expired one when they log in.
        """
        self._check_connection(peer)
        identity = Identity(0, peer)
        return ApiRequestContext(self.service, identity, needs_leader=needs_leader(headers))

    def _check_connection(self, peer: Peer) -> None:
        """Raise `ApiError` unless the client could also connect to the RPC port."""
        if peer.local_host not in self.hosts and not self._can_connect_elsewhere(peer):
            log_denial(Identity(0, peer), "use etcd's API at an address that is not in --listen")
            text = "kvd: clients cannot use the store at this address; see --listen"
            raise ApiError(GrpcCode.PERMISSION_DENIED, text)
        if self.needs_certificate and not peer.certificate:
            log_denial(Identity(0, peer), "use etcd's API without a certificate")
            raise ApiError(GrpcCode.PERMISSION_DENIED, "kvd: use a client certificate")

    def _can_connect_elsewhere(self, peer: Peer) -> bool:
        """Return whether the client reaches the RPC port by a wildcard, or from this host."""
        hosts = self.hosts
        wildcard = "::" if ":" in peer.local_host else "0.0.0.0"  # noqa: S104
        return wildcard in hosts or "" in hosts or (bool(hosts) and _is_local(peer))


def _user_error(error: RequestError | kv.kv_error) -> ApiError:
    """Return the error for a caller whom `LocalUsers` has refused."""
    text = f"kvd: {error.message}"
    if error.reason == kv.KV_REASON_PRIVATE:
        text += (
            f"; to log in, give etcdctl --user={DEFAULT_USER}:PASSWORD, or get a token from "
            "/v3/auth/authenticate"
        )
    return ApiError(GrpcCode.PERMISSION_DENIED, text)


def _is_local(peer: Peer) -> bool:
    return peer.host == peer.local_host or is_loopback(peer.host)


def _peer_behind_proxy(proxy: Peer, token: str) -> Peer:
    """Return the peer of a request that a proxy has passed on. Raises `ApiError`.

    A proxy for the status page must not lend the rights of its address to everyone.
    """
    if not (token or proxy.certificate):
        log_denial(Identity(0, proxy), "use etcd's API through a proxy without logging in")
        raise ApiError(
            GrpcCode.PERMISSION_DENIED,
            "kvd: the request came through a proxy; log in with an account, or give the proxy a "
            "client certificate, or let it pass TCP connections on unchanged",
        )
    return replace(proxy, host=_UNKNOWN_HOST) if _is_local(proxy) else proxy


class ApiRequestContext:
    """The context of one etcd API request, passed to each `KvService` call that it makes."""

    xid = 0
    deadline: float | None = None
    request: HttpRequest
    """The HTTP request. `ApiCall.admit` sets it."""
    _stream_end: asyncio.Future[None] | None = None

    def __init__(
        self, service: KvService, identity: Identity, *, needs_leader: bool = False
    ) -> None:
        self.service = service
        self.identity = identity
        self.peer = identity.peer
        self.needs_leader = needs_leader
        """True if the client prefers an error to waiting for a leader."""
        self.is_repeatable = False
        """True if a change may be repeated even though it may have happened."""
        self.size = 0
        """The request's length in bytes."""
        self.state: dict[str, Any] = {}  # for the service's own data, as in `Context`
        self._is_cancelled = False
        self._callbacks: list[Callable[[], object]] = []

    def check_leader(self) -> None:
        """Raise `ApiError` if the client needs a leader, and the node knows none."""
        if self.needs_leader and not self.service.has_leader:
            raise error_for_code(kv.KV_NO_QUORUM)

    def check_token(self) -> None:
        """Extend the token of a stream for a new request. Raises `ApiError` if it has ended.

        The error must end the stream. After UNAVAILABLE, Go's client logs in again and resumes its
        watches and renewals. After any other code, it would give them up.
        """
        identity, service = self.identity, self.service
        if isinstance(identity, AccountIdentity) and not service.authenticator.identify(
            identity.token, identity.peer, service.policy.accounts
        ):
            log_denial(identity, "use a stream of etcd's API with an expired token")
            raise ApiError(GrpcCode.UNAVAILABLE, _INVALID_TOKEN)

    def fork(self, *, is_repeatable: bool = False) -> ApiRequestContext:
        """Return a context whose calls may run beside this one's, and are cancelled separately."""
        fork = ApiRequestContext(self.service, self.identity, needs_leader=self.needs_leader)
        fork.is_repeatable = is_repeatable
        fork.request, fork._stream_end = self.request, self._stream_end
        return fork

    async def run_stream(self, handler: Coroutine[Any, Any, None]) -> None:
        """Run the handler of a stream until it ends. Raises `ApiError`, also if the node stops."""
        self._stream_end = asyncio.get_running_loop().create_future()
        self.request.spawn(handler, self._end_stream)
        self.spawn(self._fail_on_stop())
        try:
            await self._stream_end
        finally:
            self._stream_end = None  # its error would keep the handler's data alive in a cycle

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> Job:
        """Run a coroutine beside the handler of a stream. Its error ends the stream."""
        return self.request.spawn(coroutine, self._end_stream_on_error)

    async def spawn_call(self, call: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Do as `spawn` does, once the node has room for another call."""
        await self.request.spawn_call(call, self._end_stream_on_error)

    def _end_stream_on_error(self, error: BaseException | None) -> None:
        if error is not None:
            self._end_stream(error)

    def _end_stream(self, error: BaseException | None) -> None:
        if self._stream_end is not None and not isinstance(error, asyncio.CancelledError):
            complete(self._stream_end, error)

    async def _fail_on_stop(self) -> None:
        await self.service.watches.stopping.wait()
        raise node_stopping_error()

    async def call[Args: Arguments](
        self, spec: ProcedureSpec[Args, Any], arg: Args, *accepted_codes: int
    ) -> Any:
        """Call a procedure of the service, and return its reply.

        Raises `ApiError` unless the code is KV_OK or one of `accepted_codes`. If the caller
        is cancelled, the callbacks of `on_cancel` run. It still waits for the reply, so that a
        client cannot exceed the limit of calls by cancelling them.

        If the call fails for lack of a leader, it is repeated with the next one, provided that it
        has changed nothing, or that `is_repeatable` is set.
        """
        deadline = monotonic() + LEADER_TIMEOUT
        while True:
            reply: Any = self.service.call(spec, arg, self)
            try:
                if isinstance(reply, (DeferredReply, CoroutineType)):
                    reply = await _PendingReply.of(reply, self)
            finally:
                self._callbacks.clear()  # they refer to this context
            node_id = self.service.engine.node_id
            if reply.header.node_id != node_id:  # the leader has answered, but the client called us
                reply = replace(reply, header=replace(reply.header, node_id=node_id))
            result = reply.result
            if result.code == kv.KV_OK or result.code in accepted_codes:
                return reply
            if result.code == kv.KV_DENIED and self.service.local_users is not None:
                if getattr(arg, "key", None) == HEALTH_KEY:  # etcdctl takes this error for health
                    raise error_for_code(kv.KV_DENIED)
                raise _user_error(result.error)
            may_repeat = result.code in _LEADER_CODES and (
                self.is_repeatable or result.error.executed == kv.KV_EXECUTED_NO
            )
            if not (may_repeat and await self._wait_for_leader(deadline)):
                raise error_for_result(result, self.identity)

    async def _wait_for_leader(self, deadline: float) -> bool:
        """Return True when the node knows a leader, or False if the call should not wait longer."""
        while monotonic() < deadline:
            await asyncio.sleep(_RETRY_DELAY)
            if self._is_cancelled:
                break
            is_stopping = self.service.watches.stopping.is_set()
            if self.service.has_leader:
                return True
            if self.needs_leader or (is_stopping and self.service.is_leaderless):
                break
        return False

    async def catch_up(self) -> None:
        """Wait until this node has all changes that were acknowledged, unless no leader answers."""
        # This call needs no rights, stores nothing, and waits like a linearizable read.
        arg = kv.kv_session_open_args(HEADER)
        await self.call(procedures.SESSION_OPEN, arg, kv.KV_NO_QUORUM, kv.KV_DEADLINE, kv.KV_BUSY)

    async def catch_up_with_forwarded(self) -> None:
        """Wait for the changes that this node has acknowledged, which a member of etcd has."""
        if self.service.engine.state_machine.revision < self.service.forwarded_revision:
            await self.catch_up()

    def cancel(self) -> None:
        """Tell the call in progress that the client has disconnected, and do not repeat it."""
        self._is_cancelled = True
        for callback in self._callbacks:
            callback()

    def cancelled(self) -> bool:
        """Return whether the client has disconnected."""
        return self._is_cancelled

    def on_cancel(self, callback: Callable[[], object]) -> None:
        """Call `callback` if the client disconnects before the reply."""
        if self._is_cancelled:
            callback()
        else:
            self._callbacks.append(callback)


class _PendingReply(JobFuture):
    """A reply of the service. Whoever awaits it is cancelled only after it has arrived."""

    _context: ApiRequestContext
    _task: asyncio.Task[None]

    @classmethod
    def of(
        cls, reply: DeferredReply | Coroutine[Any, Any, Any], context: ApiRequestContext
    ) -> _PendingReply:
        """Return the future for the result of a procedure."""
        future = cls()
        future._context = context
        if isinstance(reply, DeferredReply):
            pass_result(reply, future._complete)
        else:  # it may have timeouts, which need a task
            future._task = asyncio.create_task(future._run(reply))
        return future

    def cancel(self, msg: Any = None) -> bool:
        self._context.cancel()
        return False

    async def _run(self, coroutine: Coroutine[Any, Any, Any]) -> None:
        try:
            self._complete(await coroutine)
        except Exception as error:  # noqa: BLE001 (whoever awaits the future gets it)
            self._complete(error)

    def _complete(self, reply: Any) -> None:
        complete(self, reply)
        self.wake()
        request = self._context.request
        if request.has_room or request.is_stream or isinstance(reply, BaseException):
            return
        # The reply has to wait until the client reads. Only the leader's replies are copies.
        if reply.header.node_id != self._context.service.engine.node_id:
            request.quota.hold(len(reply.to_xdr()))
