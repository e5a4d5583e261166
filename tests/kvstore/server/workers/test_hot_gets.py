"""Workers' replies for hot keys, which must match the node's replies byte for byte.

Other calls are forwarded.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.segments import boot_clock
from kvstore.server.workers.hot_gets import HotGets, open_segment_reader
from kvstore.service.kv_service import KvService
from kvstore.service.policy import Policy, parse_policy
from rpcgen_py.runtime.auth.flavor import AuthSys
from rpcgen_py.runtime.context import Peer
from rpcgen_py.runtime.precomputed_headers import MARK_SIZE
from rpcgen_py.runtime.server_core import Call, ServerConnection, ServerCore
from rpcgen_py.runtime.transport.aio.handlers import DeferredReply
from tests.kvstore.client.shared_keys import SharedKeys
from tests.kvstore.hotcache.in_memory_cache import FAR, hide
from tests.kvstore.service.calls import PROCEDURES, arguments, header
from tests.kvstore.service.fake_node import CLUSTER, ITEM, TERM, FakeNode

pytestmark = pytest.mark.core

ABSENT = b"absent"
OTHER_SPACE = b"other"
NS_PER_MS = 1_000_000


class NodeAndWorker:
    """A node and a worker's hot keys, backed by one fake state machine, initially at revision 9."""

    def __init__(self, keys: SharedKeys, policy: Policy, clock: Callable[[], int]) -> None:
        self.keys = keys
        self.node = FakeNode()
        self.state_machine = state_machine = self.node.state_machine
        state_machine.get = self._get
        self._core = ServerCore()
        self._core.add(KvService(self.node, policy=policy))
        self.hot = HotGets(
            cluster_id=CLUSTER,
            node_id=1,
            open_reader=partial(open_segment_reader, keys.name),
            clock=clock,
            policy=policy,
        )
        self.publish()
        for namespace in (b"", OTHER_SPACE):
            for key in (ITEM.key, ABSENT):
                keys.writer.put(cache_key_prefix(namespace) + key, self._get(namespace, key, 0))

    def publish(self) -> None:
        state_machine = self.state_machine
        self.keys.writer.published.set_state(
            (
                state_machine.revision,
                state_machine.compacted_revision,
                state_machine.applied_index,
                TERM,
            )
        )

    def _get(self, namespace: bytes, key: bytes, revision: int) -> kv.kv_item | None:
        if key != ITEM.key:
            return None
        return msgspec.structs.replace(ITEM, value=b"of " + namespace)

    def node_reply(self, record: bytes, peer: Peer) -> bytes | None:
        async def call_node() -> bytes | None:
            call = self._core.accept(record, MARK_SIZE, len(record), ServerConnection(peer))
            if not isinstance(call, Call):
                assert call is None or isinstance(call, bytes)
                return call
            reply = call.method(*call.args, call)
            if isinstance(reply, DeferredReply):
                return reply.reply_to(call)
            return call.reply(reply)

        return asyncio.run(call_node())

    def worker_reply(self, record: bytes, peer: Peer) -> bytes | None:
        return self.hot.find_reply(record, MARK_SIZE, len(record), peer)


@contextmanager
def node_and_worker(
    policy: Policy | None = None, clock: Callable[[], int] = boot_clock
) -> Iterator[NodeAndWorker]:
    with SharedKeys(cluster=CLUSTER) as keys:
        setup = NodeAndWorker(keys, policy or Policy(), clock)
        try:
            yield setup
        finally:
            setup.hot.close()


PEER = Peer("tcp", "192.0.2.7", 1023, "192.0.2.1")
LOCAL_PEER = Peer("tcp", "127.0.0.1", 1023, "127.0.0.1")

POLICY = """
[[allow]]
operations = ["read"]
prefixes = ["k"]
users = [7]
claims = true
[[allow]]
operations = ["read"]
from = ["127.0.0.0/8"]
namespaces = ["other"]
"""


