"""The commands of docs/tour.md."""

import re
from pathlib import Path

import pytest

from tests.docs.pages import PATH, Terminal, page, section
from tests.support.environment.network_namespaces import ENVIRONMENT, PrivateHost


def table_rows(text: str) -> list[list[str]]:
    """Return the cells of all tables of mechanisms in a text, without their headers."""
    rows = re.findall(r"^\| (?!mechanism )(.*) \|$", text, re.MULTILINE)
    return [row.split(" | ") for row in rows]


ROWS = table_rows(page("tour"))

RESULTS = {
    "pipes between commands": (0, "19"),
    "signals and child processes": (1, ".*giving up after 2 restarts"),
    "a System V message queue": (0, "HELLO"),
    "a hash table in shared memory": (0, "b'v'"),
    "a memory-mapped file": (0, "blue"),
    "the calculator over FIFOs": (0, ".*8"),
    "the RPC calculator": (0, ".*42"),
    "authenticated RPC": (4, ".*8"),
    "the replicated store": (0, "hello"),
}
"""The exit code of a row's last command, and a line of its output. Other rows must succeed."""


def test_tour_covers_every_mechanism() -> None:
    mechanisms = {row[0] for row in table_rows(section(page("ipc"), "## Demos"))}
    assert len(mechanisms) > 10
    assert {row[0] for row in ROWS} == mechanisms | set(RESULTS)
    assert all("](../" in source for _, _, source in ROWS)


@pytest.mark.deep
def test_tour_commands_run(tmp_path: Path) -> None:
    for package in ("PIL", "posix_ipc", "sysv_ipc"):
        pytest.importorskip(package, reason=f"needs {package}")
    environment = {name: value for name, value in ENVIRONMENT.items() if "KVCTL_" not in name}
    environment |= {"PATH": PATH, "KVCTL_CLUSTER_DIR": "/run/cluster", "KVCTL_TIMEOUT": "60"}
    with PrivateHost(rpcbind=False) as host, Terminal(host.inside("bash"), environment) as terminal:
        terminal.type(f"cd {tmp_path}")
        for mechanism, cell, _ in ROWS:
            last_code, line = RESULTS.get(mechanism, (0, ".*"))
            results = [terminal.type(as_typed(words)) for words in re.findall("`(.*?)`", cell)]
            if " &`" in cell:
                terminal.type("kill $!; wait $!; rm log")
            codes = [code for code, _ in results]
            assert codes == [0] * (len(codes) - 1) + [last_code], (mechanism, results)
            lines = [printed for _, output in results for printed in output] or [""]
            assert any(re.fullmatch(line, printed) for printed in lines), (mechanism, results)


def as_typed(command: str) -> str:
    """Add what the page's text asks for: a wait for a server's first line, or Ctrl-D for chat."""
    if command.endswith(" &"):
        wait = "until [ -s log ] || ! kill -0 $!; do sleep 0.02; done; [ -s log ]"
        return f"{command.removesuffix('&')} > log & {wait}"
    return f"{command} < /dev/null" if " chat " in command else command
