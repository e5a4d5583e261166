"""Which large messages are kept to pin the heap, and for how long."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")

PROGRAM = """
import socket, sys
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.wire.heap import pin_heap
from rpcgen_py.vxi11.rpc import CoreChannel

listener = socket.create_server(("127.0.0.1", 0))
channel = CoreChannel(f"tcp://127.0.0.1:{listener.getsockname()[1]}", 60)
message, other_data = (b"x" * (int(mebibytes) << 20) for mebibytes in sys.argv[1:])
before = sys.getrefcount(message)
for disconnect in lambda: ClientCore().disconnect("closed"), channel.close:
    pin_heap(message)
    print(sys.getrefcount(message) - before)
    disconnect()
    print(sys.getrefcount(message) - before)
"""


@pytest.mark.parametrize(
    ("message", "other_data", "is_pinned"), [(4, 50, 1), (8, 0, 0), (4, 128, 0)]
)
def test_small_process_pins_message_until_disconnect(message, other_data, is_pinned):
    command = [sys.executable, "-c", PROGRAM, str(message), str(other_data)]
    assert subprocess.check_output(command, text=True).split() == [str(is_pinned), "0"] * 2
