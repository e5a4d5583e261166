"""kvctl's commands, run against a real node.

kvctl exits with 1 for a negative result, 2 for wrong usage, 3 if the cluster is unavailable, and
4 if it denies the call.
"""

import base64
import json
import os
import re
import shlex
from pathlib import Path

import pytest

import kvstore
from _sunrpc_stdlib.cmdline.argument_parser import COMPLETE
from kvstore._generated import kv
from kvstore.kvctl.main import PROGRAM
from tests.kvstore.cluster import Kvd, kvctl, run
from tests.support.environment.network_namespaces import command, run_in_process

BINARY = bytes(range(256)) * 5
OK = b"OK (replicated to 1 node)\n"


def run_ok(kvd: Kvd, *arguments: str | bytes, stdin: bytes = b"") -> bytes:
    """Run kvctl, assert that it succeeds with nothing on stderr, and return its output."""
    result = kvctl(*arguments, server=kvd.server, stdin=stdin)
    assert (result.stderr, result.returncode) == (b"", 0)
    return result.stdout


@pytest.mark.parametrize("source", ["argument", "stdin", "dash", "file", "dash as file"])
@pytest.mark.parametrize(
    "value", [b"text", "Grüße 🌍".encode(), b"\xff\xfe", b"-x", b"a\nb\n", BINARY]
)
def test_value_round_trip(kvd: Kvd, tmp_path: Path, source: str, value: bytes) -> None:
    if source == "argument":
        value = value.replace(b"\0", b"")  # an argument cannot contain a NUL
        assert run_ok(kvd, "put", "bytes", "--", value) == OK
    elif source == "stdin":
        assert run_ok(kvd, "put", "bytes", stdin=value) == OK
    elif source == "dash":
        assert run_ok(kvd, "put", "bytes", "-", stdin=value) == OK
    elif source == "dash as file":
        assert run_ok(kvd, "put", "bytes", "--file=-", stdin=value) == OK
    else:
        (tmp_path / "value").write_bytes(value)
        assert run_ok(kvd, "put", "bytes", f"--file={tmp_path / 'value'}") == OK
    assert run_ok(kvd, "get", "bytes") == value + b"\n"
    assert run_ok(kvd, "get", "--raw", "bytes") == value
    output = json.loads(run_ok(kvd, "get", "bytes", "-o", "json"))["value"]
    data = base64.b64decode(output["base64"]) if isinstance(output, dict) else output.encode()
    assert data == value


def test_empty_argument_is_a_value(kvd: Kvd) -> None:
    assert run_ok(kvd, "put", "bytes", "") == OK
    assert run_ok(kvd, "get", "--raw", "bytes") == b""


def test_binary_key(kvd: Kvd) -> None:
    key = b"k\xff\xfe \n"
    run_ok(kvd, "put", key, "x")
    assert run_ok(kvd, "get", key) == b"x\n"
    assert json.loads(run_ok(kvd, "get", key, "-o", "json"))["key"] == {
        "base64": base64.b64encode(key).decode()
    }
    table = run_ok(kvd, "get", key, "-o", "table").decode()
    assert r"k\xff\xfe \n" in table


def test_put_prints_previous_value(kvd: Kvd) -> None:
    assert run_ok(kvd, "put", "prev", "one", "--prev") == OK
    assert run_ok(kvd, "put", "prev", "two", "--prev") == OK + b"one\n"
    output = json.loads(run_ok(kvd, "put", "prev", "three", "--prev", "-o", "json"))
    assert output["previous"]["value"] == "two"
    assert output["durable_nodes"] == 1
    assert output["revision"] > output["previous"]["mod_revision"]


def test_get_of_missing_key_exits_with_1(kvd: Kvd) -> None:
    result = kvctl("get", "missing", server=kvd.server)
    assert (result.stdout, result.returncode) == (b"", 1)
    assert result.stderr == b"kvctl: no such key\n"


def test_del_prints_number_of_deleted_keys(kvd: Kvd) -> None:
    for key in ("del/a", "del/b", "del/c", "dem"):
        run_ok(kvd, "put", key, key.upper())
    assert run_ok(kvd, "del", "del/a") == b"1\n"
    assert run_ok(kvd, "del", "del/a") == b"0\n"
    assert run_ok(kvd, "del", "--range", "del/b", "del/c") == b"1\n"
    assert run_ok(kvd, "del", "--prefix", "del/", "--prev") == b"1\ndel/c\nDEL/C\n"
    assert run_ok(kvd, "get", "dem") == b"DEM\n"
    assert json.loads(run_ok(kvd, "del", "dem", "-o", "json"))["deleted"] == 1
    for key in "ab":
        run_ok(kvd, "--namespace=temporary", "put", key, "v")
    assert run_ok(kvd, "--namespace=temporary", "del", "--all") == b"2\n"


