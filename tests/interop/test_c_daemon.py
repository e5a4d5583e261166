"""The daemon in examples/c/daemon, through outages and a restore.

Its calls to the store have an hour, so if anything waited for one, the test would time out.
"""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import TIMEOUT
from tests.interop.c_library import CLibrary
from tests.interop.c_programs import PROJECT
from tests.kvstore.cluster import Kvd, within
from tests.kvstore.contract.clients.engines import RealEngine, restored
from tests.kvstore.contract.clients.proxy import Proxy
from tests.support.environment.ports import free_ports

SOURCE = PROJECT / "examples" / "c" / "daemon" / "daemon.c"


class Daemon:
    def __init__(self, process: subprocess.Popen[str], port: int) -> None:
        self.process, self.port = process, port

    def ask(self, name: str, timeout: float = TIMEOUT) -> str:
        with socket.socket(type=socket.SOCK_DGRAM) as client:
            client.settimeout(timeout)
            client.connect(("127.0.0.1", self.port))
            client.send(f"{name}\n".encode())
            return client.recv(2000).decode().removesuffix("\n")

    def answers_soon(self, name: str, reply: str) -> bool:
        def has_reply() -> bool:
            with suppress(ConnectionRefusedError):  # it is starting
                return self.ask(name) == reply
            return False

        return within(TIMEOUT, has_reply)

    def stop(self) -> str:
        """Send SIGTERM, and return the log."""
        self.process.terminate()
        log = self.process.communicate(timeout=10)[1]
        assert self.process.returncode == 0, log
        return log


@pytest.fixture(scope="module")
def program(library: CLibrary) -> Path:
    return library.link("daemon", SOURCE, "-pthread")


@contextmanager
def running(program: Path, server: str) -> Iterator[Daemon]:
    (port,) = free_ports(1)
    # A thread that is still in a call at the exit has not freed its memory.
    variables = {"KVCTL_SERVER": server, "KVCTL_TIMEOUT": "1h", "ASAN_OPTIONS": "detect_leaks=0"}
    words = [str(program), "web-1", str(port)]
    with subprocess.Popen(words, env=variables, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield Daemon(process, port)
        finally:
            process.kill()


@pytest.fixture(params=["raft", "etcd"])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Kvd]:
    with RealEngine(request.param, tmp_path) as engine:
        yield engine.lone_node("node")


@pytest.fixture
def store(node: Kvd) -> Iterator[kvstore.Store]:
    with kvstore.connect(node.server, timeout=TIMEOUT) as store:
        store.put("config/colour", "red")
        yield store


def test_daemon_is_short() -> None:
    assert SOURCE.read_text().count("\n") <= 155


def test_daemon_registers_and_follows_its_settings(
    program: Path, node: Kvd, store: kvstore.Store
) -> None:
    with running(program, node.server) as daemon:
        assert daemon.answers_soon("colour", "red")
        registration = within(TIMEOUT, lambda: store.get("services/web-1"))
        assert registration.value == f"127.0.0.1:{daemon.port}".encode()
        for value, reply in (("blue", "blue"), ("x" * 2000, "error: too long")):
            store.put("config/colour", value)
            assert daemon.answers_soon("colour", reply)
        store.delete("config/colour")
        assert daemon.answers_soon("colour", "error: not set")
        assert daemon.ask("x" * 1000) == daemon.ask("") == "error: not set"
        assert daemon.stop() == ""
    assert within(3, lambda: store.get("services/web-1") is None)  # sooner than it can expire


@pytest.mark.parametrize("fault", ["stop", "hang"])
@pytest.mark.usefixtures("store")
def test_daemon_answers_and_exits_in_an_outage(program: Path, node: Kvd, fault: str) -> None:
    proxy = Proxy(f"127.0.0.1:{free_ports(1)[0]}", node.server, {})
    proxy.hang()
    try:
        with running(program, proxy.address) as daemon:
            assert daemon.answers_soon("colour", "error: not ready")
            proxy.start()
            assert daemon.answers_soon("colour", "red")
            getattr(proxy, fault)()
            with node.paused():  # the daemon has learned its address, too
                assert [daemon.ask("colour") for _ in range(1000)] == ["red"] * 1000
                daemon.stop()
    finally:
        proxy.stop()


def test_daemon_forgets_settings_that_a_restore_has_removed(program: Path, tmp_path: Path) -> None:
    with Kvd(tmp_path / "old") as node, running(program, node.server) as daemon:
        node.ctl("put", "config/colour", "red")
        node.ctl("snapshot", "save", str(tmp_path / "backup"))
        node.ctl("put", "config/size", "10")
        assert daemon.answers_soon("size", "10")
        node.stop()
        with restored(node, tmp_path / "backup"):
            assert daemon.answers_soon("size", "error: not set")
            assert daemon.ask("colour") == "red"
            with kvstore.connect(node.server, timeout=TIMEOUT) as store:
                store.delete("services/web-1")  # the backup may have it
                assert within(TIMEOUT, lambda: store.get("services/web-1"))
            daemon.stop()
