"""Compare how quickly real clusters recover with two builds of kvd. Needs root, nft and tc.

Random simulation finds few bugs that only cost time, so run this after a change to elections or
replication, on a quiet machine. Each node has the default settings and a network of its own.
"""

import argparse
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from kvstore._generated import kv
from tests.faults.network import CLIENT_HOST, Network, RemoteCluster, thread_on
from tests.kvstore.changes import put_op
from tests.kvstore.cluster import Kvd
from tests.kvstore.kvd.service.calls import arguments

SETTLING_TIME = 1.2
"""Seconds after which a restarted node votes again."""


def call(node: Kvd, procedure: str, count: int = 1, **fields: Any) -> None:
    """Call a node until `count` calls have succeeded, without the client library's backoff."""
    request, deadline = arguments(procedure, **fields), time.monotonic() + 120
    with node.calls() as client:
        for _ in range(count):
            while getattr(client, procedure)(request).result.code != kv.KV_OK:
                assert time.monotonic() < deadline, f"{node.server} does not recover"
                time.sleep(0.005)


def put(node: Kvd, count: int = 1, size: int = 1) -> None:
    call(node, "KV_PUT", count, put=put_op(b"k", bytes(size)))


def get(node: Kvd) -> None:
    call(node, "KV_GET", key=b"k")


def timed(*steps: Callable[[], object]) -> float:
    start = time.monotonic()
    for step in steps:
        step()
    return time.monotonic() - start


def settle(cluster: RemoteCluster) -> tuple[Kvd, Kvd, int]:
    """Wait until all nodes are up to date. Return the leader, a follower and the follower's id."""
    time.sleep(SETTLING_TIME)
    put(cluster.nodes[1])
    for node in cluster.nodes.values():
        get(node)
    number = cluster.followers()[0]
    return cluster.nodes[cluster.leader()], cluster.nodes[number], number


def change_leaders(cluster: RemoteCluster) -> Iterator[tuple[str, float]]:
    """Yield the seconds until the next write succeeds."""
    for _ in range(3):
        leader, follower, _number = settle(cluster)
        yield "failover after a kill", timed(leader.kill, partial(put, follower))
        leader.start()
        leader, follower, _number = settle(cluster)
        yield "restart of the leader", timed(leader.kill, leader.start, partial(put, follower))
        leader, follower, number = settle(cluster)
        with leader.operator() as operator:
            operator.members()
            yield "transfer", timed(partial(operator.move_leader, number), partial(put, follower))


def use_slow_link(cluster: RemoteCluster) -> Iterator[tuple[str, float]]:
    """Yield the seconds for 1 MB of writes while one follower has 4 Mbit/s."""
    leader, follower, number = settle(cluster)
    (other,) = set(cluster.nodes.values()) - {leader, follower}
    with cluster.network.slow_link(number):
        yield "slow link: writes past it", timed(partial(put, leader, 200, 5000))
        yield "slow link: catching up", timed(partial(get, follower))
        other.kill()
        yield "slow link: writes over it", timed(partial(put, leader, 200, 5000))
    other.start()


def catch_up(cluster: RemoteCluster) -> Iterator[tuple[str, float]]:
    """Yield the seconds from a follower's start to its first linearizable read."""
    for way, count, size in (("log", 4000, 5000), ("snapshot", 160, 1 << 20)):
        leader, follower, _number = settle(cluster)
        last_index = follower.status().last_index
        follower.kill()
        put(leader, count, size)
        time.sleep(SETTLING_TIME)
        assert (leader.status().first_index > last_index + 1) == (way == "snapshot")
        yield f"catching up by {way}", timed(follower.start, partial(get, follower))


def measure(program: str) -> Iterator[tuple[str, float]]:
    with (
        tempfile.TemporaryDirectory() as directory,
        Network(CLIENT_HOST) as network,
        thread_on(network.hosts[CLIENT_HOST]),
    ):
        cluster = RemoteCluster(network, Path(directory))
        for node in cluster.nodes.values():
            node.program = ["env", program]  # not through the fork server, which has this build
        with cluster:
            for scene in (change_leaders, use_slow_link, catch_up):
                yield from scene(cluster)


def main() -> None:
    parser = argparse.ArgumentParser("python -m tests.faults.compare_recovery", description=__doc__)
    parser.add_argument("programs", nargs=2, metavar="KVD", help="the path of an installed kvd")
    parser.add_argument("--rounds", type=int, default=10, help="clusters for each program")
    options = parser.parse_args()
    times: dict[str, tuple[list[float], list[float]]] = defaultdict(lambda: ([], []))
    for number in range(options.rounds):
        print(f"round {number + 1} of {options.rounds}", file=sys.stderr)
        for side in (number % 2, 1 - number % 2):
            for name, seconds in measure(options.programs[side]):
                times[name][side].append(1000 * seconds)
    print("Milliseconds with each program: median (minimum to maximum)")
    for name, sides in times.items():
        cells = [f"{statistics.median(ms):.0f} ({min(ms):.0f} to {max(ms):.0f})" for ms in sides]
        print(f"{name:28}{cells[0]:26}{cells[1]}")


if __name__ == "__main__":
    main()
