"""Node addresses: unreachable ones are rejected, and a node may move to another one."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.faults.network import PORT, Network, RemoteKvd, address, thread_on
from tests.kvstore.cluster import Cluster, Kvd, kvctl, within
from tests.support.environment.ports import free_ports


def start_error(node: Kvd) -> tuple[int, str]:
    """Return the exit code and the single error line of a node that fails to start."""
    code, error = node.run_to_exit()
    assert error.count("\n") == 1, error
    return code, error


@pytest.mark.parametrize(
    ("options", "option"),
    [
        (["--listen=0.0.0.0"], "--advertise"),
        (["--listen=[::]"], "--advertise"),
        (["--listen=::"], "--advertise"),
        (["--listen=0"], "--advertise"),
        (["--listen=0.0.0.0", "--advertise=0.0.0.0:9001"], "--advertise"),
        (["--advertise=[::]:9001"], "--advertise"),
        (["--advertise=localhost:0"], "--advertise"),
        (["--port=0", "--advertise=localhost:9001"], "--port"),
        (["--listen=unix:///tmp/kvd.sock", "--peers=localhost:9002"], "--listen"),
        (["--advertise=no-such-host.invalid:9001"], "--advertise"),
    ],
)
def test_unreachable_address_names_option(tmp_path: Path, options: list[str], option: str) -> None:
    (port,) = free_ports(1)
    directory = tmp_path / "node"
    code, error = start_error(Kvd(directory, *options, port=port))
    assert code in {1, 2}  # 2: invalid options; 1: an address that cannot be used
    assert option in error
    assert not directory.exists()


@pytest.fixture
def network() -> Iterator[Network]:
    with Network(2) as hosts:
        yield hosts


def test_node_on_loopback_is_rejected_by_peers(network: Network, tmp_path: Path) -> None:
    """Make host 2 listen on its loopback address, as kvd does by default."""
    peer_options = {1: f"--peers={address(2)}:{PORT}", 2: f"--peers={address(1)}:{PORT}"}
    first = RemoteKvd(network.hosts[1], address(1), tmp_path / "1", "--id=1", peer_options[1])
    with first.launched():
        second = RemoteKvd(network.hosts[2], "localhost", tmp_path / "2", "--id=2", peer_options[2])
        code, error = start_error(second)
        assert code == 1
        assert "--listen" in error
        assert "--advertise" in error
        # With the options that the error suggests, the two nodes form a cluster.
        second = RemoteKvd(
            network.hosts[2],
            "0.0.0.0",
            tmp_path / "2",
            "--id=2",
            peer_options[2],
            f"--advertise={address(2)}:{PORT}",
        )
        second.start()
        first.wait_until_ready()
        second.kill()


@contextmanager
def nodes_behind_nat(
    network: Network, directory: Path, *, advertises: bool, lists_itself: bool
) -> Iterator[str]:
    """Run two nodes on private addresses. Yield that of node 1, with this thread on its host."""
    with ExitStack() as stack:
        for node, host in network.hosts.items():
            network.publish(node, f"172.17.{node}.2")
            peers = [f"{address(n)}:{PORT}" for n in network.hosts if lists_itself or n != node]
            options = [f"--id={node}", f"--peers={','.join(peers)}"]
            options += [f"--advertise={address(node)}:{PORT}"] if advertises else []
            kvd = RemoteKvd(host, f"172.17.{node}.2", directory / str(node), *options)
            stack.enter_context(kvd.launched())
        stack.enter_context(thread_on(network.hosts[1]))
        yield f"172.17.1.2:{PORT}"


def test_cluster_forms_with_own_address_behind_nat(network: Network, tmp_path: Path) -> None:
    with nodes_behind_nat(network, tmp_path, advertises=True, lists_itself=True) as server:
        result = kvctl("--timeout=30", "put", "k", "v", server=server)
    assert result.returncode == 0, result


@pytest.mark.deep
@pytest.mark.parametrize("lists_itself", [False, True])
def test_error_behind_nat_names_advertise(
    network: Network, tmp_path: Path, lists_itself: bool
) -> None:
    def names_option(*words: str) -> bool:
        result = kvctl("--timeout=1", *words, server=server)
        output = result.stdout + result.stderr
        return b"--advertise" in output and b"repair" not in output

    with nodes_behind_nat(network, tmp_path, advertises=False, lists_itself=lists_itself) as server:
        assert within(30, lambda: names_option("put", "k", "v"))
        assert within(30, lambda: names_option("health"))


@pytest.mark.parametrize("number", [1, 2, 3, 4])
def test_new_node_with_peers_of_another_cluster(
    cluster: Cluster, tmp_path: Path, number: int
) -> None:
    """Check the error message: it must not suggest removing a healthy member of that cluster."""
    (port,) = free_ports(1)
    peers = ",".join(node.server for node in cluster.nodes.values())
    code, error = start_error(
        Kvd(tmp_path / "new", f"--id={number}", f"--peers={peers}", port=port)
    )
    assert code == 1
    assert "remove" not in error
    if f"id {number} is in use" in error:  # the member with that id replied first
        return
    assert "belongs to cluster" in error
    assert "--peers" in error
    assert f"kvctl member add localhost:{port}" in error


def test_new_node_with_id_of_stopped_member(cluster: Cluster, tmp_path: Path) -> None:
    """Start a new node with the id of a member that happens to be stopped."""
    (port,) = free_ports(1)
    peers = f"--peers={cluster.nodes[1].server},{cluster.nodes[2].server}"
    assert cluster.nodes[3].stop() == ""
    code, error = start_error(Kvd(tmp_path / "new", "--id=3", peers, port=port))
    cluster.nodes[3].start()
    assert (code, "remove" in error) == (1, False)
    # `kvctl hash` succeeds once all nodes have the same data.
    assert within(60, lambda: kvctl("hash", server=cluster.servers).returncode == 0)


TIMEOUT = 60.0


def move_all_nodes(cluster: Cluster, peers: dict[int, tuple[int, ...]]) -> None:
    """Stop all nodes and start them on new ports, each with some of the others in `--peers`."""
    for node in cluster.nodes.values():
        node.kill()
    for node, port in zip(cluster.nodes.values(), free_ports(len(cluster.nodes)), strict=True):
        node.port = port
    for number, node in cluster.nodes.items():
        servers = ",".join(cluster.nodes[other].server for other in peers[number])
        node.options = (f"--id={number}", *([f"--peers={servers}"] if servers else []))
        node.launch()
    for node in cluster.nodes.values():
        node.wait_until_ready()


def listed_addresses(node: Kvd) -> set[str]:
    """Return the members' addresses, as listed by a node."""
    result = kvctl("member", "list", "-o", "table", server=node.server)
    return {line.split()[1] for line in result.stdout.decode().splitlines()[1:]}


