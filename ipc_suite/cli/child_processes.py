"""Helpers that run child processes for the demo and benchmark commands.

`measure_stream` and `measure_round_trips` measure how fast messages pass from one process to
another. `measure_stream` also checks that all arrive in order.
"""

import os
import signal
import socket
from array import array
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from ctypes import Structure, c_double, c_uint64
from dataclasses import dataclass
from multiprocessing import connection, get_context
from multiprocessing.sharedctypes import RawValue
from time import monotonic, perf_counter, sleep
from typing import Final

from ipc_suite.base.named_object import clean
from ipc_suite.errors import IpcError
from ipc_suite.memory.ring import RingReceiver, RingSender
from ipc_suite.processes.pipelines import set_parent_death_signal

_INTERRUPTS: Final = {signal.SIGINT, signal.SIGTERM}


@contextmanager
def scratch_name(command: str) -> Iterator[str]:
    """Yield a name or prefix for this run's objects. Close them before the block ends.

    They are then removed with their data. If the run is killed, the next one removes them.
    """
    prefix = f"ipc_suite-{command}-"  # must not match the names of the user's own objects
    clean(f"{prefix}*", persistent=True)
    try:
        yield f"{prefix}{os.getpid()}"
    finally:
        clean(f"{prefix}*", persistent=True)


def run_processes(
    tasks: Sequence[Callable[[], None]],
    on_poll: Callable[[], None] = lambda: None,
    *,
    stop_on_failure: bool = False,
) -> list[int]:
    """Run each of `tasks` in its own process, and call `on_poll` about ten times a second.

    Return the exit codes, which are negative for signals. The children never outlive this process,
    even if it is killed. With `stop_on_failure`, all of them are killed as soon as one fails.
    """
    context = get_context("fork")
    children = [context.Process(target=_run_child, args=(task, os.getpid())) for task in tasks]
    try:
        # Ctrl-C reaches all processes. The children ignore it, and this process stops them. Block
        # the signal until all have started, so that none is left behind.
        signal.pthread_sigmask(signal.SIG_BLOCK, _INTERRUPTS)
        for child in children:
            child.start()
        signal.pthread_sigmask(signal.SIG_UNBLOCK, _INTERRUPTS)
        running = {child.sentinel for child in children}
        while running and not (stop_on_failure and any(child.exitcode for child in children)):
            running -= {*connection.wait(running, timeout=0.1)}
            on_poll()
    finally:
        for child in children:
            if child.pid is not None:
                child.kill()
                child.join()
    return [child.exitcode or 0 for child in children]


def _run_child(task: Callable[[], None], parent: int) -> None:
    set_parent_death_signal(signal.SIGKILL)
    if os.getppid() != parent:  # the parent died before the call above
        os._exit(1)
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, _INTERRUPTS)
    task()


_DISTINCT_MESSAGES: Final = 4096
"""Number of distinct messages that the sender cycles through."""


@dataclass(frozen=True, slots=True)
class OneWayConnection:
    """A connection from one process to another.

    Each process opens its end in a `with` block, which yields the send or receive function.
    """

    sender: Callable[[], AbstractContextManager[Callable[[bytes], object]]]
    receiver: Callable[[], AbstractContextManager[Callable[[], bytes]]]


@dataclass(frozen=True, slots=True)
class StreamResult:
    """The number of messages received, the time taken, and the number of mismatches."""

    messages: int
    seconds: float
    wrong: int

    @property
    def rate(self) -> float:
        """The number of messages per second."""
        return self.messages / self.seconds if self.seconds else 0


class _MessageCounts(Structure):
    _fields_ = (("passed", c_uint64), ("wrong", c_uint64), ("start", c_double), ("end", c_double))


class RoundTrips(Structure):
    """Round-trip times of messages, in seconds."""

    _fields_ = (("average", c_double), ("median", c_double), ("p99", c_double))


