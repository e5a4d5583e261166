"""Certificates whose usage forbids a role that the node needs."""

import shutil
from pathlib import Path

import pytest
from msgspec.structs import replace

from kvstore.kvd.engine.cluster.peers.discovery import StartupError
from kvstore.kvd.server.listeners import load_certificates
from kvstore.kvd.server.options import parse
from rpcgen_py import TlsOptions
from tests.kvstore.cluster import Cluster, Kvd, tls_flags
from tests.support.environment.certificates import Authority, authority

ONLY_SERVER = "extendedKeyUsage=serverAuth"


def issue(extension: str, days: int = 2) -> TlsOptions:
    names = "DNS:localhost,IP:127.0.0.1,IP:::1"
    return authority().issue("usage", "/CN=localhost", names, days, extension)


def rejection(*options: str) -> str:
    """Return why a node with these options rejects its certificate, or ""."""
    try:
        load_certificates(parse(["--id=1", "--cluster-key-file=key", *options]))
    except StartupError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("extension", "usage"),
    [
        (ONLY_SERVER, "clientAuth"),
        ("extendedKeyUsage=clientAuth", "serverAuth"),
        ("keyUsage=keyEncipherment", "clientAuth"),
        ("keyUsage=cRLSign", "serverAuth"),
    ],
)
def test_wrong_usage_is_rejected(extension: str, usage: str) -> None:
    assert f"does not allow {usage};" in rejection(*tls_flags(issue(extension)))


@pytest.mark.parametrize(
    ("extension", "is_rejected"),
    [
        (ONLY_SERVER, True),
        ("keyUsage=digitalSignature", True),
        (f"{ONLY_SERVER},clientAuth", False),
    ],
)
def test_usage_of_authority_counts(extension: str, is_rejected: bool) -> None:
    tls = authority().issue_through("chained", extension)
    assert ("does not allow" in rejection(*tls_flags(tls))) is is_rejected


def test_member_needs_certificate_of_its_authority(tmp_path: Path) -> None:
    public = Authority(tmp_path, "Public").issue(
        "node", "/CN=node", "DNS:localhost", 2, ONLY_SERVER
    )
    flags = tls_flags(replace(public, ca=authority().server.ca))
    assert "has issued this certificate" in rejection(*flags, "--peers=localhost:1")
    assert rejection(*flags) == ""  # alone, the node needs `ca` only for its clients


def test_node_that_is_no_client_needs_only_server_usage() -> None:
    ca, *own_files = tls_flags(issue(ONLY_SERVER))
    assert rejection(*own_files) == ""
    assert rejection(ca, *own_files, "--engine=etcd://localhost") == ""
    issue("extendedKeyUsage=clientAuth")
    assert "does not allow serverAuth;" in rejection(*own_files)


@pytest.mark.parametrize("options", [(), ("--check",)])
def test_kvd_fails_with_wrong_usage(tmp_path: Path, options: tuple[str, ...]) -> None:
    code, errors = Kvd(tmp_path / "node", *tls_flags(issue(ONLY_SERVER)), *options).run_to_exit()
    assert code == 1
    assert "get one with extendedKeyUsage=serverAuth,clientAuth" in errors


@pytest.mark.deep
def test_wrong_renewal_keeps_old_certificate(tmp_path: Path) -> None:
    def install(tls: TlsOptions) -> TlsOptions:
        cert, key = shutil.copy(tls.cert, tmp_path / "crt"), shutil.copy(tls.key, tmp_path / "key")
        return TlsOptions(ca=tls.ca, cert=str(cert), key=str(key))

    cluster = Cluster(tmp_path, *tls_flags(authority().server))
    first, second, third = cluster.nodes.values()
    first.options = (*first.options, *tls_flags(install(authority().server)))
    for node in (first, second, third):
        node.tls = authority().client
    with cluster:
        install(issue(ONLY_SERVER, days=90))
        health = first.ctl("health").decode()
        assert "keeps its old certificate, and cannot restart" in health
        assert "does not allow clientAuth" in health
        assert "(days left: 1)" in health  # of the old one

        second.stop()
        third.stop()
        second.start()  # it has a majority only if it accepts the first node
        assert first.ctl("--timeout=30", "put", "k", "v") == b"OK (replicated to 2 nodes)\n"

        install(issue(f"{ONLY_SERVER},clientAuth", days=90))
        assert b"certificate" not in first.ctl("health")
        second.stop()
        assert "continuing with the previous certificates" in first.stop()
