"""Changes that are sent again, to another engine in front of the same real etcd."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

import kvstore
from kvstore import errors
from kvstore._generated import kv
from kvstore.item import LEASE_OF_KEYS
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.config import EngineConfig
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.etcd import sessions
from kvstore.kvd.engine.etcd.client import RANGE, EtcdClient
from kvstore.kvd.engine.etcd.engine import EtcdEngine
from kvstore.kvd.engine.etcd.errors import MemberUnavailableError, rejection
from kvstore.kvd.mvcc.command_results import (
    CommandResult,
    DeleteDone,
    PutDone,
    RequestError,
    TxnDone,
)
from tests.kvstore import changes
from tests.kvstore.changes import Change, as_command, delete, prefix, put, put_op, single, txn
from tests.kvstore.cluster import kvctl
from tests.kvstore.interrupting_relay import InterruptingRelay
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd, StartEtcd
from tests.kvstore.kvd.engine.etcd.fake_client import soon
from tests.kvstore.kvd.service.plain_call import PlainCall


class Session:
    """A session whose changes go to two engines in turn."""

    def __init__(self, engines: list[EtcdEngine], opened: kv.kv_session_open_ok) -> None:
        self.engines, self.opened = engines, opened

    async def send(self, change: Change, sequence: int, lowest: int = 0) -> CommandResult | int:
        """Return the result, or the error's code. By default, all earlier changes are confirmed."""
        self.engines.reverse()
        command = as_command(
            change,
            session=self.opened.session,
            session_opened=self.opened.session_opened,
            sequence=sequence,
            lowest_unanswered=lowest or sequence,
        )
        return await outcome(self.engines[0], command)


async def outcome(engine: EtcdEngine, command: Any) -> CommandResult | int:
    try:
        return (await engine.propose(command, soon())).result
    except RequestError as error:
        return error.code


async def open_session(etcd: EtcdCluster, root: str) -> Session:
    config = EngineConfig(node_id=1)
    engines = [EtcdEngine(EtcdClient(etcd.options), root, config, address="") for _ in range(2)]
    return Session(engines, await engines[0].open_session(PlainCall(wait_deadline=soon())))


async def read(etcd: EtcdCluster, start: bytes) -> list[pb.KeyValue]:
    request = pb.RangeRequest(key=start, range_end=start + b"\xff")
    return list((await EtcdClient(etcd.options).call(RANGE, request, soon())).kvs)


def random_change(rng: random.Random) -> Change:
    keys = [b"a1", b"a2", b"b1", b"b2"]

    def some_keys() -> kv.kv_key_range:
        return rng.choice([*map(single, keys), prefix(b"a"), prefix(b"b")])

    def operation() -> Any:
        flags = rng.choice((0, kv.KV_PREVIOUS))
        want = rng.choice((kv.KV_WANT_ITEMS, kv.KV_WANT_KEYS, kv.KV_WANT_COUNT))
        return rng.choice(
            (
                put_op(rng.choice(keys), rng.randbytes(2), flags=flags),
                put_op(rng.choice(keys), flags=flags | kv.KV_KEEP_VALUE),
                changes.delete_op(some_keys(), flags),
                changes.range_op(some_keys(), want=want, limit=rng.randrange(3)),
            )
        )

    first, flags = put_op(rng.choice(keys), rng.randbytes(2)), rng.choice((0, kv.KV_PREVIOUS))
    branches = [[operation() for _ in range(rng.randrange(4))] for _ in range(2)]
    branches[0].insert(rng.randint(0, len(branches[0])), first)
    compares = [changes.compare(single(rng.choice(keys)), kv.KV_TARGET_CREATE_REVISION)]
    transaction = txn(*branches[0], compares=compares, failure=branches[1])
    single_put = put(first.key, first.value, flags=flags)
    return rng.choice((single_put, delete(some_keys(), flags), transaction, transaction))


