"""Watches and hot keys of real nodes, on the system's etcd and on one that reports its progress."""

import asyncio
import grp
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.client import TXN, EtcdClient
from tests.kvstore.cluster import run_in_threads, within
from tests.kvstore.kvd.api.etcd_compat.against_etcd.stores import NO_ETCD, find_etcd
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.kvstore.kvd.engine.etcd.fake_client import soon

TIMEOUT = 60.0
QUICK_START = "--heartbeat-interval=10", "--election-timeout=100"


@pytest.fixture(scope="module", params=["system", "new"])
def etcd(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[EtcdCluster]:
    executable = (find_etcd() or pytest.skip(NO_ETCD)) if request.param == "new" else ""
    with EtcdCluster(tmp_path_factory.mktemp("etcd"), *QUICK_START, executable=executable) as etcd:
        yield etcd


@pytest.fixture(scope="module")
def node(etcd: EtcdCluster) -> Iterator[EtcdKvd]:
    with EtcdKvd(etcd) as node:
        yield node


def is_hit(store: kvstore.CachedStore, key: str, value: bytes | None, max_age: float = 1.0) -> bool:
    """Return True if a get finds this value in the shared memory."""
    hits = store.cache.hits
    item = store.get(key, consistency="serializable", max_age=max_age)
    return store.cache.hits > hits and (item and item.value) == value


def test_value_is_received_once(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with kvstore.connect(node.server, timeout=TIMEOUT) as store:
        watches = [store.watch(prefix="big"[: 1 + number % 3]) for number in range(20)]
        assert within(TIMEOUT, lambda: etcd.metric("etcd_debugging_mvcc_watcher_total") >= 2)
        sent = etcd.metric("etcd_network_client_grpc_sent_bytes_total")
        store.put("big", b"x" * 500_000)
        run_in_threads(*(watch.__next__ for watch in watches))
        assert etcd.metric("etcd_network_client_grpc_sent_bytes_total") - sent < 1_200_000


def test_quiet_watch_survives_compaction_and_restart(etcd: EtcdCluster) -> None:
    with (
        EtcdKvd(etcd) as node,
        kvstore.connect(node.server, timeout=TIMEOUT) as store,
        store.watch("quiet") as watch,
    ):
        revision = max(store.put("busy", "x").revision for _ in range(3))
        assert within(TIMEOUT, lambda: not watch.poll(0.05) and watch.revision > revision)
        store.compact(revision)
        node.stop()
        node.start()
        store.put("quiet", "news")
        assert next(watch).item.value == b"news"


@pytest.mark.needs("hot keys")
def test_other_programs_delay_only_old_etcd(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with kvstore.connect(node.server, local_cache=True) as store, store.watch("quiet") as watch:
        assert within(TIMEOUT, lambda: is_hit(store, "absent", None))
        etcd.ctl("put", "/other", "x")
        version = node.properties()["engine"].removeprefix("etcd ")
        if tuple(map(int, version.split("."))) < (3, 4, 25) or version == "3.5.1":
            assert "upgrade to" in node.properties()["etcd_limitation"]
            assert within(TIMEOUT, lambda: not is_hit(store, "absent", None, max_age=0.2))
            assert not watch.poll(0)
        else:
            assert "etcd_limitation" not in node.properties()
            revision = etcd.revision()
            assert within(TIMEOUT, lambda: not watch.poll(0) and watch.revision > revision)
            reader = store.cache.reader
            assert reader is not None
            assert within(TIMEOUT, lambda: reader.applied_revision() == revision)


@pytest.mark.parametrize("namespace", ["", "a/b"])
@pytest.mark.needs("hot keys")
def test_hot_key_follows_changes(node: EtcdKvd, namespace: str) -> None:
    with (
        kvstore.connect(node.server, namespace=namespace, local_cache=True) as store,
        kvstore.connect(node.server, namespace=namespace) as writer,
    ):
        for value in (b"1", b"2"):
            writer.put("hot", value)
            assert within(TIMEOUT, lambda value=value: is_hit(store, "hot", value))  # type: ignore[misc]
        writer.delete("hot")
        assert within(TIMEOUT, lambda: is_hit(store, "hot", None))


@pytest.mark.needs("hot keys")
def test_calls_that_accept_an_age_do_not_reach_etcd(etcd: EtcdCluster, node: EtcdKvd) -> None:
    transactions = r'grpc_server_started_total\{grpc_method="Txn"[^}]*\}'
    with kvstore.connect(node.server) as store:
        revision = store.put("called", "1").revision
        item = store.get("called")

        def reads_no_etcd() -> bool:
            count = etcd.metric(transactions)
            assert reader.get("called", consistency="serializable", max_age=5) == item
            return etcd.metric(transactions) == count

        with kvstore.connect(node.server) as reader:
            assert within(TIMEOUT, reads_no_etcd)
            for number in range(20):
                revision = store.put("called", str(number)).revision
                newer = reader.get(
                    "called", consistency="serializable", max_age=5, min_revision=revision
                )
                assert newer is not None
                assert newer.mod_revision == revision


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_policy_holds_for_hot_keys(etcd: EtcdCluster) -> None:
    prefix, group = "--prefix=/policy/", f"--cache-group={grp.getgrgid(os.getegid()).gr_name}"
    with (
        EtcdKvd(etcd, prefix, group) as near,
        EtcdKvd(etcd, prefix) as far,
        kvstore.connect(near.server, local_cache=True) as store,
    ):
        store.put("secret", "1")
        assert within(TIMEOUT, lambda: is_hit(store, "secret", b"1"))
        far.set_policy('[[allow]]\noperations = ["write", "status"]\n')

        def is_denied() -> bool:
            try:
                store.get("secret", consistency="serializable", max_age=TIMEOUT)
            except errors.PermissionDeniedError:
                return True
            return False

        assert within(TIMEOUT, is_denied)
        assert all(is_denied() for _ in range(20))


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_restored_etcd_is_noticed(tmp_path: Path) -> None:
    with (
        EtcdCluster(tmp_path, *QUICK_START) as etcd,
        EtcdKvd(etcd).launched() as node,
        kvstore.connect(node.server, timeout=TIMEOUT, local_cache=True) as writer,
        kvstore.connect(node.server, timeout=TIMEOUT, local_cache=True) as store,
    ):
        node.wait_until_ready()
        revision = writer.put("k", "old").revision
        with etcd.frozen(0):
            shutil.copytree(tmp_path / "m0", tmp_path / "backup")
        for _ in range(3):
            writer.put("k", "lost")
        watch = store.watch("k")
        assert within(TIMEOUT, lambda: is_hit(store, "k", b"lost"))
        etcd.kill(0)
        shutil.rmtree(tmp_path / "m0")
        (tmp_path / "backup").rename(tmp_path / "m0")
        etcd.restart(0)
        with pytest.raises(errors.FutureRevisionError):
            within(TIMEOUT, lambda: watch.poll(1.0))  # the first reply may be empty
        assert within(TIMEOUT, lambda: is_hit(store, "k", b"old"))
        etcd.ctl("put", "/kv/k", "new")
        assert next(store.watch("k", revision=revision + 1)).item.value == b"new"


@pytest.mark.needs("hot keys")
def test_too_large_value_of_hot_key_hides_no_event(tmp_path: Path) -> None:
    with (
        EtcdCluster(tmp_path, *QUICK_START, f"--max-request-bytes={8 << 20}") as etcd,
        EtcdKvd(etcd) as node,
        kvstore.connect(node.server, timeout=TIMEOUT, local_cache=True) as store,
    ):
        store.put("hot", "small")
        assert within(TIMEOUT, lambda: is_hit(store, "hot", b"small"))
        request = pb.TxnRequest()
        request.success.add(request_put={"key": b"/kv/hot", "value": bytes(kv.KV_VALUE_MAX + 1)})
        request.success.add(request_put={"key": b"/kv/other", "value": b"1"})

        async def change() -> None:
            await EtcdClient(etcd.options).call(TXN, request, soon())

        with store.watch("other") as watch:
            asyncio.run(change())
            assert [event.item.value for event in watch.poll(TIMEOUT)] == [b"1"]
        assert within(TIMEOUT, lambda: is_hit(store, "other", b"1"))


@pytest.mark.deep
def test_large_responses_hide_no_event(etcd: EtcdCluster, node: EtcdKvd) -> None:
    """Both the history of the puts, and the delete, are too large for one response of etcd."""
    keys = [b"large/%d" % number for number in range(10)]
    with kvstore.connect(node.server, timeout=TIMEOUT) as store, store.watch(keys[0]) as first:
        revisions = [store.put(key, bytes(1_000_000)).revision for key in keys]
        revisions.append(store.delete(prefix="large/").revision)
        with store.watch(prefix="large/", revision=revisions[0], previous=True) as watch:
            assert [next(watch).item.key for _ in range(20)] == keys * 2
        assert [next(first).item.mod_revision for _ in range(2)] == [revisions[0], revisions[-1]]
