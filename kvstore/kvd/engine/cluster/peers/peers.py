"""The connections to all other members, and what they reveal about each member's state."""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Any, Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.peers.calls import MemberCalls
from kvstore.kvd.engine.cluster.peers.channels import ChannelContext, MemberChannels
from kvstore.kvd.engine.cluster.peers.discovery import SeedSearch
from kvstore.kvd.engine.cluster.peers.gossip import MemberGossip
from kvstore.kvd.mvcc.command_results import RequestError
from kvstore.kvd.storage.directory import NO_DIRECTORY_ID

if TYPE_CHECKING:
    from collections.abc import Callable, Coroutine, Iterable, Mapping

    from kvstore.kvd.engine.cluster.peers.channels import MemberChannel
    from kvstore.kvd.engine.cluster.peers.connection import PeerConnection, PeerCredentials
    from kvstore.kvd.engine.cluster.peers.handshake import HandshakeRules
    from kvstore.kvd.engine.cluster.peers.interfaces import NodeInterface
    from kvstore.kvd.raft.messages import Message

log = logging.getLogger(__name__)

_CLAIM_TIMEOUT_NS: Final = 10_000_000_000
"""Time after which another cluster's claim to this node's address counts as withdrawn.

The other cluster repeats it every second.
"""

_RUNNING_NS: Final = 3_000_000_000
"""Time for which a sign of life shows that a member is running. Members gossip every second."""


