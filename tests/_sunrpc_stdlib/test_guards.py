"""The guards that tests/architecture/test_guards.py finds must not hinder correct programs."""

import copy
import os
import pickle
import socket
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, Mock, create_autospec, patch

import pytest

import kvstore
from ipc_suite import HashTable, Mutex
from ipc_suite.base.named_object import clean
from rpcgen_py import AuthSys, Hook, Server, connect, connect_async, load, require_auth_sys
from rpcgen_py.runtime.errors import ReplyTimeout, SendTimeout
from sunrpc_calc._generated.calc import CALC_V1AsyncClient, CALC_V1Client, CALC_V1Server, operands
from tests.rpcgen_py.runtime.transport.harness import hosting

pytestmark = pytest.mark.core

NAME = f"guards-{os.getpid()}"
CLASSES: dict[type, tuple[Any, str]] = {
    CALC_V1Client: (["udp://127.0.0.1:1"], "keepalive"),
    Server: ([], "max_workers"),
    Mutex: ([NAME], "mode"),
    HashTable: ([NAME], "owner"),
}
"""Classes that users derive from, with their arguments and one of their options."""


@pytest.mark.parametrize("base", CLASSES)
def test_subclass_has_its_own_attributes(base: Any) -> None:
    arguments, option = CLASSES[base]

    class Subclass(base):
        def __init__(self) -> None:
            super().__init__(*arguments)
            self.name, self.timeout, self.host, self.strict = "mine", 3, "lab", True

    instance = Subclass()
    try:
        instance.name, instance.strict, instance.note = "changed", False, "from outside"
        assert (instance.name, instance.host, instance.strict) == ("changed", "lab", False)
        with patch.object(instance, "name", "patched"):
            assert instance.name == "patched"
        assert instance.name == "changed"
        with patch.object(instance, option, 7, create=True):
            assert getattr(instance, option) == 7
        assert not hasattr(instance, option)
    finally:
        getattr(instance, "stop" if base is Server else "close")()
        clean(NAME, persistent=True)


def test_options_are_read_only_in_subclasses_too() -> None:
    class MyClient(CALC_V1Client):
        pass

    class MyServer(Server):
        pass

    alice, bob = AuthSys(5, 6), AuthSys(7, 7)
    with (
        connect("udp://127.0.0.1:1", auth=alice) as connection,
        kvstore.connect("127.0.0.1:1", namespace="n", user="u", password=NAME) as store,
        MyServer(policy=require_auth_sys) as server,
    ):
        for owner, name, value in (
            (alice, "gid", 6),
            (MyClient(connection), "auth", alice),
            (MyClient(connection, auth=bob), "auth", bob),
            (CALC_V1AsyncClient("localhost", tls=True), "tls", True),
            (server, "policy", require_auth_sys),
            (store, "namespace", b"n"),
            (store, "user", "u"),
            (store, "password", NAME),
        ):
            with pytest.raises(AttributeError):
                setattr(owner, name, None)
            assert getattr(owner, name) == value


@pytest.fixture
def silent_server() -> Iterator[str]:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        yield f"udp://127.0.0.1:{sock.getsockname()[1]}"


TIMEOUTS = (ReplyTimeout, SendTimeout)
"""On a busy machine, a short timeout can pass before the call is sent."""


def test_timeout_belongs_to_one_client(silent_server: str) -> None:
    class Impatient(CALC_V1Client):
        def __init__(self, connection: Any) -> None:
            self.timeout = 0.01
            super().__init__(connection)

    with connect(silent_server, timeout=3600) as connection:
        changed = CALC_V1Client(connection, auth=AuthSys(5, 5))
        changed.timeout = 0.01
        for client in changed, Impatient(connection):
            with pytest.raises(TIMEOUTS):
                client.ADD(operands(5, 3))
        assert connection.timeout == 3600
        unchanged = CALC_V1Client(connection)
        connection.timeout = 0.01
        with pytest.raises(TIMEOUTS):
            unchanged.ADD(operands(5, 3))


def test_subclass_can_declare_timeout(silent_server: str) -> None:
    class WithDefault(CALC_V1Client):
        timeout = 1800.0

    @dataclass
    class WithField(CALC_V1Client):
        timeout: float
        host: str

        def __post_init__(self) -> None:
            super().__init__(self.host, timeout=self.timeout)

    for client, timeout in (
        (CALC_V1Client(silent_server), 25),
        (WithDefault(silent_server), 1800),
        (WithDefault(silent_server, timeout=3600), 3600),
        (WithField(3600, silent_server), 3600),
    ):
        with client:
            assert client.timeout == timeout
            client.timeout = 0.01
            with pytest.raises(TIMEOUTS):
                client.ADD(operands(5, 3))


def test_error_in_timeout_of_subclass_is_not_hidden() -> None:
    class Broken(CALC_V1AsyncClient):
        timeout = property(lambda _: float("soon"))  # type: ignore[assignment]

    with pytest.raises(ValueError, match="soon"):
        Broken("localhost")


