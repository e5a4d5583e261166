"""A leader that stops hands over to a member that stays, and waits for none that has gone."""

import asyncio
import subprocess
import sys
from collections.abc import Collection
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import Mock, call

import pytest

from kvstore._generated import kv
from kvstore.client.calls import reads
from kvstore.client.connect import parse_store_arguments
from kvstore.client.drivers.sync_driver import FlowDriver
from kvstore.kvd.engine.cluster.peers.channels import CONNECTION_LOST
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.results import MemberView
from kvstore.kvd.server import raft_backend
from kvstore.kvd.server.raft_backend import (
    TRANSFER_SECONDS,
    fail_calls_without_majority,
    transfer_leadership,
)
from tests.kvstore.cluster import ENVIRONMENT, READY_WITHIN, within
from tests.support.environment.ports import free_ports

PATIENCE = 60.0


class Leader:
    """Node 1 and its forwarder. A call to a member in `lost` never returns."""

    node_id = 1

    def __init__(self, size: int = 3, *, stopping: Collection[int] = ()) -> None:
        self.ids = range(1, size + 1)
        self.stopping = stopping
        self.lost: set[int] = set()
        self.reset: set[int] = set()
        """The members to which no attempt to reconnect has failed yet."""
        self.is_leader, self.term = True, 1
        self.steps: list[tuple[str, int]] = []
        self.lost_at: dict[tuple[str, int], Collection[int]] = {}
        """The members whose connections are lost as a step begins."""
        self.replica = Mock(cluster_view=self, is_only_voter=False)

    async def stop(self) -> None:
        async with asyncio.timeout(PATIENCE):
            await transfer_leadership(self, self)

    def offers(self) -> list[int]:
        return [member for step, member in self.steps if step == "offer"]

    async def _call(self, step: str, member: int) -> None:
        self.steps.append((step, member))
        self.lost.update(self.lost_at.get((step, member), ()))
        if member in self.lost:
            await asyncio.Future()

    def members(self) -> list[MemberView]:
        return [
            MemberView(n, "", voter=True, reachable=True, match_index=0, problem=problem)
            for n in self.ids
            for problem in ["refused" if n in self.lost else CONNECTION_LOST * (n in self.reset)]
        ]

    def is_majority(self, condition: Any) -> bool:
        return 2 * sum(map(condition, self.ids)) > len(self.ids)

    async def query_member(self, member: int, *_: object) -> Any:
        await self._call("status", member)
        ready = kv.kv_property("ready", "no" if member in self.stopping else "yes")
        return Mock(result=kv.kv_status_result_KV_OK(Mock(properties=(ready,))))

    async def transfer_leadership(self, to: int, deadline: float) -> None:
        await self._call("offer", to)
        self.is_leader, self.term = False, 2

    async def has_quorum(self, seconds: float) -> bool:
        await self._call("read", self.offers()[-1])
        return True

    async def wait_for_term(self, member: int, seconds: float) -> None:
        await self._call("news", member)


