"""A policy on TCP without TLS causes warnings, which do not change any exit code."""

from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from kvstore.kvctl.base.exit_codes import ExitCode
from kvstore.kvd.local_cluster.directory import create_certificates
from tests.kvstore.cluster import Kvd, kvctl, run_until_exit_code, started
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster
from tests.support.environment.network_namespaces import command

WARNING = b"require TLS, or let clients use only Unix sockets"
POLICY = b'[[allow]]\noperations = ["read"]\n'
TCP = "--listen=tcp://127.0.0.1:0"
TLS = f"{TCP} --tls-cert=tls/node.crt --tls-key=tls/node.key --tls-ca=tls/ca.crt"


@pytest.mark.deep
@pytest.mark.parametrize(
    ("engine", "options", "count"),
    [
        ("raft", "", 0), ("raft", TCP, 1), ("raft", TLS, 0), ("raft", f"{TLS} --tls-optional", 1),
        ("raft", "--http-port=127.0.0.1:0", 1),
        ("etcd", TCP, 1),
    ],
    ids=["socket", "tcp", "tls", "optional-tls", "http", "etcd"],
)  # fmt: skip
def test_operator_on_socket_is_warned(
    tmp_path: Path, engine: str, options: str, count: int
) -> None:
    create_certificates(tmp_path / "tls")
    with ExitStack() as stack:
        server = f"unix://{stack.enter_context(TemporaryDirectory())}/socket"  # a short path
        storage = "--data-dir=data"
        if engine == "etcd":
            storage = f"--engine=etcd://{stack.enter_context(EtcdCluster(tmp_path)).endpoints[0]}"
        words = command("kvd"), "--no-rpcbind", storage, f"--listen={server}", *options.split()
        node = stack.enter_context(started(*words, cwd=tmp_path))
        stack.callback(node.wait)
        stack.callback(node.terminate)
        assert any("ready at" in line for line in node.stdout or ())
        assert WARNING not in kvctl("health", server=server).stderr
        for result in (
            kvctl("policy", "set", "-", server=server, stdin=POLICY),
            kvctl("policy", "edit", "-o", "json", server=server, VISUAL="sed -i s/read/write/"),
            run_until_exit_code(0, lambda: kvctl("health", server=server)),
        ):
            assert (result.returncode, result.stderr.count(WARNING)) == (0, count), result


def test_initial_policy_that_hides_the_status_causes_warnings(tmp_path: Path) -> None:
    (policy := tmp_path / "policy.toml").write_bytes(POLICY)
    with Kvd(tmp_path / "node", f"--initial-policy={policy}") as node:
        for text in (POLICY.decode(), "# allows nothing"):
            node.set_policy(text)
            health = kvctl("health", server=node.server)
            assert (health.returncode, WARNING in health.stderr) == (ExitCode.DENIED, True), health
        node.process.terminate()
        assert WARNING.decode() in node.process.communicate()[1]
