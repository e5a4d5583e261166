"""The handshake between nodes. A node trusts only peers that have the cluster key.

The trust is limited to one connection, and to one incarnation of the peer.
"""

import asyncio
import hashlib
import hmac
import os
import time
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from hypothesis import assume, given, settings
from hypothesis import strategies as st
from msgspec import structs

from kvstore._generated import kv
from kvstore.cluster_key import (
    ClusterKeyError,
    default_key_file,
    make_key,
    read_key,
)
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.connection import PeerConnection, PeerCredentials
from kvstore.kvd.engine.cluster.peers.handshake import (
    ACCEPTED,
    ClusterKeyMismatchError,
    HandshakeError,
    HandshakeRules,
    Initiator,
    NodeMismatchError,
    Responder,
)
from kvstore.kvd.engine.cluster.peers.raft_service import is_unusable_address
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.messages import wrap
from kvstore.kvd.storage.directory import NO_DIRECTORY_ID
from rpcgen_py.runtime.errors import AuthError, AuthStat, RemoteSystemError
from rpcgen_py.runtime.transport.client.connect import connect_async
from rpcgen_py.runtime.wire.address import parse_address
from tests.kvstore.cluster import python, run_in_threads
from tests.kvstore.kvd.engine.cluster.peers.fake_replicas import (
    ANNOUNCEMENT,
    CLUSTER,
    HELLOS,
    KEY,
    KEYS,
    U64,
    MemberPair,
    PeerNode,
    info,
    message,
    wait_until,
)


def do_handshake(
    caller_key: bytes,
    called_key: bytes,
    caller_hello: raft.hello,
    called_hello: raft.hello,
    latest_hello: raft.hello,
) -> tuple[Responder, list[bytes]]:
    """Perform a whole handshake. Return the responder, and the HMACs that were sent."""
    initiator = Initiator(caller_key, caller_hello, listener=called_hello)
    responder = Responder(called_key)
    reply = responder.reply_to_hello(caller_hello, called_hello)
    proof = initiator.verify_responder(reply)
    assert responder.peer is None
    verified_hello = responder.verify_proof(proof)
    assert verified_hello == caller_hello
    result = responder.sign_result(verified_hello, raft.HELLO_OK, "", latest_hello)
    assert initiator.verify_result(result) == result
    assert responder.peer == (caller_hello if latest_hello.cluster_id else None)
    return responder, [reply.hmac, proof.hmac, result.hmac]


@pytest.mark.deep
@settings(max_examples=25)
@given(KEYS, HELLOS, HELLOS, HELLOS, HELLOS, HELLOS)
def test_replayed_hmacs_are_rejected(
    key: bytes,
    caller_hello: raft.hello,
    called_hello: raft.hello,
    attacker_hello: raft.hello,
    new_called_hello: raft.hello,
    new_caller_hello: raft.hello,
) -> None:
    """Replay HMACs that were recorded, reflected, or obtained with chosen hellos. All must fail."""
    nonces = {
        hello.nonce
        for hello in (
            caller_hello,
            called_hello,
            attacker_hello,
            new_called_hello,
            new_caller_hello,
        )
    }
    assume(len(nonces) == 5)
    _, hmacs = do_handshake(key, key, caller_hello, called_hello, called_hello)
    _, reverse_hmacs = do_handshake(key, key, called_hello, caller_hello, caller_hello)
    hmacs += reverse_hmacs
    # The attacker sends recorded hellos of both nodes, and hellos of its own.
    for hello in (caller_hello, called_hello, attacker_hello, new_called_hello):
        hmacs.append(Responder(key).reply_to_hello(hello, called_hello).hmac)

    for recorded_hmac in hmacs:
        for hello in (caller_hello, called_hello, attacker_hello):
            responder = Responder(key)
            reply = responder.reply_to_hello(hello, new_called_hello)
            assert responder.verify_proof(raft.hello_proof(recorded_hmac)) is None
            assert responder.verify_proof(raft.hello_proof(reply.hmac)) is None
            assert responder.peer is None
        for sent_hello in (caller_hello, called_hello, attacker_hello, new_caller_hello):
            forged_reply = raft.hello_answer(
                code=raft.HELLO_OK, message="", hello=sent_hello, hmac=recorded_hmac
            )
            with pytest.raises(ClusterKeyMismatchError):
                Initiator(key, new_caller_hello).verify_responder(forged_reply)


