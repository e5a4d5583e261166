"""`Store.view` in both clients: its lifetime, its callback, and faults of an in-memory cluster."""

import asyncio
import gc
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from queue import SimpleQueue
from types import SimpleNamespace
from typing import Any

import pytest

import kvstore
from kvstore import Event, Store
from kvstore.client import async_view
from kvstore.client._generated import view as blocking_view
from tests.kvstore.changes import compact, delete, single
from tests.kvstore.client.fake_cluster import Cluster, Node
from tests.kvstore.cluster import within
from tests.kvstore.kvd.mvcc.state_machines import apply

TIMEOUT = 60.0
INITIAL = {f"k{number}": "a" for number in range(6)}
"""More keys than fit in a reply of this cluster."""


@pytest.fixture(autouse=True)
def short_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in async_view, blocking_view:
        monkeypatch.setattr(module, "VIEW_POLL_SECONDS", 0.05)


@pytest.fixture
def writer(cluster: Cluster) -> Iterator[Store]:
    """Yield a store after putting `INITIAL` and one unrelated key."""
    with kvstore.connect(cluster.servers, timeout=TIMEOUT) as store:
        put_all(store, INITIAL | {"other": "a"})
        yield store


def put_all(store: Store, values: dict[str, str]) -> int:
    txn = store.txn()
    for key, value in values.items():
        txn.then.put(key, value)
    return txn.commit().revision


def texts(view: Any) -> dict[str, str]:
    return {key.decode(): item.text for key, item in view.items()}


def error_of(read: Callable[[], object]) -> Exception | None:
    try:
        read()
    except Exception as error:  # noqa: BLE001 (the caller checks it)
        return error
    return None


class Recorder:
    """An open view, with the keys of each batch and what the view showed at that time."""

    def __init__(self, store: Any) -> None:
        self.batches = SimpleQueue[tuple[list[str], dict[str, str]]]()
        self.view = store.view(prefix="k", on_change=self._record).start()
        self._mapping = getattr(self.view, "inner", self.view)

    def _record(self, events: tuple[Event, ...]) -> None:
        changes = [f"{event.kind} {event.key.decode()}" for event in events]
        self.batches.put((changes, texts(self._mapping)))

    def next(self) -> tuple[list[str], dict[str, str]]:
        return self.batches.get(timeout=TIMEOUT)


@pytest.mark.core
def test_view_is_a_read_only_mapping(writer: Store, caplog: pytest.LogCaptureFixture) -> None:
    writer.put(b"k\xff", "binary")
    with writer.view(prefix="k") as view:
        items = {item.key: item for item in writer.range(prefix="k", revision=view.revision)}
        assert view == items
        assert (list(view), list(view.values()), len(view)) == ([*items], [*items.values()], 7)
        assert view["k0"] == view[b"k0"] == view.get(bytearray(b"k0")) == items[b"k0"]
        assert view["k\udcff"].text == "binary"
        assert ("k0" in view, "k9" in view, view.get("k9", 5)) == (True, False, 5)
        with pytest.raises(KeyError, match="k9"):
            view["k9"]
        with pytest.raises(TypeError, match="key must be str or bytes, not int"):
            view.get(0)
        with pytest.raises(TypeError):
            view["k0"] = "b"
        assert not caplog.records
        assert view.get("other") is view.get("0") is None
        assert caplog.messages == [
            "<View prefix='k'> cannot have the key 'other'; include the prefix"
        ]
    with pytest.raises(TypeError, match="prefix must be str or bytes, not NoneType"):
        writer.view(prefix=None)


@pytest.mark.core
def test_transaction_over_several_replies_is_one_batch(store: Any, writer: Store) -> None:
    recorder = Recorder(store)
    old_values, new = recorder.view.values(), dict.fromkeys(INITIAL, "b")
    revision = put_all(writer, new)
    assert recorder.next() == ([f"put {key}" for key in new], new)
    assert recorder.view.revision == revision
    assert {item.text for item in old_values} == {"a"}
    revision = writer.put("other", "b").revision
    assert within(TIMEOUT, lambda: recorder.view.revision == revision)
    assert recorder.batches.empty()


