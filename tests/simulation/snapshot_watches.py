"""A check that a watch hears of the writes that its node learns of through a snapshot.

The polls of clients are short and mostly go to the leader, so they hardly ever span a snapshot.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from kvstore._generated import kv
from kvstore.kvd.mvcc.command_results import RequestError
from tests.kvstore.changes import watch_args

if TYPE_CHECKING:
    from tests.simulation.nodes import NodeMember
    from tests.simulation.store import Nodes

_MAX_TURNS = 100
"""Turns of the event loop within which a poll must get its events. Polls are read in slices."""


class SnapshotWatchChecker:
    """A poll of all keys on each node that receives a snapshot."""

    def __init__(self, world: Nodes) -> None:
        self._world = world
        # (node, its `start_count`) → the first revision that its poll waits for
        self._polls: dict[tuple[int, int], int] = {}

    def on_received(self, member: NodeMember) -> None:
        """Start a poll on a node that is about to store a snapshot, unless one is still waiting."""
        process, first = (member.id, member.start_count), member.replica.state_machine.revision + 1
        if process not in self._polls:
            self._polls[process] = first
            position = kv.kv_watch_position(first, offset=0)
            try:
                member.replica.start_watch(watch_args(), position, partial(self._on_reply, member))
            except RequestError as error:
                self._on_reply(member, error)

    def _on_reply(self, member: NodeMember, reply: kv.kv_watch_ok | RequestError) -> None:
        first, model = self._polls.pop((member.id, member.start_count)), self._world.model
        if isinstance(reply, kv.kv_watch_ok):
            expected = model.reference.events_since(b"", (), first, 0)[: len(reply.events) or 1]
            model.expect(member, "events", list(reply.events), expected)

    def on_installed(self, member: NodeMember) -> None:
        """Expect a reply if the snapshot has an event for the node's poll."""
        if (first := self._polls.get((member.id, member.start_count))) is not None:
            events = self._world.model.reference.events_since(b"", (), first, 0)
            if events and events[0].item.mod_revision <= member.replica.state_machine.revision:
                self._world.counts["watches across a snapshot"] += 1
                self._expect_reply(member, first, _MAX_TURNS)

    def _expect_reply(self, member: NodeMember, first: int, turns: int) -> None:
        if self._polls.get((member.id, member.start_count)) != first:
            return
        if turns:
            member.call_soon(partial(self._expect_reply, member, first, turns - 1))
        else:
            self._world.report_violation(f"{member.id} leaves a watch silent after a snapshot")
