"""The client side of RPCSEC_GSS: security contexts, and the calls that use them (RFC 2203 §5)."""

from __future__ import annotations

import math
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from rpcgen_py.runtime._generated.rpc_msg import opaque_auth, pack_opaque_auth
from rpcgen_py.runtime._generated.rpcsec_gss import (
    RPCSEC_GSS_MAXSEQ,
    RPCSEC_GSS_VERS_1,
    pack_rpc_gss_cred,
    pack_rpc_gss_init_arg,
    rpc_gss_cred,
    rpc_gss_init_arg,
    rpc_gss_init_res,
    unpack_rpc_gss_init_res,
)
from rpcgen_py.runtime.auth.kerberos.protection import (
    CONTINUE_INIT,
    DATA,
    DESTROY,
    INIT,
    NONE,
    RPCSEC_GSS,
    GSSError,
    MessageProtection,
    explain,
    explain_code,
    hostbased_name,
    raw,
)
from rpcgen_py.runtime.errors import (
    AuthError,
    AuthStat,
    BadReplyError,
    CredentialsError,
    NotSentError,
    ReplyError,
    RpcError,
    XdrError,
)
from rpcgen_py.runtime.wire.precomputed_headers import EMPTY_AUTH, SUCCESS

if TYPE_CHECKING:
    from collections.abc import Generator

    from rpcgen_py.runtime.auth.flavor import CallProtection

_RENEW_AFTER: Final = 0.9
"""Fraction of a context's lifetime after which the client creates the next one."""

_SEQUENCE_OFFSET: Final = 16
"""Offset of the sequence number in a credential."""

_MAX_TOKEN: Final = 65536
"""Maximum size of a token in bytes."""

_MAX_ROUNDS: Final = 8
"""Maximum number of token exchanges to establish a context. Kerberos needs one or two."""

_CONTINUE_NEEDED: Final = 1
"""GSS_S_CONTINUE_NEEDED (RFC 2203, Appendix A). Greater numbers are errors."""

_INITIAL_MAX_PENDING: Final = 1 << 16
"""Maximum number of in-flight calls until the server has announced its window size."""

_MAX_CALLS: Final = RPCSEC_GSS_MAXSEQ // 2
"""Number of calls after which the client creates the next context."""

_UNKNOWN_CONTEXT: Final = {AuthStat.RPCSEC_GSS_CREDPROBLEM, AuthStat.RPCSEC_GSS_CTXPROBLEM}
"""The statuses with which a server says that it no longer knows the client's context."""


class GssSession:
    """A client's session with one server, which uses one security context at a time.

    The client creates a new context before the ticket expires, or if the server has forgotten the
    current one. `server` is a name such as "calc@host". `service` is the protection level for
    calls (`rpc_gss_service_t`).
    """

    def __init__(self, server: str, service: int) -> None:
        self._server = server
        self._service = service
        self._context: ClientContext | None = None

    @property
    def max_pending(self) -> int:
        return _INITIAL_MAX_PENDING if self._context is None else self._context.window

    def establish(self) -> Generator[CallProtection, bytes]:
        old_context = self._context
        try:
            self._context = yield from self._new_context()
        except RpcError:
            if old_context is None or old_context.is_expired():
                raise
            old_context.renew_later()
            return
        if old_context is not None and not old_context.is_expired():
            with suppress(RpcError):
                yield SignedCall(old_context, DESTROY)

    def protection(self) -> SignedCall | None:
        context = self._context
        if context is None or monotonic() >= context.renew_at or context.sequence >= _MAX_CALLS:
            return None
        return SignedCall(context)

    def should_repeat(self, protection: CallProtection, stat: int) -> bool:
        if stat not in _UNKNOWN_CONTEXT or not isinstance(protection, SignedCall):
            return False
        protection.context.expire()
        return True

    def farewell(self) -> CallProtection | None:
        context, self._context = self._context, None
        return None if context is None else SignedCall(context, DESTROY)

    def _new_context(self) -> Generator[CallProtection, bytes, ClientContext]:
        """Exchange tokens with the server until both have a context."""
        step = self._next_token(context=None, token=None)
        handle = b""
        for _ in range(_MAX_ROUNDS):
            token_call = _TokenCall(self._service, handle, step.token or b"")
            result = _read_result((yield from _send_token(token_call)))
            if result.gss_major > _CONTINUE_NEEDED:
                reason = explain_code(result.gss_major, result.gss_minor)
                raise CredentialsError(f"{self._server} rejected the ticket: {reason}")
            if result.gss_token:
                step = self._next_token(step.context, result.gss_token)
            handle = result.handle
            if result.gss_major != _CONTINUE_NEEDED:
                break
        if not step.more_steps:
            context = ClientContext(step, handle, self._service, result.seq_window)
            with suppress(GSSError):
                # Only the real server can compute this checksum.
                context.protection.check(result.seq_window.to_bytes(4), token_call.checksum)
                return context
        raise CredentialsError(f"{self._server}: the server failed to authenticate")

    def _next_token(
        self, context: raw.SecurityContext | None, token: bytes | None
    ) -> raw.InitSecContextResult:
        """Return the next token for the server, and the context.

        This may send requests to the KDC.
        """
        # Replay and sequence detection are deliberately not requested: the library must not check
        # the order of messages (RFC 2203 §5.2.2).
        flags = [raw.RequirementFlag.mutual_authentication]
        try:
            return raw.init_sec_context(
                hostbased_name(self._server),
                context=context,
                mech=raw.MechType.kerberos,
                flags=flags,
                input_token=token,
            )
        except GSSError as error:
            raise CredentialsError(f"{self._server}: {explain(error)}") from None


