"""A host without rpcbind, where a user's servers and clients share a per-user portmapper.

The tests run the calculator's servers and clients as a user would.
"""

import signal
import stat
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.calc.servers import OLD_SERVER
from tests.rpcgen_py.runtime.rpcbind_hosts import portmappers
from tests.support.environment.network_namespaces import PrivateHost, command, first_line, stop

ALICE, BOB = 1000, 1001
_, *OLD_SERVER_ARGUMENTS = OLD_SERVER  # without the interpreter

TIMEOUT = 60.0
"""Maximum number of seconds to wait for an event."""

REGISTERED = "Registered with portmapper: program 0x31230000, version 1"

CALC = Path(__file__).parents[4] / "interfaces" / "calc.x"


NO_SERVER = 3
"""The exit code of `rpcgen-py call` if it finds no server."""


class CallResult(NamedTuple):
    exit_code: int
    output: str
    errors: str


class User:
    """A user on a private host, with a runtime directory and a directory for temporary files."""

    def __init__(self, private_host: PrivateHost, uid: int, directory: Path) -> None:
        self.private_host = private_host
        self.uid = uid
        self.runtime = directory / f"runtime-{uid}"
        self.temporary = directory / f"temporary-{uid}"
        for path in (self.runtime, self.temporary):
            self.outside_path(path).mkdir(mode=0o700)
            self.take_ownership(path)

    def outside_path(self, path: Path) -> Path:
        """Translate a path on the private host to one that the test process can open."""
        return self.private_host.root / path.relative_to("/")

    def take_ownership(self, path: Path) -> None:
        self.private_host.run("chown", "-h", f"{self.uid}:{self.uid}", path)

    @property
    def socket(self) -> Path:
        return self.runtime / "sunrpc" / "rpcbind.sock"

    def command(self, name: str, *arguments: str | Path, runtime: Path | None = None) -> list[str]:
        """Return a command line that runs a command as this user."""
        # The user can read all files, as the interpreter may be in root's home directory.
        capabilities = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
        setpriv = (
            "setpriv",
            f"--reuid={self.uid}",
            f"--regid={self.uid}",
            "--clear-groups",
            *capabilities,
        )
        environment = (f"XDG_RUNTIME_DIR={runtime or self.runtime}", f"TMPDIR={self.temporary}")
        line = [*(setpriv if self.uid else ()), "env", *environment, command(name), *arguments]
        return [str(word) for word in line]

    def serve(self, version: int) -> subprocess.Popen[str]:
        """Start a calculator that has only this version."""
        server = self.private_host.start(
            *self.command("python", *OLD_SERVER_ARGUMENTS, str(version))
        )
        line = first_line(server.stdout)
        assert line == f"Registered version {version}", server.communicate()
        return server

    def call_add(self, version: int = 1, *options: str) -> CallResult:
        """Add 5 and 3 with `rpcgen-py call`."""
        addition = (f"CALC_V{version}.ADD", '{"a": 5, "b": 3}')
        arguments = ("call", "--output=json", *options, "localhost", CALC, *addition)
        process = self.private_host.run(*self.command("rpcgen-py", *arguments))
        return CallResult(process.returncode, process.stdout, process.stderr)


def wait_for_portmapper_exit(user: User) -> None:
    """Wait until the portmapper has exited, and check that its socket is gone."""
    deadline = time.monotonic() + TIMEOUT
    while portmappers(user.private_host):
        assert time.monotonic() < deadline, "the portmapper is still running"
        time.sleep(0.05)
    assert not user.outside_path(user.socket).exists()


@pytest.fixture
def private_host() -> Iterator[PrivateHost]:
    with PrivateHost(rpcbind=False) as private_host:
        yield private_host


@pytest.fixture(params=[0, ALICE], ids=["root", "user"])
def user(private_host: PrivateHost, request: pytest.FixtureRequest) -> User:
    return User(private_host, request.param, Path("/run"))


@pytest.fixture
def alice(private_host: PrivateHost) -> User:
    return User(private_host, ALICE, Path("/run"))


SUCCESS = (0, "8\n", "")
SUCCESS_V2 = (0, '{"status": 0, "value": 8}\n', "")
"""The results of `User.call_add` for both versions, if the client finds the server."""


@pytest.mark.deep
def test_server_starts_portmapper(user: User) -> None:
    server = user.serve(1)
    assert user.call_add() == SUCCESS
    (portmapper,) = portmappers(user.private_host)
    status = Path(f"/proc/{portmapper}/status").read_text()
    assert f"Uid:\t{user.uid}\t" in status
    assert f"PPid:\t{server.pid}\n" not in status  # the portmapper can outlive the server
    directory = user.outside_path(user.socket).parent.lstat()
    assert (directory.st_uid, stat.S_IMODE(directory.st_mode)) == (user.uid, 0o700)
    # The portmapper exits once its last server has unregistered.
    stop(server)
    assert server.returncode == 0
    assert user.call_add().exit_code == NO_SERVER
    wait_for_portmapper_exit(user)
    assert list(user.outside_path(user.socket).parent.iterdir()) == []


@pytest.mark.deep
def test_portmapper_stops_after_killed_servers(alice: User) -> None:
    first, second = alice.serve(1), alice.serve(2)
    first.kill()
    first.communicate()
    assert alice.call_add(2) == SUCCESS_V2
    # The entry of the killed server is gone.
    code, _, errors = alice.call_add(1)
    assert code == NO_SERVER
    assert "version 1" in errors
    second.kill()
    second.communicate()
    wait_for_portmapper_exit(alice)


