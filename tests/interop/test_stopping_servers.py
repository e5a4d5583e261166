"""Other implementations notice nothing of GOAWAY: they get their reply, and then the usual EOF."""

import asyncio
import subprocess
import sys
import time
from concurrent.futures import Future
from importlib.util import find_spec

import pytest

from sunrpc_calc._generated.calc import CALC_V1AsyncServer, CALC_V1Server
from tests.interop.c_programs import Endpoint, call
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    TCP,
    begin_stop,
    in_thread,
    new_server,
    serving,
    wait_until,
)
from tests.rpcgen_py.runtime.transport.service import HOLD, PROGRAM, VERSION

IGNORING_SIGPIPE = ["sh", "-c", 'trap "" PIPE; exec "$@"', "sh"]

VXI11_CLIENT = f"""
import socket, sys, warnings
warnings.simplefilter("ignore")
import xdrlib3
sys.modules["xdrlib"] = xdrlib3  # removed in Python 3.13
from vxi11 import rpc
client = rpc.RawTCPClient("127.0.0.1", {PROGRAM}, {VERSION}, int(sys.argv[1]))
client.packer, client.unpacker = rpc.Packer(), rpc.Unpacker(b"")
codecs = client.packer.pack_opaque, client.unpacker.unpack_opaque
for _ in range(2):
    try:
        print(client.make_call({HOLD.number}, b"x", *codecs))
        # Wait for the close, because the server may still answer a call that arrives before it.
        assert client.sock.recv(1, socket.MSG_PEEK) == b""
    except (EOFError, ConnectionError):
        print("closed")
"""


@pytest.mark.skipif(find_spec("vxi11") is None, reason="python-vxi11 is not installed")
@pytest.mark.parametrize("kind", ["threads", "threads deferred", "asyncio"])
def test_python_vxi11_gets_its_reply(kind):
    with serving(kind=kind) as (server, service, address):
        command = [sys.executable, "-c", VXI11_CLIENT, address.rpartition(":")[2]]
        with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as client:
            wait_until(lambda: service.held)
            stopping = begin_stop(server, address)
            time.sleep(0.05)  # an early GOAWAY would be on its way by now
            service.release_all()
            output, _ = client.communicate(timeout=STEP_TIMEOUT)
        stopping.result(STEP_TIMEOUT)
    assert (output.splitlines(), service.seen) == (["b'x'", "closed"], [b"x"])


@pytest.mark.parametrize("kind", ["threads", "asyncio"])
def test_libtirpc_gets_its_reply(c_builder, kind):
    class Blocking(CALC_V1Server):
        def ADD(self, arg, context):
            calls.append(arg)
            return result.result(STEP_TIMEOUT)

    class Async(CALC_V1AsyncServer):
        async def ADD(self, arg, context):
            calls.append(arg)
            return await asyncio.wrap_future(result)

    calls, result, program = [], Future(), c_builder.client("calc")
    lines = ["1 add 7 9", "1 add 1 1"]
    service = Blocking() if kind == "threads" else Async()
    with new_server(kind) as server:
        server.add(service)
        address = server.listen(TCP)
        server.start()
        endpoint = Endpoint("tcp", "127.0.0.1", address.port)
        client = in_thread(lambda: call(program, endpoint, lines, inside=IGNORING_SIGPIPE))
        wait_until(lambda: calls)
        stopping = begin_stop(server, str(address))
        time.sleep(0.05)  # an early GOAWAY would be on its way by now
        result.set_result(16)
        first, second = client.result(STEP_TIMEOUT)
        stopping.result(STEP_TIMEOUT)
    # The server may still answer the second call, if it arrives before the close.
    is_answered = second == "value 16"
    assert (first, len(calls)) == ("value 16", 1 + is_answered)
    assert is_answered or second.endswith(("Unable to send", "Unable to receive"))
