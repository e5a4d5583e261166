"""A simulated cluster whose clients are programs, and the scenarios of its runs."""

import asyncio
import random
from collections import Counter
from collections.abc import Coroutine, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar, copy_context
from dataclasses import dataclass
from typing import Any
from unittest.mock import patch

from kvstore.client.async_store import AsyncStore
from kvstore.client.base.settings import Settings
from tests.kvstore.kvd.mvcc.reference_store import Limits
from tests.simulation.programs import applications, lease_programs, watching_programs
from tests.simulation.programs.applications import Application, Program
from tests.simulation.programs.ledger import Ledger
from tests.simulation.programs.virtual_loop import VirtualLoop
from tests.simulation.programs.virtual_rpc import ClientHost, ServingMember, virtual_environment
from tests.simulation.scenario import NodeScenario
from tests.simulation.store import Nodes
from tests.simulation.world import MS, RECOVERY_TIMEOUT, SECOND, Violation

WRITERS = (applications.put, applications.transact, applications.update)
THEMES: dict[str, tuple[Program, ...]] = {
    "writes": (
        applications.put, applications.put_many, applications.transact, applications.delete,
        lease_programs.manage_lease, lease_programs.put_with_ttl, applications.close,
        applications.update, applications.recreate, applications.increment,
    ),
    "reads": (
        *WRITERS, applications.get, applications.get_many, applications.read_range,
        applications.summarize, applications.compact, applications.recreate,
    ),
    "watches": (
        applications.transact, applications.update, watching_programs.watch,
        watching_programs.watch, watching_programs.follow, applications.compact,
    ),
    "locks": (
        lease_programs.hold_lock, lease_programs.hold_lock, lease_programs.hold_lease,
        lease_programs.register, watching_programs.observe, applications.compact,
    ),
}  # fmt: skip
"""Programs that interfere with each other. A run concentrates on one theme."""

_SMALL_PAGES = {
    "kvstore.client.calls.batch_reads.BATCH_SIZE": 2,
    "kvstore.client.calls.changes.DELETE_STEP": 2,
    "kvstore.client.calls.reads._NAMES_PAGE_SIZE": 2,
    "kvstore.kvd.mvcc.ranges.DEFAULT_LIMIT": 2,
    "kvstore._generated.kv.KV_EVENTS_MAX": 1,
    "kvstore._generated.kv.KV_LEASES_MAX": 2,
}
_SHORT_QUEUES = {
    "kvstore.client.calls.call_queues.MAX_CONCURRENT_READS": 2,
    "kvstore.client.calls.call_queues.MAX_CONCURRENT_PAGES": 1,
    "kvstore.client.calls.call_queues.MAX_CONCURRENT_CHANGES": 4,
    "kvstore.client.drivers.long_polls.MAX_POLLS": 2,
    "kvstore.kvd.service.forwarding.MAX_CALLS": 3,
}
_BUSY_RUNS = 0.4
"""The share of runs with many calls and few outages, in which programs race with each other."""
_FAILOVER_SHARE = 0.6
"""The share of runs that end with a check of failover, if an application knows several nodes."""


