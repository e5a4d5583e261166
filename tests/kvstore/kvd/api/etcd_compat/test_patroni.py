"""Patroni with two PostgreSQL servers. The store holds Patroni's leader lock."""

import json
import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from tests.kvstore.cluster import ENVIRONMENT, fetch, run, started, within
from tests.kvstore.kvd.api.etcd_compat.json_calls import policy
from tests.kvstore.kvd.api.etcd_compat.nodes import ApiCluster
from tests.support.environment.network_namespaces import command
from tests.support.environment.ports import free_ports

POSTGRESQL = max(Path("/usr/lib/postgresql").glob("*/bin/postgres"), default=None)

pytestmark = [
    pytest.mark.deep("needs PostgreSQL"),
    pytest.mark.skipif(not POSTGRESQL, reason="needs PostgreSQL (Debian: postgresql)"),
    pytest.mark.skipif(not find_spec("patroni"), reason="needs patroni[etcd3] and psycopg"),
    pytest.mark.skipif(not shutil.which("unshare"), reason="needs unshare (util-linux)"),
]

TIMEOUT = 240.0
"""Timeout in seconds for each step. On a busy machine, PostgreSQL starts slowly."""

TTL, PERIOD, RETRY = 30, 2, 13
"""Patroni's `ttl`, `loop_wait` and `retry_timeout`. The last allows 13 s for a Raft election."""

PATRONI_ENVIRONMENT = ENVIRONMENT | {"PYTHONWARNINGS": "ignore"}

POLICY = f"""{policy("secret").replace("app/", "/service/")}
[[allow]]
operations = ["status"]
"""
"""Patroni has to log in. Anyone may read the status, from which the test learns the leader."""

AS_ANOTHER_USER = (
    *("unshare", "--user", "--map-user=1000", "--map-group=1000"),
    *("--ipc", "--pid", "--mount-proc", "--fork", "--kill-child"),
)
"""Command prefix for a program that refuses to run as root. Its children die with it."""


class Database:
    """A PostgreSQL server, and the Patroni process that manages it."""

    process: subprocess.Popen[Any]

    def __init__(self, directory: Path, name: str, endpoints: list[str]) -> None:
        self.name = name
        self.port, self.http_port = free_ports(2)
        self.settings = directory / f"{name}.json"
        self.log = directory / f"{name}.log"
        host = "127.0.0.1"
        settings = {
            "scope": "demo",
            "name": name,
            "restapi": {
                "listen": f"{host}:{self.http_port}",
                "connect_address": f"{host}:{self.http_port}",
            },
            "etcd3": {"hosts": endpoints, "username": "app", "password": "secret"},
            "bootstrap": {
                "dcs": {"ttl": TTL, "loop_wait": PERIOD, "retry_timeout": RETRY},
                "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, {"auth": "trust"}, "no-sync"],
            },
            "postgresql": {
                "listen": f"{host}:{self.port}",
                "connect_address": f"{host}:{self.port}",
                "data_dir": str(directory / name),
                "bin_dir": str(POSTGRESQL and POSTGRESQL.parent),
                "pgpass": str(directory / f"{name}.pgpass"),
                "pg_hba": [f"host {name} all {host}/32 trust" for name in ("all", "replication")],
                "authentication": {
                    "superuser": {"username": "postgres"},
                    "replication": {"username": "copy"},
                },
                "parameters": {
                    "unix_socket_directories": "",
                    "shared_buffers": "16MB",
                    "max_connections": 20,
                    "fsync": False,
                },
            },
        }
        self.settings.write_text(json.dumps(settings))  # Patroni reads YAML, a superset of JSON

    @contextmanager
    def running(self) -> Iterator[None]:
        arguments = (*AS_ANOTHER_USER, command("patroni"), self.settings)
        with self.log.open("wb") as log:
            streams = {"stdout": log, "stderr": log, "stdin": subprocess.DEVNULL}
            with started(*arguments, env=PATRONI_ENVIRONMENT, **streams) as self.process:
                yield

    def has_role(self, role: str) -> bool:
        """Return whether Patroni reports this role, as a load balancer would check it."""
        with suppress(OSError):
            return fetch(self.http_port, f"/{role}")[0] == 200
        return False

    def state(self) -> dict[str, Any]:
        """Return the server's status as Patroni reports it."""
        return json.loads(fetch(self.http_port, "/patroni")[1])

    def query(self, text: str) -> list[str]:
        """Return the rows that psql prints, or none if the server does not reply."""
        assert POSTGRESQL
        address = ("-h", "127.0.0.1", "-p", f"{self.port}", "-U", "postgres")
        return run(POSTGRESQL.with_name("psql"), *address, "-qAtc", text).stdout.splitlines()


def wait(databases: list[Database], condition: Any) -> None:
    """Wait for a condition. If it stays false, fail with Patroni's logs."""
    if not within(TIMEOUT, condition):
        pytest.fail("\n".join(database.log.read_text()[-3000:] for database in databases))


def test_postgresql_survives_switchover_and_failovers(cluster: ApiCluster, tmp_path: Path) -> None:
    if run(*AS_ANOTHER_USER, "true").returncode:
        pytest.skip("needs user namespaces")
    cluster.nodes[1].set_policy(POLICY)
    databases = [Database(tmp_path, name, cluster.endpoints) for name in ("one", "two")]
    with ExitStack() as stack:
        for database in databases:
            stack.enter_context(database.running())

        wait(databases, lambda: any(database.has_role("leader") for database in databases))
        first, second = sorted(databases, key=lambda database: not database.has_role("leader"))
        wait(databases, lambda: second.has_role("replica"))
        first.query("create table t (n int); insert into t values (1)")
        wait(databases, lambda: second.query("select n from t") == ["1"])

        before = first.state()
        old_leader = cluster.leader()
        cluster.nodes[old_leader].kill()
        cluster.wait_for_successor(old_leader)
        restart_time = time.time() + 1
        wait(
            databases,
            lambda: all(database.state()["dcs_last_seen"] > restart_time for database in databases),
        )
        after = first.state()
        for field in ("role", "timeline", "postmaster_start_time"):
            assert after[field] == before[field]

        options = ("--leader", first.name, "--candidate", second.name, "--force")
        switchover = (command("patronictl"), "-c", first.settings, "switchover", "demo", *options)
        process = run(*switchover, env=PATRONI_ENVIRONMENT, timeout=TIMEOUT)
        assert "Successfully switched over" in process.stdout, process
        wait(databases, lambda: second.has_role("leader") and first.has_role("replica"))
        second.query("insert into t values (2)")
        wait(databases, lambda: first.query("select n from t") == ["1", "2"])

        second.process.kill()  # this also kills PostgreSQL
        insert = "insert into t values (3) returning n"  # fails until `first` is promoted
        wait(databases, lambda: first.query(insert) == ["3"])
        assert first.query("select n from t") == ["1", "2", "3"]
