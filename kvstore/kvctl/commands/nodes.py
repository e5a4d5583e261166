"""Per-node commands: `kvctl status`, `cache`, `health` and `hash`.

`kvctl endpoint` offers three of them under their etcdctl names.
"""

from __future__ import annotations

import time
from functools import partial
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from _sunrpc_stdlib.cmdline import add_option, cell
from kvstore._generated import kv
from kvstore.client.calls import reads
from kvstore.client.calls.retry import NO_REPLY
from kvstore.errors import (
    FutureRevisionError,
    KvError,
    NodeUnreachableError,
    NoQuorumError,
    PermissionDeniedError,
    UnavailableError,
)
from kvstore.kvctl.base.arguments import add_revision_option
from kvstore.kvctl.base.connections import (
    add_cluster_option,
    must_avoid_tcp,
    open_admin,
    open_admin_as_user,
    open_store,
    open_store_as_operator,
    parse_servers,
    print_error,
    query_all,
    query_each_server,
    selected_servers,
    with_short_timeout,
)
from kvstore.kvctl.base.exit_codes import ExitCode, describe_error, exit_code_for
from kvstore.kvctl.base.output import (
    column_titles,
    print_message,
    print_node_results,
    write_columns,
    write_json,
    write_line,
    write_table,
)
from kvstore.kvd.config import HEALTH_KEY, MAX_WATCHES, PLAIN_TCP_WARNING
from kvstore.kvd.service.json_fields import ALARMS, ROLES, write_rate_fields
from rpcgen_py.security_arguments import client_tls

if TYPE_CHECKING:
    import argparse
    from collections.abc import Callable, Iterator

    from kvstore._generated import admin
    from kvstore.client.results import StatusReply
    from kvstore.kvctl.base.arguments import CommandParser
    from kvstore.kvctl.base.store import LowLevelStore


_COLUMNS: Final = ("server", "node_id", "role", "term", "revision", "keys", "alarm")
VERBOSE_COLUMNS: Final = (
    "server",
    "node_id",
    "role",
    "term",
    "revision",
    "last_term",
    "last_index",
    "applied_index",
    "policy",
    "keys",
    "data_bytes",
    "log_bytes",
    "cache_hits",
    "latency_ms",
    "alarm",
)
"""Columns of the table with `--verbose`. JSON has all fields."""


def configure_status(parser: CommandParser) -> None:
    """Add the arguments of `status`."""
    add_cluster_option(parser)
    add_option(parser, "-v, --verbose", "add log positions, sizes and more, and who writes what")
    parser.examples = (parser.prog, f"{parser.prog} --cluster -v", f"{parser.prog} -o json")


def run_status(options: argparse.Namespace) -> ExitCode:
    """Print the state of each server. The exit code is that of the last error."""

    def query(address: str, store: LowLevelStore) -> dict[str, Any]:
        start = perf_counter()
        reply = store.run(reads.status())
        fields = describe_node(address, reply, perf_counter() - start)
        needs_changes = options.verbose or options.output == "json"
        return fields | {"changes": _read_changes(options, address) if needs_changes else None}

    rows, code = query_each_server(options, query)
    nodes = [row for row in rows if not row["error"]]
    ids = {member["address"]: member["node_id"] for node in nodes for member in node["members"]}
    for row in rows:
        if row["error"]:
            row |= {"node_id": ids.get(row["server"]), "role": "unknown"}
    columns = VERBOSE_COLUMNS if options.verbose else _COLUMNS
    print_node_results(rows, options.output, columns)
    if options.output != "json":
        _print_changes(nodes)
        for message in sorted({alarm["message"] for node in nodes for alarm in node["alarms"]}):
            print_message(f"alarm: {cell(message)}")
    for node in nodes:
        if warning := node["properties"].get("etcd_warning"):
            print_message(f"warning: {node['server']}: {warning}")
    _warn_of_other_cluster(nodes)
    return code


