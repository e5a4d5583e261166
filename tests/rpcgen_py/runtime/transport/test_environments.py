"""Clients and servers after a fork or an upgrade, with gevent or eventlet, or on other systems."""

import pickle
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from rpcgen_py.runtime.transport.client.connect import connect
from tests.rpcgen_py.runtime.transport.harness import (
    TRANSPORTS,
    WITH_TLS,
    invoke,
    listen_address,
    serving,
)
from tests.rpcgen_py.runtime.transport.service import ECHO
from tests.support.environment.certificates import authority

UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import sys, time
import gevent, gevent.util
from rpcgen_py.errors import ReplyTimeout
from tests.rpcgen_py.runtime.transport.harness import invoke, serving
from rpcgen_py import connect as connect_to
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD

with serving(sys.argv[1], max_workers=4) as (_, service, address):
    idle = [connect_to(address) for _ in range(8)]
    for client in idle:
        assert invoke(client, ECHO, b"x") == b"x"

    def call(number):
        with connect_to(address) as client:
            return invoke(client, ECHO, b"%d" % number)

    calls = [gevent.spawn(call, number) for number in range(6)]
    gevent.joinall(calls, timeout=10, raise_error=True)
    assert [call.value for call in calls] == [b"%d" % number for number in range(6)]

    waiting = gevent.spawn(invoke, idle[0], HOLD, b"held")
    try:
        invoke(idle[1], HOLD, b"late", timeout=0.3)
    except ReplyTimeout:
        pass
    else:
        raise AssertionError("no timeout")
    service.release_all()
    waiting.join(timeout=20)
    if not waiting.successful():  # show where each greenlet waits
        gevent.util.print_run_info()
    assert waiting.value == b"held", (waiting.exception, service.seen, service.held)
    for client in idle:
        client.close()
print("done")
"""

UNDER_EVENTLET = """
import eventlet
eventlet.monkey_patch()
import rpcgen_py
for start in (rpcgen_py.Server, lambda: rpcgen_py.connect("tcp://127.0.0.1:9")):
    try:
        start()
    except RuntimeError as error:
        print(error)
"""


def run(code: str, *arguments: str) -> str:
    command = [sys.executable, "-W", "ignore", "-c", code, *arguments]
    process = subprocess.run(command, capture_output=True, text=True, timeout=50, check=False)
    assert process.returncode == 0, process.stderr
    assert not process.stderr  # a thread that dies leaves a traceback
    return process.stdout


def needs(name: str) -> pytest.MarkDecorator:
    """Skip a test if a package is missing. Importing it here would change this process."""
    return pytest.mark.skipif(find_spec(name) is None, reason=f"needs {name}")


@pytest.mark.deep
@needs("gevent")
@pytest.mark.parametrize("transport", ["tcp", "udp"])
def test_server_and_clients_under_gevent(transport: str) -> None:
    """Run a server under gevent. Idle clients must not occupy workers, and timeouts must work."""
    assert run(UNDER_GEVENT, f"{transport}://127.0.0.1:0") == "done\n"


PATCHED_AFTER_IMPORT = """
from _sunrpc_stdlib.threads import daemon_thread, join_daemon
from gevent import monkey, sleep

monkey.patch_all()
thread = daemon_thread(lambda: sleep(0.01), "test")
thread.start()
join_daemon(thread, 3000)
print(thread.is_alive())
"""


@needs("gevent")
def test_thread_ends_if_gevent_patches_after_the_import() -> None:
    """Under `gunicorn --preload`, gevent replaces `Thread` after this package was imported."""
    assert run(PATCHED_AFTER_IMPORT) == "False\n"


@pytest.mark.deep
@needs("eventlet")
def test_eventlet_is_rejected() -> None:
    assert run(UNDER_EVENTLET).count("does not work after eventlet.monkey_patch(): use gevent") == 2


WITHOUT_LINUX_FEATURES = """
import importlib, pkgutil, select, socket, sys

for name in [name for name in vars(select) if "epoll" in name.lower()] + ["poll"]:
    delattr(select, name)
for name in ("AF_UNIX", "MSG_DONTWAIT", "SO_PEERCRED", "IP_PKTINFO", "SO_REUSEPORT"):
    vars(socket).pop(name, None)
sys.modules["fcntl"] = None  # so that it cannot be imported

import _sunrpc_stdlib, rpcgen_py.runtime
for module in (
    *pkgutil.walk_packages(_sunrpc_stdlib.__path__, "_sunrpc_stdlib."),
    *pkgutil.walk_packages(rpcgen_py.runtime.__path__, "rpcgen_py.runtime."),
):
    try:
        importlib.import_module(module.name)
    except ImportError as error:
        if "pip install" not in str(error):  # an optional dependency is missing
            raise
"""


def test_imports_without_linux_features() -> None:
    process = subprocess.run(
        [sys.executable, "-c", WITHOUT_LINUX_FEATURES],
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, process.stderr


WITHOUT_STANDARD_LIBRARY = """
import asyncio, sys
from rpcgen_py.runtime.protocol.client_core import ClientCore
from rpcgen_py.runtime.transport.client.aio.protocol import ClientProtocol

