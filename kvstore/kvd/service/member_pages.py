"""The addresses of the members' HTTP ports.

They are not in the log, so a node asks each member for its address. It remembers the answers in
memory, and so also knows the address of a member that is down.
"""

import asyncio
from typing import Final

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.kvd.engine.interface import NodeView
from kvstore.kvd.service.forwarding import LeaderForwarder, ask_member
from kvstore.kvd.service.in_process_calls import HEADER
from kvstore.kvd.service.procedures import STATUS
from kvstore.kvd.service.status import STATUS_PAGE

_MEMBER_TIMEOUT: Final = 0.5
"""Seconds to wait for the address of a member."""

_CHECK_INTERVAL: Final = 1.0
"""Seconds between checks for members that have started."""

_START_MS: Final = 10_000
"""Milliseconds of uptime within which a member that has an HTTP port begins to report it."""


class MemberPages:
    """The last known addresses of the other members' status pages."""

    def __init__(self, engine: NodeView, forwarder: LeaderForwarder | None) -> None:
        self._engine = engine
        self._forwarder = forwarder
        self._pages: dict[int, str] = {}
        self._answered: set[int] = set()
        """The members that have answered since they became reachable."""

    async def follow_members(self) -> None:
        """Ask each member whenever it becomes reachable, until this task is cancelled."""
        while True:
            members = self._engine.members()
            reachable = {member.id for member in members if member.reachable}
            self._answered &= reachable
            await asyncio.gather(
                *map(self.look_up, reachable - self._answered - {self._engine.node_id})
            )
            await asyncio.sleep(_CHECK_INTERVAL)

    async def look_up(self, node_id: int) -> str:
        """Return the address that another member reports, or else its last known one, or ""."""
        # With `hops=1`, the member replies itself instead of forwarding the call.
        arg = kv.kv_status_args(replace(HEADER, hops=1))
        if reply := await ask_member(self._forwarder, node_id, STATUS, arg, _MEMBER_TIMEOUT):
            status = reply.result.ok
            page = {field.name: field.value for field in status.properties}.get(STATUS_PAGE, "")
            if page or status.uptime_ms > _START_MS:
                self._pages[node_id] = page
                self._answered.add(node_id)
        return self._pages.get(node_id, "")
