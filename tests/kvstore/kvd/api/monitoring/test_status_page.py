"""/ and /status.json over real sockets, and who may see key names."""

import asyncio
import json
import os
import re
import socket
import time
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from prometheus_client import generate_latest

import kvstore
from kvstore._generated import kv
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.segments import open_reader
from kvstore.kvd.access.policy import Operation, Policy, Rule
from kvstore.kvd.api.monitoring.prometheus import NodeMetrics
from kvstore.kvd.api.monitoring.routes import HttpPages
from kvstore.kvd.api.monitoring.status_page import hot_keys, overview
from kvstore.kvd.api.monitoring.status_page.overview import Lag, MemberProgress, WriteRate
from kvstore.kvd.api.monitoring.status_page.pages import StatusPages
from kvstore.kvd.engine.errors import no_quorum_error
from kvstore.kvd.engine.results import MemberView
from kvstore.kvd.mvcc.command_results import PutDone
from kvstore.kvd.service import recent_changes, status
from kvstore.kvd.service.health import ProcessHealth
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import TlsOptions
from rpcgen_py.runtime.tls.session import TlsContexts
from rpcgen_py.runtime.wire.address import parse_address
from tests.kvstore.changes import put_op
from tests.kvstore.client.shared_keys import MAX_UNREPORTED_HITS, SharedKeys
from tests.kvstore.cluster import Cluster, tls_flags, within
from tests.kvstore.kvd.api.http.client import LoopbackServer
from tests.kvstore.kvd.service.fake_node import FakeNode, call_service, fake_segment
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import NOBODY

HOSTILE = b"<script>alert(1)</script>"
BOTH_KEYS = {HOSTILE.decode(), "plain"}


@pytest.fixture(autouse=True)
def stopped_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeze the clock, so that no change ages out."""
    monkeypatch.setattr(recent_changes, "monotonic", lambda: 0.0)


@asynccontextmanager
async def serving(
    node: FakeNode | None, policy: Policy | None = None, tls: TlsContexts | None = None
) -> AsyncIterator[int]:
    """Serve a node's status pages. If `node` is None, act as a node that is still starting."""
    health = ProcessHealth()
    pages = StatusPages(health)
    if node is not None:
        health.set_serving(node)
        service = KvService(node)
        pages.attach_engine(node, service)
        node.result = PutDone(7, None)
        for key in BOTH_KEYS:
            await call_service(service, "KV_PUT", put=put_op(key.encode()))
        service.policy = policy or service.policy
    site = HttpPages(health, {"/": pages.page, "/status.json": pages.data})
    http = LoopbackServer(site.handle)
    try:
        yield (await http.listen(parse_address("tcp://127.0.0.1:0"), tls)).port
    finally:
        await http.stop()


async def get(
    port: int,
    path: str = "/status.json",
    *headers: str,
    uid: int = 0,
    tls: TlsContexts | None = None,
) -> tuple[str, bytes]:
    """Return the headers and the body of a page. If `uid` is set, request it as that user."""
    host = (
        [] if any(header.startswith("Host:") for header in headers) else [f"Host: localhost:{port}"]
    )
    lines = [f"GET {path} HTTP/1.1", *host, *headers, "Connection: close", "", ""]
    sock = socket.socket()
    sock.setblocking(False)
    if uid:
        os.fchown(sock.fileno(), uid, uid)  # as if this user had created it
    await asyncio.get_running_loop().sock_connect(sock, ("127.0.0.1", port))
    context = None if tls is None else tls.current()
    name = None if tls is None else "localhost"
    reader, writer = await asyncio.open_connection(sock=sock, ssl=context, server_hostname=name)
    writer.write("\r\n".join(lines).encode())
    head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    writer.close()
    await writer.wait_closed()
    assert head.startswith(b"HTTP/1.1 200 "), head
    return f"{head.decode()}\r\n", body


async def data(port: int, *headers: str, **options: Any) -> Any:
    return json.loads((await get(port, "/status.json", *headers, **options))[1])


