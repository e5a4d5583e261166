"""A node on each of three hosts, which share neither network, /dev/shm nor System V IPC.

The nodes run as a user of their own, and open their cache to a group, as docs/store/hotcache.md
describes. Their data is in each host's /run, so a busy disk causes no elections.
"""

import json
import os
import shutil
import subprocess
from pathlib import Path

from kvstore.cluster_key import make_key
from tests.faults.network import PORT, Network, address
from tests.kvstore.cluster import KEY_FILE, READY_WITHIN, Cluster, Kvd, run, within
from tests.kvstore.kvd.engine.etcd.cluster import program
from tests.support.environment.network_namespaces import PrivateHost, command

HOSTS = (1, 2, 3)
NODE_USER, APPLICATION_USER, CACHE_GROUP = 10001, 10002, 10003
STATE = Path("/run/kvd")

MAY_READ_PYTHON = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
"""Options for `as_user` that let it read all files, since Python may be in root's home."""


def as_user(user: int, *words: str) -> list[str]:
    """Return a command line that runs `words` as a user who is a member of the cache's group."""
    return ["setpriv", f"--reuid={user}", f"--regid={user}", f"--groups={CACHE_GROUP}", *words]


class DeployedKvd(Kvd):
    def __init__(self, host: PrivateHost, number: int, storage: str, *options: str) -> None:
        self._address, self._storage = address(number), storage
        shared_options = (
            f"--listen={self._address}",
            f"--cache-group={CACHE_GROUP}",
            f"--cluster-key-file={STATE / KEY_FILE.name}",
        )
        super().__init__(STATE, *shared_options, *options, port=PORT)
        self.program = host.inside(*as_user(NODE_USER, *MAY_READ_PYTHON, command("kvd")))
        (state := host.root / STATE.relative_to("/")).mkdir()
        make_key(KEY_FILE)
        for path in (state, shutil.copy(KEY_FILE, state)):
            os.chown(path, NODE_USER, NODE_USER)

    @property
    def server(self) -> str:
        return f"{self._address}:{self.port}"

    @property
    def storage_option(self) -> str:
        return self._storage


class Deployment(Cluster):
    """The built-in cluster, with node n on host n."""

    def __init__(self, network: Network) -> None:
        self.hosts = network.hosts
        self.nodes = {n: DeployedKvd(self.hosts[n], n, *self._options(n)) for n in HOSTS}

    def _options(self, number: int) -> list[str]:
        peers = ",".join(f"{address(peer)}:{PORT}" for peer in HOSTS if peer != number)
        return [f"--data-dir={STATE}/data", f"--id={number}", f"--peers={peers}"]

    def move_leader(self, number: int) -> None:
        with self.nodes[number].operator(READY_WITHIN) as operator:
            operator.move_leader(number)

    def cut_off(self, number: int) -> None:
        """Drop all that a host's servers send to other hosts. Its applications reach every node."""
        rule = f"oifname eth0 meta skuid {NODE_USER} drop"
        chain = f"chain output {{ type filter hook output priority 0; {rule}; }}"
        self.hosts[number].run("nft", f"table ip faults {{ {chain}; }}").check_returncode()

    def reconnect(self, number: int) -> None:
        self.hosts[number].run("nft", "delete table ip faults").check_returncode()


class EtcdDeployment(Deployment):
    """A member of etcd on each host, and a node that prefers that member."""

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        peers = ",".join(f"m{number}=http://{address(number)}:2380" for number in HOSTS)
        for number in HOSTS:
            url = f"http://{address(number)}"
            self.hosts[number].start(
                *as_user(NODE_USER, *MAY_READ_PYTHON, program("etcd")),
                f"--name=m{number}",
                f"--data-dir={STATE}/etcd",
                f"--listen-client-urls={url}:2379",
                f"--advertise-client-urls={url}:2379",
                f"--listen-peer-urls={url}:2380",
                f"--initial-advertise-peer-urls={url}:2380",
                f"--initial-cluster={peers}",
                "--pre-vote",  # the default since etcd 3.5
                "--logger=zap",
                f"--log-outputs={STATE}/etcd.log",
            )
        assert within(READY_WITHIN, lambda: _etcdctl(HOSTS, "endpoint", "health").returncode == 0)

    def _options(self, number: int) -> list[str]:
        members = sorted(HOSTS, key=lambda member: member != number)
        return [f"--engine=etcd://{','.join(map(address, members))}"]

    def move_leader(self, number: int) -> None:
        (status,) = json.loads(_etcdctl((number,), "endpoint", "status", "-w", "json").stdout)
        member = f"{status['Status']['header']['member_id']:x}"
        assert within(READY_WITHIN, lambda: _etcdctl(HOSTS, "move-leader", member).returncode == 0)


def _etcdctl(hosts: tuple[int, ...], *words: str) -> subprocess.CompletedProcess[str]:
    endpoints = ",".join(f"{address(number)}:2379" for number in hosts)
    return run(program("etcdctl"), f"--endpoints={endpoints}", *words)