def _warn_of_other_cluster(nodes: list[dict[str, Any]]) -> None:
    """Warn unless all nodes that know their cluster belong to the same one."""
    servers = {node["cluster_id"]: node["server"] for node in nodes if int(node["cluster_id"], 16)}
    if len(servers) > 1:
        names = " and ".join(f"{server} ({cluster})" for cluster, server in servers.items())
        print_message(
            f"warning: {names} belong to different clusters, so they have different keys; check "
            "--server, and their --peers, --engine and --prefix"
        )


def _read_changes(options: argparse.Namespace, address: str) -> dict[str, Any] | None:
    """Return the callers and keys of a node's recent changes, or None if they are unknown."""
    try:
        with open_admin_as_user(options, address) as node:
            return write_rate_fields(node.write_rates(), bytes)
    except PermissionDeniedError as error:  # the user has named the wrong cluster key
        print_error(address, error, options)
        return None
    except KvError:
        return None


def _print_changes(nodes: list[dict[str, Any]]) -> None:
    """Print the callers and the keys of the changes at each node, most frequent first."""
    callers: list[list[object]] = []
    keys: list[list[object]] = []
    for node in nodes:
        server, changes = node["server"], node["changes"]
        if changes is None:
            continue
        callers += [
            [server, *_rates(row), row["caller"] or "(others)"] for row in changes["callers"]
        ]
        keys += [[server, *_rates(row), _format_keys(row)] for row in changes["keys"]]
        if changes["hidden_per_second"]:
            hidden = "(keys that you may not read)"
            keys.append([server, changes["hidden_per_second"], None, hidden])
    for title, rows in (("CALLER", callers), ("KEYS", keys)):
        if rows:
            write_line("")
            write_table(["SERVER", "CHANGES/S", "BYTES/S", title], rows)


def _rates(row: dict[str, Any]) -> tuple[float, float]:
    return row["changes_per_second"], row["bytes_per_second"]


def _format_keys(row: dict[str, Any]) -> str:
    prefix = cell(row["prefix"] or "(others)")
    return f"{prefix} [{cell(row['namespace'])}]" if row["namespace"] else prefix


def describe_node(address: str, reply: StatusReply, latency: float) -> dict[str, Any]:
    """Convert a node's status reply to JSON fields. `latency` is in seconds.

    If kvd keeps its data in etcd, the nodes have neither roles nor logs, and do not count the keys.
    """
    header, status = reply
    properties = reply.properties
    uses_raft = "engine" not in properties
    last_term = properties.pop("last_term", None)  # etcd does not report it
    policy = int(properties.pop("policy_revision", "0"))
    leader_id = status.leader.id if uses_raft else 0
    counters = {counter.name: counter.value for counter in status.counters}
    alarms = alarms_as_json(status)
    return {
        "server": address,
        "node_id": header.node_id,
        "cluster_id": f"{header.cluster_id:016x}",
        "role": role_name(status) if uses_raft else None,
        "term": header.term,
        "revision": header.revision,
        "compacted_revision": header.compacted_revision,
        "applied_index": header.applied_index if uses_raft else None,
        "commit_index": status.commit_index if uses_raft else None,
        "first_index": status.first_index if uses_raft else None,
        "last_term": last_term and int(last_term),
        "last_index": status.last_index if uses_raft else None,
        "leader_id": leader_id or None,
        "leader_address": status.leader.address if uses_raft else None,
        "policy": f"revision {policy}" if policy else "none",
        "keys": status.keys if uses_raft else None,
        "data_bytes": status.data_bytes,
        "log_bytes": status.log_bytes if uses_raft else None,
        "cache_hits": counters.get("cache_hits"),
        "uptime_ms": status.uptime_ms,
        "latency_ms": round(latency * 1000, 2),
        "alarm": ", ".join(sorted({str(alarm["kind"]) for alarm in alarms})),
        "alarms": alarms,
        "members": [
            member_as_json(member.node.id, member.node.address, member, leader_id)
            for member in (status.members if uses_raft else ())  # `member list` shows etcd's
        ],
        "counters": counters,
        "properties": properties,
    }


