"""`kvctl member` and `kvctl move-leader`."""

from __future__ import annotations

import shlex
from time import monotonic
from typing import TYPE_CHECKING, Any, Final

from _sunrpc_stdlib.cmdline import add_option
from kvstore.kvctl.base.arguments import number, positive
from kvstore.kvctl.base.connections import open_admin
from kvstore.kvctl.base.output import print_result, write_columns, write_json, write_line
from kvstore.kvctl.commands.nodes import member_as_json
from kvstore.kvd.engine.addresses import is_loopback
from rpcgen_py import parse_address
from rpcgen_py.security_arguments import client_tls

if TYPE_CHECKING:
    import argparse
    from collections.abc import Mapping
    from pathlib import Path

    from kvstore._generated import admin
    from kvstore.client.admin import Members
    from kvstore.kvctl.base.arguments import CommandParser

COLUMNS: Final = ("node_id", "address", "voter", "leader", "reachable", "match_index")


def configure_member(parser: CommandParser) -> None:
    """Add the commands of `member`."""
    commands = parser.add_commands(
        {
            "list": (run_member_list, "print the members"),
            "add": (run_member_add, "add a learner, and print how to start it"),
            "promote": (run_member_promote, "promote a learner to voter once it has caught up"),
            "remove": (run_member_remove, "remove a member"),
        },
        write_commands=("add", "promote", "remove"),
    )
    commands["add"].add_argument(
        "address", metavar="HOST:PORT", help="address at which the other members reach the new node"
    )
    add_option(
        commands["add"],
        "--id=N",
        "id of the new member (default: the next free one)",
        number,
        default=0,
    )
    for name in ("promote", "remove"):
        commands[name].add_argument("id", metavar="ID", type=positive, help="id of the member")
        commands[name].examples = (f"kvctl member {name} 4",)
    commands["add"].examples = ("kvctl member add host4:9001",)


def run_member_list(options: argparse.Namespace) -> None:
    """Print the members."""
    with open_admin(options) as node:
        fields = _as_json(node.members())
    if options.output == "json":
        write_json(fields)
    else:
        write_columns(COLUMNS, fields["members"])


def run_member_add(options: argparse.Namespace) -> None:
    """Add a learner, and print how to start it."""
    deadline = monotonic() + options.timeout
    with open_admin(options) as node:
        old_ids = {member.node_id for member in node.members().members}
        node.timeout = max(deadline - monotonic(), 0.0)
        members = node.add_member(options.address, options.id)
    if options.output == "json":
        write_json(_as_json(members))
        return
    added = [member for member in members.members if member.node_id not in old_ids]
    for member in added:
        message = f"member {member.node_id} added as a learner at {member.address}"
        if not is_loopback(parse_address(member.address).host):
            write_line(
                f"{message}; start it like the other nodes, with --id={member.node_id} in "
                "/etc/sunrpc-kv/kvd.options"
            )
        else:
            write_line(f"{message}; now start it, with the other options that your nodes have:")
            addresses = {member.node_id: member.address for member in members.members}
            tls, key_file = client_tls(options) is not None, options.cluster_key_file
            write_line(kvd_command_line(member.node_id, addresses, tls=tls, key_file=key_file))
        write_line(f"then give it a vote: kvctl member promote {member.node_id}")


def run_member_promote(options: argparse.Namespace) -> None:
    """Make a learner a voter."""
    with open_admin(options) as node:
        members = node.promote_member(options.id)
    print_result(options, _as_json(members), f"member {options.id} promoted")


def run_member_remove(options: argparse.Namespace) -> None:
    """Remove a member."""
    with open_admin(options) as node:
        members = node.remove_member(options.id)
    print_result(options, _as_json(members), f"member {options.id} removed")


def _as_json(members: Members) -> dict[str, Any]:
    rows = [_member_fields(member, members.leader) for member in members.members]
    return {"leader_id": members.leader or None, "members": rows}


def _member_fields(member: admin.admin_member, leader_id: int) -> dict[str, Any]:
    fields = member_as_json(member.node_id, member.address, member, leader_id)
    return fields | {"match_index": member.match_index or None}  # only the leader knows it


def configure_move_leader(parser: CommandParser) -> None:
    """Add the arguments of `move-leader`."""
    parser.set_defaults(is_write=True)
    parser.add_argument(
        "id",
        metavar="ID",
        type=positive,
        nargs="?",
        default=0,
        help="id of the new leader (default: the most up-to-date voter)",
    )
    parser.examples = ("kvctl move-leader", "kvctl move-leader 2")


def run_move_leader(options: argparse.Namespace) -> None:
    """Transfer leadership to another member."""
    with open_admin(options) as node:
        leader = node.move_leader(options.id)
    print_result(options, {"leader_id": leader}, f"leadership moved to member {leader}")


def kvd_command_line(
    node_id: int,
    members: Mapping[int, str],
    directory: Path | None = None,
    *,
    key_file: str = "",
    tls: bool = False,
) -> str:
    """Return the command that starts `node_id`, one of `members`, on its host.

    An empty `key_file` means the default cluster key. With `tls`, the command has placeholders for
    the names of the certificate files.
    """
    address = parse_address(members[node_id])
    words = [f"--id={node_id}", f"--port={address.port}"]
    if not is_loopback(address.host):
        any_address = "[::]" if ":" in address.host else "0.0.0.0"  # noqa: S104 (the other nodes must reach it)
        words += [f"--listen={any_address}", f"--advertise={members[node_id]}"]
    if directory is not None:
        words.append(f"--data-dir={directory}")
    peers = ",".join(
        f"{peer_id}@{peer_address}"
        for peer_id, peer_address in members.items()
        if peer_id != node_id
    )
    if peers:
        words.append(f"--peers={peers}")
    if key_file:
        words.append(f"--cluster-key-file={key_file}")
    if tls:
        words += ["--tls-cert=NODE.crt", "--tls-key=NODE.key", "--tls-ca=CA.crt"]
    return shlex.join(["kvd", *words])
