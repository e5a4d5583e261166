"""Simulated replicas whose clock, disks and network are controlled by the test."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import Any, Self

from kvstore._generated import kv
from kvstore.kvd._generated import command as commands
from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.node.recovery import initial_log
from kvstore.kvd.engine.cluster.replica.options import ReplicaOptions
from kvstore.kvd.engine.errors import NodeError
from kvstore.kvd.engine.results import ReadIndexResult
from kvstore.kvd.mvcc.state_machine import StateMachine
from kvstore.kvd.raft.messages import Message
from tests.kvstore import changes
from tests.kvstore.changes import as_command
from tests.simulation.disks import MemoryLog
from tests.simulation.invariants import broken_invariants
from tests.simulation.nodes import ReplicaMember
from tests.simulation.scenario import Scenario
from tests.simulation.world import MS, SECOND, BootClock, World

TICK = 50 * MS
# There are no random failures, and every message takes a millisecond.
CALM = Scenario(
    check_invariants=True, tick=TICK, clock_drift=0.0, loss=0.0, duplication=0.0, delay=MS,
    jitter=0, late_share=0.0, sync_jitter=0, sync_failure=0.0,
)  # fmt: skip


def put(key: bytes, value: bytes = b"value", *, flags: int = 0) -> commands.command:
    """Return a put command from a client without a session."""
    return as_command(changes.put(key, value, flags=flags))


def delete(key: bytes, *, kind: int = kv.KV_SINGLE) -> commands.command:
    return as_command(changes.delete(kv.kv_key_range(kind=kind, key=key, end=b"")))


class Member(ReplicaMember):
    """One node: the disk, which survives a crash, and the replica that runs on it now."""

    world: Group

    def __init__(self, group: Group, node: int, options: ReplicaOptions) -> None:
        super().__init__(group, node)
        self.options = options
        self.clock = BootClock(group, group.now)
        self.disk = MemoryLog(self)
        self.snapshots = Snapshots(self)
        self.committed_entries: list[raft.entry] = []
        self.on_committed = self.committed_entries.extend
        self.space_error: NodeError | None = None
        self.failure_reason = ""
        self.ready_count = 0
        self.is_ticking = True

    def start(self, *, fresh: bool = False, led_term: int = 0) -> None:
        """Start the replica from what is on its disk.

        `fresh` is True for a new log, and `led_term` is the last term that this member led.
        """
        self.start_count += 1
        self.failure_reason = ""
        self.ready_count = 0
        self.disk.recover()
        log = self.disk.image
        content = self.disk.contents[log.snapshot_point.index]
        self._create_replica(
            self.options,
            StateMachine.restore([content]) if content else StateMachine(),
            log.read(),
            log.hard_state,
            log_port=self.disk,
            snapshots=self.snapshots,
            space=self,
            fresh=fresh,
            led_term=led_term,
            on_ready=self._on_ready,
            on_failure=self._on_failure,
        )
        self.replica.start()
        self.later(TICK, self._tick)

    def _on_ready(self) -> None:
        self.ready_count += 1

    def _on_failure(self, reason: str) -> None:
        assert not self.failure_reason
        self.failure_reason = reason

    def crash(self) -> None:
        self.up = False
        self.disk.stop()

    def _tick(self) -> None:
        self.later(TICK, self._tick)
        if self.is_ticking:
            self.replica.tick()
            self.replica.reject_expired()
        assert not list(broken_invariants(self.replica))

    def compact(self) -> raft.snapshot_metadata:
        """Replace the log with a snapshot."""
        state_machine = self.replica.state_machine
        point = raft.snapshot_metadata(
            state_machine.applied_index, state_machine.applied_term, state_machine.conf_state
        )
        self.disk.save_snapshot(point, content_of(state_machine))
        return point

    def on_applied(self, state_machine: StateMachine) -> None:
        pass

    def check_command(self, command: commands.command, size: int) -> NodeError | None:
        return self.space_error

    def accepts(self, message: raft.append) -> bool:
        return self.space_error is None

    def get(self, key: bytes, consistency: int = kv.KV_LINEARIZABLE) -> kv.kv_item | None:
        """Read a key through this node, as a client would."""
        permit = self.world.wait_for(self.world.read(self, consistency))
        assert isinstance(permit, ReadIndexResult), permit
        return super().get(key)


def content_of(state_machine: StateMachine) -> bytes:
    return b"".join(state_machine.pin().pieces())


class Snapshots:
    """A `SnapshotPort` that delivers the whole state at once."""

    def __init__(self, member: Member) -> None:
        self._member = member

    def send(self, message: raft.install_snapshot) -> None:
        sender, world = self._member, self._member.world
        receiver = world[message.to]
        content, point = content_of(sender.replica.state_machine), message.snapshot

        def deliver() -> None:
            receiver.disk.contents[point.index] = content
            receiver.replica.step(message)
            sender.replica.report_snapshot(message.to, failed=False)

        world.events.after(MS, deliver)

    def load(self, point: raft.snapshot_metadata, callback: Callable[[StateMachine], None]) -> None:
        state_machine = StateMachine.restore([self._member.disk.contents[point.index]])
        self._member.later(self._member.world.rng.randrange(100) * MS, callback, state_machine)

    def on_applied(self) -> None:
        pass


class Group(World):
    """A cluster with members 1 to `size`. `sent` lists the messages they have exchanged."""

    nodes: dict[int, Member]

    def __init__(
        self, size: int, *, seed: int = 1, late_members: Collection[int] = (), **options: Any
    ) -> None:
        """Start all members except `late_members`."""
        self._size = size
        self._late_members = late_members
        self._options = options
        super().__init__(seed, CALM)

    def begin(self) -> None:
        self.events.now = 5 * SECOND
        self.sent: list[Message] = []
        self._send = self.network.send
        self.network.send = self.send  # to record the messages
        initial_members = [
            raft.member_info(node, f"host{node}:9000", bytes(raft.DIRECTORY_ID_SIZE))
            for node in range(1, self._size + 1)
        ]
        entries, hard_state = initial_log(initial_members)
        for node in range(1, self._size + 1):
            log = self.add(node, **self._options).disk.image
            log.append(entries)
            log.hard_state = hard_state
        for member in self.nodes.values():
            if member.id not in self._late_members:
                self.start_new(member)

    def start_new(self, member: Member) -> None:
        """Start an initial member for the first time."""
        member.start(fresh=True)
        member.connect()

    @classmethod
    def settled(cls, *arguments: Any, **options: Any) -> tuple[Self, Member]:
        """Return a cluster and its first leader, once all members follow it."""
        group = cls(*arguments, **options)
        return group, group.settle()

    def add(self, node: int, **options: Any) -> Member:
        """Add a member with an empty log, without starting it."""
        self.nodes[node] = Member(self, node, ReplicaOptions(node_id=node, **options))
        return self.nodes[node]

    def __getitem__(self, node: int) -> Member:
        return self.nodes[node]

    @property
    def now(self) -> int:
        return self.events.now

    def run(self, duration: int) -> None:
        """Advance the simulated time."""
        self.events.run(duration)

    def wait_until(self, condition: Callable[[], Any], patience: float = 30 * SECOND) -> None:
        super().wait_until(condition, patience)

    # ------------------------------------------------------------------ network

    def send(self, sender: Member, to: int, messages: Sequence[Message]) -> None:
        self.sent.extend(messages)
        self._send(sender, to, messages)

    def lose(self, is_lost: Callable[[int, int], bool]) -> None:
        """Drop every message for which `is_lost(sender, receiver)` is true."""
        links = [(a, b) for a in self.nodes for b in self.nodes if is_lost(a, b)]
        self.network.cut(fault=0, links=links)

    def cut_off(self, *nodes: int) -> None:
        """Cut these members off from the others."""
        self.lose(lambda sender, to: (sender in nodes) is not (to in nodes))

    def heal(self) -> None:
        self.network.mend(fault=0)

    # ------------------------------------------------------------------ clients and operators

    def settle(self) -> Member:
        """Wait until all running members follow a leader that has applied an entry of its term."""
        return self.settle_among(*[m for m in self.nodes.values() if m.up])

    def settle_among(self, *members: Member, patience: float = 30 * SECOND) -> Member:
        """Wait until these members follow a leader. The others may be cut off from them."""

        def is_settled() -> bool:
            leader = self.leader()
            return (
                leader is not None
                and leader.replica.state_machine.applied_term == leader.term
                and all(member.replica.raft.leader == leader.id for member in members)
            )

        self.wait_until(is_settled, patience)
        leader: Member = self.leader()
        return leader

    def wait_for_successor(self, old: Member) -> Member:
        """Wait for a leader other than `old`, even if not every member follows it."""
        self.wait_until(lambda: self.leader() not in {None, old})
        successor: Member = self.leader()
        return successor

    def hold_disks(self, *members: Member) -> None:
        """Stop these members (by default all) from syncing to disk, and let the others sync."""
        for member in self.nodes.values():
            member.disk.held = member in (members or self.nodes.values())

    def release_disks(self) -> None:
        for member in self.nodes.values():
            member.disk.held = False

    def followers(self) -> list[Member]:
        return [m for m in self.nodes.values() if m.up and not m.is_leader]

    def _call(self, call: Callable[..., object]) -> list[Any]:
        """Call `call` with a callback; return the list that will receive the response."""
        responses: list[Any] = []
        try:
            call(responses.append)
        except NodeError as error:
            responses.append(error)
        return responses

    def propose(
        self, member: Member, command: commands.command, seconds: float = 5, **options: Any
    ) -> list[Any]:
        """Propose a command; return the list that will receive the result."""
        deadline = self.now + int(seconds * SECOND)
        return self._call(partial(member.replica.proposals.enqueue, command, deadline, **options))

    def propose_members(self, leader: Member, change: raft.conf_change) -> list[Any]:
        """Propose a membership change; return the list that will receive an error, or None."""
        responses: list[Any] = []
        leader.replica.proposals.propose_conf_change(
            change, self.now + 5 * SECOND, responses.append
        )
        return responses

    def change(self, member: Member, command: commands.command, **options: Any) -> Any:
        """Propose a command and wait for the result."""
        return self.wait_for(self.propose(member, command, **options))

    def read(
        self,
        member: Member,
        consistency: int = kv.KV_LINEARIZABLE,
        max_age_ms: int = 0,
        seconds: float = 5,
        call: Any = None,
    ) -> list[Any]:
        """Request a read; return the list that will receive the permit."""
        permit = member.replica.read_coordinator.permit_now(consistency, max_age_ms)
        if permit is not None:
            return [permit]
        deadline = self.now + int(seconds * SECOND)
        return self._call(
            lambda callback: member.replica.read_coordinator.permit_later(
                consistency, max_age_ms, deadline, callback, call
            )
        )

    def wait_for(self, responses: list[Any]) -> Any:
        """Wait for a response, and check that it is the only one."""
        self.wait_until(lambda: responses)
        assert len(responses) == 1
        return responses[0]
