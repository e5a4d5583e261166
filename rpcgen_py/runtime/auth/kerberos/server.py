"""The server side of RPCSEC_GSS: security contexts, and verification of calls (RFC 2203 §5)."""

from __future__ import annotations

import math
import os
import threading
from collections import Counter, OrderedDict
from hashlib import sha256
from struct import Struct, pack
from time import monotonic
from typing import TYPE_CHECKING, Final

import msgspec

from _sunrpc_stdlib.locks import signal_safe
from _sunrpc_stdlib.rate_limited_log import rate_limited_logger
from rpcgen_py.runtime._generated.rpcsec_gss import (
    RPCSEC_GSS_MAXSEQ,
    RPCSEC_GSS_VERS_1,
    pack_rpc_gss_init_res,
    rpc_gss_cred,
    rpc_gss_init_res,
    unpack_rpc_gss_cred,
    unpack_rpc_gss_init_arg,
)
from rpcgen_py.runtime.auth.flavor import FlavorReply
from rpcgen_py.runtime.auth.kerberos.protection import (
    CONTINUE_INIT,
    DATA,
    DESTROY,
    INIT,
    INTEGRITY,
    NONE,
    PRIVACY,
    RPCSEC_GSS,
    GSSError,
    MessageProtection,
    explain,
    hostbased_name,
    library_message,
    raw,
)
from rpcgen_py.runtime.auth.sequence_window import SequenceWindow
from rpcgen_py.runtime.errors import AuthError, AuthStat, CredentialsError, XdrError
from rpcgen_py.runtime.programs.context import Identity
from rpcgen_py.runtime.wire.message import read_auth
from rpcgen_py.runtime.wire.precomputed_headers import EMPTY_AUTH, SUCCESS

if TYPE_CHECKING:
    from rpcgen_py.runtime.auth.flavor import AcceptedCall
    from rpcgen_py.runtime.programs.context import Peer

log = rate_limited_logger(__name__)

WINDOW: Final = 1024
"""Size of the sequence window: the maximum number of calls that a client may have in flight."""

MAX_TOKEN: Final = 65536
"""Maximum size of a client's token in bytes. Active Directory tokens reach 48,000 bytes."""

_MAX_REPLIES: Final = 256
"""Maximum number of cached replies to tokens that arrived over UDP."""

_NO_CONTEXT: Final = 0x00080000
"""GSS_S_NO_CONTEXT (RFC 2203, Appendix A)."""

_CONTINUE_NEEDED: Final = 1
"""GSS_S_CONTINUE_NEEDED."""

_PACKED_WINDOW: Final = WINDOW.to_bytes(4)
_CREATION_PROCS: Final = {INIT, CONTINUE_INIT}
_CONTEXT_PROCS: Final = {DATA, DESTROY}
_SERVICES: Final = {NONE, INTEGRITY, PRIVACY}

_HANDLE_SIZE: Final = 16
"""Size of a context's handle in bytes."""

# Offsets in a call that uses a context. They are constant because all handles are the same size.
_CREDENTIAL: Final = 24
_PROC: Final = _CREDENTIAL + 12  # after flavor, length of the body, and version
_SEQUENCE: Final = _PROC + 4
_SERVICE: Final = _SEQUENCE + 4
_VERIFIER: Final = _SERVICE + 8 + _HANDLE_SIZE  # after the service, and the handle with its length
_CHECKSUM: Final = _VERIFIER + 8  # after flavor and length
# The beginning of such a credential: flavor, length of the body (5 words and the handle), version.
_CONTEXT_CREDENTIAL: Final = pack(">III", RPCSEC_GSS, 20 + _HANDLE_SIZE, RPCSEC_GSS_VERS_1)
_unpack_context_call = Struct(f">IIII{_HANDLE_SIZE}sII").unpack_from


