"""`kvctl --auth=sys`, with a node whose policy trusts the caller's claim."""

import json
import os
from collections.abc import Iterator

import pytest

import kvstore
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import Kvd, kvctl

POLICY = f"""
[[allow]]
users = [{os.geteuid()}]
claims = true
operations = ["read", "write", "status"]
"""


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")) as node:
        node.ctl("put", "k", "v")
        node.set_policy(POLICY)
        yield node


@pytest.mark.parametrize("command", ["get k", "put k v", "status"])
def test_claims_rule_needs_auth_sys(node: Kvd, command: str) -> None:
    words = command.split()
    assert kvctl(*words, server=node.server).returncode == ExitCode.DENIED
    for result in (
        kvctl("--auth=sys", *words, server=node.server),
        kvctl(*words, server=node.server, KVCTL_AUTH="sys"),
    ):
        assert (result.returncode, result.stderr) == (0, b"")


def test_whoami_shows_unverified_claim(node: Kvd) -> None:
    caller = json.loads(node.ctl("whoami", "--auth=sys", "-o", "json"))
    assert (caller["user"], caller["groups"][0]) == (os.geteuid(), os.getegid())
    assert not caller["verified"]
    assert not caller["operator"]


def test_operator_command_still_uses_cluster_key(node: Kvd) -> None:
    assert b"claims = true" in node.ctl("--auth=sys", "policy", "show")


def test_client_follows_variable(node: Kvd, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KVCTL_SERVER", node.server)
    monkeypatch.setenv("KVCTL_AUTH", "sys")
    with kvstore.connect(timeout=60) as store:
        assert store.get("k").value == b"v"
