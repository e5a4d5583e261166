"""AUTH_DH between rpcgen_py clients and servers, and interoperability with glibc."""

import os
import re
import subprocess
import time
from collections.abc import Callable
from ctypes import CDLL, CFUNCTYPE, c_int, c_void_p, create_string_buffer
from pathlib import Path
from subprocess import PIPE
from typing import Any, NamedTuple

import pytest
from hypothesis import given
from hypothesis import strategies as st

import rpcgen_py
from rpcgen_py.cli.main import main
from rpcgen_py.runtime._generated.auth_dh import (
    authdh_cred_ADN_NICKNAME,
    authdh_verf,
    pack_authdh_cred,
    pack_authdh_verf,
    unpack_authdh_server_verf,
)
from rpcgen_py.runtime._generated.rpc_msg import unpack_opaque_auth
from rpcgen_py.runtime.auth.dh.client import AuthDh, DhProtection, DhSession
from rpcgen_py.runtime.auth.dh.keys import DhKeys, add_new_key, decrypt, encrypt, with_parity
from rpcgen_py.runtime.auth.dh.server import MAX_CONVERSATIONS, DhServer
from rpcgen_py.runtime.errors import AuthError, AuthStat, BadReplyError, CredentialsError
from rpcgen_py.runtime.programs.context import Peer
from sunrpc_calc._generated.calc import CALC_V1, CALC_V1AsyncServer, operands
from sunrpc_calc.service import Calculator1
from tests.rpcgen_py.runtime.transport import harness
from tests.rpcgen_py.runtime.transport.harness import (
    TCP,
    UDP,
    Connecting,
    Serving,
    invoke,
    new_server,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.rpcgen_py.runtime.wire.messages import auth as packed_auth
from tests.services.c_peers import build_dh_peer, run_client
from tests.support.environment.network_namespaces import first_line, run_in_process
from tests.support.environment.ports import free_ports

AUTH_DH = 3

ALICE, CALC = "unix.1000@example.com", "unix.calc@example.com"


class PeerKeys(NamedTuple):
    """The keys of a client and a server."""

    client: DhKeys
    server: DhKeys


def create_keys(directory: Path) -> PeerKeys:
    """Create both key files as `rpcgen-py newkey` does."""
    client, server = directory / "client.keys", directory / "server.keys"
    for own_file, netname, other_file in ((client, ALICE, server), (server, CALC, client)):
        line = add_new_key(own_file, netname)
        with other_file.open("a") as file:
            file.write(f"{line}\n")
    client.chmod(0o600)
    return PeerKeys(DhKeys.read(client), DhKeys.read(server))


@pytest.fixture(scope="session")
def keys(tmp_path_factory: pytest.TempPathFactory) -> PeerKeys:
    return create_keys(tmp_path_factory.mktemp("dh"))


@pytest.mark.parametrize("address", [TCP, UDP])
def test_handler_sees_netname(
    keys: PeerKeys, serving: Serving, connect: Connecting, address: str
) -> None:
    with (
        serving(address, flavors=[DhServer(keys.server)]) as (_, service, server_address),
        connect(server_address, auth=AuthDh(keys.client, CALC)) as client,
    ):
        assert invoke(client, ECHO, b"first") == b"first"
        texts = [str(number).encode() for number in range(20)]
        calls = [client.submit(ECHO, text) for text in texts]  # datagrams may be reordered
        assert [call.result() for call in calls] == texts
        assert {context.identity.principal for context in service.contexts} == {ALICE}


def test_client_moves_to_server_with_same_netname(keys: PeerKeys, connect: Connecting) -> None:
    with (
        harness.serving(flavors=[DhServer(keys.server)]) as (server, _, first),
        harness.serving(flavors=[DhServer(keys.server)]) as (_, spare, second),
        connect([first, second], auth=AuthDh(keys.client, CALC)) as client,
    ):
        assert harness.is_reachable(client)
        server.stop(0)
        harness.wait_until(lambda: harness.is_reachable(client))
        assert [context.identity.principal for context in spare.contexts] == [ALICE]


def test_client_retries_only_if_its_nickname_is_rejected(keys: PeerKeys) -> None:
    session = AuthDh(keys.client, CALC).session()
    session.nickname = 1
    call = session.protection()
    call.protect(bytes(24), b"")
    assert {stat for stat in AuthStat if session.should_repeat(call, stat)} == {
        AuthStat.AUTH_BADCRED,
        AuthStat.AUTH_REJECTEDVERF,
    }


def test_server_reloads_key_file(
    tmp_path: Path, connect: Connecting, caplog: pytest.LogCaptureFixture
) -> None:
    keys, file = create_keys(tmp_path), tmp_path / "server.keys"
    both_keys = file.read_text()
    with harness.serving(flavors=[DhServer(file)]) as (_, _, address):
        auth = AuthDh(keys.client, CALC)
        with connect(address, auth=auth) as client:
            assert invoke(client, ECHO, b"1") == b"1"
            file.write_text("half of a")
            assert invoke(client, ECHO, b"2") == b"2"
            assert "line 1: not a key" in caplog.text
            file.write_text(
                "".join(line for line in both_keys.splitlines(True) if ALICE not in line)
            )
            with pytest.raises(AuthError, match=f"^ECHO of .* at {address}: .*AUTH_BADCRED"):
                invoke(client, ECHO, b"3")
            file.write_text(both_keys)
            assert invoke(client, ECHO, b"4") == b"4"


REJECTED_CLIENTS: dict[str, tuple[Callable[[DhKeys], AuthDh], str]] = {
    "unknown": (lambda keys: AuthDh(keys._replace(netname="unix.7@x"), CALC), "has no key for it"),
    "key": (lambda keys: AuthDh(keys._replace(secret=7), CALC), "wrong key; compare"),
    "slow clock": (
        lambda keys: AuthDh(keys, CALC, clock=lambda: time.time() - 3600),
        r"its clock is 36\d\d s behind, and 60 s are allowed",
    ),
    "fast clock": (
        lambda keys: AuthDh(keys, CALC, ttl=5, clock=lambda: time.time() + 3600),
        r"its clock is 3[56]\d\d s ahead, and 5 s are allowed",
    ),
}


@pytest.mark.parametrize("case", REJECTED_CLIENTS)
def test_server_logs_reason_for_rejection(
    case: str, keys: PeerKeys, caplog: pytest.LogCaptureFixture
) -> None:
    create_auth, reason = REJECTED_CLIENTS[case]
    with (
        harness.serving(flavors=[DhServer(keys.server)]) as (_, service, address),
        harness.connecting("blocking", address, auth=create_auth(keys.client)) as client,
        pytest.raises(CredentialsError, match=f"{CALC} rejected unix"),
    ):
        invoke(client, ECHO)
    assert service.seen == []
    assert re.search(reason, caplog.text)


def test_missing_server_key_is_an_error(keys: PeerKeys) -> None:
    with pytest.raises(CredentialsError, match=r"no public key of unix\.9@x"):
        AuthDh(keys.client, "unix.9@x")


PROGRAM = 0x20004444  # procedure 1 adds two numbers, as the calculator's does


class AsyncAdder(CALC_V1AsyncServer):
    async def ADD(self, arg: operands, _context: object) -> int:
        return arg.a + arg.b


class GlibcPeer(NamedTuple):
    """A C program that uses glibc's AUTH_DH, with its keys and the keys for the Python side."""

    program: Path
    environment: dict[str, str]
    keys: DhKeys
    local_keys: DhKeys

    def command(self, role: str, port: int, *arguments: str) -> list[str]:
        """Return the command line of the C client or server."""
        return [str(self.program), role, str(port), f"{self.keys.secret:048x}", *arguments]


@pytest.fixture(scope="module")
def glibc_peer(tmp_path_factory: pytest.TempPathFactory) -> GlibcPeer:
    """Build the C program, and create keys for the netname that glibc uses."""
    directory = tmp_path_factory.mktemp("glibc")
    program, public = build_dh_peer(directory), directory / "public"
    environment = os.environ | {"LD_LIBRARY_PATH": str(directory), "DH_KEYS": str(public)}
    netname = run_client(program, "netname").strip()
    lines = [add_new_key(directory / "c", netname), add_new_key(directory / "local", CALC)]
    public.write_text("\n".join(lines))
    c_keys, local_keys = DhKeys.read(directory / "c"), DhKeys.read(directory / "local")
    public_keys = {**c_keys.public, **local_keys.public}
    return GlibcPeer(program, environment, c_keys, local_keys._replace(public=public_keys))


def test_client_calls_glibc_server(glibc_peer: GlibcPeer, connect: Connecting) -> None:
    (port,) = free_ports(1)
    command = glibc_peer.command("server", port)
    server = subprocess.Popen(
        command, env=glibc_peer.environment, stdout=PIPE, stderr=PIPE, text=True
    )
    add = CALC_V1.with_program(PROGRAM).ADD
    try:
        assert first_line(server.stdout) == "ready"
        auth = AuthDh(glibc_peer.local_keys, glibc_peer.keys.netname)
        with connect(f"tcp://127.0.0.1:{port}", auth=auth) as client:
            for number in range(3):
                assert client.call(add, add.pack_args(operands(40, number)), None) == 40 + number
    finally:
        server.kill()
        output, errors = server.communicate()
    assert output.count(f"name={CALC}") == 3
    assert errors.count("getpublickey") == 1  # a nickname needs no lookup


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_glibc_client_calls_server(glibc_peer: GlibcPeer, kind: str) -> None:
    with new_server(kind, flavors=[DhServer(glibc_peer.local_keys)]) as server:
        server.add(Calculator1() if kind == "threads" else AsyncAdder(), program=PROGRAM)
        port = server.listen(TCP).port
        server.start()
        client = subprocess.run(
            glibc_peer.command("client", port, CALC),
            env=glibc_peer.environment,
            capture_output=True,
            text=True,
            check=False,
            timeout=60,
        )
    assert client.stdout.splitlines() == ["40+0=40", "40+1=41", "40+2=42"], client.stderr


BOB = "unix.1001@example.com"

PUBLIC, SECRET = "1f" * 24, "0123456789abcdef" * 3


def glibc(name: str, *arguments: Any) -> None:
    """Call one of glibc's legacy SunRPC functions, which its headers no longer declare."""
    libc = CDLL(None)
    if not hasattr(libc, "dlvsym"):
        pytest.skip("needs the SunRPC of glibc on x86-64")
    libc.dlvsym.restype = c_void_p
    address = libc.dlvsym(None, name.encode(), b"GLIBC_2.2.5")
    if address is None:
        pytest.skip("needs the SunRPC of glibc on x86-64")
    CFUNCTYPE(c_int)(address)(*arguments)


@given(st.binary(min_size=8, max_size=8), st.binary(min_size=16, max_size=16))
def test_des_matches_glibc(raw_key: bytes, blocks: bytes) -> None:
    key, data = create_string_buffer(raw_key, 8), create_string_buffer(blocks, 16)
    glibc("des_setparity", key)
    assert with_parity(raw_key) == key.raw
    encrypting, initialization_vector = 0, create_string_buffer(8)
    glibc("cbc_crypt", key, data, len(blocks), encrypting, initialization_vector)
    assert encrypt(key.raw, blocks) == data.raw
    assert decrypt(key.raw, data.raw) == blocks


@pytest.mark.parametrize("password", ["secret", "a long password", ""])
def test_encrypted_secret_key_needs_password(password: str, tmp_path: Path) -> None:
    # The first 16 digits of a secret key are appended as a checksum before it is encrypted.
    encrypted = create_string_buffer((SECRET + SECRET[:16]).encode())
    glibc("xencrypt", encrypted, password.encode())
    file = tmp_path / "publickey"
    file.write_text(
        f"# made by newkey\n{BOB}\t{PUBLIC}\n{ALICE}\t{PUBLIC}:{encrypted.value.decode()}\n"
    )
    keys = DhKeys.read(file, ALICE, password)
    assert keys == (ALICE, int(SECRET, 16), dict.fromkeys((BOB, ALICE), int(PUBLIC, 16)))
    with pytest.raises(CredentialsError, match=f"{ALICE} cannot be decrypted with this password"):
        DhKeys.read(file, ALICE, "wrong")
    with pytest.raises(CredentialsError, match="pass its password"):
        DhKeys.read(file, ALICE)


@pytest.mark.parametrize(
    ("text", "mode", "complaint"),
    [
        (f"{ALICE} {PUBLIC}\n", 0o600, "no secret key; make a key: rpcgen-py newkey"),
        (f"{ALICE} {PUBLIC}:{SECRET}\n", 0o640, "others can read the secret key; run: chmod 600"),
        (f"\n{ALICE} {PUBLIC[1:]}\n", 0o600, "line 2: not a key"),
        (f"{ALICE} {PUBLIC}:{SECRET[1:]}\n", 0o600, "line 1: not a key"),
        ("\udcff\n", 0o600, "line 1: this is not valid UTF-8"),
    ],
)
def test_invalid_key_file_is_rejected(text: str, mode: int, complaint: str, tmp_path: Path) -> None:
    file = tmp_path / "keys"
    file.write_text(text, errors="surrogateescape")
    file.chmod(mode)
    with pytest.raises(CredentialsError, match=complaint):
        DhKeys.read(file)


@pytest.mark.needs("other users")
@pytest.mark.parametrize("mode", [0o440, 0o444])
def test_mounted_secret_is_accepted(
    mode: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "keys"
    file.write_text(f"{ALICE} {PUBLIC}:{SECRET}\n")
    file.chmod(mode)
    assert DhKeys.read(file).netname == ALICE
    assert ("every user can read the secret key" in caplog.text) == (mode == 0o444)


def newkey(*arguments: str | Path) -> subprocess.CompletedProcess[str]:
    """Run `rpcgen-py newkey`."""
    return run_in_process(main, "newkey", *arguments)


@pytest.mark.parametrize(
    ("netname", "file", "code", "complaint"),
    [
        ("a b", "keys", 2, "'a b' is not a netname; write it like unix.1000@example.com"),
        (ALICE, "missing/keys", 1, "missing/keys: No such file or directory"),
    ],
)
def test_newkey_explains_errors(
    netname: str, file: str, code: int, complaint: str, tmp_path: Path
) -> None:
    process = newkey(netname, tmp_path / file)
    assert (process.returncode, process.stdout) == (code, "")
    assert process.stderr.startswith("rpcgen-py newkey: ")
    assert process.stderr.endswith(f"{complaint}\n")


PEER = Peer("udp", "192.0.2.1", 1000)

CALL = bytes(24)
"""The header of a call. AUTH_DH does not depend on its content."""


def accept(server: DhServer, message: bytes, caller: str = ALICE) -> bytes:
    """Accept a call; return the body of the reply's verifier. Raises AuthError."""
    accepted = server.accept(message, PEER)
    assert accepted.identity.principal == caller
    assert accepted.identity.flavor is rpcgen_py.AUTH_DH
    packed = accepted.seal(reply_data=b"")
    return unpack_opaque_auth(packed, 0, len(packed))[0].body


def rejection_stat(server: DhServer, message: bytes) -> int:
    """Return the auth_stat with which the server rejects a call."""
    with pytest.raises(AuthError) as error_info:
        accept(server, message)
    return error_info.value.stat


def make_first_call(server: DhServer, session: DhSession) -> DhProtection:
    """Make the first call, which gives the client a nickname."""
    first = session.protection()
    first.open(accept(server, first.protect(CALL, args=b"")), reply_data=b"")
    return first


@given(st.permutations(range(40)), st.booleans())
def test_call_is_accepted_only_once(keys: PeerKeys, order: list[int], has_nickname: bool) -> None:
    server, session = DhServer(keys.server), AuthDh(keys.client, CALC).session()
    if has_nickname:
        make_first_call(server, session)
    calls = [session.protection().protect(CALL, args=b"") for _ in order]
    for number in order:
        accept(server, calls[number])
        assert rejection_stat(server, calls[number]) == AuthStat.AUTH_REJECTEDCRED


def test_replay_of_old_call_is_rejected(keys: PeerKeys) -> None:
    server, session = DhServer(keys.server), AuthDh(keys.client, CALC).session()
    make_first_call(server, session)
    old = session.protection().protect(CALL, args=b"")
    for _ in range(100):  # the server remembers the timestamps of 64 calls
        accept(server, session.protection().protect(CALL, args=b""))
    assert rejection_stat(server, old) == AuthStat.AUTH_REJECTEDCRED


@pytest.mark.parametrize("later_calls", [0, 100])
def test_reply_verifier_is_rejected_in_call(keys: PeerKeys, later_calls: int) -> None:
    """Forge a call from a reply's verifier.

    The verifier holds a valid timestamp: the client's, minus one second.
    """
    server, session = DhServer(keys.server), AuthDh(keys.client, CALC).session()
    reply = accept(server, session.protection().protect(CALL, args=b""))
    for _ in range(later_calls):
        accept(server, session.protection().protect(CALL, args=b""))
    proof, _ = unpack_authdh_server_verf(reply, 0, len(reply))
    credential = pack_authdh_cred(authdh_cred_ADN_NICKNAME(proof.nickname))
    verifier = pack_authdh_verf(authdh_verf(proof.timestamp_verf, bytes(4)))
    forged = CALL + packed_auth(AUTH_DH, credential) + packed_auth(AUTH_DH, verifier)
    assert rejection_stat(server, forged) == AuthStat.AUTH_REJECTEDCRED


def test_first_call_with_modified_lifetime_is_rejected(keys: PeerKeys) -> None:
    """Otherwise an eavesdropper could make an expired call valid again."""
    server = DhServer(keys.server)
    first = AuthDh(keys.client, CALC).session().protection().protect(CALL, args=b"")
    modified = first[:-1] + bytes([first[-1] ^ 1])  # the encrypted lifetime comes last
    assert rejection_stat(server, modified) == AuthStat.AUTH_BADCRED
    accept(server, first)


def test_replay_after_restart_is_rejected(keys: PeerKeys) -> None:
    first = AuthDh(keys.client, CALC).session().protection().protect(CALL, args=b"")
    assert rejection_stat(DhServer(keys.server), first) == AuthStat.AUTH_REJECTEDCRED


def test_client_evicts_only_its_own_conversations(keys: PeerKeys) -> None:
    """Start many conversations. Calls from evicted ones still cannot be replayed."""
    server, auth = DhServer(keys.server), AuthDh(keys.client, CALC)
    other, oldest = AuthDh(keys.server, CALC).session(), auth.session()
    protection = other.protection()
    protection.open(accept(server, protection.protect(CALL, args=b""), CALC), reply_data=b"")
    protection = oldest.protection()
    first_call = protection.protect(CALL, args=b"")
    protection.open(accept(server, first_call), reply_data=b"")
    for _ in range(MAX_CONVERSATIONS):
        make_first_call(server, auth.session())
    # These two calls carry only a nickname, which the server forgets when it evicts.
    accept(server, other.protection().protect(CALL, args=b""), CALC)
    stat = rejection_stat(server, oldest.protection().protect(CALL, args=b""))
    assert stat == AuthStat.AUTH_BADCRED
    assert rejection_stat(server, first_call) == AuthStat.AUTH_REJECTEDCRED


def test_nickname_of_other_client_is_rejected(keys: PeerKeys) -> None:
    server, auth = DhServer(keys.server), AuthDh(keys.client, CALC)
    alice, other = auth.session(), auth.session()
    make_first_call(server, alice)
    other.nickname = alice.nickname
    stat = rejection_stat(server, other.protection().protect(CALL, args=b""))
    assert stat == AuthStat.AUTH_REJECTEDVERF


def test_client_rejects_server_without_key(keys: PeerKeys) -> None:
    server, session = DhServer(keys.server), AuthDh(keys.client, CALC).session()
    first, second = session.protection(), session.protection()
    verifier = accept(server, first.protect(CALL, args=b""))
    second.protect(CALL, args=b"")
    for wrong in (verifier, b"", bytes(12), b"1"):
        with pytest.raises(BadReplyError, match=f"failed to authenticate as {CALC}"):
            second.open(wrong, reply_data=b"")
    first.open(verifier, reply_data=b"")


bodies = st.binary(max_size=40) | st.builds(
    lambda kind, rest: bytes([0, 0, 0, kind]) + rest, st.integers(0, 2), st.binary(max_size=40)
)


@given(bodies, bodies)
def test_random_credentials_are_rejected(
    keys: PeerKeys, credential: bytes, verifier: bytes
) -> None:
    server = DhServer(keys.server)
    with pytest.raises(AuthError):
        server.accept(
            CALL + packed_auth(AUTH_DH, credential) + packed_auth(AUTH_DH, verifier), PEER
        )


def test_session_needs_no_handshake(keys: PeerKeys) -> None:
    session = AuthDh(keys.client, CALC).session()
    assert list(session.establish()) == []
    assert session.protection().nickname is None  # so the first call carries the full name
