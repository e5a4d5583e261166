"""Processes that read the shared memory of nodes on this host, and their results."""

import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Self

from kvstore.hotcache.layout import cache_key_prefix
from kvstore.hotcache.reader import SegmentReader
from kvstore.hotcache.segments import open_reader
from tests.faults.sampled_gets import UNBOUNDED, GetSample, from_file
from tests.kvstore.cluster import ENVIRONMENT, ROOT, Cluster
from tests.linearizability.checker import Call, Read, Swap, Write

TIMEOUT = 60.0
READER_MODULE = ("tests.faults.hot_key_reader",)
"""The module to run, and its first arguments."""


class ReaderProcess:
    """A process that reads shared memory until it is stopped."""

    def __init__(
        self, servers: str, path: Path, keys: Iterable[str], program: tuple[str, ...]
    ) -> None:
        self.path = path
        path.touch()
        self.process = subprocess.Popen(
            [sys.executable, "-m", *program, servers, str(path), path.name, *keys],
            stdin=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            env=ENVIRONMENT,
            cwd=ROOT,
        )

    def kill(self) -> str:
        """Kill the process in the middle of its work, and return its error output."""
        self.process.kill()
        return self.process.communicate(timeout=TIMEOUT)[1]

    def stop(self) -> str:
        """Let the process exit normally, and return its stderr."""
        self.process.send_signal(signal.SIGCONT)
        try:
            return self.process.communicate(timeout=TIMEOUT)[1]
        except subprocess.TimeoutExpired:
            return f"{self.path.name} hangs; {self.kill()}"


class LocalReaders:
    """Readers that run during a `with LocalReaders(servers, directory, keys) as readers:` block.

    There is one reader for each item of `servers`. If the item is a comma-separated list of
    addresses, its reader looks for the leader. `readers.processes` has the running processes, in
    the order of `servers`. After the block, `readers.errors` has the stderr of every process.
    """

    def __init__(
        self,
        servers: Iterable[str],
        directory: Path,
        keys: Iterable[str],
        program: tuple[str, ...] = READER_MODULE,
    ) -> None:
        self._servers = list(servers)
        self._directory = directory
        self.keys = list(keys)
        self._program = program
        self._paths: list[Path] = []
        self.processes: list[ReaderProcess] = []
        self.errors: list[str] = []

    def _start(self, index: int) -> ReaderProcess:
        path = self._directory / f"reader-{len(self._paths) + 1}"
        self._paths.append(path)
        return ReaderProcess(self._servers[index], path, self.keys, self._program)

    def __enter__(self) -> Self:
        self._directory.mkdir(parents=True)
        for index in range(len(self._servers)):
            self.processes.append(self._start(index))
        return self

    def __exit__(self, *_: object) -> None:
        self.errors += [process.stop() for process in self.processes]

    def replace(self, index: int) -> None:
        """Kill a reader, and start another one in its place."""
        self.errors.append(self.processes[index].kill())
        self.processes[index] = self._start(index)

    def samples(self) -> Iterator[GetSample]:
        """Yield all gets that were recorded so far."""
        for path in self._paths:
            yield from from_file(path)

    def calls(self, changes: Iterable[Call]) -> list[Call]:
        """Return the gets that must fit into one history with these changes of the same keys.

        A get that tolerates stale data may appear to take effect before it began, so its start is
        moved back by the allowed age. Gets with no age limit fit any order and are omitted. They
        are only checked for returning a value before it was written.
        """
        put_times = {
            call.action.value: call.start
            for call in changes
            if isinstance(call.action, Write | Swap)
        }
        calls = []
        for sample in self.samples():
            value = None if sample.value is None else sample.value.encode()
            assert value is None or put_times[value] < sample.end, f"{value!r} was never written"
            if sample.age < UNBOUNDED:
                calls.append(
                    Call(
                        sample.key.encode(),
                        Read(value),
                        sample.start - sample.age,
                        sample.end,
                    )
                )
        return calls


PREFIX = cache_key_prefix(b"")
"""The prefix that keys of the default namespace have in shared memory."""


@contextmanager
def open_segment(cluster: Cluster, node: int) -> Iterator[SegmentReader]:
    """Yield a reader of a node's shared memory."""
    reader = open_reader(cluster.nodes[node].properties()["cache_segment"])
    try:
        yield reader
    finally:
        reader.close()
