"""Peer discovery: on a node's first start, and after addresses have changed.

On its first start, a node repeatedly sends hellos to the addresses in `--peers`. Each hello lists
the nodes that the sender has found so far. Once all nodes are running and list the same set, they
form a cluster. From then on, their hellos contain the cluster id, so a node that starts late can
join.

If all hosts get new addresses at once, the addresses in the log are useless. So a member also sends
hellos to each address in `--peers` (a *seed*) to find out which member is there. It retries until
that member is connected, and starts again whenever the connection is lost. The other member learns
the address of this node from the hello.
"""

import asyncio
import hashlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.addresses import is_loopback
from kvstore.kvd.engine.cluster.peers.connection import (
    STEP_TIMEOUT,
    PeerConnection,
    PeerCredentials,
)
from kvstore.kvd.engine.cluster.peers.handshake import (
    ClusterKeyMismatchError,
    HandshakeError,
    HandshakeRules,
)
from kvstore.kvd.engine.interface import cancel_tasks, start_background_task
from rpcgen_py import parse_address
from rpcgen_py.errors import RpcError, XdrError

_RETRY_INTERVAL: Final = 0.1
"""Seconds between two hellos to one address."""


class StartupError(Exception):
    """The node cannot form or join a cluster; the message gives the remedy."""


class MemberRefusedError(StartupError):
    """The cluster refuses this data directory, as that of a removed node or as an old copy."""


async def discover_cluster(
    rules: HandshakeRules,
    credentials: PeerCredentials,
    peers: dict[str, int],
    report: Callable[[str], None],
) -> FormCluster | JoinCluster:
    """Send hellos to all peers until this node can form or join a cluster.

    Meanwhile, this function updates `rules`, from which the server creates the replies to other
    nodes' hellos. `report` gets a line whenever the reason for waiting has changed. Raises
    `StartupError`.
    """
    discovery = _Discovery(rules, credentials, peers, report)
    try:
        return await discovery.decided
    finally:
        await discovery.stop()


class _Discovery:
    """A search for peers, with one task per address that repeats the handshake."""

    def __init__(
        self,
        rules: HandshakeRules,
        credentials: PeerCredentials,
        peers: dict[str, int],
        report: Callable[[str], None],
    ) -> None:
        self.decided: asyncio.Future[FormCluster | JoinCluster] = (
            asyncio.get_running_loop().create_future()
        )
        self._rules = rules
        self._credentials = credentials
        self._report = report
        self._reported_reasons: tuple[str, ...] = ()
        self._statuses: dict[str, PeerStatus] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}  # by address
        self._configured_peers = peers
        for address, node_id in peers.items():
            self._statuses[address] = PeerStatus(node_id=node_id)
            self._start_query(address, node_id)
        self._update_decision()

    async def stop(self) -> None:
        await cancel_tasks(*self._tasks.values())
        self._tasks.clear()  # their tracebacks refer to this object

    def _start_query(self, address: str, node_id: int) -> None:
        self._tasks[address] = start_background_task(self._query_repeatedly(address, node_id))

    async def _query_repeatedly(self, address: str, node_id: int) -> None:
        while True:
            try:
                await self._query_once(address, node_id)
            except (OSError, ValueError, RpcError, XdrError, HandshakeError) as error:
                problem = error.reason if isinstance(error, RpcError) else str(error)
                if isinstance(error, ClusterKeyMismatchError):
                    problem = f"cannot be trusted: {problem}"
                # The earlier reply may be outdated.
                self._update_status(address, PeerStatus(problem=problem, node_id=node_id))
            await asyncio.sleep(_RETRY_INTERVAL)

    async def _query_once(self, address: str, node_id: int) -> None:
        connection = await PeerConnection.open(
            parse_address(address), self._credentials, STEP_TIMEOUT
        )
        try:
            while True:
                # Accept any node here: `decide` checks it, and can explain a problem.
                reply = await connection.handshake(self._rules.hello())
                self._check_alias(address, node_id, reply.hello)
                peer_reply = PeerReply(reply.code, reply.message, reply.hello)
                self._update_status(address, PeerStatus(peer_reply, problem="", node_id=node_id))
                await asyncio.sleep(_RETRY_INTERVAL)
        finally:
            await connection.close()

    def _check_alias(self, address: str, node_id: int, hello: raft.hello) -> None:
        """Raise `HandshakeError` if a new node replies at what looks like another node's address.

        A stranger there may be relaying the hello, so that the cluster forms without that node.
        """
        has_other_id = self._rules.is_self(hello) and node_id not in {0, hello.node}
        own_port = hello.address and parse_address(hello.address).port
        has_other_port = own_port != parse_address(address).port
        if not hello.cluster_id and (has_other_id or has_other_port):
            raise HandshakeError(
                f"it leads to node {hello.node} at {hello.address}; check --peers, and that node's "
                "--advertise"
            )

    def _update_status(self, address: str, status: PeerStatus) -> None:
        reply = status.reply
        is_in_cluster = reply is not None and reply.hello.cluster_id != 0
        if address in self._configured_peers or is_in_cluster:
            self._statuses[address] = status
        else:  # learned from another node, and no longer useful
            self._statuses.pop(address, None)
        if reply is not None and is_in_cluster:
            self._query_members(member.address for member in reply.hello.initial_members)
        self._update_decision()

    def _query_members(self, addresses: Iterable[str]) -> None:
        """Send hellos to the members of an existing cluster, whose leader can admit this node."""
        for address in addresses:
            if address and address not in self._tasks:
                self._start_query(address, node_id=0)

    def _update_decision(self) -> None:
        if self.decided.done():
            return
        decision: Decision = decide(self._rules, self._statuses)
        if isinstance(decision, AbortStart):
            self.decided.set_exception(StartupError(decision.message))
        elif isinstance(decision, KeepWaiting):
            self._rules.announce(decision.found_members, decision.expected)
            if decision.reasons != self._reported_reasons:
                self._reported_reasons = decision.reasons
                self._report("waiting for " + "; ".join(decision.reasons))
        else:
            # Announce the decision now. Otherwise the others would wait until this node has created
            # its log.
            self._rules.announce(decision.members, len(decision.members))
            self.decided.set_result(decision)


