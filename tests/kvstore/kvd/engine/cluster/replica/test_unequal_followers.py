"""A minority of distant followers, or of slow disks, delays neither writes nor reads."""

from collections.abc import Callable, Sequence

import pytest

from kvstore.kvd.raft.messages import Message
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, Group, Member, put
from tests.kvstore.kvd.raft.internals import state_of

ROUND_TRIP = 4 * MS
"""An upper bound for two messages and a disk write on healthy hosts."""


class UnequalGroup(Group):
    """A cluster in which messages to the members in `distant` take 20 ms longer."""

    distant: frozenset[int] = frozenset()

    def send(self, sender: Member, to: int, messages: Sequence[Message]) -> None:
        self.events.after(20 * MS * (to in self.distant), super().send, sender, to, messages)

    def slowest_call(self, duration: int, write_share: float) -> int:
        """Make random calls at the leader, and return the longest latency."""
        leader, end, slowest = self.leader(), self.now + duration, 0
        while (start := self.now) < end:
            if self.rng.random() < write_share:
                self.change(leader, put(b"k"))
            else:
                leader.get(b"k")
            slowest = max(slowest, self.now - start)
        return slowest


@pytest.fixture(autouse=True)
def postpone_like_kvd(monkeypatch: pytest.MonkeyPatch) -> None:
    def postpone(member: Member, callback: Callable[[], None]) -> None:
        member.later(5 * MS, callback)

    monkeypatch.setattr(Member, "call_after_batch_delay", postpone)


@pytest.mark.deep
@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(
    ("cause", "write_share"),
    [("distance", 0), ("distance", 0.5), ("distance", 1), ("disk", 0.05), ("disk", 1)],
)
def test_slow_minority_delays_no_calls(size: int, cause: str, write_share: float) -> None:
    group, leader = UnequalGroup.settled(size)
    for _ in range(4):
        preferred = sorted(state_of(leader.core).preferred_followers or ())
        slow = frozenset(group.rng.sample(preferred, group.rng.randint(1, len(preferred))))
        if cause == "distance":
            group.distant = slow
        else:
            for member in group.followers():
                member.sync_factor = 50 if member.id in slow else 1
        group.run(100 * MS)  # the followers that were slow before catch up
        # Until the leader has switched, a call may wait for the postponed messages.
        assert group.slowest_call(300 * MS, write_share) <= 5 * MS + ROUND_TRIP
        assert group.slowest_call(200 * MS, write_share) <= ROUND_TRIP


@pytest.mark.parametrize("size", [3, 5])
def test_leader_keeps_its_choice_among_equal_followers(size: int) -> None:
    group, leader = UnequalGroup.settled(size)
    group.run(SECOND)
    preferred = state_of(leader.core).preferred_followers
    for _ in range(20):
        group.slowest_call(50 * MS, write_share=group.rng.choice([0, 0.5, 1]))
        group.run(group.rng.randrange(100 * MS))
        assert state_of(leader.core).preferred_followers == preferred
