"""Each kvctl command gives the same result with only its documented rights as without a policy."""

import json
import re
import shlex
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, NamedTuple

import pytest

import kvstore
from kvstore.cluster_key import make_key
from kvstore.kvctl.main import PROGRAM
from kvstore.kvd.config import PLAIN_TCP_WARNING
from tests.docs.pages import page, section
from tests.kvstore.cluster import KEY_FILE, STATE, Kvd, kvctl, started
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.environment.network_namespaces import command, first_line, run_in_process


class Row(NamedTuple):
    """A command line, and the operations that it needs on `keys`, where a slash ends a prefix.

    Operators' commands need none, since they find the default cluster key. `code` is the exit code,
    unless `etcd_code` replaces it. `differs` matches output that depends on the policy by design.
    """

    line: str
    operations: str = ""
    keys: str = ""
    code: int = 0
    etcd_code: int = 0
    differs: str = "$^"


_NO_POLICY = "there is no policy.*\n"
_WRITERS = r"(?s)\nSERVER +CHANGES.*"
_ALL = "(?s).*"

ROWS = (
    Row("put app/a new", "write", "app/a"),
    Row("put app/a new --prev", "read write", "app/a"),
    Row("put app/a new --ttl=600", "write lease", "app/a"),
    Row("put app/a new --if-revision=0", "read write", "app/a", code=1),
    Row("get app/a", "read", "app/a"),
    Row("get app/a --count", "read", "app/a"),
    Row("get app/a --max-age=1", "read", "app/a"),
    Row("get app/ --prefix", "read", "app/"),
    Row("del app/a", "write", "app/a"),
    Row("del app/ --prefix", "write", "app/"),
    Row("incr app/n", "read write", "app/n"),
    Row("ls app/", "read", "app/"),
    Row("history app/a", "read", "app/a"),
    Row("ttl leased", "read lease", "leased"),
    Row("ttl app/a", "read", "app/a"),
    Row("txn txn.json", "read write", "app/a"),
    Row("watch app/a --rev={newest} --count=1", "read", "app/a"),
    Row("watch app/ --prefix --initial --count=1", "read", "app/"),
    Row("lease grant 600", "lease"),
    Row("lease revoke {lease}", "write lease", "leased"),
    Row("lease keepalive --once {lease}", "write lease", "leased"),
    Row("lease timetolive {lease}", "lease"),
    Row("lease timetolive {lease} --keys", "read lease", "leased"),
    Row("lease list", "write lease", "leased"),
    Row("lease list --cluster-key-file={key_file}", "lease"),
    Row("lock job echo locked", "read write lease", "job"),
    Row("elect job me", "read write lease", "job"),
    Row("elect --listen taken", "read", "taken"),
    Row("status", "status"),
    Row("status -v", "status", differs=rf"{_WRITERS}|\bnone\b|revision \d+"),  # the policy column
    Row("status --cluster", "status"),
    Row("health", "status", differs=_NO_POLICY),
    Row("cache", "status"),
    Row("hash"),
    Row("endpoint status", "status"),
    Row("endpoint health", "status", differs=_NO_POLICY),
    Row("endpoint hashkv"),
    Row("member list"),
    # The node rejects these three only after it has checked the caller's rights.
    Row("member add {server} --id=1", code=2),
    Row("member promote 9", code=2),
    Row("member remove 9", code=2),
    Row("move-leader 1 --timeout=2", etcd_code=3),  # etcd has no member to take over
    Row("policy show", differs=_ALL),
    Row("policy set policy.toml", differs=r"(?m)^[-@].*\n"),
    Row("policy edit"),
    Row("policy test 127.0.0.1 read app/a", "read", "app/a"),
    Row("whoami"),
    Row("compact {newest}", "compact"),
    Row("compact {compacted}", "compact", code=1),
    Row("snapshot save backup"),
    Row("export app/", "read", "app/", differs='"policy":(true|false)'),
    Row("export app/a", "read", "app/a", differs='"policy":(true|false)'),
    Row("import two.jsonl", "read write", "app/a shop/a"),
    Row("import two.jsonl --skip-existing", "read write", "app/ shop/"),
    Row("import empty.jsonl", "read write", "app/"),
)

LOCAL_COMMANDS = {"completion", "policy password", "repair", "snapshot restore", "snapshot status"}
"""The commands that call no node."""

CLUSTER_COMMANDS = {f"cluster {name}" for name in ("start", "status", "stop", "wipe", "logs")}
"""The commands that run their own nodes; see `test_policy_does_not_hide_nodes`."""

_HEADER = '{"format": "kvctl export v1", "revision": 1}\n'
FILES = {
    "txn.json": '{"success": [{"get": {"key": "app/a"}}, {"del": {"key": "app/a"}}]}',
    "policy.toml": "# new\n",
    "empty.jsonl": _HEADER + '{"count": 0}\n',
    "two.jsonl": _HEADER
    + '{"key": "app/a", "value": "x"}\n{"key": "shop/a", "value": "y"}\n{"count": 2}\n',
}

NUMBER = r"\b(?!\d+ (?:key|lease)|\A\d\n)(?:[0-9a-f]{6,}|\d[\d.]*)"
"""Ids, revisions and times, which differ between two stores, but not counts of keys and leases."""


def command_names(parser: Any) -> Iterator[str]:
    if not parser.commands:
        yield parser.prog.removeprefix("kvctl ")
    for subparser in parser.commands.values():
        yield from command_names(subparser)