def record(
    arg: Any,
    *,
    uid: int | None = None,
    xid: int = 1,
    name: str = "KV_GET",
    words: tuple[int, ...] = (0, 2, kv.KV_V1.program, 1),
) -> bytes:
    """Return a call with its record mark.

    `words` are its message type, RPC version, program and program version.
    """
    procedure = PROCEDURES[name]
    credential = bytes(16)  # AUTH_NONE as credential and as verifier
    if uid is not None:
        credential = AuthSys(uid=uid, gid=uid, gids=(), machine_name="there").header()
    rpc_header = b"".join(word.to_bytes(4) for word in (xid, *words, procedure.number))
    message = rpc_header + credential + procedure.pack_args(arg)
    return (0x80000000 | len(message)).to_bytes(4) + message


# Repeated values are drawn more often, so that workers can serve many of the gets.
HEADERS = st.builds(
    header,
    cluster_id=st.sampled_from((0, 0, 0, CLUSTER, 5)),
    session=st.sampled_from((0, 0, 9)),
    consistency=st.sampled_from((kv.KV_LEASE, kv.KV_LEASE, kv.KV_SERIALIZABLE, 0, 7)),
    min_revision=st.sampled_from((0, 0, 9, 10)),
    deadline_ms=st.sampled_from((0, 50)),
    hops=st.sampled_from((0, 1)),
    trace_id=st.sampled_from((bytes(16), bytes(16), b"t" * 16)),
    name_space=st.sampled_from((b"", b"", OTHER_SPACE)),
    extensions=st.sampled_from(
        (
            (),
            (),
            (kv.kv_extension(3, critical=True, value=b""),),
            (kv.kv_extension(3, critical=False, value=b""),),
        )
    ),
)

GETS = st.builds(
    record,
    st.builds(
        kv.kv_get_args,
        header=HEADERS,
        key=st.sampled_from((ITEM.key, ITEM.key, ABSENT, b"")),
        revision=st.sampled_from((0, 0, 0, 8)),
    ),
    uid=st.sampled_from((None, 7, 8)),
    xid=st.integers(0, (1 << 32) - 1),
)


HEADER_OFFSET = 28
"""Offset of the `kv_reply_header` in a reply, after the record mark and the RPC header."""

AGE_OFFSET = HEADER_OFFSET + 48


def without_age(reply: bytes | None) -> bytes | None:
    """Return the reply with its age set to 0, as a node sends it when its state is current."""
    if reply is None:
        return None
    header = kv.unpack_kv_get_reply(reply, HEADER_OFFSET, len(reply))[0].header
    if header.age_ms:
        assert header.age_ms < 60_000
        return reply[:AGE_OFFSET] + bytes(4) + reply[AGE_OFFSET + 4 :]
    return reply


@pytest.mark.slow
@pytest.mark.parametrize("policy", [None, POLICY])
def test_worker_reply_equals_node_reply(policy: str | None) -> None:
    results = []
    with node_and_worker(None if policy is None else parse_policy(policy)) as setup:

        @settings(max_examples=300, deadline=None)
        @given(GETS, st.sampled_from((PEER, LOCAL_PEER)))
        def compare(record: bytes, peer: Peer) -> None:
            hot = setup.worker_reply(record, peer)
            results.append(hot is not None)
            if hot is not None:
                assert without_age(hot) == setup.node_reply(record, peer)

        compare()
    assert True in results
    assert False in results


def test_plain_gets_are_served() -> None:
    with node_and_worker() as setup:
        for key in (ITEM.key, ABSENT):
            for consistency in (kv.KV_LEASE, kv.KV_SERIALIZABLE):
                args = arguments("KV_GET", head=header(consistency=consistency), key=key)
                for xid in (1, 2):
                    call = record(args, xid=xid)
                    assert without_age(setup.worker_reply(call, PEER)) == setup.node_reply(
                        call, PEER
                    )
                    assert setup.worker_reply(call, PEER) is not None


def test_denied_gets_are_forwarded() -> None:
    args = arguments("KV_GET", head=header(consistency=kv.KV_LEASE))
    other_namespace = arguments(
        "KV_GET", head=header(consistency=kv.KV_LEASE, name_space=OTHER_SPACE)
    )
    with node_and_worker(parse_policy(POLICY)) as setup:
        assert setup.worker_reply(record(args, uid=7), PEER) is not None
        assert setup.worker_reply(record(args, uid=8), PEER) is None
        assert setup.worker_reply(record(args), PEER) is None
        # The same bytes from an allowed address, and from another one.
        assert setup.worker_reply(record(other_namespace, uid=8), LOCAL_PEER) is not None
        assert setup.worker_reply(record(other_namespace, uid=8), PEER) is None
        setup.hot.set_policy(parse_policy(""))
        assert setup.worker_reply(record(args, uid=7), PEER) is None
        setup.hot.set_policy(None)
        assert setup.worker_reply(record(args, uid=7), PEER) is None