def test_option_of_mixin_is_never_dropped() -> None:
    class Config:
        auth: Any = AuthSys(5, 5)
        tls: Any = True

    class MyClient(CALC_V1AsyncClient, Config):
        def __init__(self) -> None:
            super().__init__("localhost", auth=self.auth, tls=self.tls)

    class MyServer(Server, Config):
        def __init__(self) -> None:
            super().__init__(tls=self.tls)

    for subclass in MyClient, MyServer:
        with pytest.raises(AttributeError):  # instead of running without TLS
            subclass()


def test_patched_timeout_applies_and_is_restored(silent_server: str) -> None:
    with connect(silent_server, timeout=7200) as connection:
        inherited, assigned = CALC_V1Client(connection), CALC_V1Client(connection)
        assigned.timeout = 1800
        for client in inherited, assigned:
            with patch.object(client, "timeout", 0.01), pytest.raises(TIMEOUTS):
                client.ADD(operands(5, 3))
        assert (inherited.timeout, assigned.timeout) == (None, 1800)


@pytest.mark.parametrize("hooks", [[], [Hook()]], ids=["plain", "hooks"])
@pytest.mark.parametrize("option", ["timeout", "stall_timeout", "keepalive"])
async def test_patched_option_of_connection_is_restored(option: str, hooks: list[Hook]) -> None:
    with hosting(CALC_V1Server()) as address, connect(address, hooks=hooks) as blocking:
        async with connect_async(address, hooks=hooks) as asynchronous:
            for connection in 2 * (blocking, asynchronous):
                original = getattr(connection, option)
                with patch.object(connection, option, 7):
                    assert getattr(connection, option) == 7
                assert getattr(connection, option) == original
                setattr(connection, option, 9)


async def test_timeout_can_be_set_before_connecting(silent_server: str) -> None:
    client = CALC_V1AsyncClient(silent_server, timeout=3600)
    client.timeout = 0.01
    async with client:
        with pytest.raises(TIMEOUTS):
            await client.ADD(operands(5, 3))


@pytest.mark.parametrize("name", ["auth", "timeout", "tls"])
def test_procedure_can_be_named_like_option(name: str, tmp_path: Path) -> None:
    path = tmp_path / f"{name}.x"
    path.write_text(f"program P {{ version V {{ int {name}(int) = 1; }} = 1; }} = 0x20000777;")
    module = load(path)
    handler = type("Handler", (module.VServer,), {name: lambda _self, arg, _context: arg})
    with (
        hosting(handler()) as address,
        module.VClient(address, auth=AuthSys(5, 5), timeout=60) as client,
    ):
        assert getattr(client, name)(7) == 7


class Listener:
    def notify(self, *_: object) -> None: ...

    async def notify_async(self, *_: object) -> None: ...


class BlockingProxy:
    """Like wrapt's decorators, it has all attributes of the function that it wraps."""

    def __call__(self, *_: object) -> None: ...

    def __getattr__(self, name: str) -> Any:
        return getattr(Listener.notify_async, name)


STUBS: dict[str, Any] = {
    "MagicMock": lambda: MagicMock(spec=lambda *_: None),  # as from pytest-mock's `mocker.stub()`
    "Mock": lambda: Mock(spec=lambda *_: None),
    "blocking proxy of async def": BlockingProxy,
    "without spec": Mock,
    "method": lambda: MagicMock(spec=Listener().notify),
    "partial": lambda: partial(MagicMock(spec=lambda *_: None)),
    "autospec of function": lambda: create_autospec(lambda *_: None),
    "autospec of object": lambda: create_autospec(Listener, instance=True).notify,
}


@pytest.mark.parametrize("kind", STUBS)
def test_stub_can_be_callback_policy_hook_or_handler(kind: str) -> None:
    stub, handler, hook = STUBS[kind](), CALC_V1Server(), Hook()
    with kvstore.connect("127.0.0.1:1") as store:
        store.lock("l", on_lost=stub)
    with (
        patch.object(handler, "ADD", stub),
        patch.object(hook, "before", stub),
        Server(policy=stub, hooks=[hook]) as server,
    ):
        server.add(handler)


def test_async_method_is_refused_where_nothing_awaits_it() -> None:
    method = Listener().notify_async
    with kvstore.connect("127.0.0.1:1") as store:
        for callback in method, partial(method, 1):
            with pytest.raises(TypeError, match="nothing would await"):
                store.lock("l", on_lost=callback)


def test_dataclass_can_have_fields_named_like_options() -> None:
    @dataclass
    class Counted(Mutex):
        name: str
        count: int

    assert Counted("mine", 1).name == "mine"


def test_guarded_object_can_be_copied() -> None:
    auth = AuthSys(5, 5)
    for duplicate in copy.deepcopy(auth), pickle.loads(pickle.dumps(auth)):  # noqa: S301
        assert duplicate.header() == auth.header()
    assert pickle.loads(pickle.dumps(kvstore.DELETE)) is kvstore.DELETE  # noqa: S301


@pytest.mark.parametrize(
    ("line", "count"), [("kept = store.lock('l')", 0), ("for name in 'abc': store.lock(name)", 1)]
)
def test_dropped_locks_warn_once_for_each_line(line: str, count: int) -> None:
    program = f"import kvstore; store = kvstore.connect('127.0.0.1:1')\n{line}"
    result = subprocess.run([sys.executable, "-c", program], capture_output=True, check=True)
    assert result.stderr.count(b"was never entered") == count
