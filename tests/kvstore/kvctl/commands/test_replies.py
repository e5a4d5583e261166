"""The calls that kvctl makes, and its output for each reply.

kvctl exits with 1 for a negative result, 2 for wrong usage, 3 if the cluster is unavailable, and
4 if it denies the call.
"""

import json
import shlex
import time
from fnmatch import fnmatchcase
from functools import reduce
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvctl.main import PROGRAM
from tests.kvstore.changes import compare, single
from tests.kvstore.cluster import Kvd, kvctl
from tests.kvstore.kvctl.scripted_server import (
    Script,
    commit,
    error,
    item,
    range_result,
    run_scripted,
    status_fields,
)
from tests.support.environment.network_namespaces import run_in_process

pytestmark = pytest.mark.core

LEASE = 0x32695410DCC0CA06
ANY_CALL: dict[str, Any] = {}
NO_CALL: dict[str, Any] = {"": None}
"""Special values of `Case.call`: do not check the call, or expect no call at all."""


class Case(NamedTuple):
    """A command, the replies that it gets, and the expected output, in which `*` matches anything.

    `call` holds the fields expected in the first call to the script's first procedure.
    """

    line: str
    script: Script
    output: str = ""
    code: int = 0
    errors: str = ""
    call: dict[str, Any] = ANY_CALL
    stdin: bytes = b""


def read_result(*items: kv.kv_item, count: int = 0) -> kv.kv_operation_result_KV_OPERATION_RANGE:
    return kv.kv_operation_result_KV_OPERATION_RANGE(range=range_result(*items, count=count))


def put_ok(nodes: int) -> Script:
    return {"PUT": {"commit": commit(nodes), "previous": None}}


def txn(*results: Any, succeeded: bool = True, revision: int = 7) -> Script:
    reply = {
        "commit": commit(3, revision),
        "seen_revision": 6,
        "succeeded": succeeded,
        "results": results,
    }
    return {"TXN": reply}


def events(*changes: kv.kv_event, revision: int = 8) -> dict[str, Any]:
    return {"events": changes, "next": kv.kv_watch_position(revision=revision, offset=0)}


STORED = "OK (replicated to 3 nodes)\n"
DELETED = {"commit": commit(2), "seen_revision": 6, "deleted": kv.kv_deleted(count=2, previous=())}
PUT_RESULT = kv.kv_operation_result_KV_OPERATION_PUT
SUCCEEDED_TXN = txn(
    PUT_RESULT(previous=item(b"k", b"v")),
    kv.kv_operation_result_KV_OPERATION_DELETE(deleted=kv.kv_deleted(count=4, previous=())),
)
FAILED_TXN = txn(read_result(item(b"k", b"x")), succeeded=False)
KEY_CHANGED = txn(read_result(item(b"k", mod_revision=6)), succeeded=False, revision=0)
KEY_ABSENT = txn(read_result(), succeeded=False, revision=0)
IS_AT_5 = (compare(single(b"k"), kv.KV_TARGET_MOD_REVISION, 5),)
UNKNOWN_LEASE = error(kv.KV_LEASE_UNKNOWN, "no such lease", lease=0xDEAD)
RETRY_NEVER = 3_600_000
"""A retry delay in milliseconds that exceeds the timeout, so kvctl gives up immediately."""
NO_QUORUM = {
    "unreachable": tuple(kv.kv_node(id=n, address=f"localhost:900{n}") for n in (1, 3)),
    "retry_after_ms": RETRY_NEVER,
}
NOT_EXECUTED = error(kv.KV_NO_QUORUM, "no quorum", executed=kv.KV_EXECUTED_NO, **NO_QUORUM)
MAYBE_EXECUTED = error(kv.KV_NO_QUORUM, "no quorum", executed=kv.KV_EXECUTED_UNKNOWN, **NO_QUORUM)
PUT = kv.kv_event(kind=kv.KV_EVENT_PUT, item=item(b"a", b"1", mod_revision=6), previous=None)
DELETE = kv.kv_event(
    kind=kv.KV_EVENT_DELETE,
    item=item(b"a", create_revision=0, mod_revision=7, key_version=0),
    previous=item(b"a", b"1"),
)
TTL = {
    "granted_ttl_ms": 60000,
    "ttl_ms": 41500,
    "keys": (kv.kv_lease_key(key=b"a"), kv.kv_lease_key(key=b"b")),
    "more": False,
}
LEASED = item(b"k", lease=LEASE)
LEASES = (kv.kv_lease_info(lease=LEASE, granted_ttl_ms=60000, ttl_ms=1000),)
TXN = b"""{"compare": [{"key": "k", "target": "value", "value": "v"}],
 "success": [{"put": {"key": "k", "value": "w", "previous": true}},
             {"del": {"key": "tmp/", "prefix": true}}],
 "failure": [{"get": {"key": "k"}}]}"""
