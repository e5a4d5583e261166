"""Real nodes with TLS, and with tickets from a real Kerberos realm."""

import json
import os
import secrets
import shutil
import socket
import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from threading import Thread
from time import monotonic, time
from urllib.request import urlopen

import pytest

import kvstore
from kvstore._generated import admin, kv
from kvstore.errors import NodeBusyError, PermissionDeniedError, TlsHandshakeError
from kvstore.kvctl.base.exit_codes import ExitCode
from rpcgen_py import TlsOptions, connect
from tests.kvstore.bad_certificates import node_certificates
from tests.kvstore.cluster import ENVIRONMENT, Cluster, Kvd, Server, kvctl, tls_flags, within
from tests.kvstore.kvd.service.calls import Calls, arguments
from tests.support.environment.certificates import Authority, authority
from tests.support.environment.kerberos_realm import ALICE, Realm
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import require

_ALL_PACKETS = socket.htons(3)
"""ETH_P_ALL, see packet(7)."""


@contextmanager
def capture(*words: bytes) -> Iterator[set[bytes]]:
    """Sniff the loopback interface, and yield a set that collects the `words` seen on it."""
    captured_words: set[bytes] = set()
    require("packet captures")
    packets = socket.socket(socket.AF_PACKET, socket.SOCK_DGRAM, _ALL_PACKETS)
    packets.bind(("lo", 0))
    packets.settimeout(0.1)
    is_stopped = False

    def capture_packets() -> None:
        while not is_stopped:
            try:
                packet = packets.recv(1 << 17)
            except TimeoutError:
                continue
            captured_words.update(word for word in words if word in packet)

    with packets:
        thread = Thread(target=capture_packets)
        thread.start()
        try:
            yield captured_words
        finally:
            is_stopped = True
            thread.join()


@pytest.mark.deep
def test_encrypted_cluster_hides_keys_and_values(tmp_path: Path) -> None:
    key, value, plain = (secrets.token_hex(16) for _ in range(3))
    directory = f"--dir={tmp_path / 'cluster'}"
    port = free_ports(3)[0]
    with capture(key.encode(), value.encode(), plain.encode()) as captured_words:
        result = kvctl("cluster", "start", "--tls", "--no-rpcbind", directory, f"--port={port}")
        try:
            assert result.returncode == 0, result.stderr
            lines = result.stdout.decode().splitlines()
            shell = dict(line.removeprefix("export ").split("=", 1) for line in lines)
            servers = shell["KVCTL_SERVER"].split(",")
            for server in servers:  # followers forward the change to the leader
                shell["KVCTL_SERVER"] = server
                assert kvctl("put", key, value, **shell).returncode == 0
                assert kvctl("get", key, **shell).stdout.decode() == f"{value}\n"
            watched = kvctl("watch", key, "--rev=1", "--count=1", "-o", "json", **shell)
            assert value in watched.stdout.decode(), watched
            assert kvctl("member", "list", **shell).returncode == 0
            states = json.loads(kvctl("cluster", "status", directory, "-o", "json").stdout)
            assert [state["error"] for state in states] == ["", "", ""]
            assert kvctl("get", "other", server=servers[0]).returncode == ExitCode.DENIED
        finally:
            assert kvctl("cluster", "wipe", "--yes", directory).returncode == 0
        with Kvd(tmp_path / "plain") as node:
            assert within(
                60, lambda: node.ctl("put", "k", plain) and plain.encode() in captured_words
            )
    assert captured_words == {plain.encode()}


@pytest.fixture
def certificates(tmp_path: Path) -> TlsOptions:
    """Return a node's certificates, in files that the test may replace."""
    originals = authority().server
    copied = {
        name: shutil.copy(getattr(originals, name), tmp_path) for name in ("ca", "cert", "key")
    }
    return TlsOptions(**copied)


@pytest.fixture
def untrusted_authority(tmp_path_factory: pytest.TempPathFactory) -> Authority:
    """Return a certificate authority that the nodes do not trust."""
    return Authority(tmp_path_factory.mktemp("stranger"), "Other Authority")


