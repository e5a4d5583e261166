"""Scenarios: tests that all clients play at the same time, each in its own thread and `Scene`."""

import inspect
import itertools
import os
import re
import threading
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import cached_property, wraps
from pathlib import Path
from typing import Any

import pytest

import kvstore
from kvstore import errors
from kvstore.client.calls.retry import TRANSIENT
from tests.interop import c_store
from tests.interop.c_library import build_library
from tests.kvstore.client import fake_cluster
from tests.kvstore.cluster import within
from tests.kvstore.contract.clients import adapters, names
from tests.kvstore.contract.clients.adapters import PATIENCE, Client, ClientError, Options
from tests.kvstore.contract.clients.engines import RealEngine, ticking
from tests.kvstore.contract.clients.proxy import Call, Loss, Proxy
from tests.support.environment.host_names import HOSTS
from tests.support.environment.ports import free_ports

MEMORY, RAFT, ETCD = ("memory",), ("raft",), ("etcd",)
REAL = RAFT + ETCD

OUTAGE = TRANSIENT
"""The errors that mean that no node could serve a call in time."""

_numbers = itertools.count(1)
_ports_lock = threading.Lock()


class Stage:
    """The state that all clients of one scenario share. In memory, `engine` is None."""

    def __init__(self, engine: RealEngine | None, paths: pytest.TempPathFactory) -> None:
        self.engine, self._paths = engine, paths
        self.directory = paths.mktemp("stage")
        self.barrier = threading.Barrier(1)
        self.driver = Path()

    def play(self, scenario: Callable[[Scene], None], operations: set[str]) -> None:
        """Run a scenario for each client that has these operations, and raise all failures."""
        assert operations <= adapters.OPERATIONS["blocking"]
        kinds = [kind for kind, known in adapters.OPERATIONS.items() if operations <= known]
        skip = None
        try:
            library = build_library(self._paths)
            if "tls" in operations and not library.has_tls:
                pytest.skip("needs OpenSSL's headers")
            self.driver = c_store.build_driver(library)
        except pytest.skip.Exception as error:
            skip = error
            kinds.remove("c")
        self.barrier = threading.Barrier(len(kinds), timeout=2 * PATIENCE)

        def play_as(kind: str) -> None:
            try:
                with Scene(self, kind) as scene:
                    scenario(scene)
            except BaseException as error:
                self.barrier.abort()
                error.add_note(f"the client: {kind}")
                raise

        with ThreadPoolExecutor(len(kinds)) as pool:
            futures = [pool.submit(play_as, kind) for kind in kinds]
        failures = [failure for future in futures if (failure := future.exception())]
        for failure in failures:
            if isinstance(failure, pytest.skip.Exception):  # the engine's programs are missing
                raise failure
        if failures:
            raise BaseExceptionGroup("some clients break the rule", failures)
        if skip:  # only now, so that the other clients are tested without a compiler too
            raise skip


