"""The mistake of restoring a backup at each member, as one does with etcd."""

from pathlib import Path

import pytest

from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within

pytestmark = pytest.mark.deep

ADVICE = "run kvctl snapshot restore only once"


def test_separately_restored_nodes_say_what_to_do(tmp_path: Path) -> None:
    backup = str(tmp_path / "backup")
    with Kvd(tmp_path / "old") as old:
        old.ctl("put", "key", "value")
        old.ctl("snapshot", "save", backup)
    cluster = Cluster(tmp_path, count=2)
    members = ",".join(f"{node_id}@{node.server}" for node_id, node in cluster.nodes.items())
    for node_id, node in cluster.nodes.items():
        directory = tmp_path / f"run-{node_id}"
        result = kvctl("snapshot", "restore", backup, f"--dir={directory}", f"--members={members}")
        assert result.returncode == 0, result
        (directory / f"node-{node_id}").rename(node.directory)
    with cluster:
        node = cluster.nodes[1]
        assert within(30, lambda: any(ADVICE in alarm.message for alarm in node.alarms()))
        result = kvctl("--timeout=3", "put", "key", "new", server=node.server)
        assert result.returncode == ExitCode.UNAVAILABLE
        assert ADVICE in result.stderr.decode()
        log = node.kill()
    assert ADVICE in log
    assert "that you do not need" not in log