@pytest.fixture(scope="module")
def fruit(kvd: Kvd) -> Kvd:
    """Return a node with four keys in the namespace `fruit`."""
    for key in ("apple", "apricot", "banana", "cherry"):
        run_ok(kvd, "--namespace=fruit", "put", key, key[0])
    return kvd


@pytest.mark.parametrize(
    ("arguments", "output"),
    [
        (["get", "--prefix", ""], "apple\na\napricot\na\nbanana\nb\ncherry\nc\n"),
        (["get", "--prefix", "", "--keys-only"], "apple\napricot\nbanana\ncherry\n"),
        (
            ["get", "--prefix", "", "--keys-only", "--order=descend"],
            "cherry\nbanana\napricot\napple\n",
        ),
        (["get", "--prefix", "", "--keys-only", "--limit=2"], "apple\napricot\n"),
        (["get", "--prefix", "", "--keys-only", "--limit=0"], ""),
        (["get", "--from-key", "--keys-only", "apricot"], "apricot\nbanana\ncherry\n"),
        (["get", "--keys-only", "apricot", "cherry"], "apricot\nbanana\n"),
        (["get", "--count", "--prefix", ""], "4\n"),
        (["get", "--count", "--prefix", "ap"], "2\n"),
        (["get", "--prefix", "ap"], "apple\na\napricot\na\n"),
        (["get", "--prefix", "ap", "--keys-only", "--limit=1"], "apple\n"),
        (["get", "zebra", "zoo"], ""),
        (["get", "-o", "json", "none", "nope"], "[]\n"),
    ],
)
def test_get_range(fruit: Kvd, arguments: list[str], output: str) -> None:
    result = run_in_process(
        PROGRAM.run, f"--server={fruit.server}", "--namespace=fruit", *arguments
    )
    assert (result.stdout, result.stderr, result.returncode) == (output, "", 0)


def test_get_range_as_json_and_table(fruit: Kvd) -> None:
    items = json.loads(
        run_ok(fruit, "--namespace=fruit", "get", "-o", "json", "--limit=2", "--prefix", "")
    )
    assert [(item["key"], item["value"], item["key_version"]) for item in items] == [
        ("apple", "a", 1),
        ("apricot", "a", 1),
    ]
    table = run_ok(
        fruit, "--namespace=fruit", "get", "-o", "table", "--limit=1", "--from-key", "a"
    ).decode()
    assert [line.split() for line in table.splitlines()] == [
        ["KEY", "VALUE", "CREATE", "REVISION", "MOD", "REVISION", "KEY", "VERSION", "LEASE"],
        ["apple", "a", str(items[0]["create_revision"]), str(items[0]["mod_revision"]), "1", "-"],
    ]


def test_get_at_old_revision(kvd: Kvd) -> None:
    first = json.loads(run_ok(kvd, "put", "past", "one", "-o", "json"))["revision"]
    run_ok(kvd, "put", "past", "two")
    run_ok(kvd, "del", "past")
    assert run_ok(kvd, "get", "past", f"--rev={first}") == b"one\n"
    assert run_ok(kvd, "get", "past", f"--rev={first + 1}") == b"two\n"
    assert kvctl("get", "past", server=kvd.server).returncode == 1
    assert kvctl("get", "past", f"--rev={first - 1}", server=kvd.server).returncode == 1
    future = kvctl("get", "past", "--rev=1000000", server=kvd.server)
    assert (future.returncode, future.stdout) == (1, b"")
    assert b"revision 1000000 does not exist yet" in future.stderr


def test_status(kvd: Kvd) -> None:
    run_ok(kvd, "put", "counted", "1")
    (status,) = json.loads(run_ok(kvd, "status", "-o", "json"))
    assert (status["node_id"], status["role"], status["leader_id"]) == (1, "leader", 1)
    assert status["leader_address"] == kvd.server
    assert status["commit_index"] == status["applied_index"] == status["last_index"]
    assert status["keys"] > 0
    row = run_ok(kvd, "status").decode().splitlines()[1]
    assert row.split()[:4] == [kvd.server, "1", "leader", str(status["term"])]
    partial = kvctl("status", "-o", "table", server=f"{kvd.server},localhost:1")
    assert partial.returncode == 3
    assert kvd.server in partial.stdout.decode()
    assert partial.stdout.splitlines()[2].split()[:3] == [b"localhost:1", b"-", b"unknown"]
    assert b"cannot reach" in partial.stderr


