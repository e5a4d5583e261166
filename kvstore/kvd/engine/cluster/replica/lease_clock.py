"""Replicated time: the leader writes elapsed time and expired leases to the log.

These commands are the state machine's only clock. It stops while there is no leader, or if a leader
cannot commit its commands. So leases may expire late, but never early:

- The time of a grant or renewal is that of the last clock command.
- If that command is at least `GRACE_MS` old when the leader gets the request, the leader first
  proposes another one.
- The leader revokes a lease only when it has been expired for `GRACE_MS`.

If very many leases expire at the same moment, the leader revokes them with many small commands, so
that clients' requests can run in between. It proposes several of them together, so that all members
apply them at the same time.

`LeaseClock` decides what to propose, and `LeaseExpiry` proposes it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from kvstore.kvd._generated import command as commands
from kvstore.kvd.mvcc.log_commands import cluster_command

if TYPE_CHECKING:
    from collections.abc import Callable

    from kvstore.kvd.engine.cluster.replica.context import ReplicaContext
    from kvstore.kvd.engine.cluster.replica.interfaces import Clock
    from kvstore.kvd.mvcc.state_machine import StateMachine


INTERVAL_MS: Final = 500
"""Interval between clock commands while there are leases, but none to revoke or renew."""

GRACE_MS: Final = 100
"""Delay between a lease's expiry and its deletion, so that no lease is revoked early."""

STEP_MAX_MS: Final = 1000
"""Maximum clock step per command, so that a paused leader does not expire all leases at once."""

_MS: Final = 1_000_000

RENEWALS: Final = frozenset({commands.COMMAND_LEASE_GRANT, commands.COMMAND_LEASE_KEEPALIVE})
"""Kinds of changes that restart a lease's TTL. Call `LeaseExpiry.prepare_renewal` before them."""

_LEASES_PER_COMMAND: Final = 512
"""Maximum number of leases that one command revokes. A command is applied without interruption."""


class LeaseClock:
    """The commands for time and expiry that a leader proposes. Times are boot-clock nanoseconds.

    Call `next_command` at each tick and, while `needs_recheck` is True, after each applied entry.
    """

    def __init__(self) -> None:
        self.reset(0)

    def reset(self, now: int) -> None:
        """Measure time from `now` on: this node has become the leader."""
        self._last_time = now
        self._under_way = 0
        """The number of commands returned by `next_command` that are still in flight."""
        self._is_full = False
        """True if the last command that revoked leases was full, so more may have expired."""
        self.needs_recheck = False
        """True while commands are in flight. More may be needed as soon as they are applied."""

    def command_before_renewal(
        self, now: int, state_machine: StateMachine
    ) -> commands.command | None:
        """Return the command to propose before a client's grant or renewal, or None."""
        return (
            self._clock_command(now) if self._elapsed_ms(now, state_machine) >= GRACE_MS else None
        )

    def next_command(self, now: int, state_machine: StateMachine) -> commands.command | None:
        """Return the command to propose now, or None.

        Call `on_settled` once for each command. Otherwise time stops, and no lease expires.
        """
        elapsed_ms = self._elapsed_ms(now, state_machine)
        # A lease stays due until its command is applied. So without a limit, each call would
        # propose the same leases again, and flood the log. After a full command, a second one may
        # follow at once, because `expired_leases` returns the other leases first. An overlap does
        # no harm: applying a command skips the leases that are gone or renewed.
        max_under_way = 2 if self._is_full else 1
        if self._under_way >= max_under_way:
            return None
        command = None
        # Time must advance for the other leases, however many expire.
        if elapsed_ms >= INTERVAL_MS:
            command = self._clock_command(now)
        elif (expire := state_machine.expired_leases(GRACE_MS)) is not None:
            command = cluster_command(commands.command_change_COMMAND_EXPIRE(expire=expire))
            self._is_full = len(expire.leases) == commands.COMMAND_EXPIRIES_MAX
        elif (
            elapsed_ms >= GRACE_MS
            and state_machine.expired_leases(GRACE_MS - elapsed_ms) is not None
        ):
            # Some leases will have expired once this command has advanced the clock.
            command = self._clock_command(now)
        self._under_way += command is not None
        self.needs_recheck = self._under_way > 0
        return command

    def on_settled(self) -> None:
        """Record that a command was applied, or never will be."""
        self._under_way = max(self._under_way - 1, 0)  # it may belong to an earlier term

    def _elapsed_ms(self, now: int, state_machine: StateMachine) -> int:
        if not state_machine.needs_time:
            # The time before the first grant does not count for that lease.
            self._last_time = now
        return (now - self._last_time) // _MS

    def _clock_command(self, now: int) -> commands.command:
        elapsed_ms = min((now - self._last_time) // _MS, STEP_MAX_MS)
        self._last_time = now
        return cluster_command(commands.command_change_COMMAND_CLOCK(elapsed_ms=elapsed_ms))


def split_command(command: commands.command) -> list[commands.command]:
    """Split a command that revokes many leases into small ones. Leave other commands intact."""
    change = command.change
    if not isinstance(change, commands.command_change_COMMAND_EXPIRE):
        return [command]
    # `renewals` holds each lease's renewal count, so that a later renewal can be detected.
    leases, renewals = change.expire.leases, change.expire.renewals
    parts = []
    for begin in range(0, len(leases), _LEASES_PER_COMMAND):
        end = begin + _LEASES_PER_COMMAND
        expire = commands.command_expire(leases[begin:end], renewals[begin:end])
        parts.append(cluster_command(commands.command_change_COMMAND_EXPIRE(expire=expire)))
    return parts


class LeaseExpiry:
    """The expiry of clients' leases while this node is the leader."""

    def __init__(
        self,
        clock: Clock,
        replica: ReplicaContext,
        propose: Callable[[commands.command, Callable[[], None]], None],
    ) -> None:
        """`propose` is `ProposalQueue.queue_internal`."""
        self._clock = clock
        self._replica = replica
        self._propose = propose
        self.lease_clock = LeaseClock()

    def reset(self) -> None:
        """Start measuring time: this node has become the leader."""
        self.lease_clock.reset(self._clock.now())

    def prepare_renewal(self) -> None:
        """Propose a clock command if the last one is too old for a client's grant or renewal."""
        command = self.lease_clock.command_before_renewal(
            self._clock.now(), self._replica.state_machine
        )
        if command is not None:
            self._propose(command, _ignore)

    def propose_due(self) -> None:
        """Propose the commands that are due.

        A new leader proposes none until it has applied an entry of its own term.
        """
        replica = self._replica
        if replica.raft.is_leader and replica.state_machine.applied_term == replica.raft.term:
            command = self.lease_clock.next_command(self._clock.now(), replica.state_machine)
            on_settled: Callable[[], None] = self.lease_clock.on_settled
            for part in split_command(command) if command is not None else ():
                # `_propose` queues each command before the others, so the first one is applied
                # last, and reports that all are settled.
                self._propose(part, on_settled)
                on_settled = _ignore


def _ignore() -> None:
    """Do nothing. This is the callback for commands that nobody is waiting for."""
