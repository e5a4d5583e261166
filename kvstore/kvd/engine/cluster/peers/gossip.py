"""Reports that members exchange to detect copied and outdated data directories.

Two processes on copies of one directory have the same node id and directory id. One could vote in a
term in which the other has voted, or lack entries that the other has acknowledged. So members
exchange reports once a second, and before they use a new connection. For each member, a report
contains:

- the incarnation (one run of the member's process) that the sender is connected to. While that
  process is running, no other incarnation is accepted. If two connect at once, the one at the
  address in the log wins, so that all members choose the same one.
- the newest term and committed entry that the member has had on its disk. If it is now behind them,
  it is running on an old copy or has lost data, and it stops before it can vote.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.handshake import ACCEPTED, HandshakeResult
from rpcgen_py.errors import RpcError, XdrError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from kvstore.kvd.engine.cluster.peers.connection import PeerConnection
    from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
    from kvstore.kvd.engine.cluster.peers.interfaces import NodeInterface

_REPLY_TIMEOUT: Final = 3.0
"""Seconds to wait for a reply to a report."""
_PROBE_TIMEOUT: Final = 1.0
"""Seconds to wait for a liveness probe. This is short, because the probe delays a handshake."""
_DISCONNECT_NS: Final = 3_000_000_000
"""Time after which a connection to a dead process is certainly closed, even if its host is down.