@given(KEYS, HELLOS, HELLOS)
def test_proof_is_valid_once(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello
) -> None:
    initiator, responder = Initiator(key, caller_hello), Responder(key)
    proof = initiator.verify_responder(responder.reply_to_hello(caller_hello, called_hello))
    assert responder.verify_proof(proof) == caller_hello
    assert responder.verify_proof(proof) is None


@given(KEYS, HELLOS, HELLOS, HELLOS)
def test_new_hello_voids_result_of_previous_one(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello, new_hello: raft.hello
) -> None:
    initiator, responder = Initiator(key, caller_hello, listener=called_hello), Responder(key)
    proof = initiator.verify_responder(responder.reply_to_hello(caller_hello, called_hello))
    assert responder.verify_proof(proof) == caller_hello
    responder.reply_to_hello(new_hello, called_hello)  # while the node checks the first one
    result = responder.sign_result(caller_hello, raft.HELLO_OK, "", called_hello)
    assert responder.peer is None
    with pytest.raises(HandshakeError):
        initiator.verify_result(result)


@given(KEYS, HELLOS, HELLOS)
def test_wrong_proof_ends_handshake(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello
) -> None:
    initiator, responder = Initiator(key, caller_hello), Responder(key)
    proof = initiator.verify_responder(responder.reply_to_hello(caller_hello, called_hello))
    assert responder.verify_proof(raft.hello_proof(bytes(32))) is None
    assert responder.verify_proof(proof) is None  # only one attempt is allowed
    responder.reply_to_hello(caller_hello, structs.replace(called_hello, nonce=bytes(31) + b"\1"))
    assert responder.verify_proof(proof) is None or called_hello.nonce == bytes(31) + b"\1"


@pytest.mark.parametrize(
    "field",
    ["cluster_id", "node", "directory_id", "incarnation", "address", "feature_high", "nonce"],
)
@given(KEYS, HELLOS, HELLOS, HELLOS, st.sampled_from(["caller", "called"]))
def test_modified_hello_is_rejected(
    field: str,
    key: bytes,
    caller_hello: raft.hello,
    called_hello: raft.hello,
    other_hello: raft.hello,
    side: str,
) -> None:
    changed = {field: getattr(other_hello, field)}
    if side == "caller":
        assume(getattr(caller_hello, field) != changed[field])
        responder = Responder(key)
        reply = responder.reply_to_hello(structs.replace(caller_hello, **changed), called_hello)
    else:
        assume(getattr(called_hello, field) != changed[field])
        responder = Responder(key)
        reply = responder.reply_to_hello(caller_hello, called_hello)
        reply = structs.replace(reply, hello=structs.replace(called_hello, **changed))
    with pytest.raises(ClusterKeyMismatchError):
        Initiator(key, caller_hello).verify_responder(reply)


@given(KEYS, HELLOS, HELLOS, st.integers(raft.HELLO_WRONG_CLUSTER, raft.HELLO_CONFLICT))
def test_modified_result_is_rejected(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello, code: int
) -> None:
    initiator, responder = Initiator(key, caller_hello), Responder(key)
    verified_hello = responder.verify_proof(
        initiator.verify_responder(responder.reply_to_hello(caller_hello, called_hello))
    )
    assert verified_hello is not None
    result = responder.sign_result(verified_hello, code, "no", called_hello)
    assert responder.peer is None
    assert initiator.verify_result(result).code == code
    with pytest.raises(ClusterKeyMismatchError):
        initiator.verify_result(structs.replace(result, code=raft.HELLO_OK))
    with pytest.raises(ClusterKeyMismatchError):
        initiator.verify_result(structs.replace(result, message="wipe the node \udcff"))


