"""The policy and the revision in an export, and the checks of `kvctl import` that use them."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from kvstore._generated import admin, kv
from kvstore.kvctl.base.data_files import is_export, json_lines
from kvstore.kvd.access.accounts import hash_password
from tests.kvstore.cluster import KEY_FILE, Kvd, kvctl
from tests.kvstore.kvctl.scripted_server import (
    commit,
    item,
    range_result,
    run_scripted,
    status_fields,
)

POLICY = f"""
[[account]]
name = "web"
password = "{hash_password("a long password")}"

[[allow]]
operations = ["read", "write"]
prefixes = ["public/"]
"""
"""Strangers may not even read the status."""

AS_OPERATOR = f"--cluster-key-file={KEY_FILE}"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    """Yield a node that has the policy."""
    with Kvd(tmp_path_factory.mktemp("guarded")) as node:
        node.ctl("put", "public/a", "1")
        node.set_policy(POLICY)
        yield node


def make_export(**origin: object) -> bytes:
    return b"".join(json_lines([(b"", item(b"public/new"))], origin))


def import_(node: Kvd, export: bytes, *words: str) -> subprocess.CompletedProcess[bytes]:
    return kvctl("import", "-", *words, server=node.server, stdin=export)


def test_only_operators_export_the_policy(guarded: Kvd) -> None:
    for words, policy in [((), True), ((AS_OPERATOR,), POLICY)]:
        result = kvctl("export", "public/", *words, server=guarded.server)
        assert json.loads(result.stdout.splitlines()[0])["policy"] == policy
        assert (b"password hashes" in result.stderr) == (policy == POLICY)
        # The keys can return to their own cluster without any option or right.
        result = import_(guarded, result.stdout)
        assert (result.returncode, result.stderr) == (0, b"")


def test_import_needs_the_same_policy(guarded: Kvd) -> None:
    for policy, words, message in [
        (True, (AS_OPERATOR,), b"may have another one; export them again with --cluster-key-file"),
        (POLICY, (), b"to compare them, add --cluster-key-file"),
        ("# other", (AS_OPERATOR,), b"policy differs from this cluster"),
    ]:
        result = import_(guarded, make_export(policy=policy), *words)
        assert (result.returncode, message in result.stderr) == (1, True), result.stderr
    assert kvctl("get", "public/new", server=guarded.server).returncode == 1
    assert import_(guarded, make_export(policy=POLICY), AS_OPERATOR, "--dry-run").returncode == 0


def test_each_option_skips_only_its_own_check(kvd: Kvd) -> None:
    origin = json.loads(kvd.ctl("export").splitlines()[0])
    assert origin["policy"] is False
    # An etcd that was set up again has its old cluster id, but no policy.
    export = make_export(**origin | {"revision": origin["revision"] + 1, "policy": POLICY})
    options = ("--allow-lower-revisions", "--ignore-policy")
    for option, missing_option in (options, options[::-1]):
        result = import_(kvd, export, option)
        errors = result.stderr.decode()
        assert (result.returncode, option in errors) == (1, False)
        assert errors.endswith(f"add {missing_option}; nothing was imported\n")
    assert import_(kvd, export, *options).stdout == b"imported 1 key\n"


@pytest.mark.parametrize(
    "text",
    [
        make_export(revision=8),
        make_export(revision=2, newest_revision=8),
        b'{"format":"kvctl export v1","revision":8}\n{"count":0}\n',  # a store with only locks
        b'{\n "header": {\n  "revision": 8\n },\n "kvs": [{"key": "YQ==", "value": "MQ=="}]\n}',
    ],
    ids=["export", "old revision", "no keys", "etcdctl"],
)
def test_import_stops_at_lower_revision(text: bytes) -> None:
    script = {"RANGE": range_result(), "STATUS": status_fields()}
    result, _ = run_scripted(script, "import", "-", stdin=text)
    assert result.returncode == 1
    assert b"would go back from 8 to 7; " in result.stderr


@pytest.mark.parametrize(("size", "key_counts"), [(1, [4]), (600_000, [2, 2])])
def test_import_reads_the_rest_of_a_batch_together(size: int, key_counts: list[int]) -> None:
    """The first page ends after one key, whose value tells how many fit into a call."""

    def read(arg: kv.kv_txn_args) -> dict[str, object]:
        operations: Any = arg.txn.success
        pages = (range_result(item(op.range.keys.key, b"v")) for op in operations)
        results = tuple(map(kv.kv_operation_result_KV_OPERATION_RANGE, pages))
        return {"commit": commit(0), "seen_revision": 7, "succeeded": True, "results": results}

    page = structs.replace(range_result(item(b"k0", b"v" * size)), more=True)
    records = [{"key": f"k{number}", "value": "v"} for number in range(5)]
    lines = {"format": "kvctl export v1"}, *records, {"count": len(records)}
    text = "".join(json.dumps(line) + "\n" for line in lines).encode()
    script = {"RANGE": page, "TXN": read, "STATUS": status_fields()}
    result, calls = run_scripted(script, "import", "-", "--dry-run", stdin=text)
    assert result.returncode == 0, result.stderr
    assert [len(call.txn.success) for call in calls["TXN"]] == key_counts


def test_export_of_old_revision_names_the_newest() -> None:
    script = {"RANGE": range_result(), "STATUS": status_fields()}
    result, _ = run_scripted(script, "export", "--rev=2")
    origin = json.loads(result.stdout.splitlines()[0])
    assert (origin["revision"], origin["newest_revision"], result.stderr) == (2, 7, b"")


def test_export_reports_changes_meanwhile() -> None:
    ranges = [range_result(), structs.replace(range_result(), revision=9)]
    result, _ = run_scripted({"RANGE": ranges, "STATUS": status_fields()}, "export")
    assert result.returncode == 0
    assert b"went from revision 7 to 9 during the export" in result.stderr


def test_export_reports_hidden_policy() -> None:
    script = {"RANGE": range_result(), "STATUS": status_fields(policy_revision="3")}
    result, _ = run_scripted(script, "export", "--cluster-key-file=/nonexistent")
    assert result.returncode == 0
    assert b"left out the policy" in result.stderr


@pytest.mark.parametrize(("policy", "message"), [(True, b"was left out"), (False, b"no policy")])
def test_policy_set_rejects_export_without_policy(
    tmp_path: Path, *, policy: bool, message: bytes
) -> None:
    (file := tmp_path / "keys").write_bytes(make_export(policy=policy))
    result, _ = run_scripted({}, "policy", "set", str(file))
    assert (result.returncode, message in result.stderr) == (2, True)


def test_export_with_longest_policy_is_recognized() -> None:
    assert is_export(make_export(policy="#" * admin.ADMIN_POLICY_MAX)[: admin.ADMIN_POLICY_MAX])


def test_move_into_used_cluster_gets_a_warning(guarded: Kvd) -> None:
    for key, is_whole in ("", True), ("public/", False):
        export = make_export(cluster_id="1", revision=1, key=key)
        result = import_(guarded, export, AS_OPERATOR)
        assert result.returncode == 0
        assert (b"keys that you have deleted may return" in result.stderr) == is_whole