LONG_KEY = "k" * 8193
WRONG_USAGE = [
    ("put '' v", "the key is empty"),
    (f"put {LONG_KEY} v", "the key has 8193 bytes; at most 8192"),
    ("put k v --file=/dev/null", "not both"),
    ("put k --file=/no/such/file", "No such file"),
    ("put k v w", "unrecognized arguments: w; put quotes around a value with spaces"),
    ("gte k", "unknown command 'gte' (did you mean get?)"),
    ("start", "unknown command 'start'; use kvctl cluster start"),
    ("list", "unknown command 'list'; use kvctl ls"),
    ("put -k v", "unknown option -k; if it is not an option, put -- before it; see"),
    ("put k --lease", "--lease needs a value; see kvctl put --help"),
    ("put k --lease --prev v", "--lease needs a value; see"),
    ("put --ttl=5 --lease=1 k v", "only one of --lease, --ttl"),
    ("put --ttl=5 --ignore-lease k v", "only one of --lease, --ttl"),
    ("--durable=all put k v", "unknown option --durable; write the options of a command after"),
    ("del --prefix ''", "KEY is missing or empty; to delete all keys, use --all"),
    ("del '' --from-key", "KEY is missing or empty"),
    ("del k ''", "END is missing or empty"),
    ("del", "KEY is missing or empty"),
    ("del --all k", "omit KEY"),
    ("del --all --prefix", "omit KEY"),
    ("del a z", "add --range"),
    ("del a m z", "or use xargs"),
    ("del --range a", "--range needs KEY and END"),
    ("del --range a ''", "END is missing or empty"),
    ("get k z --prefix", "only one of"),
    ("get k --rev=-1", "not a number"),
    ("get k --lease=5", "unknown option --lease; "),
    ("get k --consistency=eventual", "not linearizable, lease or serializable"),
    ("--consistency=lease get k", "unknown option --consistency; write"),
    ("--output=xml get k", "'xml' is not plain, json or table"),
    ("--timeout=never get k", "not a time"),
    ("--server=etcd://localhost:2379 get k", "name a kvd"),
    ("--server=localhost:none get k", "localhost:none"),
    ("--endpoints=http://localhost:1/ get k", "RPC port (kvd --port), by default localhost:9001"),
    ("--endpoints=https://[::1]:9101 get k", "RPC port (kvd --port), by default [::1]:9001"),
    ("get a --prefix --count --limit=2", "--limit"),
    ("lease revoke xyz", "not a lease id"),
    ("lock --wait 1s", "unknown option --wait; "),
    ("lock backups -o json", "kvctl's own options before the lock's name"),
    ("--ttl=5 lock k true", "unknown option --ttl; write"),
    ("elect chief", "give a proposal to campaign, or --listen"),
    ("elect --listen chief x", "give a proposal to campaign, or --listen"),
    ("elect '' x", "the name of the election is empty"),
    ("watch k end echo hi", "put -- before a command to run"),
    ("member list all", "unrecognized arguments: all; see kvctl member list --help"),
    ("member update 4", "unknown command 'update'; restart the node"),
    ("alarm list", "unknown command 'alarm'; kvctl status shows alarms"),
    ("--dir=/nowhere cluster status", "unknown option --dir; write"),
    ("SET colour blue", "unknown command 'SET' (did you mean set?); see kvctl --help"),
    ("create k v", "unknown command 'create'; use kvctl put KEY VALUE --if-revision=0;"),
    ("remove k", "unknown command 'remove'; use kvctl del KEY"),
    ("set k v NX", "--if-revision=0"),
    ("set k v EX 10", "--ttl"),
    ("rm -r dir", "unknown option -r; for all keys under DIR/, use DIR/ --prefix; see"),
    ("rm -Rf dir", "use DIR/ --prefix"),
    ("get -recurse dir", "use DIR/ --prefix"),
    ("watch dir --recursive", "use DIR/ --prefix"),
    ("set flags -r", "unknown option -r; if it is not an option, put -- before it"),
    ("flushall", "unknown command 'flushall'; use kvctl del --all"),
    ("GET colour", "unknown command 'GET' (did you mean get?)"),
    ("member lst", "unknown command 'lst' (did you mean list?); see kvctl member --help"),
    ("frobnicate", "unknown command 'frobnicate'; see"),
    ("help frobnicate", "unknown command 'frobnicate'; see"),
    ("--host localhost get k", "unknown option --host; use --server=HOST:PORT; see"),
    ("get k --host=localhost", "unknown option --host; use --server=HOST:PORT; see"),
    ("-h localhost get k", "unknown option -h localhost; use --server=HOST:PORT; see"),
    ("--user root get k", "--user=root: the password is missing; set KVCTL_PASSWORD"),
    ("--password=secret get k", "--password needs --user"),
    ("--user=app:secret --server=192.0.2.1:9001 get k", "a password needs TLS"),
    ("--port 9001 get k", "unknown option --port; use --server=HOST:PORT; see"),
    ("lock -n job true", "unknown option -n; use --wait-for=0; see"),
    ("get --reverse --prefix k", "use kvctl get PREFIX --prefix --order=descend; see"),
    ("--endpoint localhost get k", "unknown option --endpoint (did you mean --endpoints?); see"),
]


