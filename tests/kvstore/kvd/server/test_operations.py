"""Real nodes as operators see them: health, policies, messages, and the status page."""

from __future__ import annotations

import json
import os
import resource
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from typing import TYPE_CHECKING

import pytest

import kvstore
from kvstore._generated import kv
from tests.kvstore.cluster import ROOT, Cluster, Kvd, fetch, kvctl, run, within
from tests.kvstore.kvd.server.other_user import CALL_COUNT, NEW_MEMBER
from tests.kvstore.kvd.service.calls import PROCEDURES, arguments, header
from tests.support.environment.browser import chromium, console_messages, requested_urls
from tests.support.environment.ports import free_ports
from tests.support.plugins.machine import NOBODY, require
from tests.support.processes.fork_server import FORKED_PYTHON

if TYPE_CHECKING:
    from selenium.webdriver import Chrome

KVD_WITH_ENDLESS_LOG = """
import asyncio
from kvstore.kvd import entry_point
from kvstore.kvd.engine.cluster.node.node import Node
Node.open = lambda *_: asyncio.sleep(3600)
entry_point.kvd()
"""


def test_node_that_reads_its_log_is_shown_as_starting(tmp_path: Path) -> None:
    (http_port,) = free_ports(1)
    cluster = Cluster(tmp_path, count=2)
    first, second = cluster.nodes.values()
    first.options = (*first.options, f"--http-port={http_port}")

    def problems() -> str:
        return str(json.loads(fetch(http_port, "/status.json")[1])["problems"])

    with cluster:
        first.ctl("put", "k", "v")
        second.kill()
        second.program = [FORKED_PYTHON, "-c", KVD_WITH_ENDLESS_LOG]
        second.launch()
        assert within(60, lambda: "the link to it is down: it is still starting" in problems())
        # In a running cluster, --peers may name the id of a member that was replaced since.
        with Kvd(tmp_path / "new", "--id=3", f"--peers=7@{second.server}").launched() as new_node:
            new_node.wait_for(f"waiting for {second.server}: it is still starting")


def test_status_needs_no_free_descriptor(tmp_path: Path) -> None:
    (http_port,) = free_ports(1)
    with (
        Kvd(tmp_path, f"--http-port={http_port}").launched() as node,
        closing(HTTPConnection("127.0.0.1", http_port, timeout=60)) as http,
    ):

        def get(path: str) -> tuple[int, bytes]:
            http.request("GET", path)
            with http.getresponse() as response:
                return response.status, response.read()

        node.wait_until_ready()
        with node.calls() as client:
            client.KV_GET(arguments("KV_GET"))  # the node must accept both connections first
            get("/livez")
            _, hard_limit = resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE)
            resource.prlimit(node.process.pid, resource.RLIMIT_NOFILE, (3, hard_limit))
            paths = ("/", "/status.json", "/metrics", "/livez", "/readyz", "/health", "/version")
            assert {path: get(path)[0] for path in paths} == dict.fromkeys(paths, 200)
            status = client.KV_STATUS(arguments("KV_STATUS")).result.ok
        assert status.log_bytes > 0
        assert kv.kv_property("release", kvstore.__version__) in status.properties
        assert "Traceback" not in node.kill()


@pytest.mark.deep
def test_waiting_node_is_live_but_not_ready(tmp_path: Path) -> None:
    (http_port,) = free_ports(1)
    cluster = Cluster(tmp_path, count=2)
    first, second = cluster.nodes.values()
    first.options = (*first.options, f"--http-port={http_port}")
    with cluster.killed_at_end():
        first.launch()  # without waiting until it is ready
        first.wait_for(f"waiting for localhost:{second.port}")
        assert fetch(http_port, "/livez") == (200, "ok\n")
        status, reason = fetch(http_port, "/readyz")
        assert status == 503
        assert f"localhost:{second.port}" in reason
        assert fetch(http_port, "/metrics") == (200, "")
        with first.calls() as client:
            for procedure in PROCEDURES:
                # Every procedure needs the node, which is not ready yet.
                reply = getattr(client, procedure)(arguments(procedure))
                assert reply.result.code == kv.KV_UNAVAILABLE, procedure
                assert reply.result.error.retry_after_ms > 0
                assert f"localhost:{second.port}" in reply.result.error.message
        second.start()
        assert within(60, lambda: fetch(http_port, "/readyz") == (200, "ok\n"))
        assert 'kvd_member_reachable{node="2"} 1.0' in fetch(http_port, "/metrics")[1]