@pytest.fixture
def _no_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let only the state of the members end a handover."""
    monkeypatch.setattr(raft_backend, "TRANSFER_SECONDS", 2 * PATIENCE)


without_deadline = pytest.mark.usefixtures("_no_deadline")


@without_deadline
async def test_leader_learns_its_successor_before_it_stops() -> None:
    class LeaderWithSlowPeer(Leader):
        async def transfer_leadership(self, to: int, deadline: float) -> None:
            await super().transfer_leadership(to, deadline)
            raise NodeError(kv.KV_DEADLINE, "the election has only begun")

    leader = LeaderWithSlowPeer()
    await leader.stop()
    assert leader.steps == [("status", 2), ("offer", 2), ("read", 2), ("news", 2), ("news", 3)]


@without_deadline
async def test_stopping_member_gets_no_offer() -> None:
    leader = Leader(5, stopping={2})
    await leader.stop()
    assert leader.offers() == [3]


@without_deadline
async def test_stopped_member_is_not_asked() -> None:
    leader = Leader()
    leader.lost.add(2)
    await leader.stop()
    assert leader.steps == [("status", 3), ("offer", 3), ("read", 3), ("news", 3)]


@without_deadline
@pytest.mark.parametrize("step", ["status", "offer"])
async def test_next_member_is_asked_once_a_connection_is_lost(step: str) -> None:
    leader = Leader()
    leader.lost_at[step, 2] = {2}
    await leader.stop()
    assert leader.offers()[-1] == 3


@without_deadline
async def test_leader_stays_if_all_members_stop() -> None:
    leader = Leader(stopping={2, 3})
    leader.lost_at["status", 3] = {2, 3}
    await leader.stop()
    assert (leader.is_leader, leader.offers()) == (True, [])


@without_deadline
async def test_no_offer_is_made_without_a_majority() -> None:
    leader = Leader(5)
    leader.lost.update({3, 4, 5})
    await leader.stop()
    assert leader.steps == []


@without_deadline
@pytest.mark.parametrize(("step", "lost"), [("read", {2, 3, 4}), ("news", {2})])
async def test_former_leader_does_not_wait_for_stopped_members(step: str, lost: set[int]) -> None:
    leader = Leader(5)
    leader.lost_at[step, 2] = lost
    await leader.stop()
    assert (step, 2) in leader.steps


@without_deadline
async def test_handover_waits_for_connections_that_were_reset() -> None:
    leader = Leader()
    leader.reset.update({2, 3})
    asyncio.get_running_loop().call_later(0.1, leader.reset.clear)
    await leader.stop()
    assert leader.offers() == [2]


@without_deadline
async def test_unanswered_status_leaves_time_for_the_next_member() -> None:
    class LeaderWithSilentPeer(Leader):
        async def query_member(self, member: int, *arguments: Any) -> Any:
            if member == 2:
                assert arguments[-1] <= TRANSFER_SECONDS / 2
                raise NodeError(kv.KV_DEADLINE, "no reply")
            return await super().query_member(member)

    leader = LeaderWithSilentPeer()
    await leader.stop()
    assert leader.offers() == [3]


@without_deadline
async def test_leader_that_steps_down_waits_for_no_successor() -> None:
    """It does so if its followers are frozen, and the term then stays the same."""
    leader = Leader(stopping={2, 3})
    asyncio.get_running_loop().call_later(0.1, setattr, leader, "is_leader", False)
    await leader.stop()
    assert {step for step, _ in leader.steps} <= {"status"}


async def test_calls_in_flight_fail_only_once_the_majority_has_gone() -> None:
    node: Any = Leader(5)
    node.lost.update({2, 3})
    task = asyncio.create_task(fail_calls_without_majority(node))
    await asyncio.sleep(0.05)
    assert node.replica.method_calls == []
    node.lost.add(4)
    await asyncio.wait_for(task, PATIENCE)
    assert node.replica.method_calls == [call.stop(), call.abort_changes()]


async def test_rejected_transfers_are_retried_slowly(caplog: pytest.LogCaptureFixture) -> None:
    class LeaderWithRejectingPeer(Leader):
        async def transfer_leadership(self, to: int, deadline: float) -> None:
            await self._call("offer", to)
            raise NodeError(kv.KV_INVALID, "not by this one")

    leader = LeaderWithRejectingPeer(2)
    await leader.stop()
    assert 2 <= len(leader.offers()) <= TRANSFER_SECONDS / 0.01  # at most one every 10 ms
    assert "no other node took over leadership: not by this one" in caplog.text


KVD_THAT_LINGERS = """
import asyncio
from kvstore.kvd.server import main, raft_backend
raft_backend.transfer_leadership = lambda *_: asyncio.Future()
main.main()
"""


def test_status_shows_that_a_node_is_stopping(tmp_path: Path) -> None:
    def is_reported(ready: str) -> bool:
        with closing(FlowDriver(addresses, settings)) as driver:
            return driver.run(reads.status(), READY_WITHIN).properties["ready"] == ready

    (port,) = free_ports(1)
    addresses, _, settings = parse_store_arguments(f"localhost:{port}")
    options = ["--id=1", f"--port={port}", f"--data-dir={tmp_path}", "--no-rpcbind"]
    command = [sys.executable, "-c", KVD_THAT_LINGERS, *options, "--cache-size=0"]
    with subprocess.Popen(command, env=ENVIRONMENT) as node:
        try:
            assert within(PATIENCE, lambda: is_reported("yes"))
            node.terminate()
            assert within(PATIENCE, lambda: is_reported("no"))
        finally:
            node.kill()