class _TokenCall:
    """The protection of a call that carries a token. `checksum` comes from the reply."""

    checksum = b""

    def __init__(self, service: int, handle: bytes, token: bytes) -> None:
        self._service = service
        self._handle = handle
        self._token = token

    def protect(self, call: bytes, args: bytes) -> bytes:
        proc = CONTINUE_INIT if self._handle else INIT
        body = pack_rpc_gss_init_arg(rpc_gss_init_arg(self._token), _MAX_TOKEN)
        # The RFC says that servers ignore the service here, but libtirpc rejects an invalid one.
        credential = pack_credential(proc, sequence=0, service=self._service, handle=self._handle)
        return call + credential + EMPTY_AUTH + body

    def open(self, verifier: bytes, reply_data: bytes) -> bytes:
        """Keep the checksum: it can only be checked once the context exists."""
        self.checksum = verifier
        return reply_data


def _send_token(token_call: _TokenCall) -> Generator[CallProtection, bytes, bytes]:
    """Make a call that carries a token, and return the packed result."""
    try:
        return (yield token_call)
    except AuthError as error:
        if error.stat == AuthStat.AUTH_TOOWEAK:  # the server requires TLS, too
            raise
        raise CredentialsError(f"the server does not accept Kerberos: {error}") from None
    except ReplyError as error:  # only the token was sent, and not the user's call
        raise NotSentError(f"the server did not authenticate this client: {error}") from error


def _read_result(result: bytes) -> rpc_gss_init_res:
    try:
        response, _ = unpack_rpc_gss_init_res(result, 0, len(result), _MAX_TOKEN)
    except XdrError as error:
        raise CredentialsError(f"the server's reply cannot be read: {error}") from None
    return response


def pack_credential(proc: int, sequence: int, service: int, handle: bytes) -> bytes:
    """Return a packed RPCSEC_GSS credential."""
    body = rpc_gss_cred(RPCSEC_GSS_VERS_1, proc, sequence, service, handle)
    return pack_opaque_auth(opaque_auth(RPCSEC_GSS, pack_rpc_gss_cred(body)))


class ClientContext:
    """An established context with a server, which identifies it by `handle`.

    `window` is the maximum number of in-flight calls, and `sequence` is the number of the latest
    call. `credentials` maps DATA and DESTROY to the packed credential for such a call, in two
    parts: the bytes before and after the sequence number.
    """

    def __init__(
        self, step: raw.InitSecContextResult, handle: bytes, service: int, window: int
    ) -> None:
        self.protection = MessageProtection(step.context)
        self.service = service
        self.window = window
        self.credentials: dict[int, tuple[bytes, bytes]] = {}
        for proc in (DATA, DESTROY):
            packed = pack_credential(proc, sequence=0, service=service, handle=handle)
            self.credentials[proc] = packed[:_SEQUENCE_OFFSET], packed[_SEQUENCE_OFFSET + 4 :]
        self.sequence = 0
        # The library rounds down, so a ticket has a lifetime of 0 in its last second.
        lifetime = math.inf if step.lifetime is None else max(step.lifetime, 1)
        self._expires_at = monotonic() + lifetime
        self.renew_later()

    def renew_later(self) -> None:
        """Schedule renewal for when most of the context's remaining lifetime has passed."""
        now = monotonic()
        self.renew_at = now + (self._expires_at - now) * _RENEW_AFTER

    def expire(self) -> None:
        """Mark the context as expired, so that no new calls use it."""
        self._expires_at = self.renew_at = -math.inf

    def is_expired(self) -> bool:
        """Return whether the ticket has expired, or the sequence numbers are used up."""
        return monotonic() >= self._expires_at or self.sequence >= RPCSEC_GSS_MAXSEQ - 1


class SignedCall(Struct, gc=False):
    """The protection of one call; see `CallProtection`.

    `sequences` are the packed sequence numbers with which the call was sent. Each retransmission
    gets a new one.
    """

    context: ClientContext
    proc: int = DATA
    sequences: tuple[bytes, ...] = ()

    @property
    def is_header_only(self) -> bool:
        return self.context.service == NONE

    def protect(self, call: bytes, args: bytes) -> bytes:
        context = self.context
        context.sequence += 1
        sequence = context.sequence.to_bytes(4)
        prefix, suffix = context.credentials[self.proc]
        header = call + prefix + sequence + suffix
        self.sequences += (sequence,)
        try:
            if context.service != NONE:
                args = context.protection.seal(context.service, sequence, args)
            return header + context.protection.verifier(header) + args
        except GSSError as error:
            raise CredentialsError(f"Kerberos: {explain(error)}") from None

    def open(self, verifier: bytes, reply_data: bytes) -> bytes:
        context = self.context
        for sequence in self.sequences:
            try:
                context.protection.check(sequence, verifier)
                break
            except GSSError:
                pass
        else:
            raise BadReplyError("the reply is not from the server: its checksum is wrong")
        if context.service == NONE or not reply_data.startswith(SUCCESS):
            return reply_data
        try:
            return SUCCESS + context.protection.open(context.service, sequence, reply_data[4:])
        except XdrError as error:
            raise BadReplyError(f"the result is not from the server: {error.detail}") from None
