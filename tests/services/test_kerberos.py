"""Kerberos with libtirpc, MIT's kadmin and kadmind, and nfs-ganesha."""

import json
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from rpcgen_py import Kerberos, KerberosServer
from rpcgen_py.runtime.errors import ProcedureUnavailableError
from tests.rpcgen_py.runtime.transport.harness import CLIENTS, SERVERS, connecting, new_server
from tests.services.c_peers import run_client, running_server
from tests.support.environment.kerberos_realm import ALICE, SCRIPT, Realm, require_kerberos
from tests.support.environment.network_namespaces import PrivateHost, command
from tests.support.environment.ports import free_ports

PROTECTIONS = {"krb5": "none", "krb5i": "integrity", "krb5p": "privacy"}

CALC = "calc@localhost"

RPCSEC_GSS = 6


@pytest.mark.parametrize("kind", SERVERS)
def test_libtirpc_client_calls_server(realm: Realm, sec_client: Path, sec: Any, kind: str) -> None:
    class Service(sec.SECVERSServer):  # type: ignore[misc,name-defined]
        def ADD(self, arg: Any, context: Any) -> int:
            return int(arg.a + arg.b)

        def ECHO(self, arg: bytes, context: Any) -> bytes:
            return arg

        def WHOAMI(self, context: Any) -> Any:
            return sec.who(context.identity.principal, context.identity.flavor, service=0)

    with new_server(kind, flavors=[KerberosServer()]) as server:
        server.add(Service())
        port = server.listen("tcp://127.0.0.1:0").port
        server.listen(f"udp://127.0.0.1:{port}")
        server.start()
        for transport in ("tcp", "udp"):
            for protection in PROTECTIONS:
                output = run_client(sec_client, port, transport, protection, CALC)
                assert output == f"40+2=42 echo=5001 principal={ALICE} flavor={RPCSEC_GSS}\n"


@pytest.fixture(scope="module")
def tirpc_server(realm: Realm, sec_server: Path) -> Iterator[int]:
    """Run the libtirpc server, and yield its port."""
    port = free_ports(1)[0]
    with running_server(sec_server, port, CALC):
        yield port


@pytest.mark.parametrize("transport", ["tcp", "udp"])
@pytest.mark.parametrize("client", CLIENTS)
def test_client_calls_libtirpc_server(
    tirpc_server: int, sec: Any, client: str, transport: str
) -> None:
    version = sec.SECVERS
    address = f"{transport}://127.0.0.1:{tirpc_server}"
    for number, protection in enumerate(PROTECTIONS.values(), 1):  # as RFC 2203 numbers them
        auth = Kerberos(CALC, protection=protection)
        with connecting(client, address, auth=auth) as connection:
            assert connection.submit(version.ADD, sec.pair(40, 2)).result() == 42
            assert connection.submit(version.ECHO, b"x" * 5001).result() == b"x" * 5001
            caller = connection.submit(version.WHOAMI).result()
            assert (caller.principal, caller.flavor, caller.service) == (ALICE, RPCSEC_GSS, number)
            unknown = replace(version.WHOAMI, number=99)
            with pytest.raises(ProcedureUnavailableError):
                connection.submit(unknown).result()


API = 0x12345704
"""KADM5_API_VERSION_4."""


def test_kadmin_calls_server(
    realm: Realm, compile_file: Callable[[Path], Any], tmp_path: Path
) -> None:
    kadm = compile_file(Path(__file__).with_name("kadm.x"))

    class Service(kadm.KADMVERSServer):  # type: ignore[misc,name-defined]
        def INIT(self, arg: int, context: Any) -> Any:
            return kadm.generic_ret(API, code=0)

        def GET_PRIVS(self, arg: int, context: Any) -> Any:
            return kadm.getprivs_ret(API, code=0, privs=15)  # all privileges

        def GET_PRINCS(self, arg: Any, context: Any) -> Any:
            principal = context.identity.principal.encode() + b"\0"
            return kadm.gprincs_ret(API, code=0, count=1, princs=(principal,))

    keytab = tmp_path / "keytab"
    path = {"PATH": f"{os.environ['PATH']}:/usr/sbin"}
    query = f"ktadd -norandkey -k {keytab} kadmin/admin"
    command = ["kadmin.local", "-q", query]
    subprocess.run(command, env=os.environ | path, capture_output=True, check=True)
    with new_server(flavors=[KerberosServer(keytab=keytab)]) as server:
        server.add(Service())
        port = server.listen("tcp://127.0.0.1:0").port
        server.start()
        user = ("-s", f"localhost:{port}", "-p", "alice", "-w", "alice")
        kadmin = subprocess.run(
            ["kadmin", *user, "-q", "listprincs"], capture_output=True, text=True, check=False
        )
        assert (kadmin.stdout.splitlines()[-1], kadmin.stderr) == (ALICE, "")


HERE = Path(__file__).parent

NO_UPDATE = '{"last_sno": 0, "seconds": 0, "useconds": 0}'
"""The "last update" that a new replica reports."""