class PeerReply(NamedTuple):
    """The last reply from a node that holds the cluster key, including the handshake result."""

    code: int
    message: str
    hello: raft.hello
    address: str = ""


class PeerStatus(NamedTuple):
    """The state of one address: a `reply` or a `problem`. `node_id` is the expected id, or 0."""

    reply: PeerReply | None = None
    problem: str = "no reply yet"
    node_id: int = 0


class KeepWaiting(NamedTuple):
    """Keep sending hellos. `found_members` are the nodes found so far, out of `expected`.

    `reasons` tell the operator which nodes are missing.
    """

    found_members: tuple[raft.member_info, ...]
    expected: int
    reasons: tuple[str, ...]


class FormCluster(NamedTuple):
    """Form a cluster: start a log with these members, in order of their ids."""

    members: tuple[raft.member_info, ...]
    cluster_id: int


class JoinCluster(NamedTuple):
    """Join an existing cluster with an empty log, which the leader fills."""

    members: tuple[raft.member_info, ...]
    cluster_id: int


class AbortStart(NamedTuple):
    """Do not start. `message` gives the reason and the remedy."""

    message: str


type Decision = KeepWaiting | FormCluster | JoinCluster | AbortStart
_FATAL_CODES = frozenset(
    {
        raft.HELLO_WRONG_CLUSTER,
        raft.HELLO_LOST_DIRECTORY,
        raft.HELLO_NOT_A_MEMBER,
        raft.HELLO_NO_COMMON_LEVEL,
        raft.HELLO_SAME_NUMBER,
        raft.HELLO_UNREACHABLE,
    }
)
"""Rejection codes that need an operator's intervention, so retrying is pointless."""