def test_certificate_and_record_are_separated() -> None:
    call = record(arguments("KV_GET", head=header(consistency=kv.KV_LEASE)))
    allowed = msgspec.structs.replace(PEER, certificate="CN=app,O=Example Ltd")
    other = msgspec.structs.replace(PEER, certificate="CN=app,O=Example")
    policy = """
        [[allow]]
        operations = ["read"]
        prefixes = ["k"]
        certificates = ["CN=app,O=Example Ltd"]
    """
    with node_and_worker(parse_policy(policy)) as setup:
        assert setup.worker_reply(call, allowed) is not None
        # Concatenating the certificate and the call (after its xid) gives the same bytes as above.
        for name_end in (b" Ltd", b"Ltd "):  # joined directly, and with a space
            assert setup.worker_reply(call[:8] + name_end + call[8:], other) is None


def revision_and_value(reply: bytes | None) -> tuple[int, bytes | None]:
    assert reply is not None
    get_reply, _ = kv.unpack_kv_get_reply(reply, HEADER_OFFSET, len(reply))
    result = get_reply.result
    value = result.item.value if isinstance(result, kv.kv_get_result_KV_OK) else None
    return get_reply.header.revision, value


def test_reply_follows_changes() -> None:
    call = record(arguments("KV_GET", head=header(consistency=kv.KV_LEASE)))
    cached = cache_key_prefix(b"") + ITEM.key
    with node_and_worker() as setup:
        writer = setup.keys.writer
        assert revision_and_value(setup.worker_reply(call, PEER)) == (9, b"of ")
        for revision in range(10, 30, 2):
            value = str(revision).encode()
            hide(writer, [cached])
            assert setup.worker_reply(call, PEER) is None
            setup.state_machine.revision = revision
            setup.publish()
            assert setup.worker_reply(call, PEER) is None
            writer.put(cached, msgspec.structs.replace(ITEM, value=value, mod_revision=revision))
            assert revision_and_value(setup.worker_reply(call, PEER)) == (revision, value)
            # Another key has changed, so the revision differs, but the value is the same.
            setup.state_machine.revision = revision + 1
            setup.publish()
            assert revision_and_value(setup.worker_reply(call, PEER)) == (revision + 1, value)
        writer.published.set_lease(deadline=0)
        assert setup.worker_reply(call, PEER) is None


class InterruptedReader:
    """A reader that lets the node apply another change before or after each lookup."""

    def __init__(self, setup: NodeAndWorker, reader: Any, times: int) -> None:
        self._setup = setup
        self._reader = reader
        self._times = times

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader, name)

    def read_under_lease(self, key: bytes) -> Any:
        return self._look_up_during_change(self._reader.read_under_lease, key)

    def read_serializable(self, key: bytes) -> Any:
        return self._look_up_during_change(self._reader.read_serializable, key)

    def _look_up_during_change(self, lookup: Any, key: bytes) -> Any:
        if self._times % 2:
            self._change_key()
        hit = lookup(key)
        self._change_key()
        return hit

    def _change_key(self) -> None:
        if self._times:
            self._times -= 1
            revision = self._setup.state_machine.revision + 1
            self._setup.state_machine.revision = revision
            cached = cache_key_prefix(b"") + ITEM.key
            writer = self._setup.keys.writer
            hide(writer, [cached])
            self._setup.publish()
            value = str(revision).encode()
            writer.put(cached, msgspec.structs.replace(ITEM, value=value, mod_revision=revision))


@pytest.mark.parametrize("consistency", [kv.KV_LEASE, kv.KV_SERIALIZABLE])
@pytest.mark.parametrize("times", range(5))
def test_change_during_lookup_is_not_mixed(times: int, consistency: int) -> None:
    call = record(arguments("KV_GET", head=header(consistency=consistency)))
    with node_and_worker() as setup:
        open_reader = partial(open_segment_reader, setup.keys.name)
        setup.hot.replace_reader(lambda: InterruptedReader(setup, open_reader(), times))
        for _ in range(4):
            reply = setup.worker_reply(call, PEER)
            if reply is not None:
                revision, value = revision_and_value(reply)
                assert value == (b"of " if revision == 9 else str(revision).encode())
        assert revision_and_value(setup.worker_reply(call, PEER))[0] == 9 + times


