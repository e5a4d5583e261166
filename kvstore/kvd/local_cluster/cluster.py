"""Functions that start, stop and wipe a local cluster, and read its state."""

from __future__ import annotations

import errno
import shutil
import signal
import sys
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Final, NamedTuple

from _sunrpc_stdlib.guards.probes import exists
from kvstore._generated import kv
from kvstore.client.admin import prove_cluster_key
from kvstore.client.calls import reads
from kvstore.client.connect import connect, parse_store_arguments
from kvstore.client.drivers.sync_driver import FlowDriver
from kvstore.cluster_key import ClusterKeyError, default_key_file, read_key
from kvstore.errors import KvError
from kvstore.kvd.access.local_users import OPEN_WARNING, can_identify_users
from kvstore.kvd.config import DEFAULT_PORT
from kvstore.kvd.local_cluster.cluster_file import NO_RPCBIND_MARKER
from kvstore.kvd.local_cluster.directory import create_certificates, select_nodes
from kvstore.kvd.local_cluster.errors import ClusterError, ClusterMismatchError
from kvstore.kvd.local_cluster.failed_nodes import (
    clean_up_after,
    degraded_message,
    failure_message,
    node_to_replace,
    replace_node,
    settle_members,
)
from kvstore.kvd.local_cluster.processes import allow_user_options
from kvstore.kvd.service.status import STATUS_PAGE
from rpcgen_py import Address
from rpcgen_py.errors import RpcError
from rpcgen_py.lowlevel import SharedRegistration, bind

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Sequence
    from socket import socket

    from kvstore.client.results import StatusReply
    from kvstore.kvd.local_cluster.directory import ClusterDirectory, LocalNode
    from rpcgen_py import Connection

type Report = Callable[[str], None]
"""A function that shows a message to the user."""

MAX_NODES: Final = 9

_STATUS_PORT_OFFSET: Final = 100
"""Offset from a node's port to the preferred port of its status page."""

_KV_EXTRA: Final = "the kv extra adds a status page, metrics, etcd's API and faster nodes"

GRACE: Final = 30.0
"""Seconds that a node gets to stop before it is killed. It may have to save deleted files first."""

_MAX_IDLE: Final = 30.0
"""Seconds without progress after which a start fails, unless it has a timeout."""

_MAX_WAIT: Final = 1800.0
"""The limit in seconds for a start without a timeout, because an endless loop looks like work."""

_MIN_DISK_PROGRESS: Final = 1 << 20
"""Bytes read or written that count as progress. Repeated warnings in a log must not count."""

_WAIT_MESSAGE_INTERVAL: Final = 5.0


class StartOptions(NamedTuple):
    """Options for `start`.

    If `nodes` or `port` is None, the default is used. Port 0 picks free ports.
    """

    nodes: int | None = None
    port: int | None = None
    tls: bool = False
    """Create certificates for a new cluster, and encrypt its connections."""
    rpcbind: bool = False
    """Let the nodes register with this host's rpcbind."""
    kvd: Sequence[str] = ()
    """Extra `kvd` options for each node."""
    under: Sequence[str] = ()
    """A command to run each node under, such as `taskset -c 1`."""
    timeout: float | None = None
    """Seconds to wait until the cluster is ready; None: as long as its nodes make progress."""
    key_file: Path | None = None
    """The file with the cluster key, if it is not the default one."""
    replace: int | None = None
    """The id of a node whose data is lost. It is deleted, and a new node takes its port."""


class NodeState(NamedTuple):
    """The state of a node. If it did not reply, `reply` is None and `error` is the reason.

    `latency` is the time in seconds that a call took.
    """

    node: LocalNode
    pid: int | None
    reply: StatusReply | None = None
    latency: float = 0.0
    error: str = ""
    is_named: bool = False
    """True if `error` is a sentence about the node, which needs no prefix with its name."""


