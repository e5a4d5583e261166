"""The calculator with AUTH_DH, Kerberos and TLS, as a user runs it."""

import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.calc.servers import RunningServer, calc_client, running
from tests.support.environment.certificates import authority
from tests.support.environment.kerberos_realm import ALICE, Realm
from tests.support.environment.network_namespaces import command
from tests.support.processes import fork_server

INTERFACE = Path(__file__).parents[2] / "interfaces" / "calc.x"

NETNAME = "unix.1000@example.com"

WARNING = "AUTH_DH: its keys were broken in 1991; use Kerberos (RPCSEC_GSS) if you can\n"

SECURITY_ERROR = 4
"""The exit code of calc-client if its credentials are rejected or missing, or if TLS fails."""

ADD = ("localhost", "add", "5", "3")
"""The arguments of calc-client after its options."""


def rpcgen_py(*arguments: str | Path) -> tuple[int, str, str]:
    """Run rpcgen-py; return the exit code, stdout and stderr."""
    process = fork_server.run([command("rpcgen-py"), *arguments], text=True)
    return process.returncode, process.stdout, process.stderr


def test_new_dh_key_can_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    advice = (
        "~/.dh-keys: No such file or directory; make a key: rpcgen-py newkey NETNAME ~/.dh-keys\n"
    )
    assert calc_client("--auth=dh", *ADD) == (SECURITY_ERROR, "", advice)
    code, public, _ = rpcgen_py("newkey", NETNAME)
    assert (code, public.split()[0]) == (0, NETNAME)
    with running("--auth=dh", f"--allow-principal={NETNAME}") as server:
        for transport in ("tcp", "udp"):
            options = ("--auth=dh", f"--transport={transport}", server.port_option(transport))
            argv = [command("calc-client"), *options, *ADD]  # each process prints the warning once
            process = fork_server.run(argv, text=True)
            assert (process.stdout, process.stderr) == (
                f"Using AUTH_DH ({NETNAME})\nResult: 8\n",
                WARNING,
            )
        address = f"localhost:{server.port_of('tcp')}"
        result = rpcgen_py(
            "call", "--auth=dh", address, INTERFACE, "CALC_V1.ADD", '{"a": 5, "b": 3}'
        )
        assert result == (0, "8\n", WARNING)
        code, _, error = calc_client("--auth=sys", server.port_option("tcp"), *ADD)
        assert (code, error.startswith("AUTH failed")) == (SECURITY_ERROR, True)


@pytest.mark.deep
def test_missing_pycryptodome_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "Crypto.py").write_text("")  # shadows pycryptodome's `Crypto` package
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    advice = "AUTH_DH needs pycryptodome; install the 'dh' extra: pip install 'pycryptodome>="
    for name, *arguments in (
        ("rpcgen-py", "newkey", NETNAME, str(tmp_path / "keys")),
        (
            "rpcgen-py",
            "call",
            "--auth=dh",
            "localhost:1",
            str(INTERFACE),
            "CALC_V1.ADD",
            '{"a": 5, "b": 3}',
        ),
        ("calc-client", "--auth=dh", "localhost", "add", "5", "3"),
        ("calc-server", "--auth=dh"),
    ):
        process = subprocess.run(
            [command(name), *arguments], capture_output=True, text=True, check=False
        )
        assert process.returncode
        assert (process.stderr.count("\n"), advice in process.stderr) == (1, True), process.stderr


@pytest.fixture(scope="module")
def server(realm: Realm) -> Iterator[RunningServer]:
    with running("--auth=krb5i", f"--allow-principal={ALICE}") as server:
        yield server


def test_clients_with_ticket_can_call(server: RunningServer) -> None:
    for transport in ("tcp", "udp"):
        for auth in ("krb5i", "krb5p"):
            options = (f"--transport={transport}", server.port_option(transport), f"--auth={auth}")
            text = f"Using Kerberos ({auth}, calc@localhost)\nResult: 8\n"
            assert calc_client(*options, *ADD) == (0, text, "")
    address = f"localhost:{server.port_of('tcp')}"
    result = rpcgen_py(
        "call", "--auth=krb5i", address, INTERFACE, "CALC_V1.ADD", '{"a": 5, "b": 3}'
    )
    assert result == (0, "8\n", "")


def test_weak_and_unknown_clients_are_rejected(server: RunningServer, realm: Realm) -> None:
    port = server.port_option("tcp")
    for auth in ("none", "sys", "krb5"):
        code, _, error = calc_client(port, f"--auth={auth}", *ADD)
        assert (code, error.startswith("AUTH failed")) == (SECURITY_ERROR, True)
    with realm.acting_as("host/localhost"):
        code, _, error = calc_client(port, "--auth=krb5p", *ADD)
        assert (code, error.startswith("AUTH failed")) == (SECURITY_ERROR, True)