def test_unusable_files_are_named(tmp_path: Path) -> None:
    key = tmp_path / "key"
    key.write_text("no key")
    for options, message in (
        (f"--initial-policy={tmp_path}/none", f"cannot read the policy {tmp_path}/none"),
        (f"--cluster-key-file={key}", str(key)),
        ("--http-port=192.0.2.1:9", "choose another with --http-port"),
    ):
        code, error = Kvd(tmp_path / "node", options).run_to_exit()
        assert (code, error.count("\n")) == (1, 1), error
        assert message in error


@pytest.mark.deep
def test_forwarded_call_keeps_request_id(tmp_path: Path) -> None:
    with Cluster(tmp_path, "--log-level=DEBUG", "--log-format=json") as cluster:
        leader = cluster.leader()
        follower = cluster.others(leader)[0]
        with cluster.nodes[follower].calls() as client:
            client.KV_PUT(arguments("KV_PUT", head=header(trace_id=b"0123456789abcdef")))
        logs = {node: cluster.nodes[node].stop() for node in (follower, leader)}
    puts = {}
    for node, text in logs.items():
        lines = [json.loads(line) for line in text.splitlines()]
        assert {line["node_id"] for line in lines} == {node}
        (puts[node],) = (line for line in lines if line.get("procedure") == "KV_PUT")
    for node, location in ((follower, "on the leader"), (leader, "here")):
        assert puts[node]["request_id"] == b"0123456789abcdef".hex()
        # The field `done` says where the call was executed.
        assert (puts[node]["result"], puts[node]["done"]) == ("ok", location)
        assert puts[node]["latency_ms"] > 0


@pytest.mark.parametrize("address", ["0.0.0.0", "[::]"])
def test_exposed_node_without_policy_warns(tmp_path: Path, address: str) -> None:
    (port,) = free_ports(1)
    advertise = f"--advertise=localhost:{port}"
    with Kvd(tmp_path / "node", f"--listen={address}", advertise, port=port) as node:
        warnings = node.stop()
    assert "restrict that with kvctl policy" in warnings
    assert "are not encrypted" in warnings


@pytest.mark.deep
def test_leader_change_is_logged(tmp_path: Path) -> None:
    with (
        Cluster(tmp_path, "--log-format=json") as cluster,
        kvstore.connect(cluster.servers, timeout=30.0) as store,
    ):
        store.put("key", "value")
        first = cluster.leader()
        cluster.nodes[first].kill()
        store.put("key", "new value")
        second = cluster.leader()
        (third,) = cluster.others(first, second)
        term = cluster.nodes[second].status_reply().header.term
        output = {node: cluster.nodes[node].stop().splitlines() for node in (third, second)}
    lines = {node: [json.loads(line) for line in lines] for node, lines in output.items()}
    assert all(
        (line["level"], line["node_id"]) == ("WARNING", node)
        for node, node_lines in lines.items()
        for line in node_lines
    )
    messages = {
        node: [line["message"] for line in node_lines] for node, node_lines in lines.items()
    }
    election = f"no heartbeat from the leader, node {first}: this node starts an election for term"
    assert any(message.startswith(election) for message in messages[second])
    for node, leader in ((second, "this node"), (third, f"node {second}")):
        led = f"{leader} leads in term {term}"
        assert any(message.startswith(led) for message in messages[node])


CLAIMS = ("0", str(os.getuid()), str(NOBODY), "-")
"""User ids that a client claims to have with AUTH_SYS. With "-", it claims none."""


@pytest.fixture(scope="module")
def servers() -> Iterator[dict[str, str]]:
    """Yield a node's addresses by transport. Other users can also connect to its Unix socket."""
    require("other users")
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        directory.chmod(0o755)
        unix = directory / "socket"
        node = Kvd(
            directory / "node", "--listen=localhost", f"--listen=unix://{unix}", "--socket-mode=666"
        )
        with node.launched():
            match = node.wait_for(r"ready at .*127\.0\.0\.1:(\d+)")
            yield {"unix": f"unix://{unix}", "tcp": f"tcp://localhost:{match[1]}"}