@given(KEYS, HELLOS, HELLOS, U64)
def test_unexpected_node_is_rejected(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello, expected: int
) -> None:
    assume(expected not in {0, called_hello.node})
    # Use the same cluster id, since other clusters are not rejected until later.
    called_hello = structs.replace(called_hello, cluster_id=caller_hello.cluster_id)
    with pytest.raises(NodeMismatchError):
        Initiator(key, caller_hello, node_id=expected).verify_responder(
            Responder(key).reply_to_hello(caller_hello, called_hello)
        )


@given(KEYS, HELLOS, HELLOS)
def test_result_from_another_node_is_rejected(
    key: bytes, caller_hello: raft.hello, called_hello: raft.hello
) -> None:
    initiator, responder = Initiator(key, caller_hello), Responder(key)
    verified_hello = responder.verify_proof(
        initiator.verify_responder(responder.reply_to_hello(caller_hello, called_hello))
    )
    assert verified_hello is not None
    restarted = structs.replace(called_hello, incarnation=called_hello.incarnation ^ 1)
    with pytest.raises(NodeMismatchError):
        initiator.verify_result(responder.sign_result(verified_hello, raft.HELLO_OK, "", restarted))
    with pytest.raises(HandshakeError):
        Initiator(key, caller_hello).verify_result(
            responder.sign_result(verified_hello, raft.HELLO_OK, "", called_hello)
        )


def test_hmacs_match_specification() -> None:
    key = bytes(range(32))
    caller_hello, called_hello = (
        raft.hello(
            cluster_id=0,
            node=node,
            directory_id=bytes([node]) * 16,
            incarnation=1,
            address=f"localhost:900{node}",
            feature_low=1,
            feature_high=1,
            initial_members=(),
            expected=2,
            initial_policy=0,
            applied=0,
            terms=(),
            has_quorum=False,
            nonce=bytes([node]) * 32,
        )
        for node in (1, 2)
    )
    initiator, responder = Initiator(key, caller_hello, listener=called_hello), Responder(key)
    reply = responder.reply_to_hello(caller_hello, called_hello)
    proof = initiator.verify_responder(reply)
    verified_hello = responder.verify_proof(proof)
    assert verified_hello is not None
    result = responder.sign_result(verified_hello, raft.HELLO_WAIT, "wait", called_hello)

    def mac(text: bytes) -> bytes:
        return hmac.new(key, text, hashlib.sha256).digest()

    hellos = caller_hello.to_xdr() + called_hello.to_xdr()
    assert reply.hmac == mac(b"sunrpc-kv called" + bytes(4) + hellos)
    assert proof.hmac == mac(b"sunrpc-kv caller" + hellos)
    probe = Initiator(key, caller_hello).verify_responder(reply)
    assert probe.hmac == mac(b"sunrpc-kv prober" + hellos)
    wait_code = b"\0\0\0\6"  # HELLO_WAIT
    signed_parts = wait_code + hellos + called_hello.to_xdr() + b"wait"
    assert result.hmac == mac(b"sunrpc-kv judged" + signed_parts)


CREATE_KEY = (
    "import sys,pathlib,time\nfrom kvstore.cluster_key import make_key\n"
    "time.sleep(max(0, float(sys.argv[2]) - time.time()))\n"
    "print(make_key(pathlib.Path(sys.argv[1])).hex())"
)


