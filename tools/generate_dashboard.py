"""Write the Grafana dashboard, deploy/monitoring/dashboard.json.

    python generate_dashboard.py [ROOT]

To change the dashboard, change `ROWS`. In a query, NODES stands for the selected cluster and nodes.
"""

import json
import math
import sys
from pathlib import Path
from typing import Any, NamedTuple

NODES = 'job="$cluster",instance=~"$instance"'
RATE = "$__rate_interval"
DATA_SOURCE = {"type": "prometheus", "uid": "${datasource}"}
GRID_COLUMNS = 24  # the width of every dashboard


class Panel(NamedTuple):
    """A panel. `queries` maps the text of each legend to its query; `unit` is one of Grafana's."""

    title: str
    description: str
    unit: str
    queries: dict[str, str]
    kind: str = "timeseries"
    bad_below: float | None = None
    """With `kind` "stat", values below this are red."""


def quantile_query(share: float, metric: str, *labels: str, only: str = "") -> str:
    """Return the query for a quantile of a histogram."""
    by = ", ".join((*labels, "le"))
    rate = f"rate({metric}_bucket{{NODES{only}}}[{RATE}])"
    return f"histogram_quantile({share}, sum by ({by}) ({rate}))"


CHANGES = ',procedure=~"KV_(PUT|DELETE|TXN)"'
READS = ',procedure=~"KV_(GET|RANGE)"'

