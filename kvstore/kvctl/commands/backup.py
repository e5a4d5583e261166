"""Backup and disaster recovery: `kvctl snapshot` and `kvctl repair`."""

from __future__ import annotations

import argparse
import sys
from contextlib import closing
from functools import partial
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING

from _sunrpc_stdlib.cmdline import add_option, cell, digits_in, output_path, progress
from kvstore.errors import InvalidRequestError, KvError
from kvstore.item import as_json
from kvstore.kvctl.base.arguments import add_yes_option
from kvstore.kvctl.base.connections import open_admin
from kvstore.kvctl.base.data_files import KeyFilter, json_lines
from kvstore.kvctl.base.exit_codes import (
    ExitCode,
    convert_os_errors,
    describe_error,
    exit_code_for,
    interruptible,
    print_failure,
)
from kvstore.kvctl.base.output import (
    confirm,
    format_key_count,
    print_message,
    print_result,
    write_json,
    write_line,
    write_pairs,
)
from kvstore.kvctl.commands.export import open_output
from kvstore.kvctl.commands.members import kvd_command_line
from kvstore.kvd.engine.addresses import member_address, parse_peers
from kvstore.kvd.mvcc.keyspace import CLUSTER
from kvstore.kvd.repair.saved_snapshot import (
    STDOUT,
    CorruptSnapshotError,
    check_replaceable,
    is_snapshot,
    is_stdout,
    load,
    save,
)

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from kvstore.client.admin import Admin
    from kvstore.kvctl.base.arguments import CommandParser
    from kvstore.kvd.repair.divergence import MissingChanges
    from kvstore.kvd.repair.restore import RecoverySource, RestoredCluster


def configure_snapshot(parser: CommandParser) -> None:
    """Add the commands of `snapshot`."""
    commands = parser.add_commands(
        {
            "save": (run_snapshot_save, "save all data of the cluster to a file"),
            "status": (
                run_snapshot_status,
                "check a snapshot, and print its revision and number of keys",
            ),
            "restore": (
                run_snapshot_restore,
                "create the data directories of a new cluster from a snapshot",
            ),
        }
    )
    for command in commands.values():
        is_output = command is commands["save"]
        stream = STDOUT if is_output else Path("/dev/stdin")
        command.add_argument(
            "file",
            metavar="FILE",
            type=partial(_parse_file, stream),
            help=f"snapshot file; - means standard {'output' if is_output else 'input'}",
        )
    commands["save"].examples = (
        "kvctl snapshot save backup",
        "kvctl snapshot save - | gzip > backup.gz",
    )
    commands["status"].examples = (
        "kvctl snapshot status backup",
        "gunzip < backup.gz | kvctl snapshot status -",
    )
    commands["restore"].examples = (
        "kvctl snapshot restore backup --dir new",
        "kvctl snapshot restore backup --dir new3 --members host1:9001,host2:9001,host3:9001",
    )
    add_new_cluster_options(commands["restore"])
    add_option(
        commands["restore"],
        "--bump-revision=N",
        "start N revisions above the snapshot's, and compact all earlier ones. 0 reuses "
        "revisions, which misleads clients of the old cluster (default: start at the current "
        "time in microseconds, which is higher than any revision that clients have seen)",
        digits_in(range(1 << 62), "a number of revisions"),
    )


def _parse_file(stream: Path, text: str) -> Path:
    """Return `text` as a path, or `stream` if it is "-"."""
    parse = output_path if stream == STDOUT else Path
    return stream if text == "-" else parse(text)


def add_new_cluster_options(parser: CommandParser, *, without_dir: str = "") -> None:
    """Add `--members`, `--policy` and `--dir`.

    `--dir` is required unless `without_dir` gives the help text for its default.
    """
    add_option(
        parser,
        "--members=HOST:PORT,...",
        "members of the new cluster. They keep the ids that they had in the old one. To choose an "
        "id, write ID@HOST:PORT",
        _parse_members,
        default="1@localhost:9001",
    )
    add_option(
        parser,
        "--dir=DIR",
        "create the data directories DIR/node-ID here; pass them to kvd --data-dir or, if all "
        "members are on localhost, pass DIR to kvctl cluster start --dir"
        + (f" (default: {without_dir})" if without_dir else ""),
        output_path,
        required=not without_dir,
    )
    add_option(
        parser,
        "--policy=FILE",
        "TOML file with the access policy of the new cluster (default: that of the old one)",
        Path,
    )