class Acceptor:
    """The contexts of a server's clients, and the checks that each call must pass.

    See `KerberosServer` for the parameters. `min_service` is the wire value of the weakest
    `protection` to accept.
    """

    def __init__(self, keytab: str, service: str, min_service: int, max_contexts: int) -> None:
        self._credentials = _load_keytab(keytab, service)
        self._min_service = min_service
        self._contexts = GssContexts(max_contexts)
        # Replies to tokens that arrived over UDP, keyed by a digest of handle and token:
        self._replies: OrderedDict[bytes, FlavorReply] = OrderedDict()
        self._replies_lock = signal_safe(threading.Lock())

    def accept(self, call: bytes, peer: Peer) -> AcceptedCall | FlavorReply | None:
        """Check a call, or create a context; see `ProtectingServerAuth.accept`."""
        if len(call) < _CHECKSUM or not call.startswith(_CONTEXT_CREDENTIAL, _CREDENTIAL):
            return self._accept_token(call, peer)
        proc, sequence, service, _, handle, flavor, size = _unpack_context_call(call, _PROC)
        if proc not in _CONTEXT_PROCS or service not in _SERVICES:
            return self._accept_token(call, peer)
        if service < self._min_service and proc == DATA:
            log.warning("rejected %s: its protection level is below the minimum", peer)
            raise AuthError(AuthStat.AUTH_TOOWEAK)
        context = self._contexts.get(handle)
        if context is None or not context.complete or flavor != RPCSEC_GSS:
            raise AuthError(AuthStat.RPCSEC_GSS_CREDPROBLEM)
        end = _CHECKSUM + size
        if end > len(call):
            raise AuthError(AuthStat.AUTH_BADVERF)
        context.lock.acquire()  # a `with` block takes twice as long
        try:
            context.protection.check(call[:_VERIFIER], call[_CHECKSUM:end])
            context.last_used_at = now = monotonic()
            if sequence >= RPCSEC_GSS_MAXSEQ or now >= context.expires_at:
                self._contexts.remove(handle)
                raise AuthError(AuthStat.RPCSEC_GSS_CTXPROBLEM)
            if not context.window.accept(sequence):
                log.info("dropped a repeated call from %s", peer)
                return None
        except GSSError:
            raise AuthError(AuthStat.RPCSEC_GSS_CREDPROBLEM) from None
        finally:
            context.lock.release()
        if proc == DESTROY:
            self._contexts.remove(handle)
        identity = context.identity_at(peer)
        args = call[end + (-end & 3) :]  # after the verifier's padding
        return _SignedCall(identity, context, proc, service, call[_SEQUENCE:_SERVICE], args)

    def _accept_token(self, call: bytes, peer: Peer) -> FlavorReply:
        """Handle a context creation call, or reject a call that has no valid context."""
        packed_credential, _, _, start = read_auth(call, _CREDENTIAL, len(call))
        credential = _read_credential(packed_credential.body)
        args, _ = unpack_rpc_gss_init_arg(call, start, len(call), MAX_TOKEN)
        if peer.transport == "udp":
            return self._create_once(credential.handle, args.gss_token, peer)
        return self._create(credential.handle, args.gss_token, peer)

    def _create_once(self, handle: bytes, token: bytes, peer: Peer) -> FlavorReply:
        """Create a context, or resend the cached reply, since Kerberos rejects replayed tokens."""
        digest = sha256(handle + token).digest()
        with self._replies_lock:
            reply = self._replies.get(digest)
            if reply is None:
                reply = self._replies[digest] = self._create(handle, token, peer)
                if len(self._replies) > _MAX_REPLIES:
                    self._replies.popitem(last=False)
        return reply

    def _create(self, handle: bytes, token: bytes, peer: Peer) -> FlavorReply:
        """Create a context, or continue an incomplete one (RFC 2203 §5.2.3)."""
        incomplete = self._contexts.pop_incomplete(handle) if handle else None
        if handle and incomplete is None:
            return _error_reply(_NO_CONTEXT, minor=0)
        try:
            step = raw.accept_sec_context(
                token, self._credentials, None if incomplete is None else incomplete.context
            )
        except GSSError as error:
            log.warning("%s cannot be authenticated: %s", peer, explain(error))
            return _error_reply(error.maj_code, error.min_code)
        handle = handle or os.urandom(_HANDLE_SIZE)
        context = ServerContext(step, peer.host)
        result = rpc_gss_init_res(
            handle,
            gss_major=_CONTINUE_NEEDED if step.more_steps else 0,
            gss_minor=0,
            seq_window=WINDOW,
            gss_token=step.token or b"",
        )
        verifier = EMPTY_AUTH if step.more_steps else context.protection.verifier(_PACKED_WINDOW)
        self._contexts.add(handle, context)
        return FlavorReply(verifier, pack_rpc_gss_init_res(result, MAX_TOKEN))


def _error_reply(major: int, minor: int) -> FlavorReply:
    """Return the reply to a rejected token."""
    result = rpc_gss_init_res(
        handle=b"", gss_major=major, gss_minor=minor, seq_window=0, gss_token=b""
    )
    return FlavorReply(EMPTY_AUTH, pack_rpc_gss_init_res(result))


def _read_credential(body: bytes) -> rpc_gss_cred:
    """Return the credential of a call that creates a context. Raises `AuthError` for others."""
    try:
        credential, _ = unpack_rpc_gss_cred(body, 0, len(body))
    except XdrError:
        raise AuthError(AuthStat.AUTH_BADCRED) from None
    is_supported = credential.vers == RPCSEC_GSS_VERS_1
    if credential.proc in _CREATION_PROCS:
        if not is_supported:
            raise AuthError(AuthStat.AUTH_REJECTEDCRED)
        return credential
    if is_supported and credential.proc in _CONTEXT_PROCS and credential.service in _SERVICES:
        raise AuthError(AuthStat.RPCSEC_GSS_CREDPROBLEM)
    raise AuthError(AuthStat.AUTH_BADCRED)