def start(
    directory: ClusterDirectory,
    options: StartOptions,
    report: Report,
    on_wait: Report = lambda _: None,
) -> list[LocalNode]:
    """Start the nodes that are not running, wait for a leader, and return the nodes.

    This creates the cluster if there is none, moves a stopped one if the port is new, and skips
    nodes that were removed from it. `report` is called with a message for each step, and `on_wait`
    every few seconds with the reason for a delay. If the call fails with `ClusterError` or is
    interrupted, it stops the nodes that it started. But if only a minority of an existing cluster
    exits, it leaves the others running, and then raises `ClusterError`.
    """
    with directory.locked(report, options.timeout), ExitStack() as stack:
        sockets: dict[int, list[socket]] = {}  # by port
        if not directory.exists() and options.replace is None:
            directory.check_unused()
            count, port = options.nodes or 3, options.port
            sockets = stack.enter_context(
                listen(range(port, port + count))
                if port
                else listen_on_free_ports(DEFAULT_PORT if port is None else 0, count)
            )
            if port is None and DEFAULT_PORT not in sockets:
                ports = f"one of the ports {DEFAULT_PORT} to {DEFAULT_PORT + count - 1}"
                taken = ports if count > 1 else f"port {DEFAULT_PORT}"
                report(f"{taken} is in use, so the cluster gets free ports; to choose, use --port")
            if options.tls:
                create_certificates(directory.certificates)
            directory.create(list(sockets))
        nodes = _load_nodes(directory, options)
        clean_up_after(nodes)
        if options.port and options.port != nodes[0].port:
            nodes = _with_ports_from(options.port, nodes, directory)
            sockets = stack.enter_context(listen(node.port for node in nodes))
            directory.save(nodes)
            report(f"moved the cluster to port {options.port}")
        old_node = None if options.replace is None else node_to_replace(nodes, options.replace)
        nodes = _current_members([node for node in nodes if node != old_node], report)
        stopped = [node for node in nodes if node.pid() is None]
        if options.kvd and stopped != nodes:
            report(f"{' '.join(options.kvd)} does not affect running nodes; stop the cluster first")
        options = _with_allowed_users(options, [node.pid() for node in nodes])
        sockets = sockets or stack.enter_context(listen(node.port for node in stopped))
        with ExitStack() as on_failure:
            if old_node is not None:
                # Nodes that were removed while they were down still count as members. Only a
                # leader proves that the others have all the data.
                on_failure.callback(report, f"node {old_node.id} was not replaced or deleted")
            on_failure.callback(_stop, stopped, lambda _: None)
            for node in stopped:
                report(f"starting node {node.id} at {node.address}")
                peers = [peer for peer in nodes if peer != node]
                launch(node, sockets[node.port], peers, options)
            running = _await_leader(nodes, options, report, on_wait)
            _report_access(running, options, report)
            on_failure.pop_all()
        if old_node is not None:
            new_node = replace_node(directory, old_node, running, options.key_file)
            report(f"node {new_node.id} replaces node {old_node.id} at {new_node.address}")
            sockets = stack.enter_context(listen([new_node.port]))
            launch(new_node, sockets[new_node.port], running, options)
            nodes = [node for node in directory.nodes() if node in {*nodes, new_node}]
            running = _await_leader(nodes, options, report, on_wait)
        if exited := [node for node in nodes if node not in running and not node.is_removed]:
            raise ClusterError(degraded_message(exited[0], running, _repeated_options(options)))
        return running


def _with_allowed_users(options: StartOptions, pids: Iterable[int | None]) -> StartOptions:
    """Add the `--allow-user` of a running node, because clients expect all nodes to be alike."""
    inherited = next((allow_user_options(pid) for pid in pids if pid), [])
    return options._replace(
        kvd=[*(word for word in inherited if word not in options.kvd), *options.kvd]
    )


def _repeated_options(options: StartOptions) -> list[str]:
    """Return the options to pass on to each node, and to a recommended `kvctl cluster start`."""
    key = [f"--cluster-key-file={options.key_file.absolute()}"] if options.key_file else []
    return [*key, *([] if options.rpcbind else ["--no-rpcbind"]), *options.kvd]


