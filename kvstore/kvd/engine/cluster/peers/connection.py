"""One connection to another node, from the hello until it is lost. It never reconnects."""

from __future__ import annotations

import asyncio
import socket
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Self

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.handshake import (
    HandshakeError,
    Initiator,
    VersionMismatchError,
)
from kvstore.kvd.raft.options import MAX_INFLIGHT_BYTES
from rpcgen_py.errors import (
    AuthError,
    ConnectionLostError,
    HostnameMismatchError,
    NotSentError,
    ProgramMismatchError,
    ReplyError,
    ReplyTimeout,
)
from rpcgen_py.lowlevel import ClientCore, ClientProtocol, connect_stream, open_stream

if TYPE_CHECKING:
    from collections.abc import Callable

    from rpcgen_py import Address, Procedure
    from rpcgen_py.lowlevel import PendingCall, TlsContexts


PEER_RECORD_MAX: Final = raft.ENTRY_DATA_MAX + (1 << 20)
"""Size in bytes of the largest record between nodes: the largest entry, with room for headers."""

_UNSENT_MAX: Final = MAX_INFLIGHT_BYTES + PEER_RECORD_MAX
"""Maximum number of unsent bytes; beyond it, one-way calls are dropped. This leaves room for all
messages that the Raft core keeps in flight, including a last one that exceeds its limit."""

STEP_TIMEOUT: Final = 1.5
"""Seconds for connecting, and for each step of the handshake."""


class PeerCredentials(NamedTuple):
    """The cluster key, and the certificates for connections with TLS."""

    key: bytes
    tls: TlsContexts | None = None


_TCP_USER_TIMEOUT_MS: Final = 3000
"""Milliseconds for which sent data may stay unacknowledged before the connection is closed. By
default, Linux retransmits for 15 minutes, with backoff. Reconnecting recovers faster once the
network is back."""


class PeerConnection:
    """A connection for calls to another node. `lost` completes when the connection ends."""

    def __init__(self, address: Address, key: bytes) -> None:
        """Prepare a connection. Use `open` to connect."""
        self.lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._address = address
        self._key = key
        self._core = ClientCore()
        # Not a method, because the protocol would then keep this object in a reference cycle.
        self._disconnect = partial(_disconnect, self.lost, self._core, address)
        self._protocol = ClientProtocol(self._core, PEER_RECORD_MAX, _do_nothing, self._disconnect)

    @classmethod
    async def open(cls, address: Address, credentials: PeerCredentials, seconds: float) -> Self:
        """Return a connection to `address`.

        Raises `ConnectError`, `OSError`, and `HandshakeError` if the certificate does not match the
        host name.
        """
        deadline = monotonic() + seconds
        sock = await connect_stream(address, deadline)
        connection = cls(address, credentials.key)
        protocol, tls = connection._protocol, credentials.tls
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _TCP_USER_TIMEOUT_MS)
            await open_stream(sock, protocol, address, tls, deadline, program=raft.RAFT_V2)
        except HostnameMismatchError:
            sock.close()
            raise HandshakeError(
                f"its certificate is not for {address.host!r}; add this name to its "
                "subjectAltName, or use the certificate's name in --peers and --advertise"
            ) from None
        except BaseException:
            sock.close()
            raise
        return connection

    async def handshake(
        self, local_hello: raft.hello, node_id: int = 0, listener: raft.hello | None = None
    ) -> raft.hello_answer:
        """Perform the handshake, and return the other node's reply.

        `node_id` is the expected id, 0 for any. Without a `listener` (see `Initiator`), this is a
        probe. Raises `HandshakeError`, `RpcError`, `XdrError`.
        """
        initiator = Initiator(self._key, local_hello, node_id=node_id, listener=listener)
        try:
            reply = await self.call(raft.RAFT_V2.RAFT_HELLO, STEP_TIMEOUT, local_hello)
        except AuthError:
            raise HandshakeError("it uses TLS, but this node does not: add --tls-cert") from None
        except ProgramMismatchError as error:
            raise VersionMismatchError(
                f"it uses version {error.high} of the peer protocol, but this node uses version "
                f"{raft.RAFT_V2.number}; upgrade all nodes together, and keep their data"
            ) from None
        proof = initiator.verify_responder(reply)
        result = await self.call(raft.RAFT_V2.RAFT_PROVE, STEP_TIMEOUT, proof)
        return initiator.verify_result(result)

    @property
    def unsent(self) -> int:
        """Number of bytes that the other node has not received yet."""
        return 0 if self.lost.done() else self._protocol.unsent

    def post(self, procedure: Procedure[..., Any], packed: bytes) -> bool:
        """Send a one-way call. Return False if it is dropped.

        A call is dropped if the connection is lost, or if the other node is too slow.
        """
        protocol = self._protocol
        if self.lost.done() or protocol.unsent > _UNSENT_MAX:
            return False
        _, record = self._core.encode(procedure, packed)
        protocol.send(record)
        return True

    async def call[**P, Result](
        self, procedure: Procedure[P, Result], seconds: float, *args: P.args, **kwargs: P.kwargs
    ) -> Result:
        """Send a call, and return the result within `seconds`.

        Raises `RpcError`, whose class says whether the call may have been executed, and `XdrError`.
        """
        completed = asyncio.get_running_loop().create_future()
        packed = procedure.pack_args(*args, **kwargs)
        pending = self.start_call(procedure, packed, partial(_complete, completed))
        try:
            async with asyncio.timeout(seconds):
                await completed
        except TimeoutError:
            if not pending.done:
                error_type = ReplyTimeout if pending.sent else NotSentError
                raise error_type(f"no reply in {seconds:.1f} s", server=self._address) from None
        finally:
            self._core.forget(pending)
        try:
            return pending.get_result()
        finally:
            pending.error = None  # or its traceback forms a cycle that keeps this connection

    def start_call[Result](
        self,
        procedure: Procedure[..., Result],
        packed: bytes,
        callback: Callable[[PendingCall[Result]], object],
    ) -> PendingCall[Result]:
        """Send a call without a timeout. `callback` gets it when it ends. Raises `NotSentError`."""
        if self.lost.done():
            raise NotSentError("the connection is lost", server=self._address)
        pending = self._core.start_call(procedure, packed)
        pending.notify = callback
        self._protocol.post(pending)
        return pending

    def abandon(self, pending: PendingCall[Any]) -> bool:
        """Stop waiting for a call of `start_call`. Return whether it may have been sent."""
        self._core.forget(pending)
        return pending.sent

    def start_close(self) -> None:
        """Complete `lost`, and fail all pending calls. Call `close` next."""
        self._disconnect("closed on this side", ConnectionLostError)

    async def close(self) -> None:
        """Close the connection. Pending calls fail."""
        self.start_close()
        await self._protocol.close()


def _disconnect(
    lost: asyncio.Future[None],
    core: ClientCore,
    peer: Address,
    reason: str,
    error: type[ReplyError],
) -> None:
    if not lost.done():
        lost.set_result(None)
        core.disconnect(reason, error, server=peer)


def _do_nothing() -> None:
    """Ignore the send buffer draining, because senders drop messages instead of waiting."""


def _complete(future: asyncio.Future[None], _call: PendingCall[Any]) -> None:
    if not future.done():
        future.set_result(None)