def test_reload_after_compaction_is_one_batch(
    cluster: Cluster, connect: Any, writer: Store
) -> None:
    node, new = cluster.nodes[2], dict.fromkeys(list(INITIAL)[1:], "b")
    with connect(node.address, timeout=TIMEOUT) as store:
        recorder = Recorder(store)
        node.faults += ["denied"] * 10_000  # keeps the view from getting any event
        assert within(TIMEOUT, lambda: error_of(recorder.view.values))
        writer.delete("k0")
        put_all(writer, new)
        writer.compact(writer.put("other", "b").revision)
        node.faults.clear()
        assert recorder.next() == ([*(f"put {key}" for key in new), "delete k0"], new)


def test_restore_is_one_batch(cluster: Cluster, store: Any, writer: Store) -> None:
    backup, recorder = cluster.save_backup(), Recorder(store)
    put_all(writer, dict.fromkeys([*INITIAL, "k9"], "b"))
    recorder.next()
    cluster.restore_backup(backup)
    assert recorder.next() == ([*(f"put {key}" for key in INITIAL), "delete k9"], INITIAL)


@pytest.mark.usefixtures("writer")
def test_compaction_between_first_pages_starts_over(
    cluster: Cluster, store: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    handle, changes = Node.handle, [delete(single(b"k0")), compact(0)]

    def compact_before_second_page(node: Node, name: str, arg: Any, execute: Any) -> Any:
        while name == "KV_RANGE" and arg.range.page.after and changes:
            apply(cluster.state_machine, changes.pop(0))
        return handle(node, name, arg, execute)

    monkeypatch.setattr(Node, "handle", compact_before_second_page)
    with store.view(prefix="k") as view:
        assert texts(view).keys() == INITIAL.keys() - {"k0"}


def test_restore_between_pages_starts_over(cluster: Cluster, writer: Store) -> None:
    backup = cluster.save_backup()
    put_all(writer, dict.fromkeys(INITIAL, "lost"))
    events = writer.follow(prefix="k")
    values = {event.key: event.value for event in events.poll(0)}
    cluster.restore_backup(backup)
    with kvstore.connect(cluster.servers, timeout=TIMEOUT) as other:
        put_all(other, dict.fromkeys(INITIAL, "new"))  # reuses the revision
    while (event := next(events)).kind != "complete":
        values[event.key] = event.value
    assert set(values.values()) == {b"new"}


def test_outage_keeps_values(
    cluster: Cluster, store: Any, writer: Store, skip_time: Callable[[float], None]
) -> None:
    with store.view(prefix="k") as view:
        assert within(TIMEOUT, lambda: view.is_connected)
        for node in cluster.nodes:
            cluster.stop(node)
        assert within(TIMEOUT, lambda: skip_time(3) or not view.is_connected)
        assert texts(view) == INITIAL
        for node in cluster.nodes:
            cluster.start(node)
        writer.put("k0", "b")
        assert within(TIMEOUT, lambda: view.get("k0").text == "b" and view.is_connected)


def test_entering_fails_after_the_timeout(cluster: Cluster, connect: Any) -> None:
    for node in cluster.nodes:
        cluster.stop(node)
    with connect(cluster.servers, timeout=0.05) as store, pytest.raises(kvstore.KvError):
        store.view(prefix="k").start()


READS: tuple[Callable[[Any], object], ...] = (
    *(len, list, bool, lambda view: view.revision, lambda view: view.values()),
    *(lambda view: view.items(), lambda view: view["k0"], lambda view: "k0" in view),
)


def assert_reads_raise(view: Any, error_class: type[Exception], text: str) -> None:
    for read in READS:
        with pytest.raises(error_class, match=text):
            read(getattr(view, "inner", view))
    assert not view.is_connected


@pytest.mark.core
def test_view_is_readable_only_while_open(store: Any, writer: Store) -> None:
    with store.view(prefix="k") as view:
        assert len(view.start().keys()) == len(INITIAL)
    assert_reads_raise(view, RuntimeError, "is closed")
    writer.put("k0", "b")
    with view:
        assert view.get("k0").text == "b"
        store.close()
        store.get("k0")  # reconnects
        assert_reads_raise(view, kvstore.StoreClosedError, "was closed")


def test_unentered_view_is_reported(cluster: Cluster) -> None:
    for connect in kvstore.connect, kvstore.connect_async:
        view = connect(cluster.servers).view(prefix="k", on_change=print)
        assert_reads_raise(view, RuntimeError, "never entered")
        with pytest.warns(RuntimeWarning, match="a view was never entered"):
            del view


def test_uwsgi_master_is_warned(
    writer: Store, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setitem(sys.modules, "uwsgi", SimpleNamespace(worker_id=int, masterpid=int))
    with writer.view(prefix="k"):
        assert "add --lazy-apps" in caplog.text


def test_rejection_is_raised_until_it_ends(cluster: Cluster, store: Any, writer: Store) -> None:
    with store.view(prefix="k") as view:
        for node in cluster.nodes:
            node.faults += ["denied"] * 10_000
        assert within(TIMEOUT, lambda: error_of(view.values))
        assert_reads_raise(view, kvstore.PermissionDeniedError, "may not read")
        for node in cluster.nodes:
            node.faults.clear()
        writer.put("k0", "b")
        assert within(TIMEOUT, lambda: view.is_connected and view.get("k0").text == "b")


@pytest.mark.logs_traceback("LookupError: on purpose")
def test_failing_callback_is_logged(
    store: Any, writer: Store, caplog: pytest.LogCaptureFixture
) -> None:
    values = SimpleQueue[bytes]()

    def fail(events: tuple[Event, ...]) -> None:
        values.put(events[0].value)
        raise LookupError("on purpose")

    with store.view(prefix="k", on_change=fail):
        for value in b"b", b"c":
            writer.put("k0", value)
            assert values.get(timeout=TIMEOUT) == value
    assert "on_change failed" in caplog.text


def test_slow_callback_disconnects_and_may_finish(
    writer: Store, skip_time: Callable[[float], None]
) -> None:
    has_begun, values = threading.Event(), []

    def wait_until_closed(_events: object) -> None:
        has_begun.set()
        assert is_leaving.wait(TIMEOUT)
        values.append(view["k0"].text)

    is_leaving = threading.Event()
    with writer.view(prefix="k", on_change=wait_until_closed) as view:
        writer.put("k0", "b")
        assert has_begun.wait(TIMEOUT)
        writer.put("k0", "c")
        skip_time(3)
        assert not view.is_connected
        view.close()
        is_leaving.set()
    assert values == ["b"]


def test_callback_may_leave_the_view(writer: Store) -> None:
    has_left = threading.Event()
    view = writer.view(prefix="k", on_change=lambda _: (view.__exit__(), has_left.set())).start()
    writer.put("k0", "b")
    assert has_left.wait(TIMEOUT)
    assert_reads_raise(view, RuntimeError, "is closed")


async def test_coroutine_callback_is_awaited(cluster: Cluster, writer: Store) -> None:
    items = asyncio.Queue[object]()

    async def read_back(events: tuple[Event, ...]) -> None:
        await items.put(await store.get(events[0].key))

    with pytest.raises(TypeError, match="on_change: nothing would await"):
        writer.view(prefix="k", on_change=read_back)
    async with kvstore.connect_async(cluster.servers, timeout=TIMEOUT) as store:
        view = await store.view(prefix="k", on_change=read_back)
        await store.put("k0", "b")
        assert await items.get() == view["k0"]


def test_view_ends_with_its_event_loop(cluster: Cluster) -> None:
    view = kvstore.connect_async(cluster.servers, timeout=TIMEOUT).view(prefix="k")
    asyncio.run(view.start())
    assert_reads_raise(view, RuntimeError, "open it again in this event loop")


def test_closed_view_needs_no_garbage_collector(store: Any, writer: Store) -> None:
    gc.disable()
    try:
        with store.view(prefix="k") as view:
            writer.put("k9", "a")
            assert within(TIMEOUT, lambda: view.get("k9"))
            cursor = weakref.ref(view._cursor)  # noqa: SLF001 (it has the keys)
        view = None
        assert within(TIMEOUT, lambda: cursor() is None)
    finally:
        gc.enable()
