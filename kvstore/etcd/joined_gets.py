"""Gets that arrive at the same time, joined in one transaction of etcd.

With 100 callers at a time, separate reads would take five times as long.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Final, NamedTuple

from kvstore._generated import etcd_pb2 as pb
from kvstore.etcd.client import READ_TXN
from kvstore.mvcc.command_results import RequestError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

MAX_JOINED: Final = 100
"""Maximum number of gets in a transaction. By default, etcd allows 128 operations."""


class JoinedGet(NamedTuple):
    """A get. `callback` receives the reply or the error."""

    key: bytes
    deadline: float
    callback: Callable[[pb.RangeResponse | RequestError], None]


class JoinedGets:
    """The pending gets. Those that arrive during a transaction wait for the next one.

    `call` sends a transaction to etcd.
    """

    def __init__(self, call: Callable[..., Awaitable[pb.TxnResponse]]) -> None:
        self._call = call
        self._pending: list[JoinedGet] = []
        self.task: asyncio.Task[None] | None = None

    def add(self, get: JoinedGet) -> None:
        """Read the newest value of a key."""
        self._pending.append(get)
        if self.task is None or self.task.done():
            self.task = asyncio.get_running_loop().create_task(self._run())

    async def _run(self) -> None:
        while gets := self._pending[:MAX_JOINED]:
            del self._pending[:MAX_JOINED]
            keys = dict.fromkeys(get.key for get in gets)  # each once, as its value may be large
            ranges = [pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in keys]
            deadline = max(get.deadline for get in gets)
            try:
                reply = await self._call(READ_TXN, pb.TxnRequest(success=ranges), deadline)
            except RequestError as error:
                for get in gets:
                    get.callback(error)
            else:
                responses = dict(zip(keys, reply.responses, strict=True))
                for get in gets:
                    get.callback(responses[get.key].response_range)
