"""kvd with its data in a real etcd, as users and operators see it."""

import asyncio
import json
import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd.engine.etcd.engine import FIRST_PAGE_ITEMS
from kvstore.kvd.server.options import parse
from tests.kvstore.changes import delete_op, put_op, range_op, single, txn_op
from tests.kvstore.cluster import fetch, kvctl, run_in_threads, within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, StartEtcd
from tests.kvstore.kvd.service.calls import arguments
from tests.support.environment.certificates import authority
from tests.support.environment.ports import free_ports


@pytest.fixture(scope="module")
def node(etcd: EtcdCluster) -> Iterator[EtcdKvd]:
    with EtcdKvd(etcd, f"--http-port={free_ports(1)[0]}") as node:
        yield node


def test_nodes_share_keys_with_etcdctl(etcd: EtcdCluster, node: EtcdKvd) -> None:
    put = node.ctl("put", "mykey", "Hello World").decode()
    assert re.fullmatch(r"OK \(replicated by etcd, revision \d+\)\n", put)
    assert etcd.ctl("get", "/kv/mykey") == "/kv/mykey\nHello World\n"
    etcd.ctl("put", "/kv/other", "from etcdctl")
    with EtcdKvd(etcd, "--id=2") as other:
        assert other.ctl("get", "mykey") == b"Hello World\n"
        assert other.ctl("get", "other") == b"from etcdctl\n"
        assert other.output[0] == f"kvd: node 2, data in etcd at {', '.join(etcd.endpoints)}"
    assert node.properties()["engine"].startswith("etcd 3.")


def test_idle_node_shows_revision(etcd: EtcdCluster, node: EtcdKvd) -> None:
    etcd.ctl("put", "/other/program", "1")
    revision = etcd.revision()
    assert within(60, lambda: node.status_reply().header.revision >= revision)


