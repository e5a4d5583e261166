"""Random faults of nodes and local readers, and statistics of what the readers have seen."""

import random
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial

from tests.faults.clients import ForegroundWriter
from tests.faults.hot_key_processes import PREFIX, LocalReaders, open_segment
from tests.faults.sampled_gets import NEWEST, UNBOUNDED, GetSample
from tests.kvstore.cluster import Cluster, kvctl, within
from tests.linearizability.checker import Call, Read
from tests.support.plugins.operation_counts import operation_counts

TIMEOUT = 60.0


@dataclass
class Phase:
    """One fault, and the times when it began and when the cluster had recovered."""

    name: str
    start: float
    end: float = 0.0
    new_leader_at: float = 0.0
    """The time when another node had become leader, or 0 if none did."""
    paused_leader: int = 0
    """The previous leader if it was paused, or 0."""
    resumed_at: float = 0.0
    """The time when that node was resumed."""


class LocalFaults:
    """A fault injector. `cause` injects one fault and repairs it; `phases` records each one.

    Reader n - 1 is connected to node n, and one more reader to all nodes. `writer` changes the
    readers' keys while a node is paused, since other clients may be waiting for that node.
    """

    def __init__(
        self,
        rng: random.Random,
        cluster: Cluster,
        readers: LocalReaders,
        writer: ForegroundWriter,
    ) -> None:
        self._random = rng
        self._cluster = cluster
        self._readers = readers
        self._writer = writer
        self.phases: list[Phase] = []

    def cause(self, fault: Callable[[LocalFaults, Phase], None]) -> None:
        phase = Phase(fault.__name__, time.monotonic())
        self.phases.append(phase)
        fault(self, phase)
        operation_counts["faults of real nodes"] += 1
        time.sleep(self._random.uniform(0.3, 0.8))
        phase.end = time.monotonic()

    def _random_follower(self, leader: int) -> int:
        return self._random.choice(self._cluster.others(leader))

    def _wait_for_successor(self, leader: int, phase: Phase) -> None:
        self._cluster.wait_for_successor(leader)
        phase.new_leader_at = time.monotonic()
        self._writer.put_all(self._cluster.servers_of(self._cluster.others(leader)))

    def _pause_with_valid_keys(self, leader: int) -> bool:
        """Pause a leader. Resume it and return False if its shared memory has no readable key.

        The caller should then retry, since no key becomes readable while the node is paused.
        """
        node = self._cluster.nodes[leader]
        with open_segment(self._cluster, leader) as reader:
            node.pause()
            if any(reader.read_under_lease(PREFIX + key.encode()) for key in self._readers.keys):
                return True
            node.resume()
        return False

    def pause_leader(self, phase: Phase) -> None:
        """Pause the leader past its lease, until a new leader has accepted writes."""
        leader = self._cluster.leader()
        assert within(TIMEOUT, lambda: self._pause_with_valid_keys(leader))
        try:
            self._wait_for_successor(leader, phase)
            time.sleep(self._random.uniform(0.1, 0.5))
            phase.paused_leader, phase.resumed_at = leader, time.monotonic()
        finally:
            self._cluster.nodes[leader].resume()
        assert within(TIMEOUT, lambda: self._was_read_since(leader, phase.resumed_at))

    def _was_read_since(self, node: int, since: float) -> bool:
        return any(sample.node == node and sample.end > since for sample in self._readers.samples())

    def pause_leader_briefly(self, _: Phase) -> None:
        """Pause the leader for about as long as its lease. Another node may become leader."""
        with self._cluster.nodes[self._cluster.leader()].paused():
            time.sleep(self._random.uniform(0.5, 1.5))

    def pause_follower(self, _: Phase) -> None:
        with self._cluster.nodes[self._random_follower(self._cluster.leader())].paused():
            time.sleep(self._random.uniform(0.3, 1.5))

    def kill_leader(self, phase: Phase) -> None:
        leader = self._cluster.leader()
        self._cluster.nodes[leader].kill()
        self._wait_for_successor(leader, phase)
        self._cluster.nodes[leader].start()

    def restart_leader(self, _: Phase) -> None:
        """Kill the leader and restart it immediately.

        The new process must invalidate the old shared memory before it does anything else.
        """
        leader = self._cluster.leader()
        self._cluster.nodes[leader].kill()
        self._cluster.nodes[leader].start()

    def restart_follower(self, _: Phase) -> None:
        node = self._random_follower(self._cluster.leader())
        self._cluster.nodes[node].kill()
        self._cluster.nodes[node].start()

    def transfer_leadership(self, phase: Phase) -> None:
        leader = self._cluster.leader()
        target = self._random_follower(leader)
        # The leader rejects the transfer if it cannot bring the other node up to date in time.
        move = partial(kvctl, "move-leader", f"{target}", server=self._cluster.servers)
        assert within(TIMEOUT, lambda: move().returncode == 0)
        assert within(TIMEOUT, lambda: self._cluster.nodes[target].status().leader.id == target)
        phase.new_leader_at = time.monotonic()

    def replace_readers(self, _: Phase) -> None:
        """Kill and replace the reader at the leader, and the one that is connected to all nodes."""
        for index in (self._cluster.leader() - 1, len(self._cluster.nodes)):
            self._readers.replace(index)

    def pause_reader(self, phase: Phase) -> None:
        """Pause the reader at the leader until a new leader has accepted writes."""
        process = self._readers.processes[self._cluster.leader() - 1].process
        process.send_signal(signal.SIGSTOP)
        try:
            self.transfer_leadership(phase)
            self._writer.put_all(self._cluster.servers)
        finally:
            process.send_signal(signal.SIGCONT)


