"""RPC-with-TLS with OpenSSL, GnuTLS and libtirpc, through the programs in `--security-lab=DIR`."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import ModuleType
from typing import Any, NamedTuple

import pytest

from rpcgen_py import Context, TlsOptions
from tests.rpcgen_py.runtime.transport.harness import CLIENTS, SERVERS, connecting, hosting
from tests.support.environment.network_namespaces import first_line, stop
from tests.support.environment.ports import free_ports


class SecurityPrograms(NamedTuple):
    """The programs in `--security-lab=DIR`: their sources, and the directory with the binaries."""

    source: Path
    directory: Path
    environment: dict[str, str]

    def certificate(self, name: str) -> TlsOptions:
        """Return TLS options with the certificate `name`, such as "localhost"."""
        pem = str(self.directory / f"{name}.pem")
        return TlsOptions(ca=str(self.directory / "ca.pem"), cert=pem)

    def run(self, *command: str | Path, **environment: str) -> str:
        """Run a program, and return its output."""
        process = subprocess.run(
            list(map(str, command)),
            env=self.environment | environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=60,
            check=False,
        )
        assert process.returncode == 0, process.stdout
        return process.stdout

    @contextmanager
    def running(self, *command: str | Path, **environment: str) -> Iterator[subprocess.Popen[str]]:
        """Run a server, and wait until it prints "ready"."""
        process = subprocess.Popen(
            list(map(str, command)),
            env=self.environment | environment,
            stdout=subprocess.PIPE,
            text=True,
        )
        try:
            assert first_line(process.stdout).startswith("ready")
            yield process
        finally:
            stop(process)

    @contextmanager
    def proxy(self, side: str, to: int, certificate: str) -> Iterator[int]:
        """Run an OpenSSL proxy for a server or a client, and yield its port."""
        (port,) = free_ports(1)
        command = [self.directory / "bin/tlsfront", side, port, to]
        certificates = [self.directory / f"{certificate}.pem", self.directory / "ca.pem"]
        with self.running(*map(str, [*command, *certificates])):
            yield port


@pytest.fixture(scope="module")
def programs(security_lab: Path, tmp_path_factory: pytest.TempPathFactory) -> SecurityPrograms:
    if not Path("/usr/include/gssapi/gssapi.h").exists() or shutil.which("rpcgen") is None:
        pytest.skip("needs libtirpc-dev, rpcsvc-proto, libkrb5-dev and libssl-dev")
    directory = tmp_path_factory.mktemp("kit")
    ports = ("KDC_PORT", "KADM_PORT", "KPW_PORT", "IPROP_PORT")
    environment = dict(zip(ports, map(str, free_ports(len(ports))), strict=True))
    programs = SecurityPrograms(
        security_lab, directory, os.environ | environment | {"K": str(directory)}
    )
    programs.run("make", "-C", security_lab, f"B={directory / 'bin'}")
    programs.run(security_lab / "certs.sh")
    return programs


@pytest.fixture(scope="module")
def program(security_lab: Path, compile_file: Callable[[Path], ModuleType]) -> ModuleType:
    """Return the module that is generated from sec.x, the interface of these programs."""
    return compile_file(security_lab / "sec.x")


@contextmanager
def our_server(kind: str, program: ModuleType, tls: TlsOptions) -> Iterator[int]:
    base: Any = program.SECVERSServer if kind == "threads" else program.SECVERSAsyncServer

    class Handler(base):
        def ADD(self, arg: Any, context: Context) -> int:
            return int(arg.a + arg.b)

        def ECHO(self, arg: bytes, context: Context) -> bytes:
            return arg

        def WHOAMI(self, context: Context) -> Any:
            return program.who(context.peer.certificate, context.identity.flavor, service=0, uid=0)

    with hosting(Handler(), kind=kind, tls=tls) as address:
        yield address.port


@pytest.mark.slow
@pytest.mark.parametrize("kind", SERVERS)
def test_c_client_calls_server_over_tls(
    programs: SecurityPrograms, program: ModuleType, kind: str
) -> None:
    with (
        our_server(kind, program, programs.certificate("localhost")) as port,
        programs.proxy("client", to=port, certificate="client") as proxy_port,
    ):
        output = programs.run(
            programs.directory / "bin/client", str(proxy_port), "none", AUTH_TLS="1"
        )
    assert "AUTH_TLS probe: RPC: Success" in output
    assert "40+2=42 echo=5001 principal=CN=client" in output


@pytest.mark.slow
@pytest.mark.skipif(shutil.which("gnutls-cli") is None, reason="needs gnutls-bin")
@pytest.mark.parametrize("kind", SERVERS)
def test_gnutls_client_calls_server(
    programs: SecurityPrograms, program: ModuleType, kind: str
) -> None:
    with our_server(kind, program, programs.certificate("localhost")) as port:
        output = programs.run(sys.executable, programs.source / "gnutls-client.py", str(port))
    assert "40+2 = 42" in output
    assert "CN=client" in output


@pytest.fixture(scope="module")
def c_server(programs: SecurityPrograms) -> Iterator[int]:
    """Run the C server, which needs a Kerberos key, and yield its port."""
    if shutil.which("krb5kdc", path=f"{os.environ['PATH']}:/usr/sbin") is None:
        pytest.skip("needs krb5-kdc, krb5-admin-server and krb5-user")
    (port,) = free_ports(1)
    programs.run(programs.source / "kdc.sh", "start")
    try:
        script = f". {programs.source}/env.sh; exec $K/bin/server {port}"
        with programs.running("bash", "-c", script, AUTH_TLS="1"):
            yield port
    finally:
        programs.run(programs.source / "kdc.sh", "stop")


@pytest.mark.slow
@pytest.mark.parametrize("kind", CLIENTS)
def test_client_calls_c_server_over_tls(
    programs: SecurityPrograms, program: ModuleType, c_server: int, kind: str
) -> None:
    add = program.SECVERS.ADD
    with (
        programs.proxy("server", to=c_server, certificate="localhost") as port,
        connecting(kind, f"tcp://localhost:{port}", tls=programs.certificate("client")) as client,
    ):
        assert client.call(add, add.pack_args(program.pair(40, 2))) == 42
        assert (
            len(client.call(program.SECVERS.ECHO, program.SECVERS.ECHO.pack_args(bytes(50_000))))
            == 50_000
        )
