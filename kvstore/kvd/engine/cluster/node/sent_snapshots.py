"""The transfer of a snapshot to a follower.

The first chunk of a transfer is empty. The reply says whether the follower needs the snapshot, and
at which offset to resume if it already has part of it. After that, the number of chunks in flight
is limited, so that a slow follower is not overloaded. If a reply is missing or unexpected, the
sender waits for the other replies, and then requests the offset again.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from kvstore.kvd._generated import raft
from kvstore.kvd.engine.cluster.replica.interfaces import ChunkPort, DiskExecutor
from kvstore.kvd.storage.snapshots import CheckedFile

MAX_IN_FLIGHT: Final = 64
"""Maximum number of chunks that are in flight or being read."""
MAX_ATTEMPTS: Final = 20
"""Number of attempts without progress after which the transfer fails. The leader retries later."""
RETRY_NS: Final = 500_000_000
"""Pause after a missing or unexpected reply, in nanoseconds."""


class SnapshotSender:
    """The transfer of one file to one node. Times are in nanoseconds of the boot clock.

    `callback` is called once, with True if the node has the snapshot. It also gets an error if the
    file could not be read.
    """

    def __init__(
        self,
        message: raft.install_snapshot,
        file: CheckedFile,
        total: int,
        chunk_size: int,
        worker: DiskExecutor,
        network: ChunkPort,
        callback: Callable[[bool, Exception | None], None],
    ) -> None:
        """Schedule the transfer. `file` has `total` bytes, and `message` announces it."""
        self._id = message.snapshot.index
        self._message = message
        self._file = file
        self._total = total
        self._chunk_size = chunk_size
        self._worker = worker
        self._network = network
        self._callback = callback
        self._next_offset = self._in_flight = self._failures = self._now = 0
        self._highest_offset = -1
        """The highest offset in a reply so far, which shows the progress."""
        self._must_restart = self._is_stopped = False
        """`_must_restart` is True from a missing or unexpected reply until `_request_offset`."""
        self._retry_at: int | None = None
        worker.call_soon(self._request_offset)

    def tick(self, now: int) -> None:
        """Advance time, and retry if the pause is over."""
        self._now = now
        if self._retry_at is not None and now >= self._retry_at:
            self._retry_at = None
            self._request_offset()

    def stop(self) -> None:
        """Stop the transfer without calling `callback`."""
        self._is_stopped = True
        self._continue()

    def _request_offset(self) -> None:
        """Request the offset at which to continue."""
        if not self._is_stopped:
            self._must_restart = False
            self._in_flight += 1
            self._send(offset=0, next_offset=None, data=b"")

    def _send(self, offset: int, next_offset: int | None, data: bytes) -> None:
        """Send a chunk. The reply should contain `next_offset`, or any offset if that is None."""
        message = self._message
        chunk = raft.snapshot_chunk(message.from_, message, self._id, offset, self._total, data)
        self._network.send(message.to, chunk, partial(self._on_reply, next_offset))

    def _on_reply(self, next_offset: int | None, progress: raft.snapshot_progress | None) -> None:
        self._in_flight -= 1
        offset = -1 if progress is None else progress.offset
        if offset >= self._total:  # a higher offset means that the follower rejects the snapshot
            self._finish(has_snapshot=offset == self._total)
        elif next_offset is None and offset >= 0:
            self._next_offset = offset
        elif offset != next_offset:
            self._must_restart = True
        if offset > self._highest_offset:
            self._highest_offset, self._failures = offset, 0
        self._continue()

    def _continue(self) -> None:
        """Send more chunks. After a problem, wait for all replies before trying again."""
        if not (self._is_stopped or self._must_restart):
            while self._in_flight < MAX_IN_FLIGHT and self._next_offset < self._total:
                offset = self._next_offset
                self._next_offset = min(offset + self._chunk_size, self._total)
                self._in_flight += 1
                read = partial(self._file.read, offset, self._next_offset - offset)
                self._worker.run(read, partial(self._on_read, offset))
        elif self._in_flight:
            pass  # the last reply calls this method again
        elif self._is_stopped:
            self._file.close()
        elif self._failures >= MAX_ATTEMPTS:
            self._finish(has_snapshot=False)
        else:
            self._failures += 1
            self._retry_at = self._now + RETRY_NS

    def _on_read(self, offset: int, data: bytes | None, error: Exception | None) -> None:
        if data is None or self._is_stopped or self._must_restart:
            self._in_flight -= 1
            if data is None:
                self._finish(has_snapshot=False, error=error)
            self._continue()
        else:
            self._send(offset, offset + len(data), data)

    def _finish(self, *, has_snapshot: bool, error: Exception | None = None) -> None:
        if not self._is_stopped:
            self.stop()
            self._callback(has_snapshot, error)
