"""The log writer: a queue that batches appends, and the threads that write them to disk.

    Raft core ─► append ─► next_batch ─► write: Wal.append with its sync ─► on_written ─► callback

`LogQueue` combines pending appends into one batch where possible. It uses no thread and no event
loop: its owner takes one batch at a time, calls `write` in any thread, and reports the result with
`on_written`. `LogWriter` does this for a real disk. One thread writes batches, and another
preallocates the next segment. On a fast disk, a small write takes less time than switching threads,
so the event loop's thread writes small batches itself.

Nothing here reads the log, because the Raft core has all entries that it needs in memory.
"""

import asyncio
import logging
import os
import threading
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from time import monotonic
from typing import Final

import msgspec

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.histogram import BOUNDS, Histogram
from kvstore.kvd.raft.messages import payload_size
from kvstore.kvd.raft.output import Write
from kvstore.kvd.storage.errors import DiskFullError, StorageError
from kvstore.kvd.storage.stored_log import SnapshotPoint
from kvstore.kvd.storage.wal import Wal

log = logging.getLogger(__name__)

RETRY_SECONDS: Final = 0.1
"""Seconds before retrying a write to a full disk."""
_MAX_BATCH_BYTES: Final = 4 << 20
"""Maximum size of combined appends in bytes."""


class LogBatch(msgspec.Struct, frozen=True):
    """Appends that are written together, or another job on the log."""

    entries: Sequence[raft.entry] = ()
    hard_state: raft.hard_state | None = None
    snapshot: raft.snapshot_metadata | None = None
    job: Callable[[], None] | None = None
    callbacks: list[Callable[[Exception | None], None]] = msgspec.field(default_factory=list)


class LogQueue:
    """A log on disk that combines appends, so that they need fewer syncs.

    Implements `replica.interfaces.LogPort`, through which the replica writes its log.

    `start_batch` is called when `next_batch` has a batch, with True if another member is waiting
    for it. It is not called again until the result has been reported with `on_written`.
    """

    def __init__(self, wal: Wal, start_batch: Callable[[bool], None]) -> None:
        """Take ownership of the log. From now on, nothing else may append to it."""
        self._wal = wal
        self._start_next_batch = start_batch
        self._queue: deque[LogBatch] = deque()
        """Unfinished batches. The first one is being written, or will be written next."""
        self.is_suspended = False
        """True from `suspend` to `rewrite`."""
        self.is_ready_for_rewrite = False
        """True if the queue is suspended and no batch is being written."""
        self.disk_full_reason: str | None = None
        """The error while the disk is full, otherwise None."""

    @property
    def pending_bytes(self) -> int:
        """Number of data bytes that may not be written yet."""
        return sum(payload_size(batch.entries) for batch in self._queue)

    def append(self, write: Write, callback: Callable[[Exception | None], None]) -> None:
        """Add a write to the queue. `callback` is called when it is durable."""
        batch = LogBatch(write.entries, write.hard_state, write.snapshot, None, [callback])
        self._add(batch, write.is_awaited)

    def compact(self, point: SnapshotPoint, callback: Callable[[Exception | None], None]) -> None:
        """Remove the entries up to `point` from the disk, after earlier appends are written."""
        batch = LogBatch(job=partial(self._wal.compact, point), callbacks=[callback])
        self._add(batch, is_awaited=False)

    def suspend(self) -> int:
        """Stop reporting appends as written until `rewrite`, because log files are missing.

        Return the index of the first entry that is not written yet, or 0 if there is none.
        """
        self.is_suspended = True
        # Add an empty batch, so that `on_written` is called even if nothing else is pending.
        self._add(LogBatch(), is_awaited=False)
        return min((batch.entries[0].index for batch in self._queue if batch.entries), default=0)

    def rewrite(
        self, job: Callable[[], None], callback: Callable[[Exception | None], None]
    ) -> None:
        """Rewrite the log with `job`, then write all batches that were not reported as written.

        Call this only when `is_ready_for_rewrite` is True.
        """
        self.is_suspended = self.is_ready_for_rewrite = False
        self._queue.appendleft(LogBatch(job=job, callbacks=[callback]))
        self._start_next_batch(False)

    def next_batch(self) -> LogBatch:
        """Return all appends that can be written together now."""
        if len(self._queue) > 1:
            self._join_appends()
        return self._queue[0]

    def write(self, batch: LogBatch) -> None:
        """Write a batch to disk, in any thread. Retry after `DiskFullError`.

        Raises the errors of `Wal.append` and `Wal.compact`.
        """
        if batch.job is not None:
            batch.job()
            return
        snapshot = batch.snapshot  # received from the leader; it replaces the whole log
        restored = None if snapshot is None else SnapshotPoint(snapshot.index, snapshot.term)
        self._wal.append(batch.entries, batch.hard_state, restored=restored)

    def on_disk_full(self, reason: str) -> None:
        """Record that the disk is full. The write is being retried."""
        self.disk_full_reason = reason

    def on_written(self, batch: LogBatch, error: Exception | None) -> None:
        """Pass the result of a batch to its callbacks, and start the next batch."""
        self.disk_full_reason = None
        if self.is_suspended and error is None:
            self.is_ready_for_rewrite = True
            return  # the batch stays in the queue, and is written again after `rewrite`
        self._queue.popleft()
        if self._queue:
            self._start_next_batch(False)
        for callback in batch.callbacks:
            callback(error)

    def _add(self, batch: LogBatch, is_awaited: bool) -> None:
        self._queue.append(batch)
        if len(self._queue) == 1:
            self._start_next_batch(is_awaited)

    def _join_appends(self) -> None:
        """Combine the first append with the following ones if their entries are consecutive."""
        queue = self._queue
        batch = queue.popleft()
        size, entries, hard_state = payload_size(batch.entries), [*batch.entries], batch.hard_state
        while queue and not (batch.job or queue[0].job or queue[0].snapshot):
            next_entries = queue[0].entries
            size += payload_size(next_entries)
            if size > _MAX_BATCH_BYTES or (
                next_entries and entries and next_entries[0].index != entries[-1].index + 1
            ):
                break
            entries += next_entries
            hard_state = queue[0].hard_state or hard_state
            batch.callbacks.extend(queue.popleft().callbacks)
        queue.appendleft(LogBatch(entries, hard_state, batch.snapshot, batch.job, batch.callbacks))