KADMIND = """
        acl_file = DIR/acl
        iprop_enable = true
        iprop_port = 2121
        iprop_logfile = DIR/updates
"""
"""kadmind settings that replace the `max_life` line in kdc.conf."""

GANESHA = """
NFS_CORE_PARAM { Protocols = 4; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSV4 { Graceless = true; RecoveryRoot = DIR; }
NFS_KRB5 { PrincipalName = nfs; KeytabPath = DIR/keytab; CCacheDir = DIR; }
EXPORT {
    Export_Id = 1; Path = /files; Pseudo = /files; Protocols = 4;
    Access_Type = RW; Squash = none; SecType = krb5, krb5i, krb5p;
    FSAL { Name = MEM; }
}
LOG { Default_Log_Level = EVENT; }
"""


class Host:
    """A private host with a Kerberos realm, whose files are in `directory`."""

    def __init__(self, private_host: PrivateHost, directory: Path) -> None:
        self._private_host = private_host
        self.directory = directory
        script = private_host.run("sh", SCRIPT, "start", directory)
        assert not script.returncode, script.stderr

    def _in_realm(self, words: tuple[str | Path, ...]) -> list[str | Path]:
        script = f'. {self.directory}/environment; PATH=$PATH:/usr/sbin; exec "$@"'
        return ["sh", "-c", script, "-", *words]

    def run(self, *words: str | Path) -> str:
        process = self._private_host.run(*self._in_realm(words))
        assert not process.returncode, (process.stdout, process.stderr)
        return process.stdout

    def configure(self, name: str, text: str) -> Path:
        path = self.directory / name
        path.write_text(text.replace("DIR", str(self.directory)))
        return path

    def start(self, port: int, *words: str | Path) -> None:
        """Start a daemon and wait until it listens."""
        process = self._private_host.start(*self._in_realm(words))
        while not self._private_host.run("ss", "-Hltn", f"sport = {port}").stdout:
            assert process.poll() is None, process.communicate()

    def call(self, *words: str | Path) -> Any:
        """Make a call with rpcgen-py, and return the result."""
        return json.loads(self.run(command("rpcgen-py"), "call", "-o", "json", *words))


@pytest.fixture(scope="module")
def host(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Host]:
    require_kerberos()
    with PrivateHost(rpcbind=False) as private_host:
        yield Host(private_host, tmp_path_factory.mktemp("host"))


@pytest.mark.deep
def test_client_calls_kadmind(host: Host) -> None:
    """Call both of kadmind's programs: administration and incremental propagation (iprop)."""
    host.configure("acl", "alice@EXAMPLE.TEST *\nkiprop/localhost@EXAMPLE.TEST p\n")
    realm = (host.directory / "kdc.conf").read_text()
    host.configure("kdc.conf", realm.replace("max_life = 10h", KADMIND))
    host.run("kadmin.local", "-q", "addprinc -randkey kiprop/localhost")
    host.run("kadmin.local", "-q", f"ktadd -k {host.directory}/keytab kiprop/localhost")
    host.start(749, "kadmind", "-nofork")

    host.run("sh", "-c", "echo alice | kinit -S kadmin/admin alice")  # kadmind needs a new ticket
    request = json.dumps({"api_version": API, "exp": "calc/*\0"})
    for auth in PROTECTIONS:
        options = (f"--auth={auth}", "--service=kadmin@admin", "localhost:749", HERE / "kadm.x")
        host.call(*options, "KADM.KADMVERS.INIT", str(API))
        result = host.call(*options, "GET_PRINCS", request)
        assert result["princs"] == ["calc/localhost@EXAMPLE.TEST\0"]

    host.run("kinit", "-k", "kiprop/localhost")
    for auth in PROTECTIONS:
        options = (f"--auth={auth}", "--service=kiprop@localhost", "localhost:2121")
        assert host.call(*options, HERE / "kadm.x", "IPROP_GET_UPDATES", NO_UPDATE)


@pytest.mark.deep
@pytest.mark.skipif(shutil.which("ganesha.nfsd") is None, reason="needs ganesha.nfsd")
def test_client_calls_ganesha(host: Host) -> None:
    configuration = host.configure("ganesha.conf", GANESHA)
    files = ("-f", configuration, "-L", host.directory / "log", "-p", host.directory / "pid")
    host.start(2049, "ganesha.nfsd", "-F", *files)
    host.run("sh", "-c", "echo alice | kinit alice")
    steps = [{"argop": "OP_PUTROOTFH"}, {"argop": "OP_LOOKUP", "objname": "files"}]
    compound = json.dumps({"tag": "", "minorversion": 0, "argarray": steps})
    for auth in PROTECTIONS:
        options = (f"--auth={auth}", "--service=nfs@localhost", "localhost:2049")
        result = host.call(*options, HERE / "nfs41.x", "NFSPROC4_COMPOUND", compound)
        assert result["status"] == 0
