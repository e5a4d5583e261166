"""Downloads of snapshots with lost replies, wrong offsets and failures."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvstore._generated import admin, kv
from kvstore.kvd.engine.admin_snapshots import AdminSnapshots
from kvstore.kvd.engine.errors import NodeError

FULL_REPLY = bytes(admin.ADMIN_CHUNK_MAX // 2)


class Download:
    """An open snapshot and its content, which is `FULL_REPLY` and then the result of `tail`."""

    def __init__(self) -> None:
        self.tail: asyncio.Future[bytes] = asyncio.Future()
        self.release_count = 0
        self.snapshots = AdminSnapshots()
        self.id = self.snapshots.start(lambda: self)

    async def pieces(self) -> AsyncIterator[bytes]:
        yield FULL_REPLY
        yield await self.tail

    def release(self) -> None:
        self.release_count += 1

    async def read(self, offset: int) -> admin.admin_snapshot_ok:
        return await self.snapshots.read(self.id, offset, lambda: False)

    async def start_last_read(self) -> asyncio.Task[admin.admin_snapshot_ok]:
        """Return a read that waits for `tail`."""
        await self.read(0)
        task = asyncio.create_task(self.read(len(FULL_REPLY)))
        await asyncio.sleep(0)
        return task

    async def expect_error(self, offset: int, code: int, message: str) -> None:
        with pytest.raises(NodeError, match=message) as caught:
            await self.read(offset)
        assert caught.value.code == code


async def test_lost_reply_is_sent_again() -> None:
    download = Download()
    download.tail.set_result(b"end")
    for offset, data, last in (0, FULL_REPLY, False), (len(FULL_REPLY), b"end", True):
        expected = admin.admin_snapshot_ok(
            snapshot_id=download.id, offset=offset, data=data, last=last
        )
        assert [await download.read(offset) for _ in range(2)] == [expected] * 2


async def test_wrong_offset_is_rejected() -> None:
    download, size = Download(), len(FULL_REPLY)
    download.tail.set_result(b"end")
    await download.expect_error(1, kv.KV_INVALID, "continues at byte 0, not 1")
    await download.read(0)
    await download.expect_error(1, kv.KV_INVALID, f"continues at byte {size}, not 1")
    assert (await download.read(size)).data == b"end"
    for offset in 0, size + 3:
        await download.expect_error(offset, kv.KV_INVALID, f"has ended at byte {size + 3}")


async def test_retry_is_busy_until_the_first_read_ends() -> None:
    download = Download()
    first = await download.start_last_read()
    await download.expect_error(len(FULL_REPLY), kv.KV_BUSY, "this snapshot")
    download.tail.set_result(b"end")
    assert await first == await download.read(len(FULL_REPLY))


@pytest.mark.parametrize("is_stopping", [False, True])
async def test_interrupted_read_ends_the_download(is_stopping: bool) -> None:
    """A retry would otherwise get a truncated snapshot that looks complete."""
    download = Download()
    read = await download.start_last_read()
    if is_stopping:
        download.snapshots.stop()
    read.cancel()
    await asyncio.wait([read])
    assert (read.cancelled(), download.release_count) == (True, 1)
    await download.expect_error(len(FULL_REPLY), kv.KV_INVALID, "start a new one")
