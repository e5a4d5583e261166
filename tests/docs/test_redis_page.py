"""The page for users of Redis, whose commands must print what those of Redis print."""

import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import (
    AWKWARD_KEYS,
    PATH,
    Terminal,
    blocks,
    page,
    run,
    section,
)
from tests.kvstore.cluster import ENVIRONMENT, Kvd, python, started, within
from tests.support.environment.ports import free_ports

REDIS = page("redis")


@pytest.fixture
def redis_port() -> Iterator[int]:
    """Yield the port of a Redis server."""
    if shutil.which("redis-server") is None:
        pytest.skip("needs redis-server")
    (port,) = free_ports(1)
    words = ("redis-server", "--port", str(port), "--save", "", "--bind", "127.0.0.1")
    with started(*words, stdout=subprocess.DEVNULL):
        assert within(60, lambda: run("redis-cli", "-p", str(port), "PING").stdout == "PONG\n")
        yield port


@pytest.fixture
def shell(tmp_path: Path, redis_port: int) -> Iterator[Terminal]:
    """Yield a shell whose redis-cli and kvctl talk to private test servers."""
    with Kvd(tmp_path / "node") as node:
        redis_cli = tmp_path / "redis-cli"
        redis_cli.write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} -p {redis_port} "$@"\n')
        redis_cli.chmod(0o755)
        environment = ENVIRONMENT | {"KVCTL_SERVER": node.server, "PATH": f"{tmp_path}:{PATH}"}
        with Terminal(["env", f"--chdir={tmp_path}", "bash"], environment) as terminal:
            yield terminal


@pytest.mark.deep
def test_table_of_redis_commands(shell: Terminal) -> None:
    rows = r"^\| [^|]+ \| `(redis-cli [^`]+)` \| `(kvctl [^`]+)` \|$"
    *pairs, (subscribe, watch), (publish, put) = re.findall(rows, REDIS, re.MULTILINE)
    assert len(pairs) == 8
    for redis_command, kvctl_command in pairs:
        _, expected = shell.type(redis_command)
        _, output = shell.type(kvctl_command)
        plain = [line.removesuffix(" (replicated to 1 node)") for line in output]
        assert sorted(plain) == sorted(expected), kvctl_command
        assert output, kvctl_command
    for wait, send in ((subscribe, publish), (watch, put)):
        # The subscriber may not be ready when the first message is sent.
        send_until_received = f"for _ in {{1..100}}; do {send}; grep hello received && break; done"
        shell.type(f"{wait} > received & {send_until_received}; kill $!")
        _, received = shell.type("cat received")
        assert received[-1] == "hello"
    shell.type("kvctl put colour blue")
    assert shell.type("kvctl put colour --ignore-value --ttl 60")[0] == 0


@pytest.mark.deep
def test_table_of_redis_py_calls(tmp_path: Path, redis_port: int) -> None:
    redis = pytest.importorskip("redis", reason="needs redis-py")
    pairs = re.findall(r"^\| `(r\.[^`]+)` \| `([^`]+)`", REDIS, re.MULTILINE)
    assert len(pairs) == 9
    with (
        redis.Redis(port=redis_port) as old,
        Kvd(tmp_path) as node,
        kvstore.connect(node.server) as new,
    ):
        for redis_call, store_call in pairs:
            expected = eval(redis_call, {"r": old})  # noqa: S307
            result = eval(store_call, {"store": new})  # noqa: S307
            assert isinstance(result, kvstore.PutResult) or result == expected, store_call
            items = {item.key: (item.value, item.lease != 0) for item in new.range(prefix="")}
            assert items == {key: (old.get(key), old.ttl(key) > 0) for key in old.scan_iter()}


@pytest.mark.deep
def test_redis_py_and_store_print_the_same(tmp_path: Path, redis_port: int) -> None:
    pytest.importorskip("redis", reason="needs redis-py")
    (program,) = blocks(section(REDIS, "## From redis-py"), "python")
    program = program.replace("Redis()", f"Redis(port={redis_port})")
    with Kvd(tmp_path) as node:
        result = python(program.replace("localhost:9001", node.server))
    assert (result.returncode, result.stderr) == (0, "")
    lines = result.stdout.splitlines()
    assert lines[::2] == lines[1::2] == re.findall(r"^# -> (.*)$", program, re.MULTILINE)


DELETE_BEFORE_GET = """\
import redis

def get(self, key, get=redis.Redis.get):
    if key == b"deleted":  # by an application that is still running
        self.delete(key)
    return get(self, key)

redis.Redis.get = get
"""


@pytest.mark.deep
def test_migration_from_redis(tmp_path: Path, redis_port: int) -> None:
    redis = pytest.importorskip("redis", reason="needs redis-py")
    values = {
        b"plain": b"a value",
        b'a "quoted", key': b"two\nlines",
        b"empty": b"",
    } | dict.fromkeys(AWKWARD_KEYS, b"\0")
    with redis.Redis(port=redis_port) as old:
        for key, value in values.items():
            old.set(key, value)
        old.set("expires", "x", ex=60)
        old.rpush("list", "a", "b")
        old.set("deleted", "x")
    (copy,) = blocks(section(REDIS, "## Copy the data"), "python")
    copy = DELETE_BEFORE_GET + copy.replace("Redis()", f"Redis(port={redis_port})")
    with Kvd(tmp_path) as node, kvstore.connect(node.server) as new:
        result = python(copy.replace("localhost:9001", node.server))
        assert (result.returncode, result.stderr) == (0, "")
        assert {item.key: item.value for item in new.range(prefix="")} == values
