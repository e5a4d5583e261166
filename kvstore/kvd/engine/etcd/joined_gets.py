"""Gets that arrive at the same time, joined in one transaction of etcd.

With 100 callers at a time, separate reads would take five times as long.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from kvstore._generated import kv
from kvstore.kvd._generated import etcd_pb2 as pb
from kvstore.kvd.engine.etcd.client import READ_TXN
from kvstore.kvd.engine.etcd.errors import unexpected_error
from kvstore.kvd.mvcc.command_results import RequestError

MAX_JOINED: Final = 100
"""Maximum number of gets in a transaction. By default, etcd allows 128 operations."""

_LIMITED_TXN: Final = READ_TXN._replace(is_limited=True)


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
        max_gets = MAX_JOINED
        while gets := self._pending[:max_gets]:
            del self._pending[:max_gets]
            keys = dict.fromkeys(get.key for get in gets)  # each once, as its value may be large
            ranges = [pb.RequestOp(request_range=pb.RangeRequest(key=key)) for key in keys]
            deadline = max(get.deadline for get in gets)
            method = _LIMITED_TXN if len(keys) > 1 else READ_TXN
            try:
                reply = await self._call(method, pb.TxnRequest(success=ranges), deadline)
                responses = dict(zip(keys, reply.responses, strict=True))
            except RequestError as error:
                if error.code == kv.KV_TOO_LARGE and len(keys) > 1:
                    self._pending[:0], max_gets = gets, len(gets) // 2
                    continue
                for get in gets:
                    get.callback(error)
            except Exception as error:  # noqa: BLE001 (the callers wait for a reply)
                failure = unexpected_error(error)
                for get in gets:
                    get.callback(failure)
            else:
                max_gets += max_gets < MAX_JOINED  # the next values may be smaller
                for get in gets:
                    get.callback(responses[get.key].response_range)