async def main():
    loop = asyncio.get_running_loop()
    lost = asyncio.Event()
    protocol = ClientProtocol(ClientCore(), 1000, lambda: None, lambda *_: lost.set())
    clients = asyncio.Queue()
    server = await asyncio.start_server(
        lambda _, writer: clients.put_nowait(writer), "127.0.0.1", 0
    )
    await loop.create_connection(lambda: protocol, *server.sockets[0].getsockname())
    client = await clients.get()
    sys.path.clear()  # as after an upgrade: only built-in modules can be imported now
    client.close()
    async with asyncio.timeout(10):
        await lost.wait()
        await protocol.close()

asyncio.run(main())
"""


def test_connection_loss_is_handled_after_python_upgrade() -> None:
    run(WITHOUT_STANDARD_LIBRARY)


AFTER_PRELOAD = """
import asyncio, sys
from rpcgen_py import connect, connect_async
from rpcgen_py.lowlevel import preload_client

class Login:
    def session(self):
        return None

async def main():
    async with connect_async(sys.argv[1], auth=Login()):
        pass

is_async = sys.argv[2] == "asyncio"
preload_client(is_async=is_async, tls=False, auth=True)
before = set(sys.modules)
asyncio.run(main()) if is_async else connect(sys.argv[1], auth=Login()).close()
print([name for name in set(sys.modules) - before if name.startswith(("rpcgen_py", "_sunrpc"))])
"""


@pytest.mark.parametrize("library", ["blocking", "asyncio"])
def test_preloaded_client_with_a_login_imports_nothing(library: str) -> None:
    with serving() as (_, _, address):
        assert run(AFTER_PRELOAD, address, library).strip() == "[]"


FORK_FUNCTIONS = """
import asyncio, os, sys, threading
import rpcgen_py
from rpcgen_py.runtime.errors import ConnectionLostError
from tests.rpcgen_py.runtime.transport.service import ECHO, HOLD

tls = rpcgen_py.TlsOptions(ca=sys.argv[2]) if sys.argv[2:] else None

def start_children(count, work):
    children = []
    for number in range(count):
        if not (child := os.fork()):
            try:
                work(b"child %d" % number)
                os._exit(0)
            except BaseException as error:
                print(repr(error), file=sys.stderr, flush=True)
                os._exit(1)
        children.append(child)
    return children

def join(children):
    return [os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) for child in children]
"""

FORK_WITH_BLOCKING_CLIENT = """
def work(name):
    for number in range(50):
        text = name + b" %d" % number
        assert connection.call(ECHO, ECHO.pack_args(text)) == text

def wait_for_error():
    try:
        held.result()
    except ConnectionLostError as error:
        return str(error)

def child(name):
    work(name)
    assert "parent" in wait_for_error()
    connection.close()

connection = rpcgen_py.connect(sys.argv[1], timeout=20.0, tls=tls)
work(b"before")
children = start_children(3, work)
work(b"parent")
assert join(children) == [0] * 3

held = connection.submit(HOLD, b"held")
waiting = threading.Thread(target=wait_for_error)  # which acquires the connection's lock
waiting.start()
assert join(start_children(3, child)) == [0] * 3
assert not held.done()
connection.close()
waiting.join()
"""

FORK_WITH_ASYNCIO_CLIENT = """
async def work(name):
    async def call(number):
        text = name + b" %d" % number
        assert await connection.call(ECHO, ECHO.pack_args(text)) == text
    for _ in range(5):
        await asyncio.gather(*map(call, range(10)))

async def close(name):
    await work(name)
    await connection.close()

async def main():
    global connection
    connection = await rpcgen_py.connect_async(sys.argv[1], timeout=20.0, tls=tls)
    await work(b"before")
    calls = [asyncio.create_task(work(b"meanwhile")) for _ in range(3)]
    await asyncio.sleep(0)
    children = start_children(3, lambda name: asyncio.run(close(name)))
    await work(b"parent")
    await asyncio.gather(*calls)
    assert join(children) == [0] * 3
    await work(b"after")
    await connection.close()

asyncio.run(main())
"""


@pytest.mark.parametrize("transport", WITH_TLS)
@pytest.mark.parametrize(
    "code", [FORK_WITH_BLOCKING_CLIENT, FORK_WITH_ASYNCIO_CLIENT], ids=["blocking", "asyncio"]
)
def test_forked_child_opens_its_own_connection(transport: str, tmp_path: Path, code: str) -> None:
    authorities = [authority().file] if transport == "tls" else []
    python = [sys.executable, "-W", "ignore::DeprecationWarning"]
    with serving(listen_address(transport, tmp_path)) as (_, _, address):
        process = subprocess.run(
            [*python, "-c", FORK_FUNCTIONS + code, address, *authorities],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
    assert (process.stderr, process.returncode) == ("", 0)


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_connection_cannot_be_pickled(transport: str, tmp_path: Path) -> None:
    with (
        serving(listen_address(transport, tmp_path)) as (_, _, address),
        connect(address) as client,
    ):
        with pytest.raises(TypeError, match=r"call rpcgen_py\.connect there"):
            pickle.dumps(client)
        assert invoke(client, ECHO, b"x") == b"x"
