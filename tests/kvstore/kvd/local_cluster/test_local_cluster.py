"""`kvctl cluster` starts, inspects, stops and wipes local clusters, and touches nothing else."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import stat
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from urllib.request import urlopen

import pytest

from ipc_suite.base.named_object import DIRECTORY
from kvstore.cluster_key import make_key
from kvstore.kvctl.base.exit_codes import ExitCode, SignalInterrupt
from kvstore.kvctl.failed_start import is_cluster_start, run_for_eval
from kvstore.kvctl.main import COMMANDS, PROGRAM
from kvstore.kvd.local_cluster import cluster as local_cluster
from kvstore.kvd.local_cluster.directory import ClusterDirectory, LocalNode, create_certificates
from kvstore.kvd.local_cluster.errors import ClusterError
from kvstore.kvd.local_cluster.failed_nodes import node_to_replace
from kvstore.kvd.service.status import STATUS_PAGE
from kvstore.kvd.storage.directory import DirectoryLock
from kvstore.kvd.storage.layout import REMOVED_MARKER
from tests.docs import pages
from tests.kvstore.cluster import (
    ENVIRONMENT,
    KEY_FILE,
    Kvd,
    Server,
    kvctl,
    run_at_terminal,
    run_in_threads,
    started,
    within,
)
from tests.support.environment.network_namespaces import command, first_line
from tests.support.environment.ports import free_ports

TIME = r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"


def has_exited(pid: int | None) -> bool:
    """Return whether a process has lost its memory. The kernel closes its files a moment later."""
    assert pid is not None
    try:
        return not Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return True


def cluster(directory: Path, *arguments: str) -> subprocess.CompletedProcess[bytes]:
    """Run `kvctl cluster`. If no port is given for a new cluster, pick an unused one."""
    if arguments[:2] == ("start", "-n") and len(arguments) == 3:
        arguments += (f"--port={free_ports(int(arguments[2]))[0]}",)
    if arguments[0] == "start":
        arguments += ("--no-rpcbind",)
    return kvctl("cluster", arguments[0], f"--dir={directory}", *arguments[1:])


def exported(start: subprocess.CompletedProcess[bytes]) -> dict[str, str]:
    return dict(re.findall(r"^export (\w+)=(.*)$", start.stdout.decode(), re.MULTILINE))


def states(directory: Path) -> list[dict[str, Any]]:
    return json.loads(cluster(directory, "status", "-o", "json").stdout)


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    """Yield a directory, and wipe its cluster after the test."""
    path = tmp_path / "cluster"
    yield path
    result = cluster(path, "wipe", "--yes")
    assert result.returncode == 0, result.stderr


def stop_node(node: LocalNode, grace: float = 60) -> bool:
    """Stop a node's process. Return False if it had to be killed."""
    node.send_signal(signal.SIGTERM)
    return node.wait_or_kill(grace)


def node_pid(directory: Path) -> int | None:
    return ClusterDirectory(directory).nodes()[0].pid()


def test_wipe_deletes_only_the_cluster_that_the_shell_uses(directory: Path, tmp_path: Path) -> None:
    def wipe(**variables: Any) -> subprocess.CompletedProcess[bytes]:
        return kvctl("cluster", "wipe", "--yes", **variables, XDG_STATE_HOME=str(tmp_path))

    variables = exported(cluster(directory, "start", "-n", "1"))
    second_start = kvctl("cluster", "start", KVCTL_CLUSTER_DIR=str(directory))
    assert exported(second_start) == variables
    assert b"unset KVCTL_CLUSTER_DIR" in second_start.stderr
    default = ClusterDirectory(tmp_path / "sunrpc-kv" / "cluster")
    default.path.mkdir(parents=True)
    default.create([ClusterDirectory(directory).nodes()[0].port])  # stopped, with the same port
    for server in variables["KVCTL_SERVER"], "localhost:1", "host1:9001", "localhost":
        result = wipe(KVCTL_SERVER=server)
        assert (result.returncode, b"--dir=DIR" in result.stderr) == (ExitCode.USAGE, True)
    assert wipe(**variables).returncode == 0
    assert (directory.exists(), default.exists()) == (False, True)
    with socket.create_server(("127.0.0.1", default.nodes()[0].port)):  # such as a container
        assert wipe(KVCTL_SERVER=variables["KVCTL_SERVER"]).returncode == ExitCode.USAGE
    assert wipe(KVCTL_SERVER=variables["KVCTL_SERVER"]).returncode == 0
    assert not default.exists()


def test_cluster_runs_without_extras(directory: Path, tmp_path: Path) -> None:
    """Hide the `kv` extra's packages from kvctl and its nodes, and then start again with them."""
    hidden = ("google.protobuf", "h11", "ngh2", "prometheus_client", "uvloop")
    hide = f"import sys; sys.modules.update(dict.fromkeys({hidden}))"
    (tmp_path / "sitecustomize.py").write_text(hide)
    options = (f"--dir={directory}", "-n1", f"--port={free_ports(1)[0]}", "--no-rpcbind")
    start = subprocess.run(
        [sys.executable, "-m", "kvstore", "cluster", "start", *options],
        env=ENVIRONMENT | {"PYTHONPATH": str(tmp_path)},
        capture_output=True,
        check=False,
    )
    for result in start, cluster(directory, "start"):
        assert (result.returncode, result.stderr.count(b"the kv extra adds")) == (0, 1), result
        assert (b"pip install" in result.stderr) == (result is start)
    node = Server(exported(start)["KVCTL_SERVER"])
    node.ctl("put", "key", "value")
    assert node.ctl("get", "key") == b"value\n"


