"""Hints for users who look for keys with a pattern or a directory, or name only a port."""

import shlex
from collections.abc import Iterator

import pytest

import kvstore
from kvstore.client.admin import Admin
from kvstore.kvctl.main import PROGRAM
from tests.kvstore.client.fake_cluster import Cluster
from tests.kvstore.cluster import kvctl
from tests.support.environment.network_namespaces import run_in_process

PREFIX = "for all keys that begin with 'config/', use get --prefix config/"
WILDCARD = f"* is not a wildcard; {PREFIX}"
REVERSED = "the range is empty: 'a' sorts before 'z'; swap them, or get each key alone"


@pytest.fixture(scope="module")
def servers() -> Iterator[str]:
    with Cluster() as cluster:
        with kvstore.connect(cluster.servers, timeout=60) as store:
            for key in ("config/colour", "star*", "slash/"):
                store.put(key, "v")
        yield cluster.servers


@pytest.mark.parametrize(
    ("line", "code", "output", "message"),
    [
        ("get config/", 1, "", f"no such key; {PREFIX}"),
        ("get config/*", 1, "", f"no such key; {WILDCARD}"),
        ("get config/ --count", 0, "0\n", PREFIX),
        ("get config/* --prefix", 0, "", WILDCARD),
        ("get config/*.pem --prefix -o json", 0, "[]\n", WILDCARD),
        ("ls config/*", 0, "", WILDCARD),
        ("ls config/* -o json", 0, "[]\n", WILDCARD),
        ("get z a", 0, "", REVERSED),
        ("get z a --count", 0, "0\n", REVERSED),
        # These find their keys, or are what the user meant.
        ("get star*", 0, "v\n", ""),
        ("get slash/", 0, "v\n", ""),
        ("get star* --count", 0, "1\n", ""),
        ("get star* --prefix", 0, "star*\nv\n", ""),
        ("ls star*", 0, "star*\n", ""),
        ("get absent", 1, "", "no such key"),
        ("ttl absent/", 1, "", "no such key"),
        ("get absent/ --prefix", 0, "", ""),
        ("ls absent/", 0, "", ""),
        ("get a/ b/", 0, "", ""),
        ("get z ''", 0, "", ""),
    ],
)
def test_empty_result_gets_a_hint(
    servers: str, line: str, code: int, output: str, message: str
) -> None:
    result = kvctl(*shlex.split(line), server=servers)  # a plain `get` takes the shortcut
    assert (result.returncode, result.stdout.decode()) == (code, output)
    assert result.stderr.decode() == (message and f"kvctl: {message}\n")


@pytest.mark.parametrize(
    ("key", "quoted"),
    [("*", "''"), ("$(x) y/", "'$(x) y/'"), ("-k/", "-- -k/"), ("\033\n/", r"'\x1b\n/'")],
)
def test_hint_quotes_the_key(servers: str, key: str, quoted: str) -> None:
    errors = run_in_process(PROGRAM.run, f"--server={servers}", "get", "--", key).stderr
    assert errors.endswith(f"use get --prefix {quoted}\n")
    assert errors[:-1].isprintable()


@pytest.mark.parametrize("text", ["9002", "localhost:1, 9002"])
def test_port_alone_is_explained(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    advice = "'9002': the host is missing; write localhost:9002"
    monkeypatch.setenv("KVCTL_SERVER", text)
    for words in ("get k", "status", "member list"):
        for option in ([], [f"--server={text}"]):
            result = run_in_process(PROGRAM.run, *option, *words.split())
            assert (result.returncode, result.stdout, advice in result.stderr) == (2, "", True)
    for connect in (kvstore.connect, kvstore.connect_async):
        for argument in (None, text, text.split(",")):
            with pytest.raises(kvstore.InvalidRequestError, match=advice):
                connect(argument)
    with pytest.raises(kvstore.InvalidRequestError, match=advice):
        Admin(text)
