"""Locks that kvctl holds in a real cluster, when a holder or the leader is killed."""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from kvstore.kvctl.base.exit_codes import ExitCode
from tests.kvstore.cluster import Cluster, kvctl, started, within
from tests.support.environment.network_namespaces import command, first_line

TTL = 15
TIMEOUT = 60.0


class Holder:
    """A `kvctl lock` or `kvctl elect` process that waits for the lock and then holds it."""

    def __init__(self, cluster: Cluster, stack: ExitStack, *words: str) -> None:
        line = (command("kvctl"), f"--server={cluster.servers}", *words)
        self.process = stack.enter_context(started(*line))

    def wait_for_lock(self) -> int:
        """Wait until the process holds the lock, and return the fencing revision."""
        timer = threading.Timer(TIMEOUT, self.process.kill)
        timer.start()
        try:
            while not (line := first_line(self.process.stdout)).startswith("revision: "):
                assert line, self.process.communicate()
        finally:
            timer.cancel()
        return int(line.removeprefix("revision: "))

    def wait(self) -> tuple[int, str]:
        """Wait for the process to exit. Return its exit code and stderr."""
        errors = self.process.communicate(timeout=TIMEOUT)[1]
        return self.process.returncode, errors


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as exit_stack:
        yield exit_stack


def count_holders_and_waiters(cluster: Cluster, name: str) -> int:
    """Return the number of processes that hold a lock or wait for it."""
    result = kvctl("get", "--prefix", "--keys-only", f"__lock/{name}~", server=cluster.servers)
    return result.stdout.count(f"__lock/{name}~".encode())


def arguments(kind: str, name: str, value: str) -> list[str]:
    return [kind, f"--ttl={TTL}", name] + ([value] if kind == "elect" else [])


def exit_code_after(number: signal.Signals) -> int:
    """Return the exit code of a kvctl that has received a signal and cleaned up.

    After Ctrl-C, kvctl re-raises SIGINT, so that a calling shell script stops, too.
    """
    return -number if number is signal.SIGINT else 128 + number


@pytest.mark.deep
@pytest.mark.parametrize("kind", ["lock", "elect"])
def test_next_waiter_acquires_lock_when_holder_ends(
    cluster: Cluster, stack: ExitStack, kind: str
) -> None:
    name = f"ends-{kind}"
    ends = (signal.SIGKILL, signal.SIGTERM, signal.SIGINT)
    holders = []
    for index in range(len(ends) + 1):
        holders.append(Holder(cluster, stack, *arguments(kind, name, f"candidate {index}")))
        assert within(
            TIMEOUT, lambda index=index: count_holders_and_waiters(cluster, name) == index + 1
        )
    revision = holders[0].wait_for_lock()
    for index, (holder, end) in enumerate(zip(holders, ends, strict=False)):
        signal_time = time.monotonic()
        holder.process.send_signal(end)
        next_revision = holders[index + 1].wait_for_lock()
        duration = time.monotonic() - signal_time
        code, errors = holder.wait()
        assert next_revision > revision
        revision = next_revision
        assert errors == ""
        if end is signal.SIGKILL:
            assert duration > TTL / 2, "the lock was free before the lease expired"
        else:
            assert duration < TTL / 2, "kvctl did not release the lock when it ended"
            assert code == exit_code_after(end)


@pytest.mark.deep
def test_command_ends_before_its_lock_expires(cluster: Cluster, stack: ExitStack) -> None:
    isolated_node = cluster.followers()[0]
    other_servers = cluster.servers_of(cluster.others(isolated_node))
    ignore_sigterm = "trap 'echo SIGTERM' TERM; echo $$; while :; do sleep 0.05; done"
    line = ("lock", "--ttl=9", "cut-off", "sh", "-c", ignore_sigterm)
    node = cluster.nodes[isolated_node]
    holder = stack.enter_context(started(command("kvctl"), f"--server={node.server}", *line))
    pid = first_line(holder.stdout)
    with node.paused():
        check = ("sh", "-c", f"kill -0 {pid} && echo it still runs; echo acquired")
        next_holder = kvctl("lock", "cut-off", *check, server=other_servers)
        output, errors = holder.communicate(timeout=TIMEOUT)
    assert next_holder.stdout == b"acquired\n"
    assert output == "SIGTERM\n", "kvctl did not send SIGTERM before SIGKILL"
    assert "the lock was lost" in errors
    assert holder.returncode == ExitCode.FAILED


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGINT])
def test_waiting_process_stops_on_signal(
    cluster: Cluster, stack: ExitStack, end: signal.Signals
) -> None:
    name = f"waits-{end}"
    holder = Holder(cluster, stack, *arguments("lock", name, ""))
    holder.wait_for_lock()
    waiter = Holder(cluster, stack, *arguments("lock", name, ""))
    assert within(TIMEOUT, lambda: count_holders_and_waiters(cluster, name) == 2)
    waiter.process.send_signal(end)
    assert waiter.wait() == (exit_code_after(end), "")
    assert count_holders_and_waiters(cluster, name) == 1, "the waiter is still in the queue"
    assert holder.process.poll() is None


@pytest.mark.deep
def test_locks_survive_leader_crash(cluster: Cluster, stack: ExitStack) -> None:
    holder = Holder(cluster, stack, "lock", f"--ttl={TTL}", "survives")
    first = holder.wait_for_lock()
    waiter = Holder(cluster, stack, "lock", f"--ttl={TTL}", "survives")
    assert within(TIMEOUT, lambda: count_holders_and_waiters(cluster, "survives") == 2)
    leader = cluster.nodes[cluster.leader()]
    leader.kill()
    try:
        time.sleep(TTL + 3)  # both would lose their leases if the new leader did not renew them
        assert holder.process.poll() is None
        assert waiter.process.poll() is None
        holder.process.send_signal(signal.SIGTERM)
        assert holder.wait() == (128 + signal.SIGTERM, "")
        assert waiter.wait_for_lock() > first
    finally:
        leader.start()
