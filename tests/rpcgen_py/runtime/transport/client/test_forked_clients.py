"""Clients in a forked child, which must use nothing of its parent's."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

import pytest

from rpcgen_py import connect, connect_async
from rpcgen_py.errors import ConnectionClosedError
from sunrpc_calc._generated.calc import CALC_V1AsyncClient, operands
from tests.rpcgen_py.runtime.transport.callbacks import publishing
from tests.rpcgen_py.runtime.transport.harness import (
    STEP_TIMEOUT,
    invoke,
    listen_address,
    serving,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.support.environment.ports import free_ports
from tests.support.processes.forking import both_forks

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

    from tests.support.processes.forking import Fork

pytestmark = pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning")


def run_in_child(fork: Fork, action: Callable[[], object]) -> None:
    if not (child := fork()):
        try:
            action()
            os._exit(0)
        finally:  # after an exception, the child must not run the remaining tests
            os._exit(1)
    assert os.waitpid(child, 0)[1] == 0


@both_forks
@pytest.mark.parametrize("transport", ["tcp", "udp", "unix"])
@pytest.mark.parametrize("kind", ["blocking", "asyncio"])
def test_children_use_other_xids_and_sockets(
    kind: str, transport: str, fork: Fork, tmp_path: Path
) -> None:
    def call() -> None:
        result = connection.call(ECHO, ECHO.pack_args(b""))
        if kind == "asyncio":
            asyncio.run(result)

    def close() -> None:
        if (closing := connection.close()) is not None:
            asyncio.run(closing)

    with serving(listen_address(transport, tmp_path)) as (_, service, address):
        connection: Any = (
            connect(address) if kind == "blocking" else asyncio.run(connect_async(address))
        )
        for action in (call, close, call):
            run_in_child(fork, action)
        call()
        close()
    assert len({context.xid for context in service.contexts}) == 3
    if transport == "tcp":
        assert len({context.identity.peer.port for context in service.contexts}) == 3


@both_forks
def test_child_that_closes_leaves_the_parents_socket_open(fork: Fork) -> None:
    with serving() as (_, service, address), connect(address) as connection:
        invoke(connection, ECHO)
        run_in_child(fork, connection.close)
        invoke(connection, ECHO)
    assert len({context.identity.peer for context in service.contexts}) == 1


@both_forks
def test_child_cannot_call_the_parents_client(fork: Fork) -> None:
    def call_client() -> None:
        with pytest.raises(ConnectionClosedError, match="parent process"):
            asyncio.run(CALC_V1AsyncClient(backchannel).ADD(operands(1, 2), timeout=1))

    with serving(kind="asyncio") as (_, service, address), connect(address) as connection:
        invoke(connection, ECHO)
        backchannel = service.contexts[0].backchannel
        run_in_child(fork, call_client)


FORK_A_SUBSCRIBER = """
import asyncio, os, sys
from rpcgen_py import connect_async
from sunrpc_calc._generated.calc import CALC_V1AsyncServer, CALC_V2AsyncClient, operands

async def subscribe(connection):
    connection.serve(CALC_V1AsyncServer())
    await CALC_V2AsyncClient(connection).SUBTRACT(operands(0, 0))

with asyncio.Runner() as runner:
    if sys.argv[2] == "on_connect":
        connection = runner.run(connect_async(sys.argv[1], on_connect=subscribe))
    else:
        runner.run(subscribe(connection := runner.run(connect_async(sys.argv[1]))))
    if not (child := os.fork()):
        sys.stdin.read()
        os._exit(0)
    os.waitpid(child, 0)
    runner.run(connection.close())
"""


@pytest.mark.parametrize("how", ["on_connect", "once"])
def test_child_of_subscriber_is_warned(how: str) -> None:
    address, pipe = f"tcp://127.0.0.1:{free_ports(1)[0]}", subprocess.PIPE
    python = [sys.executable, "-W", "ignore::DeprecationWarning"]
    command = [*python, "-c", FORK_A_SUBSCRIBER, address, how]
    with (
        publishing(address) as publisher,
        subprocess.Popen(command, stdin=pipe, stderr=pipe, text=True) as process,
    ):
        assert process.stderr is not None
        assert "only the parent gets the server's calls" in process.stderr.readline()
        assert publisher.calls == ["subscribe"]
    assert process.returncode == 0


SUBPROCESS_UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import os, subprocess, sys
import gevent
from rpcgen_py import connect

with connect(sys.argv[1], on_connect=lambda connection: None):
    job = gevent.spawn(os.write, 1, b"job")
    subprocess.run(["true"])
    job.join()
"""


@pytest.mark.deep
@pytest.mark.skipif(find_spec("gevent") is None, reason="needs gevent")
def test_client_lets_no_greenlet_run_in_a_child() -> None:
    with serving() as (_, _, address):
        command = [sys.executable, "-c", SUBPROCESS_UNDER_GEVENT, address]
        assert subprocess.check_output(command, timeout=STEP_TIMEOUT) == b"job"