def test_every_command_has_a_row() -> None:
    names = set(command_names(PROGRAM.parser()))
    tested = {name for name in names for row in ROWS if f"{row.line} ".startswith(f"{name} ")}
    assert names - tested == LOCAL_COMMANDS | CLUSTER_COMMANDS


def test_first_row_of_each_command_has_the_documented_rights() -> None:
    text = section(page("auth-kv"), "## Operations")
    table = re.findall(r"(?m)^\| `(\w+)` \|.*\|(.*)\|$", text)
    rows = {row.line.removeprefix("endpoint ").split()[0]: row for row in reversed(ROWS)}
    for name, row in rows.items():
        documented = [operation for operation, commands in table if f"`{name}`" in commands]
        assert row.operations.split() == documented, name


@pytest.fixture(scope="module", params=["raft", "etcd"])
def nodes(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[list[Kvd]]:
    """Yield the nodes of two stores, because a store that once had a policy always has one."""
    with ExitStack() as stack:

        def start(directory: Path) -> Kvd:
            if request.param == "raft":
                return stack.enter_context(Kvd(directory))
            return stack.enter_context(EtcdKvd(stack.enter_context(EtcdCluster(directory))))

        yield [start(tmp_path_factory.mktemp("rights")) for _ in range(2)]


def policy_for(row: Row) -> str:
    fields = {
        "operations": row.operations.split(),
        "keys": [key for key in row.keys.split() if not key.endswith("/")],
        "prefixes": [key for key in row.keys.split() if key.endswith("/")],
    }
    lines = [f"{name} = {json.dumps(values)}" for name, values in fields.items() if values]
    return "\n".join(["[[allow]]", *lines]) if lines else "# nobody"


ALLOW_ALL = policy_for(Row("", "read write lease compact status"))


def reset(node: Kvd, row: Row) -> dict[str, object]:
    """Give a store the keys that the rows use, and return the values for their placeholders."""
    with kvstore.connect(node.server, timeout=60) as store:
        for lease in list(store.leases()):
            with suppress(kvstore.LeaseNotFoundError):  # it has ended with its last key
                store.lease_revoke(lease.lease)
        store.delete("shop/a")
        lease_id = store.lease_grant(600).lease
        store.put("leased", "v", lease=lease_id)
        if "--listen" in row.line:
            key = b"__lock/taken~%016x" % lease_id
            txn = store.txn().when(key, create_revision=0)
            txn.then.put(key, "somebody", lease=lease_id)
            txn.commit()
        store.compact(compacted := store.put("app/a", "one").revision)
        return {
            "newest": store.put("app/a", "two").revision,
            "compacted": compacted,
            "lease": f"{lease_id:x}",
            "server": node.server,
            "key_file": KEY_FILE,
        }


def run_row(node: Kvd, row: Row, policy: str | None) -> tuple[int, list[str]]:
    """Return a command's exit code and the words that it prints, with `NUMBER` masked."""
    if policy:
        node.set_policy(ALLOW_ALL)
    line = row.line.format_map(reset(node, row))
    words = f"--server={node.server}", "--timeout=60", *shlex.split(line)
    if policy:
        node.set_policy(policy)
    if line.startswith(("lock", "elect")):  # they handle signals, and `elect` never ends
        with started(command("kvctl"), *words) as process:
            output = first_line(process.stdout)
            code = process.wait() if line.startswith("lock") or not output else 0
    else:
        result = run_in_process(PROGRAM.run, *words)
        errors = re.sub(f".*{re.escape(PLAIN_TCP_WARNING)}\n", "", result.stderr)
        code, output = result.returncode, errors + re.sub(row.differs, "", result.stdout)
    return code, re.sub(NUMBER, "N", output).split()


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.line)
def test_command_needs_only_its_documented_rights(
    nodes: list[Kvd], row: Row, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", STATE.name)
    monkeypatch.setenv("VISUAL", "true")
    for name, text in FILES.items():
        Path(name).write_text(text)
    without_policy, with_policy = nodes
    if row.line.startswith("policy"):  # these commands need a policy, or leave one behind
        expected = run_row(with_policy, row, ALLOW_ALL)
    else:
        expected = run_row(without_policy, row, None)
    etcd_code = row.etcd_code if isinstance(with_policy, EtcdKvd) else 0
    assert expected[0] == (etcd_code or row.code), expected
    Path("backup").unlink(missing_ok=True)  # it is another cluster's, so kvctl would keep it
    assert run_row(with_policy, row, policy_for(row)) == expected


def test_lease_list_uses_only_a_valid_named_key(kvd: Kvd, tmp_path: Path) -> None:
    for key in "mine", "other":
        kvd.ctl("put", "--ttl=600", key, "v")
    kvd.set_policy(policy_for(Row("", "write lease", "mine")))
    assert kvd.ctl("lease", "list").startswith(b"found 1 ")
    make_key(tmp_path / "wrong")
    for path, count in (KEY_FILE, 2), (tmp_path / "wrong", 1), (tmp_path / "missing", 1):
        result = kvctl(f"--cluster-key-file={path}", "lease", "list", server=kvd.server)
        assert result.stdout.startswith(b"found %d " % count), result
        assert (b"may hide some leases" in result.stderr) == (count == 1)
    assert "does not hold the cluster key" in kvd.stop()