def call_as_user(uid: int, server: str) -> list[list[str]]:
    """Return the claim, procedure and reply of each call."""
    module = (sys.executable, "-m", "tests.kvstore.kvd.server.other_user")
    result = run(*module, str(uid), server, *CLAIMS, cwd=ROOT)
    assert result.returncode == 0, result.stderr
    return [line.split(" ", 2) for line in result.stdout.splitlines()]


@pytest.mark.deep
@pytest.mark.parametrize(("uid", "transport"), [(NOBODY, "unix"), (NOBODY, "tcp"), (0, "tcp")])
def test_claimed_uid_gives_no_operator_access(
    servers: dict[str, str], uid: int, transport: str
) -> None:
    replies = call_as_user(uid, servers[transport])
    assert len(replies) == CALL_COUNT * len(CLAIMS)
    for claim, procedure, reply in replies:
        assert reply.startswith("AuthError"), (claim, procedure, reply)
    result = kvctl("member", "list", server=servers["unix"])
    assert result.returncode == 0
    assert f"{NEW_MEMBER}\n" not in result.stdout.decode()


def test_owner_is_operator_over_unix_socket(
    servers: dict[str, str],
) -> None:
    for claim, procedure, reply in call_as_user(0, servers["unix"]):
        is_for_peers = procedure == "FORWARD"  # these calls always need the cluster key
        assert reply.startswith("AuthError" if is_for_peers else "answered"), (claim, procedure)


SWITCH_TABS = """
let requests = 0, hidden = false;
const originalFetch = window.fetch;
window.fetch = (...words) => { requests++; return originalFetch(...words); };
Object.defineProperty(document, "hidden", { configurable: true, get: () => hidden });
for (hidden of [true, false, true, false, true, false]) {
  document.dispatchEvent(new Event("visibilitychange"));
}
delete document.hidden;
return requests;
"""
"""A script that simulates switching tabs and back three times, and returns the request count."""

HOSTILE = '<img src=x onerror="document.title=1"><script>document.title = 1</script>'


@contextmanager
def reading(server: str) -> Iterator[None]:
    """Keep reading a key whose name is an XSS payload from shared memory."""
    stop = threading.Event()
    with kvstore.connect(server, local_cache=True) as store:
        store.put(HOSTILE, "value")

        def read() -> None:
            while not stop.wait(0.001):
                store.get(HOSTILE, consistency="lease")

        thread = threading.Thread(target=read)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()


# Each script renders and measures in one step, so that no refresh of the page can interfere.
SHOW_COUNT = """
const data = replies.at(-1);
data.requests.watches = data.cache.entries = arguments[0];
showNumbers(data);
return $("numbers").innerText;
"""

SHOW_HITS_EACH_SECOND = """
const data = replies.pop();
replies = [];
arguments[0].forEach((hits, i) => show({...data, uptime_seconds: i, cache: {...data.cache, hits}}));
return $("numbers").innerText;
"""

GAPS_AFTER_ROWS = """
showChanges(arguments[0]);
const cards = [...document.querySelectorAll("section:not([hidden])")];
const boxes = cards.map((card) => card.getBoundingClientRect());
const rowEnds = new Map(boxes.map((box) => [box.top, box.right]));
const right = $("main").getBoundingClientRect().right;
return [...rowEnds.values()].map((end) => Math.round(right - end));
"""


OPEN_WITH_HISTORY = """
const point = {writes_per_second: 42, per_second: 7, median_ms: 1, p99_ms: 2};
const points = Array.from({length: 60}, (_, i) => ({...point, age_seconds: 59.5 - i}));
history.length = 0;
show({...replies.at(-1), writes_per_second: null, history: points});
const lines = ["writes", "rate", "latency"].map((id) => $(id).querySelector(".line"));
const lengths = lines.map((line) => line.getAttribute("d").split("L").length);
return [$("writes-now").innerText, ...lengths];
"""