def role_name(status: kv.kv_status_ok) -> str:
    """Return the role of a node."""
    return ROLES[status.role] if status.role in range(len(ROLES)) else str(status.role)


def alarms_as_json(status: kv.kv_status_ok) -> list[dict[str, Any]]:
    """Return the alarms that a node reports, for JSON."""
    return [
        {
            "kind": ALARMS.get(alarm.kind, str(alarm.kind)),
            "node_id": alarm.node_id,
            "message": alarm.message,
        }
        for alarm in status.alarms
    ]


def member_as_json(
    node_id: int, address: str, member: kv.kv_member | admin.admin_member, leader_id: int
) -> dict[str, Any]:
    """Return a member for JSON, with the same field names in all commands."""
    return {
        "node_id": node_id,
        "address": address,
        "voter": member.voter,
        "leader": node_id == leader_id,
        "reachable": member.reachable,
    }


_CACHE_COUNTERS: Final = (
    "hits",
    "misses",
    "fallbacks",
    "fills",
    "evictions",
    "repairs",
    "entries",
    "slots",
)
"""Counters of a node's shared-memory cache."""


def configure_cache(parser: CommandParser) -> None:
    """Add the arguments of `cache`."""
    add_cluster_option(parser)
    parser.examples = (parser.prog, f"{parser.prog} --cluster")


def run_cache(options: argparse.Namespace) -> ExitCode:
    """Print each server's shared-memory cache counters, which are null if it has no cache."""

    def query(address: str, store: LowLevelStore) -> dict[str, Any]:
        reply = store.run(reads.status())
        counters = {counter.name: counter.value for counter in reply.status.counters}
        if reason := reply.properties.get("cache_unsupported"):
            print_message(f"{address}: {reason}")
        if error := reply.properties.get("cache_semaphore_error"):
            print_message(f"{address}: no semaphore, so large values may miss more often: {error}")
        row = {name: counters.get(f"cache_{name}") for name in _CACHE_COUNTERS}
        return {"server": address, "node_id": reply.header.node_id, **row, "semaphore_error": error}

    rows, code = query_each_server(options, query)
    print_node_results(rows, options.output, ("server", "node_id", *_CACHE_COUNTERS))
    return code


_CERTIFICATE_WARNING_DAYS: Final = 14
"""`health` warns if a certificate expires in fewer days than this."""

_QUORUM_ADVICE: Final = (
    "check on their own hosts that the missing nodes are running; if they have moved, restart the "
    "others with the new addresses in --peers; only if a majority is lost for good, stop the "
    "surviving nodes and use kvctl repair"
)
"""Advice for operators, which is left out of the error that applications get."""


def configure_health(parser: CommandParser) -> None:
    """Add the arguments of `health`."""
    add_cluster_option(parser)
    parser.examples = (parser.prog, f"{parser.prog} --cluster")


