"""The Python recipes of the store's pages as printed, with competing processes and kills.

A killed process's lease is revoked, so that no test has to wait until it expires.
"""

import re
import subprocess
import textwrap
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import kvstore
from tests.docs.pages import AWKWARD_KEYS, blocks, page, section
from tests.kvstore.cluster import ENVIRONMENT, ROOT, Kvd, started, within
from tests.support.environment.network_namespaces import first_line
from tests.support.processes.fork_server import FORKED_PYTHON

TIMEOUT = 60.0

WORKER = ROOT / "examples/store/worker.py"

Process = subprocess.Popen[str]
Start = Callable[..., Process]

PAUSING_PRINT = """\
import builtins

def print(*values):
    builtins.print(*values, flush=True)
    input()
"""
"""Makes a program wait for `resume` after each line of its output."""


def recipe(heading: str) -> str:
    (program,) = blocks(section(page("recipes"), heading), "python")
    return program


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kvd]:
    with Kvd(tmp_path_factory.mktemp("node")).launched() as kvd:
        kvd.wait_until_ready()
        yield kvd


@pytest.fixture
def store(node: Kvd) -> Iterator[kvstore.Store]:
    with kvstore.connect(node.server, timeout=TIMEOUT) as store:
        yield store
        for lease in list(store.leases()):
            store.lease_revoke(lease.lease)
        store.delete(all=True)


@pytest.fixture
def start(node: Kvd, store: kvstore.Store) -> Iterator[Start]:
    """Yield a function that starts a program. It is killed before the store is emptied."""
    with ExitStack() as stack:

        def start(program: str) -> Process:
            program = program.replace('"localhost:9001"', f"{node.server!r}, timeout={TIMEOUT}")
            words = FORKED_PYTHON, "-c", program
            environment = ENVIRONMENT | {"KVCTL_SERVER": node.server}
            return stack.enter_context(started(*words, stdin=subprocess.PIPE, env=environment))

        yield start


def resume(process: Process, line: str = "") -> None:
    print(line, file=process.stdin, flush=True)


def kill(process: Process, store: kvstore.Store, item: kvstore.Item | None) -> None:
    """Kill a process, and end the lease of its key."""
    process.kill()
    process.wait()
    assert item is not None
    store.lease_revoke(item.lease)


@pytest.mark.deep
def test_configuration_file_follows_its_key(tmp_path: Path) -> None:
    file, node = tmp_path / "web/web.conf", Kvd(tmp_path / "node")
    file.parent.mkdir()
    program = recipe("## Configuration file").replace("/etc/web", str(file.parent))
    program = program.replace("localhost:9001", node.server).replace("systemctl", "echo")
    with started(FORKED_PYTHON, "-c", program) as process:
        for value in "first", "second", "":  # the node is down at the start, and in between
            with node:
                node.ctl("put", "config/web", value)
                assert first_line(process.stdout) == "reload web"
                node.ctl("put", "config/website", "another key")
                node.ctl("del", "config/web")
            assert (file.read_text(), file.stat().st_mode & 0o777) == (value, 0o600)
        with Kvd(tmp_path / "wiped", port=node.port):
            assert "WrongClusterError" in process.communicate(timeout=TIMEOUT)[1]
    assert list(file.parent.iterdir()) == [file]


@pytest.mark.parametrize(
    ("heading", "name"), [("## Mutual exclusion", "report"), ("## Leader election", "scheduler")]
)
def test_second_process_takes_over(
    store: kvstore.Store, start: Start, heading: str, name: str
) -> None:
    program = PAUSING_PRINT + recipe(heading).replace("wait=5", f"wait={TIMEOUT}")
    first = start(program)
    line = first_line(first.stdout)
    second = start(program.replace(f'print("{line}")', 'print(store.get("turn").text)'))
    store.put("turn", "too early")
    assert within(TIMEOUT, lambda: store.count(prefix=f"__lock/{name}~") == 2)
    store.put("turn", "after the kill")
    kill(first, store, store.election(name).leader())
    assert second.communicate("\n") == ("after the kill\n", "")


def test_deposed_leader_campaigns_again(store: kvstore.Store, start: Start) -> None:
    program = re.sub(r"print\(.*", "time.sleep(0.01)", recipe("## Leader election"))
    start(re.sub(r" +break.*", "", program))  # as the page says
    leaders = store.election("scheduler").observe()
    store.lease_revoke(next(leaders).lease)
    assert next(leaders).text == "host-a"