@pytest.fixture
def node() -> Iterator[FakeNode]:
    """Yield a node with two keys that are read continuously."""
    with SharedKeys() as shared:
        keys = (HOSTILE, b"plain")
        for key in keys:
            shared.put(key, b"value")
        node = FakeNode()
        node.segment = fake_segment(shared.name)
        with shared.read_often(*keys):
            yield node


async def shows_keys(port: int, *headers: str, names: set[str], **options: Any) -> bool:
    """Wait until the page shows exactly these keys, and return whether it does."""
    hidden_count = len(BOTH_KEYS) - len(names)  # `serving` has put each key once
    deadline = time.monotonic() + 20
    while time.monotonic() < deadline:
        status_data = await data(port, *headers, **options)
        keys, changes = status_data["hot_keys"]["keys"], status_data["changes"]["keys"]
        assert {row["prefix"] for row in changes} == names
        assert status_data["changes"]["hidden_per_second"] == hidden_count / recent_changes.MAX_AGE
        if keys is not None and {key["key"] for key in keys} == names:
            return True
        await asyncio.sleep(0.1)
    return False


async def test_data_of_a_follower() -> None:
    node = FakeNode(node_id=2, leader=1)
    node.unreachable = {1}
    await call_service(KvService(node), "KV_GET")
    async with serving(node) as port:
        status_data = await data(port)
        assert status_data == await data(port), "the data was not cached"
    assert (status_data["node_id"], status_data["role"], status_data["address"]) == (
        2,
        "follower",
        "host2:9001",
    )
    assert status_data["leader"] == {"node_id": 1, "address": "host1:9001", "page": ""}
    members = [
        (member["node_id"], member["role"], member["reachable"])
        for member in status_data["members"]
    ]
    assert members == [(1, "leader", False), (2, "follower", True), (3, "learner", True)]
    problems = {
        (problem["severity"], problem["kind"], problem["node_id"])
        for problem in status_data["problems"]
    }
    assert problems == {
        ("error", "no_space", 2),
        ("error", "unreachable", 1),
        ("note", "learner", 3),
    }
    # These values are hard-coded in `FakeNode`.
    assert (status_data["keys"], status_data["revision"], status_data["disk"]["free_bytes"]) == (
        8,
        9,
        1 << 40,
    )
    assert status_data["memory_bytes"] > 1 << 20