def _read_policy(options: argparse.Namespace) -> str | None:
    """Return the text of the `--policy` file, or None. Raises `InvalidRequestError`."""
    if options.policy is None:
        return None
    from kvstore.kvd.access.policy import PolicyError, read_policy

    try:
        return read_policy(options.policy).source
    except PolicyError as error:
        raise InvalidRequestError(str(error)) from None


def _parse_members(text: str) -> dict[str, int]:
    """Return a map from address to member id. The id is 0 where `text` omits it."""
    try:
        members = {
            member_address(address): node_id for address, node_id in parse_peers(text).items()
        }
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from None
    ids = [node_id for node_id in members.values() if node_id]
    if not members or len(set(ids)) < len(ids):
        raise argparse.ArgumentTypeError(
            f"{text!r}: name at least one member, and use each id only once"
        )
    return members


def run_snapshot_save(options: argparse.Namespace) -> ExitCode:
    """Save a snapshot. An older one is replaced once the new one is complete."""
    if is_stdout(options.file) and sys.stdout.isatty():
        raise InvalidRequestError(
            "cannot print a snapshot on a terminal; name a file, or use a pipe"
        )
    with convert_os_errors("write", options.file):
        try:
            check_replaceable(options.file, "a snapshot", partial(is_snapshot, options.file))
            with open_admin(options) as node, interruptible(), closing(_download(node)) as pieces:
                size = save(options.file, pieces, print_message)
        except KvError as error:
            reason = describe_error(error, options)
            # Begin with the consequence: if cron(8) runs kvctl, it mails only this line.
            return print_failure(f"no backup was saved: {reason}", exit_code_for(error))
    if not is_stdout(options.file):
        text = f"snapshot saved at {options.file} ({size} bytes)"
        print_result(options, {"file": str(options.file), "size": size}, text)
    return ExitCode.SUCCESS


def _download(node: Admin) -> Generator[bytes]:
    """Yield a snapshot in pieces, and show the progress until the last one."""
    size = 0
    with progress("kvctl: saving") as show:
        for piece in node.snapshot():
            yield piece
            size += len(piece)
            show(f"{size / 1e6:.1f} MB")


def run_snapshot_status(options: argparse.Namespace) -> ExitCode:
    """Check a file, and print what it contains."""
    from kvstore.kvd.mvcc.snapshot_reader import MalformedSnapshotError
    from kvstore.kvd.mvcc.state_machine import StateMachine

    offsets: list[int] = []
    try:
        with convert_os_errors("read", options.file):
            state_machine = StateMachine.restore(load(options.file, offsets.append))
    except (CorruptSnapshotError, MalformedSnapshotError) as error:
        return print_failure(error)
    fields = {
        "file": str(options.file),
        "size": offsets[-1],
        "revision": state_machine.revision,
        "compacted_revision": state_machine.compacted_revision,
        "keys": state_machine.keys,
        "applied_index": state_machine.applied_index,
    }
    if options.output == "json":
        write_json(fields)
    else:
        write_pairs(fields.items())
    return ExitCode.SUCCESS


def run_snapshot_restore(options: argparse.Namespace) -> ExitCode:
    """Create the data directories of a new cluster."""
    from kvstore.kvd.mvcc.snapshot_reader import MalformedSnapshotError
    from kvstore.kvd.repair import restore as restoration
    from kvstore.kvd.storage.errors import StorageError

    policy = _read_policy(options)
    try:
        with progress("kvctl: restoring:") as show, interruptible():
            cluster = restoration.restore(
                load(options.file),
                options.members,
                options.dir,
                show,
                options.bump_revision,
                policy,
            )
    except (
        CorruptSnapshotError,
        MalformedSnapshotError,
        restoration.RestoreError,
        StorageError,
    ) as error:
        return print_failure(error)
    except OSError as error:
        path = error.filename or options.dir
        raise InvalidRequestError(f"cannot use {path}: {error.strerror}") from None
    print_new_cluster(cluster, options)
    return ExitCode.SUCCESS


