"""The rights that each call of kv.x and admin.x needs, for each kind of caller."""

import asyncio
from inspect import isawaitable
from itertools import combinations, product
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from kvstore._generated import admin, kv
from kvstore.cluster_key import admin_proof
from kvstore.kvd._generated import command as commands
from kvstore.kvd.access.policy import (
    PROVED,
    AccountIdentity,
    Operation,
    Policy,
    Rule,
    is_operator,
    parse_policy,
)
from kvstore.kvd.mvcc.command_results import RequestError, rejection_result
from kvstore.kvd.service.admin import AdminService
from kvstore.kvd.service.forwarding import AUTHORIZED, policy_extension
from kvstore.kvd.service.in_process_calls import pass_result
from kvstore.kvd.service.kv_service import KvService
from rpcgen_py import AUTH_SYS, DeferredReply, Identity, Peer, ProcessCredentials
from rpcgen_py.errors import AuthError
from tests.kvstore.changes import compare, delete_op, put_op, range_op, single, txn_op
from tests.kvstore.kvd.access.host_users import READER, STRANGER, TRUSTED, local_users
from tests.kvstore.kvd.service.calls import PROCEDURES, ZERO_HEADER, arguments, header
from tests.kvstore.kvd.service.fake_node import FakeNode, outage_of, policy_item
from tests.kvstore.kvd.service.plain_call import PlainCall

READ, WRITE, LEASE, COMPACT, STATUS = (
    Operation(name) for name in ("read", "write", "lease", "compact", "status")
)
KEY = single(b"k")
REMOTE = Identity(0, Peer("tcp", "192.0.2.9"))

OPERATIONS = [
    (range_op(KEY), {READ}),
    (put_op(b"k"), {WRITE}),
    (put_op(b"k", flags=kv.KV_PREVIOUS), {READ, WRITE}),
    (put_op(b"k", lease=6), {WRITE, LEASE}),
    (delete_op(KEY), {WRITE}),
    (delete_op(KEY, kv.KV_PREVIOUS), {READ, WRITE}),
]
CALLS: list[tuple[str, dict[str, Any], set[Operation]]] = [
    ("KV_SESSION_OPEN", {}, set()),
    ("KV_STATUS", {}, {STATUS}),
    ("KV_COMPACT", {}, {COMPACT}),
    ("KV_GET", {}, {READ}),
    ("KV_RANGE", {}, {READ}),
    ("KV_WATCH", {}, {READ}),
    ("KV_INCREMENT", {}, {READ, WRITE}),
    *(("KV_PUT", {"put": op}, needed) for op, needed in OPERATIONS[1:4]),
    *(("KV_DELETE", {"deletion": op}, needed) for op, needed in OPERATIONS[4:]),
    *(("KV_TXN", {"txn": txn_op(op)}, needed) for op, needed in OPERATIONS),
    *(("KV_TXN", {"txn": txn_op(failure=[op])}, needed) for op, needed in OPERATIONS),
    ("KV_TXN", {}, {READ, WRITE}),
    ("KV_TXN", {"txn": txn_op()}, {READ}),
    *((name, {}, {LEASE}) for name in PROCEDURES if name.startswith("KV_LEASE_")),
]
"""A procedure, its arguments, and the operations that its caller needs."""


def new_node(**config: Any) -> FakeNode:
    node = FakeNode(**config)
    node.result = rejection_result(kv.KV_LEASE_UNKNOWN, "the call reached the log")
    return node


async def code_of(service: KvService, name: str, arg: Any, caller: Identity = REMOTE) -> int:
    """Call the service without a connection, and return the code of its result."""
    reply = getattr(service, name)(arg, PlainCall(caller.peer, caller))
    if isinstance(reply, DeferredReply):
        future = asyncio.get_running_loop().create_future()
        pass_result(reply, future.set_result)
        reply = future
    return (await reply if isawaitable(reply) else reply).result.code


async def assert_may_do_only(service: KvService, caller: Identity, allowed: set[Operation]) -> None:
    for name, fields, needed in CALLS:
        code = await code_of(service, name, arguments(name, **fields), caller)
        assert (code != kv.KV_DENIED) == (needed <= allowed), (name, fields, allowed)


def test_table_has_every_procedure() -> None:
    assert {name for name, _, _ in CALLS} == PROCEDURES.keys()


@pytest.mark.parametrize("count", range(len(Operation) + 1))
async def test_call_needs_exactly_its_operations(count: int) -> None:
    for operations in combinations(Operation, count):
        service = KvService(new_node(), policy=Policy([Rule(frozenset(operations))]))
        await assert_may_do_only(service, REMOTE, set(operations))