SHOW_MEMBER = """
const data = replies.at(-1);
const member = {node_id: 7, address: "", lag_entries: 0, lag_seconds: 0, ...arguments[0]};
const problems = [{severity: "warning", message: ""}];
show({...data, members: [member], problems});
const text = $("problems").innerText + $("members").innerText;
show(data);
return text;
"""

POINTS_AFTER_REPLY = """
const data = replies.at(-1);
history.unshift({...history[0], writes: 12345});
show({...data, history: [], ...arguments[0]});
const isKept = history.some((point) => point.writes === 12345);
show(data);
return isKept;
"""

BROKEN_WORDS = """
const data = replies.at(-1), address = "192.168.100.200:19001";
const row = {caller: address, prefix: "configuration", namespace: ""};
const rows = [{...row, changes_per_second: 1, bytes_per_second: 1}];
showMembers({...data, members: data.members.map((member) => ({...member, address}))});
showChanges({callers: rows, keys: rows});
const texts = document.createTreeWalker($("main"), NodeFilter.SHOW_TEXT), broken = [];
while (texts.nextNode()) {
  for (const word of texts.currentNode.data.matchAll(/[\\w.:]+/g)) {
    const range = new Range();
    range.setStart(texts.currentNode, word.index);
    range.setEnd(texts.currentNode, word.index + word[0].length);
    if (range.getClientRects().length > 1) broken.push(word[0]);
  }
}
return broken;
"""


def check_labels_of_dead_member(browser: Chrome) -> None:
    def labels(role: str, *, reachable: bool) -> set[str]:
        text = browser.execute_script(SHOW_MEMBER, {"role": role, "reachable": reachable})
        return {label for label in (role, "up to date", "still works") if label in text}

    assert labels("leader", reachable=True) == {"leader", "up to date", "still works"}
    assert labels("follower", reachable=False) == {"still works"}
    assert labels("leader", reachable=False) == set()


def check_graphs_belong_to_one_node(browser: Chrome) -> None:
    assert browser.execute_script(POINTS_AFTER_REPLY, {})
    for other in {"cluster_id": "other"}, {"node_id": 99}:
        assert not browser.execute_script(POINTS_AFTER_REPLY, other)


def check_sizes(browser: Chrome) -> None:
    assert "including old revisions" in browser.find_element("id", "cluster-numbers").text
    sizes = browser.execute_script("return [0, 0.3, 5, 12.4, 1536].map(bytes)")
    assert sizes == ["0 B", "0.3 B", "5 B", "12 B", "1.5 KiB"]


def check_page_opens_with_history(browser: Chrome) -> None:
    assert browser.execute_script(OPEN_WITH_HISTORY) == ["42", 60, 60, 60]


def check_rate_of_slow_reader(browser: Chrome) -> None:
    assert "\n12 /s" in browser.execute_script(SHOW_HITS_EACH_SECOND, [0, 0, 60, 60, 60, 60])
    assert "\n0 /s" in browser.execute_script(SHOW_HITS_EACH_SECOND, [0] + [60] * 20)


def check_reachable_leaders(browser: Chrome) -> None:
    for leader, own, viewed, is_reachable in (
        ("kvd2:9102", "kvd1:9101", "kvd1:9101", True),
        ("localhost:9102", "localhost:9101", "127.0.0.1:9101", True),
        ("127.0.0.1:9102", "localhost:9101", "[::1]:9101", True),
        ("kvd2:9102", "kvd1:9101", "127.0.0.1:9101", False),  # published ports
        ("kvd2:9102", "kvd1:9101", "docker.example:9101", False),
        ("kvd2:9102", "localhost:9101", "localhost:9101", False),  # tunnels
        ("localhost:9102", "localhost:9101", "localhost:8080", False),
        ("localhost:9102", "host1:9101", "host1:9101", False),
    ):
        urls = [f"http://{address}/" for address in (leader, own, viewed)]
        result = browser.execute_script("return isReachable(...arguments)", *urls)
        assert result is is_reachable, urls


def check_writes_at_other_node_are_shown(browser: Chrome, server: str) -> None:
    with kvstore.connect(server, timeout=60) as store:

        def is_shown() -> bool:
            store.put("counted", "everywhere")
            return browser.find_element("id", "writes-now").text not in {"0", "unknown"}

        assert within(60, is_shown)