def print_new_cluster(cluster: RestoredCluster, options: argparse.Namespace) -> None:
    """Print a summary of the new cluster, and the commands that start it."""
    if cluster.is_clock_behind:
        print_message(
            "warning: this host's clock is behind the data's revision, so fencing tokens may go "
            "back between this restore and another; check the clock"
        )
    if options.output == "json":
        write_json(
            {
                "cluster_id": f"{cluster.cluster_id:016x}",
                "revision": cluster.revision,
                "keys": cluster.keys,
                "folders": [str(directory) for directory in cluster.directories],
                "policy": cluster.policy,
            }
        )
        return
    if cluster.policy is None:
        write_line(
            "there is no access policy, so any node beyond loopback serves all who connect, "
            "unless it is in a private container"
        )
    else:
        write_line("the access policy, which --policy can replace:")
        for line in cluster.policy.splitlines():
            write_line(f"    {cell(line)}")
    write_line(
        f"cluster {cluster.cluster_id:016x} with {format_key_count(cluster.keys)} at revision "
        f"{cluster.revision}; start it with:"
    )
    for node_id, directory in zip(cluster.members, cluster.directories, strict=True):
        write_line(kvd_command_line(node_id, cluster.members, directory))
    if cluster.is_local:
        write_line(f'or with: eval "$(kvctl cluster start --dir={quote(str(options.dir))})"')
    elif len(cluster.members) > 1:
        write_line(
            "copy these directories to their hosts; running this again creates a separate cluster"
        )


def configure_repair(parser: CommandParser) -> None:
    """Add the arguments of `repair`."""
    parser.add_argument(
        "directories",
        metavar="DATA-DIR|BACKUP",
        nargs="+",
        type=Path,
        help="data directory of a stopped node, or file written by kvctl snapshot save; if "
        "you name several, the one with the newest data is used",
    )
    add_new_cluster_options(parser, without_dir="only print the last entry of each")
    add_option(
        parser,
        "--export=FILE",
        "do not create a cluster; if the histories diverge, save the writes that the "
        "newest one lacks, for kvctl import",
        partial(_parse_file, STDOUT),
    )
    add_yes_option(parser)
    parser.examples = (
        "kvctl repair /var/lib/kvd backup",
        "kvctl repair /var/lib/kvd backup --dir=/var/lib/new --members=1@host1:9001",
        "kvctl repair /var/lib/kvd backup --export=lost.jsonl",
    )


def run_repair(options: argparse.Namespace) -> ExitCode:
    """Create a new cluster from the newest data.

    The old directories and backups are not changed.
    """
    from kvstore.kvd.engine.cluster.replica.interfaces import NodeUnavailableError
    from kvstore.kvd.repair import restore as restoration
    from kvstore.kvd.repair.divergence import group_by_history, merge_missing
    from kvstore.kvd.repair.restore import merge_sources, read_sources, read_state
    from kvstore.kvd.storage.errors import CorruptionError, StorageError

    if options.export and len(options.directories) == 1:
        raise InvalidRequestError("--export compares histories; also name a backup of the cluster")
    policy = _read_policy(options)
    try:
        with read_sources(options.directories) as sources:
            with progress("kvctl: repairing:") as show:
                show("reading the data")
                newest, *older = histories = [
                    merge_sources(group) for group in group_by_history(sources)
                ]
                if options.dir is None and options.export is None:
                    _print_sources(sources, histories, options)
                    return ExitCode.SUCCESS
                state_machine = read_state(newest)
                merged = [
                    (source, merge_missing(state_machine, read_state(source), len(histories)))
                    for source in older
                ]
            if options.export is not None:
                return _export(newest, merged, options.export)
            _print_warnings(sources, newest)
            for source, missing in merged:
                print_message(_describe_missing(newest, source, missing))
            if not confirm(f"Make a new cluster from {newest.directory}?", yes=options.yes):
                return ExitCode.NEGATIVE_RESULT
            snapshot = state_machine.pin().pieces()
            with progress("kvctl: repairing:") as show, interruptible():
                cluster = restoration.restore(
                    snapshot, options.members, options.dir, show, policy=policy
                )
    except CorruptionError as error:
        return print_failure(
            f"{error.path}: {error.problem}; name only the directories of other nodes, or "
            "restore a backup (kvctl snapshot restore)"
        )
    except (
        CorruptSnapshotError,
        restoration.RestoreError,
        NodeUnavailableError,
        StorageError,
    ) as error:
        return print_failure(error)
    except OSError as error:
        path = error.filename or options.dir or options.directories[0]
        raise InvalidRequestError(f"cannot use {path}: {error.strerror}") from None
    print_new_cluster(cluster, options)
    return ExitCode.SUCCESS


