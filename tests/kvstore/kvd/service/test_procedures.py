"""Each procedure: its request to the engine, and its reply for each result."""

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc import command_results
from kvstore.kvd.service.kv_service import KvService
from tests.kvstore.changes import compact, increment, keepalive, revoke
from tests.kvstore.kvd.service.calls import (
    DELETION,
    KEY_WRITES,
    PROCEDURES,
    PUT,
    REPLICATED,
    TXN,
    arguments,
    header,
)
from tests.kvstore.kvd.service.fake_node import (
    CLUSTER,
    FORMER_CLUSTER,
    ITEM,
    TERM,
    FakeNode,
    call_service,
    client_of,
    forwarded_results,
    run,
)

COMMIT = kv.kv_commit(revision=9, durable_nodes=2)
DELETED = kv.kv_deleted(count=1, previous=(ITEM,))

CHANGES: list[tuple[str, Any, command_results.CommandResult, Any]] = [
    (
        "KV_PUT",
        commands.command_change_COMMAND_PUT(PUT),
        command_results.PutDone(9, ITEM),
        kv.kv_put_result_KV_OK(kv.kv_put_ok(COMMIT, ITEM)),
    ),
    (
        "KV_DELETE",
        commands.command_change_COMMAND_DELETE(DELETION),
        command_results.DeleteDone(9, 8, DELETED),
        kv.kv_delete_result_KV_OK(kv.kv_delete_ok(COMMIT, 8, DELETED)),
    ),
    (
        "KV_TXN",
        commands.command_change_COMMAND_TXN(TXN),
        command_results.TxnDone(9, 8, True, (kv.kv_operation_result_KV_OPERATION_PUT(None),)),
        kv.kv_txn_result_KV_OK(
            kv.kv_txn_ok(COMMIT, 8, True, (kv.kv_operation_result_KV_OPERATION_PUT(None),))
        ),
    ),
    (
        "KV_INCREMENT",
        increment(b"k", 3),
        command_results.IncrementDone(9, -4),
        kv.kv_increment_result_KV_OK(kv.kv_increment_ok(COMMIT, -4)),
    ),
    ("KV_COMPACT", compact(5), command_results.CompactDone(), kv.kv_compact_result_KV_OK()),
    (
        "KV_LEASE_REVOKE",
        revoke(6),
        command_results.LeaseRevoked(revision=9, count=4),
        kv.kv_lease_revoke_result_KV_OK(kv.kv_lease_revoke_ok(COMMIT, count=4)),
    ),
    (
        "KV_LEASE_KEEPALIVE",
        keepalive(6),
        command_results.LeaseKept(4000),
        kv.kv_lease_keepalive_result_KV_OK(kv.kv_lease_keepalive_ok(4000)),
    ),
]


@pytest.mark.parametrize(
    ("procedure", "change", "result", "expected"), CHANGES, ids=[change[0] for change in CHANGES]
)
async def test_change_becomes_a_log_command(
    procedure: str, change: Any, result: command_results.CommandResult, expected: Any
) -> None:
    node = FakeNode()
    node.result = result
    reply = await call_service(KvService(node), procedure)
    assert reply.result == expected
    ((command, _),) = node.proposals
    assert command.change == change
    assert reply.header == kv.kv_reply_header(
        cluster_id=CLUSTER,
        node_id=1,
        term=TERM,
        revision=9,
        compacted_revision=2,
        applied_index=12,
        age_ms=0,
        extensions=(),
    )


async def test_lease_and_session_ids_are_random() -> None:
    def result(command: commands.command) -> command_results.CommandResult:
        assert isinstance(command.change, commands.command_change_COMMAND_LEASE_GRANT)
        grant = command.change.grant
        return command_results.LeaseGranted(grant.lease, grant.ttl_ms)

    node = FakeNode()
    node.result = result
    service = KvService(node)
    reply = await call_service(service, "KV_LEASE_GRANT", lease=5)
    assert reply.result.ok == kv.kv_lease_grant_ok(lease=5, ttl_ms=4000)
    grants = [await call_service(service, "KV_LEASE_GRANT") for _ in range(3)]
    sessions = [await call_service(service, "KV_SESSION_OPEN") for _ in range(3)]
    ids = {reply.result.ok.lease for reply in grants}
    ids |= {reply.result.ok.session for reply in sessions}
    assert len(ids) == 6
    assert min(ids) >= 1 << 62
    assert len(node.proposals) == 4  # opening a session adds no log entry