@dataclass(frozen=True, kw_only=True)
class ProgramScenario(NodeScenario):
    """The settings of a run with programs. Ticks are as long as the client's pauses assume."""

    programs: tuple[Program, ...] = WRITERS
    """The programs that each application runs concurrently."""
    applications: int = 2
    namespace: bytes = b""
    # The mean pause between two runs of a program in seconds, and the share that is cancelled
    program_pause: float = 0.2
    cancel_share: float = 0.1
    # The shares of applications that know only one node, and that use no sessions
    one_address_share: float = 0.4
    sessionless_share: float = 0.2
    # The mean time between two faults of an application's links, or 0 for no such faults
    client_fault_interval: int = 2 * SECOND
    # The share of errors, such as for a compacted revision, that an outage of the client follows
    setback_outage_share: float = 0.0
    # Limits that are so low that a few keys and calls reach them
    has_small_pages: bool = True
    has_short_queues: bool = False

    duration: int = 6 * SECOND
    tick: int = 50 * MS
    spare_nodes: int = 1
    request_loss: float = 0.04
    loss: float = 0.005
    fault_interval: int = 1000 * MS
    fault_duration: int = 700 * MS
    downtime: int = 300 * MS
    membership_change: float = 0
    isolate: float = 4
    shutdown: float = 2
    stall: float = 2
    # There are no other clients.
    clients: int = 0
    read_only_clients: int = 0
    local_clients: int = 0
    lease_holders: int = 0
    key_count: int = 1

    @classmethod
    def draw(cls, rng: random.Random) -> ProgramScenario:
        """Return a random scenario with the programs of one theme, and one of another."""
        theme, other_theme = rng.sample(list(THEMES.values()), 2)
        scenario = cls(
            programs=(*theme, rng.choice(other_theme)),
            nodes=rng.choice((1, 3, 3, 3, 3)),
            namespace=rng.choice((b"", b"", b"tenant")),
            cancel_share=rng.choice((0.0, 0.1, 0.3)),
            client_fault_interval=rng.choice((1, 2, 5)) * SECOND,
            setback_outage_share=rng.choice((0.0, 0.1, 0.6)),
            has_small_pages=rng.random() < 0.8,
            has_short_queues=rng.random() < 0.4,
            limits=Limits(results_per_session=4) if rng.random() < 0.3 else Limits(),
            max_sessions=rng.choice((1, 10, 10)),
            max_log_entries=rng.choice((40, 150)),
            request_loss=rng.choice((0.01, 0.04, 0.12)),
            fault_interval=rng.choice((500, 1000, 3000)) * MS,
            membership_change=rng.choice((0, 0, 0, 10)),
            loss=rng.choice((0.005, 0.005, 0.1)),
        ).with_some_faults(rng)
        if rng.random() < _BUSY_RUNS:
            return scenario.but(
                duration=3 * SECOND, program_pause=0.04, fault_interval=3 * SECOND,
                client_fault_interval=3 * SECOND, setback_outage_share=0.0, one_address_share=0.6,
            )  # fmt: skip
        return scenario


