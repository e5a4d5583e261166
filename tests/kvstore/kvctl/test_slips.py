"""Slips that must not lose data: missing input, unset variables, wrong files and directories."""

import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore.kvctl.main import PROGRAM
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run
from tests.support.environment.network_namespaces import command, run_in_process


@pytest.fixture
def store(kvd: Kvd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[kvstore.Store]:
    """Change to an empty directory. Yield a client, and check that the key c/a stays unchanged."""
    monkeypatch.chdir(tmp_path)
    with kvstore.connect(kvd.server, timeout=60) as client:
        client.put("c/a", "precious")
        item = client.get("c/a")
        yield client
        assert client.get("c/a") == item


def assert_refused(kvd: Kvd, line: str, message: str) -> None:
    """Run kvctl with empty input, and expect a usage error of one line."""
    result = kvctl(*shlex.split(line), server=kvd.server)
    assert (result.returncode, result.stdout, result.stderr.count(b"\n")) == (2, b"", 1), result
    assert message in result.stderr.decode()


@pytest.mark.usefixtures("store")
@pytest.mark.parametrize("source", ["", "-", "--file=/dev/null"])
def test_put_needs_input(kvd: Kvd, source: str) -> None:
    assert_refused(kvd, f"put c/a {source}", 'to store an empty value, use "" as VALUE')


@pytest.mark.parametrize(
    "line",
    [
        "cluster wipe --yes --dir ''",
        "snapshot restore backup --dir ''",
        "import keys.jsonl --add-prefix ''",
        "import keys.jsonl --strip-prefix ''",
        "del --all --namespace ''",
        "put k v --namespace ''",
    ],
)
def test_empty_argument_is_not_a_default(
    line: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    result = run_in_process(
        PROGRAM.run, "--server=localhost:1", "--timeout=0.1", *shlex.split(line)
    )
    assert (result.returncode, " is empty; " in result.stderr) == (2, True), result


@pytest.mark.usefixtures("store")
def test_del_of_pattern_suggests_prefix(kvd: Kvd) -> None:
    result = kvctl("del", "c/*", server=kvd.server)
    assert (result.returncode, result.stdout, b"--prefix" in result.stderr) == (0, b"0\n", True)


def test_put_refuses_partly_read_file(kvd: Kvd, store: kvstore.Store) -> None:
    Path("lines").write_text("c/a\nrest")
    put = f"{command('kvctl')} --server={kvd.server} put"
    result = run("sh", "-c", f"{{ read k; {put} $k; {put} $k -; {put} rest --file=-; }} <lines")
    assert result.stderr.count("has been partly read") == 2
    assert (item := store.get("rest")) is not None
    assert item.value == b"rest"


@pytest.mark.parametrize("value", ["-", "--"])
def test_dashes_are_values_after_separator(kvd: Kvd, value: str) -> None:
    kvctl("put", "--", "dash", value, server=kvd.server, stdin=b"input")
    assert kvctl("get", "--raw", "dash", server=kvd.server).stdout == value.encode()


def test_policy_needs_input(kvd: Kvd) -> None:
    assert_refused(kvd, "policy set -", "the new policy is empty")
    with kvd.operator() as operator:
        assert operator.policy().revision == 0


@pytest.mark.usefixtures("store")
def test_output_replaces_only_files_of_its_kind(kvd: Kvd) -> None:
    for _ in range(2):
        kvd.ctl("snapshot", "save", "backup")
        kvd.ctl("export", "--output=keys")
    contents = {path: path.read_bytes() for path in Path().iterdir()}
    assert_refused(kvd, "snapshot save keys", "keys: exists, and is not a snapshot; ")
    assert_refused(kvd, "export --output=backup", "backup: exists, and is not an export; ")
    assert_refused(
        kvd, "repair backup backup --export=backup", "backup: exists, and is not an export; "
    )
    assert {path: path.read_bytes() for path in Path().iterdir()} == contents


@pytest.mark.parametrize("old_value", [b"old", b""])
def test_history_advice_changes_the_same_key(
    kvd: Kvd, store: kvstore.Store, old_value: bytes
) -> None:
    """The server and the namespace are options, and the key looks like one."""
    store.put("-k", "other")
    with kvstore.connect(kvd.server, namespace="app") as app:
        app.put("-k", old_value)
        app.put("-k", "new")
        history = kvctl("--namespace=app", "history", "--", "-k", server=kvd.server)
        command = history.stderr.decode().partition("previous value: ")[2]
        assert run("sh", "-c", command, env=ENVIRONMENT | {"KVCTL_TIMEOUT": "60"}).returncode == 0
        values = [item and item.value for item in (app.get("-k"), store.get("-k"))]
    assert values == [old_value, b"other"]
