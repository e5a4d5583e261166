"""The commands and programs of docs/store/c-clients.md, with the library installed as it says."""

import re
import shutil
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import kvstore
from kvstore.kvctl.base.exit_codes import ExitCode
from tests.docs.pages import PATH, PROJECT, Terminal, blocks, page, run, section, steps
from tests.interop.c_programs import STRICT_WARNINGS, copy_examples
from tests.kvstore.cluster import Kvd, within
from tests.support.environment.network_namespaces import PrivateHost, first_line, stop

PAGE = page("c-clients")
RECIPES = dict(re.findall(r"(?ms)^`(\w+)\.c` .*?^```c\n(.*?)^```", section(PAGE, "## Recipes")))
(BUILD_LINE,) = blocks(PAGE, "sh")
REGISTERED, GONE = "services/web/host-a: 10.0.0.7:80", "services/web/host-a: gone"
WAIT_FOR_DAEMON = (
    "until kvctl get services/web-1 && echo size | nc -u -w1 127.0.0.1 7000 | grep 10; do :; done"
)


class Reader:
    """A user who has followed the section Installation, in a copy of the sources."""

    def __init__(self, home: Path) -> None:
        self.directory = copy_examples(home / "clone").parents[1]
        (self.directory / "c").unlink()  # so that nothing is built in the project
        shutil.copytree(PROJECT / "c", self.directory / "c", ignore=shutil.ignore_patterns("build"))
        self.environment = {"HOME": str(home), "PATH": PATH, "KVCTL_TIMEOUT": "60"}
        commands = [step.command for step in steps(section(PAGE, "## Installation"))]
        output = self.type("\n".join([*commands, "printenv PKG_CONFIG_PATH"]))
        self.environment["PKG_CONFIG_PATH"] = output.strip()

    def type(self, script: str) -> str:
        """Run commands, which must succeed without warnings. Return their output."""
        result = run("sh", "-ec", script, cwd=self.directory, env=self.environment)
        assert (result.returncode, result.stderr) == (0, "")
        return result.stdout

    def build(self, name: str, source: str) -> Path:
        (self.directory / "app.c").write_text(source)
        self.type(BUILD_LINE)
        return (self.directory / "app").rename(self.directory / name)


@pytest.fixture(scope="module")
def reader(tmp_path_factory: pytest.TempPathFactory) -> Reader:
    if not shutil.which("pkg-config") or not Path("/usr/include/openssl/ssl.h").exists():
        pytest.skip("needs pkg-config and OpenSSL's headers")
    reader = Reader(tmp_path_factory.mktemp("home"))
    for name, source in RECIPES.items():
        (reader.directory / f"{name}.c").write_text(source)
    return reader


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Kvd]:
    with Kvd(tmp_path / "data") as node:
        yield node


@pytest.fixture
def processes() -> Iterator[list[subprocess.Popen[str]]]:
    """Yield a list of processes, which are stopped after the test."""
    processes: list[subprocess.Popen[str]] = []
    yield processes
    for process in processes:
        stop(process)


def variables(node: Kvd) -> dict[str, str]:
    return {"KVCTL_SERVER": node.server, "KVCTL_TIMEOUT": "60"}


@pytest.mark.deep
def test_recipes_are_short_and_cause_no_warnings(reader: Reader) -> None:
    assert list(RECIPES) == ["config", "counter", "register", "watch", "leader"]
    assert max(source.count("\n") for source in RECIPES.values()) <= 25
    options = " ".join(("-std=c99", "-pedantic", "-O2", *STRICT_WARNINGS))
    files = " ".join(f"{name}.c" for name in RECIPES)
    reader.type(f"cc {options} $(pkg-config --cflags sunrpc-kv) -c {files}")


@pytest.mark.deep
@pytest.mark.needs("hot keys")
def test_commands_print_what_page_shows(reader: Reader) -> None:
    if not (shutil.which("cmake") and shutil.which("nc")):
        pytest.skip("needs cmake and nc")
    with PrivateHost(rpcbind=False) as host:
        shell = host.inside("env", f"--chdir={reader.directory}", "bash")
        with Terminal(shell, reader.environment) as terminal:
            for step in steps(PAGE.partition("\n## Recipes\n")[2]):
                code, output = terminal.type(step.command)
                output = [re.sub(r"^[5-9]\d{3} of", "9998 of", line) for line in output]
                assert code == 0, (step.command, output)
                if step.expected_output or not step.command.startswith(("kvctl", "eval")):
                    assert output == step.expected_output, step.command
                if step.command == "sleep 1":  # too short on a busy machine
                    assert terminal.type(WAIT_FOR_DAEMON)[0] == 0


@pytest.mark.deep
def test_concurrent_counters_lose_nothing(reader: Reader, node: Kvd) -> None:
    counter = reader.build("counter", RECIPES["counter"])
    script = 'seq 100 | xargs -P 10 -I {} "$0"'
    result = run("sh", "-c", script, counter, env=variables(node) | {"PATH": PATH})
    assert (result.returncode, result.stderr) == (0, "")
    assert sorted(map(int, result.stdout.split())) == list(range(1, 101))