@pytest.mark.deep
def test_cluster_lifecycle(directory: Path) -> None:
    start = cluster(directory, "start", "-n", "1")
    assert start.returncode == 0, start.stderr
    assert b"1 node is ready" in start.stderr
    (page,) = re.findall(r"status page: (http://127.0.0.1:\d+/)\n", start.stderr.decode())
    with urlopen(page) as reply:  # noqa: S310 (a page of this host)
        assert reply.read().startswith(b"<!doctype html>")
    address = page.removeprefix("http://").rstrip("/")
    hint = f"for etcd's clients: etcdctl --endpoints={address} put mykey hello\n"
    assert hint in start.stderr.decode()
    assert exported(start)["KVCTL_CLUSTER_DIR"] == str(directory)
    server = exported(start)["KVCTL_SERVER"]
    assert kvctl("put", "k", "v", server=server).returncode == 0

    (state,) = states(directory)
    assert (state["role"], state["server"], state["error"]) == ("leader", server, "")
    first = node_pid(directory)
    assert state["pid"] == first
    table = cluster(directory, "status").stdout.decode().splitlines()
    assert " ".join(table[0].split()) in " ".join(pages.page("cluster").split())
    assert table[0].split()[:6] == ["SERVER", "NODE", "ID", "PID", "ROLE", "TERM"]
    assert server in table[1]

    restart = cluster(directory, "start")
    assert (restart.returncode, restart.stdout) == (0, start.stdout)
    assert node_pid(directory) == first

    assert cluster(directory, "stop").returncode == 0
    assert node_pid(directory) is None
    assert cluster(directory, "stop").returncode == 0
    assert states(directory)[0]["role"] == "stopped"
    assert cluster(directory, "status").returncode == 1

    assert cluster(directory, "start").returncode == 0
    assert kvctl("get", "k", server=server).stdout == b"v\n"
    logged = cluster(directory, "logs", "--lines=100").stdout.decode()
    assert logged.count("ready at") == 2
    assert all(re.match(rf"node 1 \| {TIME} kvd: ", line) for line in logged.splitlines()), logged

    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert not directory.exists()


def test_start_accepts_leader_that_was_added_by_hand(directory: Path, tmp_path: Path) -> None:
    server = exported(cluster(directory, "start", "-n", "1"))["KVCTL_SERVER"]
    added = Kvd(tmp_path / "added", "--id=2", f"--peers={server}")
    assert kvctl("member", "add", added.server, server=server).returncode == 0
    with added.launched():
        for words in ("member", "promote", "2"), ("move-leader", "2"):
            assert kvctl("--timeout=60", *words, server=server).returncode == 0
        start = cluster(directory, "start", "--timeout=20")
    assert start.returncode == 0, start.stderr


@pytest.mark.deep
@pytest.mark.parametrize("is_running", [True, False])
def test_start_skips_removed_node(directory: Path, *, is_running: bool) -> None:
    """The node learns of its removal while it is running, or from its peers at startup."""
    start = cluster(directory, "start", "-n", "3")
    servers = exported(start)["KVCTL_SERVER"].split(",")
    node_states = states(directory)
    removed_id = next(state["node_id"] for state in node_states if state["role"] == "follower")
    remaining_servers = ",".join(
        server for number, server in enumerate(servers, 1) if number != removed_id
    )
    removed_file = directory / f"node-{removed_id}" / "data" / "removed"
    line = f"kvctl: node {removed_id} was removed from its cluster"
    if not is_running:
        os.kill(node_states[removed_id - 1]["pid"], signal.SIGKILL)
    removal = kvctl("--timeout=20", "member", "remove", str(removed_id), server=remaining_servers)
    assert removal.returncode == 0, removal.stderr
    if is_running:
        deadline = time.monotonic() + 15
        while not removed_file.exists() and time.monotonic() < deadline:
            time.sleep(0.05)
        assert line in cluster(directory, "status").stderr.decode().splitlines()
        assert cluster(directory, "stop").returncode == 0
    for _ in range(2):
        restart = cluster(directory, "start")
        output = restart.stderr.decode()
        assert restart.returncode == 0, output
        assert output.count(line) == 1, output
        assert "2 nodes are ready" in output
        assert exported(restart)["KVCTL_SERVER"] == remaining_servers
    warnings = cluster(directory, "status").stderr.decode().splitlines()
    assert warnings == [line]
    assert (
        kvctl("put", "k", "v", server=remaining_servers).stdout == b"OK (replicated to 2 nodes)\n"
    )


