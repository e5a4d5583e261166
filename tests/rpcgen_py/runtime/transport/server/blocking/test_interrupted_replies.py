"""Ctrl-C in the thread that completes a handler's future, and so sends its reply."""

from contextlib import suppress
from functools import partial
from itertools import count

from rpcgen_py import connect
from rpcgen_py.errors import ConnectionLostError
from rpcgen_py.runtime.transport.server.blocking import stream
from tests.rpcgen_py.runtime.transport.harness import STEP_TIMEOUT, invoke, serving
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD
from tests.support.processes.breakpoints import run_with_breakpoints


def press_ctrl_c() -> None:
    raise KeyboardInterrupt


def test_interrupted_late_reply_does_not_block_connection() -> None:
    with serving() as (server, service, address):
        service.defer_replies()
        for step in count():
            with connect(address, timeout=STEP_TIMEOUT) as client:
                client.submit(HOLD, b"late")
                invoke(client, ECHO)  # calls run in order, so the future now has its callback
                reply = partial(service.futures.pop().set_result, b"late")
                with suppress(KeyboardInterrupt):
                    run_with_breakpoints(
                        reply, {step: press_ctrl_c}, code=stream.__file__, kind="handler"
                    )
                    break
                with suppress(ConnectionLostError):
                    assert invoke(client, ECHO, b"next") == b"next"
        assert step > 10
        server.stop(grace=0)
