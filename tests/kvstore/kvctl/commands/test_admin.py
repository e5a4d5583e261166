"""Admin commands: membership, leadership, hashes, snapshots, and the cluster key.

kvctl exits with 1 for a negative result, 2 for wrong usage, 3 if the cluster is unavailable, and
4 if it denies the call.
"""

import hashlib
import json
import os
from contextlib import ExitStack
from pathlib import Path
from threading import Barrier
from typing import Any

import pytest
from msgspec import structs

from kvstore._generated import admin, kv
from kvstore.cluster_key import make_key
from rpcgen_py.runtime.programs import program
from tests.kvstore.cluster import KEY_FILE, ROOT, Cluster, Kvd, kvctl, within
from tests.kvstore.kvctl.scripted_server import HEADER, error, members_at, serving, status_fields
from tests.support.environment.ports import free_ports


@pytest.fixture(autouse=True)
def _cluster_key() -> None:
    """Create the key that operators need, as the first node of a cluster does."""
    make_key(KEY_FILE)


def member_rows(cluster: Cluster) -> list[list[str]]:
    """Return the rows of the member table, without the header and the log indices."""
    table = cluster.nodes[1].ctl("member", "list").decode().splitlines()
    return [line.split()[:5] for line in table[1:]]


def test_member_list(cluster: Cluster) -> None:
    leader = cluster.leader()
    expected = [
        [str(number), node.server, "yes", "yes" if number == leader else "no", "yes"]
        for number, node in cluster.nodes.items()
    ]
    assert within(60, lambda: member_rows(cluster) == expected)
    output = json.loads(cluster.nodes[1].ctl("member", "list", "-o", "json"))
    assert output["leader_id"] == leader
    assert [member["node_id"] for member in output["members"]] == [1, 2, 3]