@pytest.mark.parametrize("part", ["compares", "success", "failure"])
async def test_each_part_of_a_transaction_needs_rights_on_its_key(part: str) -> None:
    policy = parse_policy('[[allow]]\noperations = ["read", "write"]\nprefixes = ["own"]')
    service = KvService(new_node(), policy=policy)
    for keys in product([b"own", b"other"], repeat=2):
        if part == "compares":
            txn = txn_op(compares=[compare(single(key), kv.KV_TARGET_LEASE) for key in keys])
        else:
            operations = [range_op(single(key)) for key in keys]
            txn = txn_op(*operations) if part == "success" else txn_op(failure=operations)
        code = await code_of(service, "KV_TXN", arguments("KV_TXN", txn=txn))
        assert (code == kv.KV_DENIED) == (b"other" in keys), keys


@pytest.mark.parametrize(("condition", "is_denied"), [("", False), ('namespaces = [""]', True)])
async def test_list_of_namespaces_needs_rights_in_all(condition: str, is_denied: bool) -> None:
    policy = parse_policy(f'[[allow]]\noperations = ["read"]\n{condition}')
    arg = arguments("KV_RANGE")
    arg = replace(arg, range=replace(arg.range, want=kv.KV_WANT_NAMESPACES))
    code = await code_of(KvService(new_node(), policy=policy), "KV_RANGE", arg)
    assert code == (kv.KV_DENIED if is_denied else kv.KV_OK)


# ---------------------------------------------------------------------- without a policy


def local_caller(owner: int) -> Identity:
    """Return a caller on this host, who claims to be the trusted user."""
    return Identity(AUTH_SYS, Peer("tcp", "127.0.0.1", tcp_owner=owner), uid=TRUSTED, gid=0)


@pytest.mark.parametrize(
    ("caller", "allowed"),
    [
        (local_caller(TRUSTED), set(Operation)),
        (local_caller(READER), {READ, STATUS}),
        (local_caller(STRANGER), {STATUS}),
        (REMOTE, {STATUS}),
        (AccountIdentity(0, REMOTE.peer, principal="app", password_hash=""), set(Operation)),
        (AUTHORIZED, set(Operation)),
    ],
    ids=["trusted", "cache group", "stranger", "remote", "account", "member"],
)
async def test_private_node_checks_every_call(caller: Identity, allowed: set[Operation]) -> None:
    service = KvService(new_node())
    with local_users() as service.local_users:
        await assert_may_do_only(service, caller, allowed)
        if READ in allowed:
            return
        with pytest.raises(RequestError, match="--allow-user"):
            await service.recent_changes(caller)


async def test_policy_replaces_the_local_users() -> None:
    service = KvService(node := new_node())
    with local_users() as service.local_users:
        node.policy = policy_item('[[allow]]\noperations = ["write"]', revision=3)
        service.follow_policy()
        for owner in (TRUSTED, STRANGER):
            await assert_may_do_only(service, local_caller(owner), {WRITE})


@pytest.mark.parametrize(("cache_group", "keys"), [(None, "abcd"), (50, "ab"), (51, "a")])
async def test_shared_memory_has_only_keys_that_its_group_may_read(
    cache_group: int | None, keys: str
) -> None:
    node = new_node(cache_group=cache_group)
    node.segment = Mock()
    rules = {"a": "", "b": "groups = [50]", "c": "users = [0]", "d": 'from = ["127.0.0.1"]'}
    text = "".join(
        f'[[allow]]\noperations = ["read"]\nkeys = ["{key}"]\n{condition}\n'
        for key, condition in rules.items()
    )
    node.policy = policy_item(text, revision=3)
    KvService(node)
    (may_share,) = node.segment.restrict_shared_keys.call_args.args
    assert [key for key in rules if may_share(b"", key.encode())] == [*keys]


# ---------------------------------------------------------------------- the keys of leases

LEASE_POLICY = """
[[allow]]
operations = ["lease", "write"]
keys = ["k"]
namespaces = ["", "n"]

[[allow]]
operations = ["read"]
keys = ["r"]

[[allow]]
operations = ["read", "write"]
users = [0]
"""


def assert_allows_only(rights: commands.command_rights, key: bytes, *namespaces: bytes) -> None:
    (rule,) = rights.rules
    assert (rule.namespaces, rule.spans[0]) == (namespaces, commands.command_span(key, key + b"\0"))


