"""kvctl in scripts and shells: running a command on each change, expiring keys, and completion."""

import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from msgspec import structs

import kvstore
from kvstore._generated import kv
from kvstore.kvctl.base.store import LowLevelStore
from kvstore.kvctl.main import PROGRAM
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run, started, within
from tests.kvstore.kvctl.scripted_server import item, range_result, run_scripted
from tests.support.environment.network_namespaces import command, first_line, run_in_process

TIMEOUT = 60.0
"""Generous timeout in seconds for steps that usually take milliseconds."""

PRINT_EVENT = 'echo "$KVCTL_WATCH_EVENT_TYPE $KVCTL_WATCH_KEY=$KVCTL_WATCH_VALUE"'


def make_changes(kvd: Kvd, *changes: str) -> int:
    """Put each KEY=VALUE, and delete each KEY. Return the revision of the first change."""
    with kvstore.connect(kvd.server) as store:
        revisions = [
            store.put(*change.split("=", 1)).revision
            if "=" in change
            else store.delete(change).revision
            for change in changes
        ]
    return revisions[0]


@pytest.mark.timed
def test_watch_runs_command_for_each_change(kvd: Kvd) -> None:
    first = make_changes(kvd, "w/a=1", "w/b=two words", "w/a")
    words = ("watch", "w/", "--prefix", f"--rev={first}", "--count=3", "--", "sh", "-c")
    result = kvctl(*words, f'{PRINT_EVENT}; echo "$KVCTL_WATCH_REVISION"', server=kvd.server)
    expected = ["PUT w/a=1", first, "PUT w/b=two words", first + 1, "DELETE w/a=", first + 2]
    assert result.stdout.decode().splitlines() == list(map(str, expected))
    assert (result.returncode, result.stderr) == (0, b"")


def test_failed_command_ends_watch(kvd: Kvd) -> None:
    first = make_changes(kvd, "f=1", "f=2", "f=3")
    script = f'{PRINT_EVENT}; test "$KVCTL_WATCH_VALUE" != 2 || exit 7'
    result = kvctl("watch", "f", f"--rev={first}", "--", "sh", "-c", script, server=kvd.server)
    assert (result.returncode, result.stdout) == (7, b"PUT f=1\nPUT f=2\n")
    assert f"--rev={first + 1}".encode() in result.stderr


def test_value_unusable_in_environment_is_omitted(kvd: Kvd) -> None:
    first = make_changes(kvd, "big=" + "x" * 200_000, "big=a\0b")
    script = 'echo "${KVCTL_WATCH_VALUE-none}"'
    words = ("watch", "big", f"--rev={first}", "--count=2", "--", "sh", "-c", script)
    result = kvctl(*words, server=kvd.server, KVCTL_WATCH_VALUE="of another kvctl")
    assert (result.returncode, result.stdout) == (0, b"none\nnone\n")
    assert result.stderr.count(b"KVCTL_WATCH_VALUE is not set") == 2


def test_watch_key_that_begins_with_dash(kvd: Kvd) -> None:
    first = make_changes(kvd, "-k=1")
    words = ("watch", f"--rev={first}", "--count=1", "--", "-k")
    assert kvctl(*words, server=kvd.server).stdout == b"PUT\n-k\n1\n"
    result = kvctl(*words, "--", "echo", "--", server=kvd.server)
    assert result.stdout == b"--\n"


@pytest.mark.parametrize("script", ["echo up", "sh -c 'echo up; exec sleep 300' & wait"])
def test_signal_ends_watch_and_command(kvd: Kvd, script: str) -> None:
    first = make_changes(kvd, "s=1")
    words = ("watch", "s", f"--rev={first}", "--", "sh", "-c", script)
    with started(command("kvctl"), f"--server={kvd.server}", *words) as process:
        assert first_line(process.stdout) == "up"
        process.send_signal(signal.SIGTERM)
        errors = process.communicate(timeout=TIMEOUT)[1]  # waits for the command's processes too
        assert (process.returncode, errors) == (128 + signal.SIGTERM, "")


def test_put_with_ttl(kvd: Kvd) -> None:
    for key in ("short", "kept", "renewed"):
        assert kvctl("put", "--ttl", "1s", key, "v", server=kvd.server).returncode == 0
    assert kvctl("put", "kept", "w", server=kvd.server).returncode == 0
    assert kvctl("put", "--ttl=300", "renewed", "w", server=kvd.server).returncode == 0
    with kvstore.connect(kvd.server) as store:
        assert within(TIMEOUT, lambda: store.get("short") is None)
        assert store.get("kept").lease == 0  # type: ignore[union-attr]
        lease = store.get("renewed").lease  # type: ignore[union-attr]
        assert store.lease_ttl(lease).granted_ttl == 300.0


