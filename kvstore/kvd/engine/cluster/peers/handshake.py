"""The handshake, in which two nodes prove that they hold the cluster key without sending it.

    caller                                  called
      hello (nonce a)            ──────►
                                 ◄──────      hello (nonce b), HMAC "called" over both
      HMAC "caller" over both    ──────►
                                 ◄──────      result, HMAC "judged"

Each HMAC covers both hellos, with their nonces, node ids, directory ids and incarnations. This
makes it useless on another connection, for another node, or in the other direction. Later messages
are not signed: without TLS, an attacker who can modify packets can hijack a connection.

Any user of a host can listen at a free port, and relay the handshake to a real node. So the caller
sends the HMAC "caller" only to an incarnation (one run of a node's process) that had advertised the
address before the caller connected. That process has held the port all along, so nobody else can
have accepted the connection. Any other handshake is a *probe*, with the HMAC "prober": the nodes
get each other's hellos and the result, but neither uses the connection for anything else.

`Initiator` and `Responder` implement the two sides. `HandshakeRules` creates the hellos, and
decides which nodes to accept.
"""

import hmac
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd._generated.raft import hello, hello_answer, hello_proof
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.mvcc.terms import TermHistory
from kvstore.kvd.storage.directory import NO_DIRECTORY_ID

_CALLED_LABEL: Final = b"sunrpc-kv called"
_CALLER_LABEL: Final = b"sunrpc-kv caller"
_PROBER_LABEL: Final = b"sunrpc-kv prober"
_RESULT_LABEL: Final = b"sunrpc-kv judged"
"""Domain separation labels, so that no HMAC can be used in place of another."""

KEY_MISMATCH: Final = "the nodes hold different cluster keys: give both the same --cluster-key-file"


class HandshakeError(Exception):
    """The other node has not proved its identity."""


class ClusterKeyMismatchError(HandshakeError):
    """The other node does not hold the cluster key."""


class NodeMismatchError(HandshakeError):
    """The other node holds the key, but is not the node that was called."""


class VersionMismatchError(HandshakeError):
    """The two nodes have no version of the peer protocol in common."""


def _mac(key: bytes, label: bytes, *parts: bytes) -> bytes:
    return hmac.digest(key, label + b"".join(parts), "sha256")


def _pack_int(code: int) -> bytes:
    return code.to_bytes(4, signed=True)


def _pack_text(text: str) -> bytes:
    return text.encode(errors="surrogateescape")


class Initiator:
    """The calling side of one connection. `node_id` is the expected id, 0 for any."""

    def __init__(
        self, key: bytes, local_hello: hello, *, node_id: int = 0, listener: hello | None = None
    ) -> None:
        """Start with `local_hello`, whose nonce must be fresh.

        `listener` is a hello that advertised the address before the connection was opened. Unless
        its sender replies, the handshake is a probe.
        """
        self._key = key
        self._local_hello = local_hello.to_xdr()
        self._cluster_id = local_hello.cluster_id
        self._node_id = node_id
        self._listener = listener
        self._peer_hello: hello | None = None

    def verify_responder(self, reply: hello_answer) -> hello_proof:
        """Check the other node's proof, and return this node's.

        Raises `ClusterKeyMismatchError`, `NodeMismatchError`.
        """
        peer_hello = reply.hello.to_xdr()
        parts = _pack_int(reply.code), self._local_hello, peer_hello
        if not hmac.compare_digest(_mac(self._key, _CALLED_LABEL, *parts), reply.hmac):
            raise ClusterKeyMismatchError(KEY_MISMATCH)
        # Carry on with a node of another cluster, so it learns that it is using a member's address.
        is_other_cluster = reply.hello.cluster_id not in {0, self._cluster_id}
        if self._node_id and reply.hello.node != self._node_id and not is_other_cluster:
            raise NodeMismatchError(f"it is node {reply.hello.node}, not node {self._node_id}")
        self._peer_hello = reply.hello
        label = _CALLER_LABEL if is_same_incarnation(reply.hello, self._listener) else _PROBER_LABEL
        return raft.hello_proof(_mac(self._key, label, self._local_hello, peer_hello))

    def verify_result(self, reply: hello_answer) -> hello_answer:
        """Check and return the result of the handshake. Raises `HandshakeError`.

        Raises `ClusterKeyMismatchError` if the reply was signed with another key.
        """
        peer_hello = self._peer_hello
        if peer_hello is None:
            raise HandshakeError("it sent a result before the handshake")
        latest_hello = reply.hello
        parts = _pack_int(reply.code), self._local_hello, peer_hello.to_xdr(), latest_hello.to_xdr()
        signature = _mac(self._key, _RESULT_LABEL, *parts, _pack_text(reply.message))
        if not hmac.compare_digest(signature, reply.hmac):
            raise ClusterKeyMismatchError(KEY_MISMATCH)
        if not is_same_incarnation(latest_hello, peer_hello):
            raise NodeMismatchError(
                f"node {peer_hello.node} became node {latest_hello.node} on one connection"
            )
        return reply