_MAX_LOOP_WRITE_BYTES: Final = 64 << 10
"""Maximum number of data bytes that the event loop's thread writes itself."""
_MIN_RECORDED_WRITE: Final = 0.05
"""Writes longer than this many seconds are recorded in `_slow_writes`, to explain slow requests."""
_MIN_LOGGED_WRITE: Final = 1.0
"""Writes longer than this many seconds are logged: they delay changes and may cost leadership."""
_MAX_LEADER_WRITE: Final = 2.0
"""Seconds that a write may take on a leader. A slower node should not lead (see `slowness`)."""
_LEADER_RECOVERY: Final = 20.0
"""Seconds after the last write that exceeded `_MAX_LEADER_WRITE` until the node may lead again."""
_HANG_FACTOR: Final = 2
"""A write hangs once it takes this many times as long as the slowest recent one."""
_MAX_SLOW_WRITES: Final = 16
"""Number of slow writes that are remembered."""


class LogWriter(LogQueue):
    """The log on a real disk. It never blocks the event loop for more than a short write."""

    def __init__(
        self,
        wal: Wal,
        loop: asyncio.AbstractEventLoop,
        quick_sync: float = 0.0,
    ) -> None:
        """Take ownership of the log. Nothing else may append to it until `stop` has returned.

        The event loop's thread writes small batches itself while writes take at most `quick_sync`
        seconds.
        """
        super().__init__(wal, self._start_batch)
        self._loop = loop
        self._latency = FsyncLatency(quick_sync)
        self.times = Histogram()
        """Durations of all writes, including their syncs."""
        self._write_start: float | None = None
        """When the current write started, or its last attempt if the disk was full."""
        self._slow_writes: deque[tuple[float, float]] = deque(maxlen=_MAX_SLOW_WRITES)
        """The end time and duration of each slow write."""
        self._batches: SimpleQueue[LogBatch | None] = SimpleQueue()
        self._segment_needed = threading.Semaphore()
        self._stopping = threading.Event()
        # Daemon threads, so that they do not keep the process alive if it exits without `stop`. To
        # the log, that is the same as a crash.
        self._writer_thread = threading.Thread(
            target=self._run_writer, name="log-writer", daemon=True
        )
        self._segment_thread = threading.Thread(
            target=self._prepare_segments, name="log-preparer", daemon=True
        )

    def start(self) -> None:
        """Start both threads."""
        self._writer_thread.start()
        self._segment_thread.start()

    def stop(self) -> None:
        """Wait for the current write, and stop the threads. Blocks; callable from any thread."""
        self._stopping.set()
        self._batches.put(None)
        self._writer_thread.join()
        self._segment_needed.release()
        self._segment_thread.join()

    def longest_write(self, since: float) -> float:
        """Return the longest write duration in seconds after `since`, or 0.0 if none was slow.

        `since` is on the clock of `time.monotonic`.
        """
        return max(
            (seconds for end, seconds in tuple(self._slow_writes) if end > since), default=0.0
        )

    def slowness(self) -> str:
        """Return a description of how slow the disk is, or "" if it is fast enough for a leader."""
        if self.is_suspended:
            return "files of the log are missing; the node is rewriting it"
        now, start = monotonic(), self._write_start
        if start is not None and now - start > _MAX_LEADER_WRITE:
            return f"a write to the log has not ended for {now - start:.0f} s"
        seconds = self.longest_write(now - _LEADER_RECOVERY)
        return f"a write to the log took {seconds:.1f} s" if seconds > _MAX_LEADER_WRITE else ""

    def is_hung(self) -> bool:
        """Return True if the current write is too slow for a leader, and unusual for this disk.

        A disk that is always slow must not hang with each write. If all members had such disks,
        each leader would hand over to a member that happens to be between two writes.
        """
        start = self._write_start
        if start is None:
            return False
        usual_seconds = self.longest_write(start - _LEADER_RECOVERY)
        return monotonic() - start > max(_MAX_LEADER_WRITE, _HANG_FACTOR * usual_seconds)

    def _start_batch(self, is_awaited: bool) -> None:
        """Start writing the next batch."""
        # If the next segment is missing, a write may have to create it, which is slow.
        if not self._wal.wants_segment and self._latency.is_quick():
            if is_awaited:
                self._write_in_loop()
            else:
                # Write in the next loop iteration, so that pending messages are sent first.
                self._loop.call_soon(self._write_in_loop)
        else:
            self._batches.put(self.next_batch())

    def _write_in_loop(self) -> None:
        if self._stopping.is_set():
            return
        batch, previous_seconds = self.next_batch(), self.times.seconds
        if batch.job or batch.snapshot or payload_size(batch.entries) > _MAX_LOOP_WRITE_BYTES:
            self._batches.put(batch)
            return
        error = self._write(batch)
        if error is None:
            self._latency.record(self.times.seconds - previous_seconds)
        elif isinstance(error, DiskFullError):
            self.on_disk_full(str(error))
            self._batches.put(batch)  # the thread can wait for space
            return
        self.on_written(batch, error)
        if self._wal.wants_segment:
            self._segment_needed.release()

    def _write(self, batch: LogBatch) -> Exception | None:
        """Write a batch in any thread, and record the duration. Return the error, if any."""
        self._write_start = start = monotonic()
        try:
            self.write(batch)
        except Exception as error:  # noqa: BLE001 (the node must stop after any error)
            return error
        end = monotonic()
        seconds = end - start
        times = self.times  # only one thread writes at a time
        times.buckets[bisect_left(BOUNDS, seconds)] += 1
        times.seconds += seconds
        if seconds > _MIN_RECORDED_WRITE:
            self._slow_writes.append((end, seconds))
            if seconds > _MIN_LOGGED_WRITE:
                log.warning("the disk is slow: a write to the log took %.1f s", seconds)
                self._latency.avoid_event_loop()
        self._write_start = None
        return None

    # ------------------------------------------------------------------ in the other threads

    def _run_writer(self) -> None:
        while (batch := self._wait_for_batch()) is not None:
            while isinstance(error := self._write(batch), DiskFullError):
                # Other members may already have the entries, so they cannot be dropped.
                self._loop.call_soon_threadsafe(self.on_disk_full, str(error))
                if self._stopping.wait(RETRY_SECONDS):
                    return
            self._loop.call_soon_threadsafe(self.on_written, batch, error)
            if self._wal.wants_segment:
                self._segment_needed.release()

    def _wait_for_batch(self) -> LogBatch | None:
        """Wait for a batch. Meanwhile, log if a write in the event loop's thread hangs."""
        logged: float | None = None
        while True:
            try:
                return self._batches.get(timeout=_MAX_LEADER_WRITE)
            except Empty:
                start, slowness = self._write_start, self.slowness()
                if start is not None and start != logged and slowness:
                    logged = start
                    log.warning("this node is stalled because its disk hangs: %s", slowness)

    def _prepare_segments(self) -> None:
        while True:
            self._segment_needed.acquire()
            if self._stopping.is_set():
                return
            try:
                self._wal.prepare_segment()
            except StorageError:
                # The append that needs the segment will get the same error and report it.
                continue


