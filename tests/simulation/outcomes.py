"""Checks of what a node tells the caller of a write, against the logs of all nodes.

A wrong report seldom shows in a history. A write that was reported as not executed, for example,
is committed after all only with five voters and three elections in the right order (figure 8 of the
Raft paper). So each report must be true when it is made, whatever may happen later.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, NamedTuple
from unittest.mock import patch

from kvstore._generated import kv
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.proposals import ProposedChange
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.results import Commit
from kvstore.kvd.mvcc.command_results import ErrorResult, RequestError
from tests.kvstore.kvd.mvcc.reference_store import outcome_of

if TYPE_CHECKING:
    from tests.simulation.checker import Checker
    from tests.simulation.nodes import NodeMember
    from tests.simulation.store import Nodes


class Position(NamedTuple):
    """The identity of a log entry."""

    log_index: int
    term: int


class OutcomeChecker:
    """The checks of the responses to writes and membership changes, in one run."""

    def __init__(self, world: Nodes, checker: Checker) -> None:
        self._world = world
        self._counts = world.counts
        self._checker = checker
        # Equal commands may be different requests, so a request is known by the `id` of its data.
        # The values keep the data alive, or another object could get the same `id`.
        self._entries: dict[int, tuple[bytes, Position]] = {}
        self._rejected: dict[int, bytes] = {}
        # The index of a membership change → the number of nodes that are a quorum after it
        self._quorums = {0: world.scenario.nodes // 2 + 1}

    # ------------------------------------------------------------------ the logs

    def on_proposed(self, first: Position, proposals: Sequence[bytes]) -> None:
        """Record the entries that a leader has appended, and check that none was rejected."""
        for index, data in enumerate(proposals, first.log_index):
            self._entries[id(data)] = data, Position(index, first.term)
            if id(data) in self._rejected:
                self._world.report_violation(f"entry {index} was reported as not executed before")

    def on_conf_change(self, index: int, members: raft.conf_state) -> None:
        """Record the members after a committed membership change."""
        self._quorums[index] = len(members.voters) // 2 + 1

    # ------------------------------------------------------------------ responses

    def check_response(
        self, member: NodeMember, change: ProposedChange, result: Commit | RequestError, since: int
    ) -> None:
        """Check the response to a write, at the moment at which the node sends it.

        `since` is the node's applied index when the write arrived.
        """
        _, position = self._entries.get(id(change.data), (b"", None))
        if not isinstance(result, Commit):
            if result.executed == kv.KV_EXECUTED_NO:
                self._counts["rejections checked"] += 1
                self._rejected[id(change.data)] = change.data
            return
        model, origin, outcome = self._world.model, change.command.origin, outcome_of(result.result)
        if position is None:  # the node has answered from the session, as it was at some time
            known = [
                model.sessions_at(index).start_change(origin, index + 1)
                for index in range(since, member.replica.state_machine.applied_index + 1)
            ]
            expected = outcome if outcome in known else known[-1]
            index = model.index_by_change.get((origin.session, origin.sequence), 0)
        else:
            expected, index = model.results.get(position.log_index), position.log_index
        model.expect(member, "results", outcome, expected)
        if not isinstance(result.result, ErrorResult):
            self._check_copies(member, index, result.durable_nodes)

    @contextmanager
    def checking_rejections(self) -> Iterator[None]:
        """Check each rejection of an entry, even if its caller has timed out and won't see it.

        Few callers still wait when a snapshot or a later leader settles their entry.
        """
        respond = ProposedChange.respond

        def check(change: ProposedChange, result: Commit | NodeError) -> None:
            _, position = self._entries.get(id(change.data), (b"", None))
            if position and isinstance(result, NodeError) and result.executed == kv.KV_EXECUTED_NO:
                self.check_never_committed(position)
            respond(change, result)

        with patch.object(ProposedChange, "respond", check):
            yield

    def check_never_committed(self, position: Position) -> None:
        """Check that a committed entry rules out an entry: at its index, or of a later term."""
        self._counts["entries reported as not executed"] += 1
        index, term = position
        last_index = min(index, self._checker.committed)
        committed_term = self._checker.committed_term(last_index) or 0
        if committed_term == term or (committed_term < term and last_index < index):
            self._world.report_violation(
                f"entry {index} of term {term} is reported as not executed, but no committed entry "
                "rules it out"
            )

    def _check_copies(self, member: NodeMember, index: int, reported: int) -> None:
        """Check that a reply counts no more copies than exist, and no fewer than a quorum."""
        self._counts["counts of copies checked"] += 1
        term = self._checker.committed_term(index)
        logs = [node.log for node in self._world.nodes.values()]
        actual = sum(log.first_index() > index or log.term(index) == term for log in logs)
        if reported > actual:
            self._world.report_violation(
                f"{member.id} reports {reported} copies of entry {index}, but only {actual} nodes "
                "have it on disk"
            )
        # A leader may commit an entry before it has applied the membership change before it.
        quorums = sorted(self._quorums.items())
        first = max(sum(changed_at < index for changed_at, _ in quorums) - 2, 0)
        quorum = min(size for _, size in quorums[first:])
        if reported < quorum:
            self._world.report_violation(
                f"{member.id} reports {reported} copies of entry {index}, but a quorum is {quorum}"
            )
