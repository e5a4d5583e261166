"""`etcdctl` as a client of three nodes."""

import re
import shutil
from pathlib import Path

import pytest

from kvstore.kvd.access.policy import Operation
from tests.kvstore.cluster import ENVIRONMENT, Server, run, started, tls_flags, within
from tests.kvstore.kvd.api.etcd_compat.json_calls import policy
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, ApiNode, encode, post
from tests.support.environment.certificates import authority

pytestmark = pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")


def test_keys(cluster: ApiCluster) -> None:
    assert cluster.ctl("put", "a/1", "one") == "OK\n"
    assert cluster.ctl("put", "a/2", stdin="two") == "OK\n"
    assert cluster.ctl("get", "--prefix", "a/") == "a/1\none\na/2\ntwo\n"
    assert (
        cluster.ctl("get", "--prefix", "a/", "--order=DESCEND", "--keys-only") == "a/2\n\na/1\n\n"
    )
    assert cluster.ctl("del", "--prev-kv", "a/1") == "1\na/1\none\n"
    text = 'value("a/2") = "two"\n\nput a/3 three\nget a/3\n\nput a/3 four\n\n'
    assert cluster.ctl("txn", stdin=text) == "SUCCESS\n\nOK\n\na/3\nthree\n"


def test_leases(cluster: ApiCluster) -> None:
    _, lease, *_ = cluster.ctl("lease", "grant", "60").split()  # "lease ID granted with ..."
    cluster.ctl("put", "--lease", lease, "leased", "x")
    assert "attached keys([leased])" in cluster.ctl("lease", "timetolive", "--keys", lease)
    assert "keepalived with TTL(60)" in cluster.ctl("lease", "keep-alive", "--once", lease)
    assert lease in cluster.ctl("lease", "list")
    assert "revoked" in cluster.ctl("lease", "revoke", lease)
    assert cluster.ctl("get", "leased") == ""


def test_lock_and_election(cluster: ApiCluster) -> None:
    assert cluster.ctl("lock", "one", "echo", "held") == "held\n"
    with started("etcdctl", "lock", "two", env=cluster.environment) as holder:
        assert holder.stdout.readline().startswith("two/")
        with started("etcdctl", "lock", "two", env=cluster.environment) as waiter:
            get_keys = ("get", "--prefix", "two/", "--keys-only")
            assert within(60, lambda: len(cluster.ctl(*get_keys).split()) == 2)
            holder.terminate()
            assert waiter.stdout.readline().startswith("two/")
    with started("etcdctl", "elect", "boss", "me", env=cluster.environment) as leader:
        assert re.fullmatch(r"boss/[0-9a-f]+\n", leader.stdout.readline())
        assert leader.stdout.readline() == "me\n"


def test_all_nodes_accept_a_token(cluster: ApiCluster) -> None:
    node = cluster.nodes[1]
    node.set_policy(policy("secret"))
    try:
        assert cluster.ctl("--user=app:secret", "put", "app/a", "1") == "OK\n"
        assert cluster.ctl("--user=app:secret", "get", "app/a") == "app/a\n1\n"
        assert cluster.ctl("--user=app:secret", "lock", "app/lock", "echo", "held") == "held\n"
        for arguments in ("--user=app:wrong", "get", "app/a"), ("get", "app/a"):
            assert run("etcdctl", *arguments, env=cluster.environment).returncode != 0
        ports = [int(endpoint.rpartition(":")[2]) for endpoint in cluster.endpoints]
        login = encode({"name": "app", "password": "secret"})
        token = post(ports[0], "auth/authenticate", login).value["token"]
        key = encode({"key": b"app/a"})
        responses = [post(port, "kv/range", key, Authorization=token) for port in ports]
        assert [response.value["count"] for response in responses] == [1, 1, 1]
    finally:
        # Allow everything again, since other tests use this cluster without an account.
        node.set_policy(f"[[allow]]\noperations = {[*map(str, Operation)]}")


def test_certificates(tmp_path: Path) -> None:
    tls = authority().client
    flags = (f"--cacert={tls.ca}", f"--cert={tls.cert}", f"--key={tls.key}")
    with ApiNode(tmp_path, *tls_flags(authority().server)) as node:
        command = ("etcdctl", f"--endpoints=localhost:{node.http_port}", *flags, "member", "list")
        process = run(*command, env=ENVIRONMENT | {"ETCDCTL_API": "3"})
    assert f"https://localhost:{node.http_port}" in process.stdout, process


def test_members(cluster: ApiCluster) -> None:
    lines = cluster.ctl("member", "list").splitlines()
    urls = [f"http://{endpoint}" for endpoint in cluster.endpoints]
    assert [line.split(", ")[4] for line in lines] == urls  # column 4 is the client URL
    assert cluster.ctl("endpoint", "status").count(", true, ") == 1  # only one is the leader
    cluster.ctl("endpoint", "health")


@pytest.mark.deep
def test_watch_misses_nothing_while_nodes_fail(cluster: ApiCluster) -> None:
    with started("etcdctl", "watch", "w", "--rev=1", env=cluster.environment) as watch:
        for number, node in enumerate(cluster.nodes.values()):
            cluster.ctl("put", "w", f"{number}")
            assert [watch.stdout.readline() for _ in range(3)] == ["PUT\n", "w\n", f"{number}\n"]
            node.kill()
            node.start()
            # etcdctl does not repeat a put, so wait until each node can reach a leader.
            for member in cluster.nodes.values():
                Server(member.server).ctl("get", "w")