@pytest.mark.deep
def test_watcher_sees_services_come_and_go(
    reader: Reader, node: Kvd, processes: list[subprocess.Popen[str]]
) -> None:
    def start(program: Path) -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        processes.append(subprocess.Popen(program, env=variables(node), stdout=pipe, text=True))
        return processes[-1]

    register, watch = (reader.build(name, RECIPES[name]) for name in ("register", "watch"))
    kvctl = ("kvctl", f"--server={node.server}", "--timeout=60")
    run(*kvctl, "put", "services/db", "x").check_returncode()
    watcher = start(watch)
    assert first_line(watcher.stdout) == "services/db: x"
    for number, exit_code in ((signal.SIGTERM, 0), (signal.SIGKILL, -signal.SIGKILL)):
        service = start(register)
        assert first_line(watcher.stdout) == REGISTERED
        service.send_signal(number)
        assert service.wait(60) == exit_code
        if exit_code == 0:  # it has deleted its key, and not left it to expire
            assert run(*kvctl, "get", "services/web/host-a").returncode == ExitCode.NEGATIVE_RESULT
        assert first_line(watcher.stdout) == GONE

    service = start(register)
    assert first_line(watcher.stdout) == REGISTERED
    run(*kvctl, "put", "services/web/host-a", "successor").check_returncode()
    service.terminate()
    assert service.wait(60) == 0
    assert run(*kvctl, "get", "services/web/host-a").stdout == "successor\n"


@pytest.mark.deep
def test_leaders_take_turns(
    reader: Reader, node: Kvd, processes: list[subprocess.Popen[str]]
) -> None:
    def start() -> subprocess.Popen[str]:
        pipe = subprocess.PIPE
        processes.append(
            subprocess.Popen(program, env=variables(node), stdout=pipe, stderr=pipe, text=True)
        )
        return processes[-1]

    def break_lock() -> None:
        leader = store.election("scheduler").leader()
        assert leader is not None
        assert leader.value == b"host-a"
        store.lease_revoke(leader.lease)

    def wait_for_two_candidates() -> None:
        assert within(60, lambda: store.count(prefix="__lock/scheduler~") == 2)

    program = reader.build("leader", RECIPES["leader"])
    with kvstore.connect(node.server, timeout=60) as store:
        first = start()
        first_token = int(first_line(first.stdout).removeprefix("leading with token "))
        second = start()
        wait_for_two_candidates()
        break_lock()
        assert int(first_line(second.stdout).removeprefix("leading with token ")) > first_token
        assert first_line(first.stderr).startswith("not leading: the lock is lost")
        wait_for_two_candidates()


def test_lines_for_cmake_are_those_of_the_daemon() -> None:
    (lines,) = blocks(PAGE, "cmake")
    daemon = (PROJECT / "examples/c/daemon/CMakeLists.txt").read_text()
    for line in lines.splitlines():
        assert line.replace("(app ", "(daemon ").removesuffix(")") in daemon


@pytest.mark.deep
def test_static_linking(reader: Reader, node: Kvd) -> None:
    compiler, pkg_config = re.findall(r"static linking, use `(.*?)` and `(.*?)`", PAGE)[0]
    (reader.directory / "app.c").write_text(RECIPES["counter"])
    command = BUILD_LINE.strip().replace("cc", compiler).replace("pkg-config", pkg_config)
    reader.type(f"{command} 2> linker.log")  # glibc warns about static name lookups
    assert b"libsunrpc-kv.so" not in (reader.directory / "app").read_bytes()
    assert run(reader.directory / "app", env=variables(node)).stdout == "1\n"


@pytest.mark.deep
def test_transaction_moves_job_once(reader: Reader, node: Kvd) -> None:
    (snippet,) = blocks(section(PAGE, "## Other procedures"), "c")
    start = "#include <stdio.h>\n#include <kv_store_call.h>\nint main(void) {\n"
    program = reader.build("move", f"{start}kv_store *store = kv_store_open(0, 0);\n{snippet}}}\n")
    node.ctl("put", "job", "ready")
    assert [run(program, env=variables(node)).stdout for _ in range(2)] == [
        "moved\n",
        "not ready\n",
    ]
    assert node.ctl("get", "done") == b"job\n"


@pytest.mark.deep
def test_copy_of_examples_uses_installed_library(reader: Reader, node: Kvd, tmp_path: Path) -> None:
    """As with the wheel, the .x files have no C sources next to them."""
    copy = shutil.copytree(reader.directory / "examples" / "c", tmp_path / "copy")
    make = ("make", "-sC", copy, f"INTERFACES={tmp_path}/wheel/interfaces", "kv_client")
    assert "cannot find the C library; install it" in run(*make, env={"PATH": PATH}).stderr
    assert run(*make, env=reader.environment).stderr == ""
    assert run(copy / "kv_client", "put", "k", "v", env=variables(node)).returncode == 0