def test_rejected_callers_are_logged(realm: Realm) -> None:
    with running("--auth=krb5i", f"--allow-principal={ALICE}") as server:
        port = server.port_option("tcp")
        for auth in ("none", "krb5"):
            assert calc_client(port, f"--auth={auth}", *ADD)[0] == SECURITY_ERROR
        other = "host/localhost@EXAMPLE.TEST"
        with realm.acting_as("host/localhost"):
            assert calc_client(port, "--auth=krb5p", *ADD)[0] == SECURITY_ERROR
        log_without_addresses = re.sub(r" tcp \S+:\d+", "", server.stop())
    assert log_without_addresses.splitlines() == [
        "calc-server: WARNING: denied: (no credential) tried to call ADD: AUTH_TOOWEAK",
        "calc-server: WARNING: rejected: its protection level is below the minimum",
        f"calc-server: WARNING: denied: ('{other}') tried to call ADD: AUTH_REJECTEDCRED",
    ]


def test_kerberos_errors_suggest_commands(
    server: RunningServer, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    options = (server.port_option("tcp"), "--auth=krb5p")

    def error_message(*more: str) -> str:
        code, output, error = calc_client(*options, *more, *ADD)
        assert (code, output, error.count("\n")) == (SECURITY_ERROR, "", 1)
        return error

    assert "addprinc" in error_message("--service=nobody@localhost")
    monkeypatch.setenv("KRB5CCNAME", f"FILE:{tmp_path}/tickets")
    assert error_message().endswith("run: kinit\n")


@pytest.mark.deep
def test_missing_keytab_is_reported(realm: Realm, tmp_path: Path) -> None:
    for keytab in (tmp_path / "missing", tmp_path):
        process = subprocess.run(
            [command("calc-server"), "--auth=krb5", f"--keytab={keytab}"],
            capture_output=True,
            text=True,
            check=False,
        )
        assert (process.returncode, process.stderr.count("\n")) == (1, 1)
        assert str(keytab) in process.stderr
        assert "ktadd" in process.stderr


def tls_options(side: str, *names: str) -> list[str]:
    """Return the TLS options with the files of `side`, which is "client" or "server"."""
    return [f"--tls-{name}={getattr(getattr(authority(), side), name)}" for name in names]


def test_mutual_tls_needs_client_certificate() -> None:
    mutual = tls_options("server", "cert", "key", "ca")
    trust = tls_options("client", "ca")
    with running(*mutual) as server:
        port = server.port_option("tcp")
        for options, code, text in (
            (tls_options("client", "cert", "key", "ca"), 0, "8\n"),
            (trust, SECURITY_ERROR, "--tls-cert"),
            (["--tls"], SECURITY_ERROR, "--tls-ca"),
            ([], SECURITY_ERROR, " or --tls"),
            (["--tls-ca=/missing"], 2, "/missing: No such file"),
            (["--tls", "--transport=udp"], 2, "UDP has no TLS"),
        ):
            exit_code, out, err = calc_client(port, *options, "localhost", "add", "5", "3")
            assert exit_code == code
            assert text in out + err


@pytest.mark.deep
def test_tls_options_from_environment() -> None:
    with running(*tls_options("server", "cert", "key")) as server:
        words = [
            "call",
            f"localhost:{server.port_of('tcp')}",
            str(INTERFACE),
            "CALC_V1.ADD",
            '{"a": 5, "b": 3}',
        ]
        for environment, code, text in (
            ({"RPCGEN_PY_TLS_CA": authority().file}, 0, "8\n"),
            ({"RPCGEN_PY_TLS": "1"}, SECURITY_ERROR, "--tls-ca"),
            (
                {"RPCGEN_PY_TLS": "0"},
                SECURITY_ERROR,
                "AUTH_TOOWEAK; the server offers TLS: use --tls",
            ),
        ):
            process = subprocess.run(
                [command("rpcgen-py"), *words],
                env=os.environ | environment,
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
            assert process.returncode == code
            assert text in process.stdout + process.stderr


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (["--tls-ca=x"], "--tls-ca needs --tls-cert"),
        (["--tls-cert="], "--tls-cert: the value is empty"),
        (["--tls-cert=/missing.crt"], "/missing.crt: No such file"),
    ],
)
def test_invalid_server_tls_options_are_rejected(options: list[str], text: str) -> None:
    process = fork_server.run([command("calc-server"), "--no-register", *options], text=True)
    assert process.returncode == 2
    assert text in process.stderr
