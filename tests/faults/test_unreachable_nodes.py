"""Clients that cannot reach every node, and nodes that cannot reach each other.

The test and all clients run on a fourth host.
"""

import asyncio
import json
import queue
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from threading import Thread

import kvstore
from kvstore._generated import kv
from kvstore.kvctl.base.exit_codes import ExitCode
from rpcgen_py.runtime.transport.client.connect import connect
from tests.faults.network import CLIENT_HOST, RemoteCluster, thread_on
from tests.kvstore.cluster import CompletedProcess, kvctl, run_until_exit_code, within
from tests.kvstore.kvd.service.calls import Calls, arguments

TIME_LIMIT = 25.0
"""Time limit in seconds for operations that take one or two on an idle machine. If a client does
not fail over to another node, they take `TIMEOUT`."""

TIMEOUT = 60.0


@contextmanager
def time_limit() -> Iterator[None]:
    """Check that the block takes less than `TIME_LIMIT`."""
    start = time.monotonic()
    yield
    assert time.monotonic() - start < TIME_LIMIT


def leader_first(remote: RemoteCluster) -> tuple[int, str]:
    """Return the leader, and the addresses of all nodes, the leader's first."""
    leader = remote.leader()
    return leader, remote.servers_of([leader, *remote.others(leader)])


def hide_from_clients(remote: RemoteCluster, node: int) -> None:
    """Cut the connection between the clients and a node. The other nodes still reach it."""
    remote.network.split([CLIENT_HOST], [node])


def test_store_writes_without_reaching_leader(remote: RemoteCluster) -> None:
    leader, servers = leader_first(remote)
    with kvstore.connect(servers, timeout=TIMEOUT) as store:
        store.put("k", "before")
        hide_from_clients(remote, leader)
        for _ in range(2):  # the second time, the client knows about the fault
            with time_limit():
                store.put("k", "v")
    with time_limit(), kvstore.connect(servers, timeout=TIMEOUT) as store:
        store.put("k", "v")


def test_store_writes_with_any_known_addresses(remote: RemoteCluster) -> None:
    leader, _ = leader_first(remote)
    follower1, follower2 = remote.others(leader)
    hide_from_clients(remote, leader)
    for nodes in ([follower1], [follower1, follower2], [follower1, leader, follower2]):
        with time_limit(), kvstore.connect(remote.servers_of(nodes), timeout=TIMEOUT) as store:
            store.put("k", "v")


def test_kvctl_writes_without_reaching_leader(remote: RemoteCluster) -> None:
    leader, servers = leader_first(remote)
    hide_from_clients(remote, leader)
    with time_limit():
        result = kvctl("put", "k", "v", server=servers)
        assert (result.returncode, result.stderr) == (0, b"")


def test_watch_leaves_isolated_node(remote: RemoteCluster) -> None:
    leader, _ = leader_first(remote)
    isolated, *others = [*remote.others(leader), leader]
    isolated_server, other_servers = (remote.servers_of(nodes) for nodes in ([isolated], others))
    with (
        kvstore.connect(other_servers, timeout=TIMEOUT) as elsewhere,
        kvstore.connect(f"{isolated_server},{other_servers}", timeout=TIMEOUT) as store,
        store.watch(prefix="cut/") as events,
    ):
        elsewhere.put("cut/0", "seen")
        assert next(events).item.key == b"cut/0"
        remote.network.split([isolated], others)
        for number in range(1, 4):
            elsewhere.put(f"cut/{number}", "x")
        with time_limit():
            assert [next(events).item.key for _ in range(3)] == [b"cut/1", b"cut/2", b"cut/3"]
        assert events.poll(0.1) == ()


def watch_blocking(servers: str, revision: int, values: queue.Queue[str]) -> None:
    with (
        kvstore.connect(servers, timeout=TIMEOUT) as store,
        store.watch(prefix="frozen/", revision=revision) as events,
    ):
        for event in events:
            values.put(event.item.value.decode())
            if event.item.value == b"end":
                return


def watch_with_asyncio(servers: str, revision: int, values: queue.Queue[str]) -> None:
    async def watch() -> None:
        async with (
            kvstore.connect_async(servers, timeout=TIMEOUT) as store,
            await store.watch(prefix="frozen/", revision=revision) as events,
        ):
            async for event in events:
                values.put(event.item.value.decode())
                if event.item.value == b"end":
                    return

    asyncio.run(watch())


def watch_with_kvctl(servers: str, revision: int, values: queue.Queue[str]) -> None:
    words = ["watch", "--prefix", "frozen/", f"--rev={revision}", "--count=3", "-o", "json"]
    for line in kvctl(*words, server=servers).stdout.splitlines():
        values.put(json.loads(line)["value"])


def observe_election(servers: str, revision: int, values: queue.Queue[str]) -> None:
    with kvstore.connect(servers, timeout=TIMEOUT) as store:
        for leader in store.election("frozen").observe():
            values.put(leader.value.decode())
            if leader.value == b"end":
                return


Watcher = Callable[[str, int, queue.Queue[str]], None]

WATCHERS: list[Watcher] = [watch_blocking, watch_with_asyncio, watch_with_kvctl, observe_election]


