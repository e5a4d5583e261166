"""The rules by which a server of RPCSEC_GSS decides who sent a call, and whether to run it."""

from pathlib import Path

import pytest

from rpcgen_py import KerberosServer, Peer
from rpcgen_py.errors import CredentialsError
from rpcgen_py.runtime.protocol.server_core import ServerCore
from tests.rpcgen_py.runtime.auth.gss.raw_client import (
    CONTINUE_NEEDED,
    CREDPROBLEM,
    CTXPROBLEM,
    DATA,
    DCE_STYLE,
    DESTROY,
    GSS,
    INTEGRITY,
    MUTUAL,
    NONE,
    PRIVACY,
    RawClient,
    opaque_at,
)
from tests.rpcgen_py.runtime.transport.service import PROGRAM, Service
from tests.rpcgen_py.runtime.wire.messages import (
    AUTH_ERROR,
    GARBAGE_ARGS,
    SUCCESS,
    TOOWEAK,
    denied,
    opaque,
    words,
)

pytestmark = pytest.mark.usefixtures("realm")

ABC = opaque(b"abc")

VERIFIER_OFFSET = 68
"""The offset of the verifier in a call that uses a context."""


def new_client(server: KerberosServer | None = None, service: Service | None = None) -> RawClient:
    """Return a client of a new server. It has no context yet."""
    core = ServerCore(flavors=[server or KerberosServer()])
    core.add(service or Service())
    return RawClient(core, PROGRAM)


def test_each_minimum_protection_rejects_all_weaker_calls() -> None:
    for minimum, protection in enumerate(("none", "integrity", "privacy"), NONE):
        client = new_client(KerberosServer(protection=protection)).create()
        for service in NONE, INTEGRITY, PRIVACY:
            reply = client.send(client.message(args=ABC, service=service))
            assert (reply == denied(AUTH_ERROR, TOOWEAK)) == (service < minimum)


def test_privacy_needs_encrypted_arguments() -> None:
    client = new_client().create()
    message = client.message(args=ABC)
    _, end = opaque_at(message, VERIFIER_OFFSET + 4)
    signed = client.raw.wrap(client.step.context, words(1) + ABC, confidential=False).message
    assert client.open_reply(client.send(message[:end] + opaque(signed)), 1) == (GARBAGE_ARGS, b"")


def test_context_expires_with_its_ticket(monkeypatch: pytest.MonkeyPatch) -> None:
    client = new_client().create()
    monkeypatch.setattr("rpcgen_py.runtime.auth.kerberos.server.monotonic", lambda: 1e12)
    assert client.send(client.message(args=ABC)) == denied(AUTH_ERROR, CTXPROBLEM)


def test_incomplete_context_allows_no_call(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server must not rely on the library, which may verify checksums before the last step."""
    monkeypatch.setattr("gssapi.raw.verify_mic", lambda *_: None)
    service = Service()
    client = RawClient(new_client(service=service).core, PROGRAM, flags=[MUTUAL, DCE_STYLE])
    major, token, _ = client.read(client.exchange(client.step.token or b"") or b"")
    assert major == CONTINUE_NEEDED
    client.step = client.raw.init_sec_context(
        client.name, context=client.step.context, input_token=token
    )
    message = client.message(args=ABC, service=NONE)
    assert client.send(message) == denied(AUTH_ERROR, CREDPROBLEM)
    assert service.seen == []


def test_verifier_of_another_flavor_is_rejected() -> None:
    client = new_client().create()
    message = client.message(args=ABC)
    header, verifier = message[:VERIFIER_OFFSET], message[VERIFIER_OFFSET:]
    assert verifier.startswith(words(GSS))
    assert client.send(header + words(0) + verifier[4:]) == denied(AUTH_ERROR, CREDPROBLEM)


@pytest.mark.parametrize("kind", [DATA, DESTROY])
def test_call_with_another_key_leaves_the_context_alone(kind: int) -> None:
    client = new_client().create()
    other = RawClient(client.core, PROGRAM).create()
    forged = other.message(kind=kind, handle=client.handle)
    assert other.send(forged) == denied(AUTH_ERROR, CREDPROBLEM)
    assert client.open_reply(client.send(client.message(args=ABC)), 1) == (SUCCESS, ABC)


def test_identity_has_the_address_of_each_call() -> None:
    service, peers = Service(), [Peer("tcp", "192.0.2.1"), Peer("tcp", "192.0.2.2")]
    client = new_client(service=service).create()
    for peer in peers:
        client.peer = peer
        client.send(client.message(args=ABC))
    assert [context.identity.peer for context in service.contexts] == peers


def test_clients_over_udp_get_their_own_contexts() -> None:
    core, peer = new_client().core, Peer("udp", "192.0.2.1", 1000)
    first, second = (RawClient(core, PROGRAM, peer=peer).create() for _ in range(2))
    assert first.handle != second.handle


def test_ticket_for_another_service_in_the_keytab_is_rejected() -> None:
    client = new_client(KerberosServer(service="host@localhost"))
    major, _, _ = client.read(client.exchange(client.step.token or b"") or b"")
    assert major > CONTINUE_NEEDED


def test_default_keytab_does_not_replace_the_given_one(tmp_path: Path) -> None:
    with pytest.raises(CredentialsError, match="keytab cannot be used"):
        KerberosServer(keytab=tmp_path / "missing")