_MIN_THREAD_WRITES: Final = 16
_MAX_THREAD_WRITES: Final = 4096
"""Bounds on the number of writes that go to the writer thread once the disk counts as slow."""
_SLOW_SCORE: Final = 3
"""Number of fast writes that offset a slow one. This allows a quarter of all writes to be slow."""
_MAX_SCORE: Final = 12
"""The score at which the disk counts as slow."""


class FsyncLatency:
    """Chooses the thread for the next write, based on the latency of recent writes.

    Disks stay fast or slow for a while, but a single slow write may be due to chance or to another
    process. While the disk is slow, writes go to the writer thread. After some of them, the event
    loop's thread tries a write again. If that one is slow too, the attempts back off exponentially,
    so that a slow disk rarely blocks the loop.

    Time spent waiting for a CPU does not count, because the writer thread would
    have waited, too. Measuring it has a cost, so this is done only after a recent slow write.
    """

    def __init__(self, max_seconds: float) -> None:
        """Count writes of up to `max_seconds` as fast. With 0, no write is fast."""
        self._max_seconds = max_seconds
        self._cpu_wait = 0.0
        """The result of `cpu_wait_seconds` before the current write."""
        self._score = 0
        """Each slow write adds `_SLOW_SCORE` to it, and each fast one subtracts 1."""
        self._thread_writes = 0
        """Number of writes left to send to the writer thread before the next attempt."""
        self._next_thread_writes = _MIN_THREAD_WRITES
        """The value for `_thread_writes` the next time that the disk counts as slow."""

    def is_quick(self) -> bool:
        """Return True if the next write is probably fast. Call this once for each write."""
        if self._thread_writes:
            self._thread_writes -= 1
            return False
        if self._score:
            self._cpu_wait = cpu_wait_seconds()
        return self._max_seconds > 0

    def avoid_event_loop(self) -> None:
        """Send the next writes to the writer thread, because the last one took very long.

        If another such write blocked the event loop, this node would miss heartbeats.
        """
        self._thread_writes = max(self._thread_writes, _MIN_THREAD_WRITES)

    def record(self, seconds: float) -> None:
        """Record the duration of a write, in the thread that called `is_quick` before it."""
        if self._score and seconds > self._max_seconds:
            seconds -= cpu_wait_seconds() - self._cpu_wait
        if seconds <= self._max_seconds:
            if self._score:
                self._score -= 1
            elif self._next_thread_writes > _MIN_THREAD_WRITES:
                self._next_thread_writes -= 1
            return
        self._score += _SLOW_SCORE
        if self._score >= _MAX_SCORE:
            self._score = _MAX_SCORE - _SLOW_SCORE  # at the next attempt, one slow write is enough
            self._thread_writes = self._next_thread_writes
            self._next_thread_writes = min(self._next_thread_writes * 2, _MAX_THREAD_WRITES)


_SCHEDSTAT: Final = Path("/proc/thread-self/schedstat")


def cpu_wait_seconds() -> float:
    """Return the total seconds this thread has spent waiting for a CPU, or 0.0 if unknown.

    This is the second number in the kernel's `schedstat` (Documentation/scheduler/sched-stats.rst).
    """
    try:
        descriptor = os.open(_SCHEDSTAT, os.O_RDONLY)
    except OSError:
        return 0.0
    try:
        return int(os.pread(descriptor, 64, 0).split()[1]) / 1e9
    finally:
        os.close(descriptor)
