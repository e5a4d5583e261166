"""The same rights for the client's certificate on both stores: a policy, and a role in etcd."""

import shlex
from collections.abc import Sequence
from pathlib import Path

from benchmarks.everyday.commands import run_command
from benchmarks.everyday.stores import Store

RULE = """\
[[allow]]
certificates = ["CN=client"]
operations = ["read", "write", "lease", "status"]
prefixes = ["{prefix}"]
"""


def restrict(
    kvd: Store, etcd: Store, directory: Path, key_file: Path, prefixes: Sequence[str]
) -> None:
    """Let the client use only the keys below `prefixes`, with a rule for each."""
    (directory / "policy.toml").write_text("".join(RULE.format(prefix=p) for p in prefixes))
    command = f"kvctl --cluster-key-file {shlex.quote(str(key_file))} policy set policy.toml"
    run_command(command, directory, kvd.variables)
    for name in "root", "client":
        for words in f"role add {name}", f"user add {name} --no-password":
            run_command(f"etcdctl {words}", directory, etcd.variables)
        run_command(f"etcdctl user grant-role {name} {name}", directory, etcd.variables)
    for prefix in prefixes:
        command = f"etcdctl role grant-permission client readwrite --prefix {prefix}"
        run_command(command, directory, etcd.variables)
    run_command("etcdctl auth enable", directory, etcd.variables)