@given(
    session=st.integers(1, (1 << 64) - 1),
    sequence=st.integers(1, (1 << 64) - 1),
    lowest=st.integers(0, (1 << 64) - 1),
    namespace=st.binary(max_size=9).filter(lambda name: name[:1] != b"\0"),  # these are reserved
    procedure=st.sampled_from(sorted(REPLICATED)),
)
def test_command_has_the_session_of_the_call(
    session: int, sequence: int, lowest: int, namespace: bytes, procedure: str
) -> None:
    async def test() -> None:
        node = FakeNode()
        node.result = command_results.rejection_result(kv.KV_BUSY, "not now")
        service = KvService(node)
        head = header(
            session=session,
            session_opened=7,
            sequence=sequence,
            lowest_unanswered=lowest,
            name_space=namespace,
        )
        packed = arguments(procedure, head=head).to_xdr()
        number = PROCEDURES[procedure].number
        assert await forwarded_results(service, number, packed, 1000) is not None
        ((command, _),) = node.proposals
        assert command.origin == commands.command_origin(
            session,
            session_opened=7,
            sequence=sequence,
            lowest_unanswered=lowest,
            checksum=command.origin.checksum,
            policy=0,
            caller=0,
            name_space=namespace,
            lease_rights=None,
        )

    run(test())


CHECKSUMS = {
    "KV_COMPACT": 0xC0741992331BBBB5,
    "KV_DELETE": 0x4CA18A4F1D5B3D9C,
    "KV_INCREMENT": 0x156318FE1C85125F,
    "KV_LEASE_GRANT": 0x0C472FA9B6EF1C2E,
    "KV_LEASE_KEEPALIVE": 0x6F10D0C8DD4C3A1A,
    "KV_LEASE_REVOKE": 0x24E876AA0C9C30E0,
    "KV_PUT": 0x059109F3EC86721E,
    "KV_TXN": 0x49C355E4D408B490,
}


@pytest.mark.parametrize("procedure", sorted(REPLICATED))
async def test_checksum_is_the_same_in_every_release(procedure: str) -> None:
    """Otherwise, a retry during an upgrade would be rejected, although the write was applied."""
    node = FakeNode()
    node.result = command_results.rejection_result(kv.KV_BUSY, "not now")
    await call_service(KvService(node), procedure, head=header(session=8, sequence=1))
    ((command, _),) = node.proposals
    checksum = command.origin.checksum
    assert procedure in CHECKSUMS, f'add "{procedure}": 0x{checksum:016X} to CHECKSUMS'
    assert checksum == CHECKSUMS[procedure]


async def test_change_without_sequence_has_no_session() -> None:
    node = FakeNode()
    head = header(session=8, session_opened=7, sequence=0, lowest_unanswered=4)
    node.result = command_results.LeaseKept(1)
    await call_service(KvService(node), "KV_LEASE_KEEPALIVE", head=head)
    ((command, _),) = node.proposals
    assert command.origin == commands.command_origin(
        session=0,
        session_opened=0,
        sequence=0,
        lowest_unanswered=0,
        checksum=0,
        policy=0,
        caller=0,
        name_space=b"",
        lease_rights=None,
    )


@pytest.mark.parametrize("procedure", sorted(KEY_WRITES))
async def test_unknown_wait_level_is_rejected(procedure: str) -> None:
    node = FakeNode()
    node.result = command_results.rejection_result(kv.KV_LEASE_UNKNOWN, "gone")
    levels = [kv.KV_WAIT_QUORUM, kv.KV_WAIT_ALL]
    for wait in levels:
        reply = await call_service(KvService(node), procedure, wait=wait)
        assert reply.result.code == kv.KV_LEASE_UNKNOWN
    assert [wait for _, wait in node.proposals] == levels
    reply = await call_service(KvService(node), procedure, wait=2)
    assert reply.result.code == kv.KV_INVALID
    assert len(node.proposals) == 2


