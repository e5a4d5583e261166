"""RPC-with-TLS with OpenSSL, GnuTLS and libtirpc."""

import shutil
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import PIPE
from typing import Any

import pytest

from rpcgen_py import Context
from tests.rpcgen_py.runtime.transport.harness import CLIENTS, SERVERS, connecting, hosting
from tests.rpcgen_py.runtime.wire.messages import LAST, auth, call, record
from tests.services.c_peers import build_tls_proxy, run_client, running_server
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports

ALICE = "CN=alice,O=Example"
"""The subject of the client's certificate."""

AUTH_NONE, AUTH_TLS = 0, 7
PROGRAM, VERSION = 0x20004444, 1


@pytest.fixture(scope="module")
def tls_proxy(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_tls_proxy(tmp_path_factory.mktemp("tls_proxy"))


@contextmanager
def proxying(tls_proxy: Path, role: str, target_port: int) -> Iterator[int]:
    """Run the OpenSSL proxy for a C client or a C server, and yield its port."""
    (port,) = free_ports(1)
    tls = authority().server if role == "server" else authority().client
    with running_server(tls_proxy, role, port, target_port, tls.cert, tls.key, tls.ca):
        yield port


@contextmanager
def our_server(kind: str, sec: Any) -> Iterator[int]:
    base: Any = sec.SECVERSServer if kind == "threads" else sec.SECVERSAsyncServer

    class Handler(base):
        def ADD(self, arg: Any, context: Context) -> int:
            return int(arg.a + arg.b)

        def ECHO(self, arg: bytes, context: Context) -> bytes:
            return arg

        def WHOAMI(self, context: Context) -> Any:
            return sec.who(context.peer.certificate, context.identity.flavor, service=0)

    with hosting(Handler(), kind=kind, tls=authority().server) as address:
        yield address.port


@pytest.mark.parametrize("kind", SERVERS)
def test_c_client_calls_server_over_tls(
    sec_client: Path, tls_proxy: Path, sec: Any, kind: str
) -> None:
    with our_server(kind, sec) as port, proxying(tls_proxy, "client", port) as proxy_port:
        output = run_client(sec_client, proxy_port, "tcp", "tls")
    assert output == f"40+2=42 echo=5001 principal={ALICE} flavor={AUTH_NONE}\n"


@pytest.mark.parametrize("kind", CLIENTS)
def test_client_calls_c_server_over_tls(
    sec_server: Path, tls_proxy: Path, sec: Any, kind: str
) -> None:
    add, echo = sec.SECVERS.ADD, sec.SECVERS.ECHO
    (port,) = free_ports(1)
    with (
        running_server(sec_server, port, "tls"),
        proxying(tls_proxy, "server", port) as proxy_port,
        connecting(kind, f"tcp://localhost:{proxy_port}", tls=authority().client) as client,
    ):
        assert client.call(add, add.pack_args(sec.pair(40, 2))) == 42
        assert client.call(echo, echo.pack_args(bytes(50_000))) == bytes(50_000)


@contextmanager
def gnutls_client(port: int) -> Iterator[subprocess.Popen[bytes]]:
    """Connect gnutls-cli to a server. It relays plain text until SIGALRM tells it to start TLS."""
    tls = authority().client
    command = [
        "gnutls-cli",
        "--starttls",
        "--alpn=sunrpc",
        "--priority=NORMAL:-VERS-ALL:+VERS-TLS1.3",
        f"--x509cafile={tls.ca}",
        f"--x509certfile={tls.cert}",
        f"--x509keyfile={tls.key}",
        "--logfile=/dev/null",  # so that stdout has only the server's data
        f"--port={port}",
        "localhost",
    ]
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE) as process:
        try:
            yield process
        finally:
            process.kill()


def call_through(gnutls: Any, procedure: int, args: bytes = b"", flavor: int = AUTH_NONE) -> bytes:
    """Send a call through gnutls-cli, and return the whole reply."""
    gnutls.stdin.write(record(call(PROGRAM, VERSION, procedure, args, credential=auth(flavor))))
    gnutls.stdin.flush()
    mark = gnutls.stdout.read(4)
    assert mark, gnutls.stderr.read()
    return gnutls.stdout.read(int.from_bytes(mark) & ~LAST)


@pytest.mark.skipif(shutil.which("gnutls-cli") is None, reason="needs gnutls-bin")
@pytest.mark.parametrize("kind", SERVERS)
def test_gnutls_client_calls_server(sec: Any, kind: str) -> None:
    add, whoami = sec.SECVERS.ADD, sec.SECVERS.WHOAMI
    with our_server(kind, sec) as port, gnutls_client(port) as gnutls:
        assert b"STARTTLS" in call_through(gnutls, procedure=0, flavor=AUTH_TLS)
        gnutls.send_signal(signal.SIGALRM)
        # Until this line appears, gnutls-cli could still send the next call as plain text.
        assert any(b"Starting TLS handshake" in line for line in gnutls.stderr)
        reply = call_through(gnutls, add.number, add.pack_args(sec.pair(40, 2)))
        assert int.from_bytes(reply[-4:]) == 42
        assert ALICE.encode() in call_through(gnutls, whoami.number)