@pytest.mark.deep
def test_member_joins_and_leaves(cluster: Cluster, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    ctl = cluster.nodes[2].ctl
    assert within(60, lambda: all(line[-1] == "yes" for line in member_rows(cluster)))
    added, command, advice = ctl("member", "add", f"localhost:{port}").decode().splitlines()
    assert added == (
        f"member 4 added as a learner at localhost:{port}; now start it, with the other options "
        "that your nodes have:"
    )
    peers = ",".join(f"{number}@{node.server}" for number, node in cluster.nodes.items())
    assert command == f"kvd --id=4 --port={port} --peers={peers}"
    assert advice == "then give it a vote: kvctl member promote 4"
    assert member_rows(cluster)[3] == ["4", f"localhost:{port}", "no", "no", "no"]
    with Kvd(tmp_path, *command.split()[1:], port=port).launched():
        assert ctl("--timeout=30", "member", "promote", "4") == b"member 4 promoted\n"
        assert ctl("member", "remove", "4") == b"member 4 removed\n"


def test_move_leader(cluster: Cluster) -> None:
    new_leader = cluster.followers()[0]
    assert (
        cluster.nodes[1].ctl("move-leader", str(new_leader))
        == b"leadership moved to member %d\n" % new_leader
    )


def test_only_voter_cannot_be_removed(kvd: Kvd) -> None:
    result = kvctl("member", "remove", "1", server=kvd.server)
    problem = b"node 1 is the only voter: removing it would destroy the cluster"
    assert (result.returncode, result.stderr) == (2, b"kvctl: %s; nothing was changed\n" % problem)


def test_wrong_cluster_key_is_rejected(cluster: Cluster, tmp_path: Path) -> None:
    key_file = tmp_path / "other.key"

    def error_message() -> bytes:
        result = kvctl("member", "list", f"--cluster-key-file={key_file}", server=cluster.servers)
        assert (result.returncode, result.stdout) == (4, b"")
        return result.stderr

    assert b"with --cluster-key-file" in error_message()
    key_file.write_text("ab" * 32)
    key_file.chmod(0o600)
    assert (
        b"different cluster key; pass the node's key file with --cluster-key-file"
        in error_message()
    )
    key_file.chmod(0o644)
    assert b"chmod 600" in error_message()


@pytest.mark.timed
def test_snapshot_save(kvd: Kvd, tmp_path: Path) -> None:
    value = os.urandom(1_000_000)
    path = tmp_path / "saved"
    kvd.ctl("snapshot", "save", str(path))
    assert kvctl("put", "large", server=kvd.server, stdin=value).returncode == 0
    path.chmod(0o640)
    kvd.ctl("snapshot", "save", str(path))
    saved = path.read_bytes()
    assert value in saved
    assert saved.endswith(hashlib.sha256(saved[:-32]).digest())
    assert path.stat().st_mode & 0o777 == 0o640
    assert [*tmp_path.iterdir()] == [path]
    result = kvctl("snapshot", "save", str(tmp_path / "no" / "directory"), server=kvd.server)
    assert (result.returncode, b"No such file" in result.stderr) == (2, True)
    result = kvctl("snapshot", "save", "-", server=kvd.server)
    assert (result.returncode, value in result.stdout) == (0, True)
    assert result.stdout.endswith(hashlib.sha256(result.stdout[:-32]).digest())
    result = kvctl("--timeout=1", "snapshot", "save", str(path), server="localhost:1")
    assert (result.returncode, path.read_bytes()) == (3, saved)
    assert result.stderr.startswith(b"kvctl: no backup was saved: ")


def test_member_add_on_another_host(tmp_path: Path) -> None:
    with Kvd(tmp_path) as node:
        output = node.ctl("member", "add", "host4:9001")
    assert output.endswith(
        b"at host4:9001; start it like the other nodes, with --id=2 in /etc/sunrpc-kv/kvd.options\n"
        b"then give it a vote: kvctl member promote 2\n"
    )


class HashingNode(program.GeneratedServer):
    """A node that accepts any proof and returns a hash."""

    version = admin.ADMIN_V1
    procedure_methods = (
        (version.ADMIN_CHALLENGE, "ADMIN_CHALLENGE"),
        (version.ADMIN_PROVE, "ADMIN_PROVE"),
        (version.ADMIN_HASH, "ADMIN_HASH"),
    )

    def __init__(
        self, node_id: int = 1, digest: bytes = b"h" * 32, compacted_revision: int = 2
    ) -> None:
        header = structs.replace(HEADER, node_id=node_id)
        ok = admin.admin_hash_ok(revision=7, compacted_revision=compacted_revision, hash=digest)
        self.reply = admin.admin_hash_reply(header, admin.admin_hash_result_KV_OK(ok=ok))

    def ADMIN_CHALLENGE(self, context: object) -> admin.admin_challenge:
        return admin.admin_challenge(cluster_id=7, node_id=1, nonce=bytes(32))

    def ADMIN_PROVE(self, arg: admin.admin_proof, context: object) -> bool:
        return True

    def ADMIN_HASH(self, arg: admin.admin_hash_args, context: object) -> admin.admin_hash_reply:
        return self.reply


@pytest.mark.parametrize(
    ("digest", "compacted_revision", "verdict", "code"),
    [
        (b"h" * 32, 2, "equal", 0),
        (b"x" * 32, 2, "DIFFERENT", 1),
        pytest.param(b"h" * 32, 3, "cannot be compared", 1, marks=pytest.mark.deep),
    ],
)
def test_hash_compares_all_members(
    digest: bytes, compacted_revision: int, verdict: str, code: int
) -> None:
    def status(_: object) -> dict[str, Any]:
        return status_fields(members_at(first, second))  # the addresses of the servers below

    with (
        serving({"STATUS": status}, HashingNode(2, digest, compacted_revision)) as (second, _),
        serving({"STATUS": status}, HashingNode()) as (first, _),
    ):
        result = kvctl("hash", server=first)
    assert result.returncode == code, result.stderr
    assert result.stdout.decode().splitlines()[-1].startswith(verdict)


def test_hash_is_incomplete_if_member_is_down() -> None:
    def status(_: object) -> dict[str, Any]:
        return status_fields(members_at(first, "localhost:1"))

    with serving({"STATUS": status}, HashingNode()) as (first, _):
        result = kvctl("hash", "--timeout=5", server=first)
    assert result.returncode == 3
    verdict = result.stdout.decode().splitlines()[-1]
    assert verdict == "incomplete: node 2 could not be compared"
    assert b"localhost:1" in result.stderr


class LaggingNode(HashingNode):
    """A node that has not yet reached the revision being compared."""

    def ADMIN_HASH(self, arg: admin.admin_hash_args, context: object) -> admin.admin_hash_reply:
        assert arg.revision == 7
        error_result = admin.admin_hash_result_default(
            *error(kv.KV_FUTURE_REVISION, "not there yet")
        )
        return admin.admin_hash_reply(HEADER, error_result)


@pytest.mark.timed
def test_hash_reports_lagging_member() -> None:
    """Query a lagging member, whose revision and member list are both stale."""

    def status(_: object) -> dict[str, Any]:
        return status_fields(members_at(first, second))

    def old_status(_: object) -> dict[str, Any]:
        return status_fields(members_at(first, second, "localhost:1"))

    with (
        serving({"STATUS": old_status}, LaggingNode()) as (second, lagging),
        serving({"STATUS": status}, HashingNode()) as (first, _),
    ):
        lagging.header = structs.replace(HEADER, node_id=2, revision=3, applied_index=4)
        result = kvctl("hash", "--timeout=2", "-o", "json", server=second)
    output = json.loads(result.stdout)
    assert result.returncode == 1
    assert output["verdict"] == "incomplete: node 2 could not be compared"
    assert [node["server"] for node in output["nodes"]] == [first]
    (missing,) = output["missing"]
    assert (missing["node_id"], missing["server"]) == (2, second)
    assert "has not reached revision 7" in missing["error"]
    assert result.stderr.decode() == f"kvctl: {second}: {missing['error']}\n"


class ForeignNode(HashingNode):
    """A node from another cluster that listens on a member's address."""

    def ADMIN_HASH(self, arg: admin.admin_hash_args, context: object) -> admin.admin_hash_reply:
        assert arg.header.cluster_id == HEADER.cluster_id
        error_result = admin.admin_hash_result_default(
            *error(kv.KV_WRONG_CLUSTER, "another cluster")
        )
        return admin.admin_hash_reply(HEADER, error_result)


@pytest.mark.timed
def test_hash_reports_node_of_another_cluster() -> None:
    def status(_: object) -> dict[str, Any]:
        return status_fields(members_at(first, second))

    with (
        serving({"STATUS": status_fields()}, ForeignNode()) as (second, foreign),
        serving({"STATUS": status}, HashingNode()) as (first, _),
    ):
        foreign.header = structs.replace(HEADER, cluster_id=2, revision=99, applied_index=99)
        result = kvctl("hash", "--timeout=5", server=first)
    assert result.returncode == 2
    assert b"another cluster" in result.stderr
    assert result.stdout.endswith(b"incomplete: node 2 could not be compared\n")


def test_hash_of_node_without_known_address() -> None:
    """Query two nodes that do not know their own addresses, as if they had only Unix sockets."""
    first_node, second_node = members_at("", "")
    with (
        serving({"STATUS": status_fields((first_node,))}, HashingNode()) as (first, _),
        serving({"STATUS": status_fields((second_node,))}, HashingNode(2)) as (second, scripted),
    ):
        scripted.header = structs.replace(HEADER, node_id=2)
        for servers, node_id in ((f"localhost:1,{first}", 1), (f"{second},{first}", 2)):
            result = kvctl("hash", "-o", "json", server=servers)
            assert result.returncode == 0, result.stderr
            (node,) = json.loads(result.stdout)["nodes"]
            assert (node["node_id"], node["server"]) == (node_id, [first, second][node_id - 1])


def test_hash_at_new_member_fails() -> None:
    with serving({"STATUS": status_fields()}, HashingNode()) as (server, _):
        result = kvctl("hash", server=server)
    assert (result.returncode, result.stdout) == (3, b"")
    assert b"name one of them with --server" in result.stderr


def test_status_has_one_shape() -> None:
    reply = status_fields(members_at("localhost:9001", "localhost:9002", "localhost:9003"))
    with serving({"STATUS": reply}) as (server, _):
        plain = kvctl("status", server=server).stdout.decode().splitlines()
        (status,) = json.loads(kvctl("status", "-o", "json", server=server).stdout)
        several = kvctl("status", server=f"{server},{server}").stdout.decode().splitlines()
        table = kvctl("status", "-o", "table", server=server).stdout.decode().splitlines()
    assert plain == table == several[:2]
    assert [(member["address"], member["leader"]) for member in status["members"]] == [
        (f"localhost:900{number}", number == 1) for number in (1, 2, 3)
    ]
    assert status["changes"] is None  # this server does not serve the admin program
    assert status["cache_hits"] is None
    assert "None" not in table[1]


def test_failed_node_keeps_its_row() -> None:
    with (
        serving({"STATUS": error(kv.KV_FAILED, "the disk is gone")}) as (dead, _),
        serving({"STATUS": status_fields(members_at("localhost:9001", dead))}) as (server, _),
    ):
        table, as_json, cache = (
            kvctl(*line.split(), server=f"{dead},{server}")
            for line in ("status", "status -o json", "cache")
        )
    assert table.returncode == 3
    assert table.stdout.decode().splitlines()[1].split() == [dead, "2", "unknown", *"----"]
    assert [bool(row["error"]) for row in json.loads(as_json.stdout)] == [True, False]
    assert cache.stdout.decode().splitlines()[1].split()[:2] == [dead, "-"]


@pytest.mark.parametrize("command", ["health", "status"])
def test_unresolvable_members_are_not_called_unhealthy(command: str) -> None:
    # The empty label makes the lookup fail without asking a name server.
    reply = status_fields(members_at("kvd1..invalid:9001", "kvd2..invalid:9002", "kvd3:no-port"))
    with serving({"STATUS": reply}) as (server, _):
        result = kvctl(command, "--cluster", server=server)
    assert (result.returncode, result.stdout) == (3, b"")
    assert b"do not resolve from here (kvd1..invalid:9001, kvd2" in result.stderr
    assert b"omit --cluster" in result.stderr


def test_host_without_rpcbind_is_reported() -> None:
    with serving({"STATUS": status_fields()}) as (server, _):
        result = kvctl("status", server=f"{server},kvd2..invalid")
    assert result.returncode == 3
    assert server.encode() in result.stdout
    assert b"'kvd2..invalid' could not be resolved" in result.stdout + result.stderr


def test_control_characters_from_server_are_escaped() -> None:
    text = "\033]0;title\007"
    alarms = (kv.kv_alarm(kind=1, node_id=1, message=text),)
    for reply in (status_fields() | {"alarms": alarms}, error(kv.KV_FAILED, text)):
        with serving({"STATUS": reply}) as (server, _):
            result = kvctl("status", server=server)
        output = (result.stdout + result.stderr).decode()
        assert "\\x1b]0;title\\x07" in output
        assert "\033" not in output


class NodeWithChanges(program.GeneratedServer):
    """A node that reports write rates by caller and by key prefix."""

    version = admin.ADMIN_V1
    procedure_methods = ((version.ADMIN_CHANGES, "ADMIN_CHANGES"),)
    calls = 0

    def ADMIN_CHANGES(self, arg: admin.admin_call, context: object) -> admin.admin_changes_reply:
        self.calls += 1
        callers = (
            admin.admin_caller_rate("localhost:7001", 20.0, 300.0),
            admin.admin_caller_rate("", 1.5, 2.0),
        )
        keys = (
            admin.admin_key_rate(b"", b"app/", 20.0, 300.0),
            admin.admin_key_rate(b"shop", b"\x1b\xff", 1.0, 1.0),
        )
        ok = admin.admin_changes_ok(callers, keys, hidden_per_second=0.5)
        return admin.admin_changes_reply(HEADER, admin.admin_changes_result_KV_OK(ok))


@pytest.mark.parametrize("line", ["status", "status -o table", "endpoint status"])
def test_status_is_one_table_and_fetches_no_changes(line: str) -> None:
    node = NodeWithChanges()
    with serving({"STATUS": status_fields()}, node) as (server, _):
        assert len(kvctl(*line.split(), server=server).stdout.splitlines()) == 2
    assert node.calls == 0


def test_status_shows_callers_and_changed_keys(tmp_path: Path) -> None:
    with serving({"STATUS": status_fields()}, NodeWithChanges()) as (server, _):
        plain, table = (
            kvctl("status", "-v", "-o", output_format, server=server)
            for output_format in ("plain", "table")
        )
        (status,) = json.loads(kvctl("status", "-o", "json", server=server).stdout)
        wrong_key = kvctl("status", "-v", f"--cluster-key-file={tmp_path}/key", server=server)
    tables = (
        f"SERVER           CHANGES/S  BYTES/S  CALLER\n"
        f"{server}  20.0       300.0    localhost:7001\n"
        f"{server}  1.5        2.0      (others)\n"
        "\n"
        f"SERVER           CHANGES/S  BYTES/S  KEYS\n"
        f"{server}  20.0       300.0    app/\n"
        f"{server}  1.0        1.0      \\x1b\\xff [shop]\n"
        f"{server}  0.5        -        (keys that you may not read)\n"
    )
    for result in (plain, table):
        assert result.stdout.decode().partition("\n\n")[2] == tables
        assert (result.returncode, result.stderr) == (0, b"")
    assert status["changes"] == {
        "callers": [
            {"caller": "localhost:7001", "changes_per_second": 20.0, "bytes_per_second": 300.0},
            {"caller": "", "changes_per_second": 1.5, "bytes_per_second": 2.0},
        ],
        "keys": [
            {
                "namespace": "",
                "prefix": "app/",
                "changes_per_second": 20.0,
                "bytes_per_second": 300.0,
            },
            {
                "namespace": "shop",
                "prefix": {"base64": "G/8="},
                "changes_per_second": 1.0,
                "bytes_per_second": 1.0,
            },
        ],
        "hidden_per_second": 0.5,
    }
    assert wrong_key.returncode == 0
    assert wrong_key.stdout.startswith(b"SERVER ")
    assert b"cannot read the cluster key" in wrong_key.stderr


@pytest.mark.parametrize("command", ["status", "health", "hash"])
def test_servers_are_queried_concurrently(command: str) -> None:
    """Hold every reply until all servers have been called, so that sequential queries fail."""
    barrier = Barrier(3)

    def status(_: object) -> dict[str, Any]:
        if command != "hash":  # `hash` first asks one server for the members
            barrier.wait(10)
        return status_fields(members_at(*servers))

    class WaitingNode(HashingNode):
        def ADMIN_CHALLENGE(self, context: object) -> admin.admin_challenge:
            barrier.wait(10)
            return super().ADMIN_CHALLENGE(context)

    script = {"STATUS": status, "GET": error(kv.KV_DENIED, "not for you")}
    with ExitStack() as stack:
        servers = [stack.enter_context(serving(script, WaitingNode()))[0] for _ in range(3)]
        result = kvctl(command, "--timeout=20", "-o", "json", server=",".join(servers))
    nodes = _parse_nodes(result.stdout)
    assert (result.stderr, len(nodes)) == (b"", 3)
    assert [node["error"] for node in nodes if node.get("error")] == []


def _parse_nodes(output: bytes) -> list[Any]:
    value = json.loads(output)
    nodes: list[Any] = value["nodes"] if isinstance(value, dict) else value
    return nodes


def test_field_names_agree_between_commands(kvd: Kvd) -> None:
    """Check that table columns match JSON fields, and that all commands name fields alike."""

    def fields(*command: str) -> Any:
        return json.loads(kvd.ctl(*command, "-o", "json"))

    def columns(*command: str) -> list[str]:
        table = kvd.ctl(*command, "-o", "table").decode()
        titles = [title for title in table.splitlines()[0].split("  ") if title]
        return [title.strip().lower().replace(" ", "_") for title in titles]

    (status,), members, hashes, (health,), (cache,) = (
        fields("status"),
        fields("member", "list"),
        fields("hash"),
        fields("health"),
        fields("cache"),
    )
    assert set(columns("status")) <= set(status)
    assert columns("member", "list") == list(members["members"][0])
    assert columns("hash") == list(hashes["nodes"][0])
    assert columns("health") == list(health)
    documentation = (ROOT / "docs/store/kvctl.md").read_text()
    for names in (status, members, hashes["nodes"][0], members["members"][0], health, cache):
        assert [name for name in names if f"`{name}`" not in documentation] == []
    assert status["leader_id"] == members["leader_id"] == 1
    assert set(status["members"][0]) == set(members["members"][0]) - {"match_index"}
    assert set(hashes["nodes"][0]) - {"hash"} <= set(status)
    own_fields = {
        "private",
        "plain_tcp",
        "healthy",
        "error",
        "certificate_days",
        "certificate_error",
        "leases",
        "watches",
    }
    assert set(health) - own_fields <= set(status)


def test_unknown_host_is_reported_once() -> None:
    result = kvctl("member", "list", server="no.invalid:9001")
    assert (result.returncode, result.stdout) == (3, b"")
    assert result.stderr.startswith(b"kvctl: host 'no.invalid' could not be resolved (")
