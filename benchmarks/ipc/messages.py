"""The ring and RPC over it, compared with other ways to carry small messages between processes.

For messages in one direction, the result is the CPU time of the busier process, as the other one
waits for it. For round trips, it is wall time, since a ring polls while it waits, and a socket does
not.
"""

import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from multiprocessing import get_context
from multiprocessing.sharedctypes import RawValue

from benchmarks.interleave import measure_time, take_turns
from benchmarks.ipc.comparison import CPU, WALL, Comparison, compare, is_installed, run_together
from ipc_suite.benchmark.comparison import benchmark_session
from ipc_suite.benchmark.transports import RpcTransport
from ipc_suite.cli.child_processes import OneWayConnection, measure_round_trips, ring, unix_socket

SIZE = 64
"""Bytes of a message."""
BUFFER = 1 << 20
"""Bytes of the buffer of a ring or queue."""
SOCKET = "Unix stream socket"
PAUSES = {"back to back": 0.0, "200 µs between calls": 200e-6}
"""Seconds between calls."""


def run(name: str, *, quick: bool) -> list[Comparison]:
    """Measure all ways. `name` is for the objects in shared memory."""
    return [*one_way(name, quick=quick), *both_ways(name, quick=quick), *rpc(quick=quick)]


def one_way(name: str, *, quick: bool) -> list[Comparison]:
    """Send many messages to another process."""
    messages = 1_000 if quick else 20_000
    message = bytes(SIZE)

    def measure(create: Callable[[], OneWayConnection]) -> float:
        connection = create()
        is_open = RawValue("b", 0)

        def send() -> float:
            with connection.sender() as put:
                # If the sender closed the ring before a receiver opened it, the messages would be
                # lost.
                while not is_open.value:
                    time.sleep(0.001)
                start = time.process_time()
                for _ in range(messages):
                    put(message)
            # Closing a queue sends its remaining messages, which is part of the work.
            return (time.process_time() - start) / messages

        def receive() -> float:
            with connection.receiver() as get:
                is_open.value = 1
                return measure_time(get, messages, time.process_time)

        return max(run_together([receive, send]))

    connections: dict[str, Callable[[], OneWayConnection]] = {
        "ours": lambda: ring(name, BUFFER),
        SOCKET: lambda: unix_socket(SIZE),
        "multiprocessing.Queue": queue,
    }
    if is_installed("faster_fifo"):
        connections["faster-fifo"] = fast_queue
    times = take_turns(
        {peer: partial(measure, create) for peer, create in connections.items()}, quick=quick
    )
    peers = [SOCKET, "multiprocessing.Queue", "faster-fifo"]
    return compare(f"ring, {SIZE}-byte messages", CPU, times, peers)


def both_ways(name: str, *, quick: bool) -> list[Comparison]:
    """Send a message to another process and wait until it comes back."""
    trips = 100 if quick else 10_000

    def measure(create: Callable[[int], OneWayConnection]) -> float:
        requests, replies = create(1), create(2)
        # This stops after `trips` round trips, or after a second.
        median: float = measure_round_trips(requests, replies, SIZE, trips, seconds=1.0).median
        return median

    times = take_turns(
        {
            "ours": partial(measure, lambda number: ring(f"{name}-{number}", BUFFER)),
            SOCKET: partial(measure, lambda _: unix_socket(SIZE)),
        },
        quick=quick,
    )
    return compare("two rings, request and reply", WALL, times, [SOCKET])


def rpc(*, quick: bool) -> list[Comparison]:
    """Call a procedure that returns its argument."""
    calls = 50 if quick else 2_000
    message = b"E".ljust(SIZE, b"x")  # "E" asks the benchmark's server for an echo

    def measure(transport: str, pause: float) -> float:
        durations = []
        with (
            # The rank is only for comparisons of several transports.
            benchmark_session(RpcTransport(transport, rank=1)) as session,
            session.connect() as channel,
        ):
            for _ in range(calls):
                if pause:
                    time.sleep(pause)
                start = time.perf_counter()
                channel.send(message)
                durations.append(time.perf_counter() - start)
                assert channel.receive() == message
        return statistics.median(durations)

    comparisons = []
    for name, pause in PAUSES.items():
        times = take_turns(
            {"ours": partial(measure, "shm", pause), SOCKET: partial(measure, "unix", pause)},
            quick=quick,
        )
        comparisons += compare(f"RPC over the ring, {name}", WALL, times, [SOCKET])
    return comparisons


def queue() -> OneWayConnection:
    """Return a `multiprocessing.Queue`, which sends messages in a thread."""
    shared = get_context("fork").Queue()

    @contextmanager
    def sender() -> Iterator[Callable[[bytes], object]]:
        yield shared.put
        shared.close()
        shared.join_thread()

    @contextmanager
    def receiver() -> Iterator[Callable[[], bytes]]:
        yield shared.get

    return OneWayConnection(sender, receiver)


def fast_queue() -> OneWayConnection:
    """Return a queue of faster-fifo, which is written in C++. It is read one message at a time."""
    import faster_fifo

    shared = faster_fifo.Queue(BUFFER)

    @contextmanager
    def sender() -> Iterator[Callable[[bytes], object]]:
        yield shared.put

    @contextmanager
    def receiver() -> Iterator[Callable[[], bytes]]:
        yield shared.get

    return OneWayConnection(sender, receiver)