@pytest.mark.deep
@pytest.mark.parametrize(
    "peers",
    [
        {1: (2, 3), 2: (1, 3), 3: (1, 2)},
        {1: (2,), 2: (), 3: (2,)},  # whoever leads, some node must learn an address indirectly
    ],
    ids=["all are named", "one is named"],
)
def test_all_ports_change_at_once(tmp_path: Path, peers: dict[int, tuple[int, ...]]) -> None:
    with Cluster(tmp_path) as cluster:
        assert kvctl("put", "k", "before", server=cluster.servers).returncode == 0
        move_all_nodes(cluster, peers)
        assert within(
            TIMEOUT, lambda: kvctl("put", "k", "after", server=cluster.servers).returncode == 0
        )
        now = {node.server for node in cluster.nodes.values()}
        for node in cluster.nodes.values():
            assert within(TIMEOUT, lambda node=node: listed_addresses(node) == now), (
                listed_addresses(node)
            )
            result = kvctl("get", "k", "--consistency=serializable", server=node.server)
            assert result.stdout == b"after\n"
        # They no longer need `--peers`, because the log contains the addresses.
        for node in cluster.nodes.values():
            assert "--peers" not in node.stop()
        for number, node in cluster.nodes.items():
            node.options = (f"--id={number}",)
            node.start()
        assert kvctl("put", "k", "again", server=cluster.servers).returncode == 0


@pytest.mark.deep
def test_restored_node_among_old_nodes_names_next_step(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        first, *old_nodes = cluster.nodes.values()
        backup, new = str(tmp_path / "backup"), tmp_path / "new"
        saved = kvctl("snapshot", "save", backup, server=cluster.servers)
        assert saved.returncode == 0, saved.stderr
        members = ",".join(f"{number}@{node.server}" for number, node in cluster.nodes.items())
        restored = kvctl("snapshot", "restore", backup, f"--dir={new}", f"--members={members}")
        assert restored.returncode == 0, restored.stderr
        first.stop()
        first.directory = new / "node-1"
        first.start()
        compared = kvctl("hash", server=first.server)
        assert compared.returncode != 0
        for node in old_nodes:
            assert f"{node.server}: this node belongs to cluster" in compared.stderr.decode()
        assert "start each node on its new data directory" in first.stop()