READ_TXN = b"""{"success": [{"get": {"key": "a", "prefix": true, "count": true}},
             {"get": {"key": "b", "prefix": true, "keys_only": true}}, {"get": {"key": "c"}}]}"""
ALL_OPTIONS = {
    "put.key": b"k", "put.value": b"v", "put.lease": 5, "put.flags": kv.KV_PREVIOUS,
    "wait": kv.KV_WAIT_QUORUM,
}  # fmt: skip

CASES = [
    Case("put k v", put_ok(1), "OK (replicated to 1 node)\n", call={"wait": kv.KV_WAIT_ALL}),
    Case("put k v", put_ok(3), STORED, call={"put.key": b"k", "put.value": b"v"}),
    Case("put k v --durable=quorum", put_ok(3), STORED, call={"wait": kv.KV_WAIT_QUORUM}),
    Case("put k v --lease=32695410dcc0ca06", put_ok(3), STORED, call={"put.lease": LEASE}),
    Case("put k v --prev-kv", put_ok(3), STORED, call={"put.flags": kv.KV_PREVIOUS}),
    Case("put k --ignore-value", put_ok(3), STORED, call={"put.flags": kv.KV_KEEP_VALUE}),
    Case("put k v --ignore-lease", put_ok(3), STORED, call={"put.flags": kv.KV_KEEP_LEASE}),
    # Arguments and options in any order, and arguments that look like options.
    Case("put k v --prev --lease=5 --durable quorum", put_ok(3), STORED, call=ALL_OPTIONS),
    Case("put k --prev --lease=5 v --durable quorum", put_ok(3), STORED, call=ALL_OPTIONS),
    Case("put --prev k --durable quorum --lease 5 v", put_ok(3), STORED, call=ALL_OPTIONS),
    Case("put k --prev -ojson --durable=quorum --lease=5 -- v", put_ok(3), "{*", call=ALL_OPTIONS),
    Case("put k -ojson --prev v --durable=quorum --lease=5", put_ok(3), "{*", call=ALL_OPTIONS),
    Case("put k -1", put_ok(3), STORED, call={"put.value": b"-1"}),
    Case("put k --prev -1.5", put_ok(3), STORED, call={"put.value": b"-1.5"}),
    Case("put '-k k' --prev '-v of it'", put_ok(3), STORED, call={"put.key": b"-k k"}),
    Case("put --prev -- -k --prev", put_ok(3), STORED, call={"put.value": b"--prev"}),
    Case("put k --prev -- -v", put_ok(3), STORED, call={"put.value": b"-v"}),
    # Conditional and rejected changes.
    Case("put k v --if-revision=5", txn(PUT_RESULT(None)), STORED, call={"txn.compares": IS_AT_5}),
    Case("put k v --if-revision=5", KEY_CHANGED, "", 1,
         "kvctl: not stored: the key 'k' was changed at revision 6, not at revision 5\n"),
    Case("put k v --if-revision=0", KEY_CHANGED, "", 1,
         "kvctl: not stored: the key 'k' exists, and was last changed at revision 6\n"),
    Case("put k v --if-revision=5", KEY_ABSENT, "", 1,
         "kvctl: not stored: the key 'k' does not exist\n"),
    Case("del k --if-revision=5", KEY_CHANGED, "", 1,
         "kvctl: the key 'k' was changed at revision 6, not at revision 5; nothing was changed\n",
         call={"txn.compares": IS_AT_5}),
    Case("del k --prefix --if-revision=5", KEY_CHANGED, "", 2, "kvctl: only one key *", NO_CALL),
    Case("put k v", {"PUT": NOT_EXECUTED}, "", 3, "kvctl: no quorum; nothing was changed\n"),
    Case("put k v", {"PUT": MAYBE_EXECUTED}, "", 3, "kvctl: no quorum; the change may have *"),
    Case("put k v --lease=dead", {"PUT": UNKNOWN_LEASE}, "", 1,
         "kvctl: not stored: lease 000000000000dead does not exist\n"),
    Case("put k v --ttl=1",
         {"LEASE_GRANT": {"lease": LEASE, "ttl_ms": 1000}, "PUT": UNKNOWN_LEASE,
          "LEASE_REVOKE": UNKNOWN_LEASE},
         "", 3, "kvctl: a ttl of 1 s is too short *; nothing was changed\n"),
    Case("del k", {"DELETE": DELETED}, "2\n", call={"wait": kv.KV_WAIT_ALL}),
    # Transactions.
    Case("txn", SUCCEEDED_TXN, f"SUCCESS\n\n{STORED}v\n\n4\n", stdin=TXN),
    Case("txn", FAILED_TXN, "FAILURE\n\nk\nx\n", 1, stdin=TXN),
    Case("txn", FAILED_TXN, "FAILURE\n", 3, "kvctl: *\n", stdin=b"{}"),  # one result too many
    Case("txn",
         txn(read_result(), read_result(item(b"b1"), item(b"b2")), read_result(item(b"c", b"3"))),
         "SUCCESS\n\n0\n\nb1\nb2\n\nc\n3\n", stdin=READ_TXN),
    Case("txn", SUCCEEDED_TXN, "", 2, "kvctl: success[[]0]: give either value or ignore_value\n",
         NO_CALL, b'{"success": [{"put": {"key": "k"}}]}'),
    Case("txn", {"TXN": UNKNOWN_LEASE}, "", 1,
         "kvctl: lease 000000000000dead: no such lease; nothing was changed\n",
         stdin=b'{"success": [{"put": {"key": "k", "value": "v", "lease": "dead"}}]}'),
    Case("compact 5", {"COMPACT": None, "STATUS": status_fields()}, "compacted revision 5\n",
         call={"revision": 5}),
    Case("compaction 99",
         {"COMPACT": error(kv.KV_FUTURE_REVISION, "not yet"), "STATUS": status_fields()},
         "", 1, "kvctl: not yet*\n"),
    # Watches.
    Case("watch a --rev=6 --prev --count=2", {"WATCH": [events(PUT, revision=7), events(DELETE)]},
         "PUT\na\n1\nDELETE\na\n1\na\n\n", call={"position.revision": 6, "flags": kv.KV_PREVIOUS}),
    Case("watch a --rev=2", {"WATCH": error(kv.KV_COMPACTED, "revision 2 is gone")}, "", 1,
         "kvctl: *are lost*\n"),
    # Leases.
    Case("lease grant 60", {"LEASE_GRANT": {"lease": LEASE, "ttl_ms": 60000}},
         "lease 32695410dcc0ca06 granted with TTL(60s)\n", call={"ttl_ms": 60000}),
    Case("lease revoke 32695410dcc0ca06", {"LEASE_REVOKE": {"commit": commit(3), "count": 1}},
         "lease 32695410dcc0ca06 revoked\n", call={"lease": LEASE}),
    Case("lease revoke dead", {"LEASE_REVOKE": UNKNOWN_LEASE}, "", 1,
         "kvctl: lease 000000000000dead expired or revoked\n"),
    Case("lease timetolive 32695410dcc0ca06 --keys", {"LEASE_TTL": TTL},
         "lease 32695410dcc0ca06 granted with TTL(60s), remaining(41.5s), attached keys(*a b])\n"),
    Case("lease timetolive dead", {"LEASE_TTL": UNKNOWN_LEASE}, "", 1, "kvctl: *\n"),
    Case("ttl k", {"LEASE_TTL": TTL, "GET": LEASED}, "42\n", call={"lease": LEASE}),
    Case("ttl k -o json", {"LEASE_TTL": TTL, "GET": LEASED},
         '{"lease": "32695410dcc0ca06", "granted_ttl": 60.0, "ttl": 41.5}\n'),
    Case("ttl permanent", {"LEASE_TTL": TTL, "GET": item(b"k")}, "never\n", call=NO_CALL),
    Case("ttl permanent -o json", {"GET": item(b"k")},
         '{"lease": null, "granted_ttl": null, "ttl": null}\n'),
    Case("ttl expired", {"GET": LEASED, "LEASE_TTL": UNKNOWN_LEASE}, "", 1, "kvctl: no such key\n"),
    Case("ttl replaced", {"GET": [item(b"k", lease=5), LEASED], "LEASE_TTL": [UNKNOWN_LEASE, TTL]},
         "42\n"),
    Case("lease list", {"LEASE_LIST": {"leases": LEASES, "more": False}},
         "found 1 leases\n32695410dcc0ca06\n"),
    *(
        case
        for words in ("lease keepalive", "lease keep-alive")
        for case in (
            Case(f"{words} --once 32695410dcc0ca06", {"LEASE_KEEPALIVE": {"ttl_ms": 60000}},
                 "lease 32695410dcc0ca06 keepalived with TTL(60)\n"),
            Case(f"{words} dead", {"LEASE_KEEPALIVE": [{"ttl_ms": 30}, UNKNOWN_LEASE]}, "*", 1,
                 "kvctl: lease 000000000000dead expired or revoked\n"),
        )
    ),
]  # fmt: skip


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.line)
def test_output_and_calls(case: Case) -> None:
    result, calls_by_procedure = run_scripted(
        case.script, *shlex.split(case.line), stdin=case.stdin
    )
    output, errors = result.stdout.decode(), result.stderr.decode()
    assert result.returncode == case.code, errors
    assert fnmatchcase(output, case.output), output
    assert fnmatchcase(errors, case.errors), errors
    assert errors.count("\n") == bool(errors)
    calls = calls_by_procedure[next(iter(case.script))]
    if case.call is NO_CALL:
        assert calls == []
        return
    for path, expected in case.call.items():
        assert reduce(getattr, path.split("."), calls[0]) == expected, path