@pytest.mark.parametrize("lease", [0, FAR], ids=["no lease", "lease"])
@pytest.mark.parametrize(("max_age_ms", "is_served"), [(0, True), (60_000, True), (1, False)])
def test_serializable_reply_has_age(max_age_ms: int, is_served: bool, lease: int) -> None:
    """Check that a reply contains its age, and that `max_age_ms` limits it."""
    head = header(consistency=kv.KV_SERIALIZABLE, max_age_ms=max_age_ms)
    with node_and_worker() as setup:
        setup.keys.writer.published.set_lease(lease)
        setup.keys.writer.published.set_known_current_at(boot_clock() - 40 * NS_PER_MS)
        reply = setup.worker_reply(record(arguments("KV_GET", head=head)), PEER)
        assert (reply is not None) == is_served
        if reply is not None:
            get_reply, _ = kv.unpack_kv_get_reply(reply, HEADER_OFFSET, len(reply))
            assert 40 < get_reply.header.age_ms < 10_000


@pytest.mark.parametrize(("max_age_ms", "age_ms"), [(0, 1041), (1041, 1041), (1040, None)])
def test_age_includes_lookup_time(max_age_ms: int, age_ms: int | None) -> None:
    """Advance the clock by 1 s during the lookup, as if the worker were paused. The age must grow.

    The state is 40 ms old before the lookup, and ages are rounded up to the next millisecond.
    """
    now = boot_clock()
    head = header(consistency=kv.KV_SERIALIZABLE, max_age_ms=max_age_ms)
    call = record(arguments("KV_GET", head=head))

    class SlowReader:
        def __init__(self, reader: Any) -> None:
            self._reader = reader
            reader.clock = lambda: now

        def __getattr__(self, name: str) -> Any:
            return getattr(self._reader, name)

        def read_serializable(self, key: bytes) -> Any:
            nonlocal now
            hit = self._reader.read_serializable(key)
            now += 1000 * NS_PER_MS
            return hit

    with node_and_worker(clock=lambda: now) as setup:
        setup.keys.writer.published.set_known_current_at(now - 40 * NS_PER_MS)
        open_reader = partial(open_segment_reader, setup.keys.name)
        setup.hot.replace_reader(lambda: SlowReader(open_reader()))
        reply = setup.worker_reply(call, PEER)
        if age_ms is None:
            assert reply is None
        else:
            assert reply is not None
            get_reply, _ = kv.unpack_kv_get_reply(reply, HEADER_OFFSET, len(reply))
            assert get_reply.header.age_ms == age_ms


def test_get_with_unknown_age_is_forwarded() -> None:
    """Check that the worker forwards the get. The node may know that its state is current."""
    with node_and_worker() as setup:
        setup.keys.writer.published.set_known_current_at(time=0)
        for max_age_ms in (0, 1 << 31):
            head = header(consistency=kv.KV_SERIALIZABLE, max_age_ms=max_age_ms)
            assert setup.worker_reply(record(arguments("KV_GET", head=head)), PEER) is None


GET_ARGS = arguments("KV_GET", head=header(consistency=kv.KV_LEASE))
GET_RECORD = record(GET_ARGS)


@pytest.mark.slow
@pytest.mark.parametrize(
    "data",
    [
        *(GET_RECORD[:end] for end in range(4, len(GET_RECORD))),
        record(GET_ARGS, words=(1, 2, kv.KV_V1.program, 1)),
        record(GET_ARGS, words=(0, 3, kv.KV_V1.program, 1)),
        record(GET_ARGS, words=(0, 2, kv.KV_V1.program + 1, 1)),
        record(GET_ARGS, words=(0, 2, kv.KV_V1.program, 2)),
        record(arguments("KV_PUT"), name="KV_PUT"),
        record(arguments("KV_STATUS"), name="KV_STATUS"),
        record(arguments("KV_GET")),
    ],
)
def test_other_records_are_forwarded(data: bytes) -> None:
    with node_and_worker() as setup:
        assert setup.worker_reply(data, PEER) is None


