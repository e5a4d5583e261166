"""The invariants of `ClientProtocol`, on a transport that only records the writes."""

import asyncio
from itertools import product
from unittest.mock import Mock

from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.transport.client.aio.protocol import ClientProtocol
from tests.rpcgen_py.runtime.transport.service import ECHO


def new_protocol(written: bytearray) -> ClientProtocol:
    protocol = ClientProtocol(ClientCore(), 1000, lambda: None, lambda *_: None)
    protocol.connection_made(Mock(is_closing=lambda: False, write=written.extend))
    return protocol


async def test_messages_leave_in_order_and_are_marked_sent() -> None:
    for steps in product(("call", "one-way", "pause", "yield"), repeat=4):
        written, expected, calls = bytearray(), bytearray(), []
        protocol = new_protocol(written)
        for step in steps:
            if step == "call":
                calls.append(protocol.core.start_call(ECHO, b""))
                protocol.post(calls[-1])
                expected += calls[-1].message
            elif step == "one-way":
                _, message = protocol.core.encode(ECHO, b"")
                protocol.send(message)
                expected += message
            elif step == "pause":
                protocol.writing_paused = not protocol.writing_paused
            else:
                await asyncio.sleep(0)
            assert all(call.sent == (call.message in written) for call in calls), steps
        await asyncio.sleep(0)
        assert written == expected, steps


async def test_received_data_outlives_shared_buffer() -> None:
    protocol = new_protocol(bytearray())
    protocol.core = core = Mock()
    for payload in (b"1111", b"2222"):
        protocol.get_buffer(-1)[:8] = b"\x80\0\0\4" + payload
        protocol.buffer_updated(8)
    data, start, end = core.receive.call_args_list[0].args
    assert data[start:end] == b"1111"