@pytest.mark.parametrize(("line", "message"), WRONG_USAGE, ids=lambda value: value[:40])
def test_wrong_usage_is_explained(line: str, message: str) -> None:
    result = run_in_process(PROGRAM.run, "--server=localhost:1", *shlex.split(line))
    # `lock` passes on its command's exit code, so kvctl uses 125 for its own failures.
    assert (result.returncode, result.stdout) == (125 if line.startswith("lock ") else 2, "")
    assert message in result.stderr
    assert result.stderr.startswith("kvctl: ")
    assert result.stderr.count("\n") == 1


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("", "usage: kvctl [OPTION...]"),
        ("help", "usage: kvctl [OPTION...]"),
        ("help put", "usage: kvctl put [-h]"),
        ("member", "usage: kvctl member [-h]"),
        ("help member add", "usage: kvctl member add [-h]"),
        ("version", f"kvctl {kvstore.__version__}\n"),
        ("--server=localhost:1 version", f"kvctl {kvstore.__version__}\n"),
    ],
)
def test_help_and_version_commands(line: str, output: str) -> None:
    result = run_in_process(PROGRAM.run, *line.split())
    assert (result.returncode, result.stderr) == (0, "")
    assert result.stdout.startswith(output)


def test_suggested_commands_are_valid(capsys: pytest.CaptureFixture[str]) -> None:
    parser = PROGRAM.parser()
    for word, advice in parser.replacements.items():
        with pytest.raises(SystemExit):
            parser.parse_args([*word.split(), "x"])
        assert advice in capsys.readouterr().err
        for example in re.findall(r"(?:use|and) kvctl ([^,]+)", advice):
            # Fill in a trailing placeholder: TIME or ID.
            parser.parse_args(shlex.split(re.sub(r" (TIME|ID)$", " 1", example)))
        for option in re.findall(r"use (--\S+)=", advice):
            assert option in parser.format_help()


@pytest.mark.parametrize(
    ("variable", "command"),
    [
        ("KVCTL_TIMEOUT", ["get", "k"]),
        ("KVCTL_OUTPUT", ["get", "k"]),
        ("KVCTL_CONSISTENCY", ["get", "k"]),
        ("KVCTL_DURABLE", ["put", "k", "v"]),
        ("KVCTL_TTL", ["elect", "k", "v"]),
    ],
)
def test_error_names_invalid_variable(variable: str, command: list[str]) -> None:
    result = kvctl(*command, **{variable: "never"})
    assert result.returncode == 2
    assert f"'never' from {variable} is not" in result.stderr.decode()


def test_too_long_value_is_rejected(kvd: Kvd) -> None:
    result = kvctl("put", "long", "-", server=kvd.server, stdin=bytes(kv.KV_VALUE_MAX + 1))
    assert result.returncode == 2
    assert b"longer than 1572864 bytes" in result.stderr
    assert run_ok(kvd, "put", "long", stdin=bytes(kv.KV_VALUE_MAX)) == OK
    assert run_ok(kvd, "get", "--raw", "long") == bytes(kv.KV_VALUE_MAX)


@pytest.mark.parametrize("command", ["put k v", "whoami"])
def test_tls_option_requires_encryption(kvd: Kvd, command: str) -> None:
    result = kvctl("--tls", *command.split(), server=kvd.server)
    assert (result.returncode, result.stdout) == (3, b"")
    assert b"the server offers no TLS" in result.stderr


def test_error_names_all_unreachable_servers() -> None:
    result = kvctl("--timeout=1", "get", "k", server="localhost:1,localhost:2,localhost:3")
    assert result.returncode == 3
    assert result.stderr.count(b"\n") == 1
    for port in (1, 2, 3):
        assert f"localhost:{port}" in result.stderr.decode()


