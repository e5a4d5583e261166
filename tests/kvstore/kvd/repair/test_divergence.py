"""`kvctl repair --export` recovers or names every write that the newer history lacks."""

import json
from pathlib import Path

import pytest

from kvstore.kvctl.main import PROGRAM
from kvstore.kvd._generated import raft
from kvstore.kvd._generated.command import command as log_command
from kvstore.kvd.mvcc.log_commands import replace_policy
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import pack_timestamp
from kvstore.kvd.repair.saved_snapshot import save
from tests.kvstore.changes import Change, as_command, compact, delete, grant, prefix, put
from tests.kvstore.cluster import KEY_FILE, Kvd, kvctl
from tests.kvstore.kvd.records import entry, member_change, members
from tests.support.environment.network_namespaces import run_in_process

Writes = list[Change | log_command]

PUT, DELETE, COMPACT = put(b"k"), delete(prefix(b"k")), compact(0)


def write_backup(path: Path, shared: Writes, own: Writes, term: int) -> Path:
    """Save the state after the `shared` writes in term 1, and a history's `own` in `term`."""
    state = StateMachine()
    member = raft.member_info(1, "host:1", b"d" * raft.DIRECTORY_ID_SIZE)
    addition = member_change(raft.CONF_CHANGE_ADD_NODE, 1, member.to_xdr())
    state.apply_members(entry(1), members(1), addition)
    for number, writes in (1, shared), (term, own):
        state.apply(
            entry(state.applied_index + 1, pack_timestamp(number * 1000), term=number), None
        )
        for write in writes:
            command = write if isinstance(write, log_command) else as_command(write)
            state.apply(entry(state.applied_index + 1, term=number), command)
    save(path, state.pin().pieces(), lambda _: None)
    return path


def export(directory: Path, shared: Writes, lost: Writes, newer: Writes) -> tuple[list[str], str]:
    """Write the file lost.jsonl. Return its keys, and all that the command has printed."""
    first = write_backup(directory / "older", shared, lost, term=2)
    second = write_backup(directory / "newer", shared, newer, term=3)
    file = directory / "lost.jsonl"
    result = run_in_process(PROGRAM.run, "repair", first, second, f"--export={file}")
    assert result.returncode == 0, result
    keys = [json.loads(line)["key"] for line in file.read_text().splitlines()[1:-1]]
    return keys, result.stdout + result.stderr


CASES: dict[str, tuple[Writes, Writes, Writes, bool, str]] = {
    "created": ([], [PUT], [], True, "1 key changed"),
    "created after a shared delete": ([PUT, DELETE], [PUT], [], True, "1 key changed"),
    "created after a shared compaction": ([COMPACT], [PUT], [], True, "1 key changed"),
    "created, and deleted later": ([], [PUT], [PUT, DELETE], False, "is kept: k"),
    "created, and perhaps deleted": ([], [PUT], [PUT, DELETE, COMPACT], True, "compared: k"),
    "changed before a compaction": ([PUT], [PUT], [COMPACT], True, "1 key changed"),
    "changed, and the delete is compacted": ([PUT], [PUT], [DELETE, COMPACT], False, "is kept: k"),
    "deleted": ([PUT], [DELETE, COMPACT], [], False, "1 key deleted: k"),
    "deleted, and changed later": ([PUT], [DELETE], [PUT], False, "is kept: k"),
    "only created later": ([], [], [PUT], False, "0 keys changed"),
}
"""The shared, lost and newer writes of a key, whether it is exported, and how the summary ends."""


@pytest.mark.parametrize("name", CASES)
def test_lost_write_is_exported_or_named(tmp_path: Path, name: str) -> None:
    shared, lost, newer, is_exported, summary = CASES[name]
    keys, output = export(tmp_path, shared, lost, newer)
    assert keys == ["k"] * is_exported
    assert output.splitlines()[0].endswith(summary)
    assert "policy" not in output


def test_all_deleted_keys_are_named(tmp_path: Path) -> None:
    puts: Writes = [as_command(put(b"k%d" % number), namespace=b"test") for number in range(12)]
    _, output = export(tmp_path, puts, [as_command(DELETE, namespace=b"test")], [])
    assert all(f"k{number} (namespace test)" in output for number in range(12))
    assert "kvctl del" in output


def test_advice_for_leased_keys_fits_repair(tmp_path: Path) -> None:
    _, output = export(tmp_path, [], [grant(7), put(b"k", lease=7)], [])
    assert "1 key with a lease; to keep them, make a new cluster with --dir" in output


def test_lost_policy_is_recovered(tmp_path: Path, kvd: Kvd) -> None:
    policy, file = '[[allow]]\noperations = ["read"]\n', str(tmp_path / "lost.jsonl")
    _, output = export(tmp_path, [], [replace_policy(policy, 0), put(b"k", b"secret")], [])
    assert f"kvctl policy set {file}" in output
    assert b"has none to protect them" in kvctl("import", file, server=kvd.server).stderr
    kvd.ctl("policy", "set", file)
    kvd.ctl(f"--cluster-key-file={KEY_FILE}", "import", file)
    assert (kvd.ctl("policy", "show"), kvd.ctl("get", "k")) == (policy.encode(), b"secret\n")


def test_key_that_a_third_history_may_have_deleted_is_named(tmp_path: Path) -> None:
    histories: dict[int, Writes] = {2: [PUT], 3: [PUT, DELETE], 4: []}
    files = [write_backup(tmp_path / str(term), [], own, term) for term, own in histories.items()]
    result = kvctl("repair", *map(str, files), "--export=-")
    assert b"cannot be compared: k" in result.stderr
    assert json.loads(result.stdout.splitlines()[1])["key"] == "k"


def test_single_source_does_not_replace_an_export(tmp_path: Path) -> None:
    export(tmp_path, [], [PUT], [])
    content = (file := tmp_path / "lost.jsonl").read_text()
    result = run_in_process(PROGRAM.run, "repair", tmp_path / "older", f"--export={file}")
    assert (result.returncode, file.read_text()) == (2, content)
