"""A toy auth flavor that signs each call, to test the code that RPCSEC_GSS and AUTH_DH share.

The client first gets a session number from procedure 0. After that, each call carries a sequence
number and an HMAC. Arguments and results are "encrypted" by reversing their bytes.
"""

import hmac
import threading
from collections.abc import Generator
from itertools import count
from struct import unpack

from rpcgen_py.runtime.auth.flavor import AcceptedCall, CallProtection, FlavorReply
from rpcgen_py.runtime.errors import AuthError, AuthStat, BadReplyError, XdrError
from rpcgen_py.runtime.programs.context import Identity, Peer
from rpcgen_py.runtime.wire.message import read_auth
from rpcgen_py.runtime.wire.precomputed_headers import SUCCESS
from tests.rpcgen_py.runtime.wire.messages import auth, words

FLAVOR = 390_000
HELLO, CALL, GOODBYE = range(3)
FORGOTTEN = AuthStat.RPCSEC_GSS_CREDPROBLEM
HEADER_SIZE = 24  # bytes of a call from the xid to the procedure


def checksum(key: bytes, *parts: bytes) -> bytes:
    return hmac.digest(key, b"".join(parts), "md5")


def reverse_result(reply_data: bytes) -> bytes:
    """Return the data of a reply with the bytes of its result reversed."""
    return (
        SUCCESS + reply_data[len(SUCCESS) :][::-1] if reply_data.startswith(SUCCESS) else reply_data
    )


class SignedCall:
    """The client's protection of a single call."""

    def __init__(self, key: bytes, kind: int, session: int, call_numbers: count[int]) -> None:
        self.key, self.kind, self.session, self.call_numbers = key, kind, session, call_numbers
        self.used_numbers: list[int] = []  # one for each attempt

    def protect(self, call: bytes, args: bytes) -> bytes:
        assert len(call) == HEADER_SIZE
        self.used_numbers.append(next(self.call_numbers))
        credential = auth(FLAVOR, words(self.kind, self.session, self.used_numbers[-1]))
        return call + credential + auth(FLAVOR, checksum(self.key, call, credential)) + args[::-1]

    def open(self, verifier: bytes, reply_data: bytes) -> bytes:
        if not any(verifier == checksum(self.key, words(number)) for number in self.used_numbers):
            raise BadReplyError("forged")
        return reverse_result(reply_data)


class Signing:
    """The client's credentials. `session` returns a new instance for each session."""

    max_pending = 100

    def __init__(self, key: bytes = b"key") -> None:
        self.key = key
        self.session_number: int | None = None
        self.call_numbers = count()

    def session(self) -> Signing:
        return Signing(self.key)

    def establish(self) -> Generator[CallProtection, bytes]:
        reply = yield SignedCall(self.key, HELLO, 0, self.call_numbers)
        (self.session_number,) = unpack(">I", reply)

    def protection(self) -> SignedCall | None:
        if self.session_number is None:
            return None
        return SignedCall(self.key, CALL, self.session_number, self.call_numbers)

    def should_repeat(self, protection: CallProtection, stat: int) -> bool:
        if isinstance(protection, SignedCall) and protection.session == self.session_number:
            self.session_number = None
        return stat == FORGOTTEN

    def farewell(self) -> CallProtection | None:
        if self.session_number is None:
            return None
        return SignedCall(self.key, GOODBYE, self.session_number, self.call_numbers)


class VerifiedCall:
    """The server's side of a single call. Protected arguments that end in "!" count as forged."""

    def __init__(self, key: bytes, peer: Peer, session: int, number: int, args: bytes) -> None:
        self.identity = Identity(FLAVOR, peer, principal=f"client {session}")
        self.key, self.number, self.args = key, number, args

    def open(self) -> bytes:
        if self.args[-1:] == b"!":
            raise XdrError("not authentic")
        return self.args[::-1]

    def verifier(self) -> bytes:
        return auth(FLAVOR, checksum(self.key, words(self.number)))

    def seal(self, reply_data: bytes) -> bytes:
        return self.verifier() + reverse_result(reply_data)


class SigningServer:
    """The server's side of the flavor. `sessions` has the call numbers that each session used."""

    flavor = FLAVOR

    def __init__(self, key: bytes = b"key") -> None:
        self.key = key
        self.sessions: dict[int, set[int]] = {}
        self.session_numbers = count(1)
        self.lock = threading.Lock()

    def accept(self, call: bytes, peer: Peer) -> AcceptedCall | FlavorReply | None:
        credential, signed_end, verifier, start = read_auth(call, HEADER_SIZE, len(call))
        kind, session, number = unpack(">III", credential.body)
        if verifier.body != checksum(self.key, call[:signed_end]):
            raise AuthError(AuthStat.AUTH_BADVERF)
        accepted = VerifiedCall(self.key, peer, session, number, call[start:])
        with self.lock:
            if kind == HELLO:
                session = next(self.session_numbers)
                self.sessions[session] = set()
                return FlavorReply(accepted.verifier(), words(session)[::-1])
            if session not in self.sessions:
                raise AuthError(FORGOTTEN)
            if number in self.sessions[session]:  # a retransmission or a replay attack
                return None
            self.sessions[session].add(number)
            if kind == GOODBYE:
                del self.sessions[session]
        return accepted
