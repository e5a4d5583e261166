"""A real Prometheus that monitors a real cluster with the project's rules and dashboard."""

import json
import re
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, NamedTuple
from urllib.parse import urlencode

import pytest

from tests.kvstore.cluster import READY_WITHIN, Cluster, fetch, kvctl, started, within
from tests.monitoring.files import MONITORING, PAGE, RULES
from tests.support.environment.ports import free_ports

METRIC = re.compile(r"\b(?:kvd|process)_\w+")
DASHBOARD = json.loads((MONITORING / "dashboard.json").read_text())
PANELS = [panel for panel in DASHBOARD["panels"] if panel["type"] != "row"]
QUERIES = [target["expr"] for panel in PANELS for target in panel["targets"]]


class MonitoredCluster(NamedTuple):
    """A cluster, the ports of its metrics by node, and the port of its Prometheus."""

    cluster: Cluster
    metrics: dict[int, int]
    prometheus: int

    def query_api(self, path: str, **parameters: str) -> Any:
        """Call Prometheus's HTTP API, and return the data of the response."""
        status, text = fetch(self.prometheus, f"/api/v1/{path}?{urlencode(parameters)}")
        assert status == 200, text
        return json.loads(text)["data"]

    def has_scraped_all(self) -> bool:
        """Return whether Prometheus has started, and has seen every node."""
        try:
            seen = self.query_api("query", query="kvd_uptime_seconds")["result"]
        except OSError, AssertionError:  # it does not listen yet, or responds with 503
            return False
        return len(seen) == len(self.metrics)

    def firing(self) -> set[str]:
        """Return the names of the firing alerts."""
        alerts = self.query_api("alerts")["alerts"]
        return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}


@pytest.fixture(scope="module")
def monitored(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MonitoredCluster]:
    """Yield a cluster and a Prometheus that scrapes it often. A scrape may take that interval."""
    if not shutil.which("prometheus"):
        pytest.skip("needs prometheus")
    directory = tmp_path_factory.mktemp("prometheus")
    cluster = Cluster(directory)
    *ports, prometheus_port = free_ports(4)
    for node, port in zip(cluster.nodes.values(), ports, strict=True):
        node.options = (*node.options, f"--http-port={port}")
    rules = directory / "alerts.yml"
    rules.write_text(re.sub(r"for: \d+m", "for: 1s", RULES.read_text()))
    configuration = {
        "global": {"scrape_interval": "3s", "evaluation_interval": "500ms"},
        "rule_files": [str(rules)],
        "scrape_configs": [
            {
                "job_name": "kvd",
                "static_configs": [{"targets": [f"localhost:{port}" for port in ports]}],
            }
        ],
    }
    file = directory / "prometheus.json"  # JSON is valid YAML
    file.write_text(json.dumps(configuration))
    words = (
        "prometheus",
        f"--config.file={file}",
        f"--storage.tsdb.path={directory / 'data'}",
        f"--web.listen-address=127.0.0.1:{prometheus_port}",
    )
    log_file = directory / "prometheus.log"
    with ExitStack() as stack, log_file.open("wb") as log:
        stack.enter_context(cluster)
        stack.enter_context(started(*words, stdout=log, stderr=log))
        metrics = dict(zip(cluster.nodes, ports, strict=True))
        monitored = MonitoredCluster(cluster, metrics, prometheus_port)
        assert within(3 * READY_WITHIN, monitored.has_scraped_all), log_file.read_text()
        yield monitored


def expand_variables(query: str) -> str:
    """Substitute the variables in a dashboard query, as Grafana does."""
    values = {"$cluster": "kvd", "$instance": ".*", "$__rate_interval": "20s"}
    for name, value in values.items():
        query = query.replace(name, value)
    assert "$" not in query
    return query


@pytest.mark.deep
def test_nodes_export_all_used_metrics(monitored: MonitoredCluster) -> None:
    def exported() -> set[str]:
        text = "".join(fetch(port, "/metrics")[1] for port in monitored.metrics.values())
        return set(re.findall(r"^# TYPE (\S+)", text, re.MULTILINE))

    used = {*METRIC.findall(RULES.read_text() + "\n".join(QUERIES))}
    used.remove("kvd_certificate_expiration_timestamp_seconds")  # it needs TLS
    # A new leader takes a moment to export its followers' metrics.
    assert within(60, lambda: {name.removesuffix("_bucket") for name in used} <= exported())
    page = PAGE.read_text()
    kvd_metrics = {name for name in exported() if name.startswith("kvd_")}
    assert {name for name in kvd_metrics if name not in page} == set(), "not documented"


@pytest.mark.deep
def test_panels_show_data(monitored: MonitoredCluster) -> None:
    def empty() -> list[str]:
        assert kvctl("put", "k", "v", server=monitored.cluster.servers).returncode == 0
        assert kvctl("get", "k", server=monitored.cluster.servers).returncode == 0
        return [
            query
            for query in QUERIES
            if not monitored.query_api("query", query=expand_variables(query))["result"]
        ]

    assert within(READY_WITHIN, lambda: not empty()), empty()


@pytest.mark.deep
def test_alert_fires_after_node_is_killed(monitored: MonitoredCluster) -> None:
    assert within(READY_WITHIN, lambda: "KvdDown" not in monitored.firing())
    cluster = monitored.cluster
    cluster.nodes[cluster.followers()[0]].kill()
    expected = {"KvdDown", "KvdMemberUnreachable", "KvdOneFailureFromOutage"}
    assert within(READY_WITHIN, lambda: expected <= monitored.firing()), monitored.firing()
    assert "KvdNoLeader" not in monitored.firing()


def test_panels_are_complete() -> None:
    """Check the structure of the dashboard. Grafana itself is not needed."""
    assert len({panel["id"] for panel in DASHBOARD["panels"]}) == len(DASHBOARD["panels"])
    covered_cells: set[tuple[int, int]] = set()
    for panel in DASHBOARD["panels"]:
        position = panel["gridPos"]
        cells = {
            (position["x"] + x, position["y"] + y)
            for x in range(position["w"])
            for y in range(position["h"])
        }
        assert not cells & covered_cells, f"{panel['title']} overlaps another panel"
        assert max(x for x, _ in cells) < 24  # the columns of Grafana's grid
        covered_cells |= cells
    for panel in PANELS:
        assert panel["description"].endswith(".")
        assert panel["fieldConfig"]["defaults"]["unit"]
        assert panel["datasource"]["uid"] == "${datasource}"
    names = [variable["name"] for variable in DASHBOARD["templating"]["list"]]
    assert names == ["datasource", "cluster", "instance"]
