"""Runbooks that save, restore, move or repair data, and the states in which operators need them.

`RUNBOOKS` has commands from the operators' pages. `STATES` lists the states that the cluster can be
in when a runbook starts. In each state, a runbook must preserve every acknowledged change, or one
of its commands must fail and say what to do instead.

Meanwhile a client makes sequential changes in several namespaces, with and without a lease. The
saved data must therefore match the state after one of these changes, and be no older than the start
of the runbook.

    old cluster          commands         new clusters
    hosts 1 2 3  ◄────►   host 4  ◄────►   host 5
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import partial
from pathlib import Path
from tempfile import mkdtemp
from typing import Any, NamedTuple, Self

import kvstore
from kvstore.client.results import DeleteResult, PutResult
from kvstore.errors import KvError
from tests.faults.clients import Worker
from tests.faults.network import CLIENT_HOST, PORT, RemoteCluster, RemoteKvd, address, thread_on
from tests.kvstore.cluster import ENVIRONMENT, Kvd, kvctl, run, run_until_exit_code, started, within
from tests.kvstore.kvd.engine.etcd.cluster import EtcdCluster, EtcdKvd
from tests.support.environment.network_namespaces import command

TIMEOUT = 60.0
SHORT_TIMEOUT = 4.0
"""The timeout in seconds of commands that must fail."""

NEW = CLIENT_HOST + 1
"""The host for new clusters. It has no route to the old cluster."""

STORES = ("other", "etcd")
"""Existing stores that data is moved to. The second one keeps its data in etcd."""

NAMESPACES = (b"", b"shop", b"any/bytes \xff")

type Content = dict[tuple[bytes, bytes], tuple[bytes, bool]]
"""A mapping from (namespace, key) to (value, has_lease)."""


class Change(NamedTuple):
    """A put, or a delete if `value` is None."""

    namespace: bytes
    key: bytes
    value: bytes | None
    has_lease: bool


def create_change(number: int) -> Change:
    """Return the client's change with this number. Some are deletes, and some use a lease."""
    value = None if number % 7 == 3 else b"%d" % number
    return Change(NAMESPACES[number % 3], b"key %d" % (number % 50), value, number % 5 == 0)


def contents(first: int, last: int) -> Iterator[Content]:
    """Yield the content after each of the changes `first` to `last`."""
    content: Content = {}
    for number in range(1, last + 1):
        namespace, key, value, has_lease = create_change(number)
        if value is None:
            content.pop((namespace, key), None)
        else:
            content[namespace, key] = (value, has_lease)
        if number >= first:
            yield dict(content)


class Client(Worker):
    """A client that makes numbered changes until it is stopped.

    `sent`, `acknowledged` and `replicated` are the numbers of the last change that was sent, that
    succeeded, and that was on disk on all members.
    """

    def __init__(self, cluster: RemoteCluster) -> None:
        super().__init__(cluster.servers)
        self._cluster = cluster
        self.sent = self.acknowledged = self.replicated = self.revision = 0
        self._stores: dict[bytes, kvstore.Store] = {}

    def reconnect(self) -> None:
        """End a call that waits for addresses that are gone, instead of waiting for its timeout."""
        for store in self._stores.values():
            store.close()

    def work(self) -> None:
        while not self._stopped.is_set():
            with ExitStack() as stack:
                self._stores = {
                    namespace: stack.enter_context(
                        kvstore.connect(self._cluster.servers, timeout=TIMEOUT, namespace=namespace)
                    )
                    for namespace in NAMESPACES
                }
                try:
                    self._work(self._stores)
                except KvError:  # there is no majority, or all members have new addresses
                    continue

    def _work(self, stores: dict[bytes, kvstore.Store]) -> None:
        lease = stores[b""].lease_grant(3600).lease
        while not self._stopped.wait(0.005):
            self.sent = self.acknowledged + 1
            namespace, key, value, has_lease = create_change(self.sent)
            store = stores[namespace]
            result: PutResult | DeleteResult
            if value is None:
                result = store.delete(key, durable="all")
            else:
                result = store.put(key, value, lease=lease if has_lease else 0, durable="all")
            if result.revision:  # 0 if there was nothing to delete
                self.revision = result.revision
            if result.durable_nodes == len(self._cluster.nodes):
                self.replicated = self.sent
            self.acknowledged = self.sent

    def stop(self) -> None:
        super().stop()
        assert self.failures == []

    def wait_for_progress(self) -> None:
        """Wait until the client has made some new changes."""
        before = self.acknowledged
        assert within(TIMEOUT, lambda: self.acknowledged > before + 10)