def decide(rules: HandshakeRules, statuses: Mapping[str, PeerStatus]) -> Decision:
    """Return the next step for a node with an empty directory, from the status of each address.

    Several addresses may belong to one node, or to this node itself.
    """
    replies: dict[int, PeerReply] = {}
    missing_nodes: dict[str, PeerStatus] = {}
    for address in sorted(statuses):
        status = statuses[address]
        reply = status.reply
        if reply is None:
            missing_nodes[address] = status
        elif rules.is_self(reply.hello):
            continue
        elif reply.code in _FATAL_CODES:
            return AbortStart(f"{address}: {reply.message}")
        elif _is_reading_log(reply):
            missing_nodes[address] = PeerStatus(problem=reply.message)
        elif status.node_id not in {0, reply.hello.node} and not reply.hello.cluster_id:
            # In an existing cluster, a new member may have replaced the one that --peers names.
            return AbortStart(
                f"{address} is node {reply.hello.node}, "
                f"but --peers says it is node {status.node_id}"
            )
        elif reply.hello.node in replies and _member_info(
            replies[reply.hello.node].hello
        ) != _member_info(reply.hello):
            # Perhaps the node has just lost its directory, and one of its addresses still has the
            # earlier status.
            missing_nodes[address] = PeerStatus(
                problem=f"another node has the same id, {reply.hello.node}"
            )
        else:
            replies[reply.hello.node] = reply._replace(address=address)
    local = rules.local_info
    own = statuses.get(local.address)
    if own is not None and own.reply is None and own.node_id in {0, local.node}:
        # Behind NAT, a node may be unable to call its own address. But `--advertise` may also name
        # a peer by mistake, so go on only together with other nodes, which check the list too.
        problem = f"{own.problem} (this node's --advertise; if that is right, omit it from --peers)"
        missing_nodes[local.address] = own._replace(problem=problem)
        if replies and all(reply.hello.address != local.address for reply in replies.values()):
            del missing_nodes[local.address]
    return _join_existing_cluster(rules, replies) or _form_new_cluster(
        rules, replies, missing_nodes
    )


def _is_reading_log(reply: PeerReply | raft.hello_answer) -> bool:
    """Return True if the node belongs to a cluster, but cannot tell yet to which one."""
    return reply.code == raft.HELLO_WAIT and not reply.hello.cluster_id


def _join_existing_cluster(
    rules: HandshakeRules, replies: Mapping[int, PeerReply]
) -> Decision | None:
    """Return the decision if a cluster already exists, or None if no peer belongs to one."""
    member_replies = [reply for reply in replies.values() if reply.hello.cluster_id]
    cluster_ids = {reply.hello.cluster_id for reply in member_replies}
    if not cluster_ids:
        return None
    if len(cluster_ids) > 1:
        memberships = ", ".join(
            f"{reply.address} to {reply.hello.cluster_id:016x}" for reply in member_replies
        )
        return AbortStart(f"the peers belong to different clusters: {memberships}")
    for reply in member_replies:
        if reply.code == raft.HELLO_OK:
            members = reply.hello.initial_members
            cluster_id = reply.hello.cluster_id
            # If this node is one of the initial members, it begins with the same log as the others.
            if (
                rules.local_info in members
                and cluster_id_of(members, rules.initial_policy) == cluster_id
            ):
                return FormCluster(members, cluster_id)
            return JoinCluster(members, cluster_id)
    reasons = tuple(f"{reply.address}: {reply.message}" for reply in member_replies)
    return KeepWaiting(rules.initial_members, rules.expected, reasons)


def _form_new_cluster(
    rules: HandshakeRules, replies: Mapping[int, PeerReply], missing_nodes: Mapping[str, PeerStatus]
) -> Decision:
    """Return the decision if no cluster exists yet: form one, or keep waiting."""
    infos = {rules.local_info.node: rules.local_info}
    infos.update((node_id, _member_info(reply.hello)) for node_id, reply in replies.items())
    members = tuple(infos[node_id] for node_id in sorted(infos))
    expected = len(members) + len(missing_nodes)
    reasons = [f"{address}: {status.problem}" for address, status in missing_nodes.items()]
    if expected > raft.MEMBERS_MAX:
        return AbortStart(
            f"--peers names {expected} nodes; a cluster has {raft.MEMBERS_MAX} at most"
        )
    for node_id, reply in replies.items():
        hello = reply.hello
        if (hello.initial_members, hello.expected) != (members, expected):
            names = ", ".join(str(member.node) for member in hello.initial_members)
            reasons.append(
                f"{reply.address}: node {node_id} has found {len(hello.initial_members)} of "
                f"{hello.expected} nodes ({names})"
            )
        is_remote = not is_loopback(parse_address(reply.address).host)
        if missing_nodes and is_remote and hello.address != reply.address:
            # One of the missing addresses may be the public one of this node.
            reasons.append(
                f"{reply.address}: it advertises {hello.address} (if it is behind NAT, its "
                "--advertise must be the public address)"
            )
        if hello.initial_policy != rules.initial_policy:
            reasons.append(
                f"{reply.address}: node {node_id} has another --initial-policy; give all nodes "
                "of a new cluster the same file"
            )
    if reasons:
        return KeepWaiting(members, expected, tuple(reasons))
    return FormCluster(members, cluster_id_of(members, rules.initial_policy))


