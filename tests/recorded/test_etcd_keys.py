"""Recorded keys in etcd, which every later version must understand as their writer did."""

import asyncio
from pathlib import Path

import pytest

from kvstore._generated import kv
from kvstore.kvd.engine.etcd.client import EtcdClient
from tests.kvstore.cluster import kvctl
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.recorded.etcd_keys import LOCK_LEASE, answer, read_lines, restore_keys
from tests.recorded.versions import RELEASED_COMMIT, VERSIONS

pytestmark = pytest.mark.deep


@pytest.mark.parametrize("files", [RELEASED_COMMIT, *VERSIONS], ids=lambda path: path.name)
def test_node_takes_over_recorded_keys(files: Path, tmp_path: Path) -> None:
    key = f"--cluster-key-file={tmp_path / 'key'}"
    with EtcdCluster(tmp_path) as etcd:
        asyncio.run(restore_keys(files, EtcdClient(etcd.options)))
        with EtcdKvd(etcd, key) as node:
            for line in read_lines(files / "etcd/answers.jsonl"):
                data = bytes.fromhex(line["args"])
                args, _ = getattr(kv, f"unpack_{line['call'].lower()}_args")(data, 0, len(data))
                assert answer(node, line["call"], args) == line
            assert node.ctl(key, "policy", "show") == (files / "etcd/policy.toml").read_bytes()
            take_lock = "lock", "--wait-for=0.2", "job", "echo", "free"
            assert kvctl(*take_lock, server=node.server).stdout == b""
            node.ctl("lease", "revoke", f"{LOCK_LEASE:016x}")
            assert node.ctl("lock", "job", "echo", "free") == b"free\n"