REQUIREMENTS = ("a majority", "all members", "the directories of a majority")
"""The requirements of runbooks. Some states of the cluster do not meet them."""


class Runbook(NamedTuple):
    """Commands that operators run one after the other.

    Afterwards, the store at the address `result` has the data. If the cluster does not meet the
    `requirement`, a command fails, and its output matches `error_pattern`. `Scenario._fill_in`
    substitutes the placeholders in braces. A line with `{id}` is run for each node.
    `systemctl restart kvd` restarts all nodes.
    """

    commands: str
    result: str
    requirement: str = "a majority"
    error_pattern: str = "see kvctl health|kvctl repair"
    keeps_leases: bool = True


RUNBOOKS = {
    "snapshot": Runbook(
        """
        kvctl snapshot save backup
        kvctl snapshot status backup
        kvctl snapshot restore backup --dir new --members {members}
        kvd --id={id} --port={own_port} --listen={host} --data-dir=new/node-{id} --peers={peers} &
        """,
        result="{new}",
    ),
    "some keys of a snapshot": Runbook(
        """
        kvctl snapshot save backup
        kvctl snapshot restore backup --dir old --members 1@localhost:9001 --bump-revision=1000000
        kvd --data-dir=old/node-1 --listen=unix://$PWD/old/socket &
        kvctl --server=unix://$PWD/old/socket export > keys.jsonl
        kvctl --server={other} import - --allow-lower-revisions --ignore-policy < keys.jsonl
        """,
        result="{other}",
        keeps_leases=False,
    ),
    "export of a revision": Runbook(
        "kvctl export --rev={revision} | kvctl --server={other} import - --allow-lower-revisions",
        result="{other}",
        keeps_leases=False,
    ),
    "move to etcd, backup there, and move back": Runbook(
        """
        kvctl export --output keys.jsonl
        kvctl --server={etcd} import keys.jsonl --allow-lower-revisions
        kvctl --server={etcd} snapshot save backup
        {etcdutl} snapshot restore backup --data-dir=restored
        etcd --data-dir=restored &
        kvd --engine=etcd://localhost:2379 --port={port} --listen={host} &
        kvctl --server={host}:{port} export --output back.jsonl
        kvctl --server={other} import back.jsonl --allow-lower-revisions
        """,
        result="{other}",
        keeps_leases=False,
    ),
    "comparison": Runbook(
        "kvctl hash",
        result="{servers}",
        requirement="all members",
        error_pattern="could not be compared",
    ),
    "lost changes": Runbook(
        """
        kvctl snapshot save backup
        kvctl repair {directories} backup --export=lost.jsonl
        kvctl import lost.jsonl
        """,
        result="{servers}",
    ),
    "upgrade": Runbook(
        """
        kvctl health
        systemctl restart kvd
        kvctl hash
        """,
        result="{servers}",
        requirement="all members",
        error_pattern="cannot reach",
    ),
    "new addresses": Runbook(
        """
        kvd --id={id} --port={own_port} --listen={host} --data-dir=node-{id} --peers={peers} &
        kvctl --server={new} get mykey
        """,
        result="{new}",
        requirement="the directories of a majority",
        error_pattern="cannot reach|is still starting|did not reply",
    ),
    "repair": Runbook(
        """
        kvctl repair {directories} --dir repaired --members 1@{host}:{port} --yes
        kvd --id=1 --port={port} --listen={host} --data-dir=repaired/node-1 &
        """,
        result="{host}:{port}",
        requirement="a directory",  # every state has one
    ),
}