class Peers:
    """The channels to the other members, and the times of their last messages.

    `calls` sends snapshots, health checks and clients' calls. Use this object in one event loop,
    from `start` to `stop`. Implements `NetworkPort` and `OtherMembers` for the replica.
    """

    def __init__(
        self,
        rules: HandshakeRules,
        credentials: PeerCredentials,
        clock: Callable[[], int],
        *,
        keepalive: float = 0.5,
        addresses: Mapping[int, str] | None = None,
        seeds: Iterable[str] = (),
        known_addresses: Mapping[int, str] | None = None,
    ) -> None:
        """Prepare to send a keepalive every `keepalive` seconds. Call `attach` next.

        `clock` returns nanoseconds of the boot clock. `addresses` are those of members without an
        address in the log, or of all members if the log is still empty. `seeds` are addresses at
        which to search for members. `known_addresses` are newer than those in any member's log.
        """
        self._rules = rules
        self._credentials = credentials
        self._clock = clock
        self._keepalive = keepalive
        self._addresses = dict(addresses or {})
        self._known_addresses = known_addresses or {}
        self.calls = MemberCalls(self._bulk_channel)
        self.check = self.calls.check  # a method of `OtherMembers`
        self._members: dict[int, MemberChannels] = {}
        self._last_message: dict[int, int] = {}
        self._last_found: dict[int, int] = {}
        """The time of each member's last hello or gossip, whichever of the two nodes called."""
        self._one_way_since: dict[int, int] = {}
        """For each member that is connected in only one direction, the time when that began."""
        self._claim_message = ""
        self._claimed_at = 0
        self._unreachable: set[int] = set()
        self._logged_warnings: set[str] = set()
        self._seeds = SeedSearch(
            seeds,
            rules,
            credentials,
            is_connected=lambda member: self.feature_level(member) is not None,
            on_found=self.on_found,
            warn=self._warn_once,
        )
        self._connection_log = ConnectionLog()
        self._background_tasks: set[asyncio.Task[None]] = set()
        self._timer: asyncio.TimerHandle | None = None

    # ------------------------------------------------------------------ start and stop

    def attach(self, node: NodeInterface) -> None:
        """Work for `node`, which was created with this object. Call this before either starts."""
        self._node = node
        self._info_sync = MemberInfoSync(self._rules, node)
        self.gossip = MemberGossip(self._rules, node, self._get_connection, self._clock)
        self._channel_context = ChannelContext(
            node,
            self._rules,
            self._credentials,
            self.gossip,
            self.address,
            self._warn_once,
            self._on_membership,
            self.on_found,
            self._clock,
        )

    def start(self) -> None:
        """Connect to the members that the handshake rules name."""
        self._send_keepalives()
        self._seeds.start()

    def update(self) -> None:
        """Connect to new members, and disconnect from removed ones.

        Nodes that have proved that they belong to the cluster count as members even if they are not
        in the log yet, because this node may be lagging and must still reply to the leader.
        """
        for node_id in [node_id for node_id in self._addresses if self._rules.is_removed(node_id)]:
            del self._addresses[node_id]
        peers = (self._rules.members.keys() | self._addresses.keys()) - {
            self._rules.local_info.node
        }
        for node_id in peers - self._members.keys():
            self._members[node_id] = MemberChannels(self._channel_context, node_id)
        for node_id in self._members.keys() - peers:
            self._run_in_background(self._members.pop(node_id).close())
            self._last_message.pop(node_id, None)
            self._last_found.pop(node_id, None)
            self._one_way_since.pop(node_id, None)
            self._connection_log.forget(node_id)

    async def stop(self) -> None:
        """Close all connections."""
        if self._timer is not None:
            self._timer.cancel()
        members = list(self._members.values())
        self._members.clear()
        await asyncio.gather(
            self._seeds.stop(),
            self.calls.stop(),
            self._info_sync.stop(),
            *(member.close() for member in members),
            *self._background_tasks,
        )

    def _warn_once(self, text: str) -> None:
        """Log a warning, unless it was logged before."""
        if text not in self._logged_warnings:
            self._logged_warnings.add(text)
            log.warning("%s", text)

    def _get_connection(self, node_id: int) -> tuple[int, PeerConnection] | None:
        """Return the incarnation of a connected member, and the connection to it."""
        member = self._members.get(node_id)
        if member is None or (connection := member.raft_channel.connection) is None:
            return None
        return member.raft_channel.incarnation, connection

    def _bulk_channel(self, node_id: int) -> MemberChannel | None:
        member = self._members.get(node_id)
        return member.bulk_channel if member is not None else None

    def _run_in_background(self, coroutine: Coroutine[Any, Any, None]) -> None:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._background_tasks.add(task)
        task.add_done_callback(self._background_tasks.discard)

    def _send_keepalives(self) -> None:
        """Send a keepalive to all members, update the connections, and rearm the timer."""
        self.update()
        self._info_sync.sync()
        for text in self.duplicate_members().values():
            self._warn_once(text)
        if self._node.replica.local_membership.is_in_doubt:
            self._request_membership()
        for node_id, member in self._members.items():
            member.send_keepalive()
            problem = member.problem
            since = self._one_way_since.pop(node_id, self._clock())
            if self.is_partitioned(node_id):
                if not member.raft_channel.is_rejected:
                    self._one_way_since[node_id] = since
                problem = f"cannot be reached ({self.problem(node_id)})"
            self._connection_log.update(node_id, problem, self._clock())
        self._timer = asyncio.get_running_loop().call_later(self._keepalive, self._send_keepalives)

    def _request_membership(self) -> None:
        """Request the list of members from all members.

        This is how a node finds out that it was removed: it gets no more Raft messages, often not
        even the entry that removes it, and its connections stay open.
        """
        for node_id, member in self._members.items():
            if member.bulk_channel.connection is not None:
                self.calls.request_membership(node_id, self._on_membership)

    def _on_membership(self, membership: raft.membership | None) -> None:
        if membership is None:
            return
        for info in membership.infos:
            is_known = info.node in self._known_addresses
            if info.address and not is_known and self.feature_level(info.node) is None:
                self._try_address(info.node, info.address)
        self._node.replica.local_membership.compare(membership)

    # ------------------------------------------------------------------ state of the members

    def address(self, node_id: int) -> str:
        """Return a member's address from its last hello or from the log, or "" if it is unknown."""
        address = self._addresses.get(node_id) or self._known_addresses.get(node_id)
        member = self._rules.members.get(node_id)
        return address or (member.address if member is not None else "")

    def on_hello(self, hello: raft.hello) -> None:
        """Record the address of a member that has connected to this node, and connect to it."""
        if not self._has_room_for(hello.node):
            return
        self._addresses[hello.node] = hello.address
        self._last_found[hello.node] = self._clock()
        if hello.node in self._members:
            self._members[hello.node].disconnect_stale(hello.incarnation)
        self._info_sync.update_info(raft.member_info(hello.node, hello.address, hello.directory_id))
        self._info_sync.sync()  # a new member waits until the log has its directory id
        self.update()
        self._reconnect(hello.node)

    def on_found(self, hello: raft.hello) -> None:
        """Connect to a member that is known to run, unless it is already connected.

        Use the address that it advertises, because a probed one may be a stranger's.
        """
        self._last_found[hello.node] = self._clock()
        if self.feature_level(hello.node) is None:
            self._try_address(hello.node, hello.address)

    def _try_address(self, node_id: int, address: str) -> None:
        """Connect to a member at an address that does not come from the log.

        The applied log may be too old to include the member.
        """
        if (
            node_id != self._rules.local_info.node
            and address != self.address(node_id)
            and self._has_room_for(node_id)
        ):
            self._addresses[node_id] = address
            self.update()
            self._reconnect(node_id)

    def _has_room_for(self, node_id: int) -> bool:
        return node_id in self._members or len(self._addresses) < raft.MEMBERS_MAX

    def _reconnect(self, node_id: int) -> None:
        member = self._members.get(node_id)
        if member is not None:
            member.reconnect()

    def record_activity(self, node_id: int) -> None:
        """Record that a message from `node_id` has just arrived."""
        self._last_message[node_id] = self._clock()

    def last_active(self, node_id: int) -> int | None:
        """Return when messages last flowed both ways with `node_id`, in nanoseconds, or None.

        Each direction has its own connection, and a firewall or a failed lookup breaks only one.
        """
        member, last_message = self._members.get(node_id), self._last_message.get(node_id)
        if member is None or last_message is None:
            return None
        if member.raft_channel.connection is not None:
            return last_message
        return min(last_message, member.raft_channel.lost_at) or None

    def feature_level(self, node_id: int) -> int | None:
        """Return the highest feature level of a member, or None while it is disconnected."""
        member = self._members.get(node_id)
        if member is None or member.raft_channel.connection is None:
            return None
        return member.raft_channel.feature_level

    def commit_index(self) -> int:
        """Return the newest committed entry that another member is known to have on its disk."""
        return self.gossip.commit_index()

    def duplicate_members(self) -> dict[int, str]:
        """Return a message for each member whose data directory has a copy in use."""
        return self.gossip.duplicate_members()

    def on_address_claimed(self, hello: raft.hello) -> None:
        """Record that the cluster of the node that sent `hello` claims this node's address."""
        if self._rules.is_restored_separately(hello):  # the channels report this
            return
        self._claim_message = (
            f"the address of this node, {self._rules.local_info.address}, is also that of a member "
            f"of cluster {hello.cluster_id:016x}, to which node {hello.node} at {hello.address} "
            "belongs: stop the cluster that you do not need"
        )
        self._claimed_at = self._clock()
        self._warn_once(self._claim_message)

    def cluster_id_mismatches(self) -> dict[int, str]:
        """Return a message for each member whose address another cluster uses or claims."""
        messages = {
            node_id: member.raft_channel.cluster_id_mismatch
            for node_id, member in self._members.items()
        }
        if self._clock() - self._claimed_at < _CLAIM_TIMEOUT_NS:
            messages[self._rules.local_info.node] = self._claim_message
        return {node_id: text for node_id, text in messages.items() if text}

    def diverged_members(self) -> dict[int, str]:
        """Return a message for each member whose history contradicts this node's."""
        return self._rules.diverged_members

    def problem(self, node_id: int) -> str:
        """Return the reason why `node_id` cannot be reached, or "" if no problem is known."""
        member = self._members.get(node_id)
        if member is None:
            return "it is not a member"
        channel = member.raft_channel
        if channel.is_rejected or not self.is_partitioned(node_id):
            return channel.problem
        now = self._clock()
        if now - self._one_way_since.get(node_id, now) < _RUNNING_NS:
            return "still connecting"  # after a start, one direction works before the other
        if channel.connection is None:
            return f"{channel.problem}; check its --advertise, and the network path to it"
        return (
            f"it does not connect to this node at {self._rules.local_info.address}; check this "
            "node's --advertise, and the network path to it"
        )

    def is_partitioned(self, node_id: int) -> bool:
        """Return True if `node_id` is known to run although its channels do not work.

        Either one of the two nodes rejects the other, or only one of them can call the other.
        """
        member = self._members.get(node_id)
        if member is not None and member.raft_channel.is_rejected:
            return True
        last_sign = max(self._last_message.get(node_id, 0), self._last_found.get(node_id, 0))
        # A member that stops or crashes may show signs of life until its next keepalive is due.
        broken_since = (self.last_active(node_id) or 0) + int(self._keepalive * 1e9)
        return last_sign > max(broken_since, self._clock() - _RUNNING_NS)

    # ------------------------------------------------------------------ sending

    def send(self, message: Message) -> None:
        """Send a message to a member.

        If the message cannot be sent, it is dropped, and `Replica.report_unreachable` is
        called in a later iteration of the event loop.
        """
        member = self._members.get(message.to)
        if member is None or not member.post(message):
            if not self._unreachable:
                asyncio.get_running_loop().call_soon(self._report_unreachable)
            self._unreachable.add(message.to)

    def _report_unreachable(self) -> None:
        nodes, self._unreachable = self._unreachable, set()
        for node_id in nodes:
            self._node.replica.report_unreachable(node_id)