def check_plurals(browser: Chrome) -> None:
    assert {"watch", "entry"} <= set(browser.execute_script(SHOW_COUNT, 1).split())
    assert {"watches", "entries"} <= set(browser.execute_script(SHOW_COUNT, 2).split())


def check_layout(browser: Chrome) -> None:
    for width in 1280, 800, 320, 360:
        screen = {"width": width, "height": 740, "deviceScaleFactor": 1, "mobile": True}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", screen)
        for rate in 0, 1:
            gaps = browser.execute_script(GAPS_AFTER_ROWS, {"hidden_per_second": rate})
            assert set(gaps) == {0}, (width, rate)
        assert browser.execute_script(BROKEN_WORDS) == [], width


def check_made_up_replies(browser: Chrome) -> None:
    check_plurals(browser)
    check_page_opens_with_history(browser)
    check_rate_of_slow_reader(browser)
    check_layout(browser)
    check_labels_of_dead_member(browser)
    check_graphs_belong_to_one_node(browser)
    check_sizes(browser)


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_status_page_during_leader_failure(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    ports = dict(zip(cluster.nodes, free_ports(3), strict=True))
    for number, node in cluster.nodes.items():
        node.options += (f"--http-port={ports[number]}",)
    pages = {number: f"http://localhost:{port}/" for number, port in ports.items()}
    with cluster, chromium(width=360, height=740) as browser:

        def shows(element: str, *texts: str) -> bool:
            element_text = browser.find_element("id", element).text
            return all(text in element_text for text in texts)

        first = cluster.leader()
        follower = cluster.others(first)[0]
        with reading(cluster.nodes[first].server):
            browser.get(pages[first])
            assert within(60, lambda: shows("hot", HOSTILE)), (
                "the page does not show the key as text"
            )
        assert shows("problems", f"Healthy: node {first} leads, and all 3 members can be reached.")
        assert shows("members", *(node.server for node in cluster.nodes.values()), "up to date")
        assert browser.title == f"node {first} · sunrpc-kv"
        assert browser.execute_script(SWITCH_TABS) <= 1  # at most one request in flight
        is_too_wide = "return document.documentElement.scrollWidth > innerWidth"
        assert not browser.execute_script(is_too_wide), "the page is too wide for the window"
        check_made_up_replies(browser)

        check_reachable_leaders(browser)
        proxy = pages[follower].replace("localhost", "proxy.localhost")
        browser.get(proxy)
        assert within(60, lambda: shows("members", "leader"))
        assert not shows("leader", "the leader")
        browser.get(pages[follower])
        assert within(60, lambda: shows("leader", f"the leader, node {first}"))
        check_writes_at_other_node_are_shown(browser, cluster.nodes[first].server)
        browser.find_element("css selector", "#leader a").click()
        assert within(60, lambda: shows("title", f"Node {first}"))
        assert console_messages(browser) == []
        assert {url for url in requested_urls(browser) if not url.startswith("data:")} <= {
            page + path for page in (proxy, *pages.values()) for path in ("", "status.json")
        }

        cluster.nodes[first].kill()
        assert within(60, lambda: shows("problems", "This node has not replied since"))
        assert shows("connection", "not connected since")
        assert not shows("role", "leader")
        assert not any(shows("members", label) for label in ("leader", "up to date", "reachable"))
        second = cluster.wait_for_successor(first)
        first_tab = browser.current_window_handle
        browser.switch_to.new_window("tab")
        browser.get(pages[second])
        dead_server = cluster.nodes[first].server
        assert within(
            60, lambda: shows("problems", f"Node {first} ({dead_server}) cannot be reached")
        )
        assert within(60, lambda: shows("members", "✕ unreachable", "unknown"))
        assert within(60, lambda: shows("problems", f"still works, and node {second} leads"))
        assert shows("role", "leader")
        cluster.start(first)
        assert within(60, lambda: shows("problems", "all 3 members can be reached"))
        browser.switch_to.window(first_tab)
        assert within(60, lambda: shows("connection", "live")), "the page did not reconnect"