def test_default_durability_from_environment() -> None:
    _, calls = run_scripted(put_ok(3), "put", "k", "v", KVCTL_DURABLE="quorum")
    assert calls["PUT"][0].wait == kv.KV_WAIT_QUORUM


@pytest.mark.parametrize("output", [[], ["-o", "json"], ["-o", "table"]])
def test_lease_list_asks_for_ttls_only_to_print_them(output: list[str]) -> None:
    first = kv.kv_lease_info(lease=1, granted_ttl_ms=9000, ttl_ms=5000)
    pages = [{"leases": (first,), "more": True}, {"leases": LEASES, "more": False}]
    result, calls = run_scripted({"LEASE_LIST": pages}, "lease", "list", *output)
    assert 0 < result.stdout.index(b"0000000000000001") < result.stdout.index(b"32695410dcc0ca06")
    assert [call.after for call in calls["LEASE_LIST"]] == [0, 1]
    for call in calls["LEASE_LIST"]:  # older nodes would refuse a critical extension
        assert [ext.critical for ext in call.header.extensions] == ([] if output else [False])


def test_txn_as_json_and_table() -> None:
    output = json.loads(run_scripted(FAILED_TXN, "txn", "-o", "json", stdin=TXN)[0].stdout)
    assert (output["succeeded"], output["results"][0]["get"]["items"][0]["value"]) == (False, "x")
    results = (
        read_result(),
        read_result(item(b"b1"), item(b"b2")),
        read_result(item(b"c", b"3")),
    )
    script = txn(*results, revision=0)
    output = json.loads(run_scripted(script, "txn", "-o", "json", stdin=READ_TXN)[0].stdout)
    count, keys, items = (result["get"] for result in output["results"])
    assert (count, output["revision"]) == ({"count": 0}, None)
    assert all("value" not in key for key in keys["items"])
    assert (items["items"][0]["value"], set(items)) == ("3", {"items", "more"})
    table = (
        run_scripted(script, "txn", "-o", "table", stdin=READ_TXN)[0].stdout.decode().splitlines()
    )
    assert [line.split()[2:] for line in table[2:]] == [["0"], ["b1", "b2"], ["c=3"]]


