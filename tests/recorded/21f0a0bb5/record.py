"""The program that wrote `cluster`, in a checkout of 21f0a0bb5, the last commit with the old core.

Never run it with a later commit. The voters are nodes 2, 3 and 4, and node 5 is a learner. Node 5
was stopped, and the others were killed. The logs of node 5 and of the leader, node 2, end with the
promotion of node 5, which was never committed.
"""

import json
import shutil
import tempfile
from contextlib import suppress
from pathlib import Path

from kvstore.client.admin import Admin
from kvstore.cluster_key import make_key
from kvstore.errors import KvError
from tests.kvstore.cluster import Cluster, Kvd, within
from tests.recorded import cluster as recording

TARGET = Path(__file__).with_name("cluster")
KEY = f"--cluster-key-file={TARGET / 'cluster.key'}"


def change_members(cluster: Cluster) -> None:
    """Replace node 1 and add a learner. No snapshot follows, so the changes stay in the logs."""
    leader = cluster.nodes[2]
    for number in (4, 5):
        directory = leader.directory.with_name(f"node-{number}")
        node = Kvd(directory, KEY, f"--id={number}", f"--peers={leader.server}", segment_size=4096)
        cluster.nodes[number] = node
        leader.ctl(KEY, "member", "add", node.server)
        node.start()
    leader.ctl(KEY, "member", "promote", "4")
    leader.ctl(KEY, "member", "remove", "1")
    cluster.nodes[1].kill()


def record(cluster: Cluster) -> None:
    leader = cluster.nodes[2]
    leader.ctl("ls")
    recording.make_first_changes(leader)
    for node in cluster.nodes.values():
        assert within(60, lambda node=node: any(node.directory.glob("snapshots/*.snapshot")))
        node.stop()
        node.program[-1] = json.dumps({"segment_size": 4096})
        node.start()
    leader.ctl(KEY, "move-leader", "2")
    change_members(cluster)
    recording.make_last_changes(leader)
    leader.ctl(KEY, "snapshot", "save", str(TARGET / "saved.snapshot"))
    lines = ",\n".join(map(json.dumps, recording.read_history(leader)))
    (TARGET / "history.json").write_text(f"[\n{lines}\n]\n")
    with Admin(leader.server, key=make_key(TARGET / "cluster.key"), timeout=0.5) as operator:
        operator.members()
        leader.ctl("put", "last", "acknowledged")
        cluster.nodes[3].pause()
        cluster.nodes[4].pause()
        with suppress(KvError):
            operator.promote_member(5)
    leader.kill()
    cluster.nodes[5].stop()


if __name__ == "__main__":
    TARGET.mkdir()
    (TARGET / "policy.toml").write_text(recording.POLICY)
    make_key(TARGET / "cluster.key")
    with tempfile.TemporaryDirectory() as temporary:
        policy = f"--initial-policy={TARGET / 'policy.toml'}"
        with Cluster(Path(temporary), KEY, policy, **recording.SETTINGS) as running:
            record(running)
        ignored = shutil.ignore_patterns("lock", "*.tmp", "node-1")
        shutil.copytree(temporary, TARGET, ignore=ignored, dirs_exist_ok=True)