ROWS = {
    "Overview": [
        Panel(
            "Reachable nodes",
            "Nodes whose metrics Prometheus can read.",
            "short",
            {"nodes": "sum(up{NODES})"},
            "stat",
        ),
        Panel(
            "Leader",
            "Share of the nodes that know the leader. Without a leader, changes fail.",
            "percentunit",
            {"know a leader": "avg(kvd_has_leader{NODES})"},
            "stat",
            bad_below=1,
        ),
        Panel(
            "Reachable members",
            "Share of the members that the other nodes have heard from recently.",
            "percentunit",
            {"reachable": "avg(kvd_member_reachable{NODES})"},
            "stat",
            bad_below=1,
        ),
        Panel(
            "Alarms",
            "Kind 1: a node has no disk space. Kind 2: a node's data differs from the majority's. "
            "Kind 3: a node has found damaged files. "
            "Kind 4: another process runs on a copy of a node's data directory.",
            "short",
            {"alarms": "count(kvd_alarm{NODES}) or vector(0)"},
            "stat",
        ),
        Panel("Keys", "Number of keys.", "short", {"keys": "max(kvd_keys{NODES})"}, "stat"),
        Panel(
            "Uptime",
            "Time since a node last started.",
            "s",
            {"uptime": "min(kvd_uptime_seconds{NODES})"},
            "stat",
        ),
    ],
    "Requests": [
        Panel(
            "Calls",
            "Calls that the nodes have completed.",
            "reqps",
            {"{{procedure}}": f"sum by (procedure) (rate(kvd_requests_total{{NODES}}[{RATE}]))"},
        ),
        Panel(
            "Calls by result code",
            "docs/operations/operations.md explains the codes.",
            "reqps",
            {"{{code}}": f"sum by (code) (rate(kvd_requests_total{{NODES}}[{RATE}]))"},
        ),
        Panel(
            "Latency of changes",
            "Time to complete puts, deletes and transactions. They wait for the disks of a "
            "majority.",
            "s",
            {
                "{{instance}} 99 %": quantile_query(
                    0.99, "kvd_request_seconds", "instance", only=CHANGES
                ),
                "{{instance}} median": quantile_query(
                    0.5, "kvd_request_seconds", "instance", only=CHANGES
                ),
            },
        ),
        Panel(
            "Latency of reads",
            "Time to complete gets and range reads.",
            "s",
            {
                "{{instance}} 99 %": quantile_query(
                    0.99, "kvd_request_seconds", "instance", only=READS
                ),
                "{{instance}} median": quantile_query(
                    0.5, "kvd_request_seconds", "instance", only=READS
                ),
            },
        ),
        Panel(
            "Calls in progress",
            "Calls without a reply yet, and open watches.",
            "short",
            {
                "{{instance}} calls": "kvd_requests_under_way{NODES}",
                "{{instance}} watches": "kvd_watches{NODES}",
            },
        ),
        Panel(
            "Calls forwarded to the leader",
            "Changes that clients send to followers. Not used with data in etcd.",
            "reqps",
            {"{{instance}}": f"rate(kvd_forwarded_total{{NODES}}[{RATE}])"},
        ),
    ],
    "Raft (not with data in etcd)": [
        Panel(
            "Leader",
            "1 for the leader.",
            "short",
            {"{{instance}}": "kvd_is_leader{NODES}"},
        ),
        Panel(
            "Term",
            "Each election begins a new term.",
            "short",
            {"{{instance}}": "kvd_term{NODES}"},
        ),
        Panel(
            "Entries behind the leader",
            "Committed entries that a member does not have on disk yet.",
            "short",
            {"node {{node}}": "max by (node) (kvd_member_behind_entries{NODES})"},
        ),
        Panel(
            "Committed entries",
            "Entries per second that a majority has on disk.",
            "ops",
            {"{{instance}}": f"rate(kvd_commit_index{{NODES}}[{RATE}])"},
        ),
        Panel(
            "Pending changes",
            "Changes that wait for the next batch. If there are 4096, the node rejects more.",
            "short",
            {"{{instance}}": "kvd_proposals_waiting{NODES}"},
        ),
        Panel(
            "Unapplied entries",
            "Committed entries that the node has not applied yet.",
            "short",
            {"{{instance}}": "kvd_commit_index{NODES} - kvd_applied_index{NODES}"},
        ),
    ],
    "Disk (not with data in etcd)": [
        Panel(
            "Latency of log writes",
            "Time to write to the log and sync it to the disk.",
            "s",
            {
                "{{instance}} 99 %": quantile_query(0.99, "kvd_log_write_seconds", "instance"),
                "{{instance}} median": quantile_query(0.5, "kvd_log_write_seconds", "instance"),
            },
        ),
        Panel(
            "Free space",
            "Below the reserve, the node rejects changes that add data.",
            "bytes",
            {
                "{{instance}} free": "kvd_disk_free_bytes{NODES}",
                "{{instance}} reserve": "kvd_disk_reserve_bytes{NODES}",
            },
        ),
        Panel(
            "Data and log",
            "Size of all keys and values with their old revisions, and of the log on disk.",
            "bytes",
            {
                "{{instance}} data": "kvd_data_bytes{NODES}",
                "{{instance}} log": "kvd_log_bytes{NODES}",
            },
        ),
    ],
    "Hot keys in shared memory": [
        Panel(
            "Reads",
            "Reads from shared memory, and reads that went to a node.",
            "reqps",
            {
                "hits": f"sum(rate(kvd_cache_hits_total{{NODES}}[{RATE}]))",
                "misses": f"sum(rate(kvd_cache_misses_total{{NODES}}[{RATE}]))",
                "sent to a node": f"sum(rate(kvd_cache_fallbacks_total{{NODES}}[{RATE}]))",
            },
        ),
        Panel(
            "Keys in shared memory",
            "If all slots are in use and keys are removed often, enlarge --cache-size.",
            "short",
            {
                "{{instance}} entries": "kvd_cache_entries{NODES}",
                "{{instance}} slots": "kvd_cache_slots{NODES}",
            },
        ),
        Panel(
            "Keys added and removed",
            "Keys added to the shared memory, and keys removed to make room.",
            "ops",
            {
                "{{instance}} added": f"rate(kvd_cache_fills_total{{NODES}}[{RATE}])",
                "{{instance}} removed": f"rate(kvd_cache_evictions_total{{NODES}}[{RATE}])",
            },
        ),
    ],
    "Process": [
        Panel(
            "CPU",
            "CPU cores in use. A node uses at most one.",
            "short",
            {"{{instance}}": f"rate(process_cpu_seconds_total{{NODES}}[{RATE}])"},
        ),
        Panel(
            "Memory",
            "Memory of the node's process, which holds all keys and values, and free memory.",
            "bytes",
            {
                "{{instance}}": "process_resident_memory_bytes{NODES}",
                "{{instance}} free": "kvd_memory_free_bytes{NODES}",
            },
        ),
        Panel(
            "Open files",
            "Open files and connections.",
            "short",
            {"{{instance}}": "process_open_fds{NODES}"},
        ),
    ],
}