_MIN_LOGGED_NS: Final = 10_000_000_000
"""How long a problem must last before it is logged, so that a restart causes no warning."""


class ConnectionLog:
    """Logs which members stay unreachable or slow, and when they have recovered."""

    def __init__(self) -> None:
        self._problem_starts: dict[int, int] = {}
        self._logged: set[int] = set()

    def update(self, node_id: int, problem: str, now: int) -> None:
        """Record a member's current problem, "" for none. `now` is in nanoseconds."""
        if not problem:
            problem_start = self._problem_starts.pop(node_id, now)
            if node_id in self._logged:
                self._logged.remove(node_id)
                log.warning(
                    "node %d has recovered after %d s", node_id, _seconds(now - problem_start)
                )
            return
        problem_start = self._problem_starts.setdefault(node_id, now)
        if now - problem_start >= _MIN_LOGGED_NS and node_id not in self._logged:
            self._logged.add(node_id)
            log.warning("node %d %s, for %d s now", node_id, problem, _seconds(now - problem_start))

    def forget(self, node_id: int) -> None:
        """Forget a node that is no longer a member."""
        self._problem_starts.pop(node_id, None)
        self._logged.discard(node_id)


def _seconds(nanoseconds: int) -> int:
    return nanoseconds // 1_000_000_000