@contextmanager
def listen(ports: Iterable[int]) -> Iterator[dict[int, list[socket]]]:
    """Listen on ports of this host; 0 means any free one. Yield the sockets of each port.

    The nodes inherit the sockets. So no other program can take a port before its node has started,
    and every client of the port reaches this node. Raises `ClusterError` if a port is taken.
    """
    with ExitStack() as stack:
        sockets = {}
        for port in ports:
            try:
                listeners = bind(Address("tcp", "localhost", port))
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise ClusterError(str(error)) from None
                raise ClusterError(
                    f"port {port}: already in use; stop the program or the cluster that listens "
                    "there, or choose other ports with --port, which keeps the data"
                ) from None
            bound_port = listeners[0].address.port
            sockets[bound_port] = [stack.enter_context(listener.socket) for listener in listeners]
        yield sockets


@contextmanager
def listen_on_free_ports(first: int, count: int = 1) -> Iterator[dict[int, list[socket]]]:
    """Listen on consecutive ports from `first`, or on any free ports if one is taken."""
    with ExitStack() as stack:
        try:
            # If `first` is 0, each port is 0, which means any free one.
            preferred_ports = [first and first + i for i in range(count)]
            sockets = stack.enter_context(listen(preferred_ports))
        except ClusterError:
            sockets = stack.enter_context(listen([0] * count))
        yield sockets


def free_ports(count: int, preferred: int = 0) -> list[int]:
    """Return free ports, consecutive from `preferred` if possible.

    Another program may take them before you do.
    """
    with listen_on_free_ports(preferred, count) as sockets:
        return list(sockets)  # its keys are the ports


def _current_members(nodes: Sequence[LocalNode], report: Report) -> list[LocalNode]:
    """Return the nodes that belong to the cluster, and report those that were removed."""
    members = []
    for node in nodes:
        if node.is_removed:
            report(f"{_removal_message(node)}, so it is not started; see --replace")
        else:
            members.append(node)
    if not members:
        raise ClusterError("all nodes were removed from their cluster; choose another --dir")
    return members


def _removal_message(node: LocalNode) -> str:
    return f"node {node.id} was removed from its cluster"


def _load_nodes(directory: ClusterDirectory, options: StartOptions) -> list[LocalNode]:
    """Return the nodes of an existing cluster, after switching it to TLS if the options say so."""
    nodes = directory.nodes()
    if options.nodes not in {None, len(nodes)}:
        raise ClusterMismatchError(
            f"{directory.path}: already contains a {len(nodes)}-node cluster; choose another "
            "--dir, or delete it with kvctl cluster wipe"
        )
    if options.tls and not exists(directory.certificates):
        if any(node.pid() for node in nodes):
            raise ClusterMismatchError(f"{directory.path}: runs without TLS; stop it first")
        create_certificates(directory.certificates)
    return nodes


def _with_ports_from(
    first: int, nodes: Sequence[LocalNode], directory: ClusterDirectory
) -> list[LocalNode]:
    """Return the nodes with new ports. Raises `ClusterMismatchError` if they cannot move."""
    if any(node.pid() for node in nodes):
        raise ClusterMismatchError(
            f"{directory.path}: its cluster runs on port {nodes[0].port}; to move it, run kvctl "
            "cluster stop first, or choose another --dir for a new one"
        )
    if first + len(nodes) > 1 << 16:
        raise ClusterMismatchError("ports end at 65535")
    return [node._replace(port=port) for port, node in enumerate(nodes, first)]


def kvd_program() -> str:
    """Return the path of `kvd`, preferably the one that was installed with this kvctl.

    Raises `ClusterError` if there is none.
    """
    installed_program = Path(sys.executable).with_name("kvd")
    program = str(installed_program) if installed_program.exists() else shutil.which("kvd")
    if program is None:
        raise ClusterError("kvd: command not found; add the directory that has it to PATH")
    return program


def _can_serve_http() -> bool:
    """Return True if the packages that `kvd --http-port` needs are installed."""
    return all(map(find_spec, ("google", "google.protobuf", "h11", "prometheus_client")))