def run_health(options: argparse.Namespace) -> ExitCode:
    """Check that each server can do a linearizable read, which needs a leader and a quorum."""
    from kvstore.kvd.mvcc.command_results import LEASES_MAX

    code = ExitCode.SUCCESS
    rows: list[dict[str, Any]] = []
    missing_nodes: dict[str, tuple[str, ...]] = {}
    servers = selected_servers(options)
    server_options = with_short_timeout(options, servers)
    for row, row_code, missing in query_all(servers, partial(_check_health, server_options)):
        rows.append(row)
        code = row_code or code
        missing_nodes[row["server"]] = missing
    if options.output == "json":
        write_json(rows)
    elif options.output == "table":
        write_columns(list(rows[0]), rows)
    else:
        for row in rows:
            _print_health(row)
        has_quorum = any(row["cluster_id"] for row in rows)
        if not has_quorum and any(_is_majority_down(options, *m) for m in missing_nodes.items()):
            write_line(_QUORUM_ADVICE)
        leases = max([row["leases"] or 0 for row in rows], default=0)
        if leases >= LEASES_MAX * 0.8:
            write_line(
                f"the cluster has {leases:,} leases. At {LEASES_MAX:,}, it rejects new locks and "
                "new keys with a TTL. To list the leases, run kvctl lease list"
            )
        if any(row["policy"] == "none" and not row["private"] for row in rows):
            write_line("there is no policy, so any node beyond loopback serves all who connect")
        elif any(row["private"] for row in rows):
            write_line("the cluster is private: clients outside its containers need the password")
    if exposed := [row["server"] for row in rows if row["plain_tcp"] and row["policy"] != "none"]:
        print_message(f"warning: {', '.join(exposed)}: {PLAIN_TCP_WARNING}")
    _warn_of_other_cluster([row for row in rows if row["cluster_id"]])
    return code


def _is_majority_down(options: argparse.Namespace, server: str, missing: tuple[str, ...]) -> bool:
    """Return True if so many of the voters that a server misses are down that no quorum is left.

    Ask them from here too, because the server may be the one that is cut off.
    """
    if not missing:
        return False
    ask = partial(_ask_status, open_store, with_short_timeout(options, (server, *missing)))
    if isinstance(reply := ask(server), KvError):
        return False
    results = query_all(missing, ask)
    silent = sum(isinstance(result, NO_REPLY) and result.code is None for result in results)
    return 2 * silent >= sum(member.voter for member in reply.status.members)


def _ask_status(
    connect: Callable[[argparse.Namespace, str], LowLevelStore],
    options: argparse.Namespace,
    address: str,
) -> StatusReply | KvError:
    try:
        with connect(options, address) as store:
            return store.run(reads.status())
    except KvError as error:
        return error


def _check_health(
    options: argparse.Namespace, address: str
) -> tuple[dict[str, Any], ExitCode, tuple[str, ...]]:
    """Return a server's row, its exit code, and the nodes that it misses for a quorum."""
    start = perf_counter()
    missing: tuple[str, ...] = ()
    problem, code, policy, days = "", ExitCode.SUCCESS, None, None
    counters: dict[str, int] = {}
    properties: dict[str, str] = {}
    cluster_id = None
    try:
        with open_store(options, address) as store:
            try:
                store.get(HEALTH_KEY)
            except PermissionDeniedError:  # the node has not asked the others
                store.read_header()
            node = describe_node(address, store.run(reads.status()), latency=0.0)
        policy, cluster_id = node["policy"], node["cluster_id"]
        counters, properties = node["counters"], node["properties"]
        expiration = counters.get("certificate_expiration_timestamp_seconds")
        days = None if expiration is None else max(int(expiration - time.time()), 0) // 86400
        if node["alarm"]:
            names = (f"{alarm['kind']} (node {alarm['node_id']})" for alarm in node["alarms"])
            problem, code = f"alarm: {', '.join(names)}", ExitCode.NEGATIVE_RESULT
    except KvError as error:
        if error.reason == kv.KV_REASON_NO_MAJORITY:
            error.details = ()  # they recommend this very command
        problem = describe_error(error, options)
        code = exit_code_for(error)
        missing = error.unreachable if isinstance(error, NoQuorumError) else ()
        # If the policy hides the status, our own connection is the only evidence.
        is_hidden = error.reason in {kv.KV_REASON_POLICY, kv.KV_REASON_ANONYMOUS}
        if is_hidden and not (address.startswith("unix:") or client_tls(options)):
            properties["plain_tcp"] = "yes"
    latency_ms = round((perf_counter() - start) * 1000, 2)
    row = {
        "server": address,
        "cluster_id": cluster_id,
        "healthy": not problem,
        "latency_ms": latency_ms,
        "policy": policy,
        "private": properties.get("private") == "yes",
        "plain_tcp": properties.get("plain_tcp") == "yes",
        "certificate_days": days,
        "certificate_error": properties.get("certificate_error"),
        "leases": counters.get("leases"),
        "watches": counters.get("watches"),
        "error": problem,
    }
    return row, code, missing