# The results are those of `FakeMachine` for the default arguments.
READS: list[tuple[str, Any]] = [
    ("KV_GET", kv.kv_get_result_KV_OK(ITEM)),
    (
        "KV_LEASE_TTL",
        kv.kv_lease_ttl_result_KV_OK(
            kv.kv_lease_ttl_ok(granted_ttl_ms=6, ttl_ms=0, keys=(), more=False)
        ),
    ),
    (
        "KV_LEASE_LIST",
        kv.kv_lease_list_result_KV_OK(kv.kv_lease_list_ok((kv.kv_lease_info(1, 2, 1),), more=True)),
    ),
    (
        "KV_WATCH",
        kv.kv_watch_result_KV_OK(
            kv.kv_watch_ok(events=(), next=kv.kv_watch_position(revision=10, offset=0))
        ),
    ),
]


@pytest.mark.parametrize("min_revision", [0, 10], ids=["current", "future"])
@pytest.mark.parametrize(("procedure", "result"), READS, ids=[read[0] for read in READS])
async def test_read_reports_age_of_state(procedure: str, result: Any, min_revision: int) -> None:
    node = FakeNode(leader=2)
    node.age_ms = 30
    head = header(consistency=kv.KV_SERIALIZABLE, max_age_ms=50, min_revision=min_revision)
    reply = await call_service(KvService(node), procedure, head=head)
    assert reply.result == result
    assert reply.header.age_ms == 30
    assert node.reads == [(kv.KV_SERIALIZABLE, 50, min_revision)]
    assert node.proposals == []


BUSY_ERROR = NodeError(
    kv.KV_BUSY,
    "the queue is full",
    retry_after_ms=40,
    executed=kv.KV_EXECUTED_UNKNOWN,
    leader_address="host2:9001",
    unreachable=(kv.kv_node(3, "host3:9001"),),
)


@pytest.mark.parametrize("procedure", sorted(set(PROCEDURES) - {"KV_STATUS"}))
async def test_reply_has_all_fields_of_an_error(procedure: str) -> None:
    node = FakeNode()
    node.error = BUSY_ERROR
    reply = await call_service(KvService(node), procedure)
    assert reply.result.code == kv.KV_BUSY
    assert reply.result.error == kv.kv_error(
        message="the queue is full",
        reason=kv.KV_REASON_NONE,
        lease=0,
        retry_after_ms=40,
        leader_address="host2:9001",
        executed=kv.KV_EXECUTED_UNKNOWN,
        unreachable=(kv.kv_node(3, "host3:9001"),),
    )
    assert reply.header.age_ms == kv.KV_AGE_UNKNOWN


@pytest.mark.parametrize(
    ("code", "executed"),
    [
        (kv.KV_NOT_FOUND, kv.KV_EXECUTED_NO),
        (kv.KV_SESSION_UNKNOWN, kv.KV_EXECUTED_UNKNOWN),
        (kv.KV_OUTCOME_FORGOTTEN, kv.KV_EXECUTED_UNKNOWN),
    ],
)
@pytest.mark.parametrize("procedure", sorted(REPLICATED))
async def test_error_says_whether_change_may_have_executed(
    procedure: str, code: int, executed: int
) -> None:
    node = FakeNode()
    node.result = command_results.rejection_result(code, "no")
    reply = await call_service(KvService(node), procedure)
    assert (reply.result.code, reply.result.error.executed) == (code, executed)