class Programs(Nodes):
    """A cluster of whole nodes with their services, and applications with real clients."""

    kind = "programs"
    draw = ProgramScenario.draw
    member_class = ServingMember
    expiry_check_share = 0.0  # some programs use leases that outlast the run
    scenario: ProgramScenario
    calling_host: ContextVar[ClientHost] = ContextVar("calling_host")
    """The host of the current task."""

    def begin(self) -> None:
        self.loop = VirtualLoop(self.events, self.events.after)
        """The event loop of all applications."""
        self.node_loops: list[VirtualLoop] = []
        self._applications: list[Application] = []
        self._failover_application: Application | None = None
        self._pretended_time: float | None = None
        super().begin()
        self.ledger = Ledger(self)
        self.members_by_address: dict[str, Any] = {
            f"tcp://{self.info(node).address}": member for node, member in self.nodes.items()
        }

    def start_background_calls(self) -> None:
        """Start none, because the programs must know all writes."""

    def client_time(self) -> float:
        """Return the time on the clients' clock, in seconds."""
        return self.loop.time() if self._pretended_time is None else self._pretended_time

    @contextmanager
    def clients_at(self, time: float) -> Iterator[None]:
        """Let the clients' clock show another time within a block, which must not wait."""
        self._pretended_time = time
        try:
            yield
        finally:
            self._pretended_time = None

    # ------------------------------------------------------------------ the run

    def run_to_end(self) -> Counter[str]:
        with virtual_environment(self), ExitStack() as stack:
            for name, limit in self._low_limits().items():
                stack.enter_context(patch(name, limit))
            stack.callback(self._shut_down)
            self._applications = [
                self._create_application(f"10.0.0.{number + 1}")
                for number in range(self.scenario.applications)
            ]
            self._tasks = [
                self._start_task(app, app.repeat(program), program.__name__)
                for app in self._applications
                for program in self.scenario.programs
            ]
            # Faults call nodes directly, whose services then need some running loop.
            return self.loop.run(super().run_to_end).copy()  # without what the shutdown counts

    def _low_limits(self) -> dict[str, int]:
        scenario = self.scenario
        limits: dict[str, int] = {}
        if scenario.has_small_pages:
            limits |= _SMALL_PAGES
        if scenario.has_short_queues:
            limits |= _SHORT_QUEUES
        return limits

    def _create_application(self, name: str) -> Application:
        rng, scenario = self.rng, self.scenario
        addresses = list(self.members_by_address)
        if not scenario.membership_change:  # or else all the known nodes might be removed
            del addresses[scenario.nodes :]
        rng.shuffle(addresses)
        if not scenario.membership_change:
            # A single node forwards the writes. Two may name a leader that the client doesn't know.
            del addresses[1 if rng.random() < scenario.one_address_share else rng.choice((2, 5)) :]
        exactly_once = rng.random() >= scenario.sessionless_share
        settings = Settings(
            namespace=scenario.namespace, exactly_once=exactly_once, follows_members=False
        )
        store = AsyncStore(addresses, rng.choice((0.5, 2, 10)), settings)
        self.note(f"{name} uses {addresses}, timeout={store.timeout}, {exactly_once=}")
        app = Application(self, ClientHost(self, name), store)
        if len(addresses) > 1 and exactly_once and not scenario.membership_change:
            self._failover_application = app
        return app

    def _start_task(
        self, app: Application, coroutine: Coroutine[Any, Any, None], name: str
    ) -> asyncio.Task[None]:
        """Start a task on an application's host. An exception in it is a violation."""

        def check_end(task: asyncio.Task[None]) -> None:
            if task.cancelled():
                self.report_violation(f"{name} was cancelled by the client")
            elif (error := task.exception()) is not None:
                self.events.after(0, _raise_violation, f"{name} has failed: {error!r}", error)

        context = copy_context()
        context.run(self.calling_host.set, app.host)
        task = self.loop.create_task(coroutine, name=name, context=context)
        task.add_done_callback(check_end)
        return task

    def _wait_for(self, tasks: Iterable[asyncio.Task[None]]) -> None:
        for task in tasks:
            try:
                self.wait_until(task.done, RECOVERY_TIMEOUT)
            except Violation as violation:
                violation.add_note(f"while waiting for the program {task.get_name()}")
                raise

    def _run_program(self, app: Application, program: Any) -> None:
        self._wait_for([self._start_task(app, program(app), program.__name__)])

    def finish(self) -> None:
        """Wait for the programs and the nodes. Then check the recovered clients and all writes."""
        self._wait_for(self._tasks)
        super().finish()
        for app in self._applications:
            self._run_program(app, lease_programs.wait_for_cluster)
        if applications.put_many in self.scenario.programs:
            self._run_program(self._applications[0], applications.make_many_calls)
        if lease_programs.hold_lock in self.scenario.programs:
            self._run_program(self._applications[0], lease_programs.use_healthy_cluster)
        if self._failover_application is not None and self.rng.random() < _FAILOVER_SHARE:
            self._run_program(self._failover_application, applications.fail_over)
        self.ledger.check_writes()
        # This raises what the last checks have reported.
        end = self.events.now + MS
        self.wait_until(lambda: self.events.now > end)

    def _shut_down(self) -> None:
        async def close_stores() -> None:
            for app in self._applications:
                await app.store.close()

        self.trace, self.is_stopping = None, True
        self.loop.shut_down(close_stores)
        for loop in self.node_loops:
            loop.shut_down()


def _raise_violation(text: str, cause: BaseException) -> None:
    raise Violation(text) from cause