_WRITE_TIMEOUT: Final = 5.0
"""Seconds to wait until an update is in the log. After that, it is proposed again."""


class MemberInfoSync:
    """Keeps the members' addresses and directory ids in the log up to date, on the leader.

    A member's hello contains its current address. All nodes and clients learn the address from the
    log.
    """

    def __init__(self, rules: HandshakeRules, node: NodeInterface) -> None:
        self._rules = rules
        self._node = node
        self._infos = {rules.local_info.node: rules.local_info}
        self._task: asyncio.Task[None] | None = None

    def update_info(self, info: raft.member_info) -> None:
        """Record the contents of a member's hello."""
        self._infos[info.node] = info

    def sync(self) -> None:
        """If this node is the leader, update one member whose details in the log are stale."""
        if self._task is not None or not self._node.is_leader:
            return
        members = self._rules.members
        for node_id in [node_id for node_id in self._infos if self._rules.is_removed(node_id)]:
            del self._infos[node_id]
        for node_id, info in self._infos.items():
            member = members.get(node_id)
            if member is None or member == info:
                continue
            if member.directory_id in {info.directory_id, NO_DIRECTORY_ID}:
                self._task = asyncio.get_running_loop().create_task(self._update_log(info))
                return

    async def stop(self) -> None:
        """Cancel a pending update."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _update_log(self, info: raft.member_info) -> None:
        try:
            deadline = asyncio.get_running_loop().time() + _WRITE_TIMEOUT
            await self._node.propose_conf_change(member_update_change(info), deadline)
        except RequestError as error:
            log.info("could not write the address of node %d into the log: %s", info.node, error)
        finally:
            self._task = None


def member_update_change(info: raft.member_info) -> raft.conf_change:
    """Return the change that writes a member's address and directory id into the log."""
    return raft.conf_change(raft.CONF_CHANGE_UPDATE_NODE, info.node, info.to_xdr())