@pytest.mark.parametrize(
    ("fields", "code"),
    [
        ({"cluster_id": CLUSTER + 1}, kv.KV_WRONG_CLUSTER),
        ({"consistency": 9}, kv.KV_INVALID),
        ({"extensions": (kv.kv_extension(9, critical=True, value=b""),)}, kv.KV_UNKNOWN_EXTENSION),
    ],
)
@pytest.mark.parametrize("procedure", PROCEDURES)
async def test_invalid_headers_are_rejected(
    procedure: str, fields: dict[str, Any], code: int
) -> None:
    node = FakeNode()
    reply = await call_service(KvService(node), procedure, head=header(**fields))
    assert reply.result.code == code
    assert (node.proposals, node.reads) == ([], [])


@pytest.mark.parametrize(
    ("fields", "voters", "seconds_with_leader", "code"),
    [
        ({"cluster_id": FORMER_CLUSTER}, 1, 0.0, kv.KV_OK),
        ({"cluster_id": CLUSTER, "hops": 1}, 1, 0.0, kv.KV_OK),
        ({"hops": 1}, 1, 0.0, kv.KV_UNAVAILABLE),
        ({"hops": 1}, 1, 10.0, kv.KV_OK),
        ({"hops": 1}, 2, 0.0, kv.KV_OK),
        ({"hops": 0}, 1, 0.0, kv.KV_OK),
    ],
)
async def test_new_cluster_rejects_clients_that_know_several_nodes(
    monkeypatch: pytest.MonkeyPatch,
    fields: dict[str, int],
    voters: int,
    seconds_with_leader: float,
    code: int,
) -> None:
    """Clients that know several nodes send `hops=1`. They may expect a different cluster."""
    node = FakeNode()
    monkeypatch.setattr(node, "members", lambda: FakeNode.members(node)[:voters])
    monkeypatch.setattr(node, "seconds_with_leader", lambda: seconds_with_leader)
    reply = await call_service(KvService(node), "KV_GET", head=header(**fields))
    assert reply.result.code == code


async def test_status_has_members_alarms_and_counters() -> None:
    node = FakeNode(node_id=2, leader=1)
    node.unreachable = {3}
    node.age_ms = 5
    service = KvService(node)
    async with client_of(service) as client:
        for _ in range(3):
            await client.KV_GET(arguments("KV_GET"))
        await client.KV_GET(arguments("KV_GET", head=header(cluster_id=1)))
        ok = (await client.KV_STATUS(arguments("KV_STATUS"))).result.ok
    assert ok.role == kv.KV_FOLLOWER
    assert ok.leader == kv.kv_node(1, "host1:9001")
    assert [(member.node.id, member.voter, member.reachable) for member in ok.members] == [
        (1, True, True),
        (2, True, True),
        (3, False, False),
    ]
    assert ok.alarms == node.state_machine.alarms
    numbers = {counter.name: counter.value for counter in ok.counters}
    assert numbers["calls_get"] == 4
    assert numbers["answers_ok"] == 3
    assert numbers["answers_wrong_cluster"] == 1
    assert numbers["requests_under_way"] == 1
    assert numbers["calls_per_second"] > 0
    assert 0 < numbers["latency_median_us"] <= numbers["latency_p99_us"]
    assert numbers["memory_bytes"] > 1 << 20
    assert "release" in {field.name for field in ok.properties}


@pytest.mark.parametrize("procedure", PROCEDURES)
async def test_changes_over_udp_need_a_session(procedure: str) -> None:
    unsafe = REPLICATED - {"KV_LEASE_KEEPALIVE"}

    node = FakeNode()
    node.result = command_results.rejection_result(kv.KV_BUSY, "reached the log")
    async with client_of(KvService(node), "udp://127.0.0.1:0") as client:
        call = getattr(client, procedure)
        code = (await call(arguments(procedure))).result.code
        if procedure not in REPLICATED:
            assert code == kv.KV_OK
            return
        assert code == (kv.KV_SESSION_REQUIRED if procedure in unsafe else kv.KV_BUSY)
        head = header(session=5, sequence=1)
        assert (await call(arguments(procedure, head=head))).result.code == kv.KV_BUSY
        without_sequence = msgspec.structs.replace(head, sequence=0)
        code = (await call(arguments(procedure, head=without_sequence))).result.code
        assert code == (kv.KV_INVALID if procedure in unsafe else kv.KV_BUSY)
