"""The replicated lease clock, which never runs ahead of real time, and the Unix time in the log."""

import pytest

from kvstore.kvd._generated import command as commands
from kvstore.kvd.engine.cluster.replica.lease_clock import GRACE_MS, LeaseClock
from tests.kvstore import changes
from tests.kvstore.changes import as_command
from tests.kvstore.kvd.engine.cluster.replica.group import MS, SECOND, Group, put

pytestmark = pytest.mark.core


def grant(lease: int, ttl_ms: int) -> commands.command:
    return as_command(changes.grant(lease, ttl_ms))


class FakeStateMachine:
    """A fake state machine with leases. The test decides which of them have expired."""

    def __init__(self) -> None:
        self.needs_time = True
        self.expired: tuple[int, ...] = ()

    def expired_leases(self, grace_ms: int) -> commands.command_expire | None:
        assert grace_ms <= GRACE_MS
        return commands.command_expire(self.expired, self.expired) if self.expired else None


def test_second_command_waits_for_the_first() -> None:
    lease_clock, state_machine = LeaseClock(), FakeStateMachine()
    lease_clock.reset(0)
    assert lease_clock.next_command(SECOND, state_machine) is not None
    assert lease_clock.next_command(9 * SECOND, state_machine) is None
    lease_clock.on_settled()
    assert lease_clock.next_command(9 * SECOND, state_machine) is not None


def test_thousands_of_leases_expire_within_a_second() -> None:
    group, leader = Group.settled(3)
    for lease in range(1, 5001):
        leader.replica.proposals.enqueue(
            grant(lease, 5000), group.now + 60 * SECOND, lambda _: None
        )
        if lease % 1000 == 0:
            group.run(SECOND // 10)
    state_machine = leader.replica.state_machine
    leases = state_machine.store.leases
    assert len(leases) == 5000
    group.wait_until(lambda: len(leases) < 5000, patience=60 * SECOND)
    first_expiry = group.now
    group.wait_until(lambda: not leases, patience=60 * SECOND)
    assert group.now - first_expiry < SECOND


@pytest.mark.core(False)
@pytest.mark.parametrize("seed", range(8))
def test_lease_never_expires_early(seed: int) -> None:
    group, leader = Group.settled(3, seed=seed)
    group.run(group.rng.randrange(2000) * MS)
    # This lease keeps the clock running, so the next grant falls between two of its steps.
    group.change(leader, grant(1, 3_600_000))
    group.run(group.rng.randrange(2000) * MS)
    start = group.now
    result = group.change(leader, grant(2, 5000)).result
    state_machine = leader.replica.state_machine
    leases = lambda: state_machine.store.leases  # noqa: E731 (read again each time)
    group.wait_until(lambda: len(leases()) == 1, patience=60 * SECOND)
    lived_ms = (group.now - start) // MS
    assert result.ttl_ms <= lived_ms <= result.ttl_ms + 5 * GRACE_MS


def test_each_leader_logs_its_unix_time_with_a_write() -> None:
    group, leader = Group.settled(5)
    for _ in range(2):
        for _ in range(2):
            group.run(2 * SECOND)
            earliest = leader.unix_ns() // SECOND
            group.change(leader, put(b"k"))
            logged_time = leader.replica.state_machine.head().unix_time
            assert earliest <= logged_time <= leader.unix_ns() // SECOND
        leader.crash()
        leader = group.wait_for_successor(leader)