class Scenario:
    """The old cluster and its client, with methods to enter a state and run a runbook.

    Commands try the nodes in `targets`, in order. `isolated_node` is a follower that some states
    cut off from the others.
    """

    def __init__(self, cluster: RemoteCluster, directory: Path) -> None:
        self.cluster = cluster
        self.client = Client(cluster)
        self.isolated_node = cluster.followers()[0]
        self.targets: list[int] = []
        self._directory = directory
        self._ports = iter(range(PORT, 1 << 16))
        self._stack = ExitStack()
        self._stores: dict[str, Kvd] = {}
        self._state: State | None = None
        self._state_cleanup = ExitStack()

    def __enter__(self) -> Self:
        with kvstore.connect(self.cluster.servers, timeout=TIMEOUT) as store:
            store.put("mykey", "Hello World")
        self.client.start()
        self._stack.callback(self.client.stop)
        self._stack.push(self._state_cleanup)
        self.client.wait_for_progress()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def enter_state(self, state: State) -> None:
        """Switch to `state` unless it is already current, and run its `before_each`."""
        if state is not self._state:
            self._state_cleanup.close()
            self._state_cleanup.enter_context(state.setup(self))
            self._state = state
        state.before_each(self)
        others = () if state.isolated_only else self.cluster.others(self.isolated_node)
        self.targets = [self.isolated_node, *others]

    # ------------------------------------------------------------------ events

    def isolate_node(self) -> None:
        """Cut off the isolated node, and wait until the others accept changes."""
        others = self.cluster.others(self.isolated_node)
        self.cluster.network.split([host_of(self.isolated_node)], map(host_of, others))
        self.client.wait_for_progress()

    def restart(self) -> None:
        """Restart the nodes one after the other."""
        for node in self.cluster.nodes.values():
            node.stop()
            node.start()

    def replace(self, old: int) -> None:
        """Replace a member with a new one on the same host, as operations.md describes."""
        nodes, new, host = self.cluster.nodes, max(self.cluster.nodes) + 1, host_of(old)
        node = nodes.pop(old)
        helper = next(iter(nodes.values())).server

        def run_member_command(*words: str) -> None:
            # The members may not have found each other yet, or the new one may not be up to date.
            assert within(TIMEOUT, lambda: not kvctl("member", *words, server=helper).returncode)

        run_member_command("remove", str(old))
        node.kill()
        shutil.rmtree(node.directory)
        new_node = RemoteKvd(
            self.cluster.network.hosts[host],
            address(host),
            node.directory.with_name(f"node-{new}"),
            f"--id={new}",
            f"--peers={self.cluster.servers}",
        )
        new_node.port = PORT + new  # clients must learn the new address, as if the host were new
        run_member_command("add", new_node.server)
        new_node.start()
        nodes[new] = new_node
        run_member_command("promote", str(new))

    # ------------------------------------------------------------------ commands

    def run_commands(self, runbook: Runbook, *, fails: bool) -> tuple[str, Content | None]:
        """Run the commands of a runbook. Return their output, and the content at the end.

        The content is None if a command fails.
        """
        directory = Path(mkdtemp(dir=self._directory))
        lines, result_address = self._fill_in(runbook, directory)
        environment = ENVIRONMENT | {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
            "ETCDCTL_API": "3",
            "KVCTL_SERVER": self.cluster.servers_of(self.targets),
            "KVCTL_TIMEOUT": str(SHORT_TIMEOUT if fails else TIMEOUT),
        }
        options: dict[str, Any] = {"cwd": directory, "env": environment}
        output = ""
        with ExitStack() as stack, (directory / "nodes.log").open("a") as log:
            for line in lines:
                output += f"$ {line}\n"
                if line == "systemctl restart kvd":
                    self.restart()
                elif line.endswith(" &"):
                    stack.enter_context(self._start_server(line[:-2], stdout=log, **options))
                else:
                    is_repeated = line == "kvctl health" and not fails
                    run_line = partial(run, *split_command(line), **options)
                    process = run_until_exit_code(0, run_line) if is_repeated else run_line()
                    output += process.stdout + process.stderr
                    if process.returncode:
                        return output, None
            # A copy of the cluster still lists the old members, which a client would fall back on.
            # The new host cannot reach them.
            host = NEW if result_address.startswith(address(NEW)) else CLIENT_HOST
            with thread_on(self.cluster.network.hosts[host]):
                return output, read_content(result_address)

    def _start_server(self, line: str, cwd: Path, **options: Any) -> AbstractContextManager[object]:
        """Start a command on the host for new clusters."""
        words = split_command(line.replace("$PWD", str(cwd)))
        host = self.cluster.network.hosts[NEW]
        if words[0] == command("kvd"):
            options["namespaces"] = host.namespaces
        else:
            words = host.inside("env", f"--chdir={cwd}", *words)
        return started(*words, cwd=cwd, stderr=subprocess.STDOUT, **options)

    def _fill_in(self, runbook: Runbook, directory: Path) -> tuple[list[str], str]:
        """Fill in a runbook. Return its commands, and the address of its result.

        Copy the data directories to `directory` if the runbook needs them.
        """
        # "a directory", "the directories of a majority", or "{directories}"
        needs_directories = "director" in runbook.requirement + runbook.commands
        nodes = self._copy_directories(directory) if needs_directories else list(self.cluster.nodes)
        ports = {node: next(self._ports) for node in self.cluster.nodes}
        new = {node: f"{address(NEW)}:{port}" for node, port in ports.items()}
        words = {
            "servers": self.cluster.servers_of(self.targets),
            "revision": self.client.revision,
            "directories": " ".join(f"node-{node}" for node in nodes),
            "members": ",".join(f"{node}@{server}" for node, server in new.items()),
            "new": ",".join(new[node] for node in nodes),
            "host": address(NEW),
            "port": next(self._ports),
            "etcdutl": shutil.which("etcdutl") or "etcdctl",  # older releases have no etcdutl
        }
        words |= {
            name: self._existing_store(name) for name in STORES if f"{{{name}}}" in runbook.commands
        }
        lines = []
        for line in map(str.strip, runbook.commands.strip().splitlines()):
            for node in nodes if "{id}" in line else nodes[:1]:
                peers = ",".join(server for other, server in new.items() if other != node)
                lines.append(line.format(id=node, own_port=ports[node], peers=peers, **words))
        return lines, runbook.result.format(**words)

    def _copy_directories(self, to: Path) -> list[int]:
        """Copy the remaining data directories, as if all nodes had been killed at once."""
        with ExitStack() as stack:
            for kvd in self.cluster.nodes.values():
                if kvd.is_running:
                    stack.enter_context(kvd.paused())
            remaining = [node for node, kvd in self.cluster.nodes.items() if kvd.directory.exists()]
            for node in remaining:
                shutil.copytree(self.cluster.nodes[node].directory, to / f"node-{node}")
        return remaining

    def _existing_store(self, name: str) -> str:
        """Return the address of an existing store, after deleting all its keys."""
        if name not in self._stores:
            (directory := self._directory / name).mkdir()
            if name == "etcd":
                node: Kvd = EtcdKvd(self._stack.enter_context(EtcdCluster(directory)))
            else:
                node = Kvd(directory)
            self._stores[name] = self._stack.enter_context(node)
        server = self._stores[name].server
        for namespace in NAMESPACES:
            with kvstore.connect(server, timeout=TIMEOUT, namespace=namespace) as store:
                store.delete(all=True)
        return server