class Scene(ExitStack):
    """One client's view of a cluster: its own keys, and its own proxy in front of each node."""

    def __init__(self, stage: Stage, kind: str) -> None:
        super().__init__()
        self._stage, self.kind = stage, kind
        self._id = f"{kind}-{next(_numbers)}"
        self.key = f"{self._id}/"
        """A key, and the prefix of more keys, that nobody else uses."""
        self.directory = stage.directory
        self._aliases: dict[str, str] = {}

    def has(self, operation: str) -> bool:
        return operation in adapters.OPERATIONS[self.kind]

    # ------------------------------------------------------------------ the cluster

    @property
    def is_real(self) -> bool:
        return self._stage.engine is not None

    @property
    def engine(self) -> RealEngine:
        assert self._stage.engine is not None
        return self._stage.engine

    @cached_property
    def memory(self) -> fake_cluster.Cluster:
        """The in-memory cluster, which this client has to itself."""
        assert not self.is_real
        return self.start_in_memory(fake_cluster.Cluster())

    def start_in_memory(self, cluster: fake_cluster.Cluster) -> fake_cluster.Cluster:
        with _ports_lock:
            return self.enter_context(ticking(cluster))

    @cached_property
    def nodes(self) -> list[str]:
        """The nodes' own addresses, beginning with the leader's."""
        if not self.is_real:
            return self.memory.servers.split(",")
        cluster = self.engine.cluster
        leader = cluster.leader() if self.engine.name == "raft" else 1
        return cluster.servers_of([leader, *cluster.others(leader)]).split(",")

    @cached_property
    def witness(self) -> kvstore.Store:
        """A client that reaches the nodes directly, to prepare and to check the data."""
        return self.enter_context(kvstore.connect(self.nodes, timeout=PATIENCE))

    def count_writes(self) -> int:
        """Return how often `key` was put since it last did not exist."""
        item = self.witness.get(self.key)
        return item.key_version if item else 0

    def evict_sessions(self) -> None:
        self.memory.run_in_loop(self.memory.forget_sessions)

    def together(self, action: Callable[[], object]) -> None:
        """Wait for the other clients, and let one of them run `action` on their shared cluster."""
        if self._stage.barrier.wait() == 0 or not self.is_real:
            action()
        self._stage.barrier.wait()

    # ------------------------------------------------------------------ the way to it

    @cached_property
    def proxies(self) -> list[Proxy]:
        """Three proxies, at the same port of three hosts. With etcd, the last two share a node."""
        nodes = [*self.nodes, self.nodes[-1]][:3]
        with _ports_lock:
            (port,) = free_ports(1)
        return [self.add_proxy(n, f"{host}:{port}") for n, host in zip(nodes, HOSTS, strict=True)]

    def add_proxy(self, node: str, address: str = "") -> Proxy:
        """Start a proxy. Over TCP, replies name it in place of its node from now on."""
        with _ports_lock:
            proxy = Proxy(address or f"127.0.0.1:{free_ports(1)[0]}", node, self._aliases)
        self.callback(proxy.stop)
        if not address.startswith("unix:"):
            self._aliases[node] = proxy.address
        return proxy

    @property
    def servers(self) -> str:
        return ",".join(proxy.address for proxy in self.proxies)

    def name_for(self, *hosts: str, domain: str = "test") -> str:
        """Return this client's host name, and let it stand for these addresses from now on."""
        file = Path(os.environ[names.VARIABLE], f"{self._id}.{domain}")
        (draft := Path(f"{file}.new")).write_text(" ".join(hosts))
        draft.replace(file)
        return file.name

    def one_name(self, *hosts: str) -> str:
        """Return one address whose host name stands for all proxies, or for those at `hosts`."""
        return f"{self.name_for(*hosts or HOSTS)}:{self.proxies[0].address.rpartition(':')[2]}"

    def received(self, procedure: str) -> list[Call]:
        """Return the calls of a procedure that have reached any proxy, oldest first."""
        calls = [call for proxy in self.proxies for call in proxy.received(procedure)]
        return sorted(calls, key=lambda call: call.arrival_time)

    def intercept(
        self,
        procedure: str | Callable[[Call], bool],
        action: Callable[[], object] = lambda: None,
        *,
        lose: Loss = "nothing",
    ) -> threading.Event:
        """Do as `Proxy.intercept` does, at whichever node gets the call.

        On a busy machine, a client may leave the first node before it makes that call.
        """
        matches = procedure if callable(procedure) else lambda call: call.name == procedure
        done = threading.Event()

        def act() -> None:
            action()
            done.set()

        for proxy in self.proxies:
            proxy.intercept(lambda call: matches(call) and not done.is_set(), act, lose=lose)
        return done

    def evict_sessions_after(self, procedure: str) -> None:
        """Execute the next call of a procedure, then evict the sessions and lose the reply."""
        for proxy in self.proxies:  # a follower could refuse the call instead of executing it
            proxy.lead_to(self.nodes[0])
        self.intercept(procedure, self.evict_sessions, lose="reply")

    def stop_all(self) -> None:
        for proxy in reversed(self.proxies):  # or a client could flee from the first to the second
            proxy.stop()

    def start_all(self) -> None:
        for proxy in self.proxies:
            proxy.start()

    # ------------------------------------------------------------------ the client

    def connect(self, servers: str = "", **options: Any) -> Client:
        """Return the client, by default with the addresses of all proxies. See `Options`."""
        return self.connect_with({}, servers or self.servers, **options)

    def connect_with(
        self, variables: dict[str, str], servers: str | None = None, **options: Any
    ) -> Client:
        """Return the client, with more variables in its environment."""
        arguments = servers, Options(**options), variables
        if self.kind == "kvctl":
            return adapters.Kvctl(*arguments)
        if self.kind == "c":
            return self.enter_context(adapters.open_c(self._stage.driver, *arguments))
        library = "sync" if self.kind == "blocking" else "asyncio"
        return self.enter_context(adapters.open_python(library, *arguments))

    def wait_for_members(self, client: Client, *proxies: Proxy) -> None:
        """Keep a client busy until it has asked once more for the members, at one of `proxies`."""
        old_counts = [len(proxy.calls) for proxy in proxies]

        def has_asked() -> bool:
            client.get(self.key)
            calls = (p.calls[count:] for p, count in zip(proxies, old_counts, strict=True))
            return any(c.name == "KV_STATUS" and c.is_answered for c in itertools.chain(*calls))

        wait_until(has_asked, pause=0.2)


def wait_until(condition: Callable[[], object], pause: float = 0.05) -> None:
    """Poll a condition, but rarely enough to leave the processor to the nodes."""
    assert within(PATIENCE, lambda: condition() or threading.Event().wait(pause))


@contextmanager
def fails(
    kinds: type[errors.KvError] | Sequence[type[errors.KvError]],
    match: str = "",
    *,
    may_have_happened: bool = False,
) -> Iterator[None]:
    """Expect the block to fail with the client's equivalent of an error, or of one of several."""
    with pytest.raises(ClientError) as excinfo:
        yield
    error = excinfo.value
    assert any(map(error.is_a, kinds if isinstance(kinds, Sequence) else [kinds])), error
    assert re.search(match, str(error)), error
    assert error.may_have_happened == may_have_happened, error


def scenario(
    *operations: str, on: tuple[str, ...] = MEMORY + REAL
) -> Callable[[Callable[..., None]], Callable[..., None]]:
    """Make a test for each engine `on` from a function whose first parameter is a `Scene`.

    It runs for the clients that have all `operations`. Other parameters are pytest's as usual.
    """

    def decorate(function: Callable[..., None]) -> Callable[..., None]:
        @wraps(function)
        def test(stage: Stage, **arguments: Any) -> None:
            stage.play(lambda scene: function(scene, **arguments), set(operations))

        signature = inspect.signature(function)
        first, *others = signature.parameters.values()
        parameters = [first.replace(name="stage"), *others]
        vars(test)["__signature__"] = signature.replace(parameters=parameters)
        pytest.mark.parametrize("stage", on, indirect=True)(test)
        return test

    return decorate
