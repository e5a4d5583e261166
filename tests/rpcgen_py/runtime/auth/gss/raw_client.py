"""A client of RPCSEC_GSS that calls a server without a network, and can send any message."""

from struct import unpack_from
from typing import Any

from rpcgen_py.runtime.programs.context import Peer
from rpcgen_py.runtime.protocol.server_core import Call, ServerConnection, ServerCore
from tests.rpcgen_py.runtime.wire.messages import (
    auth,
    call,
    opaque,
    words,
)

PEER = Peer("tcp", "192.0.2.1", 1000)

GSS = 6

DATA, INIT, CONTINUE, DESTROY = range(4)

NONE, INTEGRITY, PRIVACY = 1, 2, 3

CREDPROBLEM, CTXPROBLEM = 13, 14

COMPLETE, CONTINUE_NEEDED, NO_CONTEXT = 0, 1, 0x80000

MUTUAL, DCE_STYLE = 2, 0x1000  # GSS_C_MUTUAL_FLAG, GSS_C_DCE_STYLE


def credential(kind: int, sequence: int, service: int, handle: bytes, *, version: int = 1) -> bytes:
    return auth(GSS, words(version, kind, sequence, service) + opaque(handle))


def reply_to(core: ServerCore, data: bytes, peer: Peer) -> bytes | None:
    """Return a server's reply without its record mark. The handler runs synchronously."""
    result: Any = core.accept(data, 0, len(data), ServerConnection(peer))
    if isinstance(result, Call):
        result = result.reply(result.method(*result.args, result))
    return None if result is None else result[4:]


class RawClient:
    """A client that builds its messages by hand. It has a context after a successful `create`."""

    def __init__(
        self,
        core: ServerCore,
        program: int,
        *,
        flags: list[int] | None = None,
        peer: Peer = PEER,
    ) -> None:
        from gssapi import raw  # imported here, because gssapi may be missing

        self.raw = raw
        self.name = raw.import_name(b"calc@localhost", raw.NameType.hostbased_service)
        self.core = core
        self.program = program
        self.peer = peer
        self.handle = b""
        self.sequence = 0
        self.step = raw.init_sec_context(
            self.name, mech=raw.MechType.kerberos, flags=flags or [MUTUAL]
        )

    def create(self) -> RawClient:
        """Create the context, in as many steps as necessary."""
        major = CONTINUE_NEEDED
        while major == CONTINUE_NEEDED:
            reply = self.exchange(self.step.token or b"")
            assert reply is not None
            major, token, checksum = self.read(reply)
            if token:
                self.step = self.raw.init_sec_context(
                    self.name, context=self.step.context, input_token=token
                )
        assert major == COMPLETE
        assert not self.step.more_steps
        self.raw.verify_mic(self.step.context, words(self.window), checksum)
        return self

    def exchange(
        self, token: bytes, *, args: bytes | None = None, version: int = 1
    ) -> bytes | None:
        """Send a context creation call that carries `token`, or the raw `args` if given."""
        kind = CONTINUE if self.handle else INIT
        header = credential(kind, 0, 0, self.handle, version=version)
        args = opaque(token) if args is None else args
        return reply_to(self.core, call(self.program, 1, 0, args, credential=header), self.peer)

    def read(self, reply: bytes) -> tuple[int, bytes, bytes]:
        """Return the major status, the token and the checksum of a reply to `exchange`."""
        assert reply[4:12] == words(1, 0)  # REPLY, MSG_ACCEPTED
        checksum, rest = opaque_at(reply, 16)
        assert unpack_from(">I", reply, rest) == (0,)
        self.handle, rest = opaque_at(reply, rest + 4)
        major, self.minor, self.window = unpack_from(">III", reply, rest)
        token, rest = opaque_at(reply, rest + 12)
        assert rest == len(reply)
        return major, token, checksum

    def message(
        self,
        procedure: int = 1,
        args: bytes = b"",
        *,
        kind: int = DATA,
        service: int = PRIVACY,
        sequence: int | None = None,
        inner: int | None = None,
        handle: bytes | None = None,
        version: int = 1,
    ) -> bytes:
        """Return a call. `inner` overrides the sequence number inside the protected arguments."""
        if sequence is None:
            self.sequence += 1
            sequence = self.sequence
        handle = self.handle if handle is None else handle
        header = credential(kind, sequence, service, handle, version=version)
        header_and_credential = call(self.program, 1, procedure, credential=header, verifier=b"")
        checksum = self.raw.get_mic(self.step.context, header_and_credential)
        plain = words(sequence if inner is None else inner) + args
        if service == INTEGRITY:
            args = opaque(plain) + opaque(self.raw.get_mic(self.step.context, plain))
        elif service == PRIVACY:
            args = opaque(self.raw.wrap(self.step.context, plain).message)
        return header_and_credential + auth(GSS, checksum) + args

    def send(self, message: bytes) -> bytes | None:
        return reply_to(self.core, message, self.peer)

    def open_reply(self, reply: bytes | None, sequence: int, service: int = PRIVACY) -> Any:
        """Check a reply's checksums. Return its accept_stat, and the plain result after SUCCESS."""
        assert reply is not None
        assert reply[4:16] == words(1, 0, GSS)  # REPLY, MSG_ACCEPTED, the verifier's flavor
        checksum, rest = opaque_at(reply, 16)
        self.raw.verify_mic(self.step.context, words(sequence), checksum)
        (stat,) = unpack_from(">I", reply, rest)
        data = reply[rest + 4 :]
        if stat or service == NONE:
            return stat, data
        body, rest = opaque_at(data, 0)
        if service == INTEGRITY:
            self.raw.verify_mic(self.step.context, body, opaque_at(data, rest)[0])
        else:
            body = self.raw.unwrap(self.step.context, body).message
        assert body[:4] == words(sequence)
        return stat, body[4:]


def opaque_at(data: bytes, offset: int) -> tuple[bytes, int]:
    (length,) = unpack_from(">I", data, offset)
    start = offset + 4
    return data[start : start + length], start + length + -length % 4