def _print_health(row: dict[str, Any]) -> None:
    if row["healthy"]:
        write_line(f"{row['server']} is healthy: a quorum replied in {row['latency_ms']} ms")
    else:
        write_line(f"{row['server']} is unhealthy: {row['error']}")
    if error := row["certificate_error"]:
        write_line(f"{row['server']} keeps its old certificate, and cannot restart: {error}")
    days = row["certificate_days"]
    if days is not None and days < _CERTIFICATE_WARNING_DAYS:
        write_line(f"{row['server']}: the certificate expires soon; renew it (days left: {days})")
    if (row["watches"] or 0) >= MAX_WATCHES * 0.8:
        write_line(
            f"{row['server']} has {row['watches']:,} watches. At {MAX_WATCHES:,}, it "
            "rejects new ones"
        )


class MemberHash(NamedTuple):
    """The hash of a node's data after `compacted_revision`, up to `revision`."""

    server: str
    node_id: int
    compacted_revision: int
    revision: int
    hash: str


class UncomparedMember(NamedTuple):
    """A member that was not compared, and the reason."""

    server: str
    node_id: int
    error: KvError


def configure_hash(parser: CommandParser) -> None:
    """Add the arguments of `hash`."""
    add_revision_option(parser, "compare at this revision (default: the newest)")
    parser.examples = (parser.prog,)


def run_hash(options: argparse.Namespace) -> ExitCode:
    """Compare the hashes of all members at one revision, and wait for those that are behind.

    The exit code is nonzero if they differ, or if any member could not be compared. Members do not
    compact at the same moment, so the hashes are read again until all have compacted to the same
    revision.
    """
    deadline = time.monotonic() + options.timeout
    members, newest_revision, cluster_id = _find_members(options)
    if options.rev > newest_revision > 0:
        raise FutureRevisionError(
            f"revision {options.rev} does not exist yet; the newest is {newest_revision}"
        )
    revision = options.rev or newest_revision
    while True:
        hashes, missing = _read_hashes(options, members, revision, cluster_id, deadline)
        ranges = {(member.compacted_revision, member.revision) for member in hashes}
        if len(ranges) <= 1 or time.monotonic() > deadline:
            break
        time.sleep(0.1)
        revision = max(member.revision for member in hashes)
    code = ExitCode.SUCCESS
    for member in missing:
        code = print_error(member.server or f"node {member.node_id}", member.error, options)
    verdict = _compare_hashes(hashes, missing, len(ranges))
    if options.output == "json":
        write_json(
            {
                "verdict": verdict,
                "nodes": [member._asdict() for member in hashes],
                "missing": [member._asdict() | {"error": str(member.error)} for member in missing],
            }
        )
    elif hashes:
        write_table(column_titles(MemberHash._fields), hashes)
        write_line(verdict)
    return code or (ExitCode.SUCCESS if verdict == "equal" else ExitCode.NEGATIVE_RESULT)