def test_client_certificate_is_required(
    tmp_path: Path, certificates: TlsOptions, untrusted_authority: Authority
) -> None:
    node = Kvd(tmp_path / "node", *tls_flags(certificates))
    node.tls = authority().client
    with node:
        with kvstore.connect(node.server, tls=node.tls, timeout=60) as store:
            store.put("k", "v")
            assert store.get("k", consistency="lease").value == b"v"
        node.ctl("hash")  # an operator command
        address = f"tcp://{node.server}"
        for program in (kv.KV_V1, None):
            with connect(address, tls=node.tls, program=program) as connection:
                status = Calls(kv.KV_V1, connection).KV_STATUS(arguments("KV_STATUS"))
                assert status.result.code == kv.KV_OK
                assert Calls(admin.ADMIN_V1, connection).ADMIN_CHALLENGE().node_id == 1
        for tls, kind, message in (
            (None, PermissionDeniedError, "use TLS"),
            (
                TlsOptions(ca=certificates.ca),
                TlsHandshakeError,
                "the server asks for a client certificate",
            ),
            (
                TlsOptions(
                    ca=certificates.ca,
                    cert=untrusted_authority.client.cert,
                    key=untrusted_authority.client.key,
                ),
                TlsHandshakeError,
                "does not trust",
            ),
            (
                untrusted_authority.client,
                TlsHandshakeError,
                f"not in {untrusted_authority.file}; check this file",
            ),
        ):
            start = monotonic()
            with (
                kvstore.connect(node.server, tls=tls, timeout=60) as store,
                pytest.raises(kind, match=message),
            ):
                store.get("k")
            assert monotonic() - start < 30  # it does not keep retrying
        error_output = node.stop()
    assert "Traceback" not in error_output


@pytest.mark.deep
def test_writes_continue_during_restart(tmp_path: Path, certificates: TlsOptions) -> None:
    cluster = Cluster(tmp_path, *tls_flags(certificates))
    for node in cluster.nodes.values():
        node.tls = authority().client
    with cluster, kvstore.connect(cluster.servers, tls=authority().client, timeout=60) as store:
        for turn in range(2):
            node = cluster.nodes[cluster.leader()]
            restart = Thread(target=lambda node=node: (node.stop(), node.start()))
            restart.start()
            while restart.is_alive():
                store.put("k", f"{turn}")
            assert store.get("k").value == b"%d" % turn


def test_exposed_node_with_certificates_does_not_warn(
    tmp_path: Path, certificates: TlsOptions
) -> None:
    (port,) = free_ports(1)
    options = ("--listen=0.0.0.0", f"--advertise=localhost:{port}", *tls_flags(certificates))
    with Kvd(tmp_path / "node", *options, port=port):
        pass  # leaving the block fails if the node has logged a warning


def test_certificates_are_reloaded(
    tmp_path: Path, certificates: TlsOptions, untrusted_authority: Authority
) -> None:
    node = Kvd(tmp_path / "node", *tls_flags(certificates))
    node.tls = authority().client
    with node, kvstore.connect(node.server, tls=node.tls) as before:
        before.put("k", "v")
        for name in ("ca", "key", "cert"):
            shutil.copy(getattr(untrusted_authority.server, name), getattr(certificates, name))
        for _ in range(8):  # any process may accept the connection
            with kvstore.connect(node.server, tls=untrusted_authority.client) as store:
                assert store.get("k").value == b"v"
        assert before.get("k").value == b"v"
        with (
            kvstore.connect(node.server, tls=node.tls) as late,
            pytest.raises(TlsHandshakeError, match="check this file"),
        ):
            late.get("k")
        assert "does not trust this server" in node.stop()


@pytest.mark.deep
def test_kvctl_skips_a_node_whose_certificate_has_expired(tmp_path: Path) -> None:
    """Only the commands that report on each node fail, and they still show the good one."""
    bad = Kvd(tmp_path / "bad", *tls_flags(node_certificates()["expired"]))
    good = Kvd(tmp_path / "good", *tls_flags(authority().server))
    both = Server(f"{bad.server},{good.server}")
    both.tls = good.tls = authority().client
    with bad.launched(), good:
        bad.wait_until_ready()
        for line in (
            "put k v",
            "get k",
            "watch k --rev=1 --count=1",
            "lock name true",
            "lease grant 60",
            "member list",
            "whoami",
            "status --cluster",
            f"snapshot save {tmp_path / 'backup'}",
        ):
            assert both.ctl(*line.split()) or line.startswith(("lock", "snapshot"))
        for name in ("status", "health"):
            result = kvctl(*tls_flags(both.tls), name, "-o", "json", server=both.server)
            assert result.returncode == ExitCode.UNAVAILABLE
            bad_row, good_row = json.loads(result.stdout)
            assert "certificate has expired" in bad_row["error"]
            assert not good_row["error"]
        with kvstore.connect(both.server, tls=both.tls, local_cache=True, timeout=60) as store:
            assert within(60, lambda: store.get("k", max_age=1) and store.cache.hits)


