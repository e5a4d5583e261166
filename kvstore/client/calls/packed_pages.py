"""Pages whose items stay packed until the call for the next page has been sent.

Otherwise the node and the client would alternate: one would wait while the other encodes or
decodes a page. A reply has the position of the next page in front of its items for this purpose.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from kvstore._generated import kv
from kvstore.client.base.flow import StoreCall
from kvstore.client.results import RangePage
from kvstore.errors import ProtocolError
from rpcgen_py import Procedure
from rpcgen_py.errors import XdrError


class PackedItems(Sequence[kv.kv_item]):
    """The `count` items of a `packed` reply. Reading them may raise `ProtocolError`."""

    def __init__(self, packed: bytes, count: int) -> None:
        self._packed = packed
        self._count = count
        self._items: tuple[kv.kv_item, ...] | None = None

    def decode(self) -> None:
        """Decode the items now. Errors are raised later, when the user reads the items."""
        if self._items is None:
            with suppress(XdrError):
                reply: Any = kv.unpack_kv_range_reply(self._packed, 0, len(self._packed))[0]
                self._items, self._packed = reply.result.ok.items, b""

    def _decoded(self) -> tuple[kv.kv_item, ...]:
        self.decode()
        if self._items is None:
            raise ProtocolError("KV_RANGE: the items of the reply are not valid XDR")
        return self._items

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, index: Any) -> Any:
        return self._decoded()[index]

    def __iter__(self) -> Iterator[kv.kv_item]:
        return iter(self._decoded())


class _PackedReply(NamedTuple):
    """A `kv_range_reply` whose `result` lacks the `items`."""

    header: kv.kv_reply_header
    result: Any
    items: PackedItems


def _unpack_head(data: bytes, offset: int, end: int, limit: int) -> tuple[_PackedReply, int]:
    """Decode a reply as if it had no items. The offsets must match `kv_range_ok` in kv.x."""
    head = packed = b"" + data[offset:end]  # a copy, since the connection reuses its buffer
    _, at = kv.unpack_kv_reply_header(packed, 0, len(packed), limit)
    count = 0
    if int.from_bytes(packed[at : at + 4]) == kv.KV_OK:
        at += 24  # the code, `revision`, `more` and `next.revision`
        at += 4 + (int.from_bytes(packed[at : at + 4]) + 3 & -4) + 8  # `next.after` and `count`
        head, count = packed[:at] + bytes(4), int.from_bytes(packed[at : at + 4])
    reply, _ = kv.unpack_kv_range_reply(head, 0, len(head), limit)
    return _PackedReply(reply.header, reply.result, PackedItems(packed, count)), end


_PROCEDURE: Final[Procedure[..., Any]] = replace(kv.KV_V1.KV_RANGE, unpack_result=_unpack_head)


def _parse_page(reply: _PackedReply) -> RangePage:
    ok = reply.result.ok
    return RangePage(reply.items, ok.revision, ok.more, ok.next)


def keep_packed(call: StoreCall[RangePage], previous: Sequence[kv.kv_item]) -> StoreCall[RangePage]:
    """Return a call that leaves its own items packed, and decodes the `previous` ones meanwhile."""
    decode = previous.decode if isinstance(previous, PackedItems) else None
    return call._replace(procedure=_PROCEDURE, parse_reply=_parse_page, overlapped_work=decode)
