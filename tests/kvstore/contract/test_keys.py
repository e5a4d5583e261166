"""Reads: single keys, consistent pagination, filters, and past revisions.

All tests share one store, so each prefixes its keys with the `name` fixture: the test's name
followed by a slash.
"""

from itertools import pairwise
from pathlib import Path

import pytest

from kvstore import Store, errors
from kvstore._generated import kv
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.changes import prefix, put_op, range_op
from tests.kvstore.cluster import kvctl
from tests.kvstore.contract.conftest import Nodes
from tests.kvstore.kvd.service.calls import arguments, header

NAMESPACES = [b"", b"other", b"with/slash and \xff"]


def test_key_has_history(store: Store, name: str) -> None:
    first = store.put(name, "1").revision
    second = store.put(name, "2").revision
    item = store.get(name)
    assert item is not None
    assert (item.key, item.value, item.key_version) == (name.encode(), b"2", 2)
    assert (item.create_revision, item.mod_revision) == (first, second)
    old_item = store.get(name, revision=first)
    assert old_item is not None
    assert old_item.value == b"1"
    store.delete(name)
    assert store.get(name) is None
    store.put(name, "3")
    new_item = store.get(name)
    assert new_item is not None
    assert (new_item.key_version, new_item.create_revision > second) == (1, True)


def test_ls_yields_only_children(store: Store, name: str) -> None:
    for key in ("a", "b", "b/1", "b/2", "é/1"):
        store.put(f"{name}{key}", "")
    assert list(store.ls(name)) == ["a", "b", "b/", "é/"]
    assert list(store.ls(f"{name}b/")) == ["1", "2"]
    assert name in list(store.ls())


@pytest.mark.parametrize("key", [b"\0", b"\xff" * 20, b"a/b", b"x" * kv.KV_KEY_MAX])
def test_keys_and_values_are_any_bytes(store: Store, key: bytes) -> None:
    value = bytes(range(256))
    store.put(key, value)
    item = store.get(key)
    assert item is not None
    assert (item.key, item.value) == (key, value)
    assert store.delete(key).deleted == 1


def test_pages_have_one_revision_during_writes(store: Store, name: str) -> None:
    for number in range(20):
        store.put(f"{name}{number:02}", "old")
    values = []
    for item in store.range(prefix=name, page_size=3):
        values.append(item.value)
        store.put(f"{name}{len(values):02}", "new")
        store.delete(f"{name}{19 - len(values):02}")
    assert values == [b"old"] * 20


def test_ranges_are_sorted_filtered_and_limited(nodes: Nodes, store: Store, name: str) -> None:
    revisions = [store.put(f"{name}{key}", str(len(key))).revision for key in "cabd"]
    store.put(f"{name}a", "again")

    def keys(**fields: int) -> str:
        operation = range_op(prefix(name.encode()), **fields)
        items = nodes.read(operation).items
        return "".join(chr(item.key[-1]) for item in items)

    assert keys() == "abcd"
    assert keys(sort=kv.KV_SORT_CREATE_REVISION) == "cabd"
    assert keys(sort=kv.KV_SORT_MOD_REVISION) == "cbda"
    assert keys(limit=2) == "ab"
    assert keys(min_mod_revision=revisions[2]) == "abd"
    assert keys(max_create_revision=revisions[1]) == "ac"
    items = store.range(prefix=name, descending=True, page_size=2)
    assert b"".join(item.key[-1:] for item in items) == b"dcba"
    assert store.count(prefix=name) == 4
    assert {item.value for item in store.range(prefix=name, keys_only=True)} == {b""}


@pytest.mark.deep
def test_first_of_many_sorted_keys(store: Store, nodes: Nodes, name: str) -> None:
    for first in range(0, 12_000, 100):
        txn = store.txn()
        for number in range(first, first + 100):
            txn.then.put(f"{name}{number}", str(30_000 - number))
        txn.commit()
    words = ("get", name, "--prefix", "--sort-by=value", "--print-value-only")
    assert nodes.first.ctl(*words, "--limit=2") == b"18001\n18002\n"
    assert nodes.first.ctl(*words, "--limit=2", "--order=descend") == b"30000\n29999\n"
    process = kvctl(*words, server=nodes.first.server)
    assert (process.returncode, process.stdout) == (ExitCode.USAGE, b"")
    assert b"only 10000 sorted keys fit into a reply; set --limit" in process.stderr
    store.delete(prefix=name)