def test_start_restarts_killed_node(directory: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    pid = node_pid(directory)
    assert pid is not None
    os.kill(pid, signal.SIGKILL)
    deadline = time.monotonic() + 10
    while node_pid(directory) and time.monotonic() < deadline:
        time.sleep(0.01)
    assert cluster(directory, "start").returncode == 0
    assert node_pid(directory) != pid
    assert states(directory)[0]["role"] == "leader"


def test_wipe_removes_memory_of_killed_node(directory: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    (node,) = ClusterDirectory(directory).nodes()
    pid = node.pid()
    assert pid is not None
    assert node.pid_file.read_text() == f"{pid}\n"  # for: kill $(cat */kvd.pid)
    (cluster_id,) = re.findall(r"kvd: cluster ([0-9a-f]{16})", node.log.read_text())
    assert list(DIRECTORY.glob(f"*{cluster_id}*"))
    os.kill(pid, signal.SIGKILL)
    assert within(60, lambda: node.pid() is None)
    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert not list(DIRECTORY.glob(f"*{cluster_id}*"))


@pytest.mark.parametrize("has_own_key", [False, True])
def test_policy_does_not_hide_nodes(directory: Path, tmp_path: Path, *, has_own_key: bool) -> None:
    key = [f"--cluster-key-file={tmp_path}/key"] if has_own_key else []
    port = f"--port={free_ports(1)[0]}"
    assert cluster(directory, "start", "-n", "1", port, *key).returncode == 0
    server = ClusterDirectory(directory).nodes()[0].address
    policy = kvctl(*key, "--timeout=60", "policy", "set", "-", server=server, stdin=b"# nobody")
    assert policy.returncode == 0
    assert cluster(directory, "status", *key).returncode == 0
    assert cluster(directory, "start", *key).returncode == 0


def test_stop_ignores_reused_pid(directory: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    assert cluster(directory, "stop").returncode == 0
    with subprocess.Popen(["sleep", "60"]) as other:
        try:
            for stale in (str(other.pid), "nonsense"):
                (directory / "node-1" / "kvd.pid").write_text(stale)
                assert states(directory)[0]["role"] == "stopped"
                assert cluster(directory, "stop").returncode == 0
                assert other.poll() is None
        finally:
            other.kill()


def test_port_conflicts_are_reported(directory: Path, tmp_path: Path) -> None:
    (port,) = free_ports(1)
    assert cluster(directory, "start", "-n", "1", f"--port={port}").returncode == 0
    assert states(directory)[0]["server"] == f"localhost:{port}"
    second = cluster(tmp_path / "second", "start", "-n", "1", f"--port={port}")
    assert second.returncode == ExitCode.UNAVAILABLE
    assert f"port {port}: already in use".encode() in second.stderr
    larger = cluster(directory, "start", "-n", "2")
    assert larger.returncode == ExitCode.USAGE
    assert b"already contains a 1-node cluster" in larger.stderr


def test_start_fails_if_port_is_taken(directory: Path, tmp_path: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    (node,) = states(directory)
    assert cluster(directory, "stop").returncode == 0
    with Kvd(tmp_path / "other", port=int(node["server"].rpartition(":")[2])) as other:
        result = cluster(directory, "start")
        assert (result.stdout, result.returncode) == (b"false\n", ExitCode.UNAVAILABLE)
        assert f"port {other.port}: already in use; ".encode() in result.stderr
    assert cluster(directory, "start").returncode == 0


@pytest.mark.deep
def test_port_moves_cluster_away_from_another(directory: Path, tmp_path: Path) -> None:
    """A cluster of one would stop if the moved nodes claimed its address."""
    assert cluster(directory, "start", "-n", "3").returncode == 0
    old = ClusterDirectory(directory).nodes()[0]
    assert kvctl("--timeout=60", "put", "k", "v", server=old.address).returncode == 0
    port = free_ports(3)[0]
    assert b"run kvctl cluster stop first" in cluster(directory, "start", f"--port={port}").stderr
    assert cluster(directory, "stop").returncode == 0
    with Kvd(tmp_path / "other", port=old.port) as other:
        result = cluster(directory, "start", f"--port={port}")
        assert result.returncode == 0, result.stderr
        assert kvctl("--timeout=60", "get", "k", server=f"localhost:{port}").stdout == b"v\n"
        assert "cluster" not in other.stop().replace("a cluster of one", "")


@pytest.mark.parametrize(
    ("line", "output"),
    [
        ("cluster start --nodes=0", b"false\n"),
        ("--bogus cluster start", b"false\n"),
        ("cluster strat", b"false\n"),
        ("clutser start", b"false\n"),
        ("--namespace watch cluster start --nodes=0", b"false\n"),
        ("--namespce watch cluster start", b"false\n"),
        ("--namespace cluster get --bogus", b""),
        ("--tls put cluster start --bogus", b""),
        ("-ojson put cluster start --bogus", b""),
        ("cluster stop --bogus", b""),
        ("put cluster start --bogus", b""),
        ("set cluster start --bogus", b""),
        ("rm start --bogus", b""),
        ("compaction start", b""),
    ],
)
def test_wrong_usage_of_start_fails_eval(line: str, output: bytes) -> None:
    assert kvctl(*line.split()).stdout == output


def test_general_options_do_not_hide_the_command() -> None:
    for action in PROGRAM.parser(()).arguments():
        if {"--help", "--version"}.isdisjoint(action.option_strings):  # these never fail
            value = [] if action.nargs == 0 else ["watch"]
            for option in action.option_strings:
                assert is_cluster_start([option, *value, "cluster", "start"], COMMANDS)
                assert not is_cluster_start([option, *value, "get", "start"], COMMANDS)


def test_help_of_start_does_not_fail_eval() -> None:
    assert not kvctl("cluster", "start", "--help").stdout.endswith(b"false\n")


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_start_fails_eval(directory: Path, number: int) -> None:
    words = (command("kvctl"), "cluster", "start", f"--dir={directory}")
    with ClusterDirectory(directory).locked(print), started(*words) as process:
        assert "waiting for another kvctl" in first_line(process.stderr)
        process.send_signal(number)
        assert process.stdout.read() == "false\n"


def test_crashed_start_fails_eval(capfd: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(ValueError, match="a bug"):
        run_for_eval(lambda: int("a bug"))
    assert capfd.readouterr().out == "false\n"


def test_wait_for_other_kvctl_obeys_timeout(directory: Path) -> None:
    with ClusterDirectory(directory).locked(print):
        assert b"in use by another kvctl" in cluster(directory, "start", "--timeout=0.1").stderr


@pytest.mark.parametrize("commands", [["stop", "wipe --yes"], ["wipe --yes"]], ids=" ".join)
def test_nodes_of_deleted_directory_are_found(directory: Path, commands: list[str]) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    (node,) = ClusterDirectory(directory).nodes()
    try:
        shutil.rmtree(directory, ignore_errors=True)  # the node may be writing its files again
        assert b"its nodes still run" in cluster(directory, "start").stderr
        for line in commands:
            assert cluster(directory, *line.split()).returncode == 0
            assert node.pid() is None
        assert not directory.exists()
    finally:
        stop_node(node)


@pytest.mark.parametrize("line", ["stop", "wipe --yes"])
@pytest.mark.parametrize("is_same_file_system", [True, False])
def test_nodes_of_moved_directory_are_found(
    directory: Path, tmp_path: Path, line: str, *, is_same_file_system: bool
) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    (node,) = ClusterDirectory(directory).nodes()
    pid, new = node.pid(), tmp_path / "new"
    try:
        directory.rename(new)
        if not is_same_file_system:  # mv then copies and deletes
            shutil.copy(new / "node-1" / "kvd.pid", tmp_path)
            (tmp_path / "kvd.pid").replace(new / "node-1" / "kvd.pid")
        result = cluster(new, *line.split())
        assert result.returncode == 1
        assert f"kvctl cluster stop --dir={directory}".encode() in result.stderr
        assert b"stopping node 1" in cluster(directory, *line.split()).stderr
        assert has_exited(pid)
        assert cluster(new, *line.split()).returncode == 0
    finally:
        stop_node(node)
        stop_node(node._replace(directory=new / "node-1"))


def test_copy_of_running_cluster_is_separate(directory: Path, tmp_path: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    pid, copy = node_pid(directory), tmp_path / "copy"
    shutil.copytree(directory, copy, ignore=shutil.ignore_patterns("data"))
    (copy / "node-1" / "kvd.pid").replace(directory / "node-1" / "kvd.pid")  # it has no lock
    shutil.copy(directory / "node-1" / "kvd.pid", copy / "node-1")
    assert cluster(copy, "wipe", "--yes").returncode == 0
    assert node_pid(directory) == pid


@pytest.mark.skipif(not shutil.which("openssl"), reason="openssl is not installed")
def test_wipe_keeps_replaced_certificate(directory: Path) -> None:
    directory.mkdir()
    ClusterDirectory(directory).create([9001])
    create_certificates(directory / "tls")
    (directory / "tls" / "node.key").write_text("mine")
    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert [file.name for file in (directory / "tls").iterdir()] == ["node.key"]


def test_failed_start_leaves_no_process(directory: Path) -> None:
    key_file = directory.with_name("key")
    key_file.mkdir()  # in the way
    result = cluster(directory, "start", "--nodes=1", f"--cluster-key-file={key_file}")
    assert result.returncode == ExitCode.UNAVAILABLE
    assert b"node 1 exited: kvd: " in result.stderr
    assert states(directory)[0]["pid"] is None


def test_printed_page_is_that_of_the_first_node(directory: Path) -> None:
    """Clients read hot keys from that node, whichever one leads."""
    variables = exported(cluster(directory, "start", "-n", "2")) | {"KVCTL_TIMEOUT": "60"}
    assert kvctl("move-leader", "2", **variables).returncode == 0
    (page,) = re.findall(r"status page: (\S+)", cluster(directory, "start").stderr.decode())
    assert page == Server(variables["KVCTL_SERVER"].split(",")[0]).properties()[STATUS_PAGE]


def test_one_node_is_stopped_and_started_again(directory: Path) -> None:
    def pids() -> list[int | None]:
        return [node.pid() for node in ClusterDirectory(directory).nodes()]

    variables = exported(cluster(directory, "start", "-n", "3"))
    first, second, third = pids()
    assert cluster(directory, "stop", "2", "9").returncode == ExitCode.USAGE
    assert pids() == [first, second, third]
    for message in b"stopping node 2", b"node 2 is already stopped":
        result = cluster(directory, "stop", "2")
        assert (result.returncode, result.stderr) == (0, b"kvctl: %b\n" % message)
    assert kvctl("--timeout=60", "put", "k", "v", **variables).returncode == 0
    assert exported(cluster(directory, "start")) == variables
    assert pids()[::2] == [first, third]
    assert Server(variables["KVCTL_SERVER"].split(",")[1]).ctl("get", "k") == b"v\n"


def printed_commands(result: subprocess.CompletedProcess[bytes]) -> list[list[str]]:
    """Return the arguments of the `kvctl` commands that an error message recommends."""
    assert (result.returncode, result.stdout) == (ExitCode.UNAVAILABLE, b"false\n"), result.stderr
    lines = re.findall(r"^  kvctl (.*?)(?: &&)?$", result.stderr.decode(), re.MULTILINE)
    return [shlex.split(line) for line in lines]


def voters(variables: dict[str, str]) -> list[int]:
    members = json.loads(kvctl("member", "list", "-o", "json", **variables).stdout)["members"]
    return [member["node_id"] for member in members if member["voter"]]


@pytest.mark.deep
@pytest.mark.parametrize("is_removed_by_hand", [False, True], ids=["with TLS", "removed by hand"])
def test_node_without_data_is_replaced(directory: Path, *, is_removed_by_hand: bool) -> None:
    tls = [] if is_removed_by_hand else ["--tls"]
    variables = exported(cluster(directory, "start", f"--port={free_ports(3)[0]}", *tls))
    variables["KVCTL_TIMEOUT"] = "60"
    assert kvctl("put", "k", "v", **variables).returncode == 0
    for refused in "--replace=1", "--replace=9":  # a running node, and an unknown one
        assert cluster(directory, "start", refused).returncode == ExitCode.USAGE
    cluster(directory, "stop")
    shutil.rmtree(directory / "node-1" / "data")
    (replace,) = printed_commands(cluster(directory, "start"))
    assert kvctl("get", "k", **variables).stdout == b"v\n"
    if is_removed_by_hand:  # as the node's own message says
        assert kvctl("member", "remove", "1", **variables).returncode == 0
        result = cluster(directory, "start")
        assert b"node 1 was removed" in result.stderr
        assert (result.returncode, cluster(directory, "stop").returncode) == (0, 0)
    assert exported(kvctl(*replace)).items() <= variables.items()
    assert voters(variables) == [2, 3, 4]
    stop_node(ClusterDirectory(directory).nodes()[1])
    assert kvctl("put", "k", "needs the new node", **variables).returncode == 0
    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert not directory.exists()


def test_start_completes_an_interrupted_replacement(directory: Path) -> None:
    def interrupt(message: str) -> None:
        if "replaces" in message:
            raise KeyboardInterrupt

    variables = exported(cluster(directory, "start", "-n", "3")) | {"KVCTL_TIMEOUT": "60"}
    stop_node(ClusterDirectory(directory).nodes()[2])
    assert cluster(directory, "start", "--replace=3", "--port=9").returncode == ExitCode.USAGE
    options = local_cluster.StartOptions(replace=3, key_file=KEY_FILE)
    with pytest.raises(KeyboardInterrupt):
        local_cluster.start(ClusterDirectory(directory), options, interrupt)
    assert b"omit this option" in cluster(directory, "start", "--replace=3").stderr
    assert cluster(directory, "start").returncode == 0
    assert voters(variables) == [1, 2, 4]


@pytest.fixture
def five_nodes(tmp_path: Path) -> Iterator[list[LocalNode]]:
    """Yield stopped nodes that seem to have a log, except for node 2."""
    nodes = ClusterDirectory(tmp_path).create(free_ports(5))
    for node in nodes[0], *nodes[2:]:
        (node.data / "wal").mkdir(parents=True)
        (node.data / "wal" / "0000000000000001-0000000000000001.wal").touch()
    yield nodes
    local_cluster.stop(ClusterDirectory(tmp_path), lambda _: None)


def test_removed_nodes_do_not_count_as_copies(five_nodes: list[LocalNode], tmp_path: Path) -> None:
    first, _, third, *_ = five_nodes
    for node in five_nodes[2:]:
        (node.data / REMOVED_MARKER).touch()
    result = cluster(tmp_path, "start", "--replace=1")
    assert (result.returncode, b"too few" in result.stderr) == (ExitCode.USAGE, True)
    assert first.has_log
    assert node_to_replace([first, third], 3) == third  # nor do they raise the majority


def test_node_is_not_replaced_without_a_leader(
    five_nodes: list[LocalNode], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The logs of nodes that never learned of their removal look like copies."""
    monkeypatch.setattr(local_cluster, "launch", lambda *_: None)
    messages: list[str] = []
    options = local_cluster.StartOptions(replace=1)
    with pytest.raises(ClusterError):
        local_cluster.start(ClusterDirectory(tmp_path), options, messages.append)
    assert messages[-1] == "node 1 was not replaced or deleted"
    assert five_nodes[0].has_log


@pytest.mark.deep
def test_cluster_without_majority_of_data_is_repaired(directory: Path) -> None:
    variables = exported(cluster(directory, "start", f"--port={free_ports(3)[0]}", "--tls"))
    assert kvctl("--timeout=60", "put", "k", "v", **variables).returncode == 0
    assert cluster(directory, "stop").returncode == 0
    shutil.rmtree(directory / "node-1" / "data")
    for file in (directory / "node-3" / "data" / "wal").iterdir():
        file.unlink()
    repair, start = printed_commands(cluster(directory, "start"))
    assert cluster(directory, "start", "--replace=1").returncode == ExitCode.USAGE
    try:
        for words in [*repair, "--yes"], start:
            result = kvctl(*words)
            assert result.returncode == 0, result.stderr
        assert exported(result).keys() == variables.keys()  # including those for TLS
        variables = exported(result) | {"KVCTL_TIMEOUT": "60"}
        assert len(voters(variables)) == 3
        assert kvctl("get", "k", **variables).stdout == b"v\n"
    finally:
        kvctl("cluster", "stop", start[2])


def test_new_files_are_on_disk_before_their_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A name that reaches the disk before its content is an empty file after a power cut."""
    path = tmp_path / "cluster"
    published_at_sync: dict[int, set[str]] = {}

    def sync(descriptor: int) -> None:
        status = os.fstat(descriptor)
        assert status.st_size or stat.S_ISDIR(status.st_mode)
        published_at_sync[status.st_ino] = {file.name for file in path.iterdir()}

    path.mkdir()
    monkeypatch.setattr(os, "fsync", sync)
    create_certificates(path / "tls")
    assert "tls" in published_at_sync[path.stat().st_ino]
    ClusterDirectory(path).create([9001])
    for file in path / "cluster.json", path / "tls", *(path / "tls").iterdir():
        assert file.relative_to(path).parts[0] not in published_at_sync[file.stat().st_ino]
    assert published_at_sync[path.stat().st_ino] == {"tls", "cluster.json", "node-1"}


def test_unusable_directory_is_named(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("in the way")
    result = cluster(tmp_path / "file" / "cluster", "start", "-n", "1")
    assert result.returncode == ExitCode.UNAVAILABLE
    assert b"cannot use " in result.stderr
    assert b"choose another directory with --dir" in result.stderr


def test_wipe_keeps_other_files(tmp_path: Path) -> None:
    (tmp_path / "precious").write_text("mine")
    assert cluster(tmp_path, "wipe", "--yes").returncode == 0
    assert cluster(tmp_path, "stop").returncode == 1
    assert cluster(tmp_path, "start", "-n", "1").returncode == 0
    assert cluster(tmp_path, "wipe", "--yes").returncode == 0
    assert [path.name for path in tmp_path.iterdir()] == ["precious"]


@pytest.mark.parametrize("name", ["node-1/wal/file", "node-7/file", "tls/node.key", "directory-id"])
def test_new_cluster_does_not_take_over_files(directory: Path, name: str) -> None:
    (directory / name).parent.mkdir(parents=True)
    (directory / name).write_text("mine")
    result = cluster(directory, "start", "-n", "1")
    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert (directory / name).read_text() == "mine"
    assert result.returncode == ExitCode.USAGE
    assert f"{directory}: contains {name.partition('/')[0]}, ".encode() in result.stderr


def test_wipe_keeps_files_that_were_added(directory: Path) -> None:
    make_key(KEY_FILE)
    directory.mkdir()
    ClusterDirectory(directory).create([9001])
    names = ["lock", "no-rpcbind", "node-1/backup", "node-1/data/backup"]
    names += ["node-1/data/wal/backup", "node-1/data/snapshots/old/backup"]
    names += ["tls/ca.crt", "tls/node.crt", "tls/node.key", "tls/client.crt", "tls/client.key"]
    files = {directory / name for name in names}
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text("mine")
    result = cluster(directory, "wipe", "--yes")
    assert (result.returncode, f"kept {directory}/node-1, ".encode() in result.stderr) == (0, True)
    assert b"kept the cluster key " in result.stderr
    assert set(filter(Path.is_file, directory.rglob("*"))) == files


def test_wipe_rejects_cluster_file_of_other_program(tmp_path: Path) -> None:
    file = tmp_path / "cluster.json"
    file.write_text('{"nodes": [{"id": 1, "port": 7000, "host": "db1"}]}')
    assert (cluster(tmp_path, "wipe", "--yes").returncode, file.exists()) == (1, True)


def test_wipe_follows_data_that_was_moved(directory: Path, tmp_path: Path) -> None:
    directory.mkdir()
    (node,) = ClusterDirectory(directory).create([9001])
    (tmp_path / "disk" / "wal").mkdir(parents=True)
    node.data.symlink_to(tmp_path / "disk")
    assert cluster(directory, "wipe", "--yes").returncode == 0
    assert list((tmp_path / "disk").iterdir()) == []


def test_stop_saves_node_whose_files_were_deleted(directory: Path) -> None:
    """Delete the pid file, too."""
    start = cluster(directory, "start", "-n", "1")
    server = exported(start)["KVCTL_SERVER"]
    assert kvctl("put", "k", "v", server=server).returncode == 0
    shutil.rmtree(directory / "node-1")
    assert b"stopping node 1" in cluster(directory, "stop").stderr
    assert b"no node is running" in cluster(directory, "stop").stderr
    assert cluster(directory, "start").returncode == 0
    assert kvctl("get", "k", server=server).stdout == b"v\n"


def test_wipe_keeps_data_of_node_started_by_hand(directory: Path) -> None:
    directory.mkdir()
    (node,) = ClusterDirectory(directory).create([9001])
    node.data.mkdir()
    with DirectoryLock(node.data):  # as kvd does
        result = cluster(directory, "wipe", "--yes")
    assert (result.returncode, node.data.exists()) == (1, True), result.stderr


@pytest.mark.parametrize("count", [1, 3])
def test_restored_cluster_starts_and_is_not_wiped(kvd: Kvd, tmp_path: Path, count: int) -> None:
    backup, restored = str(tmp_path / "backup"), tmp_path / "restored"
    members = ",".join(f"{i}@127.0.0.1:{port}" for i, port in enumerate(free_ports(count), 4))
    kvd.ctl("put", "k", "saved")
    kvd.ctl("snapshot", "save", backup)
    output = kvd.ctl("snapshot", "restore", backup, f"--dir={restored}", f"--members={members}")
    (restored / "node-4" / "data").mkdir()  # where a new cluster would have its data
    try:
        start = cluster(restored, "start")
        servers = exported(start)["KVCTL_SERVER"]
        wipe = cluster(restored, "wipe", "--yes")
        assert (wipe.returncode, b"restored" in wipe.stderr) == (1, True), wipe.stderr
        assert kvctl("get", "k", server=servers).stdout == b"saved\n", start.stderr
    finally:
        cluster(restored, "stop")
    assert f"kvctl cluster start --dir={restored}".encode() in output


def test_restore_keeps_cluster_file(kvd: Kvd, directory: Path) -> None:
    directory.mkdir()
    nodes = ClusterDirectory(directory).create([9001])
    kvd.ctl("snapshot", "save", backup := str(directory / "backup"))
    result = kvctl("snapshot", "restore", backup, f"--dir={directory}", "--members=2@localhost:9")
    assert (result.returncode, ClusterDirectory(directory).nodes()) == (1, nodes)


def test_wipe_needs_confirmation(directory: Path) -> None:
    assert cluster(directory, "start", "-n", "1").returncode == 0
    result = cluster(directory, "wipe")
    assert result.returncode == ExitCode.USAGE
    assert b"--yes" in result.stderr
    for reply, code in ((b"\n", 1), (b"n\n", 1), (b"y\n", 0)):
        assert states(directory)[0]["role"] == "leader"
        result = run_at_terminal(reply, "cluster", "wipe", f"--dir={directory}")
        assert result.returncode == code, result.stderr
        assert (
            f"Delete the cluster in {directory} and all its data? [y/N]".encode() in result.stderr
        )
    assert not directory.exists()


def test_concurrent_starts_create_one_cluster(directory: Path) -> None:
    results: list[Any] = []
    words = ("start", "-n", "1", f"--port={free_ports(1)[0]}")
    run_in_threads(*[lambda: results.append(cluster(directory, *words))] * 3)
    assert [result.returncode for result in results] == [0] * 3, results
    assert len([state for state in states(directory) if state["role"] == "leader"]) == 1


@pytest.mark.timed
def test_process_ignoring_sigterm_is_killed(tmp_path: Path) -> None:
    node = LocalNode(1, 9001, tmp_path)
    script = "import signal as s, time; s.signal(s.SIGTERM, s.SIG_IGN); print('up', flush=True)"
    node.launch([sys.executable, "-c", f"{script}; time.sleep(60)"])
    deadline = time.monotonic() + 10
    while node.log.read_text() != "up\n" and time.monotonic() < deadline:
        time.sleep(0.01)
    exited_cleanly = stop_node(node, grace=0.2)
    assert not exited_cleanly
    assert node.pid() is None
    assert stop_node(node, grace=0.2)  # True: there is nothing to kill


def test_stop_signals_all_nodes_before_it_waits(tmp_path: Path) -> None:
    """Each of these processes exits only once all of them have got SIGTERM."""
    directory = ClusterDirectory(tmp_path)
    nodes = directory.create(free_ports(3))
    script = """
        finish() { echo >> "$0"; until [ $(wc -l < "$0") = 3 ]; do sleep 0.01; done; exit; }
        trap finish TERM; echo up; while :; do sleep 0.01; done
    """
    messages: list[str] = []
    try:
        for node in nodes:
            node.launch(["sh", "-c", script, str(tmp_path / "signals")])
        assert within(60, lambda: all(node.log.read_text() for node in nodes))
    finally:
        local_cluster.stop(directory, messages.append)
    assert messages == [f"stopping node {node.id}" for node in nodes]
    assert not any(node.pid() for node in nodes)


@pytest.fixture
def silent_cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the directory for a new cluster, whose nodes will never reply."""
    script = tmp_path / "kvd"
    script.write_text("#!/bin/sh\nexec sleep 600\n")
    script.chmod(0o700)
    # `start` looks for kvd next to the Python executable.
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    return tmp_path / "cluster"


@pytest.mark.timed
def test_start_without_leader_stops_nodes(silent_cluster: Path) -> None:
    options = local_cluster.StartOptions(nodes=2, timeout=0.3)
    with pytest.raises(ClusterError, match=r"after 0.3 s: node 1 .*; node 2 "):
        local_cluster.start(ClusterDirectory(silent_cluster), options, lambda text: None)
    assert [node.pid() for node in ClusterDirectory(silent_cluster).nodes()] == [None, None]


def test_start_obeys_timeout_option(directory: Path) -> None:
    directory.mkdir()
    (node,) = ClusterDirectory(directory).create(free_ports(1))
    node.launch(["sleep", "600"])
    result = cluster(directory, "start", "--timeout=0.2")
    assert result.returncode == ExitCode.UNAVAILABLE
    assert b"the cluster is not ready after 0.2 s: node 1 " in result.stderr
    assert f"; see {node.log}".encode() in result.stderr


class FakeTime:
    """A replacement for the module `time`, in which each sleep takes a second."""

    def __init__(self) -> None:
        self.now = 0

    def monotonic(self) -> float:
        return self.now

    def sleep(self, _seconds: float) -> None:
        self.now += 1


@pytest.mark.parametrize(
    ("is_runnable", "disk_bytes", "timeout", "seconds", "error"),
    [
        (lambda now: False, lambda now: 0, None, 30, "makes no progress"),
        (lambda now: now % 10 == 0, lambda now: now * 100, None, 38, "makes no progress"),
        (lambda now: now <= 100, lambda now: 0, None, 130, "makes no progress"),
        (lambda now: False, lambda now: min(now, 100) << 20, None, 130, "makes no progress"),
        (lambda now: True, lambda now: 0, None, 1800, "is not ready after 1800 s"),
        (lambda now: False, lambda now: 0, 120, 120, "is not ready after 120 s"),
    ],
    ids=["hung", "idle", "starved", "slow disk", "endless loop", "timeout"],
)
def test_start_waits_while_node_makes_progress(
    silent_cluster: Path,
    monkeypatch: pytest.MonkeyPatch,
    is_runnable: Callable[[int], bool],
    disk_bytes: Callable[[int], int],
    timeout: float | None,
    seconds: int,
    error: str,
) -> None:
    clock, messages = FakeTime(), []
    reason = "node 1 is still starting: reading the log"
    monkeypatch.setattr(local_cluster, "time", clock)
    monkeypatch.setattr(
        local_cluster,
        "node_states",
        lambda nodes, **_: [local_cluster.NodeState(nodes[0], 1, None, 0.0, reason, is_named=True)],
    )
    monkeypatch.setattr(LocalNode, "is_runnable", lambda _: is_runnable(clock.now))
    monkeypatch.setattr(LocalNode, "disk_bytes", lambda _: disk_bytes(clock.now))
    options = local_cluster.StartOptions(nodes=1, port=0, timeout=timeout)
    with pytest.raises(ClusterError, match=f"the cluster {error}: {reason}; see "):
        local_cluster.start(ClusterDirectory(silent_cluster), options, print, messages.append)
    assert clock.now == pytest.approx(seconds, abs=2)
    assert messages[0] == f"still waiting after 5 s: {reason}"


def test_busy_process_is_runnable_until_it_is_frozen(tmp_path: Path) -> None:
    node = LocalNode(1, 9001, tmp_path)
    node.launch(["sh", "-c", "while :; do :; done"])
    try:
        assert within(60, node.is_runnable)
        os.kill(node.pid(), signal.SIGSTOP)
        assert within(60, lambda: not node.is_runnable())
    finally:
        stop_node(node)
    assert (node.is_runnable(), node.disk_bytes()) == (False, 0)


def test_process_that_survives_sigkill_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = LocalNode(1, 9001, tmp_path)
    node.launch(["sleep", "600"])
    try:
        with monkeypatch.context() as patches:
            patches.setattr("kvstore.kvd.local_cluster.directory.time", FakeTime())
            patches.setattr(os, "kill", lambda *_: None)
            with pytest.raises(ClusterError, match="has not ended"):
                stop_node(node, grace=30)
    finally:
        stop_node(node)


@pytest.mark.timed
def test_ports_are_reserved_during_start(silent_cluster: Path) -> None:
    """Try to bind each port, as another cluster that starts at the same moment would."""
    ports: list[int] = []

    def check_port(text: str) -> None:
        if text.startswith("starting node"):
            ports.append(int(text.rpartition(":")[2]))
            with pytest.raises(OSError, match="in use"):
                socket.create_server(("127.0.0.1", ports[-1]))
            with pytest.raises(ClusterError, match=f"port {ports[-1]}: already in use"):
                local_cluster.start(
                    ClusterDirectory(silent_cluster.with_name("other")),
                    local_cluster.StartOptions(nodes=1, port=ports[-1]),
                    lambda _: None,
                )

    with pytest.raises(ClusterError, match="not ready after"):
        local_cluster.start(
            ClusterDirectory(silent_cluster),
            local_cluster.StartOptions(nodes=2, timeout=0.1),
            check_port,
        )
    assert len(ports) == 2


def test_interrupted_start_stops_its_nodes(silent_cluster: Path) -> None:
    pids: list[int] = []

    def interrupt(text: str) -> None:
        if text == "waiting for a leader":
            pids.extend(
                process
                for node in ClusterDirectory(silent_cluster).nodes()
                if (process := node.pid()) is not None
            )
            raise SignalInterrupt(signal.SIGINT)

    with pytest.raises(SignalInterrupt):
        local_cluster.start(
            ClusterDirectory(silent_cluster), local_cluster.StartOptions(nodes=3), interrupt
        )
    assert len(pids) == 3
    assert [node.pid() for node in ClusterDirectory(silent_cluster).nodes()] == [None] * 3


def test_stopped_cluster_switches_to_tls(directory: Path) -> None:
    start = cluster(directory, "start", f"--port={free_ports(1)[0]}", "-n", "1")
    server = Server(exported(start)["KVCTL_SERVER"])
    server.ctl("put", "k", "v")
    assert b"stop it first" in cluster(directory, "start", "--tls").stderr
    cluster(directory, "stop")
    variables = exported(cluster(directory, "start", "--tls"))
    assert kvctl("get", "k", **variables).stdout == b"v\n"
    assert b"TLS" in kvctl("get", "k", server=server.server).stderr