def _export(
    newest: RecoverySource, merged: Sequence[tuple[RecoverySource, MissingChanges]], file: Path
) -> ExitCode:
    """Write the changes that the newest history lacks, and print a summary."""
    key_filter = KeyFilter(with_leased=False)
    changed = [change for _, missing in merged for change in missing.changed]
    # The only key in `CLUSTER` is the policy, which belongs in the header of an export.
    policies = [item.value.decode() for namespace, item in changed if namespace == CLUSTER]
    with open_output(str(file)) as write_bytes:
        items = (
            (namespace, item)
            for namespace, item in changed
            if namespace != CLUSTER and key_filter.accepts(item.key, has_lease=item.lease != 0)
        )
        for line in json_lines(items, header={"policy": policies[-1]} if policies else {}):
            write_bytes(line)
    write_summary = print_message if is_stdout(file) else write_line
    for source, missing in merged:
        write_summary(_describe_missing(newest, source, missing))
    if any(missing.deleted for _, missing in merged):
        print_message("warning: an export contains no deletes; repeat them with kvctl del")
    if policies:
        print_message(
            f"warning: {newest.directory} also lacks a change of the access policy; before you "
            f"import, run kvctl policy set {quote(str(file))}"
        )
    key_filter.report("to keep them, make a new cluster with --dir instead of --export")
    write_summary(
        f"exported {format_key_count(key_filter.accepted)}; to add them to a cluster: kvctl "
        f"import {quote(str(file))}"
    )
    return ExitCode.SUCCESS


def _describe_key(namespace: bytes, key: bytes) -> str:
    if namespace == CLUSTER:
        return "the access policy"
    return cell(as_json(key)) + (f" (namespace {cell(as_json(namespace))})" if namespace else "")


def _describe_missing(
    newest: RecoverySource, older: RecoverySource, missing: MissingChanges
) -> str:
    """Describe the changes that only an older history has, and what happens to them."""
    text = (
        f"{older.directory} has acknowledged changes after revision {missing.revision} that "
        f"{newest.directory} lacks: {format_key_count(len(missing.changed))} changed"
    )
    for action, keys in (
        ("deleted", missing.deleted),
        (f"changed in both, and the newer value in {newest.directory} is kept", missing.replaced),
        ("recovered, but perhaps deleted in revisions that cannot be compared", missing.uncertain),
    ):
        if keys:
            names = ", ".join(_describe_key(namespace, key) for namespace, key in keys)
            text += f"; {format_key_count(len(keys))} {action}: {names}"
    return text + _describe_damage(older)


def _print_sources(
    sources: Sequence[RecoverySource],
    histories: Sequence[RecoverySource],
    options: argparse.Namespace,
) -> None:
    if options.output == "json":
        write_json(
            [
                {
                    "folder": str(source.directory),
                    "node_id": source.node_id,
                    "cluster_id": f"{source.cluster_id:016x}" if source.cluster_id else None,
                    "last_term": source.last_term,
                    "last_index": source.last_index,
                    "damage": source.damage or None,
                }
                for source in sources
            ]
        )
        return
    for source in sources:
        write_line(_describe_source(source))
    newest, *older = histories
    for source in older:
        write_line(
            f"{source.directory} and {newest.directory} have different changes, because a node has "
            "lost some: --dir makes a cluster with all of them, and --export writes those that "
            f"{newest.directory} lacks"
        )
    write_line(
        f"{_describe_choice(sources, newest)}; to make a new cluster from {newest.directory}, add "
        "--dir and --members"
    )


def _describe_source(source: RecoverySource) -> str:
    owner = f"node {source.node_id} of cluster {source.cluster_id:016x}"
    return (
        f"{source.directory}: last_term {source.last_term}, last_index {source.last_index} "
        f"({owner if source.cluster_id else 'a backup'}){_describe_damage(source)}"
    )


def _describe_damage(source: RecoverySource) -> str:
    return f"; later changes cannot be read: {source.damage}" if source.damage else ""


def _describe_choice(sources: Sequence[RecoverySource], newest: RecoverySource) -> str:
    summary = "" if len(sources) == 1 else f"{newest.directory} has the newest data; "
    if newest not in sources:  # it was merged from several
        summary = (
            f"{newest.directory} has the newest data, and the logs of the others continue it up to "
            f"last_term {newest.last_term}, last_index {newest.last_index}; "
        )
    return f"{summary}newer data has a higher last_term, or an equal one and a higher last_index"


def _print_warnings(sources: Sequence[RecoverySource], newest: RecoverySource) -> None:
    for source in sources:
        print_message(_describe_source(source))
    sys.stderr.write(
        f"kvctl: {_describe_choice(sources, newest)}\n"
        "kvctl: warning: changes that only other nodes or backups have will be lost; name the "
        "newest backup, too, or start a majority of the nodes instead if you can\n"
        "kvctl: warning: never start the old nodes again once clients use the new cluster: they "
        "would continue without its changes\n"
    )