def test_certificate_expiration_is_reported(tmp_path: Path, certificates: TlsOptions) -> None:
    (port,) = free_ports(1)
    node = Kvd(tmp_path / "node", *tls_flags(certificates), f"--http-port={port}")
    node.tls = authority().client

    def days_left() -> int:
        page = fetch_metrics(port, authority().client)
        name = "kvd_certificate_expiration_timestamp_seconds "
        (line,) = (line for line in page.splitlines() if line.startswith(name))
        return int((float(line.removeprefix(name)) - time()) // 86400)

    with node:
        assert days_left() == 1  # issued for two days, and rounded down
        assert b"the certificate expires soon; renew it (days left: 1)" in node.ctl("health")
        names = "DNS:localhost,IP:127.0.0.1,IP:::1"
        renewed = authority().issue("renewed", "/CN=localhost", names, days=20)
        for name in ("key", "cert"):
            shutil.copy(getattr(renewed, name), getattr(certificates, name))
        assert days_left() == 19
        assert b"expires" not in node.ctl("health")


def test_reported_certificate_is_in_use_on_idle_ports(
    tmp_path: Path, certificates: TlsOptions, untrusted_authority: Authority
) -> None:
    """No TLS client connects between a good renewal and a bad one."""
    (port,), address = free_ports(1), f"unix://@{secrets.token_hex(8)}"
    listeners = (f"--listen={address}", "--listen=localhost", f"--http-port={port}")
    with Kvd(tmp_path / "node", *tls_flags(certificates), *listeners) as node:
        for name in ("ca", "key", "cert"):
            shutil.copy(getattr(untrusted_authority.server, name), getattr(certificates, name))
        assert b"keeps its old" not in kvctl("health", "--timeout=60", server=address).stdout
        Path(certificates.key).write_text("damaged")
        node.tls = untrusted_authority.client
        assert b"keeps its old certificate" in node.ctl("health")
        assert "kvd_requests_total" in fetch_metrics(port, node.tls)
        assert "continuing with the previous certificates" in node.stop()


@pytest.mark.deep
def test_tls_is_enabled_without_downtime(tmp_path: Path, certificates: TlsOptions) -> None:
    cluster = Cluster(tmp_path)
    before = {node: node.options for node in cluster.nodes.values()}

    def restart_each(store: kvstore.Store, *options: str) -> None:
        """Do a rolling restart, and write during and after each node's downtime."""
        for node, node_options in before.items():
            node.stop()
            store.put("k", "meanwhile")
            node.options = (*node_options, *tls_flags(certificates), *options)
            node.start()
            store.put("k", "afterwards")

    tls = authority().client
    with cluster:
        with kvstore.connect(cluster.servers, timeout=60) as store:
            restart_each(store, "--tls-optional")
        for node in cluster.nodes.values():
            node.tls = tls
        with kvstore.connect(cluster.servers, tls=tls, timeout=60) as store:
            restart_each(store)
        with (
            kvstore.connect(cluster.servers, timeout=60) as store,
            pytest.raises(PermissionDeniedError, match="use TLS"),
        ):
            store.get("k")


def fetch_metrics(port: int, tls: TlsOptions) -> str:
    """Return a node's metrics, which need no client certificate."""
    context = ssl.create_default_context(cafile=tls.ca)
    with urlopen(f"https://localhost:{port}/metrics", context=context, timeout=10) as response:
        return str(response.read().decode())


def test_metrics_over_https(
    tmp_path: Path, certificates: TlsOptions, untrusted_authority: Authority
) -> None:
    (port,) = free_ports(1)
    with Kvd(tmp_path / "node", *tls_flags(certificates), f"--http-port={port}"):
        assert "kvd_requests_total" in fetch_metrics(port, authority().client)
        for name in ("ca", "key", "cert"):
            shutil.copy(getattr(untrusted_authority.server, name), getattr(certificates, name))
        assert "kvd_requests_total" in fetch_metrics(port, untrusted_authority.client)


def test_node_without_tls_cannot_join(tmp_path: Path, certificates: TlsOptions) -> None:
    cluster = Cluster(tmp_path, count=2)
    first, second = cluster.nodes.values()
    first.options += tuple(tls_flags(certificates))
    with cluster.killed_at_end():
        first.launch()
        second.launch()
        first.wait_for(f"waiting for localhost:{second.port}: .*offers no TLS")
        second.wait_for(f"waiting for localhost:{first.port}: .*it uses TLS")


def test_certificate_for_other_name_is_rejected(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, count=2)
    first, second = cluster.nodes.values()
    first.options += tuple(tls_flags(authority().server))
    second.options += tuple(tls_flags(authority().issue("other", "/CN=host2", "DNS:host2")))
    with cluster.killed_at_end():
        first.launch()
        second.launch()
        first.wait_for(
            f"localhost:{second.port}: its certificate is not for 'localhost'.* --advertise"
        )


@pytest.mark.deep
def test_failed_promotion_names_certificate(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    first = Kvd(tmp_path / "node-1", "--id=1", *tls_flags(authority().server))
    first.tls = authority().client
    other = tls_flags(authority().issue("other", "/CN=host2", "DNS:host2"))
    with first, first.operator(timeout=5) as operator:
        operator.add_member(f"localhost:{port}")
        new = Kvd(tmp_path / "node-2", "--id=2", f"--peers=1@{first.server}", *other, port=port)
        with (
            new.launched(),
            pytest.raises(NodeBusyError, match="certificate is not for 'localhost'"),
        ):
            operator.promote_member(2)


def test_policy_for_certificates(tmp_path: Path, certificates: TlsOptions) -> None:
    policy = tmp_path / "policy.toml"
    policy.write_text(
        """[[allow]]
operations = ["read", "write", "status"]
certificates = ["CN=alice,O=Example"]
"""
    )
    bob = authority().issue("bob", "/O=Example/CN=bob")
    options = (*tls_flags(certificates), "--tls-anonymous", f"--initial-policy={policy}")
    node = Kvd(tmp_path / "node", *options)
    node.tls = authority().client
    with node, kvstore.connect(node.server, tls=node.tls, exactly_once=False) as alice:
        alice.put("k", "v")
        assert alice.get("k", consistency="lease").value == b"v"
        for tls, caller in (
            (bob, "CN=bob,O=Example"),
            (TlsOptions(ca=certificates.ca), "a caller without a name"),
        ):
            with (
                kvstore.connect(node.server, tls=tls) as store,
                pytest.raises(PermissionDeniedError, match=caller),
            ):
                store.get("k", consistency="lease")


@pytest.fixture
def options(realm: Realm, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> tuple[str, ...]:
    """Return the options of a node that serves only alice."""
    for name, value in os.environ.items():
        if name.startswith("KRB5"):
            monkeypatch.setitem(ENVIRONMENT, name, value)
    policy = tmp_path / "policy.toml"
    policy.write_text(f'[[allow]]\noperations = ["read", "write"]\nprincipals = ["{ALICE}"]\n')
    return f"--keytab={realm.directory}/keytab", f"--initial-policy={policy}"


def test_kerberos_ticket_identifies_caller(
    tmp_path: Path, realm: Realm, options: tuple[str, ...]
) -> None:
    with Kvd(tmp_path / "node", *options) as node:
        with kvstore.connect(node.server, auth="kerberos") as store:
            store.put("k", "v")
            assert store.get("k", consistency="lease").value == b"v"
        assert node.ctl("--auth=kerberos", "get", "k") == b"v\n"
        result = kvctl("get", "k", server=node.server)
        assert result.returncode == ExitCode.DENIED
        with (
            realm.acting_as("host/localhost"),
            kvstore.connect(node.server, auth="kerberos") as store,
            pytest.raises(PermissionDeniedError, match="host/localhost@"),
        ):
            store.get("k")


def test_kerberos_over_tls(tmp_path: Path, options: tuple[str, ...]) -> None:
    node = Kvd(tmp_path / "node", *options, *tls_flags(authority().server), "--tls-anonymous")
    with node:
        trust = f"--tls-ca={authority().file}"
        result = kvctl(trust, "--auth=kerberos", "put", "k", "v", server=node.server)
        assert result.returncode == 0, result.stderr
        assert kvctl(trust, "get", "k", server=node.server).returncode == ExitCode.DENIED


def test_kerberos_errors_suggest_a_fix(tmp_path: Path, options: tuple[str, ...]) -> None:
    with Kvd(tmp_path / "node", *options) as node:
        empty = f"FILE:{tmp_path}/none"
        result = kvctl("--auth=kerberos", "get", "k", server=node.server, KRB5CCNAME=empty)
        assert (result.returncode, result.stderr.count(b"\n")) == (ExitCode.DENIED, 1)
        assert b"kinit" in result.stderr
    code, error = Kvd(tmp_path / "other", f"--keytab={tmp_path}/none").run_to_exit()
    assert (code, error.count("\n")) == (1, 1)
    assert f"{tmp_path}/none" in error