@pytest.mark.parametrize("descending", [False, True])
def test_page_stays_in_its_range(nodes: Nodes, store: Store, name: str, descending: bool) -> None:
    for key in ("a", "b1", "b2", "c"):
        store.put(name + key, "v")
    keys = prefix(f"{name}b".encode())
    for after in ("", "Z", "b1", "b2", "d"):
        page = kv.kv_page(revision=0, after=f"{name}{after}".encode())
        result = nodes.read(range_op(keys, page=page, descending=descending))
        expected = [key for key in ("b1", "b2") if (key < after if descending else key > after)]
        read_keys = sorted(item.key.decode().removeprefix(name) for item in result.items)
        assert read_keys == expected


def test_sorted_range_with_large_values_is_complete(nodes: Nodes, store: Store, name: str) -> None:
    for number in range(12):  # three times as many bytes as fit into a reply
        store.put(f"{name}{number:02}", bytes(1_000_000))
    assert len(list(store.range(prefix=name))) == 12
    operation = range_op(
        prefix(name.encode()), sort=kv.KV_SORT_CREATE_REVISION, want=kv.KV_WANT_KEYS, limit=12
    )
    assert len(nodes.read(operation).items) == 12
    store.delete(prefix=name)


@pytest.mark.parametrize("consistency", ["linearizable", "lease", "serializable"])
def test_each_consistency_is_supported(store: Store, name: str, consistency: str) -> None:
    revision = store.put(name, "v").revision
    item = store.get(name, consistency=consistency, min_revision=revision)
    assert item is not None
    assert item.value == b"v"


def test_acknowledged_change_is_visible_on_other_node(nodes: Nodes, name: str) -> None:
    with nodes.connect(nodes.first.server) as writer, nodes.connect(nodes.second.server) as reader:
        for number in range(20):
            writer.put(name, str(number))
            for consistency in ("linearizable", "lease"):
                assert reader.get(name, consistency=consistency).value == b"%d" % number


def test_namespaces_are_separate(nodes: Nodes, name: str) -> None:
    key = name.encode()
    with nodes.first.calls() as client:
        for namespace in NAMESPACES:
            put = arguments(
                "KV_PUT", head=header(name_space=namespace), put=put_op(key, b"in " + namespace)
            )
            assert client.KV_PUT(put).result.code == kv.KV_OK
        for namespace in NAMESPACES:
            reply = client.KV_RANGE(
                arguments(
                    "KV_RANGE", head=header(name_space=namespace), range=range_op(prefix(key))
                )
            )
            assert [item.value for item in reply.result.ok.items] == [b"in " + namespace]


@pytest.mark.deep
def test_export_has_keys_of_all_namespaces(
    nodes: Nodes, name: str, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    writer, reader, connect = nodes
    # A page has 100 namespaces with etcd, 4 in the in-memory cluster, and 1,000 on our own nodes.
    tenants = 120 if "etcd" in request.node.callspec.id else 3
    namespaces = [*NAMESPACES, b"/", b"with", *(b"tenant %d" % number for number in range(tenants))]
    stores = {}
    for namespace in namespaces:
        stores[namespace] = connect(writer.server, namespace=namespace, timeout=60.0)
        request.addfinalizer(stores[namespace].close)
    for namespace, store in stores.items():
        store.put(name, namespace)
    revision = stores[b""].put(f"{name}new", "only in the default one").revision
    for store in stores.values():
        store.put(name, "changed since")
    file = str(tmp_path / "keys")
    words = ("export", name, "--prefix", f"--output={file}", f"--rev={revision}")
    count = len(namespaces) + 1
    assert reader.ctl(*words) == b"exported %d keys at revision %d\n" % (count, revision)
    for store in stores.values():
        store.delete(prefix=name)
    reader.ctl("import", file)
    for namespace, store in stores.items():
        values = [item.value for item in store.range(prefix=name)]
        assert values == [namespace, *([b"only in the default one"] if not namespace else [])]
    for store in stores.values():
        store.delete(prefix=name)


def test_reads_of_missing_data(store: Store, name: str) -> None:
    revision = store.put(name, "v").revision
    with pytest.raises(errors.FutureRevisionError):
        store.get(name, revision=revision + 1_000_000)
    assert store.get(name + "absent") is None
    assert list(store.range(start="b", end="a")) == []


@pytest.mark.usefixtures("right_to_compact")
def test_compacted_revision_is_rejected(store: Store, name: str) -> None:
    revisions = [store.put(name, str(number)).revision for number in range(5)]
    store.compact(revisions[3])
    with pytest.raises(errors.CompactedError):
        store.get(name, revision=revisions[0])
    item = store.get(name, revision=revisions[3])
    assert item is not None
    assert item.value == b"3"
    assert all(before < after for before, after in pairwise(revisions))