def split_command(line: str) -> list[str]:
    """Return the words that run a line. Plain kvd and kvctl commands use the fork server."""
    name, *arguments = line.split()
    if name in {"kvd", "kvctl"} and set(line).isdisjoint("|<>$'\""):
        return [command(name), *arguments]
    return ["bash", "-o", "pipefail", "-c", line]


def host_of(node: int) -> int:
    """Return the host of a member. A new member runs on the host of the one that it replaces."""
    return (node - 1) % 3 + 1


def read_content(servers: str) -> Content:
    """Return all the client's keys at a single revision. The store must be writable."""
    content: Content = {}
    with kvstore.connect(servers, timeout=TIMEOUT) as store:
        revision = store.put("works", "yes").revision
        leases = {lease.lease for lease in store.leases()}
    for namespace in NAMESPACES:
        with kvstore.connect(servers, timeout=TIMEOUT, namespace=namespace) as store:
            for item in store.range(prefix="key ", revision=revision):
                assert item.lease in {0, *leases}
                content[namespace, item.key] = (item.value, item.lease != 0)
    return content


# ---------------------------------------------------------------------- states of the cluster


@contextmanager
def restarted(scenario: Scenario) -> Iterator[None]:
    """Kill all nodes at once, and start them again."""
    for node in scenario.cluster.nodes.values():
        node.kill()
    scenario.cluster.start(*scenario.cluster.nodes)
    scenario.client.wait_for_progress()
    yield