def test_forwarded_gets_are_counted() -> None:
    other_namespace = header(consistency=kv.KV_LEASE, name_space=OTHER_SPACE)
    with node_and_worker() as setup:
        usage = setup.keys.writer.reader_stats
        for call, is_counted in (
            (record(arguments("KV_GET")), True),  # linearizable, before there is any reader
            (GET_RECORD, False),
            (record(arguments("KV_GET", head=other_namespace)), False),
            (record(arguments("KV_GET", head=other_namespace, key=b"cold")), True),
            (record(arguments("KV_GET", head=other_namespace, key=b"cold")), True),
            (record(arguments("KV_GET")), True),
            (record(arguments("KV_PUT"), name="KV_PUT"), False),
            (record(arguments("KV_STATUS"), name="KV_STATUS"), False),
        ):
            usage.update()
            before = usage.fallbacks
            setup.worker_reply(call, PEER)
            usage.update()
            assert usage.fallbacks == before + is_counted


def test_many_namespaces_are_served() -> None:
    with node_and_worker() as setup:
        for number in range(100):
            namespace = b"space %d" % number
            setup.keys.writer.put(cache_key_prefix(namespace) + ITEM.key, ITEM)
            head = header(consistency=kv.KV_LEASE, name_space=namespace)
            assert setup.worker_reply(record(arguments("KV_GET", head=head)), PEER) is not None


def test_gets_without_segment_are_forwarded() -> None:
    with node_and_worker() as setup:
        assert setup.worker_reply(GET_RECORD, PEER) is not None
        setup.hot.close()
        assert setup.worker_reply(GET_RECORD, PEER) is None


def test_cached_replies_are_limited_by_slot_size(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Send the same get with many different uids, so that each record is distinct."""
    with node_and_worker() as setup:
        slot_bytes = setup.keys.segment.header.geometry.slot_bytes
        monkeypatch.setattr("kvstore.server.workers.hot_gets.MAX_REPLY_BYTES", 4 * slot_bytes)
        get = kv.kv_get_args(header(consistency=kv.KV_LEASE), ITEM.key, revision=0)
        for uid in range(20):
            assert setup.worker_reply(record(get, uid=uid), PEER) is not None
            assert setup.hot.cached_records <= 4


def test_reader_memo_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use many keys, with short and with long records."""
    readers = []

    def open_reader() -> Any:
        readers.append(open_segment_reader(setup.keys.name))
        return readers[-1]

    with node_and_worker() as setup:
        setup.hot.replace_reader(open_reader)
        slot_bytes = setup.keys.segment.header.geometry.slot_bytes
        monkeypatch.setattr("kvstore.server.workers.hot_gets.MAX_REPLY_BYTES", 4 * slot_bytes)
        for longest in (1024, 0):  # with 0, every record is too long to be cached
            monkeypatch.setattr("kvstore.server.workers.hot_gets.MAX_RECORD_BYTES", longest)
            for number in range(20):
                namespace = b"space %d" % number
                setup.keys.writer.put(cache_key_prefix(namespace) + ITEM.key, ITEM)
                head = header(consistency=kv.KV_LEASE, name_space=namespace)
                get = record(arguments("KV_GET", head=head))
                assert setup.worker_reply(get, PEER) is not None
                assert len(readers[0].memo) <= 4
        assert len(readers) == 1


def test_segment_is_reopened_after_pause() -> None:
    times: list[int] = []
    now = 0

    def fail_to_open() -> None:
        times.append(now)

    with node_and_worker() as setup:
        hot = HotGets(
            cluster_id=CLUSTER,
            node_id=1,
            open_reader=fail_to_open,
            clock=lambda: now,
            policy=Policy(),
        )
        for now in range(0, 3_000_000_000, 10_000_000):  # noqa: B007 (the clock)
            assert hot.find_reply(GET_RECORD, MARK_SIZE, len(GET_RECORD), PEER) is None
        assert times == [0, 1_000_000_000, 2_000_000_000]
        # A new segment is tried immediately.
        hot.replace_reader(partial(open_segment_reader, setup.keys.name))
        assert (
            hot.find_reply(GET_RECORD, MARK_SIZE, len(GET_RECORD), PEER)
            == setup.worker_reply(GET_RECORD, PEER)
            is not None
        )
        hot.close()
