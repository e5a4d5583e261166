"""The log lines of a real node about the callers that it denies."""

import re
from pathlib import Path

import pytest

import kvstore
from _sunrpc_stdlib.rate_limited_log import BURST
from kvstore.client.admin import Admin
from kvstore.errors import PermissionDeniedError
from kvstore.kvd.access.accounts import hash_password
from tests.kvstore.cluster import KEY_FILE, Kvd, kvctl
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiNode, encode

POLICY = """
[[allow]]
operations = ["read", "status"]
prefixes = ["app/"]
"""
ANONYMOUS = "a caller without a name from HOST"


def stop_and_read_log(node: Kvd) -> list[str]:
    """Stop a node, and return its lines without their prefix and the callers' addresses."""
    text = re.sub(r"(tcp )?(127\.0\.0\.1|\[?::1\]?)(:\d+)?", "HOST", node.stop())
    return [line.removeprefix("kvd: WARNING: denied: ") for line in text.splitlines()]


@pytest.mark.timed
def test_denials_of_each_protocol_are_logged(tmp_path: Path) -> None:
    with ApiNode(tmp_path) as node:
        with kvstore.connect(node.server) as store:
            store.put("app/file", "value")
        node.set_policy(f'{POLICY}[[account]]\nname = "app"\npassword = "{hash_password("x")}"')
        node.ctl("health")  # its read is denied, which is normal
        with kvstore.connect(node.server) as store, pytest.raises(PermissionDeniedError):
            store.put("app/rpc", "value")
        with Admin(node.server) as admin, pytest.raises(PermissionDeniedError):
            admin.policy()
        node.post("kv/put", encode({"key": b"app/etcd"}))
        node.post("kv/put", encode({"key": b"app/etcd"}), Authorization="forged")
        node.post("auth/authenticate", encode({"name": "app\nkvd: ERROR", "password": "guess"}))
        assert stop_and_read_log(node) == [
            f"{ANONYMOUS} tried to write keys",
            f"{ANONYMOUS} tried to call ADMIN_POLICY_GET, which is for operators",
            f"{ANONYMOUS} tried to write keys",
            f"{ANONYMOUS} tried to use etcd's API with an invalid or expired token",
            f"{ANONYMOUS} tried to log in as an unknown account with a wrong password",
        ]


def test_caller_cannot_flood_or_forge_log(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        node.set_policy(POLICY)
        with kvstore.connect(node.server) as store:
            for _ in range(10 * BURST):
                store.get("app/allowed", consistency="serializable")  # opens the fast path
                with pytest.raises(PermissionDeniedError):
                    store.get("\nkvd: ERROR: forged", consistency="serializable")
        lines = stop_and_read_log(node)
    assert BURST <= len(lines) < 2 * BURST
    assert set(lines[:BURST]) == {f"{ANONYMOUS} tried to read keys"}


def test_successful_commands_are_not_logged(tmp_path: Path) -> None:
    key, export = f"--cluster-key-file={KEY_FILE}", ("export", f"--output={tmp_path}/keys")
    with Kvd(tmp_path / "node") as node:
        node.set_policy(POLICY.replace(', "status"', ""))
        for words in (key, "put", "app/k", "v"), (key, *export), (*export, "--prefix", "app/"):
            assert kvctl(*words, server=node.server).returncode == 0
        result = kvctl(f"{key}.missing", "get", "app/k", server=node.server)
        assert result.stdout == b"v\n"
        assert b"continuing without the cluster key: cannot read" in result.stderr
        assert "denied" not in node.stop()