def test_concurrent_processes_create_one_key(tmp_path: Path) -> None:
    path = tmp_path / "state" / "cluster.key"
    start_time = str(time.time() + 1)
    keys: set[str] = set()
    run_in_threads(*[lambda: keys.add(python(CREATE_KEY, path, start_time).stdout.strip())] * 5)
    assert keys == {read_key(path).hex()}
    assert path.stat().st_mode & 0o777 == 0o600
    assert list(path.parent.iterdir()) == [path]


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o660, 0o644, 0o601])
def test_key_file_open_to_others_is_rejected(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "cluster.key"
    make_key(path)
    path.chmod(mode)
    with pytest.raises(ClusterKeyError, match="chmod 600"):
        make_key(path)


@pytest.mark.parametrize(
    "text", ["", "ab" * 31, "xy" * 32, "ab" * 32 + "g", "é" * 64, "ab" * 4096], ids=len
)
def test_invalid_key_is_rejected(tmp_path: Path, text: str) -> None:
    path = tmp_path / "cluster.key"
    path.write_text(text)
    path.chmod(0o600)
    with pytest.raises(ClusterKeyError, match="openssl rand -hex"):
        read_key(path)


def test_key_path_must_be_a_file(tmp_path: Path) -> None:
    path = tmp_path / "pipe"
    os.mkfifo(path, 0o600)
    with pytest.raises(ClusterKeyError, match="not a file"):
        read_key(path)
    with pytest.raises(FileNotFoundError):
        read_key(tmp_path / "none")


def test_nodes_of_one_user_share_key_file(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert default_key_file() == tmp_path / "sunrpc-kv" / "cluster.key"
    monkeypatch.delenv("XDG_STATE_HOME")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert default_key_file() == tmp_path / ".local/state/sunrpc-kv/cluster.key"


UNAUTHENTICATED_CALLS = [
    ("RAFT_MESSAGE", wrap(message(2))),
    ("RAFT_SNAPSHOT", raft.snapshot_chunk(1, ANNOUNCEMENT, 1, 0, 0, b"")),
    ("RAFT_FORWARD", raft.forwarded_call(5, 6, 1000, b"")),
    ("RAFT_HEALTH_CHECK", raft.health_check(0, 0)),
    ("RAFT_PROVE", raft.hello_proof(bytes(32))),
]
"""Calls with arguments of the right types. Their values do not matter."""


@pytest.mark.parametrize(
    ("procedure", "argument"),
    UNAUTHENTICATED_CALLS,
    ids=[name for name, _ in UNAUTHENTICATED_CALLS],
)
async def test_unauthenticated_call_is_rejected(
    procedure: str, argument: object, members: MemberPair
) -> None:
    first, second = members
    async with await connect_async(f"tcp://localhost:{second.port}") as stranger:
        target = getattr(raft.RAFT_V2, procedure)
        packed = target.pack_args(argument)
        with pytest.raises(AuthError) as raised:
            await stranger.call(target, packed)
        assert raised.value.stat == AuthStat.AUTH_TOOWEAK
        # A hello alone gives no access, and neither does a forged proof.
        hello = raft.RAFT_V2.RAFT_HELLO
        await stranger.call(hello, hello.pack_args(first.rules.hello()))
        prove = raft.RAFT_V2.RAFT_PROVE
        reply = await stranger.call(prove, prove.pack_args(raft.hello_proof(bytes(32))))
        assert reply.code == raft.HELLO_WRONG_CLUSTER
        if procedure != "RAFT_PROVE":
            with pytest.raises(AuthError):
                await stranger.call(target, packed)
    assert not second.replica.messages
    assert not second.replica.calls


async def test_hello_over_udp_is_rejected(third: PeerNode) -> None:
    address = await third.server.listen("udp://127.0.0.1:0")
    hello = raft.RAFT_V2.RAFT_HELLO
    async with await connect_async(f"udp://127.0.0.1:{address.port}") as caller:
        with pytest.raises(AuthError):
            await caller.call(hello, hello.pack_args(third.rules.hello()))


async def test_removed_node_rejects_calls_of_members(members: MemberPair) -> None:
    first, second = members
    address = parse_address(f"localhost:{second.port}")
    connection = await PeerConnection.open(address, PeerCredentials(KEY), seconds=60)
    try:
        await connection.handshake(first.rules.hello(), 2, listener=second.rules.hello())
        second.service.leave()
        for procedure, *arguments in (
            (raft.RAFT_V2.RAFT_SNAPSHOT, raft.snapshot_chunk(1, ANNOUNCEMENT, 1, 0, 0, b"")),
            (raft.RAFT_V2.RAFT_HEALTH_CHECK, raft.health_check(0, 0)),
            (raft.RAFT_V2.RAFT_MEMBERSHIP,),
        ):
            with pytest.raises(RemoteSystemError):
                await connection.call(procedure, 60, *arguments)
    finally:
        await connection.close()


async def test_new_member_waits_if_leader_cannot_record_it(
    members: MemberPair, third: PeerNode
) -> None:
    leader, _ = members
    leader.members[3] = structs.replace(third.rules.local_info, directory_id=NO_DIRECTORY_ID)
    leader.replica.is_leader = True
    busy = NodeError(kv.KV_BUSY, "another change is pending")
    address = parse_address(f"localhost:{leader.port}")
    connection = await PeerConnection.open(address, PeerCredentials(KEY), seconds=60)
    try:
        with patch.object(leader.replica, "propose_conf_change", side_effect=busy):
            reply = await connection.handshake(third.rules.hello())
    finally:
        await connection.close()
    assert (reply.code, reply.message) == (raft.HELLO_WAIT, f"node 3 cannot join yet: {busy}")


@pytest.mark.parametrize(
    ("address", "is_unusable"), [("b:1", False), ("localhost:1", True), ("b:port", True)]
)
def test_remote_caller_must_advertise_usable_address(address: str, *, is_unusable: bool) -> None:
    peer = SimpleNamespace(host="192.0.2.2", local_host="192.0.2.1")
    assert is_unusable_address(address, peer) == is_unusable


async def test_caller_from_another_cluster_is_rejected() -> None:
    first, second = await PeerNode(1).open(), await PeerNode(2).open()
    infos = first.rules.local_info, second.rules.local_info
    first.rules.join_cluster(CLUSTER + 1, lambda: {info.node: info for info in infos})
    address = parse_address(f"localhost:{second.port}")
    connection = await PeerConnection.open(address, PeerCredentials(KEY), seconds=5)
    reply = await connection.handshake(first.rules.hello(), 2, listener=second.rules.hello())
    assert reply.code == raft.HELLO_OK
    second.join(CLUSTER, *infos)
    assert connection.post(raft.RAFT_V2.RAFT_MESSAGE, wrap(message(2)).to_xdr())
    health_check = raft.RAFT_V2.RAFT_HEALTH_CHECK
    with pytest.raises(AuthError):
        await connection.call(health_check, 5, raft.health_check(0, 0))
    assert not second.replica.messages
    await connection.close()
    await first.close()
    await second.close()


def rules_of(cluster_id: int, *infos: raft.member_info) -> HandshakeRules:
    """Return the rules of the last member in `infos`. Its cluster has replaced cluster 5."""
    rules = HandshakeRules(infos[-1], 1, os.urandom)
    members = {info.node: info for info in infos}
    state = StateMachine()
    state.clusters = cluster_id, 5
    rules.join_cluster(cluster_id, lambda: members, lambda: state)
    return rules


def test_lagging_node_accepts_member_that_has_joined() -> None:
    """The entry with the caller's directory id has not reached this node yet."""
    local_info, caller_info = info(1), info(2)
    local_rules = rules_of(CLUSTER, info(2, NO_DIRECTORY_ID), local_info)
    hello = rules_of(CLUSTER, local_info, caller_info).hello()
    assert local_rules.check_hello(hello, is_leader=False) == ACCEPTED


@pytest.mark.parametrize(
    ("cluster_id", "address", "has_joined", "is_claimed"),
    [
        (8, "a:1", True, True),
        (7, "a:1", True, False),
        (5, "a:1", True, False),  # cluster 5 was replaced
        (8, "c:1", True, False),  # the caller's cluster has no member at this address
        (8, "a:1", False, False),  # this node is still being added to the caller's cluster
    ],
)
@pytest.mark.parametrize(
    ("is_alone", "has_quorum", "must_yield"),
    [
        (True, True, True),
        (False, True, False),  # this node was not started by mistake
        (True, False, False),  # the other cluster may have been abandoned
    ],
)
def test_single_node_yields_claimed_address(
    cluster_id: int,
    address: str,
    has_joined: bool,
    is_claimed: bool,
    is_alone: bool,
    has_quorum: bool,
    must_yield: bool,
) -> None:
    """Check the conditions under which a node started as a separate cluster by mistake stops."""
    local_info, caller_info, other_info = (
        raft.member_info(node, info_address, bytes([node]) * raft.DIRECTORY_ID_SIZE)
        for node, info_address in ((1, "a:1"), (2, "b:1"), (3, "d:1"))
    )
    directory_id = b"\t" * raft.DIRECTORY_ID_SIZE if has_joined else NO_DIRECTORY_ID
    caller_rules = rules_of(cluster_id, raft.member_info(1, address, directory_id), caller_info)
    local_rules = rules_of(7, local_info) if is_alone else rules_of(7, other_info, local_info)
    hello = caller_rules.hello(has_quorum=has_quorum)
    assert local_rules.is_claimed(hello) == is_claimed
    assert local_rules.must_yield(hello) == (is_claimed and must_yield)


async def test_node_stops_once_claiming_cluster_has_quorum(
    members: MemberPair, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, second = members
    first.replica.is_in_quorum = False
    await second.close()
    new = PeerNode(2)
    new.port = second.port
    await new.open()
    failures: list[str] = []
    monkeypatch.setattr(new.replica, "fail", failures.append)
    new.join(CLUSTER + 1, new.rules.local_info)
    try:
        await wait_until(
            lambda: (
                2 in first.connections.cluster_id_mismatches()
                and 2 in new.connections.cluster_id_mismatches()
            )
        )
        assert "a member of cluster 0000000000000007" in new.connections.cluster_id_mismatches()[2]
        assert not failures
        first.replica.is_in_quorum = True
        await wait_until(lambda: failures)
    finally:
        await new.close()
    await second.open()
    second.join(CLUSTER, first.rules.local_info, second.rules.local_info)


async def test_member_of_another_cluster_is_logged_once(
    caplog: pytest.LogCaptureFixture, members: MemberPair
) -> None:
    first, second = members
    other_node = PeerNode(2, directory_id=second.directory_id)
    await second.close()
    other_node.port = second.port
    for _ in range(2):
        await other_node.open()
        other_node.join(CLUSTER + 1, first.rules.local_info, second.rules.local_info)
        await wait_until(lambda: "belongs to cluster" in first.connections.problem(2))
        await other_node.close()
        await wait_until(lambda: "belongs to cluster" not in first.connections.problem(2))
    messages = [
        message for message in caplog.messages if message.startswith("node 2 at localhost:")
    ]
    (line,) = messages
    assert "cluster 0000000000000008, but this node to cluster 0000000000000007" in line
    await second.open()
    second.join(CLUSTER, first.rules.local_info, second.rules.local_info)


async def test_node_of_another_cluster_is_rejected_even_if_it_accepts(
    members: MemberPair, third: PeerNode
) -> None:
    first, _ = members
    first.members[3] = third.rules.local_info
    third.rules.join_cluster(CLUSTER + 1, dict)
    with patch.object(third.rules, "check_hello", return_value=ACCEPTED):
        await wait_until(lambda: "belongs to cluster" in first.connections.problem(3))
        assert first.connections.feature_level(3) is None


async def test_impostor_gets_no_messages(members: MemberPair) -> None:
    first, second = members
    infos = first.rules.local_info, second.rules.local_info
    impostors = {
        "different cluster keys": (
            PeerNode(2, directory_id=second.directory_id, key=bytes(32)),
            CLUSTER,
        ),
        "this is not its data directory": (PeerNode(2), CLUSTER),
        "belongs to cluster": (PeerNode(2, directory_id=second.directory_id), CLUSTER + 1),
    }
    await second.close()
    for problem, (impostor, cluster_id) in impostors.items():
        impostor.port = second.port
        await impostor.open()
        impostor.join(cluster_id, *infos)
        await wait_until(lambda problem=problem: problem in first.connections.problem(2))
        assert first.connections.is_partitioned(2)
        first.connections.send(message(2))
        await asyncio.sleep(0.1)  # enough for a message to arrive
        assert not impostor.replica.messages
        await impostor.close()
        # Nothing is listening on the port now.
        await wait_until(lambda: not first.connections.is_partitioned(2))
    await second.open()
    second.join(CLUSTER, *infos)