def cluster_id_of(members: Sequence[raft.member_info], initial_policy: int = 0) -> int:
    """Return the id of the cluster formed by `members`, sorted by node id. It is never 0.

    `initial_policy` is the `policy_hash` of the cluster's first access policy. Clusters with
    different policies get different ids, since their logs begin differently.
    """
    digest = hashlib.sha256(b"".join(member.to_xdr() for member in members)).digest()
    return (int.from_bytes(digest[:8]) ^ initial_policy) | 1


def policy_hash(policy: str | None) -> int:
    """Return the hash of an initial policy as in `raft.hello`, 0 for none."""
    return 0 if policy is None else int.from_bytes(hashlib.sha256(policy.encode()).digest()[:8])


def _member_info(hello: raft.hello) -> raft.member_info:
    return raft.member_info(node=hello.node, address=hello.address, directory_id=hello.directory_id)


_SEED_RETRY_INTERVAL: Final = 1.0
"""Seconds between two attempts to find a member at one address."""


class SeedSearch:
    """A search for members at `addresses`. It calls `on_found` with each hello."""

    def __init__(
        self,
        addresses: Iterable[str],
        rules: HandshakeRules,
        credentials: PeerCredentials,
        *,
        is_connected: Callable[[int], bool],
        on_found: Callable[[raft.hello], None],
        warn: Callable[[str], None],
    ) -> None:
        self._addresses = [address for address in addresses if address != rules.local_info.address]
        self._rules = rules
        self._credentials = credentials
        self._is_connected = is_connected
        self._on_found = on_found
        self._warn = warn
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Start the search in the running event loop."""
        self._tasks = [start_background_task(self._search(address)) for address in self._addresses]

    async def stop(self) -> None:
        """Stop the search."""
        await cancel_tasks(*self._tasks)

    async def _search(self, address: str) -> None:
        """Look for a member at the address while none is connected there.

        Stop if the address belongs to this node itself.
        """
        node_id = 0  # not found yet
        while node_id != self._rules.local_info.node:
            if not self._is_connected(node_id):
                node_id = await self._query_address(address)
            await asyncio.sleep(_SEED_RETRY_INTERVAL)

    async def _query_address(self, address: str) -> int:
        """Return the id of the node at the address if it is a member or this node, else 0."""
        try:
            server_address = parse_address(address)
            connection = await PeerConnection.open(server_address, self._credentials, STEP_TIMEOUT)
            try:
                reply = await connection.handshake(self._rules.hello())
            finally:
                await connection.close()
        except OSError, RpcError, XdrError, HandshakeError:
            return 0  # the channels to the members report problems
        hello = reply.hello
        if self._rules.is_self(hello):
            return hello.node
        if self._rules.should_connect(reply):
            self._on_found(hello)
            return hello.node
        if hello.cluster_id != self._rules.cluster_id and not _is_reading_log(reply):
            self._warn_of_other_cluster(hello, address)
        return 0

    def _warn_of_other_cluster(self, hello: raft.hello, address: str) -> None:
        if self._rules.is_restored_separately(hello):  # the channels report this
            return
        advice = f"stop that node, run `kvctl member add {address}` here, and start it as that says"
        if hello.cluster_id:
            membership = f"belongs to cluster {hello.cluster_id:016x}"
            advice = (
                "each has its own data, so keep both directories. To move that node here, copy its "
                f"keys with kvctl export and import. Then {advice}, with a new --data-dir"
            )
            if hello.node in self._rules.members:  # the other hosts still run on the old data
                advice = "after a restore or repair, start each node on its new data directory"
        elif hello.node in self._rules.members:
            return  # it lost its directory, which the handshake reports
        else:
            membership = "does not belong to a cluster yet"
        self._warn(
            f"--peers names node {hello.node} at {address}, which {membership}, while this node "
            f"belongs to cluster {self._rules.cluster_id:016x}: {advice}"
        )