@pytest.mark.parametrize("is_forwarded", [False, True])
@pytest.mark.parametrize(
    ("name", "fields"),
    [
        ("KV_LEASE_REVOKE", {}),
        ("KV_LEASE_KEEPALIVE", {}),
        ("KV_PUT", {"put": put_op(b"k", lease=6)}),
        ("KV_TXN", {"txn": txn_op(put_op(b"k", lease=6))}),
    ],
)
async def test_use_of_a_lease_is_limited_to_writable_keys(
    name: str, fields: dict[str, Any], is_forwarded: bool
) -> None:
    service = KvService(node := new_node(), policy=parse_policy(LEASE_POLICY, revision=5))
    caller, head = REMOTE, ZERO_HEADER
    if is_forwarded:
        extension = policy_extension(5, rule_set=service.policy.rule_set(REMOTE), caller=0)
        caller, head = AUTHORIZED, header(extensions=(extension,))
    await code_of(service, name, arguments(name, head=head, **fields), caller)
    ((command, _),) = node.proposals
    assert_allows_only(command.origin.lease_rights, b"k", b"", b"n")


async def test_keys_of_a_lease_are_limited_to_readable_ones() -> None:
    service = KvService(node := new_node(), policy=parse_policy(LEASE_POLICY))
    node.lease_ttl = AsyncMock(wraps=node.lease_ttl)
    await code_of(service, "KV_LEASE_TTL", arguments("KV_LEASE_TTL", keys=True))
    assert_allows_only(node.lease_ttl.call_args.args[-1], b"r")


async def test_leases_listed_under_old_rights_are_not_returned() -> None:
    node = new_node()
    node.policy = policy_item(LEASE_POLICY, revision=3)
    service = KvService(node)

    async def replace_policy(*_: object) -> None:
        node.policy = policy_item(LEASE_POLICY.replace('"k"', '"other"'), revision=10)
        service.follow_policy()

    node.wait_until_current = replace_policy
    assert await code_of(service, "KV_LEASE_LIST", arguments("KV_LEASE_LIST")) == kv.KV_BUSY


# ---------------------------------------------------------------------- operators

CLUSTER_KEY, NONCE = bytes(range(32)), bytes(32)
PEERS = {
    "tcp": REMOTE.peer,
    "tls": replace(REMOTE.peer, encrypted=True, certificate="CN=root"),
    "unix": Peer("unix", process=ProcessCredentials(pid=1, uid=STRANGER, gid=0)),
}
OPEN_TO_ALL = {"NULL", "CHALLENGE", "PROVE", "WHOAMI", "CHANGES", "LOGIN"}


def admin_service(recent_changes: Any = None) -> AdminService:
    return AdminService(outage_of(FakeNode()), CLUSTER_KEY, recent_changes, log_in=Mock())


def context_at(peer: Peer) -> Any:
    """Return the context of a caller who claims to be root."""
    return PlainCall(peer, Identity(AUTH_SYS, peer, uid=0, gid=0))


@pytest.mark.parametrize("peer", [*PEERS.values(), Peer("tcp", "127.0.0.1", tcp_owner=0)], ids=str)
async def test_admin_calls_are_only_for_operators(peer: Peer) -> None:
    service = admin_service()
    for procedure in admin.ADMIN_V1.procedures:
        if procedure.name.removeprefix("ADMIN_") not in OPEN_TO_ALL:
            with pytest.raises(AuthError):
                await getattr(service, procedure.name)(Mock(header=ZERO_HEADER), context_at(peer))


@pytest.mark.parametrize("channel", PEERS)
async def test_proof_needs_the_key_and_the_channel(channel: str) -> None:
    service = admin_service()
    for key, proved_channel in product([CLUSTER_KEY, bytes(32)], PEERS):
        context = context_at(PEERS[channel])
        challenge = await service.ADMIN_CHALLENGE(context)
        proof = admin.admin_proof(NONCE, admin_proof(key, challenge, NONCE, proved_channel))
        is_right = (key, proved_channel) == (CLUSTER_KEY, channel)
        assert await service.ADMIN_PROVE(proof, context) == is_operator(context) == is_right


async def test_challenge_allows_one_attempt_on_its_connection() -> None:
    service, context, other = admin_service(), context_at(REMOTE.peer), context_at(REMOTE.peer)
    challenge = await service.ADMIN_CHALLENGE(context)
    proof = admin.admin_proof(NONCE, admin_proof(CLUSTER_KEY, challenge, NONCE, "tcp"))
    assert not await service.ADMIN_PROVE(proof, other)
    await service.ADMIN_CHALLENGE(other)
    assert not await service.ADMIN_PROVE(proof, other)
    assert not await service.ADMIN_PROVE(admin.admin_proof(NONCE, bytes(32)), context)
    assert not await service.ADMIN_PROVE(proof, context)


@pytest.mark.parametrize("has_proved", [False, True])
async def test_only_operators_see_all_recent_changes(has_proved: bool) -> None:
    service, context = admin_service(recent_changes := AsyncMock()), context_at(REMOTE.peer)
    service.serve(FakeNode(), operations=Mock())
    if has_proved:
        context.state[PROVED] = True
    await service.ADMIN_CHANGES(admin.admin_call(ZERO_HEADER), context)
    recent_changes.assert_awaited_once_with(None if has_proved else context.identity)