async def test_candidate_has_one_role(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode(node_id=2, leader=0)
    candidate = replace(node.status(), role=kv.KV_CANDIDATE)
    monkeypatch.setattr(node, "status", lambda: candidate)
    async with serving(node) as port:
        status_data = await data(port)
    assert status_data["role"] == {m["node_id"]: m["role"] for m in status_data["members"]}[2]
    assert status_data["role"] == "candidate"


def fields(value: Any) -> set[str]:
    """Return the names of all fields, including those of nested objects."""
    if isinstance(value, list):
        return set().union(*map(fields, value))
    if not isinstance(value, dict):
        return set()
    return set(value) | set().union(*map(fields, value.values()))


async def test_all_fields_are_documented(node: FakeNode) -> None:
    text = (Path(__file__).parents[5] / "docs/operations/status-page.md").read_text()
    await call_service(KvService(node), "KV_GET")
    async with serving(node) as port:
        assert await shows_keys(port, names=BOTH_KEYS)
        status_data = await data(port)
    hot_key_fields = {"heat", "namespace", "key", "value_bytes", "mod_revision"}
    assert status_data["hot_keys"]["keys"]
    names = fields(status_data) - hot_key_fields - set(status_data["requests"]["procedures"])
    missing = {name for name in names if f"`{name}`" not in text}
    assert not missing


async def test_starting_node_gives_the_reason() -> None:
    async with serving(None) as port:
        status_data = await data(port)
    assert status_data["state"] == "opening its ports"
    assert status_data["problems"][0]["message"] == "This node is not ready: opening its ports."


async def test_content_security_policy_allows_only_own_script() -> None:
    async with serving(FakeNode()) as port:
        head, page = await get(port, "/")
    (policy,) = re.findall(r"Content-Security-Policy: (.*)\r", head)
    for element in ("script", "style"):
        (content,) = re.findall(rf"<{element}>(.*?)</{element}>".encode(), page, re.DOTALL)
        assert f"{element}-src 'sha256-{b64encode(sha256(content).digest()).decode()}'" in policy
    assert "default-src 'none'" in policy
    assert "frame-ancestors 'none'" in policy
    assert "unsafe" not in policy
    for header in ("X-Content-Type-Options: nosniff", "Cache-Control: no-store"):
        assert header in head
    # The page loads nothing from other hosts, and data cannot become markup.
    assert not re.search(rb"\bon\w+=|innerHTML|https?://(?!www.w3.org)", page)


async def test_own_user_sees_names_of_keys(node: FakeNode) -> None:
    async with serving(node) as port:
        assert await shows_keys(port, names=BOTH_KEYS)
        assert await shows_keys(port, f"Host: 127.0.0.1:{port}", names=BOTH_KEYS)
        assert await shows_keys(port, "Host: [::1]", names=BOTH_KEYS)
        for header in (
            "Host: rebound.example",
            f"Host: localhost.example:{port}",
            "Host:",
            "X-Forwarded-For: 127.0.0.1",
            "forwarded: for=127.0.0.1",
            "Via: 1.1 proxy",
        ):
            status_data = await data(port, header)
            assert status_data["hot_keys"]["keys"] is status_data["changes"]["keys"] is None, header
            assert f"ssh -L {port}:127.0.0.1:{port} HOST" in status_data["hot_keys"]["why"]
            assert "plain" not in str(status_data)


async def test_slowly_read_key_is_listed_until_reads_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 0.0
    monkeypatch.setattr(hot_keys, "monotonic", lambda: now)

    async def keys_20_seconds_later() -> list[tuple[str, int]]:
        nonlocal now
        now += 20  # so long that the request waits for a new measurement
        return [(key["key"], key["heat"]) for key in (await data(port))["hot_keys"]["keys"]]

    with SharedKeys() as shared:
        shared.put(b"flag", b"on")
        shared.put(b"unread", b"")
        node = FakeNode()
        node.segment = fake_segment(shared.name)
        reader = open_reader(shared.name, prefix=cache_key_prefix(b""))
        async with serving(node) as port:
            for _ in range(2):
                assert all(reader.read_under_lease(b"flag") for _ in range(MAX_UNREPORTED_HITS))
                assert await keys_20_seconds_later() == [("flag", 0)]
                assert await keys_20_seconds_later() == [("flag", 0)]
            assert "flag" not in str(await data(port, "Via: 1.1 proxy"))
            assert await keys_20_seconds_later() == []


@pytest.mark.needs("other users")
async def test_other_local_users_see_no_names_of_keys(node: FakeNode) -> None:
    """Request the data as another user. This also covers a local proxy that adds no header."""
    async with serving(node) as port:
        status_data = await data(port, uid=NOBODY)
        assert status_data["hot_keys"]["keys"] is status_data["changes"]["keys"] is None
        assert await shows_keys(port, names=BOTH_KEYS)


async def test_certificate_owner_sees_readable_keys(
    node: FakeNode,
) -> None:
    may_read = Rule(
        frozenset({Operation.READ}),
        certificates=frozenset({"CN=alice,O=Example"}),
        spans=((b"p", b"q"),),
    )
    server = TlsContexts(authority().server, server_side=True)
    alice = TlsContexts(authority().client, server_side=False)
    bob = TlsContexts(authority().issue("bob", "/CN=bob"), server_side=False)
    async with serving(node, Policy([may_read]), server) as port:
        host = "Host: node1.example"
        assert await shows_keys(port, host, names={"plain"}, tls=alice)
        assert await shows_keys(port, host, names=set(), tls=bob)


POLICY = """
[[allow]]
certificates = ["CN=alice,O=Example"]
operations = ["write", "status"]

[[allow]]
certificates = ["CN=alice,O=Example"]
operations = ["read"]
prefixes = ["public"]
"""


@pytest.mark.deep
def test_data_of_a_cluster_with_tls_and_a_policy(tmp_path: Path) -> None:
    tls, policy = authority(), tmp_path / "policy.toml"
    policy.write_text(POLICY)
    cluster = Cluster(tmp_path, *tls_flags(tls.server), f"--initial-policy={policy}", count=2)
    ports = dict(zip(cluster.nodes, free_ports(2), strict=True))
    for number, member in cluster.nodes.items():
        member.options += (f"--http-port={ports[number]}",)

    def view(viewer: TlsOptions, number: int = 1) -> Any:
        contexts = TlsContexts(viewer, server_side=False)
        return asyncio.run(data(ports[number], "Host: node.example", tls=contexts))

    def follower_knows_leader(number: int) -> bool:
        """Return whether the node shows what only the leader can tell it."""
        status_data = view(stranger, number)
        pages = {f"https://localhost:{port}/" for port in ports.values()} - {status_data["page"]}
        lags = [member["lag_entries"] for member in status_data["members"]]
        return lags == [0, 0] and (status_data["leader"] or {}).get("page") in pages

    def alice_sees_changes() -> bool:
        for key in "public", "secret":
            store.put(key, "v")
        status_data = view(tls.client)
        assert "secret" not in str(status_data)
        changes = status_data["changes"]
        return changes["hidden_per_second"] > 0 and "public" in str(changes["keys"])

    stranger, bob = TlsOptions(ca=tls.file), tls.issue("bob", "/CN=bob")
    with cluster, kvstore.connect(cluster.nodes[1].server, tls=tls.client, timeout=60) as store:
        assert within(60, lambda: any(map(follower_knows_leader, ports)))
        assert within(60, alice_sees_changes)
        assert view(bob)["changes"]["keys"] == []
        status_data = view(stranger)
    assert status_data["changes"]["keys"] is status_data["hot_keys"]["keys"] is None
    assert "open https://127.0.0.1" in status_data["changes"]["why"]


def test_write_rate_follows_the_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    write_rate = WriteRate()
    for now, revision, expected in (
        (0, 1000, None),
        (2, 1100, 50),
        (3, None, None),  # the leader does not reply
        (4, 1400, 100),
        (7, 1400, 60),  # the first sample is too old
        (107, 1600, 2),
        (108, 1599, 0),
    ):
        monkeypatch.setattr(overview, "monotonic", lambda now=now: now)
        assert write_rate.update(revision) == expected


@pytest.mark.parametrize(("leader", "expected"), [(1, 0), (2, None), (None, None)])
async def test_write_rate_needs_a_leader(leader: int | None, expected: int | None) -> None:
    node = FakeNode(node_id=1, leader=leader)  # it cannot call another node
    node_overview = overview.Overview(node, KvService(node))
    rates = [(await node_overview.update())["writes_per_second"] for _ in range(2)]
    assert rates == [None, expected]


async def test_first_reply_has_the_last_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    now, timers = 0, list[Callable[[], None]]()
    for module in (overview, status):
        monkeypatch.setattr(module, "monotonic", lambda: now)
    node = FakeNode()
    service = KvService(node)
    # The node has no leader for some seconds, and then catches up.
    monkeypatch.setattr(node, "seconds_with_leader", lambda: now if now < 80 else max(now - 90, 0))
    with monkeypatch.context() as patch:
        patch.setattr(asyncio.get_running_loop(), "call_later", lambda _, call: timers.append(call))
        node_overview = overview.Overview(node, service)
        while now < 100:
            now += 1
            if not 80 <= now <= 91:
                node.state_machine.revision = 20 * now
            service.requests.latencies["KV_GET"].buckets[0] += 7
            timers.pop()()
    points = (await node_overview.update())["history"]
    assert [point["age_seconds"] for point in points] == [*range(59, -1, -1)]
    assert {point["per_second"] for point in points} == {7}
    assert [point["writes_per_second"] for point in points] == [20] * 39 + [None] * 14 + [20] * 7


def members(leader: int, quick: int, slow: int) -> list[MemberView]:
    """Return three members whose logs end at these indices."""
    return [
        MemberView(node_id, "", voter=True, reachable=True, match_index=last_index)
        for node_id, last_index in enumerate((leader, quick, slow), 1)
    ]


def test_lag_starts_when_member_had_all_entries(monkeypatch: pytest.MonkeyPatch) -> None:
    now = 100.0
    monkeypatch.setattr(overview, "monotonic", lambda: now)
    progress = MemberProgress()
    no_lag = Lag(entries=0, seconds=0)
    lags = progress.update(members(leader=10, quick=10, slow=2))
    assert lags == {1: no_lag, 2: no_lag, 3: Lag(entries=8, seconds=None)}
    now += 10
    lags = progress.update(members(leader=50, quick=45, slow=10))
    assert lags == {1: no_lag, 2: Lag(entries=5, seconds=10), 3: Lag(entries=40, seconds=10)}
    now += 1
    lags = progress.update(members(leader=60, quick=50, slow=10))
    assert lags == {1: no_lag, 2: Lag(entries=10, seconds=0), 3: Lag(entries=50, seconds=11)}


async def test_lag_is_unknown_until_member_acknowledges(monkeypatch: pytest.MonkeyPatch) -> None:
    node = FakeNode()
    monkeypatch.setattr(node, "members", lambda: members(leader=12, quick=5, slow=0))
    async with serving(node) as port:
        status_data = await data(port)
    assert [member["lag_entries"] for member in status_data["members"]] == [0, 7, None]
    metrics = generate_latest(NodeMetrics(node, KvService(node)).registry).decode()
    lags = re.findall(r'kvd_member_behind_entries\{node="(\d)"\} (\d+)', metrics)
    assert lags == [("1", "0"), ("2", "7")]


@pytest.mark.parametrize(
    ("entries", "text"),
    [(1, "1 entry"), (2000, "2,000 entries"), (None, "an unknown number of entries")],
)
def test_lag_is_singular_or_plural(entries: int | None, text: str) -> None:
    lags = {3: Lag(entries, seconds=10)}
    problems = overview.problems(FakeNode(), members(0, 0, 0), lags, replica=None)
    assert f"Node 3 is {text} behind the leader." in [problem.message for problem in problems]


def test_advice_to_check_members_only_if_majority_is_stopped() -> None:
    node = FakeNode(leader=None)
    node.state_machine.alarms = ()
    local_member, *peers = members(leader=0, quick=0, slow=0)
    stopped = [peer._replace(reachable=False) for peer in peers]
    rejecting = [
        peer._replace(is_partitioned=True, problem="it has other data") for peer in stopped
    ]

    def advice(*members: MemberView) -> str:
        problems = overview.problems(node, members, lags={}, replica=None)
        messages = [*(problem.message for problem in problems), str(no_quorum_error(members))]
        return " ".join(messages).lower()

    # Both the "no leader" problem and `no_quorum_error` give this advice.
    assert advice(local_member, *stopped).count("check that the") == 2
    assert "so do all reads but serializable ones" in advice(local_member, *stopped)
    assert "run: kvctl cluster start" in advice(local_member, *stopped)
    text = advice(local_member, peers[0], stopped[1])  # a majority can still elect a leader
    assert "no leader has been elected yet; cannot reach node 3" in text
    assert "check that the" not in text
    assert "repair" not in text
    text = advice(local_member, *rejecting)
    assert "cluster start" not in text
    assert "check that the" not in text
    assert text.count("it has other data") == 3  # a problem for each peer, and `no_quorum_error`
