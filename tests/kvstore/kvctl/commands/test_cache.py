"""`kvctl cache`, and `kvctl get` from shared memory."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from kvstore._generated import kv
from kvstore.hotcache.segments import boot_clock
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.client.shared_keys import SharedKeys
from tests.kvstore.cluster import kvctl, python
from tests.kvstore.kvctl.scripted_server import item, serving, status_fields

pytestmark = pytest.mark.core

COUNTERS = {
    "cache_hits": 70,
    "cache_misses": 3,
    "cache_fallbacks": 5,
    "cache_newer": 4,  # `kvctl cache` does not print this one
    "calls_get": 9,  # does not concern shared memory
}


@pytest.fixture
def shared_keys() -> Iterator[SharedKeys]:
    """Yield the shared memory of the scripted server."""
    with SharedKeys(cluster=1, number=1) as keys:
        yield keys


@pytest.fixture
def server(shared_keys: SharedKeys) -> Iterator[str]:
    reply = status_fields(
        counters=COUNTERS, cache_segment=shared_keys.name, cache_proof=shared_keys.segment.proof
    )
    with serving({"STATUS": reply, "GET": item(b"k", b"from-node")}) as (address, _):
        yield address


# ---------------------------------------------------------------------- get


@pytest.mark.parametrize("consistency", ["lease", "serializable"])
def test_verbose_get_names_shared_memory(
    shared_keys: SharedKeys, server: str, consistency: str
) -> None:
    shared_keys.put(b"k", b"shared")
    result = kvctl("get", "k", f"--consistency={consistency}", "-v", server=server)
    assert (result.stdout, result.returncode) == (b"shared\n", 0)
    assert result.stderr.startswith(b"kvctl: from the shared memory of node 1, at most")
    not_verbose = kvctl("get", "k", f"--consistency={consistency}", server=server)
    assert (not_verbose.stdout, not_verbose.stderr) == (b"shared\n", b"")


def test_max_age_needs_no_lease(shared_keys: SharedKeys, server: str) -> None:
    withdraw_lease(shared_keys)
    result = kvctl("get", "k", "--max-age=600", server=server, KVCTL_CONSISTENCY="lease")
    assert result.stdout == b"shared\n"
    assert kvctl("get", "k", "--max-age=0.001", server=server).stdout == b"from-node\n"


@pytest.mark.parametrize("read", ["", "--prefix", "--count", "--prefix --sort-by=value"])
def test_max_age_contradicts_a_strong_read(server: str, read: str) -> None:
    result = kvctl("get", "k", "--max-age=1", "--consistency=l", *read.split(), server=server)
    assert result.returncode == 2
    assert b"omit the consistency or the maximum age" in result.stderr


def test_get_of_missing_key_in_shared_memory(shared_keys: SharedKeys, server: str) -> None:
    shared_keys.put(b"k", None)
    result = kvctl("get", "k", "--consistency=lease", server=server)
    assert (result.stdout, result.stderr, result.returncode) == (b"", b"kvctl: no such key\n", 1)


def withdraw_lease(shared_keys: SharedKeys) -> None:
    shared_keys.put(b"k", b"shared")
    shared_keys.writer.published.set_lease(0)


def stop_heartbeats(shared_keys: SharedKeys) -> None:
    shared_keys.put(b"k", b"shared")
    shared_keys.writer.published.set_alive(boot_clock() - 1)
    shared_keys.writer.published.set_lease(0)


@pytest.mark.core(False)
@pytest.mark.parametrize(
    ("options", "prepare", "reason"),
    [
        (["--consistency=lease"], None, "not cached yet: the key has just changed"),
        (["--consistency=lease"], withdraw_lease, "not cached yet: node 1 pauses its cache"),
        (["--consistency=lease"], stop_heartbeats, "the shared memory of node 1 is not up to date"),
        ([], None, "linearizable reads do not use shared memory"),
        (["--consistency=lease", "--rev=3"], None, "shared memory has no old revisions"),
    ],
)
def test_verbose_get_explains_call_to_node(
    shared_keys: SharedKeys, server: str, options: list[str], prepare: Any, reason: str
) -> None:
    if prepare is not None:
        prepare(shared_keys)
    result = kvctl("get", "k", "-v", *options, server=server)
    assert (result.stdout, result.returncode) == (b"from-node\n", 0)
    assert result.stderr.decode().startswith(f"kvctl: from a node: {reason}")


@pytest.mark.parametrize(
    ("properties", "cause"),
    [({}, "is not the leader"), ({"engine": "etcd 3.5.1"}, "keeps its data in etcd")],
)
def test_verbose_get_says_why_node_has_no_lease(
    shared_keys: SharedKeys, properties: dict[str, str], cause: str
) -> None:
    withdraw_lease(shared_keys)
    reply = status_fields(
        cache_segment=shared_keys.name, cache_proof=shared_keys.segment.proof, **properties
    ) | {"role": kv.KV_FOLLOWER, "leader": kv.kv_node(id=2, address="")}
    with serving({"STATUS": reply, "GET": item(b"k", b"from-node")}) as (server, _):
        result = kvctl("get", "k", "-v", "--consistency=lease", server=server)
    assert f"node 1 {cause}; pass max_age=1" in result.stderr.decode()


def test_get_from_node_without_shared_memory() -> None:
    with serving({"STATUS": status_fields(), "GET": item(b"k", b"from-node")}) as (server, _):
        result = kvctl("get", "k", "-v", "--consistency=serializable", server=server)
    assert result.stdout == b"from-node\n"
    assert b"node 1 shares no hot keys" in result.stderr


PRINT_CACHE_MODULES = """
import re, sys
from kvstore.kvctl.main import PROGRAM
assert PROGRAM.run(["--server", sys.argv[1], "get", "k", *sys.argv[2:]]) == 0
print(*[name for name in sys.modules if re.search("hotcache|cache_writer|_ipc$", name)])
"""


@pytest.mark.parametrize("options", [[], ["--consistency=lease"]])
def test_get_without_cache_imports_no_cache_modules(options: list[str]) -> None:
    with serving({"STATUS": status_fields(), "GET": item(b"k", b"from-node")}) as (server, _):
        result = python(PRINT_CACHE_MODULES, server, *options)
    assert (result.stdout, result.returncode) == ("from-node\n\n", 0)


# ---------------------------------------------------------------------- cache


def test_cache_prints_reported_counters(server: str) -> None:
    (counters,) = json.loads(kvctl("cache", "-o", "json", server=server).stdout)
    assert counters == {
        "server": server,
        "node_id": 1,
        "hits": 70,
        "misses": 3,
        "fallbacks": 5,
        "fills": None,
        "evictions": None,
        "repairs": None,
        "entries": None,
        "slots": None,
        "semaphore_error": None,
        "error": "",
    }
    titles, row = kvctl("cache", server=server).stdout.split(b"\n")[:2]
    assert titles.split()[:3] == [b"SERVER", b"NODE", b"ID"]
    assert row.split()[:4] == [server.encode(), b"1", b"70", b"3"]


@pytest.mark.timed
def test_cache_of_unreachable_server_fails() -> None:
    result = kvctl("cache", "--timeout=1", server="localhost:1")
    _, row = result.stdout.splitlines()
    assert ({*row.split()}, result.returncode) == ({b"localhost:1", b"-"}, ExitCode.UNAVAILABLE)
