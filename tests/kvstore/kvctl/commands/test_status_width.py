"""The default tables of `kvctl status` and `kvctl cluster status` fit in 80 columns."""

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.client.results import StatusReply
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.local_cluster import cluster
from kvstore.kvd.local_cluster.directory import ClusterDirectory
from kvstore.kvd.service.json_fields import ALARMS
from tests.kvstore.kvctl.scripted_server import HEADER, serving, status_fields
from tests.support.environment.network_namespaces import run_in_process

REVISION = 1_798_000_000_000_000
"""A revision after a restore, which is the time in microseconds."""

LARGE_HEADER = replace(HEADER, revision=REVISION, term=99_999)


def large_status(*alarm_kinds: int) -> dict[str, Any]:
    alarms = tuple(kv.kv_alarm(kind=kind, node_id=1, message="") for kind in alarm_kinds)
    candidate = {"role": kv.KV_CANDIDATE, "keys": 9_999_999, "alarms": alarms}
    return status_fields() | candidate


def test_cluster_status_fits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    nodes: list[Any] = [
        SimpleNamespace(id=n, address=f"localhost:6500{n}", is_removed=False) for n in (1, 2, 3)
    ]
    reply = StatusReply(LARGE_HEADER, kv.kv_status_ok(**large_status(*ALARMS)))
    states = [
        cluster.NodeState(nodes[0], 4_194_304, reply, 0.001, error=""),
        cluster.NodeState(nodes[1], None, None, 0.0, error="stopped"),
        cluster.NodeState(nodes[2], 4_194_303, None, 0.0, error="a long reason " * 10),
    ]
    monkeypatch.setattr(ClusterDirectory, "nodes", lambda _: nodes)
    monkeypatch.setattr(cluster, "node_states", lambda *_, **__: states)
    default, verbose, as_json = (
        run_in_process(PROGRAM.run, "cluster", "status", f"--dir={tmp_path}", *options)
        for options in ((), ("-v",), ("-o", "json"))
    )
    assert max(map(len, (default.stdout + default.stderr).splitlines())) <= 80
    assert [line.split()[2:] for line in default.stdout.splitlines()[1:3]] == [
        ["4194304", "candidate", "99999", str(REVISION), "9999999"],
        ["-", "stopped", "-", "-", "-"],
    ]
    messages = " ".join(default.stderr.split())
    assert f"node 1: alarm: {', '.join(sorted(ALARMS.values()))}" in messages
    assert f"node 3: {states[2].error.strip()}" in messages
    assert "APPLIED INDEX" in verbose.stdout
    assert json.loads(as_json.stdout)[0]["applied_index"] == HEADER.applied_index


def test_status_table_fits() -> None:
    with serving({"STATUS": large_status(1)}) as (server, node):
        node.header = LARGE_HEADER
        default, verbose = (
            run_in_process(PROGRAM.run, f"--server={server}", "status", "-o", "table", *options)
            for options in ((), ("-v",))
        )
    assert max(map(len, default.stdout.splitlines())) <= 80
    assert default.stdout.split()[-4:] == [str(REVISION), "9999999", "no", "space"]
    assert "APPLIED INDEX" in verbose.stdout
