"""Certificates for etcd: their renewal, and those that etcdctl accepts but our library does not."""

import asyncio
import shutil
import subprocess
from copy import copy
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace
from pyqwest import HTTPVersion

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd.client import PUT, RANGE, EtcdClient
from kvstore.kvd.engine.etcd.connections import Connector
from rpcgen_py import TlsOptions
from tests.kvstore.bad_certificates import node_certificates
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, StartEtcd
from tests.kvstore.kvd.engine.etcd.fake_client import soon
from tests.support.environment.certificates import Authority, authority

REQUEST = pb.PutRequest(key=b"/kv/k")
SIGNED = "-CA ca.crt -CAkey ca.key -subj /CN=x -addext subjectAltName=IP:127.0.0.1 -out x.crt"
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout x.key"
WEAK = f"openssl req -x509 -newkey rsa:1024 -nodes -keyout x.key -extensions usr_cert {SIGNED}"
GOOD = f"openssl req -x509 {NEW_KEY} -extensions usr_cert {SIGNED}"


def issue(issuer: Authority, script: str) -> TlsOptions:
    """Return the files x.crt and x.key, which a shell script makes."""
    subprocess.run(["sh", "-ec", script], cwd=issuer.directory, check=True, capture_output=True)
    cert, key = (str(issuer.directory / name) for name in ("x.crt", "x.key"))
    return TlsOptions(ca=issuer.file, cert=cert, key=key)


async def fails_with(client: EtcdClient, reason: str) -> bool:
    """Return whether puts fail for a reason, which a busy machine may not find out in a second."""
    for seconds in (1.0, 5.0, 25.0):
        with pytest.raises(NodeError) as caught:
            await client.call(PUT, REQUEST, soon(seconds))
        if reason in caught.value.message:
            return True
    return False


def test_file_needs_no_final_newline(tmp_path: Path) -> None:
    cut = 'for file in ca.crt x.crt x.key; do text=$(cat $file); printf %s "$text" >$file; done'
    connector = Connector(issue(Authority(tmp_path), f"{GOOD}; {cut}"), 1)
    assert connector.new_transport(HTTPVersion.HTTP2)


@pytest.mark.parametrize(
    ("script", "advice"),
    [
        (WEAK, "RSA with at least 2048 bits"),
        (f"{GOOD}; cp client.key x.key", "tls-key is not the key of tls-cert"),
        (f"{GOOD}; truncate -s 300 x.crt", "must be whole"),
        (f"{GOOD}; truncate -s 300 ca.crt", "must be whole"),
        (f"{GOOD}; truncate -s 0 ca.crt", "must be whole"),
        (
            f"{GOOD}; openssl pkey -in ca.key -aes128 -passout pass:1234 -out x.key",
            "passphrase",
        ),
    ],
    ids=["weak key", "other key", "cut certificate", "cut CA", "empty CA", "passphrase"],
)
def test_unusable_file_gets_advice(tmp_path: Path, script: str, advice: str) -> None:
    connector = Connector(issue(Authority(tmp_path), script), 1)
    with pytest.raises(NodeError, match=f"--etcd-login: .*{advice}") as caught:
        connector.new_transport(HTTPVersion.HTTP2)
    assert caught.value.executed == kv.KV_EXECUTED_NO


def test_certificate_of_version_1_gets_advice(tmp_path: Path) -> None:
    sign = "openssl x509 -req -CA ca.crt -CAkey ca.key -out x.crt"
    old = f"openssl req -x509 -x509v1 {NEW_KEY} -config /dev/null -subj /CN=x -out x.crt"
    # OpenSSL 3.2 added -x509v1, and no longer makes that version by default.
    tls = issue(Authority(tmp_path), f"{old} || openssl req {NEW_KEY} -subj /CN=x | {sign}")
    with pytest.raises(NodeError, match=r"version 3; issue it again with: openssl req -x509"):
        Connector(tls, 1).new_transport(HTTPVersion.HTTP2)


@pytest.mark.parametrize(
    ("script", "advice"),
    [
        (f"openssl req -x509 {NEW_KEY} {SIGNED}", "marked as a CA (CA:TRUE); issue it again"),
        (WEAK, "avoid SHA-1 and RSA below 2048"),
    ],
    ids=["CA", "weak key"],
)
async def test_unusable_certificate_of_etcd_gets_advice(
    etcd_cluster: StartEtcd, tmp_path: Path, script: str, advice: str
) -> None:
    issuer = Authority(tmp_path)
    issuer.server = issue(issuer, script)
    etcd = await asyncio.to_thread(partial(etcd_cluster, authority=issuer))
    assert await fails_with(EtcdClient(etcd.options), advice)


async def test_certificates_are_checked(etcd_cluster: StartEtcd, tmp_path: Path) -> None:
    etcd = await asyncio.to_thread(partial(etcd_cluster, authority=authority()))
    own = authority().client
    stranger = Authority(tmp_path, "Another Authority").client
    for tls, reason in ((replace(own, ca=stranger.ca), "unknown CA"), (None, "may need TLS")):
        assert await fails_with(EtcdClient(replace(etcd.options, tls=tls)), reason)


@pytest.mark.parametrize("fault", ["expired", "rejects the client"])
def test_member_with_which_tls_fails_is_skipped(
    etcd_cluster: StartEtcd, tmp_path_factory: pytest.TempPathFactory, fault: str
) -> None:
    """A rejection comes after the handshake, so a write that met it would have no known result."""
    issuer = copy(authority())
    issuer.server = node_certificates()[fault] or issuer.server
    good = etcd_cluster(authority=authority())

    async def put(endpoints: tuple[str, ...]) -> None:
        client = EtcdClient(replace(good.options, endpoints=endpoints))
        if fault == "rejects the client":
            await client.call(RANGE, pb.RangeRequest(key=REQUEST.key), soon())
        await client.call(PUT, REQUEST, soon())

    with EtcdCluster(tmp_path_factory.mktemp("bad"), authority=issuer) as bad:
        asyncio.run(put(bad.endpoints + good.endpoints))
    assert good.ctl("get", "--keys-only", "/kv/k").split() == ["/kv/k"]


async def test_old_pair_serves_until_new_one_is_whole(
    etcd_cluster: StartEtcd, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """The new pair is a stranger's, so etcd shows which one is in use."""
    etcd = await asyncio.to_thread(partial(etcd_cluster, authority=authority()))
    old, new = authority().client, Authority(tmp_path, "Another Authority").client
    files = TlsOptions(ca=old.ca, cert=str(tmp_path / "cert"), key=str(tmp_path / "tls_cert.key"))
    client = EtcdClient(replace(etcd.options, tls=files))
    assert await fails_with(client, "No such file")
    shutil.copyfile(old.cert, files.cert)
    shutil.copyfile(old.key, files.key)
    await client.call(PUT, REQUEST, soon())
    for step, warning in (
        (partial(shutil.copyfile, new.cert, files.cert), "not the key of tls-cert"),
        (Path(files.key).unlink, "No such file"),
        (Path(files.key).touch, "must be whole"),
    ):
        step()
        client._members[0].give_up()  # noqa: SLF001 (so the put needs a new connection)
        await client.call(PUT, REQUEST, soon())
        assert warning in caplog.messages[-1]
        assert await client.metrics(soon())
    shutil.copyfile(new.key, files.key)
    client._members[0].give_up()  # noqa: SLF001
    assert await fails_with(client, "ertificate")