def build_dashboard() -> dict[str, Any]:
    """Return the dashboard in Grafana's JSON model."""
    panels: list[dict[str, Any]] = []
    y = 0
    for title, row in ROWS.items():
        panels.append(
            {"type": "row", "title": title, "collapsed": False, "panels": []}
            | _position(panels, 0, y, GRID_COLUMNS, 1)
        )
        y += 1
        width, height = (4, 4) if row[0].kind == "stat" else (8, 8)
        for number, panel in enumerate(row):
            per_line = GRID_COLUMNS // width
            x, offset = number % per_line * width, number // per_line * height
            panels.append(_build_panel(panel) | _position(panels, x, y + offset, width, height))
        y += math.ceil(len(row) * width / GRID_COLUMNS) * height
    return {
        "uid": "sunrpc-kv",
        "title": "Key-value store (kvd)",
        "description": "Nodes of sunrpc-kv. Each cluster is a scrape job of Prometheus.",
        "tags": ["sunrpc-kv"],
        "schemaVersion": 39,
        "editable": True,
        "graphTooltip": 1,  # all panels show the time at the pointer
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "timezone": "browser",
        "annotations": {"list": []},
        "links": [],
        "templating": {
            "list": [
                {
                    "name": "datasource",
                    "label": "Data source",
                    "type": "datasource",
                    "query": "prometheus",
                },
                _build_variable("cluster", "Cluster", "label_values(kvd_uptime_seconds, job)"),
                _build_variable(
                    "instance",
                    "Node",
                    'label_values(kvd_uptime_seconds{job="$cluster"}, instance)',
                )
                | {"multi": True, "includeAll": True, "allValue": ".*"},
            ]
        },
        "panels": panels,
    }


def _position(
    earlier_panels: list[dict[str, Any]], x: int, y: int, width: int, height: int
) -> dict[str, Any]:
    """Return the part of a panel's JSON that must differ from those of earlier panels."""
    return {"id": len(earlier_panels) + 1, "gridPos": {"x": x, "y": y, "w": width, "h": height}}


def _build_variable(name: str, label: str, query: str) -> dict[str, Any]:
    return {
        "name": name,
        "label": label,
        "type": "query",
        "datasource": DATA_SOURCE,
        "query": {"query": query, "refId": name},
        "refresh": 2,  # when the time range changes
        "sort": 1,  # alphabetically
    }


def _build_panel(panel: Panel) -> dict[str, Any]:
    steps: list[dict[str, Any]] = [{"color": "green", "value": None}]
    if panel.bad_below is not None:
        steps = [{"color": "red", "value": None}, {"color": "green", "value": panel.bad_below}]
    defaults: dict[str, Any] = {
        "unit": panel.unit,
        "min": 0,
        "thresholds": {"mode": "absolute", "steps": steps},
    }
    options: dict[str, Any] = {
        "legend": {"displayMode": "list", "placement": "bottom", "showLegend": True},
        "tooltip": {"mode": "multi", "sort": "desc"},
    }
    if panel.kind == "stat":
        options = {"reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": False}}
    return {
        "type": panel.kind,
        "title": panel.title,
        "description": panel.description,
        "datasource": DATA_SOURCE,
        "fieldConfig": {"defaults": defaults, "overrides": []},
        "options": options,
        "targets": [
            {
                "refId": chr(ord("A") + number),
                "datasource": DATA_SOURCE,
                "expr": query.replace("NODES", NODES),
                "legendFormat": legend,
            }
            for number, (legend, query) in enumerate(panel.queries.items())
        ],
    }


if __name__ == "__main__":
    root = Path(sys.argv[1]) if len(sys.argv) > 1 else Path(__file__).resolve().parent.parent
    file = root / "deploy/monitoring/dashboard.json"
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(json.dumps(build_dashboard(), indent=2) + "\n")
