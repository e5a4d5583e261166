"""Snapshots that operators download in chunks, while the underlying state stays frozen."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Final, Protocol

from kvstore._generated import admin, kv
from kvstore.kvd.engine.errors import NodeError, busy_error

_MAX_SNAPSHOTS: Final = 2
"""Maximum number of open snapshots. Each delays the compaction of the revisions in it."""

_IDLE_TIMEOUT: Final = 60.0
"""Seconds of inactivity before a snapshot is released."""

_REPLY_SIZE: Final = admin.ADMIN_CHUNK_MAX // 2
"""Approximate size in bytes of the data in a reply, which joins several small pieces."""


class SnapshotContent(Protocol):
    """The content of a snapshot, which can be read once."""

    def pieces(self) -> AsyncIterator[bytes]:
        """Yield the content in small pieces, and let other tasks run in between."""

    def release(self) -> None:
        """Release the state."""


class _OpenSnapshot:
    """A snapshot that is being read. It keeps the last reply, in case the caller missed it."""

    def __init__(self, content: SnapshotContent, on_idle: Callable[[], None]) -> None:
        self.content = content
        self.pieces = content.pieces()
        self.last_reply: admin.admin_snapshot_ok | None = None
        self.is_reading = False
        self.has_reader_left: Callable[[], bool] = lambda: False
        self._on_idle = on_idle
        self._timer = asyncio.get_running_loop().call_later(_IDLE_TIMEOUT, on_idle)

    def restart_timer(self) -> None:
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(_IDLE_TIMEOUT, self._on_idle)

    def close(self) -> None:
        self._timer.cancel()
        self.content.release()


class AdminSnapshots:
    """All open snapshots of a node."""

    def __init__(self) -> None:
        self._snapshots: dict[int, _OpenSnapshot] = {}

    def stop(self) -> None:
        """Release all snapshots."""
        for snapshot_id in tuple(self._snapshots):
            self._release(snapshot_id)

    def start(self, freeze: Callable[[], SnapshotContent]) -> int:
        """Open a snapshot of the state that `freeze` returns, and return its id.

        Raises `NodeError` (KV_BUSY) if too many are being downloaded.
        """
        for snapshot_id, snapshot in tuple(self._snapshots.items()):
            # A fully read snapshot is kept only in case of a retry, so evict it.
            if snapshot.last_reply is not None and snapshot.last_reply.last:
                self._release(snapshot_id)
        for snapshot_id, snapshot in tuple(self._snapshots.items()):
            # A reader that has disconnected may come back, so evict only if the room is needed.
            is_full = len(self._snapshots) >= _MAX_SNAPSHOTS
            if is_full and not snapshot.is_reading and snapshot.has_reader_left():
                self._release(snapshot_id)
        if len(self._snapshots) >= _MAX_SNAPSHOTS:
            text = (
                f"{_MAX_SNAPSHOTS} snapshots are already being downloaded from this node; try "
                f"again when one has ended, or has been idle for {_IDLE_TIMEOUT:.0f} s"
            )
            raise NodeError(kv.KV_BUSY, text, retry_after_ms=5000)
        snapshot_id = secrets.randbelow(2**63 - 1) + 1
        self._snapshots[snapshot_id] = _OpenSnapshot(freeze(), lambda: self._release(snapshot_id))
        return snapshot_id

    async def read(
        self, snapshot_id: int, offset: int, has_reader_left: Callable[[], bool]
    ) -> admin.admin_snapshot_ok:
        """Return the part of the content that starts at `offset`.

        `offset` is the end of the last reply, or its start if the caller did not receive it.
        `has_reader_left` tells whether the caller has disconnected since. Raises `NodeError`:
        KV_BUSY, KV_INVALID.
        """
        snapshot = self._snapshots.get(snapshot_id)
        if snapshot is None:
            text = "this snapshot transfer does not exist or has expired; start a new one"
            raise NodeError(kv.KV_INVALID, text)
        if snapshot.is_reading:
            raise busy_error("calls for this snapshot", retry_after_ms=100)
        snapshot.restart_timer()
        snapshot.has_reader_left = has_reader_left
        previous = snapshot.last_reply
        if previous is not None and offset == previous.offset:
            return previous
        expected = 0 if previous is None else previous.offset + len(previous.data)
        if previous is not None and previous.last:
            raise NodeError(kv.KV_INVALID, f"the snapshot has ended at byte {expected}")
        if offset != expected:
            text = f"the snapshot continues at byte {expected}, not {offset}"
            raise NodeError(kv.KV_INVALID, text)
        snapshot.is_reading = True
        try:
            snapshot.last_reply = reply = await self._read_reply(snapshot_id, snapshot, offset)
        except BaseException:
            self._release(snapshot_id)  # the pieces read so far are lost
            raise
        finally:
            snapshot.is_reading = False
        if reply.last:
            # Keep the last reply for a while, in case it is lost and the client retries.
            snapshot.content.release()
        return reply

    def _release(self, snapshot_id: int) -> None:
        snapshot = self._snapshots.pop(snapshot_id, None)
        if snapshot is not None:
            snapshot.close()

    async def _read_reply(
        self, snapshot_id: int, snapshot: _OpenSnapshot, offset: int
    ) -> admin.admin_snapshot_ok:
        parts: list[bytes] = []
        size = 0
        last = True
        async for piece in snapshot.pieces:
            parts.append(piece)
            size += len(piece)
            if size >= _REPLY_SIZE:
                last = False
                break
        return admin.admin_snapshot_ok(
            snapshot_id=snapshot_id, offset=offset, data=b"".join(parts), last=last
        )
