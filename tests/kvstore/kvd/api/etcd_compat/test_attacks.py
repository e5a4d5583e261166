"""Attacks on the HTTP port of a leader, while an honest client writes there."""

import http.client
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

import pytest

import kvstore
from kvstore.kvd.access.accounts import hash_password
from kvstore.kvd.server.event_loop import raise_connection_limit
from tests.kvstore.cluster import Kvd, fetch, resident_memory
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import directory_in_memory
from tests.kvstore.kvd.api.etcd_compat.attacks import ATTACKS, LARGE_KEY, SMALL_KEYS, Attacker
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster, encode, post
from tests.support.plugins.machine import require

pytestmark = pytest.mark.deep

MAX_GROWTH = {"stranger": 50 << 20, "tenant": 300 << 20}
"""Bytes by which the leader may grow. SECURITY.md has these numbers."""

PUTS_AFTERWARDS = 30
"""Puts after the attacker has sent everything. Each lets the leader work on it for a while."""

ACCOUNT = """
[[account]]
name = "{0}"
password = "{1}"

[[allow]]
accounts = ["{0}"]
operations = ["read", "write", "lease"]
prefixes = ["{0}/"]
"""


class Target(NamedTuple):
    """A leader, its HTTP port, and the tokens of the accounts."""

    node: Kvd
    port: int
    tokens: dict[str, str]


@pytest.fixture(scope="module")
def target() -> Iterator[Target]:
    raise_connection_limit()
    # A slow disk would cause elections of its own.
    require("large /dev/shm")
    with directory_in_memory() as directory, ApiCluster(Path(directory)) as cluster:
        with kvstore.connect(cluster.servers, timeout=60) as store:
            store.put(LARGE_KEY, bytes(1_000_000))
            for start in range(0, SMALL_KEYS, 125):
                txn = store.txn()
                for number in range(start, start + 125):
                    txn.then.put(f"other/small/{number}", "v")
                txn.commit()
        leader = cluster.leader()
        node, port = cluster.nodes[leader], int(cluster.endpoints[leader - 1].rpartition(":")[2])
        names = "app", "other"
        node.set_policy("".join(ACCOUNT.format(name, hash_password("secret")) for name in names))
        logins = {name: encode({"name": name, "password": "secret"}) for name in names}
        tokens = {
            name: post(port, "auth/authenticate", login).value["token"]
            for name, login in logins.items()
        }
        yield Target(node, port, tokens)


def peak_memory(pid: int) -> int:
    (size,) = re.findall(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{pid}/status").read_text())
    return int(size) * 1024


@pytest.mark.parametrize("attack", ATTACKS)
@pytest.mark.parametrize("caller", MAX_GROWTH)  # strangers first, before there is memory to reuse
def test_attack_harms_nobody_else(
    target: Target, attack: Callable[[Attacker], None], caller: str
) -> None:
    node, port, tokens = target
    pid, term = node.process.pid, node.status_reply().header.term
    Path(f"/proc/{pid}/clear_refs").write_text("5")  # resets the peak (proc(5))
    memory = resident_memory(pid)

    def put() -> None:
        client.request(
            "POST", "/v3/kv/put", encode({"key": b"app/k"}), {"Authorization": tokens["app"]}
        )
        with client.getresponse() as response:
            assert response.status == 200, response.read()
            response.read()

    with (
        closing(http.client.HTTPConnection("localhost", port, timeout=60)) as client,
        Attacker(port, tokens["other"] if caller == "tenant" else "") as attacker,
        ThreadPoolExecutor(1) as pool,
    ):
        put()
        sending = pool.submit(attack, attacker)
        while not sending.done():
            put()
        sending.result()
        for _ in range(PUTS_AFTERWARDS):
            put()
        assert fetch(port, "/livez")[0] == 200
        assert peak_memory(pid) - memory < MAX_GROWTH[caller]
    assert node.status_reply().header.term == term
