"""Stopping and restarting three nodes, beside three of etcd. These are waits."""

import os
import signal
import time
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from random import Random

import kvstore
from benchmarks.everyday.commands import run_command
from benchmarks.everyday.measure import Use, repeated
from benchmarks.everyday.stores import Store, draw_items
from benchmarks.store.etcd_peer import ELECTION_TIMEOUT, Etcd
from benchmarks.store.our_cluster import Cluster

POLL_INTERVAL = 0.01
_STOP_PEER = "etcd, followers first"


def uses(directory: Path, random: Random, count: int) -> Iterator[Use]:
    """Yield the uses for clusters that hold `count` keys."""
    with Cluster(directory / "kvd") as kvd, Etcd(directory / "etcd") as etcd:
        etcd_store = Store(f"127.0.0.1:{etcd.port}", ())

        def start_kvd() -> None:
            kvd.start()
            with kvstore.connect(kvd.nodes[0].address, timeout=ELECTION_TIMEOUT) as store:
                store.put("key", "value")

        def start_etcd() -> None:
            etcd.start()
            _put_when_ready(etcd_store)

        def stop_kvd() -> None:
            _terminate(node.pid() for node in kvd.nodes)

        def stop_etcd() -> None:
            # With all at once, the leader often spends 7 s on a handover to a stopping member.
            _terminate(pid for pid in etcd.pids.values() if pid != etcd.leader_pid())
            _terminate([etcd.leader_pid()])

        size, items = f"{count:,} keys", draw_items(random, "", count)
        for store in Store(kvd.find_endpoints([kvd.leader]), ()), etcd_store:
            store.fill("", items)
        ours, theirs = repeated(start_kvd, (), stop_kvd), repeated(start_etcd, (), etcd.stop)
        yield Use("kvd", "restart until the first put", size, "etcd", ours, theirs, True)
        ours, theirs = repeated(stop_kvd, (), kvd.start), repeated(stop_etcd, (), etcd.restart)
        yield Use("kvd", "SIGTERM to all nodes", size, _STOP_PEER, ours, theirs, True)
        stop = partial(run_command, "kvctl cluster stop --dir kvd", directory)
        ours = repeated(stop, (), kvd.start)
        yield Use("kvctl", "cluster stop", size, _STOP_PEER, ours, theirs, True)


def _put_when_ready(store: Store) -> None:
    deadline = time.monotonic() + ELECTION_TIMEOUT
    while True:
        try:
            store.put("key", "value")
        except OSError:
            if time.monotonic() > deadline:
                raise
            time.sleep(POLL_INTERVAL)
        else:
            return


def _terminate(pids: Iterable[int]) -> None:
    """Send SIGTERM to all these children at once, and wait until they have exited."""
    pids = list(pids)
    for pid in pids:
        os.kill(pid, signal.SIGTERM)
    for pid in pids:
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # its `Popen` may still want to reap it