@pytest.mark.deep
async def test_repetition_has_the_first_result(etcd: EtcdCluster) -> None:
    """Changes overlap in a window. A store without sessions gets each of them once."""
    rng = random.Random(1)  # noqa: S311 (must be repeatable)
    session, plain = await open_session(etcd, "/random/"), await open_session(etcd, "/plain/")
    window: dict[int, tuple[Change, CommandResult | int]] = {}
    seen: Counter[type | None] = Counter()
    for sequence in range(1, sessions.SLOTS + 100):
        change = random_change(rng)
        result = await session.send(change, sequence, min(window, default=sequence))
        expected = await outcome(plain.engines[0], as_command(change))
        assert result == expected if isinstance(expected, int) else type(result) is type(expected)
        window[sequence] = change, result
        repeated = rng.choice([*window])
        change, result = window[repeated]
        again = await session.send(change, repeated, min(window))
        if again != result:  # a read between two changes of the same keys
            assert again == kv.KV_OUTCOME_FORGOTTEN
            assert isinstance(result, TxnDone)
        seen[type(again) if again == result else None] += 1
        while window and rng.random() < 0.55:
            del window[min(window)]
    assert min(seen[kind] for kind in (PutDone, DeleteDone, TxnDone, int)) > 20, seen
    assert seen[None] < 20
    ours, theirs = await read(etcd, b"/random/"), await read(etcd, b"/plain/")
    assert [(p.value, p.version) for p in ours] == [(p.value, p.version) for p in theirs]


async def test_abandoned_change_is_refused(etcd: EtcdCluster) -> None:
    session = await open_session(etcd, "/abandoned/")
    await session.send(put(b"k", b"new"), 3, lowest=2)
    assert await session.send(put(b"k", b"old"), 1) == kv.KV_OUTCOME_FORGOTTEN
    assert await session.send(put(b"k", b"old"), 1, lowest=2) == kv.KV_OUTCOME_FORGOTTEN
    await session.send(put(b"k", b"newer"), 3 + sessions.SLOTS, lowest=4)
    assert await session.send(put(b"k", b"new"), 3, lowest=2) == kv.KV_OUTCOME_FORGOTTEN
    assert await session.send(put(b"k"), 4 + sessions.SLOTS, lowest=4) == kv.KV_BUSY
    assert [pair.value for pair in await read(etcd, b"/abandoned/")] == [b"newer"]


async def test_failed_change_does_not_succeed_later(etcd: EtcdCluster) -> None:
    session = await open_session(etcd, "/failed/")
    change = put(b"k", lease=7)
    assert await session.send(change, 1) == kv.KV_LEASE_UNKNOWN
    await outcome(session.engines[0], as_command(changes.grant(7)))
    assert await session.send(change, 1) == kv.KV_LEASE_UNKNOWN


async def test_retried_transaction_does_not_take_the_other_branch(etcd: EtcdCluster) -> None:
    session = await open_session(etcd, "/branch/")
    is_absent = changes.compare(single(b"flag"), kv.KV_TARGET_CREATE_REVISION)
    change = txn(put_op(b"then"), compares=[is_absent], failure=[put_op(b"else")])
    await outcome(session.engines[0], as_command(put(b"flag")))
    result = await session.send(change, 1)
    await outcome(session.engines[0], as_command(delete(single(b"flag"))))
    assert await session.send(change, 1) == result
    assert [(pair.key[-4:], pair.version) for pair in await read(etcd, b"/branch/")] == [
        (b"else", 1)
    ]


@pytest.mark.parametrize(
    ("message", "code"),
    [("request timed out", kv.KV_NO_QUORUM), ("database space exceeded", kv.KV_NO_SPACE)],
)
async def test_increment_stays_uncertain_if_no_receipt_can_be_read(message: str, code: int) -> None:
    """The failed read was not executed, but that says nothing about the write."""
    counter = pb.RangeResponse(header={"revision": 1})
    no_leader = MemberUnavailableError("no leader", may_have_executed=False)
    client = Mock(call=AsyncMock(side_effect=[counter, rejection(message), no_leader]))
    engine = EtcdEngine(client, "/kv/", EngineConfig(node_id=1), address="")
    command = as_command(changes.increment(b"k"), session=1, session_opened=0, sequence=1)
    with pytest.raises(NodeError, match=message) as caught:
        await engine.propose(command, soon())
    assert (caught.value.code, caught.value.executed) == (code, kv.KV_EXECUTED_UNKNOWN)


async def test_repetition_after_compaction_is_not_executed(etcd: EtcdCluster) -> None:
    session = await open_session(etcd, "/compacted/")
    first = await session.send(put(b"k"), 1)
    await session.send(delete(single(b"k")), 2, lowest=1)
    await session.send(put(b"k"), 3, lowest=1)
    await asyncio.to_thread(lambda: etcd.ctl("compact", str(etcd.revision())))
    assert await session.send(put(b"k"), 1) == first
    assert await session.send(delete(single(b"k")), 2, lowest=1) == kv.KV_OUTCOME_FORGOTTEN
    assert len(await read(etcd, b"/compacted/")) == 1