def _find_members(options: argparse.Namespace) -> tuple[dict[int, str], int, int]:
    """Return the members' addresses by id, their newest revision, and the cluster id.

    The revision is 0 if kvd keeps its data in etcd, since etcd may be at a newer revision.

    The first node that replies may be behind, so query all members that it names, too.
    """
    with open_store_as_operator(options) as store:
        newest_reply = store.run(reads.status())
    sockets = set(parse_servers(options)) if must_avoid_tcp(options) else None
    revision, cluster_id = newest_reply.header.revision, newest_reply.header.cluster_id
    reached: dict[int, str] = {}
    queried = {""}  # the address of a member is "" if the node does not know it
    while servers := sorted(
        (sockets or {member.node.address for member in newest_reply.status.members}) - queried
    ):
        queried.update(servers)
        for server, reply in _read_statuses(options, servers, cluster_id):
            reached[reply.header.node_id] = server
            revision = max(revision, reply.header.revision)
            newest_reply = max(newest_reply, reply, key=lambda status: status.header.applied_index)
    if "engine" in newest_reply.properties:  # only etcd-backed nodes report it
        revision = 0
    members = {member.node.id: member.node.address for member in newest_reply.status.members}
    node_id = newest_reply.header.node_id
    if node_id not in members:
        raise UnavailableError(
            f"node {node_id} is new and does not know the other members yet; name one of them with "
            "--server"
        )
    if sockets:
        members = {member_id: reached.get(member_id, "") for member_id in members}
    elif not members[node_id]:  # for example, the node listens only on a Unix socket
        replies = _read_statuses(options, parse_servers(options), cluster_id)
        members[node_id] = next((s for s, reply in replies if reply.header.node_id == node_id), "")
    return members, revision, cluster_id


def _read_statuses(
    options: argparse.Namespace, servers: list[str], cluster_id: int
) -> Iterator[tuple[str, StatusReply]]:
    """Yield the servers of a cluster that reply to an operator, each with its status."""
    server_options = with_short_timeout(options, servers)
    replies = query_all(servers, partial(_ask_status, open_store_as_operator, server_options))
    for server, reply in zip(servers, replies, strict=True):
        # `_read_hashes` reports the errors.
        if not isinstance(reply, KvError) and reply.header.cluster_id == cluster_id:
            yield server, reply


def _read_hashes(
    options: argparse.Namespace,
    members: dict[int, str],
    revision: int,
    cluster_id: int,
    deadline: float,
) -> tuple[list[MemberHash], list[UncomparedMember]]:
    """Return the hash of each member at `revision`, and the members that have not sent one."""

    def query(node_id: int) -> MemberHash | UncomparedMember:
        try:
            return _read_hash(options, members[node_id], revision, cluster_id, deadline)
        except KvError as error:
            return UncomparedMember(members[node_id], node_id, error)

    results = query_all(list(members), query)
    hashes = [result for result in results if isinstance(result, MemberHash)]
    return hashes, [result for result in results if isinstance(result, UncomparedMember)]


def _read_hash(
    options: argparse.Namespace, address: str, revision: int, cluster_id: int, deadline: float
) -> MemberHash:
    if not address:
        raise NodeUnreachableError("not found; check that it runs, and is in --server")
    with open_admin(options, address, cluster_id=cluster_id) as node:
        while True:
            try:
                reply = node.content_hash(revision)
            except FutureRevisionError:
                if time.monotonic() > deadline:
                    raise FutureRevisionError(
                        f"the node is behind, and has not reached revision {revision} in time; "
                        "try again later"
                    ) from None
                time.sleep(0.05)
                continue
            digest = reply.hash.hex()
            return MemberHash(
                address, reply.node_id, reply.compacted_revision, reply.revision, digest
            )


def _compare_hashes(
    hashes: list[MemberHash], missing: list[UncomparedMember], range_count: int
) -> str:
    if not hashes:
        return "nothing to compare"
    if range_count > 1:
        return "cannot be compared: the nodes have compacted up to different revisions"
    if len({member.hash for member in hashes}) > 1:
        return "DIFFERENT"
    if missing:
        nodes = " and ".join(f"node {member.node_id}" for member in missing)
        return f"incomplete: {nodes} could not be compared"
    return "equal"


def configure_endpoint(parser: CommandParser) -> None:
    """Add the commands of `endpoint`."""
    commands = parser.add_commands(
        {
            "status": (run_status, "print the state of each node"),
            "health": (run_health, "check whether each node is healthy"),
            "hashkv": (run_hash, "check that all members hold the same data"),
        }
    )
    configure_status(commands["status"])
    configure_health(commands["health"])
    configure_hash(commands["hashkv"])