def test_environment_sets_defaults(kvd: Kvd) -> None:
    variables = {
        "KVCTL_SERVER": kvd.server,
        "KVCTL_OUTPUT": "json",
        "KVCTL_NAMESPACE": "env",
        "KVCTL_TIMEOUT": "7",
    }
    assert kvctl("put", "k", "v", **variables).returncode == 0
    assert json.loads(kvctl("get", "k", **variables).stdout)["value"] == "v"
    assert kvctl("get", "k", "--namespace=", **variables).returncode == 1
    assert kvctl("get", "k", **variables | {"KVCTL_OUTPUT": "xml"}).returncode == 2
    assert kvctl("get", "k", **variables | {"KVCTL_CONSISTENCY": "none"}).returncode == 2


def test_global_options_after_command(kvd: Kvd) -> None:
    result = kvctl("put", "behind", "v", "--server", kvd.server, "-o", "json")
    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)["previous"] is None


@pytest.mark.parametrize(
    ("line", "code"), [("bogus", 2), ("put", 2), ("put k v", 3), ("health", 141)]
)
def test_failure_is_not_hidden_by_closed_pipe(line: str, code: int) -> None:
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as closed:
        words = ("--server=localhost:1", "--timeout=0.1", *line.split())
        assert run(command("kvctl"), *words, stdout=closed, stderr=closed).returncode == code


@pytest.mark.deep
def test_closed_pipe_ends_command_silently(kvd: Kvd) -> None:
    for number in range(30):
        run_ok(kvd, "--namespace=pipe", "put", f"{number}", stdin=bytes(10_000))
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as closed:
        words = (f"--server={kvd.server}", "--namespace=pipe", "get", "--prefix", "")
        result = run(command("kvctl"), *words, stdout=closed)
    assert (result.stderr, result.returncode) == ("", 141)


@pytest.mark.parametrize(
    ("shell", "code", "message"),
    [
        ("get k >/dev/full", 2, "cannot write the output: No space left on device"),
        ("get '' --prefix >/dev/full", 2, "cannot write the output: No space left on device"),
        ("get k >&-", 2, "cannot write the output: standard output is closed"),
        ("lock k true >&-", 125, "cannot write the output: standard output is closed"),
        ("--help >/dev/full", 2, "cannot write the output: No space left on device"),
        ("put k <&-", 2, "no value given"),
        ("put k - <&-", 2, "standard input is closed"),
    ],
)
def test_stream_error_is_one_line(kvd: Kvd, shell: str, code: int, message: str) -> None:
    run_ok(kvd, "put", "k", "v" * 100_000)
    result = run("/bin/sh", "-c", f"exec kvctl --server={kvd.server} {shell}")
    assert message in result.stderr
    assert (result.stderr.count("\n"), result.returncode) == (1, code)


def test_status_ignores_trailing_comma(kvd: Kvd) -> None:
    result = kvctl("status", server=f"{kvd.server},")
    assert (result.stderr, result.returncode) == (b"", 0)


@pytest.mark.parametrize(
    ("line", "original"),
    [
        ("set k v --ttl=5", "put k v --ttl=5"),
        ("--timeout 5 set rm delete", "--timeout 5 put rm delete"),
        ("delete k --prefix", "del k --prefix"),
        ("--json rm k", "-o json del k"),
        ("get --json k", "get k -o json"),
        ("member list --json", "member list -o json"),
        ("--json get k -o plain", "get k -o plain"),
        ("-o plain get k --json", "get k -o json"),
        ("export --json -o file", "-o json export -o file"),
        ("get k", "get k -o table"),
        ("lock job echo --json", "-o table lock job echo --json"),
    ],
)
def test_alias_means_the_same(line: str, original: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def parse(words: list[str]) -> dict[str, object]:
        options = PROGRAM.parser(words).parse_args(words)
        return vars(options) | {"parser": options.parser.prog}

    monkeypatch.setenv("KVCTL_OUTPUT", "table")
    assert parse(line.split()) == parse(original.split())


@pytest.mark.parametrize(("alias", "name"), [("set", "put"), ("delete", "del"), ("rm", "del")])
def test_alias_has_help_and_completion(alias: str, name: str) -> None:
    def output(*words: str) -> str:
        return run_in_process(PROGRAM.run, *words).stdout

    assert re.search(rf"\n  {name} .*also: .*{alias}", output("--help"))
    assert output("help", alias) == output(alias, "--help") == output(name, "--help")
    assert output(COMPLETE, alias).startswith(f"{alias}\t")
    assert output(COMPLETE, "--json", alias, "--") == output(COMPLETE, name, "--")
    assert output(COMPLETE, alias, "--j").startswith("--json\t")
