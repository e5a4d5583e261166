"""Nodes with the account that docs/operations/etcd.md creates, on old and new versions of etcd."""

import asyncio
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import EtcdOptions
from kvstore.kvd.engine.etcd.client import EtcdClient
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.health import EtcdMonitor
from tests.kvstore.changes import as_command, put
from tests.kvstore.cluster import kvctl, within
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import NO_ETCD, find_etcd
from tests.kvstore.kvd.engine.etcd.cluster import PAGE, EtcdCluster, EtcdKvd, program
from tests.kvstore.kvd.engine.etcd.fake_client import soon
from tests.support.environment.ports import free_ports


async def until(condition: Callable[[], bool]) -> None:
    assert await asyncio.to_thread(within, 30, condition)


@pytest.fixture(scope="module", params=["installed", "newer"])
def executable(request: pytest.FixtureRequest) -> str:
    path = program("etcd") if request.param == "installed" else find_etcd()
    return path or pytest.skip(NO_ETCD)


@pytest.fixture(scope="module")
def etcd(executable: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdCluster]:
    """Yield two members, so that they have no leader if one fails."""
    directory = tmp_path_factory.mktemp("etcd")
    with EtcdCluster(directory, members=2, user="kvd", executable=executable) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def node(etcd: EtcdCluster) -> Iterator[EtcdKvd]:
    with EtcdKvd(etcd).launched() as node:
        node.wait_until_ready()
        yield node


@pytest.mark.deep
def test_ordinary_commands_work(etcd: EtcdCluster, node: EtcdKvd) -> None:
    for command in ("put k v", "get k", "lock job true", "lease list", "health"):
        node.ctl(*command.split())
    (status,) = json.loads(node.ctl("status", "-o", "json"))
    assert status["properties"]["engine"].startswith("etcd 3.")
    assert "etcd_warning" not in status["properties"]
    assert status["data_bytes"]
    etcd.ctl("put", "/other/program", "1")
    revision = etcd.revision()
    assert within(60, lambda: node.status_reply().header.revision >= revision)

    def leaders() -> list[str]:
        members = json.loads(node.ctl("member", "list", "-o", "json"))["members"]
        return [member["address"] for member in members if member["leader"] and member["reachable"]]

    assert within(60, lambda: leaders() == [etcd.endpoints[etcd.leader()]])


def test_listed_commands_ask_for_root(etcd: EtcdCluster, node: EtcdKvd, tmp_path: Path) -> None:
    lease = etcd.ctl("lease", "grant", "600").split()[1]
    etcd.ctl("put", "/other/leased", "1", f"--lease={lease}")
    version = tuple(map(int, re.findall(r"\d+", node.properties()["engine"])))
    rows = re.findall(r"^\| `kvctl (.*)` \| (always|in newer)", PAGE.read_text(), re.MULTILINE)
    assert len(rows) == 5
    arguments = {"snapshot save": [str(tmp_path / "backup")], "compact": ["1"]}
    for command, when in rows:
        words = *command.split(), *arguments.get(command, ())
        result = kvctl("--timeout=60", *words, server=node.server)
        if result.returncode or when == "always" or version >= (3, 5, 30):
            assert result.returncode, result
            assert b"needs the role root" in result.stderr, result
    etcd.ctl("lease", "revoke", lease)


def test_prefix_without_rights_is_rejected(etcd: EtcdCluster) -> None:
    code, message = EtcdKvd(etcd, "--prefix=/other/").run_to_exit()
    assert (code, "--prefix=true readwrite /other" in message) == (1, True)


async def test_member_without_leader_still_answers(etcd: EtcdCluster) -> None:
    client = EtcdClient(replace(etcd.options, endpoints=etcd.endpoints[:1]))
    while not (await client.status(soon())).leader:  # noqa: ASYNC110 (etcd sends no event)
        await asyncio.sleep(0.1)
    with etcd.frozen(1):
        while (status := await client.status(soon())).leader:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        assert status.header.revision
    await asyncio.to_thread(etcd.wait_until_healthy)  # other tests share the cluster


@pytest.mark.deep
async def test_warning_comes_before_alarm(
    executable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.kvd.engine.etcd.health.METRICS_INTERVAL", 0.02)
    monkeypatch.setattr("kvstore.kvd.engine.etcd.engine.CHECK_INTERVAL", 0.02)
    flags = f"--quota-backend-bytes={1 << 20}", "--backend-batch-limit=1", "--election-timeout=500"
    with EtcdCluster(tmp_path, *flags, user="kvd", executable=executable) as etcd:
        engine = EtcdEngine(EtcdClient(etcd.options), "/kv/", EngineConfig(node_id=1), address="")
        await engine.start()
        try:
            while etcd.metric("etcd_mvcc_db_total_size_in_bytes") < 0.8 * (1 << 20):
                await engine.propose(as_command(put(b"k", bytes(20_000))), soon())
            await until(lambda: "etcd_warning" in engine.properties)
            assert not engine.alarms
            with pytest.raises(NodeError, match="space exceeded"):
                await engine.propose(as_command(put(b"k", bytes(300_000))), soon())
            await until(lambda: [alarm.kind for alarm in engine.alarms] == [kv.KV_ALARM_NO_SPACE])
        finally:
            await engine.stop()
        with EtcdKvd(etcd).launched() as node:
            node.wait_until_ready()
            result = kvctl("--timeout=60", "status", server=node.server)
            assert b"etcd has used over 80% of its quota of 1 MiB; compact" in result.stderr
            assert "over 80%" in node.kill()


async def test_missing_metrics_are_reported() -> None:
    health = EtcdMonitor(EtcdClient(EtcdOptions(endpoints=(f"127.0.0.1:{free_ports(1)[0]}",))))
    await health.read_metrics()
    assert health.warning.startswith("cannot tell how full etcd is")