@contextmanager
def replaced(scenario: Scenario) -> Iterator[None]:
    """Replace all members, one after the other."""
    for node in tuple(scenario.cluster.nodes):
        scenario.replace(node)
    scenario.isolated_node = scenario.cluster.followers()[0]
    scenario.client.reconnect()  # it may not have refreshed its members in time
    scenario.client.wait_for_progress()
    yield


@contextmanager
def partitioned(scenario: Scenario) -> Iterator[None]:
    """Cut the isolated node off from the others."""
    scenario.isolate_node()
    yield
    scenario.cluster.network.heal()


@contextmanager
def majority_lost(scenario: Scenario) -> Iterator[None]:
    """Kill all nodes except the isolated one, and remove their directories."""
    lost_nodes = [
        scenario.cluster.nodes[node] for node in scenario.cluster.others(scenario.isolated_node)
    ]
    scenario.client.wait_for_progress()
    for node in lost_nodes:
        node.kill()
    for node in lost_nodes:
        node.directory.rename(f"{node.directory}-lost")
    yield
    for node in lost_nodes:
        Path(f"{node.directory}-lost").rename(node.directory)
    scenario.cluster.start(*scenario.cluster.others(scenario.isolated_node))


@contextmanager
def majority_lost_and_restarted(scenario: Scenario) -> Iterator[None]:
    """Enter the `majority_lost` state, then restart the remaining node."""
    with majority_lost(scenario):
        survivor = scenario.cluster.nodes[scenario.isolated_node]
        survivor.kill()
        survivor.start()
        yield


def let_node_fall_behind(scenario: Scenario) -> None:
    """Make the isolated node miss the latest changes, then reconnect it."""
    scenario.isolate_node()
    scenario.cluster.network.heal()


class State(NamedTuple):
    """A state of the cluster, which `setup` enters.

    `before_each` runs before each runbook. Commands try the isolated node first, and no other if
    `isolated_only` is true. `unmet` lists the requirements that the state does not meet.
    """

    setup: Callable[[Scenario], AbstractContextManager[None]] = lambda _: nullcontext()
    before_each: Callable[[Scenario], object] = lambda _: None
    isolated_only: bool = False
    unmet: tuple[str, ...] = ()


STATES = {
    "healthy": State(),
    "one node lagging": State(before_each=let_node_fall_behind),
    "one node isolated": State(partitioned, unmet=("all members",)),
    "only the isolated node reachable": State(
        partitioned, isolated_only=True, unmet=("all members", "a majority")
    ),
    "restarted": State(restarted),
    "members replaced": State(replaced),
    "majority lost": State(majority_lost, isolated_only=True, unmet=REQUIREMENTS),
    "majority lost, survivor restarted": State(
        majority_lost_and_restarted, isolated_only=True, unmet=REQUIREMENTS
    ),
}