def test_watch_as_json_and_table() -> None:
    words = ("watch", "--prefix", "a", "--rev=6", "--count=2", "-o")
    result, calls = run_scripted({"WATCH": events(PUT, DELETE)}, *words, "json")
    put, delete = map(json.loads, result.stdout.splitlines())
    assert (put["kind"], put["value"], put["mod_revision"]) == ("put", "1", 6)
    assert (delete["kind"], delete["key"], delete["mod_revision"]) == ("delete", "a", 7)
    assert calls["WATCH"][0].ranges[0].kind == kv.KV_PREFIX
    result, _ = run_scripted({"WATCH": events(PUT, DELETE)}, *words, "table")
    assert [line.split() for line in result.stdout.decode().splitlines()] == [
        ["MOD", "REVISION", "KIND", "KEY", "VALUE"],
        ["6", "put", "a", "1"],
        ["7", "delete", "a"],
    ]


@pytest.mark.parametrize("command", [["get", "k"], ["health"]])
@pytest.mark.parametrize("executed", [kv.KV_EXECUTED_NO, kv.KV_EXECUTED_UNKNOWN])
def test_read_error_does_not_mention_changes(command: list[str], executed: int) -> None:
    script = {
        "GET": error(kv.KV_NO_QUORUM, "no quorum", executed=executed, **NO_QUORUM),
        "STATUS": error(kv.KV_DENIED, "denied"),
    }
    result, _ = run_scripted(script, *command)
    output = result.stdout + result.stderr
    assert result.returncode == 3
    assert b"no quorum" in output
    assert b"change" not in output