def launch(
    node: LocalNode, sockets: Sequence[socket], peers: Iterable[LocalNode], options: StartOptions
) -> None:
    """Start a node that serves these sockets. Raises `ClusterError`."""
    node.directory.mkdir(mode=0o700, exist_ok=True)
    command = [
        *options.under,
        kvd_program(),
        f"--id={node.id}",
        *(f"--listen=fd://{listener.fileno()}" for listener in sockets),
        f"--advertise={node.address}",
        f"--data-dir={node.data}",
        f"--local-cluster={node.directory.parent.resolve()}",
    ]
    if addresses := [f"{peer.id}@{peer.address}" for peer in peers]:
        command.append(f"--peers={','.join(addresses)}")
    if (tls := node.tls("node")) is not None:
        command += [f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}"]
    with listen_on_free_ports(min(node.port + _STATUS_PORT_OFFSET, 65535)) as status_sockets:
        ((*ipv6_sockets, status_socket),) = status_sockets.values()
        for sock in ipv6_sockets:  # the node reserves this address itself
            sock.close()
        if _can_serve_http():
            command.append(f"--http-port=fd://{status_socket.fileno()}")
            sockets = (*sockets, status_socket)
        try:
            node.launch([*command, *_repeated_options(options)], sockets)
        except OSError as error:
            raise ClusterError(f"node {node.id} cannot be started: {error}") from None


def _await_leader(
    nodes: Sequence[LocalNode], options: StartOptions, report: Report, on_wait: Report
) -> list[LocalNode]:
    """Wait until the nodes have a leader. Return the members that are running."""
    members, nodes_with_logs = nodes, {node for node in nodes if node.has_log}
    timeout = _MAX_WAIT if options.timeout is None else options.timeout
    start_time, duration, next_message = time.monotonic(), 0.0, _WAIT_MESSAGE_INTERVAL
    progress = _Progress()
    report("waiting for a leader")
    while True:
        exited_nodes = [node for node in members if node.pid() is None]
        # A removed node writes a marker in its directory before it exits.
        members = _current_members(members, report)
        nodes = [node for node in members if node not in exited_nodes]
        has_majority = len(nodes_with_logs.intersection(nodes)) > len(members) / 2
        for node in exited_nodes:
            if node in members and not has_majority:
                raise ClusterError(failure_message(node, members, _repeated_options(options)))
        # On a starved host, a second may never be enough for a reply.
        call_timeout = max(1.0, min(duration / 10, (timeout - duration) / len(nodes)))
        states = node_states(nodes, timeout=call_timeout, key_file=options.key_file)
        leader = _agreed_leader(states)
        replies = [state.reply for state in states if state.reply]
        if leader is not None and all(map(_is_ready, replies)):
            settle_members(members, leader, options.key_file)
            _current_members(members, report)
            duration = time.monotonic() - start_time
            ready = f"{len(nodes)} nodes are" if len(nodes) > 1 else "1 node is"
            leader_id = leader.status.leader.id
            report(f"{ready} ready after {duration:.1f} s; node {leader_id} is the leader")
            urls = [reply.properties.get(STATUS_PAGE, "") for reply in replies]
            if not all(urls):
                install = "" if _can_serve_http() else "install it (pip install '.[kv]'), then "
                report(f"{_KV_EXTRA}; {install}run kvctl cluster stop and start again")
                return nodes
            # Clients read hot keys from the first node, and its page links to the leader's.
            report(f"status page: {urls[0]}")
            endpoints = ",".join(url.removeprefix("http://").rstrip("/") for url in urls)
            tls = nodes[0].tls("client")
            files = f" --cacert={tls.ca} --cert={tls.cert} --key={tls.key}" if tls else ""
            report(f"for etcd's clients: etcdctl --endpoints={endpoints}{files} put mykey hello")
            return nodes
        time.sleep(0.05)  # also lets the nodes finish the work that the calls have caused
        duration = time.monotonic() - start_time
        late_nodes, reason = _explain_delay(states)
        progress.update(late_nodes)
        advice = f"see {late_nodes[0].log}"
        if duration >= timeout:
            raise ClusterError(f"the cluster is not ready after {timeout:g} s: {reason}; {advice}")
        if options.timeout is None and progress.idle_time >= _MAX_IDLE:
            raise ClusterError(f"the cluster makes no progress: {reason}; {advice}")
        if duration >= next_message:
            next_message = duration + _WAIT_MESSAGE_INTERVAL
            on_wait(f"still waiting after {duration:.0f} s: {reason}")


