"""The policy and the revision of a cluster, which `kvctl export` saves and `import` compares."""

from __future__ import annotations

from contextlib import suppress
from shlex import quote
from typing import TYPE_CHECKING, Final

from kvstore.client.calls import reads
from kvstore.errors import PermissionDeniedError
from kvstore.kvctl.base.connections import open_admin_as_user
from kvstore.kvctl.base.data_files import ImportFileError, PolicyStatus
from kvstore.kvctl.base.output import format_key_count, print_message

if TYPE_CHECKING:
    import argparse

    from kvstore.kvctl.base.data_files import Origin
    from kvstore.kvctl.base.store import LowLevelStore

REVISION_MARGIN: Final = 1_000_000
"""Extra revisions to skip, for locks that the old cluster has given out since the export."""


def read_cluster_policy(store: LowLevelStore, options: argparse.Namespace) -> str | PolicyStatus:
    """Return the policy's text, or else whether the policy is absent or hidden from you."""
    with suppress(PermissionDeniedError):  # only a policy denies the status
        if store.run(reads.status()).properties.get("policy_revision", "0") == "0":
            return PolicyStatus.ABSENT
    with suppress(PermissionDeniedError), open_admin_as_user(options) as node:
        if node.whoami().is_operator:  # ask first, since a node logs each denied call
            return node.policy().text
    return PolicyStatus.HIDDEN


def check_target(origin: Origin, store: LowLevelStore, options: argparse.Namespace) -> None:
    """Raise `ImportFileError` if an import would lose the policy, or let revisions go back.

    Also raises `KvError`.
    """
    if origin.revision is None and origin.policy is PolicyStatus.ABSENT:
        return
    revision = store.read_header().revision
    problems = []
    checks_policy = origin.policy is not PolicyStatus.ABSENT and not options.ignore_policy
    if checks_policy and (problem := _policy_problem(origin, store, options)):
        problems.append(f"{problem}; to import anyway, add --ignore-policy")
    if origin.revision and revision < origin.revision and not options.allow_lower_revisions:
        problems.append(
            f"revisions and fencing tokens would go back from {origin.revision} to {revision}; "
            "raise this cluster's revision with the snapshot restore of kvctl or etcdutl, and "
            f"--bump-revision={origin.revision + REVISION_MARGIN} (the steps are under 'Migration' "
            "in docs/operations/etcd.md); if no program remembers the old numbers, add "
            "--allow-lower-revisions"
        )
    if problems:
        raise ImportFileError(". Also, ".join(problems))
    if origin.has_all_keys and origin.cluster_id != f"{store.cluster_id:016x}":
        with suppress(PermissionDeniedError):
            if count := store.count(prefix=""):
                print_message(
                    f"this cluster has {format_key_count(count)} already, and import deletes "
                    "none; if you are migrating, keys that you have deleted may return"
                )


def _policy_problem(origin: Origin, store: LowLevelStore, options: argparse.Namespace) -> str:
    """Return why the keys may lose their protection and what to do, or "" if they keep it."""
    policy = read_cluster_policy(store, options)
    if origin.policy is PolicyStatus.ETCD_ROLES:
        if policy is PolicyStatus.ABSENT:
            print_message("etcd's users and roles are not imported, and this cluster has no policy")
        return ""
    # If keys return to their own cluster, its current policy is the right one.
    if policy is not PolicyStatus.ABSENT and origin.cluster_id == f"{store.cluster_id:016x}":
        return ""
    if origin.policy is PolicyStatus.HIDDEN:
        state = "has none" if policy is PolicyStatus.ABSENT else "may have another one"
        return (
            f"the keys had a policy that is not in the export, and this cluster {state}; export "
            "them again with --cluster-key-file"
        )
    if policy is PolicyStatus.HIDDEN:
        return (
            "the keys had a policy, and this cluster may have another one; to compare them, add "
            "--cluster-key-file"
        )
    if str(policy).splitlines() == str(origin.policy).splitlines():  # whatever their line ends
        return ""
    command = (
        f"save the export as FILE, and run kvctl --server={quote(options.server)} policy set FILE"
        if options.file == "-"
        else f"run kvctl --server={quote(options.server)} policy set {quote(options.file)}"
    )
    return (
        f"the keys had a policy, but this cluster has none to protect them; {command}"
        if policy is PolicyStatus.ABSENT
        else f"the exported policy differs from this cluster's; to replace the cluster's, {command}"
    )
