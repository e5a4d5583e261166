"""Clients that increment one counter, and a check that each increment was applied exactly once."""

import time
from collections import Counter
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

import kvstore
from kvstore.errors import KvError
from tests.faults.clients import CALL_INTERVAL, TIMEOUT, SteppingWorker, wait_for_steps
from tests.kvstore.cluster import Server, within
from tests.kvstore.contract.clients.proxy import Proxy
from tests.support.environment.ports import free_ports


class Increment(NamedTuple):
    """An acknowledged increment: its result, and when the call began and ended."""

    result: int
    start: float
    end: float


class CounterClient(SteppingWorker):
    """A client that keeps calling `increment` on `key`."""

    def __init__(self, servers: str, name: str, key: str) -> None:
        super().__init__(servers, name)
        self.key = key
        self.increments: list[Increment] = []

    def work(self) -> None:
        with kvstore.connect(self._servers, timeout=TIMEOUT) as store:
            while not self._stopped.wait(CALL_INTERVAL):
                start = time.monotonic()
                try:
                    count = store.increment(self.key)
                except KvError as error:
                    self.errors.append(error)
                else:
                    self.increments.append(Increment(count, start, time.monotonic()))
                    self.steps += 1


def increment_with_lost_reply(server: str, rival: CounterClient) -> CounterClient:
    """Run a client that must retry an increment after `rival` has made others, and return it.

    A crash causes such a retry only if it comes between a commit and its reply, which takes luck.
    """

    def wait_for_rival() -> None:
        steps = rival.steps
        within(TIMEOUT, lambda: rival.steps > steps + 1)

    # A follower would redirect the client to the leader, around the proxy.
    leader = within(TIMEOUT, lambda: Server(server).status().leader.address)
    proxy = Proxy(f"127.0.0.1:{free_ports(1)[0]}", leader, {})
    try:
        proxy.intercept("KV_INCREMENT", wait_for_rival, lose="reply")
        with CounterClient(proxy.address, f"{rival.key}/retrying", rival.key) as client:
            wait_for_steps(client)
    finally:
        proxy.stop()
    return client


def check_counter(clients: Sequence[CounterClient], final_count: int) -> None:
    """Raise `AssertionError` if an increment was lost, applied twice, or got a wrong result.

    A call that failed with an unknown outcome may have been applied, but only once.
    """
    increments = sorted(increment for client in clients for increment in client.increments)
    results = Counter(increment.result for increment in increments)
    duplicates = [count for count, calls in results.items() if calls > 1]
    assert not duplicates, f"several increments returned {duplicates}"
    unknown = sum(error.may_have_executed for client in clients for error in client.errors)
    assert len(increments) <= final_count <= len(increments) + unknown, (
        f"the counter is {final_count} after {len(increments)} acknowledged increments, and "
        f"{unknown} with an unknown outcome"
    )
    assert all(1 <= count <= final_count for count in results), f"a result exceeds {final_count}"
    for lower, higher in pairwise(increments):
        assert lower.start <= higher.end, f"the counter went back from {higher} to {lower}"