def is_same_incarnation(peer: hello, other: hello | None) -> bool:
    """Return whether two hellos come from the same run of a node's process."""
    return other is not None and _identity_of(peer) == _identity_of(other)


def _identity_of(peer: hello) -> tuple[int, bytes, int]:
    return peer.node, peer.directory_id, peer.incarnation


class _ReceivedHello(NamedTuple):
    """A caller's hello, plus the XDR encodings of both nodes' hellos."""

    caller_hello: hello
    packed_caller_hello: bytes
    packed_local_hello: bytes


class Responder:
    """The called side of one connection. `peer` is the caller's hello once it is accepted."""

    def __init__(self, key: bytes) -> None:
        self._key = key
        self._pending_hello: _ReceivedHello | None = None
        """The last hello, until the caller tries to prove that it holds the key."""
        self._verified_hello: _ReceivedHello | None = None
        """The last hello, once the caller has proved that it holds the key."""
        self.deadline = 0.0
        """The time until which the server accepts the proof."""
        self.caller: hello | None = None
        """The hello of the node at the other end, even if it is rejected. None after a probe."""
        self.peer: hello | None = None

    def reply_to_hello(self, caller_hello: hello, local_hello: hello) -> hello_answer:
        """Return the reply to a hello, with this node's own hello. This restarts the handshake."""
        self.peer = self.caller = self._verified_hello = None
        packed = caller_hello.to_xdr(), local_hello.to_xdr()
        self._pending_hello = _ReceivedHello(caller_hello, *packed)
        signature = _mac(self._key, _CALLED_LABEL, _pack_int(raft.HELLO_OK), *packed)
        return raft.hello_answer(code=raft.HELLO_OK, message="", hello=local_hello, hmac=signature)

    def verify_proof(self, proof: hello_proof) -> hello | None:
        """Return the hello that the proof matches, or None. One attempt is allowed per hello."""
        pending_hello, self._pending_hello = self._pending_hello, None
        if pending_hello is None:
            return None
        caller_hello, *packed = pending_hello
        if hmac.compare_digest(_mac(self._key, _CALLER_LABEL, *packed), proof.hmac):
            self.caller = caller_hello
        elif not hmac.compare_digest(_mac(self._key, _PROBER_LABEL, *packed), proof.hmac):
            return None
        self._verified_hello = pending_hello
        return caller_hello

    def sign_result(
        self, caller_hello: hello, code: int, message: str, local_hello: hello
    ) -> hello_answer:
        """Return the signed result for `caller_hello`; HELLO_OK opens the connection.

        The connection stays unusable after a probe, if another hello has arrived since, or if this
        node does not belong to a cluster yet. `local_hello` is this node's current hello.
        """
        verified_hello = self._verified_hello
        signature = bytes(raft.HMAC_SIZE)  # invalid, unless the caller has proved this hello
        if verified_hello is not None and verified_hello.caller_hello is caller_hello:
            _, *packed = verified_hello
            parts = _pack_int(code), *packed, local_hello.to_xdr(), _pack_text(message)
            signature = _mac(self._key, _RESULT_LABEL, *parts)
            if code == raft.HELLO_OK and local_hello.cluster_id:
                self.peer = self.caller
        return raft.hello_answer(code=code, message=message, hello=local_hello, hmac=signature)


class HandshakeResult(NamedTuple):
    """A code (HELLO_...) and a message for the operator of the calling node."""

    code: int
    message: str = ""


ACCEPTED: Final = HandshakeResult(raft.HELLO_OK)
RESTORED_SEPARATELY: Final = (
    "the nodes were restored separately, so each belongs to another cluster; run kvctl snapshot "
    "restore only once, and give each node its directory from that run"
)
STILL_STARTING: Final = HandshakeResult(raft.HELLO_WAIT, "it is still starting")

_JOIN_HINT: Final = (
    "to join another cluster, name its nodes in --peers; to join this one, run `kvctl member add "
)
"""Prefix of a hint. Append the calling node's address and a closing backtick."""