@pytest.mark.parametrize("executed", [kv.KV_EXECUTED_NO, kv.KV_EXECUTED_UNKNOWN])
def test_large_delete_reports_the_outcome_of_its_failed_step(executed: int) -> None:
    step = {"commit": commit(3), "seen_revision": 7, "deleted": kv.kv_deleted(2, ())}
    failure = error(kv.KV_FAILED, "the node has stopped", executed=executed)
    script = {
        "DELETE": [error(kv.KV_TOO_LARGE, "too many keys"), step, failure],
        "RANGE": replace(range_result(item(b"a1"), item(b"a2")), more=True),
    }
    result, _ = run_scripted(script, "del", "--prefix", "a")
    assert b"2 keys were deleted before that" in result.stderr
    assert result.stderr.count(b"may still happen") == (executed == kv.KV_EXECUTED_UNKNOWN)


@pytest.mark.parametrize("command", [["get", "k"], ["policy", "show"]])
@pytest.mark.parametrize("is_typed", [False, True])
def test_stopped_local_cluster_is_explained(
    is_typed: bool, command: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    servers = "localhost:1,localhost:2"
    monkeypatch.setenv("KVCTL_SERVER", "" if is_typed else servers)
    key_file = tmp_path / "cluster.key"
    key_file.write_text("0123456789abcdef" * 4)
    key_file.chmod(0o600)
    monkeypatch.setenv("KVCTL_CLUSTER_KEY_FILE", str(key_file))
    options = [f"--server={servers}"] if is_typed else []
    errors = run_in_process(PROGRAM.run, *options, "--timeout=0.3", *command).stderr
    assert "; other unreachable nodes: localhost:" in errors
    assert ("a local cluster" in errors) != is_typed


@pytest.mark.parametrize(("name", "threshold"), [("leases", 80_000), ("watches", 16_000)])
def test_health_warns_near_a_limit(name: str, threshold: int) -> None:
    for count in (threshold - 1, threshold):
        script = {"GET": item(b"health"), "STATUS": status_fields(counters={name: count})}
        result, _ = run_scripted(script, "health")
        has_warning = f"{count:,} {name}".encode() in result.stdout
        assert (result.returncode, has_warning) == (0, count == threshold)


@pytest.mark.timed
def test_compact_calls_share_one_timeout() -> None:
    def slow_session(_: object) -> dict[str, Any]:
        time.sleep(0.5)
        return {"session": 5, "session_opened": 1}

    result, calls = run_scripted(
        {"COMPACT": None, "SESSION_OPEN": slow_session}, "--timeout=20", "compact", "5"
    )
    assert result.returncode == 0, result.stderr
    first, second = (calls[name][0].header.deadline_ms for name in ("SESSION_OPEN", "COMPACT"))
    assert second < first - 200  # in ms; the first call took 500 ms


def test_compact_at_old_revision_fails(kvd: Kvd) -> None:
    for value in "1234":
        kvctl("put", "compacted", value, server=kvd.server)
    newest = json.loads(kvctl("get", "compacted", "-o", "json", server=kvd.server).stdout)
    oldest = newest["mod_revision"] - 1
    assert kvctl("compact", str(oldest), server=kvd.server).returncode == 0
    for revision in (oldest, oldest - 1):
        result = kvctl("compact", str(revision), server=kvd.server)
        assert (result.stdout, result.returncode) == (b"", 1)
        assert result.stderr.decode() == (
            f"kvctl: revision {revision} is compacted already; the oldest kept is {oldest}\n"
        )