It is the TCP user timeout in `connection`.
"""
_RECENT_NS: Final = 10_000_000_000
"""A copy that was rejected within this time counts as running."""


class _AcceptedMember(NamedTuple):
    incarnation: int
    address: str


class _RejectedCopy(NamedTuple):
    """An incarnation that was rejected as a copy, with the times of its first and last attempt."""

    incarnation: int
    address: str
    first_attempt: int
    last_attempt: int


class _Report(NamedTuple):
    received_at: int
    members: dict[int, raft.member_gossip]


class MemberGossip:
    """The reports of this node and of the other members.

    `get_connection` returns the incarnation of a connected member, and the connection to it.
    `clock` returns nanoseconds.
    """

    def __init__(
        self,
        rules: HandshakeRules,
        node: NodeInterface,
        get_connection: Callable[[int], tuple[int, PeerConnection] | None],
        clock: Callable[[], int],
    ) -> None:
        self._rules = rules
        self._node = node
        self._get_connection = get_connection
        self._clock = clock
        self._accepted: dict[int, _AcceptedMember] = {}
        self._rejected: dict[int, _RejectedCopy] = {}
        self._reports: dict[int, _Report] = {}
        self._persisted_positions: dict[int, tuple[int, int]] = {}
        """The newest term and committed entry that each member has had on its disk."""

    # ------------------------------------------------------------------ incarnations

    def is_accepted(self, member: raft.hello) -> bool:
        """Return False if another incarnation of this member was accepted after this one."""
        accepted = self._accepted.get(member.node)
        return accepted is None or accepted.incarnation == member.incarnation

    async def check_incarnation(self, hello: raft.hello) -> HandshakeResult:
        """Accept a member's incarnation, unless another is running on a copy of its directory."""
        address = await self._competing_address(hello)
        rejection = self._rejected.get(hello.node)
        if not address:
            self._accepted[hello.node] = _AcceptedMember(hello.incarnation, hello.address)
            if rejection is not None and rejection.address == hello.address:
                del self._rejected[hello.node]  # it has replaced the other process
            return ACCEPTED
        now = self._clock()
        # Count only the attempts of this incarnation, because the process at `address` may have
        # exited since an earlier incarnation was rejected.
        first_attempt = (
            now
            if rejection is None or rejection.incarnation != hello.incarnation
            else rejection.first_attempt
        )
        self._rejected[hello.node] = _RejectedCopy(
            hello.incarnation, hello.address, first_attempt, now
        )
        if now - first_attempt < _DISCONNECT_NS:
            return HandshakeResult(
                raft.HELLO_WAIT, f"the connection to node {hello.node} at {address} is still open"
            )
        return HandshakeResult(
            raft.HELLO_COPY,
            f"node {hello.node} already runs at {address}, and the node at {hello.address} has a "
            "copy of its data directory: stop one of them; to move a node, stop it before you copy "
            "its directory",
        )

    async def _competing_address(self, hello: raft.hello) -> str:
        """Return the address of another incarnation of this member that has precedence, or "".

        The one at the address in the log has precedence over others, and a running one over a new
        one.
        """
        node_id = hello.node
        member = self._rules.members.get(node_id)
        log_address = "" if member is None else member.address
        is_log_address = log_address in {"", hello.address}
        accepted = self._accepted.get(node_id)
        # The accepted incarnation loses only if the new one alone is at the address in the log.
        if (
            accepted is not None
            and accepted.incarnation != hello.incarnation
            and (not is_log_address or log_address in {"", accepted.address})
            and await self._is_running(node_id, accepted.incarnation)
        ):
            return accepted.address
        reports = self._recent_reports(node_id, _DISCONNECT_NS)
        # The incarnation is 0 in the reports of nodes that are not connected to this member.
        if not is_log_address and any(
            report.incarnation not in {0, hello.incarnation} for report in reports
        ):
            return log_address
        return ""

    async def _is_running(self, node_id: int, incarnation: int) -> bool:
        """Return False if this incarnation has exited. A frozen process counts as running."""
        connected_incarnation, connection = self._get_connection(node_id) or (0, None)
        if connection is None or connected_incarnation != incarnation:
            return False
        with suppress(RpcError, XdrError):
            await connection.call(raft.RAFT_V2.RAFT_MEMBERSHIP, _PROBE_TIMEOUT)
        return not connection.lost.done()

    # ------------------------------------------------------------------ copies

    def duplicate_members(self) -> dict[int, str]:
        """Return a message for each member whose data directory has a copy in use."""
        messages = {}
        for node_id in self._rules.members:
            # A report's `copy` is the address of a running copy that its sender rejects, or "".
            reports = self._recent_reports(node_id, _RECENT_NS)
            address = self._copy_address(node_id) or next(
                (report.copy for report in reports if report.copy), ""
            )
            if address:
                messages[node_id] = (
                    f"node {node_id}: another process, at {address}, has a copy of its data "
                    "directory; stop that process, and keep the copy until you know that no data "
                    "is missing"
                )
        return messages

    def _copy_address(self, node_id: int) -> str:
        """Return the address of a running copy that this node rejects, or ""."""
        rejection = self._rejected.get(node_id)
        if rejection is None or rejection.last_attempt - rejection.first_attempt < _DISCONNECT_NS:
            return ""
        return rejection.address if self._clock() - rejection.last_attempt < _RECENT_NS else ""

    # ------------------------------------------------------------------ exchange

    async def exchange(self, connection: PeerConnection, to: int) -> None:
        """Exchange reports with a member.

        Raises `RpcError`, `XdrError`.
        """
        report = await connection.call(raft.RAFT_V2.RAFT_GOSSIP, _REPLY_TIMEOUT, self.report())
        self.merge(to, report)

    def report(self) -> raft.gossip:
        """Return this node's report about all members."""
        return raft.gossip([self._member_gossip(node_id) for node_id in self._rules.members])

    def _member_gossip(self, node_id: int) -> raft.member_gossip:
        if node_id == self._rules.local_info.node:
            incarnation = self._rules.incarnation
            term, index = self._node.persisted_position()
        else:
            incarnation, _ = self._get_connection(node_id) or (0, None)
            term, index = self._persisted_positions.get(node_id, (0, 0))
        return raft.member_gossip(node_id, incarnation, term, index, self._copy_address(node_id))

    def merge(self, sender: int, gossip: raft.gossip) -> None:
        """Process the report of another member. Stop this node if its disk has lost data."""
        members = {member.node: member for member in gossip.members}
        self._reports[sender] = _Report(self._clock(), members)
        for node_id, member in members.items():
            if node_id == self._rules.local_info.node:
                self._node.replica.check_log(member.term, member.index)
            elif node_id in self._rules.members:
                term, index = self._persisted_positions.get(node_id, (0, 0))
                if member.index >= index:  # otherwise, the report may be about an old copy
                    self._persisted_positions[node_id] = max(term, member.term), member.index

    def commit_index(self) -> int:
        """Return the newest committed entry that another member has had on its disk."""
        return max((index for _, index in self._persisted_positions.values()), default=0)

    def _recent_reports(self, node_id: int, age: int) -> Iterator[raft.member_gossip]:
        """Yield the other members' reports about `node_id` from the last `age` nanoseconds."""
        oldest = self._clock() - age
        for sender, report in self._reports.items():
            if sender != node_id and report.received_at > oldest and node_id in report.members:
                yield report.members[node_id]