class _Progress:
    """A measure of how long the nodes that are not ready have been idle.

    A node works while it runs, waits for a CPU, or uses its disk. Its CPU time would not tell: a
    starved node gets little, and one that waits for its peers also uses some.
    """

    def __init__(self) -> None:
        self.idle_time = 0.0
        """Seconds of idleness, less those of work. A node that only wakes up briefly adds to it."""
        self._updated_at = time.monotonic()
        self._disk_bytes: dict[LocalNode, int] = {}

    def update(self, nodes: Sequence[LocalNode]) -> None:
        """Count the time since the last update as work if any of these nodes is working."""
        now = time.monotonic()
        elapsed, self._updated_at = now - self._updated_at, now
        is_working = any(node.is_runnable() for node in nodes)
        self.idle_time = max(self.idle_time + (-elapsed if is_working else elapsed), 0.0)
        for node in nodes:
            disk_bytes = node.disk_bytes()
            if disk_bytes - self._disk_bytes.setdefault(node, disk_bytes) >= _MIN_DISK_PROGRESS:
                self._disk_bytes[node], self.idle_time = disk_bytes, 0.0


def _is_ready(reply: StatusReply) -> bool:
    return reply.properties.get("ready") != "no"


def _explain_delay(states: Sequence[NodeState]) -> tuple[list[LocalNode], str]:
    """Return the nodes that the start waits for, and why."""
    reasons = {}
    for state in states:
        name = f"node {state.node.id}"
        if state.reply is None:
            reasons[state.node] = state.error if state.is_named else f"{name} ({state.error})"
        elif not _is_ready(state.reply):
            reasons[state.node] = f"{name} is still starting"
    if reasons:
        return list(reasons), "; ".join(reasons.values())
    return [state.node for state in states], "the nodes have not agreed on a leader"


def _report_access(nodes: Sequence[LocalNode], options: StartOptions, report: Report) -> None:
    """Report who can find the cluster, and who can use it."""
    if options.rpcbind:
        _report_registration(nodes, report)
    if nodes[0].tls("client") is None and not can_identify_users("127.0.0.1", nodes[0].port):
        with suppress(KvError), connect([node.address for node in nodes]) as store:
            list(store.range(prefix="", limit=1, keys_only=True))  # a policy may deny it
            report(f"warning: {OPEN_WARNING}")


def _report_registration(nodes: Sequence[LocalNode], report: Report) -> None:
    """Ask rpcbind for the store, as a C program does, and report the result if rpcbind runs."""
    try:
        port = SharedRegistration(kv.KV_V1).registered_port()
    except RpcError:
        return
    if any(node.port == port for node in nodes):
        if nodes[0].tls("client") is None:
            report('registered with rpcbind: C programs find the cluster at "127.0.0.1"')
        else:
            report("registered with rpcbind, but plain rpcgen stubs lack TLS; use the C library")
    else:
        marker = nodes[0].directory.with_name(NO_RPCBIND_MARKER)
        if port:
            reason = f"another server is registered at port {port}"
        elif exists(marker):
            reason = f"another server was registered; if that is gone for good, delete {marker}"
        else:
            reason = f"see {nodes[0].log}"
        report(f"not registered with rpcbind: {reason}; C programs must name the port")


def _agreed_leader(states: Sequence[NodeState]) -> StatusReply | None:
    """Return a reply if all nodes agree on the leader: its own, unless it was added by hand."""
    replies = [state.reply for state in states if state.reply is not None]
    leader_ids = {reply.status.leader.id for reply in replies}
    if len(replies) < len(states) or len(leader_ids) != 1 or 0 in leader_ids:
        return None
    return max(replies, key=lambda reply: reply.status.role == kv.KV_LEADER)