class HandshakeRules:
    """This node's identity, and the rules for accepting other nodes.

    Until the node belongs to a cluster, `cluster_id` is 0, `initial_members` are the nodes that it
    has found, and `expected` is the number of nodes that it waits for.
    """

    def __init__(
        self,
        local_info: raft.member_info,
        incarnation: int,
        random_bytes: Callable[[int], bytes],
        *,
        feature_high: int = 1,
        initial_policy: int = 0,
        has_log: bool = False,
    ) -> None:
        """Start without a cluster. `local_info` holds this node's address and directory id.

        `feature_high` is the highest feature level that this node supports. `initial_policy` is the
        hash of the policy for a new cluster, 0 for none. `has_log` is True if the node will learn
        its cluster from its log.
        """
        self.local_info = local_info
        self.has_log = has_log
        self.initial_policy = initial_policy
        self.incarnation = incarnation
        self.feature_high = feature_high
        self.cluster_id = 0
        self.initial_members: tuple[raft.member_info, ...] = (local_info,)
        self.expected = 1
        # Before `join_cluster`, there are no members, and the state is empty.
        self._get_members: Callable[[], Mapping[int, raft.member_info]] = dict
        self._get_state: Callable[[], StateMachine] = StateMachine
        self.diverged_members: dict[int, str] = {}
        """A message for each member whose history contradicts this node's."""
        self._random_bytes = random_bytes

    def announce(self, initial_members: tuple[raft.member_info, ...], expected: int) -> None:
        """Set the initial members that hellos list, and the number of members to wait for."""
        self.initial_members = initial_members
        self.expected = expected

    def join_cluster(
        self,
        cluster_id: int,
        members: Callable[[], Mapping[int, raft.member_info]],
        state: Callable[[], StateMachine] = StateMachine,
    ) -> None:
        """Join a cluster. `members` returns its members, and `state` the applied log's state.

        Nodes that do not support the state's feature level, or contradict its history, are
        rejected.
        """
        self._get_state = state
        self.cluster_id = cluster_id
        self.initial_members = ()
        self.expected = 0
        self.initial_policy = 0
        self._get_members = members

    @property
    def members(self) -> Mapping[int, raft.member_info]:
        """The members that this node knows; empty before it belongs to a cluster."""
        return self._get_members()

    def is_removed(self, node_id: int) -> bool:
        """Return True if `node_id` is no longer a member.

        Ids are never reused. A node whose id is higher than all ids in the applied log may have
        joined since. So a node that is behind keeps its connections to newer members.
        """
        return node_id <= self._get_state().highest_member and node_id not in self.members

    def hello(self, *, has_quorum: bool = False) -> raft.hello:
        """Return this node's hello, with a new nonce.

        `has_quorum` is True if a majority of this node's cluster follows a leader.
        """
        info = self.local_info
        initial_members = self.initial_members
        history = self._get_state().history
        if self.cluster_id:
            members = self.members
            initial_members = tuple(members[node_id] for node_id in sorted(members))
        return raft.hello(
            cluster_id=self.cluster_id,
            node=info.node,
            directory_id=info.directory_id,
            incarnation=self.incarnation,
            address=info.address,
            feature_low=self._get_state().feature_level,
            feature_high=self.feature_high,
            initial_members=initial_members,
            expected=self.expected,
            initial_policy=self.initial_policy,
            applied=history.last,
            terms=history.terms,
            has_quorum=has_quorum,
            nonce=self._random_bytes(raft.NONCE_SIZE),
        )

    def is_self(self, hello: raft.hello) -> bool:
        """Return True if the hello is this node's own, sent to one of its other addresses."""
        return (hello.node, hello.directory_id) == (
            self.local_info.node,
            self.local_info.directory_id,
        )

    def should_connect(self, reply: hello_answer) -> bool:
        """Return whether a probe has found a member that this node has a reason to call.

        If a member says that this node is none, this node asks it whether it was removed.
        """
        is_cluster_reply = reply.code in {raft.HELLO_OK, raft.HELLO_NOT_A_MEMBER}
        return is_cluster_reply and reply.hello.cluster_id == self.cluster_id

    def is_claimed(self, hello: raft.hello) -> bool:
        """Return True if the caller's cluster has had a member at the address of this node.

        Either this host was reinstalled, and its node started as a separate cluster, or the
        caller's cluster was abandoned but one of its nodes is still running. Return False if this
        node's cluster has replaced the caller's.
        """
        return hello.cluster_id not in {0, self.cluster_id, *self._get_state().clusters} and any(
            info.address == self.local_info.address and info.directory_id != NO_DIRECTORY_ID
            for info in hello.initial_members
        )

    def is_restored_separately(self, hello: raft.hello) -> bool:
        """Return True if the caller's cluster and this one are restored from the same snapshot.

        Each restore creates a cluster with its own id. Without a majority, both stay at the
        snapshot's last entry.
        """
        history = self._get_state().history
        return (
            len(self._get_state().clusters) > 1
            and self.is_claimed(hello)
            and (hello.applied, hello.terms) == (history.last, history.terms)
        )

    def must_yield(self, hello: raft.hello) -> bool:
        """Return True if this node has to stop, because a working cluster claims its address.

        Only a cluster of one node yields. A larger one is unlikely to have been started by mistake.
        """
        return hello.has_quorum and len(self.members) == 1 and self.is_claimed(hello)

    def check_hello(
        self, hello: raft.hello, *, is_leader: bool, is_connected: bool = False
    ) -> HandshakeResult:
        """Decide whether to accept a node that holds the key.

        `is_connected` is True if this node is connected to the member with the same id. `is_leader`
        is True if this node is the leader, which has the newest list of members. If the result is
        HELLO_WAIT, the leader has to write the caller's directory id into the log, and then check
        again.
        """
        if hello.node == self.local_info.node:
            return HandshakeResult(
                raft.HELLO_SAME_NUMBER,
                f"id {hello.node} is in use by the node at {self.local_info.address}: give each "
                "node its own --id",
            )
        level = self._get_state().feature_level
        if hello.feature_low > self.feature_high or hello.feature_high < level:
            return HandshakeResult(
                raft.HELLO_NO_COMMON_LEVEL,
                f"node {self.local_info.node} supports feature levels {level} to "
                f"{self.feature_high}, the caller {hello.feature_low} to "
                f"{hello.feature_high}: update the older one",
            )
        if not self.cluster_id:
            return STILL_STARTING if self.has_log else ACCEPTED
        if self.is_restored_separately(hello):
            return HandshakeResult(raft.HELLO_WRONG_CLUSTER, RESTORED_SEPARATELY)
        if hello.cluster_id not in {0, self.cluster_id}:
            return HandshakeResult(
                raft.HELLO_WRONG_CLUSTER,
                f"node {self.local_info.node} belongs to cluster {self.cluster_id:016x}, "
                f"the caller to {hello.cluster_id:016x}",
            )
        return self._check_member(hello, is_leader=is_leader, is_connected=is_connected)

    def _check_member(
        self, hello: raft.hello, *, is_leader: bool, is_connected: bool
    ) -> HandshakeResult:
        member = self.members.get(hello.node)
        if member is None:
            return self._check_non_member(hello, is_leader=is_leader)
        if member.directory_id == hello.directory_id:
            return self._check_history(hello)
        if member.directory_id == NO_DIRECTORY_ID:
            if hello.cluster_id:
                return ACCEPTED
            return HandshakeResult(
                raft.HELLO_WAIT, f"node {hello.node} is still being added to the cluster"
            )
        if is_connected or member.address != hello.address:
            # The member may be healthy, so this message must not suggest its removal.
            return HandshakeResult(
                raft.HELLO_LOST_DIRECTORY,
                f"this node belongs to cluster {self.cluster_id:016x}, which has another node "
                f"{hello.node}, at {member.address or 'an unknown address'}: "
                f"{_JOIN_HINT}{hello.address}`, which gives the new node its own id",
            )
        return HandshakeResult(
            raft.HELLO_LOST_DIRECTORY,
            f"node {hello.node} is a member of cluster {self.cluster_id:016x}, but this is not "
            "its data directory: start it on the right one (--data-dir). Only if that is lost, "
            f"remove the member (kvctl member remove {hello.node}) and add this node under a "
            "new id",
        )

    def _check_history(self, hello: raft.hello) -> HandshakeResult:
        """Reject a member whose committed entries contradict those of this node."""
        divergence = self._get_state().history.divergence(TermHistory(hello.terms, hello.applied))
        if divergence is None:
            self.diverged_members.pop(hello.node, None)
            return ACCEPTED
        message = (
            f"nodes {hello.node} and {self.local_info.node} have different changes after revision "
            f"{divergence.revision}: a node has lost some, for example because it ran on an old "
            "copy of its data directory. Do not remove any member or directory; kvctl repair "
            "merges the changes"
        )
        self.diverged_members[hello.node] = message
        return HandshakeResult(raft.HELLO_CONFLICT, message)

    def _check_non_member(self, hello: raft.hello, *, is_leader: bool) -> HandshakeResult:
        if is_leader or self.is_removed(hello.node):
            return HandshakeResult(
                raft.HELLO_NOT_A_MEMBER,
                f"this node belongs to cluster {self.cluster_id:016x}, and node {hello.node} "
                f"is not a member: {_JOIN_HINT}{hello.address}`",
            )
        if hello.cluster_id:  # a member that was added after the entries that this node has applied
            return ACCEPTED
        return HandshakeResult(
            raft.HELLO_WAIT,
            f"node {self.local_info.node} does not know member {hello.node} yet: add it with "
            f"kvctl member add {hello.address}",
        )