@pytest.mark.deep
def test_users_have_separate_portmappers(private_host: PrivateHost, alice: User) -> None:
    bob, root = User(private_host, BOB, Path("/run")), User(private_host, 0, Path("/run"))
    alice.serve(1)
    for other in (bob, root):
        assert other.call_add().exit_code == NO_SERVER
    bob.serve(1)  # the same program, registered with bob's own portmapper
    assert bob.call_add() == alice.call_add() == SUCCESS
    assert len(portmappers(private_host)) == 2


@pytest.mark.deep
def test_simultaneous_servers_share_one_portmapper(alice: User) -> None:
    servers = [
        alice.private_host.start(*alice.command("python", *OLD_SERVER_ARGUMENTS, str(version)))
        for version in (1, 2)
    ]
    for version, server in enumerate(servers, 1):
        assert first_line(server.stdout) == f"Registered version {version}", server.communicate()
    assert len(portmappers(alice.private_host)) == 1
    assert (alice.call_add(1), alice.call_add(2)) == (SUCCESS, SUCCESS_V2)


@pytest.mark.deep
def test_killed_portmapper_is_replaced(alice: User) -> None:
    first = alice.serve(1)
    (killed,) = portmappers(alice.private_host)
    subprocess.run(["kill", "-9", str(killed)], check=True)
    assert alice.outside_path(alice.socket).is_socket()  # the socket is still there
    assert alice.call_add().exit_code == NO_SERVER
    second = alice.serve(2)
    assert alice.call_add(2) == SUCCESS_V2
    for server in (first, second):
        stop(server)
        assert server.returncode == 0
    wait_for_portmapper_exit(alice)


@pytest.mark.deep
def test_hanging_portmapper_is_reported(alice: User) -> None:
    alice.serve(1)
    (portmapper,) = portmappers(alice.private_host)
    subprocess.run(["kill", "-STOP", str(portmapper)], check=True)
    code, output, errors = alice.call_add(1, "--timeout=0.5")
    assert (code, output) == (NO_SERVER, "")
    assert str(alice.socket) in errors
    subprocess.run(["kill", "-CONT", str(portmapper)], check=True)
    assert alice.call_add() == SUCCESS


@pytest.mark.deep
@pytest.mark.parametrize("mode", [0o777, 0o750])
def test_shared_directory_is_rejected(alice: User, mode: int) -> None:
    directory = alice.outside_path(alice.socket).parent
    directory.mkdir()
    alice.take_ownership(alice.socket.parent)
    directory.chmod(mode)
    check_rejection(alice)


@pytest.mark.deep
def test_directory_of_other_user_is_rejected(alice: User) -> None:
    alice.outside_path(alice.socket).parent.mkdir(mode=0o700)
    check_rejection(alice)


def check_rejection(user: User) -> None:
    """Check that server and client reject the portmapper's directory, with an error message."""
    advice = f"{user.socket.parent} must be a directory of yours with mode 0700; remove it"
    server = user.private_host.run(*user.command("calc-server"))
    assert (server.returncode, server.stdout) == (3, "")
    assert advice in server.stderr
    assert server.stderr.count("\n") == 1
    code, output, errors = user.call_add()
    assert (code, output) == (NO_SERVER, "")
    assert advice in errors
    portmapper = user.private_host.run(*user.command("rpcgen-py", "portmapper", "--per-user"))
    assert (portmapper.returncode, portmapper.stdout) == (1, "")
    assert advice in portmapper.stderr
    assert portmappers(user.private_host) == []


def test_runtime_directory_of_other_user_is_unused(private_host: PrivateHost, alice: User) -> None:
    """Use another user's XDG_RUNTIME_DIR, as inherited through `su`."""
    root = User(private_host, 0, Path("/run"))
    with ExitStack() as stack:
        server = private_host.start(*alice.command("calc-server", runtime=root.runtime))
        stack.callback(stop, server)
        assert first_line(server.stdout) == REGISTERED, server.communicate()
        assert alice.outside_path(alice.temporary / f"sunrpc-{ALICE}" / "rpcbind.sock").is_socket()
        client = alice.command("calc-client", "localhost", "add", "5", "3", runtime=root.runtime)
        assert private_host.run(*client).stdout == "Result: 8\n"
    assert list(root.outside_path(root.runtime).iterdir()) == []


def test_modules_in_current_directory_are_not_run(alice: User) -> None:
    trap = alice.temporary / "rpcgen_py" / "cli"
    alice.outside_path(trap).mkdir(parents=True)
    for package in (trap.parent, trap):
        (alice.outside_path(package) / "__init__.py").touch()
    (alice.outside_path(trap) / "main.py").write_text(f"open('{alice.temporary}/sprung', 'w')")
    line = alice.command("calc-server")
    server = alice.private_host.start("sh", "-c", 'cd "$0" && exec "$@"', alice.temporary, *line)
    assert first_line(server.stdout) == REGISTERED, server.communicate()
    assert not (alice.outside_path(alice.temporary) / "sprung").exists()


@pytest.mark.deep
def test_portmapper_runs_in_foreground(alice: User) -> None:
    """Start the portmapper in the foreground, where it keeps running even without servers."""
    line = alice.command("rpcgen-py", "portmapper", "--per-user")
    first = alice.private_host.start(*line)
    assert first_line(first.stdout) == f"portmapper listens at unix://{alice.socket}"
    second = alice.private_host.run(*line)
    assert (second.returncode, second.stdout, second.stderr) == (0, "", "")
    alice.serve(1)
    assert len(portmappers(alice.private_host)) == 1
    assert alice.call_add() == SUCCESS
    first.send_signal(signal.SIGINT)
    assert first.communicate(timeout=TIMEOUT) == ("", "")
    assert first.returncode == 0
    assert not alice.outside_path(alice.socket).exists()