def node_states(
    nodes: Sequence[LocalNode], *, timeout: float, key_file: Path | None = None
) -> list[NodeState]:
    """Return the state of each node, waiting up to `timeout` seconds for each.

    If the policy denies this, use the cluster key in `key_file`, or else the default one.
    """
    return [_state(node, timeout, key_file or default_key_file()) for node in nodes]


def _prove_key(key_file: Path, connection: Connection, channel: str, timeout: float) -> bool:
    """Become an operator on this connection. Return False if the key is unreadable or wrong."""
    try:
        key = read_key(key_file)
    except ClusterKeyError, OSError:
        return False
    return prove_cluster_key(key, connection, channel, timeout)


def _state(node: LocalNode, timeout: float, key_file: Path | None) -> NodeState:
    pid = node.pid()
    if node.is_removed:
        return NodeState(node, pid, error=_removal_message(node), is_named=True)
    if pid is None:
        return NodeState(node, pid=None, error="stopped")
    start_time = time.monotonic()
    try:
        addresses, _, settings = parse_store_arguments(node.address, tls=node.tls("client"))
        if key_file is not None:
            settings = settings._replace(gain_permission=partial(_prove_key, key_file))
        with closing(FlowDriver(addresses, settings)) as driver:
            driver.run(reads.status(), timeout)  # connect first, so that it is not timed
            start_time = time.monotonic()
            reply = driver.run(reads.status(), timeout)
    except KvError as error:
        is_starting = error.reason == kv.KV_REASON_STARTING
        return NodeState(node, pid, error=str(error), is_named=is_starting)
    return NodeState(node, pid, reply, time.monotonic() - start_time)


def stop(directory: ClusterDirectory, report: Report, node_ids: Sequence[int] = ()) -> None:
    """Stop the nodes with these ids, or by default all. Raises `ClusterError`."""
    with _locked_nodes(directory, report) as all_nodes:
        nodes = select_nodes(all_nodes, node_ids)
        if not any(node.pid() for node in all_nodes):
            report(f"{directory.path}: no node is running; for another cluster, add --dir")
        elif not any(node.pid() for node in nodes):
            report(f"node {nodes[0].id} is already stopped")
        _stop(nodes, report)


@contextmanager
def _locked_nodes(directory: ClusterDirectory, report: Report) -> Iterator[list[LocalNode]]:
    """Lock an existing cluster, and yield its nodes. Raises `ClusterError`."""
    directory.nodes()  # fails before the lock would create the directory
    with directory.locked(report):
        nodes = directory.nodes()
        if not directory.exists():  # orphans save their data when they stop
            directory.save(nodes)
        yield nodes


def _stop(nodes: Sequence[LocalNode], report: Report) -> None:
    """Stop the nodes together, so that none hands its leadership to another one that stops."""
    running = [node for node in nodes if node.pid()]
    for node in running:
        report(f"stopping node {node.id}")
        node.send_signal(signal.SIGTERM)
    for node in running:
        if node.wait_or_kill(GRACE):
            node.pid_file.unlink(missing_ok=True)  # it has left rpcbind itself
        else:
            report(f"node {node.id} did not stop in {GRACE:g} s and was killed; nothing is lost")
    clean_up_after(nodes)


def wipe(directory: ClusterDirectory, report: Report) -> None:
    """Stop all nodes and delete their files. Raises `ClusterError`, also for a restored cluster."""
    if any(node.is_restored for node in directory.nodes()):
        raise ClusterError(
            f"{directory.path}: has restored data, and wipe deletes only what kvctl cluster start "
            f"created; run kvctl cluster stop --dir={quote(str(directory.path))}, and delete the "
            "directory yourself if you no longer need the data"
        )
    with _locked_nodes(directory, report) as nodes:
        _stop(nodes, report)
        leftovers = directory.remove()
    report(f"removed the cluster in {directory.path}")
    for path in leftovers:
        report(f"kept {path}, which has files that the cluster did not create")