async def test_largest_transaction_of_the_page_fits(etcd: EtcdCluster) -> None:
    session, lease = await open_session(etcd, "/largest/"), LEASE_OF_KEYS + 9
    await outcome(session.engines[0], as_command(changes.grant(lease)))
    keys = [b"%d" % number for number in range(120)]
    compares = [changes.compare(single(key), kv.KV_TARGET_CREATE_REVISION) for key in keys]
    puts = [put_op(key, lease=lease) for key in keys]
    result = await session.send(txn(*puts, compares=compares, failure=puts), 2, lowest=1)
    assert isinstance(result, TxnDone)
    assert (result.succeeded, len(result.results)) == (True, len(keys))


async def test_oldest_sessions_are_forgotten(
    etcd: EtcdCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sessions, "MAX_RECEIPTS", 10)
    monkeypatch.setattr(sessions, "SWEEP_AFTER", 2)
    oldest = await open_session(etcd, "/many/")
    engine = oldest.engines[0]
    await oldest.send(put(b"oldest"), 1)
    await engine.start()
    try:
        for _ in range(30):
            opened = await engine.open_session(PlainCall(wait_deadline=soon()))
            assert not isinstance(await Session([engine], opened).send(put(b"k"), 1), int)
        async with asyncio.timeout(60):
            while len(await read(etcd, b"/many~~/")) > 10 + 2 + 1:  # noqa: ASYNC110 (it is etcd's)
                await asyncio.sleep(0.01)
    finally:
        await engine.stop()
    assert await oldest.send(put(b"oldest"), 1) == kv.KV_SESSION_UNKNOWN
    assert [pair.version for pair in await read(etcd, b"/many/oldest")] == [1]
    from_future = Session([engine], kv.kv_session_open_ok(1, 1 << 40))
    assert await from_future.send(put(b"k"), 1) == kv.KV_SESSION_UNKNOWN


def test_full_etcd_tells_what_it_has_stored_and_deletes(etcd_cluster: StartEtcd) -> None:
    etcd, keys = etcd_cluster(f"--quota-backend-bytes={1 << 20}"), []

    async def fill(server: str) -> None:
        async def put_many(store: kvstore.AsyncStore, task: int) -> None:
            for number in range(1000):
                try:
                    await store.put(f"{task}/{number}", bytes(20_000))
                except errors.NoSpaceError as error:
                    assert not error.may_have_executed  # noqa: PT017 (in one of many tasks)
                    return
                keys.append(f"{task}/{number}".encode())
            pytest.fail("etcd has ignored its quota")

        async with kvstore.connect_async(server, timeout=60) as store:
            await asyncio.gather(*(put_many(store, task) for task in range(30)))

    with EtcdKvd(etcd) as node, kvstore.connect(node.server, timeout=60) as store:
        asyncio.run(fill(node.server))
        assert [item.key for item in store.range(prefix="", keys_only=True)] == sorted(keys)
        with pytest.raises(errors.NoSpaceError) as full:
            store.increment("visits")
        assert not full.value.may_have_executed
        assert store.delete(all=True).deleted == len(keys)


def test_lost_replies_about_leases(etcd: EtcdCluster) -> None:
    with EtcdKvd(etcd) as node, InterruptingRelay(node.port, kv.KV_V1.program) as relay:
        server = f"127.0.0.1:{relay.port}"

        def lose_reply(procedure: int, call: Callable[[kvstore.Store], object]) -> None:
            is_lost = relay.interrupt_call(procedure, is_executed=True)
            with kvstore.connect(server, timeout=60) as store:
                call(store)
            assert is_lost.is_set()

        grant, revoke = kv.KV_V1.KV_LEASE_GRANT.number, kv.KV_V1.KV_LEASE_REVOKE.number
        lose_reply(grant, lambda store: store.put("k", "v", ttl=600))
        words = ("put", "new", "v", "--ttl=10m", "--if-revision=0")
        lose_reply(grant, lambda _: kvctl(*words, server=server).check_returncode())
        with pytest.raises(errors.LeaseExistsError) as exists:
            lose_reply(grant, lambda store: store.lease_grant(600, lease=70))
        with pytest.raises(errors.LeaseNotFoundError) as missing:
            lose_reply(revoke, lambda store: store.lease_revoke(70))
    assert exists.value.may_have_executed
    assert missing.value.may_have_executed