def test_watchers_leave_paused_leader(remote: RemoteCluster) -> None:
    """Check that each watcher gets every change, and none twice."""
    leader, servers = leader_first(remote)
    other_servers = remote.servers_of(remote.others(leader))
    queues: dict[Watcher, queue.Queue[str]] = {watcher: queue.Queue() for watcher in WATCHERS}
    with (
        ThreadPoolExecutor(len(WATCHERS)) as pool,
        kvstore.connect(other_servers, timeout=TIMEOUT) as store,
        store.election("frozen").campaign("before", ttl=2 * TIMEOUT) as leadership,
    ):
        first = store.put("frozen/k", "before").revision
        futures = [
            pool.submit(watcher, servers, first, values) for watcher, values in queues.items()
        ]
        try:
            # The output of kvctl arrives only when it exits.
            others = [values for watcher, values in queues.items() if watcher != watch_with_kvctl]
            assert within(TIMEOUT, lambda: all(values.qsize() for values in others))
            with remote.nodes[leader].paused():
                for value in ("frozen", "end"):
                    store.put("frozen/k", value)
                    leadership.proclaim(value)
                    time.sleep(0.5)  # an observer gets only the newest value
                with time_limit():
                    for future in futures:
                        future.result(TIMEOUT)
        finally:  # so that the watchers end even after a failure
            store.put("frozen/k", "end")
            leadership.proclaim("end")
    first_value, *_, last_value = queues.pop(observe_election).queue
    assert (first_value, last_value) == ("before", "end")
    for values in queues.values():
        assert list(values.queue) == ["before", "frozen", "end"]


def test_isolated_node_rejects_watch_of_c_client(remote: RemoteCluster) -> None:
    """Call as rpcgen's client stubs do: poll one node once, with the default deadline."""
    leader, _ = leader_first(remote)
    isolated, *others = [*remote.others(leader), leader]
    with connect(f"tcp://{remote.nodes[isolated].server}", timeout=TIMEOUT) as connection:
        remote.network.split([isolated], others)
        with time_limit():
            # There is no such revision yet, so the node has to wait for it.
            reply = Calls(kv.KV_V1, connection).KV_WATCH(
                arguments("KV_WATCH", position=kv.kv_watch_position(revision=10**9, offset=0))
            )
            assert reply.result.code == kv.KV_NO_QUORUM


def test_lease_is_renewed_without_reaching_leader(remote: RemoteCluster) -> None:
    leader, servers = leader_first(remote)
    with kvstore.connect(servers, timeout=TIMEOUT) as store, store.lease(5.0) as lease:
        store.put("alive", "yes", lease=lease.id)
        hide_from_clients(remote, leader)
        time.sleep(8.0)  # longer than the lease's TTL
        assert not lease.lost
        assert store.get("alive") is not None


def test_registration_returns_after_outage_but_lock_stays_lost(
    remote: RemoteCluster,
) -> None:
    leader, servers = leader_first(remote)
    losses: list[str] = []
    with (
        kvstore.connect(servers, timeout=TIMEOUT) as store,
        store.register("services/me", "here", ttl=2.0),
        store.lock("mine", ttl=2.0, on_lost=lambda: losses.append("lost")) as lock,
    ):
        first = store.get("services/me")
        remote.network.split([CLIENT_HOST], [leader, *remote.others(leader)])
        assert within(TIMEOUT, lambda: losses == ["lost"])
        # Wait until the leases have expired in the cluster too.
        with (
            thread_on(remote.network.hosts[leader]),
            kvstore.connect(servers, timeout=TIMEOUT) as witness,
        ):
            assert within(TIMEOUT, lambda: witness.get("services/me") is None)
            assert within(TIMEOUT, lambda: witness.election("mine").leader() is None)
        remote.network.heal()
        assert within(TIMEOUT, lambda: store.get("services/me") not in {None, first})
        assert store.get("services/me").value == b"here"
        assert lock.lost
        assert store.election("mine").leader() is None
    assert losses == ["lost"]


def test_lock_is_acquired_after_leader_is_isolated(
    remote: RemoteCluster,
) -> None:
    leader, servers = leader_first(remote)
    others = remote.others(leader)
    acquired_at: list[float] = []

    def wait() -> None:
        with (
            kvstore.connect(servers, timeout=TIMEOUT) as store,
            store.lock("reports", wait=TIMEOUT),
        ):
            acquired_at.append(time.monotonic())

    with kvstore.connect(remote.servers_of(others), timeout=TIMEOUT) as store:
        with store.lock("reports"):
            waiter = Thread(target=wait)
            waiter.start()
            time.sleep(0.5)  # until the thread is waiting for the lock
            remote.network.split([leader], others)
        released_at = time.monotonic()
        waiter.join()
    assert acquired_at[0] - released_at < TIME_LIMIT


def test_status_commands_work_without_reaching_leader(remote: RemoteCluster) -> None:
    leader, servers = leader_first(remote)
    assert kvctl("put", "k", "v", server=servers).returncode == ExitCode.SUCCESS
    hide_from_clients(remote, leader)

    def run_in_time(words: str) -> CompletedProcess:
        with time_limit():
            return kvctl(*words.split(), server=servers)

    for words, code in (
        ("member list", ExitCode.SUCCESS),
        ("status", ExitCode.UNAVAILABLE),  # one node does not reply
        ("health", ExitCode.UNAVAILABLE),
        ("get k", ExitCode.SUCCESS),
    ):
        command = partial(run_in_time, words)
        result = run_until_exit_code(code, command) if words == "health" else command()
        assert (result.returncode, bool(result.stdout)) == (code, True), result