def test_rejected_put_leaves_no_lease(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store:
        store.put("there", "v")
        before = {lease.lease for lease in store.leases()}
        words = ("put", "--ttl=300", "--if-revision=0", "there", "x")
        assert kvctl(*words, server=kvd.server).returncode == 1
        assert {lease.lease for lease in store.leases()} <= before


def test_ls_lists_one_level(kvd: Kvd) -> None:
    keys = ["l/a", "l/b", "l/b/1", "l/b/2/x", "l/b0", "l/c/1", "l/é", "lx", "l/b-", "l//x"]
    make_changes(kvd, *(f"{key}=v" for key in keys))
    result = kvctl("ls", "l/", server=kvd.server)
    assert result.stdout.decode().splitlines() == ["/", "a", "b", "b-", "b/", "b0", "c/", "é"]
    result = kvctl("ls", "l/", "-o", "json", server=kvd.server)
    assert json.loads(result.stdout) == ["/", "a", "b", "b-", "b/", "b0", "c/", "é"]
    assert kvctl("ls", "l/b", server=kvd.server).stdout == b"b\nb-\nb/\nb0\n"
    assert kvctl("ls", "l/b/", server=kvd.server).stdout == b"1\n2/\n"
    assert {b"l/", b"lx"} <= set(kvctl("ls", server=kvd.server).stdout.splitlines())
    assert kvctl("ls", "nowhere/", server=kvd.server).stdout == b""


@pytest.mark.parametrize(("key", "limit"), [(b"plain", kv.KV_ITEMS_MAX), (b"directory/1", 1000)])
def test_ls_reads_long_pages_only_among_plain_keys(key: bytes, limit: int) -> None:
    first = structs.replace(range_result(item(key)), more=True, next=kv.kv_page(7, key))
    _, calls = run_scripted({"RANGE": [first, range_result()]}, "ls")
    assert [call.range.limit for call in calls["RANGE"]] == [1000, limit]


def test_history_in_new_store(tmp_path: Path) -> None:
    with Kvd(tmp_path / "node") as node:
        result = kvctl("history", "key", server=node.server)
    assert (result.returncode, result.stdout) == (1, b"")
    assert b"the key does not exist" in result.stderr


def test_history_is_complete_at_lagging_node(kvd: Kvd, monkeypatch: pytest.MonkeyPatch) -> None:
    with kvstore.connect(kvd.server) as store:
        store.compact(store.put("lagging", "old").revision)
        old_status = store.status()
        store.put("lagging", "new")
    monkeypatch.setattr(LowLevelStore, "status", lambda _: old_status)
    result = run_in_process(PROGRAM.run, f"--server={kvd.server}", "history", "lagging")
    assert result.stdout.split()[-1] == "new"


def test_history_restores_value_from_before_compaction(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store:
        store.put("port", "80")
        store.compact(store.put("unrelated", "1").revision)
        store.put("port", "oops")
    advice = kvctl("history", "port", server=kvd.server).stderr.decode()
    assert run("sh", "-c", advice.partition("previous value: ")[2]).returncode == 0
    assert kvd.ctl("get", "port") == b"80\n"


def test_history_restores_old_value(kvd: Kvd) -> None:
    with kvstore.connect(kvd.server) as store:
        first, second = (store.put("it's", value).revision for value in ("one", "two\n"))
        deleted = store.delete("it's").revision
        result = kvctl("history", "it's", server=kvd.server)
        lines = [line.split() for line in result.stdout.decode().splitlines()]
        assert lines[1:] == [
            [str(first), "put", "one"],
            [str(second), "put", "two\\n"],
            [str(deleted), "delete", "-"],
        ]
        restore = result.stderr.decode().partition("to restore the previous value: ")[2]
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        environment = {"KVCTL_SERVER": kvd.server, "PATH": path}
        subprocess.run(["sh", "-c", restore], env=environment, check=True, capture_output=True)
        item = store.get("it's")
        assert item is not None
        assert item.value == b"two\n"

        store.compact(deleted)
        result = kvctl("history", "it's", "-o", "json", server=kvd.server)
        assert [event["value"] for event in json.loads(result.stdout)] == ["two\n"]
    result = kvctl("history", "nothing", server=kvd.server)
    assert (result.returncode, result.stdout) == (1, b"")


def test_ls_skips_keys_below_names(kvd: Kvd) -> None:
    """Create 100 names, three of them with many keys underneath. `ls` must not read them all."""
    with kvstore.connect(kvd.server) as store:
        names = [f"{number:02}" for number in range(100)]
        sizes = {"05": 2500, "50": 2500, "99": 2500}
        keys = [
            f"many/{name}/{number:04}" for name in names for number in range(sizes.get(name, 1))
        ]
        keys += [f"many/{name}" for name in names]
        for start in range(0, len(keys), 128):
            txn = store.txn()
            for key in keys[start : start + 128]:
                txn.then.put(key, "")
            txn.commit()
        expected = sorted([*names, *(f"{name}/" for name in names)])

        before = kvd.counters()["calls_range"]
        output = kvctl("ls", "many/", server=kvd.server).stdout.decode().split()
        assert output == expected
        calls = kvd.counters()["calls_range"] - before
        assert calls <= 5, "`ls` read all 7,700 keys, which are 8 pages"


def completion_script(shell: str) -> str:
    result = kvctl("completion", shell)
    assert (result.returncode, result.stderr) == (0, b"")
    return result.stdout.decode()


COMPLETIONS = [
    (["kvctl", "lease", "gr"], {"grant"}),
    (["~/bin/kvctl", "lease", "gr"], {"grant"}),
    (["kvctl", "get", "k", "--consistency", "=", "l"], {"linearizable", "lease"}),
    (["kvctl", "put", "k", "--lease", ""], set()),
]
"""Command lines, split into words as bash does, and a subset of the expected completions."""


@pytest.fixture
def home_environment(tmp_path: Path) -> dict[str, str]:
    """Return the environment of a user who has kvctl in `~/bin`."""
    (tmp_path / "bin").symlink_to(Path(sys.prefix) / "bin")
    return ENVIRONMENT | {"HOME": str(tmp_path)}


@pytest.mark.parametrize(("words", "expected"), COMPLETIONS)
def test_bash_completion(
    words: list[str], expected: set[str], home_environment: dict[str, str]
) -> None:
    # `complete -p` prints the name of kvctl's completion function.
    program = (
        f"{completion_script('bash')}\nCOMP_WORDS=({shlex.join(words)})\n"
        f"COMP_CWORD={len(words) - 1}\n"
        "$(complete -p kvctl | sed 's/.*-F \\([^ ]*\\).*/\\1/')\n"
        'printf "%s\\n" "${COMPREPLY[@]}"\n'
    )
    result = run("bash", "--norc", "-c", program, env=home_environment)
    assert result.stderr == ""
    completions = set(result.stdout.split())
    assert expected <= completions
    assert all(word.startswith(words[-1]) for word in completions)
    assert bool(expected) == bool(completions)


@pytest.mark.parametrize(("words", "expected"), COMPLETIONS)
def test_fish_completion(
    words: list[str], expected: set[str], home_environment: dict[str, str]
) -> None:
    if shutil.which("fish") is None:
        pytest.skip("fish is not installed")
    typed = " ".join(words).replace(" = ", "=")
    program = f"{completion_script('fish')}\ncomplete -C {shlex.quote(typed)}"
    result = run("fish", "--no-config", "-c", program, env=home_environment)
    completions = {
        line.partition("\t")[0].rpartition("=")[2] for line in result.stdout.splitlines()
    }
    assert result.stderr == ""
    assert expected <= completions
    assert bool(expected) == bool(completions)


@pytest.mark.parametrize(("words", "expected"), COMPLETIONS)
def test_zsh_completion(
    words: list[str], expected: set[str], home_environment: dict[str, str]
) -> None:
    if shutil.which("zsh") is None:
        pytest.skip("zsh is not installed")
    typed = " ".join(words).replace(" = ", "=").split(" ")
    # The script passes its completions to `_describe` in the array `found`.
    program = (
        f"compdef() {{ }}\n{completion_script('zsh')}\n_describe() {{ print -l -- $found }}\n"
        f"words=({shlex.join(typed)}); CURRENT={len(typed)}; _kvctl"
    )
    result = run("zsh", "-f", "-c", program, env=home_environment)
    completions = {line.partition(":")[0].rpartition("=")[2] for line in result.stdout.split()}
    assert result.stderr == ""
    assert expected <= completions
    assert bool(expected) == bool(completions)


def test_zsh_script_begins_with_compdef() -> None:
    assert completion_script("zsh").startswith("#compdef kvctl ")