def test_recipes_carry_on_after_long_outage(tmp_path: Path) -> None:
    """The outage outlasts each default timeout, and every program calls the store in its work."""
    write = 'store.put("{}", "yes"); time.sleep(0.1)'
    programs = {
        "follower": recipe("## Live configuration")
        .replace('if item := flags.get("flags/payments")', "while not time.sleep(0.1)")
        .replace("print(item.text)", "if 'flags/outage' in flags: " + write.format("follower")),
        "leader": re.sub(r'print\("work.*', write.format("leader"), recipe("## Leader election")),
        "registered": re.sub(r"print\(.*", "input()", recipe("## Service registration")).replace(
            "services/web/host-a", "registered"
        ),
        "worker": WORKER.read_text().replace("    do_job(job)", "    " + write.format("worker")),
    }
    with ExitStack() as stack:
        node = stack.enter_context(Kvd(tmp_path))
        store = stack.enter_context(kvstore.connect(node.server, timeout=TIMEOUT))
        options = {"stdin": subprocess.PIPE, "env": ENVIRONMENT | {"KVCTL_SERVER": node.server}}
        processes = {}
        for name, text in programs.items():
            program = re.sub(r" +break.*", "", text).replace("localhost:9001", node.server)
            words = FORKED_PYTHON, "-c", "import time\n" + program
            processes[name] = stack.enter_context(started(*words, **options))
        store.put("jobs/1", "before")
        for key in "flags/payments", "leader", "registered", "worker":
            assert within(TIMEOUT, lambda key=key: store.get(key)), key
        old_lease = store.election("scheduler").leader().lease
        node.kill()
        assert node.server in first_line(processes["leader"].stdout)  # its put has failed
        time.sleep(5)  # until the worker has lost its lease, too
        node.start()
        for key in programs:
            store.delete(key)
        store.put("flags/outage", "over")
        store.put("jobs/2", "after")
        for key in programs:
            assert within(TIMEOUT, lambda key=key: store.get(key)), key
        assert store.election("scheduler").leader().lease != old_lease
        assert [process.poll() for process in processes.values()] == [None] * len(programs)


def test_registration_lasts_as_long_as_its_process(store: kvstore.Store, start: Start) -> None:
    program = PAUSING_PRINT + recipe("## Service registration")
    keys = [b"services/web/" + key[:8000] for key in AWKWARD_KEYS]
    processes = [start(program.replace('"services/web/host-a"', repr(key))) for key in keys]
    for process in processes:
        assert "10.0.0.7:80" in first_line(process.stdout)
    kill(processes[0], store, within(TIMEOUT, lambda: store.get(keys[0])))
    for key in keys[1:]:
        item = within(TIMEOUT, lambda key=key: store.get(key))
        assert store.lease_ttl(item.lease).granted_ttl == 5
        store.delete(key)
        assert within(TIMEOUT, lambda key=key: store.get(key))  # the client recreates it
    assert store.get(keys[0]) is None


def run_until_killed(start: Start, program: str) -> list[str]:
    """Repeat the body of a recipe's block in two processes, and kill both. Return their lines."""
    program = re.sub(r"^with .*", r"\g<0>\n  while True:", program, flags=re.MULTILINE)
    program = PAUSING_PRINT.replace("    input()\n", "") + program
    processes = [start(program) for _ in range(2)]
    lines = [first_line(process.stdout) for _ in range(20) for process in processes]
    for process in processes:
        process.kill()
        lines += process.stdout.read().splitlines()
    assert len(set(lines)) == len(lines)  # no two updates began with the same values
    return lines


def test_counter_loses_no_increment(store: kvstore.Store, start: Start) -> None:
    key = b"".join(AWKWARD_KEYS)[:8192]
    lines = run_until_killed(start, recipe("## Counters").replace('"visits"', repr(key)))
    assert 0 <= int(store.get(key).value) - len(lines) <= 2  # each may die before it prints


def test_transfer_is_atomic(store: kvstore.Store, start: Start) -> None:
    source, target = AWKWARD_KEYS[1:]
    store.put(source, "10")
    store.put(target, "0")
    program = re.sub(r".*store\.put.*\n", "", recipe("## Multi-key updates"))
    keys = f"[{source!r}, {target!r}]"
    lines = run_until_killed(start, program.replace('["accounts/a", "accounts/b"]', keys))
    balances = [int(item.value) for item in store.range(prefix="")]
    assert sum(balances) == 10
    assert 0 <= max(balances) // 3 - len(lines) <= 2


WEB_WORKER = """
import os, warnings

# The tests turn warnings into errors, and since Python 3.15 `fork` raises this one.
warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)
if os.fork():  # as gunicorn --preload does
    os.wait()
while True:
    input()
    print([item.text for item in flags.values()], flush=True)
"""


def test_live_configuration_outlasts_its_node(
    node: Kvd, store: kvstore.Store, start: Start
) -> None:
    head, _ = recipe("## Live configuration").split("        if item")
    worker = start(head + textwrap.indent(WEB_WORKER, " " * 8))

    def request() -> str:
        resume(worker)
        return first_line(worker.stdout)

    assert request() == "['on']"
    node.kill()
    try:
        assert request() == "['on']"
    finally:
        node.start()
    store.put("flags/payments", "off")
    assert within(TIMEOUT, lambda: request() == "['off']")