MAIN_FAULTS = (
    LocalFaults.pause_leader,
    LocalFaults.kill_leader,
    LocalFaults.transfer_leadership,
    LocalFaults.replace_readers,
    LocalFaults.pause_reader,
)
"""The faults used outside `make soak`. All except `replace_readers` change the leader."""

ALL_FAULTS = (
    *MAIN_FAULTS,
    LocalFaults.pause_leader_briefly,
    LocalFaults.pause_follower,
    LocalFaults.restart_follower,
    LocalFaults.restart_leader,
)

AGE_KINDS = {NEWEST: "newest", UNBOUNDED: "of any age"}

BOUNDED_AGE = "of bounded age"


@dataclass
class Statistics:
    """Statistics of several runs, for printing."""

    faults: Counter[str] = field(default_factory=Counter)
    changes: Counter[str] = field(default_factory=Counter)
    node_reads: Counter[str] = field(default_factory=Counter)
    """Gets that a node replied to, by the age that they allowed."""
    hits: Counter[str] = field(default_factory=Counter)
    """Gets that shared memory could serve, by the age that they allowed."""
    copied_hits: int = 0
    """The number of hits that were copied from shared memory rather than served from the memo."""
    samples: int = 0
    hits_per_phase: list[int] = field(default_factory=list)
    """The number of hits in each phase."""
    hits_near_new_leaders: list[int] = field(default_factory=list)
    """For each leader change, the number of `NEWEST` hits within a second of it."""
    reads_after_resume: list[int] = field(default_factory=list)
    """The number of gets at each paused leader, after it was resumed and before the next phase."""

    def add(
        self, phases: Iterable[Phase], samples: Iterable[GetSample], calls: Iterable[Call]
    ) -> None:
        """Add one run."""
        samples = list(samples)
        self.samples += len(samples)
        for sample in samples:
            kind = AGE_KINDS.get(sample.age, BOUNDED_AGE)
            self.hits[kind] += sample.hits
            self.node_reads[kind] += sample.reads - sample.hits
            self.copied_hits += sample.copied_hits
        for phase in phases:
            self.faults[phase.name] += 1
            phase_samples = [sample for sample in samples if phase.start <= sample.end <= phase.end]
            self.hits_per_phase.append(sum(sample.hits for sample in phase_samples))
            if phase.new_leader_at:
                self.hits_near_new_leaders.append(
                    sum(
                        sample.hits
                        for sample in samples
                        if sample.age == NEWEST and abs(sample.end - phase.new_leader_at) < 1
                    )
                )
            if phase.paused_leader:
                self.reads_after_resume.append(
                    sum(
                        sample.reads
                        for sample in phase_samples
                        if sample.node == phase.paused_leader and sample.end > phase.resumed_at
                    )
                )
        self.changes.update(
            type(call.action).__name__ for call in calls if not isinstance(call.action, Read)
        )