def _load_keytab(keytab: str, service: str) -> raw.Creds:
    """Return the server's keys. Raises `CredentialsError`."""
    try:
        name = hostbased_name(service) if service else None
        store = {b"keytab": os.fsencode(keytab)} if keytab else None
        mechanisms = [raw.MechType.kerberos]
        return raw.acquire_cred_from(store, name, mechs=mechanisms, usage="accept").creds
    except GSSError as error:
        principal = service.replace("@", "/") or "SERVICE/HOST"
        raise CredentialsError(
            f"the keytab cannot be used: {library_message(error)}; run: kadmin -q 'ktadd -k "
            f"{keytab or 'FILE'} {principal}'"
        ) from None


class _SignedCall(msgspec.Struct, gc=False):
    """A call in a context, whose header has a valid checksum. `sequence` is packed."""

    identity: Identity
    context: ServerContext
    proc: int
    service: int
    sequence: bytes
    args: bytes

    @property
    def is_header_only(self) -> bool:
        return self.service == NONE

    def open(self) -> bytes:
        if self.service == NONE:
            return self.args
        if self.proc == DESTROY:
            return b""  # ignore the arguments: some clients protect them, others do not
        with self.context.lock:
            return self.context.protection.open(self.service, self.sequence, self.args)

    def seal(self, reply_data: bytes) -> bytes:
        context = self.context
        context.lock.acquire()
        try:
            if self.service != NONE and reply_data.startswith(SUCCESS):
                result = context.protection.seal(self.service, self.sequence, reply_data[4:])
                reply_data = SUCCESS + result
            try:
                return context.protection.verifier(self.sequence) + reply_data
            except GSSError:
                raise AuthError(AuthStat.RPCSEC_GSS_CTXPROBLEM) from None
        finally:
            context.lock.release()


class GssContexts:
    """A thread-safe table of at most `max_contexts` contexts, keyed by handle.

    When the table is full, it evicts the least recently used context of the client that has the
    most. So one client cannot push out the contexts of others.
    """

    def __init__(self, max_contexts: int) -> None:
        self._max_contexts = max_contexts
        self._contexts: dict[bytes, ServerContext] = {}
        self._lock = signal_safe(threading.Lock())  # guards writes; reads need no lock
        self.get: Final = self._contexts.get
        """Return the context for a handle, or None if there is none."""

    def add(self, handle: bytes, context: ServerContext) -> None:
        """Store a context."""
        with self._lock:
            if len(self._contexts) >= self._max_contexts:
                self._evict_one()
            self._contexts[handle] = context

    def _evict_one(self) -> None:
        owners = Counter(context.owner for context in self._contexts.values())
        [(owner, _)] = owners.most_common(1)
        candidates = [
            (context.last_used_at, handle)
            for handle, context in self._contexts.items()
            if context.owner == owner
        ]
        _, least_recently_used = min(candidates)
        del self._contexts[least_recently_used]

    def pop_incomplete(self, handle: bytes) -> ServerContext | None:
        """Remove and return the incomplete context with this handle, or None if there is none."""
        with self._lock:
            context = self._contexts.get(handle)
            if context is None or context.complete:
                return None
            return self._contexts.pop(handle)

    def remove(self, handle: bytes) -> None:
        """Remove a context if it exists."""
        with self._lock:
            self._contexts.pop(handle, None)


class ServerContext:
    """A context with one client.

    `owner` is the client's principal or, until the context is `complete`, the client's host.
    `lock` guards `protection` and `window`. `last_used_at` is the time of the last call, and
    `expires_at` is when the client's ticket expires.
    """

    def __init__(self, step: raw.AcceptSecContextResult, host: str) -> None:
        name = step.initiator_name
        self.context = step.context
        self.complete = not step.more_steps
        self.owner = raw.display_name(name).name.decode() if self.complete and name else host
        self.protection = MessageProtection(step.context)
        self.window = SequenceWindow(WINDOW)
        self.lock = threading.Lock()
        self.last_used_at = monotonic()
        self._identity: Identity | None = None
        self.expires_at = math.inf if step.lifetime is None else self.last_used_at + step.lifetime

    def identity_at(self, peer: Peer) -> Identity:
        """Return the client's identity. It is cached, as most calls come from one address."""
        identity = self._identity
        if identity is None or identity.peer is not peer:
            identity = Identity(RPCSEC_GSS, peer, principal=self.owner)
            self._identity = identity
        return identity