def measure_stream(
    connection: OneWayConnection,
    size: int,
    messages: int,
    seconds: float,
    show: Callable[[str], None],
) -> StreamResult:
    """Send up to `messages` messages for up to `seconds`, and verify each. `size` must be >= 8.

    `show` is called periodically with the number of messages received so far.
    """
    counts = RawValue(_MessageCounts)
    distinct_messages = [
        number.to_bytes(8, "little").ljust(size, b".") for number in range(_DISTINCT_MESSAGES)
    ]
    end_marker = b"\xff" * size

    def send() -> None:
        with connection.sender() as put:
            counts.start = perf_counter()
            deadline = monotonic() + seconds
            for begin in range(0, messages, _DISTINCT_MESSAGES):
                for message in distinct_messages[: messages - begin]:
                    put(message)
                if monotonic() > deadline:
                    break
            put(end_marker)
            _wait_for_receiver(counts)

    def receive() -> None:
        with connection.receiver() as get:
            while True:
                for number, expected in enumerate(distinct_messages):
                    message = get()
                    if message != expected:
                        if message == end_marker:
                            counts.end = perf_counter()
                            counts.passed += number
                            return
                        counts.wrong += 1
                counts.passed += _DISTINCT_MESSAGES

    _pass_messages([receive, send], lambda: show(f"{counts.passed:,} messages"))
    return StreamResult(counts.passed, counts.end - counts.start, counts.wrong)


def _wait_for_receiver(counts: _MessageCounts) -> None:
    """Wait until all messages have arrived.

    If the sender closed its end earlier, a receiver that opens its end late would get nothing.
    """
    while not counts.end:
        sleep(0.001)


def measure_round_trips(
    requests: OneWayConnection, replies: OneWayConnection, size: int, messages: int, seconds: float
) -> RoundTrips:
    """Send up to `messages` messages for up to `seconds`, and wait until each one comes back."""
    times = RawValue(RoundTrips)
    end_marker = b"\xff" * size

    def send_requests() -> None:
        round_trips = array("d")
        message = bytes(size)
        with requests.sender() as put, replies.receiver() as get:
            put(message)  # not measured, as the other process may not have started yet
            get()
            now = perf_counter()
            deadline = now + seconds
            while len(round_trips) < messages and now < deadline:
                start = now
                put(message)
                get()
                now = perf_counter()
                round_trips.append(now - start)
            put(end_marker)
        times.average = sum(round_trips) / len(round_trips)
        ordered = sorted(round_trips)
        times.median = ordered[len(round_trips) // 2]
        times.p99 = ordered[len(round_trips) * 99 // 100]

    def send_replies() -> None:
        with requests.receiver() as get, replies.sender() as put:
            while (message := get()) != end_marker:
                put(message)

    _pass_messages([send_replies, send_requests])
    return times


def _pass_messages(
    tasks: list[Callable[[], None]], on_poll: Callable[[], None] = lambda: None
) -> None:
    if any(run_processes(tasks, on_poll, stop_on_failure=True)):
        raise IpcError("a process that passes messages has failed")


def ring(name: str, size: int) -> OneWayConnection:
    """Return a ring with a buffer of `size` bytes."""

    @contextmanager
    def sender() -> Iterator[Callable[[bytes], object]]:
        with RingSender(name, size) as end:
            yield end.send

    @contextmanager
    def receiver() -> Iterator[Callable[[], bytes]]:
        with RingReceiver(name, size) as end:
            yield end.receive

    return OneWayConnection(sender, receiver)


def pipe(size: int) -> OneWayConnection:
    """Return a pipe for messages of `size` bytes, which have to fit into PIPE_BUF."""
    reader, writer = os.pipe()
    return from_functions(lambda message: os.write(writer, message), lambda: os.read(reader, size))


def unix_socket(size: int) -> OneWayConnection:
    """Return a Unix stream socket for messages of `size` bytes."""
    sender, receiver = socket.socketpair()
    return from_functions(sender.sendall, lambda: receiver.recv(size, socket.MSG_WAITALL))


def from_functions(put: Callable[[bytes], object], get: Callable[[], bytes]) -> OneWayConnection:
    """Return a connection whose ends are open already."""
    return OneWayConnection(lambda: nullcontext(put), lambda: nullcontext(get))