def test_other_prefix_is_other_cluster(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with EtcdKvd(etcd, "--prefix=/shop/") as shop:
        cluster_id = shop.status_reply().header.cluster_id
        with kvstore.connect(shop.server, cluster_id=cluster_id) as store:
            store.put("stock", "17")
        for command in "status", "health":
            result = kvctl("--timeout=60", command, server=f"{node.server},{shop.server}")
            assert b"belong to different clusters" in result.stderr
    with (
        kvstore.connect(node.server, cluster_id=cluster_id) as store,
        pytest.raises(errors.WrongClusterError),
    ):
        store.get("stock")


def test_status_omits_unknown_numbers(node: EtcdKvd) -> None:
    (status,) = json.loads(node.ctl("status", "-o", "json"))
    for name in ("role", "leader_address", "keys", "log_bytes", "commit_index"):
        assert status[name] is None
    assert b"None" not in node.ctl("status", "-v")


def test_node_has_no_role(node: EtcdKvd) -> None:
    assert b"leader" not in node.ctl("status")
    _, metrics = fetch(int(node.options[0].removeprefix("--http-port=")), "/metrics")
    assert re.findall(r"^kvd_\w*(?:leader|voter).*", metrics, re.MULTILINE) == [
        "kvd_has_leader 1.0"
    ]


def test_lease_ends_with_its_last_key(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with kvstore.connect(node.server, timeout=60) as store:

        def leases() -> set[int]:
            return {info.lease for info in store.leases()}

        old_leases = leases()
        # These must stay: one whose id etcd has chosen, and one that never had a key.
        foreign_lease = int(etcd.ctl("lease", "grant", "600").split()[1], 16)
        store.put("ttl/replaced", "1", lease=foreign_lease)
        new_lease = store.lease_grant(600, lease=LEASE_OF_KEYS).lease
        txn = store.txn().when("ttl/missing", mod_revision=1)
        txn.then.put("ttl/missing", "1", lease=new_lease)
        txn.commit()

        store.update(["ttl/first", "ttl/second"], lambda *_: ["1", "2"], ttl=600)
        store.delete("ttl/first")
        for key in "replaced", "replaced", "permanent", "deleted/1", "deleted/2", "foreign":
            store.put(f"ttl/{key}", "1", ttl=600)
        for _ in range(2):
            store.update("ttl/updated", lambda _: "1", ttl=600)
        store.put("ttl/permanent", "2")
        store.delete(prefix="ttl/deleted/")
        etcd.ctl("del", "/kv/ttl/foreign")

        used_leases = {item.lease for item in store.range(prefix="ttl/") if item.lease}
        assert len(used_leases) == 3
        expected = used_leases | {foreign_lease, new_lease}
        assert within(60, lambda: leases() - old_leases == expected)


@pytest.mark.deep
def test_large_values_need_little_memory(etcd: EtcdCluster) -> None:
    keys = [f"huge/{number}" for number in range(64)]

    async def get_all(server: str) -> list[kvstore.Item | None]:
        async with kvstore.connect_async(server, timeout=60) as store:
            return await asyncio.gather(*map(store.get, keys))

    with EtcdKvd(etcd) as node, kvstore.connect(node.server, timeout=60) as store:
        for key in keys:
            store.put(key, bytes(1_000_000))
        assert [item.key.decode() for item in store.range(prefix="huge/")] == sorted(keys)
        assert [item and item.key.decode() for item in asyncio.run(get_all(node.server))] == keys
        status = Path(f"/proc/{node.process.pid}/status").read_text()
        (peak_kib,) = re.findall(r"VmHWM:\s+(\d+) kB", status)
        assert int(peak_kib) < 200 << 10
        store.delete(prefix="huge/")


def test_concurrent_gets_share_transactions(etcd: EtcdCluster, node: EtcdKvd) -> None:
    def read() -> None:
        with kvstore.connect(node.server) as store:
            for _ in range(50):
                assert store.get("shared").value == b"1"

    node.ctl("put", "shared", "1")
    transactions = r'grpc_server_handled_total{grpc_code="OK",grpc_method="Txn",.*}'
    count_before = etcd.metric(transactions)
    run_in_threads(*[read] * 20)
    count = etcd.metric(transactions) - count_before
    assert count < 20 * 50


def test_pages_are_limited_by_size(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with kvstore.connect(node.server) as store:
        for number in range(10):
            store.put(f"large/{number}", bytes(1_000_000))
        with node.calls() as client:
            page = client.KV_RANGE(arguments("KV_RANGE")).result.ok
        assert sum(len(item.value) for item in page.items) <= kv.KV_REPLY_MAX
        assert page.more
        assert len(list(store.range(prefix="large/"))) == 10
        store.delete(prefix="large/")
        etcd.ctl("put", "/kv/long-key", "1")
        etcd.ctl("put", f"/kv/{'k' * (kv.KV_KEY_MAX + 1)}", "1")
        with pytest.raises(errors.SizeLimitError, match="read it with etcdctl"):
            list(store.range(prefix="k"))
        store.delete(prefix="k")


def test_each_range_begins_with_small_page(node: EtcdKvd) -> None:
    """The items of an earlier range say nothing about the size of these."""
    first_page = range_op(kv.kv_key_range(kv.KV_PREFIX, b"small/", b""))
    with kvstore.connect(node.server) as store, node.calls() as client:
        for batch in range(2):
            txn = store.txn()
            for number in range(100):
                txn.then.put(f"small/{batch}/{number}", "1")
            txn.commit()
        for _ in range(2):
            page = client.KV_RANGE(arguments("KV_RANGE", range=first_page)).result.ok
            assert len(page.items) == FIRST_PAGE_ITEMS
            next_page = range_op(first_page.keys, page=page.next)
            page = client.KV_RANGE(arguments("KV_RANGE", range=next_page)).result.ok
            assert len(page.items) == 200 - FIRST_PAGE_ITEMS
        store.delete(prefix="small/")


@pytest.mark.parametrize("want", [kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS])
@pytest.mark.parametrize(("key_size", "page_items"), [(10, 1200), (1100, 1000)])
def test_only_small_items_get_long_pages(
    node: EtcdKvd, want: int, key_size: int, page_items: int
) -> None:
    keys = kv.kv_key_range(kv.KV_PREFIX, b"many/", b"")
    with kvstore.connect(node.server, timeout=60) as store, node.calls() as client:
        for batch in range(13):
            txn = store.txn()
            for number in range(100 if batch else 10):
                txn.then.put(f"many/{batch}/{number}".ljust(key_size), "1")
            txn.commit()
        op = range_op(keys, want=want, limit=10)
        page = client.KV_RANGE(arguments("KV_RANGE", range=op)).result.ok
        op = range_op(keys, want=want, page=page.next)
        page = client.KV_RANGE(arguments("KV_RANGE", range=op)).result.ok
        store.delete(prefix="many/")
    assert len(page.items) == page_items


def test_change_with_too_large_result_is_reported(etcd: EtcdCluster, node: EtcdKvd) -> None:
    etcd.ctl("put", f"/kv/{'k' * (kv.KV_KEY_MAX + 1)}", "1")
    with kvstore.connect(node.server) as store:
        for number in range(5):  # together, they exceed KV_REPLY_MAX
            store.put(f"large/{number}", bytes(1_000_000))
        for prefix in ("kkk", "large/"):
            with pytest.raises(errors.SizeLimitError, match="; the change was made") as excinfo:
                store.delete(prefix=prefix, previous=True)
            assert excinfo.value.may_have_executed
            assert not list(store.range(prefix=prefix))


def test_huge_result_of_transaction_is_not_read(node: EtcdKvd) -> None:
    reads = txn_op(*[range_op(single(b"huge"))] * 100)
    with node.calls() as client:
        client.KV_PUT(arguments("KV_PUT", put=put_op(b"huge", bytes(1_000_000))))
        result = client.KV_TXN(arguments("KV_TXN", txn=reads)).result
        client.KV_DELETE(arguments("KV_DELETE", deletion=delete_op(single(b"huge"))))
    assert (result.code, result.error.executed) == (kv.KV_TOO_LARGE, kv.KV_EXECUTED_NO)
    assert "the result from etcd is over" in result.error.message


def test_value_above_the_request_limit_of_etcd_is_rejected(node: EtcdKvd) -> None:
    with kvstore.connect(node.server) as store:
        with pytest.raises(errors.SizeLimitError, match="higher --max-request-bytes") as excinfo:
            store.put("largest", bytes(kv.KV_VALUE_MAX))
        assert not excinfo.value.may_have_executed
        store.put("largest", bytes(kv.KV_VALUE_MAX - 1000))
        store.delete("largest")


def test_transaction_result_is_limited(node: EtcdKvd) -> None:
    with kvstore.connect(node.server) as store:
        store.put("huge", bytes(1_000_000))
        txn = store.txn()
        for _ in range(5):  # together, they exceed KV_REPLY_MAX
            txn.then.get("huge")
        with pytest.raises(errors.SizeLimitError, match=r"result is over \d+ bytes") as excinfo:
            txn.commit()
        assert not excinfo.value.may_have_executed
        txn.then.delete("huge")
        with pytest.raises(errors.SizeLimitError, match="; the change was made") as excinfo:
            txn.commit()
        assert excinfo.value.may_have_executed
        assert not list(store.range(prefix="huge"))


def test_lease_with_foreign_key_is_not_revoked(etcd: EtcdCluster, node: EtcdKvd) -> None:
    with kvstore.connect(node.server) as store:
        lease = store.lease_grant(600).lease
        for key in ("/kv/leased", "/kv~/team/leased", "/kv2/leased"):
            etcd.ctl("put", key, "1", f"--lease={lease:x}")
        with pytest.raises(errors.PermissionDeniedError, match="keys outside of kvd's --prefix"):
            store.lease_revoke(lease)
        assert etcd.ctl("del", "/kv2/leased") == "1\n"
        assert store.lease_revoke(lease).deleted == 2


def test_too_high_lease_id_is_rejected(node: EtcdKvd) -> None:
    highest = 2**63 - 1
    with kvstore.connect(node.server) as store:
        store.lease_grant(600, lease=highest)
        with pytest.raises(errors.InvalidRequestError, match="too high for etcd"):
            store.lease_grant(600, lease=highest + 1)
        for call in (partial(store.put, "leased", "1"), store.lease_keepalive, store.lease_revoke):
            with pytest.raises(errors.LeaseNotFoundError, match="too high for etcd"):
                call(lease=highest + 1)
        store.lease_revoke(highest)


def test_namespace_list_skips_foreign_keys(etcd: EtcdCluster, node: EtcdKvd) -> None:
    for key in ("/x", "a%3Ab/x", "a:b/x", "b", "b/x", "c", "d/x"):
        etcd.ctl("put", f"/kv~/{key}", "1")
    with node.calls() as client:
        arg = arguments("KV_RANGE", range=range_op(want=kv.KV_WANT_NAMESPACES))
        page = client.KV_RANGE(arg).result.ok
    etcd.ctl("del", "--prefix", "/kv~/")
    assert ([item.key for item in page.items], page.more) == ([b"a:b", b"b", b"d"], False)


@pytest.mark.deep
def test_nodes_follow_one_policy(etcd_cluster: StartEtcd, tmp_path: Path) -> None:
    (file := tmp_path / "policy").write_text('[[allow]]\noperations = ["read", "status"]\n')
    etcd, option = etcd_cluster(), f"--initial-policy={file}"
    with EtcdKvd(etcd, option) as first, EtcdKvd(etcd, f"{option}.deleted") as second:
        assert any("--initial-policy is ignored" in line for line in second.output)
        # kvctl ends with 1 if the key does not exist, and with 4 if the policy forbids the call.
        for node in (first, second):
            assert kvctl("get", "k", server=node.server).returncode == 1
            assert kvctl("put", "k", "v", server=node.server).returncode == 4
        first.set_policy('[[allow]]\noperations = ["write", "status"]\n')
        assert kvctl("get", "k", server=first.server).returncode == 4
        assert within(10, lambda: kvctl("get", "k", server=second.server).returncode == 4)
        for node in (first, second):
            assert kvctl("put", "k", "v", server=node.server).returncode == 0


@pytest.mark.deep
def test_node_waits_for_etcd(etcd_cluster: StartEtcd) -> None:
    etcd = etcd_cluster()
    etcd.kill(0)
    with EtcdKvd(etcd).launched() as node:
        node.wait_for(f"waiting for etcd: etcd cannot answer: {etcd.endpoints[0]} ")
        result = kvctl("--timeout=3", "get", "k", server=node.server)
        assert b"node 1 is still starting: waiting for etcd" in result.stderr
        etcd.restart(0)
        node.wait_until_ready()
        node.ctl("put", "k", "v")
        etcd.kill(0)
        assert kvctl("--timeout=1", "get", "k", server=node.server).returncode == 3  # unavailable
        assert within(60, lambda: "cannot answer" in node.properties().get("etcd_warning", ""))
        etcd.restart(0)
        assert node.ctl("get", "k") == b"v\n"


@pytest.mark.deep
def test_lost_quorum_is_reported(etcd_cluster: StartEtcd) -> None:
    etcd = etcd_cluster(members=3)
    (http_port,) = free_ports(1)

    def page_shows(*problems: str) -> bool:
        data = json.loads(fetch(http_port, "/status.json")[1])
        assert (data["leader"], data["etcd_endpoints"]) == (None, list(etcd.endpoints))
        messages = [row["message"] for row in data["problems"] if row["kind"] == "no_leader"]
        has_rate = data["writes_per_second"] is not None
        return messages == list(problems) and has_rate == (not problems)

    with EtcdKvd(etcd, f"--http-port={http_port}").launched() as node:
        node.wait_until_ready()
        node.ctl("put", "k", "v")
        assert within(60, page_shows)
        down = etcd.followers()
        for member in down:
            etcd.kill(member)
        assert within(60, lambda: not node.status().leader.id)
        reasons = [f"{etcd.endpoints[member]} (Connection refused)".encode() for member in down]

        def has_reasons() -> bool:
            result = kvctl("--timeout=5", "put", "k", "v", server=node.server)
            assert result.returncode == 3  # unavailable
            return all(reason in result.stderr for reason in reasons)

        # A health check can end an attempt to connect before that is refused.
        assert within(60, has_reasons)
        assert node.ctl("get", "k", "--consistency=serializable") == b"v\n"
        problem = "etcd has no quorum, or does not reply: writes and most reads fail."
        assert within(60, lambda: page_shows(problem))


@pytest.mark.deep
def test_operators_see_etcd(etcd_cluster: StartEtcd, tmp_path: Path) -> None:
    etcd = etcd_cluster(members=3)
    with EtcdKvd(etcd) as node:
        node.ctl("put", "k", "v")

        def members() -> list[dict[str, Any]]:
            return json.loads(node.ctl("member", "list", "-o", "json"))["members"]  # type: ignore[no-any-return]

        assert within(60, lambda: all(member["reachable"] for member in members()))
        assert sorted(member["address"] for member in members()) == sorted(etcd.endpoints)
        assert sum(member["leader"] for member in members()) == 1
        assert json.loads(node.ctl("hash", "-o", "json"))["verdict"] == "equal"
        leader = etcd.leader()
        node.ctl("move-leader")
        assert within(60, lambda: etcd.leader() != leader)

        backup = tmp_path / "backup"
        for _ in range(2):
            node.ctl("snapshot", "save", str(backup))
        status = json.loads(etcd.ctl("snapshot", "status", str(backup), "-w", "json"))
        assert status["totalKey"] >= 1
        for words in (("add", "localhost:1"), ("remove", "7"), ("promote", "7")):
            result = kvctl("member", *words, server=node.server)
            assert result.returncode != 0
            assert b"use etcdctl member add, promote or remove" in result.stderr
        etcd.kill(stopped := etcd.followers()[0])
        (database,) = tmp_path.rglob(f"m{stopped}/member/snap/db")
        content = database.read_bytes()
        result = kvctl("snapshot", "save", str(database), server=node.server)
        assert b"exists, and is not a snapshot" in result.stderr
        assert database.read_bytes() == content
        result = kvctl("--timeout=5", "hash", server=node.server)
        assert result.returncode != 0
        assert b"Connection refused" in result.stderr
        # The node may have asked etcd for its status in the middle of the leadership transfer.
        warnings = {line.removeprefix("kvd: WARNING: ") for line in node.stop().splitlines()}
        # The killed member may have served its watches.
        warnings = {text for text in warnings if not text.startswith("cannot watch ")}
        assert warnings <= {"etcd has no leader", "etcd works again"}
        assert node.process.returncode == 0


@pytest.mark.deep
def test_login_file(etcd_cluster: StartEtcd, tmp_path: Path) -> None:
    etcd = etcd_cluster(user="kvd", authority=authority())
    tls, login = authority().client, tmp_path / "login"
    certificates = f'tls-ca = "{tls.ca}"\ntls-cert = "{tls.cert}"\ntls-key = "{tls.key}"\n'
    for password, is_right in (("wrong", False), ("secret", True)):
        login.write_text(f'{certificates}user = "kvd"\npassword = "{password}"\n')
        node = EtcdKvd(etcd, f"--etcd-login={login}")
        if is_right:
            with node:
                node.ctl("put", "k", "v")
                assert "etcd_warning" not in node.properties()  # it has read /metrics with TLS
        else:
            code, message = node.run_to_exit()
            assert (code, "authentication failed" in message) == (1, True)


def test_full_etcd_has_alarm(etcd_cluster: StartEtcd) -> None:
    etcd = etcd_cluster("--quota-backend-bytes=65536")
    etcd.ctl("put", "/kv/k", "v")
    with pytest.raises(AssertionError, match="database space exceeded"):
        etcd.ctl("put", "/kv/large", 65536 * "v")
    with EtcdKvd(etcd).launched() as node:
        node.wait_until_ready()
        assert node.ctl("get", "k") == b"v\n"
        (alarm,) = node.status().alarms
        assert (alarm.kind, "etcdctl alarm list" in alarm.message) == (kv.KV_ALARM_NO_SPACE, True)
        assert b"alarm disarm" in kvctl("put", "k", "w", server=node.server).stderr


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--peers=localhost:9002", "start more nodes with the same --engine"),
        ("--data-dir=/data", "etcd keeps the data"),
        ("--auto-compaction=5m", "--auto-compaction-retention"),
        ("--prefix=kv", "use a name that ends with /"),
        ("--prefix=", "use a name that ends with /"),
        ("--prefix=/kv~/", "~/ is reserved for namespaces"),
        ("--etcd-login=/nowhere", "--etcd-login=/nowhere: No such file"),
        ("--etcd-login=me:secret", "kvd: --etcd-login must name a TOML file: No such"),
        ("--engine=etcd://", "use etcd://HOST:PORT"),
        ("--engine=etcd://me:secret@a", 'kvd: --engine cannot contain "@"; give'),
        ("--engine=http://a", "use etcd://HOST:PORT"),
        ("--engine=etcd://a,2380", "a port is missing"),
        ("--engine=etcd://fe80::abcd", "an IPv6 address needs brackets"),
        ("--engine=etcd://a,:1", "is not HOST:PORT"),
        ("--engine=etcd://http://a:1", "leave out http://"),
        ("--engine=etcd://a,https://b:1", "leave out https://; for TLS, use --etcd-login"),
    ],
)
def test_unsupported_options_are_rejected(
    option: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit) as excinfo:
        parse(["--engine=etcd://a", option])
    assert excinfo.value.code == 2
    (line,) = capsys.readouterr().err.splitlines()
    assert message in line


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("user", "login: "),  # not valid TOML
        ("users = 'me'", "unknown field `users`"),
        ("user = 'me'", "set both user and password, or neither"),
        ("user = 'me'\npassword = 'x'", "a:2379: a password needs TLS"),
        ("tls-cert = 'x'", "tls-cert and tls-key need tls-ca"),
        ("tls-ca = 'none'", "tls-ca: cannot read "),
    ],
)
def test_invalid_login_is_rejected(
    text: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (file := tmp_path / "login").write_text(text)
    with pytest.raises(SystemExit):
        parse(["--engine=etcd://a", f"--etcd-login={file}"])
    assert message in capsys.readouterr().err


def test_endpoints_have_default_port() -> None:
    options = parse(["--engine=etcd://a,b:1,[::1]:2,[::1]", "--prefix=/app/"])
    assert options.etcd is not None
    assert options.etcd.endpoints == ("a:2379", "b:1", "[::1]:2", "[::1]:2379")
    assert options.etcd.prefix == "/app/"
