"""kvd behind etcd's two proxies."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import kvstore
from tests.kvstore.cluster import run
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, program
from tests.support.environment.ports import free_ports


@contextmanager
def proxy(kind: str, etcd: EtcdCluster, directory: Path) -> Iterator[str]:
    """Run `etcd KIND`, and yield the option that points kvd at it."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    words = [kind, "start", f"--endpoints={etcd.endpoints[0]}", f"--listen-addr={address}"]
    with subprocess.Popen([program("etcd"), *words], cwd=directory) as process:
        try:
            yield f"--engine=etcd://{address}"
        finally:
            process.kill()


def test_grpc_proxy_is_refused(etcd: EtcdCluster, tmp_path: Path) -> None:
    with proxy("grpc-proxy", etcd, tmp_path) as engine:
        result = run("kvd", engine, "--port=0", "--no-rpcbind")
    assert result.returncode == 1
    assert "etcd grpc-proxy is not supported" in result.stderr


def test_tcp_gateway_works(etcd: EtcdCluster, tmp_path: Path) -> None:
    with (
        proxy("gateway", etcd, tmp_path) as engine,
        EtcdKvd(etcd, engine) as node,
        kvstore.connect(node.server, timeout=60) as store,
    ):
        store.lease_keepalive(store.lease_grant(600).lease)
